# Two of three nodes are a quorum.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: queen
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: queen
