//! `access.json` and the `Restrict` peer message, as release 0.2.0 writes them. These files never change.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::broadcast::RestrictResponse;
use super::store::AccessFile;
use super::table::{Restrictions, encode};
use crate::golden::GOLDEN;

/// Checks that `value`, decoded as a `T` and encoded again, is the golden file, and that nothing was added or lost on the way.
#[track_caller]
fn assert_golden<T: Serialize + DeserializeOwned>(name: &str, value: &Value) {
    let decoded: T = serde_json::from_str(&value.to_string()).unwrap();
    let golden = GOLDEN.assert_golden(name, &encode(&decoded));
    assert_eq!(serde_json::from_slice::<Value>(&golden).unwrap(), *value);
}

fn restrictions() -> Value {
    let limit = |value: Value| json!({ "time": 5, "value": value });
    json!({
        "revoked": ["b".repeat(64)],
        "limits": { "acme": {
            "append_rate": limit(json!(1 << 20)),
            "read_rate": limit(json!(u64::MAX)),
            "operation_rate": limit(Value::Null),
            "streams": limit(json!(4242)),
            "calls": limit(json!(3)),
        } },
    })
}

#[test]
fn access_json_matches_golden_file() {
    let tokens = json!([
        { "name": "admin-1", "hash": "c".repeat(64), "allow": ["admin"],
          "tenant": null, "streams": null, "expires": null, "node": 1 },
        { "name": "shop", "hash": "a".repeat(64), "allow": ["read", "append", "observe"],
          "tenant": "acme", "streams": "orders.*", "expires": 7, "node": null },
    ]);
    let file = json!({
        "required": true,
        "tail": { "next": 2, "time": 6 },
        "table": {
            "cluster": "11111111-1111-4111-8111-111111111111",
            "accepted": false,
            "tokens": tokens,
            "restrictions": { "revoked": [], "limits": {} },
        },
        "restrictions": restrictions(),
    });
    assert_golden::<AccessFile>("access.json", &file);
}

#[test]
fn restrict_message_matches_golden_files() {
    assert_golden::<Restrictions>("peer-restrict.json", &restrictions());
    let responses = json!([
        { "saved": true, "first_token": "c".repeat(64), "mode": "require" },
        { "saved": false, "first_token": "c".repeat(64), "mode": "accept" },
        { "saved": true, "first_token": null, "mode": "off" },
    ]);
    assert_golden::<Vec<RestrictResponse>>("peer-restrict-responses.json", &responses);
}
