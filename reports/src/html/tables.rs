//! The contents of the tables, with their row versions.

use std::collections::{BTreeMap, BTreeSet};

use maud::{Markup, html};
use rowlock_model::inspection::{
    RowVersion, ServerState, TableState, TransactionRef, VersionStatus,
};

use super::layers::{Layers, Steps};
use super::text::View;
use crate::explain::is_same_version;
use crate::layout::{pluralize, truncate};

/// The number of dead versions to show per row.
const DEAD_VERSIONS: usize = 2;
/// If the run has at most this many tables, all are shown. With more, the tables that never change
/// are moved into a collapsed section.
const FEW_TABLES: usize = 3;

/// The versions of each row of a table in one state.
type Rows<'a> = BTreeMap<u64, &'a [RowVersion]>;

/// The contents of one table throughout a run. If a schema change alters its columns, the new form
/// gets a `History` of its own.
struct History<'a> {
    view: &'a View<'a>,
    table: &'a TableState,
    /// The rows in each state in which the table exists.
    states: Vec<Option<Rows<'a>>>,
    /// The rows that are changed or locked at some step.
    active: BTreeSet<u64>,
    has_location: bool,
    has_xmin: bool,
    has_xmax: bool,
}

pub(super) fn render(view: &View<'_>, limit: usize) -> Markup {
    let mut tables: Vec<&TableState> = Vec::new();
    for table in view.states().iter().flat_map(|state| &state.tables) {
        if !tables.iter().any(|known| is_same_table(known, table)) {
            tables.push(table);
        }
    }
    let is_few = tables.len() <= FEW_TABLES;
    let mut histories: Vec<_> = tables.into_iter().map(|t| History::new(view, t)).collect();
    histories.sort_by_key(|history| history.active.is_empty());
    let (main, other): (Vec<_>, Vec<_>) = histories
        .into_iter()
        .partition(|h| is_few || !h.active.is_empty());
    let (empty, other): (Vec<_>, Vec<_>) = other.into_iter().partition(History::is_empty);
    let empty: Vec<&str> = empty.iter().map(|h| h.table.name.as_str()).collect();
    html! {
        section.card.tables {
            header {
                h2 { "Tables" }
                @if main.iter().chain(&other).any(|history| history.system_columns() > 1) {
                    label.option { input type="checkbox"; "Show tuple headers" }
                }
            }
            @if main.is_empty() { p.muted { "No row changes in this run." } }
            @for history in &main { (history.render(limit)) }
            @if !other.is_empty() || !empty.is_empty() {
                details {
                    summary { (pluralize((other.len() + empty.len()) as u64, "unchanged table")) }
                    @for history in &other { (history.render(limit)) }
                    @if !empty.is_empty() { p.muted { "Empty: " (empty.join(", ")) } }
                }
            }
        }
    }
}

fn is_same_table(a: &TableState, b: &TableState) -> bool {
    a.name == b.name && a.columns == b.columns
}

impl<'a> History<'a> {
    fn new(view: &'a View<'a>, table: &'a TableState) -> History<'a> {
        let rows = |state: &'a ServerState| -> Option<Rows<'a>> {
            let table = state.tables.iter().find(|t| is_same_table(t, table))?;
            let chains = table.versions.chunk_by(|a, b| a.row == b.row);
            Some(chains.map(|chain| (chain[0].row, chain)).collect())
        };
        let states: Vec<Option<Rows<'a>>> = view.states().iter().map(rows).collect();
        let mut active = BTreeSet::new();
        for pair in states.windows(2) {
            let chain = |at: usize, row: u64| pair[at].as_ref().and_then(|rows| rows.get(&row));
            let rows = pair.iter().flatten().flat_map(|rows| rows.keys().copied());
            active.extend(rows.filter(|&row| chain(0, row) != chain(1, row)));
        }
        let any = |has: fn(&RowVersion) -> bool| {
            let mut chains = states.iter().flatten().flat_map(|rows| rows.values());
            chains.any(|chain| chain.iter().any(has))
        };
        History {
            view,
            table,
            active,
            has_location: any(|version| version.location.is_some()),
            has_xmin: any(|version| version.xmin.is_some()),
            has_xmax: any(|version| version.location.is_some() || !version.xmax.is_empty()),
            states,
        }
    }

    fn is_empty(&self) -> bool {
        self.states.iter().flatten().all(BTreeMap::is_empty)
    }

    fn render(&self, limit: usize) -> Markup {
        let last = self.view.last_step();
        let steps: Steps = (0..=last).filter(|&n| self.rows(n).is_some()).collect();
        html! {
            div.scroll data-at=(steps) hidden[!steps.contains(last)] {
                table.data {
                    caption { (self.table.name) }
                    thead {
                        tr {
                            @for column in &self.table.columns { th scope="col" { (column) } }
                            th.system scope="col" { "version" }
                            @if self.has_location { th.system.tuple scope="col" { "ctid" } }
                            @if self.has_xmin {
                                th.system.tuple scope="col" { @if self.has_location { "xmin" } @else { "written by" } }
                            }
                            @if self.has_xmax {
                                th.system.tuple scope="col" { @if self.has_location { "xmax" } @else { "replaced by" } }
                            }
                        }
                    }
                    (Layers::new(last, |step| self.fragments(step, limit)).rows())
                }
            }
        }
    }

    fn rows(&self, step: usize) -> Option<&Rows<'a>> {
        self.states.get(step)?.as_ref()
    }

    /// Returns the rows at a step in the order in which the server stores them.
    fn order(&self, step: usize) -> Vec<u64> {
        let tables = self.view.states()[step].tables.iter();
        let tables = tables.filter(|table| is_same_table(table, self.table));
        let mut rows: Vec<u64> = tables.flat_map(|t| &t.versions).map(|v| v.row).collect();
        rows.dedup();
        rows
    }

    /// Returns the table rows at a step. If the table has more than `limit` rows, those that the
    /// step changed are preferred, then those that other steps change.
    fn fragments(&self, step: usize, limit: usize) -> Vec<Markup> {
        let Some(now) = self.rows(step) else {
            return Vec::new();
        };
        let before = self.rows(step.saturating_sub(1));
        let old = |row: &u64| before.and_then(|rows| rows.get(row)).copied();
        let is_changed = |row: &u64| old(row) != now.get(row).copied();
        let mut shown = self.order(step);
        for (at, row) in self.order(step.saturating_sub(1)).into_iter().enumerate() {
            let was_alive = old(&row).is_some_and(|chain| !chain.iter().all(is_dead));
            if was_alive && !now.contains_key(&row) {
                shown.insert(at.min(shown.len()), row);
            }
        }
        let mut ranked = shown.clone();
        ranked.sort_by_key(|row| (!is_changed(row), !self.active.contains(row)));
        let omitted: BTreeSet<u64> = ranked.into_iter().skip(limit).collect();
        shown.retain(|row| !omitted.contains(row));

        let mut fragments = Vec::new();
        for row in &shown {
            let old = old(row).unwrap_or_default();
            match now.get(row) {
                Some(chain) => fragments.extend(self.chain(chain, old)),
                None => fragments.extend(old.last().map(|version| self.removed(version))),
            }
        }
        if shown.is_empty() {
            fragments.push(self.remark("No rows"));
        }
        if !omitted.is_empty() {
            let rows = pluralize(omitted.len() as u64, "more row");
            let changed = match omitted.iter().filter(|row| is_changed(row)).count() {
                0 => String::new(),
                count => format!(", of which this step changed {count}"),
            };
            fragments.push(self.remark(&format!("Not shown: {rows}{changed}")));
        }
        fragments
    }

    fn system_columns(&self) -> usize {
        let optional = [self.has_location, self.has_xmin, self.has_xmax];
        1 + optional.into_iter().filter(|&has| has).count()
    }

    fn remark(&self, text: &str) -> Markup {
        let columns = self.table.columns.len() + self.system_columns();
        html! { tr.first { td.muted colspan=(columns) { (text) } } }
    }

    fn removed(&self, version: &RowVersion) -> Markup {
        html! {
            tr.first.dead {
                @for value in &version.values { td { (cell(value)) } }
                td.system colspan=(self.system_columns()) { mark { "removed" } }
            }
        }
    }

    /// Renders the versions of one row. `old` holds its versions before the step.
    fn chain(&self, chain: &[RowVersion], old: &[RowVersion]) -> Vec<Markup> {
        let dead = chain.iter().filter(|version| is_dead(version)).count();
        let omitted = dead.saturating_sub(DEAD_VERSIONS);
        let mut fragments = Vec::new();
        if omitted > 0 {
            let versions = pluralize(omitted as u64, "older dead version");
            fragments.push(self.remark(&format!("Not shown: {versions}")));
        }
        let mut to_skip = omitted;
        for version in chain {
            if is_dead(version) && to_skip > 0 {
                to_skip -= 1;
            } else {
                fragments.push(self.version(version, chain, old, fragments.is_empty()));
            }
        }
        fragments
    }

    fn version(
        &self,
        version: &RowVersion,
        chain: &[RowVersion],
        old: &[RowVersion],
        is_first: bool,
    ) -> Markup {
        // SQLite's versions have no identity apart from their values, which can recur.
        let same = old.iter().find(|other| *other == version);
        let same = same.or_else(|| old.iter().rfind(|other| is_same_version(other, version)));
        let replaced = old.iter().rfind(|other| !is_dead(other));
        let is_new_value = |at: usize| {
            same.is_none() && replaced.is_none_or(|r| r.values.get(at) != version.values.get(at))
        };
        // If the server has already discarded the replaced version, its values are shown inline.
        let discarded = replaced.filter(|r| !chain.iter().any(|other| is_same_version(other, r)));
        let status = match version.status {
            VersionStatus::Live => "live",
            VersionStatus::Uncommitted => "uncommitted",
            VersionStatus::Deleting => "outgoing",
            VersionStatus::Dead => "dead",
        };
        let has_new_status = same.is_some_and(|same| same.status != version.status);
        let has_new_xmax = same.is_some_and(|same| same.xmax != version.xmax);
        html! {
            tr.(status).first[is_first].new[same.is_none()] {
                @for (at, value) in version.values.iter().enumerate() {
                    td {
                        @if is_new_value(at) {
                            @if let Some(old) = discarded.and_then(|old| old.values.get(at)) {
                                del { (cell(old)) } " "
                            }
                            mark { (cell(value)) }
                        } @else {
                            (cell(value))
                        }
                    }
                }
                td.system.changed[has_new_status] { (status) }
                @if self.has_location { td.system.tuple { (version.location.as_deref().unwrap_or("")) } }
                @if self.has_xmin {
                    td.system.tuple { @if let Some(xmin) = &version.xmin { (self.transaction(xmin)) } }
                }
                @if self.has_xmax {
                    td.system.tuple.changed[has_new_xmax] {
                        @if version.xmax.len() > 1 { i { "multixact" } }
                        @for member in &version.xmax {
                            div { (self.transaction(&member.transaction)) " " (member.mode) }
                        }
                    }
                }
            }
        }
    }

    fn transaction(&self, transaction: &TransactionRef) -> Markup {
        html! {
            (transaction.id)
            @if let Some(id) = transaction.session { " " (self.view.session(self.view.label(id))) }
        }
    }
}

fn is_dead(version: &RowVersion) -> bool {
    version.status == VersionStatus::Dead
}

fn cell(value: &Option<String>) -> Markup {
    html! {
        @match value {
            Some(text) => (truncate(text, 80)),
            None => i { "NULL" },
        }
    }
}
