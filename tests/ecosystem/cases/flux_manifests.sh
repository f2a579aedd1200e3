#!/usr/bin/env bash
# Charts from the directory of manifests, as in docs/add-ons.md. All files appear at once, and the release sorts first.
# software: Flux 2.8.8, with source-controller 1.9.1
# checks: helm-controller installs, upgrades and uninstalls a chart from the directory of manifests
# needs: bin/flux bin/source-controller bin/helm-controller
# shellcheck source=tests/ecosystem/lib.sh
. "$(dirname "$0")/../lib.sh"

start_cluster
"$addons/bin/flux" install --export --components source-controller,helm-controller >flux.yaml
for name in {source,helm}-controller; do
    install -D "$addons/bin/$name" "root-$name/$name"
    image_user=65534 load_image "$(grep -o "ghcr.io/fluxcd/$name:.*" flux.yaml)" "root-$name" "/$name"
done

mkdir -p site/templates repository
echo '{apiVersion: v1, kind: ConfigMap, metadata: {name: site}, data: {text: "{{ .Values.text }}"} }' >site/templates/site.yaml
echo '{apiVersion: v2, name: site, version: 1.0.0}' >site/Chart.yaml
helm package site --destination repository
helm repo index repository
ip address add 198.18.0.1/32 dev lo
"$COXSWAIN_BUSYBOX" httpd -f -p 198.18.0.1:80 -h repository &

cat >app.yaml <<END
apiVersion: source.toolkit.fluxcd.io/v1
kind: HelmRepository
metadata: {name: site, namespace: default}
spec: {url: 'http://198.18.0.1', interval: 1h}
---
apiVersion: helm.toolkit.fluxcd.io/v2
kind: HelmRelease
metadata: {name: site, namespace: default, annotations: {coxswain.io/prune: "true"}}
spec:
  interval: 1h
  chart: {spec: {chart: site, sourceRef: {kind: HelmRepository, name: site}}}
  values: {text: first}
END
apply="$COXSWAIN_HOME/default/apply"
install -D -m 600 -t "$apply" app.yaml flux.yaml
eventually prints first kubectl get configmap site -o 'jsonpath={.data.text}'

sed -i s/first/second/ "$apply/app.yaml"
eventually prints second kubectl get configmap site -o 'jsonpath={.data.text}'

rm "$apply/app.yaml"
eventually refuses NotFound kubectl get configmap site
# It is a custom resource without the annotation.
kubectl get helmrepository site
