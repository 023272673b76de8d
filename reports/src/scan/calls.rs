//! Words the results of tasks, commands and functions that tests call directly.
//!
//! A call is raced as a request whose status stands for the way in which it has ended.

use super::Race;

/// The answer of a call that the scan could not make, because the other request has deleted one of its arguments.
pub const MISSING_ROW: &str = "404";

/// The answer of a call that has ended with an exception which the application does not raise on purpose.
pub(super) const CRASHED: &str = "500";

/// Returns the verb phrase for a call with this answer, in the singular and in the plural.
fn ending(answer: &str) -> [&'static str; 2] {
    match answer.split(' ').next().unwrap_or_default() {
        "200" => ["returns a value", "return a value"],
        "201" => ["returns True", "return True"],
        "202" => ["returns False", "return False"],
        "203" => ["returns None", "return None"],
        "204" => ["finishes", "finish"],
        "400" => ["raises an exception", "raise an exception"],
        MISSING_ROW => [
            "cannot start, since the row of an argument is gone",
            "cannot start",
        ],
        "503" => ["asks to be retried", "ask to be retried"],
        _ => [
            "fails with an unhandled error",
            "fail with an unhandled error",
        ],
    }
}

/// Says how the two racers end, of which at least one is a call.
pub(super) fn endings(race: &Race, answers: &[String]) -> Option<String> {
    let is_call = race.basis.is_call;
    let [first, second] = answers else {
        return None;
    };
    if first == second && is_call == [true, true] {
        return Some(format!("both calls {}", ending(first)[1]));
    }
    let describe = |at: usize| {
        let number = at + 1;
        if is_call[at] {
            format!("request-{number} {}", ending(&answers[at])[0])
        } else {
            format!("request-{number} gets {}", answers[at])
        }
    };
    Some(format!("{} and {}", describe(0), describe(1)))
}

/// Says how a race with a call ends, and how the closest serial run does if that differs. Whether the
/// application ever runs the two at once is unknown, so it is stated as a condition.
pub(super) fn answers(race: &Race, answers: &[String], serial: &[String]) -> String {
    let condition = match &race.routes[..] {
        [a, b] if a != b => format!("If request-1 ({a}) and request-2 ({b}) run at once"),
        [_, _] => "If two different calls of it run at once".to_owned(),
        _ => "If it runs twice at once".to_owned(),
    };
    let Some(concurrent) = endings(race, answers) else {
        return format!("{condition}, this can happen.");
    };
    let is_same = serial == answers || serial.iter().rev().eq(answers);
    match endings(race, serial).filter(|_| !is_same) {
        Some(serial) => format!("{condition}, {concurrent}. One at a time, {serial}."),
        None => format!("{condition}, {concurrent}."),
    }
}
