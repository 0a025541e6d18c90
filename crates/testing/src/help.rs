//! Checks the help of a binary.

/// Checks that every command of the binary `name` has descriptions, and examples that parse.
pub fn check_help<Cli: clap::Parser>(name: &str) {
    check_command::<Cli>(&Cli::command(), name);
}

/// Checks the help of `command`, which is invoked as `path`, and of its visible subcommands.
fn check_command<Cli: clap::Parser>(command: &clap::Command, path: &str) {
    assert!(command.get_about().is_some(), "{path} has no description");
    for argument in command.get_arguments() {
        assert!(argument.get_help().is_some(), "{path}: {} has no description", argument.get_id());
    }
    let help = command.clone().term_width(0).render_long_help().to_string();
    let section = help.lines().skip_while(|line| *line != "Examples:").skip(1);
    let lines = section.take_while(|line| line.is_empty() || line.starts_with(' ')).map(str::trim);
    let examples: Vec<_> = lines.filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
    assert!(examples.iter().any(|example| example.starts_with(path)), "{path} has no example");
    for example in examples {
        let words = example.split_whitespace().take_while(|word| !["|", ">"].contains(word));
        let parsed = Cli::try_parse_from(words.map(|word| word.trim_matches('\''))).map(drop);
        assert!(parsed.is_ok(), "{example}: {parsed:?}");
    }
    for subcommand in command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set()) {
        check_command::<Cli>(subcommand, &format!("{path} {}", subcommand.get_name()));
    }
}
