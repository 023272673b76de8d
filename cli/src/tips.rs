//! The tips for an option that a command does not have.

use std::ffi::OsString;

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};

/// The place in a scenario file of each setting that is no option of `check`, as the options that
/// a user may try, and the advice. `KEY` stands for the name of the option as a key.
const KEYS: [(&[&str], &str); 8] = [
    (
        &[
            "cancels",
            "clock",
            "crashes",
            "delays",
            "drops",
            "faults",
            "kills",
            "max-delay",
            "preemptions",
            "rounds",
            "sleeps",
        ],
        "set `bounds = { KEY = ... }`",
    ),
    (
        &["allow-network", "count", "may-fail", "single-server"],
        "set `KEY` in a `[[process]]`",
    ),
    (
        &["allow-service", "trust-service"],
        "set `KEYs` in a `[[process]]`",
    ),
    (&["request", "header"], "add a `[[process.request]]`"),
    (&["never", "at-end"], "add a `[[KEY]]`"),
    (
        &["never-reports", "at-most-once", "at-least-once"],
        "add a `[[never]]` or an `[[at_end]]` with `report`",
    ),
    (&["setup", "rows"], "set `setup`"),
    (
        &[
            "allow-no-contention",
            "enqueue",
            "enqueue-command",
            "handled",
            "ignore",
            "pooler",
            "setup-command",
            "setup-file",
        ],
        "set `KEY`",
    ),
];

/// Replaces the tips of clap for an unknown option. `words` are the arguments of the command line.
pub(crate) fn improve(mut error: clap::Error, root: &Command, words: &[OsString]) -> clap::Error {
    let command = words.iter().find_map(|word| root.find_subcommand(word));
    let (ErrorKind::UnknownArgument, Some(command), Some(ContextValue::String(option))) =
        (error.kind(), command, error.get(ContextKind::InvalidArg))
    else {
        return error;
    };
    let name = option.trim_start_matches('-');
    let advice = KEYS.iter().find(|(options, _)| options.contains(&name));
    let advice = advice.map(|(_, advice)| advice.replace("KEY", &name.replace('-', "_")));
    let tip = advice
        .filter(|_| command.get_name() == "check")
        .map(|advice| format!("this belongs in the scenario file: {advice}"));
    // clap advises writing `-- --option`, which would make it a path or the program.
    error.remove(ContextKind::Suggested);
    if let Some(tip) = tip {
        error.remove(ContextKind::SuggestedArg);
        let tips = ContextValue::StyledStrs(vec![tip.into()]);
        error.insert(ContextKind::Suggested, tips);
    }
    error
}
