# Scrapes the node in compose.secure.yaml. In your own configuration, keep the job name `duramen`, which alerts depend on. The `cluster`
# label distinguishes clusters on the dashboards.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - rules/duramen.yaml

scrape_configs:
  - job_name: duramen
    scheme: https
    tls_config: { ca_file: /public/node.pem }
    # duramenctl token create prometheus --allow observe --out FILE
    authorization: { credentials_file: /public/prometheus.token }
    static_configs:
      - targets: ["duramen:7702"]
        labels: { cluster: compose }
