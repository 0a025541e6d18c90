use duramen_proto::v1;

use super::*;
use crate::grpc::read;

type SessionRequest = v1::AppendSessionRequest;

fn session_request(request: u64, bytes: usize) -> SessionRequest {
    let batch = (0..bytes).map(|at| at.to_le_bytes()[0]).collect::<Vec<_>>();
    let payload = Some(v1::append_request::Payload::EncodedBatch(batch.into()));
    SessionRequest { request, append: Some(v1::AppendRequest { payload, ..v1::AppendRequest::default() }) }
}

fn framed<M: Message>(messages: &[M]) -> Bytes {
    let mut outgoing = Outgoing::default();
    for message in messages {
        outgoing.message(message);
    }
    outgoing.into_chunks().concat().into()
}

/// Decodes the messages of a body that arrives in chunks of `chunk` bytes.
async fn received<M: Message + Default>(body: &Bytes, chunk: usize) -> Result<Vec<M>, Status> {
    let chunks: Vec<_> = body.chunks(chunk).map(|chunk| Ok::<_, Infallible>(body.slice_ref(chunk))).collect();
    let request = http::Request::new(Body::from_stream(futures::stream::iter(chunks)));
    let mut incoming = Incoming::requests(request)?.into_inner();
    let mut all = Vec::new();
    while let Some(message) = incoming.next().await? {
        all.push(message);
    }
    Ok(all)
}

#[tokio::test]
async fn messages_are_reassembled_from_any_chunk_size() {
    let sent =
        [session_request(1, 3), SessionRequest::default(), session_request(2, 300), session_request(3, 0)];
    let body = framed(&sent);
    for chunk in 1..=body.len() {
        assert_eq!(received::<SessionRequest>(&body, chunk).await.unwrap(), sent, "in pieces of {chunk}");
    }
}

#[tokio::test]
async fn truncated_or_malformed_message_ends_the_call() {
    let body = framed(&[session_request(1, 300)]);
    for end in 1..body.len() {
        let status = received::<SessionRequest>(&body.slice(..end), 100).await.unwrap_err();
        assert_eq!(status.code(), Code::Internal, "{end} bytes: {status}");
    }
    let of = async |body: &'static [u8]| {
        received::<SessionRequest>(&Bytes::from_static(body), 100).await.unwrap_err()
    };
    assert_eq!(of(&[1, 0, 0, 0, 0]).await.code(), Code::Internal);
    assert_eq!(of(&[0, 255, 255, 255, 255]).await.code(), Code::OutOfRange);
    assert_eq!(of(&[0, 0, 0, 0, 1, 7]).await.code(), Code::Internal);
}

#[tokio::test]
async fn single_request_call_rejects_zero_or_two_messages() {
    let request = async |count| {
        let body = framed(&vec![session_request(7, 10); count]);
        Incoming::<SessionRequest>::request(http::Request::new(Body::from(body))).await
    };
    assert_eq!(request(1).await.unwrap().into_inner(), session_request(7, 10));
    for wrong in [0, 2] {
        assert_eq!(request(wrong).await.unwrap_err().code(), Code::Unimplemented);
    }
}

#[tokio::test]
async fn large_batches_are_not_copied_and_decode_normally() {
    let batch = |bytes: usize| v1::StoredBatch { data: vec![7; bytes].into(), time: bytes as u64 };
    for sizes in [
        &[][..],
        &[0],
        &[100],
        &[ZERO_COPY_MIN_BYTES],
        &[5 * ZERO_COPY_MIN_BYTES, 10, 10, ZERO_COPY_MIN_BYTES - 1, 3 * ZERO_COPY_MIN_BYTES],
    ] {
        let batches: Vec<_> = sizes.iter().map(|size| batch(*size)).collect();
        let message = v1::ReadResponse { batches, next_offset: 5, tail: 9, ..v1::ReadResponse::default() };
        let mut outgoing = Outgoing::default();
        read::write(message.clone(), &mut outgoing);
        let chunks = outgoing.into_chunks();
        for batch in message.batches.iter().filter(|batch| batch.data.len() >= ZERO_COPY_MIN_BYTES) {
            assert!(
                chunks.iter().any(|chunk| chunk.as_ptr() == batch.data.as_ptr()),
                "a large batch is copied"
            );
        }
        assert_eq!(received::<v1::ReadResponse>(&chunks.concat().into(), 1000).await.unwrap(), [message]);
    }
}

#[test]
fn compressed_call_is_rejected_with_accepted_encodings() {
    let request =
        |encoding| http::Request::builder().header("grpc-encoding", encoding).body(Body::empty()).unwrap();
    assert!(Incoming::<SessionRequest>::requests(request("identity")).is_ok());
    let status = Incoming::<SessionRequest>::requests(request("gzip")).unwrap_err();
    assert_eq!(status.code(), Code::Unimplemented);
    assert_eq!(status.metadata().get("grpc-accept-encoding").unwrap(), "identity");
}

#[tokio::test]
async fn ready_messages_are_coalesced_without_delaying_any() {
    let (sender, messages) = futures::channel::mpsc::unbounded();
    let result = streaming_response(Ok(Response::new(messages)), |message: SessionRequest, outgoing| {
        outgoing.message(&message)
    });
    let mut body = result.into_body();
    for (sizes, frames) in [(&[10, 20, 30][..], &[3][..]), (&[40], &[1]), (&[COALESCE_BYTES, 10], &[1, 1])] {
        let sent: Vec<_> = sizes.iter().map(|size| session_request(1, *size)).collect();
        for message in &sent {
            sender.unbounded_send(Ok(message.clone())).unwrap();
        }
        let mut sent = sent.into_iter();
        for count in frames {
            let data = body.frame().await.unwrap().unwrap().into_data().unwrap();
            let expected: Vec<_> = sent.by_ref().take(*count).collect();
            assert_eq!(received::<SessionRequest>(&data, 5000).await.unwrap(), expected);
        }
    }
    sender.unbounded_send(Err(Status::aborted("the end"))).unwrap();
    let trailers = body.frame().await.unwrap().unwrap().into_trailers().unwrap();
    assert_eq!(trailers["grpc-status"], "10");
    assert!(body.frame().await.is_none());
}
