# Scrapes the cluster of docker-compose.yml from this machine. For a cluster of your own give each target its region,
# and each voter its cell if there are several: dashboards and alerts group by them.
#
#     prometheus --config.file deploy/prometheus/prometheus.yml --storage.tsdb.path /tmp/prometheus
global:
  scrape_interval: 5s
  evaluation_interval: 5s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: tidemark
    static_configs:
      - {targets: ["127.0.0.1:8781", "127.0.0.1:8782", "127.0.0.1:8783"], labels: {region: ENAM, cluster: tidemark, cell: "0"}}
      - {targets: ["127.0.0.1:8789"], labels: {region: WEUR, cluster: tidemark, cell: "1"}}
      - {targets: ["127.0.0.1:8784"], labels: {region: WNAM, cluster: tidemark}}
      - {targets: ["127.0.0.1:8785"], labels: {region: WEUR, cluster: tidemark}}
      - {targets: ["127.0.0.1:8786"], labels: {region: EEUR, cluster: tidemark}}
      - {targets: ["127.0.0.1:8787"], labels: {region: APAC, cluster: tidemark}}
      - {targets: ["127.0.0.1:8788"], labels: {region: OC, cluster: tidemark}}
    # The primary labels its replicas by their region: that one counts, and not the primary's own.
    honor_labels: true
