//! Buffers records column by column, because Parquet stores the columns of a row group one after another.

use std::io::Write;

use duramen_state::Stream;
use duramen_types::HybridTime;
use duramen_types::batch::RecordRef;
use parquet::column::writer::ColumnWriterImpl;
use parquet::data_type::{ByteArray, ByteArrayType, Int32Type, Int64Type};
use parquet::errors::Result;
use parquet::file::writer::{SerializedColumnWriter, SerializedRowGroupWriter};
use parquet::schema::parser::parse_message_type;
use parquet::schema::types::Type;

use super::{ROW_GROUP_BYTES, readable_timestamp};

/// Roughly how much memory the values of one call to a column writer take.
const WRITE_BYTES: usize = 256 << 10;
/// The size from which a column reserves space for a whole row group.
const LARGE_COLUMN_BYTES: usize = 1 << 20;

#[derive(Default)]
pub(super) struct RowGroup {
    /// `tenant` and `stream`.
    names: [BinaryColumn; 2],
    offsets: Vec<i64>,
    /// The timestamps that are not null.
    timestamps: Vec<i64>,
    /// For each row, 1 if it has a timestamp, and otherwise 0.
    timestamp_levels: Vec<i16>,
    times: Vec<i64>,
    /// `key`, `value`, and the names and values of `headers`.
    contents: [BinaryColumn; 4],
    topics: BinaryColumn,
    partitions: Vec<i32>,
}

impl RowGroup {
    /// The columns, in the order of the fields. With `text`, keys and values are strings.
    pub(super) fn schema(text: bool) -> Type {
        let annotation = if text { "(STRING)" } else { "" };
        let schema = format!(
            "message record {{
                required binary tenant (STRING);
                required binary stream (STRING);
                required int64 offset;
                optional int64 timestamp (TIMESTAMP(MILLIS, true));
                required int64 time (TIMESTAMP(MICROS, true));
                optional binary key {annotation};
                optional binary value {annotation};
                required group headers (LIST) {{
                    repeated group list {{
                        required group element {{
                            required binary name (STRING);
                            optional binary value;
                        }}
                    }}
                }}
                required binary topic (STRING);
                required int32 partition;
            }}"
        );
        parse_message_type(&schema).expect("both variants of the schema are valid")
    }

    pub(super) fn push(&mut self, stream: &Stream, time: HybridTime, record: &RecordRef<'_>) {
        for (column, name) in self.names.iter_mut().zip([stream.tenant.as_str(), stream.name.as_str()]) {
            column.push(Some(name.as_bytes()), 0, 0);
        }
        let partition = stream.name.as_partition();
        let (topic, index) = partition.as_ref().map_or((&stream.name, 0), |(topic, index)| (topic, *index));
        self.topics.push(Some(topic.as_str().as_bytes()), 0, 0);
        self.partitions.push(index.cast_signed());
        let timestamp = readable_timestamp(record);
        self.offsets.push(record.offset.get().cast_signed());
        self.timestamps.extend(timestamp);
        self.timestamp_levels.push(timestamp.is_some().into());
        self.times.push(time.as_micros().cast_signed());
        let [keys, values, header_names, header_values] = &mut self.contents;
        keys.push(record.key, record.key.is_some().into(), 0);
        values.push(record.value, record.value.is_some().into(), 0);
        if record.headers().count_left() == 0 {
            header_names.push(None, 0, 0);
            header_values.push(None, 0, 0);
        }
        for (at, (name, value)) in record.headers().enumerate() {
            let repetition = u8::from(at > 0);
            header_names.push(Some(name.as_bytes()), 1, repetition);
            header_values.push(value, 1 + u8::from(value.is_some()), repetition);
        }
    }

    /// The size of the buffered data. Nulls count too, so that this bounds the memory for any records.
    pub(super) fn bytes(&self) -> usize {
        let binary = self.names.iter().chain(&self.contents).chain([&self.topics]).map(BinaryColumn::bytes);
        binary.sum::<usize>()
            + self.offsets.len() * (3 * size_of::<i64>() + size_of::<i32>() + size_of::<i16>())
    }

    pub(super) fn write(self, mut writer: SerializedRowGroupWriter<'_, impl Write + Send>) -> Result<()> {
        let mut write_column = |write: &dyn Fn(&mut SerializedColumnWriter<'_>) -> Result<()>| {
            let mut column = writer.next_column()?.expect("the schema has a column for each buffer");
            write(&mut column)?;
            column.close()
        };
        for column in self.names {
            write_column(&|out| column.write(out.typed()))?;
        }
        let levels = Some(self.timestamp_levels.as_slice());
        for (column, levels) in [(self.offsets, None), (self.timestamps, levels), (self.times, None)] {
            write_column(&|out| out.typed::<Int64Type>().write_batch(&column, levels, None).map(drop))?;
        }
        for column in self.contents.into_iter().chain([self.topics]) {
            write_column(&|out| column.write(out.typed()))?;
        }
        write_column(&|out| out.typed::<Int32Type>().write_batch(&self.partitions, None, None).map(drop))?;
        writer.close().map(drop)
    }
}

#[derive(Default)]
struct BinaryColumn {
    /// The concatenated values.
    data: Vec<u8>,
    cells: Vec<Cell>,
}

/// A value, a null or an empty list, with its Parquet levels.
struct Cell {
    length: u32,
    /// How many optional or repeated fields on the column's path are present. The cell has a value if all of them are.
    definition: u8,
    /// 0 at the start of a row, and 1 for the further items of its list.
    repetition: u8,
}

impl BinaryColumn {
    fn push(&mut self, value: Option<&[u8]>, definition: u8, repetition: u8) {
        let value = value.unwrap_or_default();
        let length = u32::try_from(value.len()).expect("lengths in a batch have 32 bits");
        if self.data.len() >= LARGE_COLUMN_BYTES {
            // Growing step by step would fragment the heap, whereas reserved pages take no memory until they are written.
            self.data.reserve_exact(ROW_GROUP_BYTES.saturating_sub(self.data.len()));
        }
        self.data.extend_from_slice(value);
        self.cells.push(Cell { length, definition, repetition });
    }

    fn bytes(&self) -> usize {
        self.data.len() + size_of_val(self.cells.as_slice())
    }

    fn write(&self, writer: &mut ColumnWriterImpl<'_, ByteArrayType>) -> Result<()> {
        let defined = writer.get_descriptor().max_def_level();
        let mut data = self.data.as_slice();
        // Each call must begin with a new row.
        let mut rows = self.cells.chunk_by(|_, next| next.repetition > 0).peekable();
        while rows.peek().is_some() {
            let mut values = Vec::new();
            let mut definitions = Vec::new();
            let mut repetitions = Vec::new();
            let mut bytes = 0;
            while let Some(row) = rows.next_if(|_| bytes < WRITE_BYTES) {
                for cell in row {
                    let value;
                    (value, data) = data.split_at(cell.length as usize);
                    if i16::from(cell.definition) == defined {
                        // A copy, because the statistics would keep a shared buffer in memory until the end of the file.
                        values.push(ByteArray::from(value));
                    }
                    definitions.push(i16::from(cell.definition));
                    repetitions.push(i16::from(cell.repetition));
                    bytes += value.len() + size_of::<ByteArray>();
                }
            }
            writer.write_batch(&values, Some(&definitions), Some(&repetitions))?;
        }
        Ok(())
    }
}
