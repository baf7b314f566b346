//! What the nodes of a network pair promise each other in their heartbeats (docs/internals/safety.md, rule 15).

mod declaration;
mod limit;
mod merit;

pub use self::{
    declaration::*,
    limit::{LeaseLimit, acknowledgment_due},
    merit::{Clients, Merit},
};
