//! A schema of any format.

use std::panic::{AssertUnwindSafe, catch_unwind};

use parking_lot::Mutex;

use crate::avro::AvroSchema;
use crate::protobuf::ProtobufSchema;
use crate::{Error, Text, json};

/// A decoded body can take two hundred times its size, so larger ones are decoded one at a time.
pub(crate) const SMALL_BODY_BYTES: usize = 64 << 10;
const MAX_BODY_BYTES: usize = 1 << 20;

/// A schema as the registry has it.
#[derive(Debug, Default)]
pub(crate) struct Source {
    /// `AVRO`, `PROTOBUF` or `JSON`.
    pub(crate) kind: String,
    pub(crate) text: String,
    /// The names and texts of all schemas that it needs. Each comes after its own references.
    pub(crate) references: Vec<(String, String)>,
}

impl Source {
    pub(crate) fn bytes(&self) -> usize {
        self.text.len() + self.references.iter().map(|(_, text)| text.len()).sum::<usize>()
    }
}

#[derive(Debug)]
pub(crate) enum Schema {
    Avro(AvroSchema),
    Protobuf(ProtobufSchema),
    Json,
}

impl Schema {
    pub(crate) fn parse(source: Source) -> Result<Self, Error> {
        match source.kind.as_str() {
            "AVRO" => contained(|| AvroSchema::parse(&source)).map(Self::Avro),
            "PROTOBUF" => contained(|| ProtobufSchema::parse(source)).map(Self::Protobuf),
            "JSON" => Ok(Self::Json),
            other => Err(Error::schema(format_args!("its type {other} is unknown"))),
        }
    }

    pub(crate) fn decode(&self, body: &[u8]) -> Result<Text, Error> {
        static LARGE_BODY: Mutex<()> = Mutex::new(());
        let _turn = (body.len() > SMALL_BODY_BYTES).then(|| LARGE_BODY.lock());
        match self {
            _ if body.len() > MAX_BODY_BYTES => Err(Error::TooLarge),
            Self::Avro(schema) => contained(|| schema.decode(body)),
            Self::Protobuf(schema) => contained(|| schema.decode(body)),
            Self::Json => json::decode(body),
        }
    }
}

/// The libraries accept some malformed schemas, and then panic. They change no shared state.
fn contained<T>(work: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| Err(Error::schema("it is malformed")))
}
