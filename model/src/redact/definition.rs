//! What a secret is. The same definition applies to environment variables, options, headers, cookies,
//! fields and columns: the name suggests a [`Kind`] of secret, and the value is not too ordinary for it.

use super::random::is_random;

/// The words that name a password. Text that assigns a value to one is masked whatever the value is.
pub(super) const PASSWORDS: [&str; 4] = ["password", "passwd", "pwd", "pass"];

/// The other names of a [`Kind::Credential`], without separators.
const CREDENTIALS: &str = "accesskey apikey authorization credential dbpass passcode passphrase \
    privatekey pw secret secretkey";

/// The names of a [`Kind::Token`], without separators.
const TOKENS: &str = "accesscode auth authcode authkey authorizationcode backupcode bearer cookie \
    csrf hmac jwt key licensekey otp pat pepper recoverycode resetcode salt session sessionid sessionkey \
    sid sig signature signingkey sk token totp verificationcode webhookurl xsrf";

/// The words that may follow the name of a secret to say in which form it is stored.
const FORMS: &str = "b base confirm confirmation data digest enc encrypted hash hashed header hex \
    json pem plain plaintext raw string v value";

/// The last words of names that describe a secret without holding it, such as `token_id`.
const ATTRIBUTES: &str = "address dir file id ids name path prefix type uri url uuid";

/// The words that make a following `key` or `token` an identifier, which explains a finding.
const IDENTIFIERS: &str = "business cache composite config dedup dedupe deduplication fence fencing \
    foreign group idempotence idempotency idempotent index lease lock lookup natural object order \
    page parent partition primary public range routing row setting shard sort surrogate \
    translation unique";

/// The length from which a name also counts at the end of a longer word, as in `PGPASSWORD`.
const MIN_SUFFIX_LEN: usize = 5;

/// How strongly a name suggests a secret, from the weakest to the strongest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// A name that mentions a secret, such as `SECRET_FOR_STRIPE` or `token_owner`.
    Mention,
    /// A column named `key`. Its value is a secret if it is generated, like the key of an invitation, and not
    /// if it is a name, like the key of a setting.
    KeyColumn,
    /// The name `key` elsewhere, or in a table whose name mentions a secret. Its value is a secret if it
    /// would be one for either of the weaker kinds.
    Key,
    /// A name that is also used for counters and labels, such as `token` or `provider_key`.
    Token,
    /// A name that has no other use, such as `password` or `api_key`.
    Credential,
}

impl Kind {
    /// Returns the kind of secret that a name suggests, such as that of a header or a field.
    pub(super) fn of(name: &str) -> Option<Kind> {
        // The shell's working directory.
        if name == "PWD" {
            return None;
        }
        let mut words = words(name);
        while words.len() > 1 && words.last().is_some_and(|word| is_in(FORMS, word)) {
            words.pop();
        }
        if let Some(kind) = Kind::at_end(&words) {
            return Some(kind);
        }
        let is_attribute = is_in(ATTRIBUTES, words.last()?);
        let is_mentioned = (1..words.len()).any(|end| Kind::at_end(&words[..end]).is_some());
        (is_mentioned && !is_attribute).then_some(Kind::Mention)
    }

    /// Returns the kind of secret that an environment variable or an option holds. There, `key` only
    /// mentions a secret, as in `--key my-signing-key-2026`.
    pub(super) fn of_option(name: &str) -> Option<Kind> {
        match Kind::of(name)? {
            Kind::Key => Some(Kind::Mention),
            kind => Some(kind),
        }
    }

    /// Returns the kind of secret that a parameter of a query or a form holds. There, `code` is also
    /// OAuth's authorization code (RFC 6749, section 4.1.2).
    pub(super) fn of_parameter(name: &str) -> Option<Kind> {
        Kind::of(name).or((name == "code").then_some(Kind::Mention))
    }

    /// Returns the kind of secret that a column holds. One that is only called `key` or `value` can also
    /// hold what its table is named after. `table` is empty if it is unknown.
    pub(super) fn of_column(table: &str, column: &str) -> Option<Kind> {
        if is_generic(column) {
            match (Kind::of(table), Kind::of(column)) {
                (None, Some(Kind::Key)) => Some(Kind::KeyColumn),
                (of_table, of_column) => of_table.max(of_column),
            }
        } else if column.eq_ignore_ascii_case("id") {
            // The ID of a session is its cookie.
            Kind::of(table).map(|_| Kind::Mention)
        } else {
            Kind::of(column)
        }
    }

    /// Returns the kind of secret in a table of settings, where the name of a value is in the cell
    /// before it.
    pub(super) fn of_setting(column: &str, previous_cell: &str) -> Option<Kind> {
        let is_setting = is_generic(column) && !previous_cell.contains(' ');
        is_setting.then(|| Kind::of_column(previous_cell, column))?
    }

    /// Returns the kind that the last words of a name stand for.
    fn at_end(words: &[String]) -> Option<Kind> {
        let (last, others) = words.split_last()?;
        let previous = others.last().map_or("", String::as_str);
        let joined = [previous, last].concat();
        let is_last = |name: &str| {
            let end = if name.len() < MIN_SUFFIX_LEN {
                last
            } else {
                &joined
            };
            let forms = [Some(end.as_str()), end.strip_suffix('s')];
            let mut forms = forms.into_iter().flatten();
            forms.any(|form| form == name || name.len() >= MIN_SUFFIX_LEN && form.ends_with(name))
        };
        if CREDENTIALS.split(' ').chain(PASSWORDS).any(is_last) {
            Some(Kind::Credential)
        } else if is_in(IDENTIFIERS, previous) && (is_last("key") || is_last("token")) {
            None
        } else if others.is_empty() && is_last("key") {
            Some(Kind::Key)
        } else {
            TOKENS.split(' ').any(is_last).then_some(Kind::Token)
        }
    }

    /// Returns whether a value with such a name is a secret. Masking one that is likely to occur in
    /// unrelated text, such as `1`, `true` or `postgres`, would garble a report.
    pub(super) fn admits(self, value: &str) -> bool {
        // Unlike `secret`, `topsecret` occurs in no other text.
        let is_compound = |name: &str| value.len() > name.len() && value.ends_with(name);
        let is_common = is_word(value) && !["password", "secret"].into_iter().any(is_compound);
        if value.len() <= 4 || is_common || is_date(value) || is_placeholder(value) {
            return false;
        }
        let is_number = value.bytes().all(|b| b.is_ascii_digit() || b == b'.');
        match self {
            Kind::Credential => !is_number || value.len() > 6,
            // A fencing token can be a time in milliseconds.
            Kind::Token | Kind::KeyColumn if is_number => value.len() > 13,
            Kind::Token => value.len() >= 8 && !is_label(value),
            Kind::Key => Kind::KeyColumn.admits(value) || Kind::Mention.admits(value),
            Kind::KeyColumn => is_uuid(value) || is_random(value),
            Kind::Mention => value.len() >= 16 && is_generated(value) && !is_uuid(value),
        }
    }
}

/// Returns whether a name, such as `key` or `value`, does not say what it holds.
pub(super) fn is_generic(name: &str) -> bool {
    matches!(&words(name)[..], [word] if word == "key" || is_in(FORMS, word))
}

/// Returns whether a value looks like random text rather than a name, a sentence or an address.
pub(super) fn is_generated(value: &str) -> bool {
    value.len() >= 8
        && value.contains(|c: char| c.is_ascii_digit())
        && value.contains(|c: char| c.is_ascii_alphabetic())
        && !value.contains([' ', '@'])
        && !is_label(value)
}

fn is_in(list: &str, word: &str) -> bool {
    list.split(' ').any(|entry| entry == word)
}

/// Splits a name such as `X-Api-Key`, `user[newPassword2]` or `APIToken` into lowercase words.
fn words(name: &str) -> Vec<String> {
    let mut words = Vec::new();
    for part in name.split(|c: char| !c.is_ascii_alphabetic()) {
        let is_lower = |at: usize| part.as_bytes().get(at).is_some_and(u8::is_ascii_lowercase);
        let mut start = 0;
        for end in 1..=part.len() {
            if end == part.len() || !is_lower(end) && (is_lower(end - 1) || is_lower(end + 1)) {
                words.push(part[start..end].to_ascii_lowercase());
                start = end;
            }
        }
    }
    words
}

/// Returns whether a value is one short word, such as `postgres`, `False` or `NONE`.
fn is_word(value: &str) -> bool {
    let is_lowercase = value.len() <= 12 && value.bytes().skip(1).all(|b| b.is_ascii_lowercase());
    let is_uppercase = value.len() <= 8 && value.bytes().all(|b| b.is_ascii_uppercase());
    value.starts_with(|c: char| c.is_ascii_alphabetic()) && (is_lowercase || is_uppercase)
}

/// Returns whether a value is a numbered word such as `worker-1`, or a name such as `created_at`.
fn is_label(value: &str) -> bool {
    let is_name = |(first, second): (&str, &str)| is_word(first) && is_word(second);
    if !value.contains(char::is_uppercase) && value.split_once('_').is_some_and(is_name) {
        return true;
    }
    let parts = value.split_once(['-', '_', ':', ' ']);
    parts.is_some_and(|(word, number)| is_word(word) && number.parse::<u8>().is_ok())
}

fn is_date(value: &str) -> bool {
    starts_with_form(value, "0000-00-00", u8::is_ascii_digit)
        && matches!(value.as_bytes().get(10), None | Some(b' ' | b'T'))
}

pub(super) fn is_uuid(value: &str) -> bool {
    const FORM: &str = "00000000-0000-0000-0000-000000000000";
    value.len() == FORM.len() && starts_with_form(value, FORM, u8::is_ascii_hexdigit)
}

/// Returns whether `value` starts like `form`, in which `0` stands for any digit.
fn starts_with_form(value: &str, form: &str, is_digit: fn(&u8) -> bool) -> bool {
    let fits = |(byte, wanted): (u8, u8)| byte == wanted || wanted == b'0' && is_digit(&byte);
    value.len() >= form.len() && value.bytes().zip(form.bytes()).all(fits)
}

/// Returns whether a value only stands for another, as `$API_KEY` and `{token}` do, or is a mask.
fn is_placeholder(value: &str) -> bool {
    let is_name = |name: &str| {
        name.bytes()
            .all(|b| b.is_ascii_alphabetic() || b"_.".contains(&b))
    };
    let delimiters = [("$", ""), ("${", "}"), ("{", "}"), ("%(", ")s")];
    let mut names = delimiters
        .iter()
        .filter_map(|(open, close)| value.strip_prefix(open)?.strip_suffix(close));
    names.any(is_name) || super::is_mask(value)
}
