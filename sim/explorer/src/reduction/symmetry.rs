//! Symmetry reduction: states that differ only by a permutation of workers declared as identical
//! are explored once.
//!
//! The members of each class of identical processes are sorted by their own state (history,
//! sessions, and the status of those sessions in the server). Processes and sessions are renumbered
//! in that order, and the fingerprint under this numbering is the state's canonical fingerprint.
//! For any order, equal fingerprints imply that one state is a permutation of the other. Ties in
//! the order therefore cost extra states, but never correctness.
//!
//! The reduction is sound only while identities are unobservable. It is disabled for the whole
//! search by a statement that may expose session ids (`Reduce::exposes_session_ids`), an error that
//! names sessions, or a monitor that distinguishes processes. The same goes for a process that
//! reads its name, unless [`super::abstraction`] can permute the names too.

use rowlock_engine::database::Renaming;
use rowlock_model::schedule::{Choice, ProcessId, Run, SessionId};
use rustc_hash::FxHashMap;

use super::abstraction::StateAbstraction;
use crate::state::global::{Connection, GlobalState, ProcessState, Timer};
use crate::state::hash::mix;
use crate::state::learned::Fact;

/// The state of symmetry reduction: the classes of identical processes, and the *canonical*
/// permutation of the current state. That permutation sorts the processes of each class by their
/// own states, so that global states which differ only in the numbering of these processes become
/// equal.
#[derive(Clone, Debug, Default)]
pub(crate) struct Symmetry {
    /// The processes of each class, in ascending order. Singleton classes are omitted.
    classes: Vec<Vec<usize>>,
    /// A buffer for the keys by which one group of identical processes is sorted.
    keys: Vec<SortKey>,
    /// The renumbering of processes and sessions that is being built while the identical processes
    /// of a state are sorted.
    permutation: Permutation,
    /// All permutations used so far. Each comes with the same renumbering in the form that the
    /// server needs, as new session ids and process names.
    permutations: Vec<(Permutation, Renaming)>,
    ids: FxHashMap<Permutation, u32>,
    /// The index in `permutations` for the most recent state.
    current: u32,
    cache: CanonicalCache,
    single_renamings: SingleSessionRenamings,
}

/// The key by which identical processes are sorted. The upper 56 bits are part of the process's
/// *color*, a hash of its own state, and the lowest 8 bits are its index. A collision of colors can
/// leave equivalent states unmerged, but never loses a state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct SortKey(u64);

impl SortKey {
    fn new(color: u128, process: usize) -> SortKey {
        SortKey((color >> 64) as u64 & !0xff | process as u64)
    }

    fn process(self) -> usize {
        usize::from(self.0 as u8)
    }

    fn has_same_color(&self, other: &SortKey) -> bool {
        self.0 >> 8 == other.0 >> 8
    }
}

/// Maps the fingerprints of recent states to their canonical fingerprints, which they have after
/// identical processes are sorted. Most steps lead to a state that was already reached by another
/// path, so this saves most of the sorting. The cache is direct-mapped to limit its memory use.
#[derive(Clone, Debug, Default)]
struct CanonicalCache {
    slots: Vec<(u128, u128, u32)>,
    filled: usize,
}

impl CanonicalCache {
    /// The initial and the maximum number of slots.
    const SIZES: (usize, usize) = (1 << 9, 1 << 17);

    #[inline]
    fn find(&self, fingerprint: u128) -> Option<(u128, u32)> {
        let at = fingerprint as usize & self.slots.len().checked_sub(1)?;
        let (found, canonical, permutation) = self.slots[at];
        (found == fingerprint && fingerprint != 0).then_some((canonical, permutation))
    }

    fn insert(&mut self, fingerprint: u128, canonical: u128, permutation: u32) {
        let size = self.slots.len();
        if self.filled >= size && size < CanonicalCache::SIZES.1 {
            let larger = (size * 2).max(CanonicalCache::SIZES.0);
            let old = std::mem::replace(&mut self.slots, vec![(0, 0, 0); larger]);
            for slot in old {
                self.slots[slot.0 as usize & (larger - 1)] = slot;
            }
        }
        self.filled += 1;
        let at = fingerprint as usize & (self.slots.len() - 1);
        self.slots[at] = (fingerprint, canonical, permutation);
    }
}

/// Cached renamings of session ids that map one session to 1 and all others to 0. Hashing the
/// server's state of a session under such a renaming gives a value that does not depend on any
/// session's actual id.
#[derive(Clone, Debug, Default)]
struct SingleSessionRenamings {
    /// The renaming for each session id, with the index of the process for which it was created. An
    /// entry is replaced if the session now belongs to another process.
    cache: Vec<Option<(u8, Renaming)>>,
}

impl SingleSessionRenamings {
    fn get(&mut self, global: &GlobalState, process: usize, server: SessionId) -> &Renaming {
        let at = usize::from(server.0);
        if self.cache.len() <= at {
            self.cache.resize(at + 1, None);
        }
        let is_known = matches!(&self.cache[at], Some((of, _)) if usize::from(*of) == process);
        if !is_known {
            let number = global.next_renaming_number();
            self.cache[at] = Some((
                process as u8,
                global.single_session_renaming(process, server, number),
            ));
        }
        match &self.cache[at] {
            Some((_, renaming)) => renaming,
            None => unreachable!("the renaming was just created"),
        }
    }
}

/// A renumbering of processes and sessions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Permutation {
    pub(super) process: Vec<u8>,
    pub(super) conn: Vec<u8>,
}

impl Permutation {
    fn is_identity(&self) -> bool {
        let same = |numbers: &[u8]| {
            numbers
                .iter()
                .enumerate()
                .all(|(at, n)| usize::from(*n) == at)
        };
        same(&self.process) && same(&self.conn)
    }

    fn make_identity(&mut self) {
        for numbers in [&mut self.process, &mut self.conn] {
            for (at, number) in numbers.iter_mut().enumerate() {
                *number = at as u8;
            }
        }
    }

    /// Applies the permutation to a choice.
    pub(crate) fn apply(&self, choice: Choice) -> Choice {
        let process = |p: ProcessId| ProcessId(self.process[usize::from(p.0)]);
        let session = |s: SessionId| SessionId(self.conn[usize::from(s.0)]);
        map_ids(choice, process, session)
    }

    /// Applies the inverse permutation to a choice.
    pub(crate) fn apply_inverse(&self, choice: Choice) -> Choice {
        let back = |numbers: &[u8], new: u8| {
            numbers
                .iter()
                .position(|n| *n == new)
                .expect("a permutation contains every index") as u8
        };
        let process = |p: ProcessId| ProcessId(back(&self.process, p.0));
        let session = |s: SessionId| SessionId(back(&self.conn, s.0));
        map_ids(choice, process, session)
    }
}

fn map_ids(
    choice: Choice,
    process: impl Fn(ProcessId) -> ProcessId,
    session: impl Fn(SessionId) -> SessionId,
) -> Choice {
    match choice {
        Choice::Step(p, r) => Choice::Step(process(p), r),
        Choice::Resume(s) => Choice::Resume(session(s)),
        Choice::Continue(s) => Choice::Continue(session(s)),
        Choice::Route(s, backend) => Choice::Route(session(s), backend),
        Choice::Deadlock(s) => Choice::Deadlock(session(s)),
        Choice::Expire(s) => Choice::Expire(session(s)),
        Choice::Crash(p) => Choice::Crash(process(p)),
        Choice::DetectDisconnect(s) => Choice::DetectDisconnect(session(s)),
        Choice::Kill(s) => Choice::Kill(session(s)),
        Choice::LoseConnection(p, r, loss) => Choice::LoseConnection(process(p), r, loss),
        Choice::RunLate(s) => Choice::RunLate(session(s)),
        Choice::Advance(by) => Choice::Advance(by),
        Choice::Cancel(p, r) => Choice::Cancel(process(p), r),
        Choice::Preempt(run, point) => {
            let run = match run {
                Run::Step(p, r) => Run::Step(process(p), r),
                Run::Resume(s) => Run::Resume(session(s)),
                Run::Continue(s) => Run::Continue(session(s)),
                Run::Route(s, backend) => Run::Route(session(s), backend),
                Run::Late(s) => Run::Late(session(s)),
            };
            Choice::Preempt(run, point)
        }
    }
}

impl Symmetry {
    /// Groups the processes into classes of identical ones: the instances of one `ProcessSpec` that
    /// agree in whether they may crash. This does not check whether anything can distinguish the
    /// instances, such as a statement that reads a session id.
    pub(crate) fn declared(global: &GlobalState) -> Symmetry {
        let mut classes: Vec<Vec<usize>> = vec![Vec::new(); 2 * global.tries.len()];
        for (process, actor) in global.config.actors.iter().enumerate() {
            // A process that may crash is not interchangeable with one that may not.
            classes[2 * actor.trie + usize::from(actor.may_crash)].push(process);
        }
        classes.retain(|class| class.len() > 1);
        Symmetry {
            classes,
            permutation: Permutation {
                process: (0..global.config.actors.len()).map(|p| p as u8).collect(),
                conn: Vec::new(),
            },
            ..Symmetry::default()
        }
    }

    /// Returns whether any processes are permuted.
    pub(crate) fn permutes(&self) -> bool {
        !self.classes.is_empty()
    }

    /// Stops permuting processes.
    pub(crate) fn disable(&mut self) {
        self.classes.clear();
        self.permutation.make_identity();
    }

    /// Returns the permutation that sorted the identical processes of the state whose fingerprint
    /// was computed last.
    pub(crate) fn permutation(&self) -> &Permutation {
        match self.permutations.get(self.current as usize) {
            Some((permutation, _)) => permutation,
            None => &self.permutation,
        }
    }

    /// Clears the cached fingerprints. Called before the search restarts, because the details that
    /// a fingerprint includes may have changed.
    pub(crate) fn restart(&mut self) {
        self.cache = CanonicalCache::default();
    }

    /// Returns the fingerprint that the current state has after its identical processes are sorted.
    /// States that differ only by a permutation of those processes thus usually get the same value.
    pub(crate) fn fingerprint(&mut self, global: &mut GlobalState) -> u128 {
        self.cached(global, Symmetry::canonicalize)
    }

    /// Like `fingerprint`, but also omits the details that `abstraction` has found to be
    /// unobservable, such as columns that nothing reads.
    pub(crate) fn abstract_fingerprint(
        &mut self,
        global: &mut GlobalState,
        abstraction: &mut StateAbstraction,
    ) -> u128 {
        self.cached(global, |this, global, _| {
            let view = abstraction.view(global);
            this.sort_processes(global, |global, process, is_tied, _| {
                if is_tied {
                    abstraction.server_color(global, &view, process)
                } else {
                    abstraction.color(global, &view, process)
                }
            });
            let (permutation, renaming) = &this.permutations[this.current as usize];
            abstraction.fingerprint(global, &view, (permutation, renaming))
        })
    }

    #[inline]
    fn cached(
        &mut self,
        global: &mut GlobalState,
        canonicalize: impl FnOnce(&mut Symmetry, &mut GlobalState, u128) -> u128,
    ) -> u128 {
        let fingerprint = global.fingerprint();
        if let Some((canonical, permutation)) = self.cache.find(fingerprint) {
            self.current = permutation;
            return canonical;
        }
        let canonical = canonicalize(self, global, fingerprint);
        self.cache.insert(fingerprint, canonical, self.current);
        canonical
    }

    /// Selects the permutation that sorts each class of identical processes by `color`, a hash of a
    /// process's state. If several processes have the same value, `color` is called again for them
    /// with its Boolean argument set, and should then hash the server's state of their sessions to
    /// break the tie.
    #[inline]
    fn sort_processes(
        &mut self,
        global: &mut GlobalState,
        mut color: impl FnMut(&mut GlobalState, usize, bool, &mut SingleSessionRenamings) -> u128,
    ) {
        let mut sort_key = |process: usize, is_tied: bool| {
            let color = color(global, process, is_tied, &mut self.single_renamings);
            SortKey::new(color, process)
        };
        for class in &self.classes {
            self.keys.clear();
            self.keys.extend(class.iter().map(|p| sort_key(*p, false)));
            self.keys.sort_unstable();
            for ties in self
                .keys
                .chunk_by_mut(SortKey::has_same_color)
                .filter(|ties| ties.len() > 1)
            {
                for rank in ties.iter_mut() {
                    *rank = sort_key(rank.process(), true);
                }
                ties.sort_unstable();
            }
            for (slot, rank) in class.iter().zip(&self.keys) {
                self.permutation.process[rank.process()] = *slot as u8;
            }
        }
        let Permutation { process, conn } = &mut self.permutation;
        global.permute_connections(process, conn);
        self.intern_permutation(global);
    }

    fn canonicalize(&mut self, global: &mut GlobalState, fingerprint: u128) -> u128 {
        self.sort_processes(global, |global, process, is_tied, single| {
            if is_tied {
                global.server_color(process, single)
            } else {
                global.color(process)
            }
        });
        if self.permutation.is_identity() {
            return fingerprint;
        }
        let (permutation, renaming) = &self.permutations[self.current as usize];
        global
            .permuted_fingerprint(permutation, renaming)
            .unwrap_or_else(|| {
                self.permutation.make_identity();
                self.intern_permutation(global);
                fingerprint
            })
    }

    /// Interns the current permutation.
    fn intern_permutation(&mut self, global: &GlobalState) {
        self.current = match self.ids.get(&self.permutation) {
            Some(number) => *number,
            None => {
                let number = self.permutations.len() as u32;
                let mut renaming = global.server_renaming(&self.permutation);
                renaming.number = global.next_renaming_number();
                self.permutations.push((self.permutation.clone(), renaming));
                self.ids.insert(self.permutation.clone(), number);
                number
            }
        };
    }

    /// Returns the canonical hash of a terminal state: the minimum over all permutations of
    /// identical workers.
    pub(crate) fn canonical_outcome(global: &mut GlobalState) -> u128 {
        let mut symmetry = Symmetry::declared(global);
        if symmetry.permutes() {
            symmetry.least_outcome(global)
        } else {
            global.outcome_hash()
        }
    }

    fn least_outcome(&mut self, global: &mut GlobalState) -> u128 {
        let mut least = u128::MAX;
        self.permutation.make_identity();
        let mut orders: Vec<Vec<usize>> = vec![Vec::new()];
        for class in &self.classes {
            let before = std::mem::take(&mut orders);
            for order in permutations(class) {
                orders.extend(before.iter().map(|b| [b.as_slice(), &order].concat()));
            }
        }
        for order in orders {
            for (slot, process) in self.classes.iter().flatten().zip(order) {
                self.permutation.process[process] = *slot as u8;
            }
            let Permutation { process, conn } = &mut self.permutation;
            global.permute_connections(process, conn);
            let outcome = global.permuted_outcome(&self.permutation);
            least = least.min(outcome);
        }
        least
    }
}

/// Returns all permutations of a short slice.
fn permutations(of: &[usize]) -> Vec<Vec<usize>> {
    let [first, rest @ ..] = of else {
        return vec![Vec::new()];
    };
    let mut all = Vec::new();
    for shorter in permutations(rest) {
        for at in 0..=shorter.len() {
            let mut order = shorter.clone();
            order.insert(at, *first);
            all.push(order);
        }
    }
    all
}

impl GlobalState {
    /// Returns whether identical processes are still interchangeable, because nothing so far has
    /// observed a value that distinguishes them, such as a process name or a session id.
    pub(crate) fn is_symmetric(&self) -> bool {
        !self.learned.knows(Fact::NameObserved)
            && !self.db.exposes_session_ids()
            && self.has_symmetric_observers()
    }

    /// Returns whether nothing so far has distinguished identical processes, except by their names
    /// and by the UUIDs that they have generated. Symmetry reduction is then sound if it renames
    /// those values too.
    pub(crate) fn is_symmetric_up_to_identifiers(&self) -> bool {
        !self.db.usage_summary().exposes_sessions && self.has_symmetric_observers()
    }

    fn has_symmetric_observers(&self) -> bool {
        !self.learned.knows(Fact::IdentityObserved)
            // The transaction histories that tracing records contain process and session numbers,
            // and are not renumbered.
            && !self.is_tracing()
            && self.monitors.iter().all(|monitor| monitor.is_symmetric())
    }

    /// Returns a number that no other renaming has. The server caches digests by this number and
    /// keeps them from one search to the next, so numbering per search would mix them up.
    fn next_renaming_number(&self) -> u32 {
        self.renamings.set(self.renamings.get() + 1);
        self.renamings.get()
    }

    /// Hashes a process's own state outside the server.
    #[inline]
    fn color(&self, process: usize) -> u128 {
        let mut sum = self.state.process_hashes[process];
        if !self.state.timers.is_empty() {
            let now = self.db.now_micros();
            let mine = |timer: &&Timer| usize::from(timer.process) == process;
            for timer in self.state.timers.iter().filter(mine) {
                sum = sum.wrapping_add(timer.hash(0, now));
            }
        }
        if self.has_one_session_each() {
            let conn = &self.state.connections[process];
            // All open sessions are equivalent.
            return if *conn == Connection::open(process, 0) {
                sum
            } else {
                sum.wrapping_add(
                    Connection {
                        process: 0,
                        ..*conn
                    }
                    .hash(0),
                )
            };
        }
        let mine = |conn: &&Connection| usize::from(conn.process) == process;
        for (local, conn) in self.state.connections.iter().filter(mine).enumerate() {
            sum = sum.wrapping_add(
                Connection {
                    process: 0,
                    ..*conn
                }
                .hash(local),
            );
        }
        sum
    }

    /// Hashes the server-side state of a process's sessions.
    fn server_color(&mut self, process: usize, single: &mut SingleSessionRenamings) -> u128 {
        const OWN_LINE: u64 = 20;
        if self.has_one_session_each() {
            let server = self.server_id(process);
            let single = single.get(self, process, server);
            return self.session_color(server, single);
        }
        let mut sum = 0u128;
        let mut local = 0;
        for at in 0..self.state.connections.len() {
            if usize::from(self.state.connections[at].process) != process {
                continue;
            }
            local += 1;
            let server = self.server_id(at);
            let single = single.get(self, process, server);
            let server = self.session_color(server, single);
            let low = server as u64;
            let high = (server >> 64) as u64;
            sum = sum.wrapping_add(mix(OWN_LINE + local, low, high));
        }
        sum
    }

    fn session_color(&mut self, session: SessionId, single: &Renaming) -> u128 {
        self.db
            .session_renaming()
            .map_or(0, |server| server.session_color(session, single))
    }

    /// Returns a renaming that maps the session id `server` to 1 and all others to 0, and erases
    /// the name of `process`. Hashes under this renaming are comparable between identical
    /// processes.
    fn single_session_renaming(&self, process: usize, server: SessionId, number: u32) -> Renaming {
        let mut renaming = Renaming {
            number,
            sessions: vec![0; 256],
            ..Renaming::default()
        };
        renaming.sessions[usize::from(server.0)] = 1;
        self.rename_clients(process, &"".into(), &mut renaming);
        renaming
    }

    /// Numbers the sessions in the order of their processes' new numbers.
    fn permute_connections(&self, process: &[u8], conn: &mut Vec<u8>) {
        conn.clear();
        if self.has_one_session_each() {
            conn.extend_from_slice(process);
            return;
        }
        let number = |at: usize| (process[usize::from(self.state.connections[at].process)], at);
        for at in 0..self.state.connections.len() {
            let mine = number(at);
            let before = (0..self.state.connections.len()).filter(|other| number(*other) < mine);
            conn.push(before.count() as u8);
        }
    }

    /// Adds replacements to `renaming` that turn the name of `process` into `new`, including in the
    /// names of its further sessions. For example, `worker-1/2` becomes `worker-2/2`.
    pub(super) fn rename_clients(
        &self,
        process: usize,
        new: &std::sync::Arc<str>,
        renaming: &mut Renaming,
    ) {
        let actor = &self.config.actors[process];
        renaming.texts.push((actor.name.clone(), new.clone()));
        for local in 1..actor.sessions {
            let name = |of: &str| format!("{of}/{}", local + 1).into();
            renaming.texts.push((name(&actor.name), name(new)));
        }
    }

    fn server_renaming(&self, permutation: &Permutation) -> Renaming {
        let mut all = Renaming::default();
        let renaming = &mut all;
        renaming.sessions.extend(0..self.config.first_session);
        let lines = permutation
            .conn
            .iter()
            .map(|conn| self.config.first_session + conn);
        renaming.sessions.extend(lines);
        for (process, new) in permutation.process.iter().enumerate() {
            if process != usize::from(*new) {
                let name = self.config.actors[usize::from(*new)].name.clone();
                self.rename_clients(process, &name, renaming);
            }
        }
        all
    }

    /// Returns the fingerprint that the current state would have if its processes and sessions were
    /// renumbered by `permutation`. `renaming` is the same renumbering in the form that the server
    /// needs. Returns `None` if the server cannot rename sessions.
    fn permuted_fingerprint(
        &mut self,
        permutation: &Permutation,
        renaming: &Renaming,
    ) -> Option<u128> {
        let server = self.db.session_renaming()?.fingerprint_renamed(renaming);
        Some(self.combine_permuted(server, &permutation.process, &permutation.conn))
    }

    /// Hashes the server's state and the phase of each process (such as finished or crashed) at the
    /// end of a run, as if the processes were renumbered by `permutation`.
    fn permuted_outcome(&mut self, permutation: &Permutation) -> u128 {
        let renaming = &self.server_renaming(permutation);
        let server = self.with_abstraction(|db| {
            db.session_renaming()
                .map_or(0, |server| server.fingerprint_renamed(renaming))
        });
        let phase = |(at, process): (usize, &ProcessState)| {
            mix(2, u64::from(permutation.process[at]), process.phase as u64)
        };
        let phases = self.state.processes.iter().enumerate().map(phase);
        phases.fold(
            mix(1, server as u64, (server >> 64) as u64),
            u128::wrapping_add,
        )
    }
}

#[cfg(test)]
mod tests {
    use rowlock_model::schedule::RequestId;

    use super::*;

    #[test]
    fn permutation_round_trips() {
        let permutation = Permutation {
            process: vec![2, 0, 1],
            conn: vec![1, 2, 0],
        };
        assert!(!permutation.is_identity());
        let choice = Choice::Step(ProcessId(0), RequestId(7));
        let new = Choice::Step(ProcessId(2), RequestId(7));
        assert_eq!(permutation.apply(choice), new);
        assert_eq!(permutation.apply_inverse(new), choice);
        let resume = Choice::Resume(SessionId(2));
        assert_eq!(permutation.apply_inverse(permutation.apply(resume)), resume);
    }

    #[test]
    fn permutations_are_distinct() {
        let mut all = permutations(&[1, 2, 3, 4]);
        all.sort_unstable();
        all.dedup();
        assert_eq!(all.len(), 24);
    }
}
