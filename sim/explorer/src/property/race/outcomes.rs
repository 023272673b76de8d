//! Collects the outcomes of running the processes one after another, without a search. They are
//! used to compare two versions of the code, for example with and without a fix.

use rowlock_engine::limits;
use rowlock_model::inconclusive::VacuousReason;
use rowlock_model::{Guarantee, Row};
use rowlock_oracle::SerialOutcomes;

use crate::explorer::Explorer;

impl Explorer {
    /// Runs the setup and then the query `sql`, and returns the rows of that query. No search is
    /// made. Returns `None` if the setup or the query fails.
    pub fn query_setup(self, sql: &str) -> Option<Vec<Row>> {
        let _limits = limits::enforce(&self.limits);
        let mut global = self.start().ok()?.ok()?.global;
        let query = global.db.prepare(sql);
        global.db.query(query, &[]).ok()
    }

    /// Runs the processes one after another in every order, and returns the outcomes of those runs.
    /// No concurrent run is explored. Returns `None` if the processes cannot be started.
    pub fn serial_outcomes(self) -> Option<SerialOutcomes> {
        let _limits = limits::enforce(&self.limits);
        let explorer = self.guarantee(Guarantee::NoRace);
        let mut global = explorer.start().ok()?.ok()?.global;
        let race = *global.race.take()?;
        Some(SerialOutcomes {
            tables: race.initial,
            is_endless: matches!(
                race.serial_results.shortfall,
                Some(VacuousReason::NoSerialEnd(_))
            ),
            runs: race
                .serial_results
                .oracle
                .map(|oracle| (race.serial_results.complete_runs, oracle)),
        })
    }
}
