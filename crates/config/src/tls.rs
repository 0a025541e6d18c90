//! Certificates, read again when their files change.
//!
//! The files' bytes are compared, so it does not matter how they were replaced. Each change makes whole new configurations: no session is
//! resumed that an older authority vouched for.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use arc_swap::ArcSwap;
use rustls::client::danger::ServerCertVerifier as _;
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::{Acceptor, WebPkiClientVerifier};
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio_rustls::{LazyConfigAcceptor, TlsConnector, TlsStream};
use tokio_util::either::Either;
use x509_cert::der::Decode as _;

use crate::{Listen, Peers};

/// A connection, with TLS or without.
pub type Connection = Either<TcpStream, Box<TlsStream<TcpStream>>>;

/// What some ports show of themselves and, between nodes, ask of the other side.
pub struct Certificate {
    files: Files,
    loaded: ArcSwap<Loaded>,
    signing: Semaphore,
}

#[derive(Debug)]
struct Files {
    /// The section of their settings.
    section: &'static str,
    ports: &'static [&'static str],
    certificate: PathBuf,
    key: PathBuf,
    /// Between nodes: the authorities, and the name that both sides have.
    mutual: Option<(PathBuf, ServerName<'static>)>,
}

struct Loaded {
    /// Of certificate, key and authorities.
    bytes: [Vec<u8>; 3],
    server: Arc<ServerConfig>,
    client: Option<Arc<ClientConfig>>,
    /// Seconds since 1970.
    valid: std::ops::Range<u64>,
}

impl std::fmt::Debug for Certificate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.files.fmt(f)
    }
}

impl Certificate {
    /// Of the ports for clients and operators, if they have one.
    pub fn of_listeners(listen: &Listen) -> Result<Option<Arc<Self>>, String> {
        let (Some(certificate), Some(key)) = (listen.certificate.clone(), listen.key.clone()) else {
            return Ok(None);
        };
        Self::load(Files { section: "listen", ports: &["clients", "admin"], certificate, key, mutual: None })
    }

    /// Between nodes, if they have one.
    pub fn of_peers(peers: &Peers) -> Result<Option<Arc<Self>>, String> {
        let Peers { certificate: Some(certificate), key: Some(key), ca: Some(ca), name } = peers.clone()
        else {
            return Ok(None);
        };
        let name = name.try_into().map_err(|_| format!("peers.name: {:?} is not a DNS name", peers.name))?;
        Self::load(Files { section: "peers", ports: &["peers"], certificate, key, mutual: Some((ca, name)) })
    }

    fn load(files: Files) -> Result<Option<Arc<Self>>, String> {
        let loaded = ArcSwap::from_pointee(files.parse(files.read()?)?);
        let signing = Semaphore::new(std::thread::available_parallelism().map_or(1, usize::from));
        Ok(Some(Arc::new(Self { files, loaded, signing })))
    }

    /// The ports that present this certificate, as metric labels.
    pub const fn ports(&self) -> &'static [&'static str] {
        self.files.ports
    }

    /// Seconds until the certificate in use expires; negative if it has expired.
    pub fn seconds_left(&self) -> f64 {
        self.loaded.load().valid.end as f64 - UnixTime::now().as_secs() as f64
    }

    /// Reads the files again, which blocks, and uses them if they have changed. After an error the old certificate stays in use.
    pub fn renew(&self) -> Result<(), String> {
        let (bytes, file) = (self.files.read()?, self.files.certificate.display());
        if bytes != self.loaded.load().bytes {
            let loaded = self.files.parse(bytes)?;
            if !loaded.valid.contains(&UnixTime::now().as_secs()) {
                return Err(format!("{file} has expired, or is not valid yet"));
            }
            self.loaded.store(Arc::new(loaded));
            tracing::info!(%file, "a new certificate is in use");
        }
        Ok(())
    }

    /// The server's side of a handshake. The caller sets the time limit.
    pub async fn accept(&self, connection: TcpStream) -> io::Result<Connection> {
        let hello = LazyConfigAcceptor::new(Acceptor::default(), connection).await?;
        let handshake = {
            // Only for the signature, so that silent clients hold nothing. Requests that are ready go first.
            let _turn = self.signing.acquire().await;
            tokio::task::yield_now().await;
            hello.into_stream(Arc::clone(&self.loaded.load().server))
        };
        let mut stream = handshake.await?;
        if let Some((_, name)) = &self.files.mutual {
            let shown = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
            let shown = shown.ok_or(rustls::Error::NoCertificatesPresented);
            shown.and_then(|shown| verify_server_name(&shown.try_into()?, name)).map_err(io::Error::other)?;
            // In TLS 1.3 the other node would otherwise send requests before it knows that it is accepted.
            stream.write_u8(0).await?;
            stream.flush().await?;
        }
        Ok(Connection::Right(Box::new(stream.into())))
    }

    /// The handshake of a node that asks another.
    pub async fn connect(&self, connection: TcpStream) -> io::Result<Connection> {
        let (config, (_, name)) = self
            .loaded
            .load()
            .client
            .clone()
            .zip(self.files.mutual.clone())
            .ok_or(io::ErrorKind::Unsupported)?;
        let mut stream = TlsConnector::from(config).connect(name, connection).await?;
        stream.read_u8().await?;
        Ok(Connection::Right(Box::new(stream.into())))
    }
}

impl Files {
    fn read(&self) -> Result<[Vec<u8>; 3], String> {
        let read = |setting, file: &PathBuf| match std::fs::read(file) {
            Ok(bytes) => Ok(bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes).to_vec()),
            Err(error) => {
                Err(format!("{}.{setting}: {} can't be read: {error}", self.section, file.display()))
            }
        };
        let authorities = self.mutual.as_ref().map(|(ca, _)| read("ca", ca)).transpose()?;
        Ok([
            read("certificate", &self.certificate)?,
            read("key", &self.key)?,
            authorities.unwrap_or_default(),
        ])
    }

    /// No error repeats anything of a file: it may be the key.
    fn parse(&self, bytes: [Vec<u8>; 3]) -> Result<Loaded, String> {
        let (section, file, key_file) = (self.section, self.certificate.display(), self.key.display());
        let no_certificate = || format!("{section}.certificate: {file} is not a whole certificate in PEM");
        let chain = certificates(&bytes[0]).ok_or_else(no_certificate)?;
        let own = x509_cert::Certificate::from_der(&chain[0]).map_err(|_| no_certificate())?;
        let validity = own.tbs_certificate().validity();
        let valid =
            validity.not_before.to_unix_duration().as_secs()..validity.not_after.to_unix_duration().as_secs();
        let key = PrivateKeyDer::from_pem_slice(&bytes[1]).map_err(|_| {
            format!("{section}.key: {key_file} is not a private key in PEM without a password")
        })?;
        let unfit = |error| match error {
            rustls::Error::InconsistentKeys(_) => {
                format!("{section}.key: {key_file} is not the key of {file}")
            }
            error => format!(
                "{section}.certificate: {file} and its key can't be used ({error}): it takes X.509 version 3, \
                 with RSA of 2048 to 4096 bits, P-256, P-384 or Ed25519"
            ),
        };
        let provider = || Arc::new(rustls::crypto::ring::default_provider());
        let server = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(unfit)?;
        let Some((ca, name)) = &self.mutual else {
            let mut server = server.with_no_client_auth().with_single_cert(chain, key).map_err(unfit)?;
            server.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
            return Ok(Loaded { bytes, server: Arc::new(server), client: None, valid });
        };
        let no_authority = || format!("peers.ca: {} has no whole certificates in PEM", ca.display());
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates(&bytes[2]).ok_or_else(no_authority)?);
        let roots = Arc::new(roots);
        let of_servers = WebPkiServerVerifier::builder_with_provider(Arc::clone(&roots), provider()).build();
        let of_clients = WebPkiClientVerifier::builder_with_provider(roots, provider()).build();
        let (of_servers, of_clients) = of_servers.ok().zip(of_clients.ok()).ok_or_else(no_authority)?;
        of_servers
            .verify_server_cert(&chain[0], &chain[1..], name, &[], UnixTime::now())
            .and_then(|_| of_clients.verify_client_cert(&chain[0], &chain[1..], UnixTime::now()))
            .map_err(|error| {
                format!(
                    "peers.certificate: other nodes would refuse {file} ({error}). It must be signed by \
                     peers.ca, have the DNS name {}, and allow both serverAuth and clientAuth",
                    name.to_str()
                )
            })?;
        let server = server
            .with_client_cert_verifier(of_clients)
            .with_single_cert(chain.clone(), key.clone_key())
            .map_err(unfit)?;
        let client = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
        let client = client
            .and_then(|client| client.with_webpki_verifier(of_servers).with_client_auth_cert(chain, key))
            .map_err(unfit)?;
        Ok(Loaded { bytes, server: Arc::new(server), client: Some(Arc::new(client)), valid })
    }
}

/// At least one.
fn certificates(pem: &[u8]) -> Option<Vec<CertificateDer<'static>>> {
    CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>().ok().filter(|all| !all.is_empty())
}
