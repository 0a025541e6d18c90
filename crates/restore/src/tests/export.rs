use std::io::Read;

use duramen_types::{ControlOp, HybridTime, Offset, StreamName};
use parquet::file::reader::{FileReader as _, SerializedFileReader};
use parquet::record::RowAccessor as _;
use serde_json::Value;

use super::world::*;
use crate::{Error, ExportFormat, Observer, ParquetOptions, Streams, Target, export, export_parquet};

fn one(stream: &str) -> Streams {
    Streams::One { tenant: tenant(), stream: StreamName::parse(stream).unwrap() }
}

async fn lines(world: &World, time: HybridTime, streams: &Streams) -> Vec<Value> {
    let mut out = Vec::new();
    let target = Target::Time(time);
    let observer = Observer::default();
    let report =
        export(&world.store, &name("main"), &target, streams, ExportFormat::Jsonl, &mut out, &observer).await;
    let lines: Vec<Value> =
        String::from_utf8(out).unwrap().lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(report.unwrap().records, lines.len() as u64);
    lines
}

#[tokio::test]
async fn export_matches_model_at_each_point_in_time() {
    let (world, latest) = World::filled().await;
    let times: Vec<_> =
        world.logs[1].iter().map(|logged| logged.time).filter(|time| *time <= latest).collect();
    for time in times.into_iter().skip(4).step_by(3) {
        for stream in ["a", "b", "c", "d"] {
            let stated = |record: &&ModelRecord| record.time <= time && record.stream.as_str() == stream;
            let expected: Vec<_> =
                world.records.iter().filter(stated).map(|r| (r.offset.get(), r.value.clone())).collect();
            let found = lines(&world, time, &one(stream)).await;
            let found: Vec<_> = found
                .iter()
                .map(|line| (line["offset"].as_u64().unwrap(), line["value"].as_str().unwrap().to_owned()))
                .collect();
            assert_eq!(found, expected, "stream {stream} at {time}");
        }
        let all = lines(&world, time, &Streams::All).await;
        assert_eq!(all.len(), world.records.iter().filter(|record| record.time <= time).count());
        assert!(all.iter().all(|line| line["tenant"] == "default" && line["stream"].is_string()));
    }
}

#[tokio::test]
async fn export_omits_trimmed_records_and_deleted_streams() {
    let mut world = World::new().await;
    let (shard, id) = world.create("a");
    world.append("a", &["0", "1", "2"]);
    let whole = world.now();
    world.control(shard, ControlOp::TrimStream { stream: id, to: Offset::new(1) });
    let trimmed = world.now();
    world.control(shard, ControlOp::DeleteStream { stream: id });
    let latest = world.close().await;
    world.advance(10);
    assert_eq!(lines(&world, whole, &one("a")).await.len(), 3);
    let found = lines(&world, trimmed, &one("a")).await;
    assert_eq!(found.iter().map(|line| line["offset"].as_u64().unwrap()).collect::<Vec<_>>(), [1, 2]);
    let target = Target::Time(latest);
    let main = name("main");
    let observer = Observer::default();
    let mut out = Vec::new();
    let gone =
        export(&world.store, &main, &target, &one("a"), ExportFormat::Jsonl, &mut out, &observer).await;
    let error = gone.unwrap_err();
    assert!(
        error.is_not_found()
            && matches!(&error, Error::UnknownStream { what: "stream", name, .. } if name == "default/a"),
        "{error}"
    );
}

#[tokio::test]
async fn gzip_export_matches_plain_export() {
    let (world, _) = World::filled().await;
    let mut outs = [Vec::new(), Vec::new()];
    for (out, format) in outs.iter_mut().zip([ExportFormat::Jsonl, ExportFormat::JsonlGz]) {
        let main = name("main");
        let observer = Observer::default();
        export(&world.store, &main, &Target::Latest, &Streams::All, format, out, &observer).await.unwrap();
    }
    let [plain, packed] = outs;
    let mut unpacked = Vec::new();
    flate2::read::GzDecoder::new(&packed[..]).read_to_end(&mut unpacked).unwrap();
    assert!(unpacked == plain && !plain.is_empty());
}

#[tokio::test]
async fn parquet_export_closes_row_groups_at_64_mib() {
    let mut world = World::new().await;
    let (shard, _) = world.create("a");
    for number in 0..130 {
        world.append("a", &[&format!("{number:04}").repeat(128 << 10)]);
        world.archive(shard.get(), false).await;
    }
    let options = ParquetOptions::default();
    let mut out = Vec::new();
    export_parquet(&world.store, &name("main"), &Target::LatestPerShard, &one("a"), &options, &mut out)
        .await
        .unwrap();
    let file = SerializedFileReader::new(bytes::Bytes::from(out)).unwrap();
    let sizes: Vec<_> = file.metadata().row_groups().iter().map(|group| group.num_rows()).collect();
    assert_eq!(sizes, [128, 2]);
    for (row, record) in file.get_row_iter(None).unwrap().map(Result::unwrap).zip(&world.records) {
        assert_eq!(row.get_long(2).unwrap().cast_unsigned(), record.offset.get());
        assert_eq!(row.get_timestamp_micros(4).unwrap().cast_unsigned(), record.time.as_micros());
        assert!(row.get_bytes(6).unwrap().data() == record.value.as_bytes(), "offset {}", record.offset);
    }
}

#[tokio::test]
async fn parquet_export_starts_at_a_log_time() {
    let mut world = World::new().await;
    let (shard, _) = world.create("a");
    for value in ["first", "second", "third"] {
        world.append("a", &[value]);
        world.archive(shard.get(), false).await;
    }
    let time = world.records[1].time;
    for (since, expected) in [(time, vec![1, 2]), (time.next(), vec![2]), (HybridTime::MAX, vec![])] {
        let options = ParquetOptions { since: Some(since), ..ParquetOptions::default() };
        let mut out = Vec::new();
        export_parquet(&world.store, &name("main"), &Target::LatestPerShard, &one("a"), &options, &mut out)
            .await
            .unwrap();
        let file = SerializedFileReader::new(bytes::Bytes::from(out)).unwrap();
        let offsets = file.get_row_iter(None).unwrap().map(|row| row.unwrap().get_long(2).unwrap());
        assert_eq!(Vec::from_iter(offsets), expected);
    }
}

#[tokio::test]
async fn parquet_export_reports_the_error_of_its_output() {
    let (world, _) = World::filled().await;
    let options = ParquetOptions::default();
    let mut full = &mut [0_u8; 100][..];
    let error =
        export_parquet(&world.store, &name("main"), &Target::Latest, &Streams::All, &options, &mut full)
            .await
            .unwrap_err();
    assert!(
        matches!(&error, Error::Output(cause) if cause.kind() == std::io::ErrorKind::WriteZero),
        "{error:?}"
    );
}
