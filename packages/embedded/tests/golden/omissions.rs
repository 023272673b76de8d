//! The rules for the parts of a script that cannot be checked on a real server.
//!
//! The rules depend only on the script. Their effect is listed in `pinned/SERVER-omitted.txt`, so
//! that a script cannot drop out of the comparison unnoticed.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use rowlock_embedded::{Dialect, Granularity, QueryResult};
use rowlock_scenarios::harness::StatementResult;

use crate::output::{Output, Status};
use crate::script::{Action, Script, Step, is_innodb};
use crate::simulated::{self, Transcript};
use crate::{Result, is_updating, pins};

const NOT_RUN: &str = "Not run: a real server cannot pause a statement before each row lock";

/// A rule that removes an unobservable detail from the output of a command.
struct Mask {
    reason: &'static str,
    apply: fn(Dialect, &Step, &mut Output),
}

const MASKS: [Mask; 6] = [
    Mask {
        reason: "Compared without the rows, because the command has the tag `random`",
        apply: |_, step, output| {
            if let Some(Status::Done(StatementResult::Exec(Ok(result)), _)) = &mut output.status
                && step.is_random
            {
                *result = QueryResult::tag("random rows");
            }
        },
    },
    Mask {
        reason: "Compared without the transaction ID in the detail of a serialization failure",
        apply: remove_transaction_ids,
    },
    Mask {
        reason: "Compared without notifications, which the live driver does not expose",
        apply: |_, _, output| output.notifications.clear(),
    },
    Mask {
        reason: "Compared without `last_id` and `warn`, which the live driver does not expose",
        apply: remove_ok_packet_fields,
    },
    Mask {
        reason: "Compared without the lock description, whose wording is the simulator's own",
        apply: remove_lock_descriptions,
    },
    Mask {
        reason: "Compared without the wake-up order, which only PostgreSQL lets a test control",
        apply: |dialect, _, output| {
            if dialect != Dialect::Postgres {
                output.resumed.sort_by(|a, b| a.0.cmp(&b.0));
            }
        },
    },
];

fn remove_transaction_ids(_: Dialect, _: &Step, output: &mut Output) {
    for status in output.statuses() {
        if let Status::Done(StatementResult::Exec(Err(error)), _) = status
            && &*error.code == "40001"
            && let Some(detail) = &mut error.detail
        {
            *detail = detail.replace(|c: char| c.is_ascii_digit(), "").into();
        }
    }
}

fn remove_ok_packet_fields(dialect: Dialect, _: &Step, output: &mut Output) {
    for status in output.statuses().filter(|_| is_innodb(dialect)) {
        let Status::Done(result, insert_id) = status else {
            continue;
        };
        *insert_id = 0;
        let results = match result {
            StatementResult::Exec(Ok(result)) => std::slice::from_mut(result),
            StatementResult::Batch(Ok(batch)) => &mut batch.replies[..],
            _ => continue,
        };
        for result in results {
            result.notices = Default::default();
        }
    }
}

fn remove_lock_descriptions(_: Dialect, _: &Step, output: &mut Output) {
    if let Some(Status::Blocked(wait)) = &mut output.status {
        wait.object = None;
    }
    for (_, wait) in &mut output.waits {
        wait.object = None;
    }
}

/// Returns the number of leading commands that can run on a real server.
pub(crate) fn runnable(transcript: &Transcript) -> usize {
    let mut actions = transcript.iter().map(|(step, _)| &step.action);
    let first_paused = actions.position(|a| matches!(a, Action::Granularity(Granularity::Row)));
    first_paused.unwrap_or(transcript.len())
}

/// Formats the part of a command's output that can be observed on a real server.
pub(crate) fn observable(dialect: Dialect, step: &Step, output: &Output) -> String {
    let mut output = output.clone();
    for mask in &MASKS {
        (mask.apply)(dialect, step, &mut output);
    }
    output.render(dialect)
}

/// Returns the reasons for which the expected output of a command is compared only in part.
pub(crate) fn masked(dialect: Dialect, step: &Step, expected: &Output) -> Vec<&'static str> {
    let changes_output = |mask: &&Mask| {
        // Reversing reveals a mask that sorts, even if the expected order happens to be sorted.
        let mut reversed = expected.clone();
        reversed.resumed.reverse();
        [expected.clone(), reversed].into_iter().any(|mut output| {
            let before = output.render(dialect);
            (mask.apply)(dialect, step, &mut output);
            output.render(dialect) != before
        })
    };
    let masks = MASKS.iter().filter(changes_output);
    masks.map(|mask| mask.reason).collect()
}

/// Checks that the list of omissions for a server is up to date.
pub(crate) fn check(dialect: Dialect, scripts: &[Script]) -> Result<()> {
    let mut counts: BTreeMap<&str, BTreeMap<&str, usize>> = BTreeMap::new();
    for script in scripts {
        let transcript = simulated::transcript(script)?;
        let runnable = runnable(&transcript);
        for (index, (step, expected)) in transcript.iter().enumerate() {
            let reasons = if index < runnable {
                masked(dialect, step, expected)
            } else {
                vec![NOT_RUN]
            };
            for reason in reasons {
                let by_script = counts.entry(reason).or_default();
                *by_script.entry(&script.name).or_default() += 1;
            }
        }
    }
    let mut text = format!(
        "# The number of commands per script that are not fully checked on a real {dialect} \
         server.\n# Generated from the rules in ../omissions.rs.\n"
    );
    for (reason, by_script) in counts {
        writeln!(text, "\n{reason}")?;
        for (name, count) in &by_script {
            writeln!(text, "{count:5} {name}")?;
        }
        writeln!(text, "{:5} in total", by_script.values().sum::<usize>())?;
    }
    let path = pins::directory().join(format!("{}-omitted.txt", dialect.name()));
    if is_updating() {
        std::fs::write(&path, &text)?;
    }
    if std::fs::read_to_string(&path)? != text {
        let path = path.display();
        return Err(format!("{path} is out of date; UPDATE_GOLDENFILES=1 writes:\n{text}").into());
    }
    Ok(())
}
