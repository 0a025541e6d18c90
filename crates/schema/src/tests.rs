use crate::schema::{Schema, Source};
use crate::{Decoder, Error, Framed, split_prefix};

fn decode(kind: &str, text: &str, body: &[u8]) -> Result<String, Error> {
    decode_with(kind, text, &[], body)
}

fn decode_with(kind: &str, text: &str, references: &[(&str, &str)], body: &[u8]) -> Result<String, Error> {
    let references = references.iter().map(|(name, text)| ((*name).to_owned(), (*text).to_owned())).collect();
    let source = Source { kind: kind.to_owned(), text: text.to_owned(), references };
    Ok(Schema::parse(source)?.decode(body)?.json)
}

#[test]
fn only_a_positive_id_is_a_prefix() {
    assert_eq!(split_prefix(b"\0\0\0\x01\x02x"), Some((258, &b"x"[..])));
    for bytes in [&b"\0\0\0\x01"[..], b"\x01\0\0\0\x01", &42_u64.to_be_bytes(), b"\0\xff\0\0\0"] {
        assert_eq!(split_prefix(bytes), None);
    }
}

#[test]
fn json_object_needs_no_registry() {
    assert_eq!(Decoder::new(None).decode_leniently(1, br#"{"a": 1}"#).unwrap().json, r#"{"a": 1}"#);
    assert_eq!(Decoder::new(None).decode_leniently(1, b"2"), Err(Error::NoRegistry));
}

#[test]
fn avro_values_become_plain_json() {
    for (schema, body, json) in [
        (r#"["null","long"]"#, &b"\x02\x03"[..], "-2"),
        (
            r#"{"type":"bytes","logicalType":"decimal","precision":9,"scale":2}"#,
            b"\x04\xfb\x2e",
            r#""-12.34""#,
        ),
        (r#"{"type":"map","values":"int"}"#, b"\x06\x02c\x02\x02a\x04\x02b\x06\0", r#"{"a":2,"b":3,"c":1}"#),
        (r#"{"type":"string","logicalType":"uuid"}"#, b"\x02x", r#""x""#),
        (
            r#"[{"type":"record","name":"A","fields":[]},{"type":"record","name":"B","fields":[]}]"#,
            b"\x02",
            r#"{"B":{}}"#,
        ),
        (r#""float""#, &0.1_f32.to_le_bytes(), "0.1"),
        (r#""double""#, &f64::NAN.to_le_bytes(), r#""NaN""#),
        (r#""bytes""#, b"\xff", r#""/w==""#),
    ] {
        assert_eq!(decode("AVRO", schema, body).as_deref(), Ok(json));
    }
}

#[test]
fn avro_accepts_what_java_writers_register() {
    let schema = r#"{"type":"record","name":"Value","namespace":"db-1.public.orders","fields":[
        {"name":"größe","type":"int","default":null},
        {"name":"state","type":{"type":"enum","name":"State","symbols":["in-stock"]}}]}"#;
    assert_eq!(decode("AVRO", schema, b"\x02\0").as_deref(), Ok(r#"{"größe":1,"state":"in-stock"}"#));
}

#[test]
fn avro_garbage_is_rejected_within_limits() {
    for body in [&b"\x04a"[..], b"\x02ab", b"\xfe\xff\xff\xff\x0f", b""] {
        assert!(matches!(decode("AVRO", r#""string""#, body), Err(Error::InvalidData(_))), "{body:?}");
    }
    let list =
        r#"{"type":"record","name":"L","namespace":"n","fields":[{"name":"next","type":["null","L"]}]}"#;
    assert_eq!(decode("AVRO", list, b"\x02\0").as_deref(), Ok(r#"{"next":{"next":null}}"#));
    assert_eq!(decode("AVRO", list, &[2; 100_000]), Err(Error::TooLarge));
    let symbols = format!(
        r#"{{"type":"array","items":{{"type":"enum","name":"E","symbols":["{}"]}}}}"#,
        "a".repeat(1000)
    );
    assert_eq!(decode("AVRO", &symbols, &[&b"\x80\x80\x01"[..], &[0; 8193]].concat()), Err(Error::TooLarge));
}

#[test]
fn protobuf_indexes_select_the_message() {
    let schema = "syntax = 'proto3'; message A { int64 order_id = 1; }
        message B { map<int32, int32> m = 1; message C { string c = 1; } }";
    assert_eq!(decode("PROTOBUF", schema, b"\0").as_deref(), Ok(r#"{"order_id":0}"#));
    assert_eq!(decode("PROTOBUF", schema, b"\x04\x02\0\x0a\x01x").as_deref(), Ok(r#"{"c":"x"}"#));
    for body in [&b""[..], b"\x02\x04", b"\x01", b"\0\x08", b"\xfe\xff\xff\xff\x0f\0"] {
        assert!(matches!(decode("PROTOBUF", schema, body), Err(Error::InvalidData(_))), "{body:?}");
    }
}

#[test]
fn protobuf_accepts_what_registries_return() {
    let schema = "syntax = 'proto3'; import 'confluent/meta.proto'; import 'google/type/date.proto';
        message A {
            google.type.Date day = 1 [(confluent.field_meta) = { doc: 'x' }];
            repeated TagsEntry tags = 2;
            message TagsEntry { option map_entry = true; string key = 1; int32 value = 2; }
        }";
    let entries = b"edcba".map(|key| [0x12, 3, 0x0a, 1, key]).concat();
    let json = r#"{"day":{"year":0,"month":5,"day":0},"tags":{"a":0,"b":0,"c":0,"d":0,"e":0}}"#;
    assert_eq!(
        decode("PROTOBUF", schema, &[b"\0\x0a\x02\x10\x05", &entries[..]].concat()).as_deref(),
        Ok(json)
    );
}

#[test]
fn protobuf_nesting_cannot_overflow_the_stack() {
    let schema = "syntax = 'proto3'; import 'google/protobuf/any.proto'; message A { google.protobuf.Any any = 1; A a = 2; }";
    let field = |number, content: Vec<u8>| {
        let mut out = Vec::new();
        prost::encoding::bytes::encode(number, &content, &mut out);
        out
    };
    let plain = |levels| (0..levels).fold(Vec::new(), |inner, _| field(2, inner));
    let in_any = |inner, _| field(1, [field(1, b"type.googleapis.com/A".to_vec()), field(2, inner)].concat());
    let nested = |body: Vec<u8>| decode("PROTOBUF", schema, &[vec![0], body].concat());
    assert_eq!(nested((0..5000).fold(Vec::new(), in_any)), Err(Error::TooLarge));
    assert!(nested((0..30).fold(plain(5000), in_any)).unwrap().contains("type_url"));
    let option = format!("option (a) = {}{};", "{a:".repeat(100_000), "}".repeat(100_000));
    assert!(decode("PROTOBUF", &option, b"\0").is_err());
}

#[test]
fn protobuf_shows_odd_values_of_standard_types() {
    for (file, name, content, json) in [
        ("timestamp", "Timestamp", &b"\x08\x05"[..], r#""1970-01-01T00:00:05Z""#),
        ("timestamp", "Timestamp", b"\x08\x80\x80\x80\x80\x80\x40", r#"{"seconds":2199023255552,"nanos":0}"#),
        ("any", "Any", b"\x0a\x02/A", r#"{"A":{}}"#),
        ("any", "Any", b"\x0a\x02/B\x12\x01\xff", r#"{"type_url":"/B","value":"/w=="}"#),
        ("wrappers", "Int64Value", b"", "0"),
        ("struct", "Struct", b"\x0a\x07\x0a\x01k\x12\x02\x08\0", r#"{"k":null}"#),
    ] {
        let schema = format!(
            "import 'google/protobuf/{file}.proto'; message A {{ optional google.protobuf.{name} f = 1; }}"
        );
        let body = [&[0, 0x0a, content.len() as u8], content].concat();
        assert_eq!(decode("PROTOBUF", &schema, &body), Ok(format!(r#"{{"f":{json}}}"#)));
    }
}

#[test]
fn protobuf_rejects_missing_fields_and_malformed_maps() {
    assert!(matches!(
        decode("PROTOBUF", "message A { required int32 a = 1; }", b"\0"),
        Err(Error::InvalidData(_))
    ));
    let schema = "message A { repeated E e = 1; message E { option map_entry = true; } }";
    assert!(matches!(decode("PROTOBUF", schema, b"\0\x0a\0"), Err(Error::InvalidSchema(_))));
}

#[test]
fn header_names_a_schema_by_its_id_or_guid() {
    let guid = [&[1][..], &Vec::from_iter(0..16), b"\x02\x04"].concat();
    let framed = Framed::by_header(&guid, b"x").unwrap();
    assert_eq!(framed.schema.path(), ("guids", "00010203-0405-0607-0809-0a0b0c0d0e0f".to_owned()));
    assert_eq!((framed.schema_id(), framed.indexes), (None, &b"\x02\x04"[..]));
    assert_eq!(Framed::by_header(b"\0\0\0\0\x07", b"x").unwrap().schema_id(), Some(7));
    assert_eq!(Framed::by_header(&guid[..16], b"x"), None);
}

#[test]
fn avro_ignores_attributes_that_decoding_does_not_need() {
    let schema = r#"{"type":"error","name":"E","doc":null,"fields":[
        {"name":"a","type":"int","aliases":["b"],"doc":null},{"name":"b","type":"int"}]}"#;
    assert_eq!(decode("AVRO", schema, b"\x02\x04").as_deref(), Ok(r#"{"a":1,"b":2}"#));
}

#[test]
fn avro_references_may_repeat_a_definition() {
    for namespace in ["", "shop"] {
        let event = |name: &str, kind: &str| {
            let meta =
                format!(r#"{{"type":"record","name":"Meta","fields":[{{"name":"v","type":"{kind}"}}]}}"#);
            format!(
                r#"{{"type":"record","name":"{name}","namespace":"{namespace}","fields":[{{"name":"meta","type":{meta}}}]}}"#
            )
        };
        let (created, paid) = (event("Created", "int"), event("Paid", "int"));
        let root = format!(r#"["null","{namespace}.Paid"]"#);
        let references = [("a", created.as_str()), ("b", &paid), ("again", &paid)];
        assert_eq!(
            decode_with("AVRO", &root, &references, b"\x02\x02").as_deref(),
            Ok(r#"{"meta":{"v":1}}"#)
        );
        let conflicting = [("a", created.as_str()), ("b", &event("Paid", "string"))];
        assert!(matches!(decode_with("AVRO", &root, &conflicting, b"\x02\0"), Err(Error::InvalidSchema(_))));
    }
}

#[test]
fn protobuf_knows_the_common_google_types() {
    let types = "calendar_period:CalendarPeriod color:Color date:Date datetime:DateTime dayofweek:DayOfWeek decimal:Decimal expr:Expr \
        fraction:Fraction interval:Interval latlng:LatLng localized_text:LocalizedText money:Money month:Month phone_number:PhoneNumber \
        postal_address:PostalAddress quaternion:Quaternion timeofday:TimeOfDay";
    let schema = |file: &str, name: &str| {
        format!("import 'google/type/{file}.proto'; message A {{ optional google.type.{name} f = 1; }}")
    };
    for (file, name) in types.split(' ').filter_map(|pair| pair.split_once(':')) {
        assert_eq!(decode("PROTOBUF", &schema(file, name), b"\0").as_deref(), Ok("{}"), "{file}");
    }
    assert_eq!(
        decode("PROTOBUF", &schema("month", "Month"), b"\0\x08\x0c").as_deref(),
        Ok(r#"{"f":"DECEMBER"}"#)
    );
}

#[test]
fn protobuf_file_without_messages_uses_its_public_import() {
    let references = [("a.proto", "syntax = 'proto3'; message A { int32 a = 1; }")];
    let schema = "syntax = 'proto3'; import public 'a.proto';";
    assert_eq!(decode_with("PROTOBUF", schema, &references, b"\0\x08\x01").as_deref(), Ok(r#"{"a":1}"#));
}
