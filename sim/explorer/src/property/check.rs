//! Checking properties in a state.

use rowlock_engine::database::BoxedEngine;
use rowlock_engine::uncommitted;
use rowlock_model::schedule::Choice;
use rowlock_model::{Row, Value};

use super::monitor::{PropertyKind, StateProperty};
use crate::state::global::{GlobalState, PathAbort, Phase};
use crate::state::trie::Action;
use rowlock_engine::database::ServerEvent;

/// How a state without work is to be understood.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TerminalKind {
    /// Every process is done or has crashed.
    Finished,
    /// Some process would go on if the clock moved further than the bounds allow.
    Truncated,
    /// Some process waits for ever.
    Stuck,
}

/// The properties that are queries.
#[derive(Debug, Default)]
pub(crate) struct PropertyChecker {
    pub(crate) properties: Vec<StateProperty>,
    /// Of each property, whether a row has ever been seen.
    pub(crate) occurred: Vec<bool>,
    /// Processes that wait for ever are not a violation.
    pub(crate) allow_blocked_forever: bool,
}

impl PropertyChecker {
    /// Prepares the queries.
    pub(crate) fn prepare(&mut self, db: &mut BoxedEngine) {
        for property in &mut self.properties {
            property.query = db.prepare(&property.sql);
        }
        self.occurred = vec![false; self.properties.len()];
    }

    /// Checks what must hold in every state, and notes what has happened.
    #[inline]
    pub(crate) fn check_state(&mut self, global: &mut GlobalState) -> Result<(), PathAbort> {
        self.check(global, |property| property.kind != PropertyKind::AtEnd)
    }

    /// The same behind a step, before which the committed state had the version `before`: what cannot have
    /// changed is not asked again.
    #[inline]
    pub(crate) fn check_after_step(
        &mut self,
        global: &mut GlobalState,
        before: Option<u64>,
    ) -> Result<(), PathAbort> {
        match before == Some(global.db.committed_version()) {
            true => self.check_uncommitted(global),
            false => self.check_state(global),
        }
    }

    /// Checks again what may have changed although nothing was committed.
    #[inline]
    fn check_uncommitted(&mut self, global: &mut GlobalState) -> Result<(), PathAbort> {
        self.check(global, |property| {
            property.reads_uncommitted && property.kind != PropertyKind::AtEnd
        })
    }

    /// Whether what is asked of every state was seen to depend on more than what is committed.
    pub(crate) fn reads_uncommitted(&self) -> bool {
        self.properties
            .iter()
            .any(|p| p.reads_uncommitted && p.kind != PropertyKind::AtEnd)
    }

    /// Checks a state in which nothing is left to do.
    pub(crate) fn check_terminal(
        &mut self,
        global: &mut GlobalState,
    ) -> Result<TerminalKind, PathAbort> {
        let end = global.terminal_kind();
        match end {
            TerminalKind::Finished => {
                self.check(global, |property| property.kind == PropertyKind::AtEnd)?;
                global.check_monitors_at_end()?;
                global.check_serializable()?;
                global.check_pool()?;
            }
            TerminalKind::Stuck if !self.allow_blocked_forever => {
                return Err(PathAbort::Violation {
                    property: "stuck".to_owned(),
                    detail: global.describe_stuck(),
                });
            }
            // What is committed stays, however the run would go on.
            TerminalKind::Stuck | TerminalKind::Truncated => global.check_serializable()?,
        }
        Ok(end)
    }

    #[inline]
    fn check(
        &mut self,
        global: &mut GlobalState,
        which: impl Fn(&StateProperty) -> bool,
    ) -> Result<(), PathAbort> {
        for at in 0..self.properties.len() {
            let property = &self.properties[at];
            if !which(property) || (property.kind == PropertyKind::Sometimes && self.occurred[at]) {
                continue;
            }
            let query = property.query;
            let (rows, is_live) = uncommitted::track(|| global.db.query_unordered(query, &[]));
            if is_live {
                // A server that remembers runs one text once, whoever asks.
                for same in self.properties.iter_mut().filter(|p| p.query == query) {
                    same.reads_uncommitted = true;
                }
            }
            let property = &self.properties[at];
            let rows = rows.map_err(|error| PathAbort::from_query_error(&property.name, error))?;
            if rows.is_empty() {
                continue;
            }
            self.occurred[at] = true;
            if property.kind != PropertyKind::Sometimes {
                return Err(PathAbort::Violation {
                    property: property.name.clone(),
                    detail: describe_rows(&rows),
                });
            }
        }
        Ok(())
    }
}

fn describe_rows(rows: &[Row]) -> String {
    const SHOWN_MAX: usize = 5;
    let mut text = format!(
        "{} row{}:",
        rows.len(),
        if rows.len() == 1 { "" } else { "s" }
    );
    for row in rows.iter().take(SHOWN_MAX) {
        let values: Vec<String> = row.iter().map(Value::to_string).collect();
        text.push_str(&format!(" ({})", values.join(", ")));
    }
    if rows.len() > SHOWN_MAX {
        text.push_str(" ...");
    }
    text
}

impl GlobalState {
    /// What kind of end a state without work is.
    pub(crate) fn terminal_kind(&mut self) -> TerminalKind {
        let waits = |phase: Phase| phase == Phase::Running;
        if !self.processes.iter().any(|process| waits(process.phase)) {
            return TerminalKind::Finished;
        }
        // A sleeper, or whoever waits for one, goes on when time passes.
        if !self.timers.is_empty() || self.has_unblocking_timer() {
            return TerminalKind::Truncated;
        }
        TerminalKind::Stuck
    }

    /// Whether a timer of the server (a lock timeout, say) would end a wait.
    fn has_unblocking_timer(&mut self) -> bool {
        let mut deadlines = Vec::new();
        self.db.deadlines(&mut deadlines);
        let Some(last) = deadlines.into_iter().max() else {
            return false;
        };
        let mark = self.mark();
        self.db
            .set_now_micros(last + crate::state::choices::JUST_AFTER_MICROS);
        let mut internals: Vec<ServerEvent> = Vec::new();
        self.db.pending(&mut internals);
        self.undo_to(mark);
        !internals.is_empty()
    }

    /// Who waits for what.
    fn describe_stuck(&self) -> String {
        let waits = self.db.waits();
        let mut parts = Vec::new();
        for (process, state) in self.processes.iter().enumerate() {
            if state.phase != Phase::Running {
                continue;
            }
            let on = self.node(process).pending.iter().find_map(|pending| {
                let Action::Run(local, _) = pending.action else {
                    return None;
                };
                let conn = self.find_connection(process, local);
                let wait = waits
                    .iter()
                    .find(|w| self.connection_index(w.session) == conn)?;
                let blockers: Vec<String> = wait
                    .blockers
                    .iter()
                    .map(|session| {
                        self.session_name(self.connection_index(*session))
                            .to_string()
                    })
                    .collect();
                // A prepared transaction is nobody.
                Some(match &blockers[..] {
                    [] => wait.object.clone(),
                    all => format!("{} held by {}", wait.object, all.join(", ")),
                })
            });
            let name = &self.actors[process].name;
            parts.push(match on {
                Some(on) => format!("{name} waits for {on}"),
                None => format!("{name} waits"),
            });
        }
        parts.join("; ")
    }

    /// Whether the clock may move.
    pub(crate) fn may_advance(choices: &[Choice]) -> bool {
        choices
            .iter()
            .any(|choice| matches!(choice, Choice::Advance(_)))
    }
}
