# The Secret that the StatefulSet mounts. It is not listed in kustomization.yaml, so that applying
# the manifests never overwrites your keys. Keep the values out of version control.
apiVersion: v1
kind: Secret
metadata:
  name: queen
stringData:
  # Generate each of these three with `openssl rand -hex 32`.
  raft-token: ""
  jwt-secret: ""
  encryption-key: ""
  # The credentials for the bucket.
  s3-access-key: ""
  s3-secret-key: ""
