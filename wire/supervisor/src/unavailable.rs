//! The interface on systems without supervision, where no [`Supervisor`] can exist.

use std::convert::Infallible;
use std::fs::File;
use std::io;
use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::Arc;
use std::time::Duration;

use crate::{Config, EventWrite, GoStack, Threads, Usage, ViewConfig};

pub(crate) fn can_access_memory() -> bool {
    false
}

/// Returns whether a [`View`] can be created, which it cannot on this system.
pub fn can_confine() -> bool {
    false
}

/// Returns whether an executable contains Go's runtime, which is not examined on this system.
///
/// # Errors
/// Never fails.
pub fn contains_go(_: &std::fs::File) -> io::Result<bool> {
    Ok(false)
}

/// The changes that were made in a [`View`].
#[derive(Debug)]
pub enum Layer {}

/// The files as a program sees them. This system cannot create one.
#[derive(Debug)]
pub struct View(Infallible);

#[expect(missing_docs, reason = "documented in the implementation for Linux")]
impl View {
    pub fn create(_: ViewConfig<'_>) -> io::Result<View> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub fn is_pristine(&self) -> bool {
        match self.0 {}
    }

    pub fn has_overlay(&self) -> bool {
        match self.0 {}
    }

    pub fn overlay_covers(&self, _: &Path) -> bool {
        match self.0 {}
    }

    pub fn layer(&self) -> Option<Arc<Layer>> {
        match self.0 {}
    }

    pub fn entrance(&self) -> Vec<BorrowedFd<'_>> {
        match self.0 {}
    }

    pub fn disable_inherited_descriptors(&self, _: &mut Command) -> io::Result<()> {
        match self.0 {}
    }

    pub fn refresh(&self) -> io::Result<()> {
        match self.0 {}
    }

    pub fn checkpoint(&self) {
        match self.0 {}
    }

    pub fn roll_back(&self) -> io::Result<()> {
        match self.0 {}
    }

    pub fn create_directory(&self, _: &Path) -> io::Result<File> {
        match self.0 {}
    }

    pub fn open(&self, _: &Path) -> io::Result<File> {
        match self.0 {}
    }
}

/// A supervised program. This system cannot start one.
#[derive(Debug)]
pub struct Supervisor(Infallible);

#[expect(missing_docs, reason = "documented in the implementation for Linux")]
impl Supervisor {
    pub fn spawn(_: Command, _: Config) -> io::Result<Supervisor> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub fn filter(_: &Config, _: bool) -> io::Result<Vec<u8>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub fn attach(_: i32, _: Config) -> io::Result<Supervisor> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub fn is_frozen(&self) -> bool {
        match self.0 {}
    }

    pub fn cancel_freezing(&self) {
        match self.0 {}
    }

    pub fn prelude_length(&self) -> Option<u32> {
        match self.0 {}
    }

    pub fn fork(&self, _: Config, _: &[(i32, BorrowedFd<'_>)]) -> io::Result<Supervisor> {
        match self.0 {}
    }

    pub fn copy(&self) -> io::Result<Supervisor> {
        match self.0 {}
    }

    pub fn go_stack(&self, _: impl FnOnce() -> Option<u64>) -> Option<GoStack> {
        match self.0 {}
    }

    pub fn is_stale(&self) -> bool {
        match self.0 {}
    }

    pub fn id(&self) -> i32 {
        match self.0 {}
    }

    pub fn threads(&self) -> Option<Threads> {
        match self.0 {}
    }

    pub fn has_ended(&self) -> bool {
        match self.0 {}
    }

    pub fn bell(&self) -> BorrowedFd<'_> {
        match self.0 {}
    }

    pub fn reset_bell(&self) {
        match self.0 {}
    }

    pub fn confirm_asleep(&self, _: &Threads) -> bool {
        match self.0 {}
    }

    pub fn is_current(&self, _: &Threads) -> bool {
        match self.0 {}
    }

    pub fn is_still(&self) -> bool {
        match self.0 {}
    }

    pub fn attend(&self) {
        match self.0 {}
    }

    pub fn stop_parking(&self) {
        match self.0 {}
    }

    pub fn pass_turn(&self) -> bool {
        match self.0 {}
    }

    pub fn exit_status(&self) -> Option<ExitStatus> {
        match self.0 {}
    }

    pub fn elapsed(&self) -> Duration {
        match self.0 {}
    }

    pub fn set_elapsed(&self, _: Duration) {
        match self.0 {}
    }

    pub fn set_wall_clock(&self, _: i64) {
        match self.0 {}
    }

    pub fn set_server_down(&self, _: bool) {
        match self.0 {}
    }

    pub fn terminate(&self) {
        match self.0 {}
    }

    pub fn take_wall_clock_read(&self) -> bool {
        match self.0 {}
    }

    pub fn take_monotonic_clock_read(&self) -> bool {
        match self.0 {}
    }

    pub fn next_deadline(&self) -> Option<Duration> {
        match self.0 {}
    }

    pub fn expire_next(&self) {
        match self.0 {}
    }

    pub fn expire_next_while_idle(&self) {
        match self.0 {}
    }

    pub fn proceed(&self, _: usize) {
        match self.0 {}
    }

    pub fn stop_at_events(&self, _: bool) {
        match self.0 {}
    }

    pub fn stopped_event(&self) -> Option<EventWrite> {
        match self.0 {}
    }

    pub fn take_event_writes(&self) -> Vec<Vec<u8>> {
        match self.0 {}
    }

    pub fn holds_event_write(&self) -> bool {
        match self.0 {}
    }

    pub fn pass_event(&self) {
        match self.0 {}
    }

    pub fn fail_event(&self) {
        match self.0 {}
    }

    pub fn kill_at_event(&self) {
        match self.0 {}
    }

    pub fn hold_waits(&self, _: bool) {
        match self.0 {}
    }

    pub fn begin_work(&self) {
        match self.0 {}
    }

    pub fn closers(&self) -> Option<std::collections::BTreeMap<u16, crate::Closer>> {
        match self.0 {}
    }

    pub fn release_children(&self) {
        match self.0 {}
    }

    pub fn usage(&self) -> Usage {
        match self.0 {}
    }

    pub fn written_files(&self) -> Vec<PathBuf> {
        match self.0 {}
    }

    pub fn holds_file_lock(&self) -> bool {
        match self.0 {}
    }

    pub fn awaited_services(&self) -> Vec<Option<crate::ServiceTraffic>> {
        match self.0 {}
    }

    pub fn stop_count(&self) -> u64 {
        match self.0 {}
    }

    pub fn unanswered_for(&self) -> Option<Duration> {
        match self.0 {}
    }
}
