//! Describes a verified fix in words, and the unverified advice that is given if there is no fix.

use rowlock_model::redact::mask;
use rowlock_model::sql_text::Verb;
use rowlock_model::{ErrorClass, Isolation};

use super::{
    Advice, Change, Fix, Fixes, Need, Objection, Orm, Sender, Unchecked, WrittenRows, migration,
    spelling,
};
use crate::layout::pluralize;
use crate::shorten::{one_line, shorten};

/// The width to which SQL is shortened when a sentence quotes it to identify a statement.
pub(super) const STATEMENT_WIDTH: usize = 60;

const RANGE_LOCK_WARNING: &str = "This locks a range of the index, which also covers neighboring \
    values (a gap lock). Even transactions on different values can deadlock, and must be retried.";

const NEW_ROWS_WARNING: &str = "Below REPEATABLE READ, this locks only the rows that already match. \
    It protects nothing while there is no such row, or if a new row sorts before them in the index, as \
    one with a random key can. It is safer to lock a row that they all belong to.";

const OWN_LEVEL_HINT: &str =
    "If the level comes from an option of your driver, ORM or connection, change that option.";

/// Says why a lock does not help at the [level](Unchecked::snapshot_level) of the blamed transactions.
pub(super) fn snapshot_warning(level: Isolation) -> String {
    format!(
        "An advisory lock or a lock on a parent row that the transaction takes helps only together with \
         READ COMMITTED. At {}, waiting for it does not refresh the transaction's snapshot.",
        level.name().to_uppercase()
    )
}

/// Says what a dummy write does, and what it relies on that its trial cannot show for other data.
fn dummy_write_hint(rows: WrittenRows) -> String {
    let condition = match rows {
        WrittenRows::Parent => {
            "The row must exist, and every transaction that changes the checked rows must write it too."
        }
        WrittenRows::Checked => {
            "Give it the same values as the check. It protects the rows that already match, and does \
             not keep others from being added."
        }
        WrittenRows::Wider => {
            "It writes every row that matches its own condition, including rows that the check leaves \
             out. Give it the same values as the check. It does not keep other rows from being added."
        }
        WrittenRows::Fixed => {
            "The row must exist, and every transaction that changes the checked rows must write this \
             same row, whichever values it works on."
        }
    };
    format!(
        "This write changes no value. It makes the transactions conflict, so that they can stay at \
         REPEATABLE READ. {condition}"
    )
}

impl Sender {
    /// Returns the warning about the other callers of the [helper](Self::helper), if this sender has one.
    fn helper_warning(&self) -> Option<String> {
        let name = self.helper.as_ref()?;
        Some(format!(
            "If `{name}` is also called outside transactions, leave it as it is, and repeat its \
             check with a locking query inside the transaction."
        ))
    }

    /// Like [`name`](Self::name), but always quotes the statement of a program. The source line may
    /// not show that statement, as when `with db.transaction()` sends a `BEGIN`.
    fn quotation(&self) -> String {
        let sql = one_line(&self.sql);
        match (&self.step, self.locations.first()) {
            (Some(_), _) => self.name(),
            (None, Some(location)) => format!("`{sql}` (sent at {location})"),
            (None, None) => format!("`{sql}`"),
        }
    }

    pub(super) fn name(&self) -> String {
        let noun = match self.verb {
            Verb::Select => "query",
            Verb::Other => "statement",
            verb => verb.keyword(),
        };
        match &self.step {
            Some(step) => format!("step `{step}` of `{}`", self.process),
            None if self.locations.is_empty() => {
                format!("`{}`", shorten(&self.sql, STATEMENT_WIDTH))
            }
            None => format!("the {noun} at {}", self.locations[0]),
        }
    }
}

impl Change {
    /// Returns a few words in the imperative, without a source location, such as
    /// `add a unique index`.
    pub(super) fn summary(&self) -> String {
        match self {
            Change::Lock { .. } | Change::SubqueryLock { .. } => {
                "lock the rows that are checked".to_owned()
            }
            Change::RangeLock { .. } => "lock the range that is checked".to_owned(),
            Change::BeginImmediate { .. } => "use BEGIN IMMEDIATE".to_owned(),
            Change::ParentLock { table, .. } => format!("lock the row of `{table}`"),
            Change::DummyWrite { table, rows } => match rows {
                WrittenRows::Checked => format!("write the checked rows of `{table}`"),
                WrittenRows::Wider => {
                    format!("write the rows of `{table}` that match part of the check's condition")
                }
                WrittenRows::Parent | WrittenRows::Fixed => format!("write the row of `{table}`"),
            },
            Change::Order { .. } => "lock the rows in one order".to_owned(),
            Change::UniqueIndex { .. } => "add a unique index".to_owned(),
            Change::Isolation {
                level,
                changes_default,
            } => {
                let level = level.name().to_uppercase();
                if *changes_default {
                    format!("run every transaction at {level}")
                } else {
                    format!("change the isolation level to {level}")
                }
            }
            Change::TableLocks {
                tables, is_nowait, ..
            } => {
                let what = if tables.len() == 1 { "table" } else { "tables" };
                let how = if *is_nowait { " without waiting" } else { "" };
                format!("lock the {what} first{how}")
            }
            Change::LockTimeout { .. } => "limit the wait for locks".to_owned(),
        }
    }
}

impl Fix {
    pub(super) fn adds_transaction(&self) -> bool {
        self.statements.iter().any(|s| s.adds_transaction)
    }

    fn instruction(&self) -> String {
        let name = match self.change {
            Change::Isolation { .. } => Sender::quotation,
            _ => Sender::name,
        };
        let names = Vec::from_iter(self.statements.iter().map(|s| name(&s.sender)));
        let place = names.join(" and ");
        let mut text = match &self.change {
            Change::Lock { clause } | Change::RangeLock { clause } => {
                format!("add {clause} to {place}")
            }
            Change::SubqueryLock { table } => {
                format!("add FOR UPDATE after the LIMIT of each subquery of `{table}` in {place}")
            }
            Change::BeginImmediate { .. } if self.adds_transaction() => {
                format!("send BEGIN IMMEDIATE before {place}")
            }
            Change::BeginImmediate { .. } => format!("send BEGIN IMMEDIATE in place of {place}"),
            Change::ParentLock { .. } | Change::DummyWrite { .. } => {
                format!("{} before {place}", self.change.summary())
            }
            Change::Order { column } => format!("add ORDER BY {column} to {place}"),
            Change::Isolation {
                changes_default: false,
                ..
            } => {
                format!("{} in {place}", self.change.summary())
            }
            Change::Isolation { .. } if !self.statements.is_empty() => {
                format!("{}, both by default and in {place}", self.change.summary())
            }
            Change::UniqueIndex { .. } | Change::Isolation { .. } => self.change.summary(),
            Change::TableLocks { .. } | Change::LockTimeout { .. } => {
                return migration::instruction(self, &self.change.summary());
            }
        };
        if self.statements.iter().any(|s| s.joins_transactions) {
            text += ", in one outer transaction around all the statements after it";
        } else if self.adds_transaction() {
            text += ", in one transaction with the statements after it";
        }
        if let Change::BeginImmediate { connect: Some(sql) } = &self.change {
            text += &format!(", and `{sql}` on every connection");
        }
        for (code, class) in &self.new_errors {
            text += &match class {
                ErrorClass::Unique => format!(", and handle error {code} (duplicate key)"),
                ErrorClass::Deadlock => format!(", and retry after error {code} (deadlock)"),
                ErrorClass::Serialization => {
                    format!(", and retry after error {code} (serialization failure)")
                }
                _ => format!(", and retry after error {code} (lock not available)"),
            };
        }
        text
    }

    /// Describes the fix briefly, as the alternative to another.
    pub(super) fn as_alternative(&self) -> String {
        let instruction = self.instruction();
        let rest = self.remaining_race();
        format!("Also checked, as an alternative: {instruction}.{rest}")
    }

    /// Returns the sentence about the race that the fix leaves, after a space, or else nothing.
    fn remaining_race(&self) -> String {
        let sentence = |race: &String| format!(" Another race remains: {}.", mask(race));
        self.remaining.as_ref().map(sentence).unwrap_or_default()
    }

    fn evidence(&self) -> String {
        let result = if self.new_errors.is_empty() || self.change.lock_error().is_some() {
            "this race is gone"
        } else {
            "the data is safe"
        };
        if let Some(runs) = &self.coverage {
            return format!(
                "Checked: {result} {runs}. Run the whole check again after the change."
            );
        }
        let extent = match self.runs {
            Some(runs) if self.is_bounded => format!(
                "every order that interrupts one request once ({})",
                pluralize(runs, "run")
            ),
            Some(runs) => pluralize(runs, "run"),
            None => "every order".to_owned(),
        };
        let caveat = self.left_out.iter().map(|text| format!("; {text}"));
        let mut text = format!(
            "Checked: {result} in {extent}{}.",
            String::from_iter(caveat)
        );
        if self.statements.iter().any(|s| s.needs_read_committed) {
            text += " The added transaction ran at READ COMMITTED. Do not start it at a higher level, \
                     where waiting for the lock does not refresh its snapshot.";
        }
        text + &self.remaining_race()
    }

    /// Describes the fix. The description says how to write it in the ORM that the call stacks of
    /// its statements show, or in each of `orms` if those stacks are unknown.
    pub fn advice(&self, orms: &[Orm]) -> Advice {
        let mut details = match &self.change {
            Change::UniqueIndex { sql, .. } => vec![sql.clone()],
            Change::ParentLock { .. }
            | Change::DummyWrite { .. }
            | Change::Order { .. }
            | Change::Isolation { .. } => self
                .statements
                .iter()
                .filter_map(|s| s.before.as_ref().or(s.new_sql.as_ref()))
                .map(|sql| one_line(sql))
                .collect(),
            Change::RangeLock { .. } => vec![RANGE_LOCK_WARNING.to_owned()],
            Change::TableLocks { .. } => migration::sql(self),
            _ => Vec::new(),
        };
        details.dedup();
        if let Change::DummyWrite { rows, .. } = self.change {
            details.push(dummy_write_hint(rows));
        }
        let is_level = matches!(self.change, Change::Isolation { .. });
        if is_level && self.statements.iter().any(|s| s.sender.step.is_none()) {
            details.push(OWN_LEVEL_HINT.to_owned());
        }
        if self.statements.iter().any(|s| s.admits_new_rows) {
            details.push(NEW_ROWS_WARNING.to_owned());
        }
        if self.coverage.is_some() && self.adds_transaction() {
            details.push(
                "Commit that transaction before the worker runs the job or sleeps.".to_owned(),
            );
        }
        details.extend(spelling::line(self, orms));
        details.extend(migration::caveat(self).map(str::to_owned));
        let others = self
            .statements
            .iter()
            .flat_map(|s| s.sender.locations.iter().skip(1));
        let others = Vec::from_iter(others.map(String::as_str)).join(", ");
        if !others.is_empty() {
            details.push(format!(
                "The same statement is also sent at {others}. This fix was checked with the change \
                 made there too."
            ));
        }
        let mut statements = self.statements.iter();
        details.extend(statements.find_map(|s| s.sender.helper_warning()));
        Advice {
            is_fix: self.new_errors.is_empty(),
            is_checked: true,
            summary: self.change.summary(),
            sentence: self.instruction(),
            details,
            evidence: self.evidence(),
        }
    }
}

impl Unchecked {
    pub(super) fn advice(&self, evidence: String) -> Advice {
        let check = self.check.name();
        let act = self.act.name();
        let table = self.table.as_ref();
        let table = table.map_or("the table".to_owned(), |name| format!("`{name}`"));
        let span = if self.check == self.act {
            format!("during {check}")
        } else {
            format!("between {check} and {act}")
        };
        let keeps_snapshot = self.snapshot_level.is_some();
        let (summary, rest, hint) = match self.need {
            Need::HandleDuplicate => (
                "handle the duplicate key".to_owned(),
                format!("from {act}, and do what the code does when the check finds the row"),
                self.act.orm.map(spelling::duplicate),
            ),
            Need::RetryDuplicate => (
                "retry after the duplicate key".to_owned(),
                format!("from {act}, starting again with {check}"),
                None,
            ),
            Need::RetryTransaction => (
                "retry the whole transaction after error 40001 (serialization failure)".to_owned(),
                format!("starting again with {check}"),
                Some(
                    "At SERIALIZABLE, the server prevents this race by aborting one of the transactions."
                        .to_owned(),
                ),
            ),
            Need::KeepRows => (
                format!("keep the checked rows of {table} from changing"),
                span,
                Some(
                    "For example, lock them in one transaction, or repeat the condition in the write \
                     and test its row count."
                        .to_owned(),
                ),
            ),
            // Repeating the condition in the write is not suggested here. It does not prevent a
            // write skew, in which each request writes a different row.
            Need::KeepOtherRows => (
                format!("keep the checked rows of {table} from changing"),
                span,
                Some(String::from(if keeps_snapshot {
                    "For example, check and write in one transaction, and either lock all of them or \
                     run all these transactions at SERIALIZABLE. In both cases, retry after error 40001."
                } else {
                    "For example, lock all of them in the transaction that writes, or take an advisory \
                     lock before the check."
                })),
            ),
            Need::TakeTurns => (
                "let the processes take turns".to_owned(),
                format!("in running {check}"),
                Some(
                    "It skips the rows that others have locked, and does not see their uncommitted \
                     changes. For example, at READ COMMITTED, take an advisory lock in an earlier \
                     statement of the same transaction."
                        .to_owned(),
                ),
            ),
            Need::KeepLock => (
                "check and write in one transaction".to_owned(),
                format!("so that the rows of {table} stay locked {span}"),
                Some(
                    "The query runs outside a transaction, so its lock is released as soon as it returns."
                        .to_owned(),
                ),
            ),
            Need::KeepAdvisoryLock => (
                "hold the advisory lock".to_owned(),
                format!("from {check} until the work is committed"),
                Some(
                    "The code asks for an advisory lock, but does not hold it when it acts. A lock \
                     of a transaction ends with that transaction, and without BEGIN as soon as its \
                     statement returns. If the query that finds a row also takes the lock, read that \
                     row again under the lock."
                        .to_owned(),
                ),
            ),
            Need::KeepAbsent => (
                format!("keep matching rows from being added to {table}"),
                span,
                Some(String::from(if keeps_snapshot {
                    "For example, check and write in one transaction, run all transactions that write \
                     this table at SERIALIZABLE, and retry after error 40001."
                } else {
                    "For example, first lock a row that they all belong to, or take an advisory lock."
                })),
            ),
            Need::SharedRow => (
                "check and change the value in one atomic step".to_owned(),
                if self.check == self.act { format!("before {act}") } else { format!("instead of separately in {check} and {act}") },
                Some(
                    "The value is kept in a session or a cache, which a row lock cannot protect.".to_owned(),
                ),
            ),
            Need::ReadWithWrite => (
                "write and read in one statement or transaction".to_owned(),
                format!("so that nothing changes {table} {span}"),
                Some(
                    "For example, use the value that the write returns, or lock a row that both \
                     processes need until after the read."
                        .to_owned(),
                ),
            ),
            Need::WriteTogether => (
                "make both writes in one statement or transaction".to_owned(),
                format!("so that nothing sees the state {span}"),
                None,
            ),
            Need::FenceLease => (
                "finish a job only if the worker still has its lease".to_owned(),
                format!("from {check}"),
                Some(
                    "For example, store an owner or an attempt number (a fencing token) with each \
                     claim, require it in the WHERE clause of the write that finishes the job, and \
                     roll back if that write changes no row. Effects outside the database must be \
                     idempotent."
                        .to_owned(),
                ),
            ),
            Need::KeepLease => (
                "finish each job before its lease ends".to_owned(),
                format!("so that {act} cannot claim the job again"),
                Some(
                    "For example, renew the lease, make it longer, or claim fewer jobs at once. Also \
                     check that the lease starts when the job is claimed, and that the job's completion \
                     is committed."
                        .to_owned(),
                ),
            ),
            Need::LockOrder => (
                "take the locks in one order everywhere".to_owned(),
                format!("or retry whichever transaction gets the error when {act} deadlocks"),
                None,
            ),
            Need::BeginImmediate => (
                "use BEGIN IMMEDIATE".to_owned(),
                format!("for the transaction that writes in {act}"),
                Some(
                    "It then waits for the write lock, and fails only if that takes longer than the \
                     busy timeout."
                        .to_owned(),
                ),
            ),
            Need::ImmediateTransaction => (
                "check and write in one transaction".to_owned(),
                format!("so that nothing changes {table} {span}"),
                Some(
                    "Start it with BEGIN IMMEDIATE. After a plain BEGIN, the write can fail with \
                     \"database is locked\"."
                        .to_owned(),
                ),
            ),
            Need::Migration(need) => migration::need(need, self, &table),
        };
        let mut details = Vec::from_iter(hint);
        details.extend(self.snapshot_level.map(snapshot_warning));
        if self.need.locks_rows() {
            details.extend(self.check.orm.map(spelling::locked_rows));
            details.extend(self.check.helper_warning());
        }
        Advice {
            is_fix: false,
            is_checked: false,
            sentence: format!("{summary} {rest}"),
            summary,
            details,
            evidence,
        }
    }
}

impl Fixes {
    /// Returns a clause that says why there is no verified fix, or `None` if no fix was looked for.
    pub(super) fn obstacle(&self) -> Option<&'static str> {
        Some(match self.objection {
            Some(Objection::Duplicates) => {
                "a unique index would reject rows that exist in your tests"
            }
            Some(Objection::InsertWithoutCheck) => {
                "a unique index could reject a request that inserts without this check"
            }
            Some(Objection::UnknownRows) => {
                "the scan did not record the rows of some tests, and those rows might violate a \
                 unique index"
            }
            None if self.is_postponed => {
                "the scan ended before it tried fixes for this race; repeat this race alone to try them"
            }
            None if self.is_interrupted => "the search for a fix was interrupted",
            None if self.is_out_of_time => {
                "the time limit ended the search for a fix; a longer limit may find one"
            }
            None if self.is_cut_short => {
                "the search for a fix reached its limit before it could verify one"
            }
            None if self.tried > 0 => "none of the tried changes worked",
            None => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_to_keep_rows_names_the_lock_of_a_known_orm() {
        let django = "Django: load the rows themselves, not their count or sum, with \
                      .select_for_update(), and run the query and the write in transaction.atomic()";
        for (need, orm, expected) in [
            (Need::KeepRows, Some(Orm::Django), Some(django)),
            (Need::KeepOtherRows, Some(Orm::Django), Some(django)),
            (Need::KeepRows, None, None),
            (Need::KeepAbsent, Some(Orm::Django), None),
        ] {
            let sender = Sender {
                process: "request-1".to_owned(),
                step: None,
                locations: vec!["views.py:1".to_owned()],
                orm,
                verb: Verb::Select,
                sql: "SELECT * FROM booking".to_owned(),
                helper: None,
            };
            let unchecked = Unchecked {
                need,
                snapshot_level: None,
                table: None,
                check: sender.clone(),
                act: sender,
            };
            let advice = unchecked.advice(String::new());
            assert!(!advice.is_checked);
            assert_eq!(advice.details.get(1).map(String::as_str), expected);
        }
    }

    #[test]
    fn an_interrupted_search_is_not_said_to_have_reached_a_limit() {
        let fixes = Fixes {
            is_cut_short: true,
            is_interrupted: true,
            ..Fixes::default()
        };
        let reason = "the search for a fix was interrupted";
        assert_eq!(fixes.shortfall().as_deref(), Some(reason));
    }

    #[test]
    fn a_postponed_fix_is_not_said_to_have_failed_or_run_out_of_time() {
        let fixes = Fixes {
            is_postponed: true,
            is_out_of_time: true,
            tried: 1,
            ..Fixes::default()
        };
        let reason = "the scan ended before it tried fixes for this race; repeat this race alone to try them";
        assert_eq!(fixes.shortfall().as_deref(), Some(reason));
    }

    #[test]
    fn the_changes_that_failed_are_named() {
        let change = Change::Isolation {
            level: Isolation::Serializable,
            changes_default: true,
        };
        let fixes = Fixes {
            tried: 1,
            rejected: vec![change],
            ..Fixes::default()
        };
        let reason =
            "none of the tried changes worked (tried: run every transaction at SERIALIZABLE)";
        assert_eq!(fixes.shortfall().as_deref(), Some(reason));
    }
}
