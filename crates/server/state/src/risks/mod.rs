//! Which [risks](Risk) the Region has, and who has accepted them (`docs/decisions/0044-risks.md`).

use std::collections::BTreeMap;
use std::sync::Arc;

use keyward_api::guards::Approval;
use keyward_model::root_kinds::FILE;
use keyward_model::{PrincipalArn, Region, RegionVersion, Risk, SERVICE_ARN_PREFIX, Timestamp};
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use crate::invariants::Found;
use crate::outcome::{DONE, Outcome};
use crate::tables::{Declaration, Schema, meta_row};
use crate::tx::Tx;
use crate::{AccessKey, Entity, Openers, Purpose, codec};

/// One instance of a risk.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RiskId {
    /// Its kind.
    #[serde(with = "codec::Requires::<19>")]
    pub risk: Risk,
    /// What it concerns, such as a linked Region. Empty if that is the whole Region.
    pub subject: String,
}

/// An operator's choice to live with a risk. It ends with the risk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acceptance {
    /// The operator.
    pub by: PrincipalArn,
    /// When they chose.
    pub at: Timestamp,
}

/// What the rest of the state does not say about risks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Risks {
    #[serde(with = "codec::Requires::<19>")]
    accepted: BTreeMap<RiskId, Acceptance>,
    /// Until when each forgotten Region got the secrets of access keys.
    forgotten: BTreeMap<Region, Timestamp>,
    /// The public part of the key for links, and the Region's authority when that key was first seen.
    link_key: Option<(Vec<u8>, Vec<u8>)>,
}

/// This part of the state: its own rows and indexes, with all earlier parts nested inside.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RisksPart {
    pub(crate) earlier: crate::replication::ReplicationPart,
    risks: Arc<Risks>,
}

meta_row! {
    RisksRow: "risks" in risks::RisksPart, since RISKS, backup AtOnce;
    fn put_risks(Risks) = |part, row| part.risks = Arc::new(row)
}

/// The part's tables and its rows of `meta`, in the order in which they are loaded.
pub(crate) const ROWS: &[Declaration] = &[RisksRow::DECLARATION];

/// Only the next command ends the acceptances that a restore has outdated, so no row can contradict another.
pub(crate) fn check(_: &RisksPart, _: &mut Found) {}

impl RisksPart {
    /// Returns the present risks. `now` is Region time.
    pub fn risks(&self, now: Timestamp) -> impl Iterator<Item = RiskId> {
        let all = Risk::ALL.into_iter().flat_map(|risk| {
            self.subjects_of(risk).into_iter().map(move |subject| RiskId { risk, subject })
        });
        all.filter(move |id| match id.risk {
            Risk::ExposedAccessKeys => self.access_keys_known_to(&id.subject, now).next().is_some(),
            _ => true,
        })
    }

    /// Returns who has accepted a risk.
    #[must_use]
    pub fn acceptance(&self, id: &RiskId) -> Option<&Acceptance> {
        self.risks.accepted.get(id)
    }

    /// Returns whether a risk that nobody has accepted is a fault.
    #[must_use]
    pub fn demands_acceptance(&self) -> bool {
        let is_production =
            self.region.as_ref().is_some_and(|it| it.purpose == Purpose::Production);
        is_production && !self.is_rehearsal() && self.version() >= RegionVersion::RISKS
    }

    /// Returns whether a new node may get a root in a file without being asked.
    #[must_use]
    pub fn accepts_file_roots(&self) -> bool {
        !self.demands_acceptance()
            || self.root_kinds.names().any(|kind| kind == FILE)
            || self.risks.accepted.keys().any(|id| id.risk == Risk::RootInFile)
    }

    /// Returns the access keys and sessions whose secrets a Region could get while its link was wide.
    pub fn access_keys_known_to(
        &self,
        region: &str,
        now: Timestamp,
    ) -> impl Iterator<Item = &Arc<AccessKey>> {
        let ends = self.former_wide_links().filter(|(name, _)| name.as_str() == region);
        let until = ends.map(|(_, until)| until).max();
        until.into_iter().flat_map(move |until| self.access_keys_shared_until(until, now))
    }

    /// Returns each Region whose link is no longer wide, and when that ended.
    fn former_wide_links(&self) -> impl Iterator<Item = (&Region, Timestamp)> {
        let narrowed =
            self.peer_regions().filter_map(|it| Some((&it.region, it.trust.as_ref()?.narrowed?)));
        narrowed.chain(self.risks.forgotten.iter().map(|(region, until)| (region, *until)))
    }

    /// Returns what a risk concerns. It reads no access keys, because each command calls it.
    fn subjects_of(&self, risk: Risk) -> Vec<String> {
        let region_if = |holds: bool| Vec::from_iter(holds.then(String::new));
        let mut subjects = match risk {
            Risk::RootInFile => region_if(self.roots.keys().any(|id| id.provider() == FILE)),
            Risk::NoRecoveryKey => region_if(self.recovery_key.is_none()),
            Risk::NoBackupRule => region_if(!self.journal().is_required),
            Risk::WideLink => {
                let wide = self.peer_regions().filter(|it| it.trust.is_none());
                wide.map(|it| it.region.to_string()).collect()
            }
            Risk::ExposedAccessKeys => {
                self.former_wide_links().map(|(region, _)| region.to_string()).collect()
            }
            Risk::OpenAuthority => {
                let own = self.authorities().filter(|it| it.home_id == self.region_id());
                let open = own.filter(|it| it.is_trusted() && !it.is_limited);
                open.map(|it| hex::encode(it.fingerprint)).collect()
            }
            Risk::PartialApproval => region_if(
                (self.approval_rule().as_ref())
                    .is_some_and(|rule| Approval::leaves_gaps(rule.operations.iter())),
            ),
            Risk::DependentStore => {
                region_if(self.last_backup().as_ref().is_some_and(|it| it.stores.all_depend()))
            }
            Risk::UnrestrictedService => self.services_where(|it| it.service_scope.is_none()),
            Risk::AnyContextService => self.services_where(|it| {
                it.service_scope.as_ref().is_some_and(|scope| scope.context_name.is_none())
            }),
            Risk::OutdatedRecoveryKey => {
                region_if(self.recovery_key.iter().any(|it| self.has_replaced(&it.authority)))
            }
            Risk::ExposedLinkKey => region_if(
                self.peer_regions().next().is_some()
                    && self
                        .risks
                        .link_key
                        .iter()
                        .any(|(_, authority)| self.has_replaced(authority)),
            ),
            Risk::ExposedKmipCertificate => region_if(self.is_kmip_port_exposed()),
            Risk::BreakGlassShares => region_if(
                (self.break_glass().values())
                    .any(|it| it.opening.is_none() && matches!(it.openers, Openers::Shares { .. })),
            ),
        };
        subjects.sort();
        subjects.dedup();
        subjects
    }

    fn services_where(&self, is_risky: impl Fn(&Entity) -> bool) -> Vec<String> {
        let services = self.entities_below(SERVICE_ARN_PREFIX.to_owned());
        let risky = services.filter(|it| it.home == self.region_id() && is_risky(it));
        risky.filter_map(|it| Some(it.arn.strip_prefix(SERVICE_ARN_PREFIX)?.to_owned())).collect()
    }

    /// The Region replaces its authority whenever somebody else may know its secrets.
    fn has_replaced(&self, authority: &[u8]) -> bool {
        self.region.as_ref().is_some_and(|it| it.ca_certificate != authority)
    }

    /// Returns whether somebody outside the Region may have the keys of the KMIP port.
    #[must_use]
    pub fn is_kmip_port_exposed(&self) -> bool {
        (self.region.as_ref().zip(self.port_certificate())).is_some_and(|(facts, port)| {
            digest(&SHA256, &facts.ca_certificate).as_ref() != port.made_under
        })
    }

    fn has(&self, id: &RiskId) -> bool {
        self.subjects_of(id.risk).contains(&id.subject)
    }
}

impl Tx<'_, RisksPart> {
    fn change_risks(&mut self, change: impl FnOnce(&RisksPart, &mut Risks)) {
        let mut risks = Risks::clone(&self.state.risks);
        change(self.state, &mut risks);
        if risks != *self.state.risks && self.state.version() >= RegionVersion::RISKS {
            self.put_risks(risks);
        }
    }

    /// Records an operator's choice, unless the risk has ended, or somebody has accepted it before.
    pub(crate) fn accept(&mut self, id: &RiskId, by: &PrincipalArn) -> Outcome {
        let acceptance = Acceptance { by: by.clone(), at: self.now };
        if self.state.has(id) {
            self.change_risks(|_, risks| {
                risks.accepted.entry(id.clone()).or_insert(acceptance);
            });
        }
        DONE
    }

    /// Notes a new key for links. Ends the acceptances of risks that are over, so that one that returns needs a new
    /// choice.
    pub(crate) fn follow_command(&mut self) {
        let known = self.state.risks.link_key.as_ref().map(|(key, _)| key);
        if self.state.region_key().as_ref().map(|it| &it.public_key) != known {
            self.change_risks(|state, risks| {
                risks.link_key = (state.region_key().as_ref().zip(state.region.as_ref()))
                    .map(|(key, facts)| (key.public_key.clone(), facts.ca_certificate.clone()));
            });
        }
        if !self.state.risks.accepted.keys().all(|id| self.state.has(id)) {
            self.change_risks(|state, risks| risks.accepted.retain(|id, _| state.has(id)));
        }
    }

    /// Removes a link, and keeps what is needed to list the access keys that its Region knows.
    pub(crate) fn forget_region(&mut self, region: &Region) -> Outcome {
        let now = self.now;
        let wide_until = (self.state.peer_region(region))
            .and_then(|peer| peer.trust.as_ref().map_or(Some(now), |trust| trust.narrowed));
        let reply = self.replication().remove_link(region)?;
        self.change_risks(|state, risks| {
            risks.forgotten.extend(wide_until.map(|until| (region.clone(), until)));
            let knows_any = |until| state.access_keys_shared_until(until, now).next().is_some();
            risks.forgotten.retain(|_, until| knows_any(*until));
        });
        Ok(reply)
    }
}
