//! The episodes of one run, in the form in which they are [saved and repeated](super::saved).

use serde::{Deserialize, Serialize};

use crate::plan::Plan;

/// The episodes that lead from the setup to a violation, or to the end of an [example](super::Example). Its text is one line of JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct SavedEpisodes {
    pub(super) seed: u64,
    pub(super) series: u32,
    /// See [`Series::has_extra_worker`](super::Series::has_extra_worker).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_extra_worker: bool,
    /// The number of the episode in which the violation was first found.
    pub(super) found_in: u64,
    /// The number of the run, which determines the clock and the random numbers of the programs.
    pub(super) run: u32,
    /// Whether a fault is known to be necessary for the violation.
    pub(super) needs_fault: bool,
    /// The number of faults that have struck. Version 1 of the saved orders lacks it, and all faults of the plans then count.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) struck: Option<usize>,
    pub(super) plans: Vec<Plan>,
}
