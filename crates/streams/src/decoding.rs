//! Makes keys and values readable: those that name a schema of a Schema Registry, and integer keys.

use std::sync::Arc;

use duramen_api::{Code, Decoded, DecodedRecord, Error, Result};
use duramen_archive::Blocking;
use duramen_config::SchemaRegistry;
use duramen_schema::Error::{InvalidData, NoRegistry, UnknownSchema};
use duramen_schema::{Decoder, Framed, Registry, RegistryOptions, Text, split_prefix};
use duramen_types::TenantName;
use duramen_types::batch::{Record, RecordRef};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

/// How many pages of records a node decodes at once, apart from searches, and the size of text at which a page ends.
const MAX_RUNNING: usize = 4;
const PAGE_BYTES: usize = 3 << 20;
/// A key of eight bytes with a higher schema id is an integer. Looking each one up would cost a request for every record.
const MAX_AMBIGUOUS_ID: u32 = 1_000_000;

type TextResult = std::result::Result<Text, duramen_schema::Error>;

#[derive(Debug)]
pub struct Decoding {
    registry: Option<Arc<Registry>>,
    tenants: Vec<String>,
    blocking: Blocking,
    running: Arc<Semaphore>,
}

impl Decoding {
    pub fn new(config: &SchemaRegistry, blocking: Blocking) -> Self {
        let registry = config.url.clone().map(|url| {
            let mut options = RegistryOptions::default();
            options.url = url;
            options.credentials_file.clone_from(&config.credentials_file);
            options.ca.clone_from(&config.ca);
            Arc::new(Registry::new(options, Handle::current()))
        });
        let tenants = config.tenants.split(',').map(|name| name.trim().to_owned()).collect();
        Self { registry, tenants, blocking, running: Arc::new(Semaphore::new(MAX_RUNNING)) }
    }

    pub(crate) fn registry_of(&self, tenant: &TenantName) -> Option<Arc<Registry>> {
        let registry = self.registry.clone()?;
        self.tenants.iter().any(|name| name == "*" || name == tenant.as_str()).then_some(registry)
    }

    /// Decodes the keys and values of records. It returns fewer results if their text is large, but at least one.
    pub async fn page(&self, tenant: &TenantName, records: Vec<Record>) -> Result<Vec<DecodedRecord>> {
        let mut decoder = Decoder::new(self.registry_of(tenant));
        let permit = Arc::clone(&self.running).acquire_owned().await;
        let stop = CancellationToken::new();
        let _waiting = stop.clone().drop_guard();
        let decode = move || {
            let _permit = permit;
            let mut page = Vec::new();
            let mut bytes = 0;
            for Record { key, value, headers, .. } in &records {
                let headers = headers.iter().map(|(name, value)| (name.as_str(), value.as_deref()));
                let decoded =
                    decode_record(&mut decoder, Parts::new(key.as_deref(), value.as_deref(), headers));
                bytes += weight(&decoded);
                page.push(decoded);
                if bytes >= PAGE_BYTES || stop.is_cancelled() {
                    break;
                }
            }
            page
        };
        let page = self.blocking.run_in_background(decode).await;
        page.map_err(|error| Error::new(Code::Unavailable, format!("decoding was interrupted: {error}")))
    }
}

/// A record's key and value, and the schemas that its headers name for them.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Parts<'a> {
    pub(crate) key: Option<&'a [u8]>,
    pub(crate) value: Option<&'a [u8]>,
    key_by_header: Option<Framed<'a>>,
    value_by_header: Option<Framed<'a>>,
}

impl<'a> Parts<'a> {
    /// Collects a record's key and value, and the schemas that its headers name for them. Of repeated headers, the last one counts.
    fn new(
        key: Option<&'a [u8]>,
        value: Option<&'a [u8]>,
        headers: impl Iterator<Item = (&'a str, Option<&'a [u8]>)>,
    ) -> Self {
        let mut parts = Self { key, value, key_by_header: None, value_by_header: None };
        for (name, header) in headers {
            match name {
                Framed::KEY_HEADER => parts.key_by_header = by_header(header, key),
                Framed::VALUE_HEADER => parts.value_by_header = by_header(header, value),
                _ => {}
            }
        }
        parts
    }

    pub(crate) fn of(record: &RecordRef<'a>) -> Self {
        Self::new(record.key, record.value, record.headers())
    }

    pub(crate) const fn has_key_header(self) -> bool {
        self.key_by_header.is_some()
    }

    /// The value, if it names a schema. As in the registry's deserialisers, a header takes precedence over a prefix.
    pub(crate) fn framed_value(self) -> Option<Framed<'a>> {
        self.value_by_header.or_else(|| Framed::by_prefix(self.value?))
    }
}

fn by_header<'a>(header: Option<&'a [u8]>, body: Option<&'a [u8]>) -> Option<Framed<'a>> {
    Framed::by_header(header?, body?)
}

/// Decodes the parts that have a readable form. It may block on the registry.
pub(crate) fn decode_record(decoder: &mut Decoder, parts: Parts<'_>) -> DecodedRecord {
    let mut record = DecodedRecord::default();
    record.key = match decode_key(decoder, parts) {
        Some((id, result)) => Some(describe(id, result)),
        None => parts.key.and_then(integer),
    };
    record.value =
        parts.framed_value().map(|value| describe(value.schema_id(), decoder.decode_framed_leniently(value)));
    record
}

/// Returns `None` unless the key names a schema. Most 64-bit integers look as if they had the prefix, so the registry or the value must
/// confirm it.
pub(crate) fn decode_key(decoder: &mut Decoder, parts: Parts<'_>) -> Option<(Option<u32>, TextResult)> {
    if let Some(key) = parts.key_by_header {
        return Some((key.schema_id(), decoder.decode_framed_leniently(key)));
    }
    let key = parts.key?;
    let (id, body) =
        split_prefix(key).filter(|(id, _)| *id <= MAX_AMBIGUOUS_ID || big_endian(key).is_none())?;
    let result = decoder.decode_leniently(id, body);
    let lacks_schema = match result {
        Err(InvalidData(_)) => true,
        Err(ref error @ (NoRegistry | UnknownSchema)) => {
            let prefixed = parts.value.filter(|value| big_endian(value).is_none()).and_then(split_prefix);
            prefixed.is_none_or(|(id, body)| decoder.decode(id, body).err().as_ref() != Some(error))
        }
        _ => false,
    };
    (!lacks_schema || big_endian(key).is_none()).then_some((Some(id), result))
}

fn describe(id: Option<u32>, result: TextResult) -> Box<Decoded> {
    let mut decoded = Box::<Decoded>::default();
    decoded.schema_id = id;
    match result {
        Ok(Text { format, json, .. }) => {
            decoded.format = Some(format);
            decoded.json = Some(json);
        }
        Err(error) => decoded.error = Some(error.to_string()),
    }
    decoded
}

/// The number in a key from Kafka's serialisers for integers, unless the key is printable text.
fn integer(key: &[u8]) -> Option<Box<Decoded>> {
    let is_printable = |text: &str| !text.contains(|c: char| c.is_control() && !c.is_whitespace());
    let number = big_endian(key)?;
    if str::from_utf8(key).is_ok_and(is_printable) {
        return None;
    }
    let mut decoded = Box::<Decoded>::default();
    decoded.format = Some(if key.len() == 4 { "int32" } else { "int64" });
    decoded.json = Some(number.to_string());
    Some(decoded)
}

/// The signed number in four or eight bytes.
pub(crate) fn big_endian(bytes: &[u8]) -> Option<i64> {
    let short = bytes.try_into().map(i32::from_be_bytes).map(i64::from);
    short.or_else(|_| bytes.try_into().map(i64::from_be_bytes)).ok()
}

/// The memory that a record's text takes.
pub(crate) fn weight(record: &DecodedRecord) -> usize {
    let parts = record.key.iter().chain(&record.value);
    parts
        .map(|part| size_of::<Decoded>() + part.json.as_ref().or(part.error.as_ref()).map_or(0, String::len))
        .sum()
}
