//! InnoDB's record and gap locks, drawn as bars under the records of an index.

use maud::{Markup, html};
use rowlock_model::inspection::{IndexRange, LockEntry, ServerState};

use super::layers::Layers;
use super::text::{View, lock_mode};
use crate::layout::truncate;

/// The number of records up to which an index is drawn in full.
const FEW_RECORDS: usize = 8;

/// The locks of one session in one mode on one index.
struct Lane<'a> {
    lock: &'a LockEntry,
    /// Whether each position is covered. Position `2n` is the gap before record `n`, and `2n + 1`
    /// is that record.
    covers: Vec<bool>,
    is_insert_intention: bool,
}

pub(super) fn render(view: &View<'_>, limit: usize) -> Markup {
    let locks = view.states().iter().flat_map(|state| &state.locks);
    let ranges = locks.filter_map(|lock| lock.range.as_ref());
    let mut indexes: Vec<(&str, &str)> = ranges.map(|r| (&*r.table, &*r.index)).collect();
    indexes.sort_unstable();
    indexes.dedup();
    let layers = Layers::new(view.last_step(), |step| {
        let draw = |&(table, index): &(&str, &str)| {
            diagram(view, view.states().get(step)?, table, index, limit)
        };
        indexes.iter().filter_map(draw).collect()
    });
    html! {
        @if !layers.is_empty() {
            section.card { h2 { "Record and gap locks" } (layers.blocks()) }
        }
    }
}

fn lanes<'a>(state: &'a ServerState, table: &str, index: &str, records: usize) -> Vec<Lane<'a>> {
    let mut lanes: Vec<Lane<'a>> = Vec::new();
    for lock in &state.locks {
        let is_here = |r: &&IndexRange| r.table == table && r.index == index && r.record <= records;
        let Some(range) = lock.range.as_ref().filter(is_here) else {
            continue;
        };
        let key = |lock: &'a LockEntry| (lock.session, &lock.mode, lock.is_granted);
        let known = lanes.iter().position(|lane| key(lane.lock) == key(lock));
        let at = known.unwrap_or_else(|| {
            lanes.push(Lane {
                lock,
                covers: vec![false; 2 * records + 2],
                is_insert_intention: range.is_insert_intention,
            });
            lanes.len() - 1
        });
        // The supremum is not a real record, so any lock on it covers only the last gap.
        let is_supremum = range.record == records;
        let covers = &mut lanes[at].covers[2 * range.record..];
        covers[0] |= range.covers_gap || range.is_insert_intention || is_supremum;
        covers[1] |= range.covers_record && !range.is_insert_intention && !is_supremum;
    }
    lanes.sort_by_key(|lane| (!lane.lock.is_granted, lane.lock.session));
    lanes
}

fn diagram(
    view: &View<'_>,
    state: &ServerState,
    table: &str,
    index: &str,
    limit: usize,
) -> Option<Markup> {
    let indexes = &state.tables.iter().find(|t| t.name == table)?.indexes;
    let records = &indexes.iter().find(|i| i.name == index)?.records;
    let lanes = lanes(state, table, index, records.len());

    // A record is omitted only if it is locked exactly like both of its neighbors.
    let is_like_next = |at: usize| {
        lanes
            .iter()
            .all(|lane| lane.covers[2 * at..][..2] == lane.covers[2 * at + 2..][..2])
    };
    let is_omitted = |at: usize| {
        records.len() > FEW_RECORDS
            && (1..records.len() - 1).contains(&at)
            && is_like_next(at - 1)
            && is_like_next(at)
    };
    let positions: Vec<usize> = (0..=records.len()).collect();
    let mut columns: Vec<&[usize]> = positions
        .chunk_by(|&a, &b| is_omitted(a) && is_omitted(b))
        .collect();
    let cut = columns.split_off(columns.len().min(limit.max(FEW_RECORDS + 1)));
    let cut_records = cut.concat().len().saturating_sub(1);
    Some(html! {
        div.scroll {
            table.index {
                caption { (table) "." (index) }
                thead {
                    tr {
                        td {}
                        @for column in &columns {
                            th.gap scope="col" { "gap" }
                            th scope="col" {
                                @match records.get(column[0]) {
                                    Some(_) if column.len() > 1 => i { (column.len()) " records" },
                                    Some((key, true)) => s title="delete-marked" { (truncate(key, 24)) },
                                    Some((key, false)) => span { (truncate(key, 24)) },
                                    None => i title="supremum pseudo-record" { "+∞" },
                                }
                            }
                        }
                    }
                }
                @for lane in &lanes {
                    @let owner = view.owner(lane.lock.session);
                    @let word = match (lane.lock.is_granted, lane.is_insert_intention) {
                        (true, false) => "held",
                        (true, true) => "insert",
                        (false, _) => "waits",
                    };
                    tr class=(view.color(owner)) {
                        th scope="row" { (view.session(owner)) " " (lock_mode(&lane.lock.mode)) }
                        @for column in &columns {
                            @for &is_covered in &lane.covers[2 * column[0]..][..2] {
                                @if is_covered { td class=(word) { (word) } } @else { td {} }
                            }
                        }
                    }
                }
            }
        }
        @if !cut.is_empty() {
            p.muted { "Not shown: the end of the index, with " (cut_records) " more records." }
        }
    })
}
