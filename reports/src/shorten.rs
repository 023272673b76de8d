//! Abbreviates SQL statements for display, keeping the parts that distinguish them: the verb, the
//! table and the predicate. Reports list the full statement separately.

use rowlock_model::client_action::ClientAction;
use rowlock_model::redact::mask;
use rowlock_model::schedule::Statement;

use crate::layout::{truncate, width};

/// Like [`shorten`], but shows only the title of an HTTP request.
pub(crate) fn shorten_statement(statement: &Statement, limit: usize) -> String {
    match statement.action() {
        Some(ClientAction::Receive(request)) => truncate(&mask(&one_line(request)), limit),
        Some(
            ClientAction::Call(_)
            | ClientAction::UseFile(_)
            | ClientAction::Disrupt(_)
            | ClientAction::Release(..),
        ) => truncate(&mask(&one_line(&statement.sql)), limit),
        _ => shorten(&statement.sql, limit),
    }
}

/// Abbreviates `sql` to one line of at most `limit` columns.
///
/// The least informative parts are elided first: CTE and subquery bodies, then `SELECT` and
/// `RETURNING` lists, then `SET` and `VALUES` lists. If that is not enough, the end is truncated.
pub fn shorten(sql: &str, limit: usize) -> String {
    let mut text = mask(&one_line(sql));

    let steps: [fn(&str) -> String; 4] = [
        without_subqueries,
        |t| without_clause(t, &["SELECT", "RETURNING"]),
        |t| without_clause(t, &["VALUES", "SET"]),
        without_parentheses,
    ];
    for step in steps {
        if width(&text) <= limit {
            return text;
        }
        text = step(&text);
    }
    let mut text = truncate(&text, limit);
    if text.ends_with("……") {
        text.pop();
    }
    text
}

/// Like [`shorten`], but keeps the `WHERE` condition of a query if possible, because that
/// identifies the rows that it reads. The joins and the later clauses, such as `ORDER BY`, are
/// elided first. `sql` must be on one line.
pub(crate) fn shorten_to_condition(sql: &str, limit: usize) -> String {
    let short = shorten(sql, limit);
    let sql = &mask(sql);
    let tokens = tokens(sql);
    let is = |token: &Token, words: &[&str]| is_keyword(sql, *token, words);
    if width(sql) <= limit || !tokens.first().is_some_and(|first| is(first, &["SELECT"])) {
        return short;
    }
    let clauses = tokens.iter().enumerate().filter(|(_, t)| is(t, &["WHERE"]));
    let Some((at, clause)) = clauses.min_by_key(|(_, token)| token.depth) else {
        return short;
    };
    let is_outer = |token: &&Token| token.depth == 0;
    if clause.depth > 0 {
        // The condition is in a subquery, as in `SELECT EXISTS (...)` or
        // `SELECT count(*) FROM (...)`.
        let open = tokens[..at].iter().rfind(is_outer);
        let Some((open, close)) = open.zip(tokens[at..].iter().find(is_outer)) else {
            return short;
        };
        let head = shorten(&sql[..open.end], limit / 3);
        let tail = truncate(&sql[close.start..], limit / 6);
        let room = limit.saturating_sub(width(&head) + width(&tail));
        let inner = shorten_to_condition(sql[open.end..close.start].trim(), room);
        return format!("{head}{inner}{tail}");
    }
    let mut later = tokens[at..].iter().filter(is_outer);
    let next = later.find(|token| is(token, &["GROUP", "ORDER", "LIMIT", "FOR"]));
    let end = next.map_or(sql.len(), |token| token.start);
    let condition = without_subqueries(sql[clause.start..end].trim_end());
    if short.contains(&condition) {
        return short;
    }
    let room = limit.saturating_sub(width(&condition) + width("  …"));
    let head = shorten(&sql[..clause.start], room.max(limit / 3));
    let rest = if next.is_some() { " …" } else { "" };
    truncate(&format!("{head} {condition}{rest}"), limit)
}

/// Like [`shorten_to_condition`], but elides the lists of the outer statement before any subquery. In a
/// claim such as `UPDATE job SET … WHERE id = (SELECT …)`, the subquery is the check.
pub(crate) fn shorten_to_subqueries(sql: &str, limit: usize) -> String {
    if width(sql) <= limit || !has_subquery(sql) {
        return shorten_to_condition(sql, limit);
    }
    let sql = mask(sql);
    let short = without_clause(&sql, &["SET", "RETURNING"]);
    // A subquery can also be in one of those lists.
    let queries = |text: &str| {
        keywords(text)
            .iter()
            .filter(|word| *word == "SELECT")
            .count()
    };
    truncate(
        if queries(&short) == queries(&sql) {
            &short
        } else {
            &sql
        },
        limit,
    )
}

/// Replaces the assignments in the `SET` clause of an `UPDATE` with `…`, except those to `columns`.
/// `sql` must be on one line. Returns `None` if the statement assigns to none of `columns`.
pub(crate) fn with_assignments(sql: &str, columns: &[&str]) -> Option<String> {
    let outer = Vec::from_iter(tokens(sql).into_iter().filter(|t| t.depth == 0));
    let text = |token: &Token| &sql[token.start..token.end];
    let list = &outer[outer.iter().position(|t| is_keyword(sql, *t, &["SET"]))? + 1..];
    let ends = ["FROM", "WHERE", "ORDER", "LIMIT", "RETURNING"];
    let list = list.split(|t| is_keyword(sql, *t, &ends)).next()?;
    let mut parts = Vec::new();
    for assignment in list.split(|token| text(token) == ",") {
        let target = assignment
            .split(|token| text(token) == "=")
            .next()?
            .last()?;
        let name = text(target).trim_matches(['"', '`']);
        parts.push(if columns.iter().any(|c| c.eq_ignore_ascii_case(name)) {
            &sql[assignment.first()?.start..assignment.last()?.end]
        } else {
            "…"
        });
    }
    parts.dedup();
    let head = &sql[..list.first()?.start];
    let tail = &sql[list.last()?.end..];
    let tail = without_clause(&without_subqueries(tail), &["RETURNING"]);
    (parts != ["…"]).then(|| format!("{head}{}{tail}", parts.join(", ")))
}

/// Returns whether a statement that is on one line loses nothing important when [`shorten`] fits it
/// into `limit` columns. That is so if it fits already, or if it fits once a plain list of returned
/// columns is elided. A list with a function call or arithmetic is not plain, because that may be
/// the purpose of the statement.
pub(crate) fn is_legible(sql: &str, limit: usize) -> bool {
    let short = without_clause(sql, &["SELECT", "RETURNING"]);
    let operations = |text: &str| text.matches(['(', '+', '-', '*', '/']).count();
    let is_plain = operations(&short) == operations(sql);
    width(sql) <= limit || (!has_subquery(sql) && is_plain && width(&short) <= limit)
}

pub(crate) fn has_subquery(sql: &str) -> bool {
    without_subqueries(sql) != sql
}

/// Returns the unquoted words of a statement in upper case.
pub(crate) fn keywords(sql: &str) -> Vec<String> {
    let sql = one_line(sql);
    let texts = tokens(&sql).into_iter().map(|t| &sql[t.start..t.end]);
    let words = texts.filter(|text| text.bytes().all(is_word));
    words.map(str::to_ascii_uppercase).collect()
}

/// Returns whether a statement uses double quotes for names. On MySQL, double quotes enclose
/// strings by default (MySQL manual, "String Literals"). The function therefore looks for one in a
/// position where a string is impossible: as a table, or before the dot of a qualified name.
fn quotes_names_doubly(sql: &str, tokens: &[Token]) -> bool {
    let is_quoted = |token: Token| sql[token.start..].starts_with('"');
    tokens.windows(2).any(|pair| {
        let precedes_table = is_keyword(sql, pair[0], &["FROM", "INTO", "JOIN", "UPDATE"]);
        // Within parentheses, `FROM` can belong to a function such as `TRIM`.
        (precedes_table && pair[0].depth == 0 && is_quoted(pair[1]))
            || (is_quoted(pair[0]) && is_keyword(sql, pair[1], &["."]))
    })
}

/// Returns whether a statement names more than one table, also in a subquery.
fn has_several_tables(sql: &str, tokens: &[Token]) -> bool {
    const LIST_ENDS: [&str; 6] = ["SET", "VALUES", "WHERE", "GROUP", "ORDER", "RETURNING"];
    let mut tables = 0;
    // The depth of the list of tables that the current token is in.
    let mut list = None;
    for (at, &token) in tokens.iter().enumerate() {
        let is = |words: &[&str]| is_keyword(sql, token, words);
        if is(&["FROM", "INTO", "JOIN", "USING"]) || (at == 0 && is(&["UPDATE"])) {
            tables += 1;
            list = Some(token.depth);
        } else if is(&LIST_ENDS) {
            list = None;
        } else if is(&[","]) && list == Some(token.depth) {
            tables += 1;
        }
    }
    tables > 1
}

/// Removes the quotes that an ORM puts around names. If the statement uses only one table, also
/// removes the quoted table name before each column, so that `"job"."state"` becomes `state`. `sql`
/// must be on one line.
pub(crate) fn without_qualifiers(sql: &str) -> String {
    let sql = &mask(sql);
    let tokens = tokens(sql);
    let keeps_tables = has_several_tables(sql, &tokens);
    let quote = if quotes_names_doubly(sql, &tokens) {
        '"'
    } else {
        '`'
    };
    let mut out = String::new();
    let mut from = 0;
    for token in tokens {
        let text = &sql[token.start..token.end];
        let name = text.strip_prefix(quote).and_then(|t| t.strip_suffix(quote));
        let Some(name) = name.filter(|name| !name.is_empty() && name.bytes().all(is_word)) else {
            continue;
        };
        out.push_str(&sql[from..token.start]);
        from = token.end;
        if !keeps_tables && sql[from..].starts_with('.') {
            from += 1;
        } else {
            out.push_str(name);
        }
    }
    out + &sql[from..]
}

/// Formats `sql` on one line. Collapses whitespace outside quotes, and removes `--` comments and a
/// trailing semicolon.
pub fn one_line(sql: &str) -> String {
    let mut out = String::with_capacity(sql.len());
    let mut quote = None;
    let mut chars = sql
        .trim()
        .trim_end_matches(';')
        .trim_end()
        .chars()
        .peekable();
    while let Some(c) = chars.next() {
        match quote {
            Some(q) => {
                if c == q {
                    quote = None;
                }
                out.push(if c == '\n' { ' ' } else { c });
            }
            None if c == '-' && chars.peek() == Some(&'-') => {
                while chars.next_if(|c| *c != '\n').is_some() {}
            }
            None if c.is_whitespace() => {
                if !out.is_empty() && !out.ends_with(' ') {
                    out.push(' ');
                }
            }
            None => {
                if matches!(c, '\'' | '"' | '`') {
                    quote = Some(c);
                }
                out.push(c);
            }
        }
    }
    out.truncate(out.trim_end().len());
    out
}

/// The byte range and parenthesis depth of a word, quoted string, parenthesis or other character.
#[derive(Clone, Copy, PartialEq)]
struct Token {
    start: usize,
    end: usize,
    depth: usize,
}

/// Splits a line into tokens. A parenthesis has the depth of the text outside it.
fn tokens(text: &str) -> Vec<Token> {
    let bytes = text.as_bytes();
    let mut out = Vec::new();
    let mut i = 0;
    let mut depth = 0;
    while i < bytes.len() {
        let start = i;
        match bytes[i] {
            b' ' => {
                i += 1;
                continue;
            }
            q @ (b'\'' | b'"' | b'`') => {
                i += 1;
                while i < bytes.len() && bytes[i] != q {
                    i += 1;
                }
                i = (i + 1).min(bytes.len());
            }
            b'(' => i += 1,
            b')' => {
                i += 1;
                depth = usize::saturating_sub(depth, 1);
            }
            b if is_word(b) => {
                while i < bytes.len() && is_word(bytes[i]) {
                    i += 1;
                }
            }
            _ => i += 1,
        }
        out.push(Token {
            start,
            end: i,
            depth,
        });
        if bytes[start] == b'(' {
            depth += 1;
        }
    }
    out
}

/// Returns whether a byte is part of a word. Non-ASCII bytes are, so that multibyte characters are
/// never split.
fn is_word(b: u8) -> bool {
    b.is_ascii_alphanumeric() || b == b'_' || b >= 0x80
}

fn is_keyword(text: &str, token: Token, words: &[&str]) -> bool {
    let word = &text[token.start..token.end];
    words.iter().any(|w| w.eq_ignore_ascii_case(word))
}

/// Replaces each byte range with `…`. The ranges must be sorted and disjoint.
fn replace(text: &str, ranges: &[(usize, usize)]) -> String {
    let mut out = String::new();
    let mut from = 0;
    for &(start, end) in ranges {
        // Eliding a short list would save too little space to be worthwhile.
        if end <= start + 5 {
            continue;
        }
        out.push_str(&text[from..start]);
        out.push('…');
        from = end;
    }
    out.push_str(&text[from..]);
    out
}

/// Elides the contents of each top-level pair of parentheses whose first token satisfies `which`.
fn fold_parentheses(text: &str, which: impl Fn(Option<Token>) -> bool) -> String {
    let tokens = tokens(text);
    let mut ranges = Vec::new();
    for (i, open) in tokens.iter().enumerate() {
        if open.depth != 0 || &text[open.start..open.end] != "(" {
            continue;
        }
        let close = tokens[i + 1..]
            .iter()
            .find(|t| t.depth == 0 && &text[t.start..t.end] == ")");
        if let Some(close) = close
            && which(tokens.get(i + 1).copied())
        {
            ranges.push((open.end, close.start));
        }
    }
    replace(text, &ranges)
}

fn without_subqueries(text: &str) -> String {
    const VERBS: [&str; 5] = ["SELECT", "INSERT", "UPDATE", "DELETE", "WITH"];
    fold_parentheses(text, |first| {
        first.is_some_and(|t| is_keyword(text, t, &VERBS))
    })
}

fn without_parentheses(text: &str) -> String {
    fold_parentheses(text, |_| true)
}

/// Elides the text between each keyword in `heads` and the next clause.
fn without_clause(text: &str, heads: &[&str]) -> String {
    const CLAUSES: [&str; 16] = [
        "SELECT",
        "FROM",
        "WHERE",
        "SET",
        "VALUES",
        "RETURNING",
        "ORDER",
        "GROUP",
        "HAVING",
        "LIMIT",
        "FOR",
        "ON",
        "UNION",
        "UPDATE",
        "INSERT",
        "DELETE",
    ];
    let outer: Vec<Token> = tokens(text).into_iter().filter(|t| t.depth == 0).collect();
    let mut ranges = Vec::new();
    for (i, head) in outer.iter().enumerate() {
        if !is_keyword(text, *head, heads) {
            continue;
        }
        // `SET TRANSACTION ..` and `SET lock_timeout ..` are statements, not clauses.
        if i == 0 && is_keyword(text, *head, &["SET"]) {
            continue;
        }
        let Some(first) = outer.get(i + 1) else {
            continue;
        };
        let end = outer[i + 1..]
            .iter()
            .position(|t| is_keyword(text, *t, &CLAUSES))
            .map_or(text.len(), |n| outer[i + n].end);
        if end > first.start {
            ranges.push((first.start, end));
        }
    }
    replace(text, &ranges)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_keeps_its_condition_rather_than_its_joins() {
        let query = "SELECT r.id, r.score, u.name FROM review r JOIN talk t ON (r.talk_id = t.id) \
                     JOIN person u ON (r.user_id = u.id) WHERE (r.talk_id = 1 AND r.user_id = 2) \
                     ORDER BY r.id LIMIT 1";
        assert_eq!(
            shorten_to_condition(query, 90),
            "SELECT … FROM review r JOIN talk t ON (…) JOIN… WHERE (r.talk_id = 1 AND r.user_id = 2) …"
        );
        let count = "SELECT count(*) FROM (SELECT id, name, email, created_at FROM person \
                     WHERE email = $1) AS found";
        assert_eq!(
            shorten_to_condition(count, 80),
            "SELECT count(*) FROM (SELECT … FROM person WHERE email = $1) AS found"
        );
    }

    const CLAIM: &str = "UPDATE job SET state = 'running', owner = $1\n  WHERE id = (SELECT id FROM job \
                         WHERE state = 'ready' ORDER BY id FOR UPDATE SKIP LOCKED LIMIT 1)\n  RETURNING id, payload;";

    #[test]
    fn elides_least_informative_parts_first() {
        assert_eq!(
            shorten(CLAIM, 200),
            "UPDATE job SET state = 'running', owner = $1 WHERE id = (SELECT id FROM job WHERE \
             state = 'ready' ORDER BY id FOR UPDATE SKIP LOCKED LIMIT 1) RETURNING id, payload"
        );
        assert_eq!(
            shorten(CLAIM, 100),
            "UPDATE job SET state = 'running', owner = $1 WHERE id = (…) RETURNING id, payload"
        );
        assert_eq!(
            shorten(CLAIM, 75),
            "UPDATE job SET state = 'running', owner = $1 WHERE id = (…) RETURNING …"
        );
        assert_eq!(
            shorten(CLAIM, 45),
            "UPDATE job SET … WHERE id = (…) RETURNING …"
        );
        assert_eq!(shorten(CLAIM, 20), "UPDATE job SET … WH…");
    }

    #[test]
    fn common_table_expressions_fold_to_their_names() {
        let sql = "WITH room AS MATERIALIZED (SELECT count(*) AS n FROM job), pick AS (SELECT id FROM \
                   job LIMIT 1 FOR UPDATE) UPDATE job SET state = 'picked' FROM pick WHERE job.id = pick.id";
        assert_eq!(
            shorten(sql, 80),
            "WITH room AS MATERIALIZED (…), pick AS (…) UPDATE job SET … FROM pick WHERE job…"
        );
    }

    #[test]
    fn a_string_in_double_quotes_keeps_them() {
        assert_eq!(
            without_qualifiers(r#"UPDATE `job` SET state = "done" WHERE `job`.`state` = "ready""#),
            r#"UPDATE job SET state = "done" WHERE state = "ready""#
        );
        let unquoted = r#"SELECT TRIM("x" FROM "xy") FROM job WHERE state IN ("ready", "it""s")"#;
        assert_eq!(without_qualifiers(unquoted), unquoted);
        assert_eq!(
            without_qualifiers(r#"INSERT INTO "job" ("state") VALUES ('ready')"#),
            "INSERT INTO job (state) VALUES ('ready')"
        );
    }

    #[test]
    fn columns_keep_their_tables_if_there_are_several() {
        for head in [
            r#"UPDATE "a" SET n = 1 FROM "b""#,
            r#"SELECT 1 FROM "a", "b""#,
            r#"DELETE FROM "a" USING "b""#,
        ] {
            let text = without_qualifiers(&format!(r#"{head} WHERE "a"."id" = "b"."id""#));
            assert!(text.ends_with("WHERE a.id = b.id"), "{text}");
        }
    }

    #[test]
    fn only_an_http_request_is_reduced_to_its_title() {
        let request = ClientAction::Receive("POST /orders".into()).to_statement();
        assert_eq!(shorten_statement(&request, 40), "POST /orders");
        let lookalike = Statement::new(request.sql, Vec::new());
        assert_eq!(shorten_statement(&lookalike, 40), "(receive POST /orders)");
    }

    #[test]
    fn quoted_whitespace_and_set_statements_are_kept() {
        assert_eq!(
            one_line("SELECT  'a  -- b' -- gone\n  , 1 ;"),
            "SELECT 'a  -- b' , 1"
        );
        assert_eq!(
            shorten("SET default_transaction_isolation = 'serializable'", 20),
            "SET default_transac…"
        );
        assert_eq!(
            shorten("SELECT a, b, c FROM t WHERE x = 'FROM a ('", 30),
            "SELECT … FROM t WHERE x = 'FR…"
        );
    }

    #[test]
    fn a_claim_keeps_its_subquery_rather_than_its_assignments() {
        assert_eq!(
            shorten_to_subqueries(&one_line(CLAIM), 140),
            "UPDATE job SET … WHERE id = (SELECT id FROM job WHERE state = 'ready' ORDER BY id FOR \
             UPDATE SKIP LOCKED LIMIT 1) RETURNING …"
        );
        let numbering = "UPDATE t SET n = (SELECT max(n) FROM t) WHERE id = 1";
        assert!(shorten_to_subqueries(numbering, 45).contains("(SELECT max(n) FROM t)"));
    }
}
