//! The variable with which a user adds options to the checks of tests. This library interprets it for
//! its own assertions, and the command does so for the packages that call it.

use std::env::{self, VarError};
use std::path::{self, Path, PathBuf};

use rowlock_scenarios::files::has_extension;

/// The name of the variable.
pub const VARIABLE: &str = "ROWLOCK_OPTIONS";

/// Returns the words of the variable, of which there are none if it is not set.
///
/// # Errors
/// Fails if the value is not UTF-8, or if its quotes are not balanced.
pub fn words() -> Result<Vec<String>, String> {
    match env::var(VARIABLE) {
        Ok(text) => split(&text, env::var("HOME").ok().as_deref()),
        Err(VarError::NotPresent) => Ok(Vec::new()),
        Err(VarError::NotUnicode(_)) => Err("the value is not UTF-8".to_owned()),
    }
}

/// Splits `text` as a shell does, and replaces the `~` in a word that begins with `~/` by `home`.
fn split(text: &str, home: Option<&str>) -> Result<Vec<String>, String> {
    // The message does not quote the text, which can contain a password.
    let words = shlex::split(text).ok_or("a quote is not closed, or a backslash ends the value")?;
    let expand = |word: String| match home.zip(word.strip_prefix("~/")) {
        Some((home, rest)) => format!("{home}/{rest}"),
        None => word,
    };
    Ok(words.into_iter().map(expand).collect())
}

/// The files to which one check writes its report if the variable has `--html FILE`. All checks of a
/// test suite get the same `FILE`, and they can run at the same time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HtmlFiles {
    /// The file of this check alone, such as `/project/report-claims_once.html`.
    pub own: PathBuf,
    shared: PathBuf,
}

impl HtmlFiles {
    /// Returns the files for `--html FILE`. `check` is a part of a file name that identifies the check.
    ///
    /// # Errors
    /// Fails if `file` cannot be a report, for example because it is a directory or a source file.
    pub fn new(file: &Path, check: &str) -> Result<HtmlFiles, String> {
        let invalid = || {
            let file = file.display();
            format!("--html {file}: expected the name of a regular file that ends with .html")
        };
        // Each test runner has its own working directory, so the user is shown absolute paths.
        let shared = path::absolute(file).map_err(|_| invalid())?;
        let is_special = shared.symlink_metadata().is_ok_and(|it| !it.is_file());
        let is_html = has_extension(&shared, &["html", "htm"]);
        if is_special || !is_html || file.to_string_lossy().ends_with('/') {
            return Err(invalid());
        }
        let mut name = shared.file_stem().ok_or_else(invalid)?.to_owned();
        name.push(format!("-{check}.html"));
        let own = shared.with_file_name(name);
        Ok(HtmlFiles { own, shared })
    }

    /// Returns `FILE` itself if it is to get a copy of the report. Only a check that `fails_test`
    /// replaces what is there, which can be the report of a failure.
    pub fn shared(&self, fails_test: bool) -> Option<&Path> {
        (fails_test || !self.shared.exists()).then_some(self.shared.as_path())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_value_is_split_as_by_a_shell() {
        let words = split(r#" -v --html ~/"my report.html" a\ b ''"#, Some("/ann"));
        let expected = ["-v", "--html", "/ann/my report.html", "a b", ""];
        assert_eq!(words.unwrap(), expected);
        assert_eq!(split(" ", None), Ok(Vec::new()));
        assert!(split("--isolation 'repeatable read", None).is_err());
    }

    #[test]
    fn each_check_has_a_report_and_a_pass_replaces_no_other() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("a.b.html");
        let files = HtmlFiles::new(&file, "claims").unwrap();
        assert_eq!(files.own, directory.path().join("a.b-claims.html"));
        assert_eq!(files.shared(false), Some(&*file));
        let taken = tempfile::NamedTempFile::with_suffix(".html").unwrap();
        let files = HtmlFiles::new(taken.path(), "claims").unwrap();
        assert_eq!(files.shared(false), None);
        assert_eq!(files.shared(true), Some(taken.path()));
        for invalid in ["src", "a.html/", "src/lib.rs", ""] {
            assert!(
                HtmlFiles::new(Path::new(invalid), "a").is_err(),
                "{invalid}"
            );
        }
    }
}
