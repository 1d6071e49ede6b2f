//! The gauges of a node that need no log line.

use keyward_env::{Env, RealEnv};
use keyward_model::Timestamp;
use keyward_service::Kms;
use keyward_state::State;

#[expect(clippy::cast_precision_loss, reason = "gauges are floating-point numbers")]
pub fn update(kms: &Kms<RealEnv>) {
    let status = kms.node().status();
    let cache = kms.hsm().cache_stats();
    let serves = kms.node().admit_now().is_ok();
    let state = kms.node().state();
    metrics::gauge!("keyward_keys_pending_deletion").set(state.pending_deletion_count() as f64);
    let overdue = state.destructions_due(kms.node().region_now()).count();
    metrics::gauge!("keyward_deletions_overdue").set(overdue as f64);
    metrics::gauge!("keyward_history_conflicts").set(state.conflicts().open() as f64);
    let expiry = state.expiries().next().map(|(date, ..)| date.0 - kms.node().region_now().0);
    metrics::gauge!("keyward_key_material_expiry_seconds")
        .set(expiry.map_or(f64::INFINITY, |ms| ms as f64 / 1000.0));
    let waiting = state.approvals().values().filter(|one| {
        one.status == keyward_state::ApprovalStatus::Pending
            && kms.node().region_now() < one.expires
    });
    metrics::gauge!("keyward_approvals_pending").set(waiting.count() as f64);
    let unpurged = state.deletion_count().saturating_sub(status.purged);
    metrics::gauge!("keyward_deletions_unpurged").set(unpurged as f64);
    metrics::counter!("keyward_recovered_node_requests_total")
        .absolute(kms.node().rejected_exclusions());
    let (version, newest) = (state.version(), keyward_state::RegionVersion::NEWEST);
    metrics::gauge!("keyward_region_version").set(version.number());
    metrics::gauge!("keyward_region_version_supported").set(newest.number());
    let is_pending = state.region.is_some() && version < newest;
    metrics::gauge!("keyward_upgrade_pending").set(u8::from(is_pending));
    metrics::gauge!("keyward_raft_term").set(status.term as f64);
    metrics::gauge!("keyward_raft_is_leader").set(f64::from(u8::from(kms.node().leads())));
    metrics::gauge!("keyward_raft_leader_id").set(status.leader.unwrap_or(0) as f64);
    metrics::gauge!("keyward_raft_committed_index").set(status.committed as f64);
    metrics::gauge!("keyward_raft_applied_index").set(status.applied as f64);
    metrics::gauge!("keyward_lease_seconds").set(status.lease_ms as f64 / 1000.0);
    metrics::gauge!("keyward_lease_serving").set(f64::from(u8::from(serves)));
    let faults = kms.cluster.own_faults();
    metrics::gauge!("keyward_serving").set(u8::from(serves && faults.outage.is_none()));
    for name in keyward_service::FINDINGS {
        let is_found = faults.findings.iter().any(|(found, _)| found == name);
        metrics::gauge!("keyward_finding", "finding" => name).set(u8::from(is_found));
    }
    metrics::gauge!("keyward_keys").set(kms.node().state().key_count() as f64);
    let fullest = state.account_budgets().map(|(_, budget)| budget.ratio()).fold(0.0, f64::max);
    metrics::gauge!("keyward_budget_used_ratio", "of" => "fullest_account").set(fullest);
    metrics::gauge!("keyward_budget_used_ratio", "of" => "region")
        .set(state.budget(keyward_state::BudgetScope::Region).ratio());
    metrics::gauge!("keyward_unsealed_keys").set(cache.keys as f64);
    metrics::counter!("keyward_unsealed_hits_total").absolute(cache.hits);
    metrics::counter!("keyward_unsealed_misses_total").absolute(cache.misses);
    metrics::counter!("keyward_unsealed_damaged_total").absolute(cache.damaged);
    metrics::counter!("keyward_unsealed_evictions_total").absolute(cache.evictions);
    metrics::gauge!("keyward_audit_uncommitted_records")
        .set(kms.trails.uncommitted_records() as f64);
    metrics::gauge!("keyward_audit_unstored_seconds").set(kms.trails.unstored_for());
    metrics::gauge!("keyward_audit_chain_broken")
        .set(f64::from(u8::from(kms.trails.is_chain_broken())));
    if let Some(facts) = &state.region {
        let (region, id) = (facts.region.to_string(), kms.node().id().to_string());
        metrics::gauge!("keyward_node_info", "region" => region, "member" => id).set(1.0);
        let time_ms = kms.node().region_now().0 - state.clock_offset_ms;
        metrics::gauge!("keyward_region_time_seconds").set(time_ms as f64 / 1000.0);
        metrics::gauge!("keyward_roots_not_admitted")
            .set(state.roots_not_admitted().count() as f64);
        update_backup_gauges(&state, kms.node().region_now());
    }
    update_quota_metrics(kms);
}

#[expect(clippy::cast_precision_loss, reason = "gauges are floating-point numbers")]
fn update_backup_gauges(state: &State, now: Timestamp) {
    let seconds = |at: Option<Timestamp>| at.map_or(0.0, |at| at.0 as f64 / 1000.0);
    metrics::gauge!("keyward_recovery_key_set").set(u8::from(state.recovery_key.is_some()));
    let last = state.last_backup().as_deref();
    metrics::gauge!("keyward_backup_stored_timestamp_seconds")
        .set(seconds(last.map(|it| it.taken)));
    metrics::gauge!("keyward_backup_audit_timestamp_seconds")
        .set(seconds(last.and_then(|it| it.audit_copied)));
    let keyward_state::Journal { is_required, changes, materials, .. } = **state.journal();
    metrics::gauge!("keyward_backup_rule_enabled").set(u8::from(is_required));
    metrics::gauge!("keyward_backup_unstored_materials").set(materials.unstored() as f64);
    metrics::gauge!("keyward_backup_unstored_material_age_seconds")
        .set(materials.age_ms(now) as f64 / 1000.0);
    metrics::gauge!("keyward_backup_lag_seconds").set(changes.age_ms(now) as f64 / 1000.0);
}

/// Updates the metrics of each quota. The accounts and principals that a quota limits have no
/// metrics of their own, because there may be a hundred thousand.
fn update_quota_metrics(kms: &Kms<RealEnv>) {
    let mut sums = std::collections::BTreeMap::<[String; 4], [u64; 4]>::new();
    for figures in kms.quotas.stats(RealEnv.boot_now()) {
        let (scope, covers) = (&figures.quota.scope, &figures.quota.covers);
        let name = [
            scope.kind().to_owned(),
            scope.holder().unwrap_or_default(),
            covers.to_string(),
            figures.limit.window.to_string(),
        ];
        let sum = sums.entry(name).or_default();
        let one = [figures.admitted, figures.throttled, figures.share.rate, figures.tokens];
        sum.iter_mut().zip(one).for_each(|(sum, one)| *sum += one);
    }
    for (name, [admitted, throttled, share, tokens]) in sums {
        let labels: Vec<metrics::Label> = ["scope", "holder", "covers", "window"]
            .into_iter()
            .zip(name)
            .map(|(label, value)| metrics::Label::new(label, value))
            .collect();
        metrics::counter!("keyward_quota_admitted_total", labels.clone()).absolute(admitted);
        metrics::counter!("keyward_quota_throttled_total", labels.clone()).absolute(throttled);
        metrics::gauge!("keyward_quota_share", labels.clone()).set(share as f64);
        metrics::gauge!("keyward_quota_tokens", labels).set(tokens as f64);
    }
}
