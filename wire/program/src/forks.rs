//! Starts a Python command as a fork of a process that has already done its imports.
//!
//! That process is the command itself, frozen at the end of its [prelude](Prelude): after the last import before
//! it could notice which start it is. Nothing is imported out of order, so a script may change `sys.path` or patch
//! a module first, as gevent does. Whatever draws an ID, reads the clock or starts a thread runs after the fork, with
//! the seed and time of its own start. `python/prelude.py` is the part that runs inside the program.
//!
//! A frozen prelude belongs to one [process name](Program::for_process). Its forks keep its database URL, whose port
//! the supervisor redirects. They get the other variables that differ between starts anew.
//!
//! A fork differs from a real start in its memory addresses, and in the secret for Python's hashes, which determines
//! the order of a set of strings. A search repeats a few seeds, so each gets a prelude with its own secret. In episodes,
//! every start has a new seed, which selects one of `SECRETS_PER_PROCESS` preludes. The caller must therefore compare
//! forks with real starts, repeat a failure with real starts, and state [that bound](Forks::secrets_per_process) with a
//! pass. Nothing is forked unless it has [entered](Forks::enter) a value of [`Forks`].

use std::cell::RefCell;
use std::collections::HashMap;
use std::ffi::OsString;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use rowlock_supervisor::{Config, Environment, Network, Prelude, Supervisor};

use crate::files::PrivateView;
use crate::instance::wait_for;
use crate::language::Language;
use crate::process::{Addresses, Process};
use crate::sockets::Sockets;
use crate::{Endpoint, Files, Kind, Program, StackLogging, events, idle_signal, python, watchdog};

/// The variable with which the user turns forks off.
const SWITCH_VARIABLE: &str = "ROWLOCK_FORKS";

/// The variable that makes `sitecustomize.py` report a prelude. Its value lists the [`own_variables`].
const PRELUDE_VARIABLE: &str = "ROWLOCK_PRELUDE";

/// The number of preludes among which the episodes choose for each process.
const SECRETS_PER_PROCESS: u64 = 3;

/// The number of real starts with one seed after which a search forks. The forks then have to repeat what those
/// starts have done, and a short search pays neither for a prelude nor for the repetition of a failure.
const REAL_STARTS_PER_SEED: u32 = 6;

/// The number of preludes that the searches of a check may keep. Each takes as much memory as a run.
const SEARCH_PRELUDES_MAX: usize = 20;

/// The time after which a prelude is given up, because it seems to wait for something that never comes.
const TIMEOUT: Duration = Duration::from_secs(60);

thread_local! {
    static CURRENT: RefCell<Option<(Forks, Purpose)>> = const { RefCell::new(None) };
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The stage of a check for which a thread starts programs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// A search, which starts each program with a few seeds again and again.
    Search,
    /// Episodes that may fork, in a check with this seed.
    Episodes(u64),
    /// Episodes that must have real starts.
    RealEpisodes,
}

/// The stages of a check that may fork.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// Every start is a real one.
    Nowhere,
    /// Only the episodes may fork.
    Episodes,
    /// The searches and the episodes may fork.
    Everywhere,
}

impl Reach {
    /// Returns the stages in which the user allows forks.
    pub fn allowed() -> Reach {
        match std::env::var_os(SWITCH_VARIABLE) {
            Some(value) if value == "off" => Reach::Nowhere,
            _ => Reach::Everywhere,
        }
    }
}

/// Whether the starts for one [`Purpose`] are forks.
#[derive(Debug, Default)]
pub struct Switch {
    is_on: AtomicBool,
    has_forked: AtomicBool,
}

impl Switch {
    /// Turns forks on or off, and forgets those so far.
    pub fn set(&self, is_on: bool) {
        self.is_on.store(is_on, SeqCst);
        self.has_forked.store(false, SeqCst);
    }

    /// Returns whether a start has been a fork since the last call of [`set`](Self::set).
    pub fn has_forked(&self) -> bool {
        self.has_forked.load(SeqCst)
    }
}

/// The frozen preludes of one check. Clones share them.
#[derive(Clone, Debug)]
pub struct Forks(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    is_allowed: bool,
    searches: Switch,
    episodes: Switch,
    is_refuted: AtomicBool,
    /// Whether forks have ever been [adopted](Forks::adopt_for_episodes) for episodes.
    has_shared_secret: AtomicBool,
    /// The number of points in the prelude of each command that could be forked, once it has been measured.
    lengths: Mutex<HashMap<u64, Outcome<u32>>>,
    /// The number of starts that searches have made with each key.
    starts: Mutex<HashMap<Key, u32>>,
    preludes: Mutex<HashMap<Key, Outcome<Arc<Frozen>>>>,
}

/// The result of running a prelude, for which other threads can wait. It is `None` if that has failed.
type Outcome<T> = Arc<OnceLock<Option<T>>>;

/// The digest of a command, the name of its process, and the seed of a prelude.
type Key = (u64, Option<Arc<str>>, u64);

/// A process that is frozen at the end of its prelude.
#[derive(Debug)]
pub(crate) struct Frozen {
    process: Mutex<Process>,
    /// Whether a fork has failed, after which no other may be made.
    has_failed: AtomicBool,
    /// This keeps others from getting the port in the URL of the process.
    sockets: Mutex<Sockets>,
}

impl Frozen {
    /// Returns the address that the forks have been given.
    pub(crate) fn endpoint(&self) -> Endpoint {
        lock(&self.sockets).endpoint()
    }
}

/// Restores the earlier [`Forks`] and [`Purpose`] of its thread when it is dropped.
#[derive(Debug)]
#[must_use = "the purpose ends when this value is dropped"]
pub struct Entered(Option<(Forks, Purpose)>);

impl Drop for Entered {
    fn drop(&mut self) {
        CURRENT.set(self.0.take());
    }
}

impl Forks {
    /// Creates the value for a check that has no prelude yet.
    pub fn new(reach: Reach) -> Forks {
        let shared = Shared {
            is_allowed: reach != Reach::Nowhere,
            ..Shared::default()
        };
        shared.searches.set(reach == Reach::Everywhere);
        Forks(Arc::new(shared))
    }

    /// Returns the value that this thread has entered, if any.
    pub fn current() -> Option<Forks> {
        CURRENT.with_borrow(|current| Some(current.as_ref()?.0.clone()))
    }

    /// Lets this thread fork the programs that it starts for `purpose`, while the switch for that is on.
    pub fn enter(&self, purpose: Purpose) -> Entered {
        Entered(CURRENT.replace(Some((self.clone(), purpose))))
    }

    /// Returns the switch for searches.
    pub fn in_searches(&self) -> &Switch {
        &self.0.searches
    }

    /// Returns the switch for episodes, which is off at first.
    pub fn in_episodes(&self) -> &Switch {
        &self.0.episodes
    }

    /// Returns whether a program has been started that may have a prelude, and forks are allowed.
    pub fn have_candidate(&self) -> bool {
        self.0.is_allowed && !lock(&self.0.lengths).is_empty()
    }

    /// Records a start that could be a fork. Returns `false` if a search has to make a real one nevertheless.
    fn note_start(&self, key: &Key, purpose: Purpose) -> bool {
        lock(&self.0.lengths).entry(key.0).or_default();
        if purpose != Purpose::Search {
            return true;
        }
        let mut starts = lock(&self.0.starts);
        let is_forked = |count: &&u32| **count > REAL_STARTS_PER_SEED;
        let is_full = starts.values().filter(is_forked).count() >= SEARCH_PRELUDES_MAX;
        let count = starts.entry(key.clone()).or_default();
        *count += u32::from(*count < REAL_STARTS_PER_SEED || !is_full);
        *count > REAL_STARTS_PER_SEED
    }

    /// Records that the results of episodes will rest on forks, since a trial has shown no difference.
    pub fn adopt_for_episodes(&self) {
        self.0.has_shared_secret.store(true, SeqCst);
    }

    /// Returns the number of secrets for hashes to which forks have limited each worker in episodes, if they have.
    pub fn secrets_per_process(&self) -> Option<u64> {
        let has_shared = self.0.has_shared_secret.load(SeqCst);
        has_shared.then_some(SECRETS_PER_PROCESS)
    }

    /// Records that a fork has behaved differently from a real start.
    pub fn refute(&self) {
        self.0.is_refuted.store(true, SeqCst);
    }

    /// Returns whether [`refute`](Self::refute) has been called.
    pub fn are_refuted(&self) -> bool {
        self.0.is_refuted.load(SeqCst)
    }
}

/// Returns the seed of the prelude that the process `name` continues in episodes, if its own is `seed`. No two
/// processes share a prelude, since they would not share a secret in production either.
fn shared_seed(check_seed: u64, name: &str, seed: u64) -> u64 {
    let first = check_seed.wrapping_mul(31);
    let mix = |sum: u64, byte: u8| sum.wrapping_mul(31).wrapping_add(byte.into());
    let process = name.bytes().fold(first, mix);
    process
        .wrapping_mul(SECRETS_PER_PROCESS)
        .wrapping_add(seed % SECRETS_PER_PROCESS)
}

/// Returns the names of the variables that differ between the starts of one process, apart from the database's.
fn own_variables(view: &PrivateView) -> Vec<&'static str> {
    let mut names = vec![
        events::PATH_VARIABLE,
        idle_signal::PATH_VARIABLE,
        watchdog::MARKER_VARIABLE,
    ];
    let of_view = view.variables.iter().map(|(name, _)| *name);
    names.extend(of_view.filter(|name| *name != python::BYTECODE_VARIABLE));
    names
}

/// A start of a Python command that may be a fork.
pub(crate) struct Start<'a> {
    forks: Forks,
    purpose: Purpose,
    program: &'a Program,
    environment: Environment,
    key: Key,
}

impl<'a> Start<'a> {
    /// Returns `None` if this start of `program` has to be a real one, whatever the switches say.
    pub(crate) fn plan(program: &'a Program, config: &Config) -> Option<Start<'a>> {
        let (forks, purpose) = CURRENT.with_borrow(Clone::clone)?;
        let Kind::Command {
            argv,
            directory,
            variables,
            has_virtual_timers: false,
            has_stdin: false,
            ..
        } = &program.kind
        else {
            return None;
        };
        let environment = config.environment.filter(|it| it.has_virtual_time)?;
        let is_suitable = config.network.is_some()
            && config.sqlite.is_none()
            && program.stack_logging == StackLogging::Off
            && program.language() == Language::Python;
        is_suitable.then_some(())?;
        let mut hasher = DefaultHasher::new();
        let dialect = program.protocol.default_port();
        (argv, directory, variables, dialect, program.has_idle_signal).hash(&mut hasher);
        let name = program.process_name.clone();
        let seed = match purpose {
            Purpose::Search => environment.seed,
            // A producer has no name. Its arguments differ for each job.
            Purpose::Episodes(seed) => shared_seed(seed, name.as_deref()?, environment.seed),
            Purpose::RealEpisodes => name.as_ref().map(|_| environment.seed)?,
        };
        let key = (hasher.finish(), name, seed);
        forks.note_start(&key, purpose).then_some(())?;
        Some(Start {
            forks,
            purpose,
            program,
            environment,
            key,
        })
    }

    /// Starts the program as [`Process::start`] would. Returns `None` if the caller has to call that instead.
    pub(crate) fn fork(
        &self,
        database: Endpoint,
        config: &Config,
        view: Option<&Arc<PrivateView>>,
        variables: &[(&str, OsString)],
    ) -> Option<Process> {
        let switch = match self.purpose {
            Purpose::Search => self.forks.in_searches(),
            Purpose::Episodes(_) => self.forks.in_episodes(),
            Purpose::RealEpisodes => return None,
        };
        // A prelude has read the real files.
        let view = view.filter(|it| switch.is_on.load(SeqCst) && it.view.is_pristine())?;
        let frozen = self.frozen(variables)?;
        let mut config = config.clone();
        let alias = (frozen.endpoint().port, database.port);
        config.network.as_mut()?.aliases.push(alias);
        let own = own_variables(view);
        let mut variables = [&view.variables[..], variables].concat();
        variables.retain(|(name, _)| own.contains(name));
        let process = lock(&frozen.process);
        (!frozen.has_failed.load(SeqCst)).then_some(())?;
        let fork = process.fork_prelude(config, view, &variables);
        frozen.has_failed.store(fork.is_err(), SeqCst);
        let mut fork = fork.ok()?;
        fork.prelude = Some(Arc::clone(&frozen));
        switch.has_forked.store(true, SeqCst);
        Some(fork)
    }

    /// Returns the prelude for this start, after running it if necessary.
    fn frozen(&self, variables: &[(&str, OsString)]) -> Option<Arc<Frozen>> {
        let shared = &self.forks.0;
        let length = Arc::clone(lock(&shared.lengths).entry(self.key.0).or_default());
        let length = (*length.get_or_init(|| {
            let (process, _) = self.run(Prelude::Measure, variables)?;
            process.supervisor()?.prelude_length()
        }))?;
        let freeze = || {
            let (mut process, sockets) = self.run(Prelude::FreezeAt(length), variables)?;
            // The supervisor of a fork could not stop at an event of the prelude.
            let is_usable = process.supervisor()?.is_frozen() && process.events.is_empty();
            process.output.read();
            is_usable.then(|| {
                Arc::new(Frozen {
                    process: Mutex::new(process),
                    has_failed: AtomicBool::new(false),
                    sockets: Mutex::new(sockets),
                })
            })
        };
        let frozen = Arc::clone(lock(&shared.preludes).entry(self.key.clone()).or_default());
        frozen.get_or_init(freeze).clone()
    }

    /// Runs the program until it is frozen or has ended.
    fn run(&self, goal: Prelude, variables: &[(&str, OsString)]) -> Option<(Process, Sockets)> {
        let sockets = Sockets::listen(self.program.protocol).ok()?;
        let view = Files::default().view(self.program.directory()).ok()??;
        let addresses = Addresses {
            database: sockets.endpoint(),
            http_port: None,
        };
        let config = Config {
            environment: Some(Environment {
                seed: self.key.2,
                ..self.environment
            }),
            network: Some(Network::default()),
            watches_closes: true,
            prelude: Some(goal),
            ..Config::default()
        };
        let mut variables = variables.to_vec();
        variables.push((PRELUDE_VARIABLE, own_variables(&view).join(" ").into()));
        let kind = &self.program.kind;
        let mut process = Process::start(kind, addresses, config, Some(view), &variables).ok()?;
        let start = Instant::now();
        let is_done = |it: &Supervisor| it.is_frozen() || it.has_ended();
        while !process.supervisor().is_some_and(is_done) {
            (start.elapsed() < TIMEOUT).then_some(())?;
            process.output.read();
            process.events.read().ok()?;
            let mut interests = Vec::new();
            let limit = process.interests(&mut interests);
            wait_for(&mut interests, limit).ok()?;
        }
        process.events.read().ok()?;
        Some((process, sockets))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn each_process_and_check_has_its_own_few_preludes() {
        let mut all = BTreeSet::new();
        for (check, name) in [(0, "worker-1"), (0, "worker-2"), (1, "worker-1")] {
            all.extend((0..100).map(|seed| shared_seed(check, name, seed)));
        }
        assert_eq!(all.len() as u64, 3 * SECRETS_PER_PROCESS);
    }
}
