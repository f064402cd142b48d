apiVersion: apps/v1
kind: Deployment
metadata: {name: python-subscriber}
spec:
  selector: {matchLabels: {app: python-subscriber}}
  template:
    metadata:
      labels:
        app: python-subscriber
        # Adds the sidecar of the OverlayNode "mesh", and OVERLAY_URL and OVERLAY_TOKEN_FILE to every container.
        overlay.rustyonions.io/sidecar: mesh
    spec:
      securityContext: {runAsNonRoot: true, runAsUser: 65532, seccompProfile: {type: RuntimeDefault}}
      # Your own image would contain the program and the library, and need no volumes.
      containers:
        - name: subscriber
          image: docker.io/library/python:3.15-slim
          command: ["python", "/app/subscriber.py"]
          env:
            - {name: PYTHONPATH, value: /library}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: app, mountPath: /app}
            - {name: library, mountPath: /library/rustyonions_overlay}
      volumes:
        - {name: app, configMap: {name: python-example}}
        - {name: library, configMap: {name: overlay-python}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: python-publisher}
spec:
  selector: {matchLabels: {app: python-publisher}}
  template:
    metadata:
      labels:
        app: python-publisher
        # Adds the sidecar of the OverlayNode "mesh", and OVERLAY_URL and OVERLAY_TOKEN_FILE to every container.
        overlay.rustyonions.io/sidecar: mesh
    spec:
      securityContext: {runAsNonRoot: true, runAsUser: 65532, seccompProfile: {type: RuntimeDefault}}
      # Your own image would contain the program and the library, and need no volumes.
      containers:
        - name: publisher
          image: docker.io/library/python:3.15-slim
          command: ["python", "/app/publisher.py"]
          env:
            - {name: PYTHONPATH, value: /library}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: app, mountPath: /app}
            - {name: library, mountPath: /library/rustyonions_overlay}
      volumes:
        - {name: app, configMap: {name: python-example}}
        - {name: library, configMap: {name: overlay-python}}
