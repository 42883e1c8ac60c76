global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - rules/alerts.yaml

scrape_configs:
  # The dashboards and alerts expect one job per installation, with a name that starts with "holdfast".
  - job_name: holdfast
    dns_sd_configs:
      # Docker resolves a service name to the addresses of all its containers.
      - names: [front, worker]
        type: A
        port: 4441
        refresh_interval: 5s
