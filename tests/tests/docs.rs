//! The commands and programs that the manual shows.

mod documents;
mod runbook;
mod tour;
mod using;
