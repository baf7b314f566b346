//! Admin requests on the voter that receives them. The leader executes them in
//! [`crate::leader_duties`].

pub(crate) mod forwarder;
pub(crate) mod ordering;
pub(crate) mod validation;
