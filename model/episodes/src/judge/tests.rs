//! Tests the judge on literal histories, for each result that a row of the table can have.

use FaultKind::{Crash, Delay, Drop, Kill, Outage, Shutdown};
use rowlock_model::DbError;
use rowlock_model::fault::{FaultRow, NO_JOB_IS_LOST, RowNote};
use rowlock_model::schedule::Loss;
use rowlock_model::{Row, Value};

use super::*;
use crate::history::{EventRole, Horizon, LossEvidence, Reaction, RowChange, Writer};
use crate::plan::{
    Action, Fault, Injection, Moment, OutageForm, Place, PlaceKind, Plan, Punctuality, Rule,
    Trigger, Victim,
};
use crate::time::{HOUR, SECOND};

const CLAIM: Place = Place {
    program: 0,
    site: 1,
    previous: None,
    kind: PlaceKind::Write,
};

/// Longer than the default of `--max-delay`.
const TOO_LATE: i64 = 2 * HOUR;

/// A history that is being written. Each entry takes one step, but an episode begins where the last has ended.
struct Script {
    judge: Judge,
    steps: usize,
    micros: i64,
}

fn plan(rules: Vec<Rule>) -> Plan {
    Plan::with_rules([vec![Trigger::Now.then(Action::AddJob)], rules].concat())
}

fn fault(kind: FaultKind) -> Fault {
    let injection = match kind {
        Delay => Injection::Pause,
        Crash => Injection::Crash,
        Drop => Injection::Drop(Loss::ReplyLost),
        Kill => Injection::Kill(Victim::Sender),
        Outage => Injection::Outage(OutageForm::RESTART),
        Shutdown => Injection::Shutdown,
        FaultKind::Error => Injection::Error,
    };
    Fault::new(injection, HOUR)
}

fn stated(name: &str) -> Property {
    Property::Stated(name.into())
}

/// Returns the history of two workers up to the beginning of an episode with this plan.
fn begin(plan: Plan) -> Script {
    let script = Script {
        judge: Judge::new(Roster::of_queue(&[0, 0]), Bounds::default()),
        steps: 0,
        micros: 0,
    };
    script.and(Record::Began(Box::new(plan)))
}

/// Returns the history of two workers up to the arrival of job 1.
fn first_job() -> Script {
    begin(plan(Vec::new())).job()
}

/// Returns the history up to the start of the workers, whose first job is then `age` old.
fn backlog(age: i64) -> Script {
    let actions = [Action::Advance(age), Action::Start(vec![0, 1])];
    let rules = actions
        .clone()
        .map(|action| Trigger::JobsAdded.then(action));
    let waiting = begin(plan(rules.into())).and(Record::Postponed(Postponement::Total));
    let acts = actions.map(Record::Acted).into_iter();
    acts.fold(waiting.job(), Script::and)
}

impl Script {
    fn and(mut self, record: Record) -> Script {
        let follows_episode = self.steps > 0 && matches!(record, Record::Began(_));
        self.steps += usize::from(!follows_episode);
        self.judge.record(Entry {
            steps: self.steps,
            micros: self.micros,
            record,
        });
        self
    }

    fn job(self) -> Script {
        let unmet = Some((stated(NO_JOB_IS_LOST), String::new()));
        self.and(Record::JobBegun).and(Record::Unmet(unmet))
    }

    /// Ends the episode, and begins one with these rules and the next job.
    fn next_job(self, rules: Vec<Rule>) -> Script {
        let began = Record::Began(Box::new(plan(rules)));
        self.settle().and(began).job()
    }

    /// Lets `micros` pass, after which the timers are `late` by this much.
    fn wait(mut self, micros: i64, late: i64) -> Script {
        self = self.and(Record::Waited { late });
        self.micros += micros;
        self
    }

    fn commit(self) -> Script {
        self.and(Record::Committed {
            statement: None,
            has_rival: false,
        })
    }

    /// Lets a worker handle the latest job.
    fn handle(self, worker: usize) -> Script {
        let job = self.judge.summary().jobs;
        let event = Record::Event {
            worker,
            line: format!("job {job} handled").into(),
            site: 2,
            role: EventRole::Handled,
            job: Some(job),
        };
        let finished = self.and(event).and(Record::Finished { worker });
        finished.and(Record::Unmet(None))
    }

    /// Lets a fault strike the first worker after its claim.
    fn strike(self, kind: FaultKind) -> Script {
        self.and(Record::FaultBegan {
            trigger: Trigger::at(CLAIM, Moment::After),
            fault: fault(kind),
            worker: 0,
            after: None,
        })
    }

    fn shut_down_idle(self, worker: usize) -> Script {
        self.and(Record::FaultBegan {
            trigger: Trigger::Idle { program: 0 },
            fault: fault(Shutdown),
            worker,
            after: None,
        })
    }

    /// Reports a job as handled again, and ends the episode if the judge says so, as a runner does.
    fn repeat(mut self, job: u32) -> Script {
        self = self.and(Record::Repeated(job));
        if self.judge.is_decided() {
            self = self.end(Ending::Decided);
        }
        self
    }

    fn end(self, ending: Ending) -> Script {
        self.and(Record::Ended(ending))
    }

    fn settle(self) -> Script {
        self.end(Ending::Settled {
            idle: None,
            listener_wait: None,
        })
    }

    /// Lets a day pass with late timers, after which the job counts as lost.
    fn give_up(self, record: fn(LostJob) -> Record) -> Script {
        let lost = LostJob {
            property: stated(NO_JOB_IS_LOST),
            since: self.judge.summary().position(self.steps, self.micros),
            evidence: Some(LossEvidence::Horizon),
        };
        self.wait(24 * HOUR, TOO_LATE).and(record(lost))
    }

    fn lose(self) -> Script {
        self.give_up(|lost| Record::Ended(Ending::Lost(lost)))
    }

    /// Begins the solo of the first worker.
    fn solo(self) -> Script {
        let restart = Trigger::JobLost { suspect: 0 }.then(Action::Crash(vec![0]));
        self.next_job(vec![restart])
            .and(Record::Acted(Action::Suspend(vec![1])))
    }

    fn crash(self, worker: usize) -> Script {
        let exit = Record::Exited {
            worker,
            exit: Exit::Crash,
            will_restart: true,
        };
        self.and(Record::Acted(Action::Crash(vec![worker])))
            .and(exit)
    }

    /// Returns the rows that the history adds to the table. The last episode must have a verdict.
    fn rows(mut self) -> Vec<FaultRow> {
        match self.judge.judgment() {
            Judgment::Passed => {}
            Judgment::Violated(finding) => self.judge.tally.add_violation(&finding),
            other => panic!("{other:?}"),
        }
        self.judge.tally.faults.rows
    }

    fn unknown(self) -> Unknown {
        match self.judge.judgment() {
            Judgment::Unknown(reason) => reason,
            other => panic!("{other:?}"),
        }
    }

    /// Returns what the control that the judge asks for shows, if its own run has this history.
    fn controlled_by(self, run: Script) -> ControlResult {
        match self.judge.judgment() {
            Judgment::NeedsControl(control, finding) => {
                let last = &run.judge.history().latest().0.record;
                let is_exhausted = matches!(last, Record::Ended(Ending::OutOfBudget));
                control.conclude(finding, run.judge.judgment(), is_exhausted)
            }
            other => panic!("{other:?}"),
        }
    }
}

fn violated(fault: Option<FaultKind>, property: Property) -> [FaultRow; 1] {
    [FaultRow {
        fault,
        violated: Some(property),
        ..FaultRow::default()
    }]
}

fn repeated(kind: FaultKind, pause_ms: Option<u64>) -> [FaultRow; 1] {
    [FaultRow {
        fault: Some(kind),
        repetition: Some(Repetition {
            pause_ms,
            example: None,
        }),
        ..FaultRow::default()
    }]
}

fn noted(kind: FaultKind, subject: RowNote, text: &str) -> [FaultRow; 1] {
    [FaultRow {
        fault: Some(kind),
        notes: [(subject, text.to_owned())].into(),
        ..FaultRow::default()
    }]
}

/// Returns the history in which job 1 is handled although the first worker has lost its connection.
fn after_lost_connection() -> Script {
    let loss = Record::Disconnected {
        worker: 0,
        connections: vec![0],
    };
    first_job().strike(Kill).and(loss).handle(1)
}

#[test]
fn a_job_that_is_handled_once_leaves_its_row_clean() {
    for fault in [None].into_iter().chain(FaultKind::ALL.map(Some)) {
        let history = fault.into_iter().fold(first_job(), Script::strike);
        let mut history = history.handle(1).settle();
        history.judge.tally.count_episode(fault);
        let once = FaultRow {
            fault,
            episodes: 1,
            ..FaultRow::default()
        };
        assert_eq!(history.rows(), [once]);
    }
    assert_eq!(first_job().end(Ending::Planned).rows(), []);
}

#[test]
fn a_fault_excuses_a_repetition_in_its_own_row() {
    for kind in FaultKind::ALL {
        let history = first_job().strike(kind).wait(40 * SECOND, 0).handle(1);
        let pause_ms = (kind == Delay).then_some(40_000);
        assert_eq!(history.repeat(1).settle().rows(), repeated(kind, pause_ms));
    }
}

#[test]
fn a_repetition_without_a_fault_violates_the_first_row() {
    let rows = first_job().handle(0).repeat(1).rows();
    assert_eq!(rows, violated(None, stated(ONLY_A_FAULT_REPEATS)));
}

#[test]
fn the_fault_of_an_earlier_episode_excuses_only_the_earlier_jobs() {
    for kind in FaultKind::ALL {
        let second_job = || first_job().strike(kind).handle(1).next_job(Vec::new());
        // The length of the pause says nothing about the job of another episode.
        let rows = second_job().handle(0).repeat(1).settle().rows();
        assert_eq!(rows, repeated(kind, None));
        let rows = second_job().handle(0).repeat(2).rows();
        assert_eq!(rows, violated(Some(kind), stated(ONLY_A_FAULT_REPEATS)));
    }
}

#[test]
fn a_lost_connection_excuses_a_later_job_only_if_a_fault_has_caused_it() {
    let repeat_after_error = |history: Script| {
        let error = Record::Error {
            worker: 0,
            connection: Some(0),
            error: Box::new(DbError::connection_lost("closed")),
        };
        history.next_job(Vec::new()).handle(0).and(error).repeat(2)
    };
    let rows = repeat_after_error(after_lost_connection()).settle().rows();
    assert_eq!(rows, repeated(Kill, None));
    let rows = repeat_after_error(first_job().handle(0)).rows();
    assert_eq!(rows, violated(None, stated(ONLY_A_FAULT_REPEATS)));
}

#[test]
fn a_lost_job_violates_the_row_of_the_latest_fault() {
    let lost = stated(NO_JOB_IS_LOST);
    assert_eq!(first_job().lose().rows(), violated(None, lost.clone()));
    for kind in FaultKind::ALL {
        let rows = first_job().strike(kind).lose().rows();
        assert_eq!(rows, violated(Some(kind), lost.clone()));
    }
}

#[test]
fn a_loss_without_evidence_is_only_suspected() {
    let history = first_job().strike(Crash).give_up(|lost| {
        let evidence = None;
        Record::Ended(Ending::Lost(LostJob { evidence, ..lost }))
    });
    assert_eq!(
        history.unknown(),
        Unknown::SuspectedLoss(stated(NO_JOB_IS_LOST))
    );
}

#[test]
fn a_loss_without_evidence_in_a_solo_is_suspected_even_if_the_worker_may_be_a_standby() {
    let undecided = |history: Script| {
        let history = history.solo().crash(1).give_up(|lost| {
            let evidence = None;
            Record::Ended(Ending::Lost(LostJob { evidence, ..lost }))
        });
        history.unknown()
    };
    let after_failure = || {
        let line = "job 1 handled".into();
        let failure = Record::HandlerFailed { worker: 0, line };
        first_job().and(failure).handle(1)
    };
    let suspected = Unknown::SuspectedLoss(stated(NO_JOB_IS_LOST));
    assert_eq!(undecided(after_lost_connection()), suspected);
    assert_eq!(undecided(after_failure()), suspected);
    let standby = first_job().shut_down_idle(1).handle(1);
    assert_eq!(undecided(standby), suspected);
    let just_begun = after_failure().solo().end(Ending::OutOfBudget);
    assert_eq!(just_begun.unknown(), Unknown::OutOfBudget);
}

#[test]
fn a_complete_horizon_also_serves_a_later_job_unless_workers_are_stopped() {
    let horizon = |seconds, steps| Horizon {
        micros: seconds * SECOND,
        steps,
        ..Horizon::default()
    };
    let evidence = |history: &Script| {
        [horizon(600, 999), horizon(599, 1_000), horizon(600, 1_000)]
            .map(|horizon| history.judge.evidence_of_loss(horizon))
    };
    let whole = Some(LossEvidence::Horizon);
    let history = first_job().and(Record::Horizon(horizon(599, 1_000)));
    assert_eq!(evidence(&history), [None, None, whole]);
    let history = history.and(Record::Horizon(horizon(600, 1_000)));
    let earlier = Some(LossEvidence::EarlierHorizon);
    assert_eq!(evidence(&history), [None, earlier, whole]);
    assert_eq!(evidence(&history.solo()), [None, None, whole]);
}

#[test]
fn a_doubtful_recovery_leaves_its_episode_unknown() {
    let history = first_job().strike(Drop).and(Record::DoubtfulRecovery);
    assert_eq!(
        history.handle(1).settle().unknown(),
        Unknown::DoubtfulRecovery(Drop)
    );
}

#[test]
fn the_slight_lateness_of_many_timers_needs_a_control() {
    let after_waits = |count| {
        let wait = |history: Script, _| history.wait(SECOND, LEAST_LATENESS);
        let history = (0..count).fold(first_job().commit(), wait);
        history.handle(0).repeat(1).judge.judgment()
    };
    assert!(matches!(after_waits(1), Judgment::Violated(_)));
    assert!(matches!(after_waits(2), Judgment::NeedsControl(..)));
}

#[test]
fn the_counterexample_of_a_lost_job_ends_before_the_history() {
    let history = first_job().strike(Crash);
    let steps = history.steps;
    let history = history.lose();
    let Judgment::Violated(finding) = history.judge.judgment() else {
        panic!("the job is lost");
    };
    assert_eq!(
        (finding.end.steps, finding.wait_micros),
        (steps, Some(24 * HOUR))
    );
    assert_eq!(history.judge.history().entries().len(), steps + 2);
}

#[test]
fn another_violation_counts_as_a_delay_if_timers_were_notably_late() {
    let limit = stated("limit");
    let after = |history: Script| history.end(Ending::Violated(limit.clone()));
    let rows = after(first_job().wait(SECOND, SECOND)).rows();
    assert_eq!(rows, violated(None, limit.clone()));
    let rows = after(first_job().wait(HOUR, HOUR)).rows();
    assert_eq!(rows, violated(Some(Delay), limit.clone()));
    for kind in FaultKind::ALL {
        let rows = after(first_job().strike(kind).wait(HOUR, HOUR)).rows();
        assert_eq!(rows, violated(Some(kind), limit.clone()));
    }
}

#[test]
fn nothing_but_a_repetition_is_reported_after_more_lateness_than_the_bounds_allow() {
    let limit = stated("limit");
    let skipped = || first_job().wait(TOO_LATE, TOO_LATE);
    for history in [skipped(), backlog(TOO_LATE)] {
        let reason = history.end(Ending::Violated(limit.clone())).unknown();
        assert_eq!(reason, Unknown::Discarded(limit.clone()));
    }
    let reason = skipped().lose().unknown();
    assert_eq!(reason, Unknown::Discarded(stated(NO_JOB_IS_LOST)));
    // No worker had a lease while the time was skipped, so this needs no control.
    let rows = skipped().handle(0).repeat(1).rows();
    assert_eq!(rows, violated(None, stated(ONLY_A_FAULT_REPEATS)));
}

#[test]
fn a_job_that_has_waited_for_the_start_of_all_workers_may_be_discarded() {
    let lost = stated(NO_JOB_IS_LOST);
    assert_eq!(
        backlog(0).lose().unknown(),
        Unknown::Discarded(lost.clone())
    );
    let attended = first_job().and(Record::Postponed(Postponement::Partial));
    assert_eq!(attended.lose().rows(), violated(None, lost));
}

#[test]
fn the_age_of_a_backlog_counts_as_a_delay_but_excuses_no_repetition() {
    let rows = backlog(HOUR).end(Ending::Violated(stated("limit"))).rows();
    assert_eq!(rows, violated(Some(Delay), stated("limit")));
    let rows = backlog(HOUR).handle(0).repeat(1).rows();
    assert_eq!(rows, violated(None, stated(ONLY_A_FAULT_REPEATS)));
    // Running workers cannot renew their leases while a rule advances the clock.
    let paused = first_job()
        .commit()
        .and(Record::Acted(Action::Advance(HOUR)));
    assert_eq!(paused.handle(0).repeat(1).settle().rows(), []);
}

#[test]
fn a_late_start_leaves_the_length_of_the_necessary_delay_unknown() {
    let late = Trigger::LateInFault {
        lead_max: 0,
        onset: None,
    };
    let history = begin(plan(vec![late.then(Action::Start(vec![1]))])).job();
    let history = history.strike(Delay).wait(HOUR, 0).handle(1).repeat(1);
    assert_eq!(history.settle().rows(), repeated(Delay, None));
}

#[test]
fn a_repetition_after_late_timers_is_decided_with_exact_ones() {
    let late = |history: Script| history.commit().wait(HOUR, HOUR).handle(0).repeat(1);
    let exact = || {
        let mut plan = plan(Vec::new());
        plan.timers.punctuality = Punctuality::Exact;
        begin(plan).job()
    };
    let mut control = exact().handle(0).settle();
    control.judge.add_late_repetition();
    assert_eq!(control.rows(), repeated(Delay, None));
    let conclusion = late(first_job()).controlled_by(exact().handle(0).settle());
    assert!(matches!(conclusion, ControlResult::Delayed));
    let conclusion = late(first_job()).controlled_by(late(exact()));
    assert!(matches!(
        conclusion,
        ControlResult::Replaced(Judgment::Violated(finding)) if finding.fault.is_none()
    ));
    for unfinished in [exact(), exact().handle(0)] {
        let conclusion = late(first_job()).controlled_by(unfinished.end(Ending::OutOfBudget));
        assert!(matches!(
            conclusion,
            ControlResult::Replaced(Judgment::Unknown(Unknown::Uncontrolled(_)))
        ));
    }
    // The control can repeat an earlier job, whose timers are still late.
    assert!(matches!(
        late(first_job()).controlled_by(late(first_job())),
        ControlResult::Replaced(Judgment::NeedsControl(..))
    ));
}

#[test]
fn a_repetition_is_unknown_if_its_control_has_delayed_a_worker_that_was_still_busy_with_the_job() {
    let handled = || {
        let mut plan = plan(Vec::new());
        plan.timers.punctuality = Punctuality::Exact;
        let insertion = RowChange {
            table: 0,
            old: None,
            new: Some(Row::from([Value::Int(1)])),
        };
        let added = begin(plan).job().and(Record::Changed {
            writer: Writer::Producer(1),
            changes: vec![insertion],
        });
        added.commit().handle(0)
    };
    let silent = handled().wait(HOUR, HOUR).repeat(1);
    assert_eq!(silent.unknown(), Unknown::DelayedAcknowledgment);
    let polling = handled().and(Record::Statement {
        worker: 0,
        connection: 0,
        sql: "SELECT 1".into(),
    });
    for history in [polling.wait(HOUR, HOUR), handled().wait(HOUR, 0)] {
        let judgment = history.repeat(1).judge.judgment();
        assert!(matches!(judgment, Judgment::Violated(_)), "{judgment:?}");
    }
}

#[test]
fn a_repetition_after_late_timers_has_no_row_if_delays_are_not_allowed() {
    let bounds = Bounds::default().with_faults("crash").unwrap();
    let mut judge = Judge::new(Roster::of_queue(&[0, 0]), bounds);
    judge.add_late_repetition();
    assert!(judge.tally.has_late_repetition);
    assert_eq!(judge.tally.faults.rows, []);
}

#[test]
fn the_episodes_before_a_repeated_job_keep_their_timers() {
    let plans = [1, 2, 0, 1].map(|jobs| Plan {
        rules: vec![Trigger::Now.then(Action::AddJob); jobs],
        ..plan(Vec::new())
    });
    let exact = Control::ExactTimers { job: 3 }.apply(&plans);
    let is_exact = |plan: &Plan| plan.timers.punctuality == Punctuality::Exact;
    assert_eq!(
        Vec::from_iter(exact.iter().map(is_exact)),
        [false, true, true, true]
    );
    assert_eq!(Control::ExactTimers { job: 2 }.apply(&exact), exact);
}

#[test]
fn a_worker_is_stalled_if_both_a_restart_and_the_absence_of_the_fault_help() {
    let overdue = || {
        after_lost_connection()
            .solo()
            .crash(1)
            .give_up(Record::Overdue)
    };
    let rescued = || overdue().crash(0).handle(0).settle();
    let faultless = || first_job().handle(1).solo();

    let ControlResult::Confirmed(finding) = rescued().controlled_by(faultless().handle(0).settle())
    else {
        panic!("the worker is stalled");
    };
    assert!(finding.needs_fault);
    let mut tally = Tally::default();
    tally.add_violation(&finding);
    assert_eq!(tally.faults.rows, violated(Some(Kill), Property::Stalled));

    for failing in [faultless().crash(1).lose(), first_job().lose()] {
        assert!(matches!(
            rescued().controlled_by(failing),
            ControlResult::Replaced(Judgment::Unknown(Unknown::FailsAlone(_)))
        ));
    }
    assert!(matches!(
        rescued().controlled_by(faultless().end(Ending::OutOfBudget)),
        ControlResult::Replaced(Judgment::Unknown(Unknown::Uncontrolled(_)))
    ));
    let unrescued = overdue().crash(0).lose();
    let conclusion = unrescued.controlled_by(faultless().handle(0).settle());
    assert!(matches!(
        conclusion,
        ControlResult::Replaced(Judgment::Unknown(Unknown::LostAlone(_)))
    ));
}

#[test]
fn nothing_else_is_reported_while_workers_are_suspended() {
    let solo = || after_lost_connection().solo();
    assert_eq!(solo().handle(0).repeat(2).settle().rows(), []);
    let reason = solo().end(Ending::Violated(stated("limit"))).unknown();
    assert_eq!(reason, Unknown::FailsAlone(stated("limit")));
}

#[test]
fn the_end_of_the_budget_is_suspicious_unless_the_job_waits_for_a_stopped_worker() {
    let is_suspicious = |history: Script| match history.end(Ending::OutOfBudget).unknown() {
        Unknown::Unfinished(_) => true,
        Unknown::OutOfBudget => false,
        other => panic!("{other:?}"),
    };
    assert!(is_suspicious(first_job()));
    assert!(!is_suspicious(first_job().handle(0)));
    assert!(!is_suspicious(first_job().strike(FaultKind::Delay)));
    assert!(is_suspicious(first_job().strike(FaultKind::Crash)));

    let late_start = || first_job().and(Record::Postponed(Postponement::Until(HOUR)));
    assert!(!is_suspicious(late_start()));
    assert!(is_suspicious(late_start().wait(HOUR, 0)));

    // The second worker shuts down, so the first is in doubt without having lost a connection.
    let standby = || first_job().shut_down_idle(1).handle(1).solo();
    assert!(!is_suspicious(after_lost_connection().solo()));
    assert!(is_suspicious(after_lost_connection().solo().crash(1)));
    assert!(!is_suspicious(standby().crash(1)));
    assert!(is_suspicious(standby().crash(1).give_up(Record::Overdue)));
}

#[test]
fn an_episode_that_does_not_finish_is_unknown() {
    assert_eq!(first_job().handle(0).unknown(), Unknown::CutOff);
    for (ending, expected) in [
        (Ending::Blocked, Unknown::Blocked),
        (Ending::CutOff, Unknown::CutOff),
        (Ending::TooLong, Unknown::TooLong),
        // The judge has decided nothing.
        (Ending::Decided, Unknown::CutOff),
    ] {
        assert_eq!(first_job().end(ending).unknown(), expected);
    }
}

#[test]
fn a_failure_of_the_producer_is_judged_by_what_it_has_met_and_committed() {
    let fail = |history: Script| history.and(Record::ProducerFailed("timeout".to_owned()));
    let reason = fail(first_job()).end(Ending::Decided).unknown();
    assert_eq!(reason, Unknown::BrokenProducer("timeout".to_owned()));

    let retrying = || fail(first_job().strike(Delay));
    assert!(!retrying().judge.is_decided());
    assert_eq!(retrying().job().judge.summary().jobs, 1);
    let committed = retrying().and(Record::ProducerCommitted);
    let unattended = fail(
        begin(plan(Vec::new()))
            .and(Record::Postponed(Postponement::Total))
            .job(),
    );
    for history in [committed, unattended] {
        assert_eq!(history.end(Ending::Decided).unknown(), Unknown::JobInDoubt);
    }
}

#[test]
fn a_program_that_runs_once_may_time_out_in_a_delay() {
    let is_excused = |kind| {
        let once = Plan {
            runs_once: true,
            ..plan(Vec::new())
        };
        let failure = Record::Exited {
            worker: 1,
            exit: Exit::Failure,
            will_restart: false,
        };
        let history = begin(once).strike(kind).and(failure);
        history.judge.is_decided() && history.end(Ending::Decided).rows().is_empty()
    };
    assert_eq!([Delay, Drop].map(is_excused), [true, false]);
}

#[test]
fn an_unexpected_reaction_to_sigterm_is_a_note() {
    let rows = |reaction| {
        let stopped = Record::Stopped {
            worker: 0,
            reaction,
        };
        let history = first_job().strike(Shutdown).and(stopped);
        history.handle(1).settle().rows()
    };
    assert_eq!(rows(Reaction::Exited), []);
    let idle = first_job().shut_down_idle(0).and(Record::Stopped {
        worker: 0,
        reaction: Reaction::Unhandled,
    });
    assert_eq!(idle.handle(1).settle().rows(), []);
    let text = "worker-1 was ended by SIGTERM at once, as in a crash";
    assert_eq!(
        rows(Reaction::Unhandled),
        noted(Shutdown, RowNote::UnhandledSignal, text)
    );
    let text = "worker-1 was still running 30 s after SIGTERM, and was killed";
    assert_eq!(
        rows(Reaction::Killed),
        noted(Shutdown, RowNote::Killed, text)
    );
}

#[test]
fn a_job_that_a_shutdown_leaves_claimed_is_a_note() {
    let write = |writer, version: i64| {
        let row = |version| Row::from([Value::Int(version)]);
        let change = RowChange {
            table: 1,
            old: (version > 0).then(|| row(version - 1)),
            new: Some(row(version)),
        };
        Record::Changed {
            writer,
            changes: vec![change],
        }
    };
    let exit = Record::Stopped {
        worker: 0,
        reaction: Reaction::Exited,
    };
    let claimed = first_job()
        .and(write(Writer::Producer(1), 0))
        .and(write(Writer::Worker(0), 1));
    let left = claimed.strike(Shutdown).and(exit).wait(30 * SECOND, 0);
    let taken = left.and(write(Writer::Worker(1), 2));
    let text = "worker-1 exited with job 1 still claimed, which then waited 30 s";
    assert_eq!(
        taken.handle(1).settle().rows(),
        noted(Shutdown, RowNote::ClaimedJob, text)
    );
}

#[test]
fn a_worker_that_handles_jobs_without_listening_again_is_a_note() {
    let listen = Record::Statement {
        worker: 0,
        connection: 0,
        sql: "LISTEN job".into(),
    };
    let loss = Record::Disconnected {
        worker: 0,
        connections: vec![0],
    };
    let history = first_job().and(listen).strike(Outage).and(loss).handle(1);
    let polled = history.next_job(Vec::new()).handle(0).end(Ending::Settled {
        idle: None,
        listener_wait: Some(30 * SECOND),
    });
    let text = "worker-1 no longer listens on `job`, even 30 s later";
    assert_eq!(polled.rows(), noted(Outage, RowNote::NotListening, text));
}
