//! Tests of the manual: its commands, example programs and links.

mod documents;
mod links;
mod markdown;
mod runbook;
mod session;
mod start;
mod using;
