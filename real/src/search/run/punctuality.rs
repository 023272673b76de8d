//! Relates an order of programs on SQLite to the lengths of their sleeps.
//!
//! An order is *punctual* if no process that could run stands still while a sleep of another one ends.
//! Only such an order needs no delay, however the programs measure time. The processes may start at
//! different times.

use std::time::Duration;

use rowlock_model::program::TIME_GRID;

use super::{Move, Order};

/// Times that differ by no more than this count as equal, since even reading a clock advances it.
pub(crate) const RESOLUTION: Duration = Duration::from_micros(TIME_GRID.unsigned_abs());

/// The time that has passed for other programs on SQLite while one process could have run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stall {
    pub(crate) process: usize,
    pub(crate) length: Duration,
}

/// The state of the processes before one step.
#[derive(Clone, Debug)]
pub(crate) struct Moment {
    /// How long each process has slept in all before its next step.
    pub(crate) slept: Vec<Duration>,
    /// The [possible work](super::possible_work).
    pub(crate) work: Order,
}

impl Moment {
    /// Returns the times at which the processes must start for all their next steps to be due at once.
    pub(crate) fn aligning_starts(&self) -> Vec<Duration> {
        let longest = self.slept.iter().copied().max().unwrap_or_default();
        self.slept.iter().map(|slept| longest - *slept).collect()
    }
}

/// Follows the time through the steps of a run.
pub(crate) struct Timeline {
    /// For each process, the time of its start plus the time for which it has waited.
    offsets: Vec<Duration>,
    now: Duration,
}

impl Timeline {
    pub(crate) fn new(starts: &[Duration]) -> Timeline {
        Timeline {
            offsets: starts.to_vec(),
            now: Duration::ZERO,
        }
    }

    fn due(&self, moment: &Moment, process: usize) -> Duration {
        self.offsets[process] + moment.slept[process]
    }

    /// Advances to the next step of `mover`. A process that has no work, because it is blocked or only polls,
    /// waits until then.
    fn advance(&mut self, moment: &Moment, mover: usize) {
        self.now = self.now.max(self.due(moment, mover));
        for process in 0..self.offsets.len() {
            if process == mover || moment.work.iter().all(|(at, _)| *at != process) {
                self.wait(moment, process);
            }
        }
    }

    fn wait(&mut self, moment: &Moment, process: usize) {
        let waited = self.now.saturating_sub(self.due(moment, process));
        self.offsets[process] += waited;
    }

    /// Returns the longest stall in an `order` with these `moments`, or `None` if it is punctual.
    pub(crate) fn longest_stall(mut self, order: &Order, moments: &[Moment]) -> Option<Stall> {
        let mut has_started = vec![false; self.offsets.len()];
        let mut stalls = Vec::new();
        for ((mover, _), moment) in order.iter().zip(moments) {
            self.advance(moment, *mover);
            has_started[*mover] = true;
            let ready = moment.work.iter().filter(|(at, _)| has_started[*at]);
            stalls.extend(ready.map(|&(process, _)| Stall {
                process,
                length: self.now.saturating_sub(self.due(moment, process)),
            }));
        }
        let longest = stalls.into_iter().max_by_key(|stall| stall.length);
        longest.filter(|stall| stall.length > RESOLUTION)
    }

    /// Chooses the next move of a punctual order. Among the processes that are due, it prefers the one that comes
    /// first in `wanted`, and removes that entry. Returns `None` if there is no work.
    pub(crate) fn choose(
        &mut self,
        moment: &Moment,
        wanted: &mut Order,
        is_possible: impl Fn(&(usize, Move)) -> bool,
    ) -> Option<(usize, Move)> {
        let times = moment.work.iter().map(|(at, _)| self.due(moment, *at));
        let latest = times.min()? + RESOLUTION;
        let is_due = |process| self.due(moment, process) <= latest;
        let mut due_work = moment.work.iter().filter(|(at, _)| is_due(*at));
        let preferred = (0..self.offsets.len()).filter_map(|process| {
            let position = wanted.iter().position(|(at, _)| *at == process)?;
            (is_due(process) && is_possible(&wanted[position])).then_some(position)
        });
        let choice = match preferred.min() {
            Some(position) => wanted.remove(position),
            None => *due_work.next()?,
        };
        self.advance(moment, choice.0);
        Some(choice)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step(process: usize) -> (usize, Move) {
        (process, Move::Proceed(process, 0))
    }

    fn moment(slept: [u64; 2]) -> Moment {
        Moment {
            slept: slept.map(Duration::from_secs).to_vec(),
            work: vec![step(0), step(1)],
        }
    }

    #[test]
    fn a_late_start_is_no_stall() {
        let moments = [[0, 0], [0, 5], [0, 5]].map(moment);
        let stall = |order: [usize; 3]| {
            Timeline::new(&[Duration::ZERO; 2]).longest_stall(&order.map(step).to_vec(), &moments)
        };
        assert_eq!(stall([1, 1, 0]), None);
        let length = Duration::from_secs(5);
        assert_eq!(stall([0, 1, 1]), Some(Stall { process: 0, length }));
    }

    #[test]
    fn the_wanted_order_decides_only_among_the_processes_that_are_due() {
        let moment = moment([0, 5]);
        let first = |starts: &[Duration]| {
            Timeline::new(starts).choose(&moment, &mut vec![step(1), step(0)], |_| true)
        };
        assert_eq!(first(&[Duration::ZERO; 2]), Some(step(0)));
        assert_eq!(first(&moment.aligning_starts()), Some(step(1)));
    }
}
