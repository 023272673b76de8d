//! Compares the output of a spec run with its expected output.

/// The first line at which two outputs differ.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// The line number within the permutation's output, starting at 1.
    pub line: usize,
    /// The expected line, or `None` at the end of the output.
    pub expected: Option<String>,
    /// The actual line, or `None` at the end of the output.
    pub actual: Option<String>,
}

impl Difference {
    /// Returns the first difference between two texts, if any.
    pub fn first(expected: &str, actual: &str) -> Option<Difference> {
        if expected == actual {
            return None;
        }
        let mut a = expected.split('\n');
        let mut b = actual.split('\n');
        let mut line = 0;
        loop {
            line += 1;
            let expected = a.next();
            let actual = b.next();
            if expected != actual || expected.is_none() {
                return Some(Difference {
                    line,
                    expected: expected.map(str::to_owned),
                    actual: actual.map(str::to_owned),
                });
            }
        }
    }
}

/// Splits a spec's output into its header and the output of each permutation.
pub fn split_permutations(output: &str) -> (&str, Vec<&str>) {
    let start = "\nstarting permutation:";
    let mut starts: Vec<usize> = output.match_indices(start).map(|(at, _)| at).collect();
    let head = &output[..starts.first().copied().unwrap_or(output.len())];
    starts.push(output.len());
    let parts = starts.windows(2).map(|ends| &output[ends[0]..ends[1]]);
    (head, parts.collect())
}

/// The accepted outputs of a spec: the primary one and its alternatives.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expected {
    /// The complete text of each accepted output.
    pub outputs: Vec<String>,
}

impl Expected {
    /// Compares runs, each given with its permutation number starting at 1, with the alternative
    /// that matches best. Returns the first difference per run, or `None` where it matches. All
    /// runs are compared with the same alternative.
    pub fn compare(&self, head: &str, runs: &[(usize, &str)]) -> Vec<Option<Difference>> {
        let against = |output: &String| -> Vec<Option<Difference>> {
            let (expected_head, parts) = split_permutations(output);
            let differs = Difference::first(expected_head, head);
            let compare = |(number, actual): &(usize, &str)| {
                let expected = parts.get(number - 1).copied().unwrap_or("");
                differs
                    .clone()
                    .or_else(|| Difference::first(expected, actual))
            };
            runs.iter().map(compare).collect()
        };
        let count = |found: &Vec<Option<Difference>>| found.iter().filter(|d| d.is_some()).count();
        // Choose the first alternative with the fewest differences.
        let best = self.outputs.iter().map(against).min_by_key(count);
        best.unwrap_or_default()
    }
}
