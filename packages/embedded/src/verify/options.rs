//! The options of the command that `ROWLOCK_OPTIONS` can also give to an assertion of this library.

use std::path::PathBuf;

use super::fail;
use crate::test_options::{self, VARIABLE};

/// The options that the enabled features support, for messages.
pub(super) const SUPPORTED: &str = match (cfg!(feature = "live"), cfg!(feature = "html")) {
    (true, true) => "-v, --confirm and --html FILE",
    (true, false) => "-v and --confirm",
    (false, true) => "-v and --html FILE",
    (false, false) => "-v",
};

/// What the user wants to know about a counterexample.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Options {
    pub(super) is_verbose: bool,
    pub(super) confirms: bool,
    pub(super) html: Option<PathBuf>,
}

impl Options {
    /// Reads the variable, and fails the test if it is invalid.
    #[track_caller]
    pub(super) fn from_environment() -> Options {
        match test_options::words().and_then(Options::parse) {
            Ok(options) => options,
            Err(problem) => fail(&format!("{VARIABLE}: {problem}")),
        }
    }

    fn parse(words: Vec<String>) -> Result<Options, String> {
        let mut options = Options::default();
        let mut words = words.iter().map(String::as_str);
        while let Some(word) = words.next() {
            let (name, value) = match word.split_once('=') {
                Some((name, value)) => (name, Some(value)),
                None => (word, None),
            };
            match (name, value) {
                ("-v" | "--verbose" | "--steps", None) => options.is_verbose = true,
                ("--confirm", None) if cfg!(feature = "live") => options.confirms = true,
                ("--confirm", None) => return Err(needs_feature(name, "live")),
                ("--html", _) if cfg!(feature = "html") => {
                    let file = value.or_else(|| words.next().filter(|it| !it.starts_with('-')));
                    options.html = Some(file.ok_or("--html needs the name of a file")?.into());
                }
                ("--html", _) => return Err(needs_feature(name, "html")),
                _ => {
                    return Err(format!(
                        "unexpected argument '{word}'; rowlock-embedded supports only {SUPPORTED}"
                    ));
                }
            }
        }
        Ok(options)
    }
}

fn needs_feature(option: &str, feature: &str) -> String {
    format!("{option} needs the feature `{feature}` of rowlock-embedded")
}

#[cfg(all(test, feature = "html"))]
mod tests {
    use super::*;

    #[test]
    fn an_option_is_applied_or_refused() {
        let parse = |text: &str| Options::parse(text.split(' ').map(str::to_owned).collect());
        let expected = Ok(Options {
            is_verbose: true,
            confirms: false,
            html: Some("a=b.html".into()),
        });
        assert_eq!(parse("-v --html a=b.html"), expected);
        assert_eq!(parse("--html=a=b.html --steps"), expected);
        for invalid in ["--html", "--html -v", "--seed 2", "--verbose=no", "x"] {
            assert!(parse(invalid).is_err(), "{invalid}");
        }
    }
}
