//! Summarizes a recording: where its histories branch, and whether the program handles times.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use rowlock_model::note::Note;

use super::{Input, Node, NodeId, Recording, Sharing};
use crate::explore::sql_of;
use crate::explore::tokens::{Token, Tokens};

/// The number of branching points that a stopped search names, and the characters shown of each.
const BRANCHES_SHOWN: usize = 3;
const SQL_SHOWN_MAX: usize = 70;

impl Recording {
    /// Returns whether the program has sent a time of its clock, or has read that clock on receiving
    /// a time.
    pub(in crate::explore) fn uses_times(&self) -> bool {
        let is_time = |token: &Token| matches!(token, Token::Timestamp(_));
        self.nodes.iter().any(|node| {
            let receives_time = || match &node.parent {
                Some((_, Input::Reply(_, reply))) => reply.tokens().iter().any(is_time),
                _ => false,
            };
            matches!(node.sharing, Sharing::Concrete(_))
                || node.step.as_ref().is_some_and(|step| {
                    !step.readings.is_empty() || (step.behavior.has_read_clock && receives_time())
                })
        })
    }

    /// Returns the beginning of the last statement that a history has sent on a session.
    fn last_statement(&self, node: NodeId, session: usize) -> String {
        let steps = self.path_to(node).into_iter().rev();
        let mut requests = steps.flat_map(|node| &self.recorded(node).behavior.requests);
        let sql = (requests.find(|(at, _)| *at == session)).map_or("", |(_, sent)| sql_of(sent));
        let sql = sql.split_whitespace().collect::<Vec<_>>().join(" ");
        match sql.char_indices().nth(SQL_SHOWN_MAX) {
            Some((end, _)) => format!("{} ...", sql[..end].trim_end()),
            None => sql,
        }
    }

    /// Says in what way the input of `branch` differs from those of its `earlier` siblings.
    fn describe_branch(&self, branch: &Node, earlier: &[&Input]) -> Option<String> {
        let (parent, input) = branch.parent.as_ref()?;
        let is_on = |session: usize| {
            (earlier.iter()).any(|other| matches!(other, Input::Reply(at, _) if *at == session))
        };
        Some(match input {
            Input::Reply(session, _) => {
                let kind = match (earlier.contains(&input), is_on(*session)) {
                    (true, _) => "a pause before",
                    (false, true) => "different results of",
                    (false, false) => "another order of replies at",
                };
                format!("{kind} `{}`", self.last_statement(*parent, *session))
            }
            Input::Start => "its seed or the time of its start".to_owned(),
            Input::Timer => "the time at which it wakes up".to_owned(),
            Input::Notification(..) => "the time at which it is notified".to_owned(),
            Input::Request(title) => format!("the time at which {title} arrives"),
            Input::Response(..) => "the response of a service".to_owned(),
        })
    }

    /// Returns a note for each of the causes for which the program had to be run again most often.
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
                "{count} of the {total} reruns of `{name}` were for {cause}"
            ))
        };
        causes.into_iter().take(BRANCHES_SHOWN).map(note).collect()
    }
}
