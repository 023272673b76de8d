//! Dumps a temporary PostgreSQL server with its own `pg_dump`.

use std::process::{Command, Stdio};

use super::{Checksums, reject_omissions, text_rows};
use crate::client::DbSession;
use crate::directory::private_directory;
use crate::harness::postgres::PostgresHarness;
use crate::proxy::tables::postgres_checksum;
use crate::sandbox::Sandbox;
use crate::sandbox::postgres::UNRESTRICTED;

/// A query that lists the state which can affect a session, but which `pg_dump` does not include in
/// the dump of a database: roles, settings of databases and roles, and prepared transactions.
const OMISSIONS: &str = "
SELECT 'the role ' || rolname FROM pg_catalog.pg_roles
WHERE oid >= 16384 AND rolname NOT IN ('postgres', 'rowlock_bypassrls')
UNION ALL
SELECT 'the setting ' || split_part(setting, '=', 1)
FROM pg_catalog.pg_db_role_setting, unnest(setconfig) AS setting
WHERE setting NOT LIKE 'createrole\\_self\\_grant=%'
UNION ALL
SELECT 'the prepared transaction ' || gid FROM pg_catalog.pg_prepared_xacts";

/// Returns the statements that restore the planner's statistics.
const STATISTICS: &str = "
SELECT format('ANALYZE %I.%I;', schemaname, tablename) FROM pg_catalog.pg_stats
WHERE schemaname NOT IN ('pg_catalog', 'information_schema')
GROUP BY schemaname, tablename ORDER BY 1";

/// Lists the relations that store rows.
const RELATIONS: &str = "
SELECT oid::regclass::text FROM pg_catalog.pg_class
WHERE oid >= 16384 AND relkind IN ('r', 'm') AND relispopulated AND relpersistence <> 't'";

pub(crate) fn checksums(session: &mut DbSession) -> Result<Checksums, String> {
    let mut checksums = Checksums::new();
    for name in text_rows(session, RELATIONS)?.concat() {
        let checksum = text_rows(session, &postgres_checksum(&name))?.concat();
        checksums.insert(name, checksum.concat());
    }
    Ok(checksums)
}

/// Returns an SQL script that recreates the database `name`, with its rows if `with_rows` is true.
/// In that case `session` must be connected to the same database.
pub(crate) fn dump(
    session: &mut DbSession,
    harness: &PostgresHarness,
    name: &str,
    with_rows: bool,
) -> Result<String, String> {
    let server = harness
        .server()
        .ok_or("Rowlock can dump a database only on a temporary server that it has started")?;
    reject_omissions(&mut |sql| text_rows(session, sql), OMISSIONS)?;
    let directory = private_directory("dump").map_err(|error| error.to_string())?;
    let run = |program: &str, arguments: &[&str]| {
        let mut command = Command::new(server.program(program));
        // A `PG*` variable could direct the program to another server.
        let is_kept = |name: &std::ffi::OsString| name == "PATH" || name == "LD_LIBRARY_PATH";
        let kept = std::env::vars_os().filter(|(name, _)| is_kept(name));
        command.env_clear().envs(kept).stdin(Stdio::null());
        command.env("PGHOST", server.directory());
        // As an argument, a name could be taken for an option or a connection string.
        command.env("PGDATABASE", name);
        let output = command.args(arguments).current_dir(&directory).output();
        let output = output.map_err(|error| format!("cannot run {program}: {error}"))?;
        if !output.status.success() {
            let message = String::from_utf8_lossy(&output.stderr);
            return Err(format!("{program} failed: {}", message.trim()));
        }
        String::from_utf8(output.stdout).map_err(|error| format!("{program}: {error}"))
    };
    let arguments = [
        "--format=custom",
        "--compress=0",
        "--file=archive",
        "--encoding=UTF8",
        "--no-sync",
        "--no-password",
        "--username=postgres",
    ];
    let sections: &[&str] = if with_rows {
        &[]
    } else {
        // Limit the wait for locks. The program that holds a lock may itself be waiting for the
        // proxy, which is busy with this dump.
        &["--schema-only", "--lock-wait-timeout=5000"]
    };
    let role: &[&str] = match harness.target().sandbox {
        Sandbox::On => &["--role", UNRESTRICTED],
        Sandbox::Off => &[],
    };
    run("pg_dump", &[sections, role, &arguments].concat())?;
    let list = in_creation_order(&run("pg_restore", &["--list", "archive"])?);
    std::fs::write(directory.path().join("list"), list).map_err(|error| error.to_string())?;
    let arguments = [
        "--use-list=list",
        "--no-owner",
        "--no-privileges",
        "--file=-",
        "archive",
    ];
    let mut script = run("pg_restore", &arguments)?;
    if with_rows {
        for row in text_rows(session, STATISTICS)? {
            script += &format!("{}\n", row[0]);
        }
    }
    Ok(script)
}

/// Sorts the indexes and the foreign keys in an archive's table of contents by OID. `pg_dump` sorts
/// them by name, but the server checks them in the order of their creation, which decides where a
/// statement waits and which error it gets.
fn in_creation_order(list: &str) -> String {
    // An entry has the form `ID; CATALOG OID KIND SCHEMA NAME OWNER`.
    let entries = list.lines().filter(|line| !line.starts_with(';'));
    let mut entries: Vec<&str> = entries.collect();
    for kinds in [&["INDEX", "CONSTRAINT"][..], &["FK"]] {
        let oid = |entry: &str| {
            let mut words = entry.split(' ').skip(2);
            let oid = words.next()?.parse::<u32>().ok()?;
            // `INDEX ATTACH` has no OID.
            (oid != 0 && kinds.contains(&words.next()?)).then_some(oid)
        };
        let Some(first) = entries.iter().position(|entry| oid(entry).is_some()) else {
            continue;
        };
        // The remaining entries may depend on these indexes or constraints, so they are sorted
        // after all of them.
        entries[first..].sort_by_key(|entry| oid(entry).map_or(u64::MAX, u64::from));
    }
    entries.join("\n") + "\n"
}
