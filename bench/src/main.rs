//! `duramen-bench`: a load generator for any node, beside the ceilings of the machine it runs on.

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: duramen::profile::Allocator = duramen::profile::Allocator;

fn main() -> ExitCode {
    // The nodes that it starts are this binary too, so that one build measures the code that it was built with.
    match std::env::args().nth(1).as_deref() {
        Some("serve") => duramen::cli::run(),
        _ => duramen_bench_workloads::run(duramen::cli::VERSION),
    }
}
