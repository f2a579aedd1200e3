#!/usr/bin/env bash
# Traefik's chart routes an Ingress and an IngressRoute, behind the built-in load balancer.
# software: Traefik 3.7.1
# checks: Its chart routes an Ingress and an IngressRoute
# needs: bin/traefik charts/traefik
# shellcheck source=tests/ecosystem/lib.sh
. "$(dirname "$0")/../lib.sh"
start_cluster

kubectl create deployment web --image=nginx:debian --port=80
kubectl expose deployment web
install_chart traefik --set global.checkNewVersion=false
address="$(kubectl get service traefik -o 'jsonpath={.status.loadBalancer.ingress[0].ip}')"

kubectl create ingress web --rule='ingress.test/*=web:80'
kubectl apply -f - <<'END'
apiVersion: traefik.io/v1alpha1
kind: IngressRoute
metadata: {name: web}
spec: {routes: [{match: 'Host(`route.test`)', services: [{name: web, port: 80}]}]}
END
eventually prints nginx get --header 'Host: ingress.test' "http://$address"
eventually prints nginx get --header 'Host: route.test' --insecure "https://$address"
eventually prints "$address" kubectl get ingress web
finds_no_problem
refuses 404 get --header 'Host: other.test' "http://$address"
kubectl scale deployment web --replicas=0
eventually refuses 503 get --header 'Host: ingress.test' "http://$address"
helm uninstall traefik --wait
