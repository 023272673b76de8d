//! Tests `rowlock check --shard` and `rowlock merge`. The reference is always the output
//! of the undivided check.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use serde_json::Value;
use tempfile::TempDir;

/// Has a violation that is expected, and a variant that holds.
const JOB: &str = include_str!("../../docs/examples/job.toml");

/// Has several alternative plans, of which some deadlock, and a setup file.
const PLANS: &str = "
title = 'a fee run and a transfer'
databases = ['postgres', 'mysql']
guarantees = ['no deadlock']
bounds = { preemptions = 0 }
setup_file = 'schema.sql'

[[process]]
name = 'billing'
step = [
  { sql = 'SELECT id FROM account WHERE due >= 10 AND age >= 1' },
  { sql = 'SELECT amount FROM account WHERE due >= 10' },
  { sql = 'UPDATE account SET amount = amount - 1 WHERE due >= 10 AND age >= 1' },
]

[[process]]
name = 'transfer'
step = [
  { sql = 'BEGIN' },
  { sql = 'UPDATE account SET amount = amount - 10 WHERE id = 1' },
  { sql = 'UPDATE account SET amount = amount + 10 WHERE id = 2' },
  { sql = 'COMMIT' },
  { sql = 'SELECT amount FROM account WHERE age >= 1' },
]
";

const SCHEMA: &str = "
CREATE TABLE account (id int PRIMARY KEY, due int NOT NULL, age int NOT NULL, amount int NOT NULL);
CREATE INDEX account_due ON account (due);
CREATE INDEX account_age ON account (age);
INSERT INTO account VALUES (1, 20, 2, 100), (2, 10, 1, 100);
";

/// Has an unexpected violation, with a password and with values that JSON cannot represent.
const VALUES: &str = r#"
title = 'unusual values'
databases = ['postgres']
setup = 'CREATE TABLE t (n int); INSERT INTO t VALUES (0)'
never = [{ name = 'two', sql = 'SELECT n FROM t WHERE n = 2' }]

[[process]]
name = 'p'
count = 2
step = [
  { sql = "SELECT 'NaN'::float8, '-Infinity'::float8, 1.50, 'postgres://me:Xy12-secret@db/app'" },
  { sql = 'UPDATE t SET n = n + 1' },
]
"#;

/// The exit code, standard output and standard error of a command.
type Finished = (i32, String, String);

struct Workspace(TempDir);

impl Workspace {
    fn new() -> Workspace {
        let workspace = Workspace(TempDir::new().expect("a temporary directory"));
        workspace.write("job.toml", JOB);
        workspace.write("plans.toml", PLANS);
        workspace.write("schema.sql", SCHEMA);
        workspace.write("values.toml", VALUES);
        workspace
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::write(self.0.path().join(name), content).expect("written");
    }

    fn read(&self, name: &str) -> Vec<u8> {
        fs::read(self.0.path().join(name)).expect("read")
    }

    /// Runs the command with these space-separated arguments.
    fn rowlock(&self, arguments: &str) -> Finished {
        let mut command = crate::rowlock_command();
        command.args(arguments.split_whitespace());
        // With several threads, the counts of a search can vary.
        command.env("ROWLOCK_THREADS", "1");
        command.current_dir(&self.0).env("TMPDIR", self.0.path());
        let output = command.output().expect("the command runs");
        let text = |bytes| String::from_utf8(bytes).expect("text");
        let code = output.status.code().expect("an exit code");
        (code, text(output.stdout), text(output.stderr))
    }

    #[track_caller]
    fn shard(&self, arguments: &str, shard: &str, file: &str) {
        let (code, stdout, stderr) = self.rowlock(&format!(
            "check {arguments} --shard {shard} --shard-file {file}"
        ));
        assert_eq!((code, &*stdout), (0, ""), "{stderr}");
        assert!(stderr.contains("this is not a verdict"), "{stderr}");
    }

    /// Asserts that `count` shards merge into the undivided report, for each of the `reports`.
    /// Returns the last report.
    #[track_caller]
    fn assert_merges(&self, arguments: &str, count: u16, reports: &[&str]) -> Finished {
        let mut files = String::new();
        for number in (1..=count).rev() {
            let file = format!("{number}.shard");
            self.shard(arguments, &format!("{number}/{count}"), &file);
            files += &format!(" {file}");
        }
        let merge = |report: &&str| {
            let whole = self.rowlock(&format!("check {arguments} {report}"));
            let merged = self.rowlock(&format!("merge {files} {report}"));
            assert_eq!(merged, whole, "{arguments} in {count} shards, {report}");
            whole
        };
        let mut all: Vec<Finished> = reports.iter().map(merge).collect();
        all.pop().expect("a report")
    }

    #[track_caller]
    fn assert_refuses(&self, arguments: &str, message: &str) {
        let (code, stdout, stderr) = self.rowlock(arguments);
        assert_eq!((code, &*stdout), (2, ""), "{stderr}");
        assert!(stderr.contains(message), "{stderr}");
    }
}

const JSON: &str = "--format json --steps";

/// Returns the first object that describes a case.
fn first_case((_, stdout, _): &Finished) -> Value {
    let objects = stdout
        .lines()
        .map(|line| serde_json::from_str(line).expect("JSON"));
    let mut cases = objects.filter(|object: &Value| object["type"] == "case");
    cases.next().expect("a case")
}

#[test]
fn a_merge_prints_the_undivided_report_in_every_format() {
    let workspace = Workspace::new();
    workspace.write("broken.toml", "title = 1");
    workspace.write(
        "invalid.toml",
        JOB.replace("SELECT id FROM", "SELECT x FROM"),
    );
    let unsupported = include_str!("../../docs/examples/not-modeled.toml");
    workspace.write("unsupported.toml", unsupported);
    let pinned = include_str!("../../docs/examples/deadlock.spec");
    workspace.write("pinned.spec", pinned);
    let reports = [JSON, "--format junit", "--format github"];
    let (code, stdout, _) = workspace.assert_merges(". --on sim:postgres", 3, &reports);
    assert_eq!(code, 2);
    for part in ["PASS", "KNOWN", "\nFAIL", "INCONCLUSIVE", "ERROR"] {
        assert!(stdout.contains(part), "no {part} in:\n{stdout}");
    }
    // The short report folds the step with this value, which JSON cannot hold.
    let (_, stdout, _) = workspace.assert_merges("values.toml", 2, &["--steps"]);
    assert!(stdout.contains("NaN"), "{stdout}");
    workspace.assert_merges("job.toml --variant fixed --reduce none", 1, &[JSON]);
}

#[test]
fn a_merge_writes_the_same_files() {
    let workspace = Workspace::new();
    let report = "--html out/report.html --write-schedules out";
    let outputs = || {
        ["report.html", "values-postgres-read-committed.schedule"]
            .map(|name| workspace.read(&format!("out/{name}")))
    };
    workspace.shard("values.toml", "1/1", "1.shard");
    assert_eq!(workspace.rowlock(&format!("merge 1.shard {report}")).0, 1);
    let merged = outputs();
    workspace.rowlock(&format!("check values.toml {report}"));
    assert!(merged == outputs());
    // The shard keeps the password that the reports mask.
    let metadata = workspace.0.path().join("1.shard").metadata().unwrap();
    assert_eq!(metadata.permissions().mode() & 0o077, 0);
}

#[test]
fn spare_shards_divide_the_alternative_plans() {
    let workspace = Workspace::new();
    let check = |options: &str| {
        first_case(&workspace.assert_merges(&format!("plans.toml {options}"), 3, &[JSON]))
    };
    let warned = check("--on sim:postgres");
    assert_eq!(warned["verdict"], "holds");
    assert!(warned["plan_search"]["explored"].as_u64() > Some(2));
    assert!(warned["warnings"].is_array());
    assert_eq!(
        check("--on sim:postgres --plans all")["verdict"],
        "violated"
    );
    assert_eq!(
        check("--on sim:postgres --max-states 5")["verdict"],
        "incomplete"
    );
    // This limit is just enough for the default plans.
    let states = warned["counts"]["states"].as_u64().unwrap() + 1;
    check(&format!("--on sim:postgres --max-states {states}"));
    check(&format!(
        "--on sim:postgres --max-states {states} --plans all"
    ));
    check("--on sim:mysql");
}

#[test]
fn shards_divide_seeds() {
    let options = "job.toml --random 20 --seed 7-9";
    let (_, stdout, _) = Workspace::new().assert_merges(options, 4, &[JSON, ""]);
    assert!(stdout.contains("(fixed) seed 9"), "{stdout}");
}

#[test]
fn a_merge_needs_each_shard_once_and_intact() {
    let workspace = Workspace::new();
    workspace.shard("job.toml", "1/2", "a");
    workspace.shard("job.toml", "2/2", "b");
    workspace.assert_refuses("merge b", "shard 1/2 is missing");
    workspace.assert_refuses("merge a b b", "b: shard 2/2 was given twice");
    workspace.assert_refuses("merge a nothing", "nothing: ");
    workspace.assert_refuses("merge a job.toml", "not written by `rowlock check --shard`");

    let intact = workspace.read("b");
    for length in [0, 5, 18, 40, intact.len() / 2, intact.len() - 1] {
        workspace.write("c", &intact[..length]);
        workspace.assert_refuses("merge a c", "c: the file is truncated or damaged");
    }
    let mut changed = intact.clone();
    changed[intact.len() - 30] ^= 1;
    workspace.write("c", changed);
    workspace.assert_refuses("merge a c", "c: the file is truncated or damaged");
    workspace.write("c", [b"rowlock shard 9", &intact[14..]].concat());
    workspace.assert_refuses("merge a c", "c: this shard is from Rowlock 9");
}

#[test]
fn a_merge_rejects_the_shards_of_another_check() {
    let workspace = Workspace::new();
    let check = "plans.toml --on sim:postgres --plans default";
    workspace.shard(check, "1/2", "a");
    let refuses = |arguments: &str, shard, message| {
        workspace.shard(arguments, shard, "b");
        workspace.assert_refuses("merge a b", message);
    };
    refuses(check, "2/3", "it is one of 3 shards, not of 2");
    refuses("job.toml", "2/2", "it checked `job.toml`, not `plans.toml`");
    for (option, message) in [
        ("--seed 2", "--seed is 2, not unset"),
        ("--max-states 9", "--max-states is 9, not unset"),
        ("--granularity statement", "--granularity is"),
        ("--allow-programs", "--allow-programs is true, not false"),
    ] {
        refuses(&format!("{check} {option}"), "2/2", message);
    }
    for (file, text) in [("plans.toml", PLANS), ("schema.sql", SCHEMA)] {
        workspace.write(file, text.replace("10", "11"));
        refuses(check, "2/2", "they differ in plans.toml");
        workspace.write(file, text);
    }

    workspace.shard(&format!("{check} --jobs 3"), "2/2", "b");
    assert_eq!(workspace.rowlock("merge a b").0, 0);
    workspace.write("schema.sql", SCHEMA.replace("100", "101"));
    workspace.assert_refuses("merge a b", "plans.toml is not what the shards checked");
}

#[test]
fn a_shard_rejects_what_it_cannot_do() {
    let workspace = Workspace::new();
    for (options, message) in [
        ("--shard 1/2", "--shard-file"),
        ("--shard 0/2 --shard-file a", "expected I/N"),
        ("--shard 3/2 --shard-file a", "expected I/N"),
        (
            "--shard 1/2 --shard-file a --format junit",
            "pass --format to `rowlock merge`",
        ),
        (
            "--shard 1/2 --shard-file plans.toml",
            "was not written by a shard",
        ),
    ] {
        workspace.assert_refuses(&format!("check job.toml {options}"), message);
    }
}

#[test]
fn a_shard_cannot_name_a_file_outside_the_project() {
    let workspace = Workspace::new();
    let other = Workspace::new();
    let path = other.0.path().join("values.toml");
    workspace.shard(&path.display().to_string(), "1/1", "1.shard");
    let (code, _, stderr) = workspace.rowlock("merge 1.shard");
    assert!(
        code == 2 && stderr.contains("--allow-outside-files"),
        "{stderr}"
    );
    assert_eq!(
        workspace.rowlock("merge 1.shard --allow-outside-files").0,
        1
    );
}
