//! Lists a whole archive in byte order, even on a store that lists folder by folder.
//!
//! Such a store, like SeaweedFS or Azure with a hierarchical namespace, returns `main/…` before `main-2/…`, although `-` sorts before `/`.
//! The orders differ only if a folder's name is a prefix of a sibling's name. In an archive, only branch names can cause that, so the
//! folders above them are sorted here, and every other folder is one ordinary listing.

use std::collections::BTreeMap;

use futures::TryStreamExt as _;
use futures::stream::BoxStream;

use super::{Listed, Store, requests};
use crate::{Result, paths};

enum Entry {
    Folder,
    Object(Listed),
}

pub(super) fn walk<'a>(store: &'a Store, after: Option<&'a str>) -> BoxStream<'a, Result<Listed>> {
    Box::pin(async_stream::try_stream! {
        // A folder's path ends with a slash, so it sorts as its objects do.
        let mut pending = BTreeMap::from([(String::new(), Entry::Folder)]);
        while let Some((path, entry)) = pending.pop_first() {
            let resume_after = after.filter(|after| matches!(entry, Entry::Folder) && after.starts_with(&path));
            if resume_after.is_none() && after.is_some_and(|after| path.as_str() <= after) {
                continue;
            }
            match entry {
                Entry::Object(object) => yield object,
                Entry::Folder if paths::spans_branches(&path) => {
                    let children = requests::children(store, &path).await?;
                    pending.extend(children.folders.into_iter().map(|folder| (folder + "/", Entry::Folder)));
                    pending.extend(children.objects.into_iter().map(|object| (object.path.clone(), Entry::Object(object))));
                }
                Entry::Folder => {
                    let mut objects = store.list(&path, resume_after);
                    while let Some(object) = objects.try_next().await? {
                        yield object;
                    }
                }
            }
        }
    })
}
