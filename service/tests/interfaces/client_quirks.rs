//! Requests with the quirks of real clients. Each gets the same result as a clean request, or an error that names the cause.

use std::io::Write as _;

use duramen_proto::v1;
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

use super::{TestNode, expect, expect_error};

/// Sends a request that fails with `invalid_argument`, and returns the error message.
async fn rejection_message(request: reqwest::RequestBuilder, status: u16) -> String {
    expect_error(request, status, "invalid_argument").await["message"].as_str().unwrap().to_owned()
}

fn gzip(text: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(text).unwrap();
    encoder.finish().unwrap()
}

#[tokio::test]
async fn every_route_rejects_unknown_parameters_and_codings() {
    let node = TestNode::start().await;
    let document = node.get(node.url("/v1/openapi.json")).await;
    let mut routes = vec![
        ("get".to_owned(), node.url("/v1/openapi.json"), Vec::new()),
        ("get".to_owned(), node.admin("/live"), Vec::new()),
        ("get".to_owned(), node.admin("/health"), Vec::new()),
        ("get".to_owned(), node.admin("/metrics"), Vec::new()),
        ("post".to_owned(), node.admin("/admin/archive/flush"), Vec::new()),
    ];
    for (path, item) in document["paths"].as_object().unwrap() {
        let url = node.url(&path.replace("{tenant}", "default").replace(['{', '}'], ""));
        for (method, operation) in item.as_object().unwrap() {
            let parameters = operation["parameters"].as_array().into_iter().flatten();
            let known = parameters.filter(|parameter| parameter["in"] == "query");
            let known = known.map(|parameter| parameter["name"].as_str().unwrap().to_owned());
            routes.push((method.clone(), url.clone(), known.collect()));
        }
    }
    assert!(routes.len() > 20, "{routes:?}");
    for (method, url, known) in routes {
        let method: Method = method.to_uppercase().parse().unwrap();
        let request = |url: &str| node.client.request(method.clone(), url);
        let message = rejection_message(request(&format!("{url}?as_off=-15m")), 400).await;
        assert!(
            message.contains("\"as_off\"") && known.iter().all(|name| message.contains(name)),
            "{method} {url}: {message}"
        );
        let compressed = request(&url).header("content-encoding", "br").body("x");
        let message = rejection_message(compressed, 415).await;
        assert!(
            ["Content-Encoding", "\"br\"", "gzip"].iter().all(|fact| message.contains(fact)),
            "{method} {url}: {message}"
        );
    }
    assert_eq!(
        node.get(node.url("/v1/tenants/default/streams")).await["streams"],
        json!([]),
        "nothing was done"
    );
    node.stop().await;
}

/// Appends a body, and returns the values that the stream then contains.
async fn stored(
    node: &TestNode,
    stream: &str,
    kind: &str,
    coding: Option<&str>,
    body: Vec<u8>,
) -> Vec<Value> {
    let mut request = node.client.post(node.stream(stream)).header("content-type", kind).body(body);
    if let Some(coding) = coding {
        request = request.header("content-encoding", coding);
    }
    expect(request, StatusCode::OK).await;
    let stream = stream.split('?').next().unwrap();
    let page = node.get(node.stream(stream)).await;
    page["records"].as_array().unwrap().iter().map(|record| record["value"].clone()).collect()
}

#[tokio::test]
async fn compressed_bom_and_utf16_bodies_store_the_same_records() {
    let node = TestNode::start().await;
    let document = "{\"records\":[{\"value\":\"é\"},{\"value\":\"b\"}]}";
    let lines = "{\"value\":\"é\"}\r\n \r\n\r\n{\"value\":\"b\"}";
    let mut number = 0;
    for (kind, text) in [("application/json", document), ("application/x-ndjson", lines)] {
        let marked = format!("\u{feff}{text}");
        let utf16: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for (coding, body) in [
            (None, marked.clone().into_bytes()),
            (None, utf16.clone()),
            (Some("gzip"), gzip(text.as_bytes())),
            (Some("gzip"), gzip(&utf16)),
            (Some("zstd"), zstd::encode_all(text.as_bytes(), 1).unwrap()),
        ] {
            number += 1;
            let values = stored(&node, &format!("s{number}/records"), kind, coding, body).await;
            assert_eq!(values, ["é", "b"], "{kind} {coding:?}");
        }
    }
    // A body that is not JSON is only decompressed, and keeps its byte order mark.
    let marked = "\u{feff}text";
    assert_eq!(stored(&node, "a/records", "text/plain", None, marked.into()).await, [marked]);
    assert_eq!(
        stored(&node, "b/records", "text/plain", Some("gzip"), gzip(marked.as_bytes())).await,
        [marked]
    );
    let lines =
        stored(&node, "c/records?raw=true", "application/x-ndjson", Some("gzip"), gzip(b"a\r\nb\n")).await;
    assert_eq!(lines, ["a", "b"]);
    node.stop().await;
}

#[tokio::test]
async fn size_limits_apply_to_the_decompressed_body() {
    let node = TestNode::start().await;
    let bomb = gzip(&vec![b'x'; 21 << 20]);
    assert!(bomb.len() < 200_000);
    for (path, kind) in [("s/records", "text/plain"), ("s/trim", "application/json")] {
        let request = node.client.post(node.stream(path)).header("content-type", kind);
        expect_error(request.header("content-encoding", "gzip").body(bomb.clone()), 413, "batch_too_large")
            .await;
    }
    let large = format!("{{\"to\":{}0}}", " ".repeat(64 << 10));
    let error =
        expect_error(node.client.post(node.stream("s/trim")).body(large), 413, "batch_too_large").await;
    assert!(error["message"].as_str().unwrap().contains("65536"), "{error}");
    let cut = gzip(b"some text")[..12].to_vec();
    let request = node.client.post(node.stream("s/records")).header("content-encoding", "gzip").body(cut);
    assert!(rejection_message(request, 400).await.contains("Content-Encoding"));
    node.stop().await;
}

#[tokio::test]
async fn json_records_sent_as_a_form_are_rejected() {
    let node = TestNode::start().await;
    let form = |path: &str, body: &'static str| {
        let request = node.client.post(node.stream(path));
        request.header("content-type", "application/x-www-form-urlencoded").body(body)
    };
    for body in ["{\"records\":[{\"value\":\"a\"}]}", " {\"x\": 1, \"records\": [{]"] {
        assert!(rejection_message(form("s/records", body), 400).await.contains("curl --json"), "{body}");
    }
    for body in
        ["hello", "key=a&value=b", "{\"value\":\"records\"}", "[\"records\"]", "{\"a\":{\"records\":[]}}"]
    {
        expect(form("s/records", body), StatusCode::OK).await;
    }
    expect(form("s/records?raw=true", "{\"records\":[]}"), StatusCode::OK).await;
    assert_eq!(node.get(node.stream("s")).await["tail"], 6);
    node.stop().await;
}

#[tokio::test]
async fn as_of_describes_past_streams_and_cursors() {
    let mut node = TestNode::start().await;
    node.append("s", &["a", "b", "c"]).await;
    let cursor = node.stream("s/cursors/c");
    let commit = async |offset: u64| {
        expect(node.client.put(&cursor).json(&json!({"offset": offset})), StatusCode::OK).await["committed"]
            .as_u64()
            .unwrap()
    };
    let first = commit(1).await;
    commit(3).await;
    node.append("s", &["d"]).await;
    let then = node.get(format!("{cursor}?as_of={first}")).await;
    assert_eq!(
        (&then["offset"], &then["lag_records"], &then["committed"]),
        (&json!(1), &json!(2), &json!(first))
    );
    let was = then["lag_seconds"].as_f64().unwrap();
    assert!((0.0..30.0).contains(&was), "{then}");
    assert_eq!(node.get(cursor.clone()).await["offset"], 3);
    expect(node.client.delete(node.stream("s")), StatusCode::NO_CONTENT).await;

    let list = node.get(node.stream(&format!("s/cursors?as_of={first}"))).await;
    assert_eq!(list["cursors"], json!([then]));
    let stream = node.get(node.stream(&format!("s?as_of={first}"))).await;
    assert_eq!((&stream["tail"], &stream["cursors"]), (&json!(3), &json!(1)));
    let streams = node.url("/v1/tenants/default/streams");
    assert_eq!(node.get(format!("{streams}?as_of={first}")).await["streams"], json!([stream]));
    assert_eq!(node.get(streams).await["streams"], json!([]));
    // A time before the stream existed.
    let before = first - 60_000_000;
    expect_error(node.client.get(node.stream(&format!("s?as_of={before}"))), 404, "unknown_stream").await;
    expect_error(node.client.get(format!("{cursor}?as_of={before}")), 404, "unknown_stream").await;
    expect_error(node.client.get(node.stream(&format!("s/cursors/d?as_of={first}"))), 404, "unknown_cursor")
        .await;
    expect_error(node.client.get(format!("{cursor}?as_of=2100-01-01T00:00:00Z")), 400, "future_time").await;

    let stream = "s".to_owned();
    let as_of = Some(first);
    let get =
        v1::GetCursorRequest { stream: stream.clone(), cursor: "c".to_owned(), as_of, ..Default::default() };
    let found = node.log.get_cursor(get).await.unwrap().into_inner();
    assert_eq!((found.offset, found.lag_records), (1, 2));
    let list = v1::ListCursorsRequest { stream: stream.clone(), as_of, ..Default::default() };
    assert_eq!(node.log.list_cursors(list).await.unwrap().into_inner().cursors, [found]);
    let describe = v1::DescribeStreamRequest { stream, as_of, ..Default::default() };
    let described = node.log.describe_stream(describe).await.unwrap().into_inner();
    assert_eq!((described.tail, described.cursors), (3, 1));
    let list = v1::ListStreamsRequest { as_of, ..Default::default() };
    assert_eq!(node.log.list_streams(list).await.unwrap().into_inner().streams, [described]);
    node.stop().await;
}

#[tokio::test]
async fn invalid_request_error_names_the_cause_and_the_fix() {
    let node = TestNode::start().await;
    node.append("s", &["a"]).await;
    for (method, path, body, parts) in [
        ("PUT", "s/cursors/c", "1", &["body", "number 1", "{\"offset\":7}"][..]),
        ("PUT", "s/cursors/c", "{\"offset\":\"1\"}", &["offset", "string \"1\"", "number"]),
        ("PUT", "s/cursors/c", "{\"offset\":-1}", &["offset", "-1", "negative"]),
        ("PUT", "s/cursors/c", "{\"ofset\":1}", &["body", "\"ofset\"", "offset"]),
        ("PUT", "s/cursors/c", "{\"offset\":1", &["end", "line 1", "{\"offset\":7}"]),
        ("PUT", "s/cursors/c", "offset=1", &["line 1, column 1", "{\"offset\":7}"]),
        ("POST", "s/trim", "", &["no body", "{\"to\":7}"]),
        ("POST", "s/trim", "{}", &["no \"to\"", "{\"to\":7}"]),
        (
            "PATCH",
            "s",
            "{\"acknowledgement\":\"all\"}",
            &["acknowledgement", "\"all\"", "local, quorum, archived"],
        ),
        ("PATCH", "s", "[]", &["body", "list", "object"]),
        ("POST", "s/trim", " [1]", &["body", "list", "{\"to\":7}"]),
        ("GET", "s/records?from=soon", "", &["from", "\"soon\"", "cursor:NAME", "-15m", "milliseconds"]),
        ("GET", "s/records?limit=ten", "", &["\"ten\"", "limit=10"]),
        ("GET", "s/records?follow=yes", "", &["\"yes\"", "follow=true"]),
        ("GET", "s/records?encoding=hex", "", &["encoding", "\"hex\"", "text", "base64"]),
    ] {
        let message = rejection_message(
            node.client.request(method.parse().unwrap(), node.stream(path)).body(body),
            400,
        )
        .await;
        assert!(parts.iter().all(|part| message.contains(part)), "{method} {path} {body}: {message}");
        for prose in ["struct", "Json", "u64", "deserialize", "expected", "invalid type"] {
            assert!(!message.contains(prose), "{method} {path} {body}: {message}");
        }
    }
    let error =
        expect_error(node.client.get(node.stream("s/records?from=1795271399000000")), 416, "out_of_range")
            .await;
    assert!(error["message"].as_str().unwrap().contains("timestamp:"), "{error}");
    node.stop().await;
}
