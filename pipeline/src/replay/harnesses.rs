//! Creates the harnesses that run schedules. A harness resets a database and executes the steps of
//! a schedule on it, either on the simulator or on a real server.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use rowlock_real::server;
use rowlock_scenarios::harness::{Harness, HarnessError};

use super::{OnEvent, ReplayEvent, ReplayOptions, Target};
use crate::input::{self, InputFile};
use crate::live::{LiveHarness, Sandbox, Target as LiveTarget};
use crate::replay::scripts::{ReplayItem, select_items};
use crate::run::Failure;
use crate::{ServerVersion, database, supervise};

/// A harness, and the simulated version that is closest to its server.
pub(crate) type VersionedHarness<'a> = (&'a mut dyn Harness, ServerVersion);

/// An open harness.
struct OpenHarness {
    harness: Box<dyn Harness>,
    /// The server's own description, such as `PostgreSQL 15.18`.
    description: String,
    /// The server's version, or `None` if that version is not simulated.
    version: Option<ServerVersion>,
}

/// The harnesses of one command. Each is opened on first use and reused for all schedules of its
/// version.
pub(crate) struct HarnessCache<'a> {
    target: &'a Target,
    sandbox: Sandbox,
    /// The harnesses, by the version that was asked for when they were opened. The key `None`
    /// stands for the server that the target names.
    open: BTreeMap<Option<ServerVersion>, OpenHarness>,
    /// Whether a real server is installed, for each version that has been looked up.
    installed: BTreeMap<ServerVersion, bool>,
    /// The versions that have been reported as unavailable.
    reported: BTreeSet<ServerVersion>,
}

impl<'a> HarnessCache<'a> {
    pub(crate) fn new(config: &'a ReplayOptions) -> HarnessCache<'a> {
        HarnessCache {
            target: &config.target,
            sandbox: config.sandbox,
            open: BTreeMap::new(),
            installed: BTreeMap::new(),
            reported: BTreeSet::new(),
        }
    }

    /// Reads the files of a replay. A case that names no version gets the version of the server
    /// that it will run on, so that its expected outcomes are those of that server.
    ///
    /// # Errors
    /// Fails if a file is invalid or the server is unusable.
    pub(crate) fn load_schedules(
        &mut self,
        config: &ReplayOptions,
    ) -> Result<Vec<InputFile>, Failure> {
        let defaults = self.target.default_versions()?;
        let load = |defaults| {
            let paths = config.paths.clone();
            supervise::load(&config.limits, move || {
                input::load_schedules(&paths, defaults, &[])
            })
        };
        let loaded = load(defaults)?;
        let items = select_items(&loaded, &config.filter, &config.pinned);
        let unnamed = items.iter().find(|item| !item.names_version());
        let (Some(item), Target::Live(_)) = (unnamed, self.target) else {
            return Ok(loaded);
        };
        let wanted = item.version;
        let key = self.key(item);
        let open = self.open(key)?;
        match open.version.filter(|found| *found != wanted) {
            Some(found) => load(defaults.with(found)),
            None => Ok(loaded),
        }
    }

    /// Returns the harness for a schedule, opening it if necessary. If the server is not of the
    /// schedule's version, reports a warning. The result is then `None` for a case that names its
    /// version, because its outcomes are not expected to hold on another.
    ///
    /// # Errors
    /// Fails if the server does not start, is unreachable or must not be used.
    pub(crate) fn get_or_open(
        &mut self,
        item: &ReplayItem<'_>,
        on_event: &mut OnEvent<'_>,
    ) -> Result<Option<VersionedHarness<'_>>, Failure> {
        let wanted = item.version;
        let key = self.key(item);
        let open = self.open(key)?;
        let found = open.version;
        let server = open.description.clone();
        if found != Some(wanted) && item.case.version.is_some() {
            on_event(ReplayEvent::Warning(&format!(
                "{}: {}: not replayed, because it requires {wanted} and the server is \
                 {server}",
                item.case.name(),
                item.name
            )))?;
            return Ok(None);
        }
        if found != Some(wanted) && self.reported.insert(wanted) {
            on_event(ReplayEvent::Warning(&format!(
                "replaying schedules for {wanted} on {server}; results can differ \
                 between versions"
            )))?;
        }
        let harness = &mut *self.open(key)?.harness;
        Ok(Some((harness, found.unwrap_or(wanted))))
    }

    /// Returns the key in `open` of the harness for a schedule. The key is a server version, or
    /// `None` for the server that the target itself selects.
    ///
    /// On a real server, the schedule's version is used only if the target names no version and a
    /// server of that version is installed.
    fn key(&mut self, item: &ReplayItem<'_>) -> Option<ServerVersion> {
        let wanted = item.version;
        match self.target {
            Target::Simulator(_) => Some(self.target.version().unwrap_or(wanted)),
            Target::Live(LiveTarget::Postgres | LiveTarget::MySql(_, None)) => {
                let mut open = self.open.iter();
                if let Some((key, _)) = open.find(|(_, open)| open.version == Some(wanted)) {
                    return *key;
                }
                if !item.names_version() && server::is_selected_by_variable(wanted.dialect()) {
                    return None;
                }
                let installed = self.installed.entry(wanted);
                let is_installed = *installed.or_insert_with(|| server::is_installed(wanted));
                is_installed.then_some(wanted)
            }
            Target::Live(_) => None,
        }
    }

    fn open(&mut self, key: Option<ServerVersion>) -> Result<&mut OpenHarness, Failure> {
        let vacant = match self.open.entry(key) {
            Entry::Occupied(open) => return Ok(open.into_mut()),
            Entry::Vacant(vacant) => vacant,
        };
        let environment = |error: HarnessError| Failure::Environment(error.message);
        let mut harness: Box<dyn Harness> = match (self.target, key) {
            (Target::Live(target), _) => {
                let target = key.map_or_else(|| target.clone(), LiveTarget::from);
                Box::new(LiveHarness::open_with(&target, self.sandbox).map_err(environment)?)
            }
            (Target::Simulator(_), Some(version)) => database::harness(version),
            (Target::Simulator(_), None) => unreachable!("a simulator always has a version"),
        };
        let description = harness.version().map_err(environment)?;
        Ok(vacant.insert(OpenHarness {
            version: ServerVersion::from_release(harness.dialect(), &description),
            harness,
            description,
        }))
    }
}
