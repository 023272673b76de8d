//! The statements of a counterexample, with what a fix needs to know about each.

use std::collections::BTreeMap;
use std::sync::Arc;

use rowlock_model::blame::{Blame, BlamedStatement};
use rowlock_model::call_stack::{Mention, Orm, StackFrame, calls};
use rowlock_model::rewrite::TransactionState;
use rowlock_model::schedule::{Choice, Event, StatementKind, final_outcome};
use rowlock_model::sql_text::{Statement, Token};
use rowlock_model::verdict::Violation;
use rowlock_model::{Outcome, Value};
use rowlock_reports::blame::{caller, distinct_place, is_in_routine};
use rowlock_reports::fixes::Sender;
use rowlock_scenarios::Case;
use rowlock_scenarios::scenario::{Body, Process, Step};

use super::edit::Site;
use super::lookup::{Lookup, mentions};
use super::statement::literal;

/// A statement that a script or a program has sent.
pub(super) struct Sent<'a> {
    /// The index in the schedule of the event that sent the statement.
    pub(super) event: usize,
    pub(super) process: &'a Process,
    /// The label of its session.
    pub(super) session: &'a str,
    pub(super) statement: Statement<'a>,
    pub(super) args: &'a [Value],
    /// The statement's result or error, or `None` if it had not finished by the end of the run.
    pub(super) outcome: Option<&'a Outcome>,
    pub(super) site: Site,
    /// The index of the event that began the statement's transaction, or `None` if it ran outside a
    /// transaction.
    pub(super) transaction: Option<usize>,
    /// Whether the statement is a script's step with `for_each`, which runs once per row.
    pub(super) is_in_loop: bool,
}

impl<'a> Sent<'a> {
    /// Iterates over the individual SQL statements in the text that was sent. There are several
    /// only if it is a multi-statement [batch](History::batches).
    pub(super) fn parts(&self) -> impl Iterator<Item = Statement<'a>> + use<'a> {
        Statement::batch(self.statement.source(), self.statement.dialect())
    }

    /// Returns whether the statement names `table` as a source of rows, after `FROM`, `JOIN` or
    /// `UPDATE`.
    pub(super) fn reads(&self, table: &str) -> bool {
        !mentions(&self.statement, table).is_empty()
    }

    /// Returns whether it has returned or written a row.
    pub(super) fn has_rows(&self) -> bool {
        matches!(self.outcome, Some(Outcome::Done(result))
            if result.affected > 0 || !result.rows.is_empty())
    }

    /// Returns the value that the statement's condition requires for `column` of `table`, as text
    /// without quotes. For example, it is `7` for `WHERE team_id = ?` with the argument 7.
    pub(super) fn required_value(&self, table: &str, column: &str) -> Option<String> {
        let value = Lookup::of(&self.statement, table)?.value_of(column)?;
        let text = literal(&self.statement, value, self.args);
        Some(text.trim_matches('\'').to_owned())
    }
}

pub(super) struct History<'a> {
    pub(super) violation: &'a Violation,
    pub(super) statements: Vec<Sent<'a>>,
    /// The requests that consist of several SQL statements. The field `statement` of each holds
    /// only the first of them.
    batches: Vec<Sent<'a>>,
}

/// Returns the text of a script's step, and whether the step is in a loop.
fn written(process: &Process, name: &str) -> Option<(Arc<str>, bool)> {
    let step = process.steps().iter().find(|step| *step.name == *name)?;
    Some((Arc::clone(step.sql()?), step.for_each.is_some()))
}

/// Returns whether `orm` may have generated a statement, as opposed to passing on raw SQL that the
/// programmer wrote. For SeaORM and Diesel, the call stack does not show the difference. Both quote
/// every name, however, so a statement without a quoted name must be raw SQL.
fn may_have_built(orm: Orm, statement: &Statement<'_>) -> bool {
    let mut tokens = statement.tokens().iter();
    !matches!(orm, Orm::SeaOrm | Orm::Diesel)
        || tokens.any(|token| matches!(token, Token::Quoted(_)))
}

impl<'a> History<'a> {
    /// Collects the statements that scripts and programs sent in a counterexample. The statements
    /// of actors (Rust library code that a scenario runs as a process) are omitted, because a fix
    /// cannot change them.
    pub(super) fn new(case: &'a Case, violation: &'a Violation) -> History<'a> {
        let dialect = case.database;
        let events = &violation.schedule.events;
        let mut sessions: BTreeMap<&str, (TransactionState, usize)> = BTreeMap::new();
        let read = |(at, event): (usize, &'a Event)| {
            // The label of a process's second session is that of the process, a slash and a number.
            let label = event.actor.split('/').next()?;
            let process = case.processes.iter().find(|p| *p.label == *label)?;
            let is_step = matches!(event.choice.uninterrupted(), Choice::Step(..));
            let request = event.statement.as_ref();
            let request = request.filter(|r| is_step && r.kind == StatementKind::Sql)?;
            let (state, start) = sessions.entry(&event.actor).or_insert_with(|| {
                let mut state = TransactionState::default();
                let scripts = process.connect.iter();
                scripts.for_each(|sql| state.advance(&sql.text, dialect));
                (state, at)
            });
            let transaction = state.is_open().then_some(*start);
            state.advance(&request.sql, dialect);
            let statement = Statement::parse(&request.sql, dialect);
            let is_end = statement.as_ref().is_some_and(Statement::ends_transaction);
            if transaction.is_none() || is_end {
                *start = at;
            }
            let (step, (sql, is_in_loop)) = match &process.body {
                Body::External(_) => (None, (Arc::clone(&request.sql), false)),
                _ => (event.step.clone(), written(process, event.step.as_ref()?)?),
            };
            Some(Sent {
                event: at,
                process,
                session: &event.actor,
                statement: statement.or_else(|| Statement::batch(&request.sql, dialect).next())?,
                args: &request.args,
                outcome: final_outcome(events, at)
                    .filter(|outcome| matches!(outcome, Outcome::Done(_) | Outcome::Failed(_))),
                site: Site {
                    process: Arc::clone(&process.group),
                    step,
                    sql,
                },
                transaction,
                is_in_loop,
            })
        };
        let all = events.iter().enumerate().filter_map(read);
        let (batches, statements) = all.partition(|sent| sent.parts().nth(1).is_some());
        History {
            violation,
            statements,
            batches,
        }
    }

    /// Iterates over all statements and batches, in no particular order.
    pub(super) fn all(&self) -> impl Iterator<Item = &Sent<'a>> {
        self.statements.iter().chain(&self.batches)
    }

    /// Returns the statements and batches that `session` has sent up to `event`, in order.
    pub(super) fn session_until(&self, session: &str, event: usize) -> Vec<&Sent<'a>> {
        let is_own = |sent: &&Sent<'a>| sent.session == session && sent.event <= event;
        let mut own = Vec::from_iter(self.all().filter(is_own));
        own.sort_by_key(|sent| sent.event);
        own
    }

    /// Returns the statements and batches of the transaction that `session` is in at `event`, from
    /// its start up to that event, in order. If the session's last statement ran outside a
    /// transaction, returns only that statement.
    pub(super) fn transaction_at(&self, session: &str, event: usize) -> Vec<&Sent<'a>> {
        let mut own = self.session_until(session, event);
        let start = own
            .last()
            .map(|last| last.transaction.unwrap_or(last.event));
        own.retain(|sent| Some(sent.event) >= start);
        own
    }

    /// Returns whether two transactions may have overlapped in the counterexample. They did not if
    /// every statement ran in autocommit mode without waiting or being paused. Such a run is
    /// possible at every isolation level, so a higher level cannot be a fix.
    pub(super) fn may_have_overlap(&self, case: &Case) -> bool {
        let mut bodies = case.processes.iter().map(|process| &process.body);
        let mut events = self.violation.schedule.events.iter();
        bodies.any(|body| matches!(body, Body::Actor { .. }))
            || self.all().any(|sent| sent.transaction.is_some())
            || events
                .any(|event| matches!(event.outcome, Some(Outcome::Waits(_) | Outcome::Pauses(_))))
    }

    /// Iterates over everything that a session has sent, in no particular order.
    pub(super) fn of_session<'b>(&'b self, session: &'b str) -> impl Iterator<Item = &'b Sent<'a>> {
        self.all().filter(move |sent| sent.session == session)
    }

    /// Returns the statements that follow `sent`: those that its session has sent later, and the later
    /// steps of a script, whether or not they have run.
    pub(super) fn following(&self, sent: &Sent<'a>) -> Vec<Statement<'a>> {
        let later = self
            .of_session(sent.session)
            .filter(|other| other.event > sent.event);
        let steps = sent.process.steps().iter();
        let steps = steps.skip_while(|step| Some(&step.name) != sent.site.step.as_ref());
        let written = steps.skip(1).filter_map(Step::sql);
        let written = written.flat_map(|sql| Statement::batch(sql, sent.statement.dialect()));
        later.flat_map(Sent::parts).chain(written).collect()
    }

    /// Returns the statement that an event has sent or continued.
    pub(super) fn at(&self, event: usize) -> Option<&Sent<'a>> {
        self.last_of_session(event, event)
    }

    /// Returns the statement that has relied on the check of `blame`. If the act is a reported event,
    /// which belongs to no session, that is the last statement before it in the session of the check.
    pub(super) fn act(&self, blame: &Blame) -> Option<&Sent<'a>> {
        let act = blame.act.event;
        match self.violation.schedule.events.get(act)?.action() {
            Some(action) if action.is_effect() => self.last_of_session(blame.check.event, act),
            _ => self.at(act),
        }
    }

    /// Returns the last statement that the session of the event `member` has sent up to the event `until`.
    fn last_of_session(&self, member: usize, until: usize) -> Option<&Sent<'a>> {
        let actor = &self.violation.schedule.events.get(member)?.actor;
        let mut all = self.statements.iter();
        all.rfind(|sent| sent.event <= until && *sent.session == **actor)
    }

    /// Iterates over the statements that the process of `sent` sent before `sent`, the most recent
    /// first.
    pub(super) fn before<'b>(&'b self, sent: &'b Sent<'a>) -> impl Iterator<Item = &'b Sent<'a>> {
        let all = self.statements.iter().rev();
        all.filter(|other| other.event < sent.event && other.process.label == sent.process.label)
    }

    /// Iterates over the statements that an edit of `sent` would also change: those from the same
    /// step of a script, or those of a program that differ only in their values. This includes
    /// `sent` itself.
    pub(super) fn alike<'b>(&'b self, sent: &'b Sent<'a>) -> impl Iterator<Item = &'b Sent<'a>> {
        let all = self.statements.iter();
        all.filter(|other| sent.site.matches(other.site.step(), &other.statement))
    }

    pub(super) fn stack(&self, sent: &Sent<'_>) -> &'a [StackFrame] {
        let stack = self.violation.stacks.get(&sent.event);
        calls(stack.map_or(&[], Vec::as_slice))
    }

    /// Returns the source code around the calls that have led to `sent`, or the SQL of its step as the
    /// script spells it.
    pub(super) fn source(&self, sent: &Sent<'_>) -> String {
        let lines = self.stack(sent).iter().flat_map(|frame| &frame.excerpt);
        let lines = lines.map(|(_, line)| format!("{line}\n"));
        let script = sent.site.step.as_ref().map(|_| sent.site.sql.to_string());
        lines.chain(script).collect()
    }

    /// Returns whether a driver has sent `sent` on its own, in preparation for the next statement, as
    /// with an implicit `BEGIN`. Both statements then have the same call stack.
    pub(super) fn is_implicit(&self, sent: &Sent<'a>) -> bool {
        let lines = |sent| {
            self.stack(sent)
                .iter()
                .map(|frame| (&frame.path, frame.line))
        };
        let session = self.of_session(sent.session);
        let later = session.filter(|other| other.event > sent.event);
        let next = later.min_by_key(|other| other.event);
        !self.stack(sent).is_empty() && next.is_some_and(|next| lines(next).eq(lines(sent)))
    }

    /// Returns the name of the function that sends `check`, if that function has returned by the
    /// time of `act`. Such a function can have other callers that only read. Checking a fix does
    /// not run those callers.
    pub(super) fn helper(&self, check: &Sent<'_>, act: &Sent<'_>) -> Option<String> {
        let reader = self.place(check)?;
        let mut running = self.stack(act).iter().chain(self.place(act));
        let is_running = running.any(|frame| frame.is_in_same_function(reader));
        reader.function.clone().filter(|_| !is_running)
    }

    /// Returns the source line at which a report asks the user to change the statement, if it is
    /// known.
    pub(super) fn place(&self, sent: &Sent<'_>) -> Option<&'a StackFrame> {
        let blames = self.violation.blame.iter();
        let mut blamed = blames.flat_map(|blame| [&blame.check, &blame.act]);
        let is_sent = |blamed: &&BlamedStatement| blamed.event == sent.event;
        match blamed.find(is_sent) {
            // A fix changes the statement that the client sends, and not a function that it calls.
            Some(own) if is_in_routine(self.violation, own) => caller(self.violation, own),
            // The call stack of a script's step is just its line in the scenario file, so only a
            // program's statement needs the line that the blame has chosen.
            Some(own) if sent.site.step.is_none() => {
                // A race on an increment such as `SET n = n + 1` is reported at the caller. A fix,
                // however, must be made in the function that contains the statement.
                let frames = self.stack(sent).iter();
                let mut spelled = frames.filter(|frame| frame.mention == Mention::Statement);
                let increment = spelled.next().filter(|_| sent.statement.is_increment());
                increment.or(own.place.as_ref())
            }
            _ => self.stack(sent).first(),
        }
    }

    /// Formats a source location as `path:line`, in the same way as the report's list of steps.
    pub(super) fn location(&self, place: &StackFrame) -> String {
        distinct_place(place, &self.violation.stacks)
    }

    /// Describes a statement and its origin for a report: its process, and its step or source line.
    pub(super) fn sender(&self, sent: &Sent<'_>) -> Sender {
        // The steps that come from an `sql_file` have generated names, which would mean nothing to
        // the user. They are identified by their file and line instead.
        let mut steps = sent.process.steps().iter();
        let step = steps.find(|step| Some(&step.name) == sent.site.step.as_ref());
        let origin = step.and_then(|step| step.origin.as_ref());
        let step = step.filter(|_| origin.is_none());
        // A violation that was found while trying a fix has no source lines for its steps, so the
        // step's position in its `sql_file` is the fallback.
        let origin = origin.map(|(file, line)| format!("{}:{line}", file.path));
        let place = self.place(sent).map(|at| self.location(at)).or(origin);
        let orm = self.stack(sent).first().and_then(|frame| frame.orm);
        Sender {
            process: sent.site.process.to_string(),
            step: step.map(|step| step.name.to_string()),
            locations: Vec::from_iter(place),
            orm: orm.filter(|orm| may_have_built(*orm, &sent.statement)),
            verb: sent.statement.verb(),
            sql: sent.site.sql.to_string(),
            helper: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use rowlock_model::Dialect;

    use super::*;

    #[test]
    fn unquoted_names_show_raw_sql_in_the_rust_orms() {
        let built =
            |orm, sql, dialect| may_have_built(orm, &Statement::parse(sql, dialect).unwrap());
        let raw = "SELECT n FROM job WHERE state = 'new'";
        assert!(!built(Orm::Diesel, raw, Dialect::Postgres));
        assert!(built(Orm::SqlAlchemy, raw, Dialect::Postgres));
        assert!(built(
            Orm::SeaOrm,
            r#"SELECT "n" FROM "job""#,
            Dialect::Postgres
        ));
        assert!(built(Orm::Diesel, "SELECT `n` FROM `job`", Dialect::MySql));
    }
}
