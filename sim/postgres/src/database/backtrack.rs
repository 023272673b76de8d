//! Implements [`Backtrack`]: undo, fingerprints and footprints.

use rowlock_engine::database::{Backtrack, Footprint, Mark};

use super::Postgres;

impl Backtrack for Postgres {
    #[inline]
    fn mark(&self) -> Mark {
        self.store.mark()
    }

    fn undo_to(&mut self, mark: Mark) {
        self.store.undo_to(mark);
    }

    fn fingerprint(&mut self) -> u128 {
        self.store.fingerprint()
    }

    fn fingerprint_parts(&self) -> Vec<(u128, String)> {
        self.store.world.fingerprint_parts()
    }

    fn object_kind(&self, name: u64) -> String {
        format!("the object {name:#x}")
    }

    fn next_object_ids(&self) -> u64 {
        0
    }

    #[inline]
    fn rules_version(&self) -> u64 {
        let world = &self.store.world;
        let observed =
            2 * world.observed_order_count() as u64 + u64::from(world.is_clock_observed());
        let deadlines = self
            .store
            .usage
            .as_ref()
            .map_or(0, |u| u.deadline_version());
        let contended = self.store.contention.version();
        let retyped = u64::from(self.store.field_types.has_changed);
        let named = u64::from(self.store.tracks_table_names);
        self.store.fingerprint_detail() + 4 * (observed + deadlines + contended + retyped + named)
    }

    fn fingerprint_rules(&self) -> u64 {
        self.rules_version() << 32 | u64::from(self.store.world.rules_version())
    }

    fn begin_footprint(&mut self) {
        self.store.begin_footprint();
    }

    fn end_footprint(&mut self) {
        self.store.end_footprint();
    }

    fn footprint(&self) -> Footprint {
        self.store.footprint()
    }

    fn footprint_into(&self, footprint: &mut Footprint) {
        self.store.world.footprint.footprint_into(footprint);
    }
}
