# shellcheck shell=bash
# cert-manager issues certificates from a CA of its own.

install_cert_manager() {
    load_cert_manager_images
    deploy_cert_manager
    create_ca
}

load_cert_manager_images() {
    local name
    for name in controller webhook cainjector startupapicheck; do
        program_image "quay.io/jetstack/cert-manager-$name:v1.21.1" "cert-manager-$name"
    done
}

deploy_cert_manager() {
    helm install cert-manager "${addons:?}/charts/cert-manager" --namespace cert-manager --create-namespace \
        --set crds.enabled=true --wait --timeout 10m
}

create_ca() {
    kubectl apply -f - <<END
apiVersion: cert-manager.io/v1
kind: ClusterIssuer
metadata: {name: self-signed}
spec: {selfSigned: {}}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: ca}
spec: {isCA: true, commonName: ca, secretName: ca, privateKey: {algorithm: ECDSA}, issuerRef: {kind: ClusterIssuer, name: self-signed}}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata: {name: ca}
spec: {ca: {secretName: ca}}
END
    kubectl wait certificate ca --for=condition=Ready --timeout=10m
    certificate_of ca >ca.crt
}

certificate_of() { kubectl get secret "$1" -o 'jsonpath={.data.tls\.crt}' | base64 -d; }

# check_certificate NAME: a new certificate is signed by the first CA.
check_certificate() {
    printf '%s\n' --- "{apiVersion: cert-manager.io/v1, kind: Certificate, metadata: {name: $1}, spec: {dnsNames: [$1.coxswain.test],
        commonName: $1.coxswain.test, secretName: $1, privateKey: {algorithm: ECDSA}, issuerRef: {name: ca}}}" >certificate.yaml
    patiently kubectl apply -f certificate.yaml
    kubectl wait certificate "$1" --for=condition=Ready --timeout=10m
    certificate_of "$1" | openssl verify -CAfile ca.crt -verify_hostname "$1.coxswain.test"
}
