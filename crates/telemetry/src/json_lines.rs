//! Formats log lines as flat JSON objects, so that every field can be queried at the top level.
//!
//! A line has its own fields and those of its enclosing spans, and the innermost value wins. The JSON format of `tracing-subscriber` keeps
//! spans in a list, which Logs Insights and Loki can address only by position.

use std::fmt;

use serde::ser::{SerializeMap as _, Serializer as _};
use serde_json::{Map, Value};
use tracing::{Event, Subscriber};
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::format::{FormatEvent, FormatFields, JsonFields, Writer};
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::fmt::{FmtContext, FormattedFields};
use tracing_subscriber::registry::LookupSpan;

/// The source location fields that events from the `log` facade carry. They are dropped.
const LOG_FACADE_FIELDS: [&str; 3] = ["log.module_path", "log.file", "log.line"];

/// Writes one object per line: `timestamp`, `level`, `message`, the other fields sorted by name, and `target`.
///
/// No name occurs twice. If an event and a span have the same field, the event's value is kept.
#[derive(Debug, Clone)]
pub(super) struct JsonLines {
    node: u64,
}

impl JsonLines {
    /// Creates a formatter that adds `node` to every line, including lines outside any span.
    pub(super) const fn of_node(node: u64) -> Self {
        Self { node }
    }
}

/// Converts the fields to a JSON object.
fn object(fields: impl RecordFields) -> Result<Map<String, Value>, fmt::Error> {
    let mut text = String::new();
    JsonFields::new().format_fields(Writer::new(&mut text), fields)?;
    parsed(&text)
}

fn parsed(text: &str) -> Result<Map<String, Value>, fmt::Error> {
    // A span without fields is formatted as an empty string.
    if text.is_empty() { Ok(Map::new()) } else { serde_json::from_str(text).map_err(|_| fmt::Error) }
}

impl<S> FormatEvent<S, JsonFields> for JsonLines
where
    S: Subscriber + for<'a> LookupSpan<'a>,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, JsonFields>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut timestamp = String::new();
        SystemTime.format_time(&mut Writer::new(&mut timestamp))?;
        let mut fields = object(event)?;
        let target = fields.remove("log.target");
        for name in LOG_FACADE_FIELDS {
            fields.remove(name);
        }
        for span in context.event_scope().into_iter().flatten() {
            let extensions = span.extensions();
            let Some(recorded) = extensions.get::<FormattedFields<JsonFields>>() else { continue };
            for (name, value) in parsed(recorded)? {
                fields.entry(name).or_insert(value);
            }
        }
        fields.entry("node").or_insert(self.node.into());
        let message = fields.remove("message");

        let mut line = Vec::new();
        let mut serializer = serde_json::Serializer::new(&mut line);
        let mut write = || {
            let mut map = serializer.serialize_map(None)?;
            map.serialize_entry("timestamp", &timestamp)?;
            map.serialize_entry("level", event.metadata().level().as_str())?;
            if let Some(message) = &message {
                map.serialize_entry("message", message)?;
            }
            let reserved = ["timestamp", "level", "target"];
            for (name, value) in fields.iter().filter(|(name, _)| !reserved.contains(&name.as_str())) {
                map.serialize_entry(name, value)?;
            }
            match &target {
                Some(target) => map.serialize_entry("target", target)?,
                None => map.serialize_entry(
                    "target",
                    &crate::moved_targets::public_target(event.metadata().target()),
                )?,
            }
            map.end()
        };
        write().map_err(|_: serde_json::Error| fmt::Error)?;
        writeln!(writer, "{}", String::from_utf8(line).map_err(|_| fmt::Error)?)
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::Arc;

    use parking_lot::Mutex;
    use tracing_subscriber::fmt::MakeWriter;
    use tracing_subscriber::layer::SubscriberExt as _;

    use super::*;

    #[derive(Debug, Clone, Default)]
    struct CapturedOutput(Arc<Mutex<Vec<u8>>>);

    impl io::Write for CapturedOutput {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    impl<'a> MakeWriter<'a> for CapturedOutput {
        type Writer = Self;

        fn make_writer(&'a self) -> Self {
            self.clone()
        }
    }

    /// The lines that are logged while `run` executes.
    fn lines(run: impl FnOnce()) -> Vec<String> {
        let captured = CapturedOutput::default();
        let layer = tracing_subscriber::fmt::layer()
            .json()
            .event_format(JsonLines::of_node(7))
            .with_writer(captured.clone());
        tracing::subscriber::with_default(tracing_subscriber::registry().with(layer), run);
        let text = String::from_utf8(captured.0.lock().clone()).unwrap();
        text.lines().map(str::to_owned).collect()
    }

    #[test]
    fn span_fields_are_flattened_and_the_innermost_wins() {
        let lines = lines(|| {
            let _outer = tracing::info_span!("node", node = 1, tenant = "outer").entered();
            let inner = tracing::info_span!(
                "request",
                request_id = "r-1",
                tenant = "t",
                stream = tracing::field::Empty
            )
            .entered();
            inner.record("stream", "of \"quotes\"");
            tracing::warn!(code = "unavailable", status = 503, request_id = "own", "a request failed");
        });
        let [line] = lines.as_slice() else { unreachable!("one line was logged: {lines:?}") };
        assert!(line.starts_with("{\"timestamp\":\"20"), "{line}");
        assert!(line.contains("\",\"level\":\"WARN\",\"message\":\"a request failed\","), "{line}");
        let value: Map<String, Value> = serde_json::from_str(line).unwrap();
        assert_eq!(value["tenant"], "t");
        assert_eq!(value["stream"], "of \"quotes\"");
        assert_eq!(value["request_id"], "own");
        assert_eq!(value["node"], 1);
        assert_eq!(value["status"], 503);
        assert_eq!(value["target"], module_path!());
        for name in value.keys() {
            assert_eq!(line.matches(&format!("\"{name}\":")).count(), 1, "{name} is there twice: {line}");
        }
    }

    #[test]
    fn line_always_has_the_node_and_its_real_level() {
        let lines = lines(|| tracing::info!(level = "none", timestamp = 0, "a\nline"));
        let [line] = lines.as_slice() else { unreachable!("one line was logged: {lines:?}") };
        let value: Value = serde_json::from_str(line).unwrap();
        assert_eq!(
            (&value["node"], &value["level"], &value["message"]),
            (&7.into(), &"INFO".into(), &"a\nline".into())
        );
        assert_eq!(line.matches("\"level\":").count(), 1, "{line}");
    }
}
