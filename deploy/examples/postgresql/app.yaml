apiVersion: apps/v1
kind: Deployment
metadata: {name: prices-relay}
spec:
  # In an update, the old relay goes on until the new one has had time to begin.
  minReadySeconds: 10
  selector: {matchLabels: {app: prices-relay}}
  template:
    metadata:
      labels:
        app: prices-relay
        # Adds the sidecar of the OverlayNode "mesh". It needs the permission to publish on the topic.
        overlay.rustyonions.io/sidecar: mesh
    spec:
      securityContext: {runAsNonRoot: true, runAsUser: 65532, seccompProfile: {type: RuntimeDefault}}
      # Your own image would contain the program and psycopg, and need neither this container nor the volumes.
      initContainers:
        - name: install
          image: docker.io/library/python:3.15-slim
          command: [python, -m, pip, install, --no-cache-dir, --target, /tmp/packages, -r, /app/requirements.txt]
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts: [{name: app, mountPath: /app}, {name: tmp, mountPath: /tmp}]
      containers:
        - name: relay
          image: docker.io/library/python:3.15-slim
          command: [python, /app/relay.py]
          # The topic, and then its tables.
          args: [prices, products]
          env:
            - {name: DATABASE_URL, valueFrom: {secretKeyRef: {name: prices-relay, key: url}}}
            - {name: PYTHONPATH, value: /tmp/packages}
          resources: {requests: {cpu: 20m, memory: 64Mi}}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts: [{name: app, mountPath: /app}, {name: tmp, mountPath: /tmp}]
      volumes:
        - {name: app, configMap: {name: prices-relay}}
        - {name: tmp, emptyDir: {}}
