//! SQL for the advisory strategy: selecting candidates, locking a key, and claiming a row under the
//! lock.

use std::sync::Arc;

use rowlock_model::Dialect;

use super::TakeStatements;
use super::builder::SqlBuilder;
use super::order::OrderedQuery;
use crate::claim::Mutation;
use crate::claim::sql::{Arg, SqlWriter, Statement};
use crate::claim::table::{DeclarationError, KeyPart};

/// The SQL before and after the key in a call of a function on an advisory lock.
#[derive(Clone, Copy)]
struct LockFunction {
    postgres: (&'static str, &'static str),
    mysql: (&'static str, &'static str),
}

const TRY_LOCK: LockFunction = LockFunction {
    postgres: ("pg_try_advisory_lock(hashtextextended(", ", 0))"),
    mysql: ("GET_LOCK(", ", 0)"),
};

const UNLOCK: LockFunction = LockFunction {
    postgres: ("pg_advisory_unlock(hashtextextended(", ", 0))"),
    mysql: ("RELEASE_LOCK(", ")"),
};

impl SqlBuilder<'_> {
    /// Parses the table's template for advisory lock keys, such as `tenant-{id}`, into literal text
    /// and columns. On MySQL and MariaDB, a backslash in the text is an error.
    pub(super) fn key(&self) -> Result<Vec<KeyPart>, DeclarationError> {
        let parts = self.table.key_parts()?;
        let backslash = |part: &KeyPart| matches!(part, KeyPart::Text(t) if t.contains('\\'));
        if matches!(self.dialect, Dialect::MySql | Dialect::MariaDb) && parts.iter().any(backslash)
        {
            return Err(DeclarationError::Invalid(
                "an advisory key on mysql and mariadb must not contain a backslash, because \
                 its meaning depends on the server's SQL mode"
                    .into(),
            ));
        }
        Ok(parts)
    }

    /// Writes the expression for a row's key. `NULL` columns count as empty strings.
    fn key_text(&self, w: &mut SqlWriter, parts: &[KeyPart]) {
        let write = |w: &mut SqlWriter, part: &KeyPart| {
            match part {
                KeyPart::Text(text) => w.literal(text),
                KeyPart::Column(column) if self.dialect == Dialect::Sqlite => {
                    w.raw("coalesce(").ident(column).raw(", '')")
                }
                KeyPart::Column(column) => w.ident(column),
            };
        };
        match self.dialect {
            Dialect::Postgres => w.raw("concat(").list(", ", parts, write).raw(")"),
            // CONCAT_WS skips NULL arguments.
            Dialect::MySql | Dialect::MariaDb => {
                w.raw("CONCAT_WS('', ").list(", ", parts, write).raw(")")
            }
            // `||` converts numbers to text.
            Dialect::Sqlite => w.raw("'' || ").list(" || ", parts, write),
        };
    }

    /// Writes the expression for a row's lock name, which is normally its key. On MySQL and MariaDB,
    /// the key is prefixed with the database name, and hashed if the server would reject it.
    ///
    /// Workers of different versions share a queue, so the name of a lock that works must not change.
    fn lock_name(&self, w: &mut SqlWriter, parts: &[KeyPart]) {
        if !self.is_innodb() {
            return self.key_text(w, parts);
        }
        let bytes = |w: &mut SqlWriter| {
            self.database_name(w.raw("CONCAT(LOWER("));
            self.key_text(w.raw("), '.', "), parts);
            w.raw(")");
        };
        // Convert to the connection's character set, regardless of the columns' character sets.
        let text = |w: &mut SqlWriter| {
            bytes(w.raw("CAST("));
            w.raw(" AS CHAR)");
        };
        text(w.raw("IF(CHAR_LENGTH("));
        w.raw(") <= 64 AND (");
        Self::unless_single_bytes(w, parts);
        if self.dialect == Dialect::MySql {
            // MySQL keeps lock names in utf8mb3, in which a character of four bytes becomes `?`.
            text(w.raw("LENGTH(CONVERT("));
            text(w.raw(" USING utf8mb3)) = LENGTH("));
            w.raw(")");
        } else {
            // MariaDB accepts the bytes of a surrogate as text, which a client cannot decode.
            text(w.raw("HEX("));
            w.raw(") NOT REGEXP '^(..)*ED[AB]'");
        }
        text(w.raw("), "));
        text(w.raw(", COALESCE(SHA2("));
        // On MySQL, the text is null if a binary key is not valid UTF-8.
        bytes(w.raw(", 256), SHA2("));
        w.raw(", 256)))");
    }

    /// Writes a condition, followed by `OR`, that holds if each character of a key has one byte. It
    /// spares the usual keys the costlier test that follows it, for each row that a claim passes.
    fn unless_single_bytes(w: &mut SqlWriter, parts: &[KeyPart]) {
        let mut columns = Vec::new();
        for part in parts {
            match part {
                KeyPart::Text(text) if text.is_ascii() => {}
                KeyPart::Text(_) => return,
                KeyPart::Column(column) => columns.push(column),
            }
        }
        w.list(" AND ", &columns, |w, column| {
            w.raw("LENGTH(").ident(column).raw(") = CHAR_LENGTH(CAST(");
            w.ident(column).raw(" AS CHAR))");
        });
        if !columns.is_empty() {
            w.raw(" OR ");
        }
    }

    /// Writes a query for the id and lock name of claimable rows, without its `ORDER BY`.
    fn inner_candidates(&self, w: &mut SqlWriter, parts: &[KeyPart]) {
        let table = self.table;
        w.raw("SELECT ").ident(&table.id).raw(" AS row_id, ");
        self.lock_name(w, parts);
        w.raw(" AS row_key FROM ");
        self.table_name(w);
        let keyword = self.head(w, " WHERE ");
        self.next_claimable(w, keyword);
    }

    /// Builds the query for the ids and lock keys of the rows that a claim may try to lock. With
    /// `probe`, the query tests each row's advisory lock, and excludes the rows whose key is
    /// locked.
    ///
    /// On PostgreSQL the test takes a shared lock for the duration of the statement. It is applied
    /// outside the ordered subquery, which `OFFSET 0` keeps from being flattened, so it runs only
    /// until the limit is reached. The shared lock can briefly make another worker's lock attempt
    /// fail; that worker retries later.
    pub(super) fn candidates(&self, parts: &[KeyPart], probe: bool) -> OrderedQuery {
        self.ordered(|part| part.build(|w| part.write_candidates(w, parts, probe)))
    }

    fn write_candidates(&self, w: &mut SqlWriter, parts: &[KeyPart], probe: bool) {
        if probe && self.dialect == Dialect::Postgres {
            return self.candidates_locked_by(w, parts, "pg_try_advisory_xact_lock_shared");
        }
        self.inner_candidates(w, parts);
        if probe && self.is_innodb() {
            // Unlike `WHERE`, this can use the name of the column, so the long expression stands once.
            w.raw(" HAVING IS_USED_LOCK(row_key) IS NULL");
        }
        self.order_by(w, "");
        w.limit();
    }

    /// Writes PostgreSQL's query for the first candidates whose key `function` succeeds in locking.
    fn candidates_locked_by(&self, w: &mut SqlWriter, parts: &[KeyPart], function: &str) {
        w.raw("SELECT row_id, row_key FROM (");
        self.inner_candidates(w, parts);
        self.order_by(w, "");
        w.raw(" OFFSET 0) AS candidate WHERE ").raw(function);
        w.raw("(hashtextextended(row_key, 0))").limit();
    }

    /// Builds the query for the candidates of a worker that holds all its keys on one connection.
    /// On PostgreSQL, the query also locks the keys that it returns.
    pub(in crate::claim) fn choose_batch(&self) -> Result<OrderedQuery, DeclarationError> {
        let parts = self.key()?;
        if self.dialect != Dialect::Postgres {
            return Ok(self.candidates(&parts, true));
        }
        let lock = |w: &mut SqlWriter| self.candidates_locked_by(w, &parts, "pg_try_advisory_lock");
        Ok(self.ordered(|part| part.build(lock)))
    }

    /// Builds the statement that unlocks the first `spent` of `keys` keys, and tries to lock the
    /// others. It returns one column for each key.
    pub(in crate::claim) fn exchange_keys(&self, spent: usize, keys: usize) -> Statement {
        let mut w = self.writer();
        w.raw("SELECT ").list(", ", 0..keys, |w, index| {
            let function = if index < spent { UNLOCK } else { TRY_LOCK };
            self.call(w, function, Arg::BatchKey(index));
            w.raw(&format!(" AS key_{index}"));
        });
        w.finish()
    }

    /// Like [`take`](Self::take), for the `rows` ids that follow the finished jobs in the batch.
    /// There can be finished jobs only on PostgreSQL, where the same statement acknowledges them.
    pub(in crate::claim) fn take_batch(&self, rows: usize) -> TakeStatements {
        let mut w = self.writer();
        if self.dialect != Dialect::Postgres {
            let increment = self.table.attempt.as_ref().map(|attempt| {
                let mut w = self.writer();
                self.increment_attempt(&mut w, attempt);
                self.batch_still_claimable(&mut w, rows);
                w.finish()
            });
            self.select_row(&mut w);
            self.batch_still_claimable(&mut w, rows);
            self.order_by(&mut w, "");
            self.require_writable(&mut w);
            return TakeStatements {
                increment,
                read: w.finish(),
            };
        }
        w.raw("WITH ");
        if self.finished > 0 {
            self.done_cte(&mut w);
        }
        w.raw("claimed AS (");
        if let Some(attempt) = &self.table.attempt {
            self.increment_attempt(&mut w, attempt);
            self.batch_still_claimable(&mut w, rows);
            w.raw(" RETURNING ");
            self.columns_before_claim(&mut w, "");
        } else {
            self.select_row(&mut w);
            self.batch_still_claimable(&mut w, rows);
            self.require_writable(&mut w);
        }
        w.raw(")");
        if self.finished > 0 {
            self.select_claimed_and_done(&mut w);
        } else {
            w.raw(" SELECT * FROM claimed");
            self.order_by(&mut w, "");
        }
        TakeStatements {
            increment: None,
            read: w.finish(),
        }
    }

    /// Writes a `WHERE` clause that matches those of `rows` candidates that are still claimable.
    /// The `CASE` keeps the planner from choosing another index than that of the id. InnoDB locks
    /// rows in the order of the index, and statements that use different orders can deadlock.
    fn batch_still_claimable(&self, w: &mut SqlWriter, rows: usize) {
        self.where_listed(w, self.finished..self.finished + rows);
        let case = " AND CASE WHEN ";
        if !mutated!(self.options.mutation, Mutation::TakeWithoutCheck)
            && self.claimable(w, case) != case
        {
            w.raw(" THEN TRUE END");
        }
    }

    /// Builds the statement that tries to lock a key without blocking.
    pub(super) fn lock_key(&self) -> Option<Statement> {
        self.select_call(TRY_LOCK, "locked")
    }

    /// Builds the statement that unlocks a key.
    pub(super) fn unlock_key(&self) -> Option<Statement> {
        self.select_call(UNLOCK, "unlocked")
    }

    /// Builds the statement that calls `function` on one key. SQLite has no lock functions.
    fn select_call(&self, function: LockFunction, alias: &str) -> Option<Statement> {
        (self.dialect != Dialect::Sqlite).then(|| {
            let mut w = self.writer();
            self.call(w.raw("SELECT "), function, Arg::Key);
            w.raw(" AS ").raw(alias);
            w.finish()
        })
    }

    /// Writes a call of `function` on `key`.
    fn call(&self, w: &mut SqlWriter, function: LockFunction, key: Arg) {
        let (before, after) = match self.dialect {
            Dialect::Postgres => function.postgres,
            _ => function.mysql,
        };
        w.raw(before).arg(key).raw(after);
    }

    /// Writes a `WHERE` clause that matches the row whose key is locked, if it is still claimable.
    fn still_claimable(&self, w: &mut SqlWriter) {
        w.raw(" WHERE ")
            .ident(&self.table.id)
            .raw(" = ")
            .arg(Arg::Id)
            .raw(self.id_cast());
        if !mutated!(self.options.mutation, Mutation::TakeWithoutCheck) {
            self.claimable(w, " AND ");
        }
    }

    /// Builds the statements that increment a row's attempt counter and read the row, once its
    /// advisory lock is held. They check again that the row is claimable, because another worker
    /// may have finished it between the selection and the lock.
    pub(super) fn take(&self) -> TakeStatements {
        let Some(attempt) = &self.table.attempt else {
            // With no attempt to increment, a read is enough because the lock is held.
            let mut w = self.writer();
            self.select_row(&mut w);
            self.still_claimable(&mut w);
            self.require_writable(&mut w);
            return TakeStatements {
                increment: None,
                read: w.finish(),
            };
        };
        let mut count = self.writer();
        self.increment_attempt(&mut count, attempt);
        self.still_claimable(&mut count);
        if matches!(self.dialect, Dialect::Postgres | Dialect::Sqlite) {
            count.raw(" RETURNING ");
            self.columns_before_claim(&mut count, "");
            return TakeStatements {
                increment: None,
                read: count.finish(),
            };
        }
        let mut read = self.writer();
        self.select_row(&mut read);
        read.raw(" WHERE ")
            .ident(&self.table.id)
            .raw(" = ")
            .arg(Arg::Id)
            .raw(self.id_cast());
        TakeStatements {
            increment: Some(count.finish()),
            read: read.finish(),
        }
    }

    /// Makes a claim that counts no attempt fail on a read-only server. Its handler would otherwise
    /// run under a lock that the primary does not know, and could not be acknowledged.
    fn require_writable(&self, w: &mut SqlWriter) {
        if self.table.attempt.is_none() && self.dialect != Dialect::Sqlite {
            w.raw(" FOR UPDATE");
        }
    }

    fn increment_attempt(&self, w: &mut SqlWriter, attempt: &Arc<str>) {
        w.raw("UPDATE ");
        self.table_name(w);
        w.raw(" SET ").ident(attempt).raw(" = ");
        w.ident(attempt).raw(" + 1");
    }

    fn select_row(&self, w: &mut SqlWriter) {
        w.raw("SELECT ");
        self.columns_before_claim(w, "");
        w.raw(" FROM ");
        self.table_name(w);
    }
}
