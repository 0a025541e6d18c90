//! Unknown stream, tenant or cursor.

use anyhow::Result;
use tonic::Code;

use super::*;

#[test]
fn unknown_stream_error_names_it_and_gives_a_hint() -> Result<()> {
    let mut fixture = Fixture::start_with(|settings| settings.set("log.auto_create_streams", "false"))?;
    let what = "default/nobody";
    let hint = "create";
    for line in [
        "read nobody",
        "stream describe nobody",
        "stream trim nobody 0",
        "stream delete nobody",
        "cursor list nobody",
        "cursor commit nobody me 0",
    ] {
        fixture.ctl(line)?.fail(1, &[what, "[unknown_stream]", "duramenctl stream list"])?;
    }
    fixture
        .ctl("append nobody")?
        .input("x\n")
        .fail(1, &["line 1", what, "[unknown_stream]", "stream create"])?;
    for (method, path, body) in [
        ("GET", "/nobody", ""),
        ("GET", "/nobody/records", ""),
        ("POST", "/nobody/records", r#"{"records":[{"value":"x"}]}"#),
        ("GET", "/nobody/cursors/me", ""),
        ("DELETE", "/nobody", ""),
    ] {
        fixture.expect_http_error((method, path), body, (404, "unknown_stream"), &[what, hint])?;
    }
    let expected = (Code::NotFound, "unknown_stream");
    fixture.expect_grpc_error(
        async |log| log.append(append("", "nobody", "x")).await,
        expected,
        &[what, hint],
    )?;
    let from = v1::read_request::From::Offset(0);
    fixture.expect_grpc_error(async |log| log.read(read("nobody", from)).await, expected, &[what, hint])?;
    Ok(())
}

#[test]
fn unknown_tenant_error_names_it_and_gives_a_hint() -> Result<()> {
    let mut fixture = Fixture::start()?;
    let what = "acme";
    for line in ["stream list --tenant acme", "stream create orders --tenant acme"] {
        fixture.ctl(line)?.fail(1, &[what, "[unknown_tenant]", "duramenctl tenant list"])?;
    }
    fixture.ctl("append orders --tenant acme")?.input("x\n").fail(1, &[what, "[unknown_tenant]"])?;
    for method in ["PUT", "GET", "DELETE"] {
        let request = (method, "/v1/tenants/acme/streams/orders");
        fixture.expect_http_error(request, "", (404, "unknown_tenant"), &[what, "create"])?;
    }
    let expected = (Code::NotFound, "unknown_tenant");
    fixture.expect_grpc_error(
        async |log| log.append(append("acme", "orders", "x")).await,
        expected,
        &[what, "create"],
    )?;
    Ok(())
}

#[test]
fn unknown_cursor_error_names_cursor_and_stream() -> Result<()> {
    let mut fixture = Fixture::start()?;
    fixture.ctl("append orders")?.input("x\n").succeed()?;
    let stream = "default/orders";
    let cursor = "\"me\"";
    let hint = "commit";
    for line in ["cursor get orders me", "read orders --from cursor:me"] {
        fixture.ctl(line)?.fail(1, &[stream, cursor, "[unknown_cursor]", "duramenctl cursor list"])?;
    }
    fixture.ctl("cursor delete orders me")?.fail(1, &[stream, cursor, "[unknown_cursor]", "cursor list"])?;
    fixture.expect_http_error(
        ("GET", "/orders/cursors/me"),
        "",
        (404, "unknown_cursor"),
        &[stream, cursor, hint],
    )?;
    fixture.expect_http_error(
        ("GET", "/orders/records?from=cursor:me"),
        "",
        (404, "unknown_cursor"),
        &[stream, cursor, hint],
    )?;
    let from = v1::read_request::From::Cursor("me".to_owned());
    let expected = (Code::NotFound, "unknown_cursor");
    fixture.expect_grpc_error(
        async |log| log.read(read("orders", from)).await,
        expected,
        &[stream, cursor, hint],
    )?;
    Ok(())
}

#[test]
fn restore_names_the_unknown_stream_branch_or_key() -> Result<()> {
    let fixture = Fixture::start()?;
    fixture.ctl("append orders")?.input("x\n").succeed()?;
    fixture.ctl("archive flush")?.succeed()?;
    let url = fixture.archive_url();
    fixture.restore("export nobody --latest")?.fail(5, &["default/nobody", "branch main", "--tenant"])?;
    fixture.restore("export orders --tenant acme --latest")?.fail(5, &["acme", "branch main"])?;
    for line in ["plan --latest --branch mian", "branch new --latest --branch mian", "verify --branch mian"] {
        fixture.restore(line)?.fail(5, &[&url, "mian", "main"])?;
    }
    fixture.restore("show main/owner")?.fail(2, &["main/owner", "main/shard-0001/manifest/"])?;
    Ok(())
}

#[test]
fn unallocated_producer_id_is_rejected_with_a_hint() -> Result<()> {
    let fixture = Fixture::start()?;
    fixture.ctl("stream create orders")?.succeed()?;
    let id = |fixture: &Fixture| -> Result<u64> {
        let (status, response) = fixture.http("POST", "/v1/producers", "")?;
        response["producer_id"].as_u64().with_context(|| format!("{status} {response}"))
    };
    let given = id(&fixture)?;
    let append = |id: u64| format!("/orders/records?producer={id}:0:0");
    let body = r#"{"records":[{"value":"a"}]}"#;
    ensure!(fixture.http("POST", &append(given), body)?.0 == 200, "what was allocated is taken");
    let expected = (400, "invalid_argument");
    let parts = ["default/orders", "AllocateProducer", "POST /v1/producers", "restore"];
    // An index that shard 0 has not reached, and the first id after the random range.
    for made_up in [1_000_000, 1 << 53] {
        fixture.expect_http_error(("POST", &append(made_up)), body, expected, &parts)?;
    }
    let next = id(&fixture)?;
    let (_, response) = fixture.http("POST", &append(next), body)?;
    ensure!(response["duplicate"] != true, "{response}");
    Ok(())
}
