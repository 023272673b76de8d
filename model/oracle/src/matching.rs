//! Finds the serial runs whose outcome a concurrent run may have: the complete ones, and those that lack
//! only actors that gave way or crashed.

use std::collections::{BTreeMap, BTreeSet};

use rowlock_model::finding::Subject;

use crate::form::{Canonicalizer, count};
use crate::lines::{Line, Source};
use crate::outcome::{Actor, Class, Outcome, Sample};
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
    /// It has given way, and needs no conflict to show that.
    GaveWay,
    /// It has given way if one of the conflicts of its server was its own.
    TurnedAway,
    /// It has deleted what an identical request has deleted too.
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
        let serial = || self.oracle.samples.iter().flat_map(|s| &s.actors);
        self.run.actors.iter().find(|actor| {
            let is_unhandled = match actor.answer.kind {
                AnswerKind::Accepted => false,
                // A migration tool may report the error in its own words.
                AnswerKind::Refused => self.has_undone_schema_change(actor),
                AnswerKind::Unhandled => true,
            };
            is_unhandled
                && !serial().any(|s| s.class == actor.class && actor.answer.is_like(&s.answer))
        })
    }

    /// Returns whether a schema change of a process was rejected, and there is no identical process
    /// that can have made it instead. A constraint that rejects a write protects the data, but rows
    /// that reject a constraint leave the deployment undone.
    fn has_undone_schema_change(&self, actor: &Actor) -> bool {
        let mut identical = self.run.actors.iter().filter(|a| a.class == actor.class);
        !actor.is_request()
            && identical.all(|own| {
                let conduct = &self.run.processes[own.process].conduct;
                conduct.has_rejected_schema_change()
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

    fn excuse(&self, at: usize) -> Option<Excuse> {
        let actor = &self.run.actors[at];
        let conduct = &self.run.processes[actor.process].conduct;
        if self.has_undone_schema_change(actor) {
            return None;
        }
        let oracle = self.oracle;
        if oracle.is_rejected_by_migration(&self.run.processes, actor.process) {
            return actor.answer.asks_for_retry().then_some(Excuse::GaveWay);
        }
        if !actor.is_request() {
            let mut output = self.run.lines_from(Source::Output(at));
            let says_so =
                !actor.succeeds() || output.any(|line| !self.oracle.is_familiar(&self.forms, line));
            let is_turned_away = conduct.turn_aways() > 0;
            let may_be_silent = conduct.skips() > 0 || (is_turned_away && actor.answer.is_mute);
            // A process that goes on to change those rows has ignored its conflict.
            let serial = self.oracle.samples.iter().flat_map(|s| s.stored());
            let mut revised = serial.filter(|line| line.sign < 0);
            let has_stopped =
                may_be_silent && !revised.any(|line| conduct.has_written(&line.table));
            let gives_way = has_stopped || (is_turned_away && says_so);
            return gives_way.then_some(Excuse::GaveWay);
        }
        // A missing key says nothing to the client, and is often only a value that was not found.
        let is_as_alone = |sample: &Sample| match &sample.actors[..] {
            [only] => {
                only.class == actor.class
                    && only.answer.text == actor.answer.text
                    && keys(sample, 0).is_superset(&keys(&self.run, at))
            }
            _ => false,
        };
        if actor.answer.asks_for_retry() {
            Some(Excuse::GaveWay)
        } else if conduct.turn_aways() > 0 && !self.oracle.samples.iter().any(is_as_alone) {
            Some(Excuse::TurnedAway)
        } else {
            actor
                .answer
                .is_deletion()
                .then_some(Excuse::RepeatedDeletion)
        }
    }

    /// Returns whether the excuses of some actors can all be true.
    fn are_excused(&self, absent: &[(usize, Excuse)]) -> bool {
        let actors = &self.run.actors;
        absent.iter().all(|&(at, excuse)| match excuse {
            Excuse::GaveWay => true,
            Excuse::TurnedAway => {
                let process = actors[at].process;
                let is_rival = |(other, own): &&(usize, Excuse)| {
                    *own == excuse && actors[*other].process == process
                };
                let conflicts = self.run.processes[process].conduct.turn_aways();
                absent.iter().filter(is_rival).count() <= conflicts as usize
            }
            Excuse::RepeatedDeletion => (0..actors.len()).any(|other| {
                actors[other].class.1 == actors[at].class.1
                    && actors[other].succeeds()
                    && absent.iter().all(|(gone, _)| *gone != other)
            }),
        })
    }

    /// Returns the data of the run without the rows that the `absent` actors may leave: unfamiliar ones,
    /// in tables that serial runs only insert into.
    fn data_without(&self, absent: &[(usize, Excuse)]) -> Vec<&Line> {
        let gave_way = absent
            .iter()
            .filter(|(_, excuse)| *excuse != Excuse::RepeatedDeletion);
        let losers = Vec::from_iter(gave_way.map(|(at, _)| self.run.actors[*at].process));
        let is_left_by_loser = |line: &Line| {
            let has_written = |at: &usize| self.run.processes[*at].conduct.has_written(&line.table);
            let writers = Vec::from_iter((0..self.run.processes.len()).filter(has_written));
            // No statement names a table that a trigger writes.
            writers.is_empty() || writers.iter().any(|writer| losers.contains(writer))
        };
        let is_revised = |sample: &Sample, table: &str| {
            let mut removed = sample.stored().filter(|line| line.sign < 0);
            let mut conducts = sample.processes.iter().map(|process| &process.conduct);
            removed.any(|line| *line.table == *table) || conducts.any(|c| c.has_revised(table))
        };
        let is_excused = |line: &Line| {
            !losers.is_empty()
                && line.source == Source::Row
                && line.sign > 0
                && !self.oracle.is_familiar(&self.forms, line)
                && is_left_by_loser(line)
                && !self
                    .oracle
                    .samples
                    .iter()
                    .any(|s| is_revised(s, &line.table))
        };
        self.run.data().filter(|line| !is_excused(line)).collect()
    }

    /// Returns whether the output of an actor counts in full. That of a process that writes rows is taken
    /// to be a log, in which only a serial line that is printed more often counts.
    fn answers_by_output(&self, actor: &Actor) -> bool {
        let mut serial = self.oracle.samples.iter().flat_map(|s| &s.processes);
        !serial.any(|process| process.group == actor.class.0 && process.writes > 0)
    }

    /// Returns whether a direct call has been turned away. It has noticed the other one, and no convention
    /// says what it then returns: a worker that has lost a job may answer that there is more to do.
    fn has_turned_away_call(&self) -> bool {
        let turn_aways = |outcome: &Outcome, actor: &Actor| {
            outcome.processes[actor.process].conduct.turn_aways()
        };
        self.run.actors.iter().any(|actor| {
            // A purge of expired rows, say, matches none even if the call runs alone.
            let samples = self.oracle.samples.iter();
            let alone = samples.filter_map(|sample| match &sample.actors[..] {
                [only] if only.class == actor.class => Some(turn_aways(sample, only)),
                _ => None,
            });
            actor.answer.is_of_call() && turn_aways(&self.run, actor) > alone.max().unwrap_or(0)
        })
    }

    /// Pairs the answers of the run's actors that are not `absent` with those of the serial actors that
    /// are not `silent`.
    fn pair<'p>(
        &'p self,
        data: &[&'p Line],
        absent: &[usize],
        serial: &'p Sample,
        silent: &[usize],
    ) -> Pairing<'p> {
        let compares_calls = !self.has_turned_away_call();
        let answers = |outcome: &'p Outcome, omitted: &[usize]| -> (Vec<&'p Line>, Vec<&'p Line>) {
            let is_compared = |at: usize| {
                !omitted.contains(&at)
                    && (compares_calls || !outcome.actors[at].answer.is_of_call())
            };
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
        ours.extend(data);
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
        let choices = subsets(excuses.collect()).filter(|absent| self.are_excused(absent));
        choices.flat_map(move |absent| {
            let data = self.data_without(&absent);
            let form = self.forms.form(data.iter().copied());
            let absent = Vec::from_iter(absent.into_iter().map(|(at, _)| at));
            let samples = self.oracle.samples.iter().zip(&self.oracle.data_forms);
            let samples = samples.filter(move |(_, other)| !has_equal_data || **other == form);
            samples.flat_map(move |(serial, _)| {
                let each = self.silent_actors(&absent, serial).into_iter();
                Vec::from_iter(each.map(|silent| self.pair(&data, &absent, serial, &silent)))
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
