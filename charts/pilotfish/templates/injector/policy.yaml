{{- if .Values.injector.enabled }}
{{- $name := include "pilotfish.name" . }}
# The API server evaluates this itself, and sees the Namespace's annotations, so it holds while the injector is down or is not called.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}-protection
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
spec:
  matchConstraints:
    resourceRules:
      - { apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [CREATE] }
  matchConditions:
    # The chart's backup Jobs run in applications' namespaces, and accept no connections.
    - name: is-no-backup
      expression: >-
        has(object.spec.initContainers) || !object.spec.containers.all(container,
          container.image.contains({{ base .Values.image.repository | toJson }}) && size(container.?command.orValue([])) > 2 &&
          container.command[0] == 'pilotfish' && container.command[1] == 'backup')
    - name: is-no-mirror
      expression: "!object.metadata.?annotations[?'kubernetes.io/config.mirror'].hasValue()"
  variables:
    - name: own
      expression: object.metadata.?annotations.orValue({})
    - name: agents
      expression: (object.spec.containers + object.spec.?initContainers.orValue([])).filter(container, container.name == 'pilotfish')
    - name: hasAgent
      expression: object.metadata.?labels[?'pilotfish.io/injected'].hasValue() && size(variables.agents) > 0
    # The agent's `identity` section in JSON, if it has mTLS.
    - name: identities
      expression: variables.agents[0].?env.orValue([]).filter(entry, entry.name == 'PILOTFISH_IDENTITY').map(entry, entry.?value.orValue(''))
    - name: isExcluded
      expression: {{ printf "request.namespace in %s" (include "pilotfish.excludedNamespaces" .) | quote }}
    - name: inherited
      expression: "variables.isExcluded || !has(namespaceObject.metadata.annotations) ? {} : namespaceObject.metadata.annotations"
    - name: namespaceLabel
      expression: namespaceObject.metadata.?labels[?'pilotfish.io/inject'].orValue('')
    - name: hasOptedOut
      expression: >-
        [string(variables.own[?'pilotfish.io/inject'].orValue('')), string(object.metadata.?labels[?'pilotfish.io/inject'].orValue(''))]
          .exists(value, value.lowerAscii() in ['false', 'disabled', 'no', 'off'])
    - name: isUnsupported
      expression: >-
        object.spec.?hostNetwork.orValue(false) || object.spec.?os.?name.orValue('') == 'windows' ||
        ['kubernetes.io/os', 'beta.kubernetes.io/os'].exists(label, object.spec.?nodeSelector[?label].orValue('') == 'windows')
    - name: takesDefaults
      expression: "!variables.hasOptedOut && !variables.isUnsupported && !(variables.namespaceLabel in ['disabled', 'false'])"
    - name: defaults
      expression: "variables.takesDefaults ? variables.inherited : {}"
    - name: enforced
      expression: string(variables.inherited[?'pilotfish.io/enforce'].orValue('')).trim()
    - name: hasFloor
      expression: >-
        variables.enforced != ''
        {{- if .Values.injector.enforce }} || !variables.isExcluded && variables.namespaceLabel in ['enabled', 'true']{{ end }}
    {{- $layers := list "variables.own" "variables.defaults" }}
    - name: needsStrict
      expression: >-
        {{ include "pilotfish.annotationValue" (list "mtls" $layers) }} == 'strict' ||
        variables.enforced.contains('mtls') && {{ include "pilotfish.annotationValue" (list "mtls" (list "variables.inherited")) }} == 'strict'
    - name: needsMtls
      expression: >-
        variables.hasFloor || {{ include "pilotfish.annotationValue" (list "allow-callers" $layers) }} != ''
    - name: remedy
      expression: >-
        variables.isExcluded ? 'pods in this namespace are never injected' :
        variables.hasOptedOut ? 'pilotfish.io/inject is false' :
        variables.isUnsupported ? 'the agent needs Linux and a pod network' :
        variables.namespaceLabel in ['enabled', 'true'] ? 'the injector is unavailable' :
        'label the namespace pilotfish.io/inject=enabled, and check that the injector is available'
  validations:
    - expression: "!variables.hasFloor || variables.hasAgent && !variables.hasOptedOut"
      messageExpression: "'pilotfish: the namespace enforces mTLS, but the injector gave the pod no agent: ' + variables.remedy"
    - expression: >-
        variables.hasAgent ||
        !({{ include "pilotfish.restrictsCallers" $layers }}) &&
        (variables.hasOptedOut || !({{ include "pilotfish.configuresAgent" $layers }}))
      messageExpression: "'pilotfish: annotations of the pod or its namespace ask for protection, but it has no agent: ' + variables.remedy"
    # A manifest from `--patch` or a backup brings its own agent, which the injector may not have replaced.
    - expression: >-
        !variables.hasAgent ||
        (variables.needsStrict ? variables.identities.exists(identity, identity.contains('"mode": "strict"')) :
          !variables.needsMtls || size(variables.identities) > 0)
      messageExpression: "'pilotfish: the agent in the manifest has weaker mTLS than the pod or its namespace asks for: ' + variables.remedy"
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $name }}-protection
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
spec:
  policyName: {{ $name }}-protection
  validationActions: [Deny]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}-misplaced-annotations
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
spec:
  failurePolicy: Ignore
  matchConstraints:
    resourceRules:
      - { apiGroups: [apps], apiVersions: [v1], resources: [deployments, statefulsets, daemonsets], operations: [CREATE, UPDATE] }
      - { apiGroups: [batch], apiVersions: [v1], resources: [jobs, cronjobs], operations: [CREATE, UPDATE] }
      - { apiGroups: [""], apiVersions: [v1], resources: [serviceaccounts], operations: [CREATE, UPDATE] }
      - { apiGroups: [networking.k8s.io], apiVersions: [v1], resources: [ingresses], operations: [CREATE, UPDATE] }
      - { apiGroups: [gateway.networking.k8s.io], apiVersions: ["*"], resources: [httproutes, grpcroutes], operations: [CREATE, UPDATE] }
  validations:
    - expression: "!has(object.metadata.annotations) || !object.metadata.annotations.exists(name, name.startsWith('pilotfish.io/'))"
      message: pilotfish.io annotations have no effect on this object; move them to a pod template, a Service or a Namespace
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $name }}-misplaced-annotations
  labels: {{- include "pilotfish.labels" . | nindent 4 }}
spec:
  policyName: {{ $name }}-misplaced-annotations
  validationActions: [Warn]
{{- end }}
