use duramen_api::{Code, Encoder, More};
use duramen_proto::{ErrorCode, error_of, status_of, v1};
use duramen_types::Offset;
use duramen_types::batch::Limits;

use super::page::page;
use super::*;

#[test]
fn wire_error_carries_positions_and_retry_flags() {
    let mut error = Error::new(Code::OutOfRange, "below the trim point").with_first_readable(Offset::new(10));
    error.tail = Some(Offset::new(20));
    let status = status_of(&wire_error(&error));
    assert_eq!(status.code(), tonic::Code::OutOfRange);
    let found = error_of(&status).unwrap();
    assert_eq!(found.known_code(), Some(ErrorCode::OutOfRange));
    assert_eq!((found.first_readable, found.tail, found.retryable), (Some(10), Some(20), false));
    let more = More { limit: Some(1024), record: Some(3), ..More::default() };
    let large = wire_error(&Error::new(Code::RecordTooLarge, "?").with_more(more));
    assert_eq!((large.limit, large.record, large.retry_after_ms), (Some(1024), Some(3), None));
    let full = wire_error(&Error::new(Code::LimitReached, "?"));
    assert_eq!((full.known_code(), full.retryable), (Some(ErrorCode::LimitReached), false));
    assert!(wire_error(&Error::new(Code::ResourceExhausted, "?")).retry_after_ms > Some(0));
    let unknown = wire_error(&Error::new(Code::UnknownOutcome, "?"));
    assert!(unknown.may_have_had_effect && unknown.retryable);
}

#[test]
fn pages_cover_a_list_once_and_in_order() {
    let names: Vec<String> = (0..7).rev().map(|n| format!("n{n}")).collect();
    let mut token = String::new();
    let mut seen = Vec::new();
    loop {
        let (found, next) = page(names.clone(), String::as_str, 3, &token).unwrap();
        assert!(found.len() <= 3);
        seen.extend(found);
        if next.is_empty() {
            break;
        }
        token = next;
    }
    assert_eq!(seen, ["n0", "n1", "n2", "n3", "n4", "n5", "n6"]);
}

#[test]
fn invalid_append_field_is_rejected_with_its_rule() {
    let append = |change: fn(&mut v1::AppendRequest)| {
        let mut request = v1::AppendRequest {
            stream: "s".to_owned(),
            payload: Some(v1::append_request::Payload::Records(v1::Records::default())),
            ..v1::AppendRequest::default()
        };
        change(&mut request);
        let encoder = |stream| Encoder::new(stream, Limits::default(), 0);
        convert::append(request, encoder).map(|_| ()).map_err(|error| error.message)
    };
    assert_eq!(append(|_| ()), Ok(()));
    for (change, part) in [
        ((|request| request.stream = "a/b".to_owned()) as fn(&mut v1::AppendRequest), "'/'"),
        (|request| request.tenant = "Upper".to_owned(), "\"Upper\""),
        (|request| request.payload = None, "encoded_batch"),
        (|request| request.acknowledgement = 9, "level 9"),
        (|request| request.producer = Some(v1::Producer { id: 1, epoch: 40_000, sequence: 0 }), "32767"),
        (|request| request.fencing_token = Some(String::new()), "fencing token"),
    ] {
        let message = append(change).unwrap_err();
        assert!(message.contains(part), "{message}");
    }
}

#[test]
fn oversized_record_is_rejected_before_decoding() {
    let record = v1::Record { value: Some(vec![7; 5_000_000].into()), ..v1::Record::default() };
    let request = v1::AppendRequest {
        stream: "s".to_owned(),
        payload: Some(v1::append_request::Payload::Records([record].into_iter().collect())),
        ..v1::AppendRequest::default()
    };
    let error = convert::append(request, |stream| Encoder::new(stream, Limits::default(), 0)).unwrap_err();
    assert!(error.code == Code::RecordTooLarge && error.message.contains("50000"), "{error:?}");
}

#[test]
fn known_calls_match_the_service_descriptors() {
    use prost::Message as _;
    let mut calls = Vec::new();
    let health = tonic_health::pb::FILE_DESCRIPTOR_SET;
    let reflection =
        [tonic_reflection::pb::v1::FILE_DESCRIPTOR_SET, tonic_reflection::pb::v1alpha::FILE_DESCRIPTOR_SET];
    for described in [FILE_DESCRIPTOR_SET, health].into_iter().chain(reflection) {
        let files = prost_types::FileDescriptorSet::decode(described).unwrap().file;
        for file in files {
            for service in &file.service {
                let name = |call: &str| format!("{}.{}/{call}", file.package(), service.name());
                calls.extend(service.method.iter().map(|method| name(method.name())));
            }
        }
    }
    calls.sort();
    assert_eq!(calls, CALLS);
    assert_eq!(known_call("/duramen.v1.Log/Read"), Some("duramen.v1.Log/Read"));
    assert_eq!(known_call("/duramen.v1.Log/Other"), None);
}
