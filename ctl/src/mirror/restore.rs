//! `mirror restore`.

use std::cell::{Cell, RefCell};
use std::fs::File;
use std::io::{self, BufWriter, Read as _, Write};
use std::path::Path;

use duramen_client::when;
use duramen_mirror::{Config, Error, MappedRange, Restore, RestoreOptions, RestorePlan};
use duramen_types::counted;
use serde_json::json;

use super::{Result, print_warnings};
use crate::cli::MirrorRestoreArgs;
use crate::confirm::confirm;
use crate::connection::Connection;
use crate::error::CommandError;
use crate::progress::Progress;
use crate::restore::DRY_RUN_NOTICE;
use crate::{connect, output, read};

pub async fn run(args: &MirrorRestoreArgs, to: &Connection) -> Result {
    let config = Config::read(&args.file)?;
    let mut options = RestoreOptions::default();
    options.as_of = args.as_of.as_deref().map(read::parse_as_of).transpose()?.zip(args.as_of.clone());
    options.new_name = args.new_name.clone();
    options.before_timestamp = args.before_timestamp;
    options.truncate = args.truncate;
    options.skips_groups = args.no_groups;
    options.force = args.force;
    options.replication_factor = args.replication_factor;
    options.settings = args.settings.iter().cloned().collect();
    let mut restore = Restore::prepare(&connect(to).await?, &config, &args.topic, &options).await?;
    let plan = restore.plan.clone();
    if !to.as_json {
        print_plan(&plan)?;
    }
    if plan.truncated_offsets > 0 && !args.dry_run && !args.yes {
        confirm("restore", &format!("Delete the records of {} on Kafka?", plan.topic))?;
    }
    let records = if args.dry_run { None } else { Some(write(&mut restore, args, to).await?) };
    let shown_warnings = plan.warnings.len();
    let plan = restore.plan;
    if to.as_json {
        let mut document = json!(plan);
        document["as_of"] = json!(when::format(plan.as_of));
        document["sync_point"] = json!(plan.sync_point.map(when::format));
        document["dry_run"] = json!(args.dry_run);
        document["records"] = json!(records);
        return output::json(&document);
    }
    let Some(records) = records else { return output::line(DRY_RUN_NOTICE) };
    print_warnings(&plan.warnings[shown_warnings..])?;
    output::line(&format!(
        "restored topic {} into Kafka: {}, {}",
        plan.topic,
        counted(records, "record"),
        counted(plan.groups.len(), "group")
    ))?;
    let Some(mirror) = plan.mirror_of_target else { return Ok(()) };
    output::line(&format!(
        "Next, run `duramenctl mirror accept {mirror} {}` when `mirror status` shows the change, so that the backup follows it.",
        plan.topic
    ))
}

const MAP_HEADER: &str = "partition,source_offset,target_offset,records";

/// A repeated command replaces its earlier map, but no other file.
fn create_map(path: &Path) -> io::Result<File> {
    let mut start = Vec::new();
    if path.is_file() {
        File::open(path)?.take(MAP_HEADER.len() as u64).read_to_end(&mut start)?;
    }
    if !MAP_HEADER.as_bytes().starts_with(&start) {
        return Err(io::Error::other("it exists, and is not a map"));
    }
    File::create(path)
}

async fn write(restore: &mut Restore, args: &MirrorRestoreArgs, to: &Connection) -> Result<u64> {
    let unwritable = |error: io::Error| {
        Error::rejected(
            format!("can't write the file of --map: {error}"),
            "repeat the command with another file",
        )
    };
    let mut map: Box<dyn Write> = match &args.map {
        Some(path) => Box::new(BufWriter::new(create_map(path).map_err(unwritable)?)),
        None => Box::new(io::sink()),
    };
    writeln!(map, "{MAP_HEADER}").and_then(|()| map.flush()).map_err(unwritable)?;
    let map = RefCell::new(map);
    let progress = Progress::new("restored", "records at most", to.as_json);
    let done = Cell::new(0);
    let total = restore.plan.offsets;
    let note = |MappedRange { partition, source, target, .. }| {
        let records = source.end.since(source.start);
        done.update(|done| done + records);
        progress.show(done.get(), total);
        writeln!(map.borrow_mut(), "{partition},{},{target},{records}", source.start).map_err(unwritable)
    };
    let records = restore.run(&note).await.map_err(|error| {
        let advice = match error {
            Error::Rejected { advice, .. } => format!("the topic on Kafka is incomplete; {advice}"),
            _ => format!(
                "the topic on Kafka is incomplete, and the same command continues it; {}",
                error.code_and_advice().1
            ),
        };
        CommandError::from(error).with_unknown_outcome().with_advice(advice)
    })?;
    map.into_inner().flush().map_err(unwritable)?;
    Ok(records)
}

fn print_plan(plan: &RestorePlan) -> Result {
    let action = match plan.replication_factor {
        _ if plan.is_resumed => "continues an interrupted restore".to_owned(),
        Some(factor) => format!("new, with {}", counted(u64::from(factor), "replica")),
        None if plan.truncated_offsets == 0 => "exists, and is empty".to_owned(),
        None => format!("exists, and loses its {}", counted(plan.truncated_offsets, "offset")),
    };
    let settings = Vec::from_iter(plan.settings.iter().map(|(name, value)| format!("{name}={value}")));
    let mut fields = vec![
        ("source", format!("{} as of {}", plan.source, when::format(plan.as_of))),
        (
            "restores",
            format!(
                "up to {} in {}",
                counted(plan.offsets, "record"),
                counted(u64::from(plan.partitions), "partition")
            ),
        ),
        ("Kafka cluster", plan.cluster_id.clone()),
        ("Kafka topic", format!("{} ({action})", plan.topic)),
        ("settings", settings.join(", ")),
        ("groups", if plan.groups.is_empty() { "none".to_owned() } else { plan.groups.join(", ") }),
    ];
    fields.extend(plan.sync_point.map(|time| ("sync point", when::format(time))));
    output::fields(
        fields.into_iter().map(|(label, text)| (label, output::escaped(&text).into_owned())).collect(),
    )?;
    print_warnings(&plan.warnings)
}
