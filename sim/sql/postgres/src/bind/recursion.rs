//! Checks where the recursive term of a `WITH` query refers to that query.

use rowlock_model::DbError;

use super::error;
use super::select::nullable_entries;
use crate::plan::expr::Expr;
use crate::plan::query::{Body, CteBody, CteId, Query, RangeKind, SetOp};
use crate::plan::walk;

/// Where a reference occurs.
#[derive(Clone, Copy, PartialEq)]
enum Place {
    Allowed,
    Aggregated,
    Within(&'static str),
}

/// Returns 42P19 unless `term` refers to the query `id` at most once, in a place where adding a row
/// to that query can only add rows to the term.
pub(super) fn check_term(
    term: &mut Query,
    id: CteId,
    name: &str,
    at: usize,
) -> Result<(), DbError> {
    let mut places = Vec::new();
    references(term, id, Place::Allowed, &mut places);
    walk::query(term, 0, &mut |e, _| {
        if let Expr::Subquery(plan)
        | Expr::Exists(plan)
        | Expr::ArraySubquery(plan)
        | Expr::AnyOfRows { plan, .. } = e
        {
            references(&plan.query, id, Place::Within("a subquery"), &mut places);
        }
        true
    });
    let forbidden = places.iter().find_map(|place| match place {
        Place::Within(construct) => Some(format!("within {construct}")),
        _ => None,
    });
    let message = match forbidden.or_else(|| (places.len() > 1).then(|| "more than once".into())) {
        Some(how) => format!("recursive reference to query \"{name}\" must not appear {how}"),
        None if places == [Place::Aggregated] => {
            "aggregate functions are not allowed in a recursive query's recursive term".to_owned()
        }
        None => return Ok(()),
    };
    error("42P19", message, at)
}

/// Appends the place of each reference in the `FROM` clauses of a query that is itself at `place`.
fn references(query: &Query, id: CteId, place: Place, found: &mut Vec<Place>) {
    for cte in &query.with {
        if let CteBody::Query(inner) = &cte.body {
            references(inner, id, place, found);
        }
    }
    match &query.body {
        Body::Values(_) => {}
        Body::Set {
            op,
            all,
            left,
            right,
        } => {
            let (of_left, of_right) = match (op, all) {
                (SetOp::Intersect, true) => {
                    (Place::Within("INTERSECT"), Place::Within("INTERSECT"))
                }
                (SetOp::Except, true) => (Place::Within("EXCEPT"), Place::Within("EXCEPT")),
                (SetOp::Except, false) => (place, Place::Within("EXCEPT")),
                _ => (place, place),
            };
            references(left, id, of_left, found);
            references(right, id, of_right, found);
        }
        Body::Select(select) => {
            let nullable = select
                .source
                .from
                .as_ref()
                .map(nullable_entries)
                .unwrap_or_default();
            let aggregates = select
                .grouping
                .as_ref()
                .is_some_and(|g| !g.aggregates.is_empty());
            for (i, entry) in select.source.range.iter().enumerate() {
                let place = if nullable.contains(&i) {
                    Place::Within("an outer join")
                } else {
                    place
                };
                match &entry.kind {
                    RangeKind::Cte(other) if *other == id => found.push(match place {
                        Place::Allowed if aggregates => Place::Aggregated,
                        _ => place,
                    }),
                    RangeKind::Subquery(inner) => references(inner, id, place, found),
                    _ => {}
                }
            }
        }
    }
}
