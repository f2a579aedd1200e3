# PostgreSQL from the node's own files, on a volume of the class @CLASS@. It listens on the node's port @PORT@.
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: '@CLASS@'}
spec:
  selector: {matchLabels: {app: '@CLASS@'}}
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {storageClassName: '@CLASS@', accessModes: [ReadWriteOnce], resources: {requests: {storage: '@SIZE@'}}}
  template:
    metadata: {labels: {app: '@CLASS@'}}
    spec:
      hostNetwork: true
      nodeSelector: {kubernetes.io/hostname: node-1}
      securityContext: {runAsUser: 65534, runAsGroup: 65534}
      volumes:
      - {name: usr, hostPath: {path: /usr}}
      - {name: lib, hostPath: {path: /usr/lib}}
      - {name: lib64, hostPath: {path: /usr/lib64}}
      - {name: passwd, hostPath: {path: /etc/passwd}}
      containers:
      - name: postgres
        image: '@IMAGE@'
        env: [{name: PGDATA, value: /volume/data}, {name: PGPORT, value: '@PORT@'}]
        command:
        - /bin/sh
        - -ec
        - |
          PATH=/usr/lib/postgresql/15/bin:$PATH
          if [ ! -d $PGDATA ]; then
              rm -rf /volume/new
              initdb --no-locale --auth trust --username postgres --wal-segsize @WAL_MIB@ /volume/new
              echo 'host all all all trust' >>/volume/new/pg_hba.conf
              mv /volume/new $PGDATA
          fi
          exec postgres -h '*' -k '' -c jit=off
        readinessProbe: {tcpSocket: {port: @PORT@}, periodSeconds: 2, timeoutSeconds: 5}
        volumeMounts:
        - {name: data, mountPath: /volume}
        - {name: usr, mountPath: /usr, readOnly: true}
        - {name: lib, mountPath: /lib, readOnly: true}
        - {name: lib64, mountPath: /lib64, readOnly: true}
        - {name: passwd, mountPath: /etc/passwd, readOnly: true}
