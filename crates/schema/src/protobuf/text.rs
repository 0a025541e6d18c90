//! Writes a message as JSON.
//!
//! The library's own mapping rejects a whole message for one odd value, such as an `Any` of an unknown type or a timestamp in the wrong
//! unit. Those are the records that operators look for. It also writes maps in a random order.

use std::collections::BTreeMap;

use prost_reflect::{DynamicMessage, Kind, ReflectMessage as _, Value};
use serde::ser::{Error as _, SerializeMap as _};
use serde::{Serialize, Serializer};

use crate::json;

pub(super) struct Message<'a>(pub(super) &'a DynamicMessage);

impl Serialize for Message<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let descriptor = self.0.descriptor();
        let mut fields =
            descriptor.fields().filter(|field| self.0.has_field(field) || !field.supports_presence());
        match descriptor.full_name().strip_prefix("google.protobuf.").unwrap_or_default() {
            "Timestamp" | "Duration" => {
                if let Ok(text) = serde_json::to_value(self.0) {
                    return text.serialize(out);
                }
            }
            "Any" => {
                if let Some(content) = self.unpack() {
                    return out.collect_map([(content.descriptor().full_name(), Message(&content))]);
                }
            }
            // These wrap one value.
            name if name == "Struct"
                || name == "Value"
                || (name.ends_with("Value") && descriptor.fields().len() == 1) =>
            {
                return match fields.next().filter(|field| field.name() != "null_value") {
                    Some(field) => Field(&self.0.get_field(&field), &field.kind()).serialize(out),
                    None => out.serialize_none(),
                };
            }
            _ => {}
        }
        if let Some(missing) =
            descriptor.fields().find(|field| field.is_required() && !self.0.has_field(field))
        {
            return Err(S::Error::custom(format_args!("the required field {} is missing", missing.name())));
        }
        let mut object = out.serialize_map(None)?;
        for field in fields {
            object.serialize_entry(field.name(), &Field(&self.0.get_field(&field), &field.kind()))?;
        }
        for (extension, value) in self.0.extensions() {
            object.serialize_entry(extension.json_name(), &Field(value, &extension.kind()))?;
        }
        object.end()
    }
}

impl Message<'_> {
    /// The content of an `Any`, if the schema has its type.
    fn unpack(&self) -> Option<DynamicMessage> {
        let url = self.0.get_field_by_name("type_url")?;
        let descriptor =
            self.0.descriptor().parent_pool().get_message_by_name(url.as_str()?.rsplit('/').next()?)?;
        DynamicMessage::decode(descriptor, self.0.get_field_by_name("value")?.as_bytes()?.clone()).ok()
    }
}

struct Field<'a>(&'a Value, &'a Kind);

impl Serialize for Field<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Value::Bool(value) => value.serialize(out),
            Value::I32(number) => number.serialize(out),
            Value::I64(number) => number.serialize(out),
            Value::U32(number) => number.serialize(out),
            Value::U64(number) => number.serialize(out),
            Value::F32(number) => json::float(*number, out),
            Value::F64(number) => json::float(*number, out),
            Value::String(text) => text.serialize(out),
            Value::Bytes(bytes) => json::bytes(bytes, out),
            Value::EnumNumber(number) => {
                match self.1.as_enum().and_then(|declared| declared.get_value(*number)) {
                    Some(known) => known.name().serialize(out),
                    None => number.serialize(out),
                }
            }
            Value::Message(message) => Message(message).serialize(out),
            Value::List(items) => out.collect_seq(items.iter().map(|item| Field(item, self.1))),
            Value::Map(entries) => {
                let kind =
                    self.1.as_message().expect("a map has an entry type").map_entry_value_field().kind();
                let mut object = out.serialize_map(None)?;
                for (key, value) in BTreeMap::from_iter(entries) {
                    object.serialize_entry(&Field(&key.clone().into(), &kind), &Field(value, &kind))?;
                }
                object.end()
            }
        }
    }
}
