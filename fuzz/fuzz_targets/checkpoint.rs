//! Fuzzes checkpoints.

#![no_main]

use rowlock_fuzz::{harness, run};

libfuzzer_sys::fuzz_target!(|input: &[u8]| run(input, harness::checkpoint));
