//! Derives the strongest claim that is true from a search of programs on a real server or on SQLite, if no
//! episodes follow it. That is so for programs that exit, and for workers on a server whose clock cannot be set.
//!
//! Such a search cannot inject every kind of fault, cannot restart a worker, and may be ended by its
//! budget. The table of faults shows each of these limits, and the verdict follows from the table.

use rowlock_model::Dialect;
use rowlock_model::fault::{FaultKind, FaultRow, FaultTable, Orders, RowNote};
use rowlock_model::work::Budget;
use rowlock_real::search::{FaultCoverage, UNSEARCHED_WAKEUPS};
use rowlock_scenarios::scenario::When;

use crate::run::Case;
use crate::simulation::conclusion::SUGGESTED_GROWTH;
use crate::{Exploration, Note, Setting, Verdict, fault_table};

/// Returns why a kind of fault cannot strike programs on `database`, if it cannot.
pub(super) fn inapplicability(kind: FaultKind, database: Dialect) -> Option<&'static str> {
    match (kind, database) {
        (FaultKind::Drop, Dialect::Sqlite) => {
            Some("a SQLite file has no connection that could be lost")
        }
        (FaultKind::Kill, Dialect::Sqlite) => {
            Some("a SQLite file has no server that could terminate a session")
        }
        _ => None,
    }
}

/// Marks the rows of the faults that `case` allows, but that cannot strike its database.
pub(super) fn note_inapplicable(table: &mut FaultTable, case: &Case) {
    for kind in case.bounds.faults() {
        if let Some(reason) = inapplicability(kind, case.database) {
            let row = table.row(Some(kind));
            row.add_note(RowNote::NoServer, reason.to_owned());
        }
    }
}

/// Returns why a kind of fault cannot be injected into programs on a real database, if it cannot.
fn obstacle(kind: FaultKind, database: Dialect) -> Option<&'static str> {
    match (kind, database == Dialect::Sqlite) {
        (FaultKind::Delay, false) => Some(
            "the search on a real server has no delays, so no lease has expired and no timeout has fired",
        ),
        (FaultKind::Kill, false) => Some("the search on a real server terminates no session"),
        (FaultKind::Outage | FaultKind::Shutdown | FaultKind::Error, _) => {
            Some("outages, shutdowns and failing handlers are injected only in random runs")
        }
        _ => inapplicability(kind, database),
    }
}

/// Returns a case of programs without the faults that cannot be injected on a real database. A case of
/// SQL steps is returned unchanged.
pub(crate) fn with_injectable_faults(case: &Case) -> Case {
    let is_kept = |kind| !case.has_programs() || obstacle(kind, case.database).is_none();
    Case {
        bounds: case.bounds.retaining(is_kept),
        ..case.clone()
    }
}

/// Returns the kinds of faults that `case` allows, and that a search on a real database cannot inject.
pub(super) fn uninjectable_faults(case: &Case) -> Vec<FaultKind> {
    let mut kinds = case.bounds.faults();
    kinds.retain(|kind| obstacle(*kind, case.database).is_some());
    kinds
}

/// A run that has left a job unfinished after at least one fault.
struct UnfinishedJob<'a> {
    /// The kind of fault to leave out in order to avoid the run. Of several kinds, it is the last.
    blamed: FaultKind,
    /// Names the faults of the run, as in `a delay together with a crash`.
    cause: String,
    /// Says which property was not satisfied.
    text: &'a str,
}

/// Returns the unfinished jobs, except those after a kind of fault that a simpler run already blames.
fn unfinished_jobs(coverage: &FaultCoverage) -> Vec<UnfinishedJob<'_>> {
    let mut runs = Vec::from_iter(&coverage.unfinished);
    runs.sort_by_key(|(kinds, _)| kinds.len());
    let mut jobs: Vec<UnfinishedJob<'_>> = Vec::new();
    for (kinds, text) in runs {
        if let Some(&blamed) = kinds.last()
            && !jobs.iter().any(|job| kinds.contains(&job.blamed))
        {
            let nouns = Vec::from_iter(kinds.iter().map(|kind| kind.with_article()));
            jobs.push(UnfinishedJob {
                blamed,
                cause: nouns.join(" together with "),
                text,
            });
        }
    }
    jobs
}

/// The circumstances of a search of programs.
pub(super) struct Claim<'a> {
    /// The case, with all the faults that were asked for.
    pub(super) case: &'a Case,
    /// Whether Rowlock has chosen the server, although the simulator would have injected every fault.
    pub(super) has_left_simulator: bool,
    /// Whether the programs are workers, whose episodes would have injected every fault if the server allowed any.
    pub(super) has_workers: bool,
    /// Whether something other than a fault could not be explored, such as a built-in check.
    pub(super) lacks_feature: bool,
    /// The budget, if it has ended the search.
    pub(super) exhausted: Option<Budget>,
}

impl Claim<'_> {
    /// Returns whether the check must not pass unless it has covered this kind of fault. A user who has chosen a
    /// real server for programs that exit has asked for a search without timers, and so without the default delay.
    fn requires(&self, kind: FaultKind) -> bool {
        let live = &self.case.live;
        let is_named = live.names_faults && !(kind == FaultKind::Delay && live.implies_delay);
        if inapplicability(kind, self.case.database).is_some() {
            return is_named;
        }
        is_named
            || self.has_left_simulator
            || self.has_workers
            || obstacle(kind, self.case.database).is_none()
    }

    /// Returns the reasons for which required kinds of faults cannot be injected.
    pub(super) fn obstacles(&self) -> Vec<Note> {
        let required = self
            .case
            .bounds
            .faults()
            .into_iter()
            .filter(|kind| self.requires(*kind));
        // The row of a fault that cannot apply has its own note.
        let required = required.filter(|kind| inapplicability(*kind, self.case.database).is_none());
        let mut reasons =
            Vec::from_iter(required.filter_map(|kind| obstacle(kind, self.case.database)));
        reasons.dedup();
        reasons.into_iter().map(Note::assumption).collect()
    }

    /// Adjusts the verdict, the scope and the notes of a search to its `coverage`, and attaches the table
    /// of faults if that says more than they do.
    pub(super) fn conclude(&self, found: &mut Exploration, coverage: &FaultCoverage) {
        let bounds = &self.case.bounds;
        let mut table = fault_table::empty(bounds, self.case.has_contract());
        table.add(coverage.table.clone());
        note_inapplicable(&mut table, self.case);
        for job in unfinished_jobs(coverage) {
            table.row(Some(job.blamed)).orders = Orders::Unsearched;
            found.notes.push(Note::coverage(format!(
                "{} may lose a job, so `{}` counts as not checked; in one run, {}",
                job.cause, job.blamed, job.text
            )));
        }
        let is_partial_pass = self.exhausted.is_some()
            && !self.lacks_feature
            && (table.rows[0].orders > Orders::Partial || coverage.is_valid_sample);
        if is_partial_pass || found.verdict_without_violations() == Verdict::Holds {
            let findings = found.take_violations();
            self.weaken_pass(found, table, coverage);
            found.add_violations(findings);
        } else if table.has_contract && matches!(found.verdict, Verdict::Violated(_)) {
            found.faults = table;
        } else if let Some(text) = coverage
            .unfinished
            .get(&Vec::new())
            .filter(|_| self.exhausted.is_some())
        {
            found.notes.push(Note::coverage(format!(
                "a job may be lost even without a fault, since {text}"
            )));
        }
        let is_hopeless = uninjectable_faults(self.case)
            .into_iter()
            .any(|kind| self.requires(kind));
        if self.has_workers && is_hopeless {
            // No budget would let this check pass. A table has its own advice on the faults.
            if found.faults.rows.is_empty() && found.verdict.violation().is_none() {
                let lead = "to check only the faults that this server can inject, ";
                let faults = with_injectable_faults(self.case).bounds.fault_list();
                let advice = Note::hint(lead).setting_to(Setting::Faults, &faults, "");
                found.notes.push(advice);
            }
        } else if let Some(budget @ Budget::Steps(steps)) = self.exhausted {
            let note = Note::hint(format!(
                "the {budget} has ended the search; to search further, "
            ));
            let larger = steps.saturating_mul(SUGGESTED_GROWTH).to_string();
            found
                .notes
                .push(note.setting_to(Setting::Budget, &larger, ""));
        }
    }

    /// Sets the verdict of a search that has passed all orders without a fault, or a valid sample of them.
    fn weaken_pass(&self, found: &mut Exploration, table: FaultTable, coverage: &FaultCoverage) {
        let case = self.case;
        let is_complete = self.exhausted.is_none() && coverage.unfinished.is_empty();
        self.restrict_scope(found, &table, is_complete);
        if table.has_contract {
            let clause = "later repetitions of a job not checked";
            found.scope.omissions.insert(clause.to_owned());
        }
        let mut unchecked = table
            .rows
            .iter()
            .filter(|row| !row.is_checked())
            .filter_map(|row| row.fault);
        let is_short = unchecked.any(|kind| self.requires(kind));
        // Without a contract, the scope of `holds` says that the default delay was not injected.
        let is_proved = |row: &FaultRow| {
            row.orders == Orders::All
                || (row.fault == Some(FaultKind::Delay) && !table.has_contract)
        };
        if let Some((mut verdict, mut advice)) =
            fault_table::shortfall(&table, case).filter(|_| is_short)
        {
            // The clock of this server cannot be advanced, so even a correct queue leaves a job unfinished
            // there if it waits for a lease.
            if let Some(job) = unfinished_jobs(coverage).first() {
                verdict =
                    Verdict::stopped(format!("a job was left unfinished after {}", job.cause));
                let lead = "that job is lost unless your queue takes it back later, as with a lease; \
                            only if it does, or if you accept the loss, ";
                advice = Some(fault_table::advice_on_unchecked(lead, &table, &case.bounds));
            }
            found.verdict = verdict;
            found.notes.extend(self.obstacles());
            found.notes.extend(advice);
        } else if !is_complete || !table.rows.iter().all(is_proved) {
            found.verdict = fault_table::pass(&table);
        }
        if table.has_contract || found.verdict != Verdict::Holds {
            found.faults = table;
        }
    }

    fn restrict_scope(&self, found: &mut Exploration, table: &FaultTable, is_complete: bool) {
        let scope = &mut found.scope;
        if !is_complete {
            let is_covered = |kind| {
                table
                    .rows
                    .iter()
                    .any(|row| row.fault == Some(kind) && row.is_checked())
            };
            scope.bounds = scope.bounds.retaining(is_covered);
        }
        let has_end_property = self
            .case
            .properties
            .iter()
            .any(|property| property.when == When::AtEnd);
        let is_bounded = table.rows[0].orders != Orders::All;
        let partial = table.rows.iter().find(|row| row.orders == Orders::Partial);
        let clauses = [
            partial
                .filter(|_| !is_complete)
                .map(fault_table::partial_orders),
            (!is_complete && scope.bounds.faults().len() > 1)
                .then(|| "one kind of fault at a time".to_owned()),
            self.case
                .live
                .has_first_job
                .then(|| "orders searched with 1 job".to_owned()),
            (has_end_property && is_bounded).then(|| {
                format!("up to {UNSEARCHED_WAKEUPS} further polls in one order to finish a job")
            }),
            self.exhausted.map(|budget| budget.to_string()),
        ];
        scope.omissions.extend(clauses.into_iter().flatten());
    }
}

#[cfg(test)]
mod tests {
    use FaultKind::{Crash, Delay, Drop, Kill, Outage, Shutdown};
    use rowlock_model::scope::Scope;
    use rowlock_scenarios::{Scenario, Source};

    use super::*;

    /// Concludes a search on a server, in which runs with these kinds of faults left a job unfinished.
    fn conclude(unfinished: &[&[FaultKind]], names_faults: bool) -> Exploration {
        let text = "title = 't'\ndatabases = ['postgres']\n\
                    process = [{ name = 'worker', count = 2, command = ['true'] }]";
        let source = Source::new("test.toml", text.to_owned());
        let mut case = Scenario::parse(source).unwrap().cases[0].clone();
        case.bounds = case.bounds.with_faults("crash,drop,kill").unwrap();
        case.live.names_faults = names_faults;
        let mut coverage = FaultCoverage::default();
        for fault in [None, Some(Crash), Some(Drop)] {
            coverage.table.row(fault).orders = Orders::UpToWakeups(2);
        }
        for kinds in unfinished {
            coverage.unfinished.insert(kinds.to_vec(), String::new());
        }
        let claim = Claim {
            case: &case,
            has_left_simulator: false,
            has_workers: true,
            lacks_feature: false,
            exhausted: None,
        };
        let mut found = Exploration::new(Verdict::Holds, Scope::default());
        claim.conclude(&mut found, &coverage);
        found
    }

    /// Returns a case of workers, whose scenario has the further keys in `keys`.
    fn workers(keys: &str) -> Case {
        let text = format!(
            "title = 't'\ndatabases = ['postgres']\n\
             process = [{{ name = 'worker', count = 2, command = ['true'] }}]\n{keys}"
        );
        Scenario::parse(Source::new("test.toml", text))
            .unwrap()
            .cases[0]
            .clone()
    }

    const CONTRACT: &str = "enqueue = 'SELECT {n}'\nhandled = 'job {n} handled'\n";

    fn queue(faults: &str) -> Case {
        workers(&format!("{CONTRACT}bounds.faults = '{faults}'"))
    }

    #[test]
    fn a_search_injects_only_crashes_and_dropped_connections() {
        let prevented = |case: Case| uninjectable_faults(&case);
        assert_eq!(
            prevented(workers(CONTRACT)),
            [Delay, Kill, Outage, Shutdown, FaultKind::Error]
        );
        assert_eq!(prevented(queue("crash,delay")), [Delay]);
        assert_eq!(prevented(queue("crash,drop")), []);
        assert_eq!(prevented(queue("none")), []);
    }

    #[test]
    fn a_larger_budget_is_advised_only_if_the_check_can_pass() {
        let advice = |case: Case, has_left_simulator| {
            let claim = Claim {
                case: &case,
                has_left_simulator,
                has_workers: true,
                lacks_feature: false,
                exhausted: Some(Budget::Steps(2_000)),
            };
            let mut found = Exploration::new(Verdict::stopped("no steps"), Scope::default());
            claim.conclude(&mut found, &FaultCoverage::default());
            String::from_iter(found.notes.iter().map(Note::to_string))
        };
        let hopeless = advice(workers(CONTRACT), true);
        assert!(!hopeless.contains("to search further"), "{hopeless}");
        assert!(hopeless.contains("\"crash,drop\""), "{hopeless}");
        assert!(advice(queue("crash"), true).contains("to search further"));
        assert_eq!(advice(workers(CONTRACT), false), hopeless);
    }

    #[test]
    fn a_fault_that_cannot_be_injected_rules_out_a_pass() {
        for names_faults in [false, true] {
            let found = conclude(&[], names_faults);
            let reason = "nothing was violated, but no run had a terminated session";
            assert_eq!(found.verdict, Verdict::stopped(reason));
            let advice = found.notes.last().unwrap().to_string();
            assert!(advice.contains("\"crash,drop\""), "{advice}");
        }
    }

    #[test]
    fn only_workers_need_the_default_delay_on_a_server_that_the_user_has_chosen() {
        let case = workers("");
        let requires_delay = |has_workers| {
            let claim = Claim {
                case: &case,
                has_left_simulator: false,
                has_workers,
                lacks_feature: false,
                exhausted: None,
            };
            claim.requires(Delay)
        };
        assert!(requires_delay(true));
        assert!(!requires_delay(false));
    }

    #[test]
    fn an_unfinished_job_rules_out_a_pass_although_no_lease_can_expire() {
        let mut found = conclude(&[&[Crash]], false);
        let reason = "a job was left unfinished after a crash";
        assert_eq!(found.verdict, Verdict::stopped(reason));
        assert!(!found.faults.row(Some(Crash)).is_checked());
    }

    #[test]
    fn an_unfinished_job_is_blamed_on_the_fault_that_explains_it_alone() {
        let found = conclude(&[&[Crash], &[Crash, Drop]], true);
        let reason = "a job was left unfinished after a crash";
        assert_eq!(found.verdict, Verdict::stopped(reason));
        let advice = found.notes.last().unwrap().to_string();
        assert!(advice.contains("\"drop\""), "{advice}");
        assert!(advice.starts_with("that job is lost unless"), "{advice}");
    }

    #[test]
    fn a_job_left_unfinished_by_two_faults_together_rules_out_a_pass() {
        let found = conclude(&[&[Crash, Drop]], true);
        let reason = "a job was left unfinished after a crash together with a dropped connection";
        assert_eq!(found.verdict, Verdict::stopped(reason));
        let advice = found.notes.last().unwrap().to_string();
        assert!(advice.contains("\"crash\""), "{advice}");
    }
}
