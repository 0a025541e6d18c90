//! Writes exported records as a Parquet file.

mod row_group;

use std::io::{self, Write};
use std::sync::Arc;

use duramen_state::Stream;
use duramen_text::jsonl::TopicLine;
use duramen_types::batch::RecordRef;
use duramen_types::{HybridTime, counted};
use parquet::basic::{Compression, ZstdLevel};
use parquet::errors::ParquetError;
use parquet::file::metadata::KeyValue;
use parquet::file::properties::{EnabledStatistics, WriterProperties};
use parquet::file::writer::SerializedFileWriter;

use crate::Plan;
use row_group::RowGroup;

/// The uncompressed size at which a row group is closed.
const ROW_GROUP_BYTES: usize = 64 << 20;
/// About 290,000 years. Readers such as DuckDB convert timestamps to microseconds in 64 bits, and fail the whole query on an overflow.
const MAX_TIMESTAMP_MILLIS: u64 = 9_200_000_000_000_000;

pub(super) struct ParquetWriter<'a> {
    file: SerializedFileWriter<&'a mut (dyn Write + Send)>,
    rows: RowGroup,
    topics: Vec<TopicLine>,
    /// Whether keys and values are strings.
    text: bool,
    null_timestamps: Option<NullTimestamps>,
}

/// The records whose timestamps were out of range.
struct NullTimestamps {
    count: u64,
    first: String,
}

impl<'a> ParquetWriter<'a> {
    pub(super) fn new(out: &'a mut (dyn Write + Send), plan: &Plan, text: bool) -> io::Result<Self> {
        let file =
            SerializedFileWriter::new(out, Arc::new(RowGroup::schema(text)), Arc::new(properties(plan)));
        Ok(Self {
            file: file.map_err(io_error)?,
            rows: RowGroup::default(),
            topics: Vec::new(),
            text,
            null_timestamps: None,
        })
    }

    pub(super) fn push(
        &mut self,
        stream: &Stream,
        time: HybridTime,
        record: &RecordRef<'_>,
    ) -> io::Result<()> {
        if self.text {
            check_text(stream, record)?;
        }
        if readable_timestamp(record).is_none() {
            let first = || format!("offset {} of stream {}/{}", record.offset, stream.tenant, stream.name);
            self.null_timestamps.get_or_insert_with(|| NullTimestamps { count: 0, first: first() }).count +=
                1;
        }
        self.rows.push(stream, time, record);
        if self.rows.bytes() >= ROW_GROUP_BYTES {
            self.write_row_group()?;
        }
        Ok(())
    }

    /// Adds a topic to the metadata in the footer.
    pub(super) fn push_topic(&mut self, line: TopicLine) {
        self.topics.push(line);
    }

    /// Writes the remaining rows and the footer, and flushes the output.
    pub(super) fn finish(mut self) -> io::Result<()> {
        if self.rows.bytes() > 0 {
            self.write_row_group()?;
        }
        if !self.topics.is_empty() {
            let topics = serde_json::to_string(&self.topics)?;
            self.file.append_key_value_metadata(KeyValue::new("duramen.topics".to_owned(), topics));
        }
        if let Some(NullTimestamps { count, first }) = self.null_timestamps {
            tracing::warn!(
                "wrote NULL for the out-of-range timestamp of {}, starting at {first}; the producer may have used \
                 nanoseconds. An export as JSON lines has the exact values",
                counted(count, "record")
            );
            self.file.append_key_value_metadata(KeyValue::new(
                "duramen.null_timestamps".to_owned(),
                count.to_string(),
            ));
        }
        self.file.close().map(drop).map_err(io_error)
    }

    fn write_row_group(&mut self) -> io::Result<()> {
        let rows = std::mem::take(&mut self.rows);
        self.file.next_row_group().and_then(|writer| rows.write(writer)).map_err(io_error)
    }
}

fn readable_timestamp(record: &RecordRef<'_>) -> Option<i64> {
    (record.timestamp.unsigned_abs() <= MAX_TIMESTAMP_MILLIS).then_some(record.timestamp)
}

fn properties(plan: &Plan) -> WriterProperties {
    let metadata = [
        ("duramen.archive", plan.archive.to_string()),
        ("duramen.branch", plan.branch.to_string()),
        ("duramen.time", plan.at.clone()),
    ];
    let mut properties = WriterProperties::builder()
        .set_key_value_metadata(Some(
            metadata.map(|(key, value)| KeyValue::new(key.to_owned(), value)).into(),
        ))
        .set_compression(Compression::ZSTD(ZstdLevel::default()))
        // Statistics and indexes stay in memory until the footer is written, so there are none for pages or for unbounded values.
        .set_statistics_enabled(EnabledStatistics::None)
        .set_offset_index_disabled(true);
    for column in ["tenant", "stream", "offset", "timestamp", "time"] {
        properties = properties.set_column_statistics_enabled(column.into(), EnabledStatistics::Chunk);
    }
    for column in ["offset", "timestamp", "time", "value"] {
        properties = properties.set_column_dictionary_enabled(column.into(), false);
    }
    properties.build()
}

fn check_text(stream: &Stream, record: &RecordRef<'_>) -> io::Result<()> {
    for (field, bytes) in [("key", record.key), ("value", record.value)] {
        if bytes.is_some_and(|bytes| str::from_utf8(bytes).is_err()) {
            let message = format!(
                "the {field} at offset {} of stream {}/{} is not valid UTF-8; export without --text",
                record.offset, stream.tenant, stream.name
            );
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }
    }
    Ok(())
}

/// Unwraps an error of the output, so that callers can recognise a closed pipe or a full disk.
fn io_error(error: ParquetError) -> io::Error {
    match error {
        ParquetError::External(cause) => cause.downcast().map_or_else(io::Error::other, |cause| *cause),
        other => io::Error::other(other),
    }
}
