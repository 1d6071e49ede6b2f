# Scrapes two Regions, and loads the alert rules. See docs/operate/monitoring.md.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: keyward
    # One URL for each Region, behind which any node lists the members, each with the label `kms_region`. The rules and
    # the dashboard tell Regions apart by that label. Give it to static targets too, and never scrape through a balancer.
    http_sd_configs:
      - url: http://kms.eu.example.com:7200/targets
        refresh_interval: 30s
      - url: http://kms.us.example.com:7200/targets
        refresh_interval: 30s
