//! A token can only access its tenant, and a stream prefix narrows its scope further.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn token_cannot_see_or_change_anything_outside_its_scope() -> Result<()> {
    let (_directory, node) = start_with_tokens(|settings| settings)?;
    let admin = node.first_token();
    for tenant in ["acme", "duramen"] {
        ctl(&node, &format!("tenant create {tenant}"))?;
        for stream in ["a", "acme", "acme.a", "acme.ab", "acmecorp"] {
            expect_status(
                &node,
                &admin,
                &format!("POST {tenant}/streams/{stream}/records of-{tenant}"),
                200,
            )?;
        }
    }
    let create = |how| ctl(&node, &format!("token create --allow read,append,admin {how}"));
    let prefix = create("prefix --tenant acme --streams acme.*")?;
    let one = create("one --tenant acme --streams acme.a")?;
    let other = create("other --tenant duramen")?;
    for (token, query, names, next) in [
        (&prefix, "acme/streams?", "acme.a acme.ab", None),
        (&prefix, "acme/streams?prefix=a&limit=2", "acme.a acme.ab", None),
        (&prefix, "acme/streams?page=0&limit=1", "acme.a", Some("acme.a")),
        (&prefix, "acme/streams?page=acme.ab", "", None),
        (&prefix, "acme/streams?prefix=acmec", "", None),
        (&prefix, "acme/streams?prefix=b", "", None),
        (&one, "acme/streams?limit=1", "acme.a", None),
        (&one, "acme/streams?page=acme.a", "", None),
        (&other, "duramen/streams?limit=5", "a acme acme.a acme.ab acmecorp", None),
    ] {
        for when in ["", "&as_of=now"] {
            let page: Value =
                serde_json::from_str(&expect_status(&node, token, &format!("GET {query}{when}"), 200)?)?;
            let found: Vec<_> = page["streams"]
                .as_array()
                .into_iter()
                .flatten()
                .flat_map(|stream| stream["name"].as_str().or(stream["stream"].as_str()))
                .collect();
            assert_eq!(
                (found.join(" ").as_str(), page["next_page"].as_str()),
                (names, next),
                "{query}{when}"
            );
        }
    }
    for stream in
        ["acme/streams/acmecorp", "acme/streams/absent", "duramen/streams/acme.a", "absent/streams/acme.a"]
    {
        for rest in ["", "/records?as_of=now", "/cursors", "/cursors/acme.a"] {
            expect_status(&node, &prefix, &format!("GET {stream}{rest}"), 403)?;
        }
    }
    for (token, tenant) in [(&prefix, "acme"), (&other, "duramen")] {
        assert!(
            expect_status(&node, token, &format!("GET {tenant}/streams/acme.a/records"), 200)?
                .contains(&format!("of-{tenant}"))
        );
    }
    let anywhere = Tool::ctl(&node)?.variable("DURAMEN_TOKEN", &create("anywhere --streams acme.*")?);
    for line in ["restore-point create acme.a", "tenant create acme-a", "token create more --allow admin"] {
        assert_eq!(error_code(anywhere.clone().line(line), 1)?, "permission_denied", "{line}");
    }
    assert!(!send(&prefix, "GET", &(node.client_url() + "/v1/tenants"), "")?.body().contains("duramen"));

    let mut log = LogClient::connect(node.client_url()).await?;
    let appends = [("acme", "acme.a"), ("acme", "acmecorp"), ("duramen", "acme.a"), ("acme", "acme.new")];
    let mut responses = session(
        &mut log,
        &prefix,
        appends.into_iter().flat_map(|(tenant, stream)| append(tenant, stream, 1)).collect(),
    )
    .await?;
    for expected in ["ok", "permission_denied", "permission_denied", "ok"] {
        assert_eq!(next(&mut responses).await?, expected);
    }

    for stream in ["duramen/streams/access~0", "duramen/streams/audit~0"] {
        expect_status(&node, &other, &format!("GET {stream}/records"), 403)?;
        expect_status(&node, &admin, &format!("GET {stream}/records"), 200)?;
        for change in
            ["DELETE @", "PATCH @ {}", "POST @/records", r#"POST @/trim {"to":1}"#, "PUT @/fencing-token {}"]
        {
            expect_status(&node, &admin, &change.replace('@', stream), 403)?;
        }
    }
    Ok(())
}
