//! The ways in which a key or value names its schema.

use crate::split_prefix;

/// The first byte of a header that has a GUID.
const GUID_VERSION: u8 = 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum SchemaKey {
    Id(u32),
    Guid(u128),
}

/// A key or value that names its schema.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Framed<'a> {
    pub(crate) schema: SchemaKey,
    /// The indexes that select a Protobuf message type, if they are in a header instead of at the start of the body.
    pub(crate) indexes: &'a [u8],
    pub(crate) body: &'a [u8],
}

impl<'a> Framed<'a> {
    pub const KEY_HEADER: &'static str = "__key_schema_id";
    pub const VALUE_HEADER: &'static str = "__value_schema_id";

    pub(crate) const fn new(id: u32, body: &'a [u8]) -> Self {
        Self { schema: SchemaKey::Id(id), indexes: &[], body }
    }

    /// `None` unless the bytes have the prefix.
    pub fn by_prefix(bytes: &'a [u8]) -> Option<Self> {
        split_prefix(bytes).map(|(id, body)| Self::new(id, body))
    }

    /// `None` unless the header's value has the form of the prefix, or is the byte 1 and a GUID.
    pub fn by_header(header: &'a [u8], body: &'a [u8]) -> Option<Self> {
        if let Some((id, indexes)) = split_prefix(header) {
            return Some(Self { schema: SchemaKey::Id(id), indexes, body });
        }
        let (guid, indexes) = header.strip_prefix(&[GUID_VERSION])?.split_first_chunk()?;
        Some(Self { schema: SchemaKey::Guid(u128::from_be_bytes(*guid)), indexes, body })
    }

    /// `None` for a GUID.
    pub const fn schema_id(self) -> Option<u32> {
        match self.schema {
            SchemaKey::Id(id) => Some(id),
            SchemaKey::Guid(_) => None,
        }
    }
}

impl SchemaKey {
    /// The collection and the name of the schema in the registry's API.
    pub(crate) fn path(self) -> (&'static str, String) {
        match self {
            Self::Id(id) => ("ids", id.to_string()),
            Self::Guid(guid) => {
                let digits = format!("{guid:032x}");
                ("guids", [0..8, 8..12, 12..16, 16..20, 20..32].map(|group| &digits[group]).join("-"))
            }
        }
    }
}
