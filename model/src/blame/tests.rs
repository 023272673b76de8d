use super::place::{fork, place, stack_of_call};
use super::{Blame, BlameKind, BlamedStatement, Identity, identity};
use crate::Dialect;
use crate::call_stack::Mention::{Nothing, Statement, Table};
use crate::call_stack::{Mention, Orm, StackFrame};

type Call = (&'static str, u32, Mention);

fn frame(&(function, line, mention): &Call) -> StackFrame {
    StackFrame {
        path: "app.py".to_owned(),
        line,
        function: Some(function.to_owned()),
        excerpt: Vec::new(),
        orm: None,
        library: None,
        mention,
    }
}

fn signature(place: Option<&StackFrame>, sql: &str, dialect: Dialect) -> String {
    let blamed = BlamedStatement {
        place: place.cloned(),
        ..BlamedStatement::new(0, None)
    };
    identity::signature(&blamed, sql, dialect)
}

/// Returns the line numbers at which the two statements of a race are reported, given their call
/// stacks.
fn lines(check: &[Call], act: &[Call]) -> [Option<u32>; 2] {
    let [check, act] = [check, act].map(|calls| Vec::from_iter(calls.iter().map(frame)));
    [place(&check, &act), place(&act, &check)].map(|place| Some(place?.line))
}

#[test]
fn the_innermost_function_that_spells_a_statement_out_is_its_place() {
    let check = [
        ("query", 2, Nothing),
        ("get", 5, Statement),
        ("view", 20, Statement),
    ];
    let act = [
        ("query", 2, Nothing),
        ("pay", 9, Statement),
        ("view", 21, Table),
    ];
    assert_eq!(lines(&check, &act), [Some(5), Some(9)]);
}

#[test]
fn a_repository_leaves_the_decision_to_its_caller() {
    let check = [
        ("get", 5, Statement),
        ("spend", 20, Statement),
        ("view", 30, Statement),
    ];
    let act = [
        ("save", 9, Table),
        ("spend", 22, Table),
        ("view", 30, Statement),
    ];
    assert_eq!(lines(&check, &act), [Some(5), Some(22)]);
}

#[test]
fn the_function_that_checks_and_acts_is_never_a_helper() {
    let check = [
        ("get", 2, Nothing),
        ("upsert", 5, Nothing),
        ("view", 20, Statement),
    ];
    // The outer frames are lost after an `await`.
    let act = [("commit", 3, Nothing), ("upsert", 7, Nothing)];
    assert_eq!(lines(&check, &act), [Some(5), Some(7)]);
}

#[test]
fn two_lines_of_a_helper_with_different_callers_are_no_check_and_act() {
    let check = [("query", 2, Nothing), ("validate", 10, Statement)];
    let act = [("query", 4, Nothing), ("create", 20, Table)];
    assert_eq!(lines(&check, &act), [Some(10), Some(20)]);
}

#[test]
fn one_call_can_be_both_unless_it_only_passes_the_request_on() {
    let view = ("view", 20, Statement);
    assert_eq!(lines(&[view], &[("save", 5, Nothing), view]), [Some(20); 2]);
    let wrapper = ("wrapper", 3, Nothing);
    assert_eq!(lines(&[wrapper], &[wrapper]), [None; 2]);
    assert_eq!(lines(&[wrapper], &[view, wrapper]), [None, Some(20)]);
}

#[test]
fn a_call_of_an_orm_is_a_place_without_naming_the_table_but_a_call_of_a_package_is_not() {
    let mut stack = [frame(&("view", 20, Nothing))];
    stack[0].orm = Some(Orm::Prisma);
    assert!(place(&stack, &stack).is_some());
    stack[0].library = Some("views/generic.py:7".to_owned());
    assert!(place(&stack, &stack).is_none());
    assert!(place(&stack, &[]).is_none());
}

#[test]
fn a_call_that_names_one_of_its_tables_is_no_helper_for_the_others() {
    let stack = |mention, caller| {
        let calls = [("get", 5, mention), ("view", caller, Statement)];
        Vec::from_iter(calls.iter().map(frame))
    };
    let stacks = [stack(Statement, 20), stack(Nothing, 20), stack(Nothing, 21)];
    let stacks = stacks.into_iter().enumerate().collect();
    let line = |event| place(&stack_of_call(&stacks, event), &[]).map(|place| place.line);
    assert_eq!([line(1), line(2)], [Some(5), Some(21)]);
}

#[test]
fn a_signature_has_no_values() {
    let of = |sql| signature(None, sql, Dialect::Postgres);
    let first = of("UPDATE t SET a = 1.5, b = NULL WHERE id IN ($1) /* one */");
    assert_eq!(
        first,
        of("update t set a = -2, b = E'x'::text where id in (7, 8)")
    );
    assert!(first.starts_with("UPDATE@"));
    assert_ne!(first, of("UPDATE t SET a = 1 WHERE id IN (1)"));
    assert_ne!(first, of("UPDATE t SET a = 1, id = 2 WHERE b IN (1)"));
    let of = |sql| signature(None, sql, Dialect::MySql);
    assert_eq!(
        of(r#"SELECT `a` FROM t WHERE b = "x""#),
        of(r"SELECT a FROM t WHERE b = 'it\'s'")
    );
}

#[test]
fn a_signature_outlives_moved_lines_and_new_columns_but_tells_two_calls_apart() {
    let of = |line, source: &str, sql| {
        let mut place = frame(&("pay", line, Statement));
        place.excerpt = (line..).zip(source.lines().map(str::to_owned)).collect();
        signature(Some(&place), sql, Dialect::Postgres)
    };
    let query = "SELECT a FROM t WHERE id = 1";
    let first = of(5, "get(\n  payer)\nlog()", query);
    assert!(first.starts_with("pay@"));
    assert_eq!(
        first,
        of(9, "  get(payer)", "SELECT a, b FROM t WHERE id = 2")
    );
    assert_ne!(first, of(5, "get(\n  payee)\nlog()", query));
    assert_ne!(first, of(5, "get(payer)", "SELECT a FROM t WHERE code = 1"));
}

#[test]
fn the_columns_that_a_statement_returns_are_no_part_of_its_signature() {
    let of = |sql: &str| signature(None, sql, Dialect::Postgres);
    for sql in [
        "UPDATE t SET a = 1 WHERE id = 1 RETURNING COLUMNS",
        "INSERT INTO t (a) VALUES (1) RETURNING COLUMNS",
        "SELECT COLUMNS FROM t WHERE id = 1 GROUP BY COLUMNS",
    ] {
        assert_eq!(
            of(&sql.replace("COLUMNS", "x")),
            of(&sql.replace("COLUMNS", "x, y")),
            "{sql}"
        );
    }
}

#[test]
fn a_line_that_sends_both_statements_for_different_callers_is_a_wrapper_whatever_it_names() {
    let wrapper = ("run", 2, Statement);
    let check = [wrapper, ("validate", 10, Statement)];
    let act = [wrapper, ("create", 20, Statement)];
    assert_eq!(lines(&check, &act), [Some(10), Some(20)]);
}

#[test]
fn two_functions_that_use_one_getter_and_one_setter_have_two_races() {
    let race = |function, line| {
        let statement = |place: Call, line| BlamedStatement {
            place: Some(frame(&place)),
            caller: Some(frame(&(function, line, Table))),
            ..BlamedStatement::new(0, None)
        };
        let blame = Blame {
            kind: BlameKind::StaleRead,
            check: statement(("get", 2, Statement), line),
            act: statement(("save", 5, Statement), line + 1),
            interference: None,
        };
        let signature = identity::signature(&blame.act, "COMMIT", Dialect::Postgres);
        (Identity::of(&[blame]), signature)
    };
    let first = race("withdraw", 10);
    let second = race("redeem", 20);
    assert_ne!(first.0, second.0);
    assert_ne!(first.1, second.1);
}

#[test]
fn an_anonymous_wrapper_that_an_await_has_lost_does_not_check_and_act() {
    let anonymous = |line| StackFrame {
        function: None,
        ..frame(&("", line, Nothing))
    };
    let spend = |line| frame(&("spend", line, Statement));
    let handler = anonymous(26);
    let wrapper = anonymous(21);
    let check = [spend(23), handler.clone(), wrapper.clone()];
    let act = [spend(24), handler.clone()];
    assert_eq!([fork(&check, &act), fork(&act, &check)], [Some(0); 2]);
    assert_eq!(fork(&[anonymous(29), wrapper], &[anonymous(30)]), Some(0));
}
