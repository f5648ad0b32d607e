{{- /* helm test checks the access to the hub, the policy, the data sets' volumes and the network, with the agent's
     rights. */}}
apiVersion: v1
kind: Pod
metadata:
  {{- include "umbel-silo.hook" (dict "context" . "name" "test" "hook" "test" "weight" 0 "pod" true) | nindent 2 }}
spec:
  restartPolicy: Never
  {{- include "umbel-silo.pod" . | nindent 2 }}
  containers:
    - name: silo
      command: [umbel, agent, check]
      args:
        - --site=/etc/umbel/site.yaml
        {{- if not (include "umbel-silo.joins" .) }}
        - --hub=/run/umbel/hub/kubeconfig
        {{- end }}
        - --hub-secret={{ include "umbel-silo.renewedSecret" . }}
        - --volumes
        {{- if and .Values.networkPolicy.enabled (include "umbel-silo.hasOutlet" .) }}
        - --forbidden=app.kubernetes.io/name=umbel-outlet,app.kubernetes.io/instance={{ .Release.Name }}
        {{- end }}
      {{- include "umbel-silo.container" . | nindent 6 }}
