//! Tells the user of a test suite that a test guards less than it seems to. The packages for Rust, Python
//! and Node.js show the text of such a *reminder* even if the test passes, as late as their runner allows.

use std::path::{self, Path};

use rowlock_pipeline::report::saved_order::{Obstacle, OrderResult, TriedOrder};
use rowlock_pipeline::report::text::shell_word;
use rowlock_pipeline::run::TestCheck;
use rowlock_pipeline::run::test_options::VARIABLE;
use serde_json::json;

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

/// Returns `file` as a word of a shell command. The user's shell need not be in the working directory of the check.
fn argument(file: &Path) -> Option<String> {
    Some(shell_word(&path::absolute(file).ok()?.to_string_lossy()))
}

/// Returns the JSON line for each regression file that no test uses, and that may have belonged to `test`.
pub(super) fn of_orphans(test: &TestCheck) -> impl Iterator<Item = String> {
    test.orphans().filter_map(|(file, name)| {
        // After a failure, the check has a file of its own, which the old one must not replace.
        let own = argument(test.regression_file().filter(|path| !path.exists())?)?;
        let file = argument(file)?;
        Some(line(&format!(
            "a regression file guards nothing, because the source file of its test no longer has `{name}`\n  \
             to use it, if this is that test under a new name: mv {file} {own}\n  \
             to delete it: rm {file}"
        )))
    })
}

/// Returns the JSON line of the reminder that the result of `order` calls for, if any. `test_command`
/// runs the test again.
pub(super) fn of_order(order: &TriedOrder, test_command: &str) -> Option<String> {
    let OrderResult::Inapplicable(obstacle) = order.result else {
        return None;
    };
    if !order.is_regression || order.is_renewed {
        return None;
    }
    let file = argument(Path::new(&order.file))?;
    let reason = &order.reason;
    Some(line(&match obstacle {
        // The file may be sound, for example if a slow machine has caused a timeout.
        Obstacle::Inconclusive => format!(
            "the replay of the regression file {file} was inconclusive, so that file has guarded \
             nothing in this run: {reason}\n  \
             to try it again, run: {test_command}"
        ),
        Obstacle::Unreadable | Obstacle::Conditions | Obstacle::FaultMissed => format!(
            "a regression file no longer applies, so it guards nothing: {reason}\n  \
             to delete it: rm {file}\n  \
             to renew it, put the bug back and run: {test_command}"
        ),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reminder(change: fn(&mut TriedOrder)) -> Option<String> {
        let mut order = TriedOrder {
            file: "/my app/a.schedule".to_owned(),
            is_regression: true,
            result: OrderResult::Inapplicable(Obstacle::FaultMissed),
            reason: "its crash has not struck".to_owned(),
            is_renewed: false,
        };
        change(&mut order);
        of_order(&order, "pytest a.py")
    }

    #[test]
    fn only_a_regression_that_guards_nothing_gets_a_reminder() {
        let text = "a regression file no longer applies, so it guards nothing: its crash has not struck\n  \
                    to delete it: rm '/my app/a.schedule'\n  \
                    to renew it, put the bug back and run: pytest a.py";
        assert_eq!(reminder(|_| {}), Some(line(text)));
        assert_eq!(reminder(|it| it.result = OrderResult::Passed), None);
        assert_eq!(reminder(|it| it.result = OrderResult::Reproduced), None);
        assert_eq!(reminder(|it| it.is_regression = false), None);
        assert_eq!(reminder(|it| it.is_renewed = true), None);
    }

    #[test]
    fn an_inconclusive_replay_is_no_reason_to_delete_the_file() {
        let text = reminder(|it| it.result = OrderResult::Inapplicable(Obstacle::Inconclusive));
        let text = text.unwrap();
        assert!(text.contains("a.schedule' was inconclusive"), "{text}");
        assert!(!text.contains("rm "), "{text}");
    }
}
