//! Applies the changes of the configuration that need no restart.

use std::sync::Arc;

use keyward_model::NodeId;
use keyward_terminal::Failure;
use tokio::signal::unix::Signal;

use crate::config::Config;
use crate::node_key::{Keys, node_id};
use crate::store_connector::{StoreConnector, StoreSettings};

/// Replaces the certificates of a running node.
pub(super) struct CertificateReloader {
    pub(super) id: NodeId,
    pub(super) keys: Arc<Keys>,
}

impl CertificateReloader {
    /// Reads the files that `config` names and uses them for new connections. Existing connections
    /// stay open. If a file is invalid, the previous certificates stay in use.
    fn reload(&self, config: &Config) -> Result<(), Failure> {
        self.keys.reload(config, |files| {
            let certified = node_id(config, &files.certificate)?;
            if certified != self.id {
                let path = config.tls.certificate.display();
                return Err(Failure::new(format!(
                    "{path} is the certificate of node {certified}, but this is node {}",
                    self.id
                )));
            }
            Ok(())
        })
    }
}

/// Reloads the certificates, the log filter, `[web_identity]` and `[key_stores]` on each SIGHUP.
pub(super) async fn reload_on_hangup(
    mut hangup: Signal,
    config: Config,
    certificate_reloader: CertificateReloader,
    stores: Arc<StoreConnector>,
    latest: tokio::sync::watch::Sender<Config>,
) {
    while hangup.recv().await.is_some() {
        let reloaded = config.reload().map_err(Failure::from_error).and_then(|new| {
            let store_settings = StoreSettings::load(&new.key_stores)?;
            certificate_reloader.reload(&new)?;
            keyward_terminal::set_log_filter(&new.observe.log)?;
            stores.replace(store_settings);
            if (&new.proxy, new.limits) != (&config.proxy, config.limits) {
                tracing::warn!("changes of [proxy] and [limits] take effect at the next start");
            }
            latest.send_replace(new);
            Ok(())
        });
        match reloaded {
            Ok(()) => tracing::info!("certificates and log filter were reloaded"),
            Err(error) => {
                tracing::error!(%error, "the reload failed; the previous values stay in use")
            }
        }
    }
}
