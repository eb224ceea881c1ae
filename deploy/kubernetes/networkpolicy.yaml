# Anyone may reach the HTTP and Kafka ports, and only other nodes the raft port.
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
        - port: 9092
    - ports:
        - port: 7400
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: queen
