//! A race in the layout of a compiler's error, which `run`, `check` and `scan` share.
//!
//! ```text
//! error[check-then-insert]: shop_redemption has 1 row too many
//!   --> shop/coupons.py:31, in redeem
//!    |
//! 31 |     if Redemption.objects.filter(coupon=coupon, user=user).exists():
//!    |     ^^^ check: finds 0 rows; request-2 then inserts into shop_redemption
//! 32 |         raise AlreadyUsed
//! 33 |     Redemption.objects.create(coupon=coupon, user=user)
//!    |     --- act: inserts 1 row
//!    |
//!    = check: SELECT 1 FROM shop_redemption WHERE coupon_id = 1 AND user_id = 1 LIMIT 1
//!    = act: INSERT INTO shop_redemption (coupon_id, user_id) VALUES (1, 1)
//!    = POST /coupons/{code}, twice at once: 201 and 201. One after another: 201 and 409.
//! ```

use std::collections::{BTreeMap, BTreeSet};

use annotate_snippets::renderer::DecorStyle;
use annotate_snippets::{
    Annotation, AnnotationKind, Group, Level, Origin, Padding, Renderer, Snippet,
};
use rowlock_model::blame::BlameKind;
use rowlock_model::call_stack::StackFrame;
use rowlock_model::cause::ChangeKind;
use rowlock_model::redact::mask;
use rowlock_model::schedule::final_outcome;
use rowlock_model::sql_text::Verb;
use rowlock_model::verdict::Violation;
use rowlock_model::{Outcome, Value};

use crate::blame::{BlameView, CACHED_VALUE, StatementView, process, through};
use crate::finding::error_name;
use crate::frame::Tone;
use crate::layout::{pluralize, truncate, width, wrap};
use crate::shorten::{shorten_to_condition, shorten_to_subqueries};
use crate::site::Site;
use crate::style::{Palette, paint};
use crate::terminal::RenderOptions;

/// The columns that are set aside for a line number and the bar after it.
const GUTTER_WIDTH: usize = 7;
/// The number of characters that are underlined at the start of a source line. A call stack gives
/// the line of a call but not its columns, so the call itself cannot be underlined.
const MARK_CHARS: usize = 3;
/// The width to which a value that a query has read is cut.
const VALUE_WIDTH: usize = 24;
/// The width to which the SQL of a statement is shortened, before it is wrapped.
const SQL_WIDTH: usize = 160;
/// The same width for a statement that is both the check and the act, and so contains the whole race.
const WHOLE_RACE_SQL_WIDTH: usize = 480;
/// The terminal width that is passed to `annotate-snippets`. It is so large that the library never
/// shortens a line. The library would remove the start of a long line, and could cut a secret in
/// two, which would then not be masked.
const UNLIMITED_WIDTH: usize = 10_000;

/// A race to be rendered like a compiler error: a title, the source lines involved, and notes.
pub(crate) struct Excerpt<'a> {
    /// The first word of the title, such as `error`.
    pub(crate) level: &'static str,
    pub(crate) site: &'a Site,
    /// The rest of the title, after the rule.
    pub(crate) message: String,
    /// The run whose blamed statements are quoted, such as a stale read and the write that relied
    /// on it. If it is `None`, only the title and the notes are rendered.
    pub(crate) violation: Option<&'a Violation>,
    /// The remarks below the source, each of which follows a `=`.
    pub(crate) notes: Vec<String>,
}

/// A source line with a description of the statement that it sends.
struct Label<'a> {
    frame: &'a StackFrame,
    text: String,
    /// The numbers of the lines to quote.
    lines: Vec<u32>,
}

impl Excerpt<'_> {
    /// Renders the race. Each line ends with a newline.
    pub(crate) fn render(&self, options: &RenderOptions) -> String {
        let room = options.width.saturating_sub(GUTTER_WIDTH);
        let blames = self.violation.map_or_else(Vec::new, BlameView::all);
        let (labels, without_source) = self.labels(&blames, room);
        let mut groups = vec![self.title(options)];
        let mut functions = by_function(labels);
        for labels in &mut functions {
            labels.sort_by_key(|label| !self.is_reported(label));
        }
        functions.sort_by_key(|labels| !self.is_reported(&labels[0]));
        // The `--> file:line, in function` line is a group of its own, because the line that
        // `annotate-snippets` generates for a snippet cannot include the function's name.
        let group = || Group::with_level(Level::ERROR);
        for labels in &functions {
            let frame = labels[0].frame;
            let mut origin = frame.to_string();
            origin.extend(frame.function.iter().map(|name| format!(", in {name}")));
            groups.push(group().element(Origin::path(origin)));
            groups.push(group().element(self.snippet(labels, room)).element(Padding));
        }
        let notes = without_source.iter().chain(&self.notes);
        let notes = notes.map(|note| {
            Level::NOTE
                .no_name()
                .message(wrap(note, room, 0).join("\n"))
        });
        groups.push(group().elements(notes));
        let renderer = if options.palette == Palette::plain() {
            Renderer::plain()
        } else {
            Renderer::styled()
        };
        let renderer = renderer.decor_style(DecorStyle::Ascii);
        renderer.term_width(UNLIMITED_WIDTH).render(&groups) + "\n"
    }

    fn title(&self, options: &RenderOptions) -> Group<'static> {
        let rule = self.site.rule.name();
        let start = width(&format!("{}[{rule}]: ", self.level));
        let lines = wrap(&self.message, options.width.saturating_sub(start), 0);
        let lines = Vec::from_iter(lines.iter().map(|line| paint(options.palette.strong, line)));
        let level = Level::ERROR.with_name(self.level);
        Group::with_title(level.secondary_title(lines.join("\n")).id(rule))
    }

    /// Returns a label for each blamed statement whose source line can be quoted, and the notes to
    /// print below the source. A statement without a source line gets a note with its SQL instead
    /// of a label. A labeled statement gets a note with its SQL unless the source shows that within
    /// `room` columns, and a note with the installed package that sent it, if one did.
    fn labels<'a>(&self, blames: &'a [BlameView], room: usize) -> (Vec<Label<'a>>, Vec<String>) {
        let mut labels = Vec::new();
        let mut notes = Vec::new();
        let Some(violation) = self.violation else {
            return (labels, notes);
        };
        for blame in blames {
            let first_sequel = if blame.has_check {
                meanwhile(blame)
            } else {
                Some(format!("relies on {CACHED_VALUE}"))
            };
            let is_one_statement = matches!(
                Vec::from_iter(blame.statements())[..],
                [check, act] if check.event == act.event && !check.is_in_routine && !act.is_in_routine
            );
            for (view, sequel) in blame.statements().zip([first_sequel, None]) {
                let sequel = sequel.map_or(String::new(), |text| format!("; {text}"));
                let frame = view.place.as_ref().filter(|_| !view.is_at_view());
                let Some(frame) = frame.filter(|frame| !frame.excerpt.is_empty()) else {
                    notes.push(view.describe("\n  ") + &sequel);
                    notes.extend(frame.and_then(|frame| library_note(view.role, frame)));
                    continue;
                };
                let mut role = view.role.to_owned();
                if blames.len() > 1 || blame.kind == BlameKind::Forestalled {
                    role += &format!(" of {}", view.frame.actor);
                }
                if view.is_in_routine {
                    let note = routine_note(view);
                    if !notes.contains(&note) {
                        notes.push(note);
                    }
                    let text = format!(
                        "{role}: {}{sequel}",
                        action_in_routine(violation, blame, view)
                    );
                    let lines = frame.excerpt.iter().map(|(number, _)| *number).collect();
                    labels.push(Label { frame, text, lines });
                    continue;
                }
                if let Some(sql) = view.sql().filter(|sql| !shows_sql(frame, sql, room)) {
                    if !is_one_statement {
                        notes.push(format!("{role}: {}", shorten_to_condition(&sql, SQL_WIDTH)));
                    } else if view.role == blame.act.role {
                        let sql = shorten_to_subqueries(&sql, WHOLE_RACE_SQL_WIDTH);
                        notes.push(format!("{} and {role}: {sql}", blame.check.role));
                    }
                }
                notes.extend(library_note(&role, frame));
                let text = format!("{role}: {}{sequel}", result(violation, view));
                let lines = call_lines(frame).map(|(number, _)| *number).collect();
                labels.push(Label { frame, text, lines });
            }
        }
        (labels, notes)
    }

    fn is_reported(&self, label: &Label<'_>) -> bool {
        let reported = self.site.line();
        reported.is_some_and(|at| (&at.path, at.line) == (&label.frame.path, label.frame.line))
    }

    /// Quotes the lines of `labels`, which are in one file, and cuts them to `room` columns.
    fn snippet(&self, labels: &[Label<'_>], room: usize) -> Snippet<'static, Annotation<'static>> {
        let known = labels.iter().flat_map(|label| &label.frame.excerpt);
        let known = BTreeMap::from_iter(known.map(|(number, text)| (*number, text.as_str())));
        let quoted = BTreeSet::from_iter(labels.iter().flat_map(|label| &label.lines).copied());
        let first = quoted.first().copied().unwrap_or(1);
        let mut source = String::new();
        let mut annotations = Vec::new();
        for number in first..=quoted.last().copied().unwrap_or(first) {
            // The renderer folds most lines whose text is in no frame's excerpt, but it prints a
            // single line between two quoted ones.
            let line = truncate(known.get(&number).unwrap_or(&"..."), room);
            let code = line.trim_start();
            let start = source.len() + line.len() - code.len();
            let length: usize = code.chars().take(MARK_CHARS).map(char::len_utf8).sum();
            for label in labels.iter().filter(|label| label.frame.line == number) {
                let kind = if self.is_reported(label) {
                    AnnotationKind::Primary
                } else {
                    AnnotationKind::Context
                };
                annotations.push(kind.span(start..start + length).label(label.text.clone()));
            }
            if quoted.contains(&number) && labels.iter().all(|label| label.frame.line != number) {
                annotations.push(AnnotationKind::Visible.span(start..start + length));
            }
            source += &(line + "\n");
        }
        Snippet::source(source)
            .line_start(first as usize)
            .annotations(annotations)
    }
}

/// Returns the numbered lines of the call that starts at `frame`, with its arguments and the methods
/// that are chained to it.
fn call_lines(frame: &StackFrame) -> impl Iterator<Item = &(u32, String)> {
    let mut open = 0;
    let later = frame
        .excerpt
        .iter()
        .filter(|(number, _)| *number >= frame.line);
    later.take_while(move |(number, text)| {
        let belongs = *number == frame.line || open > 0 || text.trim_start().starts_with('.');
        open += text.matches(['(', '[']).count();
        open = open.saturating_sub(text.matches([')', ']']).count());
        belongs
    })
}

/// Returns whether the call at `frame`, cut to `room` columns, has all the words of `sql` in their
/// order. Numbers and symbols are not compared, because a driver may replace `%s` with `$1` or `7`.
fn shows_sql(frame: &StackFrame, sql: &str, room: usize) -> bool {
    let is_separator = |c: char| !c.is_alphabetic();
    let lines = Vec::from_iter(call_lines(frame).map(|(_, text)| truncate(text, room)));
    let mut shown = lines.iter().flat_map(|line| line.split(is_separator));
    let mut words = sql.split(is_separator).filter(|word| !word.is_empty());
    words.all(|word| shown.any(|other| other == word))
}

/// Names the line and the function of the library that sends the statement with this `role`, such as
/// `check`. Returns `None` if the code at `frame` sends the statement without a library.
fn library_note(role: &str, frame: &StackFrame) -> Option<String> {
    let place = frame.library.as_ref()?;
    // The heading of an excerpt from the library itself already has its line and its function.
    let is_new = through(frame).is_some() || frame.excerpt.is_empty();
    is_new.then(|| format!("the {role} is sent through {place}"))
}

/// Names the statement of the client that has led to a statement inside a stored function.
fn routine_note(view: &StatementView) -> String {
    let mut note = format!("{} sends", view.frame.actor);
    note.extend(
        view.sql()
            .map(|sql| format!(" {}", shorten_to_condition(&sql, SQL_WIDTH))),
    );
    note.extend(view.caller.iter().map(|caller| format!(" at {caller}")));
    note
}

/// Says what a statement inside a stored function did, as in `updates job`. Only the result of the
/// whole call is known, so there is no number of rows.
fn action_in_routine(violation: &Violation, blame: &BlameView, view: &StatementView) -> String {
    let table = view.table.as_deref().unwrap_or("a table");
    if view.role == blame.check.role {
        return format!("reads {table}");
    }
    match view.verb {
        _ if view
            .frame
            .outcome
            .iter()
            .any(|outcome| outcome.tone != Tone::Done) =>
        {
            result(violation, view)
        }
        Verb::Insert => format!("inserts into {table}"),
        Verb::Delete => format!("deletes from {table}"),
        Verb::Update => format!("updates {table}"),
        _ => format!("uses {table}"),
    }
}

/// Groups labels by their file and function, in the order in which those first appear.
fn by_function(labels: Vec<Label<'_>>) -> Vec<Vec<Label<'_>>> {
    let mut groups: Vec<Vec<Label<'_>>> = Vec::new();
    for label in labels {
        let function = (&label.frame.path, &label.frame.function);
        let mut known = groups.iter_mut();
        match known.find(|group| (&group[0].frame.path, &group[0].frame.function) == function) {
            Some(group) => group.push(label),
            None => groups.push(vec![label]),
        }
    }
    groups
}

/// Says what a statement did, as in `finds 0 rows` or `fails (duplicate key)`.
fn result(violation: &Violation, view: &StatementView) -> String {
    let done = match final_outcome(&violation.schedule.events, view.event) {
        Some(Outcome::Failed(error)) => return format!("fails ({})", error_name(error)),
        Some(Outcome::Done(done)) if !view.is_waiting() => done,
        _ => {
            return view
                .frame
                .outcome
                .as_ref()
                .map_or("runs".to_owned(), |o| o.text.clone());
        }
    };
    let rows = pluralize(done.affected.max(done.rows.len() as u64), "row");
    match (view.verb, &done.rows[..]) {
        // A count or an `EXISTS` query always returns one row, so "finds 1 row" would be
        // misleading. A single value is shown instead.
        (Verb::Select, [row]) if row.len() == 1 => reads(&row[0]),
        (Verb::Select, _) => format!("finds {rows}"),
        (Verb::Insert, _) => format!("inserts {rows}"),
        (Verb::Update, _) => format!("updates {rows}"),
        (Verb::Delete, _) => format!("deletes {rows}"),
        _ => "succeeds".to_owned(),
    }
}

/// Says that a query has returned this single value, as in `reads 0` or `reads 'ready'`. Text is
/// quoted, so that it is not taken for a part of the sentence.
fn reads(value: &Value) -> String {
    let shown = short_value(&value.to_string());
    match value {
        Value::Text(_) => format!("reads '{shown}'"),
        _ => format!("reads {shown}"),
    }
}

/// Shortens a value for a label, and replaces its control characters with spaces. Secrets are
/// masked first, because they could not be recognized after these changes.
fn short_value(value: &str) -> String {
    truncate(&mask(value).replace(char::is_control, " "), VALUE_WIDTH)
}

/// Describes what the other request does between the two blamed statements, as in
/// `request-2 then updates shop_product`. These are usually a read (the check) and the write that
/// relies on it (the act). Returns `None` if that is unknown.
fn meanwhile(blame: &BlameView) -> Option<String> {
    let Some(other) = &blame.interference else {
        return blame.onlooker.as_ref().map(ToString::to_string);
    };
    let writer = process(&other.session);
    let table = &other.change.table;
    let write = match other.change.kind {
        ChangeKind::Insert => "inserts into",
        ChangeKind::Update => "updates",
        ChangeKind::Delete => "deletes from",
    };
    Some(if other.change.step > blame.check.event {
        format!("{writer} then {write} {table}")
    } else {
        format!("it does not see that {writer} {write} {table}")
    })
}

#[cfg(test)]
mod tests {
    use rowlock_model::{Value, redact};

    use super::{reads, short_value};

    #[test]
    fn only_text_is_quoted() {
        assert_eq!(reads(&Value::Text("ready".into())), "reads 'ready'");
        assert_eq!(reads(&Value::Int(0)), "reads 0");
        assert_eq!(reads(&Value::Null), "reads NULL");
    }

    #[test]
    fn two_dashes_in_a_value_do_not_start_a_comment() {
        let token = "Zk3fQ9xLm2Vb7Rt1--aB";
        redact::remember(|secrets| secrets.add_column("", "token", &Value::Text(token.into())));
        assert!(!short_value(token).contains("Zk3fQ9"));
        assert_eq!(short_value("a--b\nc"), "a--b c");
    }
}
