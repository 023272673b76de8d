//! Follows the definitions of all objects, and the rows that the migrations list, through all versions.
//!
//! That shows whether some statements, taken together, leave the database as they have found it.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use rowlock_model::Dialect;
use rowlock_model::sql_text::Statement;

use super::change::{Action, Change, Kind, Object};
use super::reader::facts::{self, Description, TEXT};
use super::rows::{Calculation, Row};

/// The name of the fact that lists the columns for which a `*` in a view stands.
const EXPANSION: &str = "expansion";

/// The values that an attribute has unless a statement sets it, by their first words.
const DEFAULT_SETTINGS: [&str; 2] = ["drop not null", "enable trigger"];

#[derive(Clone)]
struct Entry {
    description: Description,
    /// Whether the object has probably been dropped with one on which it depends. An undo script may omit it.
    is_orphan: bool,
}

impl Entry {
    fn object(&self) -> &Object {
        &self.description.object
    }

    fn equals(&self, other: &Entry) -> bool {
        self.object().may_equal(other.object()) && self.description.facts == other.description.facts
    }

    fn mentions(&self, word: &str) -> bool {
        let mut facts = self.description.facts.values();
        facts.any(|text| text.split(' ').any(|it| it == word))
    }
}

/// All that has one name: a table with its parts and rows, or other objects.
#[derive(Clone, Default)]
struct Subject {
    entries: Vec<Entry>,
    /// They are shared with the saved states, so that saving a large table is cheap.
    rows: Rc<Vec<Rc<Row>>>,
    /// The calculations that have been applied to each column, without those that were reversed.
    calculations: BTreeMap<String, Vec<Calculation>>,
}

impl Subject {
    fn equals(&self, other: &Subject) -> bool {
        let is_in_other = |entry: &Entry| other.entries.iter().any(|it| it.equals(entry));
        let sorted_rows = |subject: &Subject| {
            let mut rows = subject.rows.to_vec();
            rows.sort();
            rows
        };
        self.entries.len() == other.entries.len()
            && self.rows.len() == other.rows.len()
            && self.calculations == other.calculations
            && self.entries.iter().all(is_in_other)
            && (Rc::ptr_eq(&self.rows, &other.rows) || sorted_rows(self) == sorted_rows(other))
    }
}

/// The statements since the beginning of a version or of a file.
#[derive(Default)]
struct Span {
    /// The earlier state of each subject that the statements have changed.
    before: BTreeMap<String, Subject>,
    dropped: Vec<Object>,
    /// Whether a statement may have an effect that is not followed, such as that of `INSERT ... SELECT`.
    has_lasting_effect: bool,
    /// Whether a section has begun at which the earlier statements had changed something.
    has_second_section: bool,
}

#[derive(Default)]
pub(super) struct Contents {
    subjects: BTreeMap<String, Subject>,
    /// The objects that have become [orphans](Entry::is_orphan) in the current file.
    orphans: Vec<Object>,
    /// One for the current version, and another for its current file unless that is its first.
    spans: Vec<Span>,
}

impl Contents {
    pub(super) fn begin_version(&mut self) {
        self.spans.clear();
    }

    pub(super) fn begin_file(&mut self) {
        for object in std::mem::take(&mut self.orphans) {
            self.change(&object).entries.retain(|it| !it.is_orphan);
        }
        self.spans.truncate(1);
        self.spans.push(Span::default());
    }

    /// Records a place at which an undo section can begin.
    pub(super) fn begin_section(&mut self) {
        for span in &mut self.spans {
            span.has_second_section = span.has_second_section || !span.is_restored(&self.subjects);
        }
    }

    /// Returns whether the later sections of the current file or version have taken back all changes of the earlier
    /// ones, and have made no others.
    pub(super) fn is_undone(&self) -> bool {
        let mut spans = self.spans.iter();
        spans.any(|span| span.has_second_section && span.is_restored(&self.subjects))
    }

    /// Records that the current statement may change anything.
    pub(super) fn note_lasting_effect(&mut self) {
        for span in &mut self.spans {
            span.has_lasting_effect = true;
        }
    }

    pub(super) fn apply(&mut self, Change { object, action }: &Change, dialect: Dialect) {
        let is_followed = match action {
            Action::Create(new) => {
                new.descriptions.iter().for_each(|it| self.define(it));
                true
            }
            Action::Drop => self.drop_object(object),
            Action::Set {
                attribute, value, ..
            } => self.set(object, attribute, value.as_deref(), dialect),
            Action::Rename { renamed, .. } => self.rename(object, renamed),
            Action::Insert(rows) => {
                let known = Rc::make_mut(&mut self.change(object).rows);
                known.extend(rows.iter().cloned().map(Rc::new));
                !rows.is_empty()
            }
            Action::Delete(condition) => {
                let rows = Rc::make_mut(&mut self.change(object).rows);
                let count = rows.len();
                rows.retain(|row| !condition.selects(Some(row)));
                rows.len() < count
            }
            // An undo script may fill a column that it has brought back.
            _ if object.kind == Kind::Column && self.was_dropped(object) => true,
            Action::Calculate(calculation) => {
                self.calculate(object, calculation);
                true
            }
            // A type that has gained a value can still be replaced by its earlier definition.
            Action::Other if matches!(object.kind, Kind::Named(_)) => {
                let Some(entry) = self.entry(object) else {
                    return self.note_lasting_effect();
                };
                let text = entry.description.facts.entry(TEXT).or_default();
                text.push_str(" altered");
                true
            }
            Action::Assign { .. } | Action::Other => false,
        };
        if !is_followed {
            self.note_lasting_effect();
        }
    }

    /// Records that the objects which depend on `dropped` are dropped with it.
    pub(super) fn cascade(&mut self, dropped: &Object) {
        let is_column = dropped.kind == Kind::Column;
        let depends = |entry: &Entry| {
            let object = entry.object();
            let is_in_reach = match object.kind {
                Kind::Table | Kind::Routine => false,
                Kind::Column => !is_column,
                _ => !is_column || object.shares_table(dropped),
            };
            is_in_reach && !entry.is_orphan && entry.mentions(&dropped.name)
        };
        let subjects = self.subjects.iter();
        let subjects =
            subjects.filter(|(name, _)| !is_column || dropped.table.as_ref() == Some(name));
        let entries = subjects.flat_map(|(_, subject)| &subject.entries);
        let dependents =
            Vec::from_iter(entries.filter(|it| depends(it)).map(Entry::object).cloned());
        for object in &dependents {
            if let Some(entry) = self.entry(object) {
                entry.is_orphan = true;
            }
        }
        for view in dependents.iter().filter(|it| it.kind == Kind::View) {
            self.cascade(view);
        }
        self.orphans.extend(dependents);
    }

    fn define(&mut self, description: &Description) {
        let mut entry = Entry {
            description: description.clone(),
            is_orphan: false,
        };
        if entry.object().kind == Kind::View && entry.mentions("*") {
            let expansion = self.expansion_of(description);
            entry.description.facts.insert(EXPANSION, expansion);
        }
        let entries = &mut self.change(&description.object).entries;
        entries.retain(|it| !it.object().may_equal(&description.object));
        entries.push(entry);
    }

    /// Returns a list that has the columns of all tables and other views which a `view` names.
    fn expansion_of(&self, view: &Description) -> String {
        let names = view.facts[TEXT].split(' ');
        let subjects = names.filter_map(|name| self.subjects.get(name));
        let mut words = BTreeSet::new();
        for entry in subjects.flat_map(|subject| &subject.entries) {
            match entry.object().kind {
                Kind::Column => drop(words.insert(entry.object().name.as_str())),
                Kind::View if !entry.object().may_equal(&view.object) => {
                    let facts = entry.description.facts.values();
                    words.extend(facts.flat_map(|fact| fact.split([' ', ','])));
                }
                _ => {}
            }
        }
        Vec::from_iter(words).join(",")
    }

    /// Returns whether the object is known.
    fn drop_object(&mut self, object: &Object) -> bool {
        let is_known = !self.take(object).is_empty() || self.was_dropped(object);
        match object.kind {
            Kind::Table => self.change(object).rows = Rc::default(),
            Kind::Column => self.cascade(object),
            _ => {}
        }
        for span in &mut self.spans {
            span.dropped.push(object.clone());
        }
        is_known
    }

    /// Returns whether the object is known.
    fn set(
        &mut self,
        object: &Object,
        attribute: &'static str,
        value: Option<&str>,
        dialect: Dialect,
    ) -> bool {
        let Some(entry) = self.entry(object) else {
            return false;
        };
        let own_facts = &mut entry.description.facts;
        let is_default = |value: &&str| DEFAULT_SETTINGS.iter().any(|it| value.starts_with(it));
        match value.filter(|value| !is_default(value)) {
            Some(definition) if attribute == "definition" => {
                let sql = format!("c {definition}");
                let column = Statement::parse(&sql, dialect).and_then(|statement| {
                    let all = facts::of_column(&statement, object, 0..statement.tokens().len());
                    all.into_iter().next()
                });
                *own_facts = column.map(|it| it.facts).unwrap_or_default();
            }
            Some(value) => drop(own_facts.insert(attribute, value.to_owned())),
            None => drop(own_facts.remove(attribute)),
        }
        true
    }

    /// Returns whether all effects of the new name are followed.
    fn rename(&mut self, object: &Object, renamed: &Object) -> bool {
        let entries = self.take(object);
        // Two tables or columns with equal definitions can exchange their names, and thereby their data.
        let is_followed = !entries.is_empty() && !matches!(object.kind, Kind::Table | Kind::Column);
        for Entry {
            mut description, ..
        } in entries
        {
            let old = &description.object;
            description.object = if old.kind == object.kind {
                let table = renamed.table.clone().or_else(|| old.table.clone());
                Object {
                    table,
                    ..renamed.clone()
                }
            } else {
                renamed.part(old.kind, old.name.clone())
            };
            self.define(&description);
        }
        if object.kind == Kind::Table {
            self.change(renamed).rows = std::mem::take(&mut self.change(object).rows);
        }
        is_followed
    }

    fn calculate(&mut self, column: &Object, calculation: &Calculation) {
        let all = &mut self.change(column).calculations;
        let own = all.entry(column.name.clone()).or_default();
        if own.pop_if(|last| calculation.reverses(last)).is_none() {
            own.push(calculation.clone());
        }
        all.retain(|_, calculations| !calculations.is_empty());
    }

    fn was_dropped(&self, object: &Object) -> bool {
        let mut dropped = self.spans.iter().flat_map(|span| &span.dropped);
        dropped.any(|it| it.may_equal(object))
    }

    /// Removes an object, and also its parts if it is a table.
    fn take(&mut self, object: &Object) -> Vec<Entry> {
        let is_within = |entry: &mut Entry| {
            entry.object().may_equal(object)
                || (object.kind == Kind::Table && entry.object().shares_table(object))
        };
        let entries = &mut self.change(object).entries;
        entries.extract_if(.., is_within).collect()
    }

    fn entry(&mut self, object: &Object) -> Option<&mut Entry> {
        let mut entries = self.change(object).entries.iter_mut();
        entries.find(|entry| entry.object().may_equal(object))
    }

    /// Returns the subject to which `object` belongs, after saving its earlier state.
    fn change(&mut self, object: &Object) -> &mut Subject {
        // A statement can name an index or a trigger without its table.
        let owner = || {
            let has_object =
                |it: &Subject| it.entries.iter().any(|it| it.object().may_equal(object));
            let is_part = matches!(object.kind, Kind::Key | Kind::Attached(_));
            let mut subjects = self.subjects.iter().take_while(|_| is_part);
            subjects.find_map(|(name, subject)| has_object(subject).then_some(name))
        };
        let name = object.table.as_ref().or_else(owner);
        let name = name.unwrap_or(&object.name).clone();
        let subject = self.subjects.entry(name.clone()).or_default();
        for span in self.spans.iter_mut().filter(|it| !it.has_lasting_effect) {
            let before = span.before.entry(name.clone());
            before.or_insert_with(|| subject.clone());
        }
        subject
    }
}

impl Span {
    /// Returns whether the `subjects` are now certainly as they were before these statements.
    fn is_restored(&self, subjects: &BTreeMap<String, Subject>) -> bool {
        let mut before = self.before.iter();
        !self.has_lasting_effect && before.all(|(name, before)| before.equals(&subjects[name]))
    }
}
