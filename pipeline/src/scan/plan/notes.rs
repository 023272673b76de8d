//! What each request of the test suite does in the database, as seen in the first run of the tests.
//!
//! That run only *notes* the statements of each request. It reads no rows and copies no process, so
//! it takes little more time than the tests alone. The notes decide which tests run again in order
//! to be raced, and in which order.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rowlock_reports::scan::{Reason, ScanReport};

use super::planner::{identity, is_left_out};
use crate::scan::options::{ScanOptions, hash};
use crate::scan::request::capture::{Captured, NoteId, Origin, Test};
use crate::scan::rows::shape::{self, Usage, Vocabulary};

/// The facts that follow from the route and the statements of a request.
#[derive(Debug)]
pub(crate) struct Analysis {
    /// A key that is equal for similar requests, which have the same route and whose writes, and
    /// reads of the written tables, differ only in values.
    pub(crate) identity: String,
    /// Each table that the request reads and later writes, with the command of that write, such as
    /// `INSERT`.
    pub(crate) checked_writes: BTreeSet<(String, &'static str)>,
    /// A hash of the request's route, the structure of its statements, and the definitions of the
    /// tables that it writes. If the hash differs between a pull request and its base commit, the
    /// pull request affects this request.
    pub(crate) signature: u64,
    pub(crate) usage: Usage,
}

/// What the first run of the tests has shown about one request that writes.
#[derive(Debug)]
pub(crate) struct Note {
    /// The request's method and route, such as `POST /orders/{id}/refund`.
    pub(crate) endpoint: String,
    pub(crate) is_call: bool,
    pub(crate) analysis: Arc<Analysis>,
    /// Identifies the mocked time and the overridden settings of the test; see
    /// [`Captured::environment`].
    pub(crate) environment: String,
    /// In a scan of a pull request, the changed functions that this request has run.
    pub(crate) functions: BTreeSet<String>,
    /// Why the request cannot be raced, if that is known already.
    pub(crate) obstacle: Option<Reason>,
}

#[derive(Debug)]
pub(crate) struct NotedTest {
    pub(crate) origin: Origin,
    pub(crate) has_passed: bool,
    /// The test's requests that write, apart from those whose routes the user has excluded from the
    /// scan.
    pub(crate) writers: Vec<Note>,
    /// The tables that any of its requests reads or writes.
    pub(crate) tables: BTreeSet<String>,
    /// The [signatures](Analysis::signature) of the test's requests that are likely to be raced
    /// against each other, in order. These are the requests that write or get an error status,
    /// apart from `GET`, `HEAD` and `OPTIONS` requests and direct calls. The list is empty if the
    /// test has fewer than two.
    pub(crate) pairable: Vec<u64>,
    position: usize,
}

/// The result of a run of the tests that only notes the statements of each request, without reading
/// any rows.
#[derive(Debug, Default)]
pub(crate) struct Notes {
    /// All tests that have run, in the order of the suite.
    pub(crate) tests: Vec<NotedTest>,
    /// In a scan of a pull request, the changed functions that any request has run, whether or not
    /// that request writes.
    pub(crate) functions: BTreeSet<String>,
    /// A report that only holds the numbers of tests, HTTP requests and direct function calls.
    counts: ScanReport,
    /// The endpoints of the requests that have succeeded.
    successful_routes: BTreeSet<String>,
    /// The method and route of each request that has failed, apart from `GET`, `HEAD` and `OPTIONS`
    /// requests and direct calls. In a scan of a pull request, only requests that have run a
    /// changed function count.
    failed_routes: BTreeSet<String>,
    /// A cache of analyses, keyed by a hash of the route, the statements and the schema. Most
    /// requests repeat the statements of an earlier one.
    known: BTreeMap<u64, Arc<Analysis>>,
}

impl Notes {
    /// Adds a test and its requests. `latest` has the table and column names of the most recently
    /// read schema, which are used for requests that were recorded without their own.
    pub(crate) fn add(&mut self, test: &Test, latest: &Vocabulary, options: &ScanOptions) {
        let mut noted = NotedTest {
            origin: test.origin.clone(),
            has_passed: test.has_passed,
            writers: Vec::new(),
            tables: BTreeSet::new(),
            pairable: Vec::new(),
            position: test.position,
        };
        self.counts.tests += usize::from(!test.requests.is_empty());
        for request in &test.requests {
            let analysis = self.analyze(request, request.vocabulary().unwrap_or(latest));
            let writes = request.writes(&analysis.usage);
            let has_failed = !(100..400).contains(&request.status);
            if request.is_call() {
                self.counts.calls += 1;
            } else {
                self.counts.requests += 1;
                self.counts.failed += usize::from(has_failed);
                self.counts.writing += usize::from(writes);
                self.counts.failed_writing += usize::from(has_failed && writes);
            }
            self.functions.extend(request.functions.iter().cloned());
            noted.tables.extend(analysis.usage.touched.iter().cloned());
            if is_left_out(request, options) {
                continue;
            }
            if !has_failed {
                self.successful_routes.insert(request.endpoint());
            } else if !request.is_page()
                && !request.is_call()
                && (options.since.is_none() || !request.functions.is_empty())
            {
                self.failed_routes.insert(request.endpoint());
            }
            if (writes || has_failed) && !request.is_page() && !request.is_call() {
                noted.pairable.push(analysis.signature);
            }
            if writes {
                noted.writers.push(Note {
                    endpoint: request.endpoint(),
                    is_call: request.is_call(),
                    analysis,
                    environment: request.environment.clone(),
                    functions: request.functions.clone(),
                    obstacle: request.obstacle().cloned(),
                });
            }
        }
        if noted.pairable.len() < 2 {
            noted.pairable.clear();
        }
        // Parallel workers deliver their tests in any order.
        let at = self
            .tests
            .partition_point(|other| other.position <= noted.position);
        self.tests.insert(at, noted);
    }

    fn analyze(&mut self, request: &Captured, known: &Vocabulary) -> Arc<Analysis> {
        let statements = &request.statements;
        let lists = [statements, &request.outside_transaction];
        let key = hash(&(request.endpoint(), lists, &known.definitions));
        let examine = || {
            let usage = Usage::of(statements, known);
            let definitions = usage
                .written
                .iter()
                .map(|table| known.definitions.get(table));
            let skeleton = lists.map(|list| shape::skeleton(list, known));
            Arc::new(Analysis {
                identity: identity(request, &usage),
                checked_writes: shape::checked_writes(statements, known),
                signature: hash(&(request.endpoint(), skeleton, Vec::from_iter(definitions))),
                usage,
            })
        };
        Arc::clone(self.known.entry(key).or_insert_with(examine))
    }

    /// Returns the requests that write, in the order of the suite.
    pub(crate) fn writers(&self) -> impl Iterator<Item = (NoteId, &Note)> {
        self.tests.iter().enumerate().flat_map(|(test, noted)| {
            let writers = noted.writers.iter().enumerate();
            writers.map(move |(at, note)| ((test, at), note))
        })
    }

    pub(crate) fn get(&self, (test, at): NoteId) -> &Note {
        &self.tests[test].writers[at]
    }

    /// Detects the routes and directly called functions that a pull request has renamed, and gives
    /// them their new names. `self` has the notes of the base commit, and `head` those of the pull
    /// request.
    ///
    /// A renamed route exists only in `self`, and its successor only in `head`. The best evidence
    /// that they correspond is that both have the same reads and writes. Failing that, the same
    /// test must send both at the same position, or they must write the same tables.
    pub(crate) fn rename_routes_as_in(&mut self, head: &Notes) {
        let endpoints = |notes: &Notes| {
            BTreeSet::from_iter(notes.writers().map(|(_, note)| note.endpoint.clone()))
        };
        let old = endpoints(self);
        let new = endpoints(head);
        let added = Vec::from_iter(
            head.writers()
                .filter(|(_, note)| !old.contains(&note.endpoint)),
        );
        for test in &mut self.tests {
            let writers = test.writers.iter_mut().enumerate();
            for (at, note) in writers.filter(|(_, note)| !new.contains(&note.endpoint)) {
                let usage = &note.analysis.usage;
                let evidence = added.iter().map(|((other_test, position), other)| {
                    let signs = [
                        other.analysis.usage == *usage,
                        head.tests[*other_test].origin.name == test.origin.name && *position == at,
                        other.analysis.usage.targets == usage.targets,
                    ];
                    (signs, &other.endpoint)
                });
                if let Some((_, renamed)) =
                    evidence.filter(|(signs, _)| signs.contains(&true)).max()
                {
                    note.endpoint.clone_from(renamed);
                }
            }
        }
    }

    /// Returns the names of the tests with these indexes in `self.tests`.
    pub(crate) fn names<'a, C: FromIterator<&'a str>>(
        &'a self,
        tests: impl IntoIterator<Item = usize>,
    ) -> C {
        let name = |test: usize| self.tests[test].origin.name.as_str();
        tests.into_iter().map(name).collect()
    }

    /// Puts the numbers of tests, requests and calls into a report.
    pub(crate) fn count(&self, report: &mut ScanReport) {
        report.tests = self.counts.tests;
        report.calls = self.counts.calls;
        report.requests = self.counts.requests;
        report.failed = self.counts.failed;
        report.writing = self.counts.writing;
        report.failed_writing = self.counts.failed_writing;
        report.failed_routes = Vec::from_iter(&self.failed_routes - &self.successful_routes);
    }
}
