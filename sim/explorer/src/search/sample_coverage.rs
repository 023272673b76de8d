//! Estimates how much of the state space the executions of a random search have visited.

use rowlock_model::number::with_separators;

/// Visit counts of states, from which the coverage of the random executions is estimated.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Coverage {
    /// The number of states visited exactly once.
    pub(crate) once: u64,
    /// The number of states visited exactly twice.
    pub(crate) twice: u64,
    /// The number of distinct states.
    pub(crate) distinct: u64,
    /// The total number of visits.
    pub(crate) visits: u64,
    /// Whether the state limit was reached, in which case rare states are missing from the counts.
    pub(crate) limit_reached: bool,
}

impl Coverage {
    /// Returns the Good-Turing estimate of the probability that the next state is new.
    pub(crate) fn unseen_mass(&self) -> f64 {
        match self.visits {
            0 => 1.0,
            visits => self.once as f64 / visits as f64,
        }
    }

    /// Returns the Chao1 lower bound on the number of states.
    pub(crate) fn chao1(&self) -> f64 {
        let once = self.once as f64;
        self.distinct as f64 + once * (once - 1.0).max(0.0) / (2.0 * (self.twice as f64 + 1.0))
    }
}

impl std::fmt::Display for Coverage {
    /// Always shows both estimates. The unseen mass can be small although most states are unseen,
    /// if those states are rare, like the ones after a late fault.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let distinct = with_separators(self.distinct);
        let at_least = with_separators(self.chao1().round() as u64);
        if self.limit_reached {
            return write!(
                f,
                "{distinct} distinct states (state limit reached; no coverage estimate)"
            );
        }
        write!(
            f,
            "visited {distinct} distinct states of at least {at_least} (Chao1 estimate), "
        )?;
        match self.once {
            0 => write!(
                f,
                "each more than once, so new ones are unlikely (Good-Turing estimate)"
            )?,
            _ => {
                let new = percentage(self.unseen_mass());
                write!(
                    f,
                    "and a further step would reach a new one with a probability of {new} \
                     (Good-Turing estimate)"
                )?;
            }
        }
        write!(f, "; there may be many more rare states")
    }
}

/// Formats a positive probability as a percentage with at least two significant digits, such as
/// `93%` or `0.0042%`.
fn percentage(probability: f64) -> String {
    let percent = 100.0 * probability;
    let decimals = (1.0 - percent.log10().floor()).max(0.0) as usize;
    format!("{percent:.decimals$}%")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probabilities_are_readable_at_every_size() {
        assert_eq!(
            [1.0, 0.931, 0.052, 0.000_042].map(percentage),
            ["100%", "93%", "5.2%", "0.0042%"]
        );
    }

    /// Checks the estimates against an example whose expected values are literals.
    #[test]
    fn coverage_estimates() {
        let coverage = Coverage {
            once: 10,
            twice: 4,
            distinct: 30,
            visits: 100,
            limit_reached: false,
        };
        assert!((coverage.unseen_mass() - 0.1).abs() < 1e-12);
        assert!((coverage.chao1() - 39.0).abs() < 1e-12);
        assert!((Coverage::default().unseen_mass() - 1.0).abs() < 1e-12);
        let all = Coverage {
            once: 0,
            ..coverage
        };
        assert_eq!(
            all.to_string(),
            "visited 30 distinct states of at least 30 (Chao1 estimate), each more than once, so \
             new ones are unlikely (Good-Turing estimate); there may be many more rare states"
        );
    }
}
