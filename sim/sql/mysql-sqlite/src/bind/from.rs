//! Binds the `FROM` clause into a range table and a join tree.

use std::sync::Arc;

use rowlock_model::{DbError, Dialect};

use super::names::Level;
use super::rules::{self, TypedExpr};
use super::{Binder, Clause, VisibleCte};
use crate::catalog::unqualified;
use crate::catalog::{Relation, Table, TableId, View};
use crate::errors;
use crate::functions::table_function::TableFunction;
use crate::limits;
use crate::parse::ast::{self, Hint, Ident, JoinKind, TableName, TableRef};
use crate::plan::expr::{Compare, Expr};
use crate::plan::query::{
    Body, Conjunct, Cte, CteBody, CteId, From, HintKind, IndexHint, Join, OutputColumn, Query,
    RangeEntry, RangeKind,
};
use crate::plan::{TableUse, walk};
use crate::types::{Affinity, Collation, DeclaredType};

impl Binder<'_> {
    /// Binds all items of a `FROM` clause and joins them.
    pub(super) fn from(&mut self, items: &[TableRef]) -> Result<Option<From>, DbError> {
        self.check_table_count(items)?;
        let mut joined: Option<From> = None;
        for item in items {
            let right = self.table_ref(item)?;
            joined = Some(match joined {
                Some(left) => From::Join {
                    kind: Join::Inner,
                    left: Box::new(left),
                    right: Box::new(right),
                    on: Vec::new(),
                },
                None => right,
            });
        }
        Ok(joined)
    }

    fn check_table_count(&self, items: &[TableRef]) -> Result<(), DbError> {
        fn tables(item: &TableRef) -> usize {
            match item {
                TableRef::Join { left, right, .. } => tables(left) + tables(right),
                _ => 1,
            }
        }
        let too_many = |product| {
            let message = format!("Too many tables; {product} can only use 61 tables in a join");
            errors::mysql(1116, "HY000", message)
        };
        Err(match (self.dialect, items.iter().map(tables).sum()) {
            (Dialect::Sqlite, 201..) => errors::sqlite(1, "too many FROM clause terms, max: 200"),
            (Dialect::Sqlite, 65..) => errors::sqlite(1, "at most 64 tables in a join"),
            (Dialect::MySql, 62..) => too_many("MySQL"),
            (Dialect::MariaDb, 62..) => too_many("MariaDB"),
            _ => return Ok(()),
        })
    }

    fn table_ref(&mut self, item: &TableRef) -> Result<From, DbError> {
        match item {
            TableRef::Table {
                name,
                alias,
                hints,
                end,
            } => {
                let mut entry = self.named_relation(name, alias.as_ref(), hints)?;
                entry.end = end.filter(|_| !self.in_view);
                self.add_entry(entry).map(From::Entry)
            }
            TableRef::Derived {
                end,
                query,
                alias,
                columns,
                lateral,
                at,
            } => {
                let name: Arc<str> = alias.as_ref().map_or_else(|| "".into(), |a| a.name.clone());
                let mut entry = self.derived(query, name, columns, *lateral, *at)?;
                entry.end = (!self.in_view).then_some(*end);
                self.add_entry(entry).map(From::Entry)
            }
            TableRef::Function { name, args, alias } => {
                let entry = self.table_function(name, args, alias.as_ref())?;
                self.add_entry(entry).map(From::Entry)
            }
            TableRef::Join {
                kind,
                left,
                right,
                on,
                using,
                natural,
                at,
            } => {
                let using = (!natural).then_some(&using[..]);
                self.nested(1, *at, |binder| {
                    binder.join(*kind, (left, right), on.as_ref(), using, *at)
                })
            }
        }
    }

    fn join(
        &mut self,
        kind: JoinKind,
        (left, right): (&TableRef, &TableRef),
        on: Option<&ast::Node>,
        using: Option<&[Ident]>,
        at: usize,
    ) -> Result<From, DbError> {
        let first = self.level().range.len();
        let left = self.table_ref(left)?;
        let middle = self.level().range.len();
        let right = self.table_ref(right)?;
        let mut conjuncts = Vec::new();
        if let Some(on) = on {
            conjuncts = self.in_clause(Clause::On, |binder| binder.conjuncts(on))?;
        }
        let end = self.level().range.len();
        let using = match using {
            Some(using) => using.to_vec(),
            None => self.common_columns(first..middle, middle..end, at),
        };
        for column in &using {
            limits::work(using.len())?;
            let l = self.using_column(column, first..middle, at)?;
            let r = self.using_column(column, middle..end, at)?;
            let (hidden, _) = match kind {
                JoinKind::Right => (&l, &r),
                _ => (&r, &l),
            };
            if let Expr::Column { entry, column, .. } = hidden.expr {
                self.level().merged.push((entry as usize, column as usize));
            }
            let expr = self.comparison_expr(Compare::Eq, l, r);
            conjuncts.push(conjunct(expr));
        }
        let (kind, left, right) = match kind {
            JoinKind::Inner => (Join::Inner, left, right),
            JoinKind::Straight => (Join::Straight, left, right),
            JoinKind::Left => (Join::Left, left, right),
            JoinKind::Right => (Join::Left, right, left),
        };
        Ok(From::Join {
            kind,
            left: Box::new(left),
            right: Box::new(right),
            on: conjuncts,
        })
    }

    /// Returns the columns of a natural join: those common to both sides.
    fn common_columns(
        &mut self,
        left: std::ops::Range<usize>,
        right: std::ops::Range<usize>,
        at: usize,
    ) -> Vec<Ident> {
        let level = self.level();
        let names = |entries: std::ops::Range<usize>| -> Vec<Arc<str>> {
            let columns = entries.flat_map(|entry| {
                let columns = level.range[entry].columns.iter().enumerate();
                columns.map(move |(column, of)| (entry, column, Arc::clone(&of.name)))
            });
            let visible = columns.filter(|(e, c, _)| !level.merged.contains(&(*e, *c)));
            visible.map(|(.., name)| name).collect()
        };
        let right = names(right);
        let is_common = |name: &Arc<str>| right.iter().any(|r| r.eq_ignore_ascii_case(name));
        let common = names(left).into_iter().filter(is_common);
        let ident = |name| Ident {
            name,
            at,
            double_quoted: false,
        };
        common.map(ident).collect()
    }

    fn using_column(
        &mut self,
        column: &Ident,
        entries: std::ops::Range<usize>,
        at: usize,
    ) -> Result<TypedExpr, DbError> {
        let level = self.level();
        for entry in entries {
            let columns = &level.range[entry].columns;
            let position = columns
                .iter()
                .position(|c| c.name.eq_ignore_ascii_case(&column.name));
            if let Some(position) = position
                && !level.merged.contains(&(entry, position))
            {
                return Ok(TypedExpr {
                    expr: Expr::Column {
                        level: 0,
                        entry: entry as u32,
                        column: position as u32,
                    },
                    ty: columns[position].ty.clone(),
                    at,
                });
            }
        }
        let display_name = &column.name;
        Err(errors::for_dialect(
            self.dialect,
            1054,
            "42S22",
            format!(
                "Unknown column '{display_name}' in '{}'",
                self.clause_name(Clause::From)
            ),
            format!("cannot join using column {display_name} - column not present in both tables"),
        )
        .at(column.at))
    }

    /// Adds a range-table entry. MySQL requires aliases to be unique.
    pub(super) fn add_entry(&mut self, entry: RangeEntry) -> Result<usize, DbError> {
        let clash = !self.is_sqlite()
            && self
                .level()
                .range
                .iter()
                .any(|other| other.alias == entry.alias);
        let stored_name = |entry: &RangeEntry| match &entry.kind {
            RangeKind::Table(table) if unqualified(&table.name) == &*entry.alias => {
                Some(Arc::clone(&table.name))
            }
            _ => None,
        };
        let is_namesake = |other: &RangeEntry| {
            let names = stored_name(other).zip(stored_name(&entry));
            other.alias == entry.alias && names.is_some_and(|(a, b)| a != b)
        };
        if clash && self.level().range.iter().any(is_namesake) {
            let feature = "tables of the same name from two databases, without aliases";
            return errors::unsupported(feature, entry.position);
        }
        if clash {
            let display_name = &entry.alias;
            return Err(errors::mysql(
                1066,
                "42000",
                format!("Not unique table/alias: '{display_name}'"),
            )
            .at(entry.position));
        }
        self.reads_virtual |= matches!(
            entry.kind,
            RangeKind::Virtual(_) | RangeKind::Function { .. }
        );
        let level = self.level();
        level.range.push(entry);
        let number = level.range.len() - 1;
        if number >= 63 {
            return errors::unsupported("this many tables in one FROM", 0);
        }
        Ok(number)
    }

    /// Resolves a name to a table, view or common table expression.
    fn named_relation(
        &mut self,
        name: &TableName,
        alias: Option<&Ident>,
        hints: &[Hint],
    ) -> Result<RangeEntry, DbError> {
        let display_name = alias.map_or_else(|| name.name.name.clone(), |a| a.name.clone());
        if name.schema.is_none() {
            let same = |cte: &&VisibleCte| cte.name.eq_ignore_ascii_case(&name.name.name);
            if let Some(cte) = self.ctes.iter().rev().find(same).cloned() {
                return Ok(entry(
                    display_name,
                    RangeKind::Cte(cte.id),
                    cte.columns,
                    name.name.at,
                ));
            }
        }
        match self.relation(name)? {
            Relation::Table(table) => {
                self.record_table_use(&table, TableUse::Read);
                let mut entry = self.table_entry(&table, display_name, name.name.at);
                entry.hints = self.hints(&table, hints)?;
                Ok(entry)
            }
            Relation::Virtual(table) => {
                let collation = |name: &str| {
                    if table.binary_columns.contains(&name) {
                        Collation::Utf8mb3Bin
                    } else {
                        Collation::default_for(self.dialect)
                    }
                };
                let columns = table.columns.iter().map(|(name, ty)| OutputColumn {
                    name: name.clone(),
                    ty: rules::column_type(ty, collation(name)),
                });
                let columns = columns.collect();
                Ok(entry(
                    display_name,
                    RangeKind::Virtual(table),
                    columns,
                    name.name.at,
                ))
            }
            Relation::View(view) => {
                if !self
                    .views
                    .iter()
                    .any(|(candidate, _)| *candidate == view.name)
                {
                    self.views.push((view.name.clone(), self.tables.len()));
                }
                self.view(&view, display_name, name.name.at)
            }
        }
    }

    /// Creates the range-table entry for a stored table.
    pub(super) fn table_entry(&self, table: &Arc<Table>, alias: Arc<str>, at: usize) -> RangeEntry {
        let columns = table.columns.iter().map(|column| OutputColumn {
            name: column.name.clone(),
            ty: rules::column_type(&column.ty, column.collation),
        });
        let columns = columns.collect();
        entry(alias, RangeKind::Table(Arc::clone(table)), columns, at)
    }

    /// Resolves index hints to index positions.
    fn hints(&self, table: &Table, hints: &[Hint]) -> Result<Vec<IndexHint>, DbError> {
        let mut bound = Vec::new();
        for hint in hints {
            let mut indexes = Vec::new();
            if hint.not_indexed {
                indexes = (0..table.indexes.len()).collect();
            }
            for name in &hint.names {
                let Some(index) = table.index(&name.name) else {
                    let display_name = &name.name;
                    return Err(errors::for_dialect(
                        self.dialect,
                        1176,
                        "42000",
                        format!(
                            "Key '{display_name}' doesn't exist in table '{}'",
                            table.name
                        ),
                        format!("no such index: {display_name}"),
                    )
                    .at(name.at));
                };
                indexes.push(index);
            }
            bound.push(IndexHint {
                kind: match hint.kind {
                    HintKind::Use => HintKind::Use,
                    HintKind::Force => HintKind::Force,
                    HintKind::Ignore => HintKind::Ignore,
                },
                indexes,
            });
        }
        Ok(bound)
    }

    fn derived(
        &mut self,
        query: &ast::Query,
        name: Arc<str>,
        names: &[Ident],
        lateral: bool,
        at: usize,
    ) -> Result<RangeEntry, DbError> {
        let hidden = if lateral {
            Level::default()
        } else {
            std::mem::take(self.level())
        };
        let bound = self.query(query);
        if !lateral {
            *self.level() = hidden;
        }
        let bound = bound?;
        let columns = self.rename_columns(self.derived_columns(&bound), names, at)?;
        if lateral {
            let kind = RangeKind::Subquery(Box::new(bound));
            return Ok(entry(name, kind, columns, at));
        }
        Ok(self.materialize(bound, name, columns, at))
    }

    /// Creates an entry for a query that is materialized once per execution of the enclosing query.
    fn materialize(
        &mut self,
        query: Query,
        name: Arc<str>,
        columns: Vec<OutputColumn>,
        at: usize,
    ) -> RangeEntry {
        let id = self.next_cte();
        if let Some(with) = self.cte_scopes.last_mut() {
            with.push(Cte {
                id,
                name: name.clone(),
                body: CteBody::Query(Box::new(query)),
                columns: columns.clone(),
            });
        }
        entry(name, RangeKind::Cte(id), columns, at)
    }

    fn table_function(
        &mut self,
        name: &Ident,
        args: &[ast::Node],
        alias: Option<&Ident>,
    ) -> Result<RangeEntry, DbError> {
        let Some(function) = TableFunction::from_name(&name.name) else {
            let message = match self.catalog.relation(None, &name.name) {
                Some(_) => format!("'{}' is not a function", name.name),
                None => format!("no such table: {}", name.name),
            };
            return Err(errors::sqlite(1, message).at(name.at));
        };
        // The arguments are the document and a path within it.
        if args.len() > 2 {
            let message = format!("too many arguments on {}() - max 2", name.name);
            return Err(errors::sqlite(1, message).at(name.at));
        }
        let mut bound = Vec::new();
        for arg in args {
            bound.push(self.expr(arg)?.expr);
        }
        let ty = DeclaredType::Sqlite {
            name: "".into(),
            affinity: Affinity::Blob,
        };
        let columns = function.columns().iter().map(|name| OutputColumn {
            name: (*name).into(),
            ty: rules::column_type(&ty, Collation::Binary),
        });
        let display_name = alias.map_or_else(|| name.name.clone(), |a| a.name.clone());
        let kind = RangeKind::Function {
            function,
            uses: bound
                .iter()
                .map(walk::referenced_entries)
                .fold(0, |a, b| a | b),
            args: bound,
        };
        Ok(entry(display_name, kind, columns.collect(), name.at))
    }

    fn view(&mut self, view: &View, alias: Arc<str>, at: usize) -> Result<RangeEntry, DbError> {
        self.check_view_nesting(&view.name)
            .map_err(|error| error.at(at))?;
        // The server has accepted the definition, and the oldest version reserves the fewest words.
        let oldest = rowlock_model::ServerVersion::all_of(self.dialect).take(1);
        let mut statements = oldest.flat_map(|on| crate::parse::parse_on(&view.query, on));
        let Some(parsed) = statements.next() else {
            return errors::unsupported("a view whose definition is not a query", at);
        };
        let parsed = parsed.map_err(|error| error.at(at))?;
        let ast::Statement::Query(tree) = &parsed.tree else {
            return errors::unsupported("a view whose definition is not a query", at);
        };
        let hidden = std::mem::take(&mut self.levels);
        let ctes = std::mem::take(&mut self.ctes);
        self.levels.push(Level::default());
        // Unnamed columns are named after their source text.
        let text = std::mem::replace(&mut self.text, Arc::clone(&parsed.text));
        let in_view = std::mem::replace(&mut self.in_view, true);
        let hints = std::mem::replace(&mut self.plan_hints, super::plan_hints::of(&parsed));
        self.open_views.push(Arc::clone(&view.name));
        let bound = self
            .query(tree)
            .and_then(|bound| self.check_plan_hints().map(|()| bound));
        self.open_views.pop();
        self.plan_hints = hints;
        self.in_view = in_view;
        self.text = text;
        self.levels = hidden;
        self.ctes = ctes;
        let bound = bound.map_err(|error| match &*error.code {
            "1146" | "1054" => {
                let database = self.catalog.database();
                let name = &view.name;
                let message = format!(
                    "View '{database}.{name}' references invalid table(s) or column(s) or function(s) or \
                     definer/invoker of view lack rights to use them"
                );
                errors::mysql(1356, "HY000", message).at(at)
            }
// A position in the view's text means nothing in the statement.
_ if error.position.is_some() => error.at(at),
            _ => error,
        })?;
        let mut columns = bound.columns.clone();
        for (column, name) in columns.iter_mut().zip(&view.columns) {
            column.name = name.clone();
        }
        let tables = tables_in_from(&bound, &self.merged_views);
        let is_merged = can_be_merged(&bound);
        let entry = self.materialize(bound, alias, columns, at);
        if let (RangeKind::Cte(id), true) = (&entry.kind, is_merged) {
            self.merged_views
                .extend(tables.into_iter().map(|table| (*id, table)));
        }
        Ok(entry)
    }

    /// Checks that the view `name` can be expanded inside those that are open.
    fn check_view_nesting(&self, name: &Arc<str>) -> Result<(), DbError> {
        if self.open_views.contains(name) {
            let database = self.catalog.database();
            return Err(errors::for_dialect(
                self.dialect,
                1462,
                "HY000",
                format!("`{database}`.`{name}` contains view recursion"),
                format!("view {name} is circularly defined"),
            ));
        }
        // MariaDB does not count views.
        if self.dialect == Dialect::MySql
            && self.open_views.len() >= limits::MYSQL_MAX_SELECT_NESTING as usize
        {
            return Err(errors::select_nested_too_deeply());
        }
        Ok(())
    }

    /// Returns the columns of a query in `FROM`. If it is materialized, they have the types of the
    /// temporary table's columns.
    pub(super) fn derived_columns(&self, query: &Query) -> Vec<OutputColumn> {
        let mut columns = query.columns.clone();
        if !can_be_merged(query) && !self.is_sqlite() {
            for column in &mut columns {
                column.ty = rules::materialized_type(&column.ty, self.dialect);
            }
        }
        columns
    }

    /// Renames columns according to a column list.
    pub(super) fn rename_columns(
        &self,
        mut columns: Vec<OutputColumn>,
        names: &[Ident],
        at: usize,
    ) -> Result<Vec<OutputColumn>, DbError> {
        if names.is_empty() {
            return Ok(columns);
        }
        if names.len() != columns.len() {
            return Err(errors::for_dialect(
                self.dialect,
                match self.dialect {
                    Dialect::MariaDb => 4002,
                    _ => 1353,
                },
                "HY000",
                "In definition of view, derived table or common table expression, SELECT list and \
                 column names list have different column counts",
                format!(
                    "table has {} values for {} columns",
                    columns.len(),
                    names.len()
                ),
            )
            .at(at));
        }
        for (column, name) in columns.iter_mut().zip(names) {
            column.name = name.name.clone();
        }
        Ok(columns)
    }

    /// Binds a predicate and splits it into conjuncts.
    pub(super) fn conjuncts(&mut self, node: &ast::Node) -> Result<Vec<Conjunct>, DbError> {
        let typed = self.expr(node)?;
        if walk::calls_random(&typed.expr) {
            // The number of random draws would depend on the access path.
            return errors::unsupported("a random value in WHERE or ON", node.at);
        }
        let condition = if self.is_sqlite() {
            typed.expr
        } else {
            super::negation::normal_form(typed.expr)
        };
        let conjuncts = match condition {
            Expr::And(items) => items.into_iter().map(conjunct).collect(),
            other => vec![conjunct(other)],
        };
        // The simulator evaluates a condition without columns once, and the server does so for each row.
        let is_counter = |part: &Conjunct| part.uses == 0 && updates_user_variable(&part.expr);
        if conjuncts.iter().any(is_counter) {
            return errors::unsupported("a condition that counts rows in a user variable", node.at);
        }
        Ok(conjuncts)
    }
}

/// Returns the tables in the `FROM` clauses of `query`, and in those of the merged `views` that it uses.
pub(super) fn tables_in_from(query: &Query, views: &[(CteId, TableId)]) -> Vec<TableId> {
    let of_entry = |entry: &RangeEntry| match &entry.kind {
        RangeKind::Table(table) => vec![table.id],
        RangeKind::Cte(id) => {
            let of_view = views.iter().filter(|(view, _)| view == id);
            of_view.map(|(_, table)| *table).collect()
        }
        _ => Vec::new(),
    };
    match &query.body {
        Body::Select(select) => select.source.range.iter().flat_map(of_entry).collect(),
        Body::Values(_) => Vec::new(),
        Body::Set { left, right, .. } => {
            [tables_in_from(left, views), tables_in_from(right, views)].concat()
        }
    }
}

/// Returns whether the server can merge a view or a derived table with this `query` into the enclosing one.
pub(super) fn can_be_merged(query: &Query) -> bool {
    let Body::Select(select) = &query.body else {
        return false;
    };
    select.source.from.is_some()
        && select.grouping.is_none()
        && select.windows.is_empty()
        && select.distinct.is_none()
        && query.limit.is_none()
}

/// Returns whether `expr` both reads and assigns a user variable, as `@n := @n + 1` does.
fn updates_user_variable(expr: &Expr) -> bool {
    let mut read = Vec::new();
    let mut assigned = Vec::new();
    walk::expr(&mut expr.clone(), 0, &mut |inner, depth| {
        match inner {
            Expr::UserVariable { name, assign: None } => read.push(Arc::clone(name)),
            Expr::UserVariable { name, .. } if depth == 0 => assigned.push(Arc::clone(name)),
            _ => {}
        }
        true
    });
    assigned.iter().any(|name| read.contains(name))
}

/// Creates an entry without locks, hints or conditions.
fn entry(
    alias: Arc<str>,
    kind: RangeKind,
    columns: Vec<OutputColumn>,
    position: usize,
) -> RangeEntry {
    RangeEntry {
        alias,
        kind,
        columns,
        lock: None,
        hints: Vec::new(),
        end: None,
        joined_after: 0,
        conditions: Vec::new(),
        used_columns: 0,
        position,
    }
}

pub(super) fn conjunct(expr: Expr) -> Conjunct {
    Conjunct {
        uses: walk::referenced_entries(&expr),
        has_subquery: walk::has_subquery_or_outer_ref(&expr),
        expr,
    }
}
