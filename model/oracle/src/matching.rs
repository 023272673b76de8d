//! Finds the serial runs whose outcome a concurrent run may have: the complete ones, and those that lack
//! only actors that gave way or crashed.

use std::collections::{BTreeMap, BTreeSet};

use rowlock_model::finding::Subject;

use crate::form::{Canonicalizer, Form, count};
use crate::lines::{Line, Source};
use crate::outcome::{Actor, Class, Outcome, Sample};
use crate::summary::{Conflict, Conflicts};
use crate::{AnswerKind, Oracle};

/// A concurrent run beside the serial ones.
pub(crate) struct Comparison<'a> {
    pub(crate) oracle: &'a Oracle,
    pub(crate) forms: Canonicalizer<'a>,
    pub(crate) run: Outcome,
}

/// The lines that must be equal if a concurrent run has the outcome of one serial run.
pub(crate) struct Pairing<'a> {
    pub(crate) serial: &'a Sample,
    pub(crate) ours: Vec<&'a Line>,
    pub(crate) theirs: Vec<&'a Line>,
}

/// Why a serial run need not have an actor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Excuse {
    /// It has given way, and nothing about the other actors is needed to show that.
    GaveWay,
    /// It is a request that has reported a failure. It has given way if one of the conflicts of its
    /// server was its own.
    TurnedAway,
    /// It is a request that has succeeded, but says that it has done something else than usual. It has
    /// given way if it has missed a lock, and an identical request has done the work.
    Skipped,
    /// It is a `DELETE` request that has succeeded beside an identical one. Only its answer is excused.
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

/// Returns the keys of the JSON object with which an actor has responded.
fn keys(outcome: &Outcome, actor: usize) -> BTreeSet<&Subject> {
    let cells = outcome.lines_from(Source::Answer(actor));
    let subjects = cells.flat_map(|line| &line.cells).map(|cell| &cell.subject);
    let keys = subjects.filter(|subject| matches!(subject, Subject::Body(Some(_))));
    keys.collect()
}

impl Comparison<'_> {
    /// Returns the first actor with an unhandled error that no serial run has.
    pub(crate) fn unhandled_error(&self) -> Option<&Actor> {
        let mut actors = self.run.actors.iter();
        actors.find(|actor| self.has_unhandled_error(actor))
    }

    fn has_unhandled_error(&self, actor: &Actor) -> bool {
        let is_unhandled = match actor.answer.kind {
            AnswerKind::Accepted => false,
            // A migration tool may report the error in its own words.
            AnswerKind::Refused => self.has_undone_schema_change(actor),
            AnswerKind::Unhandled => true,
        };
        let mut serial = self.oracle.samples.iter().flat_map(|s| &s.actors);
        is_unhandled && !serial.any(|s| s.class == actor.class && actor.answer.is_like(&s.answer))
    }

    /// Returns whether a schema change of a process was rejected, and there is no identical process
    /// that can have made it instead. A constraint that rejects a write protects the data, but rows
    /// that reject a constraint leave the deployment undone.
    fn has_undone_schema_change(&self, actor: &Actor) -> bool {
        let mut identical = self.run.actors.iter().filter(|a| a.class == actor.class);
        !actor.is_request()
            && identical.all(|peer| {
                let summary = &self.run.processes[peer.process].summary;
                summary.has_rejected_schema_change()
            })
    }

    /// Returns the number of actors of each class that have crashed before they could answer.
    pub(crate) fn unanswered(&self) -> BTreeMap<&Class, i32> {
        let all = self.oracle.complete().take(1).flat_map(|s| &s.actors);
        let answered = self.run.actors.iter().map(|actor| (&actor.class, -1));
        let mut missing = count(all.map(|actor| (&actor.class, 1)).chain(answered));
        missing.retain(|_, count| *count > 0);
        missing
    }

    /// Returns the serial runs that consist of one actor of a class.
    fn runs_alone(&self, class: &Class) -> impl Iterator<Item = &Sample> {
        let samples = self.oracle.samples.iter();
        samples.filter(move |sample| matches!(&sample.actors[..], [only] if only.class == *class))
    }

    /// Returns the kind of each conflict that a process has met, apart from those that its actors also
    /// meet when they run alone.
    fn new_conflicts(&self, process: usize) -> Vec<Conflict> {
        let mut remaining = self.run.processes[process].summary.conflicts().clone();
        for actor in self.run.actors.iter().filter(|a| a.process == process) {
            let usual = |alone: &Sample| {
                let summary = &alone.processes[alone.actors[0].process].summary;
                summary.usual_conflicts()
            };
            let usual: Vec<Conflicts> = self.runs_alone(&actor.class).map(usual).collect();
            for (key, number) in &mut remaining {
                let most = usual.iter().filter_map(|alone| alone.get(key)).max();
                *number = number.saturating_sub(most.copied().unwrap_or(0));
            }
        }
        let each = remaining.into_iter();
        each.flat_map(|((conflict, _), number)| std::iter::repeat_n(conflict, number as usize))
            .collect()
    }

    fn excuse(&self, at: usize) -> Option<Excuse> {
        let actor = &self.run.actors[at];
        // The error keeps the run from passing. But the client of a request knows that it has failed, so
        // the rows are right without its work.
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
        if actor.is_request() {
            self.excuse_of_request(at)
        } else {
            self.has_process_given_way(at).then_some(Excuse::GaveWay)
        }
    }

    fn excuse_of_request(&self, at: usize) -> Option<Excuse> {
        let actor = &self.run.actors[at];
        // A missing key says nothing to the client, and is often only a value that was not found.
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

    /// Returns whether a response has the redirect, the body or a JSON field that its request gets when it
    /// does its work. The client may rely on that part, whatever else the response says.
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

    fn has_process_given_way(&self, at: usize) -> bool {
        let actor = &self.run.actors[at];
        let conflicts = self.new_conflicts(actor.process);
        if conflicts.is_empty() {
            return false;
        }
        if actor.answer.reports_failure() {
            return true;
        }
        // A process that goes on to write has ignored its conflict.
        if self.run.processes[actor.process].summary.has_written_rows() {
            return false;
        }
        // After a constraint error, a new line may as well claim that the work had been done before.
        let mut output = self.run.lines_from(Source::Output(at));
        let says_so = conflicts.contains(&Conflict::Overtaken)
            && output.any(|line| !self.oracle.is_familiar(&self.forms, line));
        says_so || actor.answer.is_mute || conflicts.contains(&Conflict::MissedLock)
    }

    /// Returns whether the excuses of some actors can all be true. `data` is the form of the run's data.
    fn are_excused(&self, absent: &[(usize, Excuse)], data: &Form) -> bool {
        let actors = &self.run.actors;
        let has_twin = |at: usize| {
            (0..actors.len()).any(|other| {
                actors[other].class.1 == actors[at].class.1
                    && actors[other].succeeds()
                    && absent.iter().all(|(gone, _)| *gone != other)
            })
        };
        // The requests of one server share its conflicts, and each needs one of its own.
        let has_conflict = |at: usize| {
            let process = actors[at].process;
            let number = |wanted: Excuse| {
                let own = absent.iter().filter(|(a, _)| actors[*a].process == process);
                own.filter(|(_, excuse)| *excuse == wanted).count()
            };
            let conflicts = self.new_conflicts(process);
            let missed_locks = conflicts.iter().filter(|c| **c == Conflict::MissedLock);
            number(Excuse::Skipped) <= missed_locks.count()
                && number(Excuse::Skipped) + number(Excuse::TurnedAway) <= conflicts.len()
        };
        absent.iter().all(|&(at, excuse)| match excuse {
            Excuse::GaveWay => true,
            Excuse::TurnedAway => has_conflict(at),
            Excuse::Skipped => has_conflict(at) && has_twin(at),
            Excuse::RepeatedDeletion => has_twin(at) && self.oracle.is_complete_data(data),
        })
    }

    /// Returns whether the output of an actor counts in full. That of a process that writes rows is taken
    /// to be a log, in which only a serial line that is printed more often counts.
    fn answers_by_output(&self, actor: &Actor) -> bool {
        let mut serial = self.oracle.samples.iter().flat_map(|s| &s.processes);
        !serial.any(|process| process.group == actor.class.0 && process.writes > 0)
    }

    /// Pairs the answers of the run's actors that are not `absent` with those of the serial actors that
    /// are not `silent`.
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

    /// Returns the ways to choose the actors of a serial run that stand for crashed ones, so that the
    /// others are those of the run that are not `absent`.
    fn silent_actors(&self, absent: &[usize], serial: &Sample) -> Vec<Vec<usize>> {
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

    /// Returns the run beside each serial run whose outcome it may have, the complete ones first. With
    /// `has_equal_data`, those that have other rows or effects are left out, which is much faster.
    pub(crate) fn pairings(&self, has_equal_data: bool) -> impl Iterator<Item = Pairing<'_>> {
        let excuses = (0..self.run.actors.len()).filter_map(|at| Some((at, self.excuse(at)?)));
        let data = self.forms.form(self.run.data());
        let samples = self.oracle.samples.iter().zip(&self.oracle.data_forms);
        let samples = samples.filter(|(_, other)| !has_equal_data || **other == data);
        let samples = Vec::from_iter(samples.map(|(serial, _)| serial));
        let choices =
            subsets(excuses.collect()).filter(move |absent| self.are_excused(absent, &data));
        choices.flat_map(move |absent| {
            let absent = Vec::from_iter(absent.into_iter().map(|(at, _)| at));
            samples.clone().into_iter().flat_map(move |serial| {
                let each = self.silent_actors(&absent, serial).into_iter();
                Vec::from_iter(each.map(|silent| self.pair(&absent, serial, &silent)))
            })
        })
    }

    /// Returns whether everything observable is as in a serial run.
    pub(crate) fn is_serial(&self) -> bool {
        let is_equal =
            |pairing: Pairing<'_>| self.forms.form(pairing.ours) == self.forms.form(pairing.theirs);
        self.unhandled_error().is_none() && self.pairings(true).any(is_equal)
    }
}
