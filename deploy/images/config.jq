# The OCI configuration of $image, for hack/oci. The input is the list of its uncompressed layers.
{
  architecture: $arch,
  os: "linux",
  rootfs: {type: "layers", diff_ids: map(.digest)},
  config: {
    Entrypoint: ["/usr/local/bin/" + $image],
    Env: ["PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"],
    Labels: {
      "org.opencontainers.image.title": $image,
      "org.opencontainers.image.version": $version,
      "org.opencontainers.image.revision": $commit
    }
  }
}
| .config |=
  if $image == "kube-proxy" then
    .Env += ["COXSWAIN_IPTABLES_BACKEND=auto"]
  elif $image == "coxswain" then
    .Entrypoint = ["coxswain", "container"]
    | .Env += ["COXSWAIN_HOME=/var/lib/coxswain", "COXSWAIN_SERVER=https://127.0.0.1:6443"]
    | .Volumes = {"/var/lib/coxswain": {}}
    | .ExposedPorts = {"6443/tcp": {}}
  else . end
