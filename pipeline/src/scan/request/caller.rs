//! Decides whether a race between direct calls of a function might be prevented by the function's
//! real caller.
//!
//! In a race, the scan calls the function without any lock. In production, a caller that no test
//! runs may hold one, and no recording can show that.

use std::collections::{BTreeMap, BTreeSet};

use rowlock_model::blame::{Blame, BlamedStatement};
use rowlock_reports::scan::{AbsentLock, MISSING_ROW};

/// The signs that a directly called function relies on its caller for locking. The default value
/// has none, and is used for HTTP requests.
#[derive(Clone, Debug, Default, serde::Deserialize)]
pub(crate) struct Caller {
    /// Whether the function seems designed to run inside its caller's transaction: it is private,
    /// gets an ORM session as an argument, or leaves the commit to its caller.
    is_internal: bool,
    /// The name of the function and the line of its definition, if the scan itself loads the model
    /// objects that it passes as arguments. The call stacks of those loading queries point at this
    /// line.
    loads_at: Option<(String, u32)>,
    /// Whether the scan opens a transaction around the call because the function takes a lock
    /// outside of one, although nothing shows that its real callers have a transaction.
    supplies_transaction: bool,
}

/// A lock that the application has taken in a test.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Deserialize)]
struct Lock {
    /// Words such as ``the lock that `pay` takes at shop.py:12``.
    name: String,
    /// Whether the lock is on rows, so that it also stops a writer that does not ask for it.
    is_on_rows: bool,
}

/// A function that was on the call stack during a write. Functions are named by file and line.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Deserialize)]
struct Visit {
    function: String,
    /// A lock that was already held when the function was entered.
    lock: Option<Lock>,
}

/// The locks of one request in its test.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, serde::Deserialize)]
pub(crate) struct Locks {
    /// The function that the test has called directly. It is empty for an HTTP request, a task or a
    /// command, which have no caller that could hold a lock.
    outer: String,
    /// Whether the request has written under a lock that it has taken itself.
    has_own: bool,
    visits: BTreeSet<Visit>,
}

/// The functions that the application enters under a lock in every recorded call path, each with
/// such a lock.
pub(crate) struct LockedFunctions<'a>(BTreeMap<&'a str, &'a Lock>);

impl<'a> LockedFunctions<'a> {
    /// Finds the functions from the locks of all `requests`.
    ///
    /// A test may also call such a function directly, without the lock. The functions that it calls
    /// in that case still count as locked, since production would hold the lock there too.
    pub(crate) fn of(requests: &'a BTreeSet<Locks>) -> LockedFunctions<'a> {
        let mut found: BTreeMap<&str, &Lock> = BTreeMap::new();
        loop {
            let mut locked = BTreeMap::new();
            let mut free = BTreeSet::new();
            for request in requests {
                let inherited = found.get(&*request.outer).copied();
                for visit in &request.visits {
                    if let Some(lock) = visit.lock.as_ref().or(inherited) {
                        locked.entry(&*visit.function).or_insert(lock);
                    } else {
                        free.insert(&*visit.function);
                    }
                }
            }
            locked.retain(|function, _| !free.contains(function));
            if locked.len() == found.len() {
                return LockedFunctions(found);
            }
            found = locked;
        }
    }

    /// Returns the lock of a function's callers, if it may prevent a race between two requests.
    /// `checker` is the index of the request whose read has gone stale.
    ///
    /// A lock normally helps only if both requests have one. A lock on rows also protects the reads
    /// of its holder against a request without a lock, but not the reads of that request.
    pub(crate) fn absent_lock(
        &self,
        requests: [&Locks; 2],
        checker: Option<usize>,
    ) -> Option<AbsentLock> {
        let of_callers = |at: usize| self.0.get(&*requests[at].outer);
        [(0, 1), (1, 0)].into_iter().find_map(|(holder, other)| {
            let lock = of_callers(holder)?;
            let may_prevent = of_callers(other).is_some()
                || requests[other].has_own
                || (lock.is_on_rows && checker == Some(holder));
            may_prevent.then(|| AbsentLock::OfCallers(lock.name.clone()))
        })
    }
}

impl Caller {
    /// Returns the report's note that the races of the direct call `name`, such as `call shop.bill`,
    /// have relied on a transaction that the scan has supplied. Returns `None` if they have not.
    pub(crate) fn transaction_note(&self, name: &str) -> Option<String> {
        self.supplies_transaction.then(|| {
            format!(
                "The scan added transaction.atomic() around `{name}`, which takes a lock outside \
                 a transaction. Unless every caller has a transaction, add one to the function. \
                 Without it, select_for_update() raises an error, and other locks end too early."
            )
        })
    }

    /// Returns whether the application code that normally calls this function might prevent a race
    /// by holding a lock. `blame` has the race's stale reads, each paired with the statement that
    /// relied on it.
    ///
    /// The result is true if `is_internal` is set. If the scan has loaded the function's arguments
    /// with its own queries, which a real caller could do with a lock, it is also true in two other
    /// cases:
    ///
    /// * Every pair in `blame` includes such a query, or `blame` is empty.
    /// * Such a query found no row when the two calls ran one after another, so that one call could
    ///   not start ([`MISSING_ROW`] is among `serial_answers`).
    pub(crate) fn is_assumed_by(&self, blame: &[Blame], serial_answers: &[String]) -> bool {
        let Some((function, line)) = &self.loads_at else {
            return self.is_internal;
        };
        let is_load = |statement: &BlamedStatement| {
            let place = statement.place.as_ref();
            place.is_some_and(|at| at.line == *line && at.function.as_ref() == Some(function))
        };
        self.is_internal
            || serial_answers.iter().any(|answer| answer == MISSING_ROW)
            || blame
                .iter()
                .all(|pair| is_load(&pair.check) || is_load(&pair.act))
    }
}

#[cfg(test)]
mod tests {
    use rowlock_model::blame::BlameKind;
    use rowlock_scenarios::source::source_frame;

    use super::*;

    #[test]
    fn a_race_assumes_a_caller_unless_the_function_has_a_stale_check_of_its_own() {
        let at = |line| BlamedStatement {
            place: source_frame(
                String::new(),
                "def\ncheck\nact",
                line,
                Some("pay".to_owned()),
            ),
            ..BlamedStatement::new(0, None)
        };
        let pair = |line: &u32| Blame {
            kind: BlameKind::StaleRead,
            check: at(*line),
            act: at(3),
            interference: None,
        };
        let caller = Caller {
            loads_at: Some(("pay".to_owned(), 1)),
            ..Caller::default()
        };
        for (checks, answer, expected) in [
            (&[1][..], "203", true),
            (&[], "203", true),
            (&[1, 2], "203", false),
            (&[2], MISSING_ROW, true),
        ] {
            let blame = Vec::from_iter(checks.iter().map(pair));
            assert_eq!(
                caller.is_assumed_by(&blame, &[answer.to_owned()]),
                expected,
                "{checks:?}"
            );
            assert!(!Caller::default().is_assumed_by(&blame, &[answer.to_owned()]));
        }
    }

    /// Returns the locks of a call of `outer` that has written within `functions`. It has entered
    /// them under `lock`, which is `rows` or `advisory`.
    fn locks(outer: &str, functions: &[&str], lock: Option<&str>) -> Locks {
        let visit = |function: &&str| Visit {
            function: (*function).to_owned(),
            lock: lock.map(|name| Lock {
                name: name.to_owned(),
                is_on_rows: name == "rows",
            }),
        };
        Locks {
            outer: outer.to_owned(),
            has_own: lock.is_some(),
            visits: functions.iter().map(visit).collect(),
        }
    }

    #[test]
    fn the_direct_call_of_a_locked_function_is_no_caller_without_a_lock() {
        let mut requests = BTreeSet::from([
            locks("", &["outer", "inner"], Some("rows")),
            locks("outer", &["inner"], None),
        ]);
        assert_eq!(
            Vec::from_iter(LockedFunctions::of(&requests).0.into_keys()),
            ["inner", "outer"]
        );
        requests.insert(locks("", &["outer"], None));
        assert!(LockedFunctions::of(&requests).0.is_empty());
    }

    #[test]
    fn the_lock_of_one_side_does_not_excuse_a_request_that_has_forgotten_it() {
        for kind in ["rows", "advisory"] {
            let view = locks("", &["award"], Some(kind));
            let requests = BTreeSet::from([view.clone()]);
            let call = locks("award", &[], None);
            let is_excused = |other, checker| {
                LockedFunctions::of(&requests)
                    .absent_lock([&call, other], Some(checker))
                    .is_some()
            };
            let unlocked = Locks::default();
            assert!(is_excused(&call, 1) && is_excused(&view, 1));
            assert!(!is_excused(&unlocked, 1));
            assert_eq!(is_excused(&unlocked, 0), kind == "rows");
        }
    }
}
