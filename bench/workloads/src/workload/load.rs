//! Producers that send as fast as they can.

use std::time::Duration;

use anyhow::Result;

use crate::node::Target;
use crate::produce::{self, Batches, Singles};
use crate::report::Measurement;

#[derive(Debug, Clone, Copy)]
pub(super) enum Load {
    Singles(Singles),
    Batches(Batches),
}

impl Load {
    pub(super) async fn run(self, target: &Target, name: &str, seconds: Duration) -> Result<Measurement> {
        match self {
            Self::Singles(how) => produce::one_at_a_time(target, name, Singles { seconds, ..how }).await,
            Self::Batches(how) => produce::batches(target, name, Batches { seconds, ..how }).await,
        }
    }
}
