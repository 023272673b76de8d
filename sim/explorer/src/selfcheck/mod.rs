//! Checks of the explorer itself. The test suite uses them to validate the assumptions behind the
//! reductions.

pub(crate) mod fingerprint;
pub(crate) mod independence;
pub(crate) mod outcomes;
