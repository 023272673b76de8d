//! Masking of secrets in text.
//!
//! A secret is recognized by its context, as in `postgres://user:password@host` or `api_key=value`, by
//! its form, or because its value is one of the [`Secrets`]. Code that sees a value together with its
//! name calls [`remember`], and all code that shows or shortens text calls [`mask`]. The masked text
//! depends on what has been remembered so far, so it must never decide a verdict.

mod definition;
mod http;
mod patterns;
mod random;
mod shapes;
mod sql;
#[cfg(test)]
mod tests;
mod values;

use std::ops::Range;
use std::sync::{Arc, LazyLock, PoisonError, RwLock};
use std::{env, fmt};

use percent_encoding::percent_decode_str;
use xxhash_rust::xxh3::xxh3_64;

use self::definition::{Kind, is_uuid};
use self::shapes::MIN_KEY_LEN;
use self::values::Values;

/// The replacement for a secret.
pub const MASK: &str = "***";

/// The minimum length of a secret, in bytes. Masking shorter values would mangle ordinary text.
const MIN_SECRET_LEN: usize = 4;

/// The maximum depth to which nested values are searched for secrets, such as a shell command
/// inside an argument, or JSON inside a JSON string.
const MAX_NESTING: usize = 3;

static KNOWN: LazyLock<RwLock<Arc<Secrets>>> = LazyLock::new(|| {
    let mut secrets = Secrets::none();
    let arguments = env::args_os().map(|argument| argument.to_string_lossy().into_owned());
    secrets.add_arguments(&Vec::from_iter(arguments));
    for (name, value) in env::vars_os() {
        secrets.add_variable(&name.to_string_lossy(), &value.to_string_lossy());
    }
    RwLock::new(Arc::new(secrets))
});

/// Returns the secrets of this process: those in its arguments and its environment, and those that have
/// been [remembered](remember).
pub fn known() -> Arc<Secrets> {
    Arc::clone(&KNOWN.read().unwrap_or_else(PoisonError::into_inner))
}

/// Lets `add` extend the [`known`] secrets of this process. It runs under a write lock, so it must
/// not call [`known`] or [`mask`], which would deadlock.
pub fn remember(add: impl FnOnce(&mut Secrets)) {
    let mut known = KNOWN.write().unwrap_or_else(PoisonError::into_inner);
    add(Arc::make_mut(&mut known));
}

/// Returns `text` with its secrets masked. These are the [`known`] secrets, and any that are
/// recognizable from their context or form, such as the password in a URL.
pub fn mask(text: &str) -> String {
    known().mask(text)
}

/// A set of values to mask in messages.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secrets {
    values: Values,
    /// The passwords that are masked only in a certain context, because they may be ordinary words.
    /// Each entry is the text to look for, such as `--password postgres`, and the byte range of the
    /// password within it.
    phrases: Vec<(String, Range<usize>)>,
}

/// A place in a text that shows a secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Occurrence {
    /// The byte range of the secret in the searched text.
    pub range: Range<usize>,
    tag: Option<Tag>,
}

impl Occurrence {
    /// Returns the text to show in place of the secret. That is [`MASK`], followed by a short
    /// checksum if the secret is application data, such as a token in a row. The checksum lets the
    /// reader of a report see whether two masked values are the same.
    pub fn replacement(&self) -> String {
        match self.tag {
            None => MASK.to_owned(),
            Some(Tag::Short(checksum)) => format!("{MASK}{checksum:02x}"),
            Some(Tag::Long(checksum)) => format!("{MASK}{checksum:04x}"),
        }
    }
}

/// A checksum that is shown after a mask, so that different secrets can be told apart. It is too
/// short to reveal the secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Tag {
    /// An 8-bit checksum, for a secret of fewer than 16 bytes. Such a secret might be guessed, and
    /// a 16-bit checksum would be enough to confirm a guess.
    Short(u8),
    Long(u16),
}

impl Tag {
    fn of(value: &str) -> Tag {
        // Both spellings of a UUID get the same tag.
        let hash = if is_uuid(value) {
            xxh3_64(value.replace('-', "").as_bytes())
        } else {
            xxh3_64(value.as_bytes())
        };
        if value.len() < 16 {
            Tag::Short(hash as u8)
        } else {
            Tag::Long(hash as u16)
        }
    }
}

impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Secrets({})", self.values.len())
    }
}

impl Secrets {
    /// Creates an empty set. Passwords in connection strings are still masked.
    pub fn none() -> Secrets {
        Secrets::default()
    }

    /// Returns a number that grows whenever a secret is added. A text that was masked earlier need not
    /// be masked again while this number is the same.
    pub fn version(&self) -> usize {
        self.values.len() + self.phrases.len()
    }

    /// Adds a secret. Values shorter than four bytes are ignored.
    #[must_use]
    pub fn with(mut self, value: &str) -> Secrets {
        if value.len() >= MIN_SECRET_LEN {
            self.values.insert(value, None);
            // The index ignores quotes and surrounding spaces, and drops a value that is too short
            // without them. Also register the exact text, so that it is masked in any case.
            self.add_phrase("", value, "");
        }
        self
    }

    /// Adds the password of a connection string, both as written and unescaped or percent-decoded.
    /// Supports URLs (`postgresql://user:secret@host/db`) and keyword syntax
    /// (`host=h password='a b'`).
    #[must_use]
    pub fn with_connection_string(self, connection: &str) -> Secrets {
        let passwords = patterns::find(connection).into_iter();
        passwords.fold(self, |secrets, range| secrets.with(&connection[range]))
    }

    /// Adds the secrets that are recognizable in `text` from their context or form, such as the
    /// password in a URL in a configuration file. They are then masked wherever they occur.
    ///
    /// Unlike [`Secrets::with_connection_string`], this skips values that could be ordinary words
    /// or numbers, such as `postgres`. Those are masked only where their context identifies them.
    pub fn add_text(&mut self, text: &str) {
        for range in evident(text) {
            if Kind::Credential.admits(&text[range.clone()]) {
                self.values.insert(&text[range], None);
            }
        }
    }

    /// Like [`Secrets::add_text`], for source code and stack traces. There, the unquoted value of
    /// `password=value` is a variable, whose name must not be masked elsewhere.
    pub fn add_code(&mut self, code: &str) {
        for range in shapes::find(code) {
            self.add(Some(Kind::Credential), &code[range], |_| None, 0);
        }
    }

    /// Adds the secrets in the arguments of a command: the values of options and assignments, also
    /// within an argument that is a shell command.
    pub fn add_arguments(&mut self, arguments: &[impl AsRef<str>]) {
        self.add_words(arguments, MAX_NESTING);
    }

    /// Adds the secrets in an environment variable or a setting. That is the whole value if it has a
    /// name such as `PGPASSWORD` or `STRIPE_API_KEY`.
    pub fn add_variable(&mut self, name: &str, value: &str) {
        self.add(Kind::of_option(name), value, |_| None, MAX_NESTING);
        self.add_arguments(&[value]);
    }

    fn add_words(&mut self, words: &[impl AsRef<str>], nesting: usize) {
        let mut previous = "";
        for word in words.iter().map(AsRef::as_ref) {
            let is_value = patterns::is_option(previous) && !previous.contains('=');
            let kind = Kind::of_option(previous).filter(|_| is_value && !word.starts_with("--"));
            self.add(kind, word, |_| None, MAX_NESTING);
            if let Some((before, password, after)) = patterns::in_argument(previous, word) {
                self.add_phrase(&before, password, after);
                self.add(Some(Kind::Credential), password, |_| None, 0);
            }
            previous = word;
            let Some(nesting) = nesting.checked_sub(1) else {
                continue;
            };
            let parts = shell_words(word);
            let is_command = parts.len() > 1;
            if is_command {
                self.add_words(&parts, nesting);
            }
            let header = || word.split_once(": ").filter(|(name, _)| is_name(name));
            // In a command such as `API_KEY=x node app.js`, the value ends with the first word, and
            // the recursive call above has handled it.
            let is_assigned = |name: &str| is_name(name) && (!is_command || name.starts_with('-'));
            if let Some((name, value)) = word.split_once('=').filter(|(name, _)| is_assigned(name))
            {
                self.add(Kind::of_option(name), value, |_| None, MAX_NESTING);
                self.add_words(&[value], nesting);
            } else if let Some((name, value)) = header() {
                self.add_header(name, value);
            }
        }
    }

    /// Adds a value from the application's data, such as a column or a field of a request, if it is
    /// or contains a secret. Its mask includes a checksum, because a race may be about which of two
    /// such values was stored.
    fn add_data(&mut self, kind: Option<Kind>, value: &str) {
        self.add(kind, value, |value| Some(Tag::of(value)), MAX_NESTING);
    }

    /// Adds `value` if it is a secret, and also any secrets within it. `kind` is the kind of secret
    /// that the value's name suggests, if any. `tag` computes the checksum to show after the mask,
    /// and `nesting` is how many more levels of embedded JSON may be searched.
    fn add(&mut self, kind: Option<Kind>, value: &str, tag: Tagger, nesting: usize) {
        // Reports show binary data in hexadecimal, with this prefix.
        let value = value.strip_prefix("\\x").unwrap_or(value).trim();
        if value.len() < MIN_SECRET_LEN {
            return;
        }
        if let Some(nesting) = nesting.checked_sub(1) {
            if let Some(fields) = http::json_fields(kind, value) {
                for (kind, value) in fields {
                    self.add(kind, &value, tag, nesting);
                }
                return;
            }
            // Look for a value such as `Bearer TOKEN`, but not in a column named `key`. A value
            // with a space is ordinary text there, such as the key of a translation.
            let may_have_scheme = kind.is_some_and(|kind| kind != Kind::KeyColumn);
            if may_have_scheme && let Some((scheme, credential)) = value.split_once(' ') {
                self.add_credential(scheme, credential, tag);
            }
        }
        let is_secret = kind.is_some_and(|kind| kind.admits(value));
        let evident = evident(value);
        if is_secret || evident.first() == Some(&(0..value.len())) {
            self.values.insert(value, tag(value));
        }
        // Reports show only the path of an outgoing HTTP call. For a secret URL, such as that of a
        // webhook, the last segment must therefore be masked by itself too.
        if let Some((_, last)) = value
            .rsplit_once('/')
            .filter(|_| is_secret && value.contains("://"))
        {
            self.add(Some(Kind::Mention), last, tag, 0);
        }
        if !evident.is_empty() {
            self.add_text(value);
        }
    }

    /// Adds the second part of a value such as `Bearer TOKEN`, which can also occur alone.
    fn add_credential(&mut self, scheme: &str, credential: &str, tag: Tagger) {
        if !scheme.bytes().all(|b| b.is_ascii_alphabetic()) || credential.contains(' ') {
            return;
        }
        self.add(Some(Kind::Token), credential, tag, 0);
        if scheme.eq_ignore_ascii_case("Basic")
            && let Some((user, password)) = http::basic(credential)
        {
            // Some services take a key as the user, with an empty password.
            let secret = if password.is_empty() { user } else { password };
            self.add(Some(Kind::Credential), &secret, tag, 0);
        }
    }

    fn add_phrase(&mut self, before: &str, password: &str, after: &str) {
        let text = [before, password, after].concat();
        let phrase = (text, before.len()..before.len() + password.len());
        if !password.is_empty() && !self.phrases.contains(&phrase) {
            self.phrases.push(phrase);
        }
    }

    /// Returns the places that show a secret in `text`, in order and without overlaps.
    pub fn find(&self, text: &str) -> Vec<Occurrence> {
        let mut ranges = evident(text);
        for (phrase, password) in &self.phrases {
            let matches = text.match_indices(phrase);
            ranges.extend(matches.map(|(at, _)| at + password.start..at + password.end));
        }
        let mut found = self.values.find(text);
        found.extend(
            ranges
                .into_iter()
                .map(|range| Occurrence { range, tag: None }),
        );
        found.sort_by_key(|place| (place.range.start, std::cmp::Reverse(place.range.end)));
        found.dedup_by(|next, kept| {
            let overlaps = next.range.start <= kept.range.end;
            if overlaps {
                kept.range.end = kept.range.end.max(next.range.end);
                kept.tag = kept.tag.or(next.tag);
            }
            overlaps
        });
        found
    }

    /// Returns `text` with all secrets masked, including the password of any connection string in
    /// it.
    pub fn mask(&self, text: &str) -> String {
        let mut masked = String::with_capacity(text.len());
        let mut rest = 0;
        for occurrence in self.find(text) {
            masked.push_str(&text[rest..occurrence.range.start]);
            masked.push_str(&occurrence.replacement());
            rest = occurrence.range.end;
        }
        masked + &text[rest..]
    }
}

/// A function that returns the checksum to show after the mask of a secret, or `None` for a plain
/// mask.
type Tagger = fn(&str) -> Option<Tag>;

/// Returns the byte ranges of the secrets that are recognizable in `text` from their context or
/// form alone, as in `password=x`. The ranges are in order and do not overlap.
fn evident(text: &str) -> Vec<Range<usize>> {
    // This is a fast path for numbers, times and single words, which make up most values in a
    // database and cannot match any pattern.
    let is_letter = |b: u8| b.is_ascii_alphabetic();
    if !text.bytes().any(is_letter) || text.bytes().all(is_letter) && text.len() < MIN_KEY_LEN {
        return Vec::new();
    }
    let mut ranges = patterns::find(text);
    ranges.extend(shapes::find(text));
    ranges.retain(|range| !is_mask(&text[range.clone()]));
    merge(ranges)
}

/// Returns whether `text` is an already masked secret, such as `***` or `***3f`. Masking it again
/// would remove its checksum.
fn is_mask(text: &str) -> bool {
    let tag = text.strip_prefix(MASK);
    tag.is_some_and(|tag| tag.len() <= 4 && tag.bytes().all(|b| b.is_ascii_hexdigit()))
}

/// Returns whether `text` can be the name of an option, a variable or a header.
fn is_name(text: &str) -> bool {
    text.bytes()
        .all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b))
}

/// Splits a shell command into words, and removes their quotes.
fn shell_words(command: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word = String::new();
    let mut quote = None;
    let mut chars = command.chars();
    while let Some(c) = chars.next() {
        match (c, quote) {
            _ if quote == Some(c) => quote = None,
            ('\'' | '"', None) => quote = Some(c),
            ('\\', None | Some('"')) => word.extend(chars.next()),
            (' ' | '\t' | '\n' | ';' | '&' | '|', None) => words.push(std::mem::take(&mut word)),
            _ => word.push(c),
        }
    }
    words.push(word);
    words.retain(|word| !word.is_empty());
    words
}

/// Sorts ranges, joins those that overlap, and drops empty ones.
fn merge(mut ranges: Vec<Range<usize>>) -> Vec<Range<usize>> {
    ranges.retain(|range| !range.is_empty());
    ranges.sort_by_key(|range| range.start);
    ranges.dedup_by(|next, kept| {
        let overlaps = next.start <= kept.end;
        if overlaps {
            kept.end = kept.end.max(next.end);
        }
        overlaps
    });
    ranges
}

fn percent_decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}
