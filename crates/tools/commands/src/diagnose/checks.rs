//! The checks of `keyward diagnose`. Each returns at least one finding.

use keyward_model::RegionVersion;
use keyward_proto::v1;
use keyward_terminal::output::date;
use prost_types::Timestamp;

use super::facts::{Fact, Facts};
use crate::cluster_health::{Health, judge_from_here};
use crate::upgrade::Versions;

const HOUR: i64 = 3600;
const DAY: i64 = 24 * HOUR;
/// The most names in one finding.
const NAMES_MAX: usize = 5;
/// A node with the default lifetime of certificates has then failed to renew for three days.
const NODE_CERTIFICATE_LEFT_MIN: i64 = 7 * DAY;
/// Every TLS library accepts the files of so many former CAs, except for GnuTLS.
const FORMER_AUTHORITIES_MAX: u32 = 6;
/// The id of a root begins with its provider.
const FILE_ROOT_PREFIX: &str = "file:";
/// The lag of a link that counts as a problem.
const LAG_MAX_MS: u64 = 60_000;

/// How bad a finding is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    Ok,
    /// A risk that an operator may have chosen.
    Warning,
    /// The Region did not respond.
    Unknown,
    Problem,
}

impl Severity {
    pub fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Warning => "warning",
            Self::Unknown => "unknown",
            Self::Problem => "problem",
        }
    }
}

/// A result of a check.
#[derive(Debug)]
pub struct Finding {
    pub check: &'static str,
    pub severity: Severity,
    pub detail: String,
    pub next: Option<&'static str>,
}

/// From when on a time counts as a problem.
#[derive(Clone, Copy)]
pub struct Limits {
    pub expiry_days: u32,
    pub backup_hours: u32,
}

/// The findings of one check.
struct Check {
    name: &'static str,
    findings: Vec<Finding>,
}

impl Check {
    /// Runs a check. It returns the text for the case that it has found nothing.
    fn run<T>(
        name: &'static str,
        fact: &Fact<T>,
        check: impl FnOnce(&mut Self, &T) -> String,
    ) -> Vec<Finding> {
        let mut this = Self { name, findings: Vec::new() };
        let (severity, detail) = match fact {
            Ok(fact) => (Severity::Ok, check(&mut this, fact)),
            Err(error) => (Severity::Unknown, error.to_string()),
        };
        if this.findings.is_empty() {
            this.findings.push(Finding { check: name, severity, detail, next: None });
        }
        this.findings
    }

    fn add(&mut self, severity: Severity, detail: impl Into<String>, next: &'static str) {
        let (check, detail) = (self.name, detail.into());
        self.findings.push(Finding { check, severity, detail, next: Some(next) });
    }

    /// Adds one finding for all `names`, if there are any.
    fn add_list(&mut self, severity: Severity, what: &str, names: &[String], next: &'static str) {
        let shown = names[..names.len().min(NAMES_MAX)].join(", ");
        match names.len() {
            0 => {}
            1..=NAMES_MAX => self.add(severity, format!("{what}: {shown}"), next),
            all => {
                self.add(severity, format!("{what}: {shown}, and {} more", all - NAMES_MAX), next);
            }
        }
    }
}

/// Runs all checks.
pub fn all(facts: &Facts, limits: Limits) -> Vec<Finding> {
    let (now, soon) = (facts.now, facts.now + i64::from(limits.expiry_days) * DAY);
    let status = facts.status.as_ref().ok();
    let has_backups = status.is_none_or(|status| {
        Versions(status).region() >= u32::from(RegionVersion::RECOVERY_KEYS.number())
    });
    let outside = facts.authorities.as_deref().unwrap_or_default();
    let has_outside = outside.iter().any(|one| one.trusted && seconds(one.not_after) > now);
    let mut findings = Vec::new();
    findings.extend(Check::run("nodes", &facts.status, |c, status| nodes(c, status, now)));
    findings.extend(Check::run("roots", &facts.roots, roots));
    findings.extend(Check::run("key-material", &facts.status, stored_material));
    if status.is_some_and(|status| status.rehearsal) {
        // It refuses backups and recovery keys, so their checks could give no advice.
        findings.push(Finding {
            check: "rehearsal",
            severity: Severity::Warning,
            detail: "this is a rehearsal: these findings say nothing about the real Region".into(),
            next: Some("stop it when you are done (docs/operate/backups.md#rehearse-a-restore)"),
        });
    } else if has_backups {
        findings.extend(Check::run("recovery-key", &facts.recovery_key, |c, key| {
            recovery_key(c, key.as_ref())
        }));
        findings.extend(Check::run("backup", &facts.backup, |c, last| {
            backup(c, last.as_ref(), now, limits.backup_hours)
        }));
        // An earlier Region has no journal, and the check of its version advises the upgrade.
        if status.is_none_or(|it| Versions(it).region() >= RegionVersion::JOURNAL.number().into()) {
            findings.extend(Check::run("backup-rule", &facts.unstored, backup_rule));
        }
    } else {
        for name in ["recovery-key", "backup"] {
            findings.extend(Check::run(name, &Ok(()), |c, ()| {
                let detail = format!("needs Region version {}", RegionVersion::RECOVERY_KEYS);
                c.add(Severity::Problem, detail, "upgrade, and finalize (docs/operate/upgrade.md)");
                String::new()
            }));
        }
    }
    // Earlier nodes would report nothing.
    if status.is_none_or(|it| {
        it.nodes.iter().all(|node| {
            !node.reachable
                || node.newest_region_version >= Some(RegionVersion::CLAIMS.number().into())
        })
    }) {
        findings.extend(Check::run("roles", &facts.trust, |c, found| {
            for (severity, what, roles) in [
                (
                    Severity::Problem,
                    "roles that lack the condition that their shared issuer needs",
                    &found.open,
                ),
                (
                    Severity::Warning,
                    "roles that decide differently from Region version 14 on",
                    &found.changing,
                ),
            ] {
                c.add_list(
                    severity,
                    what,
                    &Vec::from_iter(roles.iter().cloned()),
                    "keyward policy lint --account ID",
                );
            }
            "each role has the condition that its shared issuer needs".to_owned()
        }));
    }
    findings.extend(Check::run("operators", &facts.principals, |c, all| {
        operators(c, all, has_outside, now)
    }));
    findings.extend(Check::run("certificates", &facts.principals, |c, all| {
        certificates(c, all, now, soon)
    }));
    findings
        .extend(Check::run("authorities", &facts.authorities, |c, all| authorities(c, all, soon)));
    findings.extend(Check::run("links", &facts.links, |c, region| {
        if let Some(end) =
            status.and_then(|it| it.signing_keys_end).filter(|end| end.seconds < now + 7 * DAY)
        {
            let detail =
                format!("access keys of another Region stop working here at {}", date(Some(&end)));
            c.add(
                Severity::Problem,
                detail,
                "repair the link, or give their users access keys of this Region",
            );
        }
        links(c, region)
    }));
    findings.extend(Check::run("budgets", &facts.budgets, |c, all| budgets(c, all)));
    let can_have_stores = status.is_none_or(|status| {
        Versions(status).region() >= u32::from(RegionVersion::KEY_STORES.number())
    });
    if can_have_stores && !facts.key_stores.as_ref().is_ok_and(Vec::is_empty) {
        findings.extend(Check::run("key-stores", &facts.key_stores, |c, all| key_stores(c, all)));
    }
    findings.extend(Check::run("upgrade", &facts.status, upgrade));
    findings
}

fn seconds(time: Option<Timestamp>) -> i64 {
    time.map_or(0, |time| time.seconds)
}

fn date_of(seconds: i64) -> String {
    date(Some(&Timestamp { seconds, nanos: 0 }))
}

fn stored_material(check: &mut Check, status: &v1::ClusterStatusResponse) -> String {
    let (mut passes, mut unchecked) = (Vec::new(), Vec::new());
    for node @ v1::NodeStatus { node_id: id, .. } in &status.nodes {
        if let Some(found) = node.findings.iter().find(|it| it.name == "stored-material") {
            check.add(
                Severity::Problem,
                format!("node {id}: {}", found.text),
                "keep all backups until this is repaired",
            );
        }
        match &node.material_checked {
            Some(time) => {
                passes.push(format!("node {id} opened all that it had at {}", date(Some(time))))
            }
            None if node.reachable => unchecked.push(format!("node {id}")),
            None => {}
        }
    }
    let next = "ask again later; nodes report their checks from Region version 12 on";
    check.add_list(Severity::Warning, "no check is reported yet", &unchecked, next);
    let silent = status.nodes.iter().filter(|node| !node.reachable);
    let silent: Vec<_> = silent.map(|node| format!("node {}", node.node_id)).collect();
    check.add_list(Severity::Unknown, "no response", &silent, "keyward cluster status");
    passes.join("; ")
}

fn nodes(check: &mut Check, status: &v1::ClusterStatusResponse, now: i64) -> String {
    let verdict = judge_from_here(status, 0);
    if verdict.health != Health::Healthy {
        check.add(Severity::Problem, verdict.reasons.join("; "), "keyward cluster status");
    }
    let voters = status.nodes.iter().filter(|node| node.role == "voter").count();
    if voters < 3 && !status.rehearsal {
        let detail = format!("with {voters} of 3 voters, the loss of any node stops the Region");
        check.add(Severity::Warning, detail, "keyward cluster invite");
    }
    let unrenewed: Vec<String> = (status.nodes.iter())
        .filter_map(|node| Some((node.node_id, node.certificate_not_after?.seconds)))
        .filter(|(_, end)| *end < now + NODE_CERTIFICATE_LEFT_MIN)
        .map(|(node, end)| format!("node {node} ({})", date_of(end)))
        .collect();
    check.add_list(
        Severity::Warning,
        "certificates that end within a week",
        &unrenewed,
        "unless tls.certificate_seconds is that short, the node's log says why it does not renew",
    );
    if status.former_authorities > FORMER_AUTHORITIES_MAX {
        let detail = format!(
            "the CA was replaced {} times, so clients may fail, above all with an older CA file",
            status.former_authorities
        );
        check.add(
            Severity::Warning,
            detail,
            "see docs/reference/certificates.md#former-cas, and prefer `keyward cluster retire`",
        );
    }
    if status.purpose == "dev" {
        check.add(
            Severity::Warning,
            "this is a development Region, whose clock an operator can move",
            "create another Region for production (docs/operate/setup.md)",
        );
    }
    format!("all {} nodes serve", status.nodes.len())
}

/// Returns the roots in plain files, if a node does without one. The Region is only as safe as its weakest root.
fn odd_file_roots(roots: &[v1::Root]) -> Vec<String> {
    let files = || roots.iter().filter(|root| root.root_id.starts_with(FILE_ROOT_PREFIX));
    if roots.iter().all(|root| files().any(|file| file.node_id == root.node_id)) {
        return Vec::new();
    }
    files().map(|root| format!("{} of node {}", root.root_id, root.node_id)).collect()
}

fn roots(check: &mut Check, listed: &v1::ListRootsResponse) -> String {
    let flawed = |root: &v1::Root| {
        let flaw = match root.health.as_str() {
            "failing" | "absent" => format!("{}: {}", root.health, root.reason),
            _ if !root.registered || root.copies < root.domain_keys => {
                "does not seal every domain key".to_owned()
            }
            _ if root.shares.iter().any(|share| share.state != "taken") => {
                "not every share was taken".to_owned()
            }
            _ => return None,
        };
        Some(format!("{} of node {} ({flaw})", root.root_id, root.node_id))
    };
    let flawed: Vec<String> = listed.roots.iter().filter_map(flawed).collect();
    check.add_list(Severity::Problem, "roots in trouble", &flawed, "keyward root list");
    check.add_list(
        Severity::Problem,
        "plain files that open every key, although other nodes have no such root",
        &odd_file_roots(&listed.roots),
        "keyward root rotate NODE ROOT PROVIDER (docs/operate/roots.md)",
    );
    if !listed.cycle_warning.is_empty() {
        check.add(Severity::Problem, &listed.cycle_warning, "keyward root add");
    }
    let missing: Vec<String> = listed.missing_nodes.iter().map(|id| format!("node {id}")).collect();
    check.add_list(Severity::Unknown, "no response", &missing, "keyward cluster status");
    match listed.roots.iter().filter(|root| root.health == "unknown").count() {
        0 => format!("all {} roots work", listed.roots.len()),
        new => format!(
            "all {} roots have opened, and {new} of them were not probed since",
            listed.roots.len()
        ),
    }
}

fn recovery_key(check: &mut Check, key: Option<&v1::RecoveryKey>) -> String {
    let next = "keyward recovery-key create FILE, then keyward recovery-key set FILE.pub";
    let Some(key) = key else {
        let detail = "there is none: if all machines are lost with their roots, no backup opens";
        check.add(Severity::Problem, detail, next);
        return String::new();
    };
    if key.authority_replaced {
        let detail = "a node was removed since the key was set, and could forge a snapshot for it";
        check.add(Severity::Warning, detail, next);
    }
    format!("{}, set at {}", key.fingerprint, date(key.set_at.as_ref()))
}

fn backup(check: &mut Check, last: Option<&v1::BackupRecord>, now: i64, hours: u32) -> String {
    let next = "keyward backup run (docs/operate/backups.md#set-up-the-job)";
    let Some(last) = last else {
        check.add(Severity::Problem, "`keyward backup run` has never stored one", next);
        return String::new();
    };
    let (taken, oldest) = (last.taken_ms / 1000, now - i64::from(hours) * HOUR);
    if taken < oldest {
        check.add(Severity::Problem, format!("the last one is from {}", date_of(taken)), next);
    } else if last.audit_copied_ms.is_none_or(|at| at / 1000 < oldest) {
        let detail = format!(
            "no run has copied the audit trails of all nodes in {hours} hours, or since Region time was corrected"
        );
        check.add(Severity::Problem, detail, next);
    }
    if !last.has_recovery_key {
        check.add(Severity::Problem, "no recovery key opens the last one", next);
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
        check.add(
            Severity::Problem,
            detail,
            "see docs/operate/backups.md#if-the-job-or-the-store-is-down",
        );
    } else if !status.rule_enabled {
        let detail = format!("it is off, so keys are used before a backup has them; {unstored}");
        check.add(
            Severity::Warning,
            detail,
            "keyward backup run --follow, then keyward backup rule enable",
        );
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
        check.add(
            Severity::Warning,
            "there is only one operator: if that key is lost, a node must be stopped to get another",
            "keyward principal create ARN --kind operator --out NAME",
        );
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
    check.add_list(
        Severity::Problem,
        "about to expire",
        &names(expiring),
        "each holder runs: keyward certificate renew",
    );
    check.add_list(
        Severity::Warning,
        "expired",
        &names(expired),
        "keyward principal renew ARN, unless the principal needs no certificate",
    );
    format!("no principal's last certificate expires before {}", date_of(soon))
}

fn authorities(check: &mut Check, all: &[v1::OutsideAuthority], soon: i64) -> String {
    let trusted = || all.iter().filter(|authority| authority.trusted);
    let expiring: Vec<String> = trusted()
        .filter(|authority| seconds(authority.not_after) < soon)
        .map(|authority| format!("{} ({})", authority.subject, date(authority.not_after.as_ref())))
        .collect();
    check.add_list(
        Severity::Problem,
        "outside authorities that expire",
        &expiring,
        "keyward authority add FILE, then keyward authority remove FINGERPRINT",
    );
    format!("{} outside authorities are trusted", trusted().count())
}

fn links(check: &mut Check, region: &v1::DescribeRegionsResponse) -> String {
    let names = |is_listed: fn(&v1::RegionLink) -> bool| -> Vec<String> {
        region.links.iter().filter(|link| is_listed(link)).map(|link| link.region.clone()).collect()
    };
    let lagging = names(|link| {
        let lags = [link.behind_milliseconds, link.unshipped_milliseconds];
        link.failing.is_some() || lags.into_iter().flatten().any(|lag| lag > LAG_MAX_MS)
    });
    check.add_list(Severity::Problem, "down or lagging", &lagging, "keyward region status");
    check.add_list(
        Severity::Warning,
        "wide links, over which a compromised Region reaches every account",
        &names(|link| link.trust.is_none()),
        "keyward region trust --help",
    );
    check.add_list(
        Severity::Warning,
        "Regions that may know the secrets of access keys",
        &names(|link| link.access_keys_to_replace.as_ref().is_some_and(|keys| keys.count > 0)),
        "replace the access keys that `keyward region status` lists",
    );
    if region.reconciliations > 0 {
        let detail = format!("{} keys have superseded changes", region.reconciliations);
        check.add(Severity::Warning, detail, "keyward region report");
    }
    format!("{} links, none of them wide or lagging", region.links.len())
}

fn budgets(check: &mut Check, all: &[v1::Budget]) -> String {
    let full: Vec<String> = (all.iter())
        .filter(|budget| budget.used_bytes.is_some_and(|used| used > budget.limit_bytes / 5 * 4))
        .map(|budget| budget.account.clone().unwrap_or_else(|| budget.scope.clone()))
        .collect();
    check.add_list(Severity::Warning, "over 80 % used", &full, "keyward quota budget list");
    "no budget for memory is over 80 % used".to_owned()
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
    let next = "keyward hsm list";
    check.add_list(Severity::Problem, "failed, so that their keys are unavailable", &failed, next);
    check.add_list(Severity::Problem, "down, or missing keys", &troubled, next);
    check.add_list(Severity::Warning, "failed, without keys", &unused, next);
    check.add_list(Severity::Warning, "tokens with orphans", &orphaned, next);
    let connected = all.iter().filter(|store| store.connection_state == "CONNECTED").count();
    format!(
        "{connected} of {} stores are connected, and none has failed on the called node",
        all.len()
    )
}

fn upgrade(check: &mut Check, status: &v1::ClusterStatusResponse) -> String {
    let versions = Versions(status);
    if versions.is_pending() {
        check.add(Severity::Warning, versions.summary(), "keyward cluster upgrade status");
    }
    versions.summary()
}
