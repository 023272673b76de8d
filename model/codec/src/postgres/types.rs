//! Maps PostgreSQL type OIDs to type names.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use rowlock_model::Column;

/// The built-in types from `pg_type.dat`, whose OIDs are stable.
const BUILT_IN: &[(u32, &str)] = &[
    (16, "bool"),
    (17, "bytea"),
    (18, "char"),
    (19, "name"),
    (20, "int8"),
    (21, "int2"),
    (23, "int4"),
    (24, "regproc"),
    (25, "text"),
    (26, "oid"),
    (27, "tid"),
    (28, "xid"),
    (29, "cid"),
    (114, "json"),
    (142, "xml"),
    (194, "pg_node_tree"),
    (650, "cidr"),
    (700, "float4"),
    (701, "float8"),
    (705, "unknown"),
    (790, "money"),
    (829, "macaddr"),
    (869, "inet"),
    (1042, "bpchar"),
    (1043, "varchar"),
    (1082, "date"),
    (1083, "time"),
    (1114, "timestamp"),
    (1184, "timestamptz"),
    (1186, "interval"),
    (1266, "timetz"),
    (1560, "bit"),
    (1562, "varbit"),
    (1700, "numeric"),
    (2205, "regclass"),
    (2206, "regtype"),
    (2249, "record"),
    (2278, "void"),
    (2950, "uuid"),
    (3220, "pg_lsn"),
    (3614, "tsvector"),
    (3615, "tsquery"),
    (3802, "jsonb"),
    (3904, "int4range"),
    (3926, "int8range"),
    (5038, "pg_snapshot"),
    (5069, "xid8"),
    (2970, "txid_snapshot"),
];

/// The built-in array types, each with its element type.
const ARRAYS: &[(u32, u32)] = &[
    (1000, 16),
    (1001, 17),
    (1002, 18),
    (1003, 19),
    (1005, 21),
    (1007, 23),
    (1009, 25),
    (1010, 27),
    (1011, 28),
    (1014, 1042),
    (1015, 1043),
    (1016, 20),
    (1021, 700),
    (1022, 701),
    (1028, 26),
    (1115, 1114),
    (1182, 1082),
    (1183, 1083),
    (1185, 1184),
    (1187, 1186),
    (1231, 1700),
    (199, 114),
    (271, 5069),
    (2210, 2205),
    (2951, 2950),
    (3807, 3802),
];

/// Returns the element type if `oid` is a built-in array type.
pub(super) fn element_type(oid: u32) -> Option<u32> {
    ARRAYS
        .iter()
        .find(|(array, _)| *array == oid)
        .map(|(_, item)| *item)
}

/// Returns the built-in array type whose elements have type `oid`.
pub(super) fn array_type(oid: u32) -> Option<u32> {
    ARRAYS
        .iter()
        .find(|(_, item)| *item == oid)
        .map(|(array, _)| *array)
}

/// A user-defined type.
#[derive(Clone, Debug)]
pub struct UserType {
    /// The name of the type, as in `pg_type.typname`.
    pub name: Arc<str>,
    /// Whether the type is an enum, whose wire form is its label in both formats.
    pub is_enum: bool,
    /// The element type, if the type is an array.
    pub element: Option<u32>,
}

/// The names of built-in types and of the user-defined types looked up so far. Shared by all
/// sessions of a database.
#[derive(Clone, Debug, Default)]
pub struct TypeNames {
    user_type: Arc<Mutex<BTreeMap<u32, UserType>>>,
}

impl TypeNames {
    /// Returns the name of a type, if it is known. Arrays are named like `int4[]`.
    fn name(&self, oid: u32) -> Option<Arc<str>> {
        if let Some(item) = element_type(oid) {
            return Some(format!("{}[]", self.name(item)?).into());
        }
        if let Some((_, name)) = BUILT_IN.iter().find(|(candidate, _)| *candidate == oid) {
            return Some((*name).into());
        }
        let user = self.user_type(oid)?;
        match user.element {
            Some(item) => Some(format!("{}[]", self.name(item)?).into()),
            None => Some(user.name),
        }
    }

    /// Returns the user-defined type with this OID, if it is known.
    pub fn user_type(&self, oid: u32) -> Option<UserType> {
        self.user_type
            .lock()
            .expect("the mutex should not be poisoned")
            .get(&oid)
            .cloned()
    }

    /// Returns whether the type must be looked up on the server.
    pub fn is_unknown(&self, oid: u32) -> bool {
        self.name(oid).is_none()
    }

    /// Records a user-defined type.
    pub fn insert(&self, oid: u32, user_type: UserType) {
        self.user_type
            .lock()
            .expect("the mutex should not be poisoned")
            .insert(oid, user_type);
    }

    /// Returns the result column with this name and type.
    pub fn column(&self, name: &str, oid: u32) -> Column {
        Column {
            name: name.into(),
            type_name: self
                .name(oid)
                .unwrap_or_else(|| format!("oid {oid}").into()),
        }
    }
}
