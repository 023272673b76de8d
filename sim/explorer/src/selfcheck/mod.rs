//! Checks of the explorer itself. The test suite uses them to validate the assumptions behind the
//! reductions. Compiled only with the `selfcheck` feature.

mod dpor;
mod enumeration;
pub(crate) mod fingerprint;
pub(crate) mod independence;
mod methods;
mod order;
