//! Summarizes which statements a program sends, for the comparison with its behavior on a real server.

use std::collections::{BTreeSet, HashMap};
use std::rc::Rc;
use std::sync::Arc;

use rowlock_model::Dialect;
use rowlock_model::sql_text::shape;

use super::{NodeId, Step};
use crate::explore::requests::sql_of;

/// The distinct statements that a program sends in one run. Of statements with the same [`shape`],
/// which differ only in details such as their values, one text is kept.
pub type Outline = BTreeSet<Arc<str>>;

/// Returns the set of statements that the program sends on each path through its recording. A path
/// ends at a leaf, or at any node at which an HTTP server has responded. `nodes` has the parent and
/// the step of each node of the recording, with parents before their children.
pub(super) fn collect(
    nodes: &[(Option<NodeId>, Option<&Step>)],
    dialect: Dialect,
) -> BTreeSet<Outline> {
    let parents: BTreeSet<NodeId> = nodes.iter().filter_map(|(parent, _)| *parent).collect();
    let mut numbers = HashMap::new();
    let mut texts = Vec::<Arc<str>>::new();
    let mut sent = Vec::<Rc<BTreeSet<usize>>>::new();
    let mut ends = BTreeSet::new();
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shape_keeps_quoted_and_qualified_names() {
        let sql = r#"SELECT t1.a, "u".b, "s_1" /* c */ FROM "u" WHERE d = 'e' AND f > 1.5"#;
        let expected = r#"SELECT a "u" b FROM "u" WHERE d AND f"#;
        assert_eq!(shape(sql, Dialect::Postgres), expected);
    }
}
