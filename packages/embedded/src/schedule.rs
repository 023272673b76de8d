//! Converts counterexamples into schedule files.

use std::path::Path;

use rowlock_engine::server_ids::server_ids_in;
use rowlock_model::Property;
use rowlock_model::verdict::Violation;
use rowlock_reports::Case as ReportCase;
use rowlock_scenarios::scenario::{Test, When};
use rowlock_scenarios::schedule::{ScheduleFile, ScheduleProcess};
use rowlock_scenarios::{Case, Scenario};

/// Builds a self-contained schedule file that reproduces a violation.
pub fn schedule_file(scenario: &Scenario, case: &Case, violation: &Violation) -> ScheduleFile {
    let processes = case.processes.iter().map(|process| ScheduleProcess {
        label: process.label.clone(),
        sessions: process.sessions,
        isolation: (process.isolation != case.isolation).then_some(process.isolation),
        skew_micros: process.skew_micros,
        connect: process.connect.as_ref().map(|script| script.text.clone()),
    });
    ScheduleFile {
        title: scenario.title.clone(),
        scenario: scenario.source.path.clone(),
        variant: case.variant.clone(),
        property: violation.property.name().into(),
        kind: violation.finding.as_ref().map(|finding| finding.kind),
        detail: violation.detail.as_str().into(),
        check: check_query(case, &violation.property),
        database: case.database,
        version: Some(case.version),
        isolation: case.isolation,
        bounds: case.bounds.clone(),
        granularity: violation.schedule.granularity(),
        pooler: case.pooler,
        found_rows: case.found_rows,
        processes: processes.collect(),
        setup: case.setup.as_ref().map(|script| script.text.clone()),
        schedule: violation.schedule.clone(),
        relevant_events: violation.relevant_events.clone(),
        server_ids: server_ids_in(case.database, &violation.schedule),
        conditions: Vec::new(),
    }
}

/// Returns the query of `property` if it is one that must return no rows.
fn check_query(case: &Case, property: &Property) -> Option<std::sync::Arc<str>> {
    let property = case
        .properties
        .iter()
        .find(|p| property.is_stated_as(&p.name))?;
    match (&property.test, property.when) {
        (Test::Sql(sql), When::Never | When::AtEnd) => Some(sql.text.clone()),
        _ => None,
    }
}

/// Returns the schedule file name for a case, such as `job-fixed-postgres-read-committed.schedule`.
pub fn schedule_file_name(case: &ReportCase) -> String {
    let stem = Path::new(&case.file).file_stem().unwrap_or_default();
    let mut parts = vec![stem.to_string_lossy().into_owned()];
    parts.extend(case.variant.clone());
    parts.push(case.database_name().to_string());
    parts.push(case.isolation.to_string());
    parts.extend(case.seed.map(|seed| format!("seed-{seed}")));
    // Mask secrets first. A password could not be recognized once its punctuation has been replaced
    // below.
    let secrets = rowlock_model::redact::known();
    let parts: Vec<String> = parts.iter().map(|part| secrets.mask(part)).collect();
    let name = parts.join("-");
    let safe = |c: char| if c.is_ascii_alphanumeric() { c } else { '-' };
    format!("{}.schedule", name.chars().map(safe).collect::<String>())
}
