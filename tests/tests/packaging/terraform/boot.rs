//! Runs the boot scripts of a new machine, with stubs for the programs that only exist on AWS. Their `PATH` holds only the tools listed
//! here, and every path that they use is redirected into a test directory.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use duramen_tests::{run, tool};
use serde_json::Value;
use tempfile::TempDir;

use super::user_data::user_data_files;
use super::{Terraform, workspace};

/// Tools that the scripts run without a stub.
const REAL_TOOLS: [&str; 17] = [
    "bash",
    "cat",
    "find",
    "grep",
    "gzip",
    "head",
    "install",
    "ln",
    "mkdir",
    "mktemp",
    "rm",
    "seq",
    "sha256sum",
    "sort",
    "tar",
    "timeout",
    "touch",
];
const STUBBED_TOOLS: [&str; 12] = [
    "aws",
    "blkid",
    "chmod",
    "chown",
    "curl",
    "dnf",
    "mkfs.xfs",
    "mount",
    "mountpoint",
    "sleep",
    "systemctl",
    "systemd-sysusers",
];
/// Path prefixes in the scripts that are redirected into the test directory.
const REDIRECTED_PATHS: [&str; 7] =
    ["/dev/disk/", "/etc/", "/opt/aws/", "/run/", "/sys/class/net/", "/usr/bin", "/var/lib/duramen"];
const PROGRAMS: [&str; 4] = ["duramen", "duramen-archiver", "duramen-restore", "duramenctl"];
const BINARY: &str = "#!/bin/sh\n";
const VOLUME: &str = "nvme-Amazon_Elastic_Block_Store_vol0123456789abcdef0";

/// Files that an earlier node left on the volume.
const PREVIOUS_NODE_FILES: [&str; 2] = ["/var/lib/duramen/LOCK", "/var/lib/duramen/wal/00000001"];

/// A simulated machine that has never booted, and its data volume.
pub(crate) struct Machine {
    root: TempDir,
    script: String,
    /// The checksum that the script expects of the package.
    checksum: String,
}

impl Machine {
    /// `script` is the boot script that Terraform rendered. `volume` describes the volume's contents, such as `blank` or `xfs`.
    pub(crate) fn new(script: &str, volume: &str) -> Result<Self> {
        let root = tempfile::Builder::new().prefix("duramen-boot-").tempdir()?;
        let at = |path: &str| root.path().join(path);
        for folder in [
            "bin",
            "tmp",
            "state",
            "dev/disk/by-id",
            "etc",
            "run",
            "sys/class/net/ens5",
            "usr/bin",
            "var/lib",
        ] {
            std::fs::create_dir_all(at(folder))?;
        }
        for name in REAL_TOOLS {
            symlink(tool(name)?.with_context(|| format!("there is no {name}"))?, at("bin").join(name))?;
        }
        symlink(workspace().join("tests/tests/packaging/terraform/stub"), at("bin/stub"))?;
        for name in STUBBED_TOOLS {
            symlink("stub", at("bin").join(name))?;
        }
        let agent = at("opt/aws/amazon-cloudwatch-agent/bin");
        std::fs::create_dir_all(&agent)?;
        symlink(at("bin/stub"), agent.join("amazon-cloudwatch-agent-ctl"))?;
        std::fs::write(at("etc/fstab"), "")?;
        symlink(at("etc/fstab"), at("state/fstab"))?;
        symlink(at("dev/disk/by-id"), at("state/by-id"))?;
        std::fs::write(at("sys/class/net/ens5/address"), "02:00:00:00:00:01\n")?;
        symlink(at("sys/class/net"), at("state/net"))?;
        let machine = Self { script: String::new(), checksum: String::new(), root };
        machine.set("volume", volume)?;
        machine.set("attached-after", "1")?;
        machine.set("interface-after", "1")?;
        let checksum = machine.package("", BINARY)?;

        let mut script = script.to_owned();
        for place in REDIRECTED_PATHS {
            script = script.replace(place, &format!("{}{place}", machine.root.path().display()));
        }
        Ok(Self { script, checksum, ..machine })
    }

    fn at(&self, path: &str) -> PathBuf {
        self.root.path().join(path.trim_start_matches('/'))
    }

    pub(crate) fn set(&self, name: &str, value: &str) -> Result<()> {
        Ok(std::fs::write(self.at("state").join(name), value)?)
    }

    /// Builds the package that the stubbed download returns, in which each binary has this path prefix and content.
    /// Returns its SHA-256 checksum.
    fn package(&self, prefix: &str, content: &str) -> Result<String> {
        let folder = self.at("tmp/package");
        std::fs::create_dir_all(folder.join(prefix))?;
        let paths = PROGRAMS.map(|program| format!("{prefix}{program}"));
        for path in &paths {
            std::fs::write(folder.join(path), content)?;
        }
        let file = self.at("state/package");
        run(Command::new("tar").arg("-czf").arg(&file).arg("-C").arg(&folder).args(paths))?;
        let sum = run(Command::new("sha256sum").arg(&file))?;
        Ok(sum.split(' ').next().unwrap_or_default().to_owned())
    }

    /// Runs the script. Returns whether it succeeded, its output, and its calls to stubs other than `sleep`.
    fn boot(&self) -> Result<(bool, String, Vec<String>)> {
        let calls = self.at("state/calls");
        std::fs::write(&calls, "")?;
        let output = Command::new(self.at("bin/bash"))
            .args(["-c", &self.script.replace(&"a".repeat(64), &self.checksum)])
            .env_clear()
            .env("PATH", self.at("bin"))
            .env("TMPDIR", self.at("tmp"))
            .env("STUB_STATE", self.at("state"))
            .output()?;
        let mut text = String::from_utf8_lossy(&output.stdout).into_owned();
        text.push_str(&String::from_utf8_lossy(&output.stderr));
        ensure!(!text.contains("command not found"), "{text}");
        let root = self.root.path().display().to_string();
        let calls = std::fs::read_to_string(calls)?.replace(&root, "");
        let calls = calls.lines().filter(|call| !call.starts_with("sleep ")).map(str::to_owned).collect();
        Ok((output.status.success(), text.replace(&root, ""), calls))
    }

    pub(crate) fn boot_ok(&self) -> Result<Vec<String>> {
        let (succeeded, output, calls) = self.boot()?;
        ensure!(succeeded, "{output}\n{calls:#?}");
        Ok(calls)
    }

    /// Runs the script, which must fail and print each of `parts`. Returns its calls to stubs.
    pub(crate) fn boot_failing(&self, parts: &[&str]) -> Result<Vec<String>> {
        let (succeeded, output, calls) = self.boot()?;
        ensure!(!succeeded, "it succeeds: {output}\n{calls:#?}");
        for part in parts {
            ensure!(output.contains(part), "it doesn't say {part:?}: {output}");
        }
        Ok(calls)
    }

    /// Creates the files that a node on an earlier machine left on the volume.
    fn leave_files_of_another_user(&self) -> Result<()> {
        std::fs::create_dir_all(self.at("/var/lib/duramen/wal"))?;
        for file in PREVIOUS_NODE_FILES {
            std::fs::write(self.at(file), "left")?;
        }
        Ok(())
    }

    fn files_belong_to(&self, owner: &str) -> Result<()> {
        let owned = self.file("state/owned")?;
        for file in ["/var/lib/duramen", "/var/lib/duramen/wal"].iter().chain(&PREVIOUS_NODE_FILES) {
            let line = format!("{} {owner}", self.at(file).display());
            ensure!(owned.lines().any(|found| found == line), "{file} is not {owner}'s:\n{owned}");
        }
        Ok(())
    }

    /// Makes the next matching stub call fail. `call` is a program name, optionally followed by `-` and its first argument.
    fn fail_once(&self, call: &str) -> Result<()> {
        self.set(&format!("fails-once-{call}"), "")
    }

    fn file(&self, path: &str) -> Result<String> {
        std::fs::read_to_string(self.at(path)).with_context(|| path.to_owned())
    }
}

/// Counts the calls that begin with `start`.
pub(crate) fn count(calls: &[String], start: &str) -> usize {
    calls.iter().filter(|call| call.starts_with(start)).count()
}

/// Checks that `calls` contains a call with each prefix in `starts`, in this order.
pub(crate) fn in_order(calls: &[String], starts: &[&str]) -> Result<()> {
    let mut rest = calls.iter();
    for start in starts {
        ensure!(rest.any(|call| call.starts_with(start)), "no {start:?} where it belongs in {calls:#?}");
    }
    Ok(())
}

/// Checks that nothing was formatted, mounted, started or given a new owner, as required on a machine without its volume.
fn ensure_no_changes(calls: &[String]) -> Result<()> {
    for start in ["mkfs", "mount ", "systemctl", "chown"] {
        ensure!(count(calls, start) == 0, "{start}: {calls:#?}");
    }
    Ok(())
}

/// Returns the boot script in a launch template's user data, with the stub's constants in place of the random IDs and MAC address.
pub(crate) fn rendered_boot(resources: &[Value], name: &str) -> Result<String> {
    let mut script = user_data_files(resources, name)?
        .remove("/usr/local/sbin/duramen-boot")
        .context("there is a boot script")?;
    for (kind, attribute, constant) in [
        ("aws_ebs_volume", "id", "vol-0123456789abcdef0"),
        ("aws_network_interface", "id", "eni-0123456789abcdef0"),
        ("aws_network_interface", "mac_address", "02:00:00:00:00:0a"),
    ] {
        for resource in resources.iter().filter(|resource| resource["type"] == kind) {
            let value = resource["values"][attribute].as_str().with_context(|| format!("no {attribute}"))?;
            script =
                script.replace(value, constant).replace(&value.replace('-', ""), &constant.replace('-', ""));
        }
    }
    Ok(script)
}

#[test]
fn vm_formats_a_blank_volume_once_and_keeps_existing_data() -> Result<()> {
    let Some(terraform) = Terraform::find()? else { return Ok(()) };
    let script = rendered_boot(&terraform.apply("single-vm", "acme-duramen")?, "node")?;
    let device = format!("/dev/disk/by-id/{VOLUME}");
    let first = Machine::new(&script, "blank")?;
    let calls = first.boot_ok()?;
    in_order(
        &calls,
        &[
            "aws ec2 attach-volume --volume-id vol-0123456789abcdef0 --instance-id i-0123456789abcdef0 --device /dev/sdf",
            &format!("blkid -p {device}"),
            &format!("mkfs.xfs -L duramen {device}"),
            "mount /var/lib/duramen",
            "aws s3 cp --only-show-errors s3://acme/duramen.tar.gz ",
            "systemd-sysusers",
            "chown -R duramen:duramen /var/lib/duramen",
            "systemctl daemon-reload",
            "systemctl enable --now --no-block duramen-journal.service duramen-cloudwatch.service",
            "systemctl enable duramen.service duramen-verify.timer duramen-verify-all.timer",
            "systemctl start --no-block duramen.service duramen-verify.timer duramen-verify-all.timer",
            // A reboot must not start the node again: an operator may have stopped it to rebuild its data directory.
            "systemctl disable duramen-boot.service",
        ],
    )?;
    ensure!(first.file("state/volume")? == "xfs\n", "there is no file system");
    let table = first.file("etc/fstab")?;
    ensure!(table.lines().count() == 1 && table.starts_with("LABEL=duramen "), "{table}");
    for program in PROGRAMS {
        ensure!(first.file(&format!("usr/bin/{program}"))? == BINARY, "{program} is not installed");
    }
    ensure!(std::fs::read_dir(first.at("tmp"))?.count() == 1, "the package's copy stays");

    // Run the script again, with everything already installed.
    let again = first.boot_ok()?;
    for done in ["mkfs", "mount ", "aws ec2"] {
        ensure!(count(&again, done) == 0, "{done} again: {again:#?}");
    }
    in_order(&again, &["aws s3 cp", "systemctl start --no-block duramen.service"])?;
    ensure!(first.file("etc/fstab")? == table, "the table of file systems grows");

    // A replacement machine. The volume attaches at the third attempt and already has a file system, whose files belong to the previous
    // machine's `duramen` user.
    let next = Machine::new(&script, "xfs")?;
    next.set("attached-after", "3")?;
    next.leave_files_of_another_user()?;
    let calls = next.boot_ok()?;
    next.files_belong_to("duramen:duramen")?;
    ensure!(count(&calls, "aws ec2 attach-volume") == 3 && count(&calls, "mkfs") == 0, "{calls:#?}");
    in_order(&calls, &["blkid", "mount /var/lib/duramen", "systemctl start --no-block duramen.service"])
}

#[test]
fn vm_boot_fails_without_a_usable_volume_or_package() -> Result<()> {
    let Some(terraform) = Terraform::find()? else { return Ok(()) };
    let script = rendered_boot(&terraform.apply("single-vm", "acme-duramen")?, "node")?;
    let without = Machine::new(&script, "blank")?;
    without.set("attached-after", "1000")?;
    let calls = without
        .boot_failing(&["cannot find or attach the data volume vol-0123456789abcdef0", "VolumeInUse"])?;
    // With the sleeps between attempts, this takes ten minutes.
    ensure!(count(&calls, "aws ec2 attach-volume") == 120, "{calls:#?}");
    ensure_no_changes(&calls)?;

    for (volume, code) in [("several", "8"), ("unreadable", "4")] {
        let strange = Machine::new(&script, volume)?;
        let calls = strange.boot_failing(&[
            "cannot identify the contents",
            &format!("blkid exited with {code}"),
            VOLUME,
        ])?;
        ensure_no_changes(&calls)?;
        ensure!(strange.file("state/volume")? == volume, "the volume is altered");
    }

    let altered = Machine::new(&script, "xfs")?;
    altered.package("", "altered")?;
    let calls = altered.boot_failing(&["FAILED"])?;
    ensure!(count(&calls, "systemctl") == 0, "{calls:#?}");
    ensure!(!altered.at("usr/bin/duramen").exists(), "it is installed all the same");
    Ok(())
}

#[test]
fn vm_installs_the_release_tarball() -> Result<()> {
    let Some(terraform) = Terraform::find()? else { return Ok(()) };
    let script = rendered_boot(&terraform.apply("single-vm", "acme-duramen")?, "node")?;
    let mut machine = Machine::new(&script, "xfs")?;
    machine.checksum = machine.package("duramen-1.2.3-aarch64-linux/bin/", BINARY)?;
    machine.boot_ok()?;
    for program in PROGRAMS {
        ensure!(machine.file(&format!("usr/bin/{program}"))? == BINARY, "{program} is not installed");
    }
    Ok(())
}

#[test]
fn vm_boot_rejects_missing_or_foreign_binaries() -> Result<()> {
    let Some(terraform) = Terraform::find()? else { return Ok(()) };
    let script = rendered_boot(&terraform.apply("single-vm", "acme-duramen")?, "node")?;
    // The kernel rejects this header with the same error as a binary for another CPU.
    let foreign = "\x7fELF\0\0\0\0";
    for (prefix, content, hint) in [("", foreign, "arm64"), ("target/release/", BINARY, "deploy/package")] {
        let mut machine = Machine::new(&script, "xfs")?;
        machine.checksum = machine.package(prefix, content)?;
        let calls = machine.boot_failing(&[hint])?;
        ensure!(count(&calls, "systemctl") == 0, "{calls:#?}");
    }
    Ok(())
}

#[test]
fn vm_with_an_instance_store_uses_the_whole_device() -> Result<()> {
    let Some(terraform) = Terraform::find()? else { return Ok(()) };
    let file = terraform.example("single-vm").join("main.tf");
    let text = std::fs::read_to_string(&file)?;
    std::fs::write(
        &file,
        text.replace(
            "  package        = var.package\n",
            "  package        = var.package\n  storage        = \"nvme\"\n",
        ),
    )?;
    let script = rendered_boot(&terraform.apply("single-vm", "acme-duramen")?, "node")?;
    let store = "nvme-Amazon_EC2_NVMe_Instance_Storage_AWS1";
    let machine = Machine::new(&script, "blank")?;
    let without = machine.boot_failing(&["cannot find or attach the data volume"])?;
    ensure_no_changes(&without)?;
    for name in [store, &format!("{store}-ns-1"), &format!("{store}-part1")] {
        symlink(machine.at("state/volume"), machine.at("dev/disk/by-id").join(name))?;
    }
    let calls = machine.boot_ok()?;
    in_order(&calls, &["mkfs", "mount /var/lib/duramen"])?;
    let made = format!("mkfs.xfs -L duramen /dev/disk/by-id/{store}");
    ensure!(calls.contains(&made), "it uses a part of the device, or one of its other names: {calls:#?}");
    ensure!(count(&calls, "aws ec2") == 0 && count(&calls, "curl") == 0, "{calls:#?}");
    Ok(())
}

#[test]
fn failed_boot_can_be_retried_idempotently() -> Result<()> {
    let Some(terraform) = Terraform::find()? else { return Ok(()) };
    for (example, name, last) in [
        ("single-vm", "node", "systemctl disable duramen-boot.service"),
        ("ecs", "machine", "systemctl start --no-block ecs.service"),
    ] {
        let script = rendered_boot(&terraform.apply(example, "acme-duramen")?, name)?;
        let machine = Machine::new(&script, "blank")?;
        let mut made = 0;
        let failing = ["curl--sf", "blkid--p", "mountpoint--q", "aws-s3", "chown--R"];
        for call in failing.iter().filter(|call| script.contains("aws s3") || **call != "aws-s3") {
            machine.fail_once(call)?;
            if *call == "mountpoint--q" {
                // `mountpoint` is only a query, so fail the `mount` that follows it instead.
                std::fs::remove_file(machine.at("state").join("fails-once-mountpoint--q"))?;
                machine.fail_once("mount")?;
            }
            let (succeeded, output, calls) = machine.boot()?;
            ensure!(!succeeded, "{example}: {call} fails and nobody notices: {output}\n{calls:#?}");
            made += count(&calls, "mkfs");
            ensure!(count(&calls, "systemctl start") == 0, "{example}: after {call}: {calls:#?}");
        }
        let calls = machine.boot_ok()?;
        ensure!(made + count(&calls, "mkfs") == 1, "{example}: {made} file systems, then {calls:#?}");
        ensure!(calls.last().is_some_and(|call| call == last), "{example}: {calls:#?}");
        ensure!(
            machine.file("etc/fstab")?.lines().count() == 1,
            "{example}: the table of file systems grows"
        );
        let left: Vec<_> = std::fs::read_dir(machine.at("tmp"))?.collect::<Result<Vec<_>, _>>()?;
        ensure!(left.len() == 1, "{example}: copies of the package stay: {left:?}");
    }
    Ok(())
}

#[test]
fn ecs_agent_starts_only_after_the_volume_is_mounted() -> Result<()> {
    let Some(terraform) = Terraform::find()? else { return Ok(()) };
    let script = rendered_boot(&terraform.apply("ecs", "acme-duramen")?, "machine")?;
    let device = format!("/dev/disk/by-id/{VOLUME}");
    let first = Machine::new(&script, "blank")?;
    // The ECS machine image doesn't include the AWS CLI.
    std::fs::remove_file(first.at("bin/aws"))?;
    let calls = first.boot_ok()?;
    in_order(
        &calls,
        &[
            "dnf -q -y install awscli-2",
            "aws ec2 attach-volume --volume-id vol-0123456789abcdef0 --instance-id i-0123456789abcdef0 ",
            &format!("mkfs.xfs -L duramen {device}"),
            "mount /var/lib/duramen",
            "chown -R 65532:65532 /var/lib/duramen",
            "systemctl start --no-block ecs.service",
        ],
    )?;
    ensure!(first.at("run/duramen-volume").exists(), "the agent waits for ever");
    // On each later boot everything is in place, and the script signals that to the ECS agent again.
    std::fs::remove_file(first.at("run/duramen-volume"))?;
    let again = first.boot_ok()?;
    for done in ["mkfs", "mount ", "aws ec2", "dnf"] {
        ensure!(count(&again, done) == 0, "{done} again: {again:#?}");
    }
    ensure!(first.at("run/duramen-volume").exists(), "the agent waits for ever");

    let next = Machine::new(&script, "xfs")?;
    next.set("attached-after", "3")?;
    next.leave_files_of_another_user()?;
    let calls = next.boot_ok()?;
    next.files_belong_to("65532:65532")?;
    ensure!(count(&calls, "mkfs") == 0 && count(&calls, "dnf") == 0, "{calls:#?}");
    in_order(&calls, &["mount /var/lib/duramen"])?;

    for (volume, after, says) in [
        ("blank", "1000", "cannot find or attach the data volume vol-0123456789abcdef0"),
        ("several", "1", "cannot identify the contents"),
    ] {
        let without = Machine::new(&script, volume)?;
        without.set("attached-after", after)?;
        ensure_no_changes(&without.boot_failing(&[says])?)?;
        ensure!(!without.at("run/duramen-volume").exists(), "the agent starts without the volume");
    }
    Ok(())
}

/// The boot scripts rely on these exit codes of the real `blkid`.
#[test]
fn blkid_exit_code_distinguishes_blank_devices() -> Result<()> {
    let (Some(blkid), Some(mkfs)) = (tool("blkid")?, tool("mkfs.ext4")?) else { return Ok(()) };
    let directory = tempfile::tempdir()?;
    let code = |file: &Path| {
        Ok::<_, anyhow::Error>(Command::new(&blkid).arg("-p").arg(file).output()?.status.code())
    };
    let device = directory.path().join("device");
    std::fs::File::create(&device)?.set_len(16 << 20)?;
    ensure!(code(&device)? == Some(2), "{:?}", code(&device)?);
    // A partition table, recognised by the last two bytes of the boot record.
    let table = directory.path().join("table");
    let mut record = vec![0; 1 << 20];
    record[446..462].copy_from_slice(&[0, 0, 2, 0, 0x83, 0, 2, 0, 1, 0, 0, 0, 0xff, 7, 0, 0]);
    record[510..512].copy_from_slice(&[0x55, 0xaa]);
    std::fs::write(&table, record)?;
    ensure!(code(&table)? == Some(0), "{:?}", code(&table)?);
    run(Command::new(mkfs).args(["-q", "-F"]).arg(&device))?;
    ensure!(code(&device)? == Some(0), "{:?}", code(&device)?);
    Ok(())
}
