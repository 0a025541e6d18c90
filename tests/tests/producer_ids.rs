//! Producer ids across restores.
