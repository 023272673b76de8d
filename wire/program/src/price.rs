//! Says how many [steps](rowlock_model::work) the start of a program costs.
//!
//! A price depends only on the program and on the purpose of the start, and never on the machine.

use std::fs::File;
use std::path::Path;

use crate::Kind;
use crate::process::{executable, open_executable};

/// The price of a command. An interpreter that loads a database driver takes about as long as this many replies.
pub(crate) const COMMAND_STEPS: u64 = 150;

/// The price of a Python command that [may be forked](crate::forks). It covers the imports after the prelude, and a
/// share of the preludes and of the real starts that check the forks. It also applies if the start turns out to be a
/// real one, so that a check has the same runs with and without forks.
pub(crate) const PRELUDE_STEPS: u64 = 100;

/// The price if no interpreter has to be loaded: that of a copy, a forked function, a Rust closure or a Go program.
pub(crate) const FORK_STEPS: u64 = 20;

/// The first argument of the command with which the crate `rowlock` starts a closure.
const CLOSURE_OPTION: &str = "--rowlock-client";

/// Returns the price of a start that cannot be the fork of a prelude.
pub(crate) fn of(kind: &Kind) -> u64 {
    let Kind::Command {
        argv, directory, ..
    } = kind
    else {
        return FORK_STEPS;
    };
    let is_closure = argv.get(1).is_some_and(|word| word == CLOSURE_OPTION);
    let path = argv
        .first()
        .and_then(|word| executable(word, directory.as_deref()).ok());
    if is_closure || path.is_some_and(|path| is_go_program(&path)) {
        FORK_STEPS
    } else {
        COMMAND_STEPS
    }
}

/// Returns whether an executable is written in Go, and is not the tool that builds a program before it runs it.
fn is_go_program(path: &Path) -> bool {
    let contains_go = |file: File| rowlock_supervisor::contains_go(&file).unwrap_or(false);
    !path.ends_with("go") && open_executable(path).is_some_and(contains_go)
}
