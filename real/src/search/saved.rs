//! Writes the order of a counterexample as text, so that a later check can repeat it.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use rowlock_model::fault::FaultKind;
use rowlock_model::schedule::Loss;
use rowlock_program::sqlite::StopLevel;
use rowlock_scenarios::Case;

use super::run::{Move, Order};
use crate::proxy::execution::Policy;

const LEVELS: [StopLevel; 4] = [
    StopLevel::None,
    StopLevel::Transactions,
    StopLevel::WriteLocks,
    StopLevel::AllLocks,
];

/// The scheduling decisions of a run on a real database, with the settings that determine where a
/// decision is needed. In its text, the first line has the settings. Each further line is a move, such
/// as `1 release 0`, in which process 1 sends the request of its first connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SavedMoves {
    stop_level: StopLevel,
    may_start_late: bool,
    schedules_parses: bool,
    order: Order,
}

impl SavedMoves {
    pub(super) fn new(order: &Order, policy: &Policy) -> SavedMoves {
        SavedMoves {
            stop_level: policy.stop_rules.level,
            may_start_late: policy.stop_rules.may_start_late,
            schedules_parses: !policy.unscheduled.parses,
            order: order.clone(),
        }
    }

    /// Returns the kind of each fault among the moves.
    pub fn faults(&self) -> Vec<FaultKind> {
        Vec::from_iter(self.order.iter().filter_map(|(_, chosen)| chosen.fault()))
    }

    /// Returns the length of the delays among the moves, if there are any.
    pub fn delay(&self) -> Option<Duration> {
        self.order.iter().find_map(|(_, chosen)| match chosen {
            Move::Delay(length) => Some(*length),
            _ => None,
        })
    }

    /// Applies the settings to `policy`, and returns the moves up to the first one of a process that
    /// `case` does not have.
    pub(super) fn restore(&self, policy: &mut Policy, case: &Case) -> Order {
        policy.stop_rules.level = self.stop_level;
        policy.stop_rules.may_start_late = self.may_start_late;
        policy.unscheduled.parses = !self.schedules_parses;
        let moves = self.order.iter().copied();
        moves
            .take_while(|(process, _)| *process < case.processes.len())
            .collect()
    }
}

impl fmt::Display for SavedMoves {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "stops={} late-starts={} parses={}",
            self.stop_level as usize, self.may_start_late, self.schedules_parses
        )?;
        for (process, chosen) in &self.order {
            write!(f, "\n{process} ")?;
            match chosen {
                Move::Release(at) => write!(f, "release {at}"),
                Move::Proceed(_, at) => write!(f, "proceed {at}"),
                Move::Disconnect(at) => write!(f, "disconnect {at}"),
                Move::Local(_) => write!(f, "local"),
                Move::Receive(_, at) => write!(f, "receive {at}"),
                Move::Lose(at, loss) => write!(f, "lose {at} {loss}"),
                Move::Crash(_) => write!(f, "crash"),
                Move::CrashBeforeReply(at) => write!(f, "crash-before-reply {at}"),
                Move::Delay(length) => write!(f, "delay {} ms", length.as_millis()),
            }?;
        }
        Ok(())
    }
}

fn read_move(line: &str) -> Option<(usize, Move)> {
    let (process, rest) = line.split_once(' ')?;
    let process = process.parse().ok()?;
    let chosen = match Vec::from_iter(rest.split(' '))[..] {
        ["release", at] => Move::Release(at.parse().ok()?),
        ["proceed", at] => Move::Proceed(process, at.parse().ok()?),
        ["disconnect", at] => Move::Disconnect(at.parse().ok()?),
        ["local"] => Move::Local(process),
        ["receive", at] => Move::Receive(process, at.parse().ok()?),
        ["lose", at, name] => {
            let mut losses = [Loss::NotArrived, Loss::ReplyLost, Loss::StillRunning].into_iter();
            Move::Lose(
                at.parse().ok()?,
                losses.find(|loss| loss.to_string() == name)?,
            )
        }
        ["crash"] => Move::Crash(process),
        ["crash-before-reply", at] => Move::CrashBeforeReply(at.parse().ok()?),
        ["delay", length, "ms"] => Move::Delay(Duration::from_millis(length.parse().ok()?)),
        _ => return None,
    };
    Some((process, chosen))
}

fn read(text: &str) -> Option<SavedMoves> {
    let mut lines = text.lines();
    let settings = Vec::from_iter(lines.next()?.split([' ', '=']));
    let ["stops", level, "late-starts", late, "parses", parses] = settings[..] else {
        return None;
    };
    Some(SavedMoves {
        stop_level: *LEVELS.get(level.parse::<usize>().ok()?)?,
        may_start_late: late.parse().ok()?,
        schedules_parses: parses.parse().ok()?,
        order: lines.map(read_move).collect::<Option<_>>()?,
    })
}

impl FromStr for SavedMoves {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<SavedMoves, &'static str> {
        read(text).ok_or("a setting or a move is invalid")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_move_is_read_back_as_it_was_written() {
        let moves = [
            Move::Release(2),
            Move::Proceed(1, 2),
            Move::Disconnect(2),
            Move::Local(1),
            Move::Receive(1, 2),
            Move::Lose(2, Loss::ReplyLost),
            Move::Crash(1),
            Move::CrashBeforeReply(2),
            Move::Delay(Duration::from_secs(3)),
        ];
        for stop_level in LEVELS {
            let saved = SavedMoves {
                stop_level,
                may_start_late: false,
                schedules_parses: true,
                order: moves.map(|chosen| (1, chosen)).to_vec(),
            };
            assert_eq!(saved.to_string().parse(), Ok(saved));
        }
        assert_eq!(read_move("1 release"), None);
    }
}
