//! The builder of a check, and its assertions.

use std::backtrace::Backtrace;
use std::ffi::OsStr;
use std::panic::Location;
use std::path::Path;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::harness::{self, test_name};
use crate::outcome::{Error, Expectation, Outcome, Verdict};
use crate::scenario::{Scenario, Table, Value};
use crate::{Database, Function, Identity, command, process};

/// The default budget, in steps, of the assertions that a partial result cannot satisfy. It is ten
/// times that of the command.
const ASSERTION_BUDGET: u32 = 200_000;

/// Begins a check on a simulated PostgreSQL.
pub fn postgres() -> Explorer {
    Explorer::new("postgres")
}

/// Begins a check on a simulated MySQL.
pub fn mysql() -> Explorer {
    Explorer::new("mysql")
}

/// Begins a check on a simulated MariaDB.
pub fn mariadb() -> Explorer {
    Explorer::new("mariadb")
}

/// Begins a check on a temporary SQLite file, which each client opens with its own SQLite library.
///
/// Pass [`Database::url`] to sqlx or Diesel, and [`Database::path`] to rusqlite.
pub fn sqlite() -> Explorer {
    Explorer::new("sqlite")
}

/// A check: the initial state of a database, its clients, the permitted faults, and the properties.
///
/// [`postgres`], [`mysql`], [`mariadb`] and [`sqlite`] create one. Nothing runs until you call
/// [`check`](Self::check) or an assertion, which also report any mistake in the earlier calls.
#[derive(Clone)]
#[must_use = "nothing is checked until you call `assert_holds`, another assertion, or `check`"]
pub struct Explorer {
    scenario: Scenario,
    server: Option<String>,
    confirms: bool,
    options: Vec<String>,
    /// The first mistake in the calls so far.
    mistake: Option<String>,
}

/// Omits all fields, because a URL, an option or the value of a client can contain a password.
impl std::fmt::Debug for Explorer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Explorer").finish_non_exhaustive()
    }
}

impl Explorer {
    fn new(database: &str) -> Explorer {
        let mut scenario = Scenario::default();
        scenario
            .keys
            .set("title", test_name().as_deref().unwrap_or("test"));
        scenario.keys.set("databases", vec![database.to_owned()]);
        Explorer {
            scenario,
            server: None,
            confirms: false,
            options: Vec::new(),
            mistake: None,
        }
    }

    /// Selects a version of the simulator, or a real server, of the same database product.
    ///
    /// | `server` | Meaning |
    /// | --- | --- |
    /// | `"sim:postgres:16"` | The simulator of that version |
    /// | `"postgres"`, `"mysql"`, `"mariadb"` | A temporary real server, which must be installed |
    /// | A URL | A database that is marked as disposable, and **loses all its data** |
    ///
    /// If the variable `ROWLOCK_POSTGRES_URL` is set, `"postgres"` selects that URL instead.
    ///
    /// A real server supports all SQL, but Rowlock cannot interrupt a statement there, so `holds`
    /// covers less than on the simulator. Timeouts and leases expire only in the episodes of workers
    /// on a temporary PostgreSQL, whose clock Rowlock sets.
    pub fn on(mut self, server: impl Into<String>) -> Explorer {
        self.server = Some(server.into());
        self
    }

    /// Sets the default isolation level of the server, such as `"repeatable read"`.
    pub fn isolation(mut self, level: &str) -> Explorer {
        self.scenario
            .keys
            .set("isolation", vec![level.to_lowercase()]);
        self
    }

    /// Adds SQL to the setup, which creates the initial state. Give the SQL as text, or as the path of
    /// a file or a directory of migrations. A value is a path if it is one word, ends with `.sql`, or
    /// starts with `.` or `/`.
    ///
    /// The parts of the setup run in the order of the calls to this method,
    /// [`setup_file`](Self::setup_file) and [`setup_with`](Self::setup_with).
    pub fn setup(self, sql: impl AsRef<str>) -> Explorer {
        let sql = sql.as_ref();
        let key = if is_path(sql) { "file" } else { "sql" };
        self.add_setup(Table::default().with(key, sql))
    }

    /// Adds an SQL file, or a directory of migrations such as sqlx's, to the setup.
    ///
    /// A relative path starts at the current directory, which under `cargo test` is the root of the
    /// package.
    pub fn setup_file(mut self, path: impl AsRef<Path>) -> Explorer {
        let path = self.accept(text(path.as_ref().as_os_str()));
        self.add_setup(Table::default().with("file", &*path))
    }

    /// Adds a closure to the setup, typically to run migrations. The check fails if the closure does.
    ///
    /// Like a [`client`](Self::client), the closure runs in a process of its own and cannot capture
    /// variables.
    ///
    /// ```no_run
    /// # async fn migrate(_: &str) -> std::io::Result<()> { Ok(()) }
    /// # let _ =
    /// rowlock::postgres()
    ///     .setup_with(|db| async move { migrate(db.url()).await })
    ///     .setup("INSERT INTO job (id) VALUES (1), (2)")
    /// # ;
    /// ```
    pub fn setup_with<F, R, Kind>(mut self, function: F) -> Explorer
    where
        F: FnOnce(Database) -> R + Function<R, Kind>,
    {
        let command = self.accept(process::without_value(function));
        self.add_setup(Table::default().with("command", command))
    }

    /// Adds a client, which runs the closure in a process of its own.
    ///
    /// `name` identifies the client in reports. It consists of letters, digits, `_` and `-`, and
    /// begins with a letter. The closure may be asynchronous or blocking; see [`Function`].
    ///
    /// The closure cannot capture variables, because it does not share the memory of the test. To
    /// pass a value, use [`client_with`](Self::client_with). To count the calls of a mock, use
    /// [`report`](crate::report). This does not compile:
    ///
    /// ```compile_fail,E0080
    /// use std::sync::Arc;
    /// use std::sync::atomic::{AtomicU32, Ordering};
    ///
    /// let sent = Arc::new(AtomicU32::new(0));
    /// let _ = rowlock::postgres().client("mailer", move |_| async move {
    ///     sent.fetch_add(1, Ordering::SeqCst);
    /// });
    /// ```
    pub fn client<F, R, Kind>(self, name: &str, function: F) -> Explorer
    where
        F: FnOnce(Database) -> R + Function<R, Kind>,
    {
        self.add_process(name, process::without_value(function))
    }

    /// Like [`client`](Self::client), but also passes a copy of `value` to the closure.
    ///
    /// The value travels as JSON on the command line of the process, so it must be smaller than
    /// 128 KiB. Pass a `String` in place of a `&str`, and a tuple for several values.
    ///
    /// ```no_run
    /// # async fn withdraw(_: &str, _: i64) -> std::io::Result<()> { Ok(()) }
    /// let mut check = rowlock::postgres();
    /// for (name, amount) in [("rent", 70), ("food", 50)] {
    ///     check = check.client_with(name, amount, |db, amount| async move {
    ///         withdraw(db.url(), amount).await
    ///     });
    /// }
    /// ```
    pub fn client_with<V, F, R, Kind>(self, name: &str, value: V, function: F) -> Explorer
    where
        V: Serialize + DeserializeOwned,
        F: FnOnce(Database, V) -> R + Function<R, Kind>,
    {
        self.add_process(name, process::with_value(&value, function))
    }

    /// Like [`client`](Self::client), but also tells the closure the name and the number of its process,
    /// for example to store as the owner of a lease.
    ///
    /// These processes are not interchangeable, so their check needs more runs than that of a `client`.
    ///
    /// ```no_run
    /// # async fn work(_: &str, _: &str) -> std::io::Result<()> { Ok(()) }
    /// # let _ =
    /// rowlock::postgres()
    ///     .numbered_client("worker", |db, me| async move { work(db.url(), me.name()).await })
    ///     .count(2)
    /// # ;
    /// ```
    pub fn numbered_client<F, R, Kind>(mut self, name: &str, function: F) -> Explorer
    where
        F: FnOnce(Database, Identity) -> R + Function<R, Kind>,
    {
        self.scenario.numbered.push(self.scenario.processes.len());
        self.add_process(name, process::with_identity(function))
    }

    /// Adds a client that runs a program, in any language. `words` are the program and its arguments.
    ///
    /// The program finds the database in the environment variable `DATABASE_URL`. For a binary of
    /// your own package, write `.command("worker", [env!("CARGO_BIN_EXE_worker")])`.
    pub fn command(
        self,
        name: &str,
        words: impl IntoIterator<Item = impl AsRef<OsStr>>,
    ) -> Explorer {
        let words = words.into_iter().map(|word| text(word.as_ref()));
        self.add_process(name, words.collect())
    }

    /// Sets the number of identical processes of the client that was added last. The default is 1.
    ///
    /// With a count of 2, the processes of the client `worker` are `worker-1` and `worker-2`.
    pub fn count(self, count: u32) -> Explorer {
        self.change_last_client("count", |client| client.set("count", count))
    }

    /// Lets the client that was added last return an error, panic, or exit unsuccessfully.
    ///
    /// Without this, such a failure violates the built-in property `failed`.
    pub fn may_fail(self) -> Explorer {
        self.change_last_client("may_fail", |client| client.set("may_fail", true))
    }

    /// Lets the client that was added last connect to other services, each given as `HOST:PORT` or as
    /// a URL. Plain HTTP calls to a loopback address are explored like statements.
    ///
    /// By default, a client can reach only the database of the check.
    pub fn allow_services(
        self,
        addresses: impl IntoIterator<Item = impl Into<String>>,
    ) -> Explorer {
        self.add_services("allow_services", addresses)
    }

    /// Like [`allow_services`](Self::allow_services), for services that do not affect the result, such
    /// as a collector of metrics.
    pub fn trust_services(
        self,
        addresses: impl IntoIterator<Item = impl Into<String>>,
    ) -> Explorer {
        self.add_services("trust_services", addresses)
    }

    /// Sets the SQL script that adds a job for [workers](crate#workers-that-never-exit). Rowlock
    /// replaces `{n}` in it by the number of the job, from 1.
    pub fn enqueue(mut self, sql: impl AsRef<str>) -> Explorer {
        self.require_no_enqueue();
        self.scenario.keys.set("enqueue", sql.as_ref());
        self
    }

    /// Like [`enqueue`](Self::enqueue), but adds each job with a closure, which gets the number of the
    /// job, from 1. It runs in a new process for each job, and cannot capture variables.
    pub fn enqueue_with<F, R, Kind>(mut self, function: F) -> Explorer
    where
        F: FnOnce(Database, i64) -> R + Function<R, Kind>,
    {
        self.require_no_enqueue();
        // The command replaces the placeholder with a number, which is valid JSON.
        let command = self.accept(process::with_json("{n}".to_owned(), function));
        self.scenario.keys.set("enqueue_command", command);
        self
    }

    /// Requires the contract of a job queue: no job is lost, and only a fault repeats one. The report
    /// has a row for each kind of fault, and all kinds are injected unless you call
    /// [`faults`](Self::faults).
    ///
    /// `pattern` is the line that a worker [reports](crate::report) for each job that
    /// [`enqueue`](Self::enqueue) adds, such as `"job {n} handled"`. The two properties are named
    /// `no job is lost` and `only a fault repeats a job`.
    pub fn handled(mut self, pattern: &str) -> Explorer {
        self.scenario.keys.set("handled", pattern);
        self
    }

    /// Requires that the query returns no row in any committed state.
    pub fn never(self, name: &str, sql: impl AsRef<str>) -> Explorer {
        self.add_property("never", named(name).with("sql", sql.as_ref()))
    }

    /// Requires that the query returns no row once all clients have finished or crashed.
    pub fn at_end(self, name: &str, sql: impl AsRef<str>) -> Explorer {
        self.add_property("at_end", named(name).with("sql", sql.as_ref()))
    }

    /// Requires that the query returns a row in at least one state of one run. Otherwise the verdict
    /// is [`Vacuous`](Verdict::Vacuous).
    ///
    /// Use this to show that the check reaches the situation that it is meant to cover, such as a job
    /// that is claimed a second time.
    pub fn sometimes(self, name: &str, sql: impl AsRef<str>) -> Explorer {
        self.add_property("sometimes", named(name).with("sql", sql.as_ref()))
    }

    /// Requires that no line that matches `pattern` is ever [reported](crate::report). In the pattern,
    /// `*` stands for any word, as in `"account * overdrawn"`.
    pub fn never_reports(self, name: &str, pattern: &str) -> Explorer {
        let property = named(name).with("report", pattern);
        self.add_property("never", property.with("at_most", 0))
    }

    /// Requires that no line that matches `pattern` is [reported](crate::report) twice in a run.
    ///
    /// In the pattern, `*` stands for any word. With `"mail * sent"`, a run may report `mail 1 sent` and
    /// `mail 2 sent`, but not `mail 1 sent` twice.
    pub fn at_most_once(self, name: &str, pattern: &str) -> Explorer {
        let property = named(name).with("report", pattern);
        self.add_property(
            "never",
            property.with("per", "report.line").with("at_most", 1),
        )
    }

    /// Requires that a line that matches `pattern` has been [reported](crate::report) by the end of
    /// each run. In the pattern, `*` stands for any word.
    ///
    /// With [`enqueue`](Self::enqueue), a pattern such as `"job {n} handled"` requires a line for each
    /// job.
    pub fn at_least_once(self, name: &str, pattern: &str) -> Explorer {
        let property = named(name).with("report", pattern);
        self.add_property("at_end", property.with("at_least", 1))
    }

    /// Accepts clients that never conflict, as in a check of one client under faults. Without this,
    /// the verdict for such clients is [`Vacuous`](Verdict::Vacuous), since the absence of
    /// conflicts usually means a mistake in the setup.
    pub fn allow_no_contention(mut self) -> Explorer {
        self.scenario.keys.set("allow_no_contention", true);
        self
    }

    /// Connects the clients through a transaction pooler like PgBouncer, which has this number of
    /// connections to PostgreSQL, at most 8. The default is 0, which connects them directly.
    ///
    /// Each transaction may get any free connection, with the advisory locks and the settings that other
    /// clients have left on it. The setup and the properties bypass the pooler.
    pub fn pooler(mut self, connections: u32) -> Explorer {
        self.scenario.keys.set("pooler", connections);
        self
    }

    /// Sets the faults to inject, as a list such as `"delay,crash=2"`, or `"none"`. The default is
    /// `"delay"`, or every kind after [`handled`](Self::handled).
    ///
    /// | Kind | Meaning |
    /// | --- | --- |
    /// | `delay` | A process pauses or a reply is slow, so that a lease expires or a timeout fires |
    /// | `crash` | A process ends at once, without cleaning up |
    /// | `drop` | A connection breaks during a statement, which may or may not have taken effect |
    /// | `kill` | The server terminates a session, and its process keeps running |
    /// | `outage` | The database ends all connections of a process, and refuses new ones for a while |
    /// | `shutdown` | A process gets `SIGTERM`, which completes `db.idle()`, and is killed 30 seconds later |
    /// | `error` | [`try_report`](crate::try_report) fails for the line of [`handled`](Self::handled) |
    ///
    /// A number is the maximum for one run, and is 1 if it is left out. For `delay` without a number,
    /// Rowlock also tries more delays if that is cheap.
    pub fn faults(mut self, list: &str) -> Explorer {
        self.scenario.bounds.set("faults", list);
        self
    }

    /// Limits the work of the check. A step is one reply or timer that a client gets, and the start of
    /// a client counts as several. If the budget does not cover all orders of statements, the best
    /// possible verdict is [`NoViolation`](Verdict::NoViolation).
    ///
    /// The default is 200,000 for [`assert_holds`](Self::assert_holds) and
    /// [`assert_violated`](Self::assert_violated), and otherwise 20,000, or 30,000 with `handled` or all kinds of faults.
    pub fn budget(mut self, steps: u32) -> Explorer {
        self.scenario.keys.set("budget", steps);
        self
    }

    /// Removes the [budget](Self::budget), so that the search of all orders takes as long as it needs.
    pub fn unlimited_budget(mut self) -> Explorer {
        self.scenario.keys.set("budget", "unlimited");
        self
    }

    /// Limits the length of a [delay](Self::faults), rounded up to a millisecond. The default is one
    /// hour.
    pub fn max_delay(mut self, duration: Duration) -> Explorer {
        let text = format!("{}ms", duration.as_nanos().div_ceil(1_000_000));
        self.scenario.bounds.set("max_delay", &*text);
        self
    }

    /// Also replays a counterexample, the run that violates a property, on a temporary real server,
    /// which must be installed. If the variable `ROWLOCK_POSTGRES_URL` is set, a check on
    /// PostgreSQL uses that disposable database instead.
    ///
    /// [`Outcome::confirmation`] has the answer, and [`assert_violated`](Self::assert_violated) fails
    /// unless the server shows the violation too. A violation that was found on a real server needs no
    /// confirmation, and gets none.
    pub fn confirm(mut self) -> Explorer {
        self.confirms = true;
        self
    }

    /// Passes further options to `rowlock check`, such as `["--max-time", "5min"]` or `["--verbose"]`.
    /// `rowlock check --help` lists them. To add options for one run only, put them into the variable
    /// `ROWLOCK_OPTIONS` instead.
    ///
    /// With `--update-baseline`, the check writes the baseline and then returns an error, because it
    /// has accepted all its findings.
    pub fn options(mut self, options: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Explorer {
        for option in options {
            let option = self.accept(text(option.as_ref()));
            self.options.push(option);
        }
        self
    }

    /// Explores the runs, and returns the result, whatever its verdict.
    ///
    /// This blocks the calling thread, but needs no runtime, so an asynchronous test can call it too.
    ///
    /// # Errors
    ///
    /// Fails if the check could not be run. For example, the `rowlock` command is missing or out of
    /// date, the setup has failed, or a property has invalid SQL.
    #[track_caller]
    pub fn check(&self) -> Result<Outcome, Error> {
        let outcome = self.check_expecting(None)?;
        if harness::has_added_options() {
            harness::show(&outcome);
        }
        Ok(outcome)
    }

    /// Returns the scenario with the budget that suits `expectation`.
    fn scenario_for(&self, expectation: Option<Expectation<'_>>) -> Scenario {
        let mut scenario = self.scenario.clone();
        let accepts_partial_result = matches!(expectation, None | Some(Expectation::NoViolation));
        if !accepts_partial_result && !scenario.keys.has("budget") {
            scenario.keys.set("budget", ASSERTION_BUDGET);
        }
        if matches!(expectation, Some(Expectation::Holds)) {
            scenario.keys.set("search_first", true);
        }
        scenario
    }

    #[track_caller]
    fn check_expecting(&self, expectation: Option<Expectation<'_>>) -> Result<Outcome, Error> {
        if let Some(mistake) = &self.mistake {
            return Err(Error::new(mistake));
        }
        if self.scenario.processes.is_empty() {
            return Err(Error::new("there is nothing to check; add a `client`"));
        }
        let mut options = self.options.clone();
        options.extend(self.server.iter().map(|server| format!("--on={server}")));
        options.extend(self.confirms.then(|| "--confirm".to_owned()));
        options.extend(harness::identify_next_check(Location::caller()));
        let expects_pass = matches!(
            expectation,
            Some(Expectation::Holds | Expectation::NoViolation)
        );
        options.extend(expects_pass.then(|| "--expects=pass".to_owned()));
        let expects_violation = matches!(expectation, Some(Expectation::Violated { .. }));
        let scenario = self.scenario_for(expectation).to_string();
        let mut outcome = command::check(&scenario, &options, expects_violation)?;
        if options.iter().any(|option| option == "--update-baseline") {
            return Err(Error::new(format!(
                "`--update-baseline` accepts every finding, so this check has no verdict; review \
                 the baseline, and remove the option\n\n{outcome}"
            )));
        }
        if outcome.lacks_lines() && !has_debug_information(Location::caller()) {
            outcome.explain_missing_lines();
        }
        outcome.explain_replay(test_name().as_deref());
        Ok(outcome)
    }

    /// Runs the check, and asserts that every run within the bounds satisfies the properties.
    /// Prints the verdict with the bounds that it covers, and returns the result.
    ///
    /// # Panics
    ///
    /// Panics with the report unless the verdict is [`Holds`](Verdict::Holds). An
    /// inconclusive result fails too. So does a search that the [budget](Self::budget) has ended;
    /// use [`assert_no_violation`](Self::assert_no_violation) to accept that.
    #[track_caller]
    pub fn assert_holds(&self) -> Outcome {
        self.assert(Expectation::Holds)
    }

    /// Like [`assert_holds`](Self::assert_holds), but also accepts a check that has covered only
    /// some of the runs, as for [workers that never exit](crate#workers-that-never-exit). It then
    /// prints what was covered, even if the test harness captures the output of the test.
    ///
    /// # Panics
    ///
    /// Panics with the report unless the verdict is [`Holds`](Verdict::Holds) or
    /// [`NoViolation`](Verdict::NoViolation).
    #[track_caller]
    pub fn assert_no_violation(&self) -> Outcome {
        self.assert(Expectation::NoViolation)
    }

    /// Runs the check, and asserts that some run violates the property `name`. Prints that run, and
    /// returns the result.
    ///
    /// Use this on a version of the code that is known to be wrong, to show that the check can fail.
    /// It does not look for a fix, unless `ROWLOCK_FIXES` or the option `--fixes` asks for one.
    ///
    /// # Panics
    ///
    /// Panics with the report if no violation is found, or if the one that is found is of another
    /// property. After [`confirm`](Self::confirm), also panics if the real server does not show the
    /// violation.
    #[track_caller]
    pub fn assert_violated(&self, name: &str) -> Outcome {
        self.assert(Expectation::Violated {
            property: name,
            must_be_confirmed: self.confirms,
        })
    }

    #[track_caller]
    fn assert(&self, expectation: Expectation<'_>) -> Outcome {
        let outcome = match self.check_expecting(Some(expectation)) {
            Ok(outcome) => outcome,
            Err(error) => panic!("{error}"),
        };
        if let Some(complaint) = expectation.complaint(&outcome) {
            let advice = outcome.advice(self.scenario.first_label(), test_name().as_deref());
            panic!("{complaint}\n\n{outcome}\n{advice}");
        }
        if outcome.verdict == Verdict::NoViolation || harness::has_added_options() {
            harness::show(&outcome);
        } else {
            println!("{outcome}");
        }
        outcome
    }

    /// Returns the value of `result`. If it is an error, stores it for `check` to report, and
    /// returns a default value, so that the builder methods need not return a `Result`.
    fn accept<T: Default>(&mut self, result: Result<T, String>) -> T {
        result.unwrap_or_else(|mistake| {
            self.mistake.get_or_insert(mistake);
            T::default()
        })
    }

    fn require_no_enqueue(&mut self) {
        let keys = &self.scenario.keys;
        if keys.has("enqueue") || keys.has("enqueue_command") {
            let mistake = "a check can have only one call of `enqueue` or `enqueue_with`";
            self.mistake.get_or_insert(mistake.to_owned());
        }
    }

    fn add_setup(mut self, step: Table) -> Explorer {
        self.scenario.setup_steps.push(step);
        self
    }

    fn add_process(mut self, name: &str, command: Result<Vec<String>, String>) -> Explorer {
        let process = named(name).with("command", self.accept(command));
        self.scenario.processes.push(process);
        self
    }

    fn add_services(
        self,
        key: &'static str,
        addresses: impl IntoIterator<Item = impl Into<String>>,
    ) -> Explorer {
        self.change_last_client(key, |client| {
            let mut list = match client.get(key) {
                Some(Value::List(earlier)) => earlier.clone(),
                _ => Vec::new(),
            };
            list.extend(
                addresses
                    .into_iter()
                    .map(|address| Value::Text(address.into())),
            );
            client.set(key, Value::List(list));
        })
    }

    fn change_last_client(mut self, method: &str, change: impl FnOnce(&mut Table)) -> Explorer {
        match self.scenario.processes.last_mut() {
            Some(client) => change(client),
            None => {
                let mistake = format!("`{method}` must follow the client that it applies to");
                self.mistake.get_or_insert(mistake);
            }
        }
        self
    }

    fn add_property(mut self, kind: &'static str, property: Table) -> Explorer {
        self.scenario.properties.push((kind, property));
        self
    }
}

/// Returns whether the code at `place`, which must be one of the callers, has line numbers.
fn has_debug_information(place: &Location<'_>) -> bool {
    format!("{:#}", Backtrace::force_capture()).contains(&format!("{}:", place.file()))
}

fn named(name: &str) -> Table {
    Table::default().with("name", name)
}

fn text(word: &OsStr) -> Result<String, String> {
    let text = word.to_str().map(str::to_owned);
    text.ok_or_else(|| format!("{word:?} is not UTF-8"))
}

/// Returns whether a value of [`Explorer::setup`] is a path, by the rule of `rowlock run --setup`.
fn is_path(value: &str) -> bool {
    let starts_as_path = value.starts_with(['.', '/']) && !value.starts_with("/*");
    let has_extension = value.to_ascii_lowercase().ends_with(".sql");
    let is_name = !value.contains(char::is_whitespace) || has_extension;
    let is_one_line = !value.is_empty() && !value.contains('\n');
    is_one_line && (starts_as_path || is_name && !value.contains(';'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_assertion_raises_only_the_default_budget() {
        let text = |check: Explorer, wanted| check.scenario_for(Some(wanted)).to_string();
        let holds = text(postgres(), Expectation::Holds);
        assert!(holds.contains("budget = 200000\nsearch_first = true\n"));
        assert!(text(postgres().budget(7), Expectation::Holds).contains("budget = 7\n"));
        let partial = text(postgres(), Expectation::NoViolation);
        assert!(!partial.contains("budget =") && !partial.contains("search_first"));
    }

    #[test]
    fn the_contract_of_a_queue_replaces_the_default_checks() {
        let check = postgres().handled("job {n} handled");
        assert!(!check.scenario.to_string().contains("no race"));
    }
}
