//! Differential test of random expressions. Compares types, values and error codes.

use std::collections::BTreeMap;

use libtest_mimic::Failed;

use crate::grammar::{Grammar, Rng, Tree};
use crate::pair::{Difference, Pair};

/// Returns the smallest subexpression whose results differ.
fn smallest_difference(
    pair: &mut Pair,
    tree: &Tree,
    query: &str,
) -> Result<Option<(String, Difference)>, Failed> {
    let sql = query.replace("{e}", &tree.text());
    let Some(difference) = pair.difference(&sql)? else {
        return Ok(None);
    };
    for part in &tree.parts {
        if let Some(found) = smallest_difference(pair, part, query)? {
            return Ok(Some(found));
        }
    }
    Ok(Some((tree.template.to_owned(), difference)))
}

/// Templates with known, unresolved differences. Expressions that contain one run only in the deep
/// profile, which reports them.
const KNOWN_DIFFERENCES: &[&str] = &[
    // Ordering and comparison of JSON documents.
    "j",
    "({d} BETWEEN {d} AND {d})",
    // MariaDB has its own rules here for comparing a string with a temporal value or a number.
    "GREATEST({s}, {s})",
    "GREATEST({n}, {n})",
    "LEAST({d}, {d})",
    "({s} > {s})",
    "({d} <= {d})",
    "({s} NOT IN ({s}, {s}))",
    "(({n}, {s}) = ({n}, {s}))",
    "({n} IN (SELECT i FROM t u))",
    // Numbers and strings that are not valid dates: zero dates, and MariaDB's handling of them.
    "CAST({d} AS DATETIME)",
    "CAST({d} AS TIME)",
    "CAST({d} AS DATE)",
    "TIMESTAMP({d})",
    "SECOND({d})",
    "HOUR({d})",
    "YEAR({d})",
    "MONTH({d})",
    "DAY({d})",
    "DATE({d})",
    "DATEDIFF({d}, {d})",
    "DAYOFWEEK({d})",
    "TO_DAYS({d})",
    "UNIX_TIMESTAMP({d})",
    "DATE_ADD({d}, INTERVAL {n} SECOND)",
    "DATE_ADD({d}, INTERVAL 1 MICROSECOND)",
    "DATE_SUB({d}, INTERVAL 1 DAY)",
    "({d} - INTERVAL 90 MINUTE)",
    "({d} + INTERVAL 1 MONTH)",
    "TIMESTAMPADD(HOUR, 1, {d})",
    "DATE_FORMAT({d}, '%Y-%m-%d %H:%i:%s')",
    "FROM_UNIXTIME({n})",
    // The widths of results derived from a `TEXT` column or a JSON document.
    "x",
    "CONCAT_WS(',', {s}, {a})",
    "JSON_SET({j}, '$.a', {n})",
    "JSON_SET({j}, '$.z', {s})",
    "JSON_INSERT({j}, '$.a', {n}, '$.q', 1)",
    "JSON_REPLACE({j}, '$.a', {s})",
    "JSON_REMOVE({j}, '$.a')",
    "JSON_ARRAY({n}, {s})",
    "JSON_OBJECT('k', {n}, 'l', {s})",
    "JSON_OBJECT('k', {a}, 'l', {j})",
    // Rounding of temporal values and fractions, and sums of strings on MariaDB.
    "ROUND({n})",
    "ROUND({n}, 1)",
    "FLOOR({n})",
    "CEIL({n})",
    "TRUNCATE({n}, 1)",
    "CAST({n} AS UNSIGNED)",
    "CAST({a} AS SIGNED)",
    "BIT_COUNT({n})",
    "HEX(i)",
    "HEX({s})",
    "ELT({n}, {s}, {s})",
    "FIELD({s}, {s}, {s})",
    "ANY_VALUE({n})",
    "CASE WHEN {b} THEN {n} ELSE {n} END",
    "CASE WHEN {b} THEN {a} ELSE {a} END",
    "IF({b}, {a}, {a})",
];

/// Returns whether any subexpression is known to differ.
fn has_known_difference(tree: &Tree) -> bool {
    KNOWN_DIFFERENCES.contains(&tree.template) || tree.parts.iter().any(has_known_difference)
}

/// Compares `count` expressions and reports the differences by template, most frequent first.
pub(crate) fn compare(
    mut pair: Pair,
    grammar: &Grammar,
    seed: u64,
    count: u64,
    deep: bool,
) -> Result<(), Failed> {
    let mut rng = Rng::new(seed);
    let mut kinds: BTreeMap<String, Vec<Difference>> = BTreeMap::new();
    let mut differences = 0;
    for _ in 0..count {
        let tree = grammar.expression(&mut rng);
        let query = rng.pick(grammar.queries);
        if !deep && has_known_difference(&tree) {
            continue;
        }
        // The sort order of JSON documents is unspecified.
        if query != "SELECT {e} FROM t ORDER BY id" && tree.text().contains("JSON_") {
            continue;
        }
        if let Some((template, difference)) = smallest_difference(&mut pair, &tree, query)? {
            differences += 1;
            kinds.entry(template).or_default().push(difference);
        }
    }
    println!("{count} statements, {} unsupported", pair.unsupported);
    if differences == 0 {
        return Ok(());
    }
    let mut kinds: Vec<_> = kinds.into_iter().collect();
    kinds.sort_by_key(|(template, found)| (usize::MAX - found.len(), template.clone()));
    let mut message = format!("{differences} of {count} differ\n");
    for (template, found) in &kinds {
        message.push_str(&format!("{} x `{template}`\n", found.len()));
        for difference in found.iter().take(3) {
            let Difference {
                sql,
                real,
                simulated,
            } = difference;
            message.push_str(&format!(
                "  {sql}\n    real:      {real}\n    simulated: {simulated}\n"
            ));
        }
    }
    Err(message.into())
}
