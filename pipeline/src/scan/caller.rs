//! Decides whether a finding of a direct call rests on an assumption about its caller.
//!
//! In a race, the scan calls a function without any lock. A caller in production that no test runs may hold
//! one, and no recording can show that.

use rowlock_model::blame::{Blame, BlamedStatement};
use rowlock_reports::scan::MISSING_ROW;

/// What a direct call leaves to its caller. The default, as for a request, is nothing.
#[derive(Clone, Debug, Default, serde::Deserialize)]
pub(super) struct Caller {
    /// Whether the function is made to be a part of a larger transaction: it is private, gets a session, or
    /// leaves its commit to the caller.
    is_internal: bool,
    /// The name and the line of the function's definition, if the scan loads model objects for it. Those
    /// queries have this place in their call stacks.
    loads_at: Option<(String, u32)>,
}

impl Caller {
    /// Returns whether a race with these checks and acts may be the caller's to prevent. Without any, the stale
    /// read is unknown, and may be the scan's own. Likewise, only that read refuses a call with [`MISSING_ROW`]
    /// among the `serial_answers`.
    pub(super) fn is_assumed_by(&self, blame: &[Blame], serial_answers: &[String]) -> bool {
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
            is_internal: false,
            loads_at: Some(("pay".to_owned(), 1)),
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
