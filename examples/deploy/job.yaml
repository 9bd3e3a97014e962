# A job that calls .state_dir("state"), .serve_metrics("0.0.0.0:9464") and .idle_when_fenced(true).
# For a shared coordinator, also call .coordinator(url) and enable the commented lines.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: orders
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 10Gi}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: orders
spec:
  # More replicas need a Kafka consumer group as the source, a shared coordinator, and no shared volume.
  replicas: 1
  # In a rolling update, the surviving pod could be the fenced one.
  strategy: {type: Recreate}
  selector:
    matchLabels: {app: orders}
  template:
    metadata:
      labels: {app: orders}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "9464"}
    spec:
      # Longer than the job's close_deadline of 30 seconds.
      terminationGracePeriodSeconds: 45
      securityContext: {runAsNonRoot: true, runAsUser: 65532, fsGroup: 65532, fsGroupChangePolicy: OnRootMismatch}
      containers:
        - name: orders
          image: orders:1.0
          # The state directory and the directories of file sinks, such as rejects/, must survive restarts.
          workingDir: /data
          env:
            # - {name: RATIFY_URL, value: "https://ratifyd:7117"}
            # - {name: RATIFY_TOKEN_FILE, value: /etc/ratified/token}
            # - {name: RATIFY_CA, value: /etc/ratified/ca.pem}
            - name: DATABASE_URL
              valueFrom:
                secretKeyRef: {name: orders, key: database-url}
          ports:
            - {name: metrics, containerPort: 9464}
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
            timeoutSeconds: 10
            failureThreshold: 30
          volumeMounts:
            - {name: data, mountPath: /data}
            # - {name: credentials, mountPath: /etc/ratified, readOnly: true}
      volumes:
        - name: data
          persistentVolumeClaim: {claimName: orders}
        # - name: credentials
        #   secret: {secretName: orders, defaultMode: 0440}
