//! AWS KMS, as moto implements it. moto checks signatures and IAM policies here, but ignores the state of a key. The default tier uses a mock.

use std::collections::BTreeMap;
use std::process::Command;

use duramen_tests::{Process, Signal, tool, workspace};

use super::*;
use crate::archive::credentials::service::MockService;

struct Kms {
    process: Process,
    keys: [String; 2],
    /// The variables of a user who may encrypt and decrypt, and of one who may only encrypt.
    variables: BTreeMap<String, String>,
    encrypt_only: BTreeMap<String, String>,
}

impl Kms {
    fn start() -> Result<Option<Self>> {
        let Some(moto) = tool("moto_server")? else { return Ok(None) };
        let mut command = Command::new(moto.with_file_name("python3"));
        command.env_clear().arg(workspace().join("tests/encryption/kms_server.py"));
        let mut process = Process::start("moto", &mut command)?;
        let (keys, variables, encrypt_only) =
            process.wait_for_line(Deadline::after_secs(120), |line| serde_json::from_str(line).ok())?;
        Ok(Some(Self { process, keys, variables, encrypt_only }))
    }

    fn tool(&self, tool: Tool) -> Tool {
        self.variables.iter().fold(tool, |tool, (name, value)| tool.variable(name, value))
    }

    fn node(&self, node: NodeSettings) -> NodeSettings {
        self.variables.iter().fold(node, |node, (name, value)| node.variable(name, value))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn archive_opens_only_while_the_kms_decrypts_its_key() -> Result<()> {
    let plaintext = parking_lot::Mutex::new(Value::Null);
    let kms = MockService::start(move |request| {
        let mut body: Value = serde_json::from_str(&request.body).unwrap_or_default();
        let response = if request.header("x-amz-target") == "TrentService.Encrypt" {
            *plaintext.lock() = body["Plaintext"].take();
            serde_json::json!({ "CiphertextBlob": "d3JhcHBlZA==" })
        } else {
            serde_json::json!({ "Plaintext": (body["CiphertextBlob"] == "d3JhcHBlZA==").then(|| plaintext.lock().clone()) })
        };
        (200, response.to_string())
    })
    .await?;
    let site = Site::new()?;
    let url = site.url("archive", "aws-kms:arn:aws:kms:us-east-1:1:key/1");
    let endpoint = kms.url();
    let variables = [
        ("AWS_EC2_METADATA_DISABLED", "true"),
        ("AWS_ENDPOINT_URL_KMS", endpoint.as_str()),
        ("AWS_ACCESS_KEY_ID", "key"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
    ];
    let node =
        variables.iter().fold(site.node("data", &url), |node, (name, value)| node.variable(name, value));
    let restore =
        variables.iter().fold(Tool::restore(&url)?, |tool, (name, value)| tool.variable(name, value));
    archive_one(node, "first")?;
    ensure!(exported(restore.clone())? == ["first"]);

    kms.set_handler(|_| (400, r#"{"__type":"AccessDeniedException"}"#.to_owned()));
    fails_with(restore.line("verify --full"), 1, "key_denied")
}

#[test]
fn kms_keys_rotate_and_each_failure_has_its_own_error() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let (site, Some(mut kms)) = (Site::new()?, Kms::start()?) else { return Ok(()) };
    let [old, new] = kms.keys.each_ref().map(|key| site.url("archive", key));
    let restricted = kms
        .encrypt_only
        .iter()
        .fold(site.node("data", &old), |node, (name, value)| node.variable(name, value));
    ensure!(
        restricted.start_expecting_failure()?.1.contains("key_denied")
            && !site.path("archive/archive.json").exists()
    );
    archive_one(kms.node(site.node("data", &old)), "first")?;
    let archiver = kms.tool(Tool::archiver(&old)?);
    let verify = kms.tool(Tool::restore(&new)?.line("verify --full"));
    fails_with(verify.clone(), 1, "key_wrong")?;
    archiver.clone().args(["key", "add", &kms.keys[1]]).succeed()?;
    fails_with(verify.clone().variable("AWS_SECRET_ACCESS_KEY", "wrong"), 1, "key_denied")?;
    verify.succeed()?;
    let recovery = site.url("archive", &site.export(archiver.clone())?);

    // A running node has the archive key, so a KMS that hangs only raises the alert.
    let mut node = kms.node(site.node("data", &new)).start()?;
    wait_for_check(&node, "archive_key", "ok", "")?;
    kms.process.signal(Signal::Stop)?;
    wait_for_check(&node, "archive_key", "degraded", "kms_unavailable")?;
    wait_for_metric(&node, "duramen_archive_key_failing 1")?;
    append(&node, "archived", "second")?;

    node.kill_9()?;
    node.start_again()?;
    append(&node, "local", "third")?;
    wait_for_check(&node, "archive", "degraded", "kms_unavailable")?;
    kms.process.signal(Signal::Continue)?;
    wait_for_check(&node, "archive", "ok", "reachable")?;
    wait_for_metric(&node, "duramen_archive_key_failing 0")?;
    node.terminate()?;

    kms.process.kill_9()?;
    fails_with(verify, 6, "kms_unavailable")?;
    archiver.line("expire --window 1d").fail(6, &["kms_unavailable"])?;
    ensure!(exported(Tool::restore(&recovery)?)? == ["first", "second", "third"]);
    Ok(())
}
