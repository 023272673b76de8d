//! Compares the clock with one that knows no deadlines and may stop at every second, on random
//! scenarios with leases, renewals and age limits.
//!
//! Every update that matches the row appends a digit to its column `n`, so the final value tells which
//! statements took effect in which order.

use rowlock_engine::splitmix;

use super::idioms::{SERVERS, Server, older};
use super::{explorer, process, sql};
use crate::sample_size;

const OUTCOME: &str = "SELECT n FROM job";

/// The number of seconds up to which the reference clock advances: two of the longest durations,
/// and a second after each.
const TICKS: i64 = 14;

struct Random(u64);

impl Random {
    fn below(&mut self, count: u64) -> u64 {
        self.0 += 1;
        splitmix::nth(self.0) % count
    }

    fn pick<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        &items[self.below(items.len() as u64) as usize]
    }

    /// Returns an even number of seconds, so that a tick lies between any two deadlines.
    fn seconds(&mut self) -> u64 {
        2 + 2 * self.below(3)
    }

    /// Returns a test of whether a lease has expired or is still live.
    fn condition(&mut self, idioms: &[&str]) -> String {
        let idiom = self.pick(idioms);
        let column = self.pick(&["a", "b"]);
        let expired = older(idiom, column, self.seconds());
        match self.below(2) {
            0 => expired,
            _ => format!("NOT ({expired})"),
        }
    }

    fn update(&mut self, server: &Server, idioms: &[&str], digit: u64) -> String {
        let column = self.pick(&["a", "b"]);
        let renewal = match self.below(4) {
            0 => String::new(),
            1 => format!(", {column} = {}", older(server.later, "", 2)),
            _ => format!(", {column} = {}", server.now),
        };
        let conditions = (0..*self.pick(&[0, 1, 1, 1, 2, 2])).map(|_| self.condition(idioms));
        let conditions: String = conditions.map(|test| format!(" AND {test}")).collect();
        sql(&format!(
            "UPDATE job SET n = 10 * n + {digit}{renewal} WHERE id = 1{conditions}"
        ))
    }
}

/// Describes an outcome of the scenario with this seed that only the reference clock reaches.
fn lost_outcome(seed: u64) -> Option<String> {
    let mut random = Random(seed << 32);
    let server = random.pick(&SERVERS);
    // A third of the scenarios use only the idiom from which deadlines can be derived.
    let idioms = match random.below(3) {
        0 => &server.idioms[..1],
        _ => server.idioms,
    };
    let mut toml = String::new();
    let mut digit = 0;
    let counts = random.pick(&[[2, 1], [3, 1], [2, 2]]);
    for (name, count) in ["p", "q"].iter().zip(counts) {
        // A process reads `:now` when its previous step ends.
        let mut steps = vec![sql("SELECT 1")];
        for _ in 0..*count {
            digit += 1;
            steps.push(random.update(server, idioms, digit));
        }
        if !steps[1].contains(":now") {
            steps.remove(0);
        }
        if server.name == "postgres" && random.below(4) == 0 {
            steps.insert(steps.len() - 1, sql("BEGIN"));
            steps.push(sql("COMMIT"));
        }
        toml += &process(name, &steps);
    }
    // The reference search grows with the number of ticks to the power of this.
    let advances = match counts {
        [2, 1] => *random.pick(&[2, 2, 3]),
        _ => *random.pick(&[1, 2, 2]),
    };
    let explorer = || explorer(server, "", advances, &toml);
    let all = explorer().outcomes_at_every_tick(OUTCOME, 1_000_000, TICKS);
    let [all, found] = [all, explorer().outcomes_of(OUTCOME)]
        .map(|outcomes| outcomes.unwrap_or_else(|error| panic!("{error}\n{toml}")));
    assert!(all.violated.is_empty(), "{:?}\n{toml}", all.violated);
    let lost = all.missing_in(&found)?;
    Some(format!(
        "{}, {advances} advances\n{toml}{lost}",
        server.name
    ))
}

fn assert_at_most_one_percent_lose_an_outcome(seeds: std::ops::Range<u64>) {
    let count = seeds.end - seeds.start;
    let mut losses = 0;
    for seed in seeds {
        let lost = lost_outcome(seed);
        losses += u64::from(lost.is_some());
        println!(
            "seed {seed}: {}",
            lost.as_deref().unwrap_or("nothing is lost")
        );
    }
    assert!(
        losses <= count / 100,
        "{losses} of {count} scenarios lose an outcome"
    );
}

#[test]
#[ignore = "long"]
fn a_few_random_scenarios_lose_no_outcome() {
    assert_at_most_one_percent_lose_an_outcome(0..6);
}

#[test]
#[ignore = "run by .ci/deep"]
fn many_random_scenarios_rarely_lose_an_outcome() {
    assert_at_most_one_percent_lose_an_outcome(0..sample_size(1_000).into());
}
