//! Instant restores at their limits, and in the races that random histories don't reach.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use duramen_api::{Code, RestoreRequest, StreamConfigPatch};
use duramen_archive::Operation;
use duramen_node::Node;
use duramen_simulation::{FaultyStore, StoreFaults, stream_ref};
use duramen_tiering::expiry::Options;
use duramen_tiering::maintenance::{EraseRequest, Trigger, maintain_and_erase};
use duramen_types::{Clock as _, HybridTime, RestoreMode, RestoreState};
use tokio::time::sleep;

use super::{DAY, Machine, append, read, undelete, wait_for};

async fn restore(node: &Node, name: &str, mode: RestoreMode, time: HybridTime) -> Result<()> {
    let mut request = RestoreRequest::new(stream_ref(name));
    request.mode = Some(mode);
    request.as_of = Some(time);
    node.restore_stream(&request).await?;
    wait_for(node, name, RestoreState::Finished).await.map(drop)
}

/// Thins everything before `time` at once.
async fn erase(store: &duramen_archive::Store, time: HybridTime) -> Result<()> {
    let options = Options { window: Some(2 * DAY), floor: None, delete: true, lost: &[] };
    let request = Some(EraseRequest::Now { before: Some(time) });
    let report = maintain_and_erase(store, &options, Trigger::EnableMerging, request, &|_| {}).await?;
    assert!(report.problems().is_empty(), "{report}");
    Ok(())
}

#[test]
fn erasure_sees_an_undelete_just_before_its_horizon() -> Result<()> {
    let machine = Machine::new();
    let (expected, _) = machine.delete_orders()?;
    machine.run(async |node| {
        let slow = Arc::new(FaultyStore::new(machine.world.objects.clone(), 1));
        slow.set(StoreFaults { latency: Duration::from_millis(2), ..StoreFaults::clear() });
        let reached =
            slow.notify_before(|operation, key| operation == Operation::Create && key.starts_with("_floors"));
        let store = machine.world.store().wrapped(|_| slow.clone());
        let mut run = Box::pin(erase(&store, machine.world.clock.now()));
        tokio::select! {
            result = &mut run => anyhow::bail!("the run has written no horizon: {result:?}"),
            _ = reached => {}
        }
        node.restore_stream(&undelete("orders", 0)).await?;
        wait_for(node, "orders", RestoreState::Finished).await?;
        run.await
    })?;
    machine.verify()?;
    assert_eq!(machine.run(async |node| read(node, "orders").await)?, expected);
    Ok(())
}

#[test]
fn many_reverts_reach_the_limit_and_evict_no_needed_reference() -> Result<()> {
    let mut machine = Machine::new();
    machine.config.wal.checkpoint_bytes = bytesize::ByteSize::mib(1);
    let (expected, _) = machine.delete_orders()?;
    let clock = &machine.world.clock;
    let deleted = clock.now();
    machine.run(async |node| {
        node.restore_stream(&undelete("orders", 0)).await?;
        wait_for(node, "orders", RestoreState::Finished).await?;
        for round in 0..129 {
            append(node, "busy", round..round + 1).await?;
            let code = restore(node, "busy", RestoreMode::Revert, clock.now()).await.err();
            let code = code.and_then(|error| Some(error.downcast_ref::<duramen_api::Error>()?.code));
            assert_eq!(code, (round == 128).then_some(Code::InvalidArgument), "in round {round}");
        }
        // The copy has one piece again.
        restore(node, "busy", RestoreMode::Replace, clock.now()).await?;
        restore(node, "busy", RestoreMode::Revert, clock.now()).await?;
        Ok(node.delete_stream(&stream_ref("busy")).await?)
    })?;
    machine.world.live(Box::pin(erase(&machine.world.store(), deleted)))?;
    machine.verify()?;
    assert_eq!(machine.run(async |node| read(node, "orders").await)?, expected);
    Ok(())
}

#[test]
fn revert_keeps_the_age_of_records_and_an_untrim_starts_it_again() -> Result<()> {
    let machine = Machine::new();
    let stream = stream_ref("orders");
    machine.run(async |node| {
        let first_after = async |seconds| {
            sleep(Duration::from_secs(seconds)).await;
            anyhow::Ok(node.describe_stream(&stream).await?.first.get())
        };
        append(node, "orders", 0..20).await?;
        node.configure_stream(
            &stream,
            StreamConfigPatch { retention_age_seconds: Some(Some(100)), ..StreamConfigPatch::default() },
        )
        .await?;
        assert_eq!(first_after(30).await?, 0);
        append(node, "orders", 20..22).await?;
        let good = machine.world.clock.now();
        assert_eq!(first_after(30).await?, 0);
        append(node, "orders", 22..40).await?;
        restore(node, "orders", RestoreMode::Revert, good).await?;
        assert_eq!([first_after(25).await?, first_after(30).await?, first_after(30).await?], [0, 40, 44]);
        restore(node, "orders", RestoreMode::Untrim, good).await?;
        assert_eq!([first_after(95).await?, first_after(20).await?], [0, 44]);
        Ok(())
    })
}
