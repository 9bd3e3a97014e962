# A job that calls .state_in_destination(), .serve_metrics("0.0.0.0:9464") and .standby(true).
# With .park_on_error(true), an error raises RatifiedJobParked instead of restarting the pods.
# For a shared coordinator, call .coordinator(url) instead and enable the commented lines.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: orders
spec:
  # One replica runs the job, and the other takes over when it exits or falls silent.
  replicas: 2
  # An old pod stays until a new one has passed its checks.
  strategy:
    type: RollingUpdate
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  selector:
    matchLabels: {app: orders}
  template:
    metadata:
      labels: {app: orders}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "9464"}
    spec:
      # Longer than the job's close_deadline of 30 seconds.
      terminationGracePeriodSeconds: 45
      # A standby must not share the fate of the active replica's node.
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: orders}
      securityContext: {runAsNonRoot: true, runAsUser: 65532}
      containers:
        - name: orders
          image: orders:1.0
          securityContext: {readOnlyRootFilesystem: true, allowPrivilegeEscalation: false}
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
            periodSeconds: 2
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
            timeoutSeconds: 10
            failureThreshold: 30
          resources:
            requests: {ephemeral-storage: 4Gi}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            # - {name: credentials, mountPath: /etc/ratified, readOnly: true}
      volumes:
        # A bucket source needs space for its largest object, and 64 MiB more.
        # A lake sink with many partitions needs up to 2 GiB per writer.
        - name: tmp
          emptyDir: {sizeLimit: 4Gi}
        # - name: credentials
        #   secret: {secretName: orders, defaultMode: 0444}
