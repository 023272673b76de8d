//! Tests the judge on literal histories, for each result that a row of the table can have. This file writes the histories.

mod controls;
mod endings;
mod losses;
mod notes;
mod random;
mod repetitions;
mod suggestions;
mod violations;
mod witnessed;
mod witnesses;

use std::assert_matches;

use FaultKind::{Crash, Delay, Drop, Kill, Outage, Shutdown};
use rowlock_model::fault::{FaultRow, NO_JOB_IS_LOST};
use rowlock_model::schedule::Loss;
use rowlock_model::{Row, Value};

use super::*;
use crate::history::{EventRole, RowChange, Writer};
use crate::plan::{
    Action, Fault, Injection, Moment, OutageForm, PlaceKind, Plan, Rule, Trigger, Victim,
};
use crate::time::{HOUR, LEAST_LATENESS, SECOND};

const CLAIM: Place = Place {
    program: 0,
    site: 1,
    previous: None,
    kind: PlaceKind::Write,
};

const HANDLER: Place = Place {
    site: 2,
    kind: PlaceKind::Event,
    ..CLAIM
};

/// The digest of a statement that gives a claimed job back.
const RELEASE: u64 = 3;

/// The least lateness that makes a wait a skip.
const SKIP: i64 = LEAST_LATENESS + 1;

/// Longer than the default of `--max-delay`.
const TOO_LATE: i64 = 2 * HOUR;

/// A history that is being written. Each entry takes one step, but an episode begins where the last has ended.
struct Script {
    judge: Judge,
    steps: usize,
    micros: i64,
    /// The value in the row of the latest job.
    version: i64,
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
        version: 0,
    };
    script.and(Record::Began(Box::new(plan)))
}

/// Returns the history of two workers up to the arrival of job 1.
fn first_job() -> Script {
    begin(plan(Vec::new())).job()
}

/// Like [`first_job`], in the run of a witness.
fn exact_job() -> Script {
    begin(plan(Vec::new()).exact(None, 0)).job()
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

    /// Ends the episode, and begins one with these rules, the same timers and the next job.
    fn next_job(self, rules: Vec<Rule>) -> Script {
        let next = Plan {
            timers: self.judge.summary().plan().timers,
            seed: self.judge.summary().plans.len() as u64,
            ..plan(rules)
        };
        self.settle().and(Record::Began(Box::new(next))).job()
    }

    /// Ends the run, and begins another of the same series with this plan and its first job.
    fn next_run(mut self, plan: Plan) -> Script {
        self.judge.end_run();
        self.steps = 0;
        self.and(Record::Began(Box::new(plan))).job()
    }

    fn change(mut self, writer: Writer, has_old: bool, has_new: bool) -> Script {
        let row = |version| Row::from([Value::Int(version)]);
        let changes = vec![RowChange {
            table: 1,
            old: has_old.then(|| row(self.version)),
            new: has_new.then(|| row(self.version + 1)),
        }];
        self.version += 1;
        self.and(Record::Changed { writer, changes })
    }

    fn commit_at(self, site: u64) -> Script {
        self.and(Record::Committed {
            statement: Some((site, None)),
            has_rival: false,
        })
    }

    /// Lets a worker update the row of the latest job, in the statement with the digest `site`.
    fn update(self, worker: usize, site: u64) -> Script {
        let changed = self.change(Writer::Worker(worker), true, true);
        changed.commit_at(site)
    }

    /// Gives the latest job a row, which the first worker claims.
    fn claim(self) -> Script {
        let producer = Writer::Producer(self.judge.summary().jobs);
        self.change(producer, false, true).update(0, CLAIM.site)
    }

    /// Lets a worker delete the row of the latest job.
    fn delete(self, worker: usize) -> Script {
        let deleted = self.change(Writer::Worker(worker), true, false);
        deleted.commit_at(9)
    }

    /// Lets a fault strike the first worker and take its course, so that it is over.
    fn suffer(self, kind: FaultKind) -> Script {
        let ended = Record::FaultEnded(self.judge.summary().faults.len());
        let exit = |exit| Record::Exited {
            worker: 0,
            exit,
            will_restart: true,
        };
        let struck = self.strike(kind);
        match kind {
            Crash => struck.and(exit(Exit::Crash)),
            Shutdown => struck.and(exit(Exit::Normal)).and(ended),
            Delay | Outage => struck.and(ended),
            Drop | Kill | FaultKind::Error => struck,
        }
    }

    /// Lets the second worker handle the latest job, although the first has lost its connection.
    fn lose_connection(self) -> Script {
        let loss = Record::Disconnected {
            worker: 0,
            connections: vec![0],
        };
        self.strike(Kill).and(loss).handle(1)
    }

    /// Lets a second pass in the least skip.
    fn skip(self) -> Script {
        self.wait(SECOND, SKIP)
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
            site: HANDLER.site,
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

    /// Ends the episode while the workers are still polling.
    fn rest(self) -> Script {
        self.end(Ending::Settled {
            idle: Some(SECOND),
            listener_wait: None,
        })
    }

    /// Describes the loss of a job that has waited since the latest entry.
    fn loss(&self, evidence: Option<LossEvidence>) -> LostJob {
        LostJob {
            property: stated(NO_JOB_IS_LOST),
            since: self.judge.summary().position(self.steps, self.micros),
            evidence,
        }
    }

    /// Lets the workers run through a horizon of an hour.
    fn horizon(self) -> Script {
        self.wait(HOUR, 0).and(Record::Horizon(Horizon {
            micros: HOUR,
            polls: 3_600,
            steps: 7_200,
        }))
    }

    fn skip_day(self) -> Script {
        self.wait(24 * HOUR, TOO_LATE)
    }

    /// Lets a horizon pass and then a skipped day, after which the job counts as lost.
    fn give_up(self, record: fn(LostJob) -> Record) -> Script {
        let lost = self.loss(Some(LossEvidence::Horizon));
        self.horizon().skip_day().and(record(lost))
    }

    fn lose(self) -> Script {
        self.give_up(|lost| Record::Ended(Ending::Lost(lost)))
    }

    /// Like [`lose`](Self::lose), but the skipped day comes first, as in an ordinary episode.
    fn lose_after_skips(self) -> Script {
        let lost = self.loss(Some(LossEvidence::Horizon));
        self.skip_day().horizon().end(Ending::Lost(lost))
    }

    /// Ends the episode after a skipped day, without evidence that its job is lost.
    fn suspect(self) -> Script {
        let lost = self.loss(None);
        self.skip_day().end(Ending::Lost(lost))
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

    /// Returns the finding, for which the judge must ask for this control.
    #[track_caller]
    fn finding_for(&self, control: Control) -> Box<Finding> {
        match self.judge.judgment() {
            Judgment::NeedsControl(asked, finding) if asked == control => finding,
            other => panic!("{other:?}"),
        }
    }

    /// Returns what the witness that the judge must ask for shows, if its own run has this history.
    #[track_caller]
    fn witnessed_by(self, run: Script) -> ControlResult {
        let finding = self.finding_for(Control::WithoutSkips);
        let passed = Testimony::Passed {
            has_gathered: false,
        };
        match Testimony::of(run.judge.judgment()) {
            Ok(testimony) => testimony.unwrap_or(passed).conclude(finding),
            Err(judgment) => ControlResult::Replaced(judgment),
        }
    }

    /// Returns the witnesses that the judge must ask for.
    #[track_caller]
    fn witnesses(&self) -> Witnesses {
        let judge = &self.judge;
        let finding = self.finding_for(Control::WithoutSkips);
        Witnesses::of(
            &finding,
            judge.summary(),
            self.micros,
            judge.roster(),
            judge.horizon(),
        )
    }

    /// Ends the run, and returns the open suggestions of the series.
    fn suggestions(mut self) -> Vec<Suggestion> {
        self.judge.end_run();
        self.judge.suggestions
    }

    /// Like [`suggestions`](Self::suggestions), but there must be exactly one.
    #[track_caller]
    fn suggestion(self) -> Suggestion {
        let [suggestion] = self.suggestions().try_into().unwrap();
        suggestion
    }
}

/// Returns the history of a witness that has no violation.
fn passing() -> Script {
    exact_job().handle(0).settle()
}

/// Returns the history in which a fault interrupts a claimed job, which is handled after `waited` and a skip.
fn recovered(kind: FaultKind, waited: i64) -> Script {
    let waiting = first_job().claim().suffer(kind).wait(waited, 0);
    waiting.skip().handle(1).delete(1).settle()
}

/// Returns the history up to a fault between the handler of a job and its acknowledgment.
fn unacknowledged(kind: FaultKind) -> Script {
    first_job().claim().handle(0).suffer(kind)
}

/// Asserts that the control's own run has replaced the finding with a violation in this row.
#[track_caller]
fn assert_violates(result: &ControlResult, row: Option<FaultKind>) {
    assert_matches!(result, ControlResult::Replaced(Judgment::Violated(it)) if it.fault == row);
}

/// Returns the reason for which a control has left its finding undecided.
#[track_caller]
fn undecided(result: ControlResult) -> Unknown {
    match result {
        ControlResult::Replaced(Judgment::Unknown(reason)) => reason,
        other => panic!("{other:?}"),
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

/// Returns the history in which job 1 is handled although the first worker has lost its connection.
fn after_lost_connection() -> Script {
    first_job().lose_connection()
}
