//! Adapts the SQL script of `--enqueue` to a job that commits late.

use rowlock_model::Dialect;
use rowlock_model::sql_text::{Statement, TransactionControl};

/// Returns a script that does the work of `sql` in a transaction, and leaves that transaction open. Returns
/// `None` if `sql` has several transactions, or changes the schema, which MySQL commits at once.
pub fn without_commit(sql: &str, dialect: Dialect) -> Option<String> {
    let statements = Vec::from_iter(Statement::batch(sql, dialect));
    let (script, body) = match &statements[..] {
        [first, body @ .., last]
            if first.transaction_control() == Some(TransactionControl::Begin)
                && last.transaction_control()
                    == Some(TransactionControl::Commit { chains: false }) =>
        {
            (sql[..last.bytes(0..1).start].trim_end().to_owned(), body)
        }
        all => (format!("BEGIN; {sql}"), all),
    };
    let is_plain = |statement: &Statement<'_>| {
        statement.transaction_control().is_none() && !statement.has_schema_change()
    };
    body.iter().all(is_plain).then_some(script)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_script_with_one_transaction_can_commit_late() {
        let open = |sql| without_commit(sql, Dialect::Postgres);
        assert_eq!(
            open("SELECT add('commit'); NOTIFY jobs").unwrap(),
            "BEGIN; SELECT add('commit'); NOTIFY jobs"
        );
        assert_eq!(
            open("BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT add(1); COMMIT;").unwrap(),
            "BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT add(1);"
        );
        assert_eq!(open("SELECT add(1); COMMIT; SELECT add(2)"), None);
        assert_eq!(open("CREATE TABLE job_1 (n int)"), None);
    }
}
