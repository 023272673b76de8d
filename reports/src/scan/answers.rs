//! Words the headline of a finding in which the rows are right, and only an answer is wrong.
//!
//! Such a finding can be a voucher that is redeemed twice, or a harmless difference in a text. The
//! headline therefore begins with how both requests have ended.

use super::{Race, calls};

/// Says how both sides of a race end, as in `both requests get 200`. Returns `None` unless there
/// are exactly two `answers`.
fn endings(race: &Race, answers: &[String]) -> Option<String> {
    match answers {
        _ if race.basis.has_call() => calls::endings(race, answers),
        [first, second] if first == second => Some(format!("both requests get {first}")),
        [first, second] => Some(format!("the requests get {first} and {second}")),
        _ => None,
    }
}

/// Returns whether an answer such as `302 /orders/*` has a status below 400.
pub(super) fn is_success(answer: &str) -> bool {
    answer.starts_with(['2', '3'])
}

/// Returns the headline for a race in which a status differs. `answers` are the statuses in the
/// race, and `serial` those in the most similar run one after another, if they are known.
pub(super) fn of_statuses(race: &Race, answers: &[String], serial: &[String]) -> Option<String> {
    let mut concurrent = endings(race, answers)?;
    let Some(mut expected) = endings(race, serial) else {
        return Some(concurrent + ", unlike when they run one after another");
    };
    if let [at] = Vec::from_iter((0..2).filter(|at| answers[*at] != serial[*at]))[..]
        && serial[0] != serial[1]
    {
        let subject = match &race.routes[..] {
            [first, second] if first != second => race.routes[at].as_str(),
            [_] if at == 1 => "the second",
            _ => "one of them",
        };
        expected = if race.basis.is_call[at] {
            format!("{subject} {}", calls::ending(&serial[at])[0])
        } else {
            format!("{subject} gets {}", serial[at])
        };
        // Status 200 alone does not show a success, because a form with errors has it too.
        let have_succeeded =
            answers.iter().all(|each| is_success(each)) && !is_success(&serial[at]);
        if have_succeeded && !race.basis.has_call() {
            concurrent = "both requests succeed".to_owned();
        }
    }
    Some(format!("{concurrent}, but one after another {expected}"))
}

/// Returns the headline for a race with the usual statuses. `difference` says how a body or a
/// redirect differs.
pub(super) fn of_contents(race: &Race, answers: &[String], difference: &str) -> Option<String> {
    Some(format!("{}, but {difference}", endings(race, answers)?))
}

#[cfg(test)]
mod tests {
    use super::super::calls::tests::race;
    use super::*;

    #[test]
    fn a_headline_says_who_succeeds() {
        let headline = |routes: &[&str], answers: [&str; 2], serial: [&str; 2]| {
            let [answers, serial] = [answers, serial].map(|both| both.map(str::to_owned));
            of_statuses(&race(routes), &answers, &serial).unwrap()
        };
        assert_eq!(
            headline(&["POST /a"], ["201", "201"], ["201", "400"]),
            "both requests succeed, but one after another the second gets 400"
        );
        assert_eq!(
            headline(&["POST /a", "POST /b"], ["404", "201"], ["200", "201"]),
            "the requests get 404 and 201, but one after another POST /a gets 200"
        );
        assert_eq!(
            headline(&["POST /a"], ["200", "200"], ["302 /", "200"]),
            "both requests get 200, but one after another one of them gets 302 /"
        );
        assert_eq!(
            headline(&["POST /a"], ["400", "200"], ["200", "200"]),
            "the requests get 400 and 200, but one after another both requests get 200"
        );
        assert_eq!(
            headline(&["call a"], ["200", "200"], ["200", "203"]),
            "both calls return a value, but one after another the second returns None"
        );
    }
}
