//! Finds the passwords in a request, which a report could otherwise show as the values of a statement.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use url::form_urlencoded;

use super::capture::{Captured, Handler};
use crate::output::remember_password;

/// Has the passwords of a request masked in all output. Their number is limited, so this is only for
/// the requests that are raced.
pub(super) fn remember(captured: &Captured) {
    let passwords = match captured.replay.as_ref().map(|replay| &replay.handler) {
        Ok(Handler::Fork(fork)) => fork.passwords.clone(),
        Ok(Handler::Command(_, request)) => {
            let query = request.path.split_once('?').map_or("", |(_, query)| query);
            let headers = request.headers.iter();
            let headers = headers.filter(|(name, _)| name.eq_ignore_ascii_case("Authorization"));
            let texts = headers.map(|(_, value)| value.as_str());
            Vec::from_iter(texts.chain([query, &request.body]).flat_map(find))
        }
        Err(_) => Vec::new(),
    };
    (passwords.iter()).for_each(|password| remember_password(password));
}

/// Returns the passwords in a query, a form, a JSON document or the value of `Authorization`.
pub(super) fn find(text: &str) -> Vec<String> {
    let mut found = Vec::new();
    if let Some((scheme, credential)) = text.split_once(' ') {
        match scheme.to_ascii_lowercase().as_str() {
            "basic" => found.extend(basic_password(credential)),
            "bearer" | "token" => found.push(credential.to_owned()),
            _ => {}
        }
    }
    if let Ok(json) = serde_json::from_str(text) {
        find_in_json(&json, false, &mut found);
    } else if text.starts_with("--") {
        found.extend(text.split("\r\n--").filter_map(|part| {
            let (head, value) = part.split_once("\r\n\r\n")?;
            let (name, _) = head.split_once(" name=\"")?.1.split_once('"')?;
            is_password(name).then(|| value.to_owned())
        }));
    } else {
        let fields = form_urlencoded::parse(text.as_bytes());
        found.extend(fields.filter_map(|(name, value)| is_password(&name).then(|| value.into())));
    }
    found
}

fn find_in_json(json: &Value, is_secret: bool, found: &mut Vec<String>) {
    match json {
        Value::String(text) if is_secret => found.push(text.clone()),
        Value::Number(number) if is_secret => found.push(number.to_string()),
        Value::Array(items) => (items.iter()).for_each(|item| find_in_json(item, is_secret, found)),
        Value::Object(fields) => {
            (fields.iter()).for_each(|(name, value)| find_in_json(value, is_password(name), found));
        }
        _ => {}
    }
}

/// Returns whether a field has a name such as `newPassword2`, `user[pwd]` or `api_key`.
fn is_password(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let mut words = name.split(|c: char| !c.is_ascii_alphabetic());
    let parts = ["passw", "passphrase", "secret", "api_key", "apikey"];
    parts.iter().any(|part| name.contains(part))
        || words.any(|word| matches!(word, "pass" | "pw" | "pwd"))
}

/// Decodes `USER:PASSWORD` from Base64.
fn basic_password(encoded: &str) -> Option<String> {
    let bytes = STANDARD.decode(encoded.trim()).ok()?;
    Some(String::from_utf8(bytes).ok()?.split_once(':')?.1.to_owned())
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_password_is_found_in_each_encoding() {
        for text in [
            r#"{"users": [{"name": "eve", "newPassword": "hunter 2"}]}"#,
            "passenger=eve&user%5Bpwd%5D=hunter+2",
            "--b\r\nContent-Disposition: form-data; name=\"password1\"\r\n\r\nhunter 2\r\n--b--",
            "Basic ZXZlOmh1bnRlciAy",
        ] {
            assert_eq!(super::find(text), ["hunter 2"]);
        }
    }
}
