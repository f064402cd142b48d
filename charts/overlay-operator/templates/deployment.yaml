{{- $image := include "overlay-operator.image" (list . "image") }}
{{- if regexMatch ":v?0[.]1[.]0(@|$)" $image }}
{{- fail "image.tag names an operator of version 0.1, which cannot renew certificates with this chart: remove the value, for instance with --set image.tag=" }}
{{- end }}
{{- /* Two operators with different CAs would overwrite each other's objects. Their names may be overridden, or aliases. */ -}}
{{- if .Release.IsInstall }}
{{- range (lookup "apps/v1" "Deployment" "" "").items }}
{{- $labels := .metadata.labels | default dict }}
{{- if and (eq (get $labels "app.kubernetes.io/part-of") "overlay") (eq (get $labels "app.kubernetes.io/component") "operator") }}
{{- $release := get $labels "app.kubernetes.io/instance" }}
{{- if not (and (eq .metadata.namespace $.Release.Namespace) (eq $release $.Release.Name)) }}
{{- fail (printf "overlay-operator is installed already, as release %s in namespace %s. A cluster has one installation: upgrade or uninstall it" $release .metadata.namespace) }}
{{- end }}
{{- end }}
{{- end }}
{{- end -}}
apiVersion: apps/v1
kind: Deployment
{{ include "overlay-operator.metadata" (list . (include "overlay-operator.fullname" .)) }}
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
        {{- $labels := list (include "overlay-operator.labels" . | fromYaml) (include "overlay-operator.podLabels" . | fromYaml) }}
        {{- include "overlay-operator.textMap" $labels | nindent 8 }}
      annotations:
        {{- $annotations := list (dict "kubectl.kubernetes.io/default-container" "overlay-operator") .Values.podAnnotations }}
        {{- include "overlay-operator.textMap" $annotations | nindent 8 }}
    spec:
      {{- include "overlay-operator.podSettings" . | nindent 6 }}
      enableServiceLinks: false
      terminationGracePeriodSeconds: 15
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
          {{- with include "overlay-operator.unpublishedImages" . }}
          # {{ . }}
          {{- end }}
          image: {{ quote $image }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [overlay-operator]
          args:
            - run
            - {{ printf "--admin-addr=[::]:%d" (int .Values.port) | quote }}
            - {{ printf "--daemon-image=%s" (include "overlay-operator.image" (list . "daemonImage")) | quote }}
            {{- with .Values.daemonImage.pullPolicy }}
            - {{ printf "--daemon-image-pull-policy=%s" . | quote }}
            {{- end }}
            - {{ printf "--trust-domain=%s" .Values.trustDomain | quote }}
            {{- with include "overlay-operator.namespaces" . | fromJsonArray }}
            - {{ printf "--watch-namespaces=%s" (join "," .) | quote }}
            {{- end }}
            {{- range $setting := list "level" "format" }}
            {{- with get $.Values.logging $setting }}
            - {{ printf "--log-%s=%s" $setting (lower .) | quote }}
            {{- end }}
            {{- end }}
          env:
            {{- /* By default, glibc has an arena for each thread, and each keeps the memory that was freed in it. */}}
            - name: MALLOC_ARENA_MAX
              value: "1"
            - name: OVERLAY_MAX_CONCURRENT_UPGRADES
              value: {{ include "overlay-operator.maxConcurrentUpgrades" . | quote }}
            - name: OVERLAY_TRUST_PROPAGATION
              value: {{ include "overlay-operator.trustPropagation" . | quote }}
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  apiVersion: v1
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  apiVersion: v1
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
          resources:
            {{- include "overlay-operator.resources" . | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
      {{- with include "overlay-operator.text" .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      affinity:
        {{- if .Values.affinity }}
        {{- toYaml .Values.affinity | nindent 8 }}
        {{- else }}
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            {{- range list "topology.kubernetes.io/zone" "kubernetes.io/hostname" }}
            - weight: 100
              podAffinityTerm:
                topologyKey: {{ . }}
                labelSelector:
                  matchLabels:
                    {{- include "overlay-operator.selectorLabels" $ | nindent 20 }}
            {{- end }}
        {{- end }}
