//! Recognizes the steps of a saved order in a run of programs that may have changed since.
//!
//! Two steps are *alike* if the same session takes them, and their statements have the same command. The rest
//! of the text, the values and the names of the processes may differ. A saved step may also consist of its
//! [command](command_of) alone. An *incidental* statement, such as `SET`, touches no row, so a program can gain or
//! lose one and still have the same order. Other gained or lost statements need an [alignment](super::alignment).

use std::mem::discriminant;

use rowlock_model::Dialect;
use rowlock_model::schedule::{Choice, Event, ProcessId, Statement, StatementKind};
use rowlock_model::sql_text::{self, Verb};

/// The commands that concern only their own session, and the [names](rowlock_model::schedule::ProtocolStep::comment)
/// of such messages of a protocol.
const INCIDENTAL_COMMANDS: [&str; 10] = [
    "deallocate",
    "discard",
    "parse",
    "ping",
    "pragma",
    "reset",
    "set",
    "show",
    "sync",
    "use",
];

/// The pairs of commands that mean the same.
const SYNONYMS: [(&str, &str); 3] = [("start", "begin"), ("end", "commit"), ("abort", "rollback")];

/// The commands of the [actions](rowlock_model::client_action::ClientAction) that wait for another process.
const WAITING_COMMANDS: [&str; 3] = ["poll", "receive", "wait"];

fn first_word(text: &str) -> Option<&str> {
    let mut words = text.split(|c: char| !c.is_ascii_alphabetic());
    words.find(|word| !word.is_empty())
}

fn is_among(word: &str, commands: &[&str]) -> bool {
    commands.iter().any(|it| it.eq_ignore_ascii_case(word))
}

/// Returns the first word of a statement outside its comments. Of several statements in one request, the first
/// that is not incidental counts. An action or a message without SQL has the first word of its description.
pub fn command_of(statement: &Statement) -> Option<&str> {
    // Only unusual comments and quotes are split differently in the other dialects.
    let dialect = Dialect::Postgres;
    let parts = match statement.kind {
        StatementKind::Sql => sql_text::statements(&statement.sql, dialect),
        StatementKind::Action(_) | StatementKind::Protocol(_) => Vec::new(),
    };
    let command = |part| sql_text::words(&statement.sql[part], dialect).find_map(first_word);
    let commands = parts.into_iter().filter_map(command);
    commands
        .min_by_key(|word| is_among(word, &INCIDENTAL_COMMANDS))
        .or_else(|| first_word(&statement.sql))
}

/// Returns whether a statement concerns only its own session.
pub fn is_incidental(statement: &Statement) -> bool {
    command_of(statement).is_some_and(|word| is_among(word, &INCIDENTAL_COMMANDS))
}

/// Returns whether an event sends an [incidental](is_incidental) statement, and is no fault.
pub fn is_incidental_step(event: &Event) -> bool {
    matches!(event.choice, Choice::Step(..)) && event.statement.as_ref().is_some_and(is_incidental)
}

/// Returns whether an event is a step that its process could have taken without waiting for a timer or a message.
pub fn is_ready_step(event: &Event) -> bool {
    let command = event.statement.as_ref().and_then(command_of);
    command.is_some_and(|word| !is_among(word, &WAITING_COMMANDS))
}

fn are_same_command(one: &str, other: &str) -> bool {
    let implies = |one: &str, other: &str| {
        let is_pair = |(a, b): &(&str, &str)| is_among(one, &[a]) && is_among(other, &[b]);
        SYNONYMS.iter().any(is_pair)
            || (is_among(one, &["with"]) && Verb::of_tag(other) != Verb::Other)
    };
    one.eq_ignore_ascii_case(other) || implies(one, other) || implies(other, one)
}

/// Returns whether the statement `now` has the command of the `saved` one, or both are absent.
pub fn have_same_command(saved: Option<&Statement>, now: Option<&Statement>) -> bool {
    match (saved.and_then(command_of), now) {
        // Version 1 of the saved orders has kept the first word of a statement even if that is in a comment.
        (Some(saved), Some(now)) => [command_of(now), first_word(&now.sql)]
            .into_iter()
            .flatten()
            .any(|now| are_same_command(saved, now)),
        (Some(_), None) => false,
        (None, now) => now.and_then(command_of).is_none(),
    }
}

/// Returns the number that a session has within its process, such as 2 for the label `worker-1/2`.
pub fn session_number(label: &str) -> u32 {
    let number = label.rsplit_once('/').and_then(|(_, it)| it.parse().ok());
    number.unwrap_or(1)
}

/// Returns the process that a choice names, if it names one.
pub fn process_in(choice: Choice) -> Option<ProcessId> {
    match choice {
        Choice::Step(process, _)
        | Choice::LoseConnection(process, ..)
        | Choice::Cancel(process, _)
        | Choice::Crash(process) => Some(process),
        _ => None,
    }
}

/// Returns the processes that the event with this index strikes, if it is a fault. An advance of the clock pauses those
/// that could have taken their next step before it.
pub fn victims(events: &[Event], at: usize) -> Vec<ProcessId> {
    match events[at].choice {
        Choice::Advance(_) => {
            let mut seen = Vec::new();
            let paused = events[at..].iter().filter_map(|event| {
                let process = process_in(event.choice).filter(|it| !seen.contains(it))?;
                seen.push(process);
                is_ready_step(event).then_some(process)
            });
            paused.collect()
        }
        // A kill names only a session, whose other events name its process.
        Choice::Crash(_) | Choice::Kill(_) | Choice::LoseConnection(..) => {
            let own = events[..=at]
                .iter()
                .filter(|it| it.actor == events[at].actor);
            Vec::from_iter(own.filter_map(|it| process_in(it.choice)).take(1))
        }
        _ => Vec::new(),
    }
}

/// Returns whether the event `now` repeats the `saved` one.
pub fn are_alike(saved: &Event, now: &Event) -> bool {
    discriminant(&saved.choice) == discriminant(&now.choice)
        && process_in(saved.choice) == process_in(now.choice)
        && session_number(&saved.actor) == session_number(&now.actor)
        && have_same_command(saved.statement.as_ref(), now.statement.as_ref())
}

/// Returns the number of `saved` events, from the first, that `actual` repeats. Either may have further incidental steps.
fn repeated_count<'a>(saved: &[&Event], actual: impl IntoIterator<Item = &'a Event>) -> usize {
    let mut count = 0;
    for now in actual {
        let mut rest = saved[count..].iter();
        // An added step must not be taken for a later one of the saved order.
        let is_next = |then: &&Event| {
            are_alike(then, now) || !is_incidental_step(then) || is_incidental_step(now)
        };
        match rest.position(is_next) {
            Some(skipped) if are_alike(saved[count + skipped], now) => count += skipped + 1,
            _ if is_incidental_step(now) => {}
            _ => break,
        }
    }
    count
}

/// Returns the index of the first of the `saved` events that `actual` does not repeat, apart from incidental steps.
pub fn departure(saved: &[Event], actual: &[Event]) -> Option<usize> {
    let count = repeated_count(&Vec::from_iter(saved), actual);
    (count..saved.len()).find(|at| !is_incidental_step(&saved[*at]))
}

/// Returns whether `next` is incidental SQL that the `saved` events lack, if `process` sends it after the `actual` events.
pub fn is_added(saved: &[Event], actual: &[Event], process: ProcessId, next: &Statement) -> bool {
    if next.kind != StatementKind::Sql || !is_incidental(next) {
        return false;
    }
    let is_own =
        |event: &&Event| process_in(event.choice) == Some(process) && event.statement.is_some();
    let saved = Vec::from_iter(saved.iter().filter(is_own));
    let expected = saved.get(repeated_count(&saved, actual.iter().filter(is_own)));
    !expected.is_some_and(|event| have_same_command(event.statement.as_ref(), Some(next)))
}

#[cfg(test)]
pub(crate) mod tests {
    use rowlock_model::schedule::RequestId;

    use super::*;
    use crate::sampler::Sampler;

    /// Returns the step in which the process with this number sends `sql`.
    pub(crate) fn step(process: u8, sql: &str) -> Event {
        Event {
            choice: Choice::Step(ProcessId(process), RequestId(0)),
            actor: format!("worker-{process}").into(),
            step: None,
            statement: Some(Statement::batch(sql)),
            outcome: None,
        }
    }

    #[test]
    fn the_spelling_of_a_statement_does_not_matter_but_its_command_does() {
        for (saved, now, expected) in [
            ("DELETE", "delete from job", true),
            ("SELECT 1", "/* poll */ -- again\n(select 1)", true),
            ("BEGIN", "START TRANSACTION", true),
            ("UPDATE", "WITH next AS (SELECT 1) UPDATE t SET n = 1", true),
            ("SELECT", "SET lock_timeout = 0; SELECT 1", true),
            ("poll", "/* poll */ SELECT 1", true),
            ("/* poll */ SELECT 1", "/* poll */ DELETE FROM t", false),
            ("WITH", "COMMIT", false),
            ("DELETE", "UPDATE t SET n = 1", false),
        ] {
            let is_alike = are_alike(&step(0, saved), &step(0, now));
            assert_eq!(is_alike, expected, "{saved} and {now}");
        }
    }

    #[test]
    fn a_step_belongs_to_its_process_and_session_whatever_their_names() {
        let named = |actor: &str| Event {
            actor: actor.into(),
            ..step(0, "SELECT")
        };
        assert!(are_alike(&named("worker-1/2"), &named("mailer-1/2")));
        assert!(!are_alike(&named("worker-1/2"), &named("worker-1")));
        assert!(!are_alike(&step(0, "SELECT"), &step(1, "SELECT")));
    }

    #[test]
    fn incidental_steps_on_either_side_neither_cause_nor_hide_a_departure() {
        let order = [(0, "SELECT"), (1, "SELECT"), (0, "UPDATE"), (1, "UPDATE")];
        for seed in 0..200 {
            let mut sampler = Sampler::new(seed, 0);
            let mut padded = |steps: &[(u8, &str)]| {
                let mut events = Vec::new();
                for (process, sql) in steps {
                    for _ in 0..sampler.below(3) {
                        events.push(step(sampler.below(2) as u8, "SET a = 1"));
                    }
                    events.push(step(*process, sql));
                }
                events
            };
            let saved = padded(&order);
            assert_eq!(departure(&saved, &padded(&order)), None, "{seed}");
            let last = Some(saved.len() - 1);
            assert_eq!(departure(&saved, &padded(&order[..3])), last, "{seed}");
        }
    }

    #[test]
    fn only_a_setting_that_the_saved_order_lacks_is_added() {
        let saved = [step(1, "SELECT"), step(0, "SET"), step(0, "SELECT")];
        let is_new =
            |actual: &[Event], sql| is_added(&saved, actual, ProcessId(0), &Statement::batch(sql));
        assert!(!is_new(&[], "SET a = 1"));
        assert!(is_new(&[step(0, "SET a = 1")], "SET b = 1"));
        assert!(!is_new(&[step(0, "SET a = 1")], "DELETE FROM t"));
    }
}
