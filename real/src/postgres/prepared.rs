//! Tracks the prepared statements of a connection.
//!
//! sqlx caches statements by their SQL text alone and describes each only once. This module
//! therefore records the argument types and the result description of each.

use std::collections::BTreeMap;

use rowlock_model::TransactionStatus;

use super::extended_query_response;
use super::message::{self, Message, PARSE_COMPLETE};

/// The capacity of sqlx's statement cache, beyond which it evicts the least recently used
/// statement.
const CACHE_CAPACITY: usize = 100;

#[derive(Debug)]
struct CachedStatement {
    /// The type OIDs of the arguments.
    types: Vec<u32>,
    /// The server's response to preparing and describing the statement.
    description: Vec<Message>,
}

/// The metadata of the prepared statements, keyed by SQL text.
#[derive(Debug, Default)]
pub(super) struct StatementCache(BTreeMap<String, CachedStatement>);

impl StatementCache {
    /// Returns whether `sql` can be sent with these argument types without clearing the cache
    /// first. The server would otherwise decode the arguments as the types that the statement was
    /// prepared with.
    pub(super) fn is_compatible(&self, sql: &str, types: &[u32]) -> bool {
        match self.0.get(sql) {
            Some(cached) => cached.types == types,
            None => self.0.len() < CACHE_CAPACITY,
        }
    }

    /// Returns a statement's response together with its result description, which the server sends
    /// only when the statement is prepared.
    pub(super) fn with_description(
        &mut self,
        sql: &str,
        types: Vec<u32>,
        messages: Vec<Message>,
    ) -> Vec<Message> {
        if !messages.iter().any(|m| m.kind == PARSE_COMPLETE) {
            let cached = self.0.get(sql).map(|cached| cached.description.clone());
            return cached.into_iter().flatten().chain(messages).collect();
        }
        let description = messages.iter().take_while(|m| !m.is_ready()).cloned();
        let description = description.collect();
        self.0
            .insert(sql.to_owned(), CachedStatement { types, description });
        extended_query_response(messages)
    }
}

/// Returns whether a statement failed because its prepared form is stale: its result columns have
/// changed (0A000), or it does not exist on the server (26000).
pub(super) fn is_stale(messages: &[Message]) -> bool {
    let errors = messages.iter().filter(|m| m.is_error());
    errors.map(|m| &m.body).any(|error| {
        // Check the routine, because 0A000 covers many errors and the message is localized.
        message::routine(error) == "RevalidateCachedQuery"
            || &*message::error(error, "").code == "26000"
    })
}

/// Returns whether no transaction is open after the response.
pub(super) fn is_idle(messages: &[Message]) -> bool {
    let ready = messages.iter().rev().find(|m| m.is_ready());
    ready.is_some_and(|m| message::status(&m.body) == TransactionStatus::Idle)
}
