{{- /* Reports faults early that Helm would find only in the middle of an installation. Without a cluster
       (helm template) nothing can be looked up. */}}
{{- if lookup "v1" "Namespace" "" "kube-system" }}
{{- $name := "meta.helm.sh/release-name" }}
{{- $namespace := "meta.helm.sh/release-namespace" }}
{{- $hubs := list }}
{{- with lookup "rbac.authorization.k8s.io/v1" "ClusterRole" "" (include "umbel-hub.name" .) }}
{{- $hubs = append $hubs . }}
{{- end }}
{{- /* A hub that was given its rights has no ClusterRole of the chart. */}}
{{- range (lookup "apps/v1" "Deployment" "" "").items }}
{{- if and (eq .metadata.name (include "umbel-hub.name" $)) (eq (.metadata.labels | default dict | dig "app.kubernetes.io/part-of" "") "umbel") }}
{{- $hubs = append $hubs . }}
{{- end }}
{{- end }}
{{- range $hubs }}
{{- $notes := .metadata.annotations | default dict }}
{{- if or (ne (index $notes $name | default "") $.Release.Name) (ne (index $notes $namespace | default "") $.Release.Namespace) }}
{{- fail (printf "this cluster already has a hub: release %s in namespace %s. A cluster can have only one hub; upgrade that release, or uninstall it first: helm uninstall %s -n %s" (index $notes $name | default "(not managed by Helm)") (index $notes $namespace | default "(none)") (index $notes $name | default "NAME") (index $notes $namespace | default "NAMESPACE")) }}
{{- end }}
{{- end }}
{{- $crd := lookup "apiextensions.k8s.io/v1" "CustomResourceDefinition" "" "federatedjobs.umbel.dev" }}
{{- if not .Values.crds.enabled }}
{{- if not $crd }}
{{- fail "crds.enabled is false, and the cluster has no CustomResourceDefinition federatedjobs.umbel.dev: apply crds/ first (kubectl apply --server-side -f crds/), or set crds.enabled=true" }}
{{- end }}
{{- else if $crd }}
{{- $notes := $crd.metadata.annotations | default dict }}
{{- if or (ne (index $notes $name | default "") .Release.Name) (ne (index $notes $namespace | default "") .Release.Namespace) }}
{{- fail (printf "the CustomResourceDefinitions already exist and belong to %s. Transfer them to this release: kubectl annotate crd federatedjobs.umbel.dev federatedclients.umbel.dev silos.umbel.dev --overwrite %s=%s %s=%s && kubectl label crd federatedjobs.umbel.dev federatedclients.umbel.dev silos.umbel.dev --overwrite app.kubernetes.io/managed-by=Helm; or set crds.enabled=false and manage them yourself" (ternary (printf "release %s in namespace %s" (index $notes $name) (index $notes $namespace)) "no Helm release" (hasKey $notes $name)) $name .Release.Name $namespace .Release.Namespace) }}
{{- end }}
{{- end }}
{{- end }}
{{- /* The servers have NetworkPolicies even if networkPolicy.enabled is false. */}}
{{- if and .Values.serviceMonitor.enabled (not .Values.networkPolicy.metricsNamespaces) }}
{{- fail "serviceMonitor.enabled requires networkPolicy.metricsNamespaces: set it to the labels of Prometheus's namespace, such as {kubernetes.io/metadata.name: monitoring}" }}
{{- end }}
