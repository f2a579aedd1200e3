apiVersion: v1
kind: Service
metadata: {namespace: kube-system, name: kube-dns}
spec:
  clusterIP: 10.96.0.10
  selector: {run: other-dns}
  ports: [{name: dns, port: 53, protocol: UDP}]
