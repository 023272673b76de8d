//! The run in which a program could not be followed any further, such as one with an endless retry.

use std::collections::BTreeSet;

use rowlock_model::schedule::Event;
use rowlock_model::verdict::Violation;

use super::{Listing, MAX_LINES, MIN_LINES, step_count};
use crate::frame::Frame;
use crate::layout::{firsts_and_lasts, pluralize};
use crate::style::paint;
use crate::terminal::RenderOptions;

/// Returns the indexes of the last `count` steps that are worth showing, beginning with the last. Of the
/// steps that are equal, as the rounds of a loop are, only the first and the last are.
fn telling_steps<T>(steps: &[T], count: usize, is_equal: impl Fn(&T, &T) -> bool) -> Vec<usize> {
    firsts_and_lasts(steps, is_equal).take(count).collect()
}

/// Renders the end of a [stopped run](rowlock_model::verdict::Exploration::stopped_run), or in verbose mode
/// all of its steps. The result ends with a newline.
pub(crate) fn render(run: &Violation, options: &RenderOptions) -> String {
    let events = &run.schedule.events;
    let is_equal = |a: &Event, b: &Event| {
        (&a.actor, &a.statement, &a.outcome) == (&b.actor, &b.statement, &b.outcome)
            || (a.is_hidden() && b.is_hidden())
    };
    let (shown, room) = if options.verbose {
        (Vec::from_iter((0..events.len()).rev()), usize::MAX)
    } else {
        (telling_steps(events, MIN_LINES, is_equal), MAX_LINES)
    };
    let frames = Frame::from_violation(run);
    let listing = Listing::new(run, &frames, BTreeSet::from_iter(shown.clone()), options);
    let mut lines = vec![paint(options.palette.strong, &run.detail), String::new()];
    lines.extend(listing.lines(&shown, room));
    if listing.shown.len() < step_count(events) {
        let steps = pluralize(step_count(events) as u64, "step");
        let footer = format!("  earlier and repeated steps are left out; -v shows all {steps}");
        lines.extend([String::new(), paint(options.palette.dim, &footer)]);
    }
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loop_is_shown_by_its_first_and_its_last_round() {
        let steps = [
            "begin", "read", "commit", "miss", "read", "miss", "read", "miss",
        ];
        assert_eq!(telling_steps(&steps, 9, PartialEq::eq), [7, 6, 3, 2, 1, 0]);
        assert_eq!(telling_steps(&steps, 3, PartialEq::eq), [7, 6, 3]);
    }
}
