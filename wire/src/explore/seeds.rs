//! Selects the random seeds of the instances of programs.
//!
//! The first search gives each instance one seed. If a program turns out to depend on its seed, a
//! few more runs show whether it only generates unique tokens, or makes *small choices* among a few
//! alternatives, such as which row to take. In the latter case the search is repeated, and each
//! instance begins by choosing one of several seeds. No two instances have the same seed, because
//! their tokens would then be equal.

use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::rc::Rc;
use std::sync::Arc;

use rowlock_explorer::runtime::{Rewriter, SimHost};
use rowlock_model::Host;
use rowlock_program::StopFinding;
use rowlock_program::seed;

use super::playback::Transcript;
use super::recording::{Outline, ProgramSeeds, Recording, SeedComparison, SharedRecording};
use super::stop::ProgramLimits;

/// The largest number of random seeds that the explorer tries for one instance of a program. The
/// states of a search grow with this number to the power of the number of instances.
const OPTIONS_MAX: usize = 3;

/// The least and the greatest number of seeds that are compared once a program is known to choose
/// at random among a few alternatives. The aim is to find two seeds with the same choice. Among 24
/// seeds, two pick the same one of 100 rows with a probability of 95%.
const SAMPLES: (usize, usize) = (6, 24);

/// For each program by its position, and for each of its instances, the numbers of the seeds among
/// which the explorer chooses.
pub type SeedOptions = BTreeMap<usize, Vec<Vec<u64>>>;

/// The seeds of all programs of a check, across its searches.
#[derive(Default)]
pub struct Seeds {
    check_seed: u64,
    may_repeat: bool,
    has_compared: bool,
    is_comparison_unfinished: bool,
    /// Whether the pings of all programs are requests. See [`send_pings`](Self::send_pings).
    pub sends_pings: bool,
    /// The [options](Self::options) of an earlier check, with which the programs begin.
    saved_options: SeedOptions,
    /// The recorded behavior of each program in the latest search, keyed by the program's index
    /// among the process definitions (`Client::position`).
    programs: BTreeMap<usize, Rc<SharedRecording>>,
}

impl fmt::Debug for Seeds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Seeds({})", self.check_seed)
    }
}

impl Seeds {
    /// Returns the seeds that `check_seed` selects. The caller must repeat its search with new
    /// processes whenever [`separate`](Self::separate) or [`widen`](Self::widen) asks for it. A
    /// caller that cannot do so uses the default, which has one seed for each instance.
    pub fn new(check_seed: u64) -> Seeds {
        Seeds {
            check_seed,
            may_repeat: true,
            ..Seeds::default()
        }
    }

    /// Returns the seeds that [`separate`](Self::separate) and [`widen`](Self::widen) have given to the
    /// programs. A program that has only its default seeds is left out.
    pub fn options(&self) -> SeedOptions {
        let programs = self.programs.iter();
        let all = programs.map(|(at, p)| (*at, p.recording.borrow().seeds.options.clone()));
        all.filter(|(_, options)| !options.is_empty()).collect()
    }

    /// Gives the programs the [options](Self::options) of an earlier check, so that they can repeat
    /// one of its runs. Call this before the programs are added.
    pub fn restore(&mut self, options: SeedOptions) {
        self.has_compared = !options.is_empty();
        self.saved_options = options;
    }

    /// Returns how often the programs were started in all searches and between them.
    pub fn runs(&self) -> u64 {
        let programs = self.programs.values();
        programs.map(|p| p.recording.borrow().starts()).sum()
    }

    /// Returns what each program has sent in the latest search, by its name.
    pub fn outlines(&self) -> BTreeMap<String, BTreeSet<Outline>> {
        let programs = self.programs.values();
        programs
            .map(|p| (p.name.clone(), p.recording.borrow().outlines()))
            .collect()
    }

    /// Returns the name and the error of a program whose command could not be executed.
    pub fn command_error(&self) -> Option<(String, String)> {
        let mut programs = self.programs.values();
        programs.find_map(|p| Some((p.name.clone(), p.recording.borrow().command_error.clone()?)))
    }

    /// Returns the requests and replies of the program `name` from its start up to the step with
    /// this number in the latest search. The trace of a counterexample has the
    /// [number](rowlock_model::inspection::Trace::last_recorded_steps) of each process's last step.
    pub fn transcript(&self, name: &str, step: usize) -> Option<Transcript> {
        let program = self.programs.values().find(|p| p.name == name)?;
        Some(program.recording.borrow().transcript(step))
    }

    /// Returns whether any program has received the idle signal, which asks a worker to shut down,
    /// in the latest search.
    pub fn stops_when_idle(&self) -> bool {
        let mut programs = self.programs.values();
        programs.any(|p| p.recording.borrow().stops_when_idle())
    }

    /// Finds out whether the idle signal has stopped a worker before it did its work, for example
    /// during a sleep at its start. This starts the programs again, which adds nothing to their
    /// recordings.
    pub fn examine_stops(&self) -> Vec<StopFinding> {
        let programs = self.programs.values();
        Vec::from_iter(programs.filter_map(|p| p.recording.borrow().examine_stops()))
    }

    /// Changes [`ProgramLimits::wakeups`] for the following searches with the same recordings.
    pub fn follow_wakeups(&self, count: u32) {
        for program in self.programs.values() {
            let mut recording = program.recording.borrow_mut();
            recording.limits.wakeups = Some(count);
            recording.has_later_wakeups = false;
        }
    }

    /// Lets [`widen`](Self::widen) examine the runs that have been recorded since its last call,
    /// unless that call has already given some program several seeds.
    pub fn reopen_comparison(&mut self) {
        let mut programs = self.programs.values();
        self.has_compared &= programs.any(|p| p.recording.borrow().seeds.most_options().is_some());
    }

    /// Passes the statements of the programs through `rewriter` in the following searches.
    pub fn rewrite_with(&self, rewriter: &Arc<dyn Rewriter>) {
        for program in self.programs.values() {
            program.recording.borrow_mut().rewriter = Some(Arc::clone(rewriter));
        }
    }

    /// Lets each program be started `more` more times. A search that reaches this limit silently
    /// skips the schedules that would need another start.
    pub fn allow_runs(&self, more: u64) {
        for program in self.programs.values() {
            let mut recording = program.recording.borrow_mut();
            recording.runs_max = recording.starts().saturating_add(more);
        }
    }

    /// Returns whether some run of a program could not be continued to its end, for example because
    /// it hung. The search is then incomplete.
    pub fn is_cut_off(&self) -> bool {
        self.programs
            .values()
            .any(|program| program.recording.borrow().cutoff.is_some())
    }

    /// Returns whether a time limit or an interrupt has kept [`widen`](Self::widen) from finding
    /// out whether a program chooses at random among a few alternatives, such as rows.
    pub fn is_comparison_unfinished(&self) -> bool {
        self.is_comparison_unfinished
    }

    /// Adds a program to the next search.
    pub(super) fn register(&mut self, position: usize, count: usize, new: &Rc<SharedRecording>) {
        let mut recording = new.recording.borrow_mut();
        recording.seeds = ProgramSeeds {
            check_seed: self.check_seed,
            position,
            count,
            may_repeat: self.may_repeat,
            options: self.saved_options.remove(&position).unwrap_or_default(),
        };
        if let Some(earlier) = self.programs.insert(position, Rc::clone(new)) {
            let earlier = earlier.recording.borrow();
            recording.runs = earlier.runs;
            recording.runs_apart.set(earlier.runs_apart.get());
            recording.seeds.options.clone_from(&earlier.seeds.options);
        }
    }

    /// Returns the name of a program for which [`separate`](Self::separate) is needed.
    pub fn wrongly_shared(&self) -> Option<String> {
        let mut programs = self.programs.values();
        let program = programs.find(|p| p.recording.borrow().is_sharing_refuted.get())?;
        Some(program.name.clone())
    }

    /// Returns whether the latest search may have let a [ping](crate::Pings) succeed on a session that
    /// had ended. That can happen without an injected fault, for example after an idle timeout.
    pub fn may_have_wrong_ping(&self) -> bool {
        let mut programs = self.programs.values();
        programs.any(|p| p.recording.borrow().pings().may_be_wrong())
    }

    /// Makes the pings of the programs requests in the following searches, so that they can fail.
    pub fn send_pings(&mut self) {
        self.sends_pings = true;
    }

    /// Makes the next search record each instance of a program separately, with its own random
    /// seed, if a step that was recorded for all instances has turned out to depend on the seed.
    /// That happens if the two seeds that recorded it agreed by chance. Returns whether any program
    /// is affected, in which case the search must be repeated.
    pub fn separate(&mut self) -> bool {
        let mut is_needed = false;
        for program in self.programs.values() {
            let mut recording = program.recording.borrow_mut();
            // Clear the flag. The next search may stop before it has replaced this recording, and
            // the flag would then cause another repetition.
            if recording.is_sharing_refuted.take() {
                let numbers = 1..=recording.seeds.count as u64;
                recording.seeds.options = numbers.map(|number| vec![number]).collect();
                is_needed = true;
            }
        }
        is_needed
    }

    /// Runs the programs that depend on their random seeds with other seeds, within `limits`. If a
    /// program turns out to choose among a few alternatives, such as which row to take, gives its
    /// instances several seeds for the explorer to try. Returns whether it did, in which case the
    /// search must be repeated. Only the first call has an effect.
    pub fn widen(&mut self, limits: &ProgramLimits) -> bool {
        if std::mem::replace(&mut self.has_compared, true) {
            return false;
        }
        let mut recordings = Vec::new();
        let mut comparisons = Vec::new();
        for program in self.programs.values() {
            let mut recording = program.recording.borrow_mut();
            if let Some(comparison) = recording.find_choice(limits) {
                recordings.push(recording);
                comparisons.push(comparison);
            } else if limits.must_stop() && recording.depends_on_seed() {
                self.is_comparison_unfinished = true;
            }
        }
        let counts: Vec<usize> = recordings.iter().map(|r| r.seeds.count).collect();
        for _ in 0..SAMPLES.1 {
            for (at, recording) in recordings.iter_mut().enumerate() {
                let size = comparisons[at].len();
                let is_enough = size >= SAMPLES.0 && has_coincidence(&comparisons, &counts, at);
                if size < SAMPLES.1 && !is_enough {
                    recording.extend_comparison(&mut comparisons[at]);
                }
            }
        }
        for (at, recording) in recordings.iter_mut().enumerate() {
            let classes = ranked(&comparisons, &counts, at).into_iter();
            recording.seeds.options = deal(classes.map(|(_, seeds)| seeds).collect(), counts[at]);
        }
        !comparisons.is_empty()
    }
}

/// Returns the groups of seeds with which the program with the index `at` makes the same random
/// choice. Each comes with the number of instances of any program that can make this choice. The
/// groups with the most instances come first, because they are the likeliest to cause a conflict.
fn ranked(comparisons: &[SeedComparison], counts: &[usize], at: usize) -> Vec<(usize, Vec<u64>)> {
    let all: Vec<_> = comparisons.iter().map(SeedComparison::classes).collect();
    let mut ranked = Vec::new();
    for class in &all[at] {
        let others = all.iter().enumerate().filter(|(other, classes)| {
            *other != at && classes.iter().any(|other| other.picks == class.picks)
        });
        let instances = class.seeds.len().min(counts[at]) + others.count();
        ranked.push((instances, class));
    }
    // Break ties by the chosen values, so that different programs prefer the same choices and can
    // conflict.
    ranked.sort_by_key(|(instances, class)| (Reverse(*instances), class.picks.clone()));
    ranked
        .into_iter()
        .map(|(instances, class)| (instances, class.seeds.clone()))
        .collect()
}

/// Returns whether enough seeds have been tried for the program with the index `at`: whether seeds
/// are known with which two instances make the same random choice. If the program has at most
/// `OPTIONS_MAX` choices, such as two branches, that must be true of every choice.
fn has_coincidence(comparisons: &[SeedComparison], counts: &[usize], at: usize) -> bool {
    let ranked = ranked(comparisons, counts, at);
    let wanted = counts.iter().sum::<usize>().min(2);
    let mut are_shared = ranked.iter().map(|(instances, _)| *instances >= wanted);
    if ranked.len() <= OPTIONS_MAX {
        are_shared.all(|is_shared| is_shared)
    } else {
        are_shared.any(|is_shared| is_shared)
    }
}

/// Distributes seed numbers to `count` instances. Each of `classes` has the seeds that lead to one
/// random choice. An instance gets one unused seed from each of the first `OPTIONS_MAX` classes
/// that have one left, so that instances can make the same choices without sharing a seed.
fn deal(mut classes: Vec<Vec<u64>>, count: usize) -> Vec<Vec<u64>> {
    let hand = |instance: u64| {
        // Each of the seeds 1 to `count` is reserved for one instance, because an instance has the
        // seed with its own number in a schedule that ends before it has chosen one.
        let is_free = |number: &u64| *number == instance || *number > count as u64;
        let take = |class: &mut Vec<u64>| Some(class.remove(class.iter().position(is_free)?));
        let mut hand: Vec<u64> = classes
            .iter_mut()
            .filter_map(take)
            .take(OPTIONS_MAX)
            .collect();
        if hand.len() < 2 && !hand.contains(&instance) {
            hand.push(instance);
        }
        hand
    };
    (1..=count as u64).map(hand).collect()
}

/// Returns the number of an instance of the program with this name, counted from 1.
pub(super) fn instance_number(host: &SimHost, program: &str) -> u64 {
    let name = host.process_name();
    let suffix = name
        .strip_prefix(program)
        .and_then(|rest| rest.strip_prefix('-'));
    suffix.and_then(|suffix| suffix.parse().ok()).unwrap_or(1)
}

/// Lets the explorer choose the random seed for one running copy of a program. Returns the number
/// of the chosen seed, which [`ProgramSeeds::nth`] converts to the seed itself, or `None` if the
/// program's seeds are fixed.
pub(super) async fn choose(recording: &RefCell<Recording>, host: &SimHost) -> Option<u64> {
    let seeds = recording.borrow().seeds.clone();
    seeds.most_options()?;
    let instance = instance_number(host, &recording.borrow().name);
    let numbers = &seeds.options[instance as usize - 1];
    let choice = |number: &u64| seed::choice(seeds.nth(*number));
    let actions: Vec<_> = numbers.iter().map(choice).collect();
    Some(numbers[host.perform_one("seed", &actions).await?])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instances_get_distinct_seeds_of_the_same_classes() {
        let classes = vec![vec![2, 100], vec![101, 102], vec![1], vec![103], vec![104]];
        assert_eq!(
            deal(classes, 3),
            [vec![100, 101, 1], vec![2, 102, 103], vec![104, 3]]
        );
    }
}
