//! The arguments of `search`.

use bytes::Bytes;
use clap::Args;
use duramen_types::{HybridTime, StreamName};

use super::{ReadFormat, point_in_time};

#[derive(Debug, Args)]
pub struct SearchArgs {
    /// Name of the topic or stream.
    #[arg(value_parser = StreamName::parse)]
    pub topic: StreamName,
    /// Exact key, as text.
    #[arg(long, allow_hyphen_values = true)]
    pub key: Option<String>,
    /// Exact key, as hexadecimal bytes.
    #[arg(long, value_name = "HEX", value_parser = hexadecimal, conflicts_with = "key")]
    pub key_hex: Option<Bytes>,
    /// Header that the record must have. Without a value, any value matches.
    #[arg(long, value_name = "NAME[=VALUE]")]
    pub header: Option<String>,
    /// Substring of the value.
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    pub contains: Option<String>,
    /// Regular expression that must match somewhere in the value. Start it with (?i) to ignore case.
    #[arg(long, value_name = "PATTERN", allow_hyphen_values = true)]
    pub regex: Option<String>,
    /// Decode integer keys, and Avro, Protobuf and JSON with the Schema Registry prefix. The conditions then apply to the decoded text.
    #[arg(long)]
    pub decode: bool,
    /// Find values that lack the Schema Registry prefix, name an unknown schema, or can't be decoded with theirs. It implies --decode.
    #[arg(long)]
    pub undecodable: bool,
    /// Only the records that compaction has kept, and the newer ones, as a Kafka consumer gets them.
    #[arg(long)]
    pub compacted: bool,
    /// Earliest log time: RFC 3339, a relative time such as -15m, or microseconds since 1970.
    #[arg(long, value_name = "TIME", value_parser = point_in_time, allow_hyphen_values = true)]
    pub since: Option<HybridTime>,
    /// Log time at which the search ends.
    #[arg(long, value_name = "TIME", value_parser = point_in_time, allow_hyphen_values = true)]
    pub before: Option<HybridTime>,
    /// Point in time at which to search the topic, even if it was trimmed, deleted or restored since.
    #[arg(long, value_name = "TIME", value_parser = point_in_time, allow_hyphen_values = true)]
    pub as_of: Option<HybridTime>,
    /// Maximum number of records to print.
    #[arg(short = 'n', long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub limit: Option<u64>,
    /// Token from a search that has stopped early. Repeat that search's conditions. Its times still apply.
    #[arg(long = "continue", value_name = "TOKEN")]
    pub token: Option<String>,
    /// Output format. The table and JSON also have each record's log time and partition [default: table].
    #[arg(long, value_enum)]
    pub format: Option<ReadFormat>,
}

fn hexadecimal(text: &str) -> Result<Bytes, &'static str> {
    let digits = Vec::from_iter(text.trim_start_matches("0x").chars().filter(|digit| *digit != ' '));
    let byte = |pair: &[char]| u8::try_from(pair[0].to_digit(16)? << 4 | pair.get(1)?.to_digit(16)?).ok();
    digits
        .chunks(2)
        .map(byte)
        .collect::<Option<_>>()
        .ok_or("use pairs of hexadecimal digits, such as 0000002a")
}
