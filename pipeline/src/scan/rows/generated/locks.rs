//! Recognizes the runs in which a finding may be false, because the two requests come from tests
//! with different generated values and have therefore taken different locks.
//!
//! The proxy translates generated values such as UUIDs between the tests, but cannot translate what
//! a program computes from them. If two requests lock the hash of an order's UUID, each hashes the
//! UUID of its own test. They then take different locks, although in production they would take the
//! same.

use std::collections::{BTreeMap, BTreeSet};

use rowlock_model::schedule::{self, Event};
use rowlock_model::sql_text::{Statement, Verb};
use rowlock_oracle::CACHE_TABLE;
use rowlock_oracle::tokens::{Token, rewrite_text, uuid_version};

use super::{WORD, looks_random};
use crate::scan::rows::state::State;

/// A mechanism through which two requests exclude each other if they use the same key.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Place {
    AdvisoryLocks,
    Cache,
    /// A table, which may have a unique index on a value such as an idempotency key.
    Table(String),
}

/// Returns the keys that `statements` use for advisory locks, insert into the cache, or insert into
/// tables. For a table, the keys are the long strings among the inserted values that do not occur
/// in the initial database `state`.
fn keys(statements: &[&schedule::Statement], state: &State) -> BTreeMap<Place, BTreeSet<String>> {
    let mut keys: BTreeMap<Place, BTreeSet<String>> = BTreeMap::new();
    for sent in statements {
        for statement in Statement::batch(&sent.sql, state.database) {
            let end = statement.tokens().len();
            let strings = (0..end).filter_map(|at| statement.string(at));
            let values = Vec::from_iter(strings.chain(sent.args.iter().map(ToString::to_string)));
            for (_, at) in statement.advisory_locks() {
                let key = format!("{} {:?}", statement.text(at - 1..end), sent.args);
                keys.entry(Place::AdvisoryLocks).or_default().insert(key);
            }
            for write in statement
                .writes()
                .into_iter()
                .filter(|write| write.verb == Verb::Insert)
            {
                if write.table.matches(CACHE_TABLE) {
                    // A row starts with the name of the cache and the key of the entry.
                    keys.entry(Place::Cache)
                        .or_default()
                        .extend(values.get(1).cloned());
                } else {
                    let words = values.iter().flat_map(|value| WORD.find_iter(value));
                    let new = words
                        .map(|word| word.as_str().to_owned())
                        .filter(|word| !state.contains(word));
                    keys.entry(Place::Table(write.table.name))
                        .or_default()
                        .extend(new);
                }
            }
        }
    }
    keys
}

/// Returns whether a word may be the hash of another value. A random UUID is not.
fn may_be_hash(word: &str) -> bool {
    let without_random = |token| {
        matches!(token, Token::Uuid(uuid) if matches!(uuid_version(uuid), Some(4 | 7)))
            .then(String::new)
    };
    let rest = rewrite_text(word, &without_random);
    let mut parts = rest.split(['_', '/', '.']).chain([&*rest]);
    parts.any(|part| WORD.is_match(part) && looks_random(part))
}

/// Returns whether each of two requests has used a key that the other has not, where both keys are
/// for advisory locks, for the cache, or for the same table. For a table, one of the differing keys
/// must also look like a hash.
fn have_different_keys(requests: [&[&schedule::Statement]; 2], state: &State) -> bool {
    let [first, second] = requests.map(|statements| keys(statements, state));
    first.iter().any(|(place, ours)| {
        second.get(place).is_some_and(|theirs| {
            let mut different = ours.symmetric_difference(theirs);
            !ours.is_subset(theirs)
                && !theirs.is_subset(ours)
                && (!matches!(place, Place::Table(_)) || different.any(|word| may_be_hash(word)))
        })
    })
}

/// Returns whether the two requests of a run might have excluded each other if they had seen the
/// same generated values, such as UUIDs. That is assumed if they have used different keys for
/// advisory locks or the cache, or have inserted different hashes into one table. `state` is the
/// initial database of the run.
pub(crate) fn may_lack_lock(events: &[Event], state: &State) -> bool {
    let mut requests: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for event in events {
        if let Some(statement) = &event.statement {
            // The second connection of `request-1` has the label `request-1/2`.
            let request = event.actor.split('/').next();
            requests.entry(request).or_default().push(statement);
        }
    }
    let requests = Vec::from_iter(requests.values());
    matches!(requests[..], [first, second] if have_different_keys([first, second], state))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scan::rows::state::tests::state;

    #[test]
    fn different_keys_count_only_if_they_may_be_computed_for_a_lock() {
        let lock = "SELECT pg_advisory_xact_lock(KEY)";
        let cache = "INSERT INTO rowlock_cache VALUES ('', 'KEY', NULL, 1)";
        let insert = "INSERT INTO note VALUES ('KEY')";
        let uuids = [
            "3f2b8c1e-9a4d-4e7f-b1c2-5d6e7f8a9b0c",
            "c81d4e2a-07b3-4a96-8f5e-e2a1903b6d74",
        ];
        for (sql, keys, expected) in [
            (lock, ["1", "2"], true),
            (lock, ["1", "1"], false),
            (cache, ["a", "b"], true),
            (cache, ["a", "a"], false),
            (insert, ["9e107d9d372bb682", "e4d909c290d0fb1c"], true),
            (insert, ["video_played", "video_renamed"], false),
            (
                insert,
                [
                    "2026-01-01T10:00:00.123456+00:00",
                    "2026-01-01T10:00:01.654321+00:00",
                ],
                false,
            ),
            (insert, uuids, false),
        ] {
            let [first, second] =
                keys.map(|key| schedule::Statement::batch(sql.replace("KEY", key)));
            assert_eq!(
                have_different_keys([&[&first], &[&second]], &state("")),
                expected,
                "{keys:?}"
            );
        }
    }
}
