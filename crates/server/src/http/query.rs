//! Deserializes query parameters into the handlers' types, with errors that say what to write. The `validation` layer has already rejected
//! unknown parameters.

use std::borrow::Cow;
use std::fmt;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use serde::de::value::{MapDeserializer, StringDeserializer};
use serde::de::{DeserializeOwned, Deserializer, IntoDeserializer, Visitor};
use serde::forward_to_deserialize_any;
use url::form_urlencoded;

use super::error::{HttpError, quote_truncated};

/// Extracts query parameters, and fails in the standard error format.
#[derive(Debug)]
pub(super) struct Query<T>(pub(super) T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequestParts<S> for Query<T> {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, HttpError> {
        parse(parts.uri.query().unwrap_or_default())
            .map(Self)
            .map_err(|QueryError(what)| HttpError::invalid(what))
    }
}

fn parse<T: DeserializeOwned>(query: &str) -> Result<T, QueryError> {
    let each = form_urlencoded::parse(query.as_bytes());
    let each = each.map(|(name, text)| (name.clone().into_owned(), Parameter { name, text }));
    T::deserialize(MapDeserializer::new(each))
}

/// The error message for an invalid query.
#[derive(Debug, PartialEq, Eq)]
struct QueryError(String);

impl fmt::Display for QueryError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for QueryError {}

impl serde::de::Error for QueryError {
    fn custom<T: fmt::Display>(what: T) -> Self {
        Self(what.to_string())
    }

    fn unknown_variant(_: &str, known: &'static [&'static str]) -> Self {
        Self(format!("must be {}", known.join(" or ")))
    }

    fn duplicate_field(name: &'static str) -> Self {
        Self(format!("the query parameter {name} is given more than once"))
    }

    fn missing_field(name: &'static str) -> Self {
        Self(format!("the query parameter {name} is required"))
    }
}

/// A query parameter whose value is not parsed yet.
struct Parameter<'q> {
    name: Cow<'q, str>,
    text: Cow<'q, str>,
}

impl Parameter<'_> {
    fn invalid(&self, what: impl fmt::Display) -> QueryError {
        QueryError(format!("invalid value {} for {}: {what}", quote_truncated(&self.text), self.name))
    }

    fn number<T: std::str::FromStr>(&self) -> Result<T, QueryError> {
        let what = "must be a whole number, as in";
        self.text.trim().parse().map_err(|_| self.invalid(format_args!("{what} {}=10", self.name)))
    }
}

impl IntoDeserializer<'_, QueryError> for Parameter<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl<'de> Deserializer<'de> for Parameter<'_> {
    type Error = QueryError;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, QueryError> {
        visitor.visit_string(self.text.into_owned())
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, QueryError> {
        visitor.visit_some(self)
    }

    /// Accepts the spellings that people and common client libraries use. A parameter without a value is true.
    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, QueryError> {
        match self.text.to_ascii_lowercase().as_str() {
            "true" | "1" | "" => visitor.visit_bool(true),
            "false" | "0" => visitor.visit_bool(false),
            _ => Err(self.invalid(format_args!("use {0}=true or {0}=false", self.name))),
        }
    }

    fn deserialize_u64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, QueryError> {
        visitor.visit_u64(self.number()?)
    }

    fn deserialize_i64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, QueryError> {
        visitor.visit_i64(self.number()?)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, QueryError> {
        let word: StringDeserializer<QueryError> = self.text.clone().into_owned().into_deserializer();
        visitor.visit_enum(word).map_err(|what| self.invalid(what))
    }

    forward_to_deserialize_any! {
        i8 i16 i32 i128 u8 u16 u32 u128 f32 f64 char str string bytes byte_buf unit unit_struct newtype_struct seq tuple
        tuple_struct map struct identifier ignored_any
    }
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(Debug, Default, PartialEq, Eq, Deserialize)]
    #[serde(rename_all = "lowercase")]
    enum Size {
        #[default]
        Small,
        Large,
    }

    #[derive(Debug, Default, PartialEq, Eq, Deserialize)]
    #[serde(default)]
    struct TestQuery {
        text: Option<String>,
        limit: Option<u64>,
        at: Option<i64>,
        size: Size,
        follow: bool,
    }

    #[test]
    fn parameters_parse_in_common_spellings() {
        let all = TestQuery {
            text: Some("a b+c é".to_owned()),
            limit: Some(7),
            at: Some(-7),
            size: Size::Large,
            follow: true,
        };
        assert_eq!(parse("text=a+b%2Bc%20%C3%A9&limit=7&at=-7&size=large&follow=true"), Ok(all));
        assert_eq!(parse(""), Ok(TestQuery::default()));
        for (query, follow) in [
            ("follow", true),
            ("follow=", true),
            ("follow=1", true),
            ("follow=True", true),
            ("follow=0", false),
        ] {
            assert_eq!(parse(query), Ok(TestQuery { follow, ..TestQuery::default() }), "{query}");
        }
    }

    #[test]
    fn invalid_parameter_error_names_it_and_the_fix() {
        for (query, facts) in [
            ("limit=ten", &["\"ten\"", "limit=10"][..]),
            ("limit=-1", &["\"-1\"", "limit=10"]),
            ("limit=", &["\"\"", "limit=10"]),
            ("size=huge", &["size", "\"huge\"", "small", "large"]),
            ("follow=yes", &["\"yes\"", "follow=true", "follow=false"]),
            ("limit=1&limit=2", &["limit", "once"]),
        ] {
            let QueryError(message) = parse::<TestQuery>(query).unwrap_err();
            assert!(facts.iter().all(|fact| message.contains(fact)), "{query}: {message}");
        }
    }
}
