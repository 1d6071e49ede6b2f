//! Upper estimates of the memory of this part's rows ([`crate::budgets::sizes`]).
//!
//! **These numbers decide whether a command is rejected, so changing one needs a Region version.**

use keyward_model::AccountId;

use super::approval::Approval;
use super::document::{BoundPolicy, Document};
use super::entity::Entity;
use super::holders::Holders;
use super::rows::{AccessKey, ForeignPrincipal, Principal};
use crate::budgets::sizes::{ALLOCATION, Charged, pairs, strings, tree};
use crate::codec;

fn holders(holders: &Holders) -> usize {
    let arns = holders.iter().map(|arn| ALLOCATION + arn.as_str().len());
    tree(holders.iter().count(), 32) + arns.sum::<usize>()
}

/// A policy's text and its compiled form, which is up to 200 times as large.
pub(crate) fn document(document: &Document) -> usize {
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

pub(crate) fn bindings(policy: &BoundPolicy) -> usize {
    64 + pairs(&policy.principals)
}

pub(crate) fn bound_policy(policy: &BoundPolicy) -> usize {
    bindings(policy) + document(&policy.document)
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

/// The charge includes the families of the principal's certificates. Operators are free, so that no
/// budget can lock them out.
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
