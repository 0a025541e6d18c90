//! Text that people write and read: times, records as JSON lines, file encodings, variable names and progress bars.

pub mod encoding;
#[doc(hidden)]
pub mod escape;
pub mod jsonl;
pub mod key_location;
#[cfg(feature = "progress")]
pub mod progress;
pub mod shell;
mod standard_error;
pub mod variables;
pub mod when;
