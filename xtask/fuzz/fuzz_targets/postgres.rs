//! Fuzzes the simulated PostgreSQL.

#![no_main]

use rowlock_fuzz::{harness, mutate, run};

libfuzzer_sys::fuzz_target!(|input: &[u8]| run(input, harness::postgres));
libfuzzer_sys::fuzz_mutator!(|data: &mut [u8], size: usize, max_size: usize, seed: u32| {
    mutate(data, size, max_size, seed)
});
