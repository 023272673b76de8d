//! The classification of server settings.
//!
//! A simulated server never accepts a setting and ignores it. Each engine has one table that gives
//! the [`SettingClass`] of every setting that can be changed. Any other change is `unsupported`, or
//! fails with the server's own error. `sim/tests/settings` checks the tables against the full list
//! of settings of each real server.

/// The reason why a simulated server accepts a change to a setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettingClass {
    /// The setting takes effect.
    Modeled,
    /// The setting is an input to the choice of query plans.
    Planner,
    /// The accepted values cannot affect results, locks or timing, for the given reason.
    Harmless(&'static str),
}
