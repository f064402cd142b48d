apiVersion: apps/v1
kind: Deployment
metadata:
  name: app
spec:
  replicas: 2
  selector:
    matchLabels:
      app: app
  template:
    metadata:
      annotations:
        overlay.rustyonions.io/sidecar-status: "9982e872214cd315+ab983c3f"
        overlay.rustyonions.io/undo: "{\"configMaps\":{\"mesh-stable-3e1ee831\":\"settings\"},\"readOnly\":{},\"sharesProcesses\":false,\"volumes\":{\"overlay-files-0\":\"settings\"}}"
      labels:
        app: app
        overlay.rustyonions.io/sidecar: mesh
    spec:
      containers:
      - command:
        - sh
        - "-c"
        - while cat /etc/settings/greeting.txt; do sleep 2; done
        env:
        - name: OVERLAY_URL
          value: http://127.0.0.1:9580
        - name: OVERLAY_TOKEN_FILE
          value: /var/run/secrets/overlay.rustyonions.io/token
        image: busybox:1.37
        name: app
        readinessProbe:
          exec:
            command:
            - sh
            - "-c"
            - test -s /etc/settings/greeting.txt
          periodSeconds: 2
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          runAsNonRoot: true
          runAsUser: 1000
          seccompProfile:
            type: RuntimeDefault
        volumeMounts:
        - mountPath: /etc/settings
          name: overlay-files-0
          readOnly: true
          subPath: live
        - mountPath: /var/run/secrets/overlay.rustyonions.io
          name: overlay-sidecar-token
          readOnly: true
      initContainers:
      - args:
        - sidecar
        - --connect
        - mesh.default.svc:9500
        - --connect
        - mesh-peers.default.svc:9500
        - --identity
        - spiffe://overlay.local/ns/default/overlaynode/mesh
        - --certificate
        - /etc/overlay/tls/tls.crt
        - --key
        - /etc/overlay/tls/tls.key
        - --ca
        - /etc/overlay/tls/ca.crt
        - --key-exchange
        - require-hybrid
        - --listen
        - "127.0.0.1:9580"
        command:
        - overlay-daemon
        image: ghcr.io/rustyonions/overlay-daemon:0.7.0
        name: overlay-sidecar
        resources: {}
        restartPolicy: Always
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
          runAsNonRoot: true
          runAsUser: 65532
          seccompProfile:
            type: RuntimeDefault
        startupProbe:
          exec:
            command:
            - overlay-daemon
            - sidecar
            - --probe
            - --listen
            - "127.0.0.1:9580"
          failureThreshold: 120
          periodSeconds: 1
          timeoutSeconds: 5
        volumeMounts:
        - mountPath: /etc/overlay/tls
          name: overlay-sidecar-tls
          readOnly: true
      - command:
        - overlay-daemon
        - value
        - follow
        - --entries
        - "[{\"key\":\"conf/settings\",\"maxSize\":1048576,\"optional\":false,\"path\":\"/files/0/live/\"}]"
        - --name
        - "$(OVERLAY_POD_NAME)"
        - --tenant
        - "0"
        - --max-files
        - "200000"
        env:
        - name: OVERLAY_URL
          value: http://127.0.0.1:9580
        - name: OVERLAY_TOKEN_FILE
          value: /var/run/secrets/overlay.rustyonions.io/token
        - name: OVERLAY_POD_NAME
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        - name: OVERLAY_TAKEOVERS
          value: "[{\"entry\":0,\"isMounted\":true,\"volume\":{\"path\":\"/originals/0\",\"configMap\":\"mesh-stable-3e1ee831\",\"optional\":false,\"defaultMode\":420,\"items\":[],\"mountPoints\":[]}}]"
        image: ghcr.io/rustyonions/overlay-daemon:0.7.0
        name: overlay-files
        resources: {}
        restartPolicy: Always
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
          runAsNonRoot: true
          runAsUser: 65532
          seccompProfile:
            type: RuntimeDefault
        startupProbe:
          exec:
            command:
            - overlay-daemon
            - value
            - follow
            - --entries
            - "[{\"key\":\"conf/settings\",\"maxSize\":1048576,\"optional\":false,\"path\":\"/files/0/live/\"}]"
            - --present
          failureThreshold: 86400
          periodSeconds: 1
          timeoutSeconds: 5
        volumeMounts:
        - mountPath: /var/run/secrets/overlay.rustyonions.io
          name: overlay-sidecar-token
          readOnly: true
        - mountPath: /files/0
          name: overlay-files-0
        - mountPath: /originals/0
          name: overlay-files-0-original
          readOnly: true
      serviceAccountName: app
      terminationGracePeriodSeconds: 2
      volumes:
      - configMap:
          name: mesh-stable-3e1ee831
        name: settings
      - name: overlay-sidecar-tls
        secret:
          defaultMode: 292
          items:
          - key: tls.crt
            path: tls.crt
          - key: tls.key
            path: tls.key
          - key: ca.crt
            path: ca.crt
          optional: true
          secretName: mesh-sidecar.app
      - name: overlay-sidecar-token
        secret:
          defaultMode: 292
          items:
          - key: token
            path: token
          optional: true
          secretName: mesh-sidecar.app
      - emptyDir:
          medium: Memory
          sizeLimit: 16Mi
        name: overlay-files-0
      - configMap:
          name: mesh-stable-3e1ee831
          optional: false
        name: overlay-files-0-original
