//! The token lifecycle on a single node, and the audit trail.

use std::os::unix::fs::PermissionsExt as _;

use duramen_tests::{Shell, SmallDisk, free_addresses, shell_blocks};

use super::*;

const LIST: &str = "GET default/streams";

#[tokio::test(flavor = "multi_thread")]
async fn revocation_closes_open_calls_and_actions_are_audited() -> Result<()> {
    let (_directory, mut node) = start_with_tokens(|settings| settings)?;
    let token = ctl(&node, "token create shop --tenant default --allow read,append,admin --expires 10d")?;
    let mut log = LogClient::connect(node.client_url()).await?;
    let mut responses = session(&mut log, &token, vec![append("default", "s", 1)?]).await?;
    assert_eq!(next(&mut responses).await?, "ok");
    assert!(wait_for_metric(&node, r#"duramen_token_expires_seconds{token="shop"}"#)? <= 864_000.0);
    expect_status(&node, &token, "PUT default/streams/gone", 201)?;
    expect_status(&node, &token, "DELETE default/streams/gone", 204)?;
    expect_status(&node, &token, "DELETE other/streams/s", 403)?;
    let follower = follow(&node, &token, "default/streams/s")?;
    assert_eq!(ctl_json(&node, "token revoke shop")?["nodes"][0]["node"], 1);
    assert_eq!(next(&mut responses).await?, "ended");
    wait_for_close(follower)?;
    assert!(expect_status(&node, &token, LIST, 401)?.contains("revoked"));
    assert_eq!(eventually(|| ctl_json(&node, "audit --act login"))?["detail"], "1 from 127.0.0.1");
    node.kill_9()?;
    node.start_again()?;
    expect_status(&node, &token, LIST, 401)?;
    let deleted = ctl_json(&node, "audit --stream gone --act delete_stream")?;
    assert_eq!([&deleted["actor"], &deleted["outcome"]], ["shop", "ok"]);
    assert_eq!(ctl_json(&node, "audit --tenant other")?["outcome"], "permission_denied");
    assert_eq!(ctl_json(&node, "audit --act revoke_token --actor admin-1")?["token"], "shop");

    // On a busy machine, the shorter tokens may expire before they are used.
    let brief = |seconds| {
        let token =
            ctl(&node, &format!("token create for-{seconds} --allow read --expires {seconds}s")).ok()?;
        Some((follow(&node, &token, "default/streams/s").ok()?, token))
    };
    let (follower, token) = [2, 8, 30].into_iter().find_map(brief).context("one is in time")?;
    wait_for_close(follower)?;
    assert!(expect_status(&node, &token, LIST, 401)?.contains("expired"));
    Ok(())
}

#[test]
fn bootstrap_token_is_private_and_disabling_tokens_is_explicit() -> Result<()> {
    let (_directory, mut node) = start_with_tokens(|settings| settings.set("access.tokens", ""))?;
    let file = node.data().join("admin.token");
    expect_status(&node, "from-a-proxy", "PUT default/streams/s", 201)?;
    expect_status(&node, "", "GET duramen/streams/audit~0", 404)?;
    let restart = |node: &mut NodeProcess, mode| {
        node.terminate()?;
        node.set("access.tokens", mode);
        node.start_again()
    };
    assert!(!file.exists() && !node.data().join("access.json").exists());
    restart(&mut node, "require")?;
    assert_eq!(file.metadata()?.permissions().mode() & 0o777, 0o600);
    let old = node.first_token();
    let without = Tool::ctl(&node)?.variable("DURAMEN_TOKEN", "").line("status");
    without.fail(1, &["401", "Authorization", "--token-file"])?;
    without.variable("DURAMEN_NODE__DATA", &node.data().display().to_string()).succeed()?;
    std::fs::remove_file(&file)?;
    reload(&mut node, r#""act":"reload""#)?;
    expect_status(&node, &old, LIST, 401)?;
    expect_status(&node, &node.first_token(), LIST, 200)?;
    std::fs::write(&file, &old)?;
    reload(&mut node, r#""act":"reload""#)?;
    assert_eq!(ctl_json(&node, "token list")?["nodes"][0]["state"], "first_token");
    assert!(node.admin_get("/health")?.1.contains("revoked"));

    let rejection = restart(&mut node, "").err().context("the node started without authentication")?;
    let message = format!("{rejection:#}");
    assert!(message.contains("access.json") && message.contains("access.tokens"), "{message}");
    node.set("access.tokens", "off");
    node.start_again()?;
    expect_status(&node, "", LIST, 200).map(drop)
}

#[test]
fn token_create_is_idempotent_and_denials_are_aggregated() -> Result<()> {
    let (directory, mut node) = start_with_tokens(|settings| settings)?;
    let file = directory.path().join("token");
    let create = |more: &str| {
        ctl_json(&node, &format!("token create shop --allow read,append --out {} {more}", file.display()))
    };
    let mut first = create("--expires 1d")?;
    let mut second = create("--expires 1d")?;
    assert_eq!([first["secret_is_new"].take(), second["secret_is_new"].take()], [true, false]);
    assert_eq!(first, second);
    assert!(create("--expires 90d").is_err() && create("").is_err());
    // The second request is only rejected after the node has checked whether the stream exists.
    for request in
        ["DELETE default/streams/s", r#"PUT default/streams/s {"retention_bytes":1000000}"#].repeat(50)
    {
        expect_status(&node, std::fs::read_to_string(&file)?.trim(), request, 403)?;
    }
    node.terminate()?;
    node.start_again()?;
    let count = |line| Ok(serde_json::from_str::<Value>(line)?["count"].as_u64().unwrap_or(1));
    let trail = ctl(&node, "audit --actor shop --json")?;
    assert!(trail.lines().count() < 50 && trail.lines().map(count).sum::<Result<u64>>()? == 100, "{trail}");
    Ok(())
}

#[test]
fn revocations_and_limits_take_effect_on_a_full_disk() -> Result<()> {
    let Some(disk) = SmallDisk::mount(64 << 20)? else { return Ok(()) };
    let node = base_settings(NodeSettings::in_directory(&disk.path().join("data")))
        .set("wal.reserve", "32MiB")
        .start()?;
    let token = ctl(&node, "token create shop --allow read,append")?;
    expect_status(&node, &token, "POST default/streams/s/records x", 200)?;
    let follower = follow(&node, &token, "default/streams/s")?;
    let filler = disk.path().join("filler");
    assert!(std::fs::write(&filler, vec![0; 64 << 20]).is_err());
    let url = node.client_url() + "/v1/tenants/default/streams/other/records";
    let response = eventually(|| {
        let response = send(&token, "POST", &url, &"x".repeat(500_000))?;
        ensure!(response.status() == 507, "{response:?}");
        Ok(response)
    })?;
    // The message gives the request id, with which an operator can find the cause, and reveals no path.
    let body = response.body();
    let request_id = response.headers()["x-request-id"].to_str()?;
    let message = serde_json::from_str::<Value>(body)?["error"]["message"].to_string();
    assert!(message.contains(request_id) && !body.contains(&disk.path().display().to_string()), "{body}");
    eventually(|| expect_status(&node, &token, "POST default/streams/s/records x", 507))?;
    assert_eq!(ctl_json(&node, "tenant limit default --calls 1")?["committed"], false);
    expect_status(&node, &token, LIST, 429)?;
    assert_eq!(ctl_json(&node, "token revoke shop")?["committed"], false);
    wait_for_close(follower)?;
    expect_status(&node, &token, LIST, 401)?;
    assert_eq!(error_code(Tool::ctl(&node)?.line("token create late --allow read"), 1)?, "disk_full");
    wait_for_metric(&node, "duramen_audit_failures_total")?;
    std::fs::remove_file(filler)?;
    eventually(|| ctl_json(&node, "audit --act revoke_token"))?;
    eventually(|| {
        ensure!(!ctl(&node, "read access~0 --tenant duramen")?.contains("shop"), "it is still in the log");
        Ok(())
    })
}

#[test]
fn security_manual_commands_succeed() -> Result<()> {
    if !duramen_tests::has_tools(&["openssl", "curl"]) {
        return Ok(());
    }
    let directory = tempfile::tempdir()?;
    let [clients, admin] = free_addresses()?;
    let page = duramen_tests::text("docs/operations/security.md")
        .replace(":7700", &format!(":{}", clients.port()))
        .replace(":7702", &format!(":{}", admin.port()));
    let certificates = duramen_tests::text("docs/operations/certificates.md");
    let quotas = duramen_tests::text("docs/operations/quotas.md");
    let mut shell = Shell::new(directory.path())?;
    shell
        .variable("DURAMEN_LISTEN__CLIENTS", clients.to_string())
        .variable("DURAMEN_LISTEN__ADMIN", admin.to_string())
        .variable("XDG_CONFIG_HOME", directory.path().join("config"));
    for (page, section) in [
        (&certificates, "Create test certificates"),
        (&page, "TLS"),
        (&page, "Authentication"),
        (&quotas, "Override a quota for one tenant"),
        (&page, "Audit log"),
    ] {
        let blocks = shell_blocks(page, section);
        ensure!(!blocks.is_empty(), "the section {section} has no commands");
        for block in &blocks {
            shell.block(block);
        }
    }
    let output = shell.run(Deadline::after_secs(180))?;
    ensure!(
        output.contains("first_offset") && output.contains("revoke_token") && !output.contains("warning:"),
        "{output}"
    );
    Ok(())
}

#[tokio::test]
async fn client_that_sends_its_whole_body_gets_the_auth_error() -> Result<()> {
    const PATH: &str = "/v1/tenants/default/streams/s/records";
    let (_directory, node) = start_with_tokens(|settings| settings)?;
    let url = node.client_url();
    let body = vec![b'x'; 16 << 20];
    for (token, status) in [(String::new(), 401), (ctl(&node, "token create reader --allow read")?, 403)] {
        let head = format!(
            "POST {PATH} HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer {token}\r\ncontent-length: {}\r\n",
            body.len()
        );
        // A client that sends `expect: 100-continue` is rejected before it sends the body.
        for rest in [[b"\r\n", &body[..]].concat(), b"expect: 100-continue\r\n\r\n".to_vec()] {
            let mut stream = connect(&url)?;
            let mut response = [0; 12];
            stream.write_all(&[head.as_bytes(), &rest].concat())?;
            stream.read_exact(&mut response)?;
            assert_eq!(String::from_utf8_lossy(&response), format!("HTTP/1.1 {status}"));
        }

        // Some clients treat a stream reset as a failure, even if a response came before it.
        let stream = tokio::net::TcpStream::connect(&url["http://".len()..]).await?;
        let (mut calls, connection) = h2::client::handshake(stream).await?;
        tokio::spawn(connection);
        let request =
            hyper::Request::post(format!("{url}{PATH}")).header("authorization", format!("Bearer {token}"));
        let (response, mut sending) = calls.send_request(request.body(())?, false)?;
        sending.send_data(bytes::Bytes::from(body.clone()), true)?;
        assert_eq!(response.await?.status(), status);
        let reset = std::future::poll_fn(|context| sending.poll_reset(context));
        let reset = tokio::time::timeout(Duration::from_millis(100), reset).await;
        assert!(!matches!(reset, Ok(Ok(_))), "{reset:?}");
    }
    Ok(())
}
