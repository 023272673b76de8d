//! Compares the events that the programs have reported with the patterns of the properties.
//!
//! A property sees only the events that match its pattern. A mistake in an event would therefore hide a forbidden
//! event, or make a handled job look lost. This module withdraws the verdicts that such a mistake can explain, on
//! every backend.

use std::collections::BTreeSet;

use regex::{Regex, RegexSet};
use rowlock_model::Property;
use rowlock_model::client_action::ClientAction;
use rowlock_model::episodes::JOB_PLACEHOLDER;
use rowlock_model::fault::FaultTable;
use rowlock_model::leftover::{Leftover, LeftoverKind};
use rowlock_model::program::Reported;
use rowlock_reports::Diagnostic;
use rowlock_reports::layout::truncate;
use rowlock_scenarios::monitor::EventMonitor;
use rowlock_scenarios::report::{Report, events_of_report};
use rowlock_scenarios::scenario::{Enqueue, EventTest, Test};
use rowlock_scenarios::unclear_lines::{UnclearLine, UnclearLines};
use rowlock_scenarios::{Case, Scenario};

use crate::simulation::attempt::Attempt;
use crate::simulation::{CaseOutcome, point_at};
use crate::{Note, Verdict, Violation};

/// The width to which a message shortens an event.
const SHOWN_WIDTH_MAX: usize = 80;

/// The length from which a word with a digit may be a secret, such as a token, and is not shown.
const TOKEN_LENGTH_MIN: usize = 20;

/// The number of [parts](UnclearLine::parts) in which one event is expected to arrive at most.
const EVENT_PARTS_MAX: usize = 64;

/// Corrects the result of a whole check of `case`, if the events of its programs do not fit the patterns.
pub(crate) fn review(scenario: &Scenario, case: &Case, attempt: &mut Attempt) {
    let is_misread = reject_misread_lines(case, attempt);
    let CaseOutcome::Done(found, notes) = &mut attempt.outcome else {
        return;
    };
    let reported = std::mem::take(&mut found.counts.reported);
    if is_misread || reported.is_empty() {
        return;
    }
    let matches = Matches::new(case, &reported);
    if let Some(violation) = found.verdict.violation()
        && let Some(Enqueue::Sql(sql)) = &case.live.enqueue
        && !sql.text.contains(JOB_PLACEHOLDER)
        && let Some(number) = matches.constant_number(case, violation)
    {
        let message = format!(
            "every job was reported with the number {number}, and the SQL that adds a job has no `{JOB_PLACEHOLDER}`"
        );
        let mut diagnostic = Diagnostic::file(&*scenario.source.path, message);
        diagnostic.help = Some(format!(
            "write `{JOB_PLACEHOLDER}` in that SQL in place of the value that the worker reports, \
             so that Rowlock can tell the jobs apart"
        ));
        point_at(&mut diagnostic, &scenario.source, sql.span.clone());
        *attempt = CaseOutcome::Invalid(diagnostic).into();
        return;
    }
    for (at, pattern) in patterns(case).filter(|(at, _)| !matches.properties.contains(at)) {
        let Some(example) = matches.example_for(pattern) else {
            continue;
        };
        let text = format!(
            "no event matched `{pattern}`, although the programs reported others, such as `{}`",
            shown(example)
        );
        let Some(violation) = found.verdict.violation() else {
            let note = Note::coverage(text);
            found.notes.push(note.clone());
            notes.push(note);
            return;
        };
        if violation.property.is_stated_as(&case.properties[at].name)
            && test_of(case, &violation.property).is_some_and(|test| test.job_pattern.is_some())
        {
            let advice = "make the pattern and the event agree in every word; if they do, no worker has handled a job";
            let leftover = Leftover::new(LeftoverKind::Unexercised, &text).hint(advice);
            withdraw(case, attempt, leftover);
            return;
        }
    }
}

/// Makes a result `incomplete` if a line was meant for a pattern, but does not match it. Returns whether there is such
/// a line. Unlike [`review`], this needs only some of the runs of a check.
pub(crate) fn reject_misread_lines(case: &Case, attempt: &mut Attempt) -> bool {
    let Some(found) = attempt.found() else {
        return false;
    };
    let matches = Matches::new(case, &found.counts.reported);
    let patterns = Vec::from_iter(patterns(case).map(|(_, pattern)| pattern));
    let records = case.processes.iter().filter_map(|it| it.unclear_lines());
    let unclear = BTreeSet::from_iter(records.flat_map(UnclearLines::to_set));
    let violation = found.verdict.violation();
    let lacks_event = violation.is_some_and(|it| needs_absence(case, &it.property));
    let misread = misread_line(&patterns, &matches.other_lines, &unclear);
    let ambiguous = || ambiguous_line(case, &found.counts.reported, lacks_event);
    let Some(leftover) = misread.or_else(ambiguous) else {
        return false;
    };
    withdraw(case, attempt, leftover);
    true
}

/// Returns whether a program has ended some event without a line break. That event is then joined to the next one in
/// any run in which the program does not wait between them.
fn omits_breaks(lines: &BTreeSet<UnclearLine>) -> bool {
    let has_text = |line: &UnclearLine| line.parts.iter().any(|part| !part.trim().is_empty());
    lines.iter().any(|line| !line.has_break && has_text(line))
}

/// Returns whether a missed event can explain a violation of `property`.
fn needs_absence(case: &Case, property: &Property) -> bool {
    *property == Property::Stalled
        || test_of(case, property).is_some_and(|test| test.at_least > Some(0))
}

/// Replaces the result by the verdict of `leftover`, unless it has a violation that no missed event can explain.
fn withdraw(case: &Case, attempt: &mut Attempt, leftover: Leftover) {
    let CaseOutcome::Done(found, notes) = &mut attempt.outcome else {
        return;
    };
    let mut violations = found.take_violations();
    // The reason may quote a value of these runs.
    rowlock_model::redact::remember(|secrets| {
        for violation in &violations {
            secrets.add_violation(violation, case.database);
        }
    });
    violations.retain(|violation| !needs_absence(case, &violation.property));
    found.faults = FaultTable::default();
    let earlier_notes = std::mem::take(&mut found.notes);
    found.verdict = Verdict::Holds;
    found.leftovers.clear();
    found.add_leftovers([leftover]);
    if violations.is_empty() {
        notes.clone_from(&found.notes);
        attempt.conditions.clear();
    } else {
        found.notes = earlier_notes;
        found.add_violations(violations);
    }
}

/// Returns the pattern of each property that has one, with the index of that property.
fn patterns(case: &Case) -> impl Iterator<Item = (usize, &str)> {
    let properties = case.properties.iter().enumerate();
    properties.filter_map(|(at, property)| match &property.test {
        Test::Event(test) => Some((at, test.report.as_deref()?)),
        Test::Sql(_) => None,
    })
}

/// Returns the test of a property of `case` that counts events.
fn test_of<'a>(case: &'a Case, property: &Property) -> Option<&'a EventTest> {
    let mut stated = case.properties.iter();
    match &stated.find(|it| property.is_stated_as(&it.name))?.test {
        Test::Event(test) => Some(test),
        Test::Sql(_) => None,
    }
}

/// The reported events, divided by whether a property sees them.
#[derive(Default)]
struct Matches<'a> {
    /// The indexes of the properties that some event has matched.
    properties: BTreeSet<usize>,
    /// The numbers that those events have in place of `{n}`.
    jobs: BTreeSet<u32>,
    /// The lines that have matched no property.
    other_lines: Vec<&'a str>,
    /// The calls to services that have matched no property.
    other_calls: Vec<&'a str>,
}

impl<'a> Matches<'a> {
    fn new(case: &Case, reported: &'a BTreeSet<Reported>) -> Matches<'a> {
        let mut matches = Matches::default();
        for event in reported {
            let (report, text) = match event {
                Reported::Line(text) => (Report::Line(text.clone()), text),
                Reported::Call(text) => (Report::Call(text.clone(), None), text),
            };
            let seen = properties_of(case, &report);
            match event {
                _ if !seen.is_empty() => {}
                Reported::Line(_) => matches.other_lines.push(text),
                Reported::Call(_) => matches.other_calls.push(text),
            }
            for (property, job) in seen {
                matches.properties.insert(property);
                matches.jobs.extend(job);
            }
        }
        matches
    }

    /// Returns the unmatched event that has the most words in common with `pattern`. A call counts only if the
    /// pattern begins with its method.
    fn example_for(&self, pattern: &str) -> Option<&'a str> {
        let words = Vec::from_iter(pattern.split_whitespace());
        let calls = self.other_calls.iter();
        let calls = calls.filter(|call| call.split_whitespace().next() == words.first().copied());
        let all = self.other_lines.iter().chain(calls).copied();
        all.min_by_key(|text| {
            let is_missing = |word: &&&str| text.split_whitespace().all(|part| part != **word);
            words.iter().filter(is_missing).count()
        })
    }

    /// Returns the only number that was reported for any job, if that explains the `violation`. It does if the first
    /// job had another number, or if the number was reported again after a second job had been added.
    fn constant_number(&self, case: &Case, violation: &Violation) -> Option<u32> {
        test_of(case, &violation.property)?.job_pattern.as_ref()?;
        let number = *self.jobs.first().filter(|_| self.jobs.len() == 1)?;
        let mut added = BTreeSet::new();
        let mut reports = 0;
        for action in violation
            .schedule
            .events
            .iter()
            .filter_map(|it| it.action())
        {
            let report = match action {
                ClientAction::Enqueue(job) => {
                    added.insert(*job);
                    continue;
                }
                ClientAction::Report(text) => Report::Line(text.clone()),
                ClientAction::Call(text) => Report::Call(text.clone(), None),
                _ => continue,
            };
            let seen = properties_of(case, &report);
            reports += usize::from(seen.iter().any(|(_, job)| job.is_some()));
        }
        (number != 1 || (added.len() > 1 && reports > 1)).then_some(number)
    }
}

/// Returns the index of each property that sees `report`, with the number of the job if its pattern has `{n}`.
fn properties_of(case: &Case, report: &Report) -> Vec<(usize, Option<u32>)> {
    let monitors = EventMonitor::for_case(case);
    let programs = case.processes.iter().filter(|process| process.is_program());
    let events = programs.flat_map(|process| {
        events_of_report(&process.events, &process.label, report).unwrap_or_default()
    });
    Vec::from_iter(events.filter_map(|event| {
        let monitor = monitors.iter().find(|it| it.property() == event.property)?;
        let job = monitor.job_of(&event);
        (job.is_some() || !monitor.is_per_job()).then_some((event.property, job))
    }))
}

/// Returns a leftover for the first line that was meant for one of the `patterns`. `lines` are those that match no
/// pattern.
fn misread_line(
    patterns: &[&str],
    lines: &[&str],
    unclear: &BTreeSet<UnclearLine>,
) -> Option<Leftover> {
    let mut patterns = patterns.to_vec();
    patterns.retain(|pattern| has_literal(pattern));
    if patterns.is_empty() || (lines.is_empty() && unclear.is_empty()) {
        return None;
    }
    let find = |expression: &str| {
        let expression = Regex::new(expression).ok()?;
        let line = lines.iter().find(|line| expression.is_match(line))?;
        Some(shown(line))
    };
    let reason = match find(&several_events(&patterns)) {
        Some(line) => Some(format!(
            "the line `{line}` consists of several events, so no property saw them"
        )),
        None => joined_line(&patterns, unclear).map(|line| {
            let line = shown(&line);
            format!(
                "the line `{line}` may consist of several events, so a property may have missed one"
            )
        }),
    };
    if let Some(reason) = reason {
        let advice = "end each event with a line break";
        return Some(Leftover::new(LeftoverKind::Uncontrolled, &reason).hint(advice));
    }
    patterns.iter().find_map(|pattern| {
        let line = find(&format!("(?i)^{}[.,;!]*$", expression_of(pattern)))?;
        let reason = format!(
            "the event `{line}` does not match `{pattern}`, but differs from it only in letter case or punctuation"
        );
        let advice = "make the pattern and the event agree in every word";
        Some(Leftover::new(LeftoverKind::Uncontrolled, &reason).hint(advice))
    })
}

/// Returns a leftover for the first line that may contain an event on whose absence the result depends. A pass
/// depends on that if the property limits its events, and so does a violation that `lacks_event`.
///
/// The writes cannot settle this, because a program's buffer can join two events in one write. Neither can the spaces,
/// because an event can end with one.
fn ambiguous_line(
    case: &Case,
    reported: &BTreeSet<Reported>,
    lacks_event: bool,
) -> Option<Leftover> {
    let all = Vec::from_iter(patterns(case).map(|(_, pattern)| pattern));
    patterns(case).find_map(|(at, pattern)| {
        let is_limited =
            matches!(&case.properties[at].test, Test::Event(test) if test.at_most.is_some());
        if !is_limited && !lacks_event {
            return None;
        }
        // The property can know the line as the event that ends its critical section.
        let is_seen = |line: &str| {
            let seen = properties_of(case, &Report::Line(line.into()));
            seen.iter().any(|(it, _)| *it == at)
        };
        let may_hide = hiding_test(pattern, &all, is_seen)?;
        let line = reported.iter().find_map(|event| match event {
            Reported::Line(line) if may_hide(line) => Some(shown(line)),
            _ => None,
        })?;
        let reason = format!(
            "the line `{line}` may consist of several events, one of which matches `{pattern}`"
        );
        let advice = "end each event with a line break; if that line is one event, reword it, or \
                      change the pattern so that it matches either the whole line or no part of it";
        Some(Leftover::new(LeftoverKind::Uncontrolled, &reason).hint(advice))
    })
}

/// Returns a test of whether a line may be several events, one of which matches `pattern`. That holds for any line of
/// which it matches a part, unless the user has defined the line as one event. A line is so defined if it matches one
/// of the `patterns` as a whole, or if it `is_known`, but never if it is a series of matches.
fn hiding_test(
    pattern: &str,
    patterns: &[&str],
    is_known: impl Fn(&str) -> bool,
) -> Option<impl Fn(&str) -> bool> {
    if !has_literal(pattern) {
        return None;
    }
    let patterns = Vec::from_iter(patterns.iter().copied().filter(|it| has_literal(it)));
    let part = Regex::new(&expression_of(pattern)).ok()?;
    let whole = RegexSet::new(patterns.iter().map(|it| format!("^{}$", expression_of(it)))).ok()?;
    let several = Regex::new(&several_events(&patterns)).ok()?;
    Some(move |line: &str| {
        part.is_match(line) && (several.is_match(line) || !(whole.is_match(line) || is_known(line)))
    })
}

/// Returns the regular expression for a line that consists of two or more events which match the `patterns`.
fn several_events(patterns: &[&str]) -> String {
    let any = Vec::from_iter(patterns.iter().copied().map(expression_of)).join("|");
    format!(r"^(?:{any})(?:\s*(?:{any}))+$")
}

/// Returns whether a pattern has more than wildcards, which would fit the parts of any line.
fn has_literal(pattern: &str) -> bool {
    let mut words = pattern.split_whitespace();
    words.any(|word| word != "*" && word != JOB_PLACEHOLDER)
}

/// Returns the regular expression for one event that matches `pattern`.
fn expression_of(pattern: &str) -> String {
    let words = pattern.split_whitespace().map(|word| match word {
        "*" => r"\S+".to_owned(),
        _ => Vec::from_iter(word.split(JOB_PLACEHOLDER).map(regex::escape)).join("[0-9]+"),
    });
    Vec::from_iter(words).join(r"\s+")
}

/// Returns the text of the first of `lines` in which an event that matches one of the `patterns` may be joined to
/// another, according to the way in which it was written. Either some of its writes match together, or the line
/// lacks its line break. Writes that match the same pattern as their whole line count only if the program
/// [`omits_breaks`], since one event can arrive in several writes.
fn joined_line(patterns: &[&str], lines: &BTreeSet<UnclearLine>) -> Option<String> {
    if lines.is_empty() {
        return None;
    }
    let expressions = Vec::from_iter(patterns.iter().copied().map(expression_of));
    let whole = RegexSet::new(expressions.iter().map(|it| format!("^{it}$"))).ok()?;
    let anywhere = RegexSet::new(&expressions).ok()?;
    let omits_breaks = omits_breaks(lines);
    lines.iter().find_map(|line| {
        let text = line.parts.concat();
        let seen = whole.matches(&text);
        let hides_event = |parts: &[String]| {
            let matched = whole.matches(&parts.concat());
            matched
                .iter()
                .any(|pattern| omits_breaks || !seen.matched(pattern))
        };
        let lengths = 1..line.parts.len().min(EVENT_PARTS_MAX + 1);
        let mut runs = lengths.flat_map(|length| line.parts.windows(length));
        let is_joined = runs.any(hides_event)
            || (!line.has_break && !seen.matched_any() && anywhere.is_match(&text));
        is_joined.then_some(text)
    })
}

/// Returns an event as a message quotes it.
fn shown(event: &str) -> String {
    let words = event.split_whitespace().map(|word| {
        let is_token = word.len() >= TOKEN_LENGTH_MIN && word.contains(char::is_numeric);
        if is_token { "..." } else { word }
    });
    truncate(&Vec::from_iter(words).join(" "), SHOWN_WIDTH_MAX).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// In `written`, a bar separates two writes, and a final tilde stands for a missing line break.
    fn reason(pattern: &str, written: &str) -> Option<String> {
        let line = UnclearLine {
            parts: Vec::from_iter(written.trim_end_matches('~').split('|').map(String::from)),
            has_break: !written.ends_with('~'),
        };
        let text = line.parts.concat();
        let whole = Regex::new(&format!("^{}$", expression_of(pattern))).unwrap();
        let unmatched = Vec::from_iter(Some(text.as_str()).filter(|it| !whole.is_match(it)));
        let leftover = misread_line(&[pattern], &unmatched, &BTreeSet::from([line]))?;
        Some(leftover.reason()?.to_string())
    }

    #[test]
    fn several_events_in_one_line_are_recognized() {
        for (pattern, line) in [
            ("job {n} handled", "job 3 handledjob 4 handled"),
            ("job {n} handled", "job 3 handled job 4 handled"),
            ("job * lost", "job a started|job a lost"),
            ("job * lost", "job a lost|all is done"),
            ("job * lost", "job a started|job a lost|all is done"),
            ("job * lost", "started|job 3 lost"),
            ("job * lost", "startedjob 3 lost~"),
            ("job * lost", "job 3 lostdone~"),
            ("handled {n}", "handled 3|started 4"),
            ("lost:{n}", "started|lost:|3"),
            ("done:{n}", "done:3done:4done:5"),
            ("* sent", "a sentb sent"),
            ("oversold", "oversoldoversold"),
        ] {
            let reason = reason(pattern, line).unwrap_or_default();
            assert!(reason.contains("several events"), "{line}: {reason}");
        }
    }

    #[test]
    fn another_letter_case_or_a_final_period_is_recognized() {
        for line in ["Job 3 lost", "job 3 lost.", "JOB 3 LOST!"] {
            let reason = reason("job * lost", line).unwrap_or_default();
            assert!(reason.contains("letter case"), "{line}: {reason}");
        }
    }

    #[test]
    fn an_event_of_its_own_shows_no_mistake() {
        for (pattern, line) in [
            ("job {n} handled", "job 3 started"),
            ("job {n} handled", "subjob 3 handled"),
            ("job {n} handled", "job 3 handled by worker 2"),
            ("handled {n}", "handled 12 of 30"),
            ("locked *", "unlocked 3"),
            ("error", "there are no errors"),
            ("*", "two words"),
            ("took {n}", "took 12ms in all"),
            ("acked {n}", "worker 1 nacked 2"),
            ("job {n} handled", "job 3 started~"),
            ("job {n} handled", "job 3 handled~"),
            ("handled {n}", "handled 1|2"),
            ("job * lost", "sub|job 3 found"),
        ] {
            assert_eq!(reason(pattern, line), None, "{line}");
        }
    }

    #[test]
    fn a_match_within_a_line_may_be_an_event_unless_a_pattern_describes_that_line() {
        let others = [
            "started *",
            "unlocked *",
            "sent {n} twice",
            "done",
            "* * * *",
        ];
        for (pattern, line, expected) in [
            ("job * lost", "job a startedjob a lost", true),
            ("job * lost", "started.job 3 lost", true),
            ("job * lost", "job 3 lostdone", true),
            ("job * lost", "startedjob 3 lostall is done", true),
            ("lost *", "lost 3job 4 started", true),
            ("* lost", "job 3 started4 lost", true),
            ("oversold", "started 3oversold", true),
            ("job * lost", "job 3 lost", false),
            ("job * lost", "job 3 started", false),
            ("job * lost", "started job 3 lost", true),
            ("job {n} handled", "job 3 handled by worker 2", true),
            ("error", "there is no error", true),
            ("error", "started error", false),
            ("sent *", "sent 3done", true),
            ("sent *", "sent 3rd", false),
            ("locked *", "unlocked 3", false),
            ("sent {n}", "sent 12 twice", false),
        ] {
            let patterns = Vec::from_iter(others.iter().copied().chain([pattern]));
            let may_hide = hiding_test(pattern, &patterns, |_| false).unwrap();
            assert_eq!(may_hide(line), expected, "{line}");
        }
    }

    #[test]
    fn a_message_does_not_quote_a_token() {
        assert_eq!(shown("sent 4f9c2b7e1d8a4c0b9e3f to a"), "sent ... to a");
    }
}
