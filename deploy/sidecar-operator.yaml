# The chart charts/sidecar-operator with its default values, rendered by deploy/generate. Change the chart, not this file.
#
#   kubectl apply --server-side -f deploy/sidecar-operator.yaml
#
# docs/operating.md says how to upgrade and how to remove it again.
---
apiVersion: v1
kind: Namespace
metadata:
  name: sidecar-system
  labels:
    app.kubernetes.io/name: sidecar-operator
    app.kubernetes.io/instance: sidecar-operator
    pod-security.kubernetes.io/enforce: restricted
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: "sidecar-operator"
  namespace: "sidecar-system"
  labels:
    app.kubernetes.io/name: "sidecar-operator"
    app.kubernetes.io/instance: "sidecar-operator"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: kubectl
spec:
  # And not minAvailable: with one replica, a node could never be drained.
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: "sidecar-operator"
      app.kubernetes.io/instance: "sidecar-operator"
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: "sidecar-operator"
  namespace: "sidecar-system"
  labels:
    app.kubernetes.io/name: "sidecar-operator"
    app.kubernetes.io/instance: "sidecar-operator"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: kubectl
# The Deployment asks for the token itself.
automountServiceAccountToken: false
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    helm.sh/resource-policy: keep
  labels:
    app.kubernetes.io/instance: sidecar-operator
    app.kubernetes.io/managed-by: kubectl
    app.kubernetes.io/name: sidecar-operator
    app.kubernetes.io/version: 0.1.0
  name: sidecarpolicies.sidecar.io
spec:
  group: sidecar.io
  names:
    categories:
    - sidecar
    kind: SidecarPolicy
    plural: sidecarpolicies
    shortNames:
    - scp
    singular: sidecarpolicy
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - description: Whether the policy is accepted, resolved and applied, and refused
        by no sidecar
      jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - description: Opted-in pods that this policy is chosen for
      jsonPath: .status.pods.matched
      name: Matched
      type: integer
    - description: Matched pods whose sidecar is and runs what the policy says now
      jsonPath: .status.pods.current
      name: Current
      type: integer
    - description: 'Matched pods without a sidecar: restart them'
      jsonPath: .status.pods.missed
      name: Missed
      type: integer
    - description: How far a new image of the sidecar has come
      jsonPath: .status.rollout.phase
      name: Rollout
      priority: 1
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: 'Injects one sidecar into the pods of this namespace that are
          annotated sidecar.io/inject: "true", and says what it does there.'
        properties:
          spec:
            description: Configures the sidecar of the opted-in pods of this namespace.
            properties:
              awsCredentials:
                description: Temporary keys of AWS or MinIO for the pod's containers,
                  in place of secrets.
                nullable: true
                properties:
                  audience:
                    default: sts.amazonaws.com
                    description: Whom the pod's token is for. The role must trust
                      it.
                    maxLength: 253
                    minLength: 1
                    type: string
                  caSecret:
                    description: Secret with the CAs that sign the certificate of
                      `sts`. By default the public CAs (Mozilla's) are trusted.
                    nullable: true
                    properties:
                      key:
                        default: ca.crt
                        description: Its key with the certificates in PEM.
                        maxLength: 253
                        minLength: 1
                        pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                        type: string
                      name:
                        description: Name of the Secret.
                        maxLength: 253
                        minLength: 1
                        pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                        type: string
                    required:
                    - name
                    type: object
                  duration:
                    default: 1h
                    description: How long keys are valid, from 15m to 12h. They are
                      renewed after three quarters of that.
                    maxLength: 32
                    pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                    type: string
                  region:
                    description: |-
                      Region of the application, such as `eu-central-1`. It selects the STS endpoint. In a pod, containers that set no region
                      get it as `AWS_REGION` and `AWS_DEFAULT_REGION`.
                    maxLength: 64
                    minLength: 1
                    nullable: true
                    pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                    type: string
                  roleArn:
                    description: |-
                      Role that the application gets, such as `arn:aws:iam::123456789012:role/orders`. AWS requires it; MinIO only with a
                      policy of the role.
                    maxLength: 2048
                    minLength: 20
                    nullable: true
                    pattern: ^arn:[-a-z0-9]+:[a-z0-9]+:[-a-z0-9]*:[0-9]*:role/[-A-Za-z0-9+=,.@_/]+$
                    type: string
                  sessionPolicy:
                    description: 'Policy in JSON that narrows the role: the application
                      may do what both allow.'
                    maxLength: 2048
                    minLength: 1
                    nullable: true
                    type: string
                  sts:
                    description: |-
                      URL of the service that exchanges the pod's token for keys (STS), such as a VPC endpoint or a MinIO. By default the
                      endpoint of `region` in the role's partition.
                    maxLength: 2048
                    nullable: true
                    pattern: ^https?://([A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?|\[(([0-9A-Fa-f]{1,4}:){7}[0-9A-Fa-f]{1,4}|([0-9A-Fa-f]{1,4}:){1,7}:|([0-9A-Fa-f]{1,4}:){1,6}:[0-9A-Fa-f]{1,4}|([0-9A-Fa-f]{1,4}:){1,5}(:[0-9A-Fa-f]{1,4}){2}|([0-9A-Fa-f]{1,4}:){1,4}(:[0-9A-Fa-f]{1,4}){3}|([0-9A-Fa-f]{1,4}:){1,3}(:[0-9A-Fa-f]{1,4}){4}|([0-9A-Fa-f]{1,4}:){1,2}(:[0-9A-Fa-f]{1,4}){5}|[0-9A-Fa-f]{1,4}:(:[0-9A-Fa-f]{1,4}){6}|:(:[0-9A-Fa-f]{1,4}){1,7}|::|(([0-9A-Fa-f]{1,4}:){6}|::([0-9A-Fa-f]{1,4}:){0,5}|([0-9A-Fa-f]{1,4}:){1,5}:|([0-9A-Fa-f]{1,4}:){1,4}:[0-9A-Fa-f]{1,4}:|([0-9A-Fa-f]{1,4}:){1,3}(:[0-9A-Fa-f]{1,4}){2}:|([0-9A-Fa-f]{1,4}:){1,2}(:[0-9A-Fa-f]{1,4}){3}:|[0-9A-Fa-f]{1,4}:(:[0-9A-Fa-f]{1,4}){4}:)(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])(\.(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])){3})\])(:(6553[0-5]|655[0-2][0-9]|65[0-4][0-9]{2}|6[0-4][0-9]{3}|[1-5][0-9]{4}|[1-9][0-9]{0,3}))?(/[!$-;=?-\[\]^_a-z~]*)?$
                    type: string
                type: object
                x-kubernetes-validations:
                - message: duration must be from 15m to 12h
                  rule: duration(self.duration) >= duration('15m') && duration(self.duration)
                    <= duration('12h')
              capture:
                description: |-
                  How captured Services lead to the sidecar. HostsFile: by their names in the pod's hosts file. Redirect: by rules of the kernel
                  for their addresses, so that the application may use the same ports. An init container with the capability NET_ADMIN
                  writes these rules. Default: HostsFile.
                enum:
                - HostsFile
                - Redirect
                type: string
              combine:
                description: |-
                  Adds the listeners of this policy to the sidecars of other policies' pods, if it selects them too. On a
                  conflict the other policy's listener stays. If only such policies select a pod, the first one is its main
                  policy.
                type: boolean
              files:
                description: Configuration files that the sidecar keeps current, for
                  applications that only read files.
                nullable: true
                properties:
                  items:
                    description: |-
                      The files. An edit reaches running pods, unless it names another ConfigMap or Secret, or another key of one:
                      these are only mounted into new pods.
                    items:
                      description: 'One file, with exactly one source: `key`, `configMap`,
                        `secret` or `template`.'
                      properties:
                        check:
                          description: Format that the content must have. Other content
                            is refused. Without it, any content is accepted.
                          enum:
                          - Json
                          - Yaml
                          - Toml
                          - null
                          nullable: true
                          type: string
                        configMap:
                          description: Key of a ConfigMap of the policy's namespace.
                          nullable: true
                          properties:
                            key:
                              description: Its key with the file's content.
                              maxLength: 253
                              minLength: 1
                              pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                              type: string
                            name:
                              description: Name of the object.
                              maxLength: 253
                              minLength: 1
                              pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                              type: string
                          required:
                          - key
                          - name
                          type: object
                        key:
                          description: Key of the policy's key-value store that has
                            the content. Every pod of the policy can write it.
                          maxLength: 1024
                          minLength: 1
                          nullable: true
                          type: string
                        maxSize:
                          anyOf:
                          - {}
                          - {}
                          description: 'Larger content is refused. Default: 1Mi.'
                          maxLength: 24
                          maximum: 999999999
                          minimum: 0
                          nullable: true
                          pattern: ^[0-9]{1,9}(\.[0-9]{1,9})?(k|M|G|T|Ki|Mi|Gi|Ti)?$
                          x-kubernetes-int-or-string: true
                        mode:
                          description: |-
                            Permissions of the file, in quotes; default "0644". If others may not read it, as with "0640", the pod needs an
                            fsGroup (`securityContext`) that the application belongs to.
                          maxLength: 4
                          nullable: true
                          pattern: ^0[4-7][0-7]{2}$
                          type: string
                        path:
                          description: |-
                            Path of the file below mountPath. With a slash at its end it is a directory, with a file for each key that begins
                            with `key`.
                          maxLength: 200
                          pattern: ^\.?[A-Za-z0-9_][-A-Za-z0-9._]*(/\.?[A-Za-z0-9_][-A-Za-z0-9._]*)*/?$
                          type: string
                        reload:
                          description: |-
                            How the application is notified that the file was replaced: by a request, or by a signal. Without it, the
                            application has to look by itself.
                          nullable: true
                          properties:
                            method:
                              description: 'Method of the request. Default: POST.'
                              enum:
                              - POST
                              - PUT
                              - GET
                              type: string
                            path:
                              description: Path of the request, such as `/-/reload`.
                              maxLength: 256
                              minLength: 1
                              nullable: true
                              pattern: ^/[-A-Za-z0-9._~!$&'()*+,;=:@%/?]*$
                              type: string
                            port:
                              description: Port on 127.0.0.1 that the request goes
                                to. It is repeated a few times until the response
                                has a status of 2xx.
                              maximum: 65535
                              minimum: 1
                              nullable: true
                              type: integer
                            process:
                              description: Name of the process that gets the signal,
                                such as nginx.
                              maxLength: 255
                              minLength: 1
                              nullable: true
                              type: string
                            signal:
                              description: |-
                                Signal to send. The pod needs `shareProcessNamespace: true`, and the process has to run as the sidecar's user,
                                65532.
                              enum:
                              - HUP
                              - USR1
                              - USR2
                              - null
                              nullable: true
                              type: string
                            timeout:
                              description: |-
                                How long the application may take to respond to the request, from 1s on; default 30s. The request is not repeated
                                after that, since the application may still be loading.
                              maxLength: 32
                              nullable: true
                              pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                              type: string
                          type: object
                          x-kubernetes-validations:
                          - message: either port and path, or signal and process are
                              required
                            rule: has(self.port) != has(self.signal) && has(self.port)
                              == has(self.path) && has(self.signal) == has(self.process)
                        secret:
                          description: Key of a Secret of the policy's namespace.
                            The file is only in memory, never on the node's disk.
                          nullable: true
                          properties:
                            key:
                              description: Its key with the file's content.
                              maxLength: 253
                              minLength: 1
                              pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                              type: string
                            name:
                              description: Name of the object.
                              maxLength: 253
                              minLength: 1
                              pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                              type: string
                          required:
                          - key
                          - name
                          type: object
                        template:
                          description: Text with the values of several keys, ConfigMaps
                            and Secrets.
                          nullable: true
                          properties:
                            text:
                              description: 'Text in the language of Jinja: `{{ name
                                }}` is a value, `{{ (name | from_json).field }}` a
                                field of one.'
                              maxLength: 65536
                              minLength: 1
                              type: string
                            values:
                              description: The values. While one is missing, the file
                                stays as it was.
                              items:
                                description: A value of a template, with exactly one
                                  source.
                                properties:
                                  configMap:
                                    description: Key of a ConfigMap of the policy's
                                      namespace.
                                    nullable: true
                                    properties:
                                      key:
                                        description: Its key with the file's content.
                                        maxLength: 253
                                        minLength: 1
                                        pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                                        type: string
                                      name:
                                        description: Name of the object.
                                        maxLength: 253
                                        minLength: 1
                                        pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                        type: string
                                    required:
                                    - key
                                    - name
                                    type: object
                                  key:
                                    description: Key of the policy's key-value store
                                      that has the value.
                                    maxLength: 1024
                                    minLength: 1
                                    nullable: true
                                    type: string
                                  name:
                                    description: What the template calls it.
                                    maxLength: 63
                                    minLength: 1
                                    pattern: ^[A-Za-z_][A-Za-z0-9_]*$
                                    type: string
                                  secret:
                                    description: Key of a Secret of the policy's namespace.
                                      The file is only in memory, never on the node's
                                      disk.
                                    nullable: true
                                    properties:
                                      key:
                                        description: Its key with the file's content.
                                        maxLength: 253
                                        minLength: 1
                                        pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                                        type: string
                                      name:
                                        description: Name of the object.
                                        maxLength: 253
                                        minLength: 1
                                        pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                        type: string
                                    required:
                                    - key
                                    - name
                                    type: object
                                required:
                                - name
                                type: object
                                x-kubernetes-validations:
                                - message: a value needs exactly one of key, configMap
                                    and secret
                                  rule: 'has(self.configMap) ? !has(self.key) && !has(self.secret)
                                    : has(self.key) != has(self.secret)'
                              maxItems: 16
                              minItems: 1
                              type: array
                              x-kubernetes-list-map-keys:
                              - name
                              x-kubernetes-list-type: map
                          required:
                          - text
                          - values
                          type: object
                      required:
                      - path
                      type: object
                      x-kubernetes-validations:
                      - message: exactly one of key, configMap, secret and template
                          is required
                        rule: '[has(self.key), has(self.configMap), has(self.secret),
                          has(self.template)].exists_one(set, set)'
                      - message: 'a path that ends with a slash is a directory for
                          all keys that begin with key: write key, or the name of
                          a file'
                        rule: has(self.key) || !self.path.endsWith('/')
                      - message: maxSize must be at most 1Mi, the limit of a value
                          and of a ConfigMap, and more than 0
                        rule: '[(has(self.maxSize) ? self.maxSize : ''1Mi'')].all(most,
                          quantity(string(most)).compareTo(quantity(''1Mi'')) <= 0
                          && string(most).matches(''[1-9]''))'
                    maxItems: 64
                    minItems: 1
                    type: array
                    x-kubernetes-list-map-keys:
                    - path
                    x-kubernetes-list-type: map
                  mountPath:
                    description: Directory where the pod's containers find the files,
                      read-only.
                    maxLength: 200
                    minLength: 2
                    pattern: ^(/[-A-Za-z0-9_@%+=][-A-Za-z0-9._@%+=]*)+$
                    type: string
                  startTimeout:
                    default: 30s
                    description: |-
                      How long the pod's start waits for missing files; `0s` does not wait. Then the application starts without
                      them, and the sidecar reports which are missing.
                    maxLength: 32
                    pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                    type: string
                required:
                - items
                - mountPath
                type: object
                x-kubernetes-validations:
                - message: 'mountPath must not hide a system directory: choose another
                    one, such as /config'
                  rule: '!(self.mountPath in [''/bin'', ''/etc'', ''/lib'', ''/lib64'',
                    ''/run'', ''/sbin'', ''/usr'', ''/var'', ''/var/run'']) && ![''/dev'',
                    ''/proc'', ''/sys''].exists(d, (self.mountPath + ''/'').startsWith(d
                    + ''/''))'
                - message: startTimeout must be at most 9m
                  rule: duration(self.startTimeout) <= duration('9m')
                - message: 'the path of a file must not be a directory of another
                    one: change one of the paths'
                  rule: self.items.all(a, !self.items.exists(b, b.path.startsWith(a.path
                    + '/')))
              http:
                default: []
                description: HTTP listeners that the sidecar opens for the application.
                items:
                  description: A local address that the sidecar opens for the application,
                    and the sites that its requests go to.
                  properties:
                    accessLog:
                      description: Writes one line on standard output for each request.
                        Off by default.
                      nullable: true
                      properties:
                        errorsOnly:
                          description: |-
                            Writes only failures: a status of 400 or more, no response, a truncated response, a failed check. With
                            `statuses`, both filters apply.
                          type: boolean
                        format:
                          description: 'Format of a line. Json: one object. Text:
                            `name=value`, separated by spaces. Both have the same
                            fields. Default: Json.'
                          enum:
                          - Json
                          - Text
                          type: string
                        of:
                          description: |-
                            What is logged. Requests, the default: those of clients. Checks: the sidecar's health checks of its backends;
                            their `kind` is Check, and they have no client. All: both.
                          enum:
                          - Requests
                          - Checks
                          - All
                          type: string
                        redact:
                          description: |-
                            Further query parameters whose values are secret, in any case. Signatures, credentials, tokens, keys and
                            passwords are always redacted.
                          items:
                            maxLength: 64
                            minLength: 1
                            type: string
                          maxItems: 16
                          type: array
                          x-kubernetes-list-type: atomic
                        sampleOneIn:
                          description: |-
                            Writes one of this many requests, chosen at random. Requests without a response, with a status of 500 or more,
                            or with a response of the sidecar itself are always written, and so are checks. Default: 1.
                          maximum: 1000000
                          minimum: 1
                          type: integer
                        statuses:
                          description: |-
                            Writes only requests with one of these statuses, each a code or a range such as `500-599`. Requests without a
                            response are not written then. Without it, all are.
                          items:
                            anyOf:
                            - {}
                            - {}
                            description: A status code such as 200, or a range of
                              them such as 200-299.
                            maxLength: 7
                            maximum: 599
                            minimum: 100
                            pattern: ^[1-5][0-9]{2}(-[1-5][0-9]{2})?$
                            x-kubernetes-int-or-string: true
                          maxItems: 16
                          type: array
                          x-kubernetes-list-type: atomic
                          x-kubernetes-validations:
                          - message: 'a range must count up: write the smaller code
                              first, as in 200-299'
                            rule: self.all(entry, [entry].all(range, string(range).size()
                              < 7 || string(range).substring(0, 3) <= string(range).substring(4)))
                      type: object
                    address:
                      description: |-
                        Address to listen on. 127.0.0.1 only serves the application; 0.0.0.0 also accepts requests from outside the
                        pod; unix:/path is a Unix socket in one of injection.volumeMounts. Default: 127.0.0.1.
                      maxLength: 112
                      pattern: ^((22[0-3]|2[01][0-9]|1[0-9]{2}|[1-9][0-9]?)(\.(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])){3}|0\.0\.0\.0|::|::1|unix:/[-A-Za-z0-9._/@%+=]*[-A-Za-z0-9._@%+=])$
                      type: string
                    authentication:
                      description: Which clients may send requests. Without it, every
                        client that can connect.
                      nullable: true
                      properties:
                        allow:
                          description: 'Which of the authenticated clients are let
                            in: those that match any of these rules. Without rules,
                            all.'
                          items:
                            description: Lets clients in that have one of the names,
                              and all of the claims.
                            properties:
                              claims:
                                description: Claims that the token must have, all
                                  of them. Clients without a token do not match.
                                items:
                                  description: A claim that the token must have.
                                  properties:
                                    claim:
                                      description: Name of the claim, such as groups;
                                        `a.b` is b within a, unless there is a claim
                                        of that name.
                                      maxLength: 256
                                      minLength: 1
                                      type: string
                                    values:
                                      description: |-
                                        The claim must be one of these, or a list with one of them; `scope` and `scp` may be words separated by
                                        spaces. A `*` at the end matches any rest, and one at the beginning too, as in `*@example.com`.
                                      items:
                                        maxLength: 512
                                        minLength: 1
                                        type: string
                                      maxItems: 32
                                      minItems: 1
                                      type: array
                                      x-kubernetes-list-type: atomic
                                  required:
                                  - claim
                                  - values
                                  type: object
                                maxItems: 8
                                type: array
                                x-kubernetes-list-type: atomic
                              names:
                                description: |-
                                  Names of API keys and in password files, subjects (`sub`) of tokens and logins, or common names, DNS names, URIs and
                                  e-mail addresses of certificates. A `*` at the end matches any rest, as in
                                  `spiffe://example.org/ns/analytics/*`, and so does one at the beginning. Without `names`, any name matches.
                                items:
                                  maxLength: 253
                                  minLength: 1
                                  type: string
                                maxItems: 64
                                type: array
                                x-kubernetes-list-type: atomic
                            type: object
                            x-kubernetes-validations:
                            - message: names or claims are required
                              rule: (has(self.names) && size(self.names) > 0) || (has(self.claims)
                                && size(self.claims) > 0)
                          maxItems: 16
                          type: array
                          x-kubernetes-list-type: atomic
                        apiKeys:
                          description: Authenticates clients by an API key in a header.
                          nullable: true
                          properties:
                            header:
                              description: 'Header with the API key. In Authorization
                                it may follow `Bearer`. Default: X-Api-Key.'
                              maxLength: 128
                              minLength: 1
                              pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                              type: string
                            secret:
                              description: |-
                                Secret with one client on each line: its name, a space, and its API key of at least 16 characters. An edit
                                takes effect within about a minute.
                              properties:
                                key:
                                  description: 'Its key with these lines. Default:
                                    keys.'
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                                  type: string
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                  type: string
                              required:
                              - name
                              type: object
                          required:
                          - secret
                          type: object
                        basic:
                          description: Authenticates clients by name and password
                            (Basic).
                          nullable: true
                          properties:
                            secret:
                              description: |-
                                Secret with what `htpasswd -B` writes: a client on each line, its name, a colon, and the bcrypt hash of its
                                password. An edit takes effect within about a minute.
                              properties:
                                key:
                                  description: 'Its key with these lines. Default:
                                    auth.'
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                                  type: string
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                  type: string
                              required:
                              - name
                              type: object
                          required:
                          - secret
                          type: object
                        clientCertificates:
                          description: 'Authenticates clients by the certificate that
                            the listener''s `tls.clientCa` has verified. Default:
                            false.'
                          type: boolean
                        external:
                          description: Asks a service about requests that no other
                            way has authenticated.
                          nullable: true
                          properties:
                            responseHeaders:
                              description: |-
                                Headers of the service's response that the backend gets. The client's own headers of these names are always
                                removed. The first one names the client for rate limits and splits.
                              items:
                                maxLength: 128
                                minLength: 1
                                pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                                type: string
                              maxItems: 16
                              type: array
                              x-kubernetes-list-type: atomic
                            timeout:
                              description: 'Time that the service has to respond;
                                at most 1m. Requests without its decision get 503.
                                Default: 5s.'
                              maxLength: 32
                              pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                              type: string
                            tls:
                              description: Which CAs to trust for an https URL. By
                                default the public ones (Mozilla's).
                              nullable: true
                              properties:
                                caSecret:
                                  description: Secret with the CAs that sign the certificates
                                    of backends. By default the public CAs (Mozilla's)
                                    are trusted.
                                  nullable: true
                                  properties:
                                    key:
                                      description: 'Its key with the certificates
                                        in PEM. Default: ca.crt.'
                                      maxLength: 253
                                      minLength: 1
                                      pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                                      type: string
                                    name:
                                      description: Name of the Secret.
                                      maxLength: 253
                                      minLength: 1
                                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                      type: string
                                  required:
                                  - name
                                  type: object
                                clientCertificateSecret:
                                  description: Secret of type kubernetes.io/tls with
                                    a client certificate, for backends that require
                                    one.
                                  nullable: true
                                  properties:
                                    name:
                                      description: Name of the Secret.
                                      maxLength: 253
                                      minLength: 1
                                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                      type: string
                                  required:
                                  - name
                                  type: object
                                identity:
                                  description: |-
                                    Mutual TLS with pods whose sidecar has a listener with tls.identity: both sides present the identity that the
                                    operator gives them. Only for sites, and for backendTls of TCP listeners.
                                  nullable: true
                                  properties:
                                    accounts:
                                      description: |-
                                        ServiceAccounts that the backends may run as: NAMESPACE/NAME, or NAMESPACE/* for all of a namespace. By
                                        default those of the Services' namespaces; required for addresses and dns.
                                      items:
                                        description: A ServiceAccount as NAMESPACE/NAME,
                                          such as shop/web, or shop/* for all those
                                          of a namespace.
                                        maxLength: 317
                                        pattern: ^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?/(\*|[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*)$
                                        type: string
                                      maxItems: 64
                                      minItems: 1
                                      nullable: true
                                      type: array
                                      x-kubernetes-list-type: atomic
                                  type: object
                                insecureSkipVerify:
                                  description: 'Encrypts without verifying the server:
                                    anyone in between can read and change everything.
                                    Only for tests. Default: false.'
                                  type: boolean
                                maxVersion:
                                  description: Newest TLS version to use.
                                  enum:
                                  - TLSv1.2
                                  - TLSv1.3
                                  type: string
                                minVersion:
                                  description: Oldest TLS version to use.
                                  enum:
                                  - TLSv1.2
                                  - TLSv1.3
                                  type: string
                                serverName:
                                  description: |-
                                    Name that the backends' certificates must have, also sent as SNI. By default the DNS name that the backend was
                                    found by, `NAME.NAMESPACE.svc` for a Service, or the address for a static one.
                                  maxLength: 253
                                  nullable: true
                                  pattern: ^[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?$
                                  type: string
                              type: object
                              x-kubernetes-validations:
                              - message: 'caSecret cannot be used with insecureSkipVerify,
                                  which verifies nothing: remove one of them'
                                rule: '!(has(self.insecureSkipVerify) ? self.insecureSkipVerify
                                  : false) || !has(self.caSecret)'
                              - message: minVersion must not be newer than maxVersion
                                rule: '!has(self.minVersion) || !has(self.maxVersion)
                                  || self.minVersion <= self.maxVersion'
                              - message: 'identity cannot be used with caSecret, clientCertificateSecret
                                  or insecureSkipVerify: remove them'
                                rule: '!has(self.identity) || !(has(self.caSecret)
                                  || has(self.clientCertificateSecret) || (has(self.insecureSkipVerify)
                                  ? self.insecureSkipVerify : false))'
                            url:
                              description: URL of the service.
                              maxLength: 2048
                              pattern: ^https?://([A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?|\[(([0-9A-Fa-f]{1,4}:){7}[0-9A-Fa-f]{1,4}|([0-9A-Fa-f]{1,4}:){1,7}:|([0-9A-Fa-f]{1,4}:){1,6}:[0-9A-Fa-f]{1,4}|([0-9A-Fa-f]{1,4}:){1,5}(:[0-9A-Fa-f]{1,4}){2}|([0-9A-Fa-f]{1,4}:){1,4}(:[0-9A-Fa-f]{1,4}){3}|([0-9A-Fa-f]{1,4}:){1,3}(:[0-9A-Fa-f]{1,4}){4}|([0-9A-Fa-f]{1,4}:){1,2}(:[0-9A-Fa-f]{1,4}){5}|[0-9A-Fa-f]{1,4}:(:[0-9A-Fa-f]{1,4}){6}|:(:[0-9A-Fa-f]{1,4}){1,7}|::|(([0-9A-Fa-f]{1,4}:){6}|::([0-9A-Fa-f]{1,4}:){0,5}|([0-9A-Fa-f]{1,4}:){1,5}:|([0-9A-Fa-f]{1,4}:){1,4}:[0-9A-Fa-f]{1,4}:|([0-9A-Fa-f]{1,4}:){1,3}(:[0-9A-Fa-f]{1,4}){2}:|([0-9A-Fa-f]{1,4}:){1,2}(:[0-9A-Fa-f]{1,4}){3}:|[0-9A-Fa-f]{1,4}:(:[0-9A-Fa-f]{1,4}){4}:)(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])(\.(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])){3})\])(:(6553[0-5]|655[0-2][0-9]|65[0-4][0-9]{2}|6[0-4][0-9]{3}|[1-5][0-9]{4}|[1-9][0-9]{0,3}))?(/[!$-;=?-\[\]^_a-z~]*)?$
                              type: string
                          required:
                          - url
                          type: object
                          x-kubernetes-validations:
                          - message: tls needs an https URL
                            rule: '!has(self.tls) || self.url.startsWith(''https://'')'
                          - message: 'tls.identity is only for backends of sites and
                              TCP listeners: remove it'
                            rule: '!has(self.tls) || !has(self.tls.identity)'
                          - message: timeout must be longer than zero, and at most
                              1m
                            rule: 'duration((has(self.timeout) ? self.timeout : ''5s''))
                              > duration(''0s'') && duration((has(self.timeout) ?
                              self.timeout : ''5s'')) <= duration(''1m'')'
                        jwt:
                          description: Authenticates clients by a token (JWT) of an
                            issuer.
                          nullable: true
                          properties:
                            algorithms:
                              description: Accepted signature algorithms. Without
                                it, all of these.
                              items:
                                description: Signature algorithms whose key only the
                                  issuer has.
                                enum:
                                - RS256
                                - RS384
                                - RS512
                                - PS256
                                - PS384
                                - PS512
                                - ES256
                                - ES384
                                - EdDSA
                                - Ed25519
                                type: string
                              maxItems: 9
                              type: array
                              x-kubernetes-list-type: atomic
                            audiences:
                              description: The token's audience (`aud`) must be one
                                of these. Without it, only tokens without an audience
                                are valid.
                              items:
                                maxLength: 512
                                minLength: 1
                                type: string
                              maxItems: 16
                              type: array
                              x-kubernetes-list-type: atomic
                            claimHeaders:
                              description: Headers that tell the backend the value
                                of claims. The client's own headers of these names
                                are always removed.
                              items:
                                description: A claim, and the header that passes it
                                  to the backend.
                                properties:
                                  claim:
                                    description: |-
                                      Name of the claim, such as sub; `a.b` is b within a, unless there is a claim of that name. Strings, numbers
                                      and booleans are passed on, and lists of them separated by commas. Without the claim there is no header.
                                    maxLength: 256
                                    minLength: 1
                                    type: string
                                  header:
                                    description: Name of the header.
                                    maxLength: 128
                                    minLength: 1
                                    pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                                    type: string
                                required:
                                - claim
                                - header
                                type: object
                              maxItems: 16
                              type: array
                              x-kubernetes-list-type: atomic
                            forward:
                              description: 'Whether the backend gets the token too.
                                Default: true.'
                              type: boolean
                            header:
                              description: 'Header with the token. In Authorization
                                it follows `Bearer`, in others it may. Default: Authorization.'
                              maxLength: 128
                              minLength: 1
                              pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                              type: string
                            issuer:
                              description: 'Issuer of the token: its claim `iss` must
                                be equal to this.'
                              maxLength: 512
                              minLength: 1
                              type: string
                            jwks:
                              description: The keys that the issuer signs with.
                              properties:
                                refresh:
                                  description: 'How often the key set is fetched from
                                    url: 10s to 24h. Default: 5m.'
                                  maxLength: 32
                                  pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                                  type: string
                                secret:
                                  description: Secret with the key set. An edit takes
                                    effect within about a minute.
                                  nullable: true
                                  properties:
                                    key:
                                      description: 'Its key with the key set as JSON.
                                        Default: jwks.json.'
                                      maxLength: 253
                                      minLength: 1
                                      pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                                      type: string
                                    name:
                                      description: Name of the Secret.
                                      maxLength: 253
                                      minLength: 1
                                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                      type: string
                                  required:
                                  - name
                                  type: object
                                tls:
                                  description: Which CAs to trust for an https URL.
                                    By default the public ones (Mozilla's).
                                  nullable: true
                                  properties:
                                    caSecret:
                                      description: Secret with the CAs that sign the
                                        certificates of backends. By default the public
                                        CAs (Mozilla's) are trusted.
                                      nullable: true
                                      properties:
                                        key:
                                          description: 'Its key with the certificates
                                            in PEM. Default: ca.crt.'
                                          maxLength: 253
                                          minLength: 1
                                          pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                                          type: string
                                        name:
                                          description: Name of the Secret.
                                          maxLength: 253
                                          minLength: 1
                                          pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                          type: string
                                      required:
                                      - name
                                      type: object
                                    clientCertificateSecret:
                                      description: Secret of type kubernetes.io/tls
                                        with a client certificate, for backends that
                                        require one.
                                      nullable: true
                                      properties:
                                        name:
                                          description: Name of the Secret.
                                          maxLength: 253
                                          minLength: 1
                                          pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                          type: string
                                      required:
                                      - name
                                      type: object
                                    identity:
                                      description: |-
                                        Mutual TLS with pods whose sidecar has a listener with tls.identity: both sides present the identity that the
                                        operator gives them. Only for sites, and for backendTls of TCP listeners.
                                      nullable: true
                                      properties:
                                        accounts:
                                          description: |-
                                            ServiceAccounts that the backends may run as: NAMESPACE/NAME, or NAMESPACE/* for all of a namespace. By
                                            default those of the Services' namespaces; required for addresses and dns.
                                          items:
                                            description: A ServiceAccount as NAMESPACE/NAME,
                                              such as shop/web, or shop/* for all
                                              those of a namespace.
                                            maxLength: 317
                                            pattern: ^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?/(\*|[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*)$
                                            type: string
                                          maxItems: 64
                                          minItems: 1
                                          nullable: true
                                          type: array
                                          x-kubernetes-list-type: atomic
                                      type: object
                                    insecureSkipVerify:
                                      description: 'Encrypts without verifying the
                                        server: anyone in between can read and change
                                        everything. Only for tests. Default: false.'
                                      type: boolean
                                    maxVersion:
                                      description: Newest TLS version to use.
                                      enum:
                                      - TLSv1.2
                                      - TLSv1.3
                                      type: string
                                    minVersion:
                                      description: Oldest TLS version to use.
                                      enum:
                                      - TLSv1.2
                                      - TLSv1.3
                                      type: string
                                    serverName:
                                      description: |-
                                        Name that the backends' certificates must have, also sent as SNI. By default the DNS name that the backend was
                                        found by, `NAME.NAMESPACE.svc` for a Service, or the address for a static one.
                                      maxLength: 253
                                      nullable: true
                                      pattern: ^[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?$
                                      type: string
                                  type: object
                                  x-kubernetes-validations:
                                  - message: 'caSecret cannot be used with insecureSkipVerify,
                                      which verifies nothing: remove one of them'
                                    rule: '!(has(self.insecureSkipVerify) ? self.insecureSkipVerify
                                      : false) || !has(self.caSecret)'
                                  - message: minVersion must not be newer than maxVersion
                                    rule: '!has(self.minVersion) || !has(self.maxVersion)
                                      || self.minVersion <= self.maxVersion'
                                  - message: 'identity cannot be used with caSecret,
                                      clientCertificateSecret or insecureSkipVerify:
                                      remove them'
                                    rule: '!has(self.identity) || !(has(self.caSecret)
                                      || has(self.clientCertificateSecret) || (has(self.insecureSkipVerify)
                                      ? self.insecureSkipVerify : false))'
                                url:
                                  description: |-
                                    URL of the key set. It is fetched at the start, every `refresh`, and when a token names an unknown key, at
                                    most every 10 s. Until the first success, requests with a token get 503; after that the last good set stays in
                                    use, however long the server fails.
                                  maxLength: 2048
                                  nullable: true
                                  pattern: ^https?://([A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?|\[(([0-9A-Fa-f]{1,4}:){7}[0-9A-Fa-f]{1,4}|([0-9A-Fa-f]{1,4}:){1,7}:|([0-9A-Fa-f]{1,4}:){1,6}:[0-9A-Fa-f]{1,4}|([0-9A-Fa-f]{1,4}:){1,5}(:[0-9A-Fa-f]{1,4}){2}|([0-9A-Fa-f]{1,4}:){1,4}(:[0-9A-Fa-f]{1,4}){3}|([0-9A-Fa-f]{1,4}:){1,3}(:[0-9A-Fa-f]{1,4}){4}|([0-9A-Fa-f]{1,4}:){1,2}(:[0-9A-Fa-f]{1,4}){5}|[0-9A-Fa-f]{1,4}:(:[0-9A-Fa-f]{1,4}){6}|:(:[0-9A-Fa-f]{1,4}){1,7}|::|(([0-9A-Fa-f]{1,4}:){6}|::([0-9A-Fa-f]{1,4}:){0,5}|([0-9A-Fa-f]{1,4}:){1,5}:|([0-9A-Fa-f]{1,4}:){1,4}:[0-9A-Fa-f]{1,4}:|([0-9A-Fa-f]{1,4}:){1,3}(:[0-9A-Fa-f]{1,4}){2}:|([0-9A-Fa-f]{1,4}:){1,2}(:[0-9A-Fa-f]{1,4}){3}:|[0-9A-Fa-f]{1,4}:(:[0-9A-Fa-f]{1,4}){4}:)(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])(\.(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])){3})\])(:(6553[0-5]|655[0-2][0-9]|65[0-4][0-9]{2}|6[0-4][0-9]{3}|[1-5][0-9]{4}|[1-9][0-9]{0,3}))?(/[!$-;=?-\[\]^_a-z~]*)?$
                                  type: string
                              type: object
                              x-kubernetes-validations:
                              - message: exactly one of secret and url is required
                                rule: has(self.secret) != has(self.url)
                              - message: tls needs an https URL
                                rule: '!has(self.tls) || (has(self.url) && self.url.startsWith(''https://''))'
                              - message: 'tls.identity is only for backends of sites
                                  and TCP listeners: remove it'
                                rule: '!has(self.tls) || !has(self.tls.identity)'
                              - message: refresh must be 10s to 24h
                                rule: 'duration((has(self.refresh) ? self.refresh
                                  : ''5m'')) >= duration(''10s'') && duration((has(self.refresh)
                                  ? self.refresh : ''5m'')) <= duration(''24h'')'
                            leeway:
                              description: 'How far the clocks of issuer and sidecar
                                may differ; at most 10m. Default: 30s.'
                              maxLength: 32
                              pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                              type: string
                          required:
                          - issuer
                          - jwks
                          type: object
                          x-kubernetes-validations:
                          - message: leeway must be at most 10m
                            rule: 'duration((has(self.leeway) ? self.leeway : ''30s''))
                              <= duration(''10m'')'
                        oidc:
                          description: Has people log in with their browser.
                          nullable: true
                          properties:
                            claimHeaders:
                              description: |-
                                Headers that tell the backend the value of claims, in addition to X-Forwarded-User (the claim sub), -Email, -Groups
                                and -Preferred-Username. The client's own headers of these names are always removed.
                              items:
                                description: A claim, and the header that passes it
                                  to the backend.
                                properties:
                                  claim:
                                    description: |-
                                      Name of the claim, such as sub; `a.b` is b within a, unless there is a claim of that name. Strings, numbers
                                      and booleans are passed on, and lists of them separated by commas. Without the claim there is no header.
                                    maxLength: 256
                                    minLength: 1
                                    type: string
                                  header:
                                    description: Name of the header.
                                    maxLength: 128
                                    minLength: 1
                                    pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                                    type: string
                                required:
                                - claim
                                - header
                                type: object
                              maxItems: 16
                              type: array
                              x-kubernetes-list-type: atomic
                            clientSecret:
                              description: |-
                                Secret with three keys: client-id and client-secret, by which the issuer knows this client, and cookie-secret, which
                                sessions are sealed with: at least 16 characters, as `openssl rand -hex 32` prints them. To replace a cookie
                                secret, write the new one on a line above it. An edit takes effect within about a minute.
                              properties:
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                  type: string
                              required:
                              - name
                              type: object
                            cookieDomain:
                              description: |-
                                Domain whose hosts share the session, such as example.com. By default only the host that the user has logged in
                                at has it.
                              maxLength: 253
                              nullable: true
                              pattern: ^[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?$
                              type: string
                            forwardAccessToken:
                              description: Whether the backend gets the access token,
                                in X-Forwarded-Access-Token.
                              type: boolean
                            forwardIdToken:
                              description: Whether the backend gets the ID token,
                                in Authorization after `Bearer`.
                              type: boolean
                            issuer:
                              description: 'Issuer, as it calls itself: its configuration
                                is at /.well-known/openid-configuration below this
                                URL.'
                              maxLength: 2048
                              pattern: ^https?://([A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?|\[(([0-9A-Fa-f]{1,4}:){7}[0-9A-Fa-f]{1,4}|([0-9A-Fa-f]{1,4}:){1,7}:|([0-9A-Fa-f]{1,4}:){1,6}:[0-9A-Fa-f]{1,4}|([0-9A-Fa-f]{1,4}:){1,5}(:[0-9A-Fa-f]{1,4}){2}|([0-9A-Fa-f]{1,4}:){1,4}(:[0-9A-Fa-f]{1,4}){3}|([0-9A-Fa-f]{1,4}:){1,3}(:[0-9A-Fa-f]{1,4}){4}|([0-9A-Fa-f]{1,4}:){1,2}(:[0-9A-Fa-f]{1,4}){5}|[0-9A-Fa-f]{1,4}:(:[0-9A-Fa-f]{1,4}){6}|:(:[0-9A-Fa-f]{1,4}){1,7}|::|(([0-9A-Fa-f]{1,4}:){6}|::([0-9A-Fa-f]{1,4}:){0,5}|([0-9A-Fa-f]{1,4}:){1,5}:|([0-9A-Fa-f]{1,4}:){1,4}:[0-9A-Fa-f]{1,4}:|([0-9A-Fa-f]{1,4}:){1,3}(:[0-9A-Fa-f]{1,4}){2}:|([0-9A-Fa-f]{1,4}:){1,2}(:[0-9A-Fa-f]{1,4}){3}:|[0-9A-Fa-f]{1,4}:(:[0-9A-Fa-f]{1,4}){4}:)(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])(\.(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])){3})\])(:(6553[0-5]|655[0-2][0-9]|65[0-4][0-9]{2}|6[0-4][0-9]{3}|[1-5][0-9]{4}|[1-9][0-9]{0,3}))?(/[!$-;=?-\[\]^_a-z~]*)?$
                              type: string
                            redirectHosts:
                              description: |-
                                Other hosts that a browser may be sent to after login or sign-out: names, or `*.example.com` for all below
                                one. With `:8443` behind it, a name is meant at that port, and with `:*` at any.
                              items:
                                description: A host such as a.example.com, *.example.com
                                  for all below that one, a.example.com:8443, or a.example.com:*
                                  for any port.
                                maxLength: 253
                                pattern: ^(\*\.)?[a-z0-9_]([-a-z0-9_]{0,61}[a-z0-9_])?(\.[a-z0-9_]([-a-z0-9_]{0,61}[a-z0-9_])?)*(:(6553[0-5]|655[0-2][0-9]|65[0-4][0-9]{2}|6[0-4][0-9]{3}|[1-5][0-9]{4}|[1-9][0-9]{0,3}|\*))?$
                                type: string
                              maxItems: 64
                              type: array
                              x-kubernetes-list-type: atomic
                            redirectUrl:
                              description: |-
                                URL that the issuer sends browsers back to. By default /oauth2/callback at the host of the request. Set it if a
                                proxy in front of the listener changes the host.
                              maxLength: 2048
                              nullable: true
                              pattern: ^https?://([A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?|\[(([0-9A-Fa-f]{1,4}:){7}[0-9A-Fa-f]{1,4}|([0-9A-Fa-f]{1,4}:){1,7}:|([0-9A-Fa-f]{1,4}:){1,6}:[0-9A-Fa-f]{1,4}|([0-9A-Fa-f]{1,4}:){1,5}(:[0-9A-Fa-f]{1,4}){2}|([0-9A-Fa-f]{1,4}:){1,4}(:[0-9A-Fa-f]{1,4}){3}|([0-9A-Fa-f]{1,4}:){1,3}(:[0-9A-Fa-f]{1,4}){4}|([0-9A-Fa-f]{1,4}:){1,2}(:[0-9A-Fa-f]{1,4}){5}|[0-9A-Fa-f]{1,4}:(:[0-9A-Fa-f]{1,4}){6}|:(:[0-9A-Fa-f]{1,4}){1,7}|::|(([0-9A-Fa-f]{1,4}:){6}|::([0-9A-Fa-f]{1,4}:){0,5}|([0-9A-Fa-f]{1,4}:){1,5}:|([0-9A-Fa-f]{1,4}:){1,4}:[0-9A-Fa-f]{1,4}:|([0-9A-Fa-f]{1,4}:){1,3}(:[0-9A-Fa-f]{1,4}){2}:|([0-9A-Fa-f]{1,4}:){1,2}(:[0-9A-Fa-f]{1,4}){3}:|[0-9A-Fa-f]{1,4}:(:[0-9A-Fa-f]{1,4}){4}:)(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])(\.(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])){3})\])(:(6553[0-5]|655[0-2][0-9]|65[0-4][0-9]{2}|6[0-4][0-9]{3}|[1-5][0-9]{4}|[1-9][0-9]{0,3}))?(/[!$-;=?-\[\]^_a-z~]*)?$
                              type: string
                            refresh:
                              description: |-
                                Time after which the issuer is asked whether the session goes on, and who the user is now: 1m to 8760h. Without it, a
                                session goes on for all of its lifetime.
                              maxLength: 32
                              nullable: true
                              pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                              type: string
                            scopes:
                              description: |-
                                What the issuer is asked for. By default openid, email and profile. Many issuers allow `refresh` only with
                                offline_access.
                              items:
                                maxLength: 128
                                minLength: 1
                                pattern: ^[^\x00-\x1F\x7F]+$
                                type: string
                              maxItems: 16
                              type: array
                              x-kubernetes-list-type: atomic
                            sessionLifetime:
                              description: 'Time after which a user has to log in
                                again: 1m to 8760h. Default: 168h.'
                              maxLength: 32
                              pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                              type: string
                            tls:
                              description: Which CAs to trust for an issuer with https.
                                By default the public ones (Mozilla's).
                              nullable: true
                              properties:
                                caSecret:
                                  description: Secret with the CAs that sign the certificates
                                    of backends. By default the public CAs (Mozilla's)
                                    are trusted.
                                  nullable: true
                                  properties:
                                    key:
                                      description: 'Its key with the certificates
                                        in PEM. Default: ca.crt.'
                                      maxLength: 253
                                      minLength: 1
                                      pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                                      type: string
                                    name:
                                      description: Name of the Secret.
                                      maxLength: 253
                                      minLength: 1
                                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                      type: string
                                  required:
                                  - name
                                  type: object
                                clientCertificateSecret:
                                  description: Secret of type kubernetes.io/tls with
                                    a client certificate, for backends that require
                                    one.
                                  nullable: true
                                  properties:
                                    name:
                                      description: Name of the Secret.
                                      maxLength: 253
                                      minLength: 1
                                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                      type: string
                                  required:
                                  - name
                                  type: object
                                identity:
                                  description: |-
                                    Mutual TLS with pods whose sidecar has a listener with tls.identity: both sides present the identity that the
                                    operator gives them. Only for sites, and for backendTls of TCP listeners.
                                  nullable: true
                                  properties:
                                    accounts:
                                      description: |-
                                        ServiceAccounts that the backends may run as: NAMESPACE/NAME, or NAMESPACE/* for all of a namespace. By
                                        default those of the Services' namespaces; required for addresses and dns.
                                      items:
                                        description: A ServiceAccount as NAMESPACE/NAME,
                                          such as shop/web, or shop/* for all those
                                          of a namespace.
                                        maxLength: 317
                                        pattern: ^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?/(\*|[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*)$
                                        type: string
                                      maxItems: 64
                                      minItems: 1
                                      nullable: true
                                      type: array
                                      x-kubernetes-list-type: atomic
                                  type: object
                                insecureSkipVerify:
                                  description: 'Encrypts without verifying the server:
                                    anyone in between can read and change everything.
                                    Only for tests. Default: false.'
                                  type: boolean
                                maxVersion:
                                  description: Newest TLS version to use.
                                  enum:
                                  - TLSv1.2
                                  - TLSv1.3
                                  type: string
                                minVersion:
                                  description: Oldest TLS version to use.
                                  enum:
                                  - TLSv1.2
                                  - TLSv1.3
                                  type: string
                                serverName:
                                  description: |-
                                    Name that the backends' certificates must have, also sent as SNI. By default the DNS name that the backend was
                                    found by, `NAME.NAMESPACE.svc` for a Service, or the address for a static one.
                                  maxLength: 253
                                  nullable: true
                                  pattern: ^[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?$
                                  type: string
                              type: object
                              x-kubernetes-validations:
                              - message: 'caSecret cannot be used with insecureSkipVerify,
                                  which verifies nothing: remove one of them'
                                rule: '!(has(self.insecureSkipVerify) ? self.insecureSkipVerify
                                  : false) || !has(self.caSecret)'
                              - message: minVersion must not be newer than maxVersion
                                rule: '!has(self.minVersion) || !has(self.maxVersion)
                                  || self.minVersion <= self.maxVersion'
                              - message: 'identity cannot be used with caSecret, clientCertificateSecret
                                  or insecureSkipVerify: remove them'
                                rule: '!has(self.identity) || !(has(self.caSecret)
                                  || has(self.clientCertificateSecret) || (has(self.insecureSkipVerify)
                                  ? self.insecureSkipVerify : false))'
                          required:
                          - clientSecret
                          - issuer
                          type: object
                          x-kubernetes-validations:
                          - message: tls needs an issuer with https
                            rule: '!has(self.tls) || self.issuer.startsWith(''https://'')'
                          - message: 'tls.identity is only for backends of sites and
                              TCP listeners: remove it'
                            rule: '!has(self.tls) || !has(self.tls.identity)'
                          - message: 'scopes must have openid: without it the issuer
                              does not say who logs in'
                            rule: '!has(self.scopes) || ''openid'' in self.scopes'
                          - message: redirectUrl must have no query
                            rule: '!has(self.redirectUrl) || !self.redirectUrl.contains(''?'')'
                          - message: sessionLifetime and refresh must be 1m to 8760h
                            rule: 'duration((has(self.sessionLifetime) ? self.sessionLifetime
                              : ''168h'')) >= duration(''1m'') && duration((has(self.sessionLifetime)
                              ? self.sessionLifetime : ''168h'')) <= duration(''8760h'')
                              && (!has(self.refresh) || (duration(self.refresh) >=
                              duration(''1m'') && duration(self.refresh) <= duration(''8760h'')))'
                        public:
                          description: |-
                            Requests that are let in without authentication: those that match any of these. A path that servers may read in several
                            ways, such as one with `//` or `%2F`, never matches.
                          items:
                            description: Requests with this path and this method.
                            properties:
                              method:
                                description: The method, in upper case. By default
                                  any.
                                enum:
                                - GET
                                - HEAD
                                - POST
                                - PUT
                                - DELETE
                                - CONNECT
                                - OPTIONS
                                - TRACE
                                - PATCH
                                - null
                                nullable: true
                                type: string
                              path:
                                description: The path, without the query. By default
                                  any.
                                properties:
                                  type:
                                    description: |-
                                      PathPrefix, the default: this path and those below it, so that `/v2` matches `/v2/a` and not `/v2a`. Exact: this
                                      path. RegularExpression: paths that the expression matches from beginning to end.
                                    enum:
                                    - Exact
                                    - PathPrefix
                                    - RegularExpression
                                    type: string
                                  value:
                                    description: The path or expression; by default
                                      `/`.
                                    maxLength: 128
                                    minLength: 1
                                    type: string
                                type: object
                                x-kubernetes-validations:
                                - message: value must be a path that begins with /,
                                    without //, /../, query or fragment
                                  rule: (has(self.type) && self.type == 'RegularExpression')
                                    || !has(self.value) || (self.value.startsWith('/')
                                    && !self.value.matches('//|/[.]{1,2}(/|$)|[#?]'))
                                - message: value must be a regular expression in the
                                    syntax of RE2
                                  rule: '!has(self.type) || self.type != ''RegularExpression''
                                    || !has(self.value) || (''''.matches(self.value)
                                    ? true : true)'
                            type: object
                            x-kubernetes-validations:
                            - message: 'a path other than / or a method is required:
                                nothing would be protected'
                              rule: has(self.method) || (has(self.path) && has(self.path.value)
                                && self.path.value != '/') || (has(self.path) && has(self.path.type)
                                && self.path.type == 'Exact')
                          maxItems: 32
                          type: array
                          x-kubernetes-list-type: atomic
                      type: object
                      x-kubernetes-validations:
                      - message: at least one of apiKeys, jwt, basic, oidc, external
                          and clientCertificates is required
                        rule: 'has(self.apiKeys) || has(self.jwt) || has(self.basic)
                          || has(self.oidc) || has(self.external) || (has(self.clientCertificates)
                          ? self.clientCertificates : false)'
                      - message: apiKeys and jwt must use different headers
                        rule: '!has(self.apiKeys) || !has(self.jwt) || (has(self.apiKeys.header)
                          ? self.apiKeys.header : ''X-Api-Key'').lowerAscii() != (has(self.jwt.header)
                          ? self.jwt.header : ''Authorization'').lowerAscii()'
                      - message: apiKeys must use another header than Authorization,
                          which basic has
                        rule: '!has(self.apiKeys) || !has(self.basic) || (has(self.apiKeys.header)
                          ? self.apiKeys.header : ''X-Api-Key'').lowerAscii() != ''authorization'''
                      - message: 'oidc and external cannot be used together: both
                          decide about clients without credentials'
                        rule: '!has(self.oidc) || !has(self.external)'
                      - message: claims need jwt or oidc, because only tokens have
                          them
                        rule: has(self.jwt) || has(self.oidc) || !has(self.allow)
                          || self.allow.all(rule, !has(rule.claims))
                    backendLimits:
                      description: |-
                        Limits of what this sidecar sends to one backend at once. A full backend is skipped; if all are full, requests
                        get 503 with Retry-After at once. Without a number there is no limit.
                      properties:
                        maxConnections:
                          description: Open connections to one backend, including
                            idle ones.
                          maximum: 1000000
                          minimum: 1
                          nullable: true
                          type: integer
                        maxPending:
                          description: Connections to one backend that are being opened,
                            and the requests that wait for them.
                          maximum: 1000000
                          minimum: 1
                          nullable: true
                          type: integer
                        maxRequests:
                          description: Requests in flight at one backend.
                          maximum: 1000000
                          minimum: 1
                          nullable: true
                          type: integer
                      type: object
                    balance:
                      description: |-
                        How a backend is chosen for a request. LeastRequest: of two drawn at random, the one with fewer requests in
                        flight. PeakEwma: the same, by requests in flight times recent latency. RoundRobin: one after the other.
                        Random: any. HeaderHash: the same one for the same value of hashHeader (sticky sessions); requests without
                        that header are balanced by LeastRequest. Default: LeastRequest.
                      enum:
                      - LeastRequest
                      - PeakEwma
                      - RoundRobin
                      - Random
                      - HeaderHash
                      type: string
                    cache:
                      description: |-
                        Caches responses in a nearby S3 bucket. The backends authorise every request, and confirm that the cached
                        response is current, except below publicPrefixes.
                      nullable: true
                      properties:
                        addressing:
                          description: |-
                            Where requests to the store name the bucket. Path: in the path, which most services accept. VirtualHost: in the host,
                            `BUCKET.HOST`.
                          enum:
                          - Path
                          - VirtualHost
                          type: string
                        bucket:
                          description: An existing bucket of the store.
                          maxLength: 63
                          pattern: ^[a-z0-9][-.a-z0-9]{1,61}[a-z0-9]$
                          type: string
                        caSecret:
                          description: Secret with the CAs that sign the store's certificate.
                            By default the public CAs (Mozilla's) are trusted.
                          nullable: true
                          properties:
                            key:
                              description: 'Its key with the certificates in PEM.
                                Default: ca.crt.'
                              maxLength: 253
                              minLength: 1
                              pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                              type: string
                            name:
                              description: Name of the Secret.
                              maxLength: 253
                              minLength: 1
                              pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                              type: string
                          required:
                          - name
                          type: object
                        capacity:
                          anyOf:
                          - {}
                          - {}
                          description: 'Total size of cached responses. The least
                            recently read ones are deleted first. Default: 100Gi.'
                          maxLength: 24
                          maximum: 999999999
                          minimum: 0
                          nullable: true
                          pattern: ^[0-9]{1,9}(\.[0-9]{1,9})?(k|M|G|T|Ki|Mi|Gi|Ti)?$
                          x-kubernetes-int-or-string: true
                        credentialsSecret:
                          description: |-
                            Secret with sealKey, at least 16 random bytes that encrypt cached responses, such as `openssl rand -base64 32`
                            makes. Without it nothing is cached. accessKey and secretKey are those of the store's user; without them the
                            pod's web identity is used.
                          properties:
                            name:
                              description: Name of the Secret.
                              maxLength: 253
                              minLength: 1
                              pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                              type: string
                          required:
                          - name
                          type: object
                        endpoint:
                          description: URL of the store, any service that speaks S3,
                            such as `http://minio-cache.storage:9000`.
                          maxLength: 2048
                          pattern: ^https?://([A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?|\[(([0-9A-Fa-f]{1,4}:){7}[0-9A-Fa-f]{1,4}|([0-9A-Fa-f]{1,4}:){1,7}:|([0-9A-Fa-f]{1,4}:){1,6}:[0-9A-Fa-f]{1,4}|([0-9A-Fa-f]{1,4}:){1,5}(:[0-9A-Fa-f]{1,4}){2}|([0-9A-Fa-f]{1,4}:){1,4}(:[0-9A-Fa-f]{1,4}){3}|([0-9A-Fa-f]{1,4}:){1,3}(:[0-9A-Fa-f]{1,4}){4}|([0-9A-Fa-f]{1,4}:){1,2}(:[0-9A-Fa-f]{1,4}){5}|[0-9A-Fa-f]{1,4}:(:[0-9A-Fa-f]{1,4}){6}|:(:[0-9A-Fa-f]{1,4}){1,7}|::|(([0-9A-Fa-f]{1,4}:){6}|::([0-9A-Fa-f]{1,4}:){0,5}|([0-9A-Fa-f]{1,4}:){1,5}:|([0-9A-Fa-f]{1,4}:){1,4}:[0-9A-Fa-f]{1,4}:|([0-9A-Fa-f]{1,4}:){1,3}(:[0-9A-Fa-f]{1,4}){2}:|([0-9A-Fa-f]{1,4}:){1,2}(:[0-9A-Fa-f]{1,4}){3}:|[0-9A-Fa-f]{1,4}:(:[0-9A-Fa-f]{1,4}){4}:)(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])(\.(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])){3})\])(:(6553[0-5]|655[0-2][0-9]|65[0-4][0-9]{2}|6[0-4][0-9]{3}|[1-5][0-9]{4}|[1-9][0-9]{0,3}))?(/[!$-;=?-\[\]^_a-z~]*)?$
                          type: string
                        fillMemory:
                          anyOf:
                          - {}
                          - {}
                          description: |-
                            Memory for all responses on their way into the store. A response that the store accepts too slowly is not
                            cached. Default: 32Mi.
                          maxLength: 24
                          maximum: 999999999
                          minimum: 0
                          nullable: true
                          pattern: ^[0-9]{1,9}(\.[0-9]{1,9})?(k|M|G|T|Ki|Mi|Gi|Ti)?$
                          x-kubernetes-int-or-string: true
                        kmsObjects:
                          description: |-
                            What to do with objects that the backend encrypts with a KMS key. Bypass: they are not cached, because S3 may
                            confirm one to a client that may not decrypt it. Allow: they are cached, and every client that may read the
                            object gets it.
                          enum:
                          - Bypass
                          - Allow
                          type: string
                        maxSize:
                          anyOf:
                          - {}
                          - {}
                          description: 'Larger responses are not cached. At most 4Gi.
                            Default: 4Gi.'
                          maxLength: 24
                          maximum: 999999999
                          minimum: 0
                          nullable: true
                          pattern: ^[0-9]{1,9}(\.[0-9]{1,9})?(k|M|G|T|Ki|Mi|Gi|Ti)?$
                          x-kubernetes-int-or-string: true
                        minSize:
                          anyOf:
                          - {}
                          - {}
                          description: 'Smaller responses are not cached: a backend
                            sends them as quickly. Default: 1Mi.'
                          maxLength: 24
                          maximum: 999999999
                          minimum: 0
                          nullable: true
                          pattern: ^[0-9]{1,9}(\.[0-9]{1,9})?(k|M|G|T|Ki|Mi|Gi|Ti)?$
                          x-kubernetes-int-or-string: true
                        publicPrefixes:
                          description: |-
                            Path prefixes, `/PATH` or `HOST/PATH`, that every client of the listener may read. Below them, fresh responses
                            (by Cache-Control or Expires) are served without asking the backends, and stale ones while no backend
                            responds. A prefix without a host only applies to requests to an IP address or localhost.
                          items:
                            description: The beginning of a path, with its host or
                              without, such as /public/ or assets.example.com/.
                            maxLength: 1024
                            pattern: ^([A-Za-z0-9][-A-Za-z0-9.]*)?/[^?#\s]*$
                            type: string
                          maxItems: 64
                          type: array
                        region:
                          description: 'Region for which requests to the store are
                            signed. Default: us-east-1.'
                          maxLength: 64
                          minLength: 1
                          type: string
                        timeout:
                          description: 'How long the store may take to begin its response.
                            After that a backend sends it. Default: 250ms.'
                          maxLength: 32
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                      required:
                      - bucket
                      - credentialsSecret
                      - endpoint
                      type: object
                      x-kubernetes-validations:
                      - message: maxSize must be at most 4Gi, because an object is
                          stored in one piece
                        rule: '[(has(self.maxSize) ? self.maxSize : ''4Gi'')].all(most,
                          quantity(string(most)).compareTo(quantity(''4Gi'')) <= 0)'
                      - message: minSize must not be larger than maxSize
                        rule: '[(has(self.minSize) ? self.minSize : ''1Mi'')].all(least,
                          [(has(self.maxSize) ? self.maxSize : ''4Gi'')].all(most,
                          quantity(string(least)).compareTo(quantity(string(most)))
                          <= 0))'
                    downAnswer:
                      description: 'What the application gets when no backend can
                        serve its request. Default: Text.'
                      enum:
                      - Text
                      - BackendDown
                      type: string
                    forwardedHeaders:
                      description: |-
                        Tells backends the client's address: it is added to X-Forwarded-For, and X-Real-IP, X-Forwarded-Host and
                        X-Forwarded-Proto are set if they are missing. For a client on loopback, such as the application, it is the
                        pod's address. Default: false.
                      type: boolean
                    hashHeader:
                      description: Header whose value HeaderHash uses, such as `X-Tenant`.
                      maxLength: 128
                      minLength: 1
                      nullable: true
                      pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                      type: string
                    health:
                      description: Active health checks of every backend of every
                        site. By default a TCP connect every 5 s.
                      properties:
                        enabled:
                          description: |-
                            Whether backends are checked. Without checks, only failed requests take a backend out, for a while
                            (outlierDetection).
                          type: boolean
                        expectedStatuses:
                          description: 'Good status codes, each a code or a range
                            such as `200-299`. Default: [200].'
                          items:
                            anyOf:
                            - {}
                            - {}
                            description: A status code such as 200, or a range of
                              them such as 200-299.
                            maxLength: 7
                            maximum: 599
                            minimum: 100
                            pattern: ^[1-5][0-9]{2}(-[1-5][0-9]{2})?$
                            x-kubernetes-int-or-string: true
                          maxItems: 16
                          minItems: 1
                          type: array
                          x-kubernetes-list-type: atomic
                          x-kubernetes-validations:
                          - message: 'a range must count up: write the smaller code
                              first, as in 200-299'
                            rule: self.all(entry, [entry].all(range, string(range).size()
                              < 7 || string(range).substring(0, 3) <= string(range).substring(4)))
                        followRedirects:
                          description: |-
                            Follows redirects, up to 10, as long as they lead to the same backend. A redirect to another host counts as
                            good.
                          type: boolean
                        grpc:
                          description: |-
                            Asks gRPC's health service (`grpc.health.v1`) instead, which must say SERVING. In HTTP/2, whatever the site's
                            protocol is.
                          nullable: true
                          properties:
                            service:
                              description: Name of the service, such as `shop.Orders`.
                                Without it, the state of the whole server.
                              maxLength: 256
                              minLength: 1
                              nullable: true
                              type: string
                          type: object
                        healthyThreshold:
                          description: 'Successful checks in a row that mark a backend
                            up. Default: 1.'
                          maximum: 100
                          minimum: 1
                          type: integer
                        host:
                          description: Host header of the GET, for servers with several
                            virtual hosts. By default the backend's address.
                          maxLength: 259
                          minLength: 1
                          nullable: true
                          pattern: ^([A-Za-z0-9_.-]+|\[[0-9A-Fa-f:.]+\])(:[0-9]{1,5})?$
                          type: string
                        hostByName:
                          description: 'Without `host`: sends the name that the backend
                            was found by, as a client would, and not its address.'
                          type: boolean
                        initial:
                          description: |-
                            State of a backend before its first check. Up, the default: it takes requests, so that a start is not an
                            outage. Down: it takes none, and if no site has another one, requests wait for that check, up to 1 s.
                          enum:
                          - Up
                          - Down
                          type: string
                        interval:
                          description: 'Time between two checks of a backend. Default:
                            5s.'
                          maxLength: 32
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                        jitterPercent:
                          description: 'Random variation of each interval in percent,
                            so that the checks of many sidecars spread out. Default:
                            10.'
                          maximum: 100
                          minimum: 0
                          type: integer
                        lastSitePath:
                          description: Path for the last site instead of `path`, for
                            example one that only tests what failover needs.
                          maxLength: 1024
                          minLength: 1
                          nullable: true
                          pattern: ^/[!-~]*$
                          type: string
                        optimistic:
                          description: 'Checks a live backend only after a failed
                            request, and regularly only while it is down. Default:
                            false.'
                          type: boolean
                        panic:
                          description: |-
                            If no site has a live backend, sends requests to backends of the last site that accept connections and only
                            fail their checks, because checks may fail everywhere under load. Default: true.
                          type: boolean
                        path:
                          description: Path of an HTTP GET that must return one of
                            `expectedStatuses`. Without a path, the check is a TCP
                            connect.
                          maxLength: 1024
                          minLength: 1
                          nullable: true
                          pattern: ^/[!-~]*$
                          type: string
                        port:
                          description: Port of the check, if it differs from the backend's.
                          maximum: 65535
                          minimum: 1
                          nullable: true
                          type: integer
                        timeout:
                          description: 'Time limit of a check. Default: 2s.'
                          maxLength: 32
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                        unhealthyThreshold:
                          description: 'Failed checks in a row that mark a backend
                            down. Default: 3.'
                          maximum: 100
                          minimum: 1
                          type: integer
                      type: object
                      x-kubernetes-validations:
                      - message: interval and timeout must be longer than zero
                        rule: '(has(self.interval) ? self.interval : ''5s'').matches(''[1-9]'')
                          && (has(self.timeout) ? self.timeout : ''2s'').matches(''[1-9]'')'
                      - message: lastSitePath and host need path, because only HTTP
                          checks have them; grpc has host too, and no path
                        rule: 'has(self.path) ? !has(self.grpc) : !has(self.lastSitePath)
                          && (has(self.grpc) || !has(self.host))'
                    hostnames:
                      description: |-
                        Captures a name that is not a Service's, such as `db.example.com`, at `port`: within the pod it leads to this
                        listener. Its other ports are refused, unless other listeners have them. Write a listener for each name.
                      items:
                        maxLength: 253
                        minLength: 1
                        pattern: ^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?(\.[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?)*$
                        type: string
                      maxItems: 1
                      minItems: 1
                      type: array
                      x-kubernetes-list-type: set
                      x-kubernetes-validations:
                      - message: 'localhost is the pod itself and cannot be captured:
                          write another name'
                        rule: '!(''localhost'' in self)'
                      - message: 'an IP address is called without looking up a name,
                          and cannot be captured: write a name'
                        rule: self.all(name, name.matches('[a-z-]'))
                    http2:
                      description: |-
                        Stream limits, flow-control windows and keepalive of HTTP/2 connections, from clients and to backends. Changes
                        apply to new connections.
                      properties:
                        backendMaxConcurrentStreams:
                          description: |-
                            Max number of concurrent streams on one backend connection before another connection is opened, or fewer if
                            the backend announces a lower limit. The default is 100.
                          maximum: 65536
                          minimum: 1
                          nullable: true
                          type: integer
                        connectionWindow:
                          anyOf:
                          - {}
                          - {}
                          description: Receive window of a client or backend connection,
                            from 64Ki to 1Gi. The default is 8Mi.
                          maxLength: 24
                          maximum: 999999999
                          minimum: 0
                          nullable: true
                          pattern: ^[0-9]{1,9}(\.[0-9]{1,9})?(k|M|G|T|Ki|Mi|Gi|Ti)?$
                          x-kubernetes-int-or-string: true
                        maxConcurrentStreams:
                          description: Max number of concurrent streams on one client
                            connection. The default is 4096.
                          maximum: 65536
                          minimum: 1
                          nullable: true
                          type: integer
                        pingInterval:
                          description: |-
                            Sends a keepalive PING on a backend connection that has calls in flight and has been silent for this long; at
                            least 1s. gRPC servers reject intervals below 5m unless they are configured to allow them. By default no
                            keepalive PING is sent.
                          maxLength: 32
                          nullable: true
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                        pingTimeout:
                          description: Closes the connection if a keepalive PING is
                            not answered within this time. The default is 20s.
                          maxLength: 32
                          nullable: true
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                        streamWindow:
                          anyOf:
                          - {}
                          - {}
                          description: |-
                            Receive window of a stream, on client and backend connections, from 64Ki to 1Gi. Uploads start with 1Mi at most.
                            The sidecar lowers the window while slow readers make data pile up. The default is 4Mi.
                          maxLength: 24
                          maximum: 999999999
                          minimum: 0
                          nullable: true
                          pattern: ^[0-9]{1,9}(\.[0-9]{1,9})?(k|M|G|T|Ki|Mi|Gi|Ti)?$
                          x-kubernetes-int-or-string: true
                      type: object
                      x-kubernetes-validations:
                      - message: streamWindow must be from 64Ki to 1Gi
                        rule: '!has(self.streamWindow) || [self.streamWindow].all(window,
                          quantity(string(window)).compareTo(quantity(''64Ki'')) >=
                          0 && quantity(string(window)).compareTo(quantity(''1Gi''))
                          <= 0)'
                      - message: connectionWindow must be from 64Ki to 1Gi
                        rule: '!has(self.connectionWindow) || [self.connectionWindow].all(window,
                          quantity(string(window)).compareTo(quantity(''64Ki'')) >=
                          0 && quantity(string(window)).compareTo(quantity(''1Gi''))
                          <= 0)'
                      - message: pingInterval must be at least 1s
                        rule: '!has(self.pingInterval) || duration(self.pingInterval)
                          >= duration(''1s'')'
                      - message: pingTimeout must be greater than zero
                        rule: '!has(self.pingTimeout) || duration(self.pingTimeout)
                          > duration(''0s'')'
                    maxBodySize:
                      anyOf:
                      - {}
                      - {}
                      description: |-
                        Largest body of a request, such as 10Mi; 0 allows no body. A larger one gets 413: at once if its
                        Content-Length says so, otherwise when it exceeds the limit, and the request to the backend is broken off.
                        Without it there is no limit.
                      maxLength: 24
                      maximum: 999999999
                      minimum: 0
                      nullable: true
                      pattern: ^[0-9]{1,9}(\.[0-9]{1,9})?(k|M|G|T|Ki|Mi|Gi|Ti)?$
                      x-kubernetes-int-or-string: true
                    name:
                      description: Names the listener in logs, metrics and errors.
                      maxLength: 63
                      minLength: 1
                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                      type: string
                    onClientClose:
                      description: |-
                        What happens to a request whose client has closed its sending side. Answer: the response is sent, as clients
                        expect that only announce the end of their requests. Cancel: the request is cancelled, which saves backends
                        work for clients that have gone. Default: Answer.
                      enum:
                      - Answer
                      - Cancel
                      type: string
                    outlierDetection:
                      description: |-
                        Passive health checks: a backend whose requests fail in a row, while others of its site serve well, is ejected
                        for a while.
                      properties:
                        baseEjectionTime:
                          description: 'How long a backend is ejected the first time.
                            Each further time in a row lasts this much longer. Default:
                            30s.'
                          maxLength: 32
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                        consecutiveErrors:
                          description: 'Failures in a row that eject a backend. 0
                            switches this off. Default: 5.'
                          maximum: 1000
                          minimum: 0
                          type: integer
                        maxEjectedPercent:
                          description: |-
                            Share of the site's usable backends that may be ejected at once, in percent, rounded down: with 50, one of two
                            or three. The last backend of the last site is never ejected. Default: 50.
                          maximum: 100
                          minimum: 0
                          type: integer
                        maxEjectionTime:
                          description: 'Longest time that a backend is ejected. Default:
                            5m.'
                          maxLength: 32
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                      type: object
                      x-kubernetes-validations:
                      - message: baseEjectionTime must be longer than zero and at
                          most maxEjectionTime
                        rule: '(has(self.baseEjectionTime) ? self.baseEjectionTime
                          : ''30s'').matches(''[1-9]'') && duration((has(self.baseEjectionTime)
                          ? self.baseEjectionTime : ''30s'')) <= duration((has(self.maxEjectionTime)
                          ? self.maxEjectionTime : ''5m''))'
                    port:
                      description: Port to listen on; a Unix socket has none. 15470
                        is the sidecar's own.
                      maximum: 65535
                      minimum: 1
                      nullable: true
                      type: integer
                      x-kubernetes-validations:
                      - message: 'port must not be 15470, where the sidecar serves
                          /live, /ready and /metrics: choose another'
                        rule: self != 15470
                    proxyProtocol:
                      description: 'PROXY protocol: the client''s address in front
                        of each connection, as load balancers send it.'
                      properties:
                        accept:
                          description: |-
                            Requires the PROXY protocol, version 1 or 2, from every client; others are disconnected. The address in it counts
                            if trustedProxies has the sender, or is not set: then a client can claim any address.
                          type: boolean
                      type: object
                    rateLimits:
                      description: |-
                        How many requests are let through. A request must be within all limits; others get 429. Without it there are
                        none.
                      items:
                        description: |-
                          Lets a number of requests pass, evenly over time, and responds to others with 429. Each sidecar counts on its
                          own.
                        properties:
                          burst:
                            description: Requests that pass at once after a pause.
                              By default `requests`.
                            maximum: 100000
                            minimum: 1
                            nullable: true
                            type: integer
                          header:
                            description: 'With scope Header: the name of the header,
                              such as X-Tenant. Requests without it count together.'
                            maxLength: 128
                            minLength: 1
                            nullable: true
                            pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                            type: string
                          name:
                            description: Name of the limit in responses, metrics and
                              errors. Unique within the listener.
                            maxLength: 63
                            minLength: 1
                            type: string
                          per:
                            description: 'Period that `requests` applies to; at most
                              24h. Default: 1s.'
                            maxLength: 32
                            pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                            type: string
                          requests:
                            description: Requests that pass in the period `per`.
                            maximum: 1000000
                            minimum: 1
                            type: integer
                          scope:
                            description: |-
                              What is counted together. Listener: all requests. Client: those of one client address, or of one /64 network
                              of IPv6. Header: those with the same value of a header. User: those of one authenticated client, by its name. A sidecar
                              distinguishes about 16,000 clients or values at once. Default: Listener.
                            enum:
                            - Listener
                            - Client
                            - Header
                            - User
                            type: string
                        required:
                        - name
                        - requests
                        type: object
                        x-kubernetes-validations:
                        - message: name must consist of lower-case letters, digits
                            and dashes
                          rule: self.name.matches('^[a-z0-9]([-a-z0-9]*[a-z0-9])?$')
                        - message: 'scope: Header needs header, and header needs scope:
                            Header'
                          rule: '((has(self.scope) ? self.scope : ''Listener'') ==
                            ''Header'') == has(self.header)'
                        - message: per must be longer than zero, and at most 24h
                          rule: 'duration((has(self.per) ? self.per : ''1s'')) > duration(''0s'')
                            && duration((has(self.per) ? self.per : ''1s'')) <= duration(''24h'')'
                      maxItems: 8
                      type: array
                      x-kubernetes-list-map-keys:
                      - name
                      x-kubernetes-list-type: map
                    retries:
                      description: |-
                        Which requests are retried, how often and how soon. When any field other than `slow` is set, a retry may go to
                        the same backend if there is no other. The retry budget still applies.
                      properties:
                        attempts:
                          description: |-
                            Max number of retries after the first try. 0 disables retries of requests that a backend may have processed.
                            The default is 2.
                          maximum: 10
                          minimum: 0
                          nullable: true
                          type: integer
                        backoff:
                          description: |-
                            Minimum delay before a retry. It doubles for each further retry, up to ten times this value, and has jitter.
                            By default there is no delay.
                          maxLength: 32
                          nullable: true
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                        codes:
                          description: HTTP statuses, from 400 to 599, that cause
                            a retry. The default is 502, 503 and 504.
                          items:
                            maximum: 599
                            minimum: 400
                            type: integer
                          maxItems: 200
                          nullable: true
                          type: array
                          x-kubernetes-list-type: atomic
                        grpcCodes:
                          description: |-
                            gRPC statuses, such as UNAVAILABLE, that cause a retry of a gRPC call, whatever `methods` says, if the backend
                            sent the status before any response headers. By default there are none.
                          items:
                            description: A gRPC status other than OK.
                            enum:
                            - CANCELLED
                            - UNKNOWN
                            - INVALID_ARGUMENT
                            - DEADLINE_EXCEEDED
                            - NOT_FOUND
                            - ALREADY_EXISTS
                            - PERMISSION_DENIED
                            - RESOURCE_EXHAUSTED
                            - FAILED_PRECONDITION
                            - ABORTED
                            - OUT_OF_RANGE
                            - UNIMPLEMENTED
                            - INTERNAL
                            - UNAVAILABLE
                            - DATA_LOSS
                            - UNAUTHENTICATED
                            type: string
                          maxItems: 16
                          nullable: true
                          type: array
                          x-kubernetes-list-type: atomic
                        methods:
                          description: |-
                            Methods, in upper case, of requests that may be retried after a backend may have processed them. A body is
                            replayed if it has at most 64 KiB. The default is GET, HEAD and OPTIONS without a body.
                          items:
                            maxLength: 32
                            minLength: 1
                            pattern: ^[A-Z][A-Z0-9_-]*$
                            type: string
                          maxItems: 16
                          nullable: true
                          type: array
                          x-kubernetes-list-type: atomic
                        slow:
                          description: |-
                            Retries a GET or HEAD at another backend whenever its response has not begun within `timeouts.firstByte`: for
                            servers that always begin soon, such as object stores. By default, and with firstByte at 5s, that also takes a
                            sign that the backend is at fault and not the request: a check made then fails, or it has served no request
                            meanwhile while others have.
                          type: boolean
                      type: object
                    routes:
                      description: |-
                        Rules for some of the requests each: what is changed in them, and which sites serve them. With routes, a request
                        that matches none of them gets 404. Without any, all requests go to the sites in failover order.
                      items:
                        description: |-
                          A rule for some of a listener's requests. Of all routes that match, the most specific one counts: an exact path, then a
                          regular expression, then the longest prefix; then a method; then the most headers; then the most query parameters; then the
                          first of the list. A request that matches no route gets 404.
                        properties:
                          backendRefs:
                            description: |-
                              The sites and Services that the requests are split among. Each request goes to one of them, drawn by weight, and is
                              balanced over its backends; retries stay there. Without any, the listener's sites serve the route in their failover
                              order.
                            items:
                              description: One of the listener's sites, or a Service,
                                and its share of a route's requests.
                              properties:
                                canary:
                                  description: |-
                                    Withdraws the site from this route where it fails clearly more requests than the others do: each sidecar that
                                    sees it gives its share to the others, for 5 minutes at first, and longer each time.
                                  type: boolean
                                name:
                                  description: Name of the site; with `port` that
                                    of a Service.
                                  maxLength: 63
                                  minLength: 1
                                  type: string
                                namespace:
                                  description: |-
                                    Namespace of the Service; by default that of the Service that the listener captures, or else the policy's.
                                    Another one must consent with the annotation `sidecar.io/export-to`.
                                  maxLength: 63
                                  minLength: 1
                                  nullable: true
                                  type: string
                                port:
                                  description: |-
                                    Port of the Service, by number. It gets the settings of the listener's first site, and the listener's health
                                    checks. If that site sets no `protocol`, the port's own `appProtocol` applies.
                                  maximum: 65535
                                  minimum: 1
                                  nullable: true
                                  type: integer
                                weight:
                                  description: |-
                                    Share of the route's requests relative to its other sites, however many backends each has. 0 gets none; by default
                                    it is 1.
                                  maximum: 1000000
                                  minimum: 0
                                  type: integer
                              required:
                              - name
                              type: object
                            maxItems: 8
                            minItems: 1
                            type: array
                            x-kubernetes-list-type: atomic
                          filters:
                            description: Changes of requests and responses, or a redirect.
                            items:
                              description: One change, or a redirect. The field that
                                is named after `type` has its settings.
                              properties:
                                requestHeaderModifier:
                                  description: Changes the headers that the backend
                                    gets.
                                  nullable: true
                                  properties:
                                    add:
                                      description: Are added to the headers of the
                                        same name.
                                      items:
                                        properties:
                                          name:
                                            description: Name of the header.
                                            maxLength: 256
                                            minLength: 1
                                            pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                                            type: string
                                          value:
                                            description: Its value.
                                            maxLength: 4096
                                            minLength: 1
                                            pattern: ^[^\x00-\x1F\x7F]+$
                                            type: string
                                        required:
                                        - name
                                        - value
                                        type: object
                                      maxItems: 16
                                      type: array
                                      x-kubernetes-list-map-keys:
                                      - name
                                      x-kubernetes-list-type: map
                                    remove:
                                      description: Names of headers that are left
                                        out.
                                      items:
                                        maxLength: 256
                                        minLength: 1
                                        pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                                        type: string
                                      maxItems: 16
                                      type: array
                                      x-kubernetes-list-type: set
                                    set:
                                      description: Replace all headers of the same
                                        name.
                                      items:
                                        properties:
                                          name:
                                            description: Name of the header.
                                            maxLength: 256
                                            minLength: 1
                                            pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                                            type: string
                                          value:
                                            description: Its value.
                                            maxLength: 4096
                                            minLength: 1
                                            pattern: ^[^\x00-\x1F\x7F]+$
                                            type: string
                                        required:
                                        - name
                                        - value
                                        type: object
                                      maxItems: 16
                                      type: array
                                      x-kubernetes-list-map-keys:
                                      - name
                                      x-kubernetes-list-type: map
                                  type: object
                                  x-kubernetes-validations:
                                  - message: headers that say how a message is to
                                      be read cannot be changed, nor can Host, for
                                      which there is URLRewrite
                                    rule: '[has(self.set) ? self.set.map(h, h.name)
                                      : [], has(self.add) ? self.add.map(h, h.name)
                                      : [], has(self.remove) ? self.remove : []].all(names,
                                      names.all(n, !n.matches(''^(?i)(connection|content-length|host|keep-alive|proxy-connection|te|trailer|transfer-encoding|upgrade)$'')))'
                                requestMirror:
                                  description: Sends copies of the requests to another
                                    site too.
                                  nullable: true
                                  properties:
                                    backendRef:
                                      description: The site or Service that gets the
                                        copies.
                                      properties:
                                        name:
                                          description: Name of the site; with `port`
                                            that of a Service.
                                          maxLength: 63
                                          minLength: 1
                                          type: string
                                        namespace:
                                          description: Namespace of the Service, as
                                            in `backendRefs`.
                                          maxLength: 63
                                          minLength: 1
                                          nullable: true
                                          type: string
                                        port:
                                          description: Port of the Service, by number.
                                          maximum: 65535
                                          minimum: 1
                                          nullable: true
                                          type: integer
                                      required:
                                      - name
                                      type: object
                                    credentials:
                                      description: Leaves `Authorization` and `Cookie`
                                        in the copies.
                                      type: boolean
                                    fraction:
                                      description: The same as a fraction, which can
                                        be smaller.
                                      nullable: true
                                      properties:
                                        denominator:
                                          description: Of so many; by default 100.
                                          maximum: 1000000
                                          minimum: 1
                                          type: integer
                                        numerator:
                                          description: So many requests are copied.
                                          maximum: 1000000
                                          minimum: 0
                                          type: integer
                                      required:
                                      - numerator
                                      type: object
                                    percent:
                                      description: How many of 100 requests are copied;
                                        by default all.
                                      maximum: 100
                                      minimum: 0
                                      nullable: true
                                      type: integer
                                  required:
                                  - backendRef
                                  type: object
                                  x-kubernetes-validations:
                                  - message: 'percent and fraction say the same: write
                                      one of them'
                                    rule: '!has(self.percent) || !has(self.fraction)'
                                  - message: 'fraction must not be more than 1: lower
                                      numerator, or raise denominator'
                                    rule: '!has(self.fraction) || self.fraction.numerator
                                      <= (has(self.fraction.denominator) ? self.fraction.denominator
                                      : 100)'
                                requestRedirect:
                                  description: Sends the client to another URL.
                                  nullable: true
                                  properties:
                                    hostname:
                                      description: Name of the server, without a port.
                                      maxLength: 253
                                      nullable: true
                                      pattern: ^[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?$
                                      type: string
                                    path:
                                      description: Another path.
                                      nullable: true
                                      properties:
                                        replaceFullPath:
                                          description: Replaces the whole path.
                                          maxLength: 1024
                                          nullable: true
                                          pattern: ^/[!$-;=@-~]*$
                                          type: string
                                        replacePrefixMatch:
                                          description: Replaces the part of the path
                                            that the match's prefix stands for.
                                          maxLength: 1024
                                          nullable: true
                                          pattern: ^/[!$-;=@-~]*$
                                          type: string
                                        type:
                                          description: ReplaceFullPath or ReplacePrefixMatch.
                                          enum:
                                          - ReplaceFullPath
                                          - ReplacePrefixMatch
                                          type: string
                                      required:
                                      - type
                                      type: object
                                      x-kubernetes-validations:
                                      - message: path needs the field that is named
                                          after its type, and no other
                                        rule: has(self.replaceFullPath) == (self.type
                                          == 'ReplaceFullPath') && has(self.replacePrefixMatch)
                                          == (self.type == 'ReplacePrefixMatch')
                                    port:
                                      description: By default that of the new scheme,
                                        and without one the port that the client asked
                                        for.
                                      maximum: 65535
                                      minimum: 1
                                      nullable: true
                                      type: integer
                                    scheme:
                                      description: '`http` or `https`.'
                                      enum:
                                      - http
                                      - https
                                      - null
                                      nullable: true
                                      type: string
                                    statusCode:
                                      description: 301, 302, 303, 307 or 308; by default
                                        302.
                                      enum:
                                      - 301
                                      - 302
                                      - 303
                                      - 307
                                      - 308
                                      maximum: 65535
                                      minimum: 0
                                      type: integer
                                  type: object
                                responseHeaderModifier:
                                  description: Changes the headers that the client
                                    gets.
                                  nullable: true
                                  properties:
                                    add:
                                      description: Are added to the headers of the
                                        same name.
                                      items:
                                        properties:
                                          name:
                                            description: Name of the header.
                                            maxLength: 256
                                            minLength: 1
                                            pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                                            type: string
                                          value:
                                            description: Its value.
                                            maxLength: 4096
                                            minLength: 1
                                            pattern: ^[^\x00-\x1F\x7F]+$
                                            type: string
                                        required:
                                        - name
                                        - value
                                        type: object
                                      maxItems: 16
                                      type: array
                                      x-kubernetes-list-map-keys:
                                      - name
                                      x-kubernetes-list-type: map
                                    remove:
                                      description: Names of headers that are left
                                        out.
                                      items:
                                        maxLength: 256
                                        minLength: 1
                                        pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                                        type: string
                                      maxItems: 16
                                      type: array
                                      x-kubernetes-list-type: set
                                    set:
                                      description: Replace all headers of the same
                                        name.
                                      items:
                                        properties:
                                          name:
                                            description: Name of the header.
                                            maxLength: 256
                                            minLength: 1
                                            pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                                            type: string
                                          value:
                                            description: Its value.
                                            maxLength: 4096
                                            minLength: 1
                                            pattern: ^[^\x00-\x1F\x7F]+$
                                            type: string
                                        required:
                                        - name
                                        - value
                                        type: object
                                      maxItems: 16
                                      type: array
                                      x-kubernetes-list-map-keys:
                                      - name
                                      x-kubernetes-list-type: map
                                  type: object
                                  x-kubernetes-validations:
                                  - message: headers that say how a message is to
                                      be read cannot be changed, nor can Host, for
                                      which there is URLRewrite
                                    rule: '[has(self.set) ? self.set.map(h, h.name)
                                      : [], has(self.add) ? self.add.map(h, h.name)
                                      : [], has(self.remove) ? self.remove : []].all(names,
                                      names.all(n, !n.matches(''^(?i)(connection|content-length|host|keep-alive|proxy-connection|te|trailer|transfer-encoding|upgrade)$'')))'
                                type:
                                  description: What the filter does.
                                  enum:
                                  - RequestHeaderModifier
                                  - ResponseHeaderModifier
                                  - RequestRedirect
                                  - URLRewrite
                                  - RequestMirror
                                  type: string
                                urlRewrite:
                                  description: Changes the URL that the backend is
                                    asked for.
                                  nullable: true
                                  properties:
                                    hostname:
                                      description: Replaces the `Host`.
                                      maxLength: 253
                                      nullable: true
                                      pattern: ^[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?$
                                      type: string
                                    path:
                                      description: Another path.
                                      nullable: true
                                      properties:
                                        replaceFullPath:
                                          description: Replaces the whole path.
                                          maxLength: 1024
                                          nullable: true
                                          pattern: ^/[!$-;=@-~]*$
                                          type: string
                                        replacePrefixMatch:
                                          description: Replaces the part of the path
                                            that the match's prefix stands for.
                                          maxLength: 1024
                                          nullable: true
                                          pattern: ^/[!$-;=@-~]*$
                                          type: string
                                        type:
                                          description: ReplaceFullPath or ReplacePrefixMatch.
                                          enum:
                                          - ReplaceFullPath
                                          - ReplacePrefixMatch
                                          type: string
                                      required:
                                      - type
                                      type: object
                                      x-kubernetes-validations:
                                      - message: path needs the field that is named
                                          after its type, and no other
                                        rule: has(self.replaceFullPath) == (self.type
                                          == 'ReplaceFullPath') && has(self.replacePrefixMatch)
                                          == (self.type == 'ReplacePrefixMatch')
                                  type: object
                              required:
                              - type
                              type: object
                              x-kubernetes-validations:
                              - message: a filter needs the field that is named after
                                  its type, and no other
                                rule: has(self.requestHeaderModifier) == (self.type
                                  == 'RequestHeaderModifier') && has(self.responseHeaderModifier)
                                  == (self.type == 'ResponseHeaderModifier') && has(self.requestRedirect)
                                  == (self.type == 'RequestRedirect') && has(self.urlRewrite)
                                  == (self.type == 'URLRewrite') && has(self.requestMirror)
                                  == (self.type == 'RequestMirror')
                            maxItems: 8
                            minItems: 1
                            type: array
                            x-kubernetes-list-type: atomic
                          matches:
                            description: What a request must be like. One match is
                              enough; without any, the route takes every request.
                            items:
                              description: 'What a request must be like: all that
                                is said here.'
                              properties:
                                headers:
                                  description: Headers that a request must have, with
                                    names in any case. Several headers of one name
                                    count as one, with commas between their values.
                                  items:
                                    description: A header or a query parameter.
                                    properties:
                                      name:
                                        description: Of the header or parameter.
                                        maxLength: 256
                                        minLength: 1
                                        type: string
                                      type:
                                        description: 'Exact, the default: the value
                                          is this one. RegularExpression: the expression
                                          matches it from beginning to end.'
                                        enum:
                                        - Exact
                                        - RegularExpression
                                        type: string
                                      value:
                                        description: The value or expression.
                                        maxLength: 256
                                        minLength: 1
                                        type: string
                                    required:
                                    - name
                                    - value
                                    type: object
                                    x-kubernetes-validations:
                                    - message: value must be a regular expression
                                        in the syntax of RE2
                                      rule: '!has(self.type) || self.type != ''RegularExpression''
                                        || (''''.matches(self.value) ? true : true)'
                                  maxItems: 8
                                  type: array
                                  x-kubernetes-list-map-keys:
                                  - name
                                  x-kubernetes-list-type: map
                                method:
                                  description: The method, in upper case. By default
                                    any.
                                  enum:
                                  - GET
                                  - HEAD
                                  - POST
                                  - PUT
                                  - DELETE
                                  - CONNECT
                                  - OPTIONS
                                  - TRACE
                                  - PATCH
                                  - null
                                  nullable: true
                                  type: string
                                path:
                                  description: The path, without the query. By default
                                    any.
                                  properties:
                                    type:
                                      description: |-
                                        PathPrefix, the default: this path and those below it, so that `/v2` matches `/v2/a` and not `/v2a`. Exact: this
                                        path. RegularExpression: paths that the expression matches from beginning to end.
                                      enum:
                                      - Exact
                                      - PathPrefix
                                      - RegularExpression
                                      type: string
                                    value:
                                      description: The path or expression; by default
                                        `/`.
                                      maxLength: 512
                                      minLength: 1
                                      type: string
                                  type: object
                                  x-kubernetes-validations:
                                  - message: value must be a path that begins with
                                      /, without //, /../, query or fragment
                                    rule: (has(self.type) && self.type == 'RegularExpression')
                                      || !has(self.value) || (self.value.startsWith('/')
                                      && !self.value.matches('//|/[.]{1,2}(/|$)|[#?]'))
                                  - message: value must be a regular expression in
                                      the syntax of RE2
                                    rule: '!has(self.type) || self.type != ''RegularExpression''
                                      || !has(self.value) || (''''.matches(self.value)
                                      ? true : true)'
                                queryParams:
                                  description: Parameters that the query must have.
                                    Of several with one name the first counts.
                                  items:
                                    description: A header or a query parameter.
                                    properties:
                                      name:
                                        description: Of the header or parameter.
                                        maxLength: 256
                                        minLength: 1
                                        type: string
                                      type:
                                        description: 'Exact, the default: the value
                                          is this one. RegularExpression: the expression
                                          matches it from beginning to end.'
                                        enum:
                                        - Exact
                                        - RegularExpression
                                        type: string
                                      value:
                                        description: The value or expression.
                                        maxLength: 256
                                        minLength: 1
                                        type: string
                                    required:
                                    - name
                                    - value
                                    type: object
                                    x-kubernetes-validations:
                                    - message: value must be a regular expression
                                        in the syntax of RE2
                                      rule: '!has(self.type) || self.type != ''RegularExpression''
                                        || (''''.matches(self.value) ? true : true)'
                                  maxItems: 8
                                  type: array
                                  x-kubernetes-list-map-keys:
                                  - name
                                  x-kubernetes-list-type: map
                              type: object
                            maxItems: 8
                            minItems: 1
                            type: array
                            x-kubernetes-list-type: atomic
                          name:
                            description: Names the route in logs, metrics and errors.
                            maxLength: 63
                            minLength: 1
                            type: string
                          onSiteDown:
                            description: |-
                              What happens to requests for a site without a live backend. Fail: they get 503. UseOthers: the route's other
                              sites take them, by their weights. Fail by default, and UseOthers with `splitBy`.
                            enum:
                            - Fail
                            - UseOthers
                            - null
                            nullable: true
                            type: string
                          retry:
                            description: |-
                              Retries of the route's requests. Unset fields come from the listener's `retries`. When any field is set, a retry
                              may go to the same backend if there is no other. The retry budget still applies.
                            nullable: true
                            properties:
                              attempts:
                                description: |-
                                  Max number of retries after the first try. 0 disables retries of requests that a backend may have processed.
                                  The default is 2.
                                maximum: 10
                                minimum: 0
                                nullable: true
                                type: integer
                              backoff:
                                description: |-
                                  Minimum delay before a retry. It doubles for each further retry, up to ten times this value, and has jitter.
                                  By default there is no delay.
                                maxLength: 32
                                nullable: true
                                pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                                type: string
                              codes:
                                description: HTTP statuses, from 400 to 599, that
                                  cause a retry. The default is 502, 503 and 504.
                                items:
                                  maximum: 599
                                  minimum: 400
                                  type: integer
                                maxItems: 200
                                nullable: true
                                type: array
                                x-kubernetes-list-type: atomic
                              grpcCodes:
                                description: |-
                                  gRPC statuses, such as UNAVAILABLE, that cause a retry of a gRPC call, whatever `methods` says, if the backend
                                  sent the status before any response headers. By default there are none.
                                items:
                                  description: A gRPC status other than OK.
                                  enum:
                                  - CANCELLED
                                  - UNKNOWN
                                  - INVALID_ARGUMENT
                                  - DEADLINE_EXCEEDED
                                  - NOT_FOUND
                                  - ALREADY_EXISTS
                                  - PERMISSION_DENIED
                                  - RESOURCE_EXHAUSTED
                                  - FAILED_PRECONDITION
                                  - ABORTED
                                  - OUT_OF_RANGE
                                  - UNIMPLEMENTED
                                  - INTERNAL
                                  - UNAVAILABLE
                                  - DATA_LOSS
                                  - UNAUTHENTICATED
                                  type: string
                                maxItems: 16
                                nullable: true
                                type: array
                                x-kubernetes-list-type: atomic
                              methods:
                                description: |-
                                  Methods, in upper case, of requests that may be retried after a backend may have processed them. A body is
                                  replayed if it has at most 64 KiB. The default is GET, HEAD and OPTIONS without a body.
                                items:
                                  maxLength: 32
                                  minLength: 1
                                  pattern: ^[A-Z][A-Z0-9_-]*$
                                  type: string
                                maxItems: 16
                                nullable: true
                                type: array
                                x-kubernetes-list-type: atomic
                            type: object
                          splitBy:
                            description: |-
                              Keeps a user at one site of the split: requests of the same authenticated user, or with the same value of a header or
                              cookie, go to the same one. Requests without it are split by chance. When weights change, as few users as possible
                              move.
                            nullable: true
                            properties:
                              cookie:
                                description: Name of a cookie that the application
                                  sets.
                                maxLength: 128
                                minLength: 1
                                nullable: true
                                pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                                type: string
                              header:
                                description: Name of a header, such as `X-User`.
                                maxLength: 128
                                minLength: 1
                                nullable: true
                                pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                                type: string
                              user:
                                description: '`true`: the name by which `authentication`
                                  knows the client, as for rate limits with `scope:
                                  User`.'
                                enum:
                                - true
                                type: boolean
                            type: object
                            x-kubernetes-validations:
                            - message: exactly one of user, header and cookie is required
                              rule: 'has(self.user) ? !has(self.header) && !has(self.cookie)
                                : has(self.header) != has(self.cookie)'
                          timeouts:
                            description: Time limits of the route's requests, instead
                              of the listener's.
                            properties:
                              backendRequest:
                                description: Of one try, until its response begins.
                                  A request that is safe to repeat then goes to another
                                  backend; others get 504.
                                maxLength: 32
                                nullable: true
                                pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                                type: string
                              request:
                                description: 'Of a whole request, retries and bodies
                                  included: `timeouts.total` of the listener.'
                                maxLength: 32
                                nullable: true
                                pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                                type: string
                            type: object
                        required:
                        - name
                        type: object
                        x-kubernetes-validations:
                        - message: 'backendRefs cannot be used with a RequestRedirect,
                            which sends nothing to backends: remove one of them'
                          rule: '!has(self.filters) || !self.filters.exists(f, f.type
                            == ''RequestRedirect'') || !has(self.backendRefs)'
                        - message: 'a route must not have two filters of one type:
                            write all changes into one'
                          rule: '!has(self.filters) || [''RequestHeaderModifier'',
                            ''ResponseHeaderModifier'', ''RequestRedirect'', ''URLRewrite''].all(t,
                            self.filters.filter(f, f.type == t).size() < 2)'
                        - message: 'a redirected request reaches no backend, and must
                            be neither rewritten nor mirrored: remove one of the two
                            filters'
                          rule: '!has(self.filters) || !(self.filters.exists(f, f.type
                            == ''RequestRedirect'') && self.filters.exists(f, f.type
                            in [''URLRewrite'', ''RequestMirror'']))'
                        - message: 'replacePrefixMatch needs matches of type PathPrefix:
                            it replaces the prefix that has matched'
                          rule: '!has(self.filters) || !self.filters.exists(f, (has(f.urlRewrite)
                            && has(f.urlRewrite.path) && has(f.urlRewrite.path.replacePrefixMatch))
                            || (has(f.requestRedirect) && has(f.requestRedirect.path)
                            && has(f.requestRedirect.path.replacePrefixMatch))) ||
                            !has(self.matches) || self.matches.all(m, !has(m.path)
                            || !has(m.path.type) || m.path.type == ''PathPrefix'')'
                      maxItems: 16
                      minItems: 1
                      type: array
                      x-kubernetes-list-map-keys:
                      - name
                      x-kubernetes-list-type: map
                    service:
                      description: |-
                        Captures a Service: the names that applications know it by lead to this listener, so that their URLs stay. Leave
                        address and port out. Other ports of the Service are passed on unchanged. Only in mode
                        Native, and for pods that are created from then on.
                      nullable: true
                      properties:
                        name:
                          description: Name of the Service.
                          maxLength: 63
                          minLength: 1
                          pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                          type: string
                        namespace:
                          description: |-
                            Namespace of the Service; by default the policy's. Another one must consent with the annotation
                            `sidecar.io/export-to`.
                          maxLength: 63
                          minLength: 1
                          nullable: true
                          pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                          type: string
                        port:
                          anyOf:
                          - {}
                          - {}
                          description: Port of the Service, by number or by name,
                            as its clients would use it.
                          maxLength: 63
                          maximum: 65535
                          minimum: 1
                          pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                          x-kubernetes-int-or-string: true
                      required:
                      - name
                      - port
                      type: object
                    sidekick:
                      description: Paths that the listener serves itself, for applications
                        that expect MinIO's sidekick.
                      properties:
                        certificates:
                          description: |-
                            GET `/v1/certificates` returns the certificate that the listener created for itself, in PEM, or 404 if it
                            created none. Every client that can connect may ask. Default: false.
                          type: boolean
                        health:
                          description: |-
                            GET `/v1/health` returns 200 while a site has a live backend, and 502 otherwise. Every client that can connect
                            may ask, whatever `authentication` requires. Default: false.
                          type: boolean
                        metrics:
                          description: |-
                            GET `/.prometheus/metrics` returns requests, errors and bytes by backend, under sidekick's names. It requires
                            `authentication`, if the listener has it. Default: false.
                          type: boolean
                      type: object
                    sites:
                      description: 'Sites in failover order: the first one with a
                        live backend takes all traffic.'
                      items:
                        description: An ordered group of backends.
                        properties:
                          awsSigv4:
                            description: |-
                              Signs requests to the backends, as S3 and other services of AWS require it (Signature Version 4). The application needs no
                              credentials then, and each site has its own.
                            nullable: true
                            properties:
                              credentialsSecret:
                                description: |-
                                  Secret with the keys to sign with, accessKey and secretKey. Without it, those of the policy's `awsCredentials` or of the
                                  pod's own identity in the cloud.
                                nullable: true
                                properties:
                                  name:
                                    description: Name of the Secret.
                                    maxLength: 253
                                    minLength: 1
                                    pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                    type: string
                                required:
                                - name
                                type: object
                              region:
                                description: Region that requests are signed for,
                                  such as `eu-central-1`. MinIO's is us-east-1 unless
                                  it was changed.
                                maxLength: 64
                                minLength: 1
                                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                                type: string
                              service:
                                description: 'Service that requests are signed for,
                                  as AWS names it in signatures, such as `execute-api`
                                  or `es`. Default: s3.'
                                maxLength: 64
                                minLength: 1
                                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                                type: string
                              unsignedPayload:
                                description: |-
                                  Leaves bodies out of the signatures for S3 in plain text too, as is always done over TLS. Without it, a body in plain text
                                  is read whole before it is sent, and may have 4 MiB.
                                type: boolean
                            required:
                            - region
                            type: object
                          backends:
                            description: Where the site's backends come from. Requests
                              are balanced over all of them together.
                            items:
                              description: 'One source of backends: exactly one of
                                the fields.'
                              properties:
                                addresses:
                                  description: Static addresses, `ip:port`, with ranges
                                    such as `10.9.0.{1...4}:9000`.
                                  items:
                                    description: ip:port, IPv6 in brackets, or unix:/path;
                                      {1...4} counts from 1 to 4, so 10.9.0.{1...4}:9000
                                      is four addresses.
                                    maxLength: 80
                                    not:
                                      not:
                                        pattern: ^((((25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])|\{(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])\.\.\.(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])\})(\.((25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])|\{(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])\.\.\.(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])\})){3}|\[([0-9A-Fa-f]{0,4}:){2,8}([0-9A-Fa-f]{0,4}|(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])(\.(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])){3})\]):((6553[0-5]|655[0-2][0-9]|65[0-4][0-9]{2}|6[0-4][0-9]{3}|[1-5][0-9]{4}|[1-9][0-9]{0,3})|\{(6553[0-5]|655[0-2][0-9]|65[0-4][0-9]{2}|6[0-4][0-9]{3}|[1-5][0-9]{4}|[1-9][0-9]{0,3})\.\.\.(6553[0-5]|655[0-2][0-9]|65[0-4][0-9]{2}|6[0-4][0-9]{3}|[1-5][0-9]{4}|[1-9][0-9]{0,3})\})|unix:/[-A-Za-z0-9._/@%+=]*(\{[0-9]{1,5}\.\.\.[0-9]{1,5}\})?[-A-Za-z0-9._/@%+=]*[-A-Za-z0-9._@%+=}])$
                                    type: string
                                    x-kubernetes-validations:
                                    - message: 'write ip:port, as in 10.9.0.1:9000
                                        or [fd00::1]:9000, or unix:/run/app.sock;
                                        a name goes into dns: {host, port}'
                                      rule: self.startsWith('unix:/') || self.startsWith('[')
                                        || self.find('.*:').findAll('[.]').size()
                                        >= 3
                                    - message: the numbers of an IPv4 address must
                                        be 0 to 255
                                      rule: self.startsWith('[') || [self.find('.*:').findAll('\\d+')].all(n,
                                        n.size() < 4 || [n[0], n[1], n[2], n[3], n[n.size()
                                        - 1]].all(one, one.size() < 3 || (one.size()
                                        == 3 && one < '256')))
                                    - message: a port must be a number from 1 to 65535
                                      rule: '[self.find('':\\d+$'')].all(port, port
                                        != '':0'' && (port.size() < 6 || (port.size()
                                        == 6 && port <= '':65535'')))'
                                    - message: 'an address must not have more than
                                        one range: write several addresses instead'
                                      rule: '!self.matches(''\\{.*\\{'')'
                                    - message: a range must count up, the smaller
                                        number first as in {1...4}, and stand for
                                        at most 1024 addresses
                                      rule: '[self.find(''\\{.*\\}'').findAll(''\\d+'')].all(n,
                                        n.size() != 1 && (n.size() != 2 || (self.contains(''...'')
                                        && int(n[0]) <= int(n[1]) && int(n[1]) - int(n[0])
                                        < 1024)))'
                                    - message: 'this is not an IPv6 address: write
                                        it like [fd00::1]:9000'
                                      rule: '!self.startsWith(''['') || [self.split('':'')].all(g,
                                        g.size() > 3 && (g[0] != ''['' || g[1] ==
                                        '''') && (g[g.size() - 2] != '']'' || g[g.size()
                                        - 3] == '''') && [self.findAll(''::+'')].all(gaps,
                                        gaps.size() == 0 ? g.size() + (g[g.size()
                                        - 2].size() > 5 ? 1 : 0) == 9 : gaps.size()
                                        == 1 && gaps[0] == ''::'' && g.size() + (g[g.size()
                                        - 2].size() > 5 ? 1 : 0) <= (g[0] == ''[''
                                        || g[g.size() - 2] == '']'' ? 10 : 9)))'
                                  maxItems: 16
                                  minItems: 1
                                  nullable: true
                                  type: array
                                  x-kubernetes-list-type: atomic
                                dns:
                                  description: The addresses of a DNS name, which
                                    is resolved again when its TTL has passed.
                                  nullable: true
                                  properties:
                                    groupBy:
                                      description: |-
                                        What counts as one backend. Address: each address. ReverseName: all addresses with the same name in reverse
                                        DNS (PTR), which are tried one after the other, so that a server with an IPv4 and an IPv6 address counts once.
                                      enum:
                                      - Address
                                      - ReverseName
                                      type: string
                                    host:
                                      description: DNS name to resolve.
                                      maxLength: 253
                                      pattern: ^[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?$
                                      type: string
                                    port:
                                      description: Port of every address; SRV records
                                        have their own.
                                      maximum: 65535
                                      minimum: 1
                                      type: integer
                                    record:
                                      description: |-
                                        Type of the records. Addresses: every A and AAAA record is one backend. Srv: every SRV record of the best
                                        priority that has addresses, with its own port and weight, as in `_postgresql._tcp.db.example.com`.
                                      enum:
                                      - Addresses
                                      - Srv
                                      type: string
                                    refresh:
                                      description: |-
                                        The name is resolved again after this time at the latest, however long its TTL is, and at most once a second.
                                        Default: 5m.
                                      maxLength: 32
                                      nullable: true
                                      pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                                      type: string
                                  required:
                                  - host
                                  type: object
                                  x-kubernetes-validations:
                                  - message: 'port is required for address records,
                                      and must be left out with record: Srv'
                                    rule: has(self.port) != (has(self.record) && self.record
                                      == 'Srv')
                                service:
                                  description: The endpoints of a Kubernetes Service.
                                  nullable: true
                                  properties:
                                    name:
                                      description: Name of the Service.
                                      maxLength: 63
                                      minLength: 1
                                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                                      type: string
                                    namespace:
                                      description: |-
                                        Namespace of the Service; by default the policy's. Another one must consent with the annotation
                                        `sidecar.io/export-to`.
                                      maxLength: 63
                                      minLength: 1
                                      nullable: true
                                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                                      type: string
                                    port:
                                      anyOf:
                                      - {}
                                      - {}
                                      description: Port of the Service, by number
                                        or by name, as its clients would use it.
                                      maxLength: 63
                                      maximum: 65535
                                      minimum: 1
                                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                                      x-kubernetes-int-or-string: true
                                  required:
                                  - name
                                  - port
                                  type: object
                                weight:
                                  description: |-
                                    Share of the requests that each backend of this source gets, relative to others of its site. With 0 it gets no
                                    new requests, and those in flight finish. Default: 1.
                                  maximum: 1000
                                  minimum: 0
                                  type: integer
                              type: object
                              x-kubernetes-validations:
                              - message: exactly one of service, addresses and dns
                                  is required
                                rule: '[has(self.service), has(self.addresses), has(self.dns)].exists_one(set,
                                  set)'
                            maxItems: 16
                            minItems: 1
                            type: array
                            x-kubernetes-list-type: atomic
                          host:
                            description: |-
                              Replaces the client's `Host` in requests and checks, for servers that depend on it. A `Host` that the request's
                              signature covers, as S3's does, stays.
                            maxLength: 259
                            minLength: 1
                            nullable: true
                            pattern: ^([A-Za-z0-9_.-]+|\[[0-9A-Fa-f:.]+\])(:[0-9]{1,5})?$
                            type: string
                          name:
                            description: Names the site in logs, metrics and errors.
                            maxLength: 63
                            minLength: 1
                            pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                            type: string
                          onlyByRoute:
                            description: 'Keeps the site out of the failover order:
                              it only serves routes that name it.'
                            type: boolean
                          protocol:
                            description: |-
                              Protocol to the backends. Http1: HTTP/1.1. Http2: HTTP/2; in plain text with prior knowledge, and over TLS a
                              backend that does not negotiate it (ALPN h2) fails. Auto: over TLS what the backend prefers, in plain text
                              HTTP/1.1. The default is Http1, unless all backends are Service ports whose `appProtocol` is
                              `kubernetes.io/h2c`, `h2c`, `http2` or `grpc`: then it is Http2 in plain text and Auto over TLS. Unless the
                              protocol is Http2, a gRPC call still goes over HTTP/2, and falls back to HTTP/1.1 if the backend does not speak
                              it. WebSocket upgrades always use HTTP/1.1. A listener accepts both protocols from its clients in any case.
                            enum:
                            - Http1
                            - Http2
                            - Auto
                            - null
                            nullable: true
                            type: string
                          tls:
                            description: Requests and checks go to the backends over
                              TLS. Without it they go in plain text.
                            nullable: true
                            properties:
                              caSecret:
                                description: Secret with the CAs that sign the certificates
                                  of backends. By default the public CAs (Mozilla's)
                                  are trusted.
                                nullable: true
                                properties:
                                  key:
                                    description: 'Its key with the certificates in
                                      PEM. Default: ca.crt.'
                                    maxLength: 253
                                    minLength: 1
                                    pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                                    type: string
                                  name:
                                    description: Name of the Secret.
                                    maxLength: 253
                                    minLength: 1
                                    pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                    type: string
                                required:
                                - name
                                type: object
                              clientCertificateSecret:
                                description: Secret of type kubernetes.io/tls with
                                  a client certificate, for backends that require
                                  one.
                                nullable: true
                                properties:
                                  name:
                                    description: Name of the Secret.
                                    maxLength: 253
                                    minLength: 1
                                    pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                    type: string
                                required:
                                - name
                                type: object
                              identity:
                                description: |-
                                  Mutual TLS with pods whose sidecar has a listener with tls.identity: both sides present the identity that the
                                  operator gives them. Only for sites, and for backendTls of TCP listeners.
                                nullable: true
                                properties:
                                  accounts:
                                    description: |-
                                      ServiceAccounts that the backends may run as: NAMESPACE/NAME, or NAMESPACE/* for all of a namespace. By
                                      default those of the Services' namespaces; required for addresses and dns.
                                    items:
                                      description: A ServiceAccount as NAMESPACE/NAME,
                                        such as shop/web, or shop/* for all those
                                        of a namespace.
                                      maxLength: 317
                                      pattern: ^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?/(\*|[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*)$
                                      type: string
                                    maxItems: 64
                                    minItems: 1
                                    nullable: true
                                    type: array
                                    x-kubernetes-list-type: atomic
                                type: object
                              insecureSkipVerify:
                                description: 'Encrypts without verifying the server:
                                  anyone in between can read and change everything.
                                  Only for tests. Default: false.'
                                type: boolean
                              maxVersion:
                                description: Newest TLS version to use.
                                enum:
                                - TLSv1.2
                                - TLSv1.3
                                type: string
                              minVersion:
                                description: Oldest TLS version to use.
                                enum:
                                - TLSv1.2
                                - TLSv1.3
                                type: string
                              serverName:
                                description: |-
                                  Name that the backends' certificates must have, also sent as SNI. By default the DNS name that the backend was
                                  found by, `NAME.NAMESPACE.svc` for a Service, or the address for a static one.
                                maxLength: 253
                                nullable: true
                                pattern: ^[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?$
                                type: string
                            type: object
                            x-kubernetes-validations:
                            - message: 'caSecret cannot be used with insecureSkipVerify,
                                which verifies nothing: remove one of them'
                              rule: '!(has(self.insecureSkipVerify) ? self.insecureSkipVerify
                                : false) || !has(self.caSecret)'
                            - message: minVersion must not be newer than maxVersion
                              rule: '!has(self.minVersion) || !has(self.maxVersion)
                                || self.minVersion <= self.maxVersion'
                            - message: 'identity cannot be used with caSecret, clientCertificateSecret
                                or insecureSkipVerify: remove them'
                              rule: '!has(self.identity) || !(has(self.caSecret) ||
                                has(self.clientCertificateSecret) || (has(self.insecureSkipVerify)
                                ? self.insecureSkipVerify : false))'
                        required:
                        - backends
                        - name
                        type: object
                        x-kubernetes-validations:
                        - message: tls.identity.accounts is required for backends
                            given by addresses or dns
                          rule: '!has(self.tls) || !has(self.tls.identity) || has(self.tls.identity.accounts)
                            || self.backends.all(b, has(b.service))'
                      maxItems: 8
                      minItems: 1
                      type: array
                      x-kubernetes-list-map-keys:
                      - name
                      x-kubernetes-list-type: map
                    slowStart:
                      description: |-
                        Time in which a new or recovered backend grows from a tenth of its share of requests to all of it. Without it,
                        it gets its full share at once.
                      maxLength: 32
                      nullable: true
                      pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                      type: string
                    timeouts:
                      description: Time limits of requests. Only total bounds how
                        long a body may take while it moves.
                      properties:
                        connect:
                          description: 'Time limit to connect to a backend, TLS included.
                            After that another backend is tried. Default: 2s.'
                          maxLength: 32
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                        firstByte:
                          description: |-
                            If the response to a GET or HEAD has not begun after this time, the request may go to another backend. With
                            the default of 5s only if the backend is at fault (see `retries.slow`), so that a slow query is computed once.
                          maxLength: 32
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                        idle:
                          description: |-
                            A request fails if neither its body nor its response moves for this time, and a client's connection without a
                            request is closed. Object stores may be silent for minutes while they copy or assemble an object. Default: 5m.
                          maxLength: 32
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                        keepAlive:
                          description: |-
                            How long an unused connection to a backend is kept open. It must be less than the backend's own idle time-out,
                            which is 5 s for some servers. 0s keeps none. Default: 3s.
                          maxLength: 32
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                        total:
                          description: Time limit of a whole request, retries and
                            bodies included. Without it there is none.
                          maxLength: 32
                          nullable: true
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                      type: object
                      x-kubernetes-validations:
                      - message: connect, firstByte, idle and total must be longer
                          than zero
                        rule: '[(has(self.connect) ? self.connect : ''2s''), (has(self.firstByte)
                          ? self.firstByte : ''5s''), (has(self.idle) ? self.idle
                          : ''5m'')].all(limit, limit.matches(''[1-9]'')) && (!has(self.total)
                          || self.total.matches(''[1-9]''))'
                    tls:
                      description: Makes this an HTTPS listener. Without it, requests
                        come in plain text.
                      nullable: true
                      properties:
                        certificateSecret:
                          description: Secret of type kubernetes.io/tls, as cert-manager
                            writes it. A renewed certificate is used without a restart.
                          nullable: true
                          properties:
                            name:
                              description: Name of the Secret.
                              maxLength: 253
                              minLength: 1
                              pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                              type: string
                          required:
                          - name
                          type: object
                        clientCa:
                          description: Requests certificates from clients (mutual
                            TLS).
                          nullable: true
                          properties:
                            mode:
                              description: 'Required refuses clients without a certificate;
                                Optional lets them in. One of another CA is always
                                refused. Default: Required.'
                              enum:
                              - Required
                              - Optional
                              type: string
                            secret:
                              description: Secret with the CAs that sign the certificates
                                of clients.
                              properties:
                                key:
                                  description: 'Its key with the certificates in PEM.
                                    Default: ca.crt.'
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                                  type: string
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                  type: string
                              required:
                              - name
                              type: object
                          required:
                          - secret
                          type: object
                        identity:
                          description: |-
                            Instead of a Secret: the identity that the operator gives each sidecar. Only clients with a sidecar that runs
                            as one of these ServiceAccounts may connect.
                          nullable: true
                          properties:
                            accounts:
                              description: 'ServiceAccounts whose pods may connect:
                                NAMESPACE/NAME, or NAMESPACE/* for all of a namespace.'
                              items:
                                description: A ServiceAccount as NAMESPACE/NAME, such
                                  as shop/web, or shop/* for all those of a namespace.
                                maxLength: 317
                                pattern: ^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?/(\*|[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*)$
                                type: string
                              maxItems: 64
                              minItems: 1
                              type: array
                          required:
                          - accounts
                          type: object
                        minVersion:
                          description: Oldest TLS version to use.
                          enum:
                          - TLSv1.2
                          - TLSv1.3
                          type: string
                        selfSigned:
                          description: 'Instead of a Secret: a certificate that each
                            sidecar creates at its start.'
                          nullable: true
                          properties:
                            hosts:
                              description: Host names and IP addresses that clients
                                know the listener by.
                              items:
                                description: A DNS name such as s3.example.com, without
                                  scheme or port.
                                maxLength: 253
                                pattern: ^[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?$
                                type: string
                              maxItems: 16
                              minItems: 1
                              type: array
                          required:
                          - hosts
                          type: object
                      type: object
                      x-kubernetes-validations:
                      - message: exactly one of certificateSecret, selfSigned and
                          identity is required
                        rule: '[has(self.certificateSecret), has(self.selfSigned),
                          has(self.identity)].exists_one(set, set)'
                      - message: 'clientCa cannot be used with identity, whose accounts
                          say who may connect: remove clientCa'
                        rule: '!has(self.identity) || !has(self.clientCa)'
                    tracing:
                      description: Gives each request a trace (W3C Trace Context).
                        Without it, trace headers are forwarded unchanged.
                      nullable: true
                      properties:
                        export:
                          description: Sends a span for each sampled request to an
                            OpenTelemetry collector.
                          nullable: true
                          properties:
                            headersSecret:
                              description: 'Secret with headers for the collector,
                                `Name: value` on each line, such as its API key.'
                              nullable: true
                              properties:
                                key:
                                  description: 'Its key with these lines. Default:
                                    headers.'
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                                  type: string
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                  type: string
                              required:
                              - name
                              type: object
                            serviceName:
                              description: 'Name of the service in spans: `service.name`.
                                Default: sidecar.'
                              maxLength: 255
                              minLength: 1
                              type: string
                            tls:
                              description: Which CAs to trust for an https URL. By
                                default the public ones (Mozilla's).
                              nullable: true
                              properties:
                                caSecret:
                                  description: Secret with the CAs that sign the certificates
                                    of backends. By default the public CAs (Mozilla's)
                                    are trusted.
                                  nullable: true
                                  properties:
                                    key:
                                      description: 'Its key with the certificates
                                        in PEM. Default: ca.crt.'
                                      maxLength: 253
                                      minLength: 1
                                      pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                                      type: string
                                    name:
                                      description: Name of the Secret.
                                      maxLength: 253
                                      minLength: 1
                                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                      type: string
                                  required:
                                  - name
                                  type: object
                                clientCertificateSecret:
                                  description: Secret of type kubernetes.io/tls with
                                    a client certificate, for backends that require
                                    one.
                                  nullable: true
                                  properties:
                                    name:
                                      description: Name of the Secret.
                                      maxLength: 253
                                      minLength: 1
                                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                      type: string
                                  required:
                                  - name
                                  type: object
                                identity:
                                  description: |-
                                    Mutual TLS with pods whose sidecar has a listener with tls.identity: both sides present the identity that the
                                    operator gives them. Only for sites, and for backendTls of TCP listeners.
                                  nullable: true
                                  properties:
                                    accounts:
                                      description: |-
                                        ServiceAccounts that the backends may run as: NAMESPACE/NAME, or NAMESPACE/* for all of a namespace. By
                                        default those of the Services' namespaces; required for addresses and dns.
                                      items:
                                        description: A ServiceAccount as NAMESPACE/NAME,
                                          such as shop/web, or shop/* for all those
                                          of a namespace.
                                        maxLength: 317
                                        pattern: ^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?/(\*|[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*)$
                                        type: string
                                      maxItems: 64
                                      minItems: 1
                                      nullable: true
                                      type: array
                                      x-kubernetes-list-type: atomic
                                  type: object
                                insecureSkipVerify:
                                  description: 'Encrypts without verifying the server:
                                    anyone in between can read and change everything.
                                    Only for tests. Default: false.'
                                  type: boolean
                                maxVersion:
                                  description: Newest TLS version to use.
                                  enum:
                                  - TLSv1.2
                                  - TLSv1.3
                                  type: string
                                minVersion:
                                  description: Oldest TLS version to use.
                                  enum:
                                  - TLSv1.2
                                  - TLSv1.3
                                  type: string
                                serverName:
                                  description: |-
                                    Name that the backends' certificates must have, also sent as SNI. By default the DNS name that the backend was
                                    found by, `NAME.NAMESPACE.svc` for a Service, or the address for a static one.
                                  maxLength: 253
                                  nullable: true
                                  pattern: ^[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?$
                                  type: string
                              type: object
                              x-kubernetes-validations:
                              - message: 'caSecret cannot be used with insecureSkipVerify,
                                  which verifies nothing: remove one of them'
                                rule: '!(has(self.insecureSkipVerify) ? self.insecureSkipVerify
                                  : false) || !has(self.caSecret)'
                              - message: minVersion must not be newer than maxVersion
                                rule: '!has(self.minVersion) || !has(self.maxVersion)
                                  || self.minVersion <= self.maxVersion'
                              - message: 'identity cannot be used with caSecret, clientCertificateSecret
                                  or insecureSkipVerify: remove them'
                                rule: '!has(self.identity) || !(has(self.caSecret)
                                  || has(self.clientCertificateSecret) || (has(self.insecureSkipVerify)
                                  ? self.insecureSkipVerify : false))'
                            url:
                              description: The collector's address for traces, such
                                as `http://collector.observability:4318/v1/traces`.
                              maxLength: 2048
                              pattern: ^https?://([A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?|\[(([0-9A-Fa-f]{1,4}:){7}[0-9A-Fa-f]{1,4}|([0-9A-Fa-f]{1,4}:){1,7}:|([0-9A-Fa-f]{1,4}:){1,6}:[0-9A-Fa-f]{1,4}|([0-9A-Fa-f]{1,4}:){1,5}(:[0-9A-Fa-f]{1,4}){2}|([0-9A-Fa-f]{1,4}:){1,4}(:[0-9A-Fa-f]{1,4}){3}|([0-9A-Fa-f]{1,4}:){1,3}(:[0-9A-Fa-f]{1,4}){4}|([0-9A-Fa-f]{1,4}:){1,2}(:[0-9A-Fa-f]{1,4}){5}|[0-9A-Fa-f]{1,4}:(:[0-9A-Fa-f]{1,4}){6}|:(:[0-9A-Fa-f]{1,4}){1,7}|::|(([0-9A-Fa-f]{1,4}:){6}|::([0-9A-Fa-f]{1,4}:){0,5}|([0-9A-Fa-f]{1,4}:){1,5}:|([0-9A-Fa-f]{1,4}:){1,4}:[0-9A-Fa-f]{1,4}:|([0-9A-Fa-f]{1,4}:){1,3}(:[0-9A-Fa-f]{1,4}){2}:|([0-9A-Fa-f]{1,4}:){1,2}(:[0-9A-Fa-f]{1,4}){3}:|[0-9A-Fa-f]{1,4}:(:[0-9A-Fa-f]{1,4}){4}:)(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])(\.(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])){3})\])(:(6553[0-5]|655[0-2][0-9]|65[0-4][0-9]{2}|6[0-4][0-9]{3}|[1-5][0-9]{4}|[1-9][0-9]{0,3}))?(/[!$-;=?-\[\]^_a-z~]*)?$
                              type: string
                          required:
                          - url
                          type: object
                          x-kubernetes-validations:
                          - message: tls needs an https URL
                            rule: '!has(self.tls) || self.url.startsWith(''https://'')'
                          - message: 'tls.identity is only for backends of sites and
                              TCP listeners: remove it'
                            rule: '!has(self.tls) || !has(self.tls.identity)'
                        sampleOneIn:
                          description: |-
                            Of this many requests without a trace, one is marked as sampled, chosen at random. Traces that clients began
                            keep their flags. Default: 1.
                          maximum: 1000000
                          minimum: 1
                          type: integer
                      type: object
                    trafficDistribution:
                      description: |-
                        Whether backends in the pod's zone are preferred. Auto: if their Service asks for it with its own
                        trafficDistribution. PreferSameZone: always. None: never. The zone is the pod's label
                        topology.kubernetes.io/zone, which Kubernetes 1.35 and newer set. Default: Auto.
                      enum:
                      - Auto
                      - PreferSameZone
                      - None
                      type: string
                    trustedProxies:
                      description: |-
                        Networks of the proxies in front of this listener, such as an ingress controller's. Only from these does
                        X-Forwarded-For say who the client is, for rate limits, logs and backends, and X-Forwarded-Proto whether it speaks
                        TLS. With forwardedHeaders, such headers of other clients are removed.
                      items:
                        description: A network of IP addresses, such as 10.0.0.0/8
                          or fd00::/8, or one address.
                        maxLength: 43
                        pattern: ^(((25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])(\.(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])){3})(/(3[0-2]|[12]?[0-9]))?|(([0-9A-Fa-f]{1,4}:){7}[0-9A-Fa-f]{1,4}|([0-9A-Fa-f]{1,4}:){1,7}:|([0-9A-Fa-f]{1,4}:){1,6}:[0-9A-Fa-f]{1,4}|([0-9A-Fa-f]{1,4}:){1,5}(:[0-9A-Fa-f]{1,4}){2}|([0-9A-Fa-f]{1,4}:){1,4}(:[0-9A-Fa-f]{1,4}){3}|([0-9A-Fa-f]{1,4}:){1,3}(:[0-9A-Fa-f]{1,4}){4}|([0-9A-Fa-f]{1,4}:){1,2}(:[0-9A-Fa-f]{1,4}){5}|[0-9A-Fa-f]{1,4}:(:[0-9A-Fa-f]{1,4}){6}|:(:[0-9A-Fa-f]{1,4}){1,7}|::)(/(12[0-8]|1[01][0-9]|[1-9]?[0-9]))?)$
                        type: string
                      maxItems: 32
                      type: array
                      x-kubernetes-list-type: atomic
                  required:
                  - name
                  type: object
                  x-kubernetes-validations:
                  - message: 'balance: HeaderHash needs hashHeader, and hashHeader
                      needs balance: HeaderHash'
                    rule: '((has(self.balance) ? self.balance : ''LeastRequest'')
                      == ''HeaderHash'') == has(self.hashHeader)'
                  - message: port is required, unless address is a Unix socket, which
                      has none
                    rule: 'has(self.service) || has(self.port) != (has(self.address)
                      ? self.address : ''127.0.0.1'').startsWith(''unix:'')'
                  - message: 'a listener with service or hostnames has an address
                      in each pod: remove address'
                    rule: '!(has(self.service) || has(self.hostnames)) || (has(self.address)
                      ? self.address : ''127.0.0.1'') == ''127.0.0.1'''
                  - message: 'a listener with service has the names and the port of
                      that: remove hostnames and port'
                    rule: '!has(self.service) || !(has(self.hostnames) || has(self.port))'
                  - message: 'sites is required, unless service or hostnames is set:
                      traffic goes there then'
                    rule: has(self.sites) || has(self.service) || has(self.hostnames)
                  - message: authentication.clientCertificates needs tls.clientCa
                      or tls.identity
                    rule: '!has(self.authentication) || !(has(self.authentication.clientCertificates)
                      ? self.authentication.clientCertificates : false) || (has(self.tls)
                      && (has(self.tls.clientCa) || has(self.tls.identity)))'
                  - message: 'a rate limit with scope: User needs authentication that
                      names the users: add it, or responseHeaders to its external'
                    rule: '!has(self.rateLimits) || self.rateLimits.all(l, (has(l.scope)
                      ? l.scope : ''Listener'') != ''User'') || (has(self.authentication)
                      && (has(self.authentication.apiKeys) || has(self.authentication.jwt)
                      || has(self.authentication.basic) || has(self.authentication.oidc)
                      || (has(self.authentication.clientCertificates) ? self.authentication.clientCertificates
                      : false) || (has(self.authentication.external) && has(self.authentication.external.responseHeaders)
                      && self.authentication.external.responseHeaders.size() > 0)))'
                  - message: 'a route with splitBy.user needs authentication that
                      names the users: add it, or responseHeaders to its external'
                    rule: '!has(self.routes) || !self.routes.exists(r, has(r.splitBy)
                      && has(r.splitBy.user)) || (has(self.authentication) && (has(self.authentication.apiKeys)
                      || has(self.authentication.jwt) || has(self.authentication.basic)
                      || has(self.authentication.oidc) || (has(self.authentication.clientCertificates)
                      ? self.authentication.clientCertificates : false) || (has(self.authentication.external)
                      && has(self.authentication.external.responseHeaders) && self.authentication.external.responseHeaders.size()
                      > 0)))'
                  - message: each of a route's backendRefs must name one of the listener's
                      sites, or a Service with its port
                    rule: '!has(self.routes) || self.routes.all(r, !has(r.backendRefs)
                      || r.backendRefs.all(b, has(b.port) || (!has(b.__namespace__)
                      && has(self.sites) && self.sites.exists(s, s.name == b.name))))'
                maxItems: 16
                type: array
                x-kubernetes-list-map-keys:
                - name
                x-kubernetes-list-type: map
                x-kubernetes-validations:
                - message: 'two listeners must not have the same address and port:
                    change one of them'
                  rule: 'self.all(a, has(a.service) || has(a.hostnames) || self.exists_one(b,
                    !has(b.service) && !has(b.hostnames) && (has(a.port) && has(b.port)
                    ? a.port == b.port && ((has(a.address) ? a.address : ''127.0.0.1'')
                    == (has(b.address) ? b.address : ''127.0.0.1'') || (has(a.address)
                    ? a.address : ''127.0.0.1'') in [''0.0.0.0'', ''::''] || (has(b.address)
                    ? b.address : ''127.0.0.1'') in [''0.0.0.0'', ''::'']) : (has(a.address)
                    ? a.address : ''127.0.0.1'') == (has(b.address) ? b.address :
                    ''127.0.0.1''))))'
                - message: 'two listeners must not capture the same name and port:
                    remove one of them'
                  rule: self.all(a, (!has(a.service) || self.exists_one(b, has(b.service)
                    && a.service == b.service)) && (!has(a.hostnames) || self.exists_one(b,
                    has(b.hostnames) && a.port == b.port && a.hostnames == b.hostnames)))
              injection:
                default:
                  drainTimeout: 30s
                  logLevel: info
                  mode: Auto
                  resources:
                    limits: {}
                    requests: {}
                  volumeMounts: []
                description: The sidecar's container.
                properties:
                  drainTimeout:
                    default: 30s
                    description: How long requests in flight may take to finish once
                      the pod is being deleted.
                    maxLength: 32
                    pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                    type: string
                  image:
                    description: Image of the sidecar; by default that of the operator's
                      release.
                    maxLength: 512
                    minLength: 1
                    nullable: true
                    pattern: ^[A-Za-z0-9][A-Za-z0-9._:/@-]*$
                    type: string
                  localMetrics:
                    description: |-
                      Serves the sidecar's metrics only to processes of its pod. A listener with tls.clientCa and the backend
                      127.0.0.1:15470 can admit clients with a certificate.
                    type: boolean
                  logLevel:
                    default: info
                    description: Log level of the sidecar.
                    enum:
                    - error
                    - warn
                    - info
                    - debug
                    - trace
                    type: string
                  mode:
                    default: Auto
                    description: |-
                      Native: a native sidecar of Kubernetes, in initContainers. Container: an ordinary container. Auto: Native if
                      every node that the pod's nodeSelector allows runs 1.29 or newer.
                    enum:
                    - Auto
                    - Native
                    - Container
                    type: string
                  onChange:
                    description: |-
                      What to do with running pods whose sidecar differs from that of new pods. Restart: evict them one after the
                      other, if their owner replaces them, within their PodDisruptionBudgets. Needs the chart's value
                      eviction.enabled.
                    enum:
                    - Ignore
                    - Restart
                    type: string
                  onMissed:
                    description: The same for opted-in pods that started without a
                      sidecar.
                    enum:
                    - Ignore
                    - Restart
                    type: string
                  proxy:
                    description: |-
                      Forward proxy for the sidecar's requests to STS, cache stores and token issuers. Backends and the API server are never
                      proxied.
                    nullable: true
                    properties:
                      noProxy:
                        description: |-
                          Hosts that are connected to directly: domains and IP addresses, each with an optional port, and CIDR ranges. Loopback
                          and the cluster's Services need not be listed.
                        items:
                          maxLength: 260
                          minLength: 1
                          pattern: ^[-A-Za-z0-9*._:/\[\]]+$
                          type: string
                        maxItems: 64
                        type: array
                        x-kubernetes-list-type: set
                      url:
                        description: URL of a proxy that needs no credentials, such
                          as `http://proxy.example.com:3128`.
                        maxLength: 2048
                        nullable: true
                        pattern: ^https?://([A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?|\[(([0-9A-Fa-f]{1,4}:){7}[0-9A-Fa-f]{1,4}|([0-9A-Fa-f]{1,4}:){1,7}:|([0-9A-Fa-f]{1,4}:){1,6}:[0-9A-Fa-f]{1,4}|([0-9A-Fa-f]{1,4}:){1,5}(:[0-9A-Fa-f]{1,4}){2}|([0-9A-Fa-f]{1,4}:){1,4}(:[0-9A-Fa-f]{1,4}){3}|([0-9A-Fa-f]{1,4}:){1,3}(:[0-9A-Fa-f]{1,4}){4}|([0-9A-Fa-f]{1,4}:){1,2}(:[0-9A-Fa-f]{1,4}){5}|[0-9A-Fa-f]{1,4}:(:[0-9A-Fa-f]{1,4}){6}|:(:[0-9A-Fa-f]{1,4}){1,7}|::|(([0-9A-Fa-f]{1,4}:){6}|::([0-9A-Fa-f]{1,4}:){0,5}|([0-9A-Fa-f]{1,4}:){1,5}:|([0-9A-Fa-f]{1,4}:){1,4}:[0-9A-Fa-f]{1,4}:|([0-9A-Fa-f]{1,4}:){1,3}(:[0-9A-Fa-f]{1,4}){2}:|([0-9A-Fa-f]{1,4}:){1,2}(:[0-9A-Fa-f]{1,4}){3}:|[0-9A-Fa-f]{1,4}:(:[0-9A-Fa-f]{1,4}){4}:)(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])(\.(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])){3})\])(:(6553[0-5]|655[0-2][0-9]|65[0-4][0-9]{2}|6[0-4][0-9]{3}|[1-5][0-9]{4}|[1-9][0-9]{0,3}))?(/[!$-;=?-\[\]^_a-z~]*)?$
                        type: string
                      urlSecret:
                        description: Secret with the URL of a proxy that needs credentials,
                          such as `http://USER:PASSWORD@proxy.example.com:3128`.
                        nullable: true
                        properties:
                          key:
                            default: url
                            description: Its key with the URL.
                            maxLength: 253
                            minLength: 1
                            pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                            type: string
                          name:
                            description: Name of the Secret.
                            maxLength: 253
                            minLength: 1
                            pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                            type: string
                        required:
                        - name
                        type: object
                    type: object
                    x-kubernetes-validations:
                    - message: exactly one of url and urlSecret is required
                      rule: has(self.url) != has(self.urlSecret)
                  resources:
                    default:
                      limits: {}
                      requests: {}
                    description: CPU and memory of the sidecar. Unset amounts have
                      defaults, except the CPU limit, which is none.
                    properties:
                      limits:
                        default: {}
                        description: |-
                          Most that the sidecar may use. Default: 128Mi memory, more with a cache or a large key-value store, and no CPU
                          limit, because that throttles.
                        properties:
                          cpu:
                            anyOf:
                            - {}
                            - {}
                            description: An amount of CPU or memory such as 50m, 1,
                              128Mi or 1Gi.
                            maxLength: 24
                            maximum: 999999999999999
                            minimum: 0
                            nullable: true
                            pattern: ^[0-9]{1,15}(\.[0-9]{1,9})?(m|k|M|G|T|Ki|Mi|Gi|Ti)?$
                            x-kubernetes-int-or-string: true
                          memory:
                            anyOf:
                            - {}
                            - {}
                            description: An amount of CPU or memory such as 50m, 1,
                              128Mi or 1Gi.
                            maxLength: 24
                            maximum: 999999999999999
                            minimum: 0
                            nullable: true
                            pattern: ^[0-9]{1,15}(\.[0-9]{1,9})?(m|k|M|G|T|Ki|Mi|Gi|Ti)?$
                            x-kubernetes-int-or-string: true
                        type: object
                      requests:
                        default: {}
                        description: 'Amounts that the scheduler reserves. Default:
                          50m CPU and 32Mi memory.'
                        properties:
                          cpu:
                            anyOf:
                            - {}
                            - {}
                            description: An amount of CPU or memory such as 50m, 1,
                              128Mi or 1Gi.
                            maxLength: 24
                            maximum: 999999999999999
                            minimum: 0
                            nullable: true
                            pattern: ^[0-9]{1,15}(\.[0-9]{1,9})?(m|k|M|G|T|Ki|Mi|Gi|Ti)?$
                            x-kubernetes-int-or-string: true
                          memory:
                            anyOf:
                            - {}
                            - {}
                            description: An amount of CPU or memory such as 50m, 1,
                              128Mi or 1Gi.
                            maxLength: 24
                            maximum: 999999999999999
                            minimum: 0
                            nullable: true
                            pattern: ^[0-9]{1,15}(\.[0-9]{1,9})?(m|k|M|G|T|Ki|Mi|Gi|Ti)?$
                            x-kubernetes-int-or-string: true
                        type: object
                    type: object
                    x-kubernetes-validations:
                    - message: 'requests.cpu must not be more than limits.cpu: raise
                        the limit or lower the request'
                      rule: '!has(self.requests) || !has(self.limits) || !has(self.requests.cpu)
                        || !has(self.limits.cpu) || quantity(string(self.requests.cpu)).compareTo(quantity(string(self.limits.cpu)))
                        <= 0'
                    - message: 'requests.memory must not be more than limits.memory:
                        raise the limit or lower the request'
                      rule: '!has(self.requests) || !has(self.limits) || !has(self.requests.memory)
                        || !has(self.limits.memory) || quantity(string(self.requests.memory)).compareTo(quantity(string(self.limits.memory)))
                        <= 0'
                  rollout:
                    description: |-
                      Rolls out a new image, the policy's or the operator's, to some of the new pods first. Without it all new pods
                      get it at once.
                    nullable: true
                    properties:
                      approvedImage:
                        description: All new pods get this image at once, also after
                          a halted rollout.
                        maxLength: 512
                        minLength: 1
                        nullable: true
                        pattern: ^[A-Za-z0-9][A-Za-z0-9._:/@-]*$
                        type: string
                      canary:
                        default: 10%
                        description: Share of the new pods that get the new image
                          first. The others get the previous one.
                        maxLength: 4
                        pattern: ^([1-9][0-9]?|100)%$
                        type: string
                      proceed:
                        default: Automatic
                        description: 'Automatic: after the window all new pods get
                          the image. Manual: only when approvedImage names it.'
                        enum:
                        - Automatic
                        - Manual
                        type: string
                      window:
                        default: 10m
                        description: |-
                          How long the first of these pods must have run before all new pods get the image; pods that completed count too.
                          A sidecar that crashes, or does not start within 5 minutes, halts the rollout.
                        maxLength: 32
                        pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                        type: string
                    type: object
                  runAsUser:
                    description: User ID of the sidecar; 65532 by default. OpenShift
                      requires one of the namespace's own range.
                    maximum: 2147483647
                    minimum: 1
                    nullable: true
                    type: integer
                  volumeMounts:
                    default: []
                    description: |-
                      Volumes of the pod that the sidecar mounts too, for Unix sockets that it shares with the application. A pod without such
                      a volume is refused.
                    items:
                      description: A volume of the pod, as the sidecar sees it.
                      properties:
                        mountPath:
                          description: Path in the sidecar. The application may mount
                            the volume elsewhere.
                          maxLength: 100
                          minLength: 2
                          pattern: ^(/[-A-Za-z0-9_@%+=][-A-Za-z0-9._@%+=]*)+$
                          type: string
                        name:
                          description: Name of the volume in the pod.
                          maxLength: 63
                          minLength: 1
                          pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                          type: string
                        readOnly:
                          description: 'Mounts the volume read-only. The sidecar can
                            still connect to sockets in it. Default: false.'
                          type: boolean
                      required:
                      - mountPath
                      - name
                      type: object
                      x-kubernetes-validations:
                      - message: 'name must not begin with sidecar-, like the sidecar''s
                          own volumes: name a volume of the pod'
                        rule: '!self.name.startsWith(''sidecar-'')'
                      - message: mountPath must not be /etc/sidecar, /var/run/sidecar,
                          /var/run/sidecar-secrets, /var/run/secrets, or a directory
                          in or above them
                        rule: '![''/etc/sidecar'', ''/var/run/sidecar'', ''/var/run/sidecar-secrets'',
                          ''/var/run/secrets''].exists(own, self.mountPath == own
                          || self.mountPath.startsWith(own + ''/'') || own.startsWith(self.mountPath
                          + ''/''))'
                    maxItems: 8
                    type: array
                    x-kubernetes-list-map-keys:
                    - mountPath
                    x-kubernetes-list-type: map
                  watchOwnPod:
                    description: |-
                      In mode Container: ends the sidecar when the application has ended, for Jobs. The pod's ServiceAccount may
                      then read the pods of the namespace. Without it, the application has to send `POST
                      http://127.0.0.1:15470/quit`.
                    type: boolean
                type: object
              kv:
                description: A key-value store on 127.0.0.1 that all pods of the policy
                  share.
                nullable: true
                properties:
                  maxSize:
                    anyOf:
                    - {}
                    - {}
                    default: 64Mi
                    description: |-
                      Memory for keys and values. Writes that do not fit get 507. It is part of the sidecar's memory limit, which is
                      64Mi more by default, and must be at least 32Mi more.
                    maxLength: 24
                    maximum: 999999999
                    minimum: 0
                    nullable: true
                    pattern: ^[0-9]{1,9}(\.[0-9]{1,9})?(k|M|G|T|Ki|Mi|Gi|Ti)?$
                    x-kubernetes-int-or-string: true
                  port:
                    default: 7070
                    description: Port on 127.0.0.1 of the store's HTTP API.
                    maximum: 65535
                    minimum: 1
                    type: integer
                  snapshot:
                    description: Writes snapshots, which keep the data when all pods
                      end.
                    nullable: true
                    properties:
                      interval:
                        default: 5m
                        description: Time between two snapshots. One is also written
                          when the pod ends.
                        maxLength: 32
                        pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                        type: string
                      mountPath:
                        description: |-
                          Directory in one of injection.volumeMounts, with room for twice the data. Each pod needs its own volume, as a
                          StatefulSet provides it.
                        maxLength: 200
                        minLength: 2
                        pattern: ^(/[-A-Za-z0-9_@%+=][-A-Za-z0-9._@%+=]*)+$
                        type: string
                    required:
                    - mountPath
                    type: object
                    x-kubernetes-validations:
                    - message: interval must be at least 1s
                      rule: duration(self.interval) >= duration('1s')
                type: object
                x-kubernetes-validations:
                - message: 'port must not be 15470 or 15471, which the sidecar uses
                    itself: choose another'
                  rule: '!(self.port in [15470, 15471])'
                - message: maxSize must be 4Mi to 64Gi
                  rule: quantity(string(self.maxSize)).compareTo(quantity('4Mi'))
                    >= 0 && quantity(string(self.maxSize)).compareTo(quantity('64Gi'))
                    <= 0
              podSelector:
                default: {}
                description: Selects the opted-in pods that get this policy. By default
                  all of the namespace.
                properties:
                  matchExpressions:
                    description: matchExpressions is a list of label selector requirements.
                      The requirements are ANDed.
                    items:
                      description: A label selector requirement is a selector that
                        contains values, a key, and an operator that relates the key
                        and values.
                      properties:
                        key:
                          description: key is the label key that the selector applies
                            to.
                          type: string
                        operator:
                          description: operator represents a key's relationship to
                            a set of values. Valid operators are In, NotIn, Exists
                            and DoesNotExist.
                          type: string
                        values:
                          description: values is an array of string values. If the
                            operator is In or NotIn, the values array must be non-empty.
                            If the operator is Exists or DoesNotExist, the values
                            array must be empty. This array is replaced during a strategic
                            merge patch.
                          items:
                            type: string
                          type: array
                      required:
                      - key
                      - operator
                      type: object
                    type: array
                  matchLabels:
                    additionalProperties:
                      type: string
                    description: matchLabels is a map of {key,value} pairs. A single
                      {key,value} in the matchLabels map is equivalent to an element
                      of matchExpressions, whose key field is "key", the operator
                      is "In", and the values array contains only "value". The requirements
                      are ANDed.
                    type: object
                type: object
              priority:
                default: 0
                description: |-
                  Of the policies that select a pod, the one with the highest priority is chosen, then the oldest, then the
                  first by name.
                format: int32
                maximum: 1000000
                minimum: -1000000
                type: integer
              tcp:
                description: 'TCP listeners that the sidecar opens for the application:
                  each connection goes to one backend, byte for byte.'
                items:
                  description: A local address, and the backends that its connections
                    go to, byte for byte.
                  properties:
                    accessLog:
                      description: Writes one line on standard output for each connection
                        when it has ended. Off by default.
                      nullable: true
                      properties:
                        errorsOnly:
                          description: 'Writes only connections and sessions that
                            did not end normally: those with a cause.'
                          type: boolean
                        format:
                          description: 'Format of a line. Json: one object. Text:
                            `name=value`, separated by spaces. Both have the same
                            fields. Default: Json.'
                          enum:
                          - Json
                          - Text
                          type: string
                        sampleOneIn:
                          description: 'Writes one of this many, chosen at random.
                            Those with a cause are always written. Default: 1.'
                          maximum: 1000000
                          minimum: 1
                          type: integer
                      type: object
                    address:
                      description: |-
                        Address to listen on. 127.0.0.1 only serves the application; 0.0.0.0 also accepts connections from outside the
                        pod; unix:/path is a Unix socket in one of injection.volumeMounts. Default: 127.0.0.1.
                      maxLength: 112
                      pattern: ^((22[0-3]|2[01][0-9]|1[0-9]{2}|[1-9][0-9]?)(\.(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])){3}|0\.0\.0\.0|::|::1|unix:/[-A-Za-z0-9._/@%+=]*[-A-Za-z0-9._@%+=])$
                      type: string
                    backendLimits:
                      description: Limits of what this sidecar sends to one backend
                        at once. If all backends are full, clients wait in a queue.
                      properties:
                        maxConnections:
                          description: Connections to one backend. Without it there
                            is no limit.
                          maximum: 1000000
                          minimum: 1
                          nullable: true
                          type: integer
                        maxQueued:
                          description: 'Clients that may wait for a connection. Further
                            ones are disconnected at once. Default: 1024.'
                          maximum: 65536
                          minimum: 0
                          type: integer
                        queueTimeout:
                          description: 'A client that has waited this long is disconnected.
                            Default: 5s.'
                          maxLength: 32
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                      type: object
                      x-kubernetes-validations:
                      - message: queueTimeout must be longer than zero
                        rule: '(has(self.queueTimeout) ? self.queueTimeout : ''5s'').matches(''[1-9]'')'
                    backendTls:
                      description: |-
                        Encrypts connections to the backends and verifies their certificates, for applications that do not. Without
                        it, bytes are passed on unchanged.
                      nullable: true
                      properties:
                        caSecret:
                          description: Secret with the CAs that sign the certificates
                            of backends. By default the public CAs (Mozilla's) are
                            trusted.
                          nullable: true
                          properties:
                            key:
                              description: 'Its key with the certificates in PEM.
                                Default: ca.crt.'
                              maxLength: 253
                              minLength: 1
                              pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                              type: string
                            name:
                              description: Name of the Secret.
                              maxLength: 253
                              minLength: 1
                              pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                              type: string
                          required:
                          - name
                          type: object
                        clientCertificateSecret:
                          description: Secret of type kubernetes.io/tls with a client
                            certificate, for backends that require one.
                          nullable: true
                          properties:
                            name:
                              description: Name of the Secret.
                              maxLength: 253
                              minLength: 1
                              pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                              type: string
                          required:
                          - name
                          type: object
                        identity:
                          description: |-
                            Mutual TLS with pods whose sidecar has a listener with tls.identity: both sides present the identity that the
                            operator gives them. Only for sites, and for backendTls of TCP listeners.
                          nullable: true
                          properties:
                            accounts:
                              description: |-
                                ServiceAccounts that the backends may run as: NAMESPACE/NAME, or NAMESPACE/* for all of a namespace. By
                                default those of the Services' namespaces; required for addresses and dns.
                              items:
                                description: A ServiceAccount as NAMESPACE/NAME, such
                                  as shop/web, or shop/* for all those of a namespace.
                                maxLength: 317
                                pattern: ^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?/(\*|[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*)$
                                type: string
                              maxItems: 64
                              minItems: 1
                              nullable: true
                              type: array
                              x-kubernetes-list-type: atomic
                          type: object
                        insecureSkipVerify:
                          description: 'Encrypts without verifying the server: anyone
                            in between can read and change everything. Only for tests.
                            Default: false.'
                          type: boolean
                        maxVersion:
                          description: Newest TLS version to use.
                          enum:
                          - TLSv1.2
                          - TLSv1.3
                          type: string
                        minVersion:
                          description: Oldest TLS version to use.
                          enum:
                          - TLSv1.2
                          - TLSv1.3
                          type: string
                        serverName:
                          description: |-
                            Name that the backends' certificates must have, also sent as SNI. By default the DNS name that the backend was
                            found by, `NAME.NAMESPACE.svc` for a Service, or the address for a static one.
                          maxLength: 253
                          nullable: true
                          pattern: ^[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?$
                          type: string
                        startTls:
                          description: |-
                            Requests TLS as the backends' protocol expects it. Postgres: by SSLRequest, which every PostgreSQL and
                            CockroachDB supports. Without it TLS begins with the first byte, which only PostgreSQL 17 and newer accept,
                            with `protocol: Postgres`.
                          enum:
                          - Postgres
                          - null
                          nullable: true
                          type: string
                      type: object
                      x-kubernetes-validations:
                      - message: 'caSecret cannot be used with insecureSkipVerify,
                          which verifies nothing: remove one of them'
                        rule: '!(has(self.insecureSkipVerify) ? self.insecureSkipVerify
                          : false) || !has(self.caSecret)'
                      - message: minVersion must not be newer than maxVersion
                        rule: '!has(self.minVersion) || !has(self.maxVersion) || self.minVersion
                          <= self.maxVersion'
                      - message: 'identity cannot be used with caSecret, clientCertificateSecret
                          or insecureSkipVerify: remove them'
                        rule: '!has(self.identity) || !(has(self.caSecret) || has(self.clientCertificateSecret)
                          || (has(self.insecureSkipVerify) ? self.insecureSkipVerify
                          : false))'
                    backends:
                      description: |-
                        Where the backends come from. All of them together are balanced over. With routes, these serve clients that
                        match no route or speak no TLS; without any, such clients are disconnected.
                      items:
                        description: 'One source of backends: exactly one of the fields.'
                        properties:
                          addresses:
                            description: Static addresses, `ip:port`, with ranges
                              such as `10.9.0.{1...4}:9000`.
                            items:
                              description: ip:port, IPv6 in brackets, or unix:/path;
                                {1...4} counts from 1 to 4, so 10.9.0.{1...4}:9000
                                is four addresses.
                              maxLength: 80
                              not:
                                not:
                                  pattern: ^((((25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])|\{(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])\.\.\.(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])\})(\.((25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])|\{(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])\.\.\.(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])\})){3}|\[([0-9A-Fa-f]{0,4}:){2,8}([0-9A-Fa-f]{0,4}|(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])(\.(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])){3})\]):((6553[0-5]|655[0-2][0-9]|65[0-4][0-9]{2}|6[0-4][0-9]{3}|[1-5][0-9]{4}|[1-9][0-9]{0,3})|\{(6553[0-5]|655[0-2][0-9]|65[0-4][0-9]{2}|6[0-4][0-9]{3}|[1-5][0-9]{4}|[1-9][0-9]{0,3})\.\.\.(6553[0-5]|655[0-2][0-9]|65[0-4][0-9]{2}|6[0-4][0-9]{3}|[1-5][0-9]{4}|[1-9][0-9]{0,3})\})|unix:/[-A-Za-z0-9._/@%+=]*(\{[0-9]{1,5}\.\.\.[0-9]{1,5}\})?[-A-Za-z0-9._/@%+=]*[-A-Za-z0-9._@%+=}])$
                              type: string
                              x-kubernetes-validations:
                              - message: 'write ip:port, as in 10.9.0.1:9000 or [fd00::1]:9000,
                                  or unix:/run/app.sock; a name goes into dns: {host,
                                  port}'
                                rule: self.startsWith('unix:/') || self.startsWith('[')
                                  || self.find('.*:').findAll('[.]').size() >= 3
                              - message: the numbers of an IPv4 address must be 0
                                  to 255
                                rule: self.startsWith('[') || [self.find('.*:').findAll('\\d+')].all(n,
                                  n.size() < 4 || [n[0], n[1], n[2], n[3], n[n.size()
                                  - 1]].all(one, one.size() < 3 || (one.size() ==
                                  3 && one < '256')))
                              - message: a port must be a number from 1 to 65535
                                rule: '[self.find('':\\d+$'')].all(port, port != '':0''
                                  && (port.size() < 6 || (port.size() == 6 && port
                                  <= '':65535'')))'
                              - message: 'an address must not have more than one range:
                                  write several addresses instead'
                                rule: '!self.matches(''\\{.*\\{'')'
                              - message: a range must count up, the smaller number
                                  first as in {1...4}, and stand for at most 1024
                                  addresses
                                rule: '[self.find(''\\{.*\\}'').findAll(''\\d+'')].all(n,
                                  n.size() != 1 && (n.size() != 2 || (self.contains(''...'')
                                  && int(n[0]) <= int(n[1]) && int(n[1]) - int(n[0])
                                  < 1024)))'
                              - message: 'this is not an IPv6 address: write it like
                                  [fd00::1]:9000'
                                rule: '!self.startsWith(''['') || [self.split('':'')].all(g,
                                  g.size() > 3 && (g[0] != ''['' || g[1] == '''')
                                  && (g[g.size() - 2] != '']'' || g[g.size() - 3]
                                  == '''') && [self.findAll(''::+'')].all(gaps, gaps.size()
                                  == 0 ? g.size() + (g[g.size() - 2].size() > 5 ?
                                  1 : 0) == 9 : gaps.size() == 1 && gaps[0] == ''::''
                                  && g.size() + (g[g.size() - 2].size() > 5 ? 1 :
                                  0) <= (g[0] == ''['' || g[g.size() - 2] == '']''
                                  ? 10 : 9)))'
                            maxItems: 16
                            minItems: 1
                            nullable: true
                            type: array
                            x-kubernetes-list-type: atomic
                          dns:
                            description: The addresses of a DNS name, which is resolved
                              again when its TTL has passed.
                            nullable: true
                            properties:
                              groupBy:
                                description: |-
                                  What counts as one backend. Address: each address. ReverseName: all addresses with the same name in reverse
                                  DNS (PTR), which are tried one after the other, so that a server with an IPv4 and an IPv6 address counts once.
                                enum:
                                - Address
                                - ReverseName
                                type: string
                              host:
                                description: DNS name to resolve.
                                maxLength: 253
                                pattern: ^[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?$
                                type: string
                              port:
                                description: Port of every address; SRV records have
                                  their own.
                                maximum: 65535
                                minimum: 1
                                type: integer
                              record:
                                description: |-
                                  Type of the records. Addresses: every A and AAAA record is one backend. Srv: every SRV record of the best
                                  priority that has addresses, with its own port and weight, as in `_postgresql._tcp.db.example.com`.
                                enum:
                                - Addresses
                                - Srv
                                type: string
                              refresh:
                                description: |-
                                  The name is resolved again after this time at the latest, however long its TTL is, and at most once a second.
                                  Default: 5m.
                                maxLength: 32
                                nullable: true
                                pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                                type: string
                            required:
                            - host
                            type: object
                            x-kubernetes-validations:
                            - message: 'port is required for address records, and
                                must be left out with record: Srv'
                              rule: has(self.port) != (has(self.record) && self.record
                                == 'Srv')
                          service:
                            description: The endpoints of a Kubernetes Service.
                            nullable: true
                            properties:
                              name:
                                description: Name of the Service.
                                maxLength: 63
                                minLength: 1
                                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                                type: string
                              namespace:
                                description: |-
                                  Namespace of the Service; by default the policy's. Another one must consent with the annotation
                                  `sidecar.io/export-to`.
                                maxLength: 63
                                minLength: 1
                                nullable: true
                                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                                type: string
                              port:
                                anyOf:
                                - {}
                                - {}
                                description: Port of the Service, by number or by
                                  name, as its clients would use it.
                                maxLength: 63
                                maximum: 65535
                                minimum: 1
                                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                                x-kubernetes-int-or-string: true
                            required:
                            - name
                            - port
                            type: object
                          weight:
                            description: |-
                              Share of the requests that each backend of this source gets, relative to others of its site. With 0 it gets no
                              new requests, and those in flight finish. Default: 1.
                            maximum: 1000
                            minimum: 0
                            type: integer
                        type: object
                        x-kubernetes-validations:
                        - message: exactly one of service, addresses and dns is required
                          rule: '[has(self.service), has(self.addresses), has(self.dns)].exists_one(set,
                            set)'
                      maxItems: 16
                      type: array
                      x-kubernetes-list-type: atomic
                    balance:
                      description: |-
                        How a backend is chosen for a connection. LeastConnections: the one with the fewest for its weight. TwoChoices: of two
                        drawn at random, the one with fewer. RoundRobin: one after the other. Random: any. SourceHash: the same one for the same
                        client address. Default: LeastConnections.
                      enum:
                      - LeastConnections
                      - TwoChoices
                      - RoundRobin
                      - Random
                      - SourceHash
                      type: string
                    connectTries:
                      description: |-
                        Backends that are tried for a connection before the client is disconnected. Those that refuse the connection or
                        have no route do not count. Default: 3.
                      maximum: 100
                      minimum: 1
                      type: integer
                    health:
                      description: Active health checks of every backend. By default
                        a connect every 5 s, over TLS if backendTls is set.
                      properties:
                        enabled:
                          description: |-
                            Whether backends are checked. Without checks, only failed connects take a backend out, for a while
                            (outlierDetection). Default: true.
                          type: boolean
                        healthyThreshold:
                          description: 'Successful checks in a row that mark a backend
                            up. Default: 1.'
                          maximum: 100
                          minimum: 1
                          type: integer
                        http:
                          description: |-
                            Checks by an HTTP GET, often at another port: CockroachDB reports at `/health?ready=1` that it is draining,
                            which a connect does not show.
                          nullable: true
                          properties:
                            expectedStatuses:
                              description: 'Good status codes, each a code or a range
                                such as `200-299`. Default: [200].'
                              items:
                                anyOf:
                                - {}
                                - {}
                                description: A status code such as 200, or a range
                                  of them such as 200-299.
                                maxLength: 7
                                maximum: 599
                                minimum: 100
                                pattern: ^[1-5][0-9]{2}(-[1-5][0-9]{2})?$
                                x-kubernetes-int-or-string: true
                              maxItems: 16
                              minItems: 1
                              type: array
                              x-kubernetes-list-type: atomic
                              x-kubernetes-validations:
                              - message: 'a range must count up: write the smaller
                                  code first, as in 200-299'
                                rule: self.all(entry, [entry].all(range, string(range).size()
                                  < 7 || string(range).substring(0, 3) <= string(range).substring(4)))
                            host:
                              description: Host header of the GET. By default the
                                backend's address.
                              maxLength: 259
                              minLength: 1
                              nullable: true
                              pattern: ^([A-Za-z0-9_.-]+|\[[0-9A-Fa-f:.]+\])(:[0-9]{1,5})?$
                              type: string
                            path:
                              description: Path of the GET.
                              maxLength: 1024
                              minLength: 1
                              pattern: ^/[!-~]*$
                              type: string
                          required:
                          - path
                          type: object
                        interval:
                          description: 'Time between two checks of a backend. Default:
                            5s.'
                          maxLength: 32
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                        jitterPercent:
                          description: 'Random variation of each interval in percent,
                            so that the checks of many sidecars spread out. Default:
                            10.'
                          maximum: 100
                          minimum: 0
                          type: integer
                        mysql:
                          description: Logs in to a MySQL or MariaDB server, which
                            blocks hosts that connect and leave.
                          nullable: true
                          properties:
                            user:
                              description: 'User that logs in. If it exists, without
                                a password and without rights, the server does not
                                log each check. Default: sidecar.'
                              maxLength: 32
                              minLength: 1
                              pattern: ^[^\x00-\x1F\x7F]+$
                              type: string
                          type: object
                        panic:
                          description: |-
                            If no other backend is left, sends connections to backends that accept them and only fail their checks,
                            because checks may fail everywhere under load. Backends in another role than required get none. Default: true.
                          type: boolean
                        port:
                          description: Port of the check, if it differs from the backend's.
                          maximum: 65535
                          minimum: 1
                          nullable: true
                          type: integer
                        postgres:
                          description: |-
                            Asks a PostgreSQL server whether it accepts sessions, and for its role. A password is sent by SCRAM or MD5, and
                            in clear text only over TLS.
                          nullable: true
                          properties:
                            database:
                              description: Database to connect to. By default that
                                of the user's name, as usual with PostgreSQL.
                              maxLength: 128
                              minLength: 1
                              nullable: true
                              pattern: ^[^\x00-\x1F\x7F]+$
                              type: string
                            passwordSecret:
                              description: Secret with the password. An edit takes
                                effect within about a minute.
                              nullable: true
                              properties:
                                key:
                                  description: 'Its key with the password. A line
                                    break at the end is ignored. Default: password.'
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                                  type: string
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                  type: string
                              required:
                              - name
                              type: object
                            role:
                              description: |-
                                Logs in and requires a role. Primary: the server accepts writes. Replica: it is in recovery and only accepts
                                reads. A server in another role gets nothing, even if it is the only one.
                              enum:
                              - Primary
                              - Replica
                              - null
                              nullable: true
                              type: string
                            user:
                              description: 'User that logs in. It only needs the right
                                to connect. Default: sidecar.'
                              maxLength: 128
                              minLength: 1
                              pattern: ^[^\x00-\x1F\x7F]+$
                              type: string
                          type: object
                        redis:
                          description: |-
                            Asks a Redis server whether it responds, and for its role. A password is sent as it is: use TLS if others can
                            listen.
                          nullable: true
                          properties:
                            passwordSecret:
                              description: Secret with the password. An edit takes
                                effect within about a minute.
                              nullable: true
                              properties:
                                key:
                                  description: 'Its key with the password. A line
                                    break at the end is ignored. Default: password.'
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                                  type: string
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                  type: string
                              required:
                              - name
                              type: object
                            role:
                              description: |-
                                Requires a role (ROLE). Master: the server accepts writes. Replica: it follows a master. A server in another
                                role gets nothing, even if it is the only one.
                              enum:
                              - Master
                              - Replica
                              - null
                              nullable: true
                              type: string
                            user:
                              description: User of the access control list (ACL).
                                By default `default`.
                              maxLength: 128
                              minLength: 1
                              nullable: true
                              pattern: ^[^\x00-\x1F\x7F]+$
                              type: string
                          type: object
                          x-kubernetes-validations:
                          - message: user needs passwordSecret
                            rule: '!has(self.user) || has(self.passwordSecret)'
                        timeout:
                          description: 'Time limit of a check. Default: 2s.'
                          maxLength: 32
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                        tls:
                          description: |-
                            TLS of the check, instead of backendTls: for servers with which the application itself speaks TLS. PostgreSQL
                            is first asked for it (SSLRequest).
                          nullable: true
                          properties:
                            caSecret:
                              description: Secret with the CAs that sign the certificates
                                of backends. By default the public CAs (Mozilla's)
                                are trusted.
                              nullable: true
                              properties:
                                key:
                                  description: 'Its key with the certificates in PEM.
                                    Default: ca.crt.'
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                                  type: string
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                  type: string
                              required:
                              - name
                              type: object
                            clientCertificateSecret:
                              description: Secret of type kubernetes.io/tls with a
                                client certificate, for backends that require one.
                              nullable: true
                              properties:
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                  type: string
                              required:
                              - name
                              type: object
                            identity:
                              description: |-
                                Mutual TLS with pods whose sidecar has a listener with tls.identity: both sides present the identity that the
                                operator gives them. Only for sites, and for backendTls of TCP listeners.
                              nullable: true
                              properties:
                                accounts:
                                  description: |-
                                    ServiceAccounts that the backends may run as: NAMESPACE/NAME, or NAMESPACE/* for all of a namespace. By
                                    default those of the Services' namespaces; required for addresses and dns.
                                  items:
                                    description: A ServiceAccount as NAMESPACE/NAME,
                                      such as shop/web, or shop/* for all those of
                                      a namespace.
                                    maxLength: 317
                                    pattern: ^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?/(\*|[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*)$
                                    type: string
                                  maxItems: 64
                                  minItems: 1
                                  nullable: true
                                  type: array
                                  x-kubernetes-list-type: atomic
                              type: object
                            insecureSkipVerify:
                              description: 'Encrypts without verifying the server:
                                anyone in between can read and change everything.
                                Only for tests. Default: false.'
                              type: boolean
                            maxVersion:
                              description: Newest TLS version to use.
                              enum:
                              - TLSv1.2
                              - TLSv1.3
                              type: string
                            minVersion:
                              description: Oldest TLS version to use.
                              enum:
                              - TLSv1.2
                              - TLSv1.3
                              type: string
                            serverName:
                              description: |-
                                Name that the backends' certificates must have, also sent as SNI. By default the DNS name that the backend was
                                found by, `NAME.NAMESPACE.svc` for a Service, or the address for a static one.
                              maxLength: 253
                              nullable: true
                              pattern: ^[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?$
                              type: string
                          type: object
                          x-kubernetes-validations:
                          - message: 'caSecret cannot be used with insecureSkipVerify,
                              which verifies nothing: remove one of them'
                            rule: '!(has(self.insecureSkipVerify) ? self.insecureSkipVerify
                              : false) || !has(self.caSecret)'
                          - message: minVersion must not be newer than maxVersion
                            rule: '!has(self.minVersion) || !has(self.maxVersion)
                              || self.minVersion <= self.maxVersion'
                          - message: 'identity cannot be used with caSecret, clientCertificateSecret
                              or insecureSkipVerify: remove them'
                            rule: '!has(self.identity) || !(has(self.caSecret) ||
                              has(self.clientCertificateSecret) || (has(self.insecureSkipVerify)
                              ? self.insecureSkipVerify : false))'
                        udp:
                          description: Sends a datagram and waits for a reply. Only
                            for UDP listeners.
                          nullable: true
                          properties:
                            expect:
                              description: How a good reply begins, as text. Without
                                this and `expectHex`, any reply is good.
                              maxLength: 1024
                              minLength: 1
                              nullable: true
                              type: string
                            expectHex:
                              description: How a good reply begins, as bytes.
                              maxLength: 2048
                              nullable: true
                              pattern: ^([0-9A-Fa-f]{2})+$
                              type: string
                            send:
                              description: Content of the datagram as text.
                              maxLength: 1024
                              minLength: 1
                              nullable: true
                              type: string
                            sendHex:
                              description: Content of the datagram as bytes.
                              maxLength: 2048
                              nullable: true
                              pattern: ^([0-9A-Fa-f]{2})+$
                              type: string
                          type: object
                          x-kubernetes-validations:
                          - message: exactly one of send and sendHex is required
                            rule: has(self.send) != has(self.sendHex)
                          - message: 'expect and expectHex cannot both be set: remove
                              one of them'
                            rule: '!has(self.expect) || !has(self.expectHex)'
                        unhealthyThreshold:
                          description: 'Failed checks in a row that mark a backend
                            down. With 1, that takes interval plus timeout at most.
                            Default: 1.'
                          maximum: 100
                          minimum: 1
                          type: integer
                      type: object
                      x-kubernetes-validations:
                      - message: interval and timeout must be longer than zero
                        rule: '(has(self.interval) ? self.interval : ''5s'').matches(''[1-9]'')
                          && (has(self.timeout) ? self.timeout : ''2s'').matches(''[1-9]'')'
                      - message: 'only one of http, postgres, mysql, redis and udp
                          is allowed: remove the others'
                        rule: '(has(self.http) ? 1 : 0) + (has(self.postgres) ? 1
                          : 0) + (has(self.mysql) ? 1 : 0) + (has(self.redis) ? 1
                          : 0) + (has(self.udp) ? 1 : 0) <= 1'
                      - message: 'a udp check cannot use TLS: remove tls, or check
                          by http'
                        rule: '!has(self.tls) || !has(self.udp)'
                      - message: 'checks take their identity from backendTls: remove
                          tls.identity'
                        rule: '!has(self.tls) || !has(self.tls.identity)'
                    hostnames:
                      description: |-
                        Captures a name that is not a Service's, such as `db.example.com`, at `port`: within the pod it leads to this
                        listener. Its other ports are refused, unless other listeners have them. Write a listener for each name.
                      items:
                        maxLength: 253
                        minLength: 1
                        pattern: ^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?(\.[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?)*$
                        type: string
                      maxItems: 1
                      minItems: 1
                      type: array
                      x-kubernetes-list-type: set
                      x-kubernetes-validations:
                      - message: 'localhost is the pod itself and cannot be captured:
                          write another name'
                        rule: '!(''localhost'' in self)'
                      - message: 'an IP address is called without looking up a name,
                          and cannot be captured: write a name'
                        rule: self.all(name, name.matches('[a-z-]'))
                    keepAlive:
                      description: 'TCP keepalive: detects dead peers on idle connections.'
                      properties:
                        after:
                          description: |-
                            Idle time before the first probe. Set it below the idle time-out of firewalls and cloud load balancers in
                            between. Default: 30s.
                          maxLength: 32
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                        interval:
                          description: 'Time between two probes without a reply. Default:
                            5s.'
                          maxLength: 32
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                        probes:
                          description: 'Probes without a reply after which the connection
                            is closed. Default: 3.'
                          maximum: 100
                          minimum: 1
                          type: integer
                      type: object
                      x-kubernetes-validations:
                      - message: after and interval must be longer than zero
                        rule: '(has(self.after) ? self.after : ''30s'').matches(''[1-9]'')
                          && (has(self.interval) ? self.interval : ''5s'').matches(''[1-9]'')'
                    name:
                      description: Names the listener in logs, metrics and errors.
                      maxLength: 63
                      minLength: 1
                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                      type: string
                    onBackendDown:
                      description: |-
                        What happens to the connections of a backend that is marked down. Keep: they continue until either side ends
                        them. Close: they are closed, so that clients connect to another one. Default: Keep.
                      enum:
                      - Keep
                      - Close
                      type: string
                    outlierDetection:
                      description: |-
                        Passive health checks: a backend that several times in a row refuses connections, or breaks them off before
                        its first byte, while others serve well, is ejected for a while.
                      properties:
                        baseEjectionTime:
                          description: 'How long a backend is ejected the first time.
                            Each further time in a row lasts this much longer. Default:
                            30s.'
                          maxLength: 32
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                        consecutiveErrors:
                          description: 'Failures in a row that eject a backend. 0
                            switches this off. Default: 5.'
                          maximum: 1000
                          minimum: 0
                          type: integer
                        maxEjectedPercent:
                          description: |-
                            Share of the site's usable backends that may be ejected at once, in percent, rounded down: with 50, one of two
                            or three. The last backend of the last site is never ejected. Default: 50.
                          maximum: 100
                          minimum: 0
                          type: integer
                        maxEjectionTime:
                          description: 'Longest time that a backend is ejected. Default:
                            5m.'
                          maxLength: 32
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                      type: object
                      x-kubernetes-validations:
                      - message: baseEjectionTime must be longer than zero and at
                          most maxEjectionTime
                        rule: '(has(self.baseEjectionTime) ? self.baseEjectionTime
                          : ''30s'').matches(''[1-9]'') && duration((has(self.baseEjectionTime)
                          ? self.baseEjectionTime : ''30s'')) <= duration((has(self.maxEjectionTime)
                          ? self.maxEjectionTime : ''5m''))'
                    port:
                      description: Port to listen on; a Unix socket has none. 15470
                        is the sidecar's own.
                      maximum: 65535
                      minimum: 1
                      nullable: true
                      type: integer
                      x-kubernetes-validations:
                      - message: 'port must not be 15470, where the sidecar serves
                          /live, /ready and /metrics: choose another'
                        rule: self != 15470
                    protocol:
                      description: |-
                        Application protocol that the sidecar should understand. If unset, bytes pass through uninspected. Postgres: a
                        request to cancel a query reaches the server that runs the query. startTls implies it.
                      enum:
                      - Postgres
                      - null
                      nullable: true
                      type: string
                    proxyProtocol:
                      description: 'PROXY protocol: the client''s address in front
                        of each connection.'
                      properties:
                        accept:
                          description: |-
                            Requires the PROXY protocol, version 1 or 2, from every client; others are disconnected. A client can claim
                            any address: only for listeners that nothing but a proxy can reach. Default: false.
                          type: boolean
                        send:
                          description: |-
                            Sends backends the client's address in this version of the PROXY protocol, in front of TLS. Without it they
                            see the sidecar's address.
                          enum:
                          - V1
                          - V2
                          - null
                          nullable: true
                          type: string
                      type: object
                    rebalance:
                      description: |-
                        Moves connections to backends that join or recover, by closing some of those that others have beyond their
                        fair share, the idlest first, so that clients connect again. Without it, such a backend only gets new
                        connections.
                      nullable: true
                      properties:
                        connectionsPerSecond:
                          description: 'Most connections that each sidecar closes
                            in a second. Default: 1.'
                          maximum: 1000
                          minimum: 1
                          type: integer
                        quiet:
                          description: |-
                            A connection is only closed after nothing has moved on it for this time, in either direction, and if the
                            backend sent last: a query that waits for its result is left alone. An open transaction is rolled back, so
                            this must be longer than the pauses in your transactions. Default: 5s.
                          maxLength: 32
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                      type: object
                      x-kubernetes-validations:
                      - message: quiet must be longer than zero
                        rule: '(has(self.quiet) ? self.quiet : ''5s'').matches(''[1-9]'')'
                    routes:
                      description: Routes clients by the server name in their TLS
                        handshake (SNI). TLS passes through unopened.
                      items:
                        description: Backends for clients that request one of some
                          server names.
                        properties:
                          backends:
                            description: Where the backends come from. All of them
                              together are balanced over.
                            items:
                              description: 'One source of backends: exactly one of
                                the fields.'
                              properties:
                                addresses:
                                  description: Static addresses, `ip:port`, with ranges
                                    such as `10.9.0.{1...4}:9000`.
                                  items:
                                    description: ip:port, IPv6 in brackets, or unix:/path;
                                      {1...4} counts from 1 to 4, so 10.9.0.{1...4}:9000
                                      is four addresses.
                                    maxLength: 80
                                    not:
                                      not:
                                        pattern: ^((((25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])|\{(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])\.\.\.(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])\})(\.((25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])|\{(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])\.\.\.(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])\})){3}|\[([0-9A-Fa-f]{0,4}:){2,8}([0-9A-Fa-f]{0,4}|(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])(\.(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])){3})\]):((6553[0-5]|655[0-2][0-9]|65[0-4][0-9]{2}|6[0-4][0-9]{3}|[1-5][0-9]{4}|[1-9][0-9]{0,3})|\{(6553[0-5]|655[0-2][0-9]|65[0-4][0-9]{2}|6[0-4][0-9]{3}|[1-5][0-9]{4}|[1-9][0-9]{0,3})\.\.\.(6553[0-5]|655[0-2][0-9]|65[0-4][0-9]{2}|6[0-4][0-9]{3}|[1-5][0-9]{4}|[1-9][0-9]{0,3})\})|unix:/[-A-Za-z0-9._/@%+=]*(\{[0-9]{1,5}\.\.\.[0-9]{1,5}\})?[-A-Za-z0-9._/@%+=]*[-A-Za-z0-9._@%+=}])$
                                    type: string
                                    x-kubernetes-validations:
                                    - message: 'write ip:port, as in 10.9.0.1:9000
                                        or [fd00::1]:9000, or unix:/run/app.sock;
                                        a name goes into dns: {host, port}'
                                      rule: self.startsWith('unix:/') || self.startsWith('[')
                                        || self.find('.*:').findAll('[.]').size()
                                        >= 3
                                    - message: the numbers of an IPv4 address must
                                        be 0 to 255
                                      rule: self.startsWith('[') || [self.find('.*:').findAll('\\d+')].all(n,
                                        n.size() < 4 || [n[0], n[1], n[2], n[3], n[n.size()
                                        - 1]].all(one, one.size() < 3 || (one.size()
                                        == 3 && one < '256')))
                                    - message: a port must be a number from 1 to 65535
                                      rule: '[self.find('':\\d+$'')].all(port, port
                                        != '':0'' && (port.size() < 6 || (port.size()
                                        == 6 && port <= '':65535'')))'
                                    - message: 'an address must not have more than
                                        one range: write several addresses instead'
                                      rule: '!self.matches(''\\{.*\\{'')'
                                    - message: a range must count up, the smaller
                                        number first as in {1...4}, and stand for
                                        at most 1024 addresses
                                      rule: '[self.find(''\\{.*\\}'').findAll(''\\d+'')].all(n,
                                        n.size() != 1 && (n.size() != 2 || (self.contains(''...'')
                                        && int(n[0]) <= int(n[1]) && int(n[1]) - int(n[0])
                                        < 1024)))'
                                    - message: 'this is not an IPv6 address: write
                                        it like [fd00::1]:9000'
                                      rule: '!self.startsWith(''['') || [self.split('':'')].all(g,
                                        g.size() > 3 && (g[0] != ''['' || g[1] ==
                                        '''') && (g[g.size() - 2] != '']'' || g[g.size()
                                        - 3] == '''') && [self.findAll(''::+'')].all(gaps,
                                        gaps.size() == 0 ? g.size() + (g[g.size()
                                        - 2].size() > 5 ? 1 : 0) == 9 : gaps.size()
                                        == 1 && gaps[0] == ''::'' && g.size() + (g[g.size()
                                        - 2].size() > 5 ? 1 : 0) <= (g[0] == ''[''
                                        || g[g.size() - 2] == '']'' ? 10 : 9)))'
                                  maxItems: 16
                                  minItems: 1
                                  nullable: true
                                  type: array
                                  x-kubernetes-list-type: atomic
                                dns:
                                  description: The addresses of a DNS name, which
                                    is resolved again when its TTL has passed.
                                  nullable: true
                                  properties:
                                    groupBy:
                                      description: |-
                                        What counts as one backend. Address: each address. ReverseName: all addresses with the same name in reverse
                                        DNS (PTR), which are tried one after the other, so that a server with an IPv4 and an IPv6 address counts once.
                                      enum:
                                      - Address
                                      - ReverseName
                                      type: string
                                    host:
                                      description: DNS name to resolve.
                                      maxLength: 253
                                      pattern: ^[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?$
                                      type: string
                                    port:
                                      description: Port of every address; SRV records
                                        have their own.
                                      maximum: 65535
                                      minimum: 1
                                      type: integer
                                    record:
                                      description: |-
                                        Type of the records. Addresses: every A and AAAA record is one backend. Srv: every SRV record of the best
                                        priority that has addresses, with its own port and weight, as in `_postgresql._tcp.db.example.com`.
                                      enum:
                                      - Addresses
                                      - Srv
                                      type: string
                                    refresh:
                                      description: |-
                                        The name is resolved again after this time at the latest, however long its TTL is, and at most once a second.
                                        Default: 5m.
                                      maxLength: 32
                                      nullable: true
                                      pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                                      type: string
                                  required:
                                  - host
                                  type: object
                                  x-kubernetes-validations:
                                  - message: 'port is required for address records,
                                      and must be left out with record: Srv'
                                    rule: has(self.port) != (has(self.record) && self.record
                                      == 'Srv')
                                service:
                                  description: The endpoints of a Kubernetes Service.
                                  nullable: true
                                  properties:
                                    name:
                                      description: Name of the Service.
                                      maxLength: 63
                                      minLength: 1
                                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                                      type: string
                                    namespace:
                                      description: |-
                                        Namespace of the Service; by default the policy's. Another one must consent with the annotation
                                        `sidecar.io/export-to`.
                                      maxLength: 63
                                      minLength: 1
                                      nullable: true
                                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                                      type: string
                                    port:
                                      anyOf:
                                      - {}
                                      - {}
                                      description: Port of the Service, by number
                                        or by name, as its clients would use it.
                                      maxLength: 63
                                      maximum: 65535
                                      minimum: 1
                                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                                      x-kubernetes-int-or-string: true
                                  required:
                                  - name
                                  - port
                                  type: object
                                weight:
                                  description: |-
                                    Share of the requests that each backend of this source gets, relative to others of its site. With 0 it gets no
                                    new requests, and those in flight finish. Default: 1.
                                  maximum: 1000
                                  minimum: 0
                                  type: integer
                              type: object
                              x-kubernetes-validations:
                              - message: exactly one of service, addresses and dns
                                  is required
                                rule: '[has(self.service), has(self.addresses), has(self.dns)].exists_one(set,
                                  set)'
                            maxItems: 4
                            minItems: 1
                            type: array
                            x-kubernetes-list-type: atomic
                          name:
                            description: Names the route in logs and metrics.
                            maxLength: 63
                            minLength: 1
                            pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                            type: string
                            x-kubernetes-validations:
                            - message: '"all" is reserved for connections without
                                a route: choose another name'
                              rule: self != 'all'
                          serverNames:
                            description: |-
                              Server names of this route, such as `a.example.com`, or `*.example.com` for all names below it. An exact name
                              wins over a wildcard, and a longer wildcard over a shorter one. No name may be in two routes.
                            items:
                              description: A server name such as a.example.com, or
                                *.example.com for all names below that one.
                              maxLength: 253
                              pattern: ^(\*\.)?[a-z0-9_]([-a-z0-9_]{0,61}[a-z0-9_])?(\.[a-z0-9_]([-a-z0-9_]{0,61}[a-z0-9_])?)*$
                              type: string
                            maxItems: 16
                            minItems: 1
                            type: array
                            x-kubernetes-list-type: set
                        required:
                        - backends
                        - name
                        - serverNames
                        type: object
                      maxItems: 16
                      minItems: 1
                      type: array
                      x-kubernetes-list-map-keys:
                      - name
                      x-kubernetes-list-type: map
                    service:
                      description: |-
                        Captures a Service: the names that applications know it by lead to this listener, so that their URLs stay. Leave
                        address and port out. Other ports of the Service are passed on unchanged. Only in mode
                        Native, and for pods that are created from then on.
                      nullable: true
                      properties:
                        name:
                          description: Name of the Service.
                          maxLength: 63
                          minLength: 1
                          pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                          type: string
                        namespace:
                          description: |-
                            Namespace of the Service; by default the policy's. Another one must consent with the annotation
                            `sidecar.io/export-to`.
                          maxLength: 63
                          minLength: 1
                          nullable: true
                          pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                          type: string
                        port:
                          anyOf:
                          - {}
                          - {}
                          description: Port of the Service, by number or by name,
                            as its clients would use it.
                          maxLength: 63
                          maximum: 65535
                          minimum: 1
                          pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                          x-kubernetes-int-or-string: true
                      required:
                      - name
                      - port
                      type: object
                    slowStart:
                      description: |-
                        Time in which a new or recovered backend grows from a tenth of its share of new connections to all of it.
                        Without it, it gets its full share at once.
                      maxLength: 32
                      nullable: true
                      pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                      type: string
                    timeouts:
                      description: Time limits of connections.
                      properties:
                        connect:
                          description: 'Time limit to connect to a backend, TLS included.
                            After that another backend is tried. Default: 5s.'
                          maxLength: 32
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                        idle:
                          description: |-
                            A connection is closed when nothing has moved on it for this time, in either direction. Connection pools keep
                            theirs for long; 0s closes none. Default: 1h.
                          maxLength: 32
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                        user:
                          description: |-
                            TCP_USER_TIMEOUT: closes a connection if sent data stays unacknowledged for this time, because the peer is
                            gone, or does not read. Without it the kernel gives up dead peers after a quarter of an hour, and peers that
                            do not read are waited for until `idle`.
                          maxLength: 32
                          nullable: true
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                      type: object
                      x-kubernetes-validations:
                      - message: connect and user must be longer than zero
                        rule: '(has(self.connect) ? self.connect : ''5s'').matches(''[1-9]'')
                          && (!has(self.user) || self.user.matches(''[1-9]''))'
                    tls:
                      description: Terminates the clients' TLS. Without it their bytes,
                        encrypted or not, are passed on unchanged.
                      nullable: true
                      properties:
                        certificateSecret:
                          description: Secret of type kubernetes.io/tls, as cert-manager
                            writes it. A renewed certificate is used without a restart.
                          nullable: true
                          properties:
                            name:
                              description: Name of the Secret.
                              maxLength: 253
                              minLength: 1
                              pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                              type: string
                          required:
                          - name
                          type: object
                        clientCa:
                          description: Requests certificates from clients (mutual
                            TLS).
                          nullable: true
                          properties:
                            mode:
                              description: 'Required refuses clients without a certificate;
                                Optional lets them in. One of another CA is always
                                refused. Default: Required.'
                              enum:
                              - Required
                              - Optional
                              type: string
                            secret:
                              description: Secret with the CAs that sign the certificates
                                of clients.
                              properties:
                                key:
                                  description: 'Its key with the certificates in PEM.
                                    Default: ca.crt.'
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                                  type: string
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                  type: string
                              required:
                              - name
                              type: object
                          required:
                          - secret
                          type: object
                        identity:
                          description: |-
                            Instead of a Secret: the identity that the operator gives each sidecar. Only clients with a sidecar that runs
                            as one of these ServiceAccounts may connect.
                          nullable: true
                          properties:
                            accounts:
                              description: 'ServiceAccounts whose pods may connect:
                                NAMESPACE/NAME, or NAMESPACE/* for all of a namespace.'
                              items:
                                description: A ServiceAccount as NAMESPACE/NAME, such
                                  as shop/web, or shop/* for all those of a namespace.
                                maxLength: 317
                                pattern: ^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?/(\*|[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*)$
                                type: string
                              maxItems: 64
                              minItems: 1
                              type: array
                          required:
                          - accounts
                          type: object
                        minVersion:
                          description: Oldest TLS version to use.
                          enum:
                          - TLSv1.2
                          - TLSv1.3
                          type: string
                        plainText:
                          description: |-
                            What to do with clients that do not request TLS. Refuse: they get an error that asks for it. Allow: they are
                            served in plain text, without a certificate, whatever clientCa says.
                          enum:
                          - Refuse
                          - Allow
                          type: string
                        selfSigned:
                          description: 'Instead of a Secret: a certificate that each
                            sidecar creates at its start.'
                          nullable: true
                          properties:
                            hosts:
                              description: Host names and IP addresses that clients
                                know the listener by.
                              items:
                                description: A DNS name such as s3.example.com, without
                                  scheme or port.
                                maxLength: 253
                                pattern: ^[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?$
                                type: string
                              maxItems: 16
                              minItems: 1
                              type: array
                          required:
                          - hosts
                          type: object
                        startTls:
                          description: |-
                            Expects clients to request TLS as their protocol does. Postgres: by SSLRequest, as every PostgreSQL client can
                            (`sslmode=require` or stricter); clients that begin with TLS at once (`sslnegotiation=direct`) are served too.
                            Without it TLS begins with the first byte.
                          enum:
                          - Postgres
                          - null
                          nullable: true
                          type: string
                      type: object
                      x-kubernetes-validations:
                      - message: exactly one of certificateSecret, selfSigned and
                          identity is required
                        rule: '[has(self.certificateSecret), has(self.selfSigned),
                          has(self.identity)].exists_one(set, set)'
                      - message: 'clientCa cannot be used with identity, whose accounts
                          say who may connect: remove clientCa'
                        rule: '!has(self.identity) || !has(self.clientCa)'
                    trafficDistribution:
                      description: |-
                        Whether backends in the pod's zone are preferred. Auto: if their Service asks for it with its own
                        trafficDistribution. PreferSameZone: always. None: never. Default: Auto.
                      enum:
                      - Auto
                      - PreferSameZone
                      - None
                      type: string
                  required:
                  - name
                  type: object
                  x-kubernetes-validations:
                  - message: port is required, unless address is a Unix socket, which
                      has none
                    rule: 'has(self.service) || has(self.port) != (has(self.address)
                      ? self.address : ''127.0.0.1'').startsWith(''unix:'')'
                  - message: 'a listener with service or hostnames has an address
                      in each pod: remove address'
                    rule: '!(has(self.service) || has(self.hostnames)) || (has(self.address)
                      ? self.address : ''127.0.0.1'') == ''127.0.0.1'''
                  - message: 'a listener with service has the names and the port of
                      that: remove hostnames and port'
                    rule: '!has(self.service) || !(has(self.hostnames) || has(self.port))'
                  - message: 'plainText needs startTls: set it too, or remove plainText'
                    rule: '!has(self.tls) || !has(self.tls.plainText) || self.tls.plainText
                      == ''Refuse'' || has(self.tls.startTls)'
                  - message: 'rebalance cannot be used with balance: SourceHash, which
                      keeps a client at its backend'
                    rule: '!has(self.rebalance) || (has(self.balance) ? self.balance
                      : ''LeastConnections'') != ''SourceHash'''
                  - message: 'a server name must not be in two routes: keep it in
                      one of them'
                    rule: '!has(self.routes) || self.routes.all(r, r.serverNames.all(n,
                      self.routes.exists_one(q, n in q.serverNames)))'
                  - message: 'health.udp is only for udp listeners: use http, postgres,
                      mysql or redis, or a connect'
                    rule: '!(has(self.health) && has(self.health.udp))'
                  - message: backends or routes are required
                    rule: 'has(self.routes) || has(self.service) || has(self.hostnames)
                      || size((has(self.backends) ? self.backends : [])) > 0'
                  - message: backendTls.identity.accounts is required for backends
                      given by addresses or dns
                    rule: '!has(self.backendTls) || !has(self.backendTls.identity)
                      || has(self.backendTls.identity.accounts) || (has(self.backends)
                      ? self.backends : []).all(b, has(b.service))'
                  - message: 'routes cannot be used with tls, backendTls, protocol
                      or rebalance: remove these, or routes'
                    rule: '!has(self.routes) || !(has(self.tls) || has(self.backendTls)
                      || has(self.protocol) || has(self.rebalance))'
                maxItems: 16
                type: array
                x-kubernetes-list-map-keys:
                - name
                x-kubernetes-list-type: map
                x-kubernetes-validations:
                - message: 'two listeners must not have the same address and port:
                    change one of them'
                  rule: 'self.all(a, has(a.service) || has(a.hostnames) || self.exists_one(b,
                    !has(b.service) && !has(b.hostnames) && (has(a.port) && has(b.port)
                    ? a.port == b.port && ((has(a.address) ? a.address : ''127.0.0.1'')
                    == (has(b.address) ? b.address : ''127.0.0.1'') || (has(a.address)
                    ? a.address : ''127.0.0.1'') in [''0.0.0.0'', ''::''] || (has(b.address)
                    ? b.address : ''127.0.0.1'') in [''0.0.0.0'', ''::'']) : (has(a.address)
                    ? a.address : ''127.0.0.1'') == (has(b.address) ? b.address :
                    ''127.0.0.1''))))'
                - message: 'two listeners must not capture the same name and port:
                    remove one of them'
                  rule: self.all(a, (!has(a.service) || self.exists_one(b, has(b.service)
                    && a.service == b.service)) && (!has(a.hostnames) || self.exists_one(b,
                    has(b.hostnames) && a.port == b.port && a.hostnames == b.hostnames)))
              udp:
                description: |-
                  UDP listeners that the sidecar opens for the application: a client's datagrams go to one backend, and its
                  replies back.
                items:
                  description: A local address, and the backends that its datagrams
                    go to.
                  properties:
                    accessLog:
                      description: Writes one line on standard output for each session
                        when it has ended. Off by default.
                      nullable: true
                      properties:
                        errorsOnly:
                          description: 'Writes only connections and sessions that
                            did not end normally: those with a cause.'
                          type: boolean
                        format:
                          description: 'Format of a line. Json: one object. Text:
                            `name=value`, separated by spaces. Both have the same
                            fields. Default: Json.'
                          enum:
                          - Json
                          - Text
                          type: string
                        sampleOneIn:
                          description: 'Writes one of this many, chosen at random.
                            Those with a cause are always written. Default: 1.'
                          maximum: 1000000
                          minimum: 1
                          type: integer
                      type: object
                    address:
                      description: |-
                        IP address to listen on. 127.0.0.1 only serves the application; 0.0.0.0 also accepts datagrams from outside
                        the pod. Default: 127.0.0.1.
                      maxLength: 15
                      pattern: ^((22[0-3]|2[01][0-9]|1[0-9]{2}|[1-9][0-9]?)(\.(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])){3}|0\.0\.0\.0|::|::1)$
                      type: string
                    backends:
                      description: Where the backends come from. All of them together
                        are balanced over.
                      items:
                        description: 'One source of backends: exactly one of the fields.'
                        properties:
                          addresses:
                            description: Static addresses, `ip:port`, with ranges
                              such as `10.9.0.{1...4}:9000`.
                            items:
                              description: ip:port, IPv6 in brackets, or unix:/path;
                                {1...4} counts from 1 to 4, so 10.9.0.{1...4}:9000
                                is four addresses.
                              maxLength: 80
                              not:
                                not:
                                  pattern: ^((((25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])|\{(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])\.\.\.(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])\})(\.((25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])|\{(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])\.\.\.(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])\})){3}|\[([0-9A-Fa-f]{0,4}:){2,8}([0-9A-Fa-f]{0,4}|(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])(\.(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])){3})\]):((6553[0-5]|655[0-2][0-9]|65[0-4][0-9]{2}|6[0-4][0-9]{3}|[1-5][0-9]{4}|[1-9][0-9]{0,3})|\{(6553[0-5]|655[0-2][0-9]|65[0-4][0-9]{2}|6[0-4][0-9]{3}|[1-5][0-9]{4}|[1-9][0-9]{0,3})\.\.\.(6553[0-5]|655[0-2][0-9]|65[0-4][0-9]{2}|6[0-4][0-9]{3}|[1-5][0-9]{4}|[1-9][0-9]{0,3})\})|unix:/[-A-Za-z0-9._/@%+=]*(\{[0-9]{1,5}\.\.\.[0-9]{1,5}\})?[-A-Za-z0-9._/@%+=]*[-A-Za-z0-9._@%+=}])$
                              type: string
                              x-kubernetes-validations:
                              - message: 'write ip:port, as in 10.9.0.1:9000 or [fd00::1]:9000,
                                  or unix:/run/app.sock; a name goes into dns: {host,
                                  port}'
                                rule: self.startsWith('unix:/') || self.startsWith('[')
                                  || self.find('.*:').findAll('[.]').size() >= 3
                              - message: the numbers of an IPv4 address must be 0
                                  to 255
                                rule: self.startsWith('[') || [self.find('.*:').findAll('\\d+')].all(n,
                                  n.size() < 4 || [n[0], n[1], n[2], n[3], n[n.size()
                                  - 1]].all(one, one.size() < 3 || (one.size() ==
                                  3 && one < '256')))
                              - message: a port must be a number from 1 to 65535
                                rule: '[self.find('':\\d+$'')].all(port, port != '':0''
                                  && (port.size() < 6 || (port.size() == 6 && port
                                  <= '':65535'')))'
                              - message: 'an address must not have more than one range:
                                  write several addresses instead'
                                rule: '!self.matches(''\\{.*\\{'')'
                              - message: a range must count up, the smaller number
                                  first as in {1...4}, and stand for at most 1024
                                  addresses
                                rule: '[self.find(''\\{.*\\}'').findAll(''\\d+'')].all(n,
                                  n.size() != 1 && (n.size() != 2 || (self.contains(''...'')
                                  && int(n[0]) <= int(n[1]) && int(n[1]) - int(n[0])
                                  < 1024)))'
                              - message: 'this is not an IPv6 address: write it like
                                  [fd00::1]:9000'
                                rule: '!self.startsWith(''['') || [self.split('':'')].all(g,
                                  g.size() > 3 && (g[0] != ''['' || g[1] == '''')
                                  && (g[g.size() - 2] != '']'' || g[g.size() - 3]
                                  == '''') && [self.findAll(''::+'')].all(gaps, gaps.size()
                                  == 0 ? g.size() + (g[g.size() - 2].size() > 5 ?
                                  1 : 0) == 9 : gaps.size() == 1 && gaps[0] == ''::''
                                  && g.size() + (g[g.size() - 2].size() > 5 ? 1 :
                                  0) <= (g[0] == ''['' || g[g.size() - 2] == '']''
                                  ? 10 : 9)))'
                            maxItems: 16
                            minItems: 1
                            nullable: true
                            type: array
                            x-kubernetes-list-type: atomic
                          dns:
                            description: The addresses of a DNS name, which is resolved
                              again when its TTL has passed.
                            nullable: true
                            properties:
                              groupBy:
                                description: |-
                                  What counts as one backend. Address: each address. ReverseName: all addresses with the same name in reverse
                                  DNS (PTR), which are tried one after the other, so that a server with an IPv4 and an IPv6 address counts once.
                                enum:
                                - Address
                                - ReverseName
                                type: string
                              host:
                                description: DNS name to resolve.
                                maxLength: 253
                                pattern: ^[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?$
                                type: string
                              port:
                                description: Port of every address; SRV records have
                                  their own.
                                maximum: 65535
                                minimum: 1
                                type: integer
                              record:
                                description: |-
                                  Type of the records. Addresses: every A and AAAA record is one backend. Srv: every SRV record of the best
                                  priority that has addresses, with its own port and weight, as in `_postgresql._tcp.db.example.com`.
                                enum:
                                - Addresses
                                - Srv
                                type: string
                              refresh:
                                description: |-
                                  The name is resolved again after this time at the latest, however long its TTL is, and at most once a second.
                                  Default: 5m.
                                maxLength: 32
                                nullable: true
                                pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                                type: string
                            required:
                            - host
                            type: object
                            x-kubernetes-validations:
                            - message: 'port is required for address records, and
                                must be left out with record: Srv'
                              rule: has(self.port) != (has(self.record) && self.record
                                == 'Srv')
                          service:
                            description: The endpoints of a Kubernetes Service.
                            nullable: true
                            properties:
                              name:
                                description: Name of the Service.
                                maxLength: 63
                                minLength: 1
                                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                                type: string
                              namespace:
                                description: |-
                                  Namespace of the Service; by default the policy's. Another one must consent with the annotation
                                  `sidecar.io/export-to`.
                                maxLength: 63
                                minLength: 1
                                nullable: true
                                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                                type: string
                              port:
                                anyOf:
                                - {}
                                - {}
                                description: Port of the Service, by number or by
                                  name, as its clients would use it.
                                maxLength: 63
                                maximum: 65535
                                minimum: 1
                                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                                x-kubernetes-int-or-string: true
                            required:
                            - name
                            - port
                            type: object
                          weight:
                            description: |-
                              Share of the requests that each backend of this source gets, relative to others of its site. With 0 it gets no
                              new requests, and those in flight finish. Default: 1.
                            maximum: 1000
                            minimum: 0
                            type: integer
                        type: object
                        x-kubernetes-validations:
                        - message: exactly one of service, addresses and dns is required
                          rule: '[has(self.service), has(self.addresses), has(self.dns)].exists_one(set,
                            set)'
                      maxItems: 16
                      minItems: 1
                      type: array
                      x-kubernetes-list-type: atomic
                    balance:
                      description: 'How a backend is chosen for a client''s session;
                        LeastConnections counts sessions. Default: LeastConnections.'
                      enum:
                      - LeastConnections
                      - TwoChoices
                      - RoundRobin
                      - Random
                      - SourceHash
                      type: string
                    health:
                      description: |-
                        Active health checks of every backend, by a datagram, or by TCP or HTTP at `port`. Off by default, because UDP
                        itself does not show whether a server listens.
                      nullable: true
                      properties:
                        enabled:
                          description: |-
                            Whether backends are checked. Without checks, only failed connects take a backend out, for a while
                            (outlierDetection). Default: true.
                          type: boolean
                        healthyThreshold:
                          description: 'Successful checks in a row that mark a backend
                            up. Default: 1.'
                          maximum: 100
                          minimum: 1
                          type: integer
                        http:
                          description: |-
                            Checks by an HTTP GET, often at another port: CockroachDB reports at `/health?ready=1` that it is draining,
                            which a connect does not show.
                          nullable: true
                          properties:
                            expectedStatuses:
                              description: 'Good status codes, each a code or a range
                                such as `200-299`. Default: [200].'
                              items:
                                anyOf:
                                - {}
                                - {}
                                description: A status code such as 200, or a range
                                  of them such as 200-299.
                                maxLength: 7
                                maximum: 599
                                minimum: 100
                                pattern: ^[1-5][0-9]{2}(-[1-5][0-9]{2})?$
                                x-kubernetes-int-or-string: true
                              maxItems: 16
                              minItems: 1
                              type: array
                              x-kubernetes-list-type: atomic
                              x-kubernetes-validations:
                              - message: 'a range must count up: write the smaller
                                  code first, as in 200-299'
                                rule: self.all(entry, [entry].all(range, string(range).size()
                                  < 7 || string(range).substring(0, 3) <= string(range).substring(4)))
                            host:
                              description: Host header of the GET. By default the
                                backend's address.
                              maxLength: 259
                              minLength: 1
                              nullable: true
                              pattern: ^([A-Za-z0-9_.-]+|\[[0-9A-Fa-f:.]+\])(:[0-9]{1,5})?$
                              type: string
                            path:
                              description: Path of the GET.
                              maxLength: 1024
                              minLength: 1
                              pattern: ^/[!-~]*$
                              type: string
                          required:
                          - path
                          type: object
                        interval:
                          description: 'Time between two checks of a backend. Default:
                            5s.'
                          maxLength: 32
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                        jitterPercent:
                          description: 'Random variation of each interval in percent,
                            so that the checks of many sidecars spread out. Default:
                            10.'
                          maximum: 100
                          minimum: 0
                          type: integer
                        mysql:
                          description: Logs in to a MySQL or MariaDB server, which
                            blocks hosts that connect and leave.
                          nullable: true
                          properties:
                            user:
                              description: 'User that logs in. If it exists, without
                                a password and without rights, the server does not
                                log each check. Default: sidecar.'
                              maxLength: 32
                              minLength: 1
                              pattern: ^[^\x00-\x1F\x7F]+$
                              type: string
                          type: object
                        panic:
                          description: |-
                            If no other backend is left, sends connections to backends that accept them and only fail their checks,
                            because checks may fail everywhere under load. Backends in another role than required get none. Default: true.
                          type: boolean
                        port:
                          description: Port of the check, if it differs from the backend's.
                          maximum: 65535
                          minimum: 1
                          nullable: true
                          type: integer
                        postgres:
                          description: |-
                            Asks a PostgreSQL server whether it accepts sessions, and for its role. A password is sent by SCRAM or MD5, and
                            in clear text only over TLS.
                          nullable: true
                          properties:
                            database:
                              description: Database to connect to. By default that
                                of the user's name, as usual with PostgreSQL.
                              maxLength: 128
                              minLength: 1
                              nullable: true
                              pattern: ^[^\x00-\x1F\x7F]+$
                              type: string
                            passwordSecret:
                              description: Secret with the password. An edit takes
                                effect within about a minute.
                              nullable: true
                              properties:
                                key:
                                  description: 'Its key with the password. A line
                                    break at the end is ignored. Default: password.'
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                                  type: string
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                  type: string
                              required:
                              - name
                              type: object
                            role:
                              description: |-
                                Logs in and requires a role. Primary: the server accepts writes. Replica: it is in recovery and only accepts
                                reads. A server in another role gets nothing, even if it is the only one.
                              enum:
                              - Primary
                              - Replica
                              - null
                              nullable: true
                              type: string
                            user:
                              description: 'User that logs in. It only needs the right
                                to connect. Default: sidecar.'
                              maxLength: 128
                              minLength: 1
                              pattern: ^[^\x00-\x1F\x7F]+$
                              type: string
                          type: object
                        redis:
                          description: |-
                            Asks a Redis server whether it responds, and for its role. A password is sent as it is: use TLS if others can
                            listen.
                          nullable: true
                          properties:
                            passwordSecret:
                              description: Secret with the password. An edit takes
                                effect within about a minute.
                              nullable: true
                              properties:
                                key:
                                  description: 'Its key with the password. A line
                                    break at the end is ignored. Default: password.'
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                                  type: string
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                  type: string
                              required:
                              - name
                              type: object
                            role:
                              description: |-
                                Requires a role (ROLE). Master: the server accepts writes. Replica: it follows a master. A server in another
                                role gets nothing, even if it is the only one.
                              enum:
                              - Master
                              - Replica
                              - null
                              nullable: true
                              type: string
                            user:
                              description: User of the access control list (ACL).
                                By default `default`.
                              maxLength: 128
                              minLength: 1
                              nullable: true
                              pattern: ^[^\x00-\x1F\x7F]+$
                              type: string
                          type: object
                          x-kubernetes-validations:
                          - message: user needs passwordSecret
                            rule: '!has(self.user) || has(self.passwordSecret)'
                        timeout:
                          description: 'Time limit of a check. Default: 2s.'
                          maxLength: 32
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                        tls:
                          description: |-
                            TLS of the check, instead of backendTls: for servers with which the application itself speaks TLS. PostgreSQL
                            is first asked for it (SSLRequest).
                          nullable: true
                          properties:
                            caSecret:
                              description: Secret with the CAs that sign the certificates
                                of backends. By default the public CAs (Mozilla's)
                                are trusted.
                              nullable: true
                              properties:
                                key:
                                  description: 'Its key with the certificates in PEM.
                                    Default: ca.crt.'
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                                  type: string
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                  type: string
                              required:
                              - name
                              type: object
                            clientCertificateSecret:
                              description: Secret of type kubernetes.io/tls with a
                                client certificate, for backends that require one.
                              nullable: true
                              properties:
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                  type: string
                              required:
                              - name
                              type: object
                            identity:
                              description: |-
                                Mutual TLS with pods whose sidecar has a listener with tls.identity: both sides present the identity that the
                                operator gives them. Only for sites, and for backendTls of TCP listeners.
                              nullable: true
                              properties:
                                accounts:
                                  description: |-
                                    ServiceAccounts that the backends may run as: NAMESPACE/NAME, or NAMESPACE/* for all of a namespace. By
                                    default those of the Services' namespaces; required for addresses and dns.
                                  items:
                                    description: A ServiceAccount as NAMESPACE/NAME,
                                      such as shop/web, or shop/* for all those of
                                      a namespace.
                                    maxLength: 317
                                    pattern: ^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?/(\*|[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*)$
                                    type: string
                                  maxItems: 64
                                  minItems: 1
                                  nullable: true
                                  type: array
                                  x-kubernetes-list-type: atomic
                              type: object
                            insecureSkipVerify:
                              description: 'Encrypts without verifying the server:
                                anyone in between can read and change everything.
                                Only for tests. Default: false.'
                              type: boolean
                            maxVersion:
                              description: Newest TLS version to use.
                              enum:
                              - TLSv1.2
                              - TLSv1.3
                              type: string
                            minVersion:
                              description: Oldest TLS version to use.
                              enum:
                              - TLSv1.2
                              - TLSv1.3
                              type: string
                            serverName:
                              description: |-
                                Name that the backends' certificates must have, also sent as SNI. By default the DNS name that the backend was
                                found by, `NAME.NAMESPACE.svc` for a Service, or the address for a static one.
                              maxLength: 253
                              nullable: true
                              pattern: ^[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?$
                              type: string
                          type: object
                          x-kubernetes-validations:
                          - message: 'caSecret cannot be used with insecureSkipVerify,
                              which verifies nothing: remove one of them'
                            rule: '!(has(self.insecureSkipVerify) ? self.insecureSkipVerify
                              : false) || !has(self.caSecret)'
                          - message: minVersion must not be newer than maxVersion
                            rule: '!has(self.minVersion) || !has(self.maxVersion)
                              || self.minVersion <= self.maxVersion'
                          - message: 'identity cannot be used with caSecret, clientCertificateSecret
                              or insecureSkipVerify: remove them'
                            rule: '!has(self.identity) || !(has(self.caSecret) ||
                              has(self.clientCertificateSecret) || (has(self.insecureSkipVerify)
                              ? self.insecureSkipVerify : false))'
                        udp:
                          description: Sends a datagram and waits for a reply. Only
                            for UDP listeners.
                          nullable: true
                          properties:
                            expect:
                              description: How a good reply begins, as text. Without
                                this and `expectHex`, any reply is good.
                              maxLength: 1024
                              minLength: 1
                              nullable: true
                              type: string
                            expectHex:
                              description: How a good reply begins, as bytes.
                              maxLength: 2048
                              nullable: true
                              pattern: ^([0-9A-Fa-f]{2})+$
                              type: string
                            send:
                              description: Content of the datagram as text.
                              maxLength: 1024
                              minLength: 1
                              nullable: true
                              type: string
                            sendHex:
                              description: Content of the datagram as bytes.
                              maxLength: 2048
                              nullable: true
                              pattern: ^([0-9A-Fa-f]{2})+$
                              type: string
                          type: object
                          x-kubernetes-validations:
                          - message: exactly one of send and sendHex is required
                            rule: has(self.send) != has(self.sendHex)
                          - message: 'expect and expectHex cannot both be set: remove
                              one of them'
                            rule: '!has(self.expect) || !has(self.expectHex)'
                        unhealthyThreshold:
                          description: 'Failed checks in a row that mark a backend
                            down. With 1, that takes interval plus timeout at most.
                            Default: 1.'
                          maximum: 100
                          minimum: 1
                          type: integer
                      type: object
                      x-kubernetes-validations:
                      - message: interval and timeout must be longer than zero
                        rule: '(has(self.interval) ? self.interval : ''5s'').matches(''[1-9]'')
                          && (has(self.timeout) ? self.timeout : ''2s'').matches(''[1-9]'')'
                      - message: 'only one of http, postgres, mysql, redis and udp
                          is allowed: remove the others'
                        rule: '(has(self.http) ? 1 : 0) + (has(self.postgres) ? 1
                          : 0) + (has(self.mysql) ? 1 : 0) + (has(self.redis) ? 1
                          : 0) + (has(self.udp) ? 1 : 0) <= 1'
                      - message: 'a udp check cannot use TLS: remove tls, or check
                          by http'
                        rule: '!has(self.tls) || !has(self.udp)'
                      - message: 'checks take their identity from backendTls: remove
                          tls.identity'
                        rule: '!has(self.tls) || !has(self.tls.identity)'
                    hostnames:
                      description: |-
                        Captures a name that is not a Service's, such as `db.example.com`, at `port`: within the pod it leads to this
                        listener. Its other ports are refused, unless other listeners have them. Write a listener for each name.
                      items:
                        maxLength: 253
                        minLength: 1
                        pattern: ^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?(\.[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?)*$
                        type: string
                      maxItems: 1
                      minItems: 1
                      type: array
                      x-kubernetes-list-type: set
                      x-kubernetes-validations:
                      - message: 'localhost is the pod itself and cannot be captured:
                          write another name'
                        rule: '!(''localhost'' in self)'
                      - message: 'an IP address is called without looking up a name,
                          and cannot be captured: write a name'
                        rule: self.all(name, name.matches('[a-z-]'))
                    maxSessions:
                      description: 'Most sessions at once. Beyond that, each new one
                        ends the session that was idle for the longest time. Default:
                        16384.'
                      maximum: 1048576
                      minimum: 1
                      type: integer
                    name:
                      description: Names the listener in logs, metrics and errors.
                      maxLength: 63
                      minLength: 1
                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                      type: string
                    port:
                      description: Port to listen on.
                      maximum: 65535
                      minimum: 1
                      type: integer
                    service:
                      description: |-
                        Captures a Service: the names that applications know it by lead to this listener, so that their URLs stay. Leave
                        address and port out. Other ports of the Service are passed on unchanged. Only in mode
                        Native, and for pods that are created from then on.
                      nullable: true
                      properties:
                        name:
                          description: Name of the Service.
                          maxLength: 63
                          minLength: 1
                          pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                          type: string
                        namespace:
                          description: |-
                            Namespace of the Service; by default the policy's. Another one must consent with the annotation
                            `sidecar.io/export-to`.
                          maxLength: 63
                          minLength: 1
                          nullable: true
                          pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                          type: string
                        port:
                          anyOf:
                          - {}
                          - {}
                          description: Port of the Service, by number or by name,
                            as its clients would use it.
                          maxLength: 63
                          maximum: 65535
                          minimum: 1
                          pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                          x-kubernetes-int-or-string: true
                      required:
                      - name
                      - port
                      type: object
                    sessionTimeout:
                      description: 'A client''s datagrams go to one backend until
                        nothing has moved for this time. Default: 1m.'
                      maxLength: 32
                      pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                      type: string
                      x-kubernetes-validations:
                      - message: sessionTimeout must be longer than zero
                        rule: self.matches('[1-9]')
                    trafficDistribution:
                      description: |-
                        Whether backends in the pod's zone are preferred. Auto: if their Service asks for it with its own
                        trafficDistribution. PreferSameZone: always. None: never. Default: Auto.
                      enum:
                      - Auto
                      - PreferSameZone
                      - None
                      type: string
                  required:
                  - name
                  type: object
                  x-kubernetes-validations:
                  - message: 'a listener with service or hostnames has an address
                      in each pod: remove address'
                    rule: '!(has(self.service) || has(self.hostnames)) || (has(self.address)
                      ? self.address : ''127.0.0.1'') == ''127.0.0.1'''
                  - message: 'a listener with service has the names and the port of
                      that: remove hostnames and port'
                    rule: '!has(self.service) || !(has(self.hostnames) || has(self.port))'
                  - message: port is required, unless service is set, which has its
                      own
                    rule: has(self.port) != has(self.service)
                  - message: 'backends is required, unless service or hostnames is
                      set: traffic goes there then'
                    rule: has(self.backends) || has(self.service) || has(self.hostnames)
                  - message: 'health.postgres, health.mysql and health.redis are only
                      for tcp listeners: use udp or http, or a connect'
                    rule: '!has(self.health) || !(has(self.health.postgres) || has(self.health.mysql)
                      || has(self.health.redis))'
                maxItems: 16
                type: array
                x-kubernetes-list-map-keys:
                - name
                x-kubernetes-list-type: map
                x-kubernetes-validations:
                - message: 'two listeners must not have the same address and port:
                    change one of them'
                  rule: 'self.all(a, has(a.service) || has(a.hostnames) || self.exists_one(b,
                    !has(b.service) && !has(b.hostnames) && a.port == b.port && ((has(a.address)
                    ? a.address : ''127.0.0.1'') == (has(b.address) ? b.address :
                    ''127.0.0.1'') || (has(a.address) ? a.address : ''127.0.0.1'')
                    in [''0.0.0.0'', ''::''] || (has(b.address) ? b.address : ''127.0.0.1'')
                    in [''0.0.0.0'', ''::''])))'
                - message: 'two listeners must not capture the same name and port:
                    remove one of them'
                  rule: self.all(a, (!has(a.service) || self.exists_one(b, has(b.service)
                    && a.service == b.service)) && (!has(a.hostnames) || self.exists_one(b,
                    has(b.hostnames) && a.port == b.port && a.hostnames == b.hostnames)))
            type: object
            x-kubernetes-validations:
            - message: 'the Unix socket of a listener must be in a volume of the pod:
                add the volume to injection.volumeMounts'
              rule: '!has(self.http) || self.http.all(l, !(has(l.address) ? l.address
                : ''127.0.0.1'').startsWith(''unix:'') || self.injection.volumeMounts.exists(m,
                (has(l.address) ? l.address : ''127.0.0.1'').startsWith(''unix:''
                + m.mountPath + ''/'')))'
            - message: 'the Unix socket of a listener must be in a volume of the pod:
                add the volume to injection.volumeMounts'
              rule: '!has(self.tcp) || self.tcp.all(l, !(has(l.address) ? l.address
                : ''127.0.0.1'').startsWith(''unix:'') || self.injection.volumeMounts.exists(m,
                (has(l.address) ? l.address : ''127.0.0.1'').startsWith(''unix:''
                + m.mountPath + ''/'')))'
            - message: 'a tcp and an http listener must not have the same address
                and port: change one of them'
              rule: '!has(self.http) || !has(self.tcp) || self.http.all(a, has(a.service)
                || has(a.hostnames) || self.tcp.all(b, has(b.service) || has(b.hostnames)
                || (has(a.port) && has(b.port) ? a.port != b.port || ((has(a.address)
                ? a.address : ''127.0.0.1'') != (has(b.address) ? b.address : ''127.0.0.1'')
                && !((has(a.address) ? a.address : ''127.0.0.1'') in [''0.0.0.0'',
                ''::'']) && !((has(b.address) ? b.address : ''127.0.0.1'') in [''0.0.0.0'',
                ''::''])) : (has(a.address) ? a.address : ''127.0.0.1'') != (has(b.address)
                ? b.address : ''127.0.0.1''))))'
            - message: listeners of http, tcp and udp must have different names
              rule: '!has(self.http) || ((!has(self.tcp) || self.tcp.all(b, !self.http.exists(a,
                a.name == b.name))) && (!has(self.udp) || self.udp.all(b, !self.http.exists(a,
                a.name == b.name))))'
            - message: listeners of http, tcp and udp must have different names
              rule: '!has(self.tcp) || !has(self.udp) || self.tcp.all(a, !self.udp.exists(b,
                a.name == b.name))'
            - message: 'a listener must not use kv.port or 15471, which the key-value
                store needs: change the listener''s port, or kv.port'
              rule: '!has(self.kv) || !has(self.http) || self.http.all(l, !has(l.port)
                || has(l.hostnames) || (l.port != 15471 && (l.port != self.kv.port
                || !((has(l.address) ? l.address : ''127.0.0.1'') in [''127.0.0.1'',
                ''0.0.0.0'', ''::'']))))'
            - message: 'a listener must not use kv.port or 15471, which the key-value
                store needs: change the listener''s port, or kv.port'
              rule: '!has(self.kv) || !has(self.tcp) || self.tcp.all(l, !has(l.port)
                || has(l.hostnames) || (l.port != 15471 && (l.port != self.kv.port
                || !((has(l.address) ? l.address : ''127.0.0.1'') in [''127.0.0.1'',
                ''0.0.0.0'', ''::'']))))'
            - message: 'kv.snapshot.mountPath must be in a volume that the sidecar
                can write to: add the volume to injection.volumeMounts'
              rule: '!has(self.kv) || !has(self.kv.snapshot) || self.injection.volumeMounts.exists(m,
                !(has(m.readOnly) ? m.readOnly : false) && (self.kv.snapshot.mountPath
                + ''/'').startsWith(m.mountPath + ''/''))'
            - message: 'injection.resources.limits.memory must be at least 32Mi more
                than kv.maxSize: raise the limit, or lower maxSize'
              rule: '!has(self.kv) || !has(self.injection.resources.limits.memory)
                || quantity(string(self.injection.resources.limits.memory)).compareTo(quantity(string(self.kv.maxSize)).add(quantity(''32Mi'')))
                >= 0'
            - message: 'a file with a key needs the key-value store: add kv'
              rule: '!has(self.files) || has(self.kv) || self.files.items.all(i, !has(i.key)
                && (!has(i.template) || i.template.values.all(v, !has(v.key))))'
          status:
            description: What the operator last saw and did.
            nullable: true
            properties:
              conditions:
                default: []
                description: |-
                  Accepted, ResolvedRefs, Programmed and Ready; Healthy, Enforced and Replaced unless they are True, and Conflicted
                  if it is True. Each has a message with the remedy.
                items:
                  description: Condition contains details for one aspect of the current
                    state of this API Resource.
                  properties:
                    lastTransitionTime:
                      description: lastTransitionTime is the last time the condition
                        transitioned from one status to another. This should be when
                        the underlying condition changed.  If that is not known, then
                        using the time when the API field changed is acceptable.
                      format: date-time
                      type: string
                    message:
                      description: message is a human readable message indicating
                        details about the transition. This may be an empty string.
                      type: string
                    observedGeneration:
                      description: observedGeneration represents the .metadata.generation
                        that the condition was set based upon. For instance, if .metadata.generation
                        is currently 12, but the .status.conditions[x].observedGeneration
                        is 9, the condition is out of date with respect to the current
                        state of the instance.
                      format: int64
                      type: integer
                    reason:
                      description: reason contains a programmatic identifier indicating
                        the reason for the condition's last transition. Producers
                        of specific condition types may define expected values and
                        meanings for this field, and whether the values are considered
                        a guaranteed API. The value should be a CamelCase string.
                        This field may not be empty.
                      type: string
                    status:
                      description: status of the condition, one of True, False, Unknown.
                      type: string
                    type:
                      description: type of condition in CamelCase or in foo.example.com/CamelCase.
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                maxItems: 16
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              observedGeneration:
                description: '`metadata.generation` of the policy that this status
                  describes.'
                format: int64
                nullable: true
                type: integer
              pods:
                default:
                  current: 0
                  matched: 0
                  missed: 0
                  outdated: 0
                description: Counts of the pods that this policy is chosen for.
                properties:
                  behind:
                    description: |-
                      Matched pods whose container is up to date, but which run another configuration: the condition Programmed says
                      why.
                    minimum: 0
                    type: integer
                  current:
                    default: 0
                    description: Matched pods whose sidecar is up to date and runs
                      the policy's configuration, as far as is known.
                    minimum: 0
                    type: integer
                  matched:
                    default: 0
                    description: Pods that this policy is chosen for.
                    minimum: 0
                    type: integer
                  missed:
                    default: 0
                    description: 'Matched pods without a sidecar, created before they
                      opted in or while injection was off: restart them.'
                    minimum: 0
                    type: integer
                  outdated:
                    default: 0
                    description: 'Matched pods whose sidecar differs from that of
                      new pods: restart them.'
                    minimum: 0
                    type: integer
                  unknown:
                    description: |-
                      Current pods that have not reported yet what they run, or cannot be reached: they are judged by their
                      annotations.
                    minimum: 0
                    type: integer
                type: object
              replacements:
                description: 'Pods that are being replaced, or cannot be, with injection.onMissed
                  or injection.onChange: Restart.'
                items:
                  description: A pod whose sidecar is not as the policy says, and
                    what came of replacing it.
                  properties:
                    controller:
                      description: That controller by its name, to see how many pods
                        it wants.
                      nullable: true
                      properties:
                        apiVersion:
                          description: API version of the object.
                          type: string
                        kind:
                          description: Kind of the object.
                          type: string
                        name:
                          description: Name of the object.
                          type: string
                      required:
                      - apiVersion
                      - kind
                      - name
                      type: object
                    different:
                      description: Those of them that were not as the policy said.
                      minimum: 0
                      type: integer
                    generation:
                      description: Generation of the policy.
                      format: int64
                      type: integer
                    message:
                      description: What the matter is, and what to do.
                      nullable: true
                      type: string
                    namespace:
                      description: Namespace of the pod.
                      type: string
                    owner:
                      description: Uid of the controller that puts another pod in
                        its place. Empty where there is none.
                      type: string
                    pod:
                      description: Name of the pod.
                      type: string
                    pods:
                      description: Pods that the owner had.
                      minimum: 0
                      type: integer
                    revision:
                      description: Revision of that controller's template, where its
                        pods name one.
                      type: string
                    shape:
                      description: Hash of the sidecar that new pods were to get.
                      type: string
                    since:
                      description: Since when it is so.
                      format: date-time
                      type: string
                    state:
                      description: |-
                        Evicting: it is evicted, and the next pod waits until its replacement is ready. Refused: the API server does not let it go yet. Unfit: its
                        replacement would be no better, or there would be none. Unchanged, Bare: its replacement came with the same sidecar, or with none, and the
                        owner's pods are left alone. Late: no replacement was ready in time.
                      enum:
                      - Unchanged
                      - Bare
                      - Late
                      - Unfit
                      - Refused
                      - Evicting
                      type: string
                    uid:
                      description: Uid of the pod.
                      type: string
                  required:
                  - different
                  - generation
                  - namespace
                  - owner
                  - pod
                  - pods
                  - revision
                  - shape
                  - since
                  - state
                  - uid
                  type: object
                maxItems: 1000
                type: array
                x-kubernetes-list-map-keys:
                - uid
                x-kubernetes-list-type: map
              rollout:
                description: State of the rollout of a new image, with injection.rollout.
                nullable: true
                properties:
                  completedSince:
                    description: Start of a sidecar with the next image whose pod
                      has completed. It counts as if it still ran, also when the pod
                      is deleted.
                    format: date-time
                    nullable: true
                    type: string
                  failed:
                    description: The pod whose sidecar failed, and how.
                    nullable: true
                    type: string
                  nextImage:
                    description: Image that is being tried, or was given up.
                    nullable: true
                    type: string
                  phase:
                    default: Stable
                    description: |-
                      Stable: there is no other image. Canary: some of the new pods get the next one. Approving: the window has
                      passed, and approvedImage has to name it. Halted: a sidecar with the next image failed, and no further pod
                      gets it.
                    enum:
                    - Stable
                    - Canary
                    - Approving
                    - Halted
                    type: string
                  since:
                    description: Time since which a sidecar with the next image runs.
                    format: date-time
                    nullable: true
                    type: string
                  stableImage:
                    default: ""
                    description: Image that all new pods get, or all except the first
                      ones.
                    type: string
                type: object
            type: object
        required:
        - spec
        title: SidecarPolicy
        type: object
        x-kubernetes-validations:
        - message: the name of a policy must have at most 63 characters
          rule: self.metadata.name.size() <= 63
    served: true
    storage: true
    subresources:
      status: {}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    helm.sh/resource-policy: keep
  labels:
    app.kubernetes.io/instance: sidecar-operator
    app.kubernetes.io/managed-by: kubectl
    app.kubernetes.io/name: sidecar-operator
    app.kubernetes.io/version: 0.1.0
  name: clustersidecarpolicies.sidecar.io
spec:
  group: sidecar.io
  names:
    categories:
    - sidecar
    kind: ClusterSidecarPolicy
    plural: clustersidecarpolicies
    shortNames:
    - cscp
    singular: clustersidecarpolicy
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - description: Whether the policy is accepted, resolved and applied, and refused
        by no sidecar
      jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - description: Opted-in pods that this policy is chosen for
      jsonPath: .status.pods.matched
      name: Matched
      type: integer
    - description: Matched pods whose sidecar is and runs what the policy says now
      jsonPath: .status.pods.current
      name: Current
      type: integer
    - description: 'Matched pods without a sidecar: restart them'
      jsonPath: .status.pods.missed
      name: Missed
      type: integer
    - description: How far a new image of the sidecar has come
      jsonPath: .status.rollout.phase
      name: Rollout
      priority: 1
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: Injects one sidecar into the opted-in pods of all namespaces
          that it selects, unless one of their own policies does.
        properties:
          spec:
            description: Configures the sidecar of the opted-in pods of this namespace.
            properties:
              awsCredentials:
                description: Temporary keys of AWS or MinIO for the pod's containers,
                  in place of secrets.
                nullable: true
                properties:
                  audience:
                    default: sts.amazonaws.com
                    description: Whom the pod's token is for. The role must trust
                      it.
                    maxLength: 253
                    minLength: 1
                    type: string
                  caSecret:
                    description: Secret with the CAs that sign the certificate of
                      `sts`. By default the public CAs (Mozilla's) are trusted.
                    nullable: true
                    properties:
                      key:
                        default: ca.crt
                        description: Its key with the certificates in PEM.
                        maxLength: 253
                        minLength: 1
                        pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                        type: string
                      name:
                        description: Name of the Secret.
                        maxLength: 253
                        minLength: 1
                        pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                        type: string
                    required:
                    - name
                    type: object
                  duration:
                    default: 1h
                    description: How long keys are valid, from 15m to 12h. They are
                      renewed after three quarters of that.
                    maxLength: 32
                    pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                    type: string
                  region:
                    description: |-
                      Region of the application, such as `eu-central-1`. It selects the STS endpoint. In a pod, containers that set no region
                      get it as `AWS_REGION` and `AWS_DEFAULT_REGION`.
                    maxLength: 64
                    minLength: 1
                    nullable: true
                    pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                    type: string
                  roleArn:
                    description: |-
                      Role that the application gets, such as `arn:aws:iam::123456789012:role/orders`. AWS requires it; MinIO only with a
                      policy of the role.
                    maxLength: 2048
                    minLength: 20
                    nullable: true
                    pattern: ^arn:[-a-z0-9]+:[a-z0-9]+:[-a-z0-9]*:[0-9]*:role/[-A-Za-z0-9+=,.@_/]+$
                    type: string
                  sessionPolicy:
                    description: 'Policy in JSON that narrows the role: the application
                      may do what both allow.'
                    maxLength: 2048
                    minLength: 1
                    nullable: true
                    type: string
                  sts:
                    description: |-
                      URL of the service that exchanges the pod's token for keys (STS), such as a VPC endpoint or a MinIO. By default the
                      endpoint of `region` in the role's partition.
                    maxLength: 2048
                    nullable: true
                    pattern: ^https?://([A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?|\[(([0-9A-Fa-f]{1,4}:){7}[0-9A-Fa-f]{1,4}|([0-9A-Fa-f]{1,4}:){1,7}:|([0-9A-Fa-f]{1,4}:){1,6}:[0-9A-Fa-f]{1,4}|([0-9A-Fa-f]{1,4}:){1,5}(:[0-9A-Fa-f]{1,4}){2}|([0-9A-Fa-f]{1,4}:){1,4}(:[0-9A-Fa-f]{1,4}){3}|([0-9A-Fa-f]{1,4}:){1,3}(:[0-9A-Fa-f]{1,4}){4}|([0-9A-Fa-f]{1,4}:){1,2}(:[0-9A-Fa-f]{1,4}){5}|[0-9A-Fa-f]{1,4}:(:[0-9A-Fa-f]{1,4}){6}|:(:[0-9A-Fa-f]{1,4}){1,7}|::|(([0-9A-Fa-f]{1,4}:){6}|::([0-9A-Fa-f]{1,4}:){0,5}|([0-9A-Fa-f]{1,4}:){1,5}:|([0-9A-Fa-f]{1,4}:){1,4}:[0-9A-Fa-f]{1,4}:|([0-9A-Fa-f]{1,4}:){1,3}(:[0-9A-Fa-f]{1,4}){2}:|([0-9A-Fa-f]{1,4}:){1,2}(:[0-9A-Fa-f]{1,4}){3}:|[0-9A-Fa-f]{1,4}:(:[0-9A-Fa-f]{1,4}){4}:)(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])(\.(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])){3})\])(:(6553[0-5]|655[0-2][0-9]|65[0-4][0-9]{2}|6[0-4][0-9]{3}|[1-5][0-9]{4}|[1-9][0-9]{0,3}))?(/[!$-;=?-\[\]^_a-z~]*)?$
                    type: string
                type: object
                x-kubernetes-validations:
                - message: duration must be from 15m to 12h
                  rule: duration(self.duration) >= duration('15m') && duration(self.duration)
                    <= duration('12h')
              capture:
                description: |-
                  How captured Services lead to the sidecar. HostsFile: by their names in the pod's hosts file. Redirect: by rules of the kernel
                  for their addresses, so that the application may use the same ports. An init container with the capability NET_ADMIN
                  writes these rules. Default: HostsFile.
                enum:
                - HostsFile
                - Redirect
                type: string
              combine:
                description: |-
                  Adds the listeners of this policy to the sidecars of other policies' pods, if it selects them too. On a
                  conflict the other policy's listener stays. If only such policies select a pod, the first one is its main
                  policy.
                type: boolean
              defaults:
                description: What the policies of these namespaces need not say themselves.
                  A policy with nothing else is for no pod itself.
                properties:
                  http:
                    description: What HTTP listeners get that leave it out. Of several
                      policies with defaults the highest priority comes first.
                    properties:
                      accessLog:
                        description: Writes one line on standard output for each request.
                          Off by default.
                        nullable: true
                        properties:
                          errorsOnly:
                            description: |-
                              Writes only failures: a status of 400 or more, no response, a truncated response, a failed check. With
                              `statuses`, both filters apply.
                            type: boolean
                          format:
                            description: 'Format of a line. Json: one object. Text:
                              `name=value`, separated by spaces. Both have the same
                              fields. Default: Json.'
                            enum:
                            - Json
                            - Text
                            type: string
                          of:
                            description: |-
                              What is logged. Requests, the default: those of clients. Checks: the sidecar's health checks of its backends;
                              their `kind` is Check, and they have no client. All: both.
                            enum:
                            - Requests
                            - Checks
                            - All
                            type: string
                          redact:
                            description: |-
                              Further query parameters whose values are secret, in any case. Signatures, credentials, tokens, keys and
                              passwords are always redacted.
                            items:
                              maxLength: 64
                              minLength: 1
                              type: string
                            maxItems: 16
                            type: array
                            x-kubernetes-list-type: atomic
                          sampleOneIn:
                            description: |-
                              Writes one of this many requests, chosen at random. Requests without a response, with a status of 500 or more,
                              or with a response of the sidecar itself are always written, and so are checks. Default: 1.
                            maximum: 1000000
                            minimum: 1
                            type: integer
                          statuses:
                            description: |-
                              Writes only requests with one of these statuses, each a code or a range such as `500-599`. Requests without a
                              response are not written then. Without it, all are.
                            items:
                              anyOf:
                              - {}
                              - {}
                              description: A status code such as 200, or a range of
                                them such as 200-299.
                              maxLength: 7
                              maximum: 599
                              minimum: 100
                              pattern: ^[1-5][0-9]{2}(-[1-5][0-9]{2})?$
                              x-kubernetes-int-or-string: true
                            maxItems: 16
                            type: array
                            x-kubernetes-list-type: atomic
                            x-kubernetes-validations:
                            - message: 'a range must count up: write the smaller code
                                first, as in 200-299'
                              rule: self.all(entry, [entry].all(range, string(range).size()
                                < 7 || string(range).substring(0, 3) <= string(range).substring(4)))
                        type: object
                      backendLimits:
                        description: |-
                          Limits of what this sidecar sends to one backend at once. A full backend is skipped; if all are full, requests
                          get 503 with Retry-After at once. Without a number there is no limit.
                        properties:
                          maxConnections:
                            description: Open connections to one backend, including
                              idle ones.
                            maximum: 1000000
                            minimum: 1
                            nullable: true
                            type: integer
                          maxPending:
                            description: Connections to one backend that are being
                              opened, and the requests that wait for them.
                            maximum: 1000000
                            minimum: 1
                            nullable: true
                            type: integer
                          maxRequests:
                            description: Requests in flight at one backend.
                            maximum: 1000000
                            minimum: 1
                            nullable: true
                            type: integer
                        type: object
                      maxBodySize:
                        anyOf:
                        - {}
                        - {}
                        description: |-
                          Largest body of a request, such as 10Mi; 0 allows no body. A larger one gets 413: at once if its
                          Content-Length says so, otherwise when it exceeds the limit, and the request to the backend is broken off.
                          Without it there is no limit.
                        maxLength: 24
                        maximum: 999999999
                        minimum: 0
                        nullable: true
                        pattern: ^[0-9]{1,9}(\.[0-9]{1,9})?(k|M|G|T|Ki|Mi|Gi|Ti)?$
                        x-kubernetes-int-or-string: true
                      rateLimits:
                        description: |-
                          How many requests are let through. A request must be within all limits; others get 429. Without it there are
                          none.
                        items:
                          description: |-
                            Lets a number of requests pass, evenly over time, and responds to others with 429. Each sidecar counts on its
                            own.
                          properties:
                            burst:
                              description: Requests that pass at once after a pause.
                                By default `requests`.
                              maximum: 100000
                              minimum: 1
                              nullable: true
                              type: integer
                            header:
                              description: 'With scope Header: the name of the header,
                                such as X-Tenant. Requests without it count together.'
                              maxLength: 128
                              minLength: 1
                              nullable: true
                              pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                              type: string
                            name:
                              description: Name of the limit in responses, metrics
                                and errors. Unique within the listener.
                              maxLength: 63
                              minLength: 1
                              type: string
                            per:
                              description: 'Period that `requests` applies to; at
                                most 24h. Default: 1s.'
                              maxLength: 32
                              pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                              type: string
                            requests:
                              description: Requests that pass in the period `per`.
                              maximum: 1000000
                              minimum: 1
                              type: integer
                            scope:
                              description: |-
                                What is counted together. Listener: all requests. Client: those of one client address, or of one /64 network
                                of IPv6. Header: those with the same value of a header. User: those of one authenticated client, by its name. A sidecar
                                distinguishes about 16,000 clients or values at once. Default: Listener.
                              enum:
                              - Listener
                              - Client
                              - Header
                              - User
                              type: string
                          required:
                          - name
                          - requests
                          type: object
                          x-kubernetes-validations:
                          - message: name must consist of lower-case letters, digits
                              and dashes
                            rule: self.name.matches('^[a-z0-9]([-a-z0-9]*[a-z0-9])?$')
                          - message: 'scope: Header needs header, and header needs
                              scope: Header'
                            rule: '((has(self.scope) ? self.scope : ''Listener'')
                              == ''Header'') == has(self.header)'
                          - message: per must be longer than zero, and at most 24h
                            rule: 'duration((has(self.per) ? self.per : ''1s'')) >
                              duration(''0s'') && duration((has(self.per) ? self.per
                              : ''1s'')) <= duration(''24h'')'
                        maxItems: 8
                        type: array
                        x-kubernetes-list-map-keys:
                        - name
                        x-kubernetes-list-type: map
                      tracing:
                        description: Gives each request a trace (W3C Trace Context).
                          Without it, trace headers are forwarded unchanged.
                        nullable: true
                        properties:
                          export:
                            description: Sends a span for each sampled request to
                              an OpenTelemetry collector.
                            nullable: true
                            properties:
                              headersSecret:
                                description: 'Secret with headers for the collector,
                                  `Name: value` on each line, such as its API key.'
                                nullable: true
                                properties:
                                  key:
                                    description: 'Its key with these lines. Default:
                                      headers.'
                                    maxLength: 253
                                    minLength: 1
                                    pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                                    type: string
                                  name:
                                    description: Name of the Secret.
                                    maxLength: 253
                                    minLength: 1
                                    pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                    type: string
                                required:
                                - name
                                type: object
                              serviceName:
                                description: 'Name of the service in spans: `service.name`.
                                  Default: sidecar.'
                                maxLength: 255
                                minLength: 1
                                type: string
                              tls:
                                description: Which CAs to trust for an https URL.
                                  By default the public ones (Mozilla's).
                                nullable: true
                                properties:
                                  caSecret:
                                    description: Secret with the CAs that sign the
                                      certificates of backends. By default the public
                                      CAs (Mozilla's) are trusted.
                                    nullable: true
                                    properties:
                                      key:
                                        description: 'Its key with the certificates
                                          in PEM. Default: ca.crt.'
                                        maxLength: 253
                                        minLength: 1
                                        pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                                        type: string
                                      name:
                                        description: Name of the Secret.
                                        maxLength: 253
                                        minLength: 1
                                        pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                        type: string
                                    required:
                                    - name
                                    type: object
                                  clientCertificateSecret:
                                    description: Secret of type kubernetes.io/tls
                                      with a client certificate, for backends that
                                      require one.
                                    nullable: true
                                    properties:
                                      name:
                                        description: Name of the Secret.
                                        maxLength: 253
                                        minLength: 1
                                        pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                        type: string
                                    required:
                                    - name
                                    type: object
                                  identity:
                                    description: |-
                                      Mutual TLS with pods whose sidecar has a listener with tls.identity: both sides present the identity that the
                                      operator gives them. Only for sites, and for backendTls of TCP listeners.
                                    nullable: true
                                    properties:
                                      accounts:
                                        description: |-
                                          ServiceAccounts that the backends may run as: NAMESPACE/NAME, or NAMESPACE/* for all of a namespace. By
                                          default those of the Services' namespaces; required for addresses and dns.
                                        items:
                                          description: A ServiceAccount as NAMESPACE/NAME,
                                            such as shop/web, or shop/* for all those
                                            of a namespace.
                                          maxLength: 317
                                          pattern: ^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?/(\*|[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*)$
                                          type: string
                                        maxItems: 64
                                        minItems: 1
                                        nullable: true
                                        type: array
                                        x-kubernetes-list-type: atomic
                                    type: object
                                  insecureSkipVerify:
                                    description: 'Encrypts without verifying the server:
                                      anyone in between can read and change everything.
                                      Only for tests. Default: false.'
                                    type: boolean
                                  maxVersion:
                                    description: Newest TLS version to use.
                                    enum:
                                    - TLSv1.2
                                    - TLSv1.3
                                    type: string
                                  minVersion:
                                    description: Oldest TLS version to use.
                                    enum:
                                    - TLSv1.2
                                    - TLSv1.3
                                    type: string
                                  serverName:
                                    description: |-
                                      Name that the backends' certificates must have, also sent as SNI. By default the DNS name that the backend was
                                      found by, `NAME.NAMESPACE.svc` for a Service, or the address for a static one.
                                    maxLength: 253
                                    nullable: true
                                    pattern: ^[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?$
                                    type: string
                                type: object
                                x-kubernetes-validations:
                                - message: 'caSecret cannot be used with insecureSkipVerify,
                                    which verifies nothing: remove one of them'
                                  rule: '!(has(self.insecureSkipVerify) ? self.insecureSkipVerify
                                    : false) || !has(self.caSecret)'
                                - message: minVersion must not be newer than maxVersion
                                  rule: '!has(self.minVersion) || !has(self.maxVersion)
                                    || self.minVersion <= self.maxVersion'
                                - message: 'identity cannot be used with caSecret,
                                    clientCertificateSecret or insecureSkipVerify:
                                    remove them'
                                  rule: '!has(self.identity) || !(has(self.caSecret)
                                    || has(self.clientCertificateSecret) || (has(self.insecureSkipVerify)
                                    ? self.insecureSkipVerify : false))'
                              url:
                                description: The collector's address for traces, such
                                  as `http://collector.observability:4318/v1/traces`.
                                maxLength: 2048
                                pattern: ^https?://([A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?|\[(([0-9A-Fa-f]{1,4}:){7}[0-9A-Fa-f]{1,4}|([0-9A-Fa-f]{1,4}:){1,7}:|([0-9A-Fa-f]{1,4}:){1,6}:[0-9A-Fa-f]{1,4}|([0-9A-Fa-f]{1,4}:){1,5}(:[0-9A-Fa-f]{1,4}){2}|([0-9A-Fa-f]{1,4}:){1,4}(:[0-9A-Fa-f]{1,4}){3}|([0-9A-Fa-f]{1,4}:){1,3}(:[0-9A-Fa-f]{1,4}){4}|([0-9A-Fa-f]{1,4}:){1,2}(:[0-9A-Fa-f]{1,4}){5}|[0-9A-Fa-f]{1,4}:(:[0-9A-Fa-f]{1,4}){6}|:(:[0-9A-Fa-f]{1,4}){1,7}|::|(([0-9A-Fa-f]{1,4}:){6}|::([0-9A-Fa-f]{1,4}:){0,5}|([0-9A-Fa-f]{1,4}:){1,5}:|([0-9A-Fa-f]{1,4}:){1,4}:[0-9A-Fa-f]{1,4}:|([0-9A-Fa-f]{1,4}:){1,3}(:[0-9A-Fa-f]{1,4}){2}:|([0-9A-Fa-f]{1,4}:){1,2}(:[0-9A-Fa-f]{1,4}){3}:|[0-9A-Fa-f]{1,4}:(:[0-9A-Fa-f]{1,4}){4}:)(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])(\.(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])){3})\])(:(6553[0-5]|655[0-2][0-9]|65[0-4][0-9]{2}|6[0-4][0-9]{3}|[1-5][0-9]{4}|[1-9][0-9]{0,3}))?(/[!$-;=?-\[\]^_a-z~]*)?$
                                type: string
                            required:
                            - url
                            type: object
                            x-kubernetes-validations:
                            - message: tls needs an https URL
                              rule: '!has(self.tls) || self.url.startsWith(''https://'')'
                            - message: 'tls.identity is only for backends of sites
                                and TCP listeners: remove it'
                              rule: '!has(self.tls) || !has(self.tls.identity)'
                          sampleOneIn:
                            description: |-
                              Of this many requests without a trace, one is marked as sampled, chosen at random. Traces that clients began
                              keep their flags. Default: 1.
                            maximum: 1000000
                            minimum: 1
                            type: integer
                        type: object
                    type: object
                type: object
              files:
                description: Configuration files that the sidecar keeps current, for
                  applications that only read files.
                nullable: true
                properties:
                  items:
                    description: |-
                      The files. An edit reaches running pods, unless it names another ConfigMap or Secret, or another key of one:
                      these are only mounted into new pods.
                    items:
                      description: 'One file, with exactly one source: `key`, `configMap`,
                        `secret` or `template`.'
                      properties:
                        check:
                          description: Format that the content must have. Other content
                            is refused. Without it, any content is accepted.
                          enum:
                          - Json
                          - Yaml
                          - Toml
                          - null
                          nullable: true
                          type: string
                        configMap:
                          description: Key of a ConfigMap of the policy's namespace.
                          nullable: true
                          properties:
                            key:
                              description: Its key with the file's content.
                              maxLength: 253
                              minLength: 1
                              pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                              type: string
                            name:
                              description: Name of the object.
                              maxLength: 253
                              minLength: 1
                              pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                              type: string
                          required:
                          - key
                          - name
                          type: object
                        key:
                          description: Key of the policy's key-value store that has
                            the content. Every pod of the policy can write it.
                          maxLength: 1024
                          minLength: 1
                          nullable: true
                          type: string
                        maxSize:
                          anyOf:
                          - {}
                          - {}
                          description: 'Larger content is refused. Default: 1Mi.'
                          maxLength: 24
                          maximum: 999999999
                          minimum: 0
                          nullable: true
                          pattern: ^[0-9]{1,9}(\.[0-9]{1,9})?(k|M|G|T|Ki|Mi|Gi|Ti)?$
                          x-kubernetes-int-or-string: true
                        mode:
                          description: |-
                            Permissions of the file, in quotes; default "0644". If others may not read it, as with "0640", the pod needs an
                            fsGroup (`securityContext`) that the application belongs to.
                          maxLength: 4
                          nullable: true
                          pattern: ^0[4-7][0-7]{2}$
                          type: string
                        path:
                          description: |-
                            Path of the file below mountPath. With a slash at its end it is a directory, with a file for each key that begins
                            with `key`.
                          maxLength: 200
                          pattern: ^\.?[A-Za-z0-9_][-A-Za-z0-9._]*(/\.?[A-Za-z0-9_][-A-Za-z0-9._]*)*/?$
                          type: string
                        reload:
                          description: |-
                            How the application is notified that the file was replaced: by a request, or by a signal. Without it, the
                            application has to look by itself.
                          nullable: true
                          properties:
                            method:
                              description: 'Method of the request. Default: POST.'
                              enum:
                              - POST
                              - PUT
                              - GET
                              type: string
                            path:
                              description: Path of the request, such as `/-/reload`.
                              maxLength: 256
                              minLength: 1
                              nullable: true
                              pattern: ^/[-A-Za-z0-9._~!$&'()*+,;=:@%/?]*$
                              type: string
                            port:
                              description: Port on 127.0.0.1 that the request goes
                                to. It is repeated a few times until the response
                                has a status of 2xx.
                              maximum: 65535
                              minimum: 1
                              nullable: true
                              type: integer
                            process:
                              description: Name of the process that gets the signal,
                                such as nginx.
                              maxLength: 255
                              minLength: 1
                              nullable: true
                              type: string
                            signal:
                              description: |-
                                Signal to send. The pod needs `shareProcessNamespace: true`, and the process has to run as the sidecar's user,
                                65532.
                              enum:
                              - HUP
                              - USR1
                              - USR2
                              - null
                              nullable: true
                              type: string
                            timeout:
                              description: |-
                                How long the application may take to respond to the request, from 1s on; default 30s. The request is not repeated
                                after that, since the application may still be loading.
                              maxLength: 32
                              nullable: true
                              pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                              type: string
                          type: object
                          x-kubernetes-validations:
                          - message: either port and path, or signal and process are
                              required
                            rule: has(self.port) != has(self.signal) && has(self.port)
                              == has(self.path) && has(self.signal) == has(self.process)
                        secret:
                          description: Key of a Secret of the policy's namespace.
                            The file is only in memory, never on the node's disk.
                          nullable: true
                          properties:
                            key:
                              description: Its key with the file's content.
                              maxLength: 253
                              minLength: 1
                              pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                              type: string
                            name:
                              description: Name of the object.
                              maxLength: 253
                              minLength: 1
                              pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                              type: string
                          required:
                          - key
                          - name
                          type: object
                        template:
                          description: Text with the values of several keys, ConfigMaps
                            and Secrets.
                          nullable: true
                          properties:
                            text:
                              description: 'Text in the language of Jinja: `{{ name
                                }}` is a value, `{{ (name | from_json).field }}` a
                                field of one.'
                              maxLength: 65536
                              minLength: 1
                              type: string
                            values:
                              description: The values. While one is missing, the file
                                stays as it was.
                              items:
                                description: A value of a template, with exactly one
                                  source.
                                properties:
                                  configMap:
                                    description: Key of a ConfigMap of the policy's
                                      namespace.
                                    nullable: true
                                    properties:
                                      key:
                                        description: Its key with the file's content.
                                        maxLength: 253
                                        minLength: 1
                                        pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                                        type: string
                                      name:
                                        description: Name of the object.
                                        maxLength: 253
                                        minLength: 1
                                        pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                        type: string
                                    required:
                                    - key
                                    - name
                                    type: object
                                  key:
                                    description: Key of the policy's key-value store
                                      that has the value.
                                    maxLength: 1024
                                    minLength: 1
                                    nullable: true
                                    type: string
                                  name:
                                    description: What the template calls it.
                                    maxLength: 63
                                    minLength: 1
                                    pattern: ^[A-Za-z_][A-Za-z0-9_]*$
                                    type: string
                                  secret:
                                    description: Key of a Secret of the policy's namespace.
                                      The file is only in memory, never on the node's
                                      disk.
                                    nullable: true
                                    properties:
                                      key:
                                        description: Its key with the file's content.
                                        maxLength: 253
                                        minLength: 1
                                        pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                                        type: string
                                      name:
                                        description: Name of the object.
                                        maxLength: 253
                                        minLength: 1
                                        pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                        type: string
                                    required:
                                    - key
                                    - name
                                    type: object
                                required:
                                - name
                                type: object
                                x-kubernetes-validations:
                                - message: a value needs exactly one of key, configMap
                                    and secret
                                  rule: 'has(self.configMap) ? !has(self.key) && !has(self.secret)
                                    : has(self.key) != has(self.secret)'
                              maxItems: 16
                              minItems: 1
                              type: array
                              x-kubernetes-list-map-keys:
                              - name
                              x-kubernetes-list-type: map
                          required:
                          - text
                          - values
                          type: object
                      required:
                      - path
                      type: object
                      x-kubernetes-validations:
                      - message: exactly one of key, configMap, secret and template
                          is required
                        rule: '[has(self.key), has(self.configMap), has(self.secret),
                          has(self.template)].exists_one(set, set)'
                      - message: 'a path that ends with a slash is a directory for
                          all keys that begin with key: write key, or the name of
                          a file'
                        rule: has(self.key) || !self.path.endsWith('/')
                      - message: maxSize must be at most 1Mi, the limit of a value
                          and of a ConfigMap, and more than 0
                        rule: '[(has(self.maxSize) ? self.maxSize : ''1Mi'')].all(most,
                          quantity(string(most)).compareTo(quantity(''1Mi'')) <= 0
                          && string(most).matches(''[1-9]''))'
                    maxItems: 64
                    minItems: 1
                    type: array
                    x-kubernetes-list-map-keys:
                    - path
                    x-kubernetes-list-type: map
                  mountPath:
                    description: Directory where the pod's containers find the files,
                      read-only.
                    maxLength: 200
                    minLength: 2
                    pattern: ^(/[-A-Za-z0-9_@%+=][-A-Za-z0-9._@%+=]*)+$
                    type: string
                  startTimeout:
                    default: 30s
                    description: |-
                      How long the pod's start waits for missing files; `0s` does not wait. Then the application starts without
                      them, and the sidecar reports which are missing.
                    maxLength: 32
                    pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                    type: string
                required:
                - items
                - mountPath
                type: object
                x-kubernetes-validations:
                - message: 'mountPath must not hide a system directory: choose another
                    one, such as /config'
                  rule: '!(self.mountPath in [''/bin'', ''/etc'', ''/lib'', ''/lib64'',
                    ''/run'', ''/sbin'', ''/usr'', ''/var'', ''/var/run'']) && ![''/dev'',
                    ''/proc'', ''/sys''].exists(d, (self.mountPath + ''/'').startsWith(d
                    + ''/''))'
                - message: startTimeout must be at most 9m
                  rule: duration(self.startTimeout) <= duration('9m')
                - message: 'the path of a file must not be a directory of another
                    one: change one of the paths'
                  rule: self.items.all(a, !self.items.exists(b, b.path.startsWith(a.path
                    + '/')))
              http:
                default: []
                description: HTTP listeners that the sidecar opens for the application.
                items:
                  description: A local address that the sidecar opens for the application,
                    and the sites that its requests go to.
                  properties:
                    accessLog:
                      description: Writes one line on standard output for each request.
                        Off by default.
                      nullable: true
                      properties:
                        errorsOnly:
                          description: |-
                            Writes only failures: a status of 400 or more, no response, a truncated response, a failed check. With
                            `statuses`, both filters apply.
                          type: boolean
                        format:
                          description: 'Format of a line. Json: one object. Text:
                            `name=value`, separated by spaces. Both have the same
                            fields. Default: Json.'
                          enum:
                          - Json
                          - Text
                          type: string
                        of:
                          description: |-
                            What is logged. Requests, the default: those of clients. Checks: the sidecar's health checks of its backends;
                            their `kind` is Check, and they have no client. All: both.
                          enum:
                          - Requests
                          - Checks
                          - All
                          type: string
                        redact:
                          description: |-
                            Further query parameters whose values are secret, in any case. Signatures, credentials, tokens, keys and
                            passwords are always redacted.
                          items:
                            maxLength: 64
                            minLength: 1
                            type: string
                          maxItems: 16
                          type: array
                          x-kubernetes-list-type: atomic
                        sampleOneIn:
                          description: |-
                            Writes one of this many requests, chosen at random. Requests without a response, with a status of 500 or more,
                            or with a response of the sidecar itself are always written, and so are checks. Default: 1.
                          maximum: 1000000
                          minimum: 1
                          type: integer
                        statuses:
                          description: |-
                            Writes only requests with one of these statuses, each a code or a range such as `500-599`. Requests without a
                            response are not written then. Without it, all are.
                          items:
                            anyOf:
                            - {}
                            - {}
                            description: A status code such as 200, or a range of
                              them such as 200-299.
                            maxLength: 7
                            maximum: 599
                            minimum: 100
                            pattern: ^[1-5][0-9]{2}(-[1-5][0-9]{2})?$
                            x-kubernetes-int-or-string: true
                          maxItems: 16
                          type: array
                          x-kubernetes-list-type: atomic
                          x-kubernetes-validations:
                          - message: 'a range must count up: write the smaller code
                              first, as in 200-299'
                            rule: self.all(entry, [entry].all(range, string(range).size()
                              < 7 || string(range).substring(0, 3) <= string(range).substring(4)))
                      type: object
                    address:
                      description: |-
                        Address to listen on. 127.0.0.1 only serves the application; 0.0.0.0 also accepts requests from outside the
                        pod; unix:/path is a Unix socket in one of injection.volumeMounts. Default: 127.0.0.1.
                      maxLength: 112
                      pattern: ^((22[0-3]|2[01][0-9]|1[0-9]{2}|[1-9][0-9]?)(\.(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])){3}|0\.0\.0\.0|::|::1|unix:/[-A-Za-z0-9._/@%+=]*[-A-Za-z0-9._@%+=])$
                      type: string
                    authentication:
                      description: Which clients may send requests. Without it, every
                        client that can connect.
                      nullable: true
                      properties:
                        allow:
                          description: 'Which of the authenticated clients are let
                            in: those that match any of these rules. Without rules,
                            all.'
                          items:
                            description: Lets clients in that have one of the names,
                              and all of the claims.
                            properties:
                              claims:
                                description: Claims that the token must have, all
                                  of them. Clients without a token do not match.
                                items:
                                  description: A claim that the token must have.
                                  properties:
                                    claim:
                                      description: Name of the claim, such as groups;
                                        `a.b` is b within a, unless there is a claim
                                        of that name.
                                      maxLength: 256
                                      minLength: 1
                                      type: string
                                    values:
                                      description: |-
                                        The claim must be one of these, or a list with one of them; `scope` and `scp` may be words separated by
                                        spaces. A `*` at the end matches any rest, and one at the beginning too, as in `*@example.com`.
                                      items:
                                        maxLength: 512
                                        minLength: 1
                                        type: string
                                      maxItems: 32
                                      minItems: 1
                                      type: array
                                      x-kubernetes-list-type: atomic
                                  required:
                                  - claim
                                  - values
                                  type: object
                                maxItems: 8
                                type: array
                                x-kubernetes-list-type: atomic
                              names:
                                description: |-
                                  Names of API keys and in password files, subjects (`sub`) of tokens and logins, or common names, DNS names, URIs and
                                  e-mail addresses of certificates. A `*` at the end matches any rest, as in
                                  `spiffe://example.org/ns/analytics/*`, and so does one at the beginning. Without `names`, any name matches.
                                items:
                                  maxLength: 253
                                  minLength: 1
                                  type: string
                                maxItems: 64
                                type: array
                                x-kubernetes-list-type: atomic
                            type: object
                            x-kubernetes-validations:
                            - message: names or claims are required
                              rule: (has(self.names) && size(self.names) > 0) || (has(self.claims)
                                && size(self.claims) > 0)
                          maxItems: 16
                          type: array
                          x-kubernetes-list-type: atomic
                        apiKeys:
                          description: Authenticates clients by an API key in a header.
                          nullable: true
                          properties:
                            header:
                              description: 'Header with the API key. In Authorization
                                it may follow `Bearer`. Default: X-Api-Key.'
                              maxLength: 128
                              minLength: 1
                              pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                              type: string
                            secret:
                              description: |-
                                Secret with one client on each line: its name, a space, and its API key of at least 16 characters. An edit
                                takes effect within about a minute.
                              properties:
                                key:
                                  description: 'Its key with these lines. Default:
                                    keys.'
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                                  type: string
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                  type: string
                              required:
                              - name
                              type: object
                          required:
                          - secret
                          type: object
                        basic:
                          description: Authenticates clients by name and password
                            (Basic).
                          nullable: true
                          properties:
                            secret:
                              description: |-
                                Secret with what `htpasswd -B` writes: a client on each line, its name, a colon, and the bcrypt hash of its
                                password. An edit takes effect within about a minute.
                              properties:
                                key:
                                  description: 'Its key with these lines. Default:
                                    auth.'
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                                  type: string
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                  type: string
                              required:
                              - name
                              type: object
                          required:
                          - secret
                          type: object
                        clientCertificates:
                          description: 'Authenticates clients by the certificate that
                            the listener''s `tls.clientCa` has verified. Default:
                            false.'
                          type: boolean
                        external:
                          description: Asks a service about requests that no other
                            way has authenticated.
                          nullable: true
                          properties:
                            responseHeaders:
                              description: |-
                                Headers of the service's response that the backend gets. The client's own headers of these names are always
                                removed. The first one names the client for rate limits and splits.
                              items:
                                maxLength: 128
                                minLength: 1
                                pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                                type: string
                              maxItems: 16
                              type: array
                              x-kubernetes-list-type: atomic
                            timeout:
                              description: 'Time that the service has to respond;
                                at most 1m. Requests without its decision get 503.
                                Default: 5s.'
                              maxLength: 32
                              pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                              type: string
                            tls:
                              description: Which CAs to trust for an https URL. By
                                default the public ones (Mozilla's).
                              nullable: true
                              properties:
                                caSecret:
                                  description: Secret with the CAs that sign the certificates
                                    of backends. By default the public CAs (Mozilla's)
                                    are trusted.
                                  nullable: true
                                  properties:
                                    key:
                                      description: 'Its key with the certificates
                                        in PEM. Default: ca.crt.'
                                      maxLength: 253
                                      minLength: 1
                                      pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                                      type: string
                                    name:
                                      description: Name of the Secret.
                                      maxLength: 253
                                      minLength: 1
                                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                      type: string
                                  required:
                                  - name
                                  type: object
                                clientCertificateSecret:
                                  description: Secret of type kubernetes.io/tls with
                                    a client certificate, for backends that require
                                    one.
                                  nullable: true
                                  properties:
                                    name:
                                      description: Name of the Secret.
                                      maxLength: 253
                                      minLength: 1
                                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                      type: string
                                  required:
                                  - name
                                  type: object
                                identity:
                                  description: |-
                                    Mutual TLS with pods whose sidecar has a listener with tls.identity: both sides present the identity that the
                                    operator gives them. Only for sites, and for backendTls of TCP listeners.
                                  nullable: true
                                  properties:
                                    accounts:
                                      description: |-
                                        ServiceAccounts that the backends may run as: NAMESPACE/NAME, or NAMESPACE/* for all of a namespace. By
                                        default those of the Services' namespaces; required for addresses and dns.
                                      items:
                                        description: A ServiceAccount as NAMESPACE/NAME,
                                          such as shop/web, or shop/* for all those
                                          of a namespace.
                                        maxLength: 317
                                        pattern: ^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?/(\*|[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*)$
                                        type: string
                                      maxItems: 64
                                      minItems: 1
                                      nullable: true
                                      type: array
                                      x-kubernetes-list-type: atomic
                                  type: object
                                insecureSkipVerify:
                                  description: 'Encrypts without verifying the server:
                                    anyone in between can read and change everything.
                                    Only for tests. Default: false.'
                                  type: boolean
                                maxVersion:
                                  description: Newest TLS version to use.
                                  enum:
                                  - TLSv1.2
                                  - TLSv1.3
                                  type: string
                                minVersion:
                                  description: Oldest TLS version to use.
                                  enum:
                                  - TLSv1.2
                                  - TLSv1.3
                                  type: string
                                serverName:
                                  description: |-
                                    Name that the backends' certificates must have, also sent as SNI. By default the DNS name that the backend was
                                    found by, `NAME.NAMESPACE.svc` for a Service, or the address for a static one.
                                  maxLength: 253
                                  nullable: true
                                  pattern: ^[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?$
                                  type: string
                              type: object
                              x-kubernetes-validations:
                              - message: 'caSecret cannot be used with insecureSkipVerify,
                                  which verifies nothing: remove one of them'
                                rule: '!(has(self.insecureSkipVerify) ? self.insecureSkipVerify
                                  : false) || !has(self.caSecret)'
                              - message: minVersion must not be newer than maxVersion
                                rule: '!has(self.minVersion) || !has(self.maxVersion)
                                  || self.minVersion <= self.maxVersion'
                              - message: 'identity cannot be used with caSecret, clientCertificateSecret
                                  or insecureSkipVerify: remove them'
                                rule: '!has(self.identity) || !(has(self.caSecret)
                                  || has(self.clientCertificateSecret) || (has(self.insecureSkipVerify)
                                  ? self.insecureSkipVerify : false))'
                            url:
                              description: URL of the service.
                              maxLength: 2048
                              pattern: ^https?://([A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?|\[(([0-9A-Fa-f]{1,4}:){7}[0-9A-Fa-f]{1,4}|([0-9A-Fa-f]{1,4}:){1,7}:|([0-9A-Fa-f]{1,4}:){1,6}:[0-9A-Fa-f]{1,4}|([0-9A-Fa-f]{1,4}:){1,5}(:[0-9A-Fa-f]{1,4}){2}|([0-9A-Fa-f]{1,4}:){1,4}(:[0-9A-Fa-f]{1,4}){3}|([0-9A-Fa-f]{1,4}:){1,3}(:[0-9A-Fa-f]{1,4}){4}|([0-9A-Fa-f]{1,4}:){1,2}(:[0-9A-Fa-f]{1,4}){5}|[0-9A-Fa-f]{1,4}:(:[0-9A-Fa-f]{1,4}){6}|:(:[0-9A-Fa-f]{1,4}){1,7}|::|(([0-9A-Fa-f]{1,4}:){6}|::([0-9A-Fa-f]{1,4}:){0,5}|([0-9A-Fa-f]{1,4}:){1,5}:|([0-9A-Fa-f]{1,4}:){1,4}:[0-9A-Fa-f]{1,4}:|([0-9A-Fa-f]{1,4}:){1,3}(:[0-9A-Fa-f]{1,4}){2}:|([0-9A-Fa-f]{1,4}:){1,2}(:[0-9A-Fa-f]{1,4}){3}:|[0-9A-Fa-f]{1,4}:(:[0-9A-Fa-f]{1,4}){4}:)(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])(\.(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])){3})\])(:(6553[0-5]|655[0-2][0-9]|65[0-4][0-9]{2}|6[0-4][0-9]{3}|[1-5][0-9]{4}|[1-9][0-9]{0,3}))?(/[!$-;=?-\[\]^_a-z~]*)?$
                              type: string
                          required:
                          - url
                          type: object
                          x-kubernetes-validations:
                          - message: tls needs an https URL
                            rule: '!has(self.tls) || self.url.startsWith(''https://'')'
                          - message: 'tls.identity is only for backends of sites and
                              TCP listeners: remove it'
                            rule: '!has(self.tls) || !has(self.tls.identity)'
                          - message: timeout must be longer than zero, and at most
                              1m
                            rule: 'duration((has(self.timeout) ? self.timeout : ''5s''))
                              > duration(''0s'') && duration((has(self.timeout) ?
                              self.timeout : ''5s'')) <= duration(''1m'')'
                        jwt:
                          description: Authenticates clients by a token (JWT) of an
                            issuer.
                          nullable: true
                          properties:
                            algorithms:
                              description: Accepted signature algorithms. Without
                                it, all of these.
                              items:
                                description: Signature algorithms whose key only the
                                  issuer has.
                                enum:
                                - RS256
                                - RS384
                                - RS512
                                - PS256
                                - PS384
                                - PS512
                                - ES256
                                - ES384
                                - EdDSA
                                - Ed25519
                                type: string
                              maxItems: 9
                              type: array
                              x-kubernetes-list-type: atomic
                            audiences:
                              description: The token's audience (`aud`) must be one
                                of these. Without it, only tokens without an audience
                                are valid.
                              items:
                                maxLength: 512
                                minLength: 1
                                type: string
                              maxItems: 16
                              type: array
                              x-kubernetes-list-type: atomic
                            claimHeaders:
                              description: Headers that tell the backend the value
                                of claims. The client's own headers of these names
                                are always removed.
                              items:
                                description: A claim, and the header that passes it
                                  to the backend.
                                properties:
                                  claim:
                                    description: |-
                                      Name of the claim, such as sub; `a.b` is b within a, unless there is a claim of that name. Strings, numbers
                                      and booleans are passed on, and lists of them separated by commas. Without the claim there is no header.
                                    maxLength: 256
                                    minLength: 1
                                    type: string
                                  header:
                                    description: Name of the header.
                                    maxLength: 128
                                    minLength: 1
                                    pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                                    type: string
                                required:
                                - claim
                                - header
                                type: object
                              maxItems: 16
                              type: array
                              x-kubernetes-list-type: atomic
                            forward:
                              description: 'Whether the backend gets the token too.
                                Default: true.'
                              type: boolean
                            header:
                              description: 'Header with the token. In Authorization
                                it follows `Bearer`, in others it may. Default: Authorization.'
                              maxLength: 128
                              minLength: 1
                              pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                              type: string
                            issuer:
                              description: 'Issuer of the token: its claim `iss` must
                                be equal to this.'
                              maxLength: 512
                              minLength: 1
                              type: string
                            jwks:
                              description: The keys that the issuer signs with.
                              properties:
                                refresh:
                                  description: 'How often the key set is fetched from
                                    url: 10s to 24h. Default: 5m.'
                                  maxLength: 32
                                  pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                                  type: string
                                secret:
                                  description: Secret with the key set. An edit takes
                                    effect within about a minute.
                                  nullable: true
                                  properties:
                                    key:
                                      description: 'Its key with the key set as JSON.
                                        Default: jwks.json.'
                                      maxLength: 253
                                      minLength: 1
                                      pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                                      type: string
                                    name:
                                      description: Name of the Secret.
                                      maxLength: 253
                                      minLength: 1
                                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                      type: string
                                  required:
                                  - name
                                  type: object
                                tls:
                                  description: Which CAs to trust for an https URL.
                                    By default the public ones (Mozilla's).
                                  nullable: true
                                  properties:
                                    caSecret:
                                      description: Secret with the CAs that sign the
                                        certificates of backends. By default the public
                                        CAs (Mozilla's) are trusted.
                                      nullable: true
                                      properties:
                                        key:
                                          description: 'Its key with the certificates
                                            in PEM. Default: ca.crt.'
                                          maxLength: 253
                                          minLength: 1
                                          pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                                          type: string
                                        name:
                                          description: Name of the Secret.
                                          maxLength: 253
                                          minLength: 1
                                          pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                          type: string
                                      required:
                                      - name
                                      type: object
                                    clientCertificateSecret:
                                      description: Secret of type kubernetes.io/tls
                                        with a client certificate, for backends that
                                        require one.
                                      nullable: true
                                      properties:
                                        name:
                                          description: Name of the Secret.
                                          maxLength: 253
                                          minLength: 1
                                          pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                          type: string
                                      required:
                                      - name
                                      type: object
                                    identity:
                                      description: |-
                                        Mutual TLS with pods whose sidecar has a listener with tls.identity: both sides present the identity that the
                                        operator gives them. Only for sites, and for backendTls of TCP listeners.
                                      nullable: true
                                      properties:
                                        accounts:
                                          description: |-
                                            ServiceAccounts that the backends may run as: NAMESPACE/NAME, or NAMESPACE/* for all of a namespace. By
                                            default those of the Services' namespaces; required for addresses and dns.
                                          items:
                                            description: A ServiceAccount as NAMESPACE/NAME,
                                              such as shop/web, or shop/* for all
                                              those of a namespace.
                                            maxLength: 317
                                            pattern: ^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?/(\*|[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*)$
                                            type: string
                                          maxItems: 64
                                          minItems: 1
                                          nullable: true
                                          type: array
                                          x-kubernetes-list-type: atomic
                                      type: object
                                    insecureSkipVerify:
                                      description: 'Encrypts without verifying the
                                        server: anyone in between can read and change
                                        everything. Only for tests. Default: false.'
                                      type: boolean
                                    maxVersion:
                                      description: Newest TLS version to use.
                                      enum:
                                      - TLSv1.2
                                      - TLSv1.3
                                      type: string
                                    minVersion:
                                      description: Oldest TLS version to use.
                                      enum:
                                      - TLSv1.2
                                      - TLSv1.3
                                      type: string
                                    serverName:
                                      description: |-
                                        Name that the backends' certificates must have, also sent as SNI. By default the DNS name that the backend was
                                        found by, `NAME.NAMESPACE.svc` for a Service, or the address for a static one.
                                      maxLength: 253
                                      nullable: true
                                      pattern: ^[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?$
                                      type: string
                                  type: object
                                  x-kubernetes-validations:
                                  - message: 'caSecret cannot be used with insecureSkipVerify,
                                      which verifies nothing: remove one of them'
                                    rule: '!(has(self.insecureSkipVerify) ? self.insecureSkipVerify
                                      : false) || !has(self.caSecret)'
                                  - message: minVersion must not be newer than maxVersion
                                    rule: '!has(self.minVersion) || !has(self.maxVersion)
                                      || self.minVersion <= self.maxVersion'
                                  - message: 'identity cannot be used with caSecret,
                                      clientCertificateSecret or insecureSkipVerify:
                                      remove them'
                                    rule: '!has(self.identity) || !(has(self.caSecret)
                                      || has(self.clientCertificateSecret) || (has(self.insecureSkipVerify)
                                      ? self.insecureSkipVerify : false))'
                                url:
                                  description: |-
                                    URL of the key set. It is fetched at the start, every `refresh`, and when a token names an unknown key, at
                                    most every 10 s. Until the first success, requests with a token get 503; after that the last good set stays in
                                    use, however long the server fails.
                                  maxLength: 2048
                                  nullable: true
                                  pattern: ^https?://([A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?|\[(([0-9A-Fa-f]{1,4}:){7}[0-9A-Fa-f]{1,4}|([0-9A-Fa-f]{1,4}:){1,7}:|([0-9A-Fa-f]{1,4}:){1,6}:[0-9A-Fa-f]{1,4}|([0-9A-Fa-f]{1,4}:){1,5}(:[0-9A-Fa-f]{1,4}){2}|([0-9A-Fa-f]{1,4}:){1,4}(:[0-9A-Fa-f]{1,4}){3}|([0-9A-Fa-f]{1,4}:){1,3}(:[0-9A-Fa-f]{1,4}){4}|([0-9A-Fa-f]{1,4}:){1,2}(:[0-9A-Fa-f]{1,4}){5}|[0-9A-Fa-f]{1,4}:(:[0-9A-Fa-f]{1,4}){6}|:(:[0-9A-Fa-f]{1,4}){1,7}|::|(([0-9A-Fa-f]{1,4}:){6}|::([0-9A-Fa-f]{1,4}:){0,5}|([0-9A-Fa-f]{1,4}:){1,5}:|([0-9A-Fa-f]{1,4}:){1,4}:[0-9A-Fa-f]{1,4}:|([0-9A-Fa-f]{1,4}:){1,3}(:[0-9A-Fa-f]{1,4}){2}:|([0-9A-Fa-f]{1,4}:){1,2}(:[0-9A-Fa-f]{1,4}){3}:|[0-9A-Fa-f]{1,4}:(:[0-9A-Fa-f]{1,4}){4}:)(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])(\.(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])){3})\])(:(6553[0-5]|655[0-2][0-9]|65[0-4][0-9]{2}|6[0-4][0-9]{3}|[1-5][0-9]{4}|[1-9][0-9]{0,3}))?(/[!$-;=?-\[\]^_a-z~]*)?$
                                  type: string
                              type: object
                              x-kubernetes-validations:
                              - message: exactly one of secret and url is required
                                rule: has(self.secret) != has(self.url)
                              - message: tls needs an https URL
                                rule: '!has(self.tls) || (has(self.url) && self.url.startsWith(''https://''))'
                              - message: 'tls.identity is only for backends of sites
                                  and TCP listeners: remove it'
                                rule: '!has(self.tls) || !has(self.tls.identity)'
                              - message: refresh must be 10s to 24h
                                rule: 'duration((has(self.refresh) ? self.refresh
                                  : ''5m'')) >= duration(''10s'') && duration((has(self.refresh)
                                  ? self.refresh : ''5m'')) <= duration(''24h'')'
                            leeway:
                              description: 'How far the clocks of issuer and sidecar
                                may differ; at most 10m. Default: 30s.'
                              maxLength: 32
                              pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                              type: string
                          required:
                          - issuer
                          - jwks
                          type: object
                          x-kubernetes-validations:
                          - message: leeway must be at most 10m
                            rule: 'duration((has(self.leeway) ? self.leeway : ''30s''))
                              <= duration(''10m'')'
                        oidc:
                          description: Has people log in with their browser.
                          nullable: true
                          properties:
                            claimHeaders:
                              description: |-
                                Headers that tell the backend the value of claims, in addition to X-Forwarded-User (the claim sub), -Email, -Groups
                                and -Preferred-Username. The client's own headers of these names are always removed.
                              items:
                                description: A claim, and the header that passes it
                                  to the backend.
                                properties:
                                  claim:
                                    description: |-
                                      Name of the claim, such as sub; `a.b` is b within a, unless there is a claim of that name. Strings, numbers
                                      and booleans are passed on, and lists of them separated by commas. Without the claim there is no header.
                                    maxLength: 256
                                    minLength: 1
                                    type: string
                                  header:
                                    description: Name of the header.
                                    maxLength: 128
                                    minLength: 1
                                    pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                                    type: string
                                required:
                                - claim
                                - header
                                type: object
                              maxItems: 16
                              type: array
                              x-kubernetes-list-type: atomic
                            clientSecret:
                              description: |-
                                Secret with three keys: client-id and client-secret, by which the issuer knows this client, and cookie-secret, which
                                sessions are sealed with: at least 16 characters, as `openssl rand -hex 32` prints them. To replace a cookie
                                secret, write the new one on a line above it. An edit takes effect within about a minute.
                              properties:
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                  type: string
                              required:
                              - name
                              type: object
                            cookieDomain:
                              description: |-
                                Domain whose hosts share the session, such as example.com. By default only the host that the user has logged in
                                at has it.
                              maxLength: 253
                              nullable: true
                              pattern: ^[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?$
                              type: string
                            forwardAccessToken:
                              description: Whether the backend gets the access token,
                                in X-Forwarded-Access-Token.
                              type: boolean
                            forwardIdToken:
                              description: Whether the backend gets the ID token,
                                in Authorization after `Bearer`.
                              type: boolean
                            issuer:
                              description: 'Issuer, as it calls itself: its configuration
                                is at /.well-known/openid-configuration below this
                                URL.'
                              maxLength: 2048
                              pattern: ^https?://([A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?|\[(([0-9A-Fa-f]{1,4}:){7}[0-9A-Fa-f]{1,4}|([0-9A-Fa-f]{1,4}:){1,7}:|([0-9A-Fa-f]{1,4}:){1,6}:[0-9A-Fa-f]{1,4}|([0-9A-Fa-f]{1,4}:){1,5}(:[0-9A-Fa-f]{1,4}){2}|([0-9A-Fa-f]{1,4}:){1,4}(:[0-9A-Fa-f]{1,4}){3}|([0-9A-Fa-f]{1,4}:){1,3}(:[0-9A-Fa-f]{1,4}){4}|([0-9A-Fa-f]{1,4}:){1,2}(:[0-9A-Fa-f]{1,4}){5}|[0-9A-Fa-f]{1,4}:(:[0-9A-Fa-f]{1,4}){6}|:(:[0-9A-Fa-f]{1,4}){1,7}|::|(([0-9A-Fa-f]{1,4}:){6}|::([0-9A-Fa-f]{1,4}:){0,5}|([0-9A-Fa-f]{1,4}:){1,5}:|([0-9A-Fa-f]{1,4}:){1,4}:[0-9A-Fa-f]{1,4}:|([0-9A-Fa-f]{1,4}:){1,3}(:[0-9A-Fa-f]{1,4}){2}:|([0-9A-Fa-f]{1,4}:){1,2}(:[0-9A-Fa-f]{1,4}){3}:|[0-9A-Fa-f]{1,4}:(:[0-9A-Fa-f]{1,4}){4}:)(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])(\.(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])){3})\])(:(6553[0-5]|655[0-2][0-9]|65[0-4][0-9]{2}|6[0-4][0-9]{3}|[1-5][0-9]{4}|[1-9][0-9]{0,3}))?(/[!$-;=?-\[\]^_a-z~]*)?$
                              type: string
                            redirectHosts:
                              description: |-
                                Other hosts that a browser may be sent to after login or sign-out: names, or `*.example.com` for all below
                                one. With `:8443` behind it, a name is meant at that port, and with `:*` at any.
                              items:
                                description: A host such as a.example.com, *.example.com
                                  for all below that one, a.example.com:8443, or a.example.com:*
                                  for any port.
                                maxLength: 253
                                pattern: ^(\*\.)?[a-z0-9_]([-a-z0-9_]{0,61}[a-z0-9_])?(\.[a-z0-9_]([-a-z0-9_]{0,61}[a-z0-9_])?)*(:(6553[0-5]|655[0-2][0-9]|65[0-4][0-9]{2}|6[0-4][0-9]{3}|[1-5][0-9]{4}|[1-9][0-9]{0,3}|\*))?$
                                type: string
                              maxItems: 64
                              type: array
                              x-kubernetes-list-type: atomic
                            redirectUrl:
                              description: |-
                                URL that the issuer sends browsers back to. By default /oauth2/callback at the host of the request. Set it if a
                                proxy in front of the listener changes the host.
                              maxLength: 2048
                              nullable: true
                              pattern: ^https?://([A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?|\[(([0-9A-Fa-f]{1,4}:){7}[0-9A-Fa-f]{1,4}|([0-9A-Fa-f]{1,4}:){1,7}:|([0-9A-Fa-f]{1,4}:){1,6}:[0-9A-Fa-f]{1,4}|([0-9A-Fa-f]{1,4}:){1,5}(:[0-9A-Fa-f]{1,4}){2}|([0-9A-Fa-f]{1,4}:){1,4}(:[0-9A-Fa-f]{1,4}){3}|([0-9A-Fa-f]{1,4}:){1,3}(:[0-9A-Fa-f]{1,4}){4}|([0-9A-Fa-f]{1,4}:){1,2}(:[0-9A-Fa-f]{1,4}){5}|[0-9A-Fa-f]{1,4}:(:[0-9A-Fa-f]{1,4}){6}|:(:[0-9A-Fa-f]{1,4}){1,7}|::|(([0-9A-Fa-f]{1,4}:){6}|::([0-9A-Fa-f]{1,4}:){0,5}|([0-9A-Fa-f]{1,4}:){1,5}:|([0-9A-Fa-f]{1,4}:){1,4}:[0-9A-Fa-f]{1,4}:|([0-9A-Fa-f]{1,4}:){1,3}(:[0-9A-Fa-f]{1,4}){2}:|([0-9A-Fa-f]{1,4}:){1,2}(:[0-9A-Fa-f]{1,4}){3}:|[0-9A-Fa-f]{1,4}:(:[0-9A-Fa-f]{1,4}){4}:)(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])(\.(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])){3})\])(:(6553[0-5]|655[0-2][0-9]|65[0-4][0-9]{2}|6[0-4][0-9]{3}|[1-5][0-9]{4}|[1-9][0-9]{0,3}))?(/[!$-;=?-\[\]^_a-z~]*)?$
                              type: string
                            refresh:
                              description: |-
                                Time after which the issuer is asked whether the session goes on, and who the user is now: 1m to 8760h. Without it, a
                                session goes on for all of its lifetime.
                              maxLength: 32
                              nullable: true
                              pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                              type: string
                            scopes:
                              description: |-
                                What the issuer is asked for. By default openid, email and profile. Many issuers allow `refresh` only with
                                offline_access.
                              items:
                                maxLength: 128
                                minLength: 1
                                pattern: ^[^\x00-\x1F\x7F]+$
                                type: string
                              maxItems: 16
                              type: array
                              x-kubernetes-list-type: atomic
                            sessionLifetime:
                              description: 'Time after which a user has to log in
                                again: 1m to 8760h. Default: 168h.'
                              maxLength: 32
                              pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                              type: string
                            tls:
                              description: Which CAs to trust for an issuer with https.
                                By default the public ones (Mozilla's).
                              nullable: true
                              properties:
                                caSecret:
                                  description: Secret with the CAs that sign the certificates
                                    of backends. By default the public CAs (Mozilla's)
                                    are trusted.
                                  nullable: true
                                  properties:
                                    key:
                                      description: 'Its key with the certificates
                                        in PEM. Default: ca.crt.'
                                      maxLength: 253
                                      minLength: 1
                                      pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                                      type: string
                                    name:
                                      description: Name of the Secret.
                                      maxLength: 253
                                      minLength: 1
                                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                      type: string
                                  required:
                                  - name
                                  type: object
                                clientCertificateSecret:
                                  description: Secret of type kubernetes.io/tls with
                                    a client certificate, for backends that require
                                    one.
                                  nullable: true
                                  properties:
                                    name:
                                      description: Name of the Secret.
                                      maxLength: 253
                                      minLength: 1
                                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                      type: string
                                  required:
                                  - name
                                  type: object
                                identity:
                                  description: |-
                                    Mutual TLS with pods whose sidecar has a listener with tls.identity: both sides present the identity that the
                                    operator gives them. Only for sites, and for backendTls of TCP listeners.
                                  nullable: true
                                  properties:
                                    accounts:
                                      description: |-
                                        ServiceAccounts that the backends may run as: NAMESPACE/NAME, or NAMESPACE/* for all of a namespace. By
                                        default those of the Services' namespaces; required for addresses and dns.
                                      items:
                                        description: A ServiceAccount as NAMESPACE/NAME,
                                          such as shop/web, or shop/* for all those
                                          of a namespace.
                                        maxLength: 317
                                        pattern: ^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?/(\*|[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*)$
                                        type: string
                                      maxItems: 64
                                      minItems: 1
                                      nullable: true
                                      type: array
                                      x-kubernetes-list-type: atomic
                                  type: object
                                insecureSkipVerify:
                                  description: 'Encrypts without verifying the server:
                                    anyone in between can read and change everything.
                                    Only for tests. Default: false.'
                                  type: boolean
                                maxVersion:
                                  description: Newest TLS version to use.
                                  enum:
                                  - TLSv1.2
                                  - TLSv1.3
                                  type: string
                                minVersion:
                                  description: Oldest TLS version to use.
                                  enum:
                                  - TLSv1.2
                                  - TLSv1.3
                                  type: string
                                serverName:
                                  description: |-
                                    Name that the backends' certificates must have, also sent as SNI. By default the DNS name that the backend was
                                    found by, `NAME.NAMESPACE.svc` for a Service, or the address for a static one.
                                  maxLength: 253
                                  nullable: true
                                  pattern: ^[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?$
                                  type: string
                              type: object
                              x-kubernetes-validations:
                              - message: 'caSecret cannot be used with insecureSkipVerify,
                                  which verifies nothing: remove one of them'
                                rule: '!(has(self.insecureSkipVerify) ? self.insecureSkipVerify
                                  : false) || !has(self.caSecret)'
                              - message: minVersion must not be newer than maxVersion
                                rule: '!has(self.minVersion) || !has(self.maxVersion)
                                  || self.minVersion <= self.maxVersion'
                              - message: 'identity cannot be used with caSecret, clientCertificateSecret
                                  or insecureSkipVerify: remove them'
                                rule: '!has(self.identity) || !(has(self.caSecret)
                                  || has(self.clientCertificateSecret) || (has(self.insecureSkipVerify)
                                  ? self.insecureSkipVerify : false))'
                          required:
                          - clientSecret
                          - issuer
                          type: object
                          x-kubernetes-validations:
                          - message: tls needs an issuer with https
                            rule: '!has(self.tls) || self.issuer.startsWith(''https://'')'
                          - message: 'tls.identity is only for backends of sites and
                              TCP listeners: remove it'
                            rule: '!has(self.tls) || !has(self.tls.identity)'
                          - message: 'scopes must have openid: without it the issuer
                              does not say who logs in'
                            rule: '!has(self.scopes) || ''openid'' in self.scopes'
                          - message: redirectUrl must have no query
                            rule: '!has(self.redirectUrl) || !self.redirectUrl.contains(''?'')'
                          - message: sessionLifetime and refresh must be 1m to 8760h
                            rule: 'duration((has(self.sessionLifetime) ? self.sessionLifetime
                              : ''168h'')) >= duration(''1m'') && duration((has(self.sessionLifetime)
                              ? self.sessionLifetime : ''168h'')) <= duration(''8760h'')
                              && (!has(self.refresh) || (duration(self.refresh) >=
                              duration(''1m'') && duration(self.refresh) <= duration(''8760h'')))'
                        public:
                          description: |-
                            Requests that are let in without authentication: those that match any of these. A path that servers may read in several
                            ways, such as one with `//` or `%2F`, never matches.
                          items:
                            description: Requests with this path and this method.
                            properties:
                              method:
                                description: The method, in upper case. By default
                                  any.
                                enum:
                                - GET
                                - HEAD
                                - POST
                                - PUT
                                - DELETE
                                - CONNECT
                                - OPTIONS
                                - TRACE
                                - PATCH
                                - null
                                nullable: true
                                type: string
                              path:
                                description: The path, without the query. By default
                                  any.
                                properties:
                                  type:
                                    description: |-
                                      PathPrefix, the default: this path and those below it, so that `/v2` matches `/v2/a` and not `/v2a`. Exact: this
                                      path. RegularExpression: paths that the expression matches from beginning to end.
                                    enum:
                                    - Exact
                                    - PathPrefix
                                    - RegularExpression
                                    type: string
                                  value:
                                    description: The path or expression; by default
                                      `/`.
                                    maxLength: 128
                                    minLength: 1
                                    type: string
                                type: object
                                x-kubernetes-validations:
                                - message: value must be a path that begins with /,
                                    without //, /../, query or fragment
                                  rule: (has(self.type) && self.type == 'RegularExpression')
                                    || !has(self.value) || (self.value.startsWith('/')
                                    && !self.value.matches('//|/[.]{1,2}(/|$)|[#?]'))
                                - message: value must be a regular expression in the
                                    syntax of RE2
                                  rule: '!has(self.type) || self.type != ''RegularExpression''
                                    || !has(self.value) || (''''.matches(self.value)
                                    ? true : true)'
                            type: object
                            x-kubernetes-validations:
                            - message: 'a path other than / or a method is required:
                                nothing would be protected'
                              rule: has(self.method) || (has(self.path) && has(self.path.value)
                                && self.path.value != '/') || (has(self.path) && has(self.path.type)
                                && self.path.type == 'Exact')
                          maxItems: 32
                          type: array
                          x-kubernetes-list-type: atomic
                      type: object
                      x-kubernetes-validations:
                      - message: at least one of apiKeys, jwt, basic, oidc, external
                          and clientCertificates is required
                        rule: 'has(self.apiKeys) || has(self.jwt) || has(self.basic)
                          || has(self.oidc) || has(self.external) || (has(self.clientCertificates)
                          ? self.clientCertificates : false)'
                      - message: apiKeys and jwt must use different headers
                        rule: '!has(self.apiKeys) || !has(self.jwt) || (has(self.apiKeys.header)
                          ? self.apiKeys.header : ''X-Api-Key'').lowerAscii() != (has(self.jwt.header)
                          ? self.jwt.header : ''Authorization'').lowerAscii()'
                      - message: apiKeys must use another header than Authorization,
                          which basic has
                        rule: '!has(self.apiKeys) || !has(self.basic) || (has(self.apiKeys.header)
                          ? self.apiKeys.header : ''X-Api-Key'').lowerAscii() != ''authorization'''
                      - message: 'oidc and external cannot be used together: both
                          decide about clients without credentials'
                        rule: '!has(self.oidc) || !has(self.external)'
                      - message: claims need jwt or oidc, because only tokens have
                          them
                        rule: has(self.jwt) || has(self.oidc) || !has(self.allow)
                          || self.allow.all(rule, !has(rule.claims))
                    backendLimits:
                      description: |-
                        Limits of what this sidecar sends to one backend at once. A full backend is skipped; if all are full, requests
                        get 503 with Retry-After at once. Without a number there is no limit.
                      properties:
                        maxConnections:
                          description: Open connections to one backend, including
                            idle ones.
                          maximum: 1000000
                          minimum: 1
                          nullable: true
                          type: integer
                        maxPending:
                          description: Connections to one backend that are being opened,
                            and the requests that wait for them.
                          maximum: 1000000
                          minimum: 1
                          nullable: true
                          type: integer
                        maxRequests:
                          description: Requests in flight at one backend.
                          maximum: 1000000
                          minimum: 1
                          nullable: true
                          type: integer
                      type: object
                    balance:
                      description: |-
                        How a backend is chosen for a request. LeastRequest: of two drawn at random, the one with fewer requests in
                        flight. PeakEwma: the same, by requests in flight times recent latency. RoundRobin: one after the other.
                        Random: any. HeaderHash: the same one for the same value of hashHeader (sticky sessions); requests without
                        that header are balanced by LeastRequest. Default: LeastRequest.
                      enum:
                      - LeastRequest
                      - PeakEwma
                      - RoundRobin
                      - Random
                      - HeaderHash
                      type: string
                    cache:
                      description: |-
                        Caches responses in a nearby S3 bucket. The backends authorise every request, and confirm that the cached
                        response is current, except below publicPrefixes.
                      nullable: true
                      properties:
                        addressing:
                          description: |-
                            Where requests to the store name the bucket. Path: in the path, which most services accept. VirtualHost: in the host,
                            `BUCKET.HOST`.
                          enum:
                          - Path
                          - VirtualHost
                          type: string
                        bucket:
                          description: An existing bucket of the store.
                          maxLength: 63
                          pattern: ^[a-z0-9][-.a-z0-9]{1,61}[a-z0-9]$
                          type: string
                        caSecret:
                          description: Secret with the CAs that sign the store's certificate.
                            By default the public CAs (Mozilla's) are trusted.
                          nullable: true
                          properties:
                            key:
                              description: 'Its key with the certificates in PEM.
                                Default: ca.crt.'
                              maxLength: 253
                              minLength: 1
                              pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                              type: string
                            name:
                              description: Name of the Secret.
                              maxLength: 253
                              minLength: 1
                              pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                              type: string
                          required:
                          - name
                          type: object
                        capacity:
                          anyOf:
                          - {}
                          - {}
                          description: 'Total size of cached responses. The least
                            recently read ones are deleted first. Default: 100Gi.'
                          maxLength: 24
                          maximum: 999999999
                          minimum: 0
                          nullable: true
                          pattern: ^[0-9]{1,9}(\.[0-9]{1,9})?(k|M|G|T|Ki|Mi|Gi|Ti)?$
                          x-kubernetes-int-or-string: true
                        credentialsSecret:
                          description: |-
                            Secret with sealKey, at least 16 random bytes that encrypt cached responses, such as `openssl rand -base64 32`
                            makes. Without it nothing is cached. accessKey and secretKey are those of the store's user; without them the
                            pod's web identity is used.
                          properties:
                            name:
                              description: Name of the Secret.
                              maxLength: 253
                              minLength: 1
                              pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                              type: string
                          required:
                          - name
                          type: object
                        endpoint:
                          description: URL of the store, any service that speaks S3,
                            such as `http://minio-cache.storage:9000`.
                          maxLength: 2048
                          pattern: ^https?://([A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?|\[(([0-9A-Fa-f]{1,4}:){7}[0-9A-Fa-f]{1,4}|([0-9A-Fa-f]{1,4}:){1,7}:|([0-9A-Fa-f]{1,4}:){1,6}:[0-9A-Fa-f]{1,4}|([0-9A-Fa-f]{1,4}:){1,5}(:[0-9A-Fa-f]{1,4}){2}|([0-9A-Fa-f]{1,4}:){1,4}(:[0-9A-Fa-f]{1,4}){3}|([0-9A-Fa-f]{1,4}:){1,3}(:[0-9A-Fa-f]{1,4}){4}|([0-9A-Fa-f]{1,4}:){1,2}(:[0-9A-Fa-f]{1,4}){5}|[0-9A-Fa-f]{1,4}:(:[0-9A-Fa-f]{1,4}){6}|:(:[0-9A-Fa-f]{1,4}){1,7}|::|(([0-9A-Fa-f]{1,4}:){6}|::([0-9A-Fa-f]{1,4}:){0,5}|([0-9A-Fa-f]{1,4}:){1,5}:|([0-9A-Fa-f]{1,4}:){1,4}:[0-9A-Fa-f]{1,4}:|([0-9A-Fa-f]{1,4}:){1,3}(:[0-9A-Fa-f]{1,4}){2}:|([0-9A-Fa-f]{1,4}:){1,2}(:[0-9A-Fa-f]{1,4}){3}:|[0-9A-Fa-f]{1,4}:(:[0-9A-Fa-f]{1,4}){4}:)(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])(\.(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])){3})\])(:(6553[0-5]|655[0-2][0-9]|65[0-4][0-9]{2}|6[0-4][0-9]{3}|[1-5][0-9]{4}|[1-9][0-9]{0,3}))?(/[!$-;=?-\[\]^_a-z~]*)?$
                          type: string
                        fillMemory:
                          anyOf:
                          - {}
                          - {}
                          description: |-
                            Memory for all responses on their way into the store. A response that the store accepts too slowly is not
                            cached. Default: 32Mi.
                          maxLength: 24
                          maximum: 999999999
                          minimum: 0
                          nullable: true
                          pattern: ^[0-9]{1,9}(\.[0-9]{1,9})?(k|M|G|T|Ki|Mi|Gi|Ti)?$
                          x-kubernetes-int-or-string: true
                        kmsObjects:
                          description: |-
                            What to do with objects that the backend encrypts with a KMS key. Bypass: they are not cached, because S3 may
                            confirm one to a client that may not decrypt it. Allow: they are cached, and every client that may read the
                            object gets it.
                          enum:
                          - Bypass
                          - Allow
                          type: string
                        maxSize:
                          anyOf:
                          - {}
                          - {}
                          description: 'Larger responses are not cached. At most 4Gi.
                            Default: 4Gi.'
                          maxLength: 24
                          maximum: 999999999
                          minimum: 0
                          nullable: true
                          pattern: ^[0-9]{1,9}(\.[0-9]{1,9})?(k|M|G|T|Ki|Mi|Gi|Ti)?$
                          x-kubernetes-int-or-string: true
                        minSize:
                          anyOf:
                          - {}
                          - {}
                          description: 'Smaller responses are not cached: a backend
                            sends them as quickly. Default: 1Mi.'
                          maxLength: 24
                          maximum: 999999999
                          minimum: 0
                          nullable: true
                          pattern: ^[0-9]{1,9}(\.[0-9]{1,9})?(k|M|G|T|Ki|Mi|Gi|Ti)?$
                          x-kubernetes-int-or-string: true
                        publicPrefixes:
                          description: |-
                            Path prefixes, `/PATH` or `HOST/PATH`, that every client of the listener may read. Below them, fresh responses
                            (by Cache-Control or Expires) are served without asking the backends, and stale ones while no backend
                            responds. A prefix without a host only applies to requests to an IP address or localhost.
                          items:
                            description: The beginning of a path, with its host or
                              without, such as /public/ or assets.example.com/.
                            maxLength: 1024
                            pattern: ^([A-Za-z0-9][-A-Za-z0-9.]*)?/[^?#\s]*$
                            type: string
                          maxItems: 64
                          type: array
                        region:
                          description: 'Region for which requests to the store are
                            signed. Default: us-east-1.'
                          maxLength: 64
                          minLength: 1
                          type: string
                        timeout:
                          description: 'How long the store may take to begin its response.
                            After that a backend sends it. Default: 250ms.'
                          maxLength: 32
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                      required:
                      - bucket
                      - credentialsSecret
                      - endpoint
                      type: object
                      x-kubernetes-validations:
                      - message: maxSize must be at most 4Gi, because an object is
                          stored in one piece
                        rule: '[(has(self.maxSize) ? self.maxSize : ''4Gi'')].all(most,
                          quantity(string(most)).compareTo(quantity(''4Gi'')) <= 0)'
                      - message: minSize must not be larger than maxSize
                        rule: '[(has(self.minSize) ? self.minSize : ''1Mi'')].all(least,
                          [(has(self.maxSize) ? self.maxSize : ''4Gi'')].all(most,
                          quantity(string(least)).compareTo(quantity(string(most)))
                          <= 0))'
                    downAnswer:
                      description: 'What the application gets when no backend can
                        serve its request. Default: Text.'
                      enum:
                      - Text
                      - BackendDown
                      type: string
                    forwardedHeaders:
                      description: |-
                        Tells backends the client's address: it is added to X-Forwarded-For, and X-Real-IP, X-Forwarded-Host and
                        X-Forwarded-Proto are set if they are missing. For a client on loopback, such as the application, it is the
                        pod's address. Default: false.
                      type: boolean
                    hashHeader:
                      description: Header whose value HeaderHash uses, such as `X-Tenant`.
                      maxLength: 128
                      minLength: 1
                      nullable: true
                      pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                      type: string
                    health:
                      description: Active health checks of every backend of every
                        site. By default a TCP connect every 5 s.
                      properties:
                        enabled:
                          description: |-
                            Whether backends are checked. Without checks, only failed requests take a backend out, for a while
                            (outlierDetection).
                          type: boolean
                        expectedStatuses:
                          description: 'Good status codes, each a code or a range
                            such as `200-299`. Default: [200].'
                          items:
                            anyOf:
                            - {}
                            - {}
                            description: A status code such as 200, or a range of
                              them such as 200-299.
                            maxLength: 7
                            maximum: 599
                            minimum: 100
                            pattern: ^[1-5][0-9]{2}(-[1-5][0-9]{2})?$
                            x-kubernetes-int-or-string: true
                          maxItems: 16
                          minItems: 1
                          type: array
                          x-kubernetes-list-type: atomic
                          x-kubernetes-validations:
                          - message: 'a range must count up: write the smaller code
                              first, as in 200-299'
                            rule: self.all(entry, [entry].all(range, string(range).size()
                              < 7 || string(range).substring(0, 3) <= string(range).substring(4)))
                        followRedirects:
                          description: |-
                            Follows redirects, up to 10, as long as they lead to the same backend. A redirect to another host counts as
                            good.
                          type: boolean
                        grpc:
                          description: |-
                            Asks gRPC's health service (`grpc.health.v1`) instead, which must say SERVING. In HTTP/2, whatever the site's
                            protocol is.
                          nullable: true
                          properties:
                            service:
                              description: Name of the service, such as `shop.Orders`.
                                Without it, the state of the whole server.
                              maxLength: 256
                              minLength: 1
                              nullable: true
                              type: string
                          type: object
                        healthyThreshold:
                          description: 'Successful checks in a row that mark a backend
                            up. Default: 1.'
                          maximum: 100
                          minimum: 1
                          type: integer
                        host:
                          description: Host header of the GET, for servers with several
                            virtual hosts. By default the backend's address.
                          maxLength: 259
                          minLength: 1
                          nullable: true
                          pattern: ^([A-Za-z0-9_.-]+|\[[0-9A-Fa-f:.]+\])(:[0-9]{1,5})?$
                          type: string
                        hostByName:
                          description: 'Without `host`: sends the name that the backend
                            was found by, as a client would, and not its address.'
                          type: boolean
                        initial:
                          description: |-
                            State of a backend before its first check. Up, the default: it takes requests, so that a start is not an
                            outage. Down: it takes none, and if no site has another one, requests wait for that check, up to 1 s.
                          enum:
                          - Up
                          - Down
                          type: string
                        interval:
                          description: 'Time between two checks of a backend. Default:
                            5s.'
                          maxLength: 32
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                        jitterPercent:
                          description: 'Random variation of each interval in percent,
                            so that the checks of many sidecars spread out. Default:
                            10.'
                          maximum: 100
                          minimum: 0
                          type: integer
                        lastSitePath:
                          description: Path for the last site instead of `path`, for
                            example one that only tests what failover needs.
                          maxLength: 1024
                          minLength: 1
                          nullable: true
                          pattern: ^/[!-~]*$
                          type: string
                        optimistic:
                          description: 'Checks a live backend only after a failed
                            request, and regularly only while it is down. Default:
                            false.'
                          type: boolean
                        panic:
                          description: |-
                            If no site has a live backend, sends requests to backends of the last site that accept connections and only
                            fail their checks, because checks may fail everywhere under load. Default: true.
                          type: boolean
                        path:
                          description: Path of an HTTP GET that must return one of
                            `expectedStatuses`. Without a path, the check is a TCP
                            connect.
                          maxLength: 1024
                          minLength: 1
                          nullable: true
                          pattern: ^/[!-~]*$
                          type: string
                        port:
                          description: Port of the check, if it differs from the backend's.
                          maximum: 65535
                          minimum: 1
                          nullable: true
                          type: integer
                        timeout:
                          description: 'Time limit of a check. Default: 2s.'
                          maxLength: 32
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                        unhealthyThreshold:
                          description: 'Failed checks in a row that mark a backend
                            down. Default: 3.'
                          maximum: 100
                          minimum: 1
                          type: integer
                      type: object
                      x-kubernetes-validations:
                      - message: interval and timeout must be longer than zero
                        rule: '(has(self.interval) ? self.interval : ''5s'').matches(''[1-9]'')
                          && (has(self.timeout) ? self.timeout : ''2s'').matches(''[1-9]'')'
                      - message: lastSitePath and host need path, because only HTTP
                          checks have them; grpc has host too, and no path
                        rule: 'has(self.path) ? !has(self.grpc) : !has(self.lastSitePath)
                          && (has(self.grpc) || !has(self.host))'
                    hostnames:
                      description: |-
                        Captures a name that is not a Service's, such as `db.example.com`, at `port`: within the pod it leads to this
                        listener. Its other ports are refused, unless other listeners have them. Write a listener for each name.
                      items:
                        maxLength: 253
                        minLength: 1
                        pattern: ^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?(\.[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?)*$
                        type: string
                      maxItems: 1
                      minItems: 1
                      type: array
                      x-kubernetes-list-type: set
                      x-kubernetes-validations:
                      - message: 'localhost is the pod itself and cannot be captured:
                          write another name'
                        rule: '!(''localhost'' in self)'
                      - message: 'an IP address is called without looking up a name,
                          and cannot be captured: write a name'
                        rule: self.all(name, name.matches('[a-z-]'))
                    http2:
                      description: |-
                        Stream limits, flow-control windows and keepalive of HTTP/2 connections, from clients and to backends. Changes
                        apply to new connections.
                      properties:
                        backendMaxConcurrentStreams:
                          description: |-
                            Max number of concurrent streams on one backend connection before another connection is opened, or fewer if
                            the backend announces a lower limit. The default is 100.
                          maximum: 65536
                          minimum: 1
                          nullable: true
                          type: integer
                        connectionWindow:
                          anyOf:
                          - {}
                          - {}
                          description: Receive window of a client or backend connection,
                            from 64Ki to 1Gi. The default is 8Mi.
                          maxLength: 24
                          maximum: 999999999
                          minimum: 0
                          nullable: true
                          pattern: ^[0-9]{1,9}(\.[0-9]{1,9})?(k|M|G|T|Ki|Mi|Gi|Ti)?$
                          x-kubernetes-int-or-string: true
                        maxConcurrentStreams:
                          description: Max number of concurrent streams on one client
                            connection. The default is 4096.
                          maximum: 65536
                          minimum: 1
                          nullable: true
                          type: integer
                        pingInterval:
                          description: |-
                            Sends a keepalive PING on a backend connection that has calls in flight and has been silent for this long; at
                            least 1s. gRPC servers reject intervals below 5m unless they are configured to allow them. By default no
                            keepalive PING is sent.
                          maxLength: 32
                          nullable: true
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                        pingTimeout:
                          description: Closes the connection if a keepalive PING is
                            not answered within this time. The default is 20s.
                          maxLength: 32
                          nullable: true
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                        streamWindow:
                          anyOf:
                          - {}
                          - {}
                          description: |-
                            Receive window of a stream, on client and backend connections, from 64Ki to 1Gi. Uploads start with 1Mi at most.
                            The sidecar lowers the window while slow readers make data pile up. The default is 4Mi.
                          maxLength: 24
                          maximum: 999999999
                          minimum: 0
                          nullable: true
                          pattern: ^[0-9]{1,9}(\.[0-9]{1,9})?(k|M|G|T|Ki|Mi|Gi|Ti)?$
                          x-kubernetes-int-or-string: true
                      type: object
                      x-kubernetes-validations:
                      - message: streamWindow must be from 64Ki to 1Gi
                        rule: '!has(self.streamWindow) || [self.streamWindow].all(window,
                          quantity(string(window)).compareTo(quantity(''64Ki'')) >=
                          0 && quantity(string(window)).compareTo(quantity(''1Gi''))
                          <= 0)'
                      - message: connectionWindow must be from 64Ki to 1Gi
                        rule: '!has(self.connectionWindow) || [self.connectionWindow].all(window,
                          quantity(string(window)).compareTo(quantity(''64Ki'')) >=
                          0 && quantity(string(window)).compareTo(quantity(''1Gi''))
                          <= 0)'
                      - message: pingInterval must be at least 1s
                        rule: '!has(self.pingInterval) || duration(self.pingInterval)
                          >= duration(''1s'')'
                      - message: pingTimeout must be greater than zero
                        rule: '!has(self.pingTimeout) || duration(self.pingTimeout)
                          > duration(''0s'')'
                    maxBodySize:
                      anyOf:
                      - {}
                      - {}
                      description: |-
                        Largest body of a request, such as 10Mi; 0 allows no body. A larger one gets 413: at once if its
                        Content-Length says so, otherwise when it exceeds the limit, and the request to the backend is broken off.
                        Without it there is no limit.
                      maxLength: 24
                      maximum: 999999999
                      minimum: 0
                      nullable: true
                      pattern: ^[0-9]{1,9}(\.[0-9]{1,9})?(k|M|G|T|Ki|Mi|Gi|Ti)?$
                      x-kubernetes-int-or-string: true
                    name:
                      description: Names the listener in logs, metrics and errors.
                      maxLength: 63
                      minLength: 1
                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                      type: string
                    onClientClose:
                      description: |-
                        What happens to a request whose client has closed its sending side. Answer: the response is sent, as clients
                        expect that only announce the end of their requests. Cancel: the request is cancelled, which saves backends
                        work for clients that have gone. Default: Answer.
                      enum:
                      - Answer
                      - Cancel
                      type: string
                    outlierDetection:
                      description: |-
                        Passive health checks: a backend whose requests fail in a row, while others of its site serve well, is ejected
                        for a while.
                      properties:
                        baseEjectionTime:
                          description: 'How long a backend is ejected the first time.
                            Each further time in a row lasts this much longer. Default:
                            30s.'
                          maxLength: 32
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                        consecutiveErrors:
                          description: 'Failures in a row that eject a backend. 0
                            switches this off. Default: 5.'
                          maximum: 1000
                          minimum: 0
                          type: integer
                        maxEjectedPercent:
                          description: |-
                            Share of the site's usable backends that may be ejected at once, in percent, rounded down: with 50, one of two
                            or three. The last backend of the last site is never ejected. Default: 50.
                          maximum: 100
                          minimum: 0
                          type: integer
                        maxEjectionTime:
                          description: 'Longest time that a backend is ejected. Default:
                            5m.'
                          maxLength: 32
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                      type: object
                      x-kubernetes-validations:
                      - message: baseEjectionTime must be longer than zero and at
                          most maxEjectionTime
                        rule: '(has(self.baseEjectionTime) ? self.baseEjectionTime
                          : ''30s'').matches(''[1-9]'') && duration((has(self.baseEjectionTime)
                          ? self.baseEjectionTime : ''30s'')) <= duration((has(self.maxEjectionTime)
                          ? self.maxEjectionTime : ''5m''))'
                    port:
                      description: Port to listen on; a Unix socket has none. 15470
                        is the sidecar's own.
                      maximum: 65535
                      minimum: 1
                      nullable: true
                      type: integer
                      x-kubernetes-validations:
                      - message: 'port must not be 15470, where the sidecar serves
                          /live, /ready and /metrics: choose another'
                        rule: self != 15470
                    proxyProtocol:
                      description: 'PROXY protocol: the client''s address in front
                        of each connection, as load balancers send it.'
                      properties:
                        accept:
                          description: |-
                            Requires the PROXY protocol, version 1 or 2, from every client; others are disconnected. The address in it counts
                            if trustedProxies has the sender, or is not set: then a client can claim any address.
                          type: boolean
                      type: object
                    rateLimits:
                      description: |-
                        How many requests are let through. A request must be within all limits; others get 429. Without it there are
                        none.
                      items:
                        description: |-
                          Lets a number of requests pass, evenly over time, and responds to others with 429. Each sidecar counts on its
                          own.
                        properties:
                          burst:
                            description: Requests that pass at once after a pause.
                              By default `requests`.
                            maximum: 100000
                            minimum: 1
                            nullable: true
                            type: integer
                          header:
                            description: 'With scope Header: the name of the header,
                              such as X-Tenant. Requests without it count together.'
                            maxLength: 128
                            minLength: 1
                            nullable: true
                            pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                            type: string
                          name:
                            description: Name of the limit in responses, metrics and
                              errors. Unique within the listener.
                            maxLength: 63
                            minLength: 1
                            type: string
                          per:
                            description: 'Period that `requests` applies to; at most
                              24h. Default: 1s.'
                            maxLength: 32
                            pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                            type: string
                          requests:
                            description: Requests that pass in the period `per`.
                            maximum: 1000000
                            minimum: 1
                            type: integer
                          scope:
                            description: |-
                              What is counted together. Listener: all requests. Client: those of one client address, or of one /64 network
                              of IPv6. Header: those with the same value of a header. User: those of one authenticated client, by its name. A sidecar
                              distinguishes about 16,000 clients or values at once. Default: Listener.
                            enum:
                            - Listener
                            - Client
                            - Header
                            - User
                            type: string
                        required:
                        - name
                        - requests
                        type: object
                        x-kubernetes-validations:
                        - message: name must consist of lower-case letters, digits
                            and dashes
                          rule: self.name.matches('^[a-z0-9]([-a-z0-9]*[a-z0-9])?$')
                        - message: 'scope: Header needs header, and header needs scope:
                            Header'
                          rule: '((has(self.scope) ? self.scope : ''Listener'') ==
                            ''Header'') == has(self.header)'
                        - message: per must be longer than zero, and at most 24h
                          rule: 'duration((has(self.per) ? self.per : ''1s'')) > duration(''0s'')
                            && duration((has(self.per) ? self.per : ''1s'')) <= duration(''24h'')'
                      maxItems: 8
                      type: array
                      x-kubernetes-list-map-keys:
                      - name
                      x-kubernetes-list-type: map
                    retries:
                      description: |-
                        Which requests are retried, how often and how soon. When any field other than `slow` is set, a retry may go to
                        the same backend if there is no other. The retry budget still applies.
                      properties:
                        attempts:
                          description: |-
                            Max number of retries after the first try. 0 disables retries of requests that a backend may have processed.
                            The default is 2.
                          maximum: 10
                          minimum: 0
                          nullable: true
                          type: integer
                        backoff:
                          description: |-
                            Minimum delay before a retry. It doubles for each further retry, up to ten times this value, and has jitter.
                            By default there is no delay.
                          maxLength: 32
                          nullable: true
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                        codes:
                          description: HTTP statuses, from 400 to 599, that cause
                            a retry. The default is 502, 503 and 504.
                          items:
                            maximum: 599
                            minimum: 400
                            type: integer
                          maxItems: 200
                          nullable: true
                          type: array
                          x-kubernetes-list-type: atomic
                        grpcCodes:
                          description: |-
                            gRPC statuses, such as UNAVAILABLE, that cause a retry of a gRPC call, whatever `methods` says, if the backend
                            sent the status before any response headers. By default there are none.
                          items:
                            description: A gRPC status other than OK.
                            enum:
                            - CANCELLED
                            - UNKNOWN
                            - INVALID_ARGUMENT
                            - DEADLINE_EXCEEDED
                            - NOT_FOUND
                            - ALREADY_EXISTS
                            - PERMISSION_DENIED
                            - RESOURCE_EXHAUSTED
                            - FAILED_PRECONDITION
                            - ABORTED
                            - OUT_OF_RANGE
                            - UNIMPLEMENTED
                            - INTERNAL
                            - UNAVAILABLE
                            - DATA_LOSS
                            - UNAUTHENTICATED
                            type: string
                          maxItems: 16
                          nullable: true
                          type: array
                          x-kubernetes-list-type: atomic
                        methods:
                          description: |-
                            Methods, in upper case, of requests that may be retried after a backend may have processed them. A body is
                            replayed if it has at most 64 KiB. The default is GET, HEAD and OPTIONS without a body.
                          items:
                            maxLength: 32
                            minLength: 1
                            pattern: ^[A-Z][A-Z0-9_-]*$
                            type: string
                          maxItems: 16
                          nullable: true
                          type: array
                          x-kubernetes-list-type: atomic
                        slow:
                          description: |-
                            Retries a GET or HEAD at another backend whenever its response has not begun within `timeouts.firstByte`: for
                            servers that always begin soon, such as object stores. By default, and with firstByte at 5s, that also takes a
                            sign that the backend is at fault and not the request: a check made then fails, or it has served no request
                            meanwhile while others have.
                          type: boolean
                      type: object
                    routes:
                      description: |-
                        Rules for some of the requests each: what is changed in them, and which sites serve them. With routes, a request
                        that matches none of them gets 404. Without any, all requests go to the sites in failover order.
                      items:
                        description: |-
                          A rule for some of a listener's requests. Of all routes that match, the most specific one counts: an exact path, then a
                          regular expression, then the longest prefix; then a method; then the most headers; then the most query parameters; then the
                          first of the list. A request that matches no route gets 404.
                        properties:
                          backendRefs:
                            description: |-
                              The sites and Services that the requests are split among. Each request goes to one of them, drawn by weight, and is
                              balanced over its backends; retries stay there. Without any, the listener's sites serve the route in their failover
                              order.
                            items:
                              description: One of the listener's sites, or a Service,
                                and its share of a route's requests.
                              properties:
                                canary:
                                  description: |-
                                    Withdraws the site from this route where it fails clearly more requests than the others do: each sidecar that
                                    sees it gives its share to the others, for 5 minutes at first, and longer each time.
                                  type: boolean
                                name:
                                  description: Name of the site; with `port` that
                                    of a Service.
                                  maxLength: 63
                                  minLength: 1
                                  type: string
                                namespace:
                                  description: |-
                                    Namespace of the Service; by default that of the Service that the listener captures, or else the policy's.
                                    Another one must consent with the annotation `sidecar.io/export-to`.
                                  maxLength: 63
                                  minLength: 1
                                  nullable: true
                                  type: string
                                port:
                                  description: |-
                                    Port of the Service, by number. It gets the settings of the listener's first site, and the listener's health
                                    checks. If that site sets no `protocol`, the port's own `appProtocol` applies.
                                  maximum: 65535
                                  minimum: 1
                                  nullable: true
                                  type: integer
                                weight:
                                  description: |-
                                    Share of the route's requests relative to its other sites, however many backends each has. 0 gets none; by default
                                    it is 1.
                                  maximum: 1000000
                                  minimum: 0
                                  type: integer
                              required:
                              - name
                              type: object
                            maxItems: 8
                            minItems: 1
                            type: array
                            x-kubernetes-list-type: atomic
                          filters:
                            description: Changes of requests and responses, or a redirect.
                            items:
                              description: One change, or a redirect. The field that
                                is named after `type` has its settings.
                              properties:
                                requestHeaderModifier:
                                  description: Changes the headers that the backend
                                    gets.
                                  nullable: true
                                  properties:
                                    add:
                                      description: Are added to the headers of the
                                        same name.
                                      items:
                                        properties:
                                          name:
                                            description: Name of the header.
                                            maxLength: 256
                                            minLength: 1
                                            pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                                            type: string
                                          value:
                                            description: Its value.
                                            maxLength: 4096
                                            minLength: 1
                                            pattern: ^[^\x00-\x1F\x7F]+$
                                            type: string
                                        required:
                                        - name
                                        - value
                                        type: object
                                      maxItems: 16
                                      type: array
                                      x-kubernetes-list-map-keys:
                                      - name
                                      x-kubernetes-list-type: map
                                    remove:
                                      description: Names of headers that are left
                                        out.
                                      items:
                                        maxLength: 256
                                        minLength: 1
                                        pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                                        type: string
                                      maxItems: 16
                                      type: array
                                      x-kubernetes-list-type: set
                                    set:
                                      description: Replace all headers of the same
                                        name.
                                      items:
                                        properties:
                                          name:
                                            description: Name of the header.
                                            maxLength: 256
                                            minLength: 1
                                            pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                                            type: string
                                          value:
                                            description: Its value.
                                            maxLength: 4096
                                            minLength: 1
                                            pattern: ^[^\x00-\x1F\x7F]+$
                                            type: string
                                        required:
                                        - name
                                        - value
                                        type: object
                                      maxItems: 16
                                      type: array
                                      x-kubernetes-list-map-keys:
                                      - name
                                      x-kubernetes-list-type: map
                                  type: object
                                  x-kubernetes-validations:
                                  - message: headers that say how a message is to
                                      be read cannot be changed, nor can Host, for
                                      which there is URLRewrite
                                    rule: '[has(self.set) ? self.set.map(h, h.name)
                                      : [], has(self.add) ? self.add.map(h, h.name)
                                      : [], has(self.remove) ? self.remove : []].all(names,
                                      names.all(n, !n.matches(''^(?i)(connection|content-length|host|keep-alive|proxy-connection|te|trailer|transfer-encoding|upgrade)$'')))'
                                requestMirror:
                                  description: Sends copies of the requests to another
                                    site too.
                                  nullable: true
                                  properties:
                                    backendRef:
                                      description: The site or Service that gets the
                                        copies.
                                      properties:
                                        name:
                                          description: Name of the site; with `port`
                                            that of a Service.
                                          maxLength: 63
                                          minLength: 1
                                          type: string
                                        namespace:
                                          description: Namespace of the Service, as
                                            in `backendRefs`.
                                          maxLength: 63
                                          minLength: 1
                                          nullable: true
                                          type: string
                                        port:
                                          description: Port of the Service, by number.
                                          maximum: 65535
                                          minimum: 1
                                          nullable: true
                                          type: integer
                                      required:
                                      - name
                                      - namespace
                                      - port
                                      type: object
                                    credentials:
                                      description: Leaves `Authorization` and `Cookie`
                                        in the copies.
                                      type: boolean
                                    fraction:
                                      description: The same as a fraction, which can
                                        be smaller.
                                      nullable: true
                                      properties:
                                        denominator:
                                          description: Of so many; by default 100.
                                          maximum: 1000000
                                          minimum: 1
                                          type: integer
                                        numerator:
                                          description: So many requests are copied.
                                          maximum: 1000000
                                          minimum: 0
                                          type: integer
                                      required:
                                      - numerator
                                      type: object
                                    percent:
                                      description: How many of 100 requests are copied;
                                        by default all.
                                      maximum: 100
                                      minimum: 0
                                      nullable: true
                                      type: integer
                                  required:
                                  - backendRef
                                  type: object
                                  x-kubernetes-validations:
                                  - message: 'percent and fraction say the same: write
                                      one of them'
                                    rule: '!has(self.percent) || !has(self.fraction)'
                                  - message: 'fraction must not be more than 1: lower
                                      numerator, or raise denominator'
                                    rule: '!has(self.fraction) || self.fraction.numerator
                                      <= (has(self.fraction.denominator) ? self.fraction.denominator
                                      : 100)'
                                requestRedirect:
                                  description: Sends the client to another URL.
                                  nullable: true
                                  properties:
                                    hostname:
                                      description: Name of the server, without a port.
                                      maxLength: 253
                                      nullable: true
                                      pattern: ^[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?$
                                      type: string
                                    path:
                                      description: Another path.
                                      nullable: true
                                      properties:
                                        replaceFullPath:
                                          description: Replaces the whole path.
                                          maxLength: 1024
                                          nullable: true
                                          pattern: ^/[!$-;=@-~]*$
                                          type: string
                                        replacePrefixMatch:
                                          description: Replaces the part of the path
                                            that the match's prefix stands for.
                                          maxLength: 1024
                                          nullable: true
                                          pattern: ^/[!$-;=@-~]*$
                                          type: string
                                        type:
                                          description: ReplaceFullPath or ReplacePrefixMatch.
                                          enum:
                                          - ReplaceFullPath
                                          - ReplacePrefixMatch
                                          type: string
                                      required:
                                      - type
                                      type: object
                                      x-kubernetes-validations:
                                      - message: path needs the field that is named
                                          after its type, and no other
                                        rule: has(self.replaceFullPath) == (self.type
                                          == 'ReplaceFullPath') && has(self.replacePrefixMatch)
                                          == (self.type == 'ReplacePrefixMatch')
                                    port:
                                      description: By default that of the new scheme,
                                        and without one the port that the client asked
                                        for.
                                      maximum: 65535
                                      minimum: 1
                                      nullable: true
                                      type: integer
                                    scheme:
                                      description: '`http` or `https`.'
                                      enum:
                                      - http
                                      - https
                                      - null
                                      nullable: true
                                      type: string
                                    statusCode:
                                      description: 301, 302, 303, 307 or 308; by default
                                        302.
                                      enum:
                                      - 301
                                      - 302
                                      - 303
                                      - 307
                                      - 308
                                      maximum: 65535
                                      minimum: 0
                                      type: integer
                                  type: object
                                responseHeaderModifier:
                                  description: Changes the headers that the client
                                    gets.
                                  nullable: true
                                  properties:
                                    add:
                                      description: Are added to the headers of the
                                        same name.
                                      items:
                                        properties:
                                          name:
                                            description: Name of the header.
                                            maxLength: 256
                                            minLength: 1
                                            pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                                            type: string
                                          value:
                                            description: Its value.
                                            maxLength: 4096
                                            minLength: 1
                                            pattern: ^[^\x00-\x1F\x7F]+$
                                            type: string
                                        required:
                                        - name
                                        - value
                                        type: object
                                      maxItems: 16
                                      type: array
                                      x-kubernetes-list-map-keys:
                                      - name
                                      x-kubernetes-list-type: map
                                    remove:
                                      description: Names of headers that are left
                                        out.
                                      items:
                                        maxLength: 256
                                        minLength: 1
                                        pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                                        type: string
                                      maxItems: 16
                                      type: array
                                      x-kubernetes-list-type: set
                                    set:
                                      description: Replace all headers of the same
                                        name.
                                      items:
                                        properties:
                                          name:
                                            description: Name of the header.
                                            maxLength: 256
                                            minLength: 1
                                            pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                                            type: string
                                          value:
                                            description: Its value.
                                            maxLength: 4096
                                            minLength: 1
                                            pattern: ^[^\x00-\x1F\x7F]+$
                                            type: string
                                        required:
                                        - name
                                        - value
                                        type: object
                                      maxItems: 16
                                      type: array
                                      x-kubernetes-list-map-keys:
                                      - name
                                      x-kubernetes-list-type: map
                                  type: object
                                  x-kubernetes-validations:
                                  - message: headers that say how a message is to
                                      be read cannot be changed, nor can Host, for
                                      which there is URLRewrite
                                    rule: '[has(self.set) ? self.set.map(h, h.name)
                                      : [], has(self.add) ? self.add.map(h, h.name)
                                      : [], has(self.remove) ? self.remove : []].all(names,
                                      names.all(n, !n.matches(''^(?i)(connection|content-length|host|keep-alive|proxy-connection|te|trailer|transfer-encoding|upgrade)$'')))'
                                type:
                                  description: What the filter does.
                                  enum:
                                  - RequestHeaderModifier
                                  - ResponseHeaderModifier
                                  - RequestRedirect
                                  - URLRewrite
                                  - RequestMirror
                                  type: string
                                urlRewrite:
                                  description: Changes the URL that the backend is
                                    asked for.
                                  nullable: true
                                  properties:
                                    hostname:
                                      description: Replaces the `Host`.
                                      maxLength: 253
                                      nullable: true
                                      pattern: ^[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?$
                                      type: string
                                    path:
                                      description: Another path.
                                      nullable: true
                                      properties:
                                        replaceFullPath:
                                          description: Replaces the whole path.
                                          maxLength: 1024
                                          nullable: true
                                          pattern: ^/[!$-;=@-~]*$
                                          type: string
                                        replacePrefixMatch:
                                          description: Replaces the part of the path
                                            that the match's prefix stands for.
                                          maxLength: 1024
                                          nullable: true
                                          pattern: ^/[!$-;=@-~]*$
                                          type: string
                                        type:
                                          description: ReplaceFullPath or ReplacePrefixMatch.
                                          enum:
                                          - ReplaceFullPath
                                          - ReplacePrefixMatch
                                          type: string
                                      required:
                                      - type
                                      type: object
                                      x-kubernetes-validations:
                                      - message: path needs the field that is named
                                          after its type, and no other
                                        rule: has(self.replaceFullPath) == (self.type
                                          == 'ReplaceFullPath') && has(self.replacePrefixMatch)
                                          == (self.type == 'ReplacePrefixMatch')
                                  type: object
                              required:
                              - type
                              type: object
                              x-kubernetes-validations:
                              - message: a filter needs the field that is named after
                                  its type, and no other
                                rule: has(self.requestHeaderModifier) == (self.type
                                  == 'RequestHeaderModifier') && has(self.responseHeaderModifier)
                                  == (self.type == 'ResponseHeaderModifier') && has(self.requestRedirect)
                                  == (self.type == 'RequestRedirect') && has(self.urlRewrite)
                                  == (self.type == 'URLRewrite') && has(self.requestMirror)
                                  == (self.type == 'RequestMirror')
                            maxItems: 8
                            minItems: 1
                            type: array
                            x-kubernetes-list-type: atomic
                          matches:
                            description: What a request must be like. One match is
                              enough; without any, the route takes every request.
                            items:
                              description: 'What a request must be like: all that
                                is said here.'
                              properties:
                                headers:
                                  description: Headers that a request must have, with
                                    names in any case. Several headers of one name
                                    count as one, with commas between their values.
                                  items:
                                    description: A header or a query parameter.
                                    properties:
                                      name:
                                        description: Of the header or parameter.
                                        maxLength: 256
                                        minLength: 1
                                        type: string
                                      type:
                                        description: 'Exact, the default: the value
                                          is this one. RegularExpression: the expression
                                          matches it from beginning to end.'
                                        enum:
                                        - Exact
                                        - RegularExpression
                                        type: string
                                      value:
                                        description: The value or expression.
                                        maxLength: 256
                                        minLength: 1
                                        type: string
                                    required:
                                    - name
                                    - value
                                    type: object
                                    x-kubernetes-validations:
                                    - message: value must be a regular expression
                                        in the syntax of RE2
                                      rule: '!has(self.type) || self.type != ''RegularExpression''
                                        || (''''.matches(self.value) ? true : true)'
                                  maxItems: 8
                                  type: array
                                  x-kubernetes-list-map-keys:
                                  - name
                                  x-kubernetes-list-type: map
                                method:
                                  description: The method, in upper case. By default
                                    any.
                                  enum:
                                  - GET
                                  - HEAD
                                  - POST
                                  - PUT
                                  - DELETE
                                  - CONNECT
                                  - OPTIONS
                                  - TRACE
                                  - PATCH
                                  - null
                                  nullable: true
                                  type: string
                                path:
                                  description: The path, without the query. By default
                                    any.
                                  properties:
                                    type:
                                      description: |-
                                        PathPrefix, the default: this path and those below it, so that `/v2` matches `/v2/a` and not `/v2a`. Exact: this
                                        path. RegularExpression: paths that the expression matches from beginning to end.
                                      enum:
                                      - Exact
                                      - PathPrefix
                                      - RegularExpression
                                      type: string
                                    value:
                                      description: The path or expression; by default
                                        `/`.
                                      maxLength: 512
                                      minLength: 1
                                      type: string
                                  type: object
                                  x-kubernetes-validations:
                                  - message: value must be a path that begins with
                                      /, without //, /../, query or fragment
                                    rule: (has(self.type) && self.type == 'RegularExpression')
                                      || !has(self.value) || (self.value.startsWith('/')
                                      && !self.value.matches('//|/[.]{1,2}(/|$)|[#?]'))
                                  - message: value must be a regular expression in
                                      the syntax of RE2
                                    rule: '!has(self.type) || self.type != ''RegularExpression''
                                      || !has(self.value) || (''''.matches(self.value)
                                      ? true : true)'
                                queryParams:
                                  description: Parameters that the query must have.
                                    Of several with one name the first counts.
                                  items:
                                    description: A header or a query parameter.
                                    properties:
                                      name:
                                        description: Of the header or parameter.
                                        maxLength: 256
                                        minLength: 1
                                        type: string
                                      type:
                                        description: 'Exact, the default: the value
                                          is this one. RegularExpression: the expression
                                          matches it from beginning to end.'
                                        enum:
                                        - Exact
                                        - RegularExpression
                                        type: string
                                      value:
                                        description: The value or expression.
                                        maxLength: 256
                                        minLength: 1
                                        type: string
                                    required:
                                    - name
                                    - value
                                    type: object
                                    x-kubernetes-validations:
                                    - message: value must be a regular expression
                                        in the syntax of RE2
                                      rule: '!has(self.type) || self.type != ''RegularExpression''
                                        || (''''.matches(self.value) ? true : true)'
                                  maxItems: 8
                                  type: array
                                  x-kubernetes-list-map-keys:
                                  - name
                                  x-kubernetes-list-type: map
                              type: object
                            maxItems: 8
                            minItems: 1
                            type: array
                            x-kubernetes-list-type: atomic
                          name:
                            description: Names the route in logs, metrics and errors.
                            maxLength: 63
                            minLength: 1
                            type: string
                          onSiteDown:
                            description: |-
                              What happens to requests for a site without a live backend. Fail: they get 503. UseOthers: the route's other
                              sites take them, by their weights. Fail by default, and UseOthers with `splitBy`.
                            enum:
                            - Fail
                            - UseOthers
                            - null
                            nullable: true
                            type: string
                          retry:
                            description: |-
                              Retries of the route's requests. Unset fields come from the listener's `retries`. When any field is set, a retry
                              may go to the same backend if there is no other. The retry budget still applies.
                            nullable: true
                            properties:
                              attempts:
                                description: |-
                                  Max number of retries after the first try. 0 disables retries of requests that a backend may have processed.
                                  The default is 2.
                                maximum: 10
                                minimum: 0
                                nullable: true
                                type: integer
                              backoff:
                                description: |-
                                  Minimum delay before a retry. It doubles for each further retry, up to ten times this value, and has jitter.
                                  By default there is no delay.
                                maxLength: 32
                                nullable: true
                                pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                                type: string
                              codes:
                                description: HTTP statuses, from 400 to 599, that
                                  cause a retry. The default is 502, 503 and 504.
                                items:
                                  maximum: 599
                                  minimum: 400
                                  type: integer
                                maxItems: 200
                                nullable: true
                                type: array
                                x-kubernetes-list-type: atomic
                              grpcCodes:
                                description: |-
                                  gRPC statuses, such as UNAVAILABLE, that cause a retry of a gRPC call, whatever `methods` says, if the backend
                                  sent the status before any response headers. By default there are none.
                                items:
                                  description: A gRPC status other than OK.
                                  enum:
                                  - CANCELLED
                                  - UNKNOWN
                                  - INVALID_ARGUMENT
                                  - DEADLINE_EXCEEDED
                                  - NOT_FOUND
                                  - ALREADY_EXISTS
                                  - PERMISSION_DENIED
                                  - RESOURCE_EXHAUSTED
                                  - FAILED_PRECONDITION
                                  - ABORTED
                                  - OUT_OF_RANGE
                                  - UNIMPLEMENTED
                                  - INTERNAL
                                  - UNAVAILABLE
                                  - DATA_LOSS
                                  - UNAUTHENTICATED
                                  type: string
                                maxItems: 16
                                nullable: true
                                type: array
                                x-kubernetes-list-type: atomic
                              methods:
                                description: |-
                                  Methods, in upper case, of requests that may be retried after a backend may have processed them. A body is
                                  replayed if it has at most 64 KiB. The default is GET, HEAD and OPTIONS without a body.
                                items:
                                  maxLength: 32
                                  minLength: 1
                                  pattern: ^[A-Z][A-Z0-9_-]*$
                                  type: string
                                maxItems: 16
                                nullable: true
                                type: array
                                x-kubernetes-list-type: atomic
                            type: object
                          splitBy:
                            description: |-
                              Keeps a user at one site of the split: requests of the same authenticated user, or with the same value of a header or
                              cookie, go to the same one. Requests without it are split by chance. When weights change, as few users as possible
                              move.
                            nullable: true
                            properties:
                              cookie:
                                description: Name of a cookie that the application
                                  sets.
                                maxLength: 128
                                minLength: 1
                                nullable: true
                                pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                                type: string
                              header:
                                description: Name of a header, such as `X-User`.
                                maxLength: 128
                                minLength: 1
                                nullable: true
                                pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                                type: string
                              user:
                                description: '`true`: the name by which `authentication`
                                  knows the client, as for rate limits with `scope:
                                  User`.'
                                enum:
                                - true
                                type: boolean
                            type: object
                            x-kubernetes-validations:
                            - message: exactly one of user, header and cookie is required
                              rule: 'has(self.user) ? !has(self.header) && !has(self.cookie)
                                : has(self.header) != has(self.cookie)'
                          timeouts:
                            description: Time limits of the route's requests, instead
                              of the listener's.
                            properties:
                              backendRequest:
                                description: Of one try, until its response begins.
                                  A request that is safe to repeat then goes to another
                                  backend; others get 504.
                                maxLength: 32
                                nullable: true
                                pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                                type: string
                              request:
                                description: 'Of a whole request, retries and bodies
                                  included: `timeouts.total` of the listener.'
                                maxLength: 32
                                nullable: true
                                pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                                type: string
                            type: object
                        required:
                        - name
                        type: object
                        x-kubernetes-validations:
                        - message: 'backendRefs cannot be used with a RequestRedirect,
                            which sends nothing to backends: remove one of them'
                          rule: '!has(self.filters) || !self.filters.exists(f, f.type
                            == ''RequestRedirect'') || !has(self.backendRefs)'
                        - message: 'a route must not have two filters of one type:
                            write all changes into one'
                          rule: '!has(self.filters) || [''RequestHeaderModifier'',
                            ''ResponseHeaderModifier'', ''RequestRedirect'', ''URLRewrite''].all(t,
                            self.filters.filter(f, f.type == t).size() < 2)'
                        - message: 'a redirected request reaches no backend, and must
                            be neither rewritten nor mirrored: remove one of the two
                            filters'
                          rule: '!has(self.filters) || !(self.filters.exists(f, f.type
                            == ''RequestRedirect'') && self.filters.exists(f, f.type
                            in [''URLRewrite'', ''RequestMirror'']))'
                        - message: 'replacePrefixMatch needs matches of type PathPrefix:
                            it replaces the prefix that has matched'
                          rule: '!has(self.filters) || !self.filters.exists(f, (has(f.urlRewrite)
                            && has(f.urlRewrite.path) && has(f.urlRewrite.path.replacePrefixMatch))
                            || (has(f.requestRedirect) && has(f.requestRedirect.path)
                            && has(f.requestRedirect.path.replacePrefixMatch))) ||
                            !has(self.matches) || self.matches.all(m, !has(m.path)
                            || !has(m.path.type) || m.path.type == ''PathPrefix'')'
                      maxItems: 16
                      minItems: 1
                      type: array
                      x-kubernetes-list-map-keys:
                      - name
                      x-kubernetes-list-type: map
                    service:
                      description: |-
                        Captures a Service: the names that applications know it by lead to this listener, so that their URLs stay. Leave
                        address and port out. Other ports of the Service are passed on unchanged. Only in mode
                        Native, and for pods that are created from then on.
                      nullable: true
                      properties:
                        name:
                          description: Name of the Service.
                          maxLength: 63
                          minLength: 1
                          pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                          type: string
                        namespace:
                          description: |-
                            Namespace of the Service; by default the policy's. Another one must consent with the annotation
                            `sidecar.io/export-to`.
                          maxLength: 63
                          minLength: 1
                          nullable: true
                          pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                          type: string
                        port:
                          anyOf:
                          - {}
                          - {}
                          description: Port of the Service, by number or by name,
                            as its clients would use it.
                          maxLength: 63
                          maximum: 65535
                          minimum: 1
                          pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                          x-kubernetes-int-or-string: true
                      required:
                      - name
                      - namespace
                      - port
                      type: object
                    sidekick:
                      description: Paths that the listener serves itself, for applications
                        that expect MinIO's sidekick.
                      properties:
                        certificates:
                          description: |-
                            GET `/v1/certificates` returns the certificate that the listener created for itself, in PEM, or 404 if it
                            created none. Every client that can connect may ask. Default: false.
                          type: boolean
                        health:
                          description: |-
                            GET `/v1/health` returns 200 while a site has a live backend, and 502 otherwise. Every client that can connect
                            may ask, whatever `authentication` requires. Default: false.
                          type: boolean
                        metrics:
                          description: |-
                            GET `/.prometheus/metrics` returns requests, errors and bytes by backend, under sidekick's names. It requires
                            `authentication`, if the listener has it. Default: false.
                          type: boolean
                      type: object
                    sites:
                      description: 'Sites in failover order: the first one with a
                        live backend takes all traffic.'
                      items:
                        description: An ordered group of backends.
                        properties:
                          awsSigv4:
                            description: |-
                              Signs requests to the backends, as S3 and other services of AWS require it (Signature Version 4). The application needs no
                              credentials then, and each site has its own.
                            nullable: true
                            properties:
                              credentialsSecret:
                                description: |-
                                  Secret with the keys to sign with, accessKey and secretKey. Without it, those of the policy's `awsCredentials` or of the
                                  pod's own identity in the cloud.
                                nullable: true
                                properties:
                                  name:
                                    description: Name of the Secret.
                                    maxLength: 253
                                    minLength: 1
                                    pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                    type: string
                                required:
                                - name
                                type: object
                              region:
                                description: Region that requests are signed for,
                                  such as `eu-central-1`. MinIO's is us-east-1 unless
                                  it was changed.
                                maxLength: 64
                                minLength: 1
                                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                                type: string
                              service:
                                description: 'Service that requests are signed for,
                                  as AWS names it in signatures, such as `execute-api`
                                  or `es`. Default: s3.'
                                maxLength: 64
                                minLength: 1
                                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                                type: string
                              unsignedPayload:
                                description: |-
                                  Leaves bodies out of the signatures for S3 in plain text too, as is always done over TLS. Without it, a body in plain text
                                  is read whole before it is sent, and may have 4 MiB.
                                type: boolean
                            required:
                            - region
                            type: object
                          backends:
                            description: Where the site's backends come from. Requests
                              are balanced over all of them together.
                            items:
                              description: 'One source of backends: exactly one of
                                the fields.'
                              properties:
                                addresses:
                                  description: Static addresses, `ip:port`, with ranges
                                    such as `10.9.0.{1...4}:9000`.
                                  items:
                                    description: ip:port, IPv6 in brackets, or unix:/path;
                                      {1...4} counts from 1 to 4, so 10.9.0.{1...4}:9000
                                      is four addresses.
                                    maxLength: 80
                                    not:
                                      not:
                                        pattern: ^((((25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])|\{(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])\.\.\.(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])\})(\.((25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])|\{(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])\.\.\.(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])\})){3}|\[([0-9A-Fa-f]{0,4}:){2,8}([0-9A-Fa-f]{0,4}|(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])(\.(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])){3})\]):((6553[0-5]|655[0-2][0-9]|65[0-4][0-9]{2}|6[0-4][0-9]{3}|[1-5][0-9]{4}|[1-9][0-9]{0,3})|\{(6553[0-5]|655[0-2][0-9]|65[0-4][0-9]{2}|6[0-4][0-9]{3}|[1-5][0-9]{4}|[1-9][0-9]{0,3})\.\.\.(6553[0-5]|655[0-2][0-9]|65[0-4][0-9]{2}|6[0-4][0-9]{3}|[1-5][0-9]{4}|[1-9][0-9]{0,3})\})|unix:/[-A-Za-z0-9._/@%+=]*(\{[0-9]{1,5}\.\.\.[0-9]{1,5}\})?[-A-Za-z0-9._/@%+=]*[-A-Za-z0-9._@%+=}])$
                                    type: string
                                    x-kubernetes-validations:
                                    - message: 'write ip:port, as in 10.9.0.1:9000
                                        or [fd00::1]:9000, or unix:/run/app.sock;
                                        a name goes into dns: {host, port}'
                                      rule: self.startsWith('unix:/') || self.startsWith('[')
                                        || self.find('.*:').findAll('[.]').size()
                                        >= 3
                                    - message: the numbers of an IPv4 address must
                                        be 0 to 255
                                      rule: self.startsWith('[') || [self.find('.*:').findAll('\\d+')].all(n,
                                        n.size() < 4 || [n[0], n[1], n[2], n[3], n[n.size()
                                        - 1]].all(one, one.size() < 3 || (one.size()
                                        == 3 && one < '256')))
                                    - message: a port must be a number from 1 to 65535
                                      rule: '[self.find('':\\d+$'')].all(port, port
                                        != '':0'' && (port.size() < 6 || (port.size()
                                        == 6 && port <= '':65535'')))'
                                    - message: 'an address must not have more than
                                        one range: write several addresses instead'
                                      rule: '!self.matches(''\\{.*\\{'')'
                                    - message: a range must count up, the smaller
                                        number first as in {1...4}, and stand for
                                        at most 1024 addresses
                                      rule: '[self.find(''\\{.*\\}'').findAll(''\\d+'')].all(n,
                                        n.size() != 1 && (n.size() != 2 || (self.contains(''...'')
                                        && int(n[0]) <= int(n[1]) && int(n[1]) - int(n[0])
                                        < 1024)))'
                                    - message: 'this is not an IPv6 address: write
                                        it like [fd00::1]:9000'
                                      rule: '!self.startsWith(''['') || [self.split('':'')].all(g,
                                        g.size() > 3 && (g[0] != ''['' || g[1] ==
                                        '''') && (g[g.size() - 2] != '']'' || g[g.size()
                                        - 3] == '''') && [self.findAll(''::+'')].all(gaps,
                                        gaps.size() == 0 ? g.size() + (g[g.size()
                                        - 2].size() > 5 ? 1 : 0) == 9 : gaps.size()
                                        == 1 && gaps[0] == ''::'' && g.size() + (g[g.size()
                                        - 2].size() > 5 ? 1 : 0) <= (g[0] == ''[''
                                        || g[g.size() - 2] == '']'' ? 10 : 9)))'
                                  maxItems: 16
                                  minItems: 1
                                  nullable: true
                                  type: array
                                  x-kubernetes-list-type: atomic
                                dns:
                                  description: The addresses of a DNS name, which
                                    is resolved again when its TTL has passed.
                                  nullable: true
                                  properties:
                                    groupBy:
                                      description: |-
                                        What counts as one backend. Address: each address. ReverseName: all addresses with the same name in reverse
                                        DNS (PTR), which are tried one after the other, so that a server with an IPv4 and an IPv6 address counts once.
                                      enum:
                                      - Address
                                      - ReverseName
                                      type: string
                                    host:
                                      description: DNS name to resolve.
                                      maxLength: 253
                                      pattern: ^[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?$
                                      type: string
                                    port:
                                      description: Port of every address; SRV records
                                        have their own.
                                      maximum: 65535
                                      minimum: 1
                                      type: integer
                                    record:
                                      description: |-
                                        Type of the records. Addresses: every A and AAAA record is one backend. Srv: every SRV record of the best
                                        priority that has addresses, with its own port and weight, as in `_postgresql._tcp.db.example.com`.
                                      enum:
                                      - Addresses
                                      - Srv
                                      type: string
                                    refresh:
                                      description: |-
                                        The name is resolved again after this time at the latest, however long its TTL is, and at most once a second.
                                        Default: 5m.
                                      maxLength: 32
                                      nullable: true
                                      pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                                      type: string
                                  required:
                                  - host
                                  type: object
                                  x-kubernetes-validations:
                                  - message: 'port is required for address records,
                                      and must be left out with record: Srv'
                                    rule: has(self.port) != (has(self.record) && self.record
                                      == 'Srv')
                                service:
                                  description: The endpoints of a Kubernetes Service.
                                  nullable: true
                                  properties:
                                    name:
                                      description: Name of the Service.
                                      maxLength: 63
                                      minLength: 1
                                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                                      type: string
                                    namespace:
                                      description: |-
                                        Namespace of the Service; by default the policy's. Another one must consent with the annotation
                                        `sidecar.io/export-to`.
                                      maxLength: 63
                                      minLength: 1
                                      nullable: true
                                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                                      type: string
                                    port:
                                      anyOf:
                                      - {}
                                      - {}
                                      description: Port of the Service, by number
                                        or by name, as its clients would use it.
                                      maxLength: 63
                                      maximum: 65535
                                      minimum: 1
                                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                                      x-kubernetes-int-or-string: true
                                  required:
                                  - name
                                  - namespace
                                  - port
                                  type: object
                                weight:
                                  description: |-
                                    Share of the requests that each backend of this source gets, relative to others of its site. With 0 it gets no
                                    new requests, and those in flight finish. Default: 1.
                                  maximum: 1000
                                  minimum: 0
                                  type: integer
                              type: object
                              x-kubernetes-validations:
                              - message: exactly one of service, addresses and dns
                                  is required
                                rule: '[has(self.service), has(self.addresses), has(self.dns)].exists_one(set,
                                  set)'
                            maxItems: 16
                            minItems: 1
                            type: array
                            x-kubernetes-list-type: atomic
                          host:
                            description: |-
                              Replaces the client's `Host` in requests and checks, for servers that depend on it. A `Host` that the request's
                              signature covers, as S3's does, stays.
                            maxLength: 259
                            minLength: 1
                            nullable: true
                            pattern: ^([A-Za-z0-9_.-]+|\[[0-9A-Fa-f:.]+\])(:[0-9]{1,5})?$
                            type: string
                          name:
                            description: Names the site in logs, metrics and errors.
                            maxLength: 63
                            minLength: 1
                            pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                            type: string
                          onlyByRoute:
                            description: 'Keeps the site out of the failover order:
                              it only serves routes that name it.'
                            type: boolean
                          protocol:
                            description: |-
                              Protocol to the backends. Http1: HTTP/1.1. Http2: HTTP/2; in plain text with prior knowledge, and over TLS a
                              backend that does not negotiate it (ALPN h2) fails. Auto: over TLS what the backend prefers, in plain text
                              HTTP/1.1. The default is Http1, unless all backends are Service ports whose `appProtocol` is
                              `kubernetes.io/h2c`, `h2c`, `http2` or `grpc`: then it is Http2 in plain text and Auto over TLS. Unless the
                              protocol is Http2, a gRPC call still goes over HTTP/2, and falls back to HTTP/1.1 if the backend does not speak
                              it. WebSocket upgrades always use HTTP/1.1. A listener accepts both protocols from its clients in any case.
                            enum:
                            - Http1
                            - Http2
                            - Auto
                            - null
                            nullable: true
                            type: string
                          tls:
                            description: Requests and checks go to the backends over
                              TLS. Without it they go in plain text.
                            nullable: true
                            properties:
                              caSecret:
                                description: Secret with the CAs that sign the certificates
                                  of backends. By default the public CAs (Mozilla's)
                                  are trusted.
                                nullable: true
                                properties:
                                  key:
                                    description: 'Its key with the certificates in
                                      PEM. Default: ca.crt.'
                                    maxLength: 253
                                    minLength: 1
                                    pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                                    type: string
                                  name:
                                    description: Name of the Secret.
                                    maxLength: 253
                                    minLength: 1
                                    pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                    type: string
                                required:
                                - name
                                type: object
                              clientCertificateSecret:
                                description: Secret of type kubernetes.io/tls with
                                  a client certificate, for backends that require
                                  one.
                                nullable: true
                                properties:
                                  name:
                                    description: Name of the Secret.
                                    maxLength: 253
                                    minLength: 1
                                    pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                    type: string
                                required:
                                - name
                                type: object
                              identity:
                                description: |-
                                  Mutual TLS with pods whose sidecar has a listener with tls.identity: both sides present the identity that the
                                  operator gives them. Only for sites, and for backendTls of TCP listeners.
                                nullable: true
                                properties:
                                  accounts:
                                    description: |-
                                      ServiceAccounts that the backends may run as: NAMESPACE/NAME, or NAMESPACE/* for all of a namespace. By
                                      default those of the Services' namespaces; required for addresses and dns.
                                    items:
                                      description: A ServiceAccount as NAMESPACE/NAME,
                                        such as shop/web, or shop/* for all those
                                        of a namespace.
                                      maxLength: 317
                                      pattern: ^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?/(\*|[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*)$
                                      type: string
                                    maxItems: 64
                                    minItems: 1
                                    nullable: true
                                    type: array
                                    x-kubernetes-list-type: atomic
                                type: object
                              insecureSkipVerify:
                                description: 'Encrypts without verifying the server:
                                  anyone in between can read and change everything.
                                  Only for tests. Default: false.'
                                type: boolean
                              maxVersion:
                                description: Newest TLS version to use.
                                enum:
                                - TLSv1.2
                                - TLSv1.3
                                type: string
                              minVersion:
                                description: Oldest TLS version to use.
                                enum:
                                - TLSv1.2
                                - TLSv1.3
                                type: string
                              serverName:
                                description: |-
                                  Name that the backends' certificates must have, also sent as SNI. By default the DNS name that the backend was
                                  found by, `NAME.NAMESPACE.svc` for a Service, or the address for a static one.
                                maxLength: 253
                                nullable: true
                                pattern: ^[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?$
                                type: string
                            type: object
                            x-kubernetes-validations:
                            - message: 'caSecret cannot be used with insecureSkipVerify,
                                which verifies nothing: remove one of them'
                              rule: '!(has(self.insecureSkipVerify) ? self.insecureSkipVerify
                                : false) || !has(self.caSecret)'
                            - message: minVersion must not be newer than maxVersion
                              rule: '!has(self.minVersion) || !has(self.maxVersion)
                                || self.minVersion <= self.maxVersion'
                            - message: 'identity cannot be used with caSecret, clientCertificateSecret
                                or insecureSkipVerify: remove them'
                              rule: '!has(self.identity) || !(has(self.caSecret) ||
                                has(self.clientCertificateSecret) || (has(self.insecureSkipVerify)
                                ? self.insecureSkipVerify : false))'
                        required:
                        - backends
                        - name
                        type: object
                        x-kubernetes-validations:
                        - message: tls.identity.accounts is required for backends
                            given by addresses or dns
                          rule: '!has(self.tls) || !has(self.tls.identity) || has(self.tls.identity.accounts)
                            || self.backends.all(b, has(b.service))'
                      maxItems: 8
                      minItems: 1
                      type: array
                      x-kubernetes-list-map-keys:
                      - name
                      x-kubernetes-list-type: map
                    slowStart:
                      description: |-
                        Time in which a new or recovered backend grows from a tenth of its share of requests to all of it. Without it,
                        it gets its full share at once.
                      maxLength: 32
                      nullable: true
                      pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                      type: string
                    timeouts:
                      description: Time limits of requests. Only total bounds how
                        long a body may take while it moves.
                      properties:
                        connect:
                          description: 'Time limit to connect to a backend, TLS included.
                            After that another backend is tried. Default: 2s.'
                          maxLength: 32
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                        firstByte:
                          description: |-
                            If the response to a GET or HEAD has not begun after this time, the request may go to another backend. With
                            the default of 5s only if the backend is at fault (see `retries.slow`), so that a slow query is computed once.
                          maxLength: 32
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                        idle:
                          description: |-
                            A request fails if neither its body nor its response moves for this time, and a client's connection without a
                            request is closed. Object stores may be silent for minutes while they copy or assemble an object. Default: 5m.
                          maxLength: 32
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                        keepAlive:
                          description: |-
                            How long an unused connection to a backend is kept open. It must be less than the backend's own idle time-out,
                            which is 5 s for some servers. 0s keeps none. Default: 3s.
                          maxLength: 32
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                        total:
                          description: Time limit of a whole request, retries and
                            bodies included. Without it there is none.
                          maxLength: 32
                          nullable: true
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                      type: object
                      x-kubernetes-validations:
                      - message: connect, firstByte, idle and total must be longer
                          than zero
                        rule: '[(has(self.connect) ? self.connect : ''2s''), (has(self.firstByte)
                          ? self.firstByte : ''5s''), (has(self.idle) ? self.idle
                          : ''5m'')].all(limit, limit.matches(''[1-9]'')) && (!has(self.total)
                          || self.total.matches(''[1-9]''))'
                    tls:
                      description: Makes this an HTTPS listener. Without it, requests
                        come in plain text.
                      nullable: true
                      properties:
                        certificateSecret:
                          description: Secret of type kubernetes.io/tls, as cert-manager
                            writes it. A renewed certificate is used without a restart.
                          nullable: true
                          properties:
                            name:
                              description: Name of the Secret.
                              maxLength: 253
                              minLength: 1
                              pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                              type: string
                          required:
                          - name
                          type: object
                        clientCa:
                          description: Requests certificates from clients (mutual
                            TLS).
                          nullable: true
                          properties:
                            mode:
                              description: 'Required refuses clients without a certificate;
                                Optional lets them in. One of another CA is always
                                refused. Default: Required.'
                              enum:
                              - Required
                              - Optional
                              type: string
                            secret:
                              description: Secret with the CAs that sign the certificates
                                of clients.
                              properties:
                                key:
                                  description: 'Its key with the certificates in PEM.
                                    Default: ca.crt.'
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                                  type: string
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                  type: string
                              required:
                              - name
                              type: object
                          required:
                          - secret
                          type: object
                        identity:
                          description: |-
                            Instead of a Secret: the identity that the operator gives each sidecar. Only clients with a sidecar that runs
                            as one of these ServiceAccounts may connect.
                          nullable: true
                          properties:
                            accounts:
                              description: 'ServiceAccounts whose pods may connect:
                                NAMESPACE/NAME, or NAMESPACE/* for all of a namespace.'
                              items:
                                description: A ServiceAccount as NAMESPACE/NAME, such
                                  as shop/web, or shop/* for all those of a namespace.
                                maxLength: 317
                                pattern: ^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?/(\*|[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*)$
                                type: string
                              maxItems: 64
                              minItems: 1
                              type: array
                          required:
                          - accounts
                          type: object
                        minVersion:
                          description: Oldest TLS version to use.
                          enum:
                          - TLSv1.2
                          - TLSv1.3
                          type: string
                        selfSigned:
                          description: 'Instead of a Secret: a certificate that each
                            sidecar creates at its start.'
                          nullable: true
                          properties:
                            hosts:
                              description: Host names and IP addresses that clients
                                know the listener by.
                              items:
                                description: A DNS name such as s3.example.com, without
                                  scheme or port.
                                maxLength: 253
                                pattern: ^[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?$
                                type: string
                              maxItems: 16
                              minItems: 1
                              type: array
                          required:
                          - hosts
                          type: object
                      type: object
                      x-kubernetes-validations:
                      - message: exactly one of certificateSecret, selfSigned and
                          identity is required
                        rule: '[has(self.certificateSecret), has(self.selfSigned),
                          has(self.identity)].exists_one(set, set)'
                      - message: 'clientCa cannot be used with identity, whose accounts
                          say who may connect: remove clientCa'
                        rule: '!has(self.identity) || !has(self.clientCa)'
                    tracing:
                      description: Gives each request a trace (W3C Trace Context).
                        Without it, trace headers are forwarded unchanged.
                      nullable: true
                      properties:
                        export:
                          description: Sends a span for each sampled request to an
                            OpenTelemetry collector.
                          nullable: true
                          properties:
                            headersSecret:
                              description: 'Secret with headers for the collector,
                                `Name: value` on each line, such as its API key.'
                              nullable: true
                              properties:
                                key:
                                  description: 'Its key with these lines. Default:
                                    headers.'
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                                  type: string
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                  type: string
                              required:
                              - name
                              type: object
                            serviceName:
                              description: 'Name of the service in spans: `service.name`.
                                Default: sidecar.'
                              maxLength: 255
                              minLength: 1
                              type: string
                            tls:
                              description: Which CAs to trust for an https URL. By
                                default the public ones (Mozilla's).
                              nullable: true
                              properties:
                                caSecret:
                                  description: Secret with the CAs that sign the certificates
                                    of backends. By default the public CAs (Mozilla's)
                                    are trusted.
                                  nullable: true
                                  properties:
                                    key:
                                      description: 'Its key with the certificates
                                        in PEM. Default: ca.crt.'
                                      maxLength: 253
                                      minLength: 1
                                      pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                                      type: string
                                    name:
                                      description: Name of the Secret.
                                      maxLength: 253
                                      minLength: 1
                                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                      type: string
                                  required:
                                  - name
                                  type: object
                                clientCertificateSecret:
                                  description: Secret of type kubernetes.io/tls with
                                    a client certificate, for backends that require
                                    one.
                                  nullable: true
                                  properties:
                                    name:
                                      description: Name of the Secret.
                                      maxLength: 253
                                      minLength: 1
                                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                      type: string
                                  required:
                                  - name
                                  type: object
                                identity:
                                  description: |-
                                    Mutual TLS with pods whose sidecar has a listener with tls.identity: both sides present the identity that the
                                    operator gives them. Only for sites, and for backendTls of TCP listeners.
                                  nullable: true
                                  properties:
                                    accounts:
                                      description: |-
                                        ServiceAccounts that the backends may run as: NAMESPACE/NAME, or NAMESPACE/* for all of a namespace. By
                                        default those of the Services' namespaces; required for addresses and dns.
                                      items:
                                        description: A ServiceAccount as NAMESPACE/NAME,
                                          such as shop/web, or shop/* for all those
                                          of a namespace.
                                        maxLength: 317
                                        pattern: ^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?/(\*|[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*)$
                                        type: string
                                      maxItems: 64
                                      minItems: 1
                                      nullable: true
                                      type: array
                                      x-kubernetes-list-type: atomic
                                  type: object
                                insecureSkipVerify:
                                  description: 'Encrypts without verifying the server:
                                    anyone in between can read and change everything.
                                    Only for tests. Default: false.'
                                  type: boolean
                                maxVersion:
                                  description: Newest TLS version to use.
                                  enum:
                                  - TLSv1.2
                                  - TLSv1.3
                                  type: string
                                minVersion:
                                  description: Oldest TLS version to use.
                                  enum:
                                  - TLSv1.2
                                  - TLSv1.3
                                  type: string
                                serverName:
                                  description: |-
                                    Name that the backends' certificates must have, also sent as SNI. By default the DNS name that the backend was
                                    found by, `NAME.NAMESPACE.svc` for a Service, or the address for a static one.
                                  maxLength: 253
                                  nullable: true
                                  pattern: ^[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?$
                                  type: string
                              type: object
                              x-kubernetes-validations:
                              - message: 'caSecret cannot be used with insecureSkipVerify,
                                  which verifies nothing: remove one of them'
                                rule: '!(has(self.insecureSkipVerify) ? self.insecureSkipVerify
                                  : false) || !has(self.caSecret)'
                              - message: minVersion must not be newer than maxVersion
                                rule: '!has(self.minVersion) || !has(self.maxVersion)
                                  || self.minVersion <= self.maxVersion'
                              - message: 'identity cannot be used with caSecret, clientCertificateSecret
                                  or insecureSkipVerify: remove them'
                                rule: '!has(self.identity) || !(has(self.caSecret)
                                  || has(self.clientCertificateSecret) || (has(self.insecureSkipVerify)
                                  ? self.insecureSkipVerify : false))'
                            url:
                              description: The collector's address for traces, such
                                as `http://collector.observability:4318/v1/traces`.
                              maxLength: 2048
                              pattern: ^https?://([A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?|\[(([0-9A-Fa-f]{1,4}:){7}[0-9A-Fa-f]{1,4}|([0-9A-Fa-f]{1,4}:){1,7}:|([0-9A-Fa-f]{1,4}:){1,6}:[0-9A-Fa-f]{1,4}|([0-9A-Fa-f]{1,4}:){1,5}(:[0-9A-Fa-f]{1,4}){2}|([0-9A-Fa-f]{1,4}:){1,4}(:[0-9A-Fa-f]{1,4}){3}|([0-9A-Fa-f]{1,4}:){1,3}(:[0-9A-Fa-f]{1,4}){4}|([0-9A-Fa-f]{1,4}:){1,2}(:[0-9A-Fa-f]{1,4}){5}|[0-9A-Fa-f]{1,4}:(:[0-9A-Fa-f]{1,4}){6}|:(:[0-9A-Fa-f]{1,4}){1,7}|::|(([0-9A-Fa-f]{1,4}:){6}|::([0-9A-Fa-f]{1,4}:){0,5}|([0-9A-Fa-f]{1,4}:){1,5}:|([0-9A-Fa-f]{1,4}:){1,4}:[0-9A-Fa-f]{1,4}:|([0-9A-Fa-f]{1,4}:){1,3}(:[0-9A-Fa-f]{1,4}){2}:|([0-9A-Fa-f]{1,4}:){1,2}(:[0-9A-Fa-f]{1,4}){3}:|[0-9A-Fa-f]{1,4}:(:[0-9A-Fa-f]{1,4}){4}:)(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])(\.(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])){3})\])(:(6553[0-5]|655[0-2][0-9]|65[0-4][0-9]{2}|6[0-4][0-9]{3}|[1-5][0-9]{4}|[1-9][0-9]{0,3}))?(/[!$-;=?-\[\]^_a-z~]*)?$
                              type: string
                          required:
                          - url
                          type: object
                          x-kubernetes-validations:
                          - message: tls needs an https URL
                            rule: '!has(self.tls) || self.url.startsWith(''https://'')'
                          - message: 'tls.identity is only for backends of sites and
                              TCP listeners: remove it'
                            rule: '!has(self.tls) || !has(self.tls.identity)'
                        sampleOneIn:
                          description: |-
                            Of this many requests without a trace, one is marked as sampled, chosen at random. Traces that clients began
                            keep their flags. Default: 1.
                          maximum: 1000000
                          minimum: 1
                          type: integer
                      type: object
                    trafficDistribution:
                      description: |-
                        Whether backends in the pod's zone are preferred. Auto: if their Service asks for it with its own
                        trafficDistribution. PreferSameZone: always. None: never. The zone is the pod's label
                        topology.kubernetes.io/zone, which Kubernetes 1.35 and newer set. Default: Auto.
                      enum:
                      - Auto
                      - PreferSameZone
                      - None
                      type: string
                    trustedProxies:
                      description: |-
                        Networks of the proxies in front of this listener, such as an ingress controller's. Only from these does
                        X-Forwarded-For say who the client is, for rate limits, logs and backends, and X-Forwarded-Proto whether it speaks
                        TLS. With forwardedHeaders, such headers of other clients are removed.
                      items:
                        description: A network of IP addresses, such as 10.0.0.0/8
                          or fd00::/8, or one address.
                        maxLength: 43
                        pattern: ^(((25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])(\.(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])){3})(/(3[0-2]|[12]?[0-9]))?|(([0-9A-Fa-f]{1,4}:){7}[0-9A-Fa-f]{1,4}|([0-9A-Fa-f]{1,4}:){1,7}:|([0-9A-Fa-f]{1,4}:){1,6}:[0-9A-Fa-f]{1,4}|([0-9A-Fa-f]{1,4}:){1,5}(:[0-9A-Fa-f]{1,4}){2}|([0-9A-Fa-f]{1,4}:){1,4}(:[0-9A-Fa-f]{1,4}){3}|([0-9A-Fa-f]{1,4}:){1,3}(:[0-9A-Fa-f]{1,4}){4}|([0-9A-Fa-f]{1,4}:){1,2}(:[0-9A-Fa-f]{1,4}){5}|[0-9A-Fa-f]{1,4}:(:[0-9A-Fa-f]{1,4}){6}|:(:[0-9A-Fa-f]{1,4}){1,7}|::)(/(12[0-8]|1[01][0-9]|[1-9]?[0-9]))?)$
                        type: string
                      maxItems: 32
                      type: array
                      x-kubernetes-list-type: atomic
                  required:
                  - name
                  type: object
                  x-kubernetes-validations:
                  - message: 'balance: HeaderHash needs hashHeader, and hashHeader
                      needs balance: HeaderHash'
                    rule: '((has(self.balance) ? self.balance : ''LeastRequest'')
                      == ''HeaderHash'') == has(self.hashHeader)'
                  - message: port is required, unless address is a Unix socket, which
                      has none
                    rule: 'has(self.service) || has(self.port) != (has(self.address)
                      ? self.address : ''127.0.0.1'').startsWith(''unix:'')'
                  - message: 'a listener with service or hostnames has an address
                      in each pod: remove address'
                    rule: '!(has(self.service) || has(self.hostnames)) || (has(self.address)
                      ? self.address : ''127.0.0.1'') == ''127.0.0.1'''
                  - message: 'a listener with service has the names and the port of
                      that: remove hostnames and port'
                    rule: '!has(self.service) || !(has(self.hostnames) || has(self.port))'
                  - message: 'sites is required, unless service or hostnames is set:
                      traffic goes there then'
                    rule: has(self.sites) || has(self.service) || has(self.hostnames)
                  - message: authentication.clientCertificates needs tls.clientCa
                      or tls.identity
                    rule: '!has(self.authentication) || !(has(self.authentication.clientCertificates)
                      ? self.authentication.clientCertificates : false) || (has(self.tls)
                      && (has(self.tls.clientCa) || has(self.tls.identity)))'
                  - message: 'a rate limit with scope: User needs authentication that
                      names the users: add it, or responseHeaders to its external'
                    rule: '!has(self.rateLimits) || self.rateLimits.all(l, (has(l.scope)
                      ? l.scope : ''Listener'') != ''User'') || (has(self.authentication)
                      && (has(self.authentication.apiKeys) || has(self.authentication.jwt)
                      || has(self.authentication.basic) || has(self.authentication.oidc)
                      || (has(self.authentication.clientCertificates) ? self.authentication.clientCertificates
                      : false) || (has(self.authentication.external) && has(self.authentication.external.responseHeaders)
                      && self.authentication.external.responseHeaders.size() > 0)))'
                  - message: 'a route with splitBy.user needs authentication that
                      names the users: add it, or responseHeaders to its external'
                    rule: '!has(self.routes) || !self.routes.exists(r, has(r.splitBy)
                      && has(r.splitBy.user)) || (has(self.authentication) && (has(self.authentication.apiKeys)
                      || has(self.authentication.jwt) || has(self.authentication.basic)
                      || has(self.authentication.oidc) || (has(self.authentication.clientCertificates)
                      ? self.authentication.clientCertificates : false) || (has(self.authentication.external)
                      && has(self.authentication.external.responseHeaders) && self.authentication.external.responseHeaders.size()
                      > 0)))'
                  - message: each of a route's backendRefs must name one of the listener's
                      sites, or a Service with its port
                    rule: '!has(self.routes) || self.routes.all(r, !has(r.backendRefs)
                      || r.backendRefs.all(b, has(b.port) || (!has(b.__namespace__)
                      && has(self.sites) && self.sites.exists(s, s.name == b.name))))'
                maxItems: 16
                type: array
                x-kubernetes-list-map-keys:
                - name
                x-kubernetes-list-type: map
                x-kubernetes-validations:
                - message: 'two listeners must not have the same address and port:
                    change one of them'
                  rule: 'self.all(a, has(a.service) || has(a.hostnames) || self.exists_one(b,
                    !has(b.service) && !has(b.hostnames) && (has(a.port) && has(b.port)
                    ? a.port == b.port && ((has(a.address) ? a.address : ''127.0.0.1'')
                    == (has(b.address) ? b.address : ''127.0.0.1'') || (has(a.address)
                    ? a.address : ''127.0.0.1'') in [''0.0.0.0'', ''::''] || (has(b.address)
                    ? b.address : ''127.0.0.1'') in [''0.0.0.0'', ''::'']) : (has(a.address)
                    ? a.address : ''127.0.0.1'') == (has(b.address) ? b.address :
                    ''127.0.0.1''))))'
                - message: 'two listeners must not capture the same name and port:
                    remove one of them'
                  rule: self.all(a, (!has(a.service) || self.exists_one(b, has(b.service)
                    && a.service == b.service)) && (!has(a.hostnames) || self.exists_one(b,
                    has(b.hostnames) && a.port == b.port && a.hostnames == b.hostnames)))
              injection:
                default:
                  drainTimeout: 30s
                  logLevel: info
                  mode: Auto
                  resources:
                    limits: {}
                    requests: {}
                  volumeMounts: []
                description: The sidecar's container.
                properties:
                  drainTimeout:
                    default: 30s
                    description: How long requests in flight may take to finish once
                      the pod is being deleted.
                    maxLength: 32
                    pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                    type: string
                  image:
                    description: Image of the sidecar; by default that of the operator's
                      release.
                    maxLength: 512
                    minLength: 1
                    nullable: true
                    pattern: ^[A-Za-z0-9][A-Za-z0-9._:/@-]*$
                    type: string
                  localMetrics:
                    description: |-
                      Serves the sidecar's metrics only to processes of its pod. A listener with tls.clientCa and the backend
                      127.0.0.1:15470 can admit clients with a certificate.
                    type: boolean
                  logLevel:
                    default: info
                    description: Log level of the sidecar.
                    enum:
                    - error
                    - warn
                    - info
                    - debug
                    - trace
                    type: string
                  mode:
                    default: Auto
                    description: |-
                      Native: a native sidecar of Kubernetes, in initContainers. Container: an ordinary container. Auto: Native if
                      every node that the pod's nodeSelector allows runs 1.29 or newer.
                    enum:
                    - Auto
                    - Native
                    - Container
                    type: string
                  onChange:
                    description: |-
                      What to do with running pods whose sidecar differs from that of new pods. Restart: evict them one after the
                      other, if their owner replaces them, within their PodDisruptionBudgets. Needs the chart's value
                      eviction.enabled.
                    enum:
                    - Ignore
                    - Restart
                    type: string
                  onMissed:
                    description: The same for opted-in pods that started without a
                      sidecar.
                    enum:
                    - Ignore
                    - Restart
                    type: string
                  proxy:
                    description: |-
                      Forward proxy for the sidecar's requests to STS, cache stores and token issuers. Backends and the API server are never
                      proxied.
                    nullable: true
                    properties:
                      noProxy:
                        description: |-
                          Hosts that are connected to directly: domains and IP addresses, each with an optional port, and CIDR ranges. Loopback
                          and the cluster's Services need not be listed.
                        items:
                          maxLength: 260
                          minLength: 1
                          pattern: ^[-A-Za-z0-9*._:/\[\]]+$
                          type: string
                        maxItems: 64
                        type: array
                        x-kubernetes-list-type: set
                      url:
                        description: URL of a proxy that needs no credentials, such
                          as `http://proxy.example.com:3128`.
                        maxLength: 2048
                        nullable: true
                        pattern: ^https?://([A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?|\[(([0-9A-Fa-f]{1,4}:){7}[0-9A-Fa-f]{1,4}|([0-9A-Fa-f]{1,4}:){1,7}:|([0-9A-Fa-f]{1,4}:){1,6}:[0-9A-Fa-f]{1,4}|([0-9A-Fa-f]{1,4}:){1,5}(:[0-9A-Fa-f]{1,4}){2}|([0-9A-Fa-f]{1,4}:){1,4}(:[0-9A-Fa-f]{1,4}){3}|([0-9A-Fa-f]{1,4}:){1,3}(:[0-9A-Fa-f]{1,4}){4}|([0-9A-Fa-f]{1,4}:){1,2}(:[0-9A-Fa-f]{1,4}){5}|[0-9A-Fa-f]{1,4}:(:[0-9A-Fa-f]{1,4}){6}|:(:[0-9A-Fa-f]{1,4}){1,7}|::|(([0-9A-Fa-f]{1,4}:){6}|::([0-9A-Fa-f]{1,4}:){0,5}|([0-9A-Fa-f]{1,4}:){1,5}:|([0-9A-Fa-f]{1,4}:){1,4}:[0-9A-Fa-f]{1,4}:|([0-9A-Fa-f]{1,4}:){1,3}(:[0-9A-Fa-f]{1,4}){2}:|([0-9A-Fa-f]{1,4}:){1,2}(:[0-9A-Fa-f]{1,4}){3}:|[0-9A-Fa-f]{1,4}:(:[0-9A-Fa-f]{1,4}){4}:)(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])(\.(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])){3})\])(:(6553[0-5]|655[0-2][0-9]|65[0-4][0-9]{2}|6[0-4][0-9]{3}|[1-5][0-9]{4}|[1-9][0-9]{0,3}))?(/[!$-;=?-\[\]^_a-z~]*)?$
                        type: string
                      urlSecret:
                        description: Secret with the URL of a proxy that needs credentials,
                          such as `http://USER:PASSWORD@proxy.example.com:3128`.
                        nullable: true
                        properties:
                          key:
                            default: url
                            description: Its key with the URL.
                            maxLength: 253
                            minLength: 1
                            pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                            type: string
                          name:
                            description: Name of the Secret.
                            maxLength: 253
                            minLength: 1
                            pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                            type: string
                        required:
                        - name
                        type: object
                    type: object
                    x-kubernetes-validations:
                    - message: exactly one of url and urlSecret is required
                      rule: has(self.url) != has(self.urlSecret)
                  resources:
                    default:
                      limits: {}
                      requests: {}
                    description: CPU and memory of the sidecar. Unset amounts have
                      defaults, except the CPU limit, which is none.
                    properties:
                      limits:
                        default: {}
                        description: |-
                          Most that the sidecar may use. Default: 128Mi memory, more with a cache or a large key-value store, and no CPU
                          limit, because that throttles.
                        properties:
                          cpu:
                            anyOf:
                            - {}
                            - {}
                            description: An amount of CPU or memory such as 50m, 1,
                              128Mi or 1Gi.
                            maxLength: 24
                            maximum: 999999999999999
                            minimum: 0
                            nullable: true
                            pattern: ^[0-9]{1,15}(\.[0-9]{1,9})?(m|k|M|G|T|Ki|Mi|Gi|Ti)?$
                            x-kubernetes-int-or-string: true
                          memory:
                            anyOf:
                            - {}
                            - {}
                            description: An amount of CPU or memory such as 50m, 1,
                              128Mi or 1Gi.
                            maxLength: 24
                            maximum: 999999999999999
                            minimum: 0
                            nullable: true
                            pattern: ^[0-9]{1,15}(\.[0-9]{1,9})?(m|k|M|G|T|Ki|Mi|Gi|Ti)?$
                            x-kubernetes-int-or-string: true
                        type: object
                      requests:
                        default: {}
                        description: 'Amounts that the scheduler reserves. Default:
                          50m CPU and 32Mi memory.'
                        properties:
                          cpu:
                            anyOf:
                            - {}
                            - {}
                            description: An amount of CPU or memory such as 50m, 1,
                              128Mi or 1Gi.
                            maxLength: 24
                            maximum: 999999999999999
                            minimum: 0
                            nullable: true
                            pattern: ^[0-9]{1,15}(\.[0-9]{1,9})?(m|k|M|G|T|Ki|Mi|Gi|Ti)?$
                            x-kubernetes-int-or-string: true
                          memory:
                            anyOf:
                            - {}
                            - {}
                            description: An amount of CPU or memory such as 50m, 1,
                              128Mi or 1Gi.
                            maxLength: 24
                            maximum: 999999999999999
                            minimum: 0
                            nullable: true
                            pattern: ^[0-9]{1,15}(\.[0-9]{1,9})?(m|k|M|G|T|Ki|Mi|Gi|Ti)?$
                            x-kubernetes-int-or-string: true
                        type: object
                    type: object
                    x-kubernetes-validations:
                    - message: 'requests.cpu must not be more than limits.cpu: raise
                        the limit or lower the request'
                      rule: '!has(self.requests) || !has(self.limits) || !has(self.requests.cpu)
                        || !has(self.limits.cpu) || quantity(string(self.requests.cpu)).compareTo(quantity(string(self.limits.cpu)))
                        <= 0'
                    - message: 'requests.memory must not be more than limits.memory:
                        raise the limit or lower the request'
                      rule: '!has(self.requests) || !has(self.limits) || !has(self.requests.memory)
                        || !has(self.limits.memory) || quantity(string(self.requests.memory)).compareTo(quantity(string(self.limits.memory)))
                        <= 0'
                  rollout:
                    description: |-
                      Rolls out a new image, the policy's or the operator's, to some of the new pods first. Without it all new pods
                      get it at once.
                    nullable: true
                    properties:
                      approvedImage:
                        description: All new pods get this image at once, also after
                          a halted rollout.
                        maxLength: 512
                        minLength: 1
                        nullable: true
                        pattern: ^[A-Za-z0-9][A-Za-z0-9._:/@-]*$
                        type: string
                      canary:
                        default: 10%
                        description: Share of the new pods that get the new image
                          first. The others get the previous one.
                        maxLength: 4
                        pattern: ^([1-9][0-9]?|100)%$
                        type: string
                      proceed:
                        default: Automatic
                        description: 'Automatic: after the window all new pods get
                          the image. Manual: only when approvedImage names it.'
                        enum:
                        - Automatic
                        - Manual
                        type: string
                      window:
                        default: 10m
                        description: |-
                          How long the first of these pods must have run before all new pods get the image; pods that completed count too.
                          A sidecar that crashes, or does not start within 5 minutes, halts the rollout.
                        maxLength: 32
                        pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                        type: string
                    type: object
                  runAsUser:
                    description: User ID of the sidecar; 65532 by default. OpenShift
                      requires one of the namespace's own range.
                    maximum: 2147483647
                    minimum: 1
                    nullable: true
                    type: integer
                  volumeMounts:
                    default: []
                    description: |-
                      Volumes of the pod that the sidecar mounts too, for Unix sockets that it shares with the application. A pod without such
                      a volume is refused.
                    items:
                      description: A volume of the pod, as the sidecar sees it.
                      properties:
                        mountPath:
                          description: Path in the sidecar. The application may mount
                            the volume elsewhere.
                          maxLength: 100
                          minLength: 2
                          pattern: ^(/[-A-Za-z0-9_@%+=][-A-Za-z0-9._@%+=]*)+$
                          type: string
                        name:
                          description: Name of the volume in the pod.
                          maxLength: 63
                          minLength: 1
                          pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                          type: string
                        readOnly:
                          description: 'Mounts the volume read-only. The sidecar can
                            still connect to sockets in it. Default: false.'
                          type: boolean
                      required:
                      - mountPath
                      - name
                      type: object
                      x-kubernetes-validations:
                      - message: 'name must not begin with sidecar-, like the sidecar''s
                          own volumes: name a volume of the pod'
                        rule: '!self.name.startsWith(''sidecar-'')'
                      - message: mountPath must not be /etc/sidecar, /var/run/sidecar,
                          /var/run/sidecar-secrets, /var/run/secrets, or a directory
                          in or above them
                        rule: '![''/etc/sidecar'', ''/var/run/sidecar'', ''/var/run/sidecar-secrets'',
                          ''/var/run/secrets''].exists(own, self.mountPath == own
                          || self.mountPath.startsWith(own + ''/'') || own.startsWith(self.mountPath
                          + ''/''))'
                    maxItems: 8
                    type: array
                    x-kubernetes-list-map-keys:
                    - mountPath
                    x-kubernetes-list-type: map
                  watchOwnPod:
                    description: |-
                      In mode Container: ends the sidecar when the application has ended, for Jobs. The pod's ServiceAccount may
                      then read the pods of the namespace. Without it, the application has to send `POST
                      http://127.0.0.1:15470/quit`.
                    type: boolean
                type: object
              kv:
                description: A key-value store on 127.0.0.1 that all pods of the policy
                  share.
                nullable: true
                properties:
                  maxSize:
                    anyOf:
                    - {}
                    - {}
                    default: 64Mi
                    description: |-
                      Memory for keys and values. Writes that do not fit get 507. It is part of the sidecar's memory limit, which is
                      64Mi more by default, and must be at least 32Mi more.
                    maxLength: 24
                    maximum: 999999999
                    minimum: 0
                    nullable: true
                    pattern: ^[0-9]{1,9}(\.[0-9]{1,9})?(k|M|G|T|Ki|Mi|Gi|Ti)?$
                    x-kubernetes-int-or-string: true
                  port:
                    default: 7070
                    description: Port on 127.0.0.1 of the store's HTTP API.
                    maximum: 65535
                    minimum: 1
                    type: integer
                  snapshot:
                    description: Writes snapshots, which keep the data when all pods
                      end.
                    nullable: true
                    properties:
                      interval:
                        default: 5m
                        description: Time between two snapshots. One is also written
                          when the pod ends.
                        maxLength: 32
                        pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                        type: string
                      mountPath:
                        description: |-
                          Directory in one of injection.volumeMounts, with room for twice the data. Each pod needs its own volume, as a
                          StatefulSet provides it.
                        maxLength: 200
                        minLength: 2
                        pattern: ^(/[-A-Za-z0-9_@%+=][-A-Za-z0-9._@%+=]*)+$
                        type: string
                    required:
                    - mountPath
                    type: object
                    x-kubernetes-validations:
                    - message: interval must be at least 1s
                      rule: duration(self.interval) >= duration('1s')
                type: object
                x-kubernetes-validations:
                - message: 'port must not be 15470 or 15471, which the sidecar uses
                    itself: choose another'
                  rule: '!(self.port in [15470, 15471])'
                - message: maxSize must be 4Mi to 64Gi
                  rule: quantity(string(self.maxSize)).compareTo(quantity('4Mi'))
                    >= 0 && quantity(string(self.maxSize)).compareTo(quantity('64Gi'))
                    <= 0
              namespaceSelector:
                default: {}
                description: Which namespaces it is for. Empty, the default, means
                  all of them.
                properties:
                  matchExpressions:
                    description: matchExpressions is a list of label selector requirements.
                      The requirements are ANDed.
                    items:
                      description: A label selector requirement is a selector that
                        contains values, a key, and an operator that relates the key
                        and values.
                      properties:
                        key:
                          description: key is the label key that the selector applies
                            to.
                          type: string
                        operator:
                          description: operator represents a key's relationship to
                            a set of values. Valid operators are In, NotIn, Exists
                            and DoesNotExist.
                          type: string
                        values:
                          description: values is an array of string values. If the
                            operator is In or NotIn, the values array must be non-empty.
                            If the operator is Exists or DoesNotExist, the values
                            array must be empty. This array is replaced during a strategic
                            merge patch.
                          items:
                            type: string
                          type: array
                      required:
                      - key
                      - operator
                      type: object
                    type: array
                  matchLabels:
                    additionalProperties:
                      type: string
                    description: matchLabels is a map of {key,value} pairs. A single
                      {key,value} in the matchLabels map is equivalent to an element
                      of matchExpressions, whose key field is "key", the operator
                      is "In", and the values array contains only "value". The requirements
                      are ANDed.
                    type: object
                type: object
              podSelector:
                default: {}
                description: Selects the opted-in pods that get this policy. By default
                  all of the namespace.
                properties:
                  matchExpressions:
                    description: matchExpressions is a list of label selector requirements.
                      The requirements are ANDed.
                    items:
                      description: A label selector requirement is a selector that
                        contains values, a key, and an operator that relates the key
                        and values.
                      properties:
                        key:
                          description: key is the label key that the selector applies
                            to.
                          type: string
                        operator:
                          description: operator represents a key's relationship to
                            a set of values. Valid operators are In, NotIn, Exists
                            and DoesNotExist.
                          type: string
                        values:
                          description: values is an array of string values. If the
                            operator is In or NotIn, the values array must be non-empty.
                            If the operator is Exists or DoesNotExist, the values
                            array must be empty. This array is replaced during a strategic
                            merge patch.
                          items:
                            type: string
                          type: array
                      required:
                      - key
                      - operator
                      type: object
                    type: array
                  matchLabels:
                    additionalProperties:
                      type: string
                    description: matchLabels is a map of {key,value} pairs. A single
                      {key,value} in the matchLabels map is equivalent to an element
                      of matchExpressions, whose key field is "key", the operator
                      is "In", and the values array contains only "value". The requirements
                      are ANDed.
                    type: object
                type: object
              priority:
                default: 0
                description: |-
                  Of the policies that select a pod, the one with the highest priority is chosen, then the oldest, then the
                  first by name.
                format: int32
                maximum: 1000000
                minimum: -1000000
                type: integer
              tcp:
                description: 'TCP listeners that the sidecar opens for the application:
                  each connection goes to one backend, byte for byte.'
                items:
                  description: A local address, and the backends that its connections
                    go to, byte for byte.
                  properties:
                    accessLog:
                      description: Writes one line on standard output for each connection
                        when it has ended. Off by default.
                      nullable: true
                      properties:
                        errorsOnly:
                          description: 'Writes only connections and sessions that
                            did not end normally: those with a cause.'
                          type: boolean
                        format:
                          description: 'Format of a line. Json: one object. Text:
                            `name=value`, separated by spaces. Both have the same
                            fields. Default: Json.'
                          enum:
                          - Json
                          - Text
                          type: string
                        sampleOneIn:
                          description: 'Writes one of this many, chosen at random.
                            Those with a cause are always written. Default: 1.'
                          maximum: 1000000
                          minimum: 1
                          type: integer
                      type: object
                    address:
                      description: |-
                        Address to listen on. 127.0.0.1 only serves the application; 0.0.0.0 also accepts connections from outside the
                        pod; unix:/path is a Unix socket in one of injection.volumeMounts. Default: 127.0.0.1.
                      maxLength: 112
                      pattern: ^((22[0-3]|2[01][0-9]|1[0-9]{2}|[1-9][0-9]?)(\.(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])){3}|0\.0\.0\.0|::|::1|unix:/[-A-Za-z0-9._/@%+=]*[-A-Za-z0-9._@%+=])$
                      type: string
                    backendLimits:
                      description: Limits of what this sidecar sends to one backend
                        at once. If all backends are full, clients wait in a queue.
                      properties:
                        maxConnections:
                          description: Connections to one backend. Without it there
                            is no limit.
                          maximum: 1000000
                          minimum: 1
                          nullable: true
                          type: integer
                        maxQueued:
                          description: 'Clients that may wait for a connection. Further
                            ones are disconnected at once. Default: 1024.'
                          maximum: 65536
                          minimum: 0
                          type: integer
                        queueTimeout:
                          description: 'A client that has waited this long is disconnected.
                            Default: 5s.'
                          maxLength: 32
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                      type: object
                      x-kubernetes-validations:
                      - message: queueTimeout must be longer than zero
                        rule: '(has(self.queueTimeout) ? self.queueTimeout : ''5s'').matches(''[1-9]'')'
                    backendTls:
                      description: |-
                        Encrypts connections to the backends and verifies their certificates, for applications that do not. Without
                        it, bytes are passed on unchanged.
                      nullable: true
                      properties:
                        caSecret:
                          description: Secret with the CAs that sign the certificates
                            of backends. By default the public CAs (Mozilla's) are
                            trusted.
                          nullable: true
                          properties:
                            key:
                              description: 'Its key with the certificates in PEM.
                                Default: ca.crt.'
                              maxLength: 253
                              minLength: 1
                              pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                              type: string
                            name:
                              description: Name of the Secret.
                              maxLength: 253
                              minLength: 1
                              pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                              type: string
                          required:
                          - name
                          type: object
                        clientCertificateSecret:
                          description: Secret of type kubernetes.io/tls with a client
                            certificate, for backends that require one.
                          nullable: true
                          properties:
                            name:
                              description: Name of the Secret.
                              maxLength: 253
                              minLength: 1
                              pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                              type: string
                          required:
                          - name
                          type: object
                        identity:
                          description: |-
                            Mutual TLS with pods whose sidecar has a listener with tls.identity: both sides present the identity that the
                            operator gives them. Only for sites, and for backendTls of TCP listeners.
                          nullable: true
                          properties:
                            accounts:
                              description: |-
                                ServiceAccounts that the backends may run as: NAMESPACE/NAME, or NAMESPACE/* for all of a namespace. By
                                default those of the Services' namespaces; required for addresses and dns.
                              items:
                                description: A ServiceAccount as NAMESPACE/NAME, such
                                  as shop/web, or shop/* for all those of a namespace.
                                maxLength: 317
                                pattern: ^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?/(\*|[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*)$
                                type: string
                              maxItems: 64
                              minItems: 1
                              nullable: true
                              type: array
                              x-kubernetes-list-type: atomic
                          type: object
                        insecureSkipVerify:
                          description: 'Encrypts without verifying the server: anyone
                            in between can read and change everything. Only for tests.
                            Default: false.'
                          type: boolean
                        maxVersion:
                          description: Newest TLS version to use.
                          enum:
                          - TLSv1.2
                          - TLSv1.3
                          type: string
                        minVersion:
                          description: Oldest TLS version to use.
                          enum:
                          - TLSv1.2
                          - TLSv1.3
                          type: string
                        serverName:
                          description: |-
                            Name that the backends' certificates must have, also sent as SNI. By default the DNS name that the backend was
                            found by, `NAME.NAMESPACE.svc` for a Service, or the address for a static one.
                          maxLength: 253
                          nullable: true
                          pattern: ^[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?$
                          type: string
                        startTls:
                          description: |-
                            Requests TLS as the backends' protocol expects it. Postgres: by SSLRequest, which every PostgreSQL and
                            CockroachDB supports. Without it TLS begins with the first byte, which only PostgreSQL 17 and newer accept,
                            with `protocol: Postgres`.
                          enum:
                          - Postgres
                          - null
                          nullable: true
                          type: string
                      type: object
                      x-kubernetes-validations:
                      - message: 'caSecret cannot be used with insecureSkipVerify,
                          which verifies nothing: remove one of them'
                        rule: '!(has(self.insecureSkipVerify) ? self.insecureSkipVerify
                          : false) || !has(self.caSecret)'
                      - message: minVersion must not be newer than maxVersion
                        rule: '!has(self.minVersion) || !has(self.maxVersion) || self.minVersion
                          <= self.maxVersion'
                      - message: 'identity cannot be used with caSecret, clientCertificateSecret
                          or insecureSkipVerify: remove them'
                        rule: '!has(self.identity) || !(has(self.caSecret) || has(self.clientCertificateSecret)
                          || (has(self.insecureSkipVerify) ? self.insecureSkipVerify
                          : false))'
                    backends:
                      description: |-
                        Where the backends come from. All of them together are balanced over. With routes, these serve clients that
                        match no route or speak no TLS; without any, such clients are disconnected.
                      items:
                        description: 'One source of backends: exactly one of the fields.'
                        properties:
                          addresses:
                            description: Static addresses, `ip:port`, with ranges
                              such as `10.9.0.{1...4}:9000`.
                            items:
                              description: ip:port, IPv6 in brackets, or unix:/path;
                                {1...4} counts from 1 to 4, so 10.9.0.{1...4}:9000
                                is four addresses.
                              maxLength: 80
                              not:
                                not:
                                  pattern: ^((((25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])|\{(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])\.\.\.(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])\})(\.((25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])|\{(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])\.\.\.(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])\})){3}|\[([0-9A-Fa-f]{0,4}:){2,8}([0-9A-Fa-f]{0,4}|(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])(\.(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])){3})\]):((6553[0-5]|655[0-2][0-9]|65[0-4][0-9]{2}|6[0-4][0-9]{3}|[1-5][0-9]{4}|[1-9][0-9]{0,3})|\{(6553[0-5]|655[0-2][0-9]|65[0-4][0-9]{2}|6[0-4][0-9]{3}|[1-5][0-9]{4}|[1-9][0-9]{0,3})\.\.\.(6553[0-5]|655[0-2][0-9]|65[0-4][0-9]{2}|6[0-4][0-9]{3}|[1-5][0-9]{4}|[1-9][0-9]{0,3})\})|unix:/[-A-Za-z0-9._/@%+=]*(\{[0-9]{1,5}\.\.\.[0-9]{1,5}\})?[-A-Za-z0-9._/@%+=]*[-A-Za-z0-9._@%+=}])$
                              type: string
                              x-kubernetes-validations:
                              - message: 'write ip:port, as in 10.9.0.1:9000 or [fd00::1]:9000,
                                  or unix:/run/app.sock; a name goes into dns: {host,
                                  port}'
                                rule: self.startsWith('unix:/') || self.startsWith('[')
                                  || self.find('.*:').findAll('[.]').size() >= 3
                              - message: the numbers of an IPv4 address must be 0
                                  to 255
                                rule: self.startsWith('[') || [self.find('.*:').findAll('\\d+')].all(n,
                                  n.size() < 4 || [n[0], n[1], n[2], n[3], n[n.size()
                                  - 1]].all(one, one.size() < 3 || (one.size() ==
                                  3 && one < '256')))
                              - message: a port must be a number from 1 to 65535
                                rule: '[self.find('':\\d+$'')].all(port, port != '':0''
                                  && (port.size() < 6 || (port.size() == 6 && port
                                  <= '':65535'')))'
                              - message: 'an address must not have more than one range:
                                  write several addresses instead'
                                rule: '!self.matches(''\\{.*\\{'')'
                              - message: a range must count up, the smaller number
                                  first as in {1...4}, and stand for at most 1024
                                  addresses
                                rule: '[self.find(''\\{.*\\}'').findAll(''\\d+'')].all(n,
                                  n.size() != 1 && (n.size() != 2 || (self.contains(''...'')
                                  && int(n[0]) <= int(n[1]) && int(n[1]) - int(n[0])
                                  < 1024)))'
                              - message: 'this is not an IPv6 address: write it like
                                  [fd00::1]:9000'
                                rule: '!self.startsWith(''['') || [self.split('':'')].all(g,
                                  g.size() > 3 && (g[0] != ''['' || g[1] == '''')
                                  && (g[g.size() - 2] != '']'' || g[g.size() - 3]
                                  == '''') && [self.findAll(''::+'')].all(gaps, gaps.size()
                                  == 0 ? g.size() + (g[g.size() - 2].size() > 5 ?
                                  1 : 0) == 9 : gaps.size() == 1 && gaps[0] == ''::''
                                  && g.size() + (g[g.size() - 2].size() > 5 ? 1 :
                                  0) <= (g[0] == ''['' || g[g.size() - 2] == '']''
                                  ? 10 : 9)))'
                            maxItems: 16
                            minItems: 1
                            nullable: true
                            type: array
                            x-kubernetes-list-type: atomic
                          dns:
                            description: The addresses of a DNS name, which is resolved
                              again when its TTL has passed.
                            nullable: true
                            properties:
                              groupBy:
                                description: |-
                                  What counts as one backend. Address: each address. ReverseName: all addresses with the same name in reverse
                                  DNS (PTR), which are tried one after the other, so that a server with an IPv4 and an IPv6 address counts once.
                                enum:
                                - Address
                                - ReverseName
                                type: string
                              host:
                                description: DNS name to resolve.
                                maxLength: 253
                                pattern: ^[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?$
                                type: string
                              port:
                                description: Port of every address; SRV records have
                                  their own.
                                maximum: 65535
                                minimum: 1
                                type: integer
                              record:
                                description: |-
                                  Type of the records. Addresses: every A and AAAA record is one backend. Srv: every SRV record of the best
                                  priority that has addresses, with its own port and weight, as in `_postgresql._tcp.db.example.com`.
                                enum:
                                - Addresses
                                - Srv
                                type: string
                              refresh:
                                description: |-
                                  The name is resolved again after this time at the latest, however long its TTL is, and at most once a second.
                                  Default: 5m.
                                maxLength: 32
                                nullable: true
                                pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                                type: string
                            required:
                            - host
                            type: object
                            x-kubernetes-validations:
                            - message: 'port is required for address records, and
                                must be left out with record: Srv'
                              rule: has(self.port) != (has(self.record) && self.record
                                == 'Srv')
                          service:
                            description: The endpoints of a Kubernetes Service.
                            nullable: true
                            properties:
                              name:
                                description: Name of the Service.
                                maxLength: 63
                                minLength: 1
                                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                                type: string
                              namespace:
                                description: |-
                                  Namespace of the Service; by default the policy's. Another one must consent with the annotation
                                  `sidecar.io/export-to`.
                                maxLength: 63
                                minLength: 1
                                nullable: true
                                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                                type: string
                              port:
                                anyOf:
                                - {}
                                - {}
                                description: Port of the Service, by number or by
                                  name, as its clients would use it.
                                maxLength: 63
                                maximum: 65535
                                minimum: 1
                                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                                x-kubernetes-int-or-string: true
                            required:
                            - name
                            - namespace
                            - port
                            type: object
                          weight:
                            description: |-
                              Share of the requests that each backend of this source gets, relative to others of its site. With 0 it gets no
                              new requests, and those in flight finish. Default: 1.
                            maximum: 1000
                            minimum: 0
                            type: integer
                        type: object
                        x-kubernetes-validations:
                        - message: exactly one of service, addresses and dns is required
                          rule: '[has(self.service), has(self.addresses), has(self.dns)].exists_one(set,
                            set)'
                      maxItems: 16
                      type: array
                      x-kubernetes-list-type: atomic
                    balance:
                      description: |-
                        How a backend is chosen for a connection. LeastConnections: the one with the fewest for its weight. TwoChoices: of two
                        drawn at random, the one with fewer. RoundRobin: one after the other. Random: any. SourceHash: the same one for the same
                        client address. Default: LeastConnections.
                      enum:
                      - LeastConnections
                      - TwoChoices
                      - RoundRobin
                      - Random
                      - SourceHash
                      type: string
                    connectTries:
                      description: |-
                        Backends that are tried for a connection before the client is disconnected. Those that refuse the connection or
                        have no route do not count. Default: 3.
                      maximum: 100
                      minimum: 1
                      type: integer
                    health:
                      description: Active health checks of every backend. By default
                        a connect every 5 s, over TLS if backendTls is set.
                      properties:
                        enabled:
                          description: |-
                            Whether backends are checked. Without checks, only failed connects take a backend out, for a while
                            (outlierDetection). Default: true.
                          type: boolean
                        healthyThreshold:
                          description: 'Successful checks in a row that mark a backend
                            up. Default: 1.'
                          maximum: 100
                          minimum: 1
                          type: integer
                        http:
                          description: |-
                            Checks by an HTTP GET, often at another port: CockroachDB reports at `/health?ready=1` that it is draining,
                            which a connect does not show.
                          nullable: true
                          properties:
                            expectedStatuses:
                              description: 'Good status codes, each a code or a range
                                such as `200-299`. Default: [200].'
                              items:
                                anyOf:
                                - {}
                                - {}
                                description: A status code such as 200, or a range
                                  of them such as 200-299.
                                maxLength: 7
                                maximum: 599
                                minimum: 100
                                pattern: ^[1-5][0-9]{2}(-[1-5][0-9]{2})?$
                                x-kubernetes-int-or-string: true
                              maxItems: 16
                              minItems: 1
                              type: array
                              x-kubernetes-list-type: atomic
                              x-kubernetes-validations:
                              - message: 'a range must count up: write the smaller
                                  code first, as in 200-299'
                                rule: self.all(entry, [entry].all(range, string(range).size()
                                  < 7 || string(range).substring(0, 3) <= string(range).substring(4)))
                            host:
                              description: Host header of the GET. By default the
                                backend's address.
                              maxLength: 259
                              minLength: 1
                              nullable: true
                              pattern: ^([A-Za-z0-9_.-]+|\[[0-9A-Fa-f:.]+\])(:[0-9]{1,5})?$
                              type: string
                            path:
                              description: Path of the GET.
                              maxLength: 1024
                              minLength: 1
                              pattern: ^/[!-~]*$
                              type: string
                          required:
                          - path
                          type: object
                        interval:
                          description: 'Time between two checks of a backend. Default:
                            5s.'
                          maxLength: 32
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                        jitterPercent:
                          description: 'Random variation of each interval in percent,
                            so that the checks of many sidecars spread out. Default:
                            10.'
                          maximum: 100
                          minimum: 0
                          type: integer
                        mysql:
                          description: Logs in to a MySQL or MariaDB server, which
                            blocks hosts that connect and leave.
                          nullable: true
                          properties:
                            user:
                              description: 'User that logs in. If it exists, without
                                a password and without rights, the server does not
                                log each check. Default: sidecar.'
                              maxLength: 32
                              minLength: 1
                              pattern: ^[^\x00-\x1F\x7F]+$
                              type: string
                          type: object
                        panic:
                          description: |-
                            If no other backend is left, sends connections to backends that accept them and only fail their checks,
                            because checks may fail everywhere under load. Backends in another role than required get none. Default: true.
                          type: boolean
                        port:
                          description: Port of the check, if it differs from the backend's.
                          maximum: 65535
                          minimum: 1
                          nullable: true
                          type: integer
                        postgres:
                          description: |-
                            Asks a PostgreSQL server whether it accepts sessions, and for its role. A password is sent by SCRAM or MD5, and
                            in clear text only over TLS.
                          nullable: true
                          properties:
                            database:
                              description: Database to connect to. By default that
                                of the user's name, as usual with PostgreSQL.
                              maxLength: 128
                              minLength: 1
                              nullable: true
                              pattern: ^[^\x00-\x1F\x7F]+$
                              type: string
                            passwordSecret:
                              description: Secret with the password. An edit takes
                                effect within about a minute.
                              nullable: true
                              properties:
                                key:
                                  description: 'Its key with the password. A line
                                    break at the end is ignored. Default: password.'
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                                  type: string
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                  type: string
                              required:
                              - name
                              type: object
                            role:
                              description: |-
                                Logs in and requires a role. Primary: the server accepts writes. Replica: it is in recovery and only accepts
                                reads. A server in another role gets nothing, even if it is the only one.
                              enum:
                              - Primary
                              - Replica
                              - null
                              nullable: true
                              type: string
                            user:
                              description: 'User that logs in. It only needs the right
                                to connect. Default: sidecar.'
                              maxLength: 128
                              minLength: 1
                              pattern: ^[^\x00-\x1F\x7F]+$
                              type: string
                          type: object
                        redis:
                          description: |-
                            Asks a Redis server whether it responds, and for its role. A password is sent as it is: use TLS if others can
                            listen.
                          nullable: true
                          properties:
                            passwordSecret:
                              description: Secret with the password. An edit takes
                                effect within about a minute.
                              nullable: true
                              properties:
                                key:
                                  description: 'Its key with the password. A line
                                    break at the end is ignored. Default: password.'
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                                  type: string
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                  type: string
                              required:
                              - name
                              type: object
                            role:
                              description: |-
                                Requires a role (ROLE). Master: the server accepts writes. Replica: it follows a master. A server in another
                                role gets nothing, even if it is the only one.
                              enum:
                              - Master
                              - Replica
                              - null
                              nullable: true
                              type: string
                            user:
                              description: User of the access control list (ACL).
                                By default `default`.
                              maxLength: 128
                              minLength: 1
                              nullable: true
                              pattern: ^[^\x00-\x1F\x7F]+$
                              type: string
                          type: object
                          x-kubernetes-validations:
                          - message: user needs passwordSecret
                            rule: '!has(self.user) || has(self.passwordSecret)'
                        timeout:
                          description: 'Time limit of a check. Default: 2s.'
                          maxLength: 32
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                        tls:
                          description: |-
                            TLS of the check, instead of backendTls: for servers with which the application itself speaks TLS. PostgreSQL
                            is first asked for it (SSLRequest).
                          nullable: true
                          properties:
                            caSecret:
                              description: Secret with the CAs that sign the certificates
                                of backends. By default the public CAs (Mozilla's)
                                are trusted.
                              nullable: true
                              properties:
                                key:
                                  description: 'Its key with the certificates in PEM.
                                    Default: ca.crt.'
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                                  type: string
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                  type: string
                              required:
                              - name
                              type: object
                            clientCertificateSecret:
                              description: Secret of type kubernetes.io/tls with a
                                client certificate, for backends that require one.
                              nullable: true
                              properties:
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                  type: string
                              required:
                              - name
                              type: object
                            identity:
                              description: |-
                                Mutual TLS with pods whose sidecar has a listener with tls.identity: both sides present the identity that the
                                operator gives them. Only for sites, and for backendTls of TCP listeners.
                              nullable: true
                              properties:
                                accounts:
                                  description: |-
                                    ServiceAccounts that the backends may run as: NAMESPACE/NAME, or NAMESPACE/* for all of a namespace. By
                                    default those of the Services' namespaces; required for addresses and dns.
                                  items:
                                    description: A ServiceAccount as NAMESPACE/NAME,
                                      such as shop/web, or shop/* for all those of
                                      a namespace.
                                    maxLength: 317
                                    pattern: ^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?/(\*|[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*)$
                                    type: string
                                  maxItems: 64
                                  minItems: 1
                                  nullable: true
                                  type: array
                                  x-kubernetes-list-type: atomic
                              type: object
                            insecureSkipVerify:
                              description: 'Encrypts without verifying the server:
                                anyone in between can read and change everything.
                                Only for tests. Default: false.'
                              type: boolean
                            maxVersion:
                              description: Newest TLS version to use.
                              enum:
                              - TLSv1.2
                              - TLSv1.3
                              type: string
                            minVersion:
                              description: Oldest TLS version to use.
                              enum:
                              - TLSv1.2
                              - TLSv1.3
                              type: string
                            serverName:
                              description: |-
                                Name that the backends' certificates must have, also sent as SNI. By default the DNS name that the backend was
                                found by, `NAME.NAMESPACE.svc` for a Service, or the address for a static one.
                              maxLength: 253
                              nullable: true
                              pattern: ^[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?$
                              type: string
                          type: object
                          x-kubernetes-validations:
                          - message: 'caSecret cannot be used with insecureSkipVerify,
                              which verifies nothing: remove one of them'
                            rule: '!(has(self.insecureSkipVerify) ? self.insecureSkipVerify
                              : false) || !has(self.caSecret)'
                          - message: minVersion must not be newer than maxVersion
                            rule: '!has(self.minVersion) || !has(self.maxVersion)
                              || self.minVersion <= self.maxVersion'
                          - message: 'identity cannot be used with caSecret, clientCertificateSecret
                              or insecureSkipVerify: remove them'
                            rule: '!has(self.identity) || !(has(self.caSecret) ||
                              has(self.clientCertificateSecret) || (has(self.insecureSkipVerify)
                              ? self.insecureSkipVerify : false))'
                        udp:
                          description: Sends a datagram and waits for a reply. Only
                            for UDP listeners.
                          nullable: true
                          properties:
                            expect:
                              description: How a good reply begins, as text. Without
                                this and `expectHex`, any reply is good.
                              maxLength: 1024
                              minLength: 1
                              nullable: true
                              type: string
                            expectHex:
                              description: How a good reply begins, as bytes.
                              maxLength: 2048
                              nullable: true
                              pattern: ^([0-9A-Fa-f]{2})+$
                              type: string
                            send:
                              description: Content of the datagram as text.
                              maxLength: 1024
                              minLength: 1
                              nullable: true
                              type: string
                            sendHex:
                              description: Content of the datagram as bytes.
                              maxLength: 2048
                              nullable: true
                              pattern: ^([0-9A-Fa-f]{2})+$
                              type: string
                          type: object
                          x-kubernetes-validations:
                          - message: exactly one of send and sendHex is required
                            rule: has(self.send) != has(self.sendHex)
                          - message: 'expect and expectHex cannot both be set: remove
                              one of them'
                            rule: '!has(self.expect) || !has(self.expectHex)'
                        unhealthyThreshold:
                          description: 'Failed checks in a row that mark a backend
                            down. With 1, that takes interval plus timeout at most.
                            Default: 1.'
                          maximum: 100
                          minimum: 1
                          type: integer
                      type: object
                      x-kubernetes-validations:
                      - message: interval and timeout must be longer than zero
                        rule: '(has(self.interval) ? self.interval : ''5s'').matches(''[1-9]'')
                          && (has(self.timeout) ? self.timeout : ''2s'').matches(''[1-9]'')'
                      - message: 'only one of http, postgres, mysql, redis and udp
                          is allowed: remove the others'
                        rule: '(has(self.http) ? 1 : 0) + (has(self.postgres) ? 1
                          : 0) + (has(self.mysql) ? 1 : 0) + (has(self.redis) ? 1
                          : 0) + (has(self.udp) ? 1 : 0) <= 1'
                      - message: 'a udp check cannot use TLS: remove tls, or check
                          by http'
                        rule: '!has(self.tls) || !has(self.udp)'
                      - message: 'checks take their identity from backendTls: remove
                          tls.identity'
                        rule: '!has(self.tls) || !has(self.tls.identity)'
                    hostnames:
                      description: |-
                        Captures a name that is not a Service's, such as `db.example.com`, at `port`: within the pod it leads to this
                        listener. Its other ports are refused, unless other listeners have them. Write a listener for each name.
                      items:
                        maxLength: 253
                        minLength: 1
                        pattern: ^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?(\.[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?)*$
                        type: string
                      maxItems: 1
                      minItems: 1
                      type: array
                      x-kubernetes-list-type: set
                      x-kubernetes-validations:
                      - message: 'localhost is the pod itself and cannot be captured:
                          write another name'
                        rule: '!(''localhost'' in self)'
                      - message: 'an IP address is called without looking up a name,
                          and cannot be captured: write a name'
                        rule: self.all(name, name.matches('[a-z-]'))
                    keepAlive:
                      description: 'TCP keepalive: detects dead peers on idle connections.'
                      properties:
                        after:
                          description: |-
                            Idle time before the first probe. Set it below the idle time-out of firewalls and cloud load balancers in
                            between. Default: 30s.
                          maxLength: 32
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                        interval:
                          description: 'Time between two probes without a reply. Default:
                            5s.'
                          maxLength: 32
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                        probes:
                          description: 'Probes without a reply after which the connection
                            is closed. Default: 3.'
                          maximum: 100
                          minimum: 1
                          type: integer
                      type: object
                      x-kubernetes-validations:
                      - message: after and interval must be longer than zero
                        rule: '(has(self.after) ? self.after : ''30s'').matches(''[1-9]'')
                          && (has(self.interval) ? self.interval : ''5s'').matches(''[1-9]'')'
                    name:
                      description: Names the listener in logs, metrics and errors.
                      maxLength: 63
                      minLength: 1
                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                      type: string
                    onBackendDown:
                      description: |-
                        What happens to the connections of a backend that is marked down. Keep: they continue until either side ends
                        them. Close: they are closed, so that clients connect to another one. Default: Keep.
                      enum:
                      - Keep
                      - Close
                      type: string
                    outlierDetection:
                      description: |-
                        Passive health checks: a backend that several times in a row refuses connections, or breaks them off before
                        its first byte, while others serve well, is ejected for a while.
                      properties:
                        baseEjectionTime:
                          description: 'How long a backend is ejected the first time.
                            Each further time in a row lasts this much longer. Default:
                            30s.'
                          maxLength: 32
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                        consecutiveErrors:
                          description: 'Failures in a row that eject a backend. 0
                            switches this off. Default: 5.'
                          maximum: 1000
                          minimum: 0
                          type: integer
                        maxEjectedPercent:
                          description: |-
                            Share of the site's usable backends that may be ejected at once, in percent, rounded down: with 50, one of two
                            or three. The last backend of the last site is never ejected. Default: 50.
                          maximum: 100
                          minimum: 0
                          type: integer
                        maxEjectionTime:
                          description: 'Longest time that a backend is ejected. Default:
                            5m.'
                          maxLength: 32
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                      type: object
                      x-kubernetes-validations:
                      - message: baseEjectionTime must be longer than zero and at
                          most maxEjectionTime
                        rule: '(has(self.baseEjectionTime) ? self.baseEjectionTime
                          : ''30s'').matches(''[1-9]'') && duration((has(self.baseEjectionTime)
                          ? self.baseEjectionTime : ''30s'')) <= duration((has(self.maxEjectionTime)
                          ? self.maxEjectionTime : ''5m''))'
                    port:
                      description: Port to listen on; a Unix socket has none. 15470
                        is the sidecar's own.
                      maximum: 65535
                      minimum: 1
                      nullable: true
                      type: integer
                      x-kubernetes-validations:
                      - message: 'port must not be 15470, where the sidecar serves
                          /live, /ready and /metrics: choose another'
                        rule: self != 15470
                    protocol:
                      description: |-
                        Application protocol that the sidecar should understand. If unset, bytes pass through uninspected. Postgres: a
                        request to cancel a query reaches the server that runs the query. startTls implies it.
                      enum:
                      - Postgres
                      - null
                      nullable: true
                      type: string
                    proxyProtocol:
                      description: 'PROXY protocol: the client''s address in front
                        of each connection.'
                      properties:
                        accept:
                          description: |-
                            Requires the PROXY protocol, version 1 or 2, from every client; others are disconnected. A client can claim
                            any address: only for listeners that nothing but a proxy can reach. Default: false.
                          type: boolean
                        send:
                          description: |-
                            Sends backends the client's address in this version of the PROXY protocol, in front of TLS. Without it they
                            see the sidecar's address.
                          enum:
                          - V1
                          - V2
                          - null
                          nullable: true
                          type: string
                      type: object
                    rebalance:
                      description: |-
                        Moves connections to backends that join or recover, by closing some of those that others have beyond their
                        fair share, the idlest first, so that clients connect again. Without it, such a backend only gets new
                        connections.
                      nullable: true
                      properties:
                        connectionsPerSecond:
                          description: 'Most connections that each sidecar closes
                            in a second. Default: 1.'
                          maximum: 1000
                          minimum: 1
                          type: integer
                        quiet:
                          description: |-
                            A connection is only closed after nothing has moved on it for this time, in either direction, and if the
                            backend sent last: a query that waits for its result is left alone. An open transaction is rolled back, so
                            this must be longer than the pauses in your transactions. Default: 5s.
                          maxLength: 32
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                      type: object
                      x-kubernetes-validations:
                      - message: quiet must be longer than zero
                        rule: '(has(self.quiet) ? self.quiet : ''5s'').matches(''[1-9]'')'
                    routes:
                      description: Routes clients by the server name in their TLS
                        handshake (SNI). TLS passes through unopened.
                      items:
                        description: Backends for clients that request one of some
                          server names.
                        properties:
                          backends:
                            description: Where the backends come from. All of them
                              together are balanced over.
                            items:
                              description: 'One source of backends: exactly one of
                                the fields.'
                              properties:
                                addresses:
                                  description: Static addresses, `ip:port`, with ranges
                                    such as `10.9.0.{1...4}:9000`.
                                  items:
                                    description: ip:port, IPv6 in brackets, or unix:/path;
                                      {1...4} counts from 1 to 4, so 10.9.0.{1...4}:9000
                                      is four addresses.
                                    maxLength: 80
                                    not:
                                      not:
                                        pattern: ^((((25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])|\{(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])\.\.\.(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])\})(\.((25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])|\{(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])\.\.\.(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])\})){3}|\[([0-9A-Fa-f]{0,4}:){2,8}([0-9A-Fa-f]{0,4}|(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])(\.(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])){3})\]):((6553[0-5]|655[0-2][0-9]|65[0-4][0-9]{2}|6[0-4][0-9]{3}|[1-5][0-9]{4}|[1-9][0-9]{0,3})|\{(6553[0-5]|655[0-2][0-9]|65[0-4][0-9]{2}|6[0-4][0-9]{3}|[1-5][0-9]{4}|[1-9][0-9]{0,3})\.\.\.(6553[0-5]|655[0-2][0-9]|65[0-4][0-9]{2}|6[0-4][0-9]{3}|[1-5][0-9]{4}|[1-9][0-9]{0,3})\})|unix:/[-A-Za-z0-9._/@%+=]*(\{[0-9]{1,5}\.\.\.[0-9]{1,5}\})?[-A-Za-z0-9._/@%+=]*[-A-Za-z0-9._@%+=}])$
                                    type: string
                                    x-kubernetes-validations:
                                    - message: 'write ip:port, as in 10.9.0.1:9000
                                        or [fd00::1]:9000, or unix:/run/app.sock;
                                        a name goes into dns: {host, port}'
                                      rule: self.startsWith('unix:/') || self.startsWith('[')
                                        || self.find('.*:').findAll('[.]').size()
                                        >= 3
                                    - message: the numbers of an IPv4 address must
                                        be 0 to 255
                                      rule: self.startsWith('[') || [self.find('.*:').findAll('\\d+')].all(n,
                                        n.size() < 4 || [n[0], n[1], n[2], n[3], n[n.size()
                                        - 1]].all(one, one.size() < 3 || (one.size()
                                        == 3 && one < '256')))
                                    - message: a port must be a number from 1 to 65535
                                      rule: '[self.find('':\\d+$'')].all(port, port
                                        != '':0'' && (port.size() < 6 || (port.size()
                                        == 6 && port <= '':65535'')))'
                                    - message: 'an address must not have more than
                                        one range: write several addresses instead'
                                      rule: '!self.matches(''\\{.*\\{'')'
                                    - message: a range must count up, the smaller
                                        number first as in {1...4}, and stand for
                                        at most 1024 addresses
                                      rule: '[self.find(''\\{.*\\}'').findAll(''\\d+'')].all(n,
                                        n.size() != 1 && (n.size() != 2 || (self.contains(''...'')
                                        && int(n[0]) <= int(n[1]) && int(n[1]) - int(n[0])
                                        < 1024)))'
                                    - message: 'this is not an IPv6 address: write
                                        it like [fd00::1]:9000'
                                      rule: '!self.startsWith(''['') || [self.split('':'')].all(g,
                                        g.size() > 3 && (g[0] != ''['' || g[1] ==
                                        '''') && (g[g.size() - 2] != '']'' || g[g.size()
                                        - 3] == '''') && [self.findAll(''::+'')].all(gaps,
                                        gaps.size() == 0 ? g.size() + (g[g.size()
                                        - 2].size() > 5 ? 1 : 0) == 9 : gaps.size()
                                        == 1 && gaps[0] == ''::'' && g.size() + (g[g.size()
                                        - 2].size() > 5 ? 1 : 0) <= (g[0] == ''[''
                                        || g[g.size() - 2] == '']'' ? 10 : 9)))'
                                  maxItems: 16
                                  minItems: 1
                                  nullable: true
                                  type: array
                                  x-kubernetes-list-type: atomic
                                dns:
                                  description: The addresses of a DNS name, which
                                    is resolved again when its TTL has passed.
                                  nullable: true
                                  properties:
                                    groupBy:
                                      description: |-
                                        What counts as one backend. Address: each address. ReverseName: all addresses with the same name in reverse
                                        DNS (PTR), which are tried one after the other, so that a server with an IPv4 and an IPv6 address counts once.
                                      enum:
                                      - Address
                                      - ReverseName
                                      type: string
                                    host:
                                      description: DNS name to resolve.
                                      maxLength: 253
                                      pattern: ^[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?$
                                      type: string
                                    port:
                                      description: Port of every address; SRV records
                                        have their own.
                                      maximum: 65535
                                      minimum: 1
                                      type: integer
                                    record:
                                      description: |-
                                        Type of the records. Addresses: every A and AAAA record is one backend. Srv: every SRV record of the best
                                        priority that has addresses, with its own port and weight, as in `_postgresql._tcp.db.example.com`.
                                      enum:
                                      - Addresses
                                      - Srv
                                      type: string
                                    refresh:
                                      description: |-
                                        The name is resolved again after this time at the latest, however long its TTL is, and at most once a second.
                                        Default: 5m.
                                      maxLength: 32
                                      nullable: true
                                      pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                                      type: string
                                  required:
                                  - host
                                  type: object
                                  x-kubernetes-validations:
                                  - message: 'port is required for address records,
                                      and must be left out with record: Srv'
                                    rule: has(self.port) != (has(self.record) && self.record
                                      == 'Srv')
                                service:
                                  description: The endpoints of a Kubernetes Service.
                                  nullable: true
                                  properties:
                                    name:
                                      description: Name of the Service.
                                      maxLength: 63
                                      minLength: 1
                                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                                      type: string
                                    namespace:
                                      description: |-
                                        Namespace of the Service; by default the policy's. Another one must consent with the annotation
                                        `sidecar.io/export-to`.
                                      maxLength: 63
                                      minLength: 1
                                      nullable: true
                                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                                      type: string
                                    port:
                                      anyOf:
                                      - {}
                                      - {}
                                      description: Port of the Service, by number
                                        or by name, as its clients would use it.
                                      maxLength: 63
                                      maximum: 65535
                                      minimum: 1
                                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                                      x-kubernetes-int-or-string: true
                                  required:
                                  - name
                                  - namespace
                                  - port
                                  type: object
                                weight:
                                  description: |-
                                    Share of the requests that each backend of this source gets, relative to others of its site. With 0 it gets no
                                    new requests, and those in flight finish. Default: 1.
                                  maximum: 1000
                                  minimum: 0
                                  type: integer
                              type: object
                              x-kubernetes-validations:
                              - message: exactly one of service, addresses and dns
                                  is required
                                rule: '[has(self.service), has(self.addresses), has(self.dns)].exists_one(set,
                                  set)'
                            maxItems: 4
                            minItems: 1
                            type: array
                            x-kubernetes-list-type: atomic
                          name:
                            description: Names the route in logs and metrics.
                            maxLength: 63
                            minLength: 1
                            pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                            type: string
                            x-kubernetes-validations:
                            - message: '"all" is reserved for connections without
                                a route: choose another name'
                              rule: self != 'all'
                          serverNames:
                            description: |-
                              Server names of this route, such as `a.example.com`, or `*.example.com` for all names below it. An exact name
                              wins over a wildcard, and a longer wildcard over a shorter one. No name may be in two routes.
                            items:
                              description: A server name such as a.example.com, or
                                *.example.com for all names below that one.
                              maxLength: 253
                              pattern: ^(\*\.)?[a-z0-9_]([-a-z0-9_]{0,61}[a-z0-9_])?(\.[a-z0-9_]([-a-z0-9_]{0,61}[a-z0-9_])?)*$
                              type: string
                            maxItems: 16
                            minItems: 1
                            type: array
                            x-kubernetes-list-type: set
                        required:
                        - backends
                        - name
                        - serverNames
                        type: object
                      maxItems: 16
                      minItems: 1
                      type: array
                      x-kubernetes-list-map-keys:
                      - name
                      x-kubernetes-list-type: map
                    service:
                      description: |-
                        Captures a Service: the names that applications know it by lead to this listener, so that their URLs stay. Leave
                        address and port out. Other ports of the Service are passed on unchanged. Only in mode
                        Native, and for pods that are created from then on.
                      nullable: true
                      properties:
                        name:
                          description: Name of the Service.
                          maxLength: 63
                          minLength: 1
                          pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                          type: string
                        namespace:
                          description: |-
                            Namespace of the Service; by default the policy's. Another one must consent with the annotation
                            `sidecar.io/export-to`.
                          maxLength: 63
                          minLength: 1
                          nullable: true
                          pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                          type: string
                        port:
                          anyOf:
                          - {}
                          - {}
                          description: Port of the Service, by number or by name,
                            as its clients would use it.
                          maxLength: 63
                          maximum: 65535
                          minimum: 1
                          pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                          x-kubernetes-int-or-string: true
                      required:
                      - name
                      - namespace
                      - port
                      type: object
                    slowStart:
                      description: |-
                        Time in which a new or recovered backend grows from a tenth of its share of new connections to all of it.
                        Without it, it gets its full share at once.
                      maxLength: 32
                      nullable: true
                      pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                      type: string
                    timeouts:
                      description: Time limits of connections.
                      properties:
                        connect:
                          description: 'Time limit to connect to a backend, TLS included.
                            After that another backend is tried. Default: 5s.'
                          maxLength: 32
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                        idle:
                          description: |-
                            A connection is closed when nothing has moved on it for this time, in either direction. Connection pools keep
                            theirs for long; 0s closes none. Default: 1h.
                          maxLength: 32
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                        user:
                          description: |-
                            TCP_USER_TIMEOUT: closes a connection if sent data stays unacknowledged for this time, because the peer is
                            gone, or does not read. Without it the kernel gives up dead peers after a quarter of an hour, and peers that
                            do not read are waited for until `idle`.
                          maxLength: 32
                          nullable: true
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                      type: object
                      x-kubernetes-validations:
                      - message: connect and user must be longer than zero
                        rule: '(has(self.connect) ? self.connect : ''5s'').matches(''[1-9]'')
                          && (!has(self.user) || self.user.matches(''[1-9]''))'
                    tls:
                      description: Terminates the clients' TLS. Without it their bytes,
                        encrypted or not, are passed on unchanged.
                      nullable: true
                      properties:
                        certificateSecret:
                          description: Secret of type kubernetes.io/tls, as cert-manager
                            writes it. A renewed certificate is used without a restart.
                          nullable: true
                          properties:
                            name:
                              description: Name of the Secret.
                              maxLength: 253
                              minLength: 1
                              pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                              type: string
                          required:
                          - name
                          type: object
                        clientCa:
                          description: Requests certificates from clients (mutual
                            TLS).
                          nullable: true
                          properties:
                            mode:
                              description: 'Required refuses clients without a certificate;
                                Optional lets them in. One of another CA is always
                                refused. Default: Required.'
                              enum:
                              - Required
                              - Optional
                              type: string
                            secret:
                              description: Secret with the CAs that sign the certificates
                                of clients.
                              properties:
                                key:
                                  description: 'Its key with the certificates in PEM.
                                    Default: ca.crt.'
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                                  type: string
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                  type: string
                              required:
                              - name
                              type: object
                          required:
                          - secret
                          type: object
                        identity:
                          description: |-
                            Instead of a Secret: the identity that the operator gives each sidecar. Only clients with a sidecar that runs
                            as one of these ServiceAccounts may connect.
                          nullable: true
                          properties:
                            accounts:
                              description: 'ServiceAccounts whose pods may connect:
                                NAMESPACE/NAME, or NAMESPACE/* for all of a namespace.'
                              items:
                                description: A ServiceAccount as NAMESPACE/NAME, such
                                  as shop/web, or shop/* for all those of a namespace.
                                maxLength: 317
                                pattern: ^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?/(\*|[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*)$
                                type: string
                              maxItems: 64
                              minItems: 1
                              type: array
                          required:
                          - accounts
                          type: object
                        minVersion:
                          description: Oldest TLS version to use.
                          enum:
                          - TLSv1.2
                          - TLSv1.3
                          type: string
                        plainText:
                          description: |-
                            What to do with clients that do not request TLS. Refuse: they get an error that asks for it. Allow: they are
                            served in plain text, without a certificate, whatever clientCa says.
                          enum:
                          - Refuse
                          - Allow
                          type: string
                        selfSigned:
                          description: 'Instead of a Secret: a certificate that each
                            sidecar creates at its start.'
                          nullable: true
                          properties:
                            hosts:
                              description: Host names and IP addresses that clients
                                know the listener by.
                              items:
                                description: A DNS name such as s3.example.com, without
                                  scheme or port.
                                maxLength: 253
                                pattern: ^[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?$
                                type: string
                              maxItems: 16
                              minItems: 1
                              type: array
                          required:
                          - hosts
                          type: object
                        startTls:
                          description: |-
                            Expects clients to request TLS as their protocol does. Postgres: by SSLRequest, as every PostgreSQL client can
                            (`sslmode=require` or stricter); clients that begin with TLS at once (`sslnegotiation=direct`) are served too.
                            Without it TLS begins with the first byte.
                          enum:
                          - Postgres
                          - null
                          nullable: true
                          type: string
                      type: object
                      x-kubernetes-validations:
                      - message: exactly one of certificateSecret, selfSigned and
                          identity is required
                        rule: '[has(self.certificateSecret), has(self.selfSigned),
                          has(self.identity)].exists_one(set, set)'
                      - message: 'clientCa cannot be used with identity, whose accounts
                          say who may connect: remove clientCa'
                        rule: '!has(self.identity) || !has(self.clientCa)'
                    trafficDistribution:
                      description: |-
                        Whether backends in the pod's zone are preferred. Auto: if their Service asks for it with its own
                        trafficDistribution. PreferSameZone: always. None: never. Default: Auto.
                      enum:
                      - Auto
                      - PreferSameZone
                      - None
                      type: string
                  required:
                  - name
                  type: object
                  x-kubernetes-validations:
                  - message: port is required, unless address is a Unix socket, which
                      has none
                    rule: 'has(self.service) || has(self.port) != (has(self.address)
                      ? self.address : ''127.0.0.1'').startsWith(''unix:'')'
                  - message: 'a listener with service or hostnames has an address
                      in each pod: remove address'
                    rule: '!(has(self.service) || has(self.hostnames)) || (has(self.address)
                      ? self.address : ''127.0.0.1'') == ''127.0.0.1'''
                  - message: 'a listener with service has the names and the port of
                      that: remove hostnames and port'
                    rule: '!has(self.service) || !(has(self.hostnames) || has(self.port))'
                  - message: 'plainText needs startTls: set it too, or remove plainText'
                    rule: '!has(self.tls) || !has(self.tls.plainText) || self.tls.plainText
                      == ''Refuse'' || has(self.tls.startTls)'
                  - message: 'rebalance cannot be used with balance: SourceHash, which
                      keeps a client at its backend'
                    rule: '!has(self.rebalance) || (has(self.balance) ? self.balance
                      : ''LeastConnections'') != ''SourceHash'''
                  - message: 'a server name must not be in two routes: keep it in
                      one of them'
                    rule: '!has(self.routes) || self.routes.all(r, r.serverNames.all(n,
                      self.routes.exists_one(q, n in q.serverNames)))'
                  - message: 'health.udp is only for udp listeners: use http, postgres,
                      mysql or redis, or a connect'
                    rule: '!(has(self.health) && has(self.health.udp))'
                  - message: backends or routes are required
                    rule: 'has(self.routes) || has(self.service) || has(self.hostnames)
                      || size((has(self.backends) ? self.backends : [])) > 0'
                  - message: backendTls.identity.accounts is required for backends
                      given by addresses or dns
                    rule: '!has(self.backendTls) || !has(self.backendTls.identity)
                      || has(self.backendTls.identity.accounts) || (has(self.backends)
                      ? self.backends : []).all(b, has(b.service))'
                  - message: 'routes cannot be used with tls, backendTls, protocol
                      or rebalance: remove these, or routes'
                    rule: '!has(self.routes) || !(has(self.tls) || has(self.backendTls)
                      || has(self.protocol) || has(self.rebalance))'
                maxItems: 16
                type: array
                x-kubernetes-list-map-keys:
                - name
                x-kubernetes-list-type: map
                x-kubernetes-validations:
                - message: 'two listeners must not have the same address and port:
                    change one of them'
                  rule: 'self.all(a, has(a.service) || has(a.hostnames) || self.exists_one(b,
                    !has(b.service) && !has(b.hostnames) && (has(a.port) && has(b.port)
                    ? a.port == b.port && ((has(a.address) ? a.address : ''127.0.0.1'')
                    == (has(b.address) ? b.address : ''127.0.0.1'') || (has(a.address)
                    ? a.address : ''127.0.0.1'') in [''0.0.0.0'', ''::''] || (has(b.address)
                    ? b.address : ''127.0.0.1'') in [''0.0.0.0'', ''::'']) : (has(a.address)
                    ? a.address : ''127.0.0.1'') == (has(b.address) ? b.address :
                    ''127.0.0.1''))))'
                - message: 'two listeners must not capture the same name and port:
                    remove one of them'
                  rule: self.all(a, (!has(a.service) || self.exists_one(b, has(b.service)
                    && a.service == b.service)) && (!has(a.hostnames) || self.exists_one(b,
                    has(b.hostnames) && a.port == b.port && a.hostnames == b.hostnames)))
              udp:
                description: |-
                  UDP listeners that the sidecar opens for the application: a client's datagrams go to one backend, and its
                  replies back.
                items:
                  description: A local address, and the backends that its datagrams
                    go to.
                  properties:
                    accessLog:
                      description: Writes one line on standard output for each session
                        when it has ended. Off by default.
                      nullable: true
                      properties:
                        errorsOnly:
                          description: 'Writes only connections and sessions that
                            did not end normally: those with a cause.'
                          type: boolean
                        format:
                          description: 'Format of a line. Json: one object. Text:
                            `name=value`, separated by spaces. Both have the same
                            fields. Default: Json.'
                          enum:
                          - Json
                          - Text
                          type: string
                        sampleOneIn:
                          description: 'Writes one of this many, chosen at random.
                            Those with a cause are always written. Default: 1.'
                          maximum: 1000000
                          minimum: 1
                          type: integer
                      type: object
                    address:
                      description: |-
                        IP address to listen on. 127.0.0.1 only serves the application; 0.0.0.0 also accepts datagrams from outside
                        the pod. Default: 127.0.0.1.
                      maxLength: 15
                      pattern: ^((22[0-3]|2[01][0-9]|1[0-9]{2}|[1-9][0-9]?)(\.(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])){3}|0\.0\.0\.0|::|::1)$
                      type: string
                    backends:
                      description: Where the backends come from. All of them together
                        are balanced over.
                      items:
                        description: 'One source of backends: exactly one of the fields.'
                        properties:
                          addresses:
                            description: Static addresses, `ip:port`, with ranges
                              such as `10.9.0.{1...4}:9000`.
                            items:
                              description: ip:port, IPv6 in brackets, or unix:/path;
                                {1...4} counts from 1 to 4, so 10.9.0.{1...4}:9000
                                is four addresses.
                              maxLength: 80
                              not:
                                not:
                                  pattern: ^((((25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])|\{(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])\.\.\.(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])\})(\.((25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])|\{(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])\.\.\.(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])\})){3}|\[([0-9A-Fa-f]{0,4}:){2,8}([0-9A-Fa-f]{0,4}|(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])(\.(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])){3})\]):((6553[0-5]|655[0-2][0-9]|65[0-4][0-9]{2}|6[0-4][0-9]{3}|[1-5][0-9]{4}|[1-9][0-9]{0,3})|\{(6553[0-5]|655[0-2][0-9]|65[0-4][0-9]{2}|6[0-4][0-9]{3}|[1-5][0-9]{4}|[1-9][0-9]{0,3})\.\.\.(6553[0-5]|655[0-2][0-9]|65[0-4][0-9]{2}|6[0-4][0-9]{3}|[1-5][0-9]{4}|[1-9][0-9]{0,3})\})|unix:/[-A-Za-z0-9._/@%+=]*(\{[0-9]{1,5}\.\.\.[0-9]{1,5}\})?[-A-Za-z0-9._/@%+=]*[-A-Za-z0-9._@%+=}])$
                              type: string
                              x-kubernetes-validations:
                              - message: 'write ip:port, as in 10.9.0.1:9000 or [fd00::1]:9000,
                                  or unix:/run/app.sock; a name goes into dns: {host,
                                  port}'
                                rule: self.startsWith('unix:/') || self.startsWith('[')
                                  || self.find('.*:').findAll('[.]').size() >= 3
                              - message: the numbers of an IPv4 address must be 0
                                  to 255
                                rule: self.startsWith('[') || [self.find('.*:').findAll('\\d+')].all(n,
                                  n.size() < 4 || [n[0], n[1], n[2], n[3], n[n.size()
                                  - 1]].all(one, one.size() < 3 || (one.size() ==
                                  3 && one < '256')))
                              - message: a port must be a number from 1 to 65535
                                rule: '[self.find('':\\d+$'')].all(port, port != '':0''
                                  && (port.size() < 6 || (port.size() == 6 && port
                                  <= '':65535'')))'
                              - message: 'an address must not have more than one range:
                                  write several addresses instead'
                                rule: '!self.matches(''\\{.*\\{'')'
                              - message: a range must count up, the smaller number
                                  first as in {1...4}, and stand for at most 1024
                                  addresses
                                rule: '[self.find(''\\{.*\\}'').findAll(''\\d+'')].all(n,
                                  n.size() != 1 && (n.size() != 2 || (self.contains(''...'')
                                  && int(n[0]) <= int(n[1]) && int(n[1]) - int(n[0])
                                  < 1024)))'
                              - message: 'this is not an IPv6 address: write it like
                                  [fd00::1]:9000'
                                rule: '!self.startsWith(''['') || [self.split('':'')].all(g,
                                  g.size() > 3 && (g[0] != ''['' || g[1] == '''')
                                  && (g[g.size() - 2] != '']'' || g[g.size() - 3]
                                  == '''') && [self.findAll(''::+'')].all(gaps, gaps.size()
                                  == 0 ? g.size() + (g[g.size() - 2].size() > 5 ?
                                  1 : 0) == 9 : gaps.size() == 1 && gaps[0] == ''::''
                                  && g.size() + (g[g.size() - 2].size() > 5 ? 1 :
                                  0) <= (g[0] == ''['' || g[g.size() - 2] == '']''
                                  ? 10 : 9)))'
                            maxItems: 16
                            minItems: 1
                            nullable: true
                            type: array
                            x-kubernetes-list-type: atomic
                          dns:
                            description: The addresses of a DNS name, which is resolved
                              again when its TTL has passed.
                            nullable: true
                            properties:
                              groupBy:
                                description: |-
                                  What counts as one backend. Address: each address. ReverseName: all addresses with the same name in reverse
                                  DNS (PTR), which are tried one after the other, so that a server with an IPv4 and an IPv6 address counts once.
                                enum:
                                - Address
                                - ReverseName
                                type: string
                              host:
                                description: DNS name to resolve.
                                maxLength: 253
                                pattern: ^[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?$
                                type: string
                              port:
                                description: Port of every address; SRV records have
                                  their own.
                                maximum: 65535
                                minimum: 1
                                type: integer
                              record:
                                description: |-
                                  Type of the records. Addresses: every A and AAAA record is one backend. Srv: every SRV record of the best
                                  priority that has addresses, with its own port and weight, as in `_postgresql._tcp.db.example.com`.
                                enum:
                                - Addresses
                                - Srv
                                type: string
                              refresh:
                                description: |-
                                  The name is resolved again after this time at the latest, however long its TTL is, and at most once a second.
                                  Default: 5m.
                                maxLength: 32
                                nullable: true
                                pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                                type: string
                            required:
                            - host
                            type: object
                            x-kubernetes-validations:
                            - message: 'port is required for address records, and
                                must be left out with record: Srv'
                              rule: has(self.port) != (has(self.record) && self.record
                                == 'Srv')
                          service:
                            description: The endpoints of a Kubernetes Service.
                            nullable: true
                            properties:
                              name:
                                description: Name of the Service.
                                maxLength: 63
                                minLength: 1
                                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                                type: string
                              namespace:
                                description: |-
                                  Namespace of the Service; by default the policy's. Another one must consent with the annotation
                                  `sidecar.io/export-to`.
                                maxLength: 63
                                minLength: 1
                                nullable: true
                                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                                type: string
                              port:
                                anyOf:
                                - {}
                                - {}
                                description: Port of the Service, by number or by
                                  name, as its clients would use it.
                                maxLength: 63
                                maximum: 65535
                                minimum: 1
                                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                                x-kubernetes-int-or-string: true
                            required:
                            - name
                            - namespace
                            - port
                            type: object
                          weight:
                            description: |-
                              Share of the requests that each backend of this source gets, relative to others of its site. With 0 it gets no
                              new requests, and those in flight finish. Default: 1.
                            maximum: 1000
                            minimum: 0
                            type: integer
                        type: object
                        x-kubernetes-validations:
                        - message: exactly one of service, addresses and dns is required
                          rule: '[has(self.service), has(self.addresses), has(self.dns)].exists_one(set,
                            set)'
                      maxItems: 16
                      minItems: 1
                      type: array
                      x-kubernetes-list-type: atomic
                    balance:
                      description: 'How a backend is chosen for a client''s session;
                        LeastConnections counts sessions. Default: LeastConnections.'
                      enum:
                      - LeastConnections
                      - TwoChoices
                      - RoundRobin
                      - Random
                      - SourceHash
                      type: string
                    health:
                      description: |-
                        Active health checks of every backend, by a datagram, or by TCP or HTTP at `port`. Off by default, because UDP
                        itself does not show whether a server listens.
                      nullable: true
                      properties:
                        enabled:
                          description: |-
                            Whether backends are checked. Without checks, only failed connects take a backend out, for a while
                            (outlierDetection). Default: true.
                          type: boolean
                        healthyThreshold:
                          description: 'Successful checks in a row that mark a backend
                            up. Default: 1.'
                          maximum: 100
                          minimum: 1
                          type: integer
                        http:
                          description: |-
                            Checks by an HTTP GET, often at another port: CockroachDB reports at `/health?ready=1` that it is draining,
                            which a connect does not show.
                          nullable: true
                          properties:
                            expectedStatuses:
                              description: 'Good status codes, each a code or a range
                                such as `200-299`. Default: [200].'
                              items:
                                anyOf:
                                - {}
                                - {}
                                description: A status code such as 200, or a range
                                  of them such as 200-299.
                                maxLength: 7
                                maximum: 599
                                minimum: 100
                                pattern: ^[1-5][0-9]{2}(-[1-5][0-9]{2})?$
                                x-kubernetes-int-or-string: true
                              maxItems: 16
                              minItems: 1
                              type: array
                              x-kubernetes-list-type: atomic
                              x-kubernetes-validations:
                              - message: 'a range must count up: write the smaller
                                  code first, as in 200-299'
                                rule: self.all(entry, [entry].all(range, string(range).size()
                                  < 7 || string(range).substring(0, 3) <= string(range).substring(4)))
                            host:
                              description: Host header of the GET. By default the
                                backend's address.
                              maxLength: 259
                              minLength: 1
                              nullable: true
                              pattern: ^([A-Za-z0-9_.-]+|\[[0-9A-Fa-f:.]+\])(:[0-9]{1,5})?$
                              type: string
                            path:
                              description: Path of the GET.
                              maxLength: 1024
                              minLength: 1
                              pattern: ^/[!-~]*$
                              type: string
                          required:
                          - path
                          type: object
                        interval:
                          description: 'Time between two checks of a backend. Default:
                            5s.'
                          maxLength: 32
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                        jitterPercent:
                          description: 'Random variation of each interval in percent,
                            so that the checks of many sidecars spread out. Default:
                            10.'
                          maximum: 100
                          minimum: 0
                          type: integer
                        mysql:
                          description: Logs in to a MySQL or MariaDB server, which
                            blocks hosts that connect and leave.
                          nullable: true
                          properties:
                            user:
                              description: 'User that logs in. If it exists, without
                                a password and without rights, the server does not
                                log each check. Default: sidecar.'
                              maxLength: 32
                              minLength: 1
                              pattern: ^[^\x00-\x1F\x7F]+$
                              type: string
                          type: object
                        panic:
                          description: |-
                            If no other backend is left, sends connections to backends that accept them and only fail their checks,
                            because checks may fail everywhere under load. Backends in another role than required get none. Default: true.
                          type: boolean
                        port:
                          description: Port of the check, if it differs from the backend's.
                          maximum: 65535
                          minimum: 1
                          nullable: true
                          type: integer
                        postgres:
                          description: |-
                            Asks a PostgreSQL server whether it accepts sessions, and for its role. A password is sent by SCRAM or MD5, and
                            in clear text only over TLS.
                          nullable: true
                          properties:
                            database:
                              description: Database to connect to. By default that
                                of the user's name, as usual with PostgreSQL.
                              maxLength: 128
                              minLength: 1
                              nullable: true
                              pattern: ^[^\x00-\x1F\x7F]+$
                              type: string
                            passwordSecret:
                              description: Secret with the password. An edit takes
                                effect within about a minute.
                              nullable: true
                              properties:
                                key:
                                  description: 'Its key with the password. A line
                                    break at the end is ignored. Default: password.'
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                                  type: string
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                  type: string
                              required:
                              - name
                              type: object
                            role:
                              description: |-
                                Logs in and requires a role. Primary: the server accepts writes. Replica: it is in recovery and only accepts
                                reads. A server in another role gets nothing, even if it is the only one.
                              enum:
                              - Primary
                              - Replica
                              - null
                              nullable: true
                              type: string
                            user:
                              description: 'User that logs in. It only needs the right
                                to connect. Default: sidecar.'
                              maxLength: 128
                              minLength: 1
                              pattern: ^[^\x00-\x1F\x7F]+$
                              type: string
                          type: object
                        redis:
                          description: |-
                            Asks a Redis server whether it responds, and for its role. A password is sent as it is: use TLS if others can
                            listen.
                          nullable: true
                          properties:
                            passwordSecret:
                              description: Secret with the password. An edit takes
                                effect within about a minute.
                              nullable: true
                              properties:
                                key:
                                  description: 'Its key with the password. A line
                                    break at the end is ignored. Default: password.'
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                                  type: string
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                  type: string
                              required:
                              - name
                              type: object
                            role:
                              description: |-
                                Requires a role (ROLE). Master: the server accepts writes. Replica: it follows a master. A server in another
                                role gets nothing, even if it is the only one.
                              enum:
                              - Master
                              - Replica
                              - null
                              nullable: true
                              type: string
                            user:
                              description: User of the access control list (ACL).
                                By default `default`.
                              maxLength: 128
                              minLength: 1
                              nullable: true
                              pattern: ^[^\x00-\x1F\x7F]+$
                              type: string
                          type: object
                          x-kubernetes-validations:
                          - message: user needs passwordSecret
                            rule: '!has(self.user) || has(self.passwordSecret)'
                        timeout:
                          description: 'Time limit of a check. Default: 2s.'
                          maxLength: 32
                          pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                          type: string
                        tls:
                          description: |-
                            TLS of the check, instead of backendTls: for servers with which the application itself speaks TLS. PostgreSQL
                            is first asked for it (SSLRequest).
                          nullable: true
                          properties:
                            caSecret:
                              description: Secret with the CAs that sign the certificates
                                of backends. By default the public CAs (Mozilla's)
                                are trusted.
                              nullable: true
                              properties:
                                key:
                                  description: 'Its key with the certificates in PEM.
                                    Default: ca.crt.'
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[-_A-Za-z0-9][-._A-Za-z0-9]*$
                                  type: string
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                  type: string
                              required:
                              - name
                              type: object
                            clientCertificateSecret:
                              description: Secret of type kubernetes.io/tls with a
                                client certificate, for backends that require one.
                              nullable: true
                              properties:
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                  type: string
                              required:
                              - name
                              type: object
                            identity:
                              description: |-
                                Mutual TLS with pods whose sidecar has a listener with tls.identity: both sides present the identity that the
                                operator gives them. Only for sites, and for backendTls of TCP listeners.
                              nullable: true
                              properties:
                                accounts:
                                  description: |-
                                    ServiceAccounts that the backends may run as: NAMESPACE/NAME, or NAMESPACE/* for all of a namespace. By
                                    default those of the Services' namespaces; required for addresses and dns.
                                  items:
                                    description: A ServiceAccount as NAMESPACE/NAME,
                                      such as shop/web, or shop/* for all those of
                                      a namespace.
                                    maxLength: 317
                                    pattern: ^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?/(\*|[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*)$
                                    type: string
                                  maxItems: 64
                                  minItems: 1
                                  nullable: true
                                  type: array
                                  x-kubernetes-list-type: atomic
                              type: object
                            insecureSkipVerify:
                              description: 'Encrypts without verifying the server:
                                anyone in between can read and change everything.
                                Only for tests. Default: false.'
                              type: boolean
                            maxVersion:
                              description: Newest TLS version to use.
                              enum:
                              - TLSv1.2
                              - TLSv1.3
                              type: string
                            minVersion:
                              description: Oldest TLS version to use.
                              enum:
                              - TLSv1.2
                              - TLSv1.3
                              type: string
                            serverName:
                              description: |-
                                Name that the backends' certificates must have, also sent as SNI. By default the DNS name that the backend was
                                found by, `NAME.NAMESPACE.svc` for a Service, or the address for a static one.
                              maxLength: 253
                              nullable: true
                              pattern: ^[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([-A-Za-z0-9_]{0,61}[A-Za-z0-9_])?)*\.?$
                              type: string
                          type: object
                          x-kubernetes-validations:
                          - message: 'caSecret cannot be used with insecureSkipVerify,
                              which verifies nothing: remove one of them'
                            rule: '!(has(self.insecureSkipVerify) ? self.insecureSkipVerify
                              : false) || !has(self.caSecret)'
                          - message: minVersion must not be newer than maxVersion
                            rule: '!has(self.minVersion) || !has(self.maxVersion)
                              || self.minVersion <= self.maxVersion'
                          - message: 'identity cannot be used with caSecret, clientCertificateSecret
                              or insecureSkipVerify: remove them'
                            rule: '!has(self.identity) || !(has(self.caSecret) ||
                              has(self.clientCertificateSecret) || (has(self.insecureSkipVerify)
                              ? self.insecureSkipVerify : false))'
                        udp:
                          description: Sends a datagram and waits for a reply. Only
                            for UDP listeners.
                          nullable: true
                          properties:
                            expect:
                              description: How a good reply begins, as text. Without
                                this and `expectHex`, any reply is good.
                              maxLength: 1024
                              minLength: 1
                              nullable: true
                              type: string
                            expectHex:
                              description: How a good reply begins, as bytes.
                              maxLength: 2048
                              nullable: true
                              pattern: ^([0-9A-Fa-f]{2})+$
                              type: string
                            send:
                              description: Content of the datagram as text.
                              maxLength: 1024
                              minLength: 1
                              nullable: true
                              type: string
                            sendHex:
                              description: Content of the datagram as bytes.
                              maxLength: 2048
                              nullable: true
                              pattern: ^([0-9A-Fa-f]{2})+$
                              type: string
                          type: object
                          x-kubernetes-validations:
                          - message: exactly one of send and sendHex is required
                            rule: has(self.send) != has(self.sendHex)
                          - message: 'expect and expectHex cannot both be set: remove
                              one of them'
                            rule: '!has(self.expect) || !has(self.expectHex)'
                        unhealthyThreshold:
                          description: 'Failed checks in a row that mark a backend
                            down. With 1, that takes interval plus timeout at most.
                            Default: 1.'
                          maximum: 100
                          minimum: 1
                          type: integer
                      type: object
                      x-kubernetes-validations:
                      - message: interval and timeout must be longer than zero
                        rule: '(has(self.interval) ? self.interval : ''5s'').matches(''[1-9]'')
                          && (has(self.timeout) ? self.timeout : ''2s'').matches(''[1-9]'')'
                      - message: 'only one of http, postgres, mysql, redis and udp
                          is allowed: remove the others'
                        rule: '(has(self.http) ? 1 : 0) + (has(self.postgres) ? 1
                          : 0) + (has(self.mysql) ? 1 : 0) + (has(self.redis) ? 1
                          : 0) + (has(self.udp) ? 1 : 0) <= 1'
                      - message: 'a udp check cannot use TLS: remove tls, or check
                          by http'
                        rule: '!has(self.tls) || !has(self.udp)'
                      - message: 'checks take their identity from backendTls: remove
                          tls.identity'
                        rule: '!has(self.tls) || !has(self.tls.identity)'
                    hostnames:
                      description: |-
                        Captures a name that is not a Service's, such as `db.example.com`, at `port`: within the pod it leads to this
                        listener. Its other ports are refused, unless other listeners have them. Write a listener for each name.
                      items:
                        maxLength: 253
                        minLength: 1
                        pattern: ^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?(\.[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?)*$
                        type: string
                      maxItems: 1
                      minItems: 1
                      type: array
                      x-kubernetes-list-type: set
                      x-kubernetes-validations:
                      - message: 'localhost is the pod itself and cannot be captured:
                          write another name'
                        rule: '!(''localhost'' in self)'
                      - message: 'an IP address is called without looking up a name,
                          and cannot be captured: write a name'
                        rule: self.all(name, name.matches('[a-z-]'))
                    maxSessions:
                      description: 'Most sessions at once. Beyond that, each new one
                        ends the session that was idle for the longest time. Default:
                        16384.'
                      maximum: 1048576
                      minimum: 1
                      type: integer
                    name:
                      description: Names the listener in logs, metrics and errors.
                      maxLength: 63
                      minLength: 1
                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                      type: string
                    port:
                      description: Port to listen on.
                      maximum: 65535
                      minimum: 1
                      type: integer
                    service:
                      description: |-
                        Captures a Service: the names that applications know it by lead to this listener, so that their URLs stay. Leave
                        address and port out. Other ports of the Service are passed on unchanged. Only in mode
                        Native, and for pods that are created from then on.
                      nullable: true
                      properties:
                        name:
                          description: Name of the Service.
                          maxLength: 63
                          minLength: 1
                          pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                          type: string
                        namespace:
                          description: |-
                            Namespace of the Service; by default the policy's. Another one must consent with the annotation
                            `sidecar.io/export-to`.
                          maxLength: 63
                          minLength: 1
                          nullable: true
                          pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                          type: string
                        port:
                          anyOf:
                          - {}
                          - {}
                          description: Port of the Service, by number or by name,
                            as its clients would use it.
                          maxLength: 63
                          maximum: 65535
                          minimum: 1
                          pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                          x-kubernetes-int-or-string: true
                      required:
                      - name
                      - namespace
                      - port
                      type: object
                    sessionTimeout:
                      description: 'A client''s datagrams go to one backend until
                        nothing has moved for this time. Default: 1m.'
                      maxLength: 32
                      pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                      type: string
                      x-kubernetes-validations:
                      - message: sessionTimeout must be longer than zero
                        rule: self.matches('[1-9]')
                    trafficDistribution:
                      description: |-
                        Whether backends in the pod's zone are preferred. Auto: if their Service asks for it with its own
                        trafficDistribution. PreferSameZone: always. None: never. Default: Auto.
                      enum:
                      - Auto
                      - PreferSameZone
                      - None
                      type: string
                  required:
                  - name
                  type: object
                  x-kubernetes-validations:
                  - message: 'a listener with service or hostnames has an address
                      in each pod: remove address'
                    rule: '!(has(self.service) || has(self.hostnames)) || (has(self.address)
                      ? self.address : ''127.0.0.1'') == ''127.0.0.1'''
                  - message: 'a listener with service has the names and the port of
                      that: remove hostnames and port'
                    rule: '!has(self.service) || !(has(self.hostnames) || has(self.port))'
                  - message: port is required, unless service is set, which has its
                      own
                    rule: has(self.port) != has(self.service)
                  - message: 'backends is required, unless service or hostnames is
                      set: traffic goes there then'
                    rule: has(self.backends) || has(self.service) || has(self.hostnames)
                  - message: 'health.postgres, health.mysql and health.redis are only
                      for tcp listeners: use udp or http, or a connect'
                    rule: '!has(self.health) || !(has(self.health.postgres) || has(self.health.mysql)
                      || has(self.health.redis))'
                maxItems: 16
                type: array
                x-kubernetes-list-map-keys:
                - name
                x-kubernetes-list-type: map
                x-kubernetes-validations:
                - message: 'two listeners must not have the same address and port:
                    change one of them'
                  rule: 'self.all(a, has(a.service) || has(a.hostnames) || self.exists_one(b,
                    !has(b.service) && !has(b.hostnames) && a.port == b.port && ((has(a.address)
                    ? a.address : ''127.0.0.1'') == (has(b.address) ? b.address :
                    ''127.0.0.1'') || (has(a.address) ? a.address : ''127.0.0.1'')
                    in [''0.0.0.0'', ''::''] || (has(b.address) ? b.address : ''127.0.0.1'')
                    in [''0.0.0.0'', ''::''])))'
                - message: 'two listeners must not capture the same name and port:
                    remove one of them'
                  rule: self.all(a, (!has(a.service) || self.exists_one(b, has(b.service)
                    && a.service == b.service)) && (!has(a.hostnames) || self.exists_one(b,
                    has(b.hostnames) && a.port == b.port && a.hostnames == b.hostnames)))
            type: object
            x-kubernetes-validations:
            - message: 'the Unix socket of a listener must be in a volume of the pod:
                add the volume to injection.volumeMounts'
              rule: '!has(self.http) || self.http.all(l, !(has(l.address) ? l.address
                : ''127.0.0.1'').startsWith(''unix:'') || self.injection.volumeMounts.exists(m,
                (has(l.address) ? l.address : ''127.0.0.1'').startsWith(''unix:''
                + m.mountPath + ''/'')))'
            - message: 'the Unix socket of a listener must be in a volume of the pod:
                add the volume to injection.volumeMounts'
              rule: '!has(self.tcp) || self.tcp.all(l, !(has(l.address) ? l.address
                : ''127.0.0.1'').startsWith(''unix:'') || self.injection.volumeMounts.exists(m,
                (has(l.address) ? l.address : ''127.0.0.1'').startsWith(''unix:''
                + m.mountPath + ''/'')))'
            - message: 'a tcp and an http listener must not have the same address
                and port: change one of them'
              rule: '!has(self.http) || !has(self.tcp) || self.http.all(a, has(a.service)
                || has(a.hostnames) || self.tcp.all(b, has(b.service) || has(b.hostnames)
                || (has(a.port) && has(b.port) ? a.port != b.port || ((has(a.address)
                ? a.address : ''127.0.0.1'') != (has(b.address) ? b.address : ''127.0.0.1'')
                && !((has(a.address) ? a.address : ''127.0.0.1'') in [''0.0.0.0'',
                ''::'']) && !((has(b.address) ? b.address : ''127.0.0.1'') in [''0.0.0.0'',
                ''::''])) : (has(a.address) ? a.address : ''127.0.0.1'') != (has(b.address)
                ? b.address : ''127.0.0.1''))))'
            - message: listeners of http, tcp and udp must have different names
              rule: '!has(self.http) || ((!has(self.tcp) || self.tcp.all(b, !self.http.exists(a,
                a.name == b.name))) && (!has(self.udp) || self.udp.all(b, !self.http.exists(a,
                a.name == b.name))))'
            - message: listeners of http, tcp and udp must have different names
              rule: '!has(self.tcp) || !has(self.udp) || self.tcp.all(a, !self.udp.exists(b,
                a.name == b.name))'
            - message: 'a listener must not use kv.port or 15471, which the key-value
                store needs: change the listener''s port, or kv.port'
              rule: '!has(self.kv) || !has(self.http) || self.http.all(l, !has(l.port)
                || has(l.hostnames) || (l.port != 15471 && (l.port != self.kv.port
                || !((has(l.address) ? l.address : ''127.0.0.1'') in [''127.0.0.1'',
                ''0.0.0.0'', ''::'']))))'
            - message: 'a listener must not use kv.port or 15471, which the key-value
                store needs: change the listener''s port, or kv.port'
              rule: '!has(self.kv) || !has(self.tcp) || self.tcp.all(l, !has(l.port)
                || has(l.hostnames) || (l.port != 15471 && (l.port != self.kv.port
                || !((has(l.address) ? l.address : ''127.0.0.1'') in [''127.0.0.1'',
                ''0.0.0.0'', ''::'']))))'
            - message: 'kv.snapshot.mountPath must be in a volume that the sidecar
                can write to: add the volume to injection.volumeMounts'
              rule: '!has(self.kv) || !has(self.kv.snapshot) || self.injection.volumeMounts.exists(m,
                !(has(m.readOnly) ? m.readOnly : false) && (self.kv.snapshot.mountPath
                + ''/'').startsWith(m.mountPath + ''/''))'
            - message: 'injection.resources.limits.memory must be at least 32Mi more
                than kv.maxSize: raise the limit, or lower maxSize'
              rule: '!has(self.kv) || !has(self.injection.resources.limits.memory)
                || quantity(string(self.injection.resources.limits.memory)).compareTo(quantity(string(self.kv.maxSize)).add(quantity(''32Mi'')))
                >= 0'
            - message: 'a file with a key needs the key-value store: add kv'
              rule: '!has(self.files) || has(self.kv) || self.files.items.all(i, !has(i.key)
                && (!has(i.template) || i.template.values.all(v, !has(v.key))))'
          status:
            description: What the operator last saw and did.
            nullable: true
            properties:
              conditions:
                default: []
                description: |-
                  Accepted, ResolvedRefs, Programmed and Ready; Healthy, Enforced and Replaced unless they are True, and Conflicted
                  if it is True. Each has a message with the remedy.
                items:
                  description: Condition contains details for one aspect of the current
                    state of this API Resource.
                  properties:
                    lastTransitionTime:
                      description: lastTransitionTime is the last time the condition
                        transitioned from one status to another. This should be when
                        the underlying condition changed.  If that is not known, then
                        using the time when the API field changed is acceptable.
                      format: date-time
                      type: string
                    message:
                      description: message is a human readable message indicating
                        details about the transition. This may be an empty string.
                      type: string
                    observedGeneration:
                      description: observedGeneration represents the .metadata.generation
                        that the condition was set based upon. For instance, if .metadata.generation
                        is currently 12, but the .status.conditions[x].observedGeneration
                        is 9, the condition is out of date with respect to the current
                        state of the instance.
                      format: int64
                      type: integer
                    reason:
                      description: reason contains a programmatic identifier indicating
                        the reason for the condition's last transition. Producers
                        of specific condition types may define expected values and
                        meanings for this field, and whether the values are considered
                        a guaranteed API. The value should be a CamelCase string.
                        This field may not be empty.
                      type: string
                    status:
                      description: status of the condition, one of True, False, Unknown.
                      type: string
                    type:
                      description: type of condition in CamelCase or in foo.example.com/CamelCase.
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                maxItems: 16
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              observedGeneration:
                description: '`metadata.generation` of the policy that this status
                  describes.'
                format: int64
                nullable: true
                type: integer
              pods:
                default:
                  current: 0
                  matched: 0
                  missed: 0
                  outdated: 0
                description: Counts of the pods that this policy is chosen for.
                properties:
                  behind:
                    description: |-
                      Matched pods whose container is up to date, but which run another configuration: the condition Programmed says
                      why.
                    minimum: 0
                    type: integer
                  current:
                    default: 0
                    description: Matched pods whose sidecar is up to date and runs
                      the policy's configuration, as far as is known.
                    minimum: 0
                    type: integer
                  matched:
                    default: 0
                    description: Pods that this policy is chosen for.
                    minimum: 0
                    type: integer
                  missed:
                    default: 0
                    description: 'Matched pods without a sidecar, created before they
                      opted in or while injection was off: restart them.'
                    minimum: 0
                    type: integer
                  outdated:
                    default: 0
                    description: 'Matched pods whose sidecar differs from that of
                      new pods: restart them.'
                    minimum: 0
                    type: integer
                  unknown:
                    description: |-
                      Current pods that have not reported yet what they run, or cannot be reached: they are judged by their
                      annotations.
                    minimum: 0
                    type: integer
                type: object
              replacements:
                description: 'Pods that are being replaced, or cannot be, with injection.onMissed
                  or injection.onChange: Restart.'
                items:
                  description: A pod whose sidecar is not as the policy says, and
                    what came of replacing it.
                  properties:
                    controller:
                      description: That controller by its name, to see how many pods
                        it wants.
                      nullable: true
                      properties:
                        apiVersion:
                          description: API version of the object.
                          type: string
                        kind:
                          description: Kind of the object.
                          type: string
                        name:
                          description: Name of the object.
                          type: string
                      required:
                      - apiVersion
                      - kind
                      - name
                      type: object
                    different:
                      description: Those of them that were not as the policy said.
                      minimum: 0
                      type: integer
                    generation:
                      description: Generation of the policy.
                      format: int64
                      type: integer
                    message:
                      description: What the matter is, and what to do.
                      nullable: true
                      type: string
                    namespace:
                      description: Namespace of the pod.
                      type: string
                    owner:
                      description: Uid of the controller that puts another pod in
                        its place. Empty where there is none.
                      type: string
                    pod:
                      description: Name of the pod.
                      type: string
                    pods:
                      description: Pods that the owner had.
                      minimum: 0
                      type: integer
                    revision:
                      description: Revision of that controller's template, where its
                        pods name one.
                      type: string
                    shape:
                      description: Hash of the sidecar that new pods were to get.
                      type: string
                    since:
                      description: Since when it is so.
                      format: date-time
                      type: string
                    state:
                      description: |-
                        Evicting: it is evicted, and the next pod waits until its replacement is ready. Refused: the API server does not let it go yet. Unfit: its
                        replacement would be no better, or there would be none. Unchanged, Bare: its replacement came with the same sidecar, or with none, and the
                        owner's pods are left alone. Late: no replacement was ready in time.
                      enum:
                      - Unchanged
                      - Bare
                      - Late
                      - Unfit
                      - Refused
                      - Evicting
                      type: string
                    uid:
                      description: Uid of the pod.
                      type: string
                  required:
                  - different
                  - generation
                  - namespace
                  - owner
                  - pod
                  - pods
                  - revision
                  - shape
                  - since
                  - state
                  - uid
                  type: object
                maxItems: 1000
                type: array
                x-kubernetes-list-map-keys:
                - uid
                x-kubernetes-list-type: map
              rollout:
                description: State of the rollout of a new image, with injection.rollout.
                nullable: true
                properties:
                  completedSince:
                    description: Start of a sidecar with the next image whose pod
                      has completed. It counts as if it still ran, also when the pod
                      is deleted.
                    format: date-time
                    nullable: true
                    type: string
                  failed:
                    description: The pod whose sidecar failed, and how.
                    nullable: true
                    type: string
                  nextImage:
                    description: Image that is being tried, or was given up.
                    nullable: true
                    type: string
                  phase:
                    default: Stable
                    description: |-
                      Stable: there is no other image. Canary: some of the new pods get the next one. Approving: the window has
                      passed, and approvedImage has to name it. Halted: a sidecar with the next image failed, and no further pod
                      gets it.
                    enum:
                    - Stable
                    - Canary
                    - Approving
                    - Halted
                    type: string
                  since:
                    description: Time since which a sidecar with the next image runs.
                    format: date-time
                    nullable: true
                    type: string
                  stableImage:
                    default: ""
                    description: Image that all new pods get, or all except the first
                      ones.
                    type: string
                type: object
            type: object
        required:
        - spec
        title: SidecarPolicy
        type: object
        x-kubernetes-validations:
        - message: the name of a cluster policy must have at most 55 characters
          rule: self.metadata.name.size() <= 55
    served: true
    storage: true
    subresources:
      status: {}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: "sidecar-operator-policies-view"
  labels:
    app.kubernetes.io/name: "sidecar-operator"
    app.kubernetes.io/instance: "sidecar-operator"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: kubectl
    rbac.authorization.k8s.io/aggregate-to-view: "true"
rules:
- apiGroups: [sidecar.io]
  resources: [sidecarpolicies]
  verbs: [get, list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: "sidecar-operator-policies-edit"
  labels:
    app.kubernetes.io/name: "sidecar-operator"
    app.kubernetes.io/instance: "sidecar-operator"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: kubectl
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
rules:
- apiGroups: [sidecar.io]
  resources: [sidecarpolicies]
  verbs: [create, update, patch, delete, deletecollection]
---
# No escalate and no bind: what the operator grants to injected pods, it holds itself.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: "sidecar-operator"
  labels:
    app.kubernetes.io/name: "sidecar-operator"
    app.kubernetes.io/instance: "sidecar-operator"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: kubectl
rules:
- apiGroups: [sidecar.io]
  resources: [sidecarpolicies, clustersidecarpolicies]
  verbs: [get, list, watch]
- apiGroups: [sidecar.io]
  resources: [sidecarpolicies/status, clustersidecarpolicies/status]
  verbs: [patch]
# One ConfigMap a policy; get, list and watch are granted on to its pods, only for that ConfigMap.
- apiGroups: [""]
  resources: [configmaps]
  verbs: [get, list, watch, create, patch, delete]
# Granted on to the pods of a policy, in the namespaces of the Services that it names.
- apiGroups: [discovery.k8s.io]
  resources: [endpointslices]
  verbs: [get, list, watch]
- apiGroups: [""]
  resources: [endpoints]
  verbs: [get, list, watch]
- apiGroups: [rbac.authorization.k8s.io]
  resources: [roles, rolebindings]
  verbs: [get, list, watch, create, patch, delete]
- apiGroups: [""]
  resources: [pods, services, namespaces, nodes]
  verbs: [get, list, watch]
# Which CPU and memory a namespace lets a container have.
- apiGroups: [""]
  resources: [resourcequotas, limitranges]
  verbs: [get, list, watch]
# One for each key-value group, by which its pods find each other.
- apiGroups: [""]
  resources: [services]
  verbs: [create, patch, delete]
# Rules for the requests to captured Services, where the cluster has Gateway API, and what becomes of them. Grants let the
# routes of other namespaces lead to Services.
- apiGroups: [gateway.networking.k8s.io]
  resources: [httproutes, grpcroutes, referencegrants]
  verbs: [get, list, watch]
- apiGroups: [gateway.networking.k8s.io]
  resources: [httproutes/status, grpcroutes/status]
  verbs: [update]
- apiGroups: [events.k8s.io]
  resources: [events]
  verbs: [create, patch]
# Whose token a sidecar shows that asks for the certificate of its identity.
- apiGroups: [authentication.k8s.io]
  resources: [tokenreviews]
  verbs: [create]
# Only for caBundle.
- apiGroups: [admissionregistration.k8s.io]
  resources: [mutatingwebhookconfigurations]
  resourceNames: ["sidecar-operator"]
  verbs: [get, list, watch, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: "sidecar-operator"
  labels:
    app.kubernetes.io/name: "sidecar-operator"
    app.kubernetes.io/instance: "sidecar-operator"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: kubectl
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: "sidecar-operator"
subjects:
- kind: ServiceAccount
  name: "sidecar-operator"
  namespace: "sidecar-system"
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: "sidecar-operator"
  namespace: "sidecar-system"
  labels:
    app.kubernetes.io/name: "sidecar-operator"
    app.kubernetes.io/instance: "sidecar-operator"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: kubectl
rules:
# A create has no name yet that a rule could narrow.
- apiGroups: [""]
  resources: [secrets]
  verbs: [create]
# The CA of the identities, which is the operator's own also where cert-manager serves the webhook.
- apiGroups: [""]
  resources: [secrets]
  resourceNames: [sidecar-operator-identity]
  verbs: [get, update]
- apiGroups: [""]
  resources: [secrets]
  resourceNames: [sidecar-operator-certificates]
  verbs: [get, list, watch, update]
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  verbs: [create]
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  resourceNames: ["sidecar-operator"]
  verbs: [get, patch, update]
# Its uid, for the owner references of the Secret and the Lease: they go with the Deployment.
- apiGroups: [apps]
  resources: [deployments]
  resourceNames: ["sidecar-operator"]
  verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: "sidecar-operator"
  namespace: "sidecar-system"
  labels:
    app.kubernetes.io/name: "sidecar-operator"
    app.kubernetes.io/instance: "sidecar-operator"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: kubectl
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: "sidecar-operator"
subjects:
- kind: ServiceAccount
  name: "sidecar-operator"
  namespace: "sidecar-system"
---
apiVersion: v1
kind: Service
metadata:
  name: sidecar-operator-webhook
  namespace: "sidecar-system"
  labels:
    app.kubernetes.io/name: "sidecar-operator"
    app.kubernetes.io/instance: "sidecar-operator"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: kubectl
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/name: "sidecar-operator"
    app.kubernetes.io/instance: "sidecar-operator"
  ports:
  - name: webhook
    port: 443
    targetPort: webhook
    protocol: TCP
---
# A separate port and Service: sidecars that ask for certificates take no connection from the API server.
apiVersion: v1
kind: Service
metadata:
  name: sidecar-operator-identity
  namespace: "sidecar-system"
  labels:
    app.kubernetes.io/name: "sidecar-operator"
    app.kubernetes.io/instance: "sidecar-operator"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: kubectl
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/name: "sidecar-operator"
    app.kubernetes.io/instance: "sidecar-operator"
  ports:
  - name: identity
    port: 8443
    targetPort: identity
    protocol: TCP
---
apiVersion: v1
kind: Service
metadata:
  name: sidecar-operator-metrics
  namespace: "sidecar-system"
  labels:
    app.kubernetes.io/name: "sidecar-operator"
    app.kubernetes.io/instance: "sidecar-operator"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: kubectl
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/name: "sidecar-operator"
    app.kubernetes.io/instance: "sidecar-operator"
  ports:
  - name: http
    port: 8080
    targetPort: http
    protocol: TCP
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: "sidecar-operator"
  namespace: "sidecar-system"
  labels:
    app.kubernetes.io/name: "sidecar-operator"
    app.kubernetes.io/instance: "sidecar-operator"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: kubectl
spec:
  replicas: 2
  selector:
    matchLabels:
      app.kubernetes.io/name: "sidecar-operator"
      app.kubernetes.io/instance: "sidecar-operator"
  strategy:
    type: RollingUpdate
    rollingUpdate:
      # A replica goes only when its successor is ready: every admission request finds a replica.
      maxUnavailable: 0
      maxSurge: 1
  template:
    metadata:
      labels:
        app.kubernetes.io/instance: sidecar-operator
        app.kubernetes.io/managed-by: kubectl
        app.kubernetes.io/name: sidecar-operator
        app.kubernetes.io/version: 0.1.0
      annotations:
        kubectl.kubernetes.io/default-container: operator
    spec:
      serviceAccountName: "sidecar-operator"
      automountServiceAccountToken: true
      enableServiceLinks: false
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
      - name: operator
        image: sidecar-operator:0.1.0
        imagePullPolicy: IfNotPresent
        args:
        - run
        - --sidecar-image=sidecar:0.1.0
        - --webhook-address=[::]:10250
        - --admin-address=[::]:8080
        - --webhook-service=sidecar-operator-webhook
        - --webhook-configuration=sidecar-operator
        - --certificate-secret=sidecar-operator-certificates
        - --ca-validity=365d
        - --leaf-validity=7d
        - --identity-address=[::]:8443
        - --identity-service=sidecar-operator-identity
        - --identity-secret=sidecar-operator-identity
        - --identity-trust-domain=cluster.local
        - --identity-ca-validity=365d
        - --identity-certificate-validity=24h
        - --lease=sidecar-operator
        - --deployment=sidecar-operator
        - --log-level=info
        - --log-format=json
        env:
        - name: POD_NAME
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        - name: POD_NAMESPACE
          valueFrom:
            fieldRef:
              fieldPath: metadata.namespace
        ports:
        - name: webhook
          containerPort: 10250
          protocol: TCP
        - name: identity
          containerPort: 8443
          protocol: TCP
        - name: http
          containerPort: 8080
          protocol: TCP
        startupProbe:
          httpGet:
            path: /healthz
            port: http
          periodSeconds: 1
          failureThreshold: 60
        livenessProbe:
          httpGet:
            path: /healthz
            port: http
          periodSeconds: 10
          timeoutSeconds: 2
          failureThreshold: 3
        readinessProbe:
          httpGet:
            path: /readyz
            port: http
          periodSeconds: 2
          timeoutSeconds: 2
          failureThreshold: 2
        resources:
          limits:
            memory: 256Mi
          requests:
            cpu: 50m
            memory: 64Mi
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop:
            - ALL
      # The replicas of one revision are spread, so that a rollout does not count the ones that go.
      topologySpreadConstraints:
      - maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: ScheduleAnyway
        labelSelector:
          matchLabels:
            app.kubernetes.io/name: "sidecar-operator"
            app.kubernetes.io/instance: "sidecar-operator"
        matchLabelKeys:
        - pod-template-hash
      - maxSkew: 1
        topologyKey: topology.kubernetes.io/zone
        whenUnsatisfiable: ScheduleAnyway
        labelSelector:
          matchLabels:
            app.kubernetes.io/name: "sidecar-operator"
            app.kubernetes.io/instance: "sidecar-operator"
        matchLabelKeys:
        - pod-template-hash
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata:
  name: "sidecar-operator"
  labels:
    app.kubernetes.io/name: "sidecar-operator"
    app.kubernetes.io/instance: "sidecar-operator"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: kubectl
webhooks:
- name: inject.sidecar.io
  admissionReviewVersions:
  - v1
  # No caBundle: the operator writes that field and owns it.
  clientConfig:
    service:
      name: "sidecar-operator-webhook"
      namespace: "sidecar-system"
      path: /inject
      port: 443
  # Only pods that are to have a sidecar come here, so that only they are refused while no replica responds.
  failurePolicy: Fail
  matchPolicy: Equivalent
  reinvocationPolicy: IfNeeded
  sideEffects: None
  timeoutSeconds: 5
  # An update of a pod is never held up: it could not be deleted.
  rules:
  - apiGroups:
    - ""
    apiVersions:
    - v1
    operations:
    - CREATE
    resources:
    - pods
    scope: Namespaced
  namespaceSelector:
    matchExpressions:
    - key: kubernetes.io/metadata.name
      operator: NotIn
      values:
      - kube-system
      - sidecar-system
    - key: sidecar.io/enforcement
      operator: NotIn
      values:
      - warn
  matchConditions:
  - name: opted-in
    expression: >-
      'sidecar.io/inject' in object.metadata.?annotations.orValue({})
      && object.metadata.annotations['sidecar.io/inject'] != 'false'
  - name: not-a-mirror-pod
    expression: >-
      !('kubernetes.io/config.mirror' in object.metadata.?annotations.orValue({}))
- name: inject-warn.sidecar.io
  admissionReviewVersions:
  - v1
  # No caBundle: the operator writes that field and owns it.
  clientConfig:
    service:
      name: "sidecar-operator-webhook"
      namespace: "sidecar-system"
      path: /inject/warn
      port: 443
  # Only pods that are to have a sidecar come here, so that only they are refused while no replica responds.
  failurePolicy: Ignore
  matchPolicy: Equivalent
  reinvocationPolicy: IfNeeded
  sideEffects: None
  timeoutSeconds: 5
  # An update of a pod is never held up: it could not be deleted.
  rules:
  - apiGroups:
    - ""
    apiVersions:
    - v1
    operations:
    - CREATE
    resources:
    - pods
    scope: Namespaced
  namespaceSelector:
    matchExpressions:
    - key: kubernetes.io/metadata.name
      operator: NotIn
      values:
      - kube-system
      - sidecar-system
    - key: sidecar.io/enforcement
      operator: In
      values:
      - warn
  matchConditions:
  - name: opted-in
    expression: >-
      'sidecar.io/inject' in object.metadata.?annotations.orValue({})
      && object.metadata.annotations['sidecar.io/inject'] != 'false'
  - name: not-a-mirror-pod
    expression: >-
      !('kubernetes.io/config.mirror' in object.metadata.?annotations.orValue({}))
- name: inject-namespace.sidecar.io
  admissionReviewVersions:
  - v1
  # No caBundle: the operator writes that field and owns it.
  clientConfig:
    service:
      name: "sidecar-operator-webhook"
      namespace: "sidecar-system"
      path: /inject/namespace
      port: 443
  # Only pods that are to have a sidecar come here, so that only they are refused while no replica responds.
  failurePolicy: Fail
  matchPolicy: Equivalent
  reinvocationPolicy: IfNeeded
  sideEffects: None
  timeoutSeconds: 5
  # An update of a pod is never held up: it could not be deleted.
  rules:
  - apiGroups:
    - ""
    apiVersions:
    - v1
    operations:
    - CREATE
    resources:
    - pods
    scope: Namespaced
  namespaceSelector:
    matchExpressions:
    - key: kubernetes.io/metadata.name
      operator: NotIn
      values:
      - kube-system
      - sidecar-system
    - key: sidecar.io/enforcement
      operator: NotIn
      values:
      - warn
    - key: sidecar.io/inject
      operator: In
      values:
      - enabled
  matchConditions:
  - name: says-nothing
    expression: >-
      !('sidecar.io/inject' in object.metadata.?annotations.orValue({}))
      || ('sidecar.io/injected-policy' in object.metadata.annotations
      && object.metadata.annotations['sidecar.io/inject'] == 'true')
  - name: not-a-mirror-pod
    expression: >-
      !('kubernetes.io/config.mirror' in object.metadata.?annotations.orValue({}))
- name: inject-namespace-warn.sidecar.io
  admissionReviewVersions:
  - v1
  # No caBundle: the operator writes that field and owns it.
  clientConfig:
    service:
      name: "sidecar-operator-webhook"
      namespace: "sidecar-system"
      path: /inject/namespace/warn
      port: 443
  # Only pods that are to have a sidecar come here, so that only they are refused while no replica responds.
  failurePolicy: Ignore
  matchPolicy: Equivalent
  reinvocationPolicy: IfNeeded
  sideEffects: None
  timeoutSeconds: 5
  # An update of a pod is never held up: it could not be deleted.
  rules:
  - apiGroups:
    - ""
    apiVersions:
    - v1
    operations:
    - CREATE
    resources:
    - pods
    scope: Namespaced
  namespaceSelector:
    matchExpressions:
    - key: kubernetes.io/metadata.name
      operator: NotIn
      values:
      - kube-system
      - sidecar-system
    - key: sidecar.io/enforcement
      operator: In
      values:
      - warn
    - key: sidecar.io/inject
      operator: In
      values:
      - enabled
  matchConditions:
  - name: says-nothing
    expression: >-
      !('sidecar.io/inject' in object.metadata.?annotations.orValue({}))
      || ('sidecar.io/injected-policy' in object.metadata.annotations
      && object.metadata.annotations['sidecar.io/inject'] == 'true')
  - name: not-a-mirror-pod
    expression: >-
      !('kubernetes.io/config.mirror' in object.metadata.?annotations.orValue({}))
---
# A busy API server has a reserve for leader elections, which by default only those of kube-system may use.
apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: FlowSchema
metadata:
  name: sidecar-operator-leader-election
  labels:
    app.kubernetes.io/name: "sidecar-operator"
    app.kubernetes.io/instance: "sidecar-operator"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: kubectl
spec:
  priorityLevelConfiguration:
    name: leader-election
  # Before that of all ServiceAccounts, which has 9000.
  matchingPrecedence: 300
  distinguisherMethod:
    type: ByUser
  rules:
  - subjects:
    - kind: ServiceAccount
      serviceAccount:
        name: "sidecar-operator"
        namespace: "sidecar-system"
    resourceRules:
    - apiGroups: [coordination.k8s.io]
      resources: [leases]
      verbs: [get, create, patch, update]
      namespaces: ["sidecar-system"]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: "sidecar-operator"
  labels:
    app.kubernetes.io/name: "sidecar-operator"
    app.kubernetes.io/instance: "sidecar-operator"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: kubectl
spec:
  failurePolicy: Fail
  matchConstraints:
    matchPolicy: Equivalent
    namespaceSelector:
      matchExpressions:
      - key: kubernetes.io/metadata.name
        operator: NotIn
        values:
        - kube-system
        - sidecar-system
    resourceRules:
    - apiGroups:
      - ""
      apiVersions:
      - v1
      operations:
      - CREATE
      resources:
      - pods
      scope: Namespaced
  matchConditions:
  - name: opted-in
    expression: >-
      'sidecar.io/inject' in object.metadata.?annotations.orValue({})
      && object.metadata.annotations['sidecar.io/inject'] != 'false'
  - name: not-a-mirror-pod
    expression: >-
      !('kubernetes.io/config.mirror' in object.metadata.?annotations.orValue({}))
  variables:
  - name: native
    expression: >-
      object.spec.?initContainers.orValue([]).exists(c,
      c.name == 'sidecar'
      && c.?restartPolicy.orValue('') == 'Always'
      && c.?volumeMounts.orValue([]).exists(m, m.name == 'sidecar-config'))
  - name: ordinary
    expression: >-
      object.spec.containers.exists(c,
      c.name == 'sidecar'
      && c.?volumeMounts.orValue([]).exists(m, m.name == 'sidecar-config'))
  validations:
  - expression: variables.native || variables.ordinary
    reason: Forbidden
    message: >-
      the pod is annotated sidecar.io/inject, but has no container "sidecar" with its mount "sidecar-config".
      Another admission webhook removed it, or added the annotation after the sidecar's webhook had been asked,
      or MutatingWebhookConfiguration sidecar-operator is missing.
      Write the annotation in the pod's template, keep other webhooks from removing the container,
      or opt out with sidecar.io/inject: "false"
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: "sidecar-operator-namespace"
  labels:
    app.kubernetes.io/name: "sidecar-operator"
    app.kubernetes.io/instance: "sidecar-operator"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: kubectl
spec:
  failurePolicy: Fail
  matchConstraints:
    matchPolicy: Equivalent
    namespaceSelector:
      matchExpressions:
      - key: kubernetes.io/metadata.name
        operator: NotIn
        values:
        - kube-system
        - sidecar-system
      - key: sidecar.io/inject
        operator: In
        values:
        - enabled
    resourceRules:
    - apiGroups:
      - ""
      apiVersions:
      - v1
      operations:
      - CREATE
      resources:
      - pods
      scope: Namespaced
  matchConditions:
  - name: says-nothing
    expression: >-
      !('sidecar.io/inject' in object.metadata.?annotations.orValue({}))
      || ('sidecar.io/injected-policy' in object.metadata.annotations
      && object.metadata.annotations['sidecar.io/inject'] == 'true')
  - name: not-a-mirror-pod
    expression: >-
      !('kubernetes.io/config.mirror' in object.metadata.?annotations.orValue({}))
  variables:
  - name: native
    expression: >-
      object.spec.?initContainers.orValue([]).exists(c,
      c.name == 'sidecar'
      && c.?restartPolicy.orValue('') == 'Always'
      && c.?volumeMounts.orValue([]).exists(m, m.name == 'sidecar-config'))
  - name: ordinary
    expression: >-
      object.spec.containers.exists(c,
      c.name == 'sidecar'
      && c.?volumeMounts.orValue([]).exists(m, m.name == 'sidecar-config'))
  # The webhook has seen it, and no policy is for it.
  - name: bare
    expression: >-
      object.metadata.?annotations.orValue({})[?'sidecar.io/decision'].orValue('').startsWith('bare: ')
  validations:
  - expression: variables.native || variables.ordinary || variables.bare
    reason: Forbidden
    message: >-
      the pod's namespace has the label sidecar.io/inject=enabled, but the sidecar's webhook has not seen the pod:
      MutatingWebhookConfiguration sidecar-operator is missing, or another webhook removed what it wrote.
      Upgrade the chart, or opt out with sidecar.io/inject: "false"
---
# A label that is nearly right does nothing, and its writer gets a warning.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: sidecar-operator-labels
  labels:
    app.kubernetes.io/name: "sidecar-operator"
    app.kubernetes.io/instance: "sidecar-operator"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: kubectl
spec:
  failurePolicy: Ignore
  matchConstraints:
    resourceRules:
    - apiGroups:
      - ""
      apiVersions:
      - v1
      operations:
      - CREATE
      - UPDATE
      resources:
      - namespaces
      scope: Cluster
  validations:
  - expression: >-
      object.metadata.?labels.orValue({})[?'sidecar.io/enforcement'].orValue('') in ['warn', 'deny', 'enforce', '']
    message: label sidecar.io/enforcement has no effect with this value, write sidecar.io/enforcement=warn
  - expression: >-
      object.metadata.?labels.orValue({})[?'sidecar.io/inject'].orValue('') in ['enabled', 'disabled', 'false', 'no', 'off', '']
    message: label sidecar.io/inject has no effect with this value, write sidecar.io/inject=enabled
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: "sidecar-operator"
  labels:
    app.kubernetes.io/name: "sidecar-operator"
    app.kubernetes.io/instance: "sidecar-operator"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: kubectl
spec:
  policyName: "sidecar-operator"
  validationActions:
  - Deny
  matchResources:
    namespaceSelector:
      matchExpressions:
      - key: sidecar.io/enforcement
        operator: NotIn
        values:
        - warn
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: "sidecar-operator-warn"
  labels:
    app.kubernetes.io/name: "sidecar-operator"
    app.kubernetes.io/instance: "sidecar-operator"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: kubectl
spec:
  policyName: "sidecar-operator"
  validationActions:
  - Warn
  - Audit
  matchResources:
    namespaceSelector:
      matchExpressions:
      - key: sidecar.io/enforcement
        operator: In
        values:
        - warn
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: "sidecar-operator-namespace"
  labels:
    app.kubernetes.io/name: "sidecar-operator"
    app.kubernetes.io/instance: "sidecar-operator"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: kubectl
spec:
  policyName: "sidecar-operator-namespace"
  validationActions:
  - Deny
  matchResources:
    namespaceSelector:
      matchExpressions:
      - key: sidecar.io/enforcement
        operator: NotIn
        values:
        - warn
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: "sidecar-operator-namespace-warn"
  labels:
    app.kubernetes.io/name: "sidecar-operator"
    app.kubernetes.io/instance: "sidecar-operator"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: kubectl
spec:
  policyName: "sidecar-operator-namespace"
  validationActions:
  - Warn
  - Audit
  matchResources:
    namespaceSelector:
      matchExpressions:
      - key: sidecar.io/enforcement
        operator: In
        values:
        - warn
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: sidecar-operator-labels
  labels:
    app.kubernetes.io/name: "sidecar-operator"
    app.kubernetes.io/instance: "sidecar-operator"
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: kubectl
spec:
  policyName: sidecar-operator-labels
  validationActions:
  - Warn
