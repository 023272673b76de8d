//! Finds the points at which the enabled statements can be preempted.
//!
//! A preemption interrupts a statement midway, for example between two rows, so that other sessions
//! can run. Like a fault, it is a choice whose number per run is bounded. The points at which a
//! statement can be interrupted depend on the state, so they are found by running the statement on
//! the server and undoing it.
//!
//! A preemption splits a step into a prefix and a rest. If the prefix commutes with everything else
//! that is enabled, the preemption is left out: any schedule that uses it is equivalent to one that
//! runs the prefix later, right before a conflicting step or together with the rest (Lipton, "A
//! method of proving properties of parallel programs", 1975).

mod bisect;
mod rivals;

use rowlock_engine::database::{BoxedEngine, Footprint, Progress, Request, Response, ServerEvent};
use rowlock_engine::interrupt;
use rowlock_model::preemption::{PauseAt, PausePoint, PointKind, PreemptionPoint};
use rowlock_model::schedule::{Choice, Run, SessionId};

use self::bisect::last_point;
use super::global::{ClientState, GlobalState};
use super::trie::{Action, NodeId};

/// The greatest number of points of a statement that are all tried. A single statement with more is
/// *long*, and its points are examined by [bisection](bisect).
const SHORT_POINTS_MAX: u16 = 16;

/// The number of points that are tried before a dry run is spent on asking whether the statement is
/// long. Most statements have fewer.
const FIRST_POINTS: u16 = 3;

/// The server operation that a choice performs.
enum ServerStep {
    Submit(SessionId, Request),
    Event(SessionId, ServerEvent),
}

impl ServerStep {
    fn run(&self, db: &mut BoxedEngine, at: Option<PauseAt>) -> (SessionId, Progress) {
        db.set_pause(at);
        let done = match self {
            ServerStep::Submit(session, request) => (*session, db.submit(*session, request)),
            ServerStep::Event(session, event) => (*session, db.apply_event(*event)),
        };
        db.set_pause(None);
        done
    }
}

/// The effects of running a step on the server, which have been undone.
struct DryRun {
    is_preempted: bool,
    /// The objects that the step read and wrote. Recorded only if `Config::prunes_preemptions` is
    /// set, and empty otherwise.
    footprint: Footprint,
    /// Whether the step committed, moved the clock or enabled a server event of another session.
    /// Footprints do not show these effects.
    is_visible: bool,
}

/// An enabled choice that executes SQL, with the points at which it can be preempted (interrupted
/// midway).
struct Candidate {
    run: Run,
    step: ServerStep,
    /// The effects of running the statement up to each of its preemption points, in their order. A
    /// long statement has only its [first points](FIRST_POINTS) here.
    prefixes: Vec<DryRun>,
    is_long: bool,
    /// For each point between table locks, its number and the effects of running the statement up to it.
    table_lock_prefixes: Vec<(u16, DryRun)>,
    /// The effects of running the statement without a preemption.
    whole: DryRun,
}

impl GlobalState {
    /// For each choice in `out[start..]` that executes SQL, appends a `Preempt` choice for each
    /// point at which its statement can be interrupted. If `Config::prunes_preemptions` is set, a
    /// point is omitted unless the work before it can affect, or be affected by, another enabled
    /// choice. It is also omitted if an earlier point [stands for it](rivals).
    #[inline(never)]
    pub(super) fn preemption_choices(&mut self, out: &mut Vec<Choice>, start: usize) {
        let mut candidates = Vec::new();
        let mut others = Vec::new();
        for choice in &out[start..] {
            match choice.as_run().and_then(|run| self.candidate(run)) {
                Some(candidate) => candidates.push(candidate),
                None => others.push(*choice),
            }
        }
        for candidate in &candidates {
            self.findings.has_preemption_point |=
                !candidate.prefixes.is_empty() || !candidate.table_lock_prefixes.is_empty();
            let process = self.process_of(candidate.run.into());
            let keeps_all = !self.config.prunes_preemptions
                || others
                    .iter()
                    .any(|other| self.may_interfere(*other, process));
            let matters = |prefix: &DryRun| {
                let conflicts = |other: &Candidate| {
                    other.run != candidate.run && other.whole.footprint.conflicts(&prefix.footprint)
                };
                keeps_all || prefix.is_visible || candidates.iter().any(conflicts)
            };
            let preempt = |point| Choice::Preempt(candidate.run, point);
            let before = out.len();
            let prefixes = (1..).zip(&candidate.prefixes);
            out.extend(
                prefixes
                    .filter(|(_, it)| matters(it))
                    .map(|(point, _)| preempt(point)),
            );
            if candidate.is_long {
                let mut points = self.later_points(candidate, matters);
                let rivals = candidates.iter().filter(|it| it.run != candidate.run);
                let rivals = Vec::from_iter(rivals.map(|it| &it.step));
                if let [first, _, ..] = points[..]
                    && self.config.prunes_preemptions
                    && others.is_empty()
                    && self.stands_for_later_points(&candidate.step, first, &rivals)
                {
                    points.truncate(1);
                }
                out.extend(points.into_iter().map(preempt));
            }
            let prefixes = candidate.table_lock_prefixes.iter();
            out.extend(
                prefixes
                    .filter(|(_, it)| matters(it))
                    .map(|(point, _)| preempt(*point)),
            );
            self.findings.has_preemption |= out.len() > before;
        }
    }

    /// Returns the points of a long statement, after its first ones, whose prefix `matters`.
    fn later_points(&mut self, long: &Candidate, matters: impl Fn(&DryRun) -> bool) -> Vec<u16> {
        let first_matters = long.prefixes.last().is_some_and(&matters);
        // A later prefix does part of what the whole does, and then pauses as the first ones do.
        if !first_matters && !matters(&long.whole) {
            return Vec::new();
        }
        let mut prefix = |point| {
            interrupt::check().ok()?;
            Some(self.dry_run(&long.step, Some(PauseAt::Nth(point)))).filter(|it| it.is_preempted)
        };
        let end = PauseAt::TABLE_LOCKS_AFTER;
        let last = last_point(SHORT_POINTS_MAX + 1, end, |it| prefix(it).is_some());
        let mut is_omitted = |point| prefix(point).is_some_and(|it| !matters(&it));
        let last_omitted = if first_matters {
            FIRST_POINTS
        } else if is_omitted(last) {
            last
        } else {
            last_point(FIRST_POINTS, last, is_omitted)
        };
        interrupt::attribute(|| self.describe_run(long.run));
        Vec::from_iter(last_omitted + 1..=last)
    }

    /// Returns whether the choice `other` may have a different effect if a statement of `process`
    /// has been started and interrupted before it. `other` is a choice that executes no SQL, such
    /// as a crash or a clock advance, so its reads and writes are unknown and the answer is
    /// conservative.
    fn may_interfere(&self, other: Choice, process: Option<usize>) -> bool {
        let is_own = self.process_of(other) == process;
        match other {
            Choice::Crash(_) => is_own || self.config.detect_crashes_immediately,
            // On the server, these faults at most run the statement of the corresponding `Step`
            // choice, whose conflicts the caller checks separately.
            Choice::LoseConnection(..) | Choice::Cancel(..) => is_own,
            _ => true,
        }
    }

    /// Finds the points at which the statement of `run` can be interrupted, by executing it up to
    /// each point and undoing that. Returns `None` if `run` executes nothing on the server.
    fn candidate(&mut self, run: Run) -> Option<Candidate> {
        let step = self.server_step(run)?;
        let mut prefixes = Vec::new();
        let mut point = 1;
        let (whole, is_long) = loop {
            // A statement can have more points than a choice can name.
            let at = (point < PauseAt::TABLE_LOCKS_AFTER).then_some(PauseAt::Nth(point));
            let dry_run = self.dry_run(&step, at);
            if !dry_run.is_preempted || interrupt::check().is_err() {
                break (dry_run, false);
            }
            prefixes.push(dry_run);
            if point == FIRST_POINTS
                && let Some(whole) = self.whole_if_long(&step)
            {
                break (whole, true);
            }
            point += 1;
        };
        let table_lock_prefixes = self.table_lock_prefixes(&step);
        interrupt::attribute(|| self.describe_run(run));
        Some(Candidate {
            run,
            step,
            prefixes,
            is_long,
            table_lock_prefixes,
            whole,
        })
    }

    /// Returns the effects of running all of a step, if it is a single statement with many points.
    fn whole_if_long(&mut self, step: &ServerStep) -> Option<DryRun> {
        let beyond_short = PauseAt::Nth(SHORT_POINTS_MAX + 1);
        if !self.dry_run(step, Some(beyond_short)).is_preempted {
            return None;
        }
        let next_statement = PauseAt::Point(PreemptionPoint {
            kind: PointKind::Statement,
            object: "".into(),
            locks: None,
            occurrence: 1,
        });
        Some(self.dry_run(step, Some(next_statement))).filter(|it| !it.is_preempted)
    }

    /// Returns the preemption points at which a step has taken one table lock and is about to take
    /// another that is contended, meaning that some run requests that table in a conflicting mode.
    /// Interrupting a statement there exposes deadlocks with schema changes.
    fn table_lock_prefixes(&mut self, step: &ServerStep) -> Vec<(u16, DryRun)> {
        let mut prefixes = Vec::new();
        if !self.db.has_contended_tables() {
            return prefixes;
        }
        for number in 1..PauseAt::TABLE_LOCKS_AFTER {
            let exists = self.dry_run(step, Some(PauseAt::NthTableLock(number)));
            if !exists.is_preempted || interrupt::check().is_err() {
                break;
            }
            let prefix = self.dry_run(step, Some(PauseAt::NthTableLockIfContended(number)));
            if prefix.is_preempted {
                prefixes.push((PauseAt::TABLE_LOCKS_AFTER + number, prefix));
            }
        }
        prefixes
    }

    /// Describes the statement that `run` executes.
    fn describe_run(&self, run: Run) -> String {
        let choice = Choice::from(run);
        let described = self.process_of(choice).and_then(|process| {
            let request = match choice {
                Choice::Step(_, request) => request.0,
                _ => {
                    let mut own = self.state.connections.iter();
                    own.find_map(|c| c.in_flight.filter(|_| usize::from(c.process) == process))?
                }
            };
            let node = self.state.processes[process].node;
            let (at, _) = (node != NodeId::NONE).then(|| self.node(process).find(request))??;
            self.describe_request(process, node, at)
        });
        described.unwrap_or_else(|| self.describe(choice))
    }

    fn server_step(&self, run: Run) -> Option<ServerStep> {
        let server = |session: SessionId| self.server_id(usize::from(session.0));
        let event = |session, event: &dyn Fn(SessionId) -> ServerEvent| {
            ServerStep::Event(server(session), event(server(session)))
        };
        Some(match run {
            Run::Step(process, request) => {
                let process = usize::from(process.0);
                let (_, pending) = self.node(process).find(request.0)?;
                let Action::Run(local, sent) = &pending.action else {
                    return None;
                };
                let conn = self.find_connection(process, *local);
                match self.state.connections[conn].client {
                    ClientState::Lost => return None,
                    ClientState::Closed if !pending.orphan => return None,
                    _ => ServerStep::Submit(self.server_id(conn), sent.clone()),
                }
            }
            Run::Late(session) => {
                let late = self.state.connections[usize::from(session.0)].late?;
                ServerStep::Submit(server(session), self.late_requests[&late].clone())
            }
            Run::Resume(session) if self.notification_wait(session.0.into()).is_some() => {
                return None;
            }
            Run::Resume(session) => event(session, &ServerEvent::Resume),
            Run::Continue(session) => event(session, &ServerEvent::Continue),
            Run::Route(session, backend) => event(session, &|s| ServerEvent::Route(s, backend)),
        })
    }

    fn dry_run(&mut self, step: &ServerStep, at: Option<PauseAt>) -> DryRun {
        let db = &mut self.db;
        let mark = db.mark();
        let before = (db.committed_version(), db.now_micros());
        if self.config.prunes_preemptions {
            db.begin_footprint();
        }
        // The whole of a long statement stands for its prefixes, so its events are needed too.
        let is_long = matches!(at, Some(PauseAt::Point(_)));
        let (session, progress) = step.run(db, at);
        let mut footprint = Footprint::default();
        if self.config.prunes_preemptions {
            db.footprint_into(&mut footprint);
            db.end_footprint();
        }
        let mut events = Vec::new();
        if progress == Progress::Paused || is_long {
            db.pending(&mut events);
        }
        // A session that waits for the pooler is paused too, but cannot continue by itself.
        let own = ServerEvent::Continue(session);
        let is_new = |event: &ServerEvent| *event != own && !self.server_events.contains(event);
        let dry_run = DryRun {
            is_preempted: events.contains(&own),
            footprint,
            is_visible: (db.committed_version(), db.now_micros()) != before
                || events.iter().any(is_new),
        };
        db.undo_to(mark);
        dry_run
    }

    /// Returns whether `run` has the preemption point with this number.
    pub(crate) fn has_preemption_point(&mut self, run: Run, point: u16) -> bool {
        let step = self.server_step(run);
        let at = PauseAt::numbered(point);
        step.is_some_and(|step| self.dry_run(&step, Some(at)).is_preempted)
    }

    /// Returns the response that the statement of a choice would get, and leaves the state
    /// unchanged. Returns `None` if the choice executes no SQL or the statement would have to wait.
    /// Behind a connection pooler, the statement runs on the first free server connection.
    pub(crate) fn preview(&mut self, choice: Choice) -> Option<Response> {
        let step = self.server_step(choice.as_run()?)?;
        let mark = self.db.mark();
        let (session, mut progress) = step.run(&mut self.db, None);
        if matches!(progress, Progress::Paused) {
            let mut events = Vec::new();
            self.db.pending(&mut events);
            let route = events.iter().find_map(|event| match event {
                ServerEvent::Route(_, backend) => Some(ServerEvent::Route(session, *backend)),
                _ => None,
            });
            if let Some(route) = route {
                progress = self.db.apply_event(route);
            }
        }
        self.db.undo_to(mark);
        match progress {
            Progress::Done(response) => Some(response),
            Progress::Blocked | Progress::Paused => None,
        }
    }

    /// Returns the preemption of `run` at the point that a schedule names, if it has that point.
    pub(crate) fn preemption_named(&mut self, run: Run, name: &PausePoint) -> Option<Choice> {
        let step = self.server_step(run)?;
        // Try every point between table locks, not only the contended ones. A replayed schedule may
        // name such a point before any run has shown that the lock is contended.
        let points = match name {
            PausePoint::Preemption(point) if point.kind == PointKind::TableLock => {
                PauseAt::TABLE_LOCKS_AFTER + 1..u16::MAX
            }
            _ => 1..PauseAt::TABLE_LOCKS_AFTER,
        };
        for point in points {
            let mark = self.db.mark();
            let (session, progress) = step.run(&mut self.db, Some(PauseAt::numbered(point)));
            let mut pauses = self.db.pauses().into_iter();
            let reached = pauses.find(|pause| pause.session == session);
            self.db.undo_to(mark);
            match reached.filter(|_| progress == Progress::Paused)?.before {
                PausePoint::Pooler => return None,
                before if before == *name => return Some(Choice::Preempt(run, point)),
                PausePoint::Preemption(_) => interrupt::check().ok()?,
            }
        }
        None
    }
}
