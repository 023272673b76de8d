//! Explains a run in words: why it violates a property, and how each step changes the locks.
//!
//! The explorer derives the [`Cause`] of a violation. This module only puts its facts into words, for
//! the terminal, JSON and HTML alike. If there are no facts, it says nothing.

mod locks;
mod pooler;
mod sentence;
mod snapshot;
mod table_locks;
mod upgrade;

use rowlock_model::cause::{Cause, Change, ChangeKind, Fact, LockFate, Pattern};
use rowlock_model::episodes::{ENQUEUE, rough_duration_text};
use rowlock_model::finding::Finding;
use rowlock_model::inspection::{RowVersion, Trace};
use rowlock_model::program::START_STEP;
use rowlock_model::schedule::{Loss, SessionId};
use rowlock_model::verdict::Violation;

use crate::blame::library_line;
use crate::finding;
use crate::frame::{EventKind, Frame, OutcomeDetail};
use crate::layout::duration;
use sentence::{code, error, list, phrase, session};

pub use locks::describe_locks;
#[cfg(feature = "html")]
pub(crate) use locks::{is_routine, wait_cycle};
pub use pooler::is_due_to_pooled_lock;
pub use sentence::{Phrase, Piece};
pub(crate) use snapshot::OldSnapshot;
pub(crate) use table_locks::has_table_wait;

/// Why a run violates its property. Both parts are empty if nothing could be derived.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Explanation {
    /// The headline, without a final period. It starts with the kind of finding, if there is one,
    /// and continues with the bug pattern and what it means in this run. An example is `Done twice.
    /// Check then act: worker-1 continued with data that was out of date`.
    pub headline: Option<Phrase>,
    /// The pattern that the explanation names.
    pub pattern: Option<Pattern>,
    /// The course of the run, in one sentence for each fact.
    pub sentences: Vec<Phrase>,
}

impl Explanation {
    /// Explains a counterexample.
    pub fn from_violation(violation: &Violation) -> Explanation {
        let frames = Frame::from_violation(violation);
        let trace = violation.trace.as_deref();
        Explanation::new(frames.iter().collect(), trace, violation.finding.as_ref())
    }

    pub(crate) fn new(
        frames: Vec<&Frame>,
        trace: Option<&Trace>,
        finding: Option<&Finding>,
    ) -> Explanation {
        let lead = finding.map(finding::headline);
        let is_whole = |trace: &&Trace| {
            let mut steps = trace.cause.facts.iter().flat_map(Fact::steps);
            steps.all(|step| step < frames.len())
        };
        let Some(trace) = trace.filter(is_whole) else {
            return Explanation {
                headline: lead.map(Phrase::from),
                ..Explanation::default()
            };
        };
        let narrator = Narrator {
            frames,
            trace,
            noun: finding::noun(finding),
        };
        let facts = trace.cause.facts.iter();
        // A timeout comes first, because the short form of a report may omit the last sentences.
        let mut sentences = Vec::from_iter(facts.clone().filter_map(|f| narrator.timeout(f)));
        sentences.extend(facts.filter_map(|f| narrator.sentence(f)));
        sentences.extend(narrator.faults());
        sentences.extend(narrator.old_snapshot());
        if finding::is_for_review(finding) {
            let pattern = possible_pattern(&trace.cause);
            sentences.extend(pattern.map(|pattern| {
                phrase![
                    "If this matters, the pattern to look up is \"",
                    pattern.name(),
                    "\"."
                ]
            }));
            return Explanation {
                headline: lead.map(Phrase::from),
                pattern,
                sentences,
            };
        }
        let headline = match (lead, narrator.headline(&trace.cause)) {
            (Some(lead), Some(pattern)) => Some(phrase![lead, ". ", pattern]),
            (lead, pattern) => pattern.or(lead.map(Phrase::from)),
        };
        Explanation {
            headline,
            pattern: trace.cause.pattern,
            sentences,
        }
    }
}

/// Returns the bug pattern to suggest for a run that is only for review, and so may be harmless.
/// Returns `None` unless a read is known to have missed a change.
///
/// The patterns "check then act" and "check then insert" are never suggested. They would claim that
/// the program relied on the read as a check, which only its author can know.
fn possible_pattern(cause: &Cause) -> Option<Pattern> {
    let has_stale_read = cause.facts.iter().any(|f| matches!(f, Fact::Missed { .. }));
    cause.pattern.filter(|pattern| {
        has_stale_read && !matches!(pattern, Pattern::CheckThenAct | Pattern::CheckThenInsert)
    })
}

/// Returns the label of a session.
pub(crate) fn label(trace: &Trace, id: SessionId) -> Option<&str> {
    let found = trace.sessions.iter().find(|(session, _)| *session == id);
    found.map(|(_, label)| label.as_str())
}

/// Returns the label of the process that owns a session, such as `worker` for `worker/2`.
pub(crate) fn process(label: &str) -> &str {
    label.split('/').next().unwrap_or(label)
}

/// Returns whether a run is an episode of workers. Such a run begins with the start of a program, apart
/// from clock advances and the steps in which the producer adds a backlog of jobs.
pub(crate) fn is_episode<'a>(frames: impl IntoIterator<Item = &'a Frame>) -> bool {
    let first = frames.into_iter().find(|frame| {
        !matches!(frame.kind, EventKind::Advance(_)) && process(&frame.actor) != ENQUEUE
    });
    first
        .is_some_and(|frame| frame.statement.is_none() && frame.step.as_deref() == Some(START_STEP))
}

/// Returns whether two entries of different states describe the same row version.
pub(crate) fn is_same_version(a: &RowVersion, b: &RowVersion) -> bool {
    a.row == b.row
        && a.location == b.location
        && a.xmin.as_ref().map(|xmin| &xmin.id) == b.xmin.as_ref().map(|xmin| &xmin.id)
        && a.values == b.values
}

/// Turns the facts that explain a violation into sentences. `frames` has the event of each step of
/// the run, and `trace` has the facts and the server's states.
struct Narrator<'a> {
    frames: Vec<&'a Frame>,
    trace: &'a Trace,
    /// The word for the problem in the run, such as `violation`.
    noun: &'static str,
}

fn step(index: usize) -> Phrase {
    phrase!["in ", Piece::Step(index + 1)]
}

/// Names a row by its key, as in ``the `account` row with `id = 1` ``.
fn row(table: &str, key: &[(String, String)]) -> Phrase {
    let parts = key
        .iter()
        .map(|(name, value)| code(&format!("{name} = {value}")));
    match key {
        [] => phrase!["a row of ", code(table)],
        _ => phrase!["the ", code(table), " row with ", list(parts)],
    }
}

/// Returns the verb for a change, between spaces.
fn verb(change: &Change) -> &'static str {
    match change.kind {
        ChangeKind::Insert => " inserted ",
        ChangeKind::Update => " updated ",
        ChangeKind::Delete => " deleted ",
    }
}

/// Like [`verb`], in the present tense.
fn present_verb(change: &Change) -> &'static str {
    match change.kind {
        ChangeKind::Insert => " inserts ",
        ChangeKind::Update => " updates ",
        ChangeKind::Delete => " deletes ",
    }
}

/// Describes a change as a verb phrase, with its step.
fn changed(change: &Change) -> Phrase {
    phrase![
        verb(change).trim_start(),
        row(&change.table, &change.key),
        " ",
        step(change.step)
    ]
}

/// Describes the write with which the session `writer` made the result of another session's read
/// (the check) stale. `is_between` is whether the write came after the check and before the
/// statement that relied on it. If not, the write is described as one that the check did not see.
pub(crate) fn interference(writer: &str, change: &Change, is_between: bool) -> Phrase {
    let what = match change.kind {
        // The key of a new row is usually generated and would mean nothing to the reader.
        ChangeKind::Insert => phrase![" inserts a row into ", code(&change.table)],
        _ => phrase![present_verb(change), row(&change.table, &change.key)],
    };
    if is_between {
        phrase![session(writer), " runs in between, and", what]
    } else {
        phrase!["unseen by this check, ", session(writer), what]
    }
}

/// Says that a process runs between two writes of another process, and so sees the first write but
/// not the second. `reader` is the label of the reading process, if it is known.
pub(crate) fn onlooker(reader: Option<&str>) -> Phrase {
    let what = " runs in between, and sees only the first write";
    match reader {
        Some(reader) => phrase![session(reader), what],
        None => phrase!["another process", what],
    }
}

impl Narrator<'_> {
    fn actor(&self, step: usize) -> Piece {
        session(&self.frames[step].actor)
    }

    fn headline(&self, cause: &Cause) -> Option<Phrase> {
        let pattern = cause.pattern?;
        // Find the step of the session that the headline is about, such as the one that missed a
        // change, lost its lease or failed.
        let first = cause.facts.iter().find_map(|fact| match fact {
            Fact::Missed { read: step, .. }
            | Fact::Preceded { read: step, .. }
            | Fact::Fault(step)
            | Fact::Discarded(step)
            | Fact::Failed(step)
            | Fact::Unmatched { step, .. }
            | Fact::Unchanged(step)
            | Fact::Reused { read: step, .. }
            | Fact::Skipped { read: step, .. }
            | Fact::Held {
                fate: LockFate::Refused(step),
                ..
            }
            | Fact::Held { taken: step, .. } => Some(*step),
            Fact::Expired { claim: change, .. } | Fact::Cascaded { change, .. } => {
                Some(change.step)
            }
            Fact::Overwrote { change, .. } if pattern == Pattern::BlindWrite => Some(change.step),
            _ => None,
        });
        let about = |text: &str| first.map(|step| phrase![self.actor(step), text]);
        let meaning = match pattern {
            Pattern::LostUpdate => about(" overwrote a change that it had not seen")?,
            Pattern::CheckThenInsert => about(" checked for rows and missed a concurrent write")?,
            Pattern::WriteSkew => "each process changed data that another had read".into(),
            Pattern::ReadSkew => about(" saw only a part of the changes of another process")?,
            Pattern::CheckThenAct if matches!(cause.facts[..], [Fact::Preceded { .. }, ..]) => {
                about(" relied on data that another process was about to change")?
            }
            Pattern::CheckThenAct => about(" continued with data that was out of date")?,
            Pattern::SerializationFailure => {
                about(" was stopped by a conflict with a concurrent transaction")?
            }
            Pattern::DirtyRead => "a change was read before it was committed".into(),
            Pattern::LockQueue => self.queue_headline(cause)?,
            Pattern::LockOrder => self
                .table_order_headline(cause)
                .or_else(|| self.index_build_headline(cause))
                .unwrap_or_else(|| "each session holds a lock that another waits for".into()),
            Pattern::LockUpgrade if matches!(cause.facts[..], [Fact::NotUpgraded { .. }, ..]) => {
                about(" began its transaction with a read, and then could not write")?
            }
            Pattern::JournalSwitch => about(" needed exclusive access to the database file")?,
            Pattern::TableChanged => {
                about(" was in a transaction that began before the schema change")?
            }
            Pattern::LockUpgrade => "a lock that is already held cannot be made stronger".into(),
            Pattern::GapLock => "an insert deadlocks on a locked gap between rows".into(),
            Pattern::ExpiredLease => about(" lost its claim when the time ran out")?,
            Pattern::CrashBetweenEffects => about(" did only a part of its work")?,
            Pattern::LostReply if matches!(cause.facts[..], [Fact::Discarded(_), ..]) => {
                about(" stopped waiting for a statement that still took effect")?
            }
            Pattern::LostReply => about(" saw an error for a statement that took effect")?,
            Pattern::StaleRead => {
                about(" did not see a change that another process had already made")?
            }
            Pattern::BlindWrite => about(" overwrote a change without checking for it")?,
            Pattern::UnmatchedWrite => about(" no longer found the row that it meant to change")?,
            Pattern::UnchangedRow => about(" got 0 affected rows for a row that exists")?,
            Pattern::ReusedId => about(" changed a new row that has the ID of a deleted one")?,
            Pattern::Cascade => about(" also changed the rows that refer to a row")?,
            Pattern::PartialCommit => about(" committed although a statement had failed")?,
            Pattern::LockNotAvailable => about(" did not get a lock that another session held")?,
            Pattern::LostLock => about(" lost a lock that it had not released")?,
            Pattern::LockTakenTwice => self
                .shared_lock_headline()
                .or_else(|| about(" got a lock that its connection already held"))?,
        };
        let (initial, rest) = pattern.name().split_at(1);
        let name = format!("{}{rest}: ", initial.to_uppercase());
        let anomaly = cause
            .anomaly
            .as_ref()
            .map_or(String::new(), |name| format!(" ({name})"));
        Some(phrase![name.as_str(), meaning, anomaly.as_str()])
    }

    /// Says that a session read the table of `change` in the steps `reads`.
    fn reading(&self, reads: &[usize], change: &Change) -> Option<Phrase> {
        let steps = list(reads.iter().map(|read| step(*read)));
        Some(phrase![
            self.actor(*reads.last()?),
            " read ",
            code(&change.table),
            " ",
            steps
        ])
    }

    fn sentence(&self, fact: &Fact) -> Option<Phrase> {
        let by_author = |change: &Change| phrase![self.actor(change.step), " ", changed(change)];
        let clause = match fact {
            Fact::Missed {
                read,
                earlier_reads,
                change,
            } => {
                let relation = if *read < change.step {
                    ", before "
                } else {
                    " and did not see that "
                };
                let reads = [&earlier_reads[..], &[*read]].concat();
                phrase![self.reading(&reads, change)?, relation, by_author(change)]
            }
            Fact::Preceded {
                read,
                other_read,
                change,
            } => self.preceded(*read, *other_read, change)?,
            // In a stale read, this fact is present only if the query missed one row but saw
            // another that has a larger generated key.
            Fact::Saw { change, .. } if self.trace.cause.pattern == Some(Pattern::StaleRead) => {
                phrase![
                    "The query did see that ",
                    by_author(change),
                    ". Keys are assigned before commit, so a larger key can become visible first"
                ]
            }
            Fact::Saw { read, change } => {
                phrase![
                    self.reading(&[*read], change)?,
                    " and saw that ",
                    by_author(change)
                ]
            }
            Fact::Overwrote {
                earlier,
                change,
                lost,
            } => {
                let author = self.actor(*earlier);
                let relation = match &lost[..] {
                    [] => phrase![", after ", author, " had changed it "],
                    _ => {
                        let columns = list(lost.iter().map(|column| code(column)));
                        phrase![", overwriting the ", columns, " that ", author, " set "]
                    }
                };
                phrase![by_author(change), relation, step(*earlier)]
            }
            Fact::Failed(at) => {
                let outcome = self.frames[*at].outcome.as_ref()?;
                let what = match outcome.detail {
                    OutcomeDetail::Deadlock => " was chosen as the deadlock victim ".into(),
                    _ => phrase![" got ", error(&outcome.text), " "],
                };
                phrase![self.actor(*at), what, step(*at)]
            }
            Fact::Wrote(changes) => {
                phrase!["The ", self.noun, " occurred after ", self.writes(changes)]
            }
            Fact::Waits { .. } => self.table_wait(fact).or_else(|| self.wait(fact))?,
            // Workers that never exit sleep between their polls, so the clock advances many times.
            // The sentence gives the total time instead of blaming a single advance.
            Fact::Expired {
                claim, takeover, ..
            } if is_episode(self.frames.iter().copied()) => phrase![
                by_author(claim),
                ". Its deadline passed, and ",
                self.takeover(claim.step, *takeover),
                self.time_between(claim.step, *takeover).as_str(),
                " later, ",
                step(*takeover)
            ],
            Fact::Expired {
                claim,
                advance,
                takeover,
            } => phrase![
                by_author(claim),
                ". Its deadline passed when ",
                self.fault(*advance)?,
                ", and ",
                self.takeover(claim.step, *takeover),
                step(*takeover)
            ],
            Fact::Held { .. } => self.held(fact)?,
            Fact::NotUpgraded {
                read,
                write,
                obstacle,
            } => self.not_upgraded(*read, *write, *obstacle),
            _ => self.result(fact)?,
        };
        Some(phrase![clause, "."])
    }

    /// Lists writes in clauses. The rows that one statement changed in a table are only counted.
    /// Consecutive statements that changed one row in the same way share a clause, as in `the row
    /// was updated by A in step 1 and by B in step 3`.
    fn writes(&self, changes: &[Change]) -> Phrase {
        let statements: Vec<&[Change]> = changes
            .chunk_by(|a, b| (a.step, a.kind, &a.table) == (b.step, b.kind, &b.table))
            .collect();
        let groups = statements.chunk_by(|a, b| match (*a, *b) {
            // Rows that have no key may be different rows.
            ([a], [b]) => {
                !a.key.is_empty() && (a.kind, &a.table, &a.key) == (b.kind, &b.table, &b.key)
            }
            _ => false,
        });
        let clauses = groups.map(|group| {
            let first = &group[0][0];
            let author = self.actor(first.step);
            match (group.len(), group[0].len()) {
                (1, 1) => phrase![author, " ", changed(first)],
                (1, rows) => {
                    let count = format!("{rows} rows of ");
                    let what = phrase![verb(first), count.as_str(), code(&first.table)];
                    phrase![author, what, " ", step(first.step)]
                }
                _ => {
                    let steps = group.iter().map(|rows| rows[0].step);
                    let authors = steps.map(|at| phrase!["by ", self.actor(at), " ", step(at)]);
                    let object = row(&first.table, &first.key);
                    phrase![object, " was", verb(first), list(authors)]
                }
            }
        });
        list(clauses)
    }

    /// Says who took the row of a [`Fact::Expired`], given the steps of its two writes.
    fn takeover(&self, claim: usize, takeover: usize) -> Phrase {
        let is_own = process(&self.frames[claim].actor) == process(&self.frames[takeover].actor);
        let action = if is_own {
            " claimed the row again "
        } else {
            " took over the row "
        };
        phrase![self.actor(takeover), action]
    }

    /// Describes a [`Fact::Preceded`]: step `read` read a row before another process made `change`
    /// to it, and the violation would not occur if the read came after the change. `other_read` is
    /// the step in which that other process read the same row, if it did.
    fn preceded(&self, read: usize, other_read: Option<usize>, change: &Change) -> Option<Phrase> {
        let reader = self.actor(read);
        let writer = self.actor(change.step);
        let object = row(&change.table, &change.key);
        let verb = present_verb(change);
        let (reads, object) = match other_read {
            Some(other) if change.kind != ChangeKind::Insert => {
                let object = match change.key[..] {
                    [] => phrase!["the same row of ", code(&change.table)],
                    _ => object,
                };
                let how = if self.has_no_row_lock(other) && self.has_no_row_lock(read) {
                    " without keeping it locked, "
                } else {
                    ", "
                };
                let both = phrase![writer.clone(), " and ", reader.clone(), " both read "];
                let steps = list([other, read].into_iter().map(step));
                (phrase![both, object, how, steps], Phrase::from("it"))
            }
            _ => {
                let too = other_read.map(|at| phrase![", as ", writer.clone(), " did ", step(at)]);
                let reads = phrase![self.reading(&[read], change)?, too.unwrap_or_default()];
                (reads, object)
            }
        };
        let later = phrase![writer, verb, object, " only later. If "];
        let remedy = phrase![" reads after that, the ", self.noun, " does not occur"];
        Some(phrase![reads, ". ", later, reader, remedy])
    }

    /// Returns whether the session of a step is known to hold no lock on any row after it.
    fn has_no_row_lock(&self, step: usize) -> bool {
        let is_own = |id| label(self.trace, id) == Some(&*self.frames[step].actor);
        self.trace.states.get(step + 1).is_some_and(|state| {
            let mut own = state.locks.iter().filter(|l| l.session.is_some_and(is_own));
            own.all(|lock| lock.range.is_none() && !matches!(&*lock.kind, "row" | "database"))
        })
    }

    /// Describes a fact that explains the result or the effect of a single statement, such as why
    /// an `UPDATE` affected no row. Returns `None` for other facts.
    fn result(&self, fact: &Fact) -> Option<Phrase> {
        let by_author = |change: &Change| phrase![self.actor(change.step), " ", changed(change)];
        let statement = |at: usize| phrase!["The statement of ", self.actor(at), " ", step(at)];
        Some(match fact {
            Fact::Discarded(at) => phrase![
                statement(*at),
                " took effect, but its result was discarded: the client had stopped waiting for it"
            ],
            Fact::Invisible { commit: None, .. } => "That change was not yet committed".into(),
            Fact::Invisible {
                commit: Some(commit),
                ..
            } => phrase![
                "That change was committed ",
                step(*commit),
                ", but the query used an older snapshot"
            ],
            Fact::Unmatched { step: at, change } => {
                let cause = if self.actor(*at) == self.actor(change.step) {
                    phrase!["its own change ", step(change.step)]
                } else {
                    by_author(change)
                };
                let what = " affected no row: its condition no longer matched after ";
                phrase![statement(*at), what, cause]
            }
            Fact::Unchanged(at) => phrase![
                statement(*at),
                " matched a row but changed no value, and the server counts only changed rows"
            ],
            Fact::Reused {
                read,
                changes: [deleted, inserted, change],
            } => phrase![
                self.reading(&[*read], deleted)?,
                ", before ",
                by_author(deleted),
                ". ",
                self.actor(inserted.step),
                " inserted a new row with the same key ",
                step(inserted.step),
                ", which ",
                self.actor(change.step),
                verb(change),
                step(change.step)
            ],
            Fact::Cascaded { change, parent } => {
                let action = match change.kind {
                    ChangeKind::Delete => code("ON DELETE CASCADE").into(),
                    ChangeKind::Insert | ChangeKind::Update => Phrase::from("the action"),
                };
                let what = phrase![verb(change), row(&change.table, &change.key)];
                let how = phrase![action, " of its foreign key to ", code(parent)];
                phrase![statement(change.step), " also", what, ", through ", how]
            }
            Fact::Rebuilt {
                snapshot,
                change,
                table,
            } => phrase![
                "The transaction of ",
                self.actor(*snapshot),
                " took its snapshot of the database ",
                step(*snapshot),
                ", before ",
                self.actor(*change),
                " built a new copy or index of ",
                code(table),
                " ",
                step(*change),
                ". A transaction cannot use a table or an index that is newer than its snapshot, and must be retried"
            ],
            Fact::Committed(at) => phrase![
                "Only that statement was undone, and ",
                self.actor(*at),
                " committed the earlier ones ",
                step(*at)
            ],
            Fact::Skipped { read, table, taken } => phrase![
                statement(*read),
                " skipped rows of ",
                code(table),
                " that ",
                self.actor(*taken),
                " had locked ",
                step(*taken)
            ],
            _ => return None,
        })
    }

    fn held(&self, fact: &Fact) -> Option<Phrase> {
        let &Fact::Held {
            state: index,
            lock,
            taken,
            fate,
        } = fact
        else {
            return None;
        };
        let state = self.trace.states.get(index)?;
        let object = locks::named_target(state, state.locks.get(lock)?, false);
        let fate = self.pooled_lock_fate(fact).unwrap_or_else(|| match fate {
            LockFate::Kept => ", and never released it".into(),
            // If the fact refers to a state after the second acquisition, that is the state after a
            // release which left the lock held.
            LockFate::Retaken(at) if index > at => phrase![
                " and again ",
                step(at),
                ". A lock must be released as often as it was taken, so it was still held after the release ",
                step(index - 1)
            ],
            LockFate::Retaken(at) => phrase![
                " and again ",
                step(at),
                ". A connection is never blocked by a lock that it already holds"
            ],
            LockFate::Refused(at) => {
                phrase![", so ", self.actor(at), " did not get it ", step(at)]
            }
            LockFate::Lost { step: at, next } => {
                let next = next.map(|at| phrase![", and ", self.actor(at), " took it ", step(at)]);
                let released = phrase![". The server released the lock ", step(at)];
                phrase![released, next.unwrap_or_default()]
            }
        });
        let holder = self.actor(taken);
        Some(phrase![holder, " locked ", object, " ", step(taken), fate])
    }

    fn wait(&self, fact: &Fact) -> Option<Phrase> {
        let wait = self.trace.wait(fact)?;
        let state = wait.state;
        let blocker = locks::who(self.trace, wait.blocker);
        let waited = phrase![self.actor(wait.step), " waited ", step(wait.step)];
        let is_insert = locks::is_inserting(state, wait.waiter);
        let Some((taken, lock)) = wait.taken.zip(wait.obstacle) else {
            let relation = if locks::is_behind(state, wait.waiter, wait.blocker) {
                ", whose request for a lock was ahead in the queue"
            } else {
                ""
            };
            return Some(phrase![waited, " for ", blocker, relation]);
        };
        if lock.kind == "virtualxid" {
            let transaction = phrase!["the transaction or statement that ", blocker, " had begun "];
            return Some(phrase![
                waited,
                " for the end of ",
                transaction,
                step(taken),
                ". The concurrent creation of an index waits for the writers of its table and for \
                 older snapshots, which even a blocked statement holds. A concurrent drop waits for \
                 all users of the table"
            ]);
        }
        let object = locks::named_target(state, lock, is_insert);
        let purpose = if is_insert {
            " to insert into "
        } else {
            " for "
        };
        let outcome = self.frames[taken].outcome.as_ref();
        let remark = if outcome.is_some_and(|o| is_insert && o.detail == OutcomeDetail::NoRows) {
            " with a query that matched no row"
        } else {
            ""
        };
        let holder = phrase![", which ", blocker, " had locked ", step(taken), remark];
        Some(phrase![waited, purpose, object, holder])
    }

    /// Returns roughly by how much the clock advanced between two steps.
    fn time_between(&self, first: usize, last: usize) -> String {
        let advances = self.frames[first..last]
            .iter()
            .map(|frame| match frame.kind {
                EventKind::Advance(micros) => micros.unsigned_abs(),
                _ => 0,
            });
        rough_duration_text(advances.sum::<u64>() / 1_000)
    }

    /// Describes a [`Fact::Fault`] whose step is an ordinary request, which its program has given up on.
    fn timeout(&self, fact: &Fact) -> Option<Phrase> {
        let &Fact::Fault(at) = fact else {
            return None;
        };
        let frame = self.frames[at];
        let place = frame.stack.first().map(|call| match library_line(call) {
            Some(line) => format!(" ({line})"),
            None => format!(" ({call})"),
        });
        (frame.kind == EventKind::Step).then(|| {
            phrase![
                "The request of ",
                self.actor(at),
                " ",
                step(at),
                place.unwrap_or_default().as_str(),
                " probably timed out or was canceled: a timer of the program fired before the reply, \
                 and the program did not continue as it does after a prompt reply."
            ]
        })
    }

    /// Lists the faults and the clock advances.
    fn faults(&self) -> Option<Phrase> {
        let faults = self.trace.cause.facts.iter().filter_map(|fact| match fact {
            Fact::Fault(at) => self.fault(*at),
            _ => None,
        });
        let faults: Vec<Phrase> = faults.collect();
        (!faults.is_empty()).then(|| phrase!["In this run, ", list(faults), "."])
    }

    fn fault(&self, at: usize) -> Option<Phrase> {
        let actor = self.actor(at);
        let what = match self.frames[at].kind {
            EventKind::Crash => phrase![actor, " crashed"],
            EventKind::Kill => phrase!["the server terminated the session of ", actor],
            EventKind::Cancel => phrase!["a task of ", actor, " was canceled"],
            EventKind::Expire => phrase!["a timeout expired for ", actor],
            EventKind::Lose(Loss::ReplyLost) => {
                phrase![actor, " lost the reply to a statement that took effect"]
            }
            EventKind::Lose(_) => phrase![actor, " lost its connection"],
            EventKind::Advance(micros) => {
                phrase!["the clock advanced by ", duration(micros).as_str()]
            }
            _ => return None,
        };
        Some(phrase![what, " ", step(at)])
    }
}

#[cfg(test)]
mod tests;
