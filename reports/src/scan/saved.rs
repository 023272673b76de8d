//! Reads the JSON report of an earlier scan, for `rowlock show` and `rowlock accept`.

use rowlock_scenarios::format::{Format, LaterVersion};
use serde::Deserialize;

use super::Level;
use crate::json::SCHEMA;
use crate::policy::Entry;

const FORMAT: Format = Format {
    name: "report",
    version: SCHEMA,
};

/// The findings of a JSON report that were not accepted at the time of the scan.
#[derive(Clone, Debug)]
pub struct SavedReport {
    findings: Vec<SavedFinding>,
}

/// A finding in a JSON report.
#[derive(Clone, Debug, Deserialize)]
pub struct SavedFinding {
    level: Level,
    /// The number of the finding in the scan's report, as `rowlock show N` takes it. A note has
    /// none.
    pub number: Option<usize>,
    /// Whether this finding has made the scan fail.
    pub fails: bool,
    /// Its long form, with the SQL, the test and the command that repeats the race.
    pub text: String,
    key: String,
    other_keys: Vec<String>,
    location: Option<Location>,
}

#[derive(Clone, Debug, Deserialize)]
struct Location {
    file: String,
}

/// The only key that a line has in every version of the format.
#[derive(Deserialize)]
struct Version {
    schema: u64,
}

/// The keys that identify the type of a line in a JSON report.
#[derive(Deserialize)]
struct Header {
    r#type: String,
    status: Option<String>,
    /// The number of recorded requests. Only the summary of a scan has this key, which
    /// distinguishes it from the summaries of other commands.
    requests: Option<u64>,
}

impl SavedReport {
    /// Parses the output of [`formats::json`](super::formats::json).
    ///
    /// # Errors
    /// Fails with a clause that describes the problem, if the text is not the complete report of a
    /// scan.
    pub fn parse(text: &str) -> Result<SavedReport, String> {
        let mut findings = Vec::new();
        let mut summaries = 0;
        for (number, line) in (1..)
            .zip(text.lines())
            .filter(|(_, line)| !line.trim().is_empty())
        {
            let invalid = |_| format!("line {number} is not part of a scan's JSON report");
            let Version { schema } = serde_json::from_str(line).map_err(invalid)?;
            let checked = FORMAT.reject_later(schema);
            checked.map_err(|later| format!("{later}; {}", LaterVersion::HELP))?;
            if schema < u64::from(SCHEMA) {
                return Err(
                    "an earlier version of Rowlock has written this report; run the scan again"
                        .to_owned(),
                );
            }
            let header: Header = serde_json::from_str(line).map_err(invalid)?;
            match (header.r#type.as_str(), header.status.as_deref()) {
                ("finding", Some("new")) => {
                    findings.push(serde_json::from_str(line).map_err(invalid)?)
                }
                ("summary", _) if header.requests.is_some() => summaries += 1,
                _ => {}
            }
        }
        if summaries != 1 {
            return Err(
                "this is not the complete JSON report of one scan; name a file that a single scan \
                 has written with `--format json`"
                    .to_owned(),
            );
        }
        Ok(SavedReport { findings })
    }

    /// Returns the findings of a level.
    pub fn of_level(&self, level: Level) -> impl Iterator<Item = &SavedFinding> {
        self.findings
            .iter()
            .filter(move |finding| finding.level == level)
    }

    /// Returns the finding that has this number in the list at the end of the scan's report.
    ///
    /// # Errors
    /// Fails with a clause that names the valid numbers, if there is no such finding.
    pub fn numbered(&self, number: usize) -> Result<&SavedFinding, String> {
        let found = self
            .findings
            .iter()
            .find(|finding| finding.number == Some(number));
        found.ok_or_else(|| {
            match self
                .findings
                .iter()
                .filter_map(|finding| finding.number)
                .max()
            {
                Some(last) => format!("there is no finding {number}; the last one is {last}"),
                None => format!("there is no finding {number}, because the scan had no errors"),
            }
        })
    }
}

impl SavedFinding {
    /// Returns the entries of a baseline that together accept it.
    ///
    /// # Errors
    /// Fails if the report has an invalid entry.
    pub fn entries(&self) -> Result<Vec<Entry>, String> {
        let keys = std::iter::once(&self.key).chain(&self.other_keys);
        keys.map(|key| key.parse()).collect()
    }

    /// Returns whether these entries of a baseline accept it.
    pub fn is_accepted_by(&self, listed: &[Entry]) -> bool {
        let is_listed = |chosen: &Entry| listed.iter().any(|entry| entry.accepts(chosen));
        self.entries()
            .is_ok_and(|chosen| chosen.iter().all(is_listed))
    }

    /// Returns the file of its reported line.
    pub fn file(&self) -> Option<&str> {
        Some(&self.location.as_ref()?.file)
    }
}
