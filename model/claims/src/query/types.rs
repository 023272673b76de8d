//! Conversions between Rust types and SQL values.
//!
//! Databases return the same kind of data in different variants of `Value`, and decoding accepts
//! all of them. For example, a `bool` is read from PostgreSQL's boolean and from MySQL's integer.

use rowlock_model::Value;
use rust_decimal::Decimal;

use super::{ConversionError, Decode, Encode};

type Converted<T> = Result<T, ConversionError>;

/// Returns the error for a value of the wrong kind. The message names only the kind, because the
/// value itself may be confidential.
fn mismatch<T>(value: &Value) -> Converted<T> {
    let kind = match value {
        Value::Null => "NULL",
        Value::Bool(_) => "a boolean",
        Value::Int(_) => "an integer",
        Value::Float(_) => "a floating-point number",
        Value::Decimal(_) => "a decimal number",
        Value::Text(_) => "text",
        Value::Bytes(_) => "a byte string",
        Value::Date(_) => "a date",
        Value::Time(_) => "a time",
        Value::Timestamp(_) | Value::TimestampTz(_) => "a timestamp",
        Value::Interval { .. } => "an interval",
        Value::Array(_) => "an array",
    };
    Err(format!("the value is {kind}").into())
}

macro_rules! encode {
    ($($ty:ty: |$this:ident| $value:expr;)+) => {$(
        impl Encode for $ty {
            fn encode(&self) -> Converted<Value> {
                let $this = self;
                Ok($value)
            }
        }
    )+};
}

macro_rules! decode {
    ($($ty:ty { $($pattern:pat $(if $guard:expr)? => $result:expr,)+ })+) => {$(
        impl Decode for $ty {
            fn decode(value: &Value) -> Converted<Self> {
                match value {
                    $($pattern $(if $guard)? => Ok($result),)+
                    other => mismatch(other),
                }
            }
        }
    )+};
}

macro_rules! integers {
    ($($ty:ty),+) => {$(
        encode! { $ty: |number| Value::Int(i128::from(*number).try_into()?); }
        decode! {
            $ty {
                Value::Int(number) => i128::from(*number).try_into()?,
                // Accept a whole decimal, because SQL's `sum` of integers can return one.
                Value::Decimal(number) if number.is_integer() => {
                    number.normalize().mantissa().try_into()?
                },
            }
        }
    )+};
}

integers!(i8, i16, i32, i64, u8, u16, u32, u64);

encode! {
    Value: |value| value.clone();
    bool: |flag| Value::Bool(*flag);
    f64: |number| Value::Float(*number);
    Decimal: |number| Value::Decimal(*number);
    str: |text| Value::from(text);
    String: |text| Value::from(text.as_str());
    [u8]: |bytes| Value::Bytes(bytes.into());
    Vec<u8>: |bytes| Value::Bytes(bytes.as_slice().into());
}

decode! {
    bool {
        Value::Bool(flag) => *flag,
        Value::Int(number) => *number != 0,
    }
    f64 {
        Value::Float(number) => *number,
        Value::Int(number) => *number as f64,
        Value::Decimal(number) => (*number).try_into()?,
    }
    Decimal {
        Value::Decimal(number) => *number,
        Value::Int(number) => (*number).into(),
        Value::Text(text) => Decimal::from_str_exact(text)?,
    }
    String {
        Value::Text(text) => text.to_string(),
    }
    Vec<u8> {
        Value::Bytes(bytes) => bytes.to_vec(),
    }
}

impl Decode for Value {
    fn decode(value: &Value) -> Converted<Value> {
        Ok(value.clone())
    }
}

impl<T: Encode + ?Sized> Encode for &T {
    fn encode(&self) -> Converted<Value> {
        T::encode(self)
    }
}

impl<T: Encode> Encode for Option<T> {
    fn encode(&self) -> Converted<Value> {
        self.as_ref().map_or(Ok(Value::Null), T::encode)
    }
}

impl<T: Decode> Decode for Option<T> {
    fn decode(value: &Value) -> Converted<Self> {
        (!value.is_null()).then(|| T::decode(value)).transpose()
    }
}

#[cfg(feature = "uuid")]
encode! { uuid::Uuid: |id| Value::from(id.to_string()); }

#[cfg(feature = "uuid")]
decode! {
    uuid::Uuid {
        Value::Text(text) => text.parse()?,
        Value::Bytes(bytes) => uuid::Uuid::from_slice(bytes)?,
    }
}

/// A value that is stored as JSON, by way of serde.
#[cfg(feature = "json")]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Json<T>(pub T);

#[cfg(feature = "json")]
mod json {
    use super::*;

    impl<T: serde::Serialize> Encode for Json<T> {
        fn encode(&self) -> Converted<Value> {
            Ok(serde_json::to_string(&self.0)?.into())
        }
    }

    impl<T: serde::de::DeserializeOwned> Decode for Json<T> {
        fn decode(value: &Value) -> Converted<Self> {
            Ok(Json(match value {
                Value::Text(text) => serde_json::from_str(text)?,
                Value::Bytes(bytes) => serde_json::from_slice(bytes)?,
                // In a column that is declared as `JSON`, SQLite stores the text of a JSON number
                // as an integer or a float.
                Value::Int(_) | Value::Float(_) => serde_json::from_str(&value.to_string())?,
                other => return mismatch(other),
            }))
        }
    }

    encode! { serde_json::Value: |json| Json(json).encode()?; }

    impl Decode for serde_json::Value {
        fn decode(value: &Value) -> Converted<Self> {
            Json::decode(value).map(|json| json.0)
        }
    }
}

#[cfg(feature = "chrono")]
mod time {
    use chrono::{DateTime, NaiveDate, NaiveDateTime, Utc};

    use super::*;

    const OUT_OF_RANGE: &str = "the value is out of range";

    encode! {
        DateTime<Utc>: |time| Value::TimestampTz(time.timestamp_micros());
        NaiveDateTime: |time| Value::Timestamp(time.and_utc().timestamp_micros());
        NaiveDate: |date| Value::Date(date.to_epoch_days());
    }

    decode! {
        DateTime<Utc> {
            Value::TimestampTz(micros) | Value::Timestamp(micros) | Value::Int(micros) => {
                DateTime::from_timestamp_micros(*micros).ok_or(OUT_OF_RANGE)?
            },
            // SQLite's own format, or the one that sqlx writes there.
            Value::Text(text) => match NaiveDateTime::parse_from_str(text, "%F %T%.f") {
                Ok(time) => time.and_utc(),
                Err(_) => text.parse()?,
            },
        }
        NaiveDate {
            Value::Date(days) => NaiveDate::from_epoch_days(*days).ok_or(OUT_OF_RANGE)?,
            Value::Text(text) => text.parse()?,
        }
    }

    impl Decode for NaiveDateTime {
        fn decode(value: &Value) -> Converted<Self> {
            DateTime::<Utc>::decode(value).map(|time| time.naive_utc())
        }
    }
}
