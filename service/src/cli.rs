//! The command line of `duramen`.

mod doctor;
mod help;
mod redirect;

use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::Context as _;
use clap::{Args, CommandFactory as _, Parser, Subcommand};
use duramen_archive::cluster_restore::Rehearsal;
use duramen_config::tls::Certificate;
use duramen_types::access::{redacted, redacted_archive};
use futures::future::OptionFuture;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::{JoinError, JoinSet};

use self::doctor::DoctorArgs;
use crate::config::{self, Layers, Loaded, Problem, Problems, Source};
use crate::demo::DemoArgs;
use crate::mirror::{self, MirrorThread};
use crate::reload::Reloader;
use crate::server::{self, Listeners};
use crate::telemetry::{self, LogLevel};
use crate::{Environment, Node, StartupStatus, cloudwatch, service_manager};

/// The version with the commit that it was built from.
pub const VERSION: &str = duramen_build_info::VERSION;
/// The configuration file that is read if none is given.
const DEFAULT_CONFIG_FILE: &str = "duramen.toml";
/// The variable that selects a branch for the other binaries.
const BRANCH_VARIABLE: &str = "DURAMEN_BRANCH";
/// The exit code for an invalid configuration or command line.
const EXIT_USAGE: u8 = 2;

/// Duramen is a replicated log with built-in backup and point-in-time recovery
#[derive(Debug, Parser)]
#[command(name = "duramen", version = VERSION, args_conflicts_with_subcommands = true, after_help = help::MAIN)]
struct Cli {
    #[command(flatten)]
    serve: ServeArgs,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a node (the default command)
    #[command(after_help = help::SERVE)]
    Serve(ServeArgs),
    /// Run a self-contained demo of point-in-time recovery and disaster recovery
    #[command(after_help = help::DEMO)]
    Demo(DemoArgs),
    /// Check the data directory of a stopped node, or the peers of a new one
    #[command(after_help = help::DOCTOR)]
    Doctor(DoctorArgs),
    /// Print a shell completion script
    #[command(after_help = help::COMPLETIONS)]
    Completions {
        /// Shell to generate the script for
        #[arg(value_enum)]
        shell: clap_complete::Shell,
    },
    /// Print the version
    #[command(after_help = help::VERSION)]
    Version,
    /// Print docs/reference/configuration.md
    #[command(hide = true)]
    ConfigReference,
    /// Print docs/reference/metrics.md
    #[command(hide = true)]
    MetricsReference,
    /// Print the OpenAPI document of the HTTP API
    #[command(hide = true)]
    Openapi,
}

/// The flags that configure a node.
#[derive(Debug, Default, Args)]
struct ServeArgs {
    /// Configuration file [default: ./duramen.toml, if it exists]
    #[arg(long, value_name = "FILE", env = "DURAMEN_CONFIG", hide_env_values = true)]
    config: Option<PathBuf>,
    /// Data directory (node.data)
    #[arg(long, value_name = "DIR")]
    data: Option<String>,
    /// ID that identifies this node in logs, traces and CloudWatch; give each node its own (node.id)
    #[arg(long, value_name = "NUMBER")]
    node_id: Option<String>,
    /// Archive location: s3://bucket/prefix, gs://…, az://…, file:///…, or a directory path that begins with /, ./ or ../ (archive.url)
    #[arg(long, value_name = "URL")]
    archive: Option<String>,
    /// Archive branch that the node writes to (archive.branch)
    #[arg(long, value_name = "NAME")]
    branch: Option<String>,
    /// Address of the client port, for HTTP and gRPC (listen.clients)
    #[arg(long, value_name = "ADDRESS")]
    listen: Option<String>,
    /// Address of the admin port (listen.admin)
    #[arg(long, value_name = "ADDRESS")]
    admin_listen: Option<String>,
    /// Address of the peer port, for the other nodes of the cluster (listen.peers)
    #[arg(long, value_name = "ADDRESS")]
    peer_listen: Option<String>,
    /// Address of the Kafka port, such as 127.0.0.1:9092; off by default (listen.kafka)
    #[arg(long, value_name = "ADDRESS")]
    kafka_listen: Option<String>,
    /// Comma-separated peer addresses of all nodes in the cluster; use the same list on every node (cluster.join)
    #[arg(long, value_name = "ADDRESSES")]
    join: Option<String>,
    /// Kafka cluster to back up, as a client.properties file or a mirror's TOML file
    #[arg(long, value_name = "FILE")]
    mirror: Option<PathBuf>,
    /// Allow listening on non-loopback addresses without TLS and authentication (listen.allow_insecure)
    #[arg(long)]
    allow_insecure_listen: bool,
    /// After a restore, adopt the latest tokens and limits of the parent branch (access.accept_restored)
    #[arg(long)]
    accept_restored: bool,
    /// Server log level: error, warn, info, debug, trace, or directives such as info,duramen=debug (telemetry.log_level)
    #[arg(long, value_name = "LEVEL")]
    log_level: Option<String>,
    /// Value for any setting; repeatable
    #[arg(long, value_name = "SECTION.KEY=VALUE")]
    set: Vec<String>,
    /// Validate the configuration and print each value with its source, without starting the node
    #[arg(long)]
    validate: bool,
    /// Exit immediately when standard input is closed, so that the node can't outlive a killed `duramen-restore drill`
    #[arg(long, hide = true)]
    exit_with_stdin: bool,
    /// Found the cluster restore that the first line of standard input describes, in memory, for `duramen-restore drill --sample`
    #[arg(long, hide = true)]
    rehearse: bool,
}

/// Runs the binary. The exit code is 0 for success, 1 for a failure, 2 for an invalid configuration or command line, and 3 if `doctor`
/// finds a problem.
pub fn run() -> ExitCode {
    telemetry::Build::register(VERSION, telemetry::COMMIT);
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        // Clap's error would echo a secret that was passed as an argument.
        Err(error) if error.use_stderr() && redacted(&error.to_string()) != error.to_string() => {
            eprint!("{}", redacted(&error.to_string()));
            return ExitCode::from(EXIT_USAGE);
        }
        Err(error) => {
            let Some(message) = redirect::message(&error) else { error.exit() };
            eprintln!("error: {message}");
            return ExitCode::from(EXIT_USAGE);
        }
    };
    match cli.command {
        None => serve(&cli.serve),
        Some(Command::Serve(args)) => serve(&args),
        Some(Command::Demo(args)) => finish(crate::demo::run(&args)),
        Some(Command::Doctor(args)) => doctor::run(args),
        Some(Command::Completions { shell }) => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "duramen", &mut script);
            print(&script)
        }
        Some(Command::Version) => print(Cli::command().render_version().as_bytes()),
        Some(Command::ConfigReference) => print(config::reference().as_bytes()),
        Some(Command::MetricsReference) => print(telemetry::metrics_reference().as_bytes()),
        Some(Command::Openapi) => print(duramen_server::openapi().as_bytes()),
    }
}

/// Prints to standard output. A closed pipe is not an error, because the reader has read all that it wants.
fn print(text: &[u8]) -> ExitCode {
    use std::io::Write as _;
    match std::io::stdout().write_all(text) {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => {
            finish(Err(anyhow::Error::new(error).context("cannot write to standard output")))
        }
        _ => ExitCode::SUCCESS,
    }
}

/// Loads the configuration, or prints its problems.
fn load(args: &ServeArgs) -> Result<Loaded, ExitCode> {
    let loaded = layers(args, std::env::vars_os()).and_then(|layers| Loaded::from_layers(&layers));
    loaded.map_err(|problems| {
            let errors = match problems.0.len() {
                1 => "1 configuration error".to_owned(),
                count => format!("{count} configuration errors"),
            };
            telemetry::print_error(&format!(
                "{problems}\n{errors}; nothing was started. All settings are described in docs/reference/configuration.md"
            ));
ExitCode::from(EXIT_USAGE)
})
}

fn serve(args: &ServeArgs) -> ExitCode {
    let loaded = match load(args) {
        Ok(loaded) => loaded,
        Err(code) => return code,
    };
    let mirror =
        match args.mirror.as_deref().map(|file| mirror::read_config(file, &loaded.config)).transpose() {
            Ok(mirror) => mirror,
            Err(error) => {
                telemetry::print_error(&format!("--mirror: {error}; nothing was started"));
                return ExitCode::from(EXIT_USAGE);
            }
        };
    if args.validate {
        for unread in &loaded.unread {
            let instead =
                unread.instead().map_or_else(String::new, |instead| format!("; did you mean {instead}?"));
            eprintln!("warning: {} is not a setting and is ignored{instead}", unread.name);
        }
        loaded.warnings().iter().for_each(|warning| eprintln!("warning: {warning}"));
        let config = &loaded.config;
        for loaded in [Certificate::of_listeners(&config.listen), Certificate::of_peers(&config.peers)] {
            // Only a warning, because the files may be meant for another machine or user.
            let warnings = match loaded {
                Ok(certificate) => certificate.map(|certificate| certificate.warnings()).unwrap_or_default(),
                Err(reason) => vec![reason],
            };
            warnings.iter().for_each(|reason| eprintln!("warning: {reason}"));
        }
        if config.archive.url.as_ref().is_some_and(|url| url.starts_with("s3"))
            && let Err(error) = duramen_archive::check_ca_bundle()
        {
            eprintln!("warning: {error}");
        }
        return print(loaded.show().as_bytes());
    }
    let rehearsal = match args.rehearse.then(read_rehearsal).transpose() {
        Ok(rehearsal) => rehearsal,
        Err(error) => return finish(Err(error)),
    };
    if args.exit_with_stdin {
        std::thread::spawn(|| {
            // An error also means that the parent is gone.
            let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
            std::process::exit(1);
        });
    }
    // SIGHUP calls this. Only the file can have changed, because the flags and the environment are fixed at startup.
    let reread = || layers(args, std::env::vars_os()).and_then(|layers| Loaded::from_layers(&layers));
    finish(start(loaded, rehearsal, mirror, &reread))
}

fn read_rehearsal() -> anyhow::Result<Rehearsal> {
    let mut line = String::new();
    std::io::stdin().read_line(&mut line).context("cannot read standard input")?;
    serde_json::from_str(&line)
        .context("standard input describes no restore; use the duramen-restore of this release")
}

fn finish(result: anyhow::Result<()>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            telemetry::print_error(&format!("duramen: {}", format_error_chain(&error)));
            ExitCode::FAILURE
        }
    }
}

/// Formats an error and its causes on one line, without repeating a cause that the text already contains.
fn format_error_chain(error: &anyhow::Error) -> String {
    let mut text = String::new();
    for cause in error.chain().map(ToString::to_string).filter(|cause| !cause.is_empty()) {
        if !text.contains(&cause) {
            let gap = if text.is_empty() { "" } else { ": " };
            text.push_str(gap);
            text.push_str(&cause);
        }
    }
    text
}

/// Collects the configuration layers: the file, the environment and the flags.
fn layers(
    args: &ServeArgs,
    environment: impl Iterator<Item = (OsString, OsString)>,
) -> Result<Layers, Problems> {
    let mut flags = Vec::new();
    let dedicated = [
        ("--data", "node.data", &args.data),
        ("--node-id", "node.id", &args.node_id),
        ("--archive", "archive.url", &args.archive),
        ("--branch", "archive.branch", &args.branch),
        ("--listen", "listen.clients", &args.listen),
        ("--admin-listen", "listen.admin", &args.admin_listen),
        ("--peer-listen", "listen.peers", &args.peer_listen),
        ("--kafka-listen", "listen.kafka", &args.kafka_listen),
        ("--join", "cluster.join", &args.join),
        ("--log-level", "telemetry.log_level", &args.log_level),
    ];
    let mut problems = Vec::new();
    for set in &args.set {
        match set.split_once('=') {
            Some((key, value)) => flags.push(("--set".to_owned(), key.trim().to_owned(), value.to_owned())),
            None => problems.push(Problem {
                at: Source::Flag("--set".to_owned()),
                key: String::new(),
                message: format!("{set:?} is not in the form section.key=value"),
            }),
        }
    }
    for (flag, key, value) in dedicated {
        flags.extend(value.iter().map(|value| (flag.to_owned(), key.to_owned(), value.clone())));
    }
    for (flag, key, is_given) in [
        ("--allow-insecure-listen", "listen.allow_insecure", args.allow_insecure_listen),
        ("--accept-restored", "access.accept_restored", args.accept_restored),
    ] {
        if is_given {
            flags.push((flag.to_owned(), key.to_owned(), "true".to_owned()));
        }
    }
    // A name that is not UTF-8 can't be a setting. A value that is not UTF-8 is converted lossily, and reported if it doesn't parse.
    let environment = environment
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.to_string_lossy().into_owned())))
        .collect();
    let file = match &args.config {
        Some(path) => Some(path.as_path()),
        None => Some(Path::new(DEFAULT_CONFIG_FILE)).filter(|path| path.exists()),
    };
    let file = match file.map(|path| (path, duramen_text::encoding::read_small(path))) {
        None => None,
        Some((path, Ok(text))) => Some((path.to_owned(), text)),
        Some((path, Err(error))) => {
            problems.push(Problem {
                at: Source::Flag("--config".to_owned()),
                key: String::new(),
                message: format!("cannot read {}: {error}", path.display()),
            });
            None
        }
    };
    if problems.is_empty() { Ok(Layers { file, environment, flags }) } else { Err(Problems(problems)) }
}

fn start(
    loaded: Loaded,
    rehearsal: Option<Rehearsal>,
    mirror: Option<duramen_mirror::Config>,
    reread: &dyn Fn() -> Result<Loaded, Problems>,
) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .context("cannot start the async runtime")?;
    let started = {
        let _on_the_runtime = runtime.enter();
        telemetry::start(&loaded.config).context("telemetry")?
    };
    server::raise_limit();
    let ended = runtime.block_on(run_node(loaded, rehearsal, mirror, started.level, reread));
    if let Some(traces) = started.traces {
        traces.finish();
    }
    match ended? {
        ExitReason::Stopped => Ok(()),
        ExitReason::Restart => {
            // `exec` keeps the process id and arguments, so no supervisor is needed. Like a crash, it releases the sockets and the lock.
            let mut arguments = std::env::args_os();
            let name = arguments.next().unwrap_or_default();
            let binary = std::env::current_exe()
                .context("cannot find this binary to restart it; restart the node manually")?;
            Err(std::process::Command::new(binary).arg0(name).args(arguments).exec())
                .context("the automatic restart failed; restart the node manually")
        }
    }
}

/// Why a node exited without an error.
#[derive(Clone, Copy)]
enum ExitReason {
    Stopped,
    /// The node's files are corrupt or its branch was replaced. It becomes a new member after a restart.
    Restart,
}

/// Logs the ignored environment variables that may have been meant as settings.
fn warn_about_ignored_variables(loaded: &Loaded) {
    for unread in &loaded.unread {
        let variable = &unread.name;
        let instead = unread.instead();
        tracing::warn!(variable, instead, "ignoring an environment variable that is not a setting");
    }
}

/// Logs the actual data directory if it is the default and an ignored variable was probably meant to set it.
fn report_ignored_data_variable(loaded: &Loaded) {
    let Some(unread) = loaded.unread.iter().find(|unread| unread.is_for_data()) else { return };
    if *loaded.source("node.data") == Source::Default {
        let data = &loaded.config.node.data;
        let data = std::path::absolute(data).unwrap_or_else(|_| data.clone());
        tracing::error!(
            variable = unread.name,
            instead = unread.instead(),
            data = %data.display(),
            "using the default data directory, because the environment variable that seems meant to set it is not a setting"
        );
    }
}

/// Runs a node until SIGTERM or SIGINT, and reloads its configuration on SIGHUP. A second signal during shutdown makes it exit immediately,
/// like a crash.
async fn run_node(
    loaded: Loaded,
    rehearsal: Option<Rehearsal>,
    mirror: Option<duramen_mirror::Config>,
    level: LogLevel,
    reread: &dyn Fn() -> Result<Loaded, Problems>,
) -> anyhow::Result<ExitReason> {
    let config = Arc::new(loaded.config.clone());
    if !duramen_build_info::IS_OPTIMISED {
        tracing::warn!(
            build = VERSION,
            "this binary is unoptimised and uses about ten times the CPU; for production, build it with `cargo build --release`"
        );
    }
    warn_about_ignored_variables(&loaded);
    loaded.warnings().iter().for_each(|warning| tracing::warn!("{warning}"));
    let mut terminate = signal(SignalKind::terminate()).context("cannot install the SIGTERM handler")?;
    let mut interrupt = signal(SignalKind::interrupt()).context("cannot install the SIGINT handler")?;
    let mut hang_up = signal(SignalKind::hangup()).context("cannot install the SIGHUP handler")?;
    // Bind the ports first, so that a second node with the same ports fails before it touches any files.
    let listeners = Listeners::bind(&config.listen).await?;
    let mut environment = Environment::machine();
    if let Some(rehearsal) = rehearsal {
        environment.store =
            Some(rehearsal.commit(Arc::clone(&environment.clock), environment.random.clone()).await?);
    }
    let startup = StartupStatus::default();
    let node = tokio::select! {
        node = Node::start_over_tcp(environment, &config, &startup) => node?,
        never = service_manager::report_startup(&startup) => never,
        Err(error) = listeners.report_startup(&config, &startup) => return Err(error).context("the admin port failed"),
        _ = terminate.recv() => return Ok(ExitReason::Stopped),
        _ = interrupt.recv() => return Ok(ExitReason::Stopped),
    };
    if node.is_replaced() {
        node.shutdown(config.shutdown.timeout).await?;
        return Ok(ExitReason::Restart);
    }
    let metrics = Arc::clone(node.metrics());
    let mut serving = listeners.serve(node.clone(), Arc::clone(&config), metrics).await?;
    let branch = node.status().await.branch;
    tracing::info!(
        version = VERSION,
        node = node.number(),
        clients = %serving.clients(),
        admin = %serving.admin(),
        kafka = serving.kafka().map(tracing::field::display),
        data = %config.node.data.display(),
        archive = redacted_archive(config.archive.url.as_deref().unwrap_or("none")),
        branch,
        "the node is serving"
    );
    report_ignored_data_variable(&loaded);
    let restore_branch = std::env::var(BRANCH_VARIABLE).unwrap_or_default();
    if config.archive.branch.is_none() && !restore_branch.is_empty() && restore_branch != branch {
        tracing::warn!(
            branch,
            named = restore_branch,
            "{BRANCH_VARIABLE} names a different branch from this node's, but the node ignores that variable; to choose the branch of a \
             new data directory, use --branch or archive.branch"
        );
    }
    let mirror = mirror.map(|config| MirrorThread::spawn(config, serving.in_process()));
    let mut mirror = mirror.transpose().context("cannot start the mirror")?;
    service_manager::ready();
    let mut reporters = JoinSet::new();
    reporters.spawn(service_manager::watchdog(node.clone()));
    reporters.spawn({
        let node = node.clone();
        let config = Arc::clone(&config);
        async move { cloudwatch::report(node, &config).await }
    });
    let mut reload = Reloader::new(loaded, node.clone(), level);
    let reloading = async {
        while hang_up.recv().await.is_some() {
            service_manager::reloading();
            reload.apply(reread());
            service_manager::ready();
        }
        std::future::pending().await
    };
    let reason = tokio::select! {
        () = reloading => ExitReason::Stopped,
        _ = terminate.recv() => ExitReason::Stopped,
        _ = interrupt.recv() => ExitReason::Stopped,
        error = serving.failed() => return Err(error).context("a listener task has failed"),
        Some(error) = OptionFuture::from(mirror.as_mut().map(MirrorThread::failed)) => return Err(error).context("the mirror has failed"),
        error = first_panic(&mut reporters) => return Err(error).context("a background task has failed"),
        // The node can no longer keep its guarantees. Recovery after a restart determines what the disk holds.
        failure = node.failed() => if node.is_replaced() {
            tracing::warn!(%failure, "restarting");
            ExitReason::Restart
        } else {
            anyhow::ensure!(node.rejoins_after_restart(), "{failure}");
            tracing::error!(%failure, "restarting");
            return Ok(ExitReason::Restart);
        }
    };
    reporters.abort_all();
    match reason {
        ExitReason::Stopped => service_manager::stopping(),
        // The service manager would kill a process that has announced its stop and then keeps running.
        ExitReason::Restart => _ = reporters.spawn(async { service_manager::keep_alive().await }),
    }
    let timeout = node.shutdown_timeout(config.shutdown.timeout);
    tracing::info!(?timeout, "stopping");
    let stop = async {
        OptionFuture::from(mirror.map(MirrorThread::stop)).await;
        if !serving.drain(timeout).await {
            tracing::warn!("in-flight requests were cancelled after shutdown.timeout");
        }
        node.shutdown(timeout).await?;
        serving.close().await;
        tracing::info!("the node has stopped");
        Ok(reason)
    };
    tokio::select! {
        stopped = stop => stopped,
        _ = terminate.recv() => anyhow::bail!("stopped by a second signal before everything was archived"),
        _ = interrupt.recv() => anyhow::bail!("stopped by a second signal before everything was archived"),
    }
}

/// Waits until one of the tasks panics. A task that has nothing to do may return.
async fn first_panic(tasks: &mut JoinSet<()>) -> JoinError {
    loop {
        match tasks.join_next().await {
            Some(Err(error)) => return error,
            Some(Ok(())) => {}
            None => std::future::pending().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &[&str]) -> ServeArgs {
        Cli::parse_from(std::iter::once("duramen").chain(line.iter().copied())).serve
    }

    #[test]
    fn cli_definition_is_valid() {
        Cli::command().debug_assert();
    }

    #[test]
    fn every_command_has_descriptions_and_valid_examples() {
        duramen_testing::check_help::<Cli>("duramen");
    }

    #[test]
    fn only_commands_of_other_binaries_are_redirected() {
        for (line, binary) in [
            ("restore", Some("duramen-restore")),
            ("help restore", Some("duramen-restore")),
            ("--archive ./archive hydrate", Some("duramen-restore")),
            ("append orders", Some("duramenctl")),
            ("expire --window 30d", Some("duramen-archiver")),
            ("srve", None),
            ("serve restore", None),
            ("--data ./data serve", None),
        ] {
            let error = Cli::try_parse_from(std::iter::once("duramen").chain(line.split(' '))).unwrap_err();
            let message = redirect::message(&error);
            assert_eq!(message.is_some(), binary.is_some(), "{line}: {message:?}");
            assert!(message.unwrap_or_default().contains(binary.unwrap_or_default()), "{line}");
        }
    }

    #[test]
    fn dedicated_flags_override_set_and_the_environment() {
        let args = parse(&["--set", "node.id=3", "--node-id", "4", "--set", "wal.fsync=interval"]);
        let environment =
            [("DURAMEN_NODE__ID".into(), "2".into()), ("DURAMEN_WAL__FSYNC".into(), "always".into())];
        let layers = layers(&args, environment.into_iter()).unwrap();
        let loaded = Loaded::from_layers(&layers).unwrap();
        assert_eq!(loaded.config.node.id, 4);
        assert_eq!(loaded.source("node.id").to_string(), "--node-id");
        assert_eq!(loaded.config.wal.fsync, config::Fsync::Interval);
        assert_eq!(loaded.source("wal.fsync").to_string(), "--set");
    }

    #[test]
    fn unreadable_file_and_invalid_set_are_reported_together() {
        let args = parse(&["--config", "/nowhere/duramen.toml", "--set", "nonsense"]);
        let Problems(problems) = layers(&args, std::iter::empty()).unwrap_err();
        for (flag, value) in [("--config", "/nowhere/duramen.toml"), ("--set", "\"nonsense\"")] {
            let problem = problems.iter().find(|problem| problem.at == Source::Flag(flag.to_owned()));
            assert!(problem.is_some_and(|problem| problem.message.contains(value)), "{problems:?}");
        }
    }
}
