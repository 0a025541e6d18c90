//! Adds up the maximum memory that the settings permit.

use std::fmt::Write as _;

use super::Config;

/// The most bytes of records that one read holds in memory, unless its batches are larger.
const MAX_BYTES_PER_READ: u64 = 4 << 20;
const MIB: u64 = 1 << 20;

/// Renders the total and its parts as TOML comments.
pub(super) fn memory(config: &Config) -> String {
    let readers = u64::try_from(config.listen.readers).unwrap_or(u64::MAX).saturating_mul(MAX_BYTES_PER_READ);
    let uploads = u64::try_from(config.archive.uploads).unwrap_or(u64::MAX);
    let mut parts = vec![
        (config.wal.cache.as_u64(), "wal.cache"),
        (config.log.byte_budget.as_u64().saturating_mul(2), "2 x log.byte_budget"),
        (readers, "listen.readers x 4 MiB, for WAL reads"),
    ];
    if config.archive.url.is_some() {
        parts.extend([
            (config.archive.cache.as_u64(), "archive.cache"),
            (
                config.archive.segment_size.as_u64().saturating_mul(uploads),
                "archive.uploads x archive.segment_size",
            ),
            (readers, "listen.readers x 4 MiB, for archive reads"),
        ]);
        if config.listen.kafka.is_some() {
            parts.push((config.archive.read_ahead.as_u64(), "archive.read_ahead"));
        }
    }
    let sum = parts.iter().fold(0_u64, |sum, (bytes, _)| sum.saturating_add(*bytes));
    let mut text = format!("# Maximum memory use with these settings: {} MiB\n", sum.div_ceil(MIB));
    for (bytes, what) in parts {
        writeln!(text, "# {:>8} MiB  {what}", bytes.div_ceil(MIB)).expect("writing to a String can't fail");
    }
    text.push_str("# Add 30 MiB for the process itself, and 1 KiB per stream.\n");
    text
}
