//! The `export` command.

use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::PathBuf;

use clap::{Args, ValueEnum};
use duramen_archive::Store;
use duramen_restore::{Error, ExportFormat, ExportOptions, Streams, Target};
use duramen_text::when;
use duramen_types::{HybridTime, StreamName, TenantName, counted};

use super::args::{BranchArg, TargetArgs};
use super::commands::optional_target;
use super::progress::Progress;
use super::{CommandError, CommandOutcome, branch_selection, print};

const HELP: &str = "\
Without a restore target, the export uses --latest.

Examples:
  duramen-restore export orders --target-time -15m --output orders.jsonl
  duramen-restore export --all --tenant acme --output acme.jsonl.gz";

/// Export records as JSON lines, as they were at a point in time
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub(crate) struct ExportArgs {
    #[command(flatten)]
    on: BranchArg,
    /// Stream to export
    #[arg(required_unless_present = "all", conflicts_with = "all")]
    stream: Option<StreamName>,
    /// Export all streams of all tenants, or of --tenant
    #[arg(long)]
    all: bool,
    /// Tenant to export from [default: the tenant `default`, or all tenants with --all]
    #[arg(long, value_name = "NAME")]
    tenant: Option<TenantName>,
    /// Maximum number of records
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
    /// Output format [default: jsonl.gz if the file name ends in .gz, otherwise jsonl]
    #[arg(long, value_enum)]
    format: Option<FormatArg>,
    /// Output file, which must not exist yet [default: standard output]
    #[arg(long, short, value_name = "FILE")]
    output: Option<PathBuf>,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum FormatArg {
    Jsonl,
    #[value(name = "jsonl.gz")]
    JsonlGz,
}

pub(super) async fn run(
    store: &Store,
    args: ExportArgs,
    now: HybridTime,
    as_json: bool,
) -> Result<CommandOutcome, CommandError> {
    let ExportArgs { on, stream, all: _, tenant, limit, format, output, target } = args;
    let output = output.as_deref();
    let target = optional_target(&target, now)?.unwrap_or(Target::Latest);
    let streams = match (stream, tenant) {
        (Some(stream), tenant) => Streams::One { tenant: tenant.unwrap_or_else(default_tenant), stream },
        (None, Some(tenant)) => Streams::Tenant(tenant),
        (None, None) => Streams::All,
    };
    // Standard error carries the JSON report in this case, and the report names the branch.
    let is_quiet = as_json && output.is_none();
    let branch = branch_selection::for_read(store, &on, "exporting", is_quiet).await?;
    let is_named_gz = output.is_some_and(|path| path.extension().is_some_and(|extension| extension == "gz"));
    let format = match format {
        Some(FormatArg::JsonlGz) => ExportFormat::JsonlGz,
        None if is_named_gz => ExportFormat::JsonlGz,
        Some(FormatArg::Jsonl) | None => ExportFormat::Jsonl,
    };
    let progress = Progress::new("exporting");
    let mut out: Box<dyn Write + Send> = match output {
        Some(path) => {
            let path = path.to_owned();
            let created = File::create_new(&path).map_err(|source| match source.kind() {
                std::io::ErrorKind::AlreadyExists => Error::OutputExists { path },
                _ => Error::OutputFile { path, source },
            });
            Box::new(BufWriter::new(created?))
        }
        None => Box::new(BufWriter::new(std::io::stdout())),
    };
    let options = ExportOptions { format, limit, observer: progress.observer.clone() };
    let done = duramen_restore::export_with(store, &branch, &target, &streams, &options, &mut *out);
    let report = match done.await {
        // The reader of the pipe has closed it and needs no more records.
        Err(Error::Output(error)) if error.kind() == std::io::ErrorKind::BrokenPipe => {
            return Ok(CommandOutcome::Done);
        }
        Ok(report) => report,
        Err(error) => {
            // Remove the file, because a partial export looks like a complete one. If removal fails, still report the original error.
            if let Some(path) = output {
                let _ = std::fs::remove_file(path);
            }
            return Err(error.into());
        }
    };
    drop(progress);
    let (records, streams, at) = (report.records, report.streams, when::format(report.time));
    match (as_json, output) {
        (true, Some(_)) => print::json(&report)?,
        // Standard output carries the records.
        (true, None) => eprintln!("{}", serde_json::json!(report)),
        (false, _) => {
            eprintln!(
                "exported {} from {} as of {at}",
                counted(records, "record"),
                counted(streams, "stream")
            );
        }
    }
    Ok(CommandOutcome::Done)
}

fn default_tenant() -> TenantName {
    TenantName::parse("default").expect("`default` is a valid tenant name")
}
