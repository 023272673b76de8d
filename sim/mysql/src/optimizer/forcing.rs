//! Builds the SQL that makes a real server use an alternative plan.

use rowlock_model::Dialect;
use rowlock_sql_mysql_sqlite::exec::storage::{Purpose, SourcePlan};
use rowlock_sql_mysql_sqlite::parse::lex::{Token, TokenKind, tokenize};
use rowlock_sql_mysql_sqlite::plan::query::{HintKind, RangeEntry};

use super::alternatives::{Execution, Hint, Variation};
use super::index_merge::Merge;
use super::join_order;
use super::registry::Forcing;
use crate::flavor::Server;
use crate::storage::store::Store;

/// Returns what forces a variation of a source in the current request, if anything can.
pub(super) fn forcing(
    store: &Store,
    plan: &SourcePlan<'_>,
    execution: Execution,
    variation: &Variation,
) -> Option<Forcing> {
    if variation.constraints.subquery_first == Some(false) {
        return Some(Forcing::SwitchOff(&["semijoin", "materialization"]));
    }
    let entry = &plan.source.range[variation.entry];
    // A second `USE INDEX` or `FORCE INDEX` would add to the first instead of replacing it.
    let is_hinted = entry.hints.iter().any(|hint| hint.kind != HintKind::Ignore);
    let (_, sql) = store.plans.current()?;
    let dialect = store.flavor.dialect();
    if execution.is_indirect
        || is_hinted
        || (!entry.hints.is_empty() && has_hint_comment(sql, &tokenize(sql, dialect).0))
    {
        return None;
    }
    if let Some((_, merge)) = &variation.constraints.merge {
        return force_merge(store, plan, sql, merge);
    }
    let index = match variation.hint {
        Hint::Index(index) => {
            let layout = join_order::standalone(store, plan, variation.entry)?.layout;
            Some(quoted(&layout.indexes[index].name))
        }
        Hint::None | Hint::NoIndex => None,
    };
    let table_hint = match (&index, variation.hint) {
        (Some(index), _) => format!(" FORCE INDEX ({index})"),
        (None, Hint::NoIndex) => " USE INDEX ()".to_owned(),
        (None, _) => String::new(),
    };
    if let Some(first) = variation.constraints.first {
        return straight_join(sql, dialect, &plan.source.range, first, &table_hint);
    }
    let alias = quoted(&entry.alias);
    let index_hint = match &index {
        Some(index) => format!("INDEX({alias} {index})"),
        None => format!("NO_INDEX({alias})"),
    };
    let end = entry.end?;
    match (
        store.flavor.server,
        variation.constraints.subquery_first,
        plan.purposes,
    ) {
        (Server::MySql, Some(_), _) => {
            hint_comment(sql, plan, &format!("JOIN_SUFFIX({alias}) {index_hint}"))
        }
        // Only MariaDB 11.8 accepts an index hint in a single-table `DELETE`.
        (Server::MySql, _, [Purpose::Delete]) => hint_comment(sql, plan, &index_hint),
        (Server::MariaDb1011, _, [Purpose::Delete]) | (_, Some(_), _) => None,
        _ => Some(Forcing::Edit(end, end, table_hint)),
    }
}

/// Returns what forces an index merge on the only table of a source. No hint fixes the order of the
/// indexes in an intersection, and MariaDB has no hint for a merge.
fn force_merge(store: &Store, plan: &SourcePlan<'_>, sql: &str, merge: &Merge) -> Option<Forcing> {
    let [entry] = &plan.source.range[..] else {
        return None;
    };
    if matches!(merge, Merge::Intersection { first: Some(_), .. }) {
        return None;
    }
    let chooser = join_order::standalone(store, plan, 0)?;
    let merged = chooser.merge_access(merge)?.merge_indexes;
    let indexes = chooser.layout.indexes.iter();
    let indexes = indexes.filter(|index| merged.contains(&index.declared));
    let names: Vec<String> = indexes.map(|index| quoted(&index.name)).collect();
    let names = names.join(", ");
    if store.flavor.server == Server::MySql {
        // In spite of the hint, a query with a `LIMIT` can scan an index instead of using a union.
        if *merge == Merge::Union && chooser.reads && plan.limit.is_some() {
            return None;
        }
        let alias = quoted(&entry.alias);
        return hint_comment(sql, plan, &format!("INDEX_MERGE({alias} {names})"));
    }
    // `FORCE INDEX` leads to a union if none of its indexes is of any use alone.
    let is_merged = |index: usize| merged.contains(&chooser.layout.indexes[index].declared);
    let leaves_union = *merge == Merge::Union
        && !chooser.wants_order
        && !chooser.has_covering_index()
        && !chooser
            .candidates()
            .iter()
            .any(|path| is_merged(path.index))
        && plan.purposes != [Purpose::Delete];
    let end = entry.end.filter(|_| leaves_union)?;
    Some(Forcing::Edit(end, end, format!(" FORCE INDEX ({names})")))
}

/// Adds optimizer hints to the outermost query block of a MySQL request with a single statement.
fn hint_comment(sql: &str, plan: &SourcePlan<'_>, hints: &str) -> Option<Forcing> {
    let keyword = match plan.purposes.first()? {
        Purpose::Read => "SELECT",
        Purpose::Update => "UPDATE",
        Purpose::Delete => "DELETE",
    };
    let start = sql.len() - sql.trim_start().len();
    let end = start + keyword.len();
    let (tokens, _) = tokenize(sql, Dialect::MySql);
    let is_outermost = plan.read_context.depth == 0
        && sql.get(start..end)?.eq_ignore_ascii_case(keyword)
        && within(&tokens, 0, plan.source.range[0].position)
            .iter()
            .all(|token| token.kind != TokenKind::Symbol(";"));
    // The server reads only the first hint comment of a query block.
    (is_outermost && !has_hint_comment(sql, &tokens))
        .then(|| Forcing::Edit(end, end, format!(" /*+ {hints} */")))
}

/// Rewrites a join of two entries as a `STRAIGHT_JOIN` that starts with `first`. The other entry
/// gets `inner_hint`. An index hint alone does not fix the order on small tables.
fn straight_join(
    sql: &str,
    dialect: Dialect,
    range: &[RangeEntry],
    first: usize,
    inner_hint: &str,
) -> Option<Forcing> {
    let [left, right] = range else {
        return None;
    };
    let start = left.position;
    let end = right.end?;
    let texts = [sql.get(start..left.end?)?, sql.get(right.position..end)?];
    let operator = sql.get(left.end?..right.position)?.to_ascii_uppercase();
    let words: Vec<&str> = operator.split_whitespace().collect();
    let (tokens, _) = tokenize(sql, dialect);
    let before = within(&tokens, 0, start);
    let is_plain = matches!(words[..], [","] | ["JOIN"] | ["INNER" | "CROSS", "JOIN"])
        && before.last()?.kind != TokenKind::Symbol(".")
        && !is_keyword(tokens.iter().find(|token| token.at >= end)?, &["USING"]);
    let has_parameter = |from: usize, to: usize| {
        within(&tokens, from, to)
            .iter()
            .any(|token| token.kind == TokenKind::Param)
    };
    // Exchanging the operands would reorder the columns of `*`, and parameters on both sides.
    let keeps_meaning = first == 0
        || !(selects_all_columns(before)
            || (has_parameter(start, right.position) && has_parameter(right.position, end)));
    let join = format!(
        "{} STRAIGHT_JOIN {}{inner_hint}",
        texts[first],
        texts[1 - first]
    );
    (is_plain && keeps_meaning).then_some(Forcing::Edit(start, end, join))
}

/// Returns the tokens that start in the given range of byte offsets.
fn within(tokens: &[Token], start: usize, end: usize) -> &[Token] {
    let rest = &tokens[tokens.partition_point(|token| token.at < start)..];
    &rest[..rest.partition_point(|token| token.at < end)]
}

fn is_keyword(token: &Token, keywords: &[&str]) -> bool {
    matches!(&token.kind, TokenKind::Word { text, quote: None }
        if keywords.iter().any(|keyword| keyword.eq_ignore_ascii_case(text)))
}

/// Returns whether a query block has a hint comment, which must directly follow its first keyword.
fn has_hint_comment(sql: &str, tokens: &[Token]) -> bool {
    tokens.iter().any(|token| {
        is_keyword(token, &["SELECT", "INSERT", "REPLACE", "UPDATE", "DELETE"])
            && sql[token.end..].trim_start().starts_with("/*+")
    })
}

/// Returns whether a select list has an unqualified `*`. Unlike a multiplication or `COUNT(*)`, it
/// ends an item of the list.
fn selects_all_columns(tokens: &[Token]) -> bool {
    tokens.windows(3).any(|three| {
        three[0].kind != TokenKind::Symbol(".")
            && three[1].kind == TokenKind::Symbol("*")
            && (three[2].kind == TokenKind::Symbol(",") || is_keyword(&three[2], &["FROM", "INTO"]))
    })
}

/// Quotes an identifier. `PRIMARY` is a keyword in hints.
fn quoted(name: &str) -> String {
    match name {
        "PRIMARY" => name.to_owned(),
        _ => format!("`{}`", name.replace('`', "``")),
    }
}
