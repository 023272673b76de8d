//! Fills the time zone tables of MySQL and MariaDB, as their official images and hosted services do.
//! Without them, `CONVERT_TZ` silently returns NULL for a named zone.
//!
//! The rules come from the copy of the IANA database in `jiff`, because neither the machine's zone
//! files nor `mysql_tzinfo_to_sql` need be installed.

use std::collections::BTreeMap;
use std::ops::Range;

use jiff::Timestamp;
use jiff::tz::{TimeZone, TimeZoneDatabase};

/// The range of Unix times whose time zone transitions are loaded. MySQL and MariaDB do not convert
/// times before 1970, and the usual zone files list no transitions after 2038.
pub(super) const SECONDS: Range<i64> = 0..1 << 31;

/// The number of rows in one `INSERT`. During its initialization, a server accepts only statements
/// of up to 20 kB.
const ROWS_PER_STATEMENT: usize = 200;

/// Returns the Unix times at which a zone changes its rules. Each comes with the SQL values that
/// describe the new rules: the UTC offset in seconds, whether it is daylight saving time, and the
/// abbreviation.
fn transitions(zone: &TimeZone) -> Vec<(i64, String)> {
    let start = Timestamp::from_second(SECONDS.start).expect("the time is valid");
    let times = std::iter::once(start).chain(zone.following(start).map(|next| next.timestamp()));
    let describe = |time: Timestamp| {
        let info = zone.to_offset_info(time);
        let offset = info.offset().seconds();
        let is_dst = u8::from(info.dst().is_dst());
        let columns = format!("{offset}, {is_dst}, '{}'", info.abbreviation());
        (time.as_second(), columns)
    };
    let times = times.take_while(|time| SECONDS.contains(&time.as_second()));
    times.map(describe).collect()
}

/// Returns the statements that load all zones, one on each line.
pub(super) fn script() -> String {
    let database = TimeZoneDatabase::bundled();
    // Names with the same rules share a zone, which nearly halves the tables.
    let mut names_by_rules: BTreeMap<_, Vec<String>> = BTreeMap::new();
    for name in database.available() {
        if let Ok(zone) = database.get(name.as_str()) {
            let names = names_by_rules.entry(transitions(&zone)).or_default();
            names.push(name.as_str().to_owned());
        }
    }
    let mut tables: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    let mut add = |table, row: String| tables.entry(table).or_default().push(row);
    for (id, (rules, names)) in (1..).zip(&names_by_rules) {
        add("time_zone", format!("({id}, 'N')"));
        for name in names {
            add("time_zone_name", format!("('{name}', {id})"));
        }
        let mut types = Vec::new();
        for (time, columns) in rules {
            let known = types.iter().position(|other| *other == columns);
            let number = known.unwrap_or(types.len());
            if known.is_none() {
                types.push(columns);
                let row = format!("({id}, {number}, {columns})");
                add("time_zone_transition_type", row);
            }
            add("time_zone_transition", format!("({id}, {time}, {number})"));
        }
    }
    let mut script = "START TRANSACTION;\n".to_owned();
    for (table, rows) in &tables {
        for rows in rows.chunks(ROWS_PER_STATEMENT) {
            script += &format!("INSERT INTO mysql.{table} VALUES {};\n", rows.join(", "));
        }
    }
    script + "COMMIT;\n"
}
