//! The simulations that follow a script, and so can use the standard test harness.

mod corrupt_archive;
mod costs;
mod salvage;
mod stream_restores;
