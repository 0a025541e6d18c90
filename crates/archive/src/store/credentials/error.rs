//! Explains a failure of the credential chain: which sources were queried, what they reported, and whether a retry may help.

use std::path::Path;

use aws_credential_types::provider::error::CredentialsError;

use crate::store::environment::with_line_break;

/// A failure of the credential chain. Error classification finds it again by downcasting.
#[derive(Debug, thiserror::Error)]
#[error("{reason}")]
pub(crate) struct NoCredentials {
    pub reason: String,
    /// Whether the provider failed only temporarily, as opposed to rejecting the request.
    pub is_transient: bool,
}

/// Substrings of an error's `Debug` output that indicate a transient failure. The AWS libraries keep the status and error kind in private
/// types, and expose them only there.
const TRANSIENT_MARKERS: [&str; 5] =
    ["StatusCode(5", "StatusCode(429", "DispatchFailure(", "TimeoutError(", "IoError("];

impl NoCredentials {
    pub(super) fn from_provider_error(error: &CredentialsError) -> Self {
        let mut message = in_one_line(&causes(error));
        // `aws-config` reads these variables itself, so they can't be trimmed.
        for (name, _) in with_line_break("AWS_") {
            message.push_str(&format!("; note that {name} ends with a line break"));
        }
        match error {
            // This message already lists the sources that were tried.
            CredentialsError::CredentialsNotLoaded(_) => {
                let is_transient =
                    is_metadata_outage(&message, || is_ec2(|file| std::fs::read_to_string(file).ok()));
                Self { reason: message, is_transient }
            }
            _ => {
                let credential_sources = credential_sources(|name| std::env::var(name).ok()).join(", then ");
                Self {
                    reason: format!("{message} (tried: {credential_sources})"),
                    is_transient: is_transient(error),
                }
            }
        }
    }
}

/// Returns whether the chain failed only because the instance metadata service did not respond on an EC2 instance.
///
/// That is transient, for example shortly after boot. On other machines the service will never respond.
fn is_metadata_outage(message: &str, is_ec2: impl FnOnce() -> bool) -> bool {
    message.contains("could not communicate with IMDS") && is_ec2()
}

/// Returns whether this machine is an EC2 instance, according to its firmware's DMI strings.
fn is_ec2(read: impl Fn(&str) -> Option<String>) -> bool {
    ["sys_vendor", "bios_vendor", "bios_version"]
        .iter()
        .filter_map(|name| read(&format!("/sys/class/dmi/id/{name}")))
        .any(|name| name.to_ascii_lowercase().contains("amazon"))
}

fn is_transient(error: &CredentialsError) -> bool {
    match error {
        CredentialsError::CredentialsNotLoaded(_) | CredentialsError::InvalidConfiguration(_) => false,
        CredentialsError::ProviderTimedOut(_) => true,
        _ => {
            let details = format!("{error:?}");
            TRANSIENT_MARKERS.iter().any(|part| details.contains(part))
        }
    }
}

/// Describes the sources that the chain queries in this environment, in order. The first source that has credentials wins.
fn credential_sources(variable: impl Fn(&str) -> Option<String>) -> Vec<String> {
    let set = |name: &str| variable(name).filter(|value| !value.is_empty());
    let mut credential_sources = Vec::new();
    if set("AWS_ACCESS_KEY_ID").is_some() {
        credential_sources.push("AWS_ACCESS_KEY_ID".to_owned());
    }
    let file = |name: &str, default: &str| {
        set(name).or_else(|| {
            let home = set("HOME")?;
            let file = Path::new(&home).join(".aws").join(default);
            file.exists().then(|| file.display().to_string())
        })
    };
    let files: Vec<_> = [("AWS_CONFIG_FILE", "config"), ("AWS_SHARED_CREDENTIALS_FILE", "credentials")]
        .into_iter()
        .filter_map(|(name, default)| file(name, default))
        .collect();
    let profile = set("AWS_PROFILE");
    if profile.is_some() || !files.is_empty() {
        let files = if files.is_empty() { "no file".to_owned() } else { files.join(" and ") };
        credential_sources.push(format!("profile {} of {files}", profile.as_deref().unwrap_or("default")));
    }
    if let Some(token) = set("AWS_WEB_IDENTITY_TOKEN_FILE") {
        let role = set("AWS_ROLE_ARN").unwrap_or_else(|| "without AWS_ROLE_ARN".to_owned());
        credential_sources.push(format!("web identity {role} with the token in {token}"));
    }
    let relative =
        set("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI").map(|uri| format!("http://169.254.170.2{uri}"));
    if let Some(uri) = relative.or_else(|| set("AWS_CONTAINER_CREDENTIALS_FULL_URI")) {
        credential_sources.push(format!("container credentials at {uri}"));
    }
    if !set("AWS_EC2_METADATA_DISABLED").is_some_and(|value| value.eq_ignore_ascii_case("true")) {
        let endpoint = set("AWS_EC2_METADATA_SERVICE_ENDPOINT");
        let endpoint = endpoint.as_deref().unwrap_or("http://169.254.169.254");
        credential_sources.push(format!("instance metadata at {endpoint}"));
    }
    credential_sources
}

/// Condenses the chain's message to one line, and removes repeated phrases and the server's full response.
fn in_one_line(text: &str) -> String {
    let text = text.split(". Response {").next().unwrap_or(text);
    let text = text.replace("the credential provider was not enabled: ", "");
    let mut lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
    let first = lines.next().unwrap_or_default().to_owned();
    let rest: Vec<_> = lines.collect();
    if rest.is_empty() { first } else { format!("{first} {}", rest.join("; ")) }
}

/// Formats an error and all its causes as one line, with secrets redacted.
pub(crate) fn causes(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut next = error.source();
    while let Some(cause) = next {
        let cause_text = cause.to_string();
        // Many libraries repeat their cause in their own message.
        if !text.contains(&cause_text) {
            text.push_str(": ");
            text.push_str(&cause_text);
        }
        next = cause.source();
    }
    // Library messages can include the endpoint URL with its password.
    duramen_types::access::redacted(&text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sources_with(variables: &[(&str, &str)]) -> Vec<String> {
        let variable = |name: &str| {
            variables.iter().find(|(given, _)| *given == name).map(|(_, value)| (*value).to_owned())
        };
        credential_sources(variable)
    }

    /// Asserts that there is one source for each list of facts, and that it names them all.
    #[track_caller]
    fn assert_sources(sources: &[String], expected: &[&[&str]]) {
        assert_eq!(sources.len(), expected.len(), "{sources:?}");
        for (source, facts) in sources.iter().zip(expected) {
            assert!(facts.iter().all(|fact| source.contains(fact)), "{facts:?}: {source}");
        }
    }

    #[test]
    fn configured_sources_are_listed_in_chain_order() {
        assert_sources(&sources_with(&[]), &[&["http://169.254.169.254"]]);
        let all = sources_with(&[
            ("AWS_ACCESS_KEY_ID", "AKIAEXAMPLE"),
            ("AWS_PROFILE", "archive"),
            ("AWS_CONFIG_FILE", "/etc/aws"),
            ("AWS_WEB_IDENTITY_TOKEN_FILE", "/run/token"),
            ("AWS_ROLE_ARN", "arn:aws:iam::123456789012:role/log"),
            ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "/v2/credentials/1"),
            ("AWS_EC2_METADATA_SERVICE_ENDPOINT", "http://[fd00:ec2::254]"),
        ]);
        assert_sources(
            &all,
            &[
                &["AWS_ACCESS_KEY_ID"],
                &["archive", "/etc/aws"],
                &["arn:aws:iam::123456789012:role/log", "/run/token"],
                &["http://169.254.170.2/v2/credentials/1"],
                &["http://[fd00:ec2::254]"],
            ],
        );
        assert_sources(
            &sources_with(&[("AWS_PROFILE", "archive"), ("AWS_EC2_METADATA_DISABLED", "true")]),
            &[&["profile", "archive"]],
        );
    }

    #[test]
    fn provider_outage_is_transient_and_rejection_is_not() {
        let of = |text: &'static str| {
            NoCredentials::from_provider_error(&CredentialsError::provider_error(text)).is_transient
        };
        assert!(of("Non-success status from HTTP credential provider: StatusCode(503)"));
        assert!(!of("Non-success status from HTTP credential provider: StatusCode(403)"));
        assert!(is_transient(&CredentialsError::provider_timed_out(std::time::Duration::from_secs(5))));
        assert!(!is_transient(&CredentialsError::not_loaded("StatusCode(500)")));
    }

    #[test]
    fn metadata_timeout_is_transient_only_on_ec2() {
        let message = "no credentials found in chain. Attempted: Ec2InstanceMetadata: could not communicate with IMDS: timeout";
        assert!(is_metadata_outage(message, || true));
        assert!(!is_metadata_outage(message, || false));
        assert!(!is_metadata_outage("Ec2InstanceMetadata: received 404 from IMDS", || true));
        let machine =
            |name: &'static str| move |file: &str| file.ends_with("sys_vendor").then(|| format!("{name}\n"));
        assert!(is_ec2(machine("Amazon EC2")) && !is_ec2(machine("QEMU")) && !is_ec2(|_| None));
    }

    #[test]
    fn multi_line_message_is_condensed() {
        let text = "no credentials found in chain. Attempted:\n  Environment: the credential provider was not enabled: \
                    not set\n  EcsContainer: the credential provider was not enabled: not configured";
        assert_eq!(
            in_one_line(text),
            "no credentials found in chain. Attempted: Environment: not set; EcsContainer: not configured"
        );
        assert_eq!(
            in_one_line("error response (code: 500). Response { body: \"x\" }"),
            "error response (code: 500)"
        );
    }
}
