//! Pagination of lists that fit in memory, sorted bytewise by name.

use duramen_api::Result;

use super::convert::invalid;
use crate::request::{DEFAULT_PAGE_SIZE, MAX_PAGE_SIZE};

/// The effective page size for a requested size.
pub(super) fn size(requested: u32) -> usize {
    match usize::try_from(requested).unwrap_or(MAX_PAGE_SIZE) {
        0 => DEFAULT_PAGE_SIZE,
        requested => requested.min(MAX_PAGE_SIZE),
    }
}

/// Returns one page of the items after `token`, and the token of the next page, which is empty after the last page.
pub(super) fn page<T>(
    mut items: Vec<T>,
    name: impl Fn(&T) -> &str,
    requested: u32,
    token: &str,
) -> Result<(Vec<T>, String)> {
    if token.len() > 255 {
        return Err(invalid("invalid page token; use the next_page_token of the previous page"));
    }
    items.sort_by(|a, b| name(a).cmp(name(b)));
    let mut rest = items.split_off(items.partition_point(|item| name(item) <= token));
    let more = rest.len() > size(requested);
    rest.truncate(size(requested));
    let next = match rest.last() {
        Some(last) if more => name(last).to_owned(),
        _ => String::new(),
    };
    Ok((rest, next))
}
