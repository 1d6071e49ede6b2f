//! Tests on Regions of real processes, with real faults.

#[path = "../support/mod.rs"]
mod support;

#[path = "../chaos/mod.rs"]
mod chaos;

mod access_keys;
mod audit;
mod authorization;
mod bench;
mod bounds;
mod certificates;
mod clocks;
mod command_line;
mod deletion;
mod deployed;
mod drill;
mod drill_upgrade;
mod faults;
mod forwarding;
mod hostile;
mod invitations;
mod journeys;
mod key_types;
mod key_uses;
mod links;
mod memory;
mod patient;
mod quotas;
mod recover;
mod regions;
mod rejections;
mod root_faults;
mod roots;
mod secrets;
mod snapshot;
mod stale_disks;
mod stored_material;
mod streams;
