//! Makes a second request with other values, for the races that an exact copy cannot show.
//!
//! For example, if one person accepts an invitation twice, only one member is added, but two
//! different people might both get in. Likewise, a second key with the same name is rejected as a
//! duplicate, and so never exceeds a quota.
//!
//! A *rival* simulates such a second user. It is the same HTTP request, but the proxy replaces some
//! of its strings, such as an email address, on their way to and from the database ([`Swap`]). That
//! needs no knowledge of logins, signatures or the formats of bodies.

use std::collections::HashSet;

use rowlock_model::{Row, Value};
use rowlock_oracle::{KnownTurn, TurnPosition, compared_columns};
use rowlock_real::proxy::Swap;
use rowlock_real::search::ProbedTurn;
use rowlock_reports::scan::Opponent;

use super::{Prober, has_crashed, limit, race_key};
use crate::scan::plan::values::{self, Known, has_string};
use crate::scan::race::racer::Probed;
use crate::scan::request::spec::{ProbeSpec, RaceSpec};
use crate::scan::rows::changes::TableChange;
use crate::scan::rows::generated::keep_secret;

/// Returns the races of a request against its *rival*, which is a copy with other values, as from a
/// second user. If the two compete for the same rows, one race starts from the test's database. If
/// only requests with different values can reach a limit such as a quota, another race starts just
/// before that limit.
///
/// `twice` is the result of sending the request and an exact copy one after another. `has_limit` is
/// whether exact copies already reach a limit.
pub(super) fn races(
    prober: &mut Prober<'_, '_>,
    probe: &ProbeSpec,
    twice: &Probed,
    has_limit: bool,
) -> Vec<RaceSpec> {
    let Some(spec) = with_rival(probe, twice, &prober.changes(twice, 0)) else {
        return Vec::new();
    };
    let both = prober.probe(&spec, &[0, 1]);
    let second_crashes = |probed: &Probed| has_crashed(&probed.turns[1], false);
    let Some(both) = both.filter(|both| !second_crashes(both) || second_crashes(twice)) else {
        return Vec::new();
    };
    let [first, copy, rival] = [(&both, 0), (twice, 1), (&both, 1)];
    let [first, copy, rival] = [first, copy, rival].map(|(run, turn)| prober.changes(run, turn));
    let is_refused = prober.is_refused(&both.turns[0], &both.turns[1]);
    // If the rival changes as many rows as an exact copy does, the races against that copy have
    // usually covered its work.
    let does_more = written_rows(&rival) != written_rows(&copy);
    let is_contested = is_refused
        || rows_of_both(&first, &rival).any(|row| does_more || has_substitute(row, &spec.swap));
    let mut specs = Vec::new();
    let key = race_key("rival", &spec, &both.turns[1]);
    if is_contested
        && !prober.is_reserved(key)
        && (!is_refused || is_refused_by_rows(prober, &spec, &both))
        && is_like_original(prober, &spec, twice, &both)
        && prober.reserve(key)
    {
        specs.push(spec.clone());
    }
    if does_more && !is_refused && !has_limit {
        specs.extend(limit::find(prober, &spec, &both));
    }
    for spec in &mut specs {
        // From the same rows, the rival must have the status and the writes of the original.
        let alone = spec.known_turns.first().map(|original| KnownTurn {
            process: 1,
            position: TurnPosition::First,
            ..original.clone()
        });
        spec.known_turns.extend(alone);
    }
    specs
}

/// Returns the race of a request against a copy with other values. Returns `None` if the request
/// stores no value that can be replaced. `changes` are the changes that the request has made to the
/// database.
fn with_rival(probe: &ProbeSpec, twice: &Probed, changes: &[TableChange]) -> Option<RaceSpec> {
    let state = &probe.spec.state;
    let known = Known::new(&twice.initial, &state.schema, state.database);
    let (swap, replacements) = values::choose(&probe.values, changes, &known);
    replacements
        .iter()
        .for_each(|each| keep_secret(&each.value, &each.substitute));
    let mut spec = RaceSpec {
        swap,
        ..probe.spec.clone()
    };
    spec.race.basis.opponent = Opponent::Rival(replacements);
    (!spec.swap.is_empty()).then_some(spec)
}

/// The second request in `both`, a copy with other values, was rejected after the original. Returns
/// whether the original's changes to the tables that are not ignored are enough to cause that. If
/// they are not, the original has only used up something in the login session that both share, such
/// as a completed form. A real second user would have a separate session, so there is no race to
/// try.
fn is_refused_by_rows(prober: &mut Prober<'_, '_>, spec: &RaceSpec, both: &Probed) -> bool {
    let original = &both.turns[0];
    let mut tables = both.initial.iter().zip(&original.tables);
    if !tables.any(|(old, new)| old != new && compared_columns(new, &prober.ignore).is_empty()) {
        return true;
    }
    let Some(script) = limit::first_changes(prober, spec, both) else {
        return false;
    };
    let later = spec.with_state(spec.state.with_changes(&script));
    let probed = prober.probe(&later, &[1]);
    probed.is_some_and(|probed| prober.is_refused(original, &probed.turns[0]))
}

/// Returns whether a request and its copy with other values behave the same if they run in the
/// opposite order. They do not if a substituted value is invalid, either for the database or for
/// the application when it reads the value back from the copy's row. `twice` is the run with an
/// exact copy, and `both` is the run with the original first.
fn is_like_original(
    prober: &mut Prober<'_, '_>,
    spec: &RaceSpec,
    twice: &Probed,
    both: &Probed,
) -> bool {
    let Some(reversed) = prober.probe(spec, &[1, 0]) else {
        return false;
    };
    let [original, alone] = [twice, &reversed].map(|run| prober.changes(run, 0));
    let mut stored = alone.iter().flat_map(TableChange::new_rows);
    let statuses = |run: &Probed| Vec::from_iter(run.turns.iter().map(ProbedTurn::status));
    statuses(&reversed) == statuses(both)
        && written_rows(&alone) == written_rows(&original)
        && stored.any(|row| has_substitute(row, &spec.swap))
}

fn has_substitute(row: &[Value], swap: &Swap) -> bool {
    let is_substitute = |text: &str| swap.has_substitute_in(text);
    row.iter().any(|cell| has_string(cell, &is_substitute))
}

/// Returns the numbers of the inserted, the deleted and the updated rows of each table.
fn written_rows(changes: &[TableChange]) -> Vec<(&str, [usize; 3])> {
    let counts = |rows: &TableChange| [rows.inserted.len(), rows.deleted.len(), rows.updated.len()];
    Vec::from_iter(changes.iter().map(|rows| (&*rows.table, counts(rows))))
}

/// Returns the rows that the `second` request has updated or deleted after the `first` has written
/// them, each in its last version.
fn rows_of_both<'a>(
    first: &'a [TableChange],
    second: &'a [TableChange],
) -> impl Iterator<Item = &'a Row> {
    let written = first.iter();
    let written = written.flat_map(|change| change.new_rows().map(|row| (&change.table, row)));
    let written = HashSet::<_>::from_iter(written);
    let changed = second.iter().flat_map(|change| {
        let updated = change.updated.iter().map(|[old, new]| (old, new));
        let deleted = change.deleted.iter().map(|old| (old, old));
        updated.chain(deleted).map(|rows| (&change.table, rows))
    });
    changed.filter_map(move |(table, (old, new))| written.contains(&(table, old)).then_some(new))
}
