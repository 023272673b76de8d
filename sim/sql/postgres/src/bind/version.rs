//! The syntax and functions that depend on the server's version.

use rowlock_model::{DbError, PostgresVersion};

use super::{Binder, error};

/// The functions that were added after PostgreSQL 15, or that got new signatures, by the version
/// that added them (from `pg_proc`). Names that start with `pg_` or `json` and internal support
/// functions are omitted.
const NEWER_FUNCTIONS: [(PostgresVersion, &[&str]); 3] = [
    (
        PostgresVersion::V16,
        &[
            "any_value",
            "array_sample",
            "array_shuffle",
            "date_add",
            "date_subtract",
            "erf",
            "erfc",
            "random_normal",
            "system_user",
        ],
    ),
    (
        PostgresVersion::V17,
        &[
            "icu_unicode_version",
            "merge_action",
            "random",
            "timezone",
            "to_bin",
            "to_oct",
            "to_regtypemod",
            "unicode_assigned",
            "unicode_version",
            "uuid_extract_timestamp",
            "uuid_extract_version",
            "xmltext",
        ],
    ),
    (
        PostgresVersion::V18,
        &[
            "array_reverse",
            "array_sort",
            "casefold",
            "crc32",
            "crc32c",
            "gamma",
            "has_largeobject_privilege",
            "lgamma",
            "reverse",
            "uuidv4",
            "uuidv7",
        ],
    ),
];

impl Binder<'_> {
    /// Returns whether the server's version is `version` or newer.
    pub(super) fn is_at_least(&self, version: PostgresVersion) -> bool {
        self.catalog.server_version() >= version
    }

    /// Returns whether the server has `name` as one of the functions added after PostgreSQL 15.
    pub(super) fn has_newer_function(&self, name: &str) -> bool {
        let mut lists = NEWER_FUNCTIONS.iter();
        lists.any(|(since, names)| self.is_at_least(*since) && names.contains(&name))
    }

    /// Returns the syntax error of servers older than `since`, at the first occurrence of `keyword`
    /// from byte offset `from` on.
    pub(super) fn require_syntax(
        &self,
        since: PostgresVersion,
        keyword: &str,
        from: usize,
    ) -> Result<(), DbError> {
        if self.is_at_least(since) {
            return Ok(());
        }
        let rest = self.text.get(from..).unwrap_or_default();
        let at = from + rest.to_ascii_lowercase().find(keyword).unwrap_or(0);
        let spelling = self.text.get(at..at + keyword.len()).unwrap_or(keyword);
        error(
            "42601",
            format!("syntax error at or near \"{spelling}\""),
            at,
        )
    }
}
