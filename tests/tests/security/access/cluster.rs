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
async fn a_rolling_restart_from_off_to_require_locks_nobody_out() -> Result<()> {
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
            soon(|| ask(node, &revoked, LIST, status))?;
            let open = if mode == "accept" { 3 } else { 2 - at };
            soon(|| {
                let listed = ctl(node, "token list")?;
                ensure!(listed.matches("lets everybody in").count() == open, "{listed}");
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
    soon(|| ask(&cluster.nodes[0], &cluster.nodes[2].first_token(), LIST, 200)).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_is_revoked_without_a_majority_and_the_authority_changes_under_running_nodes() -> Result<()> {
    let (old, new) = (Authority::new()?, Authority::new()?);
    let (pair, ca) = (old.for_peer()?, old.file());
    let mut cluster = Cluster::with(|settings| {
        tls::serving(settings, "peers", &pair)
            .set("peers.ca", &ca.display().to_string())
            .set("access.tokens", "require")
    })?;
    let (renewed, read) = (new.for_peer()?, std::fs::read::<std::path::PathBuf>);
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
    ask(second, &token, LIST, 200)?;
    let mut log = LogClient::connect(first.client_url()).await?;
    let mut answers = session(&mut log, &token, vec![append("default", "s", 1)?]).await?;
    assert_eq!(next(&mut answers).await?, "ok");
    second.kill_9()?;
    third.kill_9()?;
    let ran = Tool::ctl(first)?.line("token revoke shop --json").run()?;
    assert_eq!(ran.code, 3);
    let revoked: Value = serde_json::from_str(&ran.stdout)?;
    assert!(revoked["committed"] == false && revoked["nodes"][2]["state"] == "unreachable", "{revoked}");
    assert_eq!(next(&mut answers).await?, "ended");
    ask(first, &token, LIST, 401)?;
    Tool::ctl(first)?.line("tenant limit default --streams 9").fail(3, &["may lack the limit"])?;
    // An unknown token may be one that this node hasn't replicated yet.
    soon(|| ask(first, Secret::from_random([1; 32]).expose(), LIST, 503))?;
    second.start_again()?;
    soon(|| {
        let tables = ctl(second, "read access~0 --tenant duramen")?;
        ensure!(tables.lines().last().is_some_and(|table| !table.contains("shop")), "it is still in the log");
        Ok(())
    })?;
    third.start_again()?;
    assert!(ask(third, &token, LIST, 200).is_err());
    soon(|| ask(third, &token, LIST, 401)).map(drop)
}
