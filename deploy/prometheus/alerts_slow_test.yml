# Like alerts_test.yml, for the rules that take hours. Fewer evaluations keep these tests quick.
rule_files:
  - alerts.yml
evaluation_interval: 30m
tests:
  - name: KeywardUpgradeNotFinalized
    interval: 1m
    input_series:
      - series: keyward_upgrade_pending{kms_region="bad", instance="n1"}
        values: 1x1500
      - series: keyward_upgrade_pending{kms_region="good", instance="n1"}
        values: 1x1400 0x100
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardUpgradeNotFinalized", alertstate="firing", kms_region="bad"})
        eval_time: 25h
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardUpgradeNotFinalized", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 25h
        exp_samples: []

  - name: KeywardNoBackup
    interval: 1m
    input_series:
      - series: keyward_backup_stored_timestamp_seconds{kms_region="bad", instance="n1"}
        values: 0x180
      - series: keyward_backup_stored_timestamp_seconds{kms_region="good", instance="n1"}
        values: 0x60 3600x120
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardNoBackup", alertstate="firing", kms_region="bad"})
        eval_time: 3h
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardNoBackup", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 3h
        exp_samples: []

  - name: KeywardBackupOld
    interval: 1m
    input_series:
      - series: keyward_backup_stored_timestamp_seconds{kms_region="bad", instance="n1"}
        values: 60x1700
      - series: keyward_backup_timestamp_seconds{kms_region="bad", instance="n1"}
        values: 0+60x1700
      - series: keyward_backup_stored_timestamp_seconds{kms_region="good", instance="n1"}
        values: 60x1400 84000x300
      - series: keyward_backup_timestamp_seconds{kms_region="good", instance="n1"}
        values: 60x1700
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardBackupOld", alertstate="firing", kms_region="bad"})
        eval_time: 27h
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardBackupOld", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 27h
        exp_samples: []

  - name: KeywardDiskFilling
    interval: 1m
    input_series:
      - series: keyward_disk_free_bytes{kms_region="bad", instance="n1"}
        values: 5000-1x500
      - series: keyward_disk_free_bytes{kms_region="good", instance="n1"}
        values: 9000-1x500
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardDiskFilling", alertstate="firing", kms_region="bad"})
        eval_time: 8h
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardDiskFilling", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 8h
        exp_samples: []

  - name: KeywardKeyDamagedInMemory
    interval: 1m
    input_series:
      - series: keyward_unsealed_damaged_total{kms_region="bad", instance="n1"}
        values: 0x450 1x50
      - series: keyward_unsealed_damaged_total{kms_region="good", instance="n1"}
        values: 0x500
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardKeyDamagedInMemory", alertstate="firing", kms_region="bad"})
        eval_time: 8h
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardKeyDamagedInMemory", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 8h
        exp_samples: []

  - name: KeywardLastingFault
    interval: 1m
    input_series:
      - series: keyward_finding{finding="region-time", kms_region="bad", instance="n1"}
        values: 1x500
      - series: keyward_finding{finding="region-time", kms_region="good", instance="n1"}
        values: 0x500
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardLastingFault", alertstate="firing", kms_region="bad"})
        eval_time: 8h
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardLastingFault", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 8h
        exp_samples: []

  - name: KeywardBackupStoreDiffers
    interval: 1m
    input_series:
      - series: keyward_finding{finding="backup-unmerged", kms_region="bad", instance="n1"}
        values: 1x250
      - series: keyward_finding{finding="backup-store-lost", kms_region="good", instance="n1"}
        values: 0x250
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardBackupStoreDiffers", alertstate="firing", kms_region="bad"})
        eval_time: 4h
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardBackupStoreDiffers", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 4h
        exp_samples: []

  - name: KeywardBackupBlocksKeys
    interval: 1m
    input_series:
      - series: keyward_lease_serving{kms_region="bad", instance="n1"}
        values: 1x250
      - series: keyward_lease_serving{kms_region="good", instance="n1"}
        values: 1x250
      - series: keyward_backup_lag_seconds{kms_region="bad", instance="n1"}
        values: 0+60x250
      - series: keyward_backup_lag_seconds{kms_region="good", instance="n1"}
        values: 0+60x250
      - series: keyward_backup_rule_enabled{kms_region="bad", instance="n1"}
        values: 1x250
      - series: keyward_backup_rule_enabled{kms_region="good", instance="n1"}
        values: 0x250
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardBackupBlocksKeys", alertstate="firing", kms_region="bad"})
        eval_time: 4h
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardBackupBlocksKeys", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 4h
        exp_samples: []

  - name: KeywardKeysWithoutBackup
    interval: 1m
    input_series:
      - series: keyward_lease_serving{kms_region="bad", instance="n1"}
        values: 1x250
      - series: keyward_lease_serving{kms_region="good", instance="n1"}
        values: 1x250
      - series: keyward_backup_unstored_material_age_seconds{kms_region="bad", instance="n1"}
        values: 0+60x250
      - series: keyward_backup_unstored_material_age_seconds{kms_region="good", instance="n1"}
        values: 3600x250
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardKeysWithoutBackup", alertstate="firing", kms_region="bad"})
        eval_time: 4h
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardKeysWithoutBackup", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 4h
        exp_samples: []

  - name: KeywardAuditCopyOld
    interval: 1m
    input_series:
      - series: keyward_backup_stored_timestamp_seconds{kms_region="bad", instance="n1"}
        values: 0+60x1800
      - series: keyward_backup_audit_timestamp_seconds{kms_region="bad", instance="n1"}
        values: 60x1800
      - series: keyward_backup_stored_timestamp_seconds{kms_region="good", instance="n1"}
        values: 0+60x1800
      - series: keyward_backup_audit_timestamp_seconds{kms_region="good", instance="n1"}
        values: 0+60x1800
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardAuditCopyOld", alertstate="firing", kms_region="bad"})
        eval_time: 29h
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardAuditCopyOld", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 29h
        exp_samples: []

  - name: KeywardRiskNotAccepted
    interval: 1m
    input_series:
      - series: keyward_risks_unaccepted{kms_region="bad", instance="n1"}
        values: 1x120
      - series: keyward_risks_unaccepted{kms_region="good", instance="n1"}
        values: 1x30 0x90
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardRiskNotAccepted", alertstate="firing", kms_region="bad"})
        eval_time: 2h
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardRiskNotAccepted", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 2h
        exp_samples: []

  - name: KeywardNoRecoveryKey
    interval: 1m
    input_series:
      - series: keyward_recovery_key_set{kms_region="bad", instance="n1"}
        values: 0x120
      - series: keyward_recovery_key_set{kms_region="good", instance="n1"}
        values: 0x30 1x90
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardNoRecoveryKey", alertstate="firing", kms_region="bad"})
        eval_time: 2h
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardNoRecoveryKey", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 2h
        exp_samples: []
