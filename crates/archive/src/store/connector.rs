//! The HTTP client for object stores. The one in `object_store` can't be given a certificate verifier.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use object_store::client::{HttpClient, HttpConnector};
use object_store::{ClientConfigKey, ClientOptions};
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use rustls::ClientConfig;
use url::Url;

use super::environment::variable;

/// Builds clients that apply `allow_http` and the connect timeout of their [`ClientOptions`]. They have no request timeout, because
/// [`super::Store`] sets each deadline according to the size of the request.
#[derive(Debug)]
pub(super) struct Connector {
    tls: ClientConfig,
    bypasses_proxy: bool,
}

impl Connector {
    pub(super) fn new(tls: ClientConfig, endpoint: Option<&Url>) -> Self {
        let no_proxy = variable("NO_PROXY").or_else(|| variable("no_proxy")).unwrap_or_default();
        Self { tls, bypasses_proxy: endpoint.is_some_and(|endpoint| excludes(&no_proxy, endpoint)) }
    }
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let mut builder = reqwest::Client::builder()
            .user_agent(concat!("duramen/", env!("CARGO_PKG_VERSION")))
            .tls_backend_preconfigured(self.tls.clone())
            .https_only(options.get_config_value(&ClientConfigKey::AllowHttp).as_deref() != Some("true"))
            .dns_resolver(Arc::new(RoundRobinResolver::default()))
            // Parallel transfers are faster on separate connections.
            .http1_only()
            // Transparent decompression would hide an object's size.
            .no_gzip()
            .no_brotli()
            .no_zstd()
            .no_deflate();
        let connect_timeout = options.get_config_value(&ClientConfigKey::ConnectTimeout);
        if let Some(timeout) = connect_timeout.and_then(|text| humantime::parse_duration(&text).ok()) {
            builder = builder.connect_timeout(timeout);
        }
        if self.bypasses_proxy {
            builder = builder.no_proxy();
        }
        let failed = |error| object_store::Error::Generic { store: "HTTP client", source: Box::new(error) };
        builder.build().map(HttpClient::new).map_err(failed)
    }
}

/// Matches the `NO_PROXY` entries that reqwest misses: `*` for an IP address, and entries with a port.
fn excludes(no_proxy: &str, endpoint: &Url) -> bool {
    let host = endpoint.host_str().unwrap_or_default();
    let port = endpoint.port_or_known_default().unwrap_or_default();
    let address = format!(".{host}:{port}");
    let matches = |entry: &str| address.ends_with(&format!(".{}", entry.trim_start_matches(['*', '.'])));
    no_proxy.to_ascii_lowercase().split(',').map(str::trim).any(|entry| entry == "*" || matches(entry))
}

/// Spreads connections over all addresses of a host, because each S3 server has limited bandwidth.
#[derive(Debug, Default)]
struct RoundRobinResolver(AtomicUsize);

impl Resolve for RoundRobinResolver {
    fn resolve(&self, name: Name) -> Resolving {
        let turn = self.0.fetch_add(1, Ordering::Relaxed);
        Box::pin(async move {
            let mut addresses: Vec<_> = tokio::net::lookup_host((name.as_str(), 0)).await?.collect();
            let first = turn.checked_rem(addresses.len()).unwrap_or_default();
            addresses.rotate_left(first);
            Ok(Box::new(addresses.into_iter()) as Addrs)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_proxy_matches_wildcards_and_ports() {
        for (no_proxy, endpoint, expected) in [
            ("*", "https://192.0.2.1:9000", true),
            ("a, 192.0.2.1:9000", "https://192.0.2.1:9000", true),
            ("[::1]:9000", "https://[::1]:9000", true),
            (".Example.com:443", "https://s3.example.com", true),
            ("192.0.2.1:9001", "https://192.0.2.1:9000", false),
            ("ample.com:443", "https://example.com", false),
            ("", "https://example.com", false),
        ] {
            assert_eq!(excludes(no_proxy, &endpoint.parse().unwrap()), expected, "{no_proxy} {endpoint}");
        }
    }
}
