{{- if and (not .Values.image.digest) (regexMatch "^v?0[.]1[.]0$" (toString .Values.image.tag)) }}
{{- fail "image.tag names an operator of version 0.1, which cannot renew certificates with this chart: remove the value, for instance with --set image.tag=" }}
{{- end }}
{{- /* Two operators with different CAs would overwrite each other's objects. */ -}}
{{- range (lookup "apps/v1" "Deployment" "" "").items }}
{{- $labels := .metadata.labels | default dict }}
{{- if eq (get $labels "app.kubernetes.io/name") "overlay-operator" }}
{{- $release := get $labels "app.kubernetes.io/instance" }}
{{- if not (and (eq .metadata.namespace $.Release.Namespace) (eq $release $.Release.Name)) }}
{{- fail (printf "overlay-operator is installed already, as release %s in namespace %s. A cluster has one installation: upgrade or uninstall it" $release .metadata.namespace) }}
{{- end }}
{{- end }}
{{- end -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "overlay-operator.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "overlay-operator.labels" . | nindent 4 }}
spec:
  # One replica is the leader. The others take over if it stops.
  replicas: {{ .Values.replicas }}
  strategy:
    type: RollingUpdate
    rollingUpdate:
      maxSurge: 1
      maxUnavailable: 0
  selector:
    matchLabels:
      {{- include "overlay-operator.selectorLabels" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "overlay-operator.labels" . | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        kubectl.kubernetes.io/default-container: overlay-operator
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      serviceAccountName: {{ include "overlay-operator.serviceAccountName" . }}
      automountServiceAccountToken: true
      enableServiceLinks: false
      terminationGracePeriodSeconds: 15
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      securityContext:
        runAsNonRoot: true
        {{- /* OpenShift assigns them, and rejects other ones. */}}
        {{- if not (.Capabilities.APIVersions.Has "security.openshift.io/v1") }}
        runAsUser: 65532
        runAsGroup: 65532
        {{- end }}
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: overlay-operator
          image: {{ include "overlay-operator.image" (dict "image" .Values.image "root" .) | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [overlay-operator]
          args:
            - run
            - {{ printf "--admin-addr=[::]:%d" (int .Values.port) | quote }}
            - {{ printf "--daemon-image=%s" (include "overlay-operator.image" (dict "image" .Values.daemonImage "root" .)) | quote }}
            {{- with .Values.daemonImage.pullPolicy }}
            - {{ printf "--daemon-image-pull-policy=%s" . | quote }}
            {{- end }}
            - {{ printf "--trust-domain=%s" .Values.trustDomain | quote }}
            {{- with .Values.namespaces }}
            - {{ printf "--watch-namespaces=%s" (join "," .) | quote }}
            {{- end }}
            - {{ printf "--log-level=%s" .Values.logging.level | quote }}
            - {{ printf "--log-format=%s" (lower .Values.logging.format) | quote }}
          env:
            - name: OVERLAY_MAX_CONCURRENT_UPGRADES
              value: {{ include "overlay-operator.maxConcurrentUpgrades" . | quote }}
            - name: OVERLAY_TRUST_PROPAGATION
              value: {{ include "overlay-operator.trustPropagation" . | quote }}
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
          ports:
            - name: metrics
              containerPort: {{ .Values.port }}
              protocol: TCP
          startupProbe:
            httpGet: { path: /healthz, port: metrics }
            periodSeconds: 1
            failureThreshold: 60
          livenessProbe:
            httpGet: { path: /healthz, port: metrics }
            periodSeconds: 10
            timeoutSeconds: 2
            failureThreshold: 3
          readinessProbe:
            httpGet: { path: /readyz, port: metrics }
            periodSeconds: 5
            timeoutSeconds: 2
            failureThreshold: 2
          {{- with .Values.resources }}
          resources:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      affinity:
        {{- if .Values.affinity }}
        {{- toYaml .Values.affinity | nindent 8 }}
        {{- else }}
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    {{- include "overlay-operator.selectorLabels" . | nindent 20 }}
        {{- end }}
