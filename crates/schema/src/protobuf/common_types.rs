//! The common types that a schema may import without a reference, because the registry knows them. Only their wire formats are declared.

enum Declaration {
    /// A message's name and its fields, which are numbered from 1.
    Message(&'static str, &'static [&'static str]),
    /// An enum's name and its values, which are numbered from 0.
    Enum(&'static str, &'static str),
    Text(&'static str),
}

use self::Declaration::{Enum, Message, Text};

/// The text of such a file.
pub(super) fn file(path: &str) -> Option<String> {
    let (package, name) = path.strip_suffix(".proto")?.rsplit_once('/')?;
    let declaration = match package {
        "confluent/type" if name == "decimal" => {
            Message("Decimal", &["bytes value", "uint32 precision", "int32 scale"])
        }
        "google/type" => google_type(name)?,
        _ => return None,
    };
    let text = match declaration {
        Message(name, fields) => format!("message {name} {{ {} }}", numbered(fields.iter().copied(), 1)),
        Enum(name, values) => format!("enum {name} {{ {} }}", numbered(values.split_whitespace(), 0)),
        Text(text) => text.to_owned(),
    };
    Some(format!("syntax = 'proto3'; package {}; {text}", package.replace('/', ".")))
}

fn numbered<'a>(members: impl Iterator<Item = &'a str>, first: u32) -> String {
    Vec::from_iter(members.zip(first..).map(|(member, number)| format!("{member} = {number};"))).concat()
}

fn google_type(file: &str) -> Option<Declaration> {
    Some(match file {
        "calendar_period" => {
            Enum("CalendarPeriod", "CALENDAR_PERIOD_UNSPECIFIED DAY WEEK FORTNIGHT MONTH QUARTER HALF YEAR")
        }
        "color" => Text(
            "import 'google/protobuf/wrappers.proto';
            message Color { float red = 1; float green = 2; float blue = 3; google.protobuf.FloatValue alpha = 4; }",
        ),
        "date" => Message("Date", &["int32 year", "int32 month", "int32 day"]),
        "datetime" => Text(
            "import 'google/protobuf/duration.proto';
            message DateTime {
                int32 year = 1; int32 month = 2; int32 day = 3; int32 hours = 4; int32 minutes = 5; int32 seconds = 6; int32 nanos = 7;
                oneof time_offset { google.protobuf.Duration utc_offset = 8; TimeZone time_zone = 9; }
            }
            message TimeZone { string id = 1; string version = 2; }",
        ),
        "dayofweek" => {
            Enum("DayOfWeek", "DAY_OF_WEEK_UNSPECIFIED MONDAY TUESDAY WEDNESDAY THURSDAY FRIDAY SATURDAY SUNDAY")
        }
        "decimal" => Message("Decimal", &["string value"]),
        "expr" => Message("Expr", &["string expression", "string title", "string description", "string location"]),
        "fraction" => Message("Fraction", &["int64 numerator", "int64 denominator"]),
        "interval" => Text(
            "import 'google/protobuf/timestamp.proto';
            message Interval { google.protobuf.Timestamp start_time = 1; google.protobuf.Timestamp end_time = 2; }",
        ),
        "latlng" => Message("LatLng", &["double latitude", "double longitude"]),
        "localized_text" => Message("LocalizedText", &["string text", "string language_code"]),
        "money" => Message("Money", &["string currency_code", "int64 units", "int32 nanos"]),
        "month" => Enum(
            "Month",
            "MONTH_UNSPECIFIED JANUARY FEBRUARY MARCH APRIL MAY JUNE JULY AUGUST SEPTEMBER OCTOBER NOVEMBER DECEMBER",
        ),
        "phone_number" => Text(
            "message PhoneNumber {
                message ShortCode { string region_code = 1; string number = 2; }
                oneof kind { string e164_number = 1; ShortCode short_code = 2; }
                string extension = 3;
            }",
        ),
        "postal_address" => Message(
            "PostalAddress",
            &[
                "int32 revision",
                "string region_code",
                "string language_code",
                "string postal_code",
                "string sorting_code",
                "string administrative_area",
                "string locality",
                "string sublocality",
                "repeated string address_lines",
                "repeated string recipients",
                "string organization",
            ],
        ),
        "quaternion" => Message("Quaternion", &["double x", "double y", "double z", "double w"]),
        "timeofday" => Message("TimeOfDay", &["int32 hours", "int32 minutes", "int32 seconds", "int32 nanos"]),
        _ => return None,
    })
}
