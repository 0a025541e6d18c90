//! The restore library, at the paths under which it was released.

pub use duramen_restore_core::*;
