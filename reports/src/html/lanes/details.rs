//! The details that a click in the timeline of a story reveals.

use maud::{Markup, html};
use rowlock_model::story::{Datum, Entry, Happening, JobStory, RowWrite, Source};

use super::{Segment, WORDS};
use crate::html::{source, text};
use crate::story::{self, when};

/// Renders what has happened in an entry, with its changed columns, its SQL and its source.
pub(super) fn entry(story: &JobStory, entry: &Entry) -> Markup {
    let writes = match &entry.what {
        Happening::Write { writes, .. } => &writes[..],
        _ => &[],
    };
    html! {
        h3 {
            (entry.worker) " at " (when(story, entry.at))
            @if let Some(number) = entry.connection { span.muted { " · connection " (number) } }
        }
        // Markup for backticks would split a secret that contains one, which could then not be masked.
        p { (story::sentence(story, entry)) }
        @if let Some(sent) = &entry.statement {
            h2 { "SQL" }
            pre.sql { (text::sql(&text::unindent(&sent.sql))) }
            @if let Some(sql) = &sent.prepared {
                pre.sql { (text::sql(&text::unindent(sql))) }
            }
            @if !sent.args.is_empty() {
                @let values = sent.args.iter().map(|value| WORDS.datum(value));
                p.call { "Arguments: " code { (Vec::from_iter(values).join(", ")) } }
            }
        }
        @for write in writes { (changes(story, write)) }
        @if let Some(line) = entry.statement.as_ref().and_then(|sent| sent.source.as_ref()) {
            h2 { "Source" }
            (place(line))
        }
    }
}

fn place(line: &Source) -> Markup {
    html! {
        p.call { code { (story::place(line)) } }
        @if !line.excerpt.is_empty() { (source::lines(&line.excerpt, line.line)) }
    }
}

fn changes(story: &JobStory, write: &RowWrite) -> Markup {
    let value = |value: Option<&Datum>| value.map(|it| WORDS.datum(it)).unwrap_or_default();
    html! {
        @if let Some(inner) = &write.inner {
            h2 { "SQL in the function" }
            pre.sql { (text::sql(&text::unindent(&inner.sql))) }
            @if let Some(line) = &inner.source { (place(line)) }
        }
        @if !write.changes.is_empty() {
            h2 { "Changed columns" }
            table.data {
                caption { (WORDS.row(&story.rows[write.row])) }
                tr { th { "column" } th { "before" } th { "after" } }
                @for change in &write.changes {
                    tr {
                        th scope="row" { (change.column) }
                        td { (value(change.old.as_ref())) }
                        td { (value(change.new.as_ref())) }
                    }
                }
            }
        }
    }
}

/// Renders all columns of a version, and marks those that differ from the preceding one.
pub(super) fn version(story: &JobStory, segment: Segment<'_>) -> Markup {
    html! {
        h3 {
            (WORDS.row(segment.row))
            @match segment.version {
                Some(at) => { ", as committed at " (when(story, segment.row.versions[at].since)) },
                None => ", as the setup has left it",
            }
        }
        table.data {
            @for cell in segment.cells().unwrap_or_default() {
                @let is_changed = segment.previous().is_some_and(|old| !old.contains(cell));
                tr {
                    th scope="row" { (cell.column) }
                    td.changed[is_changed] { (WORDS.datum(&cell.value)) }
                }
            }
        }
    }
}
