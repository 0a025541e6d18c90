//! OpenAPI schemas of the enums whose values clients choose by name.

use duramen_types::{Acknowledgement, Choice, Compression, RescuePolicy, TimestampPolicy};
use utoipa::openapi::RefOr;
use utoipa::openapi::schema::{ObjectBuilder, Schema, SchemaType, Type};
use utoipa::{PartialSchema, ToSchema};

macro_rules! schema {
    ($name:ident: $type:ty, $about:literal) => {
        #[doc = $about]
        #[derive(Debug)]
        pub(super) enum $name {}

        impl PartialSchema for $name {
            fn schema() -> RefOr<Schema> {
                let names = <$type>::ALL.iter().map(|value| value.as_str());
                let text = ObjectBuilder::new().schema_type(SchemaType::Type(Type::String));
                text.description(Some($about)).enum_values(Some(names)).into()
            }
        }

        impl ToSchema for $name {}
    };
}

schema!(Ack: Acknowledgement, "A level of acknowledgement.");
schema!(CompressionJson: Compression, "How archived blocks are compressed.");
schema!(TimestampsJson: TimestampPolicy, "Whose time a record carries.");
schema!(RescueJson: RescuePolicy, "Where records go that were acknowledged `local` and then displaced by another leader's log.");
