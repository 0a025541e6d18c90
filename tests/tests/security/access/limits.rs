//! Limits of tenants and of the node. Rate limits are checked only by lower bounds on the elapsed time.

use duramen_types::{Clock as _, SystemClock};

use super::*;

fn wait_for_limit_hit(node: &NodeProcess, limit: &str) -> Result<f64> {
    wait_for_metric(node, &format!(r#"duramen_tenant_limited_total{{tenant="acme",limit="{limit}"}}"#))
}

fn acme(node: &NodeProcess, limits: &str) -> Result<String> {
    ctl(node, "tenant create acme")?;
    ctl(node, &format!("tenant limit acme {limits}"))?;
    ctl(node, "token create acme --tenant acme --allow read,append")
}

#[tokio::test(flavor = "multi_thread")]
async fn rate_limits_throttle_streams_and_reject_single_appends() -> Result<()> {
    let (_directory, node) = start_with_tokens(|settings| settings)?;
    let token = acme(&node, "--append-rate 220KB --read-rate 300KB")?;
    Tool::ctl(&node)?.line("tenant limit acme --append-rate 1KB").fail(1, &["log.batch_limit"])?;
    let mut log = LogClient::connect(node.client_url()).await?;
    let clock = SystemClock::new();
    let mut responses = session(&mut log, &token, vec![append("acme", "s", 300_000)?; 4]).await?;
    for _ in 0..4 {
        assert_eq!(next(&mut responses).await?, "ok");
    }
    assert!(clock.monotonic() > Duration::from_secs(3));
    let clock = SystemClock::new();
    assert!(
        expect_status(&node, &token, "GET acme/streams/s/records?max_bytes=2000000", 200)?.len() > 1_200_000
    );
    assert!(clock.monotonic() > Duration::from_secs(2));

    let rejection = loop {
        if let Err(status) = log.append(with_token(&token, append("acme", "s", 1_000_000)?)?).await {
            break duramen_proto::error_of(&status).context("it is a whole error")?;
        }
        ensure!(clock.monotonic() < WAIT_TIMEOUT, "no append was rejected");
    };
    assert!(
        rejection.code == "rate_limited" && rejection.retryable && rejection.retry_after_ms > Some(0),
        "{rejection:?}"
    );

    // These sessions would take ten minutes. They must not block their connection meanwhile, and a new limit must apply to them.
    let mut slowed = Vec::new();
    for _ in 0..16 {
        slowed.push(session(&mut log, &token, vec![append("acme", "s", 1_000_000)?; 8]).await?);
    }
    for _ in 0..16 {
        tokio::time::timeout(
            WAIT_TIMEOUT,
            log.append(with_token(&node.first_token(), append("default", "s", 1_000_000)?)?),
        )
        .await??;
        ensure!(clock.monotonic() < 2 * WAIT_TIMEOUT, "another tenant is slowed too");
    }
    wait_for_limit_hit(&node, "append_rate")?;
    slowed.truncate(1);
    ctl(&node, "tenant limit acme --append-rate none")?;
    for _ in 0..8 {
        assert_eq!(next(&mut slowed[0]).await?, "ok");
    }
    Ok(())
}

#[test]
fn stream_operation_and_call_limits_are_enforced() -> Result<()> {
    let (_directory, node) =
        start_with_tokens(|settings| settings.set("limits.streams", "2").set("listen.calls", "12"))?;
    let token = acme(&node, "--streams 3 --operation-rate 1")?;
    let admin = node.first_token();
    expect_status(&node, &token, "POST acme/streams/s/records x", 200)?;
    let create =
        |number| expect_status(&node, &token, &format!("POST acme/streams/s{number}/records x"), 409).is_ok();
    let rejected = std::thread::scope(|scope| {
        [0, 1, 2, 3, 4, 5].map(|number| scope.spawn(move || create(number))).map(|one| one.join().unwrap())
    });
    assert_eq!(rejected.iter().filter(|is_rejected| **is_rejected).count(), 4);
    expect_status(&node, &token, "POST acme/streams/s/records x", 200)?;
    assert_eq!(ctl_json(&node, "tenant limit acme --streams default")?["limits"]["streams"], 2);

    eventually(|| expect_status(&node, &token, "GET acme/streams/s/records?as_of=now", 429))?;
    eventually(|| {
        ensure!(
            send(&token, "POST", &(node.client_url() + "/v1/producers"), "")?.status() == 429,
            "producers are free"
        );
        Ok(())
    })?;

    let follower = follow(&node, &token, "acme/streams/s")?;
    ctl(&node, "tenant limit acme --calls 1")?;
    let response = send(&token, "GET", &(node.client_url() + "/v1/tenants"), "")?;
    ensure!(response.status() == 429 && response.headers()["retry-after"] == "5", "{response:?}");
    ctl(&node, "tenant limit acme --calls 0")?;
    wait_for_close(follower)?;
    wait_for_limit_hit(&node, "calls")?;

    let all = (0..12)
        .map(|_| eventually(|| follow(&node, &admin, "acme/streams/s")))
        .collect::<Result<Vec<_>>>()?;
    assert!(expect_status(&node, &admin, "GET acme/streams", 429)?.contains("listen.calls"));
    ctl(&node, "tenant limit acme --calls none")?;
    drop(all);
    eventually(|| expect_status(&node, &token, "GET acme/streams", 200)).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_connections_are_evicted_and_clients_reconnect() -> Result<()> {
    let (_directory, node) = start_with_tokens(|settings| settings.set("listen.connections", "3"))?;
    let mut clients = Vec::new();
    for _ in 0..5 {
        let client = client(&node.client_url(), &node.first_token()).await?;
        client.list_streams("", 1, None).await?;
        clients.push(client);
    }
    clients[0].list_streams("", 1, None).await?;
    wait_for_metric(&node, r#"duramen_connections_failed_total{port="clients"}"#).map(drop)
}
