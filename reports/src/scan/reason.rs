//! The reasons for which a race is skipped or cut short, and what the user can do about each.

/// Why the search of a race has not been completed. The strings are clauses, and are meant for
/// display only. Their further lines may quote the output of the application.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    /// The time budget of the scan was used up.
    OutOfTime,
    /// The request could not be raced from the first run of the tests. When its test ran again for
    /// that purpose, the test failed or did not send the request.
    NotSentAgain,
    /// The user stopped the scan.
    Interrupted,
    /// The recording could not capture a request in a form that can be sent again.
    Obstacle {
        /// The circumstance that prevented the recording.
        cause: String,
        /// The action that would remove the obstacle, if there is one.
        advice: Option<String>,
    },
    /// Rowlock has blocked an action that a request needs, such as a connection to a service that
    /// the user has neither allowed nor trusted.
    Denied {
        /// What the application was denied.
        cause: String,
        /// How to permit the action, or to avoid it.
        advice: String,
    },
    /// This machine cannot run a request safely, although another machine could, as when it forbids
    /// user namespaces. The scan then does not pass.
    Machine {
        /// What the application was denied.
        cause: String,
        /// How to configure the machine.
        advice: String,
    },
    /// A request behaved differently when it was sent again, as described.
    Departed(String),
    /// The simulator could not run the requests, as described.
    Simulator(String),
    /// The search reached one of its limits, as described.
    Unfinished(String),
    /// An error of Rowlock or of the database server ended the search, as described.
    Failed(String),
    /// Any other reason, which the string describes.
    Other(String),
}

impl Reason {
    /// Returns the reason as a clause that can follow "because".
    pub fn as_str(&self) -> &str {
        match self {
            Reason::OutOfTime => "the time limit of the scan was reached",
            Reason::NotSentAgain => {
                "a test failed or wrote to other tables when it ran a second time"
            }
            Reason::Interrupted => "the scan was interrupted",
            Reason::Obstacle { cause: text, .. }
            | Reason::Denied { cause: text, .. }
            | Reason::Machine { cause: text, .. }
            | Reason::Departed(text)
            | Reason::Simulator(text)
            | Reason::Unfinished(text)
            | Reason::Failed(text)
            | Reason::Other(text) => text,
        }
    }

    /// Returns the value of the key `cause` in the JSON format, such as `time-budget`.
    pub fn name(&self) -> &'static str {
        match self {
            Reason::OutOfTime => "time-budget",
            Reason::Interrupted => "interrupted",
            Reason::Obstacle { .. } => "not-recorded",
            Reason::Machine { .. } => "machine",
            Reason::NotSentAgain | Reason::Departed(_) => "not-repeatable",
            Reason::Simulator(_) => "simulator",
            Reason::Unfinished(_) => "unfinished",
            Reason::Denied { .. } | Reason::Failed(_) | Reason::Other(_) => "other",
        }
    }

    /// Returns whether the time limit or the user has stopped the scan. Such a reason does not
    /// indicate any problem with the requests themselves.
    pub fn is_external(&self) -> bool {
        matches!(self, Reason::OutOfTime | Reason::Interrupted)
    }

    /// Returns what the user can do to have the requests raced, as a clause in the imperative.
    /// `prefix` is the [start of each option](super::ScanReport::option_prefix).
    pub fn advice(&self, prefix: &str) -> String {
        let budget = format!("--{prefix}max-time");
        let sharding = format!("divide the scan with --{prefix}shard");
        let exclusion = format!("to exclude the route, use --{prefix}exclude");
        match self {
            Reason::OutOfTime => format!("raise {budget}, or {sharding}"),
            Reason::NotSentAgain => "make each test behave the same when it runs again, for \
                example by having it delete the rows and files that it creates"
                .to_owned(),
            Reason::Interrupted => format!("let the scan finish, or {sharding}"),
            Reason::Obstacle {
                advice: Some(advice),
                ..
            }
            | Reason::Denied { advice, .. }
            | Reason::Machine { advice, .. } => advice.clone(),
            Reason::Departed(_) => {
                "if the request has failed with an error, check whether production has that error \
                 too (tests on SQLite hide some errors); if it has only behaved differently, keep \
                 its state in the database (other services are not reset before a race), and sign \
                 cookies and tokens with a fixed secret"
                    .to_owned()
            }
            Reason::Simulator(_) => {
                format!(
                    "run the scan on a real database server: install one, or name one with \
                    --{prefix}on"
                )
            }
            Reason::Unfinished(_) => {
                "if the search reached a limit, check these requests with `rowlock run`, whose \
                 limits can be raised"
                    .to_owned()
            }
            Reason::Failed(_) => format!(
                "please report this as a bug in Rowlock, unless the error shows another cause, \
                 such as a full disk; {exclusion}"
            ),
            Reason::Obstacle { advice: None, .. } | Reason::Other(_) => exclusion,
        }
    }
}

impl From<String> for Reason {
    fn from(text: String) -> Reason {
        Reason::Other(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_that_fails_when_it_is_sent_again_may_fail_in_production() {
        let advice = Reason::Departed(String::new()).advice("");
        assert!(advice.contains("production has that error"), "{advice}");
    }

    #[test]
    fn a_denial_has_its_own_advice_and_only_an_error_asks_for_a_bug_report() {
        let denied = Reason::Denied {
            cause: "it was denied Redis".to_owned(),
            advice: "trust Redis".to_owned(),
        };
        assert_eq!(denied.as_str(), "it was denied Redis");
        assert_eq!(denied.advice(""), "trust Redis");
        assert_eq!(
            Reason::Other(String::new()).advice("rowlock-"),
            "to exclude the route, use --rowlock-exclude"
        );
        let advice = Reason::Failed(String::new()).advice("");
        assert!(advice.contains("report this as a bug"), "{advice}");
    }
}
