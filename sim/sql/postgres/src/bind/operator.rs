//! The built-in operators, and PostgreSQL's rules for resolving overloads (manual, "Operator Type
//! Resolution" and "Function Type Resolution").

use rowlock_model::{DbError, Value};

use super::{Binder, Typed, error, unsupported};
use crate::plan::expr::function::{Arithmetic, BitOp};
use crate::plan::expr::{Compare, Expr, Function, HostFunction};
use crate::plan::routine::RoutineId;
use crate::plan::types::coerce::{Category, Context, can_coerce, category, is_preferred};
use crate::plan::types::{Type, citext};
use crate::plan::unmodeled::ObjectKind;

/// How a resolved operator or function is implemented.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Implementation {
    /// A comparison.
    Compare(Compare),
    /// A pure function.
    Pure(Function),
    /// A pure function with its arguments swapped.
    Swapped(Function),
    /// `LIKE`, with flags for case insensitivity and negation.
    Like(bool, bool),
    /// `~`, with flags for case insensitivity and negation.
    RegexpMatch(bool, bool),
    /// A stateful function.
    Host(HostFunction),
    /// A function without arguments that always returns this UUID.
    ConstantUuid(&'static str),
    /// A user-defined function.
    Routine(RoutineId),
    /// A function that exists on the server but is not modeled.
    Unsupported,
}

/// One overload of an operator or function.
#[derive(Clone, Debug)]
pub(super) struct Candidate {
    pub(super) args: Vec<Type>,
    pub(super) result: Type,
    pub(super) implementation: Implementation,
}

/// Creates a candidate.
pub(super) fn candidate(args: &[Type], result: Type, build: Implementation) -> Candidate {
    Candidate {
        args: args.to_vec(),
        result,
        implementation: build,
    }
}

/// The types that have comparison operators with themselves.
const COMPARABLE: [Type; 23] = [
    Type::Inet,
    Type::MacAddr,
    Type::Bool,
    Type::Int2,
    Type::Int4,
    Type::Int8,
    Type::Float4,
    Type::Float8,
    Type::Numeric,
    Type::Text,
    Type::Char,
    Type::Name,
    Type::Bytea,
    Type::Date,
    Type::Time,
    Type::Timestamp,
    Type::TimestampTz,
    Type::Interval,
    Type::Uuid,
    Type::Oid,
    Type::Xid8,
    Type::Tid,
    Type::Jsonb,
];

/// `text[]`.
const TEXT_ARRAY: Type = Type::Array(&Type::Text);

const INTEGERS: [Type; 3] = [Type::Int2, Type::Int4, Type::Int8];
const FLOATS: [Type; 2] = [Type::Float4, Type::Float8];

/// Returns the comparison that an operator symbol denotes.
pub(super) fn parse_comparison(symbol: &str) -> Option<Compare> {
    Some(match symbol {
        "=" => Compare::Eq,
        "<>" => Compare::Ne,
        "<" => Compare::Lt,
        "<=" => Compare::Le,
        ">" => Compare::Gt,
        ">=" => Compare::Ge,
        _ => return None,
    })
}

fn comparisons(op: Compare) -> Vec<Candidate> {
    let build = Implementation::Compare(op);
    let mut list: Vec<Candidate> = COMPARABLE
        .iter()
        .map(|t| candidate(&[*t, *t], Type::Bool, build))
        .collect();
    for group in [&INTEGERS[..], &FLOATS[..]] {
        for a in group {
            for b in group.iter().filter(|b| *b != a) {
                list.push(candidate(&[*a, *b], Type::Bool, build));
            }
        }
    }
    list.push(candidate(&[Type::InternalChar; 2], Type::Bool, build));
    // The server needs no cast for a `cidr`, which would keep an index on it from being used.
    list.push(candidate(&[Type::Cidr, Type::Inet], Type::Bool, build));
    list.push(candidate(&[Type::Name, Type::Text], Type::Bool, build));
    list.push(candidate(&[Type::Text, Type::Name], Type::Bool, build));
    if matches!(op, Compare::Eq | Compare::Ne) {
        list.push(candidate(&[Type::Xid, Type::Xid], Type::Bool, build));
        list.push(candidate(&[Type::Xid, Type::Int4], Type::Bool, build));
    }
    list
}

fn arithmetic(op: Arithmetic) -> Vec<Candidate> {
    use Type::{
        Date, Float4, Float8, Int2, Int4, Int8, Interval, Numeric, Time, Timestamp, TimestampTz,
    };
    let pure = |f| Implementation::Pure(f);
    let number = |a: Type, b: Type, result: Type| {
        candidate(&[a, b], result, pure(Function::Arithmetic(op, result)))
    };
    let mut list = vec![
        number(Int2, Int2, Int2),
        number(Int4, Int4, Int4),
        number(Int8, Int8, Int8),
        number(Numeric, Numeric, Numeric),
    ];
    if op == Arithmetic::Modulo {
        return list;
    }
    for (a, b, result) in [
        (Int2, Int4, Int4),
        (Int4, Int2, Int4),
        (Int2, Int8, Int8),
        (Int8, Int2, Int8),
        (Int4, Int8, Int8),
        (Int8, Int4, Int8),
        (Float4, Float4, Float4),
        (Float8, Float8, Float8),
        (Float4, Float8, Float8),
        (Float8, Float4, Float8),
    ] {
        list.push(number(a, b, result));
    }
    let mut add =
        |a: Type, b: Type, result: Type, build| list.push(candidate(&[a, b], result, build));
    match op {
        Arithmetic::Add => {
            for t in [Timestamp, TimestampTz] {
                add(t, Interval, t, pure(Function::TimestampPlusInterval));
                add(
                    Interval,
                    t,
                    t,
                    Implementation::Swapped(Function::TimestampPlusInterval),
                );
            }
            add(
                Interval,
                Interval,
                Interval,
                pure(Function::IntervalArithmetic(op)),
            );
            add(Date, Int4, Date, pure(Function::DatePlusDays));
            add(
                Int4,
                Date,
                Date,
                Implementation::Swapped(Function::DatePlusDays),
            );
            add(
                Date,
                Interval,
                Timestamp,
                pure(Function::TimestampPlusInterval),
            );
            add(
                Interval,
                Date,
                Timestamp,
                Implementation::Swapped(Function::TimestampPlusInterval),
            );
            add(Date, Time, Timestamp, pure(Function::DatePlusTime));
            add(
                Time,
                Date,
                Timestamp,
                Implementation::Swapped(Function::DatePlusTime),
            );
            add(Time, Interval, Time, pure(Function::TimePlusInterval));
            add(
                Interval,
                Time,
                Time,
                Implementation::Swapped(Function::TimePlusInterval),
            );
        }
        Arithmetic::Subtract => {
            for t in [Timestamp, TimestampTz] {
                add(t, Interval, t, pure(Function::TimestampMinusInterval));
                add(t, t, Interval, pure(Function::TimestampMinusTimestamp));
            }
            add(
                Interval,
                Interval,
                Interval,
                pure(Function::IntervalArithmetic(op)),
            );
            add(Date, Int4, Date, pure(Function::DateMinusDays));
            add(Date, Date, Int4, pure(Function::DateMinusDate));
            add(
                Date,
                Interval,
                Timestamp,
                pure(Function::TimestampMinusInterval),
            );
            add(Time, Interval, Time, pure(Function::TimeMinusInterval));
            add(Time, Time, Interval, pure(Function::TimeMinusTime));
        }
        Arithmetic::Multiply => {
            add(Interval, Float8, Interval, pure(Function::IntervalTimes));
            add(
                Float8,
                Interval,
                Interval,
                Implementation::Swapped(Function::IntervalTimes),
            );
        }
        Arithmetic::Divide => add(Interval, Float8, Interval, pure(Function::IntervalDivide)),
        Arithmetic::Modulo => {}
    }
    list
}

fn bit_operators(op: BitOp) -> Vec<Candidate> {
    let shift = matches!(op, BitOp::Left | BitOp::Right);
    INTEGERS
        .iter()
        .map(|t| {
            let right = if shift { Type::Int4 } else { *t };
            candidate(
                &[*t, right],
                *t,
                Implementation::Pure(Function::Bits(op, *t)),
            )
        })
        .chain(std::iter::once({
            let right = if shift { Type::Int4 } else { Type::Bit };
            let function = Function::BitString(op);
            candidate(
                &[Type::Bit, right],
                Type::Bit,
                Implementation::Pure(function),
            )
        }))
        .collect()
}

/// Resolves an operator on ranges with the given element type.
fn range_operator(symbol: &str, element: &'static Type, pair: [Type; 2]) -> Option<Candidate> {
    let range = Type::Range(element);
    let is_range = pair.map(|ty| ty == range || ty == Type::Unknown);
    let (args, build) = match (symbol, is_range) {
        ("=" | "<>", [true, true]) => (
            [range, range],
            Implementation::Compare(parse_comparison(symbol)?),
        ),
        ("&&", [true, true]) => {
            let function = Function::RangeOverlaps(*element);
            ([range, range], Implementation::Pure(function))
        }
        ("@>", [true, true]) => {
            let function = Function::RangeContains(*element);
            ([range, range], Implementation::Pure(function))
        }
        ("<@", [true, true]) => {
            let function = Function::RangeContains(*element);
            ([range, range], Implementation::Swapped(function))
        }
        ("@>", [true, false]) => {
            let function = Function::RangeContainsValue(*element);
            ([range, *element], Implementation::Pure(function))
        }
        ("<@", [false, true]) => {
            let function = Function::RangeContainsValue(*element);
            ([*element, range], Implementation::Swapped(function))
        }
        _ => return None,
    };
    Some(candidate(&args, Type::Bool, build))
}

/// Returns the non-polymorphic overloads of a binary operator.
fn binary_operators(symbol: &str) -> Vec<Candidate> {
    use Type::{Bytea, Char, Float8, Int4, Json, Jsonb, Name, Text};
    if let Some(op) = parse_comparison(symbol) {
        return comparisons(op);
    }
    let one =
        |args: &[Type], result, function| candidate(args, result, Implementation::Pure(function));
    match symbol {
        "+" => arithmetic(Arithmetic::Add),
        "-" => {
            let mut list = arithmetic(Arithmetic::Subtract);
            list.push(one(&[Jsonb, Text], Jsonb, Function::JsonbDeleteKeys));
            list.push(one(&[Jsonb, TEXT_ARRAY], Jsonb, Function::JsonbDeleteKeys));
            list.push(one(&[Jsonb, Int4], Jsonb, Function::JsonbDeleteElement));
            list
        }
        "*" => arithmetic(Arithmetic::Multiply),
        "/" => arithmetic(Arithmetic::Divide),
        "%" => arithmetic(Arithmetic::Modulo),
        "^" => vec![
            one(&[Float8, Float8], Float8, Function::Power),
            candidate(
                &[Type::Numeric, Type::Numeric],
                Type::Numeric,
                Implementation::Unsupported,
            ),
        ],
        "&" => bit_operators(BitOp::And),
        "|" => bit_operators(BitOp::Or),
        "#" => bit_operators(BitOp::Xor),
        "<<" => bit_operators(BitOp::Left),
        ">>" => bit_operators(BitOp::Right),
        "||" => vec![
            one(&[Text, Text], Text, Function::Concat),
            one(&[Bytea, Bytea], Bytea, Function::BytesConcat),
            one(&[Jsonb, Jsonb], Jsonb, Function::JsonbConcat),
        ],
        "~~" | "!~~" | "~~*" | "!~~*" => {
            let build = Implementation::Like(symbol.ends_with('*'), symbol.starts_with('!'));
            [Text, Char, Name]
                .iter()
                .map(|t| candidate(&[*t, Text], Type::Bool, build))
                .collect()
        }
        "^@" => vec![one(&[Text, Text], Type::Bool, Function::StartsWith)],
        "->" | "->>" => {
            let text = symbol == "->>";
            let mut list = Vec::new();
            for ty in [Json, Jsonb] {
                let result = if text { Text } else { ty };
                list.push(one(&[ty, Text], result, Function::JsonField(text, ty)));
                list.push(one(&[ty, Int4], result, Function::JsonElement(text, ty)));
            }
            list
        }
        "@>" => vec![one(&[Jsonb, Jsonb], Type::Bool, Function::JsonbContains)],
        "<@" => vec![candidate(
            &[Jsonb, Jsonb],
            Type::Bool,
            Implementation::Swapped(Function::JsonbContains),
        )],
        "?" => vec![one(&[Jsonb, Text], Type::Bool, Function::JsonbHasKey)],
        "?|" => vec![one(&[Jsonb, TEXT_ARRAY], Type::Bool, Function::JsonbHasAny)],
        "?&" => vec![one(&[Jsonb, TEXT_ARRAY], Type::Bool, Function::JsonbHasAll)],
        "#-" => vec![one(&[Jsonb, TEXT_ARRAY], Jsonb, Function::JsonbDeletePath)],
        "#>" | "#>>" => {
            let text = symbol == "#>>";
            [Json, Jsonb]
                .iter()
                .map(|ty| {
                    let result = if text { Text } else { *ty };
                    one(&[*ty, TEXT_ARRAY], result, Function::JsonPath(text, *ty))
                })
                .collect()
        }
        "~" | "~*" | "!~" | "!~*" => {
            let build = Implementation::RegexpMatch(symbol.ends_with('*'), symbol.starts_with('!'));
            [Text, Char, Name]
                .iter()
                .map(|t| candidate(&[*t, Text], Type::Bool, build))
                .collect()
        }
        _ => Vec::new(),
    }
}

/// Chooses the best candidate for the given argument types. Returns `Err(true)` if the call is
/// ambiguous and `Err(false)` if no candidate matches.
pub(super) fn resolve_overload(
    candidates: &[Candidate],
    types: &[Type],
) -> Result<Candidate, bool> {
    let exact = |required: &[Type]| candidates.iter().find(|c| c.args == required).cloned();
    if let Some(found) = exact(types) {
        return Ok(found);
    }
    // If exactly one operand is untyped, first assume that it has the type of the other.
    if let [a, b] = types
        && (*a == Type::Unknown) != (*b == Type::Unknown)
    {
        let known = if *a == Type::Unknown { *b } else { *a };
        if let Some(found) = exact(&[known, known]) {
            return Ok(found);
        }
    }
    let mut left: Vec<&Candidate> = candidates
        .iter()
        .filter(|c| {
            c.args.len() == types.len()
                && c.args
                    .iter()
                    .zip(types)
                    .all(|(expected, have)| can_coerce(*have, *expected, Context::Implicit))
        })
        .collect();
    let only = |left: &[&Candidate]| match left {
        [one] => Some((*one).clone()),
        _ => None,
    };
    if left.is_empty() {
        return Err(false);
    }
    if let Some(found) = only(&left) {
        return Ok(found);
    }
    keep_best(&mut left, |c| {
        count_matches(c, types, |expected, have| {
            have != Type::Unknown && expected == have
        })
    });
    if let Some(found) = only(&left) {
        return Ok(found);
    }
    keep_best(&mut left, |c| {
        count_matches(c, types, |expected, have| {
            have != Type::Unknown
                && (expected == have
                    || (is_preferred(expected) && category(expected) == category(have)))
        })
    });
    if let Some(found) = only(&left) {
        return Ok(found);
    }
    resolve_untyped(&mut left, types);
    if let Some(found) = only(&left) {
        return Ok(found);
    }
    // If all typed arguments have the same type, assume that the untyped ones have it too.
    let mut known = types.iter().filter(|t| **t != Type::Unknown);
    if let Some(first) = known.next()
        && known.all(|t| t == first)
    {
        let mut fitting = left.iter().filter(|c| {
            c.args
                .iter()
                .all(|expected| can_coerce(*first, *expected, Context::Implicit))
        });
        if let (Some(one), None) = (fitting.next(), fitting.next()) {
            return Ok((*one).clone());
        }
    }
    Err(true)
}

fn count_matches(c: &Candidate, types: &[Type], fits: impl Fn(Type, Type) -> bool) -> usize {
    c.args
        .iter()
        .zip(types)
        .filter(|(expected, have)| fits(**expected, **have))
        .count()
}

fn keep_best(left: &mut Vec<&Candidate>, score: impl Fn(&Candidate) -> usize) {
    let best = left.iter().map(|c| score(c)).max().unwrap_or(0);
    left.retain(|c| score(c) == best);
}

/// Narrows the candidates by their untyped arguments. Selects the string category if any candidate
/// accepts it at that position, or else the category on which all candidates agree, and then the
/// preferred type of that category.
fn resolve_untyped(left: &mut Vec<&Candidate>, types: &[Type]) {
    let mut required: Vec<Option<(Category, bool)>> = Vec::new();
    for (i, ty) in types.iter().enumerate() {
        if *ty != Type::Unknown {
            required.push(None);
            continue;
        }
        let categories: Vec<Category> = left.iter().map(|c| category(c.args[i])).collect();
        let chosen = if categories.contains(&Category::String) {
            Category::String
        } else if categories.windows(2).all(|w| w[0] == w[1]) {
            categories[0]
        } else {
            return;
        };
        let preferred = left
            .iter()
            .any(|c| category(c.args[i]) == chosen && is_preferred(c.args[i]));
        required.push(Some((chosen, preferred)));
    }
    let fitting: Vec<&Candidate> = left
        .iter()
        .filter(|c| {
            c.args
                .iter()
                .zip(&required)
                .all(|(arg, expected)| match expected {
                    None => true,
                    Some((chosen, preferred)) => {
                        category(*arg) == *chosen && (!preferred || is_preferred(*arg))
                    }
                })
        })
        .copied()
        .collect();
    if !fitting.is_empty() {
        *left = fitting;
    }
}

impl Binder<'_> {
    /// Resolves `left symbol right`, with the operator at byte offset `at`.
    pub(super) fn operator(
        &mut self,
        symbol: &str,
        left: Typed,
        right: Typed,
        at: usize,
    ) -> Result<Typed, DbError> {
        let mut typed = self.unfolded_operator(symbol, left, right, at)?;
        super::citext::fold_operands(&mut typed.expr);
        Ok(typed)
    }

    /// Like [`Self::operator`], but leaves the operands of a `citext` comparison unchanged.
    fn unfolded_operator(
        &mut self,
        symbol: &str,
        mut left: Typed,
        mut right: Typed,
        at: usize,
    ) -> Result<Typed, DbError> {
        self.resolve_param_type(&mut left);
        self.resolve_param_type(&mut right);
        let types = [left.ty, right.ty];
        let depend = |this: &Self, chosen: Option<&Candidate>| {
            this.depend_on_overloads(ObjectKind::Operator, (None, symbol), &types, chosen);
        };
        super::carried::reject(format_args!("the operator {symbol}"), types, at)?;
        if let Some(special) = self
            .polymorphic_operator(symbol, &left, &right, at)
            .transpose()
        {
            depend(self, None);
            return special;
        }
        let mut candidates = binary_operators(symbol);
        if [left.ty, right.ty]
            .iter()
            .any(|ty| category(*ty) == Category::Network)
        {
            candidates.extend(super::network::operator(symbol));
        }
        if left.ty == Type::Citext || right.ty == Type::Citext {
            candidates.extend(self.citext_operators(symbol, at)?);
        }
        let chosen = resolve_overload(&candidates, &types);
        depend(self, chosen.as_ref().ok());
        match chosen {
            Ok(chosen) => self.build_call(&chosen, vec![left, right], at),
            Err(ambiguous) => {
                let a = self.type_name(left.ty);
                let b = self.type_name(right.ty);
                if ambiguous {
                    return error(
                        "42725",
                        format!("operator is not unique: {a} {symbol} {b}"),
                        at,
                    );
                }
                if super::builtins::has_operator(symbol, [left.ty, right.ty]) {
                    return unsupported(format!("the operator {a} {symbol} {b}"), at);
                }
                error(
                    "42883",
                    format!("operator does not exist: {a} {symbol} {b}"),
                    at,
                )
            }
        }
    }

    /// Resolves operators on arrays, enums and ranges, and `||` of text with any type.
    fn polymorphic_operator(
        &mut self,
        symbol: &str,
        left: &Typed,
        right: &Typed,
        at: usize,
    ) -> Result<Option<Typed>, DbError> {
        let pair = [left.ty, right.ty];
        let array = pair.iter().find(|t| matches!(t, Type::Array(_))).copied();
        let enum_type = pair.iter().find(|t| matches!(t, Type::Enum(_))).copied();
        let both = |ty: Type, result, build| Candidate {
            args: vec![ty, ty],
            result,
            implementation: build,
        };
        let fits = |ty: Type| pair.iter().all(|t| *t == ty || *t == Type::Unknown);
        if let Some(op) = parse_comparison(symbol) {
            // A single object identifier is converted to its OID first, but an element or a field is not.
            let container = match left.ty {
                Type::Row(_) => Some(left.ty),
                _ => array.filter(|ty| fits(*ty)),
            };
            if let Some(ty) = container.filter(|_| !matches!(op, Compare::Eq | Compare::Ne)) {
                super::coerce::reject_order_by_oid(format_args!("the operator {symbol}"), ty, at)?;
            }
            if let [Type::Row(a), Type::Row(b)] = pair {
                return self
                    .compare_composites(op, (left, a), (right, b), at)
                    .map(Some);
            }
            // An `oidvector` is held as its text, which has a different order.
            let vector = Some(Type::Vector(&Type::Oid))
                .filter(|ty| pair.contains(ty) && matches!(op, Compare::Eq | Compare::Ne));
            for ty in array.into_iter().chain(enum_type).chain(vector) {
                if fits(ty) {
                    let chosen = both(ty, Type::Bool, Implementation::Compare(op));
                    return self
                        .build_call(&chosen, vec![left.clone(), right.clone()], at)
                        .map(Some);
                }
            }
        }
        let array_function = |ty| match symbol {
            "@>" => Some(Implementation::Pure(Function::ArrayContains(ty))),
            "<@" => Some(Implementation::Swapped(Function::ArrayContains(ty))),
            "&&" => Some(Implementation::Pure(Function::ArrayOverlaps(ty))),
            _ => None,
        };
        if let Some(ty) = array
            && let Some(build) = array_function(ty)
            && fits(ty)
        {
            if citext::is_caseless(ty) {
                return unsupported(format!("the operator {symbol} on citext[]"), at);
            }
            let chosen = both(ty, Type::Bool, build);
            return self
                .build_call(&chosen, vec![left.clone(), right.clone()], at)
                .map(Some);
        }
        if symbol == "||" {
            return self.concatenation(left, right, array, at);
        }
        let chosen = pair.iter().find_map(|ty| match ty {
            Type::Range(element) => range_operator(symbol, element, pair),
            _ => None,
        });
        match chosen {
            Some(chosen) => {
                let args = vec![left.clone(), right.clone()];
                self.build_call(&chosen, args, at).map(Some)
            }
            None => Ok(None),
        }
    }

    /// Resolves `||` for an array with an array or element, and for text with any non-array type.
    fn concatenation(
        &mut self,
        left: &Typed,
        right: &Typed,
        array: Option<Type>,
        at: usize,
    ) -> Result<Option<Typed>, DbError> {
        let args = || vec![left.clone(), right.clone()];
        if let Some(array) = array {
            let Type::Array(element) = array else {
                return Ok(None);
            };
            let is_array = |t: Type| t == array || t == Type::Unknown;
            let (types, function) = if is_array(left.ty) && is_array(right.ty) {
                ([array, array], Function::ArrayConcat)
            } else if left.ty == array {
                ([array, *element], Function::ArrayAppend)
            } else {
                ([*element, array], Function::ArrayPrepend)
            };
            let chosen = candidate(&types, array, Implementation::Pure(function));
            return self.build_call(&chosen, args(), at).map(Some);
        }
        let string = |t: Type| category(t) == Category::String;
        let other = |t: Type| !string(t) && t != Type::Unknown;
        let has_own_operator = |t: Type| matches!(t, Type::Bytea | Type::Jsonb);
        if has_own_operator(left.ty) && has_own_operator(right.ty) {
            return Ok(None);
        }
        let mixed = (string(left.ty) && other(right.ty))
            || (other(left.ty) && string(right.ty))
            || (left.ty == Type::Unknown && other(right.ty) && !has_own_operator(right.ty))
            || (other(left.ty) && !has_own_operator(left.ty) && right.ty == Type::Unknown);
        if !mixed {
            return Ok(None);
        }
        let mut texts = Vec::with_capacity(2);
        for typed in args() {
            let ty = typed.ty;
            let offset = typed.at;
            match self.coerce(typed, Type::Text, Context::Explicit)? {
                Some(text) => texts.push(text.expr),
                None => return unsupported(format!("{} as text", ty.name()), offset),
            }
        }
        Ok(Some(Typed::new(
            Expr::Call {
                function: Function::Concat,
                args: texts,
            },
            Type::Text,
            at,
        )))
    }

    /// Coerces the arguments and builds the expression for the chosen candidate.
    pub(super) fn build_call(
        &mut self,
        chosen: &Candidate,
        args: Vec<Typed>,
        at: usize,
    ) -> Result<Typed, DbError> {
        let mut exprs = Vec::with_capacity(args.len());
        for (arg, ty) in args.into_iter().zip(&chosen.args) {
            let offset = arg.at;
            match self.coerce(arg, *ty, Context::Implicit)? {
                Some(typed) => exprs.push(typed.expr),
                None => return unsupported(format!("a conversion to {}", ty.name()), offset),
            }
        }
        self.call_arg_types.clone_from(&chosen.args);
        let expr = match chosen.implementation {
            Implementation::Compare(op) => {
                let by = self.comparison(chosen.args[0]);
                let right = exprs.pop().unwrap_or(Expr::Param(0));
                let left = exprs.pop().unwrap_or(Expr::Param(0));
                Expr::Compare {
                    op,
                    by,
                    sides: Box::new((left, right)),
                }
            }
            Implementation::Pure(function) => Expr::Call {
                function,
                args: exprs,
            },
            Implementation::Swapped(function) => {
                exprs.reverse();
                Expr::Call {
                    function,
                    args: exprs,
                }
            }
            Implementation::Like(ignore_case, negated) => {
                let like = Expr::Call {
                    function: Function::Like(ignore_case),
                    args: exprs,
                };
                if negated {
                    Expr::Not(Box::new(like))
                } else {
                    like
                }
            }
            Implementation::RegexpMatch(ignore_case, negated) => {
                let matches = Expr::Call {
                    function: Function::RegexpMatch { ignore_case },
                    args: exprs,
                };
                if negated {
                    Expr::Not(Box::new(matches))
                } else {
                    matches
                }
            }
            Implementation::Host(function) => Expr::Host {
                function,
                args: exprs,
            },
            Implementation::ConstantUuid(uuid) => Expr::Const(Value::text(uuid)),
            Implementation::Routine(id) => {
                let (routine, types, args) = self.routine_call(id, &chosen.args, exprs, at)?;
                if matches!(routine.returns, crate::plan::routine::Returns::Rows(_)) {
                    return unsupported("a set-returning function inside an expression", at);
                }
                if routine.returns_any_record {
                    return unsupported(super::routine::ANY_RECORD, at);
                }
                Expr::Routine {
                    routine,
                    types: types.into(),
                    args,
                }
            }
            Implementation::Unsupported => {
                return unsupported("this function with these argument types", at);
            }
        };
        Ok(Typed::new(expr, chosen.result, at))
    }

    /// Resolves a comparison for constructs that imply one (`IN`, `CASE`, `NULLIF`).
    ///
    /// # Errors
    /// Returns 42883 if the operator does not exist.
    pub(super) fn compare(
        &mut self,
        op: Compare,
        left: Typed,
        right: Typed,
        at: usize,
    ) -> Result<(crate::plan::expr::Comparison, Expr, Expr), DbError> {
        let typed = self.unfolded_operator(op.symbol(), left, right, at)?;
        match typed.expr {
            Expr::Compare { by, sides, .. } => {
                let (left, right) = *sides;
                Ok((by, left, right))
            }
            _ => unsupported("this comparison", at),
        }
    }
}
