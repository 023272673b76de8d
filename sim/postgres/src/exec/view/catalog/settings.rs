//! `pg_settings`. Many parameters are not modeled, so a query must select its rows by name.

use std::rc::Rc;

use rowlock_model::{DbError, Row, Value};
use rowlock_sql_postgres::plan::catalog::VirtualTable;
use rowlock_sql_postgres::plan::expr::{Compare, Expr, HostFunction};

use super::{CatalogRow, Definition, Extent, TEXT};
use crate::exec::bound::OuterScope;
use crate::exec::{Exec, Stop};

pub(super) const PG_SETTINGS: &str = "pg_settings";

/// The rows depend on the session, so [`Exec::setting_rows`] generates them.
pub(super) static CATALOGS: &[Definition] = &[Definition {
    name: PG_SETTINGS,
    oid: 12_104,
    extent: Extent::Partial,
    columns: &[
        ("name", TEXT, catalog!(@since)),
        ("setting", TEXT, catalog!(@since)),
    ],
    rows: |_, _| Vec::new(),
}];

/// The parameters whose names are not in lowercase.
const MIXED_CASE: [&str; 3] = ["DateStyle", "IntervalStyle", "TimeZone"];

/// Returns the value or array that a condition requires the column `name` to equal.
fn required_names(condition: &Expr) -> Option<&Expr> {
    match condition {
        Expr::Compare {
            op: Compare::Eq,
            sides,
            ..
        }
        | Expr::AnyOfArray {
            op: Compare::Eq,
            all: false,
            sides,
            ..
        } => {
            let is_constant = matches!(sides.1, Expr::Const(_) | Expr::Param(_) | Expr::Array(_));
            (is_constant && matches!(sides.0, Expr::Column { column: 0, .. })).then_some(&sides.1)
        }
        _ => None,
    }
}

impl Exec<'_> {
    /// Generates the rows of `pg_settings` that the conditions of `view` name.
    pub(super) fn setting_rows(
        &mut self,
        view: &VirtualTable,
        outer: OuterScope<'_>,
    ) -> Result<Rc<[CatalogRow]>, Stop> {
        let mut conditions = view.filter.iter();
        let Some(names) = conditions.find_map(|(condition, _)| required_names(condition)) else {
            let feature = "reading pg_settings without a condition on the name";
            return Err(DbError::unsupported(feature, None).into());
        };
        let names = match self.eval_on_row(names, &Row::from([]), outer)? {
            Value::Array(names) => names.to_vec(),
            name => vec![name],
        };
        let mut names: Vec<&str> = names.iter().filter_map(Value::as_str).collect();
        names.sort_by_key(|name| name.to_ascii_lowercase());
        names.dedup_by(|a, b| a.eq_ignore_ascii_case(b));
        let mut rows = Vec::new();
        // Custom parameters, whose names contain a period, are not listed.
        for name in names.into_iter().filter(|name| !name.contains('.')) {
            let mixed = MIXED_CASE
                .into_iter()
                .find(|n| n.eq_ignore_ascii_case(name));
            let name = mixed.map_or_else(|| name.to_ascii_lowercase(), str::to_owned);
            let args = [Value::text(&*name), Value::Bool(true)];
            let Value::Text(value) = self.function(HostFunction::CurrentSetting, &args)? else {
                continue;
            };
            // `SHOW` chooses a unit, whereas this view uses the parameter's base unit.
            let has_unit = value.starts_with(|c: char| c.is_ascii_digit())
                && value.ends_with(|c: char| c.is_ascii_alphabetic());
            let error = DbError::unsupported(format!("the value of {name} in pg_settings"), None);
            rows.push(CatalogRow {
                values: [Value::text(name), Value::Text(value)].into(),
                unknown: has_unit.then_some((1 << 1, error)),
            });
        }
        Ok(rows.into())
    }
}
