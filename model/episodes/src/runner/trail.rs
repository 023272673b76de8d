//! Notes where the steps of a replay belong in the workers' code, so that its plans can be
//! [adapted](crate::series) if that code has changed.

use rowlock_model::schedule::Choice;
use rowlock_model::sql_text::Verb;

use super::state::{Episode, Stop};
use crate::plan::{Place, PlaceKind};

impl Episode<'_> {
    /// Takes the first of the `enabled` steps that sends an [added](super::Trail::added_sites) statement, and returns whether there
    /// is one. No rule counts that step and no random number is drawn for it, so the other steps keep their order.
    pub(super) fn take_added_step(&mut self, enabled: &[Choice]) -> Result<bool, Stop> {
        let Some(trail) = self.run.trail.as_ref() else {
            return Ok(false);
        };
        let is_added = |choice: &&Choice| {
            let site = self.site(**choice);
            site.is_some_and(|site| trail.added_sites.contains(&site))
        };
        let Some(&choice) = enabled.iter().find(is_added) else {
            return Ok(false);
        };
        if let Some(connection) = self.connection_of(choice) {
            self.last_statements.remove(&connection);
        }
        let step = self.steps();
        if let Some(trail) = &mut self.run.trail {
            trail.added_steps.insert(step);
        }
        self.apply(choice).map(|()| true)
    }

    /// Notes the place of the `step` that `worker` has just taken. That step has reported the `event` with this digest, or has
    /// executed the `statement` with these digests of its [own](Place::site) and of the [one before](Place::previous).
    pub(super) fn extend_trail(
        &mut self,
        (step, worker): (usize, usize),
        statement: Option<(u64, Option<u64>)>,
        event: Option<u64>,
    ) {
        if self.run.trail.is_none() {
            return;
        }
        let (site, previous, kind) = match (event, statement) {
            (Some(site), _) => (site, None, PlaceKind::Event),
            (None, Some((site, previous))) => (site, previous, self.kind_of_last_statement()),
            (None, None) => return,
        };
        let place = Place {
            program: self.program(worker),
            site,
            previous,
            kind,
        };
        if let Some(trail) = &mut self.run.trail {
            trail.places.push((step, place));
        }
    }

    fn kind_of_last_statement(&self) -> PlaceKind {
        let effects = &self.effects;
        let verb = |sql| Verb::of(sql, self.testbed.dialect());
        match (effects.kind, effects.sql.as_deref()) {
            (Some(kind), _) => kind,
            _ if effects.has_written => PlaceKind::Write,
            _ if effects.rows == 0 => PlaceKind::Other,
            (_, Some(sql)) if verb(sql).is_write() => PlaceKind::Write,
            _ => PlaceKind::Read,
        }
    }
}
