//! Numbers the seeds of a check, so that the simulator and a real server use the same ones.

use rowlock_model::client_action::ClientAction;

/// The number of seeds of each program.
pub const PER_PROGRAM: u64 = 150;

/// The number of seeds of each check. The supervisor has as many distinct process IDs.
const PER_CHECK: u64 = 40_000;

/// Returns the seed with this number, for the program at `position` among the groups of processes
/// of a check. An instance has the seed with its own number, counted from 1, unless it
/// [chooses](choice) another.
pub fn nth(check_seed: u64, position: usize, number: u64) -> u64 {
    let first = check_seed.wrapping_mul(PER_CHECK);
    first.wrapping_add(position as u64 * PER_PROGRAM + number)
}

/// Returns the seed that takes the place of `seed` in a check whose own seed is greater by `distance`.
pub fn in_later_check(seed: u64, distance: u64) -> u64 {
    seed.wrapping_add(distance.wrapping_mul(PER_CHECK))
}

/// Returns the action by which an instance chooses a seed.
pub fn choice(seed: u64) -> ClientAction {
    ClientAction::Choose(format!("seed {seed}").into())
}

/// Returns the seed that an action chooses, if it is a [`choice`].
pub fn chosen(action: &ClientAction) -> Option<u64> {
    match action {
        ClientAction::Choose(option) => option.strip_prefix("seed ")?.parse().ok(),
        _ => None,
    }
}
