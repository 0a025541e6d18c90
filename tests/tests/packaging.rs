//! Dependencies, layers, packages and deployment files.

mod dependencies;
mod deploy;
mod layers;
mod planted_bugs;
mod terraform;
