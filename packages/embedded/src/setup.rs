//! Loads the setup of an exploration from files.

use std::path::Path;

use rowlock_explorer::Explorer;
use rowlock_scenarios::setup::{self, Setup};

/// Adds the schema of an application to an exploration.
pub trait SetupFile: Sized {
    /// Adds an SQL file, such as a dump, or a directory of sqlx, Flyway or Prisma migrations to the
    /// setup. Scripts that [`Explorer::setup`] adds later run after it.
    ///
    /// A relative path starts at the working directory, which under `cargo test` is the root of the
    /// package.
    ///
    /// ```no_run
    /// use rowlock_embedded::{Explorer, SetupFile};
    ///
    /// let explorer = Explorer::new(rowlock_embedded::postgres())
    ///     .setup_file("migrations")
    ///     .setup("INSERT INTO job (state) VALUES ('ready')");
    /// ```
    ///
    /// # Panics
    /// Panics if a file cannot be read or is too large, or if a directory does not contain SQL migrations.
    #[must_use]
    #[track_caller]
    fn setup_file(self, path: impl AsRef<Path>) -> Self;
}

impl SetupFile for Explorer {
    fn setup_file(self, path: impl AsRef<Path>) -> Explorer {
        let dialect = self.database().dialect();
        let files = match setup::read(path.as_ref(), dialect) {
            Ok(files) => files,
            Err(error) => panic!("cannot load the setup: {error}"),
        };
        let Some(setup) = Setup::from_files(&files, dialect) else {
            return self;
        };
        if let Err(error) = setup.check_size(dialect) {
            panic!("cannot load the setup: {error}");
        }
        self.setup(&*setup.text)
    }
}
