{{- $given := list }}
{{- range list "join.bundle" "join.existingSecret" "hub.kubeconfig" "hub.existingSecret" }}
{{- $part := splitList "." . }}
{{- if index $.Values (first $part) (last $part) }}
{{- $given = append $given . }}
{{- end }}
{{- end }}
{{- if not $given }}
{{- fail "no hub connection is configured: pass the bundle from `umbel silo invite` with --set-file join.bundle=FILE, or set join.existingSecret to a Secret that contains the bundle; alternatively, set hub.kubeconfig or hub.existingSecret" }}
{{- else if gt (len $given) 1 }}
{{- fail (printf "%s cannot be combined: set only one of them" (join " and " $given)) }}
{{- end }}
{{- with .Values.join.bundle }}
{{- $bundle := fromYaml . }}
{{- if ne ($bundle.kind | default "") "JoinBundle" }}
{{- fail "join.bundle is not a JoinBundle: pass the output of `umbel silo invite` with --set-file" }}
{{- end }}
{{- if and $.Values.site.silo (ne $.Values.site.silo $bundle.silo) }}
{{- fail (printf "join.bundle invites silo %s, but site.silo is %s: use the silo's own bundle, or remove site.silo" $bundle.silo $.Values.site.silo) }}
{{- end }}
{{- end }}
{{- if not (or .Values.site.silo .Values.join.bundle) }}
{{- fail "site.silo is required: set it to the silo's name at the hub" }}
{{- end }}
{{- if include "umbel-silo.hasOutlet" . }}
{{- if or (not (include "umbel-silo.joins" .)) (hasPrefix "https://" ((.Values.join.bundle | fromYaml).url | default "" | toString)) }}
{{- fail "outlet.enabled requires an invitation to the hub's entrance, whose url begins with wss://: pass such an invitation as join.bundle, or remove outlet.enabled" }}
{{- end }}
{{- if (.Values.site.policy).servers }}
{{- fail "site.policy.servers does not apply to a silo that uses the hub's entrance: remove it" }}
{{- end }}
{{- end }}
{{- with (.Values.outlet).authorities }}
{{- if or (not (contains "BEGIN CERTIFICATE" .)) (contains "PRIVATE KEY" .) }}
{{- fail "outlet.authorities must be certificates without a key: pass the PEM file of the proxy's CA with --set-file" }}
{{- end }}
{{- if hasKey $.Values.env "SSL_CERT_FILE" }}
{{- fail "outlet.authorities and env.SSL_CERT_FILE cannot be combined: set only one of them" }}
{{- end }}
{{- end }}
{{- with .Values.site.policy }}
{{- $policy := . }}
{{- if and (eq (.approval | default "Manual") "Manual") (hasKey . "requireDigest") (not .requireDigest) }}
{{- fail "site.policy cannot combine requireDigest false with approval Manual: a tag can point to an image that was not approved; remove requireDigest, or set approval to Auto" }}
{{- end }}
{{- if and (eq (.approval | default "Manual") "Auto") .approvedRequests }}
{{- fail "site.policy cannot combine approvedRequests with approval Auto, which runs jobs without any approval: remove approvedRequests, or set approval to Manual" }}
{{- end }}
{{- $missing := list }}
{{- range list "clients" "namespaces" "jobs" }}
{{- if not (hasKey $policy .) }}
{{- $missing = append $missing . }}
{{- end }}
{{- end }}
{{- if and (eq (.approval | default "Manual") "Auto") $missing }}
{{- fail (printf "site.policy sets approval Auto without %s: list what may run without approval, ['*'] for everything" (join ", " $missing)) }}
{{- end }}
{{- end }}
{{- with .Values.hub.kubeconfig }}
{{- $config := fromYaml . }}
{{- if or (hasKey $config "Error") (not (hasKey $config "clusters")) }}
{{- fail "hub.kubeconfig is not a valid kubeconfig: pass the output of `umbel silo add` with --set-file" }}
{{- end }}
{{- end }}
{{- $data := list }}
{{- range .Values.site.datasets }}
{{- $data = append $data (. | default dict).volumeClaim }}
{{- end }}
{{- /* A claim also holds data if it has a part that clients only read. */}}
{{- $parts := list }}
{{- range .Values.site.datasets }}
{{- range (. | default dict).volumes }}
{{- if .volumeClaim }}
{{- $path := printf "%v/%v" .volumeClaim (.subPath | default "") | clean | printf "%s/" }}
{{- $parts = append $parts (dict "claim" .volumeClaim "path" $path "writable" (eq (toString .readOnly) "false")) }}
{{- end }}
{{- end }}
{{- end }}
{{- range $part := $parts }}
{{- $written := false }}
{{- range $parts }}
{{- $written = or $written (and .writable (hasPrefix .path $part.path)) }}
{{- end }}
{{- if not $written }}
{{- $data = append $data $part.claim }}
{{- end }}
{{- end }}
{{- range $name, $dataset := .Values.site.datasets }}
{{- range ($dataset | default dict).volumes }}
{{- if and .volumeClaim (has .volumeClaim $data) (eq (toString .readOnly) "false") }}
{{- fail (printf "site.datasets.%s.volumes makes %s writable, which holds a dataset, and Kubernetes would change group and mode of all its files: give %s a claim of its own" $name .volumeClaim .mountPath) }}
{{- end }}
{{- end }}
{{- end }}
{{- range $name, $dataset := .Values.site.datasets }}
{{- with ($dataset | default dict).database }}
{{- if regexMatch "(?i)://[^:/]*:.*@|(password|passwd|pwd) *(=|%3D)" (toString .url) }}
{{- fail (printf "site.datasets.%s.database.url contains a password: remove the password from the URL, and specify its Secret in password" $name) }}
{{- end }}
{{- if not .egress }}
{{- fail (printf "site.datasets.%s.database.egress is required: use a value like [{cidr: 10.20.0.7/32, ports: [5432]}]" $name) }}
{{- end }}
{{- end }}
{{- end }}
{{- if and .Values.podMonitor.enabled .Values.networkPolicy.enabled (not .Values.networkPolicy.metricsNamespaces) }}
{{- fail "podMonitor.enabled requires networkPolicy.metricsNamespaces: set it to the labels of Prometheus's namespace, such as {kubernetes.io/metadata.name: monitoring}" }}
{{- end }}
