# The namespace whose SparkApplications are run.
jobNamespace: default
webhook:
  enable: true
