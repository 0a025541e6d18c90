//! A node as a process, and the test support that runs it.

mod node;
mod peer_check;
mod service_manager;
mod test_support;
mod variables;
