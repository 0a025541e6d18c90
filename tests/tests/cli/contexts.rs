//! Contexts: the saved connection settings of `duramenctl`.

use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, ensure};
use duramen_tests::{Authority, NodeSettings, Tool, programs, run};
use duramen_types::access::Secret;
use serde_json::{Value, json};
use tempfile::TempDir;

/// A user with their own configuration directory, and no connection settings in the environment.
struct User(TempDir);

impl User {
    fn new() -> Result<Self> {
        Ok(Self(tempfile::tempdir()?))
    }

    fn file(&self) -> PathBuf {
        self.0.path().join("duramen/contexts.toml")
    }

    fn ctl(&self, line: &str) -> Result<Tool> {
        let directory = self.0.path().display().to_string();
        Ok(Tool::at(&programs()?.duramenctl).variable("XDG_CONFIG_HOME", &directory).line(line))
    }

    fn json(&self, line: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.ctl(line)?.args(["--json"]).succeed()?)?)
    }
}

#[test]
fn context_supplies_both_ports_token_ca_and_tenant() -> Result<()> {
    if !duramen_tests::has_tools(&["openssl"]) {
        return Ok(());
    }
    let user = User::new()?;
    let directory = tempfile::tempdir()?;
    let authority = Authority::new()?;
    let pair = authority.for_loopback()?;
    let node = NodeSettings::in_directory(directory.path())
        .set("cluster.shards", "1")
        .set("access.tokens", "require")
        .set("listen.certificate", &pair.certificate)
        .set("listen.key", &pair.key)
        .start()?;
    let [endpoint, admin] = [node.client_url(), node.admin_url()].map(|url| url.replace("http:", "https:"));
    let ca = authority.file().display().to_string();

    // The token file is given relative to a directory in which no later command runs.
    let add =
        format!("context add prod -e {endpoint} --admin {admin} --token-file admin.token --ca {ca} -t acme");
    let mut command = Command::new(&programs()?.duramenctl);
    run(command.current_dir(node.data()).env("XDG_CONFIG_HOME", user.0.path()).args(add.split(' ')))?;
    let token_file = node.data().canonicalize()?.join("admin.token");
    let expected = json!({
        "name": "prod", "current": false, "endpoint": endpoint, "admin": admin, "token_file": token_file, "ca": ca, "tenant": "acme",
        "cert": null, "cert_key": null,
    });
    ensure!(user.json("context show prod")? == expected && user.json("context list")? == expected);
    ensure!(user.file().metadata()?.permissions().mode() & 0o777 == 0o600);
    ensure!(!std::fs::read_to_string(user.file())?.contains(&node.first_token()));

    user.ctl("tenant create acme --context prod")?.succeed()?;
    user.ctl("append orders")?.variable("DURAMEN_CONTEXT", "prod").input("a\n").succeed()?;
    ensure!(user.json("context use prod")?["current"] == "prod");
    ensure!(user.json("stream describe orders")?["tenant"] == "acme");
    ensure!(user.ctl("stream list -t default --json")?.succeed()?.is_empty());
    ensure!(user.json("token whoami")?["name"] == "admin-1");

    // A token in the environment takes precedence over the context's.
    let unknown = Secret::from_random([7; 32]);
    user.ctl("status --json")?
        .variable("DURAMEN_TOKEN", unknown.expose())
        .fail(1, &[r#""code":"unauthenticated""#])?;

    // For a context whose hosts are elsewhere, this node is another host. It gets the credentials only if that context is named.
    let elsewhere = format!(
        "context add other -e https://127.0.0.1:1 --admin https://127.0.0.1:2 --ca {ca} --token-file {}",
        token_file.display()
    );
    user.ctl(&elsewhere)?.succeed()?;
    user.ctl("context use other")?.succeed()?;
    for (line, flag, variable, url) in [
        ("status", "--admin", "DURAMEN_ADMIN", &admin),
        ("stream list", "--endpoint", "DURAMEN_ENDPOINT", &endpoint),
    ] {
        for tool in [user.ctl(line)?.args([flag, url]), user.ctl(line)?.variable(variable, url)] {
            tool.clone().args(["--ca", &ca, "--json"]).fail(1, &[r#""code":"unauthenticated""#])?;
            let with_token = tool.clone().variable("DURAMEN_TOKEN", &node.first_token());
            ensure!(with_token.run()?.code != 0, "{line} trusted the context's CA");
        }
        user.ctl(line)?.args([flag, url]).line("--context other").succeed()?;
        // The flag `--context` takes precedence over the variable.
        user.ctl(line)?.variable(variable, "https://127.0.0.1:1").line("--context prod").succeed()?;
    }

    // A corrupt file stops only the commands that depend on it.
    std::fs::File::create(user.file())?.write_all(b"current = [")?;
    let file = user.file().display().to_string();
    let direct = format!("status --admin {admin} --ca {ca} --token-file {}", token_file.display());
    let ran = user.ctl(&direct)?.run()?;
    ensure!(ran.code == 0 && ran.stderr.contains(&file), "{ran:?}");
    for line in ["version", "completions bash", "--help"] {
        let ran = user.ctl(line)?.run()?;
        ensure!(ran.code == 0 && ran.stderr.is_empty(), "{line}: {ran:?}");
    }
    for line in ["context list", &elsewhere, &format!("{direct} --context prod")] {
        user.ctl(line)?.fail(2, &[&file, "line 1"])?;
    }
    ensure!(std::fs::read(user.file())? == b"current = [", "the corrupt file was overwritten");
    Ok(())
}

#[test]
fn contexts_are_added_replaced_selected_and_removed() -> Result<()> {
    let user = User::new()?;
    ensure!(user.ctl("context ls --json")?.succeed()?.is_empty() && !user.file().exists());
    user.ctl("context show")?.fail(2, &[])?;
    for (name, port) in [("dev", 1), ("prod", 2), ("dev", 3)] {
        user.ctl(&format!("context add {name} --endpoint localhost:{port} --admin localhost:9"))?
            .succeed()?;
    }
    user.ctl("context use dev")?.succeed()?;
    let shown = user.json("context show")?;
    ensure!(
        shown["endpoint"] == "http://localhost:3" && shown["current"] == true && shown["ca"].is_null(),
        "{shown}"
    );
    ensure!(user.json("context show --context prod")?["name"] == "prod");
    let listed = user.ctl("context list")?.succeed()?;
    let marked: Vec<_> = listed.lines().filter(|line| line.contains('*')).collect();
    ensure!(listed.lines().count() == 3 && marked.len() == 1 && marked[0].contains("dev"), "{listed}");

    let before = std::fs::read(user.file())?;
    for line in ["context use test", "context show test", "context rm test"] {
        user.ctl(line)?.fail(2, &["test", "dev, prod"])?;
    }
    user.ctl("status --admin localhost:1 --context test")?.fail(2, &["test", "dev, prod"])?;
    let token = Secret::from_random([7; 32]);
    let token = token.expose();
    let absent = user.0.path().join("absent");
    for arguments in [
        format!("new -e localhost:1 --admin localhost:2 --token-file {token}"),
        format!("new -e https://user:{token}@localhost:1 --admin localhost:2"),
        format!("{token} -e localhost:1 --admin localhost:2"),
        format!("new -e localhost:1 --admin localhost:2 --ca {}", absent.display()),
        "new -e localhost:1 --admin localhost:2,localhost:3".to_owned(),
        "new -e localhost:1".to_owned(),
    ] {
        let stderr = user.ctl(&format!("context add {arguments}"))?.fail(2, &[])?;
        ensure!(!stderr.contains(token), "{stderr}");
    }
    ensure!(std::fs::read(user.file())? == before, "a rejected command changed the file");

    ensure!(
        user.json("context use --none")?["current"].is_null()
            && user.json("context show dev")?["current"] == false
    );
    user.ctl("context use prod")?.succeed()?;
    ensure!(user.json("context remove prod")?["removed"] == true);
    let remaining = user.json("context list")?;
    ensure!(remaining["name"] == "dev" && remaining["current"] == false, "{remaining}");
    Ok(())
}
