//! Finds the earlier requests on which the session of a request rests.
//!
//! A server may keep its sessions in memory, or sign them with a secret that it generates when it starts.
//! The instances of a race then have to get those requests first.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rowlock_real::search::RecordedRequest;

/// The number of requests above which a session is not built again.
const LOGIN_REQUESTS_MAX: usize = 64;

/// The requests that have been recorded so far, by their numbers.
#[derive(Debug, Default)]
pub(super) struct History {
    requests: Vec<Arc<RecordedRequest>>,
    /// The request whose response first had each credential.
    issuers: BTreeMap<String, usize>,
    /// For each request, the issuers of its credentials, and in turn theirs.
    ancestors: Vec<BTreeSet<usize>>,
}

impl History {
    /// Returns the number of the next request.
    pub(super) fn next_number(&self) -> usize {
        self.requests.len()
    }

    /// Adds the next request, and returns its [logins](rowlock_real::search::RacedRequest::logins): the
    /// requests that have issued its credentials, and then all that have used them too.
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
        // A login need not issue a credential. It can also change the session that a cookie names.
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

    /// Adds a request with a cookie whose response sets another, and returns the numbers of its logins.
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
