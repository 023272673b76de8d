//! Fuzzes scenario files.

#![no_main]

use rowlock_fuzz::{harness, mutate, run, save_schedule_seed};

libfuzzer_sys::fuzz_target!(|input: &[u8]| run(input, |input| {
    if let Some(schedule) = harness::scenario(input) {
        save_schedule_seed(&schedule);
    }
}));
libfuzzer_sys::fuzz_mutator!(|data: &mut [u8], size: usize, max_size: usize, seed: u32| {
    mutate(data, size, max_size, seed)
});
