//! Makes every call of every interface with each kind of identity. A call that is missing from `allowed` fails the test.

use prost::Message as _;

use super::identities::{Site, exchange, request};
use super::*;

/// Returns the names of the tokens that may make a call in tenant `acme`. Case and underscores in `call` are ignored.
fn allowed(call: &str) -> Result<&'static str> {
    Ok(match call.to_lowercase().replace('_', "").as_str() {
        "append" | "appendrecords" | "appendsession" | "setfencingtoken" => "append",
        "allocateproducer" => "append stranger",
        "read" | "readrecords" | "readnewest" | "search" | "commitcursor" => "read",
        "describestream" | "describetopic" | "describecompaction" => "read append admin",
        "gettimeline" | "liststreams" | "getcursor" | "listcursors" => "read admin",
        "listtenants" => "read admin stranger",
        "createstream" => "append admin",
        "createtopic" | "configuretopic" => "admin",
        "configurestream" | "trimstream" | "deletestream" | "deletecursor" => "admin",
        // The request names the token's own tenant, and only reveals that this tenant exists.
        "createtenant" => "append",
        "createrestorepoint" | "listrestorepoints" | "deleterestorepoint" => "",
        // These need both `read` and `admin`.
        "restorestream" | "restoretenant" | "restoretopic" => "",
        // This needs both `append` and `admin`.
        "appendmirrored" => "",
        "changemirror" => "admin",
        "listmirrors" | "describemirrors" | "describemirrorarchive" | "describetopiccopies" => "read admin",
        "getactivity" | "listgroups" | "describegroup" | "listtransactions" => "read admin",
        "cancelstreamrestore" | "resetgroup" | "deletegroup" | "aborttransaction" => "admin",
        "getstreamrestore" | "liststreamrestores" | "listdeletedstreams" => "read admin",
        "getstreamhistory" | "gettopichistory" => "read admin",
        _ => anyhow::bail!("{call} is new: give it a right in the guard, and name that here"),
    })
}

/// Creates identities for each permission, and `stranger` identities with all permissions in another tenant.
fn tokens(site: &Site) -> Result<Vec<(&'static str, Credentials)>> {
    site.ctl("tenant create acme")?.succeed()?;
    let mut all = Vec::new();
    for name in ["read", "append", "admin", "observe", "stranger"] {
        let rights = match name {
            "observe" => name.to_owned(),
            "stranger" => "read,append,admin --tenant default".to_owned(),
            _ => format!("{name} --tenant acme"),
        };
        all.extend(site.identities(name, &rights)?.map(|identity| (name, identity)));
    }
    Ok(all)
}

/// No identity, a certificate without a mapping, and one whose mapping was revoked.
fn outsiders(site: &Site) -> Result<[Credentials; 3]> {
    let [.., revoked] = site.identities("former", "admin")?;
    site.ctl("token revoke former-uri")?.succeed()?;
    Ok([site.anonymous()?, site.presenting(&site.issue("unmapped")?)?, revoked])
}

/// Encodes a request message that is valid enough to reach authorization.
fn message(file: &prost_types::FileDescriptorProto, name: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    let described = file.message_type.iter().find(|message| name.rsplit('.').next() == Some(message.name()));
    for field in described.iter().flat_map(|message| &message.field) {
        let value = match field.name() {
            "tenant" | "stream" | "cursor" | "name" | "mirror" => b"acme".to_vec(),
            // A step that resumes the mirror `m`.
            "operation" => b"\x04\0acme\x01\0m\0\x01\x0b".to_vec(),
            "patch" | "encoded_batch" => Vec::new(),
            "append" | "restore" => message(file, field.type_name()),
            "start" if name.ends_with("ResetGroupRequest") => {
                prost::encoding::bool::encode(field.number().unsigned_abs(), &true, &mut bytes);
                continue;
            }
            _ => continue,
        };
        prost::encoding::bytes::encode(field.number().unsigned_abs(), &value, &mut bytes);
    }
    bytes
}

/// Makes a gRPC call, and returns its error code or `ok`.
async fn call(node: &NodeProcess, identity: &Credentials, path: &str, message: &[u8]) -> Result<String> {
    let head = hyper::Request::post(format!("{}/{path}", node.client_url()))
        .header("content-type", "application/grpc");
    let response =
        exchange(identity, head, &[&[0, 0, 0, 0, u8::try_from(message.len())?], message].concat()).await?;
    if let Some(status) = tonic::Status::from_header_map(response.headers()) {
        let error = duramen_proto::error_of(&status).with_context(|| format!("{path}: a bare {status}"))?;
        ensure!(!error.may_have_had_effect, "{error:?}");
        return Ok(error.code);
    }
    ensure!(!response.body().is_empty(), "the response has no body");
    Ok(if response.body().contains("permission_denied") { "permission_denied" } else { "ok" }.to_owned())
}

#[tokio::test]
async fn every_grpc_method_requires_its_permission() -> Result<()> {
    if !duramen_tests::has_tools(&["openssl"]) {
        return Ok(());
    }
    let site = Site::start("optional")?;
    let node = &site.node;
    let tokens = tokens(&site)?;
    let outsiders = outsiders(&site)?;
    let mut walked = 0;
    for file in prost_types::FileDescriptorSet::decode(duramen_proto::FILE_DESCRIPTOR_SET)?.file {
        for (service, method) in
            file.service.iter().flat_map(|service| service.method.iter().map(move |method| (service, method)))
        {
            let path = format!("{}.{}/{}", file.package(), service.name(), method.name());
            let message = message(&file, method.input_type());
            for outsider in &outsiders {
                assert_eq!(call(node, outsider, &path, &message).await?, "unauthenticated", "{path}");
            }
            for (name, token) in &tokens {
                let code = call(node, token, &path, &message).await?;
                assert_ne!(code, "unauthenticated", "{path} by {name}");
                assert_eq!(
                    code != "permission_denied",
                    allowed(method.name())?.contains(name),
                    "{path} by {name}: {code}"
                );
            }
            walked += 1;
        }
    }
    assert!(walked >= 19);
    let reflection = ["v1", "v1alpha"]
        .map(|version| format!("grpc.reflection.{version}.ServerReflection/ServerReflectionInfo"));
    for path in ["grpc.health.v1.Health/Watch", "no.Such/Call", &reflection[0], &reflection[1]] {
        assert_eq!(call(node, &outsiders[0], path, &[]).await?, "unauthenticated", "{path}");
    }
    assert_eq!(call(node, &outsiders[0], "grpc.health.v1.Health/Check", &[]).await?, "ok");
    Ok(())
}

#[tokio::test]
async fn every_http_route_requires_its_permission() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    if !duramen_tests::has_tools(&["openssl"]) {
        return Ok(());
    }
    let site = Site::start("optional")?;
    let node = &site.node;
    let tokens = tokens(&site)?;
    let outsiders = outsiders(&site)?;
    let administrator = site.anonymous()?.with_token(Secret::parse(&node.first_token())?);
    let walk = async |method: &str, url: String, body: &str, allowed: &str| {
        let url = ["{tenant}", "{stream}", "{cursor}", "{name}", "{kind}"]
            .iter()
            .fold(url, |url, name| url.replace(name, "acme"));
        let method = method.to_uppercase();
        let url = url.replace("{node}", "9").replace("{seconds}", "1");
        for outsider in &outsiders {
            let response = request(outsider, &method, &url, "").await?;
            ensure!(
                response.status() == 401 && response.headers()["www-authenticate"] == "Bearer",
                "{method} {url}: {response:?}"
            );
        }
        for (name, token) in &tokens {
            let response = request(token, &method, &url, body).await?;
            ensure!(
                response.status() != 401 && (response.status() != 403) == allowed.contains(name),
                "{method} {url} by {name}: {response:?}"
            );
        }
        Ok(())
    };
    let document: Value = serde_json::from_str(&Tool::node()?.line("openapi").succeed()?)?;
    for (path, item) in document["paths"].as_object().context("it has paths")? {
        for (method, operation) in item.as_object().context("it has methods")? {
            let name = operation["operationId"].as_str().context("it has a name")?;
            let body = match name {
                "trim_stream" => r#"{"to":0}"#,
                "reset_group" => r#"{"to":"end"}"#,
                "commit_cursor" => r#"{"offset":0}"#,
                "create_tenant" | "create_restore_point" => r#"{"name":"acme"}"#,
                "append_records" | "allocate_producer" => "",
                _ => "{}",
            };
            let has_name = name.ends_with("_group") || name.ends_with("_transaction");
            let path = &if has_name { format!("{path}?name=acme") } else { path.clone() };
            walk(method, node.client_url() + path, body, allowed(name)?).await?;
            // The admin port serves only what the web console needs.
            if method == "get" || path.ends_with("/restore") || has_name {
                walk(method, node.admin_url() + path, body, allowed(name)?).await?;
            } else {
                let url = node.admin_url() + &path.replace(['{', '}'], "");
                let response = request(&administrator, &method.to_uppercase(), &url, body).await?;
                ensure!(
                    response.body().contains(r#""code":"unimplemented""#),
                    "{method} {url}: {response:?}"
                );
            }
        }
    }
    const ALL: &str = "read append admin observe stranger";
    walk("get", node.client_url() + "/v1/openapi.json", "", ALL).await?;
    walk("get", node.client_url() + "/health", "", ALL).await?;
    walk("get", node.admin_url() + "/unknown", "", ALL).await?;
    // The reference page is generated from the same table as the router, so it lists every admin route.
    let page = duramen_tests::text("docs/reference/admin-api.md");
    let routes: Vec<_> =
        page.lines().filter_map(|line| line.strip_prefix("| [`")?.split_once("`](")).collect();
    assert!(routes.len() >= 25, "{routes:?}");
    let new = format!(r#"{{"name":"n","hash":"{}","allow":["admin"]}}"#, "0".repeat(64));
    for (route, row) in routes {
        let (method, path) = route.split_once(' ').context("a route has a method and a path")?;
        let url = node.admin_url() + path;
        let permission = match (method, path) {
            (_, "/live" | "/health" | "/ready") => {
                assert!(send("", "GET", &url, "")?.body().ends_with(r#"","checks":[]}"#));
                "none"
            }
            (_, "/whoami") => walk(method, url, "", ALL).await.map(|()| "any token")?,
            (_, "/admin/tokens" | "/admin/config") => {
                walk(method, url, &new, "").await.map(|()| "`admin`")?
            }
            ("GET", _) => walk(method, url, "", "observe").await.map(|()| "`observe`")?,
            _ => {
                let body = match path.rsplit('/').next().unwrap_or_default() {
                    "replicas" => r#"{"replicas":3}"#,
                    "pause" => r#"{"seconds":1}"#,
                    "recover" => r#"{"lost":[9]}"#,
                    "limits" | "drain" | "rebalance" => "{}",
                    _ if path.contains("export-key") => "{}",
                    _ => "",
                };
                walk(method, url, body, "").await.map(|()| "`admin`")?
            }
        };
        assert!(row.contains(&format!("| {permission} |")), "{route} is documented with another permission");
    }
    Ok(())
}
