//! Tracks where the two databases differ because of earlier statements.
//!
//! The server says which objects a statement has changed (`objects.sql`). If the simulator did not
//! execute that statement, those objects *diverge* until both sides drop them, create them again or
//! roll the change back. A later difference is attributed to the earlier statement only if its
//! statement can reach such an object, or if the transaction is aborted on one side only.

use std::collections::{BTreeMap, BTreeSet};

use libtest_mimic::Failed;

use super::client::{Client, Reply, Status};
use super::script::{names, outer_words, target};

/// Why something diverges. A statement that reaches several causes is attributed to the first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Cause {
    Unsupported,
    WrongError,
    WrongResult,
}

/// A cause, and the line of the statement that it started with.
pub(super) type Origin = (Cause, usize);

/// All objects that have one name.
#[derive(Default)]
struct Object {
    versions: BTreeSet<String>,
    uses: BTreeSet<String>,
}

/// The differences between the states of the two sides.
#[derive(Default)]
pub(super) struct Divergence {
    objects: BTreeMap<String, Object>,
    diverged: BTreeMap<String, Origin>,
    /// The value of `diverged` at the start of the transaction.
    committed: BTreeMap<String, Origin>,
    changed_in_transaction: BTreeSet<String>,
    /// The dependencies of each object that the server has dropped. If the object diverges, the
    /// simulator may still have it and refuse to drop them.
    dropped: BTreeMap<String, BTreeSet<String>>,
    /// Set while the transaction status differs.
    transaction: Option<Origin>,
}

fn has_verb(tag: &str, verbs: &str) -> bool {
    let verb = tag.split(' ').next().unwrap_or_default();
    verbs.split(' ').any(|known| known == verb)
}

/// Returns the cursor, prepared statement or savepoint that a statement defines or moves.
fn session_object(sql: &str) -> Option<String> {
    let mut words = outer_words(sql).into_iter().map(|(_, word)| word);
    match words.next()?.as_str() {
        "declare" | "prepare" | "savepoint" => words.next(),
        "fetch" | "move" | "close" | "deallocate" => words.next_back(),
        _ => None,
    }
}

impl Divergence {
    /// Prepares a new server.
    pub(super) fn new(server: &mut Client) -> Result<Divergence, Failed> {
        match server.query(include_str!("objects.sql"), "").error {
            Some(error) => Err(error.message.into()),
            None => Ok(Divergence::default()),
        }
    }

    /// Returns the names that a statement can reach, directly or through other objects.
    pub(super) fn reach(&self, sql: &str) -> BTreeSet<String> {
        let mut reached = names(sql);
        let mut pending: Vec<String> = reached.iter().cloned().collect();
        while let Some(name) = pending.pop() {
            let uses = self.objects.get(&name).into_iter().flat_map(|o| &o.uses);
            let new = uses.filter(|used| reached.insert((*used).clone()));
            pending.extend(new.cloned());
        }
        reached
    }

    /// Returns the earlier statement that may make `sql` differ.
    pub(super) fn origin(&self, sql: &str) -> Option<Origin> {
        let mut reached = self.reach(sql);
        if outer_words(sql)
            .first()
            .is_some_and(|(_, word)| word == "drop")
        {
            let name = target(sql).unwrap_or_default();
            let users = self.dropped.iter().filter(|(_, uses)| uses.contains(&name));
            reached.extend(users.map(|(name, _)| name.clone()));
        }
        let origins = reached.iter().filter_map(|name| self.diverged.get(name));
        self.transaction.or(origins.min().copied())
    }

    /// Reads the objects again, and returns the names of those that have changed.
    fn refresh(&mut self, server: &mut Client) -> Result<BTreeSet<String>, Failed> {
        let mut reply = server.query("SELECT * FROM information_schema.rowlock_objects()", "");
        if let Some(error) = reply.error {
            return Err(format!("cannot list the objects: {}", error.message).into());
        }
        let mut objects = BTreeMap::<String, Object>::new();
        for row in reply.completions.remove(0).rows {
            let field = |index: usize| row[index].as_deref().unwrap_or_default();
            let object = objects.entry(field(0).to_lowercase()).or_default();
            object.versions.insert(field(1).to_owned());
            object.uses.extend(names(field(2)));
        }
        let old = std::mem::replace(&mut self.objects, objects);
        let new = &self.objects;
        let differs = |name: &&String| {
            old.get(*name).map(|o| &o.versions) != new.get(*name).map(|o| &o.versions)
        };
        self.dropped.retain(|name, _| !new.contains_key(name));
        let gone = old.iter().filter(|(name, _)| !new.contains_key(*name));
        self.dropped
            .extend(gone.map(|(name, o)| (name.clone(), o.uses.clone())));
        let all = old.keys().chain(new.keys());
        Ok(all.filter(differs).cloned().collect())
    }

    /// Accounts for new sessions on both sides.
    pub(super) fn reconnect(&mut self, server: &mut Client) -> Result<(), Failed> {
        self.diverged = self.committed.clone();
        self.transaction = None;
        self.changed_in_transaction.clear();
        self.refresh(server).map(drop)
    }

    /// Accounts for a statement that both sides have answered. `origin` is the reason why it
    /// differs or, if it `is_equal`, why it might have.
    pub(super) fn record(
        &mut self,
        server: &mut Client,
        sql: &str,
        (real, simulated): (&Reply, &Reply),
        origin: Option<Origin>,
        is_equal: bool,
    ) -> Result<(), Failed> {
        let tag = real.tag();
        let mentioned = names(sql);
        let is_constant = has_verb(tag, "SELECT EXPLAIN")
            && !mentioned.contains("into")
            && !mentioned.contains("create")
            && !mentioned.iter().any(|name| self.objects.contains_key(name));
        // A query would take the transaction's snapshot, which these statements must not do.
        let is_control = has_verb(tag, "BEGIN START SET RESET SHOW SAVEPOINT RELEASE LOCK")
            || (has_verb(tag, "COMMIT ROLLBACK") && real.status != Status::Idle);
        let was_aborted = real.status == Status::Aborted;
        let existed: BTreeSet<String> = self.objects.keys().cloned().collect();
        let mut changed = if is_constant || is_control || was_aborted {
            BTreeSet::new()
        } else {
            self.refresh(server)?
        };
        if real.completions.is_empty() || tag == "ROLLBACK" {
            changed.clear();
        }
        let has_run = simulated.error.is_none();
        if has_run && real.error.is_some() && !has_verb(simulated.tag(), "SELECT") {
            changed.extend(target(sql));
        }
        let own = session_object(sql);
        changed.extend(own.clone().filter(|_| has_run || real.error.is_none()));
        let moves_data = has_verb(
            tag,
            "SELECT INSERT UPDATE DELETE MERGE COPY DO CALL EXECUTE",
        );
        let is_absent = matches!(
            simulated.code(),
            Some("42P01" | "42883" | "42704" | "3F000")
        ) && target(sql).is_some_and(|name| self.diverged.contains_key(&name))
            && !sql.contains(',');
        for name in &changed {
            let exists = self.objects.contains_key(name);
            let is_dropped = has_verb(tag, "DROP") && !exists && mentioned.contains(name);
            let is_defined = has_verb(tag, "CREATE SAVEPOINT")
                && (!existed.contains(name) || tag == "CREATE FUNCTION");
            if (is_dropped && (has_run || is_absent)) || (is_defined && is_equal) {
                self.diverged.remove(name);
            } else if let Some(origin) = origin
                && (!is_equal || moves_data || own.is_some())
            {
                self.diverged.entry(name.clone()).or_insert(origin);
            }
        }
        self.changed_in_transaction.extend(changed);
        self.track_transaction(real, simulated, origin);
        Ok(())
    }

    fn track_transaction(&mut self, real: &Reply, simulated: &Reply, origin: Option<Origin>) {
        let earlier = self.transaction.or(origin);
        self.transaction = earlier.filter(|_| real.status != simulated.status);
        if real.status != Status::Idle {
            return;
        }
        let changed = std::mem::take(&mut self.changed_in_transaction);
        let commits = |reply: &Reply| reply.tag() == "COMMIT";
        if real.tag() == "ROLLBACK" && simulated.tag() == "ROLLBACK" {
            self.diverged = self.committed.clone();
        } else if let Some(origin) = earlier.filter(|_| commits(real) != commits(simulated)) {
            for name in changed {
                self.diverged.entry(name).or_insert(origin);
            }
        }
        self.committed = self.diverged.clone();
    }
}
