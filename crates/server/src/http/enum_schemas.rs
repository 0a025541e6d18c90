//! OpenAPI schemas of the enums whose values clients choose by name.

use duramen_types::{
    Acknowledgement, Choice, Compression, Partitioner, ReadView, RescuePolicy, RestoreMode, RestoreState,
    StreamEventKind, TimestampPolicy,
};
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

schema!(Ack: Acknowledgement, "How durable an append must be before it is acknowledged.");
schema!(CompressionJson: Compression, "The compression of a stream's blocks in the archive.");
schema!(TimestampsJson: TimestampPolicy, "The source of a record's timestamp.");
schema!(RescueJson: RescuePolicy, "Where to append `local` records that were displaced by a leader change and then rescued.");
schema!(RestoreModeJson: RestoreMode, "The purpose of a stream restore.");
schema!(PartitionerJson: Partitioner, "The rule that assigns a keyed record to a partition.");
schema!(RestoreStateJson: RestoreState, "The progress of a stream restore.");
schema!(EventKindJson: StreamEventKind, "The kind of an event in a stream's history.");
schema!(ViewJson: ReadView, "The records of a compacted stream that a read returns.");
