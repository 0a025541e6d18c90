//! Checks the values that the panels show, with the scripts in `tests/grafana`.

use std::path::Path;
use std::process::Command;

use anyhow::Result;
use duramen_tests::{Bucket, programs, python, run, tool, workspace};

fn script(python: &Path, name: &str) -> Command {
    let mut command = Command::new(python);
    command.arg("-B").arg(workspace().join("tests/grafana").join(name));
    command
}

#[test]
fn panels_match_a_known_load_before_and_after_a_kill() -> Result<()> {
    let (Some(python), Some(prometheus)) = (python()?, tool("prometheus")?) else { return Ok(()) };
    let programs = programs()?;
    let bucket = Bucket::create()?;
    let mut check = script(&python, "check_values.py");
    check.arg("--grafana").arg(workspace().join("grafana")).arg("--prometheus").arg(prometheus);
    check.arg("--duramen").arg(&programs.duramen).arg("--restore").arg(&programs.duramen_restore);
    check.arg("--archives").args(["single", "three"].map(|prefix| bucket.archive_url(prefix)));
    // The machine's own Duramen and AWS settings must not reach the nodes.
    check.env_clear().envs(bucket.environment()).env("TMPDIR", std::env::temp_dir());
    print!("{}", run(&mut check)?);
    Ok(())
}

#[test]
fn panels_handle_faults_stale_replicas_and_old_nodes() -> Result<()> {
    let (Some(python), Some(promtool)) = (python()?, tool("promtool")?) else { return Ok(()) };
    run(script(&python, "check_scenarios.py").arg(promtool).arg(workspace().join("grafana"))).map(drop)
}

#[test]
fn kafka_panels_follow_groups_across_a_coordinator_kill() -> Result<()> {
    let (Some(python), Some(prometheus), Some(_)) = (python()?, tool("prometheus")?, tool("kcat")?) else {
        return Ok(());
    };
    let mut check = script(&python, "check_kafka.py");
    check.arg(&programs()?.duramen).arg(prometheus).arg(workspace().join("grafana"));
    check.env_clear().env("PATH", std::env::var("PATH")?).env("TMPDIR", std::env::temp_dir());
    run(&mut check).map(drop)
}
