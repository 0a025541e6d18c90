//! The encodings of `node.json`.
//!
//! | Version | Meaning |
//! | --- | --- |
//! | 1 | A single node at the base feature level |
//! | 2 | A cluster member at the base feature level |
//! | 3 | Either of them, pinned at a higher level. It adds the fields `level` and `member`. |

use std::path::Path;

use duramen_types::{DecodeError, FeatureLevel};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::{Error, FORMAT_VERSION, MEMBER_VERSION, NODE, NodeDescription, VersionOnly};

const PINNED_VERSION: u32 = 3;

/// The content of `node.json`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeFile {
    /// The node's description. Its `format_version` is [`FORMAT_VERSION`] or [`MEMBER_VERSION`], even if the file has version 3.
    pub description: NodeDescription,
    /// Releases that don't support this level reject the directory.
    pub pin: FeatureLevel,
}

#[derive(Serialize, Deserialize)]
struct PinnedFields<T> {
    #[serde(flatten)]
    description: T,
    level: u32,
    member: bool,
}

impl NodeFile {
    /// Decodes the file of the directory `root`.
    pub fn decode(bytes: &[u8], root: &Path) -> Result<Self, Error> {
        let malformed = |reason: String| Error::Malformed { file: root.join(NODE), reason };
        let invalid = |error: serde_json::Error| malformed(error.to_string());
        let newer = |found, newest| Error::Newer { dir: root.to_owned(), found, newest };
        // The version and the level are checked first, because a newer release may write fields that this release doesn't know.
        let VersionOnly { format_version } = serde_json::from_slice(bytes).map_err(invalid)?;
        if format_version > PINNED_VERSION {
            return Err(newer(format_version, PINNED_VERSION));
        }
        if format_version < PINNED_VERSION {
            let description: NodeDescription = serde_json::from_slice(bytes).map_err(invalid)?;
            return Ok(Self { description: description.validated(root)?, pin: FeatureLevel::BASE });
        }
        let file: PinnedFields<Map<String, Value>> = serde_json::from_slice(bytes).map_err(invalid)?;
        let pin = FeatureLevel::stored(NODE, file.level).map_err(|error| match error {
            DecodeError::Version { found, supported, .. } => newer(found, supported),
            _ => malformed(format!("level is {}", file.level)),
        })?;
        let description = NodeDescription {
            format_version: if file.member { MEMBER_VERSION } else { FORMAT_VERSION },
            ..serde_json::from_value(file.description.into()).map_err(invalid)?
        };
        Ok(Self { description: description.validated(root)?, pin })
    }
}

impl Serialize for NodeFile {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.pin == FeatureLevel::BASE {
            return self.description.serialize(serializer);
        }
        let file = PinnedFields {
            description: NodeDescription { format_version: PINNED_VERSION, ..self.description.clone() },
            level: self.pin.get().into(),
            member: self.description.format_version == MEMBER_VERSION,
        };
        file.serialize(serializer)
    }
}
