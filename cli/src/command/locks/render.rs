//! Formats the locks as a table or as JSON.

use rowlock_pipeline::locks::{Findings, Lock};
use rowlock_pipeline::report::RenderOptions;
use rowlock_pipeline::report::text::{padding, paint, truncate, width};
use rowlock_pipeline::{Isolation, ServerVersion};
use serde_json::json;

/// The number of locks with the same type, table and mode that are shown without `--verbose`.
const MAX_SIMILAR: usize = 10;

/// The maximum width of the description of a row or an interval without `--verbose`.
const MAX_COVERS_WIDTH: usize = 100;

pub(super) fn json(found: &Findings, version: ServerVersion, isolation: Isolation) -> String {
    let locks = found.locks.iter().map(|lock| {
        json!({
            "type": lock.entry.kind,
            "object": lock.entry.object,
            "mode": lock.entry.mode,
            "covers": lock.covers,
            "released": lock.is_released,
            "blocks": lock.blocks(version.dialect()),
        })
    });
    let report = json!({
        "database": version.dialect().name(),
        "version": version.number(),
        "isolation": isolation.name(),
        "locks": locks.collect::<Vec<_>>(),
        "notes": found.notes,
    });
    report.to_string()
}

pub(super) fn human(
    found: &Findings,
    version: ServerVersion,
    isolation: Isolation,
    options: &RenderOptions,
) -> String {
    let heading = |text: &str| format!("\n{}\n", paint(options.palette.strong, text));
    let mut out = format!("Simulated {version}, {isolation}\n");
    if found.locks.is_empty() {
        out += &heading("No locks are held.");
    }
    for (is_released, title) in [
        (true, "Taken and already released:"),
        (false, "Held after the last statement:"),
    ] {
        let locks = found.locks.iter().filter(|l| l.is_released == is_released);
        let locks: Vec<&Lock> = locks.collect();
        if !locks.is_empty() {
            out += &heading(title);
            out += &table(&rows(&locks, options.verbose), options.width);
        }
    }
    let mut legend: Vec<Vec<String>> = Vec::new();
    for lock in &found.locks {
        let entry = &lock.entry;
        let blocked = lock.blocks(version.dialect());
        // The supremum has no record, so its lock is a gap lock whatever its mode says.
        let is_supremum = entry.object.ends_with(" supremum pseudo-record");
        let place = if is_supremum { " at +∞" } else { "" };
        let mode = format!("{} {}{place}", entry.kind, entry.mode);
        let line = vec![mode, blocked.to_owned()];
        if !legend.contains(&line) {
            legend.push(line);
        }
    }
    if !legend.is_empty() {
        out += &heading("What they block in other sessions:");
        out += &table(&legend, options.width);
    }
    if !found.notes.is_empty() {
        let notes = found.notes.iter();
        let notes: Vec<_> = notes.map(|n| vec!["note:".to_owned(), n.clone()]).collect();
        out += "\n";
        out += &table(&notes, options.width);
    }
    out
}

/// Returns the cells of the lock table, starting with its header.
fn rows(locks: &[&Lock], is_verbose: bool) -> Vec<Vec<String>> {
    let has_covers = locks.iter().any(|lock| lock.covers.is_some());
    let covers = if has_covers { "COVERS" } else { "" };
    let mut rows = vec![["TYPE", "OBJECT", "MODE", covers].map(String::from).into()];
    let is_similar = |a: &&Lock, b: &&Lock| {
        (&a.entry.kind, &a.entry.mode, container(a)) == (&b.entry.kind, &b.entry.mode, container(b))
    };
    for group in locks.chunk_by(is_similar) {
        let shown = if is_verbose { group.len() } else { MAX_SIMILAR };
        for lock in group.iter().take(shown) {
            let entry = &lock.entry;
            let covers = lock.covers.clone().unwrap_or_default();
            // An interval replaces the key in the name of the object.
            let object = if entry.range.is_some() && lock.covers.is_some() {
                container(lock)
            } else {
                entry.object.clone()
            };
            let covers = if is_verbose {
                covers
            } else {
                truncate(&covers, MAX_COVERS_WIDTH)
            };
            rows.push(vec![entry.kind.clone(), object, entry.mode.clone(), covers]);
        }
        if group.len() > shown {
            let first = group[0];
            let more = group.len() - shown;
            rows.push(vec![
                first.entry.kind.clone(),
                container(first),
                first.entry.mode.clone(),
                format!("and {more} more (--verbose lists them)"),
            ]);
        }
    }
    rows
}

/// Returns the table or index that contains the object of a lock, or else the object itself.
fn container(lock: &Lock) -> String {
    let entry = &lock.entry;
    match (&entry.range, entry.object.rsplit_once(" (")) {
        (Some(range), _) => format!("{}.{}", range.table, range.index),
        (None, Some((table, _))) if matches!(&*entry.kind, "row" | "tuple") => table.to_owned(),
        (None, _) => entry.object.clone(),
    }
}

/// Aligns rows of equal length in columns. The last column wraps at `limit`.
fn table(rows: &[Vec<String>], limit: usize) -> String {
    /// The last column keeps this width even if that exceeds the limit.
    const MIN_WRAP_WIDTH: usize = 30;
    let column_width = |at: usize| rows.iter().map(|row| width(&row[at])).max().unwrap_or(0);
    let widths: Vec<usize> = (0..rows[0].len() - 1).map(column_width).collect();
    let mut out = String::new();
    for row in rows {
        let mut line = " ".to_owned();
        for (cell, columns) in row.iter().zip(&widths) {
            line += &format!(" {cell}{} ", padding(cell, *columns));
        }
        let indent = width(&line);
        for word in row[widths.len()].split_whitespace() {
            let is_full = width(&line) + 1 + width(word) > limit.max(indent + MIN_WRAP_WIDTH);
            if is_full && width(&line) > indent {
                out += &std::mem::replace(&mut line, " ".repeat(indent));
                out += "\n";
            }
            line += " ";
            line += word;
        }
        out += line.trim_end();
        out += "\n";
    }
    out
}
