//! The errors of commands. Each has a message, a line of advice and an exit code.

use std::time::Duration;
use std::{fmt, io};

use duramen_client::{Error, ErrorCode, when};
use serde_json::{Value, json};

use crate::wait::AwaitedResponse;

/// A node rejects a method that it doesn't know without error details, which the client reports as `internal`.
pub const OLD_NODE_ADVICE: &str = "check that the node runs release 0.4.0 or later, and see its server log";

pub const FAILED: u8 = 1;
pub const USAGE: u8 = 2;
pub const UNKNOWN_OUTCOME: u8 = 3;

const UNAUTHENTICATED_ADVICE: &str = "pass a valid token with --token-file, DURAMEN_TOKEN_FILE or a context, or a certificate with --cert; \
                                      the bootstrap token is admin.token in the node's data directory";
const PERMISSION_DENIED_ADVICE: &str =
    "check --tenant, or use a token with more rights; `duramenctl token whoami` shows this token's rights";
const UNKNOWN_OUTCOME_ADVICE: &str =
    "the change may have been made, or may still be made, so check before you retry";

/// The reason why a command exits early or unsuccessfully.
#[derive(Debug)]
pub struct CommandError {
    what: String,
    /// The part of `what` that is the node's own advice. Text output omits it, because `advice` says the same in terms of commands.
    node_advice: Option<Box<str>>,
    advice: String,
    code: &'static str,
    retryable: bool,
    may_have_had_effect: bool,
    /// For JSON output, the ranges of input lines that were not acknowledged.
    lines: Option<Box<Value>>,
    pub exit: u8,
}

impl CommandError {
    /// Creates a usage error, which means that nothing was done.
    pub fn usage(what: impl Into<String>, advice: impl Into<String>) -> Self {
        Self { exit: USAGE, ..Self::failed("usage", what, advice) }
    }

    /// Creates the usage error for a list of admin addresses.
    pub fn several_admin_addresses() -> Self {
        Self::usage(
            "--admin takes a single address, because each node reports its own status",
            "choose one running node",
        )
    }

    /// Creates an error with exit code 1, for a local problem or a failed admin request.
    pub fn failed(code: &'static str, what: impl Into<String>, advice: impl Into<String>) -> Self {
        Self {
            what: what.into(),
            node_advice: None,
            advice: advice.into(),
            code,
            retryable: false,
            may_have_had_effect: false,
            lines: None,
            exit: FAILED,
        }
    }

    /// Adds the code and flags of the node's error response, and adjusts the advice and exit code to them.
    pub fn with_node_error(self, code: ErrorCode, retryable: bool, may_have_had_effect: bool) -> Self {
        let exit = if may_have_had_effect { UNKNOWN_OUTCOME } else { self.exit };
        let advice = match code {
            ErrorCode::Unauthenticated => UNAUTHENTICATED_ADVICE.to_owned(),
            ErrorCode::PermissionDenied => "use a token that has the required right".to_owned(),
            ErrorCode::InvalidArgument => {
                "nothing was changed; fix the cause above, and run the command again".to_owned()
            }
            ErrorCode::UnknownTenant => "check the name with `duramenctl tenant list`".to_owned(),
            ErrorCode::UnknownOutcome => UNKNOWN_OUTCOME_ADVICE.to_owned(),
            _ => self.advice,
        };
        Self { code: code.as_str(), advice, retryable, may_have_had_effect, exit, ..self }
    }

    /// Marks the outcome as unknown, for a change whose connection broke after the request may have been sent.
    pub fn with_unknown_outcome(self) -> Self {
        let advice = format!("{UNKNOWN_OUTCOME_ADVICE}; {}", self.advice);
        Self { advice, retryable: true, may_have_had_effect: true, exit: UNKNOWN_OUTCOME, ..self }
    }

    /// Creates the error for a response that didn't arrive within `timeout`.
    pub fn timeout(awaited: &AwaitedResponse<'_>, timeout: Duration) -> Self {
        let longest = when::format_duration(timeout);
        let (code, effect, exit, outcome) = match awaited.is_change {
            true => (ErrorCode::UnknownOutcome, true, UNKNOWN_OUTCOME, "the outcome is unknown"),
            false => (ErrorCode::Unavailable, false, FAILED, "nothing was changed"),
        };
        let first =
            if awaited.is_change { UNKNOWN_OUTCOME_ADVICE } else { "check `duramenctl health`, then retry" };
        let what = format!("timed out after {longest} waiting for {}; {outcome} [{code}]", (awaited.what)());
        let advice = format!("{first}; to wait longer, use --timeout");
        Self {
            retryable: true,
            may_have_had_effect: effect,
            exit,
            ..Self::failed(code.as_str(), what, advice)
        }
    }

    /// Creates an error that only sets the exit code, for a command that has already printed its result.
    pub fn exit_only(exit: u8) -> Self {
        Self { exit, ..Self::failed("", "", "") }
    }

    /// Converts an error from printing records. If their reader has closed the pipe, as `head` does, the command exits silently with
    /// code 0. So only a command that neither changes nor checks anything may use it.
    pub fn record_output(error: &io::Error) -> Self {
        if error.kind() == io::ErrorKind::BrokenPipe { Self::exit_only(0) } else { Self::output(error) }
    }

    /// Converts an error from writing the output.
    pub fn output(error: &io::Error) -> Self {
        Self::failed(
            "output",
            format!("can't write the output: {error}"),
            "check that the destination is writable and has free space",
        )
    }

    /// Whether the command line is wrong, so that a retry can't help.
    pub fn is_usage(&self) -> bool {
        self.code == "usage"
    }

    /// Returns what failed, without the advice.
    pub fn message(&self) -> &str {
        &self.what
    }

    /// Replaces the advice.
    pub fn with_advice(self, advice: String) -> Self {
        Self { advice, ..self }
    }

    /// Replaces the advice if the error has the given code.
    pub fn with_advice_for(self, code: ErrorCode, advice: &str) -> Self {
        if self.code == code.as_str() { Self { advice: advice.to_owned(), ..self } } else { self }
    }

    /// Whether authentication or authorization failed, so that a different token is needed.
    pub fn is_access_denied(&self) -> bool {
        matches!(self.code.parse(), Ok(ErrorCode::Unauthenticated | ErrorCode::PermissionDenied))
    }

    /// Whether the stream lacks earlier records of this producer, as happens after a restore.
    pub fn may_follow_restore(&self) -> bool {
        matches!(self.code.parse(), Ok(ErrorCode::OutOfOrderSequence | ErrorCode::UnknownProducer))
    }

    /// Whether the node rejected the request permanently and without any effect.
    pub fn is_permanent_rejection(&self) -> bool {
        self.code.parse::<ErrorCode>().is_ok() && !self.retryable && !self.may_have_had_effect
    }

    /// Prefixes the message with a location, such as a file name or an input line.
    pub fn at(self, place: &str) -> Self {
        Self { what: format!("{place}: {}", self.what), ..self }
    }

    /// Sets whether the same command may succeed later.
    #[cfg(feature = "table")]
    pub fn with_retryable(self, retryable: bool) -> Self {
        Self { retryable, ..self }
    }

    /// Replaces the exit code.
    pub fn with_exit(self, exit: u8) -> Self {
        Self { exit, ..self }
    }

    /// Adds which input lines were appended, as a sentence (`done`) and as JSON (`lines`). `is_unknown` marks the outcome as unknown.
    pub fn with_lines(self, done: &str, lines: Value, is_unknown: bool) -> Self {
        let failure =
            Self { advice: format!("{}; {done}", self.advice), lines: Some(Box::new(lines)), ..self };
        if is_unknown {
            Self { may_have_had_effect: true, exit: UNKNOWN_OUTCOME, ..failure }
        } else {
            failure
        }
    }

    /// Replaces "record N of the batch" in the message with "the record", for errors that already name the input line.
    pub fn without_batch_position(mut self) -> Self {
        const BATCH: &str = " of the batch";
        let Some(record) = self.what.find("record ") else { return self };
        let number = record + "record ".len();
        let rest = &self.what[number..];
        let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
        if digits > 0 && rest[digits..].starts_with(BATCH) {
            self.what.replace_range(record..number + digits + BATCH.len(), "the record");
        }
        self
    }

    /// Prints the error to standard error, unless it has no message.
    pub fn report(&self, as_json: bool) {
        if self.what.is_empty() {
            return;
        }
        let message =
            if as_json { json!({ "error": self.document() }).to_string() } else { self.to_string() };
        // The message may echo the command line, which could contain a misplaced token.
        eprintln!("{}", duramen_types::access::redacted(&message));
    }

    /// Returns the error as JSON.
    pub fn document(&self) -> Value {
        let mut error = json!({
            "code": self.code,
            "message": self.what,
            "advice": self.advice,
            "retryable": self.retryable,
            "may_have_had_effect": self.may_have_had_effect,
        });
        if let Some(lines) = &self.lines {
            error["lines"] = Value::clone(lines);
        }
        error
    }
}

impl fmt::Display for CommandError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = self.what.replacen(self.node_advice.as_deref().unwrap_or_default(), "", 1);
        write!(f, "error: {what}\n  what to do: {}", self.advice)
    }
}

impl From<Error> for CommandError {
    fn from(error: Error) -> Self {
        let code = error.code();
        let effect = error.may_have_had_effect();
        Self {
            what: format!("{error} [{code}]"),
            node_advice: node_advice(&error),
            advice: advice(&error),
            code: code.as_str(),
            retryable: error.is_retryable(),
            may_have_had_effect: effect,
            lines: None,
            exit: match code {
                ErrorCode::InvalidArgument if error.node().is_none() => USAGE,
                _ if effect => UNKNOWN_OUTCOME,
                _ => FAILED,
            },
        }
    }
}

/// Returns advice if `reason` describes a known TLS handshake failure.
pub fn tls_advice(reason: &str) -> Option<&'static str> {
    let known = [
        ("alert: CertificateExpired", "renew your client certificate, or check the clocks"),
        (
            "alert: UnknownCA",
            "use a client certificate from a CA in the node's listen.client_ca, and append its intermediate certificates",
        ),
        (
            "fatal alert",
            "the node has rejected the TLS handshake; if you use a client certificate, the server log says why",
        ),
        ("not valid for name", "use a host name that is a subjectAltName of the node's certificate"),
        ("certificate expired", "renew the node's certificate"),
        ("not valid yet", "check this machine's clock"),
        (
            "UnsupportedSignatureAlgorithm",
            "have the node's certificate signed with SHA-256 or SHA-384 by an RSA, P-256 or P-384 key",
        ),
        ("extended key usage", "issue the node's certificate with the extended key usage serverAuth"),
        (
            "CaUsedAsEndEntity",
            "pass the node's own certificate with --ca or DURAMEN_CA, or issue it with basicConstraints=CA:FALSE",
        ),
        (
            "peer certificate",
            "pass the CA that signed the node's certificate with --ca or DURAMEN_CA, and check that listen.certificate includes the intermediate certificates",
        ),
        ("corrupt message", "this port does not use TLS; use http://, or set listen.certificate on the node"),
    ];
    known.into_iter().find(|(sign, _)| reason.contains(sign)).map(|(_, advice)| advice)
}

/// Returns the part of a node's "does not exist" message that follows the first clause. Names contain no spaces, so they can't end the
/// clause early. If the message has another form, nothing is omitted.
fn node_advice(error: &Error) -> Option<Box<str>> {
    let is_missing = matches!(error.code(), ErrorCode::UnknownStream | ErrorCode::UnknownTenant);
    if !is_missing {
        return None;
    }
    let message = &error.node()?.message;
    let end = [": ", "; ", ". "].into_iter().filter_map(|separator| message.find(separator)).min()?;
    message[..end].contains("exist").then(|| message[end..].into())
}

/// Whether a node's message has the code of a key problem that no retry fixes. These codes are stable, but have no field of their own.
fn names_key_problem(error: &Error) -> bool {
    let codes = ["(key_missing)", "(key_wrong)", "(key_denied)"];
    error.node().is_some_and(|error| codes.iter().any(|code| error.message.contains(code)))
}

fn advice(error: &Error) -> String {
    let known = |what: &str, position: Option<duramen_types::Offset>| {
        position.map(|position| format!("; {what} is {position}")).unwrap_or_default()
    };
    if let Error::Unreachable { reason, .. } = error {
        let advice = "check that the node is running, and set its address with --endpoint, DURAMEN_ENDPOINT or a context";
        return tls_advice(reason).unwrap_or(advice).to_owned();
    }
    let advice = match error.code() {
        _ if error.is_appended() => "run `duramenctl archive status` to see why archiving is delayed",
        _ if error.is_proxy_limit() => {
            "raise the proxy's limit on request bodies, or connect to the node directly"
        }
        _ if error.may_have_had_effect() => UNKNOWN_OUTCOME_ADVICE,
        ErrorCode::InvalidArgument => {
            "fix the cause above, and run the command again; --help lists its options"
        }
        ErrorCode::RecordTooLarge => "split the record, or raise log.record_limit on the node",
        ErrorCode::BatchTooLarge => "lower --batch-records, or raise log.batch_limit on the node",
        ErrorCode::EmptyBatch => "send at least one record",
        ErrorCode::UnknownTenant => {
            "check the name with `duramenctl tenant list`, or run `duramenctl tenant create`"
        }
        ErrorCode::UnknownStream => {
            "check the name with `duramenctl stream list`, or run `duramenctl stream create`"
        }
        ErrorCode::UnknownCursor => "check the name with `duramenctl cursor list STREAM`",
        ErrorCode::UnknownRestorePoint => "check the name with `duramenctl restore-point list`",
        ErrorCode::StreamExists | ErrorCode::TenantExists | ErrorCode::RestorePointExists => {
            "use the existing one, or choose another name"
        }
        ErrorCode::OffsetMismatch => {
            return format!("read the new records, then retry{}", known("the tail", error.tail()));
        }
        ErrorCode::Fenced if error.to_string().contains("mirrors a Kafka topic") => {
            "see `duramenctl mirror status`; to restore the topic into Kafka, use `duramenctl mirror restore`"
        }
        ErrorCode::Fenced | ErrorCode::ProducerFenced => {
            "another writer has taken over the stream; find it, and stop one of the two writers"
        }
        ErrorCode::OutOfOrderSequence | ErrorCode::UnknownProducer => {
            "a restore may have rolled back acknowledged lines, so check the end of the stream and append the missing lines again"
        }
        ErrorCode::ConfigChanged => "run the command again",
        ErrorCode::OutOfRange => {
            return format!(
                "choose an offset within the stream{}{}",
                known("the first readable offset", error.first_readable()),
                known("the tail", error.tail())
            );
        }
        ErrorCode::NotCovered => {
            "choose another time within the recovery window; `duramen-restore list` shows how far back the archive can be restored"
        }
        ErrorCode::FutureTime => "choose an earlier time, or check the clocks of this machine and the node",
        ErrorCode::LimitReached => {
            "delete unused streams, cursors or restore points; tenants can't be deleted"
        }
        ErrorCode::ResourceExhausted => "retry with fewer concurrent requests or smaller batches",
        ErrorCode::DiskFull => "free space on the node's disk, or shorten its local retention",
        ErrorCode::Unavailable if error.node().is_some_and(|error| error.retry_after.is_some()) => {
            "wait for the restore; `duramenctl stream restore --status` shows its progress"
        }
        ErrorCode::Unavailable if names_key_problem(error) => {
            "give the node a key that opens the archive; see \"Archive key failing\" in the runbook"
        }
        ErrorCode::Unavailable => "retry; if the error persists, check `duramenctl health`",
        ErrorCode::UnknownOutcome => UNKNOWN_OUTCOME_ADVICE,
        ErrorCode::Corruption => {
            "run `duramen doctor` on the node's data directory and `duramen-restore verify` on the archive"
        }
        ErrorCode::Unimplemented => "use the same release for duramenctl and the node",
        ErrorCode::Unauthenticated => UNAUTHENTICATED_ADVICE,
        ErrorCode::PermissionDenied => PERMISSION_DENIED_ADVICE,
        ErrorCode::RateLimited => "retry later; `duramenctl tenant limit TENANT` shows the limits",
        ErrorCode::Internal => "check the node's server log",
    };
    advice.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_position_is_removed_from_the_message() {
        for (what, expected) in [
            (
                "record 4 of the batch is 2 bytes, the limit is 1: split it",
                "the record is 2 bytes, the limit is 1: split it",
            ),
            ("stream s: record 10 of the batch is malformed", "stream s: the record is malformed"),
            ("record of the batch", "record of the batch"),
            ("record 4", "record 4"),
        ] {
            let failure = CommandError::failed("x", what, "").without_batch_position();
            assert_eq!(failure.what, expected);
        }
    }

    /// The removal depends on the wording of the batch errors, so this test fails if that wording changes.
    #[test]
    fn batch_position_is_removed_from_real_batch_errors() {
        use duramen_types::batch::Error as BatchError;

        for error in [
            BatchError::RecordTooLarge { index: 47, size: 2, limit: 1 },
            BatchError::Record { index: 47, reason: "invalid" },
        ] {
            let failure = CommandError::failed("x", error.to_string(), "").without_batch_position();
            assert!(!failure.what.contains("47"), "{}", failure.what);
        }
    }
}
