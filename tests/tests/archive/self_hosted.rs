//! Object stores as companies run them: with a private CA, behind a proxy, versioned, or an older release.

#![expect(clippy::disallowed_methods, reason = "a test's own files")]

use std::process::Command;
use std::sync::Arc;

use anyhow::Result;
use duramen_tests::{Authority, Bucket, NodeSettings, Pair, Proxy, S3Server, Tool, free_addresses, run};
use serde_json::Value;

fn check(url: &str, bucket: &Bucket) -> Result<Tool> {
    Ok(Tool::restore(url)?.bucket(bucket).line("check --attempts 1"))
}

/// Terminates TLS in front of the bucket's server, and returns the archive URL for that address.
fn with_tls(bucket: &Bucket, Pair { certificate, key }: &Pair) -> Result<Option<(Proxy, String)>> {
    let [address] = free_addresses()?;
    let endpoint = bucket.server().endpoint();
    let config = format!(
        "server {{ listen {address} ssl; ssl_certificate {certificate}; ssl_certificate_key {key};
         location / {{ proxy_pass {endpoint}; proxy_set_header Host $http_host; }} }}"
    );
    let url = bucket.archive_url("a").replace(endpoint, &format!("https://{address}"));
    Ok(Proxy::start("nginx", &config, address)?.map(|proxy| (proxy, url)))
}

#[test]
fn private_ca_is_trusted_through_a_variable_or_the_profile() -> Result<()> {
    if !duramen_tests::has_tools(&["openssl"]) {
        return Ok(());
    }
    let bucket = Bucket::create()?;
    let authority = Authority::new()?;
    let Some((_proxy, url)) = with_tls(&bucket, &authority.for_loopback()?)? else { return Ok(()) };
    let ca = authority.file().display().to_string();
    let profile = format!("{ca}.profile");
    std::fs::write(&profile, format!("[default]\nca_bundle = {ca}\n"))?;
    for (name, value) in [("AWS_CA_BUNDLE", &ca), ("SSL_CERT_FILE", &ca), ("AWS_CONFIG_FILE", &profile)] {
        check(&url, &bucket)?.variable(name, value).succeed()?;
    }
    check(&url, &bucket)?.variable("AWS_CA_BUNDLE", &profile).fail(2, &["AWS_CA_BUNDLE", &profile])?;
    // Exit code 6 would mean that waiting can help.
    Tool::restore(&url)?.bucket(&bucket).line("list").fail(1, &["AWS_CA_BUNDLE"]).map(drop)
}

#[test]
fn trusted_self_signed_certificate_needs_name_and_validity() -> Result<()> {
    if !duramen_tests::has_tools(&["openssl"]) {
        return Ok(());
    }
    let bucket = Bucket::create()?;
    let directory = tempfile::tempdir()?;
    let path = |name| directory.path().join(name).display().to_string();
    let pair = Pair { certificate: path("pem"), key: path("key") };
    for (name, days, problem) in
        [("IP:127.0.0.1", 1, None), ("DNS:other", 1, Some("name")), ("IP:127.0.0.1", 0, Some("expired"))]
    {
        let script = format!(
            "openssl req -x509 -newkey ed25519 -nodes -subj /CN=store -addext subjectAltName={name} -keyout key -out first
             openssl x509 -in first -key key -days {days} -out pem"
        );
        run(Command::new("sh").current_dir(&directory).args(["-ec", &script]))?;
        let Some((_proxy, url)) = with_tls(&bucket, &pair)? else { return Ok(()) };
        let check = check(&url, &bucket)?.variable("AWS_CA_BUNDLE", &pair.certificate);
        // A certificate for zero days is valid until the end of the current second.
        duramen_tests::Deadline::after_secs(30).wait(|| {
            let ran = check.run()?;
            anyhow::ensure!(
                (ran.code == 0) == problem.is_none() && ran.stdout.contains(problem.unwrap_or_default()),
                "{ran:?}"
            );
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn failing_proxy_is_named_and_no_proxy_bypasses_it() -> Result<()> {
    if !duramen_tests::has_tools(&["openssl"]) {
        return Ok(());
    }
    let bucket = Bucket::create()?;
    let authority = Authority::new()?;
    let Some((_proxy, url)) = with_tls(&bucket, &authority.for_loopback()?)? else { return Ok(()) };
    // The store itself serves as a proxy that opens no tunnel.
    let check = check(&url, &bucket)?
        .variable("AWS_CA_BUNDLE", &authority.file().display().to_string())
        .variable("HTTPS_PROXY", bucket.server().endpoint());
    let ran = check.clone().variable("NO_PROXY", "other.invalid").run()?;
    assert!(ran.code != 0 && ran.stderr.contains("HTTPS_PROXY"), "{ran:?}");
    check.variable("NO_PROXY", "*").succeed().map(drop)
}

#[test]
fn line_breaks_in_aws_variables_are_trimmed_or_named() -> Result<()> {
    let bucket = Bucket::create()?;
    let mut variables = bucket.environment();
    variables.retain(|(name, _)| name != "AWS_EC2_METADATA_DISABLED");
    variables.push(("AWS_ENDPOINT_URL".to_owned(), bucket.server().endpoint().to_owned()));
    let check = check(&format!("s3://{}/a", bucket.name()), &bucket)?
        .variable("AWS_ENDPOINT_URL", bucket.server().endpoint());
    for (name, value) in &variables {
        check.clone().variable(name, &format!("{value}\r\n")).succeed()?;
    }
    variables.push(("AWS_SESSION_TOKEN".to_owned(), "token".to_owned()));
    for (name, value) in &variables {
        let ran = check.clone().variable(name, &format!("{value}\n/")).run()?;
        assert!(matches!(ran.code, 1 | 2) && format!("{ran:?}").contains(name), "{name}: {ran:?}");
    }
    Ok(())
}

#[test]
fn store_check_passes_on_minio_of_january_2025() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let Some(server) = S3Server::older_minio()? else { return Ok(()) };
    let bucket = Arc::new(server).bucket()?;
    // This release resets the connection after it rejects a create, but the client only sometimes reuses that connection.
    (0..100).try_for_each(|_| check(&bucket.archive_url("a"), &bucket)?.succeed().map(drop))
}

#[test]
fn expiry_says_that_a_versioned_bucket_frees_no_space() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let Some(server) = S3Server::minio()? else { return Ok(()) };
    let bucket = Arc::new(server).bucket()?;
    let directory = tempfile::tempdir()?;
    let mut node = NodeSettings::in_directory(directory.path()).archive_in(&bucket, "a").start()?;
    node.append("s", "ack=archived", "x")?;
    node.terminate()?;
    let archiver = Tool::archiver(&bucket.archive_url("a"))?.bucket(&bucket);
    for is_versioned in [false, true] {
        let expire = archiver.clone().line("expire --window 30d --delete --yes");
        assert_eq!(expire.succeed()?.contains("noncurrent"), is_versioned);
        assert_eq!(
            serde_json::from_str::<Value>(&expire.line("--json").succeed()?)?["versioned"],
            is_versioned
        );
        assert_eq!(archiver.clone().line("orphans --delete").succeed()?.contains("noncurrent"), is_versioned);
        bucket.enable_versioning()?;
    }
    Ok(())
}
