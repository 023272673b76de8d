//! Compares a concurrent run with the serial ones.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use rowlock_model::Dialect;

use crate::claims::DoubleClaim;
use crate::draws::Drawn;
use crate::form::{Anchors, Canonicalizer, Form, count};
use crate::ignore::Ignored;
use crate::lines::{Atom, Line, Splitter};
use crate::overwrites::{Overwrite, Watched};
use crate::shift::Shifts;
use crate::stale::{self, Access};
use crate::volatility::{Sample, Volatility};
use crate::{Answer, AnswerKind, Differences, Participant, Run, SerialRun, describe, overwrites};

/// The distance up to which two times are equal even if the runs took no time, in microseconds. The
/// clock of a program may be ahead of the server's.
const TIME_TOLERANCE_MICROS: f64 = 9e5;

/// The same if times that a program or a column rounds to seconds can differ.
const ROUNDED_TIME_TOLERANCE_MICROS: f64 = 2e6;

/// The part of each second, in microseconds, in which all readings are rounded alike, even on a clock
/// that is a little ahead. Simulated runs of programs lie within it unless they sleep.
const QUIET_FRACTION_MICROS: i64 = 50_000;

/// How often a serial order is repeated to tell whether a truth value is random. A fair one is the
/// same in all of them once in 65,536 cases.
const FLAG_REPETITIONS: usize = 16;

/// The same for another value, which has more alternatives.
const VALUE_REPETITIONS: usize = 4;

/// The result of comparing a concurrent run with the serial ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Judgment {
    /// It has the outcome of a serial run, possibly after some processes have dropped out.
    Serial,
    /// It has the outcome of a serial run, but more processes report success or have claimed a row.
    /// Holds a sentence that says so.
    AcceptedTwice(String),
    /// It has another outcome. Holds a description of the difference.
    Race(String),
}

/// The acceptable outcomes of some processes.
#[derive(Clone, Debug)]
pub struct Oracle {
    ignored: Ignored,
    samples: Vec<Sample>,
    /// The processes and the form of each sample.
    processes: Vec<Vec<Participant>>,
    forms: Vec<Form>,
    volatility: Volatility,
    shifts: Shifts,
    anchors: Anchors,
    /// The first start and the last end of the serial runs.
    period: (i64, i64),
    /// The changes of the perturbed run, and of the other repetitions.
    repetitions: Vec<Vec<Line>>,
    instability: Option<String>,
    watched: OnceLock<Vec<Watched>>,
}

/// The group of a process, and the title of a request.
type Class<'a> = (&'a str, Option<&'a str>);

fn answers(processes: &[Participant]) -> impl Iterator<Item = (Class<'_>, &Participant, &Answer)> {
    processes.iter().flat_map(|process| {
        process
            .answers
            .iter()
            .map(move |a| ((&*process.group, a.request.as_deref()), process, a))
    })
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
        let ignored = Ignored(ignore.to_vec());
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
        };
        let sample = |serial: &SerialRun| Sample {
            order: serial.order.clone(),
            is_complete: serial.is_complete,
            duration_micros: serial.run.end_micros - serial.run.start_micros,
            lines: splitter(&serial.run).changes(&serial.run),
        };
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
            .map(|s| &mut s.lines)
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
        let period = (
            runs().map(|run| run.start_micros).min().unwrap_or(0),
            runs().map(|run| run.end_micros).max().unwrap_or(0),
        );
        let lines = samples.iter().flat_map(|sample| &sample.lines);
        let anchors = Anchors::new(lines, &volatility, time_tolerance(period));
        let mut oracle = Oracle {
            processes: serial.iter().map(|s| s.run.processes.clone()).collect(),
            ignored: ignored.clone(),
            samples: samples.clone(),
            forms: Vec::new(),
            volatility,
            shifts,
            anchors,
            period,
            repetitions: repeated,
            instability: None,
            watched: OnceLock::new(),
        };
        // A column that refers to several tables makes their keys coincide by chance.
        if oracle.disagreement(oracle.repetitions.first()).is_some() {
            oracle.volatility.rename_nothing();
            oracle.instability = oracle.find_instability();
        }
        oracle.forms = oracle.serial_forms();
        Ok(oracle)
    }

    /// Learns where the server's random values are stored. The runs in `redrawn` repeat the first
    /// complete serial run with other such values, but with the same keys, seeds and clock.
    #[must_use]
    pub fn with_draws(self, redrawn: &[Run]) -> Oracle {
        self.learn_draws(redrawn, Some)
    }

    /// Learns where small random choices are stored, which can be equal by chance in a few runs. The
    /// runs in `repetitions` repeat the first complete serial run with the same keys.
    #[must_use]
    pub fn with_repetitions(self, repetitions: &[Run]) -> Oracle {
        self.learn_draws(repetitions, Drawn::into_small_choice)
    }

    /// Returns the number of [repetitions](Self::with_repetitions) after which it is unlikely that a
    /// race in this run is only a random choice.
    pub fn repetitions_needed(&self, run: &Run) -> usize {
        let (lines, forms) = self.changes(run);
        let needed = |serial: &[Line]| {
            let ours = lines.iter().map(|line| (line, line.sign));
            let signed = ours.chain(serial.iter().map(|line| (line, -line.sign)));
            let atoms = signed.flat_map(|(line, sign)| line.atoms().map(move |a| (a, sign)));
            if !count(atoms.clone().map(|((place, _), sign)| (place, sign))).is_empty() {
                return 0;
            }
            let others = atoms.filter(|((_, atom), _)| !atom.is_flag());
            if count(others.map(|(placed, sign)| (forms.erased_atom(placed), sign))).is_empty() {
                FLAG_REPETITIONS
            } else {
                VALUE_REPETITIONS
            }
        };
        self.complete().map(needed).max().unwrap_or(0)
    }

    /// Describes how a repetition differs from the run that it repeats, if it does.
    fn disagreement(&self, repeated: Option<&Vec<Line>>) -> Option<String> {
        let forms = self.canonicalizer(self.period);
        let (base, repeated) = self.complete().next().zip(repeated)?;
        (forms.form(base) != forms.form(repeated))
            .then(|| describe::difference(&forms, repeated, base))
    }

    fn find_instability(&self) -> Option<String> {
        let of_perturbed = self.disagreement(self.repetitions.first())?;
        // The perturbed run also differs if a generated key decides what a process does.
        match self.repetitions.get(1..).unwrap_or_default() {
            [] => Some(of_perturbed),
            others => others.iter().find_map(|run| self.disagreement(Some(run))),
        }
    }

    fn learn_draws(mut self, redrawn: &[Run], keep: fn(Drawn) -> Option<Drawn>) -> Oracle {
        let base = self.samples.iter().find(|sample| sample.is_complete);
        if let Some(base) = base.filter(|_| !redrawn.is_empty()) {
            let others = Vec::from_iter(redrawn.iter().map(|run| self.changes(run).0));
            let mut runs = vec![&base.lines[..]];
            runs.extend(others.iter().map(Vec::as_slice));
            self.volatility.compare_draws(&runs, keep);
            self.forms = self.serial_forms();
            self.instability = self
                .instability
                .as_ref()
                .and_then(|_| self.find_instability());
            self.watched.take();
        }
        self
    }

    fn serial_forms(&self) -> Vec<Form> {
        let forms = self.canonicalizer(self.period);
        self.samples.iter().map(|s| forms.form(&s.lines)).collect()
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

    /// Returns a sentence that names the columns in which a lost update may not change the outcome,
    /// if there are any.
    pub fn blind_spot(&self) -> Option<String> {
        let columns = overwrites::columns(&self.samples, &self.canonicalizer(self.period));
        let names = Vec::from_iter(columns.iter().map(|name| format!("`{name}`")));
        (!names.is_empty()).then(|| {
            format!(
                "`no race` may miss a lost update of {}, which the processes overwrite with values \
                 that differ from run to run",
                names.join(", ")
            )
        })
    }

    fn watched(&self) -> &[Watched] {
        self.watched.get_or_init(|| {
            let columns = overwrites::columns(&self.samples, &self.canonicalizer(self.period));
            let watch = |column| Watched::new(column, &self.samples, &self.volatility);
            columns.into_iter().filter_map(watch).collect()
        })
    }

    /// Returns the tables in which [`overwrite`](Self::overwrite) looks for a lost update. If there
    /// are none, the accesses of a run need not be recorded.
    pub fn watches(&self) -> impl Iterator<Item = &Arc<str>> {
        self.watched().iter().map(|watched| &watched.column.table)
    }

    /// Looks for a lost update that the outcome of a run cannot show.
    pub fn overwrite(&self, run: &Run, accesses: &[Access], dialect: Dialect) -> Option<Overwrite> {
        if self.watched().is_empty() {
            return None;
        }
        let lines = self.changes(run).0;
        let shares_seed = run
            .processes
            .iter()
            .any(|process| process.answers.len() > 1);
        let found = self.watched().iter().filter_map(|watched| {
            let is_stale =
                || stale::is_overwritten(&watched.column, &run.initial, accesses, dialect);
            watched
                .judge(&lines, &self.volatility, shares_seed)
                .filter(|_| is_stale())
        });
        found.min_by_key(|overwrite| matches!(overwrite, Overwrite::Undecided(_)))
    }

    /// Returns the sentence of [`Overwrite::Undecided`] for a caller that does not know the column.
    pub fn undecided_overwrite(&self) -> String {
        overwrites::undecided(self.watched())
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
        }
    }

    fn changes(&self, run: &Run) -> (Vec<Line>, Canonicalizer<'_>) {
        let splitter = Splitter {
            ignored: &self.ignored,
            start_micros: run.start_micros,
        };
        let forms = self.canonicalizer((run.start_micros, run.end_micros));
        let mut lines = splitter.changes(run);
        self.shifts.append_to(&mut lines);
        if run.end_micros < self.period.0 {
            postpone(&mut lines, run, self.period.0 - run.start_micros);
        }
        (lines, forms)
    }

    fn complete(&self) -> impl Iterator<Item = &[Line]> {
        let complete = self.samples.iter().filter(|sample| sample.is_complete);
        complete.map(|sample| &sample.lines[..])
    }

    /// Returns the indexes of the complete samples that have this form, and those of the others.
    fn samples_with(&self, form: &Form) -> (Vec<usize>, Vec<usize>) {
        let equal = (0..self.samples.len()).filter(|at| self.forms[*at] == *form);
        equal.partition(|at| self.samples[*at].is_complete)
    }

    /// Compares a run in which all processes have ended without a fault.
    pub fn judge(&self, run: &Run) -> Judgment {
        let (lines, forms) = self.changes(run);
        let form = forms.form(&lines);
        let (complete, partial) = self.samples_with(&form);
        if !complete.is_empty() {
            let claim = self.double_claim(run, &lines, &complete);
            if let Some(race) = claim
                .as_ref()
                .and_then(|claim| self.missed_refusal(run, claim))
            {
                return Judgment::Race(race);
            }
            let warning = self
                .compare_answers(run, &complete)
                .or_else(|| claim?.warning());
            return warning.map_or(Judgment::Serial, Judgment::AcceptedTwice);
        }
        if partial.iter().any(|at| self.others_drop_out(run, *at)) {
            Judgment::Serial
        } else {
            Judgment::Race(describe::race(&forms, &lines, self.complete()))
        }
    }

    /// Returns whether some processes can drop out of a run, apart from new rows that only record their
    /// refusal. Such a row is in a table that satisfies `is_inserted`, and is unlike every row of the
    /// serial runs in which all processes succeed.
    pub fn only_records_refusal(&self, run: &Run, is_inserted: impl Fn(&str) -> bool) -> bool {
        let (mut lines, forms) = self.changes(run);
        let successful = self
            .samples
            .iter()
            .zip(&self.processes)
            .filter(|(_, all)| answers(all).all(|(.., a)| a.kind == AnswerKind::Accepted));
        let normal = successful.flat_map(|(sample, _)| &sample.lines);
        let normal = BTreeSet::from_iter(normal.map(|line| forms.erased_line(line)));
        let count = lines.len();
        lines.retain(|line| {
            line.sign < 0 || !is_inserted(&line.table) || normal.contains(&forms.erased_line(line))
        });
        let (_, partial) = self.samples_with(&forms.form(&lines));
        lines.len() < count && partial.iter().any(|at| self.others_drop_out(run, *at))
    }

    /// Returns the tables and the events in which a run differs from the closest serial one.
    pub fn differences(&self, run: &Run) -> Differences {
        let (lines, forms) = self.changes(run);
        let mut parts = describe::parts(&forms, &lines, self.complete());
        let claim = self.double_claim(run, &lines, &self.samples_with(&forms.form(&lines)).0);
        let missed = claim.filter(|claim| self.missed_refusal(run, claim).is_some());
        parts.tables.extend(missed.map(|claim| claim.table));
        parts
    }

    /// Returns whether every table of a run has as many rows as after some serial run, and likewise
    /// for its events. If not, the run shows a race whatever a perturbed run would reveal.
    pub fn has_serial_counts(&self, run: &Run) -> bool {
        let counts = |lines: &[Line]| count(lines.iter().map(|l| (l.table.clone(), l.sign)));
        let own = counts(&self.changes(run).0);
        self.samples
            .iter()
            .any(|sample| counts(&sample.lines) == own)
    }

    /// Describes a call to a service that a run with a fault has made more often than any serial run.
    pub fn repeated_call(&self, run: &Run) -> Option<String> {
        let (lines, forms) = self.changes(run);
        lines.iter().filter(|line| line.is_call).find_map(|call| {
            let is_same = |line: &&Line| forms.erased_line(line) == forms.erased_line(call);
            let times = |lines: &&[Line]| lines.iter().filter(is_same).count();
            let most = self.complete().max_by_key(times)?;
            (times(&&lines[..]) > times(&most).max(1))
                .then(|| describe::event(&forms, call, [&lines, most]))
        })
    }

    /// Returns whether a process of this group has unhandled errors among its answers, and each of
    /// them also occurs in a serial run. Such an error is then an answer like any other.
    pub fn fails_serially(&self, group: &str, own: &[Answer]) -> bool {
        let serial = || self.processes.iter().flat_map(|run| answers(run));
        let is_serial =
            |own: &Answer| serial().any(|(class, _, other)| class.0 == group && own.is_like(other));
        let errors = || own.iter().filter(|own| own.kind == AnswerKind::Unhandled);
        errors().next().is_some() && errors().all(is_serial)
    }

    /// Returns whether the processes that a partial serial run lacks can drop out of `run`.
    fn others_drop_out(&self, run: &Run, partial: usize) -> bool {
        let serial = &self.processes[partial];
        let mut missing: BTreeMap<Class<'_>, i32> = BTreeMap::new();
        for (class, process, answer) in answers(&run.processes) {
            // The commits of a server belong to no particular request.
            let own = serial.iter().filter(|other| other.group == process.group);
            let explained = match process.answers.len() {
                1 => 0,
                _ => own.map(|other| other.writes).sum(),
            };
            let drops_out = process.writes <= explained || !self.answers_alone(class, answer);
            *missing.entry(class).or_default() += i32::from(!drops_out);
        }
        for (class, ..) in answers(serial) {
            *missing.entry(class).or_default() -= 1;
        }
        missing.values().all(|count| *count <= 0)
    }

    /// Returns whether a process of this class can give `answer` when it runs alone.
    fn answers_alone(&self, class: Class<'_>, answer: &Answer) -> bool {
        let alone = self
            .samples
            .iter()
            .zip(&self.processes)
            .filter(|(s, _)| s.order.len() == 1);
        let mut all = alone.flat_map(|(_, processes)| answers(processes));
        all.any(|(other, _, own)| other == class && own == answer)
    }

    /// Returns whether more processes report success than in the serial runs with the same outcome.
    pub fn has_extra_success(&self, run: &Run) -> bool {
        let (lines, forms) = self.changes(run);
        let (complete, _) = self.samples_with(&forms.form(&lines));
        self.compare_answers(run, &complete).is_some()
    }

    /// Warns if more processes report success than in the serial runs with the same outcome.
    fn compare_answers(&self, run: &Run, equal: &[usize]) -> Option<String> {
        let succeeds = |(class, _, answer): &(Class<'_>, &Participant, &Answer)| {
            answer.kind == AnswerKind::Accepted && self.answers_alone(*class, answer)
        };
        let successes = |processes: &[Participant]| answers(processes).filter(succeeds).count();
        let each = equal.iter().map(|at| successes(&self.processes[*at]));
        let own = successes(&run.processes);
        let most = each.max()?;
        let ((group, request), ..) = answers(&run.processes).filter(succeeds).last()?;
        (own > most).then(|| {
            format!(
                "`{}` can be accepted twice: {own} report success, but only {most} would if they \
                 ran one after another; unless it is idempotent, this is a bug",
                request.unwrap_or(group)
            )
        })
    }

    /// Finds an update that more processes have made than in the serial runs with the same outcome.
    fn double_claim(&self, run: &Run, lines: &[Line], equal: &[usize]) -> Option<DoubleClaim> {
        let serial = Vec::from_iter(equal.iter().map(|at| &self.processes[*at][..]));
        DoubleClaim::find(&run.processes, &serial, lines, &self.volatility)
    }

    /// Describes the race if every serial order refuses one of the processes that have made a claim.
    fn missed_refusal(&self, run: &Run, claim: &DoubleClaim) -> Option<String> {
        let all = self.samples.iter().zip(&self.processes);
        let complete = all.filter(|(sample, _)| sample.is_complete);
        claim.race(
            &run.processes,
            complete.map(|(_, processes)| &processes[..]),
        )
    }
}
