"""The members of the chart in deploy/helm. Helm owns the chart's objects, and this owns the Secrets and `replicas`.

Every cluster has the folders of `kvnode init` (pod_folders.py), and is scaled by scaling.py. Who has them differs:

pods.py      the operator, who runs `kvnode kubernetes` (kubectl.py)
release.py   a Secret (stored_folders.py), which the chart's job reads (api.py). delivery.py takes the place of
             `kubectl exec` in a restore.
"""
