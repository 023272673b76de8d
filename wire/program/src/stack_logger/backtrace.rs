//! Reads the backtrace of a Rust program, and decides which of its frames a report may show.
//!
//! A frame is attributed to a package by the path of its source file. If the package has no debug
//! information, the symbol serves instead. Neither is enough alone, because with line tables only, a
//! symbol is a bare name such as `{async_fn#0}`.

use std::fs;
use std::path::Path;

use rowlock_model::call_stack::{CallStack, Mention, Orm, StackFrame};
use rowlock_scenarios::source::{file_frame, rust_frame};

use super::mention::{Names, rust_function, start_of_call};
use super::{library, quote_whole_call};

/// The packages that send statements on behalf of their callers, or only pass calls on.
const INTERMEDIARIES: &str = "alloc async_stream async_trait bb8 bb8_postgres core deadpool \
    deadpool_diesel deadpool_postgres deadpool_sync diesel diesel_async either futures_core \
    futures_executor futures_lite futures_util mobc mysql mysql_async ouroboros pin_project_lite \
    postgres r2d2 r2d2_postgres scoped_futures sea_orm sea_query sea_query_sqlx sqlx sqlx_core \
    sqlx_mysql sqlx_postgres std tokio tokio_postgres tokio_stream tokio_util tracing \
    tracing_futures";

const ORMS: [(&str, Orm); 3] = [
    ("diesel", Orm::Diesel),
    ("diesel_async", Orm::Diesel),
    ("sea_orm", Orm::SeaOrm),
];

/// One call in a [`Backtrace`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Frame {
    /// Its package and its modules, such as `["sqlx_postgres", "connection", "executor"]`.
    module: Vec<String>,
    /// The name of the method, if the symbol has the form `<Type>::method`. `module` is then that of the
    /// type, and the method may be defined in any other.
    method: Option<String>,
    /// The path of its source file, and its line.
    place: Option<(String, u32)>,
}

impl Frame {
    /// Reads a line such as `3: 0x55d0 - <sqlx_core::pool::Pool<DB> as Executor>::fetch::h19`.
    fn of_symbol(line: &str) -> Frame {
        let symbol = line.split_once(" - ").map_or(line, |(_, symbol)| symbol);
        let method = method_of(symbol).map(str::to_owned);
        let symbol = symbol.trim_start_matches(['<', '&']);
        let names = symbol.trim_start_matches("mut ").split("::");
        // The names of types start with a capital. The newer mangling adds `[HASH]` to a package.
        let names = names.take_while(|name| name.starts_with(|c: char| c.is_ascii_lowercase()));
        let names = names.filter_map(|name| name.split(['[', '<']).next());
        Frame {
            module: names.map(str::to_owned).collect(),
            method,
            place: None,
        }
    }

    /// Reads a place such as `/registry/sqlx-core-0.9.0/src/pool/mod.rs:12:5`.
    fn of_place(text: &str) -> Option<Frame> {
        let (stem, position) = text.rsplit_once(".rs:")?;
        let line = position.split(':').next()?.parse().ok()?;
        let (directory, file) = split_package(stem).unwrap_or_default();
        let is_name = |word: &&str| !(word.starts_with(char::is_numeric) && word.contains('.'));
        let package = Vec::from_iter(directory.split('-').take_while(is_name)).join("_");
        let modules = file.split('/').filter(|name| *name != "mod");
        Some(Frame {
            module: Vec::from_iter(std::iter::once(package).chain(modules.map(str::to_owned))),
            method: None,
            place: Some((format!("{stem}.rs"), line)),
        })
    }

    /// Returns whether the frame is in a package or a module such as `tokio::runtime`, at any
    /// depth.
    pub(super) fn is_within(&self, module: &str) -> bool {
        let mut own = self.module.iter();
        module
            .split("::")
            .all(|name| own.next().is_some_and(|segment| segment == name))
    }

    /// Returns whether the frame can be that of `method`, which is defined in `module` itself. A frame
    /// that is known by its file can be any method of that module.
    pub(super) fn can_be(&self, module: &str, method: &str) -> bool {
        self.module.iter().eq(module.split("::"))
            && self.method.as_ref().is_none_or(|name| name == method)
    }

    fn is_intermediary(&self) -> bool {
        let mut packages = INTERMEDIARIES.split_whitespace();
        packages.any(|package| self.is_within(package))
    }
}

/// Returns the method in a symbol such as `<Pool<Postgres> as Executor>::fetch::{closure#0}`.
fn method_of(symbol: &str) -> Option<&str> {
    let rest = symbol.strip_prefix('<')?;
    let mut depth = 1;
    let end = rest.find(|character| {
        depth += i32::from(character == '<') - i32::from(character == '>');
        depth == 0
    })?;
    rest[end..].split("::").nth(1)
}

/// Splits a path into the name of its package's directory, and the part below `src`.
fn split_package(path: &str) -> Option<(&str, &str)> {
    let (directory, file) = path.rsplit_once("/src/")?;
    Some((directory.rsplit('/').next()?, file))
}

/// The calls that have led to a call in a driver, innermost first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Backtrace(Vec<Frame>);

impl Backtrace {
    /// Reads the text that `{:#}` prints for a [`std::backtrace::Backtrace`], from the innermost frame
    /// in one of the packages `drivers`. The result has no frames if there is no such frame.
    pub(super) fn parse(text: &str, drivers: &[&str]) -> Backtrace {
        let mut frames: Vec<Frame> = Vec::new();
        // Each frame has a line with its symbol, and then one with its place if that is known.
        for line in text.lines().map(str::trim_start) {
            match (line.strip_prefix("at "), frames.last_mut()) {
                (None, _) => frames.push(Frame::of_symbol(line)),
                (Some(place), Some(last)) if let Some(frame) = Frame::of_place(place) => {
                    *last = frame;
                }
                (Some(_), _) => {}
            }
        }
        let is_driver = |frame: &Frame| drivers.iter().any(|driver| frame.is_within(driver));
        // Cut the backtrace where a task is polled. The frames beyond that belong to the code that
        // started the runtime, which has nothing to do with the task.
        let is_launcher =
            |frame: &Frame| frame.is_within("tokio::runtime::task") || frame.is_within("rowlock");
        let frames = frames.into_iter().skip_while(|frame| !is_driver(frame));
        Backtrace(frames.take_while(|frame| !is_launcher(frame)).collect())
    }

    pub(super) fn frames(&self) -> &[Frame] {
        &self.0
    }

    /// Returns whether one of its frames is [within](Frame::is_within) a module.
    pub(super) fn passes(&self, module: &str) -> bool {
        self.0.iter().any(|frame| frame.is_within(module))
    }

    /// Returns the frames outside the driver, the ORM and the runtime.
    pub(super) fn callers(&self) -> impl Iterator<Item = &Frame> {
        self.0.iter().filter(|frame| !frame.is_intermediary())
    }

    /// Returns the frames to report for a statement, which are those in the user's workspace.
    /// `names` has the tables and columns of the statement. If no frame is in the workspace, as in
    /// a task that a job queue library has spawned, returns one frame of that library instead.
    pub(super) fn call_stack(&self, names: &Names) -> CallStack {
        let mut stack = CallStack::new();
        let mut in_packages: Vec<&(String, u32)> = Vec::new();
        let mut orm = None;
        for frame in &self.0 {
            let place = frame.place.as_ref();
            if let Some(own) = place.and_then(|(path, line)| rust_frame(path, *line)) {
                stack.push(own);
            } else if stack.is_empty() {
                if in_packages.is_empty() {
                    let known = ORMS.iter().find(|(package, _)| frame.is_within(package));
                    orm = known.map(|(_, orm)| *orm).or(orm);
                }
                in_packages.extend(place.filter(|_| !frame.is_intermediary()));
            }
        }
        // Prefer the first frame of a library whose function mentions the statement's table. The
        // innermost frame may be a generic helper through which the library sends all of its
        // statements.
        let naming = in_packages.iter().find(|(path, line)| {
            function_at(path, *line, names).is_some_and(|(_, mention)| mention >= Mention::Table)
        });
        let packaged = naming.or(in_packages.first()).copied();
        // A macro such as `select!` adds several frames with the line of its call.
        stack.dedup();
        let is_in_workspace = !stack.is_empty();
        if !is_in_workspace {
            stack
                .extend(packaged.and_then(|(path, line)| file_frame(Path::new(path), *line, None)));
        }
        for frame in &mut stack {
            if let Some((name, mention)) = function_at(&frame.path, frame.line, names) {
                frame.function = Some(name);
                frame.mention = mention;
            }
            if is_in_workspace && let Some(moved) = at_start_of_call(frame) {
                *frame = moved;
            }
        }
        names.assign_query(&mut stack, None);
        if let Some(innermost) = stack.first_mut() {
            innermost.orm = orm;
            innermost.library = packaged.and_then(|(path, line)| {
                let (directory, file) = split_package(path)?;
                let function = function_at(path, *line, names).map(|(name, _)| name);
                let file = format!("{directory}/src/{file}");
                Some(library::describe(&file, *line, function.as_deref()))
            });
        }
        stack
    }
}

/// Returns `frame` moved to the first line of its chain of methods. A backtrace has the line of the
/// `.await`, which rustfmt usually puts on a line of its own.
fn at_start_of_call(frame: &StackFrame) -> Option<StackFrame> {
    let source = fs::read_to_string(&frame.path).ok()?;
    let (_, first) = rust_function(&source, frame.line)?;
    let start = start_of_call(&source, first, frame.line).min(frame.line);
    let mut moved = file_frame(Path::new(&frame.path), start, frame.function.clone())?;
    moved.mention = frame.mention;
    quote_whole_call(&mut moved, &source);
    Some(moved)
}

/// Returns the name of the Rust function that contains a line of the file at `path`, and whether
/// the source of that function mentions the tables and columns in `names`.
fn function_at(path: &str, line: u32, names: &Names) -> Option<(String, Mention)> {
    // Only the name of the function ends up in a report, so it is safe to read a file outside the
    // project.
    let source = fs::read_to_string(path).ok()?;
    let (name, first) = rust_function(&source, line)?;
    Some((name.to_owned(), names.mention(&source, first, line)))
}

#[cfg(test)]
mod tests {
    use rowlock_model::Dialect;

    use super::*;

    fn modules(text: &str) -> Vec<String> {
        let backtrace = Backtrace::parse(text, &["sqlx_postgres"]);
        Vec::from_iter(backtrace.0.iter().map(|frame| frame.module.join("::")))
    }

    #[test]
    fn a_frame_is_known_by_its_file_or_else_by_its_symbol() {
        let text = "\
   0: 0x10 - rowlock::stack_logger::send::h01
   1: 0x20 - {async_fn#0}
                at /cargo/src/index/sqlx-postgres-0.9.0-rc.1/src/connection/mod.rs:96:39
   2: 0x30 - <&mut sqlx_core::pool::Pool<DB> as sqlx_postgres::Executor>::fetch::h02
   3: 0x40 - r2d2[3f]::get<tokio_postgres::Client>
   4: 0x50 - poll<sqlx_postgres::PgConnection>
                at /cargo/src/index/r2d2-0.8.10/src/lib.rs:5:1";
        assert_eq!(
            modules(text),
            [
                "sqlx_postgres::connection",
                "sqlx_core::pool",
                "r2d2::get",
                "r2d2::lib"
            ]
        );
    }

    #[test]
    fn the_callers_of_the_runtime_are_not_those_of_a_task() {
        let text = "\
   0: 0x10 - sqlx_postgres::connection::PgConnection::ping::h01
   1: 0x20 - tokio::runtime::task::core::Core<T,S>::poll::h02
   2: 0x30 - shop::main::h03
                at /shop/src/main.rs:7:5";
        assert_eq!(modules(text), ["sqlx_postgres::connection"]);
    }

    #[test]
    fn a_published_package_stands_in_for_the_code_of_the_user() {
        let registry = tempfile::tempdir().unwrap();
        let source = registry.path().join("queue-1.2.0/src");
        fs::create_dir_all(&source).unwrap();
        fs::write(
            source.join("job.rs"),
            "async fn claim() {\n    f().await\n}",
        )
        .unwrap();
        let in_package = format!(
            "0: 0x10 - sqlx_postgres::run::h01\n1: 0x20 - poll\nat {}/job.rs:2:9",
            source.display()
        );
        let describe = |text: &str| {
            let stack = Backtrace::parse(text, &["sqlx_postgres"]).call_stack(&Names::default());
            let [frame] = <[_; 1]>::try_from(stack).unwrap();
            assert_eq!(frame.library.unwrap(), "queue-1.2.0/src/job.rs:2, in claim");
            (frame.line, frame.function)
        };
        assert_eq!(describe(&in_package), (2, Some("claim".to_owned())));
        let from_user = format!("{in_package}\n2: 0x30 - poll\nat {}:1:1", file!());
        assert_eq!(describe(&from_user), (1, None));
    }

    #[test]
    fn the_line_in_a_package_is_that_of_the_function_that_names_the_table() {
        let registry = tempfile::tempdir().unwrap();
        let source = registry.path().join("queue-1.2.0/src");
        fs::create_dir_all(&source).unwrap();
        let code = "fn execute() {\n    send(sql)\n}\nfn claim() {\n    execute(JOBS)\n}";
        fs::write(source.join("lib.rs"), code).unwrap();
        let call = |line: u32| format!("1: 0x20 - poll\nat {}/lib.rs:{line}:5\n", source.display());
        let text = format!("0: 0x10 - sqlx_postgres::run::h01\n{}{}", call(2), call(5));
        let backtrace = Backtrace::parse(&text, &["sqlx_postgres"]);
        let line = |sql: &str| backtrace.call_stack(&Names::of(sql, Dialect::Postgres))[0].line;
        assert_eq!(line("SELECT id FROM jobs"), 5);
        assert_eq!(line("COMMIT"), 2);
    }
}
