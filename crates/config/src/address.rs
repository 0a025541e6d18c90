//! The syntax of peer addresses: `host:port`, and lists of them.
//!
//! The length of `cluster.join` decides how many nodes make a majority. A list that is read as one strange host name would bootstrap
//! a cluster of one, so a host must be an IP address or a valid DNS name. Nothing is resolved here.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use duramen_types::access::redacted_endpoint;

const MAX_NAME_BYTES: usize = 253;
const MAX_LABEL_BYTES: usize = 63;

/// An address that can't be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{address:?} {reason}")]
pub(super) struct InvalidAddress {
    /// Without any credentials that it contained.
    address: String,
    reason: Reason,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
enum Reason {
    #[error("has an empty entry; remove the extra comma")]
    EmptyEntry,
    #[error(
        "contains a space or a semicolon; write each address as host:port, and separate addresses with commas"
    )]
    Separator,
    #[error("is a list; give this node's own address only")]
    List,
    #[error("is a URL; write only the host and the peer port, like {0:?}")]
    Url(String),
    #[error("starts with a node name; write only the host and the peer port, like {0:?}")]
    Named(String),
    #[error("has no port; write host:port, like \"10.0.0.1:7701\" or \"[fd00::1]:7701\"")]
    NoPort,
    #[error("has an invalid port; it must be a number from 1 to 65535")]
    Port,
    #[error("has an invalid host; it must be an IP address or a DNS name")]
    Host,
    #[error("is listed twice; list each node once")]
    Duplicate,
}

impl InvalidAddress {
    fn new(address: &str, reason: Reason) -> Self {
        Self { address: redacted_endpoint(address), reason }
    }
}

/// Checks one address. Whitespace around it is allowed.
pub(super) fn check_one(address: &str) -> Result<(), InvalidAddress> {
    let parsed = if address.contains(',') { Err(Reason::List) } else { canonical(address.trim()) };
    parsed.map(drop).map_err(|reason| InvalidAddress::new(address, reason))
}

/// Returns every mistake in a comma-separated list of addresses. Whitespace around an entry is allowed.
pub(super) fn check_list(list: &str) -> Vec<InvalidAddress> {
    let mut seen = BTreeSet::new();
    let mut mistakes = Vec::new();
    for address in list.split(',').map(str::trim) {
        let mistake = match canonical(address).map(|canonical| seen.insert(canonical)) {
            _ if address.is_empty() => InvalidAddress::new(list, Reason::EmptyEntry),
            Ok(true) => continue,
            Ok(false) => InvalidAddress::new(address, Reason::Duplicate),
            Err(reason) => InvalidAddress::new(address, reason),
        };
        if !mistakes.contains(&mistake) {
            mistakes.push(mistake);
        }
    }
    mistakes
}

/// Whether `name` is a DNS name. Underscores are allowed, because Docker Compose puts them into container names.
pub(super) fn is_dns_name(name: &str) -> bool {
    let name = name.strip_suffix('.').unwrap_or(name);
    let is_label = |label: &str| {
        (1..=MAX_LABEL_BYTES).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    // A name whose last label is a number is a mistyped IPv4 address, like 10.0.0.256 or 10.0.1.
    let ends_in_number =
        name.rsplit('.').next().is_some_and(|last| last.bytes().all(|byte| byte.is_ascii_digit()));
    name.len() <= MAX_NAME_BYTES && name.split('.').all(is_label) && !ends_in_number
}

/// The host and port of an address, spelled so that two spellings of one address are equal.
fn canonical(address: &str) -> Result<(String, u16), Reason> {
    if address.contains(|character: char| character.is_whitespace() || character == ';') {
        return Err(Reason::Separator);
    }
    // etcd writes its members as `name=URL`.
    let name = address.split_once('=').filter(|(name, _)| !name.contains('/'));
    let unnamed = name.map_or(address, |(_, rest)| rest);
    let scheme = unnamed.split_once("://");
    if name.is_none() && scheme.is_none() {
        return host_and_port(address);
    }
    let bare = scheme.map_or(unnamed, |(_, rest)| rest.trim_end_matches('/'));
    let example =
        if host_and_port(bare).is_ok() { redacted_endpoint(bare) } else { "10.0.0.1:7701".to_owned() };
    Err(if name.is_some() { Reason::Named(example) } else { Reason::Url(example) })
}

fn host_and_port(address: &str) -> Result<(String, u16), Reason> {
    if address.ends_with(']') {
        return Err(Reason::NoPort);
    }
    let (host, port) = address.rsplit_once(':').ok_or(Reason::NoPort)?;
    let Some(host) = canonical_host(host) else {
        return Err(if address.parse::<Ipv6Addr>().is_ok() { Reason::NoPort } else { Reason::Host });
    };
    Ok((host, port.parse().ok().filter(|port| *port != 0).ok_or(Reason::Port)?))
}

/// Accepts what `TcpStream::connect` does: in brackets an IPv6 zone must be a number, and without them it may be an interface's name.
fn canonical_host(host: &str) -> Option<String> {
    if let Ok(ip) = host.parse::<IpAddr>() {
        return Some(ip.to_canonical().to_string());
    }
    if let Ok(SocketAddr::V6(bracketed)) = format!("{host}:0").parse() {
        let ip = bracketed.ip().to_canonical();
        return Some(match bracketed.scope_id() {
            0 => ip.to_string(),
            zone => format!("{ip}%{zone}"),
        });
    }
    if let Some((ip, zone)) = host.split_once('%') {
        let is_interface = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
        if zone.is_empty() || !zone.bytes().all(is_interface) {
            return None;
        }
        let ip = ip.parse::<Ipv6Addr>().ok()?;
        return Some(format!("{ip}%{zone}"));
    }
    is_dns_name(host).then(|| host.to_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reasons(list: &str) -> Vec<Reason> {
        check_list(list).into_iter().map(|mistake| mistake.reason).collect()
    }

    #[test]
    fn addresses_that_can_be_dialled_are_accepted() {
        for list in [
            "10.0.0.1:7701,10.0.0.2:7701,10.0.0.2:7702",
            " 10.0.0.1:7701, 10.0.0.2:7701 ,\n10.0.0.3:7701\n",
            "[::1]:7711, [::1]:7712,::1:7713",
            "[fe80::1%2]:7701,[fe80::1%3]:7701,fe80::1%eth0:7701",
            "localhost:7701,duramen-2:7701,project_duramen_3:7701,3f2a9c1b7d4e:7701",
            "Node-0.duramen.default.svc.cluster.local.:7701,1.example.org:65535",
            "0.0.0.0:7711,0.0.0.0:7712",
        ] {
            assert_eq!(reasons(list), [], "{list:?}");
        }
    }

    #[test]
    fn each_malformed_address_gets_its_reason() {
        let long_label = format!("{}:1", "a".repeat(64));
        let long_name = format!("{}a:1", "a.".repeat(127));
        for (list, reason) in [
            ("a:1 b:2 c:3", Reason::Separator),
            ("a:1;b:2;c:3", Reason::Separator),
            ("a:1\nb:2", Reason::Separator),
            ("a:1\u{a0}b:2", Reason::Separator),
            ("a: 1", Reason::Separator),
            ("a:1,", Reason::EmptyEntry),
            ("a:1,,,b:2", Reason::EmptyEntry),
            (" ", Reason::EmptyEntry),
            ("http://a:1/", Reason::Url("a:1".to_owned())),
            ("https://a/?b=c", Reason::Url("10.0.0.1:7701".to_owned())),
            ("n1=http://[::1]:2", Reason::Named("[::1]:2".to_owned())),
            ("n1=a:1", Reason::Named("a:1".to_owned())),
            ("10.0.0.1", Reason::NoPort),
            ("[::1]", Reason::NoPort),
            ("fd00::1", Reason::NoPort),
            ("a:0", Reason::Port),
            ("a:65536", Reason::Port),
            ("a:", Reason::Port),
            ("a:1/", Reason::Port),
            (":1", Reason::Host),
            ("a:1:b:2", Reason::Host),
            ("a:1|b:2", Reason::Host),
            ("10.0.0.1:770110.0.0.2:7701", Reason::Host),
            ("1@a:1", Reason::Host),
            ("\"a:1", Reason::Host),
            ("[a:1", Reason::Host),
            ("${HOST}:1", Reason::Host),
            ("10.0.0.256:1", Reason::Host),
            ("10.0.1:1", Reason::Host),
            ("[10.0.0.1]:1", Reason::Host),
            ("[fe80::1%eth0]:1", Reason::Host),
            ("a..b:1", Reason::Host),
            ("duramen-:1", Reason::Host),
            (&long_label, Reason::Host),
            (&long_name, Reason::Host),
        ] {
            assert_eq!(reasons(list), [reason], "{list:?}");
        }
    }

    #[test]
    fn duplicates_are_found_in_any_spelling() {
        for list in [
            "a:1,b:1,a:1",
            "a:1, A:01",
            "[::1]:1,0:0:0:0:0:0:0:1:1",
            "10.0.0.1:1,[::ffff:10.0.0.1]:1",
            "[fe80::1%2]:1,fe80::1%2:1",
        ] {
            assert_eq!(reasons(list), [Reason::Duplicate], "{list:?}");
        }
    }

    #[test]
    fn errors_hide_credentials() {
        for list in ["http://ada:secret@a:1", "n1=http://ada:secret@a:1", "ada:secret@a:1", "ada:secret@a:1,"]
        {
            let messages: String = check_list(list).iter().map(ToString::to_string).collect();
            assert!(messages.contains("a:1") && !messages.contains("secret"), "{messages}");
        }
    }
}
