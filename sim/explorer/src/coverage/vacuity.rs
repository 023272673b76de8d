//! Decides whether a search that has found no violation is `vacuous`, meaning that it has not
//! exercised the code enough to prove anything.

use rowlock_model::inconclusive::VacuousReason;
use rowlock_oracle::{SearchFacts, vacuity};

use crate::explorer::ActiveExploration;
use crate::property::check::PropertyKind;

impl ActiveExploration {
    /// Returns the reason why a search without a violation proves nothing, such as that no two
    /// processes conflicted, if there is one. `ends` is the number of times that the search saw all
    /// processes finish.
    pub(crate) fn vacuity_reason(&mut self, ends: u64) -> Option<VacuousReason> {
        // Use the server's count of committed writes too, because a function or a trigger can write
        // rows that no statement reports as affected.
        let has_committed = self.global.write_count() > self.global.config.initial_writes;
        let coverage = self.coverage();
        let statements = || coverage.iter().flat_map(|process| &process.statements);
        vacuity(SearchFacts {
            unexercised: self.coverage_gap(),
            uncompared: self.race_shortfall(),
            missed_condition: self.missed_condition(),
            lacks_end: ends == 0 && self.checks_terminal_states(),
            waits_for_frozen_clock: self.checks.left_to_server_timer && self.bounds.clock == 0,
            needs_contention: self.contention_expected,
            may_have_contention: self.global.findings.has_contention,
            active_processes: None,
            has_sent_write: statements().any(|s| s.is_write),
            may_have_written: has_committed || statements().any(|s| s.has_matched),
        })
    }

    /// Returns the name of the first property or monitor that must occur in some run, and has not.
    fn missed_condition(&self) -> Option<String> {
        for (at, property) in self.checks.properties.iter().enumerate() {
            if property.kind == PropertyKind::Sometimes && !self.checks.occurred[at] {
                return Some(property.name.to_string());
            }
        }
        for (at, monitor) in self.global.monitors.iter().enumerate() {
            if monitor.must_happen() && !self.global.findings.occurred[at] {
                return Some(monitor.name().to_owned());
            }
        }
        None
    }

    fn checks_terminal_states(&self) -> bool {
        self.checks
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
            || (self.global.config.no_leak && self.global.db.pool_size() > 0)
    }
}
