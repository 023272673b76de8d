//! The text of the histories, by which two builds are shown to make the same runs.

use crate::check::Check;
use crate::poller::{Poller, lease};

fn check(interval: &str) -> Check {
    let poller = Poller::new(lease(interval, 1));
    poller.check().faults("crash").budget(2_000)
}

fn histories(check: Check) -> String {
    let file = tempfile::NamedTempFile::new().unwrap();
    let report = check.writing_histories(file.path()).run();
    report.assert_passes("none: once; crash: twice");
    std::fs::read_to_string(file).unwrap()
}

#[test]
fn the_histories_depend_on_the_workers_but_not_on_the_threads() {
    let one = histories(check("30 seconds"));
    for entry in ["Began({", "FaultBegan {", "\"job 1 handled\"", "Ended("] {
        assert!(one.contains(entry), "no line has {entry}");
    }
    assert!(one == histories(check("30 seconds").on_two_threads()));
    assert!(one != histories(check("40 seconds")));
}

#[test]
fn a_file_that_cannot_be_written_is_named() {
    let directory = tempfile::tempdir().unwrap();
    let check = check("30 seconds").writing_histories(directory.path());
    check.run().assert_says("cannot write");
}
