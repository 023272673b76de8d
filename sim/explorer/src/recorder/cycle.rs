//! Finds the dependency cycle that explains a run, and names its transactions and rows.

use std::collections::BTreeSet;

use rowlock_model::Guarantee;
use rowlock_model::inspection::{self, Dependency};
use rowlock_model::schedule::SessionId;

use super::tables::Tables;
use crate::property::adya::{DependencyKind, Edge};
use crate::state::history::HistoryState;

/// Describes a cycle of dependencies between the committed transactions of a run, for a report. It
/// is the shortest cycle of the kind `anomaly` if there is one, and otherwise of another kind. If
/// the transactions form no cycle, it looks for a lost update whose read and write are in two
/// transactions of one session.
///
/// `involved`, if given, holds the tables that are known to matter for the violation. The result is
/// empty if the cycle passes through any other table, or if there is no cycle. The connection
/// numbers in `history` are the server's session IDs.
pub(super) fn describe(
    history: &HistoryState,
    anomaly: Option<Guarantee>,
    sessions: &[(SessionId, String)],
    tables: &Tables,
    involved: Option<&BTreeSet<u32>>,
) -> Vec<Dependency> {
    let session = |at: usize| {
        let conn = history.transactions[at].conn;
        match sessions.iter().find(|(id, _)| usize::from(id.0) == conn) {
            Some((_, label)) => label.clone(),
            None => format!("session {conn}"),
        }
    };
    let candidates = anomaly.into_iter().chain(Guarantee::ANOMALIES);
    // G1a, the read of an aborted write, is a single dependency and not a cycle.
    let mut cyclic = candidates.filter(|anomaly| *anomaly != Guarantee::NoG1a);
    let cycle = cyclic.find_map(|anomaly| history.find_anomaly(&[anomaly]));
    let is_between_transactions = cycle.is_some();
    let edges = cycle.map_or_else(|| stale_read(history), |cycle| cycle.edges);
    let mut crossed = edges.iter().map(|edge| history.chains[edge.chain].table);
    if involved.is_some_and(|involved| crossed.any(|table| !involved.contains(&table))) {
        return Vec::new();
    }
    let name = |at: usize| {
        let is_ambiguous = |edge: &Edge| edge.from != at && session(edge.from) == session(at);
        if is_between_transactions && edges.iter().any(is_ambiguous) {
            format!("{} #{}", session(at), history.transactions[at].number)
        } else {
            session(at)
        }
    };
    let dependency = |edge: &Edge| {
        let chain = &history.chains[edge.chain];
        let row = chain.versions.iter().find_map(|v| v.row.as_ref());
        Dependency {
            from: name(edge.from),
            to: name(edge.to),
            kind: match edge.kind {
                DependencyKind::Ww => inspection::DependencyKind::WriteWrite,
                DependencyKind::Wr => inspection::DependencyKind::WriteRead,
                DependencyKind::RwItem | DependencyKind::RwPredicate => {
                    inspection::DependencyKind::ReadWrite
                }
            },
            object: tables.describe_row(chain.table, row),
        }
    };
    edges.iter().map(dependency).collect()
}

/// Finds a session that read a row in one transaction and wrote it in a later one, without noticing
/// that another session had changed it in between. This is the lost update of code that runs in
/// autocommit mode: its statements are serializable, but the sessions as wholes form a cycle.
fn stale_read(history: &HistoryState) -> Vec<Edge> {
    let (edges, _) = history.dependencies();
    let conn = |at: usize| history.transactions[at].conn;
    let of_kind = |kind| edges.iter().filter(move |edge| edge.kind == kind);
    let reads = of_kind(DependencyKind::RwItem).filter(|read| conn(read.from) != conn(read.to));
    for read in reads {
        let returns = |edge: &&Edge| {
            let is_reverse = edge.from == read.to && conn(edge.to) == conn(read.from);
            is_reverse && edge.chain == read.chain
        };
        let Some(write) = of_kind(DependencyKind::Ww).find(returns) else {
            continue;
        };
        // The write itself reads the new version, but an earlier statement must not have.
        let mut rereads = of_kind(DependencyKind::Wr).filter(returns);
        if rereads.all(|reread| reread.to == write.to) {
            return vec![*read, *write];
        }
    }
    Vec::new()
}
