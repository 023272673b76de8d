//! Learns from the serial runs which outcomes are acceptable, and how values are compared.

use std::collections::BTreeSet;
use std::sync::Arc;

use rowlock_model::Dialect;
use rowlock_model::finding::Subject;
use rowlock_model::sql_text::Statement;

use crate::draws::Drawn;
use crate::form::{Anchors, Canonicalizer, Form, count};
use crate::ignore::{Exemption, Ignored};
use crate::lines::{Atom, Cell, Line, Place, Source, Splitter};
use crate::masks::Masks;
use crate::migration::Migrations;
use crate::order::Orders;
use crate::outcome::{Outcome, Sample};
use crate::overwrites::{self, Column};
use crate::shift::Shifts;
use crate::varying::VARIES;
use crate::volatility::Volatility;
use crate::{Answer, Run, SerialRun, describe, fences, judge};

/// The base tolerance for comparing two timestamps, in microseconds. The duration of the runs is
/// added to it. Some tolerance is needed even if the runs took no time, because the clock of a
/// program may be ahead of the database server's.
const TIME_TOLERANCE_MICROS: f64 = 9e5;

/// The base tolerance for comparing two timestamps, in microseconds, if rounding to whole seconds
/// can separate them. For example, a column without fractions stores 10:00:00.99 and 10:00:01.01 as
/// different seconds.
const ROUNDED_TIME_TOLERANCE_MICROS: f64 = 2e6;

/// The length of the start of each second, in microseconds, within which all clock readings round
/// to the same second, even on a clock that is slightly ahead. If all runs fall within this span,
/// rounding cannot separate their timestamps, so the smaller tolerance applies. That is the case
/// for programs on the simulator, unless they sleep.
const QUIET_FRACTION_MICROS: i64 = 50_000;

/// How often a serial order is repeated to find out whether a boolean, or the length of a token, is
/// random. Such a value has few alternatives, so it often repeats by chance. A fair coin gives the
/// original result in all 16 repetitions only once in 65,536 cases.
pub const FLAG_REPETITIONS: usize = 16;

/// How often a serial order is repeated to find out whether a value other than a boolean is random.
/// Such a value has more alternatives, so fewer repetitions are needed to see it change.
const VALUE_REPETITIONS: usize = 4;

/// The reference for correct behavior: the outcomes that some processes have when they run one
/// after another, and what has been learned about the values that vary between such runs, such as
/// generated keys. [`judge`](crate::judge) compares a concurrent run with it.
#[derive(Clone, Debug)]
pub struct Oracle {
    pub(crate) ignored: Ignored,
    pub(crate) samples: Vec<Sample>,
    /// The number of leading elements of `samples` in which the clock has not jumped forward.
    /// Serial runs with such a jump are appended later, by [`Self::with_serial_runs`].
    undisturbed_samples: usize,
    /// The canonical [`Form`] of the rows and effects of each serial run, in the order of
    /// `samples`.
    pub(crate) data_forms: Vec<Form>,
    /// A hash of every row, effect, answer and printed line that some serial run has produced.
    /// Generated values, such as keys and tokens, do not affect the hashes.
    familiar: BTreeSet<u64>,
    /// The columns in which a lost update would not show in the final rows, such as a column that
    /// each request overwrites with a new random token. For these, the judge examines the order of
    /// the reads and writes instead.
    pub(crate) watched: BTreeSet<Column>,
    pub(crate) migrations: Migrations,
    volatility: Volatility,
    masks: Masks,
    shifts: Shifts,
    orders: Orders,
    anchors: Anchors,
    /// The earliest start and the latest end of the serial runs, in microseconds since 1970.
    period: (i64, i64),
    /// Whether this oracle judges runs in which the clock has jumped forward. All timestamps within
    /// the tolerance then count as one value, and numbers that are computed from the time are
    /// ignored.
    erases_times: bool,
    /// The changed rows, effects and answers of each repetition of the first complete serial run.
    /// The first element is the perturbed run, in which the database generated other keys.
    repetitions: Vec<Vec<Line>>,
    instability: Option<String>,
}

fn data(lines: &[Line]) -> impl Iterator<Item = &Line> + Clone {
    lines.iter().filter(|line| line.actor().is_none())
}

/// Returns how far apart two timestamps may be and still count as equal, in microseconds, for runs
/// that all took place between `start` and `end`.
fn time_tolerance((start, end): (i64, i64)) -> f64 {
    let duration = end - start;
    let tolerance = if start.rem_euclid(1_000_000) + duration < QUIET_FRACTION_MICROS {
        TIME_TOLERANCE_MICROS
    } else {
        ROUNDED_TIME_TOLERANCE_MICROS
    };
    tolerance + duration as f64
}

/// Adds `delay_micros` to each timestamp in `lines` that `run` has read from the clock, which is
/// any new timestamp between its start and its end.
///
/// This is for a run that took place before the serial runs. Each timestamp is matched with the
/// nearest one that the serial runs know. Without the delay, that could be a timestamp in the
/// initial rows instead of the corresponding clock reading.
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
    /// Learns the acceptable outcomes from runs in which the processes ran one after another.
    ///
    /// `serial` has the outcome after every prefix of every order, including the empty prefix. For
    /// two requests A and B, these are the outcomes after nothing, A, A then B, B, and B then A. If
    /// there are identical processes, it should have the same order several times, run by different
    /// instances. Comparing those reveals random tokens and values that identify a process, such as
    /// its ID.
    ///
    /// `repetitions` are further runs of the first complete order in `serial`. The first of them is
    /// the *perturbed run*. It has the same instances and random seeds, but the database generates
    /// keys that are about 1,000 higher, by a different amount for each table. That reveals which
    /// values are generated keys. Without it, keys are compared exactly. Any further repetitions
    /// have the same keys as the original run. They show how far [fractions
    /// vary](Self::has_varying_fractions), and whether the outcome is
    /// [unstable](Self::instability).
    ///
    /// `ignore` lists the tables and columns that are not compared, each as `TABLE` or
    /// `TABLE.COLUMN`.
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
                "cannot ignore `{entry}`: there is no such table or column; check its spelling, \
                 and write it as TABLE or TABLE.COLUMN"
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
        // If the setup is executed again for each run, the initial rows can contain generated
        // values too. Only the values that all runs start with count as fixed.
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
        let anchors = Anchors::new(&samples, &volatility, time_tolerance(period));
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
        // The perturbed run must equal the original once keys are renamed. It may not if one column
        // holds the keys of several tables: in the original run, two tables both have a key 1,
        // which looks like a reference. In that case, ignore generated values altogether instead of
        // following their references.
        if oracle.disagreement(repeated.first()).is_some() {
            oracle.volatility.rename_nothing();
            oracle.instability = oracle.find_instability();
        }
        oracle.mask_variations(None, &repeated);
        Ok(oracle.refreshed())
    }

    /// Learns which values are generated in the serial orders other than the first, where the
    /// processes may take other branches and write other columns. Each element of `perturbed`
    /// repeats one complete serial run with other generated keys, like the perturbed run of
    /// [`new`](Self::new).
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
        self.with_new_anchors()
    }

    /// Returns a more lenient copy of the oracle, for judging runs in which the clock has jumped
    /// forward, as it does when a process is paused for an hour.
    ///
    /// The copy ignores the values that such a jump changes even in correct code. These are
    /// timestamps that are off by no more than the jump, numbers that are computed from the time,
    /// and the extra increments of a fencing token that come from taking over an expired lease.
    #[must_use]
    pub fn after_clock_jump(&self) -> Oracle {
        let oracle = Oracle {
            erases_times: true,
            ..self.clone()
        };
        oracle.refreshed()
    }

    /// Adds serial runs in which the clock jumps forward between two processes, and accepts their
    /// outcomes too. For example, a coupon may expire between the first request and the second,
    /// which is then correctly rejected.
    ///
    /// `serial` has the runs of all orders with the jump at the same position, such as before the
    /// second process. As for [`new`](Self::new), it includes the outcome after each prefix of an
    /// order.
    #[must_use]
    pub fn with_serial_runs(mut self, serial: &[SerialRun]) -> Oracle {
        let sample = |serial: &SerialRun| Sample::new(serial, self.changes(&serial.run));
        let samples = Vec::from_iter(serial.iter().map(sample));
        self.volatility.compare_samples(&samples);
        self.samples.extend(samples);
        self.with_new_anchors()
    }

    /// Chooses the [`Anchors`] again, after a change to the samples or to their tolerances.
    fn with_new_anchors(mut self) -> Oracle {
        self.anchors = Anchors::new(&self.samples, &self.volatility, time_tolerance(self.period));
        self.refreshed()
    }

    /// Learns which columns and responses contain random values from the database server, such as
    /// results of `random()`, so that these are not compared. The runs in `redrawn` repeat the
    /// first complete serial run with other random values in the server, but with the same keys,
    /// program seeds and clock.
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

    /// Returns the [order](SerialRun::order) of the complete serial run whose outcome differs from
    /// that of `run` in the fewest values. If several are equally close, it returns the first.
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

    /// Returns how often a serial run should be [repeated](Self::with_repetitions) before the
    /// difference in `run` is reported as a race. The repetitions show whether the differing value
    /// is merely random, such as a color that the program picks at random.
    ///
    /// More repetitions are needed if only booleans or texts with tokens differ, since these often
    /// repeat by chance. The result is 0 if `run` has a different number of rows or effects than
    /// every serial run, complete or not, because no random value explains that.
    pub fn repetitions_needed(&self, run: &Run) -> usize {
        let (outcome, forms) = self.outcome(run);
        // A random token can also change the words next to it. For example, an encoded session
        // stores the length of its token, which has only a few possible values.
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

    /// Returns the first serial run in which all requests and processes have run in the given
    /// `order`, or in any order if that is `None`.
    fn base(&self, order: Option<&[Arc<str>]>) -> Option<&Sample> {
        let mut complete = self.complete();
        complete.find(|sample| order.is_none_or(|order| sample.order == order))
    }

    /// Describes how the rows and effects in `repeated` differ from those of the first complete
    /// serial run, which it repeats. Returns `None` if they are equal apart from generated values,
    /// or if there is no repetition.
    fn disagreement(&self, repeated: Option<&Vec<Line>>) -> Option<String> {
        let forms = self.canonicalizer(self.period);
        let (base, repeated) = self.complete().next().zip(repeated)?;
        let ours = Vec::from_iter(data(repeated));
        let theirs = Vec::from_iter(base.data());
        (forms.form(data(repeated)) != forms.form(base.data())).then(|| {
            describe::sentence(&describe::Difference::new(&forms, ours, theirs).symptoms())
        })
    }

    /// Excludes from comparison the parts of responses and outputs that vary even without
    /// concurrency, such as a "tip of the day" in a JSON field.
    ///
    /// These are the parts in which `repetitions` differ from the complete serial run of `order`
    /// (or the first one, if `order` is `None`) by more than known generated values.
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
        // The perturbed run has other keys, so it also differs if a program's behavior depends on a
        // key, as with `id % 2`. Repetitions with the same keys are better evidence, if there are
        // any.
        match self.repetitions.get(1..).unwrap_or_default() {
            [] => Some(of_perturbed),
            others => others.iter().find_map(|run| self.disagreement(Some(run))),
        }
    }

    /// Learns which values are random, by comparing the complete serial run of `order` with
    /// `others`, which are the changes of its repetitions. `keep` can narrow or discard each set of
    /// varying values before it is recorded.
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

    /// Recomputes the cached fields `data_forms`, `familiar` and `watched`. Call it after adding
    /// serial runs, or after learning that more values are generated.
    fn refreshed(self) -> Oracle {
        let forms = self.canonicalizer(self.period);
        let lines = self.samples.iter().flat_map(|sample| &sample.lines);
        let added = lines.filter(|line| line.sign > 0);
        Oracle {
            data_forms: self.samples.iter().map(|s| forms.form(s.data())).collect(),
            familiar: added.map(|line| forms.erased_line(line)).collect(),
            // Only a few of the possible serial runs with a clock jump are made, so keep the
            // columns that were learned from the runs without a jump.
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

    /// Describes how two runs of the same serial order differ, if the program gives different
    /// results even without concurrency. An apparent race may then be nothing more than that
    /// nondeterminism.
    ///
    /// Returns `None` if the perturbed run, which has other generated keys, agrees with the
    /// original run, or if there are further repetitions and all of them agree with it.
    pub fn instability(&self) -> Option<&str> {
        self.instability.as_deref()
    }

    /// Returns whether a non-integer number has changed when a serial run was repeated with other
    /// keys. If that number is random, one repetition does not show its range, so the caller should
    /// make more.
    pub fn has_varying_fractions(&self) -> bool {
        self.volatility.has_tolerances()
    }

    /// Returns notes for the user about the values that the judge cannot compare, and in which it
    /// may therefore miss a race. There is at most one note for each of three reasons: a lost
    /// update of the value would not show in the final rows, the value varies without concurrency,
    /// or the references of a generated value cannot be followed.
    pub fn blind_spots(&self) -> Vec<String> {
        let list = |subjects: BTreeSet<Subject>| {
            let names = Vec::from_iter(subjects.iter().map(|subject| format!("`{subject}`")));
            (!names.is_empty()).then(|| names.join(", "))
        };
        let overwritten = list(self.watched.iter().map(Column::subject).collect()).map(|names| {
            format!(
                "the check `no race` may miss a lost update of {names}, whose values differ from \
                 run to run"
            )
        });
        let masked = list(self.masks.subjects()).map(|names| {
            format!("not compared, because it varies even without concurrency: {names}")
        });
        let erased = list(self.erased_columns()).map(|names| {
            format!(
                "the generated values in {names} were not compared, so a row that refers to the \
                 wrong key or token there would go unnoticed"
            )
        });
        overwritten
            .into_iter()
            .chain(masked)
            .chain(erased)
            .collect()
    }

    /// Returns a clause for the [scope](rowlock_model::scope::Scope::omissions) of a pass for each
    /// kind of value in the serial runs that is compared with a tolerance. A race that changes such a
    /// value by less than the tolerance is not found.
    pub fn tolerances(&self) -> Vec<String> {
        let is_time = |placed: &&(Place, Atom)| matches!(placed.1, Atom::Time(_));
        let has_new_times = self.samples.iter().any(|sample| {
            let times = sample.data().flat_map(|line| {
                let own = line.atoms().filter(is_time);
                own.map(|placed| (placed, line.sign))
            });
            count(times).values().any(|number| *number > 0)
        });
        let mut clauses = Vec::new();
        if has_new_times {
            let seconds = ROUNDED_TIME_TOLERANCE_MICROS / 1e6;
            clauses.push(format!(
                "timestamps may be off by {seconds} s plus the duration of the runs"
            ));
        }
        if self.has_varying_fractions() {
            clauses.push("fractions that vary between runs compared approximately".to_owned());
        }
        clauses
    }

    /// Returns the columns whose generated keys or tokens are ignored altogether, instead of being
    /// matched with the rows that they refer to. A run passes even if such a column refers to the
    /// wrong row.
    fn erased_columns(&self) -> BTreeSet<Subject> {
        let forms = self.canonicalizer(self.period);
        let is_erased = |placed| self.volatility.is_generated(placed) && forms.is_erased(placed);
        let rows = self.samples.iter().flat_map(|s| s.lines_from(Source::Row));
        let cells = rows.flat_map(|line| &line.cells);
        let erased = cells.filter(|cell| cell.atoms.iter().any(is_erased));
        erased.map(|cell| cell.subject.clone()).collect()
    }

    /// Returns the tables in which a lost update would not show in the final rows, for example
    /// because each request stores a new random token. For these tables, the judge needs the [reads
    /// and commits](crate::Access) of a run in order to find a stale write. If there are none, the
    /// caller need not record those.
    pub fn watches(&self) -> impl Iterator<Item = &Arc<str>> {
        self.watched.iter().map(|column| &column.table)
    }

    /// Returns whether `sql` selects a column in which the judge looks for stale writes. If so, the
    /// caller must record the statement as an [`Access`](crate::Access). See
    /// [`watches`](Self::watches).
    pub fn watches_read(&self, sql: &str, dialect: Dialect) -> bool {
        self.watched.iter().any(|column| {
            let mut batch = Statement::batch(sql, dialect);
            batch.any(|statement| statement.selects(&column.table, &column.name))
        })
    }

    /// Returns whether a program of `group` ends in the same way as with `exit` in some serial run: with
    /// the same status, and with the same types of unhandled exceptions.
    ///
    /// Such an exit is no finding, so a lock that the program still holds is reported as a leak. After
    /// any other failure, a leak would take the place of the error that has caused it.
    pub fn accepts_exit(&self, group: &str, exit: &Answer) -> bool {
        let mut answers = self.serial_processes(group).flat_map(|p| &p.answers);
        answers.any(|serial| {
            serial.text == exit.text
                && serial.kind == exit.kind
                && serial.exceptions == exit.exceptions
        })
    }

    /// Returns how far apart two timestamps may be and still count as equal, in seconds. The
    /// tolerance for a particular run can be larger, since it grows with the time that the run
    /// covers. Returns `None` if the outcomes of the serial runs contain no timestamp.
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
            duration_micros: end - start,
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

    /// Returns a copy of the oracle that also ignores the positions at which an answer of `run` has
    /// the placeholder [`VARIES`]. Returns `None` if all those positions are ignored already.
    ///
    /// A backend inserts the placeholder where it has seen a word of a response vary, such as a
    /// duration. The serial runs can still have a literal value there, if it happened to be equal
    /// whenever they were recorded.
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

    /// Converts a concurrent run to the form in which it is compared. Also returns the
    /// [`Canonicalizer`] to compare it with, whose tolerance for timestamps covers both this run
    /// and the serial runs.
    pub(crate) fn outcome(&self, run: &Run) -> (Outcome, Canonicalizer<'_>) {
        let forms = self.canonicalizer((run.start_micros, run.end_micros));
        let mut outcome = Outcome::new(run, self.changes(run));
        if self.erases_times {
            fences::discount_takeovers(&mut outcome, &self.samples[..self.undisturbed_samples]);
        }
        (outcome, forms)
    }

    /// Returns the serial runs in which every request and process has run.
    pub(crate) fn complete(&self) -> impl Iterator<Item = &Sample> + Clone {
        self.samples.iter().filter(|sample| sample.is_complete)
    }

    /// Returns whether some serial run has produced the same row, effect, answer or printed line as
    /// `line`, apart from generated values such as keys.
    pub(crate) fn is_familiar(&self, forms: &Canonicalizer<'_>, line: &Line) -> bool {
        self.familiar.contains(&forms.erased_line(line))
    }

    /// Returns whether `run` has the same rows and external effects, apart from generated values,
    /// as a serial run in which every request and process has run.
    pub(crate) fn has_serial_data(&self, run: &Run) -> bool {
        let (outcome, forms) = self.outcome(run);
        self.is_complete_data(&forms.form(outcome.data()))
    }

    /// Returns whether `form` equals the canonical form of the rows and effects of a serial run in
    /// which every request and process has run.
    pub(crate) fn is_complete_data(&self, form: &Form) -> bool {
        let mut known = self.samples.iter().zip(&self.data_forms);
        known.any(|(sample, other)| sample.is_complete && other == form)
    }
}
