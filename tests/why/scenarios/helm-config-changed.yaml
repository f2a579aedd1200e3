# ask: deployment/shop
# expect: configmap/settings was updated
# source: invented
# cause: A Helm upgrade set a bad value in a ConfigMap, and with it the checksum annotation of the Deployment.
# then: helm install shop "$CHARTS/shop" --wait && sleep 10
# then: helm upgrade shop "$CHARTS/shop" --set pool=0
# lead: configmap/settings is managed by Helm release shop
# undo: configmap/settings data.app.conf$
# undo: deployment/shop .*checksum/config$
# undo: secret/sh.helm.release
# finally: helm upgrade shop "$CHARTS/shop" --set pool=20 --wait
# needs: history
