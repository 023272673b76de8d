//! Reads the default server versions from the environment.

use rowlock_model::{DefaultVersions, Dialect, ServerVersion, VersionError};

/// The environment variables that replace the default version of a product.
const VARIABLES: [(&str, Dialect); 3] = [
    ("ROWLOCK_POSTGRES_VERSION", Dialect::Postgres),
    ("ROWLOCK_MYSQL_VERSION", Dialect::MySql),
    ("ROWLOCK_MARIADB_VERSION", Dialect::MariaDb),
];

/// The error for an environment variable that names a version that is not simulated.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{variable}: {error}")]
pub struct VariableError {
    variable: &'static str,
    error: VersionError,
}

/// Returns whether an environment variable names the default version of a product.
pub fn is_named_by_variable(product: Dialect) -> bool {
    let mut variables = VARIABLES.into_iter();
    variables.any(|(variable, dialect)| dialect == product && value_of(variable).is_some())
}

fn value_of(variable: &str) -> Option<std::ffi::OsString> {
    std::env::var_os(variable).filter(|value| !value.is_empty())
}

/// Returns the newest versions, or those that `ROWLOCK_POSTGRES_VERSION`, `ROWLOCK_MYSQL_VERSION`
/// and `ROWLOCK_MARIADB_VERSION` name. An empty variable counts as unset.
///
/// # Errors
/// Fails if a variable names a version that is not simulated.
pub fn default_versions() -> Result<DefaultVersions, VariableError> {
    let mut defaults = DefaultVersions::default();
    for (variable, dialect) in VARIABLES {
        if let Some(number) = value_of(variable) {
            let version = ServerVersion::from_number(dialect, &number.to_string_lossy());
            defaults = defaults.with(version.map_err(|error| VariableError { variable, error })?);
        }
    }
    Ok(defaults)
}
