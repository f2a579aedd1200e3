# ask: ingress/shop
# expect: web-only
# source: devopsaitoolkit ingress-504-gateway-timeout (idea only)
# cause: A NetworkPolicy admits only a port that the backend does not use.
# then: kubectl patch ingress shop --subresource=status -p '{"status": {"loadBalancer": {"ingress": [{"hostname": "edge.test"}]}}}'
apiVersion: apps/v1
kind: Deployment
metadata: {name: shop}
spec:
  replicas: 1
  selector:
    matchLabels: {app: shop}
  template:
    metadata:
      labels: {app: shop}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: main
        image: busybox:1.36
        command: [sh, -c, echo ok >/tmp/index.html; exec httpd -f -p 8080 -h /tmp]
        ports:
        - {containerPort: 8080}
---
apiVersion: v1
kind: Service
metadata: {name: shop}
spec:
  selector: {app: shop}
  ports:
  - {port: 80, targetPort: 8080}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: web-only}
spec:
  podSelector: {}
  ingress:
  - ports:
    - {port: 80}
---
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: edge-d}
spec: {controller: example.com/edge}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: shop}
spec:
  ingressClassName: edge-d
  rules:
  - host: edge-d.test
    http:
      paths:
      - path: /
        pathType: Prefix
        backend:
          service:
            name: shop
            port: {number: 80}
