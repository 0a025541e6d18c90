//! Text that people write and read: times, records as JSON lines, and file encodings.

pub mod encoding;
pub mod jsonl;
pub mod when;
