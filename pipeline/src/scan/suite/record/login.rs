//! Finds the earlier requests that have established the login session of a request.
//!
//! An application server may keep its sessions in memory, or sign them with a secret that it
//! generates when it starts. A new server process for a race then does not accept the recorded
//! cookie, and has to get those earlier requests first.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rowlock_real::search::RecordedRequest;

/// The maximum number of earlier requests that are sent again in order to rebuild the login session
/// of a request.
const LOGIN_REQUESTS_MAX: usize = 64;

/// The requests that have been recorded so far, by their numbers.
#[derive(Debug, Default)]
pub(super) struct History {
    requests: Vec<Arc<RecordedRequest>>,
    /// For each credential, such as a cookie or a token, the number of the request whose response
    /// first contained it.
    issuers: BTreeMap<String, usize>,
    /// For each request, the numbers of the requests whose responses supplied its credentials, and
    /// recursively those that supplied theirs.
    ancestors: Vec<BTreeSet<usize>>,
}

impl History {
    /// Returns the number of the next request.
    pub(super) fn next_number(&self) -> usize {
        self.requests.len()
    }

    /// Adds the next request, and returns up to two sets of earlier requests that may rebuild its
    /// login session (its [logins](rowlock_real::search::RacedRequest::logins)). The first set has
    /// the requests that have issued its credentials. The second also has all other requests that
    /// have used credentials from those.
    pub(super) fn add(
        &mut self,
        recorded: &Arc<RecordedRequest>,
    ) -> Vec<Vec<Arc<RecordedRequest>>> {
        let mut ancestors = BTreeSet::new();
        for (credential, issuer) in &self.issuers {
            if recorded.carries(credential) {
                ancestors.insert(*issuer);
                ancestors.extend(&self.ancestors[*issuer]);
            }
        }
        // A login need not issue a new credential. It can also change the session to which an
        // existing cookie refers, so the other requests with that cookie may be needed too.
        let mut session = ancestors.clone();
        for (number, others) in self.ancestors.iter().enumerate() {
            if !others.is_disjoint(&ancestors) {
                session.insert(number);
                session.extend(others);
            }
        }
        let mut sets = vec![&ancestors, &session];
        sets.dedup();
        sets.retain(|set| (1..=LOGIN_REQUESTS_MAX).contains(&set.len()));
        let request = |number: &usize| Arc::clone(&self.requests[*number]);
        let requests = |set: &BTreeSet<usize>| set.iter().map(request).collect();
        let logins = sets.into_iter().map(requests).collect();

        let issued = recorded.issued.iter();
        for credential in issued.filter(|issued| !recorded.carries(&issued.value)) {
            let issuer = self.issuers.entry(credential.value.clone());
            issuer.or_insert(recorded.number);
        }
        self.requests.push(Arc::clone(recorded));
        self.ancestors.push(ancestors);
        logins
    }
}

#[cfg(test)]
mod tests {
    use rowlock_model::http::Request;
    use rowlock_program::Credential;

    use super::*;

    /// Adds a request with a cookie whose response sets another, and returns the numbers of its
    /// logins.
    fn add(history: &mut History, sent: &str, issued: Option<&str>) -> Vec<Vec<usize>> {
        let credential = |value: &str| Credential {
            name: "sid".to_owned(),
            value: value.to_owned(),
        };
        let logins = history.add(&Arc::new(RecordedRequest {
            number: history.next_number(),
            request: Request {
                title: "POST /".into(),
                method: "POST".to_owned(),
                path: "/".to_owned(),
                headers: vec![("Cookie".to_owned(), format!("sid={sent}"))],
                body: String::new(),
            },
            rows: "".into(),
            lazy_tables: Vec::new(),
            issued: issued.into_iter().map(credential).collect(),
        }));
        let numbers = |set: Vec<Arc<RecordedRequest>>| set.iter().map(|sent| sent.number).collect();
        logins.into_iter().map(numbers).collect()
    }

    #[test]
    fn a_request_rests_on_the_issuers_of_its_cookie_and_then_on_its_whole_session() {
        let history = &mut History::default();
        assert!(add(history, "", Some("visitor")).is_empty());
        assert_eq!(add(history, "visitor", Some("ada")), [[0]]);
        assert!(add(history, "", Some("bob")).is_empty());
        assert_eq!(add(history, "ada", Some("ada")), [[0, 1]]);
        assert_eq!(add(history, "ada", None), [vec![0, 1], vec![0, 1, 3]]);
        assert_eq!(add(history, "bob", None), [[2]]);
    }
}
