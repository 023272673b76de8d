//! Summarizes the requests of one run of the tests.
//!
//! The scan discards the rows and the fork of a request as soon as no race needs them. These notes
//! remain, so that it can count the requests, compare them with those on the base of a pull request,
//! and find them when a test runs again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rowlock_reports::scan::{Reason, ScanReport};

use super::planner::{identity, is_left_out};
use crate::scan::options::{ScanOptions, hash};
use crate::scan::request::capture::{Captured, NoteId, Origin, Standing, Test};
use crate::scan::rows::shape::{self, Usage, Vocabulary};

/// The facts that follow from the route and the statements of a request.
#[derive(Debug)]
pub(crate) struct Analysis {
    /// A key that is equal for similar requests; see [`identity`].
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

/// The summary of one request that writes.
#[derive(Debug)]
pub(crate) struct Note {
    /// The request's method and route, such as `POST /orders/{id}/refund`.
    pub(crate) endpoint: String,
    pub(crate) is_call: bool,
    /// See [`Captured::has_failed`].
    pub(crate) has_failed: bool,
    pub(crate) analysis: Arc<Analysis>,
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
    shared_file: Option<String>,
    position: usize,
}

/// The summary of one run of the tests.
#[derive(Debug, Default)]
pub(crate) struct Notes {
    /// The tests in the order in which they have ended.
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
    /// changed function count, and the [changed routes](Self::require_success) are added.
    failed_routes: BTreeSet<String>,
    /// A cache of analyses, keyed by a hash of everything on which they depend. Most requests
    /// repeat the statements of an earlier one.
    known: BTreeMap<u64, Arc<Analysis>>,
}

impl Notes {
    /// Adds a test and its requests. `latest` has the table and column names of the most recently
    /// read schema, which are used for requests that were recorded without their own. Each request
    /// that gets a note learns its identifier.
    pub(crate) fn add(&mut self, test: &mut Test, latest: &Vocabulary, options: &ScanOptions) {
        let mut noted = NotedTest {
            origin: test.origin.clone(),
            has_passed: test.has_passed,
            writers: Vec::new(),
            shared_file: test.shared_file.clone(),
            position: test.position,
        };
        self.counts.tests += usize::from(!test.requests.is_empty());
        for request in &mut test.requests {
            let analysis = self.analyze(request, request.vocabulary().unwrap_or(latest));
            let writes = request.writes(&analysis.usage);
            let has_failed = request.has_failed();
            if request.is_call() {
                self.counts.calls += 1;
            } else {
                self.counts.requests += 1;
                self.counts.failed += usize::from(has_failed);
                self.counts.writing += usize::from(writes);
                self.counts.failed_writing += usize::from(has_failed && writes);
            }
            self.functions.extend(request.functions.iter().cloned());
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
            if writes {
                request.role.note = Some((self.tests.len(), noted.writers.len()));
                noted.writers.push(Note {
                    endpoint: request.endpoint(),
                    is_call: request.is_call(),
                    has_failed,
                    analysis,
                    functions: request.functions.clone(),
                    obstacle: request.obstacle().cloned(),
                });
            }
        }
        self.tests.push(noted);
    }

    fn analyze(&mut self, request: &Captured, known: &Vocabulary) -> Arc<Analysis> {
        let statements = &request.statements;
        let lists = [statements, &request.outside_transaction];
        let key = hash(&(
            request.endpoint(),
            request.has_failed(),
            lists,
            &known.definitions,
        ));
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

    /// Returns the requests that write.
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

    pub(crate) fn name(&self, test: usize) -> &str {
        &self.tests[test].origin.name
    }

    /// Returns the index of the test with this name.
    pub(crate) fn find(&self, name: &str) -> Option<usize> {
        self.tests.iter().rposition(|test| test.origin.name == name)
    }

    /// Returns the names of the `wanted` tests and of the earlier tests on which they may depend, in
    /// the order of the suite.
    pub(crate) fn with_predecessors(&self, wanted: &BTreeSet<usize>) -> Vec<&str> {
        let mut tests = Vec::from_iter(self.tests.iter().enumerate());
        // Parallel workers deliver their tests in any order.
        tests.sort_by_key(|(_, test)| test.position);
        let mut files = BTreeSet::new();
        let mut names = Vec::new();
        for (at, test) in tests.into_iter().rev() {
            let file = test.shared_file.as_ref();
            if wanted.contains(&at) || file.is_some_and(|file| files.contains(file)) {
                files.extend(file);
                names.push(self.name(at));
            }
        }
        names.reverse();
        names
    }

    /// Has the report name each of these routes to which no request has succeeded. A successful status
    /// does not count if the `standings` show that the application has refused all such requests that
    /// write and can be raced.
    pub(crate) fn require_success(
        &mut self,
        routes: &BTreeSet<String>,
        standings: &BTreeMap<NoteId, Standing>,
    ) {
        for route in routes {
            let candidates = self.writers().filter(|(_, note)| {
                note.endpoint == *route && !note.has_failed && note.obstacle.is_none()
            });
            let known = Vec::from_iter(candidates.map(|(id, _)| standings.get(&id)));
            if !known.is_empty() && known.iter().all(|each| *each == Some(&Standing::Refused)) {
                self.successful_routes.remove(route);
            }
        }
        self.failed_routes.extend(routes.iter().cloned());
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
