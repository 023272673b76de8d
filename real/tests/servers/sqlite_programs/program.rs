//! A program on SQLite whose argument is its script. The executable of these tests acts as that program.
//!
//! `|` separates the commands of a script, and `&` the scripts of threads. A command is one of these:
//!
//! | Command | Meaning |
//! | --- | --- |
//! | SQL | Runs it, with the first value of the last row read in place of `$last`, and the process ID in place of `$pid`. An error ends the program |
//! | `try SQL` | Runs it, and prints its result or its error code |
//! | `if SQL` | Runs it, and skips the rest of the script unless it returns a row |
//! | `until SQL` | Runs it every 100 ms until it returns a row, ten times at most |
//! | `cursor SQL` | Reads one row on a second connection, which then stays in its transaction |
//! | `open PATH` | Uses another file than the one in `DATABASE_PATH`, for which `$path` stands |
//! | `create PATH`, `unless PATH` | Creates a file, or skips the rest of the script if that file exists |
//! | `age PATH` | Makes `$last` the seconds since that file was modified, or skips the rest of the script if there is none |
//! | `sleep MS`, `report TEXT` | Sleeps, or reports an event |

use std::io::Write;
use std::time::Duration;

use rusqlite::types::Value;
use rusqlite::{Connection, Error};

/// The first argument with which the executable acts as the program.
pub(super) const FLAG: &str = "--sqlite-program";

/// Runs the program if the arguments ask for that, and returns whether they do.
pub(crate) fn run_as_program() -> bool {
    let arguments = Vec::from_iter(std::env::args());
    let Some(scripts) = arguments.get(2).filter(|_| arguments[1] == FLAG) else {
        return false;
    };
    match scripts.split_once('&') {
        None => run(scripts),
        Some((first, second)) => std::thread::scope(|threads| {
            threads.spawn(|| run(first));
            threads.spawn(|| run(second));
        }),
    }
    true
}

/// Returns the first value of each row.
fn query(connection: &Connection, sql: &str) -> Result<Vec<Value>, Error> {
    connection
        .prepare(sql)?
        .query_map([], |row| row.get(0))?
        .collect()
}

/// Returns the word that `try` prints.
pub(super) fn attempt(connection: &Connection, sql: &str) -> String {
    match query(connection, sql) {
        Ok(values) => format!("{values:?};"),
        Err(error) => format!(
            "error {};",
            error.sqlite_error().map_or(0, |error| error.extended_code)
        ),
    }
}

fn run(script: &str) {
    let path = std::env::var("DATABASE_PATH").unwrap();
    let mut connection = Connection::open(&path).unwrap();
    let reader = Connection::open(&path).unwrap();
    let mut last = 0;
    let sleep = |ms| std::thread::sleep(Duration::from_millis(ms));
    for command in script.split('|') {
        let command = command
            .trim()
            .replace("$last", &last.to_string())
            .replace("$pid", &std::process::id().to_string())
            .replace("$path", &path);
        match command.split_once(' ').unwrap_or_default() {
            ("try", sql) => print!("{}", attempt(&connection, sql)),
            ("if", sql) => {
                if query(&connection, sql).unwrap().is_empty() {
                    return;
                }
            }
            ("until", sql) => {
                let has_row = || query(&connection, sql).is_ok_and(|rows| !rows.is_empty());
                let failures = (0..10).take_while(|_| !has_row()).inspect(|_| sleep(100));
                assert!(failures.count() < 10, "gave up");
            }
            ("cursor", sql) => {
                query(&reader, "BEGIN")
                    .and_then(|_| query(&reader, sql))
                    .unwrap();
            }
            ("open", path) => connection = Connection::open(path).unwrap(),
            ("create", path) => std::fs::write(path, "").unwrap(),
            ("unless", path) if std::fs::exists(path).unwrap() => return,
            ("unless", _) => {}
            ("age", path) => match std::fs::metadata(path).and_then(|file| file.modified()) {
                Ok(time) => last = time.elapsed().unwrap().as_secs() as i64,
                Err(_) => return,
            },
            ("sleep", ms) => sleep(ms.parse().unwrap()),
            ("report", text) => {
                let pipe = std::env::var("ROWLOCK_EVENT_FILE").unwrap();
                let mut pipe = std::fs::File::options().append(true).open(pipe).unwrap();
                pipe.write_all(format!("{text}\n").as_bytes()).unwrap();
            }
            _ => {
                if let Some(Value::Integer(value)) = query(&connection, &command).unwrap().pop() {
                    last = value;
                }
            }
        }
    }
}
