//! The settings of a project for its scans and its findings.

use std::io::ErrorKind;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rowlock_reports::Diagnostic;
use rowlock_reports::policy::FailOn;
use rowlock_scenarios::Source;
use rowlock_scenarios::files::{FileKind, Project};
use rowlock_scenarios::format::{Format, LaterVersion};
use serde::Deserialize;
use toml::Spanned;
use toml::de::{DeTable, DeValue, Deserializer};

use crate::baseline::Baseline;
use crate::input::read_source;
use crate::run::{Failure, ServiceAddress, Services, parse_duration};

/// The table `[tool.rowlock]` of `pyproject.toml`, or a `rowlock.toml`, with its table `scan`.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// The tables and columns that may differ from a serial run.
    pub ignore: Vec<String>,
    /// The patterns of the routes that are not raced.
    pub excluded_routes: Vec<String>,
    /// The baseline file that all commands use: the one that the settings name, or else
    /// [`Baseline::FILE`] if it exists.
    pub baseline: Option<PathBuf>,
    /// The findings that fail any command.
    pub fail_on: Option<FailOn>,
    /// The findings that fail a scan, if the `scan` table overrides `fail_on`.
    pub scan_fail_on: Option<FailOn>,
    /// The time limit of a scan.
    pub max_time: Option<Duration>,
    /// The services that the application may use.
    pub services: Services,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[serde(expecting = "a table")]
struct Keys {
    ignore: Vec<String>,
    exclude: Vec<String>,
    baseline: Option<Spanned<String>>,
    fail_on: Option<Spanned<String>>,
    max_time: Option<Spanned<String>>,
    allow_services: Vec<Spanned<String>>,
    trust_services: Vec<Spanned<String>>,
}

/// The settings in a `rowlock.toml`. Unknown keys are allowed at the top level, because the same
/// file can also be a scenario.
#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Own {
    baseline: Option<Spanned<String>>,
    fail_on: Option<Spanned<String>>,
    scan: Option<Keys>,
}

#[derive(Deserialize)]
struct PyProject {
    tool: Option<Tools>,
}

#[derive(Deserialize)]
struct Tools {
    rowlock: Option<Tool>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case", expecting = "a table")]
struct Tool {
    baseline: Option<Spanned<String>>,
    fail_on: Option<Spanned<String>>,
    scan: Option<Keys>,
}

impl Tool {
    fn is_empty(&self) -> bool {
        self.baseline.is_none() && self.fail_on.is_none() && self.scan.is_none()
    }
}

const FORMAT: Format = Format {
    name: "settings file",
    version: 1,
};

/// A file in which a project can have its settings.
struct SettingsFile {
    name: &'static str,
    /// The keys that lead from the top of the file to the table of the settings.
    table: &'static [&'static str],
    deserialize: fn(Deserializer<'_>) -> Result<Tool, toml::de::Error>,
}

const FILES: [SettingsFile; 2] = [
    SettingsFile {
        name: "rowlock.toml",
        table: &[],
        deserialize: |document| {
            let own = Own::deserialize(document)?;
            Ok(Tool {
                baseline: own.baseline,
                fail_on: own.fail_on,
                scan: own.scan,
            })
        },
    },
    SettingsFile {
        name: "pyproject.toml",
        table: &["tool", "rowlock"],
        deserialize: |document| {
            let tools = PyProject::deserialize(document)?.tool;
            Ok(tools.and_then(|tools| tools.rowlock).unwrap_or_default())
        },
    },
];

impl SettingsFile {
    fn parse(&self, source: &Source) -> Result<Tool, Failure> {
        let invalid = |error: &toml::de::Error| problem(source, error.span(), error.message());
        let mut document = DeTable::parse(&source.text).map_err(|error| invalid(&error))?;
        let mut keys = self.table.iter();
        let table = keys.try_fold(document.get_mut(), |table, key| {
            match table.get_mut(*key)?.get_mut() {
                DeValue::Table(inner) => Some(inner),
                _ => None,
            }
        });
        if let Some(Err(later)) = table.map(|table| FORMAT.take_version(table)) {
            let message = format!("{}; {}", later.message, LaterVersion::HELP);
            return Err(problem(source, Some(later.span), &message));
        }
        (self.deserialize)(document.into()).map_err(|error| invalid(&error))
    }
}

impl Settings {
    /// Reads the settings of the project in `directory`, which is empty for the working directory.
    ///
    /// # Errors
    /// Fails if a file is invalid, has an unknown key, or names a baseline outside the project, and if
    /// both files have the table.
    pub fn read(directory: &Path) -> Result<Settings, Failure> {
        let project = Project::of(&Path::new(".").join(directory));
        let existing = |name: &str| {
            let path = directory.join(name);
            match project.resolve(&path) {
                Ok(_) => Ok(Some(path)),
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
                Err(error) => Err(error.to_string()),
            }
        };
        let find = |name: &str| {
            existing(name).map_err(|error| Failure::Files(vec![Diagnostic::file(name, error)]))
        };
        let mut tables = Vec::new();
        for file in &FILES {
            let Some(path) = find(file.name)? else {
                continue;
            };
            let source = read_source(&path, FileKind::Settings);
            let source = source.map_err(|problem| Failure::Files(vec![*problem]))?;
            let tool = file.parse(&source)?;
            if !tool.is_empty() {
                tables.push((source, tool));
            }
        }
        let (source, tool) = tables
            .pop()
            .unwrap_or((Source::new("", ""), Tool::default()));
        let keys = tool.scan.unwrap_or_default();
        if !tables.is_empty() {
            let message = "rowlock.toml also has settings; keep them in one file";
            return Err(problem(&source, None, message));
        }
        let addresses = |values: &[Spanned<String>]| -> Result<Vec<ServiceAddress>, Failure> {
            values
                .iter()
                .map(|text| value(&source, text, str::parse))
                .collect()
        };
        let baseline = |name: &str| existing(name).map(|_| directory.join(name));
        let max_time = keys
            .max_time
            .as_ref()
            .map(|text| value(&source, text, parse_duration));
        let fail_on = |text: &Option<Spanned<String>>| {
            let level = text.as_ref().map(|text| value(&source, text, str::parse));
            level.transpose()
        };
        Ok(Settings {
            fail_on: fail_on(&tool.fail_on)?,
            scan_fail_on: fail_on(&keys.fail_on)?,
            baseline: match keys.baseline.as_ref().or(tool.baseline.as_ref()) {
                Some(name) => Some(value(&source, name, baseline)?),
                None => find(Baseline::FILE)?,
            },
            max_time: max_time.transpose()?,
            services: Services {
                allowed: addresses(&keys.allow_services)?,
                trusted: addresses(&keys.trust_services)?,
            },
            ignore: keys.ignore,
            excluded_routes: keys.exclude,
        })
    }
}

fn value<T>(
    source: &Source,
    text: &Spanned<String>,
    parse: impl FnOnce(&str) -> Result<T, String>,
) -> Result<T, Failure> {
    parse(text.get_ref()).map_err(|error| problem(source, Some(text.span()), &error))
}

fn problem(source: &Source, span: Option<Range<usize>>, message: &str) -> Failure {
    Failure::Files(vec![Diagnostic {
        source: source.text.to_string(),
        span,
        ..Diagnostic::file(&*source.path, message)
    }])
}
