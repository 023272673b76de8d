//! Finds the serial runs whose outcome a concurrent run is allowed to have.
//!
//! A concurrent run may always end like a complete serial run. It may also end like a serial run
//! that omits some *actors* (requests or processes), if each of those has crashed or has *given
//! way*. To give way is to leave one's work undone because of a concurrent actor, in a manner that
//! is safe. For example, a request loses an optimistic lock, writes nothing, and responds with 409,
//! so that its client knows to try again. [`Excuse`] lists the accepted cases.

use std::collections::{BTreeMap, BTreeSet};

use rowlock_model::finding::Subject;

use crate::form::{Canonicalizer, Form, count};
use crate::lines::{Line, Source};
use crate::outcome::{Actor, Class, Outcome, Sample};
use crate::{AnswerKind, Oracle, Table};

/// A concurrent run, together with the serial runs that it is compared with, and the rules for when
/// two values, such as generated keys or nearby timestamps, count as equal.
pub(crate) struct Comparison<'a> {
    pub(crate) oracle: &'a Oracle,
    pub(crate) forms: Canonicalizer<'a>,
    pub(crate) run: Outcome,
    /// The tables at the end of the concurrent run.
    pub(crate) tables: &'a [Table],
}

/// A candidate match between the concurrent run and one serial run. `ours` has the rows, effects
/// and answers of the concurrent run, and `theirs` those of `serial`. Both omit the answers that
/// need not be compared. The runs match if the two lists are equal apart from generated values.
pub(crate) struct Pairing<'a> {
    pub(crate) serial: &'a Sample,
    pub(crate) ours: Vec<&'a Line>,
    pub(crate) theirs: Vec<&'a Line>,
}

/// A reason why a request or process of a concurrent run may have left its work undone. The run can
/// then be compared with a serial run that omits it, and its answer is not compared.
///
/// Most reasons are provisional, and [`Comparison::are_excused`] checks their further conditions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Excuse {
    /// The request or process may be omitted without further conditions. For example, a request has
    /// responded with 409, which asks its client to try again, or a job has failed to get a
    /// try-lock and has written nothing.
    GaveWay,
    /// A request has failed with a status that does not ask for a retry, such as 400. It may be
    /// omitted only if a database conflict [explains the failure](Comparison::fatal_conflicts), such
    /// as a unique violation. Conflicts are known only for the HTTP server as a whole, so the server
    /// must have met one for each such request, and must have no other request that could have met it.
    TurnedAway,
    /// A request has succeeded, but its response shows that it did not do its usual work, as in
    /// `200 {"skipped": true}`. It may be omitted only if its server has missed a lock (a try-lock
    /// failed, or `SKIP LOCKED` found no row), and an identical request has done the work.
    Skipped,
    /// A `DELETE` request has succeeded, as has an identical one. For example, two requests
    /// `DELETE /posts/1` both get 204, although the second gets 404 in a serial run. Only the
    /// response may differ: the rows and effects must still equal those of a serial run with both
    /// requests.
    RepeatedDeletion,
}

/// Returns all subsets of some items, starting with the empty one.
fn subsets<T: Copy>(items: Vec<T>) -> impl Iterator<Item = Vec<T>> {
    let mut next = Some(vec![false; items.len()]);
    std::iter::from_fn(move || {
        let mut flags = next.take()?;
        let chosen = items.iter().zip(&flags).filter(|(_, is_in)| **is_in);
        let subset = Vec::from_iter(chosen.map(|(item, _)| *item));
        if let Some(at) = flags.iter().position(|is_in| !is_in) {
            flags[..at].fill(false);
            flags[at] = true;
            next = Some(flags);
        }
        Some(subset)
    })
}

/// Returns the top-level keys of the JSON object in the response to the request with the index
/// `actor`. The set is empty for any other body.
fn keys(outcome: &Outcome, actor: usize) -> BTreeSet<&Subject> {
    let cells = outcome.lines_from(Source::Answer(actor));
    let subjects = cells.flat_map(|line| &line.cells).map(|cell| &cell.subject);
    let keys = subjects.filter(|subject| matches!(subject, Subject::Body(Some(_))));
    keys.collect()
}

impl Comparison<'_> {
    /// Returns the first request or process that has an unhandled error, such as a status 500,
    /// which it does not have in any serial run.
    pub(crate) fn unhandled_error(&self) -> Option<&Actor> {
        let mut actors = self.run.actors.iter();
        actors.find(|actor| self.has_unhandled_error(actor))
    }

    fn has_unhandled_error(&self, actor: &Actor) -> bool {
        let is_unhandled = match actor.answer.kind {
            AnswerKind::Accepted => false,
            // A migration tool may catch the error of a schema change, and exit with a message of
            // its own instead of a stack trace. The schema change has failed all the same.
            AnswerKind::Refused => self.has_undone_schema_change(actor),
            AnswerKind::Unhandled => true,
        };
        let mut serial = self.oracle.samples.iter().flat_map(|s| &s.actors);
        is_unhandled && !serial.any(|s| s.class == actor.class && actor.answer.is_like(&s.answer))
    }

    /// Returns whether the database has rejected a schema change of this process, and also of every
    /// identical process, so that none of them has made the change.
    ///
    /// This is never an acceptable way to lose a race. If a constraint rejects an `INSERT`, it has
    /// protected the data. But if a concurrently inserted duplicate makes `ADD UNIQUE` fail, the
    /// deployment is left unfinished.
    fn has_undone_schema_change(&self, actor: &Actor) -> bool {
        let mut identical = self.run.actors.iter().filter(|a| a.class == actor.class);
        !actor.is_request()
            && identical.all(|peer| {
                let summary = &self.run.processes[peer.process].summary;
                summary.has_rejected_schema_change()
            })
    }

    /// Returns how many requests or processes of each [`Class`] have crashed before they could
    /// answer. These are the ones that have an answer in a complete serial run, but not in the
    /// concurrent run.
    pub(crate) fn unanswered(&self) -> BTreeMap<&Class, i32> {
        let all = self.oracle.complete().take(1).flat_map(|s| &s.actors);
        let answered = self.run.actors.iter().map(|actor| (&actor.class, -1));
        let mut missing = count(all.map(|actor| (&actor.class, 1)).chain(answered));
        missing.retain(|_, count| *count > 0);
        missing
    }

    /// Returns the serial runs in which only one request or process has run, and it is of this
    /// [`Class`]. They show what it does when nothing else has touched the database.
    pub(crate) fn runs_alone(&self, class: &Class) -> impl Iterator<Item = &Sample> {
        let samples = self.oracle.samples.iter();
        samples.filter(move |sample| matches!(&sample.actors[..], [only] if only.class == *class))
    }

    /// Returns the reason why the request or process with the index `at` may have left its work
    /// undone, or `None` if its work must be present. `data` is the canonical form of the
    /// concurrent run's rows and effects.
    fn excuse(&self, at: usize, data: &Form) -> Option<Excuse> {
        let actor = &self.run.actors[at];
        // An unhandled error always produces a finding, so this only affects its kind. An HTTP
        // client sees the 500 and can try again, so the rows count as right without the request's
        // work.
        if self.has_unhandled_error(actor) {
            return actor.has_client().then_some(Excuse::GaveWay);
        }
        if actor.answer.asks_for_retry() {
            return Some(Excuse::GaveWay);
        }
        let processes = &self.run.processes;
        if self.has_undone_schema_change(actor)
            || self
                .oracle
                .is_rejected_by_migration(processes, actor.process)
        {
            return None;
        }
        if self.is_refused_serially_too(actor, data) || self.lacks_answer_to_compare(actor, data) {
            Some(Excuse::GaveWay)
        } else if actor.is_request() {
            self.excuse_of_request(at)
        } else {
            self.has_process_given_way(at).then_some(Excuse::GaveWay)
        }
    }

    /// Returns the complete serial runs whose rows and effects have the canonical form `data`.
    fn complete_runs_with(&self, data: &Form) -> impl Iterator<Item = &Sample> {
        let samples = self.oracle.samples.iter().zip(&self.oracle.data_forms);
        samples
            .filter(move |(serial, form)| serial.is_complete && *form == data)
            .map(|(serial, _)| serial)
    }

    /// Returns whether `actor` is a refused HTTP request, and a serial run with the same rows and
    /// effects gives every request the same status as the concurrent run does. The refusal is then
    /// no symptom of a race, even if its body names another reason, such as `Already a member`
    /// instead of `Unknown invitation`.
    ///
    /// This does not apply to a direct call. All its exceptions share one status, and its caller
    /// tells them apart by their class, which is in the body.
    fn is_refused_serially_too(&self, actor: &Actor, data: &Form) -> bool {
        let statuses = |outcome: &Outcome| {
            let actors = outcome.actors.iter();
            count(actors.map(|each| ((each.class.clone(), each.answer.text.clone()), 1)))
        };
        actor.has_client()
            && actor.answer.kind == AnswerKind::Refused
            && self
                .complete_runs_with(data)
                .any(|serial| statuses(serial) == statuses(&self.run))
    }

    /// Returns whether `actor` is a direct call that a scan could not start, either in the
    /// concurrent run or in a serial run with the same rows and effects. For example, the scan
    /// cannot load the review for a second `review.delete()`. The application has then given no
    /// answer in one of the two runs.
    ///
    /// A call that returns `True` claims to have done its work, so it is never omitted.
    fn lacks_answer_to_compare(&self, actor: &Actor, data: &Form) -> bool {
        let is_unstarted =
            |each: &Actor| each.class == actor.class && each.answer.is_of_unstarted_call();
        is_unstarted(actor)
            || (actor.is_request()
                && !actor.answer.is_true()
                && self
                    .complete_runs_with(data)
                    .any(|serial| serial.actors.iter().any(is_unstarted)))
    }

    fn excuse_of_request(&self, at: usize) -> Option<Excuse> {
        let actor = &self.run.actors[at];
        // A response looks like the usual one if it has the same status and redirect, and no new
        // JSON key. A missing key does not tell the client that the work was skipped, since it
        // often only means that a value was not found.
        let is_as_alone = self.runs_alone(&actor.class).any(|alone| {
            alone.actors[0].answer.text == actor.answer.text
                && keys(alone, 0).is_superset(&keys(&self.run, at))
        });
        if actor.answer.is_deletion() {
            Some(Excuse::RepeatedDeletion)
        } else if is_as_alone {
            None
        } else if actor.answer.reports_failure() {
            Some(Excuse::TurnedAway)
        } else {
            (!self.repeats_usual_content(at)).then_some(Excuse::Skipped)
        }
    }

    /// Returns whether the response to the request with the index `at` has the same redirect, body
    /// or JSON field as when that request runs alone and does its work.
    ///
    /// Such a response is not accepted as a notice that the work was skipped. For example, a client
    /// that gets `{"report": "paid", "skipped": true}` may read only `report`, and rely on work
    /// that was not done.
    fn repeats_usual_content(&self, at: usize) -> bool {
        let contents = |outcome: &Outcome, actor: usize| {
            let lines = outcome.lines_from(Source::Answer(actor));
            let cells = lines.flat_map(Line::contents);
            let filled = cells.filter(|cell| !cell.atoms.is_empty());
            BTreeSet::from_iter(filled.map(|cell| self.forms.erased_cell(cell)))
        };
        let own = contents(&self.run, at);
        self.runs_alone(&self.run.actors[at].class)
            .any(|alone| !contents(alone, 0).is_disjoint(&own))
    }

    /// Returns whether the process with the actor index `at` has safely left its work undone. It
    /// must either have exited with a failure that [a conflict explains](Self::fatal_conflicts), or
    /// have written nothing and meet one of these conditions:
    ///
    /// - It has missed a lock, like a scheduled job whose `pg_try_advisory_lock` returns false.
    /// - It is an SQL script, which has no way to report anything, and has met a conflict that it
    ///   does not meet alone.
    ///
    /// An unusual line of output is no evidence, because the judge cannot tell `Try again` from
    /// `All done`.
    fn has_process_given_way(&self, at: usize) -> bool {
        let actor = &self.run.actors[at];
        // A process that succeeds and commits writes despite a conflict has not left its work to
        // another. It has ignored the conflict.
        if actor.answer.reports_failure() {
            self.fatal_conflicts(actor.process) > 0
        } else if self.run.processes[actor.process].summary.has_written_rows() {
            false
        } else if actor.answer.is_mute {
            !self.new_conflicts(actor.process).is_empty()
        } else {
            self.missed_locks(actor.process) > 0
        }
    }

    /// Returns whether all the requests and processes in `absent` may be omitted together. Each is
    /// given by its index and its [`Excuse`], whose further conditions are checked here. For
    /// example, two requests to one server that both fail with 400 need two conflicts, and two
    /// identical requests cannot each leave the work to the other.
    ///
    /// `data` is the canonical form of the concurrent run's rows and effects.
    fn are_excused(&self, absent: &[(usize, Excuse)], data: &Form) -> bool {
        let actors = &self.run.actors;
        let has_twin = |at: usize| {
            (0..actors.len()).any(|other| {
                actors[other].class.1 == actors[at].class.1
                    && actors[other].succeeds()
                    && absent.iter().all(|(gone, _)| *gone != other)
            })
        };
        // Conflicts are recorded for the HTTP server as a whole, not for each request. The server
        // must have met at least one for each of its omitted requests.
        let number = |process: usize, wanted: Excuse| {
            let own = absent.iter().filter(|(a, _)| actors[*a].process == process);
            own.filter(|(_, excuse)| *excuse == wanted).count()
        };
        let has_missed_locks =
            |process: usize| number(process, Excuse::Skipped) <= self.missed_locks(process);
        // A request that has done its work may have met the conflict, and have tried again.
        let has_fatal_conflicts = |process: usize| {
            let mut own = (0..actors.len()).filter(|at| actors[*at].process == process);
            let needed = number(process, Excuse::Skipped) + number(process, Excuse::TurnedAway);
            own.all(|at| absent.iter().any(|(gone, _)| *gone == at))
                && needed <= self.fatal_conflicts(process)
        };
        absent.iter().all(|&(at, excuse)| match excuse {
            Excuse::GaveWay => true,
            Excuse::TurnedAway => has_fatal_conflicts(actors[at].process),
            Excuse::Skipped => has_missed_locks(actors[at].process) && has_twin(at),
            Excuse::RepeatedDeletion => has_twin(at) && self.oracle.is_complete_data(data),
        })
    }

    /// Returns whether the whole standard output of a process is compared. That is the case if the
    /// process writes no rows in any serial run, like a report whose output is its result.
    ///
    /// The output of a process that writes rows is treated as a log, which may have additional
    /// lines such as `retrying`. It differs only if a line from the serial runs, such as `charged`,
    /// is printed more often.
    fn answers_by_output(&self, actor: &Actor) -> bool {
        let mut serial = self.oracle.samples.iter().flat_map(|s| &s.processes);
        !serial.any(|process| process.group == actor.class.0 && process.writes > 0)
    }

    /// Collects the rows, effects and answers that must be equal if the concurrent run is to match
    /// `serial`.
    ///
    /// `absent` has the indexes of the requests and processes in the concurrent run that have left
    /// their work undone. `silent` has the indexes of those in `serial` whose counterparts have
    /// crashed. The answers of both are omitted.
    fn pair<'p>(&'p self, absent: &[usize], serial: &'p Sample, silent: &[usize]) -> Pairing<'p> {
        let answers = |outcome: &'p Outcome, omitted: &[usize]| -> (Vec<&'p Line>, Vec<&'p Line>) {
            let is_compared = |at: usize| !omitted.contains(&at);
            let lines = outcome.lines.iter();
            let kept = lines.filter(|line| line.actor().is_some_and(is_compared));
            kept.partition(|line| match line.source {
                Source::Output(at) => self.answers_by_output(&outcome.actors[at]),
                _ => true,
            })
        };
        let (mut ours, our_log) = answers(&self.run, absent);
        let (mut theirs, their_log) = answers(serial, silent);
        let mut allowed = count(their_log.iter().map(|l| (self.forms.erased_line(l), 1)));
        for line in our_log {
            let remaining = allowed.entry(self.forms.erased_line(line)).or_default();
            *remaining -= 1;
            if *remaining < 0 && self.oracle.is_familiar(&self.forms, line) {
                ours.push(line);
            }
        }
        ours.extend(self.run.data());
        theirs.extend(serial.data());
        Pairing {
            serial,
            ours,
            theirs,
        }
    }

    /// Returns every way to select the requests and processes of `serial` that correspond to
    /// crashed ones in the concurrent run. Each result is a list of indexes into the actors of
    /// `serial`.
    ///
    /// A crashed process may have done all its work without answering, so `serial` may include it.
    /// The remaining actors of `serial` must be exactly those that have answered in the concurrent
    /// run, apart from the ones in `absent`, which have left their work undone. If no selection
    /// achieves that, the result is empty.
    pub(crate) fn silent_actors(&self, absent: &[usize], serial: &Sample) -> Vec<Vec<usize>> {
        let unanswered = self.unanswered();
        let may_be_silent = |at: &usize| unanswered.contains_key(&serial.actors[*at].class);
        let candidates = Vec::from_iter((0..serial.actors.len()).filter(may_be_silent));
        let classes = |outcome: &'_ Outcome, omitted: &[usize]| {
            let kept = (0..outcome.actors.len()).filter(|at| !omitted.contains(at));
            count(kept.map(|at| (outcome.actors[at].class.clone(), 1)))
        };
        let present = classes(&self.run, absent);
        let fits = |silent: &Vec<usize>| {
            let needed = count(silent.iter().map(|at| (&serial.actors[*at].class, 1)));
            needed.iter().all(|(class, n)| *n <= unanswered[class])
                && classes(serial, silent) == present
        };
        subsets(candidates).filter(fits).collect()
    }

    /// Returns a [`Pairing`] for each serial run whose outcome the concurrent run is allowed to
    /// have. The pairings that omit no answer of the concurrent run come first, followed by those
    /// that omit requests or processes with an [`Excuse`].
    ///
    /// If `has_equal_data` is true, serial runs with other rows or effects are skipped, which is
    /// much faster.
    pub(crate) fn pairings(&self, has_equal_data: bool) -> impl Iterator<Item = Pairing<'_>> {
        let data = self.forms.form(self.run.data());
        let excuse = |at| Some((at, self.excuse(at, &data)?));
        let excuses = Vec::from_iter((0..self.run.actors.len()).filter_map(excuse));
        let samples = self.oracle.samples.iter().zip(&self.oracle.data_forms);
        let samples = samples.filter(|(_, other)| !has_equal_data || **other == data);
        let samples = Vec::from_iter(samples.map(|(serial, _)| serial));
        let choices = subsets(excuses).filter(move |absent| self.are_excused(absent, &data));
        choices.flat_map(move |absent| {
            let absent = Vec::from_iter(absent.into_iter().map(|(at, _)| at));
            samples.clone().into_iter().flat_map(move |serial| {
                let each = self.silent_actors(&absent, serial).into_iter();
                let each = each.filter(|silent| self.accounts_for_commits(&absent, serial, silent));
                Vec::from_iter(each.map(|silent| self.pair(&absent, serial, &silent)))
            })
        })
    }

    /// Returns whether the concurrent run passes the comparison: it has no new unhandled error, and
    /// its rows, effects and answers all equal those of one serial run. That serial run may omit
    /// the requests and processes that have crashed or have an [`Excuse`].
    pub(crate) fn is_serial(&self) -> bool {
        let is_equal =
            |pairing: Pairing<'_>| self.forms.form(pairing.ours) == self.forms.form(pairing.theirs);
        self.unhandled_error().is_none() && self.pairings(true).any(is_equal)
    }
}
