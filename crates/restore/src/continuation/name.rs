//! Default branch names: `main-20261121t142959-000123`, `copy-main-…` for a copy, and `…-2` if the name is taken.

use duramen_archive::Branch;
use duramen_text::when;
use duramen_types::{BranchName, HybridTime};

/// The maximum length of a branch name.
const MAX_NAME_LEN: usize = 63;

/// Whether the name ends in a timestamp, as default names do.
pub(crate) fn has_timestamp(name: &BranchName) -> bool {
    base(name.as_str()).len() < name.as_str().len()
}

/// The default name for a branch of `parent` at `time`, such as `main-20261121t142959-000123`. A timestamp at the end of the parent's name
/// is replaced.
pub fn default_name(parent: &BranchName, time: HybridTime) -> BranchName {
    let copy = false;
    let number = 1;
    numbered(parent, time, copy, number)
}

/// Like [`default_name`], with the copy prefix if `copy` is set and a numeric suffix if `number` is above 1.
pub(crate) fn numbered(parent: &BranchName, time: HybridTime, copy: bool, number: u32) -> BranchName {
    // Always use six fractional digits, so that names sort by time.
    let micros = time.as_micros() % 1_000_000;
    let second = when::format(HybridTime::from_micros(time.as_micros().saturating_sub(micros)));
    let second: String =
        second.to_ascii_lowercase().chars().filter(|c| c.is_ascii_digit() || *c == 't').collect();
    let mut end = format!("{second}-{micros:06}");
    if number > 1 {
        end = format!("{end}-{number}");
    }
    let parent = parent.as_str();
    // A branch of a copy is not itself a copy, so it doesn't inherit the prefix.
    let parent = base(parent.strip_prefix(Branch::COPY).filter(|rest| !rest.is_empty()).unwrap_or(parent));
    let kind = if copy { Branch::COPY } else { "" };
    let max_parent_len = MAX_NAME_LEN.saturating_sub(kind.len()).saturating_sub(end.len()).saturating_sub(1);
    let parent: String = parent.chars().take(max_parent_len).collect();
    BranchName::parse(&format!("{kind}{parent}-{end}"))
        .expect("a branch name, digits and hyphens make a branch name")
}

/// Strips all trailing timestamps from the name, unless that would leave it empty.
fn base(name: &str) -> &str {
    let mut name = name;
    while let Some(shorter) = strip_timestamp(name).filter(|rest| !rest.is_empty()) {
        name = shorter;
    }
    name
}

/// Strips one trailing timestamp such as `-20261121t142959`, along with the optional fraction and number after it.
fn strip_timestamp(name: &str) -> Option<&str> {
    let is_number = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    let is_timestamp = |part: &str| {
        part.len() == 15
            && part
                .split_once('t')
                .is_some_and(|(day, time)| is_number(day) && is_number(time) && day.len() == 8)
    };
    let mut rest = name;
    for _ in 0..3 {
        let (before, part) = rest.rsplit_once('-')?;
        if is_timestamp(part) {
            return Some(before);
        }
        if !is_number(part) {
            return None;
        }
        rest = before;
    }
    None
}
