//! Tests of the commands and example programs in the manual.

mod documents;
mod runbook;
mod tour;
mod using;
