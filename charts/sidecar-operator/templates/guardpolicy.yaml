{{- /* The API server's defaults are written out, because Argo CD would report them as drift. */}}
{{- if .Values.admissionPolicy.enabled }}
{{- $name := printf "%s-guards" (include "sidecar-operator.fullname" .) }}
{{- /* The names in SECURITY_SETTINGS, in crds/src/empty_settings.rs. */}}
{{- $keys := list
  "accounts" "algorithms" "allow" "authentication" "backendTls" "caSecret" "capture" "claims" "clientCa"
  "credentialsSecret" "default" "endpoint" "grpcMethod" "headers" "identity" "immutable" "matches" "maxBodySize" "mesh"
  "method" "mode" "names" "path" "ports" "queryParams" "rateLimits" "requests" "routes" "sessionPolicy" "tls" "to"
  "trustedProxies" "value" }}
{{- $listenerGuards := dict
  "http" (list "authentication" "authentication.allow" "maxBodySize" "rateLimits" "tls" "tls.clientCa" "tls.identity")
  "tcp" (list "backendTls" "backendTls.identity" "tls" "tls.clientCa" "tls.identity") }}
# The CRDs reject an empty guard and an unknown field. This covers the clients that drop them before the CRDs can.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name | quote }}
  labels:
    {{- include "sidecar-operator.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    matchPolicy: Equivalent
    namespaceSelector: {}
    objectSelector: {}
    resourceRules:
    - apiGroups:
      - sidecar.io
      apiVersions:
      - v1alpha1
      operations:
      - CREATE
      - UPDATE
      resources:
      - sidecarpolicies
      - clustersidecarpolicies
      scope: "*"
  variables:
  - name: old
    expression: "oldObject == null ? object : oldObject"
  # Client-side apply drops a null from the object, and keeps it in this annotation.
  - name: manifest
    expression: >-
      object.metadata.?annotations[?'kubectl.kubernetes.io/last-applied-configuration'].orValue('')
  - name: hasNewManifest
    expression: >-
      oldObject == null || variables.manifest !=
      oldObject.metadata.?annotations[?'kubectl.kubernetes.io/last-applied-configuration'].orValue('')
  - name: emptyKey
    expression: >-
      variables.hasNewManifest ? variables.manifest.find('"({{ join "|" $keys }})":null') : ''
  - name: isStrict
    expression: request.options.?fieldValidation.orValue('') == 'Strict'
  # What an apply omits, its manifest omits. A patch looks the same if the key was empty or misspelled.
  - name: isCheckedApply
    expression: >-
      variables.isStrict && variables.hasNewManifest
      || object.metadata.?managedFields.orValue([]).exists(now,
      now.operation == 'Apply' && now.manager == request.options.?fieldManager.orValue('')
      && (variables.isStrict || !variables.old.metadata.?managedFields.orValue([]).exists(was,
      was.operation == 'Apply' && was.manager == now.manager && was.?time == now.?time)))
  - name: removed
    expression: >-
      (variables.old.?spec.?mesh.orValue(null) != null && !object.?spec.?mesh.hasValue() ? ['mesh'] : [])
      + (variables.old.?spec.?mesh.?allow.orValue(null) != null && !object.?spec.?mesh.?allow.hasValue()
      && object.?spec.?mesh.?default.orValue('') != 'Deny' ? ['mesh.allow'] : [])
      + (variables.old.?spec.?mesh.?default.orValue('') == 'Deny' && !object.?spec.?mesh.?default.hasValue()
      ? ['mesh.default'] : [])
      + (variables.old.?spec.?mesh.?mode.orValue('') == 'Strict' && !object.?spec.?mesh.?mode.hasValue()
      ? ['mesh.mode'] : [])
      + variables.old.?spec.?http.orValue([]).map(was,
      object.?spec.?http.orValue([]).exists(now, now.name == was.name
      && was.?sites.orValue([]).exists(site, site.?tls.orValue(null) != null
      && (has(now.backends) || now.?sites.orValue([]).exists(s, s.name == site.name && !has(s.tls))))),
      'http.' + string(was.name) + '.sites.tls')
      {{- range $kind, $guards := $listenerGuards }}
      {{- range $guard := $guards }}
      {{- $field := replace "." ".?" $guard }}
      + variables.old.?spec.?{{ $kind }}.orValue([]).map(was, was.?{{ $field }}.orValue(null) != null
      && object.?spec.?{{ $kind }}.orValue([]).exists(now, now.name == was.name && !now.?{{ $field }}.hasValue()),
      '{{ $kind }}.' + string(was.name) + '.{{ $guard }}')
      {{- end }}
      {{- end }}
  - name: confirmed
    expression: >-
      string(object.metadata.?annotations[?'sidecar.io/remove'].orValue('')).split(',').map(path, path.trim())
  - name: unconfirmed
    expression: >-
      variables.removed.filter(path, !variables.confirmed.exists(parent, (path + '.').startsWith(parent + '.')))
  validations:
  - expression: variables.emptyKey == ''
    reason: Invalid
    messageExpression: >-
      'the manifest has ' + variables.emptyKey + ', which would restrict nothing: set or remove this key'
  - expression: variables.isCheckedApply || size(variables.unconfirmed) == 0
    reason: Invalid
    messageExpression: >-
      'this edit removes ' + variables.unconfirmed[0] + ', as an empty or misspelled key would. Correct the key, or
      confirm the removal with the annotation sidecar.io/remove: ' + variables.unconfirmed[0]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $name | quote }}
  labels:
    {{- include "sidecar-operator.labels" . | nindent 4 }}
spec:
  policyName: {{ $name | quote }}
  validationActions:
  - Deny
{{- end }}
