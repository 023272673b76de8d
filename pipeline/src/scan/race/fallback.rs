//! Repeats a failed race or probe from a different initial database, if the way in which the scan
//! has prepared the database may have caused the failure.

use rowlock_real::proxy::ProxyError;
use rowlock_reports::scan::{Coverage, RaceReport, Reason};

use super::adaptation::Adaptation;
use crate::run::Failure;
use crate::scan::request::spec::RaceSpec;

/// A way in which the scan's preparation of the initial database may have made a race fail, and so
/// a reason to try again from a different one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mismatch {
    /// The scan has [moved the timestamps](crate::scan::rows::state::time_shift) in the rows, or has kept some of
    /// them, and a request or a constraint may depend on that choice.
    Times,
    /// The server may have [rejected](super::adaptation) tables that were translated from SQLite.
    Schema,
    /// The second request may need [rows](RaceSpec::later_rows) that its test has inserted after the
    /// first request.
    Rows,
}

impl Mismatch {
    /// Returns the problems with the initial database that may have caused a race to be skipped or
    /// cut short. There are none for a race with a finding. It is never repeated, since the user
    /// has already been told of that finding.
    pub(super) fn of_race(report: &RaceReport) -> &'static [Mismatch] {
        use Reason::{Denied, Departed, Failed, Other, Simulator};
        match &report.coverage {
            _ if !report.occurrences.is_empty() => &[],
            Coverage::Complete => &[],
            Coverage::Skipped(Other(_)) if report.cost.all_runs == 0 => {
                &[Self::Times, Self::Schema]
            }
            Coverage::Skipped(Departed(_) | Other(_)) => &[Self::Times, Self::Rows],
            Coverage::Skipped(reason) | Coverage::CutShort(reason) => match reason {
                Denied { .. } | Departed(_) | Simulator(_) | Failed(_) | Other(_) => &[Self::Times],
                _ => &[],
            },
        }
    }

    /// Returns the problems with the initial database that may have caused the error of a probe,
    /// which is a run of requests one after another. `is_new` is whether this thread has neither
    /// loaded nor adapted the schema before. The result is empty if the scan has computed the rows
    /// in order to approach a limit such as a quota, because the server may rightly reject such
    /// rows.
    pub(super) fn of_probe(
        error: Option<&ProxyError>,
        spec: &RaceSpec,
        is_new: bool,
    ) -> &'static [Self] {
        match (error, spec.race.basis.limit) {
            (Some(ProxyError::Invalid(_)), None) if is_new => &[Self::Schema],
            _ => &[],
        }
    }
}

/// Calls `attempt` with one version of the initial database after another. It stops when `attempt`
/// reports no [`Mismatch`] that an untried version could resolve. Returns the last result of
/// `attempt`, or the reason why the requests cannot run on this server.
///
/// For tests on SQLite, `adaptation` has the changes to the schema that the server is known to
/// need, and `adapt` asks the server whether it needs further ones.
pub(super) fn try_databases<R, T>(
    racer: &mut R,
    spec: &RaceSpec,
    mut adaptation: Option<Adaptation>,
    adapt: impl FnOnce(&mut R, &RaceSpec, Adaptation) -> Result<Option<Adaptation>, Failure>,
    mut attempt: impl FnMut(&mut R, &RaceSpec) -> Result<(T, &'static [Mismatch]), Failure>,
) -> Result<Result<T, Reason>, Failure> {
    let spec = &mut spec.clone();
    let mut adapt = spec.state.is_translated().then_some(adapt);
    let mut state = spec.state.shifted(spec.time_shift());
    let mut untried = None;
    loop {
        let adapted = match &adaptation {
            Some(adaptation) => match adaptation.obstacle(&spec.requests, state.database) {
                Some(reason) => return Ok(Err(reason)),
                None => adaptation.apply(&state),
            },
            None => state.clone(),
        };
        let (result, mismatches) = attempt(racer, &spec.with_state(adapted))?;
        let other_times = || spec.state.other_times(&state);
        if mismatches.contains(&Mismatch::Times)
            && let Some(next) = untried.get_or_insert_with(other_times).pop_front()
        {
            state = next;
            continue;
        }
        if mismatches.contains(&Mismatch::Schema)
            && let Some(adapt) = adapt.take()
            && let Some(changed) = adapt(racer, spec, adaptation.clone().unwrap_or_default())?
        {
            adaptation = Some(changed);
        } else if mismatches.contains(&Mismatch::Rows)
            && let Some(script) = spec.later_rows.take()
        {
            spec.state = spec.state.with_changes(&script).into();
            spec.race.basis.has_later_rows = true;
        } else {
            return Ok(Ok(result));
        }
        state = spec.state.shifted(spec.time_shift());
        untried = None;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::{Duration, UNIX_EPOCH};

    use rowlock_model::finding::FindingKind;
    use rowlock_model::{DbError, Dialect};

    use super::Mismatch::{Rows, Schema, Times};
    use super::*;
    use crate::scan::plan::planner::tests::test;
    use crate::scan::plan::queue::tests::{occurrence, report, spec};
    use crate::scan::rows::shape::Vocabulary;

    #[test]
    fn only_a_failure_that_the_database_may_have_caused_repeats_a_race() {
        use Coverage::{Complete, CutShort, Skipped};
        let text = String::new;
        let denied = Reason::Denied {
            cause: text(),
            advice: text(),
        };
        for (coverage, runs, expected) in [
            (Skipped(Reason::Other(text())), 0, &[Times, Schema][..]),
            (Skipped(Reason::Other(text())), 1, &[Times, Rows]),
            (CutShort(Reason::Other(text())), 0, &[Times]),
            (Skipped(denied), 0, &[Times]),
            (Skipped(Reason::Departed(text())), 0, &[Times, Rows]),
            (Skipped(Reason::Simulator(text())), 0, &[Times]),
            (CutShort(Reason::Failed(text())), 1, &[Times]),
            (CutShort(Reason::Unfinished(text())), 1, &[]),
            (CutShort(Reason::OutOfTime), 0, &[]),
            (CutShort(Reason::Interrupted), 0, &[]),
            (Complete, 1, &[]),
        ] {
            let mut report = report(coverage);
            report.cost.all_runs = runs;
            assert_eq!(Mismatch::of_race(&report), expected, "{report:?}");
            report.occurrences.push(occurrence(FindingKind::Lost));
            assert_eq!(Mismatch::of_race(&report), []);
        }
    }

    #[test]
    fn only_recorded_rows_of_a_new_schema_that_do_not_load_repeat_a_probe() {
        let invalid = ProxyError::Invalid(String::new());
        let lost = ProxyError::Server(String::new());
        assert_eq!(
            Mismatch::of_probe(Some(&invalid), &spec("a"), true),
            [Schema]
        );
        assert_eq!(Mismatch::of_probe(Some(&invalid), &spec("a"), false), []);
        assert_eq!(Mismatch::of_probe(Some(&invalid), &spec("limit"), true), []);
        assert_eq!(Mismatch::of_probe(Some(&lost), &spec("a"), true), []);
        assert_eq!(Mismatch::of_probe(None, &spec("a"), true), []);
    }

    /// Two Unix times near the recording, of which the request names the first.
    const TIMES: [&str; 2] = ["1600000001", "1600000002"];

    /// Simulates a race that always fails with `mismatches`, and lists the initial databases that
    /// are tried. Each is shown as the number of `times` that have not been moved, followed by `-`
    /// if it lacks the table `note`. The server rejects the table `refused`, and the request uses
    /// the table `seat`.
    fn attempts(
        dialect: Dialect,
        times: &[&str],
        refused: &str,
        mismatches: &'static [Mismatch],
    ) -> String {
        let mut spec = spec("a");
        let sql = format!("UPDATE seat SET owner = {}", TIMES[0]);
        spec.requests[0] = test(&[("POST", "/", &sql)]).requests.remove(0).into();
        let mut vocabulary = Vocabulary::of_tables(&[], &[]);
        vocabulary.dialect = dialect;
        let state = Arc::make_mut(&mut spec.state);
        state.vocabulary = vocabulary.into();
        state.schema = "CREATE TABLE seat (); CREATE TABLE note ();".into();
        state.rows = format!("INSERT INTO seat VALUES ({});", times.join(", "));
        state.read_at = UNIX_EPOCH + Duration::from_secs(1_600_000_000);
        let adapt = |_: &mut Vec<String>, spec: &RaceSpec, mut adaptation: Adaptation| {
            let error = |sql: &&str| {
                sql.contains(refused)
                    .then(|| DbError::postgres("42704", "no"))
            };
            let mut load =
                |schema: &[&str], _: &[&str]| Ok::<_, Failure>(schema.iter().map(error).collect());
            Ok(adaptation
                .learn(&spec.state, &mut load)?
                .then_some(adaptation))
        };
        let mut log = Vec::new();
        let result = try_databases(
            &mut log,
            &spec,
            None,
            adapt,
            |log, RaceSpec { state, .. }| {
                assert!(log.len() < 10);
                let unmoved = times.iter().filter(|time| state.rows.contains(**time));
                let mark = if state.schema.contains("note") {
                    ""
                } else {
                    "-"
                };
                log.push(format!("{}{mark}", unmoved.count()));
                Ok(((), mismatches))
            },
        );
        log.extend(result.unwrap().err().map(|_| "obstacle".to_owned()));
        log.join(" ")
    }

    #[test]
    fn each_distinct_version_of_the_times_is_tried_once() {
        let tried = |times| attempts(Dialect::Sqlite, times, "note", &[Times]);
        assert_eq!(tried(&TIMES), "1 0 2");
        assert_eq!(tried(&TIMES[..1]), "1 0");
        assert_eq!(tried(&TIMES[1..]), "0 1");
        assert_eq!(tried(&[]), "0");
    }

    #[test]
    fn a_translated_schema_is_changed_once_after_all_times_have_failed() {
        let tried = |refused, mismatches| attempts(Dialect::Sqlite, &TIMES, refused, mismatches);
        assert_eq!(tried("note", &[]), "1");
        assert_eq!(tried("note", &[Schema]), "1 1-");
        assert_eq!(tried("note", &[Times, Schema]), "1 0 2 1- 0- 2-");
        assert_eq!(tried("none", &[Schema]), "1");
        assert_eq!(tried("seat", &[Schema]), "1 obstacle");
        assert_eq!(attempts(Dialect::Postgres, &TIMES, "note", &[Schema]), "1");
    }

    #[test]
    fn the_later_rows_of_a_test_are_added_only_if_the_race_fails_without_them() {
        let mut pair = spec("pair");
        pair.later_rows = Some("INSERT INTO seat VALUES (2);".to_owned());
        for (mismatches, expected) in [(&[][..], &[false][..]), (&[Rows], &[false, true])] {
            let mut log = Vec::new();
            let result = try_databases(
                &mut log,
                &pair,
                None,
                |_, _, _| Ok(None),
                |log, spec| {
                    assert_eq!(spec.state.contains("(2)"), spec.race.basis.has_later_rows);
                    log.push(spec.race.basis.has_later_rows);
                    Ok(((), mismatches))
                },
            );
            assert!(result.is_ok());
            assert_eq!(log, expected);
        }
    }
}
