# Configuration of Prometheus for a cluster of four nodes on this machine. For others change the targets.
rule_files: [alerts.yml]
scrape_configs:
  - job_name: erlmcp
    scrape_interval: 10s
    static_configs:
      - targets: ["localhost:8080", "localhost:8081", "localhost:8082", "localhost:8083"]
