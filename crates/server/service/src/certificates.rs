//! The Region's certificate authority, the certificates that it issues, and outside authorities.

pub(crate) mod authority;
mod ca_file;
pub(crate) mod expiry;
pub(crate) mod families;
pub(crate) mod kmip_port;
pub(crate) mod kmip_vouchers;
pub(crate) mod node_certificate;
pub(crate) mod outside;
pub(crate) mod renewal;

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use keyward_raft::NodeEnv;
use parking_lot::Mutex;

use crate::host::Host;
use node_certificate::NodeCredentials;

/// The certificate authority on one node.
pub struct Certificates<E: NodeEnv> {
    host: Arc<Host<E>>,
    /// This node's certificate.
    credentials: OnceLock<Arc<dyn NodeCredentials>>,
    /// Whether this node has had a chance to renew its certificate since its start.
    has_tried_renewal: AtomicBool,
    ca_file: Mutex<ca_file::CaFileCheck>,
}

impl<E: NodeEnv> Certificates<E> {
    pub(crate) fn new(host: &Arc<Host<E>>) -> Arc<Self> {
        Arc::new(Self {
            host: Arc::clone(host),
            credentials: OnceLock::new(),
            has_tried_renewal: AtomicBool::new(false),
            ca_file: Mutex::default(),
        })
    }
}
