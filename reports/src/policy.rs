//! Decides which findings are accepted by a baseline, and which of the others fail a command.
//!
//! `run`, `check` and `scan` all ask one [`Policy`]. `docs/ci.md` states the rules for users.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use rowlock_model::blame::Blame;
use rowlock_model::finding::{Finding, FindingKind, Subject};
use rowlock_model::verdict::{Exploration, Violation};

use crate::site::{Rule, Site};
use crate::status::Status;

/// The least severe findings that fail a command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FailOn {
    /// Only violations.
    Violated,
    /// Violations, and also findings for review, which may be harmless.
    #[default]
    Error,
}

impl FailOn {
    /// Returns whether `finding` makes the command fail, provided that the baseline does not accept
    /// it.
    pub fn fails(self, finding: &Finding) -> bool {
        match self {
            FailOn::Violated => finding.kind.is_violation(),
            FailOn::Error => true,
        }
    }

    /// Returns the status that a finding gives the command. `finding` is `None` for the violation
    /// of a property that the user has defined, which always fails.
    pub fn status(self, finding: Option<&Finding>) -> Status {
        match finding {
            Some(finding) if !self.fails(finding) => Status::Pass,
            Some(finding) if !finding.kind.is_violation() => Status::Review,
            _ => Status::Fail,
        }
    }

    /// Returns the most severe status that the violations of a search give the command.
    pub fn worst_status(self, exploration: &Exploration) -> Status {
        exploration
            .violations()
            .map(|violation| self.status(violation.finding.as_ref()))
            .fold(Status::Pass, Status::max)
    }
}

impl FromStr for FailOn {
    type Err = String;

    fn from_str(text: &str) -> Result<FailOn, String> {
        match text {
            "violated" => Ok(FailOn::Violated),
            "error" => Ok(FailOn::Error),
            _ => Err("expected violated or error".to_owned()),
        }
    }
}

/// A line of a baseline, the file that lists the findings which a project has accepted.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Entry {
    /// Identifies a scan's finding by the source line at which it is reported. `rowlock run` and
    /// `rowlock check` do not use this form.
    Line(LineEntry),
    /// Identifies a finding by what went wrong, by its routes or processes, and by its blamed
    /// statements. This form is used by `rowlock run` and `rowlock check`, and for a scan's finding
    /// that has no source line, or is in a function whose callers hold a lock.
    Race(RaceEntry),
}

impl Entry {
    /// Returns the baseline entry that accepts `finding` with the blamed statements in `blame`.
    /// `routes` names what was raced: the HTTP routes, or the names of the process groups.
    pub fn of_race(finding: &Finding, blame: &[Blame], routes: &[String]) -> Entry {
        Entry::Race(RaceEntry::new(finding, blame, routes))
    }

    /// Returns the baseline entry that accepts all races with the rule and the source line of
    /// `site`, or `None` if the site has no source line. `tables` are the tables that the line is
    /// known to use.
    pub fn of_line<'a>(site: &Site, tables: impl IntoIterator<Item = &'a str>) -> Option<Entry> {
        let word = |table: &str| Subject::Table(table.into()).to_string();
        Some(Entry::Line(LineEntry {
            rule: site.rule,
            tables: tables.into_iter().map(word).collect(),
            signature: site.line()?.signature(),
        }))
    }

    /// Returns whether this entry, which is listed in a baseline, accepts the finding for which the
    /// entry `other` was created.
    pub fn accepts(&self, other: &Entry) -> bool {
        match (self, other) {
            (Entry::Line(listed), Entry::Line(found)) => listed.accepts(found),
            (Entry::Race(listed), Entry::Race(found)) => listed.accepts(found),
            _ => false,
        }
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Entry::Line(entry) => {
                write!(
                    f,
                    "{} {} {}",
                    entry.rule,
                    format_list(&entry.tables),
                    entry.signature
                )
            }
            Entry::Race(entry) => entry.fmt(f),
        }
    }
}

impl FromStr for Entry {
    type Err = String;

    /// Parses a line without its comment.
    fn from_str(line: &str) -> Result<Entry, String> {
        let words = Vec::from_iter(line.split_whitespace());
        let rule = Rule::WITH_LINE
            .into_iter()
            .find(|rule| words.first() == Some(&rule.name()));
        match (rule, &words[..]) {
            (None, _) => line.parse().map(Entry::Race),
            (Some(rule), [_, tables, signature]) if signature.contains('@') => {
                Ok(Entry::Line(LineEntry {
                    rule,
                    tables: parse_list(tables)?,
                    signature: (*signature).to_owned(),
                }))
            }
            (Some(_), _) => Err("expected a table and FUNCTION@CHECKSUM after the rule".to_owned()),
        }
    }
}

/// Joins words with commas. An empty list is `-`.
fn format_list(words: &BTreeSet<String>) -> String {
    if words.is_empty() {
        return "-".to_owned();
    }
    Vec::from_iter(words.iter().map(String::as_str)).join(",")
}

fn parse_list(text: &str) -> Result<BTreeSet<String>, String> {
    match text {
        "-" => Ok(BTreeSet::new()),
        _ if text.split(',').any(str::is_empty) => {
            Err("tables and subjects are separated by commas without spaces".to_owned())
        }
        _ => Ok(text.split(',').map(str::to_owned).collect()),
    }
}

/// A baseline entry that accepts one kind of race at one source line, such as
/// `check-then-update shop_product order@91bc02`. It deliberately has no route, outcome or column,
/// because those depend on which tests reach the line.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LineEntry {
    rule: Rule,
    tables: BTreeSet<String>,
    /// The [signature](rowlock_model::call_stack::StackFrame::signature) of the line.
    signature: String,
}

impl LineEntry {
    /// Returns whether this listed entry accepts the finding for which `other` was created.
    ///
    /// The tables serve only to distinguish lines with the same signature, such as `form.save()` in
    /// two methods that are both named `post`. One table in common is therefore enough, and a line
    /// stays accepted if it is later used for an additional model.
    fn accepts(&self, other: &LineEntry) -> bool {
        self.rule == other.rule
            && self.signature == other.signature
            && (self.tables == other.tables || !self.tables.is_disjoint(&other.tables))
    }
}

/// A baseline entry that accepts one race with one outcome, such as `differs outbox.attempts app |
/// poll@3fa2c1 > send@91bc02`. Its parts are the kind of finding, what differs, the routes or
/// processes, and the blamed statements.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RaceEntry {
    kind: FindingKind,
    /// What differs, such as a table or `table.column`, in the form in which the baseline lists it.
    subjects: BTreeSet<String>,
    /// What was raced. Each element is an HTTP method with a route, the name of a process group, or
    /// `*` for anything. There is at least one.
    routes: BTreeSet<String>,
    /// The signatures of each pair of blamed statements: the stale read and the write that relied
    /// on it. The set is empty for a finding whose statements are unknown. `None` is written as
    /// `*`, and accepts any statements.
    pairs: Option<BTreeSet<(String, String)>>,
}

impl RaceEntry {
    /// Returns the entry that accepts `finding` with the blamed statements in `blame`. `routes`
    /// names what was raced: the HTTP routes, or the names of the process groups.
    fn new(finding: &Finding, blame: &[Blame], routes: &[String]) -> RaceEntry {
        let pair = |blame: &Blame| (blame.check.signature.clone(), blame.act.signature.clone());
        RaceEntry {
            kind: finding.kind,
            subjects: finding.subjects.iter().map(ToString::to_string).collect(),
            routes: routes.iter().map(|route| escape(route)).collect(),
            pairs: Some(blame.iter().map(pair).collect()),
        }
    }

    /// Returns whether this listed entry accepts the finding for which `other` was created. The
    /// kinds must be equal, this entry must list all the subjects of `other`, and both must have
    /// the same routes and the same blamed statements, unless this entry has a `*` for them.
    fn accepts(&self, other: &RaceEntry) -> bool {
        self.kind == other.kind
            && self.subjects.is_superset(&other.subjects)
            && self.has_routes(&other.routes)
            && (self.pairs.is_none() || self.pairs == other.pairs)
    }

    /// Returns whether the entry's routes match `routes` in both directions: each of `routes` is
    /// listed, and each listed route occurs. A race between routes A and B is different from a race
    /// of A with itself, so an entry for one must not accept the other.
    fn has_routes(&self, routes: &BTreeSet<String>) -> bool {
        let is_listed = |route: &String| self.routes.iter().any(|pattern| is_route(pattern, route));
        let occurs = |pattern: &String| routes.iter().any(|route| is_route(pattern, route));
        routes.iter().all(is_listed) && self.routes.iter().all(occurs)
    }
}

/// Normalizes the whitespace in a route, and percent-encodes `#`, `,` and `|`, which are delimiters
/// in a baseline line.
fn escape(route: &str) -> String {
    let words = Vec::from_iter(route.split_whitespace());
    let route = words.join(" ").replace('#', "%23");
    route.replace(',', "%2C").replace('|', "%7C")
}

/// Returns whether `listed`, a route in a baseline entry, matches `route`. Either one may have a
/// value where the other has a placeholder, as in `/orders/7` and `/orders/{id}`. That is necessary
/// because only a scan learns the parameters from the application's router.
fn is_route(listed: &str, route: &str) -> bool {
    let ours = listed.split('/');
    let theirs = route.split('/');
    listed == "*"
        || (ours.clone().count() == theirs.clone().count()
            && ours.zip(theirs).all(|(a, b)| fits(a, b) || fits(b, a)))
}

/// Returns whether a segment of a path is an instance of `pattern`, such as `7.json` of `{id}.json`.
fn fits(pattern: &str, segment: &str) -> bool {
    let (Some((start, _)), Some((_, end))) = (pattern.split_once('{'), pattern.rsplit_once('}'))
    else {
        // If the entry was copied from a report, a secret in its path has been replaced with `***`,
        // which matches any segment.
        return pattern == segment || pattern.starts_with("***");
    };
    let value = segment
        .strip_prefix(start)
        .and_then(|rest| rest.strip_suffix(end));
    value.is_some_and(|value| !value.is_empty())
}

impl fmt::Display for RaceEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let routes = Vec::from_iter(self.routes.iter().map(String::as_str)).join(", ");
        let subjects = format_list(&self.subjects);
        write!(f, "{} {subjects} {routes}", self.kind)?;
        let Some(pairs) = &self.pairs else {
            return f.write_str(" | *");
        };
        for (at, (check, act)) in pairs.iter().enumerate() {
            let separator = if at == 0 { " |" } else { "," };
            write!(f, "{separator} {check} > {act}")?;
        }
        Ok(())
    }
}

impl FromStr for RaceEntry {
    type Err = String;

    /// Parses a line without its comment.
    fn from_str(line: &str) -> Result<RaceEntry, String> {
        let words = Vec::from_iter(line.split_whitespace());
        let (words, pairs) = match words.iter().position(|word| *word == "|") {
            Some(at) => (&words[..at], parse_pairs(&words[at + 1..].join(" "))?),
            None => (&words[..], Some(BTreeSet::new())),
        };
        let [kind, subjects, routes @ ..] = words else {
            return Err("expected a kind, subjects and routes".to_owned());
        };
        let kind = kind.parse()?;
        let subjects = parse_list(subjects)?;
        let routes = BTreeSet::from_iter(routes.join(" ").split(',').map(escape));
        if routes.contains("") {
            return Err("expected a route, the name of a process, or `*`".to_owned());
        }
        Ok(RaceEntry {
            kind,
            subjects,
            routes,
            pairs,
        })
    }
}

/// Parses the signatures after the `|` of an entry.
fn parse_pairs(text: &str) -> Result<Option<BTreeSet<(String, String)>>, String> {
    if text == "*" {
        return Ok(None);
    }
    let parse = |pair: &str| match Vec::from_iter(pair.split_whitespace())[..] {
        [check, ">", act] => Ok((check.to_owned(), act.to_owned())),
        _ => Err("expected `CHECK > ACT` or `*` after the `|`".to_owned()),
    };
    text.split(',')
        .map(parse)
        .collect::<Result<_, _>>()
        .map(Some)
}

/// A project's policy on findings: which of them its baseline accepts, and which of the others fail
/// a command. By default, none is accepted and all fail.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    /// The entries of the baseline.
    pub entries: Vec<Entry>,
    /// Whether every finding is accepted, because it will be added to the baseline.
    pub accepts_all: bool,
    /// Which of the other findings fail.
    pub fail_on: FailOn,
}

impl Policy {
    /// Returns whether the finding for which an entry was created is accepted.
    pub fn accepts(&self, found: &Entry) -> bool {
        self.accepts_all || self.entries.iter().any(|entry| entry.accepts(found))
    }

    /// Returns whether the baseline accepts the kind of race in `site` at the source line of
    /// `site`. Returns false if the site has no source line.
    pub fn accepts_line(&self, site: &Site) -> bool {
        Entry::of_line(site, site.table.as_deref()).is_some_and(|entry| self.accepts(&entry))
    }

    /// Returns whether the baseline might accept a violation in a race of these routes or process
    /// groups. If so, the search must continue after a violation, because an accepted one could
    /// hide another that is not accepted.
    pub fn may_accept_violation(&self, routes: &[String]) -> bool {
        let routes = routes.iter().map(|route| escape(route)).collect();
        let applies = |entry: &Entry| match entry {
            Entry::Line(_) => false,
            Entry::Race(entry) => entry.kind.is_violation() && entry.has_routes(&routes),
        };
        self.accepts_all || self.entries.iter().any(applies)
    }

    /// Removes the accepted findings from the result of a search, and returns them. Only findings
    /// of the built-in checks can be accepted, never the violation of a property that the user has
    /// defined.
    pub fn take_accepted(
        &self,
        exploration: &mut Exploration,
        routes: &[String],
    ) -> Vec<Violation> {
        let is_accepted = |violation: &Violation| {
            violation.finding.as_ref().is_some_and(|finding| {
                self.accepts(&Entry::of_race(finding, &violation.blame, routes))
            })
        };
        if !exploration.violations().any(is_accepted) {
            return Vec::new();
        }
        let all = exploration.take_violations().into_iter();
        let (accepted, remaining): (Vec<_>, Vec<_>) = all.partition(is_accepted);
        exploration.add_violations(remaining);
        accepted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn accepts(listed: &str, found: &str) -> bool {
        let listed: Entry = listed.parse().unwrap();
        listed.accepts(&found.parse().unwrap())
    }

    #[test]
    fn an_entry_accepts_a_finding_of_its_kind_whose_subjects_it_all_lists() {
        assert!(accepts("differs a.x,b app", "differs b app"));
        assert!(accepts("differs a.x app", "differs - app"));
        assert!(!accepts("differs a.x app", "differs a.x,b app"));
        assert!(!accepts("differs a app", "differs a.x app"));
        assert!(!accepts("differs a.x app", "lost a.x app"));
        assert!(!accepts("differs a.x app", "differs a.x worker"));
    }

    #[test]
    fn an_entry_accepts_only_its_own_checks_and_acts() {
        let line = |pairs| format!("lost t.n POST /a{pairs}");
        let all = [
            "",
            " | f@1 > f@2",
            " | f@3 > f@2",
            " | f@1 > f@2, g@4 > g@5",
        ];
        for found in all {
            for listed in all {
                assert_eq!(accepts(&line(listed), &line(found)), listed == found);
            }
            assert!(accepts(&line(" | *"), &line(found)));
            let entry: Entry = line(found).parse().unwrap();
            assert_eq!(entry.to_string(), line(found));
        }
        for invalid in [" |", " | f@1", " | f@1 > f@2,"] {
            assert!(line(invalid).parse::<Entry>().is_err(), "{invalid}");
        }
    }

    #[test]
    fn a_route_and_a_path_accept_each_other() {
        let same = [
            ("POST /orders/{id}", "POST /orders/7"),
            ("POST /orders/{id}", "POST /orders/{pk}"),
            ("POST /reset/***4f9a", "POST /reset/x7Kq9"),
            ("POST /{shop}/orders/7.json", "POST /a/orders/{id}.json"),
        ];
        let different = [
            ("POST /orders/{id}", "PUT /orders/7"),
            ("POST /orders/{id}", "POST /orders/"),
            ("POST /orders/{id}", "POST /orders/7/refund"),
            ("POST /a", "POST /a, POST /b"),
        ];
        for (pairs, expected) in [(&same[..], true), (&different[..], false)] {
            for (a, b) in pairs {
                let a = format!("twice t {a}");
                let b = format!("twice t {b}");
                assert_eq!(accepts(&a, &b), expected, "{a} against {b}");
                assert_eq!(accepts(&b, &a), expected, "{b} against {a}");
            }
        }
    }

    #[test]
    fn the_entry_of_a_line_needs_its_rule_its_signature_and_one_of_its_tables() {
        let listed = "split-write a,b f@1";
        assert_eq!(listed.parse::<Entry>().unwrap().to_string(), listed);
        assert!(accepts(listed, "split-write b,c f@1"));
        assert!(accepts("deadlock - f@1", "deadlock - f@1"));
        for other in ["deadlock a f@1", "split-write c f@1", "split-write a f@2"] {
            assert!(!accepts(listed, other), "{other}");
        }
        assert!("split-write a POST /a".parse::<Entry>().is_err());
    }

    #[test]
    fn a_star_is_any_route() {
        assert!(accepts("lost t.n *", "lost t.n POST /a, POST /b"));
        assert!(accepts("lost t.n POST /a, *", "lost t.n POST /a, POST /b"));
        assert!(!accepts("lost t.n POST /a, *", "lost t.n POST /b"));
    }

    #[test]
    fn an_entry_is_read_as_it_is_written() {
        let finding = Finding {
            kind: FindingKind::Answer,
            subjects: [Subject::Status, Subject::Table("order lines".into())].into(),
        };
        let entry = Entry::of_race(&finding, &[], &["PUT /b,c#d".into(), "POST /a".into()]);
        let line = "answer order%20lines,response:status POST /a, PUT /b%2Cc%23d";
        assert_eq!(entry.to_string(), line);
        assert_eq!(line.parse(), Ok(entry));
        for invalid in ["lost", "lost t", "wrong-rows t app", "lost a, b app"] {
            assert!(invalid.parse::<Entry>().is_err(), "{invalid}");
        }
    }

    #[test]
    fn a_search_goes_on_only_if_one_of_its_violations_may_be_accepted() {
        let entries = ["differs t app", "twice t worker", "split-write t f@1"]
            .map(|line| line.parse().unwrap());
        let policy = Policy {
            entries: entries.into(),
            ..Policy::default()
        };
        assert!(!policy.may_accept_violation(&["app".into()]));
        assert!(policy.may_accept_violation(&["worker".into()]));
    }

    #[test]
    fn each_level_fails_on_more_kinds() {
        let statuses = |fail_on: FailOn| {
            let kinds = [FindingKind::Lost, FindingKind::Differs, FindingKind::Error];
            kinds.map(|kind| fail_on.status(Some(&Finding::of(kind))))
        };
        use Status::{Fail, Pass, Review};
        assert_eq!(statuses(FailOn::Violated), [Fail, Pass, Pass]);
        assert_eq!(statuses(FailOn::Error), [Fail, Review, Review]);
        assert_eq!(FailOn::Violated.status(None), Fail);
    }
}
