"""Random volumes, claims and limits for the clusters of clusters.py."""

from clusters import HOST, OLD_ZONE, ZONE

STORAGE, VOLUMES = "/apis/storage.k8s.io/v1", "/api/v1/persistentvolumes"
CLAIMS = "/api/v1/namespaces/default/persistentvolumeclaims"
CAPACITIES = f"{STORAGE}/namespaces/default/csistoragecapacities"
COLLECTIONS = [CLAIMS, VOLUMES, CAPACITIES] + [f"{STORAGE}/{plural}" for plural in ["csinodes", "csidrivers", "storageclasses"]]
DRIVER = "ebs.csi.aws.com"
COUNT = 10


class Storage:
    """What is deleted stays, for nobody takes finalizers off: each cluster has names of its own."""

    def __init__(self, dice, seed, nodes):
        self.dice, self.seed, self.nodes = dice, seed, nodes

    def named(self, what):
        return {"name": f"{what}-{self.seed}"}

    def objects(self):
        """Each with its collection."""
        dice = self.dice
        yield f"{STORAGE}/csidrivers", {"metadata": {"name": DRIVER}, "spec": {"storageCapacity": dice.chance(0.5)}}
        for node in self.nodes:
            driver = {"name": DRIVER, "nodeID": node} | dice.maybe(0.7, allocatable=lambda: {"count": dice.pick([1, 1, 2])})
            migrated = {"storage.alpha.kubernetes.io/migrated-plugins": "kubernetes.io/aws-ebs"}
            yield f"{STORAGE}/csinodes", {"metadata": {"name": node, "annotations": migrated}, "spec": {"drivers": [driver]}}
        for name in "ab":
            zones = dice.maybe(0.5, allowedTopologies=lambda: [{"matchLabelExpressions": [{"key": ZONE, "values": ["x", "y"]}]}])
            by = {"provisioner": dice.pick([DRIVER, "kubernetes.io/aws-ebs", "kubernetes.io/no-provisioner"])}
            mode = {"volumeBindingMode": "WaitForFirstConsumer" if dice.chance(0.9) else "Immediate"}
            yield f"{STORAGE}/storageclasses", {"metadata": self.named(name)} | by | mode | zones
            room = {"capacity": "2Gi", "nodeTopology": {"matchLabels": {ZONE: dice.pick("xyz")}}}
            yield CAPACITIES, {"metadata": self.named(name), "storageClassName": f"{name}-{self.seed}"} | room
        for n in range(COUNT):
            yield from self.pair(n)

    def pair(self, n):
        dice = self.dice
        size = lambda: {"storage": dice.pick(["1Gi", "2Gi", "3Gi"])}
        common = {"accessModes": ["ReadWriteOncePod" if dice.chance(0.15) else "ReadWriteOnce"]}
        common["storageClassName"] = f"{dice.pick('ab')}-{self.seed}"
        source = dice.pick([{"csi": {"driver": DRIVER, "volumeHandle": f"vol-{n}"}}, {"awsElasticBlockStore": {"volumeID": f"vol-{n}"}}])
        labels = {key: dice.pick(["x", "y", "x__z"]) for key in [ZONE, OLD_ZONE] if dice.chance(0.25)}
        volume = {"metadata": self.named(f"v{n}") | {"labels": labels}, "spec": common | source | {"capacity": size()}}
        volume["spec"] |= dice.maybe(0.5, nodeAffinity=lambda: {"required": {"nodeSelectorTerms": dice.some(self.term, 2)}})
        claim = {"metadata": self.named(f"c{n}"), "spec": common | {"resources": {"requests": size()}}}
        if dice.chance(0.6):
            claim["metadata"]["annotations"] = {"pv.kubernetes.io/bind-completed": "yes"}
            claim["spec"]["volumeName"] = volume["metadata"]["name"]
            volume["spec"]["claimRef"] = self.named(f"c{n}") | {"namespace": "default"}
        return [one for one in [(VOLUMES, volume), (CLAIMS, claim)] if dice.chance(0.96)]

    def term(self):
        among = lambda key, values: [{"key": key, "operator": "In", "values": [self.dice.pick(values)]}]
        by_label = [{"matchExpressions": among(ZONE, "xyz")}, {"matchExpressions": among(HOST, self.nodes)}]
        return self.dice.pick(by_label * 2 + [{"matchFields": among("metadata.name", self.nodes)}])

    def equip(self, pod):
        """Gives some pods volumes, none twice."""
        dice = self.dice
        claim = lambda n: {"persistentVolumeClaim": {"claimName": f"c{n}-{self.seed}"}}
        disk = lambda n: {"awsElasticBlockStore": {"volumeID": f"vol-{n}"}}
        if pod["metadata"]["namespace"] == "default" and dice.chance(0.5):
            numbers = set(dice.some(lambda: dice.pick(range(COUNT)), 2))
            pod["spec"]["volumes"] = [{"name": f"v{n}"} | dice.pick([claim] * 4 + [disk])(n) for n in numbers]
        return pod
