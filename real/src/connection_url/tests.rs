use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use sqlx::ConnectOptions;
use sqlx::mysql::MySqlConnectOptions;
use sqlx::postgres::PgConnectOptions;

use super::environment::{Environment, ProcessEnvironment};
use super::mysql::MySqlUrl;
use super::postgres::PostgresUrl;
use super::{decode, password_file};
use crate::client::Endpoint;
use crate::error::UrlError::{self, InvalidValue, Malformed, Tls, UnsupportedVariable};

/// A fake environment for the user `me`, as pairs of a name and a value. A name that starts with
/// `/` is the path of a file, and any other is an environment variable.
struct Machine<'a>(&'a [(&'a str, &'a str)]);

impl Environment for Machine<'_> {
    fn variable(&self, name: &str) -> Option<String> {
        let entry = self.0.iter().find(|(key, _)| *key == name);
        entry.map(|(_, value)| (*value).to_owned())
    }

    fn user_name(&self) -> Option<String> {
        Some("me".to_owned())
    }

    fn home_directory(&self) -> Option<PathBuf> {
        Some("/users/me".into())
    }

    fn exists(&self, path: &Path) -> bool {
        self.read_private_file(path).is_some()
    }

    fn read_private_file(&self, path: &Path) -> Option<String> {
        self.variable(path.to_str()?)
    }
}

/// Describes a login as `ADDRESS USER PASSWORD DATABASE`, with `-` for a missing value.
fn describe(
    endpoint: &Endpoint,
    user: &str,
    password: Option<&str>,
    database: Option<&str>,
) -> String {
    let address = match endpoint {
        Endpoint::Socket(path) => path.display().to_string(),
        Endpoint::Tcp(host, port) => format!("{host},{port}"),
    };
    let password = password.unwrap_or("-");
    format!("{address} {user} {password} {}", database.unwrap_or("-"))
}

fn postgres_login(text: &str, machine: &[(&str, &str)]) -> Result<String, UrlError> {
    let url = PostgresUrl::parse(text, &Machine(machine))?;
    let password = url.password.as_deref();
    Ok(describe(
        &url.endpoint,
        &url.user,
        password,
        Some(&url.database),
    ))
}

fn mysql_login(text: &str) -> Result<String, UrlError> {
    let url = MySqlUrl::parse(text)?;
    let password = url.password.as_deref();
    Ok(describe(
        &url.endpoint,
        &url.user,
        password,
        url.database.as_deref(),
    ))
}

#[test]
fn a_postgres_url_names_a_login() {
    for (url, expected) in [
        ("postgres://u:p@h:1/d", "h,1 u p d"),
        ("postgresql://", "localhost,5432 me - me"),
        ("postgres://u@h", "h,5432 u - u"),
        ("postgres://u@[::1]:1/d", "::1,1 u - d"),
        ("postgres://a%40b:%2F+%25@h/%C3%A4%40", "h,5432 a@b /+% ä@"),
        ("postgres://u:a@b@h/d", "h,5432 u a@b d"),
        ("postgres://%2Frun%2FPg:1/d", "/run/Pg/.s.PGSQL.1 me - d"),
        ("postgres://h:1/d?host=/run", "/run/.s.PGSQL.1 me - d"),
        ("postgres://%2Frun/d?host=h", "h,5432 me - d"),
        ("postgres:///d?hostaddr=::2&host=h", "::2,5432 me - d"),
        (
            "postgres://u:p@h:1/d?port=2&user=a@b&password=q&dbname=e",
            "h,2 a@b q e",
        ),
        (
            "postgres://h/d?sslmode=Prefer&gssencmode=disable&",
            "h,5432 me - d",
        ),
        (
            "postgres://h/d?sslrootcert=ca.pem&sslmode=disable",
            "h,5432 me - d",
        ),
    ] {
        assert_eq!(postgres_login(url, &[]).as_deref(), Ok(expected), "{url}");
    }
}

fn unknown(name: &str) -> UrlError {
    UrlError::UnknownParameter(Some(name.to_owned()))
}

#[test]
fn parameters_that_tune_a_client_library_make_no_difference() {
    for query in [
        "connect_timeout=10&keepalives=1&keepalives_idle=30",
        "statement-cache-capacity=0",
        "connection_limit=5&pool_timeout=2&pgbouncer=true",
        "connectTimeout=10&useSSL=false",
        "parseTime=true&ssl=false",
    ] {
        let login = postgres_login(&format!("postgres://u@h:1/d?schema=public&{query}"), &[]);
        assert_eq!(login.as_deref(), Ok("h,1 u - d"), "{query}");
        let login = mysql_login(&format!("mysql://u@h:1/d?{query}"));
        assert_eq!(login.as_deref(), Ok("h,1 u - d"), "{query}");
    }
}

#[test]
fn an_error_names_an_unknown_parameter_unless_it_may_be_part_of_a_password() {
    for (rest, is_named) in [
        ("u:p@h/d?xyz=s3cret", true),
        ("h/d?xyz=1&password=s3cret", true),
        ("u:1?xyz=s3cret@h/d", false),
        ("u:1?xyz=s3cret&a=@h/d", false),
        ("h/d?password=a&xyz=s3cret", false),
    ] {
        for login in [
            postgres_login(&format!("postgres://{rest}"), &[]),
            mysql_login(&format!("mysql://{rest}")),
        ] {
            let message = login.unwrap_err().to_string();
            assert_eq!(message.contains("xyz"), is_named, "{rest}: {message}");
            assert!(!message.contains("s3cret"), "{rest}: {message}");
        }
    }
}

#[test]
fn a_doubtful_postgres_url_is_rejected() {
    for (url, expected) in [
        ("mysql://h/d", Malformed),
        ("postgres:d", Malformed),
        ("postgres://h:65536/d", Malformed),
        ("postgres://h:1,i:2/d", Malformed),
        ("postgres://u:1/p@h/d", Malformed),
        ("postgres://u:1?p@h/d", Malformed),
        ("postgres://u:1#p@h/d", Malformed),
        ("postgres://h/d?password=a#b&sslmode=require", Malformed),
        ("postgres://h/d?password=%FF", Malformed),
        ("postgres://h/d?host=", InvalidValue("host")),
        ("postgres://h/d?dbname=", InvalidValue("dbname")),
        ("postgres://h/d?port=x", InvalidValue("port")),
        ("postgres://h/d?hostaddr=h", InvalidValue("hostaddr")),
        ("postgres://h/d?sslmode=required", InvalidValue("sslmode")),
        ("postgres://h/d?sslmode=require", Tls),
        ("postgres://h/d?sslmode=verify-ca", Tls),
        ("postgres://h/d?ssl-mode=VERIFY-FULL", Tls),
        ("postgres://h/d?sslrootcert=system", Tls),
        ("postgres://h/d?channel_binding=require", Tls),
        ("postgres://h/d?gssencmode=require", Tls),
        ("postgres://h/d?ssl=true", Tls),
        ("postgres://h/d?sslmode=require&ssl=false", Tls),
        ("postgres://h/d?schema=shop", unknown("schema")),
        (
            "postgres://h/d?require_auth=scram-sha-256",
            unknown("require_auth"),
        ),
        ("postgres:///d?service=staging", unknown("service")),
        ("postgres://h/d?options[a=1", unknown("options[a")),
    ] {
        assert_eq!(postgres_login(url, &[]), Err(expected), "{url}");
    }
}

#[test]
fn variables_supply_only_what_a_url_omits() {
    let variables = [
        ("PGHOST", "i"),
        ("PGPORT", "2"),
        ("PGUSER", "v"),
        ("PGPASSWORD", "q"),
        ("PGDATABASE", "e"),
    ];
    let login = |url| postgres_login(url, &variables).unwrap();
    assert_eq!(login("postgres://"), "i,2 v q e");
    assert_eq!(login("postgres://u:p@h:1/d"), "h,1 u p d");

    // Each entry affects the URL `postgres://`, but not one that is complete.
    let complete = "postgres://h:1/d?sslmode=disable&channel_binding=disable";
    for (name, value, expected) in [
        ("PGHOSTADDR", "::2", Ok("::2,5432 me - me")),
        ("PGHOST", "/run", Ok("/run/.s.PGSQL.5432 me - me")),
        ("/tmp/.s.PGSQL.5432", "", Ok("/tmp/.s.PGSQL.5432 me - me")),
        ("PGPORT", "x", Err(InvalidValue("port"))),
        ("PGSSLMODE", "require", Err(Tls)),
        ("PGSSLMODE", "requir", Err(InvalidValue("sslmode"))),
        ("PGCHANNELBINDING", "require", Err(Tls)),
        ("PGSERVICE", "s", Err(UnsupportedVariable("PGSERVICE"))),
    ] {
        let login = |url| postgres_login(url, &[(name, value)]);
        assert_eq!(login("postgres://"), expected.map(str::to_owned), "{name}");
        assert_eq!(login(complete).unwrap(), "h,1 me - d", "{name}");
    }
    for name in ["PGREQUIREAUTH", "PGREQUIREPEER"] {
        let login = postgres_login(complete, &[(name, "x")]);
        assert_eq!(login, Err(UnsupportedVariable(name)));
    }
}

#[test]
fn the_options_of_a_url_follow_those_of_the_environment() {
    let machine = Machine(&[("PGOPTIONS", "-c a=1"), ("PGAPPNAME", "shop")]);
    let text = "postgres://h/d?options=-c+b%3D2&options[c]=x%20%5C";
    let url = PostgresUrl::parse(text, &machine).unwrap();
    assert_eq!(url.options, r"-c a=1 -c b=2 -c c=x\ \\");
    assert_eq!(url.application_name.as_deref(), Some("shop"));
}

#[test]
fn a_missing_password_comes_from_the_password_file() {
    let files = [
        ("/users/me/.pgpass", "h:5432:u:u:tcp\nlocalhost:*:*:*:local"),
        ("/other", "*:*:*:*:other"),
    ];
    for (url, expected) in [
        ("postgres://u@h", Some("tcp")),
        ("postgres://u@h?hostaddr=::2", Some("tcp")),
        ("postgres://u:given@h", Some("given")),
        ("postgres://u@i", None),
        ("postgres://u@%2Frun", Some("local")),
        ("postgres://u@h?passfile=/other", Some("other")),
    ] {
        let password = PostgresUrl::parse(url, &Machine(&files)).unwrap().password;
        assert_eq!(password.as_deref(), expected, "{url}");
    }
}

#[test]
fn the_first_matching_line_of_a_password_file_counts() {
    for (contents, expected) in [
        ("\\:\\:1:1:d:u:first\r\n*:*:*:*:second", Some("first")),
        (r"*:*:*:*:a\:b\\c:ignored", Some(r"a:b\c")),
        ("h:*:*:*:p\n*:2:*:*:p\n*:*:e:*:p\n*:*:*:v:p", None),
        (r"\*:*:*:*:p", None),
        ("#*:*:*:*:p\n\n*:*:*:u", None),
    ] {
        let password = password_file::find(contents, &["::1"], 1, "d", "u");
        assert_eq!(password.as_deref(), expected, "{contents}");
    }
}

#[test]
fn a_password_file_that_others_can_read_is_ignored() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "text").unwrap();
    for (mode, expected) in [(0o600, Some("text")), (0o640, None), (0o604, None)] {
        std::fs::set_permissions(&file, Permissions::from_mode(mode)).unwrap();
        let contents = ProcessEnvironment.read_private_file(file.path());
        assert_eq!(contents.as_deref(), expected, "{mode:o}");
    }
}

#[test]
fn a_mysql_url_names_a_login_or_is_rejected() {
    for (url, expected) in [
        ("mysql://u:p%2F@h:1/d", Ok("h,1 u p/ d")),
        ("mariadb://", Ok("localhost,3306 root - -")),
        ("mysql://[::1]/d", Ok("::1,3306 root - d")),
        ("mysql://h/d?socket=/run/s", Ok("/run/s root - d")),
        ("mysql://h/d?user=u&password=p&port=1", Ok("h,1 u p d")),
        (
            "mysql://h?ssl-mode=DISABLED&ssl-ca=f",
            Ok("h,3306 root - -"),
        ),
        ("postgres://h/d", Err(Malformed)),
        ("mysql://u:1/p@h/d", Err(Malformed)),
        ("mysql://h/d?socket=", Err(InvalidValue("socket"))),
        ("mysql://h/d?charset=a;b", Err(InvalidValue("charset"))),
        ("mysql://h/d?timezone=a'b", Err(InvalidValue("timezone"))),
        (
            "mysql://h/d?ssl-mode=require",
            Err(InvalidValue("ssl-mode")),
        ),
        ("mysql://h/d?ssl-mode=required", Err(Tls)),
        ("mysql://h/d?sslmode=VERIFY_CA", Err(Tls)),
        ("mysql://h/d?ssl-mode=verify_identity", Err(Tls)),
        ("mysql://h/d?ssl-ca=f", Err(Tls)),
        ("mysql://h/d?useSSL=true", Err(Tls)),
        (
            "mysql://localhost/d?unix_socket=/run/s",
            Err(unknown("unix_socket")),
        ),
    ] {
        assert_eq!(mysql_login(url), expected.map(str::to_owned), "{url}");
    }
}

#[test]
fn a_mysql_url_can_name_a_time_zone() {
    for (query, expected) in [
        ("", "+00:00"),
        ("timezone=%2B02:00", "+02:00"),
        ("timezone=+02:00", "+02:00"),
        (
            "timezone=-02:00&time-zone=America/New_York",
            "America/New_York",
        ),
    ] {
        let url = MySqlUrl::parse(&format!("mysql://h/d?{query}")).unwrap();
        assert_eq!(url.time_zone, expected, "{query}");
    }
}

/// The parts of URLs after the scheme, each with a user, a password, a host, a port and a database.
/// sqlx always takes missing parts from the real environment, so the comparisons with it need
/// complete URLs.
const COMPLETE_LOGINS: [&str; 4] = [
    "u:p@h:1/d",
    "u:p@192.0.2.1:65535//d",
    "a%40b:%2F%25+%3A%zz@Db.Example:1/%C3%A4%20+",
    "u:a:b@c@h:1/d",
];

/// Returns the decoded password of a URL. sqlx has no getter for the password, so the tests convert
/// its options to a URL first.
fn password_in(url: &url::Url) -> Option<String> {
    url.password().map(|password| decode(password).unwrap())
}

/// A service passes the same URL to its sqlx pool and to Rowlock, so both must interpret it in the
/// same way.
#[test]
fn a_postgres_url_means_the_same_as_in_sqlx() {
    for login in COMPLETE_LOGINS {
        for query in [
            "",
            "&host=/run/a+b&port=2",
            "&host=i&user=v&password=a+b%26&dbname=e",
            "&hostaddr=::1&application_name=a%20b",
            "&options=-c%20a%3D1&options[b]=x+y&options=-c+c=3",
        ] {
            let text = format!("postgres://{login}?sslmode=disable{query}");
            let theirs: PgConnectOptions = text.parse().unwrap();
            let port = theirs.get_port();
            // sqlx connects to `hostaddr` if it has one, but has no method that returns it.
            let url = theirs.clone().username("u").host("h").to_url_lossy();
            let address = url.query_pairs().find(|(name, _)| name == "hostaddr");
            let host = address.map_or(theirs.get_host().into(), |(_, value)| value);
            let expected = PostgresUrl {
                endpoint: match theirs.get_socket() {
                    Some(path) => Endpoint::Socket(path.join(format!(".s.PGSQL.{port}"))),
                    None => Endpoint::Tcp(host.into_owned(), port),
                },
                user: theirs.get_username().to_owned(),
                password: password_in(&url),
                database: theirs.get_database().unwrap().to_owned(),
                application_name: theirs.get_application_name().map(str::to_owned),
                options: theirs.get_options().unwrap_or("").trim_start().to_owned(),
            };
            let ours = PostgresUrl::parse(&text, &ProcessEnvironment);
            assert_eq!(ours, Ok(expected), "{text}");
        }
    }
}

#[test]
fn a_mysql_url_means_the_same_as_in_sqlx() {
    for login in COMPLETE_LOGINS {
        for query in [
            "",
            "socket=%2Frun/a+b",
            "charset=latin1&collation=latin1_bin",
        ] {
            let text = format!("mysql://{login}?{query}");
            let theirs: MySqlConnectOptions = text.parse().unwrap();
            let endpoint = match theirs.get_socket() {
                Some(path) => Endpoint::Socket(path.clone()),
                None => Endpoint::Tcp(theirs.get_host().to_owned(), theirs.get_port()),
            };
            let expected = MySqlUrl {
                password: password_in(&theirs.clone().username("u").to_url_lossy()),
                database: theirs.get_database().map(str::to_owned),
                charset: theirs.get_charset().to_owned(),
                collation: theirs.get_collation().map(str::to_owned),
                ..MySqlUrl::new(endpoint, theirs.get_username())
            };
            assert_eq!(MySqlUrl::parse(&text), Ok(expected), "{text}");
        }
    }
}
