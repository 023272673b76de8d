//! `rowlock mirror`: runs schedules on both the simulator and a live server and compares the
//! results.

use rowlock_pipeline::run::Failure;

use super::replay::{self, Printer};
use crate::exit::Exit;
use crate::output::Output;

/// Run saved orders of statements on both the simulator and a real server, and compare them
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  rowlock mirror scenarios --on postgres")]
#[group(skip)]
#[command(mut_arg("html", |arg| arg.hide(true)))]
pub(crate) struct Args {
    #[command(flatten)]
    replay: replay::Args,
}

/// Runs every selected schedule on the simulator and on the live server.
pub(crate) fn run(args: &Args, output: &Output) -> Result<Exit, Failure> {
    let options = args.replay.options()?;
    if options.html.is_requested() {
        let message = "--html: `mirror` writes no report; use `rowlock replay --html`";
        return Err(Failure::Usage(message.to_owned()));
    }
    let mut printer = Printer::new("mirror", &args.replay, output);
    rowlock_pipeline::replay::mirror(&options, &mut |event| printer.print(event))?;
    printer.finish("matched")
}
