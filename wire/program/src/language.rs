//! Recognizes what a program is written in, as far as that affects its starts.

use std::fs::File;
use std::path::Path;

use crate::process::{executable, open_executable};
use crate::{Kind, Program, python};

/// The first argument of the command with which the crate `rowlock` starts a closure.
const CLOSURE_OPTION: &str = "--rowlock-client";

/// What has to be loaded when a program starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Language {
    /// The program is a forked function or a Rust closure.
    Function,
    Go,
    Python,
    Other,
}

impl Language {
    fn of(kind: &Kind) -> Language {
        let (argv, directory) = match kind {
            Kind::Command {
                argv, directory, ..
            } => (argv, directory.as_deref()),
            Kind::Server(kind, _) => return Language::of(kind),
            Kind::Forked { .. } => return Language::Function,
        };
        if argv.get(1).is_some_and(|word| word == CLOSURE_OPTION) {
            return Language::Function;
        }
        match argv.first().map(|word| executable(word, directory)) {
            Some(Ok(path)) if python::starts_python(&path) => Language::Python,
            Some(Ok(path)) if is_go_program(&path) => Language::Go,
            _ => Language::Other,
        }
    }
}

impl Program {
    /// Returns the language of the program. Its executable is inspected only once for all of its clones.
    pub(crate) fn language(&self) -> Language {
        *self.language.get_or_init(|| Language::of(&self.kind))
    }
}

/// Returns whether an executable is written in Go, and is not the tool that builds a program before it runs it.
fn is_go_program(path: &Path) -> bool {
    let contains_go = |file: File| rowlock_supervisor::contains_go(&file).unwrap_or(false);
    !path.ends_with("go") && open_executable(path).is_some_and(contains_go)
}
