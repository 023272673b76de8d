//! Follows the changes of one version, and finds a statement that takes one of them back.
//!
//! A statement counts as a use of a change if it may be one.

use std::collections::{BTreeMap, BTreeSet};

use rowlock_model::Dialect;
use rowlock_model::sql_text::{Statement, Verb, fold};

use super::change::{Action, Change, Kind, Reversal};
use super::contents::Contents;
use super::reader::{Reader, name};

/// The commands that neither change nor use anything of interest.
const NEUTRAL_COMMANDS: [&str; 14] = [
    "analyze",
    "begin",
    "comment",
    "commit",
    "end",
    "pragma",
    "release",
    "reset",
    "rollback",
    "savepoint",
    "start",
    "unlock",
    "use",
    "vacuum",
];

/// The reason for refusing a statement that is not known to reverse a particular change.
const FOLLOWS_HEADING: &str =
    "follows a comment that reads like the heading `-- Down`, and can revert a change before it";

/// A comment such as `-- Down`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Heading {
    /// SQL follows it directly. The rest of the file must then change neither the schema nor the rows of a table that
    /// the version has changed.
    Bare,
    /// Other comments follow it, which may be all of its section. The rest of the file may then also write to
    /// what the version has only created, and add to a schema to which the version has only added.
    Annotated,
}

/// A change of this version that is still in effect.
struct Made {
    change: Change,
    /// The number of the statement that has made it.
    step: usize,
    is_used: bool,
    /// The value that an earlier version gave to the attribute which the change sets, if that is known.
    earlier_value: Option<String>,
}

pub(super) struct Version {
    reader: Reader,
    pub(super) contents: Contents,
    /// The number of statements so far.
    step: usize,
    made: Vec<Made>,
    /// The names in the definition of each routine and view that this version has created.
    bodies: BTreeMap<String, BTreeSet<String>>,
    /// The first statement that has changed each table or other object, which is `None` if it is unknown. The flag
    /// tells the creation of the object or of a part from its other changes.
    first_changes: BTreeMap<(Option<String>, bool), usize>,
    /// Whether a statement may have removed or altered a part of the schema.
    has_altered_schema: bool,
    /// The heading that applies to the current statement, and the number of the first statement after it.
    heading: Option<(Heading, usize)>,
    /// Whether the current file is a dump, which has placeholders for views, and turns settings off and on again.
    is_dump: bool,
}

impl Version {
    pub(super) fn first(dialect: Dialect) -> Version {
        Version::new(Reader::new(dialect), Contents::default())
    }

    /// Begins the next version.
    pub(super) fn advance(&mut self) {
        let Version {
            reader,
            mut contents,
            ..
        } = std::mem::replace(self, Version::first(self.reader.dialect));
        contents.begin_version();
        *self = Version::new(reader, contents);
    }

    fn new(reader: Reader, contents: Contents) -> Version {
        Version {
            reader,
            contents,
            step: 0,
            made: Vec::new(),
            bodies: BTreeMap::new(),
            first_changes: BTreeMap::new(),
            has_altered_schema: false,
            heading: None,
            is_dump: false,
        }
    }

    pub(super) fn begin_file(&mut self, is_dump: bool) {
        self.heading = None;
        self.is_dump = is_dump;
        self.contents.begin_file();
    }

    /// Records a statement, and the heading that precedes it.
    ///
    /// # Errors
    /// If the statement seems to belong to an undo script, returns the reason as the predicate of a sentence.
    pub(super) fn run(
        &mut self,
        statement: &Statement<'_>,
        heading: Option<Heading>,
    ) -> Result<(), String> {
        // Nothing precedes a comment at the top, so that is no heading of an undo section.
        let heading = heading.filter(|_| self.step > 0);
        self.heading = heading.map(|it| (it, self.step + 1)).or(self.heading);
        if !statement.is(0, &["do"]) {
            return self.apply(statement, false);
        }
        let body = (0..statement.tokens().len()).find_map(|at| statement.string(at));
        let body = body.unwrap_or_default();
        for part in Statement::batch(&body, statement.dialect()) {
            // A command follows the keywords of PL/pgSQL, as in `BEGIN IF ... THEN ALTER TABLE`.
            let command = part.find(0, &["create", "alter", "drop"]);
            let command = command.map(|at| part.text(at..part.tokens().len()));
            match command.and_then(|sql| Statement::parse(sql, statement.dialect())) {
                Some(command) => self.apply(&command, true)?,
                None => {
                    self.step += 1;
                    self.note_query(&part, &[]);
                    // The keywords that end a condition or a block change nothing.
                    if !part.is(0, &["end"]) {
                        self.contents.note_lasting_effect();
                    }
                }
            }
        }
        self.note_unknown_change()
    }

    /// Records a command. It `is_conditional` within a block, whose branches may set an attribute in different ways.
    fn apply(&mut self, statement: &Statement<'_>, is_conditional: bool) -> Result<(), String> {
        self.step += 1;
        let changes = self.reader.read(statement);
        // An undo script does not drop a column of an earlier version, so such a statement is not part of one.
        let drops_older_column = changes.iter().any(|change| {
            matches!(
                (change.object.kind, &change.action),
                (Kind::Column, Action::Drop)
            ) && !self
                .made
                .iter()
                .any(|it| it.change.is_superseded_by(change))
        });
        for change in &changes {
            self.contents.apply(change, statement.dialect());
            if matches!(change.action, Action::Drop) && statement.has_phrase(&["cascade"]) {
                self.contents.cascade(&change.object);
            }
            let is_excused =
                drops_older_column || (is_conditional && !matches!(change.action, Action::Drop));
            let is_reversal = self.check_reversal(change, is_excused)?;
            self.note_subject(subject_of(change), Some(&change.action))?;
            if statement.changes_schema() || matches!(change.object.kind, Kind::Implicit(_)) {
                self.note_schema_change(
                    matches!(&change.action, Action::Create(new) if !new.replaces),
                )?;
            }
            if !is_reversal && statement.changes_schema() {
                self.note_prerequisites(change);
            }
            self.record(change);
        }
        self.note_uses(statement, &changes);
        if changes.is_empty() && may_change(statement) {
            self.contents.note_lasting_effect();
            self.note_unknown_change()?;
        }
        Ok(())
    }

    /// Records that the current statement may change anything. Fails after a heading.
    fn note_unknown_change(&mut self) -> Result<(), String> {
        self.note_subject(None, None)?;
        self.note_schema_change(false)
    }

    /// Records that the current statement changes the schema. Fails if the heading before it does not allow that.
    fn note_schema_change(&mut self, only_adds: bool) -> Result<(), String> {
        self.has_altered_schema |= !only_adds;
        match self.heading {
            None => Ok(()),
            Some((Heading::Annotated, _)) if !self.has_altered_schema => Ok(()),
            Some(_) => Err(FOLLOWS_HEADING.to_owned()),
        }
    }

    /// Returns whether a change reverses an earlier one. Fails if that shows an undo script, for which a change that
    /// `is_excused` needs a heading.
    fn check_reversal(&self, change: &Change, is_excused: bool) -> Result<bool, String> {
        let mut earlier = self.made.iter().filter(|it| it.step < self.step);
        let found = earlier.find_map(|it| Some((it, it.change.reversal_by(change)?)));
        let Some((made, reversal)) = found else {
            return Ok(false);
        };
        let restores = match &change.action {
            Action::Set { value, .. } => value.is_some() && *value == made.earlier_value,
            _ => false,
        };
        let is_pointless = (reversal == Reversal::Cancels || restores) && !made.is_used;
        let crosses_heading = self.heading.is_some_and(|(_, step)| made.step < step);
        if !crosses_heading && (is_excused || !is_pointless) {
            return Ok(true);
        }
        let name = &change.object.name;
        Err(match (&change.action, reversal) {
            (Action::Drop, Reversal::Cancels) => {
                format!("drops `{name}`, which the same version has created")
            }
            (Action::Create(_), Reversal::Cancels) => {
                format!("replaces `{name}`, which the same version has defined")
            }
            (Action::Create(_), _) => format!(
                "creates `{name}` after a heading such as `-- Down`, although the same version has dropped it"
            ),
            (Action::Delete(_), _) => {
                format!("deletes rows of `{name}` that the same version has inserted")
            }
            _ => format!("takes back a change that the same version has made to `{name}`"),
        })
    }

    /// Records that the current statement changes an object, which is `None` if it is unknown, as is the `action`
    /// then. Fails if the change may revert one that precedes a heading.
    fn note_subject(
        &mut self,
        subject: Option<&String>,
        action: Option<&Action>,
    ) -> Result<(), String> {
        let creates = matches!(action, Some(Action::Create(_)));
        let adds = creates || matches!(action, Some(Action::Insert(_)));
        if !adds && let Some((heading, start)) = self.heading {
            let may_revert = |((other, has_created), step): (&(Option<String>, bool), &usize)| {
                *step < start
                    && (heading == Heading::Bare || !has_created)
                    && other.as_ref().zip(subject).is_none_or(|(a, b)| a == b)
            };
            if self.first_changes.iter().any(may_revert) {
                return Err(FOLLOWS_HEADING.to_owned());
            }
        }
        self.first_changes
            .entry((subject.cloned(), creates))
            .or_insert(self.step);
        Ok(())
    }

    /// Adds a change to those in effect, in place of the changes that it makes obsolete.
    fn record(&mut self, change: &Change) {
        let Change { object, action } = change;
        let is_new = |it: &Made| {
            let created = &it.change.object;
            matches!(it.change.action, Action::Create(_))
                && (created.may_equal(object)
                    || (created.kind == Kind::Table && created.shares_table(object)))
        };
        let earlier_value = match action {
            Action::Set { attribute, .. } if !self.made.iter().any(is_new) => {
                self.reader.columns.value(object, attribute)
            }
            _ => None,
        };
        self.reader.columns.apply(change);
        // An undo script reverts all assignments to a column, so the first of them suffices.
        let is_kept = |it: &Made| !it.is_used && it.change.is_superseded_by(change);
        if matches!(action, Action::Assign { .. }) && self.made.iter().any(is_kept) {
            return;
        }
        let removes = matches!(action, Action::Drop | Action::Rename { .. });
        self.made.retain(|it| {
            let other = &it.change.object;
            let is_within = other.may_equal(object)
                || (object.kind == Kind::Table && other.shares_table(object));
            !(it.change.is_superseded_by(change) || (removes && is_within))
        });
        let mut change = change.clone();
        match action {
            Action::Other | Action::Calculate(_) if !matches!(object.kind, Kind::Named(_)) => {
                return;
            }
            // A later change is compared only with the last row.
            Action::Insert(rows) => {
                change.action = Action::Insert(Vec::from_iter(rows.last().cloned()));
            }
            Action::Rename { renamed, .. } => change.object = renamed.clone(),
            _ => {}
        }
        // Only the dumps of MySQL have tables as placeholders.
        let may_be_placeholder = object.kind == Kind::View
            || (object.kind == Kind::Table && self.reader.dialect != Dialect::Postgres);
        let is_lasting = matches!(action, Action::Create(_)) && !may_be_placeholder;
        self.made.push(Made {
            change,
            step: self.step,
            is_used: self.is_dump && !is_lasting,
            earlier_value,
        });
    }

    /// Records the earlier changes that may have prepared the way for a change of the schema.
    fn note_prerequisites(&mut self, Change { object, action }: &Change) {
        let replaces_type =
            matches!(object.kind, Kind::Named(_)) && !matches!(action, Action::Other);
        for made in &mut self.made {
            let earlier = &made.change.object;
            let is_on_table = earlier.shares_table(object);
            made.is_used |= match (&made.change.action, action) {
                (
                    Action::Set {
                        attribute: "enabled",
                        ..
                    },
                    _,
                ) => true,
                (
                    Action::Set {
                        attribute: "default",
                        ..
                    },
                    _,
                ) => earlier.may_equal(object) || replaces_type,
                (Action::Set { .. }, _) => {
                    is_on_table || (replaces_type && earlier.kind == Kind::Column)
                }
                (Action::Insert(_) | Action::Assign { .. }, _) => is_on_table,
                // A constraint saves the scan with which `SET NOT NULL` checks the rows.
                (
                    Action::Create(_),
                    Action::Set {
                        attribute: "null",
                        value,
                        ..
                    },
                ) if earlier.kind == Kind::Key => {
                    is_on_table && value.as_deref() != Some("drop not null")
                }
                (Action::Create(index), Action::Drop) if index.may_stand_in => {
                    is_on_table && object.kind == Kind::Key
                }
                (Action::Create(_), _) => {
                    matches!(earlier.kind, Kind::Implicit(_)) && earlier.kind != object.kind
                }
                _ => false,
            };
        }
    }

    /// Records the earlier changes that a statement may use. `changes` are those of the statement.
    fn note_uses(&mut self, statement: &Statement<'_>, changes: &[Change]) {
        let has = |keywords: &[&str]| keywords.iter().any(|it| statement.has_phrase(&[it]));
        let kind = changes.first().map(|change| change.object.kind);
        let reads_rows = match (statement.keyword(0), kind) {
            (Some("drop" | "grant" | "revoke"), _) => return,
            _ if statement.is(0, &NEUTRAL_COMMANDS) => return,
            // These run SQL that is not visible here.
            (Some("call" | "execute"), _) => return self.use_where(|_| true),
            (Some("create"), Some(Kind::Table)) => has(&["select", "like"]),
            (Some("create"), Some(Kind::View)) => has(&["materialized"]),
            (Some("alter"), _) => has(&["attach", "exchange"]),
            (Some("create" | "rename"), _) => false,
            (Some("set"), _) => statement.functions().next().is_some(),
            _ => true,
        };
        if reads_rows {
            return self.note_query(statement, changes);
        }
        let names = self.names(statement);
        let converts = changes.iter().any(|it| {
            matches!(
                it.action,
                Action::Set {
                    attribute: "type",
                    converts: true,
                    ..
                }
            )
        });
        let adopts_index = statement.has_phrase(&["using", "index"]);
        self.use_where(|Change { object, action }| {
            let is_subject = || changes.iter().any(|it| it.object.may_equal(object));
            names.contains(&object.name)
                && match (action, object.kind) {
                    (Action::Rename { .. }, _) => object.table.iter().all(|it| names.contains(it)),
                    (Action::Create(_), Kind::View | Kind::Routine | Kind::Named(_)) => {
                        !is_subject()
                    }
                    (Action::Create(_), Kind::Column) => converts,
                    (Action::Create(_), Kind::Key) => adopts_index,
                    _ => false,
                }
        });
        if let [
            Change {
                object,
                action: Action::Create(_) | Action::Other,
            },
        ] = changes
            && matches!(object.kind, Kind::View | Kind::Routine)
            && statement.is(0, &["create"])
        {
            self.bodies.insert(object.name.clone(), names);
        }
    }

    /// Records the earlier changes that a query or a write may use. Filling a new table or column is no use of it.
    fn note_query(&mut self, statement: &Statement<'_>, changes: &[Change]) {
        let names = self.names(statement);
        let has = |keyword: &str| statement.has_phrase(&[keyword]);
        // A migration that adds an index and a few rows has not needed the index for them.
        let only_adds_rows = statement.verb() == Verb::Insert
            && !["select", "conflict", "duplicate", "ignore", "replace"]
                .into_iter()
                .any(has);
        let all_changes =
            |test: &dyn Fn(&Change) -> bool| !changes.is_empty() && changes.iter().all(test);
        let only_lists_values = !has("select")
            && all_changes(&|it| {
                matches!(
                    it.action,
                    Action::Insert(_) | Action::Delete(_) | Action::Assign { .. }
                )
            });
        self.use_where(|Change { object, action }| {
            let is_named = names.contains(&object.name);
            let names_table = object.table.as_ref().is_some_and(|it| names.contains(it));
            match (action, object.kind) {
                // A write can reach any function through a trigger, and any trigger through a foreign key.
                (
                    Action::Set {
                        attribute: "enabled",
                        ..
                    },
                    _,
                )
                | (_, Kind::Routine | Kind::Implicit(_)) => true,
                (Action::Create(table), Kind::Table) => {
                    let only_fills = all_changes(&|it| it.object.shares_table(object));
                    is_named && (!only_fills || (table.is_assertion && has("select")))
                }
                (Action::Create(_), Kind::Column) => {
                    let only_fills =
                        only_adds_rows || all_changes(&|it| it.object.may_equal(object));
                    is_named && names_table && !only_fills
                }
                (Action::Create(_), Kind::Key) => is_named || (names_table && !only_adds_rows),
                (Action::Insert(_) | Action::Assign { .. }, _) => !only_lists_values,
                // A sequence or a type is also used through the columns of a table.
                (Action::Set { .. } | Action::Rename { .. }, Kind::Named(_)) => true,
                (_, Kind::View | Kind::Named(_)) => is_named,
                _ => names_table,
            }
        });
    }

    /// Marks some of the changes of earlier statements as used.
    fn use_where(&mut self, is_used: impl Fn(&Change) -> bool) {
        for made in self.made.iter_mut().filter(|it| it.step < self.step) {
            made.is_used = made.is_used || is_used(&made.change);
        }
    }

    /// Returns the names in a statement, with those in its strings, which may be SQL, and those in the
    /// functions and views that it uses.
    fn names(&self, statement: &Statement<'_>) -> BTreeSet<String> {
        let is_in_name = |c: char| c.is_alphanumeric() || c == '_';
        let has_only_data = statement.verb().is_write() && !statement.calls("nextval");
        let mut names = BTreeSet::new();
        for at in 0..statement.tokens().len() {
            names.extend(name(statement, at));
            if !has_only_data && let Some(text) = statement.string(at) {
                names.extend(text.split(|c| !is_in_name(c)).map(fold));
            }
        }
        let bodies = names.iter().filter_map(|name| self.bodies.get(name));
        let indirect = Vec::from_iter(bodies.flatten().cloned());
        names.extend(indirect);
        names
    }
}

/// Returns the name of the table that a change affects, or else that of its object. Returns `None` for an index
/// whose table is unknown.
fn subject_of(Change { object, .. }: &Change) -> Option<&String> {
    let name = (object.kind != Kind::Key).then_some(&object.name);
    object.table.as_ref().or(name)
}

/// Returns whether a statement without known changes may have others.
fn may_change(statement: &Statement<'_>) -> bool {
    match statement.keyword(0) {
        Some("set" | "lock") => false,
        Some("select") => statement.functions().next().is_some(),
        _ => !statement.is(0, &NEUTRAL_COMMANDS),
    }
}
