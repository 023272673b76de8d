//! Plans: ordered lists of writes to a destination.

use std::sync::Arc;

use sha2::{Digest, Sha256};

/// Whether one write in a plan creates, updates or deletes an object in the destination system.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum OperationKind {
    /// Creates an object.
    Create,
    /// Modifies an object.
    Update,
    /// Deletes an object. Deletes are never executed; they are recorded as skipped.
    Delete,
}

impl OperationKind {
    fn name(self) -> &'static str {
        match self {
            OperationKind::Create => "create",
            OperationKind::Update => "update",
            OperationKind::Delete => "delete",
        }
    }
}

/// One write in a plan: the creation, update or deletion of an object in the destination system.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The operation's name in reports. Must be unique within the plan.
    pub name: Arc<str>,
    /// The type of the operation.
    pub kind: OperationKind,
    /// The data to write, in the destination's format.
    pub content: Arc<str>,
}

/// A list of writes to apply to a destination system, and the schema of that system for which they
/// were computed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The id of the configuration that the plan belongs to. It determines the lock key, so plans
    /// with the same id are applied one at a time.
    pub configuration: Arc<str>,
    /// The fingerprint of the destination schema that the plan was computed for.
    pub schema: Arc<str>,
    /// The operations, in execution order.
    pub operations: Vec<Operation>,
}

impl Plan {
    /// Returns the plan's checksum in hexadecimal: the SHA-256 of all fields, each prefixed with
    /// its length.
    pub fn checksum(&self) -> String {
        let mut hash = Sha256::new();
        let mut add = |text: &str| {
            hash.update((text.len() as u64).to_be_bytes());
            hash.update(text.as_bytes());
        };
        add(&self.configuration);
        add(&self.schema);
        for operation in &self.operations {
            add(&operation.name);
            add(operation.kind.name());
            add(&operation.content);
        }
        hex::encode(hash.finalize())
    }
}
