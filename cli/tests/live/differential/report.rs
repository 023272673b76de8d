//! Counts the outcomes of a differential test and checks them against a pin file or against bounds.

use std::fmt::{self, Write as _};
use std::path::Path;

use libtest_mimic::Failed;

/// The maximum number of differences that a run without pins prints.
const MAX_SHOWN: usize = 30;

const PIN_HEADER: &str = "# Generated with UPDATE_GOLDENFILES=1. See docs/reference/compatibility.md before accepting a change.";

/// An input on which the server and the simulator disagree.
#[derive(Default)]
pub(crate) struct Difference {
    pub(crate) input: String,
    pub(crate) server: String,
    pub(crate) simulator: String,
    /// A smaller input that also differs. It is printed on failure, but not pinned.
    pub(crate) reduced: Option<Box<Difference>>,
    /// Whether the test identified the cause, so that the difference is exempt from [`Bounds`].
    pub(crate) is_explained: bool,
}

impl Difference {
    pub(crate) fn new(input: &str, server: &str, simulator: &str) -> Difference {
        Difference {
            input: input.to_owned(),
            server: server.to_owned(),
            simulator: simulator.to_owned(),
            ..Difference::default()
        }
    }

    /// Formats the input, prefixed with `label`, and both results.
    pub(crate) fn entry(&self, label: &str) -> String {
        field(label, &self.input)
            + &field("  server", &self.server)
            + &field("  simulator", &self.simulator)
    }

    fn reduced_entry(&self) -> String {
        let reduced = self.reduced.as_ref();
        reduced.map_or(String::new(), |reduced| reduced.entry("reduced"))
    }
}

/// Formats one line of a pin file.
fn field(label: &str, value: &str) -> String {
    let line = format!("{:<13}{}", format!("{label}:"), value.replace('\n', "\\n"));
    format!("{}\n", line.trim_end())
}

/// The limits for a run that has no pin file, as percentages of its inputs.
#[derive(Clone, Copy)]
pub(crate) struct Bounds {
    pub(crate) different: f64,
    pub(crate) unsupported: f64,
}

/// The outcomes of one test on one server. Every input is counted in exactly one of the first four
/// fields.
#[derive(Default)]
pub(crate) struct Report {
    pub(crate) equal: usize,
    pub(crate) differences: Vec<Difference>,
    /// The inputs that the simulator rejects as unsupported.
    pub(crate) unsupported: Vec<String>,
    /// The inputs for which the server is known to return one of two results.
    pub(crate) nondeterministic: Vec<String>,
    /// Further counts to print. They may vary between runs and are not pinned.
    pub(crate) note: Option<String>,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} inputs, {} equal, {} different, {} unsupported, {} nondeterministic",
            self.inputs(),
            self.equal,
            self.differences.len(),
            self.unsupported.len(),
            self.nondeterministic.len()
        )
    }
}

impl Report {
    fn inputs(&self) -> usize {
        self.equal + self.differences.len() + self.unsupported.len() + self.nondeterministic.len()
    }

    fn print(&self, name: &str, check: &str) {
        let note = self.note.as_ref().map(|note| format!("; {note}"));
        println!("{name}: {self} ({check}){}", note.unwrap_or_default());
    }

    /// Returns the contents of the pin file, in which blank lines separate the entries.
    fn pins(&self) -> String {
        let mut entries = vec![format!("{PIN_HEADER}\n"), format!("{self}\n")];
        entries.extend(self.differences.iter().map(|d| d.entry("different")));
        entries.extend(self.unsupported.iter().map(|i| field("unsupported", i)));
        let racy = self.nondeterministic.iter();
        entries.extend(racy.map(|input| field("either", input)));
        entries.join("\n")
    }

    /// Fails unless the outcomes are exactly those in the pin file of the test `name`.
    pub(crate) fn check_pins(&self, name: &str) -> Result<(), Failed> {
        self.print(name, "pinned");
        let file = format!(
            "tests/live/differential/pins/{}.txt",
            name.replace("::", "-")
        );
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(&file);
        let actual = self.pins();
        if std::env::var_os("UPDATE_GOLDENFILES").is_some_and(|value| value == "1") {
            return Ok(std::fs::write(path, actual)?);
        }
        let pinned = std::fs::read_to_string(path).map_err(|error| format!("{file}: {error}"))?;
        if actual == pinned {
            return Ok(());
        }
        let mut message = format!("the results do not match {file}\n");
        for entry in entries_missing_from(&pinned, &actual) {
            let _ = writeln!(message, "\n-- pinned, but not observed\n{entry}");
        }
        for entry in entries_missing_from(&actual, &pinned) {
            let _ = writeln!(message, "\n-- observed, but not pinned\n{entry}");
            let mut differences = self.differences.iter();
            let found = differences.find(|d| d.entry("different").trim_end() == entry);
            message.extend(found.map(Difference::reduced_entry));
        }
        message.push_str("\nIf the change is intended, rerun with UPDATE_GOLDENFILES=1.");
        Err(message.into())
    }

    /// Prints the first differences, and fails if there are more than `bounds` allows.
    pub(crate) fn check_bounds(&self, name: &str, bounds: Bounds) -> Result<(), Failed> {
        let unexplained = || self.differences.iter().filter(|d| !d.is_explained);
        let mut displayed = String::new();
        for difference in unexplained().take(MAX_SHOWN) {
            displayed += &(difference.entry("different") + &difference.reduced_entry() + "\n");
        }
        print!("{displayed}");
        let percent = |count: usize| 100.0 * count as f64 / self.inputs().max(1) as f64;
        let different = percent(unexplained().count());
        let unsupported = percent(self.unsupported.len());
        let rates = format!(
            "{different:.2}% unexplained differences, at most {}% allowed; \
             {unsupported:.2}% unsupported, at most {}% allowed",
            bounds.different, bounds.unsupported
        );
        self.print(name, &rates);
        if different <= bounds.different && unsupported <= bounds.unsupported {
            Ok(())
        } else {
            Err(rates.into())
        }
    }
}

/// Returns the entries of the pin file `text` that are not in `other`.
fn entries_missing_from<'a>(text: &'a str, other: &str) -> Vec<&'a str> {
    let other: Vec<_> = other.split("\n\n").map(str::trim_end).collect();
    let entries = text.split("\n\n").map(str::trim_end);
    entries.filter(|entry| !other.contains(entry)).collect()
}
