//! Derives the strongest claim that is true from a search of programs on a real server or on SQLite.
//!
//! Such a search cannot inject every kind of fault, cannot restart a worker, and may be ended by its
//! budget. The table of faults shows each of these limits, and the verdict follows from the table.

use rowlock_model::Dialect;
use rowlock_model::fault::{FaultKind, FaultRow, FaultTable, Orders};
use rowlock_model::work::Budget;
use rowlock_real::search::{FaultCoverage, UNSEARCHED_WAKEUPS};
use rowlock_scenarios::scenario::When;

use crate::run::Case;
use crate::simulation::conclusion::SUGGESTED_GROWTH;
use crate::{Exploration, IncompleteReason, Note, Setting, Verdict, fault_table};

/// Returns why a kind of fault cannot be injected into programs on a real database, if it cannot.
fn obstacle(kind: FaultKind, database: Dialect) -> Option<&'static str> {
    match (kind, database == Dialect::Sqlite) {
        (FaultKind::Drop | FaultKind::Kill, true) => Some(
            "SQLite runs inside the program, so no connection can be lost and no session can be terminated",
        ),
        (FaultKind::Delay, false) => Some(
            "a real server cannot explore delays, so no lease has expired and no timeout has fired",
        ),
        (FaultKind::Kill, false) => Some("a real server cannot explore terminated sessions"),
        _ => None,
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

/// The circumstances of a search of programs.
pub(super) struct Claim<'a> {
    /// The case, with all the faults that were asked for.
    pub(super) case: &'a Case,
    /// Whether Rowlock has chosen the server, although the simulator would have injected every fault.
    pub(super) has_left_simulator: bool,
    /// Whether something other than a fault could not be explored, such as a built-in check.
    pub(super) lacks_feature: bool,
    /// The budget, if it has ended the search.
    pub(super) exhausted: Option<Budget>,
}

impl Claim<'_> {
    /// Returns whether the check must not pass unless it has covered this kind of fault.
    fn requires(&self, kind: FaultKind) -> bool {
        let live = &self.case.live;
        self.has_left_simulator
            || (live.names_faults && !(kind == FaultKind::Delay && live.implies_delay))
    }

    /// Returns the reasons for which required kinds of faults cannot be injected.
    pub(super) fn obstacles(&self) -> Vec<Note> {
        let required = self
            .case
            .bounds
            .faults()
            .into_iter()
            .filter(|kind| self.requires(*kind));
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
        for (kinds, text) in &coverage.unfinished {
            if let [kind] = kinds[..] {
                table.row(Some(kind)).orders = Orders::Unsearched;
                let noun = kind.noun();
                found.notes.push(Note::coverage(format!("a {noun} may lose a job, so that fault counts as not checked; in one run, {text}")));
            }
        }
        let is_partial_pass = self.exhausted.is_some()
            && !self.lacks_feature
            && table.rows[0].orders > Orders::Partial;
        if is_partial_pass || found.verdict_without_violations() == Verdict::Holds {
            let findings = found.take_violations();
            self.weaken_pass(found, table, coverage);
            found.add_violations(findings);
        } else if table.has_contract && matches!(found.verdict, Verdict::Violated(_)) {
            found
                .notes
                .extend(fault_table::advice_on_violations(&table, bounds));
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
        if let Some(budget @ Budget::Steps(steps)) = self.exhausted {
            let note = Note::hint(format!(
                "the {budget} has ended the search; to search further, "
            ));
            let larger = steps.saturating_mul(SUGGESTED_GROWTH).to_string();
            found
                .notes
                .push(note.setting_to(Setting::Budget, &larger, ""));
        }
    }

    /// Sets the verdict of a search that has passed at least all orders without a fault.
    fn weaken_pass(&self, found: &mut Exploration, table: FaultTable, coverage: &FaultCoverage) {
        let case = self.case;
        let is_complete = self.exhausted.is_none() && coverage.unfinished.is_empty();
        self.restrict_scope(found, &table, is_complete);
        let is_beyond_backend = |kind| {
            obstacle(kind, case.database).is_some() || coverage.unfinished.contains_key(&vec![kind])
        };
        let mut unchecked = table
            .rows
            .iter()
            .filter(|row| !row.is_checked())
            .filter_map(|row| row.fault);
        let is_short = unchecked.any(|kind| self.requires(kind) || !is_beyond_backend(kind));
        // Without a contract, the scope of `holds` says that the default delay was not injected.
        let is_proved = |row: &FaultRow| {
            row.orders == Orders::All
                || (row.fault == Some(FaultKind::Delay) && !table.has_contract)
        };
        if let Some((verdict, advice)) =
            fault_table::shortfall(&table, &case.bounds).filter(|_| is_short)
        {
            found.verdict = if coverage.unfinished.is_empty() {
                verdict
            } else {
                Verdict::stopped("nothing was violated, but some kinds of faults were not checked")
            };
            found.notes.extend(self.obstacles());
            found.notes.push(advice);
        } else if !is_complete || !table.rows.iter().all(is_proved) {
            found.verdict = fault_table::pass(&table);
            if let Verdict::Incomplete(IncompleteReason::NoViolation(headline)) = &mut found.verdict
                && table.has_contract
                && table.rows.iter().any(|row| row.orders == Orders::Partial)
            {
                *headline += " (faults in only some orders)";
            }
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
        let is_bounded = matches!(table.rows[0].orders, Orders::UpToWakeups(_));
        let is_partial = table.rows.iter().any(|row| row.orders == Orders::Partial);
        let clauses = [
            (!is_complete && is_partial).then(|| "faults in only some orders".to_owned()),
            (!is_complete && scope.bounds.faults().len() > 1)
                .then(|| "one kind of fault at a time".to_owned()),
            self.case
                .live
                .has_first_job
                .then(|| "orders searched with 1 job".to_owned()),
            (has_end_property && is_bounded).then(|| {
                format!("up to {UNSEARCHED_WAKEUPS} further wake-ups in one order to finish a job")
            }),
            self.exhausted.map(|budget| budget.to_string()),
        ];
        scope.omissions.extend(clauses.into_iter().flatten());
    }
}
