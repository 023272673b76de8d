//! The signatures of the modeled built-in functions, by name.

use Type::{
    Bool, Bytea, Date, Float4, Float8, Int2, Int4, Int8, Interval, Json, Jsonb, Name, Numeric,
    RegClass, Text, Time, Timestamp, TimestampTz, Uuid, Void, Xid8,
};

use super::operator::{Candidate, Implementation, candidate};
use crate::plan::expr::function::{Arithmetic, Rounding, Side};
use crate::plan::expr::{Function, HostFunction};
use crate::plan::types::extension::CatalogType;
use crate::plan::types::{Type, range};

/// `text[]`.
const TEXT_ARRAY: Type = Type::Array(&Type::Text);

/// Returns the overloads of a function name, or an empty list if the name is unknown.
pub(super) fn candidates(name: &str) -> Vec<Candidate> {
    let mut list = text_functions(name);
    list.extend(range_functions(name));
    list.extend(super::network::functions(name));
    list.extend(super::system::candidates(name));
    if !list.is_empty() {
        return list;
    }
    let list = numeric_functions(name);
    if !list.is_empty() {
        return list;
    }
    let list = datetime_functions(name);
    if !list.is_empty() {
        return list;
    }
    stateful_functions(name)
}

/// Returns the modeled overloads that were added after PostgreSQL 15.
pub(super) fn newer_candidates(name: &str) -> Vec<Candidate> {
    match name {
        "uuidv4" => vec![host(&[], Uuid, HostFunction::RandomUuid)],
        "uuidv7" => vec![host(&[], Uuid, HostFunction::TimeOrderedUuid)],
        _ => Vec::new(),
    }
}

/// Returns the extension that provides a modeled function, and the signatures of that function.
pub(super) fn of_extension(name: &str) -> Option<(&'static str, Vec<Candidate>)> {
    let random = || host(&[], Uuid, HostFunction::RandomUuid);
    let constant = |uuid| candidate(&[], Uuid, Implementation::ConstantUuid(uuid));
    let function = match name {
        "gen_random_uuid" => return Some(("pgcrypto", vec![random()])),
        "gen_random_bytes" => {
            let function = host(&[Int4], Bytea, HostFunction::RandomBytes);
            return Some(("pgcrypto", vec![function]));
        }
        "hstore" => {
            let result = Type::Carried(CatalogType::named(name)?);
            let overloads =
                [Text, TEXT_ARRAY].map(|ty| pure(&[ty, ty], result, Function::MakeHstore));
            return Some(("hstore", overloads.into()));
        }
        "uuid_generate_v4" => random(),
        "uuid_nil" => constant("00000000-0000-0000-0000-000000000000"),
        "uuid_ns_dns" => constant("6ba7b810-9dad-11d1-80b4-00c04fd430c8"),
        "uuid_ns_url" => constant("6ba7b811-9dad-11d1-80b4-00c04fd430c8"),
        "uuid_ns_oid" => constant("6ba7b812-9dad-11d1-80b4-00c04fd430c8"),
        "uuid_ns_x500" => constant("6ba7b814-9dad-11d1-80b4-00c04fd430c8"),
        _ => return None,
    };
    Some(("uuid-ossp", vec![function]))
}

fn pure(args: &[Type], result: Type, function: Function) -> Candidate {
    candidate(args, result, Implementation::Pure(function))
}

fn host(args: &[Type], result: Type, function: HostFunction) -> Candidate {
    candidate(args, result, Implementation::Host(function))
}

fn text_functions(name: &str) -> Vec<Candidate> {
    use Function as F;
    match name {
        "lower" => vec![pure(&[Text], Text, F::Lower)],
        "upper" => vec![pure(&[Text], Text, F::Upper)],
        "initcap" => vec![pure(&[Text], Text, F::InitCap)],
        "length" => vec![
            pure(&[Text], Int4, F::Length),
            pure(&[Bytea], Int4, F::ByteLength),
        ],
        "char_length" | "character_length" => vec![pure(&[Text], Int4, F::Length)],
        "octet_length" => vec![
            pure(&[Text], Int4, F::OctetLength),
            pure(&[Type::Char], Int4, F::OctetLength),
            pure(&[Bytea], Int4, F::ByteLength),
        ],
        "substring" => vec![
            pure(&[Text, Int4], Text, F::Substring),
            pure(&[Text, Int4, Int4], Text, F::Substring),
            pure(&[Text, Text], Text, F::RegexpSubstring),
        ],
        "substr" => vec![
            pure(&[Text, Int4], Text, F::Substring),
            pure(&[Text, Int4, Int4], Text, F::Substring),
        ],
        "overlay" => [Text, Bytea, Type::Bit]
            .into_iter()
            .flat_map(|t| {
                [
                    pure(&[t, t, Int4], t, F::Overlay),
                    pure(&[t, t, Int4, Int4], t, F::Overlay),
                ]
            })
            .collect(),
        "left" => vec![pure(&[Text, Int4], Text, F::LeftPart)],
        "right" => vec![pure(&[Text, Int4], Text, F::RightPart)],
        "lpad" | "rpad" => {
            let end = if name == "lpad" {
                Side::Start
            } else {
                Side::End
            };
            vec![
                pure(&[Text, Int4], Text, F::Pad(end)),
                pure(&[Text, Int4, Text], Text, F::Pad(end)),
            ]
        }
        "btrim" | "ltrim" | "rtrim" => {
            let end = match name {
                "btrim" => Side::Both,
                "ltrim" => Side::Start,
                _ => Side::End,
            };
            vec![
                pure(&[Text], Text, F::Trim(end)),
                pure(&[Text, Text], Text, F::Trim(end)),
            ]
        }
        "replace" => vec![pure(&[Text, Text, Text], Text, F::Replace)],
        "translate" => vec![pure(&[Text, Text, Text], Text, F::Translate)],
        "strpos" | "position" => vec![pure(&[Text, Text], Int4, F::Position)],
        "split_part" => vec![pure(&[Text, Text, Int4], Text, F::SplitPart)],
        "repeat" => vec![pure(&[Text, Int4], Text, F::Repeat)],
        "reverse" => vec![pure(&[Text], Text, F::Reverse)],
        "starts_with" => vec![pure(&[Text, Text], Bool, F::StartsWith)],
        "ascii" => vec![pure(&[Text], Int4, F::Ascii)],
        "chr" => vec![pure(&[Int4], Text, F::Character)],
        "get_bit" => vec![pure(&[Type::Bit, Int4], Int4, F::GetBit)],
        "sha224" | "sha256" | "sha384" | "sha512" => {
            let bits = name[3..].parse().unwrap_or(256);
            vec![pure(&[Bytea], Bytea, F::Sha(bits))]
        }
        "regexp_replace" => vec![
            pure(&[Text, Text, Text], Text, F::RegexpReplace),
            pure(&[Text, Text, Text, Text], Text, F::RegexpReplace),
        ],
        "md5" => vec![
            pure(&[Text], Text, F::Md5),
            pure(&[Bytea], Text, F::Md5Bytes),
        ],
        "to_hex" => [Int4, Int8].map(|t| pure(&[t], Text, F::ToHex(t))).into(),
        "regexp_match" => vec![
            pure(&[Text, Text], TEXT_ARRAY, F::RegexpCaptures),
            pure(&[Text, Text, Text], TEXT_ARRAY, F::RegexpCaptures),
        ],
        "convert_from" => vec![pure(&[Bytea, Name], Text, F::ConvertFrom)],
        "quote_literal" => vec![pure(&[Text], Text, F::QuoteLiteral)],
        "quote_ident" => vec![pure(&[Text], Text, F::QuoteIdent)],
        "hashtext" => vec![pure(&[Text], Int4, F::HashText)],
        "hashtextextended" => vec![pure(&[Text, Int8], Int8, F::HashTextExtended)],
        "encode" => vec![pure(&[Bytea, Text], Text, F::Encode)],
        "decode" => vec![pure(&[Text, Text], Bytea, F::Decode)],
        "get_byte" => vec![pure(&[Bytea, Int4], Int4, F::GetByte)],
        "set_byte" => vec![pure(&[Bytea, Int4, Int4], Bytea, F::SetByte)],
        "uuid_send" => vec![pure(&[Uuid], Bytea, F::UuidSend)],
        "convert_to" => vec![pure(&[Text, Name], Bytea, F::ConvertTo)],
        "jsonb_typeof" => vec![pure(&[Jsonb], Text, F::JsonTypeOf)],
        "json_typeof" => vec![pure(&[Json], Text, F::JsonTypeOf)],
        "jsonb_set" => vec![
            pure(&[Jsonb, TEXT_ARRAY, Jsonb], Jsonb, F::JsonbSet),
            pure(&[Jsonb, TEXT_ARRAY, Jsonb, Bool], Jsonb, F::JsonbSet),
        ],
        "jsonb_strip_nulls" => vec![pure(&[Jsonb], Jsonb, F::JsonStripNulls(Jsonb))],
        "json_strip_nulls" => vec![pure(&[Json], Json, F::JsonStripNulls(Json))],
        "jsonb_array_length" => vec![pure(&[Jsonb], Int4, F::JsonbArrayLength)],
        "json_array_length" => vec![pure(&[Json], Int4, F::JsonbArrayLength)],
        "string_to_array" => vec![pure(
            &[Text, Text],
            Type::Array(&Type::Text),
            F::StringToArray,
        )],
        _ => Vec::new(),
    }
}

/// Returns the overloads of a range function.
fn range_functions(name: &str) -> Vec<Candidate> {
    use Function as F;
    let each = range::ELEMENTS.iter().map(|(of, element)| (*of, *element));
    let over =
        |make: &dyn Fn(&'static Type) -> Candidate| each.clone().map(|(_, e)| make(e)).collect();
    match name {
        "lower" | "upper" => over(&|element| {
            let function = F::RangeBound(name == "upper", *element);
            pure(&[Type::Range(element)], *element, function)
        }),
        "lower_inf" | "upper_inf" | "lower_inc" | "upper_inc" => over(&|element| {
            let function = if name.ends_with("inf") {
                F::RangeIsUnbounded(name.starts_with("upper"))
            } else {
                F::RangeIsInclusive(name.starts_with("upper"))
            };
            pure(&[Type::Range(element)], Bool, function)
        }),
        "isempty" => over(&|element| pure(&[Type::Range(element)], Bool, F::RangeIsEmpty)),
        _ => {
            let Some((_, element)) = each.clone().find(|(of, _)| *of == name) else {
                return Vec::new();
            };
            let range = Type::Range(element);
            let function = F::MakeRange(*element);
            vec![
                pure(&[*element, *element], range, function),
                pure(&[*element, *element, Text], range, function),
            ]
        }
    }
}

fn numeric_functions(name: &str) -> Vec<Candidate> {
    use Function as F;
    let both = |mode: Rounding| {
        vec![
            pure(&[Float8], Float8, F::Round(mode, Float8)),
            pure(&[Numeric], Numeric, F::Round(mode, Numeric)),
        ]
    };
    match name {
        "abs" => [Int2, Int4, Int8, Numeric, Float4, Float8]
            .iter()
            .map(|t| pure(&[*t], *t, F::Abs(*t)))
            .collect(),
        "sign" => vec![
            pure(&[Float8], Float8, F::Sign(Float8)),
            pure(&[Numeric], Numeric, F::Sign(Numeric)),
        ],
        "mod" => [Int2, Int4, Int8, Numeric]
            .iter()
            .map(|t| pure(&[*t, *t], *t, F::Arithmetic(Arithmetic::Modulo, *t)))
            .collect(),
        "div" => vec![pure(&[Numeric, Numeric], Numeric, F::Div)],
        "ceil" | "ceiling" => both(Rounding::Up),
        "floor" => both(Rounding::Down),
        "round" => {
            let mut list = both(Rounding::Nearest);
            list.push(pure(
                &[Numeric, Int4],
                Numeric,
                F::RoundTo(Rounding::Nearest),
            ));
            list
        }
        "trunc" => {
            let mut list = both(Rounding::Zero);
            list.push(pure(&[Numeric, Int4], Numeric, F::RoundTo(Rounding::Zero)));
            list
        }
        "power" | "pow" => vec![
            pure(&[Float8, Float8], Float8, F::Power),
            candidate(&[Numeric, Numeric], Numeric, Implementation::Unsupported),
        ],
        "sqrt" | "exp" | "ln" => {
            let function = match name {
                "sqrt" => F::SquareRoot,
                "exp" => F::Exp,
                _ => F::Ln,
            };
            vec![
                pure(&[Float8], Float8, function),
                candidate(&[Numeric], Numeric, Implementation::Unsupported),
            ]
        }
        _ => Vec::new(),
    }
}

fn datetime_functions(name: &str) -> Vec<Candidate> {
    use Function as F;
    match name {
        "date_trunc" => [TimestampTz, Timestamp, Interval]
            .iter()
            .map(|t| pure(&[Text, *t], *t, F::Truncate(*t)))
            .chain([pure(
                &[Text, TimestampTz, Text],
                TimestampTz,
                F::Truncate(TimestampTz),
            )])
            .collect(),
        "age" => [TimestampTz, Timestamp]
            .iter()
            .flat_map(|t| {
                let since_midnight = candidate(&[*t], Interval, Implementation::Unsupported);
                [pure(&[*t, *t], Interval, F::Age), since_midnight]
            })
            .collect(),
        "date_part" => [TimestampTz, Timestamp, Date, Time, Interval]
            .iter()
            .map(|t| pure(&[Text, *t], Float8, F::DatePart(*t)))
            .collect(),
        "extract" => [TimestampTz, Timestamp, Date, Time, Interval]
            .iter()
            .map(|t| pure(&[Text, *t], Numeric, F::Extract(*t)))
            .collect(),
        "to_timestamp" => vec![pure(&[Float8], TimestampTz, F::ToTimestamp)],
        "to_char" => [TimestampTz, Timestamp]
            .iter()
            .map(|t| pure(&[*t, Text], Text, F::ToChar))
            .chain(
                [Interval, Int4, Int8, Numeric, Float4, Float8]
                    .iter()
                    .map(|t| candidate(&[*t, Text], Text, Implementation::Unsupported)),
            )
            .collect(),
        "make_date" => vec![pure(&[Int4, Int4, Int4], Date, F::MakeDate)],
        "timezone" => vec![
            pure(&[Text, TimestampTz], Timestamp, F::AtTimeZone),
            pure(&[Text, Timestamp], TimestampTz, F::AtTimeZone),
            pure(&[Interval, TimestampTz], Timestamp, F::AtTimeZone),
            pure(&[Interval, Timestamp], TimestampTz, F::AtTimeZone),
        ],
        "isfinite" => [TimestampTz, Timestamp, Date, Interval]
            .iter()
            .map(|t| pure(&[*t], Bool, F::IsFinite))
            .collect(),
        "justify_interval" => vec![pure(&[Interval], Interval, F::JustifyInterval)],
        "make_interval" => {
            let all = [Int4, Int4, Int4, Int4, Int4, Int4, Float8];
            (0..=7)
                .map(|n| pure(&all[..n], Interval, F::MakeInterval))
                .collect()
        }
        _ => Vec::new(),
    }
}

fn stateful_functions(name: &str) -> Vec<Candidate> {
    use HostFunction as H;
    if let Some(list) = advisory_functions(name) {
        return list;
    }
    let int4s = Type::Array(&Type::Int4);
    match name {
        "now" | "transaction_timestamp" => vec![host(&[], TimestampTz, H::TransactionTimestamp)],
        "statement_timestamp" => vec![host(&[], TimestampTz, H::StatementTimestamp)],
        "clock_timestamp" => vec![host(&[], TimestampTz, H::ClockTimestamp)],
        "nextval" => vec![host(&[RegClass], Int8, H::NextVal)],
        "currval" => vec![host(&[RegClass], Int8, H::CurrVal)],
        "setval" => vec![
            host(&[RegClass, Int8], Int8, H::SetVal),
            host(&[RegClass, Int8, Bool], Int8, H::SetVal),
        ],
        "lastval" => vec![host(&[], Int8, H::LastVal)],
        "pg_sleep" => vec![host(&[Float8], Void, H::Sleep)],
        "pg_backend_pid" => vec![host(&[], Int4, H::BackendPid)],
        "pg_terminate_backend" => vec![host(&[Int4], Bool, H::TerminateBackend)],
        "pg_cancel_backend" => vec![host(&[Int4], Bool, H::CancelBackend)],
        "pg_blocking_pids" => vec![host(&[Int4], int4s, H::BlockingPids)],
        "pg_isolation_test_session_is_blocked" => {
            vec![host(&[Int4, int4s], Bool, H::SessionIsBlocked)]
        }
        "pg_current_xact_id" => vec![host(&[], Xid8, H::CurrentXactId)],
        "txid_current" => vec![host(&[], Int8, H::CurrentXactId)],
        "pg_current_xact_id_if_assigned" => vec![host(&[], Xid8, H::CurrentXactIdIfAssigned)],
        "txid_current_if_assigned" => vec![host(&[], Int8, H::CurrentXactIdIfAssigned)],
        "pg_xact_status" => vec![host(&[Xid8], Text, H::XactStatus)],
        "txid_status" => vec![host(&[Int8], Text, H::XactStatus)],
        "current_setting" => vec![
            host(&[Text], Text, H::CurrentSetting),
            host(&[Text, Bool], Text, H::CurrentSetting),
        ],
        "set_config" => vec![host(&[Text, Text, Bool], Text, H::SetConfig)],
        "random" => vec![host(&[], Float8, H::Random)],
        "gen_random_uuid" => vec![host(&[], Uuid, H::RandomUuid)],
        "version" => vec![host(&[], Text, H::Version)],
        "current_database" => vec![host(&[], Name, H::CurrentDatabase)],
        "current_schema" => vec![host(&[], Name, H::CurrentSchema)],
        "to_regclass" => vec![host(&[Text], RegClass, H::ToRegclass)],
        "pg_is_in_recovery" => vec![host(&[], Bool, H::IsInRecovery)],
        "pg_notify" => vec![host(&[Text, Text], Void, H::Notify)],
        "pg_notification_queue_usage" => vec![host(&[], Float8, H::NotificationQueueUsage)],
        _ => Vec::new(),
    }
}

/// Returns the overloads of an advisory lock function, which takes one `bigint` or two `integer`s.
fn advisory_functions(name: &str) -> Option<Vec<Candidate>> {
    if name == "pg_advisory_unlock_all" {
        return Some(vec![host(&[], Void, HostFunction::AdvisoryUnlockAll)]);
    }
    let (function, result) = match name {
        "pg_advisory_unlock" => (HostFunction::AdvisoryUnlock { shared: false }, Bool),
        "pg_advisory_unlock_shared" => (HostFunction::AdvisoryUnlock { shared: true }, Bool),
        _ => {
            let rest = name.strip_prefix("pg_")?;
            let (try_lock, rest) = match rest.strip_prefix("try_") {
                Some(rest) => (true, rest),
                None => (false, rest),
            };
            let rest = rest.strip_prefix("advisory_")?;
            let (transaction, rest) = match rest.strip_prefix("xact_") {
                Some(rest) => (true, rest),
                None => (false, rest),
            };
            let shared = match rest {
                "lock" => false,
                "lock_shared" => true,
                _ => return None,
            };
            let function = HostFunction::AdvisoryLock {
                try_lock,
                shared,
                transaction,
            };
            (function, if try_lock { Bool } else { Void })
        }
    };
    Some(vec![
        host(&[Int8], result, function),
        host(&[Int4, Int4], result, function),
    ])
}
