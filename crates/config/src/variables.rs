//! Environment variables that look like node settings but are ignored. They are only logged at startup and are not errors, because other
//! software, such as Kubernetes, sets such variables too. The exception is a variable about encryption, which the loader rejects.

use duramen_text::variables::is_service_link;

use super::load::{VARIABLE_PREFIX, is_similar};
use super::{Config, split};

/// Variables that the other binaries or the command-line parser read, without the prefix.
const READ_ELSEWHERE: [&str; 11] = [
    "ADMIN",
    "ARCHIVE",
    "BRANCH",
    "CA",
    "CERT",
    "CERT_KEY",
    "CONFIG",
    "CONTEXT",
    "ENDPOINT",
    "TOKEN",
    "TOKEN_FILE",
];

/// Variable names that similar software uses, each with the equivalent setting. A variable that has a setting's own name needs no entry
/// here.
const COMMON_NAMES: [(&str, &str); 18] = [
    ("ADDR", "listen.clients"),
    ("ADDRESS", "listen.clients"),
    ("ADMIN_PORT", "listen.admin"),
    ("BIND", "listen.clients"),
    ("BIND_ADDR", "listen.clients"),
    ("BIND_ADDRESS", "listen.clients"),
    ("BUCKET", "archive.url"),
    ("DATA_DIR", "node.data"),
    ("DATA_DIRECTORY", "node.data"),
    ("DATA_PATH", "node.data"),
    ("DIR", "node.data"),
    ("HOME", "node.data"),
    ("HOST", "listen.clients"),
    ("LISTEN", "listen.clients"),
    ("LISTEN_ADDRESS", "listen.clients"),
    ("LOGLEVEL", "telemetry.log_level"),
    ("PORT", "listen.clients"),
    ("S3_BUCKET", "archive.url"),
];

/// A `DURAMEN_` variable that no Duramen binary reads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unread {
    pub name: String,
    /// The settings that may have been meant.
    candidates: Vec<&'static str>,
}

impl Unread {
    /// The variables that may have been meant, joined by "or". `None` if no setting has a similar name.
    pub fn instead(&self) -> Option<String> {
        let variables: Vec<_> = self.candidates.iter().map(|key| variable(key)).collect();
        (!variables.is_empty()).then(|| variables.join(" or "))
    }

    /// Whether the variable was probably meant to set the data directory. If so, data goes to a place that the operator doesn't expect.
    pub fn is_for_data(&self) -> bool {
        self.candidates == ["node.data"]
    }
}

/// The name of the environment variable for a setting.
pub(super) fn variable(key: &str) -> String {
    let (section, name) = split(key);
    format!("{VARIABLE_PREFIX}{}__{}", section.to_ascii_uppercase(), name.to_ascii_uppercase())
}

/// Returns the variables that start with `DURAMEN_` and that no Duramen binary reads, sorted by name.
pub(super) fn unread(environment: &[(String, String)]) -> Vec<Unread> {
    let mut found = Vec::new();
    for (name, value) in environment {
        let Some(rest) = name.strip_prefix(VARIABLE_PREFIX) else { continue };
        // A name with two underscores is either a setting or an error that the loader has reported.
        if rest.contains("__") || READ_ELSEWHERE.contains(&rest) || is_service_link(rest, value) {
            continue;
        }
        found.push(Unread { name: name.clone(), candidates: candidates(rest) });
    }
    found.sort_by(|one, other| one.name.cmp(&other.name));
    found
}

/// The keys of the settings that are most similar to a variable name without its prefix.
fn candidates(rest: &str) -> Vec<&'static str> {
    if let Some((_, key)) = COMMON_NAMES.iter().find(|(common, _)| rest.eq_ignore_ascii_case(common)) {
        return vec![*key];
    }
    let mut config = Config::default();
    let keys: Vec<&'static str> = config.settings().iter().map(|setting| setting.key).collect();
    let named = |matches: fn(&str, &str) -> bool| {
        let by_name = keys.iter().filter(|key| matches(split(key).1, rest) || matches(key, rest));
        by_name.copied().collect::<Vec<_>>()
    };
    let same = named(|known, given| known.eq_ignore_ascii_case(given));
    if same.is_empty() { named(is_similar) } else { same }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn suggestion(name: &str, value: &str) -> Option<Option<String>> {
        let found = unread(&[(name.to_owned(), value.to_owned())]);
        found.first().map(Unread::instead)
    }

    #[test]
    fn common_names_suggest_the_right_variable() {
        for (common, right) in [
            ("DURAMEN_DATA_DIR", "DURAMEN_NODE__DATA"),
            ("DURAMEN_DATA", "DURAMEN_NODE__DATA"),
            ("DURAMEN_LOG_LEVEL", "DURAMEN_TELEMETRY__LOG_LEVEL"),
            ("DURAMEN_LOGLEVEL", "DURAMEN_TELEMETRY__LOG_LEVEL"),
            ("DURAMEN_BIND_ADDRESS", "DURAMEN_LISTEN__CLIENTS"),
            ("DURAMEN_PORT", "DURAMEN_LISTEN__CLIENTS"),
            ("DURAMEN_SEGMENT_AGE", "DURAMEN_ARCHIVE__SEGMENT_AGE"),
            ("DURAMEN_SEGMENT_SIZE", "DURAMEN_WAL__SEGMENT_SIZE or DURAMEN_ARCHIVE__SEGMENT_SIZE"),
            ("DURAMEN_LOCAL_RETENTION_BITES", "DURAMEN_LOCAL_RETENTION__BYTES"),
        ] {
            assert_eq!(suggestion(common, "7700"), Some(Some(right.to_owned())), "{common}");
        }
        assert_eq!(
            suggestion("DURAMEN_FLAVOUR", "vanilla"),
            Some(None),
            "it is reported without a suggestion"
        );
        let of = |name: &str| unread(&[(name.to_owned(), "/data".to_owned())]).remove(0).is_for_data();
        assert!(of("DURAMEN_DATA_DIR") && of("DURAMEN_DATA") && !of("DURAMEN_PORT"));
    }

    #[test]
    fn variables_of_other_software_are_not_reported() {
        for (name, value) in [
            ("DURAMEN_ENDPOINT", "http://127.0.0.1:7700"),
            ("DURAMEN_BRANCH", "main"),
            ("DURAMEN_WAL__FSYNC", "always"),
            ("DURAMEN_PORT", "tcp://10.96.0.7:7700"),
            ("DURAMEN_SERVICE_HOST", "10.96.0.7"),
            ("DURAMEN_SERVICE_PORT", "7700"),
            ("DURAMEN_SERVICE_PORT_CLIENTS", "7700"),
            ("DURAMEN_PORT_7700_TCP", "tcp://10.96.0.7:7700"),
            ("DURAMEN_PORT_7700_TCP_ADDR", "10.96.0.7"),
            ("DURAMEN_ADMIN_PORT_7702_TCP_PROTO", "tcp"),
            ("DURAMEN_ADMIN_SERVICE_HOST", "10.96.0.8"),
            ("PATH", "/bin"),
        ] {
            assert_eq!(suggestion(name, value), None, "{name}");
        }
    }
}
