//! A mock of the AWS services that issue credentials over HTTP.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use duramen_client::when;
use duramen_tests::Session;
use duramen_types::{Clock as _, SystemClock};
use http_body_util::BodyExt as _;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use parking_lot::Mutex;
use tokio::net::TcpListener;

/// A request that the mock received.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordedRequest {
    pub method: String,
    /// Path and query.
    pub target: String,
    pub headers: Vec<(String, String)>,
    pub body: String,
}

impl RecordedRequest {
    pub fn header(&self, name: &str) -> &str {
        self.headers.iter().find(|(given, _)| given == name).map_or("", |(_, value)| value)
    }
}

/// Status and body.
pub type MockResponse = (u16, String);

type Handler = dyn Fn(&RecordedRequest) -> MockResponse + Send + Sync;

/// A mock HTTP service on a loopback port. It responds with the most recently set handler, and records each request.
#[derive(Clone)]
pub struct MockService {
    pub address: SocketAddr,
    asked: Arc<Mutex<Vec<RecordedRequest>>>,
    handler: Arc<Mutex<Arc<Handler>>>,
}

impl MockService {
    pub async fn start(
        handler: impl Fn(&RecordedRequest) -> MockResponse + Send + Sync + 'static,
    ) -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await.context("no loopback port is free")?;
        let service = Self {
            address: listener.local_addr()?,
            asked: Arc::default(),
            handler: Arc::new(Mutex::new(Arc::new(handler))),
        };
        tokio::spawn(service.clone().serve(listener));
        Ok(service)
    }

    async fn serve(self, listener: TcpListener) {
        while let Ok((socket, _)) = listener.accept().await {
            let this = self.clone();
            let service = service_fn(move |request| {
                let this = this.clone();
                async move { this.answer(request).await }
            });
            tokio::spawn(async move {
                // The client notices and reports a broken connection.
                let _ =
                    Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(socket), service).await;
            });
        }
    }

    async fn answer(&self, request: Request<hyper::body::Incoming>) -> Result<Response<String>> {
        let (head, body) = request.into_parts();
        let body = body.collect().await?.to_bytes();
        let asked = RecordedRequest {
            method: head.method.to_string(),
            target: head.uri.to_string(),
            headers: head
                .headers
                .iter()
                .map(|(name, value)| Ok((name.to_string(), value.to_str()?.to_owned())))
                .collect::<Result<_>>()?,
            body: String::from_utf8(body.to_vec())?,
        };
        let handler = Arc::clone(&self.handler.lock());
        let (status, body) = handler(&asked);
        self.asked.lock().push(asked);
        // Only the instance metadata client reads this header, which gives the lifetime of its token.
        Ok(Response::builder()
            .status(status)
            .header("x-aws-ec2-metadata-token-ttl-seconds", "21600")
            .body(body)?)
    }

    /// Replaces the handler.
    pub fn set_handler(&self, handler: impl Fn(&RecordedRequest) -> MockResponse + Send + Sync + 'static) {
        *self.handler.lock() = Arc::new(handler);
    }

    /// Returns and clears the requests recorded since the last call.
    pub fn asked(&self) -> Vec<RecordedRequest> {
        std::mem::take(&mut *self.asked.lock())
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }
}

/// Formats the time that is `later` from now.
fn expiration(later: Duration) -> Result<String> {
    let at = SystemClock::new().now().after(later);
    Ok(when::format(at))
}

/// Formats a session as the container credentials endpoint and the instance metadata service do.
pub fn json(session: &Session, lasts: Duration) -> Result<String> {
    let answer = serde_json::json!({
        "Code": "Success",
        "Type": "AWS-HMAC",
        "AccessKeyId": session.access_key,
        "SecretAccessKey": session.secret_key,
        "Token": session.token,
        "Expiration": expiration(lasts)?,
    });
    Ok(answer.to_string())
}

/// Formats a session as the STS response to `action`.
pub fn xml(action: &str, session: &Session, lasts: Duration) -> Result<String> {
    let Session { access_key, secret_key, token } = session;
    let expiration = expiration(lasts)?;
    Ok(format!(
        "<{action}Response xmlns=\"https://sts.amazonaws.com/doc/2011-06-15/\"><{action}Result><Credentials>\
         <AccessKeyId>{access_key}</AccessKeyId><SecretAccessKey>{secret_key}</SecretAccessKey>\
         <SessionToken>{token}</SessionToken><Expiration>{expiration}</Expiration>\
         </Credentials></{action}Result></{action}Response>"
    ))
}

/// Formats an STS error response.
pub fn xml_error(code: &str, message: &str) -> String {
    format!(
        "<ErrorResponse xmlns=\"https://sts.amazonaws.com/doc/2011-06-15/\"><Error><Type>Sender</Type>\
         <Code>{code}</Code><Message>{message}</Message></Error><RequestId>1</RequestId></ErrorResponse>"
    )
}
