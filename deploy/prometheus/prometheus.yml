# An example that scrapes one secured kvnode cluster. See docs/guide/MONITORING.md.
# Relative paths start at the directory of this file.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  # Add one job for each cluster. The alert KvnodeDown matches job names that start with "kvnode".
  - job_name: kvnode
    scheme: https
    tls_config:
      ca_file: ca.crt
      # If tls_client_certificates is "required", add a certificate from `kvnode cert issue --client prometheus`:
      # cert_file: prometheus.crt
      # key_file: prometheus.key
    basic_auth:
      # kvnode user add metrics +info --acl-file users.acl --save-password metrics.password
      username: metrics
      password_file: metrics.password
    static_configs:
      # List every member's `http` address, with a host that its certificate names.
      - targets: ["10.0.0.1:8080", "10.0.0.2:8080", "10.0.0.3:8080"]
        labels:
          cluster: main
