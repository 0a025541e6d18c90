//! Authenticated access to a node. [`Node::enter`](crate::Node::enter) gives a request its [`Guard`].

pub use crate::access_control::{Caller, Entrance, Limit, LimitChange, NewToken, Presented};
pub use crate::guard::{Guard, Session};
