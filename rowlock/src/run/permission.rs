//! Keeps a scenario file from running programs without the user's permission.

use rowlock_reports::Diagnostic;
use rowlock_scenarios::scenario::{Body, Launch};
use rowlock_scenarios::{Case, Scenario};

/// Returns the error for a case that runs programs, for a caller that does not allow them. It
/// points at the first program and lists all of them. Returns `None` if the case has none.
pub(crate) fn refuse_programs(scenario: &Scenario, case: &Case) -> Option<Diagnostic> {
    let describe = |launch: &Launch| match launch {
        Launch::Command(line) => (line.span.clone(), format!("`{line}`")),
        Launch::Function(_) => (0..0, launch.to_string()),
        Launch::Fork { socket, span, .. } => {
            let name = format!("`{launch}` in the fork server at {}", socket.display());
            (span.clone(), name)
        }
    };
    let processes = (case.processes.iter()).filter_map(|process| match &process.body {
        Body::External(external) => Some(&external.launch),
        Body::Steps(_) | Body::Actor { .. } => None,
    });
    let launches = case.setup_command.iter().chain(processes);
    let mut programs: Vec<_> = launches.map(describe).collect();
    programs.dedup();
    let (span, _) = programs.first()?;
    let list: String = programs.iter().flat_map(|(_, name)| ["\n", name]).collect();
    Some(Diagnostic {
        source: scenario.source.text.to_string(),
        span: Some(span.clone()),
        help: Some(format!(
            "if you trust the file, pass `--allow-programs` (in Rust, set \
             `ExploreOptions::allow_programs`) to run:{list}"
        )),
        ..Diagnostic::file(
            &*scenario.source.path,
            "this scenario runs programs, which requires `--allow-programs`",
        )
    })
}
