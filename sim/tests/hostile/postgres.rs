//! Hostile input for PostgreSQL. `postgres.txt` lists the scripts and describes their format.

use rowlock_postgres::Postgres;

use super::runner::{Case, Expected, Server, check, check_extreme_values};

const POSTGRES: Server = || Box::new(Postgres::default());

/// Expands each `«N:text»` in a script.
fn expand(template: &str) -> String {
    let mut pieces = template.split(['«', '»']);
    let mut sql = pieces.next().unwrap_or_default().to_owned();
    while let (Some(repeated), Some(plain)) = (pieces.next(), pieces.next()) {
        let (count, text) = repeated.split_once(':').expect("a count and a text");
        for i in 0..count.parse::<usize>().expect("a count") {
            let numbered = text.replace('#', &i.to_string());
            sql += &numbered.replace('@', &(i + 1).to_string());
        }
        sql += plain;
    }
    sql
}

fn case(line: &'static str) -> Case {
    let (name, rest) = line.split_once(" | ").expect("a name");
    let (outcome, template) = rest.split_once(" | ").expect("an outcome and a script");
    let expected = match outcome.split_once(' ') {
        Some(("=", value)) => Expected::Value(value),
        Some((_, text)) => Expected::Error("unsupported", text),
        None if outcome == "stopped" => Expected::Interrupted,
        None => Expected::Error(outcome, ""),
    };
    (name, expand(template), expected)
}

#[test]
fn postgres_survives_hostile_scripts() {
    let lines = include_str!("postgres.txt").lines();
    let cases = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
    check(POSTGRES, cases.map(case).collect());
}

#[test]
fn postgres_does_not_panic_on_extreme_values() {
    check_extreme_values(
        POSTGRES,
        &[
            "($1)::date + interval '1 day'",
            "($1)::timestamptz",
            "($1)::time",
            "-($1)::interval",
            "($1)::text::jsonb",
            "to_timestamp($1)::date",
            "make_interval(secs => $1)::text",
            "make_interval(secs => $1)::interval(0)",
            "now() + ($1)::interval * $2",
            "($1)::numeric / $2",
            "round($1, ($2)::int)",
            "substr(($1)::text, ($2)::int, 2147483647)",
            "int8range($1, $2, '(]')",
        ],
    );
}
