//! Helpers for terminal display widths and for formatting numbers and durations.
//!
//! The functions that truncate or wrap text mask its secrets first, because a secret could not be
//! recognized after it has been cut.

pub use rowlock_model::number::with_separators;
use rowlock_model::redact::mask;
use unicode_width::{UnicodeWidthChar, UnicodeWidthStr};

/// Returns the display width of `text`, in terminal columns.
pub fn width(text: &str) -> usize {
    text.width()
}

/// Truncates `text` to at most `limit` columns, ending with `…` if anything was removed.
pub fn truncate(text: &str, limit: usize) -> String {
    let text = &mask(text);
    if width(text) <= limit {
        return text.to_owned();
    }
    let mut out = String::new();
    let mut used = 0;
    for c in text.chars() {
        let w = c.width().unwrap_or(0);
        if used + w + 1 > limit {
            break;
        }
        used += w;
        out.push(c);
    }
    out.truncate(out.trim_end().len());
    if limit > 0 {
        out.push('…');
    }
    out
}

/// Like [`truncate`], but removes the start of `text`, which matters least in a path.
pub fn truncate_start(text: &str, limit: usize) -> String {
    let text = &mask(text);
    if width(text) <= limit {
        return text.to_owned();
    }
    let mut tails = text.char_indices().map(|(at, _)| &text[at..]);
    let tail = tails.find(|tail| width(tail) < limit);
    format!("…{}", tail.unwrap_or_default())
}

/// Breaks `text` into lines of at most `limit` columns, and indents the added lines by `hang` more
/// columns than the line that they continue. Only a single word can exceed the limit.
///
/// A line is broken after a semicolon if that takes no additional line. Otherwise it is broken at
/// spaces, preferably outside backticks and parentheses.
pub fn wrap(text: &str, limit: usize, hang: usize) -> Vec<String> {
    let wrap_line = |line: &str| {
        let indent = " ".repeat(line.len() - line.trim_start_matches(' ').len() + hang);
        let mut in_code = false;
        let mut depth = 0usize;
        let phrases = line.split_inclusive(|c| {
            match c {
                '`' => in_code = !in_code,
                '(' => depth += 1,
                ')' => depth = depth.saturating_sub(1),
                _ => {}
            }
            c == ' ' && !in_code && depth == 0
        });
        let by_phrase = fill(phrases, limit, &indent);
        let by_clause = fill(line.split_inclusive("; "), limit, &indent);
        if line.contains("; ") && by_clause.len() <= by_phrase.len() {
            by_clause
        } else {
            by_phrase
        }
    };
    mask(text).lines().flat_map(wrap_line).collect()
}

/// Concatenates `pieces` into lines. A piece that is longer than a line is split at its spaces.
fn fill<'a>(pieces: impl Iterator<Item = &'a str>, limit: usize, indent: &str) -> Vec<String> {
    let pieces = pieces.flat_map(|piece| {
        let is_long = indent.len() + width(piece.trim_end()) > limit;
        piece.split_inclusive(move |c| is_long && c == ' ')
    });
    let mut lines = Vec::new();
    let mut line = String::new();
    for piece in pieces {
        if !line.trim().is_empty() && width(&line) + width(piece.trim_end()) > limit {
            lines.push(line.trim_end().to_owned());
            indent.clone_into(&mut line);
        }
        line.push_str(piece);
    }
    lines.push(line.trim_end().to_owned());
    lines
}

/// Returns the spaces that pad `text` to `columns` columns.
pub fn padding(text: &str, columns: usize) -> String {
    " ".repeat(columns.saturating_sub(width(text)))
}

/// Formats a count with a pluralized noun, such as `1 state` or `2 states`.
pub fn pluralize(n: u64, noun: &str) -> String {
    format!(
        "{} {noun}{}",
        with_separators(n),
        if n == 1 { "" } else { "s" }
    )
}

/// Formats microseconds as a duration, such as `30s`, `1.5s`, `250ms` or `7us`.
pub fn duration(micros: i64) -> String {
    let (unit, per_unit) = match micros.unsigned_abs() {
        0 => return "0s".to_owned(),
        1_000_000.. => ("s", 1_000_000),
        1_000.. => ("ms", 1_000),
        _ => ("us", 1),
    };
    let whole = micros / per_unit;
    let fraction = micros.unsigned_abs() % per_unit.unsigned_abs();
    if fraction == 0 {
        return format!("{whole}{unit}");
    }
    let digits = if per_unit == 1_000_000 { 6 } else { 3 };
    let fraction = format!("{fraction:0digits$}");
    format!("{whole}.{}{unit}", fraction.trim_end_matches('0'))
}

/// Iterates over the indexes of the items that are the first or the last among those equal to them, beginning with
/// the last. A shortened list that keeps these items loses only repetitions.
pub(crate) fn firsts_and_lasts<T>(
    items: &[T],
    is_equal: impl Fn(&T, &T) -> bool,
) -> impl Iterator<Item = usize> {
    (0..items.len()).rev().filter(move |at| {
        let is_same = |other: &T| is_equal(other, &items[*at]);
        !items[at + 1..].iter().any(is_same) || !items[..*at].iter().rev().any(is_same)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncates_by_display_width() {
        assert_eq!(truncate("abcdef", 6), "abcdef");
        assert_eq!(truncate("abcdefg", 6), "abcde…");
        // Each of these characters is two columns wide.
        assert_eq!(truncate("行行行行", 6), "行行…");
        assert_eq!(truncate("abc", 0), "");
    }

    #[test]
    fn numbers_and_durations() {
        assert_eq!(pluralize(1, "state"), "1 state");
        assert_eq!(duration(30_000_000), "30s");
        assert_eq!(duration(1_500_000), "1.5s");
        assert_eq!(duration(250_000), "250ms");
        assert_eq!(duration(1_000_001), "1.000001s");
        assert_eq!(duration(7), "7us");
    }
}
