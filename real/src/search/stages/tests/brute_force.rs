//! Compares the search with an enumeration of all interleavings of generated programs. The
//! enumeration skips no equivalent or symmetric order, and compares outcomes by plain equality.

use std::collections::BTreeSet;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::application::{Application, FinalState};
use super::*;

/// Returns two or three programs with at most eight statements in all.
fn generate(seed: u64) -> Vec<Vec<Operation>> {
    let mut state = seed;
    let mut below = |bound: usize| {
        state = xxh3_64_with_seed(b"next", state);
        (state % bound as u64) as usize
    };
    let shapes: [&[usize]; 5] = [&[2, 2], &[2, 2], &[3, 2], &[3, 3], &[2, 2, 1]];
    let lengths = shapes[below(shapes.len())];
    let mut programs = Vec::new();
    for length in lengths {
        let mut program = Vec::new();
        let is_locked = lengths == [2, 2] && below(2) == 0;
        for line in 0..*length {
            let table = if below(5) == 0 { "y" } else { "x" };
            // Most races need a read that a write follows.
            let is_read = (line == 0 && *length > 1) != (below(5) == 0);
            match (is_read, below(3)) {
                (true, 0) if !is_locked => program.extend([Read(table), RespondIf(1, 200)]),
                (true, 1) => program.push(Read(table)),
                (true, _) => program.extend([Read(table), Print]),
                (false, 0) => program.push(Increment(table)),
                (false, _) => program.push(Write(table)),
            }
        }
        if is_locked {
            program = [&[Lock], &program[..], &[Unlock]].concat();
        }
        programs.push(program);
    }
    if below(3) == 0 {
        programs[1] = programs[0].clone();
    }
    programs
}

/// Returns the end of every interleaving, with the number of its preemptions. `last` has moved
/// last.
fn interleavings(application: Application<'_>, last: Option<usize>) -> Vec<(Application<'_>, u32)> {
    let can_move = |process: &usize| application.pending(*process).is_some();
    let mut ends = Vec::new();
    for process in (0..application.enabled().len()).filter(can_move) {
        let preempts = last.filter(can_move).is_some_and(|last| last != process);
        let mut next = application.clone();
        next.step(process);
        for (end, preemptions) in interleavings(next, Some(process)) {
            ends.push((end, preemptions + u32::from(preempts)));
        }
    }
    if ends.is_empty() {
        ends.push((application, 0));
    }
    ends
}

#[test]
fn the_search_agrees_with_an_enumeration_of_all_interleavings() {
    compare(30);
}

#[test]
#[ignore = "long"]
fn the_search_agrees_with_an_enumeration_for_many_programs() {
    compare(500);
}

fn compare(cases: u64) {
    let mut correct_cases = 0;
    for seed in 0..cases {
        let programs = generate(seed);
        let mut runner = ModelRunner::new(&Vec::from_iter(programs.iter().map(Vec::as_slice)));
        let case = Rc::clone(&runner.case);
        let ends = interleavings(Application::new(&case, &programs, 0), None);
        let states_within = |bound: u32, shows_reads: bool| -> BTreeSet<FinalState> {
            let within = ends.iter().filter(|(_, preemptions)| *preemptions <= bound);
            within
                .map(|(end, _)| end.final_state(shows_reads))
                .collect()
        };

        // For these programs, an outcome is correct exactly if a serial run has it, since none of
        // the differences that the search tolerates can occur. The serial runs are those without a
        // preemption.
        let is_correct = states_within(u32::MAX, false) == states_within(0, false);
        let verdict = runner.check().verdict;
        assert_eq!(verdict == Verdict::Holds, is_correct, "{programs:?}");
        assert_eq!(verdict.violation().is_none(), is_correct, "{programs:?}");
        correct_cases += u64::from(is_correct);

        // Turn off the comparison of outcomes. Otherwise the runs that locate a finding could cover
        // an order that the search itself has missed.
        runner.case_mut().guarantees.clear();
        let mut reached = |orders| {
            runner.final_states.clear();
            assert_eq!(
                runner.check_with(|options| options.orders = orders).verdict,
                Verdict::Holds
            );
            runner.final_states.clone()
        };
        assert_eq!(
            reached(Orders::All),
            states_within(u32::MAX, true),
            "{programs:?}"
        );
        assert!(
            reached(Orders::Preemptions(1)).is_superset(&states_within(1, true)),
            "{programs:?}"
        );
    }
    assert!(
        (cases / 4..cases * 3 / 4).contains(&correct_cases),
        "{correct_cases} cases are correct"
    );
}
