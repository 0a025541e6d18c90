//! The append activity that a timeline shows.

use serde::Serialize;
use utoipa::ToSchema;

/// The number of records that were appended in each of a series of intervals.
#[derive(Debug, Clone, Default, Serialize, ToSchema)]
#[non_exhaustive]
pub struct Activity {
    /// The start of the first interval, in microseconds since 1970. If it is later than requested, ask again with it as `before`.
    pub since: u64,
    /// The oldest interval is first.
    pub records: Vec<u64>,
    /// Whether the archive's index was used. It may assign records to a nearby interval.
    pub estimated: bool,
    /// If it is set, the counts up to this time may lack deleted and replaced streams, and include the records that restores have copied.
    pub complete_since: Option<u64>,
}
