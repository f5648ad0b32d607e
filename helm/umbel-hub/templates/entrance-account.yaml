{{- if (.Values.entrance).url }}
# The entrance faces the internet, so it never shares the operator's account.
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "umbel-hub.entrance" . | nindent 2 }}
automountServiceAccountToken: false
{{- if .Values.rbac.create }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: umbel-entrance
  labels:
    {{- include "umbel-hub.labels" . | nindent 4 }}
rules:
  - apiGroups: [umbel.dev]
    resources: [silos, federatedclients]
    verbs: [list, watch]
  # Each silo's public key is in a Secret of this name.
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [umbel-join]
    verbs: [list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: umbel-entrance
  labels:
    {{- include "umbel-hub.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: umbel-entrance
subjects:
  - kind: ServiceAccount
    name: umbel-entrance
    namespace: {{ .Release.Namespace | quote }}
{{- end }}
{{- end }}
