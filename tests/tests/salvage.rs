//! Rebuilding a cluster from its archive and the surviving disks.
