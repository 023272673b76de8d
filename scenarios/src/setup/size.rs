//! Limits the size of a setup by its tokens, because those decide how much memory it takes to load.

use rowlock_model::{Dialect, psql_script, sql_text};

use super::Setup;

/// The maximum number of names, values and symbols. A simulator needs up to a kilobyte or so for each.
const TOKENS_MAX: usize = 2_000_000;

/// The number of tokens that one byte can become, as an empty row of `COPY` does.
const TOKENS_PER_BYTE_MAX: usize = 8;

impl Setup {
    /// Checks that the script is small enough to be loaded.
    ///
    /// # Errors
    /// Returns a message with the limit and a remedy if it is not.
    pub fn check_size(&self, dialect: Dialect) -> Result<(), String> {
        if !has_more_tokens(&self.text, dialect, TOKENS_MAX) {
            return Ok(());
        }
        Err(format!(
            "the setup has more than {} million names, values and symbols, which is the limit; a \
             check needs few rows, so dump only the schema, and add the rows that matter",
            TOKENS_MAX / 1_000_000
        ))
    }
}

fn has_more_tokens(script: &str, dialect: Dialect, limit: usize) -> bool {
    if script.len() <= limit / TOKENS_PER_BYTE_MAX {
        return false;
    }
    // The data of `COPY` is not SQL, so it counts as the `INSERT` that it becomes.
    let translation = (dialect == Dialect::Postgres).then(|| psql_script::translate(script, &[]));
    let sql = translation.as_ref().map_or(script, |it| &it.sql);
    let mut tokens = sql_text::tokens(sql, dialect).filter(|token| !token.trim_start().is_empty());
    tokens.nth(limit).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_value_is_one_token() {
        let script = format!("INSERT INTO t VALUES ('{}');", "a, b ".repeat(100));
        assert!(has_more_tokens(&script, Dialect::MySql, 7));
        assert!(!has_more_tokens(&script, Dialect::MySql, 8));
    }

    #[test]
    fn a_quote_in_the_data_of_copy_hides_no_rows() {
        let script = format!("COPY t FROM stdin;\nit's\n{}\\.\n", "a\n".repeat(100));
        assert!(has_more_tokens(&script, Dialect::Postgres, 400));
        assert!(!has_more_tokens(&script, Dialect::Postgres, 500));
    }
}
