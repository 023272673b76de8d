//! How a race came about, and the words for that.

use rowlock_model::redact;

use super::LABELS;
use crate::layout::{pluralize, truncate};

/// The width of a replaced value in a sentence, in columns.
const VALUE_WIDTH_MAX: usize = 40;

/// How a race came about. The default is a request against a copy of itself, from the rows of its test.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Basis {
    /// Where the second request comes from.
    pub opponent: Opponent,
    /// If the rows were moved to a limit, the number of such requests whose changes were added to the rows
    /// of the test.
    pub limit: Option<u64>,
    /// Whether each of the two is a task, a command or a function that its test has called directly, and
    /// so has no HTTP status.
    pub is_call: [bool; 2],
}

/// Where the second request of a race comes from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Opponent {
    /// It is a copy of the first.
    #[default]
    Copy,
    /// It is a copy of the first for which the database sees other values.
    Rival(Vec<Replacement>),
    /// The test of the first has sent it later.
    SameTest,
    /// Another test has sent it, from equal rows.
    OtherTest,
}

/// A value in which a rival differs from the recorded request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replacement {
    /// A column in which the request stores it, as `table.column`.
    pub column: String,
    /// The recorded value.
    pub value: String,
    /// That of the rival.
    pub substitute: String,
}

impl Replacement {
    fn describe(&self) -> String {
        // A secret that has been cut off would not be recognized.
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
    /// Returns whether one test has sent both requests, with these values and from these rows. Under a time
    /// budget, such races come first.
    pub fn is_plain(&self) -> bool {
        matches!(self.opponent, Opponent::Copy | Opponent::SameTest)
            && self.limit.is_none()
            && !self.has_call()
    }

    /// Returns whether it races a recorded request against an exact copy, from the recorded rows.
    pub fn is_repetition(&self) -> bool {
        self.opponent == Opponent::Copy && self.limit.is_none()
    }

    /// Returns whether one of the two is a direct call.
    pub fn has_call(&self) -> bool {
        self.is_call.contains(&true)
    }

    /// Returns whether the second request was made by replacing values.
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

    /// Returns its name in the JSON format. If several apply, it is that of the last step in making the race.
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

    /// Returns the word for what is raced.
    pub(super) fn noun(&self) -> &'static str {
        match self.is_call {
            [true, true] => "call",
            _ => "request",
        }
    }

    /// Returns the words that follow the routes in the name of a race, each after a space.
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

    /// Returns a sentence or two for each thing that no test has done. `have_succeeded` is whether both
    /// requests have succeeded in the concurrent run.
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
                 {outcome}. To get there, the scan added the changes of {earlier} to the rows of \
                 the test."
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
                "The {noun}s come from separate tests, whose rows differ at most in generated \
                 values, such as UUIDs."
            )),
        }
        sentences
    }
}
