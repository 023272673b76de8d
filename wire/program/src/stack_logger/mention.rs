//! Finds out how much of a statement the source of a function spells out.
//!
//! Only names are compared, so the same rules serve every language and ORM. A name that is not
//! recognized makes a function look like a helper, and its caller then takes its place.

use std::collections::BTreeSet;

use rowlock_model::Dialect;
use rowlock_model::call_stack::Mention;
use rowlock_model::sql_text::{Statement, Verb};

/// The names in a statement, each as its [`words`].
#[derive(Debug, Default)]
pub(super) struct Names {
    tables: Vec<Vec<String>>,
    /// The columns to which it gives values.
    written: Vec<Vec<String>>,
}

impl Names {
    pub(super) fn of(sql: &str, dialect: Dialect) -> Names {
        let mut names = Names::default();
        for statement in Statement::batch(sql, dialect) {
            names.add(&statement);
        }
        names
    }

    fn add(&mut self, statement: &Statement<'_>) {
        let tokens = statement.tokens();
        let column = |at: usize| {
            let last = tokens.get(statement.name_end(at) - 1)?;
            let mut words = words(last.name()?);
            // An ORM names a foreign key after its relation.
            if words.len() > 1 {
                words.pop_if(|word| word == "id");
            }
            Some(words)
        };
        let sources = (0..tokens.len()).filter(|&at| statement.is(at, &["from"]));
        let sources = sources.filter_map(|at| statement.table_at(at + 1));
        let tables = statement.table().into_iter().chain(sources);
        self.tables.extend(tables.map(|table| words(&table.name)));
        let assigned = match statement.verb() {
            Verb::Update => statement.find(0, &["set"]),
            Verb::Insert | Verb::Replace => statement
                .table_position()
                .map(|at| statement.name_end(at))
                .filter(|&at| statement.is_symbol(at, '(')),
            _ => None,
        };
        if let Some(start) = assigned {
            let end = statement.find(start, &["where", "returning"]);
            let items = statement.list(start + 1).into_iter();
            let items = items.filter(|item| end.is_none_or(|end| item.start < end));
            self.written.extend(items.filter_map(|at| column(at.start)));
        }
    }

    /// Returns how much of the statement is spelled out by the function that starts on line `first` of
    /// `source`, and waits for the statement on line `line`. Lines are numbered from 1.
    pub(super) fn mention(&self, source: &str, first: u32, line: u32) -> Mention {
        let lines = Vec::from_iter(source.lines());
        let call = (line as usize).saturating_sub(1).min(lines.len());
        let first = (first as usize).saturating_sub(1).min(call);
        let headers = enclosing_lines(&lines, first);
        if self.is_override(&headers, lines.get(call).unwrap_or(&"")) {
            return Mention::Nothing;
        }
        let body = &lines[first..call + call_length(&lines[call..])];
        let known = phrases(headers.into_iter().chain(without_comments(body)));
        let is_known = |name: &str| known.contains(&stem(name));
        let has_written = self.written.iter().any(|column| is_known(&column.concat()));
        // The first words of a table's name may be those of its package, which a helper names too.
        let mut last_words = self.tables.iter().filter_map(|table| table.last());
        let has_table = last_words.any(|word| is_known(word));
        match (has_table, has_written || self.written.is_empty()) {
            (true, true) => Mention::Statement,
            (true, false) => Mention::Table,
            (false, _) => Mention::Nothing,
        }
    }

    /// Returns whether a call only passes a method of the table's own model, or of a base of models, on to
    /// its base class. Every caller's change goes through it, whichever columns it sets itself.
    fn is_override(&self, headers: &[&str], call: &str) -> bool {
        let is_model = |class: &str| {
            let class = stem(&words(class).concat());
            let names = |table: &Vec<String>| {
                (0..table.len()).any(|start| stem(&table[start..].concat()) == class)
            };
            self.tables.iter().any(names)
        };
        let is_base = |class: &str| words(class).last().is_some_and(|word| word == "model");
        let opens_model = |header: &&str| {
            // The arguments of a generic base class are not bases.
            let bases = header.split(['[', '<']).next()?;
            let mut rest = identifiers(bases).skip_while(|word| *word != "class");
            let name = rest.nth(1)?;
            Some(is_model(name) || is_base(name) || rest.any(is_base))
        };
        identifiers(call).any(|word| word == "super")
            && headers.iter().find_map(opens_model).unwrap_or(false)
    }
}

/// Returns whether the call on `line`, which is numbered from 1, only hands parameters on to a function that
/// is itself a parameter, as a decorator or a middleware does. It cannot know which statements that sends,
/// whatever tables it names for its own purposes.
pub(super) fn is_relay(source: &str, line: u32) -> bool {
    let lines = Vec::from_iter(source.lines());
    let at = (line as usize).saturating_sub(1).min(lines.len());
    let call = lines[at..at + call_length(&lines[at..])].join(" ");
    let Some((before, rest)) = call.split_once('(') else {
        return false;
    };
    let Some((arguments, after)) = rest.rsplit_once(')') else {
        return false;
    };
    let opens_function = |header: &&str| {
        header.contains("=>") || identifiers(header).any(|word| ["def", "function"].contains(&word))
    };
    let headers = enclosing_lines(&lines, at).into_iter();
    let lists = headers
        .filter(opens_function)
        .map(|header| header.split_once('(').map_or(header, |(_, list)| list));
    let parameters = BTreeSet::from_iter(lists.flat_map(identifiers));
    let callee = before.rsplit([' ', '\t', '=']).next().unwrap_or_default();
    let mut items = arguments.split(',').map(str::trim);
    let has_rest = items
        .clone()
        .any(|item| item.starts_with('*') || item.starts_with("..."));
    let is_only_call = !arguments.contains(['(', ')']) && !after.starts_with('.');
    parameters.contains(callee)
        && is_only_call
        && (has_rest || items.all(|item| item.is_empty() || parameters.contains(item)))
}

/// Returns the name and the first line of the Rust function around `line`. Lines are numbered from 1.
///
/// The debug information may not have the name, because the body of an `async fn` is a closure.
pub(super) fn rust_function(source: &str, line: u32) -> Option<(&str, u32)> {
    let lines = Vec::from_iter(source.lines().take(line as usize));
    let indentation = |line: &str| line.len() - line.trim_start().len();
    let depth = indentation(lines.last()?);
    let mut headers = lines.iter().enumerate().rev().filter_map(|(at, text)| {
        let (modifiers, rest) = text.split_once("fn ")?;
        let is_header = !modifiers.contains(['/', '"', '=', ':']);
        let name = identifiers(rest).next().filter(|_| is_header)?;
        let encloses = indentation(text) < depth && !text.trim_end().ends_with(['}', ';']);
        (at + 1 == lines.len() || encloses).then_some((name, at))
    });
    // A nested function may have ended before the line.
    headers.find_map(|(name, at)| {
        let ends = |text: &&str| text.trim() == "}" && indentation(text) == indentation(lines[at]);
        (!lines[at..].iter().any(ends)).then_some((name, at as u32 + 1))
    })
}

/// Returns the lines that open the blocks around a line, such as that of its class, innermost first.
fn enclosing_lines<'a>(lines: &[&'a str], at: usize) -> Vec<&'a str> {
    let indentation = |line: &str| line.len() - line.trim_start().len();
    let mut depth = lines.get(at).map_or(0, |line| indentation(line));
    let mut found = Vec::new();
    for line in lines[..at].iter().rev() {
        // The last line of a long header starts with a bracket, and a comment with a symbol too.
        if indentation(line) < depth && line.trim_start().starts_with(char::is_alphabetic) {
            depth = indentation(line);
            found.push(*line);
        }
    }
    found
}

/// Returns the number of lines until the brackets of the first one are closed, or 1 if they never are.
fn call_length(lines: &[&str]) -> usize {
    let mut open = 0;
    let last = lines.iter().position(|line| {
        open += line.matches(['(', '[']).count();
        open = open.saturating_sub(line.matches([')', ']']).count());
        open == 0
    });
    last.map_or(lines.len().min(1), |at| at + 1)
}

/// Leaves out the lines that are comments or docstrings, where a helper may name a table as an example.
fn without_comments<'a>(lines: &[&'a str]) -> Vec<&'a str> {
    const QUOTES: &str = "\"\"\"";
    let mut code: Vec<&str> = Vec::new();
    let mut rest = lines.iter().map(|line| line.trim());
    while let Some(line) = rest.next() {
        let follows_header = code.last().is_some_and(|previous| previous.ends_with(':'));
        if let Some(text) = line.strip_prefix(QUOTES).filter(|_| follows_header) {
            if !text.contains(QUOTES) {
                rest.find(|line| line.contains(QUOTES));
            }
        } else if !["#", "//", "/*", "* "]
            .iter()
            .any(|mark| line.starts_with(mark))
        {
            code.push(line);
        }
    }
    code
}

fn identifiers(line: &str) -> impl Iterator<Item = &str> {
    line.split(|c: char| !c.is_alphanumeric() && c != '_')
        .filter(|identifier| !identifier.is_empty())
}

/// Splits a name in snake case or camel case into its words, in lowercase.
fn words(name: &str) -> Vec<String> {
    let mut spaced = String::new();
    let mut follows_lowercase = false;
    for c in name.chars() {
        if c.is_uppercase() && follows_lowercase {
            spaced.push('_');
        }
        follows_lowercase = c.is_lowercase() || c.is_numeric();
        spaced.extend(c.to_lowercase());
    }
    let words = spaced.split(|c: char| !c.is_alphanumeric());
    let words = words.filter(|word| !word.is_empty());
    words.map(str::to_owned).collect()
}

/// Returns the stems of all runs of words within an identifier, since the name of a table may join the
/// words of its model.
fn phrases<'a>(lines: impl Iterator<Item = &'a str>) -> BTreeSet<String> {
    /// Bounds the work for a long constant. No model has a name of more words.
    const WORDS_MAX: usize = 8;
    let mut phrases = BTreeSet::new();
    for words in lines.flat_map(identifiers).map(words) {
        let runs = (1..=WORDS_MAX).flat_map(|length| words.windows(length));
        phrases.extend(runs.map(|run| stem(&run.concat())));
    }
    phrases
}

/// Returns what the singular and the regular plural of a word have in common.
fn stem(word: &str) -> String {
    let stem = word.trim_end_matches(['s', 'e']);
    match stem.strip_suffix('y') {
        Some(start) => format!("{start}i"),
        None => stem.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UPDATE: &str = r#"UPDATE "shop_giftcard" SET "balance" = 1, "owner_id" = 2 WHERE id = 3"#;
    const SELECT: &str = "SELECT count(*) FROM (SELECT 1 FROM categories c WHERE c.slug = $1) s";

    /// The function starts on the last line with `def`, and the call is on the line with `await`.
    fn mention(sql: &str, source: &str) -> Mention {
        let last_with = |word| {
            let lines = (1..).zip(source.lines());
            lines
                .filter(|(_, line)| line.contains(word))
                .last()
                .unwrap()
                .0
        };
        Names::of(sql, Dialect::Postgres).mention(source, last_with("def"), last_with("await"))
    }

    #[test]
    fn a_helper_names_no_table() {
        let source =
            "def other(gift_card, category):\n  pass\ndef save(row, id):\n  await commit()";
        for sql in [UPDATE, SELECT, "COMMIT"] {
            assert_eq!(mention(sql, source), Mention::Nothing, "{sql}");
        }
    }

    #[test]
    fn a_write_is_spelled_out_only_with_one_of_its_columns() {
        let method = |body| format!("class GiftCardStore(\n  Base\n):\n  def f(id):\n    {body}");
        for (body, expected) in [
            ("await commit()", Mention::Table),
            ("await set(balance=0)", Mention::Statement),
            ("await set(\n      owner,\n    )", Mention::Statement),
            ("await commit()\n    return balance", Mention::Table),
        ] {
            assert_eq!(mention(UPDATE, &method(body)), expected, "{body}");
        }
        let insert = "INSERT INTO likes (post_id) VALUES (1) RETURNING id, at";
        assert_eq!(
            mention(insert, "def like(id, at): await f()"),
            Mention::Table
        );
        assert_eq!(
            mention(insert, "def like(postId): await f()"),
            Mention::Statement
        );
    }

    #[test]
    fn a_query_is_spelled_out_by_its_model() {
        assert_eq!(
            mention(SELECT, "def f(): await Category.count()"),
            Mention::Statement
        );
    }

    #[test]
    fn neither_the_package_of_a_table_nor_a_comment_counts() {
        let source = r#"def f(shop, balance):
    """Saves a row,
    such as a gift_card."""
    # A GiftCard has no key yet.
    await g()"#;
        assert_eq!(mention(UPDATE, source), Mention::Nothing);
    }

    #[test]
    fn only_the_override_of_the_model_itself_is_a_helper() {
        let of = |class| {
            format!("class {class}:\n  def save():\n    owner = 1\n    await super().save()")
        };
        assert_eq!(mention(UPDATE, &of("GiftCard(Model)")), Mention::Nothing);
        assert_eq!(
            mention(UPDATE, &of("AbstractGiftCard(models.Model)")),
            Mention::Nothing
        );
        assert_eq!(
            mention(UPDATE, &of("GiftCardForm(ModelForm[BaseModel])")),
            Mention::Statement
        );
    }

    #[test]
    fn a_rust_function_is_found_around_closures_and_nested_functions() {
        let source = "pub async fn outer(\n) {\n    fn inner() {\n        a()\n    }\n    \
                      // fn comment\n    spawn(async {\n        b().await\n    })\n}";
        assert_eq!(rust_function(source, 4), Some(("inner", 3)));
        assert_eq!(rust_function(source, 8), Some(("outer", 1)));
        let source = "fn outer() {\n    fn short() {}\n    if a {\n        b()\n    }\n}";
        assert_eq!(rust_function(source, 4), Some(("outer", 1)));
    }

    #[test]
    fn a_relay_hands_its_parameters_to_a_function_that_it_was_given() {
        let python = |call| format!("def guard(f):\n  def inner(request, *args):\n    {call}");
        let node = |call| format!("function f(query) {{\n  return (req, next) => {{\n    {call}");
        for (source, expected) in [
            (python("return f(*args, user=user)"), true),
            (python("response = f(request)"), true),
            (python("return pay(*args)"), false),
            (python("return request.f(*args)"), false),
            (python("return f(*args).save()"), false),
            (node("await next();"), true),
            (node("await query('SELECT 1', req)"), false),
        ] {
            assert_eq!(is_relay(&source, 3), expected, "{source}");
        }
    }
}
