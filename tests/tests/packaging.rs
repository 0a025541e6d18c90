//! Dependencies, packages and deployment files.

mod dependencies;
mod deploy;
mod terraform;
