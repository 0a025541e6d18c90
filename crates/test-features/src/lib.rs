//! This crate has no code. As a default member of the workspace, it makes `cargo run` enable the features that tests add to widely used
//! dependencies. Otherwise `cargo test --workspace` would compile those again, with everything that depends on them.
