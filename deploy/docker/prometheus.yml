# Scrapes the node in compose.yaml. In your own configuration, keep the job name `duramen`, which alerts depend on. The `cluster` label
# distinguishes clusters on the dashboards.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - rules/duramen.yaml

scrape_configs:
  - job_name: duramen
    static_configs:
      - targets: ["duramen:7702"]
        labels: { cluster: compose }
