//! The flags of `optimizer_switch` that are modeled (MySQL manual, "Switchable Optimizations").

use rowlock_model::{DbError, Value};

use crate::flavor::Flavor;
use crate::session::state::Settings;

const VARIABLE: &str = "optimizer_switch";

/// The modeled flags. All are on by default.
const FLAGS: [&str; 5] = [
    "index_merge",
    "index_merge_intersection",
    "materialization",
    "prefer_ordering_index",
    "semijoin",
];

/// The optimizations that a session has turned off, one bit for each of [`FLAGS`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct OptimizerSwitch(u8);

impl OptimizerSwitch {
    /// Returns the flags in effect.
    pub(crate) fn of(settings: &Settings) -> OptimizerSwitch {
        let text = settings.others.get(VARIABLE).and_then(Value::as_str);
        let switch = text.and_then(|text| OptimizerSwitch::default().updated(text));
        switch.unwrap_or_default()
    }

    /// Executes `SET optimizer_switch = value`. Flags that the value does not name are kept.
    ///
    /// # Errors
    /// Returns `unsupported` for a flag that is not modeled, and if only one of `semijoin` and
    /// `materialization` would be off.
    pub(crate) fn assign(
        settings: &mut Settings,
        flavor: Flavor,
        value: &Value,
    ) -> Result<(), DbError> {
        let updated = value
            .as_str()
            .and_then(|text| OptimizerSwitch::of(settings).updated(text));
        let is_modeled = |switch: &OptimizerSwitch| {
            switch.is_on("semijoin") == switch.is_on("materialization")
                && (switch.prefers_ordering_index() || !flavor.is_mariadb())
        };
        let switch = updated.filter(is_modeled);
        let switch =
            switch.ok_or_else(|| DbError::unsupported("this value of optimizer_switch", None))?;
        // Naming every flag lets the stored value be assigned again to restore it.
        let show = |flag| format!("{flag}={}", if switch.is_on(flag) { "on" } else { "off" });
        if switch == OptimizerSwitch::default() {
            settings.others.remove(VARIABLE)
        } else {
            settings
                .others
                .insert(VARIABLE.into(), Value::text(FLAGS.map(show).join(",")))
        };
        Ok(())
    }

    /// Returns whether index merge access is allowed.
    pub(crate) fn merges_indexes(self) -> bool {
        self.is_on("index_merge")
    }

    /// Returns whether an index merge may be an intersection.
    pub(crate) fn intersects_indexes(self) -> bool {
        self.merges_indexes() && self.is_on("index_merge_intersection")
    }

    /// Returns whether an index that provides the order may replace one that evaluates conditions.
    pub(crate) fn prefers_ordering_index(self) -> bool {
        self.is_on("prefer_ordering_index")
    }

    /// Returns whether a subquery may run before the table that it filters is read.
    pub(crate) fn allows_semijoins(self) -> bool {
        self.is_on("semijoin")
    }

    fn is_on(self, flag: &str) -> bool {
        bit(flag).is_some_and(|bit| self.0 & bit == 0)
    }

    fn updated(mut self, text: &str) -> Option<OptimizerSwitch> {
        let text = text.to_ascii_lowercase();
        let commands = || text.split(',').map(str::trim);
        // The empty string stands for the server's default value, and `default` applies first.
        if commands().any(|command| matches!(command, "" | "default")) {
            self.0 = 0;
        }
        for command in commands().filter(|command| !matches!(*command, "" | "default")) {
            match command.split_once('=')? {
                (flag, "off") => self.0 |= bit(flag)?,
                (flag, "on" | "default") => self.0 &= !bit(flag)?,
                _ => return None,
            }
        }
        Some(self)
    }
}

fn bit(flag: &str) -> Option<u8> {
    FLAGS
        .iter()
        .position(|name| *name == flag)
        .map(|at| 1 << at)
}
