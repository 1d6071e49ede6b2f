# Scrapes two Regions, and loads the alert rules. See docs/operate/monitoring.md.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: keyward
    static_configs:
      # The `observe.listen` of each node, never a balancer. The rules and the dashboard tell Regions apart by
      # `kms_region`. Do not use `region`: the metrics of a link name the other Region with it.
      - labels: { kms_region: eu-west-1 }
        targets:
          - kms-1.eu.example.com:7200
          - kms-2.eu.example.com:7200
          - kms-3.eu.example.com:7200
      - labels: { kms_region: us-east-1 }
        targets:
          - kms-1.us.example.com:7200
          - kms-2.us.example.com:7200
          - kms-3.us.example.com:7200
