//! Reads `ROWLOCK_PLANS`, which selects whether alternative query plans are explored.

use rowlock_explorer::Explorer;

/// The environment variable that changes the default plan mode.
const PLANS_VARIABLE: &str = "ROWLOCK_PLANS";

/// Applies the mode for alternative query plans in `ROWLOCK_PLANS`, unless the explorer already has
/// one.
///
/// # Errors
/// Fails if the variable is set to an invalid value.
pub fn with_default_mode(explorer: Explorer) -> Result<Explorer, String> {
    let value = std::env::var_os(PLANS_VARIABLE).filter(|value| !value.is_empty());
    let Some(value) = value else {
        return Ok(explorer);
    };
    let parsed = value.to_string_lossy().parse();
    let default = parsed.map_err(|message| format!("{PLANS_VARIABLE}: {message}"))?;
    let mode = explorer.plan_mode().unwrap_or(default);
    Ok(explorer.plans(mode))
}
