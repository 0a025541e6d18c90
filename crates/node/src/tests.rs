//! Tests of the lower crates' components that need a whole node.

mod append;
mod archiving;
mod golden_requests;
