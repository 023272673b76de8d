//! Arranges a story in the lines of a timeline. The distance between two lines does not depend on the time
//! between them, so a wait of a day takes no more room than one of a minute.

use rowlock_model::story::{Entry, Happening, JobStory, Moment};

/// The shortest time between two lines that gets a line of its own, in microseconds.
const GAP_MIN: i64 = 30_000_000;

/// The number of lines that a long timeline keeps at its beginning, and also at its end.
const EDGE_LINES: usize = 100;

/// The content of a line in the lanes of the processes. An entry is given by its index in the story.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Content {
    Entry(usize),
    /// The fault or the wait of this entry ends.
    BandEnd(usize),
    /// Nothing. A commit for which the story has no entry makes a version of a row visible.
    Commit,
    /// This many microseconds pass.
    Gap(i64),
    /// This many lines are left out.
    Omitted(usize),
    /// The run ends.
    End,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Line {
    pub(super) at: Moment,
    pub(super) content: Content,
    /// The entries of the faults and waits that last through this line, including their first and last one.
    pub(super) bands: Vec<usize>,
    /// The versions that begin here, each as the index of its row and its index in that row.
    pub(super) versions: Vec<(usize, usize)>,
}

impl Line {
    fn new(at: Moment, content: Content) -> Line {
        Line {
            at,
            content,
            bands: Vec::new(),
            versions: Vec::new(),
        }
    }

    /// Returns the index of the version of `row` that is the latest after this line, if one begins here.
    pub(super) fn version_of(&self, row: usize) -> Option<usize> {
        let found = self.versions.iter().rfind(|(index, _)| *index == row);
        found.map(|(_, version)| *version)
    }
}

fn is_band(entry: &Entry) -> bool {
    matches!(entry.what, Happening::Fault(_) | Happening::Wait(_)) && entry.until != Some(entry.at)
}

/// Returns the lines of a story, from top to bottom.
pub(super) fn lines(story: &JobStory) -> Vec<Line> {
    let mut lines = in_order(story);
    let mut bands = Vec::new();
    for line in &mut lines {
        if let Content::Entry(at) = line.content
            && is_band(&story.entries[at])
        {
            bands.push(at);
        }
        line.bands.clone_from(&bands);
        bands.retain(|at| line.content != Content::BandEnd(*at));
    }
    with_gaps(shorten(lines, story))
}

fn in_order(story: &JobStory) -> Vec<Line> {
    // Within one step, bands end first, the entries follow, and the commit comes last.
    let mut ranked = Vec::new();
    for (at, entry) in story.entries.iter().enumerate() {
        ranked.push(((entry.at.step, 1), Line::new(entry.at, Content::Entry(at))));
        if let Some(until) = entry.until.filter(|_| is_band(entry)) {
            let rank = (until.step, 0).max((entry.at.step, 1));
            ranked.push((rank, Line::new(until, Content::BandEnd(at))));
        }
    }
    for (row, versions) in story.rows.iter().map(|row| &row.versions).enumerate() {
        for (at, version) in versions.iter().enumerate() {
            let mut line = Line::new(version.since, Content::Commit);
            line.versions.push((row, at));
            ranked.push(((version.since.step, 2), line));
        }
    }
    ranked.sort_by_key(|(rank, _)| *rank);
    let mut lines: Vec<Line> = Vec::new();
    for (_, line) in ranked {
        match lines.last_mut() {
            Some(last) if line.content == Content::Commit && last.at == line.at => {
                last.versions.extend(line.versions);
            }
            _ => lines.push(line),
        }
    }
    // A fault can end after the last step.
    let end = lines
        .last()
        .map_or(story.end, |last| last.at.max(story.end));
    lines.push(Line::new(end, Content::End));
    lines
}

/// Leaves out the middle of a long timeline, except for its faults.
fn shorten(lines: Vec<Line>, story: &JobStory) -> Vec<Line> {
    if lines.len() <= 3 * EDGE_LINES {
        return lines;
    }
    let middle = EDGE_LINES..lines.len() - EDGE_LINES;
    let mut kept: Vec<Line> = Vec::new();
    for (at, mut line) in lines.into_iter().enumerate() {
        let is_fault = matches!(line.content, Content::Entry(entry) | Content::BandEnd(entry)
            if matches!(story.entries[entry].what, Happening::Fault(_)));
        if middle.contains(&at) && !is_fault {
            line.content = Content::Omitted(1);
            if let Some(last) = kept.last_mut()
                && let Content::Omitted(count) = last.content
            {
                last.content = Content::Omitted(count + 1);
                last.at = line.at;
                last.bands.retain(|band| line.bands.contains(band));
                last.versions.extend(line.versions);
                continue;
            }
        }
        kept.push(line);
    }
    kept
}

fn with_gaps(lines: Vec<Line>) -> Vec<Line> {
    let mut all: Vec<Line> = Vec::new();
    for line in lines {
        if let Some(last) = all.last()
            && line.at.micros - last.at.micros >= GAP_MIN
            && !matches!(line.content, Content::Omitted(_))
        {
            let mut gap = Line::new(last.at, Content::Gap(line.at.micros - last.at.micros));
            gap.bands.clone_from(&line.bands);
            gap.bands.retain(|band| last.bands.contains(band));
            all.push(gap);
        }
        all.push(line);
    }
    all
}

#[cfg(test)]
pub(super) mod tests {
    use rowlock_model::story::{Fault, JobRow, Version};

    use super::Content::{BandEnd, Commit, End, Gap, Omitted};
    use super::*;

    pub(in crate::html::lanes) fn moment(step: usize, seconds: i64) -> Moment {
        let micros = seconds * 1_000_000;
        Moment { step, micros }
    }

    pub(in crate::html::lanes) fn entry(at: Moment, what: Happening) -> Entry {
        Entry {
            at,
            until: Some(at),
            worker: "worker-1".to_owned(),
            connection: None,
            adds_job: None,
            statement: None,
            what,
        }
    }

    fn story(entries: Vec<Entry>, commits: &[Moment], end: Moment) -> JobStory {
        let version = |since: &Moment| Version {
            since: *since,
            cells: None,
        };
        let row = JobRow {
            versions: commits.iter().map(version).collect(),
            ..JobRow::default()
        };
        JobStory {
            entries,
            rows: vec![row],
            end,
            ..JobStory::default()
        }
    }

    #[test]
    fn a_pause_is_a_band_over_the_compressed_time_and_the_entries_within_it() {
        let mut pause = entry(moment(2, 0), Happening::Fault(Fault::Pause));
        pause.until = Some(moment(7, 3_600));
        let [during, after] = [moment(4, 30), moment(7, 3_600)];
        let entries = vec![
            pause,
            entry(during, Happening::Commit),
            entry(after, Happening::Start),
        ];
        let lines = lines(&story(
            entries,
            &[during, moment(8, 3_601)],
            moment(9, 3_602),
        ));
        let outline = lines
            .iter()
            .map(|it| (it.content, it.bands.len(), it.version_of(0)));
        let expected = [
            (Content::Entry(0), 1, None),
            (Gap(30_000_000), 1, None),
            (Content::Entry(1), 1, Some(0)),
            (Gap(3_570_000_000), 1, None),
            (BandEnd(0), 1, None),
            (Content::Entry(2), 0, None),
            (Commit, 0, Some(1)),
            (End, 0, None),
        ];
        assert_eq!(Vec::from_iter(outline), expected);
    }

    #[test]
    fn a_crash_is_no_band_and_an_endless_outage_reaches_the_last_line() {
        let mut outage = entry(moment(2, 0), Happening::Fault(Fault::Outage));
        outage.until = None;
        let entries = vec![entry(moment(1, 0), Happening::Fault(Fault::Crash)), outage];
        let lines = lines(&story(entries, &[], moment(3, 1)));
        let bands = Vec::from_iter(lines.into_iter().map(|line| line.bands));
        assert_eq!(bands, [vec![], vec![1], vec![1]]);
    }

    #[test]
    fn a_long_timeline_keeps_its_faults_and_the_version_that_follows_an_omission() {
        let moments = Vec::from_iter((0..999).map(|step| moment(step, 0)));
        let mut entries = Vec::from_iter(moments.iter().map(|at| entry(*at, Happening::Commit)));
        entries[500].what = Happening::Fault(Fault::Crash);
        let lines = lines(&story(entries, &moments, moment(999, 0)));
        let middle = lines[EDGE_LINES..lines.len() - EDGE_LINES].iter();
        let expected = [
            (Omitted(400), Some(499)),
            (Content::Entry(500), Some(500)),
            (Omitted(399), Some(899)),
        ];
        assert_eq!(
            Vec::from_iter(middle.map(|it| (it.content, it.version_of(0)))),
            expected
        );
    }
}
