//! Decides to which tables of MySQL and MariaDB Rowlock may add a `DELETE` trigger, in order to
//! pause or delay statements.
//!
//! On a table with such a trigger, `REPLACE` checks unique keys with shared locks, and always
//! deletes the old row instead of updating it. Adding a table's first `DELETE` trigger could
//! therefore cause a deadlock that the user's schema does not have.

use rowlock_model::{Dialect, QueryResult, sql_text};

/// Returns the body of each stored program, and the table of each `DELETE` trigger.
pub(crate) const STORED_PROGRAMS: &str = "\
    SELECT CAST(action_statement AS CHAR),
        CAST(IF(event_manipulation = 'DELETE', event_object_table, NULL) AS CHAR)
    FROM information_schema.triggers WHERE trigger_schema = DATABASE()
    UNION ALL SELECT CAST(routine_definition AS CHAR), NULL
    FROM information_schema.routines WHERE routine_schema = DATABASE()";

/// The MySQL tables to which Rowlock can add a `DELETE` trigger without changing the locks that
/// `REPLACE` takes.
#[derive(Debug)]
pub(crate) enum DeleteTriggers {
    /// Every table can get a `DELETE` trigger, because the run has no `REPLACE` statement.
    Anywhere,
    /// The run may use `REPLACE`, so only these tables can get a `DELETE` trigger. They already
    /// have one.
    OnlyOn(Vec<String>),
}

/// Returns whether `sql` may contain a `REPLACE` statement. It also returns true for a call of the
/// string function `REPLACE`. That is harmless: Rowlock then merely omits some of the triggers with
/// which it pauses or delays deletes.
pub(crate) fn may_replace(sql: &str) -> bool {
    sql_text::words(sql, Dialect::MySql).any(|word| word.eq_ignore_ascii_case("REPLACE"))
}

impl DeleteTriggers {
    /// Determines which tables can get a `DELETE` trigger. `programs` is the result of the query
    /// [`STORED_PROGRAMS`]. `clients_replace` is whether [`may_replace`] is true for any statement
    /// that the clients send.
    pub(crate) fn new(programs: &QueryResult, clients_replace: bool) -> DeleteTriggers {
        let column = |at: usize| programs.rows.iter().filter_map(move |row| row[at].as_str());
        if clients_replace || column(0).any(may_replace) {
            DeleteTriggers::OnlyOn(column(1).map(str::to_owned).collect())
        } else {
            DeleteTriggers::Anywhere
        }
    }

    /// Returns the events for which `table` can get a trigger, besides `INSERT`.
    pub(crate) fn events(&self, table: &str) -> &'static [&'static str] {
        match self {
            DeleteTriggers::OnlyOn(tables) if tables.iter().all(|t| t != table) => &["UPDATE"],
            _ => &["UPDATE", "DELETE"],
        }
    }
}
