//! Remembers the rows that the tests have put into each table, so that the scan does not propose a
//! unique index that those rows would violate.
//!
//! Repeating a race with the index shows only that it works for two requests. Whether it suits the
//! whole application is known only after the last test.

use std::collections::{BTreeMap, BTreeSet};

use rowlock_model::sql_text::{Statement, Verb, fold};
use rowlock_reports::fixes::{Change, Fixes, Objection, Uniqueness};
use rowlock_reports::scan::ScanReport;
use xxhash_rust::xxh3::xxh3_64;

use super::shape::{head, statements};
use crate::Dialect;
use crate::fixes::{may_violate, searched_columns};
use crate::scan::options::hash;

/// The maximum total size of the recorded rows that are kept, in bytes of SQL.
const BYTES_MAX: usize = 128 << 20;

/// The rows that each table has had in the tests, and the columns by which requests have searched
/// it before inserting. They show whether a proposed unique index could break the application.
/// Tables are keyed by their case-folded names without a schema.
#[derive(Debug, Default)]
pub(crate) struct TableLog {
    tables: BTreeMap<String, Contents>,
    bytes: usize,
    /// A hash of the statements of each request that has been added.
    requests: BTreeSet<u64>,
}

#[derive(Debug, Default)]
struct Contents {
    /// Each distinct set of rows that the table has had, as a script of `INSERT` statements, keyed
    /// by the hash of that script.
    versions: BTreeMap<u64, (Dialect, String)>,
    /// Whether a set of rows was not stored in `versions`, because the limit on memory was reached.
    is_incomplete: bool,
    /// One element for each insert of a request into this table. It lists that request's searches
    /// of the table up to the insert, each as the set of columns that it searched by.
    lookups: BTreeSet<BTreeSet<BTreeSet<String>>>,
}

impl TableLog {
    /// Adds the rows of a script, which inserts all the rows of each table that it names. Returns the
    /// script without the inserts into those tables that have had the same rows before.
    pub(crate) fn add_rows(&mut self, script: &str, dialect: Dialect) -> String {
        let mut unseen = String::new();
        let mut tables: BTreeMap<_, String> = BTreeMap::new();
        for sql in statements(script, dialect) {
            let head = Statement::parse(head(sql, dialect), dialect);
            let head = head.filter(|head| head.verb() == Verb::Insert);
            let part = match head.and_then(|head| head.table()) {
                Some(table) => tables.entry(table).or_default(),
                None => &mut unseen,
            };
            part.extend([sql, ";\n"]);
        }
        for (table, inserts) in tables {
            let contents = self.tables.entry(table.name).or_default();
            let hash = xxh3_64(inserts.as_bytes());
            if contents.versions.contains_key(&hash) {
                continue;
            }
            unseen += &inserts;
            if self.bytes + inserts.len() > BYTES_MAX {
                contents.is_incomplete = true;
            } else {
                self.bytes += inserts.len();
                contents.versions.insert(hash, (dialect, inserts));
            }
        }
        unseen
    }

    /// Records by which columns a request has searched each table before inserting into it. An
    /// insert without such a search could create a duplicate. The recorded rows alone may not show
    /// that, because not every recorder sees the rows after a test's last request.
    pub(crate) fn add_request(&mut self, statements: &[String], dialect: Dialect) {
        if !self.requests.insert(hash(&statements)) {
            return;
        }
        let all = statements
            .iter()
            .flat_map(|sql| Statement::batch(sql, dialect));
        let all = Vec::from_iter(all);
        for (at, statement) in all.iter().enumerate() {
            let writes = statement.writes().into_iter();
            for write in writes.filter(|write| write.verb == Verb::Insert) {
                let table = write.table.name;
                let earlier = all[..=at].iter();
                let lookups = earlier.filter_map(|sent| searched_columns(sent, &table));
                let contents = self.tables.entry(table.clone()).or_default();
                contents.lookups.insert(lookups.collect());
            }
        }
    }

    fn objection(&self, index: &Uniqueness) -> Option<Objection> {
        let contents = self.tables.get(&table_of(index))?;
        let violates = |(dialect, rows): &(Dialect, String)| may_violate(index, rows, *dialect);
        let filtered = index.filters.iter().map(|filter| &filter.column);
        let columns = BTreeSet::from_iter(index.columns.iter().chain(filtered).cloned());
        let skips_check = |lookups: &BTreeSet<BTreeSet<String>>| !lookups.contains(&columns);
        if contents.versions.values().any(violates) {
            Some(Objection::Duplicates)
        } else if contents.lookups.iter().any(skips_check) {
            Some(Objection::InsertWithoutCheck)
        } else {
            contents.is_incomplete.then_some(Objection::UnknownRows)
        }
    }

    /// Removes from the report's fixes each unique index that the rows or the inserts of some test
    /// may violate. If `has_all_tests` is false, the rows of some tests are unknown, so every such
    /// index is removed. At most one fix is kept for each violation.
    pub(crate) fn withdraw_indexes(&self, report: &mut ScanReport, has_all_tests: bool) {
        let races = report.races.iter_mut();
        let occurrences = races.flat_map(|race| &mut race.occurrences);
        for fixes in occurrences.filter_map(|found| found.report.as_mut()?.fixes.as_mut()) {
            self.review(fixes, has_all_tests);
        }
    }

    fn review(&self, fixes: &mut Fixes, has_all_tests: bool) {
        if let Some(uniqueness) = proposed_index(fixes) {
            let doubt = (!has_all_tests).then_some(Objection::UnknownRows);
            fixes.objection = self.objection(uniqueness).or(doubt);
            if fixes.objection.is_some() {
                fixes.found.remove(0);
            }
        }
        fixes.found.truncate(1);
    }
}

fn proposed_index(fixes: &Fixes) -> Option<&Uniqueness> {
    match &fixes.found.first()?.change {
        Change::UniqueIndex { uniqueness, .. } => Some(uniqueness),
        _ => None,
    }
}

fn table_of(index: &Uniqueness) -> String {
    fold(index.table.rsplit('.').next().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_index_must_suit_every_state_and_every_request() {
        let index = Uniqueness {
            table: "loan".to_owned(),
            columns: vec!["reader".to_owned()],
            ..Uniqueness::default()
        };
        let objection = |states: &[&str], request: &str| {
            let mut log = TableLog::default();
            for rows in states {
                let script = format!("INSERT INTO public.loan (reader) VALUES {rows}; SELECT f(1)");
                log.add_rows(&script, Dialect::Postgres);
            }
            let request = format!("{request}; INSERT INTO loan (reader) VALUES (%s)");
            log.add_request(&[request], Dialect::Postgres);
            log.objection(&index)
        };
        let check = "SELECT 1 FROM loan WHERE reader = %s";
        assert_eq!(objection(&["('1')", "('1'), ('2')"], check), None);
        let duplicates = objection(&["('1')", "('2'), ('2')"], check);
        assert_eq!(duplicates, Some(Objection::Duplicates));
        let unguarded = objection(
            &[],
            "SELECT 1 FROM loan WHERE reader = %s AND isbn = %(isbn)s",
        );
        assert_eq!(unguarded, Some(Objection::InsertWithoutCheck));
    }

    #[test]
    fn only_the_tables_with_new_rows_are_returned() {
        let mut log = TableLog::default();
        let mut add = |script| log.add_rows(script, Dialect::Postgres);
        add("INSERT INTO a VALUES (1); INSERT INTO b VALUES (1)");
        let unseen = add("INSERT INTO a VALUES (1); INSERT INTO b VALUES (2)");
        assert_eq!(unseen.trim(), "INSERT INTO b VALUES (2);");
    }
}
