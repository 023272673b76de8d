//! The server behind its memory: what is known, and how far it lags behind.

use std::collections::hash_map::Entry;
use std::rc::Rc;

use rowlock_engine::database::BoxedEngine;
use rowlock_engine::uncommitted;
use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, Row, Value};
use rustc_hash::FxHashMap;

use rowlock_engine::database::{
    Answer, Footprint, Internal, Mark, Memory, Progress, Request, StatementId,
};

/// More steps and answers than this are not kept: then everything is forgotten.
const KEPT_MAX: usize = 1 << 17;

/// So many answers have numbers: whoever knows an answer by its number remembers it as long as he likes.
const NUMBERED_MAX: usize = 1 << 16;

/// After each so many steps it is asked whether they were worth remembering.
const JUDGED_EVERY: u64 = 1 << 12;

/// Something that changes the state of the server.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Act {
    Submit(SessionId, Request),
    Internal(Internal),
    Terminate(SessionId),
    SetNow(i64),
}

/// What came of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The server did it, and nobody asked.
    Nothing,
    /// An answer without an error, by its number.
    Known(u32),
    Other(Progress),
}

/// A step from one state of the server to another.
#[derive(Clone, Debug)]
struct Edge {
    act: Act,
    outcome: Outcome,
    /// Known only if somebody wanted to know when it was carried out.
    touches: Option<Rc<Footprint>>,
    to: u32,
    /// By how much the version of the committed state grew.
    commits: u64,
}

/// A state of the server: what is asked of it at each step.
#[derive(Clone, Debug)]
pub(super) struct State {
    pub(super) fingerprint: u128,
    pub(super) now_micros: i64,
    /// Of each session, whether it is busy, gone, and may be hit by a timer.
    pub(super) sessions: Box<[[bool; 3]]>,
    pub(super) pending: Box<[Internal]>,
    pub(super) deadlines: Option<Box<[i64]>>,
}

/// A question about the committed state, and whether only the first row counts.
type Question = (u32, StatementId, Box<[Value]>, bool);

/// What an answer to a question was, and what was read for it.
type Told = (Result<Vec<Row>, DbError>, Option<Rc<Footprint>>);

/// What is known.
#[derive(Clone, Debug, Default)]
pub(super) struct Known {
    states: Vec<State>,
    /// By fingerprint, clock and [`Database::numbering`].
    numbers: FxHashMap<(u128, i64, u64), u32>,
    edges: Vec<Edge>,
    from: FxHashMap<(u32, Act), u32>,
    pub(super) answers: Vec<Answer>,
    numbered: FxHashMap<Answer, u32>,
    told: FxHashMap<Question, Told>,
    pub(super) renamed: FxHashMap<(u32, u32), Option<u128>>,
    pub(super) colours: FxHashMap<(u32, SessionId, u32), u128>,
}

impl Known {
    fn len(&self) -> usize {
        self.edges.len()
            + self.states.len()
            + self.told.len()
            + self.renamed.len()
            + self.colours.len()
    }
}

/// A step on the present path.
#[derive(Clone, Copy, Debug)]
struct Taken {
    /// By its place; none if it was carried out at once and is not remembered.
    edge: u32,
    /// Before it.
    state: Option<u32>,
    committed: u64,
    sessions: u8,
    /// Of the server, if it was carried out.
    mark: Mark,
}

#[derive(Clone, Debug)]
pub(super) struct Server {
    pub(super) db: BoxedEngine,
    memory: Memory,
    /// The rules that what is known follows.
    rules: u64,
    pub(super) known: Known,
    path: Vec<Taken>,
    /// How many steps of the path the server has carried out.
    done: usize,
    /// The number of the present state, if it is known.
    state: Option<u32>,
    pub(super) committed: u64,
    /// How many sessions there are.
    pub(super) sessions: u8,
    pub(super) recording: bool,
    pub(super) touched: Vec<Rc<Footprint>>,
    /// What every step touches, if there is such a thing.
    pub(super) always: Option<Rc<Footprint>>,
    /// How many steps were asked for, and how many were carried out.
    pub(super) steps: (u64, u64),
    /// The same when it was judged last whether that is worth it.
    judged: (u64, u64),
    /// It was not: nothing is looked up any more in this search.
    gave_up: bool,
}

impl Server {
    pub(super) fn new(db: BoxedEngine) -> Server {
        Server {
            db,
            memory: Memory::Off,
            rules: 0,
            known: Known::default(),
            path: Vec::new(),
            done: 0,
            state: None,
            committed: 0,
            sessions: 0,
            recording: false,
            touched: Vec::new(),
            always: None,
            steps: (0, 0),
            judged: (0, 0),
            gave_up: false,
        }
    }

    /// Remembers from now on, or does not; what was known is forgotten.
    pub(super) fn begin(&mut self, memory: Memory, sessions: u8) {
        self.catch_up();
        self.memory = memory;
        self.sessions = sessions;
        self.forget();
        self.path.clear();
        self.done = 0;
        self.judged = self.steps;
        self.gave_up = false;
        self.committed = self.db.committed_version();
    }

    #[inline]
    pub(super) fn is_on(&self) -> bool {
        self.memory != Memory::Off
    }

    /// Whether the present state is known by its number.
    #[inline]
    pub(super) fn knows(&self) -> bool {
        self.is_on() && !self.gave_up
    }

    /// Where states of the server hardly ever repeat, to remember them costs more than it saves: then it
    /// carries out everything at once. Only between two steps.
    fn judge(&mut self) {
        let asked = self.steps.0 - self.judged.0;
        if asked < JUDGED_EVERY || self.gave_up {
            return;
        }
        let run = self.steps.1 - self.judged.1;
        self.judged = self.steps;
        if run + asked / 16 > asked {
            self.catch_up();
            self.forget();
            self.gave_up = true;
        }
    }

    /// The server, for a step that it carries out at once.
    fn at_once(&mut self) -> &mut BoxedEngine {
        if self.is_on() {
            self.step(u32::MAX);
            let mark = self.db.mark();
            self.path.last_mut().expect("a step was taken").mark = mark;
            self.done += 1;
        }
        &mut self.db
    }

    /// Carries out what was only looked up. The server is then in the present state.
    pub(super) fn catch_up(&mut self) -> &mut BoxedEngine {
        while self.done < self.path.len() {
            let taken = &mut self.path[self.done];
            taken.mark = self.db.mark();
            let edge = &self.known.edges[taken.edge as usize];
            let outcome = uncommitted::aside(|| carry_out(&mut self.db, &edge.act));
            debug_assert!(
                self.memory == Memory::Careless
                    || same(&outcome, &edge.outcome, &self.known.answers),
                "{:?} came to {outcome:?}, not to {:?}",
                edge.act,
                edge.outcome
            );
            self.done += 1;
            self.steps.1 += 1;
        }
        &mut self.db
    }

    /// The number of the present state.
    pub(super) fn state(&mut self) -> u32 {
        if let Some(state) = self.state {
            return state;
        }
        self.catch_up();
        let fingerprint = self.db.fingerprint();
        let now_micros = self.db.now_micros();
        let key = match self.memory {
            Memory::Careless => (0, now_micros, 0),
            _ => (fingerprint, now_micros, self.db.numbering()),
        };
        let state = match self.known.numbers.entry(key) {
            Entry::Occupied(known) => *known.get(),
            Entry::Vacant(new) => {
                let number = self.known.states.len() as u32;
                let mut pending = Vec::new();
                self.db.pending(&mut pending);
                let sessions = (0..self.sessions).map(SessionId);
                let stands = |session: SessionId| {
                    [
                        self.db.is_busy(session),
                        self.db.is_gone(session),
                        self.db.has_timeouts(session),
                    ]
                };
                self.known.states.push(State {
                    fingerprint,
                    now_micros,
                    sessions: sessions.map(stands).collect(),
                    pending: pending.into(),
                    deadlines: None,
                });
                *new.insert(number)
            }
        };
        self.state = Some(state);
        state
    }

    pub(super) fn present(&mut self) -> &mut State {
        let state = self.state();
        &mut self.known.states[state as usize]
    }

    /// Forgets everything if it follows other rules now, or has become too much.
    pub(super) fn check_rules(&mut self) {
        let rules = self.db.fingerprint_rules();
        if self.rules != rules || self.known.len() > KEPT_MAX {
            self.catch_up();
            self.forget();
            for taken in &mut self.path {
                taken.state = None;
            }
        }
    }

    /// Forgets everything but the numbers of answers, which others remember.
    fn forget(&mut self) {
        self.known = Known {
            answers: std::mem::take(&mut self.known.answers),
            numbered: std::mem::take(&mut self.known.numbered),
            ..Known::default()
        };
        self.state = None;
        self.rules = self.db.fingerprint_rules();
        self.db.begin_footprint();
        let always = self.db.footprint();
        self.db.end_footprint();
        self.always = (always != Footprint::default()).then(|| Rc::new(always));
    }

    /// Carries something out, or knows what comes of it.
    pub(super) fn act(&mut self, act: Act) -> Outcome {
        self.steps.0 += 1;
        if self.gave_up {
            self.steps.1 += 1;
            return carry_out(self.at_once(), &act);
        }
        let key = (self.state(), act);
        let edge = self.known.from.get(&key).copied();
        let is_known =
            |at: &u32| !self.recording || self.known.edges[*at as usize].touches.is_some();
        let Some(at) = edge.filter(is_known) else {
            return self.carry_out(key.0, key.1);
        };
        self.step(at);
        let edge = &self.known.edges[at as usize];
        if self.recording {
            self.touched.extend(edge.touches.clone());
        }
        self.state = Some(edge.to);
        self.committed = self.committed.wrapping_add(edge.commits);
        let outcome = edge.outcome.clone();
        if cfg!(debug_assertions) && self.memory == Memory::On {
            self.verify(at);
        }
        outcome
    }

    /// Adds a step to the path that is not carried out yet.
    fn step(&mut self, edge: u32) {
        self.path.push(Taken {
            edge,
            state: self.state,
            committed: self.committed,
            sessions: self.sessions,
            mark: Mark(0),
        });
    }

    /// Sees that the server does what is remembered: the last step of the path.
    fn verify(&mut self, at: u32) {
        let last = self.path.pop().expect("a step was taken");
        self.catch_up();
        self.path.push(last);
        self.db.begin_footprint();
        self.catch_up();
        let footprint = self.db.footprint();
        self.db.end_footprint();
        let edge = &self.known.edges[at as usize];
        let state = &self.known.states[edge.to as usize];
        let act = &edge.act;
        if let Some(touches) = &edge.touches {
            assert_eq!(**touches, footprint, "{act:?} touches something else");
        }
        assert_eq!(
            state.fingerprint,
            self.db.fingerprint(),
            "{act:?} leaves another state"
        );
        assert_eq!(self.committed, self.db.committed_version(), "{act:?}");
        let mut pending = Vec::new();
        self.db.pending(&mut pending);
        assert_eq!(
            *state.pending, *pending,
            "behind {act:?} other things happen"
        );
    }

    /// Lets the server do something for the first time.
    fn carry_out(&mut self, from: u32, act: Act) -> Outcome {
        self.catch_up();
        // What is digested before the mark stays so when the step is undone.
        self.db.fingerprint();
        let before = self.committed;
        self.at_once();
        self.steps.1 += 1;
        let place = self.path.len() - 1;
        if self.recording {
            self.db.begin_footprint();
        }
        let outcome = match carry_out(&mut self.db, &act) {
            Outcome::Other(Progress::Done(answer))
                if answer.error().is_none() && self.known.answers.len() < NUMBERED_MAX =>
            {
                Outcome::Known(self.number(answer))
            }
            other => other,
        };
        let touches = self.recording.then(|| {
            let touches = Rc::new(self.db.footprint());
            self.db.end_footprint();
            self.touched.push(Rc::clone(&touches));
            touches
        });
        self.committed = self.db.committed_version();
        self.state = None;
        self.check_rules();
        let to = self.state();
        // Otherwise everything was forgotten.
        if self.path[place].state == Some(from) {
            let edge = self.known.edges.len() as u32;
            self.known.edges.push(Edge {
                act: act.clone(),
                outcome: outcome.clone(),
                touches,
                to,
                commits: self.committed.wrapping_sub(before),
            });
            self.known.from.insert((from, act), edge);
        }
        outcome
    }

    fn number(&mut self, answer: Answer) -> u32 {
        if let Some(number) = self.known.numbered.get(&answer) {
            return *number;
        }
        let number = self.known.answers.len() as u32;
        self.known.answers.push(answer.clone());
        self.known.numbered.insert(answer, number);
        number
    }

    /// Lets the server do something that is not remembered.
    pub(super) fn change<R>(&mut self, change: impl FnOnce(&mut BoxedEngine) -> R) -> R {
        self.catch_up();
        if self.knows() && self.recording {
            self.db.begin_footprint();
        }
        let changed = change(self.at_once());
        if self.knows() {
            if self.recording {
                self.touched.push(Rc::new(self.db.footprint()));
                self.db.end_footprint();
            }
            self.committed = self.db.committed_version();
            self.state = None;
            self.check_rules();
        }
        changed
    }

    /// Something that counts from now on, and is not undone.
    pub(super) fn rule<R>(&mut self, change: impl FnOnce(&mut BoxedEngine) -> R) -> R {
        let changed = change(self.catch_up());
        if self.knows() {
            self.check_rules();
        }
        changed
    }

    pub(super) fn ask(
        &mut self,
        query: StatementId,
        args: &[Value],
        finds: bool,
    ) -> Result<Vec<Row>, DbError> {
        let ask = |db: &mut BoxedEngine| match finds {
            true => db.find(query, args),
            false => db.query(query, args),
        };
        if !self.knows() {
            return ask(&mut self.db);
        }
        let question = (self.state(), query, Box::from(args), finds);
        if let Some((told, touches)) = self.known.told.get(&question)
            && (!self.recording || touches.is_some())
        {
            if self.recording {
                self.touched.extend(touches.clone());
            }
            return told.clone();
        }
        self.catch_up();
        if self.recording {
            self.db.begin_footprint();
        }
        let told = ask(&mut self.db);
        let touches = self.recording.then(|| {
            let touches = Rc::new(self.db.footprint());
            self.db.end_footprint();
            self.touched.push(Rc::clone(&touches));
            touches
        });
        self.check_rules();
        if self.state == Some(question.0) {
            self.known.told.insert(question, (told.clone(), touches));
        }
        told
    }

    pub(super) fn mark(&self) -> Mark {
        match self.is_on() {
            true => Mark(self.path.len()),
            false => self.db.mark(),
        }
    }

    pub(super) fn undo_to(&mut self, mark: Mark) {
        if !self.is_on() {
            return self.db.undo_to(mark);
        }
        let Some(first) = self.path.get(mark.0).copied() else {
            return;
        };
        if mark.0 < self.done {
            self.db.undo_to(first.mark);
            self.done = mark.0;
        }
        self.path.truncate(mark.0);
        self.state = first.state;
        self.committed = first.committed;
        self.sessions = first.sessions;
        self.judge();
    }
}

fn carry_out(db: &mut BoxedEngine, act: &Act) -> Outcome {
    match act {
        Act::Submit(session, request) => Outcome::Other(db.submit(*session, request)),
        Act::Internal(event) => Outcome::Other(db.internal(*event)),
        Act::Terminate(session) => {
            db.terminate(*session);
            Outcome::Nothing
        }
        Act::SetNow(now_micros) => {
            db.set_now_micros(*now_micros);
            Outcome::Nothing
        }
    }
}

/// Whether what was done came to the same as what is remembered.
fn same(done: &Outcome, known: &Outcome, answers: &[Answer]) -> bool {
    match (done, known) {
        (Outcome::Other(Progress::Done(answer)), Outcome::Known(number)) => {
            *answer == answers[*number as usize]
        }
        _ => done == known,
    }
}

/// What several steps have touched together.
pub(super) fn all_of(parts: &[Rc<Footprint>]) -> Footprint {
    let gather = |of: fn(&Footprint) -> &Vec<u64>| {
        let mut names: Vec<u64> = parts.iter().flat_map(|part| of(part)).copied().collect();
        names.sort_unstable();
        names.dedup();
        names
    };
    let writes = gather(|part| &part.writes);
    let mut reads = gather(|part| &part.reads);
    reads.retain(|name| writes.binary_search(name).is_err());
    Footprint { reads, writes }
}
