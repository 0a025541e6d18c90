//! The `Records` message, in which clients send unbatched records to a node.

use bytes::{Buf as _, Bytes};
use prost::Message;
use prost::encoding::{self, DecodeContext, WireType};

/// The field number of `records`, the message's only field.
const RECORDS_FIELD: u32 = 1;

/// The `Records` message: a list of records, kept in their wire encoding.
///
/// Two bytes on the wire can decode to a record of a hundred bytes in memory, so the receiver decodes one record at a time.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct Records {
    /// The message's encoded fields, all of which are records.
    encoded: Vec<u8>,
}

impl Records {
    /// Returns the wire encoding of each record, to be decoded as a `Record`.
    pub fn into_encoded(self) -> impl Iterator<Item = Bytes> {
        let mut rest = Bytes::from(self.encoded);
        std::iter::from_fn(move || {
            encoding::decode_key(&mut rest).ok()?;
            let length = prost::decode_length_delimiter(&mut rest).ok()?;
            (length <= rest.remaining()).then(|| rest.split_to(length))
        })
    }
}

impl FromIterator<crate::v1::Record> for Records {
    fn from_iter<T: IntoIterator<Item = crate::v1::Record>>(records: T) -> Self {
        let mut encoded = Vec::new();
        for record in records {
            encoding::message::encode(RECORDS_FIELD, &record, &mut encoded);
        }
        Self { encoded }
    }
}

impl Message for Records {
    fn encode_raw(&self, buffer: &mut impl bytes::BufMut) {
        buffer.put_slice(&self.encoded);
    }

    fn merge_field(
        &mut self,
        field: u32,
        kind: WireType,
        buffer: &mut impl bytes::Buf,
        context: DecodeContext,
    ) -> Result<(), prost::DecodeError> {
        if field != RECORDS_FIELD {
            return encoding::skip_field(kind, field, buffer, context);
        }
        let mut record = Bytes::new();
        encoding::bytes::merge(kind, &mut record, buffer, context)?;
        encoding::bytes::encode(RECORDS_FIELD, &record, &mut self.encoded);
        Ok(())
    }

    fn encoded_len(&self) -> usize {
        self.encoded.len()
    }

    fn clear(&mut self) {
        self.encoded.clear();
    }
}
