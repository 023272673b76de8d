//! Describes the objects of a database through which a statement can reach a table that it does not
//! name, such as views, triggers and foreign keys. The simulators and the real servers all list their
//! catalogs in this form, so that one analysis can tell which tables a statement reads and writes.

use std::sync::Arc;

use crate::Dialect;
use crate::sql_text::{Statement, TableName};

/// A set of the ways in which a statement changes the rows of a table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct WriteKinds {
    /// Whether it adds rows.
    pub inserts: bool,
    /// Whether it changes existing rows.
    pub updates: bool,
    /// Whether it removes rows, also with `TRUNCATE`.
    pub deletes: bool,
}

impl WriteKinds {
    /// The empty set.
    pub const NONE: WriteKinds = WriteKinds {
        inserts: false,
        updates: false,
        deletes: false,
    };
    /// Only `INSERT`.
    pub const INSERT: WriteKinds = WriteKinds {
        inserts: true,
        ..WriteKinds::NONE
    };
    /// Only `UPDATE`.
    pub const UPDATE: WriteKinds = WriteKinds {
        updates: true,
        ..WriteKinds::NONE
    };
    /// Only `DELETE`.
    pub const DELETE: WriteKinds = WriteKinds {
        deletes: true,
        ..WriteKinds::NONE
    };
    /// Every kind of write.
    pub const ALL: WriteKinds = WriteKinds {
        inserts: true,
        updates: true,
        deletes: true,
    };

    /// Returns the kinds whose keywords are among the words of `text`, such as `INSERT UPDATE`. Case
    /// is ignored, and so are other words.
    pub fn from_keywords(text: &str) -> WriteKinds {
        let has = |keyword: &str| text.split(' ').any(|w| w.eq_ignore_ascii_case(keyword));
        WriteKinds {
            inserts: has("insert"),
            updates: has("update"),
            deletes: has("delete"),
        }
    }

    /// Returns whether the two sets have a kind in common.
    pub fn intersects(self, other: WriteKinds) -> bool {
        (self.inserts && other.inserts)
            || (self.updates && other.updates)
            || (self.deletes && other.deletes)
    }
}

/// The effect of a foreign key on the referencing rows when the referenced row is deleted, or its
/// key is updated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyAction {
    /// `NO ACTION` or `RESTRICT`: the referencing rows are only read.
    Check,
    /// `CASCADE`: they are deleted or updated like the referenced row.
    Cascade,
    /// `SET NULL` or `SET DEFAULT`: they are updated.
    Set,
}

/// One fact of a database's catalog. Several facts can have the same name, as overloaded functions
/// do. SQL text is `None` if it is not available, as for a function in C, and may then do anything.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Definition {
    /// A table of the user. System tables and sequences are not listed.
    Table(TableName),
    /// A view of the user.
    View {
        /// The name of the view.
        name: TableName,
        /// Its query.
        query: Option<Arc<str>>,
    },
    /// A stored function or procedure.
    Routine {
        /// The name of the routine.
        name: TableName,
        /// Its body.
        body: Option<Arc<str>>,
    },
    /// Code that a write runs implicitly: a trigger, a rule, or a column default that calls a
    /// function.
    Trigger {
        /// The table or view that is written.
        table: TableName,
        /// The writes that run the code.
        events: WriteKinds,
        /// The statements or the expression, such as `audit()`.
        code: Option<Arc<str>>,
    },
    /// A foreign key.
    ForeignKey {
        /// The referencing table.
        child: TableName,
        /// The referenced table.
        parent: TableName,
        /// The names of the referenced columns, or none if they are unknown.
        parent_columns: Vec<Arc<str>>,
        /// The `ON UPDATE` action.
        on_update: KeyAction,
        /// The `ON DELETE` action.
        on_delete: KeyAction,
    },
    /// A table whose rows are also rows of another, by partitioning or inheritance.
    Inheritance {
        /// The partition or the inheriting table.
        child: TableName,
        /// The table whose queries include the rows of `child`.
        parent: TableName,
    },
}

impl Definition {
    /// Converts a row of SQLite's table `sqlite_schema`, given as its columns `type`, `tbl_name` and
    /// `sql`. Returns `None` for an index, and for SQLite's own tables, such as `sqlite_sequence`.
    pub fn from_sqlite_schema(kind: &str, table: &str, sql: &str) -> Option<Definition> {
        let name = TableName::new(None, table);
        let statement = Statement::parse(sql, Dialect::Sqlite);
        let text_after = |keyword: &str| {
            let statement = statement.as_ref()?;
            let at = statement.find(0, &[keyword])?;
            Some(Arc::from(&sql[statement.bytes(at..at + 1).end..]))
        };
        match kind {
            // SQLite reserves this prefix (manual, "Internal Schema Objects").
            "table" if !name.name.starts_with("sqlite_") => Some(Definition::Table(name)),
            "view" => Some(Definition::View {
                name,
                query: text_after("as"),
            }),
            "trigger" => {
                let event = statement.as_ref().and_then(|statement| {
                    statement.keyword(statement.find(0, &["insert", "update", "delete"])?)
                });
                Some(Definition::Trigger {
                    table: name,
                    events: event.map_or(WriteKinds::ALL, WriteKinds::from_keywords),
                    code: text_after("begin"),
                })
            }
            _ => None,
        }
    }
}
