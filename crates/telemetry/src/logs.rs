//! Sets up the server log, which goes to standard error as human-readable text or as one JSON object per line.
//!
//! Lines carry the fields of their enclosing spans: `node`, and for a request `request_id`, `tenant` and `stream`. In JSON these are
//! top-level fields. Record values, credentials and tokens are never logged as fields.

use std::io::IsTerminal as _;

use duramen_archive::LOG_DIRECTIVES;
use duramen_config::{Config, LogFormat};
use tracing_subscriber::layer::{Layer as _, SubscriberExt as _};
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Registry, reload};

use super::journal::StderrWriters;
use super::json_lines::JsonLines;
use super::moved_targets::with_moved_targets;
use super::traces::Traces;

/// Why logging could not be started.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("invalid telemetry.log_level {level:?}")]
    Level {
        level: String,
        #[source]
        source: tracing_subscriber::filter::ParseError,
    },
    #[error("cannot use telemetry.otlp_endpoint {endpoint:?}")]
    Traces {
        endpoint: String,
        #[source]
        source: opentelemetry_otlp::ExporterBuildError,
    },
    #[error("cannot change the log level")]
    Reload(#[source] reload::Error),
    #[error("logging is already initialised in this process")]
    Started(#[from] tracing_subscriber::util::TryInitError),
}

/// A handle for changing the log filter at run time.
#[derive(Debug, Clone)]
pub struct LogLevel(reload::Handle<EnvFilter, Registry>);

impl LogLevel {
    /// Replaces the filter. `level` has the syntax of `telemetry.log_level`.
    pub fn set(&self, level: &str) -> Result<(), Error> {
        self.0.reload(filter(level)?).map_err(Error::Reload)
    }
}

fn filter(level: &str) -> Result<EnvFilter, Error> {
    // The libraries' `info` lines would drown out the node's. A configured directive that names a library overrides these defaults.
    let directives = format!("h2=error,openraft=error,{LOG_DIRECTIVES},{}", with_moved_targets(level));
    EnvFilter::builder().parse(&directives).map_err(|source| Error::Level { level: level.to_owned(), source })
}

/// Handles to the running log and trace pipelines.
#[derive(Debug)]
pub struct Started {
    pub level: LogLevel,
    pub traces: Option<Traces>,
}

/// Starts logging for the whole process, and tracing if it is configured. Call it once, inside the Tokio runtime.
pub fn start(config: &Config) -> Result<Started, Error> {
    let (filter, level) = reload::Layer::new(filter(&config.telemetry.log_level)?);
    let traces = Traces::start(config)?;
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(StderrWriters)
        // Use colours only on a terminal.
        .with_ansi(std::io::stderr().is_terminal());
    let lines = match config.telemetry.log_format {
        LogFormat::Text => lines.with_target(false).boxed(),
        LogFormat::Json => lines.json().event_format(JsonLines::of_node(config.node.id)).boxed(),
    };
    tracing_subscriber::registry()
        .with(lines.with_filter(filter))
        .with(traces.as_ref().map(Traces::layer))
        .try_init()?;
    Ok(Started { level: LogLevel(level), traces })
}
