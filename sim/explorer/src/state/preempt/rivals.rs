//! Recognizes a preemption after which all other sessions can only wait.
//!
//! Suppose that the next step of each rival then blocks, in every order, and that those steps commute with the rest of
//! the statement up to its last point. The rivals block in the same way after any later point, so a schedule with such a
//! point is equivalent to one with the earlier point. Otherwise, each row that a statement locks would add a state that
//! repeats all later rows.

use rowlock_engine::database::{Footprint, Progress, ServerEvent};
use rowlock_model::preemption::PauseAt;

use super::bisect::last_point;
use super::{GlobalState, ServerStep};

/// The greatest number of rivals whose orders are all tried.
const RIVALS_MAX: usize = 4;

impl GlobalState {
    /// Returns whether preempting `step` at `point` stands for all its later points. Nothing but the `rivals` may be enabled.
    pub(super) fn stands_for_later_points(
        &mut self,
        step: &ServerStep,
        point: u16,
        rivals: &[&ServerStep],
    ) -> bool {
        let budget = &self.state.budget;
        // Once a rival has blocked, the clock may end its wait, or its notification may wake another process.
        let may_enable_more = self.config.has_programs
            || self.config.has_notifications
            || budget.clock > 0
            || self.has_timed_out();
        let may_interleave = rivals.len() > 1 && budget.preemptions > 1;
        if may_enable_more || may_interleave || rivals.len() > RIVALS_MAX {
            return false;
        }
        let mark = self.db.mark();
        let (session, _) = step.run(&mut self.db, Some(PauseAt::Nth(point)));
        let own = ServerEvent::Continue(session);
        let rest = ServerStep::Event(session, own);
        let mut segment = |point| self.dry_run(&rest, Some(PauseAt::Nth(point)));
        let stands = segment(1).is_preempted && {
            let last = last_point(1, PauseAt::TABLE_LOCKS_AFTER, |it| segment(it).is_preempted);
            let segment = segment(last);
            !segment.is_visible && self.only_wait(rivals, own, &segment.footprint)
        };
        self.db.undo_to(mark);
        stands
    }

    /// Returns whether the `rivals` block in every order, until the event `own` is all that can happen. Their steps must
    /// commute with `segment`.
    fn only_wait(&mut self, rivals: &[&ServerStep], own: ServerEvent, segment: &Footprint) -> bool {
        let mut events = Vec::new();
        self.db.pending(&mut events);
        if events != [own] || self.db.next_timeout().is_some() {
            return false;
        }
        (0..rivals.len()).all(|at| {
            let mark = self.db.mark();
            self.db.begin_footprint();
            let (_, progress) = rivals[at].run(&mut self.db, None);
            let commutes = !self.db.footprint().conflicts(segment);
            self.db.end_footprint();
            let others = [&rivals[..at], &rivals[at + 1..]].concat();
            let waits =
                progress == Progress::Blocked && commutes && self.only_wait(&others, own, segment);
            self.db.undo_to(mark);
            waits
        })
    }
}
