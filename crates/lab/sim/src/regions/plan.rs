//! The settings of a run with several Regions, which the seed decides before it begins.

use std::time::Duration;

use keyward_state::TrustedKeys;

use crate::network::NetworkConditions;
use crate::plan::{Deletions, Plan};
use crate::rng::{RngStream, SimRng};

/// The Regions of a run.
pub const REGIONS: [&str; 3] = ["ap-south-1", "eu-west-1", "us-east-1"];

/// Delays of a calm network between Regions, in milliseconds.
const CALM_MS: &[u64] = &[5, 20, 20, 60];
/// Delays of a chaotic network between Regions, in milliseconds.
const CHAOS_MS: &[u64] = &[5, 20, 60, 60, 150, 300];

/// The settings of a run with several Regions.
#[derive(Debug)]
pub struct RegionsPlan {
    /// The seed and the plan of each Region.
    pub regions: Vec<(u64, Plan)>,
    /// The conditions of the network between Regions during faults.
    pub conditions: NetworkConditions,
    /// How often a ready task is delayed, in a thousand.
    pub stall_permille: u64,
    /// The pause between two changes of one caller, in milliseconds.
    pub pace_ms: (u64, u64),
    /// How long faults are injected.
    pub faults: Duration,
    /// Whether operators promote Regions.
    pub promotions: bool,
    /// Whether a Region comes back with old disks.
    pub old_disks: bool,
    /// Whether callers of one Region call in the others, and operators disable them.
    pub cross_region_callers: bool,
    /// Whether derived credentials are used in other Regions, and their sources are revoked.
    pub derived_access: bool,
    /// The keys that every link names. `None` if the links are wide.
    pub narrow_links: Option<TrustedKeys>,
    /// How many times the clock passes the end of waiting periods.
    pub dates: u64,
}

impl RegionsPlan {
    /// Returns a plan without faults for three Regions, with three, three and one nodes.
    #[must_use]
    #[cfg(test)]
    pub fn quiet(seed: u64) -> Self {
        let regions = [3, 3, 1].into_iter().zip(0u32..).map(|(nodes, number)| {
            let own = SimRng::new(seed, RngStream::Region(number)).next_u64();
            let mut plan = Plan::new(own, None);
            plan.clocks.truncate(nodes);
            plan.deletions = Deletions::ClockAdvanced;
            (own, plan)
        });
        Self::without_faults(regions.collect())
    }

    /// Returns a plan without faults, for a scene. `machines` has the size of each Region.
    #[must_use]
    pub fn calm(seed: u64, machines: [usize; 3]) -> Self {
        let regions = machines.into_iter().zip(0u32..).map(|(machines, number)| {
            let own = SimRng::new(seed, RngStream::Region(number)).next_u64();
            (own, Plan { deletions: Deletions::ClockAdvanced, ..Plan::calm(own, machines) })
        });
        Self::without_faults(regions.collect())
    }

    fn without_faults(regions: Vec<(u64, Plan)>) -> Self {
        Self {
            regions,
            conditions: NetworkConditions::FAIR,
            stall_permille: 0,
            pace_ms: (1, 2),
            faults: Duration::ZERO,
            promotions: false,
            old_disks: false,
            cross_region_callers: false,
            derived_access: false,
            narrow_links: None,
            dates: 0,
        }
    }

    /// Returns the plan of a seed.
    #[must_use]
    pub fn new(seed: u64, faults: Option<Duration>) -> Self {
        let mut rng = SimRng::new(seed, RngStream::Plan);
        let chaos = rng.permille(500);
        let conditions = NetworkConditions {
            loss_permille: rng.pick(&[0, 0, 20, 100]),
            duplicate_permille: rng.pick(&[0, 20]),
            delays_ms: if chaos { CHAOS_MS } else { CALM_MS },
        };
        // Most Regions are small, because faults between Regions do not need many nodes.
        let regions = (0..REGIONS.len() as u32).map(|number| {
            let own = SimRng::new(seed, RngStream::Region(number)).next_u64();
            let mut plan = Plan::new(own, faults);
            plan.clocks.truncate(rng.pick(&[1, 1, 2, 3]));
            // Operators reach deletion dates by moving the clocks ahead, which only development
            // Regions allow.
            plan.deletions = Deletions::ClockAdvanced;
            (own, plan)
        });
        Self {
            regions: regions.collect(),
            conditions,
            stall_permille: rng.pick(&[0, 0, 2]),
            pace_ms: rng.pick(&[(40, 300), (100, 800)]),
            faults: faults.unwrap_or(Duration::from_secs(20 + rng.below(21))),
            promotions: rng.permille(400),
            old_disks: rng.permille(300),
            // The seed decides these without a draw, so that all other draws stay the same.
            cross_region_callers: (5..=7).contains(&(seed % 10)),
            derived_access: seed % 10 <= 2,
            narrow_links: match seed % 7 {
                1 | 5 => Some(TrustedKeys::Replicated),
                2 => Some(TrustedKeys::All),
                _ => None,
            },
            dates: rng.pick(&[0, 1, 2]),
        }
    }
}
