//! Writes exported records as JSON lines.

use std::io::{self, Write};

use duramen_state::Stream;
use duramen_text::jsonl;
use duramen_types::batch::RecordRef;
use flate2::Compression;
use flate2::write::GzEncoder;

use super::ExportFormat;

pub(super) struct JsonLinesWriter<'a> {
    sink: Sink<'a>,
    /// Whether each line names its tenant and stream.
    with_names: bool,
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
        Self { sink, with_names, lines: Vec::new() }
    }

    /// Buffers a record until [`Self::write_lines`].
    pub(super) fn push(&mut self, stream: &Stream, record: &RecordRef<'_>) -> io::Result<()> {
        if !self.with_names {
            return jsonl::write_ref(&mut self.lines, record);
        }
        self.lines.extend_from_slice(br#"{"tenant":"#);
        serde_json::to_writer(&mut self.lines, stream.tenant.as_str())?;
        self.lines.extend_from_slice(br#","stream":"#);
        serde_json::to_writer(&mut self.lines, stream.name.as_str())?;
        let brace = self.lines.len();
        jsonl::write_ref(&mut self.lines, record)?;
        // The record's fields continue the object that the names began.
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
