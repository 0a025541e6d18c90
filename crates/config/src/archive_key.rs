//! Validates the settings of archive encryption. The key may be a setting or a parameter of the archive's URL.

use duramen_archive::encryption::{ExpectedKeyId, KeySource, is_inside};
use duramen_archive::{Error, StoreOptions, parse_location};

use super::{Archive, Config};

pub(super) fn url_key(url: &str) -> Option<String> {
    parse_location(url).ok()?.query_pairs().find(|(name, _)| name == "key").map(|(_, key)| key.into_owned())
}

pub(super) fn configured_key(archive: &Archive) -> Option<String> {
    archive.key.clone().or_else(|| url_key(archive.url.as_ref()?))
}

pub(super) fn validate(config: &Config, found: &mut Vec<(&'static str, String)>) {
    let archive = &config.archive;
    let key = configured_key(&config.archive);
    let source = key.as_deref().and_then(|key| key.parse::<KeySource>().ok());
    if source.as_ref().and_then(KeySource::path).is_some_and(|path| is_inside(path, &config.node.data)) {
        let message =
            "the key file is inside the data directory, and would be lost with it; move it elsewhere";
        found.push(("archive.key", message.to_owned()));
    }
    match archive.key_id.as_deref().map(str::parse) {
        Some(Err(error)) => return found.push(("archive.key_id", format!("{error}"))),
        Some(Ok(ExpectedKeyId(Some(_)))) if key.is_none() => {
            found.push(("archive.key_id", "requires archive.key".to_owned()))
        }
        _ => {}
    }
    if archive.single_key && key.is_none() {
        found.push(("archive.single_key", "requires archive.key".to_owned()));
    }
    let Some(url) = &archive.url else {
        return found.extend(key.map(|_| {
            ("archive.key", "requires archive.url; the data directory is never encrypted".to_owned())
        }));
    };
    // The URL's own problems are reported for archive.url.
    let without_key = StoreOptions { allow_http: archive.allow_http, ..StoreOptions::default() };
    if without_key.validate(url).is_ok()
        && let Err(Error::Config { problems, .. }) =
            (StoreOptions { key: archive.key.clone(), key_id: archive.key_id.clone(), ..without_key })
                .validate(url)
    {
        found.push(("archive.key", problems.join("; ")));
    }
}
