//! Paths and items of release 0.2.0 that only remain for programs written against it.

use std::sync::Arc;

use duramen_config::CertificateOwner;
pub use duramen_config::tls;
pub use duramen_replication::{index, peers, shard, time};

use crate::Node;
pub use crate::archiving as archive;

impl CertificateOwner for Node {
    fn watch_certificate(&self, certificate: Arc<tls::Certificate>) {
        Self::watch_certificate(self, certificate);
    }
}
