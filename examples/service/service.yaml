# Three replicas of the service. An error parks its job, and the pods stay ready. Run the job's commands in any of them:
#
#   kubectl exec -it deploy/payments -- service status
apiVersion: apps/v1
kind: Deployment
metadata:
  name: payments
spec:
  replicas: 3
  # A new pod that fails its checks beside a working one exits, which halts the rollout.
  strategy:
    type: RollingUpdate
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  selector:
    matchLabels: {app: payments}
  template:
    metadata:
      labels: {app: payments}
      # No probe shows a parked job, so route the alert RatifiedJobParked.
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "9464"}
    spec:
      # Longer than the job's close_deadline of 30 seconds.
      terminationGracePeriodSeconds: 45
      securityContext: {runAsNonRoot: true, runAsUser: 65532}
      containers:
        - name: payments
          image: payments:1.0
          securityContext: {readOnlyRootFilesystem: true, allowPrivilegeEscalation: false}
          env:
            - {name: LISTEN, value: "0.0.0.0:8080"}
            - {name: METRICS_LISTEN, value: "0.0.0.0:9464"}
          # The secret has DATABASE_URL and PAYMENTS_URL.
          envFrom:
            - secretRef: {name: payments}
          ports:
            - {name: web, containerPort: 8080}
            - {name: metrics, containerPort: 9464}
          readinessProbe:
            httpGet: {path: /readyz, port: web}
            periodSeconds: 2
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
            timeoutSeconds: 10
            failureThreshold: 30
