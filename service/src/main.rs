//! The `duramen` binary.

#[global_allocator]
static ALLOCATOR: duramen::profile::Allocator = duramen::profile::Allocator;

fn main() -> std::process::ExitCode {
    duramen::cli::run()
}
