pool: 10
replicas: 1
