# The Gateway API kinds that the operator watches. They apply the specification's defaults, and validate only the
# status, which the operator writes.
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: httproutes.gateway.networking.k8s.io
  annotations: {api-approved.kubernetes.io: "unapproved, for tests only"}
spec:
  group: gateway.networking.k8s.io
  names: {kind: HTTPRoute, plural: httproutes}
  scope: Namespaced
  versions:
  - name: v1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema:
        type: object
        properties:
          spec:
            type: object
            x-kubernetes-preserve-unknown-fields: true
            properties:
              parentRefs:
                type: array
                items:
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                  required: [name]
                  properties:
                    group: {type: string, default: gateway.networking.k8s.io}
                    kind: {type: string, default: Gateway}
                    name: {type: string}
              rules:
                type: array
                default: [{}]
                items:
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                  properties:
                    backendRefs:
                      type: array
                      items:
                        type: object
                        x-kubernetes-preserve-unknown-fields: true
                        properties:
                          group: {type: string, default: ""}
                          kind: {type: string, default: Service}
                          weight: {type: integer, default: 1}
                    matches:
                      type: array
                      default: [{}]
                      items:
                        type: object
                        x-kubernetes-preserve-unknown-fields: true
                        properties:
                          path:
                            type: object
                            x-kubernetes-preserve-unknown-fields: true
                            default: {}
                            properties:
                              type: {type: string, default: PathPrefix}
                              value: {type: string, default: /}
                          headers:
                            type: array
                            items:
                              type: object
                              x-kubernetes-preserve-unknown-fields: true
                              properties:
                                type: {type: string, default: Exact}
                          queryParams:
                            type: array
                            items:
                              type: object
                              x-kubernetes-preserve-unknown-fields: true
                              properties:
                                type: {type: string, default: Exact}
                    filters:
                      type: array
                      items:
                        type: object
                        x-kubernetes-preserve-unknown-fields: true
                        properties:
                          requestRedirect:
                            type: object
                            x-kubernetes-preserve-unknown-fields: true
                            properties:
                              statusCode: {type: integer, default: 302}
          status:
            type: object
            required: [parents]
            properties:
              parents:
                type: array
                maxItems: 32
                items:
                  type: object
                  required: [parentRef, controllerName, conditions]
                  properties:
                    parentRef:
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                      required: [name]
                      properties:
                        group: {type: string, default: gateway.networking.k8s.io}
                        kind: {type: string, default: Gateway}
                        name: {type: string}
                    controllerName: {type: string, pattern: "^[a-z0-9.-]+/.+$"}
                    conditions:
                      type: array
                      minItems: 1
                      maxItems: 8
                      x-kubernetes-list-type: map
                      x-kubernetes-list-map-keys: [type]
                      items:
                        type: object
                        required: [type, status, reason, message, lastTransitionTime]
                        properties:
                          type: {type: string}
                          status: {type: string, enum: ["True", "False", Unknown]}
                          reason: {type: string, pattern: "^[A-Za-z][A-Za-z0-9_,:]*$"}
                          message: {type: string, maxLength: 32768}
                          lastTransitionTime: {type: string, format: date-time}
                          observedGeneration: {type: integer}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: grpcroutes.gateway.networking.k8s.io
  annotations: {api-approved.kubernetes.io: "unapproved, for tests only"}
spec:
  group: gateway.networking.k8s.io
  names: {kind: GRPCRoute, plural: grpcroutes}
  scope: Namespaced
  versions:
  - name: v1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema:
        type: object
        properties:
          spec:
            type: object
            x-kubernetes-preserve-unknown-fields: true
            properties:
              parentRefs:
                type: array
                items:
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                  required: [name]
                  properties:
                    group: {type: string, default: gateway.networking.k8s.io}
                    kind: {type: string, default: Gateway}
                    name: {type: string}
              rules:
                type: array
                items:
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                  properties:
                    backendRefs:
                      type: array
                      items:
                        type: object
                        x-kubernetes-preserve-unknown-fields: true
                        properties:
                          group: {type: string, default: ""}
                          kind: {type: string, default: Service}
                          weight: {type: integer, default: 1}
                    matches:
                      type: array
                      items:
                        type: object
                        x-kubernetes-preserve-unknown-fields: true
                        properties:
                          method:
                            type: object
                            x-kubernetes-preserve-unknown-fields: true
                            properties:
                              type: {type: string, default: Exact}
                          headers:
                            type: array
                            items:
                              type: object
                              x-kubernetes-preserve-unknown-fields: true
                              properties:
                                type: {type: string, default: Exact}
          status:
            type: object
            required: [parents]
            properties:
              parents:
                type: array
                maxItems: 32
                items:
                  type: object
                  required: [parentRef, controllerName, conditions]
                  properties:
                    parentRef:
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                      required: [name]
                      properties:
                        group: {type: string, default: gateway.networking.k8s.io}
                        kind: {type: string, default: Gateway}
                        name: {type: string}
                    controllerName: {type: string, pattern: "^[a-z0-9.-]+/.+$"}
                    conditions:
                      type: array
                      minItems: 1
                      maxItems: 8
                      x-kubernetes-list-type: map
                      x-kubernetes-list-map-keys: [type]
                      items:
                        type: object
                        required: [type, status, reason, message, lastTransitionTime]
                        properties:
                          type: {type: string}
                          status: {type: string, enum: ["True", "False", Unknown]}
                          reason: {type: string, pattern: "^[A-Za-z][A-Za-z0-9_,:]*$"}
                          message: {type: string, maxLength: 32768}
                          lastTransitionTime: {type: string, format: date-time}
                          observedGeneration: {type: integer}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: referencegrants.gateway.networking.k8s.io
  annotations: {api-approved.kubernetes.io: "unapproved, for tests only"}
spec:
  group: gateway.networking.k8s.io
  names: {kind: ReferenceGrant, plural: referencegrants}
  scope: Namespaced
  versions:
  - name: v1beta1
    served: true
    storage: true
    schema:
      openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}
  - name: v1
    served: true
    storage: false
    schema:
      openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}
