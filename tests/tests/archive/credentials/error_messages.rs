//! The error messages for missing credentials: what happened, which provider was asked, and what to do.

use anyhow::{Result, ensure};
use duramen_tests::{Bucket, Tool};

use super::service::{MockService, json, xml_error};
use super::{HOUR, ROLE, metadata, not_found, restore};

/// A variable that only the error for unusable credentials suggests.
const CREDENTIALS_HINT: &str = "AWS_PROFILE";

/// Checks that `list` exits with `code` and prints a single line that contains all of `parts`.
fn expect_one_line_error(tool: &Tool, code: i32, parts: &[&str]) -> Result<()> {
    let stderr = tool.clone().args(["list", "--attempts", "1"]).fail(code, parts)?;
    ensure!(stderr.trim_end().lines().count() == 1, "more than a line: {stderr}");
    for noise in ["Response {", "ProviderError", "WARN"] {
        ensure!(!stderr.contains(noise), "{noise} is no word for people: {stderr}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn container_error_names_the_endpoint() -> Result<()> {
    let bucket = Bucket::create()?;
    let home = tempfile::tempdir()?;
    let service = MockService::start(|_| (200, String::new())).await?;
    let tool = restore(&bucket, home.path())?.variable("AWS_CONTAINER_CREDENTIALS_FULL_URI", &service.url());
    let provider = service.url();
    for status in [403, 404] {
        service.set_handler(move |_| (status, r#"{"code":"No","message":"not for you"}"#.to_owned()));
        let status = format!("StatusCode({status})");
        expect_one_line_error(&tool, 1, &[&status, &provider, CREDENTIALS_HINT])?;
    }
    // An unavailable provider has not rejected the request, so the error is retryable.
    service.set_handler(|_| (503, "away".to_owned()));
    expect_one_line_error(&tool, 6, &["1 attempt", "StatusCode(503)", &provider])?;
    let closed_port = std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?;
    let tool = tool.variable("AWS_CONTAINER_CREDENTIALS_FULL_URI", &format!("http://{closed_port}/c"));
    expect_one_line_error(&tool, 6, &["1 attempt", "Connection refused", &format!("http://{closed_port}/c")])
}

#[tokio::test(flavor = "multi_thread")]
async fn disabled_metadata_or_missing_role_is_reported() -> Result<()> {
    let bucket = Bucket::create()?;
    let home = tempfile::tempdir()?;
    let service = MockService::start(|_| (403, String::new())).await?;
    let tool = restore(&bucket, home.path())?
        .variable("AWS_EC2_METADATA_DISABLED", "false")
        .variable("AWS_EC2_METADATA_SERVICE_ENDPOINT", &service.url());
    let provider = service.url();
    expect_one_line_error(&tool, 1, &["IMDS is disabled", &provider, CREDENTIALS_HINT])?;

    service.set_handler(
        |asked| {
            if asked.method == "PUT" { (200, "token".to_owned()) } else { not_found(asked) }
        },
    );
    let stderr = tool.clone().args(["list"]).fail(
        1,
        &[
            "Environment: environment variable not set",
            "WebIdentityToken: $AWS_WEB_IDENTITY_TOKEN_FILE was not set",
            "EcsContainer: ECS provider not configured",
            "Ec2InstanceMetadata: received 404 from IMDS",
            CREDENTIALS_HINT,
        ],
    )?;
    ensure!(stderr.contains("may not have an IAM role associated"), "{stderr}");

    // The SDK's error message contains the server's whole response, which must not be shown.
    service.set_handler(|asked| match asked.target.as_str() {
        "/latest/meta-data/iam/security-credentials/archive-role" => (400, "secret-answer".to_owned()),
        _ => metadata(String::new())(asked),
    });
    expect_one_line_error(&tool, 1, &["error response from IMDS (code: 400)", &provider])?;
    let stderr = tool.args(["list"]).fail(1, &[])?;
    ensure!(!stderr.contains("secret-answer"), "{stderr}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn web_identity_error_names_role_and_token_file() -> Result<()> {
    let bucket = Bucket::create()?;
    let home = tempfile::tempdir()?;
    let service = MockService::start(|_| {
        (403, xml_error("AccessDenied", "Not authorized to perform sts:AssumeRoleWithWebIdentity"))
    })
    .await?;
    let token = home.path().join("token");
    std::fs::write(&token, "identity-of-a-pod")?;
    let tool = restore(&bucket, home.path())?
        .variable("AWS_WEB_IDENTITY_TOKEN_FILE", &token.display().to_string())
        .variable("AWS_ROLE_ARN", ROLE)
        .variable("AWS_ENDPOINT_URL_STS", &service.url());
    let file = token.display().to_string();
    let rejection = "Not authorized to perform sts:AssumeRoleWithWebIdentity";
    expect_one_line_error(&tool, 1, &["AccessDenied", rejection, ROLE, &file, CREDENTIALS_HINT])?;
    let away = "<ErrorResponse/>".to_owned();
    service.set_handler(move |_| (503, away.clone()));
    expect_one_line_error(&tool, 6, &["1 attempt", ROLE, &file])?;
    std::fs::remove_file(&token)?;
    expect_one_line_error(&tool, 1, &[ROLE, &file, CREDENTIALS_HINT])
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_session_token_is_reported_as_rejected_by_store() -> Result<()> {
    let bucket = Bucket::create()?;
    let home = tempfile::tempdir()?;
    if bucket.server().kind() == duramen_tests::ServerKind::InProcess {
        println!("passed over: only a MinIO looks at the token");
        return Ok(());
    }
    let mut session = bucket.session()?;
    session.token = "wrong".to_owned();
    let answer = json(&session, HOUR)?;
    let service = MockService::start(move |_| (200, answer.clone())).await?;
    let tool = restore(&bucket, home.path())?.variable("AWS_CONTAINER_CREDENTIALS_FULL_URI", &service.url());
    tool.args(["list"]).fail(1, &["InvalidTokenId", "AWS_SESSION_TOKEN"])?;
    Ok(())
}
