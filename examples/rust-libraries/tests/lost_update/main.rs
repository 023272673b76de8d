//! A lost update and its fix, with each of three libraries.
//!
//! Two clients each deposit 10 into one account. A deposit reads the balance and writes the sum, so one
//! is lost if both read before either writes. The fix locks the row when it is read.

mod with_diesel;
mod with_sea_orm;
mod with_tokio_postgres;

use rowlock::{Explorer, Location};

/// Returns a check of the account, to which the test adds its clients.
fn account() -> Explorer {
    rowlock::postgres()
        .setup("CREATE TABLE account (id integer PRIMARY KEY, balance integer NOT NULL)")
        .setup("INSERT INTO account VALUES (1, 0)")
        .at_end(
            "both deposits are kept",
            "SELECT balance FROM account WHERE balance <> 20",
        )
}

/// Asserts that a deposit is lost, that the report names the lines that end in the comments `check` and
/// `act`, and that it gives this advice.
#[track_caller]
fn assert_lost_update(explorer: Explorer, advice: &str) {
    let explorer = explorer.options(["--fixes=always"]);
    let outcome = explorer.assert_violated("both deposits are kept");
    assert!(source_of(&outcome.check).ends_with("// check"));
    assert!(source_of(&outcome.act).ends_with("// act"));
    assert!(outcome.to_string().contains(advice));
}

fn source_of(location: &Option<Location>) -> String {
    let location = location.as_ref().expect("the report has no source line");
    let source = std::fs::read_to_string(&location.file).unwrap();
    let line = source.lines().nth(location.line as usize - 1);
    line.unwrap().to_owned()
}
