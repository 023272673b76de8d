//! `rowlock show`: prints scenarios and their schedules in human-readable form.

use rowlock::Violation;
use rowlock::input::{self, CaseFilter, InputFile, default_versions};
use rowlock::internals::reports::pinned;
use rowlock::internals::reports::style::paint;
use rowlock::internals::scenarios::pinned::Pinned;
use rowlock::internals::scenarios::scenario::{Body, Launch, Process, StepAction, Test, When};
use rowlock::report::{Timeline, terminal};
use rowlock::run::{Case, Failure, Scenario, ScheduleFile};

use crate::args;
use crate::exit::Exit;
use crate::output::Output;

/// Prints every selected case.
pub(crate) fn run(args: &args::Show, output: &Output) -> Result<Exit, Failure> {
    let filter = args.filter.parse()?;
    for file in input::load_schedules(&args.paths, default_versions()?)? {
        match file {
            InputFile::Scenario(scenario) => {
                print_header(&scenario, output)?;
                for case in &scenario.cases {
                    if filter.includes(&case.variant, case.version, case.isolation) {
                        print_case(case, &args.pinned, output)?;
                    }
                }
            }
            InputFile::Schedule(path, file, _) => print_schedule(&path, &file, output)?,
        }
    }
    Ok(Exit::Passed)
}

/// Prints a schedule file: the violation that it demonstrates, if any, and its timeline.
fn print_schedule(path: &str, file: &ScheduleFile, output: &Output) -> Result<(), Failure> {
    let options = &output.render_options;
    let target = format!("{}/{}", file.database, file.isolation);
    if file.property.is_empty() {
        let title = paint(options.palette.strong, &file.title);
        output.line(&format!("{title}  ({target})\n"))?;
        return output.write(&terminal::timeline(
            &file.schedule,
            &file.relevant_events,
            options,
        ));
    }
    let violation = Violation {
        property: file.property.to_string(),
        detail: file.detail.to_string(),
        schedule: file.schedule.clone(),
        relevant_events: file.relevant_events.clone(),
        output: Vec::new(),
        trace: None,
    };
    let replay = format!("rowlock replay {path} --on {}", file.database);
    output.write(&terminal::violation(
        &file.title,
        &target,
        &violation,
        &replay,
        options,
    ))
}

fn print_header(scenario: &Scenario, output: &Output) -> Result<(), Failure> {
    let palette = output.render_options.palette;
    output.line(&paint(palette.strong, &scenario.title))?;
    output.line(&paint(palette.dim, &scenario.source.path))?;
    if !scenario.description.is_empty() {
        output.line(&format!("\n{}", scenario.description.trim()))?;
    }
    Ok(())
}

fn print_case(case: &Case, pinned: &[String], output: &Output) -> Result<(), Failure> {
    let palette = output.render_options.palette;
    let variant = match &*case.variant {
        "" => String::new(),
        name => format!(", {name}"),
    };
    let title = format!("{}{variant}", case.key());
    output.line(&format!("\n{}", paint(palette.strong, &title)))?;
    if !case.processes.is_empty() {
        let expectation = format!("the file expects `{}` (not checked here)", case.expect);
        output.line(&paint(palette.dim, &expectation))?;
    }
    if !case.description.is_empty() {
        output.line(case.description.trim())?;
    }
    for process in &case.processes {
        output.write(&format_steps(process))?;
    }
    for property in &case.properties {
        let when = match property.when {
            When::Never => "never",
            When::Sometimes => "sometimes",
            When::AtEnd => "at end",
        };
        let test = match &property.test {
            Test::Sql(_) => "query",
            _ => "event",
        };
        output.line(&format!("  {when}: {} ({test})", property.name))?;
    }
    let is_selected =
        |p: &&Pinned| pinned.is_empty() || pinned.iter().any(|name| **name == *p.name);
    for pinned in case.pinned.iter().filter(is_selected) {
        let name = &pinned.name;
        output.line(&format!(
            "\n  pinned: {name} (with the outcomes that the file expects)\n"
        ))?;
        output.write(&format_timeline(pinned, output))?;
    }
    Ok(())
}

/// Formats the steps of a process, one per line.
fn format_steps(process: &Process) -> String {
    let mut out = format!("  {}\n", process.label);
    match &process.body {
        Body::Steps(_) => {}
        Body::Actor { name, .. } => out.push_str(&format!("    actor {}\n", name.text)),
        Body::External(external) => out.push_str(&match &external.launch {
            Launch::Command(command) => format!("    runs {command}\n"),
            Launch::Fork { function, .. } => format!("    calls {function}\n"),
        }),
    }
    for request in process.http_requests() {
        out.push_str(&format!("    receives {}\n", request.title));
    }
    for step in process.steps() {
        let description = match &step.action {
            StepAction::Sql(bound) => {
                rowlock::internals::reports::shorten::one_line(&bound.text.text)
            }
            StepAction::Batch(text) => rowlock::internals::reports::shorten::one_line(&text.text),
            StepAction::Sleep(by) => format!("sleeps {by:?}"),
            StepAction::App(description) => format!("({description})"),
            StepAction::Close => "closes the session".to_owned(),
            StepAction::Client(action) => action.to_string(),
            StepAction::Choose(options) => {
                let options: Vec<String> = options.iter().map(ToString::to_string).collect();
                format!("(choose {})", options.join(" or "))
            }
        };
        let for_each = step.for_each.as_ref().map_or(String::new(), |for_each| {
            format!(
                ", for each row of {}",
                process.steps()[for_each.source].name
            )
        });
        out.push_str(&format!("    {}{for_each}: {description}\n", step.name));
    }
    out
}

fn format_timeline(pinned: &Pinned, output: &Output) -> String {
    let frames = pinned::frames(pinned);
    let mut timeline = Timeline::new(&frames, output.render_options.width);
    timeline.palette = output.render_options.palette;
    timeline.verbose = output.render_options.verbose;
    timeline.render()
}
