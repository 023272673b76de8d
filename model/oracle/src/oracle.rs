//! Learns from the serial runs which outcomes are acceptable, and how values are compared.

use std::collections::BTreeSet;
use std::sync::Arc;

use rowlock_model::Dialect;
use rowlock_model::finding::Subject;
use rowlock_model::sql_text::Statement;

use crate::draws::Drawn;
use crate::form::{Anchors, Canonicalizer, Form, count};
use crate::ignore::{Exemption, Ignored};
use crate::lines::{Atom, Cell, Line, Source, Splitter};
use crate::masks::Masks;
use crate::migration::Migrations;
use crate::order::Orders;
use crate::outcome::{Outcome, Sample};
use crate::overwrites::{self, Column};
use crate::shift::Shifts;
use crate::varying::VARIES;
use crate::volatility::Volatility;
use crate::{Run, SerialRun, describe, fences, judge};

/// The distance up to which two times are equal even if the runs took no time, in microseconds. The
/// clock of a program may be ahead of the server's.
const TIME_TOLERANCE_MICROS: f64 = 9e5;

/// The same if times that a program or a column rounds to seconds can differ.
const ROUNDED_TIME_TOLERANCE_MICROS: f64 = 2e6;

/// The part of each second, in microseconds, in which all readings are rounded alike, even on a clock
/// that is a little ahead. Simulated runs of programs lie within it unless they sleep.
const QUIET_FRACTION_MICROS: i64 = 50_000;

/// How often a serial order is repeated to tell whether a truth value, or the length of a token, is
/// random. A fair choice between two is the same in all of them once in 65,536 cases.
const FLAG_REPETITIONS: usize = 16;

/// The same for another value, which has more alternatives.
const VALUE_REPETITIONS: usize = 4;

/// The serial runs of some processes, with which [`judge`](crate::judge) compares a concurrent run.
#[derive(Clone, Debug)]
pub struct Oracle {
    pub(crate) ignored: Ignored,
    pub(crate) samples: Vec<Sample>,
    /// The number of samples, from the first on, in which the clock has not jumped.
    undisturbed_samples: usize,
    /// The form of the data of each sample.
    pub(crate) data_forms: Vec<Form>,
    /// The lines of all samples, with their generated values erased.
    familiar: BTreeSet<u64>,
    /// The columns in which the outcome cannot show a lost update.
    pub(crate) watched: BTreeSet<Column>,
    pub(crate) migrations: Migrations,
    volatility: Volatility,
    masks: Masks,
    shifts: Shifts,
    orders: Orders,
    anchors: Anchors,
    /// The first start and the last end of the serial runs.
    period: (i64, i64),
    /// See [`Canonicalizer::erases_times`].
    erases_times: bool,
    /// The changes of the perturbed run, and of the other repetitions.
    repetitions: Vec<Vec<Line>>,
    instability: Option<String>,
}

fn data(lines: &[Line]) -> impl Iterator<Item = &Line> + Clone {
    lines.iter().filter(|line| line.actor().is_none())
}

fn time_tolerance((start, end): (i64, i64)) -> f64 {
    let duration = end - start;
    let tolerance = if start.rem_euclid(1_000_000) + duration < QUIET_FRACTION_MICROS {
        TIME_TOLERANCE_MICROS
    } else {
        ROUNDED_TIME_TOLERANCE_MICROS
    };
    tolerance + duration as f64
}

/// Delays the readings of the clock that a run has stored. Those of a run that precedes the serial ones
/// may otherwise be closer to a time in the initial rows than to the readings of the serial runs.
fn postpone(lines: &mut [Line], run: &Run, delay_micros: i64) {
    let removed = lines.iter().filter(|line| line.sign < 0);
    let old = BTreeSet::from_iter(removed.flat_map(Line::atoms).map(|(_, atom)| atom.clone()));
    let cells = lines.iter_mut().flat_map(|line| &mut line.cells);
    for (_, atom) in cells.flat_map(|cell| &mut cell.atoms) {
        if let Atom::Time(micros) = *atom {
            let rounding = i64::from(micros % 1_000_000 == 0) * 1_000_000;
            let period = run.start_micros - rounding..=run.end_micros + rounding;
            if period.contains(&micros) && !old.contains(atom) {
                *atom = Atom::Time(micros + delay_micros);
            }
        }
    }
}

impl Oracle {
    /// Learns the acceptable outcomes.
    ///
    /// `serial` holds the outcome after every prefix of every order, including the empty one. Runs
    /// of the same order by different instances reveal tokens and identities, so it should hold
    /// several if there are any. Its first complete run is the one that `repetitions` repeat. The
    /// first of those is the *perturbed run*, which has the same instances and seeds, but keys that
    /// are about 1,000 higher, by another amount for each table. Without it, generated keys are
    /// compared exactly. Any others have the keys of that run. They show how far
    /// [fractions vary](Self::has_varying_fractions), and whether it is [unstable](Self::instability).
    ///
    /// # Errors
    /// Returns a message if an entry of `ignore` names no table and no column, unless it ends with `?`.
    pub fn new(
        serial: &[SerialRun],
        repetitions: &[Run],
        ignore: &[String],
    ) -> Result<Oracle, String> {
        Oracle::with_exemptions(serial, repetitions, ignore, &[])
    }

    /// Like [`new`](Self::new), for a case in which some further differences are known to be harmless.
    ///
    /// # Errors
    /// As for `new`.
    pub fn with_exemptions(
        serial: &[SerialRun],
        repetitions: &[Run],
        ignore: &[String],
        exemptions: &[Exemption<'static>],
    ) -> Result<Oracle, String> {
        let ignored = Ignored {
            entries: ignore.to_vec(),
            exemptions: exemptions.to_vec(),
        };
        let perturbed = repetitions.first();
        let runs = || serial.iter().map(|serial| &serial.run).chain(perturbed);
        if let Some(entry) = ignored.unknown(runs().flat_map(|run| &run.tables)) {
            return Err(format!(
                "cannot ignore `{entry}`: there is no such table or column"
            ));
        }
        let splitter = |run: &Run| Splitter {
            ignored: &ignored,
            start_micros: run.start_micros,
            is_answer: false,
        };
        let sample =
            |serial: &SerialRun| Sample::new(serial, splitter(&serial.run).changes(&serial.run));
        let mut samples: Vec<Sample> = serial.iter().map(sample).collect();
        // A setup that runs again for each run may generate values too.
        let mut starts: Vec<&Run> = runs().collect();
        starts.dedup_by(|a, b| Arc::ptr_eq(&a.initial, &b.initial) || a.initial == b.initial);
        let atoms = |run: &Run| -> BTreeSet<_> {
            let lines = run
                .initial
                .iter()
                .flat_map(|t| splitter(run).lines(t, t.rows.iter(), 1));
            lines.flat_map(|l| l.cells).flat_map(|c| c.atoms).collect()
        };
        let initial = starts.into_iter().map(atoms).reduce(|a, b| &a & &b);
        let mut repeated = Vec::from_iter(repetitions.iter().map(|run| splitter(run).changes(run)));
        let shifts = Shifts::learn(&samples, repeated.first().map(Vec::as_slice));
        for lines in samples
            .iter_mut()
            .map(|sample| &mut sample.outcome.lines)
            .chain(&mut repeated)
        {
            shifts.append_to(lines);
        }
        let base = samples.iter().find(|sample| sample.is_complete);
        let pair = base
            .zip(repeated.first())
            .map(|(base, lines)| [&base.lines[..], &lines[..]]);
        let mut volatility = Volatility::learn(initial.unwrap_or_default(), &samples, pair);
        if let Some(base) = base.filter(|_| repetitions.len() > 1) {
            volatility.widen_tolerances(&base.lines, &repeated);
        }
        let orders = Orders::learn(&samples, pair, &volatility);
        let of_samples = samples.iter_mut().map(|sample| &mut sample.outcome.lines);
        for lines in of_samples.chain(&mut repeated) {
            orders.append_to(lines, &volatility);
        }
        let period = (
            runs().map(|run| run.start_micros).min().unwrap_or(0),
            runs().map(|run| run.end_micros).max().unwrap_or(0),
        );
        let lines = samples.iter().flat_map(|sample| &sample.lines);
        let anchors = Anchors::new(lines, &volatility, time_tolerance(period));
        let mut oracle = Oracle {
            ignored,
            undisturbed_samples: samples.len(),
            samples,
            data_forms: Vec::new(),
            familiar: BTreeSet::new(),
            watched: BTreeSet::new(),
            migrations: Migrations::learn(serial),
            volatility,
            masks: Masks::default(),
            shifts,
            orders,
            anchors,
            period,
            erases_times: false,
            repetitions: repeated.clone(),
            instability: None,
        };
        // A column that refers to several tables makes their keys coincide by chance.
        if oracle.disagreement(repeated.first()).is_some() {
            oracle.volatility.rename_nothing();
            oracle.instability = oracle.find_instability();
        }
        oracle.mask_variations(None, &repeated);
        Ok(oracle.refreshed())
    }

    /// Learns which values are generated in other orders than the first. Each of `perturbed` repeats a
    /// complete serial run, as the perturbed run of [`new`](Self::new) does.
    #[must_use]
    pub fn with_other_orders(mut self, perturbed: &[SerialRun]) -> Oracle {
        for serial in perturbed {
            let lines = self.changes(&serial.run);
            let mut complete = self.samples.iter().filter(|sample| sample.is_complete);
            if let Some(base) = complete.find(|sample| sample.order == serial.order) {
                self.volatility.compare_order(&base.lines, &lines);
                self.mask_variations(Some(&serial.order), &[lines]);
            }
        }
        self.refreshed()
    }

    /// Returns the oracle for the runs in which the clock has jumped. It erases the values that depend
    /// on the clock: the times that the jump can explain, numbers that are computed from the time, and the count of expired leases in a
    /// fencing token.
    #[must_use]
    pub fn after_clock_jump(&self) -> Oracle {
        let oracle = Oracle {
            erases_times: true,
            ..self.clone()
        };
        oracle.refreshed()
    }

    /// Also accepts the outcomes of `serial`, which are the runs of all orders with a jump of the clock
    /// before the same turn, such as the second. Like those of [`new`](Self::new), they include the
    /// prefixes.
    #[must_use]
    pub fn with_serial_runs(mut self, serial: &[SerialRun]) -> Oracle {
        let sample = |serial: &SerialRun| Sample::new(serial, self.changes(&serial.run));
        let samples = Vec::from_iter(serial.iter().map(sample));
        self.volatility.compare_samples(&samples);
        self.samples.extend(samples);
        let lines = self.samples.iter().flat_map(|sample| &sample.lines);
        self.anchors = Anchors::new(lines, &self.volatility, time_tolerance(self.period));
        self.refreshed()
    }

    /// Learns where the server's random values are stored. The runs in `redrawn` repeat the first
    /// complete serial run with other such values, but with the same keys, seeds and clock.
    #[must_use]
    pub fn with_draws(self, redrawn: &[Run]) -> Oracle {
        let others = Vec::from_iter(redrawn.iter().map(|run| self.changes(run)));
        self.learn_draws(None, &others, Some)
    }

    /// Learns which values vary by chance, although they can be equal in a few runs: small random
    /// choices, texts with a random number of words, and tokens that seldom change. The runs in
    /// `repetitions` repeat the complete serial run of `order` with the same keys.
    #[must_use]
    pub fn with_repetitions(
        mut self,
        order: &[Arc<str>],
        repetitions: &[Run],
        dialect: Dialect,
    ) -> Oracle {
        let mut others = Vec::from_iter(repetitions.iter().map(|run| self.changes(run)));
        if self.base(None).is_some_and(|first| first.order == order) {
            others.extend(self.repetitions.iter().skip(1).cloned());
        }
        let Some(base) = self.base(Some(order)) else {
            return self;
        };
        let mut masks = self.masks.clone();
        for lines in &others {
            masks.learn_lengths(&base.lines, lines);
        }
        self.set_masks(masks);
        others.iter_mut().for_each(|lines| self.masks.apply(lines));
        let learned = self.learn_draws(Some(order), &others, Drawn::into_small_choice);
        let is_rejected = |run: &Run| judge(&learned, run, &[], dialect).is_some();
        if learned.instability.is_some() || repetitions.iter().any(is_rejected) {
            learned.learn_draws(Some(order), &others, Some)
        } else {
            learned
        }
    }

    /// Returns the order of the complete serial run whose outcome is most like that of `run`. Among
    /// equally close ones, it is the first.
    pub fn closest_order(&self, run: &Run) -> Option<&[Arc<str>]> {
        let (outcome, forms) = self.outcome(run);
        let distance = |serial: &&Sample| {
            let ours = outcome.lines.iter().map(|line| (line, line.sign));
            let signed = ours.chain(serial.lines.iter().map(|line| (line, -line.sign)));
            let cells = signed.flat_map(|(line, sign)| line.cells.iter().map(move |c| (c, sign)));
            count(cells.map(|(cell, sign)| (forms.erased_cell(cell), sign))).len()
        };
        let closest = self.complete().min_by_key(distance);
        closest.map(|sample| &sample.order[..])
    }

    /// Returns the number of [repetitions](Self::with_repetitions) after which it is unlikely that a
    /// race in this run is only a random choice. It is 0 if no serial run has as many rows and effects.
    pub fn repetitions_needed(&self, run: &Run) -> usize {
        let (outcome, forms) = self.outcome(run);
        // A token of another length, say, changes the words around it once the text is encoded.
        let has_token = |cell: &Cell| {
            let is_generated = |placed| forms.is_erased(placed) || forms.is_renamed(placed);
            cell.atoms.len() > 1 && cell.atoms.iter().any(is_generated)
        };
        let needed = |serial: &Sample| {
            let ours = outcome.data().map(|line| (line, line.sign));
            let signed = ours.chain(serial.data().map(|line| (line, -line.sign)));
            let cells = signed.flat_map(|(line, sign)| line.cells.iter().map(move |c| (c, sign)));
            if !count(cells.clone().map(|(cell, sign)| (&cell.subject, sign))).is_empty() {
                return 0;
            }
            let atoms = cells.flat_map(|(cell, sign)| {
                let is_near_token = has_token(cell);
                let each = cell.atoms.iter();
                each.map(move |placed| (placed, is_near_token || placed.1.is_flag(), sign))
            });
            let differing = |wants_few_values: bool| {
                let own = atoms.clone().filter(|(_, few, _)| *few == wants_few_values);
                !count(own.map(|(placed, _, sign)| (forms.erased_atom(placed), sign))).is_empty()
            };
            if differing(true) && !differing(false) {
                FLAG_REPETITIONS
            } else {
                VALUE_REPETITIONS
            }
        };
        let of_answers = self.data_forms.contains(&forms.form(outcome.data()));
        let least = if of_answers { VALUE_REPETITIONS } else { 0 };
        self.complete().map(needed).fold(least, usize::max)
    }

    /// Returns the complete serial run of `order`, or the first one.
    fn base(&self, order: Option<&[Arc<str>]>) -> Option<&Sample> {
        let mut complete = self.complete();
        complete.find(|sample| order.is_none_or(|order| sample.order == order))
    }

    /// Describes how the data of a repetition differs from the run that it repeats, if it does.
    fn disagreement(&self, repeated: Option<&Vec<Line>>) -> Option<String> {
        let forms = self.canonicalizer(self.period);
        let (base, repeated) = self.complete().next().zip(repeated)?;
        let ours = Vec::from_iter(data(repeated));
        let theirs = Vec::from_iter(base.data());
        (forms.form(data(repeated)) != forms.form(base.data())).then(|| {
            describe::sentence(&describe::Difference::new(&forms, ours, theirs).symptoms())
        })
    }

    /// Masks the parts of answers in which `repetitions` differ from the complete run of `order`, or
    /// from the first one, although their generated values are erased.
    fn mask_variations(&mut self, order: Option<&[Arc<str>]>, repetitions: &[Vec<Line>]) {
        let Some(base) = self.base(order) else {
            return;
        };
        let forms = self.canonicalizer(self.period);
        let mut masks = self.masks.clone();
        for lines in repetitions {
            masks.learn(&forms, &base.lines, lines);
        }
        self.set_masks(masks);
    }

    fn set_masks(&mut self, masks: Masks) {
        let of_samples = self.samples.iter_mut().map(|s| &mut s.outcome.lines);
        for lines in of_samples.chain(&mut self.repetitions) {
            masks.apply(lines);
        }
        self.masks = masks;
    }

    fn find_instability(&self) -> Option<String> {
        let of_perturbed = self.disagreement(self.repetitions.first())?;
        // The perturbed run also differs if a generated key decides what a process does.
        match self.repetitions.get(1..).unwrap_or_default() {
            [] => Some(of_perturbed),
            others => others.iter().find_map(|run| self.disagreement(Some(run))),
        }
    }

    /// `others` are the changes of runs that repeat the [base](Self::base) of `order`.
    fn learn_draws(
        mut self,
        order: Option<&[Arc<str>]>,
        others: &[Vec<Line>],
        keep: fn(Drawn) -> Option<Drawn>,
    ) -> Oracle {
        let Some(base) = self.base(order).filter(|_| !others.is_empty()) else {
            return self;
        };
        let base = base.lines.clone();
        let mut runs = vec![&base[..]];
        runs.extend(others.iter().map(Vec::as_slice));
        self.volatility.compare_draws(&runs, keep);
        self.mask_variations(order, others);
        if self.instability.is_some() {
            self.instability = self.find_instability();
        }
        self.refreshed()
    }

    /// Computes again what depends on the samples and on the treatment of values.
    fn refreshed(self) -> Oracle {
        let forms = self.canonicalizer(self.period);
        let lines = self.samples.iter().flat_map(|sample| &sample.lines);
        let added = lines.filter(|line| line.sign > 0);
        Oracle {
            data_forms: self.samples.iter().map(|s| forms.form(s.data())).collect(),
            familiar: added.map(|line| forms.erased_line(line)).collect(),
            // The serial runs after a jump are a few among those that are possible.
            watched: if self.erases_times {
                self.watched.clone()
            } else {
                let mut columns = overwrites::columns(&self.samples, &forms);
                columns.extend(self.masks.updated_columns(&self.samples));
                columns
            },
            ..self
        }
    }

    /// Describes how two runs of the same serial order differ, unless the perturbed run or all other
    /// repetitions agree with the first. A race may then be no more than such a difference.
    pub fn instability(&self) -> Option<&str> {
        self.instability.as_deref()
    }

    /// Returns whether the perturbed run has changed a number with a fraction. If that number is
    /// random, one repetition does not show its range.
    pub fn has_varying_fractions(&self) -> bool {
        self.volatility.has_tolerances()
    }

    /// Returns a sentence for each thing that the processes write or answer, but that cannot be compared.
    pub fn blind_spots(&self) -> Vec<String> {
        let list = |subjects: BTreeSet<Subject>| {
            let names = Vec::from_iter(subjects.iter().map(|subject| format!("`{subject}`")));
            (!names.is_empty()).then(|| names.join(", "))
        };
        let overwritten = list(self.watched.iter().map(Column::subject).collect()).map(|names| {
            format!(
                "`no race` may miss a lost update of {names}, which the processes overwrite with \
                 values that differ from run to run"
            )
        });
        let masked = list(self.masks.subjects()).map(|names| {
            format!("not compared, because it varies even without concurrency: {names}")
        });
        let erased = list(self.erased_columns()).map(|names| {
            format!("not compared: which of the generated values in {names} a row has")
        });
        overwritten
            .into_iter()
            .chain(masked)
            .chain(erased)
            .collect()
    }

    /// Returns the columns whose generated values are erased, so that a wrong reference there holds.
    fn erased_columns(&self) -> BTreeSet<Subject> {
        let forms = self.canonicalizer(self.period);
        let is_erased = |placed| self.volatility.is_generated(placed) && forms.is_erased(placed);
        let rows = self.samples.iter().flat_map(|s| s.lines_from(Source::Row));
        let cells = rows.flat_map(|line| &line.cells);
        let erased = cells.filter(|cell| cell.atoms.iter().any(is_erased));
        erased.map(|cell| cell.subject.clone()).collect()
    }

    /// Returns the tables in which the judge looks for an overwritten value. If there are none, the
    /// [accesses](crate::Access) of a run need not be recorded.
    pub fn watches(&self) -> impl Iterator<Item = &Arc<str>> {
        self.watched.iter().map(|column| &column.table)
    }

    /// Returns whether some SQL reads a column in which the judge looks for an overwritten value.
    pub fn watches_read(&self, sql: &str, dialect: Dialect) -> bool {
        self.watched.iter().any(|column| {
            let mut batch = Statement::batch(sql, dialect);
            batch.any(|statement| statement.selects(&column.table, &column.name))
        })
    }

    /// Returns the least distance, in seconds, up to which two times count as equal, unless the serial
    /// runs have changed no row that holds a time.
    pub fn time_tolerance_seconds(&self) -> Option<f64> {
        self.anchors
            .has_times()
            .then(|| time_tolerance(self.period) / 1e6)
    }

    fn canonicalizer(&self, (start, end): (i64, i64)) -> Canonicalizer<'_> {
        Canonicalizer {
            volatility: &self.volatility,
            anchors: &self.anchors,
            time_tolerance: time_tolerance((start.min(self.period.0), end.max(self.period.1))),
            erases_times: self.erases_times,
        }
    }

    fn changes(&self, run: &Run) -> Vec<Line> {
        let splitter = Splitter {
            ignored: &self.ignored,
            start_micros: run.start_micros,
            is_answer: false,
        };
        let mut lines = splitter.changes(run);
        self.shifts.append_to(&mut lines);
        self.orders.append_to(&mut lines, &self.volatility);
        self.masks.apply(&mut lines);
        if run.end_micros < self.period.0 {
            postpone(&mut lines, run, self.period.0 - run.start_micros);
        }
        lines
    }

    /// Returns an oracle that also erases the words that a backend has masked in `run`, if the serial runs
    /// have not shown all of them. Their values can agree by chance.
    pub(crate) fn with_masks_of(&self, run: &Run) -> Option<Oracle> {
        let mut contents = run
            .answers()
            .flat_map(|(_, answer)| answer.location.iter().chain([&answer.content]));
        if !contents.any(|content| content.0.contains(VARIES)) {
            return None;
        }
        let places = self.volatility.unknown_masks(&self.changes(run));
        (!places.is_empty()).then(|| {
            let mut oracle = self.clone();
            oracle.volatility.add_masked(places);
            oracle.refreshed()
        })
    }

    /// Returns the outcome of a run, and the way in which its values are compared.
    pub(crate) fn outcome(&self, run: &Run) -> (Outcome, Canonicalizer<'_>) {
        let forms = self.canonicalizer((run.start_micros, run.end_micros));
        let mut outcome = Outcome::new(run, self.changes(run));
        if self.erases_times {
            fences::discount_takeovers(&mut outcome, &self.samples[..self.undisturbed_samples]);
        }
        (outcome, forms)
    }

    /// Returns the serial runs in which all actors have run.
    pub(crate) fn complete(&self) -> impl Iterator<Item = &Sample> + Clone {
        self.samples.iter().filter(|sample| sample.is_complete)
    }

    /// Returns whether some serial run has added a line that is equal apart from generated values.
    pub(crate) fn is_familiar(&self, forms: &Canonicalizer<'_>, line: &Line) -> bool {
        self.familiar.contains(&forms.erased_line(line))
    }

    /// Returns whether a run has the rows and the effects of a complete serial run.
    pub(crate) fn has_serial_data(&self, run: &Run) -> bool {
        let (outcome, forms) = self.outcome(run);
        self.is_complete_data(&forms.form(outcome.data()))
    }

    /// Returns whether a form is that of the data of a complete serial run.
    pub(crate) fn is_complete_data(&self, form: &Form) -> bool {
        let mut known = self.samples.iter().zip(&self.data_forms);
        known.any(|(sample, other)| sample.is_complete && other == form)
    }
}
