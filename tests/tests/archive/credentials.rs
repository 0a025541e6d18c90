//! Archive credentials from every provider that `aws-config` supports. The real binary queries a mock of each AWS service, and signs real
//! S3 requests with the credentials that it gets.

#![expect(clippy::disallowed_methods, reason = "a test's own files")]

mod error_messages;
pub mod service;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use duramen_tests::{Bucket, Deadline, NodeSettings, ServerKind, Tool};

use self::service::{MockResponse, MockService, RecordedRequest, json, xml};

const HOUR: Duration = Duration::from_secs(3600);
const ROLE: &str = "arn:aws:iam::123456789012:role/archive";

/// Returns `duramen-restore` for an archive in `bucket`, with no credentials except those that the test adds.
fn restore(bucket: &Bucket, home: &Path) -> Result<Tool> {
    Ok(Tool::restore(&bucket.archive_url("duramen"))?
        .variable("HOME", &home.display().to_string())
        .variable("AWS_EC2_METADATA_DISABLED", "true"))
}

fn not_found(asked: &RecordedRequest) -> MockResponse {
    (404, format!("{} is not here", asked.target))
}

/// Returns a handler that mocks the instance metadata service of a machine with one role.
fn metadata(credentials: String) -> impl Fn(&RecordedRequest) -> MockResponse + Send + Sync + 'static {
    move |asked: &RecordedRequest| match (asked.method.as_str(), asked.target.as_str()) {
        ("PUT", "/latest/api/token") => (200, "token-of-this-instance".to_owned()),
        ("GET", "/latest/meta-data/iam/security-credentials/") => (200, "archive-role".to_owned()),
        ("GET", "/latest/meta-data/iam/security-credentials/archive-role") => (200, credentials.clone()),
        _ => not_found(asked),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn container_credentials_come_from_the_configured_uri() -> Result<()> {
    let bucket = Bucket::create()?;
    let home = tempfile::tempdir()?;
    let answer = json(&bucket.session()?, HOUR)?;
    let service = MockService::start(move |asked| match asked.target.as_str() {
        "/v2/credentials/of-a-task" => (200, answer.clone()),
        _ => not_found(asked),
    })
    .await?;
    let address = format!("{}/v2/credentials/of-a-task", service.url());
    let tool = restore(&bucket, home.path())?.variable("AWS_CONTAINER_CREDENTIALS_FULL_URI", &address);
    // ECS writes the token into the environment, EKS into a file.
    tool.clone().variable("AWS_CONTAINER_AUTHORIZATION_TOKEN", "from-ecs").args(["check"]).succeed()?;
    let asked = service.asked();
    ensure!(asked.len() == 1 && asked[0].header("authorization") == "from-ecs", "{asked:#?}");

    let token = home.path().join("token");
    std::fs::write(&token, "from-eks")?;
    let tool = tool.variable("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", &token.display().to_string());
    tool.args(["check"]).succeed()?;
    let asked = service.asked();
    ensure!(asked.len() == 1 && asked[0].header("authorization") == "from-eks", "{asked:#?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn instance_role_credentials_come_from_metadata() -> Result<()> {
    let bucket = Bucket::create()?;
    let home = tempfile::tempdir()?;
    let service = MockService::start(metadata(json(&bucket.session()?, HOUR)?)).await?;
    let tool = restore(&bucket, home.path())?
        .variable("AWS_EC2_METADATA_DISABLED", "false")
        .variable("AWS_EC2_METADATA_SERVICE_ENDPOINT", &service.url());
    tool.args(["check"]).succeed()?;
    // Expect the IMDSv2 session token, the role's name and the role's credentials, each fetched once for all six S3 requests of `check`.
    let asked = service.asked();
    let [token, name, role] = &asked[..] else { anyhow::bail!("{asked:#?}") };
    ensure!(token.method == "PUT" && token.header("x-aws-ec2-metadata-token-ttl-seconds") == "21600");
    for request in [name, role] {
        ensure!(request.header("x-aws-ec2-metadata-token") == "token-of-this-instance", "{request:#?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn web_identity_is_exchanged_for_role_credentials() -> Result<()> {
    let bucket = Bucket::create()?;
    let home = tempfile::tempdir()?;
    let answer = xml("AssumeRoleWithWebIdentity", &bucket.session()?, HOUR)?;
    let service = MockService::start(move |_| (200, answer.clone())).await?;
    let token = home.path().join("token");
    std::fs::write(&token, "identity-of-a-pod")?;
    let tool = restore(&bucket, home.path())?
        .variable("AWS_WEB_IDENTITY_TOKEN_FILE", &token.display().to_string())
        .variable("AWS_ROLE_ARN", ROLE)
        .variable("AWS_ROLE_SESSION_NAME", "duramen")
        .variable("AWS_ENDPOINT_URL_STS", &service.url());
    tool.args(["check"]).succeed()?;
    let asked = service.asked();
    let [exchange] = &asked[..] else { anyhow::bail!("{asked:#?}") };
    for part in [
        "Action=AssumeRoleWithWebIdentity",
        "WebIdentityToken=identity-of-a-pod",
        "RoleArn=arn%3Aaws%3Aiam%3A%3A123456789012%3Arole%2Farchive",
        "RoleSessionName=duramen",
    ] {
        ensure!(exchange.body.split('&').any(|found| found == part), "{part} is not in {}", exchange.body);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn sso_login_provides_profile_credentials() -> Result<()> {
    let bucket = Bucket::create()?;
    let home = tempfile::tempdir()?;
    let session = bucket.session()?;
    let service = MockService::start(move |asked| match asked.target.as_str() {
        "/federation/credentials?role_name=archive&account_id=123456789012" => {
            // The expiration is in milliseconds since 1970, and far in the future because this test does not cover expiry.
            let credentials = serde_json::json!({ "roleCredentials": {
                "accessKeyId": session.access_key, "secretAccessKey": session.secret_key,
                "sessionToken": session.token, "expiration": 4_000_000_000_000_u64,
            }});
            (200, credentials.to_string())
        }
        _ => not_found(asked),
    })
    .await?;
    let cache = home.path().join(".aws/sso/cache");
    std::fs::create_dir_all(&cache)?;
    std::fs::write(
        home.path().join(".aws/config"),
        "[profile archive]\nsso_session = archive-session\nsso_account_id = 123456789012\nsso_role_name = archive\n\
         [sso-session archive-session]\nsso_region = us-east-1\nsso_start_url = https://example.com/start\n",
    )?;
    // `aws sso login` names this file after the SHA-1 of the session name.
    std::fs::write(
        cache.join("29e56aec553b0b69b6fdfa66704e708e536aa323.json"),
        r#"{ "accessToken": "of-a-login", "expiresAt": "2096-01-01T00:00:00Z", "region": "us-east-1",
             "startUrl": "https://example.com/start" }"#,
    )?;
    let tool = restore(&bucket, home.path())?
        .variable("AWS_PROFILE", "archive")
        .variable("AWS_ENDPOINT_URL_SSO", &service.url());
    tool.args(["check"]).succeed()?;
    let asked = service.asked();
    ensure!(asked.len() == 1 && asked[0].header("x-amz-sso_bearer_token") == "of-a-login", "{asked:#?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn profile_supports_keys_credential_process_and_roles() -> Result<()> {
    let bucket = Bucket::create()?;
    let home = tempfile::tempdir()?;
    let environment = bucket.environment();
    let value = |name: &str| {
        environment.iter().find(|(given, _)| given == name).map_or("", |(_, value)| value.as_str())
    };
    let key = value("AWS_ACCESS_KEY_ID");
    let secret = value("AWS_SECRET_ACCESS_KEY");
    let session = bucket.session()?;
    let printed = serde_json::json!({
        "Version": 1, "AccessKeyId": session.access_key, "SecretAccessKey": session.secret_key,
        "SessionToken": session.token,
    });
    std::fs::write(home.path().join("printed.json"), printed.to_string())?;
    let aws = home.path().join(".aws");
    std::fs::create_dir(&aws)?;
    std::fs::write(
        aws.join("credentials"),
        format!("[keys]\naws_access_key_id = {key}\naws_secret_access_key = {secret}\n"),
    )?;
    std::fs::write(
        aws.join("config"),
        format!(
            "[profile program]\ncredential_process = cat {}/printed.json\n\
             [profile role]\nsource_profile = keys\nrole_arn = {ROLE}\nrole_session_name = duramen\n",
            home.path().display()
        ),
    )?;
    let answer = xml("AssumeRole", &session, HOUR)?;
    let service = MockService::start(move |_| (200, answer.clone())).await?;
    for profile in ["keys", "program", "role"] {
        let tool = restore(&bucket, home.path())?.variable("AWS_PROFILE", profile);
        tool.variable("AWS_ENDPOINT_URL_STS", &service.url()).args(["check"]).succeed()?;
    }
    let asked = service.asked();
    let [role] = &asked[..] else { anyhow::bail!("{asked:#?}") };
    ensure!(role.body.contains("Action=AssumeRole&") && role.body.contains("role%2Farchive"), "{role:#?}");
    ensure!(role.header("authorization").contains(&format!("Credential={key}/")), "{role:#?}");
    Ok(())
}

/// The usual setup for users who run their own object store and use AWS for everything else.
#[test]
fn s3_endpoint_overrides_the_global_endpoint() -> Result<()> {
    let bucket = Bucket::create()?;
    let home = tempfile::tempdir()?;
    let closed_port = format!("http://{}", std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?);
    let here = bucket.server().endpoint();
    let tool = Tool::restore(&format!("s3://{}/duramen", bucket.name()))?
        .bucket(&bucket)
        .variable("HOME", &home.path().display().to_string())
        .args(["check", "--attempts", "1"]);
    tool.clone().variable("AWS_ENDPOINT_URL", here).succeed()?;
    let elsewhere = tool.clone().variable("AWS_ENDPOINT_URL", &closed_port);
    ensure!(elsewhere.run()?.code == 6, "{:?}", elsewhere.run()?);
    elsewhere.variable("AWS_ENDPOINT_URL_S3", here).succeed()?;

    std::fs::create_dir(home.path().join(".aws"))?;
    let profile = format!(
        "[profile own]\nservices = own\nendpoint_url = {closed_port}\n[services own]\ns3 =\n  endpoint_url = {here}\n"
    );
    std::fs::write(home.path().join(".aws/config"), profile)?;
    tool.variable("AWS_PROFILE", "own").succeed()?;
    Ok(())
}

/// Some stores reject path-style requests. The mock acts as a proxy, which shows the requests for a host that does not exist.
#[tokio::test(flavor = "multi_thread")]
async fn virtual_hosted_style_puts_the_bucket_in_the_host_name() -> Result<()> {
    let service = MockService::start(not_found).await?;
    let url =
        "s3://acme-log/prod?endpoint=http://store.test:81&path_style=false&allow_http=true&anonymous=true";
    let tool = Tool::restore(url)?
        .variable("AWS_REGION", "us-east-1")
        .variable("AWS_EC2_METADATA_DISABLED", "true")
        .variable("HTTP_PROXY", &service.url())
        .variable("NO_PROXY", "");
    tool.line("check").fail(1, &[])?;
    let asked = service.asked();
    let first = asked.first().context("nothing was asked")?;
    ensure!(first.header("host") == "acme-log.store.test:81", "{first:?}");
    ensure!(first.target.starts_with("http://acme-log.store.test:81/prod/"), "{first:?}");
    Ok(())
}

/// Rotating keys requires no restart.
#[test]
fn rejected_keys_are_reloaded_from_their_provider() -> Result<()> {
    if duramen_tests::s3_server()?.kind() == duramen_tests::ServerKind::InProcess {
        duramen_tests::skip("the in-process S3 server has other error codes than S3");
        return Ok(());
    }
    let bucket = Bucket::create()?;
    let home = tempfile::tempdir()?;
    let environment = bucket.environment();
    let value = |name: &str| {
        environment.iter().find(|(given, _)| given == name).map_or("", |(_, value)| value.as_str())
    };
    let printed = |key: &str, secret: &str| {
        serde_json::json!({ "Version": 1, "AccessKeyId": key, "SecretAccessKey": secret }).to_string()
    };
    let new = printed(value("AWS_ACCESS_KEY_ID"), value("AWS_SECRET_ACCESS_KEY"));
    std::fs::write(home.path().join("keys"), printed("OLD", "old"))?;
    std::fs::write(home.path().join("new"), new)?;
    // Simulates a key rotation right after the old keys were read.
    std::fs::write(home.path().join("print"), "cat keys; cp new keys\n")?;
    std::fs::create_dir(home.path().join(".aws"))?;
    let process = format!("sh -c 'cd {} && . ./print'", home.path().display());
    std::fs::write(home.path().join(".aws/config"), format!("[default]\ncredential_process = {process}\n"))?;
    restore(&bucket, home.path())?.line("check").succeed()?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn credentials_are_refreshed_shortly_before_expiry() -> Result<()> {
    let bucket = Bucket::create()?;
    let home = tempfile::tempdir()?;
    let first = bucket.session()?;
    let second = bucket.session()?;
    ensure!(first != second || bucket.server().kind() == ServerKind::InProcess, "two sessions are one");
    let soon = json(&first, Duration::from_secs(240))?;
    let service = MockService::start(move |_| (200, soon.clone())).await?;
    let tool = restore(&bucket, home.path())?.variable("AWS_CONTAINER_CREDENTIALS_FULL_URI", &service.url());
    let tool = tool.args(["check"]);
    tool.succeed()?;
    let asked = service.asked().len();
    ensure!(asked > 1, "they end within five minutes, and were asked for {asked} times");

    // The first credentials expire soon and the second are long-lived, so there are no more requests after the second.
    let answers = [json(&first, Duration::from_secs(240))?, json(&second, HOUR)?];
    let count = std::sync::atomic::AtomicUsize::new(0);
    service.set_handler(move |_| {
        let turn = count.fetch_add(1, std::sync::atomic::Ordering::SeqCst);
        (200, answers[turn.min(1)].clone())
    });
    tool.succeed()?;
    let asked = service.asked().len();
    ensure!(asked == 2, "asked for {asked} times");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn valid_credentials_are_kept_when_a_refresh_fails() -> Result<()> {
    let bucket = Bucket::create()?;
    let home = tempfile::tempdir()?;
    let soon = json(&bucket.session()?, Duration::from_secs(240))?;
    let is_first = std::sync::atomic::AtomicBool::new(true);
    let service = MockService::start(move |_| {
        if is_first.swap(false, std::sync::atomic::Ordering::SeqCst) {
            (200, soon.clone())
        } else {
            (403, r#"{"code":"AccessDenied","message":"no more"}"#.to_owned())
        }
    })
    .await?;
    let tool = restore(&bucket, home.path())?.variable("AWS_CONTAINER_CREDENTIALS_FULL_URI", &service.url());
    let ran = tool.args(["check"]).run()?;
    ensure!(ran.code == 0, "{ran:#?}");
    let provider = service.url();
    ensure!(ran.stderr.lines().any(|line| line.contains("WARN") && line.contains(&provider)), "{ran:#?}");
    // The failed refresh is not repeated for every S3 request.
    ensure!(service.asked().len() == 2, "{:#?}", service.asked());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn node_starts_without_credentials_and_archives_later() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let bucket = Bucket::create()?;
    let directory = tempfile::tempdir()?;
    let answer = json(&bucket.session()?, HOUR)?;
    let given = answer.clone();
    let service = MockService::start(move |_| (200, given.clone())).await?;
    let settings = NodeSettings::in_directory(&directory.path().join("data"))
        .set("archive.url", &format!("{}&attempts=1", bucket.archive_url("duramen")))
        .set("archive.segment_age", "1s")
        .set("log.append_timeout", "2m")
        .variable("HOME", &directory.path().display().to_string())
        .variable("AWS_EC2_METADATA_DISABLED", "true")
        .variable("AWS_CONTAINER_CREDENTIALS_FULL_URI", &service.url());
    let agent = ureq::Agent::config_builder().timeout_global(Some(Duration::from_secs(180)));
    let agent = agent.build().new_agent();
    let mut node = settings.start()?;
    let records = |url: String, ack: &str| format!("{url}/v1/tenants/default/streams/s/records?ack={ack}");
    agent.post(records(node.client_url(), "archived")).send("before")?;
    ensure!(node.terminate()?.success(), "the node stops badly");

    service.set_handler(|_| (503, "away".to_owned()));
    node.start_again()?;
    agent.post(records(node.client_url(), "local")).send("meanwhile")?;
    let status = || {
        let (_, status) = node.admin_get("/admin/archive/status")?;
        anyhow::Ok(status)
    };
    let deadline = Deadline::after_secs(60);
    while !status()?.contains("StatusCode(503)") {
        ensure!(!deadline.has_passed(), "{}", status()?);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    // The failure counts as temporary, so the status does not suggest other credentials.
    ensure!(!status()?.contains("AWS_PROFILE"), "{}", status()?);
    service.set_handler(move |_| (200, answer.clone()));
    agent.post(records(node.client_url(), "archived")).send("after")?;
    ensure!(node.terminate()?.success(), "the node stops badly");
    Ok(())
}
