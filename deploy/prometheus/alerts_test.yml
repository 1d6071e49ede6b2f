# Tests of alerts.yml: `promtool test rules alerts_test.yml`. In each one, the alert fires for the Region "bad", and
# not for the Region "good", whose nodes have the same names. Series have one value a minute.
rule_files:
  - alerts.yml
tests:
  - name: KeywardRegionNotServing
    interval: 1m
    input_series:
      - series: up{kms_region="bad", instance="n1"}
        values: 1x60
      - series: up{kms_region="bad", instance="n2"}
        values: 0x60
      - series: keyward_serving{kms_region="bad", instance="n1"}
        values: 0x60
      - series: up{kms_region="good", instance="n1"}
        values: 1x60
      - series: up{kms_region="good", instance="n2"}
        values: 0x60
      - series: keyward_serving{kms_region="good", instance="n1"}
        values: 1x60
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardRegionNotServing", alertstate="firing", kms_region="bad"})
        eval_time: 20m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardRegionNotServing", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 20m
        exp_samples: []

  - name: KeywardNodeNotServing
    interval: 1m
    input_series:
      - series: keyward_serving{kms_region="bad", instance="n1"}
        values: 0x60
      - series: keyward_serving{kms_region="good", instance="n1"}
        values: 0x2 1x60
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardNodeNotServing", alertstate="firing", kms_region="bad"})
        eval_time: 20m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardNodeNotServing", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 20m
        exp_samples: []

  - name: KeywardNodeDown
    interval: 1m
    input_series:
      - series: up{kms_region="bad", instance="n1"}
        values: 0x60
      - series: up{kms_region="good", instance="n1"}
        values: 0x3 1x60
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardNodeDown", alertstate="firing", kms_region="bad"})
        eval_time: 20m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardNodeDown", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 20m
        exp_samples: []

  - name: KeywardNodeRestarting
    interval: 1m
    input_series:
      - series: process_start_time_seconds{kms_region="bad", instance="n1"}
        values: 0+60x60
      - series: process_start_time_seconds{kms_region="good", instance="n1"}
        values: 0x5 300x5 600x60
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardNodeRestarting", alertstate="firing", kms_region="bad"})
        eval_time: 20m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardNodeRestarting", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 20m
        exp_samples: []

  - name: KeywardCallsFailing
    interval: 1m
    input_series:
      - series: keyward_calls_total{kms_region="bad", instance="n1", outcome="ok"}
        values: 0+600x60
      - series: keyward_calls_total{kms_region="bad", instance="n1", outcome="DependencyTimeoutException"}
        values: 0+60x60
      - series: keyward_calls_total{kms_region="bad", instance="n1", outcome="AccessDeniedException"}
        values: 0x60
      - series: keyward_calls_total{kms_region="good", instance="n1", outcome="ok"}
        values: 0+600x60
      - series: keyward_calls_total{kms_region="good", instance="n1", outcome="DependencyTimeoutException"}
        values: 0x8 600x60
      - series: keyward_calls_total{kms_region="good", instance="n1", outcome="AccessDeniedException"}
        values: 0+600x60
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardCallsFailing", alertstate="firing", kms_region="bad"})
        eval_time: 20m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardCallsFailing", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 20m
        exp_samples: []

  - name: KeywardCallsSlow
    interval: 1m
    input_series:
      - series: keyward_call_seconds_bucket{kms_region="bad", instance="n1", operation="Encrypt", le="0.1"}
        values: 0+90x60
      - series: keyward_call_seconds_bucket{kms_region="bad", instance="n1", operation="Encrypt", le="1"}
        values: 0+100x60
      - series: keyward_call_seconds_bucket{kms_region="bad", instance="n1", operation="Encrypt", le="+Inf"}
        values: 0+100x60
      - series: keyward_call_seconds_bucket{kms_region="good", instance="n1", operation="Encrypt", le="0.1"}
        values: 0+100x60
      - series: keyward_call_seconds_bucket{kms_region="good", instance="n1", operation="Encrypt", le="1"}
        values: 0+100x60
      - series: keyward_call_seconds_bucket{kms_region="good", instance="n1", operation="Encrypt", le="+Inf"}
        values: 0+100x60
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardCallsSlow", alertstate="firing", kms_region="bad"})
        eval_time: 20m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardCallsSlow", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 20m
        exp_samples: []

  - name: KeywardNotScraped
    interval: 1m
    input_series:
      - series: up{instance="another service"}
        values: 1x60
      - series: up{kms_region="good", instance="n1"}
        values: _x20 1x40
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardNotScraped", alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ value: 1 }]
      - expr: group(ALERTS{alertname="KeywardNotScraped", alertstate="firing"})
        eval_time: 30m
        exp_samples: []

  - name: KeywardRegionLabelWrong
    interval: 1m
    input_series:
      - series: keyward_node_info{kms_region="bad", instance="n1", region="eu-west-1"}
        values: 1x60
      - series: keyward_node_info{kms_region="bad", instance="n2", region="us-east-1"}
        values: 1x60
      - series: keyward_node_info{kms_region="good", instance="n1", region="eu-west-1"}
        values: 1x60
      - series: keyward_node_info{kms_region="good", instance="n2", region="eu-west-1"}
        values: 1x60
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardRegionLabelWrong", alertstate="firing", kms_region="bad"})
        eval_time: 20m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardRegionLabelWrong", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 20m
        exp_samples: []

  - name: KeywardNoMajority
    interval: 1m
    input_series:
      - series: keyward_raft_voters{kms_region="bad", instance="n1"}
        values: 4x60
      - series: keyward_raft_voters_up{kms_region="bad", instance="n1"}
        values: 2x60
      - series: keyward_raft_voters{kms_region="good", instance="n1"}
        values: 3x60
      - series: keyward_raft_voters_up{kms_region="good", instance="n1"}
        values: 1x60
      - series: keyward_raft_voters{kms_region="good", instance="n2"}
        values: 3x60
      - series: keyward_raft_voters_up{kms_region="good", instance="n2"}
        values: 2x60
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardNoMajority", alertstate="firing", kms_region="bad"})
        eval_time: 20m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardNoMajority", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 20m
        exp_samples: []

  - name: KeywardMemberLost
    interval: 1m
    input_series:
      - series: keyward_member_up{kms_region="bad", instance="n1", member="3"}
        values: 0x60
      - series: keyward_member_up{kms_region="bad", instance="n2", member="3"}
        values: 0x60
      - series: keyward_member_up{kms_region="bad", instance="n3", member="3"}
        values: 1x60
      - series: keyward_member_up{kms_region="good", instance="n1", member="3"}
        values: 1x60
      - series: keyward_member_up{kms_region="good", instance="n2", member="3"}
        values: 0x60
      - series: keyward_member_up{kms_region="good", instance="n3", member="3"}
        values: 1x60
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardMemberLost", alertstate="firing", kms_region="bad"})
        eval_time: 20m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardMemberLost", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 20m
        exp_samples: []

  - name: KeywardLeaderUnstable
    interval: 1m
    input_series:
      - series: keyward_raft_term{kms_region="bad", instance="n1"}
        values: 1+1x60
      - series: keyward_raft_term{kms_region="good", instance="n1"}
        values: 1+1x6 7x60
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardLeaderUnstable", alertstate="firing", kms_region="bad"})
        eval_time: 20m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardLeaderUnstable", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 20m
        exp_samples: []

  - name: KeywardClockWrong
    interval: 1m
    input_series:
      - series: keyward_clock_offset_seconds{kms_region="bad", instance="n1", member="2"}
        values: -6x60
      - series: keyward_clock_offset_seconds{kms_region="good", instance="n1", member="2"}
        values: 4x60
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardClockWrong", alertstate="firing", kms_region="bad"})
        eval_time: 20m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardClockWrong", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 20m
        exp_samples: []

  - name: KeywardRegionExistsTwice
    interval: 1m
    input_series:
      - series: keyward_recovered_node_requests_total{kms_region="bad", instance="n1"}
        values: 0x15 1x60
      - series: keyward_recovered_node_requests_total{kms_region="good", instance="n1"}
        values: 3x60
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardRegionExistsTwice", alertstate="firing", kms_region="bad"})
        eval_time: 20m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardRegionExistsTwice", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 20m
        exp_samples: []

  - name: KeywardAllRootsFailing
    interval: 1m
    input_series:
      - series: keyward_root_grace_remaining_seconds{kms_region="bad", instance="n1"}
        values: 1800x60
      - series: keyward_root_failing{kms_region="bad", instance="n1", root="a"}
        values: 1x60
      - series: keyward_root_failing{kms_region="bad", instance="n1", root="b"}
        values: 1x60
      - series: keyward_root_grace_remaining_seconds{kms_region="good", instance="n1"}
        values: 3600x60
      - series: keyward_root_failing{kms_region="good", instance="n1", root="a"}
        values: 1x60
      - series: keyward_root_failing{kms_region="good", instance="n1", root="b"}
        values: 0x60
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardAllRootsFailing", alertstate="firing", kms_region="bad"})
        eval_time: 20m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardAllRootsFailing", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 20m
        exp_samples: []

  - name: KeywardRootFailing
    interval: 1m
    input_series:
      - series: keyward_root_failing{kms_region="bad", instance="n1", root="a"}
        values: 1x60
      - series: keyward_root_failing{kms_region="good", instance="n1", root="a"}
        values: 1x2 0x60
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardRootFailing", alertstate="firing", kms_region="bad"})
        eval_time: 20m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardRootFailing", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 20m
        exp_samples: []

  - name: KeywardLinkDown
    interval: 1m
    input_series:
      - series: keyward_region_last_contact_seconds{kms_region="bad", instance="n1", region="other"}
        values: 60x60
      - series: keyward_region_last_contact_seconds{kms_region="bad", instance="n2", region="other"}
        values: 0x60
      - series: keyward_region_last_contact_seconds{kms_region="good", instance="n1", region="other"}
        values: 1x60
      - series: keyward_region_last_contact_seconds{kms_region="good", instance="n2", region="other"}
        values: 0x60
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardLinkDown", alertstate="firing", kms_region="bad"})
        eval_time: 20m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardLinkDown", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 20m
        exp_samples: []

  - name: KeywardLinkSlow
    interval: 1m
    input_series:
      - series: keyward_region_unreplicated_seconds{kms_region="bad", instance="n1", region="other"}
        values: 0x60
      - series: keyward_region_behind_seconds{kms_region="bad", instance="n1", region="other"}
        values: 30x60
      - series: keyward_region_unreplicated_seconds{kms_region="good", instance="n1", region="other"}
        values: 4x60
      - series: keyward_region_behind_seconds{kms_region="good", instance="n1", region="other"}
        values: 4x60
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardLinkSlow", alertstate="firing", kms_region="bad"})
        eval_time: 20m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardLinkSlow", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 20m
        exp_samples: []

  - name: KeywardLinkLagging
    interval: 1m
    input_series:
      - series: keyward_region_alarm{kms_region="bad", instance="n1", region="other"}
        values: 1x60
      - series: keyward_region_alarm{kms_region="bad", instance="n2", region="other"}
        values: 0x60
      - series: keyward_region_alarm{kms_region="good", instance="n1", region="other"}
        values: 0x60
      - series: keyward_region_alarm{kms_region="good", instance="n2", region="other"}
        values: 0x60
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardLinkLagging", alertstate="firing", kms_region="bad"})
        eval_time: 20m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardLinkLagging", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 20m
        exp_samples: []

  - name: KeywardMultiRegionKeysBlocked
    interval: 1m
    input_series:
      - series: keyward_multi_region_admitted{kms_region="bad", instance="n1"}
        values: 0x60
      - series: keyward_region_alarm{kms_region="bad", instance="n1", region="other"}
        values: 0x60
      - series: keyward_multi_region_admitted{kms_region="good", instance="n1"}
        values: 0x1 1x60
      - series: keyward_region_alarm{kms_region="good", instance="n1", region="other"}
        values: 0x60
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardMultiRegionKeysBlocked", alertstate="firing", kms_region="bad"})
        eval_time: 20m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardMultiRegionKeysBlocked", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 20m
        exp_samples: []

  - name: KeywardDiskLow
    interval: 1m
    input_series:
      - series: keyward_disk_free_bytes{kms_region="bad", instance="n1", directory="audit"}
        values: 9x60
      - series: keyward_disk_size_bytes{kms_region="bad", instance="n1", directory="audit"}
        values: 100x60
      - series: keyward_disk_free_bytes{kms_region="good", instance="n1", directory="audit"}
        values: 11x60
      - series: keyward_disk_size_bytes{kms_region="good", instance="n1", directory="audit"}
        values: 100x60
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardDiskLow", alertstate="firing", kms_region="bad"})
        eval_time: 20m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardDiskLow", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 20m
        exp_samples: []

  - name: KeywardDiskFull
    interval: 1m
    input_series:
      - series: keyward_disk_free_bytes{kms_region="bad", instance="n1", directory="audit"}
        values: 1e9x60
      - series: keyward_disk_size_bytes{kms_region="bad", instance="n1", directory="audit"}
        values: 100e9x60
      - series: keyward_disk_free_bytes{kms_region="good", instance="n1", directory="audit"}
        values: 3e9x60
      - series: keyward_disk_size_bytes{kms_region="good", instance="n1", directory="audit"}
        values: 100e9x60
      # A node stops serving with up to a quarter of a small disk free.
      - series: keyward_disk_free_bytes{kms_region="bad", instance="n2", directory="audit"}
        values: 400e6x60
      - series: keyward_disk_size_bytes{kms_region="bad", instance="n2", directory="audit"}
        values: 2e9x60
    promql_expr_test:
      - expr: count(ALERTS{alertname="KeywardDiskFull", alertstate="firing", kms_region="bad"})
        eval_time: 20m
        exp_samples: [{ value: 2 }]
      - expr: max_over_time(ALERTS{alertname="KeywardDiskFull", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 20m
        exp_samples: []

  - name: KeywardDiskUnwritable
    interval: 1m
    input_series:
      - series: keyward_disk_unwritable{kms_region="bad", instance="n1", directory="data"}
        values: _x15 1 stale
      - series: keyward_disk_unwritable{kms_region="good", instance="n1", directory="data"}
        values: _x15 1 stale
      - series: keyward_serving{kms_region="good", instance="n1"}
        values: 1x14 0 1x44
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardDiskUnwritable", alertstate="firing", kms_region="bad"})
        eval_time: 20m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardDiskUnwritable", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 20m
        exp_samples: []

  - name: KeywardAuditFailing
    interval: 1m
    input_series:
      - series: keyward_audit_failing{kms_region="bad", instance="n1"}
        values: 1x60
      - series: keyward_audit_failing{kms_region="good", instance="n1"}
        values: 0x60
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardAuditFailing", alertstate="firing", kms_region="bad"})
        eval_time: 20m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardAuditFailing", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 20m
        exp_samples: []

  - name: KeywardAuditChainBroken
    interval: 1m
    input_series:
      - series: keyward_audit_chain_broken{kms_region="bad", instance="n1"}
        values: 1x60
      - series: keyward_audit_chain_broken{kms_region="good", instance="n1"}
        values: 0x60
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardAuditChainBroken", alertstate="firing", kms_region="bad"})
        eval_time: 20m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardAuditChainBroken", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 20m
        exp_samples: []

  - name: KeywardAuditNotCommitted
    interval: 1m
    input_series:
      - series: keyward_audit_uncommitted_records{kms_region="bad", instance="n1"}
        values: 5000x60
      - series: keyward_calls_total{kms_region="bad", instance="n1", outcome="ok"}
        values: 0+600x60
      - series: keyward_audit_uncommitted_records{kms_region="good", instance="n1"}
        values: 5000x60
      - series: keyward_calls_total{kms_region="good", instance="n1", outcome="ok"}
        values: 0+60000x60
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardAuditNotCommitted", alertstate="firing", kms_region="bad"})
        eval_time: 20m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardAuditNotCommitted", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 20m
        exp_samples: []

  - name: KeywardDeletionsNotPurged
    interval: 1m
    input_series:
      - series: keyward_deletions_unpurged{kms_region="bad", instance="n1"}
        values: 1x60
      - series: keyward_deletions_unpurged{kms_region="good", instance="n1"}
        values: 1x1 0x60
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardDeletionsNotPurged", alertstate="firing", kms_region="bad"})
        eval_time: 20m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardDeletionsNotPurged", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 20m
        exp_samples: []

  - name: KeywardLogLinesLost
    interval: 1m
    input_series:
      - series: keyward_log_lines_lost_total{kms_region="bad", instance="n1"}
        values: 0x15 4x60
      - series: keyward_log_lines_lost_total{kms_region="good", instance="n1"}
        values: 4x60
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardLogLinesLost", alertstate="firing", kms_region="bad"})
        eval_time: 20m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardLogLinesLost", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 20m
        exp_samples: []

  - name: KeywardFileDescriptorsLow
    interval: 1m
    input_series:
      - series: process_open_fds{kms_region="bad", instance="n1"}
        values: 900x60
      - series: process_max_fds{kms_region="bad", instance="n1"}
        values: 1000x60
      - series: process_open_fds{kms_region="good", instance="n1"}
        values: 700x60
      - series: process_max_fds{kms_region="good", instance="n1"}
        values: 1000x60
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardFileDescriptorsLow", alertstate="firing", kms_region="bad"})
        eval_time: 20m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardFileDescriptorsLow", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 20m
        exp_samples: []

  - name: KeywardNodeCertificateExpiring
    interval: 1m
    input_series:
      - series: keyward_certificates_expiring{kms_region="bad", instance="n1", holder="node"}
        values: 1x60
      - series: keyward_certificates_expiring{kms_region="bad", instance="n1", holder="caller"}
        values: 0x60
      - series: keyward_certificates_expiring{kms_region="good", instance="n1", holder="node"}
        values: 0x60
      - series: keyward_certificates_expiring{kms_region="good", instance="n1", holder="caller"}
        values: 1x60
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardNodeCertificateExpiring", alertstate="firing", kms_region="bad"})
        eval_time: 20m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardNodeCertificateExpiring", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 20m
        exp_samples: []

  - name: KeywardOperatorCertificatesExpiring
    interval: 1m
    input_series:
      - series: keyward_certificates_expiring{kms_region="bad", instance="n1", holder="operator"}
        values: 1x60
      - series: keyward_certificates_expiring{kms_region="bad", instance="n1", holder="caller"}
        values: 0x60
      - series: keyward_certificates_expiring{kms_region="good", instance="n1", holder="operator"}
        values: 0x60
      - series: keyward_certificates_expiring{kms_region="good", instance="n1", holder="caller"}
        values: 1x60
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardOperatorCertificatesExpiring", alertstate="firing", kms_region="bad"})
        eval_time: 20m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardOperatorCertificatesExpiring", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 20m
        exp_samples: []

  - name: KeywardCallerCertificatesExpiring
    interval: 1m
    input_series:
      - series: keyward_certificates_expiring{kms_region="bad", instance="n1", holder="caller"}
        values: 2x60
      - series: keyward_certificates_expiring{kms_region="good", instance="n1", holder="caller"}
        values: 0x60
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardCallerCertificatesExpiring", alertstate="firing", kms_region="bad"})
        eval_time: 20m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardCallerCertificatesExpiring", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 20m
        exp_samples: []

  - name: KeywardAwsCertificateExpiring
    interval: 1m
    input_series:
      - series: keyward_certificate_expiry_timestamp_seconds{kms_region="bad", instance="n1", holder="aws"}
        values: 1123200x60
      - series: keyward_certificate_expiry_timestamp_seconds{kms_region="bad", instance="n1", holder="node"}
        values: 86400x60
      - series: keyward_certificate_expiry_timestamp_seconds{kms_region="good", instance="n1", holder="aws"}
        values: 1296000x60
      - series: keyward_certificate_expiry_timestamp_seconds{kms_region="good", instance="n1", holder="node"}
        values: 86400x60
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardAwsCertificateExpiring", alertstate="firing", kms_region="bad"})
        eval_time: 20m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardAwsCertificateExpiring", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 20m
        exp_samples: []

  - name: KeywardKeyMaterialExpiring
    interval: 1m
    input_series:
      - series: keyward_key_material_expiry_seconds{kms_region="bad", instance="n1"}
        values: 518400x60
      - series: keyward_key_material_expiry_seconds{kms_region="good", instance="n1"}
        values: 691200x60
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardKeyMaterialExpiring", alertstate="firing", kms_region="bad"})
        eval_time: 20m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardKeyMaterialExpiring", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 20m
        exp_samples: []

  - name: KeywardBreakGlassOpen
    interval: 1m
    input_series:
      - series: keyward_break_glass_open{kms_region="bad", instance="n1"}
        values: 1x60
      - series: keyward_break_glass_open{kms_region="good", instance="n1"}
        values: 0x60
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardBreakGlassOpen", alertstate="firing", kms_region="bad"})
        eval_time: 20m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardBreakGlassOpen", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 20m
        exp_samples: []

  - name: KeywardApprovalWaiting
    interval: 1m
    input_series:
      - series: keyward_approvals_pending{kms_region="bad", instance="n1"}
        values: 1x60
      - series: keyward_approvals_pending{kms_region="good", instance="n1"}
        values: 0x60
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardApprovalWaiting", alertstate="firing", kms_region="bad"})
        eval_time: 20m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardApprovalWaiting", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 20m
        exp_samples: []

  - name: KeywardPendingDeletionKeyUsed
    interval: 1m
    input_series:
      - series: keyward_pending_deletion_uses_total{kms_region="bad", instance="n1"}
        values: 0x15 1x60
      - series: keyward_pending_deletion_uses_total{kms_region="good", instance="n1"}
        values: 5x60
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardPendingDeletionKeyUsed", alertstate="firing", kms_region="bad"})
        eval_time: 20m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardPendingDeletionKeyUsed", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 20m
        exp_samples: []

  - name: KeywardAuthenticationFailing
    interval: 1m
    input_series:
      - series: keyward_authentication_failures_total{kms_region="bad", instance="n1", reason="wrong_signature"}
        values: 0+60x60
      - series: keyward_authentication_failures_total{kms_region="good", instance="n1", reason="wrong_signature"}
        values: 0+1x60
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardAuthenticationFailing", alertstate="firing", kms_region="bad"})
        eval_time: 30m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardAuthenticationFailing", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 30m
        exp_samples: []

  - name: KeywardIssuerFailing
    interval: 1m
    input_series:
      - series: keyward_issuers_failing{kms_region="bad", instance="n1"}
        values: 2x60
      - series: keyward_issuers_failing{kms_region="good", instance="n1"}
        values: 1x10 0x50
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardIssuerFailing", alertstate="firing", kms_region="bad"})
        eval_time: 20m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardIssuerFailing", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 20m
        exp_samples: []

  - name: KeywardKeyStoreFailing
    interval: 1m
    input_series:
      - series: keyward_key_stores_failing{kms_region="bad", instance="n1"}
        values: 1x60
      - series: keyward_key_stores_failing{kms_region="good", instance="n1"}
        values: 1x3 0x50
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardKeyStoreFailing", alertstate="firing", kms_region="bad"})
        eval_time: 10m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardKeyStoreFailing", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 10m
        exp_samples: []

  - name: KeywardKeyStoreDiffers
    interval: 1m
    input_series:
      - series: keyward_key_store_orphans{kms_region="bad", instance="n1"}
        values: 0x60
      - series: keyward_key_store_missing_keys{kms_region="bad", instance="n1"}
        values: 1x60
      - series: keyward_key_store_orphans{kms_region="good", instance="n1"}
        values: 1x3 0x50
      - series: keyward_key_store_missing_keys{kms_region="good", instance="n1"}
        values: 0x60
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardKeyStoreDiffers", alertstate="firing", kms_region="bad"})
        eval_time: 10m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardKeyStoreDiffers", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 10m
        exp_samples: []

  - name: KeywardCertificatesRejected
    interval: 1m
    input_series:
      - series: keyward_connections_rejected_total{kms_region="bad", instance="n1", reason="expired_certificate"}
        values: 0+1x60
      - series: keyward_connections_rejected_total{kms_region="bad", instance="n1", reason="no_certificate"}
        values: 0x60
      - series: keyward_connections_rejected_total{kms_region="good", instance="n1", reason="expired_certificate"}
        values: 3x60
      - series: keyward_connections_rejected_total{kms_region="good", instance="n1", reason="no_certificate"}
        values: 0+60x60
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardCertificatesRejected", alertstate="firing", kms_region="bad"})
        eval_time: 30m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardCertificatesRejected", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 30m
        exp_samples: []

  - name: KeywardConnectionsRefused
    interval: 1m
    input_series:
      - series: keyward_connections_rejected_total{kms_region="bad", instance="n1", reason="too_many_connections"}
        values: 0+1x60
      - series: keyward_connections_rejected_total{kms_region="bad", instance="n1", reason="connection"}
        values: 0x60
      - series: keyward_connections_rejected_total{kms_region="good", instance="n1", reason="too_many_connections"}
        values: 3x60
      - series: keyward_connections_rejected_total{kms_region="good", instance="n1", reason="connection"}
        values: 0+60x60
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardConnectionsRefused", alertstate="firing", kms_region="bad"})
        eval_time: 20m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardConnectionsRefused", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 20m
        exp_samples: []

  - name: KeywardQuotaThrottling
    interval: 1m
    input_series:
      - series: keyward_quota_throttled_total{kms_region="bad", instance="n1", scope="account"}
        values: 0+5x60
      - series: keyward_quota_throttled_total{kms_region="good", instance="n1", scope="account"}
        values: 0x5 500x60
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardQuotaThrottling", alertstate="firing", kms_region="bad"})
        eval_time: 30m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardQuotaThrottling", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 30m
        exp_samples: []

  - name: KeywardBudgetLow
    interval: 1m
    input_series:
      - series: keyward_budget_used_ratio{kms_region="bad", instance="n1", of="region"}
        values: 0.9x60
      - series: keyward_budget_used_ratio{kms_region="good", instance="n1", of="region"}
        values: 0.7x60
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardBudgetLow", alertstate="firing", kms_region="bad"})
        eval_time: 20m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardBudgetLow", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 20m
        exp_samples: []

  - name: KeywardCostlyPoliciesRefused
    interval: 1m
    input_series:
      - series: keyward_costly_decisions_total{kms_region="bad", instance="n1", outcome="refused"}
        values: 0+1x60
      - series: keyward_costly_decisions_total{kms_region="bad", instance="n1", outcome="decided"}
        values: 0x60
      - series: keyward_costly_decisions_total{kms_region="good", instance="n1", outcome="refused"}
        values: 2x60
      - series: keyward_costly_decisions_total{kms_region="good", instance="n1", outcome="decided"}
        values: 0+9x60
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardCostlyPoliciesRefused", alertstate="firing", kms_region="bad"})
        eval_time: 20m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardCostlyPoliciesRefused", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 20m
        exp_samples: []

  - name: KeywardAuditBudgetThrottling
    interval: 1m
    input_series:
      - series: keyward_audit_throttled_calls_total{kms_region="bad", instance="n1"}
        values: 0+1x60
      - series: keyward_audit_throttled_calls_total{kms_region="good", instance="n1"}
        values: 7x60
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardAuditBudgetThrottling", alertstate="firing", kms_region="bad"})
        eval_time: 20m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardAuditBudgetThrottling", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 20m
        exp_samples: []

  - name: KeywardAuditSummarizing
    interval: 1m
    input_series:
      - series: keyward_audit_summarized_calls_total{kms_region="bad", instance="n1"}
        values: 0+1x60
      - series: keyward_audit_summarized_calls_total{kms_region="good", instance="n1"}
        values: 0x5 900x60
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardAuditSummarizing", alertstate="firing", kms_region="bad"})
        eval_time: 30m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardAuditSummarizing", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 30m
        exp_samples: []

  - name: A rolling restart of three nodes, of which each is away for two minutes, pages nobody
    interval: 1m
    input_series:
      - series: up{kms_region="good", instance="n1"}
        values: 1x4 0 0 1x30
      - series: keyward_serving{kms_region="good", instance="n1"}
        values: 1x4 stale _ 0 1x30
      - series: keyward_member_up{kms_region="good", instance="n2", member="1"}
        values: 1x4 0 0 1x30
      - series: up{kms_region="good", instance="n2"}
        values: 1x7 0 0 1x30
      - series: keyward_serving{kms_region="good", instance="n2"}
        values: 1x7 stale _ 0 1x30
      - series: keyward_member_up{kms_region="good", instance="n3", member="2"}
        values: 1x7 0 0 1x30
      - series: up{kms_region="good", instance="n3"}
        values: 1x10 0 0 1x30
      - series: keyward_serving{kms_region="good", instance="n3"}
        values: 1x10 stale _ 0 1x30
      - series: keyward_member_up{kms_region="good", instance="n1", member="3"}
        values: 1x10 0 0 1x30
      - series: keyward_raft_voters{kms_region="good", instance="n1"}
        values: 3x40
      - series: keyward_raft_voters_up{kms_region="good", instance="n1"}
        values: 3x7 2 2 3 2 2 3x30
      - series: keyward_calls_total{kms_region="good", instance="n1", outcome="ok"}
        values: 0+100x40
      - series: keyward_calls_total{kms_region="good", instance="n1", outcome="DependencyTimeoutException"}
        values: 0x4 3+3x9 30x30
    promql_expr_test:
      - expr: max_over_time(ALERTS{alertstate="firing"}[1h])
        eval_time: 30m
        exp_samples: []

  - name: KeywardLinkedRegionExistsTwice
    interval: 1m
    input_series:
      - series: keyward_region_other_history{kms_region="bad", instance="n1", region="us-east-1"}
        values: 1x60
      - series: keyward_region_other_history{kms_region="good", instance="n1", region="us-east-1"}
        values: 0x60
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardLinkedRegionExistsTwice", alertstate="firing", kms_region="bad"})
        eval_time: 20m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardLinkedRegionExistsTwice", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 20m
        exp_samples: []

  - name: KeywardHistoryConflicts
    interval: 1m
    input_series:
      - series: keyward_history_conflicts{kms_region="bad", instance="n1"}
        values: 2x60
      - series: keyward_history_conflicts{kms_region="good", instance="n1"}
        values: 0x60
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardHistoryConflicts", alertstate="firing", kms_region="bad"})
        eval_time: 20m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardHistoryConflicts", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 20m
        exp_samples: []

  - name: KeywardLostKeyMaterialNeeded
    interval: 1m
    input_series:
      - series: keyward_lost_material_calls_total{kms_region="bad", instance="n1"}
        values: 0x15 1x60
      - series: keyward_lost_material_calls_total{kms_region="good", instance="n1"}
        values: 3x60
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardLostKeyMaterialNeeded", alertstate="firing", kms_region="bad"})
        eval_time: 20m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardLostKeyMaterialNeeded", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 20m
        exp_samples: []

  - name: KeywardDeletionsOverdue
    interval: 1m
    input_series:
      - series: keyward_deletions_overdue{kms_region="bad", instance="n1"}
        values: 1x60
      - series: keyward_deletions_overdue{kms_region="good", instance="n1"}
        values: 0x10 1x2 0x60
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardDeletionsOverdue", alertstate="firing", kms_region="bad"})
        eval_time: 20m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardDeletionsOverdue", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 20m
        exp_samples: []

  - name: KeywardRegionTimeWrong
    interval: 1m
    input_series:
      - series: keyward_region_time_seconds{kms_region="bad", instance="n1"}
        values: 7200+60x80
      - series: keyward_region_time_seconds{kms_region="good", instance="n1"}
        values: 200+60x80
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardRegionTimeWrong", alertstate="firing", kms_region="bad"})
        eval_time: 70m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardRegionTimeWrong", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 70m
        exp_samples: []

  - name: KeywardHsmDown
    interval: 1m
    input_series:
      - series: keyward_finding{kms_region="bad", instance="n1", finding="hsm-down"}
        values: 1x80
      - series: keyward_finding{kms_region="bad", instance="n2", finding="hsm-down"}
        values: 1x80
      - series: keyward_finding{kms_region="good", instance="n1", finding="hsm-down"}
        values: 1x80
      - series: keyward_finding{kms_region="good", instance="n2", finding="hsm-down"}
        values: 0x80
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardHsmDown", alertstate="firing", kms_region="bad"})
        eval_time: 70m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardHsmDown", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 70m
        exp_samples: []

  - name: KeywardRootNotAdmitted
    interval: 1m
    input_series:
      - series: keyward_roots_not_admitted{kms_region="bad", instance="n1"}
        values: 1x80
      - series: keyward_roots_not_admitted{kms_region="good", instance="n1"}
        values: 1x30 0x50
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardRootNotAdmitted", alertstate="firing", kms_region="bad"})
        eval_time: 70m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardRootNotAdmitted", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 70m
        exp_samples: []

  - name: KeywardAwsCertificateExpired
    interval: 1m
    input_series:
      - series: keyward_certificate_expiry_timestamp_seconds{kms_region="bad", instance="n1", holder="aws"}
        values: 3600x80
      - series: keyward_certificate_expiry_timestamp_seconds{kms_region="good", instance="n1", holder="aws"}
        values: 86400x80
    promql_expr_test:
      - expr: group(ALERTS{alertname="KeywardAwsCertificateExpired", alertstate="firing", kms_region="bad"})
        eval_time: 70m
        exp_samples: [{ value: 1 }]
      - expr: max_over_time(ALERTS{alertname="KeywardAwsCertificateExpired", alertstate="firing", kms_region!="bad"}[2d])
        eval_time: 70m
        exp_samples: []
