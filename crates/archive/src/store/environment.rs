//! Environment variables for object stores.
//!
//! A Kubernetes secret that was made with `echo` ends in a newline, and an environment file from Windows leaves a carriage return on every
//! value. `object_store` panics if such a value reaches a header or a URL.

/// Returns a variable without its surrounding whitespace. An empty variable counts as unset.
pub(super) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
}

/// Returns the variables with this prefix that end in a line break, each with its trimmed value.
pub(super) fn with_line_break(prefix: &str) -> Vec<(String, String)> {
    std::env::vars_os()
        .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()))
        .filter(|(name, value)| name.starts_with(prefix) && value.ends_with(['\n', '\r']))
        .map(|(name, value)| (name, value.trim().to_owned()))
        .collect()
}

/// Corrects the settings that an `object_store` builder has taken from variables that end in a line break.
pub(super) fn trim_settings<B, K: std::str::FromStr>(
    builder: B,
    prefix: &str,
    set: fn(B, K, String) -> B,
) -> B {
    with_line_break(prefix).into_iter().fold(builder, |builder, (name, value)| {
        match name.to_ascii_lowercase().parse() {
            Ok(key) => set(builder, key, value),
            Err(_) => builder,
        }
    })
}
