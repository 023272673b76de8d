//! Finds the secrets in the attributes of an HTML page, such as the CSRF token of a form.

use rowlock_model::redact::Secrets;

/// `NAMING` has the HTML attributes that name a field, and `HOLDING` has those that contain its
/// value, as in `<input name="csrf" value="...">`.
const NAMING: [&str; 3] = ["name", "id", "property"];
const HOLDING: [&str; 2] = ["value", "content"];

/// Adds the secrets in the attributes of an HTML page to `secrets`. A secret is recognized by the
/// name of its attribute, as with `data-csrf-token`, or by the name of its field, as with
/// `<input name="csrf" value="...">`.
pub(super) fn add_attributes(secrets: &mut Secrets, mut page: &str) {
    while let Some((_, tag)) = page.split_once('<') {
        let (attributes, rest) = attributes(tag);
        page = rest;
        let values_of = |names: &'static [&str]| {
            let is_among = move |name: &str| names.iter().any(|n| n.eq_ignore_ascii_case(name));
            let chosen = attributes.iter().filter(move |(name, _)| is_among(name));
            chosen.map(|(_, value)| *value)
        };
        let held = values_of(&NAMING).flat_map(|name| values_of(&HOLDING).map(move |v| (name, v)));
        // A value with spaces is a label or a message and not a secret, unless it is JSON.
        let is_label = |value: &str| value.contains(' ') && !value.starts_with('{');
        let fields = held.chain(attributes.iter().copied());
        for (name, value) in fields.filter(|(_, value)| !is_label(value)) {
            secrets.add_field(name, value);
        }
    }
}

/// Returns the names and values of the attributes of the tag that `text` begins with, and the text
/// after them (HTML Standard, section 13.1.2.3). Character references such as `&amp;` are not
/// decoded, because the masking also recognizes a secret in that form.
fn attributes(mut text: &str) -> (Vec<(&str, &str)>, &str) {
    let mut attributes = Vec::new();
    while let Some(at) = text
        .find(['=', '>', '<'])
        .filter(|at| text[*at..].starts_with('='))
    {
        let mut before = text[..at].split_whitespace();
        let name = before.next_back().unwrap_or_default();
        let rest = text[at + 1..].trim_start();
        let value;
        (value, text) = match rest.chars().next() {
            Some(quote @ ('"' | '\'')) => rest[1..].split_once(quote).unwrap_or(("", &rest[1..])),
            _ => {
                let end = rest.find(|c: char| c.is_whitespace() || c == '>');
                rest.split_at(end.unwrap_or(rest.len()))
            }
        };
        attributes.push((name, value));
    }
    (attributes, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_masked(page: &str, value: &str) -> bool {
        let page = page.replace("VALUE", value);
        let mut secrets = Secrets::none();
        add_attributes(&mut secrets, &page);
        !secrets.mask(&page).contains(value)
    }

    #[test]
    fn a_token_is_masked_by_the_name_of_its_element_or_attribute() {
        for page in [
            r#"<form><input type="hidden" name="csrfmiddlewaretoken" value="VALUE"></form>"#,
            r#"a < b <meta content='VALUE' NAME = 'csrf-token' />"#,
            "<input required name=authenticity_token value=VALUE>",
            r#"<body title="a > b" data-csrf-token="VALUE">"#,
            r#"<body hx-headers='{"X-CSRFToken": "VALUE"}'>"#,
        ] {
            assert!(is_masked(page, "Zk3pQ9vTx81LmWq0"), "{page}");
        }
    }

    #[test]
    fn other_values_are_shown() {
        for page in [
            r#"<input name="title" value="VALUE">"#,
            r#"<input name="csrf"><input value="VALUE">"#,
            r#"<input name="csrf" class="VALUE"#,
        ] {
            assert!(!is_masked(page, "Zk3pQ9vTx81LmWq0"), "{page}");
        }
    }
}
