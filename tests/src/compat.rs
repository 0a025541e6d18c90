//! Released items that the tests no longer use.

/// Like [`crate::skip()`].
pub fn pass_over(why: impl std::fmt::Display) -> anyhow::Result<()> {
    crate::skip(why);
    Ok(())
}
