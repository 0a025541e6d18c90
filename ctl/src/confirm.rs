//! Asks before a destructive action.

use std::io::IsTerminal as _;

use crate::error::CommandError;

/// Asks `question` on the terminal, and fails unless the user confirms. `action` is a noun, such as `restore`.
pub fn confirm(action: &str, question: &str) -> Result<(), CommandError> {
    if !std::io::stdin().is_terminal() {
        return Err(CommandError::usage(
            format!("this {action} needs confirmation, but standard input is not a terminal"),
            "check the plan, and add --yes",
        ));
    }
    eprint!("{question} [y/N] ");
    let mut response = String::new();
    match std::io::stdin().read_line(&mut response) {
        Ok(_) if matches!(response.trim().to_lowercase().as_str(), "y" | "yes") => Ok(()),
        _ => Err(CommandError::failed(
            "not_confirmed",
            format!("the {action} was not confirmed; nothing was changed"),
            "type y to confirm, or add --yes",
        )),
    }
}
