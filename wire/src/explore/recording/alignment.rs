//! Pairs the requests of a *late run* with those of a recorded history. A late run gets the
//! recorded inputs again after long pauses, to test whether the program notices pauses. Its
//! connection pool may replace old connections during a pause, which by itself must not count as a
//! difference.
//!
//! A new connection is equivalent to an old one only if no state is lost: neither has a
//! transaction, a lock or another session object, the same requests have made their settings, and
//! no later statement reads a value of the session, such as `currval()`. Once a run has replaced a
//! connection, it may send [upkeep](super::upkeep), such as `SET` statements and pings, that the
//! history lacks, and omit upkeep that the history has.

use std::collections::{BTreeMap, BTreeSet};

use rowlock_engine::mysql_protocol::SessionStatus;
use rowlock_engine::protocol::{ClientReply, ClientRequest, ExtendedAction};
use rowlock_model::{Dialect, TransactionStatus};

use super::Input;
use super::effects::{effect_of, effects};
use super::upkeep::{Upkeep, is_work_or_prepares_it};
use crate::explore::run::Behavior;
use crate::explore::tokens::Tokens;

/// The state of a database session, as far as its replies show: its settings, its transaction
/// status, and whether it has objects such as locks.
#[derive(Clone, Debug, Default)]
pub(super) struct Condition {
    /// The requests that have changed the session's settings, in order, with their UUIDs and
    /// timestamps masked.
    pub(super) settings: Vec<ClientRequest>,
    status: TransactionStatus,
    mysql_status: SessionStatus,
    has_objects: bool,
    awaits_snapshot: bool,
    has_replied: bool,
}

impl Condition {
    pub(super) fn note_reply(&mut self, request: &ClientRequest, reply: &ClientReply) {
        let report = &reply.report;
        if report.changes_session {
            self.settings.push(request.masked());
        }
        self.status = report.status;
        self.mysql_status = report.mysql.status;
        self.has_objects = report.has_session_objects;
        self.awaits_snapshot = report.awaits_snapshot;
        self.has_replied = true;
    }

    /// Adapts a reply that was obtained on another session for use on this one, by giving it this
    /// session's transaction status and clearing the other session's objects.
    pub(super) fn adapt(&self, reply: &mut ClientReply) {
        let report = &mut reply.report;
        report.has_session_objects = false;
        report.status = self.status;
        report.mysql.status = self.mysql_status;
        for result in &mut report.mysql.results {
            result.status = self.mysql_status;
        }
    }

    /// Returns whether the session has no transaction, lock or other object, so that closing it
    /// would lose only its settings.
    pub(super) fn is_replaceable(&self) -> bool {
        self.status == TransactionStatus::Idle && !self.has_objects
    }

    /// Returns the kind of connection upkeep, such as a ping or a `SET`, that `request` is on this
    /// session, or `None` if it may affect the program's real work.
    ///
    /// Inside a transaction, fewer requests are upkeep. A setting can be one that the work relies
    /// on, such as `SET LOCAL lock_timeout`. A lookup such as `SELECT 1` can take the snapshot that
    /// the work then reads. Preparing one of the work's own statements takes the snapshot too, but
    /// is harmless, because executing that statement would take it a moment later.
    pub(super) fn upkeep(&self, request: &ClientRequest, dialect: Dialect) -> Option<Upkeep> {
        Upkeep::of(request, dialect).filter(|kind| match kind {
            Upkeep::Lookup if self.awaits_snapshot => {
                is_preparation(request) && is_work_or_prepares_it(request, dialect)
            }
            Upkeep::Lookup => self.status != TransactionStatus::Failed,
            Upkeep::Setting => self.is_replaceable(),
        })
    }
}

/// The sessions of one run.
#[derive(Default)]
struct Sessions {
    /// The state of every session that the run has opened, including the closed ones, by number.
    conditions: BTreeMap<usize, Condition>,
    closed: usize,
    /// The number of sessions that were closed while they had a transaction, a lock or another
    /// object.
    lost: usize,
}

impl Sessions {
    fn note_behavior(&mut self, behavior: &Behavior) {
        for (session, _) in &behavior.requests {
            self.conditions.entry(*session).or_default();
        }
        for session in &behavior.closed {
            self.closed += 1;
            self.lost += usize::from(!self.conditions[session].is_replaceable());
        }
    }

    fn note_reply(&mut self, session: usize, request: &ClientRequest, reply: &ClientReply) {
        let condition = self.conditions.entry(session).or_default();
        condition.note_reply(request, reply);
    }
}

/// Matches the requests of a recorded history with those of a late run, which repeats that history
/// with long pauses. The late run may use other connections, because its pool replaces old ones.
pub(super) struct Alignment {
    compares_values: bool,
    recorded: Sessions,
    late: Sessions,
    /// For each recorded session, the session of the late run that has last sent the same request.
    partners: BTreeMap<usize, usize>,
    /// The recorded requests that await their replies, by session.
    outstanding: BTreeMap<usize, ClientRequest>,
    /// The recorded sessions whose outstanding request is connection upkeep, such as a ping, that
    /// the late run has not sent.
    omitted: BTreeSet<usize>,
    /// The recorded sessions whose requests the late run has spread over several sessions, or has
    /// partly omitted.
    moved: BTreeSet<usize>,
    /// Whether a recorded reply has depended on session state, as that of `currval()` does, on a
    /// session in `moved`. The late run would really have got another reply.
    has_wrong_reply: bool,
    /// The actions of the late run that are not paired with a recorded step yet.
    pub(super) unpaired: Behavior,
    has_replaced: bool,
}

pub(super) fn is_preparation(request: &ClientRequest) -> bool {
    matches!(request, ClientRequest::Extended(step, _) if step.action == ExtendedAction::Describe)
}

/// Removes the first `count` items, or all if there are fewer.
fn take_first<T>(items: &mut Vec<T>, count: usize) -> Vec<T> {
    items.drain(..count.min(items.len())).collect()
}

impl Alignment {
    pub(super) fn new(dialect: Dialect, compares_values: bool) -> Alignment {
        Alignment {
            compares_values,
            recorded: Sessions::default(),
            late: Sessions::default(),
            partners: BTreeMap::new(),
            outstanding: BTreeMap::new(),
            omitted: BTreeSet::new(),
            moved: BTreeSet::new(),
            has_wrong_reply: false,
            unpaired: Behavior::empty(dialect),
            has_replaced: false,
        }
    }

    /// Returns whether a recorded input is the reply to a request, such as a ping, that the late
    /// run (the repetition with long pauses) has not sent.
    pub(super) fn omits(&self, input: &Input) -> bool {
        matches!(input, Input::Reply(session, _) if self.omitted.contains(session))
    }

    /// Returns whether the late run (the repetition with long pauses) has done something that no
    /// recorded step so far matches, such as sending a request or closing a session that held a
    /// lock.
    pub(super) fn is_ahead(&self) -> bool {
        self.late.lost > self.recorded.lost || !effects(&self.unpaired, false).is_empty()
    }

    /// Returns whether the connection pool of the late run (the repetition with long pauses) has
    /// replaced a connection: at some point, the run has closed or opened more sessions than the
    /// recorded history.
    pub(super) fn has_replaced(&self) -> bool {
        self.has_replaced
            || self.late.closed > self.recorded.closed
            || self.late.conditions.len() > self.recorded.conditions.len()
    }

    /// Begins matching the recorded step with this `input` and reaction. Returns the input to give
    /// the late run (the repetition with long pauses), with the session number translated. Returns
    /// `None` if the run needs no input, for example because it has not sent the request that the
    /// input answers.
    pub(super) fn begin_step(&mut self, input: &Input, recorded: &Behavior) -> Option<Input> {
        self.has_replaced = self.has_replaced();
        let own = match input {
            Input::Reply(session, reply) => {
                let request = self.outstanding.remove(session);
                let request = request.expect("a reply follows a request");
                self.recorded.note_reply(*session, &request, reply);
                self.has_wrong_reply |= reply.report.reads_session && self.moved.contains(session);
                (!self.omitted.remove(session)).then(|| {
                    let partner = self.partners[session];
                    self.late.note_reply(partner, &request, reply);
                    Input::Reply(partner, reply.clone())
                })
            }
            Input::Notification(session, reply) => {
                let partner = self.partners.get(session);
                partner.map(|partner| Input::Notification(*partner, reply.clone()))
            }
            Input::Timer if self.is_ahead() => None,
            other => Some(other.clone()),
        };
        self.recorded.note_behavior(recorded);
        own
    }

    /// Adds what the late run (the repetition with long pauses) has just done to the [actions that
    /// have yet to be matched](Self::unpaired) with recorded steps.
    pub(super) fn add(&mut self, behavior: Behavior) {
        self.late.note_behavior(&behavior);
        let unpaired = &mut self.unpaired;
        unpaired.requests.extend(behavior.requests);
        unpaired.canceled.extend(behavior.canceled);
        unpaired.events.extend(behavior.events);
        unpaired.calls.extend(behavior.calls);
        unpaired.responses.extend(behavior.responses);
        unpaired.exit = behavior.exit.or(unpaired.exit.take());
    }

    /// Returns whether the session `late` of the late run (the repetition with long pauses) has
    /// sent the previous request of the session `recorded`, or both sessions are new.
    fn are_same(&self, recorded: usize, late: usize) -> bool {
        let old = &self.recorded.conditions[&recorded];
        let new = &self.late.conditions[&late];
        self.partners.get(&recorded) == Some(&late) || (!old.has_replied && !new.has_replied)
    }

    /// Returns whether a request on the session `late` of the late run (the repetition with long
    /// pauses) is equivalent to one on the session `recorded`. They must have the same settings,
    /// and either correspond to each other already, or both have no transaction, lock or other
    /// object.
    fn are_equivalent(&self, recorded: usize, late: usize) -> bool {
        let old = &self.recorded.conditions[&recorded];
        let new = &self.late.conditions[&late];
        let is_replacement = old.is_replaceable() && new.is_replaceable();
        old.settings == new.settings && (self.are_same(recorded, late) || is_replacement)
    }

    /// For each request of a recorded step, returns the index of the matching request of the late
    /// run (the repetition with long pauses) in `unpaired.requests`, or `None` if there is none.
    fn counterparts(&self, recorded: &Behavior) -> Vec<Option<usize>> {
        let effect = |request| {
            let effect = effect_of(request, recorded.dialect, self.compares_values);
            (effect, is_preparation(request))
        };
        let mut found = Vec::new();
        for (session, request) in &recorded.requests {
            let candidates = self.unpaired.requests.iter().enumerate();
            let fitting = candidates.filter(|(at, (late, sent))| {
                !found.contains(&Some(*at))
                    && effect(sent) == effect(request)
                    && self.are_equivalent(*session, *late)
            });
            let partner = self.partners.get(session);
            let best = fitting.min_by_key(|(_, (late, _))| Some(late) != partner);
            found.push(best.map(|(at, _)| at));
        }
        found
    }

    /// Returns a request that the late run (the repetition with long pauses) has sent only to
    /// maintain a connection, such as a ping or a `SET`, and that the `recorded` step lacks. It
    /// comes with the number and the state of its session. Returns `None` unless the run has
    /// replaced a connection.
    pub(super) fn extra_upkeep(
        &self,
        recorded: &Behavior,
    ) -> Option<(usize, &ClientRequest, &Condition)> {
        if !self.has_replaced() {
            return None;
        }
        let paired = self.counterparts(recorded);
        let mut requests = self.unpaired.requests.iter().enumerate();
        requests.find_map(|(at, (session, request))| {
            let condition = &self.late.conditions[session];
            let is_extra = !paired.contains(&Some(at))
                && condition.upkeep(request, recorded.dialect).is_some();
            is_extra.then_some((*session, request, condition))
        })
    }

    /// Records the reply to a request that [`extra_upkeep`](Self::extra_upkeep) has returned, and
    /// removes that request from the unpaired ones.
    pub(super) fn note_upkeep(&mut self, session: usize, reply: &ClientReply) {
        let requests = &mut self.unpaired.requests;
        let at = requests.iter().position(|(sender, _)| *sender == session);
        let (_, request) = requests.remove(at.expect("upkeep is unpaired"));
        let condition = self.late.conditions.entry(session).or_default();
        let had_objects = condition.has_objects;
        condition.note_reply(&request, reply);
        // The reply was obtained on another session, so it does not show the locks and other
        // objects of this one.
        condition.has_objects |= had_objects;
    }

    fn is_recorded_upkeep(&self, session: usize, request: &ClientRequest) -> bool {
        let condition = &self.recorded.conditions[&session];
        condition.upkeep(request, self.unpaired.dialect).is_some()
    }

    /// Returns whether a recorded step does anything besides maintaining connections with pings,
    /// settings and type lookups.
    pub(super) fn has_work(&self, recorded: &Behavior) -> bool {
        let mut work = recorded.clone();
        work.requests
            .retain(|(session, request)| !self.is_recorded_upkeep(*session, request));
        !effects(&work, false).is_empty()
    }

    /// Finishes matching a recorded step. Returns the actions of the late run (the repetition with
    /// long pauses) that correspond to it, with the requests in the recorded order, or `None` if
    /// the run has behaved differently from the recording.
    pub(super) fn end_step(&mut self, input: &Input, recorded: &Behavior) -> Option<Behavior> {
        if self.has_wrong_reply {
            return None;
        }
        let mut rest = self.unpaired.clone();
        let mut paired = Behavior::empty(recorded.dialect);
        let counterparts = self.counterparts(recorded);
        for ((session, request), at) in recorded.requests.iter().zip(counterparts) {
            if let Some(at) = at {
                let (late, own) = &self.unpaired.requests[at];
                if !self.are_same(*session, *late) {
                    self.moved.insert(*session);
                }
                self.partners.retain(|_, partner| partner != late);
                self.partners.insert(*session, *late);
                rest.requests.retain(|(other, _)| other != late);
                paired.requests.push((*late, own.clone()));
            } else if self.has_replaced() && self.is_recorded_upkeep(*session, request) {
                self.omitted.insert(*session);
                self.moved.insert(*session);
                paired.requests.push((*session, request.clone()));
            } else {
                return None;
            }
            self.outstanding.insert(*session, request.clone());
        }
        paired.canceled = take_first(&mut rest.canceled, recorded.canceled.len());
        paired.events = take_first(&mut rest.events, recorded.events.len());
        paired.calls = take_first(&mut rest.calls, recorded.calls.len());
        paired.responses = take_first(&mut rest.responses, recorded.responses.len());
        paired.exit = rest.exit.take_if(|_| recorded.exit.is_some());
        // The late run may be ahead of the recording if the recording still has to finish
        // connection upkeep that the late run has omitted, or if this step is only a timer of the
        // recorded run's pool.
        let may_be_ahead = !self.omitted.is_empty()
            || (*input == Input::Timer && self.has_replaced() && !self.has_work(recorded));
        let is_level = effects(&rest, false).is_empty() && self.late.lost == self.recorded.lost;
        let compares_values = self.compares_values;
        let follows = effects(&paired, compares_values) == effects(recorded, compares_values)
            && (is_level || (may_be_ahead && self.late.lost >= self.recorded.lost));
        follows.then(|| {
            self.unpaired = rest;
            paired
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rowlock_engine::database::Response;
    use rowlock_engine::protocol::{ExtendedStatement, SessionReport};
    use rowlock_model::QueryResult;

    use super::*;

    /// Reads an action: `close`, `prepare SQL` or a statement.
    fn behavior(session: usize, action: &str) -> Behavior {
        let mut behavior = Behavior::empty(Dialect::Postgres);
        if action == "close" {
            behavior.closed.push(session);
            return behavior;
        }
        let request = match action.strip_prefix("prepare ") {
            Some(sql) => {
                let statement = ExtendedStatement {
                    sql: sql.into(),
                    parameter_types: Arc::new([]),
                    action: ExtendedAction::Describe,
                    syncs: true,
                    prepared: None,
                };
                ClientRequest::Extended(statement, Arc::new([]))
            }
            None => ClientRequest::Query(action.into()),
        };
        behavior.requests.push((session, request));
        behavior
    }

    /// Returns a reply to a statement. `CALL lock()` leaves the session with a lock, `CALL last()` reads
    /// its last sequence value, and `BEGIN` starts a transaction that keeps its first snapshot.
    fn reply(action: &str) -> ClientReply {
        let report = SessionReport {
            changes_session: action.starts_with("SET"),
            has_session_objects: action == "CALL lock()",
            reads_session: action == "CALL last()",
            awaits_snapshot: action == "BEGIN",
            ..SessionReport::default()
        };
        let response = Response::Exec(Ok(QueryResult::default()));
        ClientReply { response, report }
    }

    /// Returns whether a late run that performs the actions `late` follows a history that has the
    /// requests `recorded` on one session. After each `close`, the late run uses a new session.
    fn follows(recorded: &[&str], late: &[&str]) -> bool {
        let mut alignment = Alignment::new(Dialect::Postgres, true);
        let mut late = late.iter();
        let mut session = 0;
        let mut react = |alignment: &mut Alignment| {
            for action in late.by_ref() {
                alignment.add(behavior(session, action));
                if *action != "close" {
                    return *action;
                }
                session += 1;
            }
            ""
        };
        let mut input = Input::Start;
        for action in recorded {
            let step = behavior(0, action);
            if alignment.begin_step(&input, &step).is_some() {
                let mut last = react(&mut alignment);
                while let Some((session, ..)) = alignment.extra_upkeep(&step) {
                    alignment.note_upkeep(session, &reply(last));
                    last = react(&mut alignment);
                }
            }
            if alignment.end_step(&input, &step).is_none() {
                return false;
            }
            input = Input::Reply(0, reply(action));
        }
        true
    }

    const WORK: &str = "DELETE FROM job";
    const PREPARE: &str = "prepare DELETE FROM job";

    #[test]
    fn a_new_connection_may_repeat_or_omit_upkeep() {
        let set = "SET search_path = app";
        let lookup = "SELECT oid FROM pg_type";
        assert!(follows(
            &[set, PREPARE, WORK, WORK],
            &[set, PREPARE, WORK, "close", set, lookup, PREPARE, WORK]
        ));
        assert!(follows(&[WORK, "SELECT 1", WORK], &[WORK, "close", WORK]));
    }

    #[test]
    fn without_a_new_connection_every_request_counts() {
        assert!(!follows(&[WORK, WORK], &[WORK, "SELECT 1", WORK]));
        assert!(!follows(&[WORK, "SELECT 1", WORK], &[WORK, WORK]));
    }

    #[test]
    fn a_new_connection_may_not_do_other_work() {
        let read = "SELECT * FROM job";
        assert!(!follows(&[read, WORK], &[read, "close", read, WORK]));
    }

    #[test]
    fn a_run_departs_where_it_loses_something_with_a_connection() {
        for first in ["SET search_path = app", "CALL lock()"] {
            assert!(follows(&[first, WORK], &[first, WORK]), "{first}");
            assert!(!follows(&[first, WORK], &[first, "close", WORK]), "{first}");
        }
    }

    #[test]
    fn a_run_departs_where_a_new_connection_would_get_another_reply() {
        let last = "CALL last()";
        assert!(follows(&[WORK, last, WORK], &[WORK, last, WORK]));
        assert!(!follows(&[WORK, last, WORK], &[WORK, "close", last, WORK]));
        assert!(!follows(
            &[WORK, WORK, last, WORK],
            &[WORK, "close", WORK, last, WORK]
        ));
    }

    #[test]
    fn a_lookup_may_not_take_the_snapshot_of_a_transaction() {
        let recorded = [WORK, "BEGIN", WORK, WORK];
        let prepare = "prepare SELECT 1";
        assert!(!follows(
            &recorded,
            &[WORK, "close", "BEGIN", prepare, "SELECT 1", WORK, WORK]
        ));
        assert!(!follows(
            &recorded,
            &[WORK, "close", "BEGIN", "SELECT 1", WORK, WORK]
        ));
        assert!(follows(
            &recorded,
            &[WORK, "close", "BEGIN", PREPARE, WORK, "SELECT 1", WORK]
        ));
    }
}
