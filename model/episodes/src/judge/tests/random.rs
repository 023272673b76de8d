//! What holds for every history, tested on random ones.

use rowlock_testbed::sampler::Sampler;

use super::*;
use crate::plan::Order;

/// Returns a history of up to three episodes, and whether a skip has preceded the point that decides it.
fn random_history(sampler: &mut Sampler) -> (Script, bool) {
    let mut first = plan(Vec::new());
    first.order = sampler.pick(&[Order::Orderly, Order::Racing]).unwrap();
    first.timers.gathering = sampler.pick(&[0, SECOND]).unwrap();
    let mut history = begin(first).job().claim();
    let mut has_skipped = false;
    for episode in 0..=sampler.below(3) {
        if episode > 0 {
            history = history.handle(1).next_job(Vec::new()).claim();
        }
        for _ in 0..sampler.below(4) {
            if sampler.chance(1, 3) && history.judge.summary().own_faults().is_empty() {
                history = history.suffer(sampler.pick(&FaultKind::ALL).unwrap());
            }
            let late = sampler
                .pick(&[0, 0, LEAST_LATENESS, SKIP, HOUR, TOO_LATE])
                .unwrap();
            has_skipped |= late > LEAST_LATENESS;
            history = history.wait(SECOND + late, late);
        }
    }
    let job = 1 + sampler.below(history.judge.summary().jobs as usize) as u32;
    match sampler.below(4) {
        0 => (history.lose(), has_skipped),
        1 => (history.lose_after_skips(), true),
        2 => (history.end(Ending::Violated(stated("limit"))), has_skipped),
        _ => match history.handle(1).repeat(job) {
            history if history.judge.is_decided() => (history, has_skipped),
            history => (history.rest(), has_skipped),
        },
    }
}

fn histories() -> impl Iterator<Item = (u64, Script, bool)> {
    (0..1_000).map(|seed| {
        let (history, has_skipped) = random_history(&mut Sampler::new(seed, 0));
        (seed, history, has_skipped)
    })
}

#[test]
fn no_result_outside_the_row_delay_rests_on_a_skip() {
    let mut delayed = 0;
    for (seed, history, _) in histories().filter(|(_, _, has_skipped)| *has_skipped) {
        let summary = history.judge.summary();
        let has_only_delays = summary.faults.iter().all(|it| it.fault.is_delay());
        let violation = match history.judge.judgment() {
            Judgment::Violated(finding) => Some(finding.fault),
            _ => None,
        };
        let rows = history.judge.tally.faults.rows.iter();
        let repeating = rows.filter(|row| row.repetition.is_some());
        for row in repeating.map(|row| row.fault).chain(violation) {
            assert!(row == Some(Delay) && has_only_delays, "seed {seed}");
            delayed += 1;
        }
    }
    assert!(delayed > 0);
}

#[test]
fn no_witness_permits_a_skip_before_its_last_horizon() {
    let mut witnesses = 0;
    for (seed, history, _) in histories() {
        let roster = history.judge.roster().clone();
        let (mut runs, is_loss) = match history.judge.judgment() {
            Judgment::NeedsControl(Control::WithoutSkips, finding) => {
                (history.witnesses().exact, finding.wait_micros.is_some())
            }
            _ => (Vec::new(), false),
        };
        let of_finding = runs.len();
        runs.extend(
            history
                .suggestions()
                .iter()
                .flat_map(|it| it.witnesses(&roster, HOUR)),
        );
        witnesses += runs.len();
        for (nth, plans) in runs.iter().enumerate() {
            for (at, plan) in plans.iter().enumerate() {
                let decides_loss = is_loss && nth < of_finding && at + 1 == plans.len();
                // An episode that only starts the workers has no job for which it could skip a day.
                let needs_no_limit = decides_loss || plan.jobs() == 0;
                let patience = plan.timers.patience;
                assert!(plan.is_exact(), "seed {seed}");
                assert!(plan.timers.gathering <= LEAST_LATENESS, "seed {seed}");
                assert!(
                    patience.map_or(needs_no_limit, |it| it >= HOUR),
                    "seed {seed}"
                );
                assert_eq!(plan.validate(), Ok(()), "seed {seed}");
            }
        }
    }
    assert!(witnesses > 0);
}
