//! Repeats a recorded history with other random seeds, to find a program's *small choices*: random
//! decisions among a few alternatives, such as which row to take. Two instances can make the same
//! small choice and conflict, so the search must try several seeds.
//!
//! Random *tokens*, such as session keys, also differ between seeds, but never collide. Here a
//! token is a long word that looks random and that has not come from the database. Two runs make
//! the same small choices if their requests, events and answers have the same words, apart from
//! tokens.

use std::collections::{BTreeSet, HashSet};
use std::mem::discriminant;
use std::ops::Range;
use std::sync::Arc;

use rowlock_program::seed;

use super::{Input, NodeId, Recording, Sharing, Step, describe};
use crate::explore::http;
use crate::explore::requests::results;
use crate::explore::run::{Behavior, Run, Waking};
use crate::explore::stop::{ProgramLimits, Stop};
use crate::explore::tokens::{Token, Tokens};

/// The numbers of the random seeds for checking that a program behaves the same with any seed. Each
/// history is recorded with two runs. If it is to apply to all instances, the first run has seed 1,
/// and the second usually has one of these; see `next_companion`.
const COMPANIONS: Range<u64> = 64..100;

/// The number of `COMPANIONS` that a copied program keeps using once it has had all of them.
const REUSED_COMPANIONS: u64 = 8;

/// The numbers of the random seeds that are reserved for repeating a recorded history, to see
/// whether the seed changes the program's choices. See [`SeedComparison`].
const SPARES: Range<u64> = COMPANIONS.end..seed::PER_PROGRAM;

/// The largest number of recorded histories that are repeated with other seeds to look for a random
/// choice.
const HISTORIES_MAX: usize = 3;
/// The number of other seeds with which a recorded history is repeated to look for a random choice.
const SCOUTS: usize = 2;

/// The length from which a word can be a random token, such as a session key.
const TOKEN_LENGTH: usize = 6;

#[derive(Clone, Debug)]
struct Word {
    text: String,
    /// Whether the word could be a random token: it is long enough, and has not come from the
    /// database.
    may_be_token: bool,
    is_token: bool,
}

/// Splits a text into words, with all timestamps set to zero. Characters that occur in common
/// encodings of random tokens, such as the `+` and `/` of Base64, do not end a word.
fn words(text: &str) -> Vec<String> {
    let timeless = Arc::<str>::from(text).map_tokens(&mut |token| match token {
        Token::Timestamp(_) => Token::Timestamp(0),
        Token::Uuid(_) => token,
    });
    let words = timeless.split(|c: char| !c.is_alphanumeric() && !"_-+/.$".contains(c));
    words
        .filter(|word| !word.is_empty())
        .map(str::to_owned)
        .collect()
}

/// Returns whether a word is a long number, or mixes digits and cases as a name rarely does.
fn looks_random(word: &str) -> bool {
    let has_run =
        |is_in: fn(char) -> bool, length| word.split(|c| !is_in(c)).any(|run| run.len() >= length);
    let characters = word.bytes().filter(u8::is_ascii_alphanumeric);
    let kinds: Vec<_> = characters
        .map(|c| (c.is_ascii_digit(), c.is_ascii_uppercase()))
        .collect();
    kinds.windows(2).filter(|pair| pair[0] != pair[1]).count() >= 3
        || has_run(|c| c.is_ascii_digit(), TOKEN_LENGTH)
        || has_run(|c| c.is_ascii_alphanumeric(), 16)
}

/// Describes a behavior as a list of words, and marks those that look like random tokens. The
/// length of a sleep is omitted. `offered` has the words that came from the database, which never
/// count as tokens.
fn outline(behavior: &Behavior, offered: &HashSet<String>) -> Vec<Word> {
    let statuses = http::statuses(&behavior.responses);
    let rest = Behavior {
        waking: Waking::None,
        responses: Vec::new(),
        ..behavior.clone()
    };
    let classify = |text: String| {
        let may_be_token = text.len() >= TOKEN_LENGTH && !offered.contains(&text);
        Word {
            is_token: may_be_token && looks_random(&text),
            may_be_token,
            text,
        }
    };
    let text = format!("{} {statuses:?}", describe(&rest));
    words(&text).into_iter().map(classify).collect()
}

/// Returns whether two lists of words differ only in random tokens. It is enough that one of two
/// differing words looks random, because a token can look like a name by chance.
fn agree(a: &[Word], b: &[Word]) -> bool {
    let is_alike = |(a, b): (&Word, &Word)| {
        a.text == b.text || (a.may_be_token && b.may_be_token && (a.is_token || b.is_token))
    };
    a.len() == b.len() && a.iter().zip(b).all(is_alike)
}

/// Returns the words of the rows and notifications in an input.
fn received(input: &Input) -> Vec<String> {
    let (Input::Reply(_, reply) | Input::Notification(_, reply)) = input else {
        return Vec::new();
    };
    let rows = results(&reply.response)
        .iter()
        .flat_map(|result| result.rows.iter());
    let values = rows.flat_map(|row| row.iter().map(ToString::to_string));
    let payloads = reply
        .report
        .notifications
        .iter()
        .map(|n| n.payload.to_string());
    values
        .chain(payloads)
        .flat_map(|text| words(&text))
        .collect()
}

/// Where a run with another seed first differs from the recorded history: the index of the step,
/// and the words that describe what the run did there. `None` if it never differs.
type Departure = Option<(usize, Vec<Word>)>;

/// A group of random seeds with which a program makes the same choice, such as the same row.
pub(in crate::explore) struct Class {
    /// The words that distinguish this group's first choice from those of other groups, such as the
    /// key of the chosen row.
    pub(in crate::explore) picks: Vec<String>,
    pub(in crate::explore) seeds: Vec<u64>,
}

/// The results of repeating one recorded history with different random seeds, which show the seeds
/// that lead to the same choices.
pub(in crate::explore) struct SeedComparison {
    path: Vec<NodeId>,
    /// The words that describe each recorded step.
    outlines: Vec<Vec<Word>>,
    offered: HashSet<String>,
    /// The index of the first step whose input contains a random token that the recorded run had
    /// sent, or `usize::MAX`. A run with another seed sees a token there that is not its own, so it
    /// may behave differently from then on without having made a random choice.
    echo: usize,
    /// The number of the seed of the recorded run.
    owner: u64,
    /// The numbers of the seeds to try next, in reverse order.
    untried: Vec<u64>,
    samples: Vec<(u64, Departure)>,
}

impl SeedComparison {
    /// Returns the number of seeds that were compared.
    pub(in crate::explore) fn len(&self) -> usize {
        self.samples.len() + 1
    }

    /// Groups the seeds by their choices.
    pub(in crate::explore) fn classes(&self) -> Vec<Class> {
        let positions = || {
            self.samples
                .iter()
                .filter_map(|(_, to)| Some(to.as_ref()?.0))
        };
        let recorded = (self.owner, None);
        let is_comparable = positions().all(|at| at < self.echo);
        let mut groups: Vec<(&Departure, Vec<u64>)> = Vec::new();
        for (number, departure) in is_comparable
            .then_some(&recorded)
            .into_iter()
            .chain(&self.samples)
        {
            let same = groups
                .iter()
                .position(|(other, _)| match (departure, other) {
                    (Some((a, first)), Some((b, second))) => a == b && agree(first, second),
                    (a, b) => a.is_none() && b.is_none(),
                });
            match same {
                Some(at) => groups[at].1.push(*number),
                None => groups.push((departure, vec![*number])),
            }
        }
        let first = positions().min().unwrap_or(0);
        let plain_words = |departure: &Departure| -> Vec<String> {
            let own = departure.as_ref().filter(|(at, _)| *at == first);
            let outline = own.map_or(&self.outlines[first], |(_, outline)| outline);
            let plain = outline.iter().filter(|word| !word.is_token);
            plain.map(|word| word.text.clone()).collect()
        };
        let all: Vec<_> = groups.iter().map(|(to, _)| plain_words(to)).collect();
        let count = |words: &[String], word: &String| words.iter().filter(|w| *w == word).count();
        let class = |((_, seeds), class_words): ((_, Vec<u64>), &Vec<String>)| {
            let is_pick = |w: &&String| {
                all.iter()
                    .any(|other| count(other, w) < count(class_words, w))
            };
            let picks: BTreeSet<String> = class_words.iter().filter(is_pick).cloned().collect();
            Class {
                picks: picks.into_iter().collect(),
                seeds,
            }
        };
        groups.into_iter().zip(&all).map(class).collect()
    }
}

/// Returns the number of the second run's seed in the pair that follows `earlier_pairs` others.
///
/// A new seed costs a real start even if the program `is_copied`, because a runtime draws its random
/// numbers while it starts. Each seed gets one run anyway, since it may be the only one that takes
/// a rare branch. After that, a copied program alternates among a few seeds that have templates.
fn companion(earlier_pairs: u64, is_copied: bool) -> u64 {
    let count = COMPANIONS.end - COMPANIONS.start;
    let period = if is_copied && earlier_pairs >= count {
        REUSED_COMPANIONS
    } else {
        count
    };
    let position = earlier_pairs.checked_sub(count).unwrap_or(earlier_pairs);
    COMPANIONS.start + position % period
}

impl Recording {
    /// Returns the number of the random seed for the second run of a new pair that records for all
    /// instances. The first run always has seed 1. Two seeds can lead to the same choice by chance,
    /// so later pairs use other seeds, which needs no extra run.
    pub(super) fn next_companion(&self) -> u64 {
        if self.seeds.may_repeat && self.nodes.len() > 1 {
            companion(self.runs / 2, self.templates.are_in_use())
        } else {
            2
        }
    }

    /// Returns whether any recorded behavior of the program applies only to one random seed.
    pub(in crate::explore) fn depends_on_seed(&self) -> bool {
        self.has_sharing(Sharing::depends_on_seed)
    }

    /// Repeats a few recorded histories with other random seeds, and returns the comparison for the
    /// first in which the seed decides between alternatives, such as which row to take. Differences
    /// in random tokens do not count. A program that has not depended on its seed is not run.
    pub(in crate::explore) fn find_choice(
        &mut self,
        limits: &ProgramLimits,
    ) -> Option<SeedComparison> {
        self.limits = limits.clone();
        self.suspended.clear();
        let paths = self.representative_paths();
        paths.into_iter().find_map(|path| {
            let mut comparison = self.begin_comparison(path);
            (0..SCOUTS).find(|_| {
                self.extend_comparison(&mut comparison);
                comparison.classes().len() > 1
            })?;
            Some(comparison)
        })
    }

    /// Chooses up to `HISTORIES_MAX` recorded histories to repeat with other random seeds. Each
    /// depends on the seed, and adds as many kinds of steps as possible that the earlier ones lack.
    fn representative_paths(&self) -> Vec<Vec<NodeId>> {
        if !self.depends_on_seed() {
            return Vec::new();
        }
        let kind = |step: &Step| -> Vec<String> {
            let words = outline(&step.behavior, &HashSet::new()).into_iter();
            let names = words.filter(|w| !w.is_token && !w.text.contains(char::is_numeric));
            names.map(|word| word.text).collect()
        };
        let kinds: Vec<_> = self
            .nodes
            .iter()
            .map(|n| n.step.as_deref().map(kind))
            .collect();
        let is_last = |id: &NodeId| {
            let node = &self.nodes[*id];
            node.sharing.depends_on_seed()
                && node.step.is_some()
                && node.children.values().all(|child| kinds[*child].is_none())
        };
        let mut candidates: Vec<Vec<NodeId>> = (0..self.nodes.len())
            .rev()
            .filter(is_last)
            .map(|last| self.path_to(last).split_off(1))
            .collect();
        let mut paths = Vec::new();
        let mut covered = HashSet::new();
        while paths.len() < HISTORIES_MAX {
            let gain = |path: &Vec<NodeId>| {
                let kinds = path.iter().map(|id| &kinds[*id]);
                let new: HashSet<_> = kinds.filter(|kind| !covered.contains(kind)).collect();
                new.len()
            };
            let gains = candidates.iter().map(gain).enumerate();
            let Some((best, 1..)) = gains.max_by_key(|(_, gain)| *gain) else {
                break;
            };
            let path = candidates.remove(best);
            covered.extend(path.iter().map(|id| &kinds[*id]));
            paths.push(path);
        }
        paths
    }

    fn begin_comparison(&self, path: Vec<NodeId>) -> SeedComparison {
        let mut offered = HashSet::new();
        let mut sent = HashSet::new();
        let mut outlines = Vec::new();
        let mut echo = usize::MAX;
        let mut owner = 1;
        let mut differing_seed = 2;
        for (at, id) in path.iter().enumerate() {
            let node = &self.nodes[*id];
            let (parent, input) = node.parent.as_ref().expect("only the root has no parent");
            for word in received(input) {
                if sent.contains(&word) {
                    echo = echo.min(at);
                } else {
                    offered.insert(word);
                }
            }
            let words = outline(&self.recorded(*id).behavior, &offered);
            sent.extend(words.iter().filter(|w| w.is_token).map(|w| w.text.clone()));
            outlines.push(words);
            differing_seed = self.nodes[*parent]
                .split
                .get(input)
                .map_or(differing_seed, |number| *number);
            if let Sharing::Seeded(number) | Sharing::Concrete(number) = node.sharing {
                owner = number;
            }
        }
        // The two seeds that are known to differ come first.
        let mut untried: Vec<u64> = SPARES.rev().chain([differing_seed, 1]).collect();
        untried.retain(|number| *number != owner);
        SeedComparison {
            path,
            outlines,
            offered,
            echo,
            owner,
            untried,
            samples: Vec::new(),
        }
    }

    /// Repeats the history of `comparison` with one more seed and adds the result, unless no seed
    /// is left or a limit is reached.
    pub(in crate::explore) fn extend_comparison(&mut self, comparison: &mut SeedComparison) {
        let Some(number) = comparison
            .untried
            .pop()
            .filter(|_| !self.limits.must_stop())
        else {
            return;
        };
        self.runs += 1;
        if let Ok(departure) = self.follow_comparison(comparison, number) {
            comparison.samples.push((number, departure));
        }
    }

    fn follow_comparison(
        &self,
        comparison: &SeedComparison,
        number: u64,
    ) -> Result<Departure, Stop> {
        let time = self.nodes[comparison.path[0]].time;
        // The run keeps the name of the recorded one, because another name is no random choice.
        let program = self.named(&self.program, comparison.owner);
        let mut run =
            self.start_run(&program, self.virtuality(0, time, Sharing::Seeded(number)))?;
        for (at, id) in comparison.path.iter().enumerate() {
            let node = &self.nodes[*id];
            let (_, input) = node.parent.as_ref().expect("only the root has no parent");
            let behavior = match self.driver().deliver(&mut run, input, node.time) {
                Ok(behavior) => behavior,
                Err(stop @ (Stop::Limit(_) | Stop::Failed(_) | Stop::EarlyTimer(_))) => {
                    return Err(stop);
                }
                // The failure counts as a different choice. If the search then uses this seed, it
                // reports the failure itself.
                Err(_) => return Ok(Some((at, Vec::new()))),
            };
            let words = outline(&behavior, &comparison.offered);
            if !agree(&words, &comparison.outlines[at]) {
                return Ok(Some((at, words)));
            }
            if !bind_symbols(&mut run, &behavior, self.recorded(*id)) {
                break;
            }
        }
        Ok(None)
    }
}

/// Stores the UUIDs and timestamps that `run` has sent in `actual` as the values of the
/// placeholders in the recorded `step`, so that later replies can be given the run's own values.
/// Returns `false` if the step has new placeholders and the run's values do not line up with the
/// recorded ones.
pub(super) fn bind_symbols(run: &mut Run, actual: &Behavior, step: &Step) -> bool {
    let sent = super::tokens_of(actual);
    let recorded = super::tokens_of(&step.behavior);
    let are_aligned = sent
        .iter()
        .map(discriminant)
        .eq(recorded.iter().map(discriminant));
    if are_aligned {
        let mut upcoming = step.symbols.iter().copied();
        for (sent, recorded) in sent.into_iter().zip(recorded) {
            run.bindings.match_recorded(sent, recorded, &mut upcoming);
        }
    }
    are_aligned || step.symbols.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copied_program_gets_every_seed_before_it_repeats_a_few() {
        let seeds = |pairs: Range<u64>, is_copied| {
            BTreeSet::from_iter(pairs.map(|pair| companion(pair, is_copied)))
        };
        assert_eq!(seeds(1..37, true), COMPANIONS.collect());
        assert_eq!(seeds(37..500, true).len(), 8);
        assert_eq!(seeds(37..500, false), COMPANIONS.collect());
    }

    #[test]
    fn tokens_are_told_from_names() {
        for token in [
            "5004100",
            "0.8444218515",
            "x-7Kq_2b",
            "9f86d081",
            "qwhzkxmvbnrtplsd",
        ] {
            assert!(looks_random(token), "{token}");
        }
        for name in ["warehouse_east", "seat-12", "Shipped", "queue_2", "10001"] {
            assert!(!looks_random(name), "{name}");
        }
    }
}
