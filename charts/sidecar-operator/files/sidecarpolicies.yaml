apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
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
    - description: Whether the policy is accepted, resolved, applied and not rejected by any sidecar
      jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - description: Opted-in pods that this policy applies to
      jsonPath: .status.pods.matched
      name: Matched
      type: integer
    - description: Matched pods with an up-to-date sidecar and configuration
      jsonPath: .status.pods.current
      name: Current
      type: integer
    - description: Matched pods that have no sidecar and need a restart
      jsonPath: .status.pods.missed
      name: Missed
      type: integer
    - description: Rollout phase of a new sidecar image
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
        description: 'Injects and configures a sidecar in the pods of this namespace that are annotated sidecar.io/inject: "true".'
        properties:
          spec:
            allOf:
            - anyOf:
              - properties:
                  capture:
                    enum:
                    - 'any but empty: set or remove this key'
              - not:
                  properties:
                    capture:
                      not: {}
            - anyOf:
              - properties:
                  mesh:
                    enum:
                    - 'any but empty: set or remove this key'
              - not:
                  properties:
                    mesh:
                      not: {}
            description: Configures the sidecar for opted-in pods in this namespace.
            properties:
              awsCredentials:
                allOf:
                - anyOf:
                  - properties:
                      sessionPolicy:
                        enum:
                        - 'any but empty: set or remove this key'
                  - not:
                      properties:
                        sessionPolicy:
                          not: {}
                description: Temporary AWS or MinIO credentials for the pod's containers, instead of static secrets.
                nullable: true
                properties:
                  audience:
                    default: sts.amazonaws.com
                    description: Audience of the pod's ServiceAccount token.
                    maxLength: 253
                    minLength: 1
                    type: string
                  caSecret:
                    description: Secret with the CA certificates used to verify `sts`. Defaults to the Mozilla root CAs.
                    nullable: true
                    properties:
                      key:
                        default: ca.crt
                        description: Key in the Secret that holds the PEM certificates.
                        maxLength: 253
                        pattern: ^[-\w][-.\w]*$
                        type: string
                      name:
                        description: Name of the Secret.
                        maxLength: 253
                        pattern: ^[a-z0-9]+((-+|\.)[a-z0-9]+)*$
                        type: string
                    required:
                    - name
                    type: object
                  duration:
                    anyOf:
                    - enum:
                      - 1500ms, 5s, 1h30m...
                    - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                    default: 1h
                    description: Lifetime of the credentials, from 15m to 12h.
                    maxLength: 32
                    type: string
                  region:
                    description: Region of the application, such as `eu-central-1`, which selects the STS endpoint.
                    maxLength: 64
                    nullable: true
                    pattern: ^[a-z0-9]+(-+[a-z0-9]+)*$
                    type: string
                  roleArn:
                    description: Role to assume, such as `arn:aws:iam::123456789012:role/orders`.
                    maxLength: 2048
                    minLength: 20
                    nullable: true
                    pattern: ^arn:[-a-z0-9]+:[a-z0-9]+:[-a-z0-9]*:\d*:role/[-A-Za-z0-9+=,.@_/]+$
                    type: string
                  sessionPolicy:
                    description: JSON session policy that further restricts the role.
                    maxLength: 2048
                    minLength: 1
                    nullable: true
                    type: string
                  sts:
                    anyOf:
                    - enum:
                      - http(s)://HOST[:PORT][/PATH]
                    - pattern: ^https?://(\w([-\w]{0,61}\w)?(\.\w([-\w]{0,61}\w)?)*\.?|\[((([0-9A-Fa-f]{1,4}:){6}|::([0-9A-Fa-f]{1,4}:){0,5}|([0-9A-Fa-f]{1,4}:):([0-9A-Fa-f]{1,4}:){0,4}|([0-9A-Fa-f]{1,4}:){2}:([0-9A-Fa-f]{1,4}:){0,3}|([0-9A-Fa-f]{1,4}:){3}:([0-9A-Fa-f]{1,4}:){0,2}|([0-9A-Fa-f]{1,4}:){4}:([0-9A-Fa-f]{1,4}:)?|([0-9A-Fa-f]{1,4}:){5}:)([0-9A-Fa-f]{1,4}:[0-9A-Fa-f]{1,4}|(25[0-5]|(2[0-4]|1\d|[1-9])?\d)(\.(25[0-5]|(2[0-4]|1\d|[1-9])?\d)){3})|(([0-9A-Fa-f]{1,4}:){1,6}|:):[0-9A-Fa-f]{1,4}|(([0-9A-Fa-f]{1,4}:){1,7}|:):)\])(:(6553[0-5]|655[0-2]\d|65[0-4]\d{2}|6[0-4]\d{3}|[1-5]\d{4}|[1-9]\d{0,3}))?(/[!$-;=?-\[\]^_a-z~]*)?$
                    description: URL of the STS that exchanges the pod's token for credentials, such as a VPC endpoint or MinIO. Defaults to the endpoint for `region` in the role's partition.
                    maxLength: 2048
                    nullable: true
                    type: string
                type: object
                x-kubernetes-validations:
                - message: duration must be from 15m to 12h
                  rule: duration(self.duration)>=duration('15m')&&duration(self.duration)<=duration('12h')
              capture:
                description: How the sidecar intercepts traffic to Services. HostsFile adds their names to the pod's hosts file. Redirect installs kernel rules for their IPs, so the application can listen on the same ports; it uses the node agent if that is installed, and otherwise an init container with the `NET_ADMIN` capability. Defaults to Redirect with `mesh`. Otherwise it defaults to HostsFile, except for a name whose calls would then miss a listener's TLS.
                enum:
                - HostsFile
                - Redirect
                nullable: true
                type: string
              combine:
                description: Adds this policy's settings to selected pods whose sidecar is configured by another policy. On conflict, the other policy wins. A mesh is added even without this. If every policy that selects a pod sets `combine`, the first one is the main policy.
                type: boolean
              files:
                description: Configuration files that the sidecar keeps up to date, for applications that only read files.
                nullable: true
                properties:
                  items:
                    description: The files to manage.
                    items:
                      properties:
                        check:
                          description: Format to validate the content against. Defaults to no validation.
                          enum:
                          - Json
                          - Yaml
                          - Toml
                          - null
                          nullable: true
                          type: string
                        configMap:
                          description: Key of a ConfigMap in the policy's namespace.
                          nullable: true
                          properties:
                            key:
                              description: Key that holds the content.
                              maxLength: 253
                              pattern: ^[-\w][-.\w]*$
                              type: string
                            name:
                              description: Name of the ConfigMap or Secret.
                              maxLength: 253
                              pattern: ^[a-z0-9]+((-+|\.)[a-z0-9]+)*$
                              type: string
                          required:
                          - key
                          - name
                          type: object
                        key:
                          description: Key in the key-value store that holds the content.
                          maxLength: 1024
                          minLength: 1
                          nullable: true
                          type: string
                        maxSize:
                          anyOf:
                          - enum:
                            - 512Ki, 10Mi, 1.5Gi...
                          - multipleOf: 1
                            pattern: ^\d{1,9}(\.\d{1,9})?(k|M|G|T|Ki|Mi|Gi|Ti)?$
                          description: 'Maximum content size. Default: 1Mi.'
                          maxLength: 24
                          maximum: 999999999
                          minimum: 0
                          nullable: true
                          x-kubernetes-int-or-string: true
                        mode:
                          anyOf:
                          - enum:
                            - '''0400'' to ''0777'', in quotes'
                          - pattern: ^0[4-7][0-7]{2}$
                          description: File permissions, as a quoted string. Defaults to `"0644"`.
                          maxLength: 4
                          nullable: true
                          type: string
                        path:
                          description: Path of the file, relative to `mountPath` in a policy or `directory` in a configuration file.
                          maxLength: 200
                          pattern: ^\.?\w[-\w.]*(/\.?\w[-\w.]*)*/?$
                          type: string
                        reload:
                          description: 'How to notify the application when the file changes: by HTTP request or signal.'
                          nullable: true
                          properties:
                            method:
                              description: 'HTTP method of the request. Default: POST.'
                              enum:
                              - POST
                              - PUT
                              - GET
                              type: string
                            path:
                              description: Path of the request, such as `/-/reload`.
                              maxLength: 256
                              nullable: true
                              pattern: ^/[-\w.~!$&'()*+,;=:@%/?]*$
                              type: string
                            port:
                              description: Port on 127.0.0.1 to send the reload request to.
                              maximum: 65535
                              minimum: 1
                              nullable: true
                              type: integer
                            process:
                              description: Name of the process to signal, such as `nginx`.
                              maxLength: 255
                              minLength: 1
                              nullable: true
                              type: string
                            signal:
                              description: Signal to send.
                              enum:
                              - HUP
                              - USR1
                              - USR2
                              - null
                              nullable: true
                              type: string
                            timeout:
                              anyOf:
                              - enum:
                                - 1500ms, 5s, 1h30m...
                              - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                              description: Timeout for the request, at least 1s. Defaults to `30s`.
                              maxLength: 32
                              nullable: true
                              type: string
                          type: object
                          x-kubernetes-validations:
                          - message: either port and path, or signal and process are required
                            rule: has(self.port)!=has(self.signal)&&has(self.port)==has(self.path)&&has(self.signal)==has(self.process)
                        secret:
                          description: Key of a Secret in the policy's namespace.
                          nullable: true
                          properties:
                            key:
                              description: Key that holds the content.
                              maxLength: 253
                              pattern: ^[-\w][-.\w]*$
                              type: string
                            name:
                              description: Name of the ConfigMap or Secret.
                              maxLength: 253
                              pattern: ^[a-z0-9]+((-+|\.)[a-z0-9]+)*$
                              type: string
                          required:
                          - key
                          - name
                          type: object
                        template:
                          description: Template that combines values from keys, ConfigMaps and Secrets.
                          nullable: true
                          properties:
                            quietPeriod:
                              anyOf:
                              - enum:
                                - 1500ms, 5s, 1h30m...
                              - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                              description: Delays an update until no value has changed for this long, so that related changes take effect together.
                              maxLength: 32
                              nullable: true
                              type: string
                            text:
                              description: Jinja template.
                              maxLength: 65536
                              minLength: 1
                              type: string
                            values:
                              description: Template variables.
                              items:
                                properties:
                                  configMap:
                                    description: Key of a ConfigMap in the policy's namespace.
                                    nullable: true
                                    properties:
                                      key:
                                        description: Key that holds the content.
                                        maxLength: 253
                                        pattern: ^[-\w][-.\w]*$
                                        type: string
                                      name:
                                        description: Name of the ConfigMap or Secret.
                                        maxLength: 253
                                        pattern: ^[a-z0-9]+((-+|\.)[a-z0-9]+)*$
                                        type: string
                                    required:
                                    - key
                                    - name
                                    type: object
                                  default:
                                    description: Value to use while the source does not exist.
                                    maxLength: 65536
                                    nullable: true
                                    type: string
                                  key:
                                    description: Key in the key-value store that holds the value.
                                    maxLength: 1024
                                    minLength: 1
                                    nullable: true
                                    type: string
                                  name:
                                    description: Variable name in the template.
                                    maxLength: 63
                                    pattern: ^[A-Za-z_]\w*$
                                    type: string
                                  prefix:
                                    description: Key prefix in the key-value store.
                                    maxLength: 1024
                                    minLength: 1
                                    nullable: true
                                    type: string
                                  secret:
                                    description: Key of a Secret in the policy's namespace.
                                    nullable: true
                                    properties:
                                      key:
                                        description: Key that holds the content.
                                        maxLength: 253
                                        pattern: ^[-\w][-.\w]*$
                                        type: string
                                      name:
                                        description: Name of the ConfigMap or Secret.
                                        maxLength: 253
                                        pattern: ^[a-z0-9]+((-+|\.)[a-z0-9]+)*$
                                        type: string
                                    required:
                                    - key
                                    - name
                                    type: object
                                required:
                                - name
                                type: object
                                x-kubernetes-validations:
                                - message: a value needs exactly one of key, prefix, configMap and secret
                                  rule: '[has(self.key),has(self.prefix),has(self.configMap),has(self.secret)].exists_one(set,set)'
                                - message: 'default cannot be used with prefix, which is an empty map if it has no keys: remove default'
                                  rule: '!has(self.prefix)||!has(self.default)'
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
                      - message: exactly one of key, configMap, secret and template is required
                        rule: '[has(self.key),has(self.configMap),has(self.secret),has(self.template)].exists_one(set,set)'
                      - message: 'a path that ends with a slash is a directory of all keys with a prefix, so key is required: set key, or use a file name'
                        rule: has(self.key)||!self.path.endsWith('/')
                      - message: maxSize must be greater than 0 and at most 1Mi, the size limit of values and ConfigMaps
                        rule: '[(has(self.maxSize)?self.maxSize:''1Mi'')].all(most,quantity(string(most)).compareTo(quantity(''1Mi''))<=0&&string(most).matches(''[1-9]''))'
                    maxItems: 64
                    minItems: 1
                    type: array
                    x-kubernetes-list-map-keys:
                    - path
                    x-kubernetes-list-type: map
                  mountPath:
                    description: Directory where the files are mounted read-only in the pod's containers.
                    maxLength: 200
                    minLength: 2
                    pattern: ^(/[-\w@%+=][-\w.@%+=]*)+$
                    type: string
                  startTimeout:
                    anyOf:
                    - enum:
                      - 1500ms, 5s, 1h30m...
                    - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                    default: 30s
                    description: How long startup waits for missing files; `0s` disables waiting.
                    maxLength: 32
                    type: string
                required:
                - items
                - mountPath
                type: object
                x-kubernetes-validations:
                - message: 'mountPath must not hide a system directory: choose another one, such as /config'
                  rule: '!(self.mountPath in[''/bin'',''/etc'',''/lib'',''/lib64'',''/run'',''/sbin'',''/usr'',''/var'',''/var/run''])&&![''/dev'',''/proc'',''/sys''].exists(d,(self.mountPath+''/'').startsWith(d+''/''))'
                - message: startTimeout must be at most 9m
                  rule: duration(self.startTimeout)<=duration('9m')
                - message: 'a file''s path must not be a parent directory of another file: change one of the paths'
                  rule: self.items.all(a,!self.items.exists(b,b.path.startsWith(a.path+'/')))
              http:
                default: []
                description: HTTP listeners that the sidecar opens for the application.
                items:
                  allOf:
                  - anyOf:
                    - properties:
                        authentication:
                          enum:
                          - 'any but empty: set or remove this key'
                    - not:
                        properties:
                          authentication:
                            not: {}
                  - anyOf:
                    - properties:
                        maxBodySize:
                          enum:
                          - 'any but empty: set or remove this key'
                    - not:
                        properties:
                          maxBodySize:
                            not: {}
                  - anyOf:
                    - properties:
                        rateLimits:
                          enum:
                          - 'any but empty: set or remove this key'
                    - not:
                        properties:
                          rateLimits:
                            not: {}
                  - anyOf:
                    - properties:
                        routes:
                          enum:
                          - 'any but empty: set or remove this key'
                    - not:
                        properties:
                          routes:
                            not: {}
                  - anyOf:
                    - properties:
                        tls:
                          enum:
                          - 'any but empty: set or remove this key'
                    - not:
                        properties:
                          tls:
                            not: {}
                  - anyOf:
                    - properties:
                        trustedProxies:
                          enum:
                          - 'any but empty: set or remove this key'
                    - not:
                        properties:
                          trustedProxies:
                            not: {}
                  properties:
                    accessLog:
                      description: Logs one line per request to standard output.
                      nullable: true
                      properties:
                        errorsOnly:
                          description: 'Logs only failures: a status of 400 or above, a missing or truncated response, or a failed check.'
                          type: boolean
                        format:
                          description: 'Log format. Default: Json.'
                          enum:
                          - Json
                          - Text
                          type: string
                        of:
                          description: 'Events to log: requests, health checks or both. Defaults to `Requests`.'
                          enum:
                          - Requests
                          - Checks
                          - All
                          type: string
                        redact:
                          description: Additional query parameters to redact, matched case-insensitively.
                          items:
                            maxLength: 64
                            minLength: 1
                            type: string
                          maxItems: 16
                          type: array
                        sampleOneIn:
                          description: 'Logs one in this many requests, chosen at random. Default: 1.'
                          maximum: 1000000
                          minimum: 1
                          type: integer
                        statuses:
                          description: Logs only requests whose status matches one of these codes or ranges, such as `500-599`. Defaults to all requests.
                          items:
                            anyOf:
                            - enum:
                              - 404, 200-299...
                            - multipleOf: 1
                              pattern: ^[1-5]\d{2}(-[1-5]\d{2})?$
                            maxLength: 7
                            maximum: 599
                            minimum: 100
                            x-kubernetes-int-or-string: true
                          maxItems: 16
                          type: array
                          x-kubernetes-validations:
                          - message: a range must be ascending, with the smaller code first, as in 200-299
                            rule: self.all(entry,[entry].all(range,string(range).size()<7||string(range).substring(0,3)<=string(range).substring(4)))
                      type: object
                    address:
                      anyOf:
                      - enum:
                        - an IP address without a port, such as 0.0.0.0
                      - pattern: ^((22[0-3]|2[01]\d|1\d{2}|[1-9]\d?)(\.(25[0-5]|(2[0-4]|1\d|[1-9])?\d)){3}|0\.0\.0\.0|::|::1|unix:/[-\w./@%+=]*[-\w.@%+=])$
                      description: 'Address to listen on. Default: 127.0.0.1.'
                      maxLength: 112
                      type: string
                    authentication:
                      allOf:
                      - anyOf:
                        - properties:
                            allow:
                              enum:
                              - 'any but empty: set or remove this key'
                        - not:
                            properties:
                              allow:
                                not: {}
                      description: Authenticates and authorizes clients.
                      nullable: true
                      properties:
                        allow:
                          description: Authorization rules. Defaults to all authenticated clients.
                          items:
                            allOf:
                            - anyOf:
                              - properties:
                                  claims:
                                    enum:
                                    - 'any but empty: set or remove this key'
                              - not:
                                  properties:
                                    claims:
                                      not: {}
                            - anyOf:
                              - properties:
                                  names:
                                    enum:
                                    - 'any but empty: set or remove this key'
                              - not:
                                  properties:
                                    names:
                                      not: {}
                            properties:
                              claims:
                                description: Claims that must all match.
                                items:
                                  properties:
                                    claim:
                                      description: Claim name, such as `groups`.
                                      maxLength: 256
                                      minLength: 1
                                      type: string
                                    values:
                                      description: The claim must equal one of these values, or be a list that contains one.
                                      items:
                                        maxLength: 512
                                        minLength: 1
                                        type: string
                                      maxItems: 32
                                      minItems: 1
                                      type: array
                                  required:
                                  - claim
                                  - values
                                  type: object
                                maxItems: 8
                                minItems: 1
                                nullable: true
                                type: array
                              names:
                                description: 'Client names to allow: API key or Basic user names, token subjects (`sub`), or certificate common names, DNS names, URIs and email addresses. Defaults to any name.'
                                items:
                                  maxLength: 253
                                  minLength: 1
                                  type: string
                                maxItems: 64
                                minItems: 1
                                nullable: true
                                type: array
                            type: object
                            x-kubernetes-validations:
                            - message: names or claims are required
                              rule: (has(self.names)&&size(self.names)>0)||(has(self.claims)&&size(self.claims)>0)
                          maxItems: 16
                          minItems: 1
                          nullable: true
                          type: array
                        apiKeys:
                          description: Authenticates clients by an API key in a header.
                          nullable: true
                          properties:
                            header:
                              description: 'Header that carries the API key. Default: X-Api-Key.'
                              maxLength: 128
                              pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                              type: string
                            secret:
                              description: 'Secret with one client per line: a name, a space, and an API key of at least 16 characters.'
                              properties:
                                key:
                                  description: 'Key in the Secret that holds the API keys. Default: keys.'
                                  maxLength: 253
                                  pattern: ^[-\w][-.\w]*$
                                  type: string
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  pattern: ^[a-z0-9]+((-+|\.)[a-z0-9]+)*$
                                  type: string
                              required:
                              - name
                              type: object
                          required:
                          - secret
                          type: object
                        basic:
                          description: Authenticates clients by HTTP Basic authentication.
                          nullable: true
                          properties:
                            secret:
                              description: 'Secret in `htpasswd -B` format, with one user per line: a name, a colon, and a bcrypt password hash.'
                              properties:
                                key:
                                  description: 'Key in the Secret that holds the htpasswd data. Default: auth.'
                                  maxLength: 253
                                  pattern: ^[-\w][-.\w]*$
                                  type: string
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  pattern: ^[a-z0-9]+((-+|\.)[a-z0-9]+)*$
                                  type: string
                              required:
                              - name
                              type: object
                          required:
                          - secret
                          type: object
                        clientCertificates:
                          description: 'Authenticates clients by a certificate verified against the listener''s `tls.clientCa`, or by their identity if the listener sets `tls.identity`. Default: false.'
                          type: boolean
                        external:
                          description: Sends requests that no other method authenticated to an external service.
                          nullable: true
                          properties:
                            responseHeaders:
                              description: Response headers to copy from the service to the backend request.
                              items:
                                maxLength: 128
                                pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                                type: string
                              maxItems: 16
                              type: array
                            timeout:
                              anyOf:
                              - enum:
                                - 1500ms, 5s, 1h30m...
                              - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                              description: 'Timeout for the service''s response, at most 1m. Default: 5s.'
                              maxLength: 32
                              type: string
                            tls:
                              description: TLS settings for an HTTPS URL. Defaults to the system trust store (the Mozilla root CAs in the sidecar image). See the policy reference.
                              nullable: true
                              properties:
                                caSecret:
                                  nullable: true
                                  properties:
                                    key:
                                      maxLength: 253
                                      pattern: ^[-\w][-.\w]*$
                                      type: string
                                    name:
                                      maxLength: 253
                                      pattern: ^[a-z0-9]+((-+|\.)[a-z0-9]+)*$
                                      type: string
                                  required:
                                  - name
                                  type: object
                                clientCertificateSecret:
                                  nullable: true
                                  properties:
                                    name:
                                      maxLength: 253
                                      pattern: ^[a-z0-9]+((-+|\.)[a-z0-9]+)*$
                                      type: string
                                  required:
                                  - name
                                  type: object
                                identity:
                                  nullable: true
                                  properties:
                                    accounts:
                                      items:
                                        anyOf:
                                        - enum:
                                          - NAMESPACE/ACCOUNT
                                        - pattern: ^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?/(\*|[a-z0-9]+((-+|\.)[a-z0-9]+)*)$
                                        maxLength: 317
                                        type: string
                                      maxItems: 64
                                      minItems: 1
                                      nullable: true
                                      type: array
                                  type: object
                                insecureSkipVerify:
                                  type: boolean
                                maxVersion:
                                  enum:
                                  - TLSv1.2
                                  - TLSv1.3
                                  type: string
                                minVersion:
                                  enum:
                                  - TLSv1.2
                                  - TLSv1.3
                                  type: string
                                serverName:
                                  maxLength: 253
                                  nullable: true
                                  pattern: ^\w([-\w]{0,61}\w)?(\.\w([-\w]{0,61}\w)?)*\.?$
                                  type: string
                              type: object
                              x-kubernetes-validations:
                              - message: 'caSecret cannot be used with insecureSkipVerify, which disables verification: remove one of them'
                                rule: '!(has(self.insecureSkipVerify)?self.insecureSkipVerify:false)||!has(self.caSecret)'
                              - message: minVersion must not be newer than maxVersion
                                rule: '!has(self.minVersion)||!has(self.maxVersion)||self.minVersion<=self.maxVersion'
                              - message: 'identity cannot be used with caSecret, clientCertificateSecret or insecureSkipVerify: remove them'
                                rule: '!has(self.identity)||!(has(self.caSecret)||has(self.clientCertificateSecret)||(has(self.insecureSkipVerify)?self.insecureSkipVerify:false))'
                            url:
                              anyOf:
                              - enum:
                                - http(s)://HOST[:PORT][/PATH]
                              - pattern: ^https?://(\w([-\w]{0,61}\w)?(\.\w([-\w]{0,61}\w)?)*\.?|\[((([0-9A-Fa-f]{1,4}:){6}|::([0-9A-Fa-f]{1,4}:){0,5}|([0-9A-Fa-f]{1,4}:):([0-9A-Fa-f]{1,4}:){0,4}|([0-9A-Fa-f]{1,4}:){2}:([0-9A-Fa-f]{1,4}:){0,3}|([0-9A-Fa-f]{1,4}:){3}:([0-9A-Fa-f]{1,4}:){0,2}|([0-9A-Fa-f]{1,4}:){4}:([0-9A-Fa-f]{1,4}:)?|([0-9A-Fa-f]{1,4}:){5}:)([0-9A-Fa-f]{1,4}:[0-9A-Fa-f]{1,4}|(25[0-5]|(2[0-4]|1\d|[1-9])?\d)(\.(25[0-5]|(2[0-4]|1\d|[1-9])?\d)){3})|(([0-9A-Fa-f]{1,4}:){1,6}|:):[0-9A-Fa-f]{1,4}|(([0-9A-Fa-f]{1,4}:){1,7}|:):)\])(:(6553[0-5]|655[0-2]\d|65[0-4]\d{2}|6[0-4]\d{3}|[1-5]\d{4}|[1-9]\d{0,3}))?(/[!$-;=?-\[\]^_a-z~]*)?$
                              description: URL of the service.
                              maxLength: 2048
                              type: string
                          required:
                          - url
                          type: object
                          x-kubernetes-validations:
                          - message: tls needs an https URL
                            rule: '!has(self.tls)||self.url.startsWith(''https://'')'
                          - message: 'tls.identity is only for backends of sites and TCP listeners: remove it'
                            rule: '!has(self.tls)||!has(self.tls.identity)'
                          - message: timeout must be longer than zero, and at most 1m
                            rule: duration((has(self.timeout)?self.timeout:'5s'))>duration('0s')&&duration((has(self.timeout)?self.timeout:'5s'))<=duration('1m')
                        jwt:
                          allOf:
                          - anyOf:
                            - properties:
                                algorithms:
                                  enum:
                                  - 'any but empty: set or remove this key'
                            - not:
                                properties:
                                  algorithms:
                                    not: {}
                          description: Authenticates clients by a JSON Web Token (JWT).
                          nullable: true
                          properties:
                            algorithms:
                              description: Accepted signature algorithms. Defaults to all supported algorithms.
                              items:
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
                              minItems: 1
                              nullable: true
                              type: array
                            audiences:
                              description: Accepted values of the token's `aud` claim.
                              items:
                                maxLength: 512
                                minLength: 1
                                type: string
                              maxItems: 16
                              type: array
                            claimHeaders:
                              description: Claims to forward to the backend as headers.
                              items:
                                properties:
                                  claim:
                                    description: Claim name, such as `sub`.
                                    maxLength: 256
                                    minLength: 1
                                    type: string
                                  header:
                                    description: Name of the header.
                                    maxLength: 128
                                    pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                                    type: string
                                required:
                                - claim
                                - header
                                type: object
                              maxItems: 16
                              type: array
                            forward:
                              description: 'Whether to forward the token to the backend. Default: true.'
                              type: boolean
                            header:
                              description: 'Header that carries the token. Default: Authorization.'
                              maxLength: 128
                              pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                              type: string
                            issuer:
                              description: Required value of the token's `iss` claim.
                              maxLength: 512
                              minLength: 1
                              type: string
                            jwks:
                              description: The issuer's signing keys.
                              properties:
                                refresh:
                                  anyOf:
                                  - enum:
                                    - 1500ms, 5s, 1h30m...
                                  - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                                  description: 'Interval between fetches of `url`, from 10s to 24h. Default: 5m.'
                                  maxLength: 32
                                  type: string
                                secret:
                                  description: Secret with the key set.
                                  nullable: true
                                  properties:
                                    key:
                                      description: 'Key in the Secret that holds the JSON key set. Default: jwks.json.'
                                      maxLength: 253
                                      pattern: ^[-\w][-.\w]*$
                                      type: string
                                    name:
                                      description: Name of the Secret.
                                      maxLength: 253
                                      pattern: ^[a-z0-9]+((-+|\.)[a-z0-9]+)*$
                                      type: string
                                  required:
                                  - name
                                  type: object
                                tls:
                                  description: TLS settings for an HTTPS URL. Defaults to the system trust store (the Mozilla root CAs in the sidecar image). See the policy reference.
                                  nullable: true
                                  properties:
                                    caSecret:
                                      nullable: true
                                      properties:
                                        key:
                                          maxLength: 253
                                          pattern: ^[-\w][-.\w]*$
                                          type: string
                                        name:
                                          maxLength: 253
                                          pattern: ^[a-z0-9]+((-+|\.)[a-z0-9]+)*$
                                          type: string
                                      required:
                                      - name
                                      type: object
                                    clientCertificateSecret:
                                      nullable: true
                                      properties:
                                        name:
                                          maxLength: 253
                                          pattern: ^[a-z0-9]+((-+|\.)[a-z0-9]+)*$
                                          type: string
                                      required:
                                      - name
                                      type: object
                                    identity:
                                      nullable: true
                                      properties:
                                        accounts:
                                          items:
                                            anyOf:
                                            - enum:
                                              - NAMESPACE/ACCOUNT
                                            - pattern: ^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?/(\*|[a-z0-9]+((-+|\.)[a-z0-9]+)*)$
                                            maxLength: 317
                                            type: string
                                          maxItems: 64
                                          minItems: 1
                                          nullable: true
                                          type: array
                                      type: object
                                    insecureSkipVerify:
                                      type: boolean
                                    maxVersion:
                                      enum:
                                      - TLSv1.2
                                      - TLSv1.3
                                      type: string
                                    minVersion:
                                      enum:
                                      - TLSv1.2
                                      - TLSv1.3
                                      type: string
                                    serverName:
                                      maxLength: 253
                                      nullable: true
                                      pattern: ^\w([-\w]{0,61}\w)?(\.\w([-\w]{0,61}\w)?)*\.?$
                                      type: string
                                  type: object
                                  x-kubernetes-validations:
                                  - message: 'caSecret cannot be used with insecureSkipVerify, which disables verification: remove one of them'
                                    rule: '!(has(self.insecureSkipVerify)?self.insecureSkipVerify:false)||!has(self.caSecret)'
                                  - message: minVersion must not be newer than maxVersion
                                    rule: '!has(self.minVersion)||!has(self.maxVersion)||self.minVersion<=self.maxVersion'
                                  - message: 'identity cannot be used with caSecret, clientCertificateSecret or insecureSkipVerify: remove them'
                                    rule: '!has(self.identity)||!(has(self.caSecret)||has(self.clientCertificateSecret)||(has(self.insecureSkipVerify)?self.insecureSkipVerify:false))'
                                url:
                                  anyOf:
                                  - enum:
                                    - http(s)://HOST[:PORT][/PATH]
                                  - pattern: ^https?://(\w([-\w]{0,61}\w)?(\.\w([-\w]{0,61}\w)?)*\.?|\[((([0-9A-Fa-f]{1,4}:){6}|::([0-9A-Fa-f]{1,4}:){0,5}|([0-9A-Fa-f]{1,4}:):([0-9A-Fa-f]{1,4}:){0,4}|([0-9A-Fa-f]{1,4}:){2}:([0-9A-Fa-f]{1,4}:){0,3}|([0-9A-Fa-f]{1,4}:){3}:([0-9A-Fa-f]{1,4}:){0,2}|([0-9A-Fa-f]{1,4}:){4}:([0-9A-Fa-f]{1,4}:)?|([0-9A-Fa-f]{1,4}:){5}:)([0-9A-Fa-f]{1,4}:[0-9A-Fa-f]{1,4}|(25[0-5]|(2[0-4]|1\d|[1-9])?\d)(\.(25[0-5]|(2[0-4]|1\d|[1-9])?\d)){3})|(([0-9A-Fa-f]{1,4}:){1,6}|:):[0-9A-Fa-f]{1,4}|(([0-9A-Fa-f]{1,4}:){1,7}|:):)\])(:(6553[0-5]|655[0-2]\d|65[0-4]\d{2}|6[0-4]\d{3}|[1-5]\d{4}|[1-9]\d{0,3}))?(/[!$-;=?-\[\]^_a-z~]*)?$
                                  description: URL of the key set.
                                  maxLength: 2048
                                  nullable: true
                                  type: string
                              type: object
                              x-kubernetes-validations:
                              - message: exactly one of secret and url is required
                                rule: has(self.secret)!=has(self.url)
                              - message: tls needs an https URL
                                rule: '!has(self.tls)||(has(self.url)&&self.url.startsWith(''https://''))'
                              - message: 'tls.identity is only for backends of sites and TCP listeners: remove it'
                                rule: '!has(self.tls)||!has(self.tls.identity)'
                              - message: refresh must be 10s to 24h
                                rule: duration((has(self.refresh)?self.refresh:'5m'))>=duration('10s')&&duration((has(self.refresh)?self.refresh:'5m'))<=duration('24h')
                            leeway:
                              anyOf:
                              - enum:
                                - 1500ms, 5s, 1h30m...
                              - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                              description: 'Allowed clock skew between the issuer and the sidecar. Default: 30s.'
                              maxLength: 32
                              type: string
                          required:
                          - issuer
                          - jwks
                          type: object
                          x-kubernetes-validations:
                          - message: leeway must be at most 10m
                            rule: duration((has(self.leeway)?self.leeway:'30s'))<=duration('10m')
                        oidc:
                          description: Authenticates users by OpenID Connect browser login.
                          nullable: true
                          properties:
                            apiRoutes:
                              description: Path prefixes, such as `/api`, where even a page navigation gets 401 instead of a login.
                              items:
                                anyOf:
                                - enum:
                                  - a path that starts with /
                                - pattern: ^/[!-~]*$
                                maxLength: 256
                                type: string
                              maxItems: 32
                              type: array
                            authorizationParameters:
                              description: Additional parameters of the authorization request, such as `prompt` or `audience`.
                              items:
                                properties:
                                  name:
                                    description: Name of the parameter.
                                    maxLength: 64
                                    minLength: 1
                                    type: string
                                  value:
                                    description: Value of the parameter, without URL encoding.
                                    maxLength: 1024
                                    type: string
                                required:
                                - name
                                - value
                                type: object
                              maxItems: 16
                              type: array
                            bearerTokens:
                              description: Accepts a JWT in Authorization in place of a session, with the same identity headers and `allow` rules.
                              nullable: true
                              properties:
                                audiences:
                                  description: Audiences to accept in the issuer's tokens, in addition to the client ID.
                                  items:
                                    maxLength: 256
                                    minLength: 1
                                    type: string
                                  maxItems: 16
                                  type: array
                                extraIssuers:
                                  description: Other issuers whose tokens are accepted.
                                  items:
                                    properties:
                                      audience:
                                        description: Audience that the issuer's tokens must have.
                                        maxLength: 256
                                        minLength: 1
                                        type: string
                                      issuer:
                                        anyOf:
                                        - enum:
                                          - http(s)://HOST[:PORT][/PATH]
                                        - pattern: ^https?://(\w([-\w]{0,61}\w)?(\.\w([-\w]{0,61}\w)?)*\.?|\[((([0-9A-Fa-f]{1,4}:){6}|::([0-9A-Fa-f]{1,4}:){0,5}|([0-9A-Fa-f]{1,4}:):([0-9A-Fa-f]{1,4}:){0,4}|([0-9A-Fa-f]{1,4}:){2}:([0-9A-Fa-f]{1,4}:){0,3}|([0-9A-Fa-f]{1,4}:){3}:([0-9A-Fa-f]{1,4}:){0,2}|([0-9A-Fa-f]{1,4}:){4}:([0-9A-Fa-f]{1,4}:)?|([0-9A-Fa-f]{1,4}:){5}:)([0-9A-Fa-f]{1,4}:[0-9A-Fa-f]{1,4}|(25[0-5]|(2[0-4]|1\d|[1-9])?\d)(\.(25[0-5]|(2[0-4]|1\d|[1-9])?\d)){3})|(([0-9A-Fa-f]{1,4}:){1,6}|:):[0-9A-Fa-f]{1,4}|(([0-9A-Fa-f]{1,4}:){1,7}|:):)\])(:(6553[0-5]|655[0-2]\d|65[0-4]\d{2}|6[0-4]\d{3}|[1-5]\d{4}|[1-9]\d{0,3}))?(/[!$-;=?-\[\]^_a-z~]*)?$
                                        description: Issuer URL.
                                        maxLength: 2048
                                        type: string
                                    required:
                                    - audience
                                    - issuer
                                    type: object
                                  maxItems: 16
                                  type: array
                              type: object
                            claimHeaders:
                              description: Claims to forward to the backend as headers, in addition to X-Forwarded-User (the `sub` claim), -Email, -Groups and -Preferred-Username.
                              items:
                                properties:
                                  claim:
                                    description: Claim name, such as `sub`.
                                    maxLength: 256
                                    minLength: 1
                                    type: string
                                  header:
                                    description: Name of the header.
                                    maxLength: 128
                                    pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                                    type: string
                                required:
                                - claim
                                - header
                                type: object
                              maxItems: 16
                              type: array
                            clientSecret:
                              description: Secret with the keys `client-id`, `client-secret` and `cookie-secret`.
                              properties:
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  pattern: ^[a-z0-9]+((-+|\.)[a-z0-9]+)*$
                                  type: string
                              required:
                              - name
                              type: object
                            cookieDomain:
                              description: Domain whose hosts share the session, such as example.com. Defaults to the host where the user logged in.
                              maxLength: 253
                              nullable: true
                              pattern: ^\w([-\w]{0,61}\w)?(\.\w([-\w]{0,61}\w)?)*\.?$
                              type: string
                            emailClaim:
                              description: Claim that holds the user's email address. Defaults to `email`.
                              maxLength: 256
                              minLength: 1
                              nullable: true
                              type: string
                            endpoints:
                              description: Overrides the discovered endpoints, for an issuer that browsers and pods reach at different addresses.
                              properties:
                                authorization:
                                  anyOf:
                                  - enum:
                                    - http(s)://HOST[:PORT][/PATH]
                                  - pattern: ^https?://(\w([-\w]{0,61}\w)?(\.\w([-\w]{0,61}\w)?)*\.?|\[((([0-9A-Fa-f]{1,4}:){6}|::([0-9A-Fa-f]{1,4}:){0,5}|([0-9A-Fa-f]{1,4}:):([0-9A-Fa-f]{1,4}:){0,4}|([0-9A-Fa-f]{1,4}:){2}:([0-9A-Fa-f]{1,4}:){0,3}|([0-9A-Fa-f]{1,4}:){3}:([0-9A-Fa-f]{1,4}:){0,2}|([0-9A-Fa-f]{1,4}:){4}:([0-9A-Fa-f]{1,4}:)?|([0-9A-Fa-f]{1,4}:){5}:)([0-9A-Fa-f]{1,4}:[0-9A-Fa-f]{1,4}|(25[0-5]|(2[0-4]|1\d|[1-9])?\d)(\.(25[0-5]|(2[0-4]|1\d|[1-9])?\d)){3})|(([0-9A-Fa-f]{1,4}:){1,6}|:):[0-9A-Fa-f]{1,4}|(([0-9A-Fa-f]{1,4}:){1,7}|:):)\])(:(6553[0-5]|655[0-2]\d|65[0-4]\d{2}|6[0-4]\d{3}|[1-5]\d{4}|[1-9]\d{0,3}))?(/[!$-;=?-\[\]^_a-z~]*)?$
                                  description: Authorization endpoint, which browsers open to log in.
                                  maxLength: 2048
                                  nullable: true
                                  type: string
                                endSession:
                                  anyOf:
                                  - enum:
                                    - http(s)://HOST[:PORT][/PATH]
                                  - pattern: ^https?://(\w([-\w]{0,61}\w)?(\.\w([-\w]{0,61}\w)?)*\.?|\[((([0-9A-Fa-f]{1,4}:){6}|::([0-9A-Fa-f]{1,4}:){0,5}|([0-9A-Fa-f]{1,4}:):([0-9A-Fa-f]{1,4}:){0,4}|([0-9A-Fa-f]{1,4}:){2}:([0-9A-Fa-f]{1,4}:){0,3}|([0-9A-Fa-f]{1,4}:){3}:([0-9A-Fa-f]{1,4}:){0,2}|([0-9A-Fa-f]{1,4}:){4}:([0-9A-Fa-f]{1,4}:)?|([0-9A-Fa-f]{1,4}:){5}:)([0-9A-Fa-f]{1,4}:[0-9A-Fa-f]{1,4}|(25[0-5]|(2[0-4]|1\d|[1-9])?\d)(\.(25[0-5]|(2[0-4]|1\d|[1-9])?\d)){3})|(([0-9A-Fa-f]{1,4}:){1,6}|:):[0-9A-Fa-f]{1,4}|(([0-9A-Fa-f]{1,4}:){1,7}|:):)\])(:(6553[0-5]|655[0-2]\d|65[0-4]\d{2}|6[0-4]\d{3}|[1-5]\d{4}|[1-9]\d{0,3}))?(/[!$-;=?-\[\]^_a-z~]*)?$
                                  description: Logout endpoint, which browsers open to sign out.
                                  maxLength: 2048
                                  nullable: true
                                  type: string
                                jwks:
                                  anyOf:
                                  - enum:
                                    - http(s)://HOST[:PORT][/PATH]
                                  - pattern: ^https?://(\w([-\w]{0,61}\w)?(\.\w([-\w]{0,61}\w)?)*\.?|\[((([0-9A-Fa-f]{1,4}:){6}|::([0-9A-Fa-f]{1,4}:){0,5}|([0-9A-Fa-f]{1,4}:):([0-9A-Fa-f]{1,4}:){0,4}|([0-9A-Fa-f]{1,4}:){2}:([0-9A-Fa-f]{1,4}:){0,3}|([0-9A-Fa-f]{1,4}:){3}:([0-9A-Fa-f]{1,4}:){0,2}|([0-9A-Fa-f]{1,4}:){4}:([0-9A-Fa-f]{1,4}:)?|([0-9A-Fa-f]{1,4}:){5}:)([0-9A-Fa-f]{1,4}:[0-9A-Fa-f]{1,4}|(25[0-5]|(2[0-4]|1\d|[1-9])?\d)(\.(25[0-5]|(2[0-4]|1\d|[1-9])?\d)){3})|(([0-9A-Fa-f]{1,4}:){1,6}|:):[0-9A-Fa-f]{1,4}|(([0-9A-Fa-f]{1,4}:){1,7}|:):)\])(:(6553[0-5]|655[0-2]\d|65[0-4]\d{2}|6[0-4]\d{3}|[1-5]\d{4}|[1-9]\d{0,3}))?(/[!$-;=?-\[\]^_a-z~]*)?$
                                  description: Key set for verifying tokens, which the sidecar fetches.
                                  maxLength: 2048
                                  nullable: true
                                  type: string
                                token:
                                  anyOf:
                                  - enum:
                                    - http(s)://HOST[:PORT][/PATH]
                                  - pattern: ^https?://(\w([-\w]{0,61}\w)?(\.\w([-\w]{0,61}\w)?)*\.?|\[((([0-9A-Fa-f]{1,4}:){6}|::([0-9A-Fa-f]{1,4}:){0,5}|([0-9A-Fa-f]{1,4}:):([0-9A-Fa-f]{1,4}:){0,4}|([0-9A-Fa-f]{1,4}:){2}:([0-9A-Fa-f]{1,4}:){0,3}|([0-9A-Fa-f]{1,4}:){3}:([0-9A-Fa-f]{1,4}:){0,2}|([0-9A-Fa-f]{1,4}:){4}:([0-9A-Fa-f]{1,4}:)?|([0-9A-Fa-f]{1,4}:){5}:)([0-9A-Fa-f]{1,4}:[0-9A-Fa-f]{1,4}|(25[0-5]|(2[0-4]|1\d|[1-9])?\d)(\.(25[0-5]|(2[0-4]|1\d|[1-9])?\d)){3})|(([0-9A-Fa-f]{1,4}:){1,6}|:):[0-9A-Fa-f]{1,4}|(([0-9A-Fa-f]{1,4}:){1,7}|:):)\])(:(6553[0-5]|655[0-2]\d|65[0-4]\d{2}|6[0-4]\d{3}|[1-5]\d{4}|[1-9]\d{0,3}))?(/[!$-;=?-\[\]^_a-z~]*)?$
                                  description: Token endpoint, which the sidecar calls.
                                  maxLength: 2048
                                  nullable: true
                                  type: string
                                userInfo:
                                  anyOf:
                                  - enum:
                                    - http(s)://HOST[:PORT][/PATH]
                                  - pattern: ^https?://(\w([-\w]{0,61}\w)?(\.\w([-\w]{0,61}\w)?)*\.?|\[((([0-9A-Fa-f]{1,4}:){6}|::([0-9A-Fa-f]{1,4}:){0,5}|([0-9A-Fa-f]{1,4}:):([0-9A-Fa-f]{1,4}:){0,4}|([0-9A-Fa-f]{1,4}:){2}:([0-9A-Fa-f]{1,4}:){0,3}|([0-9A-Fa-f]{1,4}:){3}:([0-9A-Fa-f]{1,4}:){0,2}|([0-9A-Fa-f]{1,4}:){4}:([0-9A-Fa-f]{1,4}:)?|([0-9A-Fa-f]{1,4}:){5}:)([0-9A-Fa-f]{1,4}:[0-9A-Fa-f]{1,4}|(25[0-5]|(2[0-4]|1\d|[1-9])?\d)(\.(25[0-5]|(2[0-4]|1\d|[1-9])?\d)){3})|(([0-9A-Fa-f]{1,4}:){1,6}|:):[0-9A-Fa-f]{1,4}|(([0-9A-Fa-f]{1,4}:){1,7}|:):)\])(:(6553[0-5]|655[0-2]\d|65[0-4]\d{2}|6[0-4]\d{3}|[1-5]\d{4}|[1-9]\d{0,3}))?(/[!$-;=?-\[\]^_a-z~]*)?$
                                  description: UserInfo endpoint, which the sidecar calls for claims that the ID token lacks.
                                  maxLength: 2048
                                  nullable: true
                                  type: string
                              type: object
                            forwardAccessToken:
                              description: Forwards the access token to the backend in X-Forwarded-Access-Token.
                              type: boolean
                            forwardIdToken:
                              description: Forwards the ID token to the backend as a `Bearer` token in Authorization.
                              type: boolean
                            groupsClaim:
                              description: Claim that holds the user's groups. Defaults to `groups`.
                              maxLength: 256
                              minLength: 1
                              nullable: true
                              type: string
                            issuer:
                              anyOf:
                              - enum:
                                - http(s)://HOST[:PORT][/PATH]
                              - pattern: ^https?://(\w([-\w]{0,61}\w)?(\.\w([-\w]{0,61}\w)?)*\.?|\[((([0-9A-Fa-f]{1,4}:){6}|::([0-9A-Fa-f]{1,4}:){0,5}|([0-9A-Fa-f]{1,4}:):([0-9A-Fa-f]{1,4}:){0,4}|([0-9A-Fa-f]{1,4}:){2}:([0-9A-Fa-f]{1,4}:){0,3}|([0-9A-Fa-f]{1,4}:){3}:([0-9A-Fa-f]{1,4}:){0,2}|([0-9A-Fa-f]{1,4}:){4}:([0-9A-Fa-f]{1,4}:)?|([0-9A-Fa-f]{1,4}:){5}:)([0-9A-Fa-f]{1,4}:[0-9A-Fa-f]{1,4}|(25[0-5]|(2[0-4]|1\d|[1-9])?\d)(\.(25[0-5]|(2[0-4]|1\d|[1-9])?\d)){3})|(([0-9A-Fa-f]{1,4}:){1,6}|:):[0-9A-Fa-f]{1,4}|(([0-9A-Fa-f]{1,4}:){1,7}|:):)\])(:(6553[0-5]|655[0-2]\d|65[0-4]\d{2}|6[0-4]\d{3}|[1-5]\d{4}|[1-9]\d{0,3}))?(/[!$-;=?-\[\]^_a-z~]*)?$
                              description: Issuer URL, exactly as the issuer reports it.
                              maxLength: 2048
                              type: string
                            pathPrefix:
                              description: Path under which the listener serves the login endpoints. Defaults to `/oauth2`.
                              maxLength: 128
                              minLength: 2
                              nullable: true
                              pattern: ^(/[\w.~-]+)+$
                              type: string
                            redirectHosts:
                              description: Additional hosts allowed as redirect targets after login or sign-out.
                              items:
                                maxLength: 253
                                pattern: ^(\*\.)?[a-z0-9_]([-a-z0-9_]{0,61}[a-z0-9_])?(\.[a-z0-9_]([-a-z0-9_]{0,61}[a-z0-9_])?)*(:(6553[0-5]|655[0-2]\d|65[0-4]\d{2}|6[0-4]\d{3}|[1-5]\d{4}|[1-9]\d{0,3}|\*))?$
                                type: string
                              maxItems: 64
                              type: array
                            redirectUrl:
                              anyOf:
                              - enum:
                                - http(s)://HOST[:PORT][/PATH]
                              - pattern: ^https?://(\w([-\w]{0,61}\w)?(\.\w([-\w]{0,61}\w)?)*\.?|\[((([0-9A-Fa-f]{1,4}:){6}|::([0-9A-Fa-f]{1,4}:){0,5}|([0-9A-Fa-f]{1,4}:):([0-9A-Fa-f]{1,4}:){0,4}|([0-9A-Fa-f]{1,4}:){2}:([0-9A-Fa-f]{1,4}:){0,3}|([0-9A-Fa-f]{1,4}:){3}:([0-9A-Fa-f]{1,4}:){0,2}|([0-9A-Fa-f]{1,4}:){4}:([0-9A-Fa-f]{1,4}:)?|([0-9A-Fa-f]{1,4}:){5}:)([0-9A-Fa-f]{1,4}:[0-9A-Fa-f]{1,4}|(25[0-5]|(2[0-4]|1\d|[1-9])?\d)(\.(25[0-5]|(2[0-4]|1\d|[1-9])?\d)){3})|(([0-9A-Fa-f]{1,4}:){1,6}|:):[0-9A-Fa-f]{1,4}|(([0-9A-Fa-f]{1,4}:){1,7}|:):)\])(:(6553[0-5]|655[0-2]\d|65[0-4]\d{2}|6[0-4]\d{3}|[1-5]\d{4}|[1-9]\d{0,3}))?(/[!$-;=?-\[\]^_a-z~]*)?$
                              description: URL that the issuer redirects to after login. Defaults to `/oauth2/callback` on the request's host.
                              maxLength: 2048
                              nullable: true
                              type: string
                            refresh:
                              anyOf:
                              - enum:
                                - 1500ms, 5s, 1h30m...
                              - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                              description: Interval at which the session and its claims are refreshed with the issuer, from 1m to 8760h.
                              maxLength: 32
                              nullable: true
                              type: string
                            scopes:
                              description: Scopes to request. Defaults to `[openid, email, profile]`.
                              items:
                                maxLength: 128
                                pattern: ^[^\x00-\x1F\x7F]+$
                                type: string
                              maxItems: 16
                              type: array
                            sessionLifetime:
                              anyOf:
                              - enum:
                                - 1500ms, 5s, 1h30m...
                              - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                              description: 'Time after which a user must log in again, from 1m to 8760h. Default: 168h.'
                              maxLength: 32
                              type: string
                            tls:
                              description: TLS settings for an HTTPS issuer. Defaults to the system trust store (the Mozilla root CAs in the sidecar image). See the policy reference.
                              nullable: true
                              properties:
                                caSecret:
                                  nullable: true
                                  properties:
                                    key:
                                      maxLength: 253
                                      pattern: ^[-\w][-.\w]*$
                                      type: string
                                    name:
                                      maxLength: 253
                                      pattern: ^[a-z0-9]+((-+|\.)[a-z0-9]+)*$
                                      type: string
                                  required:
                                  - name
                                  type: object
                                clientCertificateSecret:
                                  nullable: true
                                  properties:
                                    name:
                                      maxLength: 253
                                      pattern: ^[a-z0-9]+((-+|\.)[a-z0-9]+)*$
                                      type: string
                                  required:
                                  - name
                                  type: object
                                identity:
                                  nullable: true
                                  properties:
                                    accounts:
                                      items:
                                        anyOf:
                                        - enum:
                                          - NAMESPACE/ACCOUNT
                                        - pattern: ^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?/(\*|[a-z0-9]+((-+|\.)[a-z0-9]+)*)$
                                        maxLength: 317
                                        type: string
                                      maxItems: 64
                                      minItems: 1
                                      nullable: true
                                      type: array
                                  type: object
                                insecureSkipVerify:
                                  type: boolean
                                maxVersion:
                                  enum:
                                  - TLSv1.2
                                  - TLSv1.3
                                  type: string
                                minVersion:
                                  enum:
                                  - TLSv1.2
                                  - TLSv1.3
                                  type: string
                                serverName:
                                  maxLength: 253
                                  nullable: true
                                  pattern: ^\w([-\w]{0,61}\w)?(\.\w([-\w]{0,61}\w)?)*\.?$
                                  type: string
                              type: object
                              x-kubernetes-validations:
                              - message: 'caSecret cannot be used with insecureSkipVerify, which disables verification: remove one of them'
                                rule: '!(has(self.insecureSkipVerify)?self.insecureSkipVerify:false)||!has(self.caSecret)'
                              - message: minVersion must not be newer than maxVersion
                                rule: '!has(self.minVersion)||!has(self.maxVersion)||self.minVersion<=self.maxVersion'
                              - message: 'identity cannot be used with caSecret, clientCertificateSecret or insecureSkipVerify: remove them'
                                rule: '!has(self.identity)||!(has(self.caSecret)||has(self.clientCertificateSecret)||(has(self.insecureSkipVerify)?self.insecureSkipVerify:false))'
                          required:
                          - clientSecret
                          - issuer
                          type: object
                          x-kubernetes-validations:
                          - message: tls needs an https issuer
                            rule: '!has(self.tls)||self.issuer.startsWith(''https://'')'
                          - message: 'tls.identity is only for backends of sites and TCP listeners: remove it'
                            rule: '!has(self.tls)||!has(self.tls.identity)'
                          - message: scopes must include openid, or the issuer does not identify the user
                            rule: '!has(self.scopes)||''openid''in self.scopes'
                          - message: redirectUrl must have no query
                            rule: '!has(self.redirectUrl)||!self.redirectUrl.contains(''?'')'
                          - message: sessionLifetime and refresh must be 1m to 8760h
                            rule: duration((has(self.sessionLifetime)?self.sessionLifetime:'168h'))>=duration('1m')&&duration((has(self.sessionLifetime)?self.sessionLifetime:'168h'))<=duration('8760h')&&(!has(self.refresh)||(duration(self.refresh)>=duration('1m')&&duration(self.refresh)<=duration('8760h')))
                        public:
                          description: Requests that match any entry skip authentication.
                          items:
                            allOf:
                            - anyOf:
                              - properties:
                                  method:
                                    enum:
                                    - 'any but empty: set or remove this key'
                              - not:
                                  properties:
                                    method:
                                      not: {}
                            - anyOf:
                              - properties:
                                  path:
                                    enum:
                                    - 'any but empty: set or remove this key'
                              - not:
                                  properties:
                                    path:
                                      not: {}
                            properties:
                              method:
                                description: Method to match, in uppercase. Defaults to any method.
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
                                allOf:
                                - anyOf:
                                  - properties:
                                      value:
                                        enum:
                                        - 'any but empty: set or remove this key'
                                  - not:
                                      properties:
                                        value:
                                          not: {}
                                description: Path to match, without the query. Defaults to any path.
                                nullable: true
                                properties:
                                  type:
                                    description: How to compare the path. Defaults to `PathPrefix`.
                                    enum:
                                    - Exact
                                    - PathPrefix
                                    - RegularExpression
                                    type: string
                                  value:
                                    description: Path or regular expression to match. Defaults to `/`.
                                    maxLength: 128
                                    minLength: 1
                                    nullable: true
                                    type: string
                                type: object
                                x-kubernetes-validations:
                                - message: value must be a path that begins with /, without //, /../, query or fragment
                                  rule: (has(self.type)&&self.type=='RegularExpression')||!has(self.value)||(self.value.startsWith('/')&&!self.value.matches('//|/[.]{1,2}(/|$)|[#?]'))
                                - message: value must be a regular expression in RE2 syntax
                                  rule: '!has(self.type)||self.type!=''RegularExpression''||!has(self.value)||(''''.matches(self.value)?true:true)'
                            type: object
                            x-kubernetes-validations:
                            - message: a method or a path other than / is required, or every request would be public
                              rule: has(self.method)||(has(self.path)&&has(self.path.value)&&self.path.value!='/')||(has(self.path)&&has(self.path.type)&&self.path.type=='Exact')
                          maxItems: 32
                          type: array
                      type: object
                      x-kubernetes-validations:
                      - message: at least one of apiKeys, jwt, basic, oidc, external and clientCertificates is required
                        rule: has(self.apiKeys)||has(self.jwt)||has(self.basic)||has(self.oidc)||has(self.external)||(has(self.clientCertificates)?self.clientCertificates:false)
                      - message: apiKeys and jwt must use different headers
                        rule: '!has(self.apiKeys)||!has(self.jwt)||(has(self.apiKeys.header)?self.apiKeys.header:''X-Api-Key'').lowerAscii()!=(has(self.jwt.header)?self.jwt.header:''Authorization'').lowerAscii()'
                      - message: apiKeys must not use the Authorization header when basic is set
                        rule: '!has(self.apiKeys)||!has(self.basic)||(has(self.apiKeys.header)?self.apiKeys.header:''X-Api-Key'').lowerAscii()!=''authorization'''
                      - message: 'oidc and external cannot be used together: both handle requests without credentials'
                        rule: '!has(self.oidc)||!has(self.external)'
                      - message: claims need jwt or oidc, because only tokens have them
                        rule: has(self.jwt)||has(self.oidc)||!has(self.allow)||self.allow.all(rule,!has(rule.claims))
                    backendLimits:
                      description: Concurrency limits per backend, for this sidecar.
                      properties:
                        maxConnections:
                          description: Maximum open connections per backend, including idle ones. Defaults to unlimited.
                          maximum: 1000000
                          minimum: 1
                          nullable: true
                          type: integer
                        maxPending:
                          description: Per-backend limit on connections being established, and on requests waiting for those connections. Defaults to unlimited.
                          maximum: 1000000
                          minimum: 1
                          nullable: true
                          type: integer
                        maxRequests:
                          description: Maximum in-flight requests per backend. Defaults to unlimited.
                          maximum: 1000000
                          minimum: 1
                          nullable: true
                          type: integer
                      type: object
                    backends:
                      description: Sources of backends, short for one site named `main`.
                      items:
                        properties:
                          addresses:
                            description: Static addresses, `ip:port`, with ranges such as `10.9.0.{1...4}:9000`.
                            items:
                              anyOf:
                              - enum:
                                - 'IP:PORT or unix:/PATH; for a host name, use dns: {host, port}'
                              - pattern: ^([0-9{\[].*:|unix:)
                              maxLength: 80
                              not:
                                not:
                                  pattern: ^((((25[0-5]|(2[0-4]|1\d|[1-9])?\d)|\{(25[0-5]|(2[0-4]|1\d|[1-9])?\d)\.\.\.(25[0-5]|(2[0-4]|1\d|[1-9])?\d)\})(\.((25[0-5]|(2[0-4]|1\d|[1-9])?\d)|\{(25[0-5]|(2[0-4]|1\d|[1-9])?\d)\.\.\.(25[0-5]|(2[0-4]|1\d|[1-9])?\d)\})){3}|\[([0-9A-Fa-f]{0,4}:){2,8}([0-9A-Fa-f]{0,4}|(25[0-5]|(2[0-4]|1\d|[1-9])?\d)(\.(25[0-5]|(2[0-4]|1\d|[1-9])?\d)){3})\]):((6553[0-5]|655[0-2]\d|65[0-4]\d{2}|6[0-4]\d{3}|[1-5]\d{4}|[1-9]\d{0,3})|\{(6553[0-5]|655[0-2]\d|65[0-4]\d{2}|6[0-4]\d{3}|[1-5]\d{4}|[1-9]\d{0,3})\.\.\.(6553[0-5]|655[0-2]\d|65[0-4]\d{2}|6[0-4]\d{3}|[1-5]\d{4}|[1-9]\d{0,3})\})|unix:/[-\w./@%+=]*(\{\d{1,5}\.\.\.\d{1,5}\})?[-\w./@%+=]*[-\w.@%+=}])$
                              type: string
                            maxItems: 16
                            minItems: 1
                            nullable: true
                            type: array
                          dns:
                            description: The addresses of a DNS name, re-resolved when its TTL expires.
                            nullable: true
                            properties:
                              groupBy:
                                description: How addresses are grouped into backends. Defaults to `Address`.
                                enum:
                                - Address
                                - ReverseName
                                type: string
                              host:
                                anyOf:
                                - enum:
                                  - a host name alone
                                - pattern: ^\w([-\w]{0,61}\w)?(\.\w([-\w]{0,61}\w)?)*\.?$
                                description: DNS name to resolve.
                                maxLength: 253
                                type: string
                              port:
                                description: Port to use with each address.
                                maximum: 65535
                                minimum: 1
                                type: integer
                              record:
                                description: Record type. Defaults to `Addresses`.
                                enum:
                                - Addresses
                                - Srv
                                type: string
                              refresh:
                                anyOf:
                                - enum:
                                  - 1500ms, 5s, 1h30m...
                                - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                                description: Maximum time between lookups, regardless of the TTL. Defaults to `5m`.
                                maxLength: 32
                                nullable: true
                                type: string
                            required:
                            - host
                            type: object
                            x-kubernetes-validations:
                            - message: 'port is required for address records, and must be left out with record: Srv'
                              rule: has(self.port)!=(has(self.record)&&self.record=='Srv')
                          service:
                            description: The endpoints of a Kubernetes Service.
                            nullable: true
                            properties:
                              name:
                                anyOf:
                                - enum:
                                  - NAME alone, with the namespace in its own field
                                - pattern: ^[a-z0-9]+(-+[a-z0-9]+)*$
                                description: Name of the Service, such as `api`, without its namespace or domain.
                                maxLength: 63
                                type: string
                              namespace:
                                description: Namespace of the Service. Defaults to the policy's namespace.
                                maxLength: 63
                                nullable: true
                                pattern: ^[a-z0-9]+(-+[a-z0-9]+)*$
                                type: string
                              port:
                                anyOf:
                                - {}
                                - {}
                                description: Number or name of the Service port (not the target port). Defaults to the Service's only port.
                                maxLength: 63
                                maximum: 65535
                                minimum: 1
                                nullable: true
                                pattern: ^[a-z0-9]+(-+[a-z0-9]+)*$
                                x-kubernetes-int-or-string: true
                            required:
                            - name
                            type: object
                          weight:
                            description: 'Weight of each backend from this source, relative to the other backends of the site. Default: 1.'
                            maximum: 1000
                            minimum: 0
                            type: integer
                        type: object
                        x-kubernetes-validations:
                        - message: exactly one of service, addresses and dns is required
                          rule: '[has(self.service),has(self.addresses),has(self.dns)].exists_one(set,set)'
                      maxItems: 4
                      minItems: 1
                      type: array
                    balance:
                      description: 'Load balancing algorithm. Default: Adaptive.'
                      enum:
                      - Adaptive
                      - LeastRequest
                      - PeakEwma
                      - RoundRobin
                      - Random
                      - HeaderHash
                      - PathHash
                      type: string
                    cache:
                      allOf:
                      - anyOf:
                        - properties:
                            immutable:
                              enum:
                              - 'any but empty: set or remove this key'
                        - not:
                            properties:
                              immutable:
                                not: {}
                      description: Caches responses on local disk, in a nearby S3 bucket, or both.
                      nullable: true
                      properties:
                        addressing:
                          description: Bucket addressing style. Defaults to `Path`.
                          enum:
                          - Path
                          - VirtualHost
                          type: string
                        bucket:
                          description: Name of an existing bucket in the store.
                          maxLength: 63
                          nullable: true
                          pattern: ^[a-z0-9][-.a-z0-9]{1,61}[a-z0-9]$
                          type: string
                        caSecret:
                          description: Secret with the CA certificates used to verify the store. Defaults to the Mozilla root CAs.
                          nullable: true
                          properties:
                            key:
                              description: 'Key in the Secret that holds the PEM certificates. Default: ca.crt.'
                              maxLength: 253
                              pattern: ^[-\w][-.\w]*$
                              type: string
                            name:
                              description: Name of the Secret.
                              maxLength: 253
                              pattern: ^[a-z0-9]+((-+|\.)[a-z0-9]+)*$
                              type: string
                          required:
                          - name
                          type: object
                        capacity:
                          anyOf:
                          - enum:
                            - 512Ki, 10Mi, 1.5Gi...
                          - multipleOf: 1
                            pattern: ^\d{1,9}(\.\d{1,9})?(k|M|G|T|Ki|Mi|Gi|Ti)?$
                          description: Maximum total size of responses in the bucket; for the disk, use `local.capacity`. Defaults to `100Gi`.
                          maxLength: 24
                          maximum: 999999999
                          minimum: 0
                          nullable: true
                          x-kubernetes-int-or-string: true
                        credentialsSecret:
                          description: Secret with the bucket's credentials.
                          nullable: true
                          properties:
                            name:
                              description: Name of the Secret.
                              maxLength: 253
                              pattern: ^[a-z0-9]+((-+|\.)[a-z0-9]+)*$
                              type: string
                          required:
                          - name
                          type: object
                        endpoint:
                          anyOf:
                          - enum:
                            - http(s)://HOST[:PORT][/PATH]
                          - pattern: ^https?://(\w([-\w]{0,61}\w)?(\.\w([-\w]{0,61}\w)?)*\.?|\[((([0-9A-Fa-f]{1,4}:){6}|::([0-9A-Fa-f]{1,4}:){0,5}|([0-9A-Fa-f]{1,4}:):([0-9A-Fa-f]{1,4}:){0,4}|([0-9A-Fa-f]{1,4}:){2}:([0-9A-Fa-f]{1,4}:){0,3}|([0-9A-Fa-f]{1,4}:){3}:([0-9A-Fa-f]{1,4}:){0,2}|([0-9A-Fa-f]{1,4}:){4}:([0-9A-Fa-f]{1,4}:)?|([0-9A-Fa-f]{1,4}:){5}:)([0-9A-Fa-f]{1,4}:[0-9A-Fa-f]{1,4}|(25[0-5]|(2[0-4]|1\d|[1-9])?\d)(\.(25[0-5]|(2[0-4]|1\d|[1-9])?\d)){3})|(([0-9A-Fa-f]{1,4}:){1,6}|:):[0-9A-Fa-f]{1,4}|(([0-9A-Fa-f]{1,4}:){1,7}|:):)\])(:(6553[0-5]|655[0-2]\d|65[0-4]\d{2}|6[0-4]\d{3}|[1-5]\d{4}|[1-9]\d{0,3}))?(/[!$-;=?-\[\]^_a-z~]*)?$
                          description: URL of an S3-compatible store for a cache that pods share, such as `http://minio-cache.storage:9000`.
                          maxLength: 2048
                          nullable: true
                          type: string
                        fill:
                          description: Fetches only the missing parts of a signed range, with a key of the sidecar's own.
                          nullable: true
                          properties:
                            awsSigv4:
                              description: The key that signs those requests.
                              properties:
                                credentialsSecret:
                                  description: Secret with the signing credentials in the keys `accessKey` and `secretKey`. Defaults to the policy's `awsCredentials` or the pod's cloud identity.
                                  nullable: true
                                  properties:
                                    name:
                                      description: Name of the Secret.
                                      maxLength: 253
                                      pattern: ^[a-z0-9]+((-+|\.)[a-z0-9]+)*$
                                      type: string
                                  required:
                                  - name
                                  type: object
                                region:
                                  description: Signing region of the backends.
                                  maxLength: 64
                                  pattern: ^[a-z0-9]+(-+[a-z0-9]+)*$
                                  type: string
                              required:
                              - region
                              type: object
                          required:
                          - awsSigv4
                          type: object
                        fillMemory:
                          anyOf:
                          - enum:
                            - 512Ki, 10Mi, 1.5Gi...
                          - multipleOf: 1
                            pattern: ^\d{1,9}(\.\d{1,9})?(k|M|G|T|Ki|Mi|Gi|Ti)?$
                          description: 'Memory for responses being written to the disk, and again for those being written to the bucket. Default: 32Mi.'
                          maxLength: 24
                          maximum: 999999999
                          minimum: 0
                          nullable: true
                          x-kubernetes-int-or-string: true
                        group:
                          description: Pools the disks of the pods that have the same cache name and ServiceAccount.
                          nullable: true
                          properties:
                            members:
                              description: Makes the pods readers of another policy's group, which outlives them.
                              nullable: true
                              properties:
                                account:
                                  description: The ServiceAccount that a member must have. Defaults to the one in the same namespace whose name is `policy`.
                                  maxLength: 317
                                  nullable: true
                                  pattern: ^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?/(\*|[a-z0-9]+((-+|\.)[a-z0-9]+)*)$
                                  type: string
                                policy:
                                  description: The members' `cache.name`, which defaults to the name of their SidecarPolicy in the same namespace.
                                  maxLength: 253
                                  pattern: ^[a-z0-9]+((-+|\.)[a-z0-9]+)*$
                                  type: string
                              required:
                              - policy
                              type: object
                            port:
                              description: Port on the pod's IP for the other members. Defaults to 15474, plus one for each earlier listener that has a group.
                              maximum: 65535
                              minimum: 1
                              nullable: true
                              type: integer
                            readers:
                              description: ServiceAccounts besides the members' own that may read through the group.
                              items:
                                maxLength: 317
                                pattern: ^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?/(\*|[a-z0-9]+((-+|\.)[a-z0-9]+)*)$
                                type: string
                              maxItems: 64
                              type: array
                          type: object
                        immutable:
                          description: Limits `revalidateAfter` to the paths of objects that never change, such as `*.parquet` or `/models/*`.
                          items:
                            maxLength: 1024
                            pattern: ^[/*][^?#\s]*$
                            type: string
                          maxItems: 64
                          minItems: 1
                          nullable: true
                          type: array
                        kmsObjects:
                          description: How to handle KMS-encrypted objects. Defaults to `Bypass`.
                          enum:
                          - Bypass
                          - Allow
                          type: string
                        local:
                          description: The cache on local disk, whose files are not encrypted.
                          nullable: true
                          properties:
                            capacity:
                              anyOf:
                              - enum:
                                - 512Ki, 10Mi, 1.5Gi...
                              - multipleOf: 1
                                pattern: ^\d{1,9}(\.\d{1,9})?(k|M|G|T|Ki|Mi|Gi|Ti)?$
                              description: 'Maximum disk space, at least 1Mi. Default: 1Gi.'
                              maxLength: 24
                              maximum: 999999999
                              minimum: 0
                              nullable: true
                              x-kubernetes-int-or-string: true
                            directory:
                              description: Directory for the cache's files.
                              maxLength: 1024
                              minLength: 1
                              nullable: true
                              type: string
                          type: object
                        maxSize:
                          anyOf:
                          - enum:
                            - 512Ki, 10Mi, 1.5Gi...
                          - multipleOf: 1
                            pattern: ^\d{1,9}(\.\d{1,9})?(k|M|G|T|Ki|Mi|Gi|Ti)?$
                          description: 'Maximum size of a response in the bucket. Default: 4Gi.'
                          maxLength: 24
                          maximum: 999999999
                          minimum: 0
                          nullable: true
                          x-kubernetes-int-or-string: true
                        minSize:
                          anyOf:
                          - enum:
                            - 512Ki, 10Mi, 1.5Gi...
                          - multipleOf: 1
                            pattern: ^\d{1,9}(\.\d{1,9})?(k|M|G|T|Ki|Mi|Gi|Ti)?$
                          description: 'Minimum size of a response in the bucket. Default: 1Mi.'
                          maxLength: 24
                          maximum: 999999999
                          minimum: 0
                          nullable: true
                          x-kubernetes-int-or-string: true
                        name:
                          description: Name of the cache's group, and of its data on disk and in the bucket. Defaults to `kv.name`, or else the policy's name.
                          maxLength: 63
                          nullable: true
                          pattern: ^(cluster/)?[a-z0-9]+((-+|\.)[a-z0-9]+)*$
                          type: string
                        publicPrefixes:
                          description: Path prefixes, `/PATH` or `HOST/PATH`, that all clients may read.
                          items:
                            maxLength: 1024
                            pattern: ^([A-Za-z0-9][-A-Za-z0-9.]*)?/[^?#\s]*$
                            type: string
                          maxItems: 64
                          type: array
                        region:
                          description: 'Signing region for requests to the store. Default: us-east-1.'
                          maxLength: 64
                          minLength: 1
                          type: string
                        revalidateAfter:
                          anyOf:
                          - enum:
                            - 1500ms, 5s, 1h30m...
                          - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                          description: Time for which a client that a backend has allowed to read an object gets hits without another request to a backend. Defaults to `0s`.
                          maxLength: 32
                          nullable: true
                          type: string
                        timeout:
                          anyOf:
                          - enum:
                            - 1500ms, 5s, 1h30m...
                          - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                          description: 'Time to wait for the store''s first byte before falling back to a backend. Default: 250ms.'
                          maxLength: 32
                          type: string
                        zones:
                          description: Whether each zone of a group has its own copy. Defaults to `Separate` for AWS S3, else `Pooled`.
                          enum:
                          - Separate
                          - Pooled
                          type: string
                      type: object
                      x-kubernetes-validations:
                      - message: maxSize must be at most 4Gi, because an object is stored in one piece
                        rule: '[(has(self.maxSize)?self.maxSize:''4Gi'')].all(most,quantity(string(most)).compareTo(quantity(''4Gi''))<=0)'
                      - message: minSize must not be larger than maxSize
                        rule: '[(has(self.minSize)?self.minSize:''1Mi'')].all(least,[(has(self.maxSize)?self.maxSize:''4Gi'')].all(most,quantity(string(least)).compareTo(quantity(string(most)))<=0))'
                      - message: 'endpoint, bucket and credentialsSecret belong together: set all three, or none to cache only on local disk'
                        rule: has(self.endpoint)==has(self.bucket)&&has(self.bucket)==has(self.credentialsSecret)
                    downAnswer:
                      description: 'Response sent when no backend can serve a request. Default: Text.'
                      enum:
                      - Text
                      - BackendDown
                      type: string
                    forwardedHeaders:
                      description: 'Appends the client address to X-Forwarded-For, and sets X-Real-IP, X-Forwarded-Host and X-Forwarded-Proto if missing. Default: false.'
                      type: boolean
                    hashHeader:
                      description: 'Header to hash with `balance: HeaderHash`, such as `X-Tenant`.'
                      maxLength: 128
                      nullable: true
                      pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                      type: string
                    health:
                      description: Active health checks for the backends of all sites. Defaults to a TCP connect every 5s.
                      properties:
                        enabled:
                          description: Enables active health checks. Defaults to `true`.
                          type: boolean
                        expectedStatuses:
                          description: 'Status codes that count as healthy, each a code or a range such as `200-299`. Default: [200].'
                          items:
                            anyOf:
                            - enum:
                              - 404, 200-299...
                            - multipleOf: 1
                              pattern: ^[1-5]\d{2}(-[1-5]\d{2})?$
                            maxLength: 7
                            maximum: 599
                            minimum: 100
                            x-kubernetes-int-or-string: true
                          maxItems: 16
                          minItems: 1
                          type: array
                          x-kubernetes-validations:
                          - message: a range must be ascending, with the smaller code first, as in 200-299
                            rule: self.all(entry,[entry].all(range,string(range).size()<7||string(range).substring(0,3)<=string(range).substring(4)))
                        followRedirects:
                          description: Follows up to 10 redirects to the same backend.
                          type: boolean
                        grpc:
                          description: Checks the gRPC health service (`grpc.health.v1`) instead of `path`.
                          nullable: true
                          properties:
                            service:
                              description: Service to check, such as `shop.Orders`. Defaults to the whole server.
                              maxLength: 256
                              minLength: 1
                              nullable: true
                              type: string
                          type: object
                        healthyThreshold:
                          description: 'Number of consecutive successful checks that mark a backend up. Default: 1.'
                          maximum: 100
                          minimum: 1
                          type: integer
                        host:
                          anyOf:
                          - enum:
                            - HOST or HOST:PORT
                          - pattern: ^([\w.-]+|\[[0-9A-Fa-f:.]+\])(:\d{1,5})?$
                          description: Host header of the check, for servers with virtual hosts. Defaults to the backend's address.
                          maxLength: 259
                          nullable: true
                          type: string
                        hostByName:
                          description: If `host` is unset, uses the backend's DNS name as the Host header instead of its address.
                          type: boolean
                        initial:
                          description: State of a backend before its first check. Defaults to `Up`.
                          enum:
                          - Up
                          - Down
                          type: string
                        interval:
                          anyOf:
                          - enum:
                            - 1500ms, 5s, 1h30m...
                          - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                          description: 'Interval between checks of a backend. Default: 5s.'
                          maxLength: 32
                          type: string
                        jitterPercent:
                          description: 'Random jitter as a percentage of the interval, to spread out checks from many sidecars. Default: 10.'
                          maximum: 100
                          minimum: 0
                          type: integer
                        lastSitePath:
                          anyOf:
                          - enum:
                            - a path that starts with /
                          - pattern: ^/[!-~]*$
                          description: Overrides `path` for the last site in failover order, for example to apply a less strict check there.
                          maxLength: 1024
                          nullable: true
                          type: string
                        optimistic:
                          description: 'Skips periodic checks while a backend is healthy, and checks it only after a failed request. Default: false.'
                          type: boolean
                        panic:
                          description: 'Panic mode: if no site has a healthy backend, uses backends of the last site that fail checks but accept connections. Default: true.'
                          type: boolean
                        path:
                          anyOf:
                          - enum:
                            - a path that starts with /
                          - pattern: ^/[!-~]*$
                          description: Path for an HTTP GET, which must return one of `expectedStatuses`.
                          maxLength: 1024
                          nullable: true
                          type: string
                        port:
                          description: Port to send checks to. Defaults to the backend's port.
                          maximum: 65535
                          minimum: 1
                          nullable: true
                          type: integer
                        timeout:
                          anyOf:
                          - enum:
                            - 1500ms, 5s, 1h30m...
                          - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                          description: 'Timeout for each check. Default: 2s.'
                          maxLength: 32
                          type: string
                        unhealthyThreshold:
                          description: 'Number of consecutive failed checks that mark a backend down. Default: 3.'
                          maximum: 100
                          minimum: 1
                          type: integer
                      type: object
                      x-kubernetes-validations:
                      - message: interval and timeout must be longer than zero
                        rule: (has(self.interval)?self.interval:'5s').matches('[1-9]')&&(has(self.timeout)?self.timeout:'2s').matches('[1-9]')
                      - message: lastSitePath and host need path, because they apply to HTTP checks; grpc allows host but not path
                        rule: has(self.path)?!has(self.grpc):!has(self.lastSitePath)&&(has(self.grpc)||!has(self.host))
                    hedging:
                      description: Sends a late request to a second backend too, and uses the first answer. Defaults to on for a listener that has a `cache` or signs for S3, and otherwise off.
                      nullable: true
                      properties:
                        enabled:
                          description: 'Whether requests are hedged. Default: true.'
                          type: boolean
                        grpcMethods:
                          description: gRPC methods that are safe to run twice, such as `shop.Catalog/GetItem` or `shop.Search/*`.
                          items:
                            anyOf:
                            - enum:
                              - PACKAGE.SERVICE/METHOD or PACKAGE.SERVICE/*
                            - pattern: ^[A-Za-z_][\w.]*/(\*|[A-Za-z_]\w*)$
                            maxLength: 253
                            type: string
                          maxItems: 64
                          type: array
                          x-kubernetes-list-type: set
                      type: object
                    hostnames:
                      description: Intercepts traffic to an external host such as `db.example.com` on `port`.
                      items:
                        anyOf:
                        - enum:
                          - a lowercase host name without a port or wildcard
                        - pattern: ^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?(\.[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?)*$
                        maxLength: 253
                        type: string
                      maxItems: 1
                      minItems: 1
                      type: array
                      x-kubernetes-list-type: set
                      x-kubernetes-validations:
                      - message: 'localhost is the pod itself and cannot be captured: use another name'
                        rule: '!(''localhost''in self)'
                      - message: 'an IP address bypasses name resolution and cannot be captured: use a host name'
                        rule: self.all(name,name.matches('[a-z-]'))
                    http2:
                      description: Stream limits, flow-control windows and keepalive of HTTP/2 connections, from clients and to backends.
                      properties:
                        backendMaxConcurrentStreams:
                          description: Maximum concurrent streams per backend connection before another is opened. Defaults to `100`.
                          maximum: 65536
                          minimum: 1
                          nullable: true
                          type: integer
                        connectionWindow:
                          anyOf:
                          - enum:
                            - 512Ki, 10Mi, 1.5Gi...
                          - multipleOf: 1
                            pattern: ^\d{1,9}(\.\d{1,9})?(k|M|G|T|Ki|Mi|Gi|Ti)?$
                          description: Receive window of a client or backend connection, from 64Ki to 1Gi. Defaults to `8Mi`.
                          maxLength: 24
                          maximum: 999999999
                          minimum: 0
                          nullable: true
                          x-kubernetes-int-or-string: true
                        maxConcurrentStreams:
                          description: Maximum concurrent streams per client connection. Defaults to `4096`.
                          maximum: 65536
                          minimum: 1
                          nullable: true
                          type: integer
                        pingInterval:
                          anyOf:
                          - enum:
                            - 1500ms, 5s, 1h30m...
                          - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                          description: Sends a keepalive PING on a backend connection that has calls in flight and has been silent for this long; at least 1s.
                          maxLength: 32
                          nullable: true
                          type: string
                        pingTimeout:
                          anyOf:
                          - enum:
                            - 1500ms, 5s, 1h30m...
                          - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                          description: Closes the connection if a keepalive PING is not answered within this time. Defaults to `20s`.
                          maxLength: 32
                          nullable: true
                          type: string
                        streamWindow:
                          anyOf:
                          - enum:
                            - 512Ki, 10Mi, 1.5Gi...
                          - multipleOf: 1
                            pattern: ^\d{1,9}(\.\d{1,9})?(k|M|G|T|Ki|Mi|Gi|Ti)?$
                          description: Max stream receive window on client and backend connections, from 64Ki to 1Gi. Defaults to `4Mi`.
                          maxLength: 24
                          maximum: 999999999
                          minimum: 0
                          nullable: true
                          x-kubernetes-int-or-string: true
                      type: object
                      x-kubernetes-validations:
                      - message: streamWindow must be from 64Ki to 1Gi
                        rule: '!has(self.streamWindow)||[self.streamWindow].all(window,quantity(string(window)).compareTo(quantity(''64Ki''))>=0&&quantity(string(window)).compareTo(quantity(''1Gi''))<=0)'
                      - message: connectionWindow must be from 64Ki to 1Gi
                        rule: '!has(self.connectionWindow)||[self.connectionWindow].all(window,quantity(string(window)).compareTo(quantity(''64Ki''))>=0&&quantity(string(window)).compareTo(quantity(''1Gi''))<=0)'
                      - message: pingInterval must be at least 1s
                        rule: '!has(self.pingInterval)||duration(self.pingInterval)>=duration(''1s'')'
                      - message: pingTimeout must be greater than zero
                        rule: '!has(self.pingTimeout)||duration(self.pingTimeout)>duration(''0s'')'
                    maxBodySize:
                      anyOf:
                      - enum:
                        - 512Ki, 10Mi, 1.5Gi...
                      - multipleOf: 1
                        pattern: ^\d{1,9}(\.\d{1,9})?(k|M|G|T|Ki|Mi|Gi|Ti)?$
                      description: Maximum request body size, such as `10Mi`; 0 allows no body. Defaults to unlimited.
                      maxLength: 24
                      maximum: 999999999
                      minimum: 0
                      nullable: true
                      x-kubernetes-int-or-string: true
                    name:
                      description: Name of the listener in logs, metrics and errors.
                      maxLength: 63
                      pattern: ^[a-z0-9]+(-+[a-z0-9]+)*$
                      type: string
                    onClientClose:
                      description: 'How to handle a request whose client has half-closed the connection. Default: Answer.'
                      enum:
                      - Answer
                      - Cancel
                      type: string
                    outlierDetection:
                      description: Passive health checks.
                      properties:
                        baseEjectionTime:
                          anyOf:
                          - enum:
                            - 1500ms, 5s, 1h30m...
                          - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                          description: 'Duration of the first ejection. Default: 30s.'
                          maxLength: 32
                          type: string
                        consecutiveErrors:
                          description: 'Number of consecutive failures that eject a backend. Default: 5.'
                          maximum: 1000
                          minimum: 0
                          type: integer
                        maxEjectedPercent:
                          description: 'Maximum percentage of a site''s usable backends that can be ejected, rounded down. Default: 50.'
                          maximum: 100
                          minimum: 0
                          type: integer
                        maxEjectionTime:
                          anyOf:
                          - enum:
                            - 1500ms, 5s, 1h30m...
                          - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                          description: 'Maximum duration of an ejection. Default: 5m.'
                          maxLength: 32
                          type: string
                      type: object
                      x-kubernetes-validations:
                      - message: baseEjectionTime must be longer than zero and at most maxEjectionTime
                        rule: (has(self.baseEjectionTime)?self.baseEjectionTime:'30s').matches('[1-9]')&&duration((has(self.baseEjectionTime)?self.baseEjectionTime:'30s'))<=duration((has(self.maxEjectionTime)?self.maxEjectionTime:'5m'))
                    port:
                      description: Port to listen on.
                      maximum: 65535
                      minimum: 1
                      nullable: true
                      type: integer
                      x-kubernetes-validations:
                      - message: 'port must not be 15470, where the sidecar serves /live, /ready and /metrics: choose another'
                        rule: self!=15470
                    proxyProtocol:
                      description: PROXY protocol settings.
                      properties:
                        accept:
                          description: Requires a PROXY protocol v1 or v2 header and closes connections without one.
                          type: boolean
                      type: object
                    rateLimits:
                      description: Request rate limits.
                      items:
                        properties:
                          burst:
                            description: Maximum burst of requests after an idle period. Defaults to the value of `requests`.
                            maximum: 100000
                            minimum: 1
                            nullable: true
                            type: integer
                          header:
                            description: Header that groups requests when `scope` is `Header`, such as `X-Tenant`.
                            maxLength: 128
                            nullable: true
                            pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                            type: string
                          name:
                            description: Name of the limit in responses, metrics and errors.
                            maxLength: 63
                            minLength: 1
                            type: string
                          per:
                            anyOf:
                            - enum:
                              - 1500ms, 5s, 1h30m...
                            - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                            description: 'Period that `requests` applies to. Default: 1s.'
                            maxLength: 32
                            type: string
                          requests:
                            description: Number of requests allowed per period (see `per`).
                            maximum: 1000000
                            minimum: 1
                            type: integer
                          scope:
                            description: 'How requests are grouped. Default: Listener.'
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
                        - message: name must consist of lower-case letters, digits and dashes
                          rule: self.name.matches('^[a-z0-9]+(-+[a-z0-9]+)*$')
                        - message: 'scope: Header needs header, and header needs scope: Header'
                          rule: ((has(self.scope)?self.scope:'Listener')=='Header')==has(self.header)
                        - message: per must be longer than zero, and at most 24h
                          rule: duration((has(self.per)?self.per:'1s'))>duration('0s')&&duration((has(self.per)?self.per:'1s'))<=duration('24h')
                      maxItems: 8
                      minItems: 1
                      nullable: true
                      type: array
                      x-kubernetes-list-map-keys:
                      - name
                      x-kubernetes-list-type: map
                    retries:
                      description: Which requests are retried, how many times and after what delay.
                      properties:
                        attempts:
                          description: Maximum number of retries after the first try. Defaults to `2`.
                          maximum: 10
                          minimum: 0
                          nullable: true
                          type: integer
                        backoff:
                          anyOf:
                          - enum:
                            - 1500ms, 5s, 1h30m...
                          - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                          description: Minimum delay before a retry. Defaults to no delay.
                          maxLength: 32
                          nullable: true
                          type: string
                        codes:
                          description: HTTP statuses, from 400 to 599, that trigger a retry. Defaults to 502, 503 and 504.
                          items:
                            maximum: 599
                            minimum: 400
                            type: integer
                          maxItems: 200
                          nullable: true
                          type: array
                        grpcCodes:
                          description: gRPC statuses, such as UNAVAILABLE, that trigger a retry regardless of `methods`. Defaults to none.
                          items:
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
                        methods:
                          description: HTTP methods, in uppercase, that are safe to retry after a backend has received the request. Defaults to GET, HEAD and OPTIONS without a body.
                          items:
                            anyOf:
                            - enum:
                              - GET, POST...
                            - pattern: ^[A-Z][A-Z0-9_-]*$
                            maxLength: 32
                            type: string
                          maxItems: 16
                          nullable: true
                          type: array
                        slow:
                          description: If true, a GET or HEAD is retried on another backend whenever `timeouts.firstByte` expires.
                          type: boolean
                      type: object
                    routes:
                      description: Rules that match requests, modify them and choose their sites.
                      items:
                        allOf:
                        - anyOf:
                          - properties:
                              matches:
                                enum:
                                - 'any but empty: set or remove this key'
                          - not:
                              properties:
                                matches:
                                  not: {}
                        properties:
                          backendRefs:
                            description: Sites and Services to split requests among. Defaults to the listener's sites, in failover order.
                            items:
                              properties:
                                canary:
                                  description: Pauses traffic to this site if it fails significantly more often than the route's other sites.
                                  type: boolean
                                filters:
                                  description: Filters for the requests that are assigned to this entry. See the policy reference.
                                  items:
                                    properties:
                                      cors:
                                        nullable: true
                                        properties:
                                          allowCredentials:
                                            type: boolean
                                          allowHeaders:
                                            items:
                                              maxLength: 256
                                              pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                                              type: string
                                            maxItems: 64
                                            type: array
                                            x-kubernetes-list-type: set
                                          allowMethods:
                                            items:
                                              maxLength: 32
                                              pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                                              type: string
                                            maxItems: 64
                                            type: array
                                            x-kubernetes-list-type: set
                                          allowOrigins:
                                            items:
                                              maxLength: 253
                                              pattern: ^(\*|https?://((\*\.)?([a-zA-Z0-9-]+\.)*[a-zA-Z0-9-]+|\*)(:\d{1,5})?)$
                                              type: string
                                            maxItems: 64
                                            type: array
                                            x-kubernetes-list-type: set
                                          exposeHeaders:
                                            items:
                                              maxLength: 256
                                              pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                                              type: string
                                            maxItems: 64
                                            type: array
                                            x-kubernetes-list-type: set
                                          maxAge:
                                            minimum: 1
                                            type: integer
                                        type: object
                                      requestHeaderModifier:
                                        nullable: true
                                        properties:
                                          add:
                                            items:
                                              properties:
                                                name:
                                                  maxLength: 256
                                                  pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                                                  type: string
                                                value:
                                                  maxLength: 4096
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
                                            items:
                                              maxLength: 256
                                              pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                                              type: string
                                            maxItems: 16
                                            type: array
                                            x-kubernetes-list-type: set
                                          set:
                                            items:
                                              properties:
                                                name:
                                                  maxLength: 256
                                                  pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                                                  type: string
                                                value:
                                                  maxLength: 4096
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
                                      requestMirror:
                                        nullable: true
                                        properties:
                                          backendRef:
                                            properties:
                                              name:
                                                maxLength: 63
                                                minLength: 1
                                                type: string
                                              namespace:
                                                maxLength: 63
                                                minLength: 1
                                                nullable: true
                                                type: string
                                              port:
                                                maximum: 65535
                                                minimum: 1
                                                nullable: true
                                                type: integer
                                            required:
                                            - name
                                            type: object
                                          credentials:
                                            type: boolean
                                          fraction:
                                            nullable: true
                                            properties:
                                              denominator:
                                                maximum: 1000000
                                                minimum: 1
                                                type: integer
                                              numerator:
                                                maximum: 1000000
                                                minimum: 0
                                                type: integer
                                            required:
                                            - numerator
                                            type: object
                                          percent:
                                            maximum: 100
                                            minimum: 0
                                            nullable: true
                                            type: integer
                                        required:
                                        - backendRef
                                        type: object
                                      requestRedirect:
                                        nullable: true
                                        properties:
                                          hostname:
                                            maxLength: 253
                                            nullable: true
                                            pattern: ^\w([-\w]{0,61}\w)?(\.\w([-\w]{0,61}\w)?)*\.?$
                                            type: string
                                          path:
                                            nullable: true
                                            properties:
                                              replaceFullPath:
                                                anyOf:
                                                - enum:
                                                  - a path that starts with /
                                                - pattern: ^/[!$-;=@-~]*$
                                                maxLength: 1024
                                                nullable: true
                                                type: string
                                              replacePrefixMatch:
                                                anyOf:
                                                - enum:
                                                  - a path that starts with /
                                                - pattern: ^/[!$-;=@-~]*$
                                                maxLength: 1024
                                                nullable: true
                                                type: string
                                              type:
                                                enum:
                                                - ReplaceFullPath
                                                - ReplacePrefixMatch
                                                type: string
                                            required:
                                            - type
                                            type: object
                                          port:
                                            maximum: 65535
                                            minimum: 1
                                            nullable: true
                                            type: integer
                                          scheme:
                                            enum:
                                            - http
                                            - https
                                            - null
                                            nullable: true
                                            type: string
                                          statusCode:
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
                                        nullable: true
                                        properties:
                                          add:
                                            items:
                                              properties:
                                                name:
                                                  maxLength: 256
                                                  pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                                                  type: string
                                                value:
                                                  maxLength: 4096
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
                                            items:
                                              maxLength: 256
                                              pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                                              type: string
                                            maxItems: 16
                                            type: array
                                            x-kubernetes-list-type: set
                                          set:
                                            items:
                                              properties:
                                                name:
                                                  maxLength: 256
                                                  pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                                                  type: string
                                                value:
                                                  maxLength: 4096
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
                                      type:
                                        enum:
                                        - RequestHeaderModifier
                                        - ResponseHeaderModifier
                                        - RequestRedirect
                                        - URLRewrite
                                        - RequestMirror
                                        - CORS
                                        type: string
                                      urlRewrite:
                                        nullable: true
                                        properties:
                                          hostname:
                                            maxLength: 253
                                            nullable: true
                                            pattern: ^\w([-\w]{0,61}\w)?(\.\w([-\w]{0,61}\w)?)*\.?$
                                            type: string
                                          path:
                                            nullable: true
                                            properties:
                                              replaceFullPath:
                                                anyOf:
                                                - enum:
                                                  - a path that starts with /
                                                - pattern: ^/[!$-;=@-~]*$
                                                maxLength: 1024
                                                nullable: true
                                                type: string
                                              replacePrefixMatch:
                                                anyOf:
                                                - enum:
                                                  - a path that starts with /
                                                - pattern: ^/[!$-;=@-~]*$
                                                maxLength: 1024
                                                nullable: true
                                                type: string
                                              type:
                                                enum:
                                                - ReplaceFullPath
                                                - ReplacePrefixMatch
                                                type: string
                                            required:
                                            - type
                                            type: object
                                        type: object
                                    required:
                                    - type
                                    type: object
                                  maxItems: 8
                                  minItems: 1
                                  type: array
                                name:
                                  description: Name of the site, or of a Service if `port` is set.
                                  maxLength: 63
                                  minLength: 1
                                  type: string
                                namespace:
                                  description: Namespace of the Service. Defaults to the namespace of the listener's `service`, or else of the policy.
                                  maxLength: 63
                                  minLength: 1
                                  nullable: true
                                  type: string
                                port:
                                  description: Port number of the Service (policies only).
                                  maximum: 65535
                                  minimum: 1
                                  nullable: true
                                  type: integer
                                weight:
                                  description: Share of requests relative to the route's other sites, regardless of how many backends each has. Defaults to `1`.
                                  maximum: 1000000
                                  minimum: 0
                                  type: integer
                              required:
                              - name
                              type: object
                            maxItems: 8
                            minItems: 1
                            type: array
                          filters:
                            description: Filters that modify or redirect requests, or modify responses.
                            items:
                              properties:
                                cors:
                                  description: Allows cross-origin requests from browsers.
                                  nullable: true
                                  properties:
                                    allowCredentials:
                                      description: Allows requests with cookies or other credentials.
                                      type: boolean
                                    allowHeaders:
                                      description: Allowed request headers, or `*` for all.
                                      items:
                                        maxLength: 256
                                        pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                                        type: string
                                      maxItems: 64
                                      type: array
                                      x-kubernetes-list-type: set
                                    allowMethods:
                                      description: Allowed methods besides GET, HEAD and POST, or `*` for all.
                                      items:
                                        maxLength: 32
                                        pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                                        type: string
                                      maxItems: 64
                                      type: array
                                      x-kubernetes-list-type: set
                                    allowOrigins:
                                      description: Allowed origins, such as `https://shop.example.com` or `https://*.example.com`, or `*` for all.
                                      items:
                                        maxLength: 253
                                        pattern: ^(\*|https?://((\*\.)?([a-zA-Z0-9-]+\.)*[a-zA-Z0-9-]+|\*)(:\d{1,5})?)$
                                        type: string
                                      maxItems: 64
                                      type: array
                                      x-kubernetes-list-type: set
                                    exposeHeaders:
                                      description: Response headers that scripts may read, or `*` for all.
                                      items:
                                        maxLength: 256
                                        pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                                        type: string
                                      maxItems: 64
                                      type: array
                                      x-kubernetes-list-type: set
                                    maxAge:
                                      description: Seconds for which a browser may cache the result of a preflight request. Defaults to `5`.
                                      minimum: 1
                                      type: integer
                                  type: object
                                requestHeaderModifier:
                                  description: Modifies request headers.
                                  nullable: true
                                  properties:
                                    add:
                                      description: Headers to append to existing values.
                                      items:
                                        properties:
                                          name:
                                            description: Name of the header.
                                            maxLength: 256
                                            pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                                            type: string
                                          value:
                                            description: Value of the header.
                                            maxLength: 4096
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
                                      description: Names of headers to remove.
                                      items:
                                        maxLength: 256
                                        pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                                        type: string
                                      maxItems: 16
                                      type: array
                                      x-kubernetes-list-type: set
                                    set:
                                      description: Headers to set, replacing existing values.
                                      items:
                                        properties:
                                          name:
                                            description: Name of the header.
                                            maxLength: 256
                                            pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                                            type: string
                                          value:
                                            description: Value of the header.
                                            maxLength: 4096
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
                                  - message: 'framing and hop-by-hop headers cannot be changed, nor can Host: use URLRewrite for Host'
                                    rule: '[has(self.set)?self.set.map(h,h.name):[],has(self.add)?self.add.map(h,h.name):[],has(self.remove)?self.remove:[]].all(names,names.all(n,!n.matches(''^(?i)(connection|content-length|host|keep-alive|proxy-connection|te|trailer|transfer-encoding|upgrade)$'')))'
                                requestMirror:
                                  description: Mirrors requests to another site.
                                  nullable: true
                                  properties:
                                    backendRef:
                                      description: The site or Service to mirror to.
                                      properties:
                                        name:
                                          description: Name of the site, or of a Service if `port` is set.
                                          maxLength: 63
                                          minLength: 1
                                          type: string
                                        namespace:
                                          description: Namespace of the Service. Defaults to the namespace of the listener's `service`, or else of the policy.
                                          maxLength: 63
                                          minLength: 1
                                          nullable: true
                                          type: string
                                        port:
                                          description: Port number of the Service (policies only).
                                          maximum: 65535
                                          minimum: 1
                                          nullable: true
                                          type: integer
                                      required:
                                      - name
                                      type: object
                                    credentials:
                                      description: Keeps `Authorization` and `Cookie` in mirrored requests.
                                      type: boolean
                                    fraction:
                                      description: Fraction of requests to mirror, for finer control than `percent`.
                                      nullable: true
                                      properties:
                                        denominator:
                                          description: Denominator of the fraction. Defaults to `100`.
                                          maximum: 1000000
                                          minimum: 1
                                          type: integer
                                        numerator:
                                          description: Numerator of the fraction.
                                          maximum: 1000000
                                          minimum: 0
                                          type: integer
                                      required:
                                      - numerator
                                      type: object
                                    percent:
                                      description: Percentage of requests to mirror. Defaults to `100`.
                                      maximum: 100
                                      minimum: 0
                                      nullable: true
                                      type: integer
                                  required:
                                  - backendRef
                                  type: object
                                  x-kubernetes-validations:
                                  - message: only one of percent and fraction is allowed
                                    rule: '!has(self.percent)||!has(self.fraction)'
                                  - message: 'fraction must not be more than 1: lower numerator, or raise denominator'
                                    rule: '!has(self.fraction)||self.fraction.numerator<=(has(self.fraction.denominator)?self.fraction.denominator:100)'
                                requestRedirect:
                                  description: Responds with a redirect.
                                  nullable: true
                                  properties:
                                    hostname:
                                      description: Host name to redirect to, without a port. Defaults to the request's host.
                                      maxLength: 253
                                      nullable: true
                                      pattern: ^\w([-\w]{0,61}\w)?(\.\w([-\w]{0,61}\w)?)*\.?$
                                      type: string
                                    path:
                                      description: Replacement path.
                                      nullable: true
                                      properties:
                                        replaceFullPath:
                                          anyOf:
                                          - enum:
                                            - a path that starts with /
                                          - pattern: ^/[!$-;=@-~]*$
                                          description: Replaces the entire path.
                                          maxLength: 1024
                                          nullable: true
                                          type: string
                                        replacePrefixMatch:
                                          anyOf:
                                          - enum:
                                            - a path that starts with /
                                          - pattern: ^/[!$-;=@-~]*$
                                          description: Replaces the matched prefix of the path.
                                          maxLength: 1024
                                          nullable: true
                                          type: string
                                        type:
                                          description: Whether to replace the entire path or only the matched prefix.
                                          enum:
                                          - ReplaceFullPath
                                          - ReplacePrefixMatch
                                          type: string
                                      required:
                                      - type
                                      type: object
                                      x-kubernetes-validations:
                                      - message: path must set exactly the field that matches its type
                                        rule: has(self.replaceFullPath)==(self.type=='ReplaceFullPath')&&has(self.replacePrefixMatch)==(self.type=='ReplacePrefixMatch')
                                    port:
                                      description: Port to redirect to. Defaults to the port of `scheme` if that is set, or else the request's port.
                                      maximum: 65535
                                      minimum: 1
                                      nullable: true
                                      type: integer
                                    scheme:
                                      description: Scheme to redirect to. Defaults to the request's scheme.
                                      enum:
                                      - http
                                      - https
                                      - null
                                      nullable: true
                                      type: string
                                    statusCode:
                                      description: Status code of the redirect. Defaults to `302`.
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
                                  description: Modifies response headers. See the policy reference.
                                  nullable: true
                                  properties:
                                    add:
                                      items:
                                        properties:
                                          name:
                                            maxLength: 256
                                            pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                                            type: string
                                          value:
                                            maxLength: 4096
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
                                      items:
                                        maxLength: 256
                                        pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                                        type: string
                                      maxItems: 16
                                      type: array
                                      x-kubernetes-list-type: set
                                    set:
                                      items:
                                        properties:
                                          name:
                                            maxLength: 256
                                            pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                                            type: string
                                          value:
                                            maxLength: 4096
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
                                  - message: 'framing and hop-by-hop headers cannot be changed, nor can Host: use URLRewrite for Host'
                                    rule: '[has(self.set)?self.set.map(h,h.name):[],has(self.add)?self.add.map(h,h.name):[],has(self.remove)?self.remove:[]].all(names,names.all(n,!n.matches(''^(?i)(connection|content-length|host|keep-alive|proxy-connection|te|trailer|transfer-encoding|upgrade)$'')))'
                                type:
                                  description: Type of the filter.
                                  enum:
                                  - RequestHeaderModifier
                                  - ResponseHeaderModifier
                                  - RequestRedirect
                                  - URLRewrite
                                  - RequestMirror
                                  - CORS
                                  type: string
                                urlRewrite:
                                  description: Rewrites the URL sent to the backend.
                                  nullable: true
                                  properties:
                                    hostname:
                                      description: Replaces the `Host` header.
                                      maxLength: 253
                                      nullable: true
                                      pattern: ^\w([-\w]{0,61}\w)?(\.\w([-\w]{0,61}\w)?)*\.?$
                                      type: string
                                    path:
                                      description: Replacement path.
                                      nullable: true
                                      properties:
                                        replaceFullPath:
                                          anyOf:
                                          - enum:
                                            - a path that starts with /
                                          - pattern: ^/[!$-;=@-~]*$
                                          description: Replaces the entire path.
                                          maxLength: 1024
                                          nullable: true
                                          type: string
                                        replacePrefixMatch:
                                          anyOf:
                                          - enum:
                                            - a path that starts with /
                                          - pattern: ^/[!$-;=@-~]*$
                                          description: Replaces the matched prefix of the path.
                                          maxLength: 1024
                                          nullable: true
                                          type: string
                                        type:
                                          description: Whether to replace the entire path or only the matched prefix.
                                          enum:
                                          - ReplaceFullPath
                                          - ReplacePrefixMatch
                                          type: string
                                      required:
                                      - type
                                      type: object
                                      x-kubernetes-validations:
                                      - message: path must set exactly the field that matches its type
                                        rule: has(self.replaceFullPath)==(self.type=='ReplaceFullPath')&&has(self.replacePrefixMatch)==(self.type=='ReplacePrefixMatch')
                                  type: object
                              required:
                              - type
                              type: object
                              x-kubernetes-validations:
                              - message: a filter must set exactly the field that matches its type
                                rule: has(self.requestHeaderModifier)==(self.type=='RequestHeaderModifier')&&has(self.responseHeaderModifier)==(self.type=='ResponseHeaderModifier')&&has(self.requestRedirect)==(self.type=='RequestRedirect')&&has(self.urlRewrite)==(self.type=='URLRewrite')&&has(self.requestMirror)==(self.type=='RequestMirror')&&has(self.cors)==(self.type=='CORS')
                            maxItems: 8
                            minItems: 1
                            type: array
                          matches:
                            description: Match conditions. Defaults to all requests.
                            items:
                              allOf:
                              - anyOf:
                                - properties:
                                    grpcMethod:
                                      enum:
                                      - 'any but empty: set or remove this key'
                                - not:
                                    properties:
                                      grpcMethod:
                                        not: {}
                              - anyOf:
                                - properties:
                                    headers:
                                      enum:
                                      - 'any but empty: set or remove this key'
                                - not:
                                    properties:
                                      headers:
                                        not: {}
                              - anyOf:
                                - properties:
                                    method:
                                      enum:
                                      - 'any but empty: set or remove this key'
                                - not:
                                    properties:
                                      method:
                                        not: {}
                              - anyOf:
                                - properties:
                                    path:
                                      enum:
                                      - 'any but empty: set or remove this key'
                                - not:
                                    properties:
                                      path:
                                        not: {}
                              - anyOf:
                                - properties:
                                    queryParams:
                                      enum:
                                      - 'any but empty: set or remove this key'
                                - not:
                                    properties:
                                      queryParams:
                                        not: {}
                              properties:
                                grpcMethod:
                                  description: Regular expression for the method name of a gRPC call, which is the last segment of its path.
                                  maxLength: 256
                                  minLength: 1
                                  nullable: true
                                  type: string
                                headers:
                                  description: Headers to match.
                                  items:
                                    properties:
                                      name:
                                        description: Name of the header or parameter.
                                        maxLength: 256
                                        minLength: 1
                                        type: string
                                      type:
                                        description: How to compare the value. Defaults to `Exact`.
                                        enum:
                                        - Exact
                                        - RegularExpression
                                        type: string
                                      value:
                                        description: Value or regular expression to match.
                                        maxLength: 256
                                        minLength: 1
                                        type: string
                                    required:
                                    - name
                                    - value
                                    type: object
                                    x-kubernetes-validations:
                                    - message: value must be a regular expression in RE2 syntax
                                      rule: '!has(self.type)||self.type!=''RegularExpression''||(''''.matches(self.value)?true:true)'
                                  maxItems: 8
                                  minItems: 1
                                  nullable: true
                                  type: array
                                  x-kubernetes-list-map-keys:
                                  - name
                                  x-kubernetes-list-type: map
                                method:
                                  description: Method to match, in uppercase. Defaults to any method.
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
                                  allOf:
                                  - anyOf:
                                    - properties:
                                        value:
                                          enum:
                                          - 'any but empty: set or remove this key'
                                    - not:
                                        properties:
                                          value:
                                            not: {}
                                  description: Path to match, without the query. Defaults to any path.
                                  nullable: true
                                  properties:
                                    type:
                                      description: How to compare the path. Defaults to `PathPrefix`.
                                      enum:
                                      - Exact
                                      - PathPrefix
                                      - RegularExpression
                                      type: string
                                    value:
                                      description: Path or regular expression to match. Defaults to `/`.
                                      maxLength: 512
                                      minLength: 1
                                      nullable: true
                                      type: string
                                  type: object
                                  x-kubernetes-validations:
                                  - message: value must be a path that begins with /, without //, /../, query or fragment
                                    rule: (has(self.type)&&self.type=='RegularExpression')||!has(self.value)||(self.value.startsWith('/')&&!self.value.matches('//|/[.]{1,2}(/|$)|[#?]'))
                                  - message: value must be a regular expression in RE2 syntax
                                    rule: '!has(self.type)||self.type!=''RegularExpression''||!has(self.value)||(''''.matches(self.value)?true:true)'
                                queryParams:
                                  description: Query parameters to match. See the policy reference.
                                  items:
                                    properties:
                                      name:
                                        maxLength: 256
                                        minLength: 1
                                        type: string
                                      type:
                                        enum:
                                        - Exact
                                        - RegularExpression
                                        type: string
                                      value:
                                        maxLength: 256
                                        minLength: 1
                                        type: string
                                    required:
                                    - name
                                    - value
                                    type: object
                                    x-kubernetes-validations:
                                    - message: value must be a regular expression in RE2 syntax
                                      rule: '!has(self.type)||self.type!=''RegularExpression''||(''''.matches(self.value)?true:true)'
                                  maxItems: 8
                                  minItems: 1
                                  nullable: true
                                  type: array
                                  x-kubernetes-list-map-keys:
                                  - name
                                  x-kubernetes-list-type: map
                              type: object
                            maxItems: 8
                            minItems: 1
                            nullable: true
                            type: array
                          name:
                            description: Name of the route in logs, metrics and errors.
                            maxLength: 63
                            minLength: 1
                            type: string
                          onSiteDown:
                            description: How to handle requests for a site with no healthy backend. Defaults to Fail, or UseOthers if `splitBy` is set.
                            enum:
                            - Fail
                            - UseOthers
                            - null
                            nullable: true
                            type: string
                          retry:
                            description: Retry policy for this route.
                            nullable: true
                            properties:
                              attempts:
                                description: Maximum number of retries after the first try. Defaults to `2`.
                                maximum: 10
                                minimum: 0
                                nullable: true
                                type: integer
                              backoff:
                                anyOf:
                                - enum:
                                  - 1500ms, 5s, 1h30m...
                                - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                                description: Minimum delay before a retry. Defaults to no delay.
                                maxLength: 32
                                nullable: true
                                type: string
                              codes:
                                description: HTTP statuses, from 400 to 599, that trigger a retry. Defaults to 502, 503 and 504.
                                items:
                                  maximum: 599
                                  minimum: 400
                                  type: integer
                                maxItems: 200
                                nullable: true
                                type: array
                              grpcCodes:
                                description: gRPC statuses, such as UNAVAILABLE, that trigger a retry regardless of `methods`. Defaults to none.
                                items:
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
                              methods:
                                description: HTTP methods, in uppercase, that are safe to retry after a backend has received the request. Defaults to GET, HEAD and OPTIONS without a body.
                                items:
                                  anyOf:
                                  - enum:
                                    - GET, POST...
                                  - pattern: ^[A-Z][A-Z0-9_-]*$
                                  maxLength: 32
                                  type: string
                                maxItems: 16
                                nullable: true
                                type: array
                            type: object
                          sessionPersistence:
                            description: Keeps each client on one backend, by means of a cookie or header that the sidecar sets.
                            nullable: true
                            properties:
                              absoluteTimeout:
                                anyOf:
                                - enum:
                                  - 1500ms, 5s, 1h30m...
                                - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                                description: Maximum age of a session.
                                maxLength: 32
                                nullable: true
                                type: string
                              cookieConfig:
                                description: Settings of the cookie.
                                properties:
                                  lifetimeType:
                                    description: A Session cookie lasts until the browser is closed. Defaults to `Session`.
                                    enum:
                                    - Session
                                    - Permanent
                                    type: string
                                type: object
                              sessionName:
                                description: Name of the cookie or header. Defaults to a name that is unique to the route.
                                maxLength: 128
                                nullable: true
                                pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                                type: string
                              type:
                                description: Whether the sidecar sets a cookie, or a response header that the client must send back. Defaults to `Cookie`.
                                enum:
                                - Cookie
                                - Header
                                type: string
                            type: object
                          splitBy:
                            description: 'Makes the split sticky: requests with the same authenticated user, header value or cookie value go to the same site.'
                            nullable: true
                            properties:
                              cookie:
                                description: Name of a cookie that the application sets.
                                maxLength: 128
                                nullable: true
                                pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                                type: string
                              header:
                                description: Name of a header, such as `X-User`.
                                maxLength: 128
                                nullable: true
                                pattern: ^[A-Za-z0-9!#$%&'*+.^_|~-]+$
                                type: string
                              user:
                                description: If `true`, requests with the same authenticated client name go to the same site.
                                enum:
                                - true
                                type: boolean
                            type: object
                            x-kubernetes-validations:
                            - message: exactly one of user, header and cookie is required
                              rule: has(self.user)?!has(self.header)&&!has(self.cookie):has(self.header)!=has(self.cookie)
                          timeouts:
                            description: Timeouts for this route, overriding the listener's.
                            properties:
                              backendRequest:
                                anyOf:
                                - enum:
                                  - 1500ms, 5s, 1h30m...
                                - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                                description: Per-try timeout, until the end of the response.
                                maxLength: 32
                                nullable: true
                                type: string
                              request:
                                anyOf:
                                - enum:
                                  - 1500ms, 5s, 1h30m...
                                - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                                description: Timeout for the entire request, including retries and bodies. Defaults to the listener's `timeouts.total`.
                                maxLength: 32
                                nullable: true
                                type: string
                            type: object
                        required:
                        - name
                        type: object
                        x-kubernetes-validations:
                        - message: 'backendRefs cannot be used with a RequestRedirect, which sends nothing to backends: remove one of them'
                          rule: '!has(self.filters)||!self.filters.exists(f,f.type==''RequestRedirect'')||!has(self.backendRefs)'
                        - message: 'a route must not have two filters of the same type: merge them into one'
                          rule: '!has(self.filters)||[''RequestHeaderModifier'',''ResponseHeaderModifier'',''RequestRedirect'',''URLRewrite'',''CORS''].all(t,self.filters.filter(f,f.type==t).size()<2)'
                        - message: 'a redirected request reaches no backend, and must be neither rewritten nor mirrored: remove one of the two filters'
                          rule: '!has(self.filters)||!(self.filters.exists(f,f.type==''RequestRedirect'')&&self.filters.exists(f,f.type in[''URLRewrite'',''RequestMirror'']))'
                        - message: replacePrefixMatch needs matches of type PathPrefix, because it replaces the matched prefix
                          rule: '!has(self.filters)||!self.filters.exists(f,(has(f.urlRewrite)&&has(f.urlRewrite.path)&&has(f.urlRewrite.path.replacePrefixMatch))||(has(f.requestRedirect)&&has(f.requestRedirect.path)&&has(f.requestRedirect.path.replacePrefixMatch)))||!has(self.matches)||self.matches.all(m,!has(m.path)||!has(m.path.type)||m.path.type==''PathPrefix'')'
                      maxItems: 16
                      minItems: 1
                      nullable: true
                      type: array
                      x-kubernetes-list-map-keys:
                      - name
                      x-kubernetes-list-type: map
                    service:
                      description: 'Intercepts traffic to a Service: its DNS names resolve to this listener, so application URLs need not change.'
                      nullable: true
                      properties:
                        name:
                          anyOf:
                          - enum:
                            - NAME alone, with the namespace in its own field
                          - pattern: ^[a-z0-9]+(-+[a-z0-9]+)*$
                          description: Name of the Service, such as `api`, without its namespace or domain.
                          maxLength: 63
                          type: string
                        namespace:
                          description: Namespace of the Service. Defaults to the policy's namespace.
                          maxLength: 63
                          nullable: true
                          pattern: ^[a-z0-9]+(-+[a-z0-9]+)*$
                          type: string
                        port:
                          anyOf:
                          - {}
                          - {}
                          description: Number or name of the Service port (not the target port). Defaults to the Service's only port.
                          maxLength: 63
                          maximum: 65535
                          minimum: 1
                          nullable: true
                          pattern: ^[a-z0-9]+(-+[a-z0-9]+)*$
                          x-kubernetes-int-or-string: true
                      required:
                      - name
                      type: object
                    sidekick:
                      description: Built-in endpoints compatible with MinIO's sidekick load balancer.
                      properties:
                        certificates:
                          description: 'GET `/v1/certificates` returns the listener''s self-signed certificate in PEM, or 404 if it has none. Default: false.'
                          type: boolean
                        health:
                          description: 'GET `/v1/health` returns 200 if any site has a healthy backend, and 502 otherwise. Default: false.'
                          type: boolean
                        metrics:
                          description: 'GET `/.prometheus/metrics` returns requests, errors and bytes per backend, with the metric names of MinIO''s sidekick. Default: false.'
                          type: boolean
                      type: object
                    sites:
                      description: Sites in failover order. Defaults to the captured Service or host.
                      items:
                        allOf:
                        - anyOf:
                          - properties:
                              tls:
                                enum:
                                - 'any but empty: set or remove this key'
                          - not:
                              properties:
                                tls:
                                  not: {}
                        properties:
                          awsSigv4:
                            description: Signs requests to the backends with AWS Signature Version 4, using this site's credentials, so that the application needs none.
                            nullable: true
                            properties:
                              anySessionActsAsPod:
                                description: With `asPod`, signs the requests of any session as the pod, without verifying them.
                                type: boolean
                              asPod:
                                description: Makes the site the pod's own S3 endpoint.
                                type: boolean
                              clientEndpoints:
                                description: Host names that S3 clients use as their endpoint.
                                items:
                                  anyOf:
                                  - enum:
                                    - HOST or HOST:PORT
                                  - pattern: ^([\w.-]+|\[[0-9A-Fa-f:.]+\])(:\d{1,5})?$
                                  maxLength: 259
                                  type: string
                                maxItems: 16
                                type: array
                                x-kubernetes-list-type: set
                              credentialsSecret:
                                description: Secret with the signing credentials in the keys `accessKey` and `secretKey`. Defaults to the policy's `awsCredentials` or the pod's cloud identity.
                                nullable: true
                                properties:
                                  name:
                                    description: Name of the Secret.
                                    maxLength: 253
                                    pattern: ^[a-z0-9]+((-+|\.)[a-z0-9]+)*$
                                    type: string
                                required:
                                - name
                                type: object
                              region:
                                description: Signing region, such as `eu-central-1`.
                                maxLength: 64
                                pattern: ^[a-z0-9]+(-+[a-z0-9]+)*$
                                type: string
                              service:
                                description: 'Signing name of the AWS service, such as `execute-api` or `es`. Default: s3.'
                                maxLength: 64
                                pattern: ^[a-z0-9]+(-+[a-z0-9]+)*$
                                type: string
                              unsignedPayload:
                                description: Leaves S3 request bodies unsigned on plaintext connections too; over TLS they are never signed.
                                type: boolean
                            required:
                            - region
                            type: object
                          backends:
                            description: Sources of the site's backends.
                            items:
                              properties:
                                addresses:
                                  description: Static addresses, `ip:port`, with ranges such as `10.9.0.{1...4}:9000`.
                                  items:
                                    maxLength: 80
                                    not:
                                      not:
                                        pattern: ^((((25[0-5]|(2[0-4]|1\d|[1-9])?\d)|\{(25[0-5]|(2[0-4]|1\d|[1-9])?\d)\.\.\.(25[0-5]|(2[0-4]|1\d|[1-9])?\d)\})(\.((25[0-5]|(2[0-4]|1\d|[1-9])?\d)|\{(25[0-5]|(2[0-4]|1\d|[1-9])?\d)\.\.\.(25[0-5]|(2[0-4]|1\d|[1-9])?\d)\})){3}|\[([0-9A-Fa-f]{0,4}:){2,8}([0-9A-Fa-f]{0,4}|(25[0-5]|(2[0-4]|1\d|[1-9])?\d)(\.(25[0-5]|(2[0-4]|1\d|[1-9])?\d)){3})\]):((6553[0-5]|655[0-2]\d|65[0-4]\d{2}|6[0-4]\d{3}|[1-5]\d{4}|[1-9]\d{0,3})|\{(6553[0-5]|655[0-2]\d|65[0-4]\d{2}|6[0-4]\d{3}|[1-5]\d{4}|[1-9]\d{0,3})\.\.\.(6553[0-5]|655[0-2]\d|65[0-4]\d{2}|6[0-4]\d{3}|[1-5]\d{4}|[1-9]\d{0,3})\})|unix:/[-\w./@%+=]*(\{\d{1,5}\.\.\.\d{1,5}\})?[-\w./@%+=]*[-\w.@%+=}])$
                                    type: string
                                    x-kubernetes-validations:
                                    - message: 'must be ip:port, as in 10.9.0.1:9000 or [fd00::1]:9000, or unix:/run/app.sock; for a host name, use dns: {host, port}'
                                      rule: self.startsWith('unix:/')||self.startsWith('[')||self.find('.*:').findAll('[.]').size()>=3
                                    - message: IPv4 octets must be 0 to 255
                                      rule: self.startsWith('[')||[self.find('.*:').findAll('\\d+')].all(n,n.size()<4||[n[0],n[1],n[2],n[3],n[n.size()-1]].all(one,one.size()<3||(one.size()==3&&one<'256')))
                                    - message: a port must be a number from 1 to 65535
                                      rule: '[self.find('':\\d+$'')].all(port,port!='':0''&&(port.size()<6||(port.size()==6&&port<='':65535'')))'
                                    - message: 'an address must not have more than one range: list several addresses instead'
                                      rule: '!self.matches(''\\{.*\\{'')'
                                    - message: a range must be ascending, with the smaller number first as in {1...4}, and expand to at most 1024 addresses
                                      rule: '[self.find(''\\{.*\\}'').findAll(''\\d+'')].all(n,n.size()!=1&&(n.size()!=2||(self.contains(''...'')&&int(n[0])<=int(n[1])&&int(n[1])-int(n[0])<1024)))'
                                    - message: must be a valid IPv6 address, as in [fd00::1]:9000
                                      rule: '!self.startsWith(''['')||[self.split('':'')].all(g,g.size()>3&&(g[0]!=''[''||g[1]=='''')&&(g[g.size()-2]!='']''||g[g.size()-3]=='''')&&[self.findAll(''::+'')].all(gaps,gaps.size()==0?g.size()+(g[g.size()-2].size()>5?1:0)==9:gaps.size()==1&&gaps[0]==''::''&&g.size()+(g[g.size()-2].size()>5?1:0)<=(g[0]==''[''||g[g.size()-2]=='']''?10:9)))'
                                  maxItems: 16
                                  minItems: 1
                                  nullable: true
                                  type: array
                                dns:
                                  description: The addresses of a DNS name, re-resolved when its TTL expires.
                                  nullable: true
                                  properties:
                                    groupBy:
                                      description: How addresses are grouped into backends. Defaults to `Address`.
                                      enum:
                                      - Address
                                      - ReverseName
                                      type: string
                                    host:
                                      anyOf:
                                      - enum:
                                        - a host name alone
                                      - pattern: ^\w([-\w]{0,61}\w)?(\.\w([-\w]{0,61}\w)?)*\.?$
                                      description: DNS name to resolve.
                                      maxLength: 253
                                      type: string
                                    port:
                                      description: Port to use with each address.
                                      maximum: 65535
                                      minimum: 1
                                      type: integer
                                    record:
                                      description: Record type. Defaults to `Addresses`.
                                      enum:
                                      - Addresses
                                      - Srv
                                      type: string
                                    refresh:
                                      anyOf:
                                      - enum:
                                        - 1500ms, 5s, 1h30m...
                                      - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                                      description: Maximum time between lookups, regardless of the TTL. Defaults to `5m`.
                                      maxLength: 32
                                      nullable: true
                                      type: string
                                  required:
                                  - host
                                  type: object
                                  x-kubernetes-validations:
                                  - message: 'port is required for address records, and must be left out with record: Srv'
                                    rule: has(self.port)!=(has(self.record)&&self.record=='Srv')
                                service:
                                  description: The endpoints of a Kubernetes Service.
                                  nullable: true
                                  properties:
                                    name:
                                      anyOf:
                                      - enum:
                                        - NAME alone, with the namespace in its own field
                                      - pattern: ^[a-z0-9]+(-+[a-z0-9]+)*$
                                      description: Name of the Service, such as `api`, without its namespace or domain.
                                      maxLength: 63
                                      type: string
                                    namespace:
                                      description: Namespace of the Service. Defaults to the policy's namespace.
                                      maxLength: 63
                                      nullable: true
                                      pattern: ^[a-z0-9]+(-+[a-z0-9]+)*$
                                      type: string
                                    port:
                                      anyOf:
                                      - {}
                                      - {}
                                      description: Number or name of the Service port (not the target port). Defaults to the Service's only port.
                                      maxLength: 63
                                      maximum: 65535
                                      minimum: 1
                                      nullable: true
                                      pattern: ^[a-z0-9]+(-+[a-z0-9]+)*$
                                      x-kubernetes-int-or-string: true
                                  required:
                                  - name
                                  type: object
                                weight:
                                  description: 'Weight of each backend from this source, relative to the other backends of the site. Default: 1.'
                                  maximum: 1000
                                  minimum: 0
                                  type: integer
                              type: object
                              x-kubernetes-validations:
                              - message: exactly one of service, addresses and dns is required
                                rule: '[has(self.service),has(self.addresses),has(self.dns)].exists_one(set,set)'
                            maxItems: 16
                            minItems: 1
                            type: array
                          host:
                            anyOf:
                            - enum:
                              - HOST or HOST:PORT
                            - pattern: ^([\w.-]+|\[[0-9A-Fa-f:.]+\])(:\d{1,5})?$
                            description: Overrides the `Host` header in requests and health checks.
                            maxLength: 259
                            nullable: true
                            type: string
                          name:
                            description: Name of the site in logs, metrics and errors.
                            maxLength: 63
                            pattern: ^[a-z0-9]+(-+[a-z0-9]+)*$
                            type: string
                          onlyByRoute:
                            description: Excludes the site from the failover order, so that it serves only routes that reference it.
                            type: boolean
                          protocol:
                            description: Protocol used with the backends. Defaults to `Http1`, unless `appProtocol` indicates HTTP/2.
                            enum:
                            - Http1
                            - Http2
                            - Auto
                            - null
                            nullable: true
                            type: string
                          tls:
                            allOf:
                            - anyOf:
                              - properties:
                                  caSecret:
                                    enum:
                                    - 'any but empty: set or remove this key'
                              - not:
                                  properties:
                                    caSecret:
                                      not: {}
                            - anyOf:
                              - properties:
                                  identity:
                                    enum:
                                    - 'any but empty: set or remove this key'
                              - not:
                                  properties:
                                    identity:
                                      not: {}
                            description: Uses TLS for requests and health checks to the backends.
                            nullable: true
                            properties:
                              caSecret:
                                description: Secret with the CA certificates used to verify the server. Defaults to the Mozilla root CAs.
                                nullable: true
                                properties:
                                  key:
                                    description: 'Key in the Secret that holds the PEM certificates. Default: ca.crt.'
                                    maxLength: 253
                                    pattern: ^[-\w][-.\w]*$
                                    type: string
                                  name:
                                    description: Name of the Secret.
                                    maxLength: 253
                                    pattern: ^[a-z0-9]+((-+|\.)[a-z0-9]+)*$
                                    type: string
                                required:
                                - name
                                type: object
                              clientCertificateSecret:
                                description: Secret of type `kubernetes.io/tls` with a client certificate, for servers that require one.
                                nullable: true
                                properties:
                                  name:
                                    description: Name of the Secret.
                                    maxLength: 253
                                    pattern: ^[a-z0-9]+((-+|\.)[a-z0-9]+)*$
                                    type: string
                                required:
                                - name
                                type: object
                              identity:
                                allOf:
                                - anyOf:
                                  - properties:
                                      accounts:
                                        enum:
                                        - 'any but empty: set or remove this key'
                                  - not:
                                      properties:
                                        accounts:
                                          not: {}
                                description: Mutual TLS with operator-issued identities.
                                nullable: true
                                properties:
                                  accounts:
                                    description: 'ServiceAccounts that backends may run as: `NAMESPACE/NAME` or `NAMESPACE/*`. Defaults to all accounts in the Services'' namespaces.'
                                    items:
                                      anyOf:
                                      - enum:
                                        - NAMESPACE/ACCOUNT
                                      - pattern: ^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?/(\*|[a-z0-9]+((-+|\.)[a-z0-9]+)*)$
                                      maxLength: 317
                                      type: string
                                    maxItems: 64
                                    minItems: 1
                                    nullable: true
                                    type: array
                                type: object
                              insecureSkipVerify:
                                description: 'Disables server verification, so anyone on the path can read and modify traffic. Default: false.'
                                type: boolean
                              maxVersion:
                                description: Maximum TLS version. Defaults to `TLSv1.3`.
                                enum:
                                - TLSv1.2
                                - TLSv1.3
                                type: string
                              minVersion:
                                description: Minimum TLS version. Defaults to `TLSv1.2`.
                                enum:
                                - TLSv1.2
                                - TLSv1.3
                                type: string
                              serverName:
                                description: Name to verify in the server's certificate and send as SNI. Defaults to the server's DNS name, `NAME.NAMESPACE.svc` for a Service, or the IP of a static address.
                                maxLength: 253
                                nullable: true
                                pattern: ^\w([-\w]{0,61}\w)?(\.\w([-\w]{0,61}\w)?)*\.?$
                                type: string
                            type: object
                            x-kubernetes-validations:
                            - message: 'caSecret cannot be used with insecureSkipVerify, which disables verification: remove one of them'
                              rule: '!(has(self.insecureSkipVerify)?self.insecureSkipVerify:false)||!has(self.caSecret)'
                            - message: minVersion must not be newer than maxVersion
                              rule: '!has(self.minVersion)||!has(self.maxVersion)||self.minVersion<=self.maxVersion'
                            - message: 'identity cannot be used with caSecret, clientCertificateSecret or insecureSkipVerify: remove them'
                              rule: '!has(self.identity)||!(has(self.caSecret)||has(self.clientCertificateSecret)||(has(self.insecureSkipVerify)?self.insecureSkipVerify:false))'
                        required:
                        - backends
                        - name
                        type: object
                        x-kubernetes-validations:
                        - message: tls.identity.accounts is required for backends given by addresses or dns
                          rule: '!has(self.tls)||!has(self.tls.identity)||has(self.tls.identity.accounts)||self.backends.all(b,has(b.service))'
                      maxItems: 8
                      minItems: 1
                      type: array
                      x-kubernetes-list-map-keys:
                      - name
                      x-kubernetes-list-type: map
                    slowStart:
                      anyOf:
                      - enum:
                        - 1500ms, 5s, 1h30m...
                      - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                      description: Time over which a new or recovered backend ramps up from 10% to its full share of requests.
                      maxLength: 32
                      nullable: true
                      type: string
                    timeouts:
                      description: Request timeouts.
                      properties:
                        connect:
                          anyOf:
                          - enum:
                            - 1500ms, 5s, 1h30m...
                          - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                          description: 'Timeout for connecting to a backend, including TLS. Default: 2s.'
                          maxLength: 32
                          type: string
                        firstByte:
                          anyOf:
                          - enum:
                            - 1500ms, 5s, 1h30m...
                          - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                          description: Time to wait for the response to a GET or HEAD before it may be retried on another backend.
                          maxLength: 32
                          type: string
                        idle:
                          anyOf:
                          - enum:
                            - 1500ms, 5s, 1h30m...
                          - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                          description: 'Fails a request that makes no progress in either direction for this long. Default: 5m.'
                          maxLength: 32
                          type: string
                        keepAlive:
                          anyOf:
                          - enum:
                            - 1500ms, 5s, 1h30m...
                          - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                          description: 'How long an idle backend connection is kept open. Default: 3s.'
                          maxLength: 32
                          type: string
                        total:
                          anyOf:
                          - enum:
                            - 1500ms, 5s, 1h30m...
                          - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                          description: Timeout for the entire request, including retries and bodies. Defaults to no timeout.
                          maxLength: 32
                          nullable: true
                          type: string
                      type: object
                      x-kubernetes-validations:
                      - message: connect, firstByte, idle and total must be longer than zero
                        rule: '[(has(self.connect)?self.connect:''2s''),(has(self.firstByte)?self.firstByte:''5s''),(has(self.idle)?self.idle:''5m'')].all(limit,limit.matches(''[1-9]''))&&(!has(self.total)||self.total.matches(''[1-9]''))'
                    tls:
                      allOf:
                      - anyOf:
                        - properties:
                            clientCa:
                              enum:
                              - 'any but empty: set or remove this key'
                        - not:
                            properties:
                              clientCa:
                                not: {}
                      - anyOf:
                        - properties:
                            identity:
                              enum:
                              - 'any but empty: set or remove this key'
                        - not:
                            properties:
                              identity:
                                not: {}
                      description: Terminates TLS on this listener.
                      nullable: true
                      properties:
                        certificateSecret:
                          description: Secret of type `kubernetes.io/tls`, such as one from cert-manager.
                          nullable: true
                          properties:
                            name:
                              description: Name of the Secret.
                              maxLength: 253
                              pattern: ^[a-z0-9]+((-+|\.)[a-z0-9]+)*$
                              type: string
                          required:
                          - name
                          type: object
                        clientCa:
                          description: Requests client certificates (mutual TLS).
                          nullable: true
                          properties:
                            mode:
                              description: 'Required rejects clients without a certificate; Optional accepts them. Default: Required.'
                              enum:
                              - Required
                              - Optional
                              type: string
                            secret:
                              description: Secret with the CA certificates used to verify clients.
                              properties:
                                key:
                                  description: 'Key in the Secret that holds the PEM certificates. Default: ca.crt.'
                                  maxLength: 253
                                  pattern: ^[-\w][-.\w]*$
                                  type: string
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  pattern: ^[a-z0-9]+((-+|\.)[a-z0-9]+)*$
                                  type: string
                              required:
                              - name
                              type: object
                          required:
                          - secret
                          type: object
                        identity:
                          description: Uses the sidecar's operator-issued identity as the certificate.
                          nullable: true
                          properties:
                            accounts:
                              description: 'ServiceAccounts to trust: `NAMESPACE/NAME`, or `NAMESPACE/*` for a whole namespace.'
                              items:
                                anyOf:
                                - enum:
                                  - NAMESPACE/ACCOUNT
                                - pattern: ^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?/(\*|[a-z0-9]+((-+|\.)[a-z0-9]+)*)$
                                maxLength: 317
                                type: string
                              maxItems: 64
                              minItems: 1
                              type: array
                          required:
                          - accounts
                          type: object
                        minVersion:
                          description: Minimum TLS version. Defaults to `TLSv1.2`.
                          enum:
                          - TLSv1.2
                          - TLSv1.3
                          type: string
                        selfSigned:
                          description: Uses a self-signed certificate that each sidecar generates at startup.
                          nullable: true
                          properties:
                            hosts:
                              description: Host names and IP addresses to include in the certificate.
                              items:
                                maxLength: 253
                                pattern: ^\w([-\w]{0,61}\w)?(\.\w([-\w]{0,61}\w)?)*\.?$
                                type: string
                              maxItems: 16
                              minItems: 1
                              type: array
                          required:
                          - hosts
                          type: object
                      type: object
                      x-kubernetes-validations:
                      - message: exactly one of certificateSecret, selfSigned and identity is required
                        rule: '[has(self.certificateSecret),has(self.selfSigned),has(self.identity)].exists_one(set,set)'
                      - message: 'clientCa cannot be used with identity, whose accounts define the allowed clients: remove clientCa'
                        rule: '!has(self.identity)||!has(self.clientCa)'
                    tracing:
                      description: Traces each request using W3C Trace Context.
                      nullable: true
                      properties:
                        export:
                          description: Sends a span for each sampled request to an OpenTelemetry collector.
                          nullable: true
                          properties:
                            headersSecret:
                              description: 'Secret with headers for the collector, such as an API key, one `Name: value` per line.'
                              nullable: true
                              properties:
                                key:
                                  description: 'Key in the Secret that holds the headers. Default: headers.'
                                  maxLength: 253
                                  pattern: ^[-\w][-.\w]*$
                                  type: string
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  pattern: ^[a-z0-9]+((-+|\.)[a-z0-9]+)*$
                                  type: string
                              required:
                              - name
                              type: object
                            serviceName:
                              description: 'Value of `service.name` in spans. Default: sidecar.'
                              maxLength: 255
                              minLength: 1
                              type: string
                            tls:
                              description: TLS settings for an HTTPS URL. Defaults to the system trust store (the Mozilla root CAs in the sidecar image). See the policy reference.
                              nullable: true
                              properties:
                                caSecret:
                                  nullable: true
                                  properties:
                                    key:
                                      maxLength: 253
                                      pattern: ^[-\w][-.\w]*$
                                      type: string
                                    name:
                                      maxLength: 253
                                      pattern: ^[a-z0-9]+((-+|\.)[a-z0-9]+)*$
                                      type: string
                                  required:
                                  - name
                                  type: object
                                clientCertificateSecret:
                                  nullable: true
                                  properties:
                                    name:
                                      maxLength: 253
                                      pattern: ^[a-z0-9]+((-+|\.)[a-z0-9]+)*$
                                      type: string
                                  required:
                                  - name
                                  type: object
                                identity:
                                  nullable: true
                                  properties:
                                    accounts:
                                      items:
                                        anyOf:
                                        - enum:
                                          - NAMESPACE/ACCOUNT
                                        - pattern: ^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?/(\*|[a-z0-9]+((-+|\.)[a-z0-9]+)*)$
                                        maxLength: 317
                                        type: string
                                      maxItems: 64
                                      minItems: 1
                                      nullable: true
                                      type: array
                                  type: object
                                insecureSkipVerify:
                                  type: boolean
                                maxVersion:
                                  enum:
                                  - TLSv1.2
                                  - TLSv1.3
                                  type: string
                                minVersion:
                                  enum:
                                  - TLSv1.2
                                  - TLSv1.3
                                  type: string
                                serverName:
                                  maxLength: 253
                                  nullable: true
                                  pattern: ^\w([-\w]{0,61}\w)?(\.\w([-\w]{0,61}\w)?)*\.?$
                                  type: string
                              type: object
                              x-kubernetes-validations:
                              - message: 'caSecret cannot be used with insecureSkipVerify, which disables verification: remove one of them'
                                rule: '!(has(self.insecureSkipVerify)?self.insecureSkipVerify:false)||!has(self.caSecret)'
                              - message: minVersion must not be newer than maxVersion
                                rule: '!has(self.minVersion)||!has(self.maxVersion)||self.minVersion<=self.maxVersion'
                              - message: 'identity cannot be used with caSecret, clientCertificateSecret or insecureSkipVerify: remove them'
                                rule: '!has(self.identity)||!(has(self.caSecret)||has(self.clientCertificateSecret)||(has(self.insecureSkipVerify)?self.insecureSkipVerify:false))'
                            url:
                              anyOf:
                              - enum:
                                - http(s)://HOST[:PORT][/PATH]
                              - pattern: ^https?://(\w([-\w]{0,61}\w)?(\.\w([-\w]{0,61}\w)?)*\.?|\[((([0-9A-Fa-f]{1,4}:){6}|::([0-9A-Fa-f]{1,4}:){0,5}|([0-9A-Fa-f]{1,4}:):([0-9A-Fa-f]{1,4}:){0,4}|([0-9A-Fa-f]{1,4}:){2}:([0-9A-Fa-f]{1,4}:){0,3}|([0-9A-Fa-f]{1,4}:){3}:([0-9A-Fa-f]{1,4}:){0,2}|([0-9A-Fa-f]{1,4}:){4}:([0-9A-Fa-f]{1,4}:)?|([0-9A-Fa-f]{1,4}:){5}:)([0-9A-Fa-f]{1,4}:[0-9A-Fa-f]{1,4}|(25[0-5]|(2[0-4]|1\d|[1-9])?\d)(\.(25[0-5]|(2[0-4]|1\d|[1-9])?\d)){3})|(([0-9A-Fa-f]{1,4}:){1,6}|:):[0-9A-Fa-f]{1,4}|(([0-9A-Fa-f]{1,4}:){1,7}|:):)\])(:(6553[0-5]|655[0-2]\d|65[0-4]\d{2}|6[0-4]\d{3}|[1-5]\d{4}|[1-9]\d{0,3}))?(/[!$-;=?-\[\]^_a-z~]*)?$
                              description: URL of the collector's traces endpoint, such as `http://collector.observability:4318/v1/traces`.
                              maxLength: 2048
                              type: string
                          required:
                          - url
                          type: object
                          x-kubernetes-validations:
                          - message: tls needs an https URL
                            rule: '!has(self.tls)||self.url.startsWith(''https://'')'
                          - message: 'tls.identity is only for backends of sites and TCP listeners: remove it'
                            rule: '!has(self.tls)||!has(self.tls.identity)'
                        sampleOneIn:
                          description: 'Samples one in this many new traces, chosen at random. Default: 1.'
                          maximum: 1000000
                          minimum: 1
                          type: integer
                      type: object
                    trafficDistribution:
                      description: 'Whether to prefer backends in the pod''s zone. Default: Auto.'
                      enum:
                      - Auto
                      - PreferSameZone
                      - None
                      type: string
                    trustedProxies:
                      description: Networks of trusted proxies, such as an ingress controller.
                      items:
                        anyOf:
                        - enum:
                          - 10.0.0.0/8, fd00::/8, 192.0.2.1...
                        - pattern: ^(((25[0-5]|(2[0-4]|1\d|[1-9])?\d)(\.(25[0-5]|(2[0-4]|1\d|[1-9])?\d)){3})(/(3[0-2]|[12]?\d))?|((([0-9A-Fa-f]{1,4}:){6}|::([0-9A-Fa-f]{1,4}:){0,5}|([0-9A-Fa-f]{1,4}:):([0-9A-Fa-f]{1,4}:){0,4}|([0-9A-Fa-f]{1,4}:){2}:([0-9A-Fa-f]{1,4}:){0,3}|([0-9A-Fa-f]{1,4}:){3}:([0-9A-Fa-f]{1,4}:){0,2}|([0-9A-Fa-f]{1,4}:){4}:([0-9A-Fa-f]{1,4}:)?|([0-9A-Fa-f]{1,4}:){5}:)([0-9A-Fa-f]{1,4}:[0-9A-Fa-f]{1,4})|(([0-9A-Fa-f]{1,4}:){1,6}|:):[0-9A-Fa-f]{1,4}|(([0-9A-Fa-f]{1,4}:){1,7}|:):)(/(12[0-8]|1[01]\d|[1-9]?\d))?)$
                        maxLength: 43
                        type: string
                      maxItems: 32
                      minItems: 1
                      nullable: true
                      type: array
                  required:
                  - name
                  type: object
                  x-kubernetes-validations:
                  - message: 'balance: HeaderHash needs hashHeader, and hashHeader needs balance: HeaderHash'
                    rule: ((has(self.balance)?self.balance:'Adaptive')=='HeaderHash')==has(self.hashHeader)
                  - message: port is required, unless address is a Unix socket, which has none
                    rule: has(self.service)||has(self.port)!=(has(self.address)?self.address:'127.0.0.1').startsWith('unix:')
                  - message: 'address cannot be set with service or hostnames, because it is assigned per pod: remove address'
                    rule: '!(has(self.service)||has(self.hostnames))||(has(self.address)?self.address:''127.0.0.1'')==''127.0.0.1'''
                  - message: 'a listener with service uses that Service''s names and port: remove hostnames and port'
                    rule: '!has(self.service)||!(has(self.hostnames)||has(self.port))'
                  - message: backends or sites is required unless service or hostnames is set
                    rule: has(self.backends)||has(self.sites)||has(self.service)||has(self.hostnames)
                  - message: 'backends cannot be combined with sites: move the backends into a site'
                    rule: '!has(self.backends)||!has(self.sites)'
                  - message: authentication.clientCertificates needs tls.clientCa or tls.identity
                    rule: '!has(self.authentication)||!(has(self.authentication.clientCertificates)?self.authentication.clientCertificates:false)||(has(self.tls)&&(has(self.tls.clientCa)||has(self.tls.identity)))'
                  - message: 'a rate limit with scope: User needs authentication that identifies users: add it, or set external.responseHeaders'
                    rule: '!has(self.rateLimits)||self.rateLimits.all(l,(has(l.scope)?l.scope:''Listener'')!=''User'')||(has(self.authentication)&&(has(self.authentication.apiKeys)||has(self.authentication.jwt)||has(self.authentication.basic)||has(self.authentication.oidc)||(has(self.authentication.clientCertificates)?self.authentication.clientCertificates:false)||(has(self.authentication.external)&&has(self.authentication.external.responseHeaders)&&self.authentication.external.responseHeaders.size()>0)))'
                  - message: 'a route with splitBy.user needs authentication that identifies users: add it, or set external.responseHeaders'
                    rule: '!has(self.routes)||!self.routes.exists(r,has(r.splitBy)&&has(r.splitBy.user))||(has(self.authentication)&&(has(self.authentication.apiKeys)||has(self.authentication.jwt)||has(self.authentication.basic)||has(self.authentication.oidc)||(has(self.authentication.clientCertificates)?self.authentication.clientCertificates:false)||(has(self.authentication.external)&&has(self.authentication.external.responseHeaders)&&self.authentication.external.responseHeaders.size()>0)))'
                  - message: each of a route's backendRefs must name one of the listener's sites, or a Service with its port
                    rule: '!has(self.routes)||self.routes.all(r,!has(r.backendRefs)||r.backendRefs.all(b,has(b.port)||(!has(b.__namespace__)&&has(self.sites)&&self.sites.exists(s,s.name==b.name))))'
                maxItems: 16
                type: array
                x-kubernetes-list-map-keys:
                - name
                x-kubernetes-list-type: map
                x-kubernetes-validations:
                - message: 'two listeners must not have the same address and port: change one of them'
                  rule: self.all(a,has(a.service)||has(a.hostnames)||self.exists_one(b,!has(b.service)&&!has(b.hostnames)&&(has(a.port)&&has(b.port)?a.port==b.port&&((has(a.address)?a.address:'127.0.0.1')==(has(b.address)?b.address:'127.0.0.1')||(has(a.address)?a.address:'127.0.0.1')in['0.0.0.0','::']||(has(b.address)?b.address:'127.0.0.1')in['0.0.0.0','::']):(has(a.address)?a.address:'127.0.0.1')==(has(b.address)?b.address:'127.0.0.1'))))
                - message: 'two listeners must not capture the same name and port: remove one of them'
                  rule: self.all(a,(!has(a.service)||self.exists_one(b,has(b.service)&&a.service==b.service))&&(!has(a.hostnames)||self.exists_one(b,has(b.hostnames)&&a.port==b.port&&a.hostnames==b.hostnames)))
              injection:
                default:
                  drainTimeout: 30s
                  logLevel: info
                  mode: Auto
                  resources:
                    limits: {}
                    requests: {}
                  volumeMounts: []
                description: Settings for the injected sidecar container.
                properties:
                  drainTimeout:
                    anyOf:
                    - enum:
                      - 1500ms, 5s, 1h30m...
                    - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                    default: 30s
                    description: Time allowed for in-flight requests to finish when the pod is terminating.
                    maxLength: 32
                    type: string
                  image:
                    description: Sidecar image. Defaults to the operator's sidecar image (the chart value `sidecarImage`).
                    maxLength: 512
                    nullable: true
                    pattern: ^[A-Za-z0-9][\w.:/@-]*$
                    type: string
                  imagePullPolicy:
                    description: Pull policy of the sidecar image. Defaults to the chart value `sidecarImage.pullPolicy`.
                    enum:
                    - Always
                    - IfNotPresent
                    - Never
                    type: string
                  imagePullSecrets:
                    description: Secrets to add to the pod's `imagePullSecrets`, besides those in the chart value `sidecarImage.pullSecrets`.
                    items:
                      properties:
                        name:
                          description: Name of the Secret in the pod's namespace.
                          maxLength: 253
                          pattern: ^[a-z0-9]+((-+|\.)[a-z0-9]+)*$
                          type: string
                      required:
                      - name
                      type: object
                    maxItems: 8
                    type: array
                    x-kubernetes-list-map-keys:
                    - name
                    x-kubernetes-list-type: map
                  livenessProbe:
                    description: Timings of the liveness probe. Defaults to a period of 10 seconds, a timeout of 5 seconds and 3 failures. See the policy reference.
                    nullable: true
                    properties:
                      failureThreshold:
                        maximum: 86400
                        minimum: 1
                        nullable: true
                        type: integer
                      initialDelaySeconds:
                        maximum: 3600
                        minimum: 0
                        nullable: true
                        type: integer
                      periodSeconds:
                        maximum: 3600
                        minimum: 1
                        nullable: true
                        type: integer
                      timeoutSeconds:
                        maximum: 3600
                        minimum: 1
                        nullable: true
                        type: integer
                    type: object
                  localMetrics:
                    description: Serves the sidecar's metrics only inside the pod.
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
                    description: Native injects a Kubernetes native sidecar in initContainers.
                    enum:
                    - Auto
                    - Native
                    - Container
                    type: string
                  onChange:
                    description: Action for running pods whose sidecar is outdated. Defaults to `Ignore`.
                    enum:
                    - Ignore
                    - Restart
                    type: string
                  onMissed:
                    description: Action for opted-in pods that started without a sidecar. Defaults to `Ignore`.
                    enum:
                    - Ignore
                    - Restart
                    type: string
                  proxy:
                    description: Forward proxy for the sidecar's requests to STS, cache stores and token issuers.
                    nullable: true
                    properties:
                      noProxy:
                        description: 'Hosts that bypass the proxy: domains and IP addresses, each with an optional port, and CIDR ranges.'
                        items:
                          maxLength: 260
                          pattern: ^[-A-Za-z0-9*._:/\[\]]+$
                          type: string
                        maxItems: 64
                        type: array
                        x-kubernetes-list-type: set
                      url:
                        anyOf:
                        - enum:
                          - http(s)://HOST[:PORT][/PATH]
                        - pattern: ^https?://(\w([-\w]{0,61}\w)?(\.\w([-\w]{0,61}\w)?)*\.?|\[((([0-9A-Fa-f]{1,4}:){6}|::([0-9A-Fa-f]{1,4}:){0,5}|([0-9A-Fa-f]{1,4}:):([0-9A-Fa-f]{1,4}:){0,4}|([0-9A-Fa-f]{1,4}:){2}:([0-9A-Fa-f]{1,4}:){0,3}|([0-9A-Fa-f]{1,4}:){3}:([0-9A-Fa-f]{1,4}:){0,2}|([0-9A-Fa-f]{1,4}:){4}:([0-9A-Fa-f]{1,4}:)?|([0-9A-Fa-f]{1,4}:){5}:)([0-9A-Fa-f]{1,4}:[0-9A-Fa-f]{1,4}|(25[0-5]|(2[0-4]|1\d|[1-9])?\d)(\.(25[0-5]|(2[0-4]|1\d|[1-9])?\d)){3})|(([0-9A-Fa-f]{1,4}:){1,6}|:):[0-9A-Fa-f]{1,4}|(([0-9A-Fa-f]{1,4}:){1,7}|:):)\])(:(6553[0-5]|655[0-2]\d|65[0-4]\d{2}|6[0-4]\d{3}|[1-5]\d{4}|[1-9]\d{0,3}))?(/[!$-;=?-\[\]^_a-z~]*)?$
                        description: URL of a proxy that needs no credentials, such as `http://proxy.example.com:3128`.
                        maxLength: 2048
                        nullable: true
                        type: string
                      urlSecret:
                        description: Secret with the URL of a proxy that needs credentials, such as `http://USER:PASSWORD@proxy.example.com:3128`.
                        nullable: true
                        properties:
                          key:
                            default: url
                            description: Key in the Secret that holds the URL.
                            maxLength: 253
                            pattern: ^[-\w][-.\w]*$
                            type: string
                          name:
                            description: Name of the Secret.
                            maxLength: 253
                            pattern: ^[a-z0-9]+((-+|\.)[a-z0-9]+)*$
                            type: string
                        required:
                        - name
                        type: object
                    type: object
                    x-kubernetes-validations:
                    - message: exactly one of url and urlSecret is required
                      rule: has(self.url)!=has(self.urlSecret)
                  resources:
                    default:
                      limits: {}
                      requests: {}
                    description: CPU, memory and ephemeral storage requests and limits for the sidecar.
                    properties:
                      limits:
                        default: {}
                        description: Resource limits. Defaults to `128Mi` memory and no CPU limit.
                        properties:
                          cpu:
                            anyOf:
                            - enum:
                              - 100m (for 0.1), 2, 128Mi...
                            - multipleOf: 1
                              pattern: ^\d{1,15}(\.\d{1,9})?(m|k|M|G|T|Ki|Mi|Gi|Ti)?$
                            description: A CPU or memory quantity, such as 50m, 1, 128Mi or 1Gi.
                            maxLength: 24
                            maximum: 999999999999999
                            minimum: 0
                            nullable: true
                            x-kubernetes-int-or-string: true
                          ephemeral-storage:
                            anyOf:
                            - enum:
                              - 100m (for 0.1), 2, 128Mi...
                            - multipleOf: 1
                              pattern: ^\d{1,15}(\.\d{1,9})?(m|k|M|G|T|Ki|Mi|Gi|Ti)?$
                            description: A CPU or memory quantity, such as 50m, 1, 128Mi or 1Gi.
                            maxLength: 24
                            maximum: 999999999999999
                            minimum: 0
                            nullable: true
                            x-kubernetes-int-or-string: true
                          memory:
                            anyOf:
                            - enum:
                              - 100m (for 0.1), 2, 128Mi...
                            - multipleOf: 1
                              pattern: ^\d{1,15}(\.\d{1,9})?(m|k|M|G|T|Ki|Mi|Gi|Ti)?$
                            description: A CPU or memory quantity, such as 50m, 1, 128Mi or 1Gi.
                            maxLength: 24
                            maximum: 999999999999999
                            minimum: 0
                            nullable: true
                            x-kubernetes-int-or-string: true
                        type: object
                      requests:
                        default: {}
                        description: Resources that the scheduler reserves. Defaults to `50m` CPU and `32Mi` memory.
                        properties:
                          cpu:
                            anyOf:
                            - enum:
                              - 100m (for 0.1), 2, 128Mi...
                            - multipleOf: 1
                              pattern: ^\d{1,15}(\.\d{1,9})?(m|k|M|G|T|Ki|Mi|Gi|Ti)?$
                            description: A CPU or memory quantity, such as 50m, 1, 128Mi or 1Gi.
                            maxLength: 24
                            maximum: 999999999999999
                            minimum: 0
                            nullable: true
                            x-kubernetes-int-or-string: true
                          ephemeral-storage:
                            anyOf:
                            - enum:
                              - 100m (for 0.1), 2, 128Mi...
                            - multipleOf: 1
                              pattern: ^\d{1,15}(\.\d{1,9})?(m|k|M|G|T|Ki|Mi|Gi|Ti)?$
                            description: A CPU or memory quantity, such as 50m, 1, 128Mi or 1Gi.
                            maxLength: 24
                            maximum: 999999999999999
                            minimum: 0
                            nullable: true
                            x-kubernetes-int-or-string: true
                          memory:
                            anyOf:
                            - enum:
                              - 100m (for 0.1), 2, 128Mi...
                            - multipleOf: 1
                              pattern: ^\d{1,15}(\.\d{1,9})?(m|k|M|G|T|Ki|Mi|Gi|Ti)?$
                            description: A CPU or memory quantity, such as 50m, 1, 128Mi or 1Gi.
                            maxLength: 24
                            maximum: 999999999999999
                            minimum: 0
                            nullable: true
                            x-kubernetes-int-or-string: true
                        type: object
                    type: object
                    x-kubernetes-validations:
                    - message: 'requests.cpu must not be more than limits.cpu: raise the limit or lower the request'
                      rule: '!has(self.requests)||!has(self.limits)||!has(self.requests.cpu)||!has(self.limits.cpu)||quantity(string(self.requests.cpu)).compareTo(quantity(string(self.limits.cpu)))<=0'
                    - message: 'requests.memory must not be more than limits.memory: raise the limit or lower the request'
                      rule: '!has(self.requests)||!has(self.limits)||!has(self.requests.memory)||!has(self.limits.memory)||quantity(string(self.requests.memory)).compareTo(quantity(string(self.limits.memory)))<=0'
                    - message: 'requests.ephemeral-storage must not be more than limits.ephemeral-storage: raise the limit or lower the request'
                      rule: '!has(self.requests)||!has(self.limits)||!has(self.requests.ephemeral__dash__storage)||!has(self.limits.ephemeral__dash__storage)||quantity(string(self.requests.ephemeral__dash__storage)).compareTo(quantity(string(self.limits.ephemeral__dash__storage)))<=0'
                  rollout:
                    description: Rolls out a new image, from the policy or the operator, to a fraction of new pods first.
                    nullable: true
                    properties:
                      approvedImage:
                        description: Promotes this image to all new pods immediately, even after a halted rollout.
                        maxLength: 512
                        nullable: true
                        pattern: ^[A-Za-z0-9][\w.:/@-]*$
                        type: string
                      canary:
                        anyOf:
                        - enum:
                          - 1% to 100%
                        - pattern: ^([1-9]\d?|100)%$
                        default: 10%
                        description: Percentage of new pods that get the new image first.
                        maxLength: 4
                        type: string
                      proceed:
                        default: Automatic
                        description: Automatic promotes the image to all new pods once `window` has elapsed.
                        enum:
                        - Automatic
                        - Manual
                        type: string
                      window:
                        anyOf:
                        - enum:
                          - 1500ms, 5s, 1h30m...
                        - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                        default: 10m
                        description: How long the first canary pod must run before all new pods get the image.
                        maxLength: 32
                        type: string
                    type: object
                  runAsUser:
                    description: User ID of the sidecar. Defaults to `65532`.
                    maximum: 2147483647
                    minimum: 1
                    nullable: true
                    type: integer
                  startupProbe:
                    description: Timings of the startup probe. Defaults to a period of 1 second, a timeout of 2 seconds and 600 failures. See the policy reference.
                    nullable: true
                    properties:
                      failureThreshold:
                        maximum: 86400
                        minimum: 1
                        nullable: true
                        type: integer
                      initialDelaySeconds:
                        maximum: 3600
                        minimum: 0
                        nullable: true
                        type: integer
                      periodSeconds:
                        maximum: 3600
                        minimum: 1
                        nullable: true
                        type: integer
                      timeoutSeconds:
                        maximum: 3600
                        minimum: 1
                        nullable: true
                        type: integer
                    type: object
                  volumeMounts:
                    default: []
                    description: Pod volumes to mount in the sidecar, for Unix sockets shared with the application or for a cache.
                    items:
                      properties:
                        mountPath:
                          description: Mount path in the sidecar.
                          maxLength: 100
                          minLength: 2
                          pattern: ^(/[-\w@%+=][-\w.@%+=]*)+$
                          type: string
                        name:
                          description: Name of the volume in the pod.
                          maxLength: 63
                          pattern: ^[a-z0-9]+(-+[a-z0-9]+)*$
                          type: string
                        readOnly:
                          description: 'Mounts the volume read-only. Default: false.'
                          type: boolean
                      required:
                      - mountPath
                      - name
                      type: object
                      x-kubernetes-validations:
                      - message: 'name must not begin with sidecar-, which is reserved for the sidecar''s volumes: use a volume of the pod'
                        rule: '!self.name.startsWith(''sidecar-'')'
                      - message: mountPath must not be /etc/sidecar, /var/run/sidecar, /var/run/sidecar-secrets, /var/run/secrets, or a directory in or above them
                        rule: '![''/etc/sidecar'',''/var/run/sidecar'',''/var/run/sidecar-secrets'',''/var/run/secrets''].exists(own,self.mountPath==own||self.mountPath.startsWith(own+''/'')||own.startsWith(self.mountPath+''/''))'
                    maxItems: 8
                    type: array
                    x-kubernetes-list-map-keys:
                    - mountPath
                    x-kubernetes-list-type: map
                  watchOwnPod:
                    description: Stops the sidecar when the application exits.
                    type: boolean
                type: object
              kv:
                description: A key-value store on 127.0.0.1, shared by all pods of the policy.
                nullable: true
                properties:
                  maxSize:
                    anyOf:
                    - enum:
                      - 512Ki, 10Mi, 1.5Gi...
                    - multipleOf: 1
                      pattern: ^\d{1,9}(\.\d{1,9})?(k|M|G|T|Ki|Mi|Gi|Ti)?$
                    default: 64Mi
                    description: Size of the store, of which keys and values can use 80%.
                    maxLength: 24
                    maximum: 999999999
                    minimum: 0
                    nullable: true
                    x-kubernetes-int-or-string: true
                  name:
                    description: Name of the store, which all policies in the namespace that use this name share. Defaults to the policy's name.
                    maxLength: 63
                    nullable: true
                    pattern: ^(cluster/)?[a-z0-9]+((-+|\.)[a-z0-9]+)*$
                    type: string
                  port:
                    default: 7070
                    description: Port of the store's HTTP API.
                    maximum: 65535
                    minimum: 1
                    type: integer
                  redis:
                    description: Also serves the store to Redis clients, on loopback.
                    nullable: true
                    properties:
                      cacheDatabases:
                        description: Databases, from 0 to 15, whose oldest keys are evicted when the store is full.
                        items:
                          maximum: 15
                          minimum: 0
                          type: integer
                        maxItems: 16
                        type: array
                      port:
                        default: 6379
                        description: Port for Redis clients.
                        maximum: 65535
                        minimum: 1
                        type: integer
                      waitForPeers:
                        default: true
                        description: Acknowledges a write once the reachable peers have it, or after a second.
                        type: boolean
                    type: object
                  snapshot:
                    description: Writes snapshots, so that data survives even if all sidecars stop.
                    nullable: true
                    properties:
                      interval:
                        anyOf:
                        - enum:
                          - 1500ms, 5s, 1h30m...
                        - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                        default: 5m
                        description: Interval between snapshots.
                        maxLength: 32
                        type: string
                      mountPath:
                        description: Directory under one of `injection.volumeMounts`, with space for twice the data.
                        maxLength: 200
                        minLength: 2
                        pattern: ^(/[-\w@%+=][-\w.@%+=]*)+$
                        type: string
                    required:
                    - mountPath
                    type: object
                    x-kubernetes-validations:
                    - message: interval must be at least 1s
                      rule: duration(self.interval)>=duration('1s')
                  snapshotBucket:
                    description: Keeps encrypted snapshots in an S3 bucket, so that the data outlives all pods.
                    nullable: true
                    properties:
                      caSecret:
                        description: Secret with the CA certificates used to verify the store. Defaults to the Mozilla root CAs.
                        nullable: true
                        properties:
                          key:
                            default: ca.crt
                            description: Key in the Secret that holds the PEM certificates.
                            maxLength: 253
                            pattern: ^[-\w][-.\w]*$
                            type: string
                          name:
                            description: Name of the Secret.
                            maxLength: 253
                            pattern: ^[a-z0-9]+((-+|\.)[a-z0-9]+)*$
                            type: string
                        required:
                        - name
                        type: object
                      credentialsSecret:
                        description: Secret whose `sealKey`, of at least 16 random bytes, encrypts the snapshots.
                        properties:
                          name:
                            description: Name of the Secret.
                            maxLength: 253
                            pattern: ^[a-z0-9]+((-+|\.)[a-z0-9]+)*$
                            type: string
                        required:
                        - name
                        type: object
                      endpoint:
                        anyOf:
                        - enum:
                          - http(s)://HOST[:PORT][/PATH]
                        - pattern: ^https?://(\w([-\w]{0,61}\w)?(\.\w([-\w]{0,61}\w)?)*\.?|\[((([0-9A-Fa-f]{1,4}:){6}|::([0-9A-Fa-f]{1,4}:){0,5}|([0-9A-Fa-f]{1,4}:):([0-9A-Fa-f]{1,4}:){0,4}|([0-9A-Fa-f]{1,4}:){2}:([0-9A-Fa-f]{1,4}:){0,3}|([0-9A-Fa-f]{1,4}:){3}:([0-9A-Fa-f]{1,4}:){0,2}|([0-9A-Fa-f]{1,4}:){4}:([0-9A-Fa-f]{1,4}:)?|([0-9A-Fa-f]{1,4}:){5}:)([0-9A-Fa-f]{1,4}:[0-9A-Fa-f]{1,4}|(25[0-5]|(2[0-4]|1\d|[1-9])?\d)(\.(25[0-5]|(2[0-4]|1\d|[1-9])?\d)){3})|(([0-9A-Fa-f]{1,4}:){1,6}|:):[0-9A-Fa-f]{1,4}|(([0-9A-Fa-f]{1,4}:){1,7}|:):)\])(:(6553[0-5]|655[0-2]\d|65[0-4]\d{2}|6[0-4]\d{3}|[1-5]\d{4}|[1-9]\d{0,3}))?(/[!$-;=?-\[\]^_a-z~]*)?$
                        description: URL of an S3-compatible store, such as `http://minio:9000`. Defaults to AWS's endpoint for `region`.
                        maxLength: 2048
                        nullable: true
                        type: string
                      interval:
                        anyOf:
                        - enum:
                          - 1500ms, 5s, 1h30m...
                        - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                        default: 5m
                        description: Interval between snapshots while the data changes.
                        maxLength: 32
                        type: string
                      name:
                        description: Name of an existing bucket.
                        maxLength: 63
                        pattern: ^[a-z0-9][-.a-z0-9]{1,61}[a-z0-9]$
                        type: string
                      prefix:
                        description: Folder in the bucket, under which each store has its own.
                        maxLength: 256
                        minLength: 1
                        nullable: true
                        type: string
                      region:
                        default: us-east-1
                        description: Region of the bucket.
                        maxLength: 64
                        minLength: 1
                        type: string
                    required:
                    - credentialsSecret
                    - name
                    type: object
                    x-kubernetes-validations:
                    - message: interval must be at least 1s
                      rule: duration(self.interval)>=duration('1s')
                type: object
                x-kubernetes-validations:
                - message: 'port must not be 15470 or 15471, which the sidecar uses itself: choose another'
                  rule: '!(self.port in[15470,15471])'
                - message: maxSize must be 4Mi to 64Gi
                  rule: quantity(string(self.maxSize)).compareTo(quantity('4Mi'))>=0&&quantity(string(self.maxSize)).compareTo(quantity('64Gi'))<=0
                - message: 'redis.port must not be kv.port or 15470 to 15473, which the sidecar uses itself: choose another'
                  rule: '!has(self.redis)||!(self.redis.port in[self.port,15470,15471,15472,15473])'
              mesh:
                allOf:
                - anyOf:
                  - properties:
                      allow:
                        enum:
                        - 'any but empty: set or remove this key'
                  - not:
                      properties:
                        allow:
                          not: {}
                - anyOf:
                  - properties:
                      default:
                        enum:
                        - 'any but empty: set or remove this key'
                  - not:
                      properties:
                        default:
                          not: {}
                - anyOf:
                  - properties:
                      mode:
                        enum:
                        - 'any but empty: set or remove this key'
                  - not:
                      properties:
                        mode:
                          not: {}
                description: Balances the TCP traffic of every selected pod, and encrypts it with mutual TLS between meshed pods. Listeners in `http` and `tcp` take precedence for the ports that they capture. Only new pods join or leave the mesh, but its mode and rules apply immediately.
                nullable: true
                properties:
                  allow:
                    description: The callers that each ServiceAccount admits.
                    items:
                      allOf:
                      - anyOf:
                        - properties:
                            ports:
                              enum:
                              - 'any but empty: set or remove this key'
                        - not:
                            properties:
                              ports:
                                not: {}
                      - anyOf:
                        - properties:
                            requests:
                              enum:
                              - 'any but empty: set or remove this key'
                        - not:
                            properties:
                              requests:
                                not: {}
                      properties:
                        from:
                          description: The callers.
                          items:
                            anyOf:
                            - enum:
                              - ACCOUNT, NAMESPACE/ACCOUNT or NAMESPACE/*
                            - pattern: ^(\*/\*|((\.|[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?)/)?(\*|[a-z0-9]+((-+|\.)[a-z0-9]+)*))$
                            maxLength: 317
                            type: string
                          maxItems: 64
                          type: array
                        networks:
                          description: Callers by their source address, in addition to those in `from`.
                          items:
                            anyOf:
                            - enum:
                              - 10.0.0.0/8, fd00::/8, 192.0.2.1...
                            - pattern: ^(((25[0-5]|(2[0-4]|1\d|[1-9])?\d)(\.(25[0-5]|(2[0-4]|1\d|[1-9])?\d)){3})(/(3[0-2]|[12]?\d))?|((([0-9A-Fa-f]{1,4}:){6}|::([0-9A-Fa-f]{1,4}:){0,5}|([0-9A-Fa-f]{1,4}:):([0-9A-Fa-f]{1,4}:){0,4}|([0-9A-Fa-f]{1,4}:){2}:([0-9A-Fa-f]{1,4}:){0,3}|([0-9A-Fa-f]{1,4}:){3}:([0-9A-Fa-f]{1,4}:){0,2}|([0-9A-Fa-f]{1,4}:){4}:([0-9A-Fa-f]{1,4}:)?|([0-9A-Fa-f]{1,4}:){5}:)([0-9A-Fa-f]{1,4}:[0-9A-Fa-f]{1,4})|(([0-9A-Fa-f]{1,4}:){1,6}|:):[0-9A-Fa-f]{1,4}|(([0-9A-Fa-f]{1,4}:){1,7}|:):)(/(12[0-8]|1[01]\d|[1-9]?\d))?)$
                            maxLength: 43
                            type: string
                          maxItems: 64
                          type: array
                        ports:
                          description: Container ports that the callers may reach, by number or name. Defaults to all ports.
                          items:
                            anyOf:
                            - {}
                            - {}
                            maxLength: 15
                            maximum: 65535
                            minimum: 1
                            pattern: ^[-a-z0-9]*[a-z][-a-z0-9]*$
                            x-kubernetes-int-or-string: true
                          maxItems: 64
                          minItems: 1
                          nullable: true
                          type: array
                        requests:
                          description: The HTTP requests and gRPC calls that the callers may send. Defaults to any traffic.
                          items:
                            allOf:
                            - anyOf:
                              - properties:
                                  grpcMethod:
                                    enum:
                                    - 'any but empty: set or remove this key'
                              - not:
                                  properties:
                                    grpcMethod:
                                      not: {}
                            - anyOf:
                              - properties:
                                  method:
                                    enum:
                                    - 'any but empty: set or remove this key'
                              - not:
                                  properties:
                                    method:
                                      not: {}
                            - anyOf:
                              - properties:
                                  path:
                                    enum:
                                    - 'any but empty: set or remove this key'
                              - not:
                                  properties:
                                    path:
                                      not: {}
                            properties:
                              grpcMethod:
                                allOf:
                                - anyOf:
                                  - properties:
                                      method:
                                        enum:
                                        - 'any but empty: set or remove this key'
                                  - not:
                                      properties:
                                        method:
                                          not: {}
                                description: gRPC service and method to match.
                                nullable: true
                                properties:
                                  method:
                                    description: The method, such as `Charge`. Defaults to all methods.
                                    maxLength: 256
                                    nullable: true
                                    pattern: ^[A-Za-z_][\w.]*$
                                    type: string
                                  service:
                                    description: The service with its package, such as `pay.Pay`.
                                    maxLength: 256
                                    pattern: ^[A-Za-z_][\w.]*$
                                    type: string
                                required:
                                - service
                                type: object
                              method:
                                description: Method to match, in uppercase. Defaults to any method.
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
                                allOf:
                                - anyOf:
                                  - properties:
                                      value:
                                        enum:
                                        - 'any but empty: set or remove this key'
                                  - not:
                                      properties:
                                        value:
                                          not: {}
                                description: Path to match, without the query. Defaults to any path.
                                nullable: true
                                properties:
                                  type:
                                    description: How to compare the path. Defaults to `PathPrefix`.
                                    enum:
                                    - Exact
                                    - PathPrefix
                                    - RegularExpression
                                    type: string
                                  value:
                                    description: Path or regular expression to match. Defaults to `/`.
                                    maxLength: 128
                                    minLength: 1
                                    nullable: true
                                    type: string
                                type: object
                                x-kubernetes-validations:
                                - message: value must be a path that begins with /
                                  rule: (has(self.type)&&self.type=='RegularExpression')||!has(self.value)||self.value.startsWith('/')
                                - message: value must be a regular expression in RE2 syntax
                                  rule: '!has(self.type)||self.type!=''RegularExpression''||!has(self.value)||(''''.matches(self.value)?true:true)'
                            type: object
                            x-kubernetes-validations:
                            - message: a method, a grpcMethod or a path is required, and a path needs a value
                              rule: has(self.path)?has(self.path.value):has(self.method)||has(self.grpcMethod)
                          maxItems: 32
                          minItems: 1
                          nullable: true
                          type: array
                        to:
                          description: Names of the ServiceAccounts whose pods are called, or `*` for all of them.
                          items:
                            maxLength: 253
                            pattern: ^(\*|[a-z0-9]([-a-z0-9.]*[a-z0-9])?)$
                            type: string
                          maxItems: 64
                          minItems: 1
                          type: array
                      required:
                      - to
                      type: object
                      x-kubernetes-validations:
                      - fieldPath: .from
                        message: 'from or networks is required: write from: [] to admit nobody'
                        rule: has(self.from)||has(self.networks)
                    maxItems: 128
                    minItems: 1
                    nullable: true
                    type: array
                  default:
                    description: Whether a ServiceAccount that no rule names in `to` admits every identity, or none. Defaults to `Allow`.
                    enum:
                    - Allow
                    - Deny
                    nullable: true
                    type: string
                  exclude:
                    description: Services that are called directly and in plaintext, as `NAME` or `NAMESPACE/NAME`.
                    items:
                      anyOf:
                      - enum:
                        - NAME or NAMESPACE/NAME
                      - pattern: ^([a-z0-9]+(-+[a-z0-9]+)*/)?[a-z0-9]+(-+[a-z0-9]+)*$
                      maxLength: 127
                      type: string
                    maxItems: 256
                    type: array
                    x-kubernetes-list-type: set
                  hedging:
                    description: Sends a late request to a second pod too, and uses the first answer.
                    nullable: true
                    properties:
                      enabled:
                        default: true
                        description: Whether requests are hedged.
                        type: boolean
                      grpcMethods:
                        description: gRPC methods that are safe to run twice, such as `shop.Catalog/GetItem` or `shop.Search/*`.
                        items:
                          anyOf:
                          - enum:
                            - PACKAGE.SERVICE/METHOD or PACKAGE.SERVICE/*
                          - pattern: ^[A-Za-z_][\w.]*/(\*|[A-Za-z_]\w*)$
                          maxLength: 253
                          type: string
                        maxItems: 64
                        type: array
                        x-kubernetes-list-type: set
                    type: object
                  mode:
                    description: Strict enforces `allow`, rejects plaintext callers and never sends plaintext to the mesh's Services. Defaults to Strict with rules.
                    enum:
                    - Permissive
                    - Strict
                    nullable: true
                    type: string
                  namespaces:
                    description: Other namespaces whose Services Strict mode never calls in plaintext, and the hosts file captures.
                    items:
                      maxLength: 63
                      pattern: ^[a-z0-9]+(-+[a-z0-9]+)*$
                      type: string
                    maxItems: 32
                    type: array
                    x-kubernetes-list-type: set
                  open:
                    description: Ports that accept every caller, even in plaintext, such as those for an ingress controller or Prometheus.
                    items:
                      allOf:
                      - anyOf:
                        - properties:
                            to:
                              enum:
                              - 'any but empty: set or remove this key'
                        - not:
                            properties:
                              to:
                                not: {}
                      properties:
                        ports:
                          description: Container ports to open.
                          items:
                            maximum: 65535
                            minimum: 1
                            type: integer
                          maxItems: 64
                          minItems: 1
                          type: array
                        to:
                          description: Names of the ServiceAccounts in this namespace whose pods open the ports. Defaults to all accounts.
                          items:
                            maxLength: 253
                            pattern: ^(\*|[a-z0-9]([-a-z0-9.]*[a-z0-9])?)$
                            type: string
                          maxItems: 64
                          minItems: 1
                          nullable: true
                          type: array
                      required:
                      - ports
                      type: object
                    maxItems: 128
                    type: array
                  skipNetworks:
                    description: Networks that the application calls without the sidecar.
                    items:
                      anyOf:
                      - enum:
                        - 10.0.0.0/8, fd00::/8, 192.0.2.1...
                      - pattern: ^(((25[0-5]|(2[0-4]|1\d|[1-9])?\d)(\.(25[0-5]|(2[0-4]|1\d|[1-9])?\d)){3})(/(3[0-2]|[12]?\d))?|((([0-9A-Fa-f]{1,4}:){6}|::([0-9A-Fa-f]{1,4}:){0,5}|([0-9A-Fa-f]{1,4}:):([0-9A-Fa-f]{1,4}:){0,4}|([0-9A-Fa-f]{1,4}:){2}:([0-9A-Fa-f]{1,4}:){0,3}|([0-9A-Fa-f]{1,4}:){3}:([0-9A-Fa-f]{1,4}:){0,2}|([0-9A-Fa-f]{1,4}:){4}:([0-9A-Fa-f]{1,4}:)?|([0-9A-Fa-f]{1,4}:){5}:)([0-9A-Fa-f]{1,4}:[0-9A-Fa-f]{1,4})|(([0-9A-Fa-f]{1,4}:){1,6}|:):[0-9A-Fa-f]{1,4}|(([0-9A-Fa-f]{1,4}:){1,7}|:):)(/(12[0-8]|1[01]\d|[1-9]?\d))?)$
                      maxLength: 43
                      type: string
                    maxItems: 64
                    type: array
                    x-kubernetes-list-type: set
                  skipPorts:
                    description: TCP ports that bypass the sidecar in both directions, with no encryption and no access rules.
                    items:
                      maximum: 65535
                      minimum: 1
                      type: integer
                    maxItems: 64
                    type: array
                    x-kubernetes-list-type: set
                type: object
              podSelector:
                default: {}
                description: Selects the opted-in pods that this policy applies to. Defaults to all opted-in pods in the namespace.
                properties:
                  matchExpressions:
                    description: matchExpressions is a list of label selector requirements. See the policy reference.
                    items:
                      properties:
                        key:
                          type: string
                        operator:
                          type: string
                        values:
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
                    description: matchLabels is a map of {key,value} pairs.
                    type: object
                type: object
              priority:
                default: 0
                description: If several policies select a pod, the highest priority wins. Ties go to the oldest policy, then to the first by name.
                format: int32
                maximum: 1000000
                minimum: -1000000
                type: integer
              s3:
                allOf:
                - anyOf:
                  - properties:
                      caSecret:
                        enum:
                        - 'any but empty: set or remove this key'
                  - not:
                      properties:
                        caSecret:
                          not: {}
                - anyOf:
                  - properties:
                      credentialsSecret:
                        enum:
                        - 'any but empty: set or remove this key'
                  - not:
                      properties:
                        credentialsSecret:
                          not: {}
                - anyOf:
                  - properties:
                      endpoint:
                        enum:
                        - 'any but empty: set or remove this key'
                  - not:
                      properties:
                        endpoint:
                          not: {}
                description: Caches S3 for unmodified applications. Adds the HTTP listener `s3` on 127.0.0.1:15469, and sets `AWS_ENDPOINT_URL_S3` in new pods. Each client keeps the rights of its own credentials.
                nullable: true
                properties:
                  anySessionActsAsPod:
                    description: Signs requests that have any session token as the pod, which containers with IRSA need to use the cache.
                    type: boolean
                  caSecret:
                    description: Secret with the CA certificates used to verify the store. Defaults to the Mozilla root CAs.
                    nullable: true
                    properties:
                      key:
                        default: ca.crt
                        description: Key in the Secret that holds the PEM certificates.
                        maxLength: 253
                        pattern: ^[-\w][-.\w]*$
                        type: string
                      name:
                        description: Name of the Secret.
                        maxLength: 253
                        pattern: ^[a-z0-9]+((-+|\.)[a-z0-9]+)*$
                        type: string
                    required:
                    - name
                    type: object
                  cache:
                    allOf:
                    - anyOf:
                      - properties:
                          immutable:
                            enum:
                            - 'any but empty: set or remove this key'
                      - not:
                          properties:
                            immutable:
                              not: {}
                    description: Settings of the cache. Defaults to 1Gi of local disk.
                    nullable: true
                    properties:
                      group:
                        description: Pools the disks of the pods that have the same cache name and ServiceAccount. See the policy reference.
                        nullable: true
                        properties:
                          members:
                            nullable: true
                            properties:
                              account:
                                maxLength: 317
                                nullable: true
                                pattern: ^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?/(\*|[a-z0-9]+((-+|\.)[a-z0-9]+)*)$
                                type: string
                              policy:
                                maxLength: 253
                                pattern: ^[a-z0-9]+((-+|\.)[a-z0-9]+)*$
                                type: string
                            required:
                            - policy
                            type: object
                          port:
                            maximum: 65535
                            minimum: 1
                            nullable: true
                            type: integer
                          readers:
                            items:
                              maxLength: 317
                              pattern: ^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?/(\*|[a-z0-9]+((-+|\.)[a-z0-9]+)*)$
                              type: string
                            maxItems: 64
                            type: array
                        type: object
                      immutable:
                        description: Limits `revalidateAfter` to the paths of objects that never change, such as `*.parquet` or `/BUCKET/models/*`.
                        items:
                          maxLength: 1024
                          pattern: ^[/*][^?#\s]*$
                          type: string
                        maxItems: 64
                        minItems: 1
                        nullable: true
                        type: array
                      kmsObjects:
                        description: Whether KMS-encrypted objects are cached. Defaults to `Bypass`.
                        enum:
                        - Bypass
                        - Allow
                        type: string
                      local:
                        description: The cache on local disk, whose files are not encrypted.
                        nullable: true
                        properties:
                          capacity:
                            anyOf:
                            - enum:
                              - 512Ki, 10Mi, 1.5Gi...
                            - multipleOf: 1
                              pattern: ^\d{1,9}(\.\d{1,9})?(k|M|G|T|Ki|Mi|Gi|Ti)?$
                            default: 1Gi
                            description: Maximum disk space, at least 1Mi.
                            maxLength: 24
                            maximum: 999999999
                            minimum: 0
                            nullable: true
                            x-kubernetes-int-or-string: true
                          directory:
                            description: Directory for the cache's files.
                            maxLength: 1024
                            minLength: 1
                            nullable: true
                            type: string
                        type: object
                      members:
                        description: Reads through the permanent members that have this name for their cache and their ServiceAccount.
                        maxLength: 63
                        nullable: true
                        pattern: ^(cluster/)?[a-z0-9]+((-+|\.)[a-z0-9]+)*$
                        type: string
                      name:
                        description: Name of the cache's group, and of its data on disk. Defaults to `kv.name`, or else the policy's name.
                        maxLength: 55
                        nullable: true
                        pattern: ^(cluster/)?[a-z0-9]+((-+|\.)[a-z0-9]+)*$
                        type: string
                      revalidateAfter:
                        anyOf:
                        - enum:
                          - 1500ms, 5s, 1h30m...
                        - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                        description: Time for which a role that the store has allowed to read an object gets hits without another request. Defaults to the time that `members` have, or else `0s`.
                        maxLength: 32
                        nullable: true
                        type: string
                      zones:
                        description: Whether each zone of a group has its own copy. Defaults to `Separate` for AWS S3, else `Pooled`.
                        enum:
                        - Separate
                        - Pooled
                        type: string
                    type: object
                    x-kubernetes-validations:
                    - message: members cannot be used with name, local or group, which belong in the members' policy
                      rule: '!has(self.members)||!(has(self.name)||has(self.local)||has(self.group))'
                  credentialsSecret:
                    description: Secret with the pod's credentials in the keys `accessKey` and `secretKey`. Defaults to each container's own keys or role.
                    nullable: true
                    properties:
                      name:
                        description: Name of the Secret.
                        maxLength: 253
                        pattern: ^[a-z0-9]+((-+|\.)[a-z0-9]+)*$
                        type: string
                    required:
                    - name
                    type: object
                  endpoint:
                    anyOf:
                    - enum:
                      - http(s)://HOST[:PORT][/PATH]
                    - pattern: ^https?://(\w([-\w]{0,61}\w)?(\.\w([-\w]{0,61}\w)?)*\.?|\[((([0-9A-Fa-f]{1,4}:){6}|::([0-9A-Fa-f]{1,4}:){0,5}|([0-9A-Fa-f]{1,4}:):([0-9A-Fa-f]{1,4}:){0,4}|([0-9A-Fa-f]{1,4}:){2}:([0-9A-Fa-f]{1,4}:){0,3}|([0-9A-Fa-f]{1,4}:){3}:([0-9A-Fa-f]{1,4}:){0,2}|([0-9A-Fa-f]{1,4}:){4}:([0-9A-Fa-f]{1,4}:)?|([0-9A-Fa-f]{1,4}:){5}:)([0-9A-Fa-f]{1,4}:[0-9A-Fa-f]{1,4}|(25[0-5]|(2[0-4]|1\d|[1-9])?\d)(\.(25[0-5]|(2[0-4]|1\d|[1-9])?\d)){3})|(([0-9A-Fa-f]{1,4}:){1,6}|:):[0-9A-Fa-f]{1,4}|(([0-9A-Fa-f]{1,4}:){1,7}|:):)\])(:(6553[0-5]|655[0-2]\d|65[0-4]\d{2}|6[0-4]\d{3}|[1-5]\d{4}|[1-9]\d{0,3}))?(/[!$-;=?-\[\]^_a-z~]*)?$
                    description: URL of another store, such as `http://minio:9000`. Defaults to AWS's endpoint for `region`.
                    maxLength: 2048
                    nullable: true
                    type: string
                  hedging:
                    description: Requests an object a second time if its response is late. Defaults to on.
                    nullable: true
                    properties:
                      enabled:
                        default: true
                        description: Whether requests are hedged.
                        type: boolean
                      grpcMethods:
                        description: gRPC methods that are safe to run twice, such as `shop.Catalog/GetItem` or `shop.Search/*`.
                        items:
                          anyOf:
                          - enum:
                            - PACKAGE.SERVICE/METHOD or PACKAGE.SERVICE/*
                          - pattern: ^[A-Za-z_][\w.]*/(\*|[A-Za-z_]\w*)$
                          maxLength: 253
                          type: string
                        maxItems: 64
                        type: array
                        x-kubernetes-list-type: set
                    type: object
                  injectRegionAndKeys:
                    description: Gives `region`, and a random key that stands for `credentialsSecret`, to containers that set none.
                    type: boolean
                  region:
                    description: Region of the buckets, such as `eu-central-1`.
                    maxLength: 63
                    pattern: ^[a-z0-9]+(-+[a-z0-9]+)*$
                    type: string
                required:
                - region
                type: object
                x-kubernetes-validations:
                - message: 'endpoint must not have a path: clients name the bucket'
                  rule: '!has(self.endpoint)||self.endpoint.matches(''://[^/]+/?$'')'
                - message: 'AWS serves this endpoint only with the bucket in the host name: use the region''s, or let these clients bypass s3'
                  rule: '!has(self.endpoint)||!self.endpoint.matches(''://s3-(accelerate|fips([.]dualstack)?[.](us-[ew]|ca-))[^/]*[.]amazonaws[.]com'')'
                - message: caSecret needs an https endpoint
                  rule: '!has(self.caSecret)||!has(self.endpoint)||self.endpoint.startsWith(''https:'')'
              tcp:
                description: TCP listeners that the sidecar opens for the application. Each connection is proxied unchanged to one backend.
                items:
                  allOf:
                  - anyOf:
                    - properties:
                        backendTls:
                          enum:
                          - 'any but empty: set or remove this key'
                    - not:
                        properties:
                          backendTls:
                            not: {}
                  - anyOf:
                    - properties:
                        routes:
                          enum:
                          - 'any but empty: set or remove this key'
                    - not:
                        properties:
                          routes:
                            not: {}
                  - anyOf:
                    - properties:
                        tls:
                          enum:
                          - 'any but empty: set or remove this key'
                    - not:
                        properties:
                          tls:
                            not: {}
                  properties:
                    accessLog:
                      description: Logs one line to standard output when a connection ends.
                      nullable: true
                      properties:
                        errorsOnly:
                          description: Logs only connections and sessions that ended abnormally.
                          type: boolean
                        format:
                          description: 'Log format. Default: Json.'
                          enum:
                          - Json
                          - Text
                          type: string
                        sampleOneIn:
                          description: 'Logs one in this many connections or sessions, chosen at random. Default: 1.'
                          maximum: 1000000
                          minimum: 1
                          type: integer
                      type: object
                    address:
                      anyOf:
                      - enum:
                        - an IP address without a port, such as 0.0.0.0
                      - pattern: ^((22[0-3]|2[01]\d|1\d{2}|[1-9]\d?)(\.(25[0-5]|(2[0-4]|1\d|[1-9])?\d)){3}|0\.0\.0\.0|::|::1|unix:/[-\w./@%+=]*[-\w.@%+=])$
                      description: 'Address to listen on. Default: 127.0.0.1.'
                      maxLength: 112
                      type: string
                    backendLimits:
                      description: Concurrency limits per backend, for this sidecar.
                      properties:
                        maxConnections:
                          description: Maximum connections per backend. Defaults to unlimited.
                          maximum: 1000000
                          minimum: 1
                          nullable: true
                          type: integer
                        maxQueued:
                          description: 'Maximum queued clients. Default: 1024.'
                          maximum: 65536
                          minimum: 0
                          type: integer
                        queueTimeout:
                          anyOf:
                          - enum:
                            - 1500ms, 5s, 1h30m...
                          - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                          description: 'Time in the queue after which a client is disconnected. Default: 5s.'
                          maxLength: 32
                          type: string
                      type: object
                      x-kubernetes-validations:
                      - message: queueTimeout must be longer than zero
                        rule: (has(self.queueTimeout)?self.queueTimeout:'5s').matches('[1-9]')
                    backendTls:
                      allOf:
                      - anyOf:
                        - properties:
                            caSecret:
                              enum:
                              - 'any but empty: set or remove this key'
                        - not:
                            properties:
                              caSecret:
                                not: {}
                      - anyOf:
                        - properties:
                            identity:
                              enum:
                              - 'any but empty: set or remove this key'
                        - not:
                            properties:
                              identity:
                                not: {}
                      description: Originates TLS to the backends and verifies their certificates on behalf of the application.
                      nullable: true
                      properties:
                        caSecret:
                          description: Secret with the CA certificates used to verify the server. Defaults to the Mozilla root CAs.
                          nullable: true
                          properties:
                            key:
                              description: 'Key in the Secret that holds the PEM certificates. Default: ca.crt.'
                              maxLength: 253
                              pattern: ^[-\w][-.\w]*$
                              type: string
                            name:
                              description: Name of the Secret.
                              maxLength: 253
                              pattern: ^[a-z0-9]+((-+|\.)[a-z0-9]+)*$
                              type: string
                          required:
                          - name
                          type: object
                        clientCertificateSecret:
                          description: Secret of type `kubernetes.io/tls` with a client certificate, for servers that require one.
                          nullable: true
                          properties:
                            name:
                              description: Name of the Secret.
                              maxLength: 253
                              pattern: ^[a-z0-9]+((-+|\.)[a-z0-9]+)*$
                              type: string
                          required:
                          - name
                          type: object
                        identity:
                          allOf:
                          - anyOf:
                            - properties:
                                accounts:
                                  enum:
                                  - 'any but empty: set or remove this key'
                            - not:
                                properties:
                                  accounts:
                                    not: {}
                          description: Mutual TLS with operator-issued identities. See the policy reference.
                          nullable: true
                          properties:
                            accounts:
                              items:
                                anyOf:
                                - enum:
                                  - NAMESPACE/ACCOUNT
                                - pattern: ^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?/(\*|[a-z0-9]+((-+|\.)[a-z0-9]+)*)$
                                maxLength: 317
                                type: string
                              maxItems: 64
                              minItems: 1
                              nullable: true
                              type: array
                          type: object
                        insecureSkipVerify:
                          description: 'Disables server verification, so anyone on the path can read and modify traffic. Default: false.'
                          type: boolean
                        maxVersion:
                          description: Maximum TLS version. Defaults to `TLSv1.3`.
                          enum:
                          - TLSv1.2
                          - TLSv1.3
                          type: string
                        minVersion:
                          description: Minimum TLS version. Defaults to `TLSv1.2`.
                          enum:
                          - TLSv1.2
                          - TLSv1.3
                          type: string
                        serverName:
                          description: Name to verify in the server's certificate and send as SNI. Defaults to the server's DNS name, `NAME.NAMESPACE.svc` for a Service, or the IP of a static address.
                          maxLength: 253
                          nullable: true
                          pattern: ^\w([-\w]{0,61}\w)?(\.\w([-\w]{0,61}\w)?)*\.?$
                          type: string
                        startTls:
                          description: Negotiates TLS within the backends' protocol.
                          enum:
                          - Postgres
                          - null
                          nullable: true
                          type: string
                      type: object
                      x-kubernetes-validations:
                      - message: 'caSecret cannot be used with insecureSkipVerify, which disables verification: remove one of them'
                        rule: '!(has(self.insecureSkipVerify)?self.insecureSkipVerify:false)||!has(self.caSecret)'
                      - message: minVersion must not be newer than maxVersion
                        rule: '!has(self.minVersion)||!has(self.maxVersion)||self.minVersion<=self.maxVersion'
                      - message: 'identity cannot be used with caSecret, clientCertificateSecret or insecureSkipVerify: remove them'
                        rule: '!has(self.identity)||!(has(self.caSecret)||has(self.clientCertificateSecret)||(has(self.insecureSkipVerify)?self.insecureSkipVerify:false))'
                    backends:
                      description: Backend sources, balanced as one set. Defaults to the captured Service or host, if any.
                      items:
                        properties:
                          addresses:
                            description: Static addresses, `ip:port`, with ranges such as `10.9.0.{1...4}:9000`.
                            items:
                              maxLength: 80
                              not:
                                not:
                                  pattern: ^((((25[0-5]|(2[0-4]|1\d|[1-9])?\d)|\{(25[0-5]|(2[0-4]|1\d|[1-9])?\d)\.\.\.(25[0-5]|(2[0-4]|1\d|[1-9])?\d)\})(\.((25[0-5]|(2[0-4]|1\d|[1-9])?\d)|\{(25[0-5]|(2[0-4]|1\d|[1-9])?\d)\.\.\.(25[0-5]|(2[0-4]|1\d|[1-9])?\d)\})){3}|\[([0-9A-Fa-f]{0,4}:){2,8}([0-9A-Fa-f]{0,4}|(25[0-5]|(2[0-4]|1\d|[1-9])?\d)(\.(25[0-5]|(2[0-4]|1\d|[1-9])?\d)){3})\]):((6553[0-5]|655[0-2]\d|65[0-4]\d{2}|6[0-4]\d{3}|[1-5]\d{4}|[1-9]\d{0,3})|\{(6553[0-5]|655[0-2]\d|65[0-4]\d{2}|6[0-4]\d{3}|[1-5]\d{4}|[1-9]\d{0,3})\.\.\.(6553[0-5]|655[0-2]\d|65[0-4]\d{2}|6[0-4]\d{3}|[1-5]\d{4}|[1-9]\d{0,3})\})|unix:/[-\w./@%+=]*(\{\d{1,5}\.\.\.\d{1,5}\})?[-\w./@%+=]*[-\w.@%+=}])$
                              type: string
                              x-kubernetes-validations:
                              - message: 'must be ip:port, as in 10.9.0.1:9000 or [fd00::1]:9000, or unix:/run/app.sock; for a host name, use dns: {host, port}'
                                rule: self.startsWith('unix:/')||self.startsWith('[')||self.find('.*:').findAll('[.]').size()>=3
                              - message: IPv4 octets must be 0 to 255
                                rule: self.startsWith('[')||[self.find('.*:').findAll('\\d+')].all(n,n.size()<4||[n[0],n[1],n[2],n[3],n[n.size()-1]].all(one,one.size()<3||(one.size()==3&&one<'256')))
                              - message: a port must be a number from 1 to 65535
                                rule: '[self.find('':\\d+$'')].all(port,port!='':0''&&(port.size()<6||(port.size()==6&&port<='':65535'')))'
                              - message: 'an address must not have more than one range: list several addresses instead'
                                rule: '!self.matches(''\\{.*\\{'')'
                              - message: a range must be ascending, with the smaller number first as in {1...4}, and expand to at most 1024 addresses
                                rule: '[self.find(''\\{.*\\}'').findAll(''\\d+'')].all(n,n.size()!=1&&(n.size()!=2||(self.contains(''...'')&&int(n[0])<=int(n[1])&&int(n[1])-int(n[0])<1024)))'
                              - message: must be a valid IPv6 address, as in [fd00::1]:9000
                                rule: '!self.startsWith(''['')||[self.split('':'')].all(g,g.size()>3&&(g[0]!=''[''||g[1]=='''')&&(g[g.size()-2]!='']''||g[g.size()-3]=='''')&&[self.findAll(''::+'')].all(gaps,gaps.size()==0?g.size()+(g[g.size()-2].size()>5?1:0)==9:gaps.size()==1&&gaps[0]==''::''&&g.size()+(g[g.size()-2].size()>5?1:0)<=(g[0]==''[''||g[g.size()-2]=='']''?10:9)))'
                            maxItems: 16
                            minItems: 1
                            nullable: true
                            type: array
                          dns:
                            description: The addresses of a DNS name, re-resolved when its TTL expires.
                            nullable: true
                            properties:
                              groupBy:
                                description: How addresses are grouped into backends. Defaults to `Address`.
                                enum:
                                - Address
                                - ReverseName
                                type: string
                              host:
                                anyOf:
                                - enum:
                                  - a host name alone
                                - pattern: ^\w([-\w]{0,61}\w)?(\.\w([-\w]{0,61}\w)?)*\.?$
                                description: DNS name to resolve.
                                maxLength: 253
                                type: string
                              port:
                                description: Port to use with each address.
                                maximum: 65535
                                minimum: 1
                                type: integer
                              record:
                                description: Record type. Defaults to `Addresses`.
                                enum:
                                - Addresses
                                - Srv
                                type: string
                              refresh:
                                anyOf:
                                - enum:
                                  - 1500ms, 5s, 1h30m...
                                - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                                description: Maximum time between lookups, regardless of the TTL. Defaults to `5m`.
                                maxLength: 32
                                nullable: true
                                type: string
                            required:
                            - host
                            type: object
                            x-kubernetes-validations:
                            - message: 'port is required for address records, and must be left out with record: Srv'
                              rule: has(self.port)!=(has(self.record)&&self.record=='Srv')
                          service:
                            description: The endpoints of a Kubernetes Service.
                            nullable: true
                            properties:
                              name:
                                anyOf:
                                - enum:
                                  - NAME alone, with the namespace in its own field
                                - pattern: ^[a-z0-9]+(-+[a-z0-9]+)*$
                                description: Name of the Service, such as `api`, without its namespace or domain.
                                maxLength: 63
                                type: string
                              namespace:
                                description: Namespace of the Service. Defaults to the policy's namespace.
                                maxLength: 63
                                nullable: true
                                pattern: ^[a-z0-9]+(-+[a-z0-9]+)*$
                                type: string
                              port:
                                anyOf:
                                - {}
                                - {}
                                description: Number or name of the Service port (not the target port). Defaults to the Service's only port.
                                maxLength: 63
                                maximum: 65535
                                minimum: 1
                                nullable: true
                                pattern: ^[a-z0-9]+(-+[a-z0-9]+)*$
                                x-kubernetes-int-or-string: true
                            required:
                            - name
                            type: object
                          weight:
                            description: 'Weight of each backend from this source, relative to the other backends of the site. Default: 1.'
                            maximum: 1000
                            minimum: 0
                            type: integer
                        type: object
                        x-kubernetes-validations:
                        - message: exactly one of service, addresses and dns is required
                          rule: '[has(self.service),has(self.addresses),has(self.dns)].exists_one(set,set)'
                      maxItems: 16
                      type: array
                    balance:
                      description: 'Load balancing algorithm. Default: LeastConnections.'
                      enum:
                      - LeastConnections
                      - TwoChoices
                      - RoundRobin
                      - Random
                      - SourceHash
                      type: string
                    connectTries:
                      description: 'Number of backends to try before disconnecting the client. Default: 3.'
                      maximum: 100
                      minimum: 1
                      type: integer
                    health:
                      allOf:
                      - anyOf:
                        - properties:
                            tls:
                              enum:
                              - 'any but empty: set or remove this key'
                        - not:
                            properties:
                              tls:
                                not: {}
                      description: Active health checks for each backend. Defaults to a TCP connect every 5s, over TLS if backendTls is set.
                      properties:
                        enabled:
                          description: 'Enables active health checks. Default: true.'
                          type: boolean
                        healthyThreshold:
                          description: 'Number of consecutive successful checks that mark a backend up. Default: 1.'
                          maximum: 100
                          minimum: 1
                          type: integer
                        http:
                          description: Sends an HTTP GET, often to another port.
                          nullable: true
                          properties:
                            expectedStatuses:
                              description: 'Status codes that count as healthy, each a code or a range such as `200-299`. Default: [200].'
                              items:
                                anyOf:
                                - enum:
                                  - 404, 200-299...
                                - multipleOf: 1
                                  pattern: ^[1-5]\d{2}(-[1-5]\d{2})?$
                                maxLength: 7
                                maximum: 599
                                minimum: 100
                                x-kubernetes-int-or-string: true
                              maxItems: 16
                              minItems: 1
                              type: array
                              x-kubernetes-validations:
                              - message: a range must be ascending, with the smaller code first, as in 200-299
                                rule: self.all(entry,[entry].all(range,string(range).size()<7||string(range).substring(0,3)<=string(range).substring(4)))
                            host:
                              anyOf:
                              - enum:
                                - HOST or HOST:PORT
                              - pattern: ^([\w.-]+|\[[0-9A-Fa-f:.]+\])(:\d{1,5})?$
                              description: Host header. Defaults to the backend's address.
                              maxLength: 259
                              nullable: true
                              type: string
                            path:
                              anyOf:
                              - enum:
                                - a path that starts with /
                              - pattern: ^/[!-~]*$
                              description: Path to request.
                              maxLength: 1024
                              type: string
                          required:
                          - path
                          type: object
                        interval:
                          anyOf:
                          - enum:
                            - 1500ms, 5s, 1h30m...
                          - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                          description: 'Interval between checks of a backend. Default: 5s.'
                          maxLength: 32
                          type: string
                        jitterPercent:
                          description: 'Random jitter as a percentage of the interval, to spread out checks from many sidecars. Default: 10.'
                          maximum: 100
                          minimum: 0
                          type: integer
                        mysql:
                          description: Logs in to a MySQL or MariaDB server.
                          nullable: true
                          properties:
                            user:
                              description: 'User to log in as. Default: sidecar.'
                              maxLength: 32
                              pattern: ^[^\x00-\x1F\x7F]+$
                              type: string
                          type: object
                        panic:
                          description: 'Panic mode: if no healthy backend is left, uses backends that fail checks but accept connections. Default: true.'
                          type: boolean
                        port:
                          description: Port to send checks to. Defaults to the backend's port.
                          maximum: 65535
                          minimum: 1
                          nullable: true
                          type: integer
                        postgres:
                          description: Checks that a PostgreSQL server accepts sessions, and optionally its role.
                          nullable: true
                          properties:
                            database:
                              description: Database to connect to. Defaults to the user name.
                              maxLength: 128
                              nullable: true
                              pattern: ^[^\x00-\x1F\x7F]+$
                              type: string
                            passwordSecret:
                              description: Secret with the password.
                              nullable: true
                              properties:
                                key:
                                  description: 'Key in the Secret that holds the password. Default: password.'
                                  maxLength: 253
                                  pattern: ^[-\w][-.\w]*$
                                  type: string
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  pattern: ^[a-z0-9]+((-+|\.)[a-z0-9]+)*$
                                  type: string
                              required:
                              - name
                              type: object
                            role:
                              description: Logs in and requires this role.
                              enum:
                              - Primary
                              - Replica
                              - null
                              nullable: true
                              type: string
                            user:
                              description: 'User to log in as. Default: sidecar.'
                              maxLength: 128
                              pattern: ^[^\x00-\x1F\x7F]+$
                              type: string
                          type: object
                        redis:
                          description: Checks that a Redis server responds, and optionally its role.
                          nullable: true
                          properties:
                            passwordSecret:
                              description: Secret with the password.
                              nullable: true
                              properties:
                                key:
                                  description: 'Key in the Secret that holds the password. Default: password.'
                                  maxLength: 253
                                  pattern: ^[-\w][-.\w]*$
                                  type: string
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  pattern: ^[a-z0-9]+((-+|\.)[a-z0-9]+)*$
                                  type: string
                              required:
                              - name
                              type: object
                            role:
                              description: Requires this role, as reported by ROLE.
                              enum:
                              - Master
                              - Replica
                              - null
                              nullable: true
                              type: string
                            user:
                              description: ACL user name. Defaults to `default`.
                              maxLength: 128
                              nullable: true
                              pattern: ^[^\x00-\x1F\x7F]+$
                              type: string
                          type: object
                          x-kubernetes-validations:
                          - message: user needs passwordSecret
                            rule: '!has(self.user)||has(self.passwordSecret)'
                        timeout:
                          anyOf:
                          - enum:
                            - 1500ms, 5s, 1h30m...
                          - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                          description: 'Timeout for each check. Default: 2s.'
                          maxLength: 32
                          type: string
                        tls:
                          description: TLS settings for the check, overriding backendTls. See the policy reference.
                          nullable: true
                          properties:
                            caSecret:
                              nullable: true
                              properties:
                                key:
                                  maxLength: 253
                                  pattern: ^[-\w][-.\w]*$
                                  type: string
                                name:
                                  maxLength: 253
                                  pattern: ^[a-z0-9]+((-+|\.)[a-z0-9]+)*$
                                  type: string
                              required:
                              - name
                              type: object
                            clientCertificateSecret:
                              nullable: true
                              properties:
                                name:
                                  maxLength: 253
                                  pattern: ^[a-z0-9]+((-+|\.)[a-z0-9]+)*$
                                  type: string
                              required:
                              - name
                              type: object
                            identity:
                              nullable: true
                              properties:
                                accounts:
                                  items:
                                    anyOf:
                                    - enum:
                                      - NAMESPACE/ACCOUNT
                                    - pattern: ^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?/(\*|[a-z0-9]+((-+|\.)[a-z0-9]+)*)$
                                    maxLength: 317
                                    type: string
                                  maxItems: 64
                                  minItems: 1
                                  nullable: true
                                  type: array
                              type: object
                            insecureSkipVerify:
                              type: boolean
                            maxVersion:
                              enum:
                              - TLSv1.2
                              - TLSv1.3
                              type: string
                            minVersion:
                              enum:
                              - TLSv1.2
                              - TLSv1.3
                              type: string
                            serverName:
                              maxLength: 253
                              nullable: true
                              pattern: ^\w([-\w]{0,61}\w)?(\.\w([-\w]{0,61}\w)?)*\.?$
                              type: string
                          type: object
                          x-kubernetes-validations:
                          - message: 'caSecret cannot be used with insecureSkipVerify, which disables verification: remove one of them'
                            rule: '!(has(self.insecureSkipVerify)?self.insecureSkipVerify:false)||!has(self.caSecret)'
                          - message: minVersion must not be newer than maxVersion
                            rule: '!has(self.minVersion)||!has(self.maxVersion)||self.minVersion<=self.maxVersion'
                          - message: 'identity cannot be used with caSecret, clientCertificateSecret or insecureSkipVerify: remove them'
                            rule: '!has(self.identity)||!(has(self.caSecret)||has(self.clientCertificateSecret)||(has(self.insecureSkipVerify)?self.insecureSkipVerify:false))'
                        udp:
                          description: Sends a datagram and waits for a reply.
                          nullable: true
                          properties:
                            expect:
                              description: Expected reply prefix, as text.
                              maxLength: 1024
                              minLength: 1
                              nullable: true
                              type: string
                            expectHex:
                              description: Expected reply prefix, as hex.
                              maxLength: 2048
                              nullable: true
                              pattern: ^([0-9A-Fa-f]{2})+$
                              type: string
                            send:
                              description: Payload to send, as text.
                              maxLength: 1024
                              minLength: 1
                              nullable: true
                              type: string
                            sendHex:
                              description: Payload to send, as hex.
                              maxLength: 2048
                              nullable: true
                              pattern: ^([0-9A-Fa-f]{2})+$
                              type: string
                          type: object
                          x-kubernetes-validations:
                          - message: exactly one of send and sendHex is required
                            rule: has(self.send)!=has(self.sendHex)
                          - message: 'expect and expectHex cannot both be set: remove one of them'
                            rule: '!has(self.expect)||!has(self.expectHex)'
                        unhealthyThreshold:
                          description: 'Number of consecutive failed checks that mark a backend down. Default: 1.'
                          maximum: 100
                          minimum: 1
                          type: integer
                      type: object
                      x-kubernetes-validations:
                      - message: interval and timeout must be longer than zero
                        rule: (has(self.interval)?self.interval:'5s').matches('[1-9]')&&(has(self.timeout)?self.timeout:'2s').matches('[1-9]')
                      - message: 'only one of http, postgres, mysql, redis and udp is allowed: remove the others'
                        rule: (has(self.http)?1:0)+(has(self.postgres)?1:0)+(has(self.mysql)?1:0)+(has(self.redis)?1:0)+(has(self.udp)?1:0)<=1
                      - message: 'a udp check cannot use TLS: remove tls, or use an http check'
                        rule: '!has(self.tls)||!has(self.udp)'
                      - message: 'checks take their identity from backendTls: remove tls.identity'
                        rule: '!has(self.tls)||!has(self.tls.identity)'
                    hostnames:
                      description: Intercepts traffic to an external host such as `db.example.com` on `port`.
                      items:
                        anyOf:
                        - enum:
                          - a lowercase host name without a port or wildcard
                        - pattern: ^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?(\.[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?)*$
                        maxLength: 253
                        type: string
                      maxItems: 1
                      minItems: 1
                      type: array
                      x-kubernetes-list-type: set
                      x-kubernetes-validations:
                      - message: 'localhost is the pod itself and cannot be captured: use another name'
                        rule: '!(''localhost''in self)'
                      - message: 'an IP address bypasses name resolution and cannot be captured: use a host name'
                        rule: self.all(name,name.matches('[a-z-]'))
                    keepAlive:
                      description: 'TCP keepalive: detects dead peers on idle connections.'
                      properties:
                        after:
                          anyOf:
                          - enum:
                            - 1500ms, 5s, 1h30m...
                          - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                          description: 'Idle time before the first probe. Default: 30s.'
                          maxLength: 32
                          type: string
                        interval:
                          anyOf:
                          - enum:
                            - 1500ms, 5s, 1h30m...
                          - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                          description: 'Interval between unanswered probes. Default: 5s.'
                          maxLength: 32
                          type: string
                        probes:
                          description: 'Number of unanswered probes that close the connection. Default: 3.'
                          maximum: 100
                          minimum: 1
                          type: integer
                      type: object
                      x-kubernetes-validations:
                      - message: after and interval must be longer than zero
                        rule: (has(self.after)?self.after:'30s').matches('[1-9]')&&(has(self.interval)?self.interval:'5s').matches('[1-9]')
                    name:
                      description: Name of the listener in logs, metrics and errors.
                      maxLength: 63
                      pattern: ^[a-z0-9]+(-+[a-z0-9]+)*$
                      type: string
                    onBackendDown:
                      description: 'How to handle open connections to a backend that is marked down. Default: Keep.'
                      enum:
                      - Keep
                      - Close
                      type: string
                    outlierDetection:
                      description: Passive health checks.
                      properties:
                        baseEjectionTime:
                          anyOf:
                          - enum:
                            - 1500ms, 5s, 1h30m...
                          - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                          description: 'Duration of the first ejection. Default: 30s.'
                          maxLength: 32
                          type: string
                        consecutiveErrors:
                          description: 'Number of consecutive failures that eject a backend. Default: 5.'
                          maximum: 1000
                          minimum: 0
                          type: integer
                        maxEjectedPercent:
                          description: 'Maximum percentage of a site''s usable backends that can be ejected, rounded down. Default: 50.'
                          maximum: 100
                          minimum: 0
                          type: integer
                        maxEjectionTime:
                          anyOf:
                          - enum:
                            - 1500ms, 5s, 1h30m...
                          - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                          description: 'Maximum duration of an ejection. Default: 5m.'
                          maxLength: 32
                          type: string
                      type: object
                      x-kubernetes-validations:
                      - message: baseEjectionTime must be longer than zero and at most maxEjectionTime
                        rule: (has(self.baseEjectionTime)?self.baseEjectionTime:'30s').matches('[1-9]')&&duration((has(self.baseEjectionTime)?self.baseEjectionTime:'30s'))<=duration((has(self.maxEjectionTime)?self.maxEjectionTime:'5m'))
                    port:
                      description: Port to listen on.
                      maximum: 65535
                      minimum: 1
                      nullable: true
                      type: integer
                      x-kubernetes-validations:
                      - message: 'port must not be 15470, where the sidecar serves /live, /ready and /metrics: choose another'
                        rule: self!=15470
                    protocol:
                      description: Application protocol to inspect.
                      enum:
                      - Postgres
                      - null
                      nullable: true
                      type: string
                    proxyProtocol:
                      description: PROXY protocol settings.
                      properties:
                        accept:
                          description: 'Requires a PROXY protocol v1 or v2 header and closes connections without one. Default: false.'
                          type: boolean
                        send:
                          description: PROXY protocol version to send to backends, before any TLS handshake.
                          enum:
                          - V1
                          - V2
                          - null
                          nullable: true
                          type: string
                      type: object
                    rebalance:
                      description: When a backend joins or recovers, closes excess connections to other backends, longest idle first, so that clients reconnect.
                      nullable: true
                      properties:
                        connectionsPerSecond:
                          description: 'Maximum connections that each sidecar closes per second. Default: 1.'
                          maximum: 1000
                          minimum: 1
                          type: integer
                        quiet:
                          anyOf:
                          - enum:
                            - 1500ms, 5s, 1h30m...
                          - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                          description: 'Minimum idle time before rebalancing closes a connection. Default: 5s.'
                          maxLength: 32
                          type: string
                      type: object
                      x-kubernetes-validations:
                      - message: quiet must be longer than zero
                        rule: (has(self.quiet)?self.quiet:'5s').matches('[1-9]')
                    routes:
                      description: Routes connections by TLS server name (SNI), without terminating TLS.
                      items:
                        properties:
                          backends:
                            description: Backend sources, balanced as one set.
                            items:
                              properties:
                                addresses:
                                  description: Static addresses, `ip:port`, with ranges such as `10.9.0.{1...4}:9000`.
                                  items:
                                    maxLength: 80
                                    not:
                                      not:
                                        pattern: ^((((25[0-5]|(2[0-4]|1\d|[1-9])?\d)|\{(25[0-5]|(2[0-4]|1\d|[1-9])?\d)\.\.\.(25[0-5]|(2[0-4]|1\d|[1-9])?\d)\})(\.((25[0-5]|(2[0-4]|1\d|[1-9])?\d)|\{(25[0-5]|(2[0-4]|1\d|[1-9])?\d)\.\.\.(25[0-5]|(2[0-4]|1\d|[1-9])?\d)\})){3}|\[([0-9A-Fa-f]{0,4}:){2,8}([0-9A-Fa-f]{0,4}|(25[0-5]|(2[0-4]|1\d|[1-9])?\d)(\.(25[0-5]|(2[0-4]|1\d|[1-9])?\d)){3})\]):((6553[0-5]|655[0-2]\d|65[0-4]\d{2}|6[0-4]\d{3}|[1-5]\d{4}|[1-9]\d{0,3})|\{(6553[0-5]|655[0-2]\d|65[0-4]\d{2}|6[0-4]\d{3}|[1-5]\d{4}|[1-9]\d{0,3})\.\.\.(6553[0-5]|655[0-2]\d|65[0-4]\d{2}|6[0-4]\d{3}|[1-5]\d{4}|[1-9]\d{0,3})\})|unix:/[-\w./@%+=]*(\{\d{1,5}\.\.\.\d{1,5}\})?[-\w./@%+=]*[-\w.@%+=}])$
                                    type: string
                                    x-kubernetes-validations:
                                    - message: 'must be ip:port, as in 10.9.0.1:9000 or [fd00::1]:9000, or unix:/run/app.sock; for a host name, use dns: {host, port}'
                                      rule: self.startsWith('unix:/')||self.startsWith('[')||self.find('.*:').findAll('[.]').size()>=3
                                    - message: IPv4 octets must be 0 to 255
                                      rule: self.startsWith('[')||[self.find('.*:').findAll('\\d+')].all(n,n.size()<4||[n[0],n[1],n[2],n[3],n[n.size()-1]].all(one,one.size()<3||(one.size()==3&&one<'256')))
                                    - message: a port must be a number from 1 to 65535
                                      rule: '[self.find('':\\d+$'')].all(port,port!='':0''&&(port.size()<6||(port.size()==6&&port<='':65535'')))'
                                    - message: 'an address must not have more than one range: list several addresses instead'
                                      rule: '!self.matches(''\\{.*\\{'')'
                                    - message: a range must be ascending, with the smaller number first as in {1...4}, and expand to at most 1024 addresses
                                      rule: '[self.find(''\\{.*\\}'').findAll(''\\d+'')].all(n,n.size()!=1&&(n.size()!=2||(self.contains(''...'')&&int(n[0])<=int(n[1])&&int(n[1])-int(n[0])<1024)))'
                                    - message: must be a valid IPv6 address, as in [fd00::1]:9000
                                      rule: '!self.startsWith(''['')||[self.split('':'')].all(g,g.size()>3&&(g[0]!=''[''||g[1]=='''')&&(g[g.size()-2]!='']''||g[g.size()-3]=='''')&&[self.findAll(''::+'')].all(gaps,gaps.size()==0?g.size()+(g[g.size()-2].size()>5?1:0)==9:gaps.size()==1&&gaps[0]==''::''&&g.size()+(g[g.size()-2].size()>5?1:0)<=(g[0]==''[''||g[g.size()-2]=='']''?10:9)))'
                                  maxItems: 16
                                  minItems: 1
                                  nullable: true
                                  type: array
                                dns:
                                  description: The addresses of a DNS name, re-resolved when its TTL expires.
                                  nullable: true
                                  properties:
                                    groupBy:
                                      description: How addresses are grouped into backends. Defaults to `Address`.
                                      enum:
                                      - Address
                                      - ReverseName
                                      type: string
                                    host:
                                      anyOf:
                                      - enum:
                                        - a host name alone
                                      - pattern: ^\w([-\w]{0,61}\w)?(\.\w([-\w]{0,61}\w)?)*\.?$
                                      description: DNS name to resolve.
                                      maxLength: 253
                                      type: string
                                    port:
                                      description: Port to use with each address.
                                      maximum: 65535
                                      minimum: 1
                                      type: integer
                                    record:
                                      description: Record type. Defaults to `Addresses`.
                                      enum:
                                      - Addresses
                                      - Srv
                                      type: string
                                    refresh:
                                      anyOf:
                                      - enum:
                                        - 1500ms, 5s, 1h30m...
                                      - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                                      description: Maximum time between lookups, regardless of the TTL. Defaults to `5m`.
                                      maxLength: 32
                                      nullable: true
                                      type: string
                                  required:
                                  - host
                                  type: object
                                  x-kubernetes-validations:
                                  - message: 'port is required for address records, and must be left out with record: Srv'
                                    rule: has(self.port)!=(has(self.record)&&self.record=='Srv')
                                service:
                                  description: The endpoints of a Kubernetes Service. See the policy reference.
                                  nullable: true
                                  properties:
                                    name:
                                      anyOf:
                                      - enum:
                                        - NAME alone, with the namespace in its own field
                                      - pattern: ^[a-z0-9]+(-+[a-z0-9]+)*$
                                      maxLength: 63
                                      type: string
                                    namespace:
                                      maxLength: 63
                                      nullable: true
                                      pattern: ^[a-z0-9]+(-+[a-z0-9]+)*$
                                      type: string
                                    port:
                                      anyOf:
                                      - {}
                                      - {}
                                      maxLength: 63
                                      maximum: 65535
                                      minimum: 1
                                      nullable: true
                                      pattern: ^[a-z0-9]+(-+[a-z0-9]+)*$
                                      x-kubernetes-int-or-string: true
                                  required:
                                  - name
                                  type: object
                                weight:
                                  description: 'Weight of each backend from this source, relative to the other backends of the site. Default: 1.'
                                  maximum: 1000
                                  minimum: 0
                                  type: integer
                              type: object
                              x-kubernetes-validations:
                              - message: exactly one of service, addresses and dns is required
                                rule: '[has(self.service),has(self.addresses),has(self.dns)].exists_one(set,set)'
                            maxItems: 4
                            minItems: 1
                            type: array
                          name:
                            description: Name of the route in logs and metrics.
                            maxLength: 63
                            pattern: ^[a-z0-9]+(-+[a-z0-9]+)*$
                            type: string
                            x-kubernetes-validations:
                            - message: '"all" is reserved for connections without a route: choose another name'
                              rule: self!='all'
                          serverNames:
                            description: Server names to match, such as `a.example.com`, or `*.example.com` for all subdomains.
                            items:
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
                      nullable: true
                      type: array
                      x-kubernetes-list-map-keys:
                      - name
                      x-kubernetes-list-type: map
                    service:
                      description: 'Intercepts traffic to a Service: its DNS names resolve to this listener, so application URLs need not change.'
                      nullable: true
                      properties:
                        name:
                          anyOf:
                          - enum:
                            - NAME alone, with the namespace in its own field
                          - pattern: ^[a-z0-9]+(-+[a-z0-9]+)*$
                          description: Name of the Service, such as `api`, without its namespace or domain.
                          maxLength: 63
                          type: string
                        namespace:
                          description: Namespace of the Service. Defaults to the policy's namespace.
                          maxLength: 63
                          nullable: true
                          pattern: ^[a-z0-9]+(-+[a-z0-9]+)*$
                          type: string
                        port:
                          anyOf:
                          - {}
                          - {}
                          description: Number or name of the Service port (not the target port). Defaults to the Service's only port.
                          maxLength: 63
                          maximum: 65535
                          minimum: 1
                          nullable: true
                          pattern: ^[a-z0-9]+(-+[a-z0-9]+)*$
                          x-kubernetes-int-or-string: true
                      required:
                      - name
                      type: object
                    sites:
                      description: Sites in failover order, instead of `backends`.
                      items:
                        properties:
                          backends:
                            description: Backend sources, balanced as one set.
                            items:
                              properties:
                                addresses:
                                  description: Static addresses, `ip:port`, with ranges such as `10.9.0.{1...4}:9000`.
                                  items:
                                    maxLength: 80
                                    not:
                                      not:
                                        pattern: ^((((25[0-5]|(2[0-4]|1\d|[1-9])?\d)|\{(25[0-5]|(2[0-4]|1\d|[1-9])?\d)\.\.\.(25[0-5]|(2[0-4]|1\d|[1-9])?\d)\})(\.((25[0-5]|(2[0-4]|1\d|[1-9])?\d)|\{(25[0-5]|(2[0-4]|1\d|[1-9])?\d)\.\.\.(25[0-5]|(2[0-4]|1\d|[1-9])?\d)\})){3}|\[([0-9A-Fa-f]{0,4}:){2,8}([0-9A-Fa-f]{0,4}|(25[0-5]|(2[0-4]|1\d|[1-9])?\d)(\.(25[0-5]|(2[0-4]|1\d|[1-9])?\d)){3})\]):((6553[0-5]|655[0-2]\d|65[0-4]\d{2}|6[0-4]\d{3}|[1-5]\d{4}|[1-9]\d{0,3})|\{(6553[0-5]|655[0-2]\d|65[0-4]\d{2}|6[0-4]\d{3}|[1-5]\d{4}|[1-9]\d{0,3})\.\.\.(6553[0-5]|655[0-2]\d|65[0-4]\d{2}|6[0-4]\d{3}|[1-5]\d{4}|[1-9]\d{0,3})\})|unix:/[-\w./@%+=]*(\{\d{1,5}\.\.\.\d{1,5}\})?[-\w./@%+=]*[-\w.@%+=}])$
                                    type: string
                                    x-kubernetes-validations:
                                    - message: 'must be ip:port, as in 10.9.0.1:9000 or [fd00::1]:9000, or unix:/run/app.sock; for a host name, use dns: {host, port}'
                                      rule: self.startsWith('unix:/')||self.startsWith('[')||self.find('.*:').findAll('[.]').size()>=3
                                    - message: IPv4 octets must be 0 to 255
                                      rule: self.startsWith('[')||[self.find('.*:').findAll('\\d+')].all(n,n.size()<4||[n[0],n[1],n[2],n[3],n[n.size()-1]].all(one,one.size()<3||(one.size()==3&&one<'256')))
                                    - message: a port must be a number from 1 to 65535
                                      rule: '[self.find('':\\d+$'')].all(port,port!='':0''&&(port.size()<6||(port.size()==6&&port<='':65535'')))'
                                    - message: 'an address must not have more than one range: list several addresses instead'
                                      rule: '!self.matches(''\\{.*\\{'')'
                                    - message: a range must be ascending, with the smaller number first as in {1...4}, and expand to at most 1024 addresses
                                      rule: '[self.find(''\\{.*\\}'').findAll(''\\d+'')].all(n,n.size()!=1&&(n.size()!=2||(self.contains(''...'')&&int(n[0])<=int(n[1])&&int(n[1])-int(n[0])<1024)))'
                                    - message: must be a valid IPv6 address, as in [fd00::1]:9000
                                      rule: '!self.startsWith(''['')||[self.split('':'')].all(g,g.size()>3&&(g[0]!=''[''||g[1]=='''')&&(g[g.size()-2]!='']''||g[g.size()-3]=='''')&&[self.findAll(''::+'')].all(gaps,gaps.size()==0?g.size()+(g[g.size()-2].size()>5?1:0)==9:gaps.size()==1&&gaps[0]==''::''&&g.size()+(g[g.size()-2].size()>5?1:0)<=(g[0]==''[''||g[g.size()-2]=='']''?10:9)))'
                                  maxItems: 16
                                  minItems: 1
                                  nullable: true
                                  type: array
                                dns:
                                  description: The addresses of a DNS name, re-resolved when its TTL expires.
                                  nullable: true
                                  properties:
                                    groupBy:
                                      description: How addresses are grouped into backends. Defaults to `Address`.
                                      enum:
                                      - Address
                                      - ReverseName
                                      type: string
                                    host:
                                      anyOf:
                                      - enum:
                                        - a host name alone
                                      - pattern: ^\w([-\w]{0,61}\w)?(\.\w([-\w]{0,61}\w)?)*\.?$
                                      description: DNS name to resolve.
                                      maxLength: 253
                                      type: string
                                    port:
                                      description: Port to use with each address.
                                      maximum: 65535
                                      minimum: 1
                                      type: integer
                                    record:
                                      description: Record type. Defaults to `Addresses`.
                                      enum:
                                      - Addresses
                                      - Srv
                                      type: string
                                    refresh:
                                      anyOf:
                                      - enum:
                                        - 1500ms, 5s, 1h30m...
                                      - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                                      description: Maximum time between lookups, regardless of the TTL. Defaults to `5m`.
                                      maxLength: 32
                                      nullable: true
                                      type: string
                                  required:
                                  - host
                                  type: object
                                  x-kubernetes-validations:
                                  - message: 'port is required for address records, and must be left out with record: Srv'
                                    rule: has(self.port)!=(has(self.record)&&self.record=='Srv')
                                service:
                                  description: The endpoints of a Kubernetes Service.
                                  nullable: true
                                  properties:
                                    name:
                                      anyOf:
                                      - enum:
                                        - NAME alone, with the namespace in its own field
                                      - pattern: ^[a-z0-9]+(-+[a-z0-9]+)*$
                                      description: Name of the Service, such as `api`, without its namespace or domain.
                                      maxLength: 63
                                      type: string
                                    namespace:
                                      description: Namespace of the Service. Defaults to the policy's namespace.
                                      maxLength: 63
                                      nullable: true
                                      pattern: ^[a-z0-9]+(-+[a-z0-9]+)*$
                                      type: string
                                    port:
                                      anyOf:
                                      - {}
                                      - {}
                                      description: Number or name of the Service port (not the target port). Defaults to the Service's only port.
                                      maxLength: 63
                                      maximum: 65535
                                      minimum: 1
                                      nullable: true
                                      pattern: ^[a-z0-9]+(-+[a-z0-9]+)*$
                                      x-kubernetes-int-or-string: true
                                  required:
                                  - name
                                  type: object
                                weight:
                                  description: 'Weight of each backend from this source, relative to the other backends of the site. Default: 1.'
                                  maximum: 1000
                                  minimum: 0
                                  type: integer
                              type: object
                              x-kubernetes-validations:
                              - message: exactly one of service, addresses and dns is required
                                rule: '[has(self.service),has(self.addresses),has(self.dns)].exists_one(set,set)'
                            maxItems: 4
                            minItems: 1
                            type: array
                          name:
                            description: Name of the site in logs and metrics.
                            maxLength: 63
                            pattern: ^[a-z0-9]+(-+[a-z0-9]+)*$
                            type: string
                            x-kubernetes-validations:
                            - message: '"all" is reserved for listeners without sites: choose another name'
                              rule: self!='all'
                        required:
                        - backends
                        - name
                        type: object
                      maxItems: 8
                      minItems: 1
                      type: array
                      x-kubernetes-list-map-keys:
                      - name
                      x-kubernetes-list-type: map
                    slowStart:
                      anyOf:
                      - enum:
                        - 1500ms, 5s, 1h30m...
                      - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                      description: Time over which a new or recovered backend ramps up from 10% to its full share of new connections.
                      maxLength: 32
                      nullable: true
                      type: string
                    timeouts:
                      description: Connection timeouts.
                      properties:
                        connect:
                          anyOf:
                          - enum:
                            - 1500ms, 5s, 1h30m...
                          - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                          description: 'Timeout for connecting to a backend, including TLS. Default: 5s.'
                          maxLength: 32
                          type: string
                        idle:
                          anyOf:
                          - enum:
                            - 1500ms, 5s, 1h30m...
                          - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                          description: 'Closes a connection with no traffic in either direction for this long. Default: 1h.'
                          maxLength: 32
                          type: string
                        user:
                          anyOf:
                          - enum:
                            - 1500ms, 5s, 1h30m...
                          - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                          description: Sets `TCP_USER_TIMEOUT`, which closes a connection if sent data is unacknowledged for this long because the peer is dead or not reading.
                          maxLength: 32
                          nullable: true
                          type: string
                      type: object
                      x-kubernetes-validations:
                      - message: connect and user must be longer than zero
                        rule: (has(self.connect)?self.connect:'5s').matches('[1-9]')&&(!has(self.user)||self.user.matches('[1-9]'))
                    tls:
                      allOf:
                      - anyOf:
                        - properties:
                            clientCa:
                              enum:
                              - 'any but empty: set or remove this key'
                        - not:
                            properties:
                              clientCa:
                                not: {}
                      - anyOf:
                        - properties:
                            identity:
                              enum:
                              - 'any but empty: set or remove this key'
                        - not:
                            properties:
                              identity:
                                not: {}
                      description: Terminates client TLS.
                      nullable: true
                      properties:
                        certificateSecret:
                          description: Secret of type `kubernetes.io/tls`, such as one from cert-manager.
                          nullable: true
                          properties:
                            name:
                              description: Name of the Secret.
                              maxLength: 253
                              pattern: ^[a-z0-9]+((-+|\.)[a-z0-9]+)*$
                              type: string
                          required:
                          - name
                          type: object
                        clientCa:
                          description: Requests client certificates (mutual TLS).
                          nullable: true
                          properties:
                            mode:
                              description: 'Required rejects clients without a certificate; Optional accepts them. Default: Required.'
                              enum:
                              - Required
                              - Optional
                              type: string
                            secret:
                              description: Secret with the CA certificates used to verify clients.
                              properties:
                                key:
                                  description: 'Key in the Secret that holds the PEM certificates. Default: ca.crt.'
                                  maxLength: 253
                                  pattern: ^[-\w][-.\w]*$
                                  type: string
                                name:
                                  description: Name of the Secret.
                                  maxLength: 253
                                  pattern: ^[a-z0-9]+((-+|\.)[a-z0-9]+)*$
                                  type: string
                              required:
                              - name
                              type: object
                          required:
                          - secret
                          type: object
                        identity:
                          description: Uses the sidecar's operator-issued identity as the certificate. See the policy reference.
                          nullable: true
                          properties:
                            accounts:
                              items:
                                anyOf:
                                - enum:
                                  - NAMESPACE/ACCOUNT
                                - pattern: ^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?/(\*|[a-z0-9]+((-+|\.)[a-z0-9]+)*)$
                                maxLength: 317
                                type: string
                              maxItems: 64
                              minItems: 1
                              type: array
                          required:
                          - accounts
                          type: object
                        minVersion:
                          description: Minimum TLS version. Defaults to `TLSv1.2`.
                          enum:
                          - TLSv1.2
                          - TLSv1.3
                          type: string
                        plainText:
                          description: How to handle clients that do not request TLS. Defaults to `Refuse`.
                          enum:
                          - Refuse
                          - Allow
                          type: string
                        selfSigned:
                          description: Uses a self-signed certificate that each sidecar generates at startup.
                          nullable: true
                          properties:
                            hosts:
                              description: Host names and IP addresses to include in the certificate.
                              items:
                                maxLength: 253
                                pattern: ^\w([-\w]{0,61}\w)?(\.\w([-\w]{0,61}\w)?)*\.?$
                                type: string
                              maxItems: 16
                              minItems: 1
                              type: array
                          required:
                          - hosts
                          type: object
                        startTls:
                          description: Lets clients negotiate TLS within their protocol.
                          enum:
                          - Postgres
                          - null
                          nullable: true
                          type: string
                      type: object
                      x-kubernetes-validations:
                      - message: exactly one of certificateSecret, selfSigned and identity is required
                        rule: '[has(self.certificateSecret),has(self.selfSigned),has(self.identity)].exists_one(set,set)'
                      - message: 'clientCa cannot be used with identity, whose accounts define the allowed clients: remove clientCa'
                        rule: '!has(self.identity)||!has(self.clientCa)'
                    trafficDistribution:
                      description: 'Whether to prefer backends in the pod''s zone. Default: Auto.'
                      enum:
                      - Auto
                      - PreferSameZone
                      - None
                      type: string
                  required:
                  - name
                  type: object
                  x-kubernetes-validations:
                  - message: port is required, unless address is a Unix socket, which has none
                    rule: has(self.service)||has(self.port)!=(has(self.address)?self.address:'127.0.0.1').startsWith('unix:')
                  - message: 'address cannot be set with service or hostnames, because it is assigned per pod: remove address'
                    rule: '!(has(self.service)||has(self.hostnames))||(has(self.address)?self.address:''127.0.0.1'')==''127.0.0.1'''
                  - message: 'a listener with service uses that Service''s names and port: remove hostnames and port'
                    rule: '!has(self.service)||!(has(self.hostnames)||has(self.port))'
                  - message: 'plainText needs startTls: set it too, or remove plainText'
                    rule: '!has(self.tls)||!has(self.tls.plainText)||self.tls.plainText==''Refuse''||has(self.tls.startTls)'
                  - message: 'rebalance cannot be used with balance: SourceHash, which pins each client to a backend'
                    rule: '!has(self.rebalance)||(has(self.balance)?self.balance:''LeastConnections'')!=''SourceHash'''
                  - message: 'a server name must not be in two routes: keep it in one of them'
                    rule: '!has(self.routes)||self.routes.all(r,r.serverNames.all(n,self.routes.exists_one(q,n in q.serverNames)))'
                  - message: 'health.udp is only for udp listeners: use http, postgres, mysql or redis, or a connect check'
                    rule: '!(has(self.health)&&has(self.health.udp))'
                  - message: 'backends cannot be used with sites: move the backends into a site'
                    rule: '!has(self.sites)||!(!has(self.backends)||has(self.backends))||size((has(self.backends)?self.backends:[]))==0'
                  - message: sites, backends or routes are required
                    rule: has(self.routes)||has(self.sites)||has(self.service)||has(self.hostnames)||size((has(self.backends)?self.backends:[]))>0
                  - message: backendTls.identity.accounts is required for backends given by addresses or dns
                    rule: '!has(self.backendTls)||!has(self.backendTls.identity)||has(self.backendTls.identity.accounts)||(has(self.sites)?self.sites.all(s,s.backends.all(b,has(b.service))):(has(self.backends)?self.backends:[]).all(b,has(b.service)))'
                  - message: 'routes cannot be used with tls, backendTls, protocol or rebalance: remove these, or routes'
                    rule: '!has(self.routes)||!(has(self.tls)||has(self.backendTls)||has(self.protocol)||has(self.rebalance))'
                maxItems: 16
                type: array
                x-kubernetes-list-map-keys:
                - name
                x-kubernetes-list-type: map
                x-kubernetes-validations:
                - message: 'two listeners must not have the same address and port: change one of them'
                  rule: self.all(a,has(a.service)||has(a.hostnames)||self.exists_one(b,!has(b.service)&&!has(b.hostnames)&&(has(a.port)&&has(b.port)?a.port==b.port&&((has(a.address)?a.address:'127.0.0.1')==(has(b.address)?b.address:'127.0.0.1')||(has(a.address)?a.address:'127.0.0.1')in['0.0.0.0','::']||(has(b.address)?b.address:'127.0.0.1')in['0.0.0.0','::']):(has(a.address)?a.address:'127.0.0.1')==(has(b.address)?b.address:'127.0.0.1'))))
                - message: 'two listeners must not capture the same name and port: remove one of them'
                  rule: self.all(a,(!has(a.service)||self.exists_one(b,has(b.service)&&a.service==b.service))&&(!has(a.hostnames)||self.exists_one(b,has(b.hostnames)&&a.port==b.port&&a.hostnames==b.hostnames)))
              udp:
                description: UDP listeners that the sidecar opens for the application. Each client's datagrams are proxied to one backend.
                items:
                  properties:
                    accessLog:
                      description: Logs one line to standard output when a session ends.
                      nullable: true
                      properties:
                        errorsOnly:
                          description: Logs only connections and sessions that ended abnormally.
                          type: boolean
                        format:
                          description: 'Log format. Default: Json.'
                          enum:
                          - Json
                          - Text
                          type: string
                        sampleOneIn:
                          description: 'Logs one in this many connections or sessions, chosen at random. Default: 1.'
                          maximum: 1000000
                          minimum: 1
                          type: integer
                      type: object
                    address:
                      anyOf:
                      - enum:
                        - an IP address without a port, such as 0.0.0.0
                      - pattern: ^((22[0-3]|2[01]\d|1\d{2}|[1-9]\d?)(\.(25[0-5]|(2[0-4]|1\d|[1-9])?\d)){3}|0\.0\.0\.0|::|::1)$
                      description: 'IP address to listen on. Default: 127.0.0.1.'
                      maxLength: 15
                      type: string
                    backends:
                      description: Backend sources, balanced as one set. Defaults to the captured Service or host.
                      items:
                        properties:
                          addresses:
                            description: Static addresses, `ip:port`, with ranges such as `10.9.0.{1...4}:9000`.
                            items:
                              maxLength: 80
                              not:
                                not:
                                  pattern: ^((((25[0-5]|(2[0-4]|1\d|[1-9])?\d)|\{(25[0-5]|(2[0-4]|1\d|[1-9])?\d)\.\.\.(25[0-5]|(2[0-4]|1\d|[1-9])?\d)\})(\.((25[0-5]|(2[0-4]|1\d|[1-9])?\d)|\{(25[0-5]|(2[0-4]|1\d|[1-9])?\d)\.\.\.(25[0-5]|(2[0-4]|1\d|[1-9])?\d)\})){3}|\[([0-9A-Fa-f]{0,4}:){2,8}([0-9A-Fa-f]{0,4}|(25[0-5]|(2[0-4]|1\d|[1-9])?\d)(\.(25[0-5]|(2[0-4]|1\d|[1-9])?\d)){3})\]):((6553[0-5]|655[0-2]\d|65[0-4]\d{2}|6[0-4]\d{3}|[1-5]\d{4}|[1-9]\d{0,3})|\{(6553[0-5]|655[0-2]\d|65[0-4]\d{2}|6[0-4]\d{3}|[1-5]\d{4}|[1-9]\d{0,3})\.\.\.(6553[0-5]|655[0-2]\d|65[0-4]\d{2}|6[0-4]\d{3}|[1-5]\d{4}|[1-9]\d{0,3})\})|unix:/[-\w./@%+=]*(\{\d{1,5}\.\.\.\d{1,5}\})?[-\w./@%+=]*[-\w.@%+=}])$
                              type: string
                              x-kubernetes-validations:
                              - message: 'must be ip:port, as in 10.9.0.1:9000 or [fd00::1]:9000, or unix:/run/app.sock; for a host name, use dns: {host, port}'
                                rule: self.startsWith('unix:/')||self.startsWith('[')||self.find('.*:').findAll('[.]').size()>=3
                              - message: IPv4 octets must be 0 to 255
                                rule: self.startsWith('[')||[self.find('.*:').findAll('\\d+')].all(n,n.size()<4||[n[0],n[1],n[2],n[3],n[n.size()-1]].all(one,one.size()<3||(one.size()==3&&one<'256')))
                              - message: a port must be a number from 1 to 65535
                                rule: '[self.find('':\\d+$'')].all(port,port!='':0''&&(port.size()<6||(port.size()==6&&port<='':65535'')))'
                              - message: 'an address must not have more than one range: list several addresses instead'
                                rule: '!self.matches(''\\{.*\\{'')'
                              - message: a range must be ascending, with the smaller number first as in {1...4}, and expand to at most 1024 addresses
                                rule: '[self.find(''\\{.*\\}'').findAll(''\\d+'')].all(n,n.size()!=1&&(n.size()!=2||(self.contains(''...'')&&int(n[0])<=int(n[1])&&int(n[1])-int(n[0])<1024)))'
                              - message: must be a valid IPv6 address, as in [fd00::1]:9000
                                rule: '!self.startsWith(''['')||[self.split('':'')].all(g,g.size()>3&&(g[0]!=''[''||g[1]=='''')&&(g[g.size()-2]!='']''||g[g.size()-3]=='''')&&[self.findAll(''::+'')].all(gaps,gaps.size()==0?g.size()+(g[g.size()-2].size()>5?1:0)==9:gaps.size()==1&&gaps[0]==''::''&&g.size()+(g[g.size()-2].size()>5?1:0)<=(g[0]==''[''||g[g.size()-2]=='']''?10:9)))'
                            maxItems: 16
                            minItems: 1
                            nullable: true
                            type: array
                          dns:
                            description: The addresses of a DNS name, re-resolved when its TTL expires. See the policy reference.
                            nullable: true
                            properties:
                              groupBy:
                                enum:
                                - Address
                                - ReverseName
                                type: string
                              host:
                                anyOf:
                                - enum:
                                  - a host name alone
                                - pattern: ^\w([-\w]{0,61}\w)?(\.\w([-\w]{0,61}\w)?)*\.?$
                                maxLength: 253
                                type: string
                              port:
                                maximum: 65535
                                minimum: 1
                                type: integer
                              record:
                                enum:
                                - Addresses
                                - Srv
                                type: string
                              refresh:
                                anyOf:
                                - enum:
                                  - 1500ms, 5s, 1h30m...
                                - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                                maxLength: 32
                                nullable: true
                                type: string
                            required:
                            - host
                            type: object
                            x-kubernetes-validations:
                            - message: 'port is required for address records, and must be left out with record: Srv'
                              rule: has(self.port)!=(has(self.record)&&self.record=='Srv')
                          service:
                            description: The endpoints of a Kubernetes Service.
                            nullable: true
                            properties:
                              name:
                                anyOf:
                                - enum:
                                  - NAME alone, with the namespace in its own field
                                - pattern: ^[a-z0-9]+(-+[a-z0-9]+)*$
                                description: Name of the Service, such as `api`, without its namespace or domain.
                                maxLength: 63
                                type: string
                              namespace:
                                description: Namespace of the Service. Defaults to the policy's namespace.
                                maxLength: 63
                                nullable: true
                                pattern: ^[a-z0-9]+(-+[a-z0-9]+)*$
                                type: string
                              port:
                                anyOf:
                                - {}
                                - {}
                                description: Number or name of the Service port (not the target port). Defaults to the Service's only port.
                                maxLength: 63
                                maximum: 65535
                                minimum: 1
                                nullable: true
                                pattern: ^[a-z0-9]+(-+[a-z0-9]+)*$
                                x-kubernetes-int-or-string: true
                            required:
                            - name
                            type: object
                          weight:
                            description: 'Weight of each backend from this source, relative to the other backends of the site. Default: 1.'
                            maximum: 1000
                            minimum: 0
                            type: integer
                        type: object
                        x-kubernetes-validations:
                        - message: exactly one of service, addresses and dns is required
                          rule: '[has(self.service),has(self.addresses),has(self.dns)].exists_one(set,set)'
                      maxItems: 16
                      minItems: 1
                      type: array
                    balance:
                      description: 'Load balancing algorithm for client sessions. Default: LeastConnections.'
                      enum:
                      - LeastConnections
                      - TwoChoices
                      - RoundRobin
                      - Random
                      - SourceHash
                      type: string
                    health:
                      allOf:
                      - anyOf:
                        - properties:
                            tls:
                              enum:
                              - 'any but empty: set or remove this key'
                        - not:
                            properties:
                              tls:
                                not: {}
                      description: 'Active health checks for each backend: a datagram, or a TCP or HTTP check on `port`.'
                      nullable: true
                      properties:
                        enabled:
                          description: 'Enables active health checks. Default: true.'
                          type: boolean
                        healthyThreshold:
                          description: 'Number of consecutive successful checks that mark a backend up. Default: 1.'
                          maximum: 100
                          minimum: 1
                          type: integer
                        http:
                          description: Sends an HTTP GET, often to another port. See the policy reference.
                          nullable: true
                          properties:
                            expectedStatuses:
                              items:
                                anyOf:
                                - enum:
                                  - 404, 200-299...
                                - multipleOf: 1
                                  pattern: ^[1-5]\d{2}(-[1-5]\d{2})?$
                                maxLength: 7
                                maximum: 599
                                minimum: 100
                                x-kubernetes-int-or-string: true
                              maxItems: 16
                              minItems: 1
                              type: array
                              x-kubernetes-validations:
                              - message: a range must be ascending, with the smaller code first, as in 200-299
                                rule: self.all(entry,[entry].all(range,string(range).size()<7||string(range).substring(0,3)<=string(range).substring(4)))
                            host:
                              anyOf:
                              - enum:
                                - HOST or HOST:PORT
                              - pattern: ^([\w.-]+|\[[0-9A-Fa-f:.]+\])(:\d{1,5})?$
                              maxLength: 259
                              nullable: true
                              type: string
                            path:
                              anyOf:
                              - enum:
                                - a path that starts with /
                              - pattern: ^/[!-~]*$
                              maxLength: 1024
                              type: string
                          required:
                          - path
                          type: object
                        interval:
                          anyOf:
                          - enum:
                            - 1500ms, 5s, 1h30m...
                          - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                          description: 'Interval between checks of a backend. Default: 5s.'
                          maxLength: 32
                          type: string
                        jitterPercent:
                          description: 'Random jitter as a percentage of the interval, to spread out checks from many sidecars. Default: 10.'
                          maximum: 100
                          minimum: 0
                          type: integer
                        mysql:
                          description: Logs in to a MySQL or MariaDB server. See the policy reference.
                          nullable: true
                          properties:
                            user:
                              maxLength: 32
                              pattern: ^[^\x00-\x1F\x7F]+$
                              type: string
                          type: object
                        panic:
                          description: 'Panic mode: if no healthy backend is left, uses backends that fail checks but accept connections. Default: true.'
                          type: boolean
                        port:
                          description: Port to send checks to. Defaults to the backend's port.
                          maximum: 65535
                          minimum: 1
                          nullable: true
                          type: integer
                        postgres:
                          description: Checks that a PostgreSQL server accepts sessions, and optionally its role. See the policy reference.
                          nullable: true
                          properties:
                            database:
                              maxLength: 128
                              nullable: true
                              pattern: ^[^\x00-\x1F\x7F]+$
                              type: string
                            passwordSecret:
                              nullable: true
                              properties:
                                key:
                                  maxLength: 253
                                  pattern: ^[-\w][-.\w]*$
                                  type: string
                                name:
                                  maxLength: 253
                                  pattern: ^[a-z0-9]+((-+|\.)[a-z0-9]+)*$
                                  type: string
                              required:
                              - name
                              type: object
                            role:
                              enum:
                              - Primary
                              - Replica
                              - null
                              nullable: true
                              type: string
                            user:
                              maxLength: 128
                              pattern: ^[^\x00-\x1F\x7F]+$
                              type: string
                          type: object
                        redis:
                          description: Checks that a Redis server responds, and optionally its role. See the policy reference.
                          nullable: true
                          properties:
                            passwordSecret:
                              nullable: true
                              properties:
                                key:
                                  maxLength: 253
                                  pattern: ^[-\w][-.\w]*$
                                  type: string
                                name:
                                  maxLength: 253
                                  pattern: ^[a-z0-9]+((-+|\.)[a-z0-9]+)*$
                                  type: string
                              required:
                              - name
                              type: object
                            role:
                              enum:
                              - Master
                              - Replica
                              - null
                              nullable: true
                              type: string
                            user:
                              maxLength: 128
                              nullable: true
                              pattern: ^[^\x00-\x1F\x7F]+$
                              type: string
                          type: object
                          x-kubernetes-validations:
                          - message: user needs passwordSecret
                            rule: '!has(self.user)||has(self.passwordSecret)'
                        timeout:
                          anyOf:
                          - enum:
                            - 1500ms, 5s, 1h30m...
                          - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                          description: 'Timeout for each check. Default: 2s.'
                          maxLength: 32
                          type: string
                        tls:
                          description: TLS settings for the check, overriding backendTls. See the policy reference.
                          nullable: true
                          properties:
                            caSecret:
                              nullable: true
                              properties:
                                key:
                                  maxLength: 253
                                  pattern: ^[-\w][-.\w]*$
                                  type: string
                                name:
                                  maxLength: 253
                                  pattern: ^[a-z0-9]+((-+|\.)[a-z0-9]+)*$
                                  type: string
                              required:
                              - name
                              type: object
                            clientCertificateSecret:
                              nullable: true
                              properties:
                                name:
                                  maxLength: 253
                                  pattern: ^[a-z0-9]+((-+|\.)[a-z0-9]+)*$
                                  type: string
                              required:
                              - name
                              type: object
                            identity:
                              nullable: true
                              properties:
                                accounts:
                                  items:
                                    anyOf:
                                    - enum:
                                      - NAMESPACE/ACCOUNT
                                    - pattern: ^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?/(\*|[a-z0-9]+((-+|\.)[a-z0-9]+)*)$
                                    maxLength: 317
                                    type: string
                                  maxItems: 64
                                  minItems: 1
                                  nullable: true
                                  type: array
                              type: object
                            insecureSkipVerify:
                              type: boolean
                            maxVersion:
                              enum:
                              - TLSv1.2
                              - TLSv1.3
                              type: string
                            minVersion:
                              enum:
                              - TLSv1.2
                              - TLSv1.3
                              type: string
                            serverName:
                              maxLength: 253
                              nullable: true
                              pattern: ^\w([-\w]{0,61}\w)?(\.\w([-\w]{0,61}\w)?)*\.?$
                              type: string
                          type: object
                          x-kubernetes-validations:
                          - message: 'caSecret cannot be used with insecureSkipVerify, which disables verification: remove one of them'
                            rule: '!(has(self.insecureSkipVerify)?self.insecureSkipVerify:false)||!has(self.caSecret)'
                          - message: minVersion must not be newer than maxVersion
                            rule: '!has(self.minVersion)||!has(self.maxVersion)||self.minVersion<=self.maxVersion'
                          - message: 'identity cannot be used with caSecret, clientCertificateSecret or insecureSkipVerify: remove them'
                            rule: '!has(self.identity)||!(has(self.caSecret)||has(self.clientCertificateSecret)||(has(self.insecureSkipVerify)?self.insecureSkipVerify:false))'
                        udp:
                          description: Sends a datagram and waits for a reply.
                          nullable: true
                          properties:
                            expect:
                              description: Expected reply prefix, as text.
                              maxLength: 1024
                              minLength: 1
                              nullable: true
                              type: string
                            expectHex:
                              description: Expected reply prefix, as hex.
                              maxLength: 2048
                              nullable: true
                              pattern: ^([0-9A-Fa-f]{2})+$
                              type: string
                            send:
                              description: Payload to send, as text.
                              maxLength: 1024
                              minLength: 1
                              nullable: true
                              type: string
                            sendHex:
                              description: Payload to send, as hex.
                              maxLength: 2048
                              nullable: true
                              pattern: ^([0-9A-Fa-f]{2})+$
                              type: string
                          type: object
                          x-kubernetes-validations:
                          - message: exactly one of send and sendHex is required
                            rule: has(self.send)!=has(self.sendHex)
                          - message: 'expect and expectHex cannot both be set: remove one of them'
                            rule: '!has(self.expect)||!has(self.expectHex)'
                        unhealthyThreshold:
                          description: 'Number of consecutive failed checks that mark a backend down. Default: 1.'
                          maximum: 100
                          minimum: 1
                          type: integer
                      type: object
                      x-kubernetes-validations:
                      - message: interval and timeout must be longer than zero
                        rule: (has(self.interval)?self.interval:'5s').matches('[1-9]')&&(has(self.timeout)?self.timeout:'2s').matches('[1-9]')
                      - message: 'only one of http, postgres, mysql, redis and udp is allowed: remove the others'
                        rule: (has(self.http)?1:0)+(has(self.postgres)?1:0)+(has(self.mysql)?1:0)+(has(self.redis)?1:0)+(has(self.udp)?1:0)<=1
                      - message: 'a udp check cannot use TLS: remove tls, or use an http check'
                        rule: '!has(self.tls)||!has(self.udp)'
                      - message: 'checks take their identity from backendTls: remove tls.identity'
                        rule: '!has(self.tls)||!has(self.tls.identity)'
                    hostnames:
                      description: Intercepts traffic to an external host such as `db.example.com` on `port`.
                      items:
                        anyOf:
                        - enum:
                          - a lowercase host name without a port or wildcard
                        - pattern: ^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?(\.[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?)*$
                        maxLength: 253
                        type: string
                      maxItems: 1
                      minItems: 1
                      type: array
                      x-kubernetes-list-type: set
                      x-kubernetes-validations:
                      - message: 'localhost is the pod itself and cannot be captured: use another name'
                        rule: '!(''localhost''in self)'
                      - message: 'an IP address bypasses name resolution and cannot be captured: use a host name'
                        rule: self.all(name,name.matches('[a-z-]'))
                    maxSessions:
                      description: 'Maximum concurrent sessions. Default: 16384.'
                      maximum: 1048576
                      minimum: 1
                      type: integer
                    name:
                      description: Name of the listener in logs, metrics and errors.
                      maxLength: 63
                      pattern: ^[a-z0-9]+(-+[a-z0-9]+)*$
                      type: string
                    port:
                      description: Port to listen on.
                      maximum: 65535
                      minimum: 1
                      type: integer
                    service:
                      description: 'Intercepts traffic to a Service: its DNS names resolve to this listener, so application URLs need not change.'
                      nullable: true
                      properties:
                        name:
                          anyOf:
                          - enum:
                            - NAME alone, with the namespace in its own field
                          - pattern: ^[a-z0-9]+(-+[a-z0-9]+)*$
                          description: Name of the Service, such as `api`, without its namespace or domain.
                          maxLength: 63
                          type: string
                        namespace:
                          description: Namespace of the Service. Defaults to the policy's namespace.
                          maxLength: 63
                          nullable: true
                          pattern: ^[a-z0-9]+(-+[a-z0-9]+)*$
                          type: string
                        port:
                          anyOf:
                          - {}
                          - {}
                          description: Number or name of the Service port (not the target port). Defaults to the Service's only port.
                          maxLength: 63
                          maximum: 65535
                          minimum: 1
                          nullable: true
                          pattern: ^[a-z0-9]+(-+[a-z0-9]+)*$
                          x-kubernetes-int-or-string: true
                      required:
                      - name
                      type: object
                    sessionTimeout:
                      anyOf:
                      - enum:
                        - 1500ms, 5s, 1h30m...
                      - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                      description: 'Idle timeout of a session, which pins a client''s datagrams to one backend. Default: 1m.'
                      maxLength: 32
                      type: string
                      x-kubernetes-validations:
                      - message: sessionTimeout must be longer than zero
                        rule: self.matches('[1-9]')
                    sites:
                      description: Sites in failover order, instead of `backends`. See the policy reference.
                      items:
                        properties:
                          backends:
                            items:
                              properties:
                                addresses:
                                  items:
                                    maxLength: 80
                                    not:
                                      not:
                                        pattern: ^((((25[0-5]|(2[0-4]|1\d|[1-9])?\d)|\{(25[0-5]|(2[0-4]|1\d|[1-9])?\d)\.\.\.(25[0-5]|(2[0-4]|1\d|[1-9])?\d)\})(\.((25[0-5]|(2[0-4]|1\d|[1-9])?\d)|\{(25[0-5]|(2[0-4]|1\d|[1-9])?\d)\.\.\.(25[0-5]|(2[0-4]|1\d|[1-9])?\d)\})){3}|\[([0-9A-Fa-f]{0,4}:){2,8}([0-9A-Fa-f]{0,4}|(25[0-5]|(2[0-4]|1\d|[1-9])?\d)(\.(25[0-5]|(2[0-4]|1\d|[1-9])?\d)){3})\]):((6553[0-5]|655[0-2]\d|65[0-4]\d{2}|6[0-4]\d{3}|[1-5]\d{4}|[1-9]\d{0,3})|\{(6553[0-5]|655[0-2]\d|65[0-4]\d{2}|6[0-4]\d{3}|[1-5]\d{4}|[1-9]\d{0,3})\.\.\.(6553[0-5]|655[0-2]\d|65[0-4]\d{2}|6[0-4]\d{3}|[1-5]\d{4}|[1-9]\d{0,3})\})|unix:/[-\w./@%+=]*(\{\d{1,5}\.\.\.\d{1,5}\})?[-\w./@%+=]*[-\w.@%+=}])$
                                    type: string
                                    x-kubernetes-validations:
                                    - message: 'must be ip:port, as in 10.9.0.1:9000 or [fd00::1]:9000, or unix:/run/app.sock; for a host name, use dns: {host, port}'
                                      rule: self.startsWith('unix:/')||self.startsWith('[')||self.find('.*:').findAll('[.]').size()>=3
                                    - message: IPv4 octets must be 0 to 255
                                      rule: self.startsWith('[')||[self.find('.*:').findAll('\\d+')].all(n,n.size()<4||[n[0],n[1],n[2],n[3],n[n.size()-1]].all(one,one.size()<3||(one.size()==3&&one<'256')))
                                    - message: a port must be a number from 1 to 65535
                                      rule: '[self.find('':\\d+$'')].all(port,port!='':0''&&(port.size()<6||(port.size()==6&&port<='':65535'')))'
                                    - message: 'an address must not have more than one range: list several addresses instead'
                                      rule: '!self.matches(''\\{.*\\{'')'
                                    - message: a range must be ascending, with the smaller number first as in {1...4}, and expand to at most 1024 addresses
                                      rule: '[self.find(''\\{.*\\}'').findAll(''\\d+'')].all(n,n.size()!=1&&(n.size()!=2||(self.contains(''...'')&&int(n[0])<=int(n[1])&&int(n[1])-int(n[0])<1024)))'
                                    - message: must be a valid IPv6 address, as in [fd00::1]:9000
                                      rule: '!self.startsWith(''['')||[self.split('':'')].all(g,g.size()>3&&(g[0]!=''[''||g[1]=='''')&&(g[g.size()-2]!='']''||g[g.size()-3]=='''')&&[self.findAll(''::+'')].all(gaps,gaps.size()==0?g.size()+(g[g.size()-2].size()>5?1:0)==9:gaps.size()==1&&gaps[0]==''::''&&g.size()+(g[g.size()-2].size()>5?1:0)<=(g[0]==''[''||g[g.size()-2]=='']''?10:9)))'
                                  maxItems: 16
                                  minItems: 1
                                  nullable: true
                                  type: array
                                dns:
                                  nullable: true
                                  properties:
                                    groupBy:
                                      enum:
                                      - Address
                                      - ReverseName
                                      type: string
                                    host:
                                      anyOf:
                                      - enum:
                                        - a host name alone
                                      - pattern: ^\w([-\w]{0,61}\w)?(\.\w([-\w]{0,61}\w)?)*\.?$
                                      maxLength: 253
                                      type: string
                                    port:
                                      maximum: 65535
                                      minimum: 1
                                      type: integer
                                    record:
                                      enum:
                                      - Addresses
                                      - Srv
                                      type: string
                                    refresh:
                                      anyOf:
                                      - enum:
                                        - 1500ms, 5s, 1h30m...
                                      - pattern: ^(\d{1,5}(h|m|s|ms)){1,4}$
                                      maxLength: 32
                                      nullable: true
                                      type: string
                                  required:
                                  - host
                                  type: object
                                  x-kubernetes-validations:
                                  - message: 'port is required for address records, and must be left out with record: Srv'
                                    rule: has(self.port)!=(has(self.record)&&self.record=='Srv')
                                service:
                                  nullable: true
                                  properties:
                                    name:
                                      anyOf:
                                      - enum:
                                        - NAME alone, with the namespace in its own field
                                      - pattern: ^[a-z0-9]+(-+[a-z0-9]+)*$
                                      maxLength: 63
                                      type: string
                                    namespace:
                                      maxLength: 63
                                      nullable: true
                                      pattern: ^[a-z0-9]+(-+[a-z0-9]+)*$
                                      type: string
                                    port:
                                      anyOf:
                                      - {}
                                      - {}
                                      maxLength: 63
                                      maximum: 65535
                                      minimum: 1
                                      nullable: true
                                      pattern: ^[a-z0-9]+(-+[a-z0-9]+)*$
                                      x-kubernetes-int-or-string: true
                                  required:
                                  - name
                                  type: object
                                weight:
                                  maximum: 1000
                                  minimum: 0
                                  type: integer
                              type: object
                              x-kubernetes-validations:
                              - message: exactly one of service, addresses and dns is required
                                rule: '[has(self.service),has(self.addresses),has(self.dns)].exists_one(set,set)'
                            maxItems: 4
                            minItems: 1
                            type: array
                          name:
                            maxLength: 63
                            pattern: ^[a-z0-9]+(-+[a-z0-9]+)*$
                            type: string
                            x-kubernetes-validations:
                            - message: '"all" is reserved for listeners without sites: choose another name'
                              rule: self!='all'
                        required:
                        - backends
                        - name
                        type: object
                      maxItems: 8
                      minItems: 1
                      type: array
                      x-kubernetes-list-map-keys:
                      - name
                      x-kubernetes-list-type: map
                    trafficDistribution:
                      description: 'Whether to prefer backends in the pod''s zone. Default: Auto.'
                      enum:
                      - Auto
                      - PreferSameZone
                      - None
                      type: string
                  required:
                  - name
                  type: object
                  x-kubernetes-validations:
                  - message: 'address cannot be set with service or hostnames, because it is assigned per pod: remove address'
                    rule: '!(has(self.service)||has(self.hostnames))||(has(self.address)?self.address:''127.0.0.1'')==''127.0.0.1'''
                  - message: 'a listener with service uses that Service''s names and port: remove hostnames and port'
                    rule: '!has(self.service)||!(has(self.hostnames)||has(self.port))'
                  - message: port is required, unless service is set, which includes a port
                    rule: has(self.port)!=has(self.service)
                  - message: 'backends cannot be used with sites: move the backends into a site'
                    rule: '!has(self.sites)||!has(self.backends)||size(self.backends)==0'
                  - message: sites or backends is required unless service or hostnames is set
                    rule: has(self.backends)||has(self.sites)||has(self.service)||has(self.hostnames)
                  - message: 'health.postgres, health.mysql and health.redis are only for tcp listeners: use udp or http, or a connect check'
                    rule: '!has(self.health)||!(has(self.health.postgres)||has(self.health.mysql)||has(self.health.redis))'
                maxItems: 16
                type: array
                x-kubernetes-list-map-keys:
                - name
                x-kubernetes-list-type: map
                x-kubernetes-validations:
                - message: 'two listeners must not have the same address and port: change one of them'
                  rule: self.all(a,has(a.service)||has(a.hostnames)||self.exists_one(b,!has(b.service)&&!has(b.hostnames)&&a.port==b.port&&((has(a.address)?a.address:'127.0.0.1')==(has(b.address)?b.address:'127.0.0.1')||(has(a.address)?a.address:'127.0.0.1')in['0.0.0.0','::']||(has(b.address)?b.address:'127.0.0.1')in['0.0.0.0','::'])))
                - message: 'two listeners must not capture the same name and port: remove one of them'
                  rule: self.all(a,(!has(a.service)||self.exists_one(b,has(b.service)&&a.service==b.service))&&(!has(a.hostnames)||self.exists_one(b,has(b.hostnames)&&a.port==b.port&&a.hostnames==b.hostnames)))
            type: object
            x-kubernetes-validations:
            - message: 'a listener''s Unix socket must be in a pod volume: add the volume to injection.volumeMounts'
              rule: '!has(self.http)||self.http.all(l,!(has(l.address)?l.address:''127.0.0.1'').startsWith(''unix:'')||self.injection.volumeMounts.exists(m,(has(l.address)?l.address:''127.0.0.1'').startsWith(''unix:''+m.mountPath+''/'')))'
            - message: 'a listener''s Unix socket must be in a pod volume: add the volume to injection.volumeMounts'
              rule: '!has(self.tcp)||self.tcp.all(l,!(has(l.address)?l.address:''127.0.0.1'').startsWith(''unix:'')||self.injection.volumeMounts.exists(m,(has(l.address)?l.address:''127.0.0.1'').startsWith(''unix:''+m.mountPath+''/'')))'
            - message: 'a tcp and an http listener must not have the same address and port: change one of them'
              rule: '!has(self.http)||!has(self.tcp)||self.http.all(a,has(a.service)||has(a.hostnames)||self.tcp.all(b,has(b.service)||has(b.hostnames)||(has(a.port)&&has(b.port)?a.port!=b.port||((has(a.address)?a.address:''127.0.0.1'')!=(has(b.address)?b.address:''127.0.0.1'')&&!((has(a.address)?a.address:''127.0.0.1'')in[''0.0.0.0'',''::''])&&!((has(b.address)?b.address:''127.0.0.1'')in[''0.0.0.0'',''::''])):(has(a.address)?a.address:''127.0.0.1'')!=(has(b.address)?b.address:''127.0.0.1''))))'
            - message: listener names must be unique across http, tcp and udp
              rule: '!has(self.http)||((!has(self.tcp)||self.tcp.all(b,!self.http.exists(a,a.name==b.name)))&&(!has(self.udp)||self.udp.all(b,!self.http.exists(a,a.name==b.name))))'
            - message: listener names must be unique across http, tcp and udp
              rule: '!has(self.tcp)||!has(self.udp)||self.tcp.all(a,!self.udp.exists(b,a.name==b.name))'
            - message: 'a listener must not use kv.port or 15471, which the key-value store needs: change the listener''s port, or kv.port'
              rule: '!has(self.kv)||!has(self.http)||self.http.all(l,!has(l.port)||has(l.hostnames)||(l.port!=15471&&(l.port!=self.kv.port||!((has(l.address)?l.address:''127.0.0.1'')in[''127.0.0.1'',''0.0.0.0'',''::'']))))'
            - message: 'a listener must not use kv.port or 15471, which the key-value store needs: change the listener''s port, or kv.port'
              rule: '!has(self.kv)||!has(self.tcp)||self.tcp.all(l,!has(l.port)||has(l.hostnames)||(l.port!=15471&&(l.port!=self.kv.port||!((has(l.address)?l.address:''127.0.0.1'')in[''127.0.0.1'',''0.0.0.0'',''::'']))))'
            - message: 'a listener must not use kv.redis.port: change one of the ports'
              rule: '!has(self.kv)||!has(self.kv.redis)||!has(self.http)||self.http.all(l,!has(l.port)||has(l.hostnames)||l.port!=self.kv.redis.port||!((has(l.address)?l.address:''127.0.0.1'')in[''127.0.0.1'',''0.0.0.0'',''::'']))'
            - message: 'a listener must not use kv.redis.port: change one of the ports'
              rule: '!has(self.kv)||!has(self.kv.redis)||!has(self.tcp)||self.tcp.all(l,!has(l.port)||has(l.hostnames)||l.port!=self.kv.redis.port||!((has(l.address)?l.address:''127.0.0.1'')in[''127.0.0.1'',''0.0.0.0'',''::'']))'
            - message: 'kv.snapshot.mountPath must be in a volume that the sidecar can write to: add the volume to injection.volumeMounts'
              rule: '!has(self.kv)||!has(self.kv.snapshot)||self.injection.volumeMounts.exists(m,!(has(m.readOnly)?m.readOnly:false)&&(self.kv.snapshot.mountPath+''/'').startsWith(m.mountPath+''/''))'
            - message: 'injection.resources.limits.memory must be at least 32Mi more than kv.maxSize: raise the limit, or lower maxSize'
              rule: '!has(self.kv)||!has(self.injection.resources.limits.memory)||quantity(string(self.injection.resources.limits.memory)).compareTo(quantity(string(self.kv.maxSize)).add(quantity(''32Mi'')))>=0'
            - message: cache.name and kv.name must be equal, because cache groups and kv find their peers under one name
              rule: '!has(self.http)||self.http.all(a,!has(a.cache)||!has(a.cache.group)||!has(a.cache.name)||(has(self.kv)?has(self.kv.name)&&self.kv.name==a.cache.name:self.http.all(b,!has(b.cache)||!has(b.cache.group)||!has(b.cache.name)||b.cache.name==a.cache.name)))'
            - message: 'a file sourced from a key requires the key-value store: kv must be set'
              rule: '!has(self.files)||has(self.kv)||self.files.items.all(i,!has(i.key)&&(!has(i.template)||i.template.values.all(v,!has(v.key)&&!has(v.prefix))))'
            - message: 'a listener must not use port 15472 or 15473, which the mesh needs: change the listener''s port'
              rule: '!has(self.mesh)||!has(self.http)||self.http.all(l,!has(l.port)||!(l.port in[15472,15473]))'
            - message: 'a listener must not use port 15472 or 15473, which the mesh needs: change the listener''s port'
              rule: '!has(self.mesh)||!has(self.tcp)||self.tcp.all(l,!has(l.port)||!(l.port in[15472,15473]))'
            - message: 'kv.port must not be 15472 or 15473, which the mesh needs: change kv.port'
              rule: '!has(self.mesh)||!has(self.kv)||!(self.kv.port in[15472,15473])'
            - message: 'mesh needs a native sidecar, which starts before the application: set injection.mode to Auto or Native'
              rule: '!has(self.mesh)||self.injection.mode!=''Container'''
            - message: s3 adds a listener named s3 on port 15469, so other listeners must not use that name or port
              rule: '!has(self.s3)||!has(self.http)||self.http.all(l,l.name!=''s3''&&(!has(l.port)||l.port!=15469))'
            - message: s3.cache.name must equal kv.name and the names of other cache groups, which find their peers under one name
              rule: '!has(self.s3)||!has(self.s3.cache)||[self.s3.cache].all(c,!has(c.group)||!has(c.name)||(has(self.kv)?has(self.kv.name)&&self.kv.name==c.name:!has(self.http)||self.http.all(b,!has(b.cache)||!has(b.cache.group)||!has(b.cache.name)||b.cache.name==c.name)))'
          status:
            description: The most recently observed status of the policy.
            nullable: true
            properties:
              conditions:
                default: []
                description: Accepted, ResolvedRefs, Programmed and Ready are always present. See the policy reference.
                items:
                  properties:
                    lastTransitionTime:
                      format: date-time
                      type: string
                    message:
                      type: string
                    observedGeneration:
                      format: int64
                      type: integer
                    reason:
                      type: string
                    status:
                      type: string
                    type:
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
                description: '`metadata.generation` of the policy that this status describes.'
                format: int64
                nullable: true
                type: integer
              pods:
                default:
                  current: 0
                  matched: 0
                  missed: 0
                  outdated: 0
                description: Counts of the pods that this policy applies to.
                properties:
                  behind:
                    description: Matched pods whose sidecar container is up to date but is not running the current configuration.
                    minimum: 0
                    type: integer
                  current:
                    default: 0
                    description: Matched pods whose sidecar and configuration are up to date, as far as is known.
                    minimum: 0
                    type: integer
                  matched:
                    default: 0
                    description: Pods that this policy applies to.
                    minimum: 0
                    type: integer
                  missed:
                    default: 0
                    description: Matched pods that have no sidecar, because they were created before opting in or while injection was off.
                    minimum: 0
                    type: integer
                  outdated:
                    default: 0
                    description: Matched pods whose sidecar differs from that of new pods.
                    minimum: 0
                    type: integer
                  unknown:
                    description: Pods whose sidecar is unreachable or has not reported yet.
                    minimum: 0
                    type: integer
                type: object
              replacements:
                description: Pods that are being replaced or cannot be replaced.
                items:
                  properties:
                    controller:
                      description: Reference to the controller, used to read its desired replica count.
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
                      description: Number of the owning controller's pods that did not match the policy.
                      minimum: 0
                      type: integer
                    generation:
                      description: Generation of the policy.
                      format: int64
                      type: integer
                    message:
                      description: The problem and a suggested fix.
                      nullable: true
                      type: string
                    namespace:
                      description: Namespace of the pod.
                      type: string
                    owner:
                      description: UID of the controller that replaces the pod.
                      type: string
                    pod:
                      description: Name of the pod.
                      type: string
                    pods:
                      description: Number of pods that the owning controller had.
                      minimum: 0
                      type: integer
                    revision:
                      description: Revision of the controller's pod template, if its pods have one.
                      type: string
                    shape:
                      description: Hash of the sidecar template expected in new pods.
                      type: string
                    since:
                      description: When this state was entered.
                      format: date-time
                      type: string
                    state:
                      description: 'Evicting: the pod was evicted, and further evictions wait until its replacement is ready.'
                      enum:
                      - Unchanged
                      - Bare
                      - Late
                      - Unfit
                      - Refused
                      - Evicting
                      type: string
                    uid:
                      description: UID of the pod.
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
                description: Status of the image rollout, if injection.rollout is set.
                nullable: true
                properties:
                  completedSince:
                    description: Start time of a canary sidecar whose pod has completed.
                    format: date-time
                    nullable: true
                    type: string
                  failed:
                    description: The pod whose sidecar failed, and the reason.
                    nullable: true
                    type: string
                  nextImage:
                    description: Image being rolled out, or whose rollout was halted.
                    nullable: true
                    type: string
                  phase:
                    default: Stable
                    description: 'Stable: no rollout is in progress.'
                    enum:
                    - Stable
                    - Canary
                    - Approving
                    - Halted
                    type: string
                  since:
                    description: Start time of a running canary sidecar.
                    format: date-time
                    nullable: true
                    type: string
                  stableImage:
                    default: ''
                    description: Image for all new pods other than canaries.
                    type: string
                type: object
            type: object
        required:
        - spec
        title: SidecarPolicy
        type: object
        x-kubernetes-validations:
        - message: a policy name must be at most 63 characters
          rule: self.metadata.name.size()<=63
    served: true
    storage: true
    subresources:
      status: {}
