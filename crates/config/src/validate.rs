//! Validates the rules that a configuration must satisfy beyond the type of each value.

use std::net::SocketAddr;

use duramen_archive::StoreOptions;
use duramen_types::FeatureLevel;
use duramen_types::access::redacted_endpoint;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;
use url::{Host, Url};

use super::{ClientCertificates, Config, Fsync, Replicas, Tokens, address};
use crate::{Cron, Patterns};

/// Returns the key and an error message for every rule that the configuration breaks.
pub(super) fn validate(config: &mut Config) -> Vec<(&'static str, String)> {
    let mut found = Vec::new();
    for setting in config.settings() {
        if let Some(limits) = setting.limits.filter(|limits| !limits.in_range) {
            let value = setting.value.show().unwrap_or_default();
            let message =
                format!("{value} is out of range; it must be from {} to {}", limits.lowest, limits.highest);
            found.push((setting.key, message));
        }
    }
    listeners(config, &mut found);
    peer_addresses(config, &mut found);
    kafka_addresses(config, &mut found);
    browser_hosts(config, &mut found);
    access(config, &mut found);
    collector(config, &mut found);
    schema_registry(config, &mut found);
    sizes(config, &mut found);
    archive(config, &mut found);
    super::archive_key::validate(config, &mut found);
    cloudwatch(config, &mut found);
    log_level(config, &mut found);
    if let Err(message) = Patterns::parse(&config.telemetry.cursors) {
        found.push(("telemetry.cursors", message));
    }
    found
}

fn browser_hosts(config: &Config, found: &mut Vec<(&'static str, String)>) {
    for host in config.listen.browser_hosts.iter().flat_map(|hosts| hosts.split(',')).map(str::trim) {
        if host.is_empty() || !host.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c)) {
            found.push((
                "listen.browser_hosts",
                format!("{host:?} is not a host name; omit the scheme, the port and any wildcard"),
            ));
        }
    }
}

fn access(config: &Config, found: &mut Vec<(&'static str, String)>) {
    let listen = &config.listen;
    let peers = &config.peers;
    let of_ports = [("listen.certificate", &listen.certificate), ("listen.key", &listen.key)];
    let of_peers =
        [("peers.certificate", &peers.certificate), ("peers.key", &peers.key), ("peers.ca", &peers.ca)];
    for files in [&of_ports[..], &of_peers] {
        let (set, absent): (Vec<_>, Vec<_>) = files.iter().copied().partition(|(_, file)| file.is_some());
        if let Some((key, _)) = set.first() {
            found.extend(absent.iter().map(|(other, _)| (*key, format!("requires {other} to be set too"))));
        }
    }
    if listen.client_ca.is_some() {
        if listen.client_ca == peers.ca {
            found.push((
                "listen.client_ca",
                "must differ from peers.ca, because that CA can issue certificates with full access"
                    .to_owned(),
            ));
        }
        if listen.certificate.is_none() {
            found.push(("listen.client_ca", "requires listen.certificate to be set too".to_owned()));
        }
        if config.access.tokens.unwrap_or_default() == Tokens::Off {
            found.push((
                "listen.client_ca",
                "has no effect unless access.tokens is \"require\" or \"accept\"".to_owned(),
            ));
        }
    } else if listen.client_certificates == ClientCertificates::Required {
        found.push(("listen.client_certificates", "requires listen.client_ca".to_owned()));
    }
    if let Some(Err(message)) = config.limits.append_rate.map(|rate| config.check_append_rate(rate)) {
        found.push(("limits.append_rate", message));
    }
}

fn log_level(config: &Config, found: &mut Vec<(&'static str, String)>) {
    let level = &config.telemetry.log_level;
    if let Err(error) = EnvFilter::builder().parse(level) {
        found.push(("telemetry.log_level", format!("{level:?}: {error}")));
        return;
    }
    // A bare word is a valid filter that selects the target of that name, so a misspelled level would silence all logging.
    let is_level = |part: &&str| part.contains(['=', '[']) || part.trim().parse::<LevelFilter>().is_ok();
    if let Some(part) = level.split(',').find(|part| !is_level(part)) {
        let levels = "off, error, warn, info, debug or trace";
        let message = format!(
            "{part:?} is not a log level; use {levels}, or set a level per module, as in \"info,duramen=debug\""
        );
        found.push(("telemetry.log_level", message));
    }
}

fn collector(config: &Config, found: &mut Vec<(&'static str, String)>) {
    let Some(endpoint) = &config.telemetry.otlp_endpoint else { return };
    let fits = Url::parse(endpoint).is_ok_and(|url| url.scheme() == "http" && has_valid_host(&url));
    if !fits || endpoint.parse::<http::Uri>().is_err() {
        // The endpoint may contain a vendor's API key, so the message doesn't quote it.
        let message = "must be a collector URL such as \"http://127.0.0.1:4317\" (https is not supported)";
        found.push(("telemetry.otlp_endpoint", message.to_owned()));
    }
}

fn schema_registry(config: &Config, found: &mut Vec<(&'static str, String)>) {
    let registry = &config.schema_registry;
    let is_http =
        |url: &Url| matches!(url.scheme(), "http" | "https") && has_valid_host(url) && url.query().is_none();
    // The messages don't quote the URL, because it may contain a password.
    let problem = match registry.url.as_deref() {
        Some(url) if url.contains('@') => {
            Some("must not contain credentials; use schema_registry.credentials_file")
        }
        Some(url) if url.contains(',') || !Url::parse(url).as_ref().is_ok_and(is_http) => {
            Some("must be one URL such as \"https://registry.example.com:8081\"")
        }
        None if *registry != crate::SchemaRegistry::default() => {
            Some("is required by the section's other settings")
        }
        _ => None,
    };
    found.extend(problem.map(|message| ("schema_registry.url", message.to_owned())));
    for tenant in registry.tenants.split(',').map(str::trim).filter(|tenant| *tenant != "*") {
        if let Err(error) = duramen_types::TenantName::parse(tenant) {
            found.push(("schema_registry.tenants", error.to_string()));
        }
    }
}

fn listeners(config: &Config, found: &mut Vec<(&'static str, String)>) {
    let listen = &config.listen;
    if listen.clients == listen.admin && listen.clients.port() != 0 {
        found.push((
            "listen.admin",
            format!("{} is also the address of listen.clients; choose another", listen.admin),
        ));
    }
    let mut check = |key: &'static str, address: SocketAddr, lacks: Option<&str>| {
        if let Some(lacks) = lacks
            && !address.ip().is_loopback()
            && !listen.allow_insecure
        {
            let message = format!(
                "{address} is reachable from other machines, but is not secured. Set {lacks} (see \
                 docs/operations/security.md), listen on 127.0.0.1, or pass --allow-insecure-listen if the \
                 network is trusted"
            );
            found.push((key, message));
        }
    };
    let lacks = match (&listen.certificate, config.access.tokens) {
        (Some(_), Some(Tokens::Require)) => None,
        (Some(_), _) => Some("access.tokens = \"require\""),
        (None, Some(Tokens::Require)) => Some("listen.certificate and listen.key"),
        (None, _) => Some("listen.certificate, listen.key and access.tokens = \"require\""),
    };
    check("listen.clients", listen.clients, lacks);
    check("listen.admin", listen.admin, lacks);
    listen.kafka_addresses().into_iter().flatten().for_each(|(key, address)| check(key, address, lacks));
    if config.is_for_cluster() {
        let lacks = config.peers.ca.is_none().then_some("peers.certificate, peers.key and peers.ca");
        check("listen.peers", config.peers_address(), lacks);
    }
    if listen.peers.as_deref().is_some_and(|address| address.trim().parse::<SocketAddr>().is_err()) {
        let message = format!(
            "{:?} is not an address and port like \"10.0.0.1:7701\"",
            listen.peers.as_deref().unwrap_or_default()
        );
        found.push(("listen.peers", message));
    }
    if config.is_for_cluster() && config.wal.fsync == Fsync::Interval {
        let message = "must be \"always\" in a cluster, because a node that loses its vote in a power \
            failure could help to elect two leaders"
            .to_owned();
        found.push(("wal.fsync", message));
    }
    if config.cluster.replicas.and_then(Replicas::factor).is_some() {
        if config.archive.url.is_none() {
            found.push((
                "cluster.replicas",
                "requires archive.url, because shards move through the archive".to_owned(),
            ));
        }
        if config.cluster.level.is_some_and(|level| level < FeatureLevel::PLACEMENT.get()) {
            found.push(("cluster.replicas", "requires feature level 3, so remove cluster.level".to_owned()));
        }
    }
}

fn peer_addresses(config: &mut Config, found: &mut Vec<(&'static str, String)>) {
    let mistakes = config.cluster.join.as_deref().map(address::check_list).unwrap_or_default();
    found.extend(mistakes.iter().map(|mistake| ("cluster.join", mistake.to_string())));
    if let Some(advertised) = &mut config.listen.advertise_peers {
        // Peers dial it exactly as it is sent to them.
        *advertised = advertised.trim().to_owned();
        if let Err(mistake) = address::check_one(advertised) {
            found.push(("listen.advertise_peers", mistake.to_string()));
        }
    }
    let own = config.peers_address();
    for (key, other) in [("listen.clients", config.listen.clients), ("listen.admin", config.listen.admin)] {
        if config.is_for_cluster() && own == other && own.port() != 0 {
            found.push(("listen.peers", format!("{own} is also the address of {key}; choose another")));
        }
    }
}

fn kafka_addresses(config: &Config, found: &mut Vec<(&'static str, String)>) {
    let listen = &config.listen;
    let mut taken = vec![("listen.clients", listen.clients), ("listen.admin", listen.admin)];
    if config.is_for_cluster() {
        taken.push(("listen.peers", config.peers_address()));
    }
    for (key, bound, advertise_key, advertised) in [
        ("listen.kafka", &listen.kafka, "listen.advertise_kafka", &listen.advertise_kafka),
        (
            "listen.kafka_external",
            &listen.kafka_external,
            "listen.advertise_kafka_external",
            &listen.advertise_kafka_external,
        ),
    ] {
        match bound.as_deref().map(|text| (text, text.trim().parse::<SocketAddr>())) {
            None => found.extend(
                advertised.as_ref().map(|_| (advertise_key, format!("requires {key} to be set too"))),
            ),
            Some((text, Err(_))) => {
                found.push((key, format!("{text:?} is not an IP address and port like \"127.0.0.1:9092\"")))
            }
            Some((_, Ok(own))) => {
                if let Some((other, _)) = taken.iter().find(|(_, other)| *other == own && own.port() != 0) {
                    found.push((key, format!("{own} is also the address of {other}; choose another")));
                }
                taken.push((key, own));
            }
        }
        let is_wildcard =
            |text: &str| text.trim().parse::<SocketAddr>().is_ok_and(|address| address.ip().is_unspecified());
        if let Some(text) =
            advertised.as_deref().filter(|text| address::check_one(text).is_err() || is_wildcard(text))
        {
            let message = format!(
                "{:?} is not an address that clients can connect to; write one host:port without a protocol, like \"node-1.example:9092\"",
                redacted_endpoint(text)
            );
            found.push((advertise_key, message));
        }
    }
    if listen.kafka.is_none() && listen.kafka_external.is_some() {
        found.push(("listen.kafka_external", "requires listen.kafka to be set too".to_owned()));
    }
}

fn sizes(config: &Config, found: &mut Vec<(&'static str, String)>) {
    let log = &config.log;
    let wal = &config.wal;
    if log.record_limit > log.batch_limit {
        found.push((
            "log.record_limit",
            "must not exceed log.batch_limit, because a record must fit in one batch".to_owned(),
        ));
    }
    if log.batch_limit > log.byte_budget {
        let message = "must be at least log.batch_limit, so that the largest batch fits".to_owned();
        found.push(("log.byte_budget", message));
    }
    if wal.segment_size.as_u64() < log.batch_limit.as_u64().saturating_mul(2) {
        let message = "must be at least twice log.batch_limit, because an entry cannot span two WAL segments"
            .to_owned();
        found.push(("wal.segment_size", message));
    }
}

fn archive(config: &Config, found: &mut Vec<(&'static str, String)>) {
    let archive = &config.archive;
    let checked = archive.url.as_deref().map(|url| {
        check_url(url)?;
        // The URL's query can hold store options too. The options that have their own settings are validated separately.
        let options = StoreOptions { allow_http: archive.allow_http, ..StoreOptions::default() };
        options.validate(url).map_err(|error| match error {
            duramen_archive::Error::Config { problems, .. } => problems.join("; "),
            error => error.to_string(),
        })
    });
    if let Some(Err(message)) = checked {
        found.push(("archive.url", message));
    }
    if let Some(endpoint) = archive.endpoint.as_deref() {
        match Url::parse(endpoint) {
            Ok(url) if url.scheme() == "http" && !archive.allow_http && !is_loopback_url(&url) => found
                .push((
                "archive.endpoint",
                "is not encrypted; use https://, or set archive.allow_http = true if the network is trusted"
                    .to_owned(),
            )),
            Ok(url) if matches!(url.scheme(), "http" | "https") && has_valid_host(&url) => {}
            _ => found.push((
                "archive.endpoint",
                format!("{:?} is not a URL like https://store.example:9000", redacted_endpoint(endpoint)),
            )),
        }
    }
    if Cron::parse(&archive.snapshot_schedule).is_none() {
        let message = format!(
            "{:?} is not a cron expression like \"0 0 * * * *\" (second minute hour day month weekday)",
            archive.snapshot_schedule
        );
        found.push(("archive.snapshot_schedule", message));
    }
    if config.log.default_acknowledgement == duramen_types::Acknowledgement::Archived && archive.url.is_none()
    {
        let message =
            "\"archived\" requires an archive; set archive.url, or choose \"local\" or \"quorum\"".to_owned();
        found.push(("log.default_acknowledgement", message));
    }
}

/// CloudWatch drops a whole line that contains an invalid name, and reports that only in places that operators rarely check.
fn cloudwatch(config: &Config, found: &mut Vec<(&'static str, String)>) {
    let names = [
        ("cloudwatch.namespace", &config.cloudwatch.namespace),
        ("cloudwatch.cluster", &config.cloudwatch.cluster),
    ];
    for (key, name) in names {
        let valid = |c: char| c.is_ascii_alphanumeric() || "._-/#".contains(c);
        if name.is_empty() || name.len() > 255 || !name.chars().all(valid) || name.starts_with("AWS/") {
            let message = format!(
                "{name:?} is not a valid CloudWatch name; use 1 to 255 letters, digits and the characters \
                 . _ - / #, and do not start with AWS/"
            );
            found.push((key, message));
        }
    }
}

/// The URL parser accepts commas, semicolons and more in a host.
fn has_valid_host(url: &Url) -> bool {
    match url.host() {
        Some(Host::Domain(name)) => address::is_dns_name(name),
        Some(Host::Ipv4(_) | Host::Ipv6(_)) => true,
        None => false,
    }
}

/// Whether the URL's host is `localhost` or a loopback address.
fn is_loopback_url(url: &Url) -> bool {
    match url.host() {
        Some(Host::Domain(name)) => name == "localhost",
        Some(Host::Ipv4(address)) => address.is_loopback(),
        Some(Host::Ipv6(address)) => address.is_loopback(),
        None => false,
    }
}

/// Validates the archive URL. The message never quotes the URL, because it may contain a secret.
fn check_url(text: &str) -> Result<(), String> {
    let example = duramen_archive::LOCATION_HINT;
    let url = duramen_archive::parse_location(text).map_err(|error| error.to_string())?;
    if !url.username().is_empty() || url.password().is_some() {
        return Err(
            "must not contain credentials; provide them through the environment, the profile or the instance metadata".into()
        );
    }
    match url.scheme() {
        "s3" | "gs" | "az" if url.host_str().is_none_or(str::is_empty) => {
            Err(format!("has no bucket name; {example}"))
        }
        "file" if url.path() == "/" => {
            Err("must not be the root directory; use a dedicated directory".into())
        }
        "s3" | "gs" | "az" | "file" | "memory" => Ok(()),
        other => Err(format!("unsupported URL scheme {other:?}; {example}")),
    }
}
