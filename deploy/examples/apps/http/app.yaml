apiVersion: apps/v1
kind: Deployment
metadata: {name: http-subscriber}
spec:
  selector: {matchLabels: {app: http-subscriber}}
  template:
    metadata:
      labels:
        app: http-subscriber
        # Adds the sidecar of the OverlayNode "mesh", and OVERLAY_URL and OVERLAY_TOKEN_FILE to every container.
        overlay.rustyonions.io/sidecar: mesh
    spec:
      securityContext: {runAsNonRoot: true, runAsUser: 65532, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: subscriber
          image: docker.io/library/python:3.15-slim
          command: ["python", "/app/subscriber.py"]
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: app, mountPath: /app}
      volumes:
        - {name: app, configMap: {name: http-example}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: http-publisher}
spec:
  selector: {matchLabels: {app: http-publisher}}
  template:
    metadata:
      labels:
        app: http-publisher
        # Adds the sidecar of the OverlayNode "mesh", and OVERLAY_URL and OVERLAY_TOKEN_FILE to every container.
        overlay.rustyonions.io/sidecar: mesh
    spec:
      securityContext: {runAsNonRoot: true, runAsUser: 65532, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: publisher
          image: docker.io/library/python:3.15-slim
          command: ["python", "/app/publisher.py"]
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: app, mountPath: /app}
      volumes:
        - {name: app, configMap: {name: http-example}}
