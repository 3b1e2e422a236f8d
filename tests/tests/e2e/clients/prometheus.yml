# Finds services, tasks and nodes. Every target is replaced by Prometheus itself, so nothing else
# is scraped.
global:
  scrape_interval: 1s

scrape_configs:
  - job_name: services
    dockerswarm_sd_configs:
      - &cluster {host: "unix://SOCKET", role: services, refresh_interval: 1s}
    relabel_configs: &self
      - {target_label: instance, source_labels: [__address__]}
      - {target_label: __address__, replacement: "OWN_ADDRESS"}
  - job_name: tasks
    dockerswarm_sd_configs:
      - {<<: *cluster, role: tasks}
    relabel_configs: *self
  - job_name: nodes
    dockerswarm_sd_configs:
      - {<<: *cluster, role: nodes}
    relabel_configs: *self
