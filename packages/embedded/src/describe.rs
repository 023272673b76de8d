//! Describes an [`Explorer`] as a scenario, so that the counterexamples of Rust tests are saved and
//! confirmed by the same code as those of files.

use std::collections::BTreeMap;
use std::sync::Arc;

use rowlock_explorer::{Explorer, ProcessSpec};
use rowlock_model::{Dialect, Isolation};
use rowlock_scenarios::scenario::{Body, Process, Property, Test, When, default_isolation};
use rowlock_scenarios::setup::Setup;
use rowlock_scenarios::source::Text;
use rowlock_scenarios::{Case, Scenario, Source};

/// Returns a scenario with one case that has the explorer's setup, bounds, processes and SQL
/// properties. The Rust code cannot be represented, so each process has only its name and settings,
/// and monitors are omitted.
pub(crate) fn scenario(explorer: &Explorer, title: &str) -> Scenario {
    let database = explorer.database();
    let isolation = default_isolation(database.dialect());
    let property = |when| {
        move |(name, sql): (&str, &str)| Property {
            name: name.into(),
            when,
            test: Test::Sql(text(sql)),
            span: 0..0,
        }
    };
    let invariants = explorer.invariants().map(property(When::Never));
    let end_conditions = explorer.end_conditions().map(property(When::AtEnd));
    let specs = explorer.specs().iter();
    let case = Case {
        setup: setup(explorer.setup_scripts(), database.dialect()),
        bounds: explorer.fault_bounds().clone(),
        pooler: database.pool_size(),
        found_rows: database.counts_found_rows(),
        guarantees: explorer.guarantees().to_vec(),
        ignore: explorer.ignored().to_vec(),
        processes: specs.flat_map(|spec| processes(spec, isolation)).collect(),
        properties: invariants.chain(end_conditions).collect(),
        ..Case::new(database.server_version(), isolation)
    };
    Scenario {
        source: Source::new("", ""),
        title: title.into(),
        description: "".into(),
        sources: Vec::new(),
        cases: vec![case],
    }
}

fn processes(spec: &ProcessSpec, default: Isolation) -> impl Iterator<Item = Process> {
    let body = Body::Actor {
        name: text(&spec.name),
        params: BTreeMap::new(),
    };
    (1..=spec.count).map(move |number| Process {
        label: match spec.count {
            1 => spec.name.as_str().into(),
            _ => format!("{}-{number}", spec.name).into(),
        },
        group: spec.name.as_str().into(),
        sessions: u8::try_from(spec.sessions).unwrap_or(u8::MAX),
        isolation: spec.isolation.unwrap_or(default),
        connect: spec.connect.as_deref().map(text),
        skew_micros: spec.skew_micros,
        body: body.clone(),
        events: Arc::from([]),
    })
}

/// Combines the scripts of an explorer into one.
fn setup(scripts: &[String], dialect: Dialect) -> Option<Setup> {
    let source = |script: &String| Source::new("the setup", script.as_str());
    match scripts {
        [only] => Some(Setup::inline(&source(only), text(only))),
        _ => Setup::from_files(&scripts.iter().map(source).collect::<Vec<_>>(), dialect),
    }
}

fn text(text: &str) -> Text {
    Text {
        text: text.into(),
        span: 0..0,
        verbatim: None,
    }
}
