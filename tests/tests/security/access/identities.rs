//! A node that accepts tokens and client certificates, and requests with either.

use std::sync::Arc;

use duramen_tests::{Authority, Pair};
use hyper::{Request, Response};

use super::tls::{trusting, with_certificate};
use super::*;

pub(super) struct Site {
    pub(super) node: NodeProcess,
    pub(super) authority: Authority,
    pub(super) directory: TempDir,
}

impl Site {
    pub(super) fn start(client_certificates: &str) -> Result<Self> {
        let authority = Authority::new()?;
        let pair = authority.for_loopback()?;
        let (directory, node) = start_with_tokens(|settings| {
            with_certificate(settings, "listen", &pair)
                .set("listen.client_ca", &authority.file().to_string_lossy())
                .set("listen.client_certificates", client_certificates)
        })?;
        Ok(Self { node, authority, directory })
    }

    pub(super) fn ctl(&self, line: &str) -> Result<Tool> {
        Ok(trusting(&self.node, &self.authority.file())?.line(line))
    }

    pub(super) fn anonymous(&self) -> Result<Credentials> {
        Ok(Credentials::default().trusting(&self.authority.file())?)
    }

    pub(super) fn issue(&self, name: &str) -> Result<Pair> {
        self.authority.sign(&format!("URI:spiffe://example.org/{name}"), "clientAuth")
    }

    pub(super) fn presenting(&self, pair: &Pair) -> Result<Credentials> {
        Ok(self.anonymous()?.with_certificate(pair.certificate.as_ref(), pair.key.as_ref())?)
    }

    /// A secret, a certificate that is mapped by its subject, and one that is mapped by its URI, all with the same rights.
    pub(super) fn identities(&self, name: &str, rights: &str) -> Result<[Credentials; 3]> {
        let create = |rest: &str| self.ctl(&format!("token create --allow {rights} {name}{rest}"))?.succeed();
        let by_subject = self.issue("unmapped")?;
        create(&format!("-subject --subject-of {}", by_subject.certificate))?;
        create(&format!("-uri --uri spiffe://example.org/{name}"))?;
        Ok([
            self.anonymous()?.with_token(Secret::parse(&create("")?)?),
            self.presenting(&by_subject)?,
            self.presenting(&self.issue(name)?)?,
        ])
    }
}

/// Sends a request with TLS and HTTP/2, whatever the URL's scheme. Returns the first part of the response's body.
pub(super) async fn exchange(
    credentials: &Credentials,
    mut request: hyper::http::request::Builder,
    body: &[u8],
) -> Result<Response<String>> {
    if let Some(token) = credentials.token() {
        request = request.header("authorization", format!("Bearer {}", token.expose()));
    }
    let request = request.body(())?;
    let socket =
        tokio::net::TcpStream::connect(request.uri().authority().context("no host")?.as_str()).await?;
    socket.set_nodelay(true)?;
    let connector = tokio_rustls::TlsConnector::from(Arc::new(credentials.tls()?));
    let (mut calls, connection) =
        h2::client::handshake(connector.connect("127.0.0.1".try_into()?, socket).await?).await?;
    let (response, mut sender) = calls.send_request(request, body.is_empty())?;
    if !body.is_empty() {
        sender.send_data(body.to_vec().into(), true)?;
    }
    tokio::spawn(connection);
    let (head, mut body) = response.await?.into_parts();
    let first = body.data().await.and_then(Result::ok).unwrap_or_default();
    Ok(Response::from_parts(head, String::from_utf8_lossy(&first).into_owned()))
}

pub(super) async fn request(
    credentials: &Credentials,
    method: &str,
    url: &str,
    body: &str,
) -> Result<Response<String>> {
    let body = if matches!(method, "GET" | "DELETE") { "" } else { body };
    exchange(credentials, Request::builder().method(method).uri(url), body.as_bytes()).await
}
