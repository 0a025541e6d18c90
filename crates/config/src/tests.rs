use std::time::Duration;

use bytesize::ByteSize;

use super::*;

fn file(text: &str) -> Layers {
    Layers { file: Some(("duramen.toml".into(), text.to_owned())), ..Layers::default() }
}

fn problems(layers: &Layers) -> Vec<String> {
    match Loaded::from_layers(layers) {
        Ok(_) => Vec::new(),
        Err(problems) => problems.0.iter().map(ToString::to_string).collect(),
    }
}

/// Asserts the location and key of each problem, and that its message names the given facts.
#[track_caller]
fn assert_problems(layers: &Layers, expected: &[(&str, &str, &[&str])]) {
    let Problems(found) = Loaded::from_layers(layers).unwrap_err();
    assert_eq!(found.len(), expected.len(), "{found:?}");
    for (problem, (at, key, facts)) in found.iter().zip(expected) {
        assert_eq!((problem.at.to_string().as_str(), problem.key.as_str()), (*at, *key));
        assert!(facts.iter().all(|fact| problem.message.contains(fact)), "{problem}");
    }
}

/// Whether one comment line of a TOML document names all `facts`.
fn has_comment(toml: &str, facts: &[&str]) -> bool {
    toml.lines().any(|line| line.starts_with('#') && facts.iter().all(|fact| line.contains(fact)))
}

fn pairs(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
    pairs.iter().map(|(a, b)| ((*a).to_owned(), (*b).to_owned())).collect()
}

#[test]
fn defaults_are_valid() {
    assert_eq!(problems(&Layers::default()), Vec::<String>::new());
}

#[test]
fn each_error_is_reported_with_its_line() {
    let layers = file(
        "[node]\n\
         id = \"one\"\n\
         \n\
         [wal]\n\
         segment_sise = \"64MiB\"\n\
         fsync = \"always\"\n\
         [cluster]\n\
         shards = 300\n",
    );
    assert_problems(
        &layers,
        &[
            ("duramen.toml:2", "node.id", &["string", "number"]),
            ("duramen.toml:5", "wal.segment_sise", &["wal.segment_size"]),
            ("duramen.toml:8", "cluster.shards", &["300", "1", "256"]),
        ],
    );
}

#[test]
fn syntax_error_does_not_hide_later_errors() {
    assert_problems(
        &file("[node]\nid = = 3\n[log]\nrecord_limit = \"lots\"\n"),
        &[("duramen.toml:2", "", &[]), ("duramen.toml:4", "log.record_limit", &["\"lots\"", "64MiB"])],
    );
}

#[test]
fn syntax_error_is_reported_once() {
    for text in [
        "[node\ndata = \"/data\"\nid = 1\n",
        "[node\n\ndata = \"/data\"\n[log]\nrecord_limit = \"1MiB\"\n",
        "[[node]\ndata = \"/data\"\n",
        "[node.]\ndata = \"/data\"\n",
        "[]\ndata = \"/data\"\n",
        "[node] data = \"/data\"\n",
        "[node]\ndata = \"/data\nid = 1\n",
        "[node]\ndata = /data\nid = 1\n",
        "[node]\ndata \"/data\"\nid = 1\n",
        "[node]\ndata: /data\nid = 1\n",
        "[node]\nid = 1\nid = 1\n",
        "[node]\nid = 1\n[node]\ndata = \"/data\"\n",
        "node]\ndata = \"/data\"\n",
        "[archive]\nurl = \"\"\"file:///a\"\n[log]\nrecord_limit = \"1MiB\"\n",
    ] {
        let found = problems(&file(text));
        assert_eq!(found.len(), 1, "{text}{found:#?}");
    }
}

#[test]
fn unknown_sections_and_values_outside_a_section_are_reported() {
    assert_problems(
        &file("id = 3\n[nodes]\nid = 3\n[log.more]\nx = 1\n"),
        &[
            ("duramen.toml:1", "id", &["[node]"]),
            ("duramen.toml:2", "nodes", &["node", "wal", "archive"]),
            ("duramen.toml:4", "log.more", &["[log]", "record_limit"]),
        ],
    );
}

#[test]
fn later_layer_wins_and_its_source_is_shown() {
    let mut layers = file("[wal]\nsegment_size = \"64MiB\"\nreserve = \"1GiB\"\ncache = \"32MiB\"\n");
    layers.environment = pairs(&[
        ("DURAMEN_WAL__RESERVE", "2GiB"),
        ("DURAMEN_WAL__CACHE", "16MiB"),
        ("DURAMEN_CONFIG", "elsewhere.toml"),
        ("PATH", "/bin"),
    ]);
    layers.flags = vec![("--set".into(), "wal.cache".into(), "8MiB".into())];
    let loaded = Loaded::from_layers(&layers).unwrap();
    let wal = &loaded.config.wal;
    assert_eq!(
        [wal.segment_size, wal.reserve, wal.cache],
        [ByteSize::mib(64), ByteSize::gib(2), ByteSize::mib(8)]
    );
    let shown = loaded.show();
    for (value, origin) in [
        ("segment_size = \"64MiB\"", "duramen.toml:2"),
        ("reserve = \"2GiB\"", "DURAMEN_WAL__RESERVE"),
        ("cache = \"8MiB\"", "--set"),
        ("fsync = \"always\"", "default"),
    ] {
        let line = shown.lines().find(|line| line.starts_with(value)).unwrap_or_else(|| panic!("{shown}"));
        assert!(line.ends_with(&format!("# {origin}")), "{line}");
    }
}

#[test]
fn archive_alias_is_read_and_branch_variable_is_ignored() {
    let environment = [("DURAMEN_BRANCH", "trial"), ("DURAMEN_ARCHIVE", "file:///there")];
    let mut layers = Layers { environment: pairs(&environment), ..Layers::default() };
    let loaded = Loaded::from_layers(&layers).unwrap();
    assert_eq!(loaded.config.archive.url.as_deref(), Some("file:///there"));
    assert_eq!(loaded.source("archive.url"), &Source::Environment("DURAMEN_ARCHIVE".to_owned()));
    // `DURAMEN_BRANCH` is meant for duramen-restore. After a restore, the node takes its branch from the data directory.
    assert_eq!(loaded.config.archive.branch, None);
    assert_eq!(loaded.source("archive.branch"), &Source::Default);
    // It is not mistaken for a setting with a missing underscore either, whatever its value.
    let layers_of_restore = Layers { environment: pairs(&[("DURAMEN_BRANCH", "a b")]), ..Layers::default() };
    Loaded::from_layers(&layers_of_restore).unwrap();
    // The full name takes precedence over the alias, whatever their order in the environment.
    layers.environment.insert(0, ("DURAMEN_ARCHIVE__URL".into(), "file:///here".into()));
    let loaded = Loaded::from_layers(&layers).unwrap();
    assert_eq!(loaded.config.archive.url.as_deref(), Some("file:///here"));
}

#[test]
fn variable_with_a_missing_underscore_is_an_error() {
    let environment = [("DURAMEN_ARCHIVE_URL", "file:///there"), ("DURAMEN_POWER_CUTS", "3")];
    let layers = Layers { environment: pairs(&environment), ..Layers::default() };
    assert_problems(&layers, &[("DURAMEN_ARCHIVE_URL", "archive.url", &["DURAMEN_ARCHIVE__URL"])]);
    let others = [("DURAMEN_DATA_DIR", "/data"), ("DURAMEN_PORT", "tcp://10.96.0.7:7700")];
    let loaded = Loaded::from_layers(&Layers { environment: pairs(&others), ..Layers::default() }).unwrap();
    let unread: Vec<_> = loaded.unread.iter().map(|unread| unread.name.as_str()).collect();
    assert_eq!(unread, ["DURAMEN_DATA_DIR"], "it is reported, but is not an error");
}

#[test]
fn shown_configuration_round_trips() {
    let flags = vec![
        ("--archive".into(), "archive.url".into(), "s3://bucket/pre \"fix\"".into()),
        ("--set".into(), "local_retention.age".into(), "36h".into()),
        ("--set".into(), "log.append_timeout".into(), "1500ms".into()),
        ("--set".into(), "log.record_limit".into(), "1000001B".into()),
    ];
    let loaded = Loaded::from_layers(&Layers { flags, ..Layers::default() }).unwrap();
    let again = Loaded::from_layers(&file(&loaded.show())).unwrap();
    assert_eq!(again.config, loaded.config);
    assert_eq!(again.config.local_retention.age, Some(Duration::from_secs(36 * 3600)));
}

#[test]
fn show_adds_up_the_memory_budgets() {
    let shown = |text: &str| Loaded::from_layers(&file(text)).unwrap().show();
    let without =
        shown("[wal]\ncache = \"100MiB\"\n[log]\nbyte_budget = \"50MiB\"\n[listen]\nreaders = 10\n");
    assert!(has_comment(&without, &[" 240 MiB"]), "{without}");
    let with = shown("[archive]\nurl = \"file:///a\"\n");
    assert!(
        has_comment(&with, &[" 1024 MiB"]) && has_comment(&with, &[" 128 MiB", "archive.uploads"]),
        "{with}"
    );
}

#[test]
fn errors_name_their_variable_or_flag() {
    let layers = Layers {
        environment: pairs(&[("DURAMEN_LOG__RECORDLIMIT", "1MiB"), ("DURAMEN_ARCHIVE__SEGMENT_AGE", "soon")]),
        flags: vec![("--node-id".into(), "node.id".into(), "0".into())],
        ..Layers::default()
    };
    assert_problems(
        &layers,
        &[
            ("DURAMEN_ARCHIVE__SEGMENT_AGE", "archive.segment_age", &["\"soon\"", "10s"]),
            ("DURAMEN_LOG__RECORDLIMIT", "log.recordlimit", &["log.record_limit"]),
            ("--node-id", "node.id", &["281474976710655"]),
        ],
    );
}

#[test]
fn non_loopback_address_requires_allow_insecure() {
    let text = "[listen]\nclients = \"0.0.0.0:7700\"\n";
    assert_problems(
        &file(text),
        &[("duramen.toml:2", "listen.clients", &["0.0.0.0:7700", "--allow-insecure-listen"])],
    );
    assert_eq!(problems(&file(&format!("{text}allow_insecure = true\n"))), Vec::<String>::new());
    assert_eq!(problems(&file("[listen]\nclients = \"[::1]:7700\"\n")), Vec::<String>::new());
}

#[test]
fn planned_features_are_rejected_as_unavailable() {
    for text in [
        "[archive]\nencryption_key = \"x\"\n",
        "[encryption]\nkey = \"x\"\n",
        "[archive]\nmerge_fan_in = 32\n",
    ] {
        let found = problems(&file(text));
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].contains("available"), "{found:?}");
    }
    assert!(problems(&file("[access]\ntoken = \"require\"\n"))[0].contains("access.tokens"));
}

#[test]
fn encryption_setting_is_never_ignored() {
    let with = |text: &str, name: &str, value: &str| {
        problems(&Layers { environment: vec![(format!("DURAMEN_{name}"), value.to_owned())], ..file(text) })
    };
    let plain = "[archive]\nurl = \"s3://b/p\"\n";
    let encrypted = "[archive]\nurl = \"s3://b/p?key=file:/k\"\n";
    for (text, name, value) in [
        (plain, "ENCRYPTION_ENABLED", "true"),
        (plain, "KMS_KEY_ID", "hunter2"),
        (plain, "ARCHIVE_KEY", "file:/k"),
        (plain, "ARCHIVE_KEY_FILE", "/k"),
        (plain, "KEY", "file:/k"),
        (plain, "ARCHIVE__ENCRYPT", "true"),
        (plain, "ARCHIVE__KEY", ""),
        (plain, "ARCHIVE__KEY", "hunter2"),
        (plain, "ARCHIVE__KEY_ID", &"a".repeat(32)),
        (plain, "ARCHIVE__SINGLE_KEY", "true"),
        ("", "ARCHIVE__KEY", "file:/k"),
        (encrypted, "ARCHIVE", "s3://b/p"),
        (encrypted, "ARCHIVE__KEY", "file:/other"),
        (encrypted, "NODE__DATA", "/"),
    ] {
        let found = with(text, name, value);
        assert!(
            found.len() == 1 && found[0].contains("archive.key") && !found[0].contains("hunter2"),
            "{name}: {found:?}"
        );
    }
    for (name, value) in
        [("ARCHIVE__KEY", "file:/k"), ("ARCHIVE__KEY_ID", "none"), ("ENCRYPTED_SERVICE_HOST", "10.0.0.1")]
    {
        assert_eq!(with(plain, name, value), [""; 0]);
    }
}

#[test]
fn conflicting_settings_are_reported() {
    let found = problems(&file(
        "[log]\nrecord_limit = \"20MiB\"\nbyte_budget = \"5MiB\"\ndefault_acknowledgement = \"archived\"\n\
         [wal]\nsegment_size = \"15MiB\"\n[listen]\nadmin = \"127.0.0.1:7700\"\n",
    ));
    let keys: Vec<_> = found.iter().map(|line| line.split(": ").nth(1).unwrap()).collect();
    assert_eq!(
        keys,
        [
            "log.record_limit",
            "log.byte_budget",
            "log.default_acknowledgement",
            "wal.segment_size",
            "listen.admin"
        ]
    );
}

#[test]
fn archive_url_is_validated_without_leaking_credentials() {
    let of = |url: &str| problems(&file(&format!("[archive]\nurl = \"{url}\"\n")));
    for good in ["s3://bucket", "s3://bucket/a/b", "gs://b/p", "az://c/p", "file:///srv/archive", "memory:"] {
        assert_eq!(of(good), Vec::<String>::new(), "{good}");
    }
    for (bad, part) in [
        ("bucket/prefix", "relative URL without a base"),
        ("s3:///prefix", "no bucket"),
        ("https://bucket", "\"https\""),
        ("file:///", "root"),
        ("s3://key:hunter2@bucket/p", "credentials"),
    ] {
        let found = of(bad).join("\n");
        assert!(found.contains(part), "{bad}: {found}");
        assert!(!found.contains("hunter2"), "{found}");
    }
}

#[test]
fn plaintext_endpoint_requires_loopback_or_allow_http() {
    let of = |text: &str| problems(&file(&format!("[archive]\n{text}\n")));
    for good in [
        "endpoint = \"http://127.0.0.1:9000\"",
        "endpoint = \"http://localhost:9000\"",
        "endpoint = \"http://[::1]:9000\"",
        "endpoint = \"https://store.example\"",
        "endpoint = \"http://store.example\"\nallow_http = true",
    ] {
        assert_eq!(of(good), Vec::<String>::new(), "{good}");
    }
    assert!(of("endpoint = \"http://store.example\"").join("").contains("archive.allow_http"));
    assert!(of("endpoint = \"store.example:9000\"").join("").contains("https://store.example:9000"));
}

#[test]
fn schedules_and_log_levels_are_checked() {
    assert_problems(
        &file("[archive]\nsnapshot_schedule = \"hourly-ish\"\n[telemetry]\nlog_level = \"duramen=loud\"\n"),
        &[
            ("duramen.toml:2", "archive.snapshot_schedule", &["\"hourly-ish\"", "cron"]),
            ("duramen.toml:4", "telemetry.log_level", &[]),
        ],
    );
    for (level, part) in
        [("loud", "loud"), ("inof", "inof"), ("duramen=debug,wran", "wran"), ("duramen", "duramen")]
    {
        let layers = file(&format!("[telemetry]\nlog_level = \"{level}\"\n"));
        assert_problems(
            &layers,
            &[("duramen.toml:2", "telemetry.log_level", &[&format!("{part:?}"), "off", "trace"])],
        );
    }
    for level in ["info", "WARN", "info,duramen=debug", "off", "warn,duramen::node=trace"] {
        assert_eq!(problems(&file(&format!("[telemetry]\nlog_level = \"{level}\"\n"))), Vec::<String>::new());
    }
}

#[test]
fn committed_reference_page_is_up_to_date() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/configuration.md");
    if std::env::var_os("DURAMEN_REGENERATE_DOCS").is_some_and(|value| value == "1") {
        #[expect(clippy::disallowed_methods, reason = "a page of the manual needs no durability")]
        std::fs::write(path, reference()).unwrap();
    }
    let committed = std::fs::read_to_string(path).unwrap_or_default();
    assert!(
        committed == reference(),
        "docs/reference/configuration.md is out of date; run: DURAMEN_REGENERATE_DOCS=1 cargo test -p duramen-config"
    );
}

fn flags(settings: &[(&str, &str)]) -> Layers {
    let flags =
        settings.iter().map(|(key, value)| ("--set".to_owned(), (*key).to_owned(), (*value).to_owned()));
    Layers { flags: flags.collect(), ..Layers::default() }
}

#[test]
fn every_address_setting_rejects_malformed_values() {
    let accepted: Vec<_> = [
        ("cluster.join", "a:1 b:2 c:3"),
        ("cluster.join", "a:1;b:2;c:3"),
        ("cluster.join", "http://a:1"),
        ("cluster.join", "n1=http://a:1"),
        ("cluster.join", "a:1,b:2,a:1"),
        ("listen.advertise_peers", "a"),
        ("listen.advertise_peers", "a:0"),
        ("listen.advertise_peers", "a:1,b:2"),
        ("listen.advertise_peers", "http://a:1"),
        ("listen.peers", "127.0.0.1:7700"),
        ("listen.peers", "127.0.0.1:7702"),
        ("listen.peers", "127.0.0.1:1 127.0.0.1:2"),
        ("listen.clients", "127.0.0.1:1;127.0.0.1:2"),
        ("listen.admin", "http://127.0.0.1:1"),
        ("archive.endpoint", "https://a,b:9000"),
        ("telemetry.otlp_endpoint", "http://a;b:4317"),
    ]
    .into_iter()
    .filter(|setting| {
        let problems = Loaded::from_layers(&flags(&[*setting])).err();
        !problems.is_some_and(|problems| problems.0.iter().all(|problem| problem.key == setting.0))
    })
    .collect();
    assert_eq!(accepted, []);
}

#[test]
fn well_formed_addresses_load_and_the_advertised_one_is_trimmed() {
    let loaded = Loaded::from_layers(&flags(&[
        ("cluster.join", "app_duramen_1:7701, [::1]:7701,::1:7702"),
        ("listen.advertise_peers", "app_duramen_1:7701\n"),
        ("archive.endpoint", "https://app_minio_1:9000"),
        ("telemetry.otlp_endpoint", "http://[::1]:4317"),
    ]));
    assert_eq!(loaded.unwrap().config.listen.advertise_peers.as_deref(), Some("app_duramen_1:7701"));
}
