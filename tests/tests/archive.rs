//! Archiving and expiry, and object stores that fail.

mod archiver_run;
mod branch_deletion;
mod branch_requests;
mod bucket_replacement;
mod compaction;
mod create_only;
pub mod credentials;
mod drill;
mod durability;
mod expired_reads;
pub mod expiry;
mod fixture;
pub mod merging;
mod minio_outages;
mod object_store;
mod orphans;
mod other_leaders;
mod provider_errors;
mod second_archive;
mod self_hosted;
mod store_outages;
mod two_archivers;
mod unresponsive_store;
