//! Encodes Fetch responses of versions 4 to 12. The codec would copy the records, which slows down large fetches.

use bytes::{BufMut as _, Bytes, BytesMut};
use duramen_node::kafka::FetchedPartition;

use super::records::signed;

/// A response is written in order: each topic is followed by its partitions, and then by [`Self::end_structure`].
pub(super) struct FetchEncoder {
    version: i16,
    parts: Vec<Bytes>,
    fields: BytesMut,
}

impl FetchEncoder {
    /// A session id of 0 tells the client to keep sending full requests.
    pub(super) fn new(version: i16, throttle_time_ms: i32, session_id: i32, topics: usize) -> Self {
        let mut encoder = Self { version, parts: Vec::new(), fields: BytesMut::with_capacity(256) };
        encoder.fields.put_i32(throttle_time_ms);
        if version >= 7 {
            // No error.
            encoder.fields.put_i16(0);
            encoder.fields.put_i32(session_id);
        }
        encoder.length(topics, 4);
        encoder
    }

    pub(super) fn topic(&mut self, name: &str, partitions: usize) {
        self.length(name.len(), 2);
        self.fields.put_slice(name.as_bytes());
        self.length(partitions, 4);
    }

    pub(super) fn partition(&mut self, index: i32, result: Result<FetchedPartition, i16>) {
        let read_replica = result.as_ref().ok().and_then(|found| found.read_replica);
        let (code, offsets, records) = match result {
            Ok(found) => (0, [found.tail, found.last_stable, found.first].map(signed), found.records),
            Err(code) => (code, [-1; 3], Vec::new()),
        };
        self.fields.put_i32(index);
        self.fields.put_i16(code);
        offsets
            .into_iter()
            .take(if self.version >= 5 { 3 } else { 2 })
            .for_each(|offset| self.fields.put_i64(offset));
        // No aborted transactions.
        self.length(0, 4);
        if self.version >= 11 {
            self.fields.put_i32(read_replica.unwrap_or(-1));
        }
        self.length(records.iter().map(Bytes::len).sum(), 4);
        if !records.is_empty() {
            self.parts.push(self.fields.split().freeze());
            self.parts.extend(records);
        }
        self.end_structure();
    }

    pub(super) fn end_structure(&mut self) {
        if self.is_flexible() {
            self.fields.put_u8(0);
        }
    }

    pub(super) fn finish(mut self) -> Vec<Bytes> {
        self.end_structure();
        self.parts.push(self.fields.freeze());
        self.parts
    }

    const fn is_flexible(&self) -> bool {
        self.version >= 12
    }

    fn length(&mut self, length: usize, width: usize) {
        if self.is_flexible() {
            prost::encoding::encode_varint(length as u64 + 1, &mut self.fields);
        } else {
            self.fields.put_uint(length as u64, width);
        }
    }
}

#[cfg(test)]
mod tests {
    use duramen_types::Offset;
    use kafka_protocol::messages::FetchResponse;
    use kafka_protocol::messages::fetch_response::{FetchableTopicResponse, PartitionData};
    use kafka_protocol::protocol::{Encodable as _, StrBytes};

    use super::*;

    #[test]
    fn encoding_equals_that_of_the_codec() {
        let mut found = FetchedPartition::default();
        [found.first, found.last_stable, found.tail] = [1, 2, 3].map(Offset::new);
        found.records = vec![vec![7; 100].into(), vec![8; 100].into()];
        let partitions = vec![
            PartitionData::default()
                .with_log_start_offset(1)
                .with_last_stable_offset(2)
                .with_high_watermark(3)
                .with_records(Some(found.records.concat().into())),
            PartitionData::default().with_partition_index(9).with_error_code(6).with_high_watermark(-1),
        ];
        let topic = FetchableTopicResponse::default()
            .with_topic(StrBytes::from("t").into())
            .with_partitions(partitions);
        let response = FetchResponse::default().with_throttle_time_ms(5).with_responses(vec![topic]);
        for version in 4..=12 {
            let mut encoder = FetchEncoder::new(version, 5, 0, 1);
            let mut expected = Vec::new();
            encoder.topic("t", 2);
            encoder.partition(0, Ok(found.clone()));
            encoder.partition(9, Err(6));
            encoder.end_structure();
            response.encode(&mut expected, version).unwrap();
            assert_eq!(encoder.finish().concat(), expected, "version {version}");
        }
    }
}
