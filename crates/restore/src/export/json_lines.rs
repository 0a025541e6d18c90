//! Writes exported records as JSON lines.

use std::io::{self, Write};

use duramen_text::jsonl::{self, TopicLine};
use duramen_types::batch::RecordRef;
use duramen_types::{StreamName, TenantName};
use flate2::Compression;
use flate2::write::GzEncoder;

use super::ExportFormat;

pub(super) struct JsonLinesWriter<'a> {
    sink: Sink<'a>,
    /// Whether each line names its tenant and stream.
    with_names: bool,
    /// The members that precede each record of the current stream, without braces.
    prefix: String,
    lines: Vec<u8>,
}

enum Sink<'a> {
    Plain(&'a mut (dyn Write + Send)),
    Gzip(GzEncoder<&'a mut (dyn Write + Send)>),
}

impl<'a> JsonLinesWriter<'a> {
    pub(super) fn new(out: &'a mut (dyn Write + Send), format: ExportFormat, with_names: bool) -> Self {
        let sink = match format {
            ExportFormat::Jsonl => Sink::Plain(out),
            ExportFormat::JsonlGz => Sink::Gzip(GzEncoder::new(out, Compression::default())),
        };
        Self { sink, with_names, prefix: String::new(), lines: Vec::new() }
    }

    pub(super) fn write_topic(&mut self, line: TopicLine) -> io::Result<()> {
        let line = if self.with_names { line } else { TopicLine { tenant: None, stream: None, ..line } };
        serde_json::to_writer(&mut self.lines, &line)?;
        self.lines.push(b'\n');
        self.write_lines()
    }

    /// Sets the origin of the following records.
    pub(super) fn begin(&mut self, tenant: &TenantName, stream: &StreamName, partition: Option<u32>) {
        // Valid names need no escaping.
        let names = self.with_names.then(|| format!(r#""tenant":"{tenant}","stream":"{stream}""#));
        let partition = partition.map(|index| format!(r#""partition":{index}"#));
        self.prefix = names.into_iter().chain(partition).collect::<Vec<_>>().join(",");
    }

    /// Buffers a record until [`Self::write_lines`].
    pub(super) fn push(&mut self, record: &RecordRef<'_>) -> io::Result<()> {
        if self.prefix.is_empty() {
            return jsonl::write_ref(&mut self.lines, record);
        }
        self.lines.push(b'{');
        self.lines.extend_from_slice(self.prefix.as_bytes());
        let brace = self.lines.len();
        jsonl::write_ref(&mut self.lines, record)?;
        // The record's fields continue the object that the prefix began.
        self.lines[brace] = b',';
        Ok(())
    }

    pub(super) fn write_lines(&mut self) -> io::Result<()> {
        match &mut self.sink {
            Sink::Plain(out) => out.write_all(&self.lines)?,
            Sink::Gzip(out) => out.write_all(&self.lines)?,
        }
        self.lines.clear();
        Ok(())
    }

    pub(super) fn finish(self) -> io::Result<()> {
        match self.sink {
            Sink::Plain(out) => out.flush(),
            Sink::Gzip(out) => out.finish()?.flush(),
        }
    }
}
