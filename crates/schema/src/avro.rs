//! Avro. The text has plain values for most unions and for decimals, unlike Avro's own JSON encoding.

mod bundle;

use std::collections::BTreeMap;
use std::sync::Once;

use apache_avro::error::Details;
use apache_avro::reader::datum::GenericDatumReader;
use apache_avro::schema::{NamesRef, ResolvedSchema};
use apache_avro::types::Value;
use apache_avro::{AvroResult, BigDecimal, Schema, util, validator};
use serde::ser::Error as _;
use serde::{Serialize, Serializer};

use crate::schema::{SMALL_BODY_BYTES, Source};
use crate::{Error, Text, json};

const MAX_ALLOCATED_BYTES: usize = 32 << 20;
/// Formatting a decimal takes quadratic time.
const MAX_DECIMAL_BITS: u64 = 4096;

/// The references, and then the schema itself.
#[derive(Debug)]
pub(crate) struct AvroSchema(Vec<Schema>);

impl AvroSchema {
    pub(crate) fn parse(source: &Source) -> Result<Self, Error> {
        static SETUP: Once = Once::new();
        SETUP.call_once(set_up_library);
        let texts = source.references.iter().map(|(_, text)| text).chain([&source.text]);
        match Schema::parse_str(&bundle::of(texts)?.to_string()).map_err(Error::schema)? {
            Schema::Record(bundle) => Ok(Self(bundle.fields.into_iter().map(|field| field.schema).collect())),
            _ => Err(Error::schema("it is malformed")),
        }
    }

    pub(crate) fn decode(&self, body: &[u8]) -> Result<Text, Error> {
        let schema = self.0.last().expect("the schema follows its references");
        let resolved = ResolvedSchema::new_with_schemata(self.0.iter().collect()).map_err(Error::schema)?;
        let reader = GenericDatumReader::builder(schema).resolved_writer_schemata(resolved.clone());
        let reader = reader.build().map_err(Error::schema)?;
        let mut rest = body;
        let value = match schema {
            // The registry's serialisers write these without a length.
            Schema::Bytes => Value::Bytes(std::mem::take(&mut rest).to_vec()),
            _ => reader.read_value(&mut rest).map_err(|error| match error.details() {
                Details::DecodeRecursionLimit { .. } => Error::TooLarge,
                Details::MemoryAllocation { .. } if body.len() > SMALL_BODY_BYTES => Error::TooLarge,
                Details::MemoryAllocation { .. } => Error::data("a length is too large"),
                _ => Error::data(error),
            })?,
        };
        if !rest.is_empty() {
            return Err(Error::data(format_args!("{} of them are left over", rest.len())));
        }
        json::write("avro", &Datum { value: &value, schema, names: resolved.get_names() })
    }
}

/// Sets the Avro library's allocation limit, and makes it accept any name. These settings are global. An embedding program that has made
/// its own keeps them.
fn set_up_library() {
    util::max_allocation_bytes(MAX_ALLOCATED_BYTES);
    let _ = validator::set_schema_name_validator(Box::new(AnyName));
    let _ = validator::set_schema_namespace_validator(Box::new(AnyName));
    let _ = validator::set_enum_symbol_name_validator(Box::new(AnyName));
    let _ = validator::set_record_field_name_validator(Box::new(AnyName));
}

/// Other Avro libraries accept names that the specification forbids, such as namespaces with hyphens.
struct AnyName;

impl validator::SchemaNameValidator for AnyName {
    fn validate(&self, name: &str) -> AvroResult<usize> {
        Ok(name.rfind('.').map_or(0, |dot| dot + 1))
    }
}

impl validator::SchemaNamespaceValidator for AnyName {
    fn validate(&self, _: &str) -> AvroResult<()> {
        Ok(())
    }
}

impl validator::EnumSymbolNameValidator for AnyName {
    fn validate(&self, _: &str) -> AvroResult<()> {
        Ok(())
    }
}

impl validator::RecordFieldNameValidator for AnyName {
    fn validate(&self, _: &str) -> AvroResult<()> {
        Ok(())
    }
}

/// A value with its schema, which has the scale of each decimal.
struct Datum<'a> {
    value: &'a Value,
    schema: &'a Schema,
    names: &'a NamesRef<'a>,
}

impl Serialize for Datum<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let datum = |value, schema| Self { value, schema, names: self.names };
        match (self.value, self.schema) {
            (value, Schema::Ref { name }) => {
                let schema = self
                    .names
                    .get(name)
                    .ok_or_else(|| S::Error::custom(format_args!("unknown type {name}")))?;
                datum(value, schema).serialize(out)
            }
            (Value::Union(index, value), Schema::Union(union)) => {
                let schema = &union.variants()[*index as usize];
                // Two kinds of event may have the same fields.
                let is_ambiguous = union.variants().iter().filter_map(Schema::name).count() > 1;
                match schema.name() {
                    Some(name) if is_ambiguous => out.collect_map([(name.to_string(), datum(value, schema))]),
                    _ => datum(value, schema).serialize(out),
                }
            }
            (Value::Record(values), Schema::Record(record)) => {
                let fields = values.iter().zip(&record.fields);
                out.collect_map(fields.map(|((name, value), field)| (name, datum(value, &field.schema))))
            }
            (Value::Array(items), Schema::Array(array)) => {
                out.collect_seq(items.iter().map(|item| datum(item, &array.items)))
            }
            // A search must find the same text every time.
            (Value::Map(entries), Schema::Map(map)) => {
                BTreeMap::from_iter(entries.iter().map(|(key, value)| (key, datum(value, &map.types))))
                    .serialize(out)
            }
            (Value::Decimal(digits), Schema::Decimal(schema)) => {
                decimal(&BigDecimal::new(digits.clone().into(), schema.scale as i64), out)
            }
            (Value::BigDecimal(number), _) => decimal(number, out),
            (Value::String(text) | Value::Enum(_, text), _) => out.serialize_str(text),
            (Value::Bytes(bytes) | Value::Fixed(_, bytes), _) => json::bytes(bytes, out),
            (Value::Float(number), _) => json::float(*number, out),
            (Value::Double(number), _) => json::float(*number, out),
            (other, _) => {
                serde_json::Value::try_from(other.clone()).map_err(S::Error::custom)?.serialize(out)
            }
        }
    }
}

fn decimal<S: Serializer>(number: &BigDecimal, out: S) -> Result<S::Ok, S::Error> {
    let (digits, scale) = number.as_bigint_and_scale();
    if digits.bits().max(scale.unsigned_abs()) > MAX_DECIMAL_BITS {
        return Err(S::Error::custom("a decimal has over a thousand digits"));
    }
    out.serialize_str(&number.to_plain_string())
}
