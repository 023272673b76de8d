//! What distinguishes one violation of a built-in check from the others of the same case.

use serde::{Deserialize, Serialize};

/// The consequence of a violation, from the most severe to the least.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FindingKind {
    /// No serial order leaves these rows.
    WrongRows,
    /// The rows are those of a serial order, but a mail, a login or a call happens more often.
    EffectTwice,
    /// A request fails with an unhandled error or a deadlock, or leaks a lock.
    Error,
    /// More requests report success than in a serial order, and nothing else differs.
    AcceptedTwice,
}

impl FindingKind {
    /// The kinds that fail a check, and that a baseline can accept.
    pub const FAILING: [FindingKind; 3] = [
        FindingKind::WrongRows,
        FindingKind::EffectTwice,
        FindingKind::Error,
    ];

    /// Returns its name in a baseline and in JSON, such as `wrong-rows`.
    pub fn name(self) -> &'static str {
        match self {
            FindingKind::WrongRows => "wrong-rows",
            FindingKind::EffectTwice => "effect-twice",
            FindingKind::Error => "error",
            FindingKind::AcceptedTwice => "accepted-twice",
        }
    }

    /// Returns its heading in a report, such as `Wrong data`.
    pub fn words(self) -> &'static str {
        match self {
            FindingKind::WrongRows => "Wrong data",
            FindingKind::EffectTwice => "Repeated side effect",
            FindingKind::Error => "Failed request",
            FindingKind::AcceptedTwice => "Accepted twice",
        }
    }
}

/// The identity of a violation. Two violations of a case are the same if their findings are equal, and
/// the more severe finding sorts first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Finding {
    /// Its consequence.
    pub kind: FindingKind,
    /// The tables whose rows are wrong, or on which the error depends, sorted by name.
    pub tables: Vec<String>,
    /// For each table whose size is wrong, its rows minus those of the closest serial outcome.
    pub surplus: Vec<(String, isize)>,
    /// The code of the server's error.
    pub code: Option<String>,
}

impl Finding {
    /// Creates a finding that concerns `tables`, in any order.
    pub fn new(kind: FindingKind, tables: impl IntoIterator<Item = impl ToString>) -> Finding {
        let mut tables = Vec::from_iter(tables.into_iter().map(|table| table.to_string()));
        tables.sort();
        tables.dedup();
        Finding {
            kind,
            tables,
            surplus: Vec::new(),
            code: None,
        }
    }

    /// Creates a finding that concerns no table.
    pub fn of(kind: FindingKind) -> Finding {
        Finding::new(kind, Vec::<String>::new())
    }

    /// Returns whether it fails a check.
    pub fn is_failing(&self) -> bool {
        FindingKind::FAILING.contains(&self.kind)
    }
}
