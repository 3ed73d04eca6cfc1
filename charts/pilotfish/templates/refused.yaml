{{- /* Values that contradict each other: said here, since what they would make says nothing, or much later. */}}
{{- range $part := list "injector" "coordinator" }}
{{- $scaled := (index $.Values $part).autoscaling }}
{{- if and $scaled.enabled (gt (int $scaled.min) (int $scaled.max)) }}
{{- fail (printf "%s.autoscaling: found min %d and max %d, expected max to be no less" $part (int $scaled.min) (int $scaled.max)) }}
{{- end }}
{{- end }}
{{- with .Values.certificates }}
{{- if and .existingSecret (eq .from "job") }}
{{- fail "certificates.existingSecret: with certificates.from: job the chart's own certificate would be written over yours; say certificates.from: existing" }}
{{- end }}
{{- end }}
{{- if .Values.coordinator.enabled }}
{{- if and .Values.fleet.keyring .Values.fleet.existingSecret }}
{{- fail "fleet.keyring and fleet.existingSecret: expected one of them; with a Secret of yours the keyring would not be used" }}
{{- end }}
{{- if (.Values.injector.defaults | default dict).secret }}
{{- fail "injector.defaults.secret: with a coordinator the fleet's keys are there; name a Secret of your own at the pods (pilotfish.io/secret)" }}
{{- end }}
{{- if and (eq .Values.coordinator.store.kind "etcd") (not .Values.coordinator.store.endpoints) }}
{{- fail "coordinator.store.endpoints: expected the URLs of an etcd with coordinator.store.kind: etcd" }}
{{- end }}
{{- end }}
{{- if and (include "pilotfish.mtls" .) (not (and .Values.injector.enabled (include "pilotfish.discovery" .))) }}
{{- fail "mtls.mode: needs injector.enabled and discovery.enabled, because agents learn the identities of their peers from discovery" }}
{{- end }}
