# Keep this file identical on all control-plane nodes. The API server reloads it, encrypts with the first key, and decrypts with any.
apiVersion: apiserver.config.k8s.io/v1
kind: EncryptionConfiguration
resources:
- resources: [secrets]
  providers:
  - secretbox:
      keys:
      - name: key1
        secret: ${KEY}
