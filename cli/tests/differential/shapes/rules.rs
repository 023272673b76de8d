//! Statements that grow from `rules.txt`, which explains its notation, and simpler ones for each.

use std::collections::BTreeMap;

use crate::grammar::Numbers;

/// From this depth on a rule takes its simplest form.
const DEPTH: usize = 9;

/// The forms of each rule that one product has.
pub(super) struct Rules(BTreeMap<&'static str, Vec<&'static str>>);

/// A form whose holes are filled.
#[derive(Clone)]
pub(super) struct Shape {
    pub(super) rule: &'static str,
    form: &'static str,
    /// Decides on `@` and `<one|other>`.
    seed: u64,
    parts: Vec<Shape>,
}

/// The aliases that a part of a statement may name.
#[derive(Clone, Default)]
struct Sight {
    level: usize,
    own: Vec<String>,
    around: Vec<String>,
}

impl Rules {
    /// The rules for the product with this letter.
    pub(super) fn of(product: char) -> Rules {
        let mut rules = BTreeMap::<_, Vec<_>>::new();
        let mut name = "";
        for line in include_str!("rules.txt")
            .lines()
            .filter(|line| !line.starts_with('#'))
        {
            let Some(form) = line.strip_prefix("    ") else {
                name = line;
                continue;
            };
            let form = match form.strip_prefix('[').and_then(|f| f.split_once("] ")) {
                Some((products, _)) if !products.contains(product) => continue,
                Some((_, form)) => form,
                None => form,
            };
            let weighed = form.split_once("* ");
            let weighed = weighed.and_then(|(times, form)| Some((times.parse().ok()?, form)));
            let (times, form) = weighed.unwrap_or((1, form));
            rules.entry(name).or_default().extend(vec![form; times]);
        }
        Rules(rules)
    }

    /// A random shape of a rule.
    pub(super) fn grow(&self, rule: &'static str, depth: usize, numbers: &mut Numbers) -> Shape {
        let forms = &self.0[rule];
        let form = match depth < DEPTH {
            true => numbers.pick(forms),
            false => forms[0],
        };
        let seed = numbers.next(usize::MAX) as u64;
        let parts = form.split('{').skip(1).map(|hole| {
            let hole = hole.trim_start_matches(['>', '!']);
            let end = hole.find([' ', '}']).expect("a hole ends");
            self.grow(&hole[..end], depth + 1, numbers)
        });
        Shape {
            rule,
            form,
            seed,
            parts: parts.collect(),
        }
    }

    /// Shapes in which one part has given way to a simplest one, or to a part of its own.
    pub(super) fn simpler(&self, shape: &Shape, numbers: &mut Numbers) -> Vec<Shape> {
        let mut found: Vec<_> = (0..3)
            .map(|_| self.grow(shape.rule, DEPTH, numbers))
            .collect();
        let mut below: Vec<_> = shape.parts.iter().collect();
        while let Some(part) = below.pop() {
            found.extend((part.rule == shape.rule).then(|| part.clone()));
            below.extend(&part.parts);
        }
        found.retain(|other| other.size() < shape.size());
        for (at, part) in shape.parts.iter().enumerate() {
            for simpler in self.simpler(part, numbers) {
                let mut other = shape.clone();
                other.parts[at] = simpler;
                found.push(other);
            }
        }
        found
    }
}

impl Shape {
    /// Of how many forms it is made.
    pub(super) fn size(&self) -> usize {
        1 + self.parts.iter().map(Shape::size).sum::<usize>()
    }

    /// Its SQL.
    pub(super) fn text(&self) -> String {
        let text = self.text_in(&Sight::default());
        text.split_whitespace().collect::<Vec<_>>().join(" ")
    }

    fn text_in(&self, sight: &Sight) -> String {
        let mut numbers = Numbers::new(self.seed);
        let mut parts = self.parts.iter();
        let mut text = String::new();
        let mut rest = self.form;
        while let Some(at) = rest.find(['{', '<', '@']) {
            let sign = &rest[at..=at];
            text += &rest[..at];
            rest = &rest[at + 1..];
            let inside;
            match sign {
                "@" => text += sight.alias(&mut numbers),
                "{" => {
                    (inside, rest) = rest.split_once('}').expect("a hole ends");
                    let part = parts.next().expect("every hole is filled");
                    text += &part.text_in(&sight.in_hole(inside));
                }
                _ if rest.is_empty() || rest.starts_with([' ', '=', '>']) => text += sign,
                _ => {
                    (inside, rest) = rest.split_once('>').expect("a choice ends");
                    text += numbers.pick(&inside.split('|').collect::<Vec<_>>());
                }
            }
        }
        (text + rest).replace('$', &sight.prefix())
    }
}

impl Sight {
    /// What makes the aliases of this query differ from those around it.
    fn prefix(&self) -> String {
        "i".repeat(self.level)
    }

    fn alias(&self, numbers: &mut Numbers) -> &str {
        let is_own = (numbers.next(3) > 0 && !self.own.is_empty()) || self.around.is_empty();
        let aliases = if is_own { &self.own } else { &self.around };
        &aliases[numbers.next(aliases.len())]
    }

    fn in_hole(&self, hole: &str) -> Sight {
        let mut sight = self.clone();
        if let Some((_, aliases)) = hole.split_once(' ') {
            let named = |alias| format!("{}{alias}", self.prefix());
            sight.own = aliases.chars().map(named).collect();
        }
        if hole.starts_with(['>', '!']) {
            sight.level += 1;
            sight.around.append(&mut sight.own);
        }
        if hole.starts_with('!') {
            sight.around.clear();
        }
        sight
    }
}
