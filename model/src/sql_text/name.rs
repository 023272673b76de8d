//! Compares the names in a statement with those in a catalog.

/// Normalizes an SQL identifier for comparison, by converting it to lowercase and truncating it to
/// 63 bytes. Two names that a server may treat as equal have the same result.
pub fn fold(name: &str) -> String {
    /// PostgreSQL truncates longer names (manual, "Identifiers and Key Words").
    const MAX_NAME_BYTES: usize = 63;
    if name.is_ascii() {
        return name[..name.len().min(MAX_NAME_BYTES)].to_ascii_lowercase();
    }
    let fits = |(at, c): &(usize, char)| at + c.len_utf8() <= MAX_NAME_BYTES;
    let kept = name.char_indices().take_while(fits);
    kept.flat_map(|(_, c)| c.to_lowercase()).collect()
}

/// Returns whether the table name `name`, with or without its schema prefix, equals `folded` after
/// [normalization](fold). For example, `public.Job` matches both `job` and `public.job`.
pub fn is_named(name: &str, folded: &str) -> bool {
    let starts = name.match_indices('.').map(|(at, _)| at + 1);
    starts.chain([0]).any(|at| fold(&name[at..]) == folded)
}

/// The name of a table as it appears in a statement. Both parts are without quotes and have been
/// [normalized](fold) to lowercase.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TableName {
    /// The schema, or on MySQL the database, if the statement gives one.
    pub schema: Option<String>,
    /// The name within the schema.
    pub name: String,
}

impl TableName {
    /// Creates a name from its unquoted parts, which are [normalized](fold).
    pub fn new(schema: Option<&str>, name: &str) -> TableName {
        TableName {
            schema: schema.map(fold),
            name: fold(name),
        }
    }

    /// Returns whether the two names can refer to the same object. The search path is not known, so
    /// schemas are compared only if both names have one.
    pub fn may_equal(&self, other: &TableName) -> bool {
        let mut schemas = self.schema.iter().zip(&other.schema);
        self.name == other.name && schemas.all(|(ours, theirs)| ours == theirs)
    }

    /// Returns whether this name can refer to `table`, which is an unquoted `name` or
    /// `schema.name`. The search path is not known, so schemas are compared only if both sides have
    /// one.
    pub fn matches(&self, table: &str) -> bool {
        let is_qualified = |(at, _): (usize, &str)| {
            let schema = self.schema.as_ref();
            fold(&table[at + 1..]) == self.name && schema.is_none_or(|s| *s == fold(&table[..at]))
        };
        fold(table) == self.name || table.match_indices('.').any(is_qualified)
    }
}
