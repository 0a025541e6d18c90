//! Duramen's own clients under quotas, and while their token is rotated.

use duramen_client::{AppenderOptions, ErrorCode, ReadOptions};

use super::*;
use crate::cluster::record;

/// Sets limits for the default tenant, and returns a `duramenctl` with a token of that tenant.
fn limited(node: &NodeProcess, limits: &str) -> Result<Tool> {
    ctl(node, &format!("tenant limit default {limits}"))?;
    let token = ctl(node, "token create app --allow read,append,admin --tenant default")?;
    Ok(Tool::ctl(node)?.variable("DURAMEN_TOKEN", &token))
}

fn append_to_many_streams(ctl: Tool, streams: usize) -> Result<()> {
    let lines: String =
        (0..3 * streams).map(|line| format!("{{\"to\":\"s{}\"}}\n", line % streams)).collect();
    let report: Value =
        serde_json::from_str(&ctl.line("append --stream-field to --json").input(lines).succeed()?)?;
    for stream in 0..streams {
        assert_eq!(report["streams"][format!("s{stream}")]["next_offset"], 3, "{report}");
    }
    Ok(())
}

#[test]
fn append_shares_few_calls_among_many_streams() -> Result<()> {
    let (_directory, node) = start_with_tokens(|settings| settings)?;
    append_to_many_streams(limited(&node, "--calls 3 --operation-rate 20")?, 60)?;
    // Without a token, the node learns a session's tenant only from its first append.
    let (_directory, node) =
        start_with_tokens(|settings| settings.set("access.tokens", "off").set("limits.calls", "3"))?;
    append_to_many_streams(Tool::ctl(&node)?.line("--timeout 30s"), 60)
}

#[test]
fn blocked_tenant_fails_instead_of_waiting() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let (_directory, node) = start_with_tokens(|settings| settings)?;
    let ctl = limited(&node, "--calls 0")?;
    assert_eq!(error_code(ctl.line("append s --timeout 30s").input("x\n"), 1)?, "rate_limited");
    Ok(())
}

#[test]
fn throttled_read_outlasts_its_timeout() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let (_directory, node) = start_with_tokens(|settings| settings)?;
    let ctl = limited(&node, "--read-rate 50KB")?;
    let lines = format!("{}\nlast\n", "x".repeat(900_000));
    ctl.clone().line("append s --batch-records 1").input(&lines).succeed()?;
    ensure!(ctl.line("read s --format value --timeout 10s").succeed()? == lines);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn throttled_append_outlasts_its_timeout() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let (_directory, node) = start_with_tokens(|settings| settings)?;
    let ctl = limited(&node, "--append-rate 220KB")?;
    let mut log = LogClient::connect(node.client_url()).await?;
    // Five sessions wait for the first one's debt, and then run up 20 seconds of their own.
    let mut sessions = Vec::new();
    for _ in 0..6 {
        sessions
            .push(session(&mut log, &node.first_token(), vec![append("default", "s", 1_000_000)?]).await?);
    }
    for responses in &mut sessions {
        assert_eq!(next(responses).await?, "ok");
    }
    ctl.line("append s --plain --timeout 10s").input("x\n").fail(0, &["quota"]).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn running_clients_reread_a_rotated_token_file() -> Result<()> {
    let (directory, node) = start_with_tokens(|settings| settings)?;
    let file = directory.path().join("app.token");
    let stream = "s".parse()?;
    let create = |number| {
        anyhow::Ok(std::fs::write(
            &file,
            ctl(&node, &format!("token create t{number} --allow read,append"))?,
        )?)
    };
    create(0)?;
    let credentials = Credentials::default().with_token_file(&file)?;
    let connect =
        async || Client::connect_as(&node.client_url(), &credentials, ConnectOptions::default()).await;
    let appender = connect().await?.appender(&stream, AppenderOptions::default());
    let mut reader = connect().await?.reader(&stream, ReadOptions { follow: true, ..ReadOptions::default() });
    let client = connect().await?;
    for number in 0..3 {
        assert_eq!(appender.append(&record("x".into())).await?.await?.offsets.start.get(), number);
        assert_eq!(reader.next().await?.map(|record| record.offset.get()), Some(number));
        futures::future::try_join_all((0..4).map(|_| client.describe_stream(&stream))).await?;
        create(number + 1)?;
        ctl(&node, &format!("token revoke t{number}"))?;
    }
    ctl(&node, "token revoke t3")?;
    let error = client.describe_stream(&stream).await.unwrap_err();
    assert_eq!((error.code(), error.is_retryable()), (ErrorCode::Unauthenticated, false));
    Ok(())
}

#[test]
fn cursor_name_cannot_forge_audit_fields_or_reorder_text() -> Result<()> {
    let (_directory, node) = start_with_tokens(|settings| settings)?;
    let name = "a from=b\u{202e}";
    ctl(&node, "stream create s")?;
    for arguments in
        [&["commit", "s", name, "0"][..], &["list", "s"], &["delete", "s", name], &["get", "s", name]]
    {
        let ran = Tool::ctl(&node)?.line("cursor").args(arguments).run()?;
        let printed = ran.stdout + &ran.stderr;
        assert!(printed.contains(r"\u{202e}") && !printed.contains('\u{202e}'), "{printed:?}");
    }
    eventually(|| {
        let audit = ctl(&node, "audit")?;
        ensure!(audit.contains(r#" cursor="a from=b\u{202e}" "#), "{audit:?}");
        Ok(())
    })
}
