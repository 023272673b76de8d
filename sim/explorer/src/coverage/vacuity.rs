//! Decides whether a search without a violation shows nothing.

use rowlock_model::inconclusive::VacuousReason;

use crate::explorer::ActiveExploration;
use crate::property::monitor::PropertyKind;

impl ActiveExploration {
    /// Returns the reason why the result is vacuous, if it is.
    pub(crate) fn vacuity_reason(&mut self, ends: u64) -> Option<VacuousReason> {
        if let Some(reason) = self.coverage_gap() {
            return Some(VacuousReason::NotExercised(reason));
        }
        if let Some(reason) = self.race_shortfall() {
            return Some(reason);
        }
        for (at, property) in self.checks.properties.iter().enumerate() {
            if property.kind == PropertyKind::Sometimes && !self.checks.occurred[at] {
                return Some(VacuousReason::NeverHappened(property.name.to_string()));
            }
        }
        for (at, monitor) in self.global.monitors.iter().enumerate() {
            if monitor.must_happen() && !self.global.findings.occurred[at] {
                return Some(VacuousReason::NeverHappened(monitor.name().to_owned()));
            }
        }
        let checks_terminal_states = self
            .checks
            .properties
            .iter()
            .any(|p| p.kind == PropertyKind::AtEnd)
            || self
                .global
                .monitors
                .iter()
                .any(|monitor| monitor.checks_end())
            || self.global.state.serial.is_some()
            || self.global.race.is_some()
            || (self.global.config.no_leak && self.global.db.pool_size() > 0);
        if ends == 0 && checks_terminal_states {
            return Some(VacuousReason::NoEnd);
        }
        if self.checks.left_to_server_timer && self.bounds.clock == 0 {
            return Some(VacuousReason::FrozenClock);
        }
        if self.contention_expected && !self.global.findings.has_contention {
            return Some(VacuousReason::NoContention);
        }
        // A function or a trigger can write although no reply says so.
        let has_committed = self.global.write_count() > self.global.config.initial_writes;
        let coverage = self.coverage();
        let statements = || coverage.iter().flat_map(|process| &process.statements);
        let has_matched = has_committed || statements().any(|s| s.has_matched);
        (statements().any(|s| s.is_write) && !has_matched).then_some(VacuousReason::NoRowWritten)
    }
}
