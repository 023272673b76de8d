//! Statements that a connection keeps prepared.
//!
//! sqlx knows them by their texts alone, and has them described only once. So what a text was prepared
//! for, and how the server described its result, is remembered here.

use std::collections::BTreeMap;

use rowlock_model::TransactionStatus;

use super::extended_query_response;
use super::message::{self, Message, PARSE_COMPLETE};

/// As many as sqlx keeps; beyond that it drops the one that was not used for longest.
const CACHE_CAPACITY: usize = 100;

#[derive(Debug)]
struct CachedStatement {
    /// The types of the arguments.
    types: Vec<u32>,
    /// What the server answered when it was asked to prepare and describe.
    description: Vec<Message>,
}

/// What is known of the statements that are prepared.
#[derive(Debug, Default)]
pub(super) struct StatementCache(BTreeMap<String, CachedStatement>);

impl StatementCache {
    /// Whether a text may be sent with arguments of these types as things are. Otherwise everything has to
    /// be forgotten first: the server would read them as what the text was prepared for.
    pub(super) fn is_compatible(&self, sql: &str, types: &[u32]) -> bool {
        match self.0.get(sql) {
            Some(cached) => cached.types == types,
            None => self.0.len() < CACHE_CAPACITY,
        }
    }

    /// The answer to a statement with the description of its result, which comes only when it is
    /// prepared.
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

/// Whether a statement was refused because of how it was prepared: its result would have other columns by
/// now (0A000), or the server does not know it any more (26000).
pub(super) fn is_stale(messages: &[Message]) -> bool {
    let errors = messages.iter().filter(|m| m.is_error());
    errors.map(|m| &m.body).any(|error| {
        // 0A000 alone is said of much else, and the text of the error depends on the language.
        message::routine(error) == "RevalidateCachedQuery"
            || &*message::error(error, "").code == "26000"
    })
}

/// Whether no transaction is open after the answer.
pub(super) fn is_idle(messages: &[Message]) -> bool {
    let ready = messages.iter().rev().find(|m| m.is_ready());
    ready.is_some_and(|m| message::status(&m.body) == TransactionStatus::Idle)
}
