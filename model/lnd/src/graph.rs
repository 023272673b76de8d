//! A graph whose nodes are pruned when no edge refers to them.
//!
//! ```sql
//! CREATE TABLE graph_node (id bigint PRIMARY KEY);
//! CREATE TABLE graph_edge (id bigint PRIMARY KEY, a bigint NOT NULL, b bigint NOT NULL);
//! ```
//!
//! The invariant is that *the nodes of every edge exist*. Adding an edge reads its nodes without
//! writing them, and pruning reads the edges and deletes nodes. An in-process mutex around both
//! makes a single process safe at every isolation level. A second process on the same database has
//! its own mutex, so two processes need SERIALIZABLE.

use std::convert::Infallible;

use rowlock_claims::retry::{BodyError, TrackedSession, TransactionBody, TransactionError};
use rowlock_claims::sync::Mutex;
use rowlock_model::{Host, Session, Value};

use crate::{Store, query};

/// A handle to the graph that is stored in the tables `graph_node` and `graph_edge`. The tasks of a
/// process share one handle.
#[derive(Debug)]
pub struct Graph {
    /// The mutex, if any, that serializes this process's changes to the graph. It is held for the
    /// whole transaction. It is always locked before acquiring a connection: a task that held a
    /// connection while waiting for the mutex could deadlock with a mutex holder waiting for a
    /// connection.
    mutex: Option<Mutex<()>>,
    /// The id of the graph's source node, which is never pruned, even if it has no edges.
    source: i64,
}

/// An edge between two nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Edge {
    /// The edge's id.
    pub id: i64,
    /// The first endpoint.
    pub a: i64,
    /// The second endpoint.
    pub b: i64,
}

/// The error returned when an edge already exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("edge {0} already exists")]
pub struct EdgeExists(pub i64);

impl Graph {
    /// Creates a graph whose node `source` is never pruned. With `is_guarded`, a mutex serializes
    /// the changes made by this process.
    pub fn new(source: i64, is_guarded: bool) -> Graph {
        Graph {
            mutex: is_guarded.then(|| Mutex::new(())),
            source,
        }
    }

    /// Adds an edge and any of its nodes that are missing.
    ///
    /// # Errors
    /// Fails with [`EdgeExists`] if the edge exists, or with the transaction's error.
    pub async fn add_edge<H: Host>(
        &self,
        store: &Store<H>,
        edge: Edge,
    ) -> Result<(), TransactionError<EdgeExists>> {
        let _one_at_a_time = match &self.mutex {
            Some(mutex) => Some(mutex.lock().await),
            None => None,
        };
        store.run(&mut AddEdge(edge)).await
    }

    /// Deletes the nodes that have no edges and returns their number.
    ///
    /// # Errors
    /// Returns the transaction's error.
    pub async fn prune_nodes<H: Host>(
        &self,
        store: &Store<H>,
    ) -> Result<usize, TransactionError<Infallible>> {
        let _one_at_a_time = match &self.mutex {
            Some(mutex) => Some(mutex.lock().await),
            None => None,
        };
        let mut prune = Prune {
            source: self.source,
        };
        store.run(&mut prune).await
    }
}

struct AddEdge(Edge);

impl<S: Session> TransactionBody<S> for AddEdge {
    type Output = ();
    type Error = EdgeExists;

    fn reset(&mut self) {}

    async fn run(
        &mut self,
        session: &mut TrackedSession<'_, S>,
    ) -> Result<(), BodyError<EdgeExists>> {
        let Edge { id, a, b } = self.0;
        let sql = "SELECT id FROM graph_edge WHERE id = $1";
        if !query(session, sql, &[id.into()]).await?.rows.is_empty() {
            return Err(BodyError::Application(EdgeExists(id)));
        }
        for node in [a, b] {
            let sql = "SELECT id FROM graph_node WHERE id = $1";
            if query(session, sql, &[node.into()]).await?.rows.is_empty() {
                let sql = "INSERT INTO graph_node (id) VALUES ($1)";
                query(session, sql, &[node.into()]).await?;
            }
        }
        let sql = "INSERT INTO graph_edge (id, a, b) VALUES ($1, $2, $3)";
        query(session, sql, &[id.into(), a.into(), b.into()]).await?;
        Ok(())
    }
}

struct Prune {
    source: i64,
}

impl<S: Session> TransactionBody<S> for Prune {
    type Output = usize;
    type Error = Infallible;

    fn reset(&mut self) {}

    async fn run(
        &mut self,
        session: &mut TrackedSession<'_, S>,
    ) -> Result<usize, BodyError<Infallible>> {
        let nodes = query(session, "SELECT id FROM graph_node ORDER BY id", &[]).await?;
        let edges = query(session, "SELECT a, b FROM graph_edge ORDER BY id", &[]).await?;
        let is_used = |node: &Value| edges.rows.iter().any(|row| row.contains(node));
        let mut pruned = 0;
        for row in nodes.rows.iter() {
            let Some(node) = row.first() else { continue };
            if *node == Value::Int(self.source) || is_used(node) {
                continue;
            }
            let sql = "DELETE FROM graph_node WHERE id = $1";
            query(session, sql, std::slice::from_ref(node)).await?;
            pruned += 1;
        }
        Ok(pruned)
    }
}
