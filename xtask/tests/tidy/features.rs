//! Checks what the command compiles, and what a user of the `rowlock` library compiles with each
//! Cargo feature.

use std::collections::BTreeSet;
use std::process::Command;

use crate::root;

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
        ("rowlock-wire/postgres", "postgres"),
        ("pgwire", "postgres"),
        ("rowlock-sql-mysql-sqlite", "mysql sqlite"),
        ("rowlock-wire/mysql", "mysql"),
        ("mysql_common", "mysql"),
        ("rowlock-embedded/_programs", "postgres mysql"),
        ("rowlock-claims/mutations", "actors"),
        ("rowlock-lnd", "actors"),
        ("rowlock-claims", "actors claims"),
        ("rowlock-reports/html", "html"),
        ("maud", "html"),
        ("rowlock-commands", ""),
        ("rowlock-reports/scan", ""),
        ("quick-junit", ""),
        ("schemars", ""),
        ("rowlock-explorer/selfcheck", ""),
        ("rustls", ""),
        ("sqlx", ""),
    ];
    for feature in ["postgres", "mysql", "sqlite", "actors", "claims", "html"] {
        let compiled = compiled_with(&[
            "--package=rowlock",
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
