//! Traces of requests and of archiving. They are exported over OTLP if `telemetry.otlp_endpoint` names a collector.
//!
//! A trace starts at a request or at an archive cycle. If a client sends its own span ([W3C Trace Context] in the HTTP headers or the gRPC
//! metadata: `traceparent`, `tracestate`), the request continues that trace. Without a collector, the child spans of a request are never
//! created.
//!
//! [W3C Trace Context]: https://www.w3.org/TR/trace-context/

use std::time::Duration;

use duramen_config::Config;
use http::HeaderMap;
use opentelemetry::KeyValue;
use opentelemetry::propagation::{Extractor, TextMapPropagator as _};
use opentelemetry::trace::TracerProvider as _;
use opentelemetry_otlp::{SpanExporter, WithExportConfig as _};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::{Sampler, SdkTracerProvider};
use tracing::level_filters::LevelFilter;
use tracing::{Metadata, Span, Subscriber};
use tracing_opentelemetry::OpenTelemetrySpanExt as _;
use tracing_subscriber::Layer;
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::registry::LookupSpan;

use super::logs::Error;

/// The name of request spans, which are exported in addition to the spans with the trace target.
const REQUEST_SPAN_NAME: &str = "request";
/// The target of the spans that exist only for traces.
const TRACE_TARGET: &str = "duramen::trace";
/// The timeout of each export, including the final one at shutdown.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// The exporter of this process's spans.
#[derive(Debug)]
pub struct Traces(SdkTracerProvider);

impl Traces {
    /// Starts exporting spans to the configured collector, which need not be running yet. Returns `None` if no collector is configured.
    ///
    /// It must be called inside the runtime that will run the exports.
    pub(super) fn start(config: &Config) -> Result<Option<Self>, Error> {
        let Some(endpoint) = &config.telemetry.otlp_endpoint else { return Ok(None) };
        let exporter = SpanExporter::builder()
            .with_tonic()
            .with_endpoint(endpoint)
            .with_timeout(EXPORT_TIMEOUT)
            .build()
            .map_err(|source| Error::Traces { endpoint: endpoint.clone(), source })?;
        let node = i64::try_from(config.node.id).unwrap_or(i64::MAX);
        let resource = Resource::builder_empty()
            .with_attributes([
                KeyValue::new("service.name", "duramen"),
                KeyValue::new("service.version", super::VERSION),
                KeyValue::new("service.instance.id", config.node.id.to_string()),
                KeyValue::new("duramen.node", node),
            ])
            .build();
        let ratio = f64::from(config.telemetry.trace_percent) / 100.0;
        let sampler = Sampler::ParentBased(Box::new(Sampler::TraceIdRatioBased(ratio)));
        let provider = SdkTracerProvider::builder()
            .with_batch_exporter(exporter)
            .with_sampler(sampler)
            .with_resource(resource)
            .build();
        Ok(Some(Self(provider)))
    }

    /// The layer that turns `tracing` spans into OpenTelemetry spans.
    pub(super) fn layer<S>(&self) -> impl Layer<S> + use<S>
    where
        S: Subscriber + for<'a> LookupSpan<'a>,
    {
        tracing_opentelemetry::layer()
            .with_tracer(self.0.tracer("duramen"))
            .with_location(false)
            .with_threads(false)
            .with_target(false)
            .with_tracked_inactivity(false)
            // Export only spans. Events go to the server log.
            .with_filter(filter_fn(is_traced))
    }

    /// Exports the remaining spans, and waits for that up to the export timeout.
    pub fn finish(&self) {
        if let Err(error) = self.0.shutdown_with_timeout(EXPORT_TIMEOUT) {
            tracing::warn!(%error, "failed to export the remaining traces");
        }
    }
}

fn is_traced(metadata: &Metadata<'_>) -> bool {
    let target = metadata.target();
    metadata.is_span()
        && (target == TRACE_TARGET || (metadata.name() == REQUEST_SPAN_NAME && target.starts_with("duramen")))
}

/// Creates a span that exists only for traces. It is disabled if traces are not exported.
#[macro_export]
macro_rules! traced {
    (parent: None, $($rest:tt)*) => {
        tracing::trace_span!(target: "duramen::trace", parent: None, $($rest)*)
    };
    ($($rest:tt)*) => {
        tracing::trace_span!(target: "duramen::trace", $($rest)*)
    };
}

/// Like [`traced!`], for code that background jobs use too. The span exists only inside a trace, so it never starts one.
#[macro_export]
macro_rules! traced_step {
    ($($rest:tt)*) => {
        if $crate::is_in_trace() { $crate::traced!($($rest)*) } else { tracing::Span::none() }
    };
}

#[doc(hidden)]
pub fn is_in_trace() -> bool {
    LevelFilter::current() == LevelFilter::TRACE && Span::current().metadata().is_some_and(is_traced)
}

/// Converts a number for a span attribute, saturating. OpenTelemetry has no unsigned integers.
pub fn number(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

struct Headers<'a>(&'a HeaderMap);

impl Extractor for Headers<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key)?.to_str().ok()
    }

    fn keys(&self) -> Vec<&str> {
        self.0.keys().map(http::HeaderName::as_str).collect()
    }
}

/// Makes the client's span the parent of a request's span, if the client sent a trace context.
pub fn continue_trace(span: &Span, headers: &HeaderMap) {
    if headers.contains_key("traceparent") {
        let parent = TraceContextPropagator::new().extract(&Headers(headers));
        // This fails if traces are not exported.
        let _ = span.set_parent(parent);
    }
}
