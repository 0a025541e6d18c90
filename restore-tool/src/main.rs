//! The `duramen-restore` binary: argument parsing and output on top of the library.

mod cli;

use std::process::ExitCode;

fn main() -> ExitCode {
    cli::run()
}
