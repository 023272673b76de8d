//! Recognizes, by comparing the runs of one race, that an application server has kept state in
//! memory from an earlier run.

use std::collections::BTreeSet;
use std::sync::Arc;

use rowlock_oracle::tokens::rewrite_text;
use rowlock_oracle::{Run, Table, compared_columns};
use rowlock_program::unix_time::UnixTime;

use crate::halt::MemorySymptom;

/// The minimum number of character transitions for a word to count as a random token. A transition
/// is a digit next to a letter, or a capital after a lowercase letter. For example, `a8f3` has
/// three, and `item42` has one.
const RANDOM_CHANGES: usize = 3;

/// The tables that a statement uses, by their names in lowercase.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct TableUse {
    pub(super) tables: BTreeSet<Arc<str>>,
    /// The table that the statement writes directly, as opposed to through a trigger or a foreign
    /// key. It is `None` if the statement is not a write.
    pub(super) target: Option<Arc<str>>,
}

/// The statements of one request in one run, each with a hash of its result.
pub(super) type Sample = Vec<(Arc<TableUse>, u64)>;

/// Looks for a statement that a request sent in an `earlier` run but skipped in a `later` one,
/// although all results before that statement were the same. That suggests a cache in the
/// application. Returns the table of the skipped statement. A skipped read counts only if its table
/// is in `written`, the tables that the race writes, since caching any other table is harmless.
pub(super) fn skipped_table(
    earlier: &Sample,
    later: &Sample,
    written: &BTreeSet<Arc<str>>,
) -> Option<Arc<str>> {
    let mut unmatched = Vec::from_iter(later);
    for (access, result) in earlier {
        // A candidate fix may have added `FOR UPDATE`, which makes the same statement access more
        // tables, so a superset also matches.
        let is_counterpart = |other: &TableUse| {
            other.target == access.target && other.tables.is_superset(&access.tables)
        };
        match unmatched
            .iter()
            .position(|(other, _)| is_counterpart(other))
        {
            Some(at) if unmatched.remove(at).1 == *result => {}
            Some(_) => return None,
            None => {
                let read = || access.tables.intersection(written).next();
                if let Some(table) = access.target.as_ref().or_else(read) {
                    return Some(Arc::clone(table));
                }
            }
        }
    }
    None
}

/// Returns the tables in `written` that are read by those of `accesses` that are not writes.
pub(super) fn tables_read<'a>(
    accesses: impl IntoIterator<Item = &'a Arc<TableUse>>,
    written: &BTreeSet<Arc<str>>,
) -> BTreeSet<Arc<str>> {
    let reads = accesses.into_iter().filter(|a| a.target.is_none());
    reads.flat_map(|read| &read.tables & written).collect()
}

/// Returns whether a word looks like a random token or a hash, such as `a8f3k2l9`, as opposed to a
/// status such as `approved` or a numbered name such as `INV-1001`.
fn looks_random(word: &str) -> bool {
    let is_change = |pair: &&[u8]| {
        pair.iter().all(u8::is_ascii_alphanumeric)
            && (pair[0].is_ascii_digit() != pair[1].is_ascii_digit()
                || (pair[0].is_ascii_lowercase() && pair[1].is_ascii_uppercase()))
    };
    word.as_bytes().windows(2).filter(is_change).count() >= RANDOM_CHANGES
}

/// Returns `text` without its UUIDs, timestamps and random tokens. Nearly every request writes such
/// values, and they differ in every run. If they counted as differences, the extra runs on new
/// servers that rule out state in memory would start the application more often than all the races
/// do.
fn stable_part(text: &str, now_micros: i64) -> String {
    let text = rewrite_text(text, &|_| Some(String::new()));
    let words = text.split(|c: char| c.is_whitespace() || "\"',;{}[]()".contains(c));
    let text = Vec::from_iter(words.filter(|word| !looks_random(word))).join(" ");
    let is_time = |number: f64| UnixTime::near(number, now_micros).is_some();
    let numbers = text.split(|c: char| !c.is_ascii_digit() && c != '.');
    let times = numbers.filter(|number| number.parse().is_ok_and(is_time));
    times.fold(text.clone(), |rest, time| rest.replacen(time, "", 1))
}

/// Returns the values of a column in sorted order, each without its UUIDs, timestamps and random
/// tokens.
fn stable_parts(table: &Table, column: usize, now_micros: i64) -> Vec<String> {
    let part = |row: &rowlock_model::Row| stable_part(&row[column].to_string(), now_micros);
    let mut all = Vec::from_iter(table.rows.iter().map(part));
    all.sort();
    all
}

/// Returns the differences between two runs of the same serial order with the same generated keys,
/// ignoring random tokens, timestamps and the tables and columns in `ignore`.
///
/// The comparison that finds races is not suitable for this. It treats any value that varies
/// between serial runs as generated, so it would overlook a balance that changes because of a
/// cache.
pub(super) fn differences(first: &Run, later: &Run, ignore: &[String]) -> Vec<MemorySymptom> {
    let answers = |run: &Run| Vec::from_iter(run.answers().map(|(_, a)| Arc::clone(&a.text)));
    let mut symptoms = Vec::new();
    if answers(first) != answers(later) {
        symptoms.push(MemorySymptom::Answers(
            [answers(first), answers(later)].into(),
        ));
    }
    if first.events.len() != later.events.len() {
        symptoms.push(MemorySymptom::Effects);
    }
    for (ours, theirs) in first.tables.iter().zip(&later.tables) {
        let compared = compared_columns(ours, ignore);
        if compared.is_empty() || ours == theirs {
            continue;
        }
        if ours.columns != theirs.columns || ours.rows.len() != theirs.rows.len() {
            symptoms.push(MemorySymptom::RowCount(Arc::clone(&ours.name)));
            continue;
        }
        for (at, column) in ours.columns.iter().enumerate() {
            let parts = |table| stable_parts(table, at, first.start_micros);
            if compared.contains(column) && parts(ours) != parts(theirs) {
                symptoms.push(MemorySymptom::Drift((
                    Arc::clone(&ours.name),
                    Arc::clone(column),
                )));
            }
        }
    }
    symptoms
}

#[cfg(test)]
mod tests {
    use rowlock_model::Value;

    use super::*;

    /// Builds a sample from pairs of a table name and a result hash. A name with a leading `!` is a
    /// write to that table, and any other is a read.
    fn sample(statements: &[(&str, u64)]) -> Sample {
        let convert = |&(name, result): &(&str, u64)| {
            let access = TableUse {
                tables: [name.trim_start_matches('!').into()].into(),
                target: name.strip_prefix('!').map(Arc::from),
            };
            (Arc::new(access), result)
        };
        statements.iter().map(convert).collect()
    }

    #[test]
    fn a_statement_is_missed_only_if_the_results_before_it_are_the_same() {
        let earlier = sample(&[("setting", 1), ("user", 2), ("seat", 3), ("!seat", 4)]);
        let written = ["seat".into()].into();
        let is_skipped = |later: &[_]| skipped_table(&earlier, &sample(later), &written).is_some();
        assert!(!is_skipped(&[("user", 2), ("seat", 3), ("!seat", 4)]));
        assert!(!is_skipped(&[("user", 2), ("seat", 9)]));
        assert!(!is_skipped(&[("user", 9)]));
        assert!(is_skipped(&[("user", 2), ("!seat", 9)]));
        assert!(is_skipped(&[("user", 2), ("seat", 3)]));
        assert!(is_skipped(&[]));
    }

    #[test]
    fn tokens_and_times_may_vary_but_amounts_may_not() {
        let run = |text: &str| Run {
            initial: Arc::default(),
            tables: vec![Table {
                name: "t".into(),
                columns: ["c".into()].into(),
                rows: vec![[Value::text(text)].into()],
            }],
            events: Vec::new(),
            processes: Vec::new(),
            start_micros: 1_767_261_600_000_000,
            end_micros: 0,
        };
        let drifts = |a, b| !differences(&run(a), &run(b), &[]).is_empty();
        assert!(!drifts("2026-01-01 10:00:00.5", "2026-01-01 10:00:01.25"));
        assert!(!drifts("token a8f3k2l9x0", "token 9d8c7b6a5f"));
        assert!(!drifts("1767261600", "1767261601"));
        assert!(!drifts("sku-1767261600123", "sku-1767261601456"));
        assert!(drifts("approved", "rejected"));
        assert!(drifts("INV-1001", "INV-1002"));
        assert!(drifts("5000000000", "5000000010"));
        assert!(drifts("100000.00", "100010.00"));
        assert!(drifts(r#"{"visits": 3}"#, r#"{"visits": 4}"#));
        assert!(differences(&run("1"), &run("2"), &["t.c".to_owned()]).is_empty());
    }
}
