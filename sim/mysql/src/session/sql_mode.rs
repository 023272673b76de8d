//! The `sql_mode` variable (MySQL manual, "Server SQL Modes").

use std::fmt;

use rowlock_engine::setting::SettingClass;
use rowlock_model::DbError;

use crate::errors;
use crate::flavor::Flavor;

/// A set of SQL modes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct SqlMode(u64);

/// The definition of one mode.
struct ModeDef {
    name: &'static str,
    /// Whether MySQL and MariaDB have the mode.
    exists: [bool; 2],
    /// `None` if the mode is unsupported.
    class: Option<SettingClass>,
}

const fn mode(name: &'static str, exists: [bool; 2], class: Option<SettingClass>) -> ModeDef {
    ModeDef {
        name,
        exists,
        class,
    }
}

/// All modes, in the order in which the servers print them.
#[rustfmt::skip]
const MODES: &[ModeDef] = {
    use SettingClass::{Harmless, Modeled};
    const BOTH: [bool; 2] = [true, true];
    const MYSQL: [bool; 2] = [true, false];
    const MARIADB: [bool; 2] = [false, true];
    &[
        mode("REAL_AS_FLOAT", BOTH, None),
        // Statements that contain `||` are unsupported in this mode.
        mode("PIPES_AS_CONCAT", BOTH, Some(Modeled)),
        mode("ANSI_QUOTES", BOTH, Some(Modeled)),
        mode("IGNORE_SPACE", BOTH, Some(Harmless("it only permits a space after a function name"))),
        mode("IGNORE_BAD_TABLE_OPTIONS", MARIADB, None),
        mode("ONLY_FULL_GROUP_BY", BOTH, Some(Modeled)),
        mode("NO_UNSIGNED_SUBTRACTION", BOTH, None),
        mode("NO_DIR_IN_CREATE", BOTH, Some(Harmless("directory options are not accepted"))),
        mode("POSTGRESQL", MARIADB, None),
        mode("ORACLE", MARIADB, None),
        mode("MSSQL", MARIADB, None),
        mode("DB2", MARIADB, None),
        mode("MAXDB", MARIADB, None),
        mode("NO_KEY_OPTIONS", MARIADB, None),
        mode("NO_TABLE_OPTIONS", MARIADB, None),
        mode("NO_FIELD_OPTIONS", MARIADB, None),
        mode("MYSQL323", MARIADB, None),
        mode("MYSQL40", MARIADB, None),
        mode("ANSI", BOTH, None),
        mode("NO_AUTO_VALUE_ON_ZERO", BOTH, Some(Modeled)),
        mode("NO_BACKSLASH_ESCAPES", BOTH, None),
        mode("STRICT_TRANS_TABLES", BOTH, Some(Modeled)),
        mode("STRICT_ALL_TABLES", BOTH, Some(Modeled)),
        mode("NO_ZERO_IN_DATE", BOTH, Some(Modeled)),
        mode("NO_ZERO_DATE", BOTH, Some(Modeled)),
        mode("ALLOW_INVALID_DATES", BOTH, None),
        mode("ERROR_FOR_DIVISION_BY_ZERO", BOTH, Some(Modeled)),
        mode("TRADITIONAL", BOTH, Some(Modeled)),
        mode("NO_AUTO_CREATE_USER", MARIADB, Some(Harmless("GRANT is unsupported"))),
        mode("HIGH_NOT_PRECEDENCE", BOTH, None),
        mode("NO_ENGINE_SUBSTITUTION", BOTH, Some(Harmless("other engines are unsupported"))),
        mode("PAD_CHAR_TO_FULL_LENGTH", BOTH, None),
        mode("TIME_TRUNCATE_FRACTIONAL", MYSQL, None),
        mode("EMPTY_STRING_IS_NULL", MARIADB, None),
        mode("SIMULTANEOUS_ASSIGNMENT", MARIADB, None),
        mode("TIME_ROUND_FRACTIONAL", MARIADB, None),
    ]
};

impl SqlMode {
    pub(crate) const ANSI_QUOTES: SqlMode = SqlMode::of(&["ANSI_QUOTES"]);
    pub(crate) const PIPES_AS_CONCAT: SqlMode = SqlMode::of(&["PIPES_AS_CONCAT"]);
    pub(crate) const ONLY_FULL_GROUP_BY: SqlMode = SqlMode::of(&["ONLY_FULL_GROUP_BY"]);
    pub(crate) const NO_AUTO_VALUE_ON_ZERO: SqlMode = SqlMode::of(&["NO_AUTO_VALUE_ON_ZERO"]);
    pub(crate) const NO_ZERO_DATES: SqlMode = SqlMode::of(&["NO_ZERO_IN_DATE", "NO_ZERO_DATE"]);
    pub(crate) const DIVISION_ERROR: SqlMode = SqlMode::of(&["ERROR_FOR_DIVISION_BY_ZERO"]);
    const STRICT: SqlMode = SqlMode::of(&["STRICT_TRANS_TABLES", "STRICT_ALL_TABLES"]);
    /// The modes that are meant to accompany strict mode.
    const WITH_STRICT: SqlMode = SqlMode(SqlMode::NO_ZERO_DATES.0 | SqlMode::DIVISION_ERROR.0);

    /// Returns the set of the named modes, which must exist.
    const fn of(mut names: &[&str]) -> SqlMode {
        let mut bits = 0;
        while let [name, rest @ ..] = names {
            let mut at = 0;
            while !MODES[at]
                .name
                .as_bytes()
                .eq_ignore_ascii_case(name.as_bytes())
            {
                at += 1;
            }
            bits |= 1 << at;
            names = rest;
        }
        SqlMode(bits)
    }

    /// Returns the server's default.
    pub(crate) fn default_for(flavor: Flavor) -> SqlMode {
        let common = SqlMode::of(&["STRICT_TRANS_TABLES", "NO_ENGINE_SUBSTITUTION"]);
        let own = if flavor.is_mariadb() {
            SqlMode::of(&["NO_AUTO_CREATE_USER"]).0
        } else {
            SqlMode::ONLY_FULL_GROUP_BY.0 | SqlMode::NO_ZERO_DATES.0
        };
        SqlMode(common.0 | SqlMode::DIVISION_ERROR.0 | own)
    }

    /// Parses a comma-separated list of modes.
    ///
    /// # Errors
    /// Returns error 1231 for an unknown mode, and `unsupported` for one that is not modeled.
    pub(crate) fn parse(flavor: Flavor, text: &str) -> Result<SqlMode, DbError> {
        let mut bits = 0;
        for word in text.split(',').filter(|word| !word.is_empty()) {
            let at = position(flavor, word).ok_or_else(|| errors::wrong_value("sql_mode", word))?;
            let ModeDef { name, class, .. } = MODES[at];
            if class.is_none() {
                return Err(DbError::unsupported(format!("the SQL mode {name}"), None));
            }
            bits |= 1 << at;
            if name == "TRADITIONAL" {
                let default = SqlMode::default_for(flavor).0 & !SqlMode::ONLY_FULL_GROUP_BY.0;
                bits |= default | SqlMode::STRICT.0 | SqlMode::WITH_STRICT.0;
            }
        }
        Ok(SqlMode(bits))
    }

    /// Returns why the simulator accepts the mode `name`, or `None` if it does not.
    pub fn class(flavor: Flavor, name: &str) -> Option<SettingClass> {
        MODES[position(flavor, name)?].class
    }

    /// Returns whether all of `modes` are set.
    pub(crate) fn contains(self, modes: SqlMode) -> bool {
        self.0 & modes.0 == modes.0
    }

    /// Returns whether invalid values are errors. All simulated tables are transactional.
    pub(crate) fn is_strict(self) -> bool {
        self.0 & SqlMode::STRICT.0 != 0
    }

    /// Returns whether strict mode and the modes that accompany it are only partly set, which MySQL
    /// deprecates.
    pub(crate) fn is_partly_strict(self) -> bool {
        if self.is_strict() {
            !self.contains(SqlMode::WITH_STRICT)
        } else {
            self.0 & SqlMode::WITH_STRICT.0 != 0
        }
    }
}

fn position(flavor: Flavor, name: &str) -> Option<usize> {
    let product = usize::from(flavor.is_mariadb());
    let is_named = |mode: &ModeDef| mode.exists[product] && mode.name.eq_ignore_ascii_case(name);
    MODES.iter().position(is_named)
}

impl fmt::Display for SqlMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let set = (0..MODES.len()).filter(|at| self.0 & (1 << at) != 0);
        let names: Vec<&str> = set.map(|at| MODES[at].name).collect();
        f.write_str(&names.join(","))
    }
}
