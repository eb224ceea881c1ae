# For clients. Every ready node accepts every request.
apiVersion: v1
kind: Service
metadata:
  name: queen
spec:
  selector:
    app.kubernetes.io/name: queen
  ports:
    - name: http
      port: 6632
      targetPort: http
    # Kafka clients start here, and then connect to the pods by their DNS names.
    - name: kafka
      port: 9092
      targetPort: kafka
---
# Gives each pod the DNS name that QUEEN_RAFT_PEERS and QUEEN_KAFKA_ADVERTISED_ADDR use.
apiVersion: v1
kind: Service
metadata:
  name: queen-peers
spec:
  clusterIP: None
  # Nodes have to reach each other to become ready.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: queen
  ports:
    - name: raft
      port: 7400
      targetPort: raft
