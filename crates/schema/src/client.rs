//! Downloads a schema and its references with the registry's HTTP API.

use std::collections::BTreeSet;
use std::error::Error as StdError;
use std::iter::successors;
use std::path::PathBuf;
use std::time::Duration;

use duramen_text::encoding::{read_small, read_small_bytes};
use duramen_tls::{CertificateFile, Pinning};
use serde::Deserialize;
use tokio::runtime::Handle;
use url::Url;

use crate::Error;
use crate::framing::SchemaKey;
use crate::schema::Source;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The limits of one schema with its references.
const MAX_SOURCE_BYTES: usize = 4 << 20;
const MAX_REFERENCES: usize = 100;
/// The registry's error code for an unknown id. Any other 404 may come from a wrong URL.
const SCHEMA_NOT_FOUND: u32 = 40403;

type Cause = Box<dyn StdError + Send + Sync>;

#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct RegistryOptions {
    pub url: String,
    /// A file with `USER:PASSWORD`.
    pub credentials_file: Option<PathBuf>,
    /// The certificates to trust instead of the system's.
    pub ca: Option<PathBuf>,
}

#[derive(Debug, Default, Deserialize)]
struct Document {
    schema: Option<String>,
    #[serde(rename = "schemaType")]
    kind: Option<String>,
    references: Option<Vec<Reference>>,
    error_code: Option<u32>,
}

#[derive(Debug, Deserialize)]
struct Reference {
    name: String,
    subject: String,
    version: i64,
}

#[derive(Debug, Clone)]
pub(crate) struct Client {
    http: reqwest::Client,
    url: Url,
    credentials_file: Option<PathBuf>,
    runtime: Handle,
}

impl Client {
    pub(crate) fn new(options: &RegistryOptions, runtime: &Handle) -> Result<Self, Error> {
        let build = || {
            let url = Url::parse(&options.url)?;
            let trusted = match &options.ca {
                Some(file) => {
                    let read =
                        || Ok::<_, Cause>(CertificateFile::parse(&read_small_bytes(file)?)?.certificates);
                    read().map_err(|error| format!("schema_registry.ca: {error}"))?
                }
                None if url.scheme() == "https" => rustls_native_certs::load_native_certs().certs,
                None => Vec::new(),
            };
            let http = reqwest::Client::builder()
                .tls_backend_preconfigured(duramen_tls::client_config(trusted, Pinning::NameAndValidity)?)
                .redirect(reqwest::redirect::Policy::none())
                .no_proxy()
                .timeout(REQUEST_TIMEOUT);
            Ok(Self {
                http: http.build()?,
                url,
                credentials_file: options.credentials_file.clone(),
                runtime: runtime.clone(),
            })
        };
        build().map_err(unreachable)
    }

    pub(crate) fn download(&self, key: SchemaKey) -> Result<Source, Error> {
        let (collection, name) = key.path();
        let Document { schema, kind, references, .. } = self.get(&["schemas", collection, &name], None)?;
        let kind = kind.unwrap_or_else(|| "AVRO".to_owned());
        let mut source = Source { kind, text: schema.unwrap_or_default(), references: Vec::new() };
        if source.kind != "JSON" {
            self.add_references(references, &mut source, &mut BTreeSet::new())?;
        }
        Ok(source)
    }

    fn add_references(
        &self,
        references: Option<Vec<Reference>>,
        source: &mut Source,
        seen: &mut BTreeSet<String>,
    ) -> Result<(), Error> {
        for Reference { name, subject, version } in references.into_iter().flatten() {
            if !seen.insert(name.clone()) {
                continue;
            }
            if seen.len() > MAX_REFERENCES || source.bytes() > MAX_SOURCE_BYTES {
                return Err(Error::schema("its references are too many or too large"));
            }
            // Old records outlive their subjects.
            let document =
                self.get(&["subjects", &subject, "versions", &version.to_string()], Some("deleted=true"));
            let document = document.map_err(|error| match error {
                Error::UnknownSchema | Error::UnexpectedResponse(404) => {
                    Error::schema(format_args!("its reference {name} is missing"))
                }
                error => error,
            })?;
            // It counts against the limit at once, and then moves behind its own references.
            let position = source.references.len();
            source.references.push((name, document.schema.unwrap_or_default()));
            self.add_references(document.references, source, seen)?;
            source.references[position..].rotate_left(1);
        }
        Ok(())
    }

    fn get(&self, path: &[&str], query: Option<&str>) -> Result<Document, Error> {
        let (status, body) = self.request(path, query).map_err(unreachable)?;
        if body.len() > MAX_SOURCE_BYTES {
            return Err(Error::schema("it is too large"));
        }
        match serde_json::from_slice(&body).unwrap_or_default() {
            document @ Document { schema: Some(_), .. } if status == 200 => Ok(document),
            Document { error_code: Some(SCHEMA_NOT_FOUND), .. } => Err(Error::UnknownSchema),
            _ => Err(Error::UnexpectedResponse(status)),
        }
    }

    /// Returns the status and the body, which is cut off once it exceeds the limit.
    fn request(&self, path: &[&str], query: Option<&str>) -> Result<(u16, Vec<u8>), Cause> {
        let mut url = self.url.clone();
        url.path_segments_mut().map_err(|()| "the URL has no host")?.pop_if_empty().extend(path);
        url.set_query(query);
        let mut request = self.http.get(url);
        if let Some(file) = &self.credentials_file {
            let text =
                read_small(file).map_err(|error| format!("schema_registry.credentials_file: {error}"))?;
            let (user, password) = text
                .trim()
                .split_once(':')
                .ok_or("schema_registry.credentials_file must contain USER:PASSWORD")?;
            request = request.basic_auth(user, Some(password));
        }
        // Unlike `Handle::block_on`, a task fails without a panic if the runtime shuts down.
        let exchange = self.runtime.spawn(async {
            let mut response = request.send().await?;
            let mut body = Vec::new();
            while body.len() <= MAX_SOURCE_BYTES
                && let Some(chunk) = response.chunk().await?
            {
                body.extend_from_slice(&chunk);
            }
            Ok((response.status().as_u16(), body))
        });
        futures::executor::block_on(exchange)?
    }
}

fn unreachable(cause: Cause) -> Error {
    let causes = successors(Some(&*cause as &dyn StdError), |cause| (*cause).source());
    let reason = Vec::from_iter(causes.map(ToString::to_string)).join(": ");
    tracing::warn!(reason, "failed to reach the schema registry");
    Error::Unreachable
}
