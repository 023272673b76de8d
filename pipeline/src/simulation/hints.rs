//! Hints for violations that probably stem from a mistake in the scenario file, such as a query
//! that always returns a row.

use rowlock_model::Dialect;
use rowlock_model::sql_text::skip_quoted_or_comment;
use rowlock_model::verdict::Violation;
use rowlock_scenarios::Case;
use rowlock_scenarios::scenario::Test;

/// Returns the hints, one sentence each, to print next to a violation.
pub(crate) fn notes(case: &Case, violation: &Violation) -> Vec<String> {
    let property = case
        .properties
        .iter()
        .find(|property| violation.property.is_stated_as(&property.name));
    let Some(Test::Sql(query)) = property.map(|property| &property.test) else {
        return Vec::new();
    };
    if always_returns_a_row(&query.text, case.database) {
        return vec![format!(
            "the query of `{}` always returns a row, and every row counts as a violation; \
             put the failure condition in a HAVING clause, as in `SELECT count(*) FROM job \
             HAVING count(*) > 1`",
            violation.property
        )];
    }
    if violation.schedule.events.is_empty() {
        return vec![format!(
            "`{}` is violated in the initial state; its query must return only the \
             offending rows, and no rows when the property holds",
            violation.property
        )];
    }
    Vec::new()
}

/// Returns whether a query is an ungrouped aggregate with no condition on its result.
fn always_returns_a_row(sql: &str, dialect: Dialect) -> bool {
    const AGGREGATES: [&str; 8] = [
        "count", "sum", "min", "max", "avg", "bool_and", "bool_or", "every",
    ];
    const ROW_COUNT_KEYWORDS: [&str; 9] = [
        "group",
        "having",
        "limit",
        "offset",
        "fetch",
        "union",
        "intersect",
        "except",
        "over",
    ];
    let outer = top_level_text(sql, dialect).to_lowercase();
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    let mut words = outer.split(|c| !is_word(c)).filter(|word| !word.is_empty());
    words.next() == Some("select")
        && words.next().is_some_and(|word| AGGREGATES.contains(&word))
        && !words.any(|word| ROW_COUNT_KEYWORDS.contains(&word))
}

/// Returns the top-level SQL text, without parenthesized parts, string literals, quoted identifiers
/// and comments.
fn top_level_text(sql: &str, dialect: Dialect) -> String {
    let mut outside = String::new();
    let mut depth = 0usize;
    let mut at = 0;
    while let Some(c) = sql[at..].chars().next() {
        if let Some(end) = skip_quoted_or_comment(sql, at, dialect) {
            at = end;
            outside.push(' ');
            continue;
        }
        match c {
            '(' => depth += 1,
            ')' => depth = depth.saturating_sub(1),
            _ if depth == 0 => outside.push(c),
            _ => {}
        }
        at += c.len_utf8();
    }
    outside
}

#[cfg(test)]
mod tests {
    use rowlock_model::Dialect;

    use super::always_returns_a_row;

    #[test]
    fn detects_unconditional_aggregates() {
        for sql in [
            "SELECT count(*) FROM job WHERE runs > 1",
            "select count(*) = 2 from seat",
            "SELECT sum(amount) <> 100 FROM (SELECT amount FROM account LIMIT 5) AS a",
            "SELECT count(*) FROM job WHERE note = ':(' AND kind <> 'group' -- limit",
        ] {
            assert!(always_returns_a_row(sql, Dialect::Postgres), "{sql}");
        }
        for sql in [
            "SELECT count(*) FROM job HAVING count(*) > 1",
            "SELECT count(*) FROM job GROUP BY owner",
            "SELECT count(*) OVER () FROM job",
            "SELECT id FROM job WHERE runs > (SELECT count(*) FROM worker)",
            "SELECT counter FROM job",
        ] {
            assert!(!always_returns_a_row(sql, Dialect::Postgres), "{sql}");
        }
    }
}
