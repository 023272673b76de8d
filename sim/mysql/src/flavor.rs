//! All behavioral differences between the simulated MySQL and MariaDB versions.

use rowlock_model::{Dialect, Isolation, MariaDbVersion, MySqlVersion, ServerVersion};
use rowlock_sql_mysql_sqlite::exec::storage::TieOrder;
use rowlock_sql_mysql_sqlite::types::Collation;

/// The simulated server version, plus the configuration that affects concurrency.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Flavor {
    /// The group of versions that has the optimizer and the locks of `version`.
    pub server: Server,
    version: ServerVersion,
    /// MariaDB's `innodb_snapshot_isolation`.
    pub snapshot_isolation: bool,
}

/// A group of versions whose optimizers and lock systems are simulated alike.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Server {
    /// MySQL 8.0, 8.4 and 9.7.
    MySql,
    /// MariaDB 10.11.
    MariaDb1011,
    /// MariaDB 11.8.
    MariaDb118,
}

/// The order in which waiting lock requests are granted when a lock is released.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GrantOrder {
    /// In arrival order.
    Fifo,
    /// MySQL's contention-aware transaction scheduling (CATS): the transaction that blocks the most
    /// others goes first, with ties in arrival order.
    ContentionAware,
}

/// Selects the deadlock victim when several transactions have the lowest weight and the one that
/// closed the cycle is not among them. Positions are counted along the wait chain that starts at
/// the transaction that closed the cycle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TieBreak {
    /// The first in the chain.
    First,
    /// The last in the chain.
    Last,
}

impl Flavor {
    /// MySQL 9.7.
    pub const MYSQL: Flavor = Flavor::mysql(MySqlVersion::V9_7);
    /// MariaDB 10.11 with its default configuration.
    pub const MARIADB_10_11: Flavor = Flavor {
        server: Server::MariaDb1011,
        version: ServerVersion::MariaDb(MariaDbVersion::V10_11),
        snapshot_isolation: false,
    };
    /// MariaDB 11.8 with its default configuration.
    pub const MARIADB_11_8: Flavor = Flavor {
        server: Server::MariaDb118,
        version: ServerVersion::MariaDb(MariaDbVersion::V11_8),
        snapshot_isolation: true,
    };

    /// Returns a version of MySQL with its default configuration.
    pub const fn mysql(version: MySqlVersion) -> Flavor {
        Flavor {
            server: Server::MySql,
            version: ServerVersion::MySql(version),
            snapshot_isolation: false,
        }
    }

    /// Returns a version of MariaDB with its default configuration.
    pub fn mariadb(version: MariaDbVersion) -> Flavor {
        match version {
            MariaDbVersion::V10_11 => Flavor::MARIADB_10_11,
            MariaDbVersion::V11_8 => Flavor::MARIADB_11_8,
        }
    }

    /// Returns this flavor with `innodb_snapshot_isolation` set to `on`. Has no effect on MySQL.
    #[must_use]
    pub fn with_snapshot_isolation(self, on: bool) -> Flavor {
        Flavor {
            snapshot_isolation: on && self.is_mariadb(),
            ..self
        }
    }

    /// Returns whether the server is MariaDB.
    pub fn is_mariadb(self) -> bool {
        self.server != Server::MySql
    }

    fn is_mysql_9(self) -> bool {
        self.version == ServerVersion::MySql(MySqlVersion::V9_7)
    }

    /// Returns whether `MD5()` and `SHA1()` are built in. MySQL 9 has moved them to a component that is
    /// not installed by default.
    pub(crate) fn has_legacy_hashes(self) -> bool {
        !self.is_mysql_9()
    }

    /// Returns whether the range optimizer ignores a prefix index for a value that is longer than the
    /// prefix (observed on MySQL 8.4.2).
    pub(crate) fn skips_prefix_indexes(self) -> bool {
        self.version == ServerVersion::MySql(MySqlVersion::V8_4)
    }

    /// Returns whether InnoDB checks foreign keys and runs their actions. In MySQL 9.7 the SQL layer
    /// does, because `innodb_native_foreign_keys` is off.
    fn has_native_foreign_keys(self) -> bool {
        !self.is_mysql_9()
    }

    /// Returns whether `NOW()` has type `TIMESTAMP` (since MariaDB 11.7; observed on 11.8).
    pub fn clock_is_timestamp(self) -> bool {
        self.server == Server::MariaDb118
    }

    /// Returns whether the range of `TIMESTAMP` ends in 2106 rather than in 2038.
    pub(crate) fn has_wide_timestamps(self) -> bool {
        self.server == Server::MariaDb118
    }

    /// Returns the coercibility of a user variable or a cast to `CHAR`. Its collation overrides that
    /// of `JSON_UNQUOTE`, except on MariaDB 11.8.
    pub(crate) fn variable_coercibility(self) -> u8 {
        match self.server {
            Server::MariaDb118 => 4,
            _ => 3,
        }
    }

    /// Returns whether `information_schema.columns` has the columns for system-time periods.
    pub fn has_period_columns(self) -> bool {
        self.server == Server::MariaDb118
    }

    /// Returns whether `SHOW TABLES` and `information_schema.tables` list the session's temporary
    /// tables (since MariaDB 11.2; observed on 11.8).
    pub fn lists_temporary_tables(self) -> bool {
        self.server == Server::MariaDb118
    }

    /// Returns whether the `MIN`/`MAX` index optimization also applies to descending indexes
    /// (observed on MariaDB 11.8).
    pub fn min_max_uses_descending_index(self) -> bool {
        self.server == Server::MariaDb118
    }

    /// Returns the server's SQL dialect.
    pub fn dialect(self) -> Dialect {
        self.version.dialect()
    }

    /// Returns the product and version.
    pub fn server_version(self) -> ServerVersion {
        self.version
    }

    /// Returns the result of `VERSION()`.
    pub fn version(self) -> &'static str {
        match (self.server, self.version) {
            (_, ServerVersion::MySql(MySqlVersion::V8_0)) => "8.0.33",
            (_, ServerVersion::MySql(MySqlVersion::V8_4)) => "8.4.2",
            (Server::MySql, _) => "9.7.4",
            (Server::MariaDb1011, _) => "10.11.19-MariaDB",
            (Server::MariaDb118, _) => "11.8.9-MariaDB",
        }
    }

    /// Returns the default column collation.
    pub fn collation(self) -> Collation {
        Collation::default_for(self.dialect())
    }

    /// Returns the order in which waiting lock requests are granted.
    pub fn grant_order(self) -> GrantOrder {
        if self.is_mariadb() {
            GrantOrder::Fifo
        } else {
            GrantOrder::ContentionAware
        }
    }

    /// See [`TieBreak`].
    pub fn tie_break(self) -> TieBreak {
        if self.is_mariadb() {
            TieBreak::First
        } else {
            TieBreak::Last
        }
    }

    /// Returns whether a tie between deadlock victims goes against the transaction that started to
    /// wait last, even if the cycle is detected later. Otherwise it goes against the transaction
    /// from which the search starts.
    pub fn prefers_latest_waiter_as_victim(self) -> bool {
        !self.is_mariadb()
    }

    /// Returns whether a lock on a record that has waiters always gets a new lock structure.
    pub fn waiters_force_new_lock_struct(self) -> bool {
        self.is_mariadb()
    }

    /// Returns whether, at READ COMMITTED, the mode of a lock on a removed record decides if it
    /// becomes a gap lock. Otherwise all locks do while their owner's statement checks duplicates.
    pub fn inherits_locks_by_mode(self) -> bool {
        self.is_mariadb()
    }

    /// Returns whether the triggers and functions of `REPLACE` and `ON DUPLICATE KEY UPDATE` also
    /// check for duplicate keys with exclusive locks.
    pub fn programs_inherit_duplicate_handling(self) -> bool {
        self.is_mariadb()
    }

    /// Returns whether inserts with an unknown row count take the table's AUTO-INC lock
    /// (`innodb_autoinc_lock_mode` is 1 on MariaDB and 2 on MySQL).
    pub fn uses_auto_inc_lock(self) -> bool {
        self.is_mariadb()
    }

    /// Returns whether a single-table `UPDATE` or `DELETE` locks a row before it evaluates an
    /// uncorrelated subquery of its `WHERE` clause. `is_exists` means that the predicate is a plain
    /// `EXISTS`, and `is_lookup` that the write finds its row by a unique key, without `ORDER BY` or `LIMIT`.
    pub fn defers_subquery_of_write(self, is_exists: bool, is_lookup: bool) -> bool {
        match self.server {
            Server::MySql => is_exists && is_lookup,
            Server::MariaDb1011 => !is_exists,
            Server::MariaDb118 => true,
        }
    }

    /// Returns whether a join looks up the key 0 if a `const` table has given it NULL for a unique
    /// integer key that cannot be NULL. The lookup matches nothing, but takes its locks.
    pub fn looks_up_null_as_zero(self) -> bool {
        self.server == Server::MariaDb118
    }

    /// Returns whether a multi-table `UPDATE` reads its outermost table semi-consistently.
    pub fn joins_semi_consistently(self) -> bool {
        !self.is_mariadb()
    }

    /// Returns whether a lock holder may upgrade its lock ahead of the transactions that wait for
    /// it. MariaDB 10.11 queues the upgrade behind them, which deadlocks immediately.
    pub fn upgrade_passes_waiters(self) -> bool {
        self.server != Server::MariaDb1011
    }

    /// Returns whether `UPDATE` and `DELETE` materialize a derived table in a subquery only when
    /// the first row is tested, so that its value is unknown when the access path is chosen.
    pub fn materializes_derived_late(self) -> bool {
        self.is_mariadb()
    }

    /// Returns whether single-table `UPDATE` and `DELETE` evaluate `IN (SELECT ..)` per row instead
    /// of using it for index lookups.
    pub fn evaluates_subqueries_per_row(self) -> bool {
        self.server == Server::MariaDb1011
    }

    /// Returns whether locking a record that the transaction itself wrote converts its implicit
    /// lock to an explicit one.
    pub fn own_record_becomes_explicit(self) -> bool {
        !self.is_mariadb()
    }

    /// Returns whether the duplicate check of a plain `INSERT` takes only a gap lock on the record
    /// after the equal ones.
    pub fn duplicate_check_locks_gap_only(self) -> bool {
        !self.is_mariadb()
    }

    /// Returns whether, at REPEATABLE READ, an equality on all columns of a unique secondary index
    /// locks the record without the gap before it.
    pub fn unique_secondary_without_gap(self) -> bool {
        !self.is_mariadb()
    }

    /// Returns whether, at REPEATABLE READ, a clustered index scan takes only a gap lock on the
    /// first record past the range, and no lock if it found the end key itself.
    pub fn clustered_range_end_is_gap(self) -> bool {
        !self.is_mariadb()
    }

    /// Returns whether READ COMMITTED also releases locks on non-matching records in a secondary
    /// index scan.
    pub fn releases_on_secondary_scans(self) -> bool {
        !self.is_mariadb()
    }

    /// Returns whether a partial rollback leaves gap locks in place of the inserted records (only
    /// above READ COMMITTED).
    pub fn partial_rollback_leaves_gaps(self, level: Isolation) -> bool {
        !self.is_mariadb() && level > Isolation::ReadCommitted
    }

    /// Returns whether `UPDATE` uses semi-consistent reads: at READ COMMITTED it checks the
    /// committed version of a locked row before waiting. Snapshot isolation limits this to READ
    /// UNCOMMITTED, and checks the newest version instead.
    pub fn reads_semi_consistently(self, level: Isolation) -> bool {
        level == Isolation::ReadUncommitted
            || (level == Isolation::ReadCommitted && !self.snapshot_isolation)
    }

    /// Returns whether locking a record that is newer than the read view raises error 1020. Below
    /// REPEATABLE READ, this applies to a view that the statement itself opened with an earlier
    /// consistent read of any table.
    pub fn checks_snapshot(self) -> bool {
        self.snapshot_isolation
    }

    /// Returns whether locking reads and writes also open the read view.
    pub fn locking_read_opens_view(self, level: Isolation) -> bool {
        self.snapshot_isolation && level == Isolation::Serializable
    }

    /// Returns whether a backward range scan looks up the first record past the range in the
    /// clustered index.
    pub fn looks_up_past_reverse_range(self) -> bool {
        self.is_mariadb()
    }

    /// Returns how `ORDER BY .. LIMIT` orders rows with equal keys. MySQL keeps a few rows in scan
    /// order; it also uses a priority queue when it expects many rows.
    pub fn tie_order(self) -> TieOrder {
        match self.server {
            Server::MySql => TieOrder::ScanOrder,
            Server::MariaDb1011 => TieOrder::Queue,
            Server::MariaDb118 => TieOrder::QueueByPosition,
        }
    }

    /// Returns the error code for a locked row under `NOWAIT`.
    pub fn nowait_code(self) -> u16 {
        if self.is_mariadb() { 1205 } else { 3572 }
    }

    /// Returns whether metadata locks extend to the parents of a modified table and the children of
    /// an altered table.
    pub fn locks_parents(self) -> bool {
        !self.is_mariadb()
    }

    /// Returns whether `NOWAIT` also applies to metadata locks.
    pub fn nowait_covers_metadata(self) -> bool {
        self.is_mariadb()
    }

    /// Returns whether `REPLACE` updates a row in place, when the duplicate is in its last unique
    /// index, even if other tables reference it.
    pub fn replaces_parents_in_place(self) -> bool {
        !self.has_native_foreign_keys()
    }

    /// Returns whether foreign keys are checked before the row is written, instead of when the
    /// record of their index is inserted.
    pub fn checks_foreign_keys_first(self) -> bool {
        !self.has_native_foreign_keys()
    }

    /// Returns whether a cascade locks the child's index record in shared mode, and locks the child
    /// row only when it modifies it.
    pub fn cascade_reads_child_shared(self) -> bool {
        self.has_native_foreign_keys()
    }

    /// Returns whether `REPLACE` keeps the child rows if the new row has the same referenced key.
    /// InnoDB's own foreign keys delete the old row and all rows that depend on it.
    pub fn keeps_children_of_replaced(self) -> bool {
        !self.has_native_foreign_keys()
    }

    /// Returns whether a variable of the product exists in this version. MariaDB adopted MySQL's
    /// names for the transaction characteristics in 11.1.
    pub fn has_variable(self, name: &str) -> bool {
        match name {
            "transaction_isolation" | "transaction_read_only" => self.server != Server::MariaDb1011,
            _ => true,
        }
    }

    /// Returns whether `CREATE TABLE .. SELECT .. FOR UPDATE` is rejected.
    pub fn rejects_locking_source(self) -> bool {
        !self.is_mariadb()
    }

    /// Returns whether setting the variable raises a deprecation warning.
    pub fn deprecates_variable(self, name: &str) -> bool {
        !self.is_mariadb() && name == "binlog_format"
    }

    /// Returns the minimum and maximum of `innodb_lock_wait_timeout`, in seconds.
    pub fn row_timeout_range_s(self) -> (i64, i64) {
        if self.is_mariadb() {
            (0, 100_000_000)
        } else {
            (1, 1_073_741_824)
        }
    }

    /// Returns the minimum and maximum of `lock_wait_timeout`, in seconds.
    pub fn metadata_timeout_range_s(self) -> (i64, i64) {
        if self.is_mariadb() {
            (0, 31_536_000)
        } else {
            (1, 31_536_000)
        }
    }

    /// Returns the default `lock_wait_timeout` (for metadata locks), in seconds.
    pub fn metadata_timeout_s(self) -> i64 {
        if self.is_mariadb() {
            86_400
        } else {
            31_536_000
        }
    }

    /// Returns the maximum length of a user lock name: in characters on MySQL, in bytes on MariaDB.
    pub fn user_lock_name_limit(self) -> usize {
        if self.is_mariadb() { 192 } else { 64 }
    }

    /// Returns whether reading a data dictionary view is a consistent read.
    pub fn dictionary_is_transactional(self) -> bool {
        !self.is_mariadb()
    }

    /// Returns the error code and message for a view that does not exist.
    pub fn unknown_view(self, database: &str, name: &str) -> (u16, String) {
        if self.is_mariadb() {
            (4092, format!("Unknown VIEW: '{database}.{name}'"))
        } else {
            (1051, format!("Unknown table '{database}.{name}'"))
        }
    }

    /// Returns the message for a table that a statement takes for a view.
    pub fn not_a_view(self, database: &str, name: &str) -> String {
        if self.is_mariadb() {
            format!("'{database}.{name}' is not of type 'VIEW'")
        } else {
            format!("'{database}.{name}' is not VIEW")
        }
    }

    /// Returns whether `DROP TABLE IF EXISTS` raises a single note for all missing tables.
    pub fn combines_missing_table_notes(self) -> bool {
        self.is_mariadb()
    }

    /// Returns the process list state of the session that reads the process list.
    pub fn reading_stage(self) -> &'static str {
        if self.is_mariadb() {
            "Filling schema table"
        } else {
            "executing"
        }
    }

    /// Returns the process list state of a query that waits for a row lock.
    pub fn locking_read_stage(self) -> &'static str {
        if self.is_mariadb() {
            "Sending data"
        } else {
            "executing"
        }
    }

    /// Returns the process list state of an `INSERT` that waits for a row lock.
    pub fn inserting_stage(self) -> &'static str {
        if self.is_mariadb() {
            "Update"
        } else {
            "update"
        }
    }

    /// Returns the process list state of an `UPDATE` that waits for a row lock.
    pub fn updating_stage(self) -> &'static str {
        if self.is_mariadb() {
            "Updating"
        } else {
            "updating"
        }
    }

    /// Returns the process list state of a `DELETE` that waits for a row lock.
    pub fn deleting_stage(self) -> &'static str {
        if self.is_mariadb() {
            "Updating"
        } else {
            "updating"
        }
    }

    /// Returns whether the lock listing shows which records are delete-marked.
    pub fn shows_delete_marks(self) -> bool {
        self.is_mariadb()
    }
}
