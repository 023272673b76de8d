//! Decides whether a finding of a direct call rests on an assumption about its caller.
//!
//! In a race, the scan calls a function without any lock. A caller in production that no test runs may hold
//! one, and no recording can show that.

use rowlock_model::blame::{Blame, BlamedStatement};

/// What a direct call leaves to its caller. The default, as for a request, is nothing.
#[derive(Clone, Debug, Default, serde::Deserialize)]
pub(super) struct Caller {
    /// Whether the function is made to be a part of a larger transaction: it is private, gets a session, or runs
    /// under a lock of its test.
    is_internal: bool,
    /// The name and the line of the function's definition, if the scan loads model objects for it. Those
    /// queries have this place in their call stacks.
    loads_at: Option<(String, u32)>,
}

impl Caller {
    /// Returns whether a race with these checks and acts may be the caller's to prevent. Without any, the stale
    /// read is unknown, and may be the scan's own.
    pub(super) fn is_assumed_by(&self, blame: &[Blame]) -> bool {
        let Some((function, line)) = &self.loads_at else {
            return self.is_internal;
        };
        let is_load = |statement: &BlamedStatement| {
            let place = statement.place.as_ref();
            place.is_some_and(|at| at.line == *line && at.function.as_ref() == Some(function))
        };
        self.is_internal
            || blame
                .iter()
                .all(|pair| is_load(&pair.check) || is_load(&pair.act))
    }
}
