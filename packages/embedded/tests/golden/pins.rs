//! The known differences between the scripts and a real server, kept in `pinned/SERVER.txt`.
//!
//! A line `because REASON` applies to the entries below it. An entry consists of `--- SCRIPT N`,
//! where N is the position of the command in the script, then the command (`>`), its expected
//! output (`-`) and the server's output (`+`).

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use rowlock_embedded::{Dialect, ServerVersion};

use crate::script::Script;
use crate::{Result, is_updating};

/// The reason that a new entry gets. The test fails until it is replaced.
const UNEXPLAINED: &str = "?";

/// Serializes access to the files, which concurrent tests may rewrite.
static FILES: Mutex<()> = Mutex::new(());

/// A command whose output on the real server differs from the script.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Difference {
    script: String,
    /// The one-based position of the command in the script.
    position: usize,
    /// The command and both outputs.
    text: String,
}

impl Difference {
    pub(crate) fn new(
        script: &Script,
        position: usize,
        command: &str,
        expected: &str,
        actual: &str,
    ) -> Difference {
        let mut text = String::new();
        for (marker, part) in [('>', command), ('-', expected), ('+', actual)] {
            for line in part.lines() {
                let _ = writeln!(text, "{marker} {}", line.trim_end());
            }
        }
        Difference {
            script: script.name.clone(),
            position,
            text,
        }
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "--- {} {}\n{}", self.script, self.position, self.text)
    }
}

/// The contents of a file.
struct PinFile {
    path: PathBuf,
    /// The comment at the top.
    header: String,
    /// The differences, each with its reason.
    entries: Vec<(String, Difference)>,
}

impl PinFile {
    fn read(dialect: Dialect, other: Option<ServerVersion>) -> Result<PinFile> {
        let path = directory().join(match other {
            Some(version) => format!("{dialect}-{}.txt", version.number()),
            None => format!("{dialect}.txt"),
        });
        let mut header = String::new();
        let mut entries: Vec<(String, Difference)> = Vec::new();
        let mut reason = UNEXPLAINED;
        let text = std::fs::read_to_string(&path)?;
        for line in text.lines().filter(|line| !line.is_empty()) {
            if line.starts_with('#') {
                writeln!(header, "{line}")?;
            } else if let Some(rest) = line.strip_prefix("because ") {
                reason = rest;
            } else if let Some(rest) = line.strip_prefix("--- ") {
                let (script, position) = rest.split_once(' ').ok_or("missing position")?;
                let difference = Difference {
                    script: script.to_owned(),
                    position: position.parse()?,
                    text: String::new(),
                };
                entries.push((reason.to_owned(), difference));
            } else {
                let (_, difference) = entries.last_mut().ok_or("text outside of an entry")?;
                writeln!(difference.text, "{line}")?;
            }
        }
        Ok(PinFile {
            path,
            header,
            entries,
        })
    }

    fn write(&self) -> Result<()> {
        let mut by_reason: BTreeMap<&str, Vec<&Difference>> = BTreeMap::new();
        for (reason, difference) in &self.entries {
            by_reason.entry(reason).or_default().push(difference);
        }
        let mut text = self.header.clone();
        for (reason, mut differences) in by_reason {
            writeln!(text, "\nbecause {reason}")?;
            differences.sort();
            text.extend(differences.iter().map(ToString::to_string));
        }
        Ok(std::fs::write(&self.path, text)?)
    }

    /// Replaces the entries of a script. A command that already differed keeps its reason.
    fn replace(&mut self, script: &Script, found: &[Difference]) {
        let is_replaced = |(_, old): &mut (String, Difference)| old.script == script.name;
        let old: Vec<_> = self.entries.extract_if(.., is_replaced).collect();
        for new in found {
            let same = old.iter().find(|(_, old)| old.text == new.text);
            let same = same.or_else(|| old.iter().find(|(_, old)| old.position == new.position));
            let reason = same.map_or(UNEXPLAINED, |(reason, _)| reason);
            self.entries.push((reason.to_owned(), new.clone()));
        }
    }
}

/// Returns the directory of the files.
pub(crate) fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/pinned")
}

/// Returns the pinned differences of a script, in command order.
pub(crate) fn pinned(script: &Script) -> Result<Vec<Difference>> {
    let _lock = FILES.lock().unwrap_or_else(PoisonError::into_inner);
    let entries = PinFile::read(script.dialect, script.other)?
        .entries
        .into_iter();
    let mut pinned: Vec<Difference> = entries.map(|(_, difference)| difference).collect();
    pinned.retain(|difference| difference.script == script.name);
    pinned.sort();
    Ok(pinned)
}

/// Checks that exactly the differences in `found` are pinned for a script, each with a reason.
pub(crate) fn check(script: &Script, found: &[Difference]) -> Result<()> {
    let _lock = FILES.lock().unwrap_or_else(PoisonError::into_inner);
    let mut file = PinFile::read(script.dialect, script.other)?;
    if is_updating() {
        file.replace(script, found);
        file.write()?;
    }
    file.entries.retain(|(_, pin)| pin.script == script.name);
    let mut report = String::new();
    for difference in found {
        match file.entries.iter().find(|(_, pin)| pin == difference) {
            None => write!(report, "\nnot pinned:\n{difference}")?,
            Some((reason, _)) if reason == UNEXPLAINED => {
                write!(report, "\npinned without a reason:\n{difference}")?;
            }
            Some(_) => {}
        }
    }
    for (_, pin) in file.entries.iter().filter(|(_, pin)| !found.contains(pin)) {
        write!(report, "\npinned, but no longer found:\n{pin}")?;
    }
    if report.is_empty() {
        Ok(())
    } else {
        Err(format!(
            "the server disagrees with {}\n{report}",
            file.path.display()
        )
        .into())
    }
}

/// Checks that every pinned difference belongs to one of `scripts`.
pub(crate) fn check_scripts_exist(dialect: Dialect, scripts: &[Script]) -> Result<()> {
    let _lock = FILES.lock().unwrap_or_else(PoisonError::into_inner);
    for (_, pin) in PinFile::read(dialect, None)?.entries {
        if !scripts.iter().any(|script| script.name == pin.script) {
            return Err(format!("the script of a pinned difference does not exist:\n{pin}").into());
        }
    }
    Ok(())
}
