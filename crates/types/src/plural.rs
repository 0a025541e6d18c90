//! Formatting of counts and lists in messages.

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

/// Joins at most `limit` items, and counts the others: "a, b and 3 more". Returns `None` if it has shown none.
pub fn listed<T: Display>(items: impl IntoIterator<Item = T>, limit: usize) -> Option<String> {
    let mut items = items.into_iter();
    let shown =
        items.by_ref().take(limit).map(|item| item.to_string()).reduce(|all, next| all + ", " + &next)?;
    Some(match items.count() {
        0 => shown,
        more => format!("{shown} and {more} more"),
    })
}

#[cfg(test)]
mod tests {
    use super::{counted, listed};

    #[test]
    fn list_counts_the_items_beyond_its_limit() {
        assert_eq!(listed(0..0, 2), None);
        assert_eq!(listed(0..2, 2).unwrap(), "0, 1");
        assert_eq!(listed(0..5, 2).unwrap(), "0, 1 and 3 more");
    }

    #[test]
    fn noun_is_plural_unless_count_is_one() {
        assert_eq!(counted(1, "record"), "1 record");
        assert_eq!(counted(0_u64, "record"), "0 records");
        assert_eq!(counted(21_usize, "entry"), "21 entries");
        assert_eq!(counted(1, "entry"), "1 entry");
        assert_eq!(counted(2, "batch"), "2 batches");
    }
}
