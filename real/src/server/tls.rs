//! Temporary servers that require TLS, for testing clients.

use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use rowlock_model::Dialect;

use super::user::User;
use super::{Flavor, MySqlServer, PostgresServer, ServerError, create_sandbox};
use crate::directory::private_directory;
use crate::postgres::PostgresTarget;
use crate::sandbox::Sandbox;

/// A temporary server that accepts only TLS connections on a loopback port, as an unprivileged user
/// with a password. It is stopped and removed on drop.
pub struct TlsServer {
    url: String,
    _server: Box<dyn Send>,
    /// Holds copies of the certificate and key that the server's user can read.
    _files: tempfile::TempDir,
}

impl std::fmt::Debug for TlsServer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TlsServer").finish_non_exhaustive()
    }
}

impl TlsServer {
    /// Starts PostgreSQL or MySQL with a certificate and its key, both in PEM files.
    ///
    /// # Errors
    /// Fails if the server is not installed or does not start.
    ///
    /// # Panics
    /// Panics for another dialect, if `password` needs quoting, or inside an async runtime.
    pub fn start(
        dialect: Dialect,
        certificate: &Path,
        key: &Path,
        password: &str,
    ) -> Result<TlsServer, ServerError> {
        assert!(matches!(dialect, Dialect::Postgres | Dialect::MySql));
        assert!(password.chars().all(|c| c.is_alphanumeric() || c == '-'));
        let failed = || ServerError::system("prepare the files and the port for TLS");
        let files = private_directory("tls").map_err(failed())?;
        // The dialect's name is also that of the server's user and of the URL scheme.
        let name = dialect.name();
        let user = User::for_server(files.path(), &[name]).map_err(failed())?;
        user.chown(files.path()).map_err(failed())?;
        let install = |name: &str, contents: &[u8]| -> std::io::Result<PathBuf> {
            let path = files.path().join(name);
            std::fs::write(&path, contents)?;
            std::fs::set_permissions(&path, PermissionsExt::from_mode(0o600))?;
            user.chown(&path).map(|()| path)
        };
        let copy = |name, from| std::fs::read(from).and_then(|bytes| install(name, &bytes));
        let certificate = copy("server.pem", certificate).map_err(failed())?;
        let key = copy("server.key", key).map_err(failed())?;
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0));
        let port = listener
            .and_then(|l| l.local_addr())
            .map_err(failed())?
            .port();

        let server: Box<dyn Send> = if dialect == Dialect::Postgres {
            let rules = b"local all all trust\nhostssl app app 127.0.0.1/32 scram-sha-256\n";
            let rules = install("pg_hba.conf", rules).map_err(failed())?;
            let server = PostgresServer::start_with_settings(&[
                "listen_addresses=127.0.0.1",
                &format!("port={port}"),
                "ssl=on",
                &format!("ssl_cert_file={}", certificate.display()),
                &format!("ssl_key_file={}", key.display()),
                &format!("hba_file={}", rules.display()),
            ])?;
            let scripts = [
                format!("CREATE ROLE app LOGIN PASSWORD '{password}'"),
                "CREATE DATABASE app OWNER app".to_owned(),
            ];
            // The port is part of the socket's name.
            let socket = server.directory().display();
            let admin = format!("postgres://postgres@localhost:{port}/postgres?host={socket}");
            let admin = PostgresTarget::from_url(&admin).map_err(std::io::Error::other);
            let admin = admin.map_err(failed())?;
            create_sandbox(admin.connect(), &scripts)?;
            Box::new(server)
        } else {
            let options = [
                "--skip-networking=OFF".to_owned(),
                "--bind-address=127.0.0.1".to_owned(),
                format!("--port={port}"),
                "--require-secure-transport=ON".to_owned(),
                format!("--ssl-cert={}", certificate.display()),
                format!("--ssl-key={}", key.display()),
            ];
            let server = MySqlServer::start_with(Flavor::MySql, None, &options, Sandbox::Off)?;
            let script = format!(
                "CREATE DATABASE app;
                 CREATE USER app@'127.0.0.1' IDENTIFIED BY '{password}';
                 GRANT ALL ON app.* TO app@'127.0.0.1'"
            );
            create_sandbox(server.target().connect(), &[script])?;
            Box::new(server)
        };
        Ok(TlsServer {
            url: format!("{name}://app:{password}@127.0.0.1:{port}/app"),
            _server: server,
            _files: files,
        })
    }

    /// Returns the URL of the user's database. It includes the password and has no parameters.
    pub fn url(&self) -> &str {
        &self.url
    }
}
