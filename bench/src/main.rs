//! `duramen-bench`: a load generator for any node, which also measures the performance ceilings of the machine.

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: duramen::profile::Allocator = duramen::profile::Allocator;

fn main() -> ExitCode {
    // This binary also serves as the nodes that it starts, so a build always measures the code that it was built from.
    match std::env::args().nth(1).as_deref() {
        Some("serve") => duramen::cli::run(),
        _ => duramen_bench_workloads::run(duramen::cli::VERSION),
    }
}
