//! Defines which values count as secrets. The same definition applies to environment variables,
//! options, headers, cookies, fields and columns. The name must suggest a [`Kind`] of secret, and
//! the value must not be too ordinary for that kind, as `true` or `postgres` would be.

use super::random::is_random;

/// The words that name a password. If a text assigns a value to such a name, as in `password=abc`,
/// the value is masked however ordinary it looks.
pub(super) const PASSWORDS: [&str; 4] = ["password", "passwd", "pwd", "pass"];

/// The names other than [`PASSWORDS`] that indicate a [`Kind::Credential`]. They are written
/// without underscores or hyphens, so `apikey` matches `api_key`.
const CREDENTIALS: &str = "accesskey apikey authorization credential dbpass passcode passphrase \
    privatekey pw secret secretkey";

/// The names that indicate a [`Kind::Token`]. They are written without underscores or hyphens, so
/// `sessionid` matches `session_id`.
const TOKENS: &str = "accesscode auth authcode authkey authorizationcode backupcode bearer cookie \
    csrf hmac jwt key licensekey otp pat pepper recoverycode resetcode salt session sessionid sessionkey \
    sid sig signature signingkey sk token totp verificationcode webhookurl xsrf";

/// The words that may follow the name of a secret to say in which form it is stored.
const FORMS: &str = "b base confirm confirmation data digest enc encrypted hash hashed header hex \
    json pem plain plaintext raw string v value";

/// The last words of names that describe a secret without holding it, such as `token_id`.
const ATTRIBUTES: &str = "address dir file id ids name path prefix type uri url uuid";

/// The words after which `key` or `token` names an ordinary identifier instead of a secret, as in
/// `idempotency_key` or `fencing_token`. Such values stay visible, because they help to understand
/// a race.
const IDENTIFIERS: &str = "business cache composite config dedup dedupe deduplication fence fencing \
    foreign group idempotence idempotency idempotent index lease lock lookup natural object order \
    page parent partition primary public range routing row setting shard sort surrogate \
    translation unique";

/// The minimum length at which the name of a secret is also recognized as the end of a longer word,
/// as `password` is in `PGPASSWORD`. Shorter names must be whole words, so `monkey` is not a `key`.
const MIN_SUFFIX_LEN: usize = 5;

/// How strongly a name suggests a secret, from the weakest to the strongest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// A name that mentions a secret, such as `SECRET_FOR_STRIPE` or `token_owner`.
    Mention,
    /// A column named `key`. Its value is a secret if it is generated, like the key of an invitation, and not
    /// if it is a name, like the key of a setting.
    KeyColumn,
    /// The name `key` outside a table, as in a query string, or as a column of a table whose name
    /// mentions a secret. Its value is a secret if it would be one for [`Kind::KeyColumn`] or for
    /// [`Kind::Mention`].
    Key,
    /// A name that is also used for counters and labels, such as `token` or `provider_key`.
    Token,
    /// A name that has no other use, such as `password` or `api_key`.
    Credential,
}

impl Kind {
    /// Returns the kind of secret that a name suggests, such as that of a header or a field.
    pub(super) fn of(name: &str) -> Option<Kind> {
        // `PWD` is the shell's working directory, not a password.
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

    /// Returns the kind of secret that the name of an environment variable or a command-line option
    /// suggests. Here, a bare `key` counts only as a [`Kind::Mention`], so its value is a secret
    /// only if it is long and looks generated, as in `--key my-signing-key-2026`.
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

    /// Returns the kind of secret that the name of a column suggests. For a generic name such as
    /// `key` or `value`, the name of the table counts too, as in `api_token.value`. `table` is
    /// empty if it is unknown.
    pub(super) fn of_column(table: &str, column: &str) -> Option<Kind> {
        if is_generic(column) {
            match (Kind::of(table), Kind::of(column)) {
                (None, Some(Kind::Key)) => Some(Kind::KeyColumn),
                (of_table, of_column) => of_table.max(of_column),
            }
        } else if column.eq_ignore_ascii_case("id") {
            // In a table such as `sessions`, the ID is itself the secret that the cookie carries.
            Kind::of(table).map(|_| Kind::Mention)
        } else {
            Kind::of(column)
        }
    }

    /// Returns the kind of secret in a row of a name-value table, such as `('smtp_password', 'x')`.
    /// If `column` has a generic name such as `value`, then `previous_cell`, the value of the
    /// column before it, is taken as the name of the setting.
    pub(super) fn of_setting(column: &str, previous_cell: &str) -> Option<Kind> {
        let is_setting = is_generic(column) && !previous_cell.contains(' ');
        is_setting.then(|| Kind::of_column(previous_cell, column))?
    }

    /// Returns the kind of secret that a name suggests by its last one or two words, such as `api`
    /// and `key` in `stripe_api_key`.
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

    /// Returns whether `value` counts as a secret, given that its name suggests this kind. A secret
    /// is masked wherever it occurs, so a value that is likely to appear in unrelated text, such as
    /// `1`, `true` or `postgres`, does not count. Masking it would garble the report.
    pub(super) fn admits(self, value: &str) -> bool {
        // A plain word is too common to mask, but a compound such as `topsecret` is unlikely to
        // occur in unrelated text.
        let is_compound = |name: &str| value.len() > name.len() && value.ends_with(name);
        let is_common = is_word(value) && !["password", "secret"].into_iter().any(is_compound);
        if value.len() <= 4 || is_common || is_date(value) || is_placeholder(value) {
            return false;
        }
        let is_number = value.bytes().all(|b| b.is_ascii_digit() || b == b'.');
        match self {
            Kind::Credential => !is_number || value.len() > 6,
            // A number with up to 13 digits may be a fencing token, which can be a time in
            // milliseconds, and is not a secret.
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

/// Returns whether a value is a reference to a variable, such as `$API_KEY` or `{token}`, or has
/// already been masked.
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
