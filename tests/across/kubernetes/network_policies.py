"""Translates ingress NetworkPolicies with label selectors into nftables rules. As in real clusters, the node reaches every pod."""


def selects(selector, labels):
    def holds(expression):
        assert expression["operator"] in ("In", "NotIn")
        return (labels.get(expression["key"]) in expression["values"]) == (expression["operator"] == "In")

    return selector.get("matchLabels", {}).items() <= labels.items() and all(map(holds, selector.get("matchExpressions", ())))


def filter_rules(policies, pods, namespaces):
    def addresses(peer, own_namespace):
        def in_scope(name):
            return selects(peer["namespaceSelector"], namespaces.get(name, {})) if "namespaceSelector" in peer else name == own_namespace

        return {
            pod.ip
            for pod in pods
            if in_scope(pod.metadata["namespace"]) and selects(peer.get("podSelector", {}), pod.metadata.get("labels", {}))
        }

    def among(direction, found):
        return f"ip {direction} {{ {', '.join(sorted(found))} }}"

    accepts, isolated = ["ct state established,related accept"], set()
    for policy in policies:
        namespace = policy["metadata"]["namespace"]
        targets = addresses(policy["spec"], namespace)
        isolated |= targets
        for rule in policy["spec"].get("ingress", ()) if targets else ():
            sources = {address for peer in rule.get("from", ()) for address in addresses(peer, namespace)}
            if sources or not rule.get("from"):
                match = f"{among('daddr', targets)} {among('saddr', sources) if sources else ''}"
                ports = [f"{port['protocol'].lower()} dport {port['port']}" for port in rule.get("ports", ())]
                accepts += [f"{match} {port} accept" for port in ports or [""]]
    return [*accepts, f"{among('daddr', isolated)} drop"] if isolated else []
