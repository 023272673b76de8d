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
//!    = POST /coupons/{code}, twice at once: 201 and 201. One after another: 201 and 409.
//! ```

use std::collections::BTreeMap;

use annotate_snippets::renderer::DecorStyle;
use annotate_snippets::{
    Annotation, AnnotationKind, Group, Level, Origin, Padding, Renderer, Snippet,
};
use rowlock_model::Outcome;
use rowlock_model::blame::BlameKind;
use rowlock_model::call_stack::StackFrame;
use rowlock_model::cause::ChangeKind;
use rowlock_model::redact::mask;
use rowlock_model::schedule::final_outcome;
use rowlock_model::sql_text::Verb;
use rowlock_model::verdict::Violation;

use crate::blame::{BlameView, CACHED_VALUE, StatementView, process, through};
use crate::finding::error_name;
use crate::layout::{pluralize, truncate, width, wrap};
use crate::site::Site;
use crate::style::{Palette, paint};
use crate::terminal::RenderOptions;

/// The columns that are set aside for a line number and the bar after it.
const GUTTER_WIDTH: usize = 7;
/// The number of characters that are underlined. A stack tells the line of a call, but not its columns.
const MARK_CHARS: usize = 3;
/// The width to which a value that a query has read is cut.
const VALUE_WIDTH: usize = 24;
/// A width at which `annotate-snippets` cuts nothing. It would cut the start of a line, and could split a secret.
const UNLIMITED_WIDTH: usize = 10_000;

/// A race with the words that describe it.
pub(crate) struct Excerpt<'a> {
    /// The first word of the title, such as `error`.
    pub(crate) level: &'static str,
    pub(crate) site: &'a Site,
    /// The rest of the title, after the rule.
    pub(crate) message: String,
    /// The run whose checks and acts are shown, if it has been kept.
    pub(crate) violation: Option<&'a Violation>,
    /// The remarks below the source, each of which follows a `=`.
    pub(crate) notes: Vec<String>,
}

/// A source line with a description of the statement that it sends.
struct Label<'a> {
    frame: &'a StackFrame,
    text: String,
}

impl Excerpt<'_> {
    /// Renders the race. Each line ends with a newline.
    pub(crate) fn render(&self, options: &RenderOptions) -> String {
        let room = options.width.saturating_sub(GUTTER_WIDTH);
        let blames = self.violation.map_or_else(Vec::new, BlameView::all);
        let (labels, without_source) = self.labels(&blames);
        let mut groups = vec![self.title(options)];
        let mut functions = by_function(labels);
        for labels in &mut functions {
            labels.sort_by_key(|label| !self.is_reported(label));
        }
        functions.sort_by_key(|labels| !self.is_reported(&labels[0]));
        // The origin has a group of its own, because that of a snippet cannot name a function.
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

    /// Returns a label for each statement whose source can be quoted, and a note with the SQL of each other one.
    fn labels<'a>(&self, blames: &'a [BlameView]) -> (Vec<Label<'a>>, Vec<String>) {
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
            for (view, sequel) in blame.statements().zip([first_sequel, None]) {
                let sequel = sequel.map_or(String::new(), |text| format!("; {text}"));
                let frame = view.place.as_ref().filter(|_| !view.is_at_view());
                let Some(frame) = frame.filter(|frame| !frame.excerpt.is_empty()) else {
                    notes.push(view.describe("\n  ") + &sequel);
                    continue;
                };
                let mut role = view.role.to_owned();
                if blames.len() > 1 || blame.kind == BlameKind::Forestalled {
                    role += &format!(" of {}", view.frame.actor);
                }
                notes.extend(
                    through(frame).map(|line| format!("the {role} is sent through {line}")),
                );
                let text = format!("{role}: {}{sequel}", result(violation, view));
                labels.push(Label { frame, text });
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
        let numbers = || labels.iter().map(|label| label.frame.line);
        let first = numbers().min().unwrap_or(1);
        let mut source = String::new();
        let mut annotations = Vec::new();
        // A line such as `db.query(` says nothing without the next one.
        let is_open = |number: &u32| known.get(number).is_some_and(|text| text.ends_with('('));
        let continuations = Vec::from_iter(numbers().filter(is_open).map(|number| number + 1));
        let last = numbers().chain(continuations.iter().copied()).max();
        for number in first..=last.unwrap_or(first) {
            // A line that no frame has is far from every label, so it will be folded.
            let line = known
                .get(&number)
                .map_or(String::new(), |text| truncate(text, room));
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
            if continuations.contains(&number) {
                annotations.push(AnnotationKind::Visible.span(start..start + length));
            }
            source += &(line + "\n");
        }
        Snippet::source(source)
            .line_start(first as usize)
            .annotations(annotations)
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
        // The one row of a count or of `EXISTS` does not mean that a row was found.
        (Verb::Select, [row]) if row.len() == 1 => {
            format!("reads {}", short_value(&row[0].to_string()))
        }
        (Verb::Select, _) => format!("finds {rows}"),
        (Verb::Insert, _) => format!("inserts {rows}"),
        (Verb::Update, _) => format!("updates {rows}"),
        (Verb::Delete, _) => format!("deletes {rows}"),
        _ => "succeeds".to_owned(),
    }
}

/// Fits a value into a label. It is masked first, because a secret is not recognized once it has been changed.
fn short_value(value: &str) -> String {
    truncate(&mask(value).replace(char::is_control, " "), VALUE_WIDTH)
}

/// Says what the other request does between a check and its act, if that is known.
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
        format!("it misses that {writer} {write} {table}")
    })
}

#[cfg(test)]
mod tests {
    use rowlock_model::{Value, redact};

    use super::short_value;

    #[test]
    fn two_dashes_in_a_value_do_not_start_a_comment() {
        let token = "Zk3fQ9xLm2Vb7Rt1--aB";
        redact::remember(|secrets| secrets.add_column("", "token", &Value::Text(token.into())));
        assert!(!short_value(token).contains("Zk3fQ9"));
        assert_eq!(short_value("a--b\nc"), "a--b c");
    }
}
