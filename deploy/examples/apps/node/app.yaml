apiVersion: apps/v1
kind: Deployment
metadata: {name: node-subscriber}
spec:
  selector: {matchLabels: {app: node-subscriber}}
  template:
    metadata:
      labels:
        app: node-subscriber
        # Adds the sidecar of the OverlayNode "mesh", and OVERLAY_URL and OVERLAY_TOKEN_FILE to every container.
        overlay.rustyonions.io/sidecar: mesh
    spec:
      securityContext: {runAsNonRoot: true, runAsUser: 65532, seccompProfile: {type: RuntimeDefault}}
      # Your own image would contain the program and the library, and need neither this container nor the volumes.
      initContainers:
        - name: install
          image: docker.io/library/node:26-slim
          command: ["tar", "-xzf", "/library/overlay.tgz", "--strip-components=1", "-C", "/package"]
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: library, mountPath: /library}
            - {name: package, mountPath: /package}
      containers:
        - name: subscriber
          image: docker.io/library/node:26-slim
          command: ["node", "/app/subscriber.mjs"]
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: app, mountPath: /app}
            - {name: package, mountPath: /node_modules/@rustyonions/overlay}
      volumes:
        - {name: app, configMap: {name: node-example}}
        - {name: library, configMap: {name: overlay-node}}
        - {name: package, emptyDir: {}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: node-publisher}
spec:
  selector: {matchLabels: {app: node-publisher}}
  template:
    metadata:
      labels:
        app: node-publisher
        # Adds the sidecar of the OverlayNode "mesh", and OVERLAY_URL and OVERLAY_TOKEN_FILE to every container.
        overlay.rustyonions.io/sidecar: mesh
    spec:
      securityContext: {runAsNonRoot: true, runAsUser: 65532, seccompProfile: {type: RuntimeDefault}}
      # Your own image would contain the program and the library, and need neither this container nor the volumes.
      initContainers:
        - name: install
          image: docker.io/library/node:26-slim
          command: ["tar", "-xzf", "/library/overlay.tgz", "--strip-components=1", "-C", "/package"]
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: library, mountPath: /library}
            - {name: package, mountPath: /package}
      containers:
        - name: publisher
          image: docker.io/library/node:26-slim
          command: ["node", "/app/publisher.mjs"]
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: app, mountPath: /app}
            - {name: package, mountPath: /node_modules/@rustyonions/overlay}
      volumes:
        - {name: app, configMap: {name: node-example}}
        - {name: library, configMap: {name: overlay-node}}
        - {name: package, emptyDir: {}}
