# Anyone may reach the client port, and only other nodes the raft port.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: queen
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: queen
  policyTypes: [Ingress]
  ingress:
    - ports:
        - port: 6632
    - ports:
        - port: 7400
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: queen
