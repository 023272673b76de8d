//! Says how many [steps](rowlock_model::work) the start of a program costs.
//!
//! A price depends only on the program and on the purpose of the start, and never on the machine.

use crate::Program;
use crate::language::Language;

/// The price of a command. An interpreter that loads a database driver takes about as long as this many replies.
pub(crate) const COMMAND_STEPS: u64 = 150;

/// The price of a Python command that [may be forked](crate::forks). It covers the imports after the prelude, and a
/// share of the preludes and of the real starts that check the forks. It also applies if the start turns out to be a
/// real one, so that a check has the same runs with and without forks.
pub(crate) const PRELUDE_STEPS: u64 = 100;

/// The price if no interpreter has to be loaded: that of a copy, a forked function, a Rust closure or a Go program.
pub(crate) const FORK_STEPS: u64 = 20;

/// Returns the price of a start that cannot be the fork of a prelude.
pub(crate) fn of(program: &Program) -> u64 {
    match program.language() {
        Language::Function | Language::Go => FORK_STEPS,
        Language::Python | Language::Other => COMMAND_STEPS,
    }
}
