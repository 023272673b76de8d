//! Checks state properties (invariants, end conditions and reachability queries) and classifies
//! terminal states.

use rowlock_engine::database::{BoxedEngine, StatementId};
use rowlock_engine::{interrupt, uncommitted};
use rowlock_model::finding::{Finding, FindingKind};
use rowlock_model::note::Note;
use rowlock_model::schedule::Choice;
use rowlock_model::{Property, Row, Value};

use crate::error::ExploreError;
use crate::state::describe::describe_query;
use crate::state::global::{GlobalState, PathAbort};
use crate::state::stops::MARGIN_MICROS;
use crate::state::trie::Action;

/// The classification of a state in which no process and no server action can make progress, apart
/// from faults and clock advances.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TerminalKind {
    /// Every process has finished, has crashed or is idle.
    Finished,
    /// A process could continue if the clock advanced further than the bounds allow.
    Truncated,
    /// A process is blocked forever.
    Stuck,
}

/// The condition that a property places on its query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PropertyKind {
    /// The query returns no rows in any state.
    Never,
    /// The query returns a row in at least one state.
    Sometimes,
    /// The query returns no rows once all processes have finished.
    AtEnd,
}

/// A property of the committed state, expressed as a query.
#[derive(Clone, Debug)]
pub(crate) struct StateProperty {
    pub(crate) name: String,
    pub(crate) kind: PropertyKind,
    pub(crate) sql: String,
    pub(crate) query: StatementId,
    /// Whether the query was observed to depend on more than committed data, for example on locks
    /// or a sequence.
    pub(crate) reads_uncommitted: bool,
}

/// The properties that are expressed as SQL queries.
#[derive(Debug, Default)]
pub(crate) struct PropertyChecker {
    pub(crate) properties: Vec<StateProperty>,
    /// For each property, whether its query has ever returned a row.
    pub(crate) occurred: Vec<bool>,
    /// Whether a process may stay blocked forever without that being a violation.
    pub(crate) allow_blocked_forever: bool,
    /// For each process specification, whether some run ended while one of its instances was still
    /// sleeping. The code after that sleep may then never have been checked.
    pub(crate) left_asleep: Vec<bool>,
    /// Whether a run ended with a statement that only the passing of time could complete: one that
    /// sleeps in SQL, or whose lock wait would time out.
    pub(crate) left_to_server_timer: bool,
    /// The query that defines the outcome of a run when outcomes are collected, if there is one.
    /// Two terminal states count as equal when it has the same result in both.
    pub(crate) outcome_query: Option<StatementId>,
    /// The notes on the queries that pass only because another property shows that the work was
    /// done. They are set when a search ends without a violation.
    pub(crate) evidence_notes: Vec<Note>,
}

impl PropertyChecker {
    /// Prepares the queries.
    pub(crate) fn prepare(&mut self, db: &mut BoxedEngine) {
        for property in &mut self.properties {
            property.query = db.prepare(&property.sql);
        }
        self.occurred = vec![false; self.properties.len()];
    }

    /// Runs the query of each end condition once before the search, so that the server learns which
    /// times it compares with the clock. If such a deadline were first discovered in a terminal
    /// state, a clock advance would become possible there, and the state would no longer be
    /// terminal.
    pub(crate) fn learn_deadlines(&self, db: &mut BoxedEngine) {
        for property in &self.properties {
            if property.kind == PropertyKind::AtEnd {
                // An error recurs when the property is checked.
                let _ = db.query_unordered(property.query, &[]);
            }
        }
    }

    /// Checks the invariants and records which reachability properties are satisfied.
    #[inline]
    pub(crate) fn check_state(&mut self, global: &mut GlobalState) -> Result<(), PathAbort> {
        self.check(global, |property| property.kind != PropertyKind::AtEnd)
    }

    /// Checks the state after a step. `before` is the committed version before the step. Queries
    /// whose results cannot have changed are skipped.
    #[inline]
    pub(crate) fn check_after_step(
        &mut self,
        global: &mut GlobalState,
        before: Option<u64>,
    ) -> Result<(), PathAbort> {
        if before == Some(global.db.committed_version()) {
            self.check_uncommitted(global)
        } else {
            self.check_state(global)
        }
    }

    /// Rechecks the properties whose results can change without a commit.
    #[inline]
    fn check_uncommitted(&mut self, global: &mut GlobalState) -> Result<(), PathAbort> {
        self.check(global, |property| {
            property.reads_uncommitted && property.kind != PropertyKind::AtEnd
        })
    }

    /// Returns whether the query of an invariant or a reachability property was seen to depend on
    /// more than committed data, for example on locks or a sequence.
    #[cfg(feature = "selfcheck")]
    pub(crate) fn reads_uncommitted(&self) -> bool {
        self.properties
            .iter()
            .any(|p| p.reads_uncommitted && p.kind != PropertyKind::AtEnd)
    }

    /// Checks a terminal state.
    pub(crate) fn check_terminal(
        &mut self,
        global: &mut GlobalState,
    ) -> Result<TerminalKind, PathAbort> {
        // After an interrupt, choices may be missing, so the state only seems to be terminal.
        ExploreError::check_interrupt()?;
        let checked = self.classify_terminal(global);
        interrupt::attribute(|| "the checks at the end of an execution".to_owned());
        ExploreError::check_interrupt()?;
        checked
    }

    fn classify_terminal(&mut self, global: &mut GlobalState) -> Result<TerminalKind, PathAbort> {
        global.check_blockers()?;
        let end = global.terminal_kind();
        for timer in &global.state.timers {
            let program = global.config.actors[usize::from(timer.process)].trie;
            if let Some(flag) = self.left_asleep.get_mut(program) {
                *flag = true;
            }
        }
        self.left_to_server_timer |= end == TerminalKind::Truncated
            && global.state.timers.is_empty()
            && !global.has_pause()
            && !global.has_given_up();
        match end {
            TerminalKind::Finished => {
                let has_exempt_job = !global.config.exempt_events.is_empty();
                let queries = self.check(global, |property| {
                    property.kind == PropertyKind::AtEnd && !has_exempt_job
                });
                match queries.and_then(|()| global.check_monitors_at_end()) {
                    Err(PathAbort::Violation { .. }) if global.config.has_lasting_workers => {
                        global.findings.has_unfinished_job = true;
                    }
                    checked => checked?,
                }
                global.check_serializable()?;
                global.check_race()?;
                global.check_pool()?;
            }
            TerminalKind::Stuck
                if !self.allow_blocked_forever
                    && !global.tolerates(&Finding::of(FindingKind::Stuck)) =>
            {
                return Err(PathAbort::violation(
                    Property::Stuck,
                    global.describe_stuck(),
                ));
            }
            // Committed transactions are final, however the execution would continue.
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
            let (rows, is_live) = interrupt::during(
                || describe_query(&property.name, &property.sql),
                || uncommitted::track(|| global.db.query_unordered(query, &[])),
            );
            ExploreError::check_interrupt()?;
            if is_live {
                // A memoizing server runs each query text once, so mark every property that shares
                // it.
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
                return Err(PathAbort::violation(
                    Property::Stated(property.name.as_str().into()),
                    describe_rows(&rows),
                ));
            }
        }
        Ok(())
    }
}

fn describe_value(value: &Value) -> String {
    const MAX_BYTES_SHOWN: usize = 500;
    let mut text = value.to_string();
    if text.len() > MAX_BYTES_SHOWN {
        text.truncate(text.floor_char_boundary(MAX_BYTES_SHOWN));
        text.push_str("...");
    }
    text
}

fn describe_rows(rows: &[Row]) -> String {
    const MAX_ROWS_SHOWN: usize = 5;
    let mut text = format!(
        "its query returned {} row{}:",
        rows.len(),
        if rows.len() == 1 { "" } else { "s" }
    );
    for row in rows.iter().take(MAX_ROWS_SHOWN) {
        let values: Vec<String> = row.iter().map(describe_value).collect();
        text.push_str(&format!(" ({})", values.join(", ")));
    }
    if rows.len() > MAX_ROWS_SHOWN {
        text.push_str(" ...");
    }
    text
}

impl GlobalState {
    /// Classifies a state in which nothing can make progress: the processes have finished, or need
    /// more time than the bounds allow, or are blocked forever.
    pub(crate) fn terminal_kind(&mut self) -> TerminalKind {
        // In episodes, workers never exit. The caller decides when they have had enough time
        // to be treated as finished.
        if self.config.is_live {
            return if self.has_lost_worker() {
                TerminalKind::Truncated
            } else {
                TerminalKind::Finished
            };
        }
        if self.has_given_up() {
            return TerminalKind::Truncated;
        }
        if self.is_complete() {
            return TerminalKind::Finished;
        }
        // A sleeping process, or one that waits for it, would continue if the clock advanced. A
        // process that is still paused is not stuck either, and other runs cover the case in which
        // it resumes.
        if !self.state.timers.is_empty() || self.has_pause() || self.has_unblocking_timer() {
            return TerminalKind::Truncated;
        }
        TerminalKind::Stuck
    }

    /// Returns whether a server timer, such as a lock timeout, would end a wait.
    fn has_unblocking_timer(&mut self) -> bool {
        let mut deadlines = Vec::new();
        self.db.deadlines(&mut deadlines);
        let last = deadlines.into_iter().max();
        last.is_some_and(|last| !self.server_events_at(last + MARGIN_MICROS).is_empty())
    }

    /// Describes each blocked process and the lock that it waits for.
    fn describe_stuck(&mut self) -> String {
        let waits = self.db.waits();
        let mut parts = Vec::new();
        for process in 0..self.state.processes.len() {
            if !self.is_unfinished(process) {
                continue;
            }
            let on = self.node(process).pending.iter().find_map(|pending| {
                let Action::Run(local, _) = pending.action else {
                    return self.describe_client_wait(process, pending);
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
                // A prepared transaction holds locks without having a session.
                Some(match &blockers[..] {
                    [] => wait.object.clone(),
                    all => format!("{} held by {}", wait.object, all.join(", ")),
                })
            });
            let name = &self.config.actors[process].name;
            parts.push(match on {
                Some(on) => format!("{name} waits for {on}"),
                None => format!("{name} waits"),
            });
        }
        parts.join("; ")
    }

    /// Returns whether `choices` contains a clock advance.
    pub(crate) fn may_advance(choices: &[Choice]) -> bool {
        choices
            .iter()
            .any(|choice| matches!(choice, Choice::Advance(_)))
    }
}
