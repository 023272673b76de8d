//! Describes the results of tasks, commands and functions that tests call directly.
//!
//! The scan races such a call as if it were an HTTP request. The Python plugin encodes how the call
//! has ended as a status, such as 203 for a result of `None`. This module turns those statuses back
//! into words.

use std::collections::BTreeSet;

use rowlock_model::http::is_call;

use super::Race;
use super::answers::is_success;
use crate::layout::pluralize;

/// The status that encodes that the scan could not make a direct call, because the other request
/// has deleted the row of a model object among its arguments.
pub const MISSING_ROW: &str = "404";

/// The status that encodes that a direct call has ended with an exception which the application
/// does not raise on purpose.
pub(super) const CRASHED: &str = "500";

/// Returns a verb phrase that says how a direct call has ended, in the singular and in the plural.
/// `answer` starts with the status in which the Python plugin has encoded that.
pub(super) fn ending(answer: &str) -> [&'static str; 2] {
    match answer.split(' ').next().unwrap_or_default() {
        "200" => ["returns a value", "return a value"],
        "201" => ["returns True", "return True"],
        "202" => ["returns False", "return False"],
        "203" => ["returns None", "return None"],
        "204" => ["finishes", "finish"],
        "400" => ["raises an exception", "raise an exception"],
        MISSING_ROW => [
            "cannot start, since a row that it takes as an argument no longer exists",
            "cannot start",
        ],
        "503" => ["asks to be retried", "ask to be retried"],
        _ => [
            "fails with an unhandled error",
            "fail with an unhandled error",
        ],
    }
}

/// Says how the two sides of a race end, of which at least one is a direct call, as in
/// `both calls return True`. Returns `None` unless there are exactly two `answers`.
pub(super) fn endings(race: &Race, answers: &[String]) -> Option<String> {
    let is_call = race.basis.is_call;
    let [first, second] = answers else {
        return None;
    };
    if first == second && is_call == [true, true] {
        return Some(format!("both calls {}", ending(first)[1]));
    }
    let describe = |at: usize| {
        let label = race.basis.label(at);
        if is_call[at] {
            format!("{label} {}", ending(&answers[at])[0])
        } else {
            format!("{label} gets {}", answers[at])
        }
    };
    Some(format!("{} and {}", describe(0), describe(1)))
}

/// Returns a sentence on how the two sides of a race with a direct call end when they run
/// concurrently (`answers`). A second sentence says how they end in the most similar run in which
/// they run one after another (`serial`), if that differs.
///
/// The scan does not know whether the application ever runs the two at once, so the sentence states
/// that as a condition. If both succeed and the serial run is not known to end differently, their
/// results do not explain the finding, and are omitted.
pub(super) fn answers(race: &Race, answers: &[String], serial: &[String]) -> String {
    let condition = match &race.routes[..] {
        [a, b] if a != b => {
            let [first, second] = [0, 1].map(|at| race.basis.label(at));
            format!("{first} ({a}) and {second} ({b}) run at once")
        }
        [_, _] => "two different calls of the function run at once".to_owned(),
        _ => "the function runs twice at once".to_owned(),
    };
    let is_same = serial == answers || serial.iter().rev().eq(answers);
    let serial = endings(race, serial).filter(|_| !is_same);
    let have_succeeded = answers.iter().all(|answer| is_success(answer));
    match (endings(race, answers), serial) {
        (Some(concurrent), Some(serial)) => {
            format!("If {condition}, {concurrent}. One after another, {serial}.")
        }
        (Some(concurrent), None) if !have_succeeded => format!("If {condition}, {concurrent}."),
        _ => format!("This can happen if {condition}."),
    }
}

/// Counts the HTTP routes and the directly called functions among the names of some raced requests,
/// as in `2 routes and 1 function`. The name of a route has the form `POST /orders`, and that of a
/// function the form `call shop.bill`.
pub fn count_routes(names: &BTreeSet<&String>) -> String {
    let functions = names.iter().filter(|name| is_call(name)).count();
    let counts = [(names.len() - functions, "route"), (functions, "function")];
    let counts = counts.into_iter().filter(|(count, _)| *count > 0);
    Vec::from_iter(counts.map(|(count, noun)| pluralize(count as u64, noun))).join(" and ")
}

#[cfg(test)]
pub(super) mod tests {
    use super::super::Basis;
    use super::*;

    pub(crate) fn race(routes: &[&str]) -> Race {
        Race {
            routes: routes.iter().map(ToString::to_string).collect(),
            identity: 0,
            basis: Basis {
                is_call: [0, routes.len() - 1].map(|at| routes[at].starts_with("call")),
                ..Basis::default()
            },
            test: String::new(),
            command: String::new(),
        }
    }

    fn describe(routes: &[&str], concurrent: [&str; 2], serial: [&str; 2]) -> String {
        let [concurrent, serial] = [concurrent, serial].map(|both| both.map(str::to_owned));
        answers(&race(routes), &concurrent, &serial)
    }

    #[test]
    fn the_results_of_calls_are_named_only_if_they_explain_something() {
        assert_eq!(
            describe(&["call a"], ["203", "203"], ["203", "203"]),
            "This can happen if the function runs twice at once."
        );
        assert_eq!(
            describe(&["call a"], ["201", "201"], ["201", "202"]),
            "If the function runs twice at once, both calls return True. One after another, \
             call-1 returns True and call-2 returns False."
        );
        assert_eq!(
            describe(&["POST /a", "call b"], ["200", "400"], ["200", "400"]),
            "If request-1 (POST /a) and call-2 (call b) run at once, request-1 gets 200 and \
             call-2 raises an exception."
        );
    }

    #[test]
    fn functions_are_not_counted_as_routes() {
        let names = ["POST /a", "POST /b", "call c"].map(str::to_owned);
        let count = |names: &[String]| count_routes(&BTreeSet::from_iter(names));
        assert_eq!(count(&names), "2 routes and 1 function");
        assert_eq!(count(&names[..2]), "2 routes");
        assert_eq!(count(&names[2..]), "1 function");
    }
}
