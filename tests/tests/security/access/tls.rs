//! TLS on all three ports, and its resistance to unauthenticated clients.

use std::os::unix::fs::symlink;
use std::path::Path;
use std::sync::Arc;

use duramen_tests::{Authority, Pair, free_addresses};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, ClientConnection, StreamOwned};

use super::*;

pub(super) fn with_certificate(settings: NodeSettings, section: &str, pair: &Pair) -> NodeSettings {
    settings
        .set(&format!("{section}.certificate"), &pair.certificate)
        .set(&format!("{section}.key"), &pair.key)
}

/// Returns a `duramenctl` that connects over TLS and trusts `ca`.
pub(super) fn trusting(node: &NodeProcess, ca: &Path) -> Result<Tool> {
    let [clients, admin] = [node.client_url(), node.admin_url()].map(|url| url.replace("http", "https"));
    Ok(Tool::ctl(node)?
        .variable("DURAMEN_ENDPOINT", &clients)
        .variable("DURAMEN_ADMIN", &admin)
        .variable("DURAMEN_CA", &ca.display().to_string()))
}

/// Returns the field of the server log line which reports that `certificate` was loaded again.
fn loaded_field(certificate: &str) -> String {
    format!(r#""file":"{certificate}""#)
}

/// The certificate is self-signed and committed, so that TLS is also tested on a machine without `openssl`.
#[test]
fn both_ports_serve_clients_that_trust_the_certificate() -> Result<()> {
    let [certificate, key] = ["pem", "key"]
        .map(|kind| duramen_tests::workspace().join(format!("tests/tests/golden/tls/loopback.{kind}")));
    let pair = Pair { certificate: certificate.display().to_string(), key: key.display().to_string() };
    let (_directory, node) = start_with_tokens(|settings| with_certificate(settings, "listen", &pair))?;
    trusting(&node, &certificate)?.line("append orders").input("first\n").succeed()?;
    assert!(trusting(&node, &certificate)?.line("read orders").succeed()?.contains("first"));
    trusting(&node, &certificate)?.line("status").succeed()?;
    Tool::ctl(&node)?.line("read orders").fail(1, &[]).map(drop)
}

#[test]
fn renewed_certificate_is_served_and_invalid_ones_are_ignored() -> Result<()> {
    if !duramen_tests::has_tools(&["openssl"]) {
        return Ok(());
    }
    let old = Authority::new()?;
    let new = Authority::new()?;
    let mount = tempfile::tempdir()?;
    let at = |name: &str| mount.path().join(name).display().to_string();
    // Swap the files in the way that Kubernetes updates a mounted secret.
    let publish = |certificate: &str, key: &str| {
        let version = tempfile::tempdir_in(&mount)?.keep();
        std::fs::write(version.join("tls.crt"), certificate)?;
        std::fs::write(version.join("tls.key"), key)?;
        symlink(version, at("..next"))?;
        std::fs::rename(at("..next"), at("..data"))
    };
    let texts = |pair: Pair| {
        std::io::Result::Ok((std::fs::read_to_string(pair.certificate)?, std::fs::read_to_string(pair.key)?))
    };
    let (first, first_key) = texts(old.for_loopback()?)?;
    let (second, second_key) = texts(new.for_loopback()?)?;
    publish(&first, &first_key)?;
    ["tls.crt", "tls.key"].iter().try_for_each(|name| symlink(format!("..data/{name}"), at(name)))?;
    let (_directory, mut node) = start_with_tokens(|settings| {
        with_certificate(settings, "listen", &Pair { certificate: at("tls.crt"), key: at("tls.key") })
    })?;
    let serves = |node: &NodeProcess, authority: &Authority| {
        trusting(node, &authority.file())?.line("stream list").succeed()?;
        trusting(node, &authority.file())?.line("metrics").succeed()
    };
    for (certificate, key) in [(&second[..300], &*second_key), (&second, &first_key), (&second, "")] {
        publish(certificate, key)?;
        reload(&mut node, r#""target":"duramen_node::certificates""#)?;
        serves(&node, &old)?;
    }
    // A file with a byte order mark and CRLF line endings is loaded, without a signal.
    publish(&format!("\u{feff}{}", second.replace('\n', "\r\n")), &second_key)?;
    let loaded = loaded_field(&at("tls.crt"));
    node.process()
        .wait_for_line(Deadline::after(WAIT_TIMEOUT), |line| line.contains(&loaded).then_some(()))?;
    let metrics = serves(&node, &new)?;
    assert!(metrics.contains(r#"duramen_certificate_expires_seconds{port="admin"} 259"#), "{metrics}");
    assert!(!metrics.contains("duramen_certificate_reload_failures_total{port=\"admin\"} 0\n"));
    trusting(&node, &old.file())?.line("stream list").fail(1, &["--ca"])?;

    assert_eq!(node.admin_get("/ready")?, (200, r#"{"condition":"ok","checks":[]}"#.to_owned()));
    ctl(&node, "health --degraded-ok")?;
    for line in ["status", "stream list"] {
        Tool::ctl(&node)?.line(line).fail(1, &["TLS", "https://"])?;
    }
    let by_another_name =
        format!("status --admin {}", node.admin_url().replace("http://127.0.0.1", "https://localhost"));
    // The phrase is from rustls. Another authority or another address would not help, so neither is suggested.
    let stderr = trusting(&node, &new.file())?.line(&by_another_name).fail(1, &["not valid for name"])?;
    assert!(!stderr.contains("--ca") && !stderr.contains("DURAMEN_ADMIN"), "{stderr}");
    trusting(&node, at("tls.crt").as_ref())?.line(&by_another_name).succeed().map(drop)
}

#[test]
fn peer_port_accepts_only_peer_certificates() -> Result<()> {
    if !duramen_tests::has_tools(&["openssl"]) {
        return Ok(());
    }
    let ours = Authority::new()?;
    let leaving = Authority::new()?;
    let strange = Authority::new()?;
    let [address] = free_addresses()?;
    let ca = ours.file().with_file_name("both.pem");
    std::fs::write(&ca, [std::fs::read(ours.file())?, std::fs::read(leaving.file())?].concat())?;
    let start = |pair: Pair| {
        start_with_tokens(|settings| {
            with_certificate(settings, "peers", &pair)
                .set("peers.ca", &ca.display().to_string())
                .set("listen.peers", &address.to_string())
        })
    };
    let rejection =
        start(ours.sign("DNS:duramen-peer", "serverAuth")?).err().context("half a certificate is taken")?;
    let message = format!("{rejection:#}");
    assert!(message.contains("serverAuth") && message.contains("clientAuth"), "{message}");
    let pair = ours.for_peer()?;
    let loaded = loaded_field(&pair.certificate);
    let (_directory, mut node) = start(pair)?;
    let showing = |pair: Option<Pair>| {
        let mut config = Credentials::default().trusting(&ours.file())?.tls()?;
        if let Some(pair) = pair {
            let chain = vec![CertificateDer::from_pem_file(pair.certificate)?];
            let key = PrivateKeyDer::from_pem_file(pair.key)?;
            let key = rustls::sign::CertifiedKey::from_der(chain, key, config.crypto_provider())?;
            config.client_auth_cert_resolver = Arc::new(rustls::sign::SingleCertAndKey::from(key));
        }
        anyhow::Ok(Arc::new(config))
    };
    let enter = |config: &Arc<ClientConfig>| {
        let mut stream = StreamOwned::new(
            ClientConnection::new(Arc::clone(config), "duramen-peer".try_into()?)?,
            connect(&address.to_string())?,
        );
        stream.read_exact(&mut [0])?;
        anyhow::Ok(stream.conn.handshake_kind())
    };
    for wrong in [None, Some(strange.for_peer()?), Some(ours.sign("DNS:shop", "serverAuth,clientAuth")?)] {
        assert!(enter(&showing(wrong)?).is_err());
    }
    let _silent = (0..200).map(|_| connect(&address.to_string())).collect::<Result<Vec<_>>>()?;
    let resumable = showing(Some(leaving.for_peer()?))?;
    eventually(|| enter(&resumable))?;
    assert_eq!(eventually(|| enter(&resumable))?, Some(rustls::HandshakeKind::Resumed));
    std::fs::copy(ours.file(), &ca)?;
    reload(&mut node, &loaded)?;
    assert!(enter(&resumable).is_err());
    wait_for_metric(&node, r#"duramen_certificate_expires_seconds{port="peers"}"#).map(drop)
}

#[test]
fn clients_are_served_during_stalled_handshakes_and_floods() -> Result<()> {
    if !duramen_tests::has_tools(&["openssl"]) {
        return Ok(());
    }
    let authority = Authority::new()?;
    let pair = authority.for_loopback()?;
    let (_directory, mut node) = start_with_tokens(|settings| {
        with_certificate(settings, "listen", &pair).set("listen.header_timeout", "10m")
    })?;
    let url = node.client_url();
    let config = Arc::new(Credentials::default().trusting(&authority.file())?.tls()?);
    let hello = || anyhow::Ok(ClientConnection::new(Arc::clone(&config), "127.0.0.1".try_into()?)?);
    let mut silent = Vec::new();
    for length in [0, 1, 20, usize::MAX].repeat(20) {
        let mut stream = connect(&url)?;
        let mut bytes = Vec::new();
        hello()?.write_tls(&mut bytes)?;
        stream.write_all(&bytes[..length.min(bytes.len())])?;
        silent.push(stream);
    }
    let frame = |kind: u8, flags: u8, stream: u32, body: &[u8]| {
        [&[0, 0, body.len() as u8, kind, flags], &stream.to_be_bytes()[..], body].concat()
    };
    let request = |stream, flags| frame(1, flags, stream, b"\x83\x87\x84\x01\x01x");
    let floods = [
        (0..20_000)
            .flat_map(|call| [request(2 * call + 1, 4), frame(3, 0, 2 * call + 1, &[0, 0, 0, 8])].concat())
            .collect(),
        [request(1, 0), frame(9, 0, 1, b"\x00\x01a\x01b").repeat(50_000)].concat(),
        [request(1, 0), frame(9, 0, 1, &[]).repeat(50_000)].concat(),
        [request(1, 4), frame(0, 0, 1, &[]).repeat(50_000)].concat(),
    ];
    for flood in floods {
        let mut stream = StreamOwned::new(hello()?, connect(&url)?);
        stream.sock.set_write_timeout(Some(Duration::from_secs(1)))?;
        stream.write_all(&[b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", &frame(4, 0, 0, &[])[..]].concat())?;
        std::thread::scope(|scope| {
            // The node may close the connection at any point.
            scope.spawn(|| stream.write_all(&flood).ok());
            trusting(&node, &authority.file())?.line("append s").input("a record\n").succeed()
        })?;
    }
    let peak = crate::security::limits::peak_memory(&mut node)?;
    ensure!(peak < 200, "the node took {peak} MiB");
    Ok(())
}
