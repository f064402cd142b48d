apiVersion: apps/v1
kind: Deployment
metadata: {name: model-replica}
spec:
  replicas: 3
  selector: {matchLabels: {app: model-replica}}
  template:
    metadata:
      labels: {app: model-replica, overlay.rustyonions.io/sidecar: mesh}
    spec:
      securityContext: {runAsNonRoot: true, runAsUser: 65532, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: replica
          image: docker.io/library/python:3.13-slim
          command: [python, /app/replica.py]
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts: [{name: app, mountPath: /app}]
      volumes: [{name: app, configMap: {name: model-example}}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: model-release}
spec:
  strategy: {type: Recreate} # two at once would announce different models
  selector: {matchLabels: {app: model-release}}
  template:
    metadata:
      labels: {app: model-release, overlay.rustyonions.io/sidecar: mesh}
    spec:
      securityContext: {runAsNonRoot: true, runAsUser: 65532, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: release
          image: docker.io/library/python:3.13-slim
          command: [python, /app/release.py, "/app/$(MODEL)"]
          env: [{name: MODEL, value: v1.json}]
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts: [{name: app, mountPath: /app}]
      volumes: [{name: app, configMap: {name: model-example}}]
