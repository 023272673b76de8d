//! Summarizes which statements a program sends, for the comparison with its behavior on a real server.

use std::collections::{BTreeSet, HashMap};
use std::rc::Rc;
use std::sync::Arc;

use rowlock_model::{Dialect, sql_text};

use super::recording::{NodeId, Step};
use super::sql_of;

/// The statements of one history of a program, with one text for each [`shape`].
pub type Outline = BTreeSet<Arc<str>>;

/// Returns the keywords and names of a statement. Constants are omitted, and so are names with a
/// digit, because programs generate those of savepoints, cursors and prepared statements.
pub fn shape(sql: &str, dialect: Dialect) -> String {
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    let quote = if dialect == Dialect::Postgres {
        '"'
    } else {
        '`'
    };
    let (mut words, mut at) = (Vec::new(), 0);
    while let Some(first) = sql[at..].chars().next() {
        let rest = &sql[at..];
        let length = match sql_text::skip_quoted_or_comment(sql, at, dialect) {
            Some(end) => end - at,
            None if is_word(first) => rest.find(|c| !is_word(c)).unwrap_or(rest.len()),
            None => first.len_utf8(),
        };
        let word = &rest[..length];
        if (is_word(first) || first == quote) && !word.contains(|c: char| c.is_ascii_digit()) {
            words.push(word);
        }
        at += length;
    }
    words.join(" ")
}

/// Returns the outline of each history that is complete, or after which a server has responded.
/// `nodes` holds the parent and the step of each node of a recording, with the parents first.
pub(super) fn collect(
    nodes: &[(Option<NodeId>, Option<&Step>)],
    dialect: Dialect,
) -> BTreeSet<Outline> {
    let parents: BTreeSet<NodeId> = nodes.iter().filter_map(|(parent, _)| *parent).collect();
    let (mut numbers, mut texts) = (HashMap::new(), Vec::<Arc<str>>::new());
    let (mut sent, mut ends) = (Vec::<Rc<BTreeSet<usize>>>::new(), BTreeSet::new());
    for (at, (parent, step)) in nodes.iter().enumerate() {
        let mut own = parent.map_or_else(Rc::default, |parent| Rc::clone(&sent[parent]));
        if let Some(Step { behavior, .. }) = step {
            for sql in behavior.requests.iter().map(|(_, request)| sql_of(request)) {
                let number = *numbers.entry(shape(sql, dialect)).or_insert_with(|| {
                    texts.push(sql.into());
                    texts.len() - 1
                });
                if !own.contains(&number) {
                    Rc::make_mut(&mut own).insert(number);
                }
            }
            let has_responded = behavior.is_between_requests || !behavior.responses.is_empty();
            if has_responded || !parents.contains(&at) {
                ends.insert(Rc::clone(&own));
            }
        }
        sent.push(own);
    }
    let text = |number: &usize| Arc::clone(&texts[*number]);
    ends.iter()
        .map(|end| end.iter().map(text).collect())
        .collect()
}
