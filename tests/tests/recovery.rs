//! Crashes, corruption, full disks and restores.

mod disasters;
mod disk_full;
mod failpoints;
mod hydrate_crash;
mod interrupted_leaving;
mod lost_files;
mod node_crash;
mod point_in_time;
mod procedures;
mod producer_ids;
mod recreated_topic;
mod repair;
mod salvage;
mod skipped_records;
mod stream_restore;
mod trimmed;
