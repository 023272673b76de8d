//! Table-valued functions, which appear in `FROM` (SQLite, "Table-valued Functions").

use rowlock_model::{Row, Value};

use super::json::each;
use crate::exec::storage::Stop;

/// A table-valued function.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum TableFunction {
    /// `json_each(x, path)`: the members of a document.
    JsonEach,
    /// `json_tree(x, path)`: a document and all its descendants.
    JsonTree,
    /// `pragma_table_info(table)`: the table's columns.
    TableInfo,
    /// `pragma_index_list(table)`.
    IndexList,
    /// `pragma_index_info(index)`: the index's columns.
    IndexInfo,
    /// `pragma_foreign_key_list(table)`.
    ForeignKeyList,
    /// `pragma_foreign_key_check(table)`: the rows that violate a foreign key, in one table or in
    /// all.
    ForeignKeyCheck,
}

impl TableFunction {
    /// Looks up a function by name.
    pub fn from_name(name: &str) -> Option<TableFunction> {
        Some(match name.to_ascii_lowercase().as_str() {
            "json_each" => TableFunction::JsonEach,
            "json_tree" => TableFunction::JsonTree,
            other => return TableFunction::from_pragma(other.strip_prefix("pragma_")?),
        })
    }

    /// Returns the function that corresponds to a `PRAGMA`. `name` must be lowercase.
    pub fn from_pragma(name: &str) -> Option<TableFunction> {
        Some(match name {
            "table_info" => TableFunction::TableInfo,
            "index_list" => TableFunction::IndexList,
            "index_info" => TableFunction::IndexInfo,
            "foreign_key_list" => TableFunction::ForeignKeyList,
            "foreign_key_check" => TableFunction::ForeignKeyCheck,
            _ => return None,
        })
    }

    /// Returns the column names.
    pub fn columns(self) -> &'static [&'static str] {
        match self {
            TableFunction::JsonEach | TableFunction::JsonTree => each::COLUMNS,
            TableFunction::TableInfo => &["cid", "name", "type", "notnull", "dflt_value", "pk"],
            TableFunction::IndexList => &["seq", "name", "unique", "origin", "partial"],
            TableFunction::IndexInfo => &["seqno", "cid", "name"],
            TableFunction::ForeignKeyCheck => &["table", "rowid", "parent", "fkid"],
            TableFunction::ForeignKeyList => &[
                "id",
                "seq",
                "table",
                "from",
                "to",
                "on_update",
                "on_delete",
                "match",
            ],
        }
    }

    /// Returns the rows of a JSON function, or `None` if the function depends on more than its
    /// arguments.
    pub(crate) fn json_rows(self, args: &[Value]) -> Option<Result<Vec<Row>, Stop>> {
        match self {
            TableFunction::JsonEach => Some(each::rows(args, false)),
            TableFunction::JsonTree => Some(each::rows(args, true)),
            _ => None,
        }
    }
}
