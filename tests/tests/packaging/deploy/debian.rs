//! Installs one Debian package over another while a node is running.
//!
//! cargo-deb generates the maintainer scripts, and dpkg runs them in a temporary root directory. The packages contain no binaries, and
//! `systemctl` is a stub that records its calls.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use duramen_tests::{NodeProcess, NodeSettings, run, tool, workspace};
use serde_json::{Value, json};
use tempfile::TempDir;

/// The commit of release 0.2.0, whose package restarts every running node.
const RELEASE_0_2: &str = "2d78640";

/// Path prefixes in the packages' scripts that are redirected into the temporary root directory.
const REDIRECTED_PATHS: [&str; 6] =
    ["/etc/duramen", "/run/systemd", "/usr/bin/", "/usr/lib/duramen", "/usr/sbin/", "/var/lib/duramen"];

const POLICY: &str = "usr/sbin/policy-rc.d";
const CONFIG: &str = "etc/duramen/duramen.toml";
const NEXT_STEP: &str = "duramenctl cluster wait-healthy";

const SYSTEMCTL: &str = r#"echo "$*" >>"$DPKG_ROOT/calls"
[ "$1" != show ] || cat "$DPKG_ROOT/main-pid""#;

/// A machine with systemd, and the two packages.
struct Machine {
    directory: TempDir,
    dpkg: PathBuf,
    node: Option<NodeProcess>,
}

/// The result of a dpkg run.
#[derive(Debug)]
struct Installation {
    output: String,
    /// The `systemctl` commands that start, stop or restart the node.
    actions: Vec<String>,
}

impl Installation {
    fn ensure_restarted(&self) -> Result<()> {
        ensure!(self.actions == ["try-restart"] && !self.output.contains(NEXT_STEP), "{self:#?}");
        Ok(())
    }

    fn ensure_left_running(&self) -> Result<()> {
        ensure!(self.actions.is_empty() && self.output.contains(NEXT_STEP), "{self:#?}");
        Ok(())
    }
}

impl Machine {
    /// Builds the packages `current` and `released`. Returns `None` if a tool is unavailable.
    fn new() -> Result<Option<Self>> {
        let (Some(dpkg), Some(cargo_deb), Some(_)) =
            (tool("dpkg")?, tool("cargo-deb")?, tool("deb-systemd-invoke")?)
        else {
            return Ok(None);
        };
        let machine = Self { directory: tempfile::tempdir()?, dpkg, node: None };
        for folder in ["run/systemd/system", "stubs", "usr/sbin", "var/lib/dpkg"] {
            std::fs::create_dir_all(machine.at(folder))?;
        }
        write_script(&machine.at("stubs/systemctl"), SYSTEMCTL)?;
        for name in ["chown", "deb-systemd-helper", "systemd-sysusers"] {
            write_script(&machine.at("stubs").join(name), ":")?;
        }
        std::fs::write(machine.at("main-pid"), "0\n")?;

        let sources = ["Cargo.toml", "LICENSE", "deploy", "service/Cargo.toml"].join(" ");
        for (name, export) in
            [("current", "tar -c".to_owned()), ("released", format!("git archive {RELEASE_0_2}"))]
        {
            let source = machine.directory.path().join(name);
            std::fs::create_dir(&source)?;
            let copy = format!("{export} {sources} | tar -x -C \"$0\"");
            run(Command::new("bash")
                .args(["-o", "pipefail", "-c", &copy])
                .arg(&source)
                .current_dir(workspace()))?;
            machine.build_package(&cargo_deb, &source)?;
        }
        Ok(Some(machine))
    }

    /// Writes `source/duramen.deb`, with the manifest's package settings and the assets that need no build.
    fn build_package(&self, cargo_deb: &Path, source: &Path) -> Result<()> {
        let read =
            |file: &str| anyhow::Ok(std::fs::read_to_string(source.join(file))?.parse::<toml::Table>()?);
        let version = read("Cargo.toml")?["workspace"]["package"]["version"].clone();
        let mut deb = read("service/Cargo.toml")?["package"]["metadata"]["deb"].clone();
        let assets = deb["assets"].as_array_mut().context("the package has assets")?;
        assets.retain(|asset| asset[0].as_str().is_some_and(|file| file.starts_with("../deploy/")));
        deb["depends"] = "".into();
        let manifest = toml::toml! {
            [workspace]
            [lib]
            path = "lib.rs"
            [package]
            name = "duramen"
            description = "Duramen without its binaries"
            version = version
            metadata = { deb = deb }
        };
        std::fs::write(source.join("service/Cargo.toml"), manifest.to_string())?;
        std::fs::write(source.join("service/lib.rs"), "")?;
        let package = source.join("duramen.deb");
        let unpacked = source.join("unpacked");
        run(Command::new(cargo_deb)
            .args(["--no-build", "--no-strip", "--fast", "--offline", "--output"])
            .arg(&package)
            .env("CARGO_TARGET_DIR", source.join("target"))
            .current_dir(source.join("service")))?;

        run(Command::new("dpkg-deb").arg("--raw-extract").args([&package, &unpacked]))?;
        let scripts = run(Command::new("find").arg(&unpacked).args(["-type", "f", "-perm", "-u+x"]))?;
        for file in scripts.lines() {
            let mut script = std::fs::read_to_string(file)?;
            for path in REDIRECTED_PATHS {
                script = script.replace(path, &format!("{}{path}", self.root().display()));
            }
            std::fs::write(file, script)?;
        }
        run(Command::new("dpkg-deb").args(["-Znone", "--build"]).args([&unpacked, &package]))?;
        Ok(())
    }

    fn root(&self) -> PathBuf {
        self.directory.path().join("root")
    }

    fn at(&self, path: &str) -> PathBuf {
        self.root().join(path)
    }

    /// Starts a single node as the service's process. Its data directory is not the packaged one, as with `systemctl edit`.
    fn start_node(&mut self) -> Result<()> {
        let mut node = NodeSettings::in_directory(&self.at("other disk")).start()?;
        std::fs::write(self.at("main-pid"), format!("{}\n", node.process().id()))?;
        self.node = Some(node);
        Ok(())
    }

    /// Replaces the running node's `node.json`.
    fn describe_node(&self, description: &Value) -> Result<()> {
        Ok(std::fs::write(self.at("other disk/node.json"), format!("{description:#}"))?)
    }

    fn install(&self, package: &str) -> Result<Installation> {
        let file = self.directory.path().join(package).join("duramen.deb");
        self.dpkg(&["--install", file.to_str().context("the path is UTF-8")?])
    }

    fn dpkg(&self, arguments: &[&str]) -> Result<Installation> {
        std::fs::write(self.at("calls"), "")?;
        let path = format!("{}:{}:/usr/sbin:/sbin", self.at("stubs").display(), std::env::var("PATH")?);
        let output = run(Command::new(&self.dpkg)
            .arg(format!("--root={}", self.root().display()))
            .arg(format!("--log={}", self.at("dpkg.log").display()))
            .args(["--force-script-chrootless", "--force-not-root", "--force-confold", "--force-unsafe-io"])
            .args(arguments)
            .env("PATH", path))?;
        let calls = std::fs::read_to_string(self.at("calls"))?;
        let for_node = calls.lines().filter(|call| call.contains("duramen.service"));
        let actions = for_node
            .flat_map(str::split_whitespace)
            .filter(|word| word.ends_with("start") || *word == "stop");
        Ok(Installation { output, actions: actions.map(str::to_owned).collect() })
    }
}

fn write_script(file: &Path, commands: &str) -> Result<()> {
    std::fs::write(file, format!("#!/bin/sh\n{commands}\n"))?;
    Ok(std::fs::set_permissions(file, std::fs::Permissions::from_mode(0o755))?)
}

/// Returns a machine with `package` installed, and a running single node.
fn running(package: &str) -> Result<Option<Machine>> {
    let Some(mut machine) = Machine::new()? else { return Ok(None) };
    machine.install(package)?;
    machine.start_node()?;
    Ok(Some(machine))
}

#[test]
fn upgrade_leaves_a_cluster_member_running() -> Result<()> {
    let Some(machine) = running("released")? else { return Ok(()) };
    // The first installation replaces the released package, and the others replace the current one.
    for description in [
        json!({ "format_version": 2, "node": 1 }),
        json!({ "format_version": 3, "level": 2, "member": true }),
        // A node of an unknown kind may be a member.
        json!({ "format_version": 10 }),
        json!("corrupt"),
    ] {
        machine.describe_node(&description)?;
        machine.install("current")?.ensure_left_running().with_context(|| description.to_string())?;
        let calls = std::fs::read_to_string(machine.at("calls"))?;
        ensure!(calls.contains("daemon-reload") && !machine.at(POLICY).exists(), "{calls}");
    }
    std::fs::remove_file(machine.at("other disk/node.json"))?;
    machine.install("current")?.ensure_left_running()
}

#[test]
fn upgrade_leaves_a_node_with_cluster_settings_running() -> Result<()> {
    let Some(machine) = running("current")? else { return Ok(()) };
    for (file, setting) in [
        (CONFIG, "[cluster]\njoin = \"a:7701,b:7701,c:7701\""),
        (CONFIG, "cluster.join='a:7701,b:7701,c:7701'"),
        (CONFIG, "[listen]\npeers = \"10.0.0.1:7701\""),
        ("etc/duramen/duramen.env", "DURAMEN_CLUSTER__JOIN=a:7701,b:7701,c:7701"),
    ] {
        let packaged = std::fs::read_to_string(machine.at(file))?;
        let edited = format!("{setting}\n{packaged}");
        std::fs::write(machine.at(file), &edited)?;
        machine.install("current")?.ensure_left_running().context(setting)?;
        ensure!(std::fs::read_to_string(machine.at(file))? == edited, "the package changed {file}");
        std::fs::write(machine.at(file), packaged)?;
    }
    Ok(())
}

#[test]
fn upgrade_and_rollback_restart_a_single_node() -> Result<()> {
    let Some(machine) = running("released")? else { return Ok(()) };
    for package in ["current", "released", "current"] {
        machine.install(package)?.ensure_restarted().context(package)?;
    }
    for description in [
        json!({ "format_version": 1, "node": 1 }),
        json!({ "format_version": 3, "level": 2, "member": false }),
    ] {
        machine.describe_node(&description)?;
        machine.install("current")?.ensure_restarted().with_context(|| description.to_string())?;
    }
    Ok(())
}

#[test]
fn rollback_to_0_2_leaves_a_cluster_member_running() -> Result<()> {
    let Some(machine) = running("current")? else { return Ok(()) };
    machine.describe_node(&json!({ "format_version": 2, "node": 1 }))?;
    machine.install("released")?.ensure_left_running()?;
    ensure!(!machine.at(POLICY).exists(), "the temporary policy was not removed");

    // An unfinished rollback leaves no policy behind once the current package is installed again.
    machine.install("current")?;
    let released = machine.directory.path().join("released/duramen.deb");
    machine.dpkg(&["--unpack", released.to_str().context("the path is UTF-8")?])?;
    let code = |service: &str, action: &str| {
        anyhow::Ok(Command::new(machine.at(POLICY)).args([service, action]).status()?.code())
    };
    ensure!(code("ssh.service", "restart")? == Some(0) && code("ssh", "(start)")? == Some(101));
    machine.install("current")?.ensure_left_running()?;
    ensure!(!machine.at(POLICY).exists(), "the temporary policy was not removed");
    Ok(())
}

#[test]
fn rollback_keeps_the_administrators_policy_and_warns() -> Result<()> {
    let Some(machine) = running("current")? else { return Ok(()) };
    machine.describe_node(&json!({ "format_version": 2, "node": 1 }))?;
    write_script(&machine.at(POLICY), "exit 0")?;
    let rollback = machine.install("released")?;
    ensure!(rollback.actions == ["try-restart"] && rollback.output.contains(POLICY), "{rollback:#?}");
    machine.install("current")?.ensure_left_running()?;
    ensure!(std::fs::read_to_string(machine.at(POLICY))? == "#!/bin/sh\nexit 0\n", "the policy was changed");
    Ok(())
}

#[test]
fn installation_starts_no_node_and_removal_stops_it() -> Result<()> {
    let Some(mut machine) = Machine::new()? else { return Ok(()) };
    for _ in 0..2 {
        let installation = machine.install("current")?;
        ensure!(
            installation.actions.is_empty() && !installation.output.contains(NEXT_STEP),
            "{installation:#?}"
        );
    }
    machine.start_node()?;
    machine.describe_node(&json!({ "format_version": 2, "node": 1 }))?;
    let removal = machine.dpkg(&["--remove", "duramen"])?;
    ensure!(removal.actions == ["stop"], "{removal:#?}");
    Ok(())
}

/// An older release exits on an unknown setting, so a new setting in the packaged file would prevent a rollback.
#[test]
fn packaged_config_has_the_settings_of_0_2() -> Result<()> {
    let Some(machine) = Machine::new()? else { return Ok(()) };
    let settings = |package| {
        machine.install(package)?;
        anyhow::Ok(std::fs::read_to_string(machine.at(CONFIG))?.parse::<toml::Table>()?)
    };
    assert_eq!(settings("released")?, settings("current")?);
    Ok(())
}

/// On Ubuntu, needrestart runs after apt and restarts every service whose binary was replaced. Its configuration is Perl code.
#[test]
fn needrestart_skips_the_node_even_after_a_rollback() -> Result<()> {
    let (Some(machine), Some(perl)) = (Machine::new()?, tool("perl")?) else { return Ok(()) };
    let skipped = r"defined do $ARGV[0] or die $!; $rules = $nrconf{override_rc};
        for $unit (qw(duramen.service ssh.service)) { print $unit if grep { $unit =~ $_ && !$rules->{$_} } keys %$rules }";
    for package in ["current", "released"] {
        machine.install(package)?;
        let file = machine.at("etc/needrestart/conf.d/duramen.conf");
        assert_eq!(run(Command::new(&perl).args(["-e", skipped]).arg(file))?, "duramen.service", "{package}");
    }
    Ok(())
}
