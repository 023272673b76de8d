//! Summarizes a recording: where its histories branch.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use rowlock_explorer::abbreviate;
use rowlock_model::note::Note;

use super::{Input, Node, Recording};
use crate::explore::requests::sql_of;

/// The number of causes of reruns that are listed when a search stops at a limit.
const BRANCHES_SHOWN: usize = 3;

impl Recording {
    /// Describes why the program had to be run again for the node `branch`, by comparing its input
    /// with the inputs of its `earlier` siblings. The text completes a note that ends in "were
    /// for".
    fn describe_branch(&self, branch: &Node, earlier: &[&Input]) -> Option<String> {
        let (parent, input) = branch.parent.as_ref()?;
        let is_on = |session: usize| {
            earlier
                .iter()
                .any(|other| matches!(other, Input::Reply(at, _) if *at == session))
        };
        Some(match input {
            Input::Reply(session, _) => {
                let kind = match (earlier.contains(&input), is_on(*session)) {
                    (true, _) => "a pause before",
                    (false, true) => "different results of",
                    (false, false) => "another order of replies at",
                };
                let sql = abbreviate(sql_of(self.request_of(*parent, *session)));
                format!("{kind} `{sql}`")
            }
            Input::Start => "another random seed or start time".to_owned(),
            Input::Timer => "the time at which it wakes up".to_owned(),
            Input::SilentTimers(_) => "timers that expire before its next input".to_owned(),
            Input::Notification(..) => "the time at which it is notified".to_owned(),
            Input::Request(title) => format!("the time at which {title} arrives"),
            Input::Response(..) => "the response of a service".to_owned(),
        })
    }

    /// Returns notes on the most frequent causes for which the program had to be run again, such as
    /// different results of one statement. They help the user to see why a search has reached a
    /// limit.
    pub(in crate::explore) fn branch_notes(&self) -> Vec<Note> {
        let mut inputs = vec![Vec::new(); self.nodes.len()];
        let mut counts: BTreeMap<String, usize> = BTreeMap::new();
        for node in &self.nodes {
            let Some((parent, input)) = &node.parent else {
                continue;
            };
            if !inputs[*parent].is_empty()
                && let Some(cause) = self.describe_branch(node, &inputs[*parent])
            {
                *counts.entry(cause).or_default() += 1;
            }
            inputs[*parent].push(input);
        }
        let total: usize = counts.values().sum();
        let mut causes = Vec::from_iter(counts);
        causes.sort_by_key(|(_, count)| Reverse(*count));
        let note = |(cause, count)| {
            let name = &self.name;
            Note::hint(format!(
                "{count} of the {total} reruns of `{name}` were needed to explore {cause}"
            ))
        };
        causes.into_iter().take(BRANCHES_SHOWN).map(note).collect()
    }
}
