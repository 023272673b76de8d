//! A model of an application and its database. Each process handles one HTTP request.
//!
//! Every table has the columns `id` and `n`, and starts with the row `(1, 0)`. There is one
//! advisory lock, and every statement commits at once.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use rowlock_model::finding::{Finding, FindingKind};
use rowlock_model::http::Response;
use rowlock_model::schedule::{Choice, Event, ProcessId, RequestId, Statement};
use rowlock_model::{Guarantee, Outcome, Property, QueryResult, Value};
use rowlock_oracle::{Access, Answer, Exchange, Participant, Run, StatementSummary, Table};
use rowlock_scenarios::Case;
use xxhash_rust::xxh3::xxh3_128;

use self::Operation::*;
use crate::search::run::{Breach, EnabledMoves, Footprint, Move, Object, Reach};

/// One line of a program. A string names a table. A process has one variable, which starts at 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    /// Sets the variable to the sum of `n`.
    Read(&'static str),
    /// Sets `n` to the variable plus one.
    Write(&'static str),
    /// Adds one to `n` atomically.
    Increment(&'static str),
    /// Adds one to `n` atomically in the [second row](Application::add_second_rows).
    IncrementSecond(&'static str),
    /// Sets `n` to a constant.
    Set(&'static str, i64),
    /// Sets `n` to a token that no other statement or run has.
    SetToken(&'static str),
    /// Sets `n` to a number with a fraction, which differs from run to run.
    SetFraction(&'static str),
    /// Adds a row with a generated key and this `n`.
    Insert(&'static str, i64),
    Lock,
    Unlock,
    /// Sends `COMMIT`, which has no effect in this model.
    Commit,
    /// Puts the variable into the body of the response.
    Print,
    /// If the variable equals the first field, ends the request with the HTTP status in the second
    /// field.
    RespondIf(i64, u16),
    /// Waits forever if the variable has this value.
    HangIf(i64),
    /// Violates a stated property if the variable has this value.
    ViolateIf(i64),
}

impl Operation {
    /// Returns its statement. An operation without one runs as a part of the previous step.
    pub(super) fn sql(self) -> Option<String> {
        Some(match self {
            Read(table) => format!("SELECT n FROM {table}"),
            Write(table) | Set(table, _) | SetToken(table) | SetFraction(table) => {
                format!("UPDATE {table} SET n = $1")
            }
            Increment(table) | IncrementSecond(table) => format!("UPDATE {table} SET n = n + 1"),
            Insert(table, _) => format!("INSERT INTO {table} (n) VALUES ($1)"),
            Lock => "SELECT pg_advisory_lock(1)".to_owned(),
            Unlock => "SELECT pg_advisory_unlock(1)".to_owned(),
            Commit => "COMMIT".to_owned(),
            Print | RespondIf(..) | HangIf(_) | ViolateIf(_) => return None,
        })
    }

    fn table(self) -> Option<&'static str> {
        match self {
            Read(table)
            | Write(table)
            | Increment(table)
            | IncrementSecond(table)
            | Set(table, _)
            | SetToken(table)
            | SetFraction(table)
            | Insert(table, _) => Some(table),
            _ => None,
        }
    }

    fn written_table(self) -> Option<&'static str> {
        self.table().filter(|_| !matches!(self, Read(_)))
    }

    pub(super) fn reach(self) -> Reach {
        Reach {
            read: self.table().into_iter().map(Arc::from).collect(),
            written: self.written_table().into_iter().map(Arc::from).collect(),
            is_opaque: matches!(self, Lock | Unlock),
        }
    }
}

#[derive(Clone, Default)]
struct Process {
    /// The index of its next operation.
    next: usize,
    /// The values that its variable has had.
    reads: Vec<i64>,
    body: String,
    status: Option<u16>,
    writes: u32,
    summary: StatementSummary,
}

/// The rows of all tables, and the sorted descriptions of the processes. It does not change if
/// identical processes are exchanged.
pub(super) type FinalState = (String, Vec<String>);

/// The state of one run.
#[derive(Clone)]
pub(super) struct Application<'a> {
    case: &'a Case,
    programs: &'a [Vec<Operation>],
    /// The time of the run, which is also the seed of its tokens.
    micros: i64,
    pub(super) last_key: i64,
    initial: Arc<[Table]>,
    tables: BTreeMap<&'static str, Table>,
    processes: Vec<Process>,
    /// The holder of the lock, followed by the processes that wait for it.
    lock_queue: VecDeque<usize>,
    pub(super) events: Vec<Event>,
    /// The line of each event in its program, counting from 1.
    pub(super) lines: Vec<u32>,
    pub(super) accesses: Vec<Access>,
    pub(super) breaches: Vec<Breach>,
    pub(super) waits: u64,
}

impl<'a> Application<'a> {
    /// Every program must begin with a statement.
    pub(super) fn new(case: &'a Case, programs: &'a [Vec<Operation>], micros: i64) -> Self {
        let table = |name: &str| Table {
            name: name.into(),
            columns: ["id".into(), "n".into()].into(),
            rows: vec![[Value::Int(1), Value::Int(0)].into()],
        };
        let names = programs
            .iter()
            .flatten()
            .filter_map(|operation| operation.table());
        let tables = BTreeMap::from_iter(names.map(|name| (name, table(name))));
        Application {
            case,
            programs,
            micros,
            last_key: 1,
            initial: tables.values().cloned().collect(),
            tables,
            processes: vec![Process::default(); programs.len()],
            lock_queue: VecDeque::new(),
            events: Vec::new(),
            lines: Vec::new(),
            accesses: Vec::new(),
            breaches: Vec::new(),
            waits: 0,
        }
    }

    /// Makes every table start with the row `(0, 0)` too.
    pub(super) fn add_second_rows(&mut self) {
        for table in self.tables.values_mut() {
            table.rows.push([Value::Int(0), Value::Int(0)].into());
        }
        self.initial = self.tables.values().cloned().collect();
    }

    pub(super) fn status(&self, process: usize) -> Option<u16> {
        self.processes[process].status
    }

    fn is_blocked(&self, process: usize) -> bool {
        self.lock_queue
            .iter()
            .skip(1)
            .any(|waiter| *waiter == process)
    }

    /// Returns the statement that a process can send now, if any.
    pub(super) fn pending(&self, process: usize) -> Option<Operation> {
        let operation = *self.programs[process].get(self.processes[process].next)?;
        let is_waiting = self.is_blocked(process) || matches!(operation, HangIf(_));
        (self.status(process).is_none() && !is_waiting).then_some(operation)
    }

    pub(super) fn enabled(&self) -> Vec<EnabledMoves> {
        let enabled = |process| EnabledMoves {
            work: Vec::from_iter(self.pending(process).map(|_| Move::Release(0))),
            faults: Vec::from_iter(self.pending(process).map(|_| Move::Crash(process))),
            postponed: Vec::new(),
            is_blocked: self.is_blocked(process),
            is_running_program: self.status(process).is_none(),
        };
        (0..self.processes.len()).map(enabled).collect()
    }

    /// Ends a process that does not hold the lock. Its client gets the status 502.
    pub(super) fn crash(&mut self, process: usize) -> Footprint {
        self.processes[process].status = Some(502);
        let mut footprint = Footprint::default();
        footprint.write(Object::Faults);
        footprint
    }

    /// Sends the pending statement of a process.
    pub(super) fn step(&mut self, process: usize) -> Footprint {
        let operation = self.pending(process).unwrap();
        let mut footprint = Footprint::default();
        if let Some(table) = operation.table() {
            let is_write = operation.written_table().is_some();
            footprint.add(Object::Data(table.into()), is_write, BTreeMap::new());
        }
        if operation == Lock {
            footprint.write(Object::NamedLocks);
            self.lock_queue.push_back(process);
        }
        if self.is_blocked(process) {
            self.waits += 1;
            self.add_event(process, operation.sql(), Outcome::Waits(Vec::new()));
            return footprint;
        }
        let result = self.execute(process, operation);
        self.add_event(process, operation.sql(), Outcome::Done(result));
        self.advance(process);
        let has_ended_with_lock =
            self.status(process).is_some() && self.lock_queue.contains(&process);
        if has_ended_with_lock && operation != Unlock {
            self.add_breach(Guarantee::NoLeak.into(), Some(FindingKind::Leak));
        }
        if has_ended_with_lock || operation == Unlock {
            footprint.write(Object::NamedLocks);
            self.lock_queue.pop_front();
            if let Some(&waiter) = self.lock_queue.front() {
                let result = self.execute(waiter, Lock);
                self.add_event(waiter, None, Outcome::Done(result));
                self.advance(waiter);
            }
        }
        footprint
    }

    /// Applies a statement to the tables, and records it for the comparison with the serial runs.
    fn execute(&mut self, index: usize, operation: Operation) -> QueryResult {
        let process = &mut self.processes[index];
        let sql = operation.sql().unwrap();
        if let Some(table) = operation.table() {
            let rows = &mut self.tables.get_mut(table).unwrap().rows;
            let number = |value: &Value| match value {
                Value::Int(number) => *number,
                _ => 0,
            };
            let first_row = |value: Value| [Value::Int(1), value].into();
            match operation {
                Write(_) => rows[0] = first_row(Value::Int(process.reads.last().unwrap_or(&0) + 1)),
                Increment(_) => rows[0] = first_row(Value::Int(number(&rows[0][1]) + 1)),
                IncrementSecond(_) => {
                    rows[1] = [Value::Int(0), Value::Int(number(&rows[1][1]) + 1)].into()
                }
                Set(_, value) => rows[0] = first_row(Value::Int(value)),
                SetToken(_) => {
                    let token = xxh3_128(&(self.micros + self.events.len() as i64).to_le_bytes());
                    rows[0] = first_row(Value::Text(format!("{token:032x}").into()));
                }
                SetFraction(_) => {
                    rows[0] = first_row(Value::Float(0.1 + (self.micros % 7) as f64 / 8.0))
                }
                Insert(_, value) => {
                    self.last_key += 1;
                    rows.push([Value::Int(self.last_key), Value::Int(value)].into());
                }
                _ => process
                    .reads
                    .push(rows.iter().map(|row| number(&row[1])).sum()),
            }
        }
        let result = QueryResult {
            tag: sql.split(' ').next().unwrap().into(),
            affected: 1,
            ..QueryResult::default()
        };
        let exchange = Exchange {
            connection: 0,
            sql: &sql,
            replies: std::slice::from_ref(&result),
            error: None,
            accepts_error: false,
            has_matched: false,
            is_in_transaction: false,
        };
        let client = (index, 0);
        self.accesses.push(if operation.written_table().is_some() {
            process.writes += 1;
            process.summary.record(&exchange, self.case.database);
            Access::Commit(client, self.tables.values().cloned().collect())
        } else {
            Access::Statement(client, sql.into(), Vec::new())
        });
        result
    }

    /// Runs a process from the statement that has just completed to its next one.
    fn advance(&mut self, index: usize) {
        while self.status(index).is_none() {
            let process = &mut self.processes[index];
            let variable = process.reads.last().copied().unwrap_or(0);
            process.next += 1;
            match self.programs[index].get(process.next).copied() {
                None => process.status = Some(200),
                Some(Print) => process.body = variable.to_string(),
                Some(RespondIf(value, _) | HangIf(value) | ViolateIf(value))
                    if value != variable => {}
                Some(RespondIf(_, status)) => process.status = Some(status),
                Some(ViolateIf(_)) => self.add_breach(Property::Stated("invariant".into()), None),
                Some(_) => return,
            }
        }
    }

    fn add_event(&mut self, process: usize, sql: Option<String>, outcome: Outcome) {
        self.lines.push(self.processes[process].next as u32 + 1);
        self.events.push(Event {
            choice: Choice::Step(ProcessId(process as u8), RequestId(0)),
            actor: Arc::clone(&self.case.processes[process].label),
            step: None,
            statement: sql.map(|sql| Statement::new(sql, Vec::new())),
            outcome: Some(outcome),
        });
    }

    pub(super) fn add_breach(&mut self, property: Property, kind: Option<FindingKind>) {
        self.breaches.push(Breach {
            property,
            detail: String::new(),
            finding: kind.map(Finding::of),
        });
    }

    /// Returns the outcome so far: the rows and the responses that are compared with the serial
    /// runs.
    pub(super) fn outcome(&self) -> Run {
        let mut processes = Vec::new();
        for (process, spec) in self.processes.iter().zip(&self.case.processes) {
            let response = process.status.map(|status| Response {
                request: Arc::clone(&spec.http_requests()[0].title),
                status: Ok(status),
                location: None,
                body: process.body.clone(),
                content: process.body.as_str().into(),
            });
            processes.push(Participant {
                group: Arc::clone(&spec.group),
                answers: response.iter().map(Answer::of_response).collect(),
                writes: process.writes,
                summary: process.summary.clone(),
            });
        }
        Run {
            initial: Arc::clone(&self.initial),
            tables: self.tables.values().cloned().collect(),
            events: Vec::new(),
            processes,
            start_micros: self.micros,
            end_micros: self.micros,
        }
    }

    /// Describes the rows and the responses, and with `shows_reads` the results of all queries too.
    pub(super) fn final_state(&self, shows_reads: bool) -> FinalState {
        let mut processes = Vec::new();
        for (process, spec) in self.processes.iter().zip(&self.case.processes) {
            let reads = shows_reads.then_some(&process.reads);
            processes.push(format!(
                "{:?}",
                (&spec.group, process.status, &process.body, reads)
            ));
        }
        processes.sort();
        let rows = Vec::from_iter(self.tables.values().map(|table| &table.rows));
        (format!("{rows:?}"), processes)
    }
}
