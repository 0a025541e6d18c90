//! Tokens and certificates on three nodes.

use duramen_tests::Authority;
use tokio::sync::watch;

use super::*;
use crate::cluster::{Cluster, record};

const LIST: &str = "GET default/streams";

fn restart(cluster: &mut Cluster, at: usize) -> Result<()> {
    cluster.nodes[at].terminate()?;
    cluster.nodes[at].start_again()?;
    cluster.wait_until_healthy(at)
}

#[tokio::test(flavor = "multi_thread")]
async fn rolling_restart_from_off_to_require_locks_nobody_out() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let mut cluster = Cluster::of_three()?;
    let token = ctl(&cluster.nodes[0], "token create shop --tenant default --allow append")?;
    let revoked = ctl(&cluster.nodes[1], "token create old --allow read")?;
    ctl(&cluster.nodes[2], "token revoke old")?;
    let appender = client(&cluster.urls(), &token).await?.appender(&"s".parse()?, Default::default());
    let (count, mut counted) = watch::channel(0);
    let load = tokio::spawn(async move {
        while !count.is_closed() {
            appender.append(&record("x".into())).await?.await?;
            count.send_modify(|count| *count += 1);
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        anyhow::Ok(*count.borrow())
    });
    for (mode, status) in [("accept", 200), ("require", 401)] {
        for at in 0..3 {
            cluster.nodes[at].set("access.tokens", mode);
            restart(&mut cluster, at)?;
            let node = &cluster.nodes[at];
            eventually(|| expect_status(node, &revoked, LIST, status))?;
            let open = if mode == "accept" { 3 } else { 2 - at };
            eventually(|| {
                let listed = ctl(node, "token list")?;
                // It has one warning for each node that doesn't require tokens.
                ensure!(listed.matches("access.tokens").count() == open, "{listed}");
                Ok(())
            })?;
            let missing = ctl_json(node, "token missing")?["missing"].take();
            let reasons: Vec<_> = missing
                .as_array()
                .into_iter()
                .flatten()
                .map(|row| [&row["reason"], &row["tenant"], &row["host"]])
                .collect();
            assert_eq!(reasons, [["revoked", "default", "127.0.0.1"]][..usize::from(mode == "accept")]);
            counted.mark_unchanged();
            let _ = counted.changed().await;
        }
    }
    drop(counted);
    let acknowledged = load.await??;
    assert_eq!(ctl(&cluster.nodes[0], "read s")?.lines().count(), acknowledged);
    eventually(|| expect_status(&cluster.nodes[0], &cluster.nodes[2].first_token(), LIST, 200)).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn ca_rotates_online_and_revocation_needs_no_majority() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let old = Authority::new()?;
    let new = Authority::new()?;
    let pair = old.for_peer()?;
    let ca = old.file();
    let mut cluster = Cluster::with(|settings| {
        tls::with_certificate(settings, "peers", &pair)
            .set("peers.ca", &ca.display().to_string())
            .set("access.tokens", "require")
    })?;
    let renewed = new.for_peer()?;
    let read = std::fs::read::<std::path::PathBuf>;
    let steps = [
        vec![(ca.clone(), [read(old.file())?, read(new.file())?].concat())],
        vec![
            (pair.key.into(), read(renewed.key.into())?),
            (pair.certificate.into(), read(renewed.certificate.into())?),
        ],
        vec![(ca, read(new.file())?)],
    ];
    for (at, step) in steps.into_iter().enumerate() {
        step.into_iter().try_for_each(|(file, bytes)| std::fs::write(file, bytes))?;
        // The restarted node connects to peers that are still one step behind.
        restart(&mut cluster, at)?;
        cluster.nodes.iter_mut().try_for_each(|node| reload(node, r#""act":"reload""#))?;
    }
    assert!(
        cluster.nodes.iter_mut().all(|node| !node.process().output().contains("invalid peer certificate"))
    );

    let [first, second, third] = &mut cluster.nodes[..] else { unreachable!() };
    let token = ctl(first, "token create shop --allow read,append")?;
    expect_status(second, &token, LIST, 200)?;
    let mut log = LogClient::connect(first.client_url()).await?;
    let mut responses = session(&mut log, &token, vec![append("default", "s", 1)?]).await?;
    assert_eq!(next(&mut responses).await?, "ok");
    second.kill_9()?;
    third.kill_9()?;
    let ran = Tool::ctl(first)?.line("token revoke shop --json").run()?;
    assert_eq!(ran.code, 3);
    let revoked: Value = serde_json::from_str(&ran.stdout)?;
    assert!(revoked["committed"] == false && revoked["nodes"][2]["state"] == "unreachable", "{revoked}");
    assert_eq!(next(&mut responses).await?, "ended");
    expect_status(first, &token, LIST, 401)?;
    let ran = Tool::ctl(first)?.line("tenant limit default --streams 9 --json").run()?;
    assert_eq!(ran.code, 3);
    let limited: Value = serde_json::from_str(&ran.stdout)?;
    assert!(limited["committed"] == false && limited["nodes"][2]["state"] == "unreachable", "{limited}");
    // An unknown token may be one that this node hasn't replicated yet.
    eventually(|| expect_status(first, Secret::from_random([1; 32]).expose(), LIST, 503))?;
    second.start_again()?;
    eventually(|| {
        let tables = ctl(second, "read access~0 --tenant duramen")?;
        ensure!(tables.lines().last().is_some_and(|table| !table.contains("shop")), "it is still in the log");
        Ok(())
    })?;
    third.start_again()?;
    assert!(expect_status(third, &token, LIST, 200).is_err());
    eventually(|| expect_status(third, &token, LIST, 401)).map(drop)
}
