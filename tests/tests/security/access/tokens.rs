//! The token lifecycle on a single node, and the audit trail.

use std::os::unix::fs::PermissionsExt as _;

use duramen_tests::{Shell, SmallDisk, free_addresses, shell_blocks};

use super::*;

const LIST: &str = "GET default/streams";

#[tokio::test(flavor = "multi_thread")]
async fn revoking_ends_a_follow_and_a_session_and_the_trail_says_who_did_what() -> Result<()> {
    let (_directory, mut node) = guarded(|settings| settings)?;
    let token = ctl(&node, "token create shop --tenant default --allow read,append,admin --expires 10d")?;
    let mut log = LogClient::connect(node.client_url()).await?;
    let mut answers = session(&mut log, &token, vec![append("default", "s", 1)?]).await?;
    assert_eq!(next(&mut answers).await?, "ok");
    assert!(counted(&node, r#"duramen_token_expires_seconds{token="shop"}"#)? <= 864_000.0);
    ask(&node, &token, "PUT default/streams/gone", 201)?;
    ask(&node, &token, "DELETE default/streams/gone", 204)?;
    ask(&node, &token, "DELETE other/streams/s", 403)?;
    let follower = follow(&node, &token, "default/streams/s")?;
    assert_eq!(ctl_json(&node, "token revoke shop")?["nodes"][0]["node"], 1);
    assert_eq!(next(&mut answers).await?, "ended");
    ends(follower)?;
    assert!(ask(&node, &token, LIST, 401)?.contains("revoked"));
    assert_eq!(soon(|| ctl_json(&node, "audit --act login"))?["detail"], "1 from 127.0.0.1");
    node.kill_9()?;
    node.start_again()?;
    ask(&node, &token, LIST, 401)?;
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
    ends(follower)?;
    assert!(ask(&node, &token, LIST, 401)?.contains("expired at"));
    Ok(())
}

#[test]
fn the_first_token_is_a_private_file_and_a_node_does_not_open_by_accident() -> Result<()> {
    let (_directory, mut node) = guarded(|settings| settings.set("access.tokens", ""))?;
    let file = node.data().join("admin.token");
    ask(&node, "from-a-proxy", "PUT default/streams/s", 201)?;
    ask(&node, "", "GET duramen/streams/audit~0", 404)?;
    let restart = |node: &mut NodeProcess, mode| {
        node.terminate()?;
        node.set("access.tokens", mode);
        node.start_again()
    };
    assert!(!file.exists() && !node.data().join("access.json").exists());
    restart(&mut node, "require")?;
    assert_eq!(file.metadata()?.permissions().mode() & 0o777, 0o600);
    let (old, without) = (node.first_token(), Tool::ctl(&node)?.variable("DURAMEN_TOKEN", "").line("status"));
    without.fail(1, &["requires a token", "--token-file"])?;
    without.variable("DURAMEN_NODE__DATA", &node.data().display().to_string()).succeed()?;
    std::fs::remove_file(&file)?;
    reload(&mut node, r#""act":"reload""#)?;
    ask(&node, &old, LIST, 401)?;
    ask(&node, &node.first_token(), LIST, 200)?;
    std::fs::write(&file, &old)?;
    reload(&mut node, r#""act":"reload""#)?;
    assert!(ctl(&node, "token list")?.contains("still accepts its revoked first token"));
    assert!(node.admin_get("/health")?.1.contains("was revoked"));

    let refusal = restart(&mut node, "").err().context("it starts with open doors")?;
    assert!(format!("{refusal:#}").contains("has required tokens"), "{refusal:#}");
    node.set("access.tokens", "off");
    node.start_again()?;
    ask(&node, "", LIST, 200).map(drop)
}

#[test]
fn a_repeated_request_changes_no_token_and_a_loop_of_refusals_is_summed_up() -> Result<()> {
    let (directory, mut node) = guarded(|settings| settings)?;
    let file = directory.path().join("token");
    let create = |more: &str| {
        ctl_json(&node, &format!("token create shop --allow read,append --out {} {more}", file.display()))
    };
    let (mut first, mut second) = (create("--expires 1d")?, create("--expires 1d")?);
    assert_eq!([first["secret_is_new"].take(), second["secret_is_new"].take()], [true, false]);
    assert_eq!(first, second);
    assert!(create("--expires 90d").is_err() && create("").is_err());
    // The second request is only rejected after the node has checked whether the stream exists.
    for request in
        ["DELETE default/streams/s", r#"PUT default/streams/s {"retention_bytes":1000000}"#].repeat(50)
    {
        ask(&node, std::fs::read_to_string(&file)?.trim(), request, 403)?;
    }
    node.terminate()?;
    node.start_again()?;
    let count = |line| Ok(serde_json::from_str::<Value>(line)?["count"].as_u64().unwrap_or(1));
    let trail = ctl(&node, "audit --actor shop --json")?;
    assert!(trail.lines().count() < 50 && trail.lines().map(count).sum::<Result<u64>>()? == 100, "{trail}");
    Ok(())
}

#[test]
fn a_full_disk_holds_up_no_revocation_no_limit_and_no_act() -> Result<()> {
    let Some(disk) = SmallDisk::mount(64 << 20)? else { return Ok(()) };
    let node =
        small(NodeSettings::in_directory(&disk.path().join("data"))).set("wal.reserve", "32MiB").start()?;
    let token = ctl(&node, "token create shop --allow read,append")?;
    ask(&node, &token, "POST default/streams/s/records x", 200)?;
    let (follower, filler) = (follow(&node, &token, "default/streams/s")?, disk.path().join("filler"));
    assert!(std::fs::write(&filler, vec![0; 64 << 20]).is_err());
    let said = soon(|| {
        ask(&node, &token, &format!("POST default/streams/other/records {}", "x".repeat(500_000)), 507)
    })?;
    assert!(said.contains("under request") && !said.contains(&disk.path().display().to_string()), "{said}");
    soon(|| ask(&node, &token, "POST default/streams/s/records x", 507))?;
    assert_eq!(ctl_json(&node, "tenant limit default --calls 1")?["committed"], false);
    ask(&node, &token, LIST, 429)?;
    assert_eq!(ctl_json(&node, "token revoke shop")?["committed"], false);
    ends(follower)?;
    ask(&node, &token, LIST, 401)?;
    Tool::ctl(&node)?.line("token create late --allow read --json").fail(1, &["disk_full"])?;
    counted(&node, "duramen_audit_failures_total")?;
    std::fs::remove_file(filler)?;
    soon(|| ctl_json(&node, "audit --act revoke_token"))?;
    soon(|| {
        ensure!(!ctl(&node, "read access~0 --tenant duramen")?.contains("shop"), "it is still in the log");
        Ok(())
    })
}

#[test]
fn the_manuals_commands_work() -> Result<()> {
    let (directory, [clients, admin]) = (tempfile::tempdir()?, free_addresses()?);
    let page = duramen_tests::text("docs/ACCESS.md")
        .replace(":7700", &format!(":{}", clients.port()))
        .replace(":7702", &format!(":{}", admin.port()));
    let mut shell = Shell::new(directory.path())?;
    shell
        .variable("DURAMEN_LISTEN__CLIENTS", clients.to_string())
        .variable("DURAMEN_LISTEN__ADMIN", admin.to_string());
    for block in ["Try it", "Between nodes"].iter().flat_map(|section| shell_blocks(&page, section)) {
        shell.block(&block);
    }
    let said = shell.run(Deadline::after_secs(180))?;
    ensure!(
        said.contains("first_offset") && said.contains("revoke_token") && !said.contains("warning: peers"),
        "{said}"
    );
    Ok(())
}

#[tokio::test]
async fn a_client_that_sends_all_before_it_reads_learns_why_it_is_refused() -> Result<()> {
    const PATH: &str = "/v1/tenants/default/streams/s/records";
    let (_directory, node) = guarded(|settings| settings)?;
    let (url, body) = (node.client_url(), vec![b'x'; 16 << 20]);
    for (token, status) in [(String::new(), 401), (ctl(&node, "token create reader --allow read")?, 403)] {
        let head = format!(
            "POST {PATH} HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer {token}\r\ncontent-length: {}\r\n",
            body.len()
        );
        // A client that sends `expect: 100-continue` is rejected before it sends the body.
        for rest in [[b"\r\n", &body[..]].concat(), b"expect: 100-continue\r\n\r\n".to_vec()] {
            let (mut stream, mut answer) = (connect(&url)?, [0; 12]);
            stream.write_all(&[head.as_bytes(), &rest].concat())?;
            stream.read_exact(&mut answer)?;
            assert_eq!(String::from_utf8_lossy(&answer), format!("HTTP/1.1 {status}"));
        }

        // Some clients treat a stream reset as a failure, even if a response came before it.
        let stream = tokio::net::TcpStream::connect(&url["http://".len()..]).await?;
        let (mut calls, connection) = h2::client::handshake(stream).await?;
        tokio::spawn(connection);
        let request =
            hyper::Request::post(format!("{url}{PATH}")).header("authorization", format!("Bearer {token}"));
        let (answer, mut sending) = calls.send_request(request.body(())?, false)?;
        sending.send_data(bytes::Bytes::from(body.clone()), true)?;
        assert_eq!(answer.await?.status(), status);
        let reset = std::future::poll_fn(|context| sending.poll_reset(context));
        let reset = tokio::time::timeout(Duration::from_millis(100), reset).await;
        assert!(!matches!(reset, Ok(Ok(_))), "{reset:?}");
    }
    Ok(())
}
