//! Dumps a temporary PostgreSQL server with its own `pg_dump`.

use std::process::{Command, Stdio};

use super::{Checksums, reject_omissions, text_rows};
use crate::client::DbSession;
use crate::directory::private_directory;
use crate::harness::postgres::PostgresHarness;
use crate::proxy::tables::postgres_checksum;
use crate::sandbox::Sandbox;
use crate::sandbox::postgres::UNRESTRICTED;

/// A `WITH` clause that names the roles which the setup has created.
const CREATED_ROLES: &str = "
WITH created AS (SELECT * FROM pg_catalog.pg_roles
    WHERE oid >= 16384 AND rolname NOT IN ('postgres', 'rowlock_bypassrls'))";

/// Returns the statements that create the [`CREATED_ROLES`], which `pg_dump` omits because they
/// belong to the whole server. Sessions never log in as such a role, so it needs no password.
const ROLE_DEFINITIONS: &str = "
SELECT statement FROM (
    SELECT 1, oid, format('CREATE ROLE %I%s%s%s;', rolname, CASE WHEN rolsuper THEN ' SUPERUSER' END,
        CASE WHEN rolcanlogin THEN ' LOGIN' END, CASE WHEN NOT rolinherit THEN ' NOINHERIT' END)
    FROM created
    UNION
    SELECT 2, oid, format('ALTER ROLE %I %s;', rolname, attribute)
    FROM created, LATERAL (VALUES ('BYPASSRLS', rolbypassrls), ('CREATEDB', rolcreatedb),
        ('CREATEROLE', rolcreaterole), ('REPLICATION', rolreplication)) AS a (attribute, is_set)
    WHERE is_set
    UNION
    SELECT 3, member, format('GRANT %s TO %I%s;', roleid::regrole, rolname,
        CASE WHEN admin_option THEN ' WITH ADMIN OPTION' END)
    FROM pg_catalog.pg_auth_members JOIN created ON created.oid = member
) AS definition (phase, role, statement) ORDER BY phase, role, statement";

/// Returns the statements that remove `postgres` from those [`CREATED_ROLES`] from which the setup
/// has removed it. The sandbox makes `postgres` a member of each new role.
const REVOKED_ROLES: &str = "
SELECT format('REVOKE %I FROM postgres;', rolname) FROM created
WHERE NOT pg_catalog.pg_has_role('postgres', oid, 'USAGE') ORDER BY oid";

/// A query that lists the state which can affect a session, but which a dump does not include:
/// settings of databases and roles, the options of a membership (which PostgreSQL has since version 16),
/// and prepared transactions. The settings of the
/// [`CREATED_ROLES`] would only affect a session that logs in as one of them.
const OMISSIONS: &str = "
SELECT 'the setting ' || split_part(setting, '=', 1)
FROM pg_catalog.pg_db_role_setting, unnest(setconfig) AS setting
WHERE setting NOT LIKE 'createrole\\_self\\_grant=%' AND setrole NOT IN (SELECT oid FROM created)
UNION ALL
SELECT 'the options of the membership of ' || rolname || ' in ' || roleid::regrole
FROM pg_catalog.pg_auth_members AS membership JOIN created ON created.oid = member
WHERE to_jsonb(membership) ->> 'inherit_option' <> rolinherit::text
    OR to_jsonb(membership) ->> 'set_option' = 'false'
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

/// Returns an SQL script that recreates the database `name`, with its rows and the server's roles if
/// `with_rows` is true. In that case `session` must be connected to the same database.
pub(crate) fn dump(
    session: &mut DbSession,
    harness: &PostgresHarness,
    name: &str,
    with_rows: bool,
) -> Result<String, String> {
    let server = harness
        .server()
        .ok_or("Rowlock can dump a database only on a temporary server that it has started")?;
    let query = &mut |sql: &str| text_rows(session, &format!("{CREATED_ROLES} {sql}"));
    if !with_rows {
        reject_omissions(query, "SELECT 'the role ' || rolname FROM created")?;
    }
    reject_omissions(query, OMISSIONS)?;
    let roles = query(ROLE_DEFINITIONS)?.concat();
    let revocations = query(REVOKED_ROLES)?.concat();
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
    // Owners and privileges matter only if there is another role that a session can assume.
    let privileges: &[&str] = if roles.is_empty() {
        &["--no-owner", "--no-privileges"]
    } else {
        &[]
    };
    let arguments = ["--use-list=list", "--file=-", "archive"];
    let mut parts = roles;
    parts.push(run("pg_restore", &[privileges, &arguments].concat())?);
    if with_rows {
        parts.extend(text_rows(session, STATISTICS)?.concat());
    }
    parts.extend(revocations);
    Ok(parts.join("\n"))
}

/// Returns whether a setup has created a role on the server of `session`.
pub(crate) fn has_roles(session: &mut DbSession) -> bool {
    let sql = format!("{CREATED_ROLES} SELECT rolname::text FROM created");
    text_rows(session, &sql).is_ok_and(|roles| !roles.is_empty())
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
