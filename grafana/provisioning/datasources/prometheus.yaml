apiVersion: 1
datasources:
  - name: Prometheus
    type: prometheus
    access: proxy
    url: http://prometheus:9090
    isDefault: true
    # Matches the scrape interval in deploy/docker/prometheus.yml. Rates cover at least four intervals.
    jsonData: { timeInterval: 15s }
