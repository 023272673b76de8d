//! Formats numbers for people.

/// Formats a number with thousands separators, such as `1,234,567`.
pub fn with_separators(n: u64) -> String {
    match n / 1_000 {
        0 => n.to_string(),
        thousands => format!("{},{:03}", with_separators(thousands), n % 1_000),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digits_are_grouped_in_threes() {
        assert_eq!(
            [0, 999, 2_056, 1_000_007].map(with_separators),
            ["0", "999", "2,056", "1,000,007"]
        );
    }
}
