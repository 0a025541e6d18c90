//! Authenticated access to a node. [`Node::enter`](crate::Node::enter) gives a request its [`Guard`].

pub use crate::guard::{Guard, Session};
pub use duramen_streams::access_control::{Caller, Entrance, Limit, LimitChange, NewToken, Presented};
