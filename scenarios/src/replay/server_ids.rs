//! Numbers that a server gives by itself: the same session has another process id on another server.
//! They are compared by what they stand for. The first time that one shows, it is paired with what
//! the other side shows in its place; from then on each stands for the other, and for nothing else.

use rowlock_model::Value;

use super::uuid::Uuids;
use rowlock_model::server_id::Numbered;

/// Pairs of numbers that stand for the same thing.
#[derive(Clone, Debug, Default)]
pub(super) struct Numbers {
    /// Those of the simulator: only these are compared in this way.
    known: Vec<(Numbered, i64)>,
    /// What each of them is on the other side.
    pairs: Vec<(Numbered, i64, i64)>,
    /// The same for random identifiers.
    uuids: Uuids,
}

impl Numbers {
    pub(super) fn of(known: &[(Numbered, i64)]) -> Numbers {
        Numbers {
            known: known.to_vec(),
            pairs: Vec::new(),
            uuids: Uuids::default(),
        }
    }

    fn kind(&self, number: i64) -> Option<Numbered> {
        let mut known = self.known.iter();
        known.find(|(_, n)| *n == number).map(|(kind, _)| *kind)
    }

    /// Whether two values are the same, or stand for the same. Makes a pair of numbers that were not
    /// seen before.
    pub(super) fn agree(&mut self, expected: &Value, got: &Value) -> bool {
        match (expected, got) {
            (Value::Int(e), Value::Int(g)) => match self.kind(*e) {
                Some(kind) => self.agree_numbers(kind, *e, *g),
                None => e == g,
            },
            (Value::Array(e), Value::Array(g)) => {
                e.len() == g.len() && e.iter().zip(g.iter()).all(|(e, g)| self.agree(e, g))
            }
            (Value::Text(e), Value::Text(g)) => self.uuids.agree(e, g),
            (Value::Bytes(e), Value::Bytes(g)) => self.uuids.agree_bytes(e, g),
            _ => expected == got,
        }
    }

    fn agree_numbers(&mut self, kind: Numbered, expected: i64, got: i64) -> bool {
        let mut pairs = self.pairs.iter();
        match pairs.find(|(k, e, g)| *k == kind && (*e == expected || *g == got)) {
            Some((_, e, g)) => (*e, *g) == (expected, got),
            None => {
                self.pairs.push((kind, expected, got));
                true
            }
        }
    }

    /// An argument as the other side has to get it.
    ///
    /// # Errors
    /// A number or identifier that no reply has shown yet: what it is on the other side is not known.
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

    fn numbers() -> Numbers {
        Numbers::of(&[
            (Numbered::Process, 101),
            (Numbered::Process, 102),
            (Numbered::Transaction, 7),
        ])
    }

    fn agree(numbers: &mut Numbers, expected: i64, got: i64) -> bool {
        numbers.agree(&Value::Int(expected), &Value::Int(got))
    }

    #[test]
    fn a_number_stands_for_one_other_in_both_directions() {
        let mut numbers = numbers();
        assert!(agree(&mut numbers, 101, 5001));
        assert!(agree(&mut numbers, 101, 5001));
        assert!(
            !agree(&mut numbers, 101, 5002),
            "one session, two process ids"
        );
        assert!(
            !agree(&mut numbers, 102, 5001),
            "two sessions, one process id"
        );
        assert!(agree(&mut numbers, 102, 5002));
    }

    #[test]
    fn kinds_are_apart_and_other_values_are_compared_as_they_are() {
        let mut numbers = numbers();
        assert!(agree(&mut numbers, 101, 7));
        assert!(agree(&mut numbers, 7, 7));
        assert!(!agree(&mut numbers, 3, 4));
        let list = |items: [i64; 2]| Value::Array(items.map(Value::Int).to_vec().into());
        assert!(numbers.agree(&list([101, 1]), &list([7, 1])));
        assert!(!numbers.agree(&list([101, 1]), &list([8, 1])));
    }

    #[test]
    fn arguments_are_those_of_the_other_side() {
        let mut numbers = numbers();
        assert_eq!(numbers.translate(&Value::Int(101)), Err("101".to_owned()));
        assert!(agree(&mut numbers, 101, 5001));
        assert_eq!(numbers.translate(&Value::Int(101)), Ok(Value::Int(5001)));
        assert_eq!(numbers.translate(&Value::Int(5)), Ok(Value::Int(5)));
    }
}
