//! Generates random statements from the grammar in `rules.txt`, which documents its own notation,
//! and shrinks them.

use std::collections::BTreeMap;

use crate::differential::rng::Rng;

/// At this depth and below, a rule always expands to its simplest production.
const MAX_DEPTH: usize = 9;

/// The productions of each grammar rule for one database product.
pub(super) struct Rules(BTreeMap<&'static str, Vec<&'static str>>);

/// A derivation tree: a production with all its placeholders expanded.
#[derive(Clone)]
pub(super) struct Shape {
    pub(super) rule: &'static str,
    production: &'static str,
    /// Seeds the choices for `@` and `<one|other>`.
    seed: u64,
    parts: Vec<Shape>,
}

/// The table aliases that are visible to a part of a statement.
#[derive(Clone, Default)]
struct Scope {
    level: usize,
    local: Vec<String>,
    outer: Vec<String>,
}

impl Rules {
    /// Loads the rules for the product identified by this letter.
    pub(super) fn for_product(product: char) -> Rules {
        let mut rules = BTreeMap::<_, Vec<_>>::new();
        let mut name = "";
        for line in include_str!("rules.txt")
            .lines()
            .filter(|line| !line.starts_with('#'))
        {
            let Some(production) = line.strip_prefix("    ") else {
                name = line;
                continue;
            };
            let production = match production
                .strip_prefix('[')
                .and_then(|f| f.split_once("] "))
            {
                Some((products, _)) if !products.contains(product) => continue,
                Some((_, production)) => production,
                None => production,
            };
            let weighed = production.split_once("* ");
            let weighed =
                weighed.and_then(|(times, production)| Some((times.parse().ok()?, production)));
            let (times, production) = weighed.unwrap_or((1, production));
            rules
                .entry(name)
                .or_default()
                .extend(vec![production; times]);
        }
        Rules(rules)
    }

    /// Generates a random derivation of `rule`.
    pub(super) fn generate(&self, rule: &'static str, depth: usize, rng: &mut Rng) -> Shape {
        let productions = &self.0[rule];
        let production = if depth < MAX_DEPTH {
            rng.pick(productions)
        } else {
            productions[0]
        };
        let seed = rng.seed();
        let parts = production.split('{').skip(1).map(|placeholder| {
            let placeholder = placeholder.trim_start_matches(['>', '!']);
            let end = placeholder
                .find([' ', '}'])
                .expect("unterminated placeholder");
            self.generate(&placeholder[..end], depth + 1, rng)
        });
        Shape {
            rule,
            production,
            seed,
            parts: parts.collect(),
        }
    }

    /// Returns smaller candidates, in each of which one subtree is replaced by a minimal one or by
    /// one of its descendants.
    pub(super) fn shrink(&self, shape: &Shape, rng: &mut Rng) -> Vec<Shape> {
        let mut found: Vec<_> = (0..3)
            .map(|_| self.generate(shape.rule, MAX_DEPTH, rng))
            .collect();
        let mut below: Vec<_> = shape.parts.iter().collect();
        while let Some(part) = below.pop() {
            found.extend((part.rule == shape.rule).then(|| part.clone()));
            below.extend(&part.parts);
        }
        found.retain(|other| other.size() < shape.size());
        for (at, part) in shape.parts.iter().enumerate() {
            for simpler in self.shrink(part, rng) {
                let mut other = shape.clone();
                other.parts[at] = simpler;
                found.push(other);
            }
        }
        found
    }
}

impl Shape {
    /// Returns the number of productions in the tree.
    pub(super) fn size(&self) -> usize {
        1 + self.parts.iter().map(Shape::size).sum::<usize>()
    }

    /// Returns the SQL text.
    pub(super) fn text(&self) -> String {
        let text = self.text_in(&Scope::default());
        text.split_whitespace().collect::<Vec<_>>().join(" ")
    }

    fn text_in(&self, scope: &Scope) -> String {
        let mut rng = Rng::new(self.seed);
        let mut parts = self.parts.iter();
        let mut text = String::new();
        let mut rest = self.production;
        while let Some(at) = rest.find(['{', '<', '@']) {
            let sign = &rest[at..=at];
            text += &rest[..at];
            rest = &rest[at + 1..];
            let inside;
            match sign {
                "@" => text += scope.alias(&mut rng),
                "{" => {
                    (inside, rest) = rest.split_once('}').expect("unterminated placeholder");
                    let part = parts.next().expect("every placeholder has a subtree");
                    text += &part.text_in(&scope.for_placeholder(inside));
                }
                _ if rest.is_empty() || rest.starts_with([' ', '=', '>']) => text += sign,
                _ => {
                    (inside, rest) = rest.split_once('>').expect("unterminated choice");
                    text += rng.pick(&inside.split('|').collect::<Vec<_>>());
                }
            }
        }
        (text + rest).replace('$', &scope.prefix())
    }
}

impl Scope {
    /// Returns the prefix that distinguishes the aliases of this query from those of enclosing
    /// queries.
    fn prefix(&self) -> String {
        "i".repeat(self.level)
    }

    fn alias(&self, rng: &mut Rng) -> &str {
        let is_own = (rng.below(3) > 0 && !self.local.is_empty()) || self.outer.is_empty();
        let aliases = if is_own { &self.local } else { &self.outer };
        &aliases[rng.below(aliases.len())]
    }

    fn for_placeholder(&self, placeholder: &str) -> Scope {
        let mut scope = self.clone();
        if let Some((_, aliases)) = placeholder.split_once(' ') {
            let named = |alias| format!("{}{alias}", self.prefix());
            scope.local = aliases.chars().map(named).collect();
        }
        if placeholder.starts_with(['>', '!']) {
            scope.level += 1;
            scope.outer.append(&mut scope.local);
        }
        if placeholder.starts_with('!') {
            scope.outer.clear();
        }
        scope
    }
}
