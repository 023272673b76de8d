//! Finds the call that has sent a statement of a Go program, from the stack of its write to the socket.
//!
//! The known drivers write on the goroutine that has called them. A goroutine that a driver or
//! `database/sql` starts by itself, for example to roll back a canceled transaction, has no frame of
//! the application, so its statements get no line.
//!
//! A frame is attributed to a module by the path of its source file. The name of its function would not
//! do, because Go names a closure after the function into which it has been inlined.

mod line_table;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use rowlock_model::Dialect;
use rowlock_model::call_stack::CallStack;
use rowlock_supervisor::GoStack;

use self::line_table::{LineTable, Place};
use super::mention::Names;
use super::{Call, Frame, common_stack, library, read_source};

const PGX: &str = "github.com/jackc/pgx";

/// The packages that, like `database/sql`, are known to write a statement within the application's call. Any
/// other code may write on behalf of another goroutine, as a tunnel does, so its stack could give a wrong line.
const DRIVERS: [&str; 3] = ["github.com/jackc/pgconn", PGX, "github.com/lib/pq"];

/// The other packages that send statements on behalf of their callers, or only pass calls on.
const INTERMEDIARIES: [&str; 8] = [
    "entgo.io/ent",
    "github.com/georgysavva/scany",
    "github.com/jackc/pgproto3",
    "github.com/jackc/puddle",
    "github.com/jmoiron/sqlx",
    "github.com/uptrace/bun",
    "golang.org/x",
    "gorm.io",
];

/// The write with which a Go program has sent a request.
///
/// The order of goroutines often differs between runs, so a run cannot be repeated to find its source
/// lines. This value is small enough to keep for every request, and reads no source file until it is asked.
#[derive(Clone, Debug)]
pub struct GoWrite {
    table: Arc<LineTable>,
    return_addresses: Vec<u64>,
}

impl PartialEq for GoWrite {
    fn eq(&self, other: &GoWrite) -> bool {
        Arc::ptr_eq(&self.table, &other.table) && self.return_addresses == other.return_addresses
    }
}

impl GoWrite {
    /// Returns `None` if the executable has no table of lines in a known format.
    pub(crate) fn new(stack: GoStack) -> Option<GoWrite> {
        Some(GoWrite {
            table: LineTable::of(&stack.executable)?,
            return_addresses: stack.return_addresses,
        })
    }

    /// Returns the addresses that identify the stack within its executable.
    pub fn return_addresses(&self) -> &[u64] {
        &self.return_addresses
    }

    /// Returns the stack to report for `sql`, the statement in this write. It is empty if the caller is
    /// not certain.
    pub fn call_stack(&self, sql: &str, dialect: Dialect) -> CallStack {
        let frames = self
            .return_addresses
            .iter()
            .map_while(|at| self.table.places(*at));
        let module = std::env::current_dir()
            .ok()
            .and_then(|at| Module::around(&at));
        let call = call_at(&Vec::from_iter(frames.flatten()), module.as_ref());
        common_stack(call.as_ref().as_slice(), &Names::of(sql, dialect))
    }
}

/// The user's module. In the paths of its files, `go build -trimpath` replaces its directory with its name.
#[derive(Clone)]
struct Module {
    name: String,
    directory: PathBuf,
}

impl Module {
    /// Returns the module that contains a directory. Every statement needs it, so the result is cached.
    fn around(directory: &Path) -> Option<Module> {
        static KNOWN: Mutex<BTreeMap<PathBuf, Option<Module>>> = Mutex::new(BTreeMap::new());
        let mut known = KNOWN.lock().unwrap_or_else(PoisonError::into_inner);
        let entry = known.entry(directory.to_owned());
        entry.or_insert_with(|| Module::read(directory)).clone()
    }

    /// Reads the nearest `go.mod` in or above a directory.
    fn read(directory: &Path) -> Option<Module> {
        let top = directory
            .ancestors()
            .find(|top| top.join("go.mod").is_file())?;
        let manifest = fs::read_to_string(top.join("go.mod")).ok()?;
        let declared = manifest
            .lines()
            .find_map(|line| line.strip_prefix("module "))?;
        Some(Module {
            name: declared.split_whitespace().next()?.to_owned(),
            directory: top.to_owned(),
        })
    }

    /// Returns the file that a trimmed path such as `example.com/shop/order.go` names in this module.
    fn file(&self, trimmed: &str) -> Option<String> {
        let relative = Path::new(trimmed).strip_prefix(&self.name).ok()?;
        Some(self.directory.join(relative).to_str()?.to_owned())
    }
}

/// Divides the places of a write, innermost first, between the application and its libraries.
fn call_at(places: &[Place<'_>], module: Option<&Module>) -> Option<Call> {
    // Every write passes this package, which reveals the directory of the standard library.
    let (standard_library, _) = places
        .iter()
        .find_map(|(path, _)| path.rsplit_once("internal/poll/"))?;
    let database_sql = format!("{standard_library}database/sql/");
    let driver = driver_entry(places, &database_sql)?;
    let mut stack = Vec::new();
    let mut library_stack = Vec::new();
    for &(path, line) in &places[driver..] {
        let is_standard = !standard_library.is_empty() && path.starts_with(standard_library);
        if is_standard || is_within(path, &DRIVERS) || is_within(path, &INTERMEDIARIES) {
            continue;
        }
        if name_in_library(path).is_some() {
            library_stack.extend(stack.is_empty().then(|| frame(path, line)));
        } else if path.starts_with('/') {
            stack.push(frame(path, line));
        } else if let Some(file) = module.and_then(|module| module.file(path)) {
            stack.push(frame(&file, line));
        } else if path
            .split('/')
            .next()
            .is_some_and(|host| host.contains('.'))
        {
            // The trimmed path is in another module of the user, whose caller must not get the blame. The
            // remaining paths, such as `sync/once.go` and `<autogenerated>`, are Go's own and are skipped.
            break;
        }
    }
    // A module that appears again further out only runs a callback there, as in a helper for transactions.
    let in_same_module = |(a, ..): &Frame, (b, ..): &Frame| module_of(a) == module_of(b);
    let innermost_run = library_stack.chunk_by(in_same_module).next();
    library_stack.truncate(innermost_run.map_or(0, <[Frame]>::len));
    let innermost = library_stack.first();
    let library = innermost
        .and_then(|(path, line, ..)| Some(library::describe(name_in_library(path)?, *line, None)));
    if stack.is_empty() {
        stack.push(innermost?.clone());
    }
    Some(Call {
        stack: Some(stack),
        library,
        library_stack,
        ..Call::default()
    })
}

/// Returns the index of the place from which to look outward for the caller, or `None` without a known
/// driver. `database_sql` is the directory of that package.
///
/// The code that `database/sql` calls counts as a part of the driver, even if it is a wrapper for tracing.
/// The exception is a callback of `Conn.Raw` that uses pgx directly, and not through pgx's package `stdlib`.
fn driver_entry(places: &[Place<'_>], database_sql: &str) -> Option<usize> {
    let paths = places.iter().map(|(path, _)| *path);
    let through_sql = paths
        .clone()
        .position(|path| path.starts_with(database_sql));
    let mut inner = paths.take(through_sql.unwrap_or(places.len()));
    let in_pgx = Vec::from_iter(inner.clone().filter(|path| is_within(path, &[PGX])));
    let is_direct = !in_pgx.is_empty() && !in_pgx.iter().any(|path| path.contains("/stdlib/"));
    through_sql
        .filter(|_| !is_direct)
        .or_else(|| inner.position(|path| is_within(path, &DRIVERS)))
}

/// Returns whether a source file is in one of `packages`, or in a package below one of them.
fn is_within(path: &str, packages: &[&str]) -> bool {
    let mut splits = packages
        .iter()
        .filter_map(|package| path.rsplit_once(package));
    splits.any(|(before, after)| {
        (before.is_empty() || before.ends_with('/')) && after.starts_with(['/', '@'])
    })
}

/// Returns the end of `path` by which a report names a file of a library, such as
/// `river@v0.51.3/producer.go`. Returns `None` unless the file is vendored or in the module cache.
fn name_in_library(path: &str) -> Option<&str> {
    if let Some((_, import_path)) = path.rsplit_once("/vendor/")
        && let Some((host, name)) = import_path.split_once('/')
        && host.contains('.')
    {
        return Some(name);
    }
    let (module, version) = path.rsplit_once("@v")?;
    version.split_once('.')?.0.parse::<u32>().ok()?;
    // The last part of a module's name can be a major version, as in `gue/v5`.
    let unversioned = match module.rsplit_once("/v") {
        Some((name, major)) if major.parse::<u32>().is_ok() => name,
        _ => module,
    };
    Some(&path[unversioned.rfind('/').map_or(0, |at| at + 1)..])
}

/// Returns the first part of [`name_in_library`], which tells the libraries apart.
fn module_of(path: &str) -> Option<&str> {
    name_in_library(path)?.split('/').next()
}

fn frame(path: &str, line: u32) -> Frame {
    // Only the name of the function ends up in a report, so it is safe to read a file outside the project.
    let source = read_source(path).unwrap_or_default();
    let (name, first) = function_around(&source, line).unzip();
    (
        path.to_owned(),
        line,
        name.map(str::to_owned),
        first.unwrap_or(line),
    )
}

/// Returns the name and the first line of the function or method whose declaration contains `line`. A
/// closure counts as a part of that function. Lines are numbered from 1.
fn function_around(source: &str, line: u32) -> Option<(&str, u32)> {
    let starts_declaration = |text: &str| text.starts_with("func ") || text.starts_with("var ");
    let lines = (1..=line).zip(source.lines());
    let (first, header) = lines.filter(|(_, text)| starts_declaration(text)).last()?;
    let mut signature = header.strip_prefix("func ")?;
    if signature.starts_with('(') {
        (_, signature) = signature.split_once(')')?;
    }
    Some((signature.split(['(', '[']).next()?.trim(), first))
}

#[cfg(test)]
mod tests {
    use super::*;

    const POLL: &str = "/go/src/internal/poll/fd_unix.go";
    const SQL: &str = "/go/src/database/sql/sql.go";
    const EXIT: &str = "/go/src/runtime/asm_arm64.s";
    const CONN: &str = "/mod/github.com/jackc/pgx/v5@v5.1.0/conn.go";
    const QUEUE: &str = "/mod/example.com/queue@v1.2.0/job.go";

    /// Returns the files that a report shows for a stack with these files, and then the place in a library.
    fn shown(paths: &[&str]) -> Vec<String> {
        let module = Module {
            name: "shop".into(),
            directory: "/shop".into(),
        };
        let places = Vec::from_iter(paths.iter().map(|path| (*path, 7)));
        let call = call_at(&places, Some(&module)).unwrap_or_default();
        let files = call.stack.into_iter().flatten().map(|(path, ..)| path);
        files.chain(call.library).collect()
    }

    #[test]
    fn only_the_callers_of_a_driver_are_shown() {
        let paths = [
            POLL,
            "/shop/dialer.go",
            CONN,
            "<autogenerated>",
            SQL,
            "/shop/a.go",
            QUEUE,
            "/shop/b.go",
            EXIT,
        ];
        assert_eq!(shown(&paths), ["/shop/a.go", "/shop/b.go"]);
    }

    #[test]
    fn a_write_on_behalf_of_another_goroutine_has_no_line() {
        assert!(shown(&[POLL, CONN, SQL, EXIT]).is_empty());
        assert!(shown(&[POLL, "/shop/tunnel.go", EXIT]).is_empty());
    }

    #[test]
    fn a_library_is_named_with_its_caller_or_alone() {
        let place = "queue@v1.2.0/job.go:7";
        assert_eq!(
            shown(&[POLL, CONN, QUEUE, "/shop/a.go"]),
            ["/shop/a.go", place]
        );
        assert_eq!(shown(&[POLL, CONN, QUEUE, EXIT]), [QUEUE, place]);
    }

    #[test]
    fn a_library_is_not_blamed_for_the_statement_of_its_callback() {
        let callback = "/mod/example.com/mailer@v1.0.0/send.go";
        let places = [POLL, SQL, QUEUE, QUEUE, callback, QUEUE].map(|path| (path, 7));
        assert_eq!(call_at(&places, None).unwrap().library_stack.len(), 2);
    }

    #[test]
    fn a_wrapper_of_the_driver_is_no_caller_but_a_raw_callback_is() {
        let stdlib = "/mod/github.com/jackc/pgx/v5@v5.1.0/stdlib/sql.go";
        assert!(shown(&[POLL, CONN, stdlib, "/shop/trace.go", SQL, EXIT]).is_empty());
        assert_eq!(shown(&[POLL, CONN, "/shop/raw.go", SQL]), ["/shop/raw.go"]);
    }

    #[test]
    fn a_file_that_cannot_be_found_does_not_pass_the_blame_on() {
        assert!(shown(&[POLL, SQL, "example.com/store/a.go", "shop/a.go"]).is_empty());
    }

    #[test]
    fn a_device_is_not_read_as_source() {
        assert_eq!(read_source("/dev/null"), None);
    }

    #[test]
    fn a_package_of_the_application_may_be_named_like_a_driver() {
        let store = "/shop/database/sql/store.go";
        assert_eq!(shown(&[POLL, SQL, store]), [store]);
    }

    #[test]
    fn a_trimmed_path_is_found_in_the_module() {
        let paths = [
            "internal/poll/fd_unix.go",
            "database/sql/sql.go",
            "shop/a.go",
            "runtime/proc.go",
        ];
        assert_eq!(shown(&paths), ["/shop/a.go"]);
    }

    #[test]
    fn a_library_is_vendored_or_has_a_version() {
        for (path, name) in [
            (
                "/mod/a.io/queue/v5@v5.0.1/b.go",
                Some("queue/v5@v5.0.1/b.go"),
            ),
            ("/shop/vendor/a.io/queue/b.go", Some("queue/b.go")),
            ("/shop/vendor/orders/b.go", None),
            ("/ann@village.org/shop/b.go", None),
        ] {
            assert_eq!(name_in_library(path), name);
        }
    }

    #[test]
    fn a_closure_belongs_to_the_declaration_around_it() {
        let source = "func (s *Store[T]) Claim() {\n\tgo func() {\n\t}()\n}\nfunc get[T any]() {}\nvar f = func() {\n}";
        assert_eq!(function_around(source, 3), Some(("Claim", 1)));
        assert_eq!(function_around(source, 5), Some(("get", 5)));
        assert_eq!(function_around(source, 7), None);
    }

    #[test]
    fn the_manifest_is_read_only_once() {
        let directory = tempfile::tempdir().unwrap();
        for text in ["module shop", "module other"] {
            fs::write(directory.path().join("go.mod"), text).unwrap();
            assert_eq!(Module::around(directory.path()).unwrap().name, "shop");
        }
    }
}
