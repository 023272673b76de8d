//! Describes choices and queries in words, for errors and for the reports of interrupts and panics.

use rowlock_engine::interrupt;
use rowlock_model::schedule::{Choice, ProcessId, SessionId};
use rowlock_model::verdict::SqlOwner;

use super::global::GlobalState;
use super::trie::NodeId;

impl GlobalState {
    /// Describes a choice in readable form.
    pub(crate) fn describe(&self, choice: Choice) -> String {
        let process = |p: ProcessId| match self.config.actors.get(usize::from(p.0)) {
            Some(actor) => actor.name.to_string(),
            None => format!("process {}", p.0),
        };
        let session = |s: SessionId| match self.state.connections.get(usize::from(s.0)) {
            Some(_) => self.session_name(usize::from(s.0)).to_string(),
            None => format!("session {}", s.0),
        };
        match choice {
            Choice::Step(p, r) => format!("{} request {}", process(p), r.0),
            Choice::Resume(s) => format!("{} resumes", session(s)),
            Choice::Continue(s) => format!("{} continues", session(s)),
            Choice::Route(s, backend) => {
                format!("{} is given server connection {}", session(s), backend + 1)
            }
            Choice::Deadlock(s) => format!("{} finds a deadlock", session(s)),
            Choice::Expire(s) => format!("a server timeout of {}", session(s)),
            Choice::Crash(p) => format!("{} crashes", process(p)),
            Choice::DetectDisconnect(s) => {
                format!("the server detects the disconnect of {}", session(s))
            }
            Choice::Kill(s) => format!("{} is killed", session(s)),
            Choice::LoseConnection(p, r, loss) => {
                format!("{} request {} lost: {loss}", process(p), r.0)
            }
            Choice::RunLate(s) => format!(
                "the statement of {} that arrives after its connection was lost",
                session(s)
            ),
            Choice::Advance(by) => format!("the clock advances by {by} us"),
            Choice::Cancel(p, r) => format!("{} request {} canceled", process(p), r.0),
            Choice::Preempt(run, point) => {
                format!(
                    "{} (interrupted at its preemption point {point})",
                    self.describe(run.into())
                )
            }
        }
    }

    /// Describes each choice of a path in readable form.
    pub(crate) fn describe_path(&self, path: &[Choice]) -> Vec<String> {
        path.iter().map(|choice| self.describe(*choice)).collect()
    }

    /// Describes the choice that was applied last, with its statement if it has one.
    pub(crate) fn describe_step(&self, choice: Choice) -> String {
        let request = self.effects.process.zip(self.effects.request);
        let described = request
            .and_then(|(process, (node, at))| self.describe_request(process.into(), node, at));
        described.unwrap_or_else(|| self.describe(choice))
    }

    /// Describes the pending request at index `at` of a trie node by its step, its process and its
    /// SQL. Returns `None` if the request has no SQL.
    pub(crate) fn describe_request(
        &self,
        process: usize,
        node: NodeId,
        at: usize,
    ) -> Option<String> {
        let actor = &self.config.actors[process];
        let node = self.tries[actor.trie].node(node);
        let owner = match &node.pending[at].label {
            Some(step) => format!("step `{step}` of process `{}`", actor.name),
            None => format!("process `{}`", actor.name),
        };
        let sql = node.host_request(at).sql()?;
        Some(interrupt::describe_statement(owner, sql))
    }
}

/// Describes the query of a property for the report of an interrupt or a panic.
pub(crate) fn describe_query(property: &str, sql: &str) -> String {
    interrupt::describe_statement(SqlOwner::Property(property.to_owned()), sql)
}
