//! Appends and reads on a node that runs inside the test process.

use bytes::Bytes;
use duramen::Node;
use duramen::api::{AppendPayload, AppendRequest, Appended, Error, ReadFrom, ReadRequest, StreamRef};
use duramen_simulation::stream_ref;
use duramen_types::batch::Record;
use duramen_types::{Acknowledgement, HybridTime};

/// Appends one record to a stream of the default tenant.
pub async fn append(node: &Node, stream: &str, value: impl Into<Bytes>) -> Result<Appended, Error> {
    append_at(node, stream, value, None).await
}

/// Like [`append`], with an explicit acknowledgement level.
pub async fn append_at(
    node: &Node,
    stream: &str,
    value: impl Into<Bytes>,
    acknowledgement: Option<Acknowledgement>,
) -> Result<Appended, Error> {
    let record = Record { value: Some(value.into()), ..Record::default() };
    let request = AppendRequest::new(stream_ref(stream), AppendPayload::Records(vec![record]));
    node.append_and_wait(AppendRequest { acknowledgement, ..request }).await
}

/// Builds a request that reads the current contents of a whole stream.
pub fn all_of(stream: StreamRef) -> ReadRequest {
    ReadRequest {
        stream,
        from: ReadFrom::Earliest,
        max_records: None,
        max_bytes: None,
        follow: false,
        as_of: None,
        seen: HybridTime::ZERO,
    }
}

/// Runs a read and returns the number of records.
pub async fn count(node: &Node, request: ReadRequest) -> Result<u64, Error> {
    let mut read = node.read(request).await?;
    let mut records = 0;
    while let Some(batch) = read.next().await {
        records += u64::from(batch?.records);
    }
    Ok(records)
}
