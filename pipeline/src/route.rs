//! Determines the route of a request, such as `/orders/{id}`. It comes from the application's router if that
//! has reported a match, and is otherwise guessed from the path.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use percent_encoding::percent_decode_str;
use regex::Regex;
use rowlock_model::http::Request;
use rowlock_model::redact::{self, Secrets};
use rowlock_program::RouteMatch;

use crate::run::Case;

/// The routes that a router has reported, by the method and the target of their request.
#[derive(Debug, Default)]
pub(crate) struct Routes(BTreeMap<(String, String), String>);

impl Routes {
    pub(crate) fn add(&mut self, matched: RouteMatch) {
        let route = of_match(&matched);
        self.0.insert((matched.method, matched.target), route);
    }

    /// Returns the route of a request, whose `target` is its path with the query.
    pub(crate) fn of(&self, method: &str, target: &str) -> String {
        let reported = self.0.get(&(method.to_owned(), target.to_owned()));
        reported.cloned().unwrap_or_else(|| route(path_of(target)))
    }
}

fn path_of(target: &str) -> &str {
    target.split('?').next().unwrap_or_default()
}

/// Returns the full route of a request that the application's router has matched, including the
/// prefix at which the router is mounted.
///
/// If the router's pattern is [plain](plain_pattern), it replaces the last segments of the path.
/// Each remaining segment becomes a parameter if it equals the value of a reported parameter, or if
/// it looks like an ID.
///
/// A wildcard parameter is not used in this way. A route such as `/api/*` usually leads to another
/// router with many handlers, which must not all get the same route.
fn of_match(matched: &RouteMatch) -> String {
    let mut segments = Vec::from_iter(path_of(&matched.target).split_terminator('/').skip(1));
    let mut parameters = Vec::from_iter(&matched.mount_parameters);
    let pattern = matched.pattern.as_deref();
    let plain = pattern.and_then(plain_pattern);
    if let Some(plain) = &plain {
        let count = plain.split_terminator('/').skip(1).count();
        segments.truncate(segments.len().saturating_sub(count));
    } else {
        let is_wildcard = |name: &str| {
            let forms = [
                format!("*{name}"),
                format!("{name}*"),
                format!("{name}+"),
                format!("{name}(.*)"),
            ];
            pattern.is_some_and(|pattern| forms.iter().any(|form| pattern.contains(form)))
        };
        parameters.extend(
            matched
                .parameters
                .iter()
                .filter(|(name, _)| !is_wildcard(name)),
        );
    }
    let mut whole = plain.filter(|plain| plain != "/").unwrap_or_default();
    // Match from the end, because a parameter usually follows a fixed segment, and the two can have
    // the same text, as in `/users/users`.
    for segment in segments.into_iter().rev() {
        let text = percent_decode_str(segment).decode_utf8_lossy();
        whole = match parameters.iter().rposition(|(_, value)| *value == text) {
            Some(at) => format!("/{{{}}}{whole}", parameters.remove(at).0),
            None => format!("/{}{whole}", route(segment)),
        };
    }
    if whole.is_empty() {
        "/".to_owned()
    } else {
        whole
    }
}

/// Returns a pattern with its parameters in braces, if it consists only of fixed text and required parameters.
fn plain_pattern(pattern: &str) -> Option<String> {
    static PARAMETER: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r":(\w+)").expect("the pattern is valid"));
    static PLAIN: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r"^/([\w/.~@%-]|\{\w+\})*$").expect("the pattern is valid"));
    let converted = PARAMETER.replace_all(pattern, "{$1}");
    PLAIN.is_match(&converted).then(|| converted.into_owned())
}

/// Returns the names that identify a case in a baseline: the method and route of each of its HTTP
/// requests, and the group name of each process that has no request.
pub(crate) fn of_case(case: &Case) -> Vec<String> {
    let endpoint = |request: &Request| {
        let path = path_of(&request.path);
        let route = without_secrets(&route(path), &redact::known());
        format!("{} {route}", request.method)
    };
    let mut names = Vec::new();
    for process in &case.processes {
        match process.http_requests() {
            [] => names.push(process.group.to_string()),
            requests => names.extend(requests.iter().map(endpoint)),
        }
    }
    names
}

/// Returns the route with `{id}` in place of each segment that contains a secret. A route is written to
/// the baseline, and must be the same wherever the tests run.
pub(crate) fn without_secrets(route: &str, secrets: &Secrets) -> String {
    let mut segments = Vec::from_iter(route.split('/'));
    for secret in secrets.find(route) {
        let index = |at: usize| route[..at].matches('/').count();
        segments[index(secret.range.start)..=index(secret.range.end)].fill("{id}");
    }
    segments.join("/")
}

/// Returns the path with `{id}` in place of each segment that looks like a parameter.
fn route(path: &str) -> String {
    mask(path, |segment| is_number(segment) || is_token(segment))
}

/// Returns the path with `{id}` in place of each segment that may be a secret.
pub(crate) fn without_tokens(path: &str) -> String {
    mask(path, is_token)
}

fn mask(path: &str, is_masked: fn(&str) -> bool) -> String {
    let mask = |segment: &str| match segment.rsplit_once('.') {
        Some((stem, format)) if is_word(format) && !is_address(stem) && is_masked(stem) => {
            format!("{{id}}.{format}")
        }
        _ if is_masked(segment) => "{id}".to_owned(),
        _ => segment.to_owned(),
    };
    Vec::from_iter(path.split('/').map(mask)).join("/")
}

fn is_number(segment: &str) -> bool {
    !segment.is_empty() && segment.bytes().all(|byte| byte.is_ascii_digit())
}

/// Returns whether a text may be the extension of a file name.
fn is_word(text: &str) -> bool {
    text.len() <= 4 && text.bytes().all(|byte| byte.is_ascii_lowercase())
}

fn is_address(segment: &str) -> bool {
    segment.contains('@') || segment.contains("%40")
}

/// Returns whether a segment is an e-mail address or a generated value. Names such as
/// `v2`, `oauth2` and `createPaymentIntent` are not.
fn is_token(segment: &str) -> bool {
    let bytes = segment.as_bytes();
    let runs = |is_member: fn(&u8) -> bool| {
        let runs = bytes.split(move |byte| !is_member(byte));
        runs.filter(|run| !run.is_empty()).count()
    };
    let numbers = runs(u8::is_ascii_digit);
    let capitals = runs(u8::is_ascii_uppercase);
    let is_hexadecimal = bytes.iter().all(u8::is_ascii_hexdigit);
    is_address(segment)
        || (bytes.len() >= 8 && (numbers > 1 || is_hexadecimal))
        || (bytes.len() >= 16 && (numbers + capitals) * 5 > bytes.len())
        || (bytes.len() >= 20 && numbers > 0 && bytes.iter().all(u8::is_ascii_alphanumeric))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reported_match_replaces_the_guess() {
        let pairs = |text: &str| {
            url::form_urlencoded::parse(text.as_bytes())
                .into_owned()
                .collect()
        };
        for (target, mount, pattern, own, expected) in [
            (
                "/tags/red?a=1",
                "",
                "/tags/:name",
                "name=red",
                "/tags/{name}",
            ),
            ("/2024/red/", "", "/2024/{name}", "name=red", "/2024/{name}"),
            ("/a.png", "", "/:name.:type", "", "/{name}.{type}"),
            ("/", "", "/", "", "/"),
            ("/o/o/", "org=o", "/", "", "/o/{org}"),
            ("/x/x/x", "a=x&b=x", "/:c", "c=x", "/{a}/{b}/{c}"),
            ("/a%20b/7/pay", "org=a b", "/pay", "", "/{org}/{id}/pay"),
            ("/t/red", "", "/t{/:name}", "name=red", "/t/{name}"),
            ("/t/red", "", r"/t/:name(\w+)", "name=red", "/t/{name}"),
            ("/api/orders/7", "", "/api/*", "", "/api/orders/{id}"),
            ("/api/login", "", "/api/{rest*}", "rest=login", "/api/login"),
        ] {
            let mut routes = Routes::default();
            routes.add(RouteMatch {
                method: "POST".to_owned(),
                target: target.to_owned(),
                pattern: Some(pattern.to_owned()),
                parameters: pairs(own),
                mount_parameters: pairs(mount),
            });
            assert_eq!(routes.of("POST", target), expected);
            assert_eq!(routes.of("PUT", target), route(path_of(target)));
        }
    }

    #[test]
    fn parameters_are_masked_and_names_are_kept() {
        for parameter in [
            "7",
            "2026-12-29",
            "0b7e7dee-87b4-4b4e-9c3a-5f1d2c3b4a5e",
            "507f1f77bcf86cd799439011",
            "01ARZ3NDEKTSV4RRFFQ69G5FAV",
            "cus_NffrFeUf9V2Hib",
            "VhStGXRqZjdHiBmyTkLwe",
            "eyJhbGciOiJIUzI1NiJ9.eyJzdWIiOiIxIn0.c2ln",
            "ada%40example.com",
        ] {
            assert_eq!(route(&format!("/a/{parameter}/b/")), "/a/{id}/b/");
        }
        assert_eq!(route("/orders/7.json"), "/orders/{id}.json");
        assert_eq!(without_tokens("/7/reset/5f1d2c3b4a5e"), "/7/reset/{id}");
        let names = "/api/v2/oauth2/2fa/i18n/createPaymentIntent/password-reset-confirm/app.js";
        assert_eq!(route(names), names);
    }
}
