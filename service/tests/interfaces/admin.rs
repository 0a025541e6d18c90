//! The admin port, and graceful shutdown.

use reqwest::StatusCode;
use serde_json::json;

use super::{TIMEOUT, TestNode, expect, expect_error};

#[tokio::test]
async fn healthy_node_reports_health_version_and_status() {
    let node = TestNode::start().await;
    node.append("s", &["a"]).await;
    for path in ["/health", "/ready"] {
        let health = node.get(node.admin(path)).await;
        assert_eq!(health["condition"], "ok", "{health}");
        assert!(!health["checks"].as_array().unwrap().is_empty());
        assert_eq!(health["status"], "ok");
    }
    for path in ["/live", "/health"] {
        let page = node.get(node.admin(path)).await;
        assert!(page["version"].is_string() && page["uptime_seconds"].is_number(), "{page}");
    }
    let status = node.get(node.admin("/status")).await;
    assert_eq!((&status["node"], &status["branch"]), (&json!(1), &json!("main")));
    assert_eq!(status["shards"].as_array().unwrap().len(), 3, "meta and two data shards");
    assert!(node.get(node.admin("/stats")).await.as_object().unwrap().contains_key("duramen_followers"));
    expect_error(node.client.get(node.admin("/nothing")), 404, "unimplemented").await;
    node.stop().await;
}

#[tokio::test]
async fn archive_can_be_flushed_checked_and_snapshotted() {
    let node = TestNode::start().await;
    node.append("s", &["a"]).await;
    let flushed = expect(node.client.post(node.admin("/admin/archive/flush")), StatusCode::OK).await;
    assert_eq!(flushed["lag_entries"], 0, "{flushed}");
    let status = node.get(node.admin("/admin/archive/status")).await;
    assert_eq!((&status["branch"], &status["reachable"]), (&json!("main"), &json!(true)));
    expect(node.client.post(node.admin("/admin/archive/check")), StatusCode::OK).await;
    expect(node.client.post(node.admin("/admin/snapshot")), StatusCode::OK).await;
    expect_error(node.client.get(node.admin("/admin/snapshot")), 405, "unimplemented").await;
    node.stop().await;
}

#[tokio::test]
async fn invalid_path_parameter_is_a_json_error() {
    let node = TestNode::start().await;
    let error =
        expect_error(node.client.post(node.admin("/admin/nodes/two/leave")), 400, "invalid_argument").await;
    assert!(error["message"].as_str().unwrap().contains("two"), "{error}");
    expect_error(node.client.post(node.admin("/admin/tokens/%FF/revoke")), 400, "invalid_argument").await;
    node.stop().await;
}

#[tokio::test]
async fn live_node_exports_only_documented_metrics() {
    let node = TestNode::start().await;
    node.append("s", &["a"]).await;
    expect_error(node.client.get(node.stream("none")), 404, "unknown_stream").await;
    let text = expect(node.client.get(node.admin("/metrics")), StatusCode::OK).await;
    let text = text.as_str().unwrap();
    let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/metrics.md"))
        .unwrap();
    for name in text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next()) {
        assert!(page.contains(&format!("| `{name}` |")), "{name} is not in docs/reference/metrics.md");
    }
    assert!(text.contains("duramen_errors_total{code=\"unknown_stream\"} 1"), "{text}");
    node.stop().await;
}

#[tokio::test]
async fn drained_node_is_not_ready_and_closes_the_client_port() {
    let mut node = TestNode::start().await;
    node.append("s", &["a"]).await;
    let mut follower = node.client.get(node.stream("s/records?follow=true")).send().await.unwrap();
    assert!(node.serving.drain(TIMEOUT).await);
    while tokio::time::timeout(TIMEOUT, follower.chunk()).await.expect("the events end").unwrap().is_some() {}
    expect(node.client.get(node.admin("/ready")), StatusCode::SERVICE_UNAVAILABLE).await;
    expect(node.client.get(node.admin("/health")), StatusCode::OK).await;
    let address = node.serving.clients();
    assert!(tokio::net::TcpStream::connect(address).await.is_err(), "the clients' port is closed");
    node.node.shutdown(TIMEOUT).await.unwrap();
    node.serving.close().await;
}
