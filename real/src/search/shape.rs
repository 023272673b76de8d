//! Recognizes the same statement in another run.

/// Returns the words of a statement without its string literals, numbers and generated names (words
/// with a digit, and the names of savepoints). Those parts vary from run to run, so this is used to
/// recognize the same statement in another run.
pub(crate) fn shape(sql: &str) -> Vec<&str> {
    let outside_quotes = sql.split('\'').step_by(2);
    let words =
        outside_quotes.flat_map(|text| text.split(|c: char| !c.is_alphanumeric() && c != '_'));
    let mut words: Vec<&str> = words
        .filter(|word| !word.is_empty() && !word.contains(|c: char| c.is_ascii_digit()))
        .collect();
    if let Some(at) = words
        .iter()
        .position(|w| w.eq_ignore_ascii_case("savepoint"))
    {
        words.truncate(at + 1);
    }
    words
}
