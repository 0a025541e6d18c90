//! Tests of the whole WAL, on the real disk and on the simulated disk with injected faults.

mod crash;
mod faults;
mod fixture;
mod impossible_values;
mod model;
mod reads;
mod real;
mod reclaim;
mod spare;
mod sync_mark;
