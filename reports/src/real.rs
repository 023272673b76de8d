//! The report for `--confirm`.

use std::sync::Arc;

use rowlock_model::redact;
use rowlock_scenarios::replay::Confirmation;
use rowlock_scenarios::replay::free::Evidence;
use serde::Serialize;

use crate::json::{self, CaseKeys, SCHEMA};
use crate::layout::truncate;
use crate::status::Status;
use crate::terminal::Case;

/// The result of rerunning the counterexample of one case on a real server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfirmationReport {
    /// The case.
    pub case: Case,
    /// The server's name and version.
    pub server: String,
    /// Whether external programs were run, as opposed to the statements of the schedule.
    pub has_programs: bool,
    /// Whether the result of every step was compared with the simulator's.
    pub compares_steps: bool,
    /// Whether the counterexample is only for review, and so may be harmless. A server can then
    /// give the same result, but the report does not call that "confirmed", which would imply a
    /// bug.
    pub is_for_review: bool,
    /// The result.
    pub confirmation: Confirmation,
    /// The statements whose results were left out of the comparison, because they use no table,
    /// sequence or lock.
    pub ignored: Vec<Arc<str>>,
    /// The scenario file's explanation of why no real server can show this violation, if it has
    /// one. If the server is indeed unable to show it, that counts as the expected result instead
    /// of an inconclusive one. Any other result is unaffected.
    pub unconfirmable: Option<Arc<str>>,
}

#[derive(Serialize)]
struct ConfirmationObject<'a> {
    schema: u32,
    r#type: &'static str,
    #[serde(flatten)]
    case: CaseKeys<'a>,
    server: &'a str,
    programs: bool,
    verdict: &'static str,
    message: String,
}

impl ConfirmationReport {
    /// Returns the scenario file's explanation of why the violation cannot be confirmed, if the
    /// server was indeed unable to observe the violation or to force its order. Returns `None` if
    /// the rerun failed, was cut short or disagreed with the simulator, because the explanation
    /// does not cover those results.
    fn expected_gap(&self) -> Option<&str> {
        let has_no_answer = matches!(
            self.confirmation,
            Confirmation::Unobservable(_)
                | Confirmation::Unforced {
                    reproduced: 0,
                    lacks_means: true,
                    ..
                }
        );
        self.unconfirmable.as_deref().filter(|_| has_no_answer)
    }

    /// Returns the result in a word or two, such as `confirmed`.
    pub fn verdict(&self) -> &'static str {
        match self.confirmation {
            _ if self.expected_gap().is_some() => "unconfirmable",
            Confirmation::Confirmed(_) if self.is_for_review => "same result",
            Confirmation::Refuted(_) if self.is_for_review => "different result",
            Confirmation::Confirmed(_) => "confirmed",
            Confirmation::Unforced { reproduced: 0, .. } => "not reproduced",
            Confirmation::Unforced { .. } => "reproduced",
            Confirmation::Refuted(_) => "refuted",
            Confirmation::Unobservable(_) | Confirmation::Inconclusive(_) => "inconclusive",
        }
    }

    /// Returns the result as a sentence, such as `confirmed on PostgreSQL 18.1`.
    pub fn message(&self) -> String {
        let result = self.describe_result();
        match self.expected_gap() {
            Some(reason) => format!("{result} (expected: {reason})"),
            None => result,
        }
    }

    fn describe_result(&self) -> String {
        let server = &self.server;
        let programs = if self.has_programs {
            " with the real programs"
        } else {
            ""
        };
        let place = format!("on {server}{programs}");
        let ignored = self.describe_ignored();
        match &self.confirmation {
            Confirmation::Confirmed(_) if self.is_for_review => {
                format!("{server} gives the same result{programs}{ignored}")
            }
            Confirmation::Refuted(difference) if self.is_for_review => {
                format!("{server} gives another result{programs}: {difference}")
            }
            Confirmation::Confirmed(Evidence::Property) => format!("confirmed {place}"),
            Confirmation::Confirmed(Evidence::Outcomes) => {
                format!("confirmed {place}: every statement had the same result{ignored}")
            }
            Confirmation::Unforced {
                reproduced,
                rounds,
                difference,
                ..
            } => {
                let cause = difference
                    .as_ref()
                    .map_or(String::new(), |d| format!(": {d}"));
                format!(
                    "reproduced {reproduced} of {rounds} times {place}{ignored}; the exact order cannot be forced{cause}"
                )
            }
            Confirmation::Refuted(difference) => format!("not confirmed {place}: {difference}"),
            Confirmation::Unobservable(reason) | Confirmation::Inconclusive(reason) => {
                format!("not checked {place}: {reason}")
            }
        }
    }

    /// Returns a clause that lists the ignored results, or nothing if there are none.
    fn describe_ignored(&self) -> String {
        const MAX_WIDTH: usize = 40;
        if self.ignored.is_empty() {
            return String::new();
        }
        let quote = |sql: &Arc<str>| {
            let words: Vec<&str> = sql.split_whitespace().collect();
            let line = words.join(" ");
            format!("`{}`", truncate(&redact::mask(&line), MAX_WIDTH))
        };
        let statements: Vec<String> = self.ignored.iter().map(quote).collect();
        format!(
            ", ignoring the results of {} (no table or lock is involved)",
            statements.join(", ")
        )
    }

    /// Like [`message`](Self::message), but if a violation was confirmed step by step, adds that
    /// the real database returned the same result at every step.
    pub(crate) fn text(&self) -> String {
        let message = self.message();
        match self.confirmation {
            _ if self.is_for_review => message,
            Confirmation::Confirmed(Evidence::Property) if self.compares_steps => {
                format!("{message}: the real database returned the same result at every step")
            }
            _ => message,
        }
    }

    /// Returns whether the server agreed with the simulator, disagreed, or gave no answer.
    pub fn status(&self) -> Status {
        match self.confirmation {
            _ if self.expected_gap().is_some() => Status::Known,
            Confirmation::Refuted(_) if self.is_for_review => Status::Inconclusive,
            Confirmation::Refuted(_) => Status::Fail,
            Confirmation::Unobservable(_)
            | Confirmation::Inconclusive(_)
            | Confirmation::Unforced { reproduced: 0, .. } => Status::Inconclusive,
            Confirmation::Confirmed(_) | Confirmation::Unforced { .. } => Status::Pass,
        }
    }

    /// Renders the result as JSON (`"type": "confirmation"`).
    pub fn json(&self) -> String {
        json::line(&ConfirmationObject {
            schema: SCHEMA,
            r#type: "confirmation",
            case: CaseKeys::from_case(&self.case),
            server: &self.server,
            programs: self.has_programs,
            verdict: self.verdict(),
            message: self.message(),
        })
    }
}
