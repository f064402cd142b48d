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
apiVersion: batch/v1
kind: Job
metadata: {name: model-release}
spec:
  template:
    metadata:
      labels: {app: model-release, overlay.rustyonions.io/sidecar: mesh}
    spec:
      restartPolicy: OnFailure
      securityContext: {runAsNonRoot: true, runAsUser: 65532, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: release
          image: docker.io/library/python:3.13-slim
          command: [python, /app/release.py, /app/v1.json]
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts: [{name: app, mountPath: /app}]
      volumes: [{name: app, configMap: {name: model-example}}]
