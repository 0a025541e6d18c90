//! Validates the `key` and `key_id` options. A key that seems to be meant is never ignored, because a new archive would then be plain.

use super::options::StoreUrl;
use crate::encryption::{ExpectedKeyId, KeySource, is_inside};

/// Sets a key option from a URL parameter. Unlike other parameters, it doesn't override the option: a drill with a recovery file must
/// not pass with another key.
pub(super) fn set(option: &mut Option<String>, name: &str, value: &str) -> Option<String> {
    // Opening a URL that someone else has written must not run a program.
    if value.trim().starts_with("command:") {
        return Some(
            "a key command can't be a parameter of the URL; use archive.key, DURAMEN_ARCHIVE__KEY or --key"
                .to_owned(),
        );
    }
    option.replace(value.to_owned()).filter(|other| other.trim() != value)?;
    Some(format!(
        "{name} has two different values; set it either in the URL, or with its setting, variable or flag"
    ))
}

/// Fills in the parsed options of `location`, and returns their problems.
pub(super) fn parse(location: &mut StoreUrl) -> Vec<String> {
    let mut problems = Vec::new();
    match location.options.key.as_deref().map(str::parse).transpose() {
        Ok(key) => location.key = key,
        Err(error) => problems.push(format!("{error}")),
    }
    match location.options.key_id.as_deref().map(|id| id.trim().parse()).transpose() {
        Ok(id) => location.key_id = id,
        Err(error) => problems.push(format!("{error}")),
    }
    if location.options.key.is_none()
        && ["key=file:", "key=aws-kms:", "key=command:"].iter().any(|key| location.url.as_str().contains(key))
    {
        problems.push("the key is not a parameter of the URL: write ? before the first parameter, and & before the others".to_owned());
    }
    if location.key.is_some() && location.key_id == Some(ExpectedKeyId(None)) {
        problems.push("key_id=none requires a plain archive, so it can't be used with a key".to_owned());
    }
    if location
        .key
        .as_ref()
        .and_then(KeySource::path)
        .zip(location.directory())
        .is_some_and(|(key, archive)| is_inside(key, &archive))
    {
        problems.push(
            "the key file is inside the archive, where it would protect nothing; move it elsewhere"
                .to_owned(),
        );
    }
    problems
}
