//! Separates the races of a process by the places at which it can be paused.
//!
//! The process is paused after one of its statements, the others run, and then it resumes. A *fact* is
//! one thing that is wrong with such a run, and its *race window* is a stretch of pauses that all have it.
//! The statement that opens a window is the one whose result the process should not have relied on. Most
//! other stale reads, such as that of a session, open none.

use std::collections::BTreeSet;
use std::ops::Range;

use rowlock_model::Outcome;
use rowlock_model::finding::{Finding, FindingKind, Subject};
use rowlock_model::sql_text::Verb;

/// The symptoms of a run that no serial run matches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Symptoms {
    /// The finding of the judge.
    pub finding: Finding,
    /// Whether an error was not handled, which the kind does not tell if something worse has happened.
    pub has_failed: bool,
}

/// The result of a pause just after a statement.
#[derive(Clone, Copy, Debug)]
pub struct Pause<'a> {
    /// Whether the statement [may be a check](may_be_check).
    pub follows_check: bool,
    /// The symptoms of the run, if it has any.
    pub symptoms: Option<&'a Symptoms>,
}

/// A race, as indexes into a list of pauses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Window {
    /// The first pause that has its facts.
    pub start: usize,
    /// The starts of the earlier windows that are still open there, in ascending order.
    pub enclosing: Vec<usize>,
    /// The pause that has them with the fewest others, and among those with the worst kind.
    pub clearest: usize,
    /// Whether a write opens it while a window that is at least as bad is open. Unless it has a check
    /// of its own, the other process then only meets a later stage of the same race.
    pub is_later_stage: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fact {
    Differs(Subject),
    Failure,
}

/// Returns whether another process can make the outcome of a statement stale. A write that has matched
/// rows has checked and changed them in one step.
pub fn may_be_check(outcome: Option<&Outcome>) -> bool {
    let Some(Outcome::Done(result)) = outcome else {
        return false;
    };
    match Verb::of_tag(&result.tag) {
        Verb::Select => true,
        Verb::Update | Verb::Delete => result.affected == 0,
        // The rows of a cursor are fixed when it is declared.
        _ => &*result.tag == "DECLARE CURSOR",
    }
}

/// Returns the subjects that tell races apart. Beside wrong data or an error, the text of an answer
/// does not, since it shows whatever else the process has read.
pub fn telling_subjects(finding: &Finding) -> impl Iterator<Item = &Subject> {
    let subjects = finding.subjects.iter();
    subjects.filter(|subject| is_telling(finding, subject))
}

fn is_telling(finding: &Finding, subject: &Subject) -> bool {
    finding.kind == FindingKind::Answer
        || !matches!(
            subject,
            Subject::Body(_) | Subject::Redirect | Subject::Output
        )
}

impl Symptoms {
    fn facts(&self) -> BTreeSet<Fact> {
        let subjects = telling_subjects(&self.finding).cloned().map(Fact::Differs);
        let all = subjects.chain(self.has_failed.then_some(Fact::Failure));
        all.filter(|fact| self.has(fact)).collect()
    }

    fn has(&self, fact: &Fact) -> bool {
        match fact {
            Fact::Failure => self.has_failed,
            // An error page is not a second success.
            Fact::Differs(Subject::Status | Subject::ExitStatus) if self.has_failed => false,
            Fact::Differs(subject) => {
                is_telling(&self.finding, subject) && self.finding.includes(subject)
            }
        }
    }

    fn facts_beyond(&self, earlier: Option<&Symptoms>) -> BTreeSet<Fact> {
        let mut facts = self.facts();
        facts.retain(|fact| earlier.is_none_or(|earlier| !earlier.has(fact)));
        facts
    }

    fn is_worse_than(&self, earlier: Option<&Symptoms>) -> bool {
        earlier.is_none_or(|earlier| self.finding.kind < earlier.finding.kind)
    }

    /// Returns a key by which the better example of a race comes first: the worse kind, and then a
    /// process that gets as far as its act.
    pub fn rank(&self) -> impl Ord + use<> {
        (self.finding.kind, self.has_failed)
    }

    /// Returns whether it has a fact that the run of an earlier pause lacks, or a worse kind.
    pub fn exceeds(&self, earlier: Option<&Symptoms>) -> bool {
        self.is_worse_than(earlier) || !self.facts_beyond(earlier).is_empty()
    }
}

/// Returns the windows of one process, given its pauses in the order of its statements. The pause before
/// the first statement is a serial run, and is not among them.
pub fn windows(pauses: &[Pause<'_>]) -> Vec<Window> {
    let mut extents: Vec<Range<usize>> = Vec::new();
    let window = |start: usize| {
        let symptoms = pauses[start].symptoms?;
        let before = start.checked_sub(1).and_then(|at| pauses[at].symptoms);
        if !symptoms.exceeds(before) {
            return None;
        }
        let own = symptoms.facts_beyond(before);
        let is_worse = symptoms.is_worse_than(before);
        let open = (start..pauses.len()).map_while(|at| {
            let later = pauses[at].symptoms?;
            let is_open = own.iter().all(|fact| later.has(fact))
                && (!is_worse || later.finding.kind <= symptoms.finding.kind);
            let others = later.facts().difference(&own).count();
            is_open.then_some((others, later.finding.kind, at))
        });
        let (.., clearest) = open.clone().min()?;
        let enclosing = extents.iter().filter(|extent| extent.contains(&start));
        let enclosing = enclosing.map(|extent| extent.start).collect();
        extents.push(start..start + open.count());
        Some(Window {
            start,
            enclosing,
            clearest,
            is_later_stage: !is_worse && !pauses[start].follows_check,
        })
    };
    (0..pauses.len()).filter_map(window).collect()
}

/// Returns whether a finding has nothing that the runs in some windows lack, and is no worse than they
/// are. Its order then only combines their races, or shows one in a less readable way.
pub fn is_explained_by(finding: &Finding, known: &[&Symptoms]) -> bool {
    let is_failure = matches!(finding.kind, FindingKind::Failed | FindingKind::Error);
    let is_known = |subject| {
        known
            .iter()
            .any(|symptoms| symptoms.finding.includes(subject))
    };
    let is_as_bad = |symptoms: &&Symptoms| {
        symptoms.finding.kind <= finding.kind && (symptoms.has_failed || !is_failure)
    };
    // These end a run before it is judged.
    !matches!(finding.kind, FindingKind::Stuck | FindingKind::Leak)
        && known.iter().any(is_as_bad)
        && telling_subjects(finding).all(is_known)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads a kind followed by tables, `status`, `body` and `!` for a failure. An empty text holds.
    fn symptoms(text: &str) -> Option<Symptoms> {
        let mut words = text.split_whitespace();
        let kind = words.next()?.parse().unwrap();
        let subjects = words.filter_map(|word| match word {
            "!" => None,
            "status" => Some(Subject::Status),
            "body" => Some(Subject::Body(None)),
            table => Some(Subject::Table(table.into())),
        });
        let subjects = subjects.collect();
        Some(Symptoms {
            finding: Finding { kind, subjects },
            has_failed: text.ends_with('!'),
        })
    }

    /// Each pause is `r:` after a read or `w:` after a write, followed by its symptoms.
    /// The result lacks the later stages.
    fn starts(pauses: &[&str]) -> Vec<(usize, usize)> {
        let all = Vec::from_iter(pauses.iter().map(|text| symptoms(&text[2..])));
        let pauses = pauses.iter().zip(&all).map(|(text, symptoms)| Pause {
            follows_check: text.starts_with('r'),
            symptoms: symptoms.as_ref(),
        });
        let found = windows(&Vec::from_iter(pauses)).into_iter();
        found
            .filter(|w| !w.is_later_stage)
            .map(|w| (w.start, w.clearest))
            .collect()
    }

    #[test]
    fn reads_before_and_inside_a_window_are_bystanders() {
        let pauses = ["r:", "r:twice log", "r:twice log body", "w:answer body"];
        assert_eq!(starts(&pauses), [(1, 1)]);
    }

    #[test]
    fn equal_findings_in_separate_windows_are_two_races() {
        let pauses = ["r:lost a", "w:", "r:lost a", "w:"];
        assert_eq!(starts(&pauses), [(0, 0), (2, 2)]);
    }

    #[test]
    fn a_race_inside_another_is_shown_where_the_other_has_closed() {
        let pauses = ["r:twice a", "r:twice a b", "w:lost b", "w:"];
        assert_eq!(starts(&pauses), [(0, 0), (1, 2)]);
    }

    #[test]
    fn a_window_encloses_a_later_one_only_while_its_own_facts_last() {
        let enclosing = |texts: [&str; 2]| {
            let all = texts.map(symptoms);
            let pauses = all.each_ref().map(|symptoms| Pause {
                follows_check: true,
                symptoms: symptoms.as_ref(),
            });
            windows(&pauses).remove(1).enclosing
        };
        assert_eq!(enclosing(["answer status", "twice log status"]), [0]);
        assert!(enclosing(["answer body", "twice log body"]).is_empty());
    }

    #[test]
    fn a_write_opens_a_window_only_if_none_as_bad_is_open() {
        let failure = "w:error status !";
        assert_eq!(starts(&["r:twice log", failure]), [(0, 0)]);
        assert_eq!(starts(&["r:", failure]), [(1, 1)]);
        assert_eq!(starts(&["r:differs a", "w:lost b"]), [(0, 0), (1, 1)]);
    }

    #[test]
    fn a_worse_kind_opens_a_window_without_a_new_subject() {
        assert_eq!(starts(&["r:differs a", "r:lost a"]), [(0, 1), (1, 1)]);
    }

    #[test]
    fn a_second_success_is_another_fact_than_an_error_page() {
        let pauses = ["r:twice a status !", "r:twice a status"];
        assert_eq!(starts(&pauses), [(0, 0), (1, 1)]);
    }

    #[test]
    fn a_finding_is_explained_unless_it_is_worse_or_has_another_subject() {
        let known = ["lost a", "differs b"].map(|text| symptoms(text).unwrap());
        let known = Vec::from_iter(&known);
        let is_explained = |text| is_explained_by(&symptoms(text).unwrap().finding, &known);
        assert!(is_explained("lost a b body"));
        for other in ["twice a", "lost a c", "error a !", "stuck"] {
            assert!(!is_explained(other), "{other}");
        }
    }
}
