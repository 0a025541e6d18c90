//! Dependencies, layers, packages and deployment files.

mod dependencies;
mod deploy;
mod layers;
mod terraform;
