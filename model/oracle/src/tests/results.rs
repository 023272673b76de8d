//! Tests of the judge's rules. Most tests are tables in which each row describes one run and its
//! expected result.

use std::collections::BTreeMap;
use std::sync::Arc;

use rowlock_model::http::Response;
use rowlock_model::{Column, DbError, Dialect, QueryResult, Value};

use super::{START, detail, race, tables};
use crate::{
    Access, Answer, Event, Exchange, Exemption, Oracle, Participant, Run, SerialRun,
    StatementSummary, Table, judge,
};

/// Records one statement in `summary`. In `text`, the SQL may be followed by `?` and an SQLSTATE if
/// it fails, by `?none` if it finds no row, by `?false` if it returns false, or by a value that it returns, as
/// in `?id=1`. A final `accepted` means that the step has `on_error = "continue"`.
fn record(summary: &mut StatementSummary, text: &str, is_in_transaction: &mut bool) {
    let accepts_error = text.ends_with(" accepted");
    let text = text.trim_end_matches(" accepted");
    let (sql, result) = text.split_once(" ?").unwrap_or((text, "row"));
    let mut reply = QueryResult::tag(sql.split(' ').next().unwrap());
    reply.affected = u64::from(result != "none");
    if result == "false" {
        reply.rows = [[Value::Bool(false)].into()].into();
    }
    if let Some((name, value)) = result.split_once('=') {
        let column = Column {
            name: name.into(),
            type_name: "text".into(),
        };
        reply.columns = [column].into();
        reply.rows = [[Value::text(value)].into()].into();
    }
    let is_error = result.starts_with(|c: char| c.is_ascii_digit());
    let error = is_error.then(|| DbError::postgres(result, "refused").with_constraint("c"));
    *is_in_transaction =
        sql == "BEGIN" || (*is_in_transaction && !["COMMIT", "ROLLBACK"].contains(&sql));
    let exchange = Exchange {
        connection: 0,
        sql,
        replies: &[reply][..usize::from(!is_error)],
        error: error.as_ref(),
        accepts_error,
        has_matched: false,
        is_in_transaction: *is_in_transaction,
    };
    summary.record(&exchange, Dialect::Postgres);
}

/// Parses `POST /a 200 BODY`, `POST /a 303 LOCATION`, `exit 0 OUTPUT`, `trace 1`, `excused`, `script`, or `stopped SQLSTATE`
/// for a script.
fn answer(text: &str) -> Answer {
    let mut words = text.splitn(if text.contains(" /") { 4 } else { 3 }, ' ');
    let mut next = || words.next().unwrap_or_default();
    match next() {
        "exit" => Answer::of_exit(Ok(next().parse().unwrap()), "", &[]).with_output(next()),
        "script" => Answer::of_script(),
        "stopped" => Answer::of_stopped_script(&DbError::postgres(next(), "refused")),
        "excused" => Answer {
            is_excused: true,
            ..answer("trace 1")
        },
        "trace" => Answer::of_exit(Ok(1), "Traceback (most recent call last)", &[]),
        method => {
            let request = format!("{method} {}", next()).into();
            let status = next().parse().unwrap();
            let location = (status == 303).then(|| next().to_owned());
            Answer::of_response(&Response {
                request,
                status: Ok(status),
                location,
                body: String::new(),
                content: next().into(),
            })
        }
    }
}

/// Parses a process such as `UPDATE t; !mail => POST /a 200`. Its statements, separated by `;`,
/// come before `=>`, and its answers, separated by `&`, after it. `!NAME` in place of a statement
/// adds an effect to `events`.
fn participant(text: &str, events: &mut Vec<Event>) -> Participant {
    let (statements, answers) = text.split_once("=>").unwrap();
    let mut summary = StatementSummary::default();
    let mut is_in_transaction = false;
    let mut writes = 0;
    for step in statements.split(';').map(str::trim) {
        match step.strip_prefix('!') {
            Some(name) => events.push(Event::new(name, &[])),
            None if step.is_empty() => {}
            None => {
                writes += u32::from(!step.starts_with("SELECT"));
                record(&mut summary, step, &mut is_in_transaction);
                if !step.starts_with("SELECT") && !step.contains(" ?") && !is_in_transaction {
                    summary.record_commit();
                }
            }
        }
    }
    let answers = answers.split('&').map(str::trim);
    Participant {
        group: "app".into(),
        answers: answers.filter(|a| !a.is_empty()).map(answer).collect(),
        writes,
        summary,
    }
}

/// The serial runs of a program under test, usually of two identical requests or processes.
struct Program {
    initial: Arc<[Table]>,
    serial: Vec<SerialRun>,
    perturbed: Vec<Run>,
}

impl Program {
    /// Creates the serial runs of two identical processes. `first` and `second` each have the
    /// tables after that process has run, and what it does in the notation of [`participant`].
    fn new(initial: &str, [first, second]: [(&str, &str); 2]) -> Program {
        let mut program = Program {
            initial: tables(initial).into(),
            serial: Vec::new(),
            perturbed: Vec::new(),
        };
        let prefixes = [
            (initial, vec![]),
            (first.0, vec![first.1]),
            (second.0, vec![first.1, second.1]),
        ];
        for (rows, actors) in prefixes {
            program.serial.push(SerialRun {
                order: vec!["app".into(); actors.len()],
                is_complete: actors.len() == 2,
                run: program.run(rows, &actors),
            });
        }
        program
    }

    fn perturbed(mut self, rows: &str, actors: [&str; 2]) -> Program {
        self.perturbed.push(self.run(rows, &actors));
        self
    }

    fn run(&self, rows: &str, processes: &[&str]) -> Run {
        let mut events = Vec::new();
        let processes = processes.iter().map(|text| participant(text, &mut events));
        Run {
            initial: Arc::clone(&self.initial),
            tables: tables(rows),
            processes: processes.collect(),
            events,
            start_micros: START,
            end_micros: START + 10,
        }
    }

    fn oracle(&self) -> Oracle {
        Oracle::new(&self.serial, &self.perturbed, &[]).unwrap()
    }

    /// Judges concurrent runs and checks their results. Each case has the final tables, what each
    /// process does, and the expected [`result`].
    #[track_caller]
    fn assert(&self, cases: &[(&str, &[&str], &str)]) {
        let oracle = self.oracle();
        for (rows, processes, expected) in cases {
            let found = result(&oracle, &self.run(rows, processes), &[]);
            assert_eq!(found, *expected, "{rows} after {processes:?}");
        }
    }
}

/// Returns `holds`, or the kind and the subjects of the finding.
fn result(oracle: &Oracle, run: &Run, accesses: &[Access]) -> String {
    let Some(judgment) = judge(oracle, run, accesses, Dialect::Postgres) else {
        return "holds".to_owned();
    };
    let subjects = Vec::from_iter(judgment.finding.subjects.iter().map(ToString::to_string));
    format!("{} {}", judgment.finding.kind, subjects.join(","))
}

#[test]
fn an_exemption_hides_only_the_difference_that_it_names() {
    const ROWS: &str = "t(id,n): 1,1";
    const FIRST: &str = "UPDATE t; !login; !mail => POST /a 200 first";
    let program = Program::new(
        "t(id,n): 1,0",
        [(ROWS, FIRST), (ROWS, "SELECT t => POST /a 200 second")],
    );
    let exemptions = [Exemption::BodiesAlone, Exemption::Event("login")];
    let oracles = exemptions
        .map(|exemption| Oracle::with_exemptions(&program.serial, &[], &[], &[exemption]).unwrap());
    for (rows, second, holds) in [
        (ROWS, "SELECT t => POST /a 200 other", [true, false]),
        (
            ROWS,
            "SELECT t; !login => POST /a 200 second",
            [false, true],
        ),
        (ROWS, "SELECT t; !mail => POST /a 200 second", [false; 2]),
        (ROWS, "SELECT t => POST /a 201 other", [false; 2]),
        ("t(id,n): 1,2", "UPDATE t => POST /a 200 other", [false; 2]),
    ] {
        let run = program.run(rows, &[FIRST, second]);
        let usual = result(&program.oracle(), &run, &[]);
        assert_ne!(usual, "holds", "{second}");
        for (oracle, holds) in oracles.iter().zip(holds) {
            let expected = if holds { "holds" } else { &usual };
            assert_eq!(result(oracle, &run, &[]), expected, "{second}");
        }
    }
}

/// The processes of a run, each with its group.
type Named<'a> = [(&'a str, &'a str)];

impl Program {
    /// Creates the serial runs of different processes. Each element of `orders` has the final
    /// tables of one serial run, and its processes in the order in which they ran.
    fn of_orders(initial: &str, orders: &[(&str, &Named<'_>)]) -> Program {
        let mut program = Program {
            initial: tables(initial).into(),
            serial: Vec::new(),
            perturbed: Vec::new(),
        };
        let turns = orders.iter().map(|(_, processes)| processes.len()).max();
        for (rows, processes) in [(initial, &[][..])].iter().chain(orders) {
            program.serial.push(SerialRun {
                order: processes.iter().map(|process| process.0.into()).collect(),
                is_complete: Some(processes.len()) == turns,
                run: program.named_run(rows, processes),
            });
        }
        program
    }

    fn named_run(&self, rows: &str, processes: &Named<'_>) -> Run {
        let mut run = self.run(
            rows,
            &Vec::from_iter(processes.iter().map(|process| process.1)),
        );
        for (process, (group, _)) in run.processes.iter_mut().zip(processes) {
            process.group = (*group).into();
        }
        run
    }
}

/// Returns the result of a run in which a request adds a duplicate after a cleanup has looked for one.
/// In the serial runs, the cleanup ends with `usual`, and in this run with `ending`.
fn result_of_cleanup(usual: &str, ending: &str) -> String {
    const INITIAL: &str = "t(id,a): 1,x";
    const DOUBLED: &str = "t(id,a): 1,x | 2,x";
    const INSERT: &str = "INSERT INTO t => script";
    let first = format!("DELETE FROM t ?none; {usual}");
    let second = format!("DELETE FROM t; {usual}");
    let refused = "INSERT INTO t ?23505 => stopped 23505";
    let orders: [(&str, &Named<'_>); 4] = [
        (INITIAL, &[("cleanup", &first)]),
        (INITIAL, &[("cleanup", &first), ("request", refused)]),
        (DOUBLED, &[("request", INSERT)]),
        (INITIAL, &[("request", INSERT), ("cleanup", &second)]),
    ];
    let program = Program::of_orders(INITIAL, &orders);
    let cleanup = format!("DELETE FROM t ?none; {ending}");
    let run = program.named_run(DOUBLED, &[("cleanup", &cleanup), ("request", INSERT)]);
    result(&program.oracle(), &run, &[])
}

#[test]
fn a_migration_gives_way_only_to_a_lock_timeout() {
    const SCRIPT: &str = "ALTER TABLE t => script";
    const PROGRAM: &str = "ALTER TABLE t => exit 0";
    const NO_MIGRATION: &str = "SELECT 1 => script";
    for (usual, ending, expected) in [
        (SCRIPT, "ALTER TABLE t ?23505 => stopped 23505", "failed"),
        (SCRIPT, "INSERT INTO u ?23505 => stopped 23505", "failed"),
        (SCRIPT, "UPDATE t ?40001 => stopped 40001", "failed"),
        (SCRIPT, "ALTER TABLE t ?55P03 => stopped 55P03", "holds"),
        (SCRIPT, "ALTER TABLE t ?23505 => script", "differs"),
        (
            NO_MIGRATION,
            "INSERT INTO u ?23505 => stopped 23505",
            "holds",
        ),
        (
            NO_MIGRATION,
            "CREATE SCHEMA IF NOT EXISTS s ?23505 => stopped 23505",
            "failed",
        ),
        (PROGRAM, "ALTER TABLE t ?23505 => trace 1", "failed"),
        (PROGRAM, "ALTER TABLE t ?23505 => exit 1", "failed"),
        (PROGRAM, "ALTER TABLE t ?23505 => exit 0 skipped", "differs"),
        (PROGRAM, "ALTER TABLE t ?55P03 => exit 1", "holds"),
    ] {
        let found = result_of_cleanup(usual, ending);
        assert_eq!(found.split(' ').next(), Some(expected), "{ending}");
    }
}

/// Judges the serial run in which a process runs after the process `other`. `before` describes what
/// the process does when it runs first, and `after` what it does after `other`. No rows change.
fn result_after(other: &str, before: &str, after: &str) -> String {
    const ROWS: &str = "t(id,a): 1,x";
    let other = ("other", other);
    let last = [other, ("request", after)];
    let orders: [(&str, &Named<'_>); 4] = [
        (ROWS, &[other]),
        (ROWS, &last),
        (ROWS, &[("request", before)]),
        (ROWS, &[("request", before), other]),
    ];
    let program = Program::of_orders(ROWS, &orders);
    result(&program.oracle(), &program.named_run(ROWS, &last), &[])
}

#[test]
fn a_request_must_work_after_a_migration_as_on_the_old_schema() {
    const SCRIPT: &str = "UPDATE t => script";
    const PROGRAM: &str = "UPDATE t => exit 0";
    const READER: &str = "SELECT a FROM t => exit 0";
    const REQUEST: &str = "UPDATE t => POST /a 200";
    for (before, after, expected) in [
        (SCRIPT, SCRIPT, "holds"),
        (SCRIPT, "UPDATE t ?23502 => stopped 23502", "broken t"),
        (SCRIPT, "UPDATE t ?42703 => stopped 42703", "broken t"),
        (SCRIPT, "UPDATE t ?23502 accepted => script", "holds"),
        // The step has used up its retries, and the script continues without the write.
        (SCRIPT, "UPDATE t ?23502 => script", "refused t"),
        (PROGRAM, "UPDATE t ?42703 => trace 1", "broken t"),
        // The query succeeds, but the program cannot decode the column's new type.
        (PROGRAM, "SELECT a FROM t => trace 1", "broken "),
        (PROGRAM, "UPDATE t ?23502 => exit 0", "refused t"),
        (PROGRAM, "UPDATE t ?0A000; UPDATE t => exit 0", "holds"),
        (PROGRAM, "UPDATE t ?42703 => excused", "holds"),
        (READER, "SELECT a FROM t ?42703 => exit 0", "refused t"),
        // The program supports both schemas: it falls back to the new column.
        (
            READER,
            "SELECT a FROM t ?42703; SELECT b FROM t => exit 0",
            "holds",
        ),
        (
            REQUEST,
            "UPDATE t ?23502 => POST /a 500",
            "broken t,response:status",
        ),
        // A 409 asks for a retry, but no retry can succeed on the new schema.
        (
            REQUEST,
            "UPDATE t ?23502 => POST /a 409",
            "refused t,response:status",
        ),
        // The new release needs the new schema.
        ("UPDATE t ?42703 => POST /a 500", REQUEST, "holds"),
        (
            "UPDATE t ?42703 => POST /a 500",
            "UPDATE t ?none => POST /a 404",
            "holds",
        ),
        (
            "UPDATE t ?23505 => stopped 23505",
            "UPDATE t ?23505 => stopped 23505",
            "holds",
        ),
    ] {
        let found = result_after("ALTER TABLE t => script", before, after);
        assert_eq!(found, expected, "{before}; {after}");
    }
}

#[test]
fn a_refusal_after_a_migration_does_not_hide_a_violation() {
    const ROWS: &str = "t(id,a): 1,x";
    let migration = ("migration", "ALTER TABLE t => script");
    let accepted = ("request", "!mail; UPDATE t => POST /a 200");
    let refused = ("request", "!mail; UPDATE t ?23505 => POST /a 409");
    let orders: [(&str, &Named<'_>); 4] = [
        (ROWS, &[migration]),
        (ROWS, &[migration, refused]),
        (ROWS, &[accepted]),
        (ROWS, &[accepted, migration]),
    ];
    let program = Program::of_orders(ROWS, &orders);
    let retried = ("request", "!mail; !mail; UPDATE t ?23505 => POST /a 409");
    let run = program.named_run(ROWS, &[migration, retried]);
    assert_eq!(result(&program.oracle(), &run, &[]), "twice effect:mail");
}

#[test]
fn a_migration_is_a_process_that_changes_the_schema_in_a_serial_run() {
    const TABLE: &str = "CREATE TABLE IF NOT EXISTS t (id int)";
    const INDEX: &str = "CREATE UNIQUE INDEX IF NOT EXISTS i ON t (a)";
    const TEMPORARY: &str = "CREATE TEMP TABLE s (a int, b int); CREATE INDEX ON s (a, b)";
    for (other, is_migration) in [
        (
            format!("{TEMPORARY}; DROP TABLE IF EXISTS s => script"),
            false,
        ),
        (format!("{TEMPORARY}; DROP TABLE s, t => script"), true),
        (format!("{TEMPORARY}; ALTER TABLE t => script"), true),
        ("ALTER TABLE t => script".to_owned(), true),
        ("ALTER TABLE t => exit 0".to_owned(), true),
        ("ALTER TABLE t => POST /b 200".to_owned(), false),
        ("INSERT INTO t => script".to_owned(), false),
        (format!("{INDEX} => script"), true),
        (
            format!("CREATE TABLE IF NOT EXISTS log (id int); {INDEX} => exit 0"),
            true,
        ),
        (
            format!("CREATE TABLE IF NOT EXISTS t AS SELECT a FROM u; {INDEX} => script"),
            false,
        ),
        (format!("{TABLE}; {INDEX} => script"), false),
        (format!("{TABLE}; {INDEX} => exit 0"), false),
    ] {
        let found = result_after(
            &other,
            "UPDATE t => script",
            "UPDATE t ?23505 => stopped 23505",
        );
        assert_eq!(
            found,
            if is_migration { "broken t" } else { "holds" },
            "{other}"
        );
    }
}

/// Returns whether the judge blames a migration for the error `code` that a request gets in a
/// concurrent run. `migration` is the SQL of the migration, `third` that of a third process, and
/// `serial` what the request does in the serial run.
fn is_rejected(serial: &str, migration: &str, code: &str, third: &str) -> bool {
    const ROWS: &str = "t(id,a): 1,x";
    let request = format!("UPDATE t ?{code}");
    let [serial, request, migration, third] =
        [serial, &request, migration, third].map(|text| format!("{text} => script"));
    let order = [("request", &*serial), ("migration", &migration)];
    let program = Program::of_orders(ROWS, &[(ROWS, &order)]);
    let run = program.named_run(ROWS, &[("request", &request), order[1], ("third", &third)]);
    program.oracle().is_rejected_by_migration(&run.processes, 0)
}

#[test]
fn a_migration_is_blamed_for_a_violation_that_no_serial_run_or_rival_explains() {
    const WRITE: &str = "UPDATE t";
    const ADD_CHECK: &str = "ALTER TABLE t ADD CONSTRAINT c CHECK (a > 0) NOT VALID";
    const ADD_COLUMN: &str = "ALTER TABLE t ADD b int";
    const STARTUP: &str = "CREATE TABLE IF NOT EXISTS t (id int)";
    for (serial, migration, code, third, expected) in [
        (WRITE, ADD_CHECK, "23514", "", true),
        (WRITE, ADD_CHECK, "23514", WRITE, true),
        (WRITE, ADD_COLUMN, "23514", WRITE, false),
        (WRITE, ADD_COLUMN, "23502", WRITE, true),
        (WRITE, ADD_COLUMN, "23505", "", true),
        (WRITE, ADD_CHECK, "23505", WRITE, false),
        (WRITE, ADD_CHECK, "23503", WRITE, false),
        (WRITE, ADD_CHECK, "55P03", "", false),
        (WRITE, STARTUP, "23505", "", false),
        (WRITE, WRITE, "23502", "", false),
        ("UPDATE t ?23502", ADD_CHECK, "23514", "", false),
        ("UPDATE t ?23505", ADD_CHECK, "23514", "", true),
    ] {
        let found = is_rejected(serial, migration, code, third);
        assert_eq!(found, expected, "{serial}; {migration}; {code}; {third}");
    }
}

#[test]
fn requests_that_add_to_a_counter() {
    const ADD: &str = "UPDATE t SET n = 1 => POST /add 200";
    let program = Program::new(
        "t(id,n): 1,0",
        [("t(id,n): 1,1", ADD), ("t(id,n): 1,2", ADD)],
    );
    let one = "t(id,n): 1,1";
    let two = "t(id,n): 1,2";
    let after =
        |result: &str, answer: &str| format!("UPDATE t SET n = 1 ?{result} => POST /add {answer}");
    program.assert(&[
        (two, &[ADD, ADD], "holds"),
        (one, &[ADD, ADD], "lost t.n"),
        ("t(id,n): 1,3", &[ADD, ADD], "differs t.n"),
        // Optimistic locking: the second `UPDATE` checks a version, and matches no row.
        (one, &[ADD, &after("none", "200")], "lost t.n"),
        (one, &[ADD, &after("none", "409")], "holds"),
        (one, &[ADD, &after("none", "400")], "holds"),
        // A client does not repeat a request that has succeeded, whatever its body says.
        (
            one,
            &[ADD, &after("23505", r#"200 {"duplicate": true}"#)],
            "differs t.n,response:body,response:body.duplicate",
        ),
        (
            one,
            &[ADD, &after("none", "302")],
            "differs t.n,response:status",
        ),
        // 429 and 503 ask for a retry, so they pass by themselves. A 400 passes only after a
        // conflict, and a deadlock does not count as one.
        (one, &[ADD, "=> POST /add 429"], "holds"),
        (one, &[ADD, "=> POST /add 503"], "holds"),
        (
            one,
            &[ADD, "=> POST /add 400"],
            "differs t.n,response:status",
        ),
        (one, &[ADD, &after("40001", "400")], "holds"),
        (
            one,
            &[ADD, &after("40P01", "400")],
            "differs t.n,response:status",
        ),
        (
            two,
            &[ADD, &format!("UPDATE t SET n = 1 ?40P01; {ADD}")],
            "holds",
        ),
        // The second request reports success without having sent its write.
        (one, &[ADD, "=> POST /add 200"], "differs t.n"),
        // The second request responds with 409, although it has committed its write.
        (two, &[ADD, &after("row", "409")], "answer response:status"),
        (
            "t(id,n): 1,0",
            &["=> POST /add 409", "=> POST /add 409"],
            "holds",
        ),
        // The client of a failed request expects nothing to have happened.
        (
            one,
            &[ADD, &after("40001", "500")],
            "error t,response:status",
        ),
        (
            "t(id,n): 1,7",
            &[ADD, &after("row", "500")],
            "failed t.n,response:status",
        ),
        (two, &[ADD, &after("row", "500")], "error response:status"),
    ]);
}

#[test]
fn a_server_has_no_more_losers_than_conflicts() {
    const ADD: &str = "UPDATE t SET n = 1 => POST /add 200";
    let program = Program::new("t(n): 0", [("t(n): 1", ADD), ("t(n): 2", ADD)]);
    let refusals = |statements: &str| format!("{statements} => POST /add 400 & POST /add 400");
    let conflict = "UPDATE t SET n = 1 ?40001";
    program.assert(&[
        (
            "t(n): 0",
            &[&refusals(&format!("{conflict}; {conflict}"))],
            "holds",
        ),
        (
            "t(n): 0",
            &[&refusals(conflict)],
            "differs t.n,response:status",
        ),
    ]);
}

#[test]
fn processes_that_add_to_a_counter() {
    const ADD: &str = "UPDATE t SET n = 1 => exit 0 added";
    let program = Program::new("t(n): 0", [("t(n): 1", ADD), ("t(n): 2", ADD)]);
    let guarded = |answer: &str| format!("UPDATE t SET n = 1 ?none => {answer}");
    let one = "t(n): 1";
    program.assert(&[
        (one, &[ADD, ADD], "lost t.n"),
        (one, &[ADD, &guarded("exit 1")], "holds"),
        (one, &[ADD, &guarded("script")], "holds"),
        (one, &[ADD, "=> script"], "differs t.n"),
        (one, &[ADD, "=> excused"], "holds"),
        ("t(n): 3", &[ADD, "=> excused"], "differs t.n"),
        (one, &[ADD, &guarded("exit 0 All done")], "differs t.n"),
        (one, &[ADD, &guarded("exit 0 added")], "differs t.n"),
        (
            one,
            &[ADD, "INSERT INTO u ?23505 => exit 0 duplicate"],
            "differs t.n",
        ),
        (
            one,
            &[ADD, &guarded("trace 1")],
            "failed t.n,process:status",
        ),
        (one, &[ADD, "=> exit 1"], "differs t.n,process:status"),
        (
            one,
            &[ADD, "SELECT pg_try_advisory_lock(1) ?false => exit 0"],
            "holds",
        ),
        (
            one,
            &[ADD, "SELECT pg_try_advisory_lock(1) => exit 0"],
            "differs t.n",
        ),
        (
            one,
            &[
                ADD,
                "SELECT n FROM t FOR UPDATE SKIP LOCKED ?none => exit 0",
            ],
            "holds",
        ),
        // A write that is rolled back is not one that is lost.
        (
            one,
            &[ADD, "BEGIN; UPDATE t SET n = 1; ROLLBACK => exit 0"],
            "differs t.n",
        ),
        (
            one,
            &[
                ADD,
                "BEGIN; SAVEPOINT a; UPDATE t SET n = 1; ROLLBACK TO a; COMMIT => exit 0",
            ],
            "differs t.n",
        ),
        // A write that its own process undoes with another write is not a lost write either.
        (
            one,
            &[ADD, &format!("UPDATE t SET n = 0; {ADD}")],
            "differs t.n",
        ),
        (
            "t(n): 2",
            &[ADD, "UPDATE t SET n = 1 => exit 0 retrying\nadded"],
            "holds",
        ),
        (
            "t(n): 2",
            &[ADD, "UPDATE t SET n = 1 => exit 0 added\nadded"],
            "answer process:output",
        ),
    ]);
}

#[test]
fn the_whole_output_of_a_reader_counts() {
    let program = Program::new("t(n): 0", [("t(n): 0", "=> exit 0 total 100"); 2]);
    let read = "=> exit 0 total 100";
    program.assert(&[
        ("t(n): 0", &[read, read], "holds"),
        (
            "t(n): 0",
            &[read, "=> exit 0 total 90"],
            "answer process:output",
        ),
    ]);
}

#[test]
fn requests_that_insert_once() {
    const CREATE: &str = "INSERT INTO t VALUES (1); !mail => POST /new 201";
    let once = "t(name): ann; log(text):";
    let program = Program::new(
        "t(name):; log(text):",
        [(once, CREATE), (once, "=> POST /new 409")],
    );
    let logged = "t(name): ann; log(text): conflict";
    program.assert(&[
        (
            "t(name): ann|ann; log(text):",
            &[CREATE, CREATE],
            "twice t,effect:mail,response:status",
        ),
        (
            once,
            &[CREATE, "!mail => POST /new 409"],
            "twice effect:mail",
        ),
        (
            once,
            &[CREATE, "!mail; !apology => POST /new 409"],
            "differs effect:apology,effect:mail",
        ),
        (
            once,
            &[CREATE, "=> POST /new 201"],
            "answer response:status",
        ),
        (
            once,
            &[CREATE, "INSERT INTO t VALUES (1) ?23505 => POST /new 500"],
            "error t,response:status",
        ),
        // The judge cannot tell a harmless log from a table that matters, so a rejected request
        // that only logs its rejection still gets `review`.
        (
            logged,
            &[CREATE, "INSERT INTO log VALUES (1) => POST /new 409"],
            "differs log",
        ),
        (
            logged,
            &[
                &format!("INSERT INTO log VALUES (1); {CREATE}"),
                "=> POST /new 409",
            ],
            "differs log",
        ),
        (
            "t(name): ann|ann; log(text):",
            &[CREATE, "INSERT INTO t VALUES (1) => POST /new 409"],
            "twice t",
        ),
    ]);
}

#[test]
fn a_loser_may_not_leave_unfinished_work() {
    const PAY: &str = "INSERT INTO t VALUES (1); UPDATE t SET state = 1 => POST /pay 200";
    let program = Program::new(
        "t(state):",
        [
            ("t(state): paid", PAY),
            ("t(state): paid", "=> POST /pay 409"),
        ],
    );
    let loser = "INSERT INTO t VALUES (1) => POST /pay 409";
    program.assert(&[("t(state): paid|pending", &[PAY, loser], "differs t")]);
}

#[test]
fn more_successes_with_other_rows_are_done_twice() {
    const TAKE: &str = "UPDATE t SET n = n - 1 => POST /take 200";
    let program = Program::new(
        "t(n): 1",
        [("t(n): 0", TAKE), ("t(n): 0", "=> POST /take 400")],
    );
    program.assert(&[
        ("t(n): -1", &[TAKE, TAKE], "twice t.n,response:status"),
        ("t(n): 0", &[TAKE, TAKE], "answer response:status"),
    ]);
}

#[test]
fn a_request_that_is_refused_in_both_orders_may_give_another_reason() {
    const JOIN: &str = "UPDATE t SET n = 0 => POST /join 201";
    const LATE: &str = "=> POST /join 400 member";
    let refusal = ("t(n): 0", "=> POST /join 400 unknown");
    Program::new("t(n): 1", [("t(n): 0", JOIN), refusal]).assert(&[
        ("t(n): 0", &[JOIN, LATE], "holds"),
        (
            "t(n): 0",
            &[JOIN, "=> POST /join 403 member"],
            "answer response:status",
        ),
        (
            "t(n): 1",
            &[LATE, "=> POST /join 400 unknown"],
            "differs t.n,response:status",
        ),
    ]);
}

#[test]
fn the_body_of_a_refusal_that_writes_is_compared() {
    const FIRST: &str = "UPDATE t SET n = n - 1 => POST /login 401 again";
    const LAST: &str = "UPDATE t SET n = n - 1 => POST /login 401 locked";
    let program = Program::new("t(n): 2", [("t(n): 1", FIRST), ("t(n): 0", LAST)]);
    program.assert(&[("t(n): 0", &[FIRST, FIRST], "answer response:body")]);
}

#[test]
fn a_call_that_cannot_start_in_a_serial_run_is_judged_by_its_rows_and_errors() {
    const DELETE: &str = "UPDATE t SET n = n - 1 => call delete 203";
    let unstarted = ("t(n): 0", "=> call delete 404");
    Program::new("t(n): 1", [("t(n): 0", DELETE), unstarted]).assert(&[
        ("t(n): 0", &[DELETE, "=> call delete 203"], "holds"),
        ("t(n): -1", &[DELETE, DELETE], "twice t.n,response:status"),
        (
            "t(n): 0",
            &[DELETE, "=> call delete 500"],
            "error response:status",
        ),
    ]);
}

#[test]
fn a_value_that_only_one_request_should_get_is_described_as_such() {
    const CLAIM: &str = r#"UPDATE t SET n = 0 => POST /claim 200 {"prize":"car"}"#;
    let late = ("t(n): 0", r#"=> POST /claim 200 {"prize":null}"#);
    let program = Program::new("t(n): 1", [("t(n): 0", CLAIM), late]);
    assert_eq!(
        detail(&program.oracle(), &program.run("t(n): 0", &[CLAIM, CLAIM])),
        race("each gets `car` in `prize`, where one of them should get nothing")
    );
}

#[test]
fn only_one_call_may_claim_to_have_used_up_its_argument() {
    const REDEEM: &str = "DELETE FROM t => call redeem 201";
    Program::new(
        "t(n): 1",
        [("t(n):", REDEEM), ("t(n):", "=> call redeem 404")],
    )
    .assert(&[
        ("t(n):", &[REDEEM, "=> call redeem 202"], "holds"),
        ("t(n):", &[REDEEM, REDEEM], "answer response:status"),
    ]);
}

#[test]
fn only_a_deletion_may_succeed_twice() {
    const DELETE: &str = "DELETE FROM t => DELETE /t/1 204";
    let program = Program::new(
        "t(n): 1",
        [("t(n):", DELETE), ("t(n):", "=> DELETE /t/1 404")],
    );
    program.assert(&[
        (
            "t(n):",
            &[DELETE, "DELETE FROM t ?none => DELETE /t/1 204"],
            "holds",
        ),
        (
            "t(n): 1",
            &["=> DELETE /t/1 204"; 2],
            "twice t,response:status",
        ),
    ]);
}

#[test]
fn a_repeated_deletion_must_leave_the_rows_of_both() {
    const REMOVE: &str = "UPDATE t SET n = 1 => DELETE /item 204";
    Program::new("t(n): 2", [("t(n): 1", REMOVE), ("t(n): 0", REMOVE)]).assert(&[(
        "t(n): 1",
        &[REMOVE; 2],
        "lost t.n",
    )]);
}

#[test]
fn a_call_gives_way_only_if_its_result_is_negative() {
    const TAKE: &str = "UPDATE t SET n = 0 => call take 201";
    let miss = |status: u16| format!("UPDATE t SET n = 0 ?none => call take {status}");
    Program::new("t(n): 2", [("t(n): 1", TAKE), ("t(n): 0", TAKE)]).assert(&[
        ("t(n): 1", &[TAKE, &miss(202)], "holds"),
        ("t(n): 1", &[TAKE, &miss(203)], "holds"),
        ("t(n): 1", &[TAKE, &miss(201)], "lost t.n"),
    ]);
    let refusal = ("t(n): 0", "=> call take 202");
    Program::new("t(n): 1", [("t(n): 0", TAKE), refusal]).assert(&[(
        "t(n): 0",
        &[TAKE, &miss(201)],
        "answer response:status",
    )]);
}

#[test]
fn a_conflict_that_an_actor_also_meets_alone_is_no_excuse() {
    for (usual, success, failure) in [
        ("UPDATE notice ?none", "POST /add 200", "POST /add 400"),
        ("UPDATE notice ?none", "exit 0", "exit 1"),
        ("INSERT INTO tag ?23505", "script", "script"),
        (
            "SELECT FROM q FOR UPDATE SKIP LOCKED ?none",
            "exit 0",
            "exit 0",
        ),
    ] {
        let add = format!("{usual}; UPDATE t => {success}");
        let program = Program::new("t(n): 0", [("t(n): 1", &add), ("t(n): 2", &add)]);
        let holds = |loser: String| {
            let run = program.run("t(n): 1", &[&add, &loser]);
            result(&program.oracle(), &run, &[]) == "holds"
        };
        assert!(!holds(format!("{usual} => {failure}")), "{usual}");
        let missed = "SELECT pg_try_advisory_lock(1) ?false";
        assert!(holds(format!("{usual}; {missed} => {failure}")), "{usual}");
    }
}

#[test]
fn a_worker_that_gets_no_job_gives_way_although_it_always_ends_with_a_miss() {
    const CLAIM: &str = "SELECT n FROM t FOR UPDATE SKIP LOCKED";
    let drain = format!("{CLAIM}; UPDATE t; {CLAIM} ?none => exit 0");
    let idle = format!("{CLAIM} ?none => exit 0");
    Program::new("t(n): 0", [("t(n): 1", &drain), ("t(n): 1", &idle)]).assert(&[(
        "t(n): 0",
        &[&idle, &idle],
        "holds",
    )]);
}

#[test]
fn a_request_may_skip_only_the_work_that_an_identical_one_does() {
    let add = |path: &str| format!(r#"UPDATE t => POST {path} 200 {{"report": "paid"}}"#);
    let skip = |path: &str, body: &str| {
        format!("SELECT pg_try_advisory_lock(1) ?false => POST {path} 200 {body}")
    };
    for (other, body, holds) in [
        ("/a", r#"{"skipped": true}"#, true),
        ("/a", "{}", false),
        ("/a", r#"{"report": "paid", "unlimited": true}"#, false),
        ("/b", r#"{"skipped": true}"#, false),
    ] {
        let program = Program::new(
            "t(n): 0",
            [("t(n): 1", &add("/a")), ("t(n): 2", &add(other))],
        );
        let run = program.run("t(n): 1", &[&add("/a"), &skip(other, body)]);
        let found = result(&program.oracle(), &run, &[]);
        assert_eq!(found == "holds", holds, "{other} {body}: {found}");
    }
}

#[test]
fn the_rows_that_a_failed_deletion_leaves_are_not_extra_work() {
    const REPLY: &str = "INSERT INTO reply => POST /reply 201";
    const REMOVE: &str = "DELETE FROM reply; DELETE FROM topic => POST /remove 204";
    const FAIL: &str = "DELETE FROM topic ?23503 => POST /remove 500";
    let replied = "topic(id): 1; tag(id): 1; reply(id): 1";
    let turns = [
        (replied, REPLY),
        ("topic(id):; tag(id):; reply(id):", REMOVE),
    ];
    Program::new("topic(id): 1; tag(id): 1; reply(id):", turns).assert(&[
        (replied, &[REPLY, FAIL], "error topic,response:status"),
        (
            "topic(id): 1; tag(id):; reply(id): 1",
            &[REPLY, FAIL],
            "failed reply,topic,response:status",
        ),
    ]);
}

#[test]
fn the_work_of_a_process_or_a_call_that_fails_is_missing_although_it_is_rolled_back() {
    for (success, failure) in [("exit 0", "trace 1"), ("call job 204", "call job 500")] {
        let reply = format!("INSERT INTO reply => {success}");
        let remove = format!("DELETE FROM reply; DELETE FROM topic => {success}");
        let fail = format!("DELETE FROM topic ?23503 => {failure}");
        let replied = "topic(id): 1; reply(id): 1";
        let turns = [(replied, &*reply), ("topic(id):; reply(id):", &*remove)];
        let program = Program::new("topic(id): 1; reply(id):", turns);
        let run = program.run(replied, &[&reply, &fail]);
        let found = result(&program.oracle(), &run, &[]);
        assert!(found.starts_with("failed "), "{failure}: {found}");
    }
}

#[test]
fn a_write_that_never_matches_does_not_turn_a_call_away() {
    const PURGE: &str = "DELETE FROM t WHERE n < 0 ?none";
    let redeem = format!("{PURGE}; UPDATE t SET n = 0 => call redeem 201");
    let refuse = format!("{PURGE} => call redeem 202");
    let program = Program::new("t(n): 1", [("t(n): 0", &redeem), ("t(n): 0", &refuse)]);
    program.assert(&[("t(n): 0", &[&redeem, &redeem], "answer response:status")]);
}

#[test]
fn bodies_are_compared_with_their_keys_renamed() {
    let new = |id: u32, number: u32, token: &str| {
        let body = format!(r#"{{"id": {id}, "number": {number}, "token": "{token}"}}"#);
        format!("INSERT INTO t VALUES (1) => POST /new 201 {body}")
    };
    let program = Program::new(
        "t(id,number):",
        [
            ("t(id,number): 1,1", &new(1, 1, "a1b2")),
            ("t(id,number): 1,1|2,2", &new(2, 2, "c3d4")),
        ],
    )
    .perturbed(
        "t(id,number): 1001,1|1002,2",
        [&new(1001, 1, "e5f6"), &new(1002, 2, "g7h8")],
    );
    let rows = "t(id,number): 4,1|3,2";
    program.assert(&[
        (rows, &[&new(4, 1, "i9j0"), &new(3, 2, "k1l2")], "holds"),
        (
            rows,
            &[&new(4, 2, "i9j0"), &new(3, 2, "k1l2")],
            "answer response:body.number",
        ),
        (
            rows,
            &[&new(3, 1, "i9j0"), &new(3, 2, "k1l2")],
            "answer response:body.id",
        ),
    ]);
}

#[test]
fn only_the_part_of_a_body_that_varies_by_itself_is_masked() {
    let get = |n: u32, tip: &str| format!(r#"=> GET /t 200 {{"n": {n}, "tip": "{tip}"}}"#);
    let program = Program::new("t(n): 1", [("t(n): 1", &get(1, "hello")); 2])
        .perturbed("t(n): 1", [&get(1, "good day"), &get(1, "hello")]);
    assert_eq!(program.oracle().instability(), None);
    assert!(program.oracle().blind_spots()[0].contains("`response:body.tip`"));
    program.assert(&[
        ("t(n): 1", &[&get(1, "a b c"), &get(1, "")], "holds"),
        (
            "t(n): 1",
            &[&get(1, "hello"), &get(2, "hello")],
            "answer response:body.n",
        ),
    ]);
}

#[test]
fn a_crashed_process_has_run_fully_or_not_at_all() {
    const WORK: &str = "UPDATE t SET n = 1; !mail; UPDATE t SET n = 1 => exit 0";
    let program = Program::new(
        "t(claims,done): 0,0",
        [("t(claims,done): 1,1", WORK), ("t(claims,done): 2,2", WORK)],
    );
    program.assert(&[
        ("t(claims,done): 1,1", &[WORK, "=>"], "holds"),
        (
            "t(claims,done): 2,2",
            &[WORK, &WORK.replace("exit 0", "")],
            "holds",
        ),
        (
            "t(claims,done): 2,1",
            &[WORK, "UPDATE t SET n = 1 =>"],
            "differs t.claims",
        ),
        (
            "t(claims,done): 2,2",
            &[WORK, "!mail; !mail =>"],
            "differs effect:mail",
        ),
        // The exit status of the process that has not crashed is still compared.
        (
            "t(claims,done): 1,1",
            &[&WORK.replace("exit 0", "exit 4"), "=>"],
            "answer process:status",
        ),
    ]);
}

#[test]
fn a_process_that_has_committed_its_update_does_not_count_as_not_having_run() {
    const ADD: &str = "SELECT t; UPDATE t SET n = 1; SELECT unlock() => exit 0";
    const NO_UNLOCK: &str = "SELECT t; UPDATE t SET n = 1; SELECT unlock() ?57P01 => excused";
    let program = Program::new("t(n): 0", [("t(n): 12", ADD), ("t(n): 24", ADD)]);
    program.assert(&[
        ("t(n): 12", &[ADD, NO_UNLOCK], "differs t.n"),
        ("t(n): 12", &[ADD, "UPDATE t SET n = 1 =>"], "differs t.n"),
        ("t(n): 12", &[NO_UNLOCK, NO_UNLOCK], "differs t.n"),
        ("t(n): 24", &[ADD, NO_UNLOCK], "holds"),
        ("t(n): 24", &[NO_UNLOCK, NO_UNLOCK], "holds"),
        ("t(n): 12", &[NO_UNLOCK, "SELECT t =>"], "holds"),
        ("t(n): 12", &[ADD, "SELECT t ?57P01 => excused"], "holds"),
    ]);

    // A stored function hides the table that it writes.
    const CALL: &str = "CALL add() => exit 0";
    let program = Program::new("t(n): 0", [("t(n): 12", CALL), ("t(n): 24", CALL)]);
    program.assert(&[("t(n): 12", &[CALL, "CALL add() =>"], "differs t.n")]);
}

#[test]
fn a_process_may_be_interrupted_between_its_transactions() {
    const JOB: &str = "UPDATE t SET state = 1; UPDATE t SET state = 2, n = n + 1 => exit 0";
    let once = "t(state,n): 2,1";
    let program = Program::new("t(state,n): 0,0", [(once, JOB), ("t(state,n): 2,2", JOB)]);
    let releases = "UPDATE t SET state = 1; SELECT t ?57P01; UPDATE t SET state = 0 => excused";
    let undoes = "UPDATE t SET state = 1; UPDATE t SET n = 1; UPDATE t SET n = 0 =>";
    program.assert(&[
        (once, &[JOB, "UPDATE t SET state = 1 =>"], "holds"),
        (once, &[JOB, releases], "holds"),
        (once, &[JOB, undoes], "holds"),
        (once, &[JOB, &JOB.replace("exit 0", "")], "differs t.n"),
    ]);

    // The process has finished its writes to one table, but not to the other.
    const BOTH: &str = "UPDATE t SET n = 1; UPDATE u SET n = n + 1 => exit 0";
    let once = "t(n): 1; u(n): 1";
    for (twice, expected) in [
        ("t(n): 1; u(n): 2", "holds"),
        ("t(n): 2; u(n): 2", "differs t.n,u.n"),
    ] {
        let program = Program::new("t(n): 0; u(n): 0", [(once, BOTH), (twice, BOTH)]);
        program.assert(&[(once, &[BOTH, "UPDATE t SET n = 1 =>"], expected)]);
    }
}

#[test]
fn after_a_jump_of_the_clock_times_are_erased_and_expiry_is_serial() {
    const USE: &str = "UPDATE t SET n = 1 => exit 0";
    let state = |n: u32, time: &str| format!("t(n,at): {n},{time}");
    let initial = state(0, "never");
    let program = Program::new(
        &initial,
        [(&state(1, "now+0"), USE), (&state(2, "now+0"), USE)],
    );
    let after_pause = |time: &str| Run {
        end_micros: START + 600_000_000,
        ..program.run(&state(2, time), &[USE, USE])
    };
    let late = after_pause("now+600000000");
    let expired = program.run(&state(1, "now+0"), &[USE, "=> exit 0"]);
    let oracle = program.oracle();
    let oracle = oracle.after_clock_jump();
    assert_eq!(result(&oracle, &late, &[]), "holds");
    let a_day_later = after_pause("now+86400000000");
    assert_eq!(result(&oracle, &a_day_later, &[]), "differs t.at");
    assert_eq!(result(&oracle, &expired, &[]), "differs t.n");
    let second_is_late = [
        (&*state(1, "now+0"), USE),
        (&state(1, "now+0"), "=> exit 0"),
    ];
    let oracle = oracle.with_serial_runs(&Program::new(&initial, second_is_late).serial);
    assert_eq!(result(&oracle, &expired, &[]), "holds");
}

#[test]
fn a_stale_write_is_for_review_if_the_values_cannot_show_a_loss() {
    const WRITE: &str = "UPDATE t SET v = 1 => exit 0";
    let found = |[initial, first, second, perturbed]: [&str; 4], is_stale: bool| {
        let state = |value: &str| format!("t(v): {value}");
        let program = Program::new(
            &state(initial),
            [(&state(first), WRITE), (&state(second), WRITE)],
        )
        .perturbed(&state(perturbed), [WRITE; 2]);
        let read = |process| Access::Statement((process, 0), "SELECT v FROM t".into(), Vec::new());
        let commit = |process, value| Access::Commit((process, 0), tables(&state(value)));
        let mut accesses = [read(0), commit(0, first), read(1), commit(1, second)];
        if is_stale {
            accesses.swap(1, 2);
        }
        result(
            &program.oracle(),
            &program.run(&state(second), &[WRITE; 2]),
            &accesses,
        )
    };
    let tokens = ["x0a1", "x1b2", "x2c3", "x3d4"];
    assert_eq!(found(tokens, true), "overwrite t.v");
    assert_eq!(found(tokens, false), "holds");
    let pushed = ["now+-9000000", "now+100000", "now+200000", "now+201000"];
    assert_eq!(found(pushed, true), "overwrite t.v");
    let stamped = ["now+-9000000", "now+2", "now+8", "now+1008"];
    assert_eq!(found(stamped, true), "holds");
}

#[test]
fn a_word_that_a_backend_has_masked_in_either_run_stands_for_any_value() {
    let get = |n: u32, took: &str| format!(r#"=> GET /t 200 {{"n": {n}, "took": {took}}}"#);
    let masked = format!("{:?}", crate::varying::VARIES);
    for [serial, concurrent] in [["3", &masked], [&masked, "3"]] {
        Program::new("t(n): 1", [("t(n): 1", &get(1, serial)); 2]).assert(&[
            ("t(n): 1", &[&get(1, serial), &get(1, concurrent)], "holds"),
            (
                "t(n): 1",
                &[&get(1, serial), &get(2, concurrent)],
                "answer response:body.n",
            ),
        ]);
    }
}

#[test]
fn a_masked_part_of_a_redirect_stands_for_any_value() {
    let get = |page: &str, nonce: &str| format!("=> GET /t 303 /{page}/{nonce}?state={nonce}");
    let masked = crate::varying::VARIES;
    assert_eq!(
        &*answer(&format!("GET /t 303 /a/{masked}")).text,
        "303 /a/*"
    );
    for [serial, concurrent] in [["a1b2", masked], [masked, "a1b2"]] {
        let usual = get("cart", serial);
        Program::new("t(n): 1", [("t(n): 1", usual.as_str()); 2]).assert(&[
            ("t(n): 1", &[&usual, &get("cart", concurrent)], "holds"),
            (
                "t(n): 1",
                &[&usual, &get("login", concurrent)],
                "answer response:redirect",
            ),
        ]);
    }
}

#[test]
fn a_failure_that_leaves_a_change_which_serial_runs_undo_has_wrong_rows() {
    const BORROW: &str = "UPDATE t SET n = 1; UPDATE t SET n = 0 => exit 0";
    let program = Program::new("t(n): 0", [("t(n): 0", BORROW); 2]);
    let failure = "UPDATE t SET n = 1 => trace 1";
    program.assert(&[("t(n): 1", &[BORROW, failure], "failed t.n,process:status")]);
}

#[test]
fn after_a_jump_of_the_clock_a_counter_may_be_higher_only_if_it_has_fenced_off_a_write() {
    const CLAIM: &str = "UPDATE t SET token = token + 1 WHERE runs = 0";
    const FINISH: &str = "UPDATE t SET runs = runs + 1 WHERE token = 1";
    let work = format!("{CLAIM}; {FINISH}; {CLAIM} ?none => exit 0");
    let fenced = format!("{CLAIM}; {FINISH} ?none; {CLAIM} ?none => exit 0");
    let state = |token: u32, runs: u32| format!("t(token,runs): {token},{runs}");
    let idle = format!("{CLAIM} ?none => exit 0");
    let program = Program::new(&state(0, 0), [(&state(1, 1), &work), (&state(1, 1), &idle)]);
    let usual = program.oracle();
    let after_jump = usual.after_clock_jump();
    for (oracle, rows, other, expected) in [
        (&after_jump, state(2, 1), &fenced, "holds"),
        (&usual, state(2, 1), &fenced, "differs t.token"),
        (&after_jump, state(2, 1), &work, "differs t.token"),
        (&after_jump, state(2, 2), &fenced, "differs t.runs"),
    ] {
        let run = program.run(&rows, &[&work, other]);
        assert_eq!(result(oracle, &run, &[]), expected, "{rows} after {other}");
    }
}

#[test]
fn a_token_hides_neither_its_neighbors_nor_its_absence() {
    let masked = [crate::varying::VARIES; 4];
    let random = ["a1b2", "c3d4", "e5f6", "g7h8"];
    for [first, second] in [
        [r#"{"token": "TOKEN"}"#, r#"{"token": null}"#],
        [r#"{"token": "TOKEN"}"#, r#"{"token": "expired"}"#],
        [r#"{"r": ["TOKEN", 101]}"#, r#"{"r": ["TOKEN", 102]}"#],
        [
            "<input value='TOKEN'><b>101</b>",
            "<input value='TOKEN'><b>102</b>",
        ],
    ] {
        for [a, b, c, d] in [masked, random] {
            let post =
                |body: &str, token| format!("=> POST /t 200 {}", body.replace("TOKEN", token));
            let rows = "t(n): 0";
            let program = Program::new(rows, [(rows, &post(first, a)), (rows, &post(second, b))])
                .perturbed(rows, [&post(first, c), &post(second, d)]);
            let holds = |bodies: [&str; 2]| {
                let run = program.run(rows, &[&post(bodies[0], d), &post(bodies[1], a)]);
                result(&program.oracle(), &run, &[]) == "holds"
            };
            assert!(holds([first, second]), "{second} with {a}");
            assert!(!holds([first, first]), "{second} with {a}");
            let twice = program.run(rows, &[&post(first, d), &post(first, a)]);
            let detail = super::detail(&program.oracle(), &twice).unwrap();
            assert!(!detail.contains(d) && !detail.contains(a), "{detail}");
        }
    }
}

#[test]
fn a_token_is_watched_even_if_each_instance_always_draws_the_same_one() {
    const WRITE: &str = "UPDATE t SET v = 1 => exit 0";
    let order = |first, second| Program::new("t(v): x0a1", [(first, WRITE), (second, WRITE)]);
    let mut program = order("t(v): x1b2", "t(v): x2c3");
    program
        .serial
        .extend(order("t(v): x2c3", "t(v): x1b2").serial);
    assert_eq!(program.oracle().watches().count(), 1);
}

#[test]
fn one_that_ignores_its_conflict_has_not_given_way() {
    const ADD: &str = "UPDATE t SET n = 1 => exit 0";
    let unlocked = format!("SELECT pg_try_advisory_lock(1) ?false; {ADD}");
    Program::new("t(n): 0", [("t(n): 1", ADD), ("t(n): 2", ADD)]).assert(&[(
        "t(n): 1",
        &[ADD, &unlocked],
        "lost t.n",
    )]);

    const POST: &str = r#"UPDATE t SET n = 1 => POST /add 200 {"ok": true, "item": 1}"#;
    let dropped = r#"UPDATE t SET n = 1 ?none => POST /add 200 {"ok": true}"#;
    Program::new("t(n): 0", [("t(n): 1", POST), ("t(n): 2", POST)]).assert(&[(
        "t(n): 1",
        &[POST, dropped],
        "differs t.n,response:body.item",
    )]);
}

#[test]
fn a_script_that_goes_on_to_change_rows_has_not_given_way() {
    const ADD: &str = "UPDATE t SET n = 1 => script";
    let goes_on = format!("DELETE FROM u ?none; {ADD}");
    let stops = "UPDATE t SET n = 1 ?none => script";
    Program::new("t(n): 0", [("t(n): 1", ADD), ("t(n): 2", ADD)]).assert(&[
        ("t(n): 1", &[ADD, &goes_on], "lost t.n"),
        ("t(n): 1", &[ADD, stops], "holds"),
    ]);
}

#[test]
fn the_write_of_a_loser_is_not_one_that_the_winner_has_lost() {
    let post = |result: &str, answer: &str| {
        format!("INSERT INTO log VALUES (1); UPDATE t SET n = 1 ?{result} => POST /add {answer}")
    };
    let winner = post("row", "200 saved");
    let turns = [
        ("t(n): 1; log(n): 1", &*winner),
        ("t(n): 2; log(n): 1|1", &*winner),
    ];
    let program = Program::new("t(n): 0; log(n):", turns);
    let rows = "t(n): 1; log(n): 1|1";
    for (answer, expected) in [
        ("409", "differs"),
        ("200 busy", "differs"),
        ("200 saved", "lost"),
    ] {
        let run = program.run(rows, &[&winner, &post("none", answer)]);
        let found = result(&program.oracle(), &run, &[]);
        assert!(found.starts_with(expected), "{answer}: {found}");
    }
}

#[test]
fn a_row_that_only_keeps_its_key_is_no_lost_deletion() {
    const SAVE: &str = "UPDATE t SET name = 'new' => POST /save 200";
    const CREATE: &str = "INSERT INTO t VALUES ('new') => POST /save 200";
    const DELETE: &str = "DELETE FROM t => POST /delete 200";
    const RESTORE: &str =
        "UPDATE t SET name = 'new' ?none; INSERT INTO t VALUES ('new') => POST /save 200";
    let turns = [("t(id,name):", DELETE), ("t(id,name): 2,new", CREATE)];
    let mut program = Program::new("t(id,name): 1,old", turns)
        .perturbed("t(id,name): 1002,new", [DELETE, CREATE]);
    for (rows, actors) in [
        ("t(id,name): 1,new", vec![SAVE]),
        ("t(id,name):", vec![SAVE, DELETE]),
    ] {
        program.serial.push(SerialRun {
            order: vec!["app".into(); actors.len()],
            is_complete: actors.len() == 2,
            run: program.run(rows, &actors),
        });
    }
    let kind = |program: &Program| {
        let run = program.run("t(id,name): 1,new", &[DELETE, RESTORE]);
        let found = result(&program.oracle(), &run, &[]);
        found.split(' ').next().unwrap().to_owned()
    };
    assert_eq!(kind(&program), "differs");

    // If saving a deleted row gives 404 in a serial run, then the concurrent run has brought a
    // deleted row back, and the deletion is lost.
    program.perturbed.clear();
    program.serial[2].run = program.run("t(id,name):", &[DELETE, "=> POST /save 404"]);
    assert_eq!(kind(&program), "lost");
}

/// Returns the rows of the only table that differs: in the run, and in the closest serial run.
fn wrong_rows(program: &Program, rows: &str, processes: &[&str]) -> (String, String) {
    let run = program.run(rows, processes);
    let judgment = judge(&program.oracle(), &run, &[], Dialect::Postgres).unwrap();
    let [table] = &judgment.contrast.wrong_rows()[..] else {
        panic!("one table should differ");
    };
    let text = |rows: &[Vec<String>]| Vec::from_iter(rows.iter().map(|r| r.join(","))).join(" | ");
    (text(&table.concurrent), text(&table.serial))
}

#[test]
fn wrong_rows_include_those_that_only_the_serial_run_writes() {
    const TAKE: &str = "UPDATE t SET n = 1 => POST /take 200";
    let first = ("t(id,n): 1,1 | 2,0 | 3,0", TAKE);
    let second = ("t(id,n): 1,1 | 2,1 | 3,0", TAKE);
    let program = Program::new("t(id,n): 1,0 | 2,0 | 3,0", [first, second]);
    assert_eq!(
        wrong_rows(&program, first.0, &[TAKE, TAKE]),
        ("1,1 | 2,0".to_owned(), "1,1 | 2,1".to_owned())
    );
}

#[test]
fn wrong_rows_have_no_secrets() {
    const ADD: &str = "INSERT INTO t VALUES (1) => POST /add 200";
    let one = "t(name,value,password): api_key,k3y-of-a-setting,pw-of-a-row-1";
    let program = Program::new("t(name,value,password):", [(one, ADD), (one, ADD)]);
    let two = format!("{one} | api_key,k3y-of-a-setting,pw-of-a-row-1");
    let (concurrent, serial) = wrong_rows(&program, &two, &[ADD, ADD]);
    assert_eq!(concurrent, format!("{serial} | {serial}"));
    assert_eq!(serial.matches("'***").count(), 2, "{serial}");
}

#[test]
fn an_answer_must_refer_to_the_only_token_that_is_stored() {
    for body in [
        r#"200 {"token": "TOKEN"}"#,
        r#"200 {"url": "https://example.com/share/TOKEN?page=1"}"#,
        r#"200 <a href="/share/TOKEN/">link</a>"#,
        "303 /share/TOKEN",
        "303 /share?token=TOKEN",
    ] {
        let share = |token: &str| format!("=> POST /share {}", body.replace("TOKEN", token));
        let turn = ("t(id,token): 1,a1b2", &*share("a1b2"));
        let program = Program::new("t(id,token): 1,none", [turn; 2])
            .perturbed("t(id,token): 1,c3d4", [&share("c3d4"), &share("c3d4")]);
        let detail = |first: &str| {
            let run = program.run("t(id,token): 1,g7h8", &[&share(first), &share("g7h8")]);
            super::detail(&program.oracle(), &run)
        };
        assert_eq!(detail("g7h8"), None, "{body}");
        assert!(
            detail("e5f6").is_some_and(|text| text.contains("not stored")),
            "{body}"
        );
    }
}

/// Returns the results of two runs in which an export that sends `query` misses an edit. The time of the
/// edit is after the watermark in the first run, and before it in the second.
fn results_of_export(query: &str) -> [String; 2] {
    const EDIT: &str = "UPDATE contact SET at = now() => PUT /contact 204";
    let export = format!("{query}; UPDATE export SET until = now() => POST /export 200");
    let state = |at: &str, until: &str| format!("contact(id,at): 1,{at}; export(until): {until}");
    let old = "now+-86400000000";
    let turns = [
        (&*state(old, "now+1"), &*export),
        (&state("now+2", "now+1"), EDIT),
    ];
    let program = Program::new(&state(old, old), turns);
    [state("now+6", "now+5"), state("now+5", "now+6")].map(|rows| {
        result(
            &program.oracle(),
            &program.run(&rows, &[&export, EDIT]),
            &[],
        )
    })
}

#[test]
fn the_order_of_two_times_counts_if_a_statement_compares_them() {
    for query in [
        "SELECT id FROM contact WHERE at > (SELECT max(until) FROM export)",
        "SELECT id FROM contact c, export e WHERE c.at >= coalesce(e.until, '2000-01-01')",
        "SELECT until FROM export; SELECT id FROM contact WHERE (\"contact\".\"at\" > $1)",
        "SELECT until FROM export; SELECT id FROM contact WHERE '2021-01-01' < at",
        "SELECT until FROM export; SELECT id FROM contact WHERE at BETWEEN $1 AND $2",
    ] {
        assert_eq!(
            results_of_export(query),
            ["holds", "differs contact.at"],
            "{query}"
        );
    }
    for query in [
        "SELECT id FROM contact WHERE at > now() - interval '1 day'",
        "SELECT id FROM contact WHERE at <> (SELECT until FROM export)",
        "SELECT id FROM contact WHERE id > $1 AND at IS NOT NULL",
        "SELECT id FROM contact WHERE at > $1",
    ] {
        assert_eq!(results_of_export(query), ["holds", "holds"], "{query}");
    }
}

#[test]
fn a_key_that_is_committed_behind_a_cursor_is_for_review() {
    const POLL: &str = "SELECT last FROM cursor; SELECT id FROM event WHERE id > $1 => exit 0";
    const ADD: &str = "INSERT INTO event => exit 0";
    let state = |events: &str, last: u32| format!("event(id): {events}; cursor(last): {last}");
    let program = Program::new(
        &state("", 0),
        [(&state("", 0), POLL), (&state("1|2", 1), ADD)],
    )
    .perturbed(&state("1001|2002", 1001), [POLL, ADD]);
    program.assert(&[
        (&state("3|4", 3), &[POLL, ADD], "holds"),
        (&state("3|4", 4), &[POLL, ADD], "differs event.id"),
    ]);
}

#[test]
fn a_row_that_a_cleanup_has_missed_is_not_work_done_twice() {
    let visit = |result: &str| format!("INSERT INTO t; DELETE FROM t ?{result} => POST /view 204");
    let trims = visit("row");
    let turns = [("t(name): pen|mug", &*trims), ("t(name): mug|cap", &*trims)];
    Program::new("t(name): hat|pen", turns).assert(&[
        (
            "t(name): pen|mug|cap",
            &[&trims, &visit("none")],
            "differs t",
        ),
        ("t(name): mug|mug|cap", &[&trims, &trims], "twice t"),
    ]);
}

#[test]
fn a_deletion_that_finds_its_row_gone_is_no_lost_write() {
    let trim = |result: &str| format!("DELETE FROM t ?{result} => POST /trim 204");
    let trims = trim("row");
    let turns = [("t(name): pen", &*trims), ("t(name):", &*trims)];
    Program::new("t(name): hat|pen", turns).assert(&[(
        "t(name): pen",
        &[&trims, &trim("none")],
        "differs t",
    )]);
}

#[test]
fn a_key_on_rows_for_which_nobody_competes_is_not_the_name_of_a_worker() {
    const ANN: (&str, &str) = ("ann", "UPDATE item => exit 0");
    const BOB: (&str, &str) = ("bob", "UPDATE item => exit 0");
    let state = |orders: &str, ann: &str, bob: &str| {
        format!("orders(id,who): {orders}; item(name,parent): a,{ann}|b,{ann}|c,{bob}|d,{bob}")
    };
    let orders: [(&str, &Named<'_>); 4] = [
        (&state("1,ann", "1", "none"), &[ANN]),
        (&state("1,ann|2,bob", "1", "2"), &[ANN, BOB]),
        (&state("1,bob", "none", "1"), &[BOB]),
        (&state("1,bob|2,ann", "2", "1"), &[BOB, ANN]),
    ];
    let mut program = Program::of_orders(&state("", "none", "none"), &orders);
    let perturbed = state("1001,ann|2002,bob", "1001", "2002");
    program.perturbed = vec![program.named_run(&perturbed, &[ANN, BOB])];
    let found = |ann| {
        let run = program.named_run(&state("3,ann|4,bob", ann, "4"), &[ANN, BOB]);
        result(&program.oracle(), &run, &[])
    };
    assert_eq!(found("3"), "holds");
    assert_eq!(found("4"), "differs item.parent,orders.id");
}

#[test]
fn a_short_random_code_is_watched_if_a_client_gets_it() {
    let is_watched = |body: &str| {
        let answer = |code: &str| format!("=> POST /code 200 {}", body.replace("CODE", code));
        let turn = ("t(id,code): 1,471147", &*answer("471147"));
        let program = Program::new("t(id,code): 1,none", [turn; 2]);
        let redrawn = program.run("t(id,code): 1,815815", &[&*answer("815815"); 2]);
        let oracle = program.oracle().with_draws(&[redrawn]);
        oracle.watches_read("SELECT code FROM t", Dialect::Postgres)
    };
    assert!(is_watched(r#"{"code": CODE}"#));
    assert!(!is_watched("{}"));
}

#[test]
fn a_migration_must_work_after_a_request_as_it_does_alone() {
    for (alone, after, expected) in [
        ("=> script", "=> script", "holds"),
        ("=> script", "?23502 => stopped 23502", "broken"),
        ("=> exit 0", "?23502 => exit 1", "broken"),
    ] {
        let [alone, after] = [alone, after].map(|end| format!("ALTER TABLE t {end}"));
        let found = result_after("UPDATE t => script", &alone, &after);
        assert_eq!(found.split(' ').next(), Some(expected), "{after}");
    }
}

#[test]
fn the_work_of_a_migration_that_fails_is_missing_although_the_rows_are_right() {
    const ROWS: &str = "t(id,a): 1,x";
    const MIGRATION: (&str, &str) = ("migration", "ALTER TABLE t => script");
    const REQUEST: (&str, &str) = ("request", "UPDATE t => script");
    let program = Program::of_orders(ROWS, &[(ROWS, &[MIGRATION]), (ROWS, &[MIGRATION, REQUEST])]);
    let failed = ("migration", "ALTER TABLE t ?23505 => stopped 23505");
    let found = result(
        &program.oracle(),
        &program.named_run(ROWS, &[failed, REQUEST]),
        &[],
    );
    assert_eq!(found.split(' ').next(), Some("failed"));
}

#[test]
fn a_text_that_varies_anyway_is_not_quoted_as_the_difference_of_a_page() {
    let rows = "t(n): 0";
    for (serial, concurrent, difference) in [
        (
            "<p>AGE</p>",
            "<p>AGE</p><p>Sold out</p>",
            "also has `Sold out`",
        ),
        (
            "<p>(AGE ago)</p><p>In stock</p>",
            "<p>(AGE ago)</p>",
            "lacks `In stock`",
        ),
        (
            "<p>AGE, ok</p><p>3 seats left</p>",
            "<hr><hr><p>AGE, ok</p><p>Sold out</p>",
            "has `Sold out` instead of `3 seats left`",
        ),
        (
            "<p>In stock AGE</p>",
            "<p>Gone AGE</p>",
            "has `Gone 45` instead of `In stock 3`",
        ),
    ] {
        let get = |page: &str, age| format!("=> GET /t 200 {}", page.replace("AGE", age));
        let program = Program::new(rows, [(rows, &*get(serial, "3")); 2])
            .perturbed(rows, [&*get(serial, "9"); 2]);
        let run = program.run(rows, &[&get(concurrent, "45"), &get(serial, "45")]);
        let expected = race(&format!("a response to GET /t {difference} in its body"));
        assert_eq!(detail(&program.oracle(), &run), expected);
    }
}

#[test]
fn rows_that_have_exchanged_their_values_differ_in_those_and_not_in_their_keys() {
    const WRITER: &str = "UPDATE t => POST /a 200";
    let program = Program::new("t(id,n): 1,5|2,5", [("t(id,n): 1,6|2,4", WRITER); 2]);
    let run = program.run("t(id,n): 1,4|2,6", &[WRITER; 2]);
    let judgment = judge(&program.oracle(), &run, &[], Dialect::Postgres).unwrap();
    let subjects = judgment.finding.subjects.iter().map(ToString::to_string);
    assert_eq!(Vec::from_iter(subjects), ["t.n"]);
}

#[test]
fn a_bucket_that_refills_during_a_pause_is_not_a_lost_update() {
    const TAKE: &str = "UPDATE bucket => POST /login 200";
    let rows = |tokens: &str| format!("bucket(id,tokens): 1,{tokens}");
    // The first request either creates the bucket or finds it full.
    for initial in ["bucket(id,tokens):", &rows("5.0")] {
        let passes = |repeated, concurrent| {
            let program = Program::new(initial, [(&*rows("4.0"), TAKE), (&*rows("3.002"), TAKE)])
                .perturbed(&rows(repeated), [TAKE; 2]);
            let mut run = program.run(&rows(concurrent), &[TAKE; 2]);
            run.end_micros += 1_000_000;
            detail(&program.oracle(), &run).is_none()
        };
        // The request that read the clock first may write last, and then computes a negative refill.
        assert!(passes("3.003", "3.25") && passes("3.003", "2.9"));
        for wrong in ["4.0", "4.25", "3.9", "2.1"] {
            assert!(!passes("3.003", wrong), "{wrong}");
        }
        // A bucket that refills this slowly cannot gain so much in a second, so it was refilled twice.
        assert!(!passes("3.002001", "3.25"));
        // A number that is the same in all serial runs is still compared exactly.
        assert!(!passes("3.002", "3.25"));
    }
}

#[test]
fn a_conflict_despite_which_an_actor_succeeds_does_not_explain_its_failure() {
    for (success, failure) in [("POST /add 200", "POST /add 403"), ("exit 0", "exit 1")] {
        let first = format!("UPDATE visit; UPDATE t => {success}");
        let second = format!("UPDATE visit ?none; UPDATE t => {success}");
        let program = Program::new("t(n): 0", [("t(n): 1", &first), ("t(n): 2", &second)]);
        let holds = |statements: &str| {
            let run = program.run("t(n): 1", &[&first, &format!("{statements} => {failure}")]);
            result(&program.oracle(), &run, &[]) == "holds"
        };
        assert!(!holds("UPDATE visit ?none"), "{failure}");
        assert!(holds("UPDATE visit ?none; UPDATE t ?none"), "{failure}");
    }
}

#[test]
fn a_timestamp_that_was_not_updated_does_not_explain_a_failure() {
    const ADD: &str = "UPDATE u; UPDATE t => POST /add 200";
    let state = |n: u32, seen: &str| format!("t(n,at): {n},{seen}; u(id,seen): 1,{seen}");
    let one = state(1, "now+1");
    let turns = [(&*one, ADD), (&*state(2, "now+2"), ADD)];
    let differs = "differs t.n,response:status";
    Program::new(&state(0, "never"), turns).assert(&[
        (&one, &[ADD, "UPDATE u ?none => POST /add 403"], differs),
        (&one, &[ADD, "UPDATE u ?40001 => POST /add 403"], "holds"),
        (&one, &[ADD, "UPDATE t ?none => POST /add 403"], "holds"),
    ]);
}

/// Asserts whether a run passes in which one request or process has done the first of the serial `turns`, and
/// another has failed. Each turn has its rows and its statements, and each case has the statements of the failure.
#[track_caller]
fn assert_failures(initial: &str, turns: [(&str, &str); 2], cases: &[(&str, bool)]) {
    for (success, failure) in [("POST /add 200", "POST /add 403"), ("exit 0", "exit 1")] {
        let [(rows, _), (later_rows, _)] = turns;
        let [winner, later] = turns.map(|(_, sql)| format!("{sql} => {success}"));
        let program = Program::new(initial, [(rows, &winner), (later_rows, &later)]);
        for (loser, holds) in cases {
            let run = program.run(rows, &[&winner, &format!("{loser} => {failure}")]);
            let found = result(&program.oracle(), &run, &[]);
            let expected = if *holds { "holds" } else { "differs" };
            assert!(found.starts_with(expected), "{loser} => {failure}: {found}");
        }
    }
}

#[test]
fn a_conflict_explains_a_failure_only_if_no_other_reply_has_changed() {
    // Each turn blocks the account for a moment.
    for query in [
        "SELECT ok FROM account",
        "SELECT ok FROM t",
        "SELECT is_open(1)",
        "UPDATE account SET n = 1 RETURNING ok",
        "INSERT INTO account VALUES (1) RETURNING ok",
    ] {
        let work = format!("{query} ?ok=yes; UPDATE account; UPDATE t; UPDATE account");
        let turns = [("t(n): 1", &*work), ("t(n): 2", &*work)];
        for conflict in [
            "INSERT INTO visit ?23505",
            "UPDATE t ?none",
            "COMMIT ?40001",
            "SELECT pg_try_advisory_lock(1) ?false",
        ] {
            for (reply, holds) in [("ok=yes", true), ("ok=no", false), ("40P01", false)] {
                let before = format!("{query} ?{reply}; {conflict}");
                let after = format!("{conflict}; {query} ?{reply}");
                assert_failures("t(n): 0", turns, &[(&before, holds), (&after, holds)]);
            }
        }
    }
}

#[test]
fn the_replies_before_a_failure_must_be_those_of_one_serial_turn() {
    let reads = |a: u32, b: u32| format!("SELECT n FROM t ?n={a}; SELECT n FROM t ?n={b}");
    let [first, second] = [reads(0, 5), reads(1, 6)].map(|sql| format!("{sql}; UPDATE t"));
    let lose = |a, b| format!("{}; UPDATE t ?none", reads(a, b));
    let then = |sql: &str| format!("{}; {sql}", lose(0, 5));
    assert_failures(
        "t(n): 0",
        [("t(n): 1", &first), ("t(n): 2", &second)],
        &[
            (&lose(0, 5), true),
            (&lose(1, 6), true),
            (&lose(0, 6), false),
            (&lose(5, 0), false),
            (&lose(0, 0), false),
            (&then("SELECT n FROM t ?n=5; UPDATE t ?none"), true),
            (&then("ROLLBACK; SET a = 1; INSERT INTO log"), true),
            (&then("SELECT now(), nextval('s') ?now=1"), true),
            (&then("SELECT now(), n FROM t ?now=1"), false),
            (&then("SELECT ok FROM account ?ok=no"), false),
            (&then(&["SET a = 1"; 300].join(";")), false),
        ],
    );
}

#[test]
fn the_generated_values_of_an_own_row_do_not_compete_with_a_conflict() {
    const INSERT: &str = "INSERT INTO sale RETURNING at";
    const UPSERT: &str = "INSERT INTO sale ON CONFLICT (k) DO UPDATE SET k = 1 RETURNING at";
    for (sql, holds) in [(INSERT, true), (UPSERT, false)] {
        let [first, second] = [1, 2].map(|at| format!("{sql} ?at={at}; UPDATE t"));
        let turns = [
            ("t(n): 1; sale(at): now+1", &*first),
            ("t(n): 2; sale(at): now+1|now+2", &*second),
        ];
        let loser = format!("BEGIN; {sql} ?at=3; UPDATE t ?none; ROLLBACK");
        assert_failures("t(n): 0; sale(at):", turns, &[(&loser, holds)]);
    }
}

#[test]
fn the_snapshot_of_a_transaction_stands_for_results_that_cannot_be_seen() {
    const ADD: &str = "=> exit 0";
    let state = |n| format!("t(n): {n}; price(n): 1");
    for (query, may_read_t) in [
        (Some("SELECT n FROM t"), true),
        (Some("SELECT n FROM a_view"), true),
        (Some("SELECT n FROM price"), false),
        (None, true),
    ] {
        let read = |process: &mut Participant, commits: u32| {
            let snapshot = BTreeMap::from([("t".into(), commits)]);
            process.summary.record_snapshot(&snapshot, query.is_some());
            if let Some(query) = query {
                record(&mut process.summary, query, &mut false);
            }
        };
        // Each turn has two commits to `t`.
        let mut program = Program::new(&state(0), [(&state(1), ADD), (&state(2), ADD)]);
        for serial in &mut program.serial {
            for (process, commits) in serial.run.processes.iter_mut().zip([0, 2]) {
                read(process, commits);
            }
        }
        for (commits, holds) in [(0, true), (1, !may_read_t), (2, true)] {
            let mut run = program.run(&state(1), &[ADD, "UPDATE t ?55P03 => exit 1"]);
            read(&mut run.processes[1], commits);
            let found = result(&program.oracle(), &run, &[]);
            assert_eq!(found == "holds", holds, "{query:?}, {commits}: {found}");
        }
    }
}

#[test]
fn the_conflict_of_a_server_may_be_that_of_its_successful_request() {
    const ADD: &str = "UPDATE t => POST /add 200";
    let server = |status| format!("UPDATE t ?40001; {ADD} & POST /add {status}");
    Program::new("t(n): 0", [("t(n): 1", ADD), ("t(n): 2", ADD)]).assert(&[
        ("t(n): 1", &[&server(403)], "differs t.n,response:status"),
        ("t(n): 1", &[&server(409)], "holds"),
    ]);
}

#[test]
fn a_row_for_each_attempt_is_not_work_done_twice() {
    for end in ["exit 0", "POST /add 200", "script"] {
        let add = format!("INSERT INTO log; UPDATE t => {end}");
        let turns = [
            ("t(n): 1; log(a): x", &*add),
            ("t(n): 2; log(a): x|x", &*add),
        ];
        let program = Program::new("t(n): 0; log(a):", turns);
        let rows = "t(n): 2; log(a): x|x|x";
        for (attempt, expected) in [
            ("INSERT INTO log; UPDATE t ?none", "differs log"),
            ("INSERT INTO log; UPDATE t ?40001", "differs log"),
            ("INSERT INTO log; UPDATE t ?40P01", "differs log"),
            ("INSERT INTO log", "twice log"),
        ] {
            program.assert(&[(rows, &[&add, &format!("{attempt}; {add}")], expected)]);
        }

        // A process that ignores its conflict has not tried again.
        let claim = |result| format!("UPDATE t ?{result}; INSERT INTO log => {end}");
        let once = "t(n): 1; log(a): x";
        let turns = [(once, &*claim("row")), (once, &*format!("=> {end}"))];
        Program::new("t(n): 0; log(a):", turns).assert(&[(
            "t(n): 1; log(a): x|x",
            &[&claim("row"), &claim("none")],
            "twice log",
        )]);
    }
}
