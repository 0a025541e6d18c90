# Scrapes the node of compose.secure.yaml. For your own: the job is named duramen (an alert asks for it), and the label cluster
# tells clusters apart on dashboards.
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
