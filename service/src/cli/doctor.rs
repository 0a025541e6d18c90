//! The command line of `duramen doctor`.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use duramen_config::Config;

use super::{EXIT_USAGE, ServeArgs, finish, load, print};
use crate::{doctor, peer_check};

/// The exit code for a problem that must be fixed.
const EXIT_FOUND_PROBLEM: u8 = 3;
const PEERS_HEADING: &str = "Options for --peers";

#[derive(Debug, Args)]
pub(super) struct DoctorArgs {
    /// Data directory of the stopped node
    #[arg(long, value_name = "DIR", required_unless_present = "peers", conflicts_with = "PeerArgs")]
    data: Option<PathBuf>,
    /// Print the report as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten, next_help_heading = PEERS_HEADING)]
    peers: PeerArgs,
}

#[derive(Debug, Args)]
struct PeerArgs {
    /// Check the names, ports, certificates and clocks of the machines in cluster.join
    #[arg(long)]
    peers: bool,
    /// Maximum time to wait for the other machines
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = parse_wait)]
    wait: Duration,
    /// Configuration file of the node [env: DURAMEN_CONFIG] [default: ./duramen.toml, if it exists]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Address of the peer port (listen.peers)
    #[arg(long, value_name = "ADDRESS")]
    peer_listen: Option<String>,
    /// Comma-separated peer addresses of all nodes (cluster.join)
    #[arg(long, value_name = "ADDRESSES")]
    join: Option<String>,
    /// Allow non-loopback addresses without TLS and authentication (listen.allow_insecure)
    #[arg(long)]
    allow_insecure_listen: bool,
    /// Value for any setting; repeatable
    #[arg(long, value_name = "SECTION.KEY=VALUE")]
    set: Vec<String>,
}

fn parse_wait(text: &str) -> anyhow::Result<Duration> {
    let wait = humantime::parse_duration(text)?;
    anyhow::ensure!(wait <= Duration::from_hours(24), "must be at most 24h");
    Ok(wait)
}

impl PeerArgs {
    fn settings(self) -> Result<Config, ExitCode> {
        let Self { config, peer_listen, join, allow_insecure_listen, set, .. } = self;
        let config = config.or_else(|| std::env::var_os("DURAMEN_CONFIG").map(PathBuf::from));
        let loaded = load(&ServeArgs {
            config,
            peer_listen,
            join,
            allow_insecure_listen,
            set,
            ..ServeArgs::default()
        })?;
        if loaded.config.cluster.join.is_none() {
            eprintln!(
                "error: there are no peers to check; pass the node's file with --config, or the addresses with --join"
            );
            return Err(ExitCode::from(EXIT_USAGE));
        }
        Ok(loaded.config)
    }
}

pub(super) fn run(args: DoctorArgs) -> ExitCode {
    let wait = args.peers.wait;
    let result = match &args.data {
        Some(data) => doctor::run(data, args.json),
        None => match args.peers.settings() {
            Ok(config) => check_peers(&config, wait, args.json),
            Err(code) => return code,
        },
    };
    match result {
        Ok((text, has_passed)) => match print(text.as_bytes()) {
            printed if has_passed || printed != ExitCode::SUCCESS => printed,
            _ => ExitCode::from(EXIT_FOUND_PROBLEM),
        },
        Err(error) => finish(Err(error)),
    }
}

fn check_peers(config: &Config, wait: Duration, as_json: bool) -> anyhow::Result<(String, bool)> {
    if !as_json {
        eprintln!(
            "waiting up to {} for a node or the same check at each address",
            humantime::format_duration(wait)
        );
    }
    let runtime = tokio::runtime::Runtime::new()?;
    let report = runtime.block_on(peer_check::run(config, wait));
    // A DNS lookup may still be blocked.
    runtime.shutdown_background();
    let text = if as_json { serde_json::to_string_pretty(&report)? + "\n" } else { report.to_string() };
    Ok((text, report.has_passed()))
}
