use std::io::Write as _;

use clap::Parser as _;

use super::*;

fn parse(line: &str) -> Result<Cli, clap::Error> {
    let words = line.split_whitespace();
    let cli = Cli::try_parse_from(words.clone()).map_err(|error| explain_usage_error(error, words))?;
    check_options(&cli).map(|()| cli)
}

fn connection(line: &str) -> Result<Connection, clap::Error> {
    let variable = |name: &str| (name == "DURAMEN_ENDPOINT").then(|| "http://variable:1".to_owned());
    Ok(Connection::new(&parse(line)?, &variable).unwrap())
}

const CONTEXTS: &str = "
current = 'prod'
[contexts.prod]
endpoint = 'https://a.invalid:7700,https://b.invalid:7700'
admin = 'https://a.invalid:7702'
token_file = '/prod.token'
ca = '/prod.pem'
tenant = 'acme'
[contexts.dev]
endpoint = 'dev.invalid:7700'
admin = 'dev.invalid:7702'
";

/// Resolves a command line with a contexts file. `line` may start with environment variables, as in a shell.
fn resolve(contexts: &str, line: &str) -> Result<Connection, CommandError> {
    let directory = tempfile::tempdir().unwrap();
    std::fs::create_dir(directory.path().join("duramen")).unwrap();
    let mut file = std::fs::File::create(directory.path().join("duramen/contexts.toml")).unwrap();
    file.write_all(contexts.as_bytes()).unwrap();
    let (variables, command) = line.split_at(line.find("duramenctl").unwrap());
    let environment = |name: &str| match name {
        "XDG_CONFIG_HOME" => Some(directory.path().display().to_string()),
        _ => {
            variables.split(' ').find_map(|word| Some(word.strip_prefix(name)?.strip_prefix('=')?.to_owned()))
        }
    };
    Connection::new(&parse(command).unwrap(), &environment)
}

#[test]
fn options_come_from_either_position_or_the_environment() {
    for (line, expected) in [
        ("duramenctl read s", "http://variable:1"),
        ("duramenctl --endpoint http://a:1 read s", "http://a:1"),
        ("duramenctl read s --endpoint http://a:1", "http://a:1"),
        ("duramenctl stream list --endpoint http://a:1", "http://a:1"),
        ("duramenctl stream list --endpoint localhost:7700", "http://localhost:7700"),
        ("duramenctl stream --endpoint http://a:1 list", "http://a:1"),
        ("duramenctl --endpoint http://b:1 stream list --endpoint http://a:1", "http://a:1"),
    ] {
        assert_eq!(connection(line).unwrap().endpoint, expected, "{line}");
    }
    assert_eq!(connection("duramenctl archive flush").unwrap().admin, DEFAULT_ADMIN);
    assert_eq!(connection("duramenctl archive flush --admin http://a:1").unwrap().admin, "http://a:1");
    let tenant = |line| connection(line).unwrap().tenant.map(|tenant| tenant.to_string());
    assert_eq!(tenant("duramenctl --tenant acme stream list").as_deref(), Some("acme"));
    assert_eq!(tenant("duramenctl stream list --tenant acme").as_deref(), Some("acme"));
    assert_eq!(tenant("duramenctl stream list"), None);
    let timeout = |line| connection(line).unwrap().timeout;
    assert_eq!(timeout("duramenctl read s --timeout 5m"), Some(Duration::from_secs(300)));
    assert_eq!(timeout("duramenctl --timeout 1s archive flush"), Some(Duration::from_secs(1)));
    assert_eq!(timeout("duramenctl status"), None);
    assert!(connection("duramenctl status --timeout 0s").is_err());
    assert!(connection("duramenctl --timeout 1s completions bash").is_err());
}

#[test]
fn ignored_variables_are_reported_only_if_relevant() {
    let ignored_variables = |line: &str| {
        let cli = Cli::try_parse_from(line.split_whitespace()).unwrap();
        let variable = |name: &str| ["DURAMEN_URL", "DURAMEN_TENANT"].contains(&name).then(String::new);
        let to = Connection::new(&cli, &variable).unwrap();
        to.ignored_variables(&cli, &variable)
    };
    let url = ("DURAMEN_URL", "DURAMEN_ENDPOINT");
    let tenant = ("DURAMEN_TENANT", "--tenant");
    assert_eq!(ignored_variables("duramenctl stream list"), [url, tenant]);
    assert_eq!(ignored_variables("duramenctl stream list --endpoint http://a:1"), [tenant]);
    assert_eq!(ignored_variables("duramenctl stream list --tenant acme"), [url]);
    assert_eq!(ignored_variables("duramenctl tenant list"), [url]);
    assert_eq!(ignored_variables("duramenctl status"), []);
}

#[test]
fn option_without_effect_is_a_usage_error() {
    for (option, commands) in [
        ("--admin http://a:1", ["read s", "append s", "stream list", "tenant list", "restore-point list"]),
        ("--tenant acme", ["status", "tenant list", "restore-point list", "snapshot", "completions bash"]),
        ("--endpoint http://a:1", ["status", "metrics", "health", "archive status", "completions bash"]),
    ] {
        for command in commands {
            for line in [format!("duramenctl {option} {command}"), format!("duramenctl {command} {option}")] {
                let error = connection(&line).expect_err(&line);
                assert_eq!(error.exit_code(), 2, "{line}");
                let name = option.split(' ').next().unwrap();
                assert!(error.to_string().contains(name), "{line}: {error}");
            }
        }
    }
}

#[test]
fn option_of_the_wrong_port_names_the_right_one() {
    for (line, expected) in [
        ("duramenctl status --endpoint a:1", "use --admin"),
        ("duramenctl cluster status -e a:1", "use --admin"),
        ("duramenctl archive flush --endpoint=a:1", "use --admin"),
        ("duramenctl -e a:1 health", "use --admin"),
        ("duramenctl tenant limit acme -e a:1", "use --admin"),
        ("duramenctl consume s --admin a:1", "use --endpoint"),
        ("duramenctl --admin a:1 stream ls", "use --endpoint"),
        ("duramenctl version --endpoint a:1", "unexpected argument"),
    ] {
        let error = parse(line).unwrap_err();
        assert!(error.exit_code() == 2 && error.to_string().contains(expected), "{line}: {error}");
    }
}

#[test]
fn address_precedence_is_flag_variable_context_default() {
    for (contexts, line, expected) in [
        (CONTEXTS, "DURAMEN_ADMIN=v:1 duramenctl status --admin f:1", "http://f:1"),
        (CONTEXTS, "DURAMEN_ADMIN=v:1 duramenctl status --context dev", "http://dev.invalid:7702"),
        (CONTEXTS, "DURAMEN_ADMIN=v:1 duramenctl status", "http://v:1"),
        (CONTEXTS, "DURAMEN_CONTEXT=prod duramenctl status --context dev", "http://dev.invalid:7702"),
        (CONTEXTS, "DURAMEN_CONTEXT=dev duramenctl status", "http://dev.invalid:7702"),
        (CONTEXTS, "duramenctl status", "https://a.invalid:7702"),
        ("", "duramenctl status", DEFAULT_ADMIN),
    ] {
        assert_eq!(resolve(contexts, line).unwrap().admin, expected, "{line}");
    }
}

#[test]
fn context_credentials_stay_with_the_hosts_of_the_context() {
    let token = Some("/prod.token");
    let ca = Some("/prod.pem");
    for (line, expected) in [
        ("duramenctl read s", [token, ca]),
        ("duramenctl status --admin https://b.invalid:7702", [token, ca]),
        ("DURAMEN_ADMIN=https://c.invalid duramenctl read s", [token, ca]),
        ("duramenctl read s -e https://c.invalid -t acme", [None, None]),
        ("DURAMEN_TOKEN=t DURAMEN_CA=c duramenctl read s --context prod", [token, ca]),
        ("DURAMEN_ADMIN=https://c.invalid duramenctl status", [None, None]),
        ("duramenctl read s -e https://c.invalid --context prod", [token, ca]),
        ("DURAMEN_CONTEXT=prod duramenctl read s -e https://c.invalid", [token, ca]),
        ("duramenctl read s --token-file t --ca c", [Some("t"), Some("c")]),
        ("DURAMEN_TOKEN=t duramenctl read s", [None, ca]),
        ("DURAMEN_TOKEN_FILE=t DURAMEN_CA=c duramenctl read s", [None, None]),
    ] {
        let to = resolve(CONTEXTS, line).unwrap();
        assert_eq!([to.token_file, to.ca], expected.map(|path| path.map(PathBuf::from)), "{line}");
    }
}

#[test]
fn context_tenant_applies_only_to_single_tenant_commands() {
    for (line, expected) in [
        ("duramenctl stream ls", Some("acme")),
        ("duramenctl stream ls -t other", Some("other")),
        ("duramenctl audit -e c.invalid", None),
        ("duramenctl audit", None),
        ("duramenctl append --import --all", None),
    ] {
        let tenant = resolve(CONTEXTS, line).unwrap().tenant;
        assert_eq!(tenant.map(|tenant| tenant.to_string()).as_deref(), expected, "{line}");
    }
}

#[test]
fn unclear_cluster_or_tenant_is_a_usage_error() {
    for (line, fact) in [
        ("DURAMEN_CONTEXT=dev DURAMEN_ENDPOINT=c.invalid duramenctl stream rm s", "DURAMEN_ENDPOINT"),
        ("DURAMEN_ENDPOINT=c.invalid duramenctl stream rm s", "acme"),
        ("duramenctl stream rm s -e c.invalid", "acme"),
    ] {
        let error = resolve(CONTEXTS, line).expect_err(line);
        assert!(error.is_usage() && error.message().contains(fact), "{line}: {error}");
    }
}

#[test]
fn ignored_current_context_is_reported() {
    let warnings = |line| resolve(CONTEXTS, line).unwrap().warnings;
    assert!(warnings("duramenctl status --admin c.invalid").concat().contains("--context prod"));
    assert!(warnings("duramenctl status --admin b.invalid").is_empty());
}

#[test]
fn missing_token_file_names_the_context() {
    let line = "duramenctl status";
    let error = resolve(CONTEXTS, line).unwrap().with_credentials(&parse(line).unwrap()).unwrap_err();
    assert!(error.to_string().contains("context show prod"), "{error}");
}

#[test]
fn commands_of_other_tools_point_to_the_right_one() {
    for (line, expected) in [
        ("duramenctl restore --latest", "duramen-restore"),
        ("duramenctl serve", "`duramen serve`"),
        ("duramenctl profile use dev", "duramenctl context"),
    ] {
        let error = parse(line).unwrap_err();
        assert!(error.exit_code() == 2 && error.to_string().contains(expected), "{line}: {error}");
    }
}

#[test]
fn suggested_commands_repeat_the_connection_flags() {
    let to =
        resolve(CONTEXTS, "duramenctl -t acme stream rm s --context dev --ca it's.pem --timeout 1s").unwrap();
    assert_eq!(to.repeated_flags, r" --context dev --ca 'it'\''s.pem' --tenant acme");
}
