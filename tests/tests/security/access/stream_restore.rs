//! The permissions, limits and audit records of stream restores.

use super::*;

#[test]
fn restore_obeys_token_scope_and_limits_and_is_audited() -> Result<()> {
    let (_directory, node) = start_with_tokens(|settings| settings)?;
    for stream in ["shop.a", "shop.b", "secret"] {
        Tool::ctl(&node)?.line("append").line(stream).input("record").succeed()?;
        ctl(&node, &format!("stream delete {stream}"))?;
    }
    for right in ["read", "admin"] {
        let token = ctl(&node, &format!("token create only-{right} --allow {right} --tenant default"))?;
        expect_status(&node, &token, "POST default/streams/shop.a/restore {}", 403)?;
        expect_status(&node, &token, "POST default/restores {}", 403)?;
    }
    let token = ctl(&node, "token create shop --allow read,admin --tenant default --streams shop.*")?;
    expect_status(&node, &token, r#"POST default/streams/secret/restore {"new_name":"shop.c"}"#, 403)?;
    expect_status(&node, &token, r#"POST default/streams/shop.a/restore {"new_name":"public"}"#, 403)?;
    let deleted = expect_status(&node, &token, "GET default/deleted-streams", 200)?;
    assert!(deleted.contains("shop.b") && !deleted.contains("secret"), "{deleted}");

    ctl(&node, "tenant limit default --streams 1")?;
    let page: Value = serde_json::from_str(&expect_status(&node, &token, "POST default/restores {}", 202)?)?;
    assert_eq!(
        [&page["restores"][0]["stream"], &page["skipped"][0]["stream"], &page["skipped"][0]["code"]],
        ["shop.a", "shop.b", "limit_reached"]
    );
    eventually(|| {
        let trail = ctl(&node, "audit --json")?;
        for parts in
            [["restore_stream", r#""shop""#, "as_of="], ["finish_restore", "shop.a", "discarded=0..0"]]
        {
            ensure!(trail.lines().any(|line| parts.iter().all(|part| line.contains(part))), "{trail}");
        }
        Ok(())
    })
}
