//! Reads and writes the memory of a tracee. A bad address gives `EFAULT`.

use std::ffi::OsString;
use std::io::{IoSlice, IoSliceMut};
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::time::Duration;

use nix::errno::Errno;
use nix::libc;
use nix::sys::uio::{RemoteIoVec, process_vm_readv, process_vm_writev};
use nix::unistd::Pid;

/// The units of the second field of a `timespec` and of a `timeval`, in nanoseconds.
pub(super) const TIMESPEC: u32 = 1;
pub(super) const TIMEVAL: u32 = 1_000;

const PATH_BLOCK_BYTES: usize = 256;

/// The address space of a thread.
#[derive(Clone, Copy, Debug)]
pub(super) struct Memory(pub(super) Pid);

impl Memory {
    pub(super) fn read<const N: usize>(self, address: u64) -> nix::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.read_into(address, &mut bytes).map(|()| bytes)
    }

    pub(super) fn read_into(self, address: u64, bytes: &mut [u8]) -> nix::Result<()> {
        let base = address as usize;
        let len = bytes.len();
        let remote = [RemoteIoVec { base, len }];
        let count = process_vm_readv(self.0, &mut [IoSliceMut::new(bytes)], &remote)?;
        (count == len).then_some(()).ok_or(Errno::EFAULT)
    }

    pub(super) fn write(self, address: u64, bytes: &[u8]) -> nix::Result<()> {
        let base = address as usize;
        let len = bytes.len();
        let remote = [RemoteIoVec { base, len }];
        let count = process_vm_writev(self.0, &[IoSlice::new(bytes)], &remote)?;
        (count == len).then_some(()).ok_or(Errno::EFAULT)
    }

    pub(super) fn read_word(self, address: u64) -> nix::Result<u64> {
        self.read(address).map(u64::from_ne_bytes)
    }

    /// Reads a string that ends with a null byte, of at most `PATH_MAX` bytes.
    pub(super) fn read_path(self, mut address: u64) -> nix::Result<PathBuf> {
        let mut path = Vec::new();
        while path.len() < libc::PATH_MAX as usize {
            // An aligned block lies within one page, and the next page may not be mapped.
            let mut block = [0; PATH_BLOCK_BYTES];
            let block = &mut block[address as usize % PATH_BLOCK_BYTES..];
            self.read_into(address, block)?;
            let end = block.iter().position(|byte| *byte == 0);
            path.extend(&block[..end.unwrap_or(block.len())]);
            if end.is_some() {
                return Ok(OsString::from_vec(path).into());
            }
            address += block.len() as u64;
        }
        Err(Errno::ENAMETOOLONG)
    }

    /// Reads a `timespec` or a `timeval`.
    pub(super) fn read_time(self, address: u64, unit: u32) -> nix::Result<Duration> {
        let both = u128::from_le_bytes(self.read(address)?);
        let seconds = both as u64;
        let fraction = (both >> 64) as u64;
        if seconds > i64::MAX as u64 || fraction >= u64::from(1_000_000_000 / unit) {
            return Err(Errno::EINVAL);
        }
        Ok(Duration::new(seconds, fraction as u32 * unit))
    }

    /// Writes a `timespec` or a `timeval`, unless the address is null.
    pub(super) fn write_time(self, address: u64, unit: u32, time: Duration) -> nix::Result<()> {
        if address == 0 {
            return Ok(());
        }
        let both = u128::from(time.subsec_nanos() / unit) << 64 | u128::from(time.as_secs());
        self.write(address, &both.to_le_bytes())
    }
}
