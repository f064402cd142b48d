apiVersion: apps/v1
kind: Deployment
metadata:
  name: app
spec:
  replicas: 2
  selector:
    matchLabels: {app: app}
  template:
    metadata:
      # The second label is all that this Deployment knows of the mesh.
      labels: {app: app, overlay.rustyonions.io/sidecar: mesh}
    spec:
      serviceAccountName: app
      terminationGracePeriodSeconds: 2
      volumes:
        - {name: settings, configMap: {name: settings}}
      containers:
        - name: app
          image: busybox:1.37
          command: [sh, -c, "while cat /etc/settings/greeting.txt; do sleep 2; done"]
          volumeMounts:
            - {name: settings, mountPath: /etc/settings}
          # The program counts as broken if its greeting is empty. Use such a probe only with a rollout, which the
          # tutorial turns on. Otherwise one bad change makes all pods unready.
          readinessProbe:
            exec: {command: [sh, -c, "test -s /etc/settings/greeting.txt"]}
            periodSeconds: 2
          securityContext:
            runAsNonRoot: true
            runAsUser: 1000
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
