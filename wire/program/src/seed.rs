//! Derives the random seed of each program instance from the seed of the whole check, so that runs
//! on the simulator and on a real server use the same seeds.

use rowlock_model::client_action::ClientAction;

/// The number of consecutive random seeds that are reserved for each program of a check.
pub const PER_PROGRAM: u64 = 150;

/// The number of consecutive random seeds that are reserved for each check. It equals the number of
/// ranges of virtual process IDs that the supervisor derives from seeds, so all seeds of a check
/// give different process IDs.
const PER_CHECK: u64 = 40_000;

/// Returns the random seed with this `number` among those that are reserved for one program of a
/// check. `position` is the index of that program among the programs of the check, where identical
/// processes count as one.
///
/// By default, the first instance of the program uses number 1, the second number 2, and so on. A
/// run can give an instance another seed with [`choice`].
pub fn nth(check_seed: u64, position: usize, number: u64) -> u64 {
    let first = check_seed.wrapping_mul(PER_CHECK);
    first.wrapping_add(position as u64 * PER_PROGRAM + number)
}

/// Returns the seed that the same program instance would get if the seed of the whole check were
/// greater by `distance`. This gives a repeated run other random numbers.
pub fn in_later_check(seed: u64, distance: u64) -> u64 {
    seed.wrapping_add(distance.wrapping_mul(PER_CHECK))
}

/// Returns the step of a schedule that makes a program instance use `seed` for its random numbers.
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
