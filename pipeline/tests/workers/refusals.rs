//! Tests the cost of a worker that tries to connect many times between two sleeps.

use std::time::Duration;

use rowlock_model::work;
use rowlock_program::Startup;
use rowlock_program::driver::Input;
use rowlock_scripted::{Process, Scripted};

use crate::check::Outcome;

/// The number of attempts to connect between two sleeps.
const BURST: u64 = 50;

const PAUSE: Duration = Duration::from_secs(1);

async fn keep_connecting(process: Process) -> Outcome {
    loop {
        for _ in 0..BURST {
            assert!(process.connect().is_err());
        }
        process.sleep(PAUSE).await;
    }
}

#[test]
fn each_refused_connection_costs_a_step() {
    let startup = Startup {
        is_server_down: true,
        ..Startup::default()
    };
    let mut program = Scripted::start(startup, keep_connecting);
    for _ in 0..2 {
        let before = work::spent();
        assert!(program.react().unwrap().is_idle);
        program.give(Input::Timer);
        assert_eq!(work::spent() - before, BURST + 1);
    }
}
