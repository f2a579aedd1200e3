"""Small random clusters, and random pods that ask for a place in them. Few values, so that they often meet."""

ZONE, HOST = "topology.kubernetes.io/zone", "kubernetes.io/hostname"
OLD_ZONE = "failure-domain.beta.kubernetes.io/zone"
DRIVER = "gpu.example.com"
EFFECTS = ["NoSchedule", "NoExecute", "PreferNoSchedule"]


class Dice:
    def __init__(self, random):
        self.pick, self.chance = random.choice, lambda share: random.random() < share
        self.some = lambda make, most: [make() for _ in range(random.randint(1, most))]

    def maybe(self, share, **fields):
        """Each of the fields, made by its function, with that chance."""
        return {name: make() for name, make in fields.items() if self.chance(share)}

    def node(self, name):
        labels = {HOST: name} | self.maybe(0.6, disk=lambda: self.pick("ab"), rank=lambda: self.pick("159"))
        labels |= {ZONE: self.pick("xyz")} if self.chance(0.9) else {}
        labels |= {OLD_ZONE: self.pick("xyz")} if self.chance(0.3) else {}
        taints = [{"key": key, "value": self.pick("ab"), "effect": self.pick(EFFECTS)} for key in "kl" if self.chance(0.1)]
        room = {"cpu": self.pick("248"), "memory": "4Gi", "pods": self.pick(["3", "9", "9"])}
        room |= {"example.com/key": "2"} if self.chance(0.5) else {}
        spec = {"taints": taints, "unschedulable": self.chance(0.05)}
        return {"metadata": {"name": name, "labels": labels}, "spec": spec, "status": {"capacity": room}}

    def requirement(self, keys, values, operators):
        operator = self.pick(operators)
        if operator in ["Gt", "Lt"]:
            return {"key": "rank", "operator": operator, "values": ["5"]}
        return {"key": self.pick(keys), "operator": operator} | ({"values": self.some(lambda: self.pick(values), 2)} if "In" in operator else {})

    def selector(self):
        by_expression = {"matchExpressions": [self.requirement(["app", "tier"], "ab", ["In", "NotIn", "Exists", "DoesNotExist"])]}
        return self.pick([{"matchLabels": {"app": self.pick("ab")}}] * 3 + [by_expression, {}])

    def node_affinity(self):
        operators = ["In", "In", "NotIn", "Exists", "DoesNotExist", "Gt", "Lt"]
        term = lambda: {"matchExpressions": self.some(lambda: self.requirement([ZONE, "disk"], "abxy", operators), 2)}
        return {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": self.some(term, 2)}}

    def pod_affinity(self):
        term = lambda: {"topologyKey": self.pick([ZONE, HOST, "disk"]), "labelSelector": self.selector()} | self.maybe(
            0.2,
            namespaces=lambda: ["other"],
            namespaceSelector=lambda: self.pick([{}, {"matchLabels": {"kubernetes.io/metadata.name": "default"}}]),
            mismatchLabelKeys=lambda: ["version"],
        )
        return {"requiredDuringSchedulingIgnoredDuringExecution": self.some(term, 2)}

    def spread(self):
        policy = lambda: self.pick(["Honor", "Ignore"])
        more = lambda: self.maybe(
            0.3, minDomains=lambda: self.pick([2, 4]), nodeAffinityPolicy=policy, nodeTaintsPolicy=policy, matchLabelKeys=lambda: ["version"]
        )
        plain = lambda key: {"topologyKey": key, "maxSkew": self.pick([1, 1, 2]), "whenUnsatisfiable": "DoNotSchedule"}
        return [plain(key) | {"labelSelector": self.selector()} | more() for key in self.pick([[ZONE], [HOST], [ZONE, HOST]])]

    def toleration(self):
        how = self.pick([{"operator": "Exists"}, {"key": "k", "operator": "Exists"}, {"key": self.pick("kl"), "value": "a"}])
        return how | self.maybe(0.5, effect=lambda: self.pick(EFFECTS))

    def container(self, name):
        asks = self.maybe(0.5, cpu=lambda: self.pick(["300m", "1", "2"]), memory=lambda: self.pick(["256Mi", "1Gi"]))
        key = {"example.com/key": "1"} if self.chance(0.08) else {}
        return {"name": name, "image": "i", "resources": {"requests": asks | key, "limits": key}}

    def pod(self, name, share):
        """`share`: how likely it is to have each of the things that narrow its choice."""
        labels = {"app": self.pick("ab")} | self.maybe(0.5, tier=lambda: self.pick("ab"), version=lambda: self.pick("12"))
        port = {"containerPort": 80, "hostPort": 80, "protocol": self.pick(["TCP", "UDP"])}
        port |= self.maybe(0.5, hostIP=lambda: self.pick(["10.0.0.1", "10.0.0.2"]))
        first = lambda name: self.container(name) | self.maybe(0.5, restartPolicy=lambda: "Always")
        spec = self.maybe(
            share,
            nodeSelector=lambda: {"disk": self.pick("ab")},
            tolerations=lambda: self.some(self.toleration, 2),
            topologySpreadConstraints=self.spread,
            initContainers=lambda: [first("i"), first("j")],
        )
        spec["affinity"] = self.maybe(share, nodeAffinity=self.node_affinity, podAffinity=self.pod_affinity, podAntiAffinity=self.pod_affinity)
        spec["containers"] = [self.container("c") | self.maybe(share, ports=lambda: [port])]
        return {"metadata": {"name": name, "namespace": self.pick(["default"] * 3 + ["other"]), "labels": labels}, "spec": spec}

    def device(self, name):
        attributes = {"model": {"string": self.pick("ab")}} | self.maybe(0.8, numa=lambda: {"int": self.pick([0, 1])})
        more = self.maybe(0.15, taints=lambda: [{"key": "k", "effect": self.pick(EFFECTS[:2])}])
        return {"name": name, "attributes": attributes, "capacity": {"memory": {"value": self.pick(["4Gi", "16Gi"])}}} | more

    def slice(self, node):
        devices = [self.device(f"gpu-{n}") for n in range(self.pick([1, 2, 4, 6]))]
        pool = {"name": node, "generation": 1, "resourceSliceCount": 1}
        return {"metadata": {"name": node}, "spec": {"driver": DRIVER, "nodeName": node, "pool": pool, "devices": devices}}

    def ask(self, may_ask_all=False):
        """Never for a part of a capacity: 1.34 gives a node up at the first device that has too little."""
        own = f"device.attributes['{DRIVER}']"
        selectors = [f"{own}.model == 'a'", f"has({own}.numa) && {own}.numa > 0"]
        selectors.append(f"device.capacity['{DRIVER}'].memory.compareTo(quantity('8Gi')) > 0")
        amount = self.pick([{}, {}, {"count": 2}] + [{"allocationMode": "All"}] * may_ask_all)
        return {"deviceClassName": "gpu"} | amount | self.maybe(
            0.4, selectors=lambda: [{"cel": {"expression": self.pick(selectors)}}], tolerations=lambda: [{"operator": "Exists"}]
        )

    def claim(self, metadata):
        # Upstream 1.34 fails a pod as a whole where all devices of one node break a constraint, and mixes up alternatives of all.
        constraints = self.maybe(0.3, constraints=lambda: [{"matchAttribute": f"{DRIVER}/numa"}])
        alternatives = lambda: {"firstAvailable": [self.ask() | {"name": name} for name in "xy"]}
        request = lambda name: {"name": name} | (alternatives() if self.chance(0.3) else {"exactly": self.ask(not constraints)})
        devices = {"requests": [request(name) for name in self.pick(["r", "r", "rs"])]} | constraints
        return {"metadata": metadata, "spec": {"devices": devices}}
