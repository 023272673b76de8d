//! Turns coverage into the reasons for a `vacuous` verdict and into notes.

use rowlock_model::finding::FindingKind;
use rowlock_model::inconclusive::{RejectedStep, VacuousReason};
use rowlock_model::note::{Note, NoteKind, Setting};
use rowlock_model::sql_text::{names_clock, statements, words};
use rowlock_model::verdict::{Bounds, Verdict};
use rowlock_model::{DbError, Dialect, ErrorClass, Property};

use super::{Coverage, SleepCoverage, StatementCoverage};
use crate::explorer::ActiveExploration;
use crate::program::DeclaredStep;
use crate::state::connect_script::ConnectChange;

/// The maximum number of characters of SQL that a note quotes to identify a step without a name.
const SQL_SHOWN_MAX: usize = 60;

impl ActiveExploration {
    pub(super) fn coverage(&self) -> Vec<Coverage<'_>> {
        let programs = self.specs.iter().zip(&self.global.tries);
        programs
            .map(|(spec, trie)| Coverage::new(spec, trie))
            .collect()
    }

    /// Returns the reason why part of a program cannot have run as intended, if there is one.
    pub(crate) fn coverage_gap(&self) -> Option<String> {
        let coverage = self.coverage();
        let invalid = coverage.iter().find_map(Coverage::ignored_invalid_sql);
        let bounds = &self.scope.bounds;
        invalid
            .or_else(|| {
                coverage
                    .iter()
                    .find_map(|c| c.dead_end(self.global.db.dialect()))
            })
            .or_else(|| coverage.iter().find_map(|c| c.endless_sleep(bounds)))
            .or_else(|| self.schema_change_on_connect())
    }

    /// Returns the name of a process whose connect script (the SQL that runs on each new session)
    /// has made `change`, if there are at least two processes. The change could fail if another
    /// process ran at the same time. The search does not check that, because these scripts run one
    /// after another before it begins.
    fn process_that_changed(&self, change: ConnectChange) -> Option<&str> {
        let config = &self.global.config;
        if config.actors.len() < 2 {
            return None;
        }
        let mut changes = config.changes_on_connect.iter();
        let (_, program) = changes.find(|(made, _)| *made == change)?;
        Some(&self.specs[*program].name)
    }

    fn schema_change_on_connect(&self) -> Option<String> {
        let name = self.process_that_changed(ConnectChange::Schema)?;
        Some(format!(
            "the connect script of `{name}` changes the schema, but connect scripts run one after \
             another, so races of that change were not checked; move it into a step to check it, \
             or into the setup if it cannot race"
        ))
    }

    /// Returns a note if a connect script has switched SQLite's journal mode. Unlike a schema
    /// change, this does not make the verdict `vacuous`. Most applications set the mode whenever
    /// they connect, which changes the file only the first time, so the search still covers every
    /// later start.
    fn journal_mode_note(&self) -> Option<Note> {
        let name = self.process_that_changed(ConnectChange::JournalMode)?;
        Some(Note::assumption(format!(
            "the connect script of `{name}` switches the journal mode, but connect scripts run one \
             after another, so a conflict during the first switch was not checked; move the \
             `PRAGMA` into a step to check it"
        )))
    }

    /// Returns whether a note names the statements of a deadlock, or says that one can abort a process.
    pub(crate) fn has_named_deadlock(&self) -> bool {
        self.global.db.deadlocks().iter().next().is_some()
            || self.coverage().iter().any(|c| c.deadlock_note().is_some())
    }

    /// Returns the notes that accompany `verdict`, one sentence each.
    pub(crate) fn notes(&self, verdict: &Verdict) -> Vec<Note> {
        let dialect = self.global.db.dialect();
        let mut passed = self.global.config.tolerated.iter();
        let has_reported_failure =
            passed.any(|finding| matches!(finding.kind, FindingKind::Failed | FindingKind::Error));
        match verdict {
            Verdict::Holds | Verdict::Vacuous(_) => {}
            Verdict::Violated(violation) if violation.property == Property::Stuck => {
                return self
                    .coverage()
                    .iter()
                    .filter_map(|coverage| coverage.uncommitted_note(dialect))
                    .chain(self.false_alarm_notes())
                    .collect();
            }
            Verdict::Violated(_) | Verdict::Review(_) => {
                let coverage = self.coverage();
                let programs = coverage
                    .iter()
                    .filter_map(|each| each.spec.external.as_ref());
                let notes = programs.flat_map(|program| program.notes(has_reported_failure));
                let hints = notes.filter(|note| note.kind == NoteKind::Hint);
                return hints.chain(self.false_alarm_notes()).collect();
            }
            Verdict::Incomplete(_) if verdict.is_clean_sample() => {
                let evidence = self.checks.evidence_notes.clone();
                return [evidence, self.deadlock_notes(), self.reduction_notes()].concat();
            }
            // A check of programs can still pass in its episodes.
            Verdict::Incomplete(_) if self.global.config.has_programs => {
                return [self.deadlock_notes(), self.reduction_notes()].concat();
            }
            Verdict::Incomplete(_) => return self.reduction_notes(),
            _ => return Vec::new(),
        }
        let bounds = &self.scope.bounds;
        let all = self.coverage();
        let has_slept = all.iter().any(Coverage::has_slept);
        let mut notes = Vec::new();
        if *verdict == Verdict::Holds {
            notes.clone_from(&self.checks.evidence_notes);
        }
        for (coverage, left_asleep) in all.iter().zip(&self.checks.left_asleep) {
            let unexercised = coverage
                .error_notes(dialect)
                .into_iter()
                .chain(coverage.skipped_step_notes())
                .chain(coverage.deadlock_note());
            notes.extend(unexercised.map(Note::coverage));
            if let Some(program) = &coverage.spec.external {
                notes.extend(program.notes(has_reported_failure));
                continue;
            }
            notes.extend(coverage.uncommitted_note(dialect));
            notes.extend(coverage.canceled_timer_notes(bounds));
            if *left_asleep && coverage.endless_sleep(bounds).is_none() {
                let note = Note::assumption(format!(
                    "some runs are cut off while `{}` is asleep, so their end is not checked; to \
                     follow them further, raise ",
                    coverage.spec.name
                ));
                let current = format!(", which is {}", bounds.sleeps);
                notes.push(note.setting(Setting::SleepBound, current));
            }
            if bounds.clock == 0 {
                notes.extend(coverage.frozen_clock_note(dialect, has_slept));
            }
        }
        if let Verdict::Vacuous(VacuousReason::NotExercised(reason)) = verdict {
            notes.retain(|note| note.to_string() != *reason);
        }
        notes.extend(self.deadlock_notes());
        if self.global.findings.has_timed_out_cycle {
            notes.push(Note::coverage(
                "sessions can wait for each other in a cycle until a timeout ends it, which does not \
                 count as a deadlock because the server reports none",
            ));
        }
        notes.extend(self.journal_mode_note());
        notes.extend(self.start_time_notes().into_iter().map(Note::assumption));
        if self.global.findings.has_skipped_deadlines {
            notes.push(Note::assumption(
                "a comparison with the clock changes its result again and again as time passes; \
                 only the first few of these changes were checked, so a race at a later one can be \
                 missed",
            ));
        }
        if self.global.findings.has_longer_timeouts {
            let note = Note::assumption(
                "a timeout on the server is too long to expire in this check; to check what \
                 happens when it does, raise ",
            );
            notes.push(note.setting(Setting::MaxDelay, ""));
        }
        if bounds.preemptions == 0 && self.global.db.has_contended_tables() {
            notes.push(Note::assumption(
                "statements are not interrupted between their table locks, so a deadlock between a \
                 schema change and a single statement can be missed; to check that, leave the \
                 granularity at `row` and `bounds.preemptions` above 0",
            ));
        }
        notes.extend(self.pool_note());
        notes.extend(self.difference_notes());
        if self.checks.left_to_server_timer && bounds.clock > 0 {
            let note = Note::assumption(
                "some runs are cut off while a statement waits for a sleep in SQL or for a server \
                 timeout, so their end is not checked; to follow them further, raise ",
            );
            let current = format!(", which is {}", bounds.clock);
            notes.push(note.setting(Setting::ClockBound, current));
        }
        notes.extend(self.reduction_notes());
        notes
    }

    /// Returns a note if a client has had to wait for a server connection of the connection pooler,
    /// so that the size of the pool has limited how many transactions overlapped.
    pub(crate) fn pool_note(&self) -> Option<Note> {
        if !self.global.findings.has_exhausted_pool {
            return None;
        }
        let limit = match self.global.db.pool_size() {
            1 => "no transactions overlapped".to_owned(),
            size => format!("at most {size} transactions overlapped"),
        };
        Some(Note::assumption(format!(
            "{limit}, because clients had to wait for a server connection of the pooler; a larger \
             pool can have races that this check has not tried"
        )))
    }

    /// Returns a note for each script or Rust process that reads its clock before its first
    /// request. That reading happens before the search can advance the clock, so no run covers a
    /// later start of the process.
    fn start_time_notes(&self) -> Vec<String> {
        let global = &self.global;
        let mut programs: Vec<usize> = global
            .config
            .actors
            .iter()
            .zip(&global.config.initial_nodes)
            .filter(|(actor, node)| global.tries[actor.trie].node(**node).reads_clock())
            .filter(|(actor, _)| !actor.is_external && self.scope.bounds.clock > 0)
            .map(|(actor, _)| actor.trie)
            .collect();
        programs.dedup();
        let note = |program: usize| {
            format!(
                "`{}` reads its clock before its first step, so that reading is always the start \
                 time; to let it start later, put another step first",
                self.specs[program].name
            )
        };
        programs.into_iter().map(note).collect()
    }
}

impl Coverage<'_> {
    fn declared(&self, statement: &StatementCoverage) -> Option<&DeclaredStep> {
        let label = statement.label.as_ref()?;
        self.spec.steps.iter().find(|step| step.name == *label)
    }

    /// Returns the words that identify a step in a message, normally its name in backticks. A step
    /// from an SQL file has no name, and is identified by the beginning of its SQL and its
    /// `path:line`.
    pub(super) fn title(&self, statement: &StatementCoverage) -> String {
        let step = self.declared(statement);
        match step.and_then(|step| step.origin.as_ref()) {
            Some(origin) => format!("`{}` at {origin}", abbreviate(&statement.sql)),
            None => format!("`{}`", statement.name()),
        }
    }

    fn has_slept(&self) -> bool {
        self.sleeps
            .iter()
            .any(|entry| entry.ended && entry.sleep.micros > 0)
    }

    /// Describes invalid SQL whose error the process did not report.
    fn ignored_invalid_sql(&self) -> Option<String> {
        self.statements.iter().find_map(|statement| {
            let error = statement.invalid.as_ref().filter(|e| e.is_invalid_sql())?;
            // Report a parse error even if the process expects invalid SQL, because a real server
            // might accept a statement that the simulator cannot parse.
            if self.spec.allows_invalid_sql && !error.is_parser_failure() {
                return None;
            }
            Some(format!(
                "{} of `{}` is invalid SQL: {error}",
                self.title(statement),
                self.spec.name
            ))
        })
    }

    /// Describes the first step that fails in every run and thereby makes the check meaningless,
    /// for example because the later steps never run. See [`RejectedStep::dead_end`].
    fn dead_end(&self, dialect: Dialect) -> Option<String> {
        let mut statements = self.statements.iter();
        statements.find_map(|statement| self.describe_dead_end(statement, dialect))
    }

    fn describe_dead_end(&self, statement: &StatementCoverage, dialect: Dialect) -> Option<String> {
        let error = statement.rejection.as_ref()?;
        let step = self.declared(statement)?;
        if statement.succeeded || step.continues_on_error {
            return None;
        }
        let rejected = RejectedStep {
            title: self.title(statement),
            process: &self.spec.name,
            condition: step.condition.as_deref(),
            is_from_file: step.origin.is_some(),
            sql: &statement.sql,
            error,
        };
        let steps = self.spec.steps.iter();
        let unreached = steps
            .skip_while(|declared| declared.name != step.name)
            .filter(|later| later.sql.is_some() && !self.index.contains_key(&later.name));
        rejected.dead_end(unreached.map(|later| later.condition.as_deref()), dialect)
    }

    /// Describes a sleep that keeps the code after it from ever running.
    fn endless_sleep(&self, bounds: &Bounds) -> Option<String> {
        let name = &self.spec.name;
        let advice = format!(
            "to let more sleeps end, raise `bounds.sleeps`, which is {}",
            bounds.sleeps
        );
        let is_endless =
            |entry: &&SleepCoverage| entry.sleep.micros > 0 && !entry.ended && !entry.canceled;
        if let Some(entry) = self.sleeps.iter().find(is_endless) {
            return Some(format!(
                "`{name}` never wakes up from {}, so the code after it was not checked; {advice}",
                entry.name()
            ));
        }
        // Every sleep has ended in some run, but a process that sleeps in a loop can still use up
        // its sleeps before it reaches the code after the loop.
        (self.stays_asleep && !self.finishes).then(|| {
            format!(
                "`{name}` never finishes, because it is still asleep when the run is cut off; \
                 {advice}"
            )
        })
    }

    /// Returns a note for each timer that was always canceled before it fired.
    fn canceled_timer_notes(&self, bounds: &Bounds) -> Vec<Note> {
        let never_fires =
            |entry: &&SleepCoverage| entry.sleep.micros > 0 && !entry.ended && entry.canceled;
        let note = |entry: &SleepCoverage| {
            let (bound, value) = if entry.sleep.is_timeout {
                (Setting::ClockBound, bounds.clock)
            } else {
                (Setting::SleepBound, bounds.sleeps)
            };
            let process = &self.spec.name;
            let timer = entry.name();
            Note::coverage(format!(
                "`{process}` always cancels {timer} before it ends, so what happens when it ends \
                 was not checked; try raising "
            ))
            .setting(bound, format!(", which is {value}"))
        };
        self.sleeps.iter().filter(never_fires).map(note).collect()
    }

    /// Returns a note for each step that never succeeds, or that fails in some run with an error of
    /// `ErrorClass::Invalid`, such as a division by zero.
    fn error_notes(&self, dialect: Dialect) -> Vec<String> {
        let note = |statement: &StatementCoverage| {
            // Code that runs only after a connection is lost is expected to fail.
            let is_notable = |error: &&DbError| {
                error.class != ErrorClass::ConnectionLost || self.declared(statement).is_some()
            };
            let is_idle = self.declared(statement).is_some_and(|s| s.may_wait_forever);
            if is_idle && !statement.succeeded && statement.error.is_none() {
                let step = statement.name();
                let process = &self.spec.name;
                return Some(format!(
                    "`{process}` never wakes up from `{step}`, because the signal or notification \
                     that it waits for never arrives"
                ));
            }
            let (verb, error) = if statement.succeeded {
                ("can fail", statement.invalid.as_ref()?)
            } else {
                let error = statement.invalid.as_ref().or(statement.error.as_ref());
                ("never succeeds", error.filter(is_notable)?)
            };
            let step = self.title(statement);
            let process = &self.spec.name;
            Some(format!("{step} of `{process}` {verb}: {error}"))
        };
        let statements = self.statements.iter();
        statements
            .filter_map(|statement| {
                self.describe_dead_end(statement, dialect)
                    .or_else(|| note(statement))
            })
            .collect()
    }

    /// Returns notes on the steps that a process declares, but that no explored run executes.
    /// Consecutive steps that depend on the same condition share a note.
    fn skipped_step_notes(&self) -> Vec<String> {
        let mut skipped: Vec<(Option<&str>, Vec<String>)> = Vec::new();
        // The conditions of the steps that no run gets past, with `None` for an unconditional step.
        // The later steps that this keeps from running need no note of their own.
        let mut dead_ends = Vec::new();
        for step in self.spec.steps.iter().filter(|step| !step.closes_session) {
            if dead_ends.contains(&None) || dead_ends.contains(&step.condition) {
                continue;
            }
            let statement = self.index.get(&step.name).map(|at| &self.statements[*at]);
            let is_step = |entry: &&SleepCoverage| entry.label.as_ref() == Some(&step.name);
            let is_dead_end = match (statement, self.sleeps.iter().find(is_step)) {
                (Some(statement), _) => {
                    !statement.succeeded && statement.error.is_some() && !step.continues_on_error
                }
                (None, Some(entry)) => !entry.ended && !entry.canceled,
                (None, None) => {
                    let condition = step.condition.as_deref();
                    let name = format!("`{}`", step.name);
                    match skipped.last_mut().filter(|(last, _)| *last == condition) {
                        Some((_, names)) => names.push(name),
                        None => skipped.push((condition, vec![name])),
                    }
                    false
                }
            };
            if is_dead_end {
                dead_ends.push(step.condition.clone());
            }
        }
        let note = |(condition, names): (Option<&str>, Vec<String>)| {
            let never = format!("{} of `{}` never runs", names.join(", "), self.spec.name);
            match condition {
                Some(condition) => format!("{never}: {condition} is never true"),
                None => never,
            }
        };
        skipped.into_iter().map(note).collect()
    }

    /// Returns a note if a deadlock can end the process without violating any property.
    fn deadlock_note(&self) -> Option<String> {
        let is_unhandled = |statement: &&StatementCoverage| {
            let declared = self.declared(statement).filter(|step| step.sql.is_some());
            match declared {
                Some(step) => {
                    statement.deadlocked && !step.continues_on_error && !step.retries_deadlock
                }
                None => statement.gave_up_on_deadlock,
            }
        };
        Some(format!(
            "a deadlock can abort `{}` at {}; use `--guarantee 'no deadlock'` to see a \
             counterexample",
            self.spec.name,
            self.title(self.statements.iter().find(is_unhandled)?)
        ))
    }

    /// Returns a note if the process begins a transaction and never ends it.
    fn uncommitted_note(&self, dialect: Dialect) -> Option<Note> {
        let declared = self.spec.steps.iter().filter_map(|step| step.sql.as_ref());
        let (texts, closes): (Vec<_>, _) = match declared.clone().next() {
            Some(_) => {
                let closes = self.spec.steps.iter().any(|step| step.closes_session);
                (declared.collect(), closes)
            }
            None => {
                let sent = self.statements.iter().map(|statement| &statement.sql);
                (sent.collect(), self.closes_session)
            }
        };
        let mut words = Vec::new();
        for text in texts {
            for range in statements(text, dialect) {
                let word = text[range].split(|c: char| !c.is_alphanumeric()).next();
                words.push(word.unwrap_or_default().to_uppercase());
            }
        }
        let has = |keywords: &[&str]| words.iter().any(|word| keywords.contains(&word.as_str()));
        let ends = closes || has(&["COMMIT", "END", "ROLLBACK", "ABORT"]);
        (has(&["BEGIN", "START"]) && !ends).then(|| {
            Note::coverage(format!(
                "`{}` begins a transaction but never commits it, so no other session sees its \
                 writes",
                self.spec.name
            ))
        })
    }

    /// Returns a note if a `WHERE` clause reads the clock, as in `expires_at < now()`. It is called
    /// only if `Bounds::clock` is 0, in which case the search may never see such a condition
    /// change.
    fn frozen_clock_note(&self, dialect: Dialect, has_slept: bool) -> Option<Note> {
        let reads_clock = |statement: &&StatementCoverage| {
            let source = self.declared(statement).and_then(|step| step.sql.as_ref());
            let sql = source.unwrap_or(&statement.sql);
            words(sql, dialect)
                .skip_while(|word| !word.eq_ignore_ascii_case("where"))
                .any(names_clock)
        };
        let note = Note::assumption(format!(
            "{} of `{}` reads the clock, but the clock {}; ",
            self.title(self.statements.iter().find(reads_clock)?),
            self.spec.name,
            if has_slept {
                "advances only to end a sleep"
            } else {
                "never advances"
            }
        ));
        Some(note.setting(Setting::OneClockAdvance, " to allow one advance"))
    }
}

impl StatementCoverage {
    /// Returns the name of the step, or the beginning of its SQL if it has none.
    pub(super) fn name(&self) -> String {
        self.label
            .as_ref()
            .map_or_else(|| abbreviate(&self.sql), ToString::to_string)
    }
}

/// Returns the beginning of an SQL text, on one line.
pub fn abbreviate(sql: &str) -> String {
    let sql = sql.split_whitespace().collect::<Vec<_>>().join(" ");
    match sql.char_indices().nth(SQL_SHOWN_MAX) {
        Some((end, _)) => format!("{} ...", sql[..end].trim_end()),
        None => sql,
    }
}

impl SleepCoverage {
    /// Returns the name of the step, or its place in the source code if it has none.
    fn name(&self) -> String {
        let file = self.sleep.caller.file();
        let line = self.sleep.caller.line();
        match (&self.label, self.sleep.is_timeout) {
            (Some(label), _) => format!("`{label}`"),
            (None, true) => format!("the timer at {file}:{line}"),
            (None, false) => format!("the sleep at {file}:{line}"),
        }
    }
}
