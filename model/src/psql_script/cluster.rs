//! Reduces the output of `pg_dumpall` to the dump of the one database that has objects.
//!
//! That output has the roles of the cluster, followed by what `pg_dump --create` writes for each database.

use std::borrow::Cow;
use std::ops::Range;

use crate::DbError;

const HEADING: &str = "-- PostgreSQL database cluster dump";
const END: &str = "-- PostgreSQL database cluster dump complete";

/// The types of the entries that describe a database itself, and that an empty one can have too.
const DESCRIPTIONS: [&str; 4] = ["DATABASE", "DATABASE PROPERTIES", "COMMENT", "ACL"];

/// The clause of the scope for a script that has been reduced.
pub(super) const OMISSION: &str = "without the roles of the dumped cluster";

/// The part of a cluster's dump that belongs to one database.
struct Database<'s> {
    name: &'s str,
    bytes: Range<usize>,
    has_objects: bool,
}

/// Replaces the rest of a cluster's dump by spaces, so that all positions stay the same. Borrows the script
/// if it has no such dump.
///
/// # Errors
/// Fails if several databases have objects.
pub(super) fn reduce(script: &str) -> Result<Cow<'_, str>, DbError> {
    let Some((cluster, mut databases)) = find_databases(script) else {
        return Ok(Cow::Borrowed(script));
    };
    // The objects of `template1` are also in the dump of each database that was made from it.
    databases.retain(|it| it.has_objects && it.name != "template1");
    let kept = match &databases[..] {
        [] => return Ok(Cow::Borrowed(script)),
        [only] => &only.bytes,
        several => {
            let names = Vec::from_iter(several.iter().map(|it| it.name)).join(", ");
            let message = format!(
                "this output of `pg_dumpall` has several databases ({names}), but a check has \
                 only one; dump that one with `pg_dump`"
            );
            return Err(DbError::postgres("42P12", message).at(cluster.start));
        }
    };
    let mut reduced = script.to_owned();
    for range in [cluster.start..kept.start, kept.end..cluster.end] {
        let bytes = script[range.clone()].bytes();
        let spaces = String::from_iter(bytes.map(|byte| if byte == b'\n' { '\n' } else { ' ' }));
        reduced.replace_range(range, &spaces);
    }
    Ok(Cow::Owned(reduced))
}

/// Returns the bytes of a cluster's dump, and its databases.
fn find_databases(script: &str) -> Option<(Range<usize>, Vec<Database<'_>>)> {
    let start = script.find(HEADING)?;
    let mut databases: Vec<Database<'_>> = Vec::new();
    let mut at = start;
    for whole_line in script[start..].split_inclusive('\n') {
        let line = whole_line.trim_end();
        let bytes = at..at + whole_line.len();
        at = bytes.end;
        if line == END {
            return Some((start..at, databases));
        }
        let name = line.strip_prefix("-- Database \"");
        if let Some(name) = name.and_then(|rest| rest.strip_suffix("\" dump")) {
            databases.push(Database {
                name,
                bytes,
                has_objects: false,
            });
        } else if let Some(database) = databases.last_mut() {
            database.bytes.end = at;
            database.has_objects |= entry_type(line).is_some_and(|it| !DESCRIPTIONS.contains(&it));
        }
    }
    None
}

/// Returns the type in a comment such as `-- Name: job; Type: TABLE; Schema: public; Owner: app`.
fn entry_type(line: &str) -> Option<&str> {
    let mut fields = line.strip_prefix("-- ")?.split("; ");
    fields.find_map(|field| field.strip_prefix("Type: "))
}
