//! Matches server-assigned IDs, such as backend process IDs and transaction IDs, between two runs.
//! The same session has a different ID on each server, so IDs are compared up to a bijection: the
//! first occurrence of an ID pairs it with the value in the same position of the other run.

use rowlock_model::Value;
use rowlock_model::server_id::ServerIdKind;

use super::timestamps::mask_timestamps;
use super::uuid::UuidMap;

/// A bijection between the server-assigned IDs of two runs.
#[derive(Clone, Debug, Default)]
pub(super) struct IdMap {
    /// The simulator's IDs. All other integers are compared literally.
    ids: Vec<(ServerIdKind, i64)>,
    /// The pairs found so far, as kind, expected ID and actual ID.
    pairs: Vec<(ServerIdKind, i64, i64)>,
    /// The corresponding mapping for generated UUIDs.
    uuids: UuidMap,
    /// Whether the timestamps within text match each other.
    masks_timestamps: bool,
    /// Whether both runs had the same requests, and the values to compare are not generated.
    pub(super) has_same_requests: bool,
}

impl IdMap {
    pub(super) fn new(ids: &[(ServerIdKind, i64)]) -> IdMap {
        IdMap {
            ids: ids.to_vec(),
            ..IdMap::default()
        }
    }

    /// Like [`new`](Self::new), for runs of programs. See [`Comparison`](super::Comparison).
    pub(super) fn for_programs(ids: &[(ServerIdKind, i64)]) -> IdMap {
        IdMap {
            uuids: UuidMap::unmarked(),
            masks_timestamps: true,
            ..IdMap::new(ids)
        }
    }

    /// Creates a map that renames nothing. See [`Comparison`](super::Comparison).
    pub(super) fn for_same_requests() -> IdMap {
        IdMap {
            has_same_requests: true,
            ..IdMap::default()
        }
    }

    /// Calls `compare`, and keeps the pairs that it adds only if it returns true.
    pub(super) fn try_unify(&mut self, compare: impl FnOnce(&mut IdMap) -> bool) -> bool {
        let mut tentative = self.clone();
        let is_same = compare(&mut tentative);
        if is_same {
            *self = tentative;
        }
        is_same
    }

    fn kind(&self, number: i64) -> Option<ServerIdKind> {
        let mut ids = self.ids.iter();
        ids.find(|(_, n)| *n == number).map(|(kind, _)| *kind)
    }

    /// Returns whether two values are equal up to the mapping. Pairs IDs that have not occurred
    /// before.
    pub(super) fn unify(&mut self, expected: &Value, actual: &Value) -> bool {
        match (expected, actual) {
            (Value::Int(e), Value::Int(g)) => match self.kind(*e) {
                Some(kind) => self.unify_ids(kind, *e, *g),
                None => e == g,
            },
            (Value::Array(e), Value::Array(g)) => {
                e.len() == g.len() && e.iter().zip(g.iter()).all(|(e, g)| self.unify(e, g))
            }
            (Value::Text(e), Value::Text(g)) if self.masks_timestamps => {
                self.uuids.unify(&mask_timestamps(e), &mask_timestamps(g))
            }
            (Value::Text(e), Value::Text(g)) => self.uuids.unify(e, g),
            (Value::Bytes(e), Value::Bytes(g)) => self.uuids.unify_bytes(e, g),
            _ => expected == actual,
        }
    }

    fn unify_ids(&mut self, kind: ServerIdKind, expected: i64, actual: i64) -> bool {
        let mut pairs = self.pairs.iter();
        match pairs.find(|(k, e, g)| *k == kind && (*e == expected || *g == actual)) {
            Some((_, e, g)) => (*e, *g) == (expected, actual),
            None => {
                self.pairs.push((kind, expected, actual));
                true
            }
        }
    }

    /// See [`UuidMap::adopt`].
    pub(super) fn adopt(&mut self, value: &Value) {
        self.uuids.adopt(value);
    }

    /// Maps an argument to the value that the other server expects.
    ///
    /// # Errors
    /// Fails if the value contains an ID or UUID that no earlier result has paired.
    pub(super) fn translate(&self, value: &Value) -> Result<Value, String> {
        Ok(match value {
            Value::Int(number) if self.kind(*number).is_some() => {
                let pair = self.pairs.iter().find(|(_, e, _)| e == number);
                Value::Int(pair.ok_or_else(|| number.to_string())?.2)
            }
            Value::Array(items) => {
                let items: Result<Vec<Value>, String> =
                    items.iter().map(|item| self.translate(item)).collect();
                Value::Array(items?.into())
            }
            value => self
                .uuids
                .translate(value)?
                .unwrap_or_else(|| value.clone()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn numbers() -> IdMap {
        IdMap::new(&[
            (ServerIdKind::Process, 101),
            (ServerIdKind::Process, 102),
            (ServerIdKind::Transaction, 7),
        ])
    }

    fn agree(numbers: &mut IdMap, expected: i64, actual: i64) -> bool {
        numbers.unify(&Value::Int(expected), &Value::Int(actual))
    }

    #[test]
    fn id_mapping_is_bijective() {
        let mut numbers = numbers();
        assert!(agree(&mut numbers, 101, 5001));
        assert!(agree(&mut numbers, 101, 5001));
        assert!(
            !agree(&mut numbers, 101, 5002),
            "one session cannot have two process IDs"
        );
        assert!(
            !agree(&mut numbers, 102, 5001),
            "two sessions cannot share a process ID"
        );
        assert!(agree(&mut numbers, 102, 5002));
    }

    #[test]
    fn kinds_are_independent_and_other_values_compare_literally() {
        let mut numbers = numbers();
        assert!(agree(&mut numbers, 101, 7));
        assert!(agree(&mut numbers, 7, 7));
        assert!(!agree(&mut numbers, 3, 4));
        let list = |items: [i64; 2]| Value::Array(items.map(Value::Int).to_vec().into());
        assert!(numbers.unify(&list([101, 1]), &list([7, 1])));
        assert!(!numbers.unify(&list([101, 1]), &list([8, 1])));
    }

    #[test]
    fn arguments_are_translated() {
        let mut numbers = numbers();
        assert_eq!(numbers.translate(&Value::Int(101)), Err("101".to_owned()));
        assert!(agree(&mut numbers, 101, 5001));
        assert_eq!(numbers.translate(&Value::Int(101)), Ok(Value::Int(5001)));
        assert_eq!(numbers.translate(&Value::Int(5)), Ok(Value::Int(5)));
    }
}
