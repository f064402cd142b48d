# A StatefulSet only so that the tutorial can name the pods. A Deployment works in the same way.
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: shop}
spec:
  replicas: 2
  serviceName: shop
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: shop}}
  template:
    metadata:
      labels:
        app: shop
        # Adds the sidecar of the OverlayNode "mesh", and OVERLAY_URL and OVERLAY_TOKEN_FILE to every container.
        overlay.rustyonions.io/sidecar: mesh
    spec:
      terminationGracePeriodSeconds: 2
      securityContext: {runAsNonRoot: true, runAsUser: 65532, seccompProfile: {type: RuntimeDefault}}
      # Your own image would contain the program and the library, and need no volumes.
      containers:
        - name: shop
          image: docker.io/library/python:3.15-slim
          command: [python, /app/replica.py]
          env:
            - {name: DATABASE, value: "shop-database:8700"}
            - {name: PYTHONPATH, value: /library}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: app, mountPath: /app}
            - {name: library, mountPath: /library/rustyonions_overlay}
      volumes:
        - {name: app, configMap: {name: shop}}
        - {name: library, configMap: {name: overlay-python}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: shop-database}
spec:
  selector: {matchLabels: {app: shop-database}}
  template:
    metadata:
      labels: {app: shop-database}
    spec:
      terminationGracePeriodSeconds: 2
      securityContext: {runAsNonRoot: true, runAsUser: 65532, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: database
          image: docker.io/library/python:3.15-slim
          command: [python, /app/database.py]
          env: [{name: DATABASE, value: "0.0.0.0:8700"}]
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts: [{name: app, mountPath: /app}]
      volumes: [{name: app, configMap: {name: shop}}]
---
apiVersion: v1
kind: Service
metadata: {name: shop-database}
spec:
  selector: {app: shop-database}
  ports: [{port: 8700}]
