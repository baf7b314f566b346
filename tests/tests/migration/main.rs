//! Trials, cutovers, drills and alerts, on booted machines with the real keepalived, Pacemaker and nginx.

mod alerts;
mod client;
mod cutover;
mod drill;
mod failures;
mod pacemaker;
mod site;
mod trial;
