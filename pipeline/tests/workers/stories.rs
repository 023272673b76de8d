//! Tests the facts in the story of a job. The harness verifies the story of every violation that any test finds,
//! so that needs no runs of its own.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use rowlock_model::fault::{NO_JOB_IS_LOST, ONLY_A_FAULT_REPEATS};
use rowlock_model::story::{
    Cell, Condition, Datum, Fate, Happening, JobStory, Operand, ScanFinding, WriteKind,
};
use rowlock_model::verdict::Violation;

type Values = BTreeMap<String, Datum>;

fn values(cells: &[Cell]) -> Values {
    let pairs = cells.iter().map(|it| (it.column.clone(), it.value.clone()));
    pairs.collect()
}

/// Asserts that a violation of the contract has a story, and that the facts of any story are consistent.
pub(crate) fn verify(violation: &Violation) {
    let fates = [
        (NO_JOB_IS_LOST, Fate::Lost),
        (ONLY_A_FAULT_REPEATS, Fate::Repeated),
    ];
    if let Some((_, fate)) = fates
        .iter()
        .find(|(name, _)| violation.property.is_stated_as(name))
    {
        assert_eq!(violation.story.as_ref().map(|it| it.fate), Some(*fate));
    }
    if let Some(story) = &violation.story {
        verify_changes(story);
        verify_reasons(story);
    }
}

/// Asserts that the committed changes of each row add up to the row that a query has found at the end.
fn verify_changes(story: &JobStory) {
    let rows = story.rows.iter();
    let mut current = Vec::from_iter(rows.map(|row| row.initial.as_deref().map(values)));
    let writes = story.entries.iter().flat_map(|entry| match &entry.what {
        Happening::Write { writes, .. } => &writes[..],
        _ => &[],
    });
    for write in writes.filter(|write| write.is_committed) {
        let row = &mut current[write.row];
        assert_eq!(row.is_none(), write.kind == WriteKind::Insert, "{write:?}");
        let cells = row.get_or_insert_default();
        for change in &write.changes {
            assert_eq!(cells.remove(&change.column), change.old, "{write:?}");
            cells.extend(change.new.clone().map(|new| (change.column.clone(), new)));
        }
        row.take_if(|_| write.kind == WriteKind::Delete);
    }
    for (row, sum) in story.rows.iter().zip(current) {
        assert_eq!(sum, row.at_end.as_deref().map(values), "{row:?}");
        if let Some(last) = row.versions.last() {
            assert_eq!(last.cells, row.at_end);
        }
    }
}

/// Asserts that each reason agrees with the predicate of its scan, has the values of the row, and is
/// really not true for those values.
fn verify_reasons(story: &JobStory) {
    for search in &story.searches {
        let executions = search.periods.iter().flat_map(|it| [&it.first, &it.last]);
        for (at, scan) in executions.flat_map(|it| it.scans.iter().map(|scan| (it.at, scan))) {
            // The explorer compares the reason of every execution with `ScanPredicate::evaluate`, and a
            // different finding begins a new period.
            assert_ne!(scan.finding, ScanFinding::Unexplained, "{search:?}");
            if let ScanFinding::Rejected(conditions) = &scan.finding {
                let row = &story.rows[search.row.unwrap()];
                // Only a row that keeps being written is explained by an earlier version than its last.
                let earlier = row.versions.iter().rfind(|it| it.since < at);
                let seen = earlier.map_or(&row.initial, |version| &version.cells);
                let row = seen.as_ref().or(row.at_end.as_ref()).unwrap();
                assert!(!conditions.is_empty(), "{search:?}");
                conditions.iter().for_each(|it| verify_condition(it, row));
            }
        }
    }
}

fn verify_condition(condition: &Condition, row: &[Cell]) {
    let value = |operand: &Operand| {
        let (value, cells) = match operand {
            Operand::Column(cell) => (vec![cell.value.clone()], std::slice::from_ref(cell)),
            Operand::Value { value, columns } => (vec![value.clone()], &columns[..]),
            Operand::List(items) => (items.clone(), &[][..]),
        };
        assert!(cells.iter().all(|cell| row.contains(cell)), "{condition:?}");
        value
    };
    let left = value(&condition.left).remove(0);
    let right = condition.right.as_ref().map_or_else(Vec::new, value);
    let literal = |text: &str| Datum::Literal(text.to_owned());
    let has_null = left == literal("NULL") || right.contains(&literal("NULL"));
    let order = || match (&left, &right[0]) {
        (Datum::Micros(a), Datum::Micros(b)) => a.cmp(b),
        (Datum::Literal(a), Datum::Literal(b)) => match (a.parse::<f64>(), b.parse()) {
            (Ok(a), Ok(b)) => a.total_cmp(&b),
            _ => a.cmp(b),
        },
        // Only a time that is far from the run is a literal, and the tests have those only in the future.
        (Datum::Literal(_), Datum::Micros(_)) => Ordering::Greater,
        (Datum::Micros(_), Datum::Literal(_)) => Ordering::Less,
    };
    let is_true = match condition.operator.as_deref() {
        Some("IS NULL") => has_null,
        Some("IS NOT NULL") => !has_null,
        _ if condition.is_null => !has_null,
        None | Some("IS TRUE") => left == literal("true"),
        Some("IS FALSE") => left == literal("false"),
        Some("IN") => right.contains(&left),
        Some("NOT IN") => !right.contains(&left),
        Some("=") => has_null || order() == Ordering::Equal,
        Some("<>") => has_null || order().is_ne(),
        Some("<") => has_null || order().is_lt(),
        Some("<=") => has_null || order().is_le(),
        Some(">") => has_null || order().is_gt(),
        Some(">=") => has_null || order().is_ge(),
        Some(other) => panic!("add the operator `{other}` to this test"),
    };
    assert!(!is_true, "{condition:?}");
}
