//! Missing and corrupt objects in a merged archive.

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use duramen_archive::{BranchView, Depth, ObjectKey, Rewritten, ViewRow};
use duramen_restore_core::{Target, VerifyOptions};
use duramen_tiering::maintenance::rebuild;
use duramen_types::{BranchName, Index};
use futures::TryStreamExt as _;
use object_store::ObjectStoreExt as _;
use rand::Rng as _;
use rand::seq::IndexedRandom as _;
use tokio::time::sleep;

use crate::expiry::deployment::{Deployment, main, stop};
use crate::expiry::model::DAY;
use crate::expiry::scenarios::keys;

/// Flips one bit, and returns the original bytes.
async fn corrupt(deployment: &mut Deployment<'_>, key: &ObjectKey) -> Result<Bytes> {
    let path = key.to_string().into();
    let original = deployment.world.objects.get(&path).await?.bytes().await?;
    let mut bytes = original.to_vec();
    bytes[deployment.random.random_range(0..original.len())] ^= 4;
    deployment.world.objects.put(&path, bytes.into()).await?;
    Ok(original)
}

async fn segments(deployment: &Deployment<'_>) -> Result<Vec<ViewRow>> {
    let view = BranchView::open(&deployment.store.without_fallback(), &main()).await?;
    let mut segments = Vec::new();
    for shard in view.shard_ids() {
        segments.extend(
            view.shard(shard)
                .await?
                .cursor(Index::ZERO, None)
                .until(Index::MAX)
                .try_collect::<Vec<_>>()
                .await?,
        );
    }
    Ok(segments)
}

/// A lagging bucket replica looks the same: it has the last horizons, but only some of their objects.
pub async fn unusable_replacements(deployment: &mut Deployment<'_>) -> Result<()> {
    deployment.days(8).await?;
    let intact = deployment.floor().await?.number;
    deployment.days(2).await?;
    for key in keys(&deployment.store, "/merged/").await? {
        match deployment.random.random_range(0..4) {
            _ if Rewritten::at(&key).is_some_and(|found| found.horizon <= intact) => {}
            0 => drop(corrupt(deployment, &key).await?),
            1 => deployment.store.delete(&key).await?,
            _ => {}
        }
    }
    deployment.check_restores_from(&deployment.world.store()).await?;
    let name = BranchName::parse("from-replica")?;
    let options = deployment.hydrating(&name);
    duramen_restore_core::hydrate(
        &deployment.world.store(),
        &main(),
        &Target::Latest,
        &deployment.config.node.data,
        &options,
    )
    .await?;
    deployment.branched(&main(), deployment.now(), &name);
    let node = deployment.start(&name).await?;
    deployment.check_node(&node, &name).await?;
    stop(node).await?;
    // A verification points the next run to corruption. That may uncover more in the objects to which the run returns.
    for _ in 0..4 {
        duramen_restore_core::verify(&deployment.store, &main(), &VerifyOptions::new(Depth::Full)).await?;
        deployment.expire(deployment.options).await?;
    }
    deployment.verify().await
}

/// No reader and no verification notices it before its inputs are due.
pub async fn corrupt_before_sweep(deployment: &mut Deployment<'_>) -> Result<()> {
    for day in 0..16 {
        deployment.expire(deployment.options).await?;
        sleep(DAY).await;
        if day == 0 {
            for segment in segments(deployment).await?.iter().filter(|segment| segment.row.level > 0) {
                corrupt(deployment, &segment.key()).await?;
            }
        }
    }
    deployment.verify().await
}

pub async fn lost_bases(deployment: &mut Deployment<'_>) -> Result<()> {
    deployment.days(14).await?;
    ensure!(rebuild(&deployment.store, Default::default()).await?.is_empty(), "an intact base is rebuilt");
    for key in keys(&deployment.store, "/merged/").await?.iter().filter(|key| !key.is_segment()) {
        deployment.store.delete(key).await?;
    }
    ensure!(deployment.expire(deployment.options).await.is_err(), "a run succeeds without the bases");
    ensure!(rebuild(&deployment.store, Default::default()).await?.len() == 3);
    deployment.verify().await
}

pub async fn corrupt_input(deployment: &mut Deployment<'_>) -> Result<()> {
    for _ in 0..6 {
        deployment.run_main_node().await?;
    }
    sleep(DAY).await;
    let is_input = |segment: &ViewRow| {
        segment.row.level == 0 && segment.row.first > Index::ZERO && segment.row.bytes < 6000
    };
    let before = segments(deployment).await?;
    let pairs: Vec<_> = before
        .windows(3)
        .filter(|three| three[..2].iter().all(is_input) && three[1].shard == three[2].shard)
        .collect();
    let key = pairs.choose(&mut deployment.random).context("two inputs")?[1].key();
    let original = corrupt(deployment, &key).await?;
    let completed = deployment.floor().await?.merging.and_then(|merging| merging.last_run);

    let error = deployment.expire(deployment.options).await.err().context("the run reports no problem")?;
    ensure!(error.to_string().contains(&key.to_string()), "{error}");
    let after = segments(deployment).await?;
    ensure!(
        after.len() < before.len() && after.iter().any(|segment| segment.key() == key),
        "it has stopped other rewrites"
    );
    ensure!(
        deployment.floor().await?.merging.and_then(|merging| merging.last_run) == completed,
        "the run counts as completed"
    );
    deployment.world.objects.put(&key.to_string().into(), original.into()).await?;
    Ok(())
}

pub async fn corrupt_horizon(deployment: &mut Deployment<'_>) -> Result<()> {
    deployment.days(9).await?;
    // The second one is the commit, whose bases are then forgotten.
    for _ in 0..2 {
        let number = deployment.floor().await?.number;
        corrupt(deployment, &ObjectKey::Floor { number }).await?;
        let node = deployment.start(&main()).await?;
        deployment.work(&node, &main(), 0.5).await?;
        deployment.check_node(&node, &main()).await?;
        stop(node).await?;
        ensure!(
            deployment.expire(deployment.options).await.is_err(),
            "a run succeeds without its last horizon"
        );
        deployment.store.delete(&ObjectKey::Floor { number }).await?;
        deployment.horizons.lock().forget(number);
    }
    deployment.verify().await
}
