//! The build that a node reports in its status and metrics.
//!
//! The binary supplies it at run time, so that a new commit alone is no reason to recompile this library.

use std::sync::OnceLock;

static CURRENT: OnceLock<Build> = OnceLock::new();

/// The version and commit of the running binary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Build {
    /// The version as `--version` prints it, with the commit.
    pub version: &'static str,
    pub commit: &'static str,
}

impl Build {
    /// Sets the build for all nodes of this process. Call it before starting one. Only the first call has an effect.
    pub fn register(version: &'static str, commit: &'static str) {
        CURRENT.get_or_init(|| Self { version, commit });
    }

    /// The registered build. In a program that embeds a node and registers none, it is this library's version.
    pub fn current() -> Self {
        CURRENT.get().copied().unwrap_or(Self { version: super::VERSION, commit: super::COMMIT })
    }
}
