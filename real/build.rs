//! Passes this crate's level of optimization to its code, for which Rust has no `cfg` option.

fn main() -> Result<(), std::env::VarError> {
    let level = std::env::var("OPT_LEVEL")?;
    println!("cargo::rustc-env=ROWLOCK_REAL_OPT_LEVEL={level}");
    println!("cargo::rerun-if-changed=build.rs");
    Ok(())
}
