//! Makes the tables in `scenarios/README.md` anew: a line for every scenario of claims, guards, write
//! skew and row locks, and every mutant beside the correct form. Fails if a number of the catalogue is
//! neither in the table nor among the reasons, if a mutant is not violated, or if its correct form does
//! not hold.
//!
//! ```text
//! cargo run -p rowlock --example track_record                # from exploration
//! cargo run -p rowlock --example track_record -- confirm     # replays on live servers first
//! cargo run -p rowlock --example track_record -- check       # fails if the tables are out of date
//! cargo run -p rowlock --example track_record -- details     # prints every case instead
//! ```

mod mutants;
mod table;

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

/// The folders whose scenarios are listed.
const FOLDERS: [&str; 5] = ["claims", "guards", "locks", "pooler", "skew"];

/// The catalogue: letter, and how many numbers it has.
const CATALOGUE: [(char, u32); 4] = [('A', 34), ('B', 15), ('C', 22), ('D', 11)];

const BEGIN: &str = "<!-- made by: cargo run -p rowlock --example track_record -->\n";
const END: &str = "<!-- end of the table -->\n";

fn main() -> Result<(), Box<dyn Error>> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("..")
        .canonicalize()?;
    let task = std::env::args().nth(1).unwrap_or_default();
    let program = program()?;
    if task == "confirm" {
        confirm(&program, &root)?;
    }
    let readme = root.join("scenarios/README.md");
    let text = fs::read_to_string(&readme)?;
    let (before, rest) = text.split_once(BEGIN).ok_or("no beginning of the table")?;
    let (_, after) = rest.split_once(END).ok_or("no end of the table")?;
    let cases = cases(&program, &root)?;
    let confirmed = Confirmed::read(&root)?;
    if task == "details" {
        print!("{}", table::details(&cases, &confirmed));
        return Ok(());
    }
    catalogue(&cases, before)?;
    let scenarios = table::scenarios(&cases, &confirmed);
    let mutants = mutants::table(&cases)?;
    let made = format!("{before}{BEGIN}\n{scenarios}\n{mutants}\n{END}{after}");
    if task != "check" {
        fs::write(&readme, made)?;
    } else if made != text {
        return Err("scenarios/README.md is out of date; run this without `check`".into());
    }
    Ok(())
}

/// The command, built beside this example.
fn program() -> Result<PathBuf, Box<dyn Error>> {
    let own = std::env::current_exe()?;
    let folder = own.parent().and_then(Path::parent).ok_or("no folder")?;
    let program = folder.join(format!("rowlock{}", std::env::consts::EXE_SUFFIX));
    match program.exists() {
        true => Ok(program),
        false => Err(format!("build {} first", program.display()).into()),
    }
}

/// The folders that exist.
fn folders(root: &Path) -> Vec<String> {
    let paths = FOLDERS.iter().map(|folder| format!("scenarios/{folder}"));
    paths.filter(|path| root.join(path).exists()).collect()
}

/// Runs the command at the root and reads the lines that it prints.
fn lines(program: &Path, root: &Path, args: &[String]) -> Result<Vec<Value>, Box<dyn Error>> {
    let output = Command::new(program)
        .args(args)
        .args(["--format", "json", "--quiet"])
        .current_dir(root)
        .output()?;
    let text = String::from_utf8(output.stdout)?;
    let lines: Result<Vec<Value>, _> = text.lines().map(serde_json::from_str).collect();
    Ok(lines?)
}

fn text<'a>(line: &'a Value, key: &str) -> &'a str {
    line[key].as_str().unwrap_or_default()
}

/// Replays every violating schedule, and stores which of them came out the same and where.
fn confirm(program: &Path, root: &Path) -> Result<(), Box<dyn Error>> {
    let out = std::env::temp_dir().join(format!("rowlock-track-{}", std::process::id()));
    let folder = out.to_str().ok_or("a folder without a name")?.to_owned();
    let mut args = vec!["check".to_owned()];
    args.extend(folders(root));
    args.extend(["--write-schedules".to_owned(), folder.clone()]);
    lines(program, root, &args)?;
    let mut schedules = Vec::new();
    for entry in fs::read_dir(&out)? {
        schedules.push(entry?.path().to_string_lossy().into_owned());
    }
    schedules.sort();
    let mut confirmed = String::from("schedule\tserver\n");
    for server in ["postgres", "mysql", "mariadb", "sqlite"] {
        let mut args = vec!["replay".to_owned(), "--on".to_owned(), server.to_owned()];
        let own = format!("-{server}-");
        let of_server = schedules.iter().filter(|name| name.contains(&own));
        // Only PostgreSQL can be stopped between two row locks; elsewhere a pinned schedule shows it.
        let plain = of_server.filter(|name| server == "postgres" || !is_by_rows(name));
        args.extend(plain.cloned());
        if args.len() == 3 {
            continue;
        }
        for line in lines(program, root, &args)? {
            if text(&line, "type") != "replay" {
                continue;
            }
            let name = Path::new(text(&line, "file")).file_stem();
            let name = name.and_then(|name| name.to_str()).unwrap_or_default();
            match text(&line, "verdict") {
                "confirmed" => writeln!(confirmed, "{name}\t{}", text(&line, "server"))?,
                verdict => eprintln!("{name}: {verdict}"),
            }
        }
    }
    fs::write(root.join("scenarios/confirmed.tsv"), confirmed)?;
    fs::remove_dir_all(out)?;
    Ok(())
}

/// Whether statements of a schedule give way between row locks.
fn is_by_rows(path: &str) -> bool {
    fs::read_to_string(path).is_ok_and(|text| text.contains("\ngranularity: row\n"))
}

/// Which schedules came out the same, and on which server.
struct Confirmed(BTreeMap<String, String>);

impl Confirmed {
    fn read(root: &Path) -> Result<Confirmed, Box<dyn Error>> {
        let text = fs::read_to_string(root.join("scenarios/confirmed.tsv"))?;
        let lines = text.lines().filter_map(|line| line.split_once('\t'));
        let lines = lines.map(|(name, server)| (name.to_owned(), server.to_owned()));
        Ok(Confirmed(lines.collect()))
    }

    /// The server for a case that is violated.
    fn server(&self, case: &Value) -> Option<&str> {
        let is_violated = text(case, "verdict") == "violated";
        let server = is_violated.then(|| self.0.get(&schedule_name(case)))?;
        server.map(String::as_str)
    }
}

/// The name of the schedule that `check --write-schedules` writes for a case.
fn schedule_name(line: &Value) -> String {
    let stem = Path::new(text(line, "file")).file_stem();
    let stem = stem.and_then(|stem| stem.to_str()).unwrap_or_default();
    let parts = [
        stem,
        text(line, "variant"),
        text(line, "database"),
        text(line, "isolation"),
    ];
    let parts: Vec<&str> = parts.into_iter().filter(|part| !part.is_empty()).collect();
    let plain = |c: char| if c.is_ascii_alphanumeric() { c } else { '-' };
    parts.join("-").chars().map(plain).collect()
}

/// What `check` says of every case.
fn cases(program: &Path, root: &Path) -> Result<Vec<Value>, Box<dyn Error>> {
    let mut args = vec!["check".to_owned()];
    args.extend(folders(root));
    let mut cases = lines(program, root, &args)?;
    cases.retain(|line| text(line, "type") == "case");
    match cases.iter().find(|line| line["met"] != Value::Bool(true)) {
        None => Ok(cases),
        Some(line) => {
            let name = schedule_name(line);
            Err(format!("{name}: {} is not expected", text(line, "found")).into())
        }
    }
}

/// The numbers with which a title begins: `A26`, `D1 to D10`.
fn numbers(title: &str) -> Vec<String> {
    let words: Vec<&str> = title.split([' ', ',', ':']).collect();
    let number = |word: &str| {
        let rest = word.strip_prefix(|c: char| CATALOGUE.iter().any(|(letter, _)| *letter == c));
        rest.is_some_and(|rest| rest.parse::<u32>().is_ok())
    };
    let first = words.iter().take_while(|word| number(word));
    first.map(|word| (*word).to_owned()).collect()
}

/// Every number of the catalogue is in the table, or has a row with the reason why not.
fn catalogue(cases: &[Value], reasons: &str) -> Result<(), Box<dyn Error>> {
    let mut there: Vec<String> = cases
        .iter()
        .flat_map(|case| numbers(text(case, "title")))
        .collect();
    let rows = reasons.lines().filter_map(|line| line.strip_prefix("| "));
    there.extend(rows.flat_map(numbers));
    let all = CATALOGUE
        .iter()
        .flat_map(|(letter, last)| (1..=*last).map(move |n| format!("{letter}{n}")));
    let missing: Vec<String> = all.filter(|number| !there.contains(number)).collect();
    match missing.is_empty() {
        true => Ok(()),
        false => Err(format!("neither shown nor explained: {}", missing.join(", ")).into()),
    }
}
