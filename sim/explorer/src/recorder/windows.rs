//! Finds a counterexample for each race, by pausing each process after each of its statements.
//!
//! A search reports the smallest run for each finding. That run can combine several races, or have
//! several stale reads of which only one matters. To separate them, one process is paused after a
//! statement, the others run to their end, and the process resumes. A *race window* is a sequence
//! of consecutive statements after each of which such a pause causes the same problem. Its first
//! statement is the one whose result went stale. [`rowlock_oracle::windows`] computes the windows.

use rowlock_model::blame::Blame;
use rowlock_model::finding::Finding;
use rowlock_model::observed::{WindowStart, statements_of};
use rowlock_model::schedule::Choice;
use rowlock_model::verdict::{Exploration, Violation};
use rowlock_oracle::windows::{Pause, Symptoms, Window, is_explained_by, may_be_check, windows};

use crate::explorer::ActiveExploration;
use crate::runtime::response_outcome;
use crate::search::replay::ReplayResult;
use crate::state::choices::is_work;
use crate::state::global::PathAbort;

/// The maximum number of steps of a run in which one process is paused. A limit is needed because
/// another process can poll forever.
const MAX_STEPS: usize = 500;

/// A run in which a process was paused after one step.
struct Sample {
    follows_check: bool,
    symptoms: Option<Symptoms>,
    path: Vec<Choice>,
}

/// The runs in which one process was paused.
struct PausedRuns {
    process: usize,
    /// The choices of the run in which the process starts only after all other processes have run.
    serial: Vec<Choice>,
    samples: Vec<Sample>,
}

impl ActiveExploration {
    /// Makes an exploration report each race separately. It pauses each process after each of its
    /// statements, and adds a counterexample for each read whose stale result causes a problem. A
    /// counterexample of the search is removed if the new ones explain the same problem better. No
    /// counterexample is added for the findings in `tolerated`.
    pub(super) fn separate_races(&mut self, exploration: &mut Exploration, tolerated: &[Finding]) {
        self.switch_plans(&[]);
        self.global.config.tolerated.clear();
        let actors = &self.global.config.actors;
        let has_twin = |at: usize| {
            actors[..at]
                .iter()
                .any(|actor| actor.trie == actors[at].trie)
        };
        let processes = Vec::from_iter((0..actors.len()).filter(|at| !has_twin(*at)));
        let runs_by_process = Vec::from_iter(
            processes
                .into_iter()
                .filter_map(|at| self.pause_after_each_step(at)),
        );
        let mut races = Vec::new();
        for runs in &runs_by_process {
            let pauses = runs.samples.iter().map(|sample| Pause {
                follows_check: sample.follows_check,
                symptoms: sample.symptoms.as_ref(),
            });
            for window in windows(&Vec::from_iter(pauses)) {
                let Sample { symptoms, path, .. } = &runs.samples[window.clearest];
                let is_wanted =
                    |symptoms: &&Symptoms| !tolerated.iter().any(|t| t.covers(&symptoms.finding));
                let wanted = symptoms.as_ref().filter(is_wanted);
                races.extend(wanted.map(|symptoms| (symptoms, path, runs, window)));
            }
        }
        races.sort_by_key(|(symptoms, ..)| symptoms.rank());
        // The blame from the search is reliable if its read and its write use the same table. For a
        // write to another table, only a run in which the read is not stale shows whether the write
        // depends on it.
        let is_settled = |blame: &Blame| blame.act.table == blame.check.table;
        let is_blamed = |finding: &Finding| {
            let mut known = exploration.violations();
            known.any(|known| {
                known.finding.as_ref() == Some(finding) && known.blame.iter().any(is_settled)
            })
        };
        if matches!(races[..], [(only, ..)] if is_blamed(&only.finding)) {
            return;
        }
        let mut found = Vec::new();
        let mut known = Vec::new();
        for (symptoms, path, runs, window) in races {
            let replayed = self.global.replay(&mut self.checks, path).ok();
            let Some(mut violation) = replayed.and_then(ReplayResult::into_violation) else {
                continue;
            };
            let window_start = self.window_start(runs, &window);
            self.explain(&mut violation, Some(&window_start));
            known.push(symptoms);
            if !window.is_later_stage || violation.has_cause() {
                found.push(violation);
            }
        }
        if found.is_empty() {
            return;
        }
        let is_replaced = |violation: &Violation| {
            let mut finding = violation.finding.iter();
            let has_other_act = |located: &Violation| {
                let mut pairs = located.blame.iter().zip(&violation.blame);
                located.supersedes(violation)
                    && pairs.any(|(a, b)| {
                        a.check.signature == b.check.signature && a.act.signature != b.act.signature
                    })
            };
            (violation.blame.is_empty() && finding.any(|finding| is_explained_by(finding, &known)))
                || found.iter().any(has_other_act)
        };
        let mut searched = exploration.take_violations();
        searched.retain(|violation| !is_replaced(violation));
        exploration.add_violations(searched.into_iter().chain(found));
    }

    fn window_start(&mut self, runs: &PausedRuns, window: &Window) -> WindowStart {
        let before = window.start.checked_sub(1);
        let path = before.map_or(&runs.serial, |at| &runs.samples[at].path);
        let replayed = self.global.replay(&mut self.checks, path).ok();
        let label = &self.global.config.actors[runs.process].name;
        WindowStart {
            step: window.start,
            enclosing: window.enclosing.clone(),
            if_fresh: replayed.map(|run| statements_of(&run.schedule.events, label)),
        }
    }

    /// Makes one run for each step of `process`: the process runs alone up to that step, the other
    /// processes then run, and it resumes last. Returns these runs with the problem that each has,
    /// or `None` if one of them does not end or fails with an error.
    fn pause_after_each_step(&mut self, process: usize) -> Option<PausedRuns> {
        let start = self.global.mark();
        let mut serial = Vec::new();
        // This run is needed only for the statements that the process sends, so its result is
        // ignored.
        let _ = self.run_others_first(process, &mut serial);
        self.global.undo_to(start);
        let start = self.global.mark();
        let samples = self.sample_pauses(process);
        self.global.undo_to(start);
        Some(PausedRuns {
            process,
            serial,
            samples: samples?,
        })
    }

    fn sample_pauses(&mut self, process: usize) -> Option<Vec<Sample>> {
        let mut samples = Vec::new();
        let mut alone = Vec::new();
        while let Some(choice) = self.next_choice(|owner| (owner == process).then_some(0)) {
            if alone.len() == MAX_STEPS {
                return None;
            }
            self.take(choice, &mut alone).ok()?;
            let outcome = self.global.effects.response.as_ref().map(response_outcome);
            let paused = self.global.mark();
            let mut path = alone.clone();
            let symptoms = match self.run_others_first(process, &mut path) {
                Ok(true) => None,
                Err(PathAbort::Violation { finding, .. }) => finding.map(|finding| Symptoms {
                    finding,
                    has_failed: self.global.judged_failure().is_some(),
                }),
                Ok(false) | Err(_) => return None,
            };
            self.global.undo_to(paused);
            samples.push(Sample {
                follows_check: may_be_check(outcome.as_ref()),
                symptoms,
                path,
            });
        }
        Some(samples)
    }

    /// Continues the current run, and lets the process `paused` take a step only when no other
    /// process can. The choices are appended to `path`. Returns whether the run has ended within
    /// `MAX_STEPS`, or an error if it violates a property.
    fn run_others_first(
        &mut self,
        paused: usize,
        path: &mut Vec<Choice>,
    ) -> Result<bool, PathAbort> {
        for _ in 0..MAX_STEPS {
            match self.next_choice(|owner| Some(usize::from(owner == paused))) {
                Some(choice) => self.take(choice, path)?,
                None => return self.checks.check_terminal(&mut self.global).map(|_| true),
            }
        }
        Ok(false)
    }

    /// Returns the next choice of a run with fixed priorities: a step of the process with the
    /// lowest `rank`, or a clock advance if no process can run. A process whose rank is `None`
    /// takes no step. Server timeouts come last.
    fn next_choice(&mut self, rank: impl Fn(usize) -> Option<usize>) -> Option<Choice> {
        let mut enabled = Vec::new();
        let has_work = self.global.choices(&mut enabled);
        let ranked = enabled.iter().filter_map(|choice| {
            let key = match *choice {
                Choice::Advance(_) if !has_work => (true, 0),
                _ if !is_work(*choice) => return None,
                _ => (
                    matches!(choice, Choice::Expire(_)),
                    rank(self.global.process_of(*choice)?)?,
                ),
            };
            Some((key, *choice))
        });
        Some(ranked.min_by_key(|(key, _)| *key)?.1)
    }

    fn take(&mut self, choice: Choice, path: &mut Vec<Choice>) -> Result<(), PathAbort> {
        path.push(choice);
        let committed = self.global.db.committed_version();
        self.global.apply(choice)?;
        self.checks
            .check_after_step(&mut self.global, Some(committed))
    }
}
