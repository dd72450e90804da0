# Three members. Each checks that the name in a peer's certificate resolves to the address of its connection.
apiVersion: v1
kind: Service
metadata: {name: etcd}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: etcd}
  ports: [{port: 2379}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: etcd}
spec:
  replicas: 3
  serviceName: etcd
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: etcd}}
  template:
    metadata: {labels: {app: etcd}}
    spec:
      terminationGracePeriodSeconds: 10
      containers:
      - name: app
        image: applications:test
        resources: {requests: {cpu: 10m}}
        args:
        - |
          for member in etcd-{0,1,2}; do
            until getent hosts "$member.etcd"; do sleep 1; done
            members+=,$member=https://$member.etcd:2380
          done
          exec etcd --name "$HOSTNAME" --data-dir /data/etcd --initial-cluster "${members#,}" \
            --listen-client-urls http://0.0.0.0:2379 --advertise-client-urls "http://$HOSTNAME.etcd:2379" \
            --listen-peer-urls https://0.0.0.0:2380 --initial-advertise-peer-urls "https://$HOSTNAME.etcd:2380" \
            --peer-client-cert-auth --peer-trusted-ca-file /tls/ca.crt \
            --peer-cert-file "/tls/$HOSTNAME.crt" --peer-key-file "/tls/$HOSTNAME.key"
        readinessProbe: {tcpSocket: {port: 2379}, periodSeconds: 2, timeoutSeconds: 10}
        volumeMounts: [{name: data, mountPath: /data}, {name: tls, mountPath: /tls}]
      volumes: [{name: data, emptyDir: {medium: Memory}}, {name: tls, secret: {secretName: peers}}]
