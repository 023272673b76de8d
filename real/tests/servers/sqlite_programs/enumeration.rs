//! Compares the search with an enumeration of all orders of statements, which knows nothing about locks.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::path::Path;

use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use rusqlite::Connection;

use super::program::attempt;
use super::{JOURNALS, SETUP, parse, with_proxy};

const STATEMENTS: [&str; 9] = [
    "SELECT n FROM t",
    "SELECT n FROM t WHERE id = 1",
    "UPDATE t SET n = n * 2 + 1 WHERE id = 1 RETURNING n",
    "UPDATE t SET n = 5 WHERE n = 0 RETURNING n",
    "INSERT INTO t VALUES (2, 7)",
    "DELETE FROM t WHERE id = 2 RETURNING n",
    "SELECT n FROM u",
    "INSERT INTO u SELECT n FROM t",
    "INSERT INTO u VALUES (4)",
];

const NO_TIMEOUT: &str = "PRAGMA busy_timeout = 0";

thread_local! {
    static HAS_WAITED: Cell<bool> = const { Cell::new(false) };
}

fn random_script(random: &mut ChaCha8Rng) -> Vec<&'static str> {
    let mut pick = |options: &[&'static str]| options[random.next_u32() as usize % options.len()];
    // Without a timeout, every lock is a step and can be refused, so longer scripts would take thousands of runs.
    if pick(&["", "", "", NO_TIMEOUT]) == NO_TIMEOUT {
        return match pick(&["", "BEGIN", "BEGIN IMMEDIATE"]) {
            "" => vec![NO_TIMEOUT, pick(&STATEMENTS)],
            begin => vec![NO_TIMEOUT, begin, pick(&STATEMENTS), "COMMIT"],
        };
    }
    let begin = pick(&[
        "",
        "",
        "BEGIN",
        "BEGIN",
        "BEGIN IMMEDIATE",
        "BEGIN EXCLUSIVE",
    ]);
    let mut script = vec![begin, pick(&STATEMENTS), pick(&STATEMENTS)];
    script.extend((!begin.is_empty()).then(|| pick(&["COMMIT", "COMMIT", "ROLLBACK"])));
    script.push(pick(&["", "", STATEMENTS[0], STATEMENTS[2]]));
    script.retain(|sql| !sql.is_empty());
    script
}

/// Returns the output of two scripts if their statements run in an order, which has a bit for each statement.
/// Returns `None` if a statement would wait, and so would run later.
fn run_order(file: &Path, scripts: &[Vec<&str>; 2], order: u32) -> Option<[String; 2]> {
    let mut connections = [0, 1].map(|_| {
        let connection = Connection::open(file).unwrap();
        connection
            .execute_batch("PRAGMA synchronous = OFF")
            .unwrap();
        let note_wait = |_| {
            HAS_WAITED.set(true);
            false
        };
        connection.busy_handler(Some(note_wait)).unwrap();
        Some(connection)
    });
    let mut outputs = [String::new(), String::new()];
    let mut remaining = scripts.each_ref().map(|script| script.iter());
    for position in 0..scripts[0].len() + scripts[1].len() {
        let at = (order >> position & 1) as usize;
        outputs[at] += &attempt(connections[at].as_ref()?, remaining[at].next()?);
        if HAS_WAITED.take() {
            return None;
        }
        connections[at].take_if(|_| remaining[at].len() == 0);
    }
    Some(outputs)
}

fn enumerate(journal: &str, scripts: &[Vec<&str>; 2]) -> BTreeSet<[String; 2]> {
    let directory = tempfile::tempdir().unwrap();
    let [template, file] = ["template", "file"].map(|name| directory.path().join(name));
    let setup = format!("PRAGMA journal_mode = {journal}; {SETUP}");
    Connection::open(&template)
        .unwrap()
        .execute_batch(&setup)
        .unwrap();
    let orders = 0..1_u32 << (scripts[0].len() + scripts[1].len());
    let orders = orders.filter(|order| order.count_ones() as usize == scripts[1].len());
    let run = |order| {
        std::fs::copy(&template, &file).unwrap();
        run_order(&file, scripts, order)
    };
    orders.filter_map(run).collect()
}

/// Checks that the search finds every outcome of the enumeration for the pair of scripts of a seed. Any other
/// outcome must have "database is locked", which can also strike while the other statement is running.
pub(super) fn compare(seed: u64) {
    let mut random = ChaCha8Rng::seed_from_u64(seed);
    let journal = JOURNALS[seed as usize % 2];
    let scripts = [0, 1].map(|_| random_script(&mut random));
    let texts = scripts
        .each_ref()
        .map(|script| format!("try {}", script.join("|try ")));
    let mut case = parse(journal, "", &[&texts[0], &texts[1]]);
    case.guarantees.clear();
    let context = format!("seed {seed}, {journal}: {texts:?}");
    let runs = with_proxy(&case, |proxy, options| proxy.outcomes(options, true)).expect(&context);
    println!("{} runs for {context}", runs.len());
    let printed = |outcome: &String| {
        let mut lines = outcome
            .lines()
            .filter_map(|line| line.split_once(" prints: "));
        [0, 1].map(|_| lines.next().unwrap().1.to_owned())
    };
    let found = BTreeSet::from_iter(runs.iter().map(printed));
    let expected = enumerate(journal, &scripts);
    assert_eq!(
        expected.difference(&found).next(),
        None,
        "missed, with {context}"
    );
    let may_be_refused =
        |at: usize| scripts[at].contains(&NO_TIMEOUT) || scripts[at].contains(&"BEGIN");
    for outputs in found.difference(&expected) {
        let is_refused = |at: usize| may_be_refused(at) && outputs[at].contains("error 5");
        assert!(
            is_refused(0) || is_refused(1),
            "invented {outputs:?}, with {context}"
        );
    }
}
