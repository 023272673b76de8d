//! Compares a concurrent run with the serial ones.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::form::{Anchors, Canonicalizer, Form, count};
use crate::ignore::Ignored;
use crate::lines::{Line, Splitter};
use crate::shift::Shifts;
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
    is_stable: bool,
}

/// The group of a process, and the title of a request.
type Class<'a> = (&'a str, Option<&'a str>);

fn answers(processes: &[Participant]) -> impl Iterator<Item = (Class<'_>, &Participant, &Answer)> {
    processes.iter().flat_map(|process| {
        (process.answers.iter()).map(move |a| ((&*process.group, a.request.as_deref()), process, a))
    })
}

fn time_tolerance((start, end): (i64, i64)) -> f64 {
    let duration = end - start;
    let tolerance = match start.rem_euclid(1_000_000) + duration < QUIET_FRACTION_MICROS {
        true => TIME_TOLERANCE_MICROS,
        false => ROUNDED_TIME_TOLERANCE_MICROS,
    };
    tolerance + duration as f64
}

impl Oracle {
    /// Learns the acceptable outcomes.
    ///
    /// `serial` holds the outcome after every prefix of every order, including the empty one. Runs
    /// of the same order by different instances reveal tokens and identities, so it should hold
    /// several if there are any. Its first complete run is the one that `repetitions` repeat. The
    /// first of those is the *probe*, which has the same instances and seeds, but keys that are about
    /// 1,000 higher, by another amount for each table. Without it, generated keys are compared
    /// exactly. Any others show how far [fractions vary](Self::has_varying_fractions).
    ///
    /// # Errors
    /// Returns a message if an entry of `ignore` names no table and no column.
    pub fn new(
        serial: &[SerialRun],
        repetitions: &[Run],
        ignore: &[String],
    ) -> Result<Oracle, String> {
        let (ignored, probe) = (Ignored(ignore.to_vec()), repetitions.first());
        let runs = || serial.iter().map(|serial| &serial.run).chain(probe);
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
            let lines = (run.initial.iter()).flat_map(|t| splitter(run).lines(t, t.rows.iter(), 1));
            lines.flat_map(|l| l.cells).flat_map(|c| c.atoms).collect()
        };
        let initial = starts.into_iter().map(atoms).reduce(|a, b| &a & &b);
        let mut repeated = probe.map(|run| splitter(run).changes(run));
        let shifts = Shifts::learn(&samples, repeated.as_deref());
        for lines in (samples.iter_mut().map(|s| &mut s.lines)).chain(&mut repeated) {
            shifts.append_to(lines);
        }
        let base = samples.iter().find(|sample| sample.is_complete);
        let pair = (base.zip(repeated.as_deref())).map(|(base, lines)| [&base.lines[..], lines]);
        let mut volatility = Volatility::learn(initial.unwrap_or_default(), &samples, pair);
        if let Some(base) = base.filter(|_| repetitions.len() > 1) {
            let changes = repetitions.iter().map(|run| splitter(run).changes(run));
            volatility.widen_tolerances(&base.lines, &Vec::from_iter(changes));
        }
        let period = (
            runs().map(|run| run.start_micros).min().unwrap_or(0),
            runs().map(|run| run.end_micros).max().unwrap_or(0),
        );
        let mut anchors = Anchors::default();
        for sample in &samples {
            anchors.add(&sample.lines, &volatility, time_tolerance(period));
        }
        let mut oracle = Oracle {
            processes: serial.iter().map(|s| s.run.processes.clone()).collect(),
            ignored: ignored.clone(),
            samples: samples.clone(),
            forms: Vec::new(),
            volatility,
            shifts,
            anchors,
            period,
            is_stable: true,
        };
        let agrees = |oracle: &Oracle| {
            let forms = oracle.canonicalizer(period);
            pair.is_none_or(|[base, repeated]| forms.form(base) == forms.form(repeated))
        };
        // A column that refers to several tables makes their keys coincide by chance.
        if !agrees(&oracle) {
            oracle.volatility.rename_nothing();
            oracle.is_stable = agrees(&oracle);
        }
        oracle.forms = oracle.serial_forms();
        Ok(oracle)
    }

    /// Learns where the server's random values are stored. The runs in `redrawn` repeat the first
    /// complete serial run with other such values, but with the same keys, seeds and clock.
    #[must_use]
    pub fn with_draws(mut self, redrawn: &[Run]) -> Oracle {
        let base = self.samples.iter().find(|sample| sample.is_complete);
        if let Some(base) = base.filter(|_| !redrawn.is_empty()) {
            let others = Vec::from_iter(redrawn.iter().map(|run| self.changes(run).0));
            let mut runs = vec![&base.lines[..]];
            runs.extend(others.iter().map(Vec::as_slice));
            self.volatility.compare_draws(&runs);
            self.forms = self.serial_forms();
        }
        self
    }

    fn serial_forms(&self) -> Vec<Form> {
        let forms = self.canonicalizer(self.period);
        self.samples.iter().map(|s| forms.form(&s.lines)).collect()
    }

    /// Returns whether the probe has the outcome of the run that it repeats. If not, a race may be
    /// no more than a difference between any two runs.
    pub fn is_stable(&self) -> bool {
        self.is_stable
    }

    /// Returns whether the probe has changed a number with a fraction. If that number is random, one
    /// repetition does not show its range.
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

    /// Returns the least distance, in seconds, up to which two times count as equal, unless the serial
    /// runs have changed no row that holds a time.
    pub fn time_tolerance_seconds(&self) -> Option<f64> {
        (self.anchors.has_times()).then(|| time_tolerance(self.period) / 1e6)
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
        (lines, forms)
    }

    fn complete(&self) -> impl Iterator<Item = &[Line]> {
        let complete = self.samples.iter().filter(|sample| sample.is_complete);
        complete.map(|sample| &sample.lines[..])
    }

    /// Compares a run in which all processes have ended without a fault.
    pub fn judge(&self, run: &Run) -> Judgment {
        let (lines, forms) = self.changes(run);
        let form = forms.form(&lines);
        let equal = (0..self.samples.len()).filter(|at| self.forms[*at] == form);
        let (complete, partial): (Vec<_>, Vec<_>) =
            equal.partition(|at| self.samples[*at].is_complete);
        if !complete.is_empty() {
            let warning = (self.compare_answers(run, &complete))
                .or_else(|| self.compare_writers(run, &lines, &complete));
            return warning.map_or(Judgment::Serial, Judgment::AcceptedTwice);
        }
        match partial.iter().any(|at| self.others_drop_out(run, *at)) {
            true => Judgment::Serial,
            false => Judgment::Race(describe::race(&forms, &lines, self.complete())),
        }
    }

    /// Returns the tables and the events in which a run differs from the closest serial one.
    pub fn differences(&self, run: &Run) -> Differences {
        let (lines, forms) = self.changes(run);
        describe::parts(&forms, &lines, self.complete())
    }

    /// Returns whether every table of a run has as many rows as after some serial run, and likewise
    /// for its events. If not, the run shows a race whatever a probe would reveal.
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
        let alone = (self.samples.iter().zip(&self.processes)).filter(|(s, _)| s.order.len() == 1);
        let mut all = alone.flat_map(|(_, processes)| answers(processes));
        all.any(|(other, _, own)| other == class && own == answer)
    }

    /// Warns if more processes report success than in the serial runs with the same outcome.
    fn compare_answers(&self, run: &Run, equal: &[usize]) -> Option<String> {
        let succeeds = |(class, _, answer): &(Class<'_>, &Participant, &Answer)| {
            answer.kind == AnswerKind::Accepted && self.answers_alone(*class, answer)
        };
        let successes = |processes: &[Participant]| answers(processes).filter(succeeds).count();
        let each = equal.iter().map(|at| successes(&self.processes[*at]));
        let (own, most) = (successes(&run.processes), each.max()?);
        let ((group, request), ..) = answers(&run.processes).filter(succeeds).last()?;
        (own > most).then(|| {
            format!(
                "`{}` can be accepted twice: {own} report success, but only {most} would if they \
                 ran one after another; unless it is idempotent, this is a bug",
                request.unwrap_or(group)
            )
        })
    }

    /// Warns if a process has replaced the token or the name with which another one claimed a row.
    /// Renaming hides that, and a process that finds the row taken often reports success too.
    fn compare_writers(&self, run: &Run, lines: &[Line], equal: &[usize]) -> Option<String> {
        let has_written = |process: &&Participant| {
            let is_accepted = |answer: &Answer| answer.kind == AnswerKind::Accepted;
            process.writes > 0 && process.answers.iter().all(is_accepted)
        };
        let writers = |processes: &[Participant]| processes.iter().filter(has_written).count();
        let each = equal.iter().map(|at| writers(&self.processes[*at]));
        let (own, most) = (writers(&run.processes), each.max()?);
        if own <= most {
            return None;
        }
        let is_update = |new: &&Line| {
            new.sign > 0 && (lines.iter()).any(|old| old.sign < 0 && old.table == new.table)
        };
        let mut atoms = lines.iter().filter(is_update).flat_map(Line::atoms);
        let (place, _) = atoms.find(|placed| self.volatility.is_token(placed))?;
        // Workers that share some jobs are more writers too, but each leaves a row of its own.
        let rows = lines
            .iter()
            .filter(|l| l.sign > 0 && l.table == place.table);
        (own > rows.count()).then(|| {
            format!(
                "a row of {} can be claimed twice: {own} processes write to it and one value of \
                 `{}` is lost, but only {most} would write if they ran one after another",
                place.table, place.column
            )
        })
    }
}
