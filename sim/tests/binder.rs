//! Tests the binder against results recorded from PostgreSQL 15 (with `TimeZone = UTC`).
//!
//! * `binder/expressions.txt`: the result of `SELECT <expression>` for each expression, either
//!   `= name, type: value` or `! SQLSTATE message @byte`.
//! * `binder/statements.txt`: the result columns that the server describes for each statement
//!   (`= name type, name type`), or the error from parse analysis. `setup` lines create the schema.
//! * `binder/programs.txt`: statements from known bugs in queues, outboxes and locks. Each block
//!   starts with an empty schema, and every statement must bind.

use std::sync::Arc;

use rowlock_model::{DbError, ErrorClass, PostgresVersion, Row, Value};
use rowlock_sql_postgres::parse::{self, StatementKind};
use rowlock_sql_postgres::plan::catalog::{
    Catalog, EnumType, ForeignKey, Relation, RelationId, Sequence, Table, VirtualTable,
};
use rowlock_sql_postgres::plan::ddl::Ddl;
use rowlock_sql_postgres::plan::expr::{Host, HostFunction, Scope, SystemColumn, eval};
use rowlock_sql_postgres::plan::query::{Body, SubPlan};
use rowlock_sql_postgres::plan::types::{EnumId, Type, output};
use rowlock_sql_postgres::plan::{Plan, PlanKind, bind};

/// A catalog built by applying DDL plans. It also serves as an evaluation host that supports
/// nothing.
#[derive(Default)]
struct Schema {
    tables: Vec<Arc<Table>>,
    sequences: Vec<Arc<Sequence>>,
    enums: Vec<Arc<EnumType>>,
    next: u32,
}

impl Schema {
    fn id(&mut self) -> RelationId {
        self.next += 1;
        RelationId(self.next)
    }

    fn apply(&mut self, ddl: Ddl) {
        match ddl {
            Ddl::CreateTable {
                mut table,
                foreign_keys,
                sequences,
                ..
            } => {
                table.id = self.id();
                for key in foreign_keys {
                    let parent = key.parent.as_deref().unwrap_or(&table);
                    table.foreign_keys.push(ForeignKey {
                        name: key.name,
                        parent: parent.id,
                        parent_index: parent.indexes[key.parent_index].id,
                        columns: key.columns,
                        parent_columns: key.parent_columns,
                        on_delete: key.on_delete,
                        on_update: key.on_update,
                        deferrable: key.deferrable,
                        deferred: key.deferred,
                        delete_set: key.delete_set,
                        match_full: key.match_full,
                        validated: key.validated,
                        inherited: key.inherited,
                        creation_order: table.foreign_keys.len() as u32,
                    });
                }
                self.sequences.extend(sequences.into_iter().map(Arc::new));
                self.tables.push(Arc::from(table));
            }
            Ddl::CreateIndex {
                table, mut index, ..
            } => {
                index.id = self.id();
                let mut changed = (*table).clone();
                changed.indexes.push(*index);
                self.tables.retain(|t| t.id != table.id);
                self.tables.push(Arc::new(changed));
            }
            Ddl::CreateEnum(labels) => self.enums.push(Arc::new(EnumType {
                id: EnumId(self.enums.len() as u32),
                ..labels
            })),
            other => panic!("unexpected DDL: {other:?}"),
        }
    }
}

impl Catalog for Schema {
    fn server_version(&self) -> PostgresVersion {
        PostgresVersion::V15
    }

    fn relation(&self, _: Option<&str>, name: &str) -> Option<Relation> {
        if name == "pg_locks" {
            return Some(Relation::Virtual(Arc::new(VirtualTable {
                name: name.into(),
                is_partial: false,
                unused: 0,
                filter: Vec::new(),
                columns: vec![
                    ("locktype".into(), Type::Text),
                    ("pid".into(), Type::Int4),
                    ("granted".into(), Type::Bool),
                ],
            })));
        }
        let table = self.tables.iter().find(|t| &*t.name == name);
        table
            .cloned()
            .map(Relation::Table)
            .or_else(|| self.sequence(None, name).map(Relation::Sequence))
    }
    fn table(&self, id: RelationId) -> Option<Arc<Table>> {
        self.tables.iter().find(|t| t.id == id).cloned()
    }
    fn index(&self, _: Option<&str>, name: &str) -> Option<(Arc<Table>, usize)> {
        self.tables.iter().find_map(|t| {
            let at = t.indexes.iter().position(|i| &*i.name == name)?;
            Some((t.clone(), at))
        })
    }
    fn sequence(&self, _: Option<&str>, name: &str) -> Option<Arc<Sequence>> {
        self.sequences.iter().find(|s| &*s.name == name).cloned()
    }
    fn enum_type(&self, _: Option<&str>, name: &str) -> Option<Arc<EnumType>> {
        self.enums.iter().find(|e| &*e.name == name).cloned()
    }
    fn enum_by_id(&self, id: EnumId) -> Option<Arc<EnumType>> {
        self.enums.iter().find(|e| e.id == id).cloned()
    }
}

impl Host for Schema {
    type Error = DbError;

    fn call(&mut self, function: HostFunction, _: &[Value]) -> Result<Value, DbError> {
        Err(DbError::unsupported(format!("{function:?}"), None))
    }
    fn subquery_rows(&mut self, _: &SubPlan, _: &Scope<'_>) -> Result<Arc<[Row]>, DbError> {
        Err(DbError::unsupported("a subquery", None))
    }
    fn read_system_column(
        &mut self,
        _: SystemColumn,
        _: usize,
        _: &Scope<'_>,
    ) -> Result<Value, DbError> {
        Err(DbError::unsupported("a system column", None))
    }
}

/// Parses and binds `text`. Returns the plan of the last statement that is not a control statement.
fn plan(text: &str, schema: &Schema) -> Result<Option<Plan>, DbError> {
    let mut last = None;
    for statement in parse::parse(text)? {
        if let StatementKind::Data(_) = statement.kind {
            last = Some(bind(&statement, schema, &[])?);
        }
    }
    Ok(last)
}

/// Formats a result in the notation of the test files.
fn format_result(result: Result<String, DbError>) -> String {
    match result {
        Ok(text) => format!("= {text}"),
        Err(error) => {
            let position = error.position.map_or(String::new(), |p| format!(" @{p}"));
            format!("! {} {}{position}", error.code, error.message)
        }
    }
}

fn evaluate(expression: &str) -> Result<String, DbError> {
    let mut host = Schema::default();
    let Some(plan) = plan(&format!("SELECT {expression}"), &host)? else {
        panic!("no statement");
    };
    let PlanKind::Query(query) = &plan.kind else {
        panic!("not a query");
    };
    let Body::Select(select) = &query.body else {
        panic!("not a select");
    };
    let scope = Scope::empty(&[]);
    let value = eval(&select.targets[0], &scope, &mut host)?;
    let column = &plan.columns[0];
    let text = match &*value {
        Value::Null => "NULL".to_owned(),
        value => output::text(value, column.ty).replace('\n', "\\n"),
    };
    Ok(format!("{}, {}: {text}", column.name, column.ty.name()))
}

/// Checks a file of inputs and indented expected results. Unsupported inputs must be listed in
/// `unsupported`. An entry with a leading `~` allows a different message and position for the same
/// error code.
fn compare(file: &str, unsupported: &[&str], run: impl Fn(&str) -> String) {
    let mut subject = "";
    let mut compared = 0;
    let mut failures = Vec::new();
    let lines = file
        .lines()
        .filter(|l| !l.is_empty() && !l.starts_with('#') && !l.starts_with("setup "));
    for line in lines {
        let Some(expected) = line.strip_prefix("    ") else {
            subject = line;
            continue;
        };
        compared += 1;
        let got = run(subject);
        let same_code = got.get(..7) == expected.get(..7);
        let excused = unsupported.contains(&subject) && got.starts_with("! unsupported")
            || same_code
                && unsupported
                    .iter()
                    .any(|r| r.strip_prefix('~') == Some(subject));
        if got != expected && !excused {
            failures.push(format!(
                "{subject}\n    server    {expected}\n    simulator {got}"
            ));
        }
    }
    assert!(compared > 150, "only {compared} were compared");
    assert!(
        failures.is_empty(),
        "{} of {compared} differ:\n{}",
        failures.len(),
        failures.join("\n")
    );
}

#[test]
fn expressions_match_postgresql() {
    let unsupported = [
        "power(2, 0.5)",
        "json_build_array(1, 'x'::text, null, 2.0::float8, now() is null)",
        "jsonb_build_object('a')",
        "to_jsonb(array[[1,2],[3,4]])",
        r#"jsonb_pretty('{"a":[1,2],"b":{}}')"#,
        "'ab' ~ 'a('",
        "'ab' ~ '[a'",
        r#"to_char('2026-03-09'::date, 'YYYY"-W"IW')"#,
        "to_char('2026-03-09'::date, 'Day, DDth Month YYYY')",
        "to_char('2026-03-09'::date, 'FMDay, FMDD FMMonth')",
        "to_char('2026-03-09'::timestamp, 'DDD D J Q WW CC')",
        "to_char('2026-03-09 00:00'::timestamp, 'HH:MI pm')",
        "to_char('0099-03-09 00:00'::timestamp, 'YYYY YYY YY Y')",
        r#"to_char('2026-03-09 14:05:06'::timestamp, 'SSSS "literal MM" \"x')"#,
        "1 @@@ 2",
    ];
    compare(
        include_str!("binder/expressions.txt"),
        &unsupported,
        |expression| format_result(evaluate(expression)),
    );
}

#[test]
fn parse_analysis_matches_postgresql() {
    let file = include_str!("binder/statements.txt");
    let mut schema = Schema::default();
    for setup in file.lines().filter_map(|l| l.strip_prefix("setup ")) {
        match plan(setup, &schema) {
            Ok(Some(plan)) => match plan.kind {
                PlanKind::Ddl(ddl) => schema.apply(*ddl),
                _ => panic!("{setup}"),
            },
            other => panic!("{setup}: {other:?}"),
        }
    }
    // The server treats a backtick as an operator, so it reports the error one token later.
    let unsupported = ["~SELECT `id` FROM job"];
    compare(file, &unsupported, |statement| {
        format_result(plan(statement, &schema).map(|plan| {
            let plan = plan.expect("a data statement");
            let enumeration = |ty: Type| match ty {
                Type::Enum(_) => "mood",
                ty => ty.name(),
            };
            let columns: Vec<String> = plan
                .columns
                .iter()
                .map(|c| format!("{} {}", c.name, enumeration(c.ty)))
                .collect();
            columns.join(", ")
        }))
    });
}

#[test]
fn programs_of_known_bugs_bind() {
    let file = include_str!("binder/programs.txt");
    for block in file.split("\n\n").filter(|b| !b.trim().is_empty()) {
        let mut schema = Schema::default();
        for statement in block.lines().filter(|l| !l.starts_with('#')) {
            match plan(statement, &schema) {
                Ok(Some(Plan {
                    kind: PlanKind::Ddl(ddl),
                    ..
                })) => schema.apply(*ddl),
                Ok(_) => {}
                Err(error) if error.class == ErrorClass::Unsupported => {
                    panic!("{block}\n{statement}\n{error}")
                }
                Err(error) => panic!("{block}\n{statement}\n{error}"),
            }
        }
    }
}

/// PostgreSQL 15 accepts each of these statements.
#[test]
fn valid_sql_that_is_not_modeled_is_unsupported() {
    let statements = [
        "SELECT jsonb_build_array(VARIADIC '{a}'::text[])",
        "SELECT sum(1) OVER (ROWS CURRENT ROW EXCLUDE TIES)",
        "WITH RECURSIVE t AS (SELECT 0 x UNION SELECT x FROM t) CYCLE x SET c USING p SELECT * FROM t",
        "WITH RECURSIVE a AS (SELECT * FROM b), b AS (SELECT 1) SELECT * FROM a",
        "SELECT 'a' SIMILAR TO 'a%'",
        "SELECT (VALUES (1))",
        "SELECT normalize('a', NFKC)",
        "SELECT (ROW(1, 2)).f1",
        "SELECT lag(1, 1, 0.5) OVER ()",
        "SELECT '[0:1]={1,2}'::int[]",
        "SELECT interval '1-2'",
        "SELECT date 'January 8, 99 BC'",
        "DO $$ #variable_conflict use_column BEGIN END $$",
    ];
    for statement in statements {
        let error = plan(statement, &Schema::default()).expect_err(statement);
        assert_eq!(error.class, ErrorClass::Unsupported, "{statement}: {error}");
    }
    for expression in [
        "format('%-3s', 'a')",
        "extract(julian FROM date '2020-01-01')",
    ] {
        let error = evaluate(expression).expect_err(expression);
        assert_eq!(
            error.class,
            ErrorClass::Unsupported,
            "{expression}: {error}"
        );
    }
}
