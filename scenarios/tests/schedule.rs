//! Property test that schedule files round-trip through writing and parsing.

use std::sync::Arc;

use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use rowlock_model::client_action::ClientAction;
use rowlock_model::plan::{PlanChoice, PlanForcing, StatementPlan};
use rowlock_model::preemption::{PausePoint, PointKind, PreemptionPoint};
use rowlock_model::schedule::{
    Choice, Event, Granularity, Loss, ProcessId, ProtocolStep, RequestId, Schedule, SessionId,
    Statement,
};
use rowlock_model::server_id::ServerIdKind;
use rowlock_model::verdict::Bounds;
use rowlock_model::{
    Column, DbError, Dialect, ErrorClass, Isolation, Notice, Outcome, QueryResult, ServerVersion,
    Value,
};
use rowlock_scenarios::Source;
use rowlock_scenarios::schedule::{ScheduleFile, ScheduleProcess, with_valid_labels};
use rust_decimal::Decimal;

/// Generates strings, favoring those that could be mistaken for file syntax.
fn text() -> impl Strategy<Value = Arc<str>> {
    prop_oneof![
        prop::sample::select(vec![
            "",
            " ",
            "ok",
            "''",
            "a: b",
            ":= 'x'",
            "  | x",
            "\n",
            "\r\n",
            "a\r",
            "x\n\n y \n",
            "\t",
            "#1",
            "+30s",
            "-> ok",
            "script",
            "resumes",
            "crash",
            "lost",
            "cancelled",
            "@3",
            "%1",
            "worker-1",
            "worker-1/2",
            "events",
            "\u{feff}",
            "\u{2028}",
            "é\\n",
            "(1, 2)",
            "a;b",
        ])
        .prop_map(Arc::from),
        "[a-z' :=|()#,\\\\\n-]{0,12}".prop_map(Arc::from),
        any::<String>().prop_map(Arc::from),
    ]
}

fn value() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::Bool),
        any::<i64>().prop_map(Value::Int),
        any::<u64>().prop_map(|bits| Value::Float(f64::from_bits(bits))),
        (any::<i64>(), 0u32..28).prop_map(|(m, s)| Value::Decimal(Decimal::new(m, s))),
        text().prop_map(Value::Text),
        vec(any::<u8>(), 0..5).prop_map(|bytes| Value::Bytes(bytes.into())),
        any::<i32>().prop_map(Value::Date),
        (0i32..40_000).prop_map(Value::Date),
        any::<i64>().prop_map(Value::Time),
        (0i64..86_400_000_000).prop_map(Value::Time),
        any::<i64>().prop_map(Value::Timestamp),
        (0i64..4_000_000_000_000_000).prop_map(Value::Timestamp),
        (0i64..4_000_000_000_000_000).prop_map(Value::TimestampTz),
        any::<(i32, i32, i64)>().prop_map(|(months, days, micros)| Value::Interval {
            months,
            days,
            micros
        }),
    ];
    leaf.prop_recursive(2, 8, 3, |inner| {
        vec(inner, 0..3).prop_map(|items| Value::Array(items.into()))
    })
}

fn reply() -> impl Strategy<Value = QueryResult> {
    let columns = vec((text(), text()), 0..3);
    let rows = vec(vec(value(), 0..3), 0..3);
    let notices = vec((text(), text()), 0..2);
    let tag = prop_oneof![text(), Just("UPDATE".into()), Just("SELECT".into())];
    (columns, rows, 0u64..4, tag, notices).prop_map(|(columns, rows, affected, tag, notices)| {
        QueryResult {
            columns: columns
                .into_iter()
                .map(|(name, type_name)| Column { name, type_name })
                .collect(),
            rows: rows.into_iter().map(Into::into).collect(),
            affected,
            tag,
            notices: notices
                .into_iter()
                .map(|(severity, message)| Notice { severity, message })
                .collect(),
        }
    })
}

fn error() -> impl Strategy<Value = DbError> {
    let class = prop::sample::select(ErrorClass::NAMED.to_vec());
    let optional = || option::of(text());
    (
        class,
        text(),
        text(),
        optional(),
        optional(),
        option::of(0usize..99),
    )
        .prop_map(
            |((_, class), code, message, detail, constraint, position)| DbError {
                class,
                code,
                message,
                detail,
                constraint,
                position,
                state: None,
            },
        )
}

fn pause_point() -> impl Strategy<Value = PausePoint> {
    let point = prop_oneof![
        text().prop_map(|key| (PointKind::Row, format!("job.PRIMARY ({key})"))),
        Just((PointKind::Insert, "job".to_owned())),
        Just((PointKind::Commit, String::new())),
    ];
    let preemption = (point, 1u16..4).prop_map(|((kind, object), occurrence)| {
        let object = object.into();
        PausePoint::Preemption(PreemptionPoint {
            kind,
            object,
            locks: None,
            occurrence,
        })
    });
    prop_oneof![Just(PausePoint::Pooler), preemption]
}

fn outcome() -> impl Strategy<Value = Outcome> {
    prop_oneof![
        reply().prop_map(Outcome::Done),
        error().prop_map(Outcome::Failed),
        vec(text().prop_map(|t| t.to_string()), 0..3).prop_map(Outcome::Waits),
        option::of(pause_point()).prop_map(Outcome::Pauses),
    ]
}

fn choice() -> impl Strategy<Value = Choice> {
    let process = || (0u8..4).prop_map(ProcessId);
    let session = || (0u8..6).prop_map(SessionId);
    let request = || any::<u32>().prop_map(RequestId);
    let loss = prop::sample::select(vec![Loss::NotArrived, Loss::ReplyLost, Loss::StillRunning]);
    prop_oneof![
        (process(), request()).prop_map(|(p, r)| Choice::Step(p, r)),
        (process(), request()).prop_map(|(p, r)| Choice::Cancel(p, r)),
        (process(), request(), loss).prop_map(|(p, r, l)| Choice::LoseConnection(p, r, l)),
        process().prop_map(Choice::Crash),
        session().prop_map(Choice::Resume),
        session().prop_map(Choice::Deadlock),
        session().prop_map(Choice::Expire),
        session().prop_map(Choice::DetectDisconnect),
        session().prop_map(Choice::Kill),
        session().prop_map(Choice::RunLate),
        session().prop_map(Choice::Continue),
        (session(), any::<u8>()).prop_map(|(s, backend)| Choice::Route(s, backend)),
        any::<i64>().prop_map(Choice::Advance),
        (0i64..100).prop_map(|s| Choice::Advance(s * 1_000_000)),
    ]
}

/// Generates the requests that are not SQL, and SQL that has the same text.
fn other_request() -> impl Strategy<Value = Statement> {
    let step = || prop::sample::select(ProtocolStep::ALL.to_vec());
    let printable = prop_oneof![
        Just(ClientAction::WaitForNotification.to_statement()),
        "[a-z \n]{1,9}".prop_map(|name| ClientAction::Signal(name.into()).to_statement()),
        step().prop_map(|step| Statement::protocol(step, None)),
        step().prop_map(|step| Statement::protocol(step, Some("SET NAMES utf8mb4"))),
        (text(), vec(0..20_000u32, 0..3), any::<[bool; 3]>()).prop_map(|(sql, types, flags)| {
            let parse = Statement::protocol(ProtocolStep::Parse, Some(&sql));
            let mut parse = parse.sent_with(&types, flags[0]);
            parse.extended_mut().takes_snapshot = flags[1];
            parse.extended_mut().takes_lock = flags[2];
            parse
        }),
    ];
    prop_oneof![
        text().prop_map(|line| ClientAction::Report(line).to_statement()),
        printable
            .clone()
            .prop_map(|request| Statement::new(request.sql, Vec::new())),
        printable,
    ]
}

fn event() -> impl Strategy<Value = Event> {
    let actor = prop_oneof![
        prop::sample::select(vec!["", "crash", "script", "other/3"]).prop_map(Arc::<str>::from),
        Just("worker-1".into()),
        Just("worker-2".into()),
        Just("worker-2/2".into()),
    ];
    let sql =
        (text(), vec(value(), 0..3), any::<bool>()).prop_map(|(sql, args, batch)| Statement {
            batch,
            ..Statement::new(sql, args)
        });
    let statement = prop_oneof![3 => sql, 1 => other_request()];
    (
        choice(),
        actor,
        option::of(text()),
        option::of(statement),
        option::of(outcome()),
    )
        .prop_map(|(choice, actor, step, statement, outcome)| Event {
            choice,
            actor,
            step,
            statement,
            outcome,
        })
}

fn process(label: &'static str) -> impl Strategy<Value = ScheduleProcess> {
    let isolation = option::of(prop::sample::select(Isolation::ALL.to_vec()));
    (1u8..3, isolation, any::<i64>(), option::of(text())).prop_map(
        move |(sessions, isolation, skew_micros, connect)| ScheduleProcess {
            label: label.into(),
            sessions,
            isolation,
            skew_micros,
            connect,
        },
    )
}

fn file() -> impl Strategy<Value = ScheduleFile> {
    let bounds = [0u32..3, 0..3, 0..3, 0..4].prop_map(|[crashes, clock, rounds, sleeps]| Bounds {
        crashes,
        clock,
        rounds,
        sleeps,
        ..Bounds::default()
    });
    let processes = prop_oneof![
        Just(Vec::new()),
        (process("worker-1"), process("worker-2")).prop_map(|(a, b)| vec![a, b]),
    ];
    let settings = (
        prop::sample::select(Dialect::ALL.to_vec()),
        prop::sample::select(Isolation::ALL.to_vec()),
        bounds,
        processes,
        option::of(text()),
        option::of(text()),
    );
    (settings, vec(text(), 4), vec(event(), 0..4)).prop_map(|(settings, texts, events)| {
        let (database, isolation, bounds, processes, setup, check) = settings;
        let granularity = match events.len() % 2 {
            0 => Granularity::Statement,
            _ => Granularity::Row,
        };
        ScheduleFile {
            title: texts[0].clone(),
            scenario: texts[3].clone(),
            variant: texts[1].clone(),
            property: texts[2].clone(),
            kind: rowlock_model::finding::FindingKind::ALL
                .get(texts[2].len())
                .copied(),
            detail: texts[3].clone(),
            check,
            database,
            version: ServerVersion::all_of(database).nth(texts[1].len() % 5),
            isolation,
            bounds,
            granularity,
            // Varied independently of the granularity, which is derived from the number of events.
            pooler: (texts[0].len() % 4) as u8,
            found_rows: texts[0].len() % 3 == 1,
            processes,
            setup,
            conditions: vec![("seed".to_owned(), texts[1].to_string()); events.len() % 3],
            relevant_events: (0..events.len()).step_by(2).collect(),
            server_ids: match events.len() {
                0 => Vec::new(),
                n => vec![
                    (ServerIdKind::Process, n as i64),
                    (ServerIdKind::Transaction, -7),
                ],
            },
            schedule: Schedule {
                plans: (0..events.len() % 7).map(|n| plan(n, &texts)).collect(),
                events,
            },
        }
    })
}

/// Builds a plan that cannot be forced, needs no forcing, or has every kind of forcing statement,
/// a timing of the purge, or a cached statement.
fn plan(kind: usize, texts: &[Arc<str>]) -> PlanChoice {
    let text = |at: usize| texts[at].to_string();
    PlanChoice::Statement(StatementPlan {
        sql: texts[0].clone(),
        name: text(1),
        forcing: match kind {
            0 => None,
            1 => Some(PlanForcing::default()),
            2 => return PlanChoice::DelayedPurge,
            3 => return PlanChoice::PurgeDuringWait,
            4 => return PlanChoice::Cached(texts[0].clone()),
            _ => Some(PlanForcing {
                setup: vec![text(0)],
                before: vec![text(1), text(2)],
                sql: Some(text(3)),
                after: vec![text(2)],
            }),
        },
    })
}

#[test]
fn names_that_scenarios_reject_are_rejected() {
    let head = "rowlock schedule 1\ndatabase: postgres\nisolation: read committed\n";
    for name in [r"'p\u{0}user\u{0}admin'", "'a b'", "1st", "p/x", "'é'"] {
        for (rest, position) in [
            (format!("process {name}\nevents"), "4:9"),
            (format!("process p\nevents\n{name} killed @0"), "6:1"),
        ] {
            let error = ScheduleFile::parse(Source::new("x", format!("{head}{rest}")));
            let error = error.expect_err(&rest).to_string();
            assert!(error.starts_with(&format!("x:{position}: ")), "{error}");
            assert!(error.contains("is not a valid process name"), "{error}");
        }
    }
}

#[test]
fn only_a_file_that_needs_version_2_has_it() {
    for (header, line, version) in [
        ("", "", 1),
        ("with seed: 1\n", "", 1),
        ("with local-queries: 1\n", "", 2),
        ("", "  types 23\n", 2),
        ("", "  no sync\n", 2),
        ("", "  takes snapshot\n", 2),
        ("", "  takes lock\n", 2),
    ] {
        let text = format!(
            "rowlock schedule {version}\ndatabase: postgres\nisolation: read committed\n\
             process a\n{header}\nevents\na #0: /* Parse */ SELECT $1\n{line}"
        );
        let file = ScheduleFile::parse(Source::new("x", text.clone())).unwrap();
        assert_eq!(file.to_string().lines().next(), text.lines().next());
    }
}

#[test]
fn a_bound_that_is_not_written_leaves_no_empty_header() {
    let text = "rowlock schedule 1\ndatabase: postgres\nisolation: read committed\n\nevents\n";
    let mut file = ScheduleFile::parse(Source::new("x", text)).unwrap();
    file.bounds.max_delay_ms = 1;
    assert_eq!(file.to_string(), text);
}

#[test]
fn names_from_rust_code_become_distinct_labels() {
    let text = |a: &str, b: &str| {
        format!(
            "rowlock schedule 1\ndatabase: postgres\nisolation: read committed\n\
             process {a}, sessions 2\nprocess {b}\nevents\n{a}/2 killed\n{b} crash"
        )
    };
    let parse = |text: String| ScheduleFile::parse(Source::new("x", text)).unwrap();
    let mut file = parse(text("a", "p1_a"));
    file.processes[0].label = "1 a".into();
    file.schedule.events[0].actor = "1 a/2".into();
    assert_eq!(with_valid_labels(&file), parse(text("p1_a_", "p1_a")));
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 2000,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn reading_is_the_inverse_of_writing(file in file()) {
        let text = file.to_string();
        match ScheduleFile::parse(Source::new("x", text.clone())) {
            Ok(read) => prop_assert_eq!(read, file, "{}", text),
            Err(error) => prop_assert!(false, "{error}\n{text}"),
        }
    }
}
