#cloud-config
# All hosts can boot at once from this file. Create the cluster's secrets once:
#   openssl req -x509 -newkey rsa:2048 -nodes -days 3650 -subj /CN=kubernetes -keyout ca.key -out ca.crt
#   export CA_HASH=$(openssl pkey -in ca.key -pubout -outform der | sha256sum | head -c 64)
#   export TOKEN=$(openssl rand -hex 3).$(openssl rand -hex 8) && key=$(openssl rand -hex 32)
#   export FIRST=ADDRESS-OF-THE-FIRST-HOST RELEASE=URL-OF-THE-RELEASE-DIRECTORY TARBALL=FILE-NAME
# Then write one file for each role:
#   ROLE=first CERTIFICATE_KEY=$key CA=$(tar -cz ca.crt ca.key | base64 -w 0) envsubst <user-data.yaml >first.yaml
#   ROLE=control-plane CERTIFICATE_KEY=$key envsubst <user-data.yaml >control-plane.yaml
#   ROLE=worker envsubst <user-data.yaml >worker.yaml
# These files hold secrets, and the first has the CA's key: do not let pods reach the metadata service that serves them.
write_files:
  - path: /etc/kubernetes/apply/web.yaml
    content: |
      apiVersion: apps/v1
      kind: Deployment
      metadata: {name: web}
      spec:
        selector: {matchLabels: {app: web}}
        template:
          metadata: {labels: {app: web}}
          spec: {containers: [{name: web, image: "nginx:stable"}]}
runcmd:
  - |
    set -e
    curl --fail --silent --show-error --location --retry 10 --output /root/install.sh ${RELEASE}/install.sh
    case ${ROLE} in
      first)
        mkdir -p /etc/kubernetes/pki
        echo ${CA} | base64 -d | tar -xz --no-same-owner -C /etc/kubernetes/pki
        sh /root/install.sh ${RELEASE}/${TARBALL} init --token ${TOKEN} --upload-certs --certificate-key ${CERTIFICATE_KEY}
        ;;
      control-plane)
        sh /root/install.sh ${RELEASE}/${TARBALL} join ${FIRST}:6443 --token ${TOKEN} \
          --discovery-token-ca-cert-hash sha256:${CA_HASH} --control-plane --certificate-key ${CERTIFICATE_KEY}
        ;;
      worker)
        sh /root/install.sh ${RELEASE}/${TARBALL} join ${FIRST}:6443 --token ${TOKEN} \
          --discovery-token-ca-cert-hash sha256:${CA_HASH}
        ;;
    esac
