//! Plans the owner of each group from eligibility, scores and constraints, and explains the plan. The leader and
//! `baton plan` both use [`plan()`], which is a pure function.

#![forbid(unsafe_code)]

mod ineligibility;
pub mod input;
mod plan;
mod relations;
pub mod text;
mod working_plan;

pub use self::{
    ineligibility::{Ineligibility, MemberFacts, permits_failover},
    input::{Amount, Constraints, NodeCapacity, PlanInput},
    plan::{BetterNode, Obstacle, Placement, PlacementReason, Plan, Step, Wait, obstacles_to_move, plan},
    relations::colocated,
};
use baton_types::ids;
pub use baton_types::placement::size;
