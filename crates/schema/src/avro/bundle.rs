//! Combines a schema and its references into one that the library accepts. The library is stricter than the writers, so this keeps only
//! what decoding needs.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use crate::Error;

/// These attributes don't affect decoding, and writers accept values for them that the library rejects.
const IGNORED_ATTRIBUTES: [&str; 4] = ["aliases", "default", "doc", "order"];

/// A record with one field for each schema, so that each can use the types of the earlier ones.
pub(super) fn of<'a>(texts: impl Iterator<Item = &'a String>) -> Result<Value, Error> {
    let mut definitions = Definitions::default();
    let mut fields = Vec::new();
    for text in texts {
        let mut schema = serde_json::from_str(text).map_err(Error::schema)?;
        definitions.simplify(&mut schema, "");
        fields.push(json!({ "name": format!("schema{}", fields.len()), "type": schema }));
    }
    Ok(json!({ "type": "record", "name": "the registered schemas", "fields": fields }))
}

/// The outlines of the named types so far, by their full names.
#[derive(Default)]
struct Definitions(BTreeMap<String, Value>);

impl Definitions {
    /// Simplifies a schema, and replaces each repeated definition by its name. Returns its outline, in which every named type is only its
    /// full name. The JSON parser limits the depth.
    fn simplify(&mut self, schema: &mut Value, namespace: &str) -> Value {
        let members = match schema {
            Value::Object(members) => members,
            Value::Array(variants) => {
                return variants.iter_mut().map(|variant| self.simplify(variant, namespace)).collect();
            }
            Value::String(name) if !is_built_in(name) => return full_name(name, namespace).into(),
            other => return other.clone(),
        };
        remove_ignored(members);
        let Some(name) = defined_name(members, namespace) else {
            return self.simplify_parts(members, namespace).into();
        };
        let own_namespace = name.rsplit_once('.').map_or("", |(namespace, _)| namespace);
        let mut outline = self.simplify_parts(members, own_namespace);
        outline.remove("name");
        outline.remove("namespace");
        let outline = Value::Object(outline);
        match self.0.get(&name) {
            // A leading dot keeps the enclosing namespace from applying.
            Some(earlier) if *earlier == outline && own_namespace.is_empty() => {
                *schema = format!(".{name}").into()
            }
            Some(earlier) if *earlier == outline => *schema = name.clone().into(),
            // The library rejects a conflicting definition.
            Some(_) => {}
            None => _ = self.0.insert(name.clone(), outline),
        }
        name.into()
    }

    /// Simplifies the schemas within a type or a field, and returns the outline of that.
    fn simplify_parts(&mut self, members: &mut Map<String, Value>, namespace: &str) -> Map<String, Value> {
        let mut outline = Map::new();
        for (attribute, value) in members {
            let part = match (attribute.as_str(), value) {
                ("type" | "items" | "values", schema) => self.simplify(schema, namespace),
                ("fields", Value::Array(fields)) => {
                    let mut outlines = Vec::new();
                    for field in fields.iter_mut().filter_map(Value::as_object_mut) {
                        remove_ignored(field);
                        outlines.push(Value::Object(self.simplify_parts(field, namespace)));
                    }
                    outlines.into()
                }
                (_, other) => other.clone(),
            };
            outline.insert(attribute.clone(), part);
        }
        outline
    }
}

/// Removes the attributes that don't affect decoding. Also removes the logical types of strings, such as `uuid`, and makes a record of an
/// error type.
fn remove_ignored(members: &mut Map<String, Value>) {
    members.retain(|attribute, _| !IGNORED_ATTRIBUTES.contains(&attribute.as_str()));
    match members.get("type").and_then(Value::as_str) {
        Some("string") => _ = members.remove("logicalType"),
        Some("error") if members.contains_key("fields") => {
            _ = members.insert("type".to_owned(), "record".into())
        }
        _ => {}
    }
}

fn is_built_in(name: &str) -> bool {
    let primitive = ["null", "boolean", "int", "long", "float", "double", "bytes", "string"];
    primitive.contains(&name) || ["record", "enum", "fixed", "array", "map"].contains(&name)
}

/// The full name of the type that these members define, if it has a name.
fn defined_name(members: &Map<String, Value>, enclosing: &str) -> Option<String> {
    let text = |attribute| members.get(attribute).and_then(Value::as_str);
    if !matches!(text("type")?, "record" | "enum" | "fixed") {
        return None;
    }
    Some(full_name(text("name")?, text("namespace").unwrap_or(enclosing)))
}

fn full_name(name: &str, namespace: &str) -> String {
    if name.contains('.') || namespace.is_empty() {
        name.trim_start_matches('.').to_owned()
    } else {
        format!("{namespace}.{name}")
    }
}
