//! Renders the two statements that are at fault in a violation for a terminal: the *check*, a read
//! whose result went stale, and the *act*, which relied on that result.
//!
//! ```text
//!   check  shop/views.py:17, in buy (request-1)
//!          SELECT … FROM product WHERE name = 'ticket' → 1 row (1, ticket, 1)
//!            request-2 runs in between, and updates the `product` row with `id = 1`
//!   act    shop/views.py:21, in buy
//!          UPDATE product SET stock = 0 WHERE id = 1 → 1 affected
//! ```

use rowlock_model::blame::BlameKind;
use rowlock_model::verdict::Violation;

use super::{Form, STATEMENT_MIN_WIDTH, decisive_columns, statement_and_result, wrap_within};
use crate::blame::{BlameView, CACHED_VALUE, StatementView, process};
use crate::frame::Tone;
use crate::layout::width;
use crate::shorten::{one_line, without_qualifiers};
use crate::style::paint;
use crate::terminal::RenderOptions;

/// The width of the column that has the role of a statement, such as `check` or `act`, including
/// the spaces after it.
const ROLE_WIDTH: usize = 7;
/// The column at which source locations and SQL statements start.
const INDENT: usize = 2 + ROLE_WIDTH;
/// If the rows of a result are wider than this, only their number is shown. An ORM reads every
/// column, so its rows are often long.
const RESULT_MAX_WIDTH: usize = 40;

/// Renders each pair of statements that is at fault, typically a stale read and the write that
/// relied on it, as a block of lines. An empty line follows each block.
pub(crate) fn render(
    violation: &Violation,
    blames: &[BlameView],
    options: &RenderOptions,
) -> String {
    let mut lines = Vec::new();
    for blame in blames {
        let session = format!("({})", label(blame, &blame.check.frame.actor));
        if blame.has_check {
            lines.extend(statement(violation, &blame.check, &session, options));
        } else {
            lines.push(role(&blame.check, options) + CACHED_VALUE + " " + &session);
        }
        let interference = blame.interference.as_ref().map(|other| {
            let words = other.words.to_string();
            words.replacen(&other.session, label(blame, &other.session), 1)
        });
        let onlooker = blame.onlooker.as_ref().map(ToString::to_string);
        if let Some(words) = interference.or(onlooker) {
            let words = wrap_within(&words, room(options) - 2, 2);
            let indented =
                |line: &String| format!("{:INDENT$}  {}", "", paint(options.palette.warn, line));
            lines.extend(words.iter().map(indented));
        }
        if blame.is_one_statement() {
            lines.push(role(&blame.act, options) + "the same statement");
        } else {
            let remark = match blame.kind {
                BlameKind::Forestalled => format!("({})", label(blame, &blame.act.frame.actor)),
                BlameKind::Reread => "(sees the change)".to_owned(),
                BlameKind::Interrupted if blame.interference.is_some() => {
                    "(sees both writes)".to_owned()
                }
                BlameKind::StaleRead | BlameKind::Interrupted | BlameKind::Deadlock => {
                    String::new()
                }
            };
            lines.extend(statement(violation, &blame.act, &remark, options));
        }
        lines.push(String::new());
    }
    lines.into_iter().map(|line| line + "\n").collect()
}

/// Returns the name under which a database session is shown next to the statements of `blame`. That
/// is usually the name of its process, such as `request-1`. The number of the connection is kept,
/// as in `request-1/2`, if another connection of the same process is involved too. It is also kept
/// in a deadlock, whose other side can be the same process.
fn label<'a>(blame: &BlameView, session: &'a str) -> &'a str {
    let own = blame.statements().map(|view| &*view.frame.actor);
    let writer = blame.interference.iter().map(|other| &*other.session);
    let mut sessions = own.chain(writer);
    let has_sibling = sessions.any(|other| other != session && process(other) == process(session));
    if has_sibling || blame.kind == BlameKind::Deadlock {
        session
    } else {
        process(session)
    }
}

/// Returns the role of a statement, such as `check` or `act`, padded to fill the first [`INDENT`]
/// columns of a line.
fn role(view: &StatementView, options: &RenderOptions) -> String {
    let role = format!("{:ROLE_WIDTH$}", view.role);
    format!("  {}", paint(options.palette.strong, &role))
}

fn room(options: &RenderOptions) -> usize {
    let room = options.width.saturating_sub(INDENT);
    room.max(STATEMENT_MIN_WIDTH)
}

/// Renders a statement that is at fault: its role (such as `check`), its source location followed
/// by `remark`, its SQL and its result.
fn statement(
    violation: &Violation,
    view: &StatementView,
    remark: &str,
    options: &RenderOptions,
) -> Vec<String> {
    let palette = options.palette;
    let mut frame = view.frame.clone();
    if let Some(statement) = frame.statement.as_mut().filter(|s| s.action().is_none()) {
        statement.sql = without_qualifiers(&one_line(&statement.sql)).into();
    }
    let is_long = |tone, text: &str| tone == Tone::Done && width(text) > RESULT_MAX_WIDTH;
    if let Some(outcome) = frame.outcome.as_mut().filter(|o| is_long(o.tone, &o.text)) {
        let rows = outcome.text.find(" (").unwrap_or(outcome.text.len());
        outcome.text.truncate(rows);
    }
    let trace = violation.trace.as_deref();
    let columns = trace.map_or_else(Vec::new, |trace| decisive_columns(trace, view.event));
    let text = statement_and_result(&frame, &columns, Form::Full, room(options), palette);
    // A source location is never truncated, so that an editor can open it.
    let place = view.place_text().map(|place| paint(palette.strong, &place));
    let remark = (!remark.is_empty()).then(|| paint(palette.dim, remark));
    let heading = Vec::from_iter(place.into_iter().chain(remark)).join(" ");
    let lines = (!heading.is_empty()).then_some(heading).into_iter();
    let lines = lines.chain(view.place_remark().map(|text| paint(palette.dim, &text)));
    let starts = std::iter::once(role(view, options)).chain(std::iter::repeat(" ".repeat(INDENT)));
    let lines = starts.zip(lines.chain(text));
    lines.map(|(start, text)| start + &text).collect()
}
