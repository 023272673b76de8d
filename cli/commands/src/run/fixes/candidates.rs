//! Derives the changes to try from the statements of a counterexample.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rowlock_explorer::SerialOutcomes;
use rowlock_explorer::runtime::{Rewrite, TransactionState};
use rowlock_model::cause::Fact;
use rowlock_model::schedule::{Choice, Event, StatementKind};
use rowlock_model::sql_text::{Statement, Verb};
use rowlock_model::verdict::{Exploration, Violation};
use rowlock_model::{Dialect, Isolation, Outcome, Value};
use rowlock_reports::fixes::{Change, ChangedStatement, Orm};
use rowlock_scenarios::Case;
use rowlock_scenarios::scenario::{Body, Process, StepAction};

use super::statement::{
    equalities, is_row_query, missing_lock, pattern, plain, quote, with_lock, with_order,
};

/// The number of statements on which one kind of change is tried separately.
const SINGLES_MAX: usize = 4;

/// The tables that Django reads once and then keeps in memory, and the one that stands in for its cache
/// in a scan. In production, requests do not send these reads, so a lock on them would protect nothing.
const CACHED_TABLES: [&str; 3] = ["django_content_type", "django_site", super::CACHE_TABLE];

fn is_cached(table: &str) -> bool {
    CACHED_TABLES.contains(&plain(table).as_str())
}

/// A change to try.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Candidate {
    pub(super) change: Change,
    pub(super) edits: Vec<Edit>,
}

/// The change to the statements that one place sends.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Edit {
    site: Site,
    action: Action,
}

#[derive(Clone, Debug, PartialEq)]
enum Action {
    Lock,
    BeginImmediate,
    /// Locks the row of `table` whose `key` has the value that the statement requires of `column`.
    LockParent {
        table: String,
        key: String,
        column: String,
    },
    Order(String),
}

/// A step of a script, or the statements of programs that differ only in their values.
#[derive(Clone, Debug, PartialEq)]
struct Site {
    process: Arc<str>,
    step: Option<Arc<str>>,
    /// The text in the file, or the first one that was sent.
    sql: Arc<str>,
    locations: Vec<String>,
    orm: Option<Orm>,
    /// The index of its first table among the tables of the database, unless that is cached.
    table: Option<usize>,
    is_in_transaction: bool,
    /// Whether a transaction that starts here has a clear end.
    may_begin: bool,
    /// Whether the violation may depend on it. See [`suspects`].
    is_suspect: bool,
    /// Whether it has waited for a lock, been preempted or failed.
    has_contended: bool,
    /// Whether the same process later writes its table, and whether it inserts into it.
    is_table_written: bool,
    is_table_inserted: bool,
}

impl Site {
    fn matches(&self, step: Option<(&str, &str)>, sent: &Statement<'_>, dialect: Dialect) -> bool {
        match &self.step {
            Some(name) => step == Some((&self.process, name)),
            None => {
                let own = Statement::parse(&self.sql, dialect);
                step.is_none() && own.is_some_and(|own| pattern(&own) == pattern(sent))
            }
        }
    }
}

impl Edit {
    fn adds_transaction(&self, statement: &Statement<'_>) -> bool {
        !self.site.is_in_transaction
            && !matches!(self.action, Action::Order(_))
            && !statement.is(0, &["begin"])
    }

    fn apply(
        &self,
        statement: &Statement<'_>,
        args: &[Value],
        dialect: Dialect,
    ) -> Option<Rewrite> {
        let mut rewrite = Rewrite::default();
        if self.adds_transaction(statement) {
            rewrite.begin = Some(match dialect {
                Dialect::Sqlite => "BEGIN IMMEDIATE",
                _ => "BEGIN",
            });
        }
        match &self.action {
            Action::Lock => rewrite.sql = Some(with_lock(statement, &missing_lock(statement)?)),
            Action::BeginImmediate if rewrite.begin.is_some() => {}
            Action::BeginImmediate => rewrite.sql = Some("BEGIN IMMEDIATE".to_owned()),
            Action::LockParent { table, key, column } => {
                let mut equalities = equalities(statement).into_iter();
                let value = equalities
                    .find(|e| e.column == column)?
                    .value(statement, args);
                let sql = format!("SELECT 1 FROM {table} WHERE {key} = {value} FOR UPDATE");
                rewrite.before = Some(sql);
            }
            Action::Order(key) => rewrite.sql = Some(with_order(statement, key)?),
        }
        Some(rewrite)
    }
}

impl Candidate {
    /// Returns the change to a statement that a process sends.
    pub(super) fn rewrite(
        &self,
        step: Option<(&str, &str)>,
        sql: &str,
        args: &[Value],
        dialect: Dialect,
    ) -> Option<Rewrite> {
        let statement = Statement::parse(sql, dialect)?;
        let mut edits = self.edits.iter();
        let edit = edits.find(|edit| edit.site.matches(step, &statement, dialect))?;
        edit.apply(&statement, args, dialect)
    }

    /// Describes the changes to the statements.
    pub(super) fn statements(&self, dialect: Dialect) -> Vec<ChangedStatement> {
        let describe = |edit: &Edit| {
            let site = &edit.site;
            let statement = Statement::parse(&site.sql, dialect)?;
            let rewrite = edit.apply(&statement, &[], dialect)?;
            Some(ChangedStatement {
                process: site.process.to_string(),
                step: site.step.as_deref().map(str::to_owned),
                locations: site.locations.clone(),
                orm: site.orm,
                is_row_query: is_row_query(&statement),
                sql: site.sql.to_string(),
                new_sql: rewrite.sql,
                before: rewrite.before,
                adds_transaction: rewrite.begin.is_some(),
            })
        };
        self.edits.iter().filter_map(describe).collect()
    }
}

/// Returns the changes that may remove a violation, smallest first.
pub(super) fn candidates(
    case: &Case,
    (exploration, violation): (&Exploration, &Violation),
    serial: &SerialOutcomes,
) -> Vec<Candidate> {
    let finder = Finder {
        dialect: case.database,
        has_connect_script: case.processes.iter().any(|p| p.connect.is_some()),
        serial,
        sites: sites(case, (exploration, violation), serial),
    };
    let mut all = Vec::new();
    if case.database == Dialect::Sqlite {
        finder.add_edits(&mut all, Finder::begin_immediate);
    } else {
        finder.add_edits(&mut all, Finder::order);
        finder.add_edits(&mut all, Finder::lock);
        finder.add_edits(&mut all, Finder::lock_parent);
    }
    let size = |candidate: &Candidate| {
        let statements = candidate.statements(case.database);
        statements.len() + statements.iter().filter(|s| s.adds_transaction).count()
    };
    all.sort_by_cached_key(size);
    let indexes = finder.sites.iter().filter_map(|s| finder.unique_index(s));
    let lowest = case.processes.iter().map(|p| p.isolation).min();
    let levels = [Isolation::RepeatableRead, Isolation::Serializable].into_iter();
    let levels = levels.filter(|level| Some(*level) > lowest && case.database != Dialect::Sqlite);
    for change in indexes.chain(levels.map(|level| Change::Isolation { level })) {
        let edits = Vec::new();
        add_once(&mut all, Candidate { change, edits });
    }
    all
}

fn add_once(all: &mut Vec<Candidate>, candidate: Candidate) {
    if !all.contains(&candidate) {
        all.push(candidate);
    }
}

/// Returns the text of a script's step, and whether the step is in a loop.
fn written(process: &Process, name: &str) -> Option<(Arc<str>, bool)> {
    let step = process.steps().iter().find(|step| *step.name == *name)?;
    let text = match &step.action {
        StepAction::Sql(bound) => &bound.text,
        StepAction::Batch(text) => text,
        _ => return None,
    };
    Some((Arc::clone(&text.text), step.for_each.is_some()))
}

/// Returns the events that the explanation names as the cause. Without one, returns those on which the
/// violation is known to depend and all that did more than read, because a table that is only read
/// has no part in a race.
fn suspects(violation: &Violation, dialect: Dialect) -> BTreeSet<usize> {
    let facts = violation.trace.iter().flat_map(|trace| &trace.cause.facts);
    let is_partial = violation
        .trace
        .as_ref()
        .is_some_and(|trace| trace.cause.is_partial);
    let is_conflict = |fact: &&Fact| match fact {
        Fact::Wrote(_) | Fact::Failed(_) | Fact::Fault(_) => false,
        Fact::Missed { .. } => true,
        _ => !is_partial,
    };
    let mut found = BTreeSet::from_iter(facts.filter(is_conflict).flat_map(Fact::steps));
    if found.is_empty() {
        found.extend(&violation.relevant_events);
        for (at, event) in violation.schedule.events.iter().enumerate() {
            let statement = event
                .statement
                .as_ref()
                .and_then(|s| Statement::parse(&s.sql, dialect));
            let writes = statement.is_some_and(|s| !s.is(0, &["select"]));
            found.extend((writes || has_contended(event)).then_some(at));
        }
    }
    found
}

fn has_contended(event: &Event) -> bool {
    !matches!(event.outcome, None | Some(Outcome::Done(_)))
}

/// Returns the places that send the statements of a counterexample, the most suspect first.
fn sites(
    case: &Case,
    (exploration, violation): (&Exploration, &Violation),
    serial: &SerialOutcomes,
) -> Vec<Site> {
    let dialect = case.database;
    let suspects = suspects(violation, dialect);
    let mut sites: Vec<Site> = Vec::new();
    let mut sessions: BTreeMap<&str, (TransactionState, Option<usize>)> = BTreeMap::new();
    let mut sent: Vec<(&str, usize)> = Vec::new();
    for (index, event) in violation.schedule.events.iter().enumerate() {
        // The label of a process's second session is that of the process, a slash and a number.
        let label = event.actor.split('/').next().unwrap_or_default();
        let Some(process) = case.processes.iter().find(|p| *p.label == *label) else {
            continue;
        };
        let (transaction, current) = sessions.entry(&event.actor).or_insert_with(|| {
            let mut state = TransactionState::default();
            process
                .connect
                .iter()
                .for_each(|sql| state.advance(&sql.text, dialect));
            (state, None)
        });
        let request = event.statement.as_ref();
        if let Some(request) =
            request.filter(|_| matches!(event.choice.uninterrupted(), Choice::Step(..)))
        {
            let is_in_transaction = transaction.is_open();
            transaction.advance(&request.sql, dialect);
            *current = None;
            let (step, (sql, is_in_loop)) = match (&process.body, &event.step) {
                _ if request.kind != StatementKind::Sql => continue,
                (Body::External(_), _) => (None, (Arc::clone(&request.sql), false)),
                (_, Some(name)) => match written(process, name) {
                    Some(text) => (Some(Arc::clone(name)), text),
                    None => continue,
                },
                _ => continue,
            };
            let Some(statement) = Statement::parse(&request.sql, dialect) else {
                continue;
            };
            let table = statement
                .table()
                .filter(|name| !is_cached(&name.name))
                .and_then(|name| {
                    serial
                        .tables()
                        .iter()
                        .position(|table| name.matches(&table.name))
                });
            if table.is_some() && statement.verb().is_write() {
                for (_, at) in sent.iter().filter(|(sender, _)| *sender == label) {
                    let site = &mut sites[*at];
                    site.is_table_written |= site.table == table;
                    site.is_table_inserted |=
                        site.table == table && statement.verb() == Verb::Insert;
                }
            }
            let name = step.as_deref().map(|step| (&*process.group, step));
            let known = sites
                .iter()
                .position(|site| site.matches(name, &statement, dialect));
            let at = known.unwrap_or_else(|| {
                sites.push(Site {
                    process: Arc::clone(&process.group),
                    step,
                    sql,
                    locations: Vec::new(),
                    orm: None,
                    table,
                    is_in_transaction: true,
                    // A server's connections serve one request after another, and a worker that
                    // polls never finishes.
                    may_begin: !is_in_loop
                        && exploration.scope.live.is_none()
                        && !process.is_single_server()
                        && case.bounds.cancels == 0,
                    is_suspect: false,
                    has_contended: false,
                    is_table_written: false,
                    is_table_inserted: false,
                });
                sites.len() - 1
            });
            let site = &mut sites[at];
            site.is_in_transaction &= is_in_transaction;
            let frame = violation.stacks.get(&index).and_then(|stack| stack.first());
            site.orm = site.orm.or(frame.and_then(|frame| frame.orm));
            let location = frame.map(ToString::to_string);
            site.locations
                .extend(location.filter(|new| !site.locations.contains(new)));
            sent.push((label, at));
            *current = Some(at);
        }
        if let Some(site) = current.map(|at| &mut sites[at]) {
            site.is_suspect |= suspects.contains(&index);
            site.has_contended |= has_contended(event);
        }
    }
    sites.sort_by_key(|site| (!site.is_suspect, !site.is_table_written));
    sites
}

struct Finder<'a> {
    dialect: Dialect,
    has_connect_script: bool,
    serial: &'a SerialOutcomes,
    sites: Vec<Site>,
}

/// Returns the change of one kind that applies to a site.
type Kind<'a> = fn(&Finder<'a>, &Site, &Statement<'_>) -> Option<(Change, Action)>;

impl<'a> Finder<'a> {
    /// Adds the changes of one kind: to single statements, to all those on one table, and to all.
    fn add_edits(&self, all: &mut Vec<Candidate>, kind: Kind<'a>) {
        let edit = |site: &Site| {
            let statement = Statement::parse(&site.sql, self.dialect)?;
            let (change, action) = kind(self, site, &statement)?;
            let site = site.clone();
            let edit = Edit { site, action };
            (edit.site.may_begin || !edit.adds_transaction(&statement)).then_some((change, edit))
        };
        let edits = Vec::from_iter(self.sites.iter().filter_map(edit));
        for (change, first) in edits.iter().take(SINGLES_MAX) {
            let scopes: [&dyn Fn(&Edit) -> bool; 3] = [
                &|edit| edit == first,
                &|edit| edit.site.table == first.site.table,
                &|_| true,
            ];
            for is_included in scopes {
                let mut chosen: Vec<Edit> = Vec::new();
                for (_, edit) in edits.iter().filter(|(c, e)| c == change && is_included(e)) {
                    // A second transaction of one process would end the first.
                    let is_second = |other: &Edit| {
                        other.site.process == edit.site.process && !other.site.is_in_transaction
                    };
                    let is_order = matches!(edit.action, Action::Order(_));
                    if is_order || edit.site.is_in_transaction || !chosen.iter().any(is_second) {
                        chosen.push(edit.clone());
                    }
                }
                let change = change.clone();
                let edits = chosen;
                add_once(all, Candidate { change, edits });
            }
        }
    }

    /// Returns whether the table of a site has a part in the cause. A lock on any other row that all
    /// processes read would hold too, but only because they then take turns.
    fn is_involved(&self, site: &Site) -> bool {
        let shares_table = |other: &Site| other.is_suspect && other.table == site.table;
        site.table.is_some() && self.sites.iter().any(shares_table)
    }

    fn lock(&self, site: &Site, statement: &Statement<'_>) -> Option<(Change, Action)> {
        let clause = site.table.and(missing_lock(statement))?;
        let is_child = |other: &Site| {
            let query = Statement::parse(&other.sql, self.dialect);
            query.and_then(|query| Some(self.parent(other, &query)?.0)) == site.table
        };
        let applies = self.is_involved(site) || self.sites.iter().any(is_child);
        applies.then_some((Change::Lock { clause }, Action::Lock))
    }

    fn begin_immediate(&self, site: &Site, statement: &Statement<'_>) -> Option<(Change, Action)> {
        let applies = if statement.is(0, &["begin"]) {
            !statement.is(1, &["immediate", "exclusive"])
        } else {
            statement.is(0, &["select"]) && self.is_involved(site) && !site.is_in_transaction
        };
        // Without a timeout, the second transaction fails at once. A script may have set its own.
        let connect = (!self.has_connect_script).then(|| "PRAGMA busy_timeout = 5000".to_owned());
        applies.then_some((Change::BeginImmediate { connect }, Action::BeginImmediate))
    }

    /// Returns the table of the row to which the rows of an involved query belong, and the column that
    /// refers to it. Takes `team_id` to refer to a table such as `app_teams`, because many schemas
    /// declare no foreign key.
    fn parent<'s>(&self, site: &Site, statement: &Statement<'s>) -> Option<(usize, &'s str)> {
        let applies = statement.is(0, &["select"]) && self.is_involved(site);
        let child = site.table.filter(|_| applies)?;
        let tables = self.serial.tables().iter().enumerate();
        let tables = tables.filter(|(at, table)| {
            *at != child && !table.rows.is_empty() && !is_cached(&table.name)
        });
        equalities(statement).iter().find_map(|equality| {
            let column = plain(equality.column);
            let stem = column.strip_suffix("id").unwrap_or(&column);
            let stem = Some(stem.trim_end_matches('_')).filter(|stem| !stem.is_empty())?;
            let parents = tables.clone().filter(|(_, table)| {
                let name = format!("_{}", plain(&table.name));
                // Django names the table of `LineItem` `shop_lineitem`.
                let stems = [stem.to_owned(), stem.replace('_', "")];
                let ends = |stem| ["", "s", "es"].map(|plural| format!("_{stem}{plural}"));
                stems
                    .into_iter()
                    .flat_map(ends)
                    .any(|end| name.ends_with(&end))
            });
            let (at, _) = parents.min_by_key(|(_, table)| table.name.len())?;
            Some((at, equality.column))
        })
    }

    fn lock_parent(&self, site: &Site, statement: &Statement<'_>) -> Option<(Change, Action)> {
        let (at, column) = self.parent(site, statement)?;
        let parent = &self.serial.tables()[at];
        let named = |name: &str| parent.columns.iter().find(|c| plain(c) == name);
        let key = named(&plain(column))
            .or(named("id"))
            .or(parent.columns.first())?;
        let action = Action::LockParent {
            table: quote(&parent.name, self.dialect),
            key: quote(key, self.dialect),
            column: column.to_owned(),
        };
        let table = parent.name.to_string();
        Some((Change::ParentLock { table }, action))
    }

    fn order(&self, site: &Site, statement: &Statement<'_>) -> Option<(Change, Action)> {
        let table = &self.serial.tables()[site.table.filter(|_| site.has_contended)?];
        let id = table.columns.iter().position(|name| plain(name) == "id");
        let at = id.unwrap_or(0);
        let rows = &table.rows;
        let column = table.columns.get(at)?;
        let values = std::collections::HashSet::<_>::from_iter(rows.iter().map(|row| row.get(at)));
        let is_one_row = equalities(statement)
            .iter()
            .any(|e| plain(e.column) == plain(column));
        if values.len() < rows.len().max(2) || is_one_row {
            return None;
        }
        let column = quote(column, self.dialect);
        with_order(statement, &column)?;
        let action = Action::Order(column.clone());
        Some((Change::Order { column }, action))
    }

    /// Proposes an index on the columns by which a process looks for a row before it inserts one.
    fn unique_index(&self, site: &Site) -> Option<Change> {
        // Only the serial outcomes show that the index rejects no row that the program wants.
        let is_checkable = site.is_table_inserted && self.serial.are_known();
        let table = &self.serial.tables()[site.table.filter(|_| is_checkable)?];
        let statement = Statement::parse(&site.sql, self.dialect)?;
        let equalities = equalities(&statement);
        let is_compared =
            |name: &&Arc<str>| equalities.iter().any(|e| plain(e.column) == plain(name));
        let columns = Vec::from_iter(table.columns.iter().filter(is_compared));
        if columns.is_empty() || statement.verb() == Verb::Insert {
            return None;
        }
        let parts = Vec::from_iter(columns.iter().map(|name| plain(name)));
        let name = format!("{}_{}_unique", plain(&table.name), parts.join("_"));
        let columns = Vec::from_iter(columns.iter().map(|name| quote(name, self.dialect)));
        let sql = format!(
            "CREATE UNIQUE INDEX {} ON {} ({})",
            quote(&name, self.dialect),
            quote(&table.name, self.dialect),
            columns.join(", ")
        );
        Some(Change::UniqueIndex { sql })
    }
}
