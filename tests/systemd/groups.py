"""The cases of each stage of .ci/run. The longest come first."""

import cases

ALL = {
    "hosts": ["docker", "tutorial"],
    "previous": ["running_tasks", "earlier", "known_faults", "old_objects"],
    "guides": ["firewall", "backups", "https", "sites", "oracle"],
    "swarm": ["migration", "data"],
    "upkeep": ["moves", "patching"],
    "lifecycle": ["floating_ip", *cases.IN_CLUSTER, "fast_path"],
}
# The remaining ones, so that no case is without a stage.
ALL["install"] = [name for name in cases.ALL if not any(name in group for group in ALL.values())]
