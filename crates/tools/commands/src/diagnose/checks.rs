//! The checks of `keyward diagnose`. Each returns at least one finding.

use keyward_proto::v1;
use keyward_terminal::output::date;
use prost_types::Timestamp;

use super::facts::{Fact, Facts};
use crate::checks::{Condition, Finding, Severity, list};
use crate::cluster_health::{conditions_from_here, describe_disk, space_of};
use crate::upgrade::Versions;

const HOUR: i64 = 3600;
const DAY: i64 = 24 * HOUR;
/// The most names in one finding.
const NAMES_MAX: usize = 5;

/// The thresholds at which an approaching expiry or an old backup counts as a problem.
#[derive(Clone, Copy)]
pub struct Limits {
    pub expiry_days: u32,
    pub backup_hours: u32,
}

/// The findings so far.
#[derive(Default)]
struct Check {
    findings: Vec<Finding>,
    /// The conditions that a check has already reported, so that the nodes' status does not repeat
    /// them.
    explained: Vec<Condition>,
}

impl Check {
    /// Runs a check. The closure returns the text to show if the check finds no problem.
    fn run<T>(
        &mut self,
        check: &'static str,
        fact: &Fact<T>,
        run: impl FnOnce(&mut Self, &T) -> String,
    ) {
        let (severity, detail) = match fact {
            Ok(fact) => (Severity::Ok, run(self, fact)),
            Err(error) => (Severity::Unknown, error.to_string()),
        };
        self.findings.push(Finding { check, severity, detail, next: None });
    }

    fn add(&mut self, condition: Condition, detail: impl Into<String>) {
        self.explained.push(condition);
        self.findings.push(condition.finding(detail.into()));
    }

    /// Adds one finding for all `names`, if there are any.
    fn add_list(&mut self, condition: Condition, what: &str, names: &[String]) {
        if !names.is_empty() {
            self.add(condition, listed(what, names));
        }
    }

    fn add_silent(&mut self, check: &'static str, nodes: impl Iterator<Item = u64>) {
        let nodes = Vec::from_iter(nodes.map(|id| format!("node {id}")));
        if !nodes.is_empty() {
            let (detail, next) =
                (listed("no response", &nodes), Some("`keyward cluster status` shows each node."));
            self.findings.push(Finding { check, severity: Severity::Unknown, detail, next });
        }
    }

    /// Adds what `cluster status --check` finds, and returns the findings in the order of the list.
    fn finish(mut self, status: Option<&v1::ClusterStatusResponse>) -> Vec<Finding> {
        let of_status = status.into_iter().flat_map(|status| conditions_from_here(status, 0));
        let of_status = of_status.filter(|(condition, _)| !self.explained.contains(condition));
        self.findings.extend(of_status.map(|(condition, reason)| condition.finding(reason)));
        let failed = self.findings.iter().filter(|it| it.severity != Severity::Ok);
        let failed = Vec::from_iter(failed.map(|it| it.check));
        self.findings.retain(|it| it.severity != Severity::Ok || !failed.contains(&it.check));
        self.findings.sort_by_key(|it| list::CHECKS.iter().position(|name| *name == it.check));
        self.findings
    }
}

fn listed(what: &str, names: &[String]) -> String {
    let shown = names[..names.len().min(NAMES_MAX)].join(", ");
    match names.len().saturating_sub(NAMES_MAX) {
        0 => format!("{what}: {shown}"),
        more => format!("{what}: {shown}, and {more} more"),
    }
}

/// Runs all checks.
pub fn all(facts: &Facts, limits: Limits) -> Vec<Finding> {
    let (now, soon) = (facts.now, facts.now + i64::from(limits.expiry_days) * DAY);
    let status = facts.status.as_ref().ok();
    let outside = facts.authorities.as_deref().unwrap_or_default();
    let has_outside = outside.iter().any(|one| one.trusted && seconds(one.not_after) > now);
    let mut all = Check::default();
    all.run(list::CHECK_NODES, &facts.status, |c, status| nodes(c, status, now));
    all.run(list::CHECK_CLOCKS, &facts.status, |_, _| {
        "Region time agrees with this machine's clock".to_owned()
    });
    if status.is_some_and(|status| Versions(status).is_paused()) {
        // A paused Region does not serve the calls of the other checks.
        all.run(list::CHECK_ROOTS, &facts.roots, roots);
        all.run(list::CHECK_ROLES, &facts.trust, roles);
        all.run(list::CHECK_UPGRADE, &facts.status, upgrade);
        return all.finish(status);
    }
    all.run(list::CHECK_DISKS, &facts.status, disks);
    all.run(list::CHECK_ROOTS, &facts.roots, roots);
    all.run(list::CHECK_KEY_MATERIAL, &facts.status, stored_material);
    if status.is_some_and(|status| status.rehearsal) {
        // A rehearsal refuses backups and recovery keys, so their checks could give no advice.
        all.run(list::CHECK_REHEARSAL, &facts.status, |c, _| {
            c.add(
                list::IS_REHEARSAL,
                "this is a rehearsal: these findings say nothing about the real Region",
            );
            String::new()
        });
    } else {
        all.run(list::CHECK_RECOVERY_KEY, &facts.recovery_key, |c, key| {
            recovery_key(c, key.as_ref())
        });
        all.run(list::CHECK_BACKUP, &facts.backup, |c, last| {
            backup(c, last.as_ref(), now, limits.backup_hours)
        });
        all.run(list::CHECK_BACKUP_RULE, &facts.unstored, backup_rule);
    }
    all.run(list::CHECK_ROLES, &facts.trust, roles);
    all.run(list::CHECK_OPERATORS, &facts.principals, |c, all| operators(c, all, has_outside, now));
    all.run(list::CHECK_CERTIFICATES, &facts.principals, |c, all| certificates(c, all, now, soon));
    all.run(list::CHECK_AUTHORITIES, &facts.authorities, |c, all| authorities(c, all, soon));
    if let Some(end) =
        status.and_then(|it| it.signing_keys_end).filter(|end| end.seconds < now + 7 * DAY)
    {
        let detail =
            format!("access keys of another Region stop working here at {}", date(Some(&end)));
        all.add(list::SIGNING_KEYS_END, detail);
    }
    all.run(list::CHECK_LINKS, &facts.links, links);
    all.run(list::CHECK_BUDGETS, &facts.budgets, |c, all| budgets(c, all));
    if !facts.key_stores.as_ref().is_ok_and(Vec::is_empty) {
        all.run(list::CHECK_KEY_STORES, &facts.key_stores, |c, all| key_stores(c, all));
    }
    if status.is_some_and(|it| !it.risks.is_empty()) {
        all.run(list::CHECK_RISKS, &facts.status, risks);
    }
    all.run(list::CHECK_UPGRADE, &facts.status, upgrade);
    all.finish(status)
}

/// Lists the risks that are no fault. The status has a finding for each other one.
fn risks(check: &mut Check, status: &v1::ClusterStatusResponse) -> String {
    let describe = |risk: &v1::Risk| match &risk.accepted_by {
        Some(by) => format!("{} (accepted by {by})", crate::risks::label(risk)),
        None => format!("{} (this Region needs no acceptance)", crate::risks::label(risk)),
    };
    let known = Vec::from_iter(status.risks.iter().filter(|it| !it.fault).map(describe)).join(", ");
    // A failed check shows no line of success.
    if !known.is_empty() && status.risks.iter().any(|it| it.fault) {
        check.add(list::RISK_ACCEPTED, known.clone());
    }
    known
}

fn seconds(time: Option<Timestamp>) -> i64 {
    time.map_or(0, |time| time.seconds)
}

fn date_of(seconds: i64) -> String {
    date(Some(&Timestamp { seconds, nanos: 0 }))
}

fn silent(status: &v1::ClusterStatusResponse) -> impl Iterator<Item = u64> {
    status.nodes.iter().filter(|node| !node.reachable).map(|node| node.node_id)
}

fn stored_material(check: &mut Check, status: &v1::ClusterStatusResponse) -> String {
    let (mut passes, mut unchecked) = (Vec::new(), Vec::new());
    for node @ v1::NodeStatus { node_id: id, .. } in &status.nodes {
        match &node.material_checked {
            Some(time) => {
                passes.push(format!("node {id} opened all that it had at {}", date(Some(time))))
            }
            None if node.reachable => unchecked.push(format!("node {id}")),
            None => {}
        }
    }
    check.add_list(list::MATERIAL_UNCHECKED, "no check is reported yet", &unchecked);
    check.add_silent(list::CHECK_KEY_MATERIAL, silent(status));
    passes.join("; ")
}

fn nodes(check: &mut Check, status: &v1::ClusterStatusResponse, now: i64) -> String {
    let voters = status.nodes.iter().filter(|node| node.role == "voter").count();
    if voters < 3 && !status.rehearsal {
        check.add(
            list::FEW_VOTERS,
            format!("with {voters} of 3 voters, the loss of any node stops the Region"),
        );
    }
    let unrenewed: Vec<String> = (status.nodes.iter())
        .filter_map(|node| Some((node.node_id, node.certificate_not_after?.seconds)))
        .filter(|(_, end)| *end < now + i64::from(list::NODE_CERTIFICATE_DAYS) * DAY)
        .map(|(node, end)| format!("node {node} ({})", date_of(end)))
        .collect();
    check.add_list(list::NODE_CERTIFICATE, "certificates that end soon", &unrenewed);
    let former: Vec<String> = (status.former_node_certificates.iter())
        .filter_map(|it| Some(format!("node {} ({})", it.node_id, date_of(it.not_after?.seconds))))
        .collect();
    check.add_list(list::FORMER_NODE_KEY, "clients still accept the former key of", &former);
    if status.former_authorities > list::FORMER_AUTHORITIES_MAX {
        let detail = format!(
            "the CA was replaced {} times, so clients may fail, above all with an older CA file",
            status.former_authorities
        );
        check.add(list::FORMER_AUTHORITIES, detail);
    }
    if status.purpose == "dev" {
        check.add(
            list::DEVELOPMENT,
            "this is a development Region, whose clock an operator can move",
        );
    }
    format!("all {} nodes serve", status.nodes.len())
}

fn disks(check: &mut Check, status: &v1::ClusterStatusResponse) -> String {
    let all =
        || status.nodes.iter().flat_map(|node| node.disks.iter().map(|disk| (node.node_id, disk)));
    let low = all().filter(|(_, disk)| space_of(disk) == Some(list::DISK_LOW));
    check.add_list(
        list::DISK_LOW,
        "low",
        &Vec::from_iter(low.map(|(node, disk)| describe_disk(node, disk))),
    );
    let unreported = status.nodes.iter().filter(|node| node.disks.is_empty());
    check.add_silent(list::CHECK_DISKS, unreported.map(|node| node.node_id));
    let least = all().min_by_key(|(_, disk)| disk.free_bytes);
    least
        .map(|(node, disk)| format!("{}, and no other has less", describe_disk(node, disk)))
        .unwrap_or_default()
}

fn roles(check: &mut Check, found: &crate::trust_findings::TrustFindings) -> String {
    for (condition, what, roles) in [
        (
            list::ROLE_OPEN,
            "roles that lack the condition that their shared issuer needs",
            &found.open,
        ),
        (
            list::ROLE_CHANGING,
            "roles that decide differently once the upgrade is finalized",
            &found.changing,
        ),
    ] {
        check.add_list(condition, what, &Vec::from_iter(roles.iter().cloned()));
    }
    "each role has the condition that its shared issuer needs".to_owned()
}

fn roots(check: &mut Check, listed: &v1::ListRootsResponse) -> String {
    let (mut failing, mut incomplete) = (Vec::new(), Vec::new());
    for root in &listed.roots {
        let (flawed, flaw) = match root.health.as_str() {
            "failing" | "absent" => (&mut failing, format!("{}: {}", root.health, root.reason)),
            _ if !root.registered || root.copies < root.domain_keys => {
                (&mut incomplete, "does not seal every domain key".to_owned())
            }
            _ if root.shares.iter().any(|share| share.state != "taken") => {
                (&mut incomplete, "not every share was taken".to_owned())
            }
            _ => continue,
        };
        flawed.push(format!("{} of node {} ({flaw})", root.root_id, root.node_id));
    }
    check.add_list(list::ROOT_FAILING, "roots in trouble", &failing);
    check.add_list(list::ROOT_INCOMPLETE, "roots in trouble", &incomplete);
    let outside = listed.roots.iter().filter(|root| root.not_admitted);
    let outside =
        Vec::from_iter(outside.map(|root| format!("{} of node {}", root.root_id, root.node_id)));
    let what = match listed.admitted_kinds.join(", ") {
        kinds if kinds.is_empty() => "weaker roots than other nodes have".to_owned(),
        kinds => format!("roots of other kinds than {kinds}"),
    };
    check.add_list(list::ROOT_NOT_ADMITTED, &what, &outside);
    if !listed.cycle_warning.is_empty() {
        check.add(list::ROOT_CYCLE, &listed.cycle_warning);
    }
    check.add_silent(list::CHECK_ROOTS, listed.missing_nodes.iter().copied());
    match listed.roots.iter().filter(|root| root.health == "unknown").count() {
        0 => format!("all {} roots work", listed.roots.len()),
        new => format!(
            "all {} roots have opened, and {new} of them were not probed since",
            listed.roots.len()
        ),
    }
}

fn recovery_key(check: &mut Check, key: Option<&v1::RecoveryKey>) -> String {
    let Some(key) = key else {
        let detail = "there is none: if all machines are lost with their roots, no backup opens";
        check.add(list::NO_RECOVERY_KEY, detail);
        return String::new();
    };
    format!("{}, set at {}", key.fingerprint, date(key.set_at.as_ref()))
}

fn backup(check: &mut Check, last: Option<&v1::BackupRecord>, now: i64, hours: u32) -> String {
    let Some(last) = last else {
        check.add(
            list::NO_BACKUP,
            "`keyward backup run` has stored none since the Region was created or restored",
        );
        return String::new();
    };
    let (taken, oldest) = (last.taken_ms / 1000, now - i64::from(hours) * HOUR);
    if taken < oldest {
        check.add(list::BACKUP_OLD, format!("the last one is from {}", date_of(taken)));
    } else if last.audit_copied_ms.is_none_or(|at| at / 1000 < oldest) {
        let detail = format!(
            "no run has copied the audit trails of all nodes in {hours} hours, or since Region time was corrected"
        );
        check.add(list::AUDIT_COPY_OLD, detail);
    }
    if !last.has_recovery_key {
        check.add(list::BACKUP_WITHOUT_KEY, "no recovery key opens the last one");
    }
    format!("the last one is from {}, in {}", date_of(taken), last.location)
}

fn backup_rule(check: &mut Check, status: &v1::GetBackupStatusResponse) -> String {
    let unstored = match (status.unstored_materials, date(status.unstored_materials_since.as_ref()))
    {
        (0, _) => "all key material is in a backup".to_owned(),
        (1, since) => format!("1 key material is in no backup, since {since}"),
        (count, since) => format!("{count} key materials are in no backup, since {since}"),
    };
    if let Some(why) = &status.blocked {
        let detail = format!("no key can be created or rotated: {why}; {unstored}");
        check.add(list::BACKUP_BLOCKS_KEYS, detail);
    } else if !status.rule_enabled {
        let detail = format!("it is off, so keys are used before a backup has them; {unstored}");
        check.add(list::BACKUP_RULE_OFF, detail);
    }
    format!("it is on, and a job follows; {unstored}")
}

/// Returns when the last certificate of a principal ends that is not revoked.
fn last_end(principal: &v1::Principal) -> Option<i64> {
    let unrevoked = principal.certificates.iter().filter(|certificate| !certificate.revoked);
    unrevoked.map(|certificate| seconds(certificate.not_after)).max()
}

fn operators(check: &mut Check, all: &[v1::Principal], has_outside: bool, now: i64) -> String {
    let can_call = |principal: &&v1::Principal| {
        let is_certified = match principal.certificates.is_empty() {
            true => has_outside,
            false => last_end(principal).is_some_and(|end| end > now),
        };
        principal.kinds.iter().any(|kind| kind == "operator") && !principal.disabled && is_certified
    };
    let count = all.iter().filter(can_call).count();
    // The operator that a restore creates stands in for one whose key may be lost.
    let named = all
        .iter()
        .filter(can_call)
        .filter(|it| !keyward_model::well_known::is_operator_of_restore(&it.arn));
    if named.count() < 2 {
        let besides = if count > 1 { " besides that of the restore" } else { "" };
        check.add(
            list::ONE_OPERATOR,
            format!("there is only one operator{besides}: if that key is lost, a node must be stopped to get another"));
    }
    format!("{count} operators can call the Region")
}

fn certificates(check: &mut Check, all: &[v1::Principal], now: i64, soon: i64) -> String {
    let mut ends: Vec<(i64, &str)> = (all.iter())
        .filter(|principal| !principal.disabled && principal.home_region.is_none())
        .filter_map(|principal| Some((last_end(principal)?, principal.arn.as_str())))
        .filter(|(end, _)| *end < soon)
        .collect();
    ends.sort_unstable();
    let (expired, expiring) = ends.split_at(ends.partition_point(|(end, _)| *end <= now));
    let names = |ends: &[(i64, &str)]| -> Vec<String> {
        ends.iter().map(|(end, arn)| format!("{arn} ({})", date_of(*end))).collect()
    };
    check.add_list(list::CERTIFICATE_EXPIRING, "about to expire", &names(expiring));
    check.add_list(list::CERTIFICATE_EXPIRED, "expired", &names(expired));
    format!("no principal's last certificate expires before {}", date_of(soon))
}

fn authorities(check: &mut Check, all: &[v1::OutsideAuthority], soon: i64) -> String {
    let trusted = || all.iter().filter(|authority| authority.trusted);
    let expiring: Vec<String> = trusted()
        .filter(|authority| seconds(authority.not_after) < soon)
        .map(|authority| format!("{} ({})", authority.subject, date(authority.not_after.as_ref())))
        .collect();
    check.add_list(list::AUTHORITY_EXPIRING, "outside authorities that expire", &expiring);
    format!("{} outside authorities are trusted", trusted().count())
}

fn links(check: &mut Check, region: &v1::DescribeRegionsResponse) -> String {
    let names = |is_listed: fn(&v1::RegionLink) -> bool| -> Vec<String> {
        region.links.iter().filter(|link| is_listed(link)).map(|link| link.region.clone()).collect()
    };
    let lagging = names(|link| {
        let lags = [link.behind_milliseconds, link.unshipped_milliseconds];
        link.failing.is_some()
            || lags.into_iter().flatten().any(|lag| lag > 1000 * u64::from(list::LINK_LAG_SECONDS))
    });
    check.add_list(list::LINK_LAGGING, "down or lagging", &lagging);
    check.add_list(
        list::LINK_WIDE,
        "wide links, over which a compromised Region reaches every account",
        &names(|link| link.trust.is_none()),
    );
    check.add_list(
        list::SECRETS_SHARED,
        "Regions that may know the secrets of access keys",
        &names(|link| link.access_keys_to_replace.as_ref().is_some_and(|keys| keys.count > 0)),
    );
    if region.reconciliations > 0 {
        let detail = format!("{} keys have superseded changes", region.reconciliations);
        check.add(list::CHANGES_SUPERSEDED, detail);
    }
    format!("{} links, none of them wide or lagging", region.links.len())
}

fn budgets(check: &mut Check, all: &[v1::Budget]) -> String {
    let full: Vec<String> = (all.iter())
        .filter(|budget| {
            budget.used_bytes.is_some_and(|used| {
                used > budget.limit_bytes / 100 * u64::from(list::BUDGET_PERCENT)
            })
        })
        .map(|budget| budget.account.clone().unwrap_or_else(|| budget.scope.clone()))
        .collect();
    check.add_list(list::BUDGET_LOW, &format!("over {} % used", list::BUDGET_PERCENT), &full);
    format!("no budget for memory is over {} % used", list::BUDGET_PERCENT)
}

fn key_stores(check: &mut Check, all: &[v1::KeyStoreStatus]) -> String {
    let (mut failed, mut unused, mut troubled, mut orphaned) =
        (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    for store in all {
        let id = &store.custom_key_store_id;
        match (&store.connection_error_code, store.troubles.first()) {
            (Some(code), _) if store.keys == 0 => unused.push(format!("{id} ({code})")),
            (Some(code), _) => failed.push(format!("{id} ({code}, {} keys)", store.keys)),
            (None, Some(trouble)) => {
                troubled.push(format!("{id} (node {}: {})", trouble.node, trouble.detail));
            }
            (None, None) => {}
        }
        if let count @ 1.. = store.orphan_count() {
            orphaned.push(format!("{id} ({count})"));
        }
    }
    check.add_list(list::KEY_STORE_FAILING, "failed, so that their keys are unavailable", &failed);
    check.add_list(list::KEY_STORE_FAILING, "down, or missing keys", &troubled);
    check.add_list(list::KEY_STORE_UNUSED, "failed, without keys", &unused);
    check.add_list(list::KEY_STORE_DIFFERS, "tokens with orphans", &orphaned);
    if !failed.is_empty() || !troubled.is_empty() {
        check.explained.push(list::HSM_DOWN);
    }
    let connected = all.iter().filter(|store| store.connection_state == "CONNECTED").count();
    format!(
        "{connected} of {} stores are connected, and none has failed on the called node",
        all.len()
    )
}

fn upgrade(check: &mut Check, status: &v1::ClusterStatusResponse) -> String {
    let versions = Versions(status);
    if versions.is_paused() {
        check.add(list::VERSION_TOO_OLD, versions.summary().replace('\n', " "));
    } else if versions.is_pending() {
        check.add(list::UPGRADE_PENDING, versions.summary());
    }
    versions.summary()
}
