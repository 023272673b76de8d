//! Compares what a failure and a success do with one row of a job.
//!
//! Only a *new* value can record a failure, which is one that the column has not had before and does not get from a
//! success. Giving a column its earlier value again, as in `owner = NULL`, only releases the job. Even a new value
//! is no record if the job still looks like a running one, as it does with `state = 'running'` and a `last_error`.

use super::trace::{Column, FollowedRow, Role};
use super::values::Form;
use crate::time::SETTLING;

/// What one row says about a failed job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    /// The row shows the failure.
    Recorded,
    /// The row has changed as it does after a success.
    Acknowledged,
    /// The row still waits for the change that a success makes, or has been deleted although a success keeps it.
    Lost,
    /// A success leaves the row alone, and the failure has added nothing to it.
    Untouched,
    /// A correct queue and a faulty one could both have left this row.
    Unclear,
}

/// A column after the failure, with what a success does to it.
struct Compared<'a> {
    column: &'a Column,
    /// The value after a success, or `None` if that deletes the row.
    goal: Option<&'a Form>,
    /// Whether a success changes the column or deletes the row.
    is_due: bool,
}

impl Compared<'_> {
    /// Returns whether only the failure gives the column its value.
    fn is_news(&self) -> bool {
        self.column.is_new && self.goal != Some(&self.column.last)
    }

    /// Returns whether the column still has the value of the claim, which does not survive a success.
    fn is_held(&self) -> bool {
        self.is_left() && self.is_due
    }

    /// Returns whether the column still has the value of the claim.
    fn is_left(&self) -> bool {
        self.column.is_claimed && self.column.is_kept
    }

    fn is_released(&self) -> bool {
        let column = self.column;
        column.is_claimed && !column.is_new && column.last != column.at_handler
    }

    /// Returns whether the claim's value is still there, although a success replaces it with a third one.
    fn awaits_final_state(&self) -> bool {
        let is_final = |goal: &Form| ![&Form::Blank, &self.column.first].contains(&goal);
        self.is_held()
            && self
                .goal
                .is_some_and(|goal| is_final(goal) && !goal.is_time())
    }

    /// Returns whether the claim has put a state in place of another. An owner or a time does not count, because
    /// many queues leave those in a finished job.
    fn is_state(&self) -> bool {
        let values = (&self.column.first, &self.column.at_handler);
        matches!(values, (Form::Words(first), Form::Words(held)) if first != held)
    }

    fn has_running_state(&self) -> bool {
        self.is_held() && self.is_state()
    }

    /// Returns whether the column still has a number that the claim has set. That may be the state of a running job, or
    /// may only count its attempts or name its owner.
    fn may_have_running_state(&self) -> bool {
        self.is_held() && self.column.at_handler.is_number()
    }

    /// Returns whether the value has grown by one, as both a counter and a numbered state can.
    fn is_incremented(&self) -> bool {
        let values = (&self.column.at_handler, &self.column.last);
        matches!(values, (Form::Number(old), Form::Number(new)) if old.checked_add(1) == Some(*new))
    }

    /// Returns whether one word has replaced another, as in `failed = true`.
    fn is_switched(&self) -> bool {
        let values = (&self.column.at_handler, &self.column.last);
        matches!(values, (Form::Words(old), Form::Words(new)) if old.len() == 1 && new.len() == 1)
    }

    /// Returns whether other words have replaced those of the claim. They may be a final state, or only a message.
    fn is_reworded(&self) -> bool {
        let values = (&self.column.at_handler, &self.column.last);
        self.column.is_claimed && matches!(values, (Form::Words(_), Form::Words(_)))
    }

    /// Returns whether the column sets the job aside with a time that no run reaches.
    fn is_postponed(&self) -> bool {
        let Column {
            at_handler, last, ..
        } = self.column;
        *last == Form::DistantTime || (*last == Form::LargeNumber && at_handler.is_time())
    }

    /// Returns whether the new value outweighs a running state in another column. A number or a message does not.
    fn is_final_state(&self) -> bool {
        self.is_switched()
            || self.is_postponed()
            || (self.column.is_claimed && self.column.last == Form::Blank)
    }

    /// Returns whether the new value does more than fill an empty column, raise a counter or replace a message.
    fn is_transition(&self) -> bool {
        let column = self.column;
        let may_be_message = self.is_reworded() && !self.is_switched() && !self.is_state();
        (self.is_due && self.goal.is_some())
            || self.is_postponed()
            || ((column.is_claimed || column.at_handler != Form::Blank)
                && !self.is_incremented()
                && !may_be_message)
    }
}

/// The columns of a row.
struct Comparison<'a>(Vec<Compared<'a>>);

impl<'a> Comparison<'a> {
    fn new(row: &'a FollowedRow, success: Option<&'a FollowedRow>) -> Comparison<'a> {
        // If both rows are pruned in the end, their last values matter.
        let is_deleted = success.is_some_and(|success| {
            success.is_deleted && !(row.is_deleted && success.columns.iter().any(|it| it.is_new))
        });
        let compare = |(at, column): (usize, &'a Column)| {
            let other = success.and_then(|success| success.columns.get(at));
            Compared {
                column,
                goal: (!is_deleted).then(|| other.map_or(&column.at_handler, |it| &it.last)),
                is_due: is_deleted || other.is_some_and(|it| it.last != it.at_handler),
            }
        };
        Comparison(row.columns.iter().enumerate().map(compare).collect())
    }

    fn any(&self, test: impl Fn(&Compared<'a>) -> bool) -> bool {
        self.0.iter().any(test)
    }

    fn any_news(&self, test: impl Fn(&Compared<'a>) -> bool) -> bool {
        self.any(|it| it.is_news() && test(it))
    }

    /// Returns the fate of a row in which the failure has left a value of its own.
    fn weigh_news(&self) -> Fate {
        let may_have_ended = self.any_news(|it| {
            it.is_final_state() || it.is_reworded() || it.column.last == Form::LargeNumber
        });
        let lost = if may_have_ended {
            Fate::Unclear
        } else {
            Fate::Lost
        };
        if self.any(Compared::awaits_final_state) {
            return lost;
        }
        if self.any(Compared::has_running_state) {
            // That column is the state, so even a single new word in another column of the claim may be only a message.
            let has_ended =
                self.any_news(|it| it.is_final_state() && (it.is_state() || !it.is_reworded()));
            return if has_ended { Fate::Recorded } else { lost };
        }
        // A success may leave the claim in place, and end the job in another column. The failure must then do so too.
        let is_open = self.any(Compared::is_left)
            && !self.any(|it| it.is_left() && it.column.is_lease)
            && self.any(|it| it.is_due)
            && !self.any(|it| it.is_due && it.column.is_new);
        let is_held = self.any(Compared::is_held);
        // Once a lease has expired, only the new value can keep the job from being claimed again.
        let is_free = !(is_held || is_open)
            || self.any(|it| it.is_released() || (it.is_held() && it.column.is_lease));
        if is_free || self.any_news(Compared::is_transition) {
            let may_be_running =
                self.any(Compared::may_have_running_state) && !self.any(Compared::is_state);
            if self.any_news(Compared::is_final_state) || !may_be_running {
                Fate::Recorded
            } else {
                Fate::Unclear
            }
        } else if !is_held
            || self.any_news(Compared::is_incremented)
            || self.any(|it| it.is_held() && it.column.at_handler.is_time())
        {
            Fate::Unclear
        } else {
            lost
        }
    }

    /// Returns the fate of a remaining row in which the failure has at most done a part of what a success does.
    fn weigh_omissions(&self) -> Fate {
        let is_omitted = |it: &Compared<'_>| it.is_due && it.goal != Some(&it.column.last);
        if !self.any(|it| it.is_due) {
            Fate::Untouched
        } else if !self.any(is_omitted) {
            Fate::Acknowledged
        } else if self.any(|it| it.awaits_final_state() || it.has_running_state()) {
            Fate::Lost
        } else if self.any(|it| it.column.is_new) {
            if self.any(|it| {
                is_omitted(it)
                    && matches!(it.column.at_handler, Form::Words(_))
                    && !it.column.is_claimed
            }) {
                // The job has ended, and a flag such as `succeeded` has stayed false.
                Fate::Recorded
            } else if self.any(|it| it.column.is_new && it.column.is_claimed) {
                // The job has the final state of a success, and only lacks its result.
                Fate::Acknowledged
            } else {
                Fate::Unclear
            }
        } else if self.any(Compared::is_released)
            && self.any(|it| it.is_held() && it.column.last.is_number())
        {
            // The number may count the attempts, which are used up, or may be the state of a running job.
            Fate::Unclear
        } else {
            Fate::Lost
        }
    }
}

impl Fate {
    /// Compares a `row` after a failure with the same row after a `success`, which is absent if that run has never
    /// changed it. The changes after the success are known for `watched_micros`.
    pub(super) fn of(
        row: &FollowedRow,
        success: Option<&FollowedRow>,
        watched_micros: i64,
    ) -> Fate {
        let comparison = Comparison::new(row, success);
        let has_news = comparison.any(Compared::is_news);
        let is_telling = comparison.any_news(|it| !it.column.last.is_number());
        match row.role {
            // A worker may count its errors in its own row, or delete that row when it exits.
            Role::Referenced if is_telling => Fate::Recorded,
            Role::Referenced if has_news => Fate::Unclear,
            Role::Borrowed if is_telling => Fate::Unclear,
            Role::Referenced | Role::Borrowed => Fate::Untouched,
            _ if has_news => comparison.weigh_news(),
            _ if !row.is_deleted => comparison.weigh_omissions(),
            _ if comparison.any(|it| it.column.is_new) => Fate::Acknowledged,
            _ => {
                match success.and_then(|it| it.last_change.map(|micros| (it.is_deleted, micros))) {
                    Some((true, ..=SETTLING)) => Fate::Acknowledged,
                    Some((true, _)) if comparison.any(|it| it.column.is_lease) => {
                        Fate::Acknowledged
                    }
                    // A late deletion may acknowledge the job, or may prune one that its claim has finished.
                    Some((true, _)) => Fate::Unclear,
                    None if row.last_change > Some(watched_micros) => Fate::Unclear,
                    _ => Fate::Lost,
                }
            }
        }
    }
}
