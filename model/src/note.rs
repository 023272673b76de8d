//! Remarks on a verdict, and the settings that they refer to.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::fault::FaultKind;

/// The number of [subjects](Note::about) that a note names. A program that writes its values into the SQL
/// text can send any number of statements.
pub const SUBJECTS_SHOWN_MAX: usize = 3;

/// A remark on a verdict, in one sentence.
///
/// A note may mention a setting, which is spelled differently in a scenario file and on the command
/// line. The settings are therefore stored separately from the text, and are filled in by
/// [`render`](Self::render). `Display` uses the spelling of a scenario file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Note {
    /// What the note is about.
    pub kind: NoteKind,
    /// Where a report shows the note.
    #[serde(default)]
    pub placement: Placement,
    /// The names with which the sentence begins, if it is [about](Note::about) any.
    #[serde(default)]
    subjects: BTreeSet<String>,
    /// The text before the first setting.
    text: String,
    /// Each setting, with its value and the text that follows it.
    settings: Vec<(Setting, String, String)>,
}

/// The subject of a [`Note`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NoteKind {
    /// Part of the code under test never ran, or did not do what it seems meant to do.
    Coverage,
    /// The search made an assumption, or skipped some possible runs.
    Assumption,
    /// How the verdict came about, or what to do about it.
    Hint,
    /// Some statements can deadlock, although that has violated no property.
    Deadlock,
}

/// The place of a [`Note`] in a report. Verbose reports and JSON have every note.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Placement {
    /// The note concerns the whole verdict, and is always shown.
    #[default]
    Verdict,
    /// The note weakens the [row](crate::fault::FaultRow) of this kind of fault, or with `None` the row
    /// without a fault. It is always shown, and below that row if the report has it.
    Row(Option<FaultKind>),
    /// The short report of a pass leaves the note out. Such a note is true of nearly every program, or
    /// explains something that the table of faults already states.
    Background,
    /// Only a verbose report shows the note, whatever the verdict. Such a note says how Rowlock came upon a
    /// run, or repeats what the story of a job tells.
    Verbose,
}

/// A setting that a [`Note`] recommends, or a bound that it names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Setting {
    /// Recommends a list of faults, such as `delay,crash`, which is the [value](Note::setting_to).
    Faults,
    /// Recommends a budget, whose number of steps is the [value](Note::setting_to).
    Budget,
    /// Names `bounds.max_delay`, the longest time for which a program may be paused.
    MaxDelay,
    /// Recommends setting `bounds.clock` to 1, so that the simulated clock can jump forward once.
    OneClockAdvance,
    /// Recommends declaring that the processes need not conflict.
    NoContention,
    /// Names `bounds.sleeps`, the number of sleeps that each process may finish without counting
    /// against `bounds.clock`.
    SleepBound,
    /// Names `bounds.clock`, which limits how often the simulated clock jumps forward.
    ClockBound,
    /// Recommends adding the address of an HTTP service to `allow_services`, so that programs may
    /// call it and the order of those calls is explored.
    AllowService,
    /// Recommends declaring that a service does not affect the result.
    TrustService,
    /// Gives an example of a property that the user could state for workers that never exit.
    WorkerProperty,
    /// Recommends a statement that adds a job for workers that never exit.
    Enqueue,
    /// Recommends accepting the failures of a program.
    MayFail,
}

impl Setting {
    /// Returns the words that name or recommend this setting in the syntax of a scenario file, such
    /// as "set `may_fail = true`".
    pub fn file_phrase(self) -> &'static str {
        match self {
            Setting::Faults => "set `bounds.faults = \"{value}\"`",
            Setting::Budget => "set `budget = {value}`",
            Setting::MaxDelay => "`bounds.max_delay`",
            Setting::OneClockAdvance => "set `bounds = { clock = 1 }`",
            Setting::NoContention => "if this is intended, set `allow_no_contention = true`",
            Setting::MayFail => "set `may_fail = true`",
            Setting::SleepBound => "`bounds.sleeps`",
            Setting::ClockBound => "`bounds.clock`",
            Setting::AllowService => "add its address to `allow_services`",
            Setting::TrustService => "add its address to `trust_services`",
            Setting::Enqueue => "set `enqueue = \"INSERT INTO job (id) VALUES ({n})\"`",
            Setting::WorkerProperty => {
                "add a `[[never]]` table with `sql = \"SELECT id FROM job WHERE runs > 1\"`"
            }
        }
    }
}

impl Note {
    /// Creates a note that refers to no setting.
    pub fn new(kind: NoteKind, text: impl Into<String>) -> Note {
        Note {
            kind,
            placement: Placement::Verdict,
            subjects: BTreeSet::new(),
            text: text.into(),
            settings: Vec::new(),
        }
    }

    /// Creates a note of the kind [`NoteKind::Coverage`].
    pub fn coverage(text: impl Into<String>) -> Note {
        Note::new(NoteKind::Coverage, text)
    }

    /// Creates a note of the kind [`NoteKind::Assumption`].
    pub fn assumption(text: impl Into<String>) -> Note {
        Note::new(NoteKind::Assumption, text)
    }

    /// Creates a note of the kind [`NoteKind::Hint`].
    pub fn hint(text: impl Into<String>) -> Note {
        Note::new(NoteKind::Hint, text)
    }

    /// Begins the sentence with a list of `subjects`, such as statements.
    #[must_use]
    pub fn about(mut self, subjects: BTreeSet<String>) -> Note {
        self.subjects = subjects;
        self
    }

    /// Appends the note to `notes`. It replaces an earlier note that says the same, and takes over the
    /// [subjects](Self::about) of that note.
    pub fn merge_into(mut self, notes: &mut Vec<Note>) {
        let says_same = |other: &Note| other.clone().about(self.subjects.clone()) == self;
        if let Some(at) = notes.iter().position(says_same) {
            self.subjects.extend(notes.remove(at).subjects);
        }
        notes.push(self);
    }

    /// Marks the note as one that weakens the [row](Placement::Row) of `fault`.
    #[must_use]
    pub fn under_row(mut self, fault: Option<FaultKind>) -> Note {
        self.placement = Placement::Row(fault);
        self
    }

    /// Marks the note as [background](Placement::Background), which the short report of a pass leaves out.
    #[must_use]
    pub fn in_background(mut self) -> Note {
        self.placement = Placement::Background;
        self
    }

    /// Marks the note as one that only a [verbose](Placement::Verbose) report shows.
    #[must_use]
    pub fn only_if_verbose(mut self) -> Note {
        self.placement = Placement::Verbose;
        self
    }

    /// Continues the sentence with the phrase for `setting`, and then with `rest`.
    #[must_use]
    pub fn setting(self, setting: Setting, rest: impl Into<String>) -> Note {
        self.setting_to(setting, "", rest)
    }

    /// Like [`setting`](Self::setting), with `value` in place of `{value}` in the phrase.
    #[must_use]
    pub fn setting_to(mut self, setting: Setting, value: &str, rest: impl Into<String>) -> Note {
        self.settings.push((setting, value.to_owned(), rest.into()));
        self
    }

    /// Returns the sentence, with each setting spelled by `phrase`.
    pub fn render(&self, phrase: fn(Setting) -> &'static str) -> String {
        let mut names = Vec::from_iter(self.subjects.iter().map(String::as_str));
        if names.len() > SUBJECTS_SHOWN_MAX {
            names.truncate(SUBJECTS_SHOWN_MAX);
            names.push("others");
        }
        let mut text = match &names[..] {
            [] => self.text.clone(),
            [only] => format!("{only} {}", self.text),
            [earlier @ .., last] => format!("{} and {last} {}", earlier.join(", "), self.text),
        };
        for (setting, value, rest) in &self.settings {
            text += &phrase(*setting).replace("{value}", value);
            text += rest;
        }
        text
    }
}

impl fmt::Display for Note {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.render(Setting::file_phrase))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notes_that_differ_only_in_their_subjects_are_merged() {
        let mut notes = Vec::new();
        let mut add = |subjects: &[&str], text: &str| {
            let subjects = subjects.iter().map(ToString::to_string).collect();
            let note = Note::assumption(text).about(subjects);
            note.merge_into(&mut notes);
            Vec::from_iter(notes.iter().map(Note::to_string)).join("; ")
        };
        assert_eq!(add(&["b"], "may tie"), "b may tie");
        assert_eq!(add(&["a", "b"], "may tie"), "a and b may tie");
        assert_eq!(add(&["c"], "may wait"), "a and b may tie; c may wait");
        let all = "c may wait; a, b, c and others may tie";
        assert_eq!(add(&["c", "d"], "may tie"), all);
    }
}
