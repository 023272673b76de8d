//! The mutants table: known bugs that the checker must distinguish from their correct counterparts.

use std::error::Error;
use std::fmt::Write as _;

use serde_json::Value;

use super::text;

/// A bug and its correct counterpart. Each example is a triple of scenario file, buggy variant and
/// correct variant.
struct Mutant {
    correct: &'static str,
    mutant: &'static str,
    /// The parameter that enables the bug in the library's code. Empty if the scenario is plain
    /// SQL.
    option: &'static str,
    examples: &'static [(&'static str, &'static str, &'static str)],
}

const MUTANTS: [Mutant; 16] = [
    Mutant {
        correct: "acknowledge by id and token",
        mutant: "by id only",
        option: r#"mutation = "settle-without-token""#,
        examples: &[("claims/a09-settle-without-token.toml", "", "by token")],
    },
    Mutant {
        correct: "an incrementing fencing token",
        mutant: "the lease expiry, in whole seconds",
        option: r#"token = "expiry""#,
        examples: &[
            ("claims/a01-same-second-token.toml", "", "fenced"),
            ("claims/a02-zombie-extension.toml", "", "fenced"),
            ("claims/a06-clock-steps-back.toml", "", "fenced"),
        ],
    },
    Mutant {
        correct: "select in a CTE",
        mutant: "in a subquery with LIMIT",
        option: "",
        examples: &[("claims/a11-limit-in-subquery.toml", "", "in a CTE")],
    },
    Mutant {
        correct: "the claim repeats the predicate",
        mutant: "the predicate is only in the subquery",
        option: r#"mutation = "predicate-only-in-subquery""#,
        examples: &[
            ("claims/a10-predicate-only-in-subquery.toml", "", "repeated"),
            (
                "claims/a10-predicate-only-in-subquery.toml",
                "InnoDB: choose, then update by id",
                "InnoDB: choose, then update with the condition",
            ),
        ],
    },
    Mutant {
        correct: "acquire a guard, then claim the head",
        mutant: "claim the head without a guard",
        option: r#"mutation = "fifo-without-guard""#,
        examples: &[
            ("claims/a15-fifo-without-a-guard.toml", "", "guarded"),
            (
                "claims/a15-fifo-without-a-guard.toml",
                "InnoDB, no guard",
                "InnoDB, guarded by a named lock",
            ),
        ],
    },
    Mutant {
        correct: "recheck under the advisory lock",
        mutant: "no recheck",
        option: r#"mutation = "take-without-check""#,
        examples: &[(
            "claims/a19-advisory-without-recheck.toml",
            "",
            "looked at again",
        )],
    },
    Mutant {
        correct: "commit, then unlock",
        mutant: "unlock, then commit",
        option: r#"mutation = "unlock-before-settle""#,
        examples: &[(
            "claims/a20-unlock-before-commit.toml",
            "",
            "stored, then unlocked",
        )],
    },
    Mutant {
        correct: "close the connection unless the unlock is confirmed",
        mutant: "ignore the result",
        option: "",
        examples: &[
            ("claims/a21-reentrant-through-a-pool.toml", "", "closed"),
            (
                "claims/a22-transaction-pooler.toml",
                "",
                "one session from lock to unlock",
            ),
        ],
    },
    Mutant {
        correct: "verify ownership in `pg_locks`, by PID and key kind",
        mutant: "by locking again; by the key halves only",
        option: r#"mutation = "prove-by-locking"`, `"prove-without-pid"`, `"prove-without-kind""#,
        examples: &[
            ("guards/b06-proof-by-locking.toml", "", "by looking"),
            (
                "guards/b08-proof-by-halves.toml",
                "",
                "with process and kind",
            ),
        ],
    },
    Mutant {
        correct: "round the deadline up",
        mutant: "down",
        option: r#"mutation = "floor-deadline""#,
        examples: &[("guards/b07-deadline-of-zero.toml", "", "rounded up")],
    },
    Mutant {
        correct: "materialize the conflict with a write",
        mutant: "with a lock",
        option: r#"touch = "lock""#,
        examples: &[
            (
                "skew/library-link-node.toml",
                "a lock of the row",
                "hardened: a count",
            ),
            (
                "skew/c22-materialised-by-a-lock.toml",
                "",
                "a write of the same value",
            ),
            (
                "skew/c22-materialised-by-a-lock.toml",
                "an advisory lock",
                "a write of the same value",
            ),
        ],
    },
    Mutant {
        correct: "an upsert at REPEATABLE READ, or a row that identifies its creator",
        mutant: "an upsert at READ COMMITTED; a bare INSERT",
        option: r#"creation = "bare""#,
        examples: &[
            ("skew/library-bucket.toml", "", "an upsert"),
            (
                "skew/c04-upsert-two-creators.toml",
                "",
                "the row tells who inserted it",
            ),
            (
                "skew/c03-bucket-bare-insert.toml",
                "",
                "hardened: an upsert that changes nothing",
            ),
        ],
    },
    Mutant {
        correct: "clear the cache before each attempt",
        mutant: "keep it",
        option: r#"cache = "keep""#,
        examples: &[
            (
                "skew/library-cache.toml",
                "",
                "hardened: published after the commit, against the close",
            ),
            (
                "skew/c10-cache-of-a-rolled-back-attempt.toml",
                "",
                "evicted before each attempt",
            ),
        ],
    },
    Mutant {
        correct: "roll back after a lock wait timeout",
        mutant: "continue",
        option: r#"mutation = "go-on-after-error""#,
        examples: &[("skew/c19-lock-wait-timeout.toml", "", "rolled back first")],
    },
    Mutant {
        correct: "keep the transaction valid and check the COMMIT command tag",
        mutant: "ignore the error",
        option: r#"mutation = "ignore-commit-tag""#,
        examples: &[
            (
                "skew/c14-swallowed-error.toml",
                "the library's retry loop, which does not look at the tag",
                "the library's retry loop",
            ),
            (
                "skew/c14-swallowed-error.toml",
                "",
                "a savepoint around the best effort",
            ),
        ],
    },
    Mutant {
        correct: "BEGIN IMMEDIATE",
        mutant: "DEFERRED",
        option: "",
        examples: &[("claims/a27-read-becomes-a-write.toml", "", "immediate")],
    },
];

/// Renders the table of mutants and their correct counterparts.
pub(super) fn table(cases: &[Value]) -> Result<String, Box<dyn Error>> {
    let mut table = String::from(
        "| correct | mutant | library option | scenarios |\n| --- | --- | --- | --- |\n",
    );
    for mutant in &MUTANTS {
        let mut links: Vec<String> = Vec::new();
        for (file, buggy, right) in mutant.examples {
            let is = |variant: &str, verdict: &str| {
                cases.iter().any(|case| {
                    text(case, "file").trim_start_matches("scenarios/") == *file
                        && text(case, "variant") == variant
                        && text(case, "verdict") == verdict
                })
            };
            if !is(buggy, "violated") || !is(right, "holds") {
                let reason = "expected the mutant to be violated and the correct variant to hold";
                return Err(format!("{file}: `{buggy}`, `{right}`: {reason}").into());
            }
            let name = file.rsplit('/').next().unwrap_or(file);
            let link = format!("[{}]({file})", name.trim_end_matches(".toml"));
            if !links.contains(&link) {
                links.push(link);
            }
        }
        let switch = match mutant.option {
            "" => String::new(),
            switch => format!("`{switch}`"),
        };
        let correct = mutant.correct;
        let mutant = mutant.mutant;
        writeln!(
            table,
            "| {correct} | {mutant} | {switch} | {} |",
            links.join(", ")
        )?;
    }
    writeln!(table, "\n{} mutants.", MUTANTS.len())?;
    Ok(table)
}
