//! Parses scenario, schedule and spec files, and runs a small part of each on a simulated server.
//! The length of the input selects that part.

use std::ops::ControlFlow;

use rowlock_embedded::{Isolation, PostgresVersion, Random, ServerVersion};
use rowlock_engine::pooler::Pooler;
use rowlock_model::DefaultVersions;
use rowlock_model::verdict::Limits;
use rowlock_pipeline::run::{
    CaseOutcome, ExploreOptions, FileError, Scenario, ScheduleFile, SearchMode, Source, check_case,
    schedule_file,
};
use rowlock_reports::{Diagnostic, Palette, RenderOptions, terminal};
use rowlock_scenarios::replay::{ReplaySource, replay_with_trace};
use rowlock_scenarios::spec::{self, Spec};
use rowlock_sim::harness::SimHarness;
use rowlock_sim::spec_harness::SimSpecHarness;

use super::limit_work;

/// The terminal width, in columns.
const WIDTH: usize = 80;

/// Checks one case of a scenario file. Returns the schedule file of its counterexample, if any.
pub fn scenario(input: &[u8]) -> Option<String> {
    let source = source(input);
    // The parser reads the files that these keys name, however they are spelled.
    if ["setup_file", "sql_file", "\\u", "\\U", "\\x"]
        .iter()
        .any(|text| source.text.contains(text))
    {
        return None;
    }
    let _guard = limit_work();
    check(&parsed(Scenario::parse_with(
        source,
        DefaultVersions::default(),
    ))?)
}

/// Replays a schedule file, and writes it again.
pub fn schedule(input: &[u8]) {
    let _guard = limit_work();
    let Some(file) = parsed(ScheduleFile::parse(source(input))) else {
        return;
    };
    let _ = file.to_string();
    let mut versions = ServerVersion::ALL.into_iter();
    let default = versions.find(|version| version.dialect() == file.database);
    let version = file
        .version
        .or(default)
        .expect("every product has a version");
    replay(version, ReplaySource::File(&file));
}

/// Runs the first permutations of an isolation spec, or checks it as a scenario.
pub fn spec(input: &[u8]) {
    let _guard = limit_work();
    if input.len().is_multiple_of(4) {
        let scenario = Scenario::from_spec(source(input), &[Isolation::Serializable]);
        parsed(scenario).as_ref().and_then(check);
    } else if let Some(spec) = parsed(Spec::parse(&source(input))) {
        spec.header();
        let mut harness = SimSpecHarness::new(PostgresVersion::default(), None);
        let _ = spec::run(&spec, "input", &mut harness, |number| number <= 3, drop);
    }
}

fn source(input: &[u8]) -> Source {
    Source::new("input", String::from_utf8_lossy(input))
}

/// Returns a parsed file, or renders its first problem.
fn parsed<T>(result: Result<T, FileError>) -> Option<T> {
    let render = |error: FileError| {
        let diagnostic = Diagnostic {
            source: error.source.text.to_string(),
            span: Some(error.problems[0].span.clone()),
            ..Diagnostic::file("input", error.to_string())
        };
        diagnostic.render(false, WIDTH)
    };
    result.map_err(render).ok()
}

fn check(scenario: &Scenario) -> Option<String> {
    let selector = scenario.source.text.len();
    let case = &scenario.cases[selector.checked_rem(scenario.cases.len())?];
    if case.has_programs() {
        return None;
    }
    if let Some(index) = selector.checked_rem(case.pinned.len()) {
        replay(
            case.version,
            ReplaySource::Pinned(case, &case.pinned[index]),
        );
    }
    if case.processes.is_empty() {
        return None;
    }
    let search = match selector % 7 {
        4.. => SearchMode::Random(Random {
            executions: 3,
            ..Random::default()
        }),
        _ => SearchMode::Exhaustive,
    };
    let options = ExploreOptions {
        search,
        limits: Limits {
            states: 50,
            memory_bytes: 1 << 30,
            time_ms: 0,
            depth: 60,
        },
        record_traces: true,
        ..ExploreOptions::default()
    };
    let mut stop = |_: &_| ControlFlow::Break("the first progress report".to_owned());
    let exploration = match check_case(scenario, case, &options, &mut stop) {
        CaseOutcome::Done(exploration, _) => exploration,
        CaseOutcome::Internal(diagnostic) => panic!("{}", diagnostic.title),
        CaseOutcome::Unsupported(diagnostic) | CaseOutcome::Invalid(diagnostic) => {
            diagnostic.render(false, WIDTH);
            return None;
        }
    };
    let violation = exploration.verdict.violation()?;
    let options = RenderOptions {
        width: WIDTH,
        palette: Palette::plain(),
        verbose: false,
    };
    terminal::violation(&scenario.title, "", violation, "", &options);
    let text = schedule_file(scenario, case, violation).to_string();
    if let Err(error) = ScheduleFile::parse(source(text.as_bytes())) {
        panic!("a counterexample cannot be read back: {error}\n{text}");
    }
    Some(text)
}

fn replay(version: ServerVersion, script: ReplaySource<'_>) {
    let mut harness = match version {
        ServerVersion::Postgres(version) => SimHarness::new("", move || {
            Pooler::new(rowlock_embedded::postgres_version(version), 0)
        }),
        ServerVersion::MySql(version) => {
            SimHarness::new("", move || rowlock_embedded::mysql_version(version))
        }
        ServerVersion::MariaDb(version) => {
            SimHarness::new("", move || rowlock_embedded::mariadb_version(version))
        }
        ServerVersion::Sqlite => SimHarness::new("", rowlock_embedded::sqlite),
    };
    let plans = match script {
        ReplaySource::File(file) => &file.schedule.plans[..],
        ReplaySource::Pinned(..) => &[],
    };
    let _ = replay_with_trace(&mut harness, script, plans);
}
