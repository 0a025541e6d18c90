//! Finds the `~rescued` streams that may still have records which their origin has deleted. Nobody asked for these copies, so the check
//! must name them.

use std::collections::BTreeMap;

use duramen_archive::Fate;
use duramen_state::ShardState;
use duramen_types::{BatchHeader, StreamId};

use super::deletions::deletes_keys;
use super::{ErasureCause, ErasureRequest};

/// The `~rescued` streams that may hold deleted records. The values of the maps are their names, with their tenant.
pub(super) struct Rescues {
    /// The `~rescued` streams whose origin was deleted or replaced, or deletes keys.
    streams: BTreeMap<StreamId, String>,
    /// The `~rescued` stream of each origin that deletes keys, by the origin's id.
    compacted_origins: BTreeMap<StreamId, String>,
}

impl Rescues {
    pub(super) fn of(request: &ErasureRequest, state: &ShardState) -> Self {
        let visible = || state.streams().filter(|(_, stream)| !stream.name.is_hidden());
        let mut streams: BTreeMap<_, _> = visible()
            .filter(|(_, stream)| stream.name.rescued().is_none())
            .map(|(id, stream)| (id, format!("{}/{}", stream.tenant, stream.name)))
            .collect();
        let mut compacted_origins = BTreeMap::new();
        for (id, origin) in visible() {
            let Some(name) = origin.name.rescued() else { continue };
            if deletes_keys(request, state, id) {
                compacted_origins.insert(id, format!("{}/{name}", origin.tenant));
            } else if let Some(rescued) =
                state.stream_id(&origin.tenant, &name).filter(|rescued| *rescued > id)
            {
                // Ids are log indexes, so all of these records came from this origin.
                streams.remove(&rescued);
            }
        }
        Self { streams, compacted_origins }
    }

    pub(super) fn in_stream(&self, stream: StreamId) -> Option<ErasureCause> {
        self.streams.get(&stream).map(|name| ErasureCause::Rescued { stream: name.clone() })
    }

    /// Why a batch that was written after the checked time may hold deleted records. A rescued batch's records are older than its entry.
    pub(super) fn in_later_batch(&self, header: &BatchHeader, fate: Fate) -> Option<ErasureCause> {
        let name = self.compacted_origins.get(&header.stream)?;
        matches!(fate, Fate::Rescued { .. }).then(|| ErasureCause::Rescued { stream: name.clone() })
    }
}
