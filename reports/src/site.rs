//! Decides under which rule, and at which source line, a race is reported.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

use rowlock_model::blame::{Blame, BlameKind, BlamedStatement};
use rowlock_model::call_stack::{CallStack, Mention, StackFrame, calls};
use rowlock_model::finding::FindingKind;
use rowlock_model::sql_text::Verb;
use rowlock_model::verdict::Violation;
use serde::{Deserialize, Serialize};

use crate::blame::{has_check, through};

/// The text with which a comment accepts a finding. The names of rules and a `]` follow it.
const IGNORE_MARKER: &str = "rowlock: ignore[";

/// The directories into which package managers install.
const PACKAGE_DIRECTORIES: [&str; 3] = ["site-packages", "dist-packages", "node_modules"];

/// How much attention a finding of a scan needs, from the most to the least.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// The stale read or the statement that relied on it is in the project's own code, or the
    /// source lines of the race are unknown.
    Error,
    /// The races lie entirely in libraries. This never fails a scan.
    Note,
}

impl Level {
    /// Returns the word with which a report introduces a finding of this level.
    pub fn name(self) -> &'static str {
        match self {
            Level::Error => "error",
            Level::Note => "note",
        }
    }
}

/// The category under which a race is reported. It describes the code and not the outcome, because
/// the outcome varies with the tests.
///
/// Most races have a *check*, a read whose result went stale, and an *act*, the statement that
/// relied on that result. Their rule follows from the act.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rule {
    /// An `INSERT` relies on a stale read.
    CheckThenInsert,
    /// An `UPDATE`, or a statement such as `COMMIT` or `CALL`, relies on a stale read.
    CheckThenUpdate,
    /// A `DELETE` relies on a stale read.
    CheckThenDelete,
    /// A query relies on an earlier statement whose result no longer applies, as when it fetches a
    /// row that another request has just deleted.
    CheckThenRead,
    /// Another request runs between two writes that must not be separated.
    SplitWrite,
    /// Two requests wait for each other's locks.
    Deadlock,
    /// No statement is known to be at fault, so the race is named after its outcome.
    Outcome(FindingKind),
}

impl Rule {
    /// The rules that a race with a source line can have.
    pub const WITH_LINE: [Rule; 6] = [
        Rule::CheckThenInsert,
        Rule::CheckThenUpdate,
        Rule::CheckThenDelete,
        Rule::CheckThenRead,
        Rule::SplitWrite,
        Rule::Deadlock,
    ];

    fn of(blame: &Blame) -> Rule {
        match (blame.kind, blame.act.verb) {
            (BlameKind::Deadlock, _) => Rule::Deadlock,
            (_, Verb::Select) => Rule::CheckThenRead,
            (BlameKind::Interrupted, _) => Rule::SplitWrite,
            (_, Verb::Insert | Verb::Replace | Verb::Copy) => Rule::CheckThenInsert,
            (_, Verb::Delete | Verb::Truncate) => Rule::CheckThenDelete,
            (_, Verb::Update | Verb::Merge | Verb::Call | Verb::Other) => Rule::CheckThenUpdate,
        }
    }

    /// Returns the rule's name in `rowlock: ignore[...]` comments, in baselines, and in JSON and
    /// SARIF, such as `check-then-insert`.
    pub fn name(self) -> &'static str {
        match self {
            Rule::CheckThenInsert => "check-then-insert",
            Rule::CheckThenUpdate => "check-then-update",
            Rule::CheckThenDelete => "check-then-delete",
            Rule::CheckThenRead => "check-then-read",
            Rule::SplitWrite => "split-write",
            Rule::Deadlock => "deadlock",
            // The name of this kind is `error`, which would give the title `error[error]`.
            Rule::Outcome(FindingKind::Error) => "unhandled-error",
            Rule::Outcome(kind) => kind.name(),
        }
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Whose code sends a statement, or contains a race.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Owner {
    /// The project's own code, at this line.
    Project(StackFrame),
    /// A framework or another installed package, with its name, such as `django`.
    Library(String),
    /// The call stacks are missing, or show neither a line of the project nor a library.
    Unknown,
}

impl Owner {
    /// Returns whose code has sent a statement that is at fault. A race in a library does not fail
    /// a scan, so the result is `Library` only if a call stack positively shows the library.
    /// Otherwise it is `Unknown`.
    pub(crate) fn of(statement: &BlamedStatement, stacks: &BTreeMap<usize, CallStack>) -> Owner {
        if let Some(place) = statement
            .place
            .as_ref()
            .filter(|place| !is_installed(place))
        {
            return Owner::Project(place.clone());
        }
        let stack = stacks.get(&statement.event).map_or(&[][..], Vec::as_slice);
        let line = stack.iter().find_map(|frame| frame.library.as_deref());
        line.map_or(Owner::Unknown, |line| Owner::Library(package(line)))
    }
}

/// Returns whether a stack frame is in an installed library, and not in the project. Call stacks
/// normally omit libraries, but a stack can have such a frame if it has no frame of the project.
///
/// The path alone cannot decide this. Wherever a library is installed, a frame in it has `library`
/// set to the line that sends the statement, which is usually the frame itself. A call without
/// `library` belongs to the application, even if the application is installed as a package, as with
/// `node node_modules/shop/server.js`.
pub(crate) fn is_installed(frame: &StackFrame) -> bool {
    let mut directories = frame.path.split('/');
    let is_in_package = directories.any(|name| PACKAGE_DIRECTORIES.contains(&name));
    match frame.library {
        Some(_) => is_in_package || through(frame).is_none(),
        None => is_in_package && frame.mention == Mention::Definition,
    }
}

/// Finds a line of the project for a write that a library makes, such as the call
/// `serializer.save()`. It applies only if the write has no source line yet, and the stale value it
/// relied on was not read by a call of the project, as with a value from the cache or the session.
///
/// Such a write is normally reported in the function that leads to both the read and the write. No
/// such function is known here, so the project's innermost call that leads to the write is used.
fn call_of_act<'a>(pair: &Blame, stacks: &'a BTreeMap<usize, CallStack>) -> Option<&'a StackFrame> {
    let check = stacks.get(&pair.check.event)?;
    if pair.act.place.is_some() || (has_check(pair) && !calls(check).is_empty()) {
        return None;
    }
    let call = calls(stacks.get(&pair.act.event)?).first()?;
    // A middleware class is on the stack of every statement, even if the view is a library's.
    let is_middleware = call.function.iter().any(|name| name.ends_with("__call__"));
    (!is_middleware && !is_installed(call)).then_some(call)
}

/// Returns the package of a line such as `django/views/edit.py:7` or `@scope/name/index.js:7`.
fn package(line: &str) -> String {
    let components = if line.starts_with('@') { 2 } else { 1 };
    Vec::from_iter(line.split(['/', ':']).take(components)).join("/")
}

/// Returns the texts that start a comment in the language of a file. The usual one comes first.
fn comment_starts(path: &str) -> &'static [&'static str] {
    match Path::new(path).extension().and_then(|e| e.to_str()) {
        Some("py" | "rb" | "rake" | "ex" | "exs" | "pl" | "sh") => &["#"],
        Some("sql" | "lua" | "hs") => &["--"],
        Some("clj" | "lisp") => &[";"],
        Some("erl") => &["%"],
        Some("php") => &["//", "/*", "#"],
        Some(_) => &["//", "/*"],
        None => &["#", "//", "/*"],
    }
}

/// Returns whether a line of the file at `path` has a comment and no code.
fn is_comment(path: &str, line: &str) -> bool {
    let line = line.trim();
    comment_starts(path).iter().any(|&start| {
        if start != "/*" {
            return line.starts_with(start);
        }
        let continues_block = matches!(line.split_whitespace().next(), Some("*" | "*/"));
        (line.starts_with(start) || continues_block)
            && line
                .split_once("*/")
                .is_none_or(|(_, rest)| rest.is_empty())
    })
}

/// The rule of a race, and the place at which it is reported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Site {
    /// The rule.
    pub rule: Rule,
    /// The reported line, or the reason why there is none.
    pub owner: Owner,
    /// The table of the reported statement, if it is known.
    pub table: Option<String>,
}

impl Site {
    /// Returns the rule of a violation, and the source line at which it is reported.
    pub fn of(violation: &Violation) -> Site {
        let kind = violation.finding.as_ref().map(|finding| finding.kind);
        let kind = kind.unwrap_or(FindingKind::Failed);
        Site::new(kind, &violation.blame, &violation.stacks)
    }

    /// Returns the rule of a race, and the source line at which it is reported. `blame` has the
    /// pairs of statements that are at fault, and `stacks` has the call stack of each event.
    /// Without any such pair, the rule is named after `kind`, and the line is unknown.
    pub fn new(kind: FindingKind, blame: &[Blame], stacks: &BTreeMap<usize, CallStack>) -> Site {
        let pairs = blame.iter().filter_map(|pair| {
            let rule = Rule::of(pair);
            if let Some(call) = call_of_act(pair, stacks) {
                return Some(Site {
                    rule,
                    owner: Owner::Project(call.clone()),
                    table: pair.act.table.clone(),
                });
            }
            // A race on an insert is reported at the stale read, because that states the condition
            // which was violated, such as "no such row exists". Other races are reported at the
            // write, because their read is often in a getter that many routes share.
            let preferred = match rule {
                Rule::CheckThenInsert if has_check(pair) => [&pair.check, &pair.act],
                _ => [&pair.act, &pair.check],
            };
            let sites = preferred.map(|statement| Site {
                rule,
                owner: Owner::of(statement, stacks),
                table: statement.table.clone(),
            });
            sites.into_iter().min_by_key(Site::precedence)
        });
        let chosen = pairs.min_by_key(|site| {
            // The server can abort either side of a deadlock, and that choice must not change the
            // reported line.
            let line = site.line().filter(|_| site.rule == Rule::Deadlock);
            (site.precedence(), line.map(|at| (at.path.clone(), at.line)))
        });
        chosen.unwrap_or(Site {
            rule: Rule::Outcome(kind),
            owner: Owner::Unknown,
            table: None,
        })
    }

    /// Ranks the candidates for the reported line of a race, where the lowest wins. A line of the
    /// project comes first and a library last, so that a race is attributed to a library only if
    /// all of its statements are in libraries.
    fn precedence(&self) -> u8 {
        match self.owner {
            Owner::Project(_) => 0,
            Owner::Unknown => 1,
            Owner::Library(_) => 2,
        }
    }

    /// Returns the line of the project at which the race is reported.
    pub fn line(&self) -> Option<&StackFrame> {
        match &self.owner {
            Owner::Project(line) => Some(line),
            Owner::Library(_) | Owner::Unknown => None,
        }
    }

    /// Returns whether `rowlock: ignore[RULE]` is on the reported line, or in the comment directly
    /// above it.
    pub fn is_ignored(&self) -> bool {
        let Some(frame) = self.line() else {
            return false;
        };
        let upward = frame.excerpt.iter().rev();
        upward
            .skip_while(|(number, _)| *number > frame.line)
            .take_while(|(number, text)| *number == frame.line || is_comment(&frame.path, text))
            .flat_map(|(_, text)| text.split(IGNORE_MARKER).skip(1))
            .filter_map(|rest| rest.split_once(']'))
            .flat_map(|(names, _)| names.split(','))
            .any(|name| name.trim() == self.rule.name())
    }

    /// Returns the comment that would accept the race, in the syntax of its file. Returns `None` if
    /// the reported line is unknown or cannot be read.
    pub fn ignore_comment(&self) -> Option<String> {
        let frame = self.line().filter(|frame| !frame.excerpt.is_empty())?;
        let start = comment_starts(&frame.path)[0];
        Some(format!("{start} {IGNORE_MARKER}{}] REASON", self.rule))
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn frame(path: &str, line: u32, library: Option<&str>) -> StackFrame {
        StackFrame {
            path: path.to_owned(),
            line,
            function: None,
            excerpt: Vec::new(),
            orm: None,
            library: library.map(str::to_owned),
            mention: Mention::Statement,
        }
    }

    fn own(line: u32) -> Option<StackFrame> {
        Some(frame("views.py", line, None))
    }

    /// Returns the rule and line for a race in which `frames` alternates between the frames of
    /// stale reads and those of the statements that relied on them. Each statement has a stack of
    /// at most that one frame.
    fn site(kind: BlameKind, verb: Verb, frames: &[Option<StackFrame>]) -> Site {
        let statement = |event: usize| BlamedStatement {
            place: frames[event]
                .clone()
                .filter(|f| f.mention == Mention::Statement),
            verb,
            ..BlamedStatement::new(event, None)
        };
        let blame = (0..frames.len()).step_by(2).map(|event| Blame {
            kind,
            check: statement(event),
            act: statement(event + 1),
            interference: None,
        });
        let stacks = frames.iter().cloned().map(Vec::from_iter).enumerate();
        Site::new(FindingKind::Lost, &Vec::from_iter(blame), &stacks.collect())
    }

    #[test]
    fn the_act_names_the_rule_and_only_an_insert_is_reported_at_its_check() {
        for (kind, verb, rule, line) in [
            (BlameKind::StaleRead, Verb::Insert, "check-then-insert", 1),
            (BlameKind::StaleRead, Verb::Update, "check-then-update", 2),
            (BlameKind::Forestalled, Verb::Delete, "check-then-delete", 2),
            (BlameKind::Reread, Verb::Select, "check-then-read", 2),
            (BlameKind::Interrupted, Verb::Select, "check-then-read", 2),
            (BlameKind::Interrupted, Verb::Update, "split-write", 2),
            (BlameKind::Deadlock, Verb::Update, "deadlock", 2),
        ] {
            let site = site(kind, verb, &[own(1), own(2)]);
            assert_eq!((site.rule.name(), site.line()), (rule, own(line).as_ref()));
        }
        assert_eq!(
            site(BlameKind::StaleRead, Verb::Update, &[]).rule.name(),
            "lost"
        );
    }

    #[test]
    fn the_rule_of_an_unhandled_error_is_not_named_like_its_level() {
        assert_eq!(Rule::Outcome(FindingKind::Error).name(), "unhandled-error");
    }

    #[test]
    fn a_race_belongs_to_a_library_only_if_both_statements_are_known_to() {
        let owner = |check, act| site(BlameKind::StaleRead, Verb::Update, &[check, act]).owner;
        let package = || Some(frame("node_modules/@a/b/c.js", 5, Some("@a/b/c.js:7")));
        let view = StackFrame {
            mention: Mention::Definition,
            ..frame("views.py", 1, Some("django/views/edit.py:7"))
        };
        let caller = frame("views.py", 1, Some("otp/models.py:7"));
        let library = |name: &str| Owner::Library(name.to_owned());
        let bare_view = StackFrame {
            library: None,
            ..view.clone()
        };
        assert_eq!(owner(package(), Some(bare_view)), Owner::Unknown);
        assert_eq!(owner(package(), package()), library("@a/b"));
        assert_eq!(owner(package(), Some(view)), library("django"));
        let elsewhere = frame("/opt/otp/models.py", 7, Some("otp/models.py:7"));
        assert_eq!(owner(package(), Some(elsewhere)), library("otp"));
        assert_eq!(owner(None, package()), Owner::Unknown);
        assert_eq!(
            owner(Some(caller.clone()), package()),
            Owner::Project(caller)
        );
    }

    #[test]
    fn an_installed_application_has_its_lines() {
        let act = frame("node_modules/shop/store.js", 5, None);
        let site = site(
            BlameKind::StaleRead,
            Verb::Update,
            &[None, Some(act.clone())],
        );
        assert_eq!(site.owner, Owner::Project(act));
    }

    #[test]
    fn a_call_of_a_library_that_relies_on_the_session_or_the_cache_is_a_line_of_the_project() {
        let session = StackFrame {
            mention: Mention::Definition,
            ..frame("views.py", 1, Some("django/sessions.py:7"))
        };
        for (function, line) in [("redeem", Some(3)), ("__call__", None)] {
            let call = StackFrame {
                mention: Mention::Nothing,
                function: Some(function.to_owned()),
                ..frame("views.py", 3, Some("rest/serializers.py:7"))
            };
            let stacks = BTreeMap::from([(0, vec![session.clone()]), (1, vec![call])]);
            // If the check is the same event as the act (1), the stale value came from the cache.
            for check in [0, 1] {
                let blame = Blame {
                    kind: BlameKind::StaleRead,
                    check: BlamedStatement::new(check, None),
                    act: BlamedStatement::new(1, None),
                    interference: None,
                };
                let site = Site::new(FindingKind::Lost, &[blame], &stacks);
                assert_eq!(site.line().map(|at| at.line), line);
            }
        }
    }

    #[test]
    fn the_line_of_a_deadlock_does_not_depend_on_its_victim() {
        let of = |lines: [u32; 4]| site(BlameKind::Deadlock, Verb::Update, &lines.map(own));
        assert_eq!(of([1, 2, 8, 9]), of([8, 9, 1, 2]));
    }

    #[test]
    fn a_comment_accepts_only_its_own_rule_at_its_own_line() {
        for (source, expected) in [
            ("save()  # IGNORE", true),
            ("  // IGNORE a long\n  // reason\nsave()", true),
            ("/*\n * IGNORE\n */\nsave()", true),
            (
                "save() -- rowlock: ignore[deadlock, check-then-update]",
                true,
            ),
            ("save()  # rowlock: ignore[check-then-insert]", false),
            ("other()  # IGNORE\nsave()", false),
            ("# IGNORE\nother()\nsave()", false),
            ("# IGNORE\n\nsave()", false),
            ("save()\n# IGNORE", false),
            ("# IGNORE\nsave()", true),
            ("/** IGNORE\n *\n */\nsave()", true),
            (";[a] = f() // IGNORE\nsave()", false),
            ("--n; // IGNORE\nsave()", false),
            ("#n = f() // IGNORE\nsave()", false),
            ("/* IGNORE */ other()\nsave()", false),
        ] {
            let source = source.replace("IGNORE", "rowlock: ignore[check-then-update]");
            let excerpt = Vec::from_iter((1..).zip(source.lines().map(str::to_owned)));
            let line = excerpt
                .iter()
                .find(|(_, text)| text.starts_with("save"))
                .unwrap()
                .0;
            let path = if source.contains('/') { "a.js" } else { "a.py" };
            let act = Some(StackFrame {
                excerpt,
                ..frame(path, line, None)
            });
            let site = site(BlameKind::StaleRead, Verb::Update, &[None, act]);
            assert_eq!(site.is_ignored(), expected, "{source}");
        }
    }
}
