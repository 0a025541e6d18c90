//! The `duramen-restore` binary: argument parsing and output on top of the library.

#[macro_use(eprint, eprintln)]
extern crate duramen_text;

mod cli;

use std::process::ExitCode;

fn main() -> ExitCode {
    cli::run()
}
