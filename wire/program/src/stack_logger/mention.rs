//! Finds out whether the source of a function mentions the tables and columns of a SQL statement.
//!
//! A report should point at the function that decides what the statement does, and not at a generic
//! helper through which it is sent. For example, for `UPDATE gift_card SET balance = 0`, a function
//! that mentions `GiftCard` and `balance` is preferred to a helper `save(row)`.
//!
//! Only names are compared, so the same rules serve every language and ORM. If a name is not
//! recognized, the function looks like a generic helper, and its caller is reported instead.

use std::collections::BTreeSet;

use rowlock_model::Dialect;
use rowlock_model::call_stack::{Mention, StackFrame};
use rowlock_model::sql_text::{Statement, Verb};
use rowlock_oracle::is_session_table;

/// The usual names of a primary key column. The key has to be guessed from its name, because the
/// schema is not available here.
const KEYS: [&str; 3] = ["id", "pk", "uuid"];

/// The verbs with which the name of a getter starts.
const GETTER_VERBS: [&str; 4] = ["get", "find", "fetch", "load"];

/// The names of the tables and columns in a SQL statement, each split into its lowercase [`words`].
/// They are compared with source code, to find the function that is responsible for the statement.
#[derive(Debug, Default)]
pub(super) struct Names {
    tables: Vec<Vec<String>>,
    /// The columns to which the statement gives values.
    written: Vec<Vec<String>>,
    /// The columns in the conditions of a query, other than the primary key.
    searched: Vec<Vec<String>>,
    /// Whether the statement is a query whose condition has exactly one column, which may be the primary key.
    is_lookup: bool,
    /// Whether the statement is a query of a table of the application.
    is_query: bool,
    /// Whether the statement is a query of a web framework's session table.
    pub(super) reads_session: bool,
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
            last.name().map(column_words)
        };
        let sources = (0..tokens.len()).filter(|&at| statement.is(at, &["from"]));
        let sources = sources.filter_map(|at| statement.table_at(at + 1));
        let tables = statement.table().into_iter().chain(sources);
        // A driver reads PostgreSQL's catalog when it connects, within the application's first call.
        let tables = tables.filter(|table| !table.name.starts_with("pg_"));
        self.tables.extend(tables.map(|table| words(&table.name)));
        if statement.verb() == Verb::Select && !self.tables.is_empty() {
            self.is_query = true;
            self.reads_session |= reads_session(statement);
            let is_key = |column: &[String]| KEYS.contains(&&*column.concat());
            self.is_lookup = condition_columns(statement).count() == 1;
            let columns = condition_columns(statement).filter_map(column);
            self.searched
                .extend(columns.filter(|column| !is_key(column)));
        }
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

    /// Returns whether a function mentions the statement's table and columns, only its table, or
    /// neither.
    ///
    /// The function starts on line `first` of `source`, and the call that sends the statement is on
    /// line `line`. Lines are numbered from 1. The names are looked for in the function up to the
    /// end of that call, and in the headers of the blocks around it, such as its class. A constant that
    /// the call uses counts as if its definition stood in the function.
    pub(super) fn mention(&self, source: &str, first: u32, line: u32) -> Mention {
        let lines = Vec::from_iter(source.lines());
        let call = (line as usize).saturating_sub(1).min(lines.len());
        let first = (first as usize).saturating_sub(1).min(call);
        let headers = enclosing_lines(&lines, first);
        let end = call + call_length(&lines[call..]);
        let mut body = without_comments(&lines[first..end]);
        body.extend(text_constants(&lines, &lines[call..end]));
        // If the function runs this query and later calls the method that it overrides, the query
        // is its own addition. That holds even if it names no table, as in a mixin for several
        // models.
        let is_added = self.is_query
            && rest_of_function(&lines, first, end).any(|at| only_calls_super(&lines, at));
        if is_added || self.names_condition(&body) {
            return Mention::Statement;
        }
        let known = phrases(headers.into_iter().chain(body));
        let is_known = |name: &str| known.contains(&stem(name));
        // Naming the table is not enough. Generic helpers such as `save(user)` and
        // `find_user(**fields)` do that too, but their callers choose the columns.
        let columns = if self.written.is_empty() {
            &self.searched
        } else {
            &self.written
        };
        let has_column = columns.iter().any(|column| is_known(&column.concat()));
        // Match only the last word of a table's name. The first words may be the name of its
        // package, as in `shop_order`, which a generic helper may mention too.
        let mut last_words = self.tables.iter().filter_map(|table| table.last());
        let has_table = last_words.any(|word| is_known(word));
        match (has_table, has_column || columns.is_empty()) {
            (true, true) => Mention::Statement,
            (true, false) => Mention::Table,
            (false, _) => Mention::Nothing,
        }
    }

    /// Like [`mention`](Self::mention), for a function of a library. A library often keeps the name
    /// of its table in a setting, so the columns alone suffice.
    pub(super) fn mention_in_library(&self, source: &str, first: u32, line: u32) -> Mention {
        let by_columns = Names {
            searched: [&self.searched[..], &self.written].concat(),
            ..Names::default()
        };
        let mention = self.mention(source, first, line);
        mention.max(by_columns.mention(source, first, line))
    }

    /// Chooses the frame at which to report a query, if no function in `stack` mentions the columns
    /// of its condition. The chosen frame is marked with `Mention::Statement`.
    ///
    /// That is the innermost frame whose function mentions the table. If there is none, all of the
    /// code is generic, as in an admin site. The frame at the index `builder` is then chosen, whose
    /// call [adds the condition](builds_condition).
    pub(super) fn assign_query(&self, stack: &mut [StackFrame], builder: Option<usize>) {
        let innermost = |mention| stack.iter().position(|frame| frame.mention == mention);
        if self.is_query
            && innermost(Mention::Statement).is_none()
            && let Some(at) = innermost(Mention::Table).or(builder)
        {
            stack[at].mention = Mention::Statement;
        }
    }

    /// Attributes a query to the caller of a [getter](Self::is_getter) such as `findById`, instead
    /// of to the getter itself. The caller is the one that acts on the row or on its absence, so
    /// its line is more useful in a report. If the caller is not in `stack`, the query stays with
    /// the getter.
    pub(super) fn skip_getters(&self, stack: &mut [StackFrame]) {
        for caller in 1..stack.len() {
            let frame = &stack[caller - 1];
            if frame.mention == Mention::Statement && self.is_getter(frame, &stack[caller]) {
                stack[caller - 1].mention = Mention::Table;
                stack[caller].mention = Mention::Statement;
            }
        }
    }

    /// Returns whether the function of `frame` only fetches a row by its key, as `get`, `findById`
    /// and `load_user` do. The schema is unknown, so this is assumed if the query's condition has a
    /// single column and the name of the function mentions no other criterion.
    ///
    /// The line of `caller` must also call the function by its name. Otherwise a framework lies
    /// between the two, as between a middleware and the method `get` of a view, and `caller` never
    /// sees the row.
    fn is_getter(&self, frame: &StackFrame, caller: &StackFrame) -> bool {
        let name = frame.function.iter().flat_map(|name| identifiers(name));
        let name = name.last().unwrap_or_default();
        let is_called = names_in_call(caller).contains(&name);
        let name = words(name);
        let Some((verb, rest)) = name.split_first() else {
            return false;
        };
        let is_neutral = |word: &String| {
            let mut table_words = self.tables.iter().flatten();
            ["one", "by", "key"].contains(&word.as_str())
                || KEYS.contains(&word.as_str())
                || table_words.any(|known| stem(known) == stem(word))
        };
        // A call such as `get_or_create` acts on the result itself.
        let mut called = names_in_call(frame).into_iter().flat_map(words);
        let creates = called.any(|word| ["create", "insert", "upsert"].contains(&word.as_str()));
        self.is_lookup
            && is_called
            && GETTER_VERBS.contains(&verb.as_str())
            && rest.iter().all(is_neutral)
            && !creates
    }

    /// Returns whether `code` mentions a column of the query's condition, as
    /// `model.objects.filter(slug__iexact=text)` does for `slug`. Such code decides what the query
    /// checks, even if its caller chooses the table.
    ///
    /// Only a whole [field name](field_names) counts, because columns have common names. For
    /// example, a generic helper that uses `table_name` has nothing to do with a column `name`.
    fn names_condition(&self, code: &[&str]) -> bool {
        let code = code.join("\n");
        let all = field_names(&code).into_iter();
        let public = all.filter(|identifier| !identifier.starts_with('_'));
        let mut names = public.flat_map(|identifier| identifier.split("__"));
        names.any(|name| self.searched.contains(&column_words(name)))
    }
}

/// Returns the lines that define the string constants which `call` uses, such as `NEXT = "SELECT ..."` for
/// `execute(NEXT)`. A constant has a name in capitals. Comments at the ends of the lines are left out.
fn text_constants<'a>(lines: &[&'a str], call: &[&str]) -> Vec<&'a str> {
    let used = Vec::from_iter(
        call.iter()
            .flat_map(|line| identifiers(before_comment(line))),
    );
    let mut found = Vec::new();
    for (at, line) in lines.iter().enumerate() {
        if let Some((name, value)) = constant_definition(line)
            && used.contains(&name)
            && (value.contains(['"', '\'', '`']) || ["", "("].contains(&value.trim()))
        {
            found.extend(definition(&lines[at..]));
        }
    }
    found
}

/// Returns the code of the definition with which `lines` begin. It ends with the first line on which all
/// quotes and brackets are closed, unless that line ends with `=`, `+` or a backslash. A definition that
/// seems to have no end gives only its first line.
fn definition<'a>(lines: &[&'a str]) -> Vec<&'a str> {
    const QUOTES: [&str; 5] = ["\"\"\"", "'''", "\"", "'", "`"];
    let mut code = Vec::new();
    let mut quote = None;
    let mut brackets = 0_usize;
    for line in lines {
        let mut at = 0;
        while let Some(next) = line[at..].chars().next() {
            let (before, rest) = line.split_at(at);
            let mut length = next.len_utf8();
            match (quote, next) {
                (Some(_), '\\') => length += rest[1..].chars().next().map_or(0, char::len_utf8),
                (Some(open), _) if rest.starts_with(open) => {
                    length = str::len(open);
                    quote = None;
                }
                (Some(_), _) => {}
                (None, _) if rest.starts_with("//") => break,
                // In Rust, a raw string has this sign next to its quotes.
                (None, '#') if before.is_empty() || before.ends_with([' ', '\t']) => break,
                // A lifetime in Rust
                (None, '\'') if before.ends_with('&') => {}
                (None, '(' | '[' | '{') => brackets += 1,
                (None, ')' | ']' | '}') => brackets = brackets.saturating_sub(1),
                (None, _) => {
                    quote = QUOTES.into_iter().find(|open| rest.starts_with(open));
                    length = quote.map_or(length, str::len);
                }
            }
            at += length;
        }
        let text = line[..at].trim();
        code.push(text);
        if quote.is_none() && brackets == 0 && !text.ends_with(['=', '+', '\\']) {
            return code;
        }
    }
    code.truncate(1);
    code
}

/// Returns the name and the rest of a line such as `NEXT = ...` or `const NEXT: &str = ...`.
fn constant_definition(line: &str) -> Option<(&str, &str)> {
    let (target, value) = line.split_once('=')?;
    let mut words = target.split(':').next()?.split_whitespace();
    let name = words.next_back()?;
    let is_constant = name.starts_with(|c: char| c.is_ascii_uppercase() || c == '_')
        && name
            .chars()
            .all(|c| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_');
    // A line of SQL such as `WHERE ID = 1` defines nothing.
    let has_only_keywords = words.all(|word| ["const", "static", "export", "pub"].contains(&word));
    (is_constant && has_only_keywords).then_some((name, value))
}

/// Returns the identifiers with which some code can name a column: a keyword argument (`f(slug=a)`), a key
/// (`{ slug: a }` or `{ slug }`), an attribute (`model.slug`) or a word in a string. The name of a variable or
/// a parameter is not among them.
fn field_names(code: &str) -> Vec<&str> {
    let mut names = Vec::new();
    // Each open bracket, and whether it starts the parameters of a Python function.
    let mut brackets = Vec::new();
    let mut quote = None;
    let mut at = 0;
    while let Some(next) = code[at..].chars().next() {
        let (before, rest) = code.split_at(at);
        let after = rest.trim_start_matches(|c: char| c.is_alphanumeric() || c == '_');
        let name = &rest[..rest.len() - after.len()];
        at += name.len().max(next.len_utf8());
        match (quote, next) {
            // A name after a brace is a variable that the string interpolates.
            (Some(_), _) if !name.is_empty() && !before.ends_with('{') => names.push(name),
            (Some(_), '\\') => at += code[at..].chars().next().map_or(0, char::len_utf8),
            (Some(open), _) => quote = (open != next).then_some(open),
            // A lifetime in Rust
            (None, '\'') if before.ends_with(['&', '<']) => {}
            (None, '"' | '\'' | '`') => quote = Some(next),
            (None, '(' | '[' | '{') => {
                brackets.push((next, before.split_whitespace().nth_back(1) == Some("def")));
            }
            (None, ')' | ']' | '}') => brackets.truncate(brackets.len().saturating_sub(1)),
            (None, _) if name.is_empty() => {}
            (None, _) => {
                let is_attribute =
                    (before.ends_with('.') && !before.ends_with("..")) || before.ends_with("::");
                let is_label = match brackets.last() {
                    Some(('(', false)) => after
                        .strip_prefix('=')
                        .is_some_and(|value| !value.starts_with(['=', '>'])),
                    Some(('{', _)) => after.trim_start().starts_with([':', ',', '}']),
                    _ => false,
                };
                if is_attribute || (is_label && before.trim_end().ends_with(['(', '{', ','])) {
                    names.push(name);
                }
            }
        }
    }
    names
}

/// Returns the [`words`] of a column's name without a final `id`, because code that uses an ORM
/// refers to the foreign key `owner_id` as `owner`.
fn column_words(name: &str) -> Vec<String> {
    let mut words = words(name);
    if words.len() > 1 {
        words.pop_if(|word| word == "id");
    }
    words
}

/// Returns the positions of the columns in the `WHERE` clauses of a query. A column is a name that is
/// qualified, or that stands before a comparison, possibly as the argument of a function.
fn condition_columns<'a>(query: &'a Statement<'_>) -> impl Iterator<Item = usize> + 'a {
    let count = query.tokens().len();
    let starts = (0..count).filter(|&at| query.is(at, &["where"]));
    let positions =
        starts.flat_map(|at| at + 1..query.clause_end(at, &["group", "order", "union"]));
    positions.filter(move |&at| {
        let name = query.tokens()[at].name();
        let is_name = name.is_some_and(|name| name.starts_with(char::is_alphabetic));
        let is_type = query.is_symbol(at - 1, ':');
        let next = (at + 1..count).find(|&next| !query.is_symbol(next, ')'));
        let is_compared = next.is_some_and(|next| {
            "=<>!".chars().any(|symbol| query.is_symbol(next, symbol))
                || query.is(next, &["is", "in", "like", "ilike", "between"])
        });
        is_name
            && !is_type
            && !query.is(at, &["not"])
            && (is_compared || query.is_symbol(at - 1, '.'))
    })
}

/// Returns whether a query selects the columns of a web framework's session table.
fn reads_session(query: &Statement<'_>) -> bool {
    let (Some(table), Some(end)) = (query.table(), query.table_position()) else {
        return false;
    };
    let items = query.list(1).into_iter().filter(|item| item.start < end);
    let columns = items.filter_map(|item| query.tokens()[query.name_end(item.start) - 1].name());
    is_session_table(&table.name, columns)
}

/// Returns whether the call on `line`, which is numbered from 1, only passes control on: to the method of a
/// base class, to a function that a decorator or a middleware has been given, or from an adapter to its driver.
/// Such a line does not decide which statements are sent, whatever tables its function names for its own purposes.
pub(super) fn is_relay(source: &str, line: u32) -> bool {
    let lines = Vec::from_iter(source.lines());
    let at = (line as usize).saturating_sub(1).min(lines.len());
    only_calls_super(&lines, at) || only_calls_parameter(&lines, at) || forwards_query(&lines, at)
}

/// Returns whether the lines from `start` to `end` call the method with which ORMs add a condition to a
/// query. Lines are numbered from 1.
pub(super) fn builds_condition(source: &str, start: u32, end: u32) -> bool {
    let lines = (1..=end).zip(source.lines()).filter(|(at, _)| *at >= start);
    let mut names = lines.flat_map(|(_, line)| identifiers(before_comment(line)));
    names.any(|name| ["filter", "filter_by", "where"].contains(&name))
}

/// Returns the line on which a reader would look for the call that a runtime reports on `line`, in the
/// function that starts on line `first`. Lines are numbered from 1.
///
/// For a chain of methods over several lines, a runtime reports the last link, such as `.first()`. For a
/// query that an `async` function returns without awaiting it, Node.js reports the head of the function.
pub(super) fn start_of_call(source: &str, first: u32, line: u32) -> u32 {
    let lines = Vec::from_iter(source.lines());
    let mut at = (line as usize).saturating_sub(1);
    let Some(text) = lines.get(at).filter(|_| line > 0).map(|text| text.trim()) else {
        return line;
    };
    if line == first && identifiers(text).any(|word| word == "async") && text.ends_with('{') {
        let returns = |at: &usize| identifiers(lines[*at]).next() == Some("return");
        if let [only] = Vec::from_iter(rest_of_function(&lines, at, at + 1).filter(returns))[..] {
            return only as u32 + 1;
        }
    }
    let is_link = |at: usize| {
        let text = lines[at].trim_start();
        text.starts_with('.') && !text.starts_with("...")
    };
    // The number of brackets that are closed before the call, and opened above the current line.
    let rest = text.trim_start_matches([')', ']', '}']);
    // In `} else await run()`, the brace ends an earlier block, and is no part of the call.
    let ends_block = text.starts_with('}') && rest.trim_start().starts_with(char::is_alphabetic);
    let mut unopened = if ends_block {
        0
    } else {
        text.len() - rest.len()
    };
    while unopened > 0 || is_link(at) {
        let is_code = |at: &usize| !without_comments(&lines[*at..=*at]).concat().is_empty();
        let Some(previous) = ((first as usize).saturating_sub(1)..at).rfind(is_code) else {
            return line;
        };
        at = previous;
        unopened += lines[at].matches([')', ']', '}']).count();
        unopened = unopened.saturating_sub(lines[at].matches(['(', '[', '{']).count());
    }
    at as u32 + 1
}

/// Returns the indexes from `from` to the end of the function that starts at the index `first`.
fn rest_of_function(lines: &[&str], first: usize, from: usize) -> impl Iterator<Item = usize> {
    (from..lines.len()).take_while(move |&at| {
        lines[at].trim().is_empty() || indentation(lines[at]) > indentation(lines[first])
    })
}

/// Returns the code of the call that starts on the line with this index, on one line.
fn call_at(lines: &[&str], at: usize) -> String {
    without_comments(&lines[at..at + call_length(&lines[at..])]).join(" ")
}

/// Returns whether a line only calls the method that its function overrides, as `super().post(request)` does
/// in `post`. A further call, in an argument or on the result, could send a statement of its own.
fn only_calls_super(lines: &[&str], at: usize) -> bool {
    let call = call_at(lines, at);
    let callees = Vec::from_iter(call.split('('));
    let names_super = |text: &str| identifiers(text).any(|word| word == "super");
    let callee = match callees[..] {
        // JavaScript
        [callee, _] if names_super(callee) && callee.contains("super.") => callee,
        // Python, in which `super` is a call too
        [base, callee, _] if identifiers(base).last() == Some("super") => callee,
        _ => return false,
    };
    let method = identifiers(callee).last();
    let headers = enclosing_lines(lines, at).into_iter();
    let heads = headers.filter_map(|header| Some(header.split_once('(')?.0));
    heads.flat_map(identifiers).any(|name| Some(name) == method)
}

/// Returns whether a line only hands parameters on to a function that is itself a parameter.
fn only_calls_parameter(lines: &[&str], at: usize) -> bool {
    let call = call_at(lines, at);
    let Some((before, rest)) = call.split_once('(') else {
        return false;
    };
    let Some((arguments, after)) = rest.rsplit_once(')') else {
        return false;
    };
    let opens_function = |header: &&str| {
        header.contains("=>") || identifiers(header).any(|word| ["def", "function"].contains(&word))
    };
    let headers = enclosing_lines(lines, at).into_iter();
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

/// Returns whether a line of Go hands on the query and the arguments with which the parameters of its function
/// end, as `tx.Exec(ctx, query, args...)` does in `func exec(ctx context.Context, query string, args ...any)`.
fn forwards_query(lines: &[&str], at: usize) -> bool {
    let forwarded = |header: &str| {
        let (parameters, _) = header.strip_prefix("func ")?.split_once(" ...")?;
        let (start, arguments) = parameters.rsplit_once(" string, ")?;
        Some(format!("{}, {arguments}...)", identifiers(start).last()?))
    };
    let end = enclosing_lines(lines, at).pop().and_then(forwarded);
    let call = call_at(lines, at);
    end.and_then(|end| call.split_once(&end))
        .is_some_and(|(before, _)| before.ends_with('(') || before.ends_with(", "))
}

/// Returns the name and the first line of the Rust function around `line`. Lines are numbered from 1.
///
/// The debug information may not have the name, because the body of an `async fn` is a closure.
pub(super) fn rust_function(source: &str, line: u32) -> Option<(&str, u32)> {
    let lines = Vec::from_iter(source.lines().take(line as usize));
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

fn indentation(line: &str) -> usize {
    line.len() - line.trim_start().len()
}

/// Returns the lines that open the blocks around a line, such as that of its class, innermost first.
fn enclosing_lines<'a>(lines: &[&'a str], at: usize) -> Vec<&'a str> {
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

/// Like [`call_length`], but includes the methods that are chained to the call on the following lines.
pub(super) fn chain_length(lines: &[&str]) -> usize {
    let is_link = |line: &&str| line.trim_start().starts_with('.');
    let mut end = call_length(lines);
    while lines.get(end).is_some_and(is_link) {
        end += call_length(&lines[end..]);
    }
    end
}

/// Returns the identifiers in the call at which a frame waits, as far as its excerpt reaches. The call includes
/// the methods that are chained to it on the following lines.
fn names_in_call(frame: &StackFrame) -> Vec<&str> {
    let later = frame.excerpt.iter().filter(|(at, _)| *at >= frame.line);
    let lines = Vec::from_iter(later.map(|(_, text)| before_comment(text)));
    lines[..chain_length(&lines)]
        .iter()
        .flat_map(|line| identifiers(line))
        .collect()
}

/// Returns a line without the comment at its end.
fn before_comment(line: &str) -> &str {
    let starts = [" # ", " // "]
        .into_iter()
        .filter_map(|mark| line.find(mark));
    line[..starts.min().unwrap_or(line.len())].trim_end()
}

/// Leaves out comments and docstrings, where a helper may name a table as an example.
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
            code.push(before_comment(line));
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

/// Returns the stem of every sequence of adjacent words within each identifier in `lines`, with the
/// words joined. For example, `GiftCardStore` gives `gift`, `card` and `giftcard`, among others.
/// The name of a table may join the words of its model in that way, as in `shop_giftcard`.
fn phrases<'a>(lines: impl Iterator<Item = &'a str>) -> BTreeSet<String> {
    /// The maximum number of words in a phrase. It limits the work for a very long identifier, and
    /// is enough for the name of any ORM model.
    const WORDS_MAX: usize = 8;
    let mut phrases = BTreeSet::new();
    for words in lines.flat_map(identifiers).map(words) {
        let runs = (1..=WORDS_MAX).flat_map(|length| words.windows(length));
        phrases.extend(runs.map(|run| stem(&run.concat())));
    }
    phrases
}

/// Returns a stem that is the same for the singular and the regular plural of a word, such as
/// `categori` for `category` and `categories`.
fn stem(word: &str) -> String {
    let stem = word.trim_end_matches(['s', 'e']);
    match stem.strip_suffix('y') {
        Some(start) => format!("{start}i"),
        None => stem.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use rowlock_scenarios::source::source_frame;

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

    /// Returns the frame of a function that consists of one call, which sends `sql`.
    fn frame(sql: &str, function: &str, call: &str) -> StackFrame {
        let source = format!("def {function}(): await {call}");
        StackFrame {
            mention: mention(sql, &source),
            ..source_frame(String::new(), &source, 1, Some(function.to_owned())).unwrap()
        }
    }

    #[test]
    fn a_getter_by_key_leaves_its_query_to_its_caller() {
        for (condition, function, call, holder) in [
            ("name = $1", "get", "db.where({ name })", 1),
            ("t.id = $1", "findTeamById", "Team.find(id)", 1),
            ("name = $1", "get_by_name", "Team.get(name=a)", 0),
            ("name = $1", "require_unique", "Team.get(name=a)", 0),
            ("name = $1", "get_team", "Team.get_or_create(name=a)", 0),
            (
                "name = $1",
                "get",
                "Team.where(name=a)\n.firstOrCreate()",
                0,
            ),
            ("name = $1", "load_team", "Team.get(name=a)", 0),
            ("id = $1 AND size < 5", "get", "Team.get(size__lt=5)", 0),
        ] {
            let sql = format!("SELECT * FROM teams t WHERE {condition}");
            let names = Names::of(&sql, Dialect::Postgres);
            // Only a framework calls `load_team`.
            let outer = format!("{}()", function.replace("load_team", "get_response"));
            let mut stack = [frame(&sql, function, call), frame(&sql, "view", &outer)];
            names.skip_getters(&mut stack[..1]);
            assert_eq!(stack[0].mention, Mention::Statement);
            names.skip_getters(&mut stack);
            let found = stack.iter().position(|at| at.mention == Mention::Statement);
            assert_eq!(found, Some(holder), "{function}: {call}");
        }
    }

    #[test]
    fn a_call_mentions_what_its_constant_does() {
        let names = Names::of("SELECT * FROM job WHERE lane = 1", Dialect::MySql);
        for constants in [
            "NEXT = \"\"\"SELECT *\nFROM job WHERE lane = 1\"\"\"\nPING = 'SELECT 1'",
            "const PING = 'SELECT 1';\nconst NEXT =\n  'SELECT * FROM job WHERE lane = 1';",
        ] {
            let source = format!("{constants}\n\ndef work(db):\n  db.run(PING)\n  db.run(NEXT)");
            assert_eq!(names.mention(&source, 5, 6), Mention::Nothing, "{source}");
            assert_eq!(names.mention(&source, 5, 7), Mention::Statement, "{source}");
        }
    }

    #[test]
    fn a_definition_ends_where_its_quotes_and_brackets_close() {
        for expected in [
            "PING = 'SELECT (1'",
            "NEXT = \"\"\"SELECT \"id\"\n\nFROM job\"\"\"",
            "NEXT = (\n'SELECT 1 '\n'FROM job'\n)",
            "const NEXT =\n`SELECT 1 ` +\n'FROM job';",
            "const NEXT: &'static str = \"SELECT '\\\"'\nFROM job\";",
        ] {
            let source = format!("{expected}  # it's no job\n# the table job\njob = load('job')");
            let lines = Vec::from_iter(source.lines());
            assert_eq!(definition(&lines).join("\n"), expected);
        }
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
    fn no_function_spells_out_a_query_of_the_catalog() {
        let sql = "SELECT oid FROM pg_type WHERE name = $1";
        assert_eq!(
            mention(sql, "def f(name): await type(row).get()"),
            Mention::Nothing
        );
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
    fn a_query_belongs_to_the_function_that_says_most_about_its_condition() {
        let holder = |calls: [&str; 2]| {
            let mut stack = calls.map(|call| frame(SELECT, "f", call));
            let builder = calls.iter().position(|call| builds_condition(call, 1, 1));
            Names::of(SELECT, Dialect::Postgres).assign_query(&mut stack, builder);
            stack
                .iter()
                .position(|frame| frame.mention == Mention::Statement)
        };
        assert_eq!(holder(["Category.count()", "count_categories()"]), Some(0));
        assert_eq!(holder(["Category.count(**by)", "count(slug=a)"]), Some(1));
        assert_eq!(holder(["rows.filter(a == b)", "count(Category)"]), Some(1));
        assert_eq!(holder(["rows.filter(a == b)", "form.validate()"]), Some(0));
        assert_eq!(holder(["run(query)", "form.validate()"]), None);
    }

    #[test]
    fn a_call_over_several_lines_starts_at_the_head_of_its_chain() {
        let source = "async add(row) {
            log(row)
            return db('cards')
                // A comment
                .insert({
                    rank: await count(),
                }).onConflict()
                .then(() => audit())\n}";
        let starts = [1, 2, 5, 6, 7, 8].map(|line| start_of_call(source, 1, line));
        assert_eq!(starts, [3, 2, 3, 6, 3, 3]);
        assert_eq!(start_of_call(source, 8, 8), 8);
    }

    #[test]
    fn a_call_in_an_else_does_not_start_at_its_if() {
        let source = "start()\nif (isSetup) {\n  create()\n} else await work()";
        assert_eq!(start_of_call(source, 1, 4), 4);
    }

    #[test]
    fn neither_the_package_of_a_table_nor_a_comment_counts() {
        let source = r#"def f(shop, balance):
    """Saves a row,
    such as a gift_card."""
    # A GiftCard has no key yet.
    await g()  # rowlock: ignore[check-then-update] one GiftCard for each user"#;
        assert_eq!(mention(UPDATE, source), Mention::Nothing);
    }

    #[test]
    fn a_line_that_only_calls_the_base_class_is_a_relay() {
        for (line, expected) in [
            ("super().save(*args, **kwargs)  # (always)", true),
            ("response = super(View, self).save(\n  request,\n)", true),
            ("return await super.save(options);", true),
            ("return super().get_queryset().exists()", false),
            ("super().save(rank=cards.count())", false),
            ("super.save(await count())", false),
            ("superuser.save()", false),
            ("super().delete()", false),
            ("card.save()  # not super().save()", false),
        ] {
            let source = format!("def save(self):\n  {line}");
            assert_eq!(is_relay(&source, 2), expected, "{line}");
        }
    }

    #[test]
    fn an_override_holds_the_query_that_it_adds() {
        let start = "def save():\n  rank = await type(self).objects.count()\n\n";
        let of = |rest| mention(SELECT, &format!("{start}{rest}"));
        assert_eq!(of("  super().save()"), Mention::Statement);
        assert_eq!(of("class Other:\n  super().save()"), Mention::Nothing);
    }

    #[test]
    fn a_query_is_spelled_out_by_a_column_of_its_condition_other_than_the_key() {
        for (condition, code, is_spelled_out) in [
            ("UPPER(t.slug::text) = UPPER('a')", "slug__iexact=a", true),
            ("lower(email) = $1", "model.email == a", true),
            ("t.owner_id = 1 AND t.id <> 2", "{ ownerId }", true),
            ("t.name = 'a'", "{ where: { name: a } }", true),
            ("t.name = 'a'", "'lower(name) = ?', a", true),
            (
                "t.name = 'a'",
                "'a', name, name==a, {a: name}, f'{name}'",
                false,
            ),
            ("t.id = 1 ORDER BY t.rank", "id=1, rank=2", false),
            ("t.name = 'a'", "table_name=a, model.__name__", false),
            (
                "t.slug::text NOT IN ('a') AND 1 = 1",
                "'not text, 1'",
                false,
            ),
        ] {
            let sql = format!("SELECT 1 FROM teams t WHERE {condition}");
            let found = mention(
                &sql,
                &format!("def f(model, name=None): await model.find({code})"),
            );
            assert_eq!(found == Mention::Statement, is_spelled_out, "{condition}");
        }
    }

    #[test]
    fn a_session_table_is_known_by_its_name_and_its_columns() {
        for (sql, expected) in [
            (
                "SELECT s.session_key, s.session_data FROM django_session s",
                true,
            ),
            ("SELECT sess FROM \"session\" WHERE sid = $1", true),
            ("SELECT id, data, speaker FROM sessions", false),
            ("SELECT * FROM sessions", false),
        ] {
            assert_eq!(
                Names::of(sql, Dialect::Postgres).reads_session,
                expected,
                "{sql}"
            );
        }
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
    fn an_adapter_in_go_is_a_relay_unless_it_builds_the_query() {
        for (call, expected) in [
            ("return &row{t.tx.QueryRow(ctx, query, args...)}", true),
            ("rows, err := t.tx.Query(query, args...)", true),
            ("t.tx.Query(ctx, prefix + query, args...)", false),
            ("t.tx.Query(ctx, subquery, args...)", false),
            ("t.tx.Exec(ctx, lock)", false),
        ] {
            let source = format!("func (t *T) Get(ctx C, query string, args ...any) {{\n\t{call}");
            assert_eq!(is_relay(&source, 2), expected, "{call}");
        }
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
