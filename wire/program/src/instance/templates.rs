//! Starts runs of a command as copies of a process that has already done its startup work.
//!
//! The [supervisor](Supervisor::copy) freezes such a *template* and forks it. A copy has the
//! template's environment variables, and therefore uses the same port, pipes and files. So a
//! template serves **one running copy at a time**. Its other copies must be
//! [suspended](Instance::suspend), in which state they neither run nor are read.

use std::collections::{HashSet, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rowlock_supervisor::{Environment, Supervisor};

use super::Instance;
use crate::driver::Driven;
use crate::idle::Detector;
use crate::idle_signal::IdleSignal;
use crate::price::FORK_STEPS;
use crate::service::Relay;
use crate::{Files, Kind, Program, ProgramError, StackLogging, is_confined};

/// The number of templates that are kept for one program. Each takes as much memory as a run. A
/// long search alternates among nine seeds, so this suffices for two starting times.
const TEMPLATES_MAX: usize = 20;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The templates of one program, from which its runs are copied. Dropping this value kills each
/// template once its copies are gone.
#[derive(Debug, Default)]
pub struct Templates(Arc<Mutex<Pool>>);

#[derive(Debug, Default)]
struct Pool {
    /// The templates in the order of their last use.
    templates: VecDeque<Arc<Template>>,
    /// The values with which the program has been started.
    known: HashSet<StartValues>,
    /// Whether the program is no longer copied, for example because a copy has changed a file.
    is_closed: bool,
    has_copied: bool,
}

/// The values that a program may read while it starts, and that a copy therefore inherits: its seed
/// and time, and the [name of its process](Program::for_process).
type StartValues = (Environment, Option<Arc<str>>);

#[derive(Debug)]
struct Template {
    instance: Mutex<Instance>,
    values: StartValues,
    /// Whether a copy exists that is not suspended.
    is_busy: AtomicBool,
}

/// Whether an instance was started or copied.
#[derive(Debug)]
pub(super) enum Origin {
    Started,
    Candidate(Box<Candidate>),
    Copied(Lease),
}

/// An instance that becomes a template if its supervisor freezes it.
#[derive(Debug)]
pub(super) struct Candidate {
    pool: Arc<Mutex<Pool>>,
    program: Program,
    environment: Environment,
}

/// The right of a copy to use the port, the pipes and the files of its template.
#[derive(Debug)]
pub(super) struct Lease {
    template: Arc<Template>,
    is_held: bool,
}

impl Template {
    /// Returns whether one copy has taken over the template's files, so that no other may run.
    fn is_stale(&self) -> bool {
        lock(&self.instance).is_stale()
    }
}

impl Lease {
    /// Takes the lease unless another copy holds it, and discards what an earlier holder has left
    /// unread. Returns whether the lease is now held.
    fn acquire(&mut self) -> bool {
        if !self.is_held && !self.template.is_busy.swap(true, Ordering::SeqCst) {
            self.is_held = true;
            let template = lock(&self.template.instance);
            template.sockets.discard_pending();
            template.process.output.discard_pending();
            template.process.events.discard_pending();
        }
        self.is_held
    }

    fn release(&mut self) {
        if std::mem::take(&mut self.is_held) {
            self.template.is_busy.store(false, Ordering::SeqCst);
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.release();
    }
}

impl Templates {
    /// Returns a value with which every run is a real start.
    pub fn disabled() -> Templates {
        let templates = Templates::default();
        lock(&templates.0).close();
        templates
    }

    /// Starts a run of `program` with private files, as [`Program::start_driven`] does. All calls
    /// must pass the same program, with or without its stack logger, and for any of its processes.
    ///
    /// The first run with each `environment` and process is a real start, because many are used only once. If
    /// the program can be copied, the second leaves a template, and further runs take milliseconds.
    ///
    /// # Errors
    ///
    /// As for [`Program::start_driven`].
    pub fn start(
        &self,
        program: &Program,
        environment: Option<Environment>,
        allows_network: bool,
    ) -> Result<Box<dyn Driven>, ProgramError> {
        let files = Files::default();
        let mut pool = lock(&self.0);
        if let Some(environment) = environment.filter(|e| e.has_virtual_time)
            && !allows_network
            && may_be_copied(program)
            && (program.in_memory.is_some() || is_confined()?)
            && let values = (environment, program.process_name.clone())
            && !pool.known.insert(values.clone())
        {
            // Such a program starts anew, but must leave a search as many steps as a process does.
            if let Some(in_memory) = &program.in_memory {
                return Ok(in_memory.start(program, Some(environment), FORK_STEPS));
            }
            if let Some(copy) = pool.copy(&values) {
                return Ok(Box::new(copy));
            }
            if !pool.is_closed {
                let origin = Origin::Candidate(Box::new(Candidate {
                    pool: Arc::clone(&self.0),
                    program: program.clone(),
                    environment,
                }));
                let instance =
                    Instance::start_as(origin, program, Some(environment), Some(false), &files);
                return Ok(Box::new(instance?));
            }
        }
        program.start_driven(environment, allows_network, &files)
    }

    /// Returns whether any run has been a copy. Such a run can outlast the end of copying.
    pub fn have_been_used(&self) -> bool {
        lock(&self.0).has_copied
    }

    /// Returns whether runs of the program are being copied.
    pub fn are_in_use(&self) -> bool {
        !lock(&self.0).templates.is_empty()
    }
}

/// Returns whether a program is a command that communicates only through what a [`Lease`] covers. A
/// program that uses a service could get a response, and so run, while it is suspended.
fn may_be_copied(program: &Program) -> bool {
    matches!(
        program.kind,
        Kind::Command {
            has_stdin: false,
            ..
        }
    ) && !program.has_services()
        && program.stack_logging == StackLogging::Off
        && program.sqlite.is_none()
}

impl Pool {
    /// Returns a copy of a template with these values, if one is free and can be copied.
    fn copy(&mut self, values: &StartValues) -> Option<Instance> {
        if self.templates.iter().any(|template| template.is_stale()) {
            self.close();
        }
        let mut templates = self.templates.iter().enumerate().rev();
        let (position, lease) = templates.find_map(|(position, template)| {
            let mut lease = Lease {
                template: Arc::clone(template),
                is_held: false,
            };
            (template.values == *values && lease.acquire()).then_some((position, lease))
        })?;
        let template = self.templates.remove(position)?;
        let Some(mut copy) = lock(&template.instance).copy() else {
            self.close();
            return None;
        };
        copy.origin = Origin::Copied(lease);
        self.keep(template);
        Some(copy)
    }

    /// Adds a template as the most recently used one.
    fn keep(&mut self, template: Arc<Template>) {
        self.has_copied = true;
        self.templates.extend((!self.is_closed).then_some(template));
        if self.templates.len() > TEMPLATES_MAX {
            self.templates.pop_front();
        }
    }

    fn close(&mut self) {
        self.is_closed = true;
        self.templates.clear();
    }
}

impl Instance {
    /// Returns whether this instance is a fork of a [template](Templates) instead of a real start.
    pub fn is_copy(&self) -> bool {
        matches!(self.origin, Origin::Copied(_))
    }

    fn is_stale(&self) -> bool {
        self.supervisor().is_some_and(Supervisor::is_stale)
    }

    /// Returns a copy of this template, or `None` if the caller must start the program instead.
    fn copy(&self) -> Option<Instance> {
        let idle_signal = self.idle_signal.as_ref().map(IdleSignal::create_in_place);
        let idle_signal = idle_signal.transpose().ok()?;
        let sockets = self.sockets.with_same_listener();
        Some(Instance {
            idle_signal,
            has_virtual_time: true,
            ..Instance::new(self.process.copy().ok()?, sockets, Relay::default())
        })
    }

    /// If the supervisor has frozen the program, keeps it as a template, and continues this run
    /// with a copy of it.
    pub(super) fn replace_if_frozen(&mut self) -> Result<(), ProgramError> {
        let Origin::Candidate(candidate) = &self.origin else {
            return Ok(());
        };
        if !self.supervisor().is_some_and(Supervisor::is_frozen) {
            return Ok(());
        }
        // Each copy begins with what the template has printed and reported.
        self.process.output.read();
        self.process.events.read()?;
        self.process.collect_event_writes();
        self.idle_signal.as_mut().map_or(Ok(()), IdleSignal::hide)?;
        let environment = candidate.environment;
        let values = (environment, candidate.program.process_name.clone());
        let pool = Arc::clone(&candidate.pool);
        let Some(copy) = self.copy() else {
            lock(&pool).close();
            *self =
                candidate
                    .program
                    .start_supervised(Some(environment), false, &Files::default())?;
            return Ok(());
        };
        self.origin = Origin::Started;
        // This closes the files in `/proc` that nobody will read again.
        self.detector = Detector::default();
        let template = Arc::new(Template {
            instance: Mutex::new(std::mem::replace(self, copy)),
            values,
            is_busy: AtomicBool::new(true),
        });
        lock(&pool).keep(Arc::clone(&template));
        self.origin = Origin::Copied(Lease {
            template,
            is_held: true,
        });
        Ok(())
    }

    /// Declares that the caller will not use this idle instance before it has called
    /// [`resume`](Self::resume). If the instance is a copy, its [template](Templates) can serve other
    /// runs in the meantime.
    pub fn suspend(&mut self) {
        // A copy that has made its template stale keeps the lease, because it may wake by itself.
        if let Origin::Copied(lease) = &mut self.origin
            && !lease.template.is_stale()
            && self
                .idle_signal
                .as_mut()
                .map_or(Ok(()), IdleSignal::hide)
                .is_ok()
        {
            lease.release();
        }
    }

    /// Ends a [suspension](Self::suspend). Returns `false` if the instance cannot continue, because
    /// another copy of its template is running or has changed a file. The caller must then drop it.
    #[must_use]
    pub fn resume(&mut self) -> bool {
        let Origin::Copied(lease) = &mut self.origin else {
            return true;
        };
        lease.acquire()
            && !self.is_stale()
            && self
                .idle_signal
                .as_mut()
                .map_or(Ok(()), IdleSignal::show)
                .is_ok()
    }
}
