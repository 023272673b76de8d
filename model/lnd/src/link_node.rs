//! Write skew between opening a payment channel and closing one. A *link node* is the row that
//! describes a peer. Opening a channel needs the peer's link node, and closing the peer's last
//! channel removes it.
//!
//! ```sql
//! CREATE TABLE link_node (peer text PRIMARY KEY, body text NOT NULL, writes int NOT NULL);
//! CREATE TABLE channel (id bigint PRIMARY KEY, peer text NOT NULL);
//! ```
//!
//! The invariant is that *every open channel has a link node*. The opener reads the node and writes
//! the channel; the closer reads the channels and deletes the node. Unless the opener makes a dummy
//! write ([`Touch`]) to the node, both commit at READ COMMITTED and REPEATABLE READ. At READ
//! COMMITTED no dummy write helps, because each transaction has already made the read on which its
//! decision depends.

use std::convert::Infallible;
use std::sync::Arc;

use rowlock_claims::retry::{BodyError, TrackedSession, TransactionBody};
use rowlock_model::{Session, Value};

use crate::{Touch, TouchTarget, query};

/// A transaction that adds a channel to a peer. It also inserts the peer's row in `link_node` if
/// that is missing.
#[derive(Clone, Debug)]
pub struct OpenChannel {
    /// The channel id.
    pub channel: i64,
    /// The peer's name.
    pub peer: Arc<str>,
    /// The dummy write to make to the peer's row in `link_node` if it already exists, so that this
    /// transaction conflicts with one that deletes the row.
    pub touch: Touch,
}

impl<S: Session> TransactionBody<S> for OpenChannel {
    type Output = ();
    type Error = Infallible;

    fn reset(&mut self) {}

    async fn run(
        &mut self,
        session: &mut TrackedSession<'_, S>,
    ) -> Result<(), BodyError<Infallible>> {
        let peer = Value::Text(Arc::clone(&self.peer));
        let sql = "SELECT body FROM link_node WHERE peer = $1";
        let found = query(session, sql, std::slice::from_ref(&peer)).await?;
        if found.rows.is_empty() {
            let sql = "INSERT INTO link_node (peer, body, writes) VALUES ($1, 'new', 0)";
            query(session, sql, std::slice::from_ref(&peer)).await?;
        } else {
            let node = TouchTarget {
                table: "link_node",
                key: ("peer", peer.clone()),
                rewrite_column: "body",
                counter_column: "writes",
            };
            self.touch.apply(session, node).await?;
        }
        let sql = "INSERT INTO channel (id, peer) VALUES ($1, $2)";
        query(session, sql, &[self.channel.into(), peer]).await?;
        Ok(())
    }
}

/// A transaction that removes a channel. It also deletes the peer's row in `link_node` if the peer
/// has no channel left.
#[derive(Clone, Debug)]
pub struct CloseChannel {
    /// The channel id.
    pub channel: i64,
    /// The peer's name.
    pub peer: Arc<str>,
}

impl<S: Session> TransactionBody<S> for CloseChannel {
    type Output = ();
    type Error = Infallible;

    fn reset(&mut self) {}

    async fn run(
        &mut self,
        session: &mut TrackedSession<'_, S>,
    ) -> Result<(), BodyError<Infallible>> {
        let peer = [Value::Text(Arc::clone(&self.peer))];
        let sql = "DELETE FROM channel WHERE id = $1";
        query(session, sql, &[self.channel.into()]).await?;
        let open = query(session, "SELECT id FROM channel WHERE peer = $1", &peer).await?;
        if open.rows.is_empty() {
            query(session, "DELETE FROM link_node WHERE peer = $1", &peer).await?;
        }
        Ok(())
    }
}
