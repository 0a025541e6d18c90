//! Crashes, corruption, full disks and restores.

mod disasters;
mod disk_full;
mod failpoints;
mod hydrate_killed;
mod killed;
mod lost_files;
mod point_in_time;
mod producer_ids;
mod repair;
mod salvage;
