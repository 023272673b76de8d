//! Describes how the outcome of a concurrent run differs from that of a serial one.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use rowlock_model::blame::Symptom;
use rowlock_model::finding::Subject;
use rowlock_model::{Value, redact};

use crate::Differences;
use crate::form::{Canonicalizer, count};
use crate::lines::{Atom, Cell, Line, Place, Source, looks_generated, page_atom_count};
use crate::tokens::has_uuid_form;

const DIFFERENCES_SHOWN: usize = 10;
const VALUE_CHARS_SHOWN: usize = 60;

/// A group of items that only one of two compared runs has. A group holds the rows of one table,
/// the effects outside the database, or the responses or outputs of one kind of request or process.
/// `ours` has the items of the run being described, and `theirs` those of the serial run.
#[derive(Default)]
struct Excess<'a> {
    ours: Vec<&'a Line>,
    theirs: Vec<&'a Line>,
}

/// The rank and the description of one difference. Reports list lower ranks first, because those
/// differences, such as a wrong number or a repeated effect, usually show the bug most directly.
type Remark = (u8, String);

/// How one run differs from another.
pub(crate) struct Difference<'a> {
    forms: &'a Canonicalizer<'a>,
    ours: Vec<&'a Line>,
    theirs: Vec<&'a Line>,
    /// The rows, effects and answers (responses or process results) that only one of the two runs
    /// has, in groups. The key says whether they are answers, and which [table](Line::table) they
    /// belong to. Its two flags mark derived values: the total interval added to a timestamp
    /// ([`Source::Shift`]), and the relative order of two columns ([`Source::Order`]).
    excess: BTreeMap<(bool, &'a str, [bool; 2]), Excess<'a>>,
}

/// Masks the secrets in a value, and cuts it to a length that fits into a report.
pub(crate) fn shorten(text: &str) -> String {
    // Mask before shortening, because a truncated secret might no longer be recognized.
    let text = redact::mask(text).replace('\n', " ");
    match text.char_indices().nth(VALUE_CHARS_SHOWN) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text,
    }
}

fn show(table: &str, column: &str, value: &Value) -> String {
    // Register the value in case it is a secret. It may come from a serial run, whose values are
    // not registered along with those of a counterexample.
    redact::remember(|secrets| secrets.add_column(table, column, value));
    match shorten(&value.to_string()) {
        text if text.is_empty() => "''".to_owned(),
        text => text,
    }
}

fn show_cell(line: &Line, cell: &Cell) -> String {
    show(&line.table, &cell.column, &cell.value)
}

/// Formats one word or number of a response for a message, or returns `nothing` if `placed` is
/// `None`. Generated values are described instead of quoted. Messages quote only one word, because
/// the rest of the body may contain secrets that cannot be recognized.
fn show_atom(forms: &Canonicalizer<'_>, placed: Option<&(Place, Atom)>) -> String {
    let Some(placed @ (place, atom)) = placed else {
        return "nothing".to_owned();
    };
    let value = match atom {
        Atom::Null => return "`null`".to_owned(),
        Atom::Uuid(_) => return "a UUID".to_owned(),
        _ if forms.is_erased(placed) || forms.volatility.is_generated(placed) => {
            return "a generated value".to_owned();
        }
        // Do not quote it. It may be one part of a longer secret, such as a password hash, and
        // would then not be masked.
        Atom::Word(word) if has_uuid_form(word) => return "a token".to_owned(),
        Atom::Time(micros) => Value::TimestampTz(*micros),
        Atom::Number(text, _) | Atom::Word(text) => Value::Text(Arc::clone(text)),
    };
    let path = format!("{}{}", place.column, place.path);
    let mut names = path.split(['.', '#', ':']);
    let field = names.rfind(|name| name.starts_with(char::is_alphabetic));
    format!("`{}`", show("", field.unwrap_or_default(), &value))
}

/// A text between two tags of a page.
struct PageText {
    /// The text without the words that may be generated or secret.
    shown: String,
    /// The positions of its words in [`Cell::atoms`].
    atoms: Range<usize>,
}

fn page_texts(page: &str) -> Vec<PageText> {
    let show = |word| if looks_generated(word) { "…" } else { word };
    let mut end = 0;
    let texts = page.split('<').map(|part| {
        let (tag, text) = part.split_once('>').unwrap_or((part, ""));
        let start = end + page_atom_count(tag);
        end = start + page_atom_count(text);
        PageText {
            shown: Vec::from_iter(text.split_whitespace().map(show)).join(" "),
            atoms: start..end,
        }
    });
    texts.filter(|text| !text.shown.is_empty()).collect()
}

/// Returns whether two texts are equal apart from words that the judge ignores in the serial run.
/// The age in `posted 4s ago` is such a word.
fn is_same_text(
    forms: &Canonicalizer<'_>,
    concurrent: &[(Place, Atom)],
    serial: &[(Place, Atom)],
) -> bool {
    // A word may have moved, so judge it as if it were at its position in the serial run.
    concurrent.len() == serial.len()
        && concurrent.iter().zip(serial).all(|((_, atom), placed)| {
            forms.erased_atom(&(placed.0.clone(), atom.clone())) == forms.erased_atom(placed)
        })
}

/// Describes a piece of visible text that only one of two HTML pages has. Returns `None` if the
/// cells are not HTML, have the same number of words, or have the same visible texts.
///
/// For pages of different lengths, this is more useful than quoting the first word that differs,
/// which is usually a tag.
fn page_difference(forms: &Canonicalizer<'_>, ours: &Cell, theirs: &Cell) -> Option<String> {
    let texts = |cell: &Cell| {
        let page = cell.value.as_str().filter(|text| text.starts_with('<'));
        page.map(page_texts)
    };
    if ours.atoms.len() == theirs.atoms.len() {
        return None;
    }
    let (mut added, mut missing) = texts(ours).zip(texts(theirs))?;
    let shown = |texts: &[PageText]| BTreeSet::from_iter(texts.iter().map(|t| t.shown.clone()));
    let common = &shown(&added) & &shown(&missing);
    added.retain(|text| !common.contains(&text.shown));
    missing.retain(|text| !common.contains(&text.shown));
    let is_equal = |concurrent: &PageText, serial: &PageText| {
        let atoms = ours
            .atoms
            .get(concurrent.atoms.clone())
            .zip(theirs.atoms.get(serial.atoms.clone()));
        atoms.is_some_and(|(concurrent, serial)| is_same_text(forms, concurrent, serial))
    };
    missing.retain(|serial| {
        // A text that is ignored as a whole, such as `4s`, equals any single word, so only the
        // nearest of the equal texts counts as its counterpart.
        let equal = (0..added.len()).filter(|at| is_equal(&added[*at], serial));
        let nearest = equal.min_by_key(|at| added[*at].atoms.start.abs_diff(serial.atoms.start));
        nearest.map(|at| added.remove(at)).is_none()
    });
    let quote = |texts: &[PageText]| texts.first().map(|text| shorten(&text.shown));
    match (quote(&added), quote(&missing)) {
        (Some(ours), Some(theirs)) => Some(format!("has `{ours}` instead of `{theirs}`")),
        (Some(ours), None) => Some(format!("also has `{ours}`")),
        (None, Some(theirs)) => Some(format!("lacks `{theirs}`")),
        (None, None) => None,
    }
}

fn times(count: usize) -> String {
    match count {
        0 => "never".to_owned(),
        1 => "once".to_owned(),
        2 => "twice".to_owned(),
        count => format!("{count} times"),
    }
}

/// Returns the first column of the row `line`, if `other` has the same value there and so is
/// presumably the same row in the other run.
fn shared_key<'l>(line: &'l Line, other: &Line) -> Option<&'l Cell> {
    // The first column is nearly always the key.
    match (&line.cells[..], other.cells.first()) {
        ([key, _, ..], Some(theirs)) if key.value == theirs.value => Some(key),
        _ => None,
    }
}

/// Describes a difference in the order of two columns that a query compares. `line` counts how
/// often a new value of one column is greater than a new value of the other, and `others` includes
/// the same count for the serial run.
fn order(line: &Line, others: &[&Line]) -> Option<Remark> {
    let cell = line.cells.first()?;
    let (place, ours) = cell.atoms.first()?;
    let mut atoms = others.iter().flat_map(|other| other.atoms());
    let (_, theirs) = atoms.find(|(other, _)| other == place)?;
    let [ours, theirs] = [ours.number()?, theirs.number()?].map(|n| times(n as usize));
    let text = format!(
        "a new value of {}.{} is greater than the new {} {ours} instead of {theirs}, which can \
         change the result of a query that compares them",
        line.table, cell.column, cell.value
    );
    Some((2, text))
}

fn find_cell<'l>(line: &'l Line, subject: &Subject) -> Option<&'l Cell> {
    line.cells.iter().find(|cell| cell.subject == *subject)
}

impl<'a> Difference<'a> {
    pub(crate) fn new(
        forms: &'a Canonicalizer<'a>,
        ours: Vec<&'a Line>,
        theirs: Vec<&'a Line>,
    ) -> Difference<'a> {
        let own = ours.iter().map(|line| (*line, line.sign));
        let signed = own.chain(theirs.iter().map(|line| (*line, -line.sign)));
        let signed = Vec::from_iter(signed.map(|(l, sign)| (l, forms.erased_line(l), sign)));
        let mut balance = count(signed.iter().map(|(_, hash, sign)| (*hash, *sign)));
        let mut excess: BTreeMap<_, Excess<'_>> = BTreeMap::new();
        for (line, hash, sign) in signed {
            let remaining = balance.entry(hash).or_default();
            if remaining.signum() == sign {
                *remaining -= sign;
                let derived = [Source::Shift, Source::Order].map(|source| line.source == source);
                let key = (line.actor().is_some(), &*line.table, derived);
                let group = excess.entry(key).or_default();
                if sign > 0 {
                    group.ours.push(line);
                } else {
                    group.theirs.push(line);
                }
            }
        }
        Difference {
            forms,
            ours,
            theirs,
            excess,
        }
    }

    /// Returns the groups of differing lines: those of responses and outputs if `are_answers` is
    /// true, and those of rows and effects otherwise.
    fn groups(&self, are_answers: bool) -> impl Iterator<Item = &Excess<'a>> {
        let all = self.excess.iter();
        let own = all.filter(move |((is_answer, ..), _)| *is_answer == are_answers);
        own.map(|(_, excess)| excess)
    }

    /// Returns a sort key that is smaller for more similar runs. Differences in rows and external
    /// effects take precedence over differences in responses and outputs.
    pub(crate) fn size(&self) -> (usize, bool, usize) {
        let lines = |are_answers| {
            let groups = self.groups(are_answers);
            groups.map(|g| g.ours.len() + g.theirs.len()).sum()
        };
        (lines(false), !self.has_equal_data(), lines(true))
    }

    pub(crate) fn has_equal_data(&self) -> bool {
        let form = |lines: &[&'a Line]| {
            let data = lines.iter().copied().filter(|line| line.actor().is_none());
            self.forms.form(data)
        };
        self.groups(false).next().is_none() && form(&self.ours) == form(&self.theirs)
    }

    /// Returns the columns in which two rows differ, or the parts in which two answers differ. If
    /// two responses have different statuses, only the status is returned, since their bodies are
    /// then expected to differ.
    fn differing(&self, line: &'a Line, other: &'a Line) -> Vec<&'a Subject> {
        let hash = |line, subject| Some(self.forms.erased_cell(find_cell(line, subject)?));
        let mut subjects = Vec::new();
        for Cell { subject, .. } in line.cells.iter().chain(&other.cells) {
            if hash(line, subject) != hash(other, subject) && !subjects.contains(&subject) {
                subjects.push(subject);
            }
        }
        if subjects.first() == Some(&&Subject::Status) {
            subjects.truncate(1);
        }
        subjects
    }

    /// Returns the row or answer in `others` that is most similar to `line`, with the columns or
    /// parts in which the two differ.
    fn closest(&self, line: &'a Line, others: &[&'a Line]) -> Option<(&'a Line, Vec<&'a Subject>)> {
        let each = others.iter().map(|o| (*o, self.differing(line, o)));
        // Among equally similar rows, prefer the one with the same key.
        each.min_by_key(|(other, subjects)| {
            let has_other_key = shared_key(line, other).is_none();
            (
                subjects.contains(&&Subject::Status),
                subjects.len(),
                has_other_key,
            )
        })
    }

    /// Returns the columns, or the parts of answers, that contain generated keys or tokens. They
    /// are reported if two runs have equal rows and answers apart from which of them refer to each
    /// other, because the wrong reference must be in one of these.
    fn renamed_subjects(&self) -> BTreeSet<Subject> {
        let is_data_equal = self.has_equal_data();
        let lines = self.ours.iter();
        let suspects = lines.filter(|line| line.actor().is_some() == is_data_equal);
        let cells = suspects.flat_map(|line| &line.cells);
        let renamed = cells.filter(|cell| cell.atoms.iter().any(|a| self.forms.is_renamed(a)));
        renamed.map(|cell| cell.subject.clone()).collect()
    }

    pub(crate) fn subjects(&self) -> BTreeSet<Subject> {
        let mut subjects = BTreeSet::new();
        for Excess { ours, theirs } in self.excess.values() {
            let own = ours.iter().map(|line| (line, theirs));
            for (line, others) in own.chain(theirs.iter().map(|line| (line, ours))) {
                match line.source {
                    Source::Row if ours.len() != theirs.len() => {
                        subjects.insert(Subject::Table(Arc::clone(&line.table)));
                    }
                    Source::Row | Source::Answer(_) if !others.is_empty() => {
                        let closest = self.closest(line, others).into_iter();
                        subjects.extend(closest.flat_map(|(_, differing)| differing).cloned());
                    }
                    _ => subjects.extend(line.cells.first().map(|cell| cell.subject.clone())),
                }
            }
        }
        if self.excess.is_empty() || (self.groups(false).next().is_none() && !self.has_equal_data())
        {
            subjects.extend(self.renamed_subjects());
        }
        subjects
    }

    /// Lists the tables whose rows differ from the serial run, and the external effects, such as
    /// HTTP calls, that happen more often than in that run.
    pub(crate) fn parts(&self) -> Differences {
        let mut parts = Differences::default();
        let subjects = self.subjects();
        let tables = BTreeSet::from_iter(subjects.iter().filter_map(Subject::table));
        parts.tables.extend(tables.into_iter().cloned());
        let extra = self.groups(false).flat_map(|group| &group.ours);
        let extra = Vec::from_iter(extra.map(|line| self.forms.erased_line(line)));
        for line in self.ours.iter().filter(|l| l.is_effect()) {
            if extra.contains(&self.forms.erased_line(line)) {
                parts
                    .events
                    .extend(line.cells[0].value.as_str().map(Arc::from));
            }
        }
        parts
    }

    /// Describes how often the external effect `line`, such as an HTTP call, has happened in the
    /// run being described and in the serial run.
    fn effect(&self, line: &Line) -> Remark {
        let own = self.forms.erased_line(line);
        let count = |lines: &[&Line]| {
            let same = lines.iter().filter(|l| self.forms.erased_line(l) == own);
            times(same.count())
        };
        let text = show_cell(line, &line.cells[0]);
        let ours = count(&self.ours);
        let theirs = count(&self.theirs);
        (0, format!("`{text}` happens {ours} instead of {theirs}"))
    }

    /// Describes one column in which the row `line` differs from the most similar row in `others`.
    /// If several columns differ, a numeric one is preferred.
    fn column(&self, line: &'a Line, others: &[&'a Line]) -> Option<Remark> {
        let (other, subjects) = self.closest(line, others)?;
        let table = &line.table;
        if subjects.is_empty() {
            return Some((1, format!("{table} has its columns in another order")));
        }
        let describe = |subject: &Subject| {
            let theirs = find_cell(other, subject);
            let Some(ours) = find_cell(line, subject) else {
                return Some((1, format!("{table} lacks the column {}", theirs?.column)));
            };
            let Some(theirs) = theirs else {
                return Some((1, format!("{table} also has the column {}", ours.column)));
            };
            let is_number = matches!(&ours.atoms[..], [(_, atom)] if atom.number().is_some());
            let change = match line.source {
                Source::Shift => "the change of ",
                _ => "",
            };
            let row = shared_key(line, other)
                .map(|key| format!(" where {} = {}", key.column, show_cell(line, key)));
            let text = format!(
                "{change}{table}.{} is {} instead of {}{}",
                ours.column,
                show_cell(line, ours),
                show_cell(line, theirs),
                row.unwrap_or_default()
            );
            Some((if is_number { 0 } else { 2 }, text))
        };
        let remarks = subjects.into_iter().filter_map(describe);
        remarks.min_by_key(|(rank, _)| *rank)
    }

    /// Describes the first part, such as the status or a JSON field, in which the response or
    /// process result `line` differs from the most similar one in `others`.
    fn answer(&self, line: &'a Line, others: &[&'a Line]) -> Option<Remark> {
        let (other, subjects) = self.closest(line, others)?;
        let subject = *subjects.first()?;
        let actor = &line.table;
        let text = if matches!(subject, Subject::Status | Subject::ExitStatus) {
            let ours = &line.cells[0].value;
            let theirs = &other.cells[0].value;
            format!("{actor} is {ours} instead of {theirs}")
        } else if let Some((ours, theirs)) = find_cell(line, subject).zip(find_cell(other, subject))
            && let Some(difference) = page_difference(self.forms, ours, theirs)
        {
            format!("{actor} {difference} in its body")
        } else {
            let atoms = |line| find_cell(line, subject).map_or(&[][..], |cell| &cell.atoms);
            let ours = atoms(line);
            let theirs = atoms(other);
            let hash = |placed| self.forms.erased_atom(placed);
            let pairs = ours.iter().zip(theirs);
            let at = pairs.take_while(|(a, b)| hash(*a) == hash(*b)).count();
            let part = match subject {
                Subject::Body(Some(field)) => format!("`{field}`"),
                Subject::Redirect => "its redirect".to_owned(),
                _ => "its body".to_owned(),
            };
            let is_surplus = matches!(theirs, [] | [(_, Atom::Null)]) && at < ours.len();
            let ours = show_atom(self.forms, ours.get(at));
            if is_surplus && self.is_in_every_answer(line, subject) {
                format!("each gets {ours} in {part}, where one of them should get nothing")
            } else {
                let theirs = show_atom(self.forms, theirs.get(at));
                format!("{actor} has {ours} instead of {theirs} in {part}")
            }
        };
        Some((3, text))
    }

    /// Returns whether the run being described has several answers, and all of them agree with the
    /// answer `line` in the part `subject`, as when two requests have got the same voucher.
    fn is_in_every_answer(&self, line: &Line, subject: &Subject) -> bool {
        let part = |line: &Line| Some(self.forms.erased_cell(find_cell(line, subject)?));
        let lines = self.ours.iter();
        let mut answers = lines.filter(|other| matches!(other.source, Source::Answer(_)));
        answers.clone().count() > 1 && answers.all(|other| part(other) == part(line))
    }

    fn remark(&self, Excess { ours, theirs }: &Excess<'a>) -> Option<Remark> {
        let line = *ours.iter().chain(theirs).next()?;
        match line.source {
            Source::Effect { .. } => Some(self.effect(line)),
            Source::Answer(_) => self.answer(line, theirs),
            Source::Output(_) => {
                let text = show_cell(line, &line.cells[0]);
                let direction = if ours.is_empty() { "less" } else { "more" };
                Some((3, format!("{} has `{text}` {direction} often", line.table)))
            }
            Source::Order => order(line, theirs),
            Source::Row | Source::Shift if ours.len() == theirs.len() => self.column(line, theirs),
            Source::Row | Source::Shift => {
                let rows = match ours.len().abs_diff(theirs.len()) {
                    1 => "1 row".to_owned(),
                    count => format!("{count} rows"),
                };
                let direction = if ours.len() > theirs.len() {
                    "many"
                } else {
                    "few"
                };
                Some((1, format!("{} has {rows} too {direction}", line.table)))
            }
        }
    }

    /// Describes each difference, starting with the most informative. These are the differences in
    /// responses and outputs if `are_answers` is true, and those in rows and effects otherwise.
    fn ranked(&self, are_answers: bool) -> Vec<Symptom> {
        let describe = |group: &Excess<'a>| {
            let (rank, text) = self.remark(group)?;
            let line = group.ours.iter().chain(&group.theirs).next()?;
            let is_stored = matches!(line.source, Source::Row | Source::Shift | Source::Order);
            let table = is_stored.then(|| line.table.to_string());
            Some((rank, Symptom { table, text }))
        };
        let mut found = Vec::from_iter(self.groups(are_answers).filter_map(describe));
        found.sort_by_key(|(rank, _)| *rank);
        found.into_iter().map(|(_, symptom)| symptom).collect()
    }

    /// Describes how the rows and the effects differ. If they are equal, it describes how the
    /// responses and outputs differ instead. The result is never empty.
    pub(crate) fn symptoms(&self) -> Vec<Symptom> {
        let has_equal_data = self.has_equal_data();
        let found = self.ranked(has_equal_data);
        if !found.is_empty() {
            return found;
        }
        let text = if has_equal_data {
            "a response or an output has a key or a token that is not stored in the database, or \
             that belongs to the wrong row"
        } else {
            "new rows refer to the wrong keys, or share a generated value"
        };
        vec![Symptom {
            table: None,
            text: text.to_owned(),
        }]
    }
}

/// Joins the descriptions of the first few differences with semicolons. If there are more, it
/// appends their number, as in `and 3 more`.
pub(crate) fn sentence(symptoms: &[Symptom]) -> String {
    let more = symptoms.len().saturating_sub(DIFFERENCES_SHOWN);
    let shown = symptoms.iter().take(DIFFERENCES_SHOWN);
    let mut parts = Vec::from_iter(shown.map(|symptom| symptom.text.clone()));
    parts.extend((more > 0).then(|| format!("and {more} more")));
    parts.join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_text_is_visible() {
        assert_eq!(show("member", "city", &Value::Text("".into())), "''");
    }

    #[test]
    fn a_page_is_quoted_without_its_tags_and_tokens() {
        let page = "<div id=\"a\">\n <p>Already\n invited.</p><b>Key x7Kq9</b></div>";
        let texts = page_texts(page);
        assert_eq!(
            Vec::from_iter(texts.iter().map(|text| &text.shown)),
            ["Already invited.", "Key …"]
        );
    }
}
