//! The command lines: exit codes, help and error messages.

mod bad_input;
mod demo;
mod error_messages;
mod programs;
mod unresponsive_node;
