//! Binaries of an earlier release beside the current ones.
