//! Reloads certificates when their files change, and reports their expiry.

use std::sync::Arc;
use std::time::Duration;

use duramen_config::tls::Certificate;
use tokio::sync::watch;

use super::{Node, WeakNode};

/// How often the files are read.
const RELOAD_INTERVAL: Duration = Duration::from_secs(10);

impl Node {
    /// Reads the certificate's files regularly and at each configuration reload, until the node stops.
    pub fn watch_certificate(&self, certificate: Arc<Certificate>) {
        tokio::spawn(reload(certificate, self.downgrade(), self.access().reloads.subscribe()));
    }
}

async fn reload(certificate: Arc<Certificate>, node: WeakNode, mut reloads: watch::Receiver<()>) {
    let (mut logged, mut failures) = (None, 0);
    while let Some(node) = node.running() {
        let renewing = Arc::clone(&certificate);
        let error = node.blocking().run(move || renewing.renew().err()).await.ok().flatten();
        if let Some(reason) = error.as_ref().filter(|_| error != logged) {
            tracing::error!(reason, "the old certificate stays in use");
        }
        failures += u32::from(error.is_some());
        logged = error;
        for port in certificate.ports() {
            node.metrics().access().certificate(port, certificate.seconds_left(), failures);
        }
        drop(node);
        let _ = tokio::time::timeout(RELOAD_INTERVAL, reloads.changed()).await;
    }
}
