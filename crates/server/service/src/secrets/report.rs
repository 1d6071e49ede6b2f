//! Tells operators what a replacement of secrets still needs, and what they must replace themselves.

use std::sync::Arc;

use keyward_authority::fingerprint;
use keyward_model::{KmsError, NodeId, key_arn};
use keyward_raft::NodeEnv;
use keyward_state::{RegionFacts, ReplacementStep, SecretReplacement, State};

use super::Secrets;
use crate::access::call::OperatorCall;
use crate::errors::not_initialized;

/// The most exposed secrets in one response.
const PAGE_MAX: usize = 5000;

/// The last replacement of secrets.
#[derive(Clone, Debug)]
pub struct ReplacementStatus {
    /// The replacement.
    pub replacement: Arc<SecretReplacement>,
    /// Whether the Region was restored or recovered since it began.
    pub is_of_earlier_history: bool,
    /// The steps that are left.
    pub steps: Vec<OpenStep>,
}

/// A step that is left.
#[derive(Clone, Debug)]
pub struct OpenStep {
    /// The kind of step.
    pub name: &'static str,
    /// The node or the Region that it waits for.
    pub subject: Option<String>,
    /// Whether the Region takes the step without a person.
    pub is_automatic: bool,
    /// What happens next, or what to do.
    pub next: String,
}

/// Something that the replacement cannot replace.
#[derive(Clone, Debug)]
pub struct ExposedSecret {
    /// What it is.
    pub kind: &'static str,
    /// Its id or ARN.
    pub id: String,
    /// The principal or the account that it belongs to.
    pub owner: String,
    /// What to do.
    pub action: String,
}

impl ExposedSecret {
    /// Returns its position in the list.
    #[must_use]
    pub fn marker(&self) -> String {
        format!("{}/{}", self.kind, self.id)
    }
}

/// Describes an open step. It suggests removing a node only if that node is in `silent`.
fn describe(step: &ReplacementStep, silent: &[NodeId]) -> OpenStep {
    let waits_for = |node| match silent.contains(node) {
        true => format!(
            "waits for node {node}: start it, or remove it (`keyward cluster remove {node}`)"
        ),
        false => {
            format!("node {node} runs, and takes this step by itself. If this lasts, read its log")
        }
    };
    let (name, subject, is_automatic, next) = match step {
        ReplacementStep::DomainKey(None) => {
            ("DomainKey", None, true, "the leader activates a new domain key".to_owned())
        }
        ReplacementStep::DomainKey(Some(node)) => {
            ("DomainKey", Some(node.to_string()), true, waits_for(node))
        }
        ReplacementStep::Secrets => {
            ("Secrets", None, true, "the leader replaces the CA and the transfer key".to_owned())
        }
        ReplacementStep::Sessions => {
            ("Sessions", None, true, "the leader ends the earlier sessions".to_owned())
        }
        ReplacementStep::NodeCertificate(node) => {
            ("NodeCertificate", Some(node.to_string()), true, waits_for(node))
        }
        ReplacementStep::PeerBundle(region) => {
            let next = format!(
                "give the operator of {region} a new `keyward region peer-bundle`. If it was \
                 added, check `keyward region status`, and that {region} runs this release"
            );
            ("PeerBundle", Some(region.to_string()), false, next)
        }
        ReplacementStep::RecoveryKey => {
            let next =
                "the Region has no recovery key: create one with the new CA file, and set it";
            ("RecoveryKey", None, false, next.to_owned())
        }
        ReplacementStep::Snapshot => {
            ("Snapshot", None, false, "save a snapshot for the new recovery key".to_owned())
        }
    };
    OpenStep { name, subject, is_automatic, next }
}

fn exposed(state: &State, facts: &RegionFacts, row: &SecretReplacement) -> Vec<ExposedSecret> {
    let ca_file = row.replaced.map(|_| ExposedSecret {
        kind: "CaFile",
        id: hex::encode(fingerprint(&facts.ca_certificate)),
        owner: "every client".to_owned(),
        action: "install the CA file with this fingerprint".to_owned(),
    });
    let port =
        state.port_certificate().filter(|it| it.made_under != fingerprint(&facts.ca_certificate));
    let port = port.map(|it| ExposedSecret {
        kind: "KmipCertificate",
        id: hex::encode(fingerprint(&it.certificate)),
        owner: "every KMIP client".to_owned(),
        action: "run `keyward kmip certificate replace`".to_owned(),
    });
    let access_keys = row.exposed_access_keys(state).map(|key| ExposedSecret {
        kind: "AccessKey",
        id: key.id.clone(),
        owner: key.principal.to_string(),
        action: match state.foreign_replication(key) {
            Some(foreign) => format!("create another one in {}, and delete this", foreign.home),
            None => "create another one, and delete this".to_owned(),
        },
    });
    let stores = row.exposed_key_stores(state).map(|store| ExposedSecret {
        kind: "KeyStoreCredential",
        id: store.id.to_string(),
        owner: store.account.to_string(),
        action: "change it in the HSM or proxy, and update the store".to_owned(),
    });
    let keys = row.exposed_keys(state).map(|key| {
        let primary = state.multi_region(&key.id).and_then(|row| row.primary());
        let place = primary.filter(|primary| **primary != facts.region);
        let place = place.map_or_else(String::new, |primary| format!(" in {primary}"));
        let action = if !key.key_type.is_symmetric_encryption() {
            "create another key: this type cannot be rotated".to_owned()
        } else if key.key_type.origin.is_imported() {
            format!("import new material, and rotate{place}")
        } else if state.is_aws_managed(key) {
            "use a key of your own: a managed key rotates only once a year".to_owned()
        } else {
            format!("rotate{place}")
        };
        let id = key_arn(&facts.region, key.account, key.id);
        ExposedSecret { kind: "KmsKey", id, owner: key.account.to_string(), action }
    });
    ca_file.into_iter().chain(port).chain(access_keys).chain(stores).chain(keys).collect()
}

impl<E: NodeEnv> Secrets<E> {
    /// Returns the last replacement, if there was one.
    pub async fn status(&self, call: &OperatorCall) -> Option<ReplacementStatus> {
        let replacement = call.state.secret_replacement().clone()?;
        let mut steps = replacement.open_steps(&call.state);
        let mut distrusted =
            call.state.disks.distrusted_roots.iter().filter_map(|it| call.state.roots.get(it));
        if let Some(ReplacementStep::DomainKey(node @ None)) = steps.first_mut() {
            *node = distrusted.next().map(|root| root.node);
        }
        let names_node = |it: &ReplacementStep| {
            matches!(it, ReplacementStep::DomainKey(Some(_)) | ReplacementStep::NodeCertificate(_))
        };
        let silent =
            if steps.iter().any(names_node) { self.silent_members().await } else { Vec::new() };
        // The nodes that lack the new domain key cannot fetch it while all that have it are silent.
        let copies = replacement.new_domain_key(&call.state).map(|it| it.sealed.copies.as_slice());
        let roots =
            copies.unwrap_or_default().iter().filter_map(|it| call.state.roots.get(&it.root));
        let holders = Vec::from_iter(roots.map(|it| it.node));
        if let Some(ReplacementStep::DomainKey(node @ Some(_))) = steps.first_mut()
            && holders.iter().all(|it| silent.contains(it))
        {
            *node = holders.first().copied().or(*node);
        }
        Some(ReplacementStatus {
            is_of_earlier_history: replacement.history != call.state.history_id()
                || self.host.node.is_recovering(),
            steps: steps.iter().map(|it| describe(it, &silent)).collect(),
            replacement,
        })
    }

    /// Returns the exposed secrets after `marker`, and whether more follow.
    pub async fn list_exposed(
        &self,
        call: OperatorCall,
        marker: Option<String>,
    ) -> Result<(Vec<ExposedSecret>, bool), KmsError> {
        let state = call.state;
        let facts = state.region.clone().ok_or_else(not_initialized)?;
        let Some(row) = state.secret_replacement().clone() else { return Ok((Vec::new(), false)) };
        let page = move || {
            let mut all = exposed(&state, &facts, &row);
            all.retain(|one| marker.as_ref().is_none_or(|marker| one.marker() > *marker));
            all.sort_by_cached_key(ExposedSecret::marker);
            let has_more = all.len() > PAGE_MAX;
            all.truncate(PAGE_MAX);
            (all, has_more)
        };
        Ok(self.host.env().blocking(page).await)
    }
}
