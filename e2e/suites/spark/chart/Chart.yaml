apiVersion: v2
name: spark-operator
description: Runs Kubeflow's Spark operator from the test image
version: 0.1.0
