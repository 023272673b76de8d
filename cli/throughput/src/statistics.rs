//! Percentiles, and the confidence interval of a median.

use std::fmt;

/// Returns the smallest of the `sorted` values that at least `percent` percent do not exceed.
pub(crate) fn percentile<T: Copy + Default>(sorted: &[T], percent: usize) -> T {
    let rank = (sorted.len() * percent).div_ceil(100).max(1);
    sorted.get(rank - 1).copied().unwrap_or_default()
}

/// The median of repeated measurements. It is displayed as in `1.20 (1.10 to 1.35)`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Estimate {
    /// The median, or the lower of the two middle values for an even count.
    pub median: f64,
    /// An interval that contains the true median with a probability of at least 95%. Fewer than six
    /// measurements have no such interval.
    pub interval: Option<(f64, f64)>,
}

impl Estimate {
    /// Estimates the median of independent measurements, whatever their distribution is.
    pub fn of(values: impl IntoIterator<Item = f64>) -> Estimate {
        let mut values = Vec::from_iter(values);
        values.sort_by(f64::total_cmp);
        let count = values.len();
        // The number of values below the true median has a binomial distribution. Narrow the
        // interval for as long as the median lies beyond either end in at most 2.5% of all cases.
        let mut interval = None;
        let mut log_probability = count as f64 * 0.5_f64.ln();
        let mut tail = 0.0;
        for below in 0..count / 2 {
            tail += log_probability.exp();
            if tail > 0.025 {
                break;
            }
            interval = Some((values[below], values[count - 1 - below]));
            log_probability += f64::ln((count - below) as f64 / (below + 1) as f64);
        }
        Estimate {
            median: percentile(&values, 50),
            interval,
        }
    }
}

impl fmt::Display for Estimate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let digits = f.precision().unwrap_or(2);
        write!(f, "{:.digits$}", self.median)?;
        match self.interval {
            Some((low, high)) => write!(f, " ({low:.digits$} to {high:.digits$})"),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_intervals_are_those_of_the_sign_test() {
        for (count, expected) in [
            (0, "0"),
            (5, "3"),
            (6, "3 (1 to 6)"),
            (10, "5 (2 to 9)"),
            (100, "50 (40 to 61)"),
        ] {
            let estimate = Estimate::of((1..=count).rev().map(f64::from));
            assert_eq!(format!("{estimate:.0}"), expected);
        }
    }
}
