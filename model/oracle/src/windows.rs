//! Tells the different races of one process apart, by finding the statements after which a pause
//! causes each of them.
//!
//! The caller makes one run for each statement of the process. In that run, the process is paused
//! after the statement, the other processes run, and then it resumes. A *fact* is one thing that is
//! wrong with such a run, such as a table that differs. A *race window* is a sequence of
//! consecutive pauses that all produce the same fact.
//!
//! For example, a request loads its session, reads a balance, and then writes the new balance. A
//! pause after the first statement does no harm, but a pause after the second loses an update. The
//! window therefore opens at the read of the balance, which is the result that the request should
//! not have relied on. Most other stale reads, like that of the session, open no window.

use std::collections::BTreeSet;
use std::ops::Range;

use rowlock_model::Outcome;
use rowlock_model::finding::{Finding, FindingKind, Subject};
use rowlock_model::sql_text::Verb;

/// What is wrong with a concurrent run whose outcome matches no serial run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Symptoms {
    /// The kind of problem, such as a lost update, and the tables, columns or parts of a response
    /// that it affects.
    pub finding: Finding,
    /// Whether a request or process had an unhandled error. The kind of the finding does not show
    /// this if something worse has also happened, such as a duplicate row.
    pub has_failed: bool,
}

/// The result of a run in which a process was paused just after one of its statements, while the
/// other processes ran.
#[derive(Clone, Copy, Debug)]
pub struct Pause<'a> {
    /// Whether the statement before the pause has a result that [can go stale](may_be_check), as a
    /// `SELECT` does.
    pub follows_check: bool,
    /// What is wrong with the run, or `None` if it is correct.
    pub symptoms: Option<&'a Symptoms>,
}

/// A *race window*: a sequence of consecutive statements of one process, such that pausing the
/// process after any of them causes the same problem. Typically it extends from a read to the write
/// that relies on it. All indexes refer to the list of pauses that was passed to [`windows`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Window {
    /// The index of the first pause that causes this window's problem.
    pub start: usize,
    /// The `start` of each earlier window whose own problem still occurs at this window's first
    /// pause, in ascending order.
    pub enclosing: Vec<usize>,
    /// The index of the pause that is the best example of this window's problem. It is the one
    /// whose run has the fewest other problems, and among those the most severe kind of finding.
    pub clearest: usize,
    /// Whether the window starts after a statement whose result cannot go stale, such as a write,
    /// and the previous pause already had a finding that is at least as severe. Such a window is
    /// usually the same race seen at a later point, so it is worth reporting only if a stale read
    /// of its own is found.
    pub is_later_stage: bool,
}

/// One thing that is wrong with a run: a table, column or part of an answer that differs from the
/// serial runs, or an unhandled error.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fact {
    Differs(Subject),
    Failure,
}

/// Returns whether a statement with this outcome can be the *check* of a check-then-act race, that
/// is, whether another process can make its result stale.
///
/// That applies to a query, and to an `UPDATE` or a `DELETE` that matched no row. It does not apply
/// to a write that matched rows, because that has tested and changed them atomically.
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

/// Returns the subjects of a finding (the tables, columns and so on that differ) by which one race
/// can be distinguished from another.
///
/// Response bodies, redirects and outputs are omitted, unless the finding is only about an answer.
/// They reflect everything that the process has read, so they vary between runs of the same race.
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
            // After an unhandled error, the status differs only because of that error. This is not
            // the same problem as a wrong status without an error, such as a second 201.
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

    /// Returns a sort key that puts the better example of a race first. A more severe kind of
    /// finding is better. For the same kind, a run without an unhandled error is better, because
    /// its process gets as far as the write that relies on the stale read.
    pub fn rank(&self) -> impl Ord + use<> {
        (self.finding.kind, self.has_failed)
    }

    /// Returns whether this run has a problem that `earlier` lacks, or a more severe kind of
    /// finding. `earlier` describes the run with an earlier pause, and is `None` if that run was
    /// correct.
    pub fn exceeds(&self, earlier: Option<&Symptoms>) -> bool {
        self.is_worse_than(earlier) || !self.facts_beyond(earlier).is_empty()
    }
}

/// Finds the race windows of one process. `pauses` has the result of pausing it after each of its
/// statements, in the order of those statements. A window starts at each pause that has a new or a
/// more severe problem than the previous pause.
///
/// A pause before the first statement would be a serial run, so `pauses` does not include one.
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

/// Returns whether `finding` adds nothing to the races that are already `known`. That is the case
/// if each of its [distinguishing subjects](telling_subjects) occurs in one of them, and one of
/// them is at least as severe. Its run then only combines known races, or shows one of them less
/// clearly.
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
    // A blocked process or a leaked lock ends a run before it is compared with the serial runs, so
    // no known difference from those can explain it.
    !matches!(finding.kind, FindingKind::Stuck | FindingKind::Leak)
        && known.iter().any(is_as_bad)
        && telling_subjects(finding).all(is_known)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses symptoms such as `twice log status !`: the kind of finding, followed by table names,
    /// `status`, `body`, and `!` for an unhandled error. An empty text means a correct run.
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

    /// Returns the `start` and the `clearest` pause of each window, except for those with
    /// `is_later_stage`. Each pause is written as `r:` (after a read) or `w:` (after a write),
    /// followed by its symptoms.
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
