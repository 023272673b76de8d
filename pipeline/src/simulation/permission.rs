//! Keeps a scenario file from running programs without the user's permission.

use rowlock_reports::Diagnostic;
use rowlock_scenarios::scenario::{Body, Launch, Process, SetupStep};
use rowlock_scenarios::{Case, Scenario};

/// Returns an error if the programs of a case must not run, because the user has not allowed
/// programs or because this system cannot confine them. It is called before any program is started,
/// including the setup command.
pub(crate) fn refuse_programs(
    scenario: &Scenario,
    case: &Case,
    allows_programs: bool,
) -> Option<Diagnostic> {
    if !allows_programs {
        return ask_for_permission(scenario, case);
    }
    if !case.processes.iter().any(Process::is_program) {
        return None;
    }
    let error = rowlock_program::is_confined().err()?;
    let help = "Rowlock's page docs/reference/programs.md says where programs cannot be confined";
    Some(Diagnostic {
        help: Some(help.to_owned()),
        ..Diagnostic::file(&*scenario.source.path, error.to_string())
    })
}

/// Returns the error for a case that runs programs, for a caller that does not allow them. It
/// points at the first program and lists all of them. Returns `None` if the case has none.
fn ask_for_permission(scenario: &Scenario, case: &Case) -> Option<Diagnostic> {
    let describe = |launch: &Launch| match launch {
        Launch::Command(line) => (line.span.clone(), format!("`{line}`")),
        Launch::Fork { socket, span, .. } => {
            let name = format!("`{launch}` in the fork server at {}", socket.display());
            (span.clone(), name)
        }
    };
    let processes = case
        .processes
        .iter()
        .filter_map(|process| match &process.body {
            Body::External(external) => Some(&external.launch),
            Body::Steps(_) | Body::Actor { .. } => None,
        });
    let setup = case.setup_steps.iter().filter_map(SetupStep::program);
    let launches = setup.chain(processes);
    let mut programs: Vec<_> = launches.map(describe).collect();
    programs.dedup();
    let (span, _) = programs.first()?;
    let list: String = programs.iter().flat_map(|(_, name)| ["\n", name]).collect();
    Some(Diagnostic {
        source: scenario.source.text.to_string(),
        span: Some(span.clone()),
        help: Some(format!(
            "if you trust the file, pass `--allow-programs` to run:{list}"
        )),
        ..Diagnostic::file(
            &*scenario.source.path,
            "this scenario runs programs, which requires `--allow-programs`",
        )
    })
}
