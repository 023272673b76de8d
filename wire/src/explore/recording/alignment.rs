//! Pairs the requests of a late run with those of a recorded history, although its pool may have replaced
//! connections.
//!
//! A new connection stands in for an old one only if nothing is lost with that: neither has a transaction,
//! a lock or another object, the same requests have made their settings, and no later statement reads a
//! value of the session, such as `currval()`. Once a run has replaced a connection, it may
//! send [upkeep](super::upkeep) that the history lacks, and omit upkeep that it has.

use std::collections::{BTreeMap, BTreeSet};

use rowlock_engine::mysql_protocol::SessionStatus;
use rowlock_engine::protocol::{ClientReply, ClientRequest, ExtendedAction};
use rowlock_model::{Dialect, TransactionStatus};

use super::Input;
use super::effects::{effect_of, effects};
use super::upkeep::{Upkeep, is_work_or_prepares_it};
use crate::explore::run::Behavior;
use crate::explore::tokens::Tokens;

/// The state in which a session differs from a new one, as far as its replies show.
#[derive(Clone, Debug, Default)]
pub(super) struct Condition {
    /// The requests that have changed its settings, in order and without their tokens.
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

    /// Makes the reply to a statement on another session leave a session in this condition.
    pub(super) fn adapt(&self, reply: &mut ClientReply) {
        let report = &mut reply.report;
        report.has_session_objects = false;
        report.status = self.status;
        report.mysql.status = self.mysql_status;
        for result in &mut report.mysql.results {
            result.status = self.mysql_status;
        }
    }

    /// Returns whether only its settings would be lost with the session.
    pub(super) fn is_replaceable(&self) -> bool {
        self.status == TransactionStatus::Idle && !self.has_objects
    }

    /// Returns the kind of upkeep that a request is on this session. In a transaction, a setting can be
    /// one that the work relies on, such as `SET LOCAL lock_timeout`, and a lookup can take the snapshot
    /// that the work then reads. Preparing a statement of the work takes it too, but just before that
    /// statement would.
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
    /// The conditions of the sessions that it has ever had.
    conditions: BTreeMap<usize, Condition>,
    closed: usize,
    /// The number of closed sessions that were not replaceable.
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

/// The correspondence between a late run and the steps of a history so far.
pub(super) struct Alignment {
    compares_values: bool,
    recorded: Sessions,
    late: Sessions,
    /// For each recorded session, the session of the late run that has last sent the same request.
    partners: BTreeMap<usize, usize>,
    /// The recorded requests that await their replies, by session.
    outstanding: BTreeMap<usize, ClientRequest>,
    /// The sessions among those whose requests the late run has omitted.
    omitted: BTreeSet<usize>,
    /// The recorded sessions whose requests the late run has not all sent on one session.
    moved: BTreeSet<usize>,
    /// Whether a recorded reply has depended on the state of such a session.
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

    /// Returns whether a recorded input is the reply to a request that the late run has omitted.
    pub(super) fn omits(&self, input: &Input) -> bool {
        matches!(input, Input::Reply(session, _) if self.omitted.contains(session))
    }

    /// Returns whether the late run has done something that is not paired yet.
    pub(super) fn is_ahead(&self) -> bool {
        self.late.lost > self.recorded.lost || !effects(&self.unpaired, false).is_empty()
    }

    /// Returns whether the late run has closed or opened more sessions than the history, now or earlier.
    pub(super) fn has_replaced(&self) -> bool {
        self.has_replaced
            || self.late.closed > self.recorded.closed
            || self.late.conditions.len() > self.recorded.conditions.len()
    }

    /// Begins a recorded step. Returns the input for the late run, or `None` if it needs none.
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

    /// Adds a reaction of the late run to its [unpaired actions](Self::unpaired).
    pub(super) fn add(&mut self, behavior: Behavior) {
        self.late.note_behavior(&behavior);
        let unpaired = &mut self.unpaired;
        unpaired.requests.extend(behavior.requests);
        unpaired.events.extend(behavior.events);
        unpaired.calls.extend(behavior.calls);
        unpaired.responses.extend(behavior.responses);
        unpaired.exit = behavior.exit.or(unpaired.exit.take());
    }

    /// Returns whether a session of the late run continues a recorded one, or both are new.
    fn are_same(&self, recorded: usize, late: usize) -> bool {
        let old = &self.recorded.conditions[&recorded];
        let new = &self.late.conditions[&late];
        self.partners.get(&recorded) == Some(&late) || (!old.has_replied && !new.has_replied)
    }

    /// Returns whether a session of the late run can stand in for a recorded one.
    fn are_equivalent(&self, recorded: usize, late: usize) -> bool {
        let old = &self.recorded.conditions[&recorded];
        let new = &self.late.conditions[&late];
        let is_replacement = old.is_replaceable() && new.is_replaceable();
        old.settings == new.settings && (self.are_same(recorded, late) || is_replacement)
    }

    /// Returns the position of the unpaired counterpart of each request of a recorded step.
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

    /// Returns a request of upkeep that the late run has sent and a recorded step lacks, with its session
    /// and the condition of that.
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

    /// Records the reply to the [extra upkeep](Self::extra_upkeep) on a session of the late run.
    pub(super) fn note_upkeep(&mut self, session: usize, reply: &ClientReply) {
        let requests = &mut self.unpaired.requests;
        let at = requests.iter().position(|(sender, _)| *sender == session);
        let (_, request) = requests.remove(at.expect("upkeep is unpaired"));
        let condition = self.late.conditions.entry(session).or_default();
        let had_objects = condition.has_objects;
        condition.note_reply(&request, reply);
        // The reply was made for another session.
        condition.has_objects |= had_objects;
    }

    fn is_recorded_upkeep(&self, session: usize, request: &ClientRequest) -> bool {
        let condition = &self.recorded.conditions[&session];
        condition.upkeep(request, self.unpaired.dialect).is_some()
    }

    /// Returns whether a recorded step does more than upkeep.
    pub(super) fn has_work(&self, recorded: &Behavior) -> bool {
        let mut work = recorded.clone();
        work.requests
            .retain(|(session, request)| !self.is_recorded_upkeep(*session, request));
        !effects(&work, false).is_empty()
    }

    /// Ends a recorded step. Returns the part of the late run that corresponds to it, with its requests in
    /// the recorded order, or `None` if the run has departed from the history.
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
        paired.events = take_first(&mut rest.events, recorded.events.len());
        paired.calls = take_first(&mut rest.calls, recorded.calls.len());
        paired.responses = take_first(&mut rest.responses, recorded.responses.len());
        paired.exit = rest.exit.take_if(|_| recorded.exit.is_some());
        // The history may still have to get through upkeep, or through a timer of its own pool.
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
