//! State-space reductions: sleep sets over footprints, and symmetry between identical processes.
//!
//! `docs/internals/soundness.md` explains why each reduction preserves the verdict.

pub(crate) mod abstraction;
pub(crate) mod footprints;
pub(crate) mod reduce;
pub(crate) mod symmetry;
