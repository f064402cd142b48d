apiVersion: apps/v1
kind: Deployment
metadata: {name: go-subscriber}
spec:
  selector: {matchLabels: {app: go-subscriber}}
  template:
    metadata:
      labels:
        app: go-subscriber
        # Adds the sidecar of the OverlayNode "mesh", and OVERLAY_URL and OVERLAY_TOKEN_FILE to every container.
        overlay.rustyonions.io/sidecar: mesh
    spec:
      securityContext: {runAsNonRoot: true, runAsUser: 65532, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: subscriber
          image: docker.io/library/golang:1.27
          # It compiles the program first. Your own image would contain it.
          command: ["sh", "-c", "go build -C /app -o /tmp/subscriber subscriber.go && exec /tmp/subscriber"]
          env:
            - {name: GOCACHE, value: /tmp/go-build}
            - {name: GOPATH, value: /tmp/go}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: app, mountPath: /app}
            # The relative path in go.mod leads here.
            - {name: library, mountPath: /overlay-daemon/sdk/go}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: app, configMap: {name: go-example}}
        - {name: library, configMap: {name: overlay-go}}
        - {name: tmp, emptyDir: {}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: go-publisher}
spec:
  selector: {matchLabels: {app: go-publisher}}
  template:
    metadata:
      labels:
        app: go-publisher
        # Adds the sidecar of the OverlayNode "mesh", and OVERLAY_URL and OVERLAY_TOKEN_FILE to every container.
        overlay.rustyonions.io/sidecar: mesh
    spec:
      securityContext: {runAsNonRoot: true, runAsUser: 65532, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: publisher
          image: docker.io/library/golang:1.27
          # It compiles the program first. Your own image would contain it.
          command: ["sh", "-c", "go build -C /app -o /tmp/publisher publisher.go && exec /tmp/publisher"]
          env:
            - {name: GOCACHE, value: /tmp/go-build}
            - {name: GOPATH, value: /tmp/go}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: app, mountPath: /app}
            # The relative path in go.mod leads here.
            - {name: library, mountPath: /overlay-daemon/sdk/go}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: app, configMap: {name: go-example}}
        - {name: library, configMap: {name: overlay-go}}
        - {name: tmp, emptyDir: {}}
