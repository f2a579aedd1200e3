# ask: deployment/shop
# expect: /dev/shm
# expect: no space|64 ?M|full
# source: SREGym dev_shm_exhaustion_hotel_reservation (idea only)
# cause: The default /dev/shm holds only 64 MiB.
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
        command: [sh, -c, dd if=/dev/zero of=/dev/shm/frames bs=1M count=80 && exec sleep 9999]
