//! Decides whether a failure is a mistake in the setup or in the program, and not a race.

use crate::{Answer, SerialRun};

/// Looks for a process that never succeeds even without concurrency, which indicates a mistake in
/// the setup or in the program.
///
/// Each element of `failures` is the group name of a process that has failed in some serial run,
/// with an explanation. Returns the explanation of the first one for which all answers of that
/// group in `runs` are [failures](Answer::is_failure).
pub fn setup_error<'a, E>(
    runs: &[SerialRun],
    failures: impl IntoIterator<Item = (&'a str, E)>,
) -> Option<E> {
    let mut answers = Vec::new();
    for process in runs.iter().flat_map(|serial| &serial.run.processes) {
        answers.extend(
            process
                .answers
                .iter()
                .map(|answer| (&*process.group, answer)),
        );
    }
    first_without_success(&answers, failures)
}

fn first_without_success<'a, E>(
    answers: &[(&str, &Answer)],
    failures: impl IntoIterator<Item = (&'a str, E)>,
) -> Option<E> {
    let has_succeeded = |group: &str| {
        answers
            .iter()
            .any(|(answering_group, answer)| *answering_group == group && !answer.is_failure())
    };
    let (_, explanation) = failures
        .into_iter()
        .find(|(group, _)| !has_succeeded(group))?;
    Some(explanation)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::AnswerKind;

    #[test]
    fn only_a_group_that_never_succeeds_is_a_setup_error() {
        let answer = |kind, request: Option<&str>| Answer {
            kind,
            request: request.map(Into::into),
            ..Answer::success()
        };
        let success = Answer::success();
        let crash = answer(AnswerKind::Unhandled, None);
        let bad_exit = answer(AnswerKind::Refused, None);
        let refusal = answer(AnswerKind::Refused, Some("POST /orders"));
        let table = [
            (vec![("a", &success)], vec![], None),
            (vec![("a", &crash), ("a", &crash)], vec!["a"], Some("a")),
            (vec![("a", &bad_exit)], vec!["a"], Some("a")),
            // A server that exits before it responds has no answer.
            (vec![], vec!["a"], Some("a")),
            (vec![("a", &crash), ("a", &success)], vec!["a"], None),
            (vec![("a", &crash), ("a", &refusal)], vec!["a"], None),
            (
                vec![("a", &success), ("b", &crash)],
                vec!["a", "b"],
                Some("b"),
            ),
            (
                vec![("a", &crash), ("b", &crash)],
                vec!["a", "b"],
                Some("a"),
            ),
        ];
        for (answers, failed, expected) in table {
            let failures = failed.iter().map(|group| (*group, *group));
            assert_eq!(
                first_without_success(&answers, failures),
                expected,
                "{answers:?}"
            );
        }
    }
}
