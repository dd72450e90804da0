# A primary and two replicas, each with a Sentinel. The primary learns the replicas' addresses from their connections.
apiVersion: v1
kind: Service
metadata: {name: redis}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: redis}
  ports: [{port: 6379}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: redis}
spec:
  replicas: 3
  serviceName: redis
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: redis}}
  template:
    metadata: {labels: {app: redis}}
    spec:
      terminationGracePeriodSeconds: 10
      containers:
      - name: app
        image: applications:test
        resources: {requests: {cpu: 10m}}
        args:
        - |
          until read -r primary _ < <(getent ahostsv4 redis-0.redis); do sleep 1; done
          echo 'protected-mode no' >redis.conf
          [[ $HOSTNAME == redis-0 ]] || echo "replicaof $primary 6379" >>redis.conf
          redis-server redis.conf &
          cat >sentinel.conf <<END
          sentinel monitor main $primary 6379 2
          sentinel down-after-milliseconds main 10000
          sentinel failover-timeout main 20000
          END
          exec redis-server sentinel.conf --sentinel
        readinessProbe: {tcpSocket: {port: 26379}, periodSeconds: 2, timeoutSeconds: 10}
