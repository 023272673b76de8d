//! The values that a response gives its client for later requests.

use serde_json::Value;

/// The length below which a value could be guessed, and so is no credential.
const VALUE_BYTES_MIN: usize = 8;

/// A cookie that a response has set (RFC 6265, section 4.1), or a string in its JSON body.
#[derive(Clone, PartialEq, Eq)]
pub struct Credential {
    /// The name of the cookie, or the JSON pointer of the string (RFC 6901).
    pub name: String,
    /// Its value, which is a secret.
    pub value: String,
}

/// Omits the value.
impl std::fmt::Debug for Credential {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut fields = f.debug_struct("Credential");
        fields.field("name", &self.name).finish_non_exhaustive()
    }
}

/// Returns the credentials in the `Set-Cookie` headers and the body of a response.
pub(super) fn find(cookies: &[String], body: &[u8]) -> Vec<Credential> {
    let mut all = Vec::new();
    for cookie in cookies {
        let pair = cookie
            .split(';')
            .next()
            .and_then(|pair| pair.split_once('='));
        all.extend(pair.map(|(name, value)| Credential {
            name: name.trim().to_owned(),
            value: value.trim().to_owned(),
        }));
    }
    if let Ok(json) = serde_json::from_slice(body) {
        add_strings(json, String::new(), &mut all);
    }
    all.retain(|found| found.value.len() >= VALUE_BYTES_MIN);
    all
}

/// Adds the strings in a JSON value and in its nested objects, each named by its JSON pointer.
/// Arrays are skipped, because they usually contain the records that the client asked for, and not
/// credentials.
fn add_strings(json: Value, name: String, all: &mut Vec<Credential>) {
    match json {
        Value::String(value) => all.push(Credential { name, value }),
        Value::Object(members) => {
            for (key, member) in members {
                add_strings(member, format!("{name}/{key}"), all);
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cookies_and_tokens_are_found_by_name() {
        let cookies = ["sid=s%3Aabcdefgh; Path=/; HttpOnly", "theme=dark"].map(str::to_owned);
        let body = br#"{"user": {"name": "Ada", "token": "0123456789"}, "tags": ["abcdefghij"]}"#;
        let found = find(&cookies, body);
        let pairs = Vec::from_iter(
            found
                .iter()
                .map(|credential| (&*credential.name, &*credential.value)),
        );
        let expected = [("sid", "s%3Aabcdefgh"), ("/user/token", "0123456789")];
        assert_eq!(pairs, expected);
    }
}
