//! Counts the work of a check of programs, so that the check can end within a budget.
//!
//! Work is measured in *steps*. One step is an input to a running program, such as a reply of the
//! database or a timer. Anything else that takes time, such as the start of a program, is charged as
//! a fixed number of steps. Unlike a limit in seconds, a budget in steps gives the same result on a
//! fast and on a slow machine.
//!
//! The count belongs to the current thread, because one thread drives all programs of a search.
//! A limit interrupts nothing: a search asks [`is_exhausted`] wherever it can stop and resume.
//!
//! Code that gives a program an input, starts a program or makes transitions must call `charge`.
//! Each stage of a check holds an `Allowance` with its share of the budget, and a search that stops
//! because its allowance is exhausted returns a `Leftover`.
//!
//! To follow every poll of a worker for an hour can take far more steps than the rest of its check. Such steps are
//! drawn from a *reserve*, whose limit the episodes watch themselves, so that they take nothing from the other runs.

use std::cell::Cell;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::number::with_separators;

thread_local! {
    static SPENT: Cell<u64> = const { Cell::new(0) };
    /// The value of `SPENT` at which the current allowance is used up.
    static LIMIT: Cell<u64> = const { Cell::new(u64::MAX) };
    static RESERVE_SPENT: Cell<u64> = const { Cell::new(0) };
    static DRAWS_ON_RESERVE: Cell<bool> = const { Cell::new(false) };
}

/// The amount of work that a check of programs may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Budget {
    /// This many [steps](self).
    Steps(u64),
    /// As many steps as the exhaustive search needs.
    Unlimited,
}

impl Budget {
    /// The number of steps in the default budget.
    pub const DEFAULT_STEPS: u64 = 20_000;

    /// Returns the number of steps, or `None` if there is no limit.
    pub fn steps(self) -> Option<u64> {
        match self {
            Budget::Steps(steps) => Some(steps),
            Budget::Unlimited => None,
        }
    }
}

impl Default for Budget {
    fn default() -> Budget {
        Budget::Steps(Budget::DEFAULT_STEPS)
    }
}

/// Parses `unlimited`, or a positive number such as `100000`, `100_000` or `100,000`.
impl FromStr for Budget {
    type Err = String;

    fn from_str(text: &str) -> Result<Budget, String> {
        match text.replace(['_', ','], "").parse() {
            Ok(steps @ 1..) => Ok(Budget::Steps(steps)),
            _ if text == "unlimited" => Ok(Budget::Unlimited),
            _ => Err("expected a number of steps, such as 100000, or `unlimited`".to_owned()),
        }
    }
}

/// Displays the budget as `budget of 20,000 steps` or `unlimited budget`.
impl fmt::Display for Budget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Budget::Steps(1) => f.write_str("budget of 1 step"),
            Budget::Steps(steps) => write!(f, "budget of {} steps", with_separators(*steps)),
            Budget::Unlimited => f.write_str("unlimited budget"),
        }
    }
}

/// The work of one stage of a check of programs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StageCost {
    /// What the stage does, such as `searching without a fault`.
    pub activity: String,
    /// The number of [steps](self) that it has used.
    pub steps: u64,
    /// The number of [rounds](crate::episodes::LiveCounts::rounds) in its episodes, which is 0 for a search.
    pub rounds: u64,
    /// The number of times that its episodes have started a program, which is 0 for a search.
    pub starts: u64,
    /// The number of steps that it has drawn from the [reserve](self), in addition to `steps`.
    #[serde(default)]
    pub reserve_steps: u64,
}

/// Adds `steps` to the work that this thread has done.
pub fn charge(steps: u64) {
    if DRAWS_ON_RESERVE.get() {
        RESERVE_SPENT.set(reserve_spent() + steps);
    } else {
        SPENT.set(spent() + steps);
    }
}

/// Chooses whether the work that follows is drawn from the [reserve](self). No allowance counts such work.
pub fn draw_on_reserve(is_drawing: bool) {
    DRAWS_ON_RESERVE.set(is_drawing);
}

/// Returns the number of steps that this thread has drawn from the reserve since it started.
pub fn reserve_spent() -> u64 {
    RESERVE_SPENT.get()
}

/// Returns the number of all steps of this thread, including those from the reserve.
pub fn done() -> u64 {
    spent() + reserve_spent()
}

/// Returns the number of steps that this thread has been charged since it started, without the reserve.
pub fn spent() -> u64 {
    SPENT.get()
}

/// Returns the number of steps that remain of the current [`Allowance`]. Without an allowance, the
/// result is more than any search can use.
pub fn left() -> u64 {
    LIMIT.get().saturating_sub(spent())
}

/// Returns whether the current [`Allowance`] is used up.
pub fn is_exhausted() -> bool {
    left() == 0
}

/// A limit on the work of this thread, which lasts until this value is dropped.
#[derive(Debug)]
#[must_use = "the limit ends when this value is dropped"]
pub struct Allowance {
    outer_limit: u64,
    /// The count at the start of this allowance, if its work does not count against the outer one.
    extra_since: Option<u64>,
}

impl Allowance {
    /// Allows `steps` of the steps that the enclosing allowance has left, or all of them if it has
    /// fewer.
    pub fn part(steps: u64) -> Allowance {
        Allowance {
            outer_limit: LIMIT.replace(spent() + steps.min(left())),
            extra_since: None,
        }
    }

    /// Allows `steps` in addition to the enclosing allowance, which afterward has as many steps left
    /// as it has now.
    pub fn extra(steps: u64) -> Allowance {
        Allowance {
            outer_limit: LIMIT.replace(spent().saturating_add(steps)),
            extra_since: Some(spent()),
        }
    }
}

impl Drop for Allowance {
    fn drop(&mut self) {
        let extra = self.extra_since.map_or(0, |since| spent() - since);
        LIMIT.set(self.outer_limit.saturating_add(extra));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_counts_against_the_enclosing_allowance_and_an_extra_does_not() {
        let _all = Allowance::part(10);
        let part = Allowance::part(50);
        assert_eq!(left(), 10);
        charge(4);
        drop(part);
        let extra = Allowance::extra(50);
        charge(51);
        assert!(is_exhausted());
        drop(extra);
        assert_eq!(left(), 6);
    }

    #[test]
    fn no_allowance_counts_the_reserve() {
        let _all = Allowance::part(10);
        draw_on_reserve(true);
        charge(50);
        draw_on_reserve(false);
        charge(4);
        assert_eq!((left(), reserve_spent(), done()), (6, 50, 54));
    }

    #[test]
    fn a_budget_is_positive_or_unlimited() {
        assert_eq!("20,000".parse(), Ok(Budget::default()));
        assert_eq!("unlimited".parse(), Ok(Budget::Unlimited));
        for invalid in ["0", "-1", "30s", ""] {
            assert!(invalid.parse::<Budget>().is_err(), "{invalid}");
        }
    }
}
