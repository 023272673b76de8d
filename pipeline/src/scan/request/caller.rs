//! Decides whether a race between direct calls of a function might be prevented by the function's
//! real caller.
//!
//! In a race, the scan calls the function without any lock. In production, a caller that no test
//! runs may hold one, and no recording can show that.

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
    /// If all callers of the function in the tests hold a lock, the words that name one such lock.
    lock: Option<String>,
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

    /// Returns the lock with which the real caller may prevent a violation. The arguments are as
    /// for [`is_assumed_by`](Self::is_assumed_by).
    pub(crate) fn absent_lock(
        &self,
        blame: &[Blame],
        serial_answers: &[String],
    ) -> Option<AbsentLock> {
        match &self.lock {
            Some(name) => Some(AbsentLock::OfCallers(name.clone())),
            None => self
                .is_assumed_by(blame, serial_answers)
                .then_some(AbsentLock::OfUnknownCaller),
        }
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
    fn is_assumed_by(&self, blame: &[Blame], serial_answers: &[String]) -> bool {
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
}
