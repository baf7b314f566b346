//! Trials, cutovers, drills and alerts, on booted machines with the real keepalived, Pacemaker and nginx.

mod alerts;
mod cutover;
mod drill;
mod failures;
mod first_day;
mod pacemaker;
mod recipes;
mod site;
mod trial;

use baton_lab::booted_site::client;
