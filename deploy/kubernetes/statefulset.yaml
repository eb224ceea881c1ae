apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: queen
spec:
  # Changing this number does not change the members of the cluster: see docs/deploy.md.
  replicas: 3
  serviceName: queen-peers
  # No pod of a new or restored cluster is ready until all have started, so they start together.
  # Updates still replace one at a time.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels:
      app.kubernetes.io/name: queen
  template:
    metadata:
      labels:
        app.kubernetes.io/name: queen
    spec:
      # Covers preStop, QUEEN_S3_SHUTDOWN_GRACE_MS (30 s) and the final flush. Raise both together.
      terminationGracePeriodSeconds: 90
      automountServiceAccountToken: false
      # A Service named queen-proxy would otherwise set QUEEN_PROXY_PORT.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: queen
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: queen
      containers:
        - name: queen
          image: queen
          ports:
            - name: http
              containerPort: 6632
            - name: kafka
              containerPort: 9092
            - name: raft
              containerPort: 7400
          envFrom:
            - configMapRef:
                name: queen
          env:
            - name: QUEEN_RAFT_NODE_ID
              value: ordinal
            - name: QUEEN_RAFT_PEERS
              value: >-
                1=queen-0.queen-peers:7400/queen-0.queen-peers:6632,
                2=queen-1.queen-peers:7400/queen-1.queen-peers:6632,
                3=queen-2.queen-peers:7400/queen-2.queen-peers:6632
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: QUEEN_KAFKA_PORT
              value: "9092"
            # The default, such as queen-0.queen-peers, would not resolve in other namespaces.
            - name: QUEEN_KAFKA_ADVERTISED_ADDR
              value: $(POD_NAME).queen-peers.$(POD_NAMESPACE).svc:9092
            - name: QUEEN_RAFT_TOKEN_FILE
              value: /etc/queen/secrets/raft-token
            - name: JWT_SECRET_FILE
              value: /etc/queen/secrets/jwt-secret
            - name: QUEEN_ENCRYPTION_KEY_FILE
              value: /etc/queen/secrets/encryption-key
            - name: QUEEN_S3_ACCESS_KEY_FILE
              value: /etc/queen/secrets/s3-access-key
            - name: QUEEN_S3_SECRET_KEY_FILE
              value: /etc/queen/secrets/s3-secret-key
          # Not /health: it fails without a quorum, and a restart would prolong the outage.
          livenessProbe:
            httpGet:
              path: /livez
              port: http
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # Three failures take longer than an election, so pods stay ready during one.
          readinessProbe:
            httpGet:
              path: /health
              port: http
            periodSeconds: 5
            timeoutSeconds: 3
            failureThreshold: 3
          lifecycle:
            # Keeps serving until the Service has stopped sending new connections.
            preStop:
              sleep:
                seconds: 5
          # Above the worst case for the limits in kustomization.yaml: see docs/deploy.md#sizes.
          resources:
            requests:
              cpu: "1"
              memory: 6Gi
            limits:
              memory: 6Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: data
              mountPath: /var/lib/queen/raft
            - name: secrets
              mountPath: /etc/queen/secrets
              readOnly: true
            # `queen lake` downloads Parquet files here.
            - name: tmp
              mountPath: /tmp
      volumes:
        - name: secrets
          secret:
            secretName: queen
            defaultMode: 0440
        - name: tmp
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            # For the default retention at 1 GiB of records per hour: see docs/deploy.md#sizes.
            storage: 250Gi
