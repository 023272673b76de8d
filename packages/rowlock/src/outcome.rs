//! The result of a check, which is read from the JSON that the command prints.

use std::fmt;

use serde_json::Value;

use crate::harness;

/// The reason why a check could not be run. It says nothing about the code under test.
#[derive(Clone, PartialEq, Eq)]
pub struct Error(String);

impl Error {
    pub(crate) fn new(message: impl Into<String>) -> Error {
        Error(message.into())
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Shows the message as it is, so that its lines are readable after `unwrap`.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Error {}

/// The answer of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Verdict {
    /// Every run within the [scope](Outcome::scope) satisfies the properties.
    Holds,
    /// Nothing was violated, but only some of the runs were checked, because the
    /// [budget](crate::Explorer::budget) ran out or a worker never exits. The report says which.
    NoViolation,
    /// A run violates the [property](Outcome::property).
    Violated,
    /// A run ends differently from running the clients one after another, which may be harmless, so
    /// a person must judge it. Only a built-in check gives this verdict, such as the one that
    /// applies if you state no property.
    Review,
    /// Inconclusive: the runs could not have shown a violation, for example because no two clients
    /// touched the same row.
    Vacuous,
    /// Inconclusive: the search has ended early, for example at a time limit.
    Incomplete,
    /// Inconclusive: the code uses something that Rowlock does not model.
    Unsupported,
}

impl Verdict {
    const ALL: [Verdict; 7] = [
        Verdict::Holds,
        Verdict::NoViolation,
        Verdict::Violated,
        Verdict::Review,
        Verdict::Vacuous,
        Verdict::Incomplete,
        Verdict::Unsupported,
    ];

    /// Returns the name of the verdict in the JSON output.
    fn name(self) -> &'static str {
        match self {
            Verdict::Holds => "holds",
            Verdict::NoViolation => "no-violation",
            Verdict::Violated => "violated",
            Verdict::Review => "review",
            Verdict::Vacuous => "vacuous",
            Verdict::Incomplete => "incomplete",
            Verdict::Unsupported => "unsupported",
        }
    }
}

/// Shows the name that reports use, such as `holds`.
impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The result of running a counterexample on a real server. See [`Explorer::confirm`](crate::Explorer::confirm).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Confirmation {
    /// The server has shown the same violation.
    Confirmed,
    /// The server has run the same order of statements without the violation.
    Refuted,
    /// The order could not be forced on the server, or the violation cannot be observed there.
    Inconclusive,
}

/// A line of source code.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Location {
    /// The path of the file, as the report shows it.
    pub file: String,
    /// The number of the line, from 1.
    pub line: u32,
}

/// Shows the location as `src/worker.rs:17`.
impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.file, self.line)
    }
}

/// The result of a check. Its `Display` form is the report.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Outcome {
    /// The verdict of the check.
    pub verdict: Verdict,
    /// The name of the violated property. Besides yours, there are built-in ones, such as `failed` for
    /// a client that returns an error, and `stuck` for one that waits forever.
    pub property: Option<String>,
    /// How the property is violated, or why the result is inconclusive.
    pub detail: Option<String>,
    /// The line of the *check*: in a race, the statement whose result became stale, such as the
    /// `SELECT` of a balance. It is known only if the test has
    /// [debug information](crate#reading-a-failure).
    pub check: Option<Location>,
    /// The line of the *act*: in a race, the statement that relied on the stale result, such as the
    /// `UPDATE` that withdraws from a balance.
    pub act: Option<Location>,
    /// The result of replaying the counterexample on a real server, if that was done.
    pub confirmation: Option<Confirmation>,
    /// The server, the faults and the other bounds that the verdict covers.
    pub scope: Option<String>,
    /// Remarks about the assumptions of the check, and about what it has not covered.
    pub notes: Vec<String>,
    /// The number of distinct states that the search has visited.
    pub states: u64,
    /// How many times a client was started. This is 0 on a real server, where it is not counted.
    pub program_runs: u64,
    report: String,
    /// Whether a real server has run the search.
    is_from_server: bool,
    /// Whether the simulator has found a counterexample, whose replies it can serve to a debugger.
    is_debuggable: bool,
    /// The name of the process, such as `worker-1`, that has sent the statement at `act`.
    actor: Option<String>,
    /// The file in which the order of the counterexample is saved.
    schedule_file: Option<String>,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.report)
    }
}

impl Outcome {
    /// Returns whether there is a counterexample, but no source line is known for either the stale
    /// read or the write that relied on it.
    pub(crate) fn lacks_lines(&self) -> bool {
        let has_counterexample = matches!(self.verdict, Verdict::Violated | Verdict::Review);
        has_counterexample && self.check.is_none() && self.act.is_none()
    }

    /// Tells the reader of the report how to get source lines in a test without debug information.
    pub(crate) fn explain_missing_lines(&mut self) {
        self.report += "\n\nnote: this test has no debug information, so the report has no source \
                        lines. To get them, set `debug = \"line-tables-only\"` in the profile of the \
                        test in Cargo.toml, such as [profile.dev], and do not set `strip`.";
    }

    /// Ends the report of a counterexample with the command that runs only its order.
    pub(crate) fn explain_replay(&mut self, test: Option<&str>) {
        if self.schedule_file.is_some() {
            self.report += &format!("\n\nreplay it: {}", self.test_command(test));
        }
    }

    /// Returns the command that runs `test` again, in the saved order if there is one.
    fn test_command(&self, test: Option<&str>) -> String {
        let variable = self
            .schedule_file
            .as_ref()
            .map(|path| format!("ROWLOCK_REPLAY='{}' ", path.replace('\'', r"'\''")));
        variable.unwrap_or_default() + &harness::test_command(test)
    }

    /// Suggests next steps to the author of a failed test. `label` names some process of the check.
    pub(crate) fn advice(&self, label: Option<String>, test: Option<&str>) -> String {
        let mut advice = String::new();
        if let Some(label) = self.actor.clone().or(label).filter(|_| self.is_debuggable) {
            let command = self.test_command(test);
            advice += &format!(
                "\nTo run one client of this counterexample in a debugger:\n    \
                 ROWLOCK_DEBUG={label} {command}\n"
            );
        }
        let command = harness::test_command(test);
        advice += &format!(
            "\nTo examine this check without an edit, add options such as -v, --confirm or --html \
             FILE:\n    ROWLOCK_OPTIONS=-v {command}\n"
        );
        advice
    }

    /// Reads the objects that the command has printed. `diagnostics` is its standard error. Returns
    /// `None` unless there is a case with a known verdict.
    pub(crate) fn parse(objects: &[Value], diagnostics: &str) -> Option<Outcome> {
        let object = |kind: &str| objects.iter().find(|object| object["type"] == kind);
        let text_of = |kind, key| object(kind).and_then(|object| text(&object[key]));
        let case = object("case")?;
        let mut verdicts = Verdict::ALL.into_iter();
        let verdict = verdicts.find(|verdict| case["verdict"] == verdict.name())?;
        let notes = Vec::from_iter(list(&case["notes"]).filter_map(text));
        let mut body = text_of("counterexample", "text").unwrap_or_else(|| summary(case));
        body.truncate(body.trim_end().len());
        let shown_notes = list(shown(case, "notes")).filter_map(text);
        body.extend(shown_notes.map(|note| format!("\nnote: {note}")));
        for property in list(&case["warnings"]).filter_map(|warning| text(&warning["property"])) {
            body += &format!("\nwarning: with another query plan, violated: {property}");
        }
        let paragraphs = [
            Some(diagnostics.to_owned()),
            Some(body),
            text_of("confirmation", "message"),
            text_of("fixes", "text"),
        ];
        let paragraphs = paragraphs.iter().flatten().map(|text| text.trim());
        let report = Vec::from_iter(paragraphs.filter(|text| !text.is_empty())).join("\n\n");
        let blame = &case["blame"][0];
        Some(Outcome {
            verdict,
            property: text(&case["property"]),
            detail: text(&case["detail"]),
            check: location(&blame["check"]["location"]),
            act: location(&blame["act"]["location"]),
            confirmation: text_of("confirmation", "verdict").map(|name| match &*name {
                "confirmed" | "reproduced" | "same result" => Confirmation::Confirmed,
                "refuted" | "different result" => Confirmation::Refuted,
                _ => Confirmation::Inconclusive,
            }),
            scope: text(&case["scope"]),
            notes,
            states: case["counts"]["states"].as_u64().unwrap_or(0),
            program_runs: case["program_runs"].as_u64().unwrap_or(0),
            is_from_server: !case["server"].is_null(),
            is_debuggable: object("counterexample").is_some() && case["server"].is_null(),
            // A further session of `worker-1` is `worker-1/2`.
            actor: text(&blame["act"]["session"])
                .and_then(|session| session.split('/').next().map(str::to_owned)),
            schedule_file: text(&case["schedule_file"]),
            report: report.replace(is_terminal_command, "\u{fffd}"),
        })
    }
}

/// Returns whether `c` is a control character that could manipulate the user's terminal. The
/// command's JSON output preserves any that a client has printed.
pub(crate) fn is_terminal_command(c: char) -> bool {
    c.is_control() && c != '\n' && c != '\t'
}

fn text(value: &Value) -> Option<String> {
    value.as_str().map(str::to_owned)
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn location(frame: &Value) -> Option<Location> {
    Some(Location {
        file: text(&frame["file"])?,
        line: frame["line"].as_u64()?.try_into().ok()?,
    })
}

/// Returns a key of a case as its report shows it. It can have a shorter table, scope and list of notes.
fn shown<'a>(case: &'a Value, key: &str) -> &'a Value {
    case["short"].get(key).unwrap_or(&case[key])
}

/// Describes a case that has no counterexample.
fn summary(case: &Value) -> String {
    let parts = [&case["found"], &shown(case, "faults")["text"]];
    let found = Vec::from_iter(parts.into_iter().filter_map(text)).join("\n");
    let detail = text(&case["detail"]).filter(|detail| !found.contains(detail));
    let scope = text(shown(case, "scope")).map(|scope| format!("scope: {scope}"));
    Vec::from_iter([Some(found), detail, scope].into_iter().flatten()).join("\n")
}

/// The outcome that an assertion requires.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Expectation<'a> {
    Holds,
    NoViolation,
    Violated {
        property: &'a str,
        must_be_confirmed: bool,
    },
}

impl Expectation<'_> {
    /// Returns the message for a failed assertion if `outcome` does not meet this expectation, and
    /// otherwise `None`.
    pub(crate) fn complaint(self, outcome: &Outcome) -> Option<String> {
        let expected = match (self, outcome.verdict) {
            (Expectation::Holds | Expectation::NoViolation, Verdict::Holds)
            | (Expectation::NoViolation, Verdict::NoViolation) => return None,
            (Expectation::Holds, _) => "holds".to_owned(),
            (Expectation::NoViolation, _) => "no violation".to_owned(),
            (
                Expectation::Violated {
                    property,
                    must_be_confirmed,
                },
                Verdict::Violated,
            ) if outcome.property.as_deref() == Some(property) => {
                let is_unconfirmed = match outcome.confirmation {
                    Some(answer) => answer != Confirmation::Confirmed,
                    None => must_be_confirmed && !outcome.is_from_server,
                };
                let complaint = "the real server has not confirmed the violation";
                return is_unconfirmed.then(|| complaint.to_owned());
            }
            (Expectation::Violated { property, .. }, _) => format!("violated: {property}"),
        };
        let mut complaint = format!("expected {expected}, found {}", outcome.verdict);
        complaint.extend(outcome.property.iter().map(|name| format!(": {name}")));
        complaint += match (self, outcome.verdict) {
            (Expectation::Holds, Verdict::NoViolation) => {
                "\nOnly the runs that the report describes were checked. To accept that, call \
                 `assert_no_violation`. If the budget has ended the search, raise it with \
                 `.budget(STEPS)` or `.unlimited_budget()`. If a worker never exits, stop it at \
                 `db.idle()`."
            }
            (_, Verdict::Review) => {
                "\nA concurrent run ends differently from running the clients one after another. If \
                 that is harmless, state what must hold instead, with `never` or `at_end`."
            }
            _ => "",
        };
        Some(complaint)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn violation(confirmation: Option<&str>) -> Outcome {
        let at =
            |line| json!({ "session": "worker-2/2", "location": { "file": "a.rs", "line": line } });
        let blame = json!([{ "check": at(3), "act": at(5) }]);
        let mut objects = vec![
            json!({ "type": "case", "verdict": "violated", "property": "once", "blame": blame }),
            json!({ "type": "counterexample", "text": "steps\u{1b}[2J\n" }),
        ];
        objects.extend(confirmation.map(|name| json!({ "type": "confirmation", "verdict": name })));
        Outcome::parse(&objects, "").unwrap()
    }

    fn violated(property: &str, must_be_confirmed: bool) -> Expectation<'_> {
        Expectation::Violated {
            property,
            must_be_confirmed,
        }
    }

    #[test]
    fn each_assertion_accepts_only_its_verdicts() {
        for verdict in Verdict::ALL {
            let case = json!({ "type": "case", "verdict": verdict.name(), "property": "once" });
            let outcome = Outcome::parse(&[case], "").unwrap();
            let accepts = |expectation: Expectation<'_>| expectation.complaint(&outcome).is_none();
            let is_pass = matches!(verdict, Verdict::Holds | Verdict::NoViolation);
            assert_eq!(accepts(Expectation::Holds), verdict == Verdict::Holds);
            assert_eq!(accepts(Expectation::NoViolation), is_pass);
            assert_eq!(
                accepts(violated("once", false)),
                verdict == Verdict::Violated
            );
            assert!(!accepts(violated("another", false)));
        }
        let unknown = json!({ "type": "case", "verdict": "new" });
        assert_eq!(Outcome::parse(&[unknown], ""), None);
    }

    #[test]
    fn a_pass_is_reported_in_its_short_form() {
        let case = json!({
            "type": "case", "verdict": "no-violation", "found": "no violation",
            "faults": { "text": "table" }, "scope": "long", "notes": ["usual", "caveat"],
            "short": { "faults": { "text": "table with caveat" }, "scope": "brief", "notes": [] },
        });
        let outcome = Outcome::parse(&[case], "").unwrap();
        assert_eq!(
            outcome.report,
            "no violation\ntable with caveat\nscope: brief"
        );
        assert_eq!(outcome.notes, ["usual", "caveat"]);
    }

    #[test]
    fn only_the_server_confirms_a_violation() {
        let passes = |answer| {
            violated("once", true)
                .complaint(&violation(answer))
                .is_none()
        };
        assert!(passes(Some("confirmed")) && passes(Some("reproduced")));
        for answer in ["refuted", "not reproduced", "inconclusive", "unconfirmable"] {
            assert!(!passes(Some(answer)), "{answer}");
        }
        assert!(!passes(None));
        let case = json!({
            "type": "case", "verdict": "violated", "property": "once", "server": "PostgreSQL 18"
        });
        let on_server = Outcome::parse(&[case], "").unwrap();
        assert_eq!(violated("once", true).complaint(&on_server), None);
    }

    #[test]
    fn a_counterexample_has_its_lines_and_a_way_to_debug_it() {
        let outcome = violation(None);
        assert_eq!(outcome.to_string(), "steps\u{fffd}[2J");
        let advice = outcome.advice(None, Some("claims"));
        assert!(
            advice.contains(
                "ROWLOCK_DEBUG=worker-2 cargo test -- --exact claims --include-ignored\n"
            ),
            "{advice}"
        );
        assert_eq!(outcome.check.unwrap().to_string(), "a.rs:3");
        assert_eq!(outcome.act.unwrap().to_string(), "a.rs:5");
    }
}
