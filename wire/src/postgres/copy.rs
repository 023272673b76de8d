//! The `COPY` subprotocol (PostgreSQL manual, "Message Flow", section "COPY Operations").
//!
//! The simulated server never sees the data format. The rows of `COPY FROM STDIN` are the arguments
//! of one request, and those of `COPY TO STDOUT` are an ordinary result set.

use std::sync::Arc;

use pgwire::messages::copy::{CopyData, CopyDone, CopyInResponse, CopyOutResponse};
use rowlock_engine::protocol::{ExtendedAction, TypeInfo};
use rowlock_model::DbError;

use super::copy_format::CopyOptions;
use super::frontend::{Frontend, MAX_GROUP_BYTES};
use super::{Answer, Connection, Purpose, protocol_violation, untyped_request};

/// A `COPY FROM STDIN` whose data is being received.
#[derive(Debug)]
pub(super) struct CopyIn {
    sql: Arc<str>,
    options: Arc<CopyOptions>,
    types: Vec<TypeInfo>,
    data: Vec<u8>,
}

impl Connection {
    pub(super) fn start_copy_in(
        &mut self,
        options: Arc<CopyOptions>,
        answer: &Answer<'_>,
    ) -> Result<(), DbError> {
        let types = answer.description(0)?.parameters.clone();
        let format = options.is_binary();
        let width = types.len();
        let formats = vec![format.into(); width];
        self.outbox
            .send(CopyInResponse::new(format.into(), width as i16, formats));
        self.copy_in = Some(CopyIn {
            sql: Arc::clone(answer.sql),
            options,
            types,
            data: Vec::new(),
        });
        Ok(())
    }

    /// Processes one message in copy-in mode, and returns whether there was one.
    pub(super) fn advance_copy_in(&mut self) -> bool {
        // In the extended protocol, wait for the messages after `CopyDone`. If a `Sync` follows,
        // the same request must also commit the implicit transaction.
        let is_done = matches!(self.inbox.upcoming().next(), Some(Frontend::CopyDone));
        if is_done && self.script.is_none() && !self.inbox.has_group() {
            return false;
        }
        let Some(message) = self.inbox.pop() else {
            return false;
        };
        let Some(mut copy) = self.copy_in.take() else {
            return false;
        };
        match message {
            Frontend::CopyData(data) if copy.data.len() + data.len() > MAX_GROUP_BYTES => {
                self.raise(
                    &DbError::unsupported("COPY data of this size", None),
                    &copy.sql,
                );
            }
            Frontend::CopyData(data) => {
                copy.data.extend_from_slice(&data);
                self.copy_in = Some(copy);
            }
            // A client sends these before it learns that its statement is a `COPY`.
            Frontend::Flush | Frontend::Sync => self.copy_in = Some(copy),
            Frontend::CopyDone => match copy.options.read(&copy.data, &copy.types) {
                Ok(values) => {
                    let syncs = self.is_sync_next();
                    let request = untyped_request(ExtendedAction::Execute, copy.sql, values, syncs);
                    self.submit(request, Purpose::FinishCopyIn);
                }
                Err(error) => self.raise(&error, &copy.sql),
            },
            Frontend::CopyFail(reason) => {
                let message = format!("COPY from stdin failed: {reason}");
                self.raise(&DbError::postgres("57014", message), &copy.sql);
            }
            Frontend::Malformed(error) => self.terminate(&error),
            _ => self.terminate(&protocol_violation(
                "unexpected message type during COPY from stdin",
            )),
        }
        true
    }

    pub(super) fn answer_copy_out(
        &mut self,
        options: &CopyOptions,
        answer: &Answer<'_>,
    ) -> Result<(), DbError> {
        let (Some(result), Some(columns)) = (answer.results.first(), answer.columns(0)?) else {
            return Err(DbError::unsupported("this form of COPY", None));
        };
        let chunks = options.write(&result.rows, columns)?;
        let format = options.is_binary();
        let width = columns.len();
        let formats = vec![format.into(); width];
        self.outbox.notices(&result.notices);
        self.outbox
            .send(CopyOutResponse::new(format.into(), width as i16, formats));
        for chunk in chunks {
            self.outbox.send(CopyData::new(chunk.into()));
        }
        self.outbox.send(CopyDone::new());
        self.outbox.complete("COPY", result.rows.len() as u64);
        Ok(())
    }
}
