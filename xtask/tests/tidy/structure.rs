//! Checks the crate graph, the layers within crates, the packages, and the vocabulary.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use crate::{files, read, report, root, with_extension};

/// The workspace crates that each crate may depend on outside its tests, without the `rowlock-`
/// prefix. ARCHITECTURE.md describes the layers.
const ALLOWED_DEPENDENCIES: &[(&str, &str)] = &[
    ("model", ""),
    ("codec", "model"),
    ("claims", "model codec"),
    ("lnd", "model claims"),
    ("oracle", "model"),
    ("testbed", "model"),
    ("episodes", "model testbed"),
    ("scenarios", "model"),
    ("testing", "model claims scenarios real"),
    ("engine", "model"),
    ("sql-postgres", "model engine"),
    ("sql-mysql-sqlite", "model engine"),
    ("postgres", "model engine sql-postgres"),
    ("mysql", "model engine sql-mysql-sqlite"),
    ("sqlite", "model engine sql-mysql-sqlite"),
    ("explorer", "model oracle testbed engine"),
    (
        "sim",
        "model claims lnd scenarios engine explorer postgres mysql sqlite",
    ),
    ("supervisor", ""),
    ("program", "model oracle scenarios supervisor"),
    ("scripted", "model program"),
    ("mysql-packets", "model"),
    (
        "wire",
        "model codec oracle testbed engine sql-postgres sql-mysql-sqlite explorer program mysql-packets",
    ),
    (
        "real",
        "model codec oracle testbed scenarios program mysql-packets",
    ),
    ("reports", "model scenarios"),
    (
        "embedded",
        "model scenarios engine explorer postgres mysql sqlite sim real reports",
    ),
    (
        "pipeline",
        "model oracle testbed episodes scenarios engine explorer sim program wire real reports embedded",
    ),
    ("throughput", "model claims real"),
    ("cli", "pipeline throughput engine real scenarios sim"),
    ("examples", "embedded rowlock"),
    ("worker-example", "claims"),
    ("benches", "embedded"),
    (
        "fuzz",
        "model scenarios engine sim wire reports embedded pipeline",
    ),
    ("rowlock", ""),
    ("xtask", ""),
];

/// The layers within crates: a `src` directory, a directory in it, and one that the latter must not use.
const FORBIDDEN_IMPORTS: &[(&str, &str, &str)] = &[
    ("sim/explorer/src", "state", "property"),
    ("sim/explorer/src", "state", "reduction"),
    ("sim/explorer/src", "state", "search"),
    ("real/src", "proxy", "search"),
    ("real/src", "proxy", "confirm"),
    ("real/src", "proxy", "episodes"),
    ("real/src", "search", "confirm"),
    ("real/src", "search", "episodes"),
];

/// The layers of `pipeline/src/scan`. Each may import only earlier ones, and nothing from `mod.rs`.
const SCAN_LAYERS: [&str; 9] = [
    "options",
    "rows",
    "request",
    "plan",
    "race",
    "suite",
    "workers",
    "runs",
    "pull_request",
];

/// The layers of `model/episodes/src`, which are ordered like [`SCAN_LAYERS`].
const EPISODE_LAYERS: [&str; 11] = [
    "time",
    "roster",
    "plan",
    "history",
    "judge",
    "catalog",
    "pace",
    "runner",
    "story",
    "series",
    "conclusion",
];

/// The directories of `real/src` whose decisions are tested without a server.
const PURE_DIRECTORIES: [&str; 3] = ["search/stages", "search/run", "search/memory"];

/// The modules of `real/src` that need a server.
const SERVER_MODULES: [&str; 5] = ["proxy", "client", "harness", "server", "search/server"];

/// The directories whose files and subdirectories must not import each other in a cycle, each after
/// the `src` directory of its crate.
const ACYCLIC_DIRECTORIES: [(&str, &str); 14] = [
    ("pipeline/src", "scan/plan"),
    ("pipeline/src", "scan/race"),
    ("pipeline/src", "scan/request"),
    ("pipeline/src", "scan/rows"),
    ("pipeline/src", "scan/suite"),
    ("real/src", "search"),
    ("real/src", "search/stages"),
    ("model/episodes/src", ""),
    ("model/episodes/src", "catalog"),
    ("model/episodes/src", "history"),
    ("model/episodes/src", "judge"),
    ("model/episodes/src", "series"),
    ("model/episodes/src", "runner"),
    ("wire/src", "explore"),
];

/// Names and phrases that the project no longer uses, each with its replacement.
const RETIRED: &[(&str, &str)] = &[
    ("--anytime", "the default search"),
    ("--iterative", "the default search"),
    ("run by run", "stateless DPOR"),
    ("the seam", "the `Session` and `Host` traits"),
    ("claim form", "claim strategy"),
    ("fenced token", "fencing token"),
    ("for ever", "forever"),
    ("live mode", "episodes"),
    ("modelled", "modeled"),
    ("Chance", "Selectivity or VolatileInputs"),
    ("Flavour", "Flavor"),
    ("InnoDb", "MySql"),
    ("Lowering", "Binder"),
    ("Matters", "Abstraction"),
    ("RealHost", "LiveHost"),
    ("RealSession", "LiveSession"),
    ("RealStage", "LiveHarness"),
    ("SimStage", "SimHarness"),
    ("SimBench", "SimSpecHarness"),
    ("Conduct", "StatementSummary"),
    ("observed::Opening", "WindowStart"),
    ("observed::Subject", "ObservedInput"),
    ("Witness", "Tracer or Collision"),
    ("Fitting", "Adaptation"),
    ("Precedent", "SearchResult"),
    ("Sighting", "Occurrence"),
    ("Survey", "RecordedTest"),
    ("rowlock-innodb", "rowlock-mysql"),
    ("rowlock-loose", "rowlock-sql-mysql-sqlite"),
];

#[test]
fn crates_depend_only_on_lower_layers() {
    let short = |name: &str| name.strip_prefix("rowlock-").unwrap_or(name).to_owned();
    let mut problems = Vec::new();
    for file in files().iter().filter(|f| f.ends_with("Cargo.toml")) {
        let manifest: toml::Table = read(file).parse().unwrap();
        let Some(package) = manifest.get("package") else {
            continue;
        };
        // A project with its own workspace, such as a case study, uses Rowlock as any user would.
        if manifest.contains_key("workspace") {
            continue;
        }
        let name = short(package["name"].as_str().unwrap());
        let Some((_, allowed)) = ALLOWED_DEPENDENCIES.iter().find(|(n, _)| *n == name) else {
            problems.push(format!("{}: not in the crate graph", file.display()));
            continue;
        };
        let allowed: BTreeSet<&str> = allowed.split(' ').collect();
        let dependencies = manifest.get("dependencies").and_then(toml::Value::as_table);
        for dependency in dependencies.into_iter().flat_map(toml::Table::keys) {
            if dependency.starts_with("rowlock") && !allowed.contains(&*short(dependency)) {
                problems.push(format!(
                    "{}: may not depend on {dependency}",
                    file.display()
                ));
            }
        }
    }
    report(&problems);
}

/// Checks [`FORBIDDEN_IMPORTS`]. A method that one directory adds to a type of another needs no import,
/// so calls of such methods count too.
#[test]
fn directories_do_not_use_higher_layers() {
    let sources = with_extension("rs");
    let mut problems = Vec::new();
    for (crate_root, lower, higher) in FORBIDDEN_IMPORTS {
        let files_in = |directory: &str| {
            let directory = Path::new(crate_root).join(directory);
            let found = sources.iter().filter(|file| file.starts_with(&directory));
            let found: Vec<_> = found.map(|file| (file, read(file))).collect();
            assert!(!found.is_empty(), "{} has no code", directory.display());
            found
        };
        let lower_files = files_in(lower);
        let own_methods: BTreeSet<Method> = lower_files
            .iter()
            .flat_map(|(_, text)| methods(text))
            .collect();
        let own_types: BTreeSet<&str> = own_methods.iter().map(|m| m.owner.as_str()).collect();
        let mut added_methods = Vec::new();
        for (_, text) in files_in(higher) {
            added_methods.extend(methods(&text));
        }
        added_methods.retain(|added| {
            own_types.contains(added.owner.as_str())
                && own_methods.iter().all(|method| method.name != added.name)
        });
        for (file, text) in &lower_files {
            let code = joined_code(text);
            let module = module_of(file.strip_prefix(crate_root).unwrap());
            if names_module(text, &module, higher) {
                problems.push(format!("{}: may not import `{higher}`", file.display()));
            }
            for Method { owner, name } in &added_methods {
                if code.contains(&format!("self.{name}(")) {
                    problems.push(format!(
                        "{}: may not call `{owner}::{name}`, which is in `{higher}`",
                        file.display()
                    ));
                }
            }
        }
    }
    report(&problems);
}

#[test]
fn the_layers_of_the_scan_import_only_earlier_ones() {
    report(&upward_imports("pipeline/src", "scan", &SCAN_LAYERS));
}

#[test]
fn the_layers_of_the_episodes_import_only_earlier_ones() {
    report(&upward_imports("model/episodes/src", "", &EPISODE_LAYERS));
}

/// Describes each import of a later layer among the `layers` of a directory of a crate.
fn upward_imports(crate_root: &str, directory: &str, layers: &[&str]) -> Vec<String> {
    // Whatever is in no layer belongs to `mod.rs`, which comes last.
    let layer_of = |path: &Path| {
        let inner = path.strip_prefix(directory).ok()?;
        let position = layers.iter().position(|layer| inner.starts_with(layer));
        Some(position.unwrap_or(layers.len()))
    };
    let mut problems = Vec::new();
    for (module, source) in modules_of(crate_root, directory) {
        for path in named_paths(&source, &module) {
            if layer_of(&path) > layer_of(&module) {
                problems.push(format!(
                    "{crate_root}/{}: may not import `{}`",
                    module.display(),
                    path.display()
                ));
            }
        }
    }
    problems
}

/// The catalog has the scenarios, and a runner must work for any plan.
#[test]
fn a_runner_knows_no_scenario() {
    let mut problems = Vec::new();
    for (module, source) in modules_of("model/episodes/src", "runner") {
        if names_module(&source, &module, "catalog") {
            problems.push(format!("{}: may not import `catalog`", module.display()));
        }
    }
    report(&problems);
}

#[test]
fn the_decisions_of_the_search_import_nothing_that_needs_a_server() {
    let mut problems = Vec::new();
    let modules = PURE_DIRECTORIES.map(|directory| modules_of("real/src", directory));
    for (module, source) in modules.concat() {
        for forbidden in SERVER_MODULES {
            if names_module(&source, &module, forbidden) {
                problems.push(format!(
                    "real/src/{}: may not import `{forbidden}`",
                    module.display()
                ));
            }
        }
    }
    report(&problems);
}

#[test]
fn the_parts_of_the_searches_have_no_import_cycle() {
    let mut problems = Vec::new();
    for (crate_root, directory) in ACYCLIC_DIRECTORIES {
        if let Some(cycle) = import_cycle(directory, &modules_of(crate_root, directory)) {
            problems.push(format!("{crate_root}/{directory}: import cycle {cycle}"));
        }
    }
    report(&problems);
}

#[test]
fn a_planted_import_cycle_is_found() {
    for (planted, expected) in [
        ("use super::Sibling; use crate::halt::Halt;", None),
        ("use crate::search::b::B;", Some("b -> c -> b")),
        (
            "use crate::{halt, search::{a::A}};",
            Some("a -> b -> c -> a"),
        ),
        ("super::super::a::run();", Some("a -> b -> c -> a")),
        ("use crate::search::A;", Some("a -> b -> c -> mod.rs -> a")),
    ] {
        let modules = [
            ("search", "pub use self::a::A;"),
            ("search/a", "use super::{b::B, c::C};"),
            ("search/b", "use super::c::C;"),
            ("search/c/inner", planted),
        ];
        let modules = modules.map(|(module, source)| (module.into(), source.to_owned()));
        assert_eq!(
            import_cycle("search", &modules).as_deref(),
            expected,
            "{planted}"
        );
    }
}

/// Returns the [module](module_of) and the source of each file below a directory of a crate.
fn modules_of(crate_root: &str, directory: &str) -> Vec<(PathBuf, String)> {
    let mut modules = Vec::new();
    for file in with_extension("rs") {
        if let Ok(relative) = file.strip_prefix(crate_root)
            && module_of(relative).starts_with(directory)
        {
            modules.push((module_of(relative), read(&file)));
        }
    }
    assert!(!modules.is_empty(), "{crate_root}/{directory} has no code");
    modules
}

/// Describes a cycle of imports between the files and subdirectories of a directory, if there is one.
/// Its `mod.rs` counts as one of them, so that a re-export cannot hide a cycle.
fn import_cycle(directory: &str, modules: &[(PathBuf, String)]) -> Option<String> {
    let part_of = |path: &Path| {
        let name = path.strip_prefix(directory).ok()?.iter().next();
        let name = name.filter(|name| {
            let part = Path::new(directory).join(name);
            modules.iter().any(|(module, _)| module.starts_with(&part))
        });
        Some(name.map_or("mod.rs".to_owned(), |name| name.display().to_string()))
    };
    let mut imports: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (module, source) in modules {
        let part = part_of(module).unwrap();
        let paths = named_paths(source, module);
        let others = paths
            .iter()
            .filter_map(|path| part_of(path))
            .filter(|other| *other != part);
        imports.entry(part.clone()).or_default().extend(others);
    }
    imports
        .keys()
        .find_map(|part| find_cycle(&imports, &[], part))
}

/// Searches depth-first from `part`, which the chain of imports in `trail` has led to.
fn find_cycle(
    imports: &BTreeMap<String, BTreeSet<String>>,
    trail: &[&str],
    part: &str,
) -> Option<String> {
    let longer = [trail, &[part]].concat();
    match trail.iter().position(|earlier| *earlier == part) {
        Some(start) => Some(longer[start..].join(" -> ")),
        None => imports[part]
            .iter()
            .find_map(|next| find_cycle(imports, &longer, next)),
    }
}

#[test]
fn imports_are_recognized_in_every_form() {
    for (code, expected) in [
        ("use crate::search::dfs::Search;", true),
        ("use crate::search;", true),
        ("use crate::{error::Error, search::{a, b}};", true),
        ("let x = super::super::search::run();", true),
        ("use crate::{search as other};", true),
        ("use super::search::run;", false),
        ("pub(in crate::search) fn run() {}", false),
        ("mod tests {\n    use super::super::search;\n}", false),
        ("mod tests {\n}\nuse super::super::search;", true),
        ("use crate::searches::run;", false),
        ("use crate::state::{a, search};", false),
        ("use crate::{state::{a, search}, b};", false),
        ("/// See [`crate::search`].", false),
    ] {
        let found = names_module(code, Path::new("state/world"), "search");
        assert_eq!(found, expected, "{code}");
    }
}

/// A function in an inherent `impl` block.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Method {
    owner: String,
    name: String,
}

fn methods(source: &str) -> Vec<Method> {
    let mut found = Vec::new();
    for item in syn::parse_file(source).unwrap().items {
        if let syn::Item::Impl(block) = item
            && block.trait_.is_none()
            && let syn::Type::Path(owner) = &*block.self_ty
            && let Some(owner) = owner.path.segments.last()
        {
            for item in &block.items {
                if let syn::ImplItem::Fn(function) = item {
                    found.push(Method {
                        owner: owner.ident.to_string(),
                        name: function.sig.ident.to_string(),
                    });
                }
            }
        }
    }
    found
}

/// Joins the lines that are not comments, so that a path or a call that rustfmt has wrapped is found.
fn joined_code(source: &str) -> String {
    let lines = source.lines().map(str::trim);
    lines.filter(|line| !line.starts_with("//")).collect()
}

/// Returns the module of a file that is relative to `src`, such as `search/run` for `search/run/mod.rs`.
fn module_of(file: &Path) -> PathBuf {
    match file.parent() {
        Some(directory) if file.ends_with("mod.rs") => directory.to_owned(),
        _ => file.with_extension(""),
    }
}

/// Returns whether the source of `module` has a path into the `other` module of its crate.
fn names_module(source: &str, module: &Path, other: &str) -> bool {
    named_paths(source, module)
        .iter()
        .any(|path| path.starts_with(other))
}

/// Resolves the paths in the source of a module that begin with `crate`, `super` or `self`.
fn named_paths(source: &str, module: &Path) -> Vec<PathBuf> {
    if let Some((before, rest)) = source.split_once("mod tests {") {
        let (tests, after) = rest.split_once("\n}").unwrap_or((rest, ""));
        let outside = named_paths(&[before, after].concat(), module);
        return [outside, named_paths(tests, &module.join("tests"))].concat();
    }
    let code = joined_code(source);
    let roots = ["crate::", "super::", "self::"].into_iter();
    let starts = roots
        .flat_map(|root| code.match_indices(root))
        .map(|(at, _)| code.split_at(at));
    starts
        .filter(|(before, _)| !before.ends_with("::") && !before.ends_with("pub(in "))
        .flat_map(|(_, path)| resolve(path, module))
        .collect()
}

/// Resolves the path with which `code` begins, relative to `base`. A group gives one for each member.
fn resolve(code: &str, base: &Path) -> Vec<PathBuf> {
    if let Some(group) = code.strip_prefix('{') {
        let members = group_members(group).into_iter().map(str::trim);
        return members
            .filter(|member| !member.is_empty())
            .flat_map(|member| resolve(member, base))
            .collect();
    }
    let end = code.find(|c: char| !c.is_alphanumeric() && c != '_');
    let (segment, rest) = code.split_at(end.unwrap_or(code.len()));
    let path = match segment {
        "crate" => PathBuf::new(),
        "super" => base.parent().unwrap_or(base).to_owned(),
        "self" => base.to_owned(),
        name => base.join(name),
    };
    match rest.strip_prefix("::") {
        Some(rest) => resolve(rest, &path),
        None => vec![path],
    }
}

/// Returns the members of a group in a `use` declaration. `group` starts after its opening brace.
fn group_members(group: &str) -> Vec<&str> {
    let mut members = Vec::new();
    let mut start = 0;
    let mut nesting = 0;
    for (at, character) in group.char_indices() {
        match (character, nesting) {
            (',', 0) => {
                members.push(&group[start..at]);
                start = at + 1;
            }
            ('}', 0) => {
                members.push(&group[start..at]);
                break;
            }
            ('{', _) => nesting += 1,
            ('}', _) => nesting -= 1,
            _ => {}
        }
    }
    members
}

/// A service links the claim library, but nothing that only tests need. Together with
/// `crates_depend_only_on_lower_layers`, this covers optional dependencies too.
#[test]
fn the_claim_library_does_not_pull_in_the_checker() {
    let mut reached = BTreeSet::new();
    let mut pending = vec!["claims"];
    while let Some(name) = pending.pop() {
        if reached.insert(name) {
            let entry = ALLOWED_DEPENDENCIES.iter().find(|(n, _)| *n == name);
            pending.extend(entry.unwrap().1.split_whitespace());
        }
    }
    assert_eq!(reached, BTreeSet::from(["claims", "codec", "model"]));
}

/// The command translates between `rowlock-pipeline` and the terminal. Only `rowlock spec`, which
/// tests the simulators themselves, may reach behind that crate.
#[test]
fn the_command_does_not_reach_behind_its_subcommands() {
    let lower_crates = [
        "rowlock_engine",
        "rowlock_real",
        "rowlock_scenarios",
        "rowlock_sim",
    ];
    let mut problems = Vec::new();
    for file in with_extension("rs") {
        if !file.starts_with("cli/src") || file == Path::new("cli/src/command/spec.rs") {
            continue;
        }
        let text = read(&file);
        for name in lower_crates.iter().filter(|name| text.contains(**name)) {
            problems.push(format!("{}: uses `{name}`", file.display()));
        }
    }
    report(&problems);
}

/// The lints of the workspace forbid `unsafe`, so every other crate must inherit them. The fuzz targets,
/// which are not published, are exempt.
#[test]
fn only_two_published_crates_may_have_unsafe_code() {
    let workspace: toml::Table = read(Path::new("Cargo.toml")).parse().unwrap();
    let workspace = &workspace["workspace"];
    assert_eq!(
        workspace["lints"]["rust"]["unsafe_code"].as_str(),
        Some("forbid")
    );
    let has_own_lints = |member: &&str| {
        let manifest: toml::Table = read(&Path::new(member).join("Cargo.toml")).parse().unwrap();
        manifest
            .get("lints")
            .and_then(|lints| lints.get("workspace"))
            .is_none()
    };
    let members = workspace["members"].as_array().unwrap().iter();
    let members = members.map(|member| member.as_str().unwrap());
    assert_eq!(
        BTreeSet::from_iter(members.filter(has_own_lints)),
        BTreeSet::from(["packages/rowlock", "wire/supervisor", "xtask/fuzz"])
    );
}

/// A package contains only its `src` directory, its README and the licenses.
#[test]
fn packaged_sources_include_only_packaged_files() {
    let mut problems = Vec::new();
    for file in with_extension("rs") {
        let Some(sources) = file.ancestors().find(|path| path.ends_with("src")) else {
            continue;
        };
        let sources = root().join(sources).canonicalize().unwrap();
        let text = read(&file);
        let macros = ["include_str!(", "include_bytes!("];
        let arguments = macros.iter().flat_map(|name| text.split(name).skip(1));
        for path in arguments.filter_map(|a| a.trim_start().strip_prefix('"')?.split('"').next()) {
            let included = root().join(&file).with_file_name(path).canonicalize();
            let readme = sources.with_file_name("README.md");
            if !included.is_ok_and(|path| path.starts_with(&sources) || path == readme) {
                problems.push(format!("{}: {path} is not in the package", file.display()));
            }
        }
    }
    report(&problems);
}

/// Cargo needs the version again in each dependency on a published crate. The other packages read it.
#[test]
fn all_crates_have_the_version_of_the_workspace() {
    let manifest: toml::Table = read(Path::new("Cargo.toml")).parse().unwrap();
    let version = &manifest["workspace"]["package"]["version"];
    let mut problems = Vec::new();
    for (name, dependency) in manifest["workspace"]["dependencies"].as_table().unwrap() {
        let differs = dependency.get("version").is_some_and(|v| v != version);
        if differs && dependency.get("path").is_some() {
            problems.push(format!(
                "Cargo.toml: {name} must have the version {version}"
            ));
        }
    }
    report(&problems);
}

#[test]
fn retired_terms_are_not_used() {
    // These two files have to name the old terms.
    let exempt = [Path::new(file!()), Path::new("CHANGELOG.md")];
    let mut problems = Vec::new();
    for file in with_extension("rs").into_iter().chain(with_extension("md")) {
        if exempt.contains(&file.as_path()) {
            continue;
        }
        let text = read(&file);
        let present: Vec<_> = RETIRED
            .iter()
            .filter(|(old, _)| text.contains(old))
            .collect();
        for (number, line) in (1..).zip(text.lines()) {
            for (old, new) in present.iter().filter(|(old, _)| contains_word(line, old)) {
                problems.push(format!(
                    "{}:{number}: for {old}, write {new}",
                    file.display()
                ));
            }
        }
    }
    report(&problems);
}

/// Returns whether `line` contains `word` other than as the start of a longer word.
fn contains_word(line: &str, word: &str) -> bool {
    line.match_indices(word)
        .any(|(start, _)| !line[start + word.len()..].starts_with(char::is_alphanumeric))
}
