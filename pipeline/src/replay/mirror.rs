//! Runs schedules on both the simulator and a live server and compares the results.

use rowlock_reports::replay::MirrorReport;
use rowlock_scenarios::replay::mirror_forced;

use super::harnesses::HarnessCache;
use super::{OnEvent, ReplayEvent, ReplayOptions, Target, report_stopped, select, unforced};
use crate::run::Failure;
use crate::{database, supervise};

/// Runs every selected schedule on the simulator and on the live server.
///
/// # Errors
/// Fails as [`run`](super::run) does, and if the target is the simulator.
///
/// # Panics
/// Panics as [`run`](super::run) does.
pub fn mirror(config: &ReplayOptions, on_event: &mut OnEvent<'_>) -> Result<(), Failure> {
    if let Target::Simulator(name) = config.target {
        let server = name.map_or("postgres".to_owned(), |name| name.to_string());
        return Err(Failure::Usage(format!(
            "--on: `mirror` compares the simulator with a real server; specify one, such as --on \
             {server}"
        )));
    }
    let mut live = HarnessCache::new(config);
    let loaded = live.load_schedules(config)?;
    let stopwatch = supervise::Stopwatch::default();
    for item in &select(&loaded, config, on_event)? {
        let Some((live, version)) = live.get_or_open(item, on_event)? else {
            on_event(ReplayEvent::Skipped)?;
            continue;
        };
        let mut simulated = database::harness(version);
        let mirror = || mirror_forced(&mut *simulated, live, item.script);
        match stopwatch.run(&config.limits, mirror) {
            Ok(Ok(mirror)) => on_event(ReplayEvent::Mirrored(&MirrorReport {
                case: item.case.clone(),
                schedule: item.name.clone(),
                mirror,
            }))?,
            Ok(Err(error)) => unforced::handle(live, item, error, config, on_event)?,
            Err(failure) => report_stopped(item, &failure, config, on_event)?,
        }
    }
    Ok(())
}
