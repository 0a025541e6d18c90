use duramen_proto::v1;

use super::*;
use crate::grpc::read;

type Asked = v1::AppendSessionRequest;

fn asked(request: u64, bytes: usize) -> Asked {
    let batch = (0..bytes).map(|at| at.to_le_bytes()[0]).collect::<Vec<_>>();
    let payload = Some(v1::append_request::Payload::EncodedBatch(batch.into()));
    Asked { request, append: Some(v1::AppendRequest { payload, ..v1::AppendRequest::default() }) }
}

fn framed<M: Message>(messages: &[M]) -> Bytes {
    let mut outgoing = Outgoing::default();
    for message in messages {
        outgoing.message(message);
    }
    outgoing.into_pieces().concat().into()
}

/// Decodes the messages of a body that arrives in chunks of `piece` bytes.
async fn received<M: Message + Default>(body: &Bytes, piece: usize) -> Result<Vec<M>, Status> {
    let pieces: Vec<_> = body.chunks(piece).map(|piece| Ok::<_, Infallible>(body.slice_ref(piece))).collect();
    let request = http::Request::new(Body::from_stream(futures::stream::iter(pieces)));
    let mut incoming = Incoming::requests(request)?.into_inner();
    let mut all = Vec::new();
    while let Some(message) = incoming.next().await? {
        all.push(message);
    }
    Ok(all)
}

#[tokio::test]
async fn messages_come_whole_however_they_are_cut() {
    let sent = [asked(1, 3), Asked::default(), asked(2, 300), asked(3, 0)];
    let body = framed(&sent);
    for piece in 1..=body.len() {
        assert_eq!(received::<Asked>(&body, piece).await.unwrap(), sent, "in pieces of {piece}");
    }
}

#[tokio::test]
async fn what_is_no_whole_message_ends_the_call() {
    let body = framed(&[asked(1, 300)]);
    for end in 1..body.len() {
        let status = received::<Asked>(&body.slice(..end), 100).await.unwrap_err();
        assert_eq!(status.code(), Code::Internal, "{end} bytes: {status}");
    }
    let of = async |body: &'static [u8]| received::<Asked>(&Bytes::from_static(body), 100).await.unwrap_err();
    assert_eq!(of(&[1, 0, 0, 0, 0]).await.code(), Code::Internal);
    assert_eq!(of(&[0, 255, 255, 255, 255]).await.code(), Code::OutOfRange);
    assert_eq!(of(&[0, 0, 0, 0, 1, 7]).await.code(), Code::Internal);
}

#[tokio::test]
async fn a_call_with_one_request_has_exactly_one() {
    let request = async |count| {
        let body = framed(&vec![asked(7, 10); count]);
        Incoming::<Asked>::request(http::Request::new(Body::from(body))).await
    };
    assert_eq!(request(1).await.unwrap().into_inner(), asked(7, 10));
    for wrong in [0, 2] {
        assert_eq!(request(wrong).await.unwrap_err().code(), Code::Unimplemented);
    }
}

#[tokio::test]
async fn batches_are_sent_as_they_are_and_read_as_any_message() {
    let batch = |bytes: usize| v1::StoredBatch { data: vec![7; bytes].into(), time: bytes as u64 };
    for sizes in [&[][..], &[0], &[100], &[APART], &[5 * APART, 10, 10, APART - 1, 3 * APART]] {
        let batches: Vec<_> = sizes.iter().map(|size| batch(*size)).collect();
        let message = v1::ReadResponse { batches, next_offset: 5, tail: 9, ..v1::ReadResponse::default() };
        let mut outgoing = Outgoing::default();
        read::write(message.clone(), &mut outgoing);
        let pieces = outgoing.into_pieces();
        for batch in message.batches.iter().filter(|batch| batch.data.len() >= APART) {
            assert!(
                pieces.iter().any(|piece| piece.as_ptr() == batch.data.as_ptr()),
                "a large batch is copied"
            );
        }
        assert_eq!(received::<v1::ReadResponse>(&pieces.concat().into(), 1000).await.unwrap(), [message]);
    }
}

#[test]
fn a_client_that_compresses_is_told_at_once_what_is_taken() {
    let request =
        |encoding| http::Request::builder().header("grpc-encoding", encoding).body(Body::empty()).unwrap();
    assert!(Incoming::<Asked>::requests(request("identity")).is_ok());
    let status = Incoming::<Asked>::requests(request("gzip")).unwrap_err();
    assert_eq!(status.code(), Code::Unimplemented);
    assert_eq!(status.metadata().get("grpc-accept-encoding").unwrap(), "identity");
}

#[tokio::test]
async fn small_answers_that_are_at_hand_are_sent_together_and_those_that_come_later_at_once() {
    let (sender, messages) = futures::channel::mpsc::unbounded();
    let answer = answer(Ok(Response::new(messages)), |message: Asked, outgoing| outgoing.message(&message));
    let mut body = answer.into_body();
    for (sizes, frames) in [(&[10, 20, 30][..], &[3][..]), (&[40], &[1]), (&[TOGETHER, 10], &[1, 1])] {
        let sent: Vec<_> = sizes.iter().map(|size| asked(1, *size)).collect();
        for message in &sent {
            sender.unbounded_send(Ok(message.clone())).unwrap();
        }
        let mut sent = sent.into_iter();
        for count in frames {
            let data = body.frame().await.unwrap().unwrap().into_data().unwrap();
            let expected: Vec<_> = sent.by_ref().take(*count).collect();
            assert_eq!(received::<Asked>(&data, 5000).await.unwrap(), expected);
        }
    }
    sender.unbounded_send(Err(Status::aborted("the end"))).unwrap();
    let trailers = body.frame().await.unwrap().unwrap().into_trailers().unwrap();
    assert_eq!(trailers["grpc-status"], "10");
    assert!(body.frame().await.is_none());
}
