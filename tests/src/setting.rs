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

/// The variables that make a node or tool use the key in `DURAMEN_TEST_KEY`. There are none if that is unset.
pub fn test_key_variables() -> Vec<(&'static str, String)> {
    let variables =
        |key| vec![("DURAMEN_ARCHIVE__KEY", key), ("DURAMEN_ARCHIVE__SINGLE_KEY", "true".to_owned())];
    std::env::var("DURAMEN_TEST_KEY").map(variables).unwrap_or_default()
}
