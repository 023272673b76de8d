//! Describes how the scan has constructed a race: where its second request and its initial rows
//! come from.

use rowlock_model::redact;

use super::LABELS;
use crate::layout::{pluralize, truncate};

/// The width of a replaced value in a sentence, in columns.
const VALUE_WIDTH_MAX: usize = 40;

/// How the scan has constructed a race of two requests: where the second request and the initial
/// rows come from. The default is a request against a copy of itself, starting from the rows that
/// it had in its test.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Basis {
    /// Where the second request comes from.
    pub opponent: Opponent,
    /// Set if the race starts just before a limit of the application, such as a quota. It is the
    /// number of earlier requests whose changes the scan has added to the rows of the test to get
    /// there. For a quota of five keys and a test that has none, it is 4.
    pub limit: Option<u64>,
    /// Whether the initial rows include those that the test has inserted only after the first request.
    pub has_later_rows: bool,
    /// For each of the two requests, whether it is really a task, a command or a function that its
    /// test has called directly, and so has no HTTP status.
    pub is_call: [bool; 2],
}

/// Where the second request of a race comes from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Opponent {
    /// The second request is an exact copy of the first.
    #[default]
    Copy,
    /// The second request is a *rival*: a copy of the first in which some values, such as an email
    /// address, are replaced on their way to the database. It simulates the same request from a
    /// second user.
    Rival(Vec<Replacement>),
    /// The same test has sent both requests, the second one later than the first.
    SameTest,
    /// The two requests come from different tests, which had equal rows in the tables that the
    /// requests use.
    OtherTest,
}

/// A value that the scan has replaced in the copy of a recorded request, in order to simulate a
/// second user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replacement {
    /// A column in which the request stores the value, as `table.column`.
    pub column: String,
    /// The recorded value.
    pub value: String,
    /// The value that the copy of the request stores instead.
    pub substitute: String,
}

impl Replacement {
    fn describe(&self) -> String {
        // Secrets are masked before the value is truncated, because a truncated secret would not be
        // recognized.
        let [value, substitute] = [&self.value, &self.substitute].map(|text| redact::mask(text));
        let short = truncate(&value, VALUE_WIDTH_MAX);
        if short == value {
            format!("`{substitute}` for `{value}` in `{}`", self.column)
        } else {
            format!("another text for `{short}` in `{}`", self.column)
        }
    }
}

impl Basis {
    /// Returns whether this is the simplest type of race: HTTP requests from one test, with their
    /// recorded values and rows. Under a time budget, such races run first.
    pub fn is_plain(&self) -> bool {
        matches!(self.opponent, Opponent::Copy | Opponent::SameTest)
            && self.limit.is_none()
            && !self.has_call()
    }

    /// Returns whether the race runs a recorded request against an exact copy of itself, starting
    /// from the recorded rows.
    pub fn is_repetition(&self) -> bool {
        self.opponent == Opponent::Copy && self.limit.is_none()
    }

    /// Returns whether at least one side of the race is a direct call of a function, and not an
    /// HTTP request.
    pub fn has_call(&self) -> bool {
        self.is_call.contains(&true)
    }

    /// Returns whether the second request is a copy of the first with other values, as from a
    /// second user.
    pub fn has_rival(&self) -> bool {
        matches!(self.opponent, Opponent::Rival(_))
    }

    /// Returns the values that were replaced in the second request.
    pub fn replacements(&self) -> &[Replacement] {
        match &self.opponent {
            Opponent::Rival(replacements) => replacements,
            _ => &[],
        }
    }

    /// Returns the value of the key `basis` in the JSON format. If several names apply, the first
    /// of `rival`, `limit`, `call` and `other-test` is used.
    pub fn name(&self) -> &'static str {
        match self.opponent {
            Opponent::Rival(_) => "rival",
            _ if self.limit.is_some() => "limit",
            _ if self.has_call() => "call",
            Opponent::OtherTest => "other-test",
            Opponent::Copy | Opponent::SameTest => "plain",
        }
    }

    /// Returns the label under which a report shows the first (`at` is 0) or the second (`at` is 1)
    /// process of the race, such as `request-1`, or `call-2` for a direct call of a function.
    pub fn label(&self, at: usize) -> &'static str {
        LABELS[at][usize::from(self.is_call[at])]
    }

    /// Returns `call` if both sides of the race are direct calls of functions, and otherwise
    /// `request`.
    pub fn noun(&self) -> &'static str {
        match self.is_call {
            [true, true] => "call",
            _ => "request",
        }
    }

    /// Returns the words that follow the routes in the name of a race, such as
    /// `after 4 such requests`, with a leading space. The result is empty for a race with recorded
    /// values and rows.
    pub(super) fn qualifier(&self) -> String {
        let mut words = String::new();
        if self.has_rival() {
            words += " with a copy that has other values";
        }
        if let Some(count) = self.limit {
            let earlier = pluralize(count, &format!("such {}", self.noun()));
            words += &format!(" after {earlier}");
        }
        words
    }

    /// Explains to the user how the race differs from what the tests do: the scan may have added
    /// rows, replaced values, or combined the requests of two tests. There is one string for each
    /// difference. `have_succeeded` is whether both requests have succeeded in the concurrent run.
    pub(super) fn explanations(&self, have_succeeded: bool) -> Vec<String> {
        let noun = self.noun();
        let mut sentences = Vec::new();
        if let Some(count) = self.limit {
            let earlier = pluralize(count, &format!("such {noun}"));
            let outcome = if have_succeeded {
                "both succeed"
            } else {
                "arrive together"
            };
            sentences.push(format!(
                "At a limit of the application, such as a quota: after {earlier}, two more \
                 {outcome}. To reach the limit, the scan changed the test's data as {earlier} \
                 would."
            ));
        }
        if self.has_later_rows {
            sentences.push(format!(
                "The test creates rows between the two {noun}s. The scan assumes that those rows \
                 can also exist before the first {noun}."
            ));
        }
        match &self.opponent {
            Opponent::Copy | Opponent::SameTest => {}
            Opponent::Rival(replacements) => sentences.push(format!(
                "{} does not come from a test. It is a copy of {} with other values, as from a \
                 second user: the scan substituted {}. The scan assumes that the application \
                 accepts such values too.",
                self.label(1),
                self.label(0),
                Vec::from_iter(replacements.iter().map(Replacement::describe)).join(", ")
            )),
            Opponent::OtherTest => sentences.push(format!(
                "The {noun}s come from separate tests. In the tables that they use, the rows of \
                 those tests differ at most in generated values, such as UUIDs. Each {noun} has \
                 the settings of its own test."
            )),
        }
        sentences
    }
}
