# Ingress and Gateway API, for `--ingress`. kubeadm and `coxswain up` add the image and the remaining arguments.
apiVersion: v1
kind: ServiceAccount
metadata: {name: coxswain-traefik, namespace: kube-system}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: coxswain-traefik}
rules:
- {apiGroups: [""], resources: [configmaps, namespaces, nodes, secrets, services], verbs: [get, list, watch]}
- {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch]}
- {apiGroups: [networking.k8s.io], resources: [ingressclasses, ingresses], verbs: [get, list, watch]}
- {apiGroups: [networking.k8s.io], resources: [ingresses/status], verbs: [update]}
- {apiGroups: [gateway.networking.k8s.io], resources: ["*"], verbs: [get, list, watch]}
- {apiGroups: [gateway.networking.k8s.io], resources: ["*/status"], verbs: [update]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: coxswain-traefik}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: coxswain-traefik}
subjects:
- {kind: ServiceAccount, name: coxswain-traefik, namespace: kube-system}
---
apiVersion: v1
kind: Service
metadata: {name: coxswain-traefik, namespace: kube-system}
spec:
  type: LoadBalancer
  ipFamilyPolicy: PreferDualStack
  selector: {app.kubernetes.io/name: coxswain-traefik}
  ports:
  - {name: web, port: 80, protocol: TCP}
  - {name: websecure, port: 443, protocol: TCP}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: coxswain-traefik, namespace: kube-system}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: coxswain-traefik}
  template:
    metadata:
      labels: {app.kubernetes.io/name: coxswain-traefik}
    spec:
      serviceAccountName: coxswain-traefik
      priorityClassName: system-cluster-critical
      # Traefik reads TRAEFIK_* variables as configuration.
      enableServiceLinks: false
      tolerations:
      - {key: node-role.kubernetes.io/control-plane, operator: Exists}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
        # A Gateway listener must have the port of an entry point, and users expect 80 and 443.
        sysctls:
        - {name: net.ipv4.ip_unprivileged_port_start, value: "80"}
      containers:
      - name: traefik
        args:
        - --global.checknewversion=false
        - --global.sendanonymoususage=false
        - --entrypoints.web.address=:80
        - --entrypoints.web.asdefault=true
        - --entrypoints.websecure.address=:443
        - --entrypoints.websecure.asdefault=true
        - --entrypoints.websecure.http.tls=true
        - --entrypoints.traefik.address=:8080
        - --ping=true
        - --providers.kubernetesingress.allowemptyservices=true
        - --providers.kubernetesingress.strictprefixmatching=true
        ports:
        - {name: web, containerPort: 80, hostPort: 80, protocol: TCP}
        - {name: websecure, containerPort: 443, hostPort: 443, protocol: TCP}
        - {name: health, containerPort: 8080, protocol: TCP}
        resources:
          requests: {cpu: 100m, memory: 64Mi}
        readinessProbe:
          httpGet: {path: /ping, port: health}
          periodSeconds: 2
          timeoutSeconds: 2
        livenessProbe:
          httpGet: {path: /ping, port: health}
          timeoutSeconds: 5
          failureThreshold: 12
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities: {drop: [ALL]}
---
# The remaining objects are created once, so administrators can edit them.
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: traefik}
spec: {controller: traefik.io/ingress-controller}
---
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: {name: traefik}
spec: {controllerName: traefik.io/gateway-controller}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: traefik, namespace: kube-system}
spec:
  gatewayClassName: traefik
  listeners:
  - {name: web, port: 80, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}}
