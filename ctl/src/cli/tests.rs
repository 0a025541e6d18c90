use clap::CommandFactory as _;
use duramen_client::ConfigChange;
use duramen_types::RescuePolicy;

use super::*;
use crate::connection::check_options;

/// The width at which manual pages are generated. clap would wrap a longer example, which then couldn't be pasted.
const MAX_EXAMPLE_WIDTH: usize = 76;

/// Returns `command` and all visible commands below it, each with its path of subcommand names.
fn visible_commands(command: &clap::Command, path: &[String]) -> Vec<(Vec<String>, clap::Command)> {
    let mut found = vec![(path.to_vec(), command.clone())];
    for subcommand in command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set()) {
        found.extend(visible_commands(subcommand, &[path, &[subcommand.get_name().to_owned()]].concat()));
    }
    found
}

/// Returns the words of each `duramenctl` command in the "Examples:" section of a help text.
fn example_commands(help: &str) -> Vec<Vec<String>> {
    let lines = help.lines().skip_while(|line| *line != "Examples:").skip(1);
    let lines: Vec<&str> = lines.take_while(|line| !line.is_empty()).collect();
    let mut commands = Vec::new();
    for line in &lines {
        assert!(line.starts_with("  ") && line.len() <= MAX_EXAMPLE_WIDTH, "{line}");
    }
    for line in lines.join("\n").replace("\\\n", " ").lines().filter(|line| !line.starts_with("  #")) {
        assert!(line.contains("duramenctl "), "{line}");
        for part in line.split(['|', '>']).filter(|part| part.trim_start().starts_with("duramenctl ")) {
            commands.push(part.split_whitespace().map(|word| word.trim_matches('\'').to_owned()).collect());
        }
    }
    commands
}

/// Returns the canonical names of the subcommands that a command line selects.
fn path_of<T: AsRef<str>>(words: &[T]) -> Vec<String> {
    let matches = Cli::command().try_get_matches_from(words.iter().map(AsRef::as_ref)).unwrap();
    let levels = std::iter::successors(matches.subcommand(), |(_, matches)| matches.subcommand());
    levels.map(|(name, _)| name.to_owned()).collect()
}

#[test]
fn every_visible_command_has_examples_that_parse() {
    for (path, _) in visible_commands(&Cli::command(), &[]) {
        let words = ["duramenctl"].into_iter().chain(path.iter().map(String::as_str)).chain(["--help"]);
        let help = Cli::command().term_width(1000).try_get_matches_from(words).unwrap_err().to_string();
        let examples = example_commands(&help);
        for example in &examples {
            let cli = Cli::try_parse_from(example).unwrap_or_else(|error| panic!("{example:?}: {error}"));
            check_options(&cli).unwrap_or_else(|error| panic!("{example:?}: {error}"));
            match &cli.command {
                Command::Read { args, .. } => drop(crate::read::Request::new(args, cli.as_json()).unwrap()),
                Command::Append { args, .. } => drop(crate::append::Plan::new(args, false).unwrap()),
                _ => {}
            }
        }
        assert!(
            examples.iter().any(|example| path_of(example).starts_with(&path)),
            "{path:?} has no example"
        );
    }
}

#[test]
fn every_visible_command_and_argument_is_described() {
    for (path, command) in visible_commands(&Cli::command(), &[]) {
        assert!(command.get_about().is_some(), "{path:?}");
        for argument in command.get_arguments() {
            assert!(argument.get_help().is_some(), "{path:?} {}", argument.get_id());
        }
    }
}

#[test]
fn usual_aliases_exist_for_every_verb() {
    let aliases =
        [("list", "ls"), ("delete", "rm"), ("revoke", "rm"), ("remove", "rm"), ("describe", "info")];
    for (path, command) in visible_commands(&Cli::command(), &[]) {
        for (_, alias) in aliases.iter().filter(|(name, _)| *name == command.get_name()) {
            assert!(command.get_visible_aliases().any(|found| found == *alias), "{path:?} lacks {alias}");
        }
    }
    assert_eq!(path_of(&["duramenctl", "produce", "orders"]), ["append"]);
    assert_eq!(path_of(&["duramenctl", "consume", "orders", "--offset", "5"]), ["read"]);
    assert_eq!(path_of(&["duramenctl", "topic", "add", "orders"]), ["stream", "create"]);
    assert_eq!(path_of(&["duramenctl", "ctx", "select", "dev"]), ["context", "use"]);
    assert_eq!(path_of(&["duramenctl", "cluster", "info"]), ["cluster", "status"]);
}

#[test]
fn old_command_names_parse_but_are_hidden() {
    let visible: Vec<_> = visible_commands(&Cli::command(), &[]).into_iter().map(|(path, _)| path).collect();
    for line in ["replicas", "rescued --give-up 2", "node leave 3", "snapshot"] {
        let words: Vec<_> = ["duramenctl"].into_iter().chain(line.split(' ')).collect();
        assert!(!visible.contains(&path_of(&words)), "{line}");
    }
}

#[test]
fn command_definition_is_consistent() {
    Cli::command().debug_assert();
}

fn set(args: &[&str]) -> Result<ConfigChange, clap::Error> {
    let args = ["duramenctl", "stream", "set", "orders"].iter().chain(args);
    match Cli::try_parse_from(args)?.command {
        Command::Stream { command: StreamCommand::Set { change, .. }, .. } => Ok(change.change()),
        other => panic!("{other:?}"),
    }
}

#[test]
fn stream_set_distinguishes_default_from_unchanged() {
    let change = set(&["--ack", "default", "--retention-age", "1h", "--retention-bytes", "none"]).unwrap();
    assert_eq!(
        change,
        ConfigChange {
            acknowledgement: Some(None),
            retention_age_seconds: Some(Some(3600)),
            retention_bytes: Some(None),
            compression: None,
            timestamps: None,
            rescue: None,
        }
    );
    let rescue = |choice| set(&["--rescue", choice]).map(|change| change.rescue);
    assert_eq!(rescue("append").unwrap(), Some(Some(RescuePolicy::Append)));
    assert_eq!(rescue("default").unwrap(), Some(None));
    assert!(set(&[]).is_err(), "a command without changes is a usage error");
    let message = set(&["--ack", "all"]).unwrap_err().to_string();
    for choice in ["local", "quorum", "archived", "default"] {
        assert!(message.contains(choice), "{message}");
    }
    assert!(set(&["--retention-age", "0s"]).is_err());
    assert!(set(&["--retention-bytes", "10GiB"]).is_ok());
}

#[test]
fn invalid_stream_name_is_rejected_by_the_parser() {
    for stream in ["a/b", "a~b", "", "..", "a b"] {
        let error = Cli::try_parse_from(["duramenctl", "stream", "describe", stream]).unwrap_err();
        assert!(error.to_string().contains("name"), "{error}");
    }
}

#[test]
fn health_wait_defaults_to_one_minute() {
    for (args, seconds) in [(&["--wait"][..], 60), (&["--wait", "10s"], 10), (&["--wait=10s"], 10)] {
        let args = ["duramenctl", "health"].iter().chain(args);
        let Command::Health { wait, .. } = Cli::try_parse_from(args).unwrap().command else {
            panic!("not a health command")
        };
        assert_eq!(wait, Some(Duration::from_secs(seconds)));
    }
}

#[test]
fn relative_time_is_not_parsed_as_a_flag() {
    let cli =
        Cli::try_parse_from(["duramenctl", "read", "orders", "--from", "-15m", "--as-of", "-1h"]).unwrap();
    let Command::Read { args, .. } = cli.command else { panic!("not a read") };
    assert_eq!((args.from.as_str(), args.as_of.as_deref()), ("-15m", Some("-1h")));
}
