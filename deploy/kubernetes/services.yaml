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
---
# Gives each pod the DNS name that QUEEN_RAFT_PEERS uses.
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
