{{/* Cluster-wide names are the same in every release: a cluster has one hub. */}}
{{- define "umbel-hub.name" -}}umbel-operator{{- end }}

{{- define "umbel-hub.labels" -}}
app.kubernetes.io/part-of: umbel
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" | trunc 63 | trimAll "-_." }}
{{- range $name, $value := .Values.commonLabels }}
{{- if include "umbel-hub.isReserved" $name }}
{{- fail (printf "commonLabels: the label %s is reserved by Kubernetes, Helm or Umbel; choose another name, such as example.org/team" $name) }}
{{- end }}
{{ $name | quote }}: {{ $value | quote }}
{{- end }}
{{- end }}

{{/* Whether a label or annotation belongs to Kubernetes, Helm or Umbel, which select pods and grant permissions by them. */}}
{{- define "umbel-hub.isReserved" -}}
{{- $prefixed := regexMatch "(^|[.-])(umbel\\.dev|helm\\.sh|kubernetes\\.io|k8s\\.io)/" . }}
{{- $plain := has . (list "pod-template-hash" "controller-revision-hash" "controller-uid" "job-name") }}
{{- if and (or $prefixed $plain) (ne . "app.kubernetes.io/component") }}true{{ end }}
{{- end }}

{{/* Gives `commonLabels` to a container, whose process puts them on the objects that it creates. */}}
{{- define "umbel-hub.labelsVariable" -}}
- name: UMBEL_COMMON_LABELS
  value: {{ .Values.commonLabels | default dict | toJson | quote }}
{{- end }}

{{/* Merges labels or annotations: the map `more` takes precedence over the text `own`, except for reserved keys.
     Each key appears once, because a strict parser, such as kustomize's, refuses duplicates. */}}
{{- define "umbel-hub.together" -}}
{{- $merged := .own | fromYaml }}
{{- range $name, $value := .more }}
{{- if not (and (hasKey $merged $name) (include "umbel-hub.isReserved" $name)) }}{{ $_ := set $merged $name $value }}{{ end }}
{{- end }}
{{- toYaml $merged }}
{{- end }}

{{- define "umbel-hub.operatorLabels" -}}
{{ include "umbel-hub.labels" . }}
app.kubernetes.io/name: umbel-operator
{{- end }}

{{- define "umbel-hub.hookLabels" -}}
{{ include "umbel-hub.labels" . }}
app.kubernetes.io/name: umbel-hub-hook
{{- end }}

{{/* The labels by which NetworkPolicies recognise the operator's pod. */}}
{{- define "umbel-hub.selector" -}}
app.kubernetes.io/name: umbel-operator
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "umbel-hub.serviceAccount" -}}
{{- .Values.serviceAccount.name | default (include "umbel-hub.name" .) }}
{{- end }}

{{- define "umbel-hub.image" -}}
{{- with .Values.image }}
{{- if .digest }}{{ .repository }}@{{ .digest }}{{ else }}{{ .repository }}:{{ .tag | default $.Chart.AppVersion }}{{ end }}
{{- end }}
{{- end }}

{{/* The settings that all pods of the chart share, including those for Pod Security `restricted`. */}}
{{- define "umbel-hub.podSecurity" -}}
enableServiceLinks: false
{{- with .Values.imagePullSecrets }}
imagePullSecrets:
  {{- toYaml . | nindent 2 }}
{{- end }}
securityContext:
  runAsNonRoot: true
  {{- if not (include "umbel-hub.choosesUsers" .) }}
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  {{- end }}
  seccompProfile:
    type: RuntimeDefault
{{- end }}

{{- define "umbel-hub.containerSecurity" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities:
  drop: [ALL]
{{- end }}

{{- define "umbel-hub.placement" -}}
{{- with .Values.nodeSelector }}
nodeSelector:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.affinity }}
affinity:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ . | quote }}
{{- end }}
{{- end }}

{{/* Egress to the API server and the name service, which on OpenShift listens on 5353: policies see the pod's port. */}}
{{- define "umbel-hub.egressToApi" -}}
- ports:
    - {port: 53, protocol: UDP}
    - {port: 53, protocol: TCP}
    - {port: 5353, protocol: UDP}
    - {port: 5353, protocol: TCP}
- ports:
    {{- range .Values.networkPolicy.apiServer.ports }}
    - {port: {{ . }}, protocol: TCP}
    {{- end }}
  {{- with .Values.networkPolicy.apiServer.cidrs }}
  to:
    {{- range . }}
    - ipBlock: {cidr: {{ . | quote }}}
    {{- end }}
  {{- end }}
{{- end }}

{{- define "umbel-hub.hook" -}}
name: umbel-hub-uninstall
labels:
  {{- include "umbel-hub.labels" .context | nindent 2 }}
annotations:
  helm.sh/hook: pre-delete
  helm.sh/hook-weight: {{ .weight | quote }}
  helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- end }}

{{- define "umbel-hub.test" -}}
name: umbel-hub-test
namespace: {{ .context.Release.Namespace | quote }}
labels:
  {{- include "umbel-hub.together" (dict "own" (include "umbel-hub.hookLabels" .context) "more" (ternary (include "umbel-hub.podLabels" .context | fromYaml) dict (hasKey . "pod"))) | nindent 2 }}
annotations:
  {{- include "umbel-hub.together" (dict "own" (include "umbel-hub.testAnnotations" .) "more" (ternary (include "umbel-hub.podAnnotations" .context | fromYaml) dict (hasKey . "pod"))) | nindent 2 }}
{{- end }}

{{- define "umbel-hub.testAnnotations" -}}
helm.sh/hook: test
helm.sh/hook-weight: {{ .weight | quote }}
helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- end }}

{{/* The labels of the namespaces that may scrape /metrics, which has the released metrics of all teams. */}}
{{- define "umbel-hub.metricsNamespaces" -}}
{{- .Values.networkPolicy.metricsNamespaces | default (dict "kubernetes.io/metadata.name" .Release.Namespace) | toYaml }}
{{- end }}

{{/* The operator's settings for the servers of all jobs. Defaults are left out. */}}
{{- define "umbel-hub.servers" -}}
{{- $told := dict }}
{{- if include "umbel-hub.choosesUsers" . }}{{ $_ := set $told "fixedUser" false }}{{ end }}
{{- with .Values.networkPolicy.metricsNamespaces }}{{ $_ := set $told "metricsNamespaces" . }}{{ end }}
{{- range $name, $value := .Values.servers }}
{{- if eq $name "loadBalancer" }}
{{- $balancer := dict }}
{{- range $inner, $said := $value }}{{ if $said }}{{ $_ := set $balancer $inner $said }}{{ end }}{{ end }}
{{- $value = $balancer }}
{{- end }}
{{- if $value }}{{ $_ := set $told $name $value }}{{ end }}
{{- end }}
{{- if $told }}{{ toRawJson $told }}{{ end }}
{{- end }}

{{/* Tells the operator where the authorities of join.apiUrl are: in a file, or "system" for the public ones. */}}
{{- define "umbel-hub.apiAuthorities" -}}
{{- with .Values.join }}
{{- if and .enabled .apiAuthorities }}{{ ternary "system" "/etc/umbel/api/ca.crt" (eq .apiAuthorities "system") }}{{ end }}
{{- end }}
{{- end }}

{{- define "umbel-hub.joinUrl" -}}
{{- .Values.join.url | default (printf "https://umbel-join.%s.svc:%v" .Release.Namespace .Values.join.service.port) }}
{{- end }}

{{/* Whether the cluster chooses the users of pods. A value that is not there at all, as after an upgrade with Helm's
     `--reuse-values`, changes nothing. */}}
{{- define "umbel-hub.choosesUsers" -}}
{{- if eq (toString .Values.fixedUser) "false" }}true{{ end }}
{{- end }}

{{/* The containers' resources. A quota may demand limits, so there are default ones. The API server would refuse a
     limit below its request, so such a limit rises to the request. */}}
{{- define "umbel-hub.resources" -}}
{{- $resources := deepCopy (.Values.resources | default dict) }}
{{- range $name := list "cpu" "memory" }}
{{- $request := get ($resources.requests | default dict) $name }}
{{- $limit := get ($resources.limits | default dict) $name }}
{{- if and $request $limit }}
{{- if gt (include "umbel-hub.quantity" $request | float64) (include "umbel-hub.quantity" $limit | float64) }}
{{- $_ := set $resources.limits $name $request }}
{{- end }}
{{- end }}
{{- end }}
{{- toYaml $resources }}
{{- end }}

{{/* A quantity of Kubernetes, such as 500m or 1Gi, as a plain number. */}}
{{- define "umbel-hub.quantity" -}}
{{- $decimal := dict "m" 1e-3 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "E" 1e18 }}
{{- $binary := dict "Ki" 0x1p10 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 "Pi" 0x1p50 "Ei" 0x1p60 }}
{{- $suffix := regexFind "[A-Za-z]+$" (toString .) }}
{{- mulf (toString . | trimSuffix $suffix | float64) (get (merge $decimal $binary) $suffix | default 1) }}
{{- end }}

{{- define "umbel-hub.entranceSelector" -}}
app.kubernetes.io/name: umbel-entrance
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "umbel-hub.entranceLabels" -}}
{{ include "umbel-hub.labels" . }}
app.kubernetes.io/name: umbel-entrance
{{- end }}

{{- define "umbel-hub.entrance" -}}
name: umbel-entrance
namespace: {{ .Release.Namespace | quote }}
labels:
  {{- include "umbel-hub.labels" . | nindent 2 }}
{{- end }}

{{/* After an upgrade with `--reuse-values`, the entrance has only the values that were set. */}}
{{- define "umbel-hub.entranceType" -}}
{{- .Values.entrance.type | default "Ingress" }}
{{- end }}

{{/* Whether no proxy is in front of the entrance: the URL is a load balancer's, or names the Service itself. */}}
{{- define "umbel-hub.entranceEndsTls" -}}
{{- $type := include "umbel-hub.entranceType" . }}
{{- $own := hasPrefix (printf "https://umbel-entrance.%s.svc" .Release.Namespace) (lower .Values.entrance.url) }}
{{- if or (eq $type "LoadBalancer") (and (eq $type "ClusterIP") $own) }}true{{ end }}
{{- end }}

{{/* Whether an annotation asks cert-manager for the entrance's certificate. */}}
{{- define "umbel-hub.asksCertManager" -}}
{{- $given := .Values.entrance.annotations | default dict }}
{{- if or (hasKey $given "cert-manager.io/cluster-issuer") (hasKey $given "cert-manager.io/issuer") (eq (get $given "kubernetes.io/tls-acme") "true") }}true{{ end }}
{{- end }}

{{/* The operator keeps a certificate of the hub's CA in umbel-entrance-tls, so cert-manager gets another Secret. */}}
{{- define "umbel-hub.entranceSecret" -}}
{{- if .Values.entrance.tlsSecret }}{{ .Values.entrance.tlsSecret }}
{{- else if include "umbel-hub.asksCertManager" . }}umbel-entrance-cert-manager
{{- else }}umbel-entrance-tls
{{- end }}
{{- end }}
