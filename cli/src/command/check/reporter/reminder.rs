//! Tells the user of a test suite about a regression file that no longer applies. The packages for Rust,
//! Python and Node.js show the text of a *reminder* at the end of their runner's output.

use std::path;

use rowlock_pipeline::report::text::shell_word;
use serde_json::{Value, json};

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
