//! The secrets of HTTP messages: in headers, cookies, and the fields of queries and bodies.

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use serde_json::Value;

use super::definition::Kind;
use super::{Secrets, percent_decode};

impl Secrets {
    /// Adds the secrets in the query of a request's target, and in its body.
    pub fn add_request(&mut self, target: &str, body: &str) {
        let query = target.split_once('?').map_or("", |(_, query)| query);
        self.add_text(target);
        for (kind, value) in form_fields(query).into_iter().chain(fields(body)) {
            self.add_data(kind, &value);
        }
    }

    /// Adds the secrets in the body of a response.
    pub fn add_response(&mut self, body: &str) {
        for (kind, value) in fields(body) {
            // A value with a space is probably a validation message, as in
            // `{"password": "This field is required."}`, and not a secret.
            self.add_data(kind.filter(|_| !value.contains(' ')), &value);
        }
    }

    /// Adds the secrets in a header of a request or a response. Every cookie counts as a token.
    pub fn add_header(&mut self, name: &str, value: &str) {
        let cookies = match name.to_ascii_lowercase().as_str() {
            "cookie" => usize::MAX,
            // Only the first pair is a cookie. The others are its attributes, such as `Path`.
            "set-cookie" => 1,
            _ => return self.add_data(Kind::of(name), value),
        };
        for cookie in value.split(';').take(cookies) {
            let (name, value) = cookie.split_once('=').unwrap_or(("", cookie));
            let value = percent_decode(value.trim().trim_matches('"'));
            self.add_data(Kind::of(name).max(Some(Kind::Token)), &value);
            // A signed cookie contains the key under which its session is stored.
            for part in value.split(['.', ':', '|']) {
                self.add_data(Some(Kind::Mention), part);
            }
        }
    }

    /// Adds the value of a named field, such as a parameter of a route, if it is a secret.
    pub fn add_field(&mut self, name: &str, value: &str) {
        self.add_data(Kind::of(name), value);
    }
}

/// Decodes the user name and the password from the Base64 text of an `Authorization: Basic` header
/// (RFC 7617, section 2).
pub(super) fn basic(encoded: &str) -> Option<(String, String)> {
    let bytes = STANDARD_NO_PAD.decode(encoded.trim_end_matches('=')).ok()?;
    let (user, password) = str::from_utf8(&bytes).ok()?.split_once(':')?;
    Some((user.to_owned(), password.to_owned()))
}

/// A value, and the kind of secret that its name suggests.
pub(super) type Field = (Option<Kind>, String);

/// Returns the fields of a body, whose format is recognized from its content.
fn fields(body: &str) -> Vec<Field> {
    if let Some(fields) = json_fields(None, body) {
        fields
    } else if body.trim_start().starts_with("--") {
        body.split("\r\n--").filter_map(multipart_field).collect()
    } else if body.contains('=') && !body.contains(['<', '{']) {
        form_fields(body.trim())
    } else {
        vec![(None, body.to_owned())]
    }
}

fn form_fields(form: &str) -> Vec<Field> {
    let decode = |text: &str| percent_decode(&text.replace('+', " "));
    let pairs = form.split('&').filter_map(|pair| pair.split_once('='));
    Vec::from_iter(pairs.map(|(name, value)| (Kind::of_parameter(&decode(name)), decode(value))))
}

/// Parses a part of `multipart/form-data` (RFC 7578, section 4.2).
fn multipart_field(part: &str) -> Option<Field> {
    let (head, value) = part.split_once("\r\n\r\n")?;
    let mut parameters = head.split([';', '\r']);
    let name = parameters.find_map(|parameter| parameter.trim().strip_prefix("name="))?;
    Some((Kind::of(name), value.to_owned()))
}

/// Returns all strings and numbers in a JSON object or array, each with the kind of secret that its
/// key suggests. `kind` is what the name of the whole document suggests, such as the name of its
/// column. Returns `None` if `text` is not such a document.
pub(super) fn json_fields(kind: Option<Kind>, text: &str) -> Option<Vec<Field>> {
    if !text.trim_start().starts_with(['{', '[']) {
        return None;
    }
    let document: Value = serde_json::from_str(text).ok()?;
    let mut pending = vec![(kind, "", &document)];
    let mut fields = Vec::new();
    while let Some((kind, parent, value)) = pending.pop() {
        match value {
            Value::String(text) => fields.push((kind, text.clone())),
            Value::Number(number) => fields.push((kind, number.to_string())),
            Value::Array(items) => pending.extend(items.iter().map(|item| (kind, parent, item))),
            Value::Object(members) => pending.extend(members.iter().map(|(name, member)| {
                // The key of the enclosing object counts as part of a member's name, so the `value`
                // in `{"token": {"value": "x"}}` is a token.
                let mention = Kind::of(&format!("{parent} {name}")).and(kind);
                let own = Kind::of(name).max(Kind::of_column(parent, name));
                (
                    own.max(mention.min(Some(Kind::Mention))),
                    name.as_str(),
                    member,
                )
            })),
            Value::Null | Value::Bool(_) => {}
        }
    }
    Some(fields)
}
