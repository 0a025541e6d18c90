//! The errors of commands. Each has a message, a line of advice and an exit code.

use std::time::Duration;
use std::{fmt, io};

use duramen_client::{Error, ErrorCode, when};
use serde_json::{Value, json};

use crate::wait::AwaitedResponse;

pub const FAILED: u8 = 1;
pub const USAGE: u8 = 2;
pub const UNKNOWN_OUTCOME: u8 = 3;

const UNAUTHENTICATED_ADVICE: &str = "give a valid token with --token-file or DURAMEN_TOKEN_FILE; the first one is admin.token in the node's data directory";
const PERMISSION_DENIED_ADVICE: &str =
    "name the token's tenant with --tenant, or use another token; `duramenctl token whoami` shows its rights";

const UNKNOWN_OUTCOME_ADVICE: &str =
    "the change may have happened, or may still happen: check before you repeat it";

/// The reason why a command exits early or unsuccessfully.
#[derive(Debug)]
pub struct CommandError {
    what: String,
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

    /// Creates an error with exit code 1, for a local problem or a failed admin request.
    pub fn failed(code: &'static str, what: impl Into<String>, advice: impl Into<String>) -> Self {
        Self {
            what: what.into(),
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
            ErrorCode::PermissionDenied => "use a token with that right".to_owned(),
            ErrorCode::InvalidArgument => "nothing was changed; correct the command".to_owned(),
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
            true => (
                ErrorCode::UnknownOutcome,
                true,
                UNKNOWN_OUTCOME,
                "it may or may not have been done, and may still happen",
            ),
            false => (ErrorCode::Unavailable, false, FAILED, "nothing was changed"),
        };
        let first = if awaited.is_change { "look what is there before doing it again" } else { "try again" };
        let what =
            format!("no answer within {longest} while waiting for {}: {outcome} [{code}]", (awaited.what)());
        let advice =
            format!("{first}; `duramenctl health` tells how the node is, and --timeout waits longer");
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

    /// Converts an error from writing the output. A broken pipe, as caused by `head`, exits silently with code 0.
    pub fn output(error: &io::Error) -> Self {
        if error.kind() == io::ErrorKind::BrokenPipe {
            return Self::exit_only(0);
        }
        Self::failed("output", format!("the output can't be written: {error}"), "check where it goes to")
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
        write!(f, "error: {}\n  what to do: {}", self.what, self.advice)
    }
}

impl From<Error> for CommandError {
    fn from(error: Error) -> Self {
        let code = error.code();
        let effect = error.may_have_had_effect();
        Self {
            what: format!("{error} [{code}]"),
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
        ("not valid for name", "use a name that is in the node's certificate"),
        ("certificate expired", "renew the node's certificate"),
        ("peer certificate", "name the authority that signed the node's certificate with --ca or DURAMEN_CA"),
        (
            "corrupt message",
            "that port does not speak TLS: use http://, or set listen.certificate on the node",
        ),
    ];
    known.into_iter().find(|(sign, _)| reason.contains(sign)).map(|(_, advice)| advice)
}

fn advice(error: &Error) -> String {
    let known = |what: &str, position: Option<duramen_types::Offset>| {
        position.map(|position| format!("; {what} is {position}")).unwrap_or_default()
    };
    if let Error::Unreachable { reason, .. } = error {
        return tls_advice(reason)
            .unwrap_or("start the node, or name its address with --endpoint or DURAMEN_ENDPOINT")
            .to_owned();
    }
    if error.is_appended() {
        return "see `duramenctl archive status` for what the archive waits for".to_owned();
    }
    if error.may_have_had_effect() {
        return "look at the stream before doing it again: it may have been done".to_owned();
    }
    match error.code() {
        ErrorCode::InvalidArgument => "correct the command; see --help".to_owned(),
        ErrorCode::RecordTooLarge => "split the record, or raise the node's limit".to_owned(),
        ErrorCode::BatchTooLarge => {
            "send less at once (--batch-records), or raise the node's limit".to_owned()
        }
        ErrorCode::EmptyBatch => "give at least one record".to_owned(),
        ErrorCode::UnknownTenant => "see `duramenctl tenant list`, or create it".to_owned(),
        ErrorCode::UnknownStream => {
            "see `duramenctl stream list`, or create it with `duramenctl stream create NAME`; one that was \
             deleted is read with `duramenctl read NAME --as-of TIME`"
                .to_owned()
        }
        ErrorCode::UnknownCursor => "see `duramenctl cursor list STREAM`".to_owned(),
        ErrorCode::UnknownRestorePoint => "see `duramenctl restore-point list`".to_owned(),
        ErrorCode::StreamExists | ErrorCode::TenantExists | ErrorCode::RestorePointExists => {
            "use the one that exists, or choose another name".to_owned()
        }
        ErrorCode::OffsetMismatch => {
            format!("read what was appended meanwhile, then try again{}", known("the tail", error.tail()))
        }
        ErrorCode::Fenced | ErrorCode::ProducerFenced => {
            "another writer has taken over: find out which, and stop one of them".to_owned()
        }
        ErrorCode::OutOfOrderSequence | ErrorCode::UnknownProducer => {
            "compare with the stream's tail, then run the command again for what is missing: a restore takes \
             back lines that were acknowledged, too"
                .to_owned()
        }
        ErrorCode::ConfigChanged => "run it again".to_owned(),
        ErrorCode::OutOfRange => format!(
            "ask for what there is{}{}",
            known("the first readable offset", error.first_readable()),
            known("the tail", error.tail())
        ),
        ErrorCode::NotCovered => {
            "choose an instant inside the recovery window (duramen-restore list)".to_owned()
        }
        ErrorCode::FutureTime => "choose an earlier time, and compare the machines' clocks".to_owned(),
        ErrorCode::LimitReached => {
            "delete streams or cursors that nobody needs; tenants and restore points stay".to_owned()
        }
        ErrorCode::ResourceExhausted => "try again, with less at once".to_owned(),
        ErrorCode::DiskFull => "free space on the node's disk, or shorten its local retention".to_owned(),
        ErrorCode::Unavailable => "try again; `duramenctl health` tells how the node is".to_owned(),
        ErrorCode::UnknownOutcome => "look at the stream before doing it again".to_owned(),
        ErrorCode::Corruption => {
            "run `duramen doctor` on the node's data and `duramen-restore verify` on the archive".to_owned()
        }
        ErrorCode::Unimplemented => "use a client and a node of the same release".to_owned(),
        ErrorCode::Unauthenticated => UNAUTHENTICATED_ADVICE.to_owned(),
        ErrorCode::PermissionDenied => PERMISSION_DENIED_ADVICE.to_owned(),
        ErrorCode::RateLimited => {
            "try again later; `duramenctl tenant limit TENANT` shows the limits".to_owned()
        }
        ErrorCode::Internal => "look into the node's log".to_owned(),
    }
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
