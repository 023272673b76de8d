//! Executes PL/pgSQL blocks with `EXCEPTION`, which run their body inside a savepoint (manual,
//! "Trapping Errors").

use rowlock_engine::interrupt;
use rowlock_model::{DbError, ErrorClass, Value};
use rowlock_sql_postgres::parse::plpgsql::{Block, Condition, Handler};
use rowlock_sql_postgres::plan::types::Type;

use super::frame::{Frame, Slot};
use super::step::Control;
use super::{FrameEntry, FrameResult};
use crate::exec::{Exec, Stop};

impl Exec<'_> {
    /// Runs the body of a block. If it fails with an error that a handler catches, runs that
    /// handler.
    pub(super) fn exec_exception_block(
        &mut self,
        frame: &mut Frame<'_>,
        block: &Block,
    ) -> Result<Control, Stop> {
        let fresh = !self.run.is_replaying();
        let start = match self.open_frame() {
            FrameEntry::Execute(start) => start,
            FrameEntry::Replayed(FrameResult::Block(state, control)) => {
                frame.state = state;
                return Ok(control);
            }
            FrameEntry::Replayed(FrameResult::Caught(state, error)) => {
                frame.state = state;
                return self.run_exception_handler(frame, block, *error);
            }
            FrameEntry::Replayed(other) => panic!("the journal has {other:?} where a block begins"),
        };
        if fresh {
            self.store.open_block(self.session)?;
        }
        let levels = self.store.xact(self.session).levels.len();
        let depth = self.run.enter_block();
        let slots = frame.state.slots.len();
        let result = self.exec_stmts(frame, &block.body);
        match result {
            Ok(control) => {
                self.run.leave_block(depth);
                self.store.close_block(self.session);
                self.close_frame(
                    &start,
                    FrameResult::Block(frame.state.clone(), control.clone()),
                );
                Ok(control)
            }
            Err(Stop::Wait) => Err(Stop::Wait),
            Err(Stop::Error(mut error)) => {
                self.run.leave_block(depth);
                debug_assert!(levels >= 2);
                self.store.rollback_savepoint(self.session);
                self.reload_schema();
                interrupt::pending()?;
                if !block.handlers.iter().any(|h| catches(h, &error)) {
                    return Err(Stop::Error(error));
                }
                error.position = None;
                frame.state.slots.truncate(slots);
                self.run.clear_wait();
                let caught = FrameResult::Caught(frame.state.clone(), error.clone());
                self.close_frame(&start, caught);
                self.run_exception_handler(frame, block, *error)
            }
        }
    }

    fn run_exception_handler(
        &mut self,
        frame: &mut Frame<'_>,
        block: &Block,
        error: DbError,
    ) -> Result<Control, Stop> {
        let handler = block.handlers.iter().find(|h| catches(h, &error));
        let handler = handler.unwrap_or_else(|| unreachable!("a handler matched this error"));
        let slots = frame.state.slots.len();
        for (name, text) in [("sqlstate", &error.code), ("sqlerrm", &error.message)] {
            let slot = Slot::value(name, Type::Text, Value::Text(text.clone()));
            frame.state.slots.push(slot);
        }
        frame.caught.push(error);
        let result = self.exec_stmts(frame, &handler.body);
        frame.caught.pop();
        frame.state.slots.truncate(slots);
        result
    }
}

/// Returns whether a handler catches an error.
fn catches(handler: &Handler, error: &DbError) -> bool {
    // Neither an unsupported feature nor the end of the session can be caught.
    if matches!(
        error.class,
        ErrorClass::Unsupported | ErrorClass::ConnectionLost
    ) || error.is_parser_failure()
    {
        return false;
    }
    handler.conditions.iter().any(|condition| match condition {
        Condition::Others => !matches!(&*error.code, "57014" | "P0004"),
        Condition::State(state) => match state.strip_suffix("000") {
            Some(class) => error.code.starts_with(class),
            None => error.code == *state,
        },
    })
}
