//! Adapts the statements of `pg_dump` that assume another server or an existing database.

use super::roles::Roles;
use super::{Word, after, starts_with};
use crate::sql_text::unquote;

/// The comment with which a dump begins. Its last comment begins with the same words.
pub(super) const HEADING: &str = "-- PostgreSQL database dump";

/// The statement with which a dump makes every name need its schema.
const EMPTY_SEARCH_PATH: &str = "SELECT pg_catalog.set_config('search_path', '', false);";

/// The functions with which `--statistics` restores the statistics of the planner.
const STATISTICS_FUNCTIONS: [&str; 3] = [
    "pg_restore_relation_stats",
    "pg_restore_attribute_stats",
    "pg_restore_extended_stats",
];

/// The kind of server on which a dump is restored.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Target {
    /// A real server that Rowlock has started, on which a setup usually lacks the rights of a superuser.
    TemporaryServer,
    Other,
}

/// What the statements so far say about the dump that is being translated.
#[derive(Default)]
pub(super) struct Dump {
    /// The database that `--create` has made. The database under test takes its place.
    database: Option<String>,
    /// Whether the dump has not created anything yet. That is where `--clean` drops the objects.
    is_cleaning: bool,
    /// A clause of the scope for each statement about the database that a report would not show otherwise.
    pub(super) omissions: Vec<String>,
}

impl Dump {
    /// Reads the comments before the next statement, which may have the heading of a dump.
    pub(super) fn read_comments(&mut self, comments: &str) {
        self.is_cleaning |= comments.lines().any(|line| line == HEADING);
    }

    /// Returns the SQL that replaces the next statement, which may be empty, or `None` if it is unchanged.
    pub(super) fn adapt(
        &mut self,
        statement: &str,
        words: &[Word],
        roles: &Roles,
        target: Target,
    ) -> Option<String> {
        let is = |prefix: &[&str]| starts_with(words, prefix);
        // An empty `search_path` would break unqualified names in appended SQL.
        if statement == EMPTY_SEARCH_PATH {
            self.is_cleaning = true;
            return Some(String::new());
        }
        // This is the default, and an error before PostgreSQL 17.
        if statement == "SET transaction_timeout = 0;" {
            return Some(String::new());
        }
        if is(&["set", "session", "authorization"]) || is(&["reset", "session", "authorization"]) {
            return Some(switch_role(words.get(3), roles));
        }
        // Only PostgreSQL 18 and later have these functions, and a simulator keeps other statistics.
        if is(&["select", "*", "from", "pg_catalog", "."])
            && STATISTICS_FUNCTIONS
                .iter()
                .any(|name| starts_with(&words[5..], &[name]))
        {
            let clause = "without the planner's statistics in the dump".to_owned();
            if !self.omissions.contains(&clause) {
                self.omissions.push(clause);
            }
            return Some(String::new());
        }
        if target == Target::TemporaryServer
            && let Some(sql) = switch_all_triggers(statement, words)
        {
            return Some(sql);
        }
        let is_public = |word: &Word| word.text == "public";
        let drops = is(&["drop"]) || (is(&["alter"]) && after(words, &["drop"]).is_some());
        self.is_cleaning &= drops || is(&["set"]) || is(&["create", "or", "replace", "view"]);
        // These objects may stay, because they are created only if they do not exist.
        let drops_reusable =
            is(&["drop", "extension"]) || (is(&["drop", "schema"]) && words.iter().any(is_public));
        if self.is_cleaning && drops_reusable {
            Some(String::new())
        } else if self.is_cleaning && drops && !is(&["drop", "database"]) {
            if_exists(statement, words)
        } else if is(&["create", "schema"]) && words.get(2).is_some_and(is_public) {
            Some("CREATE SCHEMA IF NOT EXISTS public;".to_owned())
        } else {
            self.adapt_database(statement, words)
        }
    }

    /// Handles the statements with which `--create` defines the database.
    fn adapt_database(&mut self, statement: &str, words: &[Word]) -> Option<String> {
        let is = |prefix: &[&str]| starts_with(words, prefix);
        if is(&["create", "database"]) {
            self.database = Some(words.get(2)?.text.clone());
            let options = ["icu_locale", "lc_collate", "locale"];
            let value = |option: &&str| after(words, &[option, "="])?.first();
            let locale = unquote(&options.iter().find_map(value)?.text, '\'');
            if !["C", "POSIX", "C.UTF-8", "C.utf8"].contains(&locale.as_str()) {
                let clause = format!("the server's default locale instead of {locale}");
                self.omissions.push(clause);
            }
            return None;
        }
        if !is(&["alter", "database"]) && !is(&["alter", "role"]) {
            return None;
        }
        let (name, action) = after(words, &["database"])?.split_first()?;
        if self.database.as_ref() != Some(&name.text) {
            return None;
        }
        if is(&["alter", "role"]) && words[2].text != "postgres" {
            // They apply only at a login as that role, and every session logs in as `postgres`.
            let clause = format!("without the settings of the role {}", words[2].text);
            self.omissions.push(clause);
        } else if starts_with(action, &["set"]) {
            // The report would otherwise name the server's default level, which this setting replaces.
            if let [_, setting, _, level, ..] = action
                && setting.text == "default_transaction_isolation"
            {
                let level = unquote(&level.text, '\'');
                let clause = format!("the database's default isolation level is {level}");
                self.omissions.push(clause);
            }
            return Some(set_for_database(statement, name, action));
        } else if after(action, &["connection", "limit"]).is_some() {
            let clause = "without the database's limit on connections";
            self.omissions.push(clause.to_owned());
        }
        Some(String::new())
    }
}

/// Returns the replacement of `SET SESSION AUTHORIZATION role`, which only a superuser may send.
fn switch_role(role: Option<&Word>, roles: &Roles) -> String {
    let role = role.filter(|role| role.is_quoted || !["default", ";"].contains(&&*role.text));
    let name = role.map(|role| unquote(&role.text, '\''));
    match name.filter(|name| roles.is_ours(name)) {
        Some(name) => format!("SET ROLE \"{}\";", name.replace('"', "\"\"")),
        None => "RESET ROLE;".to_owned(),
    }
}

/// Returns the replacement of the `DISABLE TRIGGER ALL` or `ENABLE TRIGGER ALL` of `--disable-triggers`. Only a
/// superuser may switch the triggers of foreign keys, but a temporary server permits a setting with that effect.
fn switch_all_triggers(statement: &str, words: &[Word]) -> Option<String> {
    let action = words.get(words.len().checked_sub(4)?..)?;
    let setting = if starts_with(action, &["disable", "trigger", "all", ";"]) {
        "SET session_replication_role = replica"
    } else if starts_with(action, &["enable", "trigger", "all", ";"]) {
        "RESET session_replication_role"
    } else {
        return None;
    };
    Some(format!("{}USER; {setting};", &statement[..action[2].at]))
}

/// Returns a statement of `--clean` as `--if-exists` would have written it, or `None` if it already has that
/// form. Without that option, psql reports an error for each missing object, and continues.
fn if_exists(statement: &str, words: &[Word]) -> Option<String> {
    if after(words, &["if", "exists"]).is_some() {
        return None;
    }
    // A dump writes keywords in upper case, and quotes a name that has such a letter.
    let is_type = |word: &&Word| {
        statement[word.at..].starts_with(|c: char| c.is_ascii_uppercase())
            && !["only", "for"].contains(&&*word.text)
    };
    let object = words.iter().find(|word| !is_type(word))?;
    let constraint = after(words, &["drop", "constraint"]).and_then(<[Word]>::first);
    let mut sql = statement.to_owned();
    for word in constraint.into_iter().chain([object]) {
        sql.insert_str(word.at, "IF EXISTS ");
    }
    Some(sql)
}

/// Returns the equivalent of `ALTER DATABASE name SET ...` or `ALTER ROLE ... IN DATABASE name SET ...` for the
/// current database, whose name differs between servers. `action` are the words from `SET` on.
fn set_for_database(statement: &str, name: &Word, action: &[Word]) -> String {
    let literal = |text: &str| format!("'{}'", text.replace('\'', "''"));
    let set = statement[action[0].at..].trim_end_matches(';');
    let mut sql = format!(
        "DO $rowlock$ BEGIN EXECUTE {} || quote_ident(current_database()) || {}; END $rowlock$;",
        literal(&statement[..name.at]),
        literal(&format!(" {set}"))
    );
    // These settings decide the meaning of SQL that follows the dump in the same session.
    let setting = action.get(1).map(|word| word.text.to_ascii_lowercase());
    if matches!(setting.as_deref(), Some("search_path" | "timezone")) {
        sql += &format!(" {set};");
    }
    sql
}
