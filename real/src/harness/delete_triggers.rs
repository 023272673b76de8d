//! Decides which tables of MySQL and MariaDB can get a `DELETE` trigger as a gate or a delay.
//!
//! On a table with such a trigger, `REPLACE` checks unique keys with shared locks, and always deletes
//! the old row instead of updating it. Adding the first one could cause a deadlock that the checked
//! schema does not have.

use rowlock_model::{Dialect, QueryResult, sql_text};

/// Returns the body of each stored program, and the table of each `DELETE` trigger.
pub(crate) const STORED_PROGRAMS: &str = "\
    SELECT CAST(action_statement AS CHAR),
        CAST(IF(event_manipulation = 'DELETE', event_object_table, NULL) AS CHAR)
    FROM information_schema.triggers WHERE trigger_schema = DATABASE()
    UNION ALL SELECT CAST(routine_definition AS CHAR), NULL
    FROM information_schema.routines WHERE routine_schema = DATABASE()";

/// The tables on which another `DELETE` trigger changes no lock.
#[derive(Debug)]
pub(crate) enum DeleteTriggers {
    /// Nothing in the run replaces rows.
    Anywhere,
    /// The tables that already have one.
    OnlyOn(Vec<String>),
}

/// Returns whether SQL may replace rows. It also does so for the function of that name, which only
/// costs a gate or a delay.
pub(crate) fn may_replace(sql: &str) -> bool {
    sql_text::words(sql, Dialect::MySql).any(|word| word.eq_ignore_ascii_case("REPLACE"))
}

impl DeleteTriggers {
    /// `programs` is the result of [`STORED_PROGRAMS`]. `clients_replace` tells whether
    /// [`may_replace`] holds for a statement of the run.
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
