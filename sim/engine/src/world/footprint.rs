//! Records the objects that a step reads and writes.

use crate::database::Footprint;

/// Collects the 64-bit identifiers of the objects that a step accesses. When recording is off, it
/// costs one branch per access.
#[derive(Clone, Debug, Default)]
pub struct FootprintRecorder {
    on: bool,
    reads: Vec<u64>,
    writes: Vec<u64>,
}

impl FootprintRecorder {
    /// Clears the footprint and starts recording.
    pub fn begin(&mut self) {
        self.on = true;
        self.reads.clear();
        self.writes.clear();
    }

    /// Clears the footprint and stops recording.
    pub fn stop(&mut self) {
        self.on = false;
        self.reads.clear();
        self.writes.clear();
    }

    /// Returns whether recording is on, so that callers can skip computing an identifier.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.on
    }

    /// Records a read of the object `name`.
    #[inline]
    pub fn read(&mut self, name: u64) {
        if self.on {
            self.reads.push(name);
        }
    }

    /// Records a write to the object `name`.
    #[inline]
    pub fn write(&mut self, name: u64) {
        if self.on {
            self.writes.push(name);
        }
    }

    /// Returns the footprint recorded so far, in canonical order.
    pub fn footprint(&self) -> Footprint {
        let mut footprint = Footprint::default();
        self.footprint_into(&mut footprint);
        footprint
    }

    /// Like `footprint`, but reuses the allocations of the argument.
    pub fn footprint_into(&self, Footprint { reads, writes }: &mut Footprint) {
        writes.clone_from(&self.writes);
        writes.sort_unstable();
        writes.dedup();
        reads.clear();
        reads.extend(
            self.reads
                .iter()
                .filter(|name| writes.binary_search(name).is_err()),
        );
        reads.sort_unstable();
        reads.dedup();
    }
}
