//! Keeps other websites from using a visitor's browser against the node. `SECURITY.md` describes the rules for operators.

use std::net::IpAddr;

use axum::extract::Request;
use axum::http::uri::Authority;
use axum::http::{HeaderValue, StatusCode, Version};
use duramen_config::{Config, Tokens};

use crate::edge::Origin;
use crate::http::HttpError;

const CROSS_SITE: &str = "cross-site request rejected: a browser can't make this request from a page on another site, or through a host \
    name that is open to DNS rebinding. Use https://, or add the name to listen.browser_hosts and have any proxy pass the Host header";
const REBINDING: &str = "browser request rejected: over plain HTTP, this host name is open to DNS rebinding. Use the node's IP address or \
    localhost, enable TLS, or add the name to listen.browser_hosts";

/// Monitoring systems may look like browsers, and use any host name. These pages contain no records.
const PROBES: [&str; 4] = ["/live", "/ready", "/health", "/metrics"];

/// Rejects a request that a page on another site may have caused.
pub(crate) fn check(config: &Config, request: &Request) -> Result<(), HttpError> {
    let header = |name| header(request, name);
    let host = header("host").or(request.uri().authority().map(|host| host.as_str().as_bytes()));
    let is_trusted_host = || host.is_some_and(|host| is_trusted(config, host));
    let is_direct = is_directly_from_insecure_page(config, request);
    // A page that has rebound its name to this node still has no token.
    let has_tokens = config.access.tokens == Some(Tokens::Require);
    let is_same_origin = match (header("sec-fetch-site"), header("origin")) {
        // The browser's own comparison also works behind a proxy.
        (Some(site), _) => matches!(site, b"same-origin" | b"none"),
        (None, Some(origin)) => {
            host.zip(origin.split(|byte| *byte == b'/').nth(2))
                .is_some_and(|(host, origin)| host.eq_ignore_ascii_case(origin))
                && (is_trusted_host() || (is_direct && has_tokens))
        }
        (None, None) => true,
    };
    // A read may come from a link, or through a proxy that grants CORS. A page that embeds the response could learn its status.
    let is_harmless = || request.method().is_safe() && header("sec-fetch-mode") != Some(b"no-cors");
    let reason = if !is_same_origin && !is_harmless() {
        CROSS_SITE
    } else if is_direct && !has_tokens && !is_trusted_host() && !PROBES.contains(&request.uri().path()) {
        REBINDING
    } else {
        return Ok(());
    };
    Err(HttpError::invalid(reason).with_status(StatusCode::FORBIDDEN))
}

fn header<'a>(request: &'a Request, name: &'static str) -> Option<&'a [u8]> {
    request.headers().get(name).map(HeaderValue::as_bytes)
}

/// Whether a browser has sent the request over plain HTTP, without a proxy.
///
/// Programs and proxies use host names too, so this relies on the signs that a page can't remove. A page can change the value of
/// `Accept-Language`, but it has no control over `Connection` or `Via`. Nor can it add `Sec-Fetch-Mode`, which browsers send only to
/// names that can't be rebound, and which tells them apart from the `fetch` of Node.js.
fn is_directly_from_insecure_page(config: &Config, request: &Request) -> bool {
    let header = |name| header(request, name);
    let is_browser = || {
        header("accept-language").is_some()
            || header("user-agent").is_some_and(|agent| agent.windows(5).any(|word| word == b"Gecko"))
    };
    request.version() == Version::HTTP_11
        && header("connection") == Some(b"keep-alive")
        && header("via").or(header("sec-fetch-mode")).is_none()
        && is_browser()
        && (config.listen.certificate.is_none()
            || request.extensions().get::<Origin>().is_none_or(|origin| origin.lacks_tls))
}

/// Any other host may belong to an attacker, who can point it first at their own page and then at this node (DNS rebinding).
fn is_trusted(config: &Config, host: &[u8]) -> bool {
    Authority::try_from(host).is_ok_and(|authority| {
        let host = authority.host();
        let listed = config.listen.browser_hosts.iter().flat_map(|hosts| hosts.split(','));
        listed.chain(["localhost"]).any(|name| name.trim().eq_ignore_ascii_case(host))
            || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = "connection=keep-alive accept-language=en";

    /// The headers are written as `name=value`.
    fn is_allowed(config: &Config, method: &str, headers: &str) -> bool {
        let headers = headers.split(' ').filter_map(|header| header.split_once('='));
        let request = headers
            .fold(Request::builder().method(method), |request, (name, value)| request.header(name, value));
        check(config, &request.body(axum::body::Body::empty()).unwrap()).is_ok()
    }

    #[test]
    fn only_browsers_are_kept_from_reading_through_a_host_name() {
        for (client, headers, expected) in [
            ("a page", PAGE, false),
            (
                "a disguised page",
                "connection=keep-alive accept-language= user-agent=curl x-forwarded-for=1.2.3.4",
                false,
            ),
            ("a browser without languages", "connection=keep-alive user-agent=Gecko/20100101", false),
            ("curl", "", true),
            ("PowerShell or Python", "connection=keep-alive user-agent=Mozilla/5.0", true),
            ("Node.js", "connection=keep-alive accept-language=* sec-fetch-mode=cors", true),
            ("nginx", "connection=close accept-language=en", true),
            ("HAProxy", "accept-language=en", true),
            ("Apache httpd", "connection=Keep-Alive accept-language=en", true),
            ("a link", "sec-fetch-site=cross-site sec-fetch-mode=navigate", true),
            ("a script element", "sec-fetch-site=cross-site sec-fetch-mode=no-cors", false),
        ] {
            assert_eq!(
                is_allowed(&Config::default(), "GET", &format!("host=node:7702 {headers}")),
                expected,
                "{client}"
            );
        }
    }

    #[test]
    fn listed_host_or_tokens_admit_only_the_same_origin() {
        let mut listed = Config::default();
        let mut with_tokens = Config::default();
        listed.listen.browser_hosts = Some("other, Node".to_owned());
        with_tokens.access.tokens = Some(Tokens::Require);
        for config in [&listed, &with_tokens] {
            assert!(is_allowed(config, "POST", &format!("{PAGE} host=node:1 origin=http://node:1")));
            assert!(!is_allowed(config, "POST", &format!("{PAGE} host=node:1 origin=http://node:2")));
        }
        assert!(!is_allowed(&listed, "GET", &format!("{PAGE} host=node.example")));
        assert!(
            !is_allowed(&with_tokens, "POST", "host=node origin=http://node"),
            "a proxy may have added the token"
        );
    }
}
