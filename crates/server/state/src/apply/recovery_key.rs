//! Sets and removes the Region's recovery key.

use std::sync::Arc;

use keyward_model::{ErrorCode, KmsError};

use super::{DONE, Tx};
use crate::codec;
use crate::command::Outcome;
use crate::recovery_key::RecoveryKey;
use crate::state::META_RECOVERY_KEY;
use crate::store::Table;

impl Tx<'_> {
    pub(super) fn set_recovery_key(&mut self, public_key: &[u8], authority: &[u8]) -> Outcome {
        let Some(facts) = self.state.region.clone() else { return DONE };
        let known = self.state.recovery_key.as_ref();
        if known.is_some_and(|it| it.public_key == public_key && it.authority == authority) {
            return DONE;
        }
        if facts.ca_certificate != authority {
            return Err(KmsError::new(
                ErrorCode::KMSInvalidStateException,
                "the Region has just replaced its authority: create the recovery key again",
            ));
        }
        self.put_recovery_key(RecoveryKey {
            public_key: public_key.to_vec(),
            set: self.now,
            authority: facts.ca_certificate.clone(),
            authority_key: facts.ca_private_key.clone(),
        });
        DONE
    }

    pub(super) fn remove_recovery_key(&mut self, public_key: &[u8]) -> Outcome {
        if self.state.recovery_key.take_if(|known| known.public_key == public_key).is_some() {
            self.batch.delete(Table::Meta, META_RECOVERY_KEY);
        }
        DONE
    }

    pub(crate) fn put_recovery_key(&mut self, key: RecoveryKey) {
        self.batch.put(Table::Meta, META_RECOVERY_KEY, codec::encode(&key));
        self.state.recovery_key = Some(Arc::new(key));
    }
}
