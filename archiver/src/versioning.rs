//! Tells the operator if deleting objects frees no space, because the bucket keeps their old versions.

use duramen_archive::{Floor, ObjectKey, Store};

/// Returns whether the bucket keeps the versions of deleted objects, or `None` if that is unknown.
///
/// Reading the bucket's configuration would need a further permission. So this checks the archive's oldest object and its newest retention
/// horizon instead, which also detects versioning that was enabled later or has been suspended.
pub async fn is_enabled(store: &Store) -> Option<bool> {
    if store.is_versioned(&ObjectKey::Archive).await.ok()?? {
        return Some(true);
    }
    match Floor::newest(store).await.ok()? {
        Some(floor) => store.is_versioned(&ObjectKey::Floor { number: floor.number }).await.ok()?,
        None => Some(false),
    }
}

/// The note to print after a report of deleted objects.
pub fn note(is_enabled: Option<bool>) -> Option<String> {
    let condition = match is_enabled {
        Some(false) => return None,
        Some(true) => "this bucket has versioning, so",
        None => "if this bucket has versioning or soft delete,",
    };
    Some(format!(
        "note: {condition} deleting frees no space by itself; the deleted segments are stored and billed until a lifecycle rule removes \
         noncurrent versions and any Object Lock period ends"
    ))
}
