//! TLS setup for object stores and credential providers: rustls with ring.

use aws_config::ConfigLoader;
use aws_smithy_http_client::proxy::ProxyConfig;
use aws_smithy_http_client::tls::Provider;
use aws_smithy_http_client::tls::rustls_provider::CryptoMode;
use aws_smithy_http_client::{Builder, ConnectorBuilder};

/// Installs the process-wide crypto provider that object-store clients use, unless one is already installed.
pub(super) fn install_crypto_provider() {
    let _ = rustls::crypto::ring::default_provider().install_default();
}

/// Sets the HTTPS client for AWS services. It matches the SDK's default client, which would need a different TLS implementation.
pub(super) fn for_aws(loader: ConfigLoader) -> ConfigLoader {
    loader.http_client(Builder::new().build_with_connector_fn(|settings, components| {
        let mut connector = ConnectorBuilder::default().tls_provider(Provider::Rustls(CryptoMode::Ring));
        connector.set_connector_settings(settings.cloned());
        connector.set_sleep_impl(components.and_then(|components| components.sleep_impl()));
        connector.set_proxy_config(Some(ProxyConfig::from_env()));
        connector.build()
    }))
}
