//! A case together with its scenario and its name in reports.

use rowlock_model::verdict::Violation;
use rowlock_reports::Case as ReportCase;
use rowlock_reports::real::ConfirmationReport;
use rowlock_scenarios::replay::Confirmation;
use rowlock_scenarios::{Case, Scenario};

/// A selected case and its scenario.
#[derive(Clone, Debug)]
pub struct SelectedCase<'a> {
    /// The scenario that contains the case.
    pub scenario: &'a Scenario,
    /// The case.
    pub case: &'a Case,
    /// The identifier that reports use for the case.
    pub named: ReportCase,
    /// Whether the setup of `case` has been replaced by a dump of the database that its original
    /// setup created on a real server.
    pub is_imported: bool,
}

impl<'a> SelectedCase<'a> {
    /// Selects a case with the setup that its scenario gives it.
    pub fn new(scenario: &'a Scenario, case: &'a Case) -> SelectedCase<'a> {
        SelectedCase {
            scenario,
            case,
            named: report_case(scenario, case),
            is_imported: false,
        }
    }

    /// Returns whether a counterexample can be written as a schedule file and replayed. It cannot if
    /// it depends on programs or on the time at which it was found.
    pub fn has_schedules(&self) -> bool {
        !self.case.has_programs() && !self.is_imported
    }

    /// Returns the report of an attempt to confirm `violation` on `server`, such as `PostgreSQL 18.1`.
    pub fn report(
        &self,
        violation: &Violation,
        server: String,
        confirmation: Confirmation,
    ) -> ConfirmationReport {
        ConfirmationReport {
            case: self.named.clone(),
            server,
            has_programs: self.case.has_programs(),
            compares_steps: self.has_schedules(),
            is_for_review: violation.is_for_review(),
            confirmation,
            ignored: Vec::new(),
            unconfirmable: self.case.unconfirmable.clone(),
        }
    }
}

/// Returns the identifier that reports use for a case.
pub fn report_case(scenario: &Scenario, case: &Case) -> ReportCase {
    ReportCase {
        file: scenario.source.path.to_string(),
        title: scenario.title.to_string(),
        variant: (!case.variant.is_empty()).then(|| case.variant.to_string()),
        database: case.database,
        version: case.database_name().version(),
        isolation: case.isolation,
        seed: None,
    }
}
