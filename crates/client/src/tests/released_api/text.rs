//! The released modules `jsonl`, `text` and `when`.

use std::borrow::Cow;
use std::error::Error as StdError;
use std::fmt::{Debug, Display};
use std::io;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use duramen_client::jsonl::{self, Field, Fields, Line};
use duramen_client::text;
use duramen_client::types::batch::{Record, RecordRef};
use duramen_client::types::{HybridTime, Offset, StreamName, TenantName};
use duramen_client::when::{self, Unit};

implements!(jsonl::Error, when::Error: StdError + Clone + Eq);
implements!(Line, Field<'static>: Debug + Clone + Eq);
implements!(Fields<'static>: Debug);
implements!(Unit: Debug + Display + Copy + Eq);

exhaustive_structs! {
    Line { offset: Option<Offset>, has_timestamp: bool, tenant: Option<TenantName>, stream: Option<StreamName>, record: Record }
}
exhaustive_enums! {
    Field<'a> { Text(text: Cow<'a, str>), Json(json: &'a str) }
    Unit { Seconds, Milliseconds, Microseconds, Nanoseconds }
}

functions! {
    jsonl::parse: fn(&[u8]) -> Result<Line, jsonl::Error>;
    Fields::parse: fn(&'a [u8]) -> Result<Fields<'a>, String>;
    Fields::get: fn(&Fields<'a>, &str) -> Option<Field<'a>>;
    Fields::key: fn(&Fields<'a>, &str) -> Result<Option<Bytes>, String>;

    text::read: fn(&Path) -> io::Result<String>;
    text::utf16: fn(&[u8], fn([u8; 2]) -> u16) -> Option<String>;

    when::parse: fn(&str, HybridTime) -> Result<HybridTime, when::Error>;
    when::parse_millis: fn(&str) -> Result<i64, when::Error>;
    when::format: fn(HybridTime) -> String;
    when::format_millis: fn(i64) -> String;
    when::format_duration: fn(Duration) -> String;
    when::format_days: fn(Duration) -> String;
    Unit::likely: fn(&str) -> Option<Unit>;
    Unit::is_date: fn(&str) -> bool;
    Unit::whole_millis: fn(&str) -> Option<i64>;
    Unit::millis: fn(Unit, &str) -> Option<i64>;
}

fn _generic_functions<W: io::Write>() {
    let _: fn(&mut W, Offset, &Record) -> io::Result<()> = jsonl::write;
    let _: fn(&mut W, &RecordRef<'_>) -> io::Result<()> = jsonl::write_ref;
}
