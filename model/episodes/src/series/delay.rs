//! Measures how long a delay must be to repeat a job, which the table states as in `twice after a delay of 17 s`.
//!
//! If a rival repeats the job during a delay, the episode itself shows a sufficient length. Other workers
//! repeat a job only once the delay is over, for example because they then notice a timeout and roll back.
//! Such an episode is repeated with shorter delays, whose lengths are chosen by bisection.

use rowlock_model::fault::{FaultKind, Repetition};
use rowlock_model::work::Allowance;

use super::state::{Halt, SeriesRun};
use super::trials::{Start, Trial};
use crate::history::{History, Record};
use crate::plan::{Action, Fault, Plan, Punctuality};
use crate::time::{SECOND, millis};

/// The measurement may use the steps that the check had left when the series was planned, divided by this number.
const BUDGET_DIVISOR: u64 = 16;

/// The number of steps that the measurement may use even with a small budget. They pay for a new start of
/// two small workers, and for their episodes.
const STEPS_MIN: u64 = 800;

/// What an episode with a shorter delay has shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Probe {
    /// The job was repeated after a delay of this many microseconds.
    Repeated(i64),
    NotRepeated,
    /// The delay has not struck, the episode has not ended, or a late timer may have repeated the job.
    Unknown,
}

impl Probe {
    /// Reads the result of the last episode of `history`, which has passed.
    fn of(history: &History) -> Probe {
        let summary = history.summary();
        let Some(delay) = summary.own_faults().first() else {
            return Probe::Unknown;
        };
        let mut lateness = 0;
        for entry in history.last_episodes(1) {
            match entry.record {
                Record::Waited { late } => lateness = lateness.max(late),
                Record::Repeated(job) if job > summary.episode.earlier_jobs => {
                    let end = delay.until.unwrap_or(entry.micros).min(entry.micros);
                    let length = end - delay.since;
                    return if lateness < length {
                        Probe::Repeated(length)
                    } else {
                        Probe::Unknown
                    };
                }
                _ => {}
            }
        }
        Probe::NotRepeated
    }
}

/// Returns the shortest delay after which `probe` has repeated a job, given that a delay of `longest` does.
/// The lengths are bisected on a logarithmic scale, until one at most a third shorter has repeated no job,
/// or is below a second. That takes five probes for an hour.
///
/// Returns `None` if a probe is inconclusive, or if none repeats the job. All times are in microseconds.
fn bisect<E>(
    longest: i64,
    mut probe: impl FnMut(i64) -> Result<Probe, E>,
) -> Result<Option<i64>, E> {
    let mut harmless = SECOND;
    let mut harmful = longest;
    let mut shortest = None;
    while 2 * harmful > 3 * harmless {
        let length = (millis(harmless) * millis(harmful)).isqrt() as i64 * (SECOND / 1_000);
        match probe(length)? {
            Probe::Repeated(micros) => {
                harmful = length;
                shortest = Some(shortest.unwrap_or(micros).min(micros));
            }
            Probe::NotRepeated => harmless = length,
            Probe::Unknown => return Ok(None),
        }
    }
    Ok(shortest)
}

/// Returns `plan` with a delay of `length` microseconds that nothing ends early. Its timers are on time,
/// because a late one could repeat the job by itself.
fn with_delay(plan: &Plan, length: i64) -> Plan {
    let mut plan = plan.clone();
    plan.timers.punctuality = Punctuality::Punctual;
    for rule in &mut plan.rules {
        if let Action::Inject(fault) = &mut rule.action {
            *fault = Fault::new(fault.injection, length);
        }
    }
    plan
}

impl SeriesRun<'_> {
    /// Measures the delay that repeats a job, if the series has seen such a repetition and no episode of
    /// the check has shown its length. This happens in a new run, and at most once per check.
    ///
    /// # Errors
    /// Returns the failure if a shorter delay violates a property, and any error of the runner.
    pub(super) fn measure_delay(&mut self) -> Result<(), Halt> {
        let tally = &mut self.trials.judge.tally;
        let mut rows = tally.faults.rows.iter();
        if rows.any(|row| {
            row.repetition
                .as_ref()
                .is_some_and(|it| it.pause_ms.is_some())
        }) {
            self.profile.has_measured_delay.set(true);
        }
        let Some(plan) = tally.unmeasured_delay.take() else {
            return Ok(());
        };
        let Some(fault) = plan.fault() else {
            return Ok(());
        };
        if !self.has_producer() || self.profile.has_measured_delay.replace(true) {
            return Ok(());
        }
        let allowance = Allowance::part(STEPS_MIN.max(self.series.budget_left / BUDGET_DIVISOR));
        self.trials.close();
        let result = bisect(fault.length, |length| self.probe(with_delay(&plan, length)));
        drop(allowance);
        self.trials.close();
        if let Err(Halt::Failed(_)) = result {
            self.trials
                .judge
                .tally
                .count_episode(Some(FaultKind::Delay));
        }
        let row = self.trials.judge.tally.faults.row(Some(FaultKind::Delay));
        row.add_repetition(Repetition {
            pause_ms: result?.map(millis),
            example: None,
        });
        Ok(())
    }

    /// Runs the episode of `plan`, after the earlier probes if that is possible.
    fn probe(&mut self, plan: Plan) -> Result<Probe, Halt> {
        let judgment = if self.trials.is_open() && !plan.begins_run() {
            self.trials.play(&plan)?
        } else {
            self.trials.run(Trial::uncounted(vec![plan], Start::Next))?
        };
        // A control would replace the history of the episode.
        let probe = Probe::of(self.trials.judge.history());
        match self.resolve(judgment) {
            Ok(()) => Ok(probe),
            Err(Halt::Unknown(_)) => Ok(Probe::Unknown),
            Err(halt) => Err(halt),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::HOUR;

    /// Returns the measured delay and the number of probes for a worker that tolerates `threshold`.
    fn measure(threshold: i64) -> (Option<i64>, usize) {
        let mut probes = 0;
        let found = bisect::<()>(HOUR, |length| {
            probes += 1;
            Ok(if length > threshold {
                Probe::Repeated(length)
            } else {
                Probe::NotRepeated
            })
        });
        (found.unwrap(), probes)
    }

    #[test]
    fn five_probes_come_close_to_the_threshold() {
        for threshold in [2, 15, 300, 1_800].map(|seconds| seconds * SECOND) {
            let (found, probes) = measure(threshold);
            let close = threshold + 1..=threshold * 3 / 2;
            assert!(close.contains(&found.unwrap()), "{threshold}: {found:?}");
            assert_eq!(probes, 5);
        }
    }

    #[test]
    fn there_is_no_figure_without_a_repetition_or_after_an_inconclusive_probe() {
        assert_eq!(measure(HOUR).0, None);
        let mut results = [Probe::Repeated(60 * SECOND), Probe::Unknown].into_iter();
        assert_eq!(
            bisect::<()>(HOUR, |_| Ok(results.next().unwrap())),
            Ok(None)
        );
    }
}
