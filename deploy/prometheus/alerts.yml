# Alert rules for Keyward. `make reference` writes this file from crates/tools/commands/checks.toml.
#
# Each node needs the target label `kms_region`, as in prometheus.yml. Page somebody for `severity: critical`. A `warning`
# can wait for the next working day. The annotation `description` says what to do, and `manual` is a page in Keyward's
# directory docs.
groups:
- name: keyward-nodes
  rules:
  - alert: KeywardNoMajority
    expr: max by (kms_region) (keyward_raft_voters_up / keyward_raft_voters) <= 0.5
    for: 1m
    labels:
      severity: critical
    annotations:
      summary: No node of {{ $labels.kms_region }} reaches a majority of the voters
      description: Start the other nodes, or repair the network between them. Use `keyward cluster recover` only
        if they are lost for good.
      manual: operate/emergencies.md#the-majority-is-lost
  - alert: KeywardRegionNotServing
    expr: count by (kms_region) (up{kms_region!=""}) unless on (kms_region) keyward_serving == 1
    for: 1m
    labels:
      severity: critical
    annotations:
      summary: No node of {{ $labels.kms_region }} serves calls
      description: '`keyward cluster status --check` says what each node lacks. If it reports a healthy Region,
        Prometheus cannot reach the nodes.'
      manual: operate/troubleshooting.md
  - alert: KeywardMemberLost
    expr: avg by (kms_region, member) (keyward_member_up) <= 0.5
    for: 4m
    labels:
      severity: critical
    annotations:
      summary: Most nodes of {{ $labels.kms_region }} cannot reach node {{ $labels.member }}
      description: 'The Region has less redundancy: restart no other node. Start this one, or repair its network.
        If it is lost, run `keyward cluster remove`, and join a new node.'
      manual: operate/nodes.md#replace
  - alert: KeywardNodeNotServing
    expr: keyward_serving == 0
    for: 4m
    labels:
      severity: critical
    annotations:
      summary: '{{ $labels.instance }} in {{ $labels.kms_region }} runs, but serves no calls'
      description: 'The node''s /readyz and its log say why: it has no lease, no audit trail or no root.'
      manual: operate/troubleshooting.md#why-is-my-node-not-ready
  - alert: KeywardRegionExistsTwice
    expr: increase(keyward_recovered_node_requests_total[15m]) > 0
    labels:
      severity: critical
    annotations:
      summary: '{{ $labels.kms_region }} was recovered or restored, while its former nodes still run'
      description: Two clusters accept changes for one Region. Decide which one stays, and stop the other.
      manual: operate/emergencies.md#the-majority-is-lost
  - alert: KeywardLastingFault
    expr: keyward_finding{finding=~"node-behind|changes-stalled|region-time|audit-disk-slow|root-splits|stored-material|audit-unstored|kmip-certificate"}
      == 1
    for: 1m
    labels:
      severity: critical
    annotations:
      summary: '{{ $labels.instance }} in {{ $labels.kms_region }} reports the fault {{ $labels.finding }}'
      description: '`keyward cluster status --check` names the cause and the remedy.'
      manual: reference/checks.md
  - alert: KeywardNodeCertificateExpiring
    expr: keyward_certificates_expiring{holder="node"} > 0
    for: 15m
    labels:
      severity: critical
    annotations:
      summary: '{{ $labels.instance }} in {{ $labels.kms_region }} has not renewed its certificate'
      description: A node renews it with its root. Its log has the error. Check the root, the clock, and that the
        data directory is writable.
      manual: operate/nodes.md
  - alert: KeywardNodeRestarting
    expr: changes(process_start_time_seconds{kms_region!=""}[30m]) > 3
    labels:
      severity: warning
    annotations:
      summary: '{{ $labels.instance }} in {{ $labels.kms_region }} has restarted {{ $value }} times in 30 minutes'
      description: Read the last lines of its log before each start. A node exits if it cannot write its data directory.
      manual: operate/nodes.md#restart
  - alert: KeywardLeaderUnstable
    expr: max by (kms_region) (changes(keyward_raft_term[30m])) > 10
    labels:
      severity: warning
    annotations:
      summary: '{{ $labels.kms_region }} keeps electing leaders'
      description: Each election interrupts calls. Look for a slow disk, a busy machine, or lost packets between
        the nodes.
      manual: operate/nodes.md
  - alert: KeywardLogLinesLost
    expr: increase(keyward_log_lines_lost_total[15m]) > 0
    labels:
      severity: warning
    annotations:
      summary: '{{ $labels.instance }} in {{ $labels.kms_region }} cannot write its log'
      description: Check the disk or the program that takes its standard error.
      manual: operate/monitoring.md#the-log
  - alert: KeywardFileDescriptorsLow
    expr: process_open_fds{kms_region!=""} / process_max_fds > 0.8
    for: 5m
    labels:
      severity: warning
    annotations:
      summary: '{{ $labels.instance }} in {{ $labels.kms_region }} uses {{ $value | humanizePercentage }} of its
        file descriptors'
      description: Raise `LimitNOFILE`. `keyward_connections_open` shows whether clients leak connections.
      manual: operate/addresses.md
- name: keyward-clocks
  rules:
  - alert: KeywardClockWrong
    expr: max by (kms_region, member) (abs(keyward_clock_offset_seconds)) > 5
    for: 5m
    labels:
      severity: warning
    annotations:
      summary: The clock of node {{ $labels.member }} in {{ $labels.kms_region }} is off by {{ $value | humanizeDuration
        }}
      description: Set the clock, and let chrony or ntpd keep it right.
      manual: operate/nodes.md#clocks
  - alert: KeywardRegionTimeWrong
    expr: min by (kms_region) (abs(keyward_region_time_seconds - timestamp(keyward_region_time_seconds))) > 240
    for: 1m
    labels:
      severity: critical
    annotations:
      summary: The time of {{ $labels.kms_region }} differs from the clock of Prometheus by {{ $value | humanizeDuration
        }}
      description: SDKs fail from a difference of five minutes on. Correct the clocks that are wrong, and let chrony
        or ntpd keep them right.
      manual: operate/nodes.md#clocks
- name: keyward-disks
  rules:
  - alert: KeywardDiskFull
    expr: keyward_disk_free_bytes / keyward_disk_size_bytes < 2 / 100 or keyward_disk_free_bytes / keyward_disk_size_bytes
      < 25 / 100 and keyward_disk_free_bytes < 512 * 1024 ^ 2
    for: 1m
    labels:
      severity: critical
    annotations:
      summary: The {{ $labels.directory }} disk of {{ $labels.instance }} in {{ $labels.kms_region }} has {{ $value
        | humanizePercentage }} free
      description: 'Free space now: a node that cannot write serves no calls. Delete no file of the node by hand.'
      manual: govern/audit.md#files
  - alert: KeywardDiskLow
    expr: keyward_disk_free_bytes / keyward_disk_size_bytes < 10 / 100
    for: 5m
    labels:
      severity: warning
    annotations:
      summary: The {{ $labels.directory }} disk of {{ $labels.instance }} in {{ $labels.kms_region }} has {{ $value
        | humanizePercentage }} free
      description: Enlarge the disk, or limit the audit trail with `audit.keep_bytes` or `audit.keep_days`.
      manual: govern/audit.md#files
  - alert: KeywardDiskFilling
    expr: predict_linear(keyward_disk_free_bytes[6h], 4 * 86400) < 0 and keyward_disk_free_bytes offset 6h
    for: 1h
    labels:
      severity: warning
    annotations:
      summary: The {{ $labels.directory }} disk of {{ $labels.instance }} in {{ $labels.kms_region }} will be full
        within four days
      description: 'Enlarge the disk, or run a backup job: a node removes the audit files that a store has before
        its disk is full.'
      manual: govern/audit.md#files
  - alert: KeywardDiskUnwritable
    expr: max_over_time(keyward_disk_unwritable[6m]) == 1 unless on (kms_region, instance) keyward_serving == 1
    for: 1m
    labels:
      severity: critical
    annotations:
      summary: '{{ $labels.instance }} in {{ $labels.kms_region }} has stopped, because its {{ $labels.directory
        }} disk takes no writes'
      description: Free space on the disk, or repair it. The node exits, and serves again after its next start.
      manual: govern/audit.md#if-a-disk-is-full
  - alert: KeywardAuditFailing
    expr: keyward_audit_failing == 1
    for: 1m
    labels:
      severity: critical
    annotations:
      summary: '{{ $labels.instance }} in {{ $labels.kms_region }} cannot write its audit trail, and serves no calls'
      description: The node's log has the error. Free space on the disk, or repair it. The node then resumes by
        itself.
      manual: govern/audit.md#files
- name: keyward-roots
  rules:
  - alert: KeywardRootFailing
    expr: keyward_root_failing == 1
    for: 5m
    labels:
      severity: warning
    annotations:
      summary: Root {{ $labels.root }} of {{ $labels.instance }} in {{ $labels.kms_region }} fails
      description: '`keyward root list` shows why. Repair the root, or add another one and remove this one.'
      manual: operate/roots.md
  - alert: KeywardRootNotAdmitted
    expr: max by (kms_region) (keyward_roots_not_admitted) > 0
    for: 1h
    labels:
      severity: warning
    annotations:
      summary: '{{ $value }} roots of {{ $labels.kms_region }} are of a kind that it should not have'
      description: Each root opens every key. Replace these roots with `keyward root move-to-peers` or `keyward
        root rotate`, or admit their kind with `keyward root admit`.
      manual: operate/roots.md#admit-only-some-kinds
  - alert: KeywardAllRootsFailing
    expr: keyward_root_grace_remaining_seconds and on (kms_region, instance) min by (kms_region, instance) (keyward_root_failing)
      == 1
    for: 1m
    labels:
      severity: critical
    annotations:
      summary: 'No root of {{ $labels.instance }} in {{ $labels.kms_region }} responds: it stops using keys in {{
        $value | humanizeDuration }}'
      description: 'Do not restart the node: it could not open its keys again. `keyward root list` shows why each
        root fails. Repair the device or the file, or submit the shares.'
      manual: operate/roots.md
- name: keyward-key-material
  rules:
  - alert: KeywardKeyDamagedInMemory
    expr: increase(keyward_unsealed_damaged_total[1h]) > 0
    labels:
      severity: warning
    annotations:
      summary: A key has changed in the memory of {{ $labels.instance }} in {{ $labels.kms_region }}
      description: The node has unsealed it again. Test the machine's memory, because the node stops serving if
        this recurs.
      manual: operate/troubleshooting.md#a-key-is-damaged-in-memory
  - alert: KeywardKeyMaterialExpiring
    expr: min by (kms_region) (keyward_key_material_expiry_seconds) < 7 * 86400
    for: 15m
    labels:
      severity: warning
    annotations:
      summary: Imported key material in {{ $labels.kms_region }} expires in {{ $value | humanizeDuration }}
      description: 'Its key is unusable from then on. Import the same material again, with a later date: `keyward
        key import`.'
      manual: develop/keys.md#importing-key-material
  - alert: KeywardLostKeyMaterialNeeded
    expr: sum by (kms_region) (increase(keyward_lost_material_calls_total[15m])) > 0
    labels:
      severity: critical
    annotations:
      summary: Somebody in {{ $labels.kms_region }} needs key material that a restore may have lost
      description: Keep all snapshots and old data directories, and merge them in.
      manual: operate/restore.md#lost-key-material
  - alert: KeywardPendingDeletionKeyUsed
    expr: sum by (kms_region) (increase(keyward_pending_deletion_uses_total[15m])) > 0
    labels:
      severity: warning
    annotations:
      summary: Somebody in {{ $labels.kms_region }} needs a key that is pending deletion
      description: The node's log names the key. Run `keyward key cancel-deletion` before its date.
      manual: develop/keys.md
  - alert: KeywardDeletionsOverdue
    expr: min by (kms_region) (keyward_deletions_overdue) > 0
    for: 10m
    labels:
      severity: warning
    annotations:
      summary: Deletions in {{ $labels.kms_region }} wait for a decision
      description: They happen within seven days, and may no longer be wanted. `keyward region history` lists them.
      manual: operate/restore.md#overdue-deletions
  - alert: KeywardDeletionsNotPurged
    expr: keyward_deletions_unpurged > 0
    for: 10m
    labels:
      severity: warning
    annotations:
      summary: Deleted key material is still on the disk of {{ $labels.instance }} in {{ $labels.kms_region }}
      description: The node must rewrite its files. Check its log, and the free space of its data directory.
      manual: develop/keys.md
- name: keyward-recovery-key
  rules:
  - alert: KeywardNoRecoveryKey
    expr: max by (kms_region) (keyward_recovery_key_set) == 0
    for: 1h
    labels:
      severity: warning
    annotations:
      summary: '{{ $labels.kms_region }} has no recovery key'
      description: Run `keyward recovery-key create FILE` and `keyward recovery-key set FILE.pub`, and take a new
        backup.
      manual: operate/backups.md
- name: keyward-backup
  rules:
  - alert: KeywardBackupStoreDiffers
    expr: max by (kms_region, finding) (keyward_finding{finding=~"backup-unmerged|backup-store-lost"}) == 1
    for: 1m
    labels:
      severity: critical
    annotations:
      summary: '{{ $labels.kms_region }} and its backup store differ: {{ $labels.finding }}'
      description: The Region has lost keys or revocations that the store has, or the store has lost its backups.
        `keyward backup status` says which, and names the remedy.
      manual: operate/backups.md#if-the-region-and-its-store-differ
  - alert: KeywardNoBackup
    expr: max by (kms_region) (keyward_backup_stored_timestamp_seconds) == 0
    for: 2h
    labels:
      severity: warning
    annotations:
      summary: '{{ $labels.kms_region }} has never stored a backup'
      description: If the machines are lost, so are all keys. Schedule `keyward backup run`. If that is done, read
        the errors of its job.
      manual: operate/backups.md#set-up-the-job
  - alert: KeywardBackupOld
    expr: time() - (max by (kms_region) (keyward_backup_stored_timestamp_seconds) > 0 or max by (kms_region) (keyward_backup_timestamp_seconds))
      > 26 * 3600
    for: 15m
    labels:
      severity: critical
    annotations:
      summary: The last backup of {{ $labels.kms_region }} is {{ $value | humanizeDuration }} old
      description: Newer keys would be lost with the machines. Read the errors of the job, and run it now, as with
        `systemctl start keyward-backup`.
      manual: operate/backups.md#set-up-the-job
  - alert: KeywardAuditCopyOld
    expr: time() - max by (kms_region) (keyward_backup_audit_timestamp_seconds) > 26 * 3600 and max by (kms_region)
      (keyward_backup_stored_timestamp_seconds) > 0
    for: 2h
    labels:
      severity: warning
    annotations:
      summary: No backup has copied all audit trails of {{ $labels.kms_region }} for over a day
      description: Newer records would be lost with their node. `keyward backup run` names the node whose trail
        it cannot read.
      manual: operate/backups.md#set-up-the-job
- name: keyward-backup-rule
  rules:
  - alert: KeywardBackupBlocksKeys
    expr: max by (kms_region) (keyward_backup_lag_seconds * keyward_backup_rule_enabled * keyward_lease_serving)
      > 60
    for: 1m
    labels:
      severity: critical
    annotations:
      summary: '{{ $labels.kms_region }} can neither create nor rotate keys, because no backup job follows it'
      description: Existing keys work, but new revocations are in no backup. Run `keyward backup status`, and read
        the errors of the job.
      manual: operate/backups.md#if-the-job-or-the-store-is-down
  - alert: KeywardKeysWithoutBackup
    expr: max by (kms_region) (keyward_backup_unstored_material_age_seconds * keyward_lease_serving) > 2 * 3600
    for: 5m
    labels:
      severity: warning
    annotations:
      summary: Key material of {{ $labels.kms_region }} has been in no backup for {{ $value | humanizeDuration }}
      description: If its machines are lost, so is all that this material has encrypted. Run `keyward backup run`
        now, and then with `--follow`.
      manual: operate/backups.md#the-backup-rule
- name: keyward-roles
  rules:
  - alert: KeywardIssuerFailing
    expr: keyward_issuers_failing > 0
    for: 15m
    labels:
      severity: warning
    annotations:
      summary: '{{ $labels.instance }} in {{ $labels.kms_region }} cannot refresh the keys of an issuer'
      description: The last good keys still work, even if the issuer has withdrawn them, and new keys do not. The
        node's log names the provider and the cause.
      manual: operate/issuers.md
- name: keyward-operators
  rules:
  - alert: KeywardOperatorCertificatesExpiring
    expr: max by (kms_region) (keyward_certificates_expiring{holder="operator"}) > 0
    for: 15m
    labels:
      severity: critical
    annotations:
      summary: The last certificate of an operator of {{ $labels.kms_region }} expires within 14 days
      description: Run `keyward certificate renew` as an operator. Afterwards, only `keyward cluster recover-operator`
        helps.
      manual: operate/emergencies.md#no-operator-has-a-valid-certificate
  - alert: KeywardBreakGlassOpen
    expr: max by (kms_region) (keyward_break_glass_open) == 1
    labels:
      severity: critical
    annotations:
      summary: Break-glass is open in {{ $labels.kms_region }}
      description: '`keyward break-glass status` shows who opened it, why, and what changed. End it with `keyward
        break-glass close`.'
      manual: govern/break-glass.md#close-it
  - alert: KeywardApprovalWaiting
    expr: max by (kms_region) (keyward_approvals_pending) > 0
    labels:
      severity: warning
    annotations:
      summary: A request waits for a second person in {{ $labels.kms_region }}
      description: '`keyward approval list` shows it. Approve it or deny it.'
      manual: govern/approvals.md
- name: keyward-certificates
  rules:
  - alert: KeywardCallerCertificatesExpiring
    expr: max by (kms_region) (keyward_certificates_expiring{holder="caller"}) > 0
    for: 15m
    labels:
      severity: warning
    annotations:
      summary: '{{ $value }} certificates of callers of {{ $labels.kms_region }} expire soon'
      description: '`keyward diagnose` names them. Each holder runs `keyward certificate renew`. End one that nobody
        uses with `keyward principal revoke`.'
      manual: operate/principals.md
  - alert: KeywardAwsCertificateExpiring
    expr: keyward_certificate_expiry_timestamp_seconds{holder="aws"} - time() < 14 * 86400
    for: 15m
    labels:
      severity: warning
    annotations:
      summary: The certificate of the AWS port of {{ $labels.instance }} in {{ $labels.kms_region }} expires in
        {{ $value | humanizeDuration }}
      description: Replace the files of `aws.certificate` and `aws.private_key`. The node reloads them, and logs
        an error if it cannot.
      manual: operate/addresses.md
  - alert: KeywardAwsCertificateExpired
    expr: keyward_certificate_expiry_timestamp_seconds{holder="aws"} < time()
    for: 1m
    labels:
      severity: critical
    annotations:
      summary: The certificate of the AWS port of {{ $labels.instance }} in {{ $labels.kms_region }} has expired
      description: SDKs refuse to connect. Replace the files of `aws.certificate` and `aws.private_key`.
      manual: operate/addresses.md
- name: keyward-links
  rules:
  - alert: KeywardLinkLagging
    expr: max by (kms_region, region) (keyward_region_alarm) == 1
    for: 5m
    labels:
      severity: critical
    annotations:
      summary: The link of {{ $labels.kms_region }} with {{ $labels.region }} lags by more than regions.alarm_seconds
      description: A key or a principal that is disabled in one Region stays usable in the other. `keyward region
        status` says why. If the other Region is lost, promote the replicas here.
      manual: operate/emergencies.md#a-region-is-lost
  - alert: KeywardMultiRegionKeysBlocked
    expr: max by (kms_region) (keyward_multi_region_admitted) == 0 and on (kms_region) keyward_region_alarm
    for: 3m
    labels:
      severity: critical
    annotations:
      summary: '{{ $labels.kms_region }} uses no multi-Region keys'
      description: All its nodes were restarted, and no other Region responds. Repair a link. If you know that its
        disks are up to date, run `keyward region admit`.
      manual: operate/regions.md#after-all-nodes-were-down
  - alert: KeywardLinkDown
    expr: max by (kms_region, region) (keyward_region_last_contact_seconds) > 5
    for: 2m
    labels:
      severity: warning
    annotations:
      summary: '{{ $labels.kms_region }} has no contact with {{ $labels.region }}'
      description: '`keyward region status` says why. Check the other Region, and the network between the two.'
      manual: operate/regions.md
  - alert: KeywardLinkSlow
    expr: max by (kms_region, region) (keyward_region_unreplicated_seconds) > 5 or max by (kms_region, region) (keyward_region_behind_seconds)
      > 5
    for: 5m
    labels:
      severity: warning
    annotations:
      summary: Changes take {{ $value | humanizeDuration }} between {{ $labels.kms_region }} and {{ $labels.region
        }}
      description: They would be lost with their Region. `keyward region status` shows how many wait. Check the
        network, and the load of both leaders.
      manual: operate/regions.md
  - alert: KeywardLinkedRegionExistsTwice
    expr: max by (kms_region, region) (keyward_region_other_history) == 1
    for: 1m
    labels:
      severity: critical
    annotations:
      summary: A copy of {{ $labels.region }} pulls changes from {{ $labels.kms_region }}
      description: It is not the one at the endpoints of the link. Stop one of the two, or add the peer bundle of
        the copy.
      manual: operate/emergencies.md#the-region-exists-twice
  - alert: KeywardHistoryConflicts
    expr: max by (kms_region) (keyward_history_conflicts) > 0
    for: 1m
    labels:
      severity: warning
    annotations:
      summary: '{{ $labels.kms_region }} or a linked Region has lost changes'
      description: Keys may be missing, or principals disabled. `keyward region history` lists the conflicts.
      manual: operate/restore.md#conflicts
- name: keyward-budgets
  rules:
  - alert: KeywardBudgetLow
    expr: max by (kms_region, of) (keyward_budget_used_ratio) > 80 / 100
    for: 15m
    labels:
      severity: warning
    annotations:
      summary: The {{ $labels.of }} budget of {{ $labels.kms_region }} is {{ $value | humanizePercentage }} used
      description: A full one refuses new keys, grants and policies. `keyward quota budget` shows and raises budgets.
      manual: operate/limits.md#budgets
- name: keyward-key-stores
  rules:
  - alert: KeywardHsmDown
    expr: min by (kms_region) (keyward_finding{finding="hsm-down"}) == 1
    for: 2m
    labels:
      severity: critical
    annotations:
      summary: No node of {{ $labels.kms_region }} can use all HSMs of its custom key stores
      description: Calls on the keys in an HSM fail once no node reaches it. `keyward hsm list` names the HSM and
        the cause.
      manual: operate/key-stores.md
  - alert: KeywardKeyStoreFailing
    expr: keyward_key_stores_failing > 0
    for: 5m
    labels:
      severity: warning
    annotations:
      summary: '{{ $labels.instance }} in {{ $labels.kms_region }} cannot use a custom key store'
      description: '`keyward hsm list` and the node''s log name the store and the cause. Meanwhile, a node that
        reaches the store makes the calls for the others.'
      manual: operate/key-stores.md
  - alert: KeywardKeyStoreDiffers
    expr: max by (kms_region) (keyward_key_store_orphans + keyward_key_store_missing_keys) > 0
    for: 5m
    labels:
      severity: warning
    annotations:
      summary: An HSM of {{ $labels.kms_region }} lacks a key, or has one that the Region does not know
      description: '`keyward hsm list` names the keys. Restore a missing key from a backup of the HSM. Keyward never
        destroys an orphan, because data may need it.'
      manual: operate/key-stores.md
- name: keyward-risks
  rules:
  - alert: KeywardRiskNotAccepted
    expr: max by (kms_region) (keyward_risks_unaccepted) > 0
    for: 1h
    labels:
      severity: warning
    annotations:
      summary: '{{ $labels.kms_region }} has a risk that no operator has accepted'
      description: '`keyward risk list` says how to end it. To live with it, run `keyward risk accept`.'
      manual: govern/risks.md
- name: keyward-upgrade
  rules:
  - alert: KeywardUpgradeNotFinalized
    expr: max by (kms_region) (keyward_upgrade_pending) == 1
    for: 1d
    labels:
      severity: warning
    annotations:
      summary: The upgrade of {{ $labels.kms_region }} is not finalized
      description: New features stay off until then. Once all nodes run the new binary, run `keyward cluster upgrade
        finalize`.
      manual: operate/upgrade.md
- name: keyward-calls
  rules:
  - alert: KeywardCallsFailing
    expr: (sum by (kms_region) (rate(keyward_calls_total{ outcome=~"DependencyTimeoutException|KeyUnavailableException|KMSInternalException"}[2m]))
      > 0.1) / sum by (kms_region) (rate(keyward_calls_total[2m])) > 0.01
    for: 3m
    labels:
      severity: critical
    annotations:
      summary: '{{ $value | humanizePercentage }} of the calls in {{ $labels.kms_region }} fail because of Keyward'
      description: Run `keyward cluster status --check`. `keyward audit query --outcome failure` shows the calls
        and their errors.
      manual: operate/troubleshooting.md
  - alert: KeywardCallsSlow
    expr: histogram_quantile(0.99, sum by (kms_region, le) ( rate(keyward_call_seconds_bucket{operation=~"Encrypt|Decrypt|GenerateDataKey"}[5m])))
      > 0.25
    for: 10m
    labels:
      severity: warning
    annotations:
      summary: The slowest 1% of the encryptions in {{ $labels.kms_region }} take over {{ $value | humanizeDuration
        }}
      description: Check the nodes' processors, and the disks of their audit trails. Add nodes if all are busy.
      manual: operate/limits.md#how-accounts-share-a-node
  - alert: KeywardAuthenticationFailing
    expr: sum by (kms_region, reason) (rate(keyward_authentication_failures_total[5m])) > 0.1
    for: 15m
    labels:
      severity: warning
    annotations:
      summary: '{{ $labels.kms_region }} keeps rejecting callers: {{ $labels.reason }}'
      description: An application has bad credentials, or somebody guesses. The log has the addresses ("a caller
        was rejected"), and `keyward audit query --outcome failure` the calls.
      manual: operate/monitoring.md#failed-authentication
  - alert: KeywardCertificatesRejected
    expr: sum by (kms_region, reason) (rate(keyward_connections_rejected_total{ reason=~"expired_certificate|foreign_certificate|bad_certificate"}[5m]))
      > 0
    for: 15m
    labels:
      severity: warning
    annotations:
      summary: '{{ $labels.kms_region }} keeps rejecting connections: {{ $labels.reason }}'
      description: The log has the addresses ("a connection was rejected"). Give these clients a valid certificate
        of this Region.
      manual: operate/principals.md
  - alert: KeywardConnectionsRefused
    expr: sum by (kms_region, reason) (rate(keyward_connections_rejected_total{ reason=~"too_many_.*|node_full|untrusted_proxy|bad_proxy_header"}[5m]))
      > 0
    for: 10m
    labels:
      severity: warning
    annotations:
      summary: '{{ $labels.kms_region }} keeps refusing connections: {{ $labels.reason }}'
      description: The log has the addresses. If one is a balancer's, list it in the section `[proxy]`. Otherwise
        repair the client, or raise the setting in `[limits]`.
      manual: operate/addresses.md
  - alert: KeywardQuotaThrottling
    expr: sum by (kms_region, scope, holder, covers) (rate(keyward_quota_throttled_total[5m])) > 0
    for: 15m
    labels:
      severity: warning
    annotations:
      summary: 'A quota of {{ $labels.kms_region }} keeps throttling calls: {{ $labels.scope }} {{ $labels.holder
        }}, {{ $labels.covers }}'
      description: '`keyward quota usage` shows who exceeds it. Slow that caller down, or raise the quota with `keyward
        quota set`.'
      manual: operate/limits.md#quotas
  - alert: KeywardCostlyPoliciesRefused
    expr: sum by (kms_region) (rate(keyward_costly_decisions_total{outcome="refused"}[5m])) > 0
    for: 10m
    labels:
      severity: warning
    annotations:
      summary: An account in {{ $labels.kms_region }} exceeds its budget for costly policies
      description: '`keyward audit query --error ThrottlingException` shows the account. Simplify its policies.'
      manual: operate/limits.md#how-accounts-share-a-node
- name: keyward-audit
  rules:
  - alert: KeywardAuditChainBroken
    expr: keyward_audit_chain_broken == 1
    labels:
      severity: critical
    annotations:
      summary: '{{ $labels.instance }} in {{ $labels.kms_region }} found changed audit files when it started'
      description: Copy its audit directory, and run `keyward audit verify`. Treat the machine as compromised until
        you know the cause.
      manual: govern/audit.md#if-verification-fails
  - alert: KeywardAuditNotCommitted
    expr: keyward_audit_uncommitted_records > on (kms_region, instance) 60 * sum by (kms_region, instance) (rate(keyward_calls_total[5m]))
      + 100
    for: 10m
    labels:
      severity: warning
    annotations:
      summary: '{{ $labels.instance }} in {{ $labels.kms_region }} does not commit its audit chain'
      description: 'Changes to its newest records would go unnoticed. Check that the node reaches the leader: `keyward
        cluster status --check`.'
      manual: govern/audit.md#the-chain
  - alert: KeywardAuditBudgetThrottling
    expr: sum by (kms_region) (rate(keyward_audit_throttled_calls_total[5m])) > 0
    for: 5m
    labels:
      severity: warning
    annotations:
      summary: An account in {{ $labels.kms_region }} has used up its audit budget, and its calls are throttled
      description: The log names the account. Stop the caller that floods the trail, or raise `audit.permitted_budget_bytes`.
      manual: reference/audit-records.md#permitted-calls
  - alert: KeywardAuditSummarizing
    expr: sum by (kms_region) (rate(keyward_audit_summarized_calls_total[5m])) > 0
    for: 15m
    labels:
      severity: warning
    annotations:
      summary: The audit trail of {{ $labels.kms_region }} has only summaries of some rejected calls
      description: '`keyward audit query --event SummarizeCalls` shows who floods it. Stop that caller, or raise
        `audit.budget_bytes`.'
      manual: reference/audit-records.md#summaries
- name: keyward-monitoring
  rules:
  - alert: KeywardNodeDown
    expr: up{kms_region!=""} == 0
    for: 4m
    labels:
      severity: critical
    annotations:
      summary: Prometheus cannot scrape {{ $labels.instance }} in {{ $labels.kms_region }}
      description: Start the node, and read why it stopped (`journalctl -u keyward`). If it runs, check `observe.listen`
        and the firewall. If its machine or disk is lost, replace the node.
      manual: operate/nodes.md#replace
  - alert: KeywardNotScraped
    expr: absent(up{kms_region!=""})
    for: 5m
    labels:
      severity: critical
    annotations:
      summary: Prometheus has no target with the label kms_region
      description: No other rule can notice a lost node. Check that Prometheus can fetch its list of targets, or
        give each node the label.
      manual: operate/monitoring.md#set-up-prometheus
  - alert: KeywardRegionLabelWrong
    expr: count by (kms_region) (count by (kms_region, region) (keyward_node_info)) > 1 or count by (kms_region)
      (keyward_node_info{kms_region=""})
    for: 10m
    labels:
      severity: warning
    annotations:
      summary: The label kms_region="{{ $labels.kms_region }}" is missing, or on the nodes of several Regions
      description: One Region can hide the faults of another. Give the nodes of each Region a value of their own.
      manual: operate/monitoring.md#set-up-prometheus
