//! Renders Rowlock's results as text and JSON.
//!
//! All functions are pure: they do not read files, clocks or the environment. The caller supplies
//! the terminal width and whether to use color.
//!
//! * [`timeline`]: a schedule as a timeline with one column per session.
//! * [`terminal`]: counterexamples for people.
//! * [`check`]: the results of a run as text, JUnit XML, SARIF or GitHub annotations.
//! * [`scan`]: the findings of a scan, in all these formats.
//! * [`json`]: the same results as deterministic JSON lines.
//! * [`html`]: the same results as a web page with a step player.
//! * [`policy`]: which findings are accepted, and which fail a command.
//! * [`blame`]: the statements that cause a violation, such as a stale read and the write after it.
//! * [`site`]: the rule of a race, and the line at which it is reported.
//! * [`explain`]: why a run violates its property, in a few sentences.
//! * [`story`]: the recorded facts about the job that a violation of workers concerns.
//! * [`fixes`]: the changes that remove a violation.
//! * [`saved_order`]: the result of a saved order that a check has tried.
//! * [`plans`]: the findings under alternative query plans.
//! * [`show`]: scenarios and schedule files, without running them.
//! * [`diagnose`]: rustc-style errors that point into a file.
//! * [`sanitize`]: any of these without secrets and control characters.
//!
//! # Adding an output format
//!
//! 1. Write a pure function that renders a `RunReport`, in a new module beside `check/junit.rs`.
//!    The same format for a scan belongs in `scan/formats.rs`.
//! 2. Add a value to `CheckFormat` in `cli/src/args.rs`. Select the function in
//!    `cli/src/command/check/reporter`, and for a scan in `cli/src/command/scan.rs`.
//! 3. Test the format in `cli/tests/formats.rs`, and describe it in `docs/reference/formats.md`, or
//!    in `docs/ci.md` if a CI service reads it.

pub mod blame;
mod brief;
pub mod check;
pub mod diagnose;
mod excerpt;
pub mod explain;
pub mod faults;
mod finding;
pub mod fixes;
pub mod frame;
#[cfg(feature = "html")]
pub mod html;
pub mod json;
pub mod layout;
pub mod pinned;
pub mod plans;
pub mod policy;
pub mod real;
pub mod replay;
pub mod sanitize;
pub mod saved_order;
#[cfg(feature = "scan")]
pub mod scan;
pub mod shorten;
pub mod show;
pub mod site;
pub mod status;
pub mod story;
pub mod style;
pub mod terminal;
pub mod timeline;
pub mod unforced;

pub use diagnose::Diagnostic;
pub use frame::Frame;
pub use style::Palette;
pub use terminal::{Case, CaseResult, Columns, Remark, RenderOptions, Tally};
pub use timeline::Timeline;
