//! Rules for `DURAMEN_` environment variables that the node and the tools share.

/// What to do instead of using an unknown setting about encryption.
pub const ENCRYPTION_HINT: &str = "encryption is available only through archive.key (DURAMEN_ARCHIVE__KEY), as \
    file:PATH, aws-kms:ARN or command:PROGRAM";

/// Parts of a name that show the wish to encrypt. No real variable contains one.
const ENCRYPTION_WORDS: [&str; 6] = ["CRYPT", "KMS", "CIPHER", "ARCHIVE_KEY", "MASTER_KEY", "RECOVERY_KEY"];

#[derive(Debug, thiserror::Error)]
#[error("{0}: unknown variable; {ENCRYPTION_HINT}")]
pub struct UnknownEncryptionVariable(String);

/// Whether a variable seems to configure encryption, although nothing reads it. Ignoring it would leave an archive plain.
pub fn is_unknown_encryption_variable(name: &str, value: &str) -> bool {
    name.to_ascii_uppercase().strip_prefix("DURAMEN_").is_some_and(|rest| {
        let names_key = rest.starts_with("KEY")
            && ["file:", "aws-kms:", "command:"].iter().any(|kind| value.starts_with(kind));
        (names_key || ENCRYPTION_WORDS.iter().any(|word| rest.contains(word)))
            && !is_service_link(rest, value)
    })
}

/// Applies [`is_unknown_encryption_variable`] to this process's environment.
pub fn check_encryption_variables() -> Result<(), UnknownEncryptionVariable> {
    let found = std::env::vars_os().find(|(name, value)| {
        is_unknown_encryption_variable(&name.to_string_lossy(), &value.to_string_lossy())
    });
    found.map_or(Ok(()), |(name, _)| Err(UnknownEncryptionVariable(name.to_string_lossy().into_owned())))
}

/// Whether Kubernetes or Docker set the variable for a service named `duramen`: `DURAMEN_PORT=tcp://10.0.0.1:7700`, `DURAMEN_SERVICE_HOST`,
/// `DURAMEN_PORT_7700_TCP_ADDR`. `rest` is the name without its prefix.
pub fn is_service_link(rest: &str, value: &str) -> bool {
    let protocols = ["TCP", "UDP", "SCTP"];
    let of_a_port = |(_, port): (&str, &str)| {
        let mut parts = port.split('_');
        parts.next().is_some_and(|number| number.parse::<u16>().is_ok())
            && parts.next().is_some_and(|protocol| protocols.contains(&protocol))
    };
    let is_service = rest.ends_with("SERVICE_HOST") || rest.contains("SERVICE_PORT");
    is_service
        || value.contains("://") && rest.ends_with("PORT")
        || rest.split_once("PORT_").is_some_and(of_a_port)
}
