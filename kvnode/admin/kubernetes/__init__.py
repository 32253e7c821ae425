"""What `kvnode kubernetes` does. Helm owns the objects in deploy/helm, and this owns the Secrets and `replicas`."""
