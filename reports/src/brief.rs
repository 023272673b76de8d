//! The short form of a counterexample: its explanation, and the steps on which it depends.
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

use std::collections::BTreeSet;

use rowlock_model::Outcome;
use rowlock_model::cause::Fact;
use rowlock_model::schedule::{Event, Statement, StatementKind};
use rowlock_model::verdict::Violation;

use crate::explain::Explanation;
use crate::frame::{EventKind, Frame};
use crate::layout::{padding, pluralize, truncate, truncate_start, width, wrap};
use crate::shorten::{one_line, shorten_statement, without_qualifiers};
use crate::style::paint;
use crate::terminal::{self, RenderOptions, highlighted_events};
use crate::timeline::{action_text, full_width_text, tone_style};

/// The most lines that the short form takes, which leaves room for the verdict and what follows.
pub(crate) const MAX_LINES: usize = 28;
/// The fewest lines to which it can be limited.
const MIN_LINES: usize = 16;
/// The lines that are set aside for the output of programs.
const OUTPUT_LINES: usize = 6;
const LOCATION_MAX_WIDTH: usize = 36;
const ACTOR_MAX_WIDTH: usize = 20;
/// The width that a statement gets even in a narrow terminal.
const STATEMENT_MIN_WIDTH: usize = 30;

/// Renders the headline and as many sentences as fit into `limit` lines, followed by an empty line.
/// The result is empty if nothing is known.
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
    match lines.is_empty() {
        true => String::new(),
        false => lines.join("\n") + "\n\n",
    }
}

/// Renders a counterexample in at most `limit` lines, or in full in verbose mode. A short run in
/// which every step counts, and which has no source lines to show, is drawn as a timeline.
pub(crate) fn counterexample(
    violation: &Violation,
    limit: usize,
    options: &RenderOptions,
) -> String {
    if options.verbose {
        return terminal::counterexample(violation, options);
    }
    let limit = limit.clamp(MIN_LINES, MAX_LINES);
    let events = &violation.schedule.events;
    let mut shown = steps_to_show(violation);
    let is_kept = |at: usize| shown.contains(&at) || is_transaction_control(&events[at]);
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
    keep_most_relevant(violation, &mut shown, room);
    let frames = Frame::from_violation(violation);
    let mut lines = list(&frames, &shown, true, options);
    if lines.len() > room {
        lines = list(&frames, &shown, false, options);
    }
    let footer = match events.len() - shown.len() {
        0 => "-v shows the statements in full".to_owned(),
        1 => "1 other step is not shown; -v shows all".to_owned(),
        n => format!(
            "{} are not shown; -v shows all",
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

/// Returns the steps on which the violation depends if its pattern is known, and otherwise all but
/// those that certainly do not matter.
fn steps_to_show(violation: &Violation) -> BTreeSet<usize> {
    let events = &violation.schedule.events;
    let trace = violation.trace.as_deref();
    let relevant = violation.relevant_events.iter().copied();
    let mut shown: BTreeSet<usize> = relevant.filter(|at| *at < events.len()).collect();
    if trace.is_some_and(|trace| trace.cause.pattern.is_some()) {
        return shown;
    }
    let mut working = BTreeSet::new();
    for (at, event) in events.iter().enumerate() {
        let is_local = trace.is_some_and(|trace| trace.local_steps.binary_search(&at).is_ok());
        let is_routine = match (&event.statement, &event.outcome) {
            (Some(statement), Some(Outcome::Done(result))) if event.action().is_none() => {
                let is_greeting =
                    is_local && !working.contains(&event.actor) && !is_transaction_control(event);
                let is_poll = &*result.tag == "SELECT" && is_repetition(events, at);
                is_greeting || is_poll || (is_local && statement.kind != StatementKind::Sql)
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

/// Returns whether a session has got the same result for the same statement twice before, and has
/// sent no other since. The second time can still be what a property counts.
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

/// Reduces `shown` to `count` steps. It keeps those that the explanation mentions, then the other
/// highlighted ones, and among equals the latest.
fn keep_most_relevant(violation: &Violation, shown: &mut BTreeSet<usize>, count: usize) {
    let facts = violation.trace.iter().flat_map(|trace| &trace.cause.facts);
    let facts = facts.filter(|fact| !matches!(fact, Fact::Wrote(_)));
    let mentioned: BTreeSet<usize> = facts.flat_map(Fact::steps).collect();
    let highlighted = BTreeSet::from_iter(highlighted_events(violation).0);
    let mut ranked = Vec::from_iter(shown.iter().copied());
    ranked.sort_by_key(|at| (mentioned.contains(at), highlighted.contains(at), *at));
    *shown = ranked.into_iter().rev().take(count).collect();
}

/// Renders the steps `shown`. If `may_wrap` is set, an outcome that does not fit gets its own line.
fn list(
    frames: &[Frame],
    shown: &BTreeSet<usize>,
    may_wrap: bool,
    options: &RenderOptions,
) -> Vec<String> {
    let palette = options.palette;
    let location = |at: usize| {
        let innermost = frames[at].stack.first().map(ToString::to_string);
        truncate_start(&innermost.unwrap_or_default(), LOCATION_MAX_WIDTH)
    };
    let actor = |at: usize| truncate(&frames[at].actor, ACTOR_MAX_WIDTH);
    let widest = |text: &dyn Fn(usize) -> String| {
        let widths = shown.iter().map(|at| width(&text(*at)));
        widths
            .max()
            .filter(|most| *most > 0)
            .map_or(0, |most| most + 2)
    };
    let (location_width, actor_width) = (widest(&location), widest(&actor));
    let digits = frames.len().to_string().len().max(2);
    let indent = 2 + digits + 2 + location_width + actor_width;
    let room = options
        .width
        .saturating_sub(indent)
        .max(STATEMENT_MIN_WIDTH);
    let mut lines = Vec::new();
    for &at in shown {
        let (frame, location, actor) = (&frames[at], location(at), actor(at));
        let number = paint(palette.dim, &format!("{:>digits$}", at + 1));
        let start = format!(
            "  {number}  {location}{}",
            padding(&location, location_width)
        );
        if let Some(text) = full_width_text(frame) {
            let sql = frame
                .statement
                .iter()
                .map(|s| format!(": {}", one_line(&s.sql)));
            let text = truncate(&(text + &sql.collect::<String>()), room + actor_width);
            lines.push(format!("{start}{}", paint(palette.warn, &text)));
            continue;
        }
        let gap = padding(&actor, actor_width);
        let start = format!("{start}{}{gap}", paint(palette.strong, &actor));
        let Some(outcome) = &frame.outcome else {
            lines.push(format!("{start}{}", action(frame, room)));
            continue;
        };
        let result = |limit| {
            let text = truncate(&format!("→ {}", outcome.text), limit);
            (
                paint(tone_style(outcome.tone, palette), &text),
                width(&text),
            )
        };
        let whole = action(frame, room);
        let (short, taken) = result(room.saturating_sub(width(&whole) + 1).max(room / 3));
        let is_cut = taken < width(&outcome.text) + 2 || width(&whole) + 1 + taken > room;
        if is_cut && may_wrap {
            lines.push(format!("{start}{whole}"));
            lines.push(format!("{:indent$}{}", "", result(room).0));
        } else {
            lines.push(format!(
                "{start}{} {short}",
                action(frame, room - taken - 1)
            ));
        }
    }
    lines
}

/// Returns what a session does in a step, in at most `limit` columns.
fn action(frame: &Frame, limit: usize) -> String {
    let sent = matches!(frame.kind, EventKind::Step | EventKind::Late);
    let Some(statement) = frame.statement.as_ref().filter(|_| sent) else {
        return truncate(&action_text(frame), limit);
    };
    let args = Vec::from_iter(statement.args.iter().map(|arg| one_line(&arg.to_string())));
    let args = match args.is_empty() {
        true => String::new(),
        false => format!(" [{}]", truncate(&args.join(", "), limit / 4)),
    };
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

/// Returns the lines that show what the programs printed.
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
    let last = last.map(|event| crate::explain::process(&event.actor));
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
