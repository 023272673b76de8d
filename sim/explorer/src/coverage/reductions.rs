//! Notes that name the statements which have turned reductions off.

use std::sync::Arc;

use rowlock_engine::observation::Observed;
use rowlock_model::Dialect;
use rowlock_model::note::Note;

use super::notes::abbreviate;
use crate::explorer::ActiveExploration;

impl ActiveExploration {
    /// Returns a note for each statement that has turned off a state-space reduction which would
    /// otherwise apply. A statement does so by reading state that the reduction ignores, such as
    /// `pg_locks` or a session id.
    pub(super) fn reduction_notes(&self) -> Vec<Note> {
        if self.scope.random_runs.is_some() {
            return Vec::new();
        }
        let observations = self.global.db.observations();
        let mut notes = Vec::new();
        for group in observations.chunk_by(|a, b| a.sql == b.sql) {
            let observed: Vec<Observed> = group.iter().map(|each| each.observed).collect();
            let names = self.disabled_reductions(&observed);
            let reductions = match &names[..] {
                [] => continue,
                [name] => format!("the reduction `{name}`"),
                [names @ .., last] => {
                    format!("the reductions `{}` and `{last}`", names.join("`, `"))
                }
            };
            notes.push(Note::assumption(format!(
                "{} {}, which turns off {reductions} (see `--reduce`); the search then skips fewer \
                 equivalent states, and may take longer",
                self.describe_sql(&group[0].sql),
                describe(&observed),
            )));
        }
        notes
    }

    /// Returns the names, as in `--reduce`, of the enabled reductions that no longer apply once a
    /// statement has read the kinds of server state in `observed`.
    fn disabled_reductions(&self, observed: &[Observed]) -> Vec<&'static str> {
        let on = self.reductions;
        let db = &self.global.db;
        let has = |kind: Observed| observed.contains(&kind);
        let is_postgres = db.dialect() == Dialect::Postgres;
        let is_direct = db.dialect() != Dialect::Sqlite && db.pool_size() == 0;
        let has_copies = is_direct && self.specs.iter().any(|spec| spec.count > 1);
        let has_disconnects = is_direct && self.bounds.crashes + self.bounds.drops > 0;

        let activity = has(Observed::Activity);
        let sessions = has(Observed::Sessions) || (activity && !is_postgres);
        let exact = activity || has(Observed::Identifiers) || has(Observed::Diagnostics);
        let reductions = [
            ("sleep-sets", on.sleep_sets && activity),
            ("invisible-steps", on.invisible_steps && activity),
            ("symmetry", on.symmetry && sessions && has_copies),
            ("row-order", on.row_order && exact && is_postgres),
            ("dead-columns", on.dead_columns && exact && is_direct),
            (
                "scalarsets",
                on.scalarsets && (exact || sessions) && has_copies,
            ),
            (
                "time-abstraction",
                on.time_abstraction && exact && is_direct,
            ),
            (
                "ended-processes",
                on.ended_processes && (exact || sessions) && has_disconnects,
            ),
            ("relative-times", on.relative_times && exact && is_postgres),
        ];
        let disabled = reductions.into_iter().filter(|(_, is_off)| *is_off);
        disabled.map(|(name, _)| name).collect()
    }

    /// Names the step or property that has this SQL, or else quotes it.
    pub(super) fn describe_sql(&self, sql: &Arc<str>) -> String {
        let step = self.coverage().iter().find_map(|coverage| {
            let statement = coverage.statements.iter().find(|each| each.sql == *sql)?;
            let title = coverage.title(statement);
            Some(format!("{title} of `{}`", coverage.spec.name))
        });
        let property = || {
            let property = self.checks.properties.iter().find(|p| *p.sql == **sql)?;
            Some(format!("the query of property `{}`", property.name))
        };
        step.or_else(property)
            .unwrap_or_else(|| format!("`{}`", abbreviate(sql)))
    }
}

/// Describes what a statement has read, as a phrase that follows the statement's name in a note. If
/// it has read several kinds of server state, describes the one that turns off the most reductions.
fn describe(observed: &[Observed]) -> &'static str {
    match () {
        () if observed.contains(&Observed::Activity) => "inspects the server or its other sessions",
        () if observed.contains(&Observed::Identifiers) => {
            "reads transaction IDs, object IDs or row locations"
        }
        () if observed.contains(&Observed::Diagnostics) => {
            "reads the row count, insert ID or warnings of an earlier statement"
        }
        () => "depends on the identity of a session, such as its ID",
    }
}
