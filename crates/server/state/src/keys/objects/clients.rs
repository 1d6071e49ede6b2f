//! A KMIP client is a user that is bound to one key. Only a client can get the content of the key's objects.
//! The KMIP port knows it by the fingerprints of its certificates, whoever has issued them.

use std::collections::BTreeSet;
use std::sync::Arc;

use keyward_api::Operation;
use keyward_model::limits::{KMIP_CERTIFICATES_MAX, KMIP_CLIENTS_MAX};
use keyward_model::{AccountId, ErrorCode, KeyId, KmsError, PrincipalArn, Timestamp};
use keyward_policy::{GrantOperations, GrantSet, GrantTerms};
use rpds::RedBlackTreeMapSync;
use serde::{Deserialize, Serialize};

use crate::budgets::sizes::Charged;
use crate::codec;
use crate::identities::entity::Entity;
use crate::ids::Fingerprint;
use crate::keys::KeysPart;
use crate::tables::table;
use crate::tx::Tx;

/// A certificate that proves a client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientCertificate {
    /// The SHA-256 digest of the certificate.
    pub fingerprint: Fingerprint,
    /// The certificate, DER.
    pub der: Vec<u8>,
    /// When it expires.
    pub not_after: Timestamp,
    /// The stamp of the command that has added it.
    pub added: Timestamp,
}

/// Binds a user to a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KmipClient {
    /// The user.
    #[serde(with = "codec::Requires::<18>")]
    pub arn: PrincipalArn,
    /// Its unique id. A later user of the same name is no client.
    pub user_id: String,
    /// The key.
    pub key: KeyId,
    /// When the user became a client.
    pub created: Timestamp,
    /// Its certificates, oldest first.
    pub certificates: Vec<ClientCertificate>,
}

table! {
    /// The clients of KMIP.
    KmipClientsTable: KmipClients = 35, "kmip_clients" in keys::KeysPart, since OBJECTS,
    backup AtOnce, restore Changes, link Ignores, budget Counts;
    row KmipClient, key PrincipalArn as |arn| arn.as_str().into();
    key_of |client| client.arn.clone();
    replaces |part, client| part.kmip_client(&client.arn);
    index index_kmip_client(Arc<KmipClient>) = |part, client| part.clients.insert(client);
    unindex |part, client| part.clients.remove(&client.arn);
    fn put_kmip_client;
}

impl Charged for KmipClient {
    fn charge(&self) -> (AccountId, u64) {
        let certificates: usize = self.certificates.iter().map(|it| 384 + it.der.len()).sum();
        (self.arn.account(), (1536 + certificates) as u64)
    }
}

impl KmipClient {
    /// Returns the name of the user, without its path.
    #[must_use]
    pub fn name(&self) -> &str {
        self.arn.as_str().rsplit('/').next().unwrap_or_default()
    }

    /// Policies see a client as a grant: it is allowed what none of them denies.
    fn terms(&self) -> GrantTerms {
        GrantTerms {
            label: format!("KMIP client {}", self.name()).into(),
            grantee: self.arn.to_string(),
            grantee_ids: vec![self.user_id.clone()],
            operations: GrantOperations::OF_CLIENTS,
            constraint: None,
            source_arn: None,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::keys) struct Clients {
    by_arn: RedBlackTreeMapSync<PrincipalArn, Arc<KmipClient>>,
    by_fingerprint: RedBlackTreeMapSync<Fingerprint, Arc<KmipClient>>,
    of_keys: RedBlackTreeMapSync<KeyId, (BTreeSet<PrincipalArn>, GrantSet)>,
}

impl Clients {
    fn insert(&mut self, client: Arc<KmipClient>) {
        self.remove(&client.arn);
        for certificate in &client.certificates {
            self.by_fingerprint.insert_mut(certificate.fingerprint, Arc::clone(&client));
        }
        let (mut arns, mut grants) = self.of_keys.get(&client.key).cloned().unwrap_or_default();
        arns.insert(client.arn.clone());
        grants.insert(Arc::new(client.terms()));
        self.of_keys.insert_mut(client.key, (arns, grants));
        self.by_arn.insert_mut(client.arn.clone(), client);
    }

    fn remove(&mut self, arn: &PrincipalArn) {
        let Some(client) = self.by_arn.get(arn).cloned() else { return };
        self.by_arn.remove_mut(arn);
        for certificate in &client.certificates {
            self.by_fingerprint.remove_mut(&certificate.fingerprint);
        }
        match self.of_keys.get_mut(&client.key) {
            Some((arns, grants)) if arns.len() > 1 => {
                arns.remove(arn);
                grants.remove(&client.terms());
            }
            _ => drop(self.of_keys.remove_mut(&client.key)),
        }
    }
}

impl KeysPart {
    /// Returns the client with this ARN.
    #[must_use]
    pub fn kmip_client(&self, arn: &PrincipalArn) -> Option<&Arc<KmipClient>> {
        self.clients.by_arn.get(arn)
    }

    /// Returns the client that a certificate proves, and that certificate.
    #[must_use]
    pub fn kmip_client_with(
        &self,
        fingerprint: &[u8],
    ) -> Option<(&KmipClient, &ClientCertificate)> {
        let client = self.clients.by_fingerprint.get(fingerprint)?;
        Some((client, client.certificates.iter().find(|it| it.fingerprint == fingerprint)?))
    }

    /// Returns the clients of all keys.
    pub fn kmip_clients(&self) -> impl Iterator<Item = &Arc<KmipClient>> {
        self.clients.by_arn.values()
    }

    /// Returns the clients of a key.
    pub fn kmip_clients_of(&self, key: KeyId) -> impl Iterator<Item = &Arc<KmipClient>> {
        let arns = self.clients.of_keys.get(&key).into_iter().flat_map(|(arns, _)| arns);
        arns.filter_map(|arn| self.kmip_client(arn))
    }

    /// Returns the clients of a key as grants.
    #[must_use]
    pub fn client_grants(&self, key: &KeyId) -> Option<&GrantSet> {
        self.clients.of_keys.get(key).map(|(_, grants)| grants)
    }

    /// Returns whether the user that was made a client still exists.
    #[must_use]
    pub fn has_user(&self, client: &KmipClient) -> bool {
        self.entity(&self.region_id(), client.arn.as_str())
            .is_some_and(|it| it.id == client.user_id)
    }
}

impl Tx<'_, KeysPart> {
    pub(super) fn add_client(
        &mut self,
        key: KeyId,
        arn: &PrincipalArn,
        certificate: &ClientCertificate,
    ) -> Result<(), KmsError> {
        self.state.key_for(Operation::AddKmipClient, key)?;
        let exists = |why| Err(KmsError::new(ErrorCode::AlreadyExistsException, why));
        let known = self.state.kmip_client(arn).filter(|it| self.state.has_user(it)).cloned();
        if let Some(other) = known.as_ref().filter(|it| it.key != key) {
            return exists(format!(
                "{} is a client of another key: choose another name",
                other.name()
            ));
        }
        let mut certificates =
            known.iter().flat_map(|it| it.certificates.clone()).collect::<Vec<_>>();
        certificates
            .retain(|it| it.fingerprint != certificate.fingerprint && it.not_after > self.date());
        if self
            .state
            .kmip_client_with(&certificate.fingerprint)
            .is_some_and(|(it, _)| it.arn != *arn)
        {
            return exists(
                "another client has this certificate, and each needs its own".to_owned(),
            );
        }
        if certificates.len() >= KMIP_CERTIFICATES_MAX {
            return Err(KmsError::limit_exceeded(format!(
                "a client can have {KMIP_CERTIFICATES_MAX} certificates: remove one with `keyward kmip client remove --fingerprint`"
            )));
        }
        if self.state.kmip_clients_of(key).filter(|it| it.arn != *arn).count() >= KMIP_CLIENTS_MAX {
            return Err(KmsError::limit_exceeded(format!(
                "a key can have {KMIP_CLIENTS_MAX} clients"
            )));
        }
        let home = self.state.region_id();
        if self.state.entity(&home, arn.as_str()).is_none() {
            let user = Entity::of_principal(arn, BTreeSet::new());
            if self.state.has_namesake(&user) {
                return exists(format!(
                    "another user is called {}, here or in a linked Region: choose another name",
                    user.name()
                ));
            }
            self.identities().create_entity(&user)?;
        }
        let user_id =
            self.state.entity(&home, arn.as_str()).map(|it| it.id.clone()).unwrap_or_default();
        certificates.push(ClientCertificate { added: self.now, ..certificate.clone() });
        let created = known.map_or(self.now, |it| it.created);
        self.put_kmip_client(KmipClient { arn: arn.clone(), user_id, key, created, certificates });
        Ok(())
    }

    pub(super) fn remove_client(
        &mut self,
        key: KeyId,
        arn: &PrincipalArn,
        fingerprint: Option<Fingerprint>,
    ) -> Result<(), KmsError> {
        let client = self.state.kmip_client(arn).filter(|it| it.key == key).cloned();
        let client = client
            .ok_or_else(|| KmsError::not_found(format!("{arn} is no client of key {key}")))?;
        match fingerprint {
            None => self.remove_kmip_client(&client),
            Some(it) if client.certificates.iter().all(|own| own.fingerprint != it) => {
                return Err(KmsError::not_found(format!(
                    "{arn} has no certificate with this fingerprint"
                )));
            }
            Some(it) => self.keep_certificates(&client, |own| own.fingerprint != it),
        }
        Ok(())
    }

    pub(crate) fn keep_certificates(
        &mut self,
        client: &KmipClient,
        keeps: impl Fn(&ClientCertificate) -> bool,
    ) {
        if !client.certificates.iter().all(&keeps) {
            let mut client = client.clone();
            client.certificates.retain(keeps);
            self.put_kmip_client(client);
        }
    }

    pub(crate) fn remove_kmip_client(&mut self, client: &KmipClient) {
        self.remove::<KmipClientsTable>(client);
    }
}
