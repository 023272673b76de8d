//! Pauses a statement on a real server by sending it in several parts.
//!
//! | Point | Parts |
//! | --- | --- |
//! | Before an implicit commit | `BEGIN`, the statement, the pause, `COMMIT` |
//! | Between the deferred checks of a `COMMIT` and the commit | `SET CONSTRAINTS ALL IMMEDIATE`, the pause, the statement |
//! | After a new transaction snapshot | `SELECT 1`, the pause, the statement; in a block of its own if none is open |
//! | Between the statements of a script | The earlier statements, the pause, the rest; on PostgreSQL in a block of their own if none is open |
//! | Inside SQLite's change of the journal mode | A read whose lock outlasts it, the pause, the statement |

use std::collections::VecDeque;

use rowlock_model::preemption::{PointKind, PreemptionPoint};
use rowlock_model::schedule::Statement;
use rowlock_model::{DbError, Dialect, sql_text};
use rowlock_scenarios::harness::StatementResult;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Part {
    /// The client's statement.
    Statement,
    /// The statements of the client's script that precede the pause.
    Head,
    /// A statement that Rowlock adds, such as `BEGIN`. The client sees its result only if it fails.
    Helper(&'static str),
    Pause,
}

/// What the harness must do next for a statement that it sends in several parts.
#[derive(Debug)]
pub(super) enum Next {
    Send(Statement),
    Pause,
    /// The client gets this result.
    Done(StatementResult),
}

/// A statement that is sent in several parts, so that it can be paused between them. For example, a
/// pause before an implicit commit is `BEGIN`, the statement, the pause, and `COMMIT`.
#[derive(Debug)]
pub(super) struct SplitStatement {
    /// The client's statement, or the part of its script that follows the pause.
    statement: Statement,
    /// The part of the client's script that precedes the pause.
    head: String,
    point: PreemptionPoint,
    current: Option<Part>,
    rest: VecDeque<Part>,
    /// Whether the last part ends the transaction. If so, and an earlier part fails, the harness
    /// must send `ROLLBACK` instead.
    ends_transaction: bool,
    result: Option<StatementResult>,
}

impl SplitStatement {
    /// Returns whether a statement can be paused at `point` by sending it in several parts, as by
    /// sending `BEGIN`, the statement and `COMMIT` separately.
    pub(super) fn supports(point: &PreemptionPoint) -> bool {
        match point.kind {
            PointKind::Commit | PointKind::Read | PointKind::JournalSwitch => point.occurrence == 1,
            kind => kind == PointKind::Statement,
        }
    }

    /// Divides `statement` into the parts to send before and after a pause at `point`, which must
    /// be [supported](Self::supports). Returns `None` if the point is inside a trigger or a
    /// routine.
    pub(super) fn new(
        statement: &Statement,
        point: &PreemptionPoint,
        dialect: Dialect,
        in_transaction: bool,
    ) -> Option<SplitStatement> {
        use Part::{Helper, Pause, Statement};
        if point.kind == PointKind::Statement {
            return SplitStatement::script(statement, point, dialect, in_transaction);
        }
        if point.kind == PointKind::JournalSwitch {
            return SplitStatement::journal_switch(statement, point);
        }
        let commits = point.kind == PointKind::Commit;
        let mut parts = VecDeque::from(match (commits, in_transaction) {
            (true, false) => vec![Statement, Pause],
            (true, true) => vec![Helper("SET CONSTRAINTS ALL IMMEDIATE"), Pause, Statement],
            (false, _) => vec![Helper("SELECT 1"), Pause, Statement],
        });
        if !in_transaction {
            parts.push_front(Helper("BEGIN"));
            parts.push_back(Helper("COMMIT"));
        }
        let ends_transaction = commits || !in_transaction;
        Some(SplitStatement::from_parts(
            statement,
            0,
            point,
            parts,
            ends_transaction,
        ))
    }

    /// Creates a split statement of which no part has been sent yet. The first `head_len` bytes of
    /// the SQL in `whole` become `Part::Head`, which precedes the pause, and the rest becomes
    /// `Part::Statement`.
    fn from_parts(
        whole: &Statement,
        head_len: usize,
        point: &PreemptionPoint,
        parts: VecDeque<Part>,
        ends_transaction: bool,
    ) -> SplitStatement {
        let (head, rest) = whole.sql.split_at(head_len);
        SplitStatement {
            statement: Statement {
                sql: rest.into(),
                ..whole.clone()
            },
            head: head.to_owned(),
            point: point.clone(),
            current: None,
            rest: parts,
            ends_transaction,
            result: None,
        }
    }

    /// Divides a script in two, in order to pause it between the statements that `point` selects.
    /// If PostgreSQL would run the script in one implicit transaction, this adds `BEGIN` and
    /// `COMMIT`. Returns `None` if the script has too few statements.
    fn script(
        script: &Statement,
        point: &PreemptionPoint,
        dialect: Dialect,
        in_transaction: bool,
    ) -> Option<SplitStatement> {
        let statements = sql_text::statements(&script.sql, dialect);
        let first = script.sql[statements.first()?.clone()].to_ascii_uppercase();
        // A script cannot be paused directly after a leading `BEGIN`, so that statement is not
        // counted.
        let begins = first.starts_with("BEGIN");
        let next = statements.get(usize::from(point.occurrence) + usize::from(begins))?;
        let is_implicit = dialect == Dialect::Postgres && !in_transaction && !begins;
        let mut parts = VecDeque::from([Part::Head, Part::Pause, Part::Statement]);
        if is_implicit {
            parts.push_front(Part::Helper("BEGIN"));
            parts.push_back(Part::Helper("COMMIT"));
        }
        Some(SplitStatement::from_parts(
            script,
            next.start,
            point,
            parts,
            is_implicit,
        ))
    }

    /// Divides a SQLite script in order to imitate a pause inside its first
    /// `PRAGMA journal_mode = ...`, after that has read the database file. The pragma is preceded
    /// by an added read and the pause. Returns `None` if the script has no such pragma.
    fn journal_switch(script: &Statement, point: &PreemptionPoint) -> Option<SplitStatement> {
        let mut statements = sql_text::Statement::batch(&script.sql, Dialect::Sqlite);
        let (start, mode) = statements.find_map(|statement| {
            Some((
                statement.bytes(0..1).start,
                statement.requested_journal_mode()?,
            ))
        })?;
        // To keep a read lock during the pause, read in the exclusive locking mode. After the
        // switch back to the normal mode, SQLite keeps the lock until the next access to the file.
        // That is not needed when leaving WAL mode, because a connection keeps the write-ahead log
        // open anyway.
        let read = if mode == "wal" {
            "PRAGMA locking_mode = EXCLUSIVE; SELECT count(*) FROM sqlite_master; \
             PRAGMA locking_mode = NORMAL"
        } else {
            "SELECT count(*) FROM sqlite_master"
        };
        let mut parts = VecDeque::from([Part::Helper(read), Part::Pause, Part::Statement]);
        if !sql_text::statements(&script.sql[..start], Dialect::Sqlite).is_empty() {
            parts.push_front(Part::Head);
        }
        Some(SplitStatement::from_parts(
            script, start, point, parts, false,
        ))
    }

    /// Returns whether splitting pauses the statement exactly at the requested point. That is not
    /// certain for a script or a procedure call, where the requested point may lie inside one of
    /// the statements that it runs.
    pub(super) fn is_exact(&self, dialect: Dialect) -> bool {
        let sql = &self.statement.sql;
        let statements = sql_text::statements(sql, dialect);
        let [only] = &statements[..] else {
            return false;
        };
        let mut words = sql[only.clone()].split(|c: char| !c.is_ascii_alphabetic());
        let keyword = words.next().unwrap_or_default().to_ascii_uppercase();
        self.point.kind != PointKind::Statement && !matches!(&*keyword, "CALL" | "DO")
    }

    /// Returns the point at which the statement is currently paused, or `None` if it is not paused.
    pub(super) fn paused_at(&self) -> Option<&PreemptionPoint> {
        (self.current == Some(Part::Pause)).then_some(&self.point)
    }

    /// Records the result of the part that was sent last.
    pub(super) fn complete(&mut self, result: StatementResult) {
        let error = error_of(&result).cloned();
        let has_failed = self.result.as_ref().and_then(error_of).is_some();
        match (self.current, &error) {
            (Some(Part::Statement), _) => self.result = Some(result),
            (_, Some(error)) if !has_failed => {
                self.result = Some(if self.statement.batch {
                    result
                } else {
                    StatementResult::Exec(Err(error.clone()))
                });
            }
            _ => {}
        }
        if error.is_some() && !has_failed {
            self.rest.clear();
            self.rest
                .extend(self.ends_transaction.then_some(Part::Helper("ROLLBACK")));
        }
    }

    /// Moves on to the next part of the statement, and returns what the harness must do: send SQL,
    /// pause, or give the client its result.
    pub(super) fn advance(&mut self) -> Next {
        self.current = self.rest.pop_front();
        match self.current {
            Some(Part::Statement) => Next::Send(self.statement.clone()),
            Some(Part::Helper(sql)) => Next::Send(Statement::batch(sql)),
            Some(Part::Head) => Next::Send(Statement {
                sql: self.head.as_str().into(),
                ..self.statement.clone()
            }),
            Some(Part::Pause) => Next::Pause,
            None => Next::Done(
                self.result
                    .take()
                    .expect("the statement ran or a part failed"),
            ),
        }
    }
}

fn error_of(result: &StatementResult) -> Option<&DbError> {
    match result {
        StatementResult::Exec(Err(error)) | StatementResult::Batch(Err(error)) => Some(error),
        StatementResult::Batch(Ok(batch)) => batch.error.as_ref(),
        StatementResult::Exec(Ok(_)) => None,
    }
}
