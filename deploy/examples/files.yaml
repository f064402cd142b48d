# A ConfigMap that reaches the pods of an unchanged program at once. See operator/docs/config-maps.md.
apiVersion: v1
kind: ConfigMap
metadata:
  name: settings
data:
  greeting.txt: |
    hello
---
apiVersion: overlay.rustyonions.io/v1alpha1
kind: OverlayNode
metadata:
  name: mesh
spec:
  replicas: 3
  values:
    configMaps:
      - {name: settings, key: conf/settings}
  sidecar:
    applications:
      - serviceAccount: app
        files:
          - {key: conf/settings}
        # The files need none of these rights. They let you try values and messages too.
        values: {read: ["flags/*", "settings/*"], write: ["flags/*"]}
        publish: [news, prices]
        subscribe: [news, prices]
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: app
---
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
          # The program counts as broken if its greeting is empty. Use such a probe only with a rollout, as in
          # operator/docs/rollouts.md#try-it. Otherwise one bad change makes all pods unready.
          readinessProbe:
            exec: {command: [sh, -c, "test -s /etc/settings/greeting.txt"]}
            periodSeconds: 2
          securityContext:
            runAsNonRoot: true
            runAsUser: 1000
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
