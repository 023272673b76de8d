//! The points inside a statement at which other sessions can run.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::table_lock::TableLockMode;

/// The kind of action before which a running statement can be preempted, that is, paused so that
/// other sessions can run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum PointKind {
    /// The first read under a snapshot that was just taken.
    Read,
    /// Locking a row or an index position.
    Row,
    /// Inserting a row.
    Insert,
    /// Updating or deleting a row that is already locked, if that needs further locks (InnoDB only).
    Change,
    /// Calling a function that other sessions can observe, such as `nextval`.
    Call,
    /// The next statement of a trigger, a function or a script.
    Statement,
    /// The commit of a statement that runs outside a transaction block, or of a transaction whose
    /// deferred checks have run.
    Commit,
    /// Adding the entry of a stored row to a unique index or an exclusion constraint.
    IndexEntry,
    /// Searching for rows that conflict with an entry that was just added to an exclusion
    /// constraint (PostgreSQL only).
    ExclusionCheck,
    /// Locking a table, or upgrading its lock, after the same step has taken another table lock. The
    /// waits of a concurrent [index build](LockStage::IndexBuild) count as such a lock.
    TableLock,
    /// Requesting the exclusive lock on the database file after having read it, while changing the
    /// journal mode (SQLite only).
    JournalSwitch,
}

/// A point inside a statement at which it can be paused so that other sessions can run. In
/// schedules, its `Display` form comes after the words `pauses before`.
///
/// | Kind | Text |
/// | --- | --- |
/// | `Read` | `its first read` |
/// | `Row` | `job (0,2)` in PostgreSQL, `job.PRIMARY (2)` in InnoDB |
/// | `Insert` | `inserting into job` |
/// | `Change` | `changing job` |
/// | `Call` | `calling nextval` |
/// | `Statement` | `its next statement` |
/// | `Commit` | `its commit` |
/// | `IndexEntry` | `its entry in job_pkey` |
/// | `ExclusionCheck` | `checking booking_during_excl` |
/// | `TableLock` | `locking team after person`, `building an index on team` |
/// | `JournalSwitch` | `switching the journal` |
///
/// If one step passes equal points, the later ones have a suffix: `inserting into job #2`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PreemptionPoint {
    /// The action that comes next.
    pub kind: PointKind,
    /// The row, table, index or function that the next action uses. It is empty if the kind of
    /// action has no object, and for a table lock, which `locks` describes instead.
    pub object: Arc<str>,
    /// The locks between which a [`PointKind::TableLock`] point lies. `None` for the other kinds.
    pub locks: Option<Arc<AdjacentLocks>>,
    /// How many times the current step has reached a point with the same kind and object, including
    /// this time. It is 2 before the second insert into a table, for example.
    pub occurrence: u16,
}

const READ: &str = "its first read";
const INSERT: &str = "inserting into ";
const CHANGE: &str = "changing ";
const CALL: &str = "calling ";
const STATEMENT: &str = "its next statement";
const COMMIT: &str = "its commit";
const INDEX_ENTRY: &str = "its entry in ";
const EXCLUSION_CHECK: &str = "checking ";
const TABLE_LOCK: &str = "locking ";
const AFTER: &str = " after ";
const AGAIN: &str = " again";
const INDEX_BUILD: &str = "building an index on ";
const JOURNAL_SWITCH: &str = "switching the journal";

/// Distinguishes the successive lock requests that one statement makes on the same table. Each
/// variant shows how a schedule writes it for a table named `team`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum LockStage {
    /// Any request other than those below: `team`.
    Initial,
    /// A request for this mode on a table that the session has locked before (PostgreSQL only):
    /// `team (ShareLock)`.
    Upgrade(TableLockMode),
    /// The exclusive lock with which MySQL's `ALTER TABLE` finishes, after it has built the table in
    /// place or copied it: `team again`.
    AfterBuild,
    /// The waits for other transactions that PostgreSQL's `CREATE INDEX CONCURRENTLY` makes while it
    /// holds its table. They always follow the initial lock on that table.
    IndexBuild,
}

/// A request for a table lock. In its `Display` form, a name with a space or a double quote is quoted
/// as in SQL.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RequestedLock {
    /// The name of the table.
    pub table: Arc<str>,
    /// Whether this is the initial lock on the table, or a later request such as an upgrade.
    pub stage: LockStage,
}

impl RequestedLock {
    /// Parses the `Display` form.
    fn parse(text: &str) -> RequestedLock {
        let upgrade = || {
            let (name, mode) = text.strip_suffix(')')?.rsplit_once(" (")?;
            let mode = TableLockMode::from_pg_locks(mode)?;
            Some((name, LockStage::Upgrade(mode)))
        };
        let (name, stage) = match text.strip_suffix(AGAIN) {
            Some(name) => (name, LockStage::AfterBuild),
            None => upgrade().unwrap_or((text, LockStage::Initial)),
        };
        let table = match name.strip_prefix('"').and_then(|s| s.strip_suffix('"')) {
            Some(quoted) => quoted.replace("\"\"", "\"").into(),
            None => name.into(),
        };
        RequestedLock { table, stage }
    }
}

impl fmt::Display for RequestedLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.table.contains([' ', '"']) {
            write!(f, "\"{}\"", self.table.replace('"', "\"\""))?;
        } else {
            f.write_str(&self.table)?;
        }
        match self.stage {
            LockStage::Initial | LockStage::IndexBuild => Ok(()),
            LockStage::Upgrade(mode) => write!(f, " ({})", mode.name()),
            LockStage::AfterBuild => f.write_str(AGAIN),
        }
    }
}

/// The two locks of a [`PointKind::TableLock`] point, which may be on the same table.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct AdjacentLocks {
    /// The lock that the statement has taken last.
    pub previous: RequestedLock,
    /// The lock that it requests next.
    pub next: RequestedLock,
}

impl AdjacentLocks {
    /// Parses a text such as `locking team after person`.
    fn parse(text: &str) -> Option<AdjacentLocks> {
        if let Some(table) = text.strip_prefix(INDEX_BUILD) {
            let previous = RequestedLock::parse(table);
            let next = RequestedLock {
                table: Arc::clone(&previous.table),
                stage: LockStage::IndexBuild,
            };
            return Some(AdjacentLocks { previous, next });
        }
        let text = text.strip_prefix(TABLE_LOCK)?;
        let is_unquoted = |at: &usize| text[..*at].matches('"').count().is_multiple_of(2);
        let mut separators = text.match_indices(AFTER).map(|(at, _)| at);
        let at = separators.find(is_unquoted)?;
        Some(AdjacentLocks {
            previous: RequestedLock::parse(&text[at + AFTER.len()..]),
            next: RequestedLock::parse(&text[..at]),
        })
    }
}

impl fmt::Display for AdjacentLocks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.next.stage {
            LockStage::IndexBuild => write!(f, "{INDEX_BUILD}{}", self.next),
            _ => write!(f, "{TABLE_LOCK}{}{AFTER}{}", self.next, self.previous),
        }
    }
}

impl PreemptionPoint {
    /// Parses the `Display` form. Returns `None` if `text` names no point inside a statement.
    fn parse(text: &str) -> Option<PreemptionPoint> {
        let numbered = text.rsplit_once(" #");
        let numbered = numbered.and_then(|(text, n)| Some((text, n.parse().ok()?)));
        let (text, occurrence) = numbered.unwrap_or((text, 1));
        let locks = AdjacentLocks::parse(text).map(Arc::new);
        let (kind, object) = match text {
            READ => (PointKind::Read, ""),
            STATEMENT => (PointKind::Statement, ""),
            COMMIT => (PointKind::Commit, ""),
            JOURNAL_SWITCH => (PointKind::JournalSwitch, ""),
            _ if locks.is_some() => (PointKind::TableLock, ""),
            _ if text.ends_with(')') => (PointKind::Row, text),
            _ => [
                (PointKind::Insert, INSERT),
                (PointKind::Change, CHANGE),
                (PointKind::Call, CALL),
                (PointKind::IndexEntry, INDEX_ENTRY),
                (PointKind::ExclusionCheck, EXCLUSION_CHECK),
            ]
            .into_iter()
            .find_map(|(kind, prefix)| Some((kind, text.strip_prefix(prefix)?)))?,
        };
        Some(PreemptionPoint {
            kind,
            object: object.into(),
            locks,
            occurrence,
        })
    }
}

impl fmt::Display for PreemptionPoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let prefix = match self.kind {
            PointKind::Read => READ,
            PointKind::Row | PointKind::TableLock => "",
            PointKind::Insert => INSERT,
            PointKind::Change => CHANGE,
            PointKind::Call => CALL,
            PointKind::Statement => STATEMENT,
            PointKind::Commit => COMMIT,
            PointKind::IndexEntry => INDEX_ENTRY,
            PointKind::ExclusionCheck => EXCLUSION_CHECK,
            PointKind::JournalSwitch => JOURNAL_SWITCH,
        };
        write!(f, "{prefix}{}", self.object)?;
        if let Some(locks) = &self.locks {
            write!(f, "{locks}")?;
        }
        match self.occurrence {
            1 => Ok(()),
            n => write!(f, " #{n}"),
        }
    }
}

/// The point at which a session is paused. In schedules, its `Display` form comes after the words
/// `pauses before`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum PausePoint {
    /// Its statement was preempted at this point.
    Preemption(PreemptionPoint),
    /// It waits for the pooler to choose a server connection.
    Pooler,
}

const POOLER: &str = "a server connection";

impl fmt::Display for PausePoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PausePoint::Preemption(point) => write!(f, "{point}"),
            PausePoint::Pooler => f.write_str(POOLER),
        }
    }
}

impl FromStr for PausePoint {
    type Err = String;

    fn from_str(text: &str) -> Result<PausePoint, String> {
        if text == POOLER {
            return Ok(PausePoint::Pooler);
        }
        let point = PreemptionPoint::parse(text).map(PausePoint::Preemption);
        point.ok_or_else(|| {
            format!(
                "a statement cannot pause before `{text}`; expected a point such as `job (0,2)`, \
                 `{INSERT}job` or `{COMMIT}`"
            )
        })
    }
}

/// Selects the preemption point at which a step pauses. A step that does not reach it runs until
/// its statement finishes or blocks.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum PauseAt {
    /// The point with this number, counted from 1. A point is not counted if the step has done
    /// nothing before it that another session could affect or observe, because pausing there is the
    /// same as starting the step later. Points between table locks are not counted either.
    Nth(u16),
    /// The point between table locks with this number, counted from 1.
    NthTableLock(u16),
    /// Like [`NthTableLock`](Self::NthTableLock), but the step pauses only if both the next table
    /// lock and one that it has already taken are contended. A lock is contended if some request
    /// for it in a conflicting mode is known.
    NthTableLockIfContended(u16),
    /// The next point before a row lock or an insert.
    NextRow,
    /// Exactly the given point, as a schedule names it.
    Point(PreemptionPoint),
}

impl PauseAt {
    /// The offset that is added to the number of a point between two table locks in a
    /// [`Choice::Preempt`](crate::schedule::Choice::Preempt). Smaller numbers denote the other
    /// preemption points.
    ///
    /// The two kinds are numbered separately because a search discovers only gradually which table
    /// locks are contended. With a single sequence, each such discovery would renumber the other
    /// points.
    pub const TABLE_LOCKS_AFTER: u16 = 1 << 15;

    /// Decodes the number of a preemption point in a
    /// [`Choice::Preempt`](crate::schedule::Choice::Preempt).
    pub fn numbered(point: u16) -> PauseAt {
        match point.checked_sub(PauseAt::TABLE_LOCKS_AFTER) {
            Some(number) => PauseAt::NthTableLock(number),
            None => PauseAt::Nth(point),
        }
    }

    /// Selects the point that a schedule names, or the next row lock or insert if it names none.
    /// Returns `None` if the session is only waiting for the connection pooler, which is not a
    /// point inside a statement.
    pub fn from_point(point: Option<&PausePoint>) -> Option<PauseAt> {
        match point {
            None => Some(PauseAt::NextRow),
            Some(PausePoint::Preemption(point)) => Some(PauseAt::Point(point.clone())),
            Some(PausePoint::Pooler) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_form_round_trips() {
        for (text, kind) in [
            ("its first read", PointKind::Read),
            ("job (0,2)", PointKind::Row),
            ("job.by_name ('a #2')", PointKind::Row),
            ("inserting into job #2", PointKind::Insert),
            ("changing job", PointKind::Change),
            ("calling nextval", PointKind::Call),
            ("its next statement #3", PointKind::Statement),
            ("its commit", PointKind::Commit),
            ("switching the journal", PointKind::JournalSwitch),
            ("its entry in job_pkey #2", PointKind::IndexEntry),
            ("checking booking_during_excl", PointKind::ExclusionCheck),
            ("locking team after person #2", PointKind::TableLock),
            ("building an index on team", PointKind::TableLock),
        ] {
            let point = PreemptionPoint::parse(text).unwrap();
            assert_eq!((point.kind, point.to_string().as_str()), (kind, text));
        }
        assert_eq!("a server connection".parse(), Ok(PausePoint::Pooler));
        assert!("its comit".parse::<PausePoint>().is_err());
    }

    #[test]
    fn the_name_of_a_table_is_not_mistaken_for_a_stage() {
        let share = TableLockMode::from_pg_locks("ShareLock").unwrap();
        let upgrade = LockStage::Upgrade(share);
        for (text, table, stage) in [
            ("team", "team", LockStage::Initial),
            ("team (ShareLock)", "team", upgrade),
            ("team again", "team", LockStage::AfterBuild),
            (r#""try again""#, "try again", LockStage::Initial),
            (r#""a"" after b" (ShareLock)"#, r#"a" after b"#, upgrade),
        ] {
            let text = format!("locking {text} after {text}");
            let point = PreemptionPoint::parse(&text).unwrap();
            assert_eq!(point.to_string(), text);
            let locks = point.locks.unwrap();
            assert_eq!(locks.previous, locks.next);
            assert_eq!((&*locks.next.table, locks.next.stage), (table, stage));
        }
    }
}
