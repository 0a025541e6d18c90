//! No output, server log or diagnostics file contains a secret.

use duramen_tests::Authority;

use super::*;

#[test]
fn planted_secrets_appear_in_no_output() -> Result<()> {
    if !duramen_tests::has_tools(&["openssl"]) {
        return Ok(());
    }
    let authority = Authority::new()?;
    let bucket = duramen_tests::s3_server()?.bucket()?;
    let pair = authority.for_loopback()?;
    let (directory, mut node) = start_with_tokens(|settings| {
        tls::with_certificate(settings, "listen", &pair)
            .archive_in(&bucket, "secrets")
            .set("telemetry.log_level", "debug,duramen=trace,duramen_node=trace")
    })?;
    let tool = tls::trusting(&node, &authority.file())?;
    let token = tool.clone().line("token create shop --allow read").succeed()?.trim().to_owned();
    let key = std::fs::read_to_string(&pair.key)?;
    let mut runs = vec![tool.clone().line("read absent").variable("DURAMEN_TOKEN", &token)];
    runs.push(tool.clone().line("status").variable("DURAMEN_TOKEN", &token[..70]));
    tool.clone().line(&format!("stream create {token}")).succeed()?;
    for line in [
        &format!("status --token-file {token}"),
        &format!("token revoke {token}"),
        "token list --json",
        &format!("token whoami {token}"),
        "token revoke shop",
        "audit --json",
        "read access~0 --tenant duramen",
    ] {
        runs.push(tool.clone().line(line));
    }
    runs.push(tool.clone().line("status").variable("DURAMEN_TOKEN", &token));
    let nobody = duramen_tests::free_addresses::<1>()?[0];
    for option in ["stream list --endpoint", "status --admin"] {
        let url = format!("https://user:{}@{nobody}", &token[8..]);
        runs.push(Tool::at(&duramen_tests::programs()?.duramenctl).line(option).args([url]));
    }
    let away = format!("s3://b/p?endpoint=http://user:{}@{nobody}&region=x&attempts=1", &token[8..]);
    runs.push(Tool::restore(&away)?.bucket(&bucket).line("list"));
    // AWS secret keys can contain slashes.
    let keyed = format!("s3://key:{}/x@b/p?endpoint=http://{nobody}&region=x", &token[8..]);
    let programs = duramen_tests::programs()?;
    for url in [&keyed, &keyed.replace("key:", "key:/")] {
        runs.push(Tool::restore(&format!("{url}&attempts=1"))?.bucket(&bucket).line("list"));
    }
    runs.push(Tool::at(&programs.duramen_archiver).bucket(&bucket).args(["--archive", &keyed, "orphans"]));
    for program in [&programs.duramen, &programs.duramen_restore, &programs.duramen_archiver] {
        runs.push(Tool::at(program).args([&token]));
    }
    let validate = Tool::node()?.bucket(&bucket).line("--validate");
    for setting in [
        format!("listen.key={key}"),
        format!("access.admin_token_file={token}"),
        format!("access.tokens={token}"),
        format!("telemetry.otlp_endpoint=http://{nobody}/?api_key={}", &token[8..]),
        format!("telemetry.otlp_endpoint=https://{nobody}/?api_key= {}", &token[8..]),
        format!("archive.endpoint=http://{nobody}/?signature={}", &token[8..]),
        format!("archive.endpoint=https://user:{}@127.0.0.1", &token[8..]),
        format!("archive.url={}", away.replace("http://user:", "http%3A%2F%2Fuser%3A").replace('@', "%40")),
        format!("archive.url={}", away.replace("http://user:", "http%3A//user%3A").replace('@', "%40")),
        format!("archive.url={}", away.replace("://user:", "%3a%2f%2fuser%3a").replace('@', "%40")),
        format!("archive.url={}", away.replace("user:", "user%3A").replace('@', "%40")),
        format!("archive.url={}", away.replace("http://", "")),
        format!("archive.url={}", away.replace("user:", "user:x&")),
        format!("archive.url={}", away.replace("user:", "user:\"")),
        format!("archive.url={}", away.replace("http://", "http:/")),
        format!("archive.url=s3://b/p?endpoint=http%3A%2F%2F{nobody}%2F%3Fkey%3D{}", &token[8..]),
        format!("archive.url={}", keyed.replace("key:", "key:/")),
        format!("archive.endpoint={nobody}/?key={}", &token[8..]),
        format!("archive.endpoint=user:{}@{nobody}", &token[8..]),
        format!("archive.endpoint=http://user:{}/x@{nobody}", &token[8..]),
        format!("archive.endpoint=http://user:{}\"x@{nobody}", &token[8..]),
        format!("telemetry.otlp_endpoint=http://user:12/{}@{nobody}", &token[8..]),
    ] {
        runs.push(validate.clone().args(["--set", &setting]));
    }
    runs.push(validate.line(&format!("--set listen.certificate={0} --set listen.key={0}", pair.key)));
    let mut output =
        runs.iter().map(|tool| Ok(format!("{:?}\n", tool.run()?))).collect::<Result<String>>()?;
    output += &expect_status(&node, &token, "GET default/streams", 400)?;

    let file = directory.path().join("diagnostics.json");
    tool.line("diagnostics").args([&file]).succeed()?;
    let pages: Value = serde_json::from_slice(&std::fs::read(file)?)?;
    assert_eq!(pages["/admin/config"]["listen.key"], pair.key);
    assert!(pages["/metrics"].to_string().contains("duramen_build_info"));
    output += &(pages.to_string() + &std::fs::read_to_string(node.data().join("access.json"))?);
    node.terminate()?;
    output += &node.process().output();
    let (_, of_store) = bucket
        .environment()
        .into_iter()
        .find(|(name, _)| name == "AWS_SECRET_ACCESS_KEY")
        .context("it has a key")?;
    for secret in [&token[10..40], &node.first_token()[10..40], &key[100..130], &of_store] {
        assert_eq!(output.lines().filter(|line| line.contains(secret)).collect::<Vec<_>>(), [""; 0]);
    }
    Ok(())
}

#[test]
fn cpu_and_heap_profiles_contain_function_names() -> Result<()> {
    let (_directory, node) =
        start_with_tokens(|settings| settings.set("access.tokens", "off").set("archive.url", ""))?;
    let load = duramen_tests::Load::start(&node.client_url(), &[("s", "local")], 4000);
    for kind in ["cpu", "heap"] {
        eventually(|| {
            let stacks = ctl(&node, &format!("profile {kind} - --seconds 1"))?;
            assert!(
                stacks
                    .lines()
                    .all(|line| line.rsplit(' ').next().is_some_and(|weight| weight.parse::<u64>().is_ok()))
            );
            // A busy machine yields few samples, so any crate of the write path will do.
            let crates = ["duramen_streams::", "duramen_replication::", "duramen_wal::"];
            ensure!(crates.iter().any(|name| stacks.contains(name)), "{stacks}");
            Ok(())
        })?;
    }
    load.stop().map(drop)
}
