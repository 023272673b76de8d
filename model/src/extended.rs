//! The details of a step that a program has sent with the extended query protocol.
//!
//! Many drivers prepare a statement with a `Parse` message, and execute it in a later round trip. On
//! PostgreSQL, the `Parse` already takes the statement's table locks, and at REPEATABLE READ it takes the
//! snapshot of the transaction. A schedule therefore keeps the SQL of every `Parse`, so that a replay can
//! send it. A report shows only those that explain something, which [`mark_parses`] finds.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::inspection::{LockEntry, ServerState};
use crate::schedule::{Event, ProtocolStep, SessionId, Statement};
use crate::sql_text;
use crate::table_lock::TableLockMode;
use crate::verdict::Violation;
use crate::{Dialect, ErrorClass, Outcome};

/// The lowest OID that PostgreSQL gives to an object that a user creates.
pub const FIRST_USER_OID: u32 = 16_384;

/// Returns the OID with which a parameter type can be declared on any server. A user-defined type gets
/// another OID whenever it is created, so it becomes 0, which makes the server infer it.
pub fn portable_type(oid: u32) -> u32 {
    if oid < FIRST_USER_OID { oid } else { 0 }
}

/// What a replay and a report need to know about a step of the extended query protocol, besides its
/// text and its arguments.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Extended {
    /// The statement that a `Parse` step prepares. It is kept apart from [`Statement::sql`], so that
    /// nothing mistakes it for a statement that has run.
    pub parsed_sql: Option<Arc<str>>,
    /// The OID of each parameter's type on PostgreSQL, or 0 if the server infers the type.
    pub parameter_types: Vec<u32>,
    /// Whether no `Sync` message follows, so that the implicit transaction of the step stays open.
    pub omits_sync: bool,
    /// Whether this `Parse` takes the snapshot of its transaction.
    pub takes_snapshot: bool,
    /// Whether this `Parse` takes a table lock that is in the way of another session.
    pub takes_lock: bool,
}

impl Statement {
    /// Returns the details of the extended protocol for modification, and adds them if there are none.
    pub fn extended_mut(&mut self) -> &mut Extended {
        self.extended.get_or_insert_default()
    }

    /// Records the parameter types with which a client of PostgreSQL has sent this step, and whether a
    /// `Sync` message followed.
    #[must_use]
    pub fn sent_with(mut self, parameter_types: &[u32], syncs: bool) -> Statement {
        let mut types = Vec::from_iter(parameter_types.iter().copied().map(portable_type));
        types.resize(types.len().max(self.args.len()), 0);
        if !types.is_empty() || !syncs {
            let extended = self.extended_mut();
            extended.parameter_types = types;
            extended.omits_sync = !syncs;
        }
        self
    }

    /// Returns the statement that this step prepares, if it is a `Parse` whose SQL is known.
    pub fn parsed_sql(&self) -> Option<&Arc<str>> {
        self.extended.as_ref()?.parsed_sql.as_ref()
    }

    /// Returns the text that reports and schedule files show, such as `/* Parse */ SELECT 1`.
    pub fn text(&self) -> Arc<str> {
        match self.parsed_sql() {
            Some(sql) => format!("{} {sql}", self.sql).into(),
            None => Arc::clone(&self.sql),
        }
    }

    /// Describes the effect for which a `Parse` is [marked](mark_parses), if there is one.
    pub fn parse_effect(&self) -> Option<&'static str> {
        let extended = self.extended.as_ref()?;
        match (extended.takes_snapshot, extended.takes_lock) {
            (true, true) => Some("takes the snapshot and a table lock"),
            (true, false) => Some("takes the snapshot"),
            (false, true) => Some("takes a table lock"),
            (false, false) => None,
        }
    }
}

impl Event {
    /// Returns the statement of this event, if it is a `Parse` that has succeeded without a wait.
    fn completed_parse(&self) -> Option<&Statement> {
        let is_done = matches!(self.outcome, Some(Outcome::Done(_)));
        let statement = self.statement.as_ref();
        statement.filter(|statement| is_done && statement.is(ProtocolStep::Parse))
    }

    /// Returns whether reports omit this event. That is so for a `Parse` that neither waits nor
    /// fails, and is not [marked](mark_parses).
    pub fn is_hidden(&self) -> bool {
        self.completed_parse()
            .is_some_and(|parse| parse.parse_effect().is_none())
    }
}

/// Returns `events` with the whole [text](Statement::text) of each `Parse` as its SQL. The cause of a
/// violation on a real server is derived from this form, and so are the keys that baselines store.
pub fn with_parsed_sql(events: &[Event]) -> Vec<Event> {
    let mut events = events.to_vec();
    for statement in events.iter_mut().flat_map(|event| &mut event.statement) {
        statement.sql = statement.text();
        statement.extended = None;
    }
    events
}

/// A run, from the point of view of one `Parse`.
struct AfterParse<'a> {
    session: SessionId,
    /// The `Parse` and all later events.
    events: &'a [Event],
    /// The state before the `Parse`.
    before: &'a ServerState,
    /// The state after each of `events`.
    states: &'a [ServerState],
}

impl AfterParse<'_> {
    /// Returns the number of states in which the session has the snapshot that the `Parse` has taken.
    fn snapshot_duration(&self) -> usize {
        let has_snapshot = |state: &&ServerState| state.with_snapshot.contains(&self.session);
        if has_snapshot(&self.before) {
            return 0;
        }
        self.states.iter().take_while(has_snapshot).count()
    }

    /// Returns whether the `Parse` takes a table lock for which another session waits. A request
    /// with `NOWAIT` leaves no trace in the states, so a `LOCK` statement that conflicts with it and
    /// fails before the session's next step also counts.
    fn takes_contested_lock(&self) -> bool {
        let others = self.events[1..]
            .iter()
            .take_while(|event| event.actor != self.events[0].actor);
        let failed = others.filter(|event| {
            matches!(&event.outcome, Some(Outcome::Failed(error)) if error.class == ErrorClass::Contention)
        });
        let refused = Vec::from_iter(failed.flat_map(|event| &event.statement));
        let has_refusal = |lock: &LockEntry| {
            let sql = refused.iter().map(|statement| &*statement.sql);
            sql.flat_map(|sql| sql_text::Statement::batch(sql, Dialect::Postgres))
                .any(|statement| requests_conflicting_lock(&statement, lock))
        };
        let is_new = |lock: &&LockEntry| {
            lock.session == Some(self.session)
                && TableLockMode::of(lock).is_some()
                && !self.before.locks.contains(lock)
        };
        let is_awaited = |lock: &LockEntry| {
            let states = self.states.iter();
            let held = states.take_while(|state| state.locks.contains(lock));
            held.flat_map(|state| &state.locks).any(|other| {
                !other.is_granted && other.session != lock.session && lock.blocks_table_lock(other)
            })
        };
        let after = self.states.first().into_iter();
        let mut taken = after.flat_map(|state| &state.locks).filter(is_new);
        taken.any(|lock| has_refusal(lock) || is_awaited(lock))
    }
}

/// Returns whether `statement` is a `LOCK` of the table of `lock`, in a mode that conflicts with it.
fn requests_conflicting_lock(statement: &sql_text::Statement<'_>, lock: &LockEntry) -> bool {
    let held = TableLockMode::of(lock).filter(|mode| !mode.is_metadata());
    let Some(held) = held.filter(|_| statement.is(0, &["lock"])) else {
        return false;
    };
    let is_requested = |mode: TableLockMode| {
        let keywords = mode.keywords().unwrap_or_default().to_ascii_lowercase();
        statement.has_phrase(&Vec::from_iter(format!("in {keywords} mode").split(' ')))
    };
    // Without a mode, the statement takes the strongest one.
    let requested = TableLockMode::postgres().find(|mode| is_requested(*mode));
    let names_table = statement.list(1).into_iter().any(|mut item| {
        let start = item.find(|at| !statement.is(*at, &["table", "only"]));
        let table = start.and_then(|at| statement.table_at(at));
        table.is_some_and(|table| table.matches(&lock.object))
    });
    names_table && requested.is_none_or(|mode| mode.conflicts(held))
}

/// Marks each `Parse` of a counterexample that takes the snapshot of its transaction, or a table lock
/// that is in the way of another session. `states` has the state of the server before the first
/// event and after each event, and `sessions` has the labels of the sessions in those states.
///
/// The `Parse` becomes one of the relevant events if it has taken such a lock, or if another session
/// runs between it and a relevant step that uses its snapshot.
pub fn mark_parses(
    violation: &mut Violation,
    sessions: &[(SessionId, String)],
    states: &[ServerState],
) {
    let events = &mut violation.schedule.events;
    let relevant = &mut violation.relevant_events;
    for (at, before) in states.iter().enumerate().take(events.len()) {
        let actor = &events[at].actor;
        let session = sessions.iter().find(|(_, label)| **label == **actor);
        let (Some(_), Some((session, _))) = (events[at].completed_parse(), session) else {
            continue;
        };
        let run = AfterParse {
            session: *session,
            events: &events[at..],
            before,
            states: &states[at + 1..],
        };
        let duration = run.snapshot_duration();
        let takes_lock = run.takes_contested_lock();
        let with_snapshot = run.events.iter().zip(at..).take(duration + 1);
        let explains_a_step = with_snapshot
            .skip_while(|(event, _)| event.actor == *actor)
            .any(|(event, step)| event.actor == *actor && relevant.contains(&step));
        if (takes_lock || explains_a_step) && !relevant.is_empty() && !relevant.contains(&at) {
            relevant.insert(relevant.partition_point(|step| *step < at), at);
        }
        if let Some(parse) = &mut events[at].statement
            && (duration > 0 || takes_lock)
        {
            let extended = parse.extended_mut();
            extended.takes_snapshot = duration > 0;
            extended.takes_lock = takes_lock;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schedule::{Choice, ProcessId, RequestId, Schedule};
    use crate::{DbError, Property, QueryResult, Value};

    fn event(actor: &str, statement: Statement) -> Event {
        Event {
            choice: Choice::Step(ProcessId(0), RequestId(0)),
            actor: actor.into(),
            step: None,
            statement: Some(statement),
            outcome: Some(Outcome::Done(QueryResult::default())),
        }
    }

    fn parse(actor: &str) -> Event {
        let statement = Statement::protocol(ProtocolStep::Parse, Some("TABLE job"));
        event(actor, statement)
    }

    fn query(actor: &str) -> Event {
        event(actor, Statement::batch("TABLE job"))
    }

    fn lock(session: u8, mode: &str, is_granted: bool) -> LockEntry {
        LockEntry {
            session: Some(SessionId(session)),
            kind: "relation".to_owned(),
            object: "job".to_owned(),
            mode: mode.to_owned(),
            is_granted,
            range: None,
        }
    }

    /// Returns the effect of each event and the relevant events, of which the last is given.
    fn marked(
        events: Vec<Event>,
        states: &[ServerState],
    ) -> (Vec<Option<&'static str>>, Vec<usize>) {
        let last = events.len() - 1;
        let schedule = Schedule {
            events,
            plans: Vec::new(),
        };
        let mut violation = Violation::new(Property::Stuck, String::new(), schedule);
        violation.relevant_events = vec![last];
        let sessions = [(SessionId(0), "a".into()), (SessionId(1), "b".into())];
        mark_parses(&mut violation, &sessions, states);
        let events = violation.schedule.events.iter();
        let effects = events.map(|event| event.statement.as_ref()?.parse_effect());
        (effects.collect(), violation.relevant_events)
    }

    #[test]
    fn only_the_first_parse_of_a_transaction_takes_its_snapshot() {
        let mut states = vec![ServerState::default(); 5];
        for state in &mut states[1..] {
            state.with_snapshot = vec![SessionId(0)];
        }
        let effects = vec![Some("takes the snapshot"), None, None, None];
        let overtaken = vec![parse("a"), query("b"), parse("a"), query("a")];
        assert_eq!(marked(overtaken, &states), (effects.clone(), vec![0, 3]));
        let alone = vec![parse("a"), query("a"), parse("a"), query("a")];
        assert_eq!(marked(alone, &states), (effects, vec![3]));
    }

    #[test]
    fn a_lock_is_marked_only_if_it_is_in_the_way() {
        let effect = |other: Event, request: Option<LockEntry>| {
            let mut states = vec![ServerState::default(); 3];
            for state in &mut states[1..] {
                state.locks.push(lock(0, "AccessShareLock", true));
            }
            states[2].locks.extend(request);
            marked(vec![parse("a"), other], &states).0[0]
        };
        let waiting = lock(1, "AccessExclusiveLock", false);
        assert_eq!(
            effect(query("b"), Some(waiting)),
            Some("takes a table lock")
        );
        let compatible = lock(1, "RowExclusiveLock", true);
        assert_eq!(effect(query("b"), Some(compatible)), None);
        for (sql, is_in_the_way) in [
            ("LOCK job NOWAIT", true),
            (
                "LOCK TABLE a, ONLY job IN ACCESS EXCLUSIVE MODE NOWAIT",
                true,
            ),
            ("LOCK TABLE job IN EXCLUSIVE MODE NOWAIT", false),
            ("LOCK TABLE account NOWAIT", false),
            ("SELECT * FROM job FOR UPDATE NOWAIT", false),
        ] {
            let mut refused = event("b", Statement::batch(sql));
            let error = DbError::postgres("55P03", "could not obtain lock");
            refused.outcome = Some(Outcome::Failed(error));
            assert_eq!(effect(refused, None).is_some(), is_in_the_way, "{sql}");
        }
    }

    #[test]
    fn a_parse_that_waits_is_never_hidden() {
        let mut waiting = parse("a");
        assert!(waiting.is_hidden() && !query("a").is_hidden());
        waiting.outcome = Some(Outcome::Waits(Vec::new()));
        assert!(!waiting.is_hidden());
    }

    #[test]
    fn undeclared_and_user_defined_types_are_left_to_the_server() {
        let statement = Statement::new("SELECT $1, $2, $3", vec![Value::Null; 3]);
        let sent = statement.sent_with(&[23, FIRST_USER_OID], true);
        assert_eq!(sent.extended.unwrap().parameter_types, [23, 0, 0]);
    }
}
