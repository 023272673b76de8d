//! The functions that read the system catalogs (manual, "System Information Functions and
//! Operators"). The server evaluates them.

use crate::plan::types::RegKind;

/// The kind of object that a catalog function inquires about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ObjectClass {
    /// A table, view, index or sequence.
    Relation,
    /// A type.
    Type,
    /// A function.
    Function,
    /// A collation.
    Collation,
    /// A schema.
    Namespace,
    /// A database.
    Database,
    /// A role.
    Role,
}

/// What a function for the size of database objects measures.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Measure {
    /// `pg_relation_size`: one fork of a relation.
    Fork,
    /// `pg_table_size`: a relation with its TOAST table.
    Table,
    /// `pg_indexes_size`.
    Indexes,
    /// `pg_total_relation_size`: a relation with its TOAST table and its indexes.
    Total,
    /// `pg_database_size`.
    Database,
}

/// A function that reads the system catalogs. One that returns a set returns it as an array.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum CatalogFunction {
    /// The cast from text to an object identifier type.
    Input(RegKind),
    /// `to_regtype` and its relatives, which return NULL for a missing object.
    Lookup(RegKind),
    /// The cast from `oid` to an object identifier type.
    FromOid(RegKind),
    /// The cast from an object identifier type to `oid`.
    ToOid(RegKind),
    /// The elements of an `int2vector` or `oidvector`, as an array.
    VectorElements,
    /// The `oidvector` with the elements of an array.
    VectorFromElements,
    /// `generate_subscripts`.
    Subscripts {
        /// The subscript of the array's first element.
        first: u8,
    },
    /// `pg_table_is_visible` and its relatives.
    IsVisible(ObjectClass),
    /// `format_type`, which is not strict.
    FormatType,
    /// `oidvectortypes`.
    VectorTypes,
    /// `pg_get_expr`.
    Expression,
    /// `pg_get_indexdef`.
    IndexDefinition,
    /// `pg_get_constraintdef`.
    ConstraintDefinition,
    /// `pg_get_triggerdef`.
    TriggerDefinition,
    /// `pg_get_partkeydef`.
    PartitionKeyDefinition,
    /// `pg_partition_ancestors`, of an OID.
    PartitionAncestors,
    /// `pg_get_serial_sequence`.
    SerialSequence,
    /// `pg_get_userbyid`.
    UserById,
    /// `pg_encoding_to_char`.
    EncodingName,
    /// `obj_description`.
    ObjectDescription,
    /// `col_description`.
    ColumnDescription,
    /// `pg_relation_is_publishable`, of an OID.
    IsPublishable,
    /// `pg_options_to_table`.
    Options,
    /// `pg_get_keywords`.
    Keywords,
    /// `current_schemas`.
    CurrentSchemas,
    /// `has_table_privilege` and its relatives, and `pg_has_role`.
    HasPrivilege(ObjectClass),
    /// `pg_size_pretty`.
    SizePretty,
    /// `pg_size_bytes`.
    SizeBytes,
    /// The named function, which is unsupported only if it is evaluated. Catalog queries call such
    /// functions on kinds of objects that most databases do not have.
    Unmodeled(&'static str),
}
