# ask: deployment/shop
# expect: configmap/settings was updated
# expect: spec.replicas.*removes capacity
# source: invented
# cause: A Helm upgrade set a bad value in a ConfigMap. It also added replicas, which a rollback would remove.
# then: helm install shop "$CHARTS/shop" --wait && sleep 10
# then: helm upgrade shop "$CHARTS/shop" --set pool=0,replicas=2
# lead: configmap/settings is managed by Helm release shop
# undo: none
# needs: history
