//! Built-in checks that apply to any program and need no user-written query.

use std::fmt;
use std::str::FromStr;

/// A built-in property that every run must satisfy, regardless of the application.
///
/// The anomalies are from Adya, Liskov and O'Neil, "Generalized Isolation Level Definitions" (ICDE
/// 2000). Each is either a dependency cycle among committed transactions or a read of data that
/// should not be visible.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Guarantee {
    /// Some serial order of the committed transactions produces the same results and the same final
    /// rows.
    Serializable,
    /// No dirty writes: no cycle of write-write dependencies.
    NoG0,
    /// No aborted reads: no committed transaction has read a write that was rolled back.
    NoG1a,
    /// No intermediate reads: no committed transaction has read a version that its writer later
    /// overwrote.
    NoG1b,
    /// No circular information flow: no cycle of write-write and write-read dependencies.
    NoG1c,
    /// No cycle with exactly one read-write anti-dependency (lost update, read skew).
    NoGSingle,
    /// No cycle with several anti-dependencies on rows (write skew).
    NoG2Item,
    /// No cycle with anti-dependencies, including those on predicates (phantoms).
    NoG2,
    /// A finished process has no open transaction and holds no session-level lock.
    NoLeak,
    /// No statement is aborted to break a deadlock.
    NoDeadlock,
    /// From every reachable state, all processes can still finish.
    CanFinish,
    /// No process is prevented from committing forever while others keep committing.
    NoStarvation,
    /// Every run ends with rows, external effects, responses and exit statuses that the processes
    /// also produce when they run one after another. It is the only check whose verdict can be
    /// `review`, which asks the user to decide whether a difference matters.
    NoRace,
}

impl Guarantee {
    /// All guarantees.
    pub const ALL: [Guarantee; 13] = [
        Guarantee::Serializable,
        Guarantee::NoG0,
        Guarantee::NoG1a,
        Guarantee::NoG1b,
        Guarantee::NoG1c,
        Guarantee::NoGSingle,
        Guarantee::NoG2Item,
        Guarantee::NoG2,
        Guarantee::NoLeak,
        Guarantee::NoDeadlock,
        Guarantee::CanFinish,
        Guarantee::NoStarvation,
        Guarantee::NoRace,
    ];

    /// The built-in checks that apply if the user states no property. `no deadlock` is not among
    /// them. A deadlock does no harm if the program retries, and otherwise `no race` reports the
    /// resulting failure.
    pub const DEFAULT: [Guarantee; 2] = [Guarantee::NoLeak, Guarantee::NoRace];

    /// The guarantees that rule out Adya's anomalies.
    pub const ANOMALIES: [Guarantee; 7] = [
        Guarantee::NoG0,
        Guarantee::NoG1a,
        Guarantee::NoG1b,
        Guarantee::NoG1c,
        Guarantee::NoGSingle,
        Guarantee::NoG2Item,
        Guarantee::NoG2,
    ];

    /// Returns the guarantee's name, as shown in verdicts.
    pub const fn name(self) -> &'static str {
        match self {
            Guarantee::Serializable => "serializable",
            Guarantee::NoG0 => "no G0",
            Guarantee::NoG1a => "no G1a",
            Guarantee::NoG1b => "no G1b",
            Guarantee::NoG1c => "no G1c",
            Guarantee::NoGSingle => "no G-single",
            Guarantee::NoG2Item => "no G2-item",
            Guarantee::NoG2 => "no G2",
            Guarantee::NoLeak => "no leak",
            Guarantee::NoDeadlock => "no deadlock",
            Guarantee::CanFinish => "can finish",
            Guarantee::NoStarvation => "no starvation",
            Guarantee::NoRace => "no race",
        }
    }

    /// Parses a comma-separated list of guarantee names. `anomalies` expands to Adya's anomalies
    /// and `all` to every guarantee. Spaces in a name can be written as hyphens.
    ///
    /// # Errors
    /// Returns a message naming the first unknown guarantee.
    pub fn parse_list(text: &str) -> Result<Vec<Guarantee>, String> {
        let mut found = Vec::new();
        for name in text
            .split(',')
            .map(str::trim)
            .filter(|name| !name.is_empty())
        {
            match name {
                "all" => found.extend(Guarantee::ALL),
                "anomalies" => found.extend(Guarantee::ANOMALIES),
                name => found.push(name.parse()?),
            }
        }
        found.sort_unstable();
        found.dedup();
        Ok(found)
    }
}

impl fmt::Display for Guarantee {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Guarantee {
    type Err = String;

    fn from_str(text: &str) -> Result<Guarantee, String> {
        let normalize = |name: &str| name.to_ascii_lowercase().replace(' ', "-");
        let normalized = normalize(text);
        let found = Guarantee::ALL
            .into_iter()
            .find(|g| normalize(g.name()) == normalized);
        found.ok_or_else(|| {
            let names = Guarantee::ALL.map(Guarantee::name).join(", ");
            format!(
                "unknown guarantee `{text}`; expected one of: {names}, or the groups \
                 anomalies and all"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_groups() {
        assert_eq!("no-g2-item".parse(), Ok(Guarantee::NoG2Item));
        assert_eq!(
            Guarantee::parse_list("no leak, serializable"),
            Ok(vec![Guarantee::Serializable, Guarantee::NoLeak])
        );
        assert_eq!(Guarantee::parse_list("all").map(|all| all.len()), Ok(13));
        assert!(Guarantee::parse_list("no g3").is_err());
    }
}
