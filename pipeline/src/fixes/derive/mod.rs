//! Derives candidate fixes from the statements that are blamed for a violation: the *check*, a read
//! whose result went stale, and the *act*, the write that relied on that result.
//!
//! Searching again with a fix shows only that it works for the values and users of this one case.
//! Locking an unrelated row that both requests happen to share would pass too. A lock is therefore
//! derived only for a row that the check's `WHERE` condition identifies, and a unique index only if
//! it covers that whole condition. `dummy_write` has the corresponding rules for a write skew.

mod dummy_write;

use std::sync::Arc;

use rowlock_model::blame::{Blame, BlameKind};
use rowlock_model::cause::ChangeKind;
use rowlock_model::sql_text::{Statement, Verb, fold, is_named};
use rowlock_model::{Dialect, ErrorClass, Isolation, Outcome};
use rowlock_oracle::{SerialOutcomes, Table, compared_columns};
use rowlock_reports::blame::has_check;
use rowlock_reports::fixes::Change;
use rowlock_scenarios::Case;

use super::edit::{Action, Candidate, Edit, ParentRow};
use super::history::{History, Sent};
use super::index::{Evidence, unique_index};
use super::keys::{Keys, column_of};
use super::lookup::{Lookup, mentions};
use super::selection::assignments;
use super::statement::{
    is_row_query, locks_rows_of, missing_lock, quote, with_locked_subqueries, with_order,
};

/// A read (`check`), and the later statement of the same process that relies on its result (`act`).
/// A fix must protect the interval between them.
#[derive(Clone, Copy)]
struct Span<'a> {
    check: &'a Sent<'a>,
    act: &'a Sent<'a>,
    /// The table that the read has searched.
    table: &'a Table,
    /// How another process changed that table and so made the read stale, if that is known.
    interference: Option<ChangeKind>,
}

impl Span<'_> {
    /// Returns whether the read and the write are one statement, or are in one transaction.
    fn is_atomic(self) -> bool {
        let Span { check, act, .. } = self;
        check.event == act.event
            || (check.transaction.is_some() && check.transaction == act.transaction)
    }

    /// Returns whether another process has added a row that the read would have found.
    fn is_phantom(self) -> bool {
        self.interference == Some(ChangeKind::Insert)
    }

    /// Describes the row of `parent` whose `key` has the value that the read requires for `column`.
    fn parent_row(self, parent: &Table, key: &str, column: String) -> ParentRow {
        ParentRow {
            table: quote(&parent.name, &self.check.statement),
            key: quote(key, &self.check.statement),
            searched: Arc::clone(&self.table.name),
            column,
        }
    }

    /// Returns whether the rows that went stale are ones that the read has returned.
    fn has_stale_rows(self) -> bool {
        !self.is_phantom() && self.check.has_rows() && is_row_query(&self.check.statement)
    }
}

/// A function that derives one kind of fix for a read and the write that relies on it. It returns
/// the description of the fix and the edit that applies it, or `None` if this kind does not apply.
type Rule<'a> = fn(&Deriver<'a>, Span<'a>) -> Option<(Change, Edit)>;

pub(super) struct Deriver<'a> {
    pub(super) case: &'a Case,
    pub(super) history: &'a History<'a>,
    pub(super) serial: &'a SerialOutcomes,
    pub(super) keys: Keys,
    /// The paths and bodies of the requests.
    pub(super) input: &'a str,
    /// Whether the case contains all the code that a global setting, such as the isolation level,
    /// would affect. It is false in a scan, which races only two of the application's requests at a
    /// time, and for workers, whose real handlers are usually replaced for the check.
    pub(super) is_whole_program: bool,
}

impl<'a> Deriver<'a> {
    /// Returns the candidate fixes for the violation, the most suitable one first. Each later one
    /// is a fallback in case the earlier ones do not work. The dummy writes are an exception. They come
    /// last so that they cannot use up the budget of the trials before a level has been tried.
    pub(super) fn candidates(&self) -> Vec<Candidate> {
        // Ignore the blames that only say where a process was interrupted. They name no stale read,
        // so no lock can be derived from them.
        let blames = self.history.violation.blame.iter();
        let blames = Vec::from_iter(blames.filter(|blame| blame.is_cause()));
        let mut spans = Vec::from_iter(blames.iter().filter_map(|blame| self.span(blame)));
        let levels = self.levels(&spans);
        if blames.is_empty() {
            spans.extend(self.rejected_write());
        }
        let rivals = Vec::from_iter(blames.iter().filter_map(|blame| self.rival(blame)));
        // Each lock is tried first in both processes, because it blocks only processes that also
        // request it. It is then tried in the blamed process alone, because locking in both can
        // deadlock.
        let lock =
            |rule: Rule<'a>| [&rivals[..], &[]].map(|rivals| self.apply(rule, &spans, rivals));
        let index = spans.first().and_then(|span| self.index(*span));
        let mut all = Vec::new();
        let mut dummy_writes = Vec::new();
        if self.case.database == Dialect::Sqlite {
            all.push(index);
            all.extend(lock(Self::begin_immediate));
            all.extend(blames.is_empty().then(|| self.begin_all_immediate()));
        } else if blames.iter().any(|blame| blame.kind == BlameKind::Deadlock) {
            all.extend(lock(Self::order));
            all.extend(lock(Self::lock_exclusively));
            all.extend(lock(Self::lock_parent));
        } else {
            all.extend(lock(Self::lock));
            all.extend(lock(Self::lock_reread));
            all.extend(lock(Self::lock_subqueries));
            all.push(index);
            all.extend(lock(Self::lock_parent));
            all.extend(lock(Self::lock_first_query));
            all.extend(lock(Self::lock_range));
            dummy_writes = self.dummy_writes(&spans, &rivals);
        }
        let mut all = Vec::from_iter(all.into_iter().flatten().chain(levels));
        all.extend(dummy_writes.into_iter().flatten());
        all.dedup();
        all
    }

    /// Returns the table with this name, unless all its columns are excluded from the comparison of
    /// outcomes. Such a table typically holds web sessions or cache entries. Locking it would at
    /// best serialize the requests of a single user, which does not fix the race.
    fn table(&self, name: &str) -> Option<&'a Table> {
        let mut tables = self.serial.tables().iter();
        let table = tables.find(|table| *table.name == *name || is_named(&table.name, &fold(name)));
        table.filter(|table| !compared_columns(table, &self.case.ignore).is_empty())
    }

    fn span(&self, blame: &Blame) -> Option<Span<'a>> {
        let check = self
            .history
            .at(blame.check.event)
            .filter(|_| has_check(blame))?;
        let name = blame.check.table.clone();
        let name = name.or_else(|| Some(check.statement.table()?.name))?;
        Some(Span {
            check,
            act: self.history.act(blame)?,
            table: self.table(&name)?,
            interference: blame.interference.as_ref().map(|change| change.kind),
        })
    }

    /// Returns the other process's side of a race: its write that made the blamed read stale, and
    /// its last query of that table before the write. A lock may have to be added to that query
    /// too.
    ///
    /// Returns `None` if the other process sends the same query as the blamed one, because the fix
    /// then already applies to it.
    fn rival(&self, blame: &Blame) -> Option<Span<'a>> {
        let own = self.span(blame)?;
        let act = self.history.at(blame.interference.as_ref()?.step)?;
        let queries = Vec::from_iter(self.queries_before(act, own.table));
        let is_twin = |sent: &&Sent<'_>| own.check.site.matches(sent.site.step(), &sent.statement);
        if queries.iter().any(is_twin) {
            return None;
        }
        let check = queries.first()?;
        Some(Span { check, act, ..own })
    }

    /// Returns the first write that had a serialization failure or matched no row while another
    /// session also wrote its table, together with the last query of that table before it.
    ///
    /// This is the fallback for a violation without blamed statements. Those are missing if the
    /// code detected the conflict, for example with a version column, and then handled it wrongly.
    fn rejected_write(&self) -> Option<Span<'a>> {
        let history = self.history;
        history.statements.iter().find_map(|act| {
            let is_rejected = match act.outcome? {
                Outcome::Failed(error) => error.class == ErrorClass::Serialization,
                _ => !act.has_rows(),
            };
            let write = act.statement.writes().into_iter().find(|_| is_rejected)?;
            let table = self.table(&write.table.name)?;
            let check = self.queries_before(act, table).next()?;
            let interferes = |other: &Sent<'_>| {
                let writes = other.statement.writes();
                other.session != check.session && writes.iter().any(|w| w.table == write.table)
            };
            history.statements.iter().any(interferes).then_some(Span {
                check,
                act,
                table,
                interference: None,
            })
        })
    }

    /// Iterates over the queries of `table` that the process of `sent` ran before `sent`, the most
    /// recent first.
    fn queries_before(
        &self,
        sent: &'a Sent<'a>,
        table: &'a Table,
    ) -> impl Iterator<Item = &'a Sent<'a>> {
        self.history
            .before(sent)
            .filter(|other| other.statement.verb() == Verb::Select && other.reads(&table.name))
    }

    /// Builds a candidate fix with `rule`. The first of `spans` to which the rule applies
    /// determines the change. That change is then also made in every element of `spans` and
    /// `rivals` (the reads and writes of the other process) for which the rule derives the same
    /// change. A lock is a range lock if any of its edits can deadlock on a gap. Returns `None` if
    /// the rule applies to none of `spans`.
    fn apply(&self, rule: Rule<'a>, spans: &[Span<'a>], rivals: &[Span<'a>]) -> Option<Candidate> {
        let derive = |span: &Span<'a>| rule(self, *span);
        let mut own = spans.iter().filter_map(derive);
        let (change, first) = own.next()?;
        let others = own.chain(rivals.iter().filter_map(derive));
        let mut edits = vec![first];
        edits.extend(others.filter_map(|(other, edit)| (other == change).then_some(edit)));
        let change = match change {
            Change::Lock { clause } if edits.iter().any(|edit| edit.may_deadlock_on_gaps) => {
                Change::RangeLock { clause }
            }
            change => change,
        };
        Some(self.candidate(change, edits.into_iter()))
    }

    /// Creates a candidate from `change` and its edits. If several edits apply to the same
    /// statement, only the first is kept.
    fn candidate(&self, change: Change, all: impl Iterator<Item = Edit>) -> Candidate {
        let mut edits: Vec<Edit> = Vec::new();
        for edit in all {
            let is_known = |known: &Edit| {
                let sent = Statement::batch(&edit.site.sql, self.case.database).next();
                sent.is_some_and(|sent| known.site.matches(edit.site.step(), &sent))
            };
            if !edits.iter().any(is_known) {
                edits.push(edit);
            }
        }
        Candidate { change, edits }
    }

    /// Returns an edit that applies `action` to the statement `sent`, without adding a transaction.
    fn edit(&self, sent: &Sent<'a>, action: Action) -> Edit {
        let history = self.history;
        let mut sender = history.sender(sent);
        // The edit applies to every statement that differs from this one only in its values.
        // Collect the other source lines that send such statements, so that the report can list
        // them.
        let own = history.stack(sent);
        for other in history.alike(sent) {
            let frame = history
                .stack(other)
                .iter()
                .find(|frame| !own.contains(frame));
            let location = frame.map(|frame| history.location(frame));
            let is_new =
                |new: &String| !sender.locations.is_empty() && !sender.locations.contains(new);
            let location = location.filter(is_new);
            sender.locations.extend(location);
        }
        Edit {
            site: sent.site.clone(),
            sender,
            action,
            begins: false,
            encloses: false,
            may_deadlock_on_gaps: false,
            admits_new_rows: false,
            needs_read_committed: false,
        }
    }

    /// Returns an edit that makes the read of a span take a lock with `action`. If necessary, the
    /// edit also adds a transaction, so that the lock is held until the write that relies on the
    /// read. Returns `None` if a transaction is needed but there is no clear point at which it
    /// would end.
    fn edit_until_act(&self, Span { check, act, .. }: Span<'a>, action: Action) -> Option<Edit> {
        let history = self.history;
        let begins = history.alike(check).any(|sent| sent.transaction.is_none());
        let mut between = history
            .before(act)
            .take_while(|sent| sent.event > check.event);
        let encloses = between.any(|sent| {
            let is_repetition = begins && check.site.matches(sent.site.step(), &sent.statement);
            sent.session == check.session && (is_repetition || sent.statement.ends_transaction())
        });
        // An added transaction lasts until the process has finished its work. That point is unclear
        // in a loop, with cancellations, and in a single server, whose connections serve one
        // request after another.
        let has_clear_end =
            !check.is_in_loop && !check.process.is_single_server() && self.case.bounds.cancels == 0;
        let helper = history
            .helper(check, act)
            .filter(|_| action == Action::Lock);
        let mut edit = Edit {
            begins,
            encloses,
            ..self.edit(check, action)
        };
        edit.sender.helper = helper;
        (has_clear_end || !(begins || encloses)).then_some(edit)
    }

    fn lock_check(&self, span: Span<'a>) -> Option<(Change, Edit)> {
        let statement = &span.check.statement;
        let clause =
            missing_lock(statement).filter(|_| locks_rows_of(statement, &span.table.name))?;
        let edit = Edit {
            may_deadlock_on_gaps: self.may_deadlock_on_gaps(span),
            ..self.edit_until_act(span, Action::Lock)?
        };
        Some((Change::Lock { clause }, edit))
    }

    /// Returns whether locking the read of a span can make transactions on other values deadlock.
    ///
    /// At REPEATABLE READ and above, InnoDB also locks the gaps around the index entries that a
    /// query has searched, unless the query has found its row by a unique key. Two transactions
    /// can hold the same gap, and each then blocks the other's insert. That is possible if the lock
    /// is meant to keep out new rows, or if the process goes on to add an entry to an index of the
    /// table. An `UPDATE` of an indexed column adds one, just as an `INSERT` does.
    fn may_deadlock_on_gaps(&self, span: Span<'a>) -> bool {
        let history = self.history;
        let mut levels = history.alike(span.check).map(|sent| history.level(sent));
        let locks_gaps = self.case.database != Dialect::Postgres
            && levels.any(|level| level >= Isolation::RepeatableRead)
            && !self.has_found_by_key(span.check, span.table);
        if !locks_gaps {
            return false;
        }
        let adds_entry = history.following(span.check).iter().any(|statement| {
            assignments(statement, &[], &span.table.name).is_none_or(|columns| {
                let mut columns = columns.iter();
                columns.any(|set| self.keys.may_change_index(span.table, &set.column))
            })
        });
        adds_entry || !span.has_stale_rows()
    }

    /// Returns whether `query` has looked up a row of `table` by a unique key, and has found it.
    fn has_found_by_key(&self, query: &Sent<'_>, table: &Table) -> bool {
        let is_unique = Lookup::of(&query.statement, &table.name).is_some_and(|lookup| {
            let mut unique = self.keys.unique_keys(table);
            let is_given = |column: &String| lookup.value_of(column).is_some();
            lookup.is_exact && unique.any(|key| key.iter().all(is_given))
        });
        is_unique && query.has_rows()
    }

    fn lock(&self, span: Span<'a>) -> Option<(Change, Edit)> {
        span.has_stale_rows().then(|| self.lock_check(span))?
    }

    /// Adds `FOR UPDATE` to the subquery with which a statement picks the rows that it writes. When such
    /// a statement has waited for a row, PostgreSQL evaluates only its outer condition again (PostgreSQL
    /// manual, "Read Committed Isolation Level").
    fn lock_subqueries(&self, span: Span<'a>) -> Option<(Change, Edit)> {
        let statement = &span.check.statement;
        let table = &span.table.name;
        let applies = self.case.database == Dialect::Postgres
            && !span.is_phantom()
            && statement
                .writes()
                .iter()
                .any(|write| write.table.matches(table));
        with_locked_subqueries(statement, table).filter(|_| applies)?;
        let change = Change::SubqueryLock {
            table: table.to_string(),
        };
        Some((
            change,
            self.edit(span.check, Action::LockSubqueries(Arc::clone(table))),
        ))
    }

    /// Adds `FOR UPDATE` to the last query of the table before the write, if the process read the
    /// table again with another query after the blamed read.
    fn lock_reread(&self, span: Span<'a>) -> Option<(Change, Edit)> {
        let check = self.queries_before(span.act, span.table).next()?;
        let is_other = !span.check.site.matches(check.site.step(), &check.statement);
        (is_other && check.event > span.check.event).then(|| self.lock(Span { check, ..span }))?
    }

    /// Adds `FOR UPDATE` to an aggregate, or to a query that missed a row, on MySQL and MariaDB.
    /// Unlike PostgreSQL, InnoDB locks the rows that an aggregate reads. At REPEATABLE READ and
    /// above, it also locks the gaps that a query has searched, which blocks inserts (MySQL manual,
    /// "InnoDB Locking").
    ///
    /// If the code itself has chosen a lower level, the locks on the existing rows may still make the
    /// processes take turns. The lock is then tried too, and the fix states that limit.
    fn lock_range(&self, span: Span<'a>) -> Option<(Change, Edit)> {
        let is_enough = span.interference == Some(ChangeKind::Delete)
            || self.history.level(span.check) >= Isolation::RepeatableRead;
        let applies = self.case.database != Dialect::Postgres
            && (is_enough || span.check.process.isolation >= Isolation::RepeatableRead)
            && !span.has_stale_rows();
        let (change, mut edit) = applies.then(|| self.lock_check(span))??;
        edit.admits_new_rows = !is_enough;
        Some((change, edit))
    }

    /// Makes the read take an exclusive lock with `FOR UPDATE` if the later statement writes the
    /// same table. This avoids the deadlock in which two transactions hold a shared lock and both
    /// try to upgrade it.
    fn lock_exclusively(&self, span: Span<'a>) -> Option<(Change, Edit)> {
        let writes = span.act.statement.writes();
        let is_upgrade = writes
            .iter()
            .any(|write| write.table.matches(&span.table.name));
        is_upgrade.then(|| self.lock_check(span))?
    }

    /// Chooses a row whose lock would protect everything that the read of a span looks for. If the
    /// read selects by a unique key, this can be that row itself. Otherwise it is a parent row,
    /// such as the `team` row for `WHERE team_id = 7`.
    ///
    /// Returns the row's table, its key column, and the column of the read's condition that has the
    /// key's value.
    fn parent(&self, span: Span<'a>) -> Option<(&'a Table, &'a Arc<str>, String)> {
        let Span { check, table, .. } = span;
        let lookup = Lookup::of(&check.statement, &table.name)?;
        let is_fixed = |column: &&str| lookup.value_of(column).is_some();
        let own = self.keys.unique(table).find(is_fixed);
        let can_lock_rows = span.has_stale_rows() && missing_lock(&check.statement).is_some();
        let needs_own = !span.is_phantom() && !can_lock_rows;
        if let Some(column) = own.filter(|_| needs_own) {
            return Some((table, column_of(table, column)?, column.to_owned()));
        }
        let columns = lookup
            .terms
            .iter()
            .map(|term| &*term.column)
            .filter(is_fixed);
        let parents = Vec::from_iter(columns.filter_map(|column| {
            let (parent, key) = self.keys.parent(self.serial.tables(), table, column)?;
            Some((self.table(&parent.name)?, key, column.to_owned()))
        }));
        // Locking any of these parents would work. Prefer one that no other candidate refers to,
        // such as a team rather than its organization, because it blocks the fewest requests. Among
        // those, prefer the one that was read last, which is usually the object of the request
        // rather than its user.
        let rank = |parent: &Table| {
            let is_wider = parents
                .iter()
                .any(|(other, ..)| self.keys.refers(other, parent));
            let reads = |sent: &Sent<'_>| sent.reads(&parent.name);
            let age = self.history.before(check).position(reads);
            (is_wider, age.unwrap_or(usize::MAX))
        };
        parents
            .iter()
            .min_by_key(|(parent, ..)| rank(parent))
            .cloned()
    }

    /// Returns whether the process commits an `INSERT` or a `DELETE` in the span's table before it
    /// first sends the span's read. A lock that is taken at the read would then come too late to
    /// cover that write.
    fn changes_rows_before(&self, Span { check, table, .. }: Span<'a>) -> bool {
        let history = self.history;
        let mut checks = history.alike(check);
        let first = checks.find(|sent| sent.process.label == check.process.label);
        let first = first.unwrap_or(check);
        history.before(first).any(|sent| {
            let is_committed = sent.transaction.is_none() || sent.transaction != first.transaction;
            let changes_rows = sent.statement.writes().iter().any(|write| {
                write.table.matches(&table.name)
                    && matches!(write.verb, Verb::Insert | Verb::Delete)
            });
            is_committed && changes_rows
        })
    }

    fn lock_parent(&self, span: Span<'a>) -> Option<(Change, Edit)> {
        let (parent, key, column) = self.parent(span)?;
        // A lock on the parent protects the child rows only if they are inserted and deleted while
        // it is held. If the process commits such a write earlier, others can see it before the
        // rest of the work is done. That may be harmless with the rows of this case, but not in
        // general.
        if parent.name != span.table.name && self.changes_rows_before(span) {
            return None;
        }
        let action = Action::LockParent(span.parent_row(parent, key, column));
        let change = Change::ParentLock {
            table: parent.name.to_string(),
            key: key.to_string(),
        };
        let mut edit = self.edit_until_act(span, action)?;
        edit.needs_read_committed = self.case.database == Dialect::Postgres
            && (edit.begins || edit.encloses)
            && parent.name != span.table.name
            && self.history.level(span.check) < Isolation::RepeatableRead;
        Some((change, edit))
    }

    /// Adds `FOR UPDATE` to the first plain query of the read's transaction on MySQL and MariaDB,
    /// if that query fetches the [parent row](Self::parent).
    ///
    /// At REPEATABLE READ, the first plain query takes the snapshot that all later ones use (MySQL
    /// manual, "Consistent Nonlocking Reads"). A lock on the parent after that query comes too
    /// late, because the read still misses what the previous holder of the lock has committed.
    fn lock_first_query(&self, span: Span<'a>) -> Option<(Change, Edit)> {
        let check = span.check;
        if self.case.database == Dialect::Postgres || self.changes_rows_before(span) {
            return None;
        }
        let (parent, key, column) = self.parent(span)?;
        let transaction = self.history.transaction_at(check.session, check.event);
        let first = transaction.into_iter().find(|sent| {
            let statement = &sent.statement;
            statement.verb() == Verb::Select
                && statement.table_position().is_some()
                && statement.locking_clause().is_none()
        })?;
        let wanted = check.required_value(&span.table.name, &column)?;
        let is_parent = first.event < check.event && self.fetches_row(first, parent, key, &wanted);
        let earlier = Span {
            check: first,
            table: parent,
            ..span
        };
        is_parent.then(|| self.lock_check(earlier))?
    }

    /// Returns whether `query` has looked up a row of `table` by a unique key, and has found the
    /// row whose column `key` has the value `wanted`. A lookup by other columns does not count,
    /// because it would lock a range on InnoDB.
    fn fetches_row(&self, query: &Sent<'_>, table: &Table, key: &str, wanted: &str) -> bool {
        let Some(Outcome::Done(result)) = query.outcome else {
            return false;
        };
        let key = fold(key);
        let position = result.columns.iter().position(|c| fold(&c.name) == key);
        let returned = position.and_then(|at| result.rows.first()?.get(at));
        let required = query.required_value(&table.name, &key);
        let found = required.or(returned.map(ToString::to_string));
        self.has_found_by_key(query, table) && found.as_deref() == Some(wanted)
    }

    fn immediate(&self) -> Change {
        // Without a busy timeout, the second `BEGIN IMMEDIATE` fails at once instead of waiting.
        // None is added if a process has a connect script, which may set its own.
        let has_script = self.case.processes.iter().any(|p| p.connect.is_some());
        let connect = (!has_script).then(|| "PRAGMA busy_timeout = 5000".to_owned());
        Change::BeginImmediate { connect }
    }

    fn replace_begin(&self, sent: &Sent<'a>) -> Option<Edit> {
        let statement = &sent.statement;
        let is_deferred =
            statement.is(0, &["begin"]) && !statement.is(1, &["immediate", "exclusive"]);
        is_deferred.then(|| self.edit(sent, Action::BeginImmediate))
    }

    fn begin_immediate(&self, span: Span<'a>) -> Option<(Change, Edit)> {
        let edit = match span.check.transaction {
            None => self.edit_until_act(span, Action::BeginImmediate)?,
            Some(event) => self.replace_begin(self.history.at(event)?)?,
        };
        Some((self.immediate(), edit))
    }

    /// Replaces every deferred `BEGIN` with `BEGIN IMMEDIATE`, if some statement failed with
    /// "database is locked". This needs no blamed read, because SQLite has only one write lock for
    /// the whole database.
    fn begin_all_immediate(&self) -> Option<Candidate> {
        let all = &self.history.statements;
        let is_busy = |sent: &Sent<'_>| {
            matches!(sent.outcome, Some(Outcome::Failed(error))
                if matches!(error.class, ErrorClass::Contention | ErrorClass::Serialization))
        };
        let edits = all.iter().filter_map(|sent| self.replace_begin(sent));
        let candidate = self.candidate(self.immediate(), edits);
        (all.iter().any(is_busy) && !candidate.edits.is_empty()).then_some(candidate)
    }

    /// Adds `ORDER BY` on a unique key to a statement that deadlocks while it locks several rows,
    /// so that all processes lock the rows in the same order.
    fn order(
        &self,
        Span {
            check, act, table, ..
        }: Span<'a>,
    ) -> Option<(Change, Edit)> {
        let key = column_of(table, self.keys.unique(table).next()?)?;
        let column = quote(key, &act.statement);
        let is_target = act.statement.table()?.matches(&table.name);
        with_order(&act.statement, &column).filter(|_| is_target && check.event == act.event)?;
        let edit = self.edit(act, Action::Order(column.clone()));
        Some((Change::Order { column }, edit))
    }

    fn index(&self, span: Span<'a>) -> Option<Candidate> {
        let Span {
            check, act, table, ..
        } = span;
        let adds_row = act.statement.writes().iter().any(|write| {
            write.table.matches(&table.name) && matches!(write.verb, Verb::Insert | Verb::Update)
        });
        let has_index =
            matches!(act.outcome, Some(Outcome::Failed(e)) if e.class == ErrorClass::Unique);
        // An index helps only if the read found no row. The missed row need not have been inserted,
        // since an update can make an existing row match. A read with the table in a subquery, as
        // in `SELECT EXISTS (...)`, returns a row even if it finds none.
        let has_missed_row = span.is_phantom() || !check.has_rows();
        let is_nested = mentions(&check.statement, &table.name)
            .iter()
            .all(|at| check.statement.depth(*at) > 0);
        let has_found_none = has_missed_row && (is_nested || !check.has_rows());
        // The outcomes of running the processes one after another must be known. Only they can show
        // that the index rejects no row that the program means to store.
        if !adds_row || has_index || !has_found_none || !self.serial.are_known() {
            return None;
        }
        let columns = table.columns.iter().map(|name| fold(name));
        let reference = |column: String| {
            let (parent, _) = self.keys.parent(self.serial.tables(), table, &column)?;
            let reads = |sent: &Sent<'_>| sent.reads(&parent.name);
            Some((column, self.history.before(check).any(reads)))
        };
        let results = self
            .history
            .before(check)
            .filter_map(|sent| match sent.outcome? {
                Outcome::Done(result) => Some(result),
                _ => None,
            });
        let values = results
            .flat_map(|result| result.rows.iter())
            .flat_map(|row| row.iter());
        let lines = self
            .history
            .stack(check)
            .iter()
            .flat_map(|frame| &frame.excerpt);
        let lines = lines.map(|(_, line)| format!("{line}\n"));
        let script = check.site.step.as_ref().map(|_| check.site.sql.to_string());
        let evidence = Evidence {
            references: columns.filter_map(reference).collect(),
            results: values.map(ToString::to_string).collect(),
            input: self.input,
            source: lines.chain(script).collect(),
        };
        unique_index(&check.statement, check.args, table, &evidence).map(Candidate::of)
    }

    /// Returns the candidates that raise an isolation level. There are none unless a level can help,
    /// which requires among other things that each blamed read is in the same transaction as the
    /// write that relies on it.
    ///
    /// Each level is tried first where the blamed statements get theirs, and then everywhere, because
    /// PostgreSQL's SERIALIZABLE protects a transaction only from others at that level.
    fn levels(&self, spans: &[Span<'a>]) -> Vec<Candidate> {
        let applies = self.is_whole_program
            && self.case.database != Dialect::Sqlite
            && spans.iter().all(|span| span.is_atomic())
            && self.history.may_have_overlap(self.case)
            && !self.may_involve_schema_change(spans);
        if !applies {
            return Vec::new();
        }
        let history = self.history;
        let blamed = Vec::from_iter(spans.iter().map(|span| span.check));
        let uses_rows = |sent: &&Sent<'_>| {
            history.violation.level_at(sent.event).is_some()
                || sent.parts().any(|part| part.verb() != Verb::Other)
        };
        let mut all = blamed.clone();
        all.extend(history.all().filter(uses_rows));
        // The history has no statements of actors, nor of processes that have not started.
        let unseen = self.case.processes.iter().filter(|process| {
            let mut senders = all.iter().map(|sent| &sent.process.group);
            !senders.any(|group| *group == process.group)
        });
        let lowest_unseen = unseen.map(|process| process.isolation).min();
        let candidates = [Isolation::RepeatableRead, Isolation::Serializable].map(|level| {
            let changes_default = lowest_unseen.is_some_and(|lowest| lowest < level);
            [
                self.raise(&blamed, level, false),
                self.raise(&all, level, changes_default),
            ]
        });
        candidates.into_iter().flatten().flatten().collect()
    }

    /// Returns the candidate that makes `statements` run at `level` or above, or `None` if it would
    /// change nothing. With `changes_default`, it sets the default even if none of them uses that.
    fn raise(
        &self,
        statements: &[&Sent<'a>],
        level: Isolation,
        mut changes_default: bool,
    ) -> Option<Candidate> {
        let history = self.history;
        let mut edits = Vec::new();
        for sent in statements.iter().filter(|sent| history.level(sent) < level) {
            let Some(origin) = history.level_origin(sent) else {
                changes_default = true;
                continue;
            };
            let mut edit = self.edit(origin, Action::RaiseLevel(level));
            // The line is then that of a query, and has nothing to do with the level.
            if history.is_implicit(origin) {
                edit.sender.locations.clear();
            }
            edits.push(edit);
        }
        let change = Change::Isolation {
            level,
            changes_default,
        };
        (changes_default || !edits.is_empty()).then(|| self.candidate(change, edits.into_iter()))
    }

    /// Returns whether a schema change in the counterexample may be the cause of the violation.
    /// That is so if it runs between a blamed read and its write, or if no statements are blamed.
    ///
    /// Isolation levels do not apply to the schema, so a higher level could then remove the
    /// violation only by accident.
    fn may_involve_schema_change(&self, spans: &[Span<'_>]) -> bool {
        let statements = self.history.statements.iter();
        let mut changes = statements.filter(|sent| sent.parts().any(|part| part.changes_schema()));
        changes.any(|change| {
            let is_around =
                |span: &Span<'_>| (span.check.event..=span.act.event).contains(&change.event);
            spans.is_empty() || spans.iter().any(is_around)
        })
    }
}
