{{- if .Values.crds.enabled }}
{{- range $path, $_ := .Files.Glob "files/crds/*.yaml" }}
{{- /* The file is copied as text, because parsing and printing it would change the form of numbers. */}}
{{- $metadata := dict "labels" (include "umbel-hub.labels" $ | fromYaml) }}
{{- if $.Values.crds.keep }}
{{- $metadata = merge $metadata (dict "annotations" (dict "helm.sh/resource-policy" "keep")) }}
{{- end }}
---
{{ $.Files.Get $path | replace "\nmetadata:\n" (printf "\nmetadata:\n%s\n" (toYaml $metadata | indent 2)) | trim }}
{{- end }}
{{- end }}
