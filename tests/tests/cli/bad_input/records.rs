//! Records and batches that exceed a limit, are empty or are malformed.

use anyhow::Result;
use duramen_types::batch::{BatchBuilder, Limits, Options, Record};
use tonic::Code;

use super::*;

fn small_limits(settings: NodeSettings) -> NodeSettings {
    settings.set("log.record_limit", "1KiB").set("log.batch_limit", "4KiB")
}

#[test]
fn oversized_record_is_rejected_with_size_and_limit() -> Result<()> {
    let mut fixture = Fixture::start_with(small_limits)?;
    let record = "x".repeat(2000);
    let parts = ["default/orders", "record 0", " 20", "1024", "split"];
    let lines = format!("fits\n{record}\nnever sent\n");
    let output = fixture.ctl("append orders")?.input(&lines).fail(1, &["line 2", "[record_too_large]"])?;
    for part in parts {
        // `duramenctl` names the input line instead of the record's index in the batch.
        ensure!(part.starts_with("record") || output.contains(part), "{part:?} is not in {output}");
    }
    let body = serde_json::json!({ "records": [{ "value": record }] }).to_string();
    let error =
        fixture.expect_http_error(("POST", "/orders/records"), body, (413, "record_too_large"), &parts)?;
    ensure!(error["limit"] == 1024, "{error}");
    let expected = (Code::InvalidArgument, "record_too_large");
    let error = fixture.expect_grpc_error(
        async |log| log.append(append("", "orders", record.clone())).await,
        expected,
        &parts,
    )?;
    ensure!(error.limit == Some(1024), "{error:?}");
    Ok(())
}

/// The record also exceeds the batch limit.
#[test]
fn record_over_the_batch_limit_is_record_too_large() -> Result<()> {
    let fixture = Fixture::start()?;
    let lines = format!("fits\n{}\nnever sent\n", "x".repeat(20 << 20));
    let parts = ["line 2", "[record_too_large]", " 20971", "1048576"];
    fixture.ctl("append orders")?.input(&lines).fail(1, &parts)?;
    ensure!(fixture.ctl("read orders --json")?.succeed()?.contains("fits"), "the first record is there");
    Ok(())
}

#[test]
fn oversized_batch_is_rejected_with_the_limit() -> Result<()> {
    let mut fixture = Fixture::start_with(small_limits)?;
    let record = "x".repeat(900);
    let parts = ["default/orders", "4096", "fewer"];
    let body = serde_json::json!({ "records": vec![serde_json::json!({ "value": record }); 8] }).to_string();
    fixture.expect_http_error(("POST", "/orders/records"), body, (413, "batch_too_large"), &parts)?;
    let mut request = append("", "orders", "x");
    let one = v1::Record { value: Some(record.into()), ..v1::Record::default() };
    request.payload = Some(v1::append_request::Payload::Records(vec![one; 8].into_iter().collect()));
    let expected = (Code::InvalidArgument, "batch_too_large");
    let error = fixture.expect_grpc_error(async |log| log.append(request).await, expected, &parts)?;
    ensure!(error.limit == Some(4096), "{error:?}");
    // A body that is too large for any valid batch is rejected without being buffered.
    let body = "x".repeat(40_000);
    fixture.expect_http_error(
        ("POST", "/orders/records"),
        body,
        (413, "batch_too_large"),
        &["log.batch_limit"],
    )?;
    Ok(())
}

#[test]
fn empty_batch_is_rejected() -> Result<()> {
    let mut fixture = Fixture::start()?;
    let expected = (400, "empty_batch");
    let body = r#"{"records":[]}"#;
    fixture.expect_http_error(("POST", "/orders/records"), body, expected, &[])?;
    let mut request = append("", "orders", "x");
    request.payload = Some(v1::append_request::Payload::Records(v1::Records::default()));
    let expected = (Code::InvalidArgument, "empty_batch");
    let parts = ["default/orders"];
    fixture.expect_grpc_error(async |log| log.append(request).await, expected, &parts)?;
    let none = append("", "orders", "x");
    let none = v1::AppendRequest { payload: None, ..none };
    let expected = (Code::InvalidArgument, "invalid_argument");
    fixture.expect_grpc_error(async |log| log.append(none).await, expected, &["records", "encoded_batch"])?;
    // Empty input sends no batch, and is not an error.
    fixture.ctl("append orders")?.succeed()?;
    Ok(())
}

#[test]
fn malformed_line_is_named_and_earlier_lines_are_kept() -> Result<()> {
    let fixture = Fixture::start()?;
    let lines = "{\"value\":\"a\"}\n{\"value\":5}\n";
    let error = json_error(fixture.ctl("append orders --import")?.input(lines), 1, "input")?;
    ensure!(mentions(&error["message"], &["line 2", "standard input", "\"timestamp\""]), "{error}");
    ensure!(mentions(&error["advice"], &["2"]), "{error}");
    ensure!(error["lines"] == serde_json::json!({ "missing": [[2, null]], "unknown": [] }), "{error}");
    ensure!(fixture.ctl("read orders --json")?.succeed()?.lines().count() == 1, "the first record is there");
    let body = "{\"records\":[{\"value\":{\"base64\":\"?\"}}]}";
    let expected = (400, "invalid_argument");
    fixture.expect_http_error(
        ("POST", "/orders/records"),
        body,
        expected,
        &["record 1", "value", "Base64"],
    )?;
    Ok(())
}

#[test]
fn encoded_batch_has_the_same_limits() -> Result<()> {
    let mut fixture = Fixture::start_with(small_limits)?;
    let encoded = |values: &[usize]| -> Result<Vec<u8>> {
        let mut builder = BatchBuilder::new(Limits::default());
        for length in values {
            let value = Some(vec![b'x'; *length].into());
            builder.push_record(&Record { value, ..Record::default() })?;
        }
        Ok(builder.finish(Options::default())?.into_bytes().to_vec())
    };
    let mut cut = encoded(&[10])?;
    cut.pop();
    let mut altered = encoded(&[10])?;
    if let Some(last) = altered.last_mut() {
        *last ^= 1;
    }
    for (batch, code, parts) in [
        (encoded(&[10, 2000])?, "record_too_large", ["record 1", "1024"]),
        (encoded(&[900; 8])?, "batch_too_large", ["4096", "fewer"]),
        (Vec::new(), "invalid_argument", ["default/orders", " 0 bytes"]),
        (cut, "invalid_argument", ["default/orders", "bytes"]),
        (altered, "invalid_argument", ["default/orders", "checksum"]),
    ] {
        let mut request = append("", "orders", "");
        request.payload = Some(v1::append_request::Payload::EncodedBatch(batch.into()));
        let expected = (Code::InvalidArgument, code);
        fixture.expect_grpc_error(async |log| log.append(request).await, expected, &parts)?;
    }
    ensure!(fixture.ctl("stream list --json")?.succeed()?.lines().count() <= 1, "nothing else was created");
    Ok(())
}
