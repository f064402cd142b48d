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
      initContainers:
        - name: follow
          image: registry.invalid/rustyonions/overlay-daemon:0.13.0
          args: [value, follow, models/prod, /model/live/, --keep-previous]
          restartPolicy: Always
          # The replica starts once it has a model. After a restart of its node, that may be the one from before.
          startupProbe:
            exec: {command: [overlay-daemon, value, follow, models/prod, /model/live/, --present]}
            periodSeconds: 1
            timeoutSeconds: 5
            failureThreshold: 86400
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts: [{name: model, mountPath: /model}]
      containers:
        - name: replica
          image: docker.io/library/python:3.15-slim
          command: [python, /app/replica.py, /model]
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          # The follower keeps its downloads beside this folder, where the replica doesn't see them.
          volumeMounts: [{name: app, mountPath: /app}, {name: model, mountPath: /model, subPath: live, readOnly: true}]
      volumes: [{name: app, configMap: {name: model-example}}, {name: model, emptyDir: {}}]
---
# Keeps the original in the mesh. A real model comes from a volume that is larger than a ConfigMap.
apiVersion: apps/v1
kind: Deployment
metadata: {name: model-source}
spec:
  strategy: {type: Recreate}
  selector: {matchLabels: {app: model-source}}
  template:
    metadata:
      labels: {app: model-source, overlay.rustyonions.io/sidecar: mesh}
    spec:
      securityContext: {runAsNonRoot: true, runAsUser: 65532, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: sync
          image: registry.invalid/rustyonions/overlay-daemon:0.13.0
          args: [value, sync, /original, models/prod, --watch]
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts: [{name: original, mountPath: /original}]
      volumes: [{name: original, configMap: {name: model-original}}]
