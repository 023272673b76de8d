//! `rowlock mirror`: runs schedules on both the simulator and a live server and compares the
//! results.

use rowlock::internals::reports::replay::{self as report, MirrorReport};
use rowlock::internals::scenarios::replay::mirror_forced;
use rowlock::report::{Columns, json};
use rowlock::run::Failure;
use rowlock::supervise;

use crate::args::Format;
use crate::command::replay::{no_schedule_error, report_stopped};
use crate::command::unforced::Fallback;
use crate::config::{self, Target};
use crate::exit::Exit;
use crate::harnesses::{self, HarnessCache};
use crate::output::Output;
use crate::scripts::select_items;

/// Runs every selected schedule on the simulator and on the live server.
pub(crate) fn run(config: config::Replay, output: &Output) -> Result<Exit, Failure> {
    if config.html.is_requested() {
        let message = "--html: `mirror` writes no report; use `rowlock replay --html`";
        return Err(Failure::Usage(message.to_owned()));
    }
    if let Target::Simulator(name) = config.target {
        let server = name.map_or("postgres".to_owned(), |name| name.to_string());
        return Err(Failure::Usage(format!(
            "--on: `mirror` compares the simulator with a live server; specify one, such as --on \
             {server}"
        )));
    }
    let mut live = HarnessCache::new(&config, output);
    let loaded = live.load_schedules(&config)?;
    let items = select_items(&loaded, &config.filter, &config.pinned);
    if items.is_empty() {
        return Err(no_schedule_error(&loaded));
    }
    let columns = Columns::fitting(items.iter().map(|item| &item.case));
    let mut exit = Exit::Passed;
    let mut same: u64 = 0;
    let mut fallback = Fallback::new("mirror", &config, columns, output);
    for item in &items {
        let Some((live, version)) = live.get_or_open(item)? else {
            exit = exit.combine(Exit::Inconclusive);
            continue;
        };
        let mut simulated = harnesses::simulated(version);
        let mirror = || mirror_forced(&mut *simulated, live, item.script);
        let mirror = match supervise::run(&config.limits, mirror) {
            Ok(Ok(mirror)) => mirror,
            Err(failure) => {
                exit = exit.combine(report_stopped(item, &failure, &config, output)?);
                continue;
            }
            Ok(Err(error)) => {
                exit = exit.combine(fallback.handle(live, item, error)?);
                continue;
            }
        };
        let agrees = mirror.difference.is_none();
        same += u64::from(agrees);
        exit = exit.combine(if agrees { Exit::Passed } else { Exit::Failed });
        let mirrored = MirrorReport {
            case: item.case.clone(),
            schedule: item.name.clone(),
            mirror,
        };
        print_result(&mirrored, columns, &config, output)?;
    }
    let all = items.len() as u64;
    match config.report.format {
        Format::Human => {
            output.line(&(report::summary(all, same, "matched") + &fallback.summary()))?;
        }
        Format::Json => {
            let same = same + fallback.reproduced;
            output.json(&json::replay_summary(all, same, exit.number()))?;
        }
    }
    Ok(exit)
}

fn print_result(
    mirrored: &MirrorReport,
    columns: Columns,
    config: &config::Replay,
    output: &Output,
) -> Result<(), Failure> {
    if config.report.format == Format::Json {
        return output.json(&report::mirror_json(mirrored));
    }
    let options = &output.render_options;
    output.line(&report::mirror_line(mirrored, columns, options))?;
    let timeline = report::mirror_timeline(mirrored, options);
    if timeline.is_empty() {
        return Ok(());
    }
    output.line(&format!("\n{timeline}"))
}
