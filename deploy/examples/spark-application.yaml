# A word count for Kubeflow's Spark operator. Sidecars balance and cache the S3 requests of the driver and the executors.
# Set up minio.yaml and spark.yaml first. This is a template: set your own image, main class and arguments.
# The Spark operator must watch this namespace (its Helm value spark.jobNamespaces). Its webhook is not required.
apiVersion: sparkoperator.k8s.io/v1beta2
kind: SparkApplication
metadata:
  name: wordcount
  namespace: analytics
spec:
  type: Java
  mode: cluster
  sparkVersion: 4.1.4
  image: registry.example.com/spark-s3a:4.1.4
  mainClass: WordCount
  mainApplicationFile: local:///opt/spark/wordcount.jar
  arguments: ["s3a://texts/in", "s3a://texts/out", "1"]
  hadoopConf:
    fs.s3a.endpoint: http://127.0.0.1:9000
    fs.s3a.path.style.access: "true"
    fs.s3a.connection.ssl.enabled: "false"
    fs.s3a.endpoint.region: us-east-1
    fs.s3a.aws.credentials.provider: software.amazon.awssdk.auth.credentials.EnvironmentVariableCredentialsProvider
  # Unlike `env`, which the Spark operator silently drops if its webhook is off, these settings always apply.
  sparkConf:
    spark.kubernetes.driver.secretKeyRef.AWS_ACCESS_KEY_ID: s3:accessKey
    spark.kubernetes.driver.secretKeyRef.AWS_SECRET_ACCESS_KEY: s3:secretKey
    spark.kubernetes.executor.secretKeyRef.AWS_ACCESS_KEY_ID: s3:accessKey
    spark.kubernetes.executor.secretKeyRef.AWS_SECRET_ACCESS_KEY: s3:secretKey
  driver:
    annotations:
      sidecar.io/inject: "true"
    serviceAccount: spark
  executor:
    annotations:
      sidecar.io/inject: "true"
    instances: 2
