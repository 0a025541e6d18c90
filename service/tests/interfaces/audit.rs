//! Administrative actions write an audit line to the server log, over both HTTP and gRPC.

use std::io;
use std::sync::{Arc, Mutex};

use duramen_proto::v1;
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};
use tracing_subscriber::fmt::MakeWriter;

use super::{TestNode, expect, expect_error};

#[derive(Debug, Clone, Default)]
struct CapturedLog(Arc<Mutex<Vec<u8>>>);

impl io::Write for CapturedLog {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<'a> MakeWriter<'a> for CapturedLog {
    type Writer = Self;

    fn make_writer(&'a self) -> Self {
        self.clone()
    }
}

impl CapturedLog {
    /// Returns the audit lines that were written since the last call. Each has its own fields and those of its request span.
    fn actions(&self) -> Vec<Value> {
        let text = String::from_utf8(std::mem::take(&mut *self.0.lock().unwrap())).unwrap();
        let lines = text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        let mut actions = Vec::new();
        for line in lines.filter(|line| line["target"] == "audit") {
            let spans = line["spans"].as_array().unwrap();
            let request = spans.iter().find(|span| span["name"] == "request").unwrap();
            let mut fields = request.as_object().unwrap().clone();
            fields.extend(line["fields"].as_object().unwrap().clone());
            actions.push(fields.into());
        }
        actions
    }
}

/// The name, target and outcome of each action.
fn summarise(actions: &[Value]) -> Vec<[&str; 3]> {
    let text = |action: &'_ Value, field: &str| action[field].as_str().unwrap_or_default().to_owned();
    actions
        .iter()
        .map(|action| {
            assert!(text(action, "from").starts_with("127.0.0.1:"), "{action}");
            assert_eq!(action["request_id"], "of-an-administrator", "{action}");
            let on = ["restore_point", "cursor", "stream", "tenant"];
            let on = on.iter().find_map(|field| action[*field].as_str()).unwrap_or_default();
            [action["act"].as_str().unwrap(), on, action["outcome"].as_str().unwrap()]
        })
        .collect()
}

#[tokio::test]
async fn only_administrative_actions_are_audited() {
    let log = CapturedLog::default();
    // The node's tasks run on this thread.
    let subscriber =
        tracing_subscriber::fmt().json().with_writer(log.clone()).with_max_level(tracing::Level::WARN);
    let filter = tracing_subscriber::EnvFilter::new("warn,audit=info");
    let _logging = tracing::subscriber::set_default(subscriber.with_env_filter(filter).finish());
    // If only one dispatcher exists, `tracing` assumes that all threads use it. Other tests, which have no dispatcher, would then disable
    // the audit lines for this test too.
    let _another = tracing::Dispatch::new(tracing_subscriber::registry());
    let mut node = TestNode::start().await;
    let ask = |method: Method, url: String, body: Value| {
        node.client.request(method, url).header("x-request-id", "of-an-administrator").json(&body)
    };
    let done = StatusCode::OK;
    let made = StatusCode::CREATED;
    expect(ask(Method::POST, node.url("/v1/tenants"), json!({"name": "t"})), made).await;
    expect(ask(Method::PUT, node.stream("s"), Value::Null), made).await;
    expect_error(ask(Method::PUT, node.stream("s"), Value::Null), 409, "stream_exists").await;
    expect(ask(Method::PATCH, node.stream("s"), json!({"retention_bytes": 5})), done).await;
    expect(
        ask(Method::PUT, node.stream("s/fencing-token"), json!({"token": "secret"})),
        StatusCode::NO_CONTENT,
    )
    .await;
    expect(ask(Method::PUT, node.stream("s/cursors/c"), json!({"offset": 0})), done).await;
    expect(ask(Method::DELETE, node.stream("s/cursors/c"), Value::Null), StatusCode::NO_CONTENT).await;
    expect(ask(Method::POST, node.stream("s/trim"), json!({"to": 0})), done).await;
    expect(ask(Method::DELETE, node.stream("s"), Value::Null), StatusCode::NO_CONTENT).await;
    expect(ask(Method::POST, node.url("/v1/restore-points"), json!({"name": "p"})), made).await;
    expect(ask(Method::POST, node.admin("/admin/archive/flush"), Value::Null), done).await;
    expect(ask(Method::POST, node.admin("/admin/archive/check"), Value::Null), done).await;
    expect(ask(Method::POST, node.admin("/admin/snapshot"), Value::Null), done).await;
    let actions = log.actions();
    assert!(!Value::from(actions.clone()).to_string().contains("secret"), "{actions:?}");
    assert_eq!(
        summarise(&actions),
        [
            ["create_tenant", "t", "ok"],
            ["create_stream", "s", "ok"],
            ["create_stream", "s", "stream_exists"],
            ["configure_stream", "s", "ok"],
            ["set_fencing_token", "s", "ok"],
            ["delete_cursor", "c", "ok"],
            ["trim_stream", "s", "ok"],
            ["delete_stream", "s", "ok"],
            ["create_restore_point", "p", "ok"],
            ["archive_flush", "", "ok"],
            ["archive_check", "", "ok"],
            ["snapshot", "", "ok"],
        ]
    );

    // Ordinary appends and reads are not audited, even if they create a stream.
    node.append("daily", &["a"]).await;
    node.get(node.stream("daily/records")).await;
    assert_eq!(summarise(&log.actions()), Vec::<[&str; 3]>::new());

    let mut request = tonic::Request::new(v1::DeleteStreamRequest {
        tenant: "default".to_owned(),
        stream: "daily".to_owned(),
    });
    request.metadata_mut().insert("x-request-id", "of-an-administrator".parse().unwrap());
    node.log.delete_stream(request).await.unwrap();
    assert_eq!(summarise(&log.actions()), [["delete_stream", "daily", "ok"]]);

    // An overlong request id is replaced, because a call keeps its id for as long as it is open.
    for (length, is_taken) in [(128, true), (129, false)] {
        let id = "x".repeat(length);
        let gone = v1::DeleteStreamRequest { tenant: "default".to_owned(), stream: "daily".to_owned() };
        let mut request = tonic::Request::new(gone);
        request.metadata_mut().insert("x-request-id", id.parse().unwrap());
        node.log.delete_stream(request).await.unwrap_err();
        let actions = log.actions();
        assert_eq!(actions[0]["request_id"] == id, is_taken, "{actions:?}");
    }
    node.stop().await;
}
