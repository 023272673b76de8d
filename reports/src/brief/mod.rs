//! The short form of a counterexample, which is a run that shows a violation.
//!
//! If the source lines of a program are known, the short form quotes the stale read and the
//! statement that relied on it ([`Excerpt`]). Otherwise it has an explanation of the violation, and
//! the steps on which the violation depends:
//!
//! ```text
//! Lost update: ann overwrote a change that it had not seen
//!   ann read `wallet` in step 3, before bob updated the `wallet` row with `id = 1` in step 7.
//!
//!    3  service.py:20  ann  SELECT balance FROM wallet WHERE id = 1 → 1 row (100)
//!    7  service.py:23  bob  UPDATE wallet SET balance = 70 WHERE id = 1 → 1 affected
//!
//!   9 other steps are not shown; -v shows all
//! ```

pub(crate) mod blame;
pub(crate) mod stopped;

use std::collections::{BTreeMap, BTreeSet};

use rowlock_model::Outcome;
use rowlock_model::call_stack::StackFrame;
use rowlock_model::cause::Fact;
use rowlock_model::client_action::ClientAction;
use rowlock_model::inspection::{RowVersion, Trace};
use rowlock_model::schedule::{Choice, Event, Statement, StatementKind};
use rowlock_model::verdict::Violation;

use crate::blame::{
    BlameView, distinct_call, distinct_place, is_script_step, library_line, needs_history,
    short_answers,
};
use crate::excerpt::Excerpt;
use crate::explain::{Explanation, OldSnapshot, is_episode, is_same_version, process};
use crate::frame::{EventKind, Frame, Tone};
use crate::layout::{padding, pluralize, truncate, truncate_start, width, wrap};
use crate::shorten::{
    has_subquery, is_legible, keywords, one_line, shorten_statement, shorten_to_condition,
    with_assignments, without_qualifiers,
};
use crate::site::Site;
use crate::story;
use crate::style::{Palette, paint};
use crate::terminal::{self, RenderOptions, highlighted_events};
use crate::timeline::{action_text, full_width_text, tone_style};

/// The most lines that the short form takes, which leaves room for the verdict and the lines after
/// it.
pub(crate) const MAX_LINES: usize = 28;
/// The smallest limit on the lines of the short form. A smaller limit from the caller is raised to
/// this.
const MIN_LINES: usize = 16;
/// The lines that are set aside for the output of programs.
const OUTPUT_LINES: usize = 6;
/// The number of advances of the clock above which only the last one is listed.
const ADVANCES_MAX: usize = 6;
const LOCATION_MAX_WIDTH: usize = 36;
const ACTOR_MAX_WIDTH: usize = 20;
/// The width that a statement gets even in a narrow terminal.
const STATEMENT_MIN_WIDTH: usize = 30;
/// The most lines that a statement or an error takes.
const TEXT_MAX_LINES: usize = 3;
/// The most lines that a statement with subqueries takes.
const SUBQUERIES_MAX_LINES: usize = 7;

/// Renders the explanation of a violation: its headline, and as many of its sentences as fit into
/// `limit` lines, followed by an empty line. The result is empty if there is no explanation.
pub(crate) fn explanation(violation: &Violation, limit: usize, options: &RenderOptions) -> String {
    let explanation = Explanation::from_violation(violation);
    let headline = explanation.headline.iter();
    let headline = headline.flat_map(|text| wrap(&text.to_string(), options.width, 2));
    let mut lines = Vec::from_iter(headline.map(|line| paint(options.palette.strong, &line)));
    let indent = if lines.is_empty() { "" } else { "  " };
    for sentence in &explanation.sentences {
        let wrapped = wrap(&format!("{indent}{sentence}"), options.width, 2);
        if lines.len() + wrapped.len() > limit {
            break;
        }
        lines.extend(wrapped);
    }
    if lines.is_empty() {
        String::new()
    } else {
        lines.join("\n") + "\n\n"
    }
}

/// Renders the most relevant steps of a run that the check has tolerated. Unlike a counterexample, it
/// blames no statement.
pub(crate) fn allowed_run(run: &Violation, options: &RenderOptions) -> String {
    let options = &RenderOptions {
        verbose: false,
        ..*options
    };
    let frames = Frame::from_violation(run);
    let shown = steps_to_show(run, notable_steps(run));
    let mut ranked = rank(run, &shown);
    ranked.truncate(MIN_LINES);
    let listing = Listing::new(run, &frames, ranked.iter().copied().collect(), options);
    listing.lines(&ranked, MIN_LINES).join("\n") + "\n"
}

/// Renders the run that shows a violation in at most `limit` lines, or in full in verbose mode. A
/// short run in which every step is relevant, and which has no source lines to show, is drawn as a
/// timeline. `rest` names the option or file with which the reader gets the full run, such as `-v`.
/// If a run needs both an excerpt of the source and its steps, the excerpt is not counted. The
/// [story](story::of) of a job replaces the steps, and has a limit of its own.
pub(crate) fn counterexample(
    violation: &Violation,
    limit: usize,
    rest: &str,
    options: &RenderOptions,
) -> String {
    if options.verbose {
        return whole_counterexample(violation, options);
    }
    let blames = BlameView::summary(violation);
    if let Some(story) = story::of(violation) {
        let mut out = String::new();
        if !blames.is_empty() {
            let headline = Explanation::from_violation(violation).headline;
            let notes = Vec::from_iter(headline.map(|text| text.to_string()));
            out = format!("{}\n\n", excerpt(violation, notes, options).trim_end());
        } else if !story.is_complete && story.rows.is_empty() {
            // Only the steps show what the workers have written.
            out = listed_counterexample(violation, MAX_LINES, rest, options) + "\n";
        } else if story.takeover.is_none() && has_named_cause(violation) {
            out = explanation(violation, MIN_LINES / 2, options);
        }
        let footer = format!("{rest} shows the story in full, and the steps of the run");
        let footer = paint(options.palette.dim, &footer);
        return format!("{out}{}\n{footer}\n", story::text(story, options));
    }
    let limit = limit.clamp(MIN_LINES, MAX_LINES);
    if blames.is_empty() {
        listed_counterexample(violation, limit, rest, options)
    } else if needs_history(violation) {
        let steps = listed_counterexample(violation, limit, rest, options);
        format!(
            "{}\n\n{steps}",
            excerpt(violation, Vec::new(), options).trim_end()
        )
    } else {
        blamed_counterexample(violation, limit, rest, options)
    }
}

/// Returns whether the explanation of a violation has more to say than a story: it names a race, or a timeout.
fn has_named_cause(violation: &Violation) -> bool {
    let mut causes = violation.trace.iter().map(|trace| &trace.cause);
    causes.any(|cause| {
        cause.pattern.is_some()
            || cause
                .facts
                .iter()
                .any(|fact| matches!(fact, Fact::Fault(_)))
    })
}

/// Renders the statements that are at fault with their source lines, and then all steps of the run.
pub(crate) fn whole_counterexample(violation: &Violation, options: &RenderOptions) -> String {
    let blamed = blame::render(violation, &BlameView::summary(violation), options);
    let story = story::of(violation).map(|story| story::text(story, options) + "\n");
    blamed + &story.unwrap_or_default() + &terminal::counterexample(violation, options)
}

/// Renders the explanation of a violation and the steps on which it depends, in at most `limit` lines.
fn listed_counterexample(
    violation: &Violation,
    limit: usize,
    rest: &str,
    options: &RenderOptions,
) -> String {
    let events = &violation.schedule.events;
    let notable = notable_steps(violation);
    let total = step_count(events);
    let is_quiet = notable.len() == total;
    let mut shown = steps_to_show(violation, notable);
    let is_kept = |at: usize| {
        shown.contains(&at) || is_transaction_control(&events[at]) || events[at].is_hidden()
    };
    if violation.stacks.is_empty() && (0..events.len()).all(is_kept) {
        let full = terminal::counterexample(violation, options);
        if full.lines().count() <= limit {
            return full;
        }
    }
    let mut out = explanation(violation, limit / 2 - 2, options);
    let output = output_lines(violation, options);
    let reserved = out.lines().count() + 2 + output.len().min(OUTPUT_LINES);
    let room = limit.saturating_sub(reserved).max(1);
    let frames = Frame::from_violation(violation);
    let ranked = rank(violation, &shown);
    let everything = Listing::new(violation, &frames, (0..events.len()).collect(), options);
    let mut marked = BTreeSet::from_iter(violation.relevant_events.iter().copied());
    marked.extend(settings(events, &marked));
    // A step can matter in a way that the analysis has missed, so all steps are shown if they fit.
    let is_unfolded = ((is_quiet && !is_episode(&frames)) || shown.len() == total)
        && (1..total).contains(&marked.len())
        && total + everything.extra_lines(&ranked, Form::Full) <= room;
    let mut lines = if is_unfolded {
        let others = everything.shown.difference(&shown).copied();
        let ranked = Vec::from_iter(ranked.iter().copied().chain(others));
        shown.clone_from(&everything.shown);
        Listing {
            marked,
            ..everything
        }
        .lines(&ranked, room)
    } else {
        let ranked = &ranked[..room.min(ranked.len())];
        shown = ranked.iter().copied().collect();
        let listing = Listing::new(violation, &frames, shown.clone(), options);
        // The assignments and errors that the explanation is about matter more than the output.
        let decisive = Vec::from_iter(mentioned(violation).intersection(&shown).copied());
        let needed = shown.len() + listing.extra_lines(&decisive, Form::Essentials);
        let most = limit.saturating_sub(out.lines().count() + 2);
        listing.lines(ranked, room.max(needed.min(most)))
    };
    let footer = match total - shown.len() {
        0 if is_unfolded => {
            let noun = crate::finding::noun(violation.finding.as_ref());
            format!("● part of the {noun}; {rest} shows the statements in full")
        }
        0 => format!("{rest} shows the statements in full"),
        1 => format!("1 other step is not shown; {rest} shows all"),
        n => format!(
            "{} are not shown; {rest} shows all",
            pluralize(n as u64, "other step")
        ),
    };
    if !lines.is_empty() {
        lines.push(String::new());
    }
    lines.push(paint(options.palette.dim, &format!("  {footer}")));
    let room = limit.saturating_sub(out.lines().count() + lines.len());
    lines.extend(shorten_output(output, room, violation, options));
    out.push_str(&(lines.join("\n") + "\n"));
    out
}

/// Renders a violation as an excerpt of the source, with the stale read and the statement that
/// relied on it. The output of the programs fills what remains of `limit` lines.
fn blamed_counterexample(
    violation: &Violation,
    limit: usize,
    rest: &str,
    options: &RenderOptions,
) -> String {
    let headline = Explanation::from_violation(violation).headline;
    let mut notes = Vec::from_iter(headline.map(|text| text.to_string()));
    if violation.answers.len() > 1 {
        notes.push(short_answers(
            "At once",
            &violation.answers,
            &violation.serial_answers,
        ));
    }
    let steps = pluralize(step_count(&violation.schedule.events) as u64, "step");
    notes.push(format!("{rest} shows all {steps}"));
    let out = excerpt(violation, notes, options);
    let room = limit.saturating_sub(out.lines().count());
    let output = shorten_output(output_lines(violation, options), room, violation, options);
    out + &String::from_iter(output.into_iter().map(|line| line + "\n"))
}

/// Quotes the source of the statements that are at fault, with `notes` below it.
fn excerpt(violation: &Violation, notes: Vec<String>, options: &RenderOptions) -> String {
    let excerpt = Excerpt {
        level: "error",
        site: &Site::of(violation),
        message: crate::finding::message(violation),
        violation: Some(violation),
        notes,
    };
    excerpt.render(options)
}

/// Renders the sentences of the explanation and a list of all steps, each followed by an empty
/// line.
#[cfg(feature = "scan")]
pub(crate) fn all_steps(violation: &Violation, options: &RenderOptions) -> String {
    let sentences = Explanation::from_violation(violation).sentences.into_iter();
    let sentences = sentences.flat_map(|text| wrap(&format!("  {text}"), options.width, 2));
    let frames = Frame::from_violation(violation);
    let listing = Listing {
        marked: violation.relevant_events.iter().copied().collect(),
        ..Listing::new(violation, &frames, (0..frames.len()).collect(), options)
    };
    let relevant = Vec::from_iter(listing.marked.intersection(&listing.shown).copied());
    let blocks = [sentences.collect(), listing.lines(&relevant, usize::MAX)];
    let blocks = blocks.iter().filter(|lines| !lines.is_empty());
    blocks.map(|lines| lines.join("\n") + "\n\n").collect()
}

/// Returns the indexes of the steps that the short form lists. These are the steps on which the
/// violation depends, and the statements that determine which rows their transactions see, such as
/// `SET TRANSACTION` or the query that took an [old snapshot](OldSnapshot). If the cause is not
/// fully known, the `notable` steps, which may be relevant, are added.
fn steps_to_show(violation: &Violation, notable: BTreeSet<usize>) -> BTreeSet<usize> {
    let events = &violation.schedule.events;
    let relevant = violation.relevant_events.iter().copied();
    let mut shown: BTreeSet<usize> = relevant.filter(|at| *at < events.len()).collect();
    let cause = violation.trace.as_ref().map(|trace| &trace.cause);
    let is_unexplained = cause.is_none_or(|cause| cause.pattern.is_none() || cause.is_partial);
    // In a run of workers that never exit, the relevant steps already include the history of the
    // job, and nearly all other steps are polls. So those runs do not get the notable steps.
    if is_unexplained && (shown.is_empty() || !is_episode(&Frame::from_events(events))) {
        shown.extend(notable);
        // A step with a name comes from the user's scenario file, so it is not one of the
        // statements with which a driver sets up its connection.
        let local = violation.trace.iter().flat_map(|trace| &trace.local_steps);
        let is_named = |at: &&usize| events.get(**at).is_some_and(|event| event.step.is_some());
        shown.extend(local.filter(is_named));
    }
    // A polling worker causes many advances of the clock, which would leave no room for its
    // statements.
    let is_advance = |at: &usize| matches!(events[*at].choice, Choice::Advance(_));
    let advances = Vec::from_iter(shown.iter().copied().filter(is_advance));
    if advances.len() > ADVANCES_MAX {
        shown.retain(|at| !is_advance(at) || advances.last() == Some(at));
    }
    if let Some(trace) = &violation.trace {
        let frames = Frame::from_events(events);
        let old = OldSnapshot::find(trace, &Vec::from_iter(&frames));
        shown.extend(old.into_iter().flat_map(|old| [old.taken, old.commit]));
    }
    shown.extend(settings(events, &shown));
    shown.retain(|at| !events[*at].is_hidden());
    shown
}

/// Returns the number of steps that the full form of a run shows.
fn step_count(events: &[Event]) -> usize {
    events.iter().filter(|event| !event.is_hidden()).count()
}

/// Returns the steps that set the isolation level for one of `steps`, or that roll back to a
/// savepoint earlier in the same transaction. All steps are indexes into `events`.
fn settings(events: &[Event], steps: &BTreeSet<usize>) -> BTreeSet<usize> {
    let mut found = BTreeSet::new();
    // For each session, this has the last step that set its default isolation level, and the steps
    // that affect only its current transaction.
    let mut sessions: BTreeMap<&str, (Option<usize>, Vec<usize>)> = BTreeMap::new();
    for (at, event) in events.iter().enumerate() {
        let (default, current) = sessions.entry(&event.actor).or_default();
        if steps.contains(&at) {
            found.extend(default.iter().chain(&*current));
        }
        let words = event
            .statement
            .as_ref()
            .map_or_else(Vec::new, |s| keywords(&s.sql));
        let has = |names: &[&str]| words.iter().any(|word| names.contains(&word.as_str()));
        let sets_level = has(&["ISOLATION", "TRANSACTION_ISOLATION", "TX_ISOLATION"]);
        match words.first().map(String::as_str) {
            Some("SET") if has(&["DEFAULT_TRANSACTION_ISOLATION"]) => *default = Some(at),
            Some("SET") if sets_level && (has(&["SESSION"]) || !has(&["TRANSACTION", "LOCAL"])) => {
                *default = Some(at);
            }
            Some("SET" | "BEGIN" | "START") if sets_level => current.push(at),
            Some("ROLLBACK") if has(&["TO"]) => current.push(at),
            Some("COMMIT" | "END" | "ROLLBACK" | "ABORT") => current.clear(),
            _ => {}
        }
    }
    found
}

/// Returns the indexes of the steps that may be relevant to a violation. It omits only routine
/// steps, such as a driver's setup of its connection, repeated polls, and disconnects after all
/// work is done.
fn notable_steps(violation: &Violation) -> BTreeSet<usize> {
    let events = &violation.schedule.events;
    let trace = violation.trace.as_deref();
    let is_disconnect = |event: &Event| matches!(event.choice, Choice::DetectDisconnect(_));
    let last = events.iter().rposition(|event| !is_disconnect(event));
    let has_crashed = |session: &str| {
        let mut own = events
            .iter()
            .filter(|e| process(&e.actor) == process(session));
        own.any(|event| matches!(event.choice, Choice::Crash(_)))
    };
    let mut shown = BTreeSet::new();
    let mut working = BTreeSet::new();
    for (at, event) in events.iter().enumerate() {
        // Programs that end by themselves disconnect after their work.
        if Some(at) > last && !has_crashed(&event.actor) {
            continue;
        }
        let is_local = trace.is_some_and(|trace| trace.local_steps.binary_search(&at).is_ok());
        let is_routine = match (&event.statement, &event.outcome) {
            (Some(statement), Some(Outcome::Done(result))) if event.action().is_none() => {
                let is_greeting =
                    is_local && !working.contains(&event.actor) && !is_transaction_control(event);
                let is_poll = &*result.tag == "SELECT" && is_repetition(events, at);
                let is_independent = trace.is_some_and(|t| t.independent_steps.contains(&at));
                is_greeting
                    || is_poll
                    || is_independent
                    || (statement.parse_effect().is_none()
                        && (event.is_hidden()
                            || (is_local && statement.kind != StatementKind::Sql)))
            }
            _ => false,
        };
        if !is_routine {
            shown.insert(at);
        }
        if !is_local {
            working.insert(&event.actor);
        }
    }
    shown
}

/// Returns whether the step at `at` is at least the third in a row in which its session sends the
/// same statement and gets the same result, as when it polls. The second such step does not count,
/// because it can be the very event that violates a property such as "at most once".
fn is_repetition(events: &[Event], at: usize) -> bool {
    let event = &events[at];
    let earlier = events[..at].iter().rev();
    let sent = earlier.filter(|other| other.actor == event.actor && other.statement.is_some());
    let is_same =
        |other: &&Event| other.statement == event.statement && other.outcome == event.outcome;
    sent.take(2).filter(is_same).count() == 2
}

fn is_transaction_control(event: &Event) -> bool {
    matches!(&event.outcome, Some(Outcome::Done(result))
        if matches!(&*result.tag, "BEGIN" | "START TRANSACTION" | "COMMIT" | "ROLLBACK"))
}

/// Returns the steps that the explanation gives as the cause.
fn mentioned(violation: &Violation) -> BTreeSet<usize> {
    let facts = violation.trace.iter().flat_map(|trace| &trace.cause.facts);
    let facts = facts.filter(|fact| !matches!(fact, Fact::Wrote(_)));
    facts.flat_map(Fact::steps).collect()
}

/// Orders `steps` by importance. Those that the explanation mentions come first, then the other
/// highlighted steps and the statements that set their isolation level. Within each group, later
/// steps come first.
fn rank(violation: &Violation, steps: &BTreeSet<usize>) -> Vec<usize> {
    let mentioned = mentioned(violation);
    let mut highlighted = BTreeSet::from_iter(highlighted_events(violation).0);
    highlighted.extend(settings(&violation.schedule.events, &highlighted));
    let mut ranked = Vec::from_iter(steps.iter().copied());
    ranked.sort_by_key(|at| (mentioned.contains(at), highlighted.contains(at), *at));
    ranked.reverse();
    ranked
}

/// How much of a step is shown.
#[derive(Clone, Copy, PartialEq)]
enum Form {
    /// As much of the step as fits on one line.
    Line,
    /// Like `Line`, but further lines may show the step's error, or the assignments of an `UPDATE`
    /// that matter for the violation.
    Essentials,
    /// As much as fits on a few lines.
    Full,
    /// Like `Full`, but a statement with subqueries gets more lines, so that those are visible.
    Subqueries,
}

/// Returns the columns whose assignments in a step matter: those that the explanation names, or
/// else those that the step changed.
fn decisive_columns(trace: &Trace, at: usize) -> Vec<&str> {
    let named = trace.cause.facts.iter().find_map(|fact| match fact {
        Fact::Overwrote { lost, .. } if !lost.is_empty() && fact.steps().contains(&at) => {
            Some(lost)
        }
        _ => None,
    });
    let states = trace.states.get(at..at + 2);
    let (None, Some([before, after])) = (named, states) else {
        return named.into_iter().flatten().map(String::as_str).collect();
    };
    let mut columns = Vec::new();
    for (old, new) in before
        .tables
        .iter()
        .zip(&after.tables)
        .filter(|(old, new)| old != new)
    {
        let previous = |row: &RowVersion| old.versions.iter().rfind(|v| v.row == row.row);
        let is_new = |row: &&RowVersion| !old.versions.iter().any(|v| is_same_version(v, row));
        let Some((from, to)) = new
            .versions
            .iter()
            .find(is_new)
            .and_then(|to| Some((previous(to)?, to)))
        else {
            continue;
        };
        let cells = new.columns.iter().zip(from.values.iter().zip(&to.values));
        columns.extend(
            cells
                .filter(|(_, (a, b))| a != b)
                .map(|(name, _)| name.as_str()),
        );
    }
    columns
}

/// Returns the source line of each of the steps `shown`.
fn locations(
    violation: &Violation,
    frames: &[Frame],
    shown: &BTreeSet<usize>,
) -> BTreeMap<usize, String> {
    let located = shown
        .iter()
        .filter_map(|&at| Some((at, distinct_call(&frames[at].stack, &violation.stacks)?)));
    let location = |(at, call): (usize, &StackFrame)| {
        let text = distinct_place(call, &violation.stacks);
        // The heading of the report already names the scenario file, so a path that is too long is
        // omitted instead of truncated.
        if is_script_step(call) && width(&call.path) + ":999".len() > LOCATION_MAX_WIDTH {
            (at, format!("line {}", call.line))
        } else if library_line(call) == Some(&text) {
            (at, shorten_package_line(&text))
        } else {
            (at, truncate_start(&text, LOCATION_MAX_WIDTH))
        }
    };
    located.map(location).collect()
}

/// Fits a line of a package into its column, if possible as `queue-1.2.0/…/job.rs:7`. If that is
/// too long, the package loses the end of its name.
fn shorten_package_line(text: &str) -> String {
    let ends = text.split_once('/').zip(text.rsplit_once('/'));
    let short = ends.map(|((package, _), (_, file))| {
        let room = LOCATION_MAX_WIDTH.saturating_sub(width(file) + 1).max(1);
        format!("{}/{file}", truncate(&format!("{package}/…"), room))
    });
    let short = short.filter(|_| width(text) > LOCATION_MAX_WIDTH);
    truncate_start(short.as_deref().unwrap_or(text), LOCATION_MAX_WIDTH)
}

/// Steps to be listed in aligned columns.
struct Listing<'a> {
    frames: &'a [Frame],
    trace: Option<&'a Trace>,
    options: &'a RenderOptions,
    shown: BTreeSet<usize>,
    /// The steps that get a mark in the margin.
    marked: BTreeSet<usize>,
    locations: BTreeMap<usize, String>,
    location_width: usize,
    actor_width: usize,
}

impl<'a> Listing<'a> {
    fn new(
        violation: &'a Violation,
        frames: &'a [Frame],
        mut shown: BTreeSet<usize>,
        options: &'a RenderOptions,
    ) -> Listing<'a> {
        shown.retain(|at| !frames[*at].is_hidden);
        let locations = locations(violation, frames, &shown);
        let column = |most: Option<usize>| most.filter(|most| *most > 0).map_or(0, |most| most + 2);
        let actors = shown.iter().map(|at| width(&frames[*at].actor));
        Listing {
            frames,
            trace: violation.trace.as_deref(),
            options,
            location_width: column(locations.values().map(|text| width(text)).max()),
            actor_width: column(actors.max().map(|most| most.min(ACTOR_MAX_WIDTH))),
            locations,
            shown,
            marked: BTreeSet::new(),
        }
    }

    /// Returns how many lines `steps` take in `form`, beyond one for each.
    fn extra_lines(&self, steps: &[usize], form: Form) -> usize {
        let extra = steps.iter().map(|at| self.step(*at, form).len() - 1);
        extra.sum()
    }

    /// Renders each step on one line. While the total stays within `room` lines, it then expands
    /// the steps in `ranked`, in that order, to show more of their SQL and results.
    fn lines(&self, ranked: &[usize], room: usize) -> Vec<String> {
        let steps = self
            .shown
            .iter()
            .map(|at| (*at, self.step(*at, Form::Line)));
        let mut steps = BTreeMap::from_iter(steps);
        for form in [Form::Essentials, Form::Full, Form::Subqueries] {
            for &at in ranked.iter().filter(|at| self.shown.contains(at)) {
                let others = steps.iter().filter(|(other, _)| **other != at);
                let taken: usize = others.map(|(_, lines)| lines.len()).sum();
                let lines = self.step(at, form);
                if taken + lines.len() <= room {
                    steps.insert(at, lines);
                }
            }
        }
        steps.into_values().flatten().collect()
    }

    /// Renders one step, in at least one line.
    fn step(&self, at: usize, form: Form) -> Vec<String> {
        let frame = &self.frames[at];
        let palette = self.options.palette;
        let digits = self.frames.len().to_string().len().max(2);
        let indent = 2 + digits + 2 + self.location_width + self.actor_width;
        let room = self
            .options
            .width
            .saturating_sub(indent)
            .max(STATEMENT_MIN_WIDTH);
        let location = self.locations.get(&at).map_or("", String::as_str);
        let start = format!(
            "{} {}  {location}{}",
            if self.marked.contains(&at) {
                "●"
            } else {
                " "
            },
            paint(palette.dim, &format!("{:>digits$}", at + 1)),
            padding(location, self.location_width)
        );
        if let Some(text) = full_width_text(frame) {
            let sql = frame
                .statement
                .iter()
                .map(|s| format!(": {}", one_line(&s.sql)));
            let text = text + &sql.collect::<String>();
            let room = room + self.actor_width;
            let lines = match form {
                Form::Line | Form::Essentials => vec![truncate(&text, room)],
                Form::Full | Form::Subqueries => wrap_within(&text, room, TEXT_MAX_LINES),
            };
            let margin = " ".repeat(indent - self.actor_width);
            let starts = std::iter::once(start).chain(std::iter::repeat(margin));
            let lines = starts.zip(lines);
            return Vec::from_iter(lines.map(|(start, text)| start + &paint(palette.warn, &text)));
        }
        // The end of a label has the number that distinguishes the copies of a program.
        let actor = truncate_start(&frame.actor, ACTOR_MAX_WIDTH);
        let gap = padding(&actor, self.actor_width);
        let start = format!("{start}{}{gap}", paint(palette.strong, &actor));
        let starts = std::iter::once(start).chain(std::iter::repeat(" ".repeat(indent)));
        let trace = self.trace;
        let columns = trace.map_or_else(Vec::new, |trace| decisive_columns(trace, at));
        let lines = starts.zip(statement_and_result(frame, &columns, form, room, palette));
        lines.map(|(start, text)| start + &text).collect()
    }
}

/// Renders what a session does in a step, usually an SQL statement, and its result, in lines of
/// `room` columns. If an `UPDATE` must be shortened, its assignments to `columns` are kept.
fn statement_and_result(
    frame: &Frame,
    columns: &[&str],
    form: Form,
    room: usize,
    palette: Palette,
) -> Vec<String> {
    let Some(outcome) = &frame.outcome else {
        // For a program on SQLite, the SQL may be unknown. The rows that it has committed are then
        // all that a report can show of its work, so they get several lines.
        return match (frame.statement.as_ref().and_then(Statement::action), form) {
            (Some(ClientAction::UseFile(_)), Form::Full | Form::Subqueries) => {
                wrap_within(&action(frame, room * TEXT_MAX_LINES), room, TEXT_MAX_LINES)
            }
            _ => vec![action(frame, room)],
        };
    };
    let style = tone_style(outcome.tone, palette);
    let result = format!("→ {}", outcome.text);
    let is_error = outcome.tone == Tone::Failed;
    let short = truncate(&result, room / 2);
    let is_nested = sent_sql(frame, room).is_some_and(|(sql, _)| has_subquery(&sql));
    let update = match form {
        Form::Line => update(frame, columns, room - width(&short) - 1, 1),
        Form::Essentials => update(frame, columns, room - width(&short) - 1, 1)
            .or_else(|| update(frame, columns, room, 2)),
        Form::Subqueries if is_nested => None,
        Form::Full | Form::Subqueries => update(frame, columns, room, TEXT_MAX_LINES),
    };
    if update.is_none() && (form == Form::Line || (form == Form::Essentials && !is_error)) {
        let left = room.saturating_sub(width(&action(frame, room)) + 1);
        let short = truncate(&result, left.max(room / 3));
        let action = action(frame, room - width(&short) - 1);
        return vec![format!("{action} {}", paint(style, &short))];
    }
    let wrapped = || match form {
        Form::Line | Form::Essentials => None,
        Form::Subqueries if is_nested => wrapped_action(frame, room, SUBQUERIES_MAX_LINES),
        Form::Full | Form::Subqueries => wrapped_action(frame, room, TEXT_MAX_LINES),
    };
    let mut lines = update
        .or_else(wrapped)
        .unwrap_or_else(|| vec![action(frame, room)]);
    let result = if form == Form::Line { short } else { result };
    match lines.last_mut() {
        Some(last) if width(last) + 1 + width(&result) <= room => {
            *last += &format!(" {}", paint(style, &result));
        }
        _ => {
            let count = if is_error { TEXT_MAX_LINES } else { 1 };
            let wrapped = wrap_within(&result, room, count).into_iter();
            lines.extend(wrapped.map(|line| paint(style, &line)));
        }
    }
    lines
}

/// Wraps `text` into at most `count` lines of `room` columns, and cuts off the rest.
fn wrap_within(text: &str, room: usize, count: usize) -> Vec<String> {
    let mut lines = wrap(text, room, 2);
    let rest = lines.split_off(count.min(lines.len()));
    if let Some(last) = lines.last_mut() {
        last.extend(rest.iter().map(|line| format!(" {}", line.trim_start())));
    }
    lines.iter().map(|line| truncate(line, room)).collect()
}

/// Returns the SQL that a step sends, on one line, and its arguments.
fn sent_sql(frame: &Frame, room: usize) -> Option<(String, String)> {
    let is_sent = matches!(frame.kind, EventKind::Step | EventKind::Late);
    let statement = frame
        .statement
        .as_ref()
        .filter(|s| is_sent && s.action().is_none())?;
    let sql = without_qualifiers(&one_line(&statement.sql));
    Some((sql, arguments(statement, room / 4)))
}

/// Returns a statement wrapped to about `count` lines of `room` columns. Returns `None` if the step
/// sends no SQL, or if the statement is still understandable when it is shortened to one line.
fn wrapped_action(frame: &Frame, room: usize, count: usize) -> Option<Vec<String>> {
    let (sql, args) = sent_sql(frame, room)?;
    let limit = ((room - 2) * count).saturating_sub(width(&args));
    if is_legible(&sql, room.saturating_sub(width(&args))) {
        return None;
    }
    let lines = wrap_within(&shorten_to_condition(&sql, limit), room, count + 1);
    Some(with_arguments(lines, &args, room))
}

/// Appends the arguments of a statement to its lines, without splitting them.
fn with_arguments(mut lines: Vec<String>, args: &str, room: usize) -> Vec<String> {
    match lines.last_mut() {
        Some(last) if args.is_empty() || width(last) + width(args) <= room => *last += args,
        _ => lines.push(format!(" {args}")),
    }
    lines
}

/// Shortens an `UPDATE` to at most `count` lines of `room` columns, and keeps its assignments to as
/// many of `columns` as fit. Returns `None` if not even one of those assignments fits, or if the
/// whole statement fits on one line anyway.
fn update(frame: &Frame, columns: &[&str], room: usize, count: usize) -> Option<Vec<String>> {
    let (sql, args) = sent_sql(frame, room)?;
    if width(&sql) + width(&args) <= room {
        return None;
    }
    let mut columns = columns.to_vec();
    columns.sort_by_cached_key(|column| {
        with_assignments(&sql, &[column]).map_or(usize::MAX, |s| s.len())
    });
    (1..=columns.len()).rev().find_map(|kept| {
        let lines = wrap(&with_assignments(&sql, &columns[..kept])?, room, 2);
        let lines = with_arguments(lines, &args, room);
        (lines.len() <= count && lines.iter().all(|line| width(line) <= room)).then_some(lines)
    })
}

/// Returns the arguments of a statement in brackets, cut to `limit` columns, after a space.
fn arguments(statement: &Statement, limit: usize) -> String {
    let args = Vec::from_iter(statement.args.iter().map(|arg| match arg.as_str() {
        Some("") => "''".to_owned(),
        _ => one_line(&arg.to_string()),
    }));
    if args.is_empty() {
        String::new()
    } else {
        format!(" [{}]", truncate(&args.join(", "), limit))
    }
}

/// Returns the action of a session in a step, in at most `limit` columns.
fn action(frame: &Frame, limit: usize) -> String {
    let sent = matches!(frame.kind, EventKind::Step | EventKind::Late);
    let Some(statement) = frame.statement.as_ref().filter(|_| sent) else {
        // The list does not give the names of steps, so it cannot refer to them.
        let mut frame = frame.clone();
        frame.step = frame.step.filter(|_| frame.kind == EventKind::Step);
        return truncate(&action_text(&frame), limit);
    };
    let args = arguments(statement, limit / 4);
    let limit = limit.saturating_sub(width(&args));
    let mut sql = one_line(&statement.sql);
    if width(&sql) > limit && statement.action().is_none() {
        sql = without_qualifiers(&sql);
    }
    let statement = Statement {
        sql: sql.into(),
        ..statement.clone()
    };
    shorten_statement(&statement, limit) + &args
}

/// Returns the lines that show the output of the programs.
fn output_lines(violation: &Violation, options: &RenderOptions) -> Vec<String> {
    let text = terminal::program_output(violation, options);
    text.lines().map(str::to_owned).collect()
}

/// Returns `output` if it fits into `room` lines, and otherwise the end of the output of the last
/// process to act, where an error message would be.
fn shorten_output(
    output: Vec<String>,
    room: usize,
    violation: &Violation,
    options: &RenderOptions,
) -> Vec<String> {
    if output.len() <= room {
        return output;
    }
    let last = violation.schedule.events.last();
    let last = last.map(|event| process(&event.actor));
    let outputs = || violation.output.iter();
    let own = outputs().find(|(process, _)| Some(process.as_str()) == last);
    let Some((process, text)) = own.or(outputs().next_back()).filter(|_| room > 2) else {
        return Vec::new();
    };
    let heading = format!("end of the output of {process}:");
    let lines: Vec<&str> = text.trim_end().lines().collect();
    let tail = lines[lines.len().saturating_sub(room - 2)..].iter();
    let tail = tail.map(|line| format!("  {line}").trim_end().to_owned());
    let head = [String::new(), paint(options.palette.strong, &heading)];
    head.into_iter().chain(tail).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_argument_is_visible() {
        let statement = Statement::new("SELECT $1, $2", vec!["".into(), "mail".into()]);
        assert_eq!(arguments(&statement, 80), " ['', mail]");
    }

    #[test]
    fn a_long_line_of_a_package_keeps_the_package_and_the_file() {
        let short = "queue-1.2.0/src/job.rs:7";
        assert_eq!(shorten_package_line(short), short);
        let long = "queue-1.2.0/src/backends/postgres/job.rs:7";
        assert_eq!(shorten_package_line(long), "queue-1.2.0/…/job.rs:7");
        let long_name = "graphile_worker_queries-0.1.8/src/get_job.rs:99";
        assert_eq!(
            shorten_package_line(long_name),
            "graphile_worker_queri…/get_job.rs:99"
        );
    }
}
