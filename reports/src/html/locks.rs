//! The held and requested locks, by object.

use maud::{Markup, html};
use rowlock_model::inspection::{LockEntry, ServerState};

use super::layers::Layers;
use super::text::{View, lock_mode};
use crate::explain::is_routine;

pub(super) fn render(view: &View<'_>, limit: usize) -> Markup {
    let layers = |routine| Layers::new(view.last_step(), |step| rows(view, step, routine, limit));
    let has_routine = view
        .states()
        .iter()
        .any(|state| state.locks.iter().any(is_routine));
    let table = |layers: Layers| {
        html! {
            div.scroll {
                table.data.locks {
                    thead { tr { @for name in ["Object", "Held by", "Queue"] { th scope="col" { (name) } } } }
                    (layers.rows())
                }
            }
        }
    };
    html! {
        section.card {
            h2 { "Locks" }
            (table(layers(false)))
            @if has_routine {
                details {
                    summary { "Uncontended table and transaction locks" }
                    (table(layers(true)))
                }
            }
        }
    }
}

/// Returns the rows of the lock table after a step. If `routine` is set, they list the objects that
/// have only locks which nearly every transaction takes. Otherwise they list all other objects.
/// Objects with the same holders and modes, and no waiters, share a row.
fn rows(view: &View<'_>, step: usize, routine: bool, limit: usize) -> Vec<Markup> {
    let Some((before, now)) = view.transition(step) else {
        return Vec::new();
    };
    let objects = now
        .locks
        .chunk_by(|a, b| a.kind == b.kind && a.object == b.object);
    let mut groups: Vec<(&[LockEntry], Vec<&str>)> = Vec::new();
    for entries in objects.filter(|entries| entries.iter().all(is_routine) == routine) {
        let is_alike = |other: &[LockEntry]| {
            let same = |(a, b): (&LockEntry, &LockEntry)| {
                (a.is_granted && b.is_granted)
                    && (&a.kind, a.session, &a.mode) == (&b.kind, b.session, &b.mode)
            };
            other.len() == entries.len() && other.iter().zip(entries).all(same)
        };
        match groups.iter_mut().find(|(other, _)| is_alike(other)) {
            Some((_, names)) => names.push(&entries[0].object),
            None => groups.push((entries, vec![&entries[0].object])),
        }
    }
    if groups.is_empty() {
        let is_other = !routine && !now.locks.is_empty();
        let text = if is_other {
            "Only the locks listed below"
        } else {
            "None"
        };
        return vec![html! { tr.first { td.muted colspan="3" { (text) } } }];
    }
    groups.sort_by_key(|(entries, _)| entries.iter().all(|entry| entry.is_granted));
    let row = |(entries, names): &(&[LockEntry], Vec<&str>)| {
        let chips = |is_granted: bool| {
            let entries = entries.iter().filter(|e| e.is_granted == is_granted);
            html! { @for entry in entries { (chip(view, entry, before)) } }
        };
        html! {
            tr.first {
                td {
                    span.kind { (entries[0].kind) }
                    @for name in names.iter().take(limit) { " " code { (name) } }
                    @if names.len() > limit { " and " (names.len() - limit) " more" }
                }
                td { ul { (chips(true)) } }
                td { ol { (chips(false)) } }
            }
        }
    };
    groups.iter().map(row).collect()
}

fn chip(view: &View<'_>, entry: &LockEntry, before: &ServerState) -> Markup {
    let is_old = before.locks.iter().any(|old| {
        (old.session, old.is_granted) == (entry.session, entry.is_granted)
            && (&old.object, &old.kind, &old.mode) == (&entry.object, &entry.kind, &entry.mode)
    });
    html! {
        li class=[(!is_old).then_some("changed")] { (view.session(view.owner(entry.session))) " " span { (lock_mode(&entry.mode)) } }
    }
}
