//! A mutator for text. Nearly all byte-level mutations of SQL are syntax errors, so most of these
//! replace a whole token or line with a boundary value, or with a similar part of another input.

use std::cell::RefCell;
use std::hash::{DefaultHasher, Hasher};
use std::ops::Range;

use Kind::{Digits, Function, Line, Operand, Operator, Word};

const NUMBERS: &str = "0 1 2 7 13 31 38 60 64 66 100 255 256 1000 9999 32767 65536 294277 \
    5874898 178956971 2147483647 2147483648 4294967295 4294967296 9007199254740993 \
    9223372036854775807 9223372036854775808 18446744073709551615 18446744073709551616 \
    79228162514264337593543950335 170141183460469231731687303715884105728";

/// Operands other than [`NUMBERS`], separated by `|`.
const OPERANDS: &str = "NULL|''|' '|'é'|'a😀ß'|'%'|'\\'|'-'|TRUE|*|0.0|0.5|1e308|-1e308|1e-320|\
    1e19|0.0000000000000000000000000001|7922816251426433759354395033.5|(-9223372036854775807-1)|\
    (-2147483647-1)|'NaN'|'infinity'|'-infinity'|'0000-00-00'|'0001-01-01'|'9999-12-31 23:59:59'|\
    '294276-12-31'|'4713-01-01 BC'|'-838:59:59'|'178000000 years'|'{}'|'[]'|'{{1},{NULL}}'|'$'|\
    '$[0].a'|x''|x'ff'|DEFAULT|()|(SELECT 1)|count(*)";

/// Characters whose length in bytes is not 1, or changes with their case.
const CHARACTERS: [&str; 8] = ["é", "ß", "İ", "€", "😀", "\u{a0}", "\u{301}", "\u{212a}"];

/// The number of parts of each kind that are remembered from earlier inputs.
const POOL_SIZE: usize = 8192;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Line,
    Word,
    /// The name in a call.
    Function,
    /// A run of digits, even inside a string.
    Digits,
    /// A number, a string, or a call with its arguments.
    Operand,
    Operator,
}

thread_local! {
    static POOLS: RefCell<[Vec<Vec<u8>>; 6]> = RefCell::default();
}

struct Random(DefaultHasher);

impl Random {
    fn below(&mut self, bound: usize) -> usize {
        self.0.write_u8(0);
        self.0.finish() as usize % bound
    }

    fn pick<T>(&mut self, items: impl IntoIterator<Item = T>) -> Option<T> {
        let mut items = Vec::from_iter(items);
        (!items.is_empty()).then(|| items.swap_remove(self.below(items.len())))
    }
}

/// Mutates the first `size` bytes of `data`, and returns the new size, which is at most `max_size`.
pub fn mutate(data: &mut [u8], size: usize, max_size: usize, seed: u32) -> usize {
    let mut random = Random(DefaultHasher::new());
    random.0.write_u32(seed);
    let mut text = data[..size].to_vec();
    let (kinds, count): (&[Kind], _) = match random.below(5) {
        0 => (&[], 0),
        // Most statements are independent, so one execution can try many boundary values.
        1 | 2 => (&[Digits, Operand], 1 + random.below(12)),
        _ => (
            &[Line, Line, Word, Word, Function, Digits, Operand, Operator],
            1,
        ),
    };
    let changes = (0..count).filter_map(|_| mutate_part(&mut text, kinds, &mut random));
    if changes.count() > 0 && text.len() <= max_size {
        data[..text.len()].copy_from_slice(&text);
        return text.len();
    }
    libfuzzer_sys::fuzzer_mutate(data, size, max_size)
}

fn mutate_part(text: &mut Vec<u8>, kinds: &[Kind], random: &mut Random) -> Option<()> {
    let parts = parts(text);
    for _ in 0..4 {
        let (kind, range) = parts.get(random.below(parts.len().max(1)))?;
        remember(*kind, &text[range.clone()], random);
    }
    let kind = *random.pick(kinds)?;
    let of_kind = || parts.iter().filter(|part| part.0 == kind);
    let range = random.pick(of_kind())?.1.clone();
    let old = &text[range.clone()];
    let sibling = &text[random.pick(of_kind())?.1.clone()];
    let number = random.pick(NUMBERS.split(' '))?.as_bytes();
    let new = match (kind, random.below(8)) {
        (Line, 0 | 1) => Vec::new(),
        (Line, 2..=4) => [sibling, old].concat(),
        (Line, _) => [&recall(Line, random)?, old].concat(),
        (Digits, 0) | (Operand, 0) => [b"-", number].concat(),
        (Digits, _) => number.to_vec(),
        (Operand, 1..=3) | (Word, 0) => random.pick(OPERANDS.split('|'))?.into(),
        (Operand, 4) => [&recall(Function, random)?[..], b"(", old, b")"].concat(),
        (Operand | Word, 5) => {
            let (before, after) = old.split_at(random.below(old.len()));
            [before, random.pick(CHARACTERS)?.as_bytes(), after].concat()
        }
        (Operand, 6) => [old, &recall(Operator, random)?, sibling].concat(),
        (Word, 1..=3) => sibling.to_vec(),
        (Word, 4) => recall(Operand, random)?,
        _ => recall(kind, random)?,
    };
    text.splice(range, new);
    Some(())
}

fn remember(kind: Kind, part: &[u8], random: &mut Random) {
    POOLS.with_borrow_mut(|pools| {
        let pool = &mut pools[kind as usize];
        if pool.len() == POOL_SIZE {
            pool.swap_remove(random.below(POOL_SIZE));
        }
        pool.push(part.to_vec());
    });
}

fn recall(kind: Kind, random: &mut Random) -> Option<Vec<u8>> {
    POOLS.with_borrow(|pools| {
        let pool = &pools[kind as usize];
        pool.get(random.below(pool.len().max(1))).cloned()
    })
}

/// Lists the parts of a text, which may overlap. None is empty.
fn parts(text: &[u8]) -> Vec<(Kind, Range<usize>)> {
    let mut parts = Vec::new();
    let mut at = 0;
    let mut line = 0;
    let mut quote = None;
    let mut calls = Vec::new();
    let mut word = 0..0;
    while let Some(&byte) = text.get(at) {
        let start = at;
        let run =
            |test: fn(&u8) -> bool| start + text[start..].iter().copied().take_while(test).count();
        let is_operator = |byte: &u8| b"+-*/%<>=|&^~!@#?,".contains(byte);
        at += 1;
        match byte {
            b'\n' => {
                parts.push((Line, line..at));
                line = at;
                quote = None;
                calls.clear();
            }
            b'\'' => match quote.take() {
                Some(opening) => parts.push((Operand, opening..at)),
                None => quote = Some(start),
            },
            b'(' if word.end == start && !word.is_empty() => {
                parts.push((Function, word.clone()));
                calls.push(word.start);
            }
            b'(' => calls.push(start),
            b')' => parts.extend(calls.pop().map(|call| (Operand, call..at))),
            b'0'..=b'9' => {
                at = run(u8::is_ascii_digit);
                parts.push((Digits, start..at));
                parts.extend(quote.is_none().then_some((Operand, start..at)));
            }
            _ if byte.is_ascii_alphabetic() => {
                at = run(|byte| byte.is_ascii_alphanumeric() || *byte == b'_');
                word = start..at;
                parts.push((Word, word.clone()));
            }
            _ if is_operator(&byte) => {
                at = run(is_operator);
                parts.push((Operator, start..at));
            }
            _ => {}
        }
    }
    parts
}
