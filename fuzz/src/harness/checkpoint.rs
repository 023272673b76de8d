//! Resumes a search from a checkpoint that was altered.
//!
//! A checkpoint contains fingerprints, which a fuzzer cannot guess. The input is therefore a list
//! of edits to a valid one. Its first byte selects the case, and each edit takes four bytes: the
//! index of an 8-byte word (two bytes), an operation, and a value. If the first byte is 240 or
//! more, the checksum is not updated.

use std::ops::ControlFlow;

use rowlock::internals::explorer::Checkpoints;
use rowlock::internals::model::verdict::Limits;
use rowlock::internals::sim::scenario::explorer;
use rowlock::run::{Case, Scenario, Source};

use super::{limit_work, simulator};

const SCENARIO: &str = r#"
title = "Two sessions increment a counter"
databases = ["postgres", "mysql", "sqlite"]
setup = "CREATE TABLE counter (n int); INSERT INTO counter VALUES (0)"
bounds = { crashes = 1 }

[[process]]
name = "worker"
count = 2
step = [
    { name = "begin", sql = "BEGIN" },
    { name = "add", sql = "UPDATE counter SET n = n + 1" },
    { name = "commit", sql = "COMMIT" },
]

[[never]]
name = "the counter is at most 2"
sql = "SELECT n FROM counter WHERE n > 2"

[[sometimes]]
name = "the counter reaches 2"
sql = "SELECT n FROM counter WHERE n = 2"
"#;

thread_local! {
    /// Each case, with its checkpoint after a few states.
    static CASES: Vec<(Case, Vec<u8>)> = {
        let scenario = Scenario::parse(Source::new("counter.toml", SCENARIO));
        let cases = scenario.expect("the scenario is valid").cases.into_iter();
        let save = |case| search(case, None, 8).expect("a search that stops saves a checkpoint");
        cases.map(|case| (case.clone(), save(case))).collect()
    };
}

/// Applies the edits in `input` to a checkpoint, and resumes from it.
pub fn checkpoint(input: &[u8]) {
    let Some((selector, edits)) = input.split_first() else {
        return;
    };
    let (case, mut bytes) = CASES.with(|cases| cases[usize::from(*selector) % cases.len()].clone());
    let checksum = bytes.split_off(bytes.len() - Checkpoints::with_checksum(Vec::new()).len());
    for &[low, high, operation, value] in edits.as_chunks().0 {
        let Some(word) = usize::from(u16::from_le_bytes([low, high])).checked_rem(bytes.len() / 8)
        else {
            break;
        };
        // The words are aligned with the end.
        let at = bytes.len() % 8 + word * 8;
        match operation % 16 {
            byte @ 0..8 => bytes[at + usize::from(byte)] = value,
            8 => bytes[at..at + 8].fill(value),
            9 => bytes.truncate(at + usize::from(value % 8)),
            // If the word is the length of a list, these two keep the rest well formed.
            10..13 => {
                bytes[at] = bytes[at].wrapping_add(1);
                bytes.splice(at + 8..at + 8, u64::from(value).to_le_bytes());
            }
            _ => {
                bytes[at] = bytes[at].wrapping_sub(1);
                bytes.drain(at + 8..bytes.len().min(at + 16));
            }
        }
    }
    let bytes = match selector {
        ..240 => Checkpoints::with_checksum(bytes),
        _ => [bytes, checksum].concat(),
    };
    let _guard = limit_work();
    search(case, Some(&bytes), 20);
}

/// Searches at most `states` states, and returns the last checkpoint that was saved.
fn search(case: Case, from: Option<&[u8]>, states: u64) -> Option<Vec<u8>> {
    let explorer = explorer(&case, simulator(case.version), &|_| None).expect("the case is valid");
    let mut saved = None;
    let mut checkpoints = Checkpoints {
        due: &mut || false,
        save: &mut |bytes| {
            saved = Some(bytes.to_vec());
            Ok(())
        },
    };
    let explorer = explorer.limits(Limits {
        states,
        ..Limits::default()
    });
    let _ = explorer.run_checkpointed(from, &mut checkpoints, &mut |_| ControlFlow::Continue(()));
    saved
}
