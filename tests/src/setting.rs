use std::str::FromStr;

use anyhow::{Result, bail};

/// Parses a test parameter from the environment variable `name`. Returns `None` if it is unset, and an error if it is invalid.
pub fn setting<T: FromStr>(name: &str) -> Result<Option<T>> {
    let Ok(value) = std::env::var(name) else { return Ok(None) };
    match value.parse() {
        Ok(value) => Ok(Some(value)),
        Err(_) => bail!("{name}={value} is not what it should be"),
    }
}
