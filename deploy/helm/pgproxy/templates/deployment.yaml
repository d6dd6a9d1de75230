apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "pgproxy.metadata" . | nindent 2 }}
spec:
  replicas: {{ .Values.replicas }}
  strategy:
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  selector:
    matchLabels:
      {{- include "pgproxy.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- merge (include "pgproxy.selector" . | fromYaml) .Values.podLabels | toYaml | nindent 8 }}
      annotations:
        # Some keys need a restart, so a changed configuration replaces the pods.
        checksum/config: {{ list .Values.config .Values.files | toJson | sha256sum | quote }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      # The period covers the preStop hook, listen.drain, and 20 s to close the server connections.
      terminationGracePeriodSeconds: {{ add .Values.preStopSeconds (include "pgproxy.drainSeconds" .) 20 }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        {{- toYaml .Values.podSecurityContext | nindent 8 }}
      {{- range $key := list "imagePullSecrets" "nodeSelector" "tolerations" "affinity" }}
      {{- with get $.Values $key }}
      {{ $key }}:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- end }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "pgproxy.selector" . | nindent 14 }}
      containers:
        - name: pgproxy
          image: "{{ required "set image.repository (docs/kubernetes.md)" .Values.image.repository }}:{{ required "set image.tag (docs/kubernetes.md)" .Values.image.tag }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [run, -c, /etc/pgproxy/pgproxy.yaml]
          ports:
            - name: postgres
              containerPort: {{ include "pgproxy.port" (list "listen.address" .Values.config.listen.address) }}
            {{- with .Values.config.listen.read_only }}
            - name: read-only
              containerPort: {{ include "pgproxy.port" (list "listen.read_only" .) }}
            {{- end }}
            - name: status
              containerPort: {{ include "pgproxy.port" (list "metrics.listen" .Values.config.metrics.listen) }}
          # /healthz does not depend on the servers, so their failure restarts no pod.
          livenessProbe:
            httpGet: {path: /healthz, port: status}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: status}
            periodSeconds: 5
            timeoutSeconds: 3
            failureThreshold: 3
          {{- with .Values.preStopSeconds }}
          lifecycle:
            preStop:
              sleep:
                seconds: {{ . }}
          {{- end }}
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: config, mountPath: /etc/pgproxy, readOnly: true}
            - {name: data, mountPath: /var/lib/pgproxy}
            - {name: run, mountPath: /run/pgproxy}
      volumes:
        - name: config
          projected:
            defaultMode: 288 # 0440, because pgproxy refuses secret files that all users can read
            sources:
              - configMap:
                  name: {{ include "pgproxy.name" . }}
              {{- range $path, $secret := .Values.secretFiles }}
              - secret:
                  name: {{ required (printf "set the name of the Secret for %s in secretFiles" $path) $secret.name | quote }}
                  items:
                    - key: {{ default $path $secret.key | quote }}
                      path: {{ quote $path }}
              {{- end }}
        - {name: data, emptyDir: {}}
        - {name: run, emptyDir: {}}
