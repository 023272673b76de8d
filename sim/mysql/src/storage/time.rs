//! InnoDB's storage format for temporal values.

use rowlock_model::Value;
use rowlock_sql_mysql_sqlite::functions::temporal::datetime_text;
use rowlock_sql_mysql_sqlite::value::mysql_text;

/// Formats the stored bytes of a temporal value as lock listings show them (MySQL manual, "Date and
/// Time Data Type Representation").
pub(crate) fn stored_time(value: &Value) -> String {
    let (Value::Timestamp(at) | Value::TimestampTz(at)) = value else {
        return mysql_text(value).to_string();
    };
    let text = datetime_text(*at, 0);
    let mut fields = text
        .split(['-', ' ', ':', '.'])
        .map(|f| f.parse::<i64>().unwrap_or(0));
    let mut next = || fields.next().unwrap_or(0);
    let year = next();
    let month = next();
    let day = next();
    let hour = next();
    let minute = next();
    let second = next();
    let date = ((year * 13 + month) << 5) | day;
    let time = (hour << 12) | (minute << 6) | second;
    let packed = ((date << 17) | time) + 0x80_0000_0000;
    match at.rem_euclid(1_000_000) {
        0 => format!("0x{packed:010X}"),
        fraction => format!("0x{packed:010X}{fraction:06X}"),
    }
}
