//! Pure built-in functions and operators, resolved to their argument types, and the dispatcher that
//! evaluates them.

use std::sync::Arc;

use rowlock_engine::{hash, interrupt};
use rowlock_model::{DbError, Value};

use super::compare::is_not_distinct;
use super::{Comparison, format, json, number, pattern, temporal, text};
use crate::plan::types::network::NetworkFunction;
use crate::plan::types::{Type, bits, composite, extension, output, range};

/// The arithmetic operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arithmetic {
    /// `+`.
    Add,
    /// `-`.
    Subtract,
    /// `*`.
    Multiply,
    /// `/`.
    Divide,
    /// `%`.
    Modulo,
}

/// The bitwise operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BitOp {
    /// `&`.
    And,
    /// `|`.
    Or,
    /// `#`.
    Xor,
    /// `<<`.
    Left,
    /// `>>`.
    Right,
}

/// A rounding mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rounding {
    /// `ceil`.
    Up,
    /// `floor`.
    Down,
    /// `round`.
    Nearest,
    /// `trunc`.
    Zero,
}

/// The side of a string that padding or trimming applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The start.
    Start,
    /// The end.
    End,
    /// Both.
    Both,
}

/// A pure function or operator. A type payload gives the type of the operands (and of the result,
/// for arithmetic). The result is NULL if any argument is NULL, unless [`Function::is_strict`]
/// returns false.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[allow(
    missing_docs,
    reason = "the variants are named after their SQL functions"
)]
pub enum Function {
    Arithmetic(Arithmetic, Type),
    Negate(Type),
    Abs(Type),
    Sign(Type),
    Bits(BitOp, Type),
    BitNot(Type),
    /// A bitwise operator on bit strings.
    BitString(BitOp),
    GetBit,
    Power,
    SquareRoot,
    Exp,
    Ln,
    /// `ceil`, `floor`, `round`, `trunc` of `numeric` or `float8`.
    Round(Rounding, Type),
    /// `round(numeric, int)`, `trunc(numeric, int)`.
    RoundTo(Rounding),
    /// `div(numeric, numeric)`.
    Div,

    Concat,
    /// `concat(..)`: NULLs are skipped. The arguments are text.
    ConcatAll,
    /// `concat_ws(sep, ..)`.
    ConcatWs,
    Lower,
    Upper,
    InitCap,
    Length,
    OctetLength,
    /// `octet_length` and `length` of `bytea`.
    ByteLength,
    Substring,
    /// `overlay` of text, of a bit string or of `bytea`.
    Overlay,
    LeftPart,
    RightPart,
    Pad(Side),
    Trim(Side),
    Replace,
    Translate,
    Position,
    SplitPart,
    Repeat,
    Reverse,
    StartsWith,
    Ascii,
    Character,
    Md5,
    Md5Bytes,
    /// `sha224` to `sha512`, by the number of bits.
    Sha(u16),
    /// `regexp_replace`.
    RegexpReplace,
    /// `substring(text from pattern)`.
    RegexpSubstring,
    /// `regexp_match`.
    RegexpCaptures,
    ToHex(Type),
    ConvertFrom,
    QuoteLiteral,
    QuoteIdent,
    Format,
    /// `LIKE`. The arguments are the text, the pattern and an optional escape character. `true`
    /// ignores case.
    Like(bool),
    /// The output text of a value, as `concat` and `format` use it.
    Output(Type),
    HashText,
    HashTextExtended,
    Encode,
    Decode,
    BytesConcat,
    ConvertTo,
    GetByte,
    SetByte,
    UuidSend,
    /// `int4range(..)` and the other range constructors. Here and below, a range is identified by
    /// its element type.
    MakeRange(Type),
    RangeOverlaps(Type),
    RangeContains(Type),
    RangeContainsValue(Type),
    /// `upper(range)`, or `lower(range)`.
    RangeBound(bool, Type),
    RangeIsEmpty,
    /// `upper_inf(range)`, or `lower_inf(range)`.
    RangeIsUnbounded(bool),
    /// `upper_inc(range)`, or `lower_inc(range)`.
    RangeIsInclusive(bool),

    TimestampPlusInterval,
    TimestampMinusInterval,
    TimestampMinusTimestamp,
    IntervalArithmetic(Arithmetic),
    IntervalNegate,
    IntervalTimes,
    IntervalDivide,
    DatePlusDays,
    DateMinusDays,
    DateMinusDate,
    DatePlusTime,
    TimePlusInterval,
    TimeMinusInterval,
    TimeMinusTime,
    Truncate(Type),
    /// `extract(field from ..)`: `numeric`.
    Extract(Type),
    /// `date_part`: `float8`.
    DatePart(Type),
    ToTimestamp,
    MakeInterval,
    MakeDate,
    /// `timestamptz AT TIME ZONE` and `timestamp AT TIME ZONE`. The zone is the first argument.
    AtTimeZone,
    IsFinite,
    JustifyInterval,
    /// `age` of two timestamps.
    Age,

    ArrayLength,
    ArrayUpper,
    /// `array_ndims`.
    ArrayDimensions,
    Cardinality,
    ArrayAppend,
    ArrayPrepend,
    ArrayConcat,
    /// This function and the next three compare elements. Each has the type of the array.
    ArrayPosition(Type),
    ArrayRemove(Type),
    ArrayContains(Type),
    ArrayOverlaps(Type),
    ArrayElement,
    /// `array[from:to]`.
    ArraySlice,
    ArrayToString(Type),
    StringToArray,

    /// `->` by field name, and `->>` (`true`).
    JsonField(bool, Type),
    /// `->` by position, and `->>` (`true`).
    JsonElement(bool, Type),
    JsonbConcat,
    JsonbContains,
    JsonbHasKey,
    JsonTypeOf,
    /// `to_jsonb` of a value of this type.
    ToJson(Type),
    /// `to_json` of a value of this type.
    JsonOutput(Type),
    /// The text of a value of this type as the key of a JSON object.
    JsonKey(Type),
    /// `jsonb_build_object`, over keys and values that are already converted to JSON.
    JsonbBuildObject,
    JsonbArrayLength,
    /// `#>` and `#>>` (`true`), which follow a path of keys and array indexes.
    JsonPath(bool, Type),
    /// `jsonb - text`, `jsonb - text[]`.
    JsonbDeleteKeys,
    /// `jsonb - integer`.
    JsonbDeleteElement,
    /// `#-`.
    JsonbDeletePath,
    /// `?|`.
    JsonbHasAny,
    /// `?&`.
    JsonbHasAll,
    JsonbSet,
    JsonStripNulls(Type),
    /// `json_build_object`, over keys and values that are already converted to JSON.
    JsonBuildObject,
    /// `json_build_array` and `jsonb_build_array`, over values that are already converted to JSON.
    JsonBuildArray(Type),
    /// Converts a row to `json`. The arguments are its field names and already converted values.
    RowToJson,
    NumNulls(bool),
    /// Extracts the field with the given position and type from a row.
    RowField(usize, Type),
    /// `row IS NULL`, or `row IS NOT NULL`.
    RowIsNull(bool),

    /// `~`, or `~*` if `ignore_case` is set.
    RegexpMatch {
        ignore_case: bool,
    },
    /// `to_char` of a `timestamp` or `timestamptz`.
    ToChar,
    Network(NetworkFunction),
    /// `LIKE` or `~` with `ANY` or `ALL` of an array of patterns.
    MatchArray {
        is_regexp: bool,
        ignore_case: bool,
        all: bool,
    },
    /// `hstore(key, value)` or `hstore(keys, values)`.
    MakeHstore,
    /// Returns a [placeholder](extension::placeholder) of this type instead of its argument.
    Placeholder(Type),
    /// Parses a text as this type, with the type modifier in its second argument. Returns a
    /// [placeholder](extension::placeholder) if that input is not modeled.
    InputOrPlaceholder(Type),
}

/// Unwraps an argument that the binder has checked to be an integer.
pub(super) fn int(value: &Value) -> i64 {
    match value {
        Value::Int(i) => *i,
        other => panic!("an integer function got {other:?}"),
    }
}

/// Unwraps a text argument.
pub(super) fn string(value: &Value) -> &str {
    match value {
        Value::Text(s) => s,
        other => panic!("a text function got {other:?}"),
    }
}

pub(super) fn items(value: &Value) -> &[Value] {
    match value {
        Value::Array(items) => items,
        _ => &[],
    }
}

fn bytes(value: &Value) -> &[u8] {
    match value {
        Value::Bytes(bytes) => bytes,
        other => panic!("a bytea function got {other:?}"),
    }
}

impl Function {
    /// Returns whether the function is strict: any NULL argument makes the result NULL.
    pub fn is_strict(self) -> bool {
        !matches!(
            self,
            Function::ConcatAll
                | Function::ConcatWs
                | Function::Format
                | Function::ArrayAppend
                | Function::ArrayPrepend
                | Function::ArrayConcat
                | Function::ArrayPosition(_)
                | Function::ArrayRemove(_)
                | Function::ArrayToString(_)
                | Function::StringToArray
                | Function::JsonbBuildObject
                | Function::JsonBuildObject
                | Function::JsonBuildArray(_)
                | Function::RowToJson
                | Function::ToJson(_)
                | Function::JsonOutput(_)
                | Function::NumNulls(_)
                | Function::RowIsNull(_)
                | Function::MakeRange(_)
                | Function::MakeHstore
                | Function::MatchArray { .. }
        )
    }

    /// Evaluates the function.
    ///
    /// # Errors
    /// Returns any error that the function raises, such as 22003 or 22012.
    ///
    /// # Panics
    /// Panics if the arguments do not have the function's types, which indicates a bug in the plan.
    pub fn call(self, args: &[&Value]) -> Result<Value, DbError> {
        if self.is_strict() && args.iter().any(|a| a.is_null()) {
            return Ok(Value::Null);
        }
        interrupt::reserve(self.working_memory(args)?)?;
        use Function as F;
        match self {
            F::Arithmetic(..)
            | F::Negate(_)
            | F::Abs(_)
            | F::Sign(_)
            | F::Bits(..)
            | F::BitNot(_)
            | F::Power
            | F::SquareRoot
            | F::Exp
            | F::Ln
            | F::Round(..)
            | F::RoundTo(_)
            | F::Div => number::call(self, args),
            F::TimestampPlusInterval
            | F::TimestampMinusInterval
            | F::TimestampMinusTimestamp
            | F::IntervalArithmetic(_)
            | F::IntervalNegate
            | F::IntervalTimes
            | F::IntervalDivide
            | F::DatePlusDays
            | F::DateMinusDays
            | F::DateMinusDate
            | F::DatePlusTime
            | F::TimePlusInterval
            | F::TimeMinusInterval
            | F::TimeMinusTime
            | F::Truncate(_)
            | F::Extract(_)
            | F::DatePart(_)
            | F::ToTimestamp
            | F::MakeInterval
            | F::MakeDate
            | F::AtTimeZone
            | F::IsFinite
            | F::JustifyInterval
            | F::Age => temporal::call(self, args),
            F::ArrayLength
            | F::ArrayUpper
            | F::ArrayDimensions
            | F::Cardinality
            | F::ArrayAppend
            | F::ArrayPrepend
            | F::ArrayConcat
            | F::ArrayPosition(_)
            | F::ArrayRemove(_)
            | F::ArrayContains(_)
            | F::ArrayOverlaps(_)
            | F::ArrayElement
            | F::ArraySlice
            | F::ArrayToString(_)
            | F::StringToArray => self.call_array(args),
            F::JsonField(..)
            | F::JsonElement(..)
            | F::JsonbConcat
            | F::JsonbContains
            | F::JsonbHasKey
            | F::JsonTypeOf
            | F::ToJson(_)
            | F::JsonOutput(_)
            | F::JsonKey(_)
            | F::JsonbBuildObject
            | F::JsonbArrayLength
            | F::JsonPath(..)
            | F::JsonbDeleteKeys
            | F::JsonbDeleteElement
            | F::JsonbDeletePath
            | F::JsonbHasAny
            | F::JsonbHasAll
            | F::JsonbSet
            | F::JsonStripNulls(_)
            | F::JsonBuildObject
            | F::JsonBuildArray(_)
            | F::RowToJson => json::call(self, args),
            F::RegexpMatch { .. } | F::RegexpReplace | F::RegexpSubstring | F::RegexpCaptures => {
                pattern::call(self, args)
            }
            F::Network(function) => function.call(args),
            F::ToChar => format::to_char(args[0], string(args[1])),
            F::MatchArray {
                is_regexp: true,
                ignore_case,
                all,
            } => F::RegexpMatch { ignore_case }.quantify(args[0], args[1], all),
            F::MatchArray {
                ignore_case, all, ..
            } => F::Like(ignore_case).quantify(args[0], args[1], all),
            F::Placeholder(ty) => Ok(extension::placeholder::new(args[0], ty)),
            F::InputOrPlaceholder(ty) => extension::placeholder::parse_or_new(args[0], args[1], ty),
            F::MakeHstore => extension::make_hstore(args[0], args[1]),
            F::RowField(at, ty) => composite::field(string(args[0]), at, ty),
            F::RowIsNull(negated) => Ok(Value::Bool(match args[0] {
                Value::Text(row) => composite::is_null(row, negated),
                _ => !negated,
            })),
            _ => self.call_text(args),
        }
    }

    /// Evaluates a binary predicate for `ANY` or `ALL` elements of an array.
    fn quantify(self, value: &Value, array: &Value, all: bool) -> Result<Value, DbError> {
        let mut is_unknown = array.is_null();
        for item in items(array) {
            match self.call(&[value, item])?.as_bool() {
                Some(found) if found != all => return Ok(Value::Bool(found)),
                found => is_unknown |= found.is_none(),
            }
        }
        Ok(if is_unknown {
            Value::Null
        } else {
            Value::Bool(all)
        })
    }

    /// Estimates the memory that a call needs, in bytes, or fails as the server does if the result
    /// would be too large. JSON functions reserve their trees themselves.
    fn working_memory(self, args: &[&Value]) -> Result<usize, DbError> {
        use Function as F;
        let length = |at: usize| args.get(at).and_then(|a| a.as_str()).map_or(0, str::len);
        let count = |at: usize| usize::try_from(int(args[at])).unwrap_or(0);
        let extra = match self {
            F::Arithmetic(..)
            | F::ArrayLength
            | F::ArrayUpper
            | F::ArrayDimensions
            | F::Cardinality
            | F::ArrayElement
            | F::OctetLength
            | F::ByteLength => return Ok(0),
            F::Repeat => text::checked_length(length(0).saturating_mul(count(1)))?,
            F::Pad(_) if args.len() == 3 && length(2) == 0 => 0,
            // The server allocates four bytes for each character.
            F::Pad(_) => {
                text::checked_length(count(1).saturating_mul(4))? / 4 * length(2).clamp(1, 4)
            }
            F::Replace if length(2) > length(1) => {
                string(args[0]).matches(string(args[1])).count() * length(2)
            }
            F::ConcatWs => args.len() * length(0),
            F::ArrayToString(_) => {
                items(args[0]).len() * (length(1) + length(2) + size_of::<Value>())
            }
            F::StringToArray | F::SplitPart => {
                let pieces = match (args[0].as_str(), args[1].as_str()) {
                    (Some(text), Some(separator)) => text.matches(separator).count(),
                    _ => length(0),
                };
                pieces * size_of::<Value>()
            }
            _ => 0,
        };
        // A result is built and then copied into a shared value.
        let arguments: usize = args.iter().map(|a| interrupt::size_of_value(a)).sum();
        Ok(arguments.saturating_add(extra).saturating_mul(2))
    }

    fn call_text(self, args: &[&Value]) -> Result<Value, DbError> {
        use Function as F;
        Ok(match self {
            F::Concat => {
                let a = string(args[0]);
                let b = string(args[1]);
                Value::text([a, b].concat())
            }
            F::ConcatAll => Value::text(join_non_null("", args)),
            F::ConcatWs => match args[0] {
                Value::Null => Value::Null,
                separator => Value::text(join_non_null(string(separator), &args[1..])),
            },
            F::Lower => crate::plan::types::citext::lower(args[0]),
            F::Upper => Value::text(text::upper(string(args[0]))),
            F::InitCap => Value::text(text::init_cap(string(args[0]))),
            F::Length => Value::Int(string(args[0]).chars().count() as i64),
            F::OctetLength => Value::Int(string(args[0]).len() as i64),
            F::ByteLength => Value::Int(bytes(args[0]).len() as i64),
            F::Substring => {
                let count = args.get(2).map(|n| int(n));
                Value::text(text::substring(string(args[0]), int(args[1]), count)?)
            }
            F::Overlay => {
                let start = int(args[2]);
                let count = args.get(3).map(|n| int(n));
                if let Value::Bytes(whole) = args[0] {
                    Value::Bytes(text::overlay(whole, bytes(args[1]), start, count)?.into())
                } else {
                    let whole = Vec::from_iter(string(args[0]).chars());
                    let part = Vec::from_iter(string(args[1]).chars());
                    Value::text(String::from_iter(text::overlay(
                        &whole, &part, start, count,
                    )?))
                }
            }
            F::LeftPart => Value::text(text::left(string(args[0]), int(args[1]))),
            F::RightPart => Value::text(text::right(string(args[0]), int(args[1]))),
            F::Pad(end) => {
                let fill = args.get(2).map_or(" ", |f| string(f));
                Value::text(text::pad(string(args[0]), int(args[1]), fill, end))
            }
            F::Trim(end) => {
                let set = args.get(1).map_or(" ", |s| string(s));
                Value::text(text::trim(string(args[0]), set, end))
            }
            F::Replace => {
                let from = string(args[1]);
                let to = string(args[2]);
                if from.is_empty() {
                    args[0].clone()
                } else {
                    Value::text(string(args[0]).replace(from, to))
                }
            }
            F::Translate => Value::text(text::translate(
                string(args[0]),
                string(args[1]),
                string(args[2]),
            )),
            F::Position => {
                let whole = string(args[0]);
                let part = string(args[1]);
                let at = whole.find(part);
                Value::Int(at.map_or(0, |i| whole[..i].chars().count() as i64 + 1))
            }
            F::SplitPart => Value::text(text::split_part(
                string(args[0]),
                string(args[1]),
                int(args[2]),
            )?),
            F::Repeat => {
                let times = usize::try_from(int(args[1])).unwrap_or(0);
                Value::text(string(args[0]).repeat(times))
            }
            F::Reverse => Value::text(string(args[0]).chars().rev().collect::<String>()),
            F::StartsWith => Value::Bool(string(args[0]).starts_with(string(args[1]))),
            F::Ascii => Value::Int(
                string(args[0])
                    .chars()
                    .next()
                    .map_or(0, |c| i64::from(c as u32)),
            ),
            F::Character => Value::text(text::character(int(args[0]))?),
            F::Md5 => Value::text(hash::md5(string(args[0]).as_bytes())),
            F::Md5Bytes => Value::text(hash::md5(bytes(args[0]))),
            F::Sha(bits) => Value::Bytes(hash::sha(bits, bytes(args[0])).into()),
            F::GetBit => Value::Int(bits::bit_at(string(args[0]), int(args[1]))?),
            F::BitString(op) => {
                let a = string(args[0]);
                let b = || string(args[1]);
                Value::text(match op {
                    BitOp::And => bits::combine(a, b(), "AND", |a, b| a && b)?,
                    BitOp::Or => bits::combine(a, b(), "OR", |a, b| a || b)?,
                    BitOp::Xor => bits::combine(a, b(), "XOR", |a, b| a != b)?,
                    BitOp::Left => bits::shift(a, int(args[1])),
                    BitOp::Right => bits::shift(a, -int(args[1])),
                })
            }
            F::ToHex(Type::Int4) => Value::text(format!("{:x}", int(args[0]) as i32)),
            F::ToHex(_) => Value::text(format!("{:x}", int(args[0]))),
            F::ConvertFrom => Value::text(text::convert_from(bytes(args[0]), string(args[1]))?),
            F::QuoteLiteral => Value::text(text::quote_literal(string(args[0]))),
            F::QuoteIdent => Value::text(crate::plan::qualified::quote_identifier(string(args[0]))),
            F::Format => text::format(args)?,
            F::Like(fold) => {
                let escape = args.get(2).map_or("\\", |e| string(e));
                Value::Bool(text::like(string(args[0]), string(args[1]), escape, fold)?)
            }
            F::Output(ty) => Value::text(output::checked_text(args[0], ty)?),
            F::HashText => Value::Int(i64::from(hash::hash_text(string(args[0]).as_bytes()))),
            F::HashTextExtended => Value::Int(hash::hash_text_extended(
                string(args[0]).as_bytes(),
                int(args[1]),
            )),
            F::Encode => Value::text(text::encode(bytes(args[0]), string(args[1]))?),
            F::Decode => Value::Bytes(text::decode(string(args[0]), string(args[1]))?.into()),
            F::GetByte => {
                let data = bytes(args[0]);
                Value::Int(data[text::byte_index(data, int(args[1]))?].into())
            }
            F::SetByte => {
                let mut data = bytes(args[0]).to_vec();
                let at = text::byte_index(&data, int(args[1]))?;
                data[at] = int(args[2]).to_le_bytes()[0];
                Value::Bytes(data.into())
            }
            F::UuidSend => {
                Value::Bytes(text::decode(&string(args[0]).replace('-', ""), "hex")?.into())
            }
            F::BytesConcat => Value::Bytes([bytes(args[0]), bytes(args[1])].concat().into()),
            F::MakeRange(element) => {
                let bounds = args.get(2).map_or("[)", |b| string(b));
                Value::text(range::make(args[0], args[1], bounds, element)?)
            }
            F::RangeOverlaps(element) => {
                Value::Bool(range::overlap(string(args[0]), string(args[1]), element))
            }
            F::RangeContains(element) => {
                Value::Bool(range::contains(string(args[0]), string(args[1]), element))
            }
            F::RangeContainsValue(element) => {
                Value::Bool(range::contains_value(string(args[0]), args[1], element))
            }
            F::RangeBound(upper, element) => range::bound(string(args[0]), upper, element),
            F::RangeIsUnbounded(true) => Value::Bool(string(args[0]).ends_with(",)")),
            F::RangeIsUnbounded(false) => Value::Bool(string(args[0]).starts_with("(,")),
            F::RangeIsInclusive(true) => Value::Bool(string(args[0]).ends_with(']')),
            F::RangeIsInclusive(false) => Value::Bool(string(args[0]).starts_with('[')),
            F::RangeIsEmpty => Value::Bool(string(args[0]) == "empty"),
            F::ConvertTo => Value::Bytes(string(args[0]).as_bytes().into()),
            F::NumNulls(nulls) => {
                let count = args.iter().filter(|a| a.is_null() == nulls).count();
                Value::Int(count as i64)
            }
            other => panic!("{other:?} is not a text function"),
        })
    }

    fn call_array(self, args: &[&Value]) -> Result<Value, DbError> {
        use Function as F;
        let is_same = |a: &Value, b: &Value, array: Type| {
            let element = match array {
                Type::Array(element) => *element,
                other => other,
            };
            let [a, b] =
                [a, b].map(|value| crate::plan::types::key::normalize(value.clone(), element));
            is_not_distinct(&a, &b, &Comparison::Plain)
        };
        let of = |list: Vec<Value>| Value::Array(Arc::from(list));
        Ok(match self {
            F::ArrayLength | F::ArrayUpper => {
                let list = items(args[0]);
                if list.is_empty() || int(args[1]) != 1 {
                    Value::Null
                } else {
                    Value::Int(list.len() as i64)
                }
            }
            // An empty array has no dimensions, and arrays with several are not modeled.
            F::ArrayDimensions if items(args[0]).is_empty() => Value::Null,
            F::ArrayDimensions => Value::Int(1),
            F::Cardinality => Value::Int(items(args[0]).len() as i64),
            F::ArrayAppend => {
                let mut list = items(args[0]).to_vec();
                list.push(args[1].clone());
                of(list)
            }
            F::ArrayPrepend => {
                let mut list = vec![args[0].clone()];
                list.extend_from_slice(items(args[1]));
                of(list)
            }
            F::ArrayConcat => match (args[0], args[1]) {
                (Value::Null, other) | (other, Value::Null) => other.clone(),
                (a, b) => of([items(a), items(b)].concat()),
            },
            F::ArrayPosition(ty) => match args[0] {
                Value::Null => Value::Null,
                list => items(list)
                    .iter()
                    .position(|v| is_same(v, args[1], ty))
                    .map_or(Value::Null, |i| Value::Int(i as i64 + 1)),
            },
            F::ArrayRemove(ty) => match args[0] {
                Value::Null => Value::Null,
                list => of(items(list)
                    .iter()
                    .filter(|v| !is_same(v, args[1], ty))
                    .cloned()
                    .collect()),
            },
            F::ArrayContains(ty) => {
                let list = items(args[0]);
                Value::Bool(items(args[1]).iter().all(|v| {
                    !v.is_null()
                        && interrupt::may_continue(size_of_val(list))
                        && list.iter().any(|w| is_same(v, w, ty))
                }))
            }
            F::ArrayOverlaps(ty) => {
                let list = items(args[0]);
                Value::Bool(items(args[1]).iter().any(|v| {
                    !v.is_null()
                        && interrupt::may_continue(size_of_val(list))
                        && list.iter().any(|w| is_same(v, w, ty))
                }))
            }
            F::ArraySlice => {
                let items = items(args[0]);
                let end = |n: i64| n.clamp(0, items.len() as i64) as usize;
                let from = end(int(args[1]) - 1);
                let to = end(int(args[2]));
                Value::Array(items.get(from..to).unwrap_or_default().into())
            }
            F::ArrayElement => usize::try_from(int(args[1]) - 1)
                .ok()
                .and_then(|i| items(args[0]).get(i))
                .cloned()
                .unwrap_or(Value::Null),
            F::ArrayToString(element) => {
                if args[0].is_null() || args[1].is_null() {
                    return Ok(Value::Null);
                }
                let null = args.get(2).and_then(|n| n.as_str());
                let parts: Vec<String> = items(args[0])
                    .iter()
                    .filter_map(|v| match v {
                        Value::Null => null.map(str::to_owned),
                        v => Some(output::text(v, element)),
                    })
                    .collect();
                Value::text(parts.join(string(args[1])))
            }
            F::StringToArray => match (args[0], args[1]) {
                (Value::Null, _) => Value::Null,
                (s, Value::Null) => of(string(s)
                    .chars()
                    .map(|c| Value::text(c.to_string()))
                    .collect()),
                (s, _) if string(s).is_empty() => of(Vec::new()),
                (s, separator) if string(separator).is_empty() => of(vec![s.clone()]),
                (s, separator) => of(string(s)
                    .split(string(separator))
                    .map(Value::text)
                    .collect()),
            },
            other => panic!("{other:?} is not an array function"),
        })
    }
}

fn join_non_null(separator: &str, args: &[&Value]) -> String {
    let parts: Vec<&str> = args.iter().filter_map(|a| a.as_str()).collect();
    parts.join(separator)
}
