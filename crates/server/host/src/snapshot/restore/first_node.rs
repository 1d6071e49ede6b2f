//! The identity of the restored Region's first node.

use keyward_authority::{Authority, signing_request};
use keyward_connection::{PrivateKeyPem, TlsFiles};
use keyward_env::{Env, RealEnv};
use keyward_model::{NodeId, Timestamp};
use keyward_node::config::Config;
use keyward_node::setup;
use keyward_service::{new_authority_key, open_authority};
use keyward_state::{RESTORED_NODE_DISTANCE, RegionFacts, RehearsalAuthority};
use keyward_terminal::{Failure, pem};

use super::RestoreArgs;
use super::sources::Sources;
use crate::snapshot::authorities::{check_authority, succession};
use crate::snapshot::content::SnapshotContent;
use crate::snapshot::offline_hsm::OfflineHsm;
use crate::snapshot::operator::NewOperator;

/// The range of the random part of a restored node's id. The backup may have been restored before.
const NODE_ID_RANDOM: u64 = 100_000;

pub struct FirstNode {
    pub node: NodeId,
    /// The node's certificate, then the cross-certificates of former authorities.
    pub chain: Vec<Vec<u8>>,
    pub private_key: zeroize::Zeroizing<Vec<u8>>,
    pub authority: Vec<u8>,
    pub operator: Option<NewOperator>,
    pub rehearsal: Option<RehearsalAuthority>,
}

fn unused_node_id(backup: &SnapshotContent, sources: &Sources) -> NodeId {
    let mut random = [0; 8];
    RealEnv.entropy().fill(&mut random);
    let distance = RESTORED_NODE_DISTANCE + u64::from_le_bytes(random) % NODE_ID_RANDOM;
    let above_members = backup.position.members.keys().copied().max().unwrap_or(0) + distance;
    let states = sources.states().chain([&backup.state]);
    states.map(|state| state.unused_node_id(distance)).fold(above_members, NodeId::max)
}

impl FirstNode {
    /// Chooses the node's id, and issues its certificate and that of a new operator.
    pub fn prepare(
        args: &RestoreArgs,
        config: &Config,
        offline_hsm: &OfflineHsm,
        (backup, facts): (&SnapshotContent, &RegionFacts),
        sources: &Sources,
    ) -> Result<Self, Failure> {
        let (hsm, entropy) = (&offline_hsm.hsm, RealEnv.entropy());
        let now = Timestamp(RealEnv.wall_now_ms());
        let (issuer, former, rehearsal) = if args.rehearsal {
            let (key, private_key) =
                new_authority_key(hsm, facts.active_domain_key).map_err(Failure::from_error)?;
            let issuer = Authority::create(key, facts.region.as_str(), &*entropy, now)
                .map_err(Failure::from_error)?;
            let certificate = issuer.certificate().to_vec();
            (issuer, Vec::new(), Some(RehearsalAuthority { certificate, private_key }))
        } else {
            let succession = succession(hsm, &backup.state)?;
            // A recovery key knows its Region better than the files of this machine do.
            if offline_hsm.recovery_key.is_none() {
                check_authority(config, &facts.ca_certificate, &succession)?;
            }
            (open_authority(hsm, facts).map_err(Failure::from_error)?, succession.chain, None)
        };
        let node = unused_node_id(backup, sources);
        let (private_key, request) = signing_request().map_err(Failure::from_error)?;
        let issued = issuer
            .issue_node(&request, node, &setup::first_hosts(config), &*entropy, now)
            .map_err(Failure::from_error)?;
        // Some callers still trust only a former authority.
        let chain = [vec![issued.certificate], former].concat();
        let public_key = args.operator_public_key.as_deref();
        let needs_operator = args.rehearsal || public_key.is_some();
        let beside_node = config.tls.certificate.parent().filter(|_| needs_operator);
        let operator = (args.operator_out.as_deref().or(beside_node))
            .map(|directory| {
                NewOperator::issue(&issuer, &backup.state, node, (directory, public_key))
            })
            .transpose()?;
        let authority = issuer.certificate().to_vec();
        Ok(Self { node, chain, private_key, authority, operator, rehearsal })
    }

    /// Returns the node's certificate, private key and authority.
    pub fn tls(&self) -> TlsFiles {
        let text = |label, der: &[u8]| pem::encode(label, der).as_bytes().to_vec();
        TlsFiles {
            certificate: pem::encode_chain(&self.chain).into_bytes(),
            private_key: PrivateKeyPem::new(text("PRIVATE KEY", &self.private_key)),
            authority: text("CERTIFICATE", &self.authority),
        }
    }
}
