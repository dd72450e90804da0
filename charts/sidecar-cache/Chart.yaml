apiVersion: v2
name: sidecar-cache
description: An S3 cache on persistent volumes that outlives the jobs that read from it. Requires sidecar-operator.
type: application
version: 0.1.0
appVersion: 0.1.0
kubeVersion: ">=1.30.0-0"
keywords: [s3, cache, spark]
annotations:
  artifacthub.io/category: storage
  artifacthub.io/prerelease: "true"
  artifacthub.io/license: Apache-2.0
