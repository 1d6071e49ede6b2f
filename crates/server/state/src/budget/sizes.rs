//! Upper estimates of the memory of rows, with their index entries and their compiled policies.
//!
//! **These numbers decide whether a command is rejected, so changing one needs a Region version.**
//! They depend only on a row's content, and never on the machine or the compiler of policies.
//! Disabling and revoking change no size. `tests/state/memory.rs` compares them with an allocator.

use std::collections::BTreeMap;

use keyward_model::AccountId;
use keyward_policy::GrantConstraint;

use crate::access::{Approval, BoundPolicy, Document, Entity, Grant};
use crate::codec;
use crate::holders::Holders;
use crate::import::MaterialDeletion;
use crate::multi_region::MultiRegionKey;
use crate::rows::{AccessKey, Alias, ForeignPrincipal, Key, Principal, Tombstone};

/// A row that counts against the budget of an account.
pub(crate) trait Charged {
    /// Returns the account, and the row's size in bytes.
    fn charge(&self) -> (AccountId, u64);
}

/// What the allocator adds to a string, at most.
const ALLOCATION: usize = 32;

/// A B-tree with entries of `entry` bytes. A node has room for 11 entries, and holds at least 5.
fn tree(entries: usize, entry: usize) -> usize {
    entries.div_ceil(5) * (11 * entry + 48)
}

fn strings<'a>(all: impl IntoIterator<Item = &'a String>) -> usize {
    all.into_iter().map(|text| ALLOCATION + text.len()).sum()
}

fn pairs(map: &BTreeMap<String, String>) -> usize {
    tree(map.len(), 48) + strings(map.keys()) + strings(map.values())
}

fn holders(holders: &Holders) -> usize {
    let arns = holders.iter().map(|arn| ALLOCATION + arn.as_str().len());
    tree(holders.iter().count(), 32) + arns.sum::<usize>()
}

/// A policy's text and its compiled form, which is up to 200 times as large.
fn document(document: &Document) -> usize {
    let (text, name, _) = document.content();
    // Only the operators for ARNs split their values at colons. An escape can hide any character.
    let colon = if text.contains("\"Arn") || text.contains(":Arn") || text.contains("\\u") {
        330
    } else {
        4
    };
    let (mut is_in_string, mut is_escaped) = (false, false);
    let compiled = text.bytes().map(|byte| {
        let was_escaped = std::mem::take(&mut is_escaped);
        match (is_in_string, byte) {
            (true, b'u') if was_escaped => 400,
            (true, _) if was_escaped => 4,
            (_, b'"') => {
                is_in_string = !is_in_string;
                0
            }
            (true, b'\\') => {
                is_escaped = true;
                0
            }
            // Each of these begins a further piece of a pattern.
            (true, b'*') => 400,
            (true, b'?' | b'$') => 280,
            (true, b':') => colon,
            (true, _) => 4,
            // A statement with its label, or a list of conditions.
            (false, b'{') => 400 + name.len(),
            (false, b',') => 340,
            (false, b':') => 240,
            (false, byte) if byte.is_ascii_whitespace() => 0,
            (false, _) => 4,
        }
    });
    256 + name.len() + text.len() + compiled.sum::<usize>()
}

impl Document {
    /// Returns an upper estimate of the memory of the text and its compiled form, in bytes.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        document(self)
    }
}

/// A key policy, which all keys of an account that have it share.
pub(super) fn shared_policy_bytes(policy: &Document) -> u64 {
    (192 + document(policy)) as u64
}

fn bindings(policy: &BoundPolicy) -> usize {
    64 + pairs(&policy.principals)
}

fn bound_policy(policy: &BoundPolicy) -> usize {
    bindings(policy) + document(&policy.document)
}

/// Without the document of its policy. With its last use and its scheduled events.
impl Charged for Key {
    fn charge(&self) -> (AccountId, u64) {
        let imports = self.imports.values();
        let imports = imports.map(|one| 256 + strings(&one.description) + one.public_key.len());
        let stored = self.store.as_ref().map_or(0, |stored| {
            320 + 2 * strings(&stored.external_key) + stored.public_key.as_ref().map_or(0, Vec::len)
        });
        let bytes = 1024
            + stored
            + self.description.len()
            + pairs(&self.tags)
            + self.materials.len() * 128
            + tree(self.imports.len(), 96)
            + imports.sum::<usize>()
            + self.policy.as_deref().map_or(0, bindings);
        (self.account, bytes as u64)
    }
}

impl Charged for MultiRegionKey {
    fn charge(&self) -> (AccountId, u64) {
        let replication = self.replication.as_ref().map_or(0, |replication| {
            let initial = replication.related.values().filter_map(|key| key.initial.as_ref());
            let initial = initial.map(|initial| {
                initial.description.len()
                    + pairs(&initial.tags)
                    + initial.policy.as_deref().map_or(0, bound_policy)
            });
            512 + tree(replication.related.len(), 128) + initial.sum::<usize>()
        });
        (self.account, (768 + replication + tree(self.deletions.len(), 112)) as u64)
    }
}

impl Charged for Tombstone {
    fn charge(&self) -> (AccountId, u64) {
        (self.account, (448 + self.materials.len() * 32) as u64)
    }
}

/// The account is unknown for deletions from before Region version 5.
impl Charged for MaterialDeletion {
    fn charge(&self) -> (AccountId, u64) {
        self.account.map_or((AccountId::NONE, 0), |account| (account, 384))
    }
}

impl Charged for Alias {
    fn charge(&self) -> (AccountId, u64) {
        (self.account, (896 + 3 * self.name.as_str().len()) as u64)
    }
}

/// A grant counts for the account that issued it, so that a grantee cannot fill the budget of the
/// key's owner.
impl Charged for Grant {
    fn charge(&self) -> (AccountId, u64) {
        let terms = &self.terms;
        let constraint = match &terms.constraint {
            Some(GrantConstraint::Equals(map) | GrantConstraint::Subset(map)) => pairs(map),
            None => 0,
        };
        let ids = terms.grantee_ids.iter().chain(&self.retiring_ids);
        let bytes = 1280
            + self.name.len()
            + terms.label.len()
            + terms.grantee.len()
            + terms.source_arn.as_ref().map_or(0, |arn| ALLOCATION + arn.len())
            + self.retiring.as_ref().map_or(0, |arn| 384 + 2 * arn.len())
            + ids.map(|id| 2 * ALLOCATION + id.len()).sum::<usize>()
            + constraint;
        (self.issuing_account, bytes as u64)
    }
}

impl Charged for Entity {
    fn charge(&self) -> (AccountId, u64) {
        let documents = self.inline.values().chain(self.versions.values().map(|one| &one.document));
        let scope = self.service_scope.as_ref().map_or(0, |scope| {
            tree(scope.operations.len(), 24)
                + strings(scope.operations.iter().chain(&scope.context_name))
        });
        let provider = self.provider.as_ref().map_or(0, |provider| {
            let texts = provider.thumbprints.iter().chain(&provider.ca).chain(&provider.keys);
            256 + tree(provider.client_ids.len(), 32)
                + strings(texts.chain(provider.client_ids.keys()))
        });
        let bytes = 896
            + scope
            + provider
            + if self.changes.is_empty() { 0 } else { ALLOCATION + 8 * self.changes.len() }
            + 3 * self.arn.len()
            + self.description.len()
            + pairs(&self.tags)
            + tree(self.inline.len(), 32)
            + strings(self.inline.keys())
            + tree(self.versions.len(), 24)
            + documents.map(document).sum::<usize>()
            + tree(self.attached.len(), 24)
            + tree(self.groups.len(), 24)
            + strings(self.references())
            + self.trust.as_ref().map_or(0, bound_policy);
        (self.account, bytes as u64)
    }
}

/// With the families of its certificates. Operators are free, so that no budget can lock them out.
impl Charged for Principal {
    fn charge(&self) -> (AccountId, u64) {
        let (arn, certificates) = (self.arn.as_str().len(), self.certificates.len());
        let bytes = 1024 + 3 * arn + tree(certificates, 64) + certificates * (1024 + 4 * arn);
        (self.arn.account(), if self.kinds.is_local() { 0 } else { bytes as u64 })
    }
}

impl Charged for ForeignPrincipal {
    fn charge(&self) -> (AccountId, u64) {
        self.principal.charge()
    }
}

/// A session counts for the account that began it, and not for that of its role.
impl Charged for AccessKey {
    fn charge(&self) -> (AccountId, u64) {
        let bytes = 1280 + self.principal.as_str().len() + holders(&self.obtained_by);
        let Some(session) = &self.session else { return (self.principal.account(), bytes as u64) };
        let names = session.policy_arns.len() + session.transitive_tags.len();
        let bytes = bytes
            + 768
            + session.ancestors.len() * 320
            + codec::encode(session).len()
            + session.web_identity.as_ref().map_or(0, |identity| {
                let texts = identity.original_audiences.len() + identity.methods.len();
                384 + texts * (24 + ALLOCATION)
            })
            + session.policy.as_ref().map_or(0, document)
            + tree(session.tags.len(), 48)
            + tree(session.policy_arns.len(), 24)
            + tree(session.transitive_tags.len(), 24)
            + (2 * session.tags.len() + names) * ALLOCATION;
        (session.source.arn.account(), bytes as u64)
    }
}

impl Charged for Approval {
    fn charge(&self) -> (AccountId, u64) {
        let parameters =
            self.parameters.iter().map(|(name, value)| 96 + strings([name, value])).sum::<usize>();
        (
            self.requester.arn.account(),
            (2048
                + parameters
                + self.reason.len()
                + holders(&self.holders)
                + holders(&self.approver_holders)) as u64,
        )
    }
}
