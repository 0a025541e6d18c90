//! Formatting of counts with plural nouns.

use std::fmt::Display;

/// Formats a count with its noun, given in the singular: "1 record", "2 records", "0 entries".
pub fn counted(count: impl Display, singular: &str) -> String {
    let count = count.to_string();
    if count == "1" {
        return format!("1 {singular}");
    }
    match singular.strip_suffix('y') {
        Some(stem) => format!("{count} {stem}ies"),
        None if singular.ends_with("ch") => format!("{count} {singular}es"),
        None => format!("{count} {singular}s"),
    }
}

#[cfg(test)]
mod tests {
    use super::counted;

    #[test]
    fn noun_is_plural_unless_count_is_one() {
        assert_eq!(counted(1, "record"), "1 record");
        assert_eq!(counted(0_u64, "record"), "0 records");
        assert_eq!(counted(21_usize, "entry"), "21 entries");
        assert_eq!(counted(1, "entry"), "1 entry");
        assert_eq!(counted(2, "batch"), "2 batches");
    }
}
