//! The versions of the formats in which users keep files.
//!
//! A reader checks the version before anything else. A file of a later release can differ in any
//! way, and an error about one of its keys or lines would hide the real cause.

use std::fmt;
use std::ops::Range;

use toml::de::DeTable;

use crate::source::Problem;

/// A kind of file that users keep, such as the baseline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Format {
    /// What a message calls such a file.
    pub name: &'static str,
    /// The latest version of the format that this release knows.
    pub version: u32,
}

/// The error for a file whose format has a later version than this release knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LaterVersion {
    format: Format,
    found: u64,
}

impl LaterVersion {
    /// What the user can do about the error.
    pub const HELP: &str = "upgrade Rowlock to read it";

    /// Returns the error as a problem at these bytes of the file.
    pub fn at(self, span: Range<usize>) -> Problem {
        Problem::new(span, self.to_string()).help(LaterVersion::HELP)
    }
}

impl fmt::Display for LaterVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "this {} is from a later version of Rowlock: its format has version {}, and this \
             Rowlock reads only up to version {}",
            self.format.name, self.found, self.format.version
        )
    }
}

impl Format {
    /// Checks the version that a file states.
    ///
    /// # Errors
    /// Fails if `found` is later than this release knows.
    pub fn reject_later(self, found: u64) -> Result<(), LaterVersion> {
        if found > u64::from(self.version) {
            return Err(LaterVersion {
                format: self,
                found,
            });
        }
        Ok(())
    }

    /// Checks the key `version` of a TOML table, and removes it. A table without that key has
    /// version 1. A value that is not a positive integer is no version, and stays in the table.
    ///
    /// Scenarios and settings share their version numbers, because `rowlock.toml` can be both.
    ///
    /// # Errors
    /// Fails if the version is later than this release knows.
    pub fn take_version(self, table: &mut DeTable<'_>) -> Result<(), Problem> {
        let stated = table.get("version").and_then(|value| {
            let integer = value.get_ref().as_integer()?;
            let number = u64::from_str_radix(integer.as_str(), integer.radix()).ok()?;
            (number > 0).then(|| (number, value.span()))
        });
        if let Some((number, span)) = stated {
            self.reject_later(number).map_err(|later| later.at(span))?;
            table.remove("version");
        }
        Ok(())
    }
}
