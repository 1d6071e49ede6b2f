//! Registers, changes and removes the tokens that operators offer to accounts.

use std::sync::Arc;

use keyward_model::{ConnectionErrorCode, ErrorCode, KmsError};

use super::command::HsmChange;
use super::rows::{HsmRegistration, KeyStore, PinStatus, StoreRow};
use crate::outcome::{DONE, Outcome};
use crate::stores::StoresPart;
use crate::tx::Tx;

const HSMS_MAX: usize = 100;
const ACCOUNTS_MAX: usize = 100;
const MODULE_BYTES_MAX: usize = 1024;
/// The sizes of a token's label and serial number in PKCS#11.
const LABEL_BYTES_MAX: usize = 32;
const SERIAL_BYTES_MAX: usize = 16;

fn check_cluster_id(cluster: &str) -> Result<(), KmsError> {
    let is_valid = cluster.strip_prefix("cluster-").is_some_and(|rest| {
        (11..=16).contains(&rest.len())
            && rest.bytes().all(|byte| byte.is_ascii_alphabetic() || matches!(byte, b'2'..=b'7'))
    });
    match is_valid {
        true => Ok(()),
        false => Err(KmsError::validation(
            "a cluster id is `cluster-` and 11 to 16 letters or digits from 2 to 7, such as \
             cluster-paymentshsm",
        )),
    }
}

fn check_text(what: &str, text: &str, bytes_max: usize) -> Result<(), KmsError> {
    // A token pads its fields with spaces, so no name of a token ends with one.
    if text.is_empty()
        || text.len() > bytes_max
        || text.ends_with(' ')
        || text.contains(char::is_control)
    {
        return Err(KmsError::validation(format!(
            "the {what} must have 1 to {bytes_max} bytes, no control character, and no space at its \
             end"
        )));
    }
    Ok(())
}

fn in_use(store: &KeyStore, cluster: &str, fix: &str) -> KmsError {
    KmsError::new(
        ErrorCode::CloudHsmClusterInUseException,
        format!("custom key store {} of account {} uses {cluster}: {fix}", store.id, store.account),
    )
}

impl Tx<'_, StoresPart> {
    pub(crate) fn register_hsm(&mut self, hsm: &HsmRegistration) -> Outcome {
        check_cluster_id(&hsm.cluster)?;
        if self.state.hsm(&hsm.cluster).is_some() {
            return Err(KmsError::new(
                ErrorCode::AlreadyExistsException,
                format!("{} is registered already: use `keyward hsm update`", hsm.cluster),
            ));
        }
        if self.state.hsms().count() >= HSMS_MAX {
            return Err(KmsError::limit_exceeded(format!(
                "the Region has {HSMS_MAX} registered tokens, the most allowed: remove one"
            )));
        }
        self.check_registration(hsm)?;
        self.put_store_row(StoreRow::Hsm(Arc::new(hsm.clone())));
        DONE
    }

    pub(crate) fn update_hsm(&mut self, cluster: &str, change: &HsmChange) -> Outcome {
        let old = self.registered(cluster)?;
        if let Some(account) = change.remove_accounts.difference(&old.accounts).next() {
            return Err(KmsError::not_found(format!(
                "account {account} is not among the accounts of {cluster}: see `keyward hsm list`"
            )));
        }
        let new = HsmRegistration {
            cluster: old.cluster.clone(),
            module: change.module.as_ref().unwrap_or(&old.module).clone(),
            label: change.label.as_ref().unwrap_or(&old.label).clone(),
            serial: change.serial.as_ref().unwrap_or(&old.serial).clone(),
            accounts: &(&old.accounts | &change.add_accounts) - &change.remove_accounts,
            trust_anchor: change.trust_anchor.unwrap_or(old.trust_anchor),
        };
        self.check_registration(&new)?;
        // Otherwise an operator could send an account's PIN to another token.
        if (&new.module, &new.label) != (&old.module, &old.label) {
            if let Some(store) = self.state.key_store_of_cluster(cluster) {
                let fix = "its module and label cannot change, or the store's PIN could reach another \
                           token. If the store has no keys, its owner disconnects and deletes it \
                           (`keyward key-store delete`), and creates it again after this update";
                return Err(in_use(store, cluster, fix));
            }
            self.check_no_pending_keys(cluster)?;
        }
        self.replace_registration(&old, new);
        DONE
    }

    /// Stores a changed registration, with its effects on the store that uses the token.
    pub(crate) fn replace_registration(&mut self, old: &HsmRegistration, new: HsmRegistration) {
        if let Some(store) = self.state.key_store_of_cluster(&new.cluster) {
            let mut store = KeyStore::clone(store);
            if !new.accounts.contains(&store.account) {
                store.fail(ConnectionErrorCode::ClusterNotFound);
            }
            if new.serial != old.serial {
                store.change_token();
            }
            self.put_key_store(store);
        }
        self.put_store_row(StoreRow::Hsm(Arc::new(new)));
    }

    pub(crate) fn remove_hsm(&mut self, cluster: &str, abandon_keys: bool) -> Outcome {
        let hsm = self.registered(cluster)?;
        if let Some(store) = self.state.key_store_of_cluster(cluster) {
            let fix = "its owner must delete it first. To end its use now, run `keyward hsm update \
                       --remove-account`";
            return Err(in_use(store, cluster, fix));
        }
        if !abandon_keys {
            self.check_no_pending_keys(cluster)?;
        }
        for row in self.state.pending_keys(cluster).cloned().collect::<Vec<_>>() {
            self.remove_store_row(&StoreRow::Pending(row));
        }
        self.remove_store_row(&StoreRow::Hsm(hsm));
        DONE
    }

    fn registered(&self, cluster: &str) -> Result<Arc<HsmRegistration>, KmsError> {
        check_cluster_id(cluster)?;
        self.state.hsm(cluster).cloned().ok_or_else(|| {
            KmsError::new(
                ErrorCode::CloudHsmClusterNotFoundException,
                format!("no token is registered as {cluster}: see `keyward hsm list`"),
            )
        })
    }

    fn check_registration(&self, hsm: &HsmRegistration) -> Result<(), KmsError> {
        check_text("path of the module", &hsm.module, MODULE_BYTES_MAX)?;
        if !hsm.module.starts_with('/') {
            return Err(KmsError::validation("the path of the module must be absolute"));
        }
        check_text("label", &hsm.label, LABEL_BYTES_MAX)?;
        if let Some(serial) = &hsm.serial {
            check_text("serial number", serial, SERIAL_BYTES_MAX)?;
        }
        if hsm.accounts.len() > ACCOUNTS_MAX {
            return Err(KmsError::limit_exceeded(format!(
                "at most {ACCOUNTS_MAX} accounts may use a token"
            )));
        }
        // A login holds for a whole process, so two stores cannot share a token.
        let same_token = self.state.hsms().find(|other| {
            other.cluster != hsm.cluster
                && (&other.module, &other.label) == (&hsm.module, &hsm.label)
                && other.serial.as_ref().zip(hsm.serial.as_ref()).is_none_or(|(a, b)| a == b)
        });
        match same_token {
            None => Ok(()),
            Some(other) => Err(KmsError::new(
                ErrorCode::AlreadyExistsException,
                format!(
                    "{} has this module and label already: if there are two tokens, give both \
                     registrations a serial number",
                    other.cluster
                ),
            )),
        }
    }

    fn check_no_pending_keys(&self, cluster: &str) -> Result<(), KmsError> {
        match self.state.pending_keys(cluster).count() {
            0 => Ok(()),
            count => Err(KmsError::new(
                ErrorCode::CloudHsmClusterInUseException,
                format!(
                    "deleted keys still wait to be destroyed in {cluster} ({count}): connect a \
                     store to it, or destroy the keys that `keyward hsm list` shows and run \
                     `keyward hsm remove --abandon-keys`"
                ),
            )),
        }
    }
}

impl KeyStore {
    /// Notes that the PIN goes to another token, which may not accept it.
    pub(crate) fn change_token(&mut self) {
        self.generation += 1;
        self.revision += 1;
        if self.pin == PinStatus::Accepted {
            self.pin = PinStatus::Untried;
        }
    }
}
