//! Reads the schema of an existing database without changing it.
//!
//! A password reaches the dump program only through its environment, and is never printed.

use std::fs::File;
use std::io::{ErrorKind, Read as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use percent_encoding::percent_decode_str;
use rowlock_model::sql_text;
use url::Url;

use crate::live::{Connector, SqliteTarget};
use crate::run::Failure;
use crate::{DatabaseName, DbError, Dialect, Session as _};

/// The parameters that Prisma adds to a URL and that libpq rejects.
const CLIENT_PARAMETERS: [&str; 4] = ["schema", "connection_limit", "pool_timeout", "pgbouncer"];

/// An existing database.
pub(crate) enum Database {
    Postgres(Url),
    /// MySQL or MariaDB.
    MySql(Url),
    Sqlite(PathBuf),
}

impl Database {
    /// Recognizes a URL or an SQLite database file. Returns `None` for any other path.
    pub(crate) fn parse(text: &str) -> Result<Option<Database>, Failure> {
        let path = Path::new(text);
        if path.exists() {
            return Ok(is_sqlite_file(path).then(|| Database::Sqlite(path.to_owned())));
        }
        if let Some(rest) = text.strip_prefix("sqlite:").or(text.strip_prefix("file:")) {
            let rest = rest.split('?').next().unwrap_or(rest);
            let file = rest.strip_prefix("//").unwrap_or(rest);
            return Ok(Some(Database::Sqlite(file.into())));
        }
        // The text may contain a password, so no message repeats it.
        let invalid = || {
            let message = "invalid database URL; expected one such as postgres://user@host/name, \
                           mysql://user@host/name or sqlite:FILE";
            Failure::Usage(message.to_owned())
        };
        let Some((scheme, rest)) = text.trim_start_matches("jdbc:").split_once("://") else {
            return match text.contains(['@', '=']) {
                true => Err(invalid()),
                false => Ok(None),
            };
        };
        let parse = |scheme| Url::parse(&format!("{scheme}://{rest}")).map_err(|_| invalid());
        // An unescaped `/`, `?` or `#` would make a password a part of the host or the path.
        let authority = rest.split(['/', '?', '#']).next().unwrap_or(rest);
        if rest[authority.len()..].contains(['@', '#']) {
            return Err(invalid());
        }
        // SQLAlchemy names the driver after a plus sign.
        match scheme.split('+').next().unwrap_or(scheme) {
            "postgres" | "postgresql" => Ok(Some(Database::Postgres(parse("postgresql")?))),
            "mysql" | "mysql2" | "mariadb" => Ok(Some(Database::MySql(parse("mysql")?))),
            _ => Err(invalid()),
        }
    }

    /// Returns the product, if the dump does not name it.
    pub(super) fn product(&self) -> Option<DatabaseName> {
        matches!(self, Database::Sqlite(_)).then_some(DatabaseName::Product(Dialect::Sqlite))
    }

    /// Returns the statements that create the schema.
    pub(crate) fn dump(&self) -> Result<String, Failure> {
        match self {
            Database::Postgres(url) => pg_dump(url),
            Database::MySql(url) => mysqldump(url),
            Database::Sqlite(file) => tokio::runtime::Runtime::new()
                .map_err(|error| Failure::Environment(error.to_string()))?
                .block_on(sqlite_schema(file))
                .map_err(|error| Failure::Environment(format!("{}: {error}", file.display()))),
        }
    }
}

fn is_sqlite_file(path: &Path) -> bool {
    let mut header = [0; 16];
    let read = File::open(path).and_then(|mut file| file.read_exact(&mut header));
    read.is_ok() && header == *b"SQLite format 3\0"
}

fn decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

/// Returns the parameters of a URL, with their values still encoded.
fn parameters(url: &Url) -> impl Iterator<Item = (&str, &str)> {
    let pairs = url.query().unwrap_or_default().split('&');
    pairs.filter_map(|pair| pair.split_once('='))
}

fn parameter(url: &Url, name: &str) -> Option<String> {
    let found = parameters(url).find(|(key, _)| *key == name);
    found.map(|(_, value)| decode(value))
}

fn password(url: &Url) -> Option<String> {
    parameter(url, "password").or_else(|| url.password().map(decode))
}

fn pg_dump(url: &Url) -> Result<String, Failure> {
    // libpq has no environment variable for it, and other users can read a command line.
    if parameter(url, "sslpassword").is_some() {
        let message = "`sslpassword` cannot be passed on safely; run `pg_dump --schema-only` \
                       yourself and give its output to `rowlock init`";
        return Err(Failure::Usage(message.to_owned()));
    }
    let kept: Vec<String> = parameters(url)
        .filter(|(key, _)| *key != "password" && !CLIENT_PARAMETERS.contains(key))
        .map(|(key, value)| format!("{key}={value}"))
        .collect();
    let mut public = url.clone();
    public.set_query((!kept.is_empty()).then(|| kept.join("&")).as_deref());
    // This fails only for a URL without a host, which has no password there.
    let _ = public.set_password(None);
    // `pg_dump` reads in a READ ONLY transaction.
    let arguments = [
        "--schema-only",
        "--no-owner",
        "--no-privileges",
        "--no-publications",
        "--no-subscriptions",
        "--no-tablespaces",
        "--no-password",
        "--encoding=UTF8",
        "--lock-wait-timeout=5s",
        &format!("--dbname={public}"),
    ];
    let dump = |program: &str| run(&[program], &arguments, "PGPASSWORD", password(url));
    // The one on the PATH may be missing, or older than the server.
    let dump = dump("pg_dump").or_else(|error| {
        let mut servers = crate::live::installed().into_iter();
        let server = servers.find(|server| server.dialect == Dialect::Postgres);
        let program = server.and_then(|server| Some(server.directory?.join("pg_dump")));
        (program.and_then(|program| dump(program.to_str()?).ok())).ok_or(error)
    })?;
    Ok(without_user_mappings(dump))
}

/// Removes the user mappings of foreign servers, whose options include passwords.
fn without_user_mappings(mut dump: String) -> String {
    while let Some(start) = dump.find("\nCREATE USER MAPPING ") {
        let statements = sql_text::statements(&dump[start..], Dialect::Postgres);
        let end = statements.first().map_or(dump.len(), |r| start + r.end);
        dump.replace_range(start..end, "\n-- A user mapping was omitted");
    }
    dump
}

fn mysqldump(url: &Url) -> Result<String, Failure> {
    let name = decode(url.path().trim_start_matches('/'));
    if name.is_empty() {
        let message = "the URL must name a database, as in mysql://user@host/name";
        return Err(Failure::Usage(message.to_owned()));
    }
    let user = Some(decode(url.username())).filter(|user| !user.is_empty());
    let host = url.host_str().map(|host| host.trim_matches(['[', ']']));
    let socket = parameter(url, "socket");
    let options = [
        ("user", user.or_else(|| parameter(url, "user"))),
        ("host", host.map(str::to_owned)),
        ("port", url.port().map(|port| port.to_string())),
        // Otherwise the client treats `localhost` as a request for the default socket.
        (
            "protocol",
            (host.is_some() && socket.is_none()).then(|| "tcp".to_owned()),
        ),
        ("socket", socket),
    ];
    let options: Vec<String> = (options.iter())
        .filter_map(|(option, value)| Some(format!("--{option}={}", value.as_ref()?)))
        .collect();
    let mut arguments: Vec<&str> = options.iter().map(String::as_str).collect();
    arguments.extend(["--no-data", "--skip-lock-tables", "--no-tablespaces"]);
    arguments.extend(["--routines", "--events", "--", &name]);
    let programs = ["mysqldump", "mariadb-dump"];
    run(&programs, &arguments, "MYSQL_PWD", password(url))
}

/// Runs the first of `programs` that is installed, and returns its output.
fn run(
    programs: &[&str],
    arguments: &[&str],
    password_variable: &str,
    password: Option<String>,
) -> Result<String, Failure> {
    for program in programs {
        let mut command = Command::new(program);
        command.args(arguments).stdin(Stdio::null());
        command.envs(password.iter().map(|value| (password_variable, value)));
        let reason = match command.output() {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            Err(error) => error.to_string(),
            Ok(output) if output.status.success() => match String::from_utf8(output.stdout) {
                Ok(dump) => return Ok(dump),
                Err(_) => "its output is not UTF-8".to_owned(),
            },
            Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        };
        return Err(Failure::Environment(format!("{program} failed: {reason}")));
    }
    Err(Failure::Environment(format!(
        "reading this database requires {}, which is not on the PATH; install it, or pass a dump \
         of the schema instead of the URL",
        programs.join(" or ")
    )))
}

async fn sqlite_schema(file: &Path) -> Result<String, DbError> {
    let target = SqliteTarget::file(file).read_only();
    let mut session = Connector::Sqlite(target).connect(None).await?;
    // The journal mode is a property of the file, and determines which locks conflict.
    let journal = session.execute("PRAGMA journal_mode", &[]).await?;
    let mut schema = match journal.first("journal_mode").map(ToString::to_string) {
        Some(mode) if mode == "wal" => "PRAGMA journal_mode = wal;\n".to_owned(),
        _ => String::new(),
    };
    let query = "SELECT sql FROM sqlite_master
                 WHERE sql IS NOT NULL AND substr(name, 1, 7) <> 'sqlite_'
                 ORDER BY type <> 'table', rowid";
    for row in session.execute(query, &[]).await?.rows.iter() {
        schema.push_str(&format!("{};\n", row[0]));
    }
    Ok(schema)
}
