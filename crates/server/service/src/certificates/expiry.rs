//! When certificates expire.

use std::collections::BTreeMap;

use keyward_model::{PrincipalArn, Timestamp};
use keyward_raft::NodeEnv;
use keyward_state::{CertificateRecord, Principal, State};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::Certificates;

/// A certificate expires soon in this last part of its lifetime.
const SOON_MS: i64 = 14 * Timestamp::DAY_MS;

/// When a certificate expires.
#[derive(Clone, Copy, Debug)]
pub struct Expiry {
    /// `None` if there is none that the Region knows of.
    pub at: Option<Timestamp>,
    /// Whether it should have been renewed by now.
    pub is_soon: bool,
}

/// When the certificates expire that a node knows of.
#[derive(Debug)]
pub struct Expiries {
    /// The time of the Region's clocks.
    pub now: Timestamp,
    /// The certificate that this node presents.
    pub node: Expiry,
    /// The expiry of the longest-lived certificate of any enabled operator.
    pub operators: Expiry,
    /// The next certificate of an enabled principal of this Region that was not renewed.
    pub next_caller: Option<Timestamp>,
    /// The callers' certificates that expire soon and were not renewed, earliest first.
    pub expiring_callers: Vec<(Timestamp, PrincipalArn)>,
    /// The number of principals that were read.
    pub principals: usize,
}

/// Returns whether a certificate expires soon. One with a short lifetime does only in its last
/// quarter, so that one that is renewed in time never does.
fn is_soon(expires: Timestamp, lifetime_ms: Option<i64>, now: Timestamp) -> bool {
    expires.0 - now.0 < lifetime_ms.map_or(SOON_MS, |ms| SOON_MS.min(ms / 4))
}

impl<E: NodeEnv> Certificates<E> {
    /// Returns when certificates expire. Reads all principals, so it may block.
    #[must_use]
    pub fn expiries(&self) -> Expiries {
        let (state, now) = (self.host.node.state(), self.host.now());
        let expiry = |at: Option<Timestamp>, lifetime_ms| Expiry {
            at,
            is_soon: at.is_some_and(|at| is_soon(at, lifetime_ms, now)),
        };
        let credentials = self.credentials.get();
        let lifetime_ms = credentials.and_then(|own| own.lifetime().as_millis().try_into().ok());
        let mut expiries = Expiries {
            now,
            node: expiry(credentials.and_then(|own| not_after(own.chain().first()?)), lifetime_ms),
            operators: expiry(operators_expire(&state), None),
            next_caller: None,
            expiring_callers: Vec::new(),
            principals: state.principals().count(),
        };
        let is_enabled = |principal: &Principal| {
            !principal.is_disabled() && !state.is_deleted(&state.region_id(), &principal.arn)
        };
        for principal in state.principals().filter(|principal| is_enabled(principal)) {
            for (serial, record) in newest_certificates(principal, now) {
                let at = record.not_after;
                let of_first = || Some(at.0 - state.family_of(principal, serial)?.issued.0);
                let of_renewal = record.lifetime_seconds.map(|seconds| i64::from(seconds) * 1000);
                if is_soon(at, of_renewal.or_else(of_first), now) {
                    expiries.expiring_callers.push((at, principal.arn.clone()));
                }
                expiries.next_caller = Some(expiries.next_caller.map_or(at, |next| next.min(at)));
            }
        }
        let is_on = |arn| state.principal(arn).is_some_and(|it| is_enabled(it));
        for client in state.kmip_clients().filter(|it| is_on(&it.arn)) {
            let Some(last) = client.certificates.iter().max_by_key(|it| it.not_after) else {
                continue;
            };
            let at = last.not_after;
            if now < at && is_soon(at, Some(at.0 - last.added.0), now) {
                expiries.expiring_callers.push((at, client.arn.clone()));
            }
        }
        expiries.expiring_callers.sort();
        expiries
    }
}

/// Returns the valid certificate of each family that expires last, and its serial number.
fn newest_certificates(
    principal: &Principal,
    now: Timestamp,
) -> impl Iterator<Item = (&[u8], &CertificateRecord)> {
    let mut newest = BTreeMap::new();
    for (serial, record) in principal.certificates.iter().filter(|(_, one)| one.is_valid(now)) {
        let known = newest.entry(record.family_or(serial)).or_insert((&serial[..], record));
        if record.not_after > known.1.not_after {
            *known = (serial, record);
        }
    }
    newest.into_values()
}

fn not_after(certificate: &[u8]) -> Option<Timestamp> {
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
    Some(Timestamp(certificate.validity().not_after.timestamp() * 1000))
}

/// Returns when the last certificate of the last operator expires. From then on nobody can operate
/// the Region. Returns None if an operator has a certificate of an outside authority.
#[must_use]
pub fn operators_expire(state: &State) -> Option<Timestamp> {
    let last = |operator: &Principal| {
        let valid =
            operator.certificates.values().filter(|record| !record.revoked && !record.superseded);
        valid.map(|record| record.not_after).max()
    };
    let operators = state.operators().filter(|operator| !operator.is_disabled());
    operators.map(|operator| last(operator)).try_fold(None, |latest: Option<Timestamp>, one| {
        one.map(|one| Some(latest.map_or(one, |latest| latest.max(one))))
    })?
}
