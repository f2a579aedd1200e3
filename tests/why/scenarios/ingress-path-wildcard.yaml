# ask: ingress/shop
# expect: /api/\*
# source: devopsaitoolkit ingress-path-not-matching (idea only)
# cause: A Prefix path takes the asterisk literally.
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
kind: IngressClass
metadata: {name: edge-b}
spec: {controller: example.com/edge}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: shop}
spec:
  ingressClassName: edge-b
  rules:
  - host: edge-b.test
    http:
      paths:
      - path: /api/*
        pathType: Prefix
        backend:
          service:
            name: shop
            port: {number: 80}
