//! Compares default and alternative query plans with those of real servers (`innodb/plans.txt`).

use rowlock_engine::database::Plans;
use rowlock_model::ErrorClass;
use rowlock_model::plan::{PlanChoice, PlanForcing};

use crate::innodb::{Outcome, Server, Target, result_text};

/// A statement on one server, with one line for each of its plans.
struct Case {
    fixture: Vec<String>,
    sql: String,
    server: String,
    plans: Vec<String>,
}

fn parse(text: &str) -> Vec<Case> {
    let mut cases: Vec<Case> = Vec::new();
    let mut fixture = "";
    let mut sql = "";
    for line in text
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
    {
        if let Some(plan) = line.strip_prefix("    ") {
            cases
                .last_mut()
                .expect("a server is named")
                .plans
                .push(plan.to_owned());
        } else if let Some(server) = line.strip_prefix("  ") {
            cases.push(Case {
                fixture: fixture.split("; ").map(str::to_owned).collect(),
                sql: sql.to_owned(),
                server: server.to_owned(),
                plans: Vec::new(),
            });
        } else if let Some(script) = line.strip_prefix("fixture ") {
            fixture = script;
        } else {
            sql = line;
        }
    }
    cases
}

fn send(server: &mut Server, name: &str, sql: &str) -> String {
    let session = server.session(name);
    match server.send(session, sql) {
        Outcome::Done(result) => result_text(&result, 0),
        Outcome::Blocked => "blocked".to_owned(),
    }
}

/// Runs a case with the given plans. Returns its result with the rows that it leaves unlocked, and
/// the alternative plans.
fn run(case: &Case, plans: &[PlanChoice]) -> (String, Vec<PlanChoice>) {
    let mut server = Server::new(&Target::parse(&format!("{}@rr", case.server)));
    server.setup(&case.fixture);
    server.db.use_plans(plans);
    send(&mut server, "A", "begin");
    let mut outcome = String::new();
    for sql in case.sql.split("; ") {
        outcome = send(&mut server, "A", sql);
    }
    let alternatives = server.db.alternative_plans();
    let tables = case
        .fixture
        .iter()
        .filter_map(|sql| sql.strip_prefix("create table "));
    for table in tables.filter_map(|rest| rest.split(' ').next()) {
        let probe = format!("select id from {table} force index (primary) for update skip locked");
        let free = send(&mut server, "B", &probe).replace("rows ", "");
        outcome += &format!(", free in {table} {free}");
    }
    (outcome, alternatives)
}

fn forcing_text(sql: &str, forcing: &PlanForcing) -> String {
    let statement = forcing.sql.clone().unwrap_or_else(|| sql.to_owned());
    [&forcing.before[..], &[statement]].concat().join("; ")
}

#[test]
fn plans_and_their_locks_match_the_servers() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/innodb/plans.txt");
    let cases = parse(&std::fs::read_to_string(path).expect("the file is readable"));
    assert!(!cases.is_empty());
    let mut failures = Vec::new();
    for case in &cases {
        let (outcome, alternatives) = run(case, &[]);
        let mut lines = vec![format!("default | - | {outcome}")];
        for plan in alternatives {
            let forcing = plan.statement_plan().and_then(|plan| plan.forcing.as_ref());
            lines.push(match forcing {
                Some(forcing) => {
                    let (outcome, _) = run(case, std::slice::from_ref(&plan));
                    format!(
                        "{} | {} | {outcome}",
                        plan.name(),
                        forcing_text(plan.sql().unwrap_or_default(), forcing)
                    )
                }
                None => format!("{} | - | -", plan.name()),
            });
        }
        if lines != case.plans {
            let actual = lines.join("\n    ");
            let expected = case.plans.join("\n    ");
            let name = format!("{} on {}", case.sql, case.server);
            failures.push(format!("{name}\n    {actual}\n  expected\n    {expected}"));
        }
    }
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
}

#[test]
fn a_comment_does_not_change_which_plans_can_be_forced() {
    let count_forced = |case: &Case| {
        let (_, alternatives) = run(case, &[]);
        let plans = alternatives.iter().filter_map(|plan| plan.statement_plan());
        plans.filter(|plan| plan.forcing.is_some()).count()
    };
    for mut case in parse(include_str!("innodb/plans.txt")) {
        let expected = count_forced(&case);
        case.sql = case.sql.replacen(" from ", " /* ;* /*+ */ from ", 1);
        assert_eq!(count_forced(&case), expected, "{}", case.sql);
    }
}

#[test]
fn unmodeled_hints_and_switches_are_unsupported() {
    let mut server = Server::new(&Target::parse("mysql-9.7@rr"));
    server.setup(&["create table t (id int primary key, n int, key n (n))".to_owned()]);
    let session = server.session("A");
    for sql in [
        "select /*+ INDEX(t missing) */ id from t",
        "select /*+ INDEX(@block t n) */ id from t",
        "select /*+ INDEX(t n) NO_INDEX(t n) */ id from t",
        "select /*+ JOIN_ORDER(b, a) */ 1 from t a left join t b on a.n = b.id",
        "insert /*+ INDEX(t n) */ into t select id + 1, n from t",
        "set optimizer_switch = 'index_condition_pushdown=off'",
        "set optimizer_switch = 'semijoin=off'",
    ] {
        let outcome = server.send(session, sql);
        let is_unsupported =
            matches!(&outcome, Outcome::Done(Err(error)) if error.class == ErrorClass::Unsupported);
        assert!(is_unsupported, "{sql}: {outcome:?}");
    }
}

#[test]
fn json_table_is_unsupported() {
    for target in ["mysql-9.7@rr", "mariadb-11.8@rr"] {
        let mut server = Server::new(&Target::parse(target));
        let session = server.session("A");
        let sql = "select * from json_table('[1]', '$[*]' columns (a int path '$')) t";
        let outcome = server.send(session, sql);
        let is_unsupported =
            matches!(&outcome, Outcome::Done(Err(error)) if error.class == ErrorClass::Unsupported);
        assert!(is_unsupported, "{target}: {outcome:?}");
    }
}
