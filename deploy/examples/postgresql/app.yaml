apiVersion: apps/v1
kind: Deployment
metadata: {name: prices-relay}
spec:
  # An update then runs two relays, and ends the old one only when the new one vouches.
  replicas: 1
  strategy: {rollingUpdate: {maxSurge: 1, maxUnavailable: 0}}
  selector: {matchLabels: {app: prices-relay}}
  template:
    metadata:
      labels:
        app: prices-relay
        # Adds the sidecar of the OverlayNode "mesh". It needs the permission to publish on the topics.
        overlay.rustyonions.io/sidecar: mesh
    spec:
      securityContext: {runAsNonRoot: true, runAsUser: 65532, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: relay
          # kustomization.yaml names the image.
          image: overlay-relay
          # It serves all topics of the database. To serve only one, add its name.
          args: ["--listen=[$(POD_IP)]:9582"]
          env:
            - {name: DATABASE_URL, valueFrom: {secretKeyRef: {name: prices-relay, key: url}}}
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
          # The alert OverlayRelayNotVouching knows a relay by the name of this port.
          ports: [{name: overlay-relay, containerPort: 9582}]
          readinessProbe: {httpGet: {path: /readyz, port: overlay-relay}, periodSeconds: 2}
          # A restart doesn't help while the database or the mesh is down, so this asks only whether the process answers.
          livenessProbe: {httpGet: {path: /metrics, port: overlay-relay}, timeoutSeconds: 5, failureThreshold: 6}
          resources: {requests: {cpu: 100m, memory: 64Mi}}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
