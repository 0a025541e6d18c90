//! Tests of streams whose first batch has an offset above 0, like those that were restored without their trimmed records.

use duramen_state::BatchOutcome;

use super::*;

const FIRST: Offset = Offset::new(40);

#[tokio::test]
async fn reads_and_searches_accept_a_first_offset_above_zero() {
    let view = archive(&memory()).await;
    let mut log = RandomLog::new(1).take(100);
    for outcome in log.iter_mut().flat_map(|logged| &mut logged.outcomes) {
        if let BatchOutcome::Appended { base } | BatchOutcome::Rescued { base, .. } = outcome {
            *base = base.plus(FIRST.get());
        }
    }
    write(&view, &ShardState::new(SHARD), &log, &[7]).await;
    let history = history(&view);
    let shard = view.shard(SHARD).await.unwrap();
    let streams = Model::of(log).streams();
    let without_batches = (0..100).map(StreamId::new).find(|id| !streams.contains_key(id)).unwrap();
    for (stream, batches) in streams {
        assert_eq!(history.first_offset(&shard, stream).await.unwrap(), Some(FIRST));
        let begin = BytesBefore { offset: FIRST, bytes: 0 };
        let after = |at: BytesBefore, batch: &Bytes| BytesBefore {
            offset: at.offset.plus(count(batch)),
            bytes: at.bytes + batch.len() as u64,
        };
        let end = batches.iter().fold(begin, |at, (.., batch)| after(at, batch));
        let mut at = begin;
        for (base, _, _, batch) in &batches {
            let range = *base..end.offset;
            let read = history.stream(&shard, stream, range.clone()).next().await.unwrap().unwrap();
            assert_eq!((read.base, &read.batch), (*base, batch));
            assert_eq!(
                history.offset_at_timestamp(&shard, stream, range.clone(), 0).await.unwrap(),
                Some(*base)
            );
            assert_eq!(
                history.first_later(&shard, stream, range, HybridTime::ZERO).await.unwrap(),
                Some(*base)
            );
            assert_eq!(
                history.forward_to_bytes(&shard, stream, begin, end.offset, at.bytes).await.unwrap(),
                at
            );
            assert_eq!(history.back_to_bytes(&shard, stream, FIRST, end, at.bytes).await.unwrap(), at);
            at = after(at, batch);
        }
    }
    assert_eq!(history.first_offset(&shard, without_batches).await.unwrap(), None);
    assert_eq!(history.stream(&shard, without_batches, FIRST..FIRST.next()).next().await.unwrap(), None);
}
