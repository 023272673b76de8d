//! Creates the cases for the unit tests of the search.

use rowlock_scenarios::{Case, Scenario, Source};

/// Returns a case with groups of these sizes, named `a`, `b` and so on. Each process is an HTTP
/// server with one request.
pub(crate) fn case_of(sizes: &[usize]) -> Case {
    let mut text = r#"
        title = "A race"
        databases = ["postgres"]
        guarantees = ["no race", "no leak"]
    "#
    .to_owned();
    for (name, size) in ('a'..).zip(sizes) {
        text += &format!(
            r#"
            [[process]]
            name = "{name}"
            count = {size}
            command = ["server"]
            request = [{{ method = "POST", path = "/{name}" }}]
            "#
        );
    }
    let scenario = Scenario::parse(Source::new("race.toml", text));
    scenario
        .unwrap_or_else(|error| panic!("{error}"))
        .cases
        .remove(0)
}
