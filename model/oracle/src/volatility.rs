//! Learns from the serial runs which values are generated, such as keys, tokens and process IDs.
//!
//! A [`Place`] is a location in an outcome, such as a column or a field of a JSON response. It is
//! *volatile* if it holds generated values. There are three kinds of evidence for that:
//!
//! * The place differs in the *perturbed run*, which repeats a serial run with other generated
//!   keys. That finds the keys wherever they are copied to, and also numbers that depend on the
//!   clock.
//! * Runs of the same order by other instances of a process, or with other random seeds, have
//!   different values there that are not in the initial rows. That finds tokens, and values that
//!   identify a process.
//! * A run stores a new UUID there.
//!
//! Volatile places that share a value form a *domain*, such as `orders.id`, `item.order_id` and the
//! field `id` of a response. The values of a domain are *renamed*: two runs are equal if replacing
//! the values of one consistently gives the other. That preserves which rows and answers refer to
//! each other.
//!
//! Values are instead *erased*, that is, ignored altogether, if no row or effect stores them, like
//! a CSRF token. They are also erased in a column such as `locked_by`, where a worker writes its
//! own name on all the jobs that it takes, because concurrent workers may divide the jobs in any
//! way.
//!
//! The key of an existing row is never erased. If runs of the same order pick different rows, such
//! as a random voucher, a concurrent run may pick yet another one even with the same seed. Those
//! keys are therefore renamed, so that handing out one voucher twice still differs from handing out
//! two.
//!
//! Random values from the database server, such as those of `random()`, are found separately, by
//! [`draws`].

use std::collections::{BTreeMap, BTreeSet};

use crate::draws::{self, Drawn};
use crate::form::count;
use crate::lines::{Atom, Line, Place, looks_generated};
use crate::outcome::{Sample, with_prefixes};
use crate::varying::VARIES;

/// Determines the tolerance for a fraction that varies between runs, such as a token bucket that
/// refills with time. The tolerance is this multiple of the change that was seen when a serial run
/// was repeated.
pub(crate) const TOLERANCE_FACTOR: f64 = 4.0;

/// The relative tolerance for floating-point numbers. A sum of such numbers depends slightly on the
/// order of its terms, which concurrency can change.
const FLOAT_TOLERANCE: f64 = 1e-9;

/// The number of digits from which a random integer is treated as a unique token, because two such
/// integers are practically never equal by chance.
const UNIQUE_DIGITS: usize = 9;

/// How a value from one run is compared with its counterpart in another run.
pub(crate) enum Treatment {
    Exact,
    /// The value is a number, and counts as equal to any that is at most this far away.
    Approximate(f64),
    /// The value is a key or a token. It may differ between runs, but must occur in the same rows
    /// and answers. The number identifies its *domain*, which is the set of columns and fields that
    /// share such values.
    Renamed(usize),
    /// The value is ignored.
    Erased,
}

/// What has been learned about which values are generated, and therefore how each value is
/// compared. See [`Volatility::treatment`].
#[derive(Clone, Debug, Default)]
pub(crate) struct Volatility {
    /// The values in the initial rows, each with its location. `existing` has the same values
    /// without their locations.
    initial: BTreeSet<(Place, Atom)>,
    existing: BTreeSet<Atom>,
    /// The values that stayed the same when a serial run was repeated with other keys, although
    /// other values at their location changed. They are constants, such as a reference to an
    /// existing row, and are compared exactly.
    stable: BTreeSet<(Place, Atom)>,
    /// Maps each location that holds generated values to the number of its *domain*. Locations that
    /// share values, such as `orders.id` and `item.order_id`, have the same domain.
    domains: BTreeMap<Place, usize>,
    /// The locations at which only UUIDs and random-looking words count as generated. A number or a
    /// plain word there, such as `expired`, is compared exactly.
    tokens: BTreeSet<Place>,
    /// The domains (sets of columns and fields that share generated values) whose references are
    /// checked. Their values may differ between runs, but must occur in the same rows and
    /// responses. The generated values of other domains are ignored.
    renamed: BTreeSet<usize>,
    /// The locations at which a process writes its own name or ID on the work that it takes, such
    /// as a column `locked_by`. Their generated values are ignored, because concurrent workers may
    /// divide the work in any way. See [`Self::choose_renamed`].
    signatures: BTreeSet<Place>,
    /// The locations that hold a value of an existing row which the program has picked at random,
    /// such as the code of the voucher that it hands out.
    picks: BTreeSet<Place>,
    tolerances: BTreeMap<Place, f64>,
    /// The locations that hold random values, such as results of SQL's `random()`, each with the
    /// values that were seen there.
    drawn: BTreeMap<Place, Drawn>,
    /// The locations in responses and outputs at which some run has had the placeholder [`VARIES`],
    /// which a backend inserts for a word that it has seen vary.
    masked: BTreeSet<Place>,
}

/// All values that a run has at each location, such as a column, in sorted order.
type Contents<'a> = BTreeMap<&'a Place, Vec<&'a Atom>>;

fn contents(lines: &[Line]) -> Contents<'_> {
    let mut contents = Contents::new();
    for (place, atom) in lines.iter().flat_map(Line::atoms) {
        contents.entry(place).or_default().push(atom);
    }
    contents.values_mut().for_each(|atoms| atoms.sort());
    contents
}

/// Returns the numbers among some atoms, in ascending order.
fn numbers(atoms: &[&Atom]) -> Vec<f64> {
    let mut numbers: Vec<f64> = atoms.iter().filter_map(|a| a.number()).collect();
    numbers.sort_by(f64::total_cmp);
    numbers
}

fn largest_change(first: &[f64], second: &[f64]) -> f64 {
    let changes = first.iter().zip(second).map(|(a, b)| (a - b).abs());
    changes.fold(0.0, f64::max)
}

/// Returns the locations at which two runs have the same number of values but not the same values,
/// each with the values of both runs. Differences in timestamps do not count.
fn disagreements<'a>(
    first: &'a Contents<'a>,
    second: &'a Contents<'a>,
) -> impl Iterator<Item = (&'a Place, [&'a [&'a Atom]; 2])> {
    first.iter().filter_map(|(place, ours)| {
        let theirs = second.get(place)?;
        let is_comparable = |atom: &&&Atom| !matches!(atom, Atom::Time(_));
        let [a, b] = [ours, theirs].map(|atoms| atoms.iter().filter(is_comparable));
        (ours.len() == theirs.len() && !a.eq(b)).then_some((*place, [&ours[..], &theirs[..]]))
    })
}

impl Volatility {
    /// Learns which values are generated from the serial runs in `samples`.
    ///
    /// `initial` has the values of the initial rows that all runs have in common. `perturbed` has
    /// the changes of the first complete serial run, and those of its repetition with other
    /// generated keys.
    pub(crate) fn learn(
        initial: BTreeSet<(Place, Atom)>,
        samples: &[Sample],
        perturbed: Option<[&[Line]; 2]>,
    ) -> Volatility {
        let mut learned = Volatility {
            existing: initial.iter().map(|(_, atom)| atom.clone()).collect(),
            initial,
            ..Volatility::default()
        };
        if let Some([base, repeated]) = perturbed {
            learned.compare_perturbed(&contents(base), &contents(repeated));
        }
        learned.compare_samples(samples);
        for sample in samples {
            learned.join_domains(&sample.lines, false);
        }
        if let Some([_, repeated]) = perturbed {
            learned.join_domains(repeated, true);
        }
        learned.choose_renamed(samples);
        learned
    }

    /// Learns where generated values are from the serial runs in `samples`. A location holds
    /// generated values if a run stores a new UUID there, or if two runs of the same order have
    /// different tokens or process IDs there. Locations with the placeholder [`VARIES`] are
    /// recorded too.
    pub(crate) fn compare_samples(&mut self, samples: &[Sample]) {
        let mut first_of_order: BTreeMap<_, (&Sample, Contents<'_>)> = BTreeMap::new();
        for sample in samples {
            self.add_masked(self.unknown_masks(&sample.lines));
            let own = contents(&sample.lines);
            for (place, atoms) in &own {
                let is_new = |a: &&Atom| matches!(a, Atom::Uuid(_)) && !self.existing.contains(a);
                if atoms.iter().any(is_new) {
                    self.add(place, true);
                }
            }
            match first_of_order.get(&sample.order) {
                Some((first, contents)) => self.compare_instances(first, contents, &own),
                None => drop(first_of_order.insert(&sample.order, (sample, own))),
            }
        }
    }

    /// Returns the locations at which a response or an output in `lines` has the placeholder
    /// [`VARIES`], and which are not yet known to vary.
    pub(crate) fn unknown_masks(&self, lines: &[Line]) -> Vec<Place> {
        let answers = lines.iter().filter(|line| line.actor().is_some());
        let is_unknown = |(place, atom): &&(Place, Atom)| {
            matches!(atom, Atom::Word(word) if word.contains(VARIES))
                && !self.masked.contains(place)
        };
        let atoms = answers.flat_map(Line::atoms).filter(is_unknown);
        atoms.map(|(place, _)| place.clone()).collect()
    }

    /// Returns whether a value is ignored because some run has the placeholder [`VARIES`] at its
    /// location.
    ///
    /// Only a value that could itself be generated is ignored, such as a number or a token. A
    /// `null` or a plain word still counts, so `{"token": "expired"}` differs from a response with
    /// a real token.
    fn is_masked(&self, (place, atom): &(Place, Atom)) -> bool {
        let may_vary = match atom {
            Atom::Null => false,
            Atom::Word(word) => {
                word.contains(VARIES)
                    || word.contains(|c: char| c.is_ascii_digit())
                    || looks_generated(word)
            }
            Atom::Number(..) | Atom::Time(_) | Atom::Uuid(_) => true,
        };
        may_vary && self.masked.contains(place)
    }

    /// Records that some run has the placeholder [`VARIES`] at these locations, so that numbers and
    /// tokens there are ignored from now on.
    pub(crate) fn add_masked(&mut self, places: Vec<Place>) {
        self.masked.extend(places);
    }

    /// Learns where generated keys are by comparing `base`, a serial run of an order other than the
    /// first, with `perturbed`, its repetition with other keys. At locations that only this
    /// comparison reveals, the keys are ignored altogether instead of having their references
    /// checked.
    pub(crate) fn compare_order(&mut self, base: &[Line], perturbed: &[Line]) {
        self.compare_perturbed(&contents(base), &contents(perturbed));
    }

    fn add(&mut self, place: &Place, is_token: bool) {
        let next = self.domains.len();
        let is_new = *self.domains.entry(place.clone()).or_insert(next) == next;
        if !is_token {
            self.tokens.remove(place);
        } else if is_new {
            self.tokens.insert(place.clone());
        }
    }

    fn compare_perturbed(&mut self, base: &Contents<'_>, repeated: &Contents<'_>) {
        for (place, [ours, theirs]) in disagreements(base, repeated) {
            let a = numbers(ours);
            let b = numbers(theirs);
            if a.iter().chain(&b).any(|number| number.fract() != 0.0) {
                let tolerance = largest_change(&a, &b) * TOLERANCE_FACTOR;
                let known = self.tolerances.entry(place.clone()).or_default();
                *known = known.max(tolerance);
                continue;
            }
            self.add(place, false);
            let common = ours.iter().filter(|atom| theirs.contains(atom));
            self.stable
                .extend(common.map(|atom| (place.clone(), (*atom).clone())));
        }
    }

    /// Learns where random values are, by comparing `runs`, which are the changes of repetitions of
    /// one serial order. `keep` can narrow or discard the varying values of each location before
    /// they are recorded.
    ///
    /// If those values all come from one column of the initial rows, the program has picked a row
    /// at random, and they are treated as keys. Otherwise they are ignored in comparisons.
    pub(crate) fn compare_draws(&mut self, runs: &[&[Line]], keep: fn(Drawn) -> Option<Drawn>) {
        for (place, drawn) in draws::find(runs) {
            let Some(drawn) = keep(drawn) else {
                continue;
            };
            let atoms = Vec::from_iter(&drawn.varying);
            if !atoms.is_empty() && !drawn.is_flag() && self.is_key(&atoms, &[]) {
                self.picks.insert(place);
            } else {
                self.drawn.insert(place, drawn);
            }
        }
    }

    /// Returns whether a value is random and must therefore be ignored. This is false for a random
    /// token that is long enough to be unique and is known as a generated value, because the judge
    /// then checks that its copies in rows and responses agree.
    pub(crate) fn is_drawn(&self, placed: &(Place, Atom)) -> bool {
        let is_unique = |atom: &Atom| match atom {
            Atom::Word(word) => looks_generated(word),
            Atom::Number(digits, is_float) => !is_float && digits.len() >= UNIQUE_DIGITS,
            _ => false,
        };
        self.drawn.get(&placed.0).is_some_and(|drawn| {
            // Decide by all the values seen at this location, not by this one, because a random
            // number from a large range can be short by chance.
            let is_tracked =
                || drawn.varying.iter().any(is_unique) && self.domain(placed).is_some();
            drawn.contains(&placed.1) && !is_tracked()
        })
    }

    /// Returns whether a value is a number that is presumably computed from the time, because
    /// fractions at its location have varied between repetitions of a serial run.
    pub(crate) fn depends_on_clock(&self, (place, atom): &(Place, Atom)) -> bool {
        matches!(atom, Atom::Number(..)) && self.tolerances.contains_key(place)
    }

    pub(crate) fn has_tolerances(&self) -> bool {
        !self.tolerances.is_empty()
    }

    /// Returns, for each location whose fractions vary between serial runs, the least amount beyond that
    /// variation by which a process changes a number there. For example, that is 0.999 for a rate limiter
    /// that goes from 5 to 4.001 and then to 3.002.
    pub(crate) fn smallest_changes(&self, samples: &[Sample]) -> BTreeMap<Place, f64> {
        let change_at = |place: &Place, tolerance: f64| {
            let values = |sample: &Sample, is_added: bool| -> Vec<f64> {
                let lines = sample.lines.iter().filter(|l| (l.sign > 0) == is_added);
                let atoms = lines.flat_map(Line::atoms).filter(|(at, _)| at == place);
                atoms.filter_map(|(_, atom)| atom.number()).collect()
            };
            let mut changes = Vec::new();
            for (sample, prefixes) in with_prefixes(samples) {
                let mut old = values(sample, false);
                if let Some(prefix) = prefixes.last() {
                    old.extend(values(prefix, true));
                }
                for new in values(sample, true).iter().filter(|n| !old.contains(n)) {
                    let distances = old.iter().map(|old| (new - old).abs());
                    changes.extend(distances.filter(|d| *d > tolerance).min_by(f64::total_cmp));
                }
            }
            changes.into_iter().min_by(f64::total_cmp)
        };
        let varying = self.tolerances.iter();
        varying
            .filter_map(|(place, tolerance)| Some((place.clone(), change_at(place, *tolerance)?)))
            .collect()
    }

    /// Increases the tolerance of each location with varying fractions, so that it covers the
    /// variation between the serial run `base` and all its `repetitions`.
    pub(crate) fn widen_tolerances(&mut self, base: &[Line], repetitions: &[Vec<Line>]) {
        let base = contents(base);
        let others = Vec::from_iter(repetitions.iter().map(|lines| contents(lines)));
        for (place, tolerance) in &mut self.tolerances {
            let own = base.get(place).map_or(Vec::new(), |atoms| numbers(atoms));
            let mut all = own.clone();
            let others = others.iter().filter_map(|other| other.get(place));
            for other in others.map(|atoms| numbers(atoms)) {
                if other.len() == own.len() {
                    *tolerance = tolerance.max(largest_change(&own, &other) * TOLERANCE_FACTOR);
                    all.extend(other);
                }
            }
            // The runs were compared in sorted order above. With many random numbers, the nth
            // smallest changes little between runs, although a single number can be anywhere in the
            // range. So also cover the width of the widest cluster of values.
            all.sort_by(f64::total_cmp);
            let ranges = all.chunk_by(|a, b| b - a <= *tolerance);
            let widest = ranges
                .map(|range| range[range.len() - 1] - range[0])
                .fold(0.0, f64::max);
            *tolerance = tolerance.max(2.0 * widest);
        }
    }

    /// Learns where tokens and process IDs are, by comparing `first` and `second`, the values of
    /// two runs of the same serial order with other instances or random seeds. `sample` is the run
    /// that `first` comes from.
    ///
    /// A small random choice, such as an amount or a status, is still compared exactly. The serial
    /// runs cover every seed that a concurrent run can have, so one of them makes the same choice.
    fn compare_instances(&mut self, sample: &Sample, first: &Contents<'_>, second: &Contents<'_>) {
        for (place, [ours, theirs]) in disagreements(first, second) {
            let is_new = |atom: &&&Atom| !theirs.contains(atom) && !self.existing.contains(atom);
            let Some(atom) = ours.iter().find(is_new) else {
                let is_old = |atom: &&Atom| self.existing.contains(atom);
                if ours.iter().chain(theirs).all(is_old) && self.is_key(ours, theirs) {
                    self.picks.insert(place.clone());
                }
                continue;
            };
            let is_stored_twice = ours.iter().filter(|other| *other == atom).count() > 1;
            match atom {
                Atom::Word(word) if looks_generated(word) => self.add(place, true),
                // This looks like a worker's name, such as `w1`. In a serial run, the first worker
                // takes all the jobs, so it writes its name or process ID on several rows.
                Atom::Word(word) if is_stored_twice && word.contains(|c: char| c.is_numeric()) => {
                    self.add(place, false);
                }
                Atom::Number(digits, false)
                    if digits.len() >= 3
                        && !digits.contains('.')
                        && (is_stored_twice || !sample.has_updated(&place.table)) =>
                {
                    self.add(place, false);
                }
                _ => {}
            }
        }
    }

    /// Returns whether all values in `ours` and `theirs` occur in one and the same column of the
    /// initial rows. That suggests that they are keys of existing rows. `ours` must not be empty.
    fn is_key(&self, ours: &[&Atom], theirs: &[&Atom]) -> bool {
        let places = self.initial.iter().filter(|(_, atom)| atom == ours[0]);
        places.into_iter().any(|(place, _)| {
            let is_there = |atom: &&Atom| self.initial.contains(&(place.clone(), (*atom).clone()));
            ours.iter().chain(theirs).all(is_there)
        })
    }

    /// Returns the *domain* of a generated value, which is a number that is shared by all columns
    /// and fields that refer to each other, such as `orders.id` and `item.order_id`. Returns `None`
    /// if the value is not generated, for example because it is in the initial rows.
    pub(crate) fn domain(&self, (place, atom): &(Place, Atom)) -> Option<usize> {
        let domain = *self.domains.get(place)?;
        let is_generated = match atom {
            Atom::Null | Atom::Time(_) => false,
            Atom::Uuid(_) => !self.existing.contains(atom),
            Atom::Word(word) => {
                !self.existing.contains(atom)
                    && (looks_generated(word) || !self.tokens.contains(place))
            }
            Atom::Number(..) => !self.tokens.contains(place),
        };
        let placed = (place.clone(), atom.clone());
        (is_generated && !self.initial.contains(&placed) && !self.stable.contains(&placed))
            .then_some(domain)
    }

    /// Merges the domains (sets of related columns and fields) that have a generated value in
    /// common in `lines`, since one of them then refers to the other.
    ///
    /// Numbers are considered only if `compares_numbers` is true. In an ordinary run, unrelated
    /// tables both have a key 1 by chance. Only in the perturbed run does each table have its own
    /// range of keys.
    fn join_domains(&mut self, lines: &[Line], compares_numbers: bool) {
        let mut first_places: BTreeMap<&Atom, &Place> = BTreeMap::new();
        for placed @ (place, atom) in lines.iter().flat_map(Line::atoms) {
            let Some(domain) = self.domain(placed) else {
                continue;
            };
            if compares_numbers || atom.number().is_none() {
                let other = self.domains[*first_places.entry(atom).or_insert(place)];
                self.domains
                    .values_mut()
                    .filter(|d| **d == domain)
                    .for_each(|d| *d = other);
            }
        }
    }

    /// Returns the generated values, such as keys and tokens, in the added rows and the external
    /// effects among `lines`, grouped by their location.
    fn stored_values<'a>(&self, lines: &'a [Line]) -> Contents<'a> {
        let mut values = Contents::new();
        let added = lines.iter().filter(|l| l.sign > 0 && l.actor().is_none());
        for placed in added.flat_map(Line::atoms) {
            if self.domain(placed).is_some() {
                values.entry(&placed.0).or_default().push(&placed.1);
            }
        }
        values
    }

    /// Decides which generated values have their references checked, and fills in `renamed` and
    /// `signatures`.
    ///
    /// References are checked in every domain (set of related columns and fields) whose values a
    /// serial run stores in a row or an effect. The exception is a *signature*: a location at which
    /// one process writes the same new value on several rows or effects that concurrent processes
    /// could have divided among themselves. For example, the first worker of a serial run takes all
    /// jobs and writes its name in `locked_by`. In a concurrent run, each worker may take some of
    /// the jobs, which is correct too.
    ///
    /// Two similar cases are not signatures. An order's key on its items is not, because each
    /// request adds items of its own. Neither is a value that the next process replaces, because
    /// the first process has then not taken any work away from it.
    fn choose_renamed(&mut self, samples: &[Sample]) {
        let mut repeated = BTreeSet::new();
        let mut divisible = BTreeSet::new();
        let mut replaced = BTreeSet::new();
        // The samples list each order after its prefixes. The latest sample with one process fewer
        // is therefore the state before this sample's last process ran.
        let mut prefixes: BTreeMap<usize, Contents<'_>> = BTreeMap::new();
        for sample in samples {
            let stored = self.stored_values(&sample.lines);
            let turns = sample.order.len();
            let prefix = turns.checked_sub(1).and_then(|n| prefixes.get(&n));
            for (&place, values) in &stored {
                let domain = self.domains[place];
                self.renamed.insert(domain);
                let earlier = prefix.and_then(|prefix| prefix.get(place));
                let new = values
                    .iter()
                    .filter(|v| earlier.is_none_or(|old| !old.contains(v)));
                if count(new.map(|value| (value, 1))).values().any(|n| *n > 1) {
                    repeated.insert(place);
                }
                if earlier.is_some_and(|old| old.iter().any(|value| !values.contains(value))) {
                    replaced.insert(place);
                }
                let of_domain = stored.iter().filter(|(p, _)| self.domains[**p] == domain);
                let mut all = of_domain.flat_map(|(_, values)| values);
                let is_of_one = values.iter().all(|value| *value == values[0]);
                let is_uneven = is_of_one || all.any(|value| !values.contains(value));
                let mut removed = sample.lines.iter().filter(|line| line.sign < 0);
                if sample.is_complete && (is_uneven || removed.any(|l| l.table == place.table)) {
                    divisible.insert(place);
                }
            }
            prefixes.insert(turns, stored);
        }
        let signatures = repeated.intersection(&divisible);
        let signatures = signatures
            .filter(|place| !replaced.contains(*place) && self.is_contested(place, samples));
        self.signatures = signatures.map(|place| (*place).clone()).collect();
    }

    /// Returns whether the processes compete for the rows or effects that get a generated value at
    /// `place`. They do if a complete serial run does not simply have the sum of what each process
    /// produces when it runs alone.
    ///
    /// For example, two workers compete for jobs: each takes all of them when it runs alone, but
    /// the second gets none after the first. Two customers who each attach their own items to a new
    /// order do not compete.
    fn is_contested(&self, place: &Place, samples: &[Sample]) -> bool {
        samples.iter().filter(|s| s.is_complete).any(|complete| {
            let turns = complete.order.chunks(1);
            let alone = turns.filter_map(|turn| samples.iter().find(|s| s.order == turn));
            let separately = alone.flat_map(|sample| self.signed_lines(place, sample));
            count(separately) != count(self.signed_lines(place, complete))
        })
    }

    /// Returns the rows and effects of a serial run that have a generated value at `place`. Each is
    /// reduced to its values other than generated ones and timestamps, so that it can be compared
    /// between runs, and comes with its [sign](Line::sign): 1 if the run added it, and -1 if the
    /// run removed it.
    fn signed_lines<'a>(
        &self,
        place: &Place,
        sample: &'a Sample,
    ) -> impl Iterator<Item = (Vec<&'a Atom>, i32)> {
        let is_signature =
            move |placed: &(Place, Atom)| placed.0 == *place && self.is_generated(placed);
        let is_stated = move |placed: &&(Place, Atom)| {
            !self.is_generated(placed) && !matches!(placed.1, Atom::Time(_))
        };
        let lines = sample
            .data()
            .filter(move |line| line.atoms().any(is_signature));
        lines.map(move |line| {
            let atoms = line.atoms().filter(is_stated).map(|(_, atom)| atom);
            (atoms.collect(), line.sign)
        })
    }

    /// Returns whether an atom is a generated key or token.
    pub(crate) fn is_generated(&self, placed: &(Place, Atom)) -> bool {
        self.domain(placed).is_some()
    }

    /// Stops checking the references between generated values. From now on, all generated keys and
    /// tokens are ignored in comparisons.
    pub(crate) fn rename_nothing(&mut self) {
        self.renamed.clear();
    }

    /// Returns how a value at a location is compared between runs.
    pub(crate) fn treatment(&self, placed: &(Place, Atom)) -> Treatment {
        if self.is_drawn(placed) || self.is_masked(placed) {
            return Treatment::Erased;
        }
        if self.existing.contains(&placed.1)
            && let Some(at) = self.picks.iter().position(|place| *place == placed.0)
        {
            return Treatment::Renamed(self.domains.len() + at);
        }
        match (self.domain(placed), &placed.1) {
            (Some(_), _) if self.signatures.contains(&placed.0) => Treatment::Erased,
            (Some(domain), _) if self.renamed.contains(&domain) => Treatment::Renamed(domain),
            (Some(_), _) => Treatment::Erased,
            (None, atom @ Atom::Uuid(_)) if !self.existing.contains(atom) => Treatment::Erased,
            (None, atom @ Atom::Number(_, is_float)) => match self.tolerances.get(&placed.0) {
                Some(tolerance) => Treatment::Approximate(*tolerance),
                None if *is_float => {
                    Treatment::Approximate(FLOAT_TOLERANCE * atom.number().map_or(0.0, f64::abs))
                }
                None => Treatment::Exact,
            },
            (None, _) => Treatment::Exact,
        }
    }
}
