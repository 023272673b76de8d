//! Checks what the command compiles, and what a user of `rowlock` or `rowlock-embedded` compiles.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use crate::{read, root};

/// Returns the name of each crate that Cargo compiles for the arguments in `selection`, and
/// `CRATE/FEATURE` for each of their features.
fn compiled_with(selection: &[&str]) -> BTreeSet<String> {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--locked", "--offline"])
        .args(selection)
        .args(["--edges", "normal,build", "--prefix", "none"])
        .args(["--format", "{p}|{f}|"])
        .env("CARGO_RESOLVER_FEATURE_UNIFICATION", "selected")
        .current_dir(root())
        .output()
        .unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");
    let mut compiled = BTreeSet::new();
    for line in String::from_utf8_lossy(&output.stdout).lines() {
        let name = line.split(' ').next().unwrap();
        let features = line.rsplit('|').nth(1).unwrap().split(',');
        compiled.insert(name.to_owned());
        compiled.extend(features.map(|feature| format!("{name}/{feature}")));
    }
    compiled
}

#[test]
fn a_feature_compiles_only_what_it_provides() {
    // Each of these must be compiled with exactly the features that follow it.
    let expected = [
        ("rowlock-sql-postgres", "postgres"),
        ("rowlock-sql-mysql-sqlite", "mysql sqlite live-sqlite"),
        ("rowlock-reports/html", "html"),
        ("maud", "html"),
        ("rowlock-real", "live live-sqlite"),
        ("rowlock-program", "live live-sqlite"),
        ("tokio", "live live-sqlite"),
        ("libsqlite3-sys", "live-sqlite"),
        ("rowlock-wire", ""),
        ("rowlock-claims", ""),
        ("rowlock-pipeline", ""),
        ("rowlock-reports/scan", ""),
        ("quick-junit", ""),
        ("schemars", ""),
        ("rowlock-explorer/selfcheck", ""),
        ("rustls", ""),
        ("sqlx", ""),
    ];
    for feature in ["postgres", "mysql", "sqlite", "html", "live", "live-sqlite"] {
        let compiled = compiled_with(&[
            "--package=rowlock-embedded",
            "--no-default-features",
            "--features",
            feature,
        ]);
        for (item, features) in expected {
            assert_eq!(
                compiled.contains(item),
                features.split(' ').any(|name| name == feature),
                "whether the feature `{feature}` compiles {item}"
            );
        }
    }
}

/// Cargo resolves a dependency that a weak feature names even if nothing compiles it, and permits one
/// version of SQLite in a project. `cargo tree` does not show such a dependency.
#[test]
fn only_one_feature_makes_cargo_resolve_sqlite() {
    let manifest: toml::Table = read(Path::new("packages/embedded/Cargo.toml"))
        .parse()
        .unwrap();
    for (feature, enabled) in manifest["features"].as_table().unwrap() {
        let mut enabled = enabled
            .as_array()
            .unwrap()
            .iter()
            .filter_map(toml::Value::as_str);
        let names_sqlite = enabled.any(|name| {
            ["rowlock-real/sqlite", "rowlock-real?/sqlite", "live-sqlite"].contains(&name)
        });
        assert_eq!(
            names_sqlite,
            feature == "live-sqlite",
            "the feature `{feature}`"
        );
    }
}

/// A test tool must not choose the version of a project's driver, and this one must compile in seconds.
#[test]
fn the_crate_for_closures_compiles_no_driver_and_no_simulator() {
    let compiled = compiled_with(&["--package=rowlock", "--all-features"]);
    assert!(compiled.contains("tokio"));
    let is_forbidden = |name: &&String| {
        name.starts_with("sqlx") || name.contains("sqlite") || name.starts_with("rowlock-")
    };
    let forbidden: Vec<_> = compiled.iter().filter(is_forbidden).collect();
    assert!(forbidden.is_empty(), "`rowlock` depends on {forbidden:?}");
}

/// Building the command is the first thing that a newcomer waits for.
#[test]
fn the_command_compiles_no_large_crate_that_it_does_not_use() {
    let compiled = compiled_with(&["--package=rowlock-cli"]);
    assert!(compiled.contains("rowlock-real"));
    assert!(
        !compiled.contains("sqlx-core"),
        "only the adapters of the claim library may use sqlx"
    );
    assert!(
        !compiled.contains("icu_normalizer"),
        "run `cargo update idna_adapter --precise 1.0.0`; see the entry for `url` in Cargo.toml"
    );
}
