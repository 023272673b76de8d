//! Runs the inputs on which a fuzz target once failed, and examples. See `xtask/fuzz/README.md`.

#[expect(unreachable_pub, reason = "the fuzz targets import this module too")]
#[path = "../../../../xtask/fuzz/src/harness/mod.rs"]
mod harness;

use std::fs;
use std::panic::catch_unwind;
use std::path::Path;

fn check_regressions(name: &str, target: fn(&[u8])) {
    let regressions = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../xtask/fuzz/regressions");
    let entries = fs::read_dir(regressions.join(name)).unwrap();
    let mut files = Vec::from_iter(entries.map(|entry| entry.unwrap().path()));
    assert!(!files.is_empty());
    files.retain(|file| catch_unwind(|| target(&fs::read(file).unwrap())).is_err());
    assert!(files.is_empty(), "these inputs fail: {files:#?}");
}

#[test]
fn postgres() {
    check_regressions("postgres", harness::postgres);
}

#[test]
fn mysql() {
    check_regressions("mysql", harness::mysql);
}

#[test]
fn sqlite() {
    check_regressions("sqlite", harness::sqlite);
}

#[test]
fn scenario() {
    check_regressions("scenario", |input| drop(harness::scenario(input)));
}

#[test]
fn schedule() {
    check_regressions("schedule", harness::schedule);
}

#[test]
fn spec() {
    check_regressions("spec", harness::spec);
}

#[test]
fn wire() {
    check_regressions("wire", harness::wire);
}
