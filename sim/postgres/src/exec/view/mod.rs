//! The simulated system views: `pg_locks`, `pg_prepared_xacts`, `pg_stat_activity`, the system
//! catalogs, and `pgrowlocks`.
//!
//! Reads of these views are volatile and therefore journaled: a statement that blocks and resumes
//! sees the same rows again.

mod activity;
mod catalog;
mod locks;
mod row_locks;

use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::uncommitted;
use rowlock_model::{PostgresVersion, Row, Value};
use rowlock_sql_postgres::plan::catalog::{RelationId, VirtualTable};
use rowlock_sql_postgres::plan::types::Type;

pub(super) use self::catalog::{CachedCatalog, key_text};
use super::bound::OuterScope;
use super::{Exec, Stop};
use crate::lock::SHARED_RELATIONS;
use crate::{LockMode, Prepared, RelId, Tag};

/// The name, OID and columns of a view.
type Definition = (&'static str, u32, &'static [(&'static str, Type)]);

const VIEWS: [Definition; 3] = [
    (
        "pg_locks",
        12_143,
        &[
            ("locktype", Type::Text),
            ("database", Type::Oid),
            ("relation", Type::Oid),
            ("page", Type::Int4),
            ("tuple", Type::Int2),
            ("virtualxid", Type::Text),
            ("transactionid", Type::Xid),
            ("classid", Type::Oid),
            ("objid", Type::Oid),
            ("objsubid", Type::Int2),
            ("virtualtransaction", Type::Text),
            ("pid", Type::Int4),
            ("mode", Type::Text),
            ("granted", Type::Bool),
            ("fastpath", Type::Bool),
            ("waitstart", Type::TimestampTz),
        ],
    ),
    (
        "pg_prepared_xacts",
        12_090,
        &[
            ("transaction", Type::Xid),
            ("gid", Type::Text),
            ("prepared", Type::TimestampTz),
            ("owner", Type::Name),
            ("database", Type::Name),
        ],
    ),
    (
        "pg_stat_activity",
        12_216,
        &[
            ("datid", Type::Oid),
            ("datname", Type::Name),
            ("pid", Type::Int4),
            ("leader_pid", Type::Int4),
            ("usesysid", Type::Oid),
            ("usename", Type::Name),
            ("application_name", Type::Text),
            ("client_addr", Type::Text),
            ("client_hostname", Type::Text),
            ("client_port", Type::Int4),
            ("backend_start", Type::TimestampTz),
            ("xact_start", Type::TimestampTz),
            ("query_start", Type::TimestampTz),
            ("state_change", Type::TimestampTz),
            ("wait_event_type", Type::Text),
            ("wait_event", Type::Text),
            ("state", Type::Text),
            ("backend_xid", Type::Xid),
            ("backend_xmin", Type::Xid),
            ("query_id", Type::Int8),
            ("query", Type::Text),
            ("backend_type", Type::Text),
        ],
    ),
];

/// The name of the only database.
pub(super) const DATABASE: &str = "postgres";

/// The OID of the only database, as shown in `pg_locks.database`.
const DATABASE_OID: i64 = 5;

/// Looks up a system view or catalog by name.
pub(crate) fn view(name: &str, version: PostgresVersion) -> Option<Arc<VirtualTable>> {
    let Some((name, _, columns)) = VIEWS.iter().find(|(n, ..)| *n == name) else {
        return catalog::lookup(name, version).map(Arc::new);
    };
    Some(Arc::new(VirtualTable {
        name: (*name).into(),
        columns: columns.iter().map(|(n, ty)| ((*n).into(), *ty)).collect(),
        ..VirtualTable::default()
    }))
}

/// Returns the OID of the named view.
pub(crate) fn view_id(name: &str) -> Option<RelId> {
    let views = VIEWS.iter().map(|(name, id, _)| (*name, *id));
    let (_, id) = views.chain(SHARED_RELATIONS).find(|(n, _)| *n == name)?;
    Some(RelationId(id))
}

/// Returns the name of the view with the given OID.
pub(crate) fn view_name(id: RelId) -> Option<Arc<str>> {
    let views = VIEWS.iter().map(|(name, id, _)| (*name, *id));
    let (name, _) = views.chain(SHARED_RELATIONS).find(|(_, n)| *n == id.0)?;
    Some(name.into())
}

impl Exec<'_> {
    /// Returns the current rows of a view.
    pub(super) fn view_rows(
        &mut self,
        view: &VirtualTable,
        outer: OuterScope<'_>,
    ) -> Result<Vec<Row>, Stop> {
        uncommitted::mark_observed();
        if let Some(rows) = self.catalog_rows(view, outer)? {
            return Ok(decode_rows(rows));
        }
        self.store.observe_activity()?;
        self.store.record_view_read();
        let Exec {
            run,
            store,
            session,
            ..
        } = self;
        let recorded = run.once_value(|| {
            let rows: Vec<Value> = match &*view.name {
                "pg_locks" => locks::rows(store),
                "pg_prepared_xacts" => store.prepared().iter().map(prepared_row).collect(),
                _ => activity::rows(store, *session),
            };
            Ok(Value::Array(rows.into()))
        })?;
        Ok(decode_rows(recorded))
    }

    /// Registers the locks on the views that the statement reads, so that it sees them in
    /// `pg_locks`.
    pub(super) fn lock_views(&mut self) {
        let info = Rc::clone(&self.info);
        for view in &info.views {
            let reads = match &**view {
                "pg_stat_activity" => SHARED_RELATIONS.map(|(_, id)| RelationId(id)).to_vec(),
                _ => Vec::new(),
            };
            for relation in view_id(view).into_iter().chain(reads) {
                self.store.record_lock_for_views(
                    self.session,
                    Tag::Relation(relation),
                    LockMode::AccessShare,
                );
            }
        }
    }
}

fn prepared_row(prepared: &Prepared) -> Value {
    let row = [
        Value::Int(i64::from(prepared.xid.0)),
        Value::Text(Arc::clone(&prepared.identifier)),
        Value::TimestampTz(prepared.at_micros),
        Value::text("postgres"),
        Value::text(DATABASE),
    ];
    Value::Array(row.into())
}

/// Decodes the rows of a view from their journaled form.
fn decode_rows(recorded: Value) -> Vec<Row> {
    let Value::Array(rows) = recorded else {
        unreachable!("a view was recorded as {recorded:?}")
    };
    rows.iter()
        .map(|row| match row {
            Value::Array(row) => Arc::clone(row),
            other => unreachable!("a view's row was recorded as {other:?}"),
        })
        .collect()
}
