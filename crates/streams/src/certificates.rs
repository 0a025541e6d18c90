//! Reloads certificates when their files change, and reports their expiry.

use std::sync::Arc;
use std::time::Duration;

use duramen_config::tls::Certificate;
use duramen_shards::local::LocalNode;
use tokio::sync::watch;

/// How often the files are read.
const RELOAD_INTERVAL: Duration = Duration::from_secs(10);

/// Reads the files regularly and at each change of `reloads`, until the node shuts down.
pub async fn watch(certificate: Arc<Certificate>, local: Arc<LocalNode>, mut reloads: watch::Receiver<()>) {
    let mut logged = None;
    let mut logged_warnings = Vec::new();
    let mut failures = 0;
    while !local.closing.is_cancelled() {
        let renewing = Arc::clone(&certificate);
        let error = local.blocking.run(move || renewing.renew().err()).await.ok().flatten();
        if let Some(reason) = error.as_ref()
            && error != logged
        {
            tracing::error!(reason, "failed to reload the TLS certificate; keeping the old certificate");
        }
        failures += u32::from(error.is_some());
        logged = error;
        let warnings = certificate.warnings();
        for reason in warnings.iter().filter(|warning| !logged_warnings.contains(*warning)) {
            tracing::warn!(reason, "there is a problem with the TLS certificate in use");
        }
        logged_warnings = warnings;
        for port in certificate.ports() {
            local.metrics.access().certificate(port, certificate.seconds_left(), failures);
        }
        let _ = tokio::time::timeout(RELOAD_INTERVAL, reloads.changed()).await;
    }
}
