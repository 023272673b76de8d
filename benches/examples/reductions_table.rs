//! Measures how much each reduction saves on scenario files, and prints the results as a table:
//! `cargo run --release -p rowlock-benches --example reductions_table scenarios/*/*.toml`.
//!
//! Every case is explored exhaustively, even after a violation. Each large case gets a row, as does
//! the total for each database. No reduction may lose a final state or a violation.

use std::collections::BTreeMap;

use rowlock_engine::database::Engine;
use rowlock_explorer::{OutcomeSet, Reductions};
use rowlock_model::Dialect;
use rowlock_model::verdict::Limits;
use rowlock_mysql::MySql;
use rowlock_mysql::flavor::Flavor;
use rowlock_postgres::Postgres;
use rowlock_scenarios::{Case, Scenario, Source};
use rowlock_sim::scenario::explorer;
use rowlock_sqlite::Sqlite;

/// The number of states from which a case gets its own row.
const LARGE: u64 = 1_000;
/// The number of states at which a case is abandoned.
const STATES_MAX: u64 = 100_000;

const NONE: Reductions = Reductions::NONE;
const COLUMNS: [Reductions; 7] = [
    NONE,
    Reductions {
        sleep_sets: true,
        ..NONE
    },
    Reductions {
        invisible_steps: true,
        ..NONE
    },
    Reductions {
        symmetry: true,
        ..NONE
    },
    Reductions {
        row_order: true,
        ..NONE
    },
    Reductions {
        relative_times: true,
        ..NONE
    },
    Reductions::ALL,
];

/// The state and transition counts summed over all cases of a database.
#[derive(Default)]
struct Total {
    cases: usize,
    abandoned: usize,
    found: [(u64, u64); COLUMNS.len()],
}

fn collect_outcomes(case: &Case, reductions: Reductions) -> Option<OutcomeSet> {
    match case.database {
        Dialect::Postgres => collect_outcomes_on(case, Postgres::default(), reductions),
        Dialect::MySql => collect_outcomes_on(case, MySql::new(Flavor::MYSQL), reductions),
        Dialect::MariaDb => {
            collect_outcomes_on(case, MySql::new(Flavor::MARIADB_10_11), reductions)
        }
        Dialect::Sqlite => collect_outcomes_on(case, Sqlite::default(), reductions),
    }
}

fn collect_outcomes_on(case: &Case, db: impl Engine, reductions: Reductions) -> Option<OutcomeSet> {
    let explorer = explorer(case, Box::new(db), &|_| None).ok()?;
    let limits = Limits {
        states: STATES_MAX,
        ..Limits::default()
    };
    let explorer = explorer.limits(limits).reductions(reductions);
    let outcomes = explorer.outcomes().ok()?;
    let mut names = outcomes.violated.keys();
    let limited = names.any(|name| name.starts_with("limit: "));
    (!limited).then_some(outcomes)
}

fn main() {
    println!(
        "| case | none | sleep sets | invisible steps | symmetry | row order | relative times | all |"
    );
    println!("| --- | --- | --- | --- | --- | --- | --- | --- |");
    let mut totals: BTreeMap<String, Total> = BTreeMap::new();
    for path in std::env::args().skip(1) {
        let text = std::fs::read_to_string(&path).expect("the file can be read");
        let Ok(scenario) = Scenario::parse(Source::new(path.as_str(), text)) else {
            continue;
        };
        for case in scenario
            .cases
            .iter()
            .filter(|case| !case.processes.is_empty())
        {
            let total = totals.entry(case.database.to_string()).or_default();
            let all = COLUMNS.map(|reductions| collect_outcomes(case, reductions));
            let all: Option<Vec<OutcomeSet>> = all.into_iter().collect();
            let Some(all) = all else {
                total.abandoned += 1;
                continue;
            };
            for (some, reductions) in all.iter().zip(COLUMNS) {
                let lost = all[0].missing_in(some);
                assert_eq!(lost, None, "{path}, {}, {reductions:?}", case.database);
            }
            total.cases += 1;
            for (total, found) in total.found.iter_mut().zip(&all) {
                total.0 += found.states;
                total.1 += found.transitions;
            }
            if all[0].states >= LARGE {
                let name = path.rsplit('/').next().unwrap_or(&path);
                let variant = match &*case.variant {
                    "" => String::new(),
                    variant => format!(", {variant}"),
                };
                let cells = cells(all.iter().map(|s| (s.states, s.transitions)));
                let database = case.database;
                let isolation = case.isolation;
                println!("| {name}{variant}, {database}, {isolation} | {cells} |");
            }
        }
    }
    for (database, total) in &totals {
        let cells = cells(total.found.iter().copied());
        println!("| **{database}: {} cases** | {cells} |", total.cases);
    }
    let abandoned: usize = totals.values().map(|total| total.abandoned).sum();
    println!(
        "\n{abandoned} cases have more than {STATES_MAX} states or cannot be explored in this mode."
    );
}

fn cells(found: impl Iterator<Item = (u64, u64)>) -> String {
    let cells = found.map(|(states, transitions)| format!("{states} / {transitions}"));
    cells.collect::<Vec<_>>().join(" | ")
}
