//! `rowlock completions`: prints a completion script for a shell.

use clap::CommandFactory;
use clap_complete::Shell;
use rowlock_pipeline::run::Failure;

use crate::exit::Exit;
use crate::output::Output;

/// Print a completion script for a shell
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  rowlock completions bash > ~/.local/share/bash-completion/completions/rowlock
  rowlock completions zsh > ~/.zfunc/_rowlock       with ~/.zfunc in fpath
  rowlock completions fish > ~/.config/fish/completions/rowlock.fish")]
pub(crate) struct Args {
    /// The shell
    shell: Shell,
}

/// Prints the script.
pub(crate) fn run(args: &Args, output: &Output) -> Result<Exit, Failure> {
    // The generator panics if it cannot write, as happens when standard output is closed.
    let mut script = Vec::new();
    let mut command = super::Args::command();
    clap_complete::generate(args.shell, &mut command, "rowlock", &mut script);
    output.write(&String::from_utf8_lossy(&script))?;
    Ok(Exit::Passed)
}
