//! Which nodes should have which shards, in a cluster with a replication factor (ADR 48). These are pure functions without I/O.
//!
//! | Module | Job |
//! | --- | --- |
//! | [`map`] | the placement map, and its encoding |
//! | [`planner`] | the next map: which moves end, start and wait |
//! | [`target`] | the voters that each shard should end with |
//! | [`leaders`] | the preferred leaders |
//! | [`layout`] | the counts and distances that those two compare |
//! | [`voters`] | the steps of one move, and the voters of shard 0 |
//! | [`zones`] | the limit of voters in one zone |
//! | [`losses`] | the periods that recoveries have given up |
//! | [`load`] | swapping busy and idle shards |

mod layout;
mod leaders;
mod load;
mod losses;
mod map;
mod planner;
mod target;
#[cfg(test)]
mod tests;
mod voters;
mod zones;

pub(crate) use self::load::swap_by_load;
pub use self::losses::LostPeriod;
pub use self::map::{Assignment, Move, Nodes, PlacementMap, Survivor, Wait};
pub(crate) use self::planner::{NodeHealth, Observation, advance};
pub(crate) use self::voters::{meta_voters, next_voters};
pub(crate) use self::zones::Zones;
