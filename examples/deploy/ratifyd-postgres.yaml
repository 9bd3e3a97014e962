# ratifyd with its store in PostgreSQL. It needs no persistent volume and writes no files. Create its secrets first:
#
#   kubectl create secret generic ratifyd --from-file=tokens.toml --from-file=ratifyd.pem --from-file=ratifyd.key \
#     --from-file=postgres-password --from-file=postgres-ca.pem
apiVersion: v1
kind: Service
metadata:
  name: ratifyd
spec:
  selector: {app: ratifyd}
  ports:
    - {name: api, port: 7117}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: ratifyd
spec:
  # The newest start fences the others, so two replicas would replace each other forever.
  replicas: 1
  # In a rolling update, the old pod could restart and fence the new one.
  strategy: {type: Recreate}
  selector:
    matchLabels: {app: ratifyd}
  template:
    metadata:
      labels: {app: ratifyd}
    spec:
      terminationGracePeriodSeconds: 75
      securityContext: {runAsNonRoot: true, runAsUser: 7117, fsGroup: 7117}
      # Replace the pod soon after its node fails. If the old pod still runs, it is fenced.
      tolerations:
        - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 10}
        - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 10}
      containers:
        - name: ratifyd
          image: ratifyd:0.9.0
          args: [serve]
          securityContext: {readOnlyRootFilesystem: true}
          env:
            - {name: RATIFIED_STORE, value: postgres}
            - name: RATIFIED_POSTGRES_URL
              value: postgresql://ratifyd@db.example/shop?sslmode=verify-full&sslrootcert=/etc/ratifyd/postgres-ca.pem
            - {name: RATIFIED_POSTGRES_PASSWORD_FILE, value: /etc/ratifyd/postgres-password}
            - {name: RATIFIED_LISTEN, value: "0.0.0.0:7117"}
            - {name: RATIFIED_TOKEN_FILE, value: /etc/ratifyd/tokens.toml}
            - {name: RATIFIED_TLS_CERTIFICATE, value: /etc/ratifyd/ratifyd.pem}
            - {name: RATIFIED_TLS_KEY, value: /etc/ratifyd/ratifyd.key}
          ports:
            - {name: api, containerPort: 7117}
          readinessProbe:
            httpGet: {path: /readyz, port: api, scheme: HTTPS}
            periodSeconds: 2
            timeoutSeconds: 6
          # Not /readyz: a restart during a database failover could hide lost writes.
          livenessProbe:
            httpGet: {path: /healthz, port: api, scheme: HTTPS}
            timeoutSeconds: 10
          volumeMounts:
            - {name: secrets, mountPath: /etc/ratifyd, readOnly: true}
      volumes:
        - name: secrets
          secret: {secretName: ratifyd, defaultMode: 0440}
