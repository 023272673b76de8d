//! The scope of a verdict: the configuration and the assumptions under which it applies.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::episodes::LiveScope;
use crate::verdict::Bounds;

/// The [clause](Scope::omissions) for programs whose results may depend on a difference between their
/// clocks, as with a lease that is computed from a program's own time.
pub const EQUAL_CLOCKS: &str = "all clocks equal";

/// The [clause](Scope::omissions) for programs whose results may depend on their clocks, which are rounded
/// to the [`TIME_GRID`](crate::program::TIME_GRID) and slightly ahead of the server's.
pub const COARSE_CLOCKS: &str = "clocks of programs accurate to 20 ms";

/// The [clause](Scope::omissions) for workers on a real server, which cannot interrupt a statement.
pub const NO_INNER_RACES: &str = "races inside a statement or a function not checked";

/// The bounds and assumptions of an exploration. A verdict says nothing about runs outside its scope.
///
/// It is displayed on one line, such as `PostgreSQL 18; 2 copies of worker, 1 copy of reaper; no faults;
/// 2 sleeps per process; statements interrupted up to twice; 3 alternative plans`. The line omits the
/// [`unused`](Self::unused) bounds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scope {
    /// The server and its version.
    pub server: String,
    /// Whether a simulated or a real server has executed the statements.
    #[serde(default)]
    pub backend: BackendKind,
    /// The maximum number of context switches per run that the search has covered, or `None` if
    /// there was no such bound. A switch counts if it interrupts a process that could have sent its
    /// next statement.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub switches: Option<u32>,
    /// The name of each kind of process and its number of instances.
    pub processes: Vec<(String, usize)>,
    /// The [clause](role_clause) that names the role of the sessions, if a table has row-level security.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<String>,
    /// How HTTP requests were distributed over servers, if some processes are HTTP servers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deployment: Option<String>,
    /// The bounds on faults, clock advances, sleeps, rounds and preemptions.
    pub bounds: Bounds,
    /// The bounds that cannot have affected the result, and are therefore not displayed. For
    /// example, the bound on sleeps is unused if no process ever sleeps. If a search cannot tell
    /// whether a bound has mattered, it does not add the bound here, so the bound is displayed.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unused: BTreeSet<BoundKind>,
    /// The only processes that may crash, or none if all may.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub crash_only: Vec<String>,
    /// The number of alternative query plans explored, or `None` if none were looked for.
    pub plans: Option<u32>,
    /// Whether InnoDB's purge was explored both as immediate and as delayed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub delayed_purge: bool,
    /// The number of server connections of the pooler, or 0 if there is no pooler.
    pub pool_size: u8,
    /// Whether the server was assumed to detect the crash of a client immediately.
    pub detects_crashes_immediately: bool,
    /// Whether a process was allowed to stay blocked forever.
    pub allows_blocked_forever: bool,
    /// Whether some processes are external programs, whose threads are not explored.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_programs: bool,
    /// Whether the timers of all external programs were explored.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_virtual_time: bool,
    /// Whether the programs used their own embedded SQLite. Rowlock then controls their order by
    /// pausing them when they lock the database file.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub schedules_file_locks: bool,
    /// One clause for each [leftover](crate::leftover) that restricts the scope, such as `workers
    /// stop when idle, so no later polls or retries`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub omissions: BTreeSet<String>,
    /// How many [delays](Bounds::delays) per run the search has covered, if there are external
    /// programs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delays: Option<DelayLevel>,
    /// Whether a timeout that a script has set on the server was allowed to expire once per run, although
    /// the bounds allow no clock advance.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_timeouts: bool,
    /// The largest number of random seeds among which the search has chosen for any instance of a program.
    /// It exceeds 1 only if the seed has changed a choice of that program, and is `None` if no program has a seed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seeds: Option<u32>,
    /// The addresses of the services that the user has declared irrelevant to the result.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub trusted_services: Vec<String>,
    /// Whether outcomes were compared with those of serial runs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub compares_outcomes: bool,
    /// The number of random schedules that were run, or `None` if the search was systematic.
    pub random_runs: Option<u64>,
    /// The parameters of the episodes, if the check has run any. Episodes check workers that
    /// never exit by giving them a few jobs at a time under a random schedule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub live: Option<LiveScope>,
}

/// A bound that is irrelevant to some cases, such as the bound on sleeps if no process sleeps. The
/// bounds that are not listed here, such as the one on crashes, can affect every case.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BoundKind {
    /// [`Bounds::cancels`], which matters only if a process or a step can be canceled.
    Cancels,
    /// [`Bounds::clock`], which matters only if there is a deadline or another time to which the
    /// clock can advance.
    Clock,
    /// [`Bounds::sleeps`], which matters only if a process sleeps.
    Sleeps,
    /// [`Bounds::rounds`], which matters only if a process repeats or retries its steps.
    Rounds,
    /// [`Bounds::preemptions`], which matters only if a statement has a point at which it can be
    /// paused.
    Preemptions,
    /// [`Scope::plans`], which matters only if a statement has more than one query plan.
    Plans,
}

/// What executes the statements of a search.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BackendKind {
    /// A simulated server.
    #[default]
    Simulator,
    /// A real server. The server itself chooses its query plans, and which of several waiting
    /// sessions gets a lock. Its statements cannot be paused partway either. The verdict `holds`
    /// therefore covers fewer runs than on the simulator.
    Server,
}

impl BackendKind {
    /// Returns whether the statements ran on a real server. A counterexample from such a search
    /// need not be replayed on a real server to confirm it.
    pub fn is_real(self) -> bool {
        match self {
            BackendKind::Simulator => false,
            BackendKind::Server => true,
        }
    }
}

/// The bound on [delays](Bounds::delays) up to which a search of external programs has finished. A
/// delay is a pause of a program, or a reply that arrives out of order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DelayLevel {
    /// The maximum number of delays per run that was explored.
    pub count: u32,
    /// Whether allowing more delays would add no new runs, so that the search has in effect covered
    /// any number of them.
    pub is_exhaustive: bool,
    /// Whether the search has tried only the pauses that end at a deadline or a timeout, although a
    /// program reads the clock. Other lengths are skipped if the programs only store or log the
    /// time, and make no decision with it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub omits_pauses: bool,
}

/// Formats a duration in the largest unit that keeps it exact, such as `90 s` or `1 h`.
pub fn duration_text(ms: u64) -> String {
    match ms {
        1.. if ms.is_multiple_of(3_600_000) => format!("{} h", ms / 3_600_000),
        61_000.. if ms.is_multiple_of(60_000) => format!("{} min", ms / 60_000),
        _ => format!("{} s", ms as f64 / 1_000.0),
    }
}

/// Formats a count with the singular or the plural of a noun, as in `no jobs`, `1 job` and `2 jobs`.
pub fn counted(count: impl Into<u64>, singular: &str, plural: &str) -> String {
    match count.into() {
        0 => format!("no {plural}"),
        1 => format!("1 {singular}"),
        count => format!("{count} {plural}"),
    }
}

/// Returns the clause for sessions that log in as `role`, in a database with row-level security. `bypassed`
/// are the tables whose policies do not apply to that role.
pub fn role_clause(role: &str, bypassed: &[String]) -> String {
    let tables = match bypassed {
        [] => return format!("logged in as the role {role}"),
        [first, second, _, _, ..] => format!("{first}, {second} and {} more", bypassed.len() - 2),
        _ => bypassed.join(", "),
    };
    format!("logged in as the role {role}, which bypasses the row-level security of {tables}")
}

/// Describes a bound on [preemptions](Bounds::preemptions), as in `statements interrupted up to twice`.
pub(crate) fn interruptions(count: u32) -> String {
    match count {
        0 => "atomic statements".to_owned(),
        1 => "statements interrupted at most once".to_owned(),
        2 => "statements interrupted up to twice".to_owned(),
        _ => format!("statements interrupted up to {count} times"),
    }
}

/// Describes how far a search has followed a worker that may wake up `wakeups` times, as in `the first 2 polls`.
/// A poll is what the worker does between two sleeps. The part after the last wake-up is not counted.
pub fn first_polls(wakeups: u32) -> String {
    match wakeups {
        0 | 1 => "the first poll".to_owned(),
        _ => format!("the first {wakeups} polls"),
    }
}

impl Scope {
    /// Records whether a bound can have affected the search, for example whether any process has
    /// slept. Unused bounds are not displayed.
    pub fn set_used(&mut self, kind: BoundKind, is_used: bool) {
        if is_used {
            self.unused.remove(&kind);
        } else {
            self.unused.insert(kind);
        }
    }

    /// Marks every bound that has affected the search of `other` as having affected this one too.
    /// It is for a verdict that combines the results of both searches.
    pub fn add_used(&mut self, other: &Scope) {
        self.unused.retain(|kind| other.unused.contains(kind));
    }

    /// Extends the scope to a verdict that also rests on the search of `other`, such as one with another
    /// query plan. Adds the [bounds that have affected](Self::add_used) that search, and its omissions.
    pub fn add_search(&mut self, other: &Scope) {
        self.add_used(other);
        self.omissions.extend(other.omissions.iter().cloned());
    }

    fn uses(&self, kind: BoundKind) -> bool {
        !self.unused.contains(&kind)
    }

    fn faults(&self) -> String {
        let bounds = &self.bounds;
        let crashes = if self.detects_crashes_immediately {
            ("crash detected immediately", "crashes detected immediately")
        } else {
            ("crash", "crashes")
        };
        let cancels = if self.uses(BoundKind::Cancels) {
            bounds.cancels
        } else {
            0
        };
        let kinds = [
            (bounds.crashes, crashes),
            (bounds.kills, ("terminated session", "terminated sessions")),
            (bounds.drops, ("lost connection", "lost connections")),
            (cancels, ("cancellation", "cancellations")),
        ];
        let mut allowed: Vec<String> = kinds
            .into_iter()
            .filter(|(count, _)| *count > 0)
            .map(|(count, (singular, plural))| counted(count, singular, plural))
            .collect();
        if bounds.crashes > 0 && !self.crash_only.is_empty() {
            allowed[0] += &format!(" (only of {})", self.crash_only.join(" or "));
        }
        if !allowed.is_empty() {
            allowed.join(", ")
        } else if self.has_delays() {
            "no faults other than delays".to_owned()
        } else {
            "no faults".to_owned()
        }
    }

    /// Returns whether a search of programs has covered runs with delays, which count as faults.
    fn has_delays(&self) -> bool {
        let level = self.delays;
        level.is_some_and(|level| level.count > 0 || level.is_exhaustive)
            || (self.schedules_file_locks && self.bounds.delays > Some(0))
    }

    /// Returns the phrases, such as `no faults`, that describe the scope of a check of workers that
    /// never exit. Such a check consists of [*episodes*](crate::episodes), each of
    /// which adds a few jobs and usually injects at most one fault. A bound on faults therefore only
    /// says whether that kind of fault may occur.
    fn live_clauses(&self) -> Vec<String> {
        let bounds = &self.bounds;
        let may_pause = bounds.delays != Some(0) && bounds.max_delay_ms > 0;
        let longest = duration_text(bounds.max_delay_ms);
        let crash = match &self.crash_only[..] {
            [] => "crash".to_owned(),
            names => format!("crash of {}", names.join(" or ")),
        };
        let kinds = [
            (bounds.crashes > 0, crash),
            (bounds.kills > 0, "terminated session".to_owned()),
            (bounds.drops > 0, "lost connection".to_owned()),
            (bounds.outages > 0, format!("outage of up to {longest}")),
            (bounds.shutdowns > 0, "shutdown".to_owned()),
            (bounds.errors > 0, "failing handler".to_owned()),
            (may_pause, format!("pause or slow reply of up to {longest}")),
        ];
        let allowed = kinds.into_iter().filter(|(is_allowed, _)| *is_allowed);
        let allowed = Vec::from_iter(allowed.map(|(_, kind)| kind));
        let mut clauses = vec![if allowed.is_empty() {
            "no faults".to_owned()
        } else if bounds.crashes > 0 {
            format!(
                "one fault per random run ({}), and at most one crash during the recovery from it",
                allowed.join(", ")
            )
        } else {
            format!("at most one fault per random run ({})", allowed.join(", "))
        }];
        clauses.extend(may_pause.then(|| "timers may fire late".to_owned()));
        clauses.push(match bounds.preemptions {
            0 => "atomic statements".to_owned(),
            _ => "statements not interrupted between table locks".to_owned(),
        });
        if !self.trusted_services.is_empty() {
            clauses.push(format!("{} not explored", self.trusted_services.join(", ")));
        }
        clauses.push("threads of programs not explored".to_owned());
        clauses.push("default plans only".to_owned());
        clauses.extend(self.role.clone());
        clauses.extend(self.omissions.iter().cloned());
        clauses
    }

    /// Returns the phrases that describe the scope to a user: one for each bound that can have
    /// affected the search, such as `no faults`, and one for each option that is in effect. If
    /// `is_brief` is true, the words `per process` are omitted.
    pub fn clauses(&self, is_brief: bool) -> Vec<String> {
        if self.live.is_some() {
            return self.live_clauses();
        }
        let bounds = &self.bounds;
        let each = if is_brief { "" } else { " per process" };
        let mut clauses = Vec::from_iter(self.deployment.clone());
        clauses.extend(self.role.clone());
        clauses.push(self.faults());
        if bounds.clock > 0 {
            if self.uses(BoundKind::Clock) {
                clauses.push(counted(bounds.clock, "clock advance", "clock advances"));
            }
            // State this limitation even if the clock never advanced. The search may have found no
            // time to advance to precisely because it considers only deadlines.
            clauses.push("only times near deadlines explored".to_owned());
        }
        if self.has_timeouts {
            clauses.push("1 server timeout".to_owned());
        }
        if let Some(level) = self.delays {
            let longest = duration_text(bounds.max_delay_ms);
            clauses.push(match (level.count, level.is_exhaustive) {
                // The limit may be the reason why no delay adds a run, as with a longer lease.
                (0, true) => format!("any order of replies, but no pause longer than {longest}"),
                (0, false) => "no delays".to_owned(),
                (_, true) => format!("any delays of up to {longest}"),
                (count, false) => {
                    format!("{} of up to {longest}", counted(count, "delay", "delays"))
                }
            });
            if level.omits_pauses {
                clauses.push("pauses only for deadlines and timeouts".to_owned());
            }
        }
        if self.schedules_file_locks {
            clauses.push(match bounds.delays {
                Some(count @ 1..) => format!(
                    "{} of all processes by {}",
                    counted(count, "delay", "delays"),
                    duration_text(bounds.max_delay_ms)
                ),
                _ => "no process delayed, so no lease expired unless a program slept past it"
                    .to_owned(),
            });
            let sleeps = counted(bounds.sleeps, "sleep", "sleeps");
            clauses.push(format!(
                "after {sleeps} without writing to the database, a process is held back until no \
                 other process can continue"
            ));
        }
        clauses.extend(self.omissions.iter().cloned());
        if self.has_virtual_time {
            clauses.push("threads of programs not explored".to_owned());
        } else if self.has_programs {
            clauses.push("timers and threads of programs not explored".to_owned());
        } else if self.backend.is_real() {
            clauses.push("timers not explored".to_owned());
        }
        // The bound also applies to the scripts that run beside programs.
        if self.uses(BoundKind::Sleeps) && !self.backend.is_real() {
            clauses.push(match bounds.sleeps {
                0 => "no sleeps".to_owned(),
                sleeps => counted(sleeps, "sleep", "sleeps") + each,
            });
        }
        if let Some(count) = self.seeds {
            clauses.push(counted(count, "seed", "seeds") + each);
        }
        if !self.trusted_services.is_empty() {
            clauses.push(format!("{} not explored", self.trusted_services.join(", ")));
        }
        if bounds.rounds > 0 && self.uses(BoundKind::Rounds) {
            clauses.push(counted(bounds.rounds, "round", "rounds") + each);
        }
        // The user cannot tell which statements of a program could have been paused.
        if self.uses(BoundKind::Preemptions) || (self.has_programs && !self.backend.is_real()) {
            clauses.push(interruptions(bounds.preemptions));
        }
        if self.uses(BoundKind::Plans) {
            clauses.push(match self.plans {
                None => "default plans only".to_owned(),
                Some(count) => counted(count, "alternative plan", "alternative plans"),
            });
        }
        if let Some(count) = self.switches {
            clauses.push(counted(count, "switch", "switches") + " between processes");
        }
        if self.backend.is_real() && !self.schedules_file_locks {
            clauses.push("the real server chose which waiting session got a lock".to_owned());
        }
        if self.delayed_purge {
            clauses.push("immediate and delayed purge".to_owned());
        }
        if self.allows_blocked_forever {
            clauses.push("processes may block forever".to_owned());
        }
        if let Some(count) = self.random_runs {
            clauses.push(counted(count, "random schedule", "random schedules") + " only");
        }
        clauses
    }

    /// Returns a phrase such as `behind a pooler with 2 connections`, to show after the name of the
    /// server. Returns `None` if there is no connection pooler.
    pub fn pooler(&self) -> Option<String> {
        let connections = counted(self.pool_size, "connection", "connections");
        (self.pool_size > 0).then(|| format!("behind a pooler with {connections}"))
    }

    /// Names the server and the processes, as in `PostgreSQL 18; 2 copies of worker, 1 copy of reaper`.
    pub fn participants(&self) -> String {
        let mut text = self.server.clone();
        if let Some(pooler) = self.pooler() {
            text += &format!(" {pooler}");
        }
        for (at, (name, count)) in self.processes.iter().enumerate() {
            // A name such as `withdraw` or `POST /buy` has no plural.
            let copies = counted(*count as u64, "copy", "copies");
            text += &format!("{} {copies} of {name}", if at == 0 { ';' } else { ',' });
        }
        text
    }
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let clauses = self.clauses(false).join("; ");
        write!(f, "{}; {clauses}", self.participants())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_are_stated_in_ordinary_words() {
        let expected = [
            "atomic statements",
            "statements interrupted at most once",
            "statements interrupted up to twice",
            "statements interrupted up to 3 times",
        ];
        assert_eq!([0, 1, 2, 3].map(interruptions), expected);
        let expected = ["the first poll", "the first 2 polls"];
        assert_eq!([1, 2].map(first_polls), expected);
    }

    /// Returns a scope that states a bound of each kind.
    fn bounded() -> Scope {
        Scope {
            server: "PostgreSQL 18".to_owned(),
            processes: vec![("withdraw".to_owned(), 2), ("POST /buy".to_owned(), 1)],
            bounds: Bounds {
                cancels: 1,
                clock: 1,
                rounds: 3,
                ..Bounds::default()
            },
            plans: Some(0),
            ..Scope::default()
        }
    }

    #[test]
    fn every_bound_is_stated_unless_it_is_known_to_be_unused() {
        assert_eq!(
            bounded().to_string(),
            "PostgreSQL 18; 2 copies of withdraw, 1 copy of POST /buy; 1 cancellation; \
             1 clock advance; only times near deadlines explored; 2 sleeps per process; \
             3 rounds per process; statements interrupted up to twice; no alternative plans"
        );
    }

    #[test]
    fn an_unused_bound_removes_only_its_own_clause() {
        for (kind, clause) in [
            (BoundKind::Cancels, "1 cancellation"),
            (BoundKind::Clock, "1 clock advance"),
            (BoundKind::Sleeps, "2 sleeps per process"),
            (BoundKind::Rounds, "3 rounds per process"),
            (BoundKind::Preemptions, "statements interrupted up to twice"),
            (BoundKind::Plans, "no alternative plans"),
        ] {
            let mut scope = bounded();
            scope.set_used(kind, false);
            let rest = scope.clauses(false);
            let mut removed = bounded().clauses(false);
            removed.retain(|clause| !rest.contains(clause));
            assert_eq!(removed, [clause]);
        }
    }

    #[test]
    fn a_case_with_programs_states_the_bound_on_sleeps_if_a_script_sleeps() {
        for (has_virtual_time, has_sleep) in [(true, true), (true, false), (false, true)] {
            let mut scope = Scope {
                has_programs: true,
                has_virtual_time,
                ..bounded()
            };
            scope.set_used(BoundKind::Sleeps, has_sleep);
            let text = scope.to_string();
            assert!(text.contains("threads of programs not explored"), "{text}");
            assert_eq!(text.contains("2 sleeps per process"), has_sleep, "{text}");
        }
    }

    #[test]
    fn the_longest_pause_is_stated_unless_delays_are_excluded() {
        for (count, is_exhaustive) in [(0, true), (1, true), (1, false)] {
            let mut scope = bounded();
            scope.bounds.max_delay_ms = 10_000;
            scope.delays = Some(DelayLevel {
                count,
                is_exhaustive,
                omits_pauses: false,
            });
            assert!(scope.to_string().contains(" 10 s;"), "{scope}");
        }
    }

    #[test]
    fn a_scope_with_delays_does_not_claim_to_have_no_faults() {
        for (count, is_exhaustive, faults) in [
            (0, false, "no faults"),
            (0, true, "no faults other than delays"),
            (2, false, "no faults other than delays"),
        ] {
            let delays = Some(DelayLevel {
                count,
                is_exhaustive,
                omits_pauses: false,
            });
            let scope = Scope {
                delays,
                ..Scope::default()
            };
            assert_eq!(scope.clauses(false)[0], faults);
        }
    }

    #[test]
    fn the_scope_of_programs_on_the_simulator_always_states_the_preemptions() {
        let mut scope = Scope {
            has_programs: true,
            ..bounded()
        };
        scope.set_used(BoundKind::Preemptions, false);
        assert!(
            scope
                .to_string()
                .contains("statements interrupted up to twice"),
            "{scope}"
        );
    }

    #[test]
    fn a_bound_that_one_of_two_searches_has_used_is_used() {
        let without = |kinds: [BoundKind; 2]| Scope {
            unused: kinds.into(),
            ..bounded()
        };
        let mut scope = without([BoundKind::Sleeps, BoundKind::Clock]);
        scope.add_used(&without([BoundKind::Sleeps, BoundKind::Rounds]));
        assert_eq!(scope.unused, [BoundKind::Sleeps].into());
    }
}
