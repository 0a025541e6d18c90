//! Client certificates in the Rust client and `duramenctl`. `tests/kafka/test_identities.py` has expiry, clusters and restores.

use duramen_tests::{Authority, Deadline, has_tools};

use super::identities::{Site, request};
use super::*;

#[tokio::test]
async fn required_certificate_exempts_only_probes_and_the_local_bootstrap_token() -> Result<()> {
    if !has_tools(&["openssl"]) {
        return Ok(());
    }
    let site = Site::start("required")?;
    let [secret, mapped, _] = site.identities("shop", "admin")?;
    let both = mapped.clone().with_token(secret.token().context("no token")?.clone());
    let wrong_token = mapped.clone().with_token(Secret::from_random([1; 32]));
    for (identity, expected) in
        [(secret, None), (wrong_token, None), (mapped, Some("shop-subject")), (both, Some("shop"))]
    {
        let response = request(&identity, "GET", &(site.node.admin_url() + "/whoami"), "").await?;
        assert_eq!(serde_json::from_str::<Value>(response.body())?["name"].as_str(), expected);
    }
    assert_eq!(
        request(&site.anonymous()?, "GET", &(site.node.admin_url() + "/ready"), "").await?.status(),
        200
    );
    Ok(())
}

#[test]
fn context_presents_its_certificate_and_a_foreign_one_is_explained() -> Result<()> {
    if !has_tools(&["openssl"]) {
        return Ok(());
    }
    let site = Site::start("optional")?;
    site.identities("shop", "read")?;
    let ctl = site.ctl("")?.variable("XDG_CONFIG_HOME", &site.directory.path().to_string_lossy());
    let addresses =
        format!("-e {} --admin {}", site.node.client_url(), site.node.admin_url()).replace("http", "https");
    let foreign = Authority::new()?;
    for (name, pair) in [
        ("own", site.issue("shop")?),
        ("foreign", foreign.sign("URI:spiffe://example.org/shop", "clientAuth")?),
    ] {
        ctl.clone()
            .line(&format!(
                "context add {name} {addresses} --cert {} --cert-key {}",
                pair.certificate, pair.key
            ))
            .succeed()?;
    }
    ensure!(ctl.clone().line("token whoami --context own").succeed()?.contains("shop-uri"));
    ctl.clone().line("stream list --context own").succeed()?;
    // Exit code 1 says that nothing has changed.
    for command in ["token whoami", "snapshot", "stream list", "stream create s", "read s"] {
        let retries = Deadline::after_secs(20);
        ctl.clone().line(command).line("--context foreign").fail(1, &["client certificate"])?;
        ensure!(!retries.has_passed(), "{command} has retried");
    }
    Ok(())
}
