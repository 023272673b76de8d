//! The story of a job as a timeline, followed by its text.
//!
//! The timeline is a table in which time runs downward. It has one column, or *lane*, for each process and for
//! each row of the job. A click on an entry or on a version of a row shows its details beside the table.

mod details;
mod layout;

use maud::{Markup, html};
use rowlock_model::episodes::ENQUEUE;
use rowlock_model::story::{Cell, Entry, Fault, Happening, JobRow, JobStory, WriteKind};

use self::layout::{Content, Line};
use super::text::COLORS;
use crate::layout::pluralize;
use crate::story::{self, Words, time, when};
use crate::{Palette, RenderOptions};

/// The number of rows that get a lane.
const ROWS_MAX: usize = 4;

/// The number of columns that the segment of a version names.
const CELLS_MAX: usize = 3;

/// Values are never shortened here, because a part of a secret would not be masked. The style sheet cuts them.
const WORDS: Words = Words { is_full: true };

/// The state of a row during consecutive lines.
#[derive(Clone, Copy)]
struct Segment<'a> {
    row: &'a JobRow,
    /// The index of the version, or `None` before the first one.
    version: Option<usize>,
    lines: usize,
}

impl<'a> Segment<'a> {
    fn cells_of(self, version: Option<usize>) -> Option<&'a [Cell]> {
        match version {
            Some(at) => self.row.versions[at].cells.as_deref(),
            None => self.row.initial.as_deref(),
        }
    }

    /// Returns the values of the row, or `None` if it does not exist.
    fn cells(self) -> Option<&'a [Cell]> {
        self.cells_of(self.version)
    }

    /// Returns the values of the preceding version, if there is one.
    fn previous(self) -> Option<&'a [Cell]> {
        self.cells_of(self.version?.checked_sub(1))
    }
}

struct Lanes<'a> {
    story: &'a JobStory,
    /// The producer, if it has an entry, and then the workers.
    processes: Vec<&'a str>,
    rows: &'a [JobRow],
    lines: Vec<Line>,
}

/// Renders the timeline of a story, and its three parts in full.
pub(super) fn render(story: &JobStory) -> Markup {
    let options = RenderOptions {
        width: 120,
        palette: Palette::plain(),
        verbose: true,
    };
    html! {
        @if !story.entries.is_empty() { (Lanes::new(story).render()) }
        section.card.output.story {
            h2 { "The story of the job" }
            pre tabindex="0" { (story::text(story, &options)) }
        }
    }
}

impl<'a> Lanes<'a> {
    fn new(story: &'a JobStory) -> Lanes<'a> {
        let workers = story.workers.iter().map(|worker| &*worker.name);
        let actors = story.entries.iter().map(|entry| &*entry.worker);
        let mut processes = Vec::from_iter(workers.chain(actors));
        processes.sort_unstable_by_key(|name| (*name != ENQUEUE, *name));
        processes.dedup();
        Lanes {
            story,
            processes,
            rows: &story.rows[..story.rows.len().min(ROWS_MAX)],
            lines: layout::lines(story),
        }
    }

    /// Returns the segment of a row that begins at a line, if one does.
    fn segment(&self, row: usize, line: usize) -> Option<Segment<'a>> {
        let version = self.lines[line].version_of(row);
        let later = self.lines[line + 1..].iter();
        (version.is_some() || line == 0).then(|| Segment {
            row: &self.rows[row],
            version,
            lines: 1 + later.take_while(|it| it.version_of(row).is_none()).count(),
        })
    }

    fn render(&self) -> Markup {
        let story = self.story;
        html! {
            div.lanes {
                section.card {
                    h2 { "Timeline" }
                    p.muted {
                        @if story.is_complete {
                            @match story.job {
                                Some(job) => { "Times count from when job " (job) " was added, also in rows. " },
                                None => "Times count from the start of the run, also in rows. ",
                            }
                        }
                        "Most statements that have not used a row of the job are left out."
                        @if story.earlier_faults > 0 {
                            " Not shown: " (pluralize(story.earlier_faults as u64, "earlier fault")) "."
                        }
                        @if story.rows.len() > ROWS_MAX {
                            " Only the first " (ROWS_MAX) " of " (story.rows.len()) " rows have a lane."
                        }
                    }
                    div.scroll { table { (self.head()) tbody { @for at in 0..self.lines.len() { (self.line(at)) } } } }
                }
                aside.card aria-live="polite" {
                    p.muted data-detail="" {
                        "Click an entry to see its SQL, its source and the columns that it has changed."
                    }
                    @for (at, line) in self.lines.iter().enumerate() {
                        @if let Content::Entry(entry) = line.content {
                            div data-detail=(at) hidden { (details::entry(story, &story.entries[entry])) }
                        }
                        @for row in 0..self.rows.len() {
                            @if let Some(segment) = self.segment(row, at).filter(|it| it.cells().is_some()) {
                                div data-detail={ (at) "-" (row) } hidden { (details::version(story, segment)) }
                            }
                        }
                    }
                }
            }
        }
    }

    fn head(&self) -> Markup {
        html! {
            thead { tr {
                th scope="col" { @if self.story.is_complete { "time" } @else { "step" } }
                @for (lane, name) in self.processes.iter().enumerate() {
                    th scope="col" class={ "who s" (lane % COLORS) } { (name) }
                }
                @for row in self.rows {
                    th scope="col" { (WORDS.row(row)) }
                }
            } }
        }
    }

    fn line(&self, at: usize) -> Markup {
        let line = &self.lines[at];
        let is_break = matches!(line.content, Content::Gap(_) | Content::Omitted(_));
        html! {
            tr.gap[is_break] {
                th scope="row" {
                    @match line.content {
                        Content::Gap(micros) => { (time(micros)) " later" },
                        Content::Omitted(count) => { (pluralize(count as u64, "line")) " left out" },
                        Content::End => { (when(self.story, line.at)) br; "end of run" },
                        _ => (when(self.story, line.at)),
                    }
                }
                @for lane in 0..self.processes.len() { (self.cell(at, lane)) }
                @for row in 0..self.rows.len() {
                    @if let Some(segment) = self.segment(row, at) {
                        (version(segment, &format!("{at}-{row}")))
                    }
                }
            }
        }
    }

    /// Renders the part of a line that lies in the lane of a process.
    fn cell(&self, at: usize, lane: usize) -> Markup {
        let line = &self.lines[at];
        let name = self.processes[lane];
        let entries = &self.story.entries;
        let bands = line
            .bands
            .iter()
            .map(|band| &entries[*band])
            .filter(|entry| {
                entry.worker == name
                    || (matches!(
                        entry.what,
                        Happening::Fault(Fault::Outage | Fault::WriteLock)
                    ) && name != ENQUEUE)
            });
        let is_fault = |entry: &Entry| matches!(entry.what, Happening::Fault(_));
        let band = match bands.map(is_fault).max() {
            Some(true) => " in-fault",
            Some(false) => " in-wait",
            None => "",
        };
        html! {
            td class={ "s" (lane % COLORS) (band) } {
                @match line.content {
                    Content::Entry(entry) if entries[entry].worker == name => {
                        @let entry = &entries[entry];
                        @let is_bad = is_fault(entry) || matches!(entry.what, Happening::Error(_));
                        button.event.fault[is_bad] type="button" data-shows=(at) {
                            span.name { (label(entry)) }
                            @if let Some(source) = entry.statement.as_ref().and_then(|it| it.source.as_ref()) {
                                span.location { bdi { (source.file) ":" (source.line) } }
                            }
                        }
                    },
                    Content::BandEnd(entry) if entries[entry].worker == name => {
                        span.ends {
                            @match entries[entry].what {
                                Happening::Fault(Fault::Shutdown) => "process ends",
                                Happening::Fault(_) => "fault ends",
                                _ => "wait ends",
                            }
                        }
                    },
                    _ => {},
                }
            }
        }
    }
}

/// Renders the segment of a version, with the columns that differ from the preceding one. `detail` is the name
/// of its details.
fn version(segment: Segment<'_>, detail: &str) -> Markup {
    let known = segment.previous().unwrap_or(&segment.row.key);
    let cells = segment.cells().unwrap_or_default().iter();
    let news = Vec::from_iter(cells.filter(|cell| !known.contains(cell)));
    html! {
        @if segment.cells().is_some() {
            td.version rowspan=(segment.lines) {
                button type="button" data-shows=(detail) {
                    @for cell in news.iter().take(CELLS_MAX) { code { (WORDS.cell(cell)) } }
                    @if news.len() > CELLS_MAX {
                        span.muted { "and " (news.len() - CELLS_MAX) " more" }
                    } @else if news.is_empty() {
                        span.muted { @if segment.previous().is_some() { "same values" } @else { "exists" } }
                    }
                }
            }
        } @else {
            td.muted rowspan=(segment.lines) { @if segment.version.is_some() { "deleted" } }
        }
    }
}

/// Names an entry in a few words.
fn label(entry: &Entry) -> String {
    let words = match &entry.what {
        Happening::Write { writes, .. } => {
            let mut verbs = Vec::from_iter(writes.iter().map(|write| match write.kind {
                WriteKind::Insert => "inserts",
                WriteKind::Update => "updates",
                WriteKind::Delete => "deletes",
            }));
            verbs.dedup();
            let is_committed = writes.iter().all(|write| write.is_committed);
            return verbs.join(", ") + if is_committed { "" } else { " (not committed)" };
        }
        Happening::Event { text, is_call } => {
            return format!("{} {text}", if *is_call { "calls" } else { "reports" });
        }
        Happening::Receive { .. } => "reads",
        Happening::Miss { .. } => "changes no row",
        Happening::Wait(_) => "waits for a lock",
        Happening::Error(_) => "gets an error",
        Happening::Commit => "commits",
        Happening::Rollback => "is rolled back",
        Happening::Fault(Fault::Crash) => "crashes",
        Happening::Fault(Fault::Error) => "handler fails",
        Happening::Fault(Fault::HandlerCrash) => "handler is killed",
        Happening::Fault(Fault::Pause) => "pauses",
        Happening::Fault(Fault::SlowReply) => "slow reply",
        Happening::Fault(Fault::SlowStatement) => "slow statement",
        Happening::Fault(Fault::Outage) => "database is down",
        Happening::Fault(Fault::WriteLock) => "database is locked",
        Happening::Fault(Fault::Unreachable) => "cannot reach the database",
        Happening::Fault(Fault::Shutdown) => "gets SIGTERM",
        Happening::Fault(Fault::Kill) => "session is ended",
        Happening::Fault(Fault::Drop(_)) => "connection breaks",
        Happening::SessionTimeout => "session times out",
        Happening::Exit { has_failed: true } => "exits with an error",
        Happening::Exit { has_failed: false } => "exits",
        Happening::Start => "starts",
    };
    words.to_owned()
}

#[cfg(test)]
mod tests {
    use rowlock_model::story::{ColumnChange, Datum, RowWrite, Sent, Source, Version, WorkerState};

    use super::layout::tests::{entry, moment};
    use super::*;

    #[test]
    fn a_write_has_a_segment_and_details_and_an_outage_covers_all_workers() {
        let [old, new] = ["'ready'", "'<running>'"].map(|text| Datum::Literal(text.to_owned()));
        let cells = |value: &Datum| {
            let column = "state".to_owned();
            let value = value.clone();
            Some(vec![Cell { column, value }])
        };
        let row = JobRow {
            initial: cells(&old),
            versions: vec![Version {
                since: moment(2, 0),
                cells: cells(&new),
            }],
            ..JobRow::default()
        };
        let write = Happening::Write {
            writes: vec![RowWrite {
                row: 0,
                kind: WriteKind::Update,
                changes: vec![ColumnChange {
                    column: "state".to_owned(),
                    old: Some(old),
                    new: Some(new),
                }],
                is_committed: true,
                inner: None,
            }],
            other_jobs: 0,
            result: Vec::new(),
            related: Vec::new(),
            commits: true,
        };
        let mut claim = entry(moment(2, 0), write);
        claim.statement = Some(Sent {
            sql: "UPDATE job".to_owned(),
            source: Some(Source {
                file: "worker.py".to_owned(),
                line: 7,
                excerpt: vec![(7, "claim()".to_owned())],
                ..Source::default()
            }),
            ..Sent::default()
        });
        let mut outage = entry(moment(3, 0), Happening::Fault(Fault::Outage));
        outage.until = None;
        let mut first = entry(moment(1, 0), Happening::Start);
        first.worker = ENQUEUE.to_owned();
        let story = JobStory {
            rows: vec![row],
            entries: vec![first, claim, outage],
            workers: vec![WorkerState {
                name: "worker-2".to_owned(),
                ..WorkerState::default()
            }],
            end: moment(4, 0),
            ..JobStory::default()
        };
        let lanes = Lanes::new(&story);
        assert_eq!(lanes.processes, [ENQUEUE, "worker-1", "worker-2"]);
        let markup = lanes.render().into_string();
        for part in [
            r#"rowspan="1"><button type="button" data-shows="0-0"><code>state = 'ready'"#,
            r#"rowspan="3"><button type="button" data-shows="1-0"><code>state = '&lt;running&gt;'"#,
            "<td>'ready'</td><td>'&lt;running&gt;'</td>",
            "<b>UPDATE</b> job",
            "claim()",
            r#"<td class="s2 in-fault">"#,
        ] {
            assert!(markup.contains(part), "{part} is not in {markup}");
        }
        assert!(!markup.contains("s0 in-fault"));
    }
}
