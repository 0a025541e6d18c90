//! One authenticated connection, with one request at a time.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::{ApiKey, ApiVersionsRequest, RequestHeader};
use kafka_protocol::protocol::Encodable as _;
use rustls::ProtocolVersion;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use super::apis::{Api, Needed, decode};
use super::{check, sasl, text, tls};
use crate::config::{KafkaConfig, Security, Tls};
use crate::{Error, Result};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest time without a byte from the broker. It exceeds the timeouts within requests.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(40);
/// Brokers and load balancers close idle connections.
const MAX_IDLE: Duration = Duration::from_secs(120);
/// The size limit of a response, which has room for the largest batch that a node can accept.
const MAX_RESPONSE_BYTES: usize = 40 << 20;

trait Socket: AsyncRead + AsyncWrite + Unpin + Debug {}
impl<T: AsyncRead + AsyncWrite + Unpin + Debug> Socket for T {}

/// A connection to one Kafka broker. It must be dropped after an error or a cancelled call.
#[derive(Debug)]
pub(crate) struct Connection {
    pub(super) address: String,
    pub(crate) client_id: &'static str,
    socket: Box<dyn Socket>,
    versions: BTreeMap<i16, RangeInclusive<i16>>,
    correlation_id: i32,
    last_used: Instant,
    /// Shortly before the SASL session ends.
    expires: Option<Instant>,
}

impl Connection {
    pub(super) async fn open(config: &KafkaConfig, address: &str) -> Result<Self> {
        let Security { tls, login } = Security::load(config)?;
        let opened = timeout(CONNECT_TIMEOUT, Self::negotiate(tls, address)).await;
        let mut connection = opened.map_err(|_| failed(address, &io::ErrorKind::TimedOut.into()))??;
        let start = Instant::now();
        let lifetime = sasl::authenticate(&mut connection, login).await?;
        connection.expires = lifetime.and_then(|lifetime| start.checked_add(lifetime / 4 * 3));
        Ok(connection)
    }

    async fn negotiate(tls: Option<Tls>, address: &str) -> Result<Self> {
        let plain = TcpStream::connect(address).await.map_err(|error| failed(address, &error))?;
        plain.set_nodelay(true).map_err(|error| failed(address, &error))?;
        let socket: Box<dyn Socket> = match tls {
            Some(tls) => {
                let requires_tls_1_3 = tls.requires_tls_1_3;
                let stream =
                    tls::connect(tls, address, plain)?.await.map_err(|error| failed(address, &error))?;
                if requires_tls_1_3 && stream.get_ref().1.protocol_version() != Some(ProtocolVersion::TLSv1_3)
                {
                    let reason = "it doesn't offer TLS 1.3, which ssl.enabled.protocols requires".to_owned();
                    return Err(Error::Authentication { address: address.to_owned(), reason });
                }
                Box::new(stream)
            }
            None => Box::new(plain),
        };
        let mut connection = Self {
            address: address.to_owned(),
            client_id: "duramen-mirror",
            socket,
            versions: BTreeMap::new(),
            correlation_id: 0,
            last_used: Instant::now(),
            expires: None,
        };
        let supported = connection.call_version(&ApiVersionsRequest::default(), 0).await?;
        check(supported.error_code, None, format_args!("the request for its versions"))?;
        connection.versions =
            supported.api_keys.iter().map(|api| (api.api_key, api.min_version..=api.max_version)).collect();
        Ok(connection)
    }

    pub(crate) fn is_usable(&self) -> bool {
        self.last_used.elapsed() < MAX_IDLE && self.expires.is_none_or(|expires| Instant::now() < expires)
    }

    /// Whether the broker keeps Apache Kafka's log files, in which only compaction leaves gaps. Duramen omits aborted records too.
    pub(crate) fn has_dense_log(&self) -> bool {
        self.versions.contains_key(&(ApiKey::AlterReplicaLogDirs as i16))
    }

    /// The newest version of the API that both sides know.
    pub(super) fn version_of(&self, api: &Needed) -> Result<i16> {
        let supported = self.versions.get(&api.key);
        let version =
            supported.and_then(|supported| api.versions.clone().rfind(|own| supported.contains(own)));
        version.ok_or_else(|| Error::Unsupported { address: self.address.clone(), api: api.name })
    }

    pub(crate) async fn call<R: Api>(&mut self, request: &R) -> Result<R::Response> {
        let version = self.version_of(&Needed::of::<R>())?;
        self.call_version(request, version).await
    }

    async fn call_version<R: Api>(&mut self, request: &R, version: i16) -> Result<R::Response> {
        self.correlation_id = self.correlation_id.wrapping_add(1);
        let header = RequestHeader::default()
            .with_request_api_key(R::KEY)
            .with_request_api_version(version)
            .with_correlation_id(self.correlation_id)
            .with_client_id(Some(text(self.client_id)));
        let mut frame = vec![0; 4];
        let encoded = header
            .encode(&mut frame, R::header_version(version))
            .and_then(|()| request.encode(&mut frame, version));
        encoded.map_err(|error| Error::Config(format!("can't encode a {} request: {error}", R::NAME)))?;
        let response = self.exchange(frame).await.map_err(|error| failed(&self.address, &error))?;
        self.last_used = Instant::now();
        let decoded = response.and_then(|response| decode::<R>(&response, version));
        decoded.ok_or_else(|| Error::Malformed { address: self.address.clone(), api: R::NAME })
    }

    /// Returns the response after its correlation id, or `None` if its size or its id is wrong.
    async fn exchange(&mut self, mut frame: Vec<u8>) -> io::Result<Option<Bytes>> {
        let size = u32::try_from(frame.len() - 4).map_err(io::Error::other)?;
        frame[..4].copy_from_slice(&size.to_be_bytes());
        let send = async {
            self.socket.write_all(&frame).await?;
            self.socket.flush().await?;
            self.socket.read_u32().await
        };
        let size = timeout(SILENCE_TIMEOUT, send).await?? as usize;
        if !(4..=MAX_RESPONSE_BYTES).contains(&size) {
            return Ok(None);
        }
        let mut response = Vec::with_capacity(size);
        let mut rest = (&mut self.socket).take(size as u64);
        while response.len() < size {
            if timeout(SILENCE_TIMEOUT, rest.read_buf(&mut response)).await?? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(response.starts_with(&self.correlation_id.to_be_bytes()).then(|| Bytes::from(response).slice(4..)))
    }
}

fn failed(address: &str, error: &io::Error) -> Error {
    let address = address.to_owned();
    match (error.kind(), error.get_ref()) {
        (_, Some(cause)) if cause.is::<rustls::Error>() => {
            let text = cause.to_string();
            let reason = if text.contains("UnsupportedCertVersion") {
                "TLS: its certificate has X.509 version 1, which needs a properties file that names a trust store".to_owned()
            } else {
                format!("TLS: {text}")
            };
            Error::Authentication { address, reason }
        }
        (io::ErrorKind::UnexpectedEof, _) => {
            Error::Unreachable { address, reason: "it has closed the connection".to_owned() }
        }
        _ => Error::Unreachable { address, reason: error.to_string() },
    }
}
