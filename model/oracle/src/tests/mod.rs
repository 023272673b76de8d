mod results;

use rowlock_model::Dialect;

use super::*;

const START: i64 = 1_800_000_000_000_000;
const DAY: i64 = 86_400_000_000;

/// Parses tables such as `seat(id,sold): 1,0 | 2,0; log(text):`.
fn tables(text: &str) -> Vec<Table> {
    let value = |text: &str| match (text.parse(), text.strip_prefix("now+")) {
        (Ok(number), _) => Value::Int(number),
        (_, Some(offset)) => Value::TimestampTz(START + offset.parse::<i64>().unwrap()),
        _ => Value::text(text),
    };
    let table = |text: &str| {
        let (head, rows) = text.split_once("):").unwrap();
        let (name, columns) = head.trim().split_once('(').unwrap();
        let rows = rows.split('|').map(str::trim).filter(|row| !row.is_empty());
        Table {
            name: name.into(),
            columns: columns.split(',').map(Arc::from).collect(),
            rows: rows
                .map(|row| row.split(',').map(value).collect())
                .collect(),
        }
    };
    text.split(';').map(table).collect()
}

/// Two identical processes, with their serial runs.
struct Pair {
    initial: Arc<[Table]>,
    serial: Vec<SerialRun>,
}

impl Pair {
    fn new(initial: &str) -> Pair {
        let pair = Pair {
            initial: tables(initial).into(),
            serial: Vec::new(),
        };
        pair.serial(initial, &[])
    }

    /// Creates a run. `text` describes its final tables, and `processes` has the exit status and
    /// the number of committed writes of each process.
    fn run(&self, text: &str, processes: &[(i32, u32)]) -> Run {
        let participant = |&(status, writes)| Participant {
            group: "app".into(),
            answers: vec![Answer::of_exit(Ok(status), "", &[])],
            writes,
            summary: StatementSummary::default(),
        };
        Run {
            initial: Arc::clone(&self.initial),
            tables: tables(text),
            events: Vec::new(),
            processes: processes.iter().map(participant).collect(),
            start_micros: START,
            end_micros: START + 10,
        }
    }

    fn serial(mut self, text: &str, processes: &[(i32, u32)]) -> Pair {
        self.serial.push(SerialRun {
            order: vec!["app".into(); processes.len()],
            is_complete: processes.len() == 2,
            run: self.run(text, processes),
        });
        self
    }

    fn judge(
        &self,
        perturbed: Option<&str>,
        text: &str,
        processes: &[(i32, u32)],
    ) -> Option<String> {
        let perturbed = perturbed.map(|text| self.run(text, BOTH));
        let oracle = Oracle::new(&self.serial, perturbed.as_slice(), &[]).unwrap();
        assert_eq!(oracle.instability(), None);
        detail(&oracle, &self.run(text, processes))
    }
}

const ONE: &[(i32, u32)] = &[(0, 1)];
const BOTH: &[(i32, u32)] = &[(0, 1), (0, 1)];

/// Returns the description of what is wrong with a run.
fn detail(oracle: &Oracle, run: &Run) -> Option<String> {
    judge(oracle, run, &[], Dialect::Postgres).map(|judgment| judgment.detail)
}

fn race(difference: &str) -> Option<String> {
    Some(format!(
        "unlike when they run one after another, {difference}"
    ))
}

#[test]
fn keys_are_renamed_together_with_their_references() {
    let state = |orders, lines| format!("orders(id): {orders}; line(id,text): {lines}");
    let pair = Pair::new(&state("", ""))
        .serial(&state("1", r#"1,{"order":1}"#), ONE)
        .serial(&state("1|2", r#"1,{"order":1}|2,{"order":2}"#), BOTH);
    let perturbed = state("1001|2002", r#"1008,{"order":1001}|2016,{"order":2002}"#);
    let judge = |orders, lines| pair.judge(Some(&perturbed), &state(orders, lines), BOTH);
    assert_eq!(judge("1|3", r#"1,{"order":3}|2,{"order":1}"#), None);
    assert_eq!(
        judge("1|2", r#"1,{"order":2}|2,{"order":2}"#),
        race("new rows refer to the wrong keys, or share a generated value")
    );
}

#[test]
fn a_reference_to_one_of_the_new_rows_counts() {
    let state = |rows, last| format!("version(id,n): {rows}; page(id,version): 7,{last}");
    let pair = Pair::new(&state("", "none"))
        .serial(&state("1,10", "1"), ONE)
        .serial(&state("1,10|2,20", "2"), BOTH);
    let perturbed = state("1001,10|2002,20", "2002");
    let judge = |rows, last| pair.judge(Some(&perturbed), &state(rows, last), BOTH);
    assert_eq!(judge("2,10|1,20", "1"), None);
    assert_ne!(judge("1,10|2,20", "1"), None);
}

#[test]
fn rows_of_different_turns_that_share_a_token_must_do_so_in_every_run() {
    let state = |first, second| format!("item(n,batch): 1,{first}|2,{second}");
    let pair = Pair::new("item(n,batch):")
        .serial("item(n,batch): 1,a1b2", ONE)
        .serial(&state("a1b2", "a1b2"), BOTH);
    let perturbed = state("c3d4", "c3d4");
    let judge = |first, second| pair.judge(Some(&perturbed), &state(first, second), BOTH);
    assert_eq!(judge("e5f6", "e5f6"), None);
    assert_ne!(judge("e5f6", "g7h8"), None);
}

#[test]
fn workers_may_divide_the_rows_that_the_first_one_signs_in_a_serial_run() {
    let state = |workers, results| format!("worker(name): {workers}; result(job,name): {results}");
    let pair = Pair::new(&state("", ""))
        .serial(&state("a1b2", "1,a1b2|2,a1b2"), ONE)
        .serial(&state("a1b2|c3d4", "1,a1b2|2,a1b2"), BOTH);
    let perturbed = pair.run(&state("e5f6|g7h8", "1,e5f6|2,e5f6"), BOTH);
    let oracle = Oracle::new(&pair.serial, &[perturbed], &[]).unwrap();
    let divided = pair.run(&state("a1b2|c3d4", "1,a1b2|2,c3d4"), BOTH);
    assert_eq!(detail(&oracle, &divided), None);
    assert_eq!(
        oracle.blind_spots(),
        [
            "the generated values in `result.name` were not compared, so a row that refers to the \
             wrong key or token there would go unnoticed"
        ]
    );
}

#[test]
fn a_key_that_each_turn_puts_on_all_rows_is_not_the_name_of_a_worker() {
    let state = |releases: &str, [first, second, live]: [&str; 3]| {
        format!(
            "release(id): {releases}; page(id,release): 7,{first}|8,{second}; site(live): {live}"
        )
    };
    let pair = Pair::new(&state("", ["none"; 3]))
        .serial(&state("1", ["1"; 3]), ONE)
        .serial(&state("1|2", ["2"; 3]), BOTH);
    let perturbed = state("1001|2002", ["2002"; 3]);
    let judge = |references| pair.judge(Some(&perturbed), &state("1|2", references), BOTH);
    assert_eq!(judge(["1", "1", "1"]), None);
    assert_ne!(judge(["1", "1", "2"]), None);
    assert_ne!(judge(["1", "2", "2"]), None);
}

#[test]
fn a_difference_in_the_columns_of_a_table_is_named() {
    let pair = Pair::new("t(id): 1")
        .serial("t(id,a): 1,x", ONE)
        .serial("t(id,a,b): 1,x,y", BOTH);
    for (state, difference) in [
        ("t(id): 1", "t lacks the column a"),
        ("t(id,a,b,c): 1,x,y,z", "t also has the column c"),
        ("t(id,b,a): 1,y,x", "t has its columns in another order"),
    ] {
        assert_eq!(pair.judge(None, state, BOTH), race(difference));
    }
}

#[test]
fn the_identity_of_a_worker_is_erased() {
    for [a, b] in [["host-4711", "host-4712"], ["4711", "4712"], ["w1", "w2"]] {
        let state = |first: &str, second: &str| format!("job(id,owner): 1,{first}|2,{second}");
        let pair = Pair::new(&state("-", "-"))
            .serial(&state(a, a), &[(0, 1), (0, 0)])
            .serial(&state(b, b), &[(0, 1), (0, 0)]);
        assert_eq!(pair.judge(None, &state(a, b), BOTH), None);
        assert_ne!(pair.judge(None, &state(a, "-"), BOTH), None);
    }
}

#[test]
fn random_amounts_and_picked_rows_are_not_erased() {
    let pair = Pair::new("t(n): 0")
        .serial("t(n): 120", ONE)
        .serial("t(n): 250", ONE)
        .serial("t(n): 370", BOTH);
    assert_eq!(
        pair.judge(None, "t(n): 250", BOTH),
        race("t.n is 250 instead of 370")
    );
    let state = |gifts| format!("voucher(code): AX1B2|BX3C4|CX5D6; gift(code): {gifts}");
    let pair = Pair::new(&state(""))
        .serial(&state("AX1B2"), ONE)
        .serial(&state("BX3C4"), ONE)
        .serial(&state("AX1B2|BX3C4"), BOTH);
    assert_eq!(pair.judge(None, &state("AX1B2|CX5D6"), BOTH), None);
    assert_ne!(pair.judge(None, &state("AX1B2|AX1B2"), BOTH), None);
}

#[test]
fn close_times_are_equal_and_distant_ones_are_not() {
    let state = |offset: i64| format!("plan(until): now+{offset}");
    let pair = Pair::new(&state(0))
        .serial(&state(30 * DAY), ONE)
        .serial(&state(60 * DAY), BOTH);
    assert_eq!(pair.judge(None, &state(60 * DAY + 999), BOTH), None);
    assert_ne!(pair.judge(None, &state(30 * DAY + 5), BOTH), None);
}

#[test]
fn a_number_that_depends_on_the_clock_does_not_hide_a_lost_update() {
    let pair = Pair::new("bucket(n): 5")
        .serial("bucket(n): 4.0001", ONE)
        .serial("bucket(n): 3.0002", BOTH);
    let judge = |text| pair.judge(Some("bucket(n): 3.0102"), text, BOTH);
    assert_eq!(judge("bucket(n): 3.0004"), None);
    assert_ne!(judge("bucket(n): 4.0002"), None);
}

#[test]
fn only_named_tables_and_those_of_frameworks_are_ignored() {
    let judge = |head: &str, ignore: &[&str]| {
        let pair = Pair::new(&format!("{head}: 0")).serial(&format!("{head}: 2"), BOTH);
        let ignore: Vec<String> = ignore.iter().map(ToString::to_string).collect();
        let oracle = Oracle::new(&pair.serial, &[], &ignore)?;
        Ok::<_, String>(detail(&oracle, &pair.run(&format!("{head}: 1"), BOTH)).is_none())
    };
    assert_eq!(judge("sessions(payload)", &[]), Ok(true));
    assert_eq!(judge("sessions(seats)", &[]), Ok(false));
    assert_eq!(judge("sessions(seats,payload)", &[]), Ok(false));
    assert_eq!(judge("app.page(views)", &["page.views"]), Ok(true));
    assert!(judge("page(views)", &["page.veiws"]).is_err());
    assert_eq!(judge("page(views)", &["page.veiws?"]), Ok(false));
    assert_eq!(judge("page(views)", &["*.views?"]), Ok(true));
}

#[test]
fn calls_with_an_equal_idempotency_key_count_once() {
    let call = |key: Option<&str>| Event::new(CALL_STEP, &["POST /charges".into(), key.into()]);
    let mut pair = Pair::new("t(n): 0").serial("t(n): 1", BOTH);
    pair.serial[1].run.events = vec![call(None)];
    let oracle = Oracle::new(&pair.serial, &[], &[]).unwrap();
    let repeated = |key| {
        let run = Run {
            events: vec![call(key), call(key)],
            ..pair.run("t(n): 1", BOTH)
        };
        detail(&oracle, &run)
    };
    assert_eq!(repeated(Some("a")), None);
    assert_eq!(
        repeated(None),
        race("`POST /charges` happens twice instead of once")
    );
}

#[test]
fn an_exit_is_unhandled_if_it_shows_a_stack_trace_or_a_database_error() {
    let kind = |status, output| Answer::of_exit(Ok(status), output, &["no such row".into()]).kind;
    for output in [
        "Traceback (most recent call last):\n  File \"app.py\", line 1",
        "Error: sold out\n    at buy (/srv/app.js:12:11)\n",
        "app.rb:3:in `<main>': sold out (RuntimeError)",
        "PHP Fatal error:  Uncaught Exception: sold out",
        "ERROR: no such row",
    ] {
        assert_eq!(kind(1, output), AnswerKind::Unhandled, "{output}");
        assert_eq!(kind(0, output), AnswerKind::Accepted, "{output}");
    }
    assert_eq!(kind(1, "sold out at 10:30"), AnswerKind::Refused);
    assert_eq!(kind(75, "ERROR: no such row"), AnswerKind::Refused);
    assert_eq!(kind(255, "ERROR: no such row"), AnswerKind::Unhandled);
    assert_eq!(kind(139, ""), AnswerKind::Unhandled);
}

#[test]
fn an_error_is_serial_only_if_a_serial_run_raises_the_same_exception() {
    let python =
        |name| format!("Traceback (most recent call last):\n  File \"a.py\"\n    f()\n{name}\n");
    for [serial, other] in [
        [
            python("app.SoldOut"),
            python("psycopg.errors.UniqueViolation: key\nDETAIL: x"),
        ],
        [
            "Error: sold out\n    at f (a.js:1:1)\n",
            "error: key\n    at g (b.js:1:1)\n",
        ]
        .map(String::from),
        [
            "a.rb:3:in `f': sold out (SoldOut)\n",
            "b.rb:3:in `g': key (PG::UniqueViolation)\n",
        ]
        .map(String::from),
        [
            "Fatal error: Uncaught SoldOut: no",
            "Fatal error: Uncaught PDOException: key",
        ]
        .map(String::from),
    ] {
        let exit = |output: &str| vec![Answer::of_exit(Ok(1), output, &[])];
        let mut pair = Pair::new("t(n): 0").serial("t(n): 1", BOTH);
        pair.serial[1].run.processes[1].answers = exit(&serial);
        let oracle = Oracle::new(&pair.serial, &[], &[]).unwrap();
        let holds = |output: &str| {
            let mut run = pair.run("t(n): 1", BOTH);
            run.processes[1].answers = exit(output);
            detail(&oracle, &run).is_none()
        };
        assert!(holds(&serial), "{serial}");
        assert!(!holds(&other), "{other}");
        let chained = format!("{other}\n\n{serial}");
        assert!(holds(&chained), "{chained}");
    }
}

#[test]
fn the_loss_of_a_short_interval_is_not_within_the_tolerance() {
    let state = |seconds: i64| format!("plan(until): now+{}", DAY + seconds * 1_000_000);
    let mut pair = Pair::new(&state(0))
        .serial(&state(1), ONE)
        .serial(&state(2), BOTH);
    // Imitate a real server: the runs take 0.3 s, and the initial timestamp has microseconds, which
    // a JavaScript driver drops.
    pair.initial = tables(&format!("plan(until): now+{}", DAY + 999)).into();
    pair.serial[0].run.tables = pair.initial.to_vec();
    for serial in &mut pair.serial {
        serial.run.initial = Arc::clone(&pair.initial);
        serial.run.end_micros += 300_000;
    }
    assert_eq!(pair.judge(None, &state(2), BOTH), None);
    assert_eq!(
        pair.judge(None, &state(1), BOTH),
        race("the change of plan.until is 1 s instead of 2 s")
    );
    // Each process sleeps for a second, and then stores the time.
    for (seconds, serial) in (0..).zip(&mut pair.serial) {
        serial.run.end_micros += seconds * 1_000_000;
    }
    assert_eq!(pair.judge(None, &state(1), BOTH), None);
}

#[test]
fn only_runs_with_the_same_keys_show_that_an_order_is_unstable() {
    let pair = Pair::new("t(n): 0")
        .serial("t(n): 1", ONE)
        .serial("t(n): 2", BOTH);
    let instability = |second| {
        let repetitions = ["t(n): 0", second].map(|text| pair.run(text, BOTH));
        let oracle = Oracle::new(&pair.serial, &repetitions, &[]).unwrap();
        oracle.instability().map(str::to_owned)
    };
    assert_eq!(instability("t(n): 2"), None);
    assert_eq!(instability("t(n): 3").unwrap(), "t.n is 3 instead of 2");
}

#[test]
fn a_difference_names_its_row() {
    let state = |n| format!("t(id,n): 1,0|2,{n}");
    let pair = Pair::new(&state(0))
        .serial(&state(1), ONE)
        .serial(&state(2), BOTH);
    assert_eq!(
        pair.judge(None, &state(1), BOTH),
        race("t.n is 1 instead of 2 where id = 2")
    );
}

#[test]
fn times_a_second_apart_differ_unless_rounding_explains_it() {
    let mut pair = Pair::new("slot(at):")
        .serial("slot(at): now+1000000", ONE)
        .serial("slot(at): now+1000000|now+2000000", BOTH);
    let twice = "slot(at): now+1000000|now+1000000";
    assert_ne!(pair.judge(None, twice, BOTH), None);
    pair.serial[2].run.end_micros += 600_000;
    assert_eq!(pair.judge(None, twice, BOTH), None);
}

#[test]
fn a_logged_error_followed_by_the_usual_refusal_is_an_answer() {
    let is_answer = |status, output| {
        let pair = Pair::new("t(n): 0").serial("t(n): 1", &[(0, 1), (status, 0)]);
        let answer = Answer::of_exit(Ok(status), output, &["duplicate key".into()]);
        let oracle = Oracle::new(&pair.serial, &[], &[]).unwrap();
        let mut run = pair.run("t(n): 1", BOTH);
        run.processes[1].answers = vec![answer];
        detail(&oracle, &run).is_none()
    };
    let trace = "error: duplicate key\n    at f (a.js:1:1)\n";
    assert!(is_answer(4, trace));
    assert!(is_answer(1, "duplicate key"));
    assert!(!is_answer(1, trace));
}

#[test]
fn repetitions_show_the_range_of_random_fractions() {
    let judge = |[serial, concurrent]: [&str; 2], repetitions: [&str; 2]| {
        let pair = Pair::new("t(r):").serial(serial, BOTH);
        let repetitions = repetitions.map(|text| pair.run(text, BOTH));
        let oracle = Oracle::new(&pair.serial, &repetitions, &[]).unwrap();
        assert!(oracle.instability().is_none() && oracle.has_varying_fractions());
        detail(&oracle, &pair.run(concurrent, BOTH))
    };
    let few = judge(["t(r): 0.91", "t(r): 0.02"], ["t(r): 0.93", "t(r): 0.4"]);
    assert_eq!(few, None);
    let many = judge(
        ["t(r): 0.1|0.3|0.5|0.7|0.9", "t(r): 0.1|0.11|0.12|0.7|0.9"],
        ["t(r): 0.16|0.3|0.5|0.7|0.9", "t(r): 0.1|0.31|0.5|0.7|0.9"],
    );
    assert_eq!(many, None);
    let clock = judge(["t(r): 3.001", "t(r): 4.001"], ["t(r): 3.01", "t(r): 3.02"]);
    assert_ne!(clock, None);
}

#[test]
fn a_generated_value_that_is_overwritten_is_a_blind_spot() {
    let blind_spot = |[initial, first, both, perturbed]: [&str; 4]| {
        let pair = Pair::new(initial).serial(first, ONE).serial(both, BOTH);
        let oracle = Oracle::new(&pair.serial, &[pair.run(perturbed, BOTH)], &[]).unwrap();
        oracle.blind_spots().pop()
    };
    let note = blind_spot(["t(s): x0a1", "t(s): x1b2", "t(s): x2c3", "t(s): x3d4"]);
    assert!(note.is_some_and(|note| note.contains("`t.s`")));
    let inserted = ["t(s):", "t(s): x1b2", "t(s): x1b2|x2c3", "t(s): x3d4|x4e5"];
    assert_eq!(blind_spot(inserted), None);
    assert_eq!(
        blind_spot(["t(n): 0", "t(n): 1", "t(n): 2", "t(n): 2"]),
        None
    );
}

/// Judges the run whose final tables are `text`. `initial` has the initial tables, `serial` those
/// after the complete serial run, and `redrawn` those after its repetitions with other random
/// values.
fn judge_with_draws(initial: &str, serial: &str, redrawn: &[&str], text: &str) -> Option<String> {
    let pair = Pair::new(initial).serial(serial, BOTH);
    let redrawn = Vec::from_iter(redrawn.iter().map(|text| pair.run(text, BOTH)));
    let oracle = Oracle::new(&pair.serial, &[], &[]).unwrap();
    detail(&oracle.with_draws(&redrawn), &pair.run(text, BOTH))
}

#[test]
fn draws_are_erased_but_other_columns_and_rows_are_not() {
    let initial = "t(id,r,n): 1,0,0|2,0,0";
    let serial = "t(id,r,n): 1,7,2|2,50,0";
    let judge = |text| judge_with_draws(initial, serial, &["t(id,r,n): 1,4,2|2,50,0"], text);
    assert_eq!(judge("t(id,r,n): 1,9,2|2,50,0"), None);
    assert_eq!(judge("t(id,r,n): 1,0,2|2,50,0"), None);
    assert_ne!(judge("t(id,r,n): 1,9,1|2,50,0"), None);
    assert_ne!(judge("t(id,r,n): 1,9,2|2,25,0"), None);
}

#[test]
fn draws_among_a_few_words_do_not_excuse_another_word() {
    let redrawn = ["t(s): done", "t(s): failed"].repeat(4);
    let judge = |text| judge_with_draws("t(s): new", "t(s): done", &redrawn, text);
    assert_eq!(judge("t(s): failed"), None);
    assert_ne!(judge("t(s): running"), None);
}

#[test]
fn draws_that_pick_rows_do_not_excuse_picking_one_twice() {
    let state = |gifts| format!("voucher(code): a|b|c; gift(code): {gifts}");
    let judge =
        |gifts| judge_with_draws(&state(""), &state("a|b"), &[&state("a|c")], &state(gifts));
    assert_eq!(judge("b|c"), None);
    assert_ne!(judge("b|b"), None);
}

#[test]
fn draws_that_pick_rows_do_not_erase_their_values() {
    let initial = "t(id,n): 1,10|2,20";
    let serial = "t(id,n): 1,12|2,20";
    let lost = "t(id,n): 1,11|2,20";
    let judgment = judge_with_draws(initial, serial, &["t(id,n): 1,10|2,22"], lost);
    assert_ne!(judgment, None);
}

/// Returns two oracles for the serial runs of `pair`: one before and one after it has learned from
/// `repetitions`, which are the final tables of further runs of one serial order.
fn repeated_oracles(pair: &Pair, perturbed: &str, repetitions: &[&str]) -> [Oracle; 2] {
    let oracle = Oracle::new(&pair.serial, &[pair.run(perturbed, BOTH)], &[]).unwrap();
    let runs = Vec::from_iter(repetitions.iter().map(|text| pair.run(text, BOTH)));
    let order = oracle.closest_order(&runs[0]).unwrap().to_vec();
    let learned = oracle.clone();
    [
        oracle,
        learned.with_repetitions(&order, &runs, Dialect::Postgres),
    ]
}

#[test]
fn a_text_of_random_length_is_masked_but_its_neighbors_are_not() {
    let short = "t(n,text): 2,lorem ipsum";
    let long = "t(n,text): 2,dolor sit amet";
    let longer = "t(n,text): 2,a b c d";
    let pair = Pair::new("t(n,text):").serial(short, BOTH);
    for perturbed in [short, long] {
        let [first, learned] = repeated_oracles(&pair, perturbed, &[short, long]);
        assert_ne!(first.repetitions_needed(&pair.run(longer, BOTH)), 0);
        assert_eq!(learned.instability(), None);
        assert_eq!(detail(&learned, &pair.run(longer, BOTH)), None);
        assert_eq!(
            detail(&learned, &pair.run("t(n,text): 1,a b c d", BOTH)),
            race("t.n is 1 instead of 2")
        );
        assert_eq!(
            learned.blind_spots(),
            ["not compared, because it varies even without concurrency: `t.text`"]
        );
    }
}

#[test]
fn a_masked_text_is_watched_for_lost_updates() {
    let short = "t(id,notes): 1,first ok";
    let long = "t(id,notes): 1,first looks good";
    let pair = Pair::new("t(id,notes): 1,first").serial(short, BOTH);
    let [first, learned] = repeated_oracles(&pair, short, &[short, long]);
    assert_eq!(first.watches().count(), 0);
    assert!(learned.watches_read("SELECT notes FROM t", Dialect::Postgres));
}

#[test]
fn an_encoded_length_beside_a_token_may_have_a_value_that_no_repetition_had() {
    let state = |length: &str, token: usize| format!("t(data): gASV{length}wEA id{token}x9");
    let pair = Pair::new("t(data):").serial(&state("J", 100), BOTH);
    let repetitions = Vec::from_iter((0..16).map(|at| state(["J", "K"][at % 2], at)));
    let repetitions = Vec::from_iter(repetitions.iter().map(String::as_str));
    let [first, learned] = repeated_oracles(&pair, &state("J", 101), &repetitions);
    let suspect = pair.run(&state("I", 102), BOTH);
    assert_eq!(first.repetitions_needed(&suspect), 16);
    assert_eq!(detail(&learned, &suspect), None);
}

#[test]
fn a_hash_that_passes_for_a_uuid_is_like_any_other() {
    let uuid = "t(password): md5$aB3x$0123456789ab4def8123456789abcdef";
    let other = "t(password): md5$cD4y$0123456789ab0def0123456789abcdef";
    let third = "t(password): md5$eF5z$fedcba9876540def0123456789abcdef";
    let fourth = "t(password): md5$gH6w$aaaaba9876540def0123456789abcdef";
    for [serial, concurrent] in [[uuid, other], [other, uuid], [other, fourth]] {
        let pair = Pair::new("t(password):").serial(serial, BOTH);
        assert_eq!(pair.judge(Some(third), concurrent, BOTH), None);
    }
}

#[test]
fn a_random_choice_is_learned_from_the_closest_order() {
    let mut pair = Pair::new("t(n,color):")
        .serial("t(n,color): 1,none", BOTH)
        .serial("t(n,color): 2,red", BOTH);
    pair.serial[2].order = vec!["other".into(), "app".into()];
    let blue = "t(n,color): 2,blue";
    let [first, learned] = repeated_oracles(&pair, "t(n,color): 1,none", &[blue]);
    assert_ne!(detail(&first, &pair.run(blue, BOTH)), None);
    assert_eq!(detail(&learned, &pair.run(blue, BOTH)), None);
    assert_ne!(detail(&learned, &pair.run("t(n,color): 3,red", BOTH)), None);
}

#[test]
fn serial_outcomes_do_not_depend_on_when_they_were_recorded() {
    let outcomes = |delay: i64| {
        let row = |n: i64| format!("t(n,updated): {n},now+{}", delay + n);
        let pair = Pair::new("t(n,updated): 0,now+-3000000");
        let mut serial = pair.serial(&row(1), ONE).serial(&row(2), BOTH).serial;
        for SerialRun { run, .. } in &mut serial {
            run.start_micros += delay;
            run.end_micros += delay;
        }
        let oracle = Oracle::new(&serial, &[], &[]).unwrap();
        SerialOutcomes {
            tables: Arc::clone(&serial[0].run.initial),
            runs: Some((vec![serial[2].run.clone()], oracle)),
            is_endless: false,
        }
    };
    assert!(outcomes(0).equal(&outcomes(10_000_000)));
}

#[test]
fn a_recent_time_in_the_initial_rows_does_not_separate_those_of_the_runs() {
    const SECOND: i64 = 1_000_000;
    let row = |n: i64, start: i64| format!("t(n,created,paid): {n},now+-4000000,now+{start}");
    let pair = Pair::new("t(n,created,paid): 0,now+-4000000,never");
    let pair = pair.serial(&row(1, 0), ONE).serial(&row(2, 0), BOTH);
    let later = |start: i64| Run {
        start_micros: START + start,
        end_micros: START + start + 10,
        ..pair.run(&row(2, start), BOTH)
    };
    let oracle = Oracle::new(&pair.serial, &[later(3 * SECOND)], &[]).unwrap();
    assert_eq!(oracle.instability(), None);
    assert_eq!(detail(&oracle, &later(20 * SECOND)), None);
}

#[test]
fn a_random_value_that_happens_to_be_short_is_like_any_other() {
    for (row, [serial, perturbed, repeated, short]) in [
        ("X,X", ["471147114", "815815815", "123123123", "9876543"]),
        ("X,0", ["a1b2c3", "d4e5f6", "b7c8d9", "abcdef"]),
    ] {
        let state = |value| format!("t(a,b): {}", row.replace('X', value));
        let pair = Pair::new("t(a,b):").serial(&state(serial), BOTH);
        let run = |value| pair.run(&state(value), BOTH);
        let oracle = Oracle::new(&pair.serial, &[run(perturbed)], &[]).unwrap();
        let oracle = oracle.with_draws(&[run(repeated)]);
        assert_eq!(detail(&oracle, &run(short)), None, "{short}");
    }
}

#[test]
fn references_are_followed_to_the_end_of_a_chain() {
    const LENGTH: usize = 24;
    // Two chains of keys lead from the owners to the items with these names.
    let state = |offset: usize, [first, second]: [&str; 2]| {
        let key = |chain: usize, at: usize| offset + 100 * chain + at;
        let links = [1, 2].map(|chain| {
            let link = |at| format!("{},{}", key(chain, at + 1), key(chain, at));
            Vec::from_iter((0..LENGTH).map(link)).join("|")
        });
        format!(
            "owner(id,name): {},ann|{},bob; link(id,parent): {}; item(link,name): {},{first}|{},{second}",
            key(1, 0),
            key(2, 0),
            links.join("|"),
            key(1, LENGTH),
            key(2, LENGTH),
        )
    };
    let pair = Pair::new("owner(id,name):; link(id,parent):; item(link,name):")
        .serial(&state(0, ["pen", "mug"]), BOTH);
    let judge = |items| pair.judge(Some(&state(1000, ["pen", "mug"])), &state(500, items), BOTH);
    assert_eq!(judge(["pen", "mug"]), None);
    assert_ne!(judge(["mug", "pen"]), None);
}

#[test]
fn a_tolerance_is_stated_if_the_runs_write_a_value_to_which_it_applies() {
    let tolerances = |serial, repeated| {
        let pair = Pair::new("t(n,at): 5,now+0").serial(serial, BOTH);
        let oracle = Oracle::new(&pair.serial, &[pair.run(repeated, BOTH)], &[]).unwrap();
        oracle.tolerances().concat()
    };
    assert_eq!(tolerances("t(n,at): 3,now+0", "t(n,at): 3,now+0"), "");
    assert_eq!(
        tolerances("t(n,at): 5,now+4", "t(n,at): 5,now+4"),
        "timestamps may be off by 2 s plus the duration of the runs"
    );
    assert_eq!(
        tolerances("t(n,at): 3.01,now+0", "t(n,at): 3.02,now+0"),
        "fractions that vary between runs compared approximately"
    );
}
