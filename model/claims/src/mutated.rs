//! The macro that turns on deliberate bugs, called mutations. Tests inject them to show that the
//! model checker finds them.
//!
//! Without the `mutations` feature, each module's `Mutation` is a private name for an uninhabited
//! type. The options keep their `mutation` field, so that enabling the feature breaks no code, but
//! its only value is `None`, and the compiler removes the branches that implement the bugs.

/// Returns whether the deliberate bug `$bug` is turned on, that is, whether `$selected`, an
/// `Option<Mutation>`, names it.
#[cfg(any(test, feature = "mutations"))]
macro_rules! mutated {
    ($selected:expr, $mutation:ident :: $bug:ident) => {
        $selected == Some($mutation::$bug)
    };
}

/// Returns whether the deliberate bug `$bug` is turned on, which is never the case. Without the
/// `mutations` feature, `Mutation` is an uninhabited type, so `$selected` is always `None`.
#[cfg(not(any(test, feature = "mutations")))]
macro_rules! mutated {
    ($selected:expr, $mutation:ident :: $bug:ident) => {
        Option::<$mutation>::is_some(&$selected)
    };
}
