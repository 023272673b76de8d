//! Is what was committed equal to a serial run? Asked of every run, without anybody saying what the
//! program is about.
//!
//! Along a path, each process keeps the *log* of its committed transactions: the statements with
//! their answers. When nothing is left to do, the logs are run again, on a copy of the initial
//! database, transaction by transaction, in every order that keeps each process's own: one of them has
//! to give every statement the answer that it had, and the same rows in the end. What was rolled back
//! is left out.
//!
//! What a run has committed is not a function of the state that it leads to. So logs are part of the
//! explored state: two runs are told apart as long as they were answered differently, and no answer is
//! lost. Within a log the order is the process's own, and logs of different processes are side by
//! side; so steps that commute lead to the same logs, and the other reductions go on working.
//! Exchanging identical workers is switched off.
//!
//! Answers are compared as sets of rows: order without `ORDER BY` is left open by SQL. Each statement
//! runs again at the time at which it ran, with the random values and the server connection that it had.
//!
//! The server tells where transactions end. A log cannot be cut inside of a request, so the transactions of a script
//! or of a chain stay together. If that has a serial order, there is one; if not, nothing is known.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::hash::Hash;

use rowlock_engine::database::BoxedEngine;
use rowlock_model::ErrorClass;
use rowlock_model::schedule::SessionId;
use rustc_hash::FxHashMap;

use super::serial_order::{Logged, Orders, contents};
use crate::state::global::{Flaw, World, open_session};
use crate::state::hash::mix;
use rowlock_engine::database::{Answer, Progress, Request};
use rowlock_engine::trace::{Chance, Detail, Trace};
use rowlock_engine::world::Digest;

/// The name of the property.
pub(crate) const NAME: &str = rowlock_model::Guarantee::Serializable.name();

/// A log; 0 is the empty one.
type LogId = u32;

/// One statement of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Step {
    pub(crate) request: u32,
    pub(crate) answer: u32,
    /// When it began, and when it was answered.
    pub(crate) start_micros: i64,
    pub(crate) end_micros: i64,
    pub(crate) chance: Chance,
}

/// What a session has done that nobody comes between in a serial run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Transaction {
    pub(crate) session: SessionId,
    steps: LogId,
    /// It is more than one transaction, or a part of it is missing.
    is_inexact: bool,
    /// The session ends behind it.
    pub(crate) closes: bool,
}

/// What a session has done in its open transaction, and what it is at.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Open {
    log: LogId,
    /// The request under way, and 1.
    flight: u32,
    /// When that began; the server has it in its own state.
    start_micros: i64,
    chance: Chance,
    /// How transactions have ended since the log began.
    ends: Ends,
    /// Its last transaction has left it with locks.
    keeps_locks: bool,
}

/// Ends of transactions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Ends {
    committed: bool,
    rolled_back: bool,
    /// See [`Transaction::is_inexact`].
    is_inexact: bool,
}

impl Ends {
    fn add(&mut self, commits: bool) {
        self.is_inexact |= self.committed || self.rolled_back;
        self.committed |= commits;
        self.rolled_back |= !commits;
    }
}

enum Old {
    Line(usize, Open),
    Process(usize, LogId),
}

/// Things by number.
#[derive(Debug)]
struct Numbers<T> {
    list: Vec<T>,
    numbers: FxHashMap<T, u32>,
}

impl<T: Clone + Eq + Hash> Numbers<T> {
    fn new() -> Numbers<T> {
        Numbers {
            list: Vec::new(),
            numbers: FxHashMap::default(),
        }
    }

    fn number(&mut self, thing: T) -> u32 {
        if let Some(known) = self.numbers.get(&thing) {
            return *known;
        }
        let number = self.list.len() as u32;
        self.list.push(thing.clone());
        self.numbers.insert(thing, number);
        number
    }
}

/// The logs of all processes.
pub(crate) struct Serial {
    /// The database before anything happened, with the sessions open.
    start: BoxedEngine,
    requests: Numbers<Request>,
    answers: Numbers<Answer>,
    /// Statements after others: numbered from 1.
    steps: Numbers<(LogId, Step)>,
    /// Transactions after others: numbered from 1.
    transactions: Numbers<(LogId, Transaction)>,
    lines: Vec<Open>,
    processes: Vec<LogId>,
    journal: Vec<Old>,
    hash: u128,
    /// What became of outcomes that were judged before.
    judged: FxHashMap<(Vec<LogId>, u128), Option<String>>,
    /// The line that the present step has answered, and how.
    answered: Option<(usize, Answer)>,
}

const LINE: u64 = 0x7365_7231;
const PROCESS: u64 = 0x7365_7232;

impl Open {
    fn hash(self, at: usize) -> u128 {
        let known = |open: Open| (open.log, open.chance, open.ends, open.keeps_locks);
        if known(self) == known(Open::default()) {
            return 0;
        }
        let mut digest = Digest::new(LINE);
        (at, known(self)).hash(&mut digest);
        digest.finish128()
    }
}

fn process_hash(at: usize, log: LogId) -> u128 {
    match log {
        0 => 0,
        log => mix(PROCESS, at as u64, log.into()),
    }
}

impl Serial {
    pub(crate) fn new(start: BoxedEngine, processes: usize) -> Serial {
        Serial {
            start,
            requests: Numbers::new(),
            answers: Numbers::new(),
            steps: Numbers::new(),
            transactions: Numbers::new(),
            lines: Vec::new(),
            processes: vec![0; processes],
            journal: Vec::new(),
            hash: 0,
            judged: FxHashMap::default(),
            answered: None,
        }
    }
}

impl Serial {
    pub(crate) fn mark(&self) -> usize {
        self.journal.len()
    }

    pub(crate) fn undo_to(&mut self, mark: usize) {
        while self.journal.len() > mark {
            match self.journal.pop() {
                Some(Old::Line(at, old)) => self.put_line(at, old),
                Some(Old::Process(at, old)) => self.put_process(at, old),
                None => break,
            }
        }
    }

    pub(crate) fn hash(&self) -> u128 {
        self.hash
    }

    /// How many numbers were given out that the hash depends on.
    pub(crate) fn numbered(&self) -> usize {
        self.requests.list.len()
            + self.answers.list.len()
            + self.steps.list.len()
            + self.transactions.list.len()
    }

    fn put_line(&mut self, at: usize, new: Open) {
        let old = std::mem::replace(&mut self.lines[at], new);
        self.hash = self.hash.wrapping_sub(old.hash(at));
        self.hash = self.hash.wrapping_add(new.hash(at));
    }

    fn put_process(&mut self, at: usize, new: LogId) {
        let old = std::mem::replace(&mut self.processes[at], new);
        self.hash = self.hash.wrapping_sub(process_hash(at, old));
        self.hash = self.hash.wrapping_add(process_hash(at, new));
    }

    fn set_line(&mut self, at: usize, new: Open) {
        if self.lines.len() <= at {
            self.lines.resize(at + 1, Open::default());
        }
        if self.lines[at] != new {
            self.journal.push(Old::Line(at, self.lines[at]));
            self.put_line(at, new);
        }
    }

    fn set_process(&mut self, at: usize, new: LogId) {
        self.journal.push(Old::Process(at, self.processes[at]));
        self.put_process(at, new);
    }

    fn line(&self, at: usize) -> Open {
        self.lines.get(at).copied().unwrap_or_default()
    }

    /// A session is given a request.
    pub(crate) fn sent(&mut self, line: usize, request: &Request, start_micros: i64) {
        let flight = self.requests.number(request.clone()) + 1;
        let old = self.line(line);
        self.set_line(
            line,
            Open {
                flight,
                start_micros,
                ..old
            },
        );
    }

    /// The things of a list in the order in which they came, given the number of the last one.
    fn in_order<T: Copy>(list: &[(LogId, T)], mut last: LogId) -> Vec<T> {
        let mut found = Vec::new();
        while last > 0 {
            let (before, thing) = list[last as usize - 1];
            found.push(thing);
            last = before;
        }
        found.reverse();
        found
    }
}

/// Whether a request was refused for the sake of somebody else: alone, it would not be.
fn is_refused(answer: &Answer) -> bool {
    answer.error().is_some_and(|error| {
        matches!(
            error.class,
            ErrorClass::Serialization
                | ErrorClass::Deadlock
                | ErrorClass::Contention
                | ErrorClass::Cancelled
                | ErrorClass::TransactionAborted
                | ErrorClass::ConnectionLost
        )
    })
}

fn not_modelled(what: &str) -> Flaw {
    Flaw::not_modelled(format!("the guarantee `{NAME}` with {what}"))
}

const INEXACT: &str =
    "a script or a chain of transactions, in a run that has no serial order if they stay together";

impl World {
    /// Keeps the logs of committed transactions from now on. The processes have not begun yet.
    pub(crate) fn keep_logs(&mut self) {
        let start = self.db.clone();
        self.serial = Some(Box::new(Serial::new(start, self.actors.len())));
        self.detail = self.detail.max(Detail::Transactions);
    }

    /// The server has gone on with the request of a session.
    pub(crate) fn note_progress(&mut self, line: usize, progress: &Progress) {
        if let (Some(serial), Progress::Done(answer)) = (&mut self.serial, progress) {
            serial.answered = Some((line, answer.clone()));
        }
    }

    /// After a step: takes over what it has answered, and which transactions and sessions it has ended.
    pub(crate) fn extend_logs(&mut self) -> Result<(), Flaw> {
        let Some(mut serial) = self.serial.take() else {
            return Ok(());
        };
        let mut answered = serial.answered.take();
        let extended = (0..self.lines.len()).try_for_each(|at| {
            let mut open = serial.line(at);
            self.log_traces(&mut serial, at, &mut open)?;
            if let Some((_, answer)) = answered.take_if(|(line, _)| *line == at) {
                self.log_answer(&mut serial, at, &mut open, answer);
            }
            if self.db.is_gone(self.server_id(at)) {
                self.log_end(&mut serial, at, std::mem::take(&mut open))?;
            }
            serial.set_line(at, open);
            Ok(())
        });
        self.serial = Some(serial);
        extended
    }

    fn log_traces(&self, serial: &mut Serial, at: usize, open: &mut Open) -> Result<(), Flaw> {
        let server = self.server_id(at);
        let request = open
            .flight
            .checked_sub(1)
            .map(|number| &serial.requests.list[number as usize]);
        let mut is_ahead = match request {
            Some(Request::Batch(text)) => !text.trim().trim_end_matches(';').contains(';'),
            _ => true,
        };
        for (_, trace) in self.traces.iter().filter(|(of, _)| *of == server) {
            match trace {
                Trace::Committed(_) => open.ends.add(true),
                Trace::RolledBack => open.ends.add(false),
                Trace::Implicit if std::mem::take(&mut is_ahead) && open.log != 0 => {
                    self.log_commit(serial, at, open, false);
                }
                Trace::Prepared(_) => return Err(not_modelled("PREPARE TRANSACTION")),
                Trace::Began(micros) => open.start_micros = *micros,
                Trace::Routed(backend) => open.chance.backend = Some(*backend),
                Trace::Draws(drawn) => open.chance.drawn = open.chance.drawn.or(Some(*drawn)),
                _ => {}
            }
        }
        Ok(())
    }

    fn log_answer(&self, serial: &mut Serial, at: usize, open: &mut Open, answer: Answer) {
        let Some(request) = std::mem::take(&mut open.flight).checked_sub(1) else {
            return;
        };
        let server = self.server_id(at);
        let is_there = !self.db.is_gone(server);
        let chance = std::mem::take(&mut open.chance);
        let is_undone = open.ends.rolled_back || answer.error().is_some();
        let is_in_part = matches!(&answer, Answer::Batch(Ok(batch)) if !batch.replies.is_empty());
        open.ends.is_inexact |= is_refused(&answer) && is_in_part;
        if !is_refused(&answer) || is_in_part {
            let step = Step {
                request,
                answer: serial.answers.number(answer),
                start_micros: open.start_micros,
                end_micros: self.db.now_micros(),
                chance,
            };
            open.log = serial.steps.number((open.log, step)) + 1;
        }
        if is_there && self.db.has_transaction(server) {
            return;
        }
        if open.ends.committed || !is_undone {
            self.log_commit(serial, at, open, false);
        }
        *open = Open {
            keeps_locks: match is_there {
                true => !self.db.leftovers(server).is_empty(),
                false => open.keeps_locks,
            },
            ..Open::default()
        };
    }

    /// The log of a session goes into that of its process.
    fn log_commit(&self, serial: &mut Serial, at: usize, open: &mut Open, closes: bool) {
        let process = usize::from(self.lines[at].process);
        let transaction = Transaction {
            session: self.server_id(at),
            steps: std::mem::take(&mut open.log),
            is_inexact: std::mem::take(&mut open.ends).is_inexact,
            closes,
        };
        let before = serial.processes[process];
        let after = serial.transactions.number((before, transaction)) + 1;
        serial.set_process(process, after);
    }

    /// A session is gone: with it goes what it has not committed, and its locks.
    fn log_end(&self, serial: &mut Serial, at: usize, mut open: Open) -> Result<(), Flaw> {
        if open.ends.committed && open.flight != 0 {
            return Err(not_modelled(INEXACT));
        }
        if open.ends.committed {
            self.log_commit(serial, at, &mut open, true);
        } else if open.keeps_locks {
            self.log_commit(serial, at, &mut Open::default(), true);
        }
        Ok(())
    }

    /// Whether the run that led here is equal to a serial one; nothing is left to do.
    pub(crate) fn judge_serial(&mut self) -> Result<(), Flaw> {
        let Some(mut serial) = self.serial.take() else {
            return Ok(());
        };
        let judged = self.judge_with(&mut serial);
        self.serial = Some(serial);
        match judged? {
            None => Ok(()),
            Some(detail) => Err(Flaw::Violation {
                property: NAME.to_owned(),
                detail,
            }),
        }
    }

    fn judge_with(&mut self, serial: &mut Serial) -> Result<Option<String>, Flaw> {
        if serial.lines.iter().any(|open| open.ends.committed) {
            return Err(not_modelled(
                "a script or a chain of transactions that does not end",
            ));
        }
        let rows = contents(&mut self.db)?;
        let mut digest = Digest::new(LINE);
        rows.hash(&mut digest);
        let key = (serial.processes.clone(), digest.finish128());
        if let Some(known) = serial.judged.get(&key) {
            return Ok(known.clone());
        }
        let logs = serial.processes.iter().map(|log| {
            let transactions = Serial::in_order(&serial.transactions.list, *log);
            transactions
                .into_iter()
                .map(|t| (t, Serial::in_order(&serial.steps.list, t.steps)))
                .collect()
        });
        let logs: Vec<Vec<Logged>> = logs.collect();
        let count = logs.iter().flatten().filter(|(t, _)| t.steps != 0).count();
        let mark = serial.start.mark();
        // Sessions that were opened on the way get the same numbers in the copy.
        let first: usize = self.actors.iter().map(|actor| actor.sessions).sum();
        for line in &self.lines[first..] {
            let actor = &self.actors[usize::from(line.process)];
            open_session(&mut serial.start, actor, line.local)?;
        }
        let mut orders = Orders {
            logs: &logs,
            requests: &serial.requests.list,
            answers: &serial.answers.list,
            texts: &self.db,
            db: &mut serial.start,
            rows: &rows,
            known: BTreeSet::new(),
            answered: None,
            order: Vec::new(),
            last: None,
        };
        let commits = serial.journal.iter().filter_map(|old| match old {
            Old::Process(process, _) => Some(*process),
            Old::Line(..) => None,
        });
        let found = orders.fits(commits)? || orders.search(&mut vec![0; logs.len()])?;
        let (answered, last) = (orders.answered.take(), orders.last.take());
        serial.start.undo_to(mark);
        if !found && logs.iter().flatten().any(|(t, _)| t.is_inexact) {
            return Err(not_modelled(INEXACT));
        }
        let detail = (!found).then(|| self.explain(count, answered, last));
        serial.judged.insert(key, detail.clone());
        Ok(detail)
    }

    fn explain(
        &self,
        count: usize,
        answered: Option<(Vec<usize>, String)>,
        last: Option<(Vec<usize>, String)>,
    ) -> String {
        let names = |order: &[usize]| {
            let names = order.iter().map(|process| &*self.actors[*process].name);
            names.collect::<Vec<_>>().join(", ")
        };
        let mut text = format!("no serial order of the {count} committed transactions ");
        let _ = match (answered, last) {
            (Some((order, rows)), _) => write!(
                text,
                "leaves the same rows; in the order {} everybody is answered the same, and there are {rows}",
                names(&order)
            ),
            (None, Some((order, answer))) => write!(
                text,
                "gives the same answers; in the order {} {answer}",
                names(&order)
            ),
            (None, None) => write!(text, "gives the same answers"),
        };
        text
    }
}
