//! The command line of `duramen-restore`.

mod args;
mod branch;
mod branch_selection;
mod cluster;
mod commands;
mod drill;
mod export;
mod help;
mod kafka;
mod print;
mod progress;
mod prompt;
mod salvage;
mod topics;

use std::io::IsTerminal as _;
use std::process::ExitCode;

use duramen_archive::LOG_DIRECTIVES;
use duramen_restore::{ClockJump, Error, Meant};
use duramen_types::HybridTime;
use duramen_types::access::redacted;

use self::args::{BranchSource, Cli};

/// A failure that no other code covers.
const EXIT_FAILED: u8 = 1;
/// Invalid usage. clap exits with the same code.
const EXIT_USAGE: u8 = 2;
/// Stored data is corrupt, altered or missing.
const EXIT_CORRUPT: u8 = 3;
/// The archive does not cover the target, or can't show that it is complete up to the target.
const EXIT_NOT_COVERED: u8 = 4;
/// A branch, stream, restore point, hold or archive that was named does not exist.
const EXIT_NOT_FOUND: u8 = 5;
/// The store or the KMS is unreachable or throttling, so the same command may succeed later.
const EXIT_TRY_AGAIN: u8 = 6;

/// The result of a command that ran to completion.
pub(crate) enum CommandOutcome {
    Done,
    /// The command finished and found corruption.
    Corrupt,
}

/// The reason that a command failed.
pub(crate) enum CommandError {
    Restore(Error),
    /// An exit code and a message.
    Other(u8, String),
    /// A restore has had an effect, and is not complete yet.
    Unfinished(String),
    /// `--branch` was not given, and the archive has several candidate branches; nothing was done.
    AmbiguousBranch(Box<Meant>, BranchSource),
    /// The target time lies inside a jump of the log's clock; nothing was done.
    ClockJump(HybridTime, ClockJump),
}

impl<E: Into<Error>> From<E> for CommandError {
    fn from(error: E) -> Self {
        Self::Restore(error.into())
    }
}

/// Parses the arguments, runs the command and returns the exit code.
pub(crate) fn run() -> ExitCode {
    let cli = match Cli::from_words(std::env::args_os().collect()) {
        Ok(cli) => cli,
        // clap's error message would repeat a secret that was given as an argument.
        Err(error) if error.use_stderr() && redacted(&error.to_string()) != error.to_string() => {
            eprint!("{}", redacted(&error.to_string()));
            return ExitCode::from(EXIT_USAGE);
        }
        Err(error) => error.exit(),
    };
    let as_json = cli.common.json;
    tracing_subscriber::fmt()
        .with_env_filter(format!("warn,{LOG_DIRECTIVES}"))
        .with_writer(std::io::stderr)
        // Reporting a failed write would panic on a closed standard error.
        .log_internal_errors(false)
        .with_ansi(std::io::stderr().is_terminal())
        .init();
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            let what = format!(
                "cannot start the async runtime: {error}; check this machine's memory and process limits"
            );
            return CommandError::Other(EXIT_FAILED, what).report(as_json);
        }
    };
    match runtime.block_on(commands::run(cli)) {
        Ok(CommandOutcome::Done) => ExitCode::SUCCESS,
        Ok(CommandOutcome::Corrupt) => ExitCode::from(EXIT_CORRUPT),
        Err(failure) => failure.report(as_json),
    }
}

impl CommandError {
    /// A usage error; nothing was done.
    fn usage(what: impl Into<String>) -> Self {
        Self::Other(EXIT_USAGE, what.into())
    }

    /// Prints the error to standard error and returns the exit code.
    fn report(&self, as_json: bool) -> ExitCode {
        let (message, causes) = match self {
            Self::Restore(error) => (error.to_string(), causes(error)),
            Self::Other(_, reason) | Self::Unfinished(reason) => (reason.clone(), Vec::new()),
            Self::AmbiguousBranch(meant, source) => (branch_selection::question(meant, *source), Vec::new()),
            Self::ClockJump(target, jump) => (print::clock_jump(*target, jump), Vec::new()),
        };
        let message = redacted(&message);
        let causes = causes.iter().map(|cause| redacted(cause)).collect::<Vec<_>>();
        let code = self.code();
        if as_json {
            let (retryable, effect) = match self {
                Self::Restore(error) => (error.is_retryable(), error.may_have_had_effect()),
                Self::Unfinished(_) => (true, true),
                Self::Other(..) | Self::AmbiguousBranch(..) | Self::ClockJump(..) => (false, false),
            };
            let mut error = serde_json::json!({
                "code": name(code),
                "message": message,
                "causes": causes,
                "retryable": retryable,
                "may_have_had_effect": effect,
            });
            if let (Self::AmbiguousBranch(meant, _), Some(fields)) = (self, error.as_object_mut()) {
                fields.insert("branches".to_owned(), serde_json::json!(meant.open));
            }
            if let Self::Restore(Error::Archive(cause)) = self
                && let Some(problem) = cause.access_problem()
            {
                error["reason"] = problem.code().into();
            }
            if let Self::ClockJump(_, jump) = self {
                error["position"] = print::position(&jump.position).into();
            }
            eprintln!("{}", serde_json::json!({ "error": error }));
        } else {
            eprintln!("error: {message}");
            causes.iter().for_each(|cause| eprintln!("  because: {cause}"));
        }
        ExitCode::from(code)
    }

    fn code(&self) -> u8 {
        match self {
            Self::Other(code, _) => *code,
            Self::Unfinished(_) => EXIT_FAILED,
            Self::AmbiguousBranch(..) => EXIT_USAGE,
            Self::ClockJump(..) => EXIT_NOT_COVERED,
            Self::Restore(error) => exit_code(error),
        }
    }
}

fn exit_code(error: &Error) -> u8 {
    match error {
        _ if error.is_damage() => EXIT_CORRUPT,
        _ if error.is_not_covered() => EXIT_NOT_COVERED,
        _ if error.is_not_found() => EXIT_NOT_FOUND,
        Error::Position { .. }
        | Error::NotAKey { .. }
        | Error::Archive(duramen_archive::Error::Config { .. }) => EXIT_USAGE,
        _ if error.is_retryable() => EXIT_TRY_AGAIN,
        _ => EXIT_FAILED,
    }
}

/// The stable name of an exit code.
const fn name(code: u8) -> &'static str {
    match code {
        EXIT_USAGE => "usage",
        EXIT_CORRUPT => "damage",
        EXIT_NOT_COVERED => "not_covered",
        EXIT_NOT_FOUND => "not_found",
        EXIT_TRY_AGAIN => "try_again",
        _ => "failed",
    }
}

fn causes(error: &Error) -> Vec<String> {
    let mut causes = Vec::new();
    let mut cause = std::error::Error::source(error);
    while let Some(error) = cause {
        causes.push(error.to_string());
        cause = error.source();
    }
    causes
}
