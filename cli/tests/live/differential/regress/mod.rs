//! Runs files of PostgreSQL's regression suite on `rowlock serve` and on the server, statement by
//! statement. `docs/reference/compatibility.md` defines the outcomes.
//!
//! | Variable | Meaning |
//! | --- | --- |
//! | `ROWLOCK_REGRESS_SUITE` | The directory with `sql` and `data`. Without it, there is no test |
//! | `ROWLOCK_REGRESS_FILES` | The names of the files, instead of [`FILES`] |
//! | `ROWLOCK_BIN` | Another build of the command, to compare two versions |
//!
//! The outcome of every statement is written to `target/tmp/regress/NAME.txt`.

mod client;
mod divergence;
mod script;
mod unspecified;

use std::fmt::Write as _;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use libtest_mimic::{Failed, Trial};
use rowlock_real::server::PostgresServer;
use rowlock_real::{Sandbox, private_directory};

use super::report::Difference;
use client::{Client, Reply, Status};
use divergence::{Cause, Divergence, Origin};
use script::{Query, Script, names, outer_words, target};
use unspecified::{end_of_order, is_valid_order, sorted, varies};

/// The files whose results are published.
const FILES: &str = "select join insert_conflict update with jsonb arrays window plpgsql \
    timestamptz foreign_key triggers transactions";

/// The largest acceptable share of wrong errors, in percent of all statements.
const MAX_WRONG_ERRORS: usize = 1;

/// The limits of one statement on the simulator, which has only nested loop joins.
const LIMITS: [&str; 4] = ["--statement-timeout", "2s", "--max-memory", "1G"];

/// The number of characters of a result that are shown.
const MAX_SHOWN: usize = 600;

/// The outcome of a statement. The order is that of the columns of the table.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Outcome {
    Equal,
    Nondeterministic,
    Unsupported,
    AfterUnsupported,
    WrongError,
    WrongResult,
    Panic,
}

const HEADER: &str = "\
| File | Statements | Equal | Nondeterministic | Unsupported | After unsupported | Wrong error | Wrong result | Panic |
|---|--:|--:|--:|--:|--:|--:|--:|--:|
";

/// The number of statements with each outcome.
type Counts = [usize; 7];

/// A running `rowlock serve`.
struct Simulator(Child);

impl Simulator {
    fn start(directory: &Path) -> Result<Simulator, Failed> {
        let program = std::env::var_os("ROWLOCK_BIN");
        let mut command = Command::new(program.unwrap_or(env!("CARGO_BIN_EXE_rowlock").into()));
        command.args(["serve", "--on", "sim:postgres:15"]);
        command.args(LIMITS).arg("--socket").arg(directory);
        let mut child = Simulator(
            command
                .stdout(Stdio::piped())
                .stderr(Stdio::null())
                .spawn()?,
        );
        // It prints its URL when it is ready.
        let output = child.0.stdout.as_mut().ok_or("no output")?;
        BufReader::new(output).read_line(&mut String::new())?;
        Ok(child)
    }
}

impl Drop for Simulator {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// One session on each side.
struct Comparison {
    real: Client,
    simulated: Client,
    divergence: Divergence,
    /// One entry per statement.
    log: String,
}

/// Returns whether the simulator says that it cannot execute the statement. A client recognizes its
/// own errors by their prefix.
fn is_unsupported(reply: &Reply) -> bool {
    reply.error.as_ref().is_some_and(|error| {
        ["0A000", "57014"].contains(&&*error.code) && error.message.starts_with("rowlock: ")
    })
}

/// Formats a reply as one line, starting at the first row that `other` does not have.
fn describe(reply: &Reply, other: &Reply) -> String {
    let mut text = String::new();
    for (index, result) in reply.completions.iter().enumerate() {
        let others = other.completions.get(index).map(|c| sorted(&c.rows));
        let others = others.unwrap_or_default();
        let is_new = |row: &client::Row| others.binary_search(&row).is_err();
        let skipped = result.rows.iter().position(is_new).unwrap_or(0);
        let _ = write!(
            text,
            "{} {:?} from row {skipped}:",
            result.tag, result.columns
        );
        for row in result.rows.iter().skip(skipped).take(MAX_SHOWN) {
            let values: Vec<_> = row.iter().map(|v| v.as_deref().unwrap_or("NULL")).collect();
            let _ = write!(text, " ({})", values.join("|"));
        }
    }
    if let Some(error) = &reply.error {
        text = format!("{} {} {text}", error.code, error.message);
    }
    text.chars().take(MAX_SHOWN).collect()
}

impl Comparison {
    fn reconnect(&mut self) -> Result<(), Failed> {
        // A backend drops its temporary tables only some time after its client has left.
        self.real.query("ROLLBACK", "");
        self.real.query("DISCARD ALL", "");
        self.real.reconnect()?;
        self.simulated.reconnect()?;
        self.divergence.reconnect(&mut self.real)
    }

    fn is_equal(&mut self, sql: &str, real: &Reply, simulated: &Reply) -> bool {
        let mut pairs = real.completions.iter().zip(&simulated.completions);
        real.code() == simulated.code()
            && real.completions.len() == simulated.completions.len()
            && pairs.all(|(real, simulated)| {
                let is_permutation = || {
                    (&real.tag, &real.columns) == (&simulated.tag, &simulated.columns)
                        && sorted(&real.rows) == sorted(&simulated.rows)
                };
                real == simulated
                    || (is_permutation() && is_valid_order(&mut self.real, sql, simulated))
            })
    }

    /// Returns whether two results of a query differ only in what SQL leaves open.
    fn is_nondeterministic(&mut self, sql: &str, real: &Reply, simulated: &Reply) -> bool {
        let ([one], [other]) = (&real.completions[..], &simulated.completions[..]) else {
            return false;
        };
        let is_misordered = end_of_order(sql).is_some() && sorted(&one.rows) == sorted(&other.rows);
        one.tag.starts_with("SELECT")
            && (&one.tag, &one.columns) == (&other.tag, &other.columns)
            && !is_misordered
            && varies(&mut self.real, sql, &self.divergence.reach(sql))
    }

    /// Returns the outcome of a statement, and the origin of the difference that it has or may hide.
    fn classify(
        &mut self,
        query: &Query,
        real: &Reply,
        simulated: &Reply,
    ) -> (Outcome, Option<Origin>) {
        let earlier = self.divergence.origin(&query.sql);
        let own = |cause| Some((cause, query.line));
        if is_unsupported(simulated) {
            return (Outcome::Unsupported, own(Cause::Unsupported));
        }
        if simulated.status == Status::Disconnected && real.status != Status::Disconnected {
            return (Outcome::Panic, own(Cause::WrongResult));
        }
        if self.is_equal(&query.sql, real, simulated) {
            return (Outcome::Equal, earlier);
        }
        match earlier {
            Some((Cause::Unsupported, _)) => (Outcome::AfterUnsupported, earlier),
            Some((Cause::WrongError, _)) => (Outcome::WrongError, earlier),
            _ if simulated.error.is_some() => {
                (Outcome::WrongError, earlier.or(own(Cause::WrongError)))
            }
            _ if self.is_nondeterministic(&query.sql, real, simulated) => {
                (Outcome::Nondeterministic, None)
            }
            _ => (Outcome::WrongResult, earlier.or(own(Cause::WrongResult))),
        }
    }

    /// Runs a query on both sides, and returns its outcome and the server's reply.
    fn run(&mut self, file: &str, query: &Query) -> Result<(Outcome, Reply), Failed> {
        if query.reconnects {
            self.reconnect()?;
        }
        let simulated = self.simulated.query(&query.sql, &query.input);
        // A setting could explain any later difference, so the server does not get one that the
        // simulator has refused.
        let is_setting = outer_words(&query.sql)
            .first()
            .is_some_and(|(_, w)| w == "set");
        let is_withheld =
            is_setting && is_unsupported(&simulated) && self.real.status == Status::Idle;
        let real = if is_withheld {
            Reply::default()
        } else {
            self.real.query(&query.sql, &query.input)
        };
        let (outcome, origin) = self.classify(query, &real, &simulated);
        let after = origin.filter(|(_, line)| *line != query.line && outcome != Outcome::Equal);
        let after = after.map(|(_, line)| format!(" after line {line}"));
        let heading = format!(
            "{file}:{} {outcome:?}{}\n",
            query.line,
            after.unwrap_or_default()
        );
        self.log += &heading;
        if outcome != Outcome::Equal {
            let one = describe(&real, &simulated);
            let other = describe(&simulated, &real);
            let entry = Difference::new(&query.sql, &one, &other).entry("  statement");
            self.log += &entry;
            if matches!(
                outcome,
                Outcome::WrongError | Outcome::WrongResult | Outcome::Panic
            ) {
                println!("{heading}{entry}");
            }
        }
        if real.status != Status::Disconnected {
            let replies = (&real, &simulated);
            let is_equal = outcome == Outcome::Equal;
            self.divergence
                .record(&mut self.real, &query.sql, replies, origin, is_equal)?;
        }
        if [real.status, simulated.status].contains(&Status::Disconnected) {
            self.reconnect()?;
        }
        Ok((outcome, real))
    }
}

/// Returns the statements of the suite's setup for the objects that `text` needs.
fn setup_for(suite: &Path, text: &str) -> Result<Vec<Query>, Failed> {
    let setup = std::fs::read_to_string(suite.join("sql/test_setup.sql"))?;
    let mut queries: Vec<Query> = Script::new(&setup, suite).collect();
    let mut needed = names(text);
    queries.reverse();
    queries.retain(|query| {
        let is_needed = target(&query.sql).is_some_and(|name| needed.contains(&name));
        needed.extend(names(&query.sql).into_iter().filter(|_| is_needed));
        is_needed
    });
    queries.reverse();
    Ok(queries)
}

/// Runs one file on new servers. The statements of the setup are not counted.
fn compare(suite: &Path, name: &str) -> Result<Counts, Failed> {
    let path = suite.join(format!("sql/{name}.sql"));
    let text = std::fs::read(&path).map_err(|error| format!("{}: {error}", path.display()))?;
    let text = String::from_utf8_lossy(&text);
    // The simulator models a superuser.
    let server = PostgresServer::start_with(Some("15"), Sandbox::Off)?;
    let directory = private_directory("regress")?;
    let _simulator = Simulator::start(directory.path())?;
    let mut real = Client::connect(server.directory())?;
    let mut comparison = Comparison {
        divergence: Divergence::new(&mut real)?,
        simulated: Client::connect(directory.path())?,
        real,
        log: String::new(),
    };
    for query in setup_for(suite, &text)? {
        comparison.run("test_setup", &query)?;
    }
    let mut counts = Counts::default();
    let mut script = Script::new(&text, suite);
    while let Some(query) = script.next() {
        let located = |error: Failed| format!("{name}:{}: {error:?}", query.line);
        let (outcome, reply) = comparison.run(name, &query).map_err(located)?;
        counts[outcome as usize] += 1;
        script.store(&query, &reply);
    }
    let logs = Path::new(env!("CARGO_TARGET_TMPDIR")).join("regress");
    std::fs::create_dir_all(&logs)?;
    std::fs::write(logs.join(format!("{name}.txt")), comparison.log)?;
    Ok(counts)
}

fn table_row(name: &str, counts: Counts) -> String {
    let cells = counts.map(|count| count.to_string()).join(" | ");
    format!("| {name} | {} | {cells} |\n", counts.iter().sum::<usize>())
}

/// Replaces the table in `docs/reference/compatibility.md`.
fn publish(table: &str) -> Result<(), Failed> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/compatibility.md");
    let text = std::fs::read_to_string(&path)?;
    let (before, old) = text.split_once(HEADER).ok_or("the guide has no table")?;
    let (_, after) = old.split_once("\n\n").ok_or("the table has no end")?;
    Ok(std::fs::write(path, format!("{before}{table}\n{after}"))?)
}

fn run(suite: &Path) -> Result<(), Failed> {
    let requested = std::env::var("ROWLOCK_REGRESS_FILES").ok();
    let mut table = HEADER.to_owned();
    let mut total = Counts::default();
    for name in requested.as_deref().unwrap_or(FILES).split_whitespace() {
        let counts = compare(suite, name)?;
        table += &table_row(&format!("`{name}`"), counts);
        total = std::array::from_fn(|outcome| total[outcome] + counts[outcome]);
    }
    table += &table_row("Total", total);
    println!("{table}");
    if requested.is_none() && std::env::var_os("UPDATE_GOLDENFILES").is_some_and(|v| v == "1") {
        publish(&table)?;
    }
    let [.., wrong_errors, wrong_results, panics] = total;
    let allowed = total.iter().sum::<usize>() * MAX_WRONG_ERRORS / 100;
    if panics + wrong_results == 0 && wrong_errors <= allowed {
        Ok(())
    } else {
        Err(format!(
            "{panics} panics, {wrong_results} wrong results, and {wrong_errors} wrong errors of \
             which {allowed} are allowed"
        )
        .into())
    }
}

/// Returns the test, if the suite has been fetched for it.
pub(super) fn trial() -> Option<Trial> {
    let suite = PathBuf::from(std::env::var_os("ROWLOCK_REGRESS_SUITE")?);
    Some(Trial::test("differential::regress", move || run(&suite)))
}
