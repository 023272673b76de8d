//! The changes that were found to remove a violation, as text and JSON.

mod spelling;

use anstyle::Style;
use rowlock_model::{ErrorClass, Isolation};
use serde::Serialize;

pub use rowlock_model::call_stack::Orm;

use crate::json::{CaseKeys, SCHEMA, line};
use crate::layout::{pluralize, wrap};
use crate::shorten::{one_line, shorten};
use crate::style::paint;
use crate::terminal::{Case, RenderOptions};

/// The width to which a statement is shortened where it names a place.
const STATEMENT_WIDTH: usize = 60;

/// The result of trying the usual remedies on a finding.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Fixes {
    /// The changes with which the check holds: first those that raise no new error, and among equals
    /// the smallest first.
    pub found: Vec<Fix>,
    /// The number of changes that were searched.
    pub tried: u32,
    /// Whether a limit has kept some change from being searched completely.
    pub is_cut_short: bool,
    /// Whether the time limit has done so.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_out_of_time: bool,
    /// The ORMs that have sent the statements on which the violation depends. If no call stack is
    /// known, the common ones of the programs' language.
    pub orms: Vec<Orm>,
}

/// A change with which a complete search finds no violation, and which keeps the serial outcomes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Fix {
    /// What is changed.
    #[serde(flatten)]
    pub change: Change,
    /// The statements that are changed. Empty for an index and for an isolation level.
    pub statements: Vec<ChangedStatement>,
    /// The code and class of each error that the change raises and the program must deal with.
    pub new_errors: Vec<(String, ErrorClass)>,
    /// The number of states of the search.
    pub states: u64,
    /// The number of its runs, if it was made on a real server. Its result is then weaker than `holds`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub runs: Option<u64>,
    /// Whether those runs covered only the orders that interrupt one request once, and looked only for
    /// this violation and for new ones.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_bounded: bool,
    /// A sentence on what that server could not explore, and where a violation may therefore remain.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub left_out: Option<String>,
}

/// The kinds of [`Fix`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum Change {
    /// A query locks the rows that it reads.
    Lock {
        /// The locking clause, such as `FOR UPDATE`.
        clause: String,
    },
    /// A transaction takes SQLite's write lock when it begins.
    BeginImmediate {
        /// A statement for every new connection that makes it wait for that lock, if one is added.
        connect: Option<String>,
    },
    /// The row that the rows of a query belong to is locked before the query.
    ParentLock {
        /// The table of that row.
        table: String,
    },
    /// A statement locks its rows in a fixed order.
    Order {
        /// The column to sort by.
        column: String,
    },
    /// A unique index is created.
    UniqueIndex {
        /// The statement that creates it.
        sql: String,
    },
    /// All sessions get another default isolation level.
    Isolation {
        /// The level.
        level: Isolation,
    },
}

/// A statement that a [`Fix`] changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ChangedStatement {
    /// The name of the process that sends it in the counterexample.
    pub process: String,
    /// The name of its step, in a scenario file.
    pub step: Option<String>,
    /// The places in the program that send it in the counterexample, each as `path:line`.
    pub locations: Vec<String>,
    /// The ORM through which the program sends it, if its call stack shows one.
    pub orm: Option<Orm>,
    /// Whether it is a query for rows, as opposed to an aggregate or a write.
    #[serde(skip)]
    pub is_row_query: bool,
    /// Its text, as written in a scenario file or sent by a program.
    pub sql: String,
    /// Its new text, if that differs.
    pub new_sql: Option<String>,
    /// A statement to run before it.
    pub before: Option<String>,
    /// Whether it needs a new transaction, which includes the statements that follow it.
    pub adds_transaction: bool,
}

/// The description of a [`Fix`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Advice {
    /// Whether the change is enough, as opposed to needing a retry or a handler.
    pub is_fix: bool,
    /// One sentence without a final period, which starts in lowercase.
    pub sentence: String,
    /// The SQL to use, and its spelling in ORMs.
    pub details: Vec<String>,
}

impl Advice {
    /// Returns the word that precedes the sentence.
    pub fn label(&self) -> &'static str {
        if self.is_fix { "fix" } else { "remedy" }
    }
}

impl ChangedStatement {
    fn name(&self) -> String {
        match &self.step {
            Some(step) => format!("step `{step}` of `{}`", self.process),
            None if self.locations.is_empty() => {
                format!("`{}`", shorten(&self.sql, STATEMENT_WIDTH))
            }
            // A line can send several statements.
            None => format!(
                "`{}` at {}",
                shorten(&self.sql, STATEMENT_WIDTH),
                self.locations.join(" and ")
            ),
        }
    }
}

impl Fix {
    fn adds_transaction(&self) -> bool {
        self.statements.iter().any(|s| s.adds_transaction)
    }

    fn condition(&self) -> String {
        let names = Vec::from_iter(self.statements.iter().map(ChangedStatement::name));
        let place = names.join(" and ");
        let mut change = match &self.change {
            Change::Lock { clause } => format!("with {clause} on {place}"),
            Change::BeginImmediate { .. } if self.adds_transaction() => {
                format!("with BEGIN IMMEDIATE before {place}")
            }
            Change::BeginImmediate { .. } => format!("with BEGIN IMMEDIATE in place of {place}"),
            Change::ParentLock { table } => {
                format!("with a new query that locks the row of `{table}` before {place}")
            }
            Change::Order { column } => format!("with ORDER BY {column} in {place}"),
            Change::UniqueIndex { .. } => "with a unique index".to_owned(),
            Change::Isolation { level } => {
                let level = level.name().to_uppercase();
                format!("with every transaction at {level}")
            }
        };
        if self.adds_transaction() {
            change += ", in one transaction with the statements after it";
        }
        if let Change::BeginImmediate { connect: Some(sql) } = &self.change {
            change += &format!(", and `{sql}` on every connection");
        }
        change
    }

    /// Describes the change. `orms` applies unless the call stacks of its statements are known.
    pub fn advice(&self, orms: &[Orm]) -> Advice {
        let duty = |(code, class): &(String, ErrorClass)| match class {
            ErrorClass::Unique => format!("handle error {code} (duplicate key)"),
            ErrorClass::Deadlock => format!("retry after error {code} (deadlock)"),
            ErrorClass::Serialization => {
                format!("retry after error {code} (serialization failure)")
            }
            _ => format!("retry after error {code} (lock not available)"),
        };
        let duties = Vec::from_iter(self.new_errors.iter().map(duty)).join(" and ");
        let condition = self.condition();
        let states = pluralize(self.states, "state");
        let result = match self.runs {
            Some(runs) if self.is_bounded => format!(
                "this race is gone from every order that interrupts one request once ({})",
                pluralize(runs, "run")
            ),
            Some(runs) => format!("there is no violation in {}", pluralize(runs, "run")),
            None if duties.is_empty() => format!("the check holds ({states})"),
            None => format!("the data is safe ({states})"),
        };
        let mut details = match &self.change {
            Change::UniqueIndex { sql } => vec![sql.clone()],
            Change::ParentLock { .. } | Change::Order { .. } => self
                .statements
                .iter()
                .filter_map(|s| s.before.as_ref().or(s.new_sql.as_ref()))
                .map(|sql| one_line(sql))
                .collect(),
            _ => Vec::new(),
        };
        details.dedup();
        details.extend(spelling::line(self, orms));
        let caveat = self
            .left_out
            .as_ref()
            .map_or_else(String::new, |text| format!("; {text}"));
        Advice {
            is_fix: duties.is_empty(),
            sentence: if duties.is_empty() {
                format!("{condition}, {result}{caveat}")
            } else {
                format!("{condition}, {result}, but the code must {duties}{caveat}")
            },
            details,
        }
    }
}

impl Fixes {
    /// Describes each change that was found.
    pub fn advice(&self) -> Vec<Advice> {
        self.found
            .iter()
            .map(|fix| fix.advice(&self.orms))
            .collect()
    }

    /// Returns a sentence that says that no fix was found, if any change was tried in vain.
    pub fn shortfall(&self) -> Option<String> {
        let has_fix = self.found.iter().any(|fix| fix.new_errors.is_empty());
        let tried = pluralize(self.tried.into(), "change");
        if has_fix {
            None
        } else if self.is_cut_short && self.is_out_of_time {
            Some(format!(
                "the time limit ended the search for a fix after trying {tried}"
            ))
        } else if self.is_cut_short {
            Some(format!(
                "the search for a fix reached its limit after trying {tried}"
            ))
        } else if self.found.is_empty() && self.tried > 0 {
            Some(format!("no fix found after trying {tried}"))
        } else {
            None
        }
    }

    /// Renders the changes for a terminal. Each line ends with a newline.
    pub fn text(&self, options: &RenderOptions) -> String {
        let palette = &options.palette;
        let mut out = String::new();
        let mut add = |text: &str, indent: usize, style: Style| {
            for line in wrap(text, options.width.saturating_sub(indent), 2) {
                out += &format!("{:indent$}{}\n", "", paint(style, &line));
            }
        };
        for advice in self.advice() {
            let style = if advice.is_fix {
                palette.good
            } else {
                palette.warn
            };
            add(
                &format!("{}: {}", advice.label(), advice.sentence),
                0,
                style,
            );
            advice
                .details
                .iter()
                .for_each(|detail| add(detail, 2, Style::new()));
        }
        self.shortfall()
            .iter()
            .for_each(|text| add(text, 0, palette.dim));
        out
    }

    /// Renders the changes as one line of JSON (`"type": "fixes"`).
    pub fn json(&self, case: &Case, options: &RenderOptions) -> String {
        #[derive(Serialize)]
        struct Object<'a> {
            schema: u32,
            r#type: &'static str,
            #[serde(flatten)]
            case: CaseKeys<'a>,
            #[serde(flatten)]
            fixes: &'a Fixes,
            text: String,
        }
        line(&Object {
            schema: SCHEMA,
            r#type: "fixes",
            case: CaseKeys::from_case(case),
            fixes: self,
            text: self.text(options),
        })
    }
}
