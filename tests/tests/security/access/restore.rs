//! Tokens belong to the installation, so a restore doesn't roll them back.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn restore_holds_clients_until_accepted_and_keeps_revocations() -> Result<()> {
    const LIST: &str = "GET default/streams";
    let (directory, mut node) = start_with_tokens(|settings| settings)?;
    let create = |node: &NodeProcess, name| {
        ctl(node, &format!("token create {name} --tenant default --allow read,append"))
    };
    let kept = create(&node, "kept")?;
    let revoked = create(&node, "revoked")?;
    let admin = node.first_token();
    expect_status(&node, &kept, "POST default/streams/s/records x", 200)?;
    ctl(&node, "restore-point create before")?;
    ctl(&node, "archive flush")?;
    let later = create(&node, "later")?;
    let leaked = create(&node, "leaked")?;
    ctl(&node, "tenant limit default --streams 7")?;
    if ctl_json(&node, "token revoke revoked")?["archived"] != true {
        ctl(&node, "archive flush")?;
    }
    node.kill_9()?;

    let archive = directory.path().join("archive");
    let tool = Tool::restore(&format!("file://{}", archive.display()))?;
    let restore = |name: &str, from: &str| {
        let data = directory.path().join(name);
        tool.clone().line(&format!("hydrate {from} --new-branch {name} --to")).args([&data]).succeed()?;
        anyhow::Ok(base_settings(NodeSettings::in_directory(&data)).archive_in_directory(&archive))
    };
    // The first restored node stops without `accept-restored`.
    restore("between", "--branch main --target-name before")?.start()?.terminate()?;
    let mut node = restore("restored", "--branch between --latest")?.start()?;
    assert!(expect_status(&node, &kept, LIST, 503)?.contains("accept-restored"));
    eventually(|| expect_status(&node, &revoked, LIST, 401))?;
    let appender = client(&node.client_url(), &later).await?.appender(&"s".parse()?, Default::default());
    let before = wait_for_metric(&node, r#"duramen_errors_total{code="unavailable"}"#)?;
    let waiting = appender.append(&crate::cluster::record("y".into())).await?;
    eventually(|| {
        (wait_for_metric(&node, r#"duramen_errors_total{code="unavailable"}"#)? > before)
            .then_some(())
            .context("it has not asked yet")
    })?;
    assert!(node.admin_get("/health")?.1.contains("accept-restored"));
    ctl(&node, "token revoke leaked")?;
    ctl(&node, "token accept-restored")?;
    assert_eq!(waiting.await?.offsets.start.get(), 1);
    for (token, status) in [(&kept, 200), (&revoked, 401), (&leaked, 401), (&admin, 401)] {
        expect_status(&node, token, LIST, status)?;
    }
    assert_eq!(ctl_json(&node, "tenant limit default")?["limits"]["streams"], 7);

    let exported = tool.clone().line("export --all --branch main --target-name before").succeed()?;
    assert_eq!(exported.lines().count(), 1, "{exported}");
    tool.clone()
        .line("export --tenant duramen access~0 --branch main --latest")
        .fail(5, &["access~0", "tokens"])?;
    let forged = exported.replace("\"default\"", "\"duramen\"").replace("\"s\"", "\"access~0\"");
    let import = Tool::ctl(&node)?
        .variable("DURAMEN_TOKEN", &kept)
        .line("append --import --all")
        .input(forged + &exported)
        .run()?;
    assert!(import.code == 0 && import.stderr.contains("tokens"), "{import:?}");
    expect_status(&node, &revoked, LIST, 401)?;

    ctl(&node, "token revoke later")?;
    node.terminate()?;
    let again =
        restore("again", "--branch main --target-name before")?.argument("--accept-restored").start()?;
    eventually(|| expect_status(&again, &kept, LIST, 200))?;
    expect_status(&again, &later, LIST, 401).map(drop)
}

/// The runbook's "Tokens and limits for a new node".
#[test]
fn tokens_move_to_a_new_node_without_the_revoked_ones() -> Result<()> {
    const LIST: &str = "GET default/streams";
    let (directory, old) = start_with_tokens(|settings| settings)?;
    let (_other, new) = start_with_tokens(|settings| settings)?;
    let create = |node, name: &str, is_new: bool| {
        let file = directory.path().join(name);
        let line = format!("token create {name} --tenant default --allow read,append --json --out");
        let token: Value = serde_json::from_str(&Tool::ctl(node)?.line(&line).args([&file]).succeed()?)?;
        ensure!(token["secret_is_new"] == is_new, "{token}");
        anyhow::Ok(std::fs::read_to_string(file)?.trim().to_owned())
    };
    let rejected = Tool::ctl(&old)?.line("token create kept --tenant absent --allow read --out");
    rejected.args([directory.path().join("kept")]).fail(1, &["absent"])?;
    let kept = create(&old, "kept", true)?;
    let revoked = create(&old, "revoked", true)?;
    expect_status(&old, &kept, "POST default/streams/s/records x", 200)?;
    ctl(&old, "token revoke revoked")?;
    ctl(&old, "archive flush")?;
    let archive = format!("file://{}", directory.path().join("archive").display());
    let exported = Tool::restore(&archive)?.line("export --all --latest").succeed()?;

    Tool::ctl(&new)?.line("append --import --all").input(exported).succeed()?;
    ensure!(create(&new, "kept", false)? == kept);
    ensure!(expect_status(&new, &kept, "GET default/streams/s/records", 200)?.contains(r#""value":"x""#));
    expect_status(&new, &revoked, LIST, 401).map(drop)
}
