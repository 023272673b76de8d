//! The entry point of the `rowlock` command-line tool.

#![deny(clippy::print_stdout, clippy::print_stderr)]

use std::process::ExitCode;

use rowlock_pipeline::report::text::shell_word;
use rowlock_pipeline::run::Failure;
use rowlock_pipeline::supervise;

use command::{Args, Command};

mod args;
mod command;
mod config;
mod exit;
mod help;
mod interrupt;
mod output;
mod progress;
mod selection;
mod test_options;
mod tips;

fn main() -> ExitCode {
    let mut args = help::parse_args();
    let output = output::Output::new(&args.global);
    if args.global.allow_outside_files {
        rowlock_pipeline::run::allow_outside_files();
    }
    let has_verdict = args.command.is_pass_fail();
    let options = args.command.check_options();
    let has_added_options = options.is_some_and(|options| options.has_added_options);
    let words = std::env::args_os().skip(1);
    let words: Vec<_> = words
        .map(|word| shell_word(&word.to_string_lossy()))
        .collect();
    supervise::set_reproducer(format!("rowlock {}", words.join(" ")));
    // `supervise` reports the panics of the threads that it covers. This hook gets the others.
    let hook_output = output;
    std::panic::set_hook(Box::new(move |panic| {
        hook_output.report_failure(&supervise::internal_error(panic));
    }));
    let code = match supervise::catch(|| run(args, &output)).flatten() {
        Ok(exit) => exit.code(),
        // A truncated listing is harmless, but a truncated check has no known result.
        Err(Failure::BrokenPipe) if has_verdict => exit::Exit::Inconclusive.code(),
        Err(failure) => {
            output.report_failure(&failure);
            exit::Exit::from(&failure).code()
        }
    };
    if has_added_options && code == exit::Exit::Usage.code() {
        output.error_line("note: this check also has the options in ROWLOCK_OPTIONS");
    }
    if code != ExitCode::SUCCESS && rowlock_pipeline::live::sandbox_has_denied() {
        output.error_line(
            "note: the server denied a privilege. SQL runs in a sandbox, without a superuser's \
             rights; if it needs them and you trust it, use --no-sandbox",
        );
    }
    code
}

/// Runs one subcommand.
fn run(args: Args, output: &output::Output) -> Result<exit::Exit, Failure> {
    match args.command {
        Command::Schema(_) => command::schema::run(output),
        Command::Scan(args) => command::scan::run(args, output),
        Command::Accept(args) => command::accept::run(args, output),
        Command::Run(args) => command::run::run(args, output),
        Command::Check(args) => command::check::run(args, output),
        Command::Merge(args) => command::merge::run(args, output),
        Command::Completions(args) => command::completions::run(&args, output),
        Command::Locks(args) => command::locks::run(&args, output),
        Command::Serve(args) => command::serve::run(args, output),
        Command::Servers(args) => command::servers::run(&args, output),
        Command::Show(args) => command::show::run(&args, output),
        Command::Replay(args) => command::replay::run(&args, output),
        Command::Mirror(args) => command::mirror::run(&args, output),
        Command::Spec(args) => command::spec::run(args, output),
        Command::Bench(command::bench::Args::Claims(args)) => command::bench::run(&args, output),
        Command::List(args) => command::list::run(&args, output),
    }
}
