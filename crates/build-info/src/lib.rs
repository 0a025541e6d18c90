//! The version, commit and optimisation level of this build.
//!
//! In a release build, every commit recompiles this crate and all that depends on it. So only the packages of the binaries
//! depend on it, and they pass the values to the libraries that need them.

/// What `--version` prints after the binary's name: `0.3.0 (2d78640ba7e6)`, or `0.3.0 (2d78640ba7e6-debug, unoptimised)`.
pub const VERSION: &str = env!("DURAMEN_BUILD_VERSION");

/// The commit of the source, or "unknown" if it was built outside a checkout. A debug build adds `-debug`.
pub const COMMIT: &str = env!("DURAMEN_BUILD_COMMIT");

/// Whether the workspace's crates were compiled with optimisation.
pub const IS_OPTIMISED: bool = cfg!(optimised);
