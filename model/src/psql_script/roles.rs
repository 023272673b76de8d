//! Decides what becomes of the statements of a script that name a role.
//!
//! `pg_dump` never writes `CREATE ROLE`. If a script has row-level security, the translation therefore
//! begins by creating the roles that decide which rows a session sees. A role that still does not
//! exist cannot be assumed by any session, and a real server would reject its name. The statements
//! that only give ownership or privileges to such a role are removed.

use std::borrow::Cow;
use std::collections::BTreeSet;

use super::{Word, after, starts_with, translate_concurrent, words};
use crate::Dialect;
use crate::sql_text::statements;

/// The words that can stand for a role in a statement, or precede its name.
const IMPLICIT: [&str; 5] = [
    "public",
    "current_user",
    "current_role",
    "session_user",
    "group",
];

/// The roles of the server on which a script is about to run.
#[derive(Clone, Debug, Default)]
pub struct ServerRoles {
    /// The roles that have been created so far, for example by a setup command.
    pub existing: Vec<String>,
    /// Whether the server is the user's own. A role belongs to the whole server, so the translation then
    /// creates and changes no role beyond those that the setup itself creates.
    pub is_shared: bool,
}

/// The roles that exist while a script runs.
#[derive(Default)]
pub(super) struct Roles {
    /// The roles that the setup creates, or `None` if any role may exist.
    created: Option<Vec<String>>,
    /// The roles that the translation creates.
    added: BTreeSet<String>,
    server: ServerRoles,
    /// Whether the policies of absent roles are removed. That is so only on a shared server, and only if
    /// the owner of the tables bypasses all policies.
    removes_policies: bool,
}

impl Roles {
    /// Finds the roles for `script`, which is one of the scripts of `setup`.
    pub(super) fn new(script: &str, setup: &[Cow<'_, str>], server: ServerRoles) -> Roles {
        let is_forced = |script: &Cow<'_, str>| has_words(script, &["force", "row", "level"]);
        let mut roles = Roles {
            created: created_roles(setup),
            added: BTreeSet::new(),
            removes_policies: server.is_shared && !setup.iter().any(is_forced),
            server,
        };
        let has_row_security = has_words(script, &["create", "policy"])
            || has_words(script, &["enable", "row", "level"]);
        if has_row_security && !roles.server.is_shared {
            let mut named = deciding_roles(&translate_concurrent(script).sql);
            named.retain(|name| name != "postgres" && !name.starts_with("pg_"));
            named.retain(|name| !roles.exists(name));
            roles.added = named;
        }
        roles
    }

    /// Returns the statements that create the roles which the script needs.
    pub(super) fn definitions(&self) -> String {
        let create = |name: &String| format!("CREATE ROLE \"{}\";\n", name.replace('"', "\"\""));
        self.added.iter().map(create).collect()
    }

    /// Returns whether the setup creates a role. Special names such as `PUBLIC` count too.
    fn is_created(&self, name: &str) -> bool {
        let has_name = |created: &Vec<String>| created.iter().any(|role| role == name);
        IMPLICIT.contains(&name) || self.created.as_ref().is_none_or(has_name)
    }

    fn exists(&self, name: &str) -> bool {
        let mut others = self.added.iter().chain(&self.server.existing);
        self.is_created(name) || others.any(|role| role == name)
    }

    /// Returns whether a role exists, and may be given objects and memberships.
    pub(super) fn is_ours(&self, name: &str) -> bool {
        self.is_created(name) || (!self.server.is_shared && self.exists(name))
    }

    /// Returns whether a statement is removed because it concerns only absent roles.
    pub(super) fn omits(&self, words: &[Word]) -> bool {
        let is = |prefix: &[&str]| starts_with(words, prefix);
        let lacks = |roles: Vec<&str>, has: fn(&Roles, &str) -> bool| {
            !roles.is_empty() && !roles.iter().any(|name| has(self, name))
        };
        if is(&["create", "policy"]) {
            return self.removes_policies && lacks(policy_roles(words), Roles::exists);
        }
        if is(&["comment", "on", "policy"]) {
            return self.removes_policies;
        }
        if is(&["alter", "default", "privileges"]) {
            return lacks(names(after(words, &["for", "role"])), Roles::is_ours)
                || lacks(grantees(words), Roles::is_ours);
        }
        // These objects are outside the database under test.
        let is_global = ["database", "tablespace", "parameter"]
            .iter()
            .any(|kind| is(&["alter", kind]) || after(words, &["on", kind]).is_some());
        if is_global {
            return lacks(grantees(words), Roles::is_created)
                || lacks(owner(words), Roles::is_created);
        }
        if after(words, &["on"]).is_some() {
            return lacks(grantees(words), Roles::exists);
        }
        // The sessions connect as `postgres`, and its memberships decide which policies apply to them.
        let changes_sessions = is(&["revoke"]) && grantees(words).contains(&"postgres");
        !changes_sessions
            && (lacks(grantees(words), Roles::is_ours) || lacks(owner(words), Roles::is_ours))
    }
}

/// Returns the roles on which the effect of the row-level security in `sql` depends. These are the
/// roles of its policies and privileges, and some owners, because a view or a `SECURITY DEFINER` function
/// has the rights of its owner. The owner of a secured table is left out, because the role that runs the
/// setup takes its place.
fn deciding_roles(sql: &str) -> BTreeSet<String> {
    let mut roles = BTreeSet::new();
    let mut secured = BTreeSet::new();
    // Each object that can read a table or be secured, with its owner.
    let mut owned: Vec<(String, String)> = Vec::new();
    for range in statements(sql, Dialect::Postgres) {
        let statement = &sql[range];
        let verb = statement.split_whitespace().next().unwrap_or_default();
        if verb.eq_ignore_ascii_case("insert") {
            continue;
        }
        let words = words(statement);
        let is = |prefix: &[&str]| starts_with(&words, prefix);
        let mut named = grantees(&words);
        if is(&["create", "policy"]) || is(&["alter", "policy"]) {
            named = policy_roles(&words);
        } else if !is(&["alter"]) && !named.is_empty() && after(&words, &["on"]).is_none() {
            let granted = after(&words, &["option", "for"]).or(words.get(1..));
            named.extend(names(granted));
        }
        roles.extend(named.into_iter().map(str::to_owned));
        // The last part of an object's name precedes the action.
        let before = |action: &[&str]| {
            let at = words.len() - after(&words, action)?.len() - action.len();
            Some(words.get(at.checked_sub(1)?)?.text.clone())
        };
        secured.extend(before(&["enable", "row", "level"]));
        let kinds = ["table", "view", "materialized", "function", "procedure"];
        if kinds.iter().any(|kind| is(&["alter", kind])) {
            let role = owner(&words).pop().map(str::to_owned);
            owned.extend(before(&["owner", "to"]).zip(role));
        }
    }
    let replaced = owned.iter().filter(|(object, _)| secured.contains(object));
    let replaced = BTreeSet::from_iter(replaced.map(|(_, role)| role));
    let owners = owned.iter().map(|(_, role)| role);
    roles.extend(owners.filter(|role| !replaced.contains(role)).cloned());
    roles
}

/// Returns the names in the comma-separated list at the start of `list`.
fn names(list: Option<&[Word]>) -> Vec<&str> {
    let mut names = Vec::new();
    for pair in list.unwrap_or_default().chunks(2) {
        names.push(pair[0].text.as_str());
        if pair.get(1).is_none_or(|next| next.text != ",") {
            break;
        }
    }
    names
}

/// Returns the roles whose privileges a statement grants or revokes.
fn grantees(words: &[Word]) -> Vec<&str> {
    let verbs: [&[&str]; 3] = [&["grant"], &["revoke"], &["alter", "default", "privileges"]];
    if !verbs.iter().any(|verb| starts_with(words, verb)) {
        return Vec::new();
    }
    names(after(words, &["to"]).or_else(|| after(words, &["from"])))
}

/// Returns the roles that a `CREATE POLICY` or an `ALTER POLICY` names.
fn policy_roles(words: &[Word]) -> Vec<&str> {
    let head = words.split(|word| word.text == "(").next();
    let head = head.filter(|head| after(head, &["rename", "to"]).is_none());
    names(head.and_then(|head| after(head, &["to"])))
}

/// Returns the new owner, if a statement does nothing but change the owner of an object.
fn owner(words: &[Word]) -> Vec<&str> {
    // `RENAME owner TO x` renames a column, and a comma separates further actions.
    let is_sole_action = starts_with(words, &["alter"])
        && after(words, &["rename"]).is_none()
        && (!starts_with(words, &["alter", "table"]) || after(words, &[","]).is_none());
    names(after(words, &["owner", "to"]).filter(|_| is_sole_action))
}

/// Returns the roles that the scripts create, including inside `DO` blocks. Returns `None` if the
/// name of one is computed at run time, as with `format('CREATE ROLE %I', ...)`, so that any role
/// may exist.
fn created_roles(setup: &[Cow<'_, str>]) -> Option<Vec<String>> {
    let mut roles = Vec::new();
    for script in setup {
        let parts: Vec<&str> = script.split_whitespace().collect();
        for window in parts.windows(3) {
            let creates = window[0].to_ascii_lowercase().ends_with("create")
                && ["role", "user", "group"]
                    .iter()
                    .any(|kind| window[1].eq_ignore_ascii_case(kind));
            if !creates {
                continue;
            }
            let name = window[2].split([';', '\'', '$']).next().unwrap_or_default();
            roles.push(match name.strip_prefix('"') {
                _ if name.is_empty() || name.contains('%') => return None,
                Some(quoted) => quoted.strip_suffix('"')?.to_owned(),
                None => name.to_ascii_lowercase(),
            });
        }
    }
    Some(roles)
}

/// Returns whether `keywords` follow each other anywhere in a script, including inside `DO` blocks.
fn has_words(script: &str, keywords: &[&str]) -> bool {
    let mut matched = 0;
    for part in script.split(|c: char| c.is_whitespace() || c == ';') {
        if part.eq_ignore_ascii_case(keywords[matched]) {
            matched += 1;
        } else if !part.is_empty() {
            matched = usize::from(part.eq_ignore_ascii_case(keywords[0]));
        }
        if matched == keywords.len() {
            return true;
        }
    }
    false
}
