//! Schemas: their TOML format, validation and compatibility.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::json_path::JsonPath;

const MAX_COLUMNS: usize = 500;
const MAX_NAME_BYTES: usize = 255;

/// The view's own columns, and the two names that SQLite would silently replace.
const RESERVED_NAMES: [&str; 8] =
    ["key", "value", "_partition", "_offset", "_timestamp", "_expires_at", "true", "false"];

/// The typed columns of a table and its expiry header. The default schema has neither.
///
/// Schemas that differ only in comments and formatting are equal.
#[derive(Debug, Clone, Default)]
pub struct Schema {
    text: String,
    columns: Vec<Column>,
    expiry_header: Option<String>,
}

/// A column whose content is taken from the record's JSON value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Column {
    pub name: String,
    pub kind: ColumnType,
    pub is_indexed: bool,
    pub(crate) path: JsonPath,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum ColumnType {
    Text,
    Integer,
    Real,
    /// Stored as 0 or 1.
    Boolean,
    /// Any JSON value, stored as its original text.
    Json,
}

/// All the mistakes in a schema.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid schema: {}", .0.join("; "))]
pub struct SchemaError(Vec<String>);

/// A difference between two schemas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "change", rename_all = "snake_case")]
#[non_exhaustive]
pub enum SchemaChange {
    Added { column: String },
    Removed { column: String },
    Retyped { column: String, from: ColumnType, to: ColumnType },
    Path { column: String },
    Index { column: String, indexed: bool },
    ExpiryHeader,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SchemaFile {
    expiry_header: Option<String>,
    #[serde(default)]
    columns: Vec<ColumnEntry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ColumnEntry {
    name: String,
    #[serde(rename = "type")]
    kind: ColumnType,
    path: Option<String>,
    #[serde(default)]
    index: bool,
    /// In TOML, a key at the end of the file belongs to the last column.
    expiry_header: Option<String>,
}

impl Schema {
    /// Parses the TOML format that `docs/develop/tables.md` describes.
    pub fn parse(text: &str) -> Result<Self, SchemaError> {
        let file: SchemaFile = toml::from_str(text).map_err(|error| {
            let before = text.bytes().take(error.span().map_or(0, |span| span.start));
            let line = before.filter(|byte| *byte == b'\n').count() + 1;
            SchemaError(vec![format!("line {line}: {}", error.message())])
        })?;
        if file.columns.len() > MAX_COLUMNS {
            return Err(SchemaError(vec![format!("it has more than {MAX_COLUMNS} columns")]));
        }
        let mut columns = Vec::new();
        let mut problems = Vec::new();
        for ColumnEntry { name, kind, path, index, expiry_header } in file.columns {
            problems.extend(
                expiry_header.map(|_| "expiry_header must come before the first [[columns]]".to_owned()),
            );
            problems
                .extend(name_problem(&name, &columns).map(|problem| format!("column {name:?} {problem}")));
            match path.map_or_else(|| Some(JsonPath::member(&name)), |path| JsonPath::parse(&path)) {
                Some(path) => columns.push(Column { name, kind, is_indexed: index, path }),
                None => problems.push(format!(
                    "column {name:?} needs a path that selects one value, such as $.items[0].id or $['unit price']"
                )),
            }
        }
        if file.expiry_header.as_deref() == Some("") {
            problems.push("expiry_header is empty".to_owned());
        }
        if !problems.is_empty() {
            return Err(SchemaError(problems));
        }
        Ok(Self { text: text.to_owned(), columns, expiry_header: file.expiry_header })
    }

    /// The TOML text from which the schema was parsed.
    pub fn text(&self) -> &str {
        &self.text
    }

    pub fn columns(&self) -> &[Column] {
        &self.columns
    }

    /// The name of the record header that holds a key's expiry.
    pub fn expiry_header(&self) -> Option<&str> {
        self.expiry_header.as_deref()
    }

    /// Lists the differences between this schema and its successor, apart from the order of the columns.
    pub fn changes_to(&self, new: &Self) -> Vec<SchemaChange> {
        let mut changes = Vec::new();
        for old in &self.columns {
            let column = || old.name.clone();
            let Some(new) = find(&new.columns, &old.name) else {
                changes.push(SchemaChange::Removed { column: column() });
                continue;
            };
            if new.kind != old.kind {
                changes.push(SchemaChange::Retyped { column: column(), from: old.kind, to: new.kind });
            }
            if new.path != old.path {
                changes.push(SchemaChange::Path { column: column() });
            }
            if new.is_indexed != old.is_indexed {
                changes.push(SchemaChange::Index { column: column(), indexed: new.is_indexed });
            }
        }
        let added = new.columns.iter().filter(|column| find(&self.columns, &column.name).is_none());
        changes.extend(added.map(|column| SchemaChange::Added { column: column.name.clone() }));
        if self.expiry_header != new.expiry_header {
            changes.push(SchemaChange::ExpiryHeader);
        }
        changes
    }
}

/// Finds a column as SQLite does, ignoring the case of ASCII letters.
fn find<'a>(columns: &'a [Column], name: &str) -> Option<&'a Column> {
    columns.iter().find(|column| column.name.eq_ignore_ascii_case(name))
}

fn name_problem(name: &str, earlier: &[Column]) -> Option<&'static str> {
    if name.is_empty() || name.len() > MAX_NAME_BYTES || name.contains(char::is_control) {
        Some("needs a name of 1 to 255 bytes without control characters")
    } else if RESERVED_NAMES.iter().any(|reserved| reserved.eq_ignore_ascii_case(name)) {
        Some("has a reserved name (rename the column, and select the field with `path`)")
    } else {
        find(earlier, name).map(|_| "is declared twice (names ignore case)")
    }
}

impl PartialEq for Schema {
    fn eq(&self, other: &Self) -> bool {
        self.columns == other.columns && self.expiry_header == other.expiry_header
    }
}

impl SchemaChange {
    /// Whether the change can break existing queries.
    pub const fn is_breaking(&self) -> bool {
        matches!(self, Self::Removed { .. } | Self::Retyped { .. })
    }
}

impl fmt::Display for SchemaChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Added { column } => write!(f, "column {column:?} is added"),
            Self::Removed { column } => write!(f, "column {column:?} is removed"),
            Self::Retyped { column, from, to } => write!(f, "column {column:?} changes from {from} to {to}"),
            Self::Path { column } => write!(f, "column {column:?} gets a different path"),
            Self::Index { column, indexed: true } => write!(f, "column {column:?} gets an index"),
            Self::Index { column, indexed: false } => write!(f, "column {column:?} loses its index"),
            Self::ExpiryHeader => f.write_str("the expiry header changes"),
        }
    }
}

impl fmt::Display for ColumnType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validation_reports_every_mistake_at_once() {
        let text = r#"
            expiry_header = ""
            columns = [
                { name = "a", type = "text" }, { name = "A", type = "text" }, { name = "KEY", type = "text" },
                { name = "b\u0000", type = "text" }, { name = "c", type = "text", path = "$.*" },
            ]"#;
        assert_eq!(Schema::parse(text).unwrap_err().0.len(), 5);
        assert!(Schema::parse("\ncolums = []").unwrap_err().0[0].starts_with("line 2"));
    }

    #[test]
    fn only_removing_or_retyping_a_column_is_breaking() {
        let schema = |columns| Schema::parse(&format!("columns = [{columns}]")).unwrap();
        let old = schema("{ name = 'a', type = 'text' }");
        for (columns, expected) in [
            ("{ name = 'a', type = 'text', path = '$.a' }", &[][..]),
            ("{ name = 'a', type = 'text', path = '$.b', index = true }", &[false, false]),
            ("{ name = 'a', type = 'json' }", &[true]),
            ("{ name = 'b', type = 'text' }", &[true, false]),
        ] {
            let changes = old.changes_to(&schema(columns));
            assert_eq!(changes.iter().map(SchemaChange::is_breaking).collect::<Vec<_>>(), expected);
            assert_eq!(old == schema(columns), expected.is_empty());
        }
    }
}
