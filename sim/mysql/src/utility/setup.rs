//! Runs a setup script, which may be a dump, one statement at a time. A definition that is
//! unsupported does not end the script: its object is recorded as [not modeled](super::unmodeled).

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::database::{Database as _, Progress, Request, Response};
use rowlock_engine::stamp;
use rowlock_model::schedule::SessionId;
use rowlock_model::sql_text::skip_quoted_or_comment;
use rowlock_model::{BatchResult, DbError, Dialect, ErrorClass, mysql_script};

use super::unmodeled::{Gap, Object, key};
use crate::database::MySql;

/// The settings that a dump changes for the definition of a single object.
const DEFINITION_SETTINGS: [&str; 4] = [
    "SQL_MODE",
    "CHARACTER_SET_CLIENT",
    "CHARACTER_SET_RESULTS",
    "COLLATION_CONNECTION",
];

/// The words of a statement, which is all that is known about one that cannot be parsed.
struct Words<'s>(Vec<&'s str>);

impl<'s> Words<'s> {
    /// Splits a statement into keywords and names, leaving out comments, strings and qualifiers.
    fn new(sql: &'s str) -> Words<'s> {
        let is_word = |c: char| c.is_alphanumeric() || c == '_' || c == '$';
        let mut words = Vec::new();
        let mut at = 0;
        while let Some(c) = sql[at..].chars().next() {
            let rest = &sql[at..];
            if let Some(body) = rest.strip_prefix("/*!").or(rest.strip_prefix("/*M!")) {
                at = sql.len() - body.trim_start_matches(|c: char| c.is_ascii_digit()).len();
            } else if let Some(end) = skip_quoted_or_comment(sql, at, Dialect::MySql) {
                words.extend((c == '`').then(|| sql[at..end].trim_matches('`')));
                at = end;
            } else if is_word(c) {
                let length = rest.find(|c| !is_word(c)).unwrap_or(rest.len());
                words.push(&rest[..length]);
                at += length;
            } else {
                if c == '.' {
                    words.pop();
                }
                at += c.len_utf8();
            }
        }
        Words(words)
    }

    fn is(&self, at: usize, keyword: &str) -> bool {
        self.0
            .get(at)
            .is_some_and(|word| word.eq_ignore_ascii_case(keyword))
    }

    fn find(&self, keyword: &str) -> Option<usize> {
        (0..self.0.len()).find(|at| self.is(*at, keyword))
    }

    /// Returns the name after the keyword at `at`, skipping `IF [NOT] EXISTS`.
    fn name_after(&self, at: usize) -> Option<&'s str> {
        let skipped = if self.is(at + 1, "IF") {
            2 + usize::from(self.is(at + 2, "NOT"))
        } else {
            0
        };
        self.0.get(at + 1 + skipped).copied()
    }

    /// Returns the kind of object that a DDL statement is about, and the position of that keyword.
    fn kind(&self) -> Option<(&'static str, usize)> {
        const KINDS: [&str; 8] = [
            "TABLE",
            "VIEW",
            "INDEX",
            "TRIGGER",
            "FUNCTION",
            "PROCEDURE",
            "EVENT",
            "SEQUENCE",
        ];
        (1..12).find_map(|at| Some((KINDS.into_iter().find(|kind| self.is(at, kind))?, at)))
    }

    /// Returns the object that a DDL statement defines, changes or drops.
    fn subject(&self) -> Option<(Object, &'s str)> {
        let (object, at) = match self.kind()? {
            ("TABLE" | "VIEW" | "SEQUENCE", at) => (Object::Relation, at),
            ("INDEX" | "TRIGGER", _) => (Object::Relation, self.find("ON")?),
            ("FUNCTION", at) => (Object::Function, at),
            ("PROCEDURE", at) => (Object::Procedure, at),
            _ => return None,
        };
        Some((object, self.name_after(at)?))
    }
}

/// What the statements so far mean for the rest of a script.
#[derive(Default)]
struct Loader<'s> {
    is_dump: bool,
    /// The settings that could not be changed, with the reason.
    failed_settings: BTreeMap<String, DbError>,
    /// The words of each enabled event, by name.
    events: BTreeMap<&'s str, Vec<&'s str>>,
    /// The words of each routine, view and trigger, by its lowercase name or that of its table.
    bodies: BTreeMap<String, Vec<&'s str>>,
}

impl MySql {
    /// Runs a setup script. The response has no results, only the error that ended the script.
    pub(crate) fn load(&mut self, session: SessionId, script: &str) -> Progress {
        self.is_loading = false;
        let error = self.load_statements(session, script).err();
        self.is_loading = true;
        Progress::Done(Response::Batch(Ok(BatchResult {
            replies: Vec::new(),
            error,
            status: self.store.session(session).status(),
        })))
    }

    fn load_statements(&mut self, session: SessionId, script: &str) -> Result<(), DbError> {
        let script = mysql_script::translate(script);
        let mut loader = Loader {
            is_dump: script.is_dump,
            ..Loader::default()
        };
        let mut statements = script.statements.iter().cloned();
        while let Some(mut range) = statements.next() {
            while let Err(mut error) =
                self.load_statement(session, &script.sql[range.clone()], &mut loader)
            {
                // Without `DELIMITER`, a semicolon in a stored program can look like its end.
                if error.is_parser_failure()
                    && error.position == Some(range.len())
                    && let Some(next) = statements.next()
                {
                    range.end = next.end;
                    continue;
                }
                error.position = Some(range.start + error.position.unwrap_or(0));
                return Err(error);
            }
        }
        self.record_events(&loader);
        loader
            .failed_settings
            .into_values()
            .next()
            .map_or(Ok(()), |error| Err(error.at(script.sql.len())))
    }

    fn load_statement<'s>(
        &mut self,
        session: SessionId,
        sql: &'s str,
        loader: &mut Loader<'s>,
    ) -> Result<(), DbError> {
        let words = Words::new(sql);
        let creates = words.is(0, "CREATE");
        let drops = words.is(0, "DROP");
        match (words.kind(), words.subject()) {
            (Some(("EVENT", at)), _) if creates || drops => {
                let name = words.name_after(at).unwrap_or_default();
                loader.events.remove(name);
                if creates
                    && words
                        .find("DISABLE")
                        .is_none_or(|at| Some(at) > words.find("DO"))
                {
                    loader.events.insert(name, words.0);
                }
                return Ok(());
            }
            (Some(("TRIGGER" | "FUNCTION" | "PROCEDURE" | "VIEW", _)), Some((_, name)))
                if creates =>
            {
                loader
                    .bodies
                    .entry(name.to_ascii_lowercase())
                    .or_default()
                    .extend(&words.0);
            }
            (Some(("TABLE" | "VIEW" | "FUNCTION" | "PROCEDURE", _)), Some((object, name)))
                if drops =>
            {
                self.change_unmodeled(|gaps| drop(gaps.remove(&key(object, name))));
            }
            _ => {}
        }
        let result = match loader.failed_settings.values().next() {
            Some(error) if !words.is(0, "SET") && !drops => Err(error.clone()),
            _ => self.run_to_end(session, sql),
        };
        let setting = DEFINITION_SETTINGS
            .iter()
            .find(|name| words.is(0, "SET") && words.is(1, name));
        let Err(error) = result else {
            if let Some(name) = setting {
                loader.failed_settings.remove(*name);
            }
            return Ok(());
        };
        if error.class != ErrorClass::Unsupported && !(loader.is_dump && error.is_parser_failure())
        {
            return Err(error);
        }
        match setting.filter(|_| loader.is_dump) {
            Some(name) => {
                let error = DbError {
                    position: None,
                    ..error
                };
                loader.failed_settings.insert((*name).to_owned(), error);
                Ok(())
            }
            None if self.skip(&words, &error, loader.is_dump) => Ok(()),
            None => Err(error),
        }
    }

    fn run_to_end(&mut self, session: SessionId, sql: &str) -> Result<(), DbError> {
        match self.submit(session, &Request::Batch(sql.into())) {
            Progress::Done(response) => response.error().cloned().map_or(Ok(()), Err),
            Progress::Blocked | Progress::Paused => {
                Err(DbError::unsupported("a setup script that blocks", None))
            }
        }
    }

    /// Records the object that an unsupported statement would have changed. Returns false if the
    /// statement may also have changed others.
    fn skip(&mut self, words: &Words<'_>, error: &DbError, is_dump: bool) -> bool {
        let schema = self.store.schema();
        let subject = if words.is(0, "LOCK") && is_dump {
            return true;
        } else if words.is(0, "CREATE") || (words.is(0, "ALTER") && words.find("RENAME").is_none())
        {
            words.subject()
        } else if words.is(0, "INSERT") && words.is(1, "INTO") && words.find("UPDATE").is_none() {
            // A trigger or a stored function can write to other tables.
            let is_routine = |word: &&str| {
                let mut programs = schema.programs();
                programs.any(|stored| stored.program.name.eq_ignore_ascii_case(word))
                    || schema.unmodeled.check(Object::Function, word).is_err()
            };
            let is_isolated = |name: &&str| {
                let gap = schema.unmodeled.0.get(&key(Object::Relation, name));
                !schema.has_triggers(name)
                    && schema.view(name).is_none()
                    && !gap.is_some_and(|gap| gap.writes_elsewhere)
                    && (is_dump || !words.0.iter().any(is_routine))
            };
            words
                .name_after(1)
                .filter(is_isolated)
                .map(|name| (Object::Relation, name))
        } else {
            None
        };
        let Some((object, name)) = subject else {
            return false;
        };

        let feature = if error.is_parser_failure() {
            "syntax that the parser does not know"
        } else {
            error.feature().lines().next().unwrap_or_default()
        };
        let references = (0..words.0.len()).filter(|at| words.is(*at, "REFERENCES"));
        let parents = references.filter_map(|at| words.name_after(at));
        self.change_unmodeled(|gaps| {
            let gap = gaps.entry(key(object, name)).or_default();
            // The statement may have failed only because the object is already recorded.
            if !feature.starts_with(&format!("`{name}`")) {
                gap.features.push(feature.to_owned());
            }
            gap.parents.extend(parents.map(Arc::from));
            gap.writes_elsewhere |=
                !words.is(0, "INSERT") && matches!(words.kind(), Some(("TRIGGER" | "VIEW", _)));
        });
        true
    }

    /// Records the tables that an event names, directly or through views, routines and triggers,
    /// because the event can change them at any time.
    fn record_events(&mut self, loader: &Loader<'_>) {
        for (event, words) in &loader.events {
            let mut pending = words.clone();
            let mut seen = BTreeSet::new();
            while let Some(word) = pending.pop() {
                if seen.insert(word) {
                    pending.extend(
                        loader
                            .bodies
                            .get(&word.to_ascii_lowercase())
                            .into_iter()
                            .flatten(),
                    );
                }
            }
            seen.retain(|word| self.store.schema().table(word).is_some());
            self.change_unmodeled(|gaps| {
                for table in seen {
                    let gap = gaps.entry(key(Object::Relation, table)).or_default();
                    gap.features.push(format!("the event {event}"));
                }
            });
        }
    }

    fn change_unmodeled(&mut self, change: impl FnOnce(&mut BTreeMap<(Object, String), Gap>)) {
        let schema = self.store.schema_mut();
        change(&mut Rc::make_mut(&mut schema.unmodeled).0);
        schema.stamp = stamp::fresh();
    }
}
