//! Items of release 0.2.0 that only remain for programs written against it.

use std::ops::Deref;
use std::sync::Arc;

use crate::tls::Certificate;

/// Stands for `Node` in [`Certificate::watch`], because this crate can't depend on the node.
#[doc(hidden)]
pub trait CertificateOwner {
    fn watch_certificate(&self, certificate: Arc<Certificate>);
}

/// Callers of 0.2.0 could pass anything that coerces to `&Node`.
impl<P: Deref<Target: CertificateOwner>> CertificateOwner for P {
    fn watch_certificate(&self, certificate: Arc<Certificate>) {
        (**self).watch_certificate(certificate);
    }
}

impl Certificate {
    /// The same as `Node::watch_certificate`.
    #[doc(hidden)]
    pub fn watch(self: Arc<Self>, node: &impl CertificateOwner) {
        node.watch_certificate(self);
    }
}
