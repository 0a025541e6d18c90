//! The command lines: exit codes, help and error messages.

mod bad_input;
mod contexts;
mod conventions;
mod demo;
mod error_messages;
mod programs;
mod reference;
mod restore_conventions;
mod unresponsive_node;
