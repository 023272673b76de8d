//! Enumerates the serial orders of a case.

use std::collections::BTreeSet;
use std::sync::Arc;

use rowlock_scenarios::Case;

use crate::halt::Halt;

/// The maximum number of orders in which the processes of a case are run one after another. If a
/// case has more, the search stops at this limit.
const MAX_ORDERS: usize = 120;

/// If a case has at most this many [turns](Turn) (processes or HTTP requests), all their
/// permutations are run, even those that only exchange identical processes.
const MAX_EXCHANGED_TURNS: usize = 3;

/// If a case has at most this many [distinct serial orders](distinct_orders), all of them are run.
/// Otherwise only a selection is.
const MAX_DISTINCT_ORDERS: usize = 6;

/// One unit of a serial run, which finishes before the next begins. It is the whole work of a
/// process or, if the process is an HTTP server, one request to it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Turn {
    pub(crate) process: usize,
    pub(crate) request: Option<Arc<str>>,
}

fn turns(case: &Case) -> Vec<Turn> {
    let mut turns = Vec::new();
    for (process, spec) in case.processes.iter().enumerate() {
        let titles = spec.http_requests().iter().map(|r| Arc::clone(&r.title));
        let requests = titles
            .map(Some)
            .chain(spec.http_requests().is_empty().then_some(None));
        turns.extend(requests.map(|request| Turn { process, request }));
    }
    turns
}

/// Returns a name for each element of a serial order, as
/// [`SerialRun::order`](rowlock_oracle::SerialRun::order) needs it: the title of the HTTP request,
/// or else the name of the process's group.
pub(crate) fn turn_names(case: &Case, order: &[Turn]) -> Vec<Arc<str>> {
    let name = |turn: &Turn| {
        let group = &case.processes[turn.process].group;
        Arc::clone(turn.request.as_ref().unwrap_or(group))
    };
    order.iter().map(name).collect()
}

/// Returns the serial orders that differ in more than the exchange of identical processes. If there
/// are more than `MAX_DISTINCT_ORDERS`, it returns only one order for each distinct process or
/// request, in which that process or request comes first.
pub(crate) fn distinct_orders(case: &Case) -> Vec<Vec<Turn>> {
    let class = |turn: &Turn| (&case.processes[turn.process].group, turn.request.clone());
    let mut all = all_orders(case).unwrap_or_default();
    let mut seen = BTreeSet::new();
    all.retain(|order| seen.insert(Vec::from_iter(order.iter().map(class))));
    if (1..=MAX_DISTINCT_ORDERS).contains(&all.len()) {
        return all;
    }
    let turns = turns(case);
    let mut seen = BTreeSet::new();
    let firsts = (0..turns.len()).filter(|at| seen.insert(class(&turns[*at])));
    firsts
        .map(|at| [&turns[at..], &turns[..at]].concat())
        .collect()
}

/// Returns the orders in which the processes or HTTP requests of a case can run one after another.
/// If there are more than `MAX_EXCHANGED_TURNS` processes or requests, the orders that only
/// exchange identical processes are omitted, except for one. Fails with a limit if there are more
/// than `MAX_ORDERS` orders.
pub(crate) fn all_orders(case: &Case) -> Result<Vec<Vec<Turn>>, Halt> {
    let turns = turns(case);
    let exchanges = turns.len() <= MAX_EXCHANGED_TURNS;
    let class = |turn: &Turn| {
        let group = &case.processes[turn.process].group;
        (
            group,
            turn.request.clone(),
            exchanges.then_some(turn.process),
        )
    };
    let mut prefixes = vec![(Vec::new(), turns.clone())];
    for _ in 0..turns.len() {
        let mut longer = Vec::new();
        for (prefix, rest) in prefixes {
            let mut seen = BTreeSet::new();
            for at in (0..rest.len()).filter(|at| seen.insert(class(&rest[*at]))) {
                let mut prefix = prefix.clone();
                let mut rest = rest.clone();
                prefix.push(rest.remove(at));
                longer.push((prefix, rest));
            }
        }
        if longer.len() > MAX_ORDERS {
            let reason = format!(
                "the processes can run one after another in more than {MAX_ORDERS} orders, \
                 which is too many to compare (use fewer processes or requests)"
            );
            return Err(Halt::Limit(reason));
        }
        prefixes = longer;
    }
    let mut orders: Vec<Vec<Turn>> = prefixes.into_iter().map(|(order, _)| order).collect();
    if !exchanges {
        // Add one order in which identical processes run in reverse. Comparing it with the first
        // order shows which stored values, such as tokens and process IDs, depend on the instance.
        let mut rest = turns.clone();
        let last_twin = |turn: &Turn| {
            let at = rest.iter().rposition(|other| class(other) == class(turn));
            at.map(|at| rest.remove(at))
        };
        orders.push(turns.iter().filter_map(last_twin).collect());
    }
    Ok(orders)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::search::run::tests::case_of;

    /// Writes each order as the indexes of its processes.
    fn describe(orders: &[Vec<Turn>]) -> String {
        let digits = |order: &Vec<Turn>| {
            String::from_iter(order.iter().map(|turn| turn.process.to_string()))
        };
        Vec::from_iter(orders.iter().map(digits)).join(" ")
    }

    #[test]
    fn more_than_three_turns_have_only_one_order_that_exchanges_identical_processes() {
        let all = |sizes| describe(&all_orders(&case_of(sizes)).unwrap());
        assert_eq!(all(&[3]), "012 021 102 120 201 210");
        assert_eq!(all(&[4]), "0123 3210");
        assert_eq!(all(&[3, 1]), "0123 0132 0312 3012 2103");
    }

    #[test]
    fn more_than_120_orders_are_a_limit() {
        assert!(all_orders(&case_of(&[1; 5])).is_ok());
        assert!(matches!(all_orders(&case_of(&[1; 6])), Err(Halt::Limit(_))));
    }

    #[test]
    fn more_than_six_distinct_orders_are_reduced_to_one_for_each_first_turn() {
        let distinct = |sizes| describe(&distinct_orders(&case_of(sizes)));
        assert_eq!(distinct(&[2]), "01");
        assert_eq!(distinct(&[2, 1]), "012 021 201");
        assert_eq!(distinct(&[1, 1, 1]), "012 021 102 120 201 210");
        assert_eq!(distinct(&[2, 1, 1]), "0123 2301 3012");
        assert_eq!(distinct(&[5, 5]), "0123456789 5678901234");
    }
}
