//! Rewrites the `:name` bindings in a step's SQL into the placeholders and arguments of the target
//! database.

mod render;

use std::ops::Range;
use std::sync::Arc;

use rowlock_model::schedule::Statement;
use rowlock_model::sql_text::{follows_word, skip_quoted_or_comment};
use rowlock_model::{Dialect, Value};

use crate::expr::{Environment, EvalError, Name, Path, is_word};
use crate::source::{Problem, Text};
pub(crate) use render::NARROW_TYPES;
use render::Renderer;

/// A statement with bindings, whose values are looked up at run time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BoundStatement {
    /// The statement as written in the file.
    pub text: Text,
    /// The statement with one placeholder per binding. It is sent in this form unless a binding is
    /// a list or needs a type.
    pub sql: Arc<str>,
    dialect: Dialect,
    sites: Vec<Site>,
}

/// One occurrence of a binding.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Site {
    name: Name,
    /// The byte range in the statement as written.
    span: Range<usize>,
    form: Form,
}

/// The way in which a binding is sent.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Form {
    /// One value, which is an array if the binding is a list.
    Single,
    /// The whole list of an `IN` test, with one value per item.
    InList {
        /// The byte range that is replaced if the list is empty, since `IN ()` is not standard SQL.
        test: Range<usize>,
        if_empty: String,
    },
}

impl Site {
    /// Returns the byte range that can differ between the written and the sent statement.
    fn variable_span(&self) -> &Range<usize> {
        match &self.form {
            Form::Single => &self.span,
            Form::InList { test, .. } => test,
        }
    }
}

impl BoundStatement {
    /// Returns the names that the statement binds.
    pub(crate) fn names(&self) -> impl Iterator<Item = &Name> {
        self.sites.iter().map(|site| &site.name)
    }

    /// Creates a statement that is sent exactly as written.
    pub(crate) fn verbatim(text: Text, dialect: Dialect) -> BoundStatement {
        BoundStatement {
            sql: text.text.clone(),
            text,
            dialect,
            sites: Vec::new(),
        }
    }

    /// Returns whether the statement has any binding.
    pub fn has_bindings(&self) -> bool {
        !self.sites.is_empty()
    }

    /// Returns the statement to send for the current values of its bindings.
    ///
    /// # Errors
    /// Fails if a binding names a column that its step did not return.
    pub fn render(&self, env: &dyn Environment) -> Result<Statement, EvalError> {
        let mut renderer = Renderer::new(&self.text.text, self.dialect);
        for site in &self.sites {
            env.check(&site.name).map_err(|message| EvalError {
                message,
                span: self.text.locate(site.span.clone()),
            })?;
            let type_name = env.type_name(&site.name);
            renderer.bind(site, env.value(&site.name), type_name.as_deref());
        }
        let (sql, args) = renderer.finish();
        Ok(Statement::new(sql, args))
    }

    /// Returns whether `sent` is this statement with some text in place of each binding.
    pub fn matches(&self, sent: &str) -> bool {
        self.align(sent).is_some()
    }

    /// Returns the offset in `sent` of the text before each binding and after the last, each with
    /// the range of that text in the statement as written.
    fn align(&self, sent: &str) -> Option<Vec<(usize, Range<usize>)>> {
        let source = &*self.text.text;
        let mut parts = Vec::new();
        let mut written = 0;
        let mut at = 0;
        for site in &self.sites {
            let part = written..site.variable_span().start;
            let text = &source[part.clone()];
            at += match written {
                0 => sent.starts_with(text).then_some(0)?,
                _ => sent[at..].find(text)?,
            };
            parts.push((at, part));
            at += text.len();
            written = site.variable_span().end;
        }
        let before_last = sent[at..].strip_suffix(&source[written..])?;
        parts.push((at + before_last.len(), written..source.len()));
        (self.has_bindings() || before_last.is_empty()).then_some(parts)
    }

    /// Maps a byte offset in [`sql`](Self::sql) to a span in the file. A placeholder maps to its
    /// binding.
    pub fn locate(&self, offset: usize) -> Range<usize> {
        self.locate_in(&self.sql, offset)
    }

    /// Like [`locate`](Self::locate), for the statement as it was [rendered](Self::render).
    pub fn locate_in(&self, sent: &str, offset: usize) -> Range<usize> {
        let parts = self.align(sent).unwrap_or_default();
        let Some(index) = parts.iter().rposition(|(at, _)| *at <= offset) else {
            return self.text.span.clone();
        };
        let (at, part) = &parts[index];
        let original = part.start + (offset - at);
        if let Some(site) = self.sites.get(index).filter(|_| original >= part.end) {
            return self.text.locate(site.variable_span().clone());
        }
        let rest = self.text.text.get(original..).unwrap_or_default();
        let length = rest
            .chars()
            .take_while(|c| c.is_alphanumeric() || *c == '_')
            .map(char::len_utf8)
            .sum::<usize>()
            .max(1);
        self.text.locate(original..original + length)
    }
}

/// Resolves a name such as `look.id`, or returns a message that explains why it is unknown.
pub(crate) type Resolve<'a> = dyn FnMut(&Path<'_>) -> Result<Name, String> + 'a;

/// Finds and resolves the bindings in a statement.
pub(crate) fn bind(
    text: &Text,
    dialect: Dialect,
    resolve: &mut Resolve<'_>,
    problems: &mut Vec<Problem>,
) -> BoundStatement {
    /// Reading a file is not subject to the time limit, so its statements must be short.
    const LENGTH_MAX: usize = 1 << 20;
    let mut source = &*text.text;
    if source.len() > LENGTH_MAX {
        let message = "a statement may be at most 1 MiB long";
        problems.push(Problem::new(text.locate(0..0), message));
        source = "";
    }
    let mut sites: Vec<Site> = Vec::new();
    let mut at = 0;
    while let Some(c) = source[at..].chars().next() {
        if let Some(end) = skip_quoted_or_comment(source, at, dialect) {
            at = end;
            continue;
        }
        if let Some(length) = native_placeholder_len(source, at, dialect) {
            problems.push(
                Problem::new(
                    text.locate(at..at + length),
                    format!("this {dialect} placeholder has no argument"),
                )
                .help("bind a value with `:name`"),
            );
        }
        let Some(binding) = parse_binding(source, at) else {
            at += c.len_utf8();
            continue;
        };
        let span = at..binding.end;
        at = binding.end;
        let path = Path {
            first: binding.first,
            second: binding.second.map(|name| (name.to_owned(), false)),
            is_list: binding.is_list,
            span: text.locate(span.clone()),
        };
        // A word of the previous binding, as in `:a.in (:b.id[])`, is not a keyword.
        let previous_end = sites.last().map_or(0, |site| site.variable_span().end);
        let list = in_list(source, &span, dialect)
            .filter(|form| matches!(form, Form::InList { test, .. } if test.start >= previous_end));
        let form = match list.filter(|_| binding.is_list) {
            _ if binding.is_list && binding.second.is_none() => {
                Err("`[]` can only follow a column of a step, as in `:pick.id[]`".to_owned())
            }
            Some(form) => Ok(form),
            None if binding.is_list && dialect != Dialect::Postgres => Err(format!(
                "{dialect} has no arrays, so a list must stand alone in `IN (...)`"
            )),
            None => Ok(Form::Single),
        };
        match form.and_then(|form| Ok((resolve(&path)?, form))) {
            Ok((name, form)) => sites.push(Site { name, span, form }),
            Err(message) => problems.push(Problem::new(path.span, message)),
        }
    }
    let mut renderer = Renderer::new(source, dialect);
    for site in &sites {
        renderer.bind(site, Value::Null, None);
    }
    BoundStatement {
        text: text.clone(),
        sql: renderer.finish().0,
        dialect,
        sites,
    }
}

/// Returns the form of the list at `span` if it stands alone in `IN (...)` or `NOT IN (...)`.
fn in_list(source: &str, span: &Range<usize>, dialect: Dialect) -> Option<Form> {
    let after = source[span.end..].trim_start().strip_prefix(')')?;
    let before = source[..span.start].trim_end().strip_suffix('(')?;
    let before_in = strip_keyword(before, "IN")?;
    let before_not = strip_keyword(before_in, "NOT");
    let before = before_not.unwrap_or(before_in);
    let is_negated = before_not.is_some();
    let end = source.len() - after.len();
    // Query builders replace a test of a plain column with a constant, which locks no rows.
    let operand_end = before.trim_end();
    let before_operand = operand_end.trim_end_matches(|c| is_word(c) || ".\"`".contains(c));
    let mut keywords = ["WHERE", "AND", "OR", "NOT", "ON", "HAVING", "WHEN"].into_iter();
    let starts_condition = before_operand.trim_end().ends_with('(')
        || keywords.any(|keyword| strip_keyword(before_operand, keyword).is_some());
    if starts_condition && before_operand.len() < operand_end.len() {
        return Some(Form::InList {
            test: before_operand.len()..end,
            if_empty: if is_negated { "(1 = 1)" } else { "(1 = 0)" }.to_owned(),
        });
    }
    let not = if is_negated { "NOT " } else { "" };
    Some(Form::InList {
        test: before.len()..end,
        if_empty: match dialect {
            Dialect::Postgres if is_negated => "<> ALL ('{}')".to_owned(),
            Dialect::Postgres => "= ANY ('{}')".to_owned(),
            Dialect::Sqlite => format!("{not}IN (SELECT NULL WHERE 1 = 0)"),
            Dialect::MySql | Dialect::MariaDb => {
                format!("{not}IN (SELECT NULL FROM DUAL WHERE 1 = 0)")
            }
        },
    })
}

/// Returns the text before `keyword` if `text` ends with that word, apart from whitespace.
fn strip_keyword<'a>(text: &'a str, keyword: &str) -> Option<&'a str> {
    let text = text.trim_end();
    let before = text.trim_end_matches(is_word);
    text[before.len()..]
        .eq_ignore_ascii_case(keyword)
        .then_some(before)
}

/// Returns the byte ranges of the bindings in `source`. Used to reject bindings where none are
/// allowed.
pub(crate) fn find_bindings(source: &str, dialect: Dialect) -> Vec<Range<usize>> {
    let mut found = Vec::new();
    let mut at = 0;
    while let Some(c) = source[at..].chars().next() {
        at = match (
            skip_quoted_or_comment(source, at, dialect),
            parse_binding(source, at),
        ) {
            (Some(end), _) => end,
            (None, Some(binding)) => {
                found.push(at..binding.end);
                binding.end
            }
            (None, None) => at + c.len_utf8(),
        };
    }
    found
}

struct Binding<'a> {
    first: &'a str,
    second: Option<&'a str>,
    is_list: bool,
    end: usize,
}

/// Parses `:name`, `:name.name` or `:name.name[]` at byte `at`. Does not match `:=`, or a colon
/// that follows another colon (a cast), a word, `)` or `]` (an array slice).
fn parse_binding(source: &str, at: usize) -> Option<Binding<'_>> {
    let rest = source[at..].strip_prefix(':')?;
    if follows_word(source, at) || source[..at].ends_with([':', ')', ']']) {
        return None;
    }
    let first = word(rest)?;
    let mut end = at + 1 + first.len();
    let second = source[end..].strip_prefix('.').and_then(word);
    if let Some(second) = second {
        end += 1 + second.len();
    }
    let is_list = source[end..].starts_with("[]");
    Some(Binding {
        first,
        second,
        is_list,
        end: end + if is_list { 2 } else { 0 },
    })
}

fn word(s: &str) -> Option<&str> {
    let length = s.find(|c: char| !is_word(c)).unwrap_or(s.len());
    s.starts_with(crate::expr::is_word_start)
        .then(|| &s[..length])
}

/// Returns the length of the database's native placeholder at byte `at`, if there is one.
fn native_placeholder_len(source: &str, at: usize, dialect: Dialect) -> Option<usize> {
    let rest = &source[at..];
    let follows = |accept: fn(char) -> bool| {
        let length = rest[1..].find(|c| !accept(c)).unwrap_or(rest.len() - 1);
        (length > 0).then_some(1 + length)
    };
    let first = rest.chars().next()?;
    match (dialect, first) {
        (Dialect::Postgres, '$') if !follows_word(source, at) => follows(|c| c.is_ascii_digit()),
        (Dialect::Postgres, _) => None,
        (_, '?') => Some(1),
        (Dialect::Sqlite, '@' | '$') if !follows_word(source, at) => follows(is_word),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(sql: &str) -> Text {
        Text {
            text: sql.into(),
            span: 0..sql.len(),
            verbatim: Some(0),
        }
    }

    /// Gives each variable the number of its slot as its value.
    struct SlotNumbers;

    impl Environment for SlotNumbers {
        fn value(&self, name: &Name) -> Value {
            match name {
                Name::Var(slot) => Value::Int(*slot as i64),
                _ => Value::Null,
            }
        }

        fn type_name(&self, _: &Name) -> Option<Arc<str>> {
            None
        }

        fn check(&self, _: &Name) -> Result<(), String> {
            Ok(())
        }
    }

    /// Binds `sql`, resolving each name to a variable numbered by its length so that tests can
    /// distinguish them.
    fn bound(sql: &str, dialect: Dialect) -> (String, Vec<usize>, Vec<Problem>) {
        let mut problems = Vec::new();
        let mut resolve = |path: &Path<'_>| match (path.first, &path.second) {
            ("no", _) => Err("no such name".to_owned()),
            (first, None) => Ok(Name::Var(first.len())),
            (first, Some((second, _))) => Ok(Name::Var(first.len() + 10 * second.len())),
        };
        let bound = bind(&text(sql), dialect, &mut resolve, &mut problems);
        let sent = bound.render(&SlotNumbers).expect("every name has a value");
        assert_eq!(sent.sql, bound.sql);
        let args = sent
            .args
            .iter()
            .filter_map(|arg| Some(arg.as_int()? as usize));
        (bound.sql.to_string(), args.collect(), problems)
    }

    #[test]
    fn utility_statements_get_literals() {
        let mut resolve = |_: &Path<'_>| Ok(Name::Var(7));
        for (sql, expected, arguments) in [
            (
                "/* c */ SET lock_timeout = :n",
                "/* c */ SET lock_timeout = 7",
                0,
            ),
            ("/* c */ (select :n)", "/* c */ (select $1)", 1),
        ] {
            let bound = bind(&text(sql), Dialect::Postgres, &mut resolve, &mut Vec::new());
            let sent = bound.render(&SlotNumbers).unwrap();
            assert_eq!((&*sent.sql, sent.args.len()), (expected, arguments));
            assert!(bound.matches(&sent.sql));
        }
    }

    #[test]
    fn placeholders_of_each_database() {
        let sql = "UPDATE t SET o = :abc WHERE id = :ab.id OR x = :abc";
        assert_eq!(
            bound(sql, Dialect::Postgres),
            (
                "UPDATE t SET o = $1 WHERE id = $2 OR x = $1".into(),
                vec![3, 22],
                vec![]
            )
        );
        assert_eq!(
            bound(sql, Dialect::MySql),
            (
                "UPDATE t SET o = ? WHERE id = ? OR x = ?".into(),
                vec![3, 22, 3],
                vec![]
            )
        );
    }

    #[test]
    fn ignores_colons_that_are_not_bindings() {
        for sql in [
            "SELECT ':a', \":a\", $$:a$$, $x$ :a $x$, 1::int, x::int[] -- :a\n/* :a /* :a */ :a */",
            "SELECT a[b:c], f(x)[1:n], E'\\':a', y := 1, j ? 'k'",
        ] {
            assert_eq!(
                bound(sql, Dialect::Postgres),
                (sql.into(), vec![], vec![]),
                "{sql}"
            );
        }
        let sql = r#"SELECT '\':a', "\":a", `:a`, @a := 1 # :a"#;
        assert_eq!(bound(sql, Dialect::MySql), (sql.into(), vec![], vec![]));
    }

    #[test]
    fn a_field_name_is_not_a_keyword() {
        let (sql, _, _) = bound("SELECT :a.in (:bb.id[])", Dialect::Postgres);
        assert_eq!(sql, "SELECT $1 ($2)");
    }

    #[test]
    fn errors_point_at_the_name() {
        let (_, _, problems) = bound("SELECT 'é', :no.x, $1", Dialect::Postgres);
        let spans: Vec<_> = problems.iter().map(|p| p.span.clone()).collect();
        assert_eq!(spans, [13..18, 20..22]);
        let (_, _, problems) = bound("SELECT ?, @x", Dialect::Sqlite);
        assert_eq!(problems.len(), 2);
    }

    #[test]
    fn offsets_of_the_sent_text_map_back() {
        let mut problems = Vec::new();
        let sql = "SELECT :a.id, :bb, wrong";
        let mut resolve = |path: &Path<'_>| Ok(Name::Var(path.first.len()));
        let bound = bind(&text(sql), Dialect::Postgres, &mut resolve, &mut problems);
        assert_eq!(&*bound.sql, "SELECT $1, $2, wrong");
        assert_eq!(bound.locate(0), 0..6);
        assert_eq!(bound.locate(7), 7..12);
        assert_eq!(bound.locate(8), 7..12);
        assert_eq!(bound.locate(11), 14..17);
        assert_eq!(bound.locate(15), 19..24);
    }
}
