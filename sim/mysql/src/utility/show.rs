//! Execution of `SHOW` and `DESCRIBE`.

use std::fmt::Write as _;
use std::sync::Arc;

use rowlock_engine::database::START_MICROS;
use rowlock_engine::observation::Observed;
use rowlock_model::schedule::SessionId;
use rowlock_model::{Column, DbError, QueryResult, Row, Value};
use rowlock_sql_mysql_sqlite::catalog::{
    self, Catalog as _, Index, ReferentialAction, Table, unqualified,
};
use rowlock_sql_mysql_sqlite::collate::like;
use rowlock_sql_mysql_sqlite::parse::ast::{Ident, Show, ShowFilter, TableName};
use rowlock_sql_mysql_sqlite::plan::expr::{Expr, HostFunction};
use rowlock_sql_mysql_sqlite::types::{Collation, DeclaredType};

use super::lock_views::{self, Reader};
use crate::database::MySql;
use crate::flavor::Flavor;
use crate::session::ansi_quotes::requote;
use crate::session::statement::{Interrupt, ParsedStatement};
use crate::storage::layout::TableLayout;
use crate::storage::store::Store;

/// Builds a result set whose columns are all reported as `varchar`.
pub(crate) fn text_result(columns: &[&str], rows: Vec<Vec<Value>>) -> QueryResult {
    let column = |name: &&str| Column {
        name: (*name).into(),
        type_name: "varchar".into(),
    };
    QueryResult {
        columns: columns.iter().map(column).collect(),
        rows: rows.into_iter().map(Row::from).collect(),
        ..QueryResult::tag("SHOW")
    }
}

/// Applies the `LIKE` or `WHERE` filter of a `SHOW` statement to its result.
fn apply_filter(
    flavor: Flavor,
    mut result: QueryResult,
    filter: Option<&ShowFilter>,
) -> Result<QueryResult, DbError> {
    let text = |value: Option<&Value>| crate::errors::display_value(value.unwrap_or(&Value::Null));
    match filter {
        None => {}
        Some(ShowFilter::Like(pattern)) => {
            let fits = |row: &&Row| matches(&text(row.first()), Some(pattern));
            result.rows = result.rows.iter().filter(fits).cloned().collect();
        }
        Some(ShowFilter::Equals(column, expected)) => {
            let named = |c: &Column| c.name.eq_ignore_ascii_case(&column.name);
            let Some(at) = result.columns.iter().position(named) else {
                let clause = if flavor.is_mariadb() {
                    "WHERE"
                } else {
                    "where clause"
                };
                let message = format!("Unknown column '{}' in '{clause}'", column.name);
                return Err(crate::errors::mysql(1054, "42S22", message).at(column.at));
            };
            let is_it =
                |value: Option<&Value>| text(value).to_lowercase() == expected.to_lowercase();
            let fits = |row: &&Row| is_it(row.get(at));
            result.rows = result.rows.iter().filter(fits).cloned().collect();
        }
    }
    Ok(result)
}

/// Returns the name of the first column of a listing, which repeats a `LIKE` pattern.
fn header(name: &str, filter: Option<&ShowFilter>) -> String {
    match filter {
        Some(ShowFilter::Like(pattern)) => format!("{name} ({pattern})"),
        _ => name.to_owned(),
    }
}

fn matches(name: &str, pattern: Option<&String>) -> bool {
    pattern.is_none_or(|pattern| like(Collation::Utf8mb4GeneralCi, name, pattern, Some('\\')))
}

impl MySql {
    pub(crate) fn show(
        &mut self,
        session: SessionId,
        show: &Show,
        parsed: &ParsedStatement,
    ) -> Result<QueryResult, Interrupt> {
        Ok(match show {
            Show::Variables { global, like } => {
                self.show_variables(session, *global, like.as_ref(), parsed)?
            }
            Show::Warnings { errors_only, count } => {
                self.show_warnings(session, *errors_only, *count)
            }
            Show::CreateTable(name) => {
                let layout = self.table_for_show(session, name)?;
                let next = self.store.next_auto_increment(layout.table.id);
                let mut text = create_table_text(&self.store, &layout.table, next)?;
                if self.has_ansi_quotes(session) {
                    text = requote(&text, self.store.flavor.dialect(), '`', '"')
                        .map_err(|error| error.at(name.name.at))?;
                }
                let row = vec![
                    Value::text(unqualified(&layout.table.name)),
                    Value::text(text),
                ];
                text_result(&["Table", "Create Table"], vec![row])
            }
            Show::Columns { name, full, filter } => {
                let result = self.show_columns(session, name, *full)?;
                apply_filter(self.store.flavor, result, filter.as_ref())?
            }
            Show::Index { name, filter } => {
                let layout = self.table_for_show(session, name)?;
                let result = super::information_schema::show_index(&self.store, &layout)?;
                apply_filter(self.store.flavor, result, filter.as_ref())?
            }
            Show::TableStatus { schema, filter } => {
                let database = self.named_database(session, schema.as_ref())?;
                let result =
                    super::information_schema::table_status(&self.store, session, &database);
                let mut result = apply_filter(self.store.flavor, result, filter.as_ref())?;
                self.fill_in_auto_increments(session, &database, &mut result);
                result
            }
            Show::Uptime => {
                let seconds = (self.store.now_micros() - START_MICROS).max(0) / 1_000_000;
                let row = vec![Value::text("Uptime"), Value::text(seconds.to_string())];
                text_result(&["Variable_name", "Value"], vec![row])
            }
            Show::Processlist => {
                self.store.observe(Observed::Activity);
                let reader = Reader {
                    session,
                    text: &parsed.text,
                };
                let columns = [
                    "Id", "User", "Host", "db", "Command", "Time", "State", "Info", "Progress",
                ];
                let mut rows = lock_views::processes(&self.store, reader);
                if !self.store.flavor.is_mariadb() {
                    return Ok(text_result(&columns[..8], rows));
                }
                for row in &mut rows {
                    row.push(Value::text("0.000"));
                }
                text_result(&columns, rows)
            }
            Show::Tables {
                schema,
                full,
                filter,
            } => self.show_tables(session, schema.as_ref(), *full, filter.as_ref())?,
            Show::CreateDatabase(name) => {
                let name = self.named_database(session, Some(name))?;
                let (charset, collation, is_default) =
                    collation_info(self.store.databases()[&name]);
                let is_mariadb = self.store.flavor.is_mariadb();
                let mut text =
                    format!("CREATE DATABASE `{name}` /*!40100 DEFAULT CHARACTER SET {charset}");
                if is_mariadb || !is_default || charset == "utf8mb4" {
                    let _ = write!(text, " COLLATE {collation}");
                }
                text += if is_mariadb {
                    " */"
                } else {
                    " */ /*!80016 DEFAULT ENCRYPTION='N' */"
                };
                if self.has_ansi_quotes(session) {
                    text = text.replace('`', "\"");
                }
                let row = vec![Value::Text(name), Value::text(text)];
                text_result(&["Database", "Create Database"], vec![row])
            }
            Show::Databases(filter) => {
                self.store.record_schema_read();
                let mut all = self.store.all_databases();
                all.sort_by(|a, b| a.0.cmp(&b.0));
                let rows = all.into_iter().map(|(name, _)| vec![Value::Text(name)]);
                let result = text_result(&[&header("Database", filter.as_ref())], rows.collect());
                apply_filter(self.store.flavor, result, filter.as_ref())?
            }
        })
    }

    fn show_tables(
        &mut self,
        session: SessionId,
        database: Option<&Ident>,
        full: bool,
        filter: Option<&ShowFilter>,
    ) -> Result<QueryResult, DbError> {
        let database = self.named_database(session, database)?;
        let schema = self.store.schema();
        let mut tables = Vec::new();
        if self.store.flavor.lists_temporary_tables() {
            let temporary = schema.temporary_tables(session);
            tables.extend(temporary.map(|(name, _)| (Arc::clone(name), "TEMPORARY TABLE")));
        }
        for name in schema.relation_names() {
            let kind = schema.table(&name).map_or("VIEW", |_| "BASE TABLE");
            tables.push((name, kind));
        }
        let width = 1 + usize::from(full);
        let rows = tables.iter().filter_map(|(name, kind)| {
            let (home, name) = self.store.split_name(name);
            (*home == *database).then(|| [name, kind].map(Value::text)[..width].to_vec())
        });
        let columns = [
            &*header(&format!("Tables_in_{database}"), filter),
            "Table_type",
        ];
        let result = text_result(&columns[..width], rows.collect());
        apply_filter(self.store.flavor, result, filter)
    }

    /// Sets the column `Auto_increment` of `SHOW TABLE STATUS`. MySQL shows no value until the table
    /// has had a row.
    fn fill_in_auto_increments(
        &mut self,
        session: SessionId,
        database: &str,
        result: &mut QueryResult,
    ) {
        const AUTO_INCREMENT: usize = 10;
        let with_counter = |row: &Row| {
            let mut row = row.to_vec();
            let name = row[0].as_str().unwrap_or_default().into();
            let name = self
                .name_resolver(session)
                .stored_name(Some(database), &name);
            let layout = self.store.schema().table(&name);
            let counted = layout.filter(|layout| layout.table.auto_increment().is_some());
            if let Some(id) = counted.map(|layout| layout.table.id) {
                let next = self.store.next_auto_increment(id);
                if next > 1 || self.store.flavor.is_mariadb() {
                    row[AUTO_INCREMENT] = Value::Int(next);
                }
            }
            Row::from(row)
        };
        result.rows = result.rows.iter().map(with_counter).collect();
    }

    /// Executes `SHOW VARIABLES`. Rejects a pattern that could match unmodeled variables, because
    /// their rows would be missing.
    fn show_variables(
        &mut self,
        session: SessionId,
        global: bool,
        like: Option<&String>,
        parsed: &ParsedStatement,
    ) -> Result<QueryResult, DbError> {
        self.store.record_globals_read();
        let list = crate::session::variables::list(&self.store, session, global);
        let exact = like.map(|pattern| pattern.trim_end_matches('%').to_lowercase());
        // These variables exist only in debug builds of the server.
        if matches!(exact.as_deref(), Some("debug" | "debug_sync")) {
            return Ok(text_result(&["Variable_name", "Value"], Vec::new()));
        }
        if !list.iter().any(|(name, _)| exact.as_deref() == Some(name)) {
            let feature =
                "SHOW VARIABLES with a pattern that does not name a single modeled variable";
            return Err(DbError::unsupported(feature, Some(parsed.tree.offset)));
        }
        let rows = list
            .into_iter()
            .filter(|(name, _)| matches(name, like))
            .inspect(|(name, _)| crate::session::variables::observe(&mut self.store, session, name))
            .map(|(name, value)| vec![Value::text(name), Value::text(value)]);
        Ok(text_result(&["Variable_name", "Value"], rows.collect()))
    }

    fn show_warnings(&mut self, session: SessionId, errors_only: bool, count: bool) -> QueryResult {
        self.store.observe(Observed::Diagnostics);
        let diagnostics = self.store.session(session).diagnostics.clone();
        let displayed = diagnostics
            .iter()
            .filter(|d| !errors_only || d.level == "Error");
        let rows: Vec<Vec<Value>> = displayed
            .map(|d| {
                vec![
                    Value::text(d.level),
                    Value::Int(i64::from(d.code)),
                    Value::Text(d.message.clone()),
                ]
            })
            .collect();
        if count {
            let name = if errors_only {
                "@@session.error_count"
            } else {
                "@@session.warning_count"
            };
            return text_result(&[name], vec![vec![Value::Int(rows.len() as i64)]]);
        }
        text_result(&["Level", "Code", "Message"], rows)
    }

    fn table_for_show(
        &self,
        session: SessionId,
        name: &TableName,
    ) -> Result<std::rc::Rc<TableLayout>, DbError> {
        let name = self.stored_name(session, name);
        let unmodeled = &self.store.schema().unmodeled;
        unmodeled.check(super::unmodeled::Object::Relation, &name)?;
        let Some(layout) = self.store.schema().table(&name) else {
            return Err(self.no_such_table(&name));
        };
        Ok(std::rc::Rc::clone(layout))
    }

    fn show_columns(
        &mut self,
        session: SessionId,
        name: &TableName,
        full: bool,
    ) -> Result<QueryResult, DbError> {
        let columns = ["Field", "Type", "Null", "Key", "Default", "Extra"];
        let current = self.store.session(session).schema.clone();
        let schema = name.schema.as_ref().map_or(&current, |s| &s.name);
        if *schema != *self.store.database()
            && let Some(view) = lock_views::find(self.store.flavor, schema, &name.name.name)
        {
            if full {
                return Err(DbError::unsupported(
                    "SHOW FULL COLUMNS of this table",
                    None,
                ));
            }
            let rows = lock_views::describe_rows(self.store.flavor, &view)?;
            return Ok(text_result(&columns, rows));
        }
        let layout = self.table_for_show(session, name)?;
        let flavor = self.store.flavor;
        let table = &layout.table;
        let mut rows = Vec::new();
        for (position, column) in table.columns.iter().enumerate() {
            let mut row = vec![
                Value::Text(column.name.clone()),
                Value::text(type_text(flavor, column)?),
                Value::text(if column.not_null.is_some() {
                    "NO"
                } else {
                    "YES"
                }),
                Value::text(describe_key(table, position)),
                listed_default(flavor, column)?.map_or(Value::Null, Value::text),
                Value::text(describe_extra(flavor, column)?),
            ];
            if full {
                let collation = if has_collation(flavor, &column.ty) {
                    Value::text(column.collation.name())
                } else {
                    Value::Null
                };
                row.insert(2, collation);
                row.push(Value::text("select,insert,update,references"));
                row.push(Value::text(column.comment.as_deref().unwrap_or("")));
            }
            rows.push(row);
        }
        if full {
            let columns = [
                "Field",
                "Type",
                "Collation",
                "Null",
                "Key",
                "Default",
                "Extra",
                "Privileges",
                "Comment",
            ];
            return Ok(text_result(&columns, rows));
        }
        Ok(text_result(&columns, rows))
    }
}

/// Returns the `Key` column of `DESCRIBE`.
pub(crate) fn describe_key(table: &Table, column: usize) -> &'static str {
    let leads = |index: &&Index| index.keys.first().and_then(|k| k.column()) == Some(column);
    let in_primary = table.primary().is_some_and(|at| {
        table.indexes[at]
            .keys
            .iter()
            .any(|k| k.column() == Some(column))
    });
    if in_primary {
        return "PRI";
    }
    let single = |index: &&Index| index.unique && index.keys.len() == 1;
    if table.indexes.iter().filter(leads).any(|i| single(&i)) {
        return "UNI";
    }
    if table.indexes.iter().any(|i| leads(&i)) {
        return "MUL";
    }
    ""
}

/// Returns whether the server reports a collation for columns of this type.
fn has_collation(flavor: Flavor, ty: &DeclaredType) -> bool {
    match ty {
        DeclaredType::Char(_)
        | DeclaredType::Varchar(_)
        | DeclaredType::Text(_)
        | DeclaredType::Enum(_) => true,
        DeclaredType::Json => flavor.is_mariadb(),
        _ => false,
    }
}

fn escape_quotes(text: &str) -> String {
    text.replace('\\', "\\\\").replace('\'', "\\'")
}

/// Returns the default of a column as `DESCRIBE` and `information_schema` list it. MySQL escapes the
/// text of an expression once more.
pub(crate) fn listed_default(
    flavor: Flavor,
    column: &catalog::Column,
) -> Result<Option<String>, DbError> {
    let is_escaped = column.has_default_expression && !flavor.is_mariadb();
    let text = default_text(flavor, column)?;
    Ok(text.map(|text| {
        if is_escaped {
            escape_quotes(&text)
        } else {
            text
        }
    }))
}

/// Returns the default of a column as unquoted text, or `None` if it has none.
fn default_text(flavor: Flavor, column: &catalog::Column) -> Result<Option<String>, DbError> {
    let value = match &column.default {
        None | Some(Expr::Const(Value::Null)) => return Ok(None),
        Some(Expr::Const(Value::Text(text)))
            if column.has_default_expression
                && !flavor.is_mariadb()
                && text.bytes().all(|byte| (b' '..=b'~').contains(&byte)) =>
        {
            return Ok(Some(format!("_utf8mb4'{}'", escape_quotes(text))));
        }
        Some(expr) if column.has_default_expression && !flavor.is_mariadb() => {
            let text = current_timestamp_text(flavor, expr)?;
            let digits = text.trim_matches(|c: char| !c.is_ascii_digit());
            return Ok(Some(format!("now({digits})")));
        }
        Some(Expr::Const(value)) => value,
        Some(expr) => return current_timestamp_text(flavor, expr).map(Some),
    };
    let text = crate::errors::display_value(value);
    let unsupported = || DbError::unsupported("this DEFAULT in SHOW", None);
    let is_long = |seconds: usize, fsp: u8| {
        let fraction = if fsp > 0 { usize::from(fsp) + 1 } else { 0 };
        text.len() == seconds + fraction
    };
    Ok(Some(match &column.ty {
        // Decimals are shown with their full scale.
        DeclaredType::Decimal { scale, .. } => {
            let (whole, fraction) = text.split_once('.').unwrap_or((&text, ""));
            let scale = usize::from(*scale);
            match scale {
                _ if fraction.len() > scale => return Err(unsupported()),
                0 => text,
                _ => format!("{whole}.{fraction:0<scale$}"),
            }
        }
        DeclaredType::Float | DeclaredType::Double => {
            let number: f64 = text.parse().map_err(|_| unsupported())?;
            number.to_string()
        }
        DeclaredType::Bit(_) => {
            let number = match value {
                Value::Int(number) => *number,
                Value::Bytes(bytes) if bytes.len() < 8 => {
                    bytes.iter().fold(0, |n, byte| n << 8 | i64::from(*byte))
                }
                _ => return Err(unsupported()),
            };
            format!("b'{number:b}'")
        }
        DeclaredType::Time(fsp) if !is_long(8, *fsp) => return Err(unsupported()),
        DeclaredType::DateTime(fsp) | DeclaredType::Timestamp(fsp) if !is_long(19, *fsp) => {
            return Err(unsupported());
        }
        _ => text,
    }))
}

/// Returns the `Extra` column of `DESCRIBE`.
pub(crate) fn describe_extra(flavor: Flavor, column: &catalog::Column) -> Result<String, DbError> {
    let mut words = Vec::new();
    if column.generated.is_some() {
        words.push(format!(
            "{} GENERATED",
            if column.stored { "STORED" } else { "VIRTUAL" }
        ));
    }
    if column.auto_increment {
        words.push("auto_increment".to_owned());
    }
    let is_constant = matches!(column.default, None | Some(Expr::Const(_)));
    if !flavor.is_mariadb() && (column.has_default_expression || !is_constant) {
        words.push("DEFAULT_GENERATED".to_owned());
    }
    if let Some(expr) = &column.on_update {
        words.push(format!(
            "on update {}",
            current_timestamp_text(flavor, expr)?
        ));
    }
    Ok(words.join(" "))
}

/// Formats the type of a column as `SHOW CREATE TABLE` does.
///
/// # Errors
/// Returns an `unsupported` error if the text depends on information that is not tracked, such as
/// the display width of a column derived from a query.
pub(crate) fn type_text(flavor: Flavor, column: &catalog::Column) -> Result<String, DbError> {
    let ty = &column.ty;
    let sized = |name: &str, n: u32| Ok(format!("{name}({n})"));
    let fraction = |name: &str, fsp: u8| match fsp {
        0 => Ok(name.to_owned()),
        fsp => Ok(format!("{name}({fsp})")),
    };
    match ty {
        DeclaredType::Int { bytes, unsigned } if flavor.is_mariadb() || *bytes == 1 => {
            let default = match (bytes, unsigned) {
                (1, false) => 4,
                (1, true) => 3,
                (2, false) => 6,
                (2, true) => 5,
                (3, false) => 9,
                (3, true) => 8,
                (4, false) => 11,
                (4, true) => 10,
                _ => 20,
            };
            let width = match column.display_width {
                Some(0) => {
                    let feature = "the display width of an integer in SHOW";
                    return Err(DbError::unsupported(feature, None));
                }
                width => width.unwrap_or(default),
            };
            let name = ty.name();
            let (name, end) = name.split_once(' ').unwrap_or((&name, ""));
            let end = if end.is_empty() {
                String::new()
            } else {
                format!(" {end}")
            };
            // MySQL shows the display width only for booleans.
            if flavor.is_mariadb() || width == 1 && !unsigned {
                Ok(format!("{name}({width}){end}"))
            } else {
                Ok(format!("{name}{end}"))
            }
        }
        DeclaredType::Year if flavor.is_mariadb() => Ok("year(4)".to_owned()),
        DeclaredType::Json if flavor.is_mariadb() => Ok("longtext".to_owned()),
        DeclaredType::Bit(n) => Ok(format!("bit({n})")),
        DeclaredType::Char(n) => sized("char", *n),
        DeclaredType::Varchar(n) => sized("varchar", *n),
        DeclaredType::Binary(n) => sized("binary", *n),
        DeclaredType::Varbinary(n) => sized("varbinary", *n),
        DeclaredType::Decimal {
            precision,
            scale,
            unsigned,
        } => {
            let end = if *unsigned { " unsigned" } else { "" };
            Ok(format!("decimal({precision},{scale}){end}"))
        }
        DeclaredType::Time(fsp) => fraction("time", *fsp),
        DeclaredType::DateTime(fsp) => fraction("datetime", *fsp),
        DeclaredType::Timestamp(fsp) => fraction("timestamp", *fsp),
        DeclaredType::Text(n) => Ok(sized_text("text", *n).to_owned()),
        DeclaredType::Blob(n) => Ok(sized_text("blob", *n).to_owned()),
        DeclaredType::Enum(labels) => {
            let labels: Vec<String> = labels.iter().map(|l| quoted(l)).collect();
            Ok(format!("enum({})", labels.join(",")))
        }
        other => Ok(other.name()),
    }
}

fn sized_text(base: &'static str, bytes: u32) -> &'static str {
    match (base, bytes) {
        ("text", 255) => "tinytext",
        ("text", 65_535) => "text",
        ("text", 16_777_215) => "mediumtext",
        ("text", _) => "longtext",
        (_, 255) => "tinyblob",
        (_, 65_535) => "blob",
        (_, 16_777_215) => "mediumblob",
        _ => "longblob",
    }
}

pub(crate) fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// Returns the output of `SHOW CREATE TABLE`.
fn create_table_text(store: &Store, table: &Table, next: i64) -> Result<String, DbError> {
    let flavor = store.flavor;
    if !table.checks.is_empty() {
        return Err(DbError::unsupported("CHECK constraints in SHOW", None));
    }
    let mut parts = Vec::new();
    for column in &table.columns {
        parts.push(column_text(flavor, table, column)?);
    }
    let mut indexes: Vec<&Index> = table.indexes.iter().collect();
    indexes.sort_by_key(|index| (!index.primary, !index.unique));
    for index in indexes {
        parts.push(index_text(table, index)?);
    }
    for key in &table.foreign_keys {
        let columns: Vec<String> = key
            .columns
            .iter()
            .map(|c| format!("`{}`", table.columns[*c].name))
            .collect();
        let parents: Vec<String> = key
            .parent_columns
            .iter()
            .map(|c| format!("`{c}`"))
            .collect();
        let mut text = format!(
            "CONSTRAINT `{}` FOREIGN KEY ({}) REFERENCES {} ({})",
            key.name,
            columns.join(", "),
            store.quoted_parent(table, key),
            parents.join(", ")
        );
        for (event, action) in [("DELETE", key.on_delete), ("UPDATE", key.on_update)] {
            let action = match action {
                ReferentialAction::NoAction => continue,
                ReferentialAction::Restrict => "RESTRICT",
                ReferentialAction::Cascade => "CASCADE",
                ReferentialAction::SetNull => "SET NULL",
                ReferentialAction::SetDefault => "SET DEFAULT",
            };
            let _ = write!(text, " ON {event} {action}");
        }
        parts.push(text);
    }
    let mut text = format!(
        "CREATE TABLE `{}` (\n  {}\n)",
        unqualified(&table.name),
        parts.join(",\n  ")
    );
    text += " ENGINE=InnoDB";
    if table.auto_increment().is_some() && next > 1 {
        let _ = write!(text, " AUTO_INCREMENT={next}");
    }
    let (charset, collation, is_default) = collation_info(table.collation);
    let _ = write!(text, " DEFAULT CHARSET={charset}");
    if flavor.is_mariadb() || !is_default || charset == "utf8mb4" {
        let _ = write!(text, " COLLATE={collation}");
    }
    if let Some(format) = &table.row_format {
        let _ = write!(text, " ROW_FORMAT={format}");
    }
    Ok(text)
}

/// Returns the character set and name of a collation, and whether it is the default for that
/// character set.
fn collation_info(collation: Collation) -> (&'static str, &'static str, bool) {
    let charset = collation.charset();
    let name = collation.name();
    let default = Collation::default_for_charset(charset, rowlock_model::Dialect::MySql);
    (charset, name, default == Some(collation))
}

fn column_text(flavor: Flavor, table: &Table, column: &catalog::Column) -> Result<String, DbError> {
    if column.generated.is_some() {
        return Err(DbError::unsupported("a generated column in SHOW", None));
    }
    let mut text = format!("`{}` {}", column.name, type_text(flavor, column)?);
    if has_collation(flavor, &column.ty) && column.collation != table.collation {
        let (charset, collation, _) = collation_info(column.collation);
        if charset != "utf8mb4" {
            let feature = "a column's own character set in SHOW";
            return Err(DbError::unsupported(feature, None));
        }
        let _ = write!(text, " CHARACTER SET {charset} COLLATE {collation}");
    }
    if column.not_null.is_some() {
        text += " NOT NULL";
    } else if matches!(column.ty, DeclaredType::Timestamp(_)) {
        text += " NULL";
    }
    let is_long = matches!(column.ty, DeclaredType::Text(_) | DeclaredType::Blob(_));
    let has_no_default = is_long && !flavor.is_mariadb();
    match &column.default {
        None if column.not_null.is_some() || has_no_default => {}
        None | Some(Expr::Const(Value::Null)) => text += " DEFAULT NULL",
        Some(default) => {
            let displayed = default_text(flavor, column)?.unwrap_or_default();
            let is_number = matches!(
                column.ty,
                DeclaredType::Int { .. }
                    | DeclaredType::Decimal { .. }
                    | DeclaredType::Float
                    | DeclaredType::Double
            );
            let is_bare = !matches!(default, Expr::Const(_))
                || is_number && flavor.is_mariadb()
                || matches!(column.ty, DeclaredType::Bit(_));
            let displayed = if column.has_default_expression && !flavor.is_mariadb() {
                format!("({displayed})")
            } else if is_bare {
                displayed
            } else {
                quoted(&displayed)
            };
            let _ = write!(text, " DEFAULT {displayed}");
        }
    }
    if let Some(expr) = &column.on_update {
        let _ = write!(text, " ON UPDATE {}", current_timestamp_text(flavor, expr)?);
    }
    if column.auto_increment {
        text += " AUTO_INCREMENT";
    }
    if let Some(comment) = &column.comment {
        let _ = write!(text, " COMMENT {}", quoted(comment));
    }
    if column.is_json {
        let _ = write!(text, " CHECK (json_valid(`{}`))", column.name);
    }
    Ok(text)
}

/// Formats a current-time default such as `CURRENT_TIMESTAMP(6)`.
fn current_timestamp_text(flavor: Flavor, expr: &Expr) -> Result<String, DbError> {
    let Expr::Host {
        function: HostFunction::Now,
        args,
    } = expr
    else {
        return Err(DbError::unsupported("this DEFAULT in SHOW", None));
    };
    let text = match args.first() {
        Some(Expr::Const(Value::Int(fsp))) if *fsp > 0 => format!("CURRENT_TIMESTAMP({fsp})"),
        _ if flavor.is_mariadb() => "CURRENT_TIMESTAMP()".to_owned(),
        _ => "CURRENT_TIMESTAMP".to_owned(),
    };
    Ok(if flavor.is_mariadb() {
        text.to_lowercase()
    } else {
        text
    })
}

fn index_text(table: &Table, index: &Index) -> Result<String, DbError> {
    let mut keys = Vec::new();
    for key in &index.keys {
        let Some(column) = key.column() else {
            return Err(DbError::unsupported(
                "an index on an expression in SHOW",
                None,
            ));
        };
        let part = key
            .prefix
            .map_or(String::new(), |length| format!("({length})"));
        let end = if key.descending { " DESC" } else { "" };
        keys.push(format!("`{}`{part}{end}", table.columns[column].name));
    }
    let keys = keys.join(",");
    Ok(match (index.primary, index.unique) {
        (true, _) => format!("PRIMARY KEY ({keys})"),
        (_, true) => format!("UNIQUE KEY `{}` ({keys})", index.name),
        (_, false) => format!("KEY `{}` ({keys})", index.name),
    })
}
