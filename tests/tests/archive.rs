//! Archiving and expiry, and object stores that fail.

mod archiver_run;
mod branch_requests;
mod bucket_replaced;
mod credentials;
pub mod expiry;
mod history_kept;
mod object_store;
mod object_store_away;
mod orphans;
mod silent_store;
mod store_outages;
mod two_archivers;
