//! Chooses the command that installs a missing server in a place where it is then found.

use std::path::Path;

use rowlock_model::Dialect;
use rowlock_program::shell_word;

/// The family of the operating system, which determines the packages that it offers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum System {
    MacOs,
    Debian,
    Ubuntu,
    Fedora,
    Other,
}

impl System {
    fn current() -> System {
        if cfg!(target_os = "macos") {
            return System::MacOs;
        }
        System::from_os_release(&std::fs::read_to_string("/etc/os-release").unwrap_or_default())
    }

    /// Recognizes a Linux distribution from the text of os-release(5).
    fn from_os_release(text: &str) -> System {
        let has = |key: &str, name: &str| {
            let value = text.lines().find_map(|line| line.strip_prefix(key));
            value.is_some_and(|value| value.split([' ', '"', '\'']).any(|word| word == name))
        };
        let is_like = |name| has("ID=", name) || has("ID_LIKE=", name);
        if is_like("ubuntu") {
            System::Ubuntu
        } else if is_like("debian") {
            System::Debian
        } else if has("ID=", "fedora") {
            // Match only Fedora itself, because the distributions that derive from it have other
            // packages.
            System::Fedora
        } else {
            System::Other
        }
    }

    /// Returns the command with which the system's own package manager installs a server.
    fn command(self, dialect: Dialect, is_root: bool) -> Option<String> {
        let sudo = if is_root { "" } else { "sudo " };
        let apt = |package| format!("{sudo}apt-get update && {sudo}apt-get install {package}");
        let dnf = |package| format!("{sudo}dnf install {package}");
        Some(match (self, dialect) {
            (System::MacOs, Dialect::Postgres) => "brew install postgresql@18".to_owned(),
            (System::MacOs, Dialect::MySql) => "brew install mysql".to_owned(),
            (System::MacOs, Dialect::MariaDb) => "brew install mariadb".to_owned(),
            (System::Debian | System::Ubuntu, Dialect::Postgres) => apt("postgresql"),
            (System::Debian | System::Ubuntu, Dialect::MariaDb) => apt("mariadb-server"),
            (System::Ubuntu, Dialect::MySql) => apt("mysql-server"),
            (System::Fedora, Dialect::Postgres) => dnf("postgresql-server postgresql-contrib"),
            (System::Fedora, Dialect::MariaDb) => dnf("mariadb-server"),
            _ => return None,
        })
    }
}

/// Returns the command that installs a server from conda-forge into a directory under `root`. It is
/// suggested if the operating system has no package, or if a specific version is needed. Returns
/// `None` except for PostgreSQL and MySQL.
fn conda_command(dialect: Dialect, version: Option<&str>, root: &Path) -> Option<String> {
    let (name, package) = match (dialect, version) {
        (Dialect::Postgres, None) => ("postgres".to_owned(), "postgresql".to_owned()),
        (Dialect::Postgres, Some(v)) => (format!("postgres-{v}"), format!("postgresql={v}")),
        (Dialect::MySql, None) => ("mysql".to_owned(), "mysql-server".to_owned()),
        (Dialect::MySql, Some(v)) => (format!("mysql-{v}"), format!("mysql-server={v}")),
        _ => return None,
    };
    let prefix = shell_word(root.join(name).to_str()?);
    Some(format!(
        "micromamba create -p {prefix} -c conda-forge {package}"
    ))
}

/// Returns a sentence without a period that tells how to install a server on this machine, with a
/// shell command if one is known. `version` is a prefix such as `16`, or `None` for any version.
pub fn installation_advice(dialect: Dialect, version: Option<&str>) -> String {
    let is_root = rustix::process::geteuid().is_root();
    let packaged = match version {
        None => System::current().command(dialect, is_root),
        Some(_) => None,
    };
    // For root, suggest the system-wide directory. The server runs as an unprivileged user, who
    // could not read root's own cache.
    let roots = super::download_directories();
    let root = if is_root { roots.last() } else { roots.first() };
    match packaged.or_else(|| conda_command(dialect, version, root?)) {
        Some(command) => format!("to install it, run `{command}`"),
        None => "install it, or pass the URL of a server to --on".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_suits_the_distribution() {
        let command = |release, dialect| System::from_os_release(release).command(dialect, false);
        let mint = "ID=linuxmint\nID_LIKE=\"ubuntu debian\"\n";
        assert_eq!(
            command(mint, Dialect::MySql).as_deref(),
            Some("sudo apt-get update && sudo apt-get install mysql-server")
        );
        assert_eq!(command("VERSION_ID=12\nID=debian\n", Dialect::MySql), None);
        assert_eq!(
            command("ID=\"amzn\"\nID_LIKE=\"fedora\"\n", Dialect::Postgres),
            None
        );
    }
}
