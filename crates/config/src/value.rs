//! The value types of settings, and how each is parsed, displayed and described.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use bytesize::ByteSize;
use duramen_types::access::redacted;
use duramen_types::{Acknowledgement, BranchName, Choice as _};

/// A value's TOML type, and its description for error messages and the reference page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ValueType {
    /// The name of the TOML type, or several names with " or " between them.
    pub(super) toml: &'static str,
    /// A noun phrase with an example.
    pub(super) description: &'static str,
}

/// A setting's value. It has the same text form in the file, the environment and flags.
pub(super) trait Value {
    fn kind(&self) -> ValueType;

    /// Parses `text` and stores the result. On an error the value is unchanged, and the message says what was expected.
    fn set(&mut self, text: &str) -> Result<(), String>;

    /// The value in the form that `set` accepts, or `None` if it is unset.
    fn show(&self) -> Option<String>;

    /// The value as a TOML literal.
    fn toml(&self) -> Option<String> {
        let shown = self.show()?;
        let bare = matches!(self.kind().toml, "integer" | "boolean");
        Some(if bare { shown } else { toml::Value::String(shown).to_string() })
    }
}

fn invalid_value(kind: ValueType, text: &str) -> String {
    format!("{:?} is not {}", redacted(text), kind.description)
}

macro_rules! parsed {
    ($toml:literal, $description:literal: $($type:ty),+) => {$(
        impl Value for $type {
            fn kind(&self) -> ValueType {
                ValueType { toml: $toml, description: $description }
            }

            fn set(&mut self, text: &str) -> Result<(), String> {
                *self = text.trim().parse().map_err(|_| invalid_value(self.kind(), text))?;
                Ok(())
            }

            fn show(&self) -> Option<String> {
                Some(self.to_string())
            }
        }
    )+};
}

parsed!("integer", "a whole number": u16, u64, usize);
parsed!("boolean", "true or false": bool);
parsed!("string", "an address and port like \"127.0.0.1:7700\" or \"[::1]:7700\"": SocketAddr);

impl Value for String {
    fn kind(&self) -> ValueType {
        ValueType { toml: "string", description: "a string" }
    }

    fn set(&mut self, text: &str) -> Result<(), String> {
        text.clone_into(self);
        Ok(())
    }

    fn show(&self) -> Option<String> {
        Some(self.clone())
    }
}

impl Value for PathBuf {
    fn kind(&self) -> ValueType {
        ValueType { toml: "string", description: "a path" }
    }

    fn set(&mut self, text: &str) -> Result<(), String> {
        if text.is_empty() {
            return Err("the path must not be empty".to_owned());
        }
        if text.contains("-----BEGIN") || redacted(text) != text {
            return Err("expected the path of a file, not the file's contents".to_owned());
        }
        *self = PathBuf::from(text);
        Ok(())
    }

    fn show(&self) -> Option<String> {
        Some(self.display().to_string())
    }
}

impl Value for Duration {
    fn kind(&self) -> ValueType {
        ValueType { toml: "string", description: "a duration like \"10s\", \"500ms\" or \"30d\"" }
    }

    fn set(&mut self, text: &str) -> Result<(), String> {
        *self = humantime::parse_duration(text.trim()).map_err(|_| invalid_value(self.kind(), text))?;
        Ok(())
    }

    /// Uses the largest unit that divides the value exactly.
    fn show(&self) -> Option<String> {
        let nanos = self.as_nanos();
        let units = [("d", 86_400_000_000_000), ("h", 3_600_000_000_000), ("m", 60_000_000_000)];
        let finer = [("s", 1_000_000_000), ("ms", 1_000_000), ("us", 1_000)];
        let fitting =
            units.into_iter().chain(finer).find(|(_, unit)| nanos != 0 && nanos.is_multiple_of(*unit));
        Some(match fitting {
            Some((name, unit)) => format!("{}{name}", nanos / unit),
            None if nanos == 0 => "0s".to_owned(),
            None => format!("{nanos}ns"),
        })
    }
}

impl Value for ByteSize {
    fn kind(&self) -> ValueType {
        ValueType { toml: "string", description: "a size like \"64MiB\" or \"10GiB\"" }
    }

    fn set(&mut self, text: &str) -> Result<(), String> {
        *self = text.trim().parse().map_err(|_| invalid_value(self.kind(), text))?;
        Ok(())
    }

    /// Uses the largest unit that divides the value exactly.
    fn show(&self) -> Option<String> {
        let bytes = self.as_u64();
        let units = [("TiB", 1_u64 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
        let fitting = units.into_iter().find(|(_, unit)| bytes != 0 && bytes.is_multiple_of(*unit));
        Some(match fitting {
            Some((name, unit)) => format!("{}{name}", bytes / unit),
            None => format!("{bytes}B"),
        })
    }
}

impl Value for BranchName {
    fn kind(&self) -> ValueType {
        ValueType { toml: "string", description: "a branch name" }
    }

    fn set(&mut self, text: &str) -> Result<(), String> {
        *self = Self::parse(text).map_err(|error| error.to_string())?;
        Ok(())
    }

    fn show(&self) -> Option<String> {
        Some(self.to_string())
    }
}

/// An optional value. An empty string unsets it.
impl<T: Value + Default> Value for Option<T> {
    fn kind(&self) -> ValueType {
        T::default().kind()
    }

    fn set(&mut self, text: &str) -> Result<(), String> {
        if text.is_empty() {
            *self = None;
            return Ok(());
        }
        let mut value = T::default();
        value.set(text)?;
        *self = Some(value);
        Ok(())
    }

    fn show(&self) -> Option<String> {
        self.as_ref().and_then(Value::show)
    }
}

/// Implements [`Value`] for an enum from a single list of its spellings.
macro_rules! choice {
    ($type:ty, $description:literal, $($text:literal => $value:path),+) => {
        choice!($type: "string", $description, $($text => $value),+);
    };
    ($type:ty: $toml:literal, $description:literal, $($text:literal => $value:path),+) => {
        impl Value for $type {
            fn kind(&self) -> ValueType {
                ValueType { toml: $toml, description: $description }
            }

            fn set(&mut self, text: &str) -> Result<(), String> {
                *self = match text.trim() {
                    $($text => $value,)+
                    _ => return Err(invalid_value(self.kind(), text)),
                };
                Ok(())
            }

            fn show(&self) -> Option<String> {
                Some(match self { $($value => $text,)+ }.to_owned())
            }
        }
    };
}

/// The number of nodes that have each shard.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Replicas {
    #[default]
    All,
    Three,
    Five,
}

impl Replicas {
    pub const fn factor(self) -> Option<u8> {
        match self {
            Self::All => None,
            Self::Three => Some(3),
            Self::Five => Some(5),
        }
    }
}

choice!(Replicas: "string or integer", "\"all\", 3 or 5", "all" => Self::All, "3" => Self::Three, "5" => Self::Five);

/// When the WAL calls fsync.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fsync {
    /// Before anything is acknowledged.
    Always,
    /// Periodically, in the background. A power failure loses the writes that were acknowledged since the last fsync.
    Interval,
}

/// The format of server log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFormat {
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
}

/// Whether requests must be authenticated with a token.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Tokens {
    #[default]
    Off,
    /// No token is required, but the requests that `Require` would reject are counted.
    Accept,
    Require,
}

/// Whether every client must present a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ClientCertificates {
    Optional,
    Required,
}

choice!(ClientCertificates, "\"optional\" or \"required\"", "optional" => Self::Optional, "required" => Self::Required);
choice!(Tokens, "\"off\", \"accept\" or \"require\"", "off" => Self::Off, "accept" => Self::Accept, "require" => Self::Require);
choice!(Fsync, "\"always\" or \"interval\"", "always" => Self::Always, "interval" => Self::Interval);
choice!(LogFormat, "\"text\" or \"json\"", "text" => Self::Text, "json" => Self::Json);

impl Value for Acknowledgement {
    fn kind(&self) -> ValueType {
        ValueType { toml: "string", description: "\"local\", \"quorum\" or \"archived\"" }
    }

    fn set(&mut self, text: &str) -> Result<(), String> {
        *self = Self::parse(text.trim()).ok_or_else(|| invalid_value(self.kind(), text))?;
        Ok(())
    }

    fn show(&self) -> Option<String> {
        Some(self.to_string())
    }
}
