//! Caches schemas, and limits how long a request waits for the registry.

use std::sync::Arc;
use std::time::Duration;

use foyer_memory::{Cache, CacheBuilder};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::Instant;

use crate::client::{Client, RegistryOptions};
use crate::framing::{Framed, SchemaKey};
use crate::schema::Schema;
use crate::{Error, Text, json};

/// The size of the cached schemas' texts, and what each entry counts in addition.
const CACHE_BYTES: usize = 8 << 20;
const ENTRY_BYTES: usize = 2048;
/// A registry that was restored or rebuilt may give an id to another schema.
const REFRESH_AFTER: Duration = Duration::from_secs(60);
const RETRY_AFTER: Duration = Duration::from_secs(10);
/// A decoder starts no further download once it has waited this long in total.
const MAX_WAIT: Duration = Duration::from_secs(3);

#[derive(Debug, Clone)]
struct Entry {
    schema: Result<Arc<Schema>, Error>,
    bytes: usize,
    expires: Instant,
}

#[derive(Debug, Clone)]
enum Connection {
    Ready(Client),
    /// No request is sent before this time.
    Closed(Instant),
}

/// A Schema Registry. It is contacted only when a record needs it.
#[derive(Debug)]
pub struct Registry {
    options: RegistryOptions,
    runtime: Handle,
    connection: Mutex<Connection>,
    cache: Cache<SchemaKey, Entry>,
}

impl Registry {
    /// Requests run on `runtime`, so decoders must run outside its worker threads.
    pub fn new(options: RegistryOptions, runtime: Handle) -> Self {
        let weight = |_: &SchemaKey, entry: &Entry| ENTRY_BYTES + entry.bytes;
        let cache = CacheBuilder::new(CACHE_BYTES).with_shards(1).with_weighter(weight).build();
        Self { options, runtime, connection: Mutex::new(Connection::Closed(Instant::now())), cache }
    }

    /// Downloads a schema. If the registry fails, the `expired` entry stays in use.
    fn load(&self, id: SchemaKey, expired: Option<Entry>) -> Entry {
        let connection = self.connection.lock().clone();
        let client = match connection {
            Connection::Closed(expires) if Instant::now() < expires => {
                return Entry::after_failure(Error::Unreachable, expired, expires);
            }
            Connection::Closed(_) => Client::new(&self.options, &self.runtime),
            Connection::Ready(client) => Ok(client),
        };
        let source = client.and_then(|client| {
            *self.connection.lock() = Connection::Ready(client.clone());
            client.download(id)
        });
        let now = Instant::now();
        match source {
            Ok(source) => Entry {
                bytes: source.bytes(),
                schema: Schema::parse(source).map(Arc::new),
                expires: now + REFRESH_AFTER,
            },
            Err(error) => {
                if error == Error::Unreachable {
                    *self.connection.lock() = Connection::Closed(now + RETRY_AFTER);
                }
                Entry::after_failure(error, expired, now + RETRY_AFTER)
            }
        }
    }
}

impl Entry {
    fn after_failure(error: Error, previous: Option<Self>, expires: Instant) -> Self {
        match previous {
            Some(previous) if previous.schema.is_ok() => Self { expires, ..previous },
            _ => Self { schema: Err(error), bytes: 0, expires },
        }
    }
}

/// Decodes the records of one response.
#[derive(Debug)]
pub struct Decoder {
    registry: Option<Arc<Registry>>,
    waited: Duration,
}

impl Decoder {
    pub const fn new(registry: Option<Arc<Registry>>) -> Self {
        Self { registry, waited: Duration::ZERO }
    }

    /// Decodes the result of [`split_prefix`](crate::split_prefix).
    pub fn decode(&mut self, id: u32, body: &[u8]) -> Result<Text, Error> {
        self.decode_framed(Framed::new(id, body))
    }

    /// Like [`Self::decode`], but accepts a JSON object if the registry can't say what its schema is.
    pub fn decode_leniently(&mut self, id: u32, body: &[u8]) -> Result<Text, Error> {
        self.decode_framed_leniently(Framed::new(id, body))
    }

    #[doc(hidden)]
    pub fn decode_framed(&mut self, Framed { schema, indexes, body }: Framed<'_>) -> Result<Text, Error> {
        let schema = self.schema(schema)?;
        if indexes.is_empty() || !matches!(*schema, Schema::Protobuf(_)) {
            return schema.decode(body);
        }
        schema.decode(&[indexes, body].concat())
    }

    /// The counterpart of [`Self::decode_leniently`].
    #[doc(hidden)]
    pub fn decode_framed_leniently(&mut self, framed: Framed<'_>) -> Result<Text, Error> {
        let body = framed.body;
        self.decode_framed(framed).or_else(|error| match error {
            Error::InvalidData(_) | Error::UnknownSchema | Error::TooLarge => Err(error),
            _ if body.starts_with(b"{") => json::decode(body).or(Err(error)),
            _ => Err(error),
        })
    }

    fn schema(&mut self, id: SchemaKey) -> Result<Arc<Schema>, Error> {
        let registry = self.registry.as_ref().ok_or(Error::NoRegistry)?;
        let now = Instant::now();
        match registry.cache.get(&id).map(|cached| cached.value().clone()) {
            Some(entry) if now < entry.expires || self.waited >= MAX_WAIT => entry.schema,
            None if self.waited >= MAX_WAIT => Err(Error::TimedOut),
            expired => {
                let entry = registry.load(id, expired);
                self.waited += now.elapsed();
                registry.cache.insert(id, entry.clone());
                entry.schema
            }
        }
    }
}
