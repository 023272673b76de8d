//! Learns which values are generated, from serial runs.
//!
//! Three kinds of evidence make a place *volatile*:
//!
//! * The *perturbed run* disagrees with the run that it repeats. That finds generated keys,
//!   wherever they are copied to, and numbers that depend on the clock.
//! * Runs of the same order by other instances or with other seeds disagree on a value that is not
//!   in the initial state. That finds tokens and the identities of processes.
//! * A run stores a new UUID.
//!
//! Volatile places that share a value form a *domain*. Its values are renamed, which keeps track of
//! the rows and the answers that refer to each other. They are erased only if nothing stores them, or at
//! a place where a process has been seen to put its own name on all the work that it got.
//!
//! The key of an existing row is never erased. If runs of the same order pick different rows, a
//! concurrent run may pick yet another one with the same seed, so those keys are renamed: picking a
//! row twice still differs from picking two.
//!
//! The random values of the server are found separately, by [`draws`].

use std::collections::{BTreeMap, BTreeSet};

use crate::draws::{self, Drawn};
use crate::form::count;
use crate::lines::{Atom, Line, Place, looks_generated};
use crate::outcome::Sample;
use crate::varying::VARIES;

/// The tolerance for a number that depends on the clock, as a multiple of its change in the
/// perturbed run.
const TOLERANCE_FACTOR: f64 = 4.0;

/// The tolerance for floating-point numbers, whose sum depends on the order of its terms.
const FLOAT_TOLERANCE: f64 = 1e-9;

/// The number of digits from which two random integers do not coincide by chance.
const UNIQUE_DIGITS: usize = 9;

/// How a value is compared.
pub(crate) enum Treatment {
    Exact,
    /// It equals a number that is at most this far away.
    Approximate(f64),
    /// It is renamed among the values of the domain with this number.
    Renamed(usize),
    Erased,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Volatility {
    /// The atoms of the initial state, by place and as a whole.
    initial: BTreeSet<(Place, Atom)>,
    existing: BTreeSet<Atom>,
    /// The atoms that the perturbed run has confirmed, although they are at a volatile place.
    stable: BTreeSet<(Place, Atom)>,
    /// The domain of each volatile place.
    domains: BTreeMap<Place, usize>,
    /// The volatile places at which only words that look generated are.
    tokens: BTreeSet<Place>,
    renamed: BTreeSet<usize>,
    /// The places in those domains whose values follow the process. See [`Self::choose_renamed`].
    signatures: BTreeSet<Place>,
    /// The places that hold values of a row that was picked at random.
    picks: BTreeSet<Place>,
    tolerances: BTreeMap<Place, f64>,
    /// The places that hold random values of the server.
    drawn: BTreeMap<Place, Drawn>,
    /// The places at which a backend has [masked](crate::varying) a word in some run.
    masked: BTreeSet<Place>,
}

/// The sorted atoms at each place.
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

/// Returns the places at which two runs have equally many atoms, but not the same ones.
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
    /// `initial` holds the atoms that every run started with. `perturbed` holds the changes of a
    /// run and of its repetition.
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

    /// Learns from the UUIDs in some serial runs, and from those of them that have the same order.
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

    /// Returns the places at which some lines have a masked word, and which are still compared.
    pub(crate) fn unknown_masks(&self, lines: &[Line]) -> Vec<Place> {
        let answers = lines.iter().filter(|line| line.actor().is_some());
        let is_unknown = |(place, atom): &&(Place, Atom)| {
            matches!(atom, Atom::Word(word) if word.contains(VARIES))
                && !self.masked.contains(place)
        };
        let atoms = answers.flat_map(Line::atoms).filter(is_unknown);
        atoms.map(|(place, _)| place.clone()).collect()
    }

    /// Returns whether an atom is masked, or could have been. `null` or a plain word in the place of a
    /// token is another answer.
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

    /// Erases the values that may vary at these places.
    pub(crate) fn add_masked(&mut self, places: Vec<Place>) {
        self.masked.extend(places);
    }

    /// Learns from the perturbed run of another order than the first. The places that only it reveals
    /// are erased, not renamed.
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

    /// Compares the changes of runs with other random values. `keep` selects what to learn from them.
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

    /// Returns whether an atom is a random value, unless it is a token whose copies are tracked.
    pub(crate) fn is_drawn(&self, placed: &(Place, Atom)) -> bool {
        let is_unique = |atom: &Atom| match atom {
            Atom::Word(word) => looks_generated(word),
            Atom::Number(digits, is_float) => !is_float && digits.len() >= UNIQUE_DIGITS,
            _ => false,
        };
        self.drawn.get(&placed.0).is_some_and(|drawn| {
            // The place decides, because one number from a large range can be short by chance.
            let is_tracked =
                || drawn.varying.iter().any(is_unique) && self.domain(placed).is_some();
            drawn.contains(&placed.1) && !is_tracked()
        })
    }

    /// Returns whether an atom is a number that was computed from the time.
    pub(crate) fn depends_on_clock(&self, (place, atom): &(Place, Atom)) -> bool {
        matches!(atom, Atom::Number(..)) && self.tolerances.contains_key(place)
    }

    pub(crate) fn has_tolerances(&self) -> bool {
        !self.tolerances.is_empty()
    }

    /// Extends each tolerance to the variation among several repetitions of `base`.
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
            // Many random numbers change little in sorted order, but each can be anywhere in the range.
            all.sort_by(f64::total_cmp);
            let ranges = all.chunk_by(|a, b| b - a <= *tolerance);
            let widest = ranges
                .map(|range| range[range.len() - 1] - range[0])
                .fold(0.0, f64::max);
            *tolerance = tolerance.max(2.0 * widest);
        }
    }

    /// Compares two runs of the same order. A small random choice, such as an amount or a status,
    /// stays exact, because the serial runs have every seed that a concurrent one has.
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
                // Whichever instance comes first puts its name or process ID on all the work.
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

    /// Returns whether one place of the initial state holds all atoms of two runs, as a key does.
    fn is_key(&self, ours: &[&Atom], theirs: &[&Atom]) -> bool {
        let places = self.initial.iter().filter(|(_, atom)| atom == ours[0]);
        places.into_iter().any(|(place, _)| {
            let is_there = |atom: &&Atom| self.initial.contains(&(place.clone(), (*atom).clone()));
            ours.iter().chain(theirs).all(is_there)
        })
    }

    /// Returns the domain of an atom that is generated.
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

    /// Joins the domains that share a value. Small numbers coincide by chance, except in the
    /// perturbed run.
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

    /// Returns the generated values that some lines have added to the rows and the effects.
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

    /// Chooses the domains to rename, which are those that a serial run stores. Also finds their
    /// *signatures*: the places at which one turn puts a new value on several rows or effects, where a
    /// concurrent run may divide those among the processes. An example is the column `locked_by` of a
    /// queue. The key of a purchase in its items is no signature, because each turn adds items of its own.
    /// Neither is a value that the next turn replaces, because the first has then not taken any work away.
    fn choose_renamed(&mut self, samples: &[Sample]) {
        let mut repeated = BTreeSet::new();
        let mut divisible = BTreeSet::new();
        let mut replaced = BTreeSet::new();
        // The earlier runs of an order precede it, so the last one of each length is its prefix.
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

    /// Returns whether the actors compete for the rows or effects that get a generated value at a place:
    /// a complete run does not simply have those that each of its actors has alone. Two customers who
    /// each attach their own items to a new order do not compete.
    fn is_contested(&self, place: &Place, samples: &[Sample]) -> bool {
        samples.iter().filter(|s| s.is_complete).any(|complete| {
            let turns = complete.order.chunks(1);
            let alone = turns.filter_map(|turn| samples.iter().find(|s| s.order == turn));
            let separately = alone.flat_map(|sample| self.signed_lines(place, sample));
            count(separately) != count(self.signed_lines(place, complete))
        })
    }

    /// Returns the rows and effects of a run that have a generated value at a place. Each consists of its
    /// atoms other than generated values and times, and of its [sign](Line::sign).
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

    /// Erases all generated values instead of renaming them.
    pub(crate) fn rename_nothing(&mut self) {
        self.renamed.clear();
    }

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
