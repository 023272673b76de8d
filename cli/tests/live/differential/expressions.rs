//! Differential test of random expressions. Compares types, values and error codes.

use libtest_mimic::Failed;
use rowlock_model::Dialect;

use super::Server;
use super::grammar::{self, Tree};
use super::pair::{Outcome, Pair};
use super::report::{Difference, Report};
use super::rng::Rng;

/// Returns the innermost subexpression of `tree` whose results differ.
fn reduce(pair: &mut Pair, tree: &Tree, query: &str) -> Result<Option<Difference>, Failed> {
    for part in &tree.parts {
        if let Outcome::Different(found) = pair.compare(&query.replace("{e}", &part.text()))? {
            return Ok(Some(reduce(pair, part, query)?.unwrap_or(found)));
        }
    }
    Ok(None)
}

/// Stops the clock of a MySQL or MariaDB session at the simulator's time. Converting a `TIME` to a
/// `DATETIME` uses the current date, so the results would otherwise change every day.
fn synchronize_clocks(pair: &mut Pair) -> Result<(), Failed> {
    let now = pair.simulated.execute("SELECT UNIX_TIMESTAMP()")??;
    let set = format!("SET timestamp = {}", now.rows[0][0]);
    pair.real.execute(&set)??;
    Ok(())
}

/// Compares `count` expressions.
pub(super) fn compare(server: Server, seed: u64, count: u64) -> Result<Report, Failed> {
    let grammar = match server.dialect() {
        Dialect::MySql => &grammar::MYSQL,
        Dialect::MariaDb => &grammar::MARIADB,
        Dialect::Sqlite => &grammar::SQLITE,
        Dialect::Postgres => &grammar::POSTGRES,
    };
    let mut pair = server.pair(grammar.setup)?;
    if matches!(server.dialect(), Dialect::MySql | Dialect::MariaDb) {
        synchronize_clocks(&mut pair)?;
    }
    let mut rng = Rng::new(seed);
    let mut report = Report::default();
    for _ in 0..count {
        let tree = grammar.expression(&mut rng);
        let query = rng.pick(grammar.queries);
        let sql = query.replace("{e}", &tree.text());
        match pair.compare(&sql)? {
            Outcome::Equal => report.equal += 1,
            Outcome::Unsupported => report.unsupported.push(sql),
            Outcome::Different(mut difference) => {
                difference.reduced = reduce(&mut pair, &tree, query)?.map(Box::new);
                report.differences.push(difference);
            }
        }
    }
    Ok(report)
}
