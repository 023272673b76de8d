//! Builds the scenario for one external program from typed options, without a file.

use std::ops::Range;
use std::sync::Arc;

use rowlock_model::http::Request;
use rowlock_model::program::Supervision;
use rowlock_model::verdict::Bounds;
use rowlock_model::{DatabaseName, DefaultVersions, Dialect, Guarantee, Isolation, ServerVersion};

use super::process::{check_isolation, check_label};
use super::property::{self, Groups};
use super::reader::Reader;
use super::{
    Body, Case, CommandLine, Enqueue, External, Launch, Live, Process, Property, Scenario,
    Services, SetupStep, Test, When, default_isolation, http,
};
use crate::setup::Setup;
use crate::source::{FileError, Source, Text};

/// A scenario that consists of several instances of one program, as `rowlock run` checks it.
#[derive(Clone, Debug, Default)]
pub struct ProgramScenario {
    /// The name that reports show in place of a path.
    pub name: String,
    /// A one-line title.
    pub title: String,
    /// The databases, each with the script that creates its initial state.
    pub databases: Vec<(Dialect, Option<Setup>)>,
    /// The isolation levels, or none for the default of each database.
    pub isolation: Vec<Isolation>,
    /// A program that runs before the setup, with its arguments, or nothing.
    pub setup_command: Vec<String>,
    /// The script that adds a job for the workers.
    pub enqueue: Option<String>,
    /// The program that does so instead, with its arguments, or nothing.
    pub enqueue_command: Vec<String>,
    /// The event that a worker reports for each job, such as `job {n} handled`, if the contract of a
    /// job queue is to be checked.
    pub handled: Option<String>,
    /// Whether the user has chosen the faults in `bounds`. If not, `handled` allows every kind.
    pub names_faults: bool,
    /// The name of the process: a letter, followed by letters, digits, `_` and `-`.
    pub process: String,
    /// The program, followed by its arguments.
    pub command: Vec<String>,
    /// The number of instances of the program, or of copies of each request.
    pub count: u8,
    /// Whether `count` is only a default, because the user has not chosen a number.
    pub has_default_count: bool,
    /// Whether an unsuccessful exit is an ordinary end of the process.
    pub may_fail: bool,
    /// How the program is supervised.
    pub supervision: Supervision,
    /// The services that the program may connect to.
    pub services: Services,
    /// The requests to send to the program, if it is an HTTP server.
    pub requests: Vec<HttpRequest>,
    /// Whether all requests go to one server, instead of each to a replica of its own.
    pub single_server: bool,
    /// The number of server connections of a transaction pooler in front of PostgreSQL, or 0 for none.
    pub pooler: u8,
    /// The faults that an exploration may inject.
    pub bounds: Bounds,
    /// Whether the longest delay in `bounds` is only a default, because the user has not chosen one.
    pub has_default_max_delay: bool,
    /// The built-in checks.
    pub guarantees: Vec<Guarantee>,
    /// The tables and columns that `no race` does not compare.
    pub ignore: Vec<String>,
    /// The properties, in the order in which they are checked.
    pub properties: Vec<ProgramProperty>,
}

/// An HTTP request to a program.
#[derive(Clone, Debug, Default)]
pub struct HttpRequest {
    /// The method, in capital letters.
    pub method: String,
    /// The path, with its query string.
    pub path: String,
    /// The names and values of the headers.
    pub headers: Vec<(String, String)>,
    /// The body, which may be empty.
    pub body: String,
}

/// A property of a [`ProgramScenario`]. In the pattern of a reported event, `*` stands for any word.
#[derive(Clone, Debug)]
pub enum ProgramProperty {
    /// This query never returns a row.
    Never(String),
    /// This query returns no row once all instances have ended.
    AtEnd(String),
    /// No event with this pattern is reported.
    NeverReports(String),
    /// No event with this pattern is reported twice.
    AtMostOnce(String),
    /// An event with this pattern has been reported once all instances have ended.
    AtLeastOnce(String),
}

/// The text that diagnostics point into, which lists the values that they can be about.
#[derive(Default)]
struct Listing {
    text: String,
    options: Vec<(&'static str, Range<usize>)>,
}

impl Listing {
    fn add(&mut self, option: &'static str, value: &str) -> Text {
        let span = self.text.len()..self.text.len() + value.len();
        self.text.extend([value, "\n"]);
        self.options.push((option, span.clone()));
        Text {
            text: value.into(),
            verbatim: Some(span.start),
            span,
        }
    }
}

/// The values of a [`ProgramScenario`] with their places in the [`Listing`].
struct Texts {
    properties: Vec<Text>,
    /// The method and the path of each request.
    requests: Vec<(Text, Text)>,
    enqueue: Option<Text>,
    handled: Option<Text>,
    /// The place of the errors that concern no single value.
    title: Range<usize>,
}

impl ProgramScenario {
    /// Returns the scenario, with one case per database and isolation level.
    ///
    /// # Errors
    /// Returns every problem that the equivalent file would have.
    pub fn build(&self, defaults: DefaultVersions) -> Result<Scenario, FileError> {
        let mut listing = Listing::default();
        let properties = self.properties.iter();
        let texts = Texts {
            properties: properties
                .map(|p| listing.add(p.option(), p.text()))
                .collect(),
            requests: self
                .requests
                .iter()
                .map(|request| {
                    let method = listing.add("--request", &request.method);
                    (method, listing.add("--request", &request.path))
                })
                .collect(),
            enqueue: self
                .enqueue
                .as_ref()
                .map(|sql| listing.add("--enqueue", sql)),
            handled: self
                .handled
                .as_ref()
                .map(|pattern| listing.add("--handled", pattern)),
            title: listing.add("the command", &self.title).span,
        };
        let mut reader = Reader::new(Source {
            options: listing.options,
            ..Source::new(self.name.as_str(), listing.text)
        });
        if self.command.is_empty() || !(1..=16).contains(&self.count) {
            reader.problem(texts.title.clone(), "expected a program and 1 to 16 copies");
        }
        check_label(&self.process, texts.title.clone(), &mut reader);
        let mut cases = Vec::new();
        for (database, setup) in &self.databases {
            let version = defaults.resolve(DatabaseName::Product(*database));
            let default = self
                .isolation
                .is_empty()
                .then(|| default_isolation(*database));
            for (at, &level) in self.isolation.iter().chain(&default).enumerate() {
                if self.isolation[..at].contains(&level) {
                    reader.problem(texts.title.clone(), format!("`{level}` is listed twice"));
                }
                cases.push(self.case(version, level, setup.clone(), &texts, &mut reader));
            }
        }
        if !reader.problems.is_empty() {
            return Err(FileError::new(reader.source, reader.problems));
        }
        Ok(Scenario {
            source: reader.source,
            title: self.title.as_str().into(),
            description: "".into(),
            sources: Vec::new(),
            cases,
        })
    }

    fn case(
        &self,
        version: ServerVersion,
        isolation: Isolation,
        setup: Option<Setup>,
        texts: &Texts,
        reader: &mut Reader,
    ) -> Case {
        let database = version.dialect();
        check_isolation(database, isolation, texts.title.clone(), reader);
        if self.pooler > 0 && database != Dialect::Postgres {
            let message = format!("--pooler is not supported for {database}");
            reader.problem(texts.title.clone(), message);
        }
        let mut processes = self.processes(isolation, texts, reader);
        let mut groups = Groups::new(&processes);
        let mut properties: Vec<Property> = Vec::new();
        // Without a process, every event would be reported as an error too.
        let all = self.properties.iter().zip(&texts.properties);
        for (property, text) in all.filter(|_| !processes.is_empty()) {
            let built = property.build(text, properties.len(), database, &mut groups, reader);
            property::add_property(&mut properties, built, reader);
        }
        let mut bounds = self.bounds.clone();
        if let Some(pattern) = texts.handled.as_ref().filter(|_| !processes.is_empty()) {
            property::add_contract(&mut properties, pattern, database, &mut groups, reader);
            if !self.names_faults {
                property::allow_all_faults(&mut bounds);
            }
        }
        groups.apply_to(&mut processes);
        let mut guarantees = self.guarantees.clone();
        guarantees.sort_unstable();
        guarantees.dedup();
        let has_setup_command = !self.setup_command.is_empty();
        let command = (!self.enqueue_command.is_empty())
            .then(|| Enqueue::Command(command_line(&self.enqueue_command, texts)));
        let live = Live {
            enqueue: texts.enqueue.clone().map(Enqueue::Sql).or(command),
            names_faults: self.names_faults,
            has_default_count: self.has_default_count,
            ..Live::default()
        };
        live.check(&processes, &properties, texts.title.clone(), reader);
        Case {
            setup,
            live,
            setup_steps: Vec::from_iter(has_setup_command.then(|| {
                SetupStep::Program(Launch::Command(command_line(&self.setup_command, texts)))
            })),
            bounds,
            has_default_max_delay: self.has_default_max_delay,
            pooler: self.pooler,
            // The requests of a single server conflict within one process.
            needs_contention: processes.len() > 1,
            guarantees,
            ignore: self.ignore.clone(),
            processes,
            properties,
            ..Case::new(version, isolation)
        }
    }

    fn processes(&self, isolation: Isolation, texts: &Texts, reader: &mut Reader) -> Vec<Process> {
        let external = External {
            launch: Launch::Command(command_line(&self.command, texts)),
            may_fail: self.may_fail,
            supervision: self.supervision,
            services: self.services.clone(),
            requests: Vec::new(),
            unclear_lines: Default::default(),
        };
        let group = http::Group {
            name: self.process.as_str().into(),
            count: self.count.into(),
            body: Body::External(external.clone()),
        };
        let groups = if self.requests.is_empty() {
            vec![group]
        } else if http::check_count(self.requests.len(), &group, texts.title.clone(), reader) {
            let requests = self.requests.iter().zip(&texts.requests);
            let requests: Vec<Request> = requests
                .map(|(request, (method, path))| {
                    // A header is not in the listing, because it may hold credentials.
                    for (name, value) in &request.headers {
                        http::check_header(
                            (name, path.span.clone()),
                            (value, path.span.clone()),
                            reader,
                        );
                    }
                    http::new_request(method, path, request.headers.clone(), &request.body, reader)
                })
                .collect();
            http::servers(&group, &external, &requests, self.single_server)
        } else {
            Vec::new()
        };
        let instances = groups
            .iter()
            .flat_map(|group| group.labels().map(move |label| (group, label)));
        let process = |(group, label): (&http::Group, Arc<str>)| Process {
            label,
            group: Arc::clone(&group.name),
            sessions: 1,
            isolation,
            connect: None,
            skew_micros: 0,
            body: group.body.clone(),
            events: Arc::from([]),
        };
        instances.map(process).collect()
    }
}

fn command_line(argv: &[String], texts: &Texts) -> CommandLine {
    CommandLine {
        argv: argv.to_vec(),
        directory: None,
        span: texts.title.clone(),
    }
}

impl ProgramProperty {
    /// Returns the option of `rowlock run` that states it.
    fn option(&self) -> &'static str {
        match self {
            ProgramProperty::Never(_) => "--never",
            ProgramProperty::AtEnd(_) => "--at-end",
            ProgramProperty::NeverReports(_) => "--never-reports",
            ProgramProperty::AtMostOnce(_) => "--at-most-once",
            ProgramProperty::AtLeastOnce(_) => "--at-least-once",
        }
    }

    /// Returns the query or the pattern.
    fn text(&self) -> &str {
        match self {
            ProgramProperty::Never(text)
            | ProgramProperty::AtEnd(text)
            | ProgramProperty::NeverReports(text)
            | ProgramProperty::AtMostOnce(text)
            | ProgramProperty::AtLeastOnce(text) => text,
        }
    }

    /// Compiles the property, which will have position `index` in its case.
    fn build(
        &self,
        text: &Text,
        index: usize,
        database: Dialect,
        groups: &mut Groups,
        reader: &mut Reader,
    ) -> Option<Property> {
        let value = self.text();
        let words = value.split_whitespace().collect::<Vec<_>>().join(" ");
        let (name, when) = match self {
            ProgramProperty::Never(_) => (format!("never {words}"), When::Never),
            ProgramProperty::AtEnd(_) => (format!("at end {words}"), When::AtEnd),
            ProgramProperty::NeverReports(_) => (format!("{value} is never reported"), When::Never),
            ProgramProperty::AtMostOnce(_) => (format!("{value} at most once"), When::Never),
            ProgramProperty::AtLeastOnce(_) => (format!("{value} at least once"), When::AtEnd),
        };
        let mut reports = |at_least, at_most, per: Option<&str>| {
            let counts = (at_least, at_most);
            property::count_reports(text, per, counts, index, database, groups, reader)
                .map(Test::Event)
        };
        let test = match self {
            ProgramProperty::NeverReports(_) => reports(None, Some(0), None),
            ProgramProperty::AtMostOnce(_) => reports(None, Some(1), Some("report.line")),
            ProgramProperty::AtLeastOnce(_) => reports(Some(1), None, None),
            ProgramProperty::Never(_) | ProgramProperty::AtEnd(_) => {
                Some(property::query_test(text.clone(), database, reader))
            }
        };
        Some(Property {
            name: name.into(),
            when,
            test: test?,
            span: text.span.clone(),
        })
    }
}
