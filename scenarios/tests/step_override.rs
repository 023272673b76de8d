//! Tests of variants that change, insert or remove single steps.

use rowlock_scenarios::scenario::StepAction;
use rowlock_scenarios::{FileError, Scenario, Source};

const BASE: &str = r#"title = "t"
databases = ["postgres"]
[[process]]
name = "a"
step = [
  { sql = "BEGIN" },
  { name = "look", sql = "SELECT 1" },
  { name = "take", sql = "SELECT 2", when = "look.rows > 0" },
]
[[process]]
name = "b"
step = [{ name = "take", sql = "SELECT 3" }]
[[variant]]
name = "v"
"#;

fn parse(steps: &str) -> Result<Scenario, FileError> {
    Scenario::parse(Source::new("x.toml", format!("{BASE}step = [{steps}]")))
}

/// Describes the steps of each process in the case with this index.
fn outline(steps: &str, case: usize) -> Vec<String> {
    let scenario = parse(steps).unwrap_or_else(|error| panic!("{error}"));
    let processes = scenario.cases[case].processes.iter().map(|process| {
        let steps = process.steps().iter().map(|step| {
            let action = match &step.action {
                StepAction::Sql(bound) => &bound.text.text,
                StepAction::App(description) => description,
                other => panic!("{other:?}"),
            };
            let condition = step.when_text.as_ref().map_or("", |_| "?");
            format!("{}{condition}={action}", step.name)
        });
        steps.collect::<Vec<_>>().join(", ")
    });
    processes.collect()
}

#[test]
fn a_change_keeps_the_other_keys_and_applies_to_every_process_with_the_step() {
    let change = r#"{ name = "take", sql = "SELECT 9" }"#;
    let changed = [
        "step1=BEGIN, look=SELECT 1, take?=SELECT 9",
        "take=SELECT 9",
    ];
    assert_eq!(outline(change, 1), changed);
    let original = [
        "step1=BEGIN, look=SELECT 1, take?=SELECT 2",
        "take=SELECT 3",
    ];
    assert_eq!(outline(change, 0), original);
}

#[test]
fn a_change_can_name_a_process_replace_the_action_and_drop_keys() {
    let change = r#"{ process = "a", name = "take", app = "work", unset = ["when"] }"#;
    let expected = ["step1=BEGIN, look=SELECT 1, take=work", "take=SELECT 3"];
    assert_eq!(outline(change, 1), expected);
}

#[test]
fn steps_are_inserted_in_file_order_and_default_names_are_those_of_the_top_level() {
    let changes = r#"{ before = "step1", app = "first" }, { name = "step1", remove = true },
        { after = "look", name = "x", app = "x" }, { after = "look", name = "y", app = "y" },
        { after = "y", name = "z", app = "z" }"#;
    let expected = "step1=first, look=SELECT 1, x=x, y=y, z=z, take?=SELECT 2";
    assert_eq!(outline(changes, 1), [expected, "take=SELECT 3"]);
}

#[test]
fn a_reference_to_a_renumbered_step_is_an_error() {
    let base = BASE.replace("look.rows > 0", "step1.ran");
    let text = format!(r#"{base}step = [{{ before = "step1", app = "first" }}]"#);
    let error = Scenario::parse(Source::new("x.toml", text)).expect_err("the step has moved");
    let expected = "the default name `step1` of a step of `a`, but a variant changes the numbers";
    assert!(error.to_string().contains(expected), "{error}");
}

#[test]
fn errors_point_at_the_override() {
    let cases = [
        (
            r#"{ name = "tak", app = "" }"#,
            "15:18: unknown step `tak`; did you mean `take`?",
        ),
        (
            r#"{ process = "b", name = "look" }"#,
            "15:33: process `b` has no step `look`",
        ),
        (
            r#"{ process = "none", name = "look" }"#,
            "15:21: unknown process `none`",
        ),
        (
            r#"{ name = "look", sql = "SELECT :no" }"#,
            "15:40: unknown variable `no`",
        ),
        (
            r#"{ name = "look", sq = "" }"#,
            "15:26: a step does not accept the key `sq`",
        ),
        (
            r#"{ name = "look", unset = ["when"] }"#,
            "15:35: step `look` has no key `when`",
        ),
        (
            r#"{ name = "take", remove = true, app = "" }"#,
            "15:41: a step that is removed",
        ),
        (
            r#"{ before = "look", after = "look" }"#,
            "15:9: a step can have only one of",
        ),
        (
            r#"{ app = "" }"#,
            "15:9: a step of a variant requires `name`, `before` or `after`",
        ),
        (
            r#"{ after = "look", name = "take", app = "" }"#,
            "duplicate step name `take`",
        ),
        (
            "]\nprocess = [",
            "15:1: a variant cannot have both `step` and `process`",
        ),
    ];
    for (steps, expected) in cases {
        let error = parse(steps).expect_err(steps).to_string();
        assert!(error.contains(expected), "{steps}: {error}");
    }
}
