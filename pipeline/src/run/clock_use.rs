//! Decides from the SQL of a case whether its statements can reach a comparison with the clock.
//!
//! A real server cannot let time pass for SQL steps, so its search proves nothing about such a case.
//! The simulator has rejected the SQL, and only its tokens are available. The analysis therefore errs
//! in one direction: every reading of the clock counts as a comparison, unless it is plainly stored in
//! a column, as in `NEW.updated_at := now()`, and no reachable code compares that column. A variable that
//! is set to `now` counts as a reading wherever it is used.
//!
//! A statement *reaches* the definitions in the setup whose names it contains, and whatever those
//! reach. Triggers, rules, policies and constraints belong to the definition of their table.

mod expressions;

use std::collections::BTreeSet;
use std::ops::Range;

use rowlock_model::Dialect;
use rowlock_model::sql_text::{Token, names_clock, tokens, unquote};
use rowlock_scenarios::expr::Operator;
use rowlock_scenarios::scenario::Process;
use rowlock_scenarios::setup::translate;

use self::expressions::Times;
use super::Case;

/// How deeply strings that contain SQL are read, such as the argument of `EXECUTE` in the body of a
/// function.
const QUOTING_DEPTH_MAX: usize = 4;

/// The keywords that read the clock without parentheses.
const CLOCK_KEYWORDS: [&str; 8] = [
    "current_date",
    "current_time",
    "current_timestamp",
    "localtime",
    "localtimestamp",
    "utc_date",
    "utc_time",
    "utc_timestamp",
];

/// The functions and types that only convert, shift or choose a time. In contrast, `date_trunc` makes
/// a key that changes at a deadline.
const PLAIN_CALLS: [&str; 9] = [
    "cast",
    "coalesce",
    "date_add",
    "datetime",
    "ifnull",
    "make_interval",
    "timestamp",
    "timestamptz",
    "timezone",
];

/// Returns whether a step, a connect script or a property of `case` can reach a comparison with the
/// clock. That is assumed if a program creates the schema, whose definitions are then unknown.
pub(super) fn may_compare_with_clock(case: &Case) -> bool {
    let queries = case.queries().map(|(_, sql)| read(sql, case.database));
    let mut sent = Vec::from_iter(queries);
    for process in &case.processes {
        let times = Times::of_clock(process);
        if times.iter().any(|times| times.is_operand(|_| true)) {
            return true;
        }
        let variables = times.map(|times| times.variables()).unwrap_or_default();
        let code = sql_of(process).map(|sql| read(sql, case.database));
        sent.extend(code.map(|code| bind_to_clock(code, &variables)));
    }
    let setups = Vec::from_iter(case.setup_scripts().map(|setup| &*setup.text));
    case.setup_steps.iter().any(|step| step.program().is_some())
        || reaches_comparison(sent, &setups, &case.processes, case.database)
}

/// Returns the SQL of the steps of a process, of its connect script, and of the queries that follow its events.
fn sql_of(process: &Process) -> impl Iterator<Item = &str> {
    let steps = process.steps().iter().filter_map(|step| step.sql());
    let queries = process.events.iter().flat_map(|event| &event.query);
    let scripts = queries.map(|query| &query.text).chain(&process.connect);
    steps.chain(scripts.map(|it| &it.text)).map(|sql| &**sql)
}

/// Replaces each binding of one of the `variables` with `:now`.
fn bind_to_clock(mut code: Vec<Token>, variables: &[String]) -> Vec<Token> {
    for at in 1..code.len() {
        let is_cast = at > 1 && is_symbol(&code[at - 2], ':');
        let is_binding = is_symbol(&code[at - 1], ':') && !is_cast;
        if is_binding && variables.iter().any(|name| code[at].is(name)) {
            code[at] = Token::Word("now".to_owned());
        }
    }
    code
}

/// Returns whether one of the statements in `sent` can reach a comparison with the clock, in a database
/// that the scripts `setups` have created, or returns a stored time that one of the `processes` compares.
fn reaches_comparison(
    sent: Vec<Vec<Token>>,
    setups: &[&str],
    processes: &[Process],
    dialect: Dialect,
) -> bool {
    let definitions = setups.iter().flat_map(|script| {
        let (translation, ranges) = translate(script, dialect);
        let ranges = ranges.into_iter();
        ranges.filter_map(move |range| Definition::of(&translation.sql[range], dialect))
    });
    let reached = reach(sent, definitions.collect());
    let all = || {
        reached
            .iter()
            .flat_map(|code| code.split(|token| is_symbol(token, ';')))
    };
    let mut stamped: BTreeSet<&str> = BTreeSet::new();
    for statement in all() {
        let stores = stores(statement);
        for at in (0..statement.len()).filter(|at| reads_clock(statement, *at)) {
            match stores.iter().find(|(_, value)| value.contains(&at)) {
                Some((column, value)) if is_plain(&statement[value.clone()]) => {
                    stamped.extend(*column);
                }
                _ => return true,
            }
        }
    }
    for statement in all() {
        let names = aliases(statement, &stamped);
        stamped.extend(names);
    }
    let mut variables = Vec::new();
    for times in processes
        .iter()
        .filter_map(|it| Times::of_columns(it, &stamped))
    {
        if times.is_operand(|operator| !matches!(operator, Operator::Equal | Operator::NotEqual)) {
            return true;
        }
        variables.extend(times.variables());
    }
    stamped.extend(variables.iter().map(String::as_str));
    all().any(|statement| measures(statement, &stamped))
}

/// Returns the names under which a statement returns values of the `columns`, such as `seen` in
/// `SELECT max(beat_at) AS seen`. A later step can compare such a value.
fn aliases<'a>(code: &'a [Token], columns: &BTreeSet<&str>) -> Vec<&'a str> {
    let mut found = Vec::new();
    let starts = (0..code.len()).filter(|at| is_one_of(&code[*at], &["returning", "select"]));
    for item in starts.flat_map(|at| list(code, at + 1)) {
        let item = &code[item];
        let mut names = item.iter().filter_map(Token::name);
        if names.any(|name| columns.contains(name)) {
            found.extend(item.last().and_then(Token::name));
        }
    }
    found
}

fn is_symbol(token: &Token, symbol: char) -> bool {
    *token == Token::Symbol(symbol)
}

fn is_one_of(token: &Token, words: &[&str]) -> bool {
    token.word().is_some_and(|word| words.contains(&word))
}

/// Returns the tokens of some SQL. The strings of a routine and of a `DO` block are read as SQL too,
/// each between two semicolons.
fn read(sql: &str, dialect: Dialect) -> Vec<Token> {
    let mut code = Vec::new();
    append_tokens(sql, dialect, 0, &mut code);
    let is_routine = code.first().is_some_and(|first| first.is("do"))
        || object_kind(&code).is_some_and(|at| is_one_of(&code[at], &["function", "procedure"]))
        || code.first().is_some_and(|first| first.is("prepare"));
    if is_routine {
        code.clear();
        append_tokens(sql, dialect, QUOTING_DEPTH_MAX, &mut code);
    }
    code
}

/// Appends the tokens of `sql` to `code`. Strings are read as SQL up to this `depth`, and their tokens
/// follow the others.
fn append_tokens(sql: &str, dialect: Dialect, depth: usize, code: &mut Vec<Token>) {
    let mut strings = Vec::new();
    for token in tokens(sql, dialect) {
        let Some(first) = token.chars().next().filter(|c| !c.is_whitespace()) else {
            continue;
        };
        let is_single = token.len() == first.len_utf8();
        if first.is_alphanumeric() || matches!(first, '_' | '.') {
            for (at, name) in token.split('.').enumerate() {
                code.extend((at > 0).then_some(Token::Symbol('.')));
                code.extend((!name.is_empty()).then(|| Token::Word(name.to_lowercase())));
            }
        } else if is_single {
            code.push(Token::Symbol(first));
        } else if matches!(first, '"' | '`') {
            code.push(Token::Quoted(unquote(token, first).to_lowercase()));
        } else if first == '\'' {
            let text = unquote(token, first);
            code.push(Token::Text(Some(text.to_lowercase())));
            strings.push(text);
        } else if first == '$' {
            let tag = token[1..].find('$').map_or("", |end| &token[..end + 2]);
            let body = &token[tag.len()..];
            code.push(Token::Text(None));
            strings.push(body.strip_suffix(tag).unwrap_or(body).to_owned());
        } else if let Some(content) = token.strip_prefix("/*!").or(token.strip_prefix("/*M!")) {
            // `mysqldump` writes triggers and views in executable comments, which do not nest.
            let content = content.trim_start_matches(|c: char| c.is_ascii_digit());
            let content = content.trim_end_matches("*/").replace("/*", " ");
            append_tokens(&content, dialect, depth, code);
        }
    }
    for text in strings.iter().filter(|_| depth > 0) {
        code.push(Token::Symbol(';'));
        append_tokens(text, dialect, depth - 1, code);
    }
}

/// Returns the position of the word that says what a `CREATE` or an `ALTER` defines, such as `table`.
fn object_kind(code: &[Token]) -> Option<usize> {
    const KINDS: [&str; 11] = [
        "aggregate",
        "domain",
        "event",
        "function",
        "index",
        "policy",
        "procedure",
        "rule",
        "table",
        "trigger",
        "view",
    ];
    code.first()
        .filter(|first| is_one_of(first, &["alter", "create"]))?;
    let mut head = code.iter().take_while(|token| !is_symbol(token, ';'));
    head.position(|token| is_one_of(token, &KINDS))
}

/// Returns the name with which `code` begins, without its schema.
fn leading_name(code: &[Token]) -> Option<&str> {
    let is_prefix = |token: &&Token| is_one_of(token, &["exists", "if", "not", "only"]);
    let mut rest = &code[code.iter().take_while(is_prefix).count()..];
    while let [_, Token::Symbol('.'), more @ ..] = rest {
        rest = more;
    }
    rest.first()?.name()
}

/// A statement of the setup that defines code which can run later.
struct Definition {
    /// The names through which a statement reaches the code. If there are none, every statement does,
    /// as with a scheduled event or an operator.
    names: Vec<String>,
    code: Vec<Token>,
}

impl Definition {
    /// Returns `None` if `sql` defines nothing, as an `INSERT` does.
    fn of(sql: &str, dialect: Dialect) -> Option<Definition> {
        let code = read(sql, dialect);
        let first = code.first()?;
        let defines = |token: &Token| is_one_of(token, &["alter", "create"]);
        if !(defines(first) || (first.is("do") && code.iter().any(defines))) {
            return None;
        }
        let after = |words: &[&str]| {
            let starts = (0..code.len()).filter(|at| is_one_of(&code[*at], words));
            Vec::from_iter(starts.filter_map(|at| leading_name(&code[at + 1..])))
        };
        let mut names = Vec::new();
        if let Some(at) = object_kind(&code) {
            match code[at].word() {
                Some("event") => {}
                Some("index" | "policy" | "trigger") => names.extend(after(&["on"]).first()),
                Some("rule") => names.extend(after(&["to"]).first()),
                kind => {
                    names.extend(leading_name(&code[at + 1..]));
                    if first.is("alter") {
                        names.extend(after(&["to"]));
                    }
                    // A write to a parent can cascade to this table, or be routed to it.
                    if kind == Some("table") {
                        names.extend(after(&["inherits", "of", "references"]));
                    }
                }
            }
        }
        let names = Vec::from_iter(names.into_iter().map(str::to_owned));
        Some(Definition { names, code })
    }
}

/// Returns the code in `pending`, and that of the `definitions` which it reaches.
fn reach(mut pending: Vec<Vec<Token>>, mut definitions: Vec<Definition>) -> Vec<Vec<Token>> {
    let mut reached = Vec::new();
    while let Some(code) = pending.pop() {
        let names = BTreeSet::from_iter(code.iter().filter_map(Token::name));
        // Dynamic SQL can compute any name.
        let is_dynamic = code
            .windows(2)
            .any(|pair| pair[0].is("execute") && !is_one_of(&pair[1], &["function", "procedure"]));
        let is_reached = |definition: &mut Definition| {
            is_dynamic
                || definition.names.is_empty()
                || definition.names.iter().any(|name| names.contains(&**name))
        };
        let found = definitions.extract_if(.., is_reached);
        pending.extend(found.map(|definition| definition.code));
        reached.push(code);
    }
    reached
}

/// Returns whether the token at position `at` reads the clock.
fn reads_clock(code: &[Token], at: usize) -> bool {
    let is_call = code.get(at + 1).is_some_and(|next| is_symbol(next, '('));
    let is_binding = code[..at].ends_with(&[Token::Symbol(':')]);
    match &code[at] {
        Token::Word(word) => match &**word {
            // This is a type on the databases that have a server.
            "datetime" => false,
            "now" => is_call || is_binding,
            "curtime" | "timeofday" => is_call,
            // With one argument, `age` subtracts it from the current date.
            "age" => is_call && list(code, at + 2).len() == 1,
            word => CLOCK_KEYWORDS.contains(&word) || (is_call && names_clock(word)),
        },
        Token::Text(Some(text)) => ["now", "today", "tomorrow", "yesterday"].contains(&&**text),
        _ => false,
    }
}

/// Returns the positions of the expression that begins at `start`.
fn expression(code: &[Token], start: usize) -> Range<usize> {
    const ENDS: [&str; 12] = [
        "check",
        "constraint",
        "default",
        "from",
        "limit",
        "not",
        "on",
        "order",
        "references",
        "returning",
        "when",
        "where",
    ];
    let mut depth = 0;
    for (at, token) in code.iter().enumerate().skip(start) {
        let closes = is_symbol(token, ')') || token.is("end");
        if depth == 0 && (closes || is_symbol(token, ',') || is_one_of(token, &ENDS)) {
            return start..at;
        }
        depth += i32::from(is_symbol(token, '(') || token.is("case")) - i32::from(closes);
    }
    start.min(code.len())..code.len()
}

/// Returns the positions of the expressions in the comma-separated list that begins at `start`.
fn list(code: &[Token], start: usize) -> Vec<Range<usize>> {
    let next = |last: &Range<usize>| {
        let has_more = code.get(last.end).is_some_and(|it| is_symbol(it, ','));
        has_more.then(|| expression(code, last.end + 1))
    };
    std::iter::successors(Some(expression(code, start)), next).collect()
}

/// A value that a statement stores: the name of its column if that is known, and its positions.
type Store<'a> = (Option<&'a str>, Range<usize>);

/// Returns the store that an assignment such as `a = 1` or `NEW.a := 1` at these positions makes.
fn assignment(code: &[Token], whole: Range<usize>) -> Option<Store<'_>> {
    let equals = whole.clone().find(|at| is_symbol(&code[*at], '='))?;
    let target = &code[whole.start..equals];
    match target.strip_suffix(&[Token::Symbol(':')]).unwrap_or(target) {
        [column] | [_, Token::Symbol('.'), column] => Some((column.name(), equals + 1..whole.end)),
        _ => None,
    }
}

/// Returns the values that a statement stores in columns.
fn stores(code: &[Token]) -> Vec<Store<'_>> {
    let is_table = object_kind(code).is_some_and(|at| is_one_of(&code[at], &["domain", "table"]));
    let mut found = Vec::new();
    let mut is_update = false;
    // The columns of the current `INSERT`, until its values begin.
    let mut inserted: Option<Vec<Option<&str>>> = None;
    for (at, token) in code.iter().enumerate() {
        let follows = |words: &[&str]| at == 0 || is_one_of(&code[at - 1], words);
        let next = code.get(at + 1);
        let assignments = || {
            let items = list(code, at + 1).into_iter();
            items.filter_map(|item| assignment(code, item))
        };
        match token.word() {
            Some("default" | "update") if is_table => {
                found.push((defined_column(&code[..at]), expression(code, at + 1)));
            }
            Some("update") if follows(&["key"]) && at > 0 => found.extend(assignments()),
            Some("update") => is_update = true,
            Some("set") if is_update || next.is_some_and(|next| next.is("new")) => {
                found.extend(assignments());
            }
            Some("new") if follows(&["begin", "else", "loop", "then"]) => {
                found.extend(assignment(code, expression(code, at)));
            }
            Some("into") if follows(&["ignore", "insert", "replace"]) => {
                inserted = Some(Vec::new())
            }
            Some("select") => {
                let columns = inserted.take();
                found.extend(columns.iter().flat_map(|all| row(code, all, at + 1)));
            }
            Some("values") => {
                let columns = inserted.take();
                for tuple in list(code, at + 1) {
                    let start = tuple.start + 1;
                    found.extend(columns.iter().flat_map(|all| row(code, all, start)));
                }
            }
            _ => {
                if let Some(columns) = inserted.as_mut().filter(|_| is_symbol(token, '(')) {
                    let names = list(code, at + 1).into_iter();
                    columns.extend(names.map(|name| leading_name(&code[name])));
                }
            }
        }
    }
    found
}

/// Returns the stores of one row of an `INSERT` into `columns`, whose values begin at `start`.
fn row<'a>(code: &[Token], columns: &[Option<&'a str>], start: usize) -> Vec<Store<'a>> {
    let values = list(code, start).into_iter().enumerate();
    Vec::from_iter(values.map(|(at, value)| (columns.get(at).copied().flatten(), value)))
}

/// Returns the column whose definition is in progress at the end of `code`, which is the beginning of
/// a `CREATE TABLE` or an `ALTER TABLE`.
fn defined_column(code: &[Token]) -> Option<&str> {
    let mut depth = 0;
    let precedes_name = |token: &Token| {
        depth += i32::from(is_symbol(token, ')')) - i32::from(is_symbol(token, '('));
        depth < 0
            || (depth == 0 && is_symbol(token, ','))
            || is_one_of(token, &["add", "alter", "column", "modify"])
    };
    leading_name(&code[code.iter().rposition(precedes_name)? + 1..])
}

/// Returns whether a stored value only passes on the readings of the clock that it contains, possibly
/// shifted by an interval.
fn is_plain(value: &[Token]) -> bool {
    let is_boundary = |token: &Token| is_one_of(token, &["case", "else", "end", "then", "when"]);
    value.split_inclusive(is_boundary).all(|part| {
        let computes = |at: usize| match &part[at] {
            Token::Symbol(symbol) => matches!(symbol, '<' | '=' | '>' | '/' | '%'),
            Token::Word(word) if part.get(at + 1).is_some_and(|next| is_symbol(next, '(')) => {
                !reads_clock(part, at) && !PLAIN_CALLS.contains(&&**word)
            }
            token => is_one_of(token, &["between", "select", "then"]),
        };
        !(0..part.len()).any(|at| reads_clock(part, at)) || !(0..part.len()).any(computes)
    })
}

/// Returns whether a statement orders or subtracts one of the `columns` and another value, as in
/// `leased_until < seen_at`. Sorting by a column and testing it for equality do not count.
fn measures(code: &[Token], columns: &BTreeSet<&str>) -> bool {
    let is_operator = |tokens: &[Token]| {
        tokens.iter().enumerate().any(|(at, token)| match token {
            Token::Symbol('<') => tokens.get(at + 1) != Some(&Token::Symbol('>')),
            Token::Symbol('>') => at == 0 || !matches!(tokens[at - 1], Token::Symbol('<' | '=')),
            token => is_symbol(token, '-') || is_one_of(token, &["between", "timestampdiff"]),
        })
    };
    const BOUNDARIES: [&str; 14] = [
        "and",
        "check",
        "default",
        "else",
        "from",
        "on",
        "or",
        "order",
        "returning",
        "select",
        "set",
        "then",
        "when",
        "where",
    ];
    let is_boundary = |token: &Token| is_symbol(token, ',') || is_one_of(token, &BOUNDARIES);
    code.split(is_boundary).any(|term| {
        let mut names = term.iter().filter_map(Token::name);
        names.any(|name| columns.contains(name)) && is_operator(term)
    })
}

#[cfg(test)]
mod tests {
    use rowlock_scenarios::{Scenario, Source};

    use super::*;

    const TABLE: &str = "CREATE TABLE job (id int, until timestamptz, \
                         created_at timestamptz NOT NULL DEFAULT now())";

    #[track_caller]
    fn check(dialect: Dialect, cases: &[(&str, &str)], expected: bool) {
        for (setup, sql) in cases {
            let sent = vec![read(sql, dialect)];
            let found = reaches_comparison(sent, &[TABLE, *setup], &[], dialect);
            assert_eq!(found, expected, "{setup}; {sql}");
        }
    }

    fn trigger(body: &str) -> String {
        format!(
            "CREATE FUNCTION public.f() RETURNS trigger AS $x$ BEGIN {body}; RETURN NEW; END $x$ \
             LANGUAGE plpgsql; \
             CREATE TRIGGER t BEFORE UPDATE ON public.\"job\" FOR EACH ROW EXECUTE FUNCTION f()"
        )
    }

    const UPDATE: &str = "UPDATE job SET id = 2";

    #[test]
    fn a_comparison_counts_wherever_a_statement_can_reach_it() {
        let due =
            "CREATE FUNCTION due(t timestamptz) RETURNS bool AS 'SELECT t < now()' LANGUAGE sql";
        let view = format!("{due}; CREATE VIEW ready AS SELECT id FROM job WHERE due(until)");
        let renamed = format!("{due}; ALTER FUNCTION due RENAME TO late");
        let cases = [
            ("", "SELECT id FROM job WHERE until < now()"),
            ("", "SELECT id FROM job WHERE until < :now"),
            ("", "SELECT id FROM job WHERE until < 'now'"),
            ("", "SELECT id FROM job WHERE age(until) > '1 day'"),
            ("", "SELECT now()"),
            ("", "UPDATE job SET late = until < CURRENT_TIMESTAMP"),
            ("", "UPDATE job SET id = CASE WHEN due(now()) THEN 1 END"),
            (
                "",
                "INSERT INTO job (until) VALUES (date_trunc('hour', now()))",
            ),
            ("", "DELETE FROM job WHERE until <= created_at"),
            (
                "",
                "SELECT max(created_at) AS seen FROM job; DELETE FROM job WHERE until < :last.seen",
            ),
            (
                "",
                "DO $$ BEGIN DELETE FROM job WHERE until < now(); END $$",
            ),
            (due, "SELECT due(until) FROM job"),
            (due, "DO $$ BEGIN EXECUTE 'SELECT d' || 'ue(NULL)'; END $$"),
            (&view, "SELECT * FROM ready"),
            (&renamed, "SELECT late(until) FROM job"),
            ("CREATE POLICY p ON job USING (until > now())", UPDATE),
            ("ALTER TABLE ONLY job ADD CHECK (until > now())", UPDATE),
            (
                &trigger("IF OLD.until > now() THEN RETURN NULL; END IF"),
                UPDATE,
            ),
            (
                &trigger("IF NEW.until = now() THEN RETURN NULL; END IF"),
                UPDATE,
            ),
            (&trigger("t := clock_timestamp()"), UPDATE),
        ];
        check(Dialect::Postgres, &cases, true);
        let dumped = "/*!50001 CREATE */ /*!50001 VIEW `ready` AS select `id` from `job` \
                      where `until` < now() */";
        let event = "CREATE EVENT reap ON SCHEDULE EVERY 1 SECOND DO DELETE FROM a WHERE b < NOW()";
        let cases = [(dumped, "SELECT * FROM ready"), (event, UPDATE)];
        check(Dialect::MySql, &cases, true);
    }

    #[test]
    fn the_commands_of_a_client_hide_no_definition() {
        let view = "CREATE VIEW ready AS SELECT id FROM job WHERE until < now()";
        let query = "SELECT * FROM ready";
        for (dialect, before, after) in [
            (Dialect::Postgres, "COPY t FROM stdin;\nit's\n\\.", ""),
            (Dialect::Postgres, "\\echo views", ""),
            (Dialect::MySql, "DELIMITER $$", "$$\nDELIMITER ;"),
        ] {
            let setup = format!("{before}\n{view}{after}");
            check(dialect, &[(&setup, query)], true);
        }
    }

    #[test]
    fn a_time_that_is_only_stored_does_not_count() {
        let cases = [
            ("", "SELECT id FROM job WHERE id > 1 ORDER BY created_at"),
            (
                "",
                "UPDATE job SET id = 1, until = now() + interval '1 s' WHERE id < 3",
            ),
            ("", "UPDATE job SET until = CASE WHEN id > 1 THEN now() END"),
            (
                "",
                "INSERT INTO job (id, until) VALUES (1, now()), (2, now())",
            ),
            ("", "INSERT INTO job SELECT id, now() FROM job WHERE id > 1"),
            ("DELETE FROM job WHERE until < now()", UPDATE),
            (
                "CREATE VIEW unused AS SELECT until < now() FROM job",
                UPDATE,
            ),
            (&trigger("NEW.updated_at := now()"), UPDATE),
            (
                &trigger("NEW.\"updatedAt\" = timezone('utc', now())"),
                UPDATE,
            ),
            (
                &trigger("INSERT INTO audit VALUES (NEW.id, CURRENT_TIMESTAMP)"),
                UPDATE,
            ),
        ];
        check(Dialect::Postgres, &cases, false);
        let column = "ALTER TABLE job ADD seen datetime(6) DEFAULT NOW(6) ON UPDATE NOW(6)";
        let stamp = "CREATE TRIGGER t BEFORE UPDATE ON job FOR EACH ROW SET NEW.seen = NOW()";
        check(Dialect::MySql, &[(column, UPDATE), (stamp, UPDATE)], false);
    }

    /// Returns whether a process may compare with the clock if it keeps `now` in the variables `started`
    /// and `copy`, reads a job in the step `look`, and then takes a step with these `keys`.
    fn compares_in_step(keys: &str) -> bool {
        let text = format!(
            r#"
            title = "test"
            databases = ["postgres"]
            setup = "{TABLE}"
            never = [{{ name = "none", sql = "SELECT id FROM job" }}]
            [[process]]
            name = "worker"
            vars = {{ started = "", copy = "", seen = "" }}
            step = [
                {{ name = "look", sql = "SELECT * FROM job", set = {{ copy = "started" }} }},
                {{ name = "begin", sql = "SELECT 1", set = {{ started = "now", seen = "look.created_at" }} }},
                {{ name = "log", sql = "INSERT INTO log (a, b) VALUES (:copy, :seen)" }},
                {{ name = "last", {keys} }},
            ]
            "#
        );
        let scenario = Scenario::parse(Source::new("test.toml", text));
        may_compare_with_clock(&scenario.unwrap_or_else(|error| panic!("{error}")).cases[0])
    }

    #[test]
    fn a_variable_with_the_time_counts_only_where_it_is_compared() {
        for (keys, expected) in [
            ("sql = 'SELECT 1'", false),
            ("sql = 'SELECT 1', when = 'copy is not null'", false),
            ("sql = 'UPDATE job SET until = :copy WHERE id > 0'", false),
            ("sql = 'DELETE FROM job WHERE created_at = :seen'", false),
            ("sql = 'SELECT 1', when = 'look.until < now'", true),
            ("sql = 'SELECT 1', when = 'not look.until < copy'", true),
            ("sql = 'SELECT 1', when = 'look.until < seen'", true),
            ("sql = 'DELETE FROM job WHERE until < :copy'", true),
            ("sql = 'DELETE FROM job WHERE until < :seen'", true),
            (
                "sql = 'UPDATE job SET until = :started', when = \"look.until < '2030-01-01'\"",
                true,
            ),
        ] {
            assert_eq!(compares_in_step(keys), expected, "{keys}");
        }
    }

    #[test]
    fn unfinished_sql_is_read_to_its_end() {
        let cases = [
            "INSERT INTO job (",
            "INSERT INTO job VALUES",
            "DO $a$",
            "UPDATE job SET",
        ];
        check(Dialect::Postgres, &cases.map(|sql| (sql, sql)), false);
    }
}
