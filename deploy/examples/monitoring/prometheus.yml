# Scrapes every agent. Set `metrics` in each host's /etc/weft/weft.toml to an address that only Prometheus can reach.
# Use one job per cluster, with a name that begins with `weft`. Import dashboard.json into Grafana.
rule_files:
  - alerts.yml

scrape_configs:
  - job_name: weft
    scrape_interval: 15s
    static_configs:
      - targets: ["192.0.2.1:2378", "192.0.2.2:2378", "192.0.2.3:2378"]
