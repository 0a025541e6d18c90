//! Offsets beyond the tail, or below the trim point.

use anyhow::Result;
use tonic::Code;

use super::*;

/// Starts a node with a stream `orders` whose first readable offset is 4 and whose tail is 10.
fn start_fixture() -> Result<Fixture> {
    let fixture = Fixture::start()?;
    fixture.ctl("append orders")?.input("x\n".repeat(10)).succeed()?;
    fixture.ctl("stream trim orders 4")?.succeed()?;
    Ok(fixture)
}

#[test]
fn offset_beyond_the_tail_is_rejected_with_the_tail() -> Result<()> {
    let mut fixture = start_fixture()?;
    let parts = ["default/orders", "11", "10"];
    let error = json_error(fixture.ctl("read orders --from 11")?, 1, "out_of_range")?;
    ensure!(mentions(&error["message"], &parts) && mentions(&error["advice"], &["4", "10"]), "{error}");
    for line in ["stream trim orders 11", "cursor commit orders me 11"] {
        let error = json_error(fixture.ctl(line)?, 1, "out_of_range")?;
        ensure!(mentions(&error["message"], &parts), "{line}: {error}");
    }
    let expected = (416, "out_of_range");
    for path in ["/orders/records?from=11", "/orders/records?from=11&follow=true"] {
        let error = fixture.expect_http_error(("GET", path), "", expected, &parts)?;
        ensure!((&error["tail"], &error["first_readable"]) == (&10.into(), &4.into()), "{error}");
    }
    let error = fixture.expect_http_error(("POST", "/orders/trim"), r#"{"to":11}"#, expected, &parts)?;
    ensure!(error["tail"] == 10, "{error}");
    let error =
        fixture.expect_http_error(("PUT", "/orders/cursors/me"), r#"{"offset":11}"#, expected, &parts)?;
    ensure!(error["tail"] == 10, "{error}");
    let expected = (Code::OutOfRange, "out_of_range");
    let from = v1::read_request::From::Offset(11);
    let error =
        fixture.expect_grpc_error(async |log| log.read(read("orders", from)).await, expected, &parts)?;
    ensure!((error.tail, error.first_readable) == (Some(10), Some(4)), "{error:?}");
    // Reading at the tail is valid, and returns no records.
    ensure!(fixture.ctl("read orders --from 10")?.succeed()?.is_empty(), "nothing is there");
    Ok(())
}

#[test]
fn trimmed_offset_is_rejected_with_first_readable_offset() -> Result<()> {
    let mut fixture = start_fixture()?;
    let parts = ["default/orders", "3", "4", "as_of"];
    fixture.ctl("read orders --from 3")?.fail(1, &[parts[0], parts[1], parts[2], "[out_of_range]"])?;
    let expected = (416, "out_of_range");
    for path in ["/orders/records?from=3", "/orders/records?from=3&follow=true"] {
        let error = fixture.expect_http_error(("GET", path), "", expected, &parts)?;
        ensure!(error["first_readable"] == 4, "{error}");
    }
    let expected = (Code::OutOfRange, "out_of_range");
    let from = v1::read_request::From::Offset(3);
    let error =
        fixture.expect_grpc_error(async |log| log.read(read("orders", from)).await, expected, &parts)?;
    ensure!(error.first_readable == Some(4), "{error:?}");
    Ok(())
}

#[test]
fn offset_mismatch_is_rejected_with_the_tail() -> Result<()> {
    let mut fixture = start_fixture()?;
    let parts = ["default/orders", "9", "10"];
    let body = r#"{"records":[{"value":"x"}]}"#;
    let request = ("POST", "/orders/records?match_offset=9");
    let error = fixture.expect_http_error(request, body, (412, "offset_mismatch"), &parts)?;
    ensure!(error["tail"] == 10, "{error}");
    let conditional = v1::AppendRequest { match_offset: Some(9), ..append("", "orders", "x") };
    let expected = (Code::FailedPrecondition, "offset_mismatch");
    let error = fixture.expect_grpc_error(async |log| log.append(conditional).await, expected, &parts)?;
    ensure!(error.tail == Some(10), "{error:?}");
    Ok(())
}
