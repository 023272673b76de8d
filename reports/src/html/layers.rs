//! Stores markup that several steps have in common only once.

use std::fmt;

use maud::{Markup, PreEscaped, html};

/// The steps at which an element is shown.
#[derive(Clone, Debug, Default)]
pub(super) struct Steps(Vec<(usize, usize)>);

impl Steps {
    /// Adds a step that is later than all the others.
    fn push(&mut self, step: usize) {
        match self.0.last_mut() {
            Some((_, end)) if *end + 1 == step => *end = step,
            _ => self.0.push((step, step)),
        }
    }

    pub(super) fn contains(&self, step: usize) -> bool {
        self.0
            .iter()
            .any(|&(start, end)| (start..=end).contains(&step))
    }
}

impl FromIterator<usize> for Steps {
    fn from_iter<I: IntoIterator<Item = usize>>(ascending: I) -> Steps {
        let mut steps = Steps::default();
        ascending.into_iter().for_each(|step| steps.push(step));
        steps
    }
}

/// Formats the steps as `player.js` reads them, such as `0-3 7`.
impl fmt::Display for Steps {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, &(start, end)) in self.0.iter().enumerate() {
            write!(f, "{}{start}", if at > 0 { " " } else { "" })?;
            if end > start {
                write!(f, "-{end}")?;
            }
        }
        Ok(())
    }
}

/// The HTML fragments of a panel for all steps of a run. A fragment that several steps share is
/// stored once, with the steps at which it is shown. The fragments are ordered so that showing only
/// those of one step gives that step's content in its original order.
pub(super) struct Layers {
    fragments: Vec<(String, Steps)>,
    last_step: usize,
}

impl Layers {
    /// Merges the fragments of the steps from 0 to `last_step`.
    pub(super) fn new(last_step: usize, mut at: impl FnMut(usize) -> Vec<Markup>) -> Layers {
        let mut fragments: Vec<(String, Steps)> = Vec::new();
        for step in 0..=last_step {
            let mut next = 0;
            for PreEscaped(text) in at(step) {
                match fragments[next..]
                    .iter()
                    .position(|(known, _)| *known == text)
                {
                    Some(offset) => next += offset,
                    None => fragments.insert(next, (text, Steps::default())),
                }
                fragments[next].1.push(step);
                next += 1;
            }
        }
        Layers {
            fragments,
            last_step,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.fragments.is_empty()
    }

    /// Renders each fragment as a block.
    pub(super) fn blocks(&self) -> Markup {
        html! {
            @for (text, steps) in &self.fragments {
                div data-at=(steps) hidden[!steps.contains(self.last_step)] { (PreEscaped(text)) }
            }
        }
    }

    /// Renders each fragment as a group of table rows.
    pub(super) fn rows(&self) -> Markup {
        html! {
            @for (text, steps) in &self.fragments {
                tbody data-at=(steps) hidden[!steps.contains(self.last_step)] { (PreEscaped(text)) }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_step_shows_its_own_fragments_in_order() {
        let steps = ["abc", "abc", "cba", "", "aab", "abc"];
        let fragments = |step: usize| steps[step].chars().map(|c| html! { (c) }).collect();
        let layers = Layers::new(steps.len() - 1, fragments);
        for (step, expected) in steps.into_iter().enumerate() {
            let shown = layers.fragments.iter().filter(|(_, at)| at.contains(step));
            let shown: String = shown.map(|(text, _)| text.as_str()).collect();
            assert_eq!(shown, expected);
        }
        assert_eq!(layers.fragments[0].1.to_string(), "0-1 4-5");
    }
}
