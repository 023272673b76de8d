//! What an exploration never put to the test, though its file asks for it: steps that never run or
//! always fail, events that never happen. A property says little about a program that never got
//! that far, so `holds` is told together with it.

use std::cell::RefCell;
use std::rc::Rc;

use rowlock_engine::database::Answer;
use rowlock_explorer::{Inspect, Monitor, Remark, Seen, What};
use rowlock_model::{DbError, ErrorClass, Guarantee};
use rowlock_scenarios::Case;
use rowlock_scenarios::actor::EVENT_NOTE;
use rowlock_scenarios::scenario::{Body, Process, Property, Step, StepAction, Test, When};
use rowlock_scenarios::script::Told;
use rowlock_scenarios::sql_text::statements;

/// What was seen of each step and each event, over all interleavings.
#[derive(Debug, Default)]
pub(crate) struct Record {
    /// One for each group of like processes.
    groups: Vec<Group>,
    /// For each process of the case, its place in `groups`.
    group_of: Vec<usize>,
    /// For each property, whether its event happened; true if it has none.
    happened: Vec<bool>,
    /// Nothing is left to be seen.
    complete: bool,
}

#[derive(Debug)]
struct Group {
    /// A process of the group; they differ in their label only.
    process: Process,
    /// As many as it has steps.
    steps: Vec<Tried>,
    /// The step that a deadlock was first seen to end.
    deadlock: Option<usize>,
}

/// What became of a step.
#[derive(Clone, Debug, Default)]
enum Tried {
    #[default]
    Never,
    /// Sent, and never answered but with errors; the first one, if it was answered.
    InVain(Option<DbError>),
    Done,
}

impl Record {
    /// Nothing was seen yet of `case`.
    pub(crate) fn of(case: &Case) -> Record {
        let is_query = |property: &Property| matches!(property.test, Test::Sql(_));
        let mut record = Record {
            happened: case.properties.iter().map(is_query).collect(),
            ..Record::default()
        };
        for process in &case.processes {
            let known = (record.groups.iter()).position(|g| g.process.group == process.group);
            record.group_of.push(known.unwrap_or(record.groups.len()));
            if known.is_none() {
                record.groups.push(Group {
                    process: process.clone(),
                    steps: process.steps().iter().map(Tried::before).collect(),
                    deadlock: None,
                });
            }
        }
        record
    }

    fn see(&mut self, seen: &Seen<'_>) {
        let Some(process) = seen.process else {
            return;
        };
        match seen.what {
            What::Statement {
                step: Some(step),
                answer: Some(answer),
                ..
            } if answer
                .error()
                .is_some_and(|e| e.class == ErrorClass::Deadlock) =>
            {
                let group = self.group_of[usize::from(process.0)];
                let group = &mut self.groups[group];
                let steps = group.process.steps();
                let victim = steps.iter().position(|s| *s.name == *step);
                group.deadlock = group.deadlock.or(victim);
            }
            _ if self.complete => {}
            What::Statement {
                step: Some(step),
                answer,
                ..
            } => {
                let group = self.group_of[usize::from(process.0)];
                let group = &mut self.groups[group];
                let steps = group.process.steps();
                if let Some(at) = steps.iter().position(|s| *s.name == *step)
                    && group.steps[at].take(answer)
                {
                    self.complete = self.all_seen();
                }
            }
            What::Note { name, values } if name == EVENT_NOTE => {
                let told = Told::from_values(values).filter(|told| !told.ends);
                let happened = told.and_then(|told| self.happened.get_mut(told.property));
                if let Some(happened) = happened.filter(|happened| !**happened) {
                    *happened = true;
                    self.complete = self.all_seen();
                }
            }
            _ => {}
        }
    }
}

impl Record {
    fn all_seen(&self) -> bool {
        let mut steps = self.groups.iter().flat_map(|group| &group.steps);
        steps.all(|tried| matches!(tried, Tried::Done)) && self.happened.iter().all(|h| *h)
    }

    /// What is worth saying beside a verdict that no property is violated, one sentence each.
    /// `asked` are guarantees that the file does not ask for.
    pub(crate) fn notes(&self, case: &Case, asked: &[Guarantee], source: &str) -> Vec<String> {
        let mut notes: Vec<String> = (self.groups.iter())
            .flat_map(|group| group.notes(case, source))
            .collect();
        notes.extend(self.events(case));
        notes.extend(polls_asleep(case, asked));
        notes.extend(nothing_asked(case).filter(|_| asked.is_empty()));
        notes
    }

    /// Properties that allow an event which never happens.
    fn events(&self, case: &Case) -> Vec<String> {
        let is_actor = |process: &Process| matches!(process.body, Body::Actor { .. });
        if case.processes.iter().any(is_actor) {
            return Vec::new();
        }
        let properties = case.properties.iter().zip(&self.happened);
        let idle = properties.filter(|(property, happened)| match &property.test {
            // An event that must not happen at all is fine if it never does.
            Test::Event(event) => {
                !**happened && property.when != When::Sometimes && event.at_most != Some(0)
            }
            Test::Sql(_) => false,
        });
        idle.map(|(property, _)| {
            format!(
                "`{}` was never put to the test: its event never happened",
                property.name
            )
        })
        .collect()
    }
}

/// What helps against a verdict of `vacuous` for which the steps themselves give no reason.
pub(crate) fn why_vacuous(case: &Case, reason: &str) -> Option<String> {
    let is_endless = |process: &&Process| match &process.body {
        Body::Steps(program) => program.repeat && program.until.is_none() && program.rounds == 0,
        Body::Actor { .. } => false,
    };
    if reason.starts_with("no run came to its end") {
        let process = case.processes.iter().find(is_endless)?;
        return Some(format!(
            "`{}` repeats for ever; give it an `until`, or `bounds = {{ rounds = 2 }}`",
            process.group
        ));
    }
    (reason == "nothing contended").then(|| {
        "no two processes ever met at a row or a lock; if that is how it should be, say \
         `contention = \"none\"`"
            .to_owned()
    })
}

/// `can finish` takes a run that sleeps when the clock may not move any more for one that would finish.
fn polls_asleep(case: &Case, asked: &[Guarantee]) -> Option<String> {
    let sleeps = |step: &Step| matches!(step.action, StepAction::Sleep(_));
    let polls = |process: &&Process| match &process.body {
        Body::Steps(program) => program.repeat && program.steps.iter().any(sleeps),
        Body::Actor { .. } => false,
    };
    let process = case.processes.iter().find(polls)?;
    let mut wanted = case.guarantees.iter().chain(asked);
    wanted.any(|wanted| *wanted == Guarantee::CanFinish).then(|| {
        format!(
            "`can finish` cannot tell whether `{}` goes round for ever, because it sleeps; ask again without the sleep",
            process.group
        )
    })
}

fn nothing_asked(case: &Case) -> Option<String> {
    let is_actor = |process: &Process| matches!(process.body, Body::Actor { .. });
    let asks = !case.properties.is_empty()
        || !case.guarantees.is_empty()
        || case.processes.iter().any(is_actor);
    (!asks).then(|| {
        "there is no property: this says only that nobody is stuck; write an [[always]] or [[at_end]], \
         or ask with `guarantees`"
            .to_owned()
    })
}

impl Tried {
    /// Only statements are watched.
    fn before(step: &Step) -> Tried {
        match step.action {
            StepAction::Sql(_) | StepAction::Batch(_) => Tried::Never,
            StepAction::Sleep(_) | StepAction::App(_) | StepAction::Close => Tried::Done,
        }
    }

    /// Takes note of an answer, or of a wait; says whether that is the first time that it worked.
    fn take(&mut self, answer: Option<&Answer>) -> bool {
        match (&*self, answer.map(Answer::error)) {
            (Tried::Done, _) => false,
            (_, Some(None)) => {
                *self = Tried::Done;
                true
            }
            (Tried::Never | Tried::InVain(None), error) => {
                *self = Tried::InVain(error.flatten().cloned());
                false
            }
            (Tried::InVain(Some(_)), _) => false,
        }
    }
}

impl Group {
    fn notes(&self, case: &Case, source: &str) -> Vec<String> {
        let name = &self.process.group;
        let mut notes = Vec::new();
        // What comes after a step that nobody gets past needs no note of its own.
        let mut passable = true;
        let mut asleep = false;
        let mut left_out: Vec<(&str, Vec<&str>)> = Vec::new();
        for (step, tried) in self.process.steps().iter().zip(&self.steps) {
            match (&step.action, tried) {
                (StepAction::Sleep(_), _) if case.bounds.clock == 0 => {
                    notes.push(format!(
                        "`{name}` never wakes up from `{}`: the time stands still; `bounds = {{ clock = 1 }}` \
                         lets it move once",
                        step.name
                    ));
                    (passable, asleep) = (false, true);
                }
                (_, Tried::Never) => {
                    let when = step.when.as_ref().map(|when| &source[when.span.clone()]);
                    let when = when.unwrap_or_default();
                    match left_out.last_mut().filter(|(last, _)| *last == when) {
                        Some((_, steps)) => steps.push(&step.name),
                        None => left_out.push((when, vec![&step.name])),
                    }
                }
                (_, Tried::InVain(Some(error))) => {
                    notes.push(format!(
                        "`{}` of `{name}` never succeeds: {error}",
                        step.name
                    ));
                    passable = step.continue_on_error;
                }
                _ => {}
            }
            if !passable {
                break;
            }
        }
        notes.extend(left_out.into_iter().map(|(when, steps)| {
            let steps = steps.iter().map(|step| format!("`{step}`"));
            let steps = steps.collect::<Vec<_>>().join(", ");
            match when {
                "" => format!("{steps} of `{name}` never runs"),
                _ => format!("{steps} of `{name}` never runs: {when} is never true"),
            }
        }));
        notes.extend(self.unnoticed_deadlock());
        notes.extend(never_commits(&self.process, case));
        if !asleep {
            notes.extend(time_stands_still(&self.process, case));
        }
        notes
    }
}

impl Group {
    /// A deadlock that ends the process, while no property minds.
    fn unnoticed_deadlock(&self) -> Option<String> {
        let step = &self.process.steps()[self.deadlock?];
        let minded = step.continue_on_error || step.retry.contains(&ErrorClass::Deadlock);
        (!minded).then(|| {
            format!(
                "a deadlock can end `{}` at `{}`; `--guarantee 'no deadlock'` shows how",
                self.process.group, step.name
            )
        })
    }
}

/// The functions that tell the time, as the databases name them.
const CLOCKS: [&str; 10] = [
    "now(",
    "current_timestamp",
    "clock_timestamp(",
    "statement_timestamp(",
    "localtimestamp",
    "unix_timestamp(",
    "utc_timestamp",
    "sysdate(",
    "datetime(",
    "unixepoch(",
];

/// A search that depends on the time, in an exploration in which none passes: no lease ever runs out.
fn time_stands_still(process: &Process, case: &Case) -> Option<String> {
    if case.bounds.clock > 0 {
        return None;
    }
    let by_time = |step: &&Step| {
        let StepAction::Sql(bound) = &step.action else {
            return false;
        };
        let sql = bound.text.text.to_lowercase();
        let condition = sql.find("where").map_or("", |at| &sql[at..]);
        condition.contains(":now") || CLOCKS.iter().any(|clock| condition.contains(clock))
    };
    let step = process.steps().iter().find(by_time)?;
    Some(format!(
        "`{}` of `{}` asks for the time, which stands still; `bounds = {{ clock = 1 }}` lets it move once",
        step.name, process.group
    ))
}

/// Transactions that are left open, one sentence each.
pub(crate) fn left_open(case: &Case) -> Vec<String> {
    let mut notes: Vec<String> = (case.processes.iter())
        .filter_map(|process| never_commits(process, case))
        .collect();
    // Processes of one group say the same.
    notes.dedup();
    notes
}

/// A transaction that its process begins and leaves open.
fn never_commits(process: &Process, case: &Case) -> Option<String> {
    let first_words = |step: &Step| -> Vec<String> {
        let text = match &step.action {
            StepAction::Sql(bound) => &bound.text.text,
            StepAction::Batch(text) => &text.text,
            StepAction::Close => return vec!["CLOSE".to_owned()],
            StepAction::Sleep(_) | StepAction::App(_) => return Vec::new(),
        };
        let words = statements(text, case.database).into_iter().map(|range| {
            let word = text[range].split(|c: char| !c.is_alphanumeric()).next();
            word.unwrap_or_default().to_uppercase()
        });
        words.collect()
    };
    let words: Vec<String> = process.steps().iter().flat_map(first_words).collect();
    let has = |wanted: &[&str]| words.iter().any(|word| wanted.contains(&word.as_str()));
    let open = has(&["BEGIN", "START"]) && !has(&["COMMIT", "END", "ROLLBACK", "ABORT", "CLOSE"]);
    open.then(|| {
        format!(
            "`{}` begins a transaction and never commits it: nobody else sees what it writes",
            process.group
        )
    })
}

/// Fills a [`Record`]; no property, and no part of the explored state.
pub(crate) struct Witness(pub(crate) Rc<RefCell<Record>>);

impl Monitor for Witness {
    type State = ();

    fn name(&self) -> &str {
        "what was put to the test"
    }

    fn start(&self) {}

    fn see(&self, (): &mut (), _: &Seen<'_>, _: &mut Inspect<'_>) -> Remark {
        Remark::Fine
    }

    /// It is asked for every event, and that is all it needs: in which order events come does not
    /// matter to it, so none has to be tried in every order for its sake.
    fn ignores(&self, seen: &Seen<'_>) -> bool {
        self.0.borrow_mut().see(seen);
        true
    }

    fn is_symmetric(&self) -> bool {
        true
    }
}
