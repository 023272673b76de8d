//! Makes Cargo link the command again after any change to the workspace's manifests or lock file.
//!
//! The crate `rowlock` refuses a command that is older than one of these files, and tells the user to run
//! `cargo build`. Without this script, that would not help after a change that Cargo finds irrelevant,
//! such as a new comment. The published package needs no such script, and does not include it.

fn main() -> std::io::Result<()> {
    let workspace = std::fs::read_to_string("../Cargo.toml")?;
    println!("cargo::rerun-if-changed=../Cargo.toml");
    println!("cargo::rerun-if-changed=../Cargo.lock");
    let lines = workspace.lines().skip_while(|line| *line != "members = [");
    for member in lines.skip(1).map_while(|line| line.split('"').nth(1)) {
        println!("cargo::rerun-if-changed=../{member}/Cargo.toml");
    }
    Ok(())
}
