//! Decides whether a process that has crashed, or has failed after a fault, may count as not having
//! run.
//!
//! The final rows alone are no evidence of that. Suppose that two processes each read 0 and commit
//! 12, and that one of them then crashes. The rows are those of a serial run without that process,
//! but only because its update was lost.
//!
//! A commit does not prove a lost update either. A worker may mark a job as running and crash, after
//! which another worker does the job and overwrites the mark. The difference is that this worker had
//! not finished its writes to the table. The rule is therefore that **each table to which the process
//! has committed all its usual writes must end as in a serial run that includes the process.**

use crate::Participant;
use crate::matching::Comparison;
use crate::outcome::{Outcome, Sample};

/// Returns the processes of a run that belong to `group`.
fn members<'a>(
    outcome: &'a Outcome,
    group: &'a str,
) -> impl Iterator<Item = &'a Participant> + Clone {
    let processes = outcome.processes.iter();
    processes.filter(move |process| *process.group == *group)
}

/// Returns how many of the actors of `serial` with the indexes `actors` belong to `group`.
fn count_in(serial: &Sample, actors: &[usize], group: &str) -> usize {
    let groups = actors.iter().map(|at| &serial.actors[*at].class.0);
    groups.filter(|name| ***name == *group).count()
}

/// Returns whether `crashed` has committed the same writes to `table` as `whole`, an identical
/// process that has run to its end.
///
/// With as many transactions as `whole`, that is true of every table, including those that only a
/// trigger or a stored function writes. With more writes than `whole`, it is true of none, because
/// the process may have undone its work on purpose.
fn has_finished_table(crashed: &Participant, whole: &Participant, table: &str) -> bool {
    if crashed.writes > whole.writes || crashed.summary.has_more_writes(&whole.summary) {
        return false;
    }
    let own = crashed.summary.writes_to(table).matched;
    crashed.writes == whole.writes || (own > 0 && own == whole.summary.writes_to(table).matched)
}

impl Comparison<'_> {
    /// Returns whether the concurrent run may be compared with `serial`, although that serial run may
    /// omit processes that have committed a write before they crashed.
    ///
    /// `absent` has the indexes of the actors of the concurrent run that have left their work undone.
    /// `silent` has the indexes of the actors of `serial` that stand for crashed ones.
    pub(crate) fn accounts_for_commits(
        &self,
        absent: &[usize],
        serial: &Sample,
        silent: &[usize],
    ) -> bool {
        self.unanswered().keys().all(|(group, _)| {
            // An HTTP server may have made all its commits for the requests that it has answered.
            let commits = |outcome| members(outcome, group).map(|p| p.writes).sum::<u32>();
            if commits(&self.run) <= commits(serial) {
                return true;
            }
            let included = count_in(serial, silent, group);
            let writers = members(&self.run, group)
                .filter(|process| self.is_cut_short(process))
                .filter(|process| process.summary.has_lasting_commit());
            let lost =
                writers.filter(|writer| !self.keeps_finished_writes(writer, absent, included));
            lost.count() <= included
        })
    }

    /// Returns whether a process has given fewer answers than it does in a complete serial run.
    fn is_cut_short(&self, process: &Participant) -> bool {
        let complete = self.oracle.complete();
        let mut identical = complete.flat_map(|serial| members(serial, &process.group));
        identical.any(|whole| whole.answers.len() > process.answers.len())
    }

    /// Returns whether the tables whose writes the process `crashed` has [finished](has_finished_table)
    /// end as in a serial run that includes it. That serial run must have more than `included` of the
    /// crashed actors in its group. `absent` is as for [`accounts_for_commits`](Self::accounts_for_commits).
    fn keeps_finished_writes(
        &self,
        crashed: &Participant,
        absent: &[usize],
        included: usize,
    ) -> bool {
        let group = &*crashed.group;
        let includes_it = |serial: &&Sample| {
            let mut selections = self.silent_actors(absent, serial).into_iter();
            selections.any(|silent| count_in(serial, &silent, group) > included)
        };
        let has_same_rows = |serial: &Sample, whole: &Participant| {
            let rows = |outcome: &Outcome| {
                let lines = outcome.stored();
                let finished = lines.filter(|line| has_finished_table(crashed, whole, &line.table));
                self.forms.form(finished)
            };
            rows(&self.run) == rows(serial)
        };
        self.oracle
            .samples
            .iter()
            .filter(includes_it)
            .any(|serial| {
                members(serial, group)
                    .filter(|whole| whole.answers.len() > crashed.answers.len())
                    .any(|whole| has_same_rows(serial, whole))
            })
    }
}
