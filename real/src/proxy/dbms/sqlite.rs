//! SQLite, whose initial state is a template file that each [run](crate::proxy::sqlite) copies.

use std::cell::{Cell, RefCell};
use std::fs;
use std::path::{Path, PathBuf};

use rowlock_model::note::Note;
use rowlock_model::{DbError, Dialect, Isolation};
use rowlock_program::{Files, SharedDirectory, WireProtocol};
use tokio::runtime::{Handle, Runtime};

use super::{Dbms, DbmsInfo, Handshake, Setup};
use crate::client::DbSession;
use crate::error::from_io;
use crate::proxy::connection::Connection;
use crate::proxy::database::Database;
use crate::proxy::execution::Execution;
use crate::proxy::sqlite::{DatabaseCopy, FileRun, remove_database, unless_missing};
use crate::proxy::{Halt, Place, ProxyError};
use crate::sandbox::Sandbox;
use crate::server::template::copy_private_tree;
use crate::session::LiveSession;
use crate::sqlite::Journal;

/// The error message for operations that need a database server, when the database is a SQLite
/// file. A program gets this message if it tries to connect to a server.
const NO_SERVER: &str = "this check runs on a SQLite file, so there is no server to connect to; \
                         open the file in DATABASE_PATH, or pass another database to --on";

/// The name of the database file whose path programs get in the environment variable
/// `DATABASE_PATH`.
const FILE_NAME: &str = "database.db";

/// The features and the queries of SQLite. Programs on SQLite are only searched for races. The
/// queries that are needed only to confirm a counterexample, to make a dump or to run a scan are
/// therefore empty.
static INFO: DbmsInfo = DbmsInfo {
    // A program that tries to reach PostgreSQL is told why it cannot.
    protocol: WireProtocol::Postgres,
    has_templates: true,
    has_pipelines: false,
    can_defer_commit: false,
    close_waits: false,
    identity: "",
    databases: "",
    // Include a virtual table only if its module is built in, since it cannot be read otherwise.
    // SQLite then lists the tables that store its data as shadow tables. Those are excluded,
    // because their contents depend on the order of the writes.
    tables: r#"SELECT name, format('"%w"', name) FROM pragma_table_list t
        WHERE schema = 'main' AND name NOT GLOB 'sqlite_*' AND (type = 'table' OR type = 'virtual' AND EXISTS (
            SELECT 1 FROM pragma_table_list WHERE type = 'shadow' AND instr(name, t.name || '_') = 1))
        ORDER BY name"#,
    columns: "",
    sequences: None,
    advance_sequences: None,
    state_besides_rows: "",
    set_access_mode: "",
    begin_snapshot: &[],
    begin_borrowing: &[],
    end_borrowing: &[],
    // A constant is enough. On SQLite, changes are detected by comparing the tables after each
    // step.
    data_version: |_| "SELECT 0, 0".to_owned(),
    locked_table: None,
    checksums: |_| Err(NO_SERVER.to_owned()),
};

/// The way in which the programs of the current case use their SQLite file, as far as earlier runs
/// have revealed it. Later runs prepare the file accordingly.
#[derive(Debug, Default)]
struct Adopted {
    /// The path of the file that the programs open, if they ignore the one in `DATABASE_URL`.
    path: Option<PathBuf>,
    /// Whether the programs switch the database file to WAL mode.
    wal_mode: bool,
}

/// The source of the contents of the template, which is the database file that each run starts
/// from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Origin {
    /// The template is empty, because there is neither a setup that fills it nor an existing file.
    Empty,
    Setup,
    /// The template is a copy of the user's own file, at the path that the programs open. That file
    /// is used if no setup has filled the template.
    UserFile,
}

#[derive(Debug)]
pub(crate) struct Sqlite {
    template: RefCell<DatabaseCopy>,
    /// The source of the template file's contents, or `None` if the template has yet to be created.
    origin: Cell<Option<Origin>>,
    adopted: RefCell<Adopted>,
    journal: Journal,
    sandbox: Sandbox,
    runtime: Handle,
    /// A temporary directory that contains Rowlock's copies of the database, the directory in which
    /// programs find the database, and a saved copy of that directory after the setup.
    directory: SharedDirectory,
    setup_files: RefCell<Files>,
    /// The time that the SQL of a setup sees, in microseconds since the Unix epoch, if that is not the real time.
    pub(crate) setup_micros: Cell<Option<i64>>,
    /// Whether a first run of the episodes has shown the path and the journal mode that the programs use.
    pub(crate) is_examined: Cell<bool>,
}

pub(super) fn new(
    journal: Journal,
    sandbox: Sandbox,
    runtime: &Runtime,
) -> Result<Box<dyn Dbms>, ProxyError> {
    let directory = SharedDirectory::create();
    let directory = directory.map_err(|error| {
        ProxyError::Server(format!("cannot create a directory for SQLite: {error}"))
    })?;
    let runtime = runtime.handle().clone();
    let template = DatabaseCopy::new(
        directory.path().join("template.db"),
        runtime.clone(),
        sandbox,
    );
    Ok(Box::new(Sqlite {
        template: RefCell::new(template),
        origin: Cell::new(None),
        adopted: RefCell::default(),
        journal,
        sandbox,
        runtime,
        directory,
        setup_files: RefCell::default(),
        setup_micros: Cell::new(None),
        is_examined: Cell::new(false),
    }))
}

/// Converts an error on one of Rowlock's own copies of the SQLite file into an error that stops the
/// run.
pub(crate) fn unusable(error: DbError) -> Halt {
    Halt::server("cannot prepare a copy of the SQLite file")(error)
}

/// Replaces a directory with a copy of another, or with an empty one.
fn replace_directory(path: &Path, source: Option<&Path>) -> Result<(), Halt> {
    let replaced = unless_missing(fs::remove_dir_all(path)).and_then(|_| match source {
        Some(source) => copy_private_tree(source, path),
        None => fs::create_dir(path),
    });
    replaced.map_err(from_io).map_err(unusable)
}

fn no_server<T>() -> Result<T, DbError> {
    Err(DbError::postgres("08004", NO_SERVER))
}

impl Sqlite {
    /// Returns the path at which the programs find the database.
    pub(crate) fn path(&self) -> PathBuf {
        let adopted = self.adopted.borrow().path.clone();
        adopted.unwrap_or_else(|| self.program_directory().join(FILE_NAME))
    }

    /// Returns the directory of `DATABASE_PATH`, in which programs may create other files too.
    pub(crate) fn program_directory(&self) -> PathBuf {
        self.directory.path().join("run")
    }

    /// Returns the path of the saved copy of the programs' database directory, as the setup
    /// commands have left it.
    fn setup_directory(&self) -> PathBuf {
        self.directory.path().join("setup")
    }

    /// Restores the programs' database directory to its state after the setup, which removes any
    /// files of the previous run.
    pub(crate) fn reset_directory(&self) -> Result<(), Halt> {
        replace_directory(&self.program_directory(), Some(&self.setup_directory()))
    }

    /// Saves the result of a setup command as the initial state of later runs. That state consists
    /// of the database file at `path`, and the current contents of the programs' database
    /// directory.
    pub(crate) fn save_setup(&self, path: &Path) -> Result<(), Halt> {
        self.load_template(path)?;
        replace_directory(&self.setup_directory(), Some(&self.program_directory()))?;
        // Each run gets the database from the template, so it need not copy this file too.
        remove_database(&self.setup_directory().join(FILE_NAME))
            .map_err(from_io)
            .map_err(unusable)
    }

    /// Returns the private view of the file system in which the setup commands run. Each run gets a
    /// new view that starts with the changes that those commands have made.
    pub(crate) fn setup_files(&self) -> Files {
        self.setup_files.borrow().clone()
    }

    pub(crate) fn has_adopted_path(&self) -> bool {
        self.adopted.borrow().path.is_some()
    }

    /// Records that the programs open their database at `path`, and not at the path that Rowlock
    /// offers. Later runs put the database there, in the programs' private view of the file system.
    /// Returns false, and changes nothing, if such a path has already been recorded.
    pub(crate) fn adopt_path(&self, path: &Path) -> bool {
        let is_first = !self.has_adopted_path();
        if is_first {
            self.adopted.borrow_mut().path = Some(path.to_owned());
            self.origin.set(None);
        }
        is_first
    }

    /// Makes later runs start with the database file already in WAL mode, and returns whether that
    /// is a change.
    ///
    /// Nearly every application asks for WAL mode when it connects. The mode is stored in the file,
    /// so the actual switch happens only once, and it fails if two connections attempt it at the
    /// same time. If every run included the switch, that failure would hide all other races.
    pub(crate) fn adopt_wal_mode(&self) -> Result<bool, Halt> {
        let template = self.template.borrow();
        // The programs create this file themselves, and may rely on its absence.
        let is_absent = self.has_adopted_path() && template.is_empty();
        let is_change = !template.is_in_wal_mode() && !is_absent && !self.adopted.borrow().wal_mode;
        drop(template);
        if is_change {
            self.adopted.borrow_mut().wal_mode = true;
            self.enter_wal_mode()?;
        }
        Ok(is_change)
    }

    fn enter_wal_mode(&self) -> Result<(), Halt> {
        self.template
            .borrow_mut()
            .run_script("PRAGMA journal_mode = WAL")
            .map_err(unusable)
    }

    /// Returns a new copy of the database file that each run starts from. The previous copy must
    /// have been dropped, because all copies have the same path.
    pub(crate) fn copy_template(&self) -> Result<DatabaseCopy, Halt> {
        let path = self.directory.path().join("committed.db");
        self.template.borrow_mut().save(&path).map_err(unusable)?;
        Ok(DatabaseCopy::new(path, self.runtime.clone(), self.sandbox))
    }

    /// Replaces the database file that each run starts from with a copy of the one at `path`.
    fn load_template(&self, path: &Path) -> Result<(), Halt> {
        let mut template = self.template.borrow_mut();
        // The query makes SQLite recover the file from its journal now, if necessary. Otherwise
        // every run would begin with that recovery.
        template
            .load(path)
            .and_then(|()| template.run_script("PRAGMA schema_version"))
            .map_err(unusable)
    }

    /// Returns the notes for the user about the database file from which the runs have started, if
    /// the programs have chosen its path or its journal mode.
    pub(crate) fn notes(&self) -> Vec<Note> {
        let adopted = self.adopted.borrow();
        let mut notes = Vec::from_iter(adopted.path.as_ref().map(|path| {
            let start = match self.origin.get() {
                Some(Origin::Setup) => "a private file there, with the result of the setup",
                Some(Origin::UserFile) => "a private copy of it",
                Some(Origin::Empty) | None => "no file there; to start from some rows, add a setup",
            };
            Note::hint(format!(
                "the program opens {}, and each run began with {start}",
                path.display()
            ))
        }));
        let text = "the program switches the file to WAL mode; each run began in that mode, so the first switch was not checked";
        notes.extend(adopted.wal_mode.then(|| Note::assumption(text)));
        notes
    }
}

impl Dbms for Sqlite {
    fn info(&self) -> &'static DbmsInfo {
        &INFO
    }

    fn dialect(&self) -> Dialect {
        Dialect::Sqlite
    }

    /// Returns `SQLite` without a version number, and mentions WAL mode if the file uses it. Each
    /// program has its own SQLite library, whose version may differ from the one in Rowlock.
    fn version(&self) -> String {
        let is_in_wal_mode = self.template.borrow().is_in_wal_mode();
        format!("SQLite{}", if is_in_wal_mode { " in WAL mode" } else { "" })
    }

    fn file(&self) -> Option<&Sqlite> {
        Some(self)
    }

    fn connect(&self, _: &mut Execution<'_>, _: usize, _: &[String]) -> Result<DbSession, DbError> {
        no_server()
    }

    fn reconnect(&self, _: &Handshake, _: Isolation) -> Result<DbSession, DbError> {
        no_server()
    }

    fn find_blockers(&self, _: &mut Execution<'_>) -> Result<Vec<(i32, Vec<i32>)>, Halt> {
        no_server().map_err(Halt::invalid)
    }

    fn held_resource(&self, _: &mut Execution<'_>, _: usize) -> Result<Option<&str>, Halt> {
        no_server().map_err(Halt::invalid)
    }

    fn place(&self, _: &mut Connection) -> Option<Place> {
        None
    }

    fn isolation(&self, _: &mut Connection) -> Option<Isolation> {
        None
    }

    fn close(&self, _: &mut Execution<'_>, _: usize, _: DbSession) -> Result<(), Halt> {
        no_server().map_err(Halt::invalid)
    }

    fn terminate(&self, _: &mut Execution<'_>, _: i32) -> Result<(), Halt> {
        no_server().map_err(Halt::invalid)
    }

    fn connect_observer(&self, _: Option<&str>) -> Result<DbSession, DbError> {
        no_server()
    }

    fn connect_keeper(&self, _: &mut Execution<'_>) -> Result<LiveSession, DbError> {
        no_server()
    }

    fn skip_keys(&self, run: &mut Execution<'_>) -> Result<(), Halt> {
        run.file.iter_mut().try_for_each(FileRun::skip_keys)
    }

    fn delays(&self, _: &mut Execution<'_>, _: bool) -> Result<Vec<String>, Halt> {
        no_server().map_err(Halt::invalid)
    }

    fn dump(&self, _: &mut DbSession) -> Result<String, String> {
        Err(NO_SERVER.to_owned())
    }

    fn run_script(&self, _: &Runtime, text: &str) -> Result<(), Halt> {
        let mut template = self.template.borrow_mut();
        if let Some(micros) = self.setup_micros.get() {
            template.set_time(micros).map_err(unusable)?;
        }
        let sql = rowlock_model::sqlite_script::translate(text).sql;
        template.run_script(&sql).map_err(|error| {
            let hint = if template.is_empty() {
                "; a setup starts from an empty file, so it must create the tables"
            } else {
                ""
            };
            Halt::invalid(format!("the setup failed: {error}{hint}"))
        })
    }

    fn set_up(&self, _: &Database, setup: Setup<'_>) -> Result<(), Halt> {
        self.template.borrow_mut().clear().map_err(unusable)?;
        replace_directory(&self.setup_directory(), None)?;
        self.reset_directory()?;
        self.setup_files.replace(Files::for_recording());
        setup()?;
        self.setup_files.replace_with(|files| files.successor());
        let is_empty = self.template.borrow().is_empty();
        let origin = if !is_empty {
            Origin::Setup
        } else if self.has_adopted_path() && self.path().exists() {
            self.load_template(&self.path())?;
            Origin::UserFile
        } else {
            Origin::Empty
        };
        if self.journal == Journal::Wal || self.adopted.borrow().wal_mode {
            self.enter_wal_mode()?;
        }
        self.origin.set(Some(origin));
        Ok(())
    }

    fn reset(&self, database: &Database, setup: Setup<'_>, _: bool) -> Result<(), Halt> {
        self.origin
            .get()
            .map_or_else(|| self.set_up(database, setup), |_| Ok(()))
    }

    fn drop_template(&self, _: &Database) -> Result<(), ProxyError> {
        self.origin.set(None);
        self.adopted.take();
        self.setup_micros.set(None);
        self.is_examined.set(false);
        Ok(())
    }
}
