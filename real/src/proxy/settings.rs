//! Tracks the settings of a session that affect how its statements can be scheduled: its isolation
//! levels and its timeouts.
//!
//! The proxy queries these settings once, at login. After that it derives them from the SQL that
//! the client sends. It cannot query them again, because the session may be blocked, and because a
//! query could take the snapshot of the client's transaction too early.

use std::ops::Range;
use std::time::Duration;

use rowlock_model::sql_text::{self, Statement, Token, Verb};
use rowlock_model::{Dialect, Isolation, Value};
use rowlock_scenarios::replay::deadlines::{PlannedSql, Timeouts};

/// The settings whose value is an isolation level.
const LEVELS: [&str; 3] = [
    "default_transaction_isolation",
    "transaction_isolation",
    "tx_isolation",
];

/// The timeout settings that can end a lock wait, by canceling the waiting statement or by ending
/// the session that blocks it. The value 0 turns each of them off (PostgreSQL manual, "Statement
/// Behavior"; MySQL and MariaDB manuals, "Server System Variables").
const LIMITS: [&str; 11] = [
    "lock_timeout",
    "statement_timeout",
    "transaction_timeout",
    "idle_in_transaction_session_timeout",
    "idle_session_timeout",
    "max_execution_time",
    "max_statement_time",
    "idle_transaction_timeout",
    "idle_readonly_transaction_timeout",
    "idle_write_transaction_timeout",
    "wait_timeout",
];

/// The timeout settings of PostgreSQL that can end a lock wait before the server checks it for a
/// deadlock.
const WAIT_LIMITS: [&str; 3] = ["lock_timeout", "statement_timeout", "transaction_timeout"];

/// The lock timeouts of MySQL and MariaDB. They cannot be turned off, so any assignment to one of
/// them counts as setting a timeout.
const LOCK_WAITS: [&str; 2] = ["innodb_lock_wait_timeout", "lock_wait_timeout"];

/// The keywords that a statement can follow in a stored program.
const BEFORE_STATEMENT: [&str; 7] = ["begin", "atomic", "then", "else", "loop", "repeat", "do"];

/// A conservative summary of the isolation levels and timeouts that a session may have used at any
/// time so far. If a setting is assigned a value that is not a constant, it is assumed to have any
/// possible value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Settings {
    /// Whether the session may use an isolation level at which the snapshot of the first statement
    /// lasts for the whole transaction: `REPEATABLE READ` or `SERIALIZABLE`.
    pub(crate) may_keep_snapshot: bool,
    /// Whether the session may use an isolation level at which a plain `SELECT` does more than read
    /// a snapshot. At `SERIALIZABLE` it takes locks, and at `READ UNCOMMITTED` it can see
    /// uncommitted rows.
    pub(crate) may_exceed_snapshots: bool,
    /// Whether the session may have set a timeout that can end a lock wait, such as `lock_timeout`.
    pub(crate) may_time_out: bool,
    /// The timeouts that decide when a lock wait of the session ends on PostgreSQL: the shortest
    /// one that cancels the statement, and `deadlock_timeout`.
    pub(crate) timeouts: Timeouts,
}

impl Settings {
    /// The worst-case assumption, which applies when a statement changes a setting whose name is
    /// not a constant, as in `set_config(name, ...)`. Any isolation level and any timeout may then
    /// be set.
    const UNKNOWN: Settings = Settings {
        may_keep_snapshot: true,
        may_exceed_snapshots: true,
        may_time_out: true,
        timeouts: Timeouts {
            shortest: Some(Duration::ZERO),
            deadlock_timeout: None,
        },
    };

    /// Returns the timeouts of each process that runs `sql` on PostgreSQL, starting with `defaults`.
    pub(crate) fn planned_timeouts(sql: &PlannedSql, defaults: Timeouts) -> Vec<Timeouts> {
        let mut initial = Settings {
            timeouts: defaults,
            ..Settings::default()
        };
        if let Some(setup) = &sql.setup {
            initial.read(setup, &[], Dialect::Postgres);
        }
        let timeouts = sql.processes.iter().map(|statements| {
            let mut settings = initial;
            for statement in statements {
                settings.read(&statement.sql, &statement.args, Dialect::Postgres);
            }
            settings.timeouts
        });
        timeouts.collect()
    }

    /// Extends this summary with the isolation levels and timeouts that are possible according to
    /// `other`.
    pub(crate) fn merge(&mut self, other: Settings) {
        self.may_keep_snapshot |= other.may_keep_snapshot;
        self.may_exceed_snapshots |= other.may_exceed_snapshots;
        self.may_time_out |= other.may_time_out;
        self.timeouts.merge(other.timeouts);
    }

    /// Records an assignment to a setting. `value` is `None` if it is not known.
    pub(crate) fn assign(&mut self, name: &str, value: Option<&str>) {
        let name = name.to_ascii_lowercase();
        let duration = value.and_then(parse_duration);
        if WAIT_LIMITS.contains(&&*name) && duration != Some(Duration::ZERO) {
            self.timeouts.merge(Timeouts {
                shortest: Some(duration.unwrap_or_default()),
                deadlock_timeout: None,
            });
        }
        if name == "deadlock_timeout" {
            match duration {
                Some(_) => self.timeouts.deadlock_timeout = duration,
                // The new value is unknown, so the deadlock check may happen before or after any
                // timeout.
                None => self.timeouts.merge(Settings::UNKNOWN.timeouts),
            }
        } else if LEVELS.contains(&&*name) {
            self.use_level(value.unwrap_or_default());
        } else if LIMITS.contains(&&*name) {
            let number = value.map(|value| value.trim_end_matches(char::is_alphabetic).trim());
            self.may_time_out |= number != Some("0");
        } else {
            self.may_time_out |= LOCK_WAITS.contains(&&*name);
        }
    }

    /// Records the parameters of PostgreSQL's startup message, including the switches in `options`.
    pub(crate) fn read_startup(&mut self, parameters: &[(String, String)]) {
        for (name, value) in parameters {
            if name != "options" {
                self.assign(name, Some(value));
                continue;
            }
            let switches = value.split_whitespace();
            for (name, value) in switches.filter_map(|switch| switch.split_once('=')) {
                let name = name
                    .strip_prefix("--")
                    .or(name.strip_prefix("-c"))
                    .unwrap_or(name);
                self.assign(&name.replace('-', "_"), Some(value));
            }
        }
    }

    /// Records that the session may use the isolation level with this name. If `level` is not a
    /// known name, the session is assumed to use any level.
    fn use_level(&mut self, level: &str) {
        match Isolation::of_setting(level) {
            Some(Isolation::ReadCommitted) => {}
            Some(Isolation::ReadUncommitted) => self.may_exceed_snapshots = true,
            Some(Isolation::RepeatableRead) => self.may_keep_snapshot = true,
            Some(Isolation::Serializable) | None => {
                self.may_keep_snapshot = true;
                self.may_exceed_snapshots = true;
            }
        }
    }

    /// Records the isolation levels and timeouts that `sql` may set. `sql` is any number of
    /// statements, or the body of a stored program.
    pub(crate) fn read(&mut self, sql: &str, args: &[Value], dialect: Dialect) {
        let mut code = self.read_batch(sql, args, dialect);
        while let Some(sql) = code.pop() {
            code.extend(self.read_batch(&sql, &[], dialect));
        }
    }

    /// Records the settings that the statements in `sql` may change. Returns the string constants
    /// in those statements that may themselves be run as SQL, such as the body of a `DO` block, so
    /// that the caller can examine them too.
    fn read_batch(&mut self, sql: &str, args: &[Value], dialect: Dialect) -> Vec<String> {
        let mut code = Vec::new();
        for statement in Statement::batch(sql, dialect) {
            self.read_calls(&statement, args);
            if statement.verb() != Verb::Other || statement.is(0, &["show"]) {
                continue;
            }
            // `CREATE FUNCTION` has a `SET` clause.
            let is_definition = statement.is(0, &["create", "alter"]);
            for at in 0..statement.tokens().len() {
                if statement.is_phrase(at, &["isolation", "level"]) {
                    let length = if statement.is(at + 2, &["serializable"]) {
                        1
                    } else {
                        2
                    };
                    let words = (at + 2..)
                        .take(length)
                        .filter_map(|at| statement.keyword(at));
                    self.use_level(&Vec::from_iter(words).join(" "));
                } else if statement.is(at, &["set"]) && (is_definition || is_first(&statement, at))
                {
                    for item in statement.list(at + 1) {
                        self.read_assignment(&statement, item, args);
                    }
                }
                code.extend(statement.string(at));
            }
        }
        if dialect != Dialect::Postgres {
            self.read_hints(sql, dialect);
        }
        code
    }

    /// Reads an item of `SET`, such as `LOCAL name TO value` or `@@session.name = value`.
    fn read_assignment(&mut self, statement: &Statement<'_>, item: Range<usize>, args: &[Value]) {
        let is_operator = |at: &usize| {
            matches!(statement.tokens()[*at], Token::Symbol('=' | ':'))
                || statement.is(*at, &["to"])
        };
        let Some(operator) = item.clone().find(is_operator) else {
            return;
        };
        let name = match &statement.tokens()[item.start..operator] {
            [Token::Symbol('@'), Token::Symbol('@'), .., name] => name,
            // A name after `@` or `.` is not a setting of the server. It is a user variable, a
            // setting of an extension, or a field of a row.
            [.., Token::Symbol('@' | '.'), _] | [] => return,
            [.., name] => name,
        };
        let value = operator + 1 + usize::from(statement.is_symbol(operator, ':'));
        // On PostgreSQL, `DEFAULT` restores the value that the setting had at login, which has
        // already been recorded.
        if statement.dialect() == Dialect::Postgres && statement.is(value, &["default"]) {
            return;
        }
        let value = constant(statement, value..item.end, args);
        self.assign(name.name().unwrap_or_default(), value.as_deref());
    }

    /// Records the effects of a statement that changes a setting or limits a wait without using
    /// `SET`: a call of `set_config`, an `UPDATE` of `pg_settings`, or a call of MySQL's
    /// `GET_LOCK`.
    fn read_calls(&mut self, statement: &Statement<'_>, args: &[Value]) {
        if statement.dialect() != Dialect::Postgres {
            self.may_time_out |= statement.calls("get_lock");
            return;
        }
        let calls = statement
            .functions()
            .filter(|(name, _)| *name == "set_config");
        for (_, first) in calls {
            let arguments = statement.list(first).into_iter();
            let mut values = arguments.map(|argument| constant(statement, argument, args));
            match values.next().flatten() {
                Some(name) => self.assign(&name, values.next().flatten().as_deref()),
                None => self.merge(Settings::UNKNOWN),
            }
        }
        let updates_view = |at: usize| {
            statement.is(at, &["update"])
                && statement
                    .table_at(at + 1)
                    .is_some_and(|table| table.name == "pg_settings")
        };
        if (0..statement.tokens().len()).any(updates_view) {
            self.merge(Settings::UNKNOWN);
        }
    }

    /// Reads `SET_VAR(name = value)` and `MAX_EXECUTION_TIME(value)` (MySQL manual, "Optimizer Hints").
    fn read_hints(&mut self, sql: &str, dialect: Dialect) {
        let hints = sql_text::tokens(sql, dialect).filter_map(|token| token.strip_prefix("/*+"));
        for name in hints.flat_map(|hint| sql_text::words(hint, dialect)) {
            self.assign(name, None);
        }
    }
}

/// Parses the value of a timeout (PostgreSQL manual, "Parameter Names and Values").
fn parse_duration(value: &str) -> Option<Duration> {
    let value = value.trim();
    let number = value.trim_end_matches(char::is_alphabetic);
    let unit_ms = match &value[number.len()..] {
        "us" => 0.001,
        "" | "ms" => 1.0,
        "s" => 1e3,
        "min" => 6e4,
        "h" => 3.6e6,
        "d" => 8.64e7,
        _ => return None,
    };
    let ms = (number.trim().parse::<f64>().ok()? * unit_ms).round();
    let is_valid = (0.0..=f64::from(i32::MAX)).contains(&ms);
    is_valid.then(|| Duration::from_millis(ms as u64))
}

/// Returns whether the token at a position starts a statement, possibly inside a stored program.
fn is_first(statement: &Statement<'_>, at: usize) -> bool {
    at == 0 || statement.is_symbol(at - 1, ';') || statement.is(at - 1, &BEFORE_STATEMENT)
}

/// Returns the value of an expression that is one constant or placeholder.
fn constant(statement: &Statement<'_>, expression: Range<usize>, args: &[Value]) -> Option<String> {
    let tokens = match statement.tokens().get(expression)? {
        [value @ .., Token::Symbol(':'), Token::Symbol(':'), cast]
            if cast.is("text") || cast.is("varchar") =>
        {
            value
        }
        tokens => tokens,
    };
    match tokens {
        [Token::Text(text)] => text.clone(),
        [Token::Word(number)] if number.parse::<u64>().is_ok() => Some(number.clone()),
        // `SET` takes a value in double quotes too, whereas in a query that is a column.
        [Token::Quoted(text)] if statement.is(0, &["set"]) => Some(text.clone()),
        [Token::Symbol('$'), Token::Word(number)] => {
            let argument = args.get(number.parse::<usize>().ok()?.checked_sub(1)?)?;
            argument.as_str().map(str::to_owned)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the flags that each statement sets. In the expected string, `k` means
    /// `may_keep_snapshot`, `x` means `may_exceed_snapshots`, and `t` means `may_time_out`.
    fn check(dialect: Dialect, cases: &[(&str, &str)]) {
        let args = ["lock_timeout", "serializable", "app.user"].map(Value::text);
        for (sql, expected) in cases {
            let mut settings = Settings::default();
            settings.read(sql, &args, dialect);
            let flags = [
                settings.may_keep_snapshot.then_some('k'),
                settings.may_exceed_snapshots.then_some('x'),
                settings.may_time_out.then_some('t'),
            ];
            assert_eq!(
                String::from_iter(flags.iter().flatten()),
                *expected,
                "{sql}"
            );
        }
    }

    #[test]
    fn names_and_data_set_nothing() {
        let cases = [
            "UPDATE t SET lock_timeout = 1, lock_wait_timeout = 1, repeatable = 'serializable'",
            "SELECT get_lock, isolation level FROM uncommitted -- SET lock_timeout = 1",
            "INSERT INTO t VALUES ('SET lock_timeout = 1')",
            "BEGIN UPDATE t SET lock_timeout = 1; END",
            "SET app.lock_timeout = 1",
            "SET @lock_wait_timeout = 1",
            "SAVEPOINT serializable",
            "SHOW TRANSACTION ISOLATION LEVEL",
        ];
        for dialect in [Dialect::Postgres, Dialect::MySql] {
            check(dialect, &cases.map(|sql| (sql, "")));
        }
    }

    #[test]
    fn reads_the_settings_of_postgres() {
        let cases = [
            ("BEGIN ISOLATION LEVEL READ COMMITTED", ""),
            (
                "BEGIN; SET TRANSACTION ISOLATION LEVEL REPEATABLE READ",
                "k",
            ),
            (
                "START TRANSACTION ISOLATION LEVEL SERIALIZABLE READ ONLY",
                "kx",
            ),
            (
                "SET default_transaction_isolation TO 'read uncommitted'",
                "x",
            ),
            ("SET default_transaction_isolation = serializable", "kx"),
            ("SET LOCAL \"lock_timeout\" TO '1s'", "t"),
            ("SET statement_timeout = 0; SET lock_timeout = '0ms'", ""),
            ("SET lock_timeout TO DEFAULT", ""),
            ("SELECT set_config($1::text, '1s', true)", "t"),
            ("SELECT set_config('transaction_isolation', $2, true)", "kx"),
            ("SELECT set_config($3, $2, true)", ""),
            ("SELECT set_config(name, '1', true) FROM t", "kxt"),
            (
                "UPDATE pg_settings SET setting = '1' WHERE name = $1",
                "kxt",
            ),
            ("DO $$ BEGIN SET lock_timeout = 5; END $$", "t"),
            (
                "DO $$ BEGIN EXECUTE 'SET lock_timeout = ' || 5; END $$",
                "t",
            ),
        ];
        check(Dialect::Postgres, &cases);
    }

    #[test]
    fn reads_the_deadlines_of_a_wait() {
        let in_ms = |settings: Settings| {
            let timeouts = settings.timeouts;
            [timeouts.shortest, timeouts.deadlock_timeout].map(|time| Some(time?.as_millis()))
        };
        let cases = [
            ("SET LOCAL lock_timeout = '0.8 s'", [Some(800), None]),
            (
                "SET lock_timeout = 0; SET idle_session_timeout = 5",
                [None; 2],
            ),
            (
                "SET statement_timeout = '1min'; SET lock_timeout = 90000",
                [Some(60_000), None],
            ),
            (
                "SELECT set_config('lock_timeout', v, true) FROM t",
                [Some(0), None],
            ),
            ("SET deadlock_timeout TO '2s'", [None, Some(2_000)]),
        ];
        for (sql, expected) in cases {
            let mut settings = Settings::default();
            settings.read(sql, &[], Dialect::Postgres);
            assert_eq!(in_ms(settings), expected, "{sql}");
        }
        let options = "-c lock_timeout=2s --deadlock-timeout=3s";
        let mut settings = Settings::default();
        settings.read_startup(&[("options".to_owned(), options.to_owned())]);
        assert_eq!(in_ms(settings), [Some(2_000), Some(3_000)]);
    }

    #[test]
    fn reads_the_settings_of_mysql() {
        let cases = [
            ("SET NAMES utf8, @@session.lock_wait_timeout := 0", "t"),
            ("SET SESSION transaction_isolation = 'REPEATABLE-READ'", "k"),
            ("SET tx_isolation = @level", "kx"),
            (
                "/*!50000 SET TRANSACTION ISOLATION LEVEL READ UNCOMMITTED */",
                "x",
            ),
            ("SET STATEMENT max_statement_time = 1 FOR SELECT 1", "t"),
            ("SELECT /*+ SET_VAR(lock_wait_timeout = 1) */ 1", "t"),
            ("SELECT GET_LOCK('a', 1)", "t"),
        ];
        check(Dialect::MySql, &cases);
    }
}
