//! The sandbox of PostgreSQL, in which `postgres` is an ordinary role.
//!
//! The role keeps that name because dumps and the simulator use it. The superuser, [`ADMIN`], never
//! evaluates an expression in a database that untrusted SQL can change.

use std::borrow::Cow;

use rowlock_model::Dialect;

use super::{Cursor, Secret, record_denial, replace_statements, sql_list};
use crate::postgres::message::{self, Message};

/// The name of the superuser of a sandboxed server.
pub(crate) const ADMIN: &str = "rowlock_admin";

/// The name of a role that has the privileges of `postgres`, and also bypasses row-level security.
/// Rowlock's own sessions switch to this role, and the sessions of the processes under test do not.
/// The name is also hard-coded in the queries `DROP_ROLES`, `EXISTING_ROLES` and `CREATED_ROLES`.
pub(crate) const UNRESTRICTED: &str = "rowlock_bypassrls";

/// The contents of `pg_hba.conf`. The role `postgres`, which the sessions under test use, needs no
/// password. Every other role, including the superuser, needs one.
pub(crate) const AUTHENTICATION: &str = "local all postgres trust\nlocal all all scram-sha-256\n";

/// The extensions that the sandbox creates with superuser rights on a session's behalf. They
/// require a superuser, although they give no access to files or programs. Their installation
/// scripts call no function, so untrusted SQL cannot gain those rights by planting a function in
/// the target schema.
const EXTENSIONS: &[&str] = &[
    "bloom",
    "insert_username",
    "moddatetime",
    "pg_buffercache",
    "pg_stat_statements",
    "pgrowlocks",
    "pgstattuple",
];

/// Returns the script that creates the sandbox, to be run by [`ADMIN`] in `template1`.
pub(crate) fn script(password: &Secret) -> String {
    let extensions = sql_list(EXTENSIONS);
    // Sessions can read `pg_authid`, so store a SCRAM verifier. An MD5 hash would be enough to log
    // in with, but a verifier is not.
    let verifier = postgres_protocol::password::scram_sha_256(password.expose().as_bytes());
    format!(
        r"
ALTER ROLE {ADMIN} PASSWORD '{verifier}';

-- Before version 16, CREATEROLE allows granting any role that is not a superuser.
-- pg_write_all_data covers updatable system views, which write catalogs as their owner.
DELETE FROM pg_authid WHERE rolname IN ('pg_execute_server_program', 'pg_read_server_files',
    'pg_write_server_files', 'pg_write_all_data');

CREATE ROLE postgres LOGIN CREATEROLE
    IN ROLE pg_monitor, pg_signal_backend, pg_checkpoint, pg_read_all_data;

-- Each role is a member of the other: one inherits the privileges and the tables of postgres, and
-- postgres may assume it. BYPASSRLS is not inherited. GRANT refuses a cycle, so a third role stands in.
CREATE ROLE {UNRESTRICTED} BYPASSRLS IN ROLE postgres;
CREATE ROLE placeholder ROLE postgres;
UPDATE pg_auth_members SET roleid = '{UNRESTRICTED}'::regrole WHERE roleid = 'placeholder'::regrole;
DROP ROLE placeholder;

DO $$
DECLARE parameter text;
BEGIN
    FOR parameter IN SELECT name FROM pg_settings WHERE context = 'superuser' AND name ~
        '^(deadlock_timeout|session_replication_role|lc_messages|temp_file_limit|commit_delay|log_|track_)'
    LOOP
        EXECUTE format('GRANT SET ON PARAMETER %I TO postgres', parameter);
    END LOOP;
    IF current_setting('server_version_num')::int >= 160000 THEN
        ALTER ROLE postgres SET createrole_self_grant = 'set, inherit';
    END IF;
END $$;

-- Only a superuser can give an object to a role that could not have created it.
GRANT CREATE ON SCHEMA public TO PUBLIC;
ALTER DEFAULT PRIVILEGES FOR ROLE postgres GRANT CREATE ON SCHEMAS TO PUBLIC;

CREATE FUNCTION pg_catalog.rowlock_create_extension(extension text, target text, may_exist boolean)
RETURNS void LANGUAGE plpgsql STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF extension NOT IN ({extensions}) THEN
        RAISE insufficient_privilege;
    END IF;
    EXECUTE format('CREATE EXTENSION %s %I SCHEMA %I',
        CASE WHEN may_exist THEN 'IF NOT EXISTS' END, extension, target);
    -- As for a trusted extension, the caller owns the extension but not its objects.
    UPDATE pg_extension SET extowner = 'postgres'::regrole WHERE extname = extension;
END $$;
"
    )
}

/// Sets the flag that `sandbox_has_denied` returns if `received` is an error about a missing
/// privilege, which the sandbox may have caused.
pub(crate) fn observe(received: &Message) {
    // A row that violates a row security policy gets the same SQLSTATE. That error would also occur
    // in production, so the sandbox is not its cause.
    if received.is_error()
        && &*message::error(&received.body, "").code == "42501"
        && message::routine(&received.body) != "ExecWithCheckOptions"
    {
        record_denial();
    }
}

/// Rewrites the `CREATE EXTENSION`, `CREATE ROLE` and `CREATE USER` statements in `sql` where that
/// is needed for them to work in a sandboxed session, which has no superuser rights.
pub(crate) fn delegate(sql: &str) -> Cow<'_, str> {
    replace_statements(sql, Dialect::Postgres, |cursor| {
        if cursor.eat("CREATE EXTENSION") {
            create_extension(cursor)
        } else if cursor.eat("CREATE ROLE") || cursor.eat("CREATE USER") {
            create_role(cursor)
        } else {
            None
        }
    })
}

fn create_extension(cursor: &mut Cursor<'_>) -> Option<String> {
    let may_exist = cursor.eat("IF NOT EXISTS");
    let name = identifier(cursor.next()?);
    cursor.eat("WITH");
    let schema = if cursor.eat("SCHEMA") {
        format!("'{}'", identifier(cursor.next()?).replace('\'', "''"))
    } else {
        "coalesce(current_schema, '')".to_owned()
    };
    cursor.eat("CASCADE");
    (EXTENSIONS.contains(&&*name) && cursor.next().is_none()).then(|| {
        format!(
            "DO $rowlock$ BEGIN PERFORM pg_catalog.rowlock_create_extension('{name}', {schema}, \
             {may_exist}); END $rowlock$"
        )
    })
}

/// Makes `postgres` a member of a new role, which `SET ROLE` and `OWNER TO` require. From version
/// 16, `createrole_self_grant` does this too, and also covers statements inside functions.
fn create_role(cursor: &mut Cursor<'_>) -> Option<String> {
    if cursor.eat("MAPPING") {
        return None;
    }
    cursor.next()?;
    loop {
        if cursor.eat("ROLE") || cursor.eat("USER") {
            let (head, members) = cursor.sql.split_at(cursor.at);
            return Some(format!("{head} postgres,{members}"));
        }
        if !cursor.eat("IN ROLE") && cursor.next().is_none() {
            return Some(format!("{} ROLE postgres", &cursor.sql[..cursor.at]));
        }
    }
}

fn identifier(token: &str) -> String {
    match token.strip_prefix('"').and_then(|t| t.strip_suffix('"')) {
        Some(quoted) => quoted.replace("\"\"", "\""),
        None => token.to_ascii_lowercase(),
    }
}
