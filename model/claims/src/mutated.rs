//! The switch for the deliberate bugs with which the model checker is tested.
//!
//! Without the `mutations` feature, each module's `Mutation` is a private name for an uninhabited
//! type. The options keep their `mutation` field, so that enabling the feature breaks no code, but
//! its only value is `None`, and the compiler removes the branches that implement the bugs.

/// Returns whether an `Option<Mutation>` selects the given bug.
#[cfg(any(test, feature = "mutations"))]
macro_rules! mutated {
    ($selected:expr, $mutation:ident :: $bug:ident) => {
        $selected == Some($mutation::$bug)
    };
}

/// Returns false, because no bug can be selected.
#[cfg(not(any(test, feature = "mutations")))]
macro_rules! mutated {
    ($selected:expr, $mutation:ident :: $bug:ident) => {
        Option::<$mutation>::is_some(&$selected)
    };
}
