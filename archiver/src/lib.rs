//! Re-exports [`duramen_tiering`] for programs that were written against this crate.

pub use duramen_tiering::*;
