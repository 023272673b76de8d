//! Puts the fixes and the advice for a migration into words.

use rowlock_model::Dialect;

use super::words::STATEMENT_WIDTH;
use super::{Change, Fix, MigrationNeed, Orm, Sender, Unchecked};
use crate::shorten::shorten;

/// Names a statement of a migration. One source line can send several statements, so the name
/// includes the shortened SQL as well as the location.
fn name(sender: &Sender) -> String {
    match (&sender.step, sender.locations.first()) {
        (None, Some(place)) => format!("`{}` at {place}", shorten(&sender.sql, STATEMENT_WIDTH)),
        _ => sender.name(),
    }
}

/// Returns whether `change` is a fix for a transaction that changes the schema, as opposed to one
/// that only locks or empties a table.
pub(super) fn is_of_schema(change: &Change) -> bool {
    match *change {
        Change::TableLocks { changes_schema, .. } | Change::LockTimeout { changes_schema, .. } => {
            changes_schema
        }
        _ => false,
    }
}

pub(super) fn instruction(fix: &Fix, summary: &str) -> String {
    let is_timeout = matches!(fix.change, Change::LockTimeout { .. });
    let mut text = match &fix.change {
        Change::TableLocks {
            tables,
            is_nowait: false,
            dialect: Dialect::Postgres,
            ..
        } if tables.len() > 1 => format!("{summary}, in the same order as your requests,"),
        Change::TableLocks { .. } => format!("{summary},"),
        _ => format!("add `{}`", sql(fix).concat()),
    };
    for statement in &fix.statements {
        let place = name(&statement.sender);
        text += &match (&statement.new_sql, statement.adds_transaction) {
            (Some(_), _) => format!(" at the start of the transaction in {place}"),
            (None, true) => format!(" in one transaction with {place}"),
            (None, false) if is_timeout && statement.after.is_some() => format!(" around {place}"),
            (None, false) => format!(" before {place}"),
        };
    }
    // The advice never asks to retry the whole migration, because its earlier transactions have
    // already been committed.
    let is_for_one_statement = is_timeout
        && fix
            .statements
            .iter()
            .all(|statement| statement.after.is_some());
    let what = if is_for_one_statement {
        "the statement"
    } else {
        "that transaction"
    };
    for (code, _) in &fix.new_errors {
        text += &format!(", and retry {what} after error {code}");
    }
    text
}

/// Returns the statements to add, on one line.
pub(super) fn sql(fix: &Fix) -> Vec<String> {
    let lines = fix.statements.iter().filter_map(|statement| {
        let begin = if statement.adds_transaction {
            "BEGIN; "
        } else {
            ""
        };
        let after = statement.after.iter().map(|sql| format!("; ...; {sql}"));
        let before = statement.before.as_ref()?;
        Some(format!("{begin}{before}{}", String::from_iter(after)))
    });
    lines.collect()
}

/// Returns how to add the statements of `fix` to a migration in Django or Alembic. Returns `None`
/// for other ORMs, and if the fix cannot be expressed as a separate operation of the migration.
pub(super) fn edit(fix: &Fix, orm: Orm) -> Option<String> {
    let statement = fix
        .statements
        .first()
        .filter(|_| is_of_schema(&fix.change))?;
    let (call, place) = match orm {
        Orm::Django => (
            "migrations.RunSQL(SQL, migrations.RunSQL.noop)",
            "operation",
        ),
        Orm::SqlAlchemy => ("op.execute(SQL)", "operation of upgrade()"),
        _ => return None,
    };
    Some(match (&statement.after, orm) {
        (None, _) => format!("add {call} as the first {place}"),
        // The fix has to surround one statement, which a separate operation cannot do reliably. One
        // operation can send several statements, and Django defers some to the end of the
        // migration.
        (Some(_), _) if !statement.adds_transaction => return None,
        (Some(_), Orm::Django) => {
            format!("add {call} before it, in a migration with atomic = True")
        }
        (Some(_), _) => format!("add {call} before it, outside autocommit_block()"),
    })
}

/// Returns a sentence on the drawbacks or limits of a fix for a migration, which the search that
/// verified the fix cannot show. For example, requests queue behind a `LOCK TABLE` that is waiting.
pub(super) fn caveat(fix: &Fix) -> Option<&'static str> {
    Some(match fix.change {
        Change::TableLocks {
            is_nowait: true, ..
        } => "On busy tables, that can take many attempts.",
        Change::TableLocks {
            has_lock_timeout: true,
            ..
        } => {
            "Requests queue behind LOCK TABLE while it waits, so make sure that your lock_timeout is set first."
        }
        Change::TableLocks {
            dialect: Dialect::Postgres,
            ..
        } => "Requests queue behind LOCK TABLE while it waits, so set a lock_timeout as well.",
        Change::TableLocks { .. } => {
            "This blocks all requests for these tables, even if the schema change could run online."
        }
        Change::LockTimeout {
            dialect: Dialect::Postgres,
            ..
        } => {
            "This does not limit how long the migration holds a lock, and a request that is \
             already waiting can still be a deadlock victim."
        }
        Change::LockTimeout { .. } => {
            "This does not limit how long the migration holds a lock, and the timeout applies \
             separately to each wait for a lock."
        }
        _ => return None,
    })
}

/// Returns the remark that the advised change was tried, and that a later transaction of the same
/// migration then deadlocked. `sender` is the first locking statement of that later transaction.
pub(super) fn later_deadlock(sender: &Sender) -> String {
    format!(
        "When Rowlock tried this change, a later transaction of the migration deadlocked instead. \
         Make the same change in the transaction of {}.",
        name(sender)
    )
}

/// Returns the text of the advice for a migration in three parts: a short summary in the
/// imperative, the words that complete it to a sentence, and a further hint. `table` is the table's
/// name as it is to be displayed.
pub(super) fn need(
    need: MigrationNeed,
    advice: &Unchecked,
    table: &str,
) -> (String, String, Option<String>) {
    let first = name(&advice.check);
    let last = name(&advice.act);
    let queue_hint = format!(
        "Requests for {table} then queue behind the migration only until that timeout. They still \
         wait while the migration holds the lock."
    );
    let stop_writes = |hint: String| {
        (
            "first deploy code that no longer writes such rows",
            format!("to {table}, and only then clean up the old ones and run {last}"),
            hint,
        )
    };
    let (summary, rest, hint) = match need {
        MigrationNeed::LockTablesFirst => (
            "lock the tables first",
            format!("and in the same order as your requests, with LOCK TABLE before {first}"),
            "If the requests lock them in different orders, add NOWAIT and retry the migration. Or \
             change only one table in each transaction. A short lock_timeout keeps the migration \
             from being the deadlock victim, but does not protect a request that is already waiting."
                .to_owned(),
        ),
        MigrationNeed::LockBeforeStatement => (
            "take the locks first",
            format!("with LOCK TABLE, in one transaction with {last}"),
            "That statement takes several locks, one after another. Use the strongest lock mode \
             that it needs. If it involves more than one table, lock them in the same order as \
             your requests."
                .to_owned(),
        ),
        MigrationNeed::SplitTransaction => (
            "split the transaction",
            format!("so that {last} holds no other lock while it waits for {table}"),
            "Or change the tables in the order in which your requests use them. LOCK TABLE does \
             not accept a sequence or a materialized view, and for a view it also locks every \
             table that the view reads."
                .to_owned(),
        ),
        MigrationNeed::RetryBesideMigration => (
            "pause or retry the requests",
            "that use the migration's tables in a transaction, while the migration runs".to_owned(),
            format!(
                "This deadlock is with {last}, but any schema change can cause one. The request \
                 usually gets error 1213 at once. A short lock_wait_timeout only makes that less \
                 likely."
            ),
        ),
        MigrationNeed::EndOlderTransactions => (
            "keep other sessions from waiting for the migration",
            format!("during {last}, which itself waits for their statements to end"),
            "Run other schema changes and ANALYZE of that table before or after this statement. \
             Instead of waiting for an advisory lock, poll for it with pg_try_advisory_lock. A \
             concurrent build that fails leaves an invalid index, which must be dropped before a \
             retry."
                .to_owned(),
        ),
        MigrationNeed::LimitLockWait => (
            "set a short lock_timeout",
            format!("before {first}, and retry after error 55P03"),
            queue_hint,
        ),
        MigrationNeed::LimitMetadataLockWait => (
            "set a short lock_wait_timeout",
            format!("before {last}, and retry it after error 1205"),
            queue_hint,
        ),
        MigrationNeed::HoldBriefly => (
            "release the table lock sooner",
            format!("after {first}, since requests wait for {table} until then"),
            "For example, move slow work to a later transaction, or use a form of the statement that \
             needs a weaker lock."
                .to_owned(),
        ),
        MigrationNeed::RetryMigration => (
            "retry the statement or its transaction",
            format!("if {last} does not get its lock on {table}"),
            "Or end the transaction that holds the lock.".to_owned(),
        ),
        MigrationNeed::SupportOldRelease => (
            "first deploy code that works with both schemas",
            format!("instead of {last}, and only then run the migration"),
            "Or split the migration. Add a column as nullable or with a default that stays in the database, and \
             keep an old name or type beside the new one. Drop the old one, or add a constraint, when no \
             running release depends on the old schema."
                .to_owned(),
        ),
        MigrationNeed::BuildWithoutWrites => (
            "keep writers out",
            format!("of {table} during {last}, with LOCK=SHARED"),
            "An online schema change fails even if a concurrent write violates a constraint only \
             for a moment, as an upsert does on MySQL before it finds the existing row. If the \
             violating row stays in the table, first deploy code that no longer writes such rows."
                .to_owned(),
        ),
        MigrationNeed::StopRejectedWrites => stop_writes(
            "A concurrent build that fails leaves an invalid index, which must be dropped before a retry."
                .to_owned(),
        ),
        MigrationNeed::LockBeforeCleanup => stop_writes(format!(
            "Or lock {table} against writes before you clean up the old rows, and keep the lock \
             until that statement has run. A request that writes such a row then fails instead of \
             the migration."
        )),
        MigrationNeed::ConstrainBeforeCleanup => stop_writes(format!(
            "Or, before the cleanup, lock {table} in the same transaction, or add the rule as a NOT VALID \
             check or foreign key. A request that writes such a row then fails instead of the migration. \
             Such a check also rejects any update of a row that has not been cleaned up yet."
        )),
    };
    (summary.to_owned(), rest, Some(hint))
}
