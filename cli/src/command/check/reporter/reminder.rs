//! Tells the user of a test suite that a test guards less than it seems to. The packages for Rust, Python
//! and Node.js show the text of such a *reminder* even if the test passes, as late as their runner allows.

use std::path;

use rowlock_pipeline::report::text::shell_word;
use rowlock_pipeline::run::test_options::VARIABLE;
use serde_json::{Value, json};

/// Returns the JSON line of a reminder.
fn line(text: &str) -> String {
    format!("{}\n", json!({ "type": "reminder", "text": text }))
}

/// Returns the JSON line for a check whose search the variable has changed. It does not quote the
/// options, which can contain a password.
pub(super) fn of_altered_search() -> String {
    line(&format!(
        "{VARIABLE} has changed the search, so the test may have another result without that variable"
    ))
}

/// Returns the JSON object of the reminder that the JSON object of a `case` calls for, if any.
/// `test_command` runs the test again.
pub(super) fn for_case(case: &Value, test_command: &str) -> Option<Value> {
    let replay = &case["replay"];
    let is_stale = replay["is_regression"] == true
        && replay["result"] == "inapplicable"
        && replay["is_renewed"] != true;
    if !is_stale {
        return None;
    }
    // The user's shell need not be in the working directory of the check.
    let file = path::absolute(replay["file"].as_str()?).ok()?;
    let text = format!(
        "a regression file no longer applies, so it guards nothing: {}\n  \
         to delete it: rm {}\n  \
         to renew it, put the bug back and run: {test_command}",
        replay["reason"].as_str()?,
        shell_word(&file.to_string_lossy()),
    );
    Some(json!({ "type": "reminder", "text": text }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_regression_that_guards_nothing_gets_a_reminder() {
        let stale = json!({ "replay": {
            "file": "/my app/a.schedule", "is_regression": true,
            "result": "inapplicable", "reason": "its crash has not struck",
        }});
        assert_eq!(
            for_case(&stale, "pytest a.py").unwrap()["text"],
            "a regression file no longer applies, so it guards nothing: its crash has not struck\n  \
             to delete it: rm '/my app/a.schedule'\n  \
             to renew it, put the bug back and run: pytest a.py"
        );
        for (key, value) in [
            ("result", json!("passed")),
            ("result", json!("reproduced")),
            ("is_regression", json!(false)),
            ("is_renewed", json!(true)),
        ] {
            let mut case = stale.clone();
            case["replay"][key] = value;
            assert_eq!(for_case(&case, "pytest"), None, "{case}");
        }
        assert_eq!(for_case(&json!({}), "pytest"), None);
    }
}
