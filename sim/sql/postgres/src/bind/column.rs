//! Derives the names of result columns, like PostgreSQL's `FigureColname`.

use sqlparser::ast::{AccessExpr, ArrayElemTypeDef, DataType, Expr, SelectItem, SetExpr};

use super::ident;

/// Returns a candidate name and its strength. A column or function name outranks a type name.
fn name_with_strength(e: &Expr) -> Option<(String, u8)> {
    let sure = |s: &str| Some((s.to_owned(), 2));
    match e {
        Expr::Identifier(name) => Some((ident(name), 2)),
        Expr::CompoundIdentifier(parts) => parts.last().map(|p| (ident(p), 2)),
        Expr::Nested(inner) => name_with_strength(inner),
        Expr::Collate { expr, .. } => name_with_strength(expr),
        Expr::CompoundFieldAccess { root, access_chain } => match access_chain.last() {
            Some(AccessExpr::Dot(field)) => name_with_strength(field),
            _ => name_with_strength(root),
        },
        Expr::Function(f) => {
            let name = f.name.0.last()?.as_ident().map(ident)?;
            Some((name, 2))
        }
        Expr::Cast {
            expr, data_type, ..
        } => match name_with_strength(expr) {
            Some((name, 2)) => Some((name, 2)),
            _ => Some((type_name(data_type), 1)),
        },
        Expr::TypedString(t) => Some((type_name(&t.data_type), 1)),
        Expr::Interval(_) => Some(("interval".to_owned(), 1)),
        Expr::Case { else_result, .. } => match else_result.as_deref().and_then(name_with_strength)
        {
            Some((name, 2)) => Some((name, 2)),
            _ => Some(("case".to_owned(), 1)),
        },
        Expr::Exists { negated: false, .. } => sure("exists"),
        Expr::Subquery(query) => sure(&first_column(&query.body)?),
        Expr::Array(_) => sure("array"),
        Expr::Extract { .. } => sure("extract"),
        Expr::Ceil { .. } => sure("ceil"),
        Expr::Floor { .. } => sure("floor"),
        Expr::Overlay { .. } => sure("overlay"),
        Expr::Position { .. } => sure("position"),
        Expr::Substring { shorthand, .. } => sure(if *shorthand { "substr" } else { "substring" }),
        Expr::Trim { trim_where, .. } => sure(match trim_where {
            Some(sqlparser::ast::TrimWhereField::Leading) => "ltrim",
            Some(sqlparser::ast::TrimWhereField::Trailing) => "rtrim",
            _ => "btrim",
        }),
        Expr::AtTimeZone { .. } => sure("timezone"),
        Expr::Tuple(_) => sure("row"),
        _ => None,
    }
}

/// Returns the name of the first column of a query, unless that comes from `*`.
fn first_column(mut body: &SetExpr) -> Option<String> {
    loop {
        body = match body {
            SetExpr::Query(query) => &query.body,
            SetExpr::SetOperation { left, .. } => left,
            SetExpr::Values(_) => return Some("column1".to_owned()),
            SetExpr::Select(select) => {
                return match select.projection.first()? {
                    SelectItem::UnnamedExpr(e) => Some(column_name(e)),
                    SelectItem::ExprWithAlias { alias, .. } => Some(ident(alias)),
                    _ => None,
                };
            }
            _ => return None,
        };
    }
}

/// Returns the name of a result column that has no alias.
pub(super) fn column_name(e: &Expr) -> String {
    name_with_strength(e).map_or_else(|| "?column?".to_owned(), |(name, _)| name)
}

/// Returns the catalog name of a type, which a cast uses as its column name.
fn type_name(ty: &DataType) -> String {
    match ty {
        DataType::Custom(name, _) => return super::table::last_ident(name),
        DataType::Array(ArrayElemTypeDef::SquareBracket(element, _)) => return type_name(element),
        _ => {}
    }
    let text = ty.to_string().to_ascii_lowercase();
    let base = text.split('(').next().unwrap_or_default();
    let base = base.trim_end_matches("[]").trim();
    match base {
        "int" | "integer" => "int4",
        "bigint" => "int8",
        "smallint" => "int2",
        "boolean" => "bool",
        "double precision" | "float" => "float8",
        "real" => "float4",
        "character varying" | "char varying" => "varchar",
        "char" | "character" => "bpchar",
        "decimal" | "dec" => "numeric",
        "timestamp without time zone" => "timestamp",
        "timestamp with time zone" => "timestamptz",
        "time without time zone" => "time",
        other => other,
    }
    .to_owned()
}
