//! **Every completed call has its audit record** (`docs/decisions/0008-audit-log.md`). When a
//! response leaves, even an error, the operating system has the record, and the record states the
//! same outcome. A node that cannot write a record rejects the call and says why. At the end, every
//! record is on disk, unless power was lost within 100 ms after the response. The trails have no
//! damage that a power cut does not explain.
//!
//! Checksums and sequence numbers reveal changed and missing records. `audit_heads.rs` checks the
//! hash chain.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use keyward_audit::{DamageKind, ReadError, error_code};
use keyward_model::{ErrorCode, KmsError, Reason};

use crate::audit_disk::{AuditDisk, AuditEntry, RequestId, parse};
use crate::reference_model::ReferenceModel;

/// A call that completed.
#[derive(Clone, Copy, Debug)]
struct CompletedCall {
    id: RequestId,
    at: Duration,
}

/// An audit disk, and the calls that its node has completed.
struct TrailHistory {
    disk: AuditDisk,
    completed: Vec<CompletedCall>,
}

/// The audit disks of a run, and the completed calls.
#[derive(Default)]
pub struct AuditTrails {
    /// The current disk of each machine.
    machines: BTreeMap<usize, TrailHistory>,
    /// The disks of nodes that no longer exist.
    archived: Vec<TrailHistory>,
}

/// Returns what the record of a call must say. `None`: the call may have no record.
fn expected(event: &str, failure: Option<&KmsError>) -> Option<AuditEntry> {
    let unrecorded = |error: &KmsError| error.reason() == Reason::CannotRecord;
    if failure.is_some_and(unrecorded) {
        return None;
    }
    let error = failure.map(|error| error_code(error.code).to_owned());
    Some(AuditEntry { event: event.to_owned(), error })
}

/// Checks that the record states the outcome that the caller got.
fn fits(outcome: Option<&AuditEntry>, recorded: Option<&AuditEntry>) -> Result<(), String> {
    match (outcome, recorded) {
        // There may be a record without a response, but no response without a record.
        (None, _) => Ok(()),
        (Some(outcome), Some(recorded)) if outcome == recorded => Ok(()),
        (Some(outcome), None) => Err(format!("{outcome:?} is not on record")),
        (Some(outcome), Some(recorded)) => Err(format!("{outcome:?} is on record as {recorded:?}")),
    }
}

impl AuditTrails {
    /// Notes a response, and checks that the operating system has its record.
    pub fn record_response(
        &mut self,
        (machine, disk): (usize, &AuditDisk),
        id: RequestId,
        event: &str,
        failure: Option<&KmsError>,
        now: Duration,
        model: &mut ReferenceModel,
    ) {
        let Some(outcome) = expected(event, failure) else {
            // A call without a record must fail with an error that makes clients try another node.
            if failure.is_some_and(|error| error.code != ErrorCode::DependencyTimeoutException) {
                let unknown = failure.is_some_and(|error| error.outcome_unknown);
                if !unknown {
                    model.add_violation(format!(
                        "A WRONG ERROR for a call without a record: {failure:?}"
                    ));
                }
            }
            model.counters.unrecorded += 1;
            return;
        };
        if let Err(why) = fits(Some(&outcome), disk.recorded(&id).as_ref()) {
            model.add_violation(format!(
                "A RESPONSE WITHOUT ITS RECORD on machine {machine}: {why}"
            ));
        }
        self.add((machine, disk), CompletedCall { id, at: now });
        model.counters.recorded += 1;
    }

    /// Notes a call whose client aborted the stream, and checks that the operating system has its
    /// record. Skips the check in runs whose audit disks fail: a failing trail takes no records,
    /// and no client is left to get an error.
    pub fn record_abort(
        &mut self,
        (machine, disk): (usize, &AuditDisk),
        id: RequestId,
        now: Duration,
        model: &mut ReferenceModel,
    ) {
        if model.counters.audit_faults > 0 {
            return;
        }
        if disk.recorded(&id).is_none() {
            model.add_violation(format!("AN ABORTED CALL WITHOUT ITS RECORD on machine {machine}"));
        }
        self.add((machine, disk), CompletedCall { id, at: now });
    }

    fn add(&mut self, (machine, disk): (usize, &AuditDisk), completed: CompletedCall) {
        let history = self
            .machines
            .entry(machine)
            .or_insert_with(|| TrailHistory { disk: disk.clone(), completed: Vec::new() });
        history.disk = disk.clone();
        history.completed.push(completed);
    }

    /// Archives the disk of a machine that starts again with an empty disk, as a new node.
    pub fn archive(&mut self, machine: usize, disk: AuditDisk) {
        let history =
            self.machines.remove(&machine).map(|history| TrailHistory { disk, ..history });
        self.archived.extend(history);
    }

    /// Checks that every completed call is on disk. Calls `visit` for every line of each machine's
    /// trail.
    pub(super) fn check_final(
        &self,
        disk_of: impl Fn(usize) -> AuditDisk,
        model: &mut ReferenceModel,
        mut visit: impl FnMut(usize, &str),
    ) {
        for (machine, history) in &self.machines {
            history.compare(&disk_of(*machine), model, |line| visit(*machine, line));
        }
        for history in &self.archived {
            history.compare(&history.disk, model, |_| {});
        }
    }
}

impl TrailHistory {
    fn compare(&self, disk: &AuditDisk, model: &mut ReferenceModel, mut visit: impl FnMut(&str)) {
        let (mut on_disk, mut duplicates) = (BTreeSet::new(), 0_usize);
        let damage = disk.read(|line| {
            visit(line);
            if let Some((id, _)) = parse(line) {
                duplicates += usize::from(!on_disk.insert(id));
            }
        });
        if duplicates > 0 {
            model.add_violation(format!(
                "DUPLICATE AUDIT RECORDS: {duplicates} of {}",
                on_disk.len() + duplicates
            ));
        }
        // Sequence numbers have no gaps even after a power cut, because new records reuse the
        // numbers of lost ones.
        let gap = |why: &&ReadError| {
            let ReadError::Damaged(damage) = why else { return false };
            matches!(damage.kind, DamageKind::Missing { .. } | DamageKind::Order { .. })
        };
        if let Some(first) = damage.iter().find(gap) {
            model.add_violation(format!("WRONG NUMBERS OF AUDIT RECORDS: {first}"));
        }
        if let Some(first) = damage.first()
            && !disk.lost_power()
        {
            model.add_violation(format!(
                "A DAMAGED AUDIT TRAIL, though power was never lost: {first}"
            ));
        }
        let lost = |completed: &&CompletedCall| {
            !on_disk.contains(&completed.id) && !disk.may_have_lost(completed.at)
        };
        let lost: Vec<&CompletedCall> = self.completed.iter().filter(lost).collect();
        if let Some(first) = lost.first() {
            model.add_violation(format!(
                "LOST AUDIT RECORDS: {} of {} completed calls, from {:?} to {:?}; {}",
                lost.len(),
                self.completed.len(),
                first.at,
                lost.last().map(|last| last.at),
                disk.describe()
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const AT: Duration = Duration::from_secs(9);

    fn violations(failure: Option<&KmsError>, event: &str) -> Vec<String> {
        let mut model = ReferenceModel::default();
        let (mut trails, disk) = (AuditTrails::default(), AuditDisk::default());
        trails.record_response((0, &disk), [1; 16], event, failure, AT, &mut model);
        trails.check_final(|_| disk.clone(), &mut model, |_, _| {});
        model.violations
    }

    #[test]
    fn a_response_without_its_record_is_found_at_once_and_at_the_end() {
        let found = violations(None, "Decrypt");
        assert_eq!(found.len(), 2, "{found:?}");
        assert!(found[0].starts_with("A RESPONSE WITHOUT ITS RECORD"), "{found:?}");
        assert!(found[1].starts_with("LOST AUDIT RECORDS"), "{found:?}");
        let rejected = KmsError::new(ErrorCode::DisabledException, "disabled");
        assert_eq!(violations(Some(&rejected), "Encrypt").len(), 2);
    }

    #[test]
    fn an_aborted_call_without_its_record_is_found_unless_disks_failed() {
        for (audit_faults, found) in [(0, 1), (1, 0)] {
            let (mut model, mut trails) = (ReferenceModel::default(), AuditTrails::default());
            model.counters.audit_faults = audit_faults;
            trails.record_abort((0, &AuditDisk::default()), [1; 16], AT, &mut model);
            assert_eq!(model.violations.len(), found, "{:?}", model.violations);
        }
    }

    #[test]
    fn a_node_that_cannot_record_rejects_the_call() {
        let code = ErrorCode::DependencyTimeoutException;
        let rejected = KmsError::new(code, "the disk is full").because(Reason::CannotRecord);
        assert!(violations(Some(&rejected), "Encrypt").is_empty());
        let wrong = KmsError::new(ErrorCode::NotFoundException, "").because(Reason::CannotRecord);
        assert_eq!(violations(Some(&wrong), "Encrypt").len(), 1);
    }

    #[test]
    fn a_record_states_the_outcome_that_the_caller_got() {
        let recorded = |error: Option<&str>| AuditEntry {
            event: "Encrypt".to_owned(),
            error: error.map(str::to_owned),
        };
        let denied = KmsError::new(ErrorCode::AccessDeniedException, "no");
        let outcome = expected("Encrypt", Some(&denied));
        assert!(fits(outcome.as_ref(), Some(&recorded(Some("AccessDenied")))).is_ok());
        assert!(fits(outcome.as_ref(), Some(&recorded(None))).is_err());
        assert!(fits(expected("Encrypt", None).as_ref(), Some(&recorded(None))).is_ok());
        assert!(fits(expected("Decrypt", None).as_ref(), Some(&recorded(None))).is_err());
    }
}
