//! Callers who call in all Regions. Each principal is created in one Region. Operators of every
//! Region disable principals, and operators of the principal's home Region enable them again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use keyward_api::GenerateRandomRequest;
use keyward_model::ErrorCode;

use super::{Regions, SETUP_TIMEOUT};
use crate::cluster::{cross_region_caller, operator};
use crate::rng::SimRng;
use crate::runtime::HARNESS;
use crate::sleep;

/// The number of principals, one for each Region.
pub(super) const CALLERS: usize = 3;
/// After this, an operator's call with an unknown outcome can no longer take effect.
const UNKNOWN_FOR: Duration = Duration::from_secs(15);
/// How soon every Region must admit every caller at the end of a run.
const ADMITTED_WITHIN: Duration = Duration::from_secs(30);

/// Where callers are disabled, as far as operators can be sure.
#[derive(Debug, Default)]
pub struct DisabledCallers {
    /// Attempts to enable each caller that may still take effect.
    pending: [u32; CALLERS],
    /// The number of attempts to enable each caller that have started.
    started: [u64; CALLERS],
    /// (Region, caller): disabled there, and no operator has started to enable the caller since.
    disabled: BTreeSet<(usize, usize)>,
}

impl Regions {
    /// Creates the principals, before any fault.
    pub(super) async fn create_cross_region_callers(&self) -> Result<(), String> {
        for (number, cluster) in self.clusters.iter().enumerate() {
            let arn = cross_region_caller(number).principal.to_string();
            let made = cluster.operate(0, move |kms| async move {
                let who = operator();
                let kinds = ["user".to_owned()];
                kms.operate("CreatePrincipal", &who, SETUP_TIMEOUT, |call| {
                    kms.identities.create_principal(call, &arn, &kinds, None, None)
                })
                .await
            });
            made.await?;
        }
        Ok(())
    }

    /// Disables or enables a caller, as an operator of a Region. Returns true if the change is
    /// acknowledged.
    pub(super) async fn set_disabled(
        self: &Arc<Self>,
        region: usize,
        number: usize,
        disabled: bool,
    ) -> bool {
        let Some(node) = self.some_node(region) else { return false };
        let before = {
            let callers = &mut self.model.lock().disabled_callers;
            if !disabled {
                callers.started[number] += 1;
                callers.pending[number] += 1;
                callers.disabled.retain(|(_, other)| *other != number);
            }
            (callers.started[number], callers.pending[number])
        };
        let arn = cross_region_caller(number).principal.to_string();
        let timeout = Duration::from_millis(self.with_rng(|rng| rng.pick(&[1000, 4000])));
        let changed = self.clusters[region].operate(node, move |kms| async move {
            kms.operate("DisablePrincipal", &operator(), timeout, |call| {
                kms.identities.set_principal_disabled(call, &arn, disabled)
            })
            .await
        });
        let done = changed.await.is_ok();
        let mut model = self.model.lock();
        let callers = &mut model.disabled_callers;
        let after = (callers.started[number], callers.pending[number]);
        match (disabled, done) {
            (true, true) => {
                if before == after && after.1 == 0 {
                    callers.disabled.insert((region, number));
                }
                model.counters.principals_disabled += 1;
            }
            (true, false) => {}
            (false, true) => callers.pending[number] -= 1,
            (false, false) => {
                let this = Arc::clone(self);
                drop(self.world.spawn_in(HARNESS, async move {
                    sleep(UNKNOWN_FOR).await;
                    this.model.lock().disabled_callers.pending[number] -= 1;
                }));
            }
        }
        done
    }

    /// Makes a call as one of the callers in a Region. Returns true if it succeeds.
    pub(super) async fn call_as(&self, region: usize, number: usize) -> bool {
        let was_disabled = self.model.lock().disabled_callers.disabled.contains(&(region, number));
        let request = GenerateRandomRequest { number_of_bytes: Some(8), custom_key_store_id: None };
        let timeout = Duration::from_millis(1000);
        let caller = cross_region_caller(number);
        let result = self.call_region_as(&caller, region, request.into(), timeout).await;
        let succeeded = matches!(result, Some(Ok(_)));
        let name = self.name(region);
        let mut model = self.model.lock();
        model.counters.cross_region_calls += u64::from(succeeded);
        // A Region with old disks learns from the others what it has forgotten.
        let knows = model.counters.old_copies == 0;
        let still_disabled = model.disabled_callers.disabled.contains(&(region, number));
        if succeeded && was_disabled && still_disabled && knows {
            model
                .add_violation(format!("A DISABLED CALLER IS ADMITTED: caller {number} in {name}"));
        }
        if let Some(Err(error)) = result
            && error.code == ErrorCode::KMSInternalException
        {
            model.add_violation(format!(
                "AN UNEXPECTED ERROR: caller {number} in {name}: {error:?}"
            ));
        }
        succeeded
    }

    /// Checks at the end that every Region admits every caller, after the home Region has enabled
    /// the principal. The home Region can only undo what it knows of. So it enables the principal
    /// again until it has heard of every Region that disabled the principal.
    pub(super) async fn all_callers_are_admitted(self: &Arc<Self>) {
        let end = self.world.now() + ADMITTED_WITHIN;
        for number in 0..CALLERS {
            let home = number;
            for region in 0..self.clusters.len() {
                while !(self.set_disabled(home, number, false).await
                    && self.call_as(region, number).await)
                {
                    if self.world.now() > end {
                        let (home, name) = (self.name(home), self.name(region));
                        return self.add_violation(format!(
                            "AN ENABLED CALLER IS REJECTED: caller {number} in {name}, enabled by {home}"
                        ));
                    }
                    sleep(Duration::from_millis(50)).await;
                }
            }
        }
    }
}

/// Disables and enables callers until the run ends.
pub(super) async fn change_access(regions: Arc<Regions>, mut rng: SimRng, ended: Arc<AtomicBool>) {
    while !ended.load(Ordering::Relaxed) {
        sleep(rng.between_ms(200, 1500)).await;
        let (region, number) = (rng.index(regions.clusters.len()), rng.index(CALLERS));
        let disables = rng.permille(550);
        // Only the home Region can enable a principal.
        let region = if disables { region } else { number };
        regions.set_disabled(region, number, disables).await;
    }
}

/// Makes calls as these callers in all Regions until the run ends.
pub(super) async fn call_everywhere(
    regions: Arc<Regions>,
    mut rng: SimRng,
    ended: Arc<AtomicBool>,
) {
    while !ended.load(Ordering::Relaxed) {
        sleep(rng.between_ms(10, 50)).await;
        let (region, number) = (rng.index(regions.clusters.len()), rng.index(CALLERS));
        regions.call_as(region, number).await;
    }
}
