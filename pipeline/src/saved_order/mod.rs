//! A *saved order* is the schedule file of a violation of programs. A later check can run the programs
//! in that order alone, which is a *replay*.
//!
//! The `with` headers of the file tell the [stage](Finder) that has found the violation how to repeat
//! its run. The events show whether the replay has taken the same steps.
//!
//! A replay takes the usual way to its report, but its backend runs one order instead of a search:
//!
//! | Stage | The replay repeats | Where |
//! | --- | --- | --- |
//! | The search on the simulator | The steps that are like the saved events, each only if the bounds still permit it | `sim/explorer/src/search/follow.rs` |
//! | Episodes | Their plans, since only a whole episode shows whether a job is lost | `model/episodes/src/series/saved.rs` |
//! | The search on a server or SQLite | Its moves | `real/src/search/saved.rs` |
//!
//! The program may have changed, so the file only chooses a run, and the stage judges that run like
//! any other. All stages recognize the saved steps by their [likeness], which survives a respelled statement or
//! an added `SET`. If that run passes, a stage also tries the places to which an added or a removed statement may
//! have shifted the saved steps. `SavedOrder::conclude` then compares the steps with the saved ones, and turns every
//! result without a violation into `incomplete`.
//!
//! If you give a stage a setting that changes the steps of a run, add that setting to `Finder`, raise
//! `VERSION`, and keep reading the headers of all earlier versions.

pub(crate) mod needs_programs;
pub(crate) mod outline;
mod requirements;
#[cfg(test)]
mod tests;

use std::fmt::Display;
use std::path::Path;
use std::str::FromStr;
use std::sync::{Mutex, PoisonError};

use rowlock_episodes::SavedEpisodes;
use rowlock_model::fault::{FaultKind, FaultTable};
use rowlock_model::redact;
use rowlock_model::scope::BackendKind;
use rowlock_real::search::SavedMoves;
use rowlock_reports::saved_order::{Obstacle, OrderResult};
use rowlock_scenarios::files::FileKind;
use rowlock_scenarios::format::{Format, LaterVersion};
use rowlock_testbed::programs::likeness;
use rowlock_wire::explore::SeedOptions;

pub(crate) use self::requirements::conditions_of;
use crate::run::{Attempt, Case, CaseOutcome, Failure, ScheduleFile};
use crate::{Bounds, Event, Exploration, IncompleteReason, Note, Scope, Verdict, input};

/// The names and values of the `with` headers of a schedule file.
pub(crate) type Conditions = Vec<(String, String)>;

/// The version of the `with` headers that are written. Those without a version have version 1. Version 2 adds the
/// number of faults that have struck in episodes, and its outlines skip the comment before a statement.
pub(crate) const VERSION: u32 = 2;

/// The condition that says why `rowlock replay` cannot run the statements without their programs.
pub(crate) const NEEDS_PROGRAMS: &str = "needs-programs";

pub(crate) fn condition(name: &str, value: impl Display) -> (String, String) {
    (name.to_owned(), value.to_string())
}

/// Returns the text of the condition `name`, if there is one.
pub(crate) fn text_of<'a>(conditions: &'a Conditions, name: &str) -> Option<&'a str> {
    let (_, value) = conditions.iter().find(|(other, _)| other == name)?;
    Some(value)
}

fn optional<T: FromStr<Err: Display>>(
    conditions: &Conditions,
    name: &str,
) -> Result<Option<T>, String> {
    let value = text_of(conditions, name).map(str::parse).transpose();
    value.map_err(|error| format!("the header `with {name}` is invalid: {error}"))
}

fn required<T: FromStr<Err: Display>>(conditions: &Conditions, name: &str) -> Result<T, String> {
    optional(conditions, name)?.ok_or_else(|| format!("the header `with {name}` is missing"))
}

/// The stage of a check that has found a violation, with what that stage needs to repeat the run.
#[derive(Clone, Debug)]
pub(crate) enum Finder {
    /// The search on the simulator, which follows the events of the file.
    Search {
        wakeups: Option<u32>,
        delays: u32,
        clock: u32,
        sends_pings: bool,
        seeds: SeedOptions,
    },
    /// Episodes, which repeat their run only on the backend that has found it.
    Episodes {
        backend: BackendKind,
        sends_pings: bool,
        episodes: SavedEpisodes,
    },
    /// The search on a real server or on SQLite.
    Server {
        wakeups: Option<u32>,
        delays: Option<u32>,
        moves: SavedMoves,
    },
}

impl Finder {
    /// Returns the backend on which the stage runs.
    pub(crate) fn backend(&self) -> BackendKind {
        match self {
            Finder::Search { .. } => BackendKind::Simulator,
            Finder::Episodes { backend, .. } => *backend,
            Finder::Server { .. } => BackendKind::Server,
        }
    }

    pub(crate) fn to_conditions(&self) -> Conditions {
        let if_some = |name, value: &Option<u32>| value.map(|value| condition(name, value));
        let mut all = Conditions::new();
        match self {
            Finder::Search {
                wakeups,
                delays,
                clock,
                sends_pings,
                seeds,
            } => {
                all.push(condition("stage", "search"));
                all.extend(if_some("wakeups", wakeups));
                all.push(condition("delays", delays));
                all.push(condition("clock", clock));
                all.push(condition("pings", sends_pings));
                all.push(condition("seeds", serde_json::json!(seeds)));
            }
            Finder::Episodes {
                backend,
                sends_pings,
                episodes,
            } => {
                let stage = match backend {
                    BackendKind::Simulator => "episodes",
                    BackendKind::Server => "server-episodes",
                };
                all.push(condition("stage", stage));
                all.push(condition("pings", sends_pings));
                all.push(condition("episodes", episodes));
            }
            Finder::Server {
                wakeups,
                delays,
                moves,
            } => {
                all.push(condition("stage", "server"));
                all.extend(if_some("wakeups", wakeups));
                all.extend(if_some("delays", delays));
                all.push(condition("moves", moves));
            }
        }
        all
    }

    pub(crate) fn read(all: &Conditions) -> Result<Finder, String> {
        Ok(match text_of(all, "stage") {
            Some("search") => Finder::Search {
                wakeups: optional(all, "wakeups")?,
                delays: required(all, "delays")?,
                clock: required(all, "clock")?,
                sends_pings: required(all, "pings")?,
                seeds: serde_json::from_value(required(all, "seeds")?)
                    .map_err(|error| error.to_string())?,
            },
            Some(stage @ ("episodes" | "server-episodes")) => Finder::Episodes {
                backend: match stage {
                    "episodes" => BackendKind::Simulator,
                    _ => BackendKind::Server,
                },
                sends_pings: required(all, "pings")?,
                episodes: required(all, "episodes")?,
            },
            Some("server") => Finder::Server {
                wakeups: optional(all, "wakeups")?,
                delays: optional(all, "delays")?,
                moves: required(all, "moves")?,
            },
            _ => {
                return Err(
                    "this is not a schedule of programs; run it with `rowlock replay`".to_owned(),
                );
            }
        })
    }
}

/// The format of the `with` headers.
const HEADERS: Format = Format {
    name: "saved order",
    version: VERSION,
};

/// Checks that this version of Rowlock can read the `with` headers of a file.
fn check_version(conditions: &Conditions) -> Result<(), String> {
    match optional(conditions, "version")?.unwrap_or(1) {
        0 => Err("the header `with version` is invalid: the first version is 1".to_owned()),
        found => HEADERS.reject_later(found).map_err(with_help),
    }
}

fn with_help(later: LaterVersion) -> String {
    format!("{later}; {}", LaterVersion::HELP)
}

/// Fails if a later version of Rowlock has written the file at `path`. Its other defects are ignored.
pub(crate) fn reject_later(path: &Path) -> Result<(), Failure> {
    let Ok(source) = input::read_source(path, FileKind::Schedule) else {
        return Ok(());
    };
    let checked = ScheduleFile::reject_later(&source.text).and_then(|()| {
        let file = ScheduleFile::parse(source).ok();
        let found = file.and_then(|file| optional(&file.conditions, "version").ok()?);
        found.map_or(Ok(()), |found| HEADERS.reject_later(found))
    });
    checked.map_err(|later| Failure::Usage(format!("{}: {}", path.display(), with_help(later))))
}

/// The order in which programs have violated a property in an earlier check.
#[derive(Debug)]
pub struct SavedOrder {
    /// The path of the file, for messages.
    pub(crate) path: String,
    pub(crate) file: ScheduleFile,
    /// The seed of the earlier check.
    pub(crate) seed: u64,
    pub(crate) finder: Finder,
    /// The faults that the earlier check has allowed.
    allowed: Bounds,
    /// The result of the latest replay, with a clause that describes it.
    result: Mutex<Option<(OrderResult, String)>>,
}

/// Reads the schedule file at `path`.
pub(crate) fn read_file(path: &Path) -> Result<ScheduleFile, Failure> {
    let source = input::read_source(path, FileKind::Schedule);
    let source = source.map_err(|problem| Failure::Files(vec![*problem]))?;
    ScheduleFile::parse(source).map_err(|error| Failure::Files(input::diagnostics(&error)))
}

impl SavedOrder {
    /// Reads the saved order at `path`.
    ///
    /// # Errors
    /// Fails if the file cannot be read, or is not a schedule of programs.
    pub fn read(path: &Path) -> Result<SavedOrder, Failure> {
        SavedOrder::new(path, read_file(path)?)
    }

    /// Reads the conditions of `file`, which is at `path`.
    pub(crate) fn new(path: &Path, file: ScheduleFile) -> Result<SavedOrder, Failure> {
        let invalid = |problem| Failure::Usage(format!("{}: {problem}", path.display()));
        SavedOrder::from_file(path, file).map_err(invalid)
    }

    /// Like [`new`](Self::new), but the error is a clause without the path.
    pub(crate) fn from_file(path: &Path, file: ScheduleFile) -> Result<SavedOrder, String> {
        check_version(&file.conditions)?;
        let finder = Finder::read(&file.conditions)?;
        let allowed = file
            .bounds
            .with_faults(&required::<String>(&file.conditions, "faults")?);
        Ok(SavedOrder {
            finder,
            seed: required(&file.conditions, "seed")?,
            allowed: allowed
                .map_err(|error| format!("the header `with faults` is invalid: {error}"))?,
            result: Mutex::default(),
            path: path.display().to_string(),
            file,
        })
    }

    /// Returns the result of a replay that cannot begin because `case` has changed, if it has.
    pub(crate) fn mismatch(&self, case: &Case) -> Option<Attempt> {
        self.obstacle(case).map(|reason| self.inapplicable(&reason))
    }

    /// Returns the result of a replay that cannot begin, because the check differs from the earlier one for this `reason`.
    pub(crate) fn inapplicable(&self, reason: &str) -> Attempt {
        let reason = format!("the saved order does not apply: {reason}");
        self.keep_result(OrderResult::Inapplicable(Obstacle::Conditions), &reason);
        let found = Exploration::new(Verdict::stopped(reason), Scope::default());
        CaseOutcome::Done(found, Vec::new()).into()
    }

    fn keep_result(&self, result: OrderResult, reason: &str) {
        let mut latest = self.result.lock().unwrap_or_else(PoisonError::into_inner);
        *latest = Some((result, reason.to_owned()));
    }

    /// Returns the result of the latest replay with its description, if that replay has come so far, and forgets it.
    pub(crate) fn take_result(&self) -> Option<(OrderResult, String)> {
        let mut latest = self.result.lock().unwrap_or_else(PoisonError::into_inner);
        latest.take()
    }

    /// Completes the result of a replay that has run these `events`, and in which `missed_fault` has not struck. Without
    /// a violation, the verdict becomes `incomplete`, since one order proves nothing about the others.
    pub(crate) fn conclude(
        &self,
        found: &mut Exploration,
        events: &[Event],
        missed_fault: Option<FaultKind>,
    ) {
        let saved = &self.file.schedule.events;
        let departure = likeness::departure(saved, events).map(|at| {
            format!(
                "could not follow the saved order at step {} of {}",
                at + 1,
                saved.len()
            )
        });
        found.faults = FaultTable::default();
        let has_ended = found.verdict.is_clean_sample()
            || found.verdict == Verdict::Incomplete(IncompleteReason::OneSchedule);
        let (result, reason) = match (&found.verdict, departure, missed_fault) {
            (Verdict::Unsupported(_), ..) => return,
            (Verdict::Violated(now) | Verdict::Review(now), departure, _) => {
                let then = &self.file.property;
                let mut reason = "the saved order still fails".to_owned();
                if redact::mask(now.property.name()) != redact::mask(then) {
                    reason = format!(
                        "the replay violates `{}`, whereas the saved order has violated `{}`",
                        redact::mask(now.property.name()),
                        redact::mask(then)
                    );
                    found.notes.push(Note::hint(format!(
                        "this is another failure than the saved one, which violated `{then}`"
                    )));
                }
                let text = departure.map_or_else(
                    || "only the saved order was run".to_owned(),
                    |text| format!("the replay {text}, but its run fails too"),
                );
                self.keep_result(OrderResult::Reproduced, &reason);
                return found.notes.push(Note::hint(text));
            }
            (_, departure, Some(kind)) if has_ended => (
                OrderResult::Inapplicable(Obstacle::FaultMissed),
                format!(
                    "the saved order has {}, which has not struck at its place in the replay{}; that run says \
                     nothing about the bug, so run the whole check",
                    kind.with_article(),
                    departure.map_or(String::new(), |text| format!(" (it {text})"))
                ),
            ),
            (_, Some(text), None) if has_ended => (
                OrderResult::Passed,
                format!(
                    "the replay {text}, and has found no violation; that is expected after a fix, \
                     or if the program is not deterministic; run the whole check to see whether the bug is gone"
                ),
            ),
            (_, None, None) if has_ended => (
                OrderResult::Passed,
                "the saved order no longer fails, which says nothing about other orders".to_owned(),
            ),
            (verdict, ..) => {
                let mut text = match verdict {
                    Verdict::Incomplete(reason) => reason.to_string(),
                    other => other.to_string(),
                };
                text.extend(missed_fault.map(|kind| {
                    format!(
                        "; the order has {}, which has not struck",
                        kind.with_article()
                    )
                }));
                (
                    OrderResult::Inapplicable(Obstacle::Inconclusive),
                    format!("the replay could not follow the saved order: {text}"),
                )
            }
        };
        self.keep_result(result, &reason);
        found.verdict = Verdict::stopped(reason);
        found.notes.clear();
    }
}
