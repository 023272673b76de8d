//! Divides a check among several machines, as `rowlock check --shard` and `rowlock merge` do.
//!
//! A [`Shard`] runs every Nth task of a check and saves the results in a file. It reports no
//! verdict. [`Shards`] reads all files, and the [`Suite`] then does everything that a check does
//! after its searches, so a divided check has the same report as a whole one.

mod file;
mod merge;

use std::path::{Path, PathBuf};
use std::str::FromStr;

use serde_json::{Map, Value};

use crate::run::tasks::{self, Task};
use crate::run::{CheckOptions, Failure, Observer, Suite};
use crate::supervise;
use file::{Header, Identity};

pub use merge::Shards;

/// One of the parts of a check.
#[derive(Clone, Copy, Debug, serde::Serialize, serde::Deserialize)]
pub struct Shard {
    /// The number of this shard, from 1 to `count`.
    number: u16,
    count: u16,
}

/// Formats the shard as it is parsed, such as `1/4`.
impl std::fmt::Display for Shard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.number, self.count)
    }
}

impl FromStr for Shard {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Shard, Self::Err> {
        match text.split_once('/').map(|(i, n)| (i.parse(), n.parse())) {
            Some((Ok(number @ 1..), Ok(count))) if number <= count => Ok(Shard { number, count }),
            _ => Err("expected I/N with 1 <= I <= N <= 65535, such as 1/4"),
        }
    }
}

/// The file to which a shard writes its results, and the description of the check that it stores
/// with them.
#[derive(Debug)]
pub struct Job<'a> {
    /// The file to write.
    pub file: &'a Path,
    /// The paths that the scenarios were loaded from.
    pub paths: &'a [PathBuf],
    /// The options that the searches depend on, by name. All shards of a check must agree in them,
    /// and [`Shards::options`] returns them.
    pub options: Map<String, Value>,
}

impl Shard {
    /// The only shard of a check that is not divided.
    pub const WHOLE: Shard = Shard {
        number: 1,
        count: 1,
    };

    /// Returns whether the piece of work with this hash belongs to this shard.
    pub(crate) fn owns(self, hash: u64) -> bool {
        hash % u64::from(self.count) == u64::from(self.number - 1)
    }

    /// Returns the number of tasks of this shard, and that of all shards together.
    pub fn task_counts(self, suite: &Suite<'_>) -> (usize, usize) {
        let (own, all) = self.tasks(suite);
        (own.len(), all)
    }

    fn tasks(self, suite: &Suite<'_>) -> (Vec<Task>, usize) {
        let all = tasks::divide(&suite.cases(), suite.config, self.count.into());
        let own = all.iter().skip(usize::from(self.number) - 1);
        (own.step_by(self.count.into()).copied().collect(), all.len())
    }

    /// Runs the tasks of this shard and saves their results. Returns the number of tasks that ran.
    ///
    /// # Errors
    /// Fails if the suite has no case or cannot be divided, if the file cannot be written or is
    /// another kind of file, and after an interrupt.
    pub fn run(
        self,
        suite: &Suite<'_>,
        job: Job<'_>,
        progress: &dyn Observer,
    ) -> Result<usize, Failure> {
        let cases = suite.cases();
        let config = suite.config;
        refuse_real_server(config)?;
        if let Some(selected) = cases
            .iter()
            .find(|selected| config.needs_real(selected.case))
        {
            return Err(Failure::Usage(format!(
                "{}: a search of programs on SQLite cannot be divided into shards; check this file without --shard",
                selected.named.file
            )));
        }
        suite.require_cases()?;
        file::reserve(job.file)?;
        let results = tasks::run(&self.tasks(suite).0, &cases, config, progress);
        if supervise::is_interrupted() {
            return Err(Failure::Incomplete(
                "interrupted; the shard has no results".to_owned(),
            ));
        }

        let header = Header {
            shard: self,
            identity: Identity::new(job.paths, job.options, &cases),
        };
        let count = results.len();
        file::write(job.file, &header, results).map(|()| count)
    }
}

/// Returns the sorted paths of the files that the cases of `suite` were read from, which every
/// machine needs.
pub fn input_paths<'a>(suite: &Suite<'a>) -> Vec<&'a str> {
    file::input_paths(&suite.cases()).into_iter().collect()
}

/// Checks that searches with these options can be divided.
///
/// # Errors
/// Fails if they run on a real server.
pub fn refuse_real_server(config: &CheckOptions) -> Result<(), Failure> {
    match config.real {
        Some(_) => Err(Failure::Usage(
            "--on: a search on a real server cannot be divided into shards".to_owned(),
        )),
        None => Ok(()),
    }
}
