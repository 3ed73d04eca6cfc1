global: { scrape_interval: 5s, evaluation_interval: 5s }
rule_files: [/etc/prometheus/rules/pilotfish.yaml]
alerting: { alertmanagers: [{ static_configs: [{ targets: ["alertmanager:9093"] }] }] }
scrape_configs:
  - job_name: pilotfish
    static_configs:
      - targets: ["eu-1:15021", "eu-2:15021", "us-1:15021", "us-2:15021", "ap-1:15021", "ap-2:15021", "shop-2:15021", "coordinator:15021"]
    dns_sd_configs: # agents of any enabled profiles
      - { names: [kafka-agent, rabbitmq-agent, elasticsearch-agent, qdrant-agent], type: A, port: 15021, refresh_interval: 10s }
